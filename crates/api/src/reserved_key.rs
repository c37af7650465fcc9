//! Keeps out the one object key to which serde_json gives a meaning.
//!
//! If an object begins with it, serde_json replaces the object by the JSON in the key's value, and begins to count the depth again.
//! A request could then overflow the stack, and a stored payload could not be read back.

use memchr::memmem::find_iter;
use serde::de::{DeserializeOwned, Error as _};

use crate::checks::{Checked, ValidationErrors};
use crate::polled;
use crate::status::ApiError;

const KEY: &str = "$serde_json::private::RawValue";

/// Checks a name that becomes the key of an object.
pub(crate) fn check(errors: &mut ValidationErrors, name: &str) -> Checked<()> {
    if name == KEY { errors.add(ApiError::wrong_input(refusal())) } else { Ok(()) }
}

/// Parses the JSON of a client, unless it has the key in any spelling.
pub(crate) fn parse_json<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut starts = find_iter(json, b"\"$").chain(find_iter(json, br#""\u0024"#));
    if starts.any(|start| begins_with_key(&json[start..])) { Err(refusal()) } else { polled::from_slice(json) }
}

fn begins_with_key(json: &[u8]) -> bool {
    // An escaped character has six bytes.
    let Some(len) = json[1..].iter().take(6 * KEY.len() + 1).position(|byte| *byte == b'"') else { return false };
    let (string, rest) = json.split_at(len + 2);
    rest.trim_ascii_start().starts_with(b":") && serde_json::from_slice::<String>(string).is_ok_and(|key| key == KEY)
}

fn refusal() -> serde_json::Error {
    serde_json::Error::custom(format_args!("the key `{KEY}` is reserved"))
}
