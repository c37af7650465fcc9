//! Calls a model over HTTP, repeats failed calls, and explains why they failed. `embeddings` and `reranking` have the formats.

mod embeddings;
mod reranking;

use std::time::Duration;

use reqwest::{Client, Response, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;

use crate::error::root_cause;
use crate::retry::{Backoff, retry_after};
use crate::{ApiKey, Error, Purpose, RerankApi};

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
    /// The error has the name of a variable that is not set. It fails only requests, because other collections may not need this model.
    api_key: Result<Option<String>, String>,
    dimensions: Option<usize>,
    pub(crate) rerank_api: Option<RerankApi>,
    /// By [`Purpose`].
    permits: [Semaphore; 2],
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
        (url, rerank_api): (&str, Option<RerankApi>),
        api_key: Option<ApiKey>,
        dimensions: Option<usize>,
    ) -> Result<Endpoint, String> {
        let mut url = Url::parse(url).map_err(|error| format!("its `url` is invalid: {error}"))?;
        if rerank_api.is_none() {
            url.set_path(&format!("{}/embeddings", url.path().trim_end_matches('/').trim_end_matches("/embeddings")));
        }
        let value = |key| match key {
            ApiKey::Value(key) => Ok(key),
            ApiKey::Variable(name) => std::env::var(&name).ok().filter(|key| !key.is_empty()).ok_or(name),
        };
        let api_key = api_key.map(value).transpose();
        if let Err(variable) = &api_key {
            tracing::warn!(model = names.0, variable, "the variable with the key of a model's endpoint is not set");
        }
        Ok(Endpoint { http, names, url, api_key, dimensions, rerank_api, permits: [CALLS_MAX; 2].map(Semaphore::new) })
    }

    /// `what` names the expected content of the response in errors.
    async fn call_patiently<T: DeserializeOwned>(&self, purpose: Purpose, body: Value, what: &str) -> Result<T, Error> {
        let _permit = self.permits[purpose as usize].acquire().await;
        let (mut backoff, mut failures) = (Backoff::default(), 0);
        loop {
            let (error, least) = match self.call(&body, what).await {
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

    async fn call<T: DeserializeOwned>(&self, body: &Value, what: &str) -> Result<T, Failure> {
        let mut request = self.http.post(self.url.clone()).json(body);
        let unset =
            |name| (self.error(format!("needs a key, but the server was started without the variable {name}")), None);
        if let Some(key) = self.api_key.as_ref().map_err(unset)? {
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
        let cut_off = |why: String| (self.error(format!("has cut off its response: {why}")), Some(Duration::ZERO));
        let body = response.bytes().await.map_err(|error| cut_off(root_cause(error)))?;
        serde_json::from_slice(&body).map_err(|error| match error.is_eof() {
            true => cut_off(error.to_string()),
            false => (self.error(format!("answers no {what}: {error}; {}", self.url_advice())), None),
        })
    }

    /// The client sees the endpoint's message only if it is about the input. Other messages may describe the operator's account.
    async fn refusal(&self, response: Response) -> Failure {
        let (status, pause) = (response.status(), retry_after(response.headers()));
        let body = response.text().await.unwrap_or_default();
        let (model, words) = (self.names.0.clone(), self.message(&body));
        tracing::warn!(model, %status, words, "a model endpoint rejected a request");
        if let Some(cause) = self.lasting_cause(status, &body.to_lowercase()) {
            return (self.error(format!("answers {status}: {cause}")), None);
        }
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

    /// Explains an error that the operator has to fix, without quoting the response.
    fn lasting_cause(&self, status: StatusCode, body: &str) -> Option<String> {
        let (has, model) = (|phrases: &[&str]| phrases.iter().any(|phrase| body.contains(phrase)), &self.names.1);
        Some(match status.as_u16() {
            code if code == 402 || has(&["insufficient_quota", "insufficient_balance"]) => {
                "the quota or the credit of the account is used up".to_owned()
            }
            401 | 403 if self.api_key == Ok(None) => "it needs a key; set `api_key_env` or `api_key`".to_owned(),
            401 => "it does not accept the key".to_owned(),
            403 => "the key is not allowed to use this model".to_owned(),
            404 if has(&["pull"]) => format!("it does not have the model; run `ollama pull {model}`"),
            404 if has(&["model", "deployment"]) && !has(&["<html"]) => format!("it does not have the model `{model}`"),
            404 | 405 => self.url_advice().to_owned(),
            _ => return None,
        })
    }

    fn url_advice(&self) -> &'static str {
        match self.rerank_api {
            Some(_) => "check the model's `url` and `api`",
            None => "check the model's `url`, which usually ends in `/v1`",
        }
    }

    /// The message in the body of an error, without the secrets that it may quote.
    fn message(&self, body: &str) -> String {
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        let places = ["/error/message", "/error", "/message", "/detail"];
        let message = places.iter().find_map(|place| json.pointer(place)?.as_str()).unwrap_or(body);
        let parameters =
            self.url.query_pairs().filter(|(name, _)| name != AZURE_VERSION).map(|(_, value)| value.into_owned());
        let secrets =
            self.api_key.iter().flatten().cloned().chain(self.url.password().map(str::to_owned)).chain(parameters);
        let hidden = secrets
            .filter(|secret| !secret.is_empty())
            .fold(message.to_owned(), |text, secret| text.replace(&secret, "***"));
        hidden.chars().take(MESSAGE_CHARS_MAX).collect()
    }

    fn error(&self, why: String) -> Error {
        Error::Endpoint { model: self.names.0.clone(), why }
    }
}
