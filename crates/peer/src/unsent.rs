//! Keeps a large response to another node in the memory budget of requests until the connection has sent it.

use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::body::{Body as HttpBody, Bytes, Frame};
use quiver_meter::Account;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Response;

/// Moves the account in the extensions of a response into its body, because they are dropped once the headers have been sent.
pub(crate) fn charged(mut response: Response<Body>) -> Response<Body> {
    match response.extensions_mut().remove::<Account>() {
        Some(account) => response.map(|body| Body::new(Charged(body, account))),
        None => response,
    }
}

/// A body, or data of it that the connection buffers.
struct Charged<T>(T, Account);

impl AsRef<[u8]> for Charged<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl HttpBody for Charged<Body> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.0).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|data| Bytes::from_owner(Charged(data, self.1.clone()))))
    }
}
