//! `GET /models`: what programs need to know of the configured models, to make collections for them.

use quiver_inference::{Description, Kind};
use schemars::JsonSchema;
use serde::Serialize;

use super::call::Call;
use super::envelope::Envelope;

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Models")]
pub(super) struct ModelsOut {
    /// Without `qdrant/bm25`, which every server has.
    models: Vec<ModelOut>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Model")]
struct ModelOut {
    name: String,
    kind: KindOut,
    /// Of its vectors. Null for a reranker, and for an endpoint that has never answered.
    size: Option<usize>,
    /// Tokens of a text that it reads, if that is known; the rest is ignored.
    max_tokens: Option<usize>,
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
    let shown = |Description { name, kind, size, tokens_max }| {
        let kind = match kind {
            Kind::Text => KindOut::Text,
            Kind::Image => KindOut::Image,
            Kind::Reranker => KindOut::Reranker,
        };
        ModelOut { name, kind, size, max_tokens: tokens_max }
    };
    call.answer(ModelsOut { models: call.service.models().await.into_iter().map(shown).collect() })
}
