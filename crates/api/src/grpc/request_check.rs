//! What is checked while a request is decoded: its size after decompression, and its unknown fields.

use std::fmt::Display;
use std::sync::Arc;

use prost::DecodeError;
use quiver_core::memory::RequestMemory;
use quiver_proto::codec::Inspect;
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
        self.memory.account().start(bytes);
        self.memory.add_body(added).map_err(|refusal| grpc_status(refusal.into()))
    }

    fn check(&self, message: &[u8]) -> Result<(), Status> {
        check_memory()?;
        self.unknown_fields.check(message).map_err(format_error)
    }

    fn malformed(&self, error: &DecodeError) -> Status {
        check_memory().err().unwrap_or_else(|| format_error(error))
    }
}

fn check_memory() -> Result<(), Status> {
    quiver_meter::check().map_err(|refusal| grpc_status(refusal.into()))
}

fn format_error(cause: impl Display) -> Status {
    grpc_status(ApiError::malformed(format_args!("Format error in protobuf body: {cause}")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use prost::Message;
    use quiver_proto::codec::{Codec, inspected};
    use tonic::codec::{Codec as _, Streaming};

    use super::*;

    /// Accepts a message only if another task runs before its check ends.
    struct WaitsForTask;

    impl Inspect for WaitsForTask {
        fn admit(&self, _bytes: usize) -> Result<(), Status> {
            Ok(())
        }

        fn check(&self, _message: &[u8]) -> Result<(), Status> {
            let (sender, has_run) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            has_run.recv_timeout(Duration::from_secs(30)).map_err(format_error)
        }

        fn malformed(&self, error: &DecodeError) -> Status {
            format_error(error)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_large_message_is_decoded() {
        let message = "x".repeat(1 << 20).encode_to_vec();
        let body = axum::body::Body::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
        let mut request = Streaming::new_request(Codec::<(), String>::default().decoder(), body, None, None);
        let decoding = tokio::spawn(inspected(Arc::new(WaitsForTask), async move { request.message().await }));
        assert_eq!(decoding.await.unwrap().unwrap().map(|text| text.len()), Some(1 << 20));
    }

    #[test]
    fn the_components_of_a_vector_are_decoded_in_every_encoding_and_take_no_spare_room() {
        let decode = |bytes: &[u8]| quiver_proto::qdrant::DenseVector::decode(bytes).map(|vector| vector.data);
        let data = vec![0.5_f32; 33];
        let packed = quiver_proto::qdrant::DenseVector { data: data.clone() }.encode_to_vec();
        assert_eq!(decode(&packed).map(|data| (data.capacity(), data)), Ok((33, data.clone())));
        let single = [&[0x0d][..], &2_f32.to_le_bytes()].concat();
        assert_eq!(decode(&[&packed[..], &single, &packed].concat()), Ok([&data[..], &[2.0], &data].concat()));
        assert!(decode(&packed[..packed.len() - 4]).is_err() && decode(&[0x0a, 3, 0, 0, 0]).is_err());
    }
}
