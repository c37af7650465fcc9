//! Errors of the engine, as branches that callers take. `crates/api/src/status/` has the texts for clients; those here are for logs.

use std::sync::Arc;

use quiver_cluster::ChangeError;
use quiver_control::Overload;
use quiver_model::collection::ShardKey;
use quiver_model::query::InvalidLevel;
use quiver_model::{Path, PointId};
use quiver_storage::StorageError;

use crate::access::Forbidden;
use crate::query::FormulaError;
use crate::strict::{RateExceeded, Violation};

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum Error {
    #[error("collection {name} not found")]
    CollectionNotFound { name: String },
    /// The collection in which a query looks up points.
    #[error("lookup collection {name} not found")]
    LookupNotFound { name: String },
    /// A list of names, or an alias of several collections, where one is needed.
    #[error("{name} refers to several collections")]
    SeveralCollections { name: String },
    /// In a list, or for an alias.
    #[error("too many collections")]
    TooManyCollections,
    /// A query of several collections, two of which have different vectors of this name.
    #[error("vector {name} differs between collections {collections:?}")]
    VectorsDiffer { name: String, collections: (String, String) },
    #[error("alias {alias} not found")]
    AliasNotFound { alias: String },
    /// No point with this id.
    #[error("point {id} not found")]
    PointNotFound { id: PointId },
    /// A query names a point by a text, and there is none. Often a search for that text is meant.
    #[error("point {id} not found")]
    TextNotFound { id: PointId },
    /// A conditional write has changed nothing.
    #[error("the precondition does not hold")]
    PreconditionFailed,
    /// A conditional write names none, or several.
    #[error("a conditional write must address exactly one point")]
    NotOnePoint,
    /// The point exists and lacks this vector.
    #[error("point {id} has no vector {name}")]
    VectorNotFound { id: PointId, name: String },
    /// The collection has no vector of this name.
    #[error("unknown vector name {name}")]
    VectorNameUnknown { name: String },
    #[error("expected dimension {want}, got {got}")]
    WrongDim { want: usize, got: usize },
    /// One of several points of a write has this error.
    #[error("point {id}: {source}")]
    InPoint { id: PointId, source: Box<Error> },
    /// A change that is larger than a log entry may be.
    #[error("a change has {bytes} bytes, more than the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// A change has left this point as it was, and has been applied to its other points.
    #[error("the payload of point {id} would become too large")]
    PayloadTooLarge { id: PointId },
    /// The points of an answer need more memory than it may have now.
    #[error("a response needs more than {bytes_max} bytes of memory")]
    AnswerTooLarge { bytes_max: u64 },
    /// What the shards have counted for a facet needs more, however few values are returned.
    #[error("the values of a facet need more than {bytes_max} bytes of memory")]
    FacetTooLarge { bytes_max: u64 },
    /// The request would not fit into the memory for requests even if it were the only one.
    #[error("the request needs more than {bytes_max} bytes of memory")]
    RequestTooLarge { bytes_max: u64 },
    /// The settings and aliases of all collections would take too much of the node's memory.
    #[error("the settings and aliases of all collections need more than {bytes_max} bytes of memory")]
    SettingsTooLarge { bytes_max: usize },
    /// A sparse vector for a dense one, or the reverse.
    #[error("expected a sparse vector and got a dense one, or the reverse")]
    SparseMismatch,
    /// A multivector for a single one.
    #[error("expected a single vector and got a multivector")]
    MultiMismatch,
    /// A NaN or an infinity.
    #[error("vector {name} has a number that is not finite")]
    NotFinite { name: String },
    /// Ordering needs a range index.
    #[error("field {key} has no range index")]
    NoRangeIndex { key: Path },
    /// So do statistics.
    #[error("field {key} has no range index for statistics")]
    NoStatsIndex { key: Path },
    /// A histogram of values from `min` to `max` would have too many buckets, or too narrow ones.
    #[error("the interval is too small for values from {min} to {max}")]
    IntervalTooSmall { min: f64, max: f64 },
    /// Facets need an index by value.
    #[error("field {key} has no index for facets")]
    NoFacetIndex { key: Path },
    /// A text query needs a text index that was made with `scoring`.
    #[error("field {key} has no text index with scoring")]
    NoScoringIndex { key: Path },
    /// A read needs an index that takes long to build; retry.
    #[error("the index of field {key} is being built")]
    FieldBuilding { key: Path },
    /// `params.idf` on a vector without the IDF modifier.
    #[error("vector {name} has no IDF modifier")]
    IdfNotPossible { name: String },
    /// Parts of a query's level contradict each other.
    #[error("invalid combination of query parts: {clash:?}")]
    InvalidLevel { clash: InvalidLevel },
    /// A fusion needs one weight per prefetch.
    #[error("{got} fusion weights for {expected} prefetches")]
    WrongWeightCount { got: usize, expected: usize },
    /// The same for DBSF.
    #[error("{got} DBSF weights for {expected} prefetches")]
    WrongDbsfWeightCount { got: usize, expected: usize },
    /// A text query names its field by `using`.
    #[error("a text query needs a field in `using`")]
    TextFieldNeeded,
    #[error(transparent)]
    Formula(FormulaError),
    /// The collection has no shard of this number.
    #[error("shard {number} not found")]
    ShardNotFound { number: u64 },
    /// The collection has no shards of this key.
    #[error("shard key {key} not found")]
    ShardKeyNotFound { key: ShardKey },
    /// A request is for a key or else its fallback, and there is neither.
    #[error("neither shard key {target} nor its fallback {fallback} exists")]
    ShardKeysNotFound { target: ShardKey, fallback: ShardKey },
    /// A write to a collection with custom sharding names no key.
    #[error("a write to a collection with custom sharding needs a shard key")]
    ShardKeyNeeded,
    /// The caller's key or token does not allow this.
    #[error(transparent)]
    Forbidden(Forbidden),
    /// The point is gone on which the caller's token depends.
    #[error("the client's token is no longer valid")]
    CallerUnknown,
    /// A part of the protocol that this version lacks.
    #[error("{what} is not implemented")]
    Unimplemented { what: String },
    /// The settings do not name it, but those in `known`.
    #[error("no model {name}")]
    ModelUnknown { name: String, known: Vec<String> },
    /// A model gave no result.
    #[error(transparent)]
    Model(quiver_inference::Error),
    /// The deadline passed.
    #[error("timed out: {what}")]
    Timeout { what: &'static str },
    /// A queue is too long; retry.
    #[error("overloaded: {0:?}")]
    Overloaded(Overload),
    /// A limit of the collection's strict mode.
    #[error(transparent)]
    Strict(Violation),
    /// Too many reads or writes per minute.
    #[error(transparent)]
    RateExceeded(RateExceeded),
    /// No space left; reads still work.
    #[error("no space left on the disk")]
    OutOfDisk { source: Arc<StorageError> },
    /// No memory left for what a write adds; deletions and reads still work.
    #[error("no memory left")]
    OutOfMemory,
    /// A shard has reached a limit of its size; deletions and reads still work.
    #[error("{why}")]
    ShardFull { why: String },
    /// Shards cannot be woken or opened, because their collection has too many active shards, or the nodes too little disk space or memory.
    #[error("{why}")]
    NoRoomToWake { why: String },
    /// The process is stopping, or the group has no leader; retry on another node.
    #[error("unavailable: {why}")]
    Unavailable { why: String },
    /// The write may or may not take effect.
    #[error("outcome unknown: {why}")]
    OutcomeUnknown { why: String },
    #[error("storage failed: {source}")]
    Storage { source: Arc<StorageError> },
    /// The `meta` group rejected a change for a reason that has no variant above. Create it with `From`.
    #[error(transparent)]
    Refused(ChangeError),
}

impl Error {
    /// Whether a query has caused it by what it asks for, so that the other queries of its batch can be answered. Strict mode,
    /// rights and the state of the server concern the whole call.
    pub(crate) fn is_of_one_query(&self) -> bool {
        matches!(
            self,
            Error::PointNotFound { .. }
                | Error::TextNotFound { .. }
                | Error::VectorNotFound { .. }
                | Error::LookupNotFound { .. }
                | Error::SeveralCollections { .. }
                | Error::ShardKeyNotFound { .. }
                | Error::ShardKeysNotFound { .. }
                | Error::VectorNameUnknown { .. }
                | Error::VectorsDiffer { .. }
                | Error::WrongDim { .. }
                | Error::SparseMismatch
                | Error::MultiMismatch
                | Error::NotFinite { .. }
                | Error::NoRangeIndex { .. }
                | Error::NoScoringIndex { .. }
                | Error::IdfNotPossible { .. }
                | Error::InvalidLevel { .. }
                | Error::WrongWeightCount { .. }
                | Error::WrongDbsfWeightCount { .. }
                | Error::TextFieldNeeded
                | Error::Formula(_)
                | Error::ModelUnknown { .. }
                | Error::Model(quiver_inference::Error::UnknownModel(_) | quiver_inference::Error::Input(_))
        )
    }
}
