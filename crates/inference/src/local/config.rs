//! What the JSON files of a model say.

use std::io::ErrorKind;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::files::CONFIG;

/// The values of `model_type` that are computed without ONNX Runtime.
const BUILT_IN: [&str; 5] = ["bert", "roberta", "xlm-roberta", "mpnet", "dinov2"];

/// What is read of `config.json`. Models in ONNX need little of it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Config {
    pub(super) model_type: String,
    pub(super) architectures: Vec<String>,
    pub(super) hidden_size: usize,
    pub(super) hidden_act: String,
    pub(super) num_hidden_layers: usize,
    pub(super) num_attention_heads: usize,
    pub(super) layer_norm_eps: f32,
    pub(super) max_position_embeddings: Option<usize>,
    pub(super) position_embedding_type: Option<String>,
    pub(super) pad_token_id: Option<usize>,
    pub(super) patch_size: usize,
    is_decoder: bool,
    is_causal: Option<bool>,
}

impl Config {
    /// The position of a sequence's first token: some models count on from the id of their padding.
    pub(super) fn first_position(&self) -> usize {
        match self.model_type.as_str() {
            "roberta" | "xlm-roberta" | "camembert" | "mpnet" => self.pad_token_id.unwrap_or(1) + 1,
            _ => 0,
        }
    }

    pub(super) fn takes_images(&self) -> bool {
        self.model_type == "dinov2"
    }

    pub(super) fn is_reranker(&self) -> bool {
        self.architectures.iter().any(|name| name.ends_with("ForSequenceClassification"))
    }

    /// Whether it makes a vector for each token, as ColBERT and ColPali do.
    pub(super) fn is_late_interaction(&self) -> bool {
        const FAMILIES: [&str; 4] = ["colbert", "colpali", "colqwen", "colidefics"];
        self.architectures.iter().any(|name| FAMILIES.iter().any(|family| name.to_lowercase().contains(family)))
    }

    /// Whether it is a language model in which only the last token sees the whole text.
    pub(super) fn is_causal(&self) -> bool {
        self.architectures.first().is_some_and(|name| name.ends_with("ForCausalLM")) && self.is_causal != Some(false)
    }

    /// Fails with the reason if the architecture is not built in.
    pub(super) fn check_built_in(&self) -> Result<(), String> {
        if self.model_type.is_empty() {
            return Err(format!("it has no {CONFIG} with a `model_type`"));
        }
        if !BUILT_IN.contains(&self.model_type.as_str()) {
            return Err(format!(
                "its architecture `{}` is not built in (only {} are)",
                self.model_type,
                BUILT_IN.join(", ")
            ));
        }
        if self.is_decoder {
            return Err("it is a decoder, and only encoders are built in".to_owned());
        }
        let (size, heads) = (self.hidden_size, self.num_attention_heads);
        if size == 0 || !size.is_multiple_of(heads) {
            return Err(format!("{CONFIG} has {heads} heads for {size} dimensions"));
        }
        match (self.hidden_act.as_str(), self.position_embedding_type.as_deref().unwrap_or("absolute")) {
            ("gelu", "absolute") => Ok(()),
            (activation, positions) => {
                Err(format!("it has the activation `{activation}` and {positions} positions, which are not built in"))
            }
        }
    }
}

/// A JSON file that may be missing.
pub(super) fn optional<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<Option<T>, String> {
    let path = folder.join(name);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map(Some).map_err(|error| unreadable(&path, error)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(&path, error)),
    }
}

pub(super) fn required<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<T, String> {
    optional(folder, name)?.ok_or_else(|| format!("there is no {}", folder.join(name).display()))
}

pub(super) fn unreadable(path: &Path, error: impl std::fmt::Display) -> String {
    format!("cannot read {}: {error}", path.display())
}
