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
        let counted = unparsed.clone();
        let paced = move |body: Body| {
            let chunks = body.into_data_stream().then(move |chunk| {
                let counted = counted.clone();
                async move {
                    // This lets the parser look at each chunk before it gets the next one.
                    tokio::task::yield_now().await;
                    if counted.is_too_long() {
                        return Err(axum::Error::new("the form has too much data outside of its fields"));
                    }
                    chunk.inspect(|chunk| _ = counted.0.fetch_add(chunk.len(), Relaxed))
                }
            });
            Body::from_stream(chunks)
        };
        Ok(Form { parts: Multipart::from_request(request.map(paced), state).await?, unparsed })
    }
}
