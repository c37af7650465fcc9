//! The gRPC messages, clients and server traits of version 0.2.0. They work with the current server, but lack its newer fields.
//!
//! `build.rs` generates them from `released.binpb`, which holds the descriptors of `proto/` at commit b785035 and never changes.

#![allow(clippy::all, clippy::pedantic, clippy::restriction, missing_docs, unreachable_pub, deprecated, rustdoc::all)]

// The generated code needs these crates.
use prost as _;
use prost_types as _;

tonic::include_proto!("qdrant");

/// The protobuf descriptors of these messages and services.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("released.binpb");

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

    /// Returns one line for each message, field, enum value and method.
    fn definitions(descriptors: &[u8]) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for file in FileDescriptorSet::decode(descriptors).unwrap().file {
            add_types(&mut lines, file.package(), &file.message_type, &file.enum_type);
            for service in &file.service {
                lines.extend(service.method.iter().map(|method| {
                    let request = (method.input_type(), method.client_streaming());
                    let response = (method.output_type(), method.server_streaming());
                    format!("{}.{}/{}: {request:?} -> {response:?}", file.package(), service.name(), method.name())
                }));
            }
        }
        lines
    }

    fn add_types(
        lines: &mut BTreeSet<String>,
        scope: &str,
        messages: &[DescriptorProto],
        enums: &[EnumDescriptorProto],
    ) {
        for one in enums {
            lines.extend(
                one.value.iter().map(|value| format!("{scope}.{}.{} = {}", one.name(), value.name(), value.number())),
            );
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            lines.extend(message.field.iter().map(|field| {
                // An `optional` field has a oneof of its own, so this also compares whether a field can be absent.
                let oneof = field.oneof_index.map(|index| message.oneof_decl[index as usize].name());
                let kind = (field.label(), field.r#type(), field.type_name(), oneof);
                format!("{name}.{} = {}: {kind:?}", field.name(), field.number())
            }));
            add_types(lines, &name, &message.nested_type, &message.enum_type);
            lines.insert(name);
        }
    }

    #[test]
    fn the_server_still_has_the_released_protocol() {
        let released = definitions(super::FILE_DESCRIPTOR_SET);
        let current = definitions(quiver_proto::qdrant::FILE_DESCRIPTOR_SET);
        assert!(released.contains("qdrant.MaxOptimizationThreads.Setting.Auto = 0"), "nested types are not compared");
        let lost: Vec<_> = released.difference(&current).collect();
        assert!(lost.is_empty(), "proto/ has removed or changed these released definitions: {lost:#?}");
    }
}
