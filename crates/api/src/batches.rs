//! What REST and gRPC share of batches in which a query fails by itself (docs/protocol.md, "Batch queries").

use quiver_model::PointId;
use quiver_service::EngineError;
use schemars::JsonSchema;
use serde::Serialize;

use crate::status::{ApiError, Kind};

/// The kind of error of one query in a batch.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[schemars(rename = "QueryBatchErrorCode")]
#[serde(rename_all = "snake_case")]
pub(crate) enum QueryErrorCode {
    PointNotFound,
    NotFound,
    BadRequest,
    Other,
}

/// Why one query of a batch has failed.
pub(crate) struct QueryError {
    pub(crate) code: QueryErrorCode,
    /// The text that the query alone would be refused with, without the prefix that `code` stands for.
    pub(crate) message: String,
    /// The point that was not found.
    pub(crate) point_id: Option<PointId>,
}

impl From<EngineError> for QueryError {
    fn from(error: EngineError) -> QueryError {
        let point_id = match &error {
            EngineError::PointNotFound { id } | EngineError::TextNotFound { id } => Some(id.clone()),
            _ => None,
        };
        let ApiError { kind, text, .. } = error.into();
        let code = match kind {
            Kind::NotFound if point_id.is_some() => QueryErrorCode::PointNotFound,
            Kind::NotFound => QueryErrorCode::NotFound,
            Kind::BadInput => QueryErrorCode::BadRequest,
            _ => QueryErrorCode::Other,
        };
        let message = text.split_once(": ").map_or(text.as_str(), |(_, message)| message).to_owned();
        QueryError { code, message, point_id }
    }
}
