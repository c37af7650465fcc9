//! What is checked while a request is decoded: its size after decompression, and its unknown fields.

use std::fmt::Display;
use std::sync::Arc;

use prost::DecodeError;
use quiver_core::memory::RequestMemory;
use quiver_proto::codec::Inspect;
use quiver_service::Overload;
use tonic::Status;

use super::status::grpc_status;
use super::unknown_fields;
use crate::status::ApiError;

/// The checks of one request.
pub(super) struct RequestCheck {
    pub(super) memory: Arc<RequestMemory>,
    pub(super) unknown_fields: unknown_fields::Check,
}

impl Inspect for RequestCheck {
    /// The bytes that arrived are already counted, so this counts only what decompression added. tonic decompresses at most
    /// [`MESSAGE_BYTES_MAX`](super::MESSAGE_BYTES_MAX).
    fn admit(&self, bytes: usize) -> Result<(), Status> {
        let added = bytes.saturating_sub(self.memory.bytes());
        if added == 0 || self.memory.add(added) { Ok(()) } else { Err(grpc_status(Overload::Requests.into())) }
    }

    fn check(&self, message: &[u8]) -> Result<(), Status> {
        self.unknown_fields.check(message).map_err(format_error)
    }

    fn malformed(&self, error: &DecodeError) -> Status {
        format_error(error)
    }
}

fn format_error(cause: impl Display) -> Status {
    grpc_status(ApiError::malformed(format_args!("Format error in protobuf body: {cause}")))
}
