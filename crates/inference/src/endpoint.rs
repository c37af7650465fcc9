//! A model behind an API like OpenAI's `/embeddings`.

use std::time::Duration;

use futures::future::try_join_all;
use reqwest::header::RETRY_AFTER;
use reqwest::{Client, StatusCode};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::Semaphore;

use crate::error::root_cause;
use crate::{Embeddings, Error, Purpose};

/// Texts in one call: what Hugging Face's server takes by default. Others take more.
const TEXTS_PER_CALL_MAX: usize = 32;
/// Calls at once for what is stored, and as many for queries.
const CALLS_MAX: usize = 8;
/// The pauses before a call is repeated, unless the endpoint names a longer one.
const PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(1)];
const PAUSE_MAX: Duration = Duration::from_secs(20);

pub(crate) struct Endpoint {
    http: Client,
    /// The model's name here, and at the endpoint.
    names: (String, String),
    url: String,
    api_key: Option<String>,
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
type Failure = (String, Option<Duration>);

impl Endpoint {
    pub(crate) fn new(http: Client, names: (String, String), url: &str, api_key: Option<String>) -> Endpoint {
        let url = format!("{}/embeddings", url.trim_end_matches('/').trim_end_matches("/embeddings"));
        Endpoint { http, names, url, api_key, permits: [CALLS_MAX; 2].map(Semaphore::new) }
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
        let mut pauses = PAUSES.into_iter();
        loop {
            match (self.call(texts).await, pauses.next()) {
                (Ok(answer), _) => return Ok(answer),
                (Err((_, Some(least))), Some(pause)) => tokio::time::sleep(least.clamp(pause, PAUSE_MAX)).await,
                (Err((why, _)), _) => return Err(Error::Endpoint { model: self.names.0.clone(), why }),
            }
        }
    }

    async fn call(&self, texts: &[String]) -> Result<Answer, Failure> {
        let mut request = self.http.post(&self.url).json(&json!({"model": self.names.1, "input": texts}));
        if let Some(key) = &self.api_key {
            request = request.bearer_auth(key);
        }
        let unreachable = |error| (format!("does not answer: {}", root_cause(error)), Some(Duration::ZERO));
        let response = request.send().await.map_err(unreachable)?;
        let status = response.status();
        if !status.is_success() {
            let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
            let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            // Its words may quote the key, so they are for the operator.
            let words: String = response.text().await.unwrap_or_default().chars().take(300).collect();
            let words = self.api_key.iter().fold(words, |words, key| words.replace(key, "***"));
            tracing::warn!(model = self.names.0, %status, words, "the endpoint of a model refused a call");
            return Err((format!("answers {status}"), may_pass.then(|| Duration::from_secs(seconds.unwrap_or(0)))));
        }
        let unexpected = |error| (format!("answers no embeddings: {}", root_cause(error)), None);
        let answer: Answer = response.json().await.map_err(unexpected)?;
        match answer.data.len() {
            count if count == texts.len() => Ok(answer),
            count => Err((format!("answers {count} embeddings to {} texts", texts.len()), None)),
        }
    }
}
