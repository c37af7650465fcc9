//! Tells how much memory a payload would take if it were parsed, which is up to a hundred times that of its text.

use std::collections::BTreeSet;

use serde_json::value::RawValue;

use super::node::any_part;
use crate::stop::Stopped;

/// A text of up to this length is parsed without looking at it first.
pub(super) const SHORT_BYTES: usize = 32 << 10;

/// Estimates the memory of these top-level keys of a payload once they are parsed. `None` stands for all keys.
pub fn parsed_bytes(json: &[u8], keys: Option<&BTreeSet<&str>>) -> usize {
    let Some(keys) = keys else { return value_bytes(json) };
    let mut bytes = 0;
    if let Ok(object) = serde_json::from_slice::<&RawValue>(json) {
        any_part(object, &mut |key, value| {
            bytes += if keys.contains(key) { value_bytes(value.get().as_bytes()) } else { 0 };
            false
        });
    }
    bytes
}

/// Fails if the current request has no memory for parsing these keys. The reason is then in its account.
#[inline]
pub fn check_room_to_parse(json: &[u8], keys: Option<&BTreeSet<&str>>) -> Result<(), Stopped> {
    let checked = match json.len() {
        ..=SHORT_BYTES => quiver_meter::poll(),
        _ => quiver_meter::check_room_for(parsed_bytes(json, keys) as u64),
    };
    checked.map_err(|_| Stopped)
}

fn value_bytes(json: &[u8]) -> usize {
    /// The smallest node of a `BTreeMap` has room for eleven members.
    const OBJECT_BYTES: usize = 640;
    const MEMBER_BYTES: usize = 64;
    const VALUE_BYTES: usize = 32;
    let (mut bytes, mut is_in_string, mut is_escaped) = (json.len(), false, false);
    for (at, byte) in json.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => (bytes, is_in_string) = (bytes + VALUE_BYTES / 2, !is_in_string),
            _ if is_in_string => {}
            b'{' if json.get(at + 1) != Some(&b'}') => bytes += OBJECT_BYTES,
            b'[' if json.get(at + 1) != Some(&b']') => bytes += 4 * VALUE_BYTES,
            b':' => bytes += MEMBER_BYTES,
            b',' => bytes += VALUE_BYTES,
            _ => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Payload;
    use crate::point::payload_bytes;

    #[test]
    fn the_estimate_is_close_to_the_parsed_size_of_the_wanted_keys() {
        let values = [json!(vec![json!({"a": 1}); 500]), json!(vec![7; 5_000]), json!("{\"a\":[1,2]},".repeat(2_000))];
        for value in values {
            let wanted = Payload([("wanted".to_owned(), value)].into_iter().collect());
            let mut whole = wanted.clone();
            whole.0.insert("other".to_owned(), json!(vec![json!({"b": 2}); 5_000]));
            let ratio = parsed_bytes(&whole.to_json(), Some(&["wanted"].into())) as f64 / payload_bytes(&wanted) as f64;
            assert!((0.9..1.5).contains(&ratio), "{ratio}");
        }
    }
}
