//! The status and the text that a client gets for each error of the service.

use quiver_model::collection::{NAMES_MAX, VectorConflict};
use quiver_model::payload::{GROWN_BYTES_MAX, PAYLOAD_BYTES_MAX};
use quiver_model::query::InvalidLevel;
use quiver_service::{AdminError, BackupError, ChangeError, EngineError, Gap};
use quiver_shard::BUCKETS_MAX;

use super::{ApiError, Kind};
use crate::{strict, times};

/// An error that a method of the service returns.
pub(crate) trait ServiceError: Into<ApiError> {
    /// Returns the engine's error, if it is one or wraps one.
    fn of_engine(&self) -> Option<&EngineError>;
}

impl ServiceError for EngineError {
    fn of_engine(&self) -> Option<&EngineError> {
        Some(self)
    }
}

impl ServiceError for AdminError {
    fn of_engine(&self) -> Option<&EngineError> {
        if let AdminError::Engine(error) = self { Some(error) } else { None }
    }
}

impl ServiceError for BackupError {
    fn of_engine(&self) -> Option<&EngineError> {
        if let BackupError::Engine(error) = self { Some(error) } else { None }
    }
}

impl From<EngineError> for ApiError {
    fn from(error: EngineError) -> ApiError {
        use EngineError as E;
        match error {
            E::CollectionNotFound { name } => ApiError::not_found(format_args!("Collection `{name}` doesn't exist!")),
            E::LookupNotFound { name } => ApiError::not_found(format_args!("Collection {name} not found")),
            E::SeveralCollections { name } => ApiError::wrong_input(format_args!(
                "`{name}` refers to several collections. Their points can be read together; this operation needs one \
                 collection"
            )),
            E::TooManyCollections => {
                ApiError::wrong_input(format_args!("a list or an alias has at most {NAMES_MAX} collections"))
            }
            E::VectorsDiffer { name, collections: (one, other) } => ApiError::wrong_input(format_args!(
                "Collections `{one}` and `{other}` cannot be searched together: vector {name:?} must be in both, with the same `size`, `distance`, `multivector_config` and `modifier`"
            )),
            E::ModelUnknown { name, known } if known.is_empty() => ApiError::internal(format_args!(
                "InferenceService is not configured: of all models only `qdrant/bm25` is served, not `{name}`; \
                 `inference.models` in the server's settings adds others"
            )),
            E::ModelUnknown { name, known } => ApiError::wrong_input(format_args!(
                "there is no model `{name}`; this server has `{}` and `qdrant/bm25`",
                known.join("`, `")
            )),
            E::Model(error) => error.into(),
            E::AliasNotFound { alias } => ApiError::not_found(format_args!("Alias {alias} does not exists!")),
            E::PointNotFound { id } => ApiError::not_found(format_args!("No point with id {id} found")),
            E::TextNotFound { id } => {
                ApiError::not_found(format_args!("No point with id {id} found; to search for a text, send its vector"))
            }
            E::PreconditionFailed => {
                let text = "Conflict: the point does not satisfy `only_if` and was not changed; read it again";
                ApiError::new(Kind::Conflict, text.to_owned())
            }
            E::NotOnePoint => ApiError::wrong_input(
                "a write with `only_if` names one point by its id, under one shard key; in a batch each operation has its own",
            ),
            E::VectorNotFound { id, name } => {
                ApiError::not_found(format_args!("Vector with name \"{name}\" for point {id} not found"))
            }
            E::VectorNameUnknown { name } => {
                let name = match name.as_str() {
                    "" => "no name was given, and the collection has no unnamed vector",
                    name => name,
                };
                ApiError::wrong_input(format_args!("Not existing vector name error: {name}"))
            }
            E::WrongDim { want, got } => {
                ApiError::wrong_input(format_args!("Vector dimension error: expected dim: {want}, got {got}"))
            }
            E::InPoint { id, source } => ApiError::from(*source).in_point(&id),
            E::TooLarge { bytes, bytes_max } => ApiError::wrong_input(format_args!(
                "a single point, or a single change to many points, has {bytes} bytes; the limit is {bytes_max}"
            )),
            E::PayloadTooLarge { id } => ApiError::wrong_input(format_args!(
                "point {id} was not changed, because its payload would have more than {} MiB of JSON, or {} MiB if `key` has `[]`",
                GROWN_BYTES_MAX >> 20,
                PAYLOAD_BYTES_MAX >> 20
            )),
            E::AnswerTooLarge { bytes_max } => ApiError::bad_request(format_args!(
                "not enough memory for more than {} MiB of points in one response: read fewer points (`limit`), or \
                 less of each (`with_payload`, `with_vectors`)",
                bytes_max >> 20
            )),
            E::SettingsTooLarge { bytes_max } => ApiError::bad_request(format_args!(
                "the settings, `metadata` and aliases of all collections would take more than {} MiB of memory, which is a \
                 sixteenth of the node's limit: store large values in the payloads of points, delete aliases, or raise that limit",
                bytes_max >> 20
            )),
            E::RequestTooLarge { bytes_max } => quiver_meter::Refusal::TooLarge { bytes_max }.into(),
            E::FacetTooLarge { bytes_max } => ApiError::bad_request(format_args!(
                "not enough memory for more than {} MiB of a field's values: count the values of fewer points \
                 (`filter`)",
                bytes_max >> 20
            )),
            E::SparseMismatch => ApiError::wrong_input("Conversion between sparse and regular vectors failed"),
            E::MultiMismatch => ApiError::wrong_input("Conversion between multi and regular vectors failed"),
            E::NotFinite { name } => {
                ApiError::wrong_input(format_args!("Vector `{name}` holds NaN or an infinite number"))
            }
            E::NoRangeIndex { key } => ApiError::wrong_input(format_args!(
                "No range index for `order_by` key: `{key}`. Please create one to use `order_by`. \
                 Integer (with `range`), float and datetime indexes have ranges"
            )),
            E::NoStatsIndex { key } => ApiError::wrong_input(format_args!(
                "No range index for `stats` key: `{key}`. Please create one to get its statistics. \
                 Integer (with `range`), float and datetime indexes have ranges"
            )),
            E::IntervalTooSmall { min, max } => ApiError::wrong_input(format_args!(
                "the values range from {min:?} to {max:?}, and a histogram has at most {BUCKETS_MAX} buckets: use a \
                 larger `interval`, or exclude values with a `filter`"
            )),
            E::NoFacetIndex { key } => ApiError::wrong_input(format_args!(
                "No appropriate index for faceting: `{key}`. Please create one to facet on this field. \
                 Keyword, integer (with `lookup`), uuid and bool indexes count values"
            )),
            E::NoScoringIndex { key } => ApiError::wrong_input(format_args!(
                "No text index with `scoring` on `{key}`. Please create one to rank by its text"
            )),
            E::IdfNotPossible { name } => ApiError::bad_request(format_args!(
                "search param `idf` requires a sparse vector with the `idf` modifier, which `{name}` is not"
            )),
            E::InvalidLevel { clash } => ApiError::bad_request(match clash {
                InvalidLevel::PrefetchWithoutQuery => {
                    "A query is needed to merge the prefetches. Can't have prefetches without defining a query."
                }
                InvalidLevel::ThresholdWithoutQuery => {
                    "A query is needed to use the score_threshold. \
                     Can't have score_threshold without defining a query."
                }
                InvalidLevel::ThresholdOfOrder => "Can't use score_threshold with an order_by query.",
                InvalidLevel::FusionWithUsing => "Fusion queries cannot be combined with the 'using' field.",
                InvalidLevel::FusionWithoutPrefetch => {
                    "Fusion queries need prefetches: there is nothing to fuse without them."
                }
                InvalidLevel::FormulaWithoutPrefetch => {
                    "Formula queries need prefetches: there is nothing to rescore without them."
                }
            }),
            E::WrongWeightCount { got, expected } => ApiError::bad_request(format_args!(
                "Number of weights in RRF should match number of pre-fetches: got {got}, expected {expected}"
            )),
            E::WrongDbsfWeightCount { got, expected } => ApiError::bad_request(format_args!(
                "Number of weights in DBSF should match number of pre-fetches: got {got}, expected {expected}"
            )),
            E::TextFieldNeeded => {
                ApiError::bad_request("A text query needs `using` to name a payload field with a text index")
            }
            E::Formula(error) => ApiError::bad_request(error),
            E::ShardNotFound { number } => ApiError::not_found(format_args!("Shard {number} not found")),
            E::ShardKeyNotFound { key } => ApiError::wrong_input(format_args!("Shard key {key} not found")),
            E::ShardKeysNotFound { target, fallback } => {
                ApiError::not_found(format_args!("Neither shard key {target} nor its fallback {fallback} exists"))
            }
            E::ShardKeyNeeded => ApiError::wrong_input("Shard key not specified"),
            E::Forbidden(forbidden) => forbidden.into(),
            E::CallerUnknown => {
                ApiError::unauthenticated("the point that the token requires no longer exists (value_exists)")
            }
            E::Unimplemented { what } => ApiError::unimplemented(what),
            E::Timeout { what } => ApiError::timeout(what),
            E::Overloaded(by) => by.into(),
            E::Strict(violation) => ApiError::bad_request(strict::text(violation)),
            E::RateExceeded(exceeded) => {
                let text = format!("Rate limiting exceeded: {}", strict::rate_text(exceeded));
                ApiError::refused("rate", Kind::Overloaded, text, exceeded.retry.map(|retry| retry.after_s))
            }
            E::OutOfDisk { source } => {
                let text = format!("No space left on device: writes are refused, reads still work: {source}");
                ApiError::refused("disk", Kind::NoRoom, text, None)
            }
            E::OutOfMemory => {
                let text =
                    "Insufficient storage: no memory is left to add or change points. Deletions and reads still work";
                ApiError::refused("memory", Kind::NoRoom, text.to_owned(), None)
            }
            E::ShardFull { why } | E::NoRoomToWake { why } => {
                ApiError::refused("shard", Kind::NoRoom, format!("Insufficient storage: {why}"), None)
            }
            E::FieldBuilding { key } => {
                ApiError::new(Kind::Unavailable, format!("Service unavailable: the index of `{key}` is being built"))
            }
            E::Unavailable { why } => ApiError::new(Kind::Unavailable, format!("Service unavailable: {why}")),
            E::OutcomeUnknown { why } => {
                ApiError::internal(format_args!("the outcome of this write is unknown: {why}"))
            }
            E::Storage { source } => ApiError::internal(source),
            E::Refused(refusal) => refusal.into(),
        }
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> ApiError {
        use ChangeError as E;
        match error {
            E::CollectionExists { name } => {
                ApiError::new(Kind::AlreadyExists, format!("Wrong input: Collection `{name}` already exists!"))
            }
            E::CopyMisfit { why } => ApiError::wrong_input(format_args!("Can't copy the collection: {why}")),
            E::CopyUnderWay { name } => ApiError::new(
                Kind::Conflict,
                format!("Conflict: Collection `{name}` is being copied; wait for the end, or abort the copy"),
            ),
            E::NameTaken { name } => {
                ApiError::wrong_input(format_args!("Can't use `{name}`: an alias of this name already exists"))
            }
            E::VectorExists { name, clash } => ApiError::wrong_input(match clash {
                VectorConflict::OtherDense => format!("Vector `{name}` already exists with a different configuration"),
                VectorConflict::OtherSparse => {
                    format!("Sparse vector `{name}` already exists with a different configuration")
                }
                VectorConflict::IsSparse => format!("Vector `{name}` already exists as a sparse vector"),
                VectorConflict::IsDense => format!("Vector `{name}` already exists as a dense vector"),
            }),
            E::VectorIsOnlyOne => ApiError::wrong_input(
                "Cannot delete the unnamed vector when it is the only dense vector in the collection",
            ),
            E::ReshardingUnderWay { name } => {
                ApiError::bad_request(format_args!("Collection {name} is being resharded already"))
            }
            E::ReshardingKey { is_custom: true } => {
                ApiError::bad_request("Shard key must be specified: the collection has custom sharding")
            }
            E::ReshardingKey { is_custom: false } => {
                ApiError::bad_request("Shard key must not be specified: the collection has no custom sharding")
            }
            E::ShardCountUnchanged { count } => ApiError::bad_request(format_args!("There are {count} shards already")),
            E::ShardKeyExists { key } => ApiError::bad_request(format_args!("Shard key {key} already exists")),
            E::NoShardKeys { key, is_delete } => {
                let what = if is_delete { "removed" } else { "created" };
                let text = format_args!("Shard Key {key} cannot be {what} with Auto sharding method");
                ApiError::bad_request(text)
            }
            // The engine or `admin` has its own variant for each of these.
            E::CollectionNotFound { .. }
            | E::CollectionChanged { .. }
            | E::TooManyCollections
            | E::AliasNotFound { .. }
            | E::VectorNameUnknown { .. }
            | E::ShardKeyNotFound { .. }
            | E::NodeUnknown { .. }
            | E::NodeRemoved { .. }
            | E::NodeHoldsShard { .. }
            | E::NodeChanged { .. }
            | E::PlanOutdated { .. }
            | E::ReshardingChanged { .. } => AdminError::from(error).into(),
        }
    }
}

impl From<AdminError> for ApiError {
    fn from(error: AdminError) -> ApiError {
        use AdminError as E;
        match error {
            E::CopyAborted => {
                ApiError::new(Kind::Conflict, "Conflict: the copy was aborted, or its source deleted".to_owned())
            }
            E::NodeNotFound { id } => ApiError::not_found(format_args!("Peer {id} not found")),
            E::NodeTakesNoReplicas { id, is_away: true } => ApiError::bad_request(format_args!(
                "Peer {id} is down and cannot accept replicas: start it, or choose another one"
            )),
            E::NodeTakesNoReplicas { id, is_away: false } => ApiError::bad_request(format_args!(
                "Peer {id} is being drained and cannot accept replicas: resume it, or choose another one"
            )),
            E::ReplicaNotFound { number, node } => {
                ApiError::bad_request(format_args!("Shard {number} has no replica on peer {node}"))
            }
            E::ReplicaExists { number, node } => {
                ApiError::bad_request(format_args!("Shard {number} has a replica on peer {node} already"))
            }
            E::LastReplica { number } => {
                ApiError::bad_request(format_args!("Shard {number} must have at least one replica"))
            }
            E::NoResharding => ApiError::bad_request("No resharding is in progress"),
            E::NoShardsLeft => ApiError::bad_request("The last shard cannot be removed"),
            E::TransferNotFound { number, from, to } => ApiError::not_found(format_args!(
                "Shard {number} is not being transferred from peer {from} to peer {to}"
            )),
            E::NodeHoldsReplicas { id } => ApiError::bad_request(format_args!(
                "Cannot remove peer {id} as there are shards on it: drain it first, or use force"
            )),
            E::UnknownNodes { key, nodes } => {
                ApiError::bad_request(format_args!("Shard Key {key} placement contains unknown peers: {nodes:?}"))
            }
            E::Engine(error) => error.into(),
        }
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> ApiError {
        use BackupError as E;
        match error {
            E::SnapshotFailed { why } => ApiError::internal(format_args!("snapshot failed: {why}")),
            E::SnapshotDamaged { why } | E::RestoreRefused { why } => ApiError::bad_request(why),
            E::ChecksumMismatch { found, wanted } => ApiError::new(
                Kind::DataLoss,
                format!("Bad request: Snapshot checksum mismatch: expected {wanted}, got {found}"),
            ),
            E::SnapshotMismatch { why } => ApiError::bad_request(format_args!("The snapshot does not fit: {why}")),
            E::SnapshotUrl { why } => ApiError::bad_request(format_args!("Invalid snapshot location: {why}")),
            E::UrlRefused { why } => ApiError::new(
                Kind::Forbidden,
                format!(
                    "Forbidden: {why} (service.enable_snapshot_url_recovery, \
                     storage.snapshots_config.url_recovery.allowed_hosts)"
                ),
            ),
            E::SnapshotDownload { url, why } => {
                ApiError::bad_request(format_args!("Failed to download snapshot from {url}: {why}"))
            }
            E::NoArchive => ApiError::bad_request(
                "backups are not configured on this server: set a location in the `backups` settings",
            ),
            E::BackupMissing { why } => ApiError::not_found(why),
            E::NotThere { name, others, since, until } => {
                let others = if others.is_empty() { "nor any other".to_owned() } else { format!("only {others:?}") };
                let [since, until] = [since, until].map(|at| at.and_then(times::with_zone));
                let when = match (since, until) {
                    (Some(since), _) => format!(": the current one has existed since {since}"),
                    (None, Some(until)) => {
                        format!(": it existed until {until}, so restore it to that time (`to`, --to)")
                    }
                    (None, None) => String::new(),
                };
                ApiError::not_found(format_args!("there was no collection {name} then, {others}{when}"))
            }
            E::RestoredExists { name } => {
                let advice = "Choose another `name` (--as), `replace` it (--replace), or put back only the points that are \
                              `missing` in it (--missing)";
                let text = format!("Wrong input: Collection `{name}` already exists! {advice}");
                ApiError::new(Kind::AlreadyExists, text)
            }
            E::NotArchived(Gap { from, to }) => {
                let [from, to] = [from, to].map(|at| times::with_zone(at).unwrap_or_else(|| "its end".to_owned()));
                ApiError::not_found(format_args!(
                    "the archive has no log from {from} to {to}: choose a time outside that range (`to`, --to)"
                ))
            }
            E::ArchiveBehind { why, until } => {
                let until = times::with_zone(until).unwrap_or_default();
                let advice = format!("the archive has everything up to {until}: restore to that time");
                ApiError::new(Kind::Unavailable, format!("Service unavailable: {why}; {advice}"))
            }
            E::BackupFailed { why } => ApiError::internal(format_args!("backup failed: {why}")),
            E::SnapshotOutside { location, place } => ApiError::new(
                Kind::Forbidden,
                format!(
                    "Forbidden: Snapshot file path must be inside the snapshots directory, {place}, and {location} is not: \
                     copy the file there, or upload it (POST .../snapshots/upload)"
                ),
            ),
            E::SnapshotMissing { location, place } => ApiError::bad_request(format_args!(
                "Snapshot file {location} does not exist in {place}, where each collection has its own directory"
            )),
            E::Engine(error) => error.into(),
        }
    }
}
