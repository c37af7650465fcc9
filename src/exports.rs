//! The items of the crates in `crates/` that are part of the public API. Once an item is released here, it must keep working, so a
//! new one is listed only if callers need it (CONTRIBUTING.md, "Changing a released interface").

pub mod api {
    pub mod auth {
        pub use quiver_api::auth::{Denied, Keys, presented_key};
    }
    pub mod checks {
        pub use quiver_api::checks::{
            At, Checked, FILTER_DEPTH_MAX, GRPC_BODY, Invalid, PREFETCH_DEPTH_MAX, VECTOR_NAME_BYTES_MAX,
            ValidationErrors, at_least, at_most, checked, collection_config, collection_config_diff, count_from_u64,
            datetime, deadline, dense, each, field_condition, filter_depth, flat_multi, geo_point, geo_polygon,
            geo_radius, hnsw_ef, known_name, limit, min_should, multi, name, new_vector, not_empty, path, payload,
            point_copy, prefetch_depth, quantization, slice, sparse, strict_mode, vector_name, vectors_to_update,
            within,
        };
    }
    pub mod connections {
        pub use quiver_api::connections::{CallUnderWay, ConnectionLimit, ConnectionState, admit};
    }
    pub mod grpc {
        #[cfg(any(test, feature = "testing"))]
        pub use quiver_api::grpc::fuzzing;
        pub use quiver_api::grpc::{GrpcSettings, MESSAGE_BYTES_MAX, ServeError, grpc_status, pb, serve};
        pub mod codec {
            pub use quiver_api::grpc::codec::{Codec, Inspect, StrictDecoder, inspected};
        }
    }
    pub mod inference {
        pub use quiver_api::inference::{Inference, Input, Models, Purpose, Tokens, vector};
    }
    pub mod key_set {
        pub use quiver_api::key_set::{CurrentKeys, KeySet, KeySetError, discovery_url, key_set_url};
    }
    pub mod levels {
        pub use quiver_api::levels::{
            GROUP_SIZE_DEFAULT, LIMIT_DEFAULT, LevelParts, MATRIX_LIMIT_DEFAULT, MATRIX_SAMPLE_DEFAULT, dbsf, decay,
            depth_of, level, max_sparse_dims, mmr, old_recommend, operands, order_by, oversampling, recommend,
            relevance_feedback, rrf, text, variable,
        };
    }
    pub mod limiter {
        pub use quiver_api::limiter::Limiter;
    }
    pub mod offload {
        pub use quiver_api::offload::converted;
    }
    pub mod responses {
        pub use quiver_api::responses::Responses;
    }
    pub mod rest {
        #[cfg(any(test, feature = "testing"))]
        pub use quiver_api::rest::fuzzing;
        pub use quiver_api::rest::{AuditReader, Console, Hosts, RestSettings, TakeLine, router};
    }
    pub mod status {
        pub use quiver_api::status::{ApiError, Failure, Kind, PROTOCOL_VERSION, RetryAfterS, TITLE};
    }
    pub mod times {
        pub use quiver_api::times::{with_zone, without_zone};
    }
    pub mod tokens {
        pub use quiver_api::tokens::{AccessRule, Issuer};
    }
    pub mod version {
        pub use quiver_api::version::PROTOCOL_VERSION;
    }
}

pub mod bench {
    pub use quiver_bench::{Failure, Flags, run};
}

pub mod cluster {
    pub use quiver_cluster::{
        ChangeError, ClusterNode, Collection, CopyTarget, DATA_FORMAT, GroupView, Layout, LayoutCommand, META_GROUP,
        Meta, MetaChange, MetaCommand, MetaOutcome, MetaState, Move, NodeId, NodeState, Placement, Planner, Resharding,
        ReshardingCommand, ShardPlace, Site, Step, next_step, outcome_from_reply, shard_of, shard_of_slot,
    };
    pub mod format1 {
        pub use quiver_cluster::format1::Format1;
        pub mod always {
            pub use quiver_cluster::format1::always::{deserialize, serialize};
        }
    }
}

pub mod distance {
    pub use quiver_core::distance::{
        Code, CodeBits, CodeDistances, CodeTerms, Distances, I32_SUM_DIM_MAX, Loop, PinError, Simd, distance,
        max_sim_distance, score_from_distance, sparse_dot, widest,
    };
}

pub mod filter {
    pub use quiver_core::filter::{
        CompiledFilter, PointView, TextFields, ValueTest, has_fuzzy_conditions, has_text_conditions, has_wide_bounds,
        lists_text_ids, matches, needs_payload, needs_vectors, without_last_each,
    };
}

pub mod index {
    pub use quiver_core::index::{
        Bitmap, BrokenIndex, CheckpointError, CodeBuffer, CodeQuery, Column, Cost, DamagedFile, DenseIndex, DenseQuery,
        DenseRows, ExpectedDistances, FileKind, Fill, Ids, IndexFiles, IndexMemory, IndexParams, MultiIndex,
        MultiQuery, MultiRows, Originals, Part, Pin, Placement, PointLocation, QuantizationParams, QueryBuffer, Reason,
        RecallStats, Repairs, Restoring, RestoringColumn, RestoringSparse, Rows, SLOT_COUNT_MAX, Scratch, SearchParams,
        SlotHits, Slots, SlotsFull, SparseCounts, SparseIndex, SparseParams, Spill, Steps, Stop, Stopped, Strategy,
        Tuning, UNCODED_DIM_MAX, Unused, Usage, VECTORS_SUFFIX, VectorIndex, VectorSettings, VectorStorage,
    };
    pub mod gpu {
        pub use quiver_core::index::gpu::{Anchor, Gpu, GpuCounts, GpuError, GpuSettings, GpuUnavailable, Near};
    }
    pub mod payload {
        pub use quiver_core::index::payload::{
            Answer, Bm25Scoring, FieldIndex, FieldSpec, FieldValues, FieldWriter, Order, PIECE_SLOTS, RestoringField,
            TextStats,
        };
    }
}

pub mod memory {
    pub use quiver_core::memory::{
        AnswerRefusal, Memory, RequestMemory, Resident, heap_bytes, kib_line, limit_kept, read_if_present, trim,
    };
}

pub mod model {
    pub use quiver_model::{
        CollectionConfig, CollectionName, Condition, ConditionShape, Filter, Metric, MultiVector, NamedVectors, Path,
        Payload, PayloadSelector, Point, PointId, PointOp, PointSelector, PointVersion, QueryRequest, Record,
        ScoredPoint, ShardId, Slot, SparseVector, Vector, VectorName, VectorParams, VectorSelector, VectorsConfig,
    };
    pub mod collection {
        pub use quiver_model::collection::{
            AliasAction, BinaryEncoding, BinaryQuantization, BinaryQueryEncoding, CollectionConfig,
            CollectionConfigDiff, CollectionName, CompressionRatio, Conversion, DIM_MAX, DIM_MIN, Datatype, Disabled,
            Expiry, HNSW_EF_CONSTRUCT_MAX, HNSW_M_MAX, HnswConfigDiff, HnswParams, IndexingAlgorithm, IndexingEffort,
            Memory, Modifier, MultivectorConfig, NAME_SEPARATOR, NAMES_MAX, NameError, NewVector, OptimizersConfigDiff,
            ProductQuantization, QuantizationChange, QuantizationConfig, RescoringStrategy, ScalarQuantization,
            ScalarType, ShardKey, ShardKeySelector, ShardingMethod, SparseIndexParams, SparseVectorParams,
            StrictModeConfig, StrictModeMultivectorConfig, StrictModeSparseConfig, TurboBits, TurboQuantization,
            VectorConflict, VectorParams, VectorParamsDiff, VectorsConfig, WRITTEN_AT_KEY, WalConfigDiff,
            note_written_at,
        };
        pub mod defaults {
            pub use quiver_model::collection::defaults::{
                DEFAULT_SEGMENT_NUMBER, DELETED_THRESHOLD, FLUSH_INTERVAL_SEC, HNSW_EF_CONSTRUCT,
                HNSW_FULL_SCAN_THRESHOLD_KB, HNSW_M, HNSW_MAX_INDEXING_THREADS, INDEXING_THRESHOLD_KB,
                VACUUM_MIN_VECTOR_NUMBER, WAL_CAPACITY_MB, WAL_RETAIN_CLOSED, WAL_SEGMENTS_AHEAD,
            };
        }
    }
    pub mod datetime {
        pub use quiver_model::datetime::Timestamp;
    }
    pub mod field_index {
        pub use quiver_model::field_index::{
            FieldIndexKind, FieldIndexSchema, IntegerParams, KeywordParams, PlacementParams, Stemmer, Stopwords,
            TextParams, TokenizerKind, expiry_path,
        };
    }
    pub mod filter {
        pub use quiver_model::filter::{
            Condition, EffectivePredicates, FieldCondition, Filter, Match, MinShould, Predicate, Range, ValuesCount,
        };
    }
    pub mod formula {
        pub use quiver_model::formula::{Decay, Expression, Formula, Variable};
    }
    pub mod geo {
        pub use quiver_model::geo::{EARTH_RADIUS_M, GeoBox, GeoError, GeoPoint, GeoPolygon, GeoRadius};
    }
    pub mod highlight {
        pub use quiver_model::highlight::{Highlight, HighlightMatch, HighlightRequest};
    }
    pub mod ids {
        pub use quiver_model::ids::{
            HASH_SLOT_COUNT, PointId, PointIdError, PointVersion, ShardId, Slot, SlotRange, TEXT_ID_BYTES_MAX, TextId,
            named, range_of_slot,
        };
    }
    pub mod inference {
        pub use quiver_model::inference::{Inference, Input, Rerank, is_bm25};
    }
    pub mod number {
        pub use quiver_model::number::Number;
    }
    pub mod payload {
        pub use quiver_model::payload::{PAYLOAD_DEPTH_MAX, Path, PathError, Payload, Segment, depth_of};
    }
    pub mod point {
        pub use quiver_model::point::{
            Point, PrefetchResult, PrefetchResults, Record, ScoredPoint, payload_bytes, vectors_bytes,
        };
    }
    pub mod query {
        pub use quiver_model::query::{
            ContextPair, Direction, FacetHit, FacetRequest, FacetValue, Fusion, Group, GroupId, GroupsRequest,
            IdfCorpus, InvalidLevel, LookupFrom, Matrix, MatrixRequest, Mmr, OrderBy, OrderValue, QueryLevel,
            QueryRequest, Ranking, RecommendStrategy, RelevanceFeedback, ScrollRequest, SearchOptions, StartFrom,
            Target, WithLookup,
        };
    }
    pub mod selector {
        pub use quiver_model::selector::{PayloadSelector, VectorSelector};
    }
    pub mod shape {
        pub use quiver_model::shape::{CONDITIONS_SHOWN_MAX, ConditionShape};
    }
    pub mod stop {
        pub use quiver_model::stop::{Stop, Stopped};
    }
    pub mod text_options {
        pub use quiver_model::text_options::{
            Fuzzy, Names, StemmerOption, StopwordsOption, TextOptions, TokenizerName,
        };
    }
    pub mod vector {
        pub use quiver_model::vector::{
            Incarnation, Metric, MultiVector, NamedVectors, SparseVector, Vector, VectorError, VectorName, are_same,
            normalize, normalize_rows, split_stored_name, stored_name,
        };
    }
    pub mod write {
        pub use quiver_model::write::{PointOp, PointSelector, PointVectors, Precondition, UpsertMode};
    }
}

pub mod peer {
    pub use quiver_peer::{
        AddressBook, AnswerStream, Credentials, JoinError, JoinHandler, JoinRequest, JoinResponse, NotReplaceableError,
        PeerClients, PeerServeError, PeerSettings, PeerTls, RequestHandler, accept, check_replaceable,
        cluster_before_founding, cluster_of, join, member_at, refuse, serve, serve_waiting,
    };
}

pub mod raft {
    pub use quiver_raft::{
        APPLY_BYTES_MAX, AnswerError, ArchivedEntry, Change, Committed, Group, GroupMembers, GroupStatus, LeaderHint,
        MemberList, Message, MessageKind, NoRoom, Node, Peer, PendingAnswer, Position, ProposeError, Proposed,
        RemoteGroup, Settings, SnapshotFiles, StartError, StateMachine, Transport, TransportError, apply_archived,
        node_id,
    };
    #[cfg(any(test, feature = "testing"))]
    pub use quiver_raft::{fuzzing, testing};
}

pub mod service {
    pub use quiver_service::{
        Alias, AllowedHost, AllowedHostError, ArchivedCluster, ArchivedCollection, Backup, BackupPlace, BackupSchedule,
        BackupScheduleDiff, BackupSettings, BackupTask, BegunTask, Bucket, CallPlan, CallTrace, Caller, ClusterReport,
        ClusterSettings, ClusterTelemetry, CollectionMode, CollectionReport, CollectionRights, CollectionStats,
        CollectionStatus, CollectionTelemetry, Consistency, CopyReport, CountRequest, Counted, Error, Existing,
        FieldReport, FieldStats, Forbidden, FormulaError, Gap, GpuReport, HitsAndTotal, Identity, InitFrom,
        LocalReplica, LocalStats, MemoryUsage, MissedShards, Need, NewShardKey, NoRoom, NodeMemory, NodeReport,
        NodeSettings, NodeState, NodeStatus, OpenError, OtherCopy, Outline, Overload, OwnArchive, PartPlan,
        PeerListener, PointCopy, RateExceeded, ReadOptions, RecallReport, RecallSettings, Receiving, ReplicaReport,
        ReplicaState, RequiredPoint, ReshardingReport, Restore, RetryLater, Rights, S3Settings,
        SHARDS_PER_COLLECTION_MAX, Scope, ScrollPage, ScrubSettings, Service, ServiceSettings, ShardAnswer, ShardCount,
        ShardKeyReport, ShardLayout, ShardManifest, ShardReport, SnapshotBody, SnapshotCounts, SnapshotDescription,
        SnapshotPlace, SnapshotSource, SnapshotsOf, Stage, StartupRecovery, StatsRequest, StuckReplicas, Tenant,
        TransferReport, UnindexedField, UrlRules, VectorRecall, Violation, Warning, WriteAck, WriteOptions,
        WriteStatus, note_caller, note_invalid, note_name, note_tokens, plan_so_far, tokens_so_far, with_trace,
        with_trace_or,
    };
}

pub mod shard {
    pub use quiver_shard::{
        Among, BUCKETS_MAX, ConditionPlan, CopyBatch, CopyCommand, DecidedBy, ENTRY_POINTS_MAX, Entry, Fence,
        FieldSettings, FilterPlan, Found, FoundBy, Full, Guard, Hit, Inspected, Interval, Moment, NO_VERSION, Nearest,
        OnlyIf, Outcome, PART_POINTS_MAX, PointDigest, PointsView, Rank, ReadCache, ReadError, ReadPlan, RecallHistory,
        RecallMinute, Refused, Replica, Scoring, Shard, ShardMemory, ShardSettings, ShardStatus, ShardSummary,
        Spellings, TextIndexes, TextSearch, TextStats, ValueStats, VectorCounts, VectorSettings, WriteTime,
        added_points, as_float, changed_points, command_has_text_ids, decode_plain_upsert, encode_command,
        encode_command_with_texts, encode_copy_batch, encode_copy_command, encode_dropped, explained, guarded,
        has_text_ids, has_wide_bounds, hit_order, is_copy, rerouted, similarity, upserted_points,
    };
    #[cfg(any(test, feature = "testing"))]
    pub use quiver_shard::{decode_command, fuzzing, lower_capacity};
}

pub mod storage {
    #[cfg(any(test, feature = "testing"))]
    pub use quiver_storage::fuzzing;
    pub use quiver_storage::{
        APPLY_BYTES_MAX, Committed, DAMAGED_POINTS_ADVICE, DUMP_FILE, DbMemory, DbSettings, Faults, LogBounds, LogDb,
        LogRecord, PointDb, PointHead, Position, ReadView, ShardBatch, ShardStore, StateMachine, StorageError,
        count_damage, free_bytes,
    };
    pub mod error {
        pub use quiver_storage::error::{Faults, StorageError, count_damage};
    }
}

pub mod text {
    pub use quiver_core::text::{
        Bm25, Bm25Error, Bm25Options, FuzzyWord, Highlighter, TOKENS_VERSION, Tokenizer, WordSearch, composed,
        has_stemmer, has_stopwords, is_unspaced, language_name, runs, words_to_correct,
    };
}

pub mod tls {
    pub use quiver_tls::{
        Accepted, Acceptor, Certificates, Connector, Followed, Incoming, LOOK_INTERVAL, TcpOrTls, TlsError,
        TlsSettings, http_client, is_http, is_not_encrypted, is_wrong_certificate, root_cause, scheme_of, with_causes,
    };
}
