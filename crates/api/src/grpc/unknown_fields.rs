//! Fields of requests that the protobuf files do not have (docs/protocol.md, "Unknown fields").
//!
//! The decoder skips them, as a client may be newer than the server. So the bytes of a request are walked once more, with the
//! descriptors of its messages. An unknown field is refused where it could be a restriction, or if the settings say so. Otherwise the
//! response warns of it.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::LazyLock;

use parking_lot::Mutex;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_types::{DescriptorProto, FileDescriptorSet};
use quiver_service::Service;

use super::pb;

/// The messages that restrict what is read or changed, with everything in them.
const RESTRICTING: [&str; 10] = [
    "qdrant.Filter",
    "qdrant.Condition",
    "qdrant.Formula",
    "qdrant.PointsSelector",
    "qdrant.ShardKeySelector",
    "qdrant.WithPayloadSelector",
    "qdrant.WithVectorsSelector",
    "qdrant.OnlyIf",
    "qdrant.StrictModeConfig",
    "qdrant.ExpiryConfig",
];
/// The most warnings about one request.
const WARNINGS_MAX: usize = 5;

/// What the walk needs to know of a type of message.
struct MessageType {
    name: String,
    restricts: bool,
    /// The numbers of its fields, sorted. Those that are messages have the position of their type.
    fields: Vec<(u32, Option<usize>)>,
}

/// All types of messages.
struct Schema {
    types: Vec<MessageType>,
    /// The position of the request's type, by the path of the method.
    requests: HashMap<String, usize>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    // The server does not start with invalid descriptors, because reflection reads the same.
    let files = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap_or_default().file;
    let messages: Vec<_> = files.iter().flat_map(|file| with_nested(file.package(), &file.message_type)).collect();
    let position = |reference: &str| messages.iter().position(|(name, _)| name == reference.trim_start_matches('.'));
    let types = messages.iter().map(|(name, message)| {
        let fields = message.field.iter().map(|field| (field.number().unsigned_abs(), position(field.type_name())));
        let fields = fields.collect::<BTreeSet<_>>().into_iter().collect();
        MessageType { name: name.clone(), restricts: RESTRICTING.contains(&name.as_str()), fields }
    });
    let mut requests = HashMap::new();
    for (file, service) in files.iter().flat_map(|file| file.service.iter().map(move |service| (file, service))) {
        for method in &service.method {
            let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
            requests.extend(position(method.input_type()).map(|request| (path, request)));
        }
    }
    Schema { types: types.collect(), requests }
});

/// These messages and those that are declared in them, with their full names.
fn with_nested<'a>(scope: &str, messages: &'a [DescriptorProto]) -> Vec<(String, &'a DescriptorProto)> {
    let mut all = Vec::new();
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        all.extend(with_nested(&name, &message.nested_type));
        all.push((name, message));
    }
    all
}

/// A field that its type of message does not have. The wire has no names of fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnknownField {
    message: &'static str,
    number: u32,
}

impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "there is no field number {} in `{}`", self.number, self.message)
    }
}

/// The check of one call's request.
pub(super) struct Check {
    /// The position of the request's type. `None`: the request is not checked.
    request: Option<usize>,
    refuses_all: bool,
    ignored: Mutex<BTreeSet<UnknownField>>,
}

impl Check {
    /// Prepares the check of a request for `method`. Without a method, nothing is checked.
    pub(super) fn new(method: Option<&str>, refuses_all: bool) -> Check {
        let request = method.and_then(|method| SCHEMA.requests.get(method)).copied();
        Check { request, refuses_all, ignored: Mutex::default() }
    }

    /// Checks the request. It must have been decoded without an error, so that it is well-formed and its depth is limited.
    pub(super) fn check(&self, request: &[u8]) -> Result<(), UnknownField> {
        self.request.map_or(Ok(()), |of| self.walk(of, request, self.refuses_all))
    }

    /// Warns about the ignored fields. This comes after the call, when it is known which collection they concern.
    pub(super) fn warn(&self, service: &Service) {
        for field in self.ignored.lock().iter() {
            service.warn(format!("{field}. It was ignored."));
        }
    }

    /// Walks a message of the type at position `of`. Fails with the first unknown field that is refused.
    fn walk(&self, of: usize, mut bytes: &[u8], refuses: bool) -> Result<(), UnknownField> {
        let MessageType { name, restricts, fields } = &SCHEMA.types[of];
        let refuses = refuses || *restricts;
        while let Some((number, content)) = next_field(&mut bytes) {
            match fields.binary_search_by_key(&number, |(number, _)| *number).map(|at| fields[at].1) {
                Ok(Some(inner)) => self.walk(inner, content, refuses)?,
                Ok(None) => {}
                Err(_) if refuses => return Err(UnknownField { message: name, number }),
                Err(_) => {
                    let mut ignored = self.ignored.lock();
                    if ignored.len() < WARNINGS_MAX {
                        ignored.insert(UnknownField { message: name, number });
                    }
                }
            }
        }
        Ok(())
    }
}

/// Takes the next field from a message. Returns its number, and its content if it has a length.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    if bytes.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(bytes).ok()?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, bytes, DecodeContext::default()).ok()?;
        return Some((number, &[]));
    }
    let length = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    Some((number, bytes.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_restricting_message_exists() {
        assert_eq!(SCHEMA.types.iter().filter(|one| one.restricts).count(), RESTRICTING.len());
    }
}
