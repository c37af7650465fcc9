//! What a request has in place of a vector, for a model to compute one from (docs/inference.md).

use std::time::Duration;

use serde_json::{Map, Value};

use super::payload::Path;

/// An object to compute a vector from.
#[derive(Clone, Debug, PartialEq)]
pub struct Inference {
    pub input: Input,
    /// As the request spells it. Empty: the one that the collection has for the vector.
    pub model: String,
    pub options: Map<String, Value>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    Text(String),
    /// A file in Base64.
    Image(String),
    /// No model takes it.
    Other,
}

impl Inference {
    /// A text for the model that the collection has.
    pub fn bare(text: String) -> Inference {
        Inference { input: Input::Text(text), model: String::new(), options: Map::new() }
    }

    /// Whether it is such a text.
    pub fn is_bare(&self) -> bool {
        self.model.is_empty() && matches!(self.input, Input::Text(_))
    }
}

/// Whether this is a name of the one model that every server has.
pub fn is_bm25(model: &str) -> bool {
    ["qdrant/bm25", "bm25"].iter().any(|name| name.eq_ignore_ascii_case(model))
}

/// Ranks points by how well a cross-encoder finds their fields to answer a text.
#[derive(Clone, Debug, PartialEq)]
pub struct Rerank {
    pub query: String,
    pub model: String,
    /// Their texts are joined in this order.
    pub fields: Vec<Path>,
    /// This times the logarithm of a point's rank before the reranking is subtracted from its score.
    pub rank_weight: f32,
    /// After this the order before counts.
    pub timeout: Duration,
}
