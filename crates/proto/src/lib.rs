//! The gRPC messages, servers and clients that are generated from `proto/`.

pub mod codec;
mod packed_floats;

/// The protocol of clients.
#[allow(clippy::all, clippy::pedantic, clippy::restriction, missing_docs, unreachable_pub, deprecated, rustdoc::all)]
pub mod qdrant {
    tonic::include_proto!("qdrant");

    /// The protobuf descriptors, for the reflection service.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/qdrant_descriptor.bin"));
}

/// The protocol between nodes.
#[allow(clippy::all, clippy::pedantic, clippy::restriction, missing_docs, unreachable_pub, rustdoc::all)]
pub mod peer {
    tonic::include_proto!("quiver.peer");
}
