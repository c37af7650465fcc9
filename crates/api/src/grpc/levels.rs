//! Conversion of queries, prefetches, groups and matrices (docs/protocol.md, "Queries").

use quiver_model::query::{
    ContextPair, Fusion, Group, GroupId, GroupsRequest, IdfCorpus, LookupFrom, Matrix, MatrixRequest, OrderBy,
    OrderValue, QueryLevel, QueryRequest, Ranking, RecommendStrategy, RelevanceFeedback, SearchOptions, StartFrom,
    Target, WithLookup,
};
use quiver_model::{PayloadSelector, Vector};

use super::filter::{filter_of_read, timestamp_from_wire};
use super::formula::formula;
use super::pb;
use super::pb::query::Variant;
use super::point::{required, with_payload_from_wire, with_vectors_from_wire};
use super::shard_key::keys_from_wire;
use super::vector::{example_from_wire, target_from_wire};
use crate::checks::{self, At, Checked, ValidationErrors, each};
use crate::inference::Purpose;
use crate::levels::{self, GROUP_SIZE_DEFAULT, LIMIT_DEFAULT, LevelParts, MATRIX_LIMIT_DEFAULT, MATRIX_SAMPLE_DEFAULT};
use crate::words::{HighlightParams, fuzzy_ranking};

/// The `query` of a level.
fn ranking(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Query) -> Checked<Ranking> {
    match required(errors, at, wire.variant)? {
        Variant::Nearest(nearest) => target_from_wire(errors, at.field("nearest"), nearest).map(Ranking::Nearest),
        Variant::NearestWithMmr(wire) => {
            let at = at.field("nearest_with_mmr");
            let target = input(errors, at.field("nearest"), wire.nearest);
            let mmr = wire.mmr.unwrap_or_default();
            let limit = mmr.candidates_limit.map(u64::from);
            let mmr = levels::mmr(errors, at.field("mmr"), mmr.diversity, limit);
            Ok(Ranking::Mmr { target: target?, mmr: mmr? })
        }
        Variant::Recommend(wire) => {
            let at = at.field("recommend");
            let strategy = strategy(errors, at, wire.strategy);
            let positive = inputs(errors, at.field("positive"), wire.positive);
            let negative = inputs(errors, at.field("negative"), wire.negative);
            levels::recommend(errors, at, positive?, negative?, strategy?)
        }
        Variant::Discover(wire) => {
            let at = at.field("discover");
            let target = input(errors, at.field("target"), wire.target);
            let context = pairs(errors, at.field("context"), wire.context.unwrap_or_default().pairs);
            Ok(Ranking::Discover { target: target?, context: context? })
        }
        Variant::Context(wire) => match pairs(errors, at.field("context"), wire.pairs)? {
            pairs if pairs.is_empty() => errors.invalid(at.field("context"), "context pairs must be non-empty"),
            pairs => Ok(Ranking::Context(pairs)),
        },
        Variant::RelevanceFeedback(wire) => {
            let at = at.field("relevance_feedback");
            let target = input(errors, at.field("target"), wire.target);
            let list = at.field("feedback");
            let feedback = each(wire.feedback, |i, item| {
                Ok((input(errors, list.item(i).field("example"), item.example)?, item.score))
            });
            let strategy = required(errors, at.field("strategy"), wire.strategy.and_then(|wire| wire.variant));
            let pb::feedback_strategy::Variant::Naive(pb::NaiveFeedbackStrategy { a, b, c }) = strategy?;
            let feedback = RelevanceFeedback { target: target?, feedback: feedback?, a, b, c };
            levels::relevance_feedback(errors, at, feedback)
        }
        Variant::OrderBy(wire) => order_by(errors, at.field("order_by"), wire).map(Ranking::OrderBy),
        Variant::Fusion(wire) => match pb::Fusion::try_from(wire) {
            Ok(pb::Fusion::Rrf) => levels::rrf(errors, at.field("fusion"), None, None).map(Ranking::Fusion),
            Ok(pb::Fusion::Dbsf) => Ok(Ranking::Fusion(Fusion::Dbsf)),
            Err(_) => errors.invalid(at.field("fusion"), format!("value {wire} invalid, unknown")),
        },
        Variant::Rrf(wire) => {
            let weights = Some(wire.weights).filter(|weights| !weights.is_empty());
            levels::rrf(errors, at.field("rrf"), wire.k.map(u64::from), weights).map(Ranking::Fusion)
        }
        Variant::Dbsf(wire) => {
            let weights = Some(wire.weights).filter(|weights| !weights.is_empty());
            levels::dbsf(errors, at.field("dbsf"), weights).map(Ranking::Fusion)
        }
        Variant::Sample(wire) => match pb::Sample::try_from(wire) {
            Ok(pb::Sample::Random) => Ok(Ranking::Sample),
            Err(_) => errors.invalid(at.field("sample"), format!("value {wire} invalid, unknown")),
        },
        Variant::Formula(wire) => formula(errors, at.field("formula"), wire).map(Ranking::Formula),
        Variant::Text(wire) => {
            let pb::TextQuery { query, scoring, fuzzy } = wire;
            let (k, b) = match scoring {
                Some(pb::text_query::Scoring::Bm25(bm25)) => (bm25.k, bm25.b),
                None => (None, None),
            };
            levels::text(errors, at.field("text").field("bm25"), query, k, b).map(|text| fuzzy_ranking(text, fuzzy))
        }
    }
}

fn input(errors: &mut ValidationErrors, at: At<'_>, wire: Option<pb::VectorInput>) -> Checked<Target> {
    let wire = required(errors, at, wire)?;
    target_from_wire(errors, at, wire)
}

fn inputs(errors: &mut ValidationErrors, at: At<'_>, wire: Vec<pb::VectorInput>) -> Checked<Vec<Target>> {
    each(wire, |i, input| target_from_wire(errors, at.item(i), input))
}

fn pairs(errors: &mut ValidationErrors, at: At<'_>, wire: Vec<pb::ContextInputPair>) -> Checked<Vec<ContextPair>> {
    each(wire, |i, pair| {
        let at = at.item(i);
        let positive = input(errors, at.field("positive"), pair.positive);
        let negative = input(errors, at.field("negative"), pair.negative);
        Ok(ContextPair { positive: positive?, negative: negative? })
    })
}

fn strategy(errors: &mut ValidationErrors, at: At<'_>, wire: Option<i32>) -> Checked<RecommendStrategy> {
    match wire.map(pb::RecommendStrategy::try_from) {
        None | Some(Ok(pb::RecommendStrategy::AverageVector)) => Ok(RecommendStrategy::AverageVector),
        Some(Ok(pb::RecommendStrategy::BestScore)) => Ok(RecommendStrategy::BestScore),
        Some(Ok(pb::RecommendStrategy::SumScores)) => Ok(RecommendStrategy::SumScores),
        Some(Err(_)) => errors.invalid(at.field("strategy"), "value invalid, unknown"),
    }
}

/// An `order_by`.
pub(super) fn order_by(errors: &mut ValidationErrors, at: At<'_>, wire: pb::OrderBy) -> Checked<OrderBy> {
    use pb::start_from::Value;
    let start_from = match wire.start_from.and_then(|start| start.value) {
        None => None,
        Some(Value::Integer(value)) => Some(StartFrom::Integer(value)),
        Some(Value::Float(value)) => Some(StartFrom::Float(value)),
        Some(Value::Timestamp(value)) => {
            let instant = timestamp_from_wire(errors, at.field("start_from"), value)?;
            Some(StartFrom::Datetime(instant))
        }
        Some(Value::Datetime(text)) => Some(StartFrom::Datetime(checks::datetime(errors, &text)?)),
    };
    let is_descending = match wire.direction.map(pb::Direction::try_from) {
        None | Some(Ok(pb::Direction::Asc)) => false,
        Some(Ok(pb::Direction::Desc)) => true,
        Some(Err(_)) => return errors.invalid(at.field("direction"), "value invalid, unknown"),
    };
    levels::order_by(errors, &wire.key, is_descending, start_from)
}

/// The collection and vector that ids in a query refer to.
fn lookup_from(errors: &mut ValidationErrors, wire: Option<pb::LookupLocation>) -> Checked<Option<LookupFrom>> {
    let Some(wire) = wire else { return Ok(None) };
    let shard_keys = keys_from_wire(errors, At::Root.field("lookup_from"), wire.shard_key_selector)?;
    Ok(Some(LookupFrom { collection: wire.collection_name, vector: wire.vector_name, shard_keys }))
}

/// `params` of a search.
fn options(errors: &mut ValidationErrors, at: At<'_>, wire: Option<pb::SearchParams>) -> Checked<SearchOptions> {
    let Some(wire) = wire else { return Ok(SearchOptions::default()) };
    let ef = checks::hnsw_ef(errors, at.field("hnsw_ef"), wire.hnsw_ef);
    let quantization = wire.quantization.unwrap_or_default();
    let oversampling = levels::oversampling(errors, at.field("quantization"), quantization.oversampling);
    let selectivity = match wire.acorn.and_then(|acorn| acorn.max_selectivity) {
        None => Ok(0.0),
        Some(share) => checks::within(errors, at.field("acorn").field("max_selectivity"), share, 0.0, 1.0),
    };
    let idf = match wire.idf {
        None => Ok(None),
        Some(pb::IdfParams { corpus: None }) => Ok(Some(IdfCorpus::Global)),
        Some(pb::IdfParams { corpus }) => filter_of_read(errors, at.field("idf").field("corpus"), corpus)
            .map(|filter| Some(filter.map_or(IdfCorpus::Global, IdfCorpus::Filter))),
    };
    let max_sparse_dims = levels::max_sparse_dims(errors, at, wire.max_sparse_dims, wire.exact);
    selectivity?;
    Ok(SearchOptions {
        ef: ef?,
        exact: wire.exact.unwrap_or(false),
        indexed_only: wire.indexed_only.unwrap_or(false),
        idf: idf?,
        oversampling: oversampling?,
        ignores_quantization: quantization.ignore.unwrap_or(false),
        rescores: quantization.rescore,
        max_sparse_dims: max_sparse_dims?,
    })
}

/// The fields that queries, prefetches and the old requests share.
struct LevelWire {
    prefetch: Vec<pb::PrefetchQuery>,
    ranking: Checked<Option<Ranking>>,
    using: Option<String>,
    filter: Option<pb::Filter>,
    params: Option<pb::SearchParams>,
    score_threshold: Option<f32>,
    limit: u64,
    lookup_from: Option<pb::LookupLocation>,
}

fn depth(prefetches: &[pb::PrefetchQuery]) -> usize {
    prefetches.iter().map(|one| 1 + depth(&one.prefetch)).max().unwrap_or(0)
}

fn level(errors: &mut ValidationErrors, at: At<'_>, wire: LevelWire) -> Checked<QueryLevel> {
    checks::prefetch_depth(errors, depth(&wire.prefetch))?;
    let at_prefetch = at.field("prefetch");
    let prefetch = each(wire.prefetch, |i, source| {
        let at = at_prefetch.item(i);
        let ranking = source.query.map(|query| ranking(errors, at.field("query"), query)).transpose();
        let wire = LevelWire {
            prefetch: source.prefetch,
            ranking,
            using: source.using,
            filter: source.filter,
            params: source.params,
            score_threshold: source.score_threshold,
            limit: source.limit.unwrap_or(LIMIT_DEFAULT),
            lookup_from: source.lookup_from,
        };
        level(errors, at, wire)
    });
    let lookup_from = lookup_from(errors, wire.lookup_from);
    let filter = filter_of_read(errors, at.field("filter"), wire.filter);
    let options = options(errors, at.field("params"), wire.params);
    let limit = checks::limit(errors, at.field("limit"), wire.limit);
    let parts = LevelParts {
        prefetch: prefetch?,
        ranking: wire.ranking?,
        using: wire.using,
        lookup_from: lookup_from?,
        filter: filter?,
        options: options?,
        score_threshold: wire.score_threshold,
        limit: limit?,
    };
    levels::level(errors, parts)
}

/// The fields that only the topmost level has.
struct OutputWire {
    offset: Option<u64>,
    with_payload: Option<pb::WithPayloadSelector>,
    with_vectors: Option<pb::WithVectorsSelector>,
}

fn request(errors: &mut ValidationErrors, root: Checked<QueryLevel>, wire: OutputWire) -> Checked<QueryRequest> {
    let with_payload = with_payload_from_wire(errors, wire.with_payload, PayloadSelector::None);
    Ok(QueryRequest {
        root: root?,
        offset: checks::count_from_u64(wire.offset.unwrap_or(0)),
        with_payload: with_payload?,
        with_vectors: with_vectors_from_wire(wire.with_vectors),
        with_prefetch_scores: false,
        highlight: None,
    })
}

/// A query.
pub(super) fn query(errors: &mut ValidationErrors, at: At<'_>, wire: pb::QueryPoints) -> Checked<QueryRequest> {
    let ranking = wire.query.map(|query| ranking(errors, at.field("query"), query)).transpose();
    let root = LevelWire {
        prefetch: wire.prefetch,
        ranking,
        using: wire.using,
        filter: wire.filter,
        params: wire.params,
        score_threshold: wire.score_threshold,
        limit: wire.limit.unwrap_or(LIMIT_DEFAULT),
        lookup_from: wire.lookup_from,
    };
    let root = level(errors, at, root);
    let output = OutputWire { offset: wire.offset, with_payload: wire.with_payload, with_vectors: wire.with_vectors };
    let selected = wire.with_prefetch_scores.and_then(|selector| selector.selector_options);
    let with_prefetch_scores = selected == Some(pb::with_prefetch_scores_selector::SelectorOptions::Enable(true));
    let convert =
        |pb::HighlightParams { field, text, max_chars }| HighlightParams { field, text, max_chars }.convert(errors, at);
    let highlight = wire.highlight.map(convert).transpose()?;
    Ok(QueryRequest { with_prefetch_scores, highlight, ..request(errors, root, output)? })
}

/// `Search`.
pub(super) fn search(errors: &mut ValidationErrors, at: At<'_>, wire: pb::SearchPoints) -> Checked<QueryRequest> {
    let vector = flat_vector(errors, at, wire.vector, wire.sparse_indices);
    let root = LevelWire {
        prefetch: Vec::new(),
        ranking: vector.map(|vector| Some(Ranking::Nearest(Target::Vector(vector)))),
        using: wire.vector_name,
        filter: wire.filter,
        params: wire.params,
        score_threshold: wire.score_threshold,
        limit: wire.limit,
        lookup_from: None,
    };
    let root = level(errors, at, root);
    let output = OutputWire { offset: wire.offset, with_payload: wire.with_payload, with_vectors: wire.with_vectors };
    request(errors, root, output)
}

fn flat_vector(
    errors: &mut ValidationErrors,
    at: At<'_>,
    values: Vec<f32>,
    indices: Option<pb::SparseIndices>,
) -> Checked<Vector> {
    match indices {
        Some(indices) => checks::sparse(errors, at, indices.data, values),
        None => checks::dense(errors, at.field("vector"), values, Purpose::Search),
    }
}

/// The examples of `Recommend`: ids, then vectors.
fn examples(
    errors: &mut ValidationErrors,
    at: At<'_>,
    ids: Vec<pb::PointId>,
    vectors: Vec<pb::Vector>,
) -> Checked<Vec<Target>> {
    let ids = each(ids, |_, id| super::point::id_from_wire(errors, Some(id)).map(Target::Point));
    let vectors = each(vectors, |i, vector| example_from_wire(errors, at.item(i), vector));
    Ok(ids?.into_iter().chain(vectors?).collect())
}

/// `Recommend`.
pub(super) fn recommend(errors: &mut ValidationErrors, at: At<'_>, wire: pb::RecommendPoints) -> Checked<QueryRequest> {
    let strategy = strategy(errors, at, wire.strategy);
    let positive = examples(errors, at.field("positive_vectors"), wire.positive, wire.positive_vectors);
    let negative = examples(errors, at.field("negative_vectors"), wire.negative, wire.negative_vectors);
    let ranking = match (positive, negative, strategy) {
        (Ok(positive), Ok(negative), Ok(strategy)) => {
            levels::old_recommend(errors, positive, negative, strategy).map(Some)
        }
        (Err(invalid), _, _) | (_, Err(invalid), _) | (_, _, Err(invalid)) => Err(invalid),
    };
    let root = LevelWire {
        prefetch: Vec::new(),
        ranking,
        using: wire.using,
        filter: wire.filter,
        params: wire.params,
        score_threshold: wire.score_threshold,
        limit: wire.limit,
        lookup_from: wire.lookup_from,
    };
    let root = level(errors, at, root);
    let output = OutputWire { offset: wire.offset, with_payload: wire.with_payload, with_vectors: wire.with_vectors };
    request(errors, root, output)
}

/// `Discover`. Without a target it is a context query.
pub(super) fn discover(errors: &mut ValidationErrors, at: At<'_>, wire: pb::DiscoverPoints) -> Checked<QueryRequest> {
    let target = match wire.target.and_then(|target| target.target) {
        Some(pb::target_vector::Target::Single(example)) => {
            vector_example(errors, at.field("target"), Some(example)).map(Some)
        }
        None => Ok(None),
    };
    let at_context = at.field("context");
    let context = each(wire.context, |i, pair| {
        let at = at_context.item(i);
        let positive = vector_example(errors, at.field("positive"), pair.positive);
        let negative = vector_example(errors, at.field("negative"), pair.negative);
        Ok(ContextPair { positive: positive?, negative: negative? })
    });
    let ranking = match (target, context) {
        (Ok(Some(target)), Ok(context)) => Ok(Some(Ranking::Discover { target, context })),
        (Ok(None), Ok(context)) if !context.is_empty() => Ok(Some(Ranking::Context(context))),
        (Ok(None), Ok(_)) => errors.invalid(at.field("target"), "target or context must be specified"),
        (Err(invalid), _) | (_, Err(invalid)) => Err(invalid),
    };
    let root = LevelWire {
        prefetch: Vec::new(),
        ranking,
        using: wire.using,
        filter: wire.filter,
        params: wire.params,
        score_threshold: None,
        limit: wire.limit,
        lookup_from: wire.lookup_from,
    };
    let root = level(errors, at, root);
    let output = OutputWire { offset: wire.offset, with_payload: wire.with_payload, with_vectors: wire.with_vectors };
    request(errors, root, output)
}

fn vector_example(errors: &mut ValidationErrors, at: At<'_>, wire: Option<pb::VectorExample>) -> Checked<Target> {
    match required(errors, at, wire.and_then(|wire| wire.example))? {
        pb::vector_example::Example::Id(id) => super::point::id_from_wire(errors, Some(id)).map(Target::Point),
        pb::vector_example::Example::Vector(vector) => example_from_wire(errors, at, vector),
    }
}

/// How hits are grouped.
pub(super) struct GroupingWire {
    pub(super) group_by: String,
    pub(super) group_size: u64,
    pub(super) with_lookup: Option<pb::WithLookup>,
}

/// `query`, with its hits in groups.
pub(super) fn grouped(
    errors: &mut ValidationErrors,
    at: At<'_>,
    query: Checked<QueryRequest>,
    wire: GroupingWire,
) -> Checked<GroupsRequest> {
    let group_by = checks::path(errors, &wire.group_by);
    let group_size = checks::limit(errors, at.field("group_size"), wire.group_size);
    let with_lookup = wire.with_lookup.map(|wire| with_lookup(errors, wire)).transpose();
    let query = query?;
    Ok(GroupsRequest {
        root: query.root,
        group_by: group_by?,
        group_size: group_size?,
        with_payload: query.with_payload,
        with_vectors: query.with_vectors,
        with_lookup: with_lookup?,
    })
}

fn with_lookup(errors: &mut ValidationErrors, wire: pb::WithLookup) -> Checked<WithLookup> {
    let with_payload = with_payload_from_wire(errors, wire.with_payload, PayloadSelector::All);
    let with_vectors = with_vectors_from_wire(wire.with_vectors);
    Ok(WithLookup { collection: wire.collection, with_payload: with_payload?, with_vectors })
}

/// `QueryGroups`.
pub(super) fn query_groups(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::QueryPointGroups,
) -> Checked<GroupsRequest> {
    let grouping = GroupingWire {
        group_by: wire.group_by,
        group_size: wire.group_size.unwrap_or(GROUP_SIZE_DEFAULT),
        with_lookup: wire.with_lookup,
    };
    let inner = pb::QueryPoints {
        prefetch: wire.prefetch,
        query: wire.query,
        using: wire.using,
        filter: wire.filter,
        params: wire.params,
        score_threshold: wire.score_threshold,
        limit: wire.limit,
        with_vectors: wire.with_vectors,
        with_payload: wire.with_payload,
        lookup_from: wire.lookup_from,
        ..Default::default()
    };
    let inner = query(errors, at, inner);
    grouped(errors, at, inner, grouping)
}

/// `SearchGroups`.
pub(super) fn search_groups(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::SearchPointGroups,
) -> Checked<GroupsRequest> {
    let grouping =
        GroupingWire { group_by: wire.group_by, group_size: u64::from(wire.group_size), with_lookup: wire.with_lookup };
    let inner = pb::SearchPoints {
        vector: wire.vector,
        filter: wire.filter,
        limit: u64::from(wire.limit),
        with_payload: wire.with_payload,
        params: wire.params,
        score_threshold: wire.score_threshold,
        vector_name: wire.vector_name,
        with_vectors: wire.with_vectors,
        sparse_indices: wire.sparse_indices,
        ..Default::default()
    };
    let inner = search(errors, at, inner);
    grouped(errors, at, inner, grouping)
}

/// `RecommendGroups`.
pub(super) fn recommend_groups(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::RecommendPointGroups,
) -> Checked<GroupsRequest> {
    let grouping =
        GroupingWire { group_by: wire.group_by, group_size: u64::from(wire.group_size), with_lookup: wire.with_lookup };
    let inner = pb::RecommendPoints {
        positive: wire.positive,
        negative: wire.negative,
        filter: wire.filter,
        limit: u64::from(wire.limit),
        with_payload: wire.with_payload,
        params: wire.params,
        score_threshold: wire.score_threshold,
        using: wire.using,
        with_vectors: wire.with_vectors,
        lookup_from: wire.lookup_from,
        strategy: wire.strategy,
        positive_vectors: wire.positive_vectors,
        negative_vectors: wire.negative_vectors,
        ..Default::default()
    };
    let inner = recommend(errors, at, inner);
    grouped(errors, at, inner, grouping)
}

/// A distance matrix.
pub(super) fn matrix(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::SearchMatrixPoints,
) -> Checked<MatrixRequest> {
    let sample = checks::at_least(errors, at.field("sample"), wire.sample.unwrap_or(MATRIX_SAMPLE_DEFAULT), 2);
    let limit = checks::limit(errors, at.field("limit"), wire.limit.unwrap_or(MATRIX_LIMIT_DEFAULT));
    let filter = filter_of_read(errors, at.field("filter"), wire.filter);
    Ok(MatrixRequest {
        sample: checks::count_from_u64(sample?),
        limit: limit?,
        filter: filter?,
        using: wire.using.unwrap_or_default(),
    })
}

/// The groups of a response.
pub(super) fn wire_from_groups(groups: Vec<Group>) -> pb::GroupsResult {
    let groups = groups.into_iter().map(|Group { id, hits, lookup }| {
        use pb::group_id::Kind;
        let kind = match id {
            GroupId::Unsigned(value) => Kind::UnsignedValue(value),
            GroupId::Negative(value) => Kind::IntegerValue(value),
            GroupId::Text(text) => Kind::StringValue(text),
        };
        pb::PointGroup {
            id: Some(pb::GroupId { kind: Some(kind) }),
            hits: hits.into_iter().map(super::point::wire_from_hit).collect(),
            lookup: lookup.map(super::point::wire_from_record),
        }
    });
    pb::GroupsResult { groups: groups.collect() }
}

/// The value that a point was ordered by.
pub(super) fn wire_from_order_value(value: OrderValue) -> pb::OrderValue {
    use pb::order_value::Variant as V;
    let variant = match value {
        OrderValue::Integer(value) => V::Int(value),
        OrderValue::Float(value) => V::Float(value),
    };
    pb::OrderValue { variant: Some(variant) }
}

/// A matrix as pairs.
pub(super) fn wire_from_matrix_pairs(matrix: &Matrix) -> pb::SearchMatrixPairs {
    let id = |offset: usize| matrix.ids.get(offset).map(|id| super::point::wire_from_id(id.clone()));
    let pairs = matrix.rows.iter().enumerate().flat_map(|(row, cells)| {
        cells.iter().map(move |(column, score)| pb::SearchMatrixPair { a: id(row), b: id(*column), score: *score })
    });
    pb::SearchMatrixPairs { pairs: pairs.collect() }
}

/// A matrix as offsets into a list of ids.
pub(super) fn wire_from_matrix_offsets(matrix: &Matrix) -> pb::SearchMatrixOffsets {
    let mut offsets = pb::SearchMatrixOffsets::default();
    for (row, cells) in matrix.rows.iter().enumerate() {
        for (column, score) in cells {
            offsets.offsets_row.push(row as u64);
            offsets.offsets_col.push(*column as u64);
            offsets.scores.push(*score);
        }
    }
    offsets.ids = matrix.ids.iter().map(|id| super::point::wire_from_id(id.clone())).collect();
    offsets
}
