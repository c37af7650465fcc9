//! Converts large requests on a blocking thread: tokenizing texts takes about 80 ms per MB, and filters may have a million
//! conditions, which would block an async worker.

use quiver_runtime::task;
use quiver_service as service;

use crate::checks::{Checked, ValidationErrors};
use crate::status::ApiError;

/// Larger requests are converted on a blocking thread. Up to here it takes 5 ms at most.
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// The converted request of `bytes` bytes. The tokens of its texts are noted for the call. `place` is that of
/// [`ValidationErrors::finish`].
pub async fn converted<T: Send + 'static>(
    bytes: usize,
    place: &'static str,
    convert: impl FnOnce(&mut ValidationErrors) -> Checked<T> + Send + 'static,
) -> Result<T, ApiError> {
    let convert = move || {
        let mut errors = ValidationErrors::new();
        let value = convert(&mut errors);
        let tokens = errors.models().take_tokens();
        errors.finish(place, value).map(|value| (value, tokens))
    };
    let unread = |error| ApiError::internal(format_args!("the request could not be read: {error}"));
    let (value, tokens) = match bytes <= INLINE_BYTES_MAX {
        true => convert()?,
        false => task::spawn_blocking(quiver_meter::carried(convert)).await.map_err(unread)??,
    };
    tokens.iter().for_each(|(model, count)| service::note_tokens(model, *count));
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_requests_are_converted_on_another_thread() {
        let here = std::thread::current().id();
        let thread = |_: &mut ValidationErrors| Ok(std::thread::current().id());
        let small = converted(INLINE_BYTES_MAX, "body", thread).await.unwrap();
        let large = converted(INLINE_BYTES_MAX + 1, "body", thread).await.unwrap();
        assert_eq!(small, here);
        assert_ne!(large, here);
    }

    #[tokio::test]
    async fn errors_are_returned_from_either_thread() {
        for bytes in [0, usize::MAX] {
            let refused = converted(bytes, "JSON body", |errors| errors.malformed::<()>("wrong")).await;
            assert_eq!(refused.unwrap_err().text, "Format error in JSON body: wrong");
        }
    }
}
