//! A point's payload: a JSON object, and the paths into it (docs/protocol.md, "Payload paths").

mod edit;
mod json;
mod node;
mod outline;
mod partial;
mod path;
mod result;
mod select;
mod size;
mod text_edit;

pub use json::PayloadJson;
pub use node::Node;
pub use outline::{Outline, Outlined};
pub use partial::parse_keys;
pub use path::{Path, PathError, Segment};
pub use result::{PayloadForm, ResultPayload};
pub use size::{check_room_to_parse, parsed_bytes};
pub use text_edit::{EditError, GROWN_BYTES_MAX, PAYLOAD_BYTES_MAX, TextEdit};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// Levels of a payload, including the path it is set at. Below the 128 levels that the JSON parser reads: metadata of a
/// collection are stored inside other objects.
pub const PAYLOAD_DEPTH_MAX: usize = 100;

/// Levels of nested arrays and objects. The recursion is bounded by the parser's depth limit.
pub fn depth_of(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth_of).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth_of).max().unwrap_or(0),
        _ => 0,
    }
}

/// A JSON object. Numbers keep their kind: integers stay integers.
///
/// Binary formats (the Raft log, the disk) hold it as one byte string of JSON text, so that it is parsed only when it
/// is needed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Payload(pub Map<String, Value>);

impl Payload {
    /// The payload as JSON text, its stored form.
    pub fn to_json(&self) -> Vec<u8> {
        // A map with string keys and finite numbers always serialises.
        serde_json::to_vec(&self.0).unwrap_or_else(|_| b"{}".to_vec())
    }

    /// Parses the stored form.
    pub fn from_json(bytes: &[u8]) -> Result<Payload, serde_json::Error> {
        parse_keys(bytes, None)
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => self.0.serialize(serializer),
            false => serializer.serialize_bytes(&self.to_json()),
        }
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Map::deserialize(deserializer).map(Payload);
        }
        let bytes = <&[u8]>::deserialize(deserializer)?;
        check_room_to_parse(bytes, None).map_err(serde::de::Error::custom)?;
        Payload::from_json(bytes).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_has_a_special_meaning() {
        for value in [r#""[1]""#, r#""no JSON""#, "7"] {
            let text = format!(r#"{{"a":[{{"$serde_json::private::RawValue":{value}}}]}}"#).into_bytes();
            assert_eq!(Payload::from_json(&text).unwrap().to_json(), text);
            assert_eq!(parse_keys(&text, Some(&["a"].into())).unwrap().to_json(), text);
        }
    }

    #[test]
    fn numbers_keep_their_kind() {
        let text = br#"{"a":1,"b":1.0,"c":18446744073709551615,"d":-9223372036854775808,"e":0.1}"#;
        assert_eq!(Payload::from_json(text).unwrap().to_json(), text);
    }
}
