//! The files of a model's folder, as Transformers and Sentence Transformers save them.

use std::path::{Component, Path};

pub(crate) const CONFIG: &str = "config.json";
pub(crate) const TOKENIZER: &str = "tokenizer.json";
pub(crate) const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
pub(crate) const MODULES: &str = "modules.json";
pub(crate) const POOLING: &str = "1_Pooling/config.json";
pub(crate) const TRANSFORMER: &str = "sentence_bert_config.json";
pub(crate) const PROMPTS: &str = "config_sentence_transformers.json";
pub(crate) const PREPROCESSOR: &str = "preprocessor_config.json";
pub(crate) const SAFETENSORS: &str = "model.safetensors";

/// The files that describe a model. `modules.json` can name more.
pub(crate) const DESCRIPTIONS: [&str; 8] =
    [CONFIG, TOKENIZER, TOKENIZER_CONFIG, MODULES, POOLING, TRANSFORMER, PROMPTS, PREPROCESSOR];
/// Where an ONNX export can be, in order of preference.
pub(crate) const ONNX: [&str; 2] = ["model.onnx", "onnx/model.onnx"];

/// Whether a name from a model's files or from the hub stays inside the folder that it is joined to.
pub(crate) fn stays_inside(name: &str) -> bool {
    !name.is_empty() && Path::new(name).components().all(|part| matches!(part, Component::Normal(_)))
}
