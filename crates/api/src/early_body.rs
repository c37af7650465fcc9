//! Keeps the memory for the body of a request close to what has arrived and was charged.
//!
//! The body of an HTTP/2 request is read while the request waits to be served. Its connection would otherwise buffer megabytes of it,
//! and no request would be charged for them.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body, Bytes, Frame};

use crate::status::ApiError;

/// Returns how much of the declared length of a body may be allocated once `arrived_bytes` of it are there.
pub(crate) fn allocatable_bytes(arrived_bytes: usize) -> usize {
    arrived_bytes.saturating_mul(4).max(128 << 10)
}

/// Copies the data of a frame that is going to be kept, because even one byte of it keeps the whole buffer of its connection alive.
fn detached(frame: Frame<Bytes>) -> Frame<Bytes> {
    frame.map_data(|data| Bytes::copy_from_slice(&data))
}

/// Awaits `wait`, and charges the current request for what arrives of `body` in the meantime. `erase` gives a body its original type back.
pub(crate) async fn charged_during<T, B: Body<Data = Bytes> + Default + Unpin>(
    mut wait: Pin<&mut impl Future<Output = Result<T, ApiError>>>,
    body: Option<&mut B>,
    erase: fn(EarlyBody<B>) -> B,
) -> Result<T, ApiError> {
    if let Poll::Ready(outcome) = poll_fn(|context| Poll::Ready(wait.as_mut().poll(context))).await {
        return outcome;
    }
    let Some((body, account)) = body.zip(quiver_meter::current()) else { return wait.await };
    let (mut frames, mut reserved, mut has_ended) = (VecDeque::new(), 0, false);
    let outcome = loop {
        let frame = tokio::select! {
            biased;
            outcome = &mut wait => break outcome,
            frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)), if !has_ended => frame,
        };
        has_ended = !matches!(frame, Some(Ok(_)));
        let data_bytes = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
        let bytes = (data_bytes + 2 * size_of_val(&frame)) as u64;
        reserved += bytes;
        if let Err(refusal) = account.reserve(bytes) {
            break Err(refusal.into());
        }
        frames.push_back(frame.map(|frame| frame.map(detached)));
    };
    // The handler charges the frames again when it reads them.
    account.release(reserved);
    if !frames.is_empty() {
        *body = erase(EarlyBody { frames, rest: std::mem::take(body) });
    }
    outcome
}

/// A body whose beginning has been read.
pub(crate) struct EarlyBody<B: Body> {
    frames: VecDeque<NextFrame<B>>,
    rest: B,
}

type NextFrame<B> = Option<Result<Frame<Bytes>, <B as Body>::Error>>;

impl<B: Body<Data = Bytes, Error: Unpin> + Unpin> Body for EarlyBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame<B>> {
        match self.frames.pop_front() {
            Some(frame) => Poll::Ready(frame),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }
}
