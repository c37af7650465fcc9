//! The models that a server offers.

use serde::Deserialize;
use serde_json::json;

use crate::Failure;
use crate::client::Client;
use crate::points::retrying;

pub(crate) const BM25: &str = "qdrant/bm25";

const TEXTS_PER_CALL: usize = 1000;
/// No text with more bytes than this for each token of the model fits, so the rest is not sent to be counted.
const BYTES_PER_TOKEN_MAX: usize = 64;

pub(crate) fn are_same(model: &str, other: &str) -> bool {
    model.eq_ignore_ascii_case(other) || (is_bm25(model) && is_bm25(other))
}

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
    /// Whether its vectors have to be listed in `inference_prefixes`.
    #[serde(default)]
    pub(crate) needs_prefixes: bool,
    /// Why it has no size.
    error: Option<String>,
}

impl Model {
    pub(crate) fn known_size(&self) -> Result<u64, Failure> {
        let unknown = || format!("the server does not know the size of `{}`'s vectors; see its log", self.name);
        self.size.ok_or_else(|| Failure::Refused(self.error.clone().unwrap_or_else(unknown)))
    }
}

/// Returns the wanted model, or else the server's first one for text. `None` stands for BM25.
pub(crate) fn choose<'a>(offered: &'a [Model], wanted: Option<&str>) -> Result<Option<&'a Model>, String> {
    let names = json!(offered.iter().map(|model| &model.name).collect::<Vec<_>>());
    match wanted {
        None => Ok(offered.first()),
        Some(name) if is_bm25(name) => Ok(None),
        Some(name) => offered
            .iter()
            .find(|model| model.name.eq_ignore_ascii_case(name))
            .map(Some)
            .ok_or_else(|| format!("the server's models for text are {names}; start it with `--model {name}`")),
    }
}

/// Counts the tokens of each text, exactly at least up to `tokens_max`.
pub(crate) fn count_tokens(
    client: &Client,
    model: &str,
    tokens_max: usize,
    texts: &[String],
) -> Result<Vec<usize>, Failure> {
    #[derive(Deserialize)]
    struct Counted {
        tokens: Vec<usize>,
    }
    let (bytes_max, mut counts) = (tokens_max.saturating_mul(BYTES_PER_TOKEN_MAX), Vec::new());
    for texts in texts.chunks(TEXTS_PER_CALL) {
        let sent: Vec<&str> = texts.iter().map(|text| &text[..text.floor_char_boundary(bytes_max)]).collect();
        let body = json!({ "model": model, "texts": sent });
        let Counted { tokens } = retrying(|| client.answer(client.http.post(client.at("models/tokens")).json(&body)))?;
        if tokens.len() != texts.len() {
            return Err(Failure::Unavailable("the server did not count the tokens of every text".to_owned()));
        }
        let at_least = texts.iter().map(|text| text.len().div_ceil(BYTES_PER_TOKEN_MAX));
        counts.extend(tokens.into_iter().zip(at_least).map(|(counted, at_least)| counted.max(at_least)));
    }
    Ok(counts)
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
