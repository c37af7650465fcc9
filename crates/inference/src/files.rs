//! The files of a model's folder, as Transformers and Sentence Transformers save them.

pub(crate) const CONFIG: &str = "config.json";
pub(crate) const TOKENIZER: &str = "tokenizer.json";
pub(crate) const MODULES: &str = "modules.json";
pub(crate) const POOLING: &str = "1_Pooling/config.json";
pub(crate) const LENGTH: &str = "sentence_bert_config.json";
pub(crate) const PROMPTS: &str = "config_sentence_transformers.json";
pub(crate) const PREPROCESSOR: &str = "preprocessor_config.json";
pub(crate) const SAFETENSORS: &str = "model.safetensors";

/// All files that are read, beside the weights.
pub(crate) const DESCRIPTIONS: [&str; 7] = [CONFIG, TOKENIZER, MODULES, POOLING, LENGTH, PROMPTS, PREPROCESSOR];
/// The first of these that a model has are its weights.
pub(crate) const WEIGHTS: [&str; 3] = [SAFETENSORS, "model.onnx", "onnx/model.onnx"];
