//! Finds out which revision of the protocol a message follows, and checks the headers that this revision requires.

use axum::http::HeaderMap;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::rpc::{Error, HEADER_MISMATCH, INVALID_PARAMS, Message, UNSUPPORTED_VERSION};

/// The supported revisions, the newest first.
pub(super) const REVISIONS: [&str; 4] = [STATELESS, "2025-11-25", "2025-06-18", "2025-03-26"];
const STATELESS: &str = "2026-07-28";

const VERSION_HEADER: &str = "MCP-Protocol-Version";
const VERSION: &str = "io.modelcontextprotocol/protocolVersion";
const CAPABILITIES: &str = "io.modelcontextprotocol/clientCapabilities";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Era {
    /// The client begins with `initialize`.
    Handshake,
    /// Each request names its revision in `_meta`.
    Stateless,
}

/// The revision that `initialize` answers a proposal with.
pub(super) fn negotiate(proposed: &Value) -> &'static str {
    let [_, with_handshake @ ..] = REVISIONS;
    with_handshake.into_iter().find(|one| proposed == one).unwrap_or(with_handshake[0])
}

pub(super) fn check(headers: &HeaderMap, Message { id, method, params }: &Message) -> Result<Era, Error> {
    let (in_header, in_body) = (header(headers, VERSION_HEADER)?, params["_meta"][VERSION].as_str());
    if in_body.is_some() && id.is_some() {
        check_equal(VERSION_HEADER, in_header, in_body)?;
    }
    let is_handshake = method.as_deref() == Some("initialize") && in_body.is_none();
    match in_header {
        // Some clients repeat their proposal in the header, and still expect to negotiate.
        Some(version) if is_handshake && params["protocolVersion"] == version => Ok(Era::Handshake),
        Some(version) if !REVISIONS.contains(&version) => {
            let message =
                format!("the protocol version `{version}` is not supported; use one of {}", REVISIONS.join(", "));
            let data = Some(json!({"supported": REVISIONS, "requested": version}));
            Err(Error { data, ..Error::new(UNSUPPORTED_VERSION, message) })
        }
        Some(STATELESS) if !is_handshake => {
            if let (Some(_), Some(method)) = (id, method) {
                check_stateless(headers, method, params)?;
            }
            Ok(Era::Stateless)
        }
        _ => Ok(Era::Handshake),
    }
}

fn check_stateless(headers: &HeaderMap, method: &str, params: &Value) -> Result<(), Error> {
    if !params["_meta"][VERSION].is_string() || !params["_meta"][CAPABILITIES].is_object() {
        return Err(Error::new(INVALID_PARAMS, format!("`params._meta` must have `{VERSION}` and `{CAPABILITIES}`")));
    }
    check_equal("Mcp-Method", header(headers, "Mcp-Method")?, Some(method))?;
    if method == "tools/call" {
        check_equal("Mcp-Name", header(headers, "Mcp-Name")?.and_then(decoded).as_deref(), params["name"].as_str())?;
    }
    Ok(())
}

/// A gateway may allow a request by its headers, so they must say what the body says.
fn check_equal(name: &str, in_header: Option<&str>, in_body: Option<&str>) -> Result<(), Error> {
    match in_body.filter(|_| in_header != in_body) {
        Some(value) => Err(Error::new(HEADER_MISMATCH, format!("the header {name} must be `{value}`, as in the body"))),
        None => Ok(()),
    }
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Error> {
    let Some(first) = headers.get(name) else { return Ok(None) };
    let text = first.to_str().ok().filter(|_| headers.get_all(name).iter().all(|value| value == first));
    text.map(Some)
        .ok_or_else(|| Error::new(HEADER_MISMATCH, format!("the header {name} must have one value, in ASCII")))
}

fn decoded(value: &str) -> Option<String> {
    match value.strip_prefix("=?base64?").and_then(|rest| rest.strip_suffix("?=")) {
        Some(encoded) => String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok(),
        None => Some(value.to_owned()),
    }
}
