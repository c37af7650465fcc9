//! The version of the protocol that clients are told (docs/protocol.md, "Connecting").
//!
//! The official clients warn unless the server's minor version is within 1 of their own. No single version is that near to all
//! clients that Quiver supports, so the answer depends on the version that a client names in `User-Agent`.

use axum::http::{HeaderMap, header};

/// The version that is reported by default. Clients 1.18 to 1.20 accept it.
pub const PROTOCOL_VERSION: &str = "1.19.0";
/// The newest version whose clients are supported, and its minor number.
const NEWEST: (&str, u32) = ("1.21.0", 21);

/// The version for the client that has sent these headers.
pub(crate) fn for_client(headers: &HeaderMap) -> &'static str {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let (newest, newest_minor) = NEWEST;
    match agent.split_ascii_whitespace().find_map(minor_version) {
        Some(minor) if minor >= newest_minor => newest,
        _ => PROTOCOL_VERSION,
    }
}

/// The minor version of an official client, from a product such as `python-client/1.21.0` or `qdrant-js/1.20.0`.
fn minor_version(product: &str) -> Option<u32> {
    let (name, version) = product.split_once("/1.")?;
    let is_official = name.ends_with("-client") || name == "qdrant-js";
    version.split('.').next().filter(|_| is_official)?.parse().ok()
}
