//! Limits of requests while they arrive, which tonic does not have: a time for those that stop, and the memory for all of them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body as HttpBody, Bytes, Frame};
use quiver_core::memory::RequestMemory;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;

use super::held_back::HeldBack;
use super::status::grpc_status;
use crate::status::ApiError;

/// The body of a request, which fails when nothing of it arrives for `idle_max`, or there is no memory for it.
pub(super) struct LimitedBody {
    body: Body,
    memory: Arc<RequestMemory>,
    idle_max: Duration,
    /// Runs while the next part is waited for.
    idle: Option<Pin<Box<Sleep>>>,
    held_back: HeldBack,
}

impl LimitedBody {
    pub(super) fn new(
        body: Body,
        memory: Arc<RequestMemory>,
        idle_max: Duration,
        message_bytes_max: usize,
    ) -> LimitedBody {
        LimitedBody { body, memory, idle_max, idle: None, held_back: HeldBack::new(message_bytes_max) }
    }
}

impl HttpBody for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let LimitedBody { body, memory, idle_max, idle, held_back } = &mut *self;
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            *idle = None;
            let bytes = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, Bytes::len);
            return Poll::Ready(match memory.add_body(bytes) {
                Ok(()) if frame.is_none() && !held_back.is_empty() => {
                    Some(Err(Status::internal("the request ended in the middle of a message")))
                }
                Ok(()) => frame.map(|frame| frame.map(|frame| frame.map_data(|data| held_back.pass(data)))),
                Err(refusal) => Some(Err(grpc_status(refusal.into()))),
            });
        }
        ready!(idle.get_or_insert_with(|| Box::pin(sleep(*idle_max))).as_mut().poll(context));
        let error = ApiError::timeout("the body of the request did not arrive in time");
        Poll::Ready(Some(Err(grpc_status(error))))
    }

    fn is_end_stream(&self) -> bool {
        self.held_back.is_empty() && self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io;

    use futures::stream::{self, StreamExt};
    use quiver_core::memory::Memory;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_body_fails_when_nothing_more_of_it_arrives() {
        let parts = stream::iter([Ok::<_, io::Error>("first")]).chain(stream::pending());
        let body = Body::new(axum::body::Body::from_stream(parts));
        let memory = Arc::new(Arc::new(Memory::unlimited()).request());
        let mut timed = LimitedBody::new(body, memory, Duration::from_millis(10), 0);
        let first = poll_fn(|context| Pin::new(&mut timed).poll_frame(context)).await.unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), "first");
        let error = poll_fn(|context| Pin::new(&mut timed).poll_frame(context)).await.unwrap().unwrap_err();
        assert_eq!(error.code(), Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn a_body_fails_when_there_is_no_memory_for_it() {
        let memory = Arc::new(Memory::new(16 << 20, 90));
        let other = memory.request();
        assert!(other.add(3 << 20));
        for (mib, code) in [(2, Code::ResourceExhausted), (5, Code::InvalidArgument)] {
            let body = Body::new(axum::body::Body::from(vec![0_u8; mib << 20]));
            let mut large = LimitedBody::new(body, Arc::new(memory.request()), Duration::MAX, 0);
            let error = poll_fn(|context| Pin::new(&mut large).poll_frame(context)).await.unwrap().unwrap_err();
            assert_eq!((error.code(), error.metadata().contains_key("retry-after")), (code, mib == 2));
        }
    }
}
