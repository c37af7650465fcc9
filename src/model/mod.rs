//! The released API of the data model.

mod results;

pub use quiver_model::{
    CollectionConfig, CollectionName, Condition, ConditionShape, Filter, Metric, MultiVector, NamedVectors, Path,
    Payload, PayloadSelector, Point, PointId, PointOp, PointSelector, PointVersion, QueryRequest, ShardId, Slot,
    SparseVector, Vector, VectorName, VectorParams, VectorSelector, VectorsConfig,
};
pub use quiver_shard::Record;
pub use results::ScoredPoint;
pub mod collection {
    pub use quiver_model::collection::{
        AliasAction, BinaryEncoding, BinaryQuantization, BinaryQueryEncoding, CollectionConfig, CollectionConfigDiff,
        CollectionName, CompressionRatio, Conversion, DIM_MAX, DIM_MIN, Datatype, Disabled, Expiry,
        HNSW_EF_CONSTRUCT_MAX, HNSW_M_MAX, HnswConfigDiff, HnswParams, IndexingAlgorithm, IndexingEffort, Memory,
        Modifier, MultivectorConfig, NAME_SEPARATOR, NAMES_MAX, NameError, NewVector, OptimizersConfigDiff,
        ProductQuantization, QuantizationChange, QuantizationConfig, RescoringStrategy, ScalarQuantization, ScalarType,
        ShardKey, ShardKeySelector, ShardingMethod, SparseIndexParams, SparseVectorParams, StrictModeConfig,
        StrictModeMultivectorConfig, StrictModeSparseConfig, TurboBits, TurboQuantization, VectorConflict,
        VectorParams, VectorParamsDiff, VectorsConfig, WRITTEN_AT_KEY, WalConfigDiff, note_written_at,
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
    pub use super::{Record, ScoredPoint};
    pub use quiver_model::point::{Point, PrefetchResult, PrefetchResults, payload_bytes, vectors_bytes};
}
pub mod query {
    pub use super::results::Group;
    pub use quiver_model::query::{
        ContextPair, Direction, FacetHit, FacetRequest, FacetValue, Fusion, GroupId, GroupsRequest, IdfCorpus,
        InvalidLevel, LookupFrom, Matrix, MatrixRequest, Mmr, OrderBy, OrderValue, QueryLevel, QueryRequest, Ranking,
        RecommendStrategy, RelevanceFeedback, ScrollRequest, SearchOptions, StartFrom, Target, WithLookup,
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
    pub use quiver_model::text_options::{Fuzzy, Names, StemmerOption, StopwordsOption, TextOptions, TokenizerName};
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
