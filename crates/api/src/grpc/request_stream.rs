//! Reads a stream of requests as it arrives, so that it is charged. Only reflection takes such a stream.
//!
//! Its handler stops reading whenever the client does not read the responses, and the connection would then buffer megabytes of requests.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures::StreamExt;
use hyper::body::{Body as HttpBody, Bytes, Frame};
use quiver_core::memory::RequestMemory;
use quiver_runtime::task;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;

use super::limited_body::LimitedBody;
use super::status::grpc_status;

/// Each frame is charged as if it were this much longer, for its place in the queue.
const FRAME_BYTES: usize = 32;

/// The error that has ended a stream of requests. The handler takes any error for a regular end.
#[derive(Clone, Default)]
pub(super) struct Failure(Arc<OnceLock<Status>>);

/// Returns a body with the same data, which is read and charged whether the handler wants it or not.
pub(super) fn read_ahead(body: LimitedBody, memory: Arc<RequestMemory>, failure: Failure) -> Body {
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let mut frames = axum::body::Body::new(body).into_data_stream();
    let held = Arc::clone(&memory);
    let reading = async move {
        loop {
            let data = tokio::select! {
                () = sender.closed() => return,
                data = frames.next() => data,
            };
            let Some(data) = data else { return };
            let data = data.map_err(|error| Status::from_error(error.into_inner()));
            let charged = memory.add_body(FRAME_BYTES).map_err(|refusal| grpc_status(refusal.into()));
            match charged.and(data) {
                // Even one byte of a frame keeps the whole buffer of its connection alive.
                Ok(data) => drop(sender.send(Bytes::copy_from_slice(&data))),
                Err(status) => return drop(failure.0.set(status)),
            }
        }
    };
    task::spawn(reading);
    Body::new(axum::body::Body::from_stream(futures::stream::poll_fn(move |context| {
        // What is queued stays charged after the last request has arrived.
        let _held = &held;
        receiver.poll_recv(context).map(|data| data.map(Ok::<_, Status>))
    })))
}

/// The responses to a stream of requests, which end with the status of its failure if it has one.
pub(super) struct Responses(pub(super) Body, pub(super) Failure);

impl HttpBody for Responses {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut frame = ready!(Pin::new(&mut self.0).poll_frame(context));
        if let (Some(Ok(frame)), Some(status)) = (&mut frame, self.1.0.get())
            && let Some(trailers) = frame.trailers_mut()
        {
            status.add_header(trailers)?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}
