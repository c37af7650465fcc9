//! The models that a server offers.

use serde::Deserialize;

use crate::Failure;
use crate::client::Client;

pub(crate) const BM25: &str = "qdrant/bm25";

pub(crate) fn is_bm25(model: &str) -> bool {
    model.eq_ignore_ascii_case(BM25) || model.eq_ignore_ascii_case("bm25")
}

#[derive(Deserialize)]
pub(crate) struct Model {
    pub(crate) name: String,
    kind: String,
    /// The dimensions of its vectors. An endpoint has none until it has embedded a text.
    pub(crate) size: Option<u64>,
    pub(crate) max_tokens: Option<usize>,
}

/// The server's models of a kind, such as `text` or `reranker`, in the order of its settings.
pub(crate) fn of_kind(client: &Client, kind: &str) -> Result<Vec<Model>, Failure> {
    #[derive(Deserialize)]
    struct Listed {
        models: Vec<Model>,
    }
    match client.answer(client.http.get(client.at("models"))) {
        Ok(Listed { models }) => Ok(models.into_iter().filter(|model| model.kind == kind).collect()),
        // Other servers of the protocol do not have this path.
        Err(Failure::Refused(_)) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}
