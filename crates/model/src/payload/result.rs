//! The payload of a point as it was read, either parsed or as text.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::size::SHORT_BYTES;
use super::{Payload, PayloadJson, parse_keys, parsed_bytes};
use crate::point::payload_bytes;

/// The form in which a read wants whole payloads. A part of a payload is always parsed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PayloadForm {
    #[default]
    Parsed,
    /// The stored text where that is at hand, for a caller that only writes it out as JSON.
    Text,
}

/// A payload in either form. Both are serialized like a [`Payload`].
#[derive(Clone, Debug, PartialEq)]
pub enum ResultPayload {
    Parsed(Payload),
    Text(PayloadJson),
}

impl ResultPayload {
    /// Reads a payload for a filter or an index that looks at these top-level keys. They stay text if parsing them would take much
    /// memory. It returns `None` unless `json` is a JSON object.
    #[inline]
    pub fn for_keys(json: &[u8], keys: &BTreeSet<&str>) -> Option<ResultPayload> {
        const PARSED_BYTES_MAX: usize = 4 << 20;
        // Texts take no more memory when they are parsed.
        if json.len() > SHORT_BYTES && parsed_bytes(json, Some(keys)) > PARSED_BYTES_MAX + json.len() {
            return PayloadJson::new(json).map(ResultPayload::Text);
        }
        parse_keys(json, Some(keys)).ok().map(ResultPayload::Parsed)
    }

    /// Returns about how much memory it takes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            ResultPayload::Parsed(payload) => payload_bytes(payload),
            ResultPayload::Text(json) => json.as_bytes().len(),
        }
    }

    /// Returns the values. A read that needs them should not ask for [`PayloadForm::Text`]: this method would parse the text
    /// outside of the memory accounting, and panic on corruption that the shard would have reported.
    pub fn parsed(&self) -> Cow<'_, Payload> {
        match self {
            ResultPayload::Parsed(payload) => Cow::Borrowed(payload),
            ResultPayload::Text(json) => match Payload::from_json(json.as_bytes()) {
                Ok(payload) => Cow::Owned(payload),
                Err(error) => panic!("a payload that was read as text cannot be parsed: {error}"),
            },
        }
    }

    /// Like [`ResultPayload::parsed`], but takes ownership.
    pub fn into_parsed(self) -> Payload {
        if let ResultPayload::Parsed(payload) = self { payload } else { self.parsed().into_owned() }
    }
}

impl Default for ResultPayload {
    fn default() -> ResultPayload {
        Payload::default().into()
    }
}

impl From<Payload> for ResultPayload {
    fn from(payload: Payload) -> ResultPayload {
        ResultPayload::Parsed(payload)
    }
}

/// In a binary format, it stays text.
impl<'de> Deserialize<'de> for ResultPayload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Payload::deserialize(deserializer).map(ResultPayload::Parsed);
        }
        let json = PayloadJson::new(<&[u8]>::deserialize(deserializer)?);
        json.map(ResultPayload::Text).ok_or_else(|| serde::de::Error::custom("a payload is not a JSON object"))
    }
}

impl Serialize for ResultPayload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            ResultPayload::Parsed(payload) => payload.serialize(serializer),
            ResultPayload::Text(json) if serializer.is_human_readable() => json.serialize(serializer),
            ResultPayload::Text(json) => serializer.serialize_bytes(json.as_bytes()),
        }
    }
}
