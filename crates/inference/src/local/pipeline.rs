//! Reads what the files of Sentence Transformers prescribe before and after the encoder. An unknown setting could change the
//! vectors, so it is refused.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::config::{Config, optional, required};
use super::pooling::{Activation, DenseConfig, Mode, PoolingConfig, Step};
use crate::files;

/// For a model that does not say how many tokens it takes.
const TOKENS_MAX: usize = 512;
/// Transformers writes a `model_max_length` far above this if there is no limit.
const UNLIMITED: f64 = 1e9;
/// Older files have a switch for each pooling mode. The results are concatenated in this order.
const SWITCHES: [(&str, Mode); 6] = [
    ("pooling_mode_cls_token", Mode::Cls),
    ("pooling_mode_max_tokens", Mode::Max),
    ("pooling_mode_mean_tokens", Mode::Mean),
    ("pooling_mode_mean_sqrt_len_tokens", Mode::MeanSqrtLen),
    ("pooling_mode_weightedmean_tokens", Mode::WeightedMean),
    ("pooling_mode_lasttoken", Mode::LastToken),
];

pub(super) struct Pipeline {
    pub(super) tokens_max: usize,
    pub(super) lowercases: bool,
    /// By [`crate::Purpose`].
    pub(super) prompts: [Option<String>; 2],
    /// `None` for a reranker.
    pub(super) pooling: Option<PoolingConfig>,
    pub(super) dimensions: Option<usize>,
}

/// An entry of `modules.json`.
#[derive(Deserialize)]
struct Module {
    #[serde(rename = "type")]
    class: String,
    #[serde(default)]
    path: String,
}

/// The settings of a JSON file that have not been read yet.
struct Unread {
    file: String,
    settings: Map<String, Value>,
}

/// The configuration files of the modules that `modules.json` lists.
pub(crate) fn module_configs(folder: &Path) -> Result<Vec<String>, String> {
    Ok(modules(folder)?
        .iter()
        .filter(|module| !module.path.is_empty())
        .map(|module| module.file(files::CONFIG))
        .collect())
}

fn modules(folder: &Path) -> Result<Vec<Module>, String> {
    let modules: Vec<Module> = optional(folder, files::MODULES)?.unwrap_or_default();
    match modules.iter().find(|module| !module.path.is_empty() && !files::stays_inside(&module.path)) {
        Some(module) => Err(format!("the path `{}` in {} leaves the model's directory", module.path, files::MODULES)),
        None => Ok(modules),
    }
}

impl Pipeline {
    pub(super) fn read(folder: &Path, config: &Config) -> Result<Pipeline, String> {
        let pooling = pooling(folder, config)?;
        let mut transformer = Unread::optional(folder, files::TRANSFORMER)?;
        let tokens_max = tokens_max(folder, config, transformer.take("max_seq_length")?)?;
        let lowercases = transformer.take("do_lower_case")?.unwrap_or(false);
        let [kind, task, source, output] = match config.is_reranker() {
            true => ["CrossEncoder", "sequence-classification", "logits", "scores"],
            false => ["SentenceTransformer", "feature-extraction", "last_hidden_state", "token_embeddings"],
        };
        transformer.only("transformer_task", task)?;
        transformer.only("modality_config", json!({"text": {"method": "forward", "method_output_name": source}}))?;
        transformer.only("module_output_name", output)?;
        transformer.finish(&["unpad_inputs"])?;

        let mut model = Unread::optional(folder, files::PROMPTS)?;
        model.only("model_type", kind)?;
        let prompts = if config.is_reranker() { [None, None] } else { prompts(&mut model)? };
        let dimensions = model.take("truncate_dim")?.map(NonZeroUsize::get);
        // A reranker returns logits whatever its activation is, and its prompts matter only if one of them is the default.
        model.finish(&[
            "__version__",
            "requirements",
            "similarity_fn_name",
            "keep_in_fp32_modules",
            "activation_fn",
            "prompts",
        ])?;
        Ok(Pipeline { tokens_max, lowercases, prompts, pooling, dimensions })
    }
}

/// Sentence Transformers saved the limit as `max_seq_length` before version 5.4, and saves it with the tokenizer since.
fn tokens_max(folder: &Path, config: &Config, max_seq_length: Option<usize>) -> Result<usize, String> {
    let mut tokenizer = Unread::optional(folder, files::TOKENIZER_CONFIG)?;
    tokenizer.only("truncation_side", "right")?;
    let of_tokenizer = tokenizer.take::<f64>("model_max_length")?.filter(|length| *length < UNLIMITED);
    let trained = max_seq_length.or(of_tokenizer.map(|length| length as usize));
    let positions = config.max_position_embeddings.map(|all| all.saturating_sub(config.first_position()));
    Ok(positions.into_iter().chain(trained).min().unwrap_or(TOKENS_MAX))
}

/// The prompts for queries and for passages. A model that has neither uses its default prompt for both.
fn prompts(model: &mut Unread) -> Result<[Option<String>; 2], String> {
    let all: BTreeMap<String, Option<String>> = model.take("prompts")?.unwrap_or_default();
    let named = |name: &str| all.get(name)?.clone().filter(|prompt| !prompt.is_empty());
    let default = match model.take::<String>("default_prompt_name")? {
        Some(name) if !all.contains_key(&name) => {
            return Err(format!("{} lacks its default prompt `{name}`", model.file));
        }
        name => name.as_deref().and_then(named),
    };
    Ok(match [named("query"), named("document").or_else(|| named("passage"))] {
        [None, None] => [default.clone(), default],
        own => own,
    })
}

fn pooling(folder: &Path, config: &Config) -> Result<Option<PoolingConfig>, String> {
    let (mut file, mut steps) = (None, Vec::new());
    for (position, module) in modules(folder)?.iter().enumerate() {
        let config_file = module.file(files::CONFIG);
        match (position, module.name()) {
            (0, "Transformer") if module.path.is_empty() => {}
            (1, "Pooling") if !config.is_reranker() => file = Some(Unread::required(folder, &config_file)?),
            (2.., "Dense") => steps.push(Step::Dense(dense(Unread::required(folder, &config_file)?, module)?)),
            (2.., "Normalize") => {
                Unread::optional(folder, &config_file)?.finish_step()?;
                steps.push(Step::Normalize);
            }
            (_, name) => {
                return Err(format!("the module `{name}` is not supported as entry {position} of {}", files::MODULES));
            }
        }
    }
    if config.is_reranker() {
        return Ok(None);
    }
    let mut file = file.map_or_else(|| Unread::optional(folder, files::POOLING), Ok)?;
    let default = if file.settings.is_empty() && config.is_causal() { Mode::LastToken } else { Mode::Mean };
    let modes = Some(modes(&mut file)?).filter(|modes| !modes.is_empty()).unwrap_or_else(|| vec![default]);
    let includes_prompt = file.take("include_prompt")?.unwrap_or(true);
    file.finish(&["embedding_dimension", "word_embedding_dimension"])?;
    Ok(Some(PoolingConfig { modes, includes_prompt, steps }))
}

fn modes(file: &mut Unread) -> Result<Vec<Mode>, String> {
    let mut switched = Vec::new();
    for (switch, mode) in SWITCHES {
        if file.take(switch)? == Some(true) {
            switched.push(mode);
        }
    }
    let named = match file.settings.get("pooling_mode") {
        Some(Value::Array(_)) => file.take("pooling_mode")?,
        _ => file.take("pooling_mode")?.map(|mode| vec![mode]),
    };
    Ok(named.unwrap_or(switched))
}

fn dense(mut file: Unread, module: &Module) -> Result<DenseConfig, String> {
    let mut size =
        |key: &str| file.take(key)?.map(NonZeroUsize::get).ok_or_else(|| format!("{} lacks `{key}`", file.file));
    let dense = DenseConfig {
        weights: module.file(files::SAFETENSORS),
        inputs: size("in_features")?,
        outputs: size("out_features")?,
        has_bias: file.take("bias")?.unwrap_or(true),
        activation: file.take("activation_function")?.unwrap_or(Activation::Tanh),
    };
    file.only("use_residual", false)?;
    file.finish_step().map(|()| dense)
}

impl Module {
    /// A class from another package keeps its full name, because it can compute anything.
    fn name(&self) -> &str {
        self.class
            .strip_prefix("sentence_transformers.")
            .and_then(|rest| rest.rsplit('.').next())
            .unwrap_or(&self.class)
    }

    fn file(&self, name: &str) -> String {
        Path::new(&self.path).join(name).display().to_string()
    }
}

impl Unread {
    fn optional(folder: &Path, file: &str) -> Result<Unread, String> {
        Ok(Unread { file: file.to_owned(), settings: optional(folder, file)?.unwrap_or_default() })
    }

    fn required(folder: &Path, file: &str) -> Result<Unread, String> {
        Ok(Unread { file: file.to_owned(), settings: required(folder, file)? })
    }

    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, String> {
        let value = self.settings.remove(key).unwrap_or_default();
        serde_json::from_value(value).map_err(|error| format!("`{key}` in {} is not supported: {error}", self.file))
    }

    /// Reads a setting of which only one value is supported.
    fn only(&mut self, key: &str, supported: impl Into<Value>) -> Result<(), String> {
        let supported = supported.into();
        self.take::<Value>(key)?
            .filter(|value| *value != supported)
            .map_or(Ok(()), |value| Err(self.refusal(key, &value)))
    }

    /// Refuses the remaining settings, except for empty ones and those without an effect on the results.
    fn finish(self, harmless: &[&str]) -> Result<(), String> {
        let is_empty = |value: &Value| value.is_null() || value.as_object().is_some_and(Map::is_empty);
        let unknown = self.settings.iter().find(|(key, value)| !harmless.contains(&key.as_str()) && !is_empty(value));
        unknown.map_or(Ok(()), |(key, value)| Err(self.refusal(key, value)))
    }

    /// As [`Unread::finish`], for a module that must work on the pooled vector.
    fn finish_step(mut self) -> Result<(), String> {
        self.only("module_input_name", "sentence_embedding")?;
        self.only("module_output_name", "sentence_embedding")?;
        self.finish(&[])
    }

    fn refusal(&self, key: &str, value: &Value) -> String {
        format!("{} sets `{key}` to {value}, which is not supported", self.file)
    }
}
