//! The payload of a point that a read returns.

use std::borrow::Cow;

use serde::{Deserialize, Serialize, Serializer};

use super::{Payload, PayloadJson};

/// The form in which a read wants whole payloads. A part of a payload is always parsed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PayloadForm {
    #[default]
    Parsed,
    /// The stored text where that is at hand, for a caller that only writes it out as JSON.
    Text,
}

/// A payload in either form. Both are serialized like a [`Payload`].
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "Payload")]
pub enum ResultPayload {
    Parsed(Payload),
    Text(PayloadJson),
}

impl ResultPayload {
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

impl From<Payload> for ResultPayload {
    fn from(payload: Payload) -> ResultPayload {
        ResultPayload::Parsed(payload)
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
