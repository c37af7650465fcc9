//! A payload as JSON text, which a response can contain without parsing it.

use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

/// The text of a valid JSON object. Its clones share the text, and serde_json serializes it by copying it.
#[derive(Clone, Debug)]
pub struct PayloadJson(
    /// serde_json makes a box, and moving the text out of it would copy it.
    Arc<Box<RawValue>>,
);

impl PayloadJson {
    /// Returns `None` unless `json` is a JSON object.
    pub fn new(json: &[u8]) -> Option<PayloadJson> {
        as_object(json).map(|raw| PayloadJson(Arc::new(raw.to_owned())))
    }

    /// Returns whether `json` is a JSON object.
    pub fn is_valid(json: &[u8]) -> bool {
        as_object(json).is_some()
    }

    /// Returns the object in the form that [`Node`](super::Node) reads.
    pub fn as_object(&self) -> &RawValue {
        &self.0
    }

    /// Calls `visit` with the top-level keys until it returns true.
    pub fn any_key(&self, mut visit: impl FnMut(&str) -> bool) -> bool {
        super::node::any_part(&self.0, &mut |key, _| visit(key))
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.get().as_bytes()
    }
}

fn as_object(json: &[u8]) -> Option<&RawValue> {
    let raw: &RawValue = serde_json::from_str(str::from_utf8(json).ok()?).ok()?;
    raw.get().starts_with('{').then_some(raw)
}

impl PartialEq for PayloadJson {
    fn eq(&self, other: &PayloadJson) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Serialize for PayloadJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_object_is_accepted_and_it_is_written_unchanged() {
        let text = r#"{"a":[1.0,"ü\n"],"b":{}}"#;
        assert_eq!(serde_json::to_string(&[PayloadJson::new(text.as_bytes())]).unwrap(), format!("[{text}]"));
        for invalid in [&b""[..], b"[]", b"7", b"{", br#"{},"id":1"#, b"{\"a\":\"\xff\"}"] {
            assert!(PayloadJson::new(invalid).is_none(), "{}", invalid.escape_ascii());
        }
    }
}
