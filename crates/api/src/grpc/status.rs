//! Errors as gRPC statuses (docs/protocol.md, "Status codes"). The texts are those of `api::status`.

use quiver_service::EngineError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::call::Times;
use super::pb;
use crate::checks::{self, At, Checked, GRPC_BODY, ValidationErrors};
use crate::offload;
use crate::status::{ApiError, Kind, ServiceError};

/// Trailing metadata of a refused call: seconds to wait before a retry.
const RETRY_AFTER: &str = "retry-after";
/// Longer texts are cut. A text is sent as metadata, where a byte may take three, and many clients accept only 8 KiB:
/// with more, the call fails with another error, or its connection is closed.
const TEXT_BYTES_MAX: usize = 2 << 10;

/// The gRPC status of an error.
pub fn grpc_status(error: ApiError) -> Status {
    let code = match error.kind {
        Kind::BadInput | Kind::Validation => Code::InvalidArgument,
        Kind::NotFound => Code::NotFound,
        Kind::AlreadyExists => Code::AlreadyExists,
        Kind::Conflict => Code::Aborted,
        Kind::Unauthenticated => Code::Unauthenticated,
        Kind::Forbidden => Code::PermissionDenied,
        Kind::Timeout => Code::DeadlineExceeded,
        Kind::DataLoss => Code::DataLoss,
        Kind::Overloaded | Kind::NoRoom => Code::ResourceExhausted,
        Kind::Unexpected => Code::Internal,
        Kind::Unimplemented | Kind::Standalone => Code::Unimplemented,
        Kind::Unavailable => Code::Unavailable,
    };
    let mut text = error.text;
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push_str("...");
    }
    let mut status = Status::new(code, text);
    if let Some(seconds) = error.retry_after_s {
        status.metadata_mut().insert(RETRY_AFTER, MetadataValue::from(seconds));
    }
    status
}

/// The gRPC status of an error of the service.
pub(super) fn failed(error: impl ServiceError) -> Status {
    if let Some(EngineError::CollectionNotFound { name }) = error.of_engine()
        && let Err(invalid) = checked(|errors| checks::known_name(errors, At::Root.field("collection_name"), name))
    {
        return invalid;
    }
    grpc_status(error.into())
}

/// Converts a request to the model. The error names everything that is invalid.
pub(super) fn checked<T>(convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> Result<T, Status> {
    checks::checked(GRPC_BODY, convert).map_err(grpc_status)
}

/// As [`checked`], for tests: fails with the text of the error.
#[cfg(test)]
pub(super) fn run<T>(convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> Result<T, String> {
    checks::checked(GRPC_BODY, convert).map_err(|error| error.text)
}

/// Like [`checked`], for a message of any size: on a blocking thread if it is large, and with the usage of models.
pub(super) async fn converted<M: prost::Message + 'static, T: Send + 'static>(
    message: M,
    times: Times,
    convert: fn(&mut ValidationErrors, M, Times) -> Checked<T>,
) -> Result<T, Status> {
    let bytes = message.encoded_len();
    let converted = offload::converted(bytes, GRPC_BODY, move |errors| convert(errors, message, times)).await;
    converted.map_err(grpc_status)
}

/// The usage of models by the current call; `None` if it has used none.
pub(super) fn usage() -> Option<pb::Usage> {
    let tokens = quiver_service::tokens_so_far().into_iter();
    let models = tokens.map(|(name, tokens)| (name, pb::ModelUsage { tokens })).collect();
    let inference = Some(pb::InferenceUsage { models }).filter(|usage| !usage.models.is_empty())?;
    Some(pb::Usage { hardware: None, inference: Some(inference) })
}

#[cfg(test)]
mod tests {
    use quiver_service::{EngineError, Overload};

    use super::*;

    #[test]
    fn each_kind_of_error_has_its_code() {
        let cases = [
            (Kind::BadInput, Code::InvalidArgument),
            (Kind::Validation, Code::InvalidArgument),
            (Kind::NotFound, Code::NotFound),
            (Kind::AlreadyExists, Code::AlreadyExists),
            (Kind::Unauthenticated, Code::Unauthenticated),
            (Kind::Forbidden, Code::PermissionDenied),
            (Kind::Timeout, Code::DeadlineExceeded),
            (Kind::Overloaded, Code::ResourceExhausted),
            (Kind::Unexpected, Code::Internal),
            (Kind::Unimplemented, Code::Unimplemented),
            (Kind::Unavailable, Code::Unavailable),
            (Kind::NoRoom, Code::ResourceExhausted),
        ];
        for (kind, code) in cases {
            let status = grpc_status(ApiError { kind, text: "text".to_owned(), retry_after_s: None });
            assert_eq!((status.code(), status.message()), (code, "text"), "{kind:?}");
            assert!(status.metadata().is_empty());
        }
    }

    #[test]
    fn a_long_text_is_cut_between_two_characters() {
        let text = format!("x{}", "ü".repeat(10_000));
        let status = grpc_status(ApiError { kind: Kind::BadInput, text, retry_after_s: None });
        assert_eq!(status.message(), format!("x{}...", "ü".repeat(1023)));
    }

    #[test]
    fn a_refused_request_has_a_retry_delay() {
        let status = grpc_status(EngineError::Overloaded(Overload::Index).into());
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.metadata().get("retry-after").unwrap(), "5");
    }
}
