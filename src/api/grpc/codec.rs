//! The protobuf codec: tonic's own, but a message that cannot be decoded is answered with INVALID_ARGUMENT instead of
//! INTERNAL, because it is the caller's error. And fields that are not known do not pass in silence.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf;
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use super::limited_body::count_decompressed;
use super::status::grpc_status;
use super::unknown_fields;
use crate::api::status::ApiError;

/// What the two buffers of a call begin with, instead of 8 KiB: up to here the allocator has memory ready for each thread. They
/// grow to a larger message at once.
const BUFFER_BYTES: usize = 1_000;

/// The second number is tonic's own, and concerns streams only.
fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, 32 << 10)
}

/// Encodes `T` and decodes `U`. The generated code refers to it (`build.rs`).
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

/// See [`Codec`].
#[derive(Debug)]
pub struct StrictDecoder<U>(PhantomData<U>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Codec(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = StrictDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(buffer_settings())
    }

    fn decoder(&mut self) -> Self::Decoder {
        StrictDecoder(PhantomData)
    }
}

impl<U: Message + Default> Decoder for StrictDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        count_decompressed(bytes.remaining())?;
        // From a slice, each number of a vector is read without a call.
        let message = bytes.copy_to_bytes(bytes.remaining());
        let decoded = U::decode(&message[..]).map_err(|error| {
            grpc_status(ApiError::malformed(format_args!("Format error in protobuf body: {error}")))
        })?;
        unknown_fields::check(&message).map_err(grpc_status)?;
        Ok(Some(decoded))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
