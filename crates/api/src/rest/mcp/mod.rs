//! The Model Context Protocol over streamable HTTP (docs/mcp.md): JSON-RPC without sessions, each request answered by one response.
//!
//! Its `tools` are calls of the REST API with the caller's key, so rights, limits, metrics and the audit log are the same.

mod arguments;
mod revision;
mod rpc;
mod tools;

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quiver_json::Plain;
use quiver_model::payload::parsed_bytes;
use serde_json::{Value, json};
use tower::ServiceExt;

use self::revision::{Era, REVISIONS};
use self::rpc::{Error, INVALID_PARAMS, METHOD_NOT_FOUND, Message, reply};
use super::Rest;
use crate::connections::ConnectionState;
use crate::status::ApiError;

pub(super) const PATH: &str = "/mcp";

/// A message has a text to store at most.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// A result is encoded as text, and both forms then go into the reply. Each of these buffers may double as it grows.
const RESULT_COPIES: usize = 8;
/// How long clients may cache the descriptions of the server and its tools, which only an upgrade changes.
const CACHE_MS: u32 = 300_000;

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
    let (sender, body) = request.into_parts();
    let router = rest.api.clone().ok_or_else(|| ApiError::internal("a tool has called MCP"))?;
    let api = Api { router, headers: sender.headers, connection: sender.extensions.get().cloned() };
    let body = tokio::time::timeout(rest.settings.request_timeout, to_bytes(body, MESSAGE_BYTES_MAX)).await;
    let body = body.map_err(|_| ApiError::timeout("the message did not arrive"))?;
    let body = body.map_err(|error| ApiError::bad_request(format_args!("a message has at most 1 MiB: {error}")))?;
    let memory = rest.memory.request();
    memory.account().start(body.len());
    let message = Message::parse(&body);
    quiver_meter::check()?;
    let message = match message {
        Ok(message) => message,
        Err(error) => return Ok(reply(None, Err(error))),
    };
    Ok(match (revision::check(&api.headers, &message), message) {
        (Ok(era), Message { id: id @ Some(_), method: Some(method), params }) => {
            reply(id, answer(&api, era, &method, params).await)
        }
        (Ok(_), _) => StatusCode::ACCEPTED.into_response(),
        (Err(error), message) => reply(message.id, Err(error)),
    })
}

/// Tells a client that there is no stream of messages from the server, and no session to end.
pub(super) async fn only_post() -> impl IntoResponse {
    (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "POST")])
}

async fn answer(api: &Api, era: Era, method: &str, params: Value) -> Result<Value, Error> {
    let server = json!({"name": "quiver", "version": env!("CARGO_PKG_VERSION")});
    let mut result = match (method, era) {
        ("initialize", Era::Handshake) => json!({
            "protocolVersion": revision::negotiate(&params["protocolVersion"]),
            "capabilities": {"tools": {}},
            "serverInfo": server,
            "instructions": tools::INSTRUCTIONS,
        }),
        ("ping", Era::Handshake) => json!({}),
        ("server/discover", Era::Stateless) => {
            json!({"supportedVersions": REVISIONS, "capabilities": {"tools": {}}, "instructions": tools::INSTRUCTIONS})
        }
        ("tools/list", _) => json!({"tools": tools::described()}),
        ("tools/call", _) => call_tool(api, params).await?,
        _ => {
            // To an older client, 404 would mean that its session has ended.
            let status = if era == Era::Stateless { StatusCode::NOT_FOUND } else { StatusCode::OK };
            let message = format!("there is no method `{method}` for this protocol version");
            return Err(Error { status, ..Error::new(METHOD_NOT_FOUND, message) });
        }
    };
    if era == Era::Stateless {
        result["resultType"] = json!("complete");
        result["_meta"] = json!({"io.modelcontextprotocol/serverInfo": server});
        if method != "tools/call" {
            result["ttlMs"] = json!(CACHE_MS);
            result["cacheScope"] = json!("public");
        }
    }
    Ok(result)
}

async fn call_tool(api: &Api, params: Value) -> Result<Value, Error> {
    let name = params["name"].as_str().unwrap_or_default();
    let arguments = params.get("arguments").filter(|given| !given.is_null()).cloned().unwrap_or(json!({}));
    // A failure is a result, so that the language model reads it and can try again.
    match tools::call(api, name, arguments).await {
        Some(Ok(result)) => {
            let content = json!({"content": [{"type": "text", "text": result.to_string()}]});
            Ok(with_member(content, "structuredContent", result))
        }
        Some(Err(why)) => Ok(json!({"content": [{"type": "text", "text": why.message}], "isError": true})),
        None => {
            Err(Error { status: StatusCode::OK, ..Error::new(INVALID_PARAMS, format!("there is no tool `{name}`")) })
        }
    }
}

/// Adds a member to an object. Unlike `json!`, it does not copy the value, which may be large.
fn with_member(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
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
        let needed = parsed_bytes(&body, None) + RESULT_COPIES * body.len();
        quiver_meter::expect(needed as u64, u64::MAX)
            .map_err(|refusal| Refusal::because(ApiError::from(refusal).text))?;
        let mut envelope = serde_json::from_slice(&body).map_or(Value::Null, |Plain(value)| value);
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
