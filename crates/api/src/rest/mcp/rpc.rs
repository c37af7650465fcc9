//! The messages and errors of JSON-RPC.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::reserved_key;

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
pub(super) const METHOD_NOT_FOUND: i32 = -32601;
pub(super) const INVALID_PARAMS: i32 = -32602;
pub(super) const HEADER_MISMATCH: i32 = -32020;
pub(super) const UNSUPPORTED_VERSION: i32 = -32022;

#[derive(Deserialize)]
pub(super) struct Message {
    /// Notifications have none.
    pub(super) id: Option<Value>,
    /// Responses have none.
    pub(super) method: Option<String>,
    #[serde(default)]
    pub(super) params: Value,
}

impl Message {
    pub(super) fn parse(body: &[u8]) -> Result<Message, Error> {
        let value: Value = reserved_key::parse_json(body).map_err(|error| Error::new(PARSE_ERROR, error))?;
        if ["method", "result", "error"].iter().all(|member| value[member].is_null()) {
            return Err(Error::new(INVALID_REQUEST, "expected one object with a `method`; batches are not supported"));
        }
        serde_json::from_value(value).map_err(|error| Error::new(INVALID_REQUEST, error))
    }
}

pub(super) struct Error {
    pub(super) status: StatusCode,
    pub(super) code: i32,
    pub(super) message: String,
    pub(super) data: Option<Value>,
}

impl Error {
    pub(super) fn new(code: i32, message: impl ToString) -> Error {
        Error { status: StatusCode::BAD_REQUEST, code, message: message.to_string(), data: None }
    }
}

pub(super) fn reply(id: Option<Value>, outcome: Result<Value, Error>) -> Response {
    match outcome {
        Ok(result) => Json(super::with_member(json!({"jsonrpc": "2.0", "id": id}), "result", result)).into_response(),
        Err(Error { status, code, message, data }) => {
            let mut error = json!({"code": code, "message": message});
            if let Some(data) = data {
                error["data"] = data;
            }
            (status, Json(json!({"jsonrpc": "2.0", "id": id, "error": error}))).into_response()
        }
    }
}
