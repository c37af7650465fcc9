//! Keeps the encoding of a large response from delaying other requests. Ten thousand embeddings take about half a second as JSON.
//!
//! The thread of such a request first hands the other tasks of its async worker to another thread.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use hyper::body::{Body, Frame, SizeHint};
use quiver_service::response_bytes_so_far;
use serde::Serialize;
use tokio::runtime::{Handle, RuntimeFlavor};

/// A response that takes up to this much memory is encoded in a few milliseconds.
const INLINE_BYTES_MAX: usize = 512 << 10;

/// Returns whether the current request has read a large response.
pub(crate) fn is_large() -> bool {
    response_bytes_so_far() > INLINE_BYTES_MAX
}

/// Serializes the response of a REST handler. A large one fails as soon as its request has no memory for the text, which escapes and
/// repeated IDs can make many times as large as the points.
pub(crate) fn to_json(response: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    if !is_large() {
        // Growing the text from nothing would copy it several times.
        let mut text = Vec::with_capacity(response_bytes_so_far().clamp(128, 8 << 10));
        return serde_json::to_writer(&mut text, response).map(|()| text);
    }
    let mut text = CheckedText(Vec::new());
    off_worker(|| serde_json::to_writer(&mut text, response)).map(|()| text.0)
}

struct CheckedText(Vec<u8>);

impl CheckedText {
    #[cold]
    fn grow(&mut self, bytes_min: usize) -> io::Result<()> {
        let bytes = bytes_min.max(self.0.len() / 4).max(INLINE_BYTES_MAX);
        quiver_meter::check_room_for(bytes as u64).map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.0.reserve_exact(bytes);
        Ok(())
    }
}

impl io::Write for CheckedText {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.capacity() - self.0.len() < bytes.len() {
            self.grow(bytes.len())?;
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Runs a gRPC handler. The search pool reads the points while the handler waits, so their size is known before it converts them.
pub(crate) async fn handle<T>(handler: impl Future<Output = T>) -> T {
    let mut handler = pin!(handler);
    poll_fn(|context| match is_large() {
        true => off_worker(|| handler.as_mut().poll(context)),
        false => handler.as_mut().poll(context),
    })
    .await
}

fn off_worker<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// The body of a large gRPC response, which tonic encodes only when it is polled.
pub(crate) struct LargeBody<B>(pub(crate) B);

impl<B: Body + Unpin> Body for LargeBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        off_worker(|| Pin::new(&mut self.0).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
