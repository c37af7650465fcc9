//! Decides from a model's descriptions whether it can run and which weights it needs, before any weights are downloaded.

use std::path::Path;

use serde_json::Value;

use super::config::{Config, optional};
use super::onnx;
use super::pipeline::Pipeline;
use super::pooling::Step;
use crate::files::{CONFIG, ONNX, PROMPTS, SAFETENSORS, TOKENIZER};

const SAVE_ADVICE: &str =
    "Run `SentenceTransformer(NAME).save(FOLDER)` in Python, and set the model's `path` to that directory";
const ENDPOINT_ADVICE: &str = "serve it with an OpenAI-compatible server and set the model's `url`";
const LATE_INTERACTION: &str = "it is a late-interaction (ColBERT) model, which makes a vector for each token, and the server \
    computes only one vector per text. Compute its multivectors in the client, as docs/vectors.md describes";

pub(super) struct Plan {
    pub(super) config: Config,
    /// The file with the encoder's weights.
    pub(super) weights: &'static str,
    /// `None` for an image model.
    pub(super) pipeline: Option<Pipeline>,
}

/// The files with the weights that a model needs, or why it cannot run. `has` tells whether a file is available.
pub(crate) fn weight_files(
    folder: &Path,
    has: &dyn Fn(&str) -> bool,
    is_quantized: bool,
) -> Result<Vec<String>, String> {
    let plan = Plan::read(folder, has, is_quantized)?;
    Ok(plan.dense_weights().chain([plan.weights]).map(str::to_owned).collect())
}

impl Plan {
    pub(super) fn read(folder: &Path, has: &dyn Fn(&str) -> bool, is_quantized: bool) -> Result<Plan, String> {
        let config: Config = optional(folder, CONFIG)?.unwrap_or_default();
        // PyLate saves a plain encoder, and names the kind of model in another file.
        let general: Value = optional(folder, PROMPTS)?.unwrap_or_default();
        if config.is_late_interaction()
            || general["model_type"] == "ColBERT"
            || general["similarity_fn_name"] == "MaxSim"
        {
            return Err(LATE_INTERACTION.to_owned());
        }
        let pipeline = (!config.takes_images()).then(|| Pipeline::read(folder, &config)).transpose();
        let pipeline = pipeline.map_err(|why| format!("{why}. To use this model, {ENDPOINT_ADVICE}"))?;
        let plan = Plan { weights: encoder_weights(&config, has, is_quantized)?, config, pipeline };
        let tokenizer = plan.pipeline.is_some().then_some(TOKENIZER);
        if let Some(file) = plan.dense_weights().chain(tokenizer).chain([plan.weights]).find(|file| !has(file)) {
            return Err(format!("it has no {file}. {SAVE_ADVICE}"));
        }
        Ok(plan)
    }

    fn dense_weights(&self) -> impl Iterator<Item = &str> {
        let steps = self.pipeline.iter().flat_map(|pipeline| &pipeline.pooling).flat_map(|pooling| &pooling.steps);
        steps.filter_map(|step| if let Step::Dense(dense) = step { Some(dense.weights.as_str()) } else { None })
    }
}

fn encoder_weights(config: &Config, has: &dyn Fn(&str) -> bool, is_quantized: bool) -> Result<&'static str, String> {
    if config.takes_images() {
        return config.check_built_in().map(|()| SAFETENSORS);
    }
    match (config.check_built_in(), ONNX.into_iter().find(|file| has(file))) {
        (Ok(()), None) => Ok(SAFETENSORS),
        (Ok(()), Some(_)) if has(SAFETENSORS) => Ok(SAFETENSORS),
        (_, Some(_)) if is_quantized => {
            Err("it runs from its ONNX export, which cannot be `quantized`; use a quantized export".to_owned())
        }
        (_, Some(export)) => onnx::runtime().map(|_| export),
        (Err(why), None) => {
            let class = if config.is_reranker() { "CrossEncoder" } else { "SentenceTransformer" };
            Err(format!(
                "{why}, and it has no ONNX export. To make one, install `sentence-transformers[onnx]`, run \
                 `{class}(NAME, backend='onnx').save(FOLDER)` in Python, and set the model's `path` to that directory"
            ))
        }
    }
}
