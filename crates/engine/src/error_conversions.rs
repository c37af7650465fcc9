//! Conversions from the errors of the modules below to [`Error`].

use std::sync::Arc;

use quiver_cluster::{ChangeError, Collection};
use quiver_control::{self as control, Overload};
use quiver_core::memory::AnswerRefusal;
use quiver_meter::Refusal;
use quiver_raft::ProposeError;
use quiver_shard::ReadError;
use quiver_storage::StorageError;

use crate::Error;

impl From<control::Error> for Error {
    fn from(error: control::Error) -> Error {
        match error {
            control::Error::Unavailable { why } => Error::Unavailable { why },
            control::Error::OutcomeUnknown { why } => Error::OutcomeUnknown { why },
            control::Error::Overloaded(by) => Error::Overloaded(by),
            control::Error::Refused(refusal) => refusal.into(),
            control::Error::Storage(source) => source.into(),
            control::Error::OutOfMemory => Error::OutOfMemory,
            control::Error::NoRequestMemory(refusal) => from_write(refusal),
            control::Error::SettingsTooLarge { bytes_max } => Error::SettingsTooLarge { bytes_max },
            control::Error::ShardFull { why } => Error::ShardFull { why },
            control::Error::NoRoomToWake { why } => Error::NoRoomToWake { why },
        }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Error {
        control::Error::from(error).into()
    }
}

impl From<StorageError> for Error {
    fn from(error: StorageError) -> Error {
        Arc::new(error).into()
    }
}

impl From<Arc<StorageError>> for Error {
    fn from(source: Arc<StorageError>) -> Error {
        match *source {
            StorageError::OutOfDisk { .. } => Error::OutOfDisk { source },
            _ => Error::Storage { source },
        }
    }
}

impl From<AnswerRefusal> for Error {
    fn from(refusal: AnswerRefusal) -> Error {
        match refusal {
            AnswerRefusal::TooLarge { bytes_max } => Error::AnswerTooLarge { bytes_max },
            AnswerRefusal::Others => Error::Overloaded(Overload::Answers),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        match refusal {
            Refusal::TooLarge { bytes_max } => Error::RequestTooLarge { bytes_max },
            Refusal::Busy => Error::Overloaded(Overload::Answers),
        }
    }
}

/// Converts the refusal of a write, which operators can tell from that of a read.
pub(crate) fn from_write(refusal: Refusal) -> Error {
    if refusal == Refusal::Busy { Error::Overloaded(Overload::Requests) } else { refusal.into() }
}

/// The error of a shard's group, with the shard's name.
pub(crate) fn from_group(error: ProposeError, collection: &Collection) -> Error {
    let name = |shard| collection.shard_name(shard);
    match error {
        ProposeError::NoLeader { shard } => Error::Unavailable { why: format!("{} has no leader", name(shard)) },
        ProposeError::Unavailable { shard, why } => {
            Error::Unavailable { why: format!("{} is unavailable: {why}", name(shard)) }
        }
        ProposeError::Unknown { shard, why } => Error::OutcomeUnknown { why: format!("{}: {why}", name(shard)) },
        other => other.into(),
    }
}

/// `what` names the read.
pub fn from_read(error: ReadError, what: &'static str) -> Error {
    match error {
        ReadError::Stopped => Error::Timeout { what },
        ReadError::Replaced => Error::Unavailable { why: error.to_string() },
        ReadError::NoRangeIndex { key } => Error::NoRangeIndex { key },
        ReadError::NoFacetIndex { key } => Error::NoFacetIndex { key },
        ReadError::NoScoringIndex { key } => Error::NoScoringIndex { key },
        ReadError::FieldBuilding { key } => Error::FieldBuilding { key },
        ReadError::Storage(error) => error.into(),
    }
}

impl From<ChangeError> for Error {
    fn from(refusal: ChangeError) -> Error {
        match refusal {
            ChangeError::CollectionNotFound { name } => Error::CollectionNotFound { name },
            ChangeError::AliasNotFound { alias } => Error::AliasNotFound { alias },
            ChangeError::VectorNameUnknown { name } => Error::VectorNameUnknown { name },
            ChangeError::ShardKeyNotFound { key } => Error::ShardKeyNotFound { key },
            ChangeError::TooManyCollections => Error::TooManyCollections,
            ChangeError::NodeRemoved { .. }
            | ChangeError::NodeChanged { .. }
            | ChangeError::PlanOutdated { .. }
            | ChangeError::CollectionChanged { .. } => Error::Unavailable { why: refusal.to_string() },
            other => Error::Refused(other),
        }
    }
}
