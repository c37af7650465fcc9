//! The envelope of responses (docs/protocol.md, "Responses").

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Instant;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use uuid::Uuid;

use crate::large_responses;
use crate::plan::PlanOut;
use crate::status::{ApiError, Kind};

/// The return type of handlers whose result has no single type.
pub(super) type Answer = Result<Response, ApiError>;

/// The return type of handlers: a `T` in the envelope.
pub(super) type Envelope<T> = Result<Success<T>, ApiError>;

/// A response with a serialized `T`.
pub(super) struct Success<T> {
    response: Response,
    result: PhantomData<fn() -> T>,
}

impl<T> Success<T> {
    /// The response.
    pub(super) fn into_inner(self) -> Response {
        self.response
    }
}

#[derive(Serialize)]
struct Enveloped<'a, T> {
    result: &'a T,
    status: &'static str,
    /// Seconds.
    time: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Usage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<&'a PlanOut>,
}

/// The usage of models; absent if none was used.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Usage {
    #[serde(skip_serializing_if = "Option::is_none")]
    inference: Option<InferenceUsage>,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct InferenceUsage {
    /// Keyed by model name, as spelled in the request.
    models: BTreeMap<String, ModelUsage>,
}

#[derive(Debug, Default, Serialize, JsonSchema)]
struct ModelUsage {
    tokens: u64,
}

impl Usage {
    /// That of the current call, if it has used a model.
    fn so_far() -> Option<Usage> {
        let tokens = quiver_service::tokens_so_far().into_iter();
        let models: BTreeMap<String, ModelUsage> = tokens.map(|(name, tokens)| (name, ModelUsage { tokens })).collect();
        (!models.is_empty()).then_some(Usage { inference: Some(InferenceUsage { models }) })
    }
}

#[derive(Serialize)]
struct Failed<'a> {
    status: FailedStatus<'a>,
    time: f64,
}

#[derive(Serialize)]
struct FailedStatus<'a> {
    error: &'a str,
}

/// `result` with the time since `started`.
pub(super) fn success<T: Serialize>(started: Instant, result: &T) -> Answer {
    write(started, result, None)
}

/// Like [`success`], for a handler with a result type.
pub(super) fn answer<T: Serialize>(started: Instant, result: T) -> Envelope<T> {
    answer_with_plan(started, result, None)
}

/// Like [`answer`], with the plan of the call.
pub(super) fn answer_with_plan<T: Serialize>(started: Instant, result: T, plan: Option<&PlanOut>) -> Envelope<T> {
    write(started, &result, plan).map(|response| Success { response, result: PhantomData })
}

fn write<T: Serialize>(started: Instant, result: &T, plan: Option<&PlanOut>) -> Answer {
    let envelope =
        Enveloped { result, status: "ok", time: started.elapsed().as_secs_f64(), usage: Usage::so_far(), plan };
    match large_responses::to_json(&envelope) {
        Ok(body) => Ok(json(StatusCode::OK, body)),
        Err(error) => {
            quiver_meter::check()?;
            Err(ApiError::internal(format_args!("the response could not be serialized: {error}")))
        }
    }
}

/// The operation continues after the response (202).
pub(super) fn accepted(started: Instant) -> Answer {
    accepted_as(started, None)
}

/// Like [`accepted`], with the id of a task that tells how far the operation is.
pub(super) fn accepted_as(started: Instant, task: Option<Uuid>) -> Answer {
    let mut body = serde_json::json!({ "status": "accepted", "time": started.elapsed().as_secs_f64() });
    if let Some(id) = task {
        body["task"] = id.to_string().into();
    }
    Ok(json(StatusCode::ACCEPTED, body.to_string().into_bytes()))
}

fn json(status: StatusCode, body: Vec<u8>) -> Response {
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    (status, [content_type], body).into_response()
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        if self.kind == Kind::Unauthenticated {
            // The only error without an envelope: clients compare its plain text.
            return (status, self.text).into_response();
        }
        let envelope = Failed { status: FailedStatus { error: &self.text }, time: 0.0 };
        let mut response = json(status, serde_json::to_vec(&envelope).unwrap_or_default());
        if let Some(retry_after_s) = self.retry_after_s {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(retry_after_s));
        }
        response
    }
}
