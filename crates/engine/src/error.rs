//! Errors of the engine, as branches that callers take. `crates/api/src/status.rs` has the texts for clients; those here are for logs.

use std::sync::Arc;

use quiver_control::Overload;
use quiver_model::collection::{ShardKey, VectorConflict};
use quiver_model::datetime::Timestamp;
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
    #[error("collection {name} already exists")]
    CollectionExists { name: String },
    /// A list of names, or an alias of several collections, where one is needed.
    #[error("{name} refers to several collections")]
    SeveralCollections { name: String },
    /// In a list, or for an alias.
    #[error("too many collections")]
    TooManyCollections,
    /// A query of several collections, two of which have different vectors of this name.
    #[error("vector {name} differs between collections {collections:?}")]
    VectorsDiffer { name: String, collections: (String, String) },
    /// The points of a collection do not fit the settings of its copy.
    #[error("{why}")]
    CopyMisfit { why: String },
    /// One copy at a time, and no change of settings meanwhile.
    #[error("collection {name} is being copied")]
    CopyUnderWay { name: String },
    /// It was aborted, or its source was deleted.
    #[error("the copy was aborted")]
    CopyAborted,
    /// There is an alias of this name.
    #[error("{name} is the name of an alias")]
    NameTaken { name: String },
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
    /// There is another vector of the name.
    #[error("vector {name} already exists with another configuration")]
    VectorExists { name: String, clash: VectorConflict },
    /// The unnamed vector of a collection that was declared with one bare vector.
    #[error("the only dense vector of a collection cannot be deleted")]
    VectorIsOnlyOne,
    #[error("expected dimension {want}, got {got}")]
    WrongDim { want: usize, got: usize },
    /// One of several points of a write has this error.
    #[error("point {id}: {source}")]
    InPoint { id: PointId, source: Box<Error> },
    /// A change that is larger than a log entry may be.
    #[error("a change has {bytes} bytes, more than the limit of {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The points of an answer need more memory than it may have now.
    #[error("a response needs more than {bytes_max} bytes of memory")]
    AnswerTooLarge { bytes_max: u64 },
    /// What the shards have counted for a facet needs more, however few values are returned.
    #[error("the values of a facet need more than {bytes_max} bytes of memory")]
    FacetTooLarge { bytes_max: u64 },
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
    /// A snapshot could not be written or read; nothing was changed.
    #[error("snapshot failed: {why}")]
    SnapshotFailed { why: String },
    /// The file is no snapshot, or incomplete.
    #[error("snapshot damaged: {why}")]
    SnapshotDamaged { why: String },
    /// The file does not have the requested checksum.
    #[error("the snapshot's checksum is {found}, expected {wanted}")]
    ChecksumMismatch { found: String, wanted: String },
    /// The snapshot is of another kind, or does not match the target.
    #[error("snapshot does not fit: {why}")]
    SnapshotMismatch { why: String },
    /// The URL of a snapshot is malformed.
    #[error("invalid snapshot URL: {why}")]
    SnapshotUrl { why: String },
    /// The server's settings do not allow this URL.
    #[error("snapshot URL refused: {why}")]
    UrlRefused { why: String },
    /// The download of a snapshot failed.
    #[error("cannot download the snapshot from {url}: {why}")]
    SnapshotDownload { url: String, why: String },
    /// The settings have no place for backups.
    #[error("this node has no archive")]
    NoArchive,
    /// There is no such backup, or it lacks the collection.
    #[error("{why}")]
    BackupMissing { why: String },
    /// There was no such collection at the wanted moment. `since`: there is one now. `until`: there was one.
    #[error("there was no collection {name} then")]
    NotThere { name: String, others: Vec<String>, since: Option<Timestamp>, until: Option<Timestamp> },
    /// The name of a restored collection is taken.
    #[error("collection {name} already exists")]
    RestoredExists { name: String },
    /// The archive lacks writes of the wanted time.
    #[error("the archive has no log of that time")]
    NotArchived(Gap),
    /// The archive may lack what was written after `until`, and `why` nobody can tell.
    #[error("{why}, and the archive may lack its last writes")]
    ArchiveBehind { why: String, until: Timestamp },
    /// The archive could not be read or written; nothing was changed.
    #[error("backup failed: {why}")]
    BackupFailed { why: String },
    /// The collection has no shard of this number.
    #[error("shard {number} not found")]
    ShardNotFound { number: u64 },
    /// The cluster has no node of this number.
    #[error("node {id} is not part of the cluster")]
    NodeNotFound { id: u64 },
    /// The node is away or being drained: a replica that is moved there would be moved off again.
    #[error("node {id} cannot accept replicas")]
    NodeTakesNoReplicas { id: u64, is_away: bool },
    /// The shard has no replica on this node.
    #[error("shard {number} has no replica on node {node}")]
    ReplicaNotFound { number: u64, node: u64 },
    /// The shard has a replica on this node already.
    #[error("shard {number} already has a replica on node {node}")]
    ReplicaExists { number: u64, node: u64 },
    /// Its removal would delete the shard's points.
    #[error("shard {number} has only one replica")]
    LastReplica { number: u64 },
    /// One at a time.
    #[error("collection {name} is being resharded")]
    ReshardingUnderWay { name: String },
    /// None is in progress, or it was aborted.
    #[error("no resharding is in progress")]
    NoResharding,
    /// A shard key without custom sharding, or none with it.
    #[error("resharding requires a shard key with custom sharding, and does not accept one otherwise")]
    ReshardingKey { is_custom: bool },
    /// The collection or key has the wanted number of shards.
    #[error("there are {count} shards already")]
    ShardCountUnchanged { count: u32 },
    /// At least one shard must remain.
    #[error("at least one shard must remain")]
    NoShardsLeft,
    /// There is no such transfer.
    #[error("shard {number} is not being transferred from node {from} to node {to}")]
    TransferNotFound { number: u64, from: u64, to: u64 },
    /// It must be drained first.
    #[error("node {id} still holds replicas")]
    NodeHoldsReplicas { id: u64 },
    /// Outside the snapshots folder or bucket, `place`.
    #[error("{location} is outside {place}")]
    SnapshotOutside { location: String, place: String },
    /// There is no such file or object in `place`.
    #[error("no snapshot {location} in {place}")]
    SnapshotMissing { location: String, place: String },
    /// The collection has no shards of this key.
    #[error("shard key {key} not found")]
    ShardKeyNotFound { key: ShardKey },
    /// A request is for a key or else its fallback, and there is neither.
    #[error("neither shard key {target} nor its fallback {fallback} exists")]
    ShardKeysNotFound { target: ShardKey, fallback: ShardKey },
    #[error("shard key {key} already exists")]
    ShardKeyExists { key: ShardKey },
    /// A write to a collection with custom sharding names no key.
    #[error("a write to a collection with custom sharding needs a shard key")]
    ShardKeyNeeded,
    /// The collection has no custom sharding, so its keys can be neither created nor deleted.
    #[error("shard key {key} needs a collection with custom sharding")]
    NoShardKeys { key: ShardKey, is_delete: bool },
    /// Shards of a new key cannot be placed on nodes that do not exist.
    #[error("unknown nodes {nodes:?} for shard key {key}")]
    UnknownNodes { key: ShardKey, nodes: Vec<u64> },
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
    /// The process is stopping, or the group has no leader; retry on another node.
    #[error("unavailable: {why}")]
    Unavailable { why: String },
    /// The write may or may not take effect.
    #[error("outcome unknown: {why}")]
    OutcomeUnknown { why: String },
    #[error("storage failed: {source}")]
    Storage { source: Arc<StorageError> },
}

/// A period for which the backup archive has no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// After this, writes are missing.
    pub from: Timestamp,
    /// From here on there is everything again.
    pub to: Timestamp,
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
