//! The released error, which is a flat list of the errors of all parts of a node. Their meanings and messages are defined there.

use std::fmt;
use std::sync::Arc;

use quiver_admin::Error as AdminError;
use quiver_api::status::ApiError;
use quiver_backup::Error as BackupError;
use quiver_cluster::ChangeError;
use quiver_core::memory::AnswerRefusal;
use quiver_engine::Error as EngineError;
use quiver_engine::remote::ReadFailure;
use quiver_model::collection::{ShardKey, VectorConflict};
use quiver_model::datetime::Timestamp;
use quiver_model::payload::PAYLOAD_BYTES_MAX;
use quiver_model::query::InvalidLevel;
use quiver_model::{Path, PointId};
use quiver_raft::ProposeError;
use quiver_storage::StorageError;

use super::{Forbidden, FormulaError, Gap, Overload, RateExceeded, Violation};

/// Defines [`Error`] and the conversions to it. Each part lists the variants that it has in common with [`Error`], and the match arms
/// for its other variants after `else`. A new variant of a part gets such an arm, because the lists are frozen.
macro_rules! released_error {
    ($($part:ident {
        $($variant:ident $({ $($field:ident: $type:ty),* })? $(($value:ident: $value_type:ty))?,)*
    } else { $($arms:tt)* })*) => {
        /// Why a call failed.
        #[derive(Clone, Debug)]
        pub enum Error {
            /// One of several points of a write has this error.
            InPoint { id: PointId, source: Box<Error> },
            $($(
                #[doc = concat!("See [`", stringify!($part), "::", stringify!($variant), "`].")]
                $variant $({ $($field: $type),* })? $(($value_type))?,
            )*)*
        }

        $(impl From<$part> for Error {
            fn from(error: $part) -> Error {
                match error {
                    $($part::$variant $({ $($field),* })? $(($value))? => {
                        Error::$variant $({ $($field),* })? $(($value))?
                    })*
                    $($arms)*
                }
            }
        })*

        impl From<Error> for ApiError {
            fn from(error: Error) -> ApiError {
                match error {
                    Error::InPoint { id, source } => ApiError::from(*source).in_point(&id),
                    $($(Error::$variant $({ $($field),* })? $(($value))? => {
                        $part::$variant $({ $($field),* })? $(($value))?.into()
                    })*)*
                }
            }
        }

        impl Error {
            /// Converts it back to the error of its part.
            fn original(&self) -> Box<dyn std::error::Error> {
                match self.clone() {
                    Error::InPoint { id, source } => format!("point {id}: {source}").into(),
                    $($(Error::$variant $({ $($field),* })? $(($value))? => {
                        Box::new($part::$variant $({ $($field),* })? $(($value))?)
                    })*)*
                }
            }
        }
    };
}

released_error! {
    EngineError {
        CollectionNotFound { name: String },
        LookupNotFound { name: String },
        SeveralCollections { name: String },
        TooManyCollections,
        VectorsDiffer { name: String, collections: (String, String) },
        AliasNotFound { alias: String },
        PointNotFound { id: PointId },
        TextNotFound { id: PointId },
        PreconditionFailed,
        NotOnePoint,
        VectorNotFound { id: PointId, name: String },
        VectorNameUnknown { name: String },
        WrongDim { want: usize, got: usize },
        TooLarge { bytes: usize, bytes_max: usize },
        AnswerTooLarge { bytes_max: u64 },
        FacetTooLarge { bytes_max: u64 },
        SparseMismatch,
        MultiMismatch,
        NotFinite { name: String },
        NoRangeIndex { key: Path },
        NoStatsIndex { key: Path },
        IntervalTooSmall { min: f64, max: f64 },
        NoFacetIndex { key: Path },
        NoScoringIndex { key: Path },
        FieldBuilding { key: Path },
        IdfNotPossible { name: String },
        InvalidLevel { clash: InvalidLevel },
        WrongWeightCount { got: usize, expected: usize },
        WrongDbsfWeightCount { got: usize, expected: usize },
        TextFieldNeeded,
        Formula(value: FormulaError),
        ShardNotFound { number: u64 },
        ShardKeyNotFound { key: ShardKey },
        ShardKeysNotFound { target: ShardKey, fallback: ShardKey },
        ShardKeyNeeded,
        Forbidden(value: Forbidden),
        CallerUnknown,
        Unimplemented { what: String },
        ModelUnknown { name: String, known: Vec<String> },
        Model(value: quiver_inference::Error),
        Timeout { what: &'static str },
        Overloaded(value: Overload),
        Strict(value: Violation),
        RateExceeded(value: RateExceeded),
        OutOfDisk { source: Arc<StorageError> },
        OutOfMemory,
        ShardFull { why: String },
        Unavailable { why: String },
        OutcomeUnknown { why: String },
        Storage { source: Arc<StorageError> },
    } else {
        EngineError::InPoint { id, source } => Error::InPoint { id, source: Box::new((*source).into()) },
        EngineError::Refused(refusal) => refusal.into(),
        EngineError::RequestTooLarge { bytes_max } => Error::AnswerTooLarge { bytes_max },
        EngineError::SettingsTooLarge { bytes_max } => Error::AnswerTooLarge { bytes_max: bytes_max as u64 },
        EngineError::PayloadTooLarge { id } => {
            let source = Error::TooLarge { bytes: PAYLOAD_BYTES_MAX + 1, bytes_max: PAYLOAD_BYTES_MAX };
            Error::InPoint { id, source: Box::new(source) }
        },
        EngineError::NoRoomToWake { why } => Error::ShardFull { why },
    }
    ChangeError {
        CollectionExists { name: String },
        NameTaken { name: String },
        VectorExists { name: String, clash: VectorConflict },
        VectorIsOnlyOne,
        ShardKeyExists { key: ShardKey },
        NoShardKeys { key: ShardKey, is_delete: bool },
        ReshardingUnderWay { name: String },
        ReshardingKey { is_custom: bool },
        ShardCountUnchanged { count: u32 },
        CopyMisfit { why: String },
        CopyUnderWay { name: String },
    } else {
        // The engine or `admin` has its own variant for each of these. Any other refusal would come back here.
        refusal @ (ChangeError::CollectionNotFound { .. } | ChangeError::CollectionChanged { .. } | ChangeError::TooManyCollections
            | ChangeError::AliasNotFound { .. } | ChangeError::VectorNameUnknown { .. } | ChangeError::ShardKeyNotFound { .. }
            | ChangeError::NodeUnknown { .. } | ChangeError::NodeRemoved { .. } | ChangeError::NodeHoldsShard { .. }
            | ChangeError::NodeChanged { .. } | ChangeError::PlanOutdated { .. } | ChangeError::ReshardingChanged { .. }
        ) => AdminError::from(refusal).into(),
    }
    AdminError {
        CopyAborted,
        NodeNotFound { id: u64 },
        NodeTakesNoReplicas { id: u64, is_away: bool },
        NodeHoldsReplicas { id: u64 },
        ReplicaNotFound { number: u64, node: u64 },
        ReplicaExists { number: u64, node: u64 },
        LastReplica { number: u64 },
        TransferNotFound { number: u64, from: u64, to: u64 },
        NoResharding,
        NoShardsLeft,
        UnknownNodes { key: ShardKey, nodes: Vec<u64> },
    } else {
        AdminError::Engine(error) => error.into(),
    }
    BackupError {
        SnapshotFailed { why: String },
        SnapshotDamaged { why: String },
        ChecksumMismatch { found: String, wanted: String },
        SnapshotMismatch { why: String },
        SnapshotUrl { why: String },
        UrlRefused { why: String },
        SnapshotDownload { url: String, why: String },
        NoArchive,
        BackupMissing { why: String },
        NotThere { name: String, others: Vec<String>, since: Option<Timestamp>, until: Option<Timestamp> },
        RestoredExists { name: String },
        NotArchived(value: Gap),
        ArchiveBehind { why: String, until: Timestamp },
        BackupFailed { why: String },
        SnapshotOutside { location: String, place: String },
        SnapshotMissing { location: String, place: String },
    } else {
        BackupError::Engine(error) => error.into(),
        // This is the only released variant that becomes a bad request with its own text.
        BackupError::RestoreRefused { why } => Error::SnapshotDamaged { why },
    }
}

macro_rules! convert_through_engine {
    ($($source:ty),*) => {
        $(impl From<$source> for Error {
            fn from(error: $source) -> Error {
                EngineError::from(error).into()
            }
        })*
    };
}

convert_through_engine!(quiver_control::Error, ProposeError, StorageError, Arc<StorageError>, AnswerRefusal);

impl Error {
    pub(super) fn to_engine(&self) -> Option<EngineError> {
        self.original().downcast_ref().cloned()
    }
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> ReadFailure {
        error.to_engine().map_or_else(|| ReadFailure::TryAnother(error.to_string()), ReadFailure::from)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.original(), f)
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::InPoint { source, .. } => Some(source),
            Error::OutOfDisk { source } | Error::Storage { source } => Some(source),
            Error::Model(error) => error.source(),
            _ => None,
        }
    }
}
