//! Models of texts: a tokenizer, an encoder, and what makes one result of its states.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use tokenizers::{EncodeInput, Encoding, Model, OffsetType, PostProcessor, PreTokenizer, Tokenizer, TruncationParams};

use super::bert::Bert;
use super::config::{Config, optional, unreadable};
use super::layers::add;
use super::onnx::Onnx;
use super::weights::with_weights;
use crate::Error;
use crate::files;

/// For a model that does not say how many tokens it takes.
const TOKENS_MAX: usize = 512;

pub(super) struct TextModel {
    tokenizer: Tokenizer,
    encoder: Encoder,
    /// `None`: it is a cross-encoder, whose result is a score.
    pooling: Option<Pooling>,
    pub(super) tokens_max: usize,
    /// What its files say is put before texts, by their use.
    pub(super) prompts: BTreeMap<String, String>,
}

enum Encoder {
    Bert(Box<Bert>),
    Onnx(Onnx),
}

/// How the states of tokens become a vector.
struct Pooling {
    /// Otherwise their mean.
    is_first_token: bool,
    is_normalized: bool,
}

#[derive(Deserialize)]
struct Module {
    #[serde(rename = "type")]
    class: String,
}

#[derive(Deserialize)]
struct Length {
    max_seq_length: Option<usize>,
}

#[derive(Deserialize)]
struct Prompts {
    #[serde(default)]
    prompts: BTreeMap<String, String>,
}

impl TextModel {
    pub(super) fn load(
        folder: &Path,
        weights: &Path,
        config: &Config,
        is_quantized: bool,
    ) -> Result<TextModel, String> {
        let is_reranker = config.architectures.iter().any(|name| name.ends_with("ForSequenceClassification"));
        let encoder = if weights.ends_with(files::SAFETENSORS) {
            let bert = with_weights(weights, is_quantized, |weights| Bert::load(weights, config, is_reranker));
            Encoder::Bert(Box::new(bert?))
        } else if is_quantized {
            return Err("only weights in safetensors can be quantized; use a quantized ONNX export".to_owned());
        } else {
            Encoder::Onnx(Onnx::load(weights)?)
        };
        let positions = config.max_position_embeddings.map(|all| all.saturating_sub(config.first_position()));
        let trained = optional::<Length>(folder, files::LENGTH)?.and_then(|length| length.max_seq_length);
        let tokens_max = positions.into_iter().chain(trained).min().unwrap_or(TOKENS_MAX);
        let path = folder.join(files::TOKENIZER);
        let mut tokenizer = Tokenizer::from_file(&path).map_err(|error| unreadable(&path, error))?;
        let truncation = TruncationParams { max_length: tokens_max, ..TruncationParams::default() };
        tokenizer.with_padding(None).with_truncation(Some(truncation)).map_err(|error| unreadable(&path, error))?;
        let pooling = (!is_reranker).then(|| Pooling::load(folder)).transpose()?;
        let prompts = optional::<Prompts>(folder, files::PROMPTS)?.map(|file| file.prompts).unwrap_or_default();
        Ok(TextModel { tokenizer, encoder, pooling, tokens_max, prompts })
    }

    pub(super) fn is_reranker(&self) -> bool {
        self.pooling.is_none()
    }

    /// The tokens of a text, or of a pair of them.
    pub(super) fn tokens<'a>(&self, input: impl Into<EncodeInput<'a>>) -> Result<Encoding, Error> {
        let tokens = self.tokenizer.encode_fast(input, true).map_err(Error::failed)?;
        if tokens.is_empty() { Err(Error::Input("a text has no tokens".to_owned())) } else { Ok(tokens) }
    }

    /// The number of tokens in a text before truncation, including special tokens. This runs the tokenizer's steps one by one,
    /// because a second tokenizer without truncation would need another copy of the vocabulary.
    pub(super) fn count_tokens(&self, text: &str) -> Result<usize, Error> {
        let tokenizer = &self.tokenizer;
        let mut words = tokenizer.get_added_vocabulary().extract_and_normalize(tokenizer.get_normalizer(), text);
        if let Some(splitter) = tokenizer.get_pre_tokenizer() {
            splitter.pre_tokenize(&mut words).map_err(Error::failed)?;
        }
        words.tokenize(|word| tokenizer.get_model().tokenize(word.get())).map_err(Error::failed)?;
        let special = tokenizer.get_post_processor().map_or(0, |processor| processor.added_tokens(false));
        Ok(words.into_encoding(None, 0, OffsetType::None).map_err(Error::failed)?.len() + special)
    }

    /// For each sequence its vector, or its score.
    pub(super) fn run(&self, sequences: &[Encoding]) -> Result<Vec<Vec<f32>>, Error> {
        if sequences.is_empty() {
            return Ok(Vec::new());
        }
        let outputs = match &self.encoder {
            Encoder::Bert(bert) => bert.run(sequences)?,
            Encoder::Onnx(onnx) => onnx.run(sequences)?,
        };
        let Some(pooling) = &self.pooling else { return Ok(outputs) };
        outputs.iter().zip(sequences).map(|(states, sequence)| pooling.apply(states, sequence.len())).collect()
    }
}

impl Pooling {
    /// The mean, unless the files of Sentence Transformers say otherwise.
    fn load(folder: &Path) -> Result<Pooling, String> {
        let modules: Vec<Module> = optional(folder, files::MODULES)?.unwrap_or_default();
        let classes: Vec<&str> = modules.iter().filter_map(|module| module.class.rsplit('.').next()).collect();
        if let Some(class) = classes.iter().find(|class| !["Transformer", "Pooling", "Normalize"].contains(class)) {
            return Err(format!("it has a module `{class}`, which is not supported"));
        }
        let config: BTreeMap<String, Value> = optional(folder, files::POOLING)?.unwrap_or_default();
        // Older files have a switch for each mode.
        let switched =
            config.iter().filter(|(_, on)| **on == true).filter_map(|one| one.0.strip_prefix("pooling_mode_"));
        let modes: Vec<&str> = switched.chain(config.get("pooling_mode").and_then(Value::as_str)).collect();
        let is_first_token = match modes[..] {
            [] | ["mean" | "mean_tokens"] => false,
            ["cls" | "cls_token"] => true,
            _ => return Err(format!("it pools by {}, which is not supported", modes.join(" and "))),
        };
        Ok(Pooling { is_first_token, is_normalized: classes.contains(&"Normalize") })
    }

    fn apply(&self, states: &[f32], tokens: usize) -> Result<Vec<f32>, Error> {
        if states.is_empty() || !states.len().is_multiple_of(tokens) {
            return Err(Error::failed("its first output is not the states of the tokens"));
        }
        let (mut vector, count) = (vec![0.0; states.len() / tokens], if self.is_first_token { 1 } else { tokens });
        states.chunks_exact(vector.len()).take(count).for_each(|state| add(&mut vector, state));
        let divisor = match self.is_normalized {
            true => vector.iter().map(|value| value * value).sum::<f32>().sqrt().max(f32::MIN_POSITIVE),
            false => count as f32,
        };
        vector.iter_mut().for_each(|value| *value /= divisor);
        Ok(vector)
    }
}
