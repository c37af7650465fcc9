//! A model behind an API like OpenAI's `/embeddings`.

use std::time::Duration;

use futures::future::try_join_all;
use reqwest::{Client, Response, Url};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::error::root_cause;
use crate::retry::{Backoff, retry_after};
use crate::{Embeddings, Error, Purpose};

/// Texts in one call: what Hugging Face's server takes by default. Others take more.
const TEXTS_PER_CALL_MAX: usize = 32;
/// Calls at once for what is stored, and as many for queries.
const CALLS_MAX: usize = 8;
/// How often a call is repeated after a server error or no response.
const RETRIES_MAX: usize = 2;
/// The total length of the pauses between attempts, by [`Purpose`]. Both are below the default timeout of a request.
const PATIENCE: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(45)];
/// The shortest pause that a client is asked for after the endpoint's rate limit.
const RETRY_AFTER_S_MIN: u16 = 5;
const MESSAGE_CHARS_MAX: usize = 300;
/// The query parameter of Azure OpenAI, which expects its keys in a header of its own.
const AZURE_VERSION: &str = "api-version";

pub(crate) struct Endpoint {
    http: Client,
    /// The model's name here, and at the endpoint.
    names: (String, String),
    url: Url,
    api_key: Option<String>,
    dimensions: Option<usize>,
    /// By [`Purpose`].
    permits: [Semaphore; 2],
}

#[derive(Deserialize)]
struct Answer {
    data: Vec<Embedding>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
struct Embedding {
    #[serde(default)]
    index: usize,
    embedding: Vec<f32>,
}

#[derive(Deserialize)]
struct Usage {
    total_tokens: Option<u64>,
}

/// Why a call failed, and the least pause before it is worth repeating, if it is.
type Failure = (Error, Option<Duration>);

impl Endpoint {
    pub(crate) fn new(
        http: Client,
        names: (String, String),
        url: &str,
        api_key: Option<String>,
        dimensions: Option<usize>,
    ) -> Result<Endpoint, String> {
        let mut url = Url::parse(url).map_err(|error| format!("its `url` is invalid: {error}"))?;
        url.set_path(&format!("{}/embeddings", url.path().trim_end_matches('/').trim_end_matches("/embeddings")));
        Ok(Endpoint { http, names, url, api_key, dimensions, permits: [CALLS_MAX; 2].map(Semaphore::new) })
    }

    pub(crate) async fn embed(&self, purpose: Purpose, texts: &[String]) -> Result<Embeddings, Error> {
        let calls: Vec<_> = texts.chunks(TEXTS_PER_CALL_MAX).map(|texts| self.call_patiently(purpose, texts)).collect();
        let mut all = Embeddings::default();
        for Answer { mut data, usage } in try_join_all(calls).await? {
            data.sort_by_key(|one| one.index);
            all.vectors.extend(data.into_iter().map(|one| one.embedding));
            all.tokens += usage.and_then(|usage| usage.total_tokens).unwrap_or(0);
        }
        Ok(all)
    }

    async fn call_patiently(&self, purpose: Purpose, texts: &[String]) -> Result<Answer, Error> {
        let _permit = self.permits[purpose as usize].acquire().await;
        let (mut backoff, mut failures) = (Backoff::default(), 0);
        loop {
            let (error, least) = match self.call(texts).await {
                Ok(answer) => return Ok(answer),
                Err((error, None)) => return Err(error),
                Err((error, Some(least))) => (error, least),
            };
            failures += usize::from(!matches!(error, Error::RateLimited { .. }));
            if failures > RETRIES_MAX || !backoff.wait(least, PATIENCE[purpose as usize]).await {
                return Err(error);
            }
        }
    }

    async fn call(&self, texts: &[String]) -> Result<Answer, Failure> {
        let mut body = json!({"model": self.names.1, "input": texts});
        if let Some(dimensions) = self.dimensions {
            body["dimensions"] = dimensions.into();
        }
        let mut request = self.http.post(self.url.clone()).json(&body);
        if let Some(key) = &self.api_key {
            request = request.bearer_auth(key);
            if self.url.query_pairs().any(|(name, _)| name == AZURE_VERSION) {
                request = request.header("api-key", key);
            }
        }
        let unreachable =
            |error| (self.error(format!("does not respond: {}", root_cause(error))), Some(Duration::ZERO));
        let response = request.send().await.map_err(unreachable)?;
        if !response.status().is_success() {
            return Err(self.refusal(response).await);
        }
        let unexpected = |what: String| (self.error(format!("answers {what}")), None);
        let cut_off = |why: String| (self.error(format!("has cut off its response: {why}")), Some(Duration::ZERO));
        let body = response.bytes().await.map_err(|error| cut_off(root_cause(error)))?;
        let answer: Answer = serde_json::from_slice(&body).map_err(|error| match error.is_eof() {
            true => cut_off(error.to_string()),
            false => unexpected(format!("no embeddings: {error}")),
        })?;
        if answer.data.len() != texts.len() {
            return Err(unexpected(format!("{} embeddings for {} texts", answer.data.len(), texts.len())));
        }
        if let Some(wanted) = self.dimensions
            && let Some(size) = answer.data.iter().map(|one| one.embedding.len()).find(|size| *size != wanted)
        {
            return Err(unexpected(format!("vectors of size {size}, although `dimensions` is {wanted}")));
        }
        Ok(answer)
    }

    /// The client sees the endpoint's message only if it is about the input. Other messages may describe the operator's account.
    async fn refusal(&self, response: Response) -> Failure {
        let (status, pause) = (response.status(), retry_after(response.headers()));
        let words = self.message(&response.text().await.unwrap_or_default());
        let model = self.names.0.clone();
        tracing::warn!(model, %status, words, "a model endpoint rejected a request");
        // llama.cpp reports a text that is too long as a server error.
        let is_too_long = words.contains("input") && words.contains("is too large");
        match status.as_u16() {
            code if matches!(code, 400 | 413 | 422) || (code == 500 && is_too_long) => {
                (Error::Input(format!("the endpoint of model `{model}` answers {status}: {words}")), None)
            }
            429 => {
                let retry_after_s = u16::try_from(pause.as_secs()).unwrap_or(u16::MAX).max(RETRY_AFTER_S_MIN);
                (Error::RateLimited { model, retry_after_s }, Some(pause))
            }
            _ => (self.error(format!("answers {status}")), status.is_server_error().then_some(pause)),
        }
    }

    /// The message in the body of an error, without the secrets that it may quote.
    fn message(&self, body: &str) -> String {
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        let places = ["/error/message", "/error", "/message", "/detail"];
        let message = places.iter().find_map(|place| json.pointer(place)?.as_str()).unwrap_or(body);
        let parameters =
            self.url.query_pairs().filter(|(name, _)| name != AZURE_VERSION).map(|(_, value)| value.into_owned());
        let secrets = self.api_key.iter().cloned().chain(self.url.password().map(str::to_owned)).chain(parameters);
        let hidden = secrets
            .filter(|secret| !secret.is_empty())
            .fold(message.to_owned(), |text, secret| text.replace(&secret, "***"));
        hidden.chars().take(MESSAGE_CHARS_MAX).collect()
    }

    fn error(&self, why: String) -> Error {
        Error::Endpoint { model: self.names.0.clone(), why }
    }
}
