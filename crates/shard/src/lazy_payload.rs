//! Payloads that go from a command to the store without being parsed.
//!
//! A command holds each payload as JSON text. Text that a server has encoded is *canonical*: parsing it and serializing the result
//! yields the same bytes, so it can be stored as it is. But commands also come from snapshots, which anyone can write. Each text is
//! therefore scanned, and one that is not certainly canonical goes to the JSON parser, which normalizes or rejects it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use quiver_model::Payload;
use quiver_model::payload::{PAYLOAD_DEPTH_MAX, ResultPayload};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Number;

/// The text of a valid payload, as it is stored. It may borrow from a command.
#[derive(Clone)]
pub(crate) struct LazyPayload<'a>(pub(crate) Cow<'a, [u8]>);

impl<'a> LazyPayload<'a> {
    /// Prepares it for a filter or an index that looks at these top-level keys.
    pub(crate) fn for_keys(&self, keys: &BTreeSet<&str>) -> ResultPayload {
        // Valid text always parses.
        ResultPayload::for_keys(&self.0, keys).unwrap_or_default()
    }

    /// Checks a text, and makes it canonical if it is not.
    pub(crate) fn new(json: &'a [u8]) -> serde_json::Result<LazyPayload<'a>> {
        Ok(if is_canonical(json) { LazyPayload(json.into()) } else { (&Payload::from_json(json)?).into() })
    }
}

impl From<&Payload> for LazyPayload<'_> {
    fn from(payload: &Payload) -> Self {
        LazyPayload(payload.to_json().into())
    }
}

impl Serialize for LazyPayload<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for LazyPayload<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        LazyPayload::new(<&[u8]>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// Returns true only if `json` is a valid payload that [`Payload::to_json`] reproduces exactly. It returns false for a few rare
/// texts that are canonical, such as those that are nested too deeply for the API.
fn is_canonical(json: &[u8]) -> bool {
    json.starts_with(b"{") && str::from_utf8(json).is_ok() && skip_value(json, 0).is_some_and(<[u8]>::is_empty)
}

/// Returns what follows the value at the start of `json`, or `None` if that value may not be canonical.
fn skip_value(json: &[u8], depth: usize) -> Option<&[u8]> {
    match json {
        _ if depth > PAYLOAD_DEPTH_MAX => None,
        [b'{', b'}', rest @ ..] | [b'[', b']', rest @ ..] => Some(rest),
        [b'{', rest @ ..] => skip_members(rest, depth + 1),
        [b'[', rest @ ..] => skip_items(rest, depth + 1),
        [b'"', ..] => split_string(json).map(|(_, rest)| rest),
        [b't', ..] => json.strip_prefix(b"true"),
        [b'f', ..] => json.strip_prefix(b"false"),
        [b'n', ..] => json.strip_prefix(b"null"),
        _ => skip_number(json),
    }
}

/// Skips the members of an object and its closing brace. The keys must be strictly ascending.
fn skip_members(mut json: &[u8], depth: usize) -> Option<&[u8]> {
    let mut previous = None;
    loop {
        let (key, rest) = split_string(json)?;
        // Escapes change how keys compare.
        let unescaped =
            || serde_json::from_slice::<String>(&json[..key.len() + 2]).ok().map(|key| key.into_bytes().into());
        let key: Cow<'_, [u8]> = if key.contains(&b'\\') { unescaped()? } else { key.into() };
        if Some(&key) <= previous.as_ref() {
            return None;
        }
        previous = Some(key);
        match skip_value(rest.strip_prefix(b":")?, depth)? {
            [b',', rest @ ..] => json = rest,
            rest => return rest.strip_prefix(b"}"),
        }
    }
}

/// Skips the items of an array and its closing bracket.
fn skip_items(mut json: &[u8], depth: usize) -> Option<&[u8]> {
    loop {
        match skip_value(json, depth)? {
            [b',', rest @ ..] => json = rest,
            rest => return rest.strip_prefix(b"]"),
        }
    }
}

/// Returns the text between the quotes of a string, and what follows the string.
fn split_string(json: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = json.strip_prefix(b"\"")?;
    let mut rest = text;
    loop {
        let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
        // Whole chunks are tested with SIMD instructions, because nothing in them ends the test early.
        let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |found, byte| found | is_special(byte));
        let plain = 16 * rest.as_chunks().0.iter().take_while(is_plain).count();
        let special = plain + rest.get(plain..)?.iter().position(is_special)?;
        match rest.get(special..)? {
            [b'"', after @ ..] => return Some((text.get(..text.len() - after.len() - 1)?, after)),
            [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', after @ ..] => rest = after,
            // The other control characters have no short escape.
            [b'\\', b'u', b'0', b'0', b'1', b'0'..=b'9' | b'a'..=b'f', after @ ..]
            | [b'\\', b'u', b'0', b'0', b'0', b'0'..=b'7' | b'b' | b'e' | b'f', after @ ..] => rest = after,
            _ => return None,
        }
    }
}

/// A number has many spellings, so this compares it with the one that serde_json writes.
fn skip_number(json: &[u8]) -> Option<&[u8]> {
    /// No `f64`, `i64` or `u64` is written with more bytes.
    const NUMBER_BYTES_MAX: usize = 32;
    let (text, rest) = json.split_at(json.iter().position(|byte| matches!(byte, b',' | b']' | b'}'))?);
    let number: Number = serde_json::from_slice(text).ok()?;
    let mut buffer = [0; NUMBER_BYTES_MAX];
    let mut unused = buffer.as_mut_slice();
    serde_json::to_writer(&mut unused, &number).ok()?;
    let len = NUMBER_BYTES_MAX - unused.len();
    (buffer.get(..len)? == text).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = r#"{"":{},"a":[10,-2,1.0,0.25,[],true,false,null],"b":{"c":"ü/\n\"\\ and more than sixteen bytes","d":18446744073709551615}}"#;

    fn round_trips(json: &[u8]) -> bool {
        Payload::from_json(json).is_ok_and(|payload| payload.to_json() == json)
    }

    #[test]
    fn text_that_the_parser_changes_or_rejects_is_not_canonical() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        let numbers = ["1e999", "1.50", "-0", "18446744073709551616"];
        let strings = [r#""\ud800""#, r#""\u0041""#];
        let objects = [r#"{"a":1,"a":2}"#, r#"{"A":1,"\n":2}"#];
        for value in numbers.into_iter().chain(strings).chain(objects).chain([deep.as_str()]) {
            assert!(!is_canonical(format!(r#"{{"a":{value}}}"#).as_bytes()), "{value}");
        }
        assert!(!is_canonical(b"[]") && !is_canonical(b"") && !is_canonical(b"{}{}"));
    }

    #[test]
    fn every_escape_that_the_serializer_writes_is_canonical() {
        let members = (0..128_u8).map(char::from).map(|one| (one.to_string(), one.to_string().into()));
        assert!(is_canonical(&Payload(members.collect()).to_json()));
        for code in 0..128 {
            let json = format!(r#"{{"a":"\u{code:04x}"}}"#).into_bytes();
            assert_eq!(is_canonical(&json), round_trips(&json), "{code}");
        }
    }

    #[test]
    fn whatever_is_accepted_after_a_change_of_one_byte_round_trips() {
        let sample = SAMPLE.as_bytes();
        assert!(is_canonical(sample));
        for at in 0..sample.len() {
            for byte in 0..=u8::MAX {
                for (inserted, removed) in [(&[byte][..], 0), (&[byte][..], 1), (&[][..], 1)] {
                    let json = [&sample[..at], inserted, &sample[at + removed..]].concat();
                    assert!(!is_canonical(&json) || round_trips(&json), "{}", json.escape_ascii());
                }
            }
        }
    }
}
