//! Parses some keys of a payload and skips the others, which is several times faster than building all of their values.

use std::collections::BTreeSet;
use std::fmt;

use quiver_json::Plain;
use serde::Deserializer;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, Visitor};

use super::Payload;

/// Parses a JSON object, and keeps only these of its top-level keys. `None` keeps all of them.
pub fn parse_keys(json: &[u8], keys: Option<&BTreeSet<&str>>) -> Result<Payload, serde_json::Error> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let payload = deserializer.deserialize_map(Members(keys))?;
    deserializer.end()?;
    Ok(payload)
}

struct Members<'a>(Option<&'a BTreeSet<&'a str>>);

impl<'de> Visitor<'de> for Members<'_> {
    type Value = Payload;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut members: M) -> Result<Payload, M::Error> {
        let mut payload = Payload::default();
        while let Some(key) = members.next_key_seed(WantedKey(self.0))? {
            match key {
                Some(key) => _ = payload.0.insert(key, members.next_value::<Plain>()?.0),
                None => _ = members.next_value::<IgnoredAny>()?,
            }
        }
        Ok(payload)
    }
}

/// Reads a key, and copies it only if it is wanted.
struct WantedKey<'a>(Option<&'a BTreeSet<&'a str>>);

impl<'de> DeserializeSeed<'de> for WantedKey<'_> {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<String>, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl Visitor<'_> for WantedKey<'_> {
    type Value = Option<String>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<Option<String>, E> {
        Ok(self.0.is_none_or(|keys| keys.contains(key)).then(|| key.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wanted_top_level_keys_are_kept_and_invalid_json_is_rejected() {
        let keys = BTreeSet::from(["a", "q\"", "missing"]);
        let payload = parse_keys(br#"{"a":{"b":[1]},"b":{"a":"}"},"q\"":null}"#, Some(&keys)).unwrap();
        assert_eq!(payload.to_json(), br#"{"a":{"b":[1]},"q\"":null}"#);
        for invalid in ["[]", r#"{"b":[}"#, "{}{}"] {
            assert!(parse_keys(invalid.as_bytes(), Some(&keys)).is_err(), "{invalid}");
        }
    }
}
