//! What a local model gets and gives.

use std::sync::Arc;

/// What a model computes one result of.
pub(crate) enum Item {
    /// A text that begins with its prefix.
    Text {
        text: String,
        #[cfg_attr(not(feature = "local"), expect(dead_code, reason = "only local models read it"))]
        prefix_bytes: usize,
    },
    /// A query and a passage.
    Pair(Arc<str>, String),
    Image(String),
    /// A text whose tokens are only counted. Its output has no values.
    Count(String),
}

/// A vector, or one score.
pub(crate) struct Output {
    pub(crate) values: Vec<f32>,
    pub(crate) tokens: usize,
}

impl Item {
    /// Stands for the work.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Item::Text { text, .. } | Item::Image(text) | Item::Count(text) => text.len(),
            Item::Pair(query, passage) => query.len() + passage.len(),
        }
    }
}
