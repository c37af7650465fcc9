//! `/models`: what programs need to know about the configured models to create collections and to size passages.

use quiver_inference::{Description, Kind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::call::{BodyCall, Call};
use super::envelope::Envelope;
use crate::status::ApiError;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Models")]
pub(super) struct ModelsOut {
    /// Excludes `qdrant/bm25`, which every server has.
    models: Vec<ModelOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Model")]
struct ModelOut {
    name: String,
    kind: KindOut,
    /// The number of dimensions of its vectors. Null for a reranker, and for an endpoint that has not responded yet.
    size: Option<usize>,
    /// The maximum number of tokens that the model reads from a text, if known. The rest is ignored.
    max_tokens: Option<usize>,
    /// True if the model expects prefixes or parameters that it gets only for the vectors in a collection's `metadata.inference_prefixes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    needs_prefixes: Option<bool>,
    /// Why the size of an endpoint's vectors is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ModelKind")]
#[serde(rename_all = "snake_case")]
enum KindOut {
    Text,
    Image,
    Reranker,
}

pub(super) async fn list(call: Call<()>) -> Envelope<ModelsOut> {
    let shown = |Description { name, kind, size, tokens_max, has_convention, error }| {
        let kind = match kind {
            Kind::Text => KindOut::Text,
            Kind::Image => KindOut::Image,
            Kind::Reranker => KindOut::Reranker,
        };
        let (needs_prefixes, error) = (has_convention.then_some(true), error.map(|error| error.to_string()));
        ModelOut { name, kind, size, max_tokens: tokens_max, needs_prefixes, error }
    };
    call.answer(ModelsOut { models: call.service.models().await.into_iter().map(shown).collect() })
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "CountTokensRequest")]
pub(super) struct TokensRequest {
    /// A text model that runs in the server.
    model: String,
    /// At most 1,000 texts of up to 1 MiB each.
    texts: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TokenCounts")]
pub(super) struct TokensOut {
    /// The number of tokens in each text as a stored passage, including the prefix and special tokens. A text fits the model if
    /// this is at most its `max_tokens`.
    tokens: Vec<usize>,
}

pub(super) async fn tokens(BodyCall { call, body }: BodyCall<(), TokensRequest>) -> Envelope<TokensOut> {
    let counting = call.service.count_tokens(body.model, body.texts);
    let late = |_| ApiError::timeout("counting the tokens took too long");
    let tokens = match call.deadline()? {
        Some(deadline) => tokio::time::timeout_at(deadline.into(), counting).await.map_err(late)??,
        None => counting.await?,
    };
    call.answer(TokensOut { tokens })
}
