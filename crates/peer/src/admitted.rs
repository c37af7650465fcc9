//! Lets a caller refuse a response by its size, before the response is in memory.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Bytes, Frame};
use tonic::Status;

/// A gRPC message begins with a flag and its length.
const HEADER_BYTES: usize = 5;

/// The body of a response with one message. It fails unless `admit` returns true for the length of that message.
pub(crate) struct AdmittedBody<F> {
    body: tonic::body::Body,
    header: Vec<u8>,
    admit: Option<F>,
}

impl<F> AdmittedBody<F> {
    pub(crate) fn new(body: tonic::body::Body, admit: F) -> AdmittedBody<F> {
        AdmittedBody { body, header: Vec::new(), admit: Some(admit) }
    }
}

impl<F: FnOnce(usize) -> bool + Unpin> Body for AdmittedBody<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(data) = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()) {
            let missing = HEADER_BYTES - self.header.len();
            self.header.extend(data.iter().take(missing));
        }
        if let [_, a, b, c, d] = self.header[..]
            && self.admit.take().is_some_and(|admit| !admit(u32::from_be_bytes([a, b, c, d]) as usize))
        {
            return Poll::Ready(Some(Err(Status::resource_exhausted("there is too little memory for the response"))));
        }
        Poll::Ready(frame)
    }
}
