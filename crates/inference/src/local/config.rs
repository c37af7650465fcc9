//! What the JSON files of a model say.

use std::io::ErrorKind;
use std::path::Path;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::files::CONFIG;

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
}

impl Config {
    /// The position of a sequence's first token: some models count on from the id of their padding.
    pub(super) fn first_position(&self) -> usize {
        match self.model_type.as_str() {
            "roberta" | "xlm-roberta" | "mpnet" => self.pad_token_id.unwrap_or(1) + 1,
            _ => 0,
        }
    }

    /// Whether the layers are those that `layers` computes.
    pub(super) fn check_layers(&self) -> Result<(), String> {
        let (size, heads) = (self.hidden_size, self.num_attention_heads);
        if size == 0 || !size.is_multiple_of(heads) {
            return Err(format!("{CONFIG} has {heads} heads for {size} numbers"));
        }
        match (self.hidden_act.as_str(), self.position_embedding_type.as_deref().unwrap_or("absolute")) {
            ("gelu", "absolute") => Ok(()),
            (activation, positions) => {
                Err(format!("it has the activation `{activation}` and {positions} positions; use its ONNX export"))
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
