//! What REST and gRPC share of conditional writes (docs/protocol.md, "Conditional writes").

use axum::http::HeaderMap;
use quiver_model::Filter;
use quiver_model::write::Precondition;

use crate::checks::{self, At, Checked, ValidationErrors};
use crate::headers;
use crate::status::ApiError;

/// The `only_if` of a write, at the path `at`.
pub(crate) fn only_if(
    errors: &mut ValidationErrors,
    at: At<'_>,
    (version, exists): (Option<u64>, Option<bool>),
    filter: Option<Filter>,
) -> Checked<Precondition> {
    let is_of_point = version.is_some() || filter.is_some();
    match exists {
        _ if version == Some(0) => errors.invalid(
            at.field("version"),
            "0 is not a valid version: points that a query returns without a vector search have no version",
        ),
        None if !is_of_point => errors.invalid(at, "one of `version`, `exists` and `filter` is needed"),
        Some(false) if is_of_point => {
            errors.invalid(at, "a point that does not exist has no `version` and cannot match a `filter`")
        }
        Some(false) => Ok(Precondition::Absent),
        None | Some(true) => Ok(Precondition::Present { version, filter }),
    }
}

/// The precondition in the headers, if they have one.
pub(crate) fn in_headers(headers: &HeaderMap) -> Result<Option<Precondition>, ApiError> {
    let given = (headers::json(headers, headers::IF_VERSION)?, headers::json(headers, headers::IF_EXISTS)?);
    if given == (None, None) {
        return Ok(None);
    }
    checks::checked("headers", |errors| only_if(errors, At::Root.field("only_if"), given, None)).map(Some)
}

/// The precondition of a write that may have one in its body and one in its headers.
pub(crate) fn of_write(
    in_body: Option<Precondition>,
    in_headers: Option<Precondition>,
) -> Result<Option<Precondition>, ApiError> {
    match (in_body, in_headers) {
        (Some(_), Some(_)) => {
            Err(ApiError::wrong_input("a write can have `only_if` or a precondition header, not both"))
        }
        (in_body, in_headers) => Ok(in_body.or(in_headers)),
    }
}

/// Refuses a batch with a precondition in its headers, which would not say what operation it is for.
pub(crate) fn none_for_batch(in_headers: Option<&Precondition>) -> Result<(), ApiError> {
    in_headers.map_or(Ok(()), |_| {
        Err(ApiError::wrong_input("in a batch, set `only_if` on each operation instead of a header"))
    })
}
