//! Reads and queries (docs/protocol.md, "Reads" and "Queries").

use serde::{Deserialize, Serialize};

use super::collection::ShardKeySelector;
use super::datetime::Timestamp;
use super::filter::Filter;
use super::formula::Formula;
use super::highlight::HighlightRequest;
use super::ids::PointId;
use super::inference::Rerank;
use super::number::Number;
use super::payload::Path;
use super::point::{Record, ScoredPoint};
use super::selector::{PayloadSelector, VectorSelector};
use super::vector::{Vector, VectorName};

/// What a query compares points with.
#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    /// This vector. Checked against the collection's dimension by the service.
    Vector(Vector),
    /// The vector of this point, which is left out of the answer.
    Point(PointId),
}

/// Where a `Target::Point` is looked up when not in the searched collection and vector.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LookupFrom {
    pub collection: String,
    pub vector: Option<VectorName>,
    /// With custom sharding: where the point is.
    pub shard_keys: Option<ShardKeySelector>,
}

/// What a level of a query ranks by.
#[derive(Clone, Debug, PartialEq)]
pub enum Ranking {
    /// Ascending id, score 1.0, version 0 (a query without `query`).
    ById,
    /// Distance to the target.
    Nearest(Target),
    /// As [`Ranking::Nearest`], then diversified.
    Mmr {
        target: Target,
        mmr: Mmr,
    },
    /// At least one example.
    Recommend {
        positive: Vec<Target>,
        negative: Vec<Target>,
        strategy: RecommendStrategy,
    },
    Discover {
        target: Target,
        context: Vec<ContextPair>,
    },
    Context(Vec<ContextPair>),
    RelevanceFeedback(RelevanceFeedback),
    OrderBy(OrderBy),
    /// Of the prefetches' ranked lists; at least one prefetch.
    Fusion(Fusion),
    /// Random points.
    Sample,
    /// Of the prefetches' union; at least one prefetch.
    Formula(Formula),
    /// BM25 over the text index of the field `using`.
    Text {
        query: String,
        k: f32,
        b: f32,
        /// Whether words that no point has are corrected.
        is_fuzzy: bool,
    },
    /// Of the prefetches' union; at least one prefetch.
    Rerank(Rerank),
}

impl Ranking {
    /// Calls `visit` with each of its targets.
    pub fn visit_targets<'a>(&'a mut self, mut visit: impl FnMut(&'a mut Target)) {
        let of_pair = |pair: &'a mut ContextPair| [&mut pair.positive, &mut pair.negative];
        match self {
            Ranking::Nearest(target) | Ranking::Mmr { target, .. } => visit(target),
            Ranking::Recommend { positive, negative, .. } => positive.iter_mut().chain(negative).for_each(visit),
            Ranking::Discover { target, context } => {
                context.iter_mut().flat_map(of_pair).chain([target]).for_each(visit)
            }
            Ranking::Context(context) => context.iter_mut().flat_map(of_pair).for_each(visit),
            Ranking::RelevanceFeedback(RelevanceFeedback { target, feedback, .. }) => {
                feedback.iter_mut().map(|(example, _)| example).chain([target]).for_each(visit)
            }
            Ranking::ById
            | Ranking::OrderBy(_)
            | Ranking::Fusion(_)
            | Ranking::Sample
            | Ranking::Formula(_)
            | Ranking::Text { .. }
            | Ranking::Rerank(_) => {}
        }
    }
}

/// Maximal marginal relevance.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mmr {
    /// 0 to 1; 0 is plain relevance.
    pub diversity: f32,
    /// Absent: the request's limit. At most 16,384.
    pub candidates_limit: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecommendStrategy {
    #[default]
    AverageVector,
    BestScore,
    SumScores,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ContextPair {
    pub positive: Target,
    pub negative: Target,
}

/// The naive strategy: `a`, `b` at least 0.
#[derive(Clone, Debug, PartialEq)]
pub struct RelevanceFeedback {
    pub target: Target,
    /// At least one.
    pub feedback: Vec<(Target, f32)>,
    pub a: f32,
    pub b: f32,
    pub c: f32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    Asc,
    Desc,
}

/// By the values of a field that has an index with ranges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OrderBy {
    pub key: Path,
    pub direction: Direction,
    /// Inclusive.
    pub start_from: Option<StartFrom>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum StartFrom {
    Integer(i64),
    Float(f64),
    Datetime(Timestamp),
}

/// The value a point was ordered by. Datetimes are integer microseconds since the epoch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum OrderValue {
    Integer(i64),
    Float(f64),
}

impl OrderValue {
    /// Numbers by value, whatever their type.
    pub fn total_cmp(&self, other: &OrderValue) -> std::cmp::Ordering {
        match (self, other) {
            (OrderValue::Float(a), OrderValue::Float(b)) => a.total_cmp(b),
            // No value is NaN.
            _ => self.number().partial_cmp(&other.number()).unwrap_or(std::cmp::Ordering::Equal),
        }
    }

    fn number(&self) -> Number {
        match self {
            OrderValue::Integer(value) => (*value).into(),
            OrderValue::Float(value) => (*value).into(),
        }
    }
}

/// How ranked lists are fused into one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Fusion {
    /// `k` is at least 1 (default 2). Weights, if any, one per prefetch: the service checks their number.
    Rrf {
        k: usize,
        weights: Option<Vec<f32>>,
    },
    Dbsf,
    /// The weights are at least 0, and one per prefetch.
    WeightedDbsf {
        weights: Vec<f32>,
    },
}

impl Fusion {
    /// The weights of the prefetches, if they are given.
    pub fn weights(&self) -> Option<&[f32]> {
        match self {
            Fusion::Rrf { weights, .. } => weights.as_deref(),
            Fusion::Dbsf => None,
            Fusion::WeightedDbsf { weights } => Some(weights),
        }
    }
}

/// How a search is run (the protocol's `params`).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SearchOptions {
    /// Beam width. Absent: the index decides (at least `k`).
    pub ef: Option<usize>,
    /// Compare with every point.
    pub exact: bool,
    /// Leave out what is not in the graph yet.
    pub indexed_only: bool,
    /// Which points the document frequencies are counted over. Absent: [`IdfCorpus::Global`].
    pub idf: Option<IdfCorpus>,
    /// How many times more candidates than results are found by their codes before they are rescored; at least 1.
    pub oversampling: Option<f64>,
    /// Compare vectors, not their codes.
    pub ignores_quantization: bool,
    /// Whether candidates found by their codes are rescored by their vectors; absent: they are.
    pub rescores: Option<bool>,
    /// How many dimensions of a sparse query are kept; at least 1. The query is cut before it is sent to other nodes.
    #[serde(skip)]
    pub max_sparse_dims: Option<usize>,
}

/// The points that document frequencies are counted over (docs/protocol.md, "IDF").
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum IdfCorpus {
    Global,
    /// Live points that match.
    Filter(Filter),
}

/// One level of a query.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryLevel {
    /// Levels whose results this one ranks; without any it searches the collection.
    pub prefetch: Vec<QueryLevel>,
    pub ranking: Ranking,
    /// The vector compared, or the field of a text query. `""` is the unnamed vector.
    pub using: VectorName,
    pub lookup_from: Option<LookupFrom>,
    /// Merged into the filters of all levels below.
    pub filter: Option<Filter>,
    pub options: SearchOptions,
    pub score_threshold: Option<f32>,
    /// At least 1; may be huge, so nothing is allocated by it.
    pub limit: usize,
}

/// Why a level is invalid (docs/protocol.md, "Invalid queries").
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvalidLevel {
    /// Prefetches without a query that ranks their results.
    PrefetchWithoutQuery,
    /// A score threshold without a query.
    ThresholdWithoutQuery,
    /// A score threshold with `order_by`, where all scores are 1.
    ThresholdOfOrder,
    /// A fusion with `using`, though it compares no vectors.
    FusionWithUsing,
    FusionWithoutPrefetch,
    FormulaWithoutPrefetch,
}

impl QueryLevel {
    /// Why this level is invalid, if it is. The levels below are not checked.
    pub fn clash(&self) -> Option<InvalidLevel> {
        match &self.ranking {
            Ranking::ById if !self.prefetch.is_empty() => Some(InvalidLevel::PrefetchWithoutQuery),
            Ranking::ById if self.score_threshold.is_some() => Some(InvalidLevel::ThresholdWithoutQuery),
            Ranking::OrderBy(_) if self.score_threshold.is_some() => Some(InvalidLevel::ThresholdOfOrder),
            Ranking::Fusion(_) if !self.using.is_empty() => Some(InvalidLevel::FusionWithUsing),
            Ranking::Fusion(_) if self.prefetch.is_empty() => Some(InvalidLevel::FusionWithoutPrefetch),
            Ranking::Formula(_) if self.prefetch.is_empty() => Some(InvalidLevel::FormulaWithoutPrefetch),
            _ => None,
        }
    }

    /// A level without any optional part.
    pub fn new(ranking: Ranking, limit: usize) -> QueryLevel {
        QueryLevel {
            prefetch: Vec::new(),
            ranking,
            using: VectorName::new(),
            lookup_from: None,
            filter: None,
            options: SearchOptions::default(),
            score_threshold: None,
            limit,
        }
    }
}

/// One query of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct QueryRequest {
    pub root: QueryLevel,
    /// Results of the root to skip.
    pub offset: usize,
    pub with_payload: PayloadSelector,
    pub with_vectors: VectorSelector,
    /// Whether each hit tells what the prefetches made of it.
    pub with_prefetch_scores: bool,
    pub highlight: Option<Box<HighlightRequest>>,
}

/// A query whose hits are grouped by a field. The root's `limit` is the number of groups.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupsRequest {
    pub root: QueryLevel,
    pub group_by: Path,
    /// Hits per group, at least 1.
    pub group_size: usize,
    pub with_payload: PayloadSelector,
    pub with_vectors: VectorSelector,
    pub with_lookup: Option<WithLookup>,
}

/// Attaches to each group the point of another collection that has the group's id.
#[derive(Clone, Debug, PartialEq)]
pub struct WithLookup {
    pub collection: String,
    pub with_payload: PayloadSelector,
    pub with_vectors: VectorSelector,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum GroupId {
    Unsigned(u64),
    /// Below 0.
    Negative(i64),
    Text(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    pub id: GroupId,
    pub hits: Vec<ScoredPoint>,
    pub lookup: Option<Record>,
}

/// Points in ascending id order, or ordered by a field (then without an offset).
#[derive(Clone, Debug, PartialEq)]
pub struct ScrollRequest {
    /// First id, inclusive; it need not exist.
    pub offset: Option<PointId>,
    /// At least 1.
    pub limit: usize,
    pub filter: Option<Filter>,
    pub order_by: Option<OrderBy>,
    pub with_payload: PayloadSelector,
    pub with_vectors: VectorSelector,
}

/// Counts of a field's values.
#[derive(Clone, Debug, PartialEq)]
pub struct FacetRequest {
    pub key: Path,
    /// At least 1.
    pub limit: usize,
    pub filter: Option<Filter>,
}

/// Integers before texts, then by value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FacetValue {
    Bool(bool),
    Integer(i64),
    Text(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FacetHit {
    pub value: FacetValue,
    pub count: u64,
}

/// Distances among a random sample.
#[derive(Clone, Debug, PartialEq)]
pub struct MatrixRequest {
    /// At least 2.
    pub sample: usize,
    /// Neighbors per sampled point, at least 1.
    pub limit: usize,
    pub filter: Option<Filter>,
    pub using: VectorName,
}

/// Sampled ids ascending, and for each its nearest others: index into `ids`, shown score.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Matrix {
    pub ids: Vec<PointId>,
    pub rows: Vec<Vec<(usize, f32)>>,
}
