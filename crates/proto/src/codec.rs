//! The protobuf codec: tonic's own, but a message that cannot be decoded is answered with INVALID_ARGUMENT instead of
//! INTERNAL, because it is the caller's error. A server can also check the bytes of each request.

use std::marker::PhantomData;
use std::sync::Arc;

use prost::bytes::Buf;
use prost::{DecodeError, Message};
use tokio::runtime::{Handle, RuntimeFlavor};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

/// The checks that a server applies to the bytes of a request.
pub trait Inspect: Send + Sync {
    /// Is called with the decompressed size of a message, before it is decoded.
    fn admit(&self, bytes: usize) -> Result<(), Status>;
    /// Is called with a message that was decoded without an error. Decoding ends early if the request takes too much memory, so this and
    /// [`Inspect::malformed`] have to look at its account.
    fn check(&self, message: &[u8]) -> Result<(), Status>;
    /// Returns the status for a message that cannot be decoded.
    fn malformed(&self, error: &DecodeError) -> Status;
}

tokio::task_local! {
    /// The generated code creates a codec without arguments, so this is the only way to pass it something.
    static INSPECTOR: Arc<dyn Inspect>;
}

/// Runs a call whose request is shown to `inspector` when it is decoded.
pub fn inspected<T>(inspector: Arc<dyn Inspect>, call: impl Future<Output = T>) -> impl Future<Output = T> {
    INSPECTOR.scope(inspector, call)
}

/// What the two buffers of a call begin with, instead of 8 KiB: up to here the allocator has memory ready for each thread. They
/// grow to a larger message at once.
const BUFFER_BYTES: usize = 1_000;

/// Decoding takes several milliseconds per megabyte. For a larger message than this, the thread first hands its other tasks to another one.
const INLINE_BYTES_MAX: usize = 128 << 10;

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
        // From a slice, each number of a vector is read without a call.
        let message = bytes.copy_to_bytes(bytes.remaining());
        // Clients use the same codec, and have no inspector.
        let Ok(inspector) = INSPECTOR.try_with(Arc::clone) else {
            let malformed = |error| Status::invalid_argument(format!("Format error in protobuf body: {error}"));
            return U::decode(Polled { rest: &message, is_of_request: false }).map(Some).map_err(malformed);
        };
        inspector.admit(message.len())?;
        let decode = || {
            let decoded = U::decode(Polled { rest: &message, is_of_request: true });
            let decoded = decoded.map_err(|error| inspector.malformed(&error))?;
            inspector.check(&message)?;
            Ok(Some(decoded))
        };
        let has_workers = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        match message.len() > INLINE_BYTES_MAX && Handle::try_current().is_ok_and(has_workers) {
            true => tokio::task::block_in_place(decode),
            false => decode(),
        }
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// A message that ends early if its request holds too much memory. Two bytes of it can become a kilobyte.
struct Polled<'a> {
    rest: &'a [u8],
    is_of_request: bool,
}

impl Buf for Polled<'_> {
    #[inline(always)]
    fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline(always)]
    fn chunk(&self) -> &[u8] {
        self.rest
    }

    #[inline(always)]
    fn advance(&mut self, count: usize) {
        self.rest.advance(count);
        if quiver_meter::poll().is_err() && self.is_of_request {
            self.rest = &[];
        }
    }
}
