//! Reads a multipart form in bounded memory.
//!
//! The parser keeps everything until it finds a boundary or the end of a part's headers, and it reads for as long as data is ready.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::Body;
use axum::extract::multipart::MultipartRejection;
use axum::extract::{FromRequest, Multipart, Request};
use futures::StreamExt;

/// The parser may read this much without a result.
pub(super) const UNPARSED_BYTES_MAX: usize = 256 << 10;

pub(super) struct Form {
    pub(super) parts: Multipart,
    pub(super) unparsed: Unparsed,
}

/// How much the parser has read since its last result.
#[derive(Clone, Default)]
pub(super) struct Unparsed(Arc<AtomicUsize>);

impl Unparsed {
    /// Records that the parser has returned a part or some of its data.
    pub(super) fn clear(&self) {
        self.0.store(0, Relaxed);
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.0.load(Relaxed) > UNPARSED_BYTES_MAX
    }
}

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = MultipartRejection;

    async fn from_request(request: Request, state: &S) -> Result<Form, MultipartRejection> {
        let unparsed = Unparsed::default();
        let request = request.map(|body| paced(body, unparsed.clone()));
        Ok(Form { parts: Multipart::from_request(request, state).await?, unparsed })
    }
}

/// Pauses after each chunk, so that the parser looks at it before it gets the next one. The parser also fails if it sees the end of a short
/// body together with its first boundary.
fn paced(body: Body, unparsed: Unparsed) -> Body {
    let start = (body.into_data_stream(), unparsed, false);
    Body::from_stream(futures::stream::unfold(start, |(mut chunks, unparsed, has_begun)| async move {
        if has_begun {
            tokio::task::yield_now().await;
        }
        let chunk = match chunks.next().await? {
            _ if unparsed.is_too_long() => Err(axum::Error::new("the form has too much data outside of its fields")),
            chunk => chunk.inspect(|chunk| _ = unparsed.0.fetch_add(chunk.len(), Relaxed)),
        };
        Some((chunk, (chunks, unparsed, true)))
    }))
}
