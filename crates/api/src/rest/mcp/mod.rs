//! The Model Context Protocol over streamable HTTP (docs/mcp.md): JSON-RPC without sessions, each request answered by one response.
//!
//! Its `tools` are calls of the REST API with the caller's key, so rights, limits, metrics and the audit log are the same.

mod tools;

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quiver_service::Need;
use serde::Deserialize;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::{Rest, cross_origin};
use crate::connections::ConnectionState;
use crate::status::ApiError;

/// The revisions of the protocol that are spoken, the newest first.
const REVISIONS: [&str; 3] = ["2025-11-25", "2025-06-18", "2025-03-26"];
/// A message has a text to store at most.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

const PARSE_ERROR: i32 = -32700;
const METHOD_NOT_FOUND: i32 = -32601;
const INVALID_PARAMS: i32 = -32602;

#[derive(Deserialize)]
struct Message {
    /// Notifications have none.
    id: Option<Value>,
    /// Responses have none.
    method: Option<String>,
    #[serde(default)]
    params: Value,
}

/// The REST API, as the sender of a message may call it.
struct Api {
    router: Router,
    headers: HeaderMap,
    connection: Option<Arc<ConnectionState>>,
}

/// Why a call of the API failed.
struct Refusal {
    status: StatusCode,
    message: String,
}

pub(super) async fn serve(State(rest): State<Rest>, request: Request) -> Result<Response, ApiError> {
    cross_origin::check(&rest.settings, Need::WritePoints, &request)?;
    let (sender, body) = request.into_parts();
    let router = rest.api.clone().ok_or_else(|| ApiError::internal("a tool has called MCP"))?;
    let api = Api { router, headers: sender.headers, connection: sender.extensions.get().cloned() };
    let body = tokio::time::timeout(rest.settings.request_timeout, to_bytes(body, MESSAGE_BYTES_MAX)).await;
    let body = body.map_err(|_| ApiError::timeout("the message did not arrive"))?;
    let body = body.map_err(|error| ApiError::bad_request(format_args!("a message has at most 1 MiB: {error}")))?;
    Ok(match serde_json::from_slice(&body) {
        Ok(Message { id: Some(id), method: Some(method), params }) => {
            reply(id, answer(&api, &method, params).await).into_response()
        }
        Ok(_) => StatusCode::ACCEPTED.into_response(),
        Err(error) => {
            (StatusCode::BAD_REQUEST, reply(Value::Null, Err((PARSE_ERROR, error.to_string())))).into_response()
        }
    })
}

/// Tells a client that there is no stream of messages from the server, and no session to end.
pub(super) async fn only_post() -> impl IntoResponse {
    (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "POST")])
}

fn reply(id: Value, outcome: Result<Value, (i32, String)>) -> axum::Json<Value> {
    axum::Json(match outcome {
        Ok(result) => json!({"jsonrpc": "2.0", "id": id, "result": result}),
        Err((code, message)) => json!({"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": message}}),
    })
}

async fn answer(api: &Api, method: &str, params: Value) -> Result<Value, (i32, String)> {
    match method {
        "initialize" => Ok(json!({
            "protocolVersion": REVISIONS.into_iter().find(|one| params["protocolVersion"] == *one).unwrap_or(REVISIONS[0]),
            "capabilities": {"tools": {}},
            "serverInfo": {"name": "quiver", "version": env!("CARGO_PKG_VERSION")},
            "instructions": tools::INSTRUCTIONS,
        })),
        "ping" => Ok(json!({})),
        "tools/list" => Ok(json!({"tools": tools::described()})),
        "tools/call" => {
            let name = params["name"].as_str().unwrap_or_default();
            let arguments = params.get("arguments").filter(|given| !given.is_null()).cloned().unwrap_or(json!({}));
            // A failure is a result, so that the language model reads it and can try again.
            match tools::call(api, name, arguments).await {
                Some(Ok(result)) => {
                    Ok(json!({"content": [{"type": "text", "text": result.to_string()}], "structuredContent": result}))
                }
                Some(Err(why)) => Ok(json!({"content": [{"type": "text", "text": why.message}], "isError": true})),
                None => Err((INVALID_PARAMS, format!("there is no tool `{name}`"))),
            }
        }
        other => Err((METHOD_NOT_FOUND, format!("there is no method `{other}`"))),
    }
}

impl Api {
    /// The `result` of an operation.
    async fn call(&self, method: Method, path: &str, body: Value) -> Result<Value, Refusal> {
        let mut request = Request::new(if body.is_null() { Body::empty() } else { Body::from(body.to_string()) });
        (*request.method_mut(), *request.uri_mut()) = (method, path.parse().map_err(Refusal::because)?);
        *request.headers_mut() = self.headers.clone();
        for of_message in [header::CONTENT_LENGTH, header::CONTENT_ENCODING, header::ACCEPT_ENCODING] {
            request.headers_mut().remove(of_message);
        }
        // No other extension: with the route that the message has matched, the router would not find what this call needs.
        if let Some(connection) = &self.connection {
            request.extensions_mut().insert(Arc::clone(connection));
        }
        let Ok(response) = self.router.clone().oneshot(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.map_err(Refusal::because)?;
        let mut envelope: Value = serde_json::from_slice(&body).unwrap_or_default();
        match envelope.get_mut("result").filter(|_| status.is_success()) {
            Some(result) => Ok(result.take()),
            None => {
                let message = envelope["status"]["error"].as_str().map_or_else(|| status.to_string(), str::to_owned);
                Err(Refusal { status, message })
            }
        }
    }
}

impl Refusal {
    fn because(why: impl ToString) -> Refusal {
        Refusal { status: StatusCode::BAD_REQUEST, message: why.to_string() }
    }
}
