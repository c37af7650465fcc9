//! Conversion of all reads (docs/protocol.md, "Reads").

use quiver_model::collection::ShardKeySelector;
use quiver_model::query::{FacetRequest, GroupsRequest, MatrixRequest, ScrollRequest};
use quiver_model::{PayloadSelector, PointId, QueryRequest, VectorSelector};
use quiver_service::{CountRequest, ReadOptions, Scope};

use super::call::Times;
use super::filter::filter_of_read;
use super::point::{
    consistency_from_wire, id_from_wire, ids_from_wire, with_payload_from_wire, with_vectors_from_wire,
};
use super::shard_key::keys_from_wire;
use super::{levels, pb};
use crate::checks::{self, At, Checked, ValidationErrors, each};
use crate::levels::LIMIT_DEFAULT;
use crate::status::ApiError;
use crate::{counts, field_index};

/// A read with its options.
#[derive(Debug)]
pub(super) struct Read<T> {
    pub(super) scope: Scope,
    pub(super) request: T,
    pub(super) options: ReadOptions,
}

/// A read of points by id.
#[derive(Debug)]
pub(super) struct Get {
    pub(super) ids: Vec<PointId>,
    pub(super) with_payload: PayloadSelector,
    pub(super) with_vectors: VectorSelector,
}

/// The fields that every read has.
struct ReadParts {
    collection: String,
    consistency: Option<pb::ReadConsistency>,
    timeout: Option<u64>,
    times: Times,
}

/// The shard keys of a request.
type Keys = Option<ShardKeySelector>;

impl ReadParts {
    fn read<T>(self, errors: &mut ValidationErrors, keys: Checked<Keys>, request: Checked<T>) -> Checked<Read<T>> {
        let options = self.options(errors);
        Ok(Read { scope: Scope::keyed(self.collection, keys?), request: request?, options: options? })
    }

    fn read_batch<T>(self, errors: &mut ValidationErrors, keyed: Checked<Vec<(Keys, T)>>) -> Checked<Read<Vec<T>>> {
        let options = self.options(errors);
        let (keys, request) = keyed?.into_iter().unzip();
        Ok(Read { scope: Scope::each(self.collection, keys), request, options: options? })
    }

    fn options(&self, errors: &mut ValidationErrors) -> Checked<ReadOptions> {
        let consistency = consistency_from_wire(errors, self.consistency);
        let deadline = checks::deadline(errors, At::Root.field("timeout"), self.times.started, self.timeout);
        Ok(ReadOptions {
            consistency: consistency?,
            deadline: deadline?.or(self.times.default_deadline),
            timeout_s: self.timeout,
        })
    }
}

/// Takes the fields that every read has out of a message.
macro_rules! read_parts {
    ($wire:ident, $times:ident) => {
        ReadParts {
            collection: std::mem::take(&mut $wire.collection_name),
            consistency: $wire.read_consistency.take(),
            timeout: $wire.timeout.take(),
            times: $times,
        }
    };
}

/// A read whose message is converted by `levels`.
macro_rules! level_read {
    ($name:ident, $wire:ty, $request:ty) => {
        pub(super) fn $name(errors: &mut ValidationErrors, mut wire: $wire, times: Times) -> Checked<Read<$request>> {
            let parts = read_parts!(wire, times);
            let keys = keys_from_wire(errors, At::Root, wire.shard_key_selector.take());
            let request = levels::$name(errors, At::Root, wire);
            parts.read(errors, keys, request)
        }
    };
}

level_read!(query, pb::QueryPoints, QueryRequest);
level_read!(search, pb::SearchPoints, QueryRequest);
level_read!(recommend, pb::RecommendPoints, QueryRequest);
level_read!(discover, pb::DiscoverPoints, QueryRequest);
level_read!(query_groups, pb::QueryPointGroups, GroupsRequest);
level_read!(search_groups, pb::SearchPointGroups, GroupsRequest);
level_read!(recommend_groups, pb::RecommendPointGroups, GroupsRequest);
level_read!(matrix, pb::SearchMatrixPoints, MatrixRequest);

/// A batch of queries, which are in the field `list`. The consistency and the timeout are those of the batch, not of its queries.
macro_rules! level_read_batch {
    ($name:ident, $wire:ty, $list:ident, $convert:ident) => {
        pub(super) fn $name(
            errors: &mut ValidationErrors,
            mut wire: $wire,
            times: Times,
        ) -> Checked<Read<Vec<QueryRequest>>> {
            let at = At::Root.field(stringify!($list));
            let requests = each(wire.$list, |i, mut entry| {
                same_collection(errors, at.item(i), &wire.collection_name, &entry.collection_name)?;
                let keys = keys_from_wire(errors, at.item(i), entry.shard_key_selector.take());
                let request = levels::$convert(errors, at.item(i), entry);
                Ok((keys?, request?))
            });
            read_parts!(wire, times).read_batch(errors, requests)
        }
    };
}

level_read_batch!(query_batch, pb::QueryBatchPoints, query_points, query);
level_read_batch!(search_batch, pb::SearchBatchPoints, search_points, search);
level_read_batch!(recommend_batch, pb::RecommendBatchPoints, recommend_points, recommend);
level_read_batch!(discover_batch, pb::DiscoverBatchPoints, discover_points, discover);

pub(super) fn scroll(
    errors: &mut ValidationErrors,
    mut wire: pb::ScrollPoints,
    times: Times,
) -> Checked<Read<ScrollRequest>> {
    let keys = keys_from_wire(errors, At::Root, wire.shard_key_selector.take());
    let no_offset = field_index::no_offset_with_order(errors, wire.offset.is_some(), wire.order_by.is_some());
    let order_by = wire.order_by.map(|order| levels::order_by(errors, At::Root.field("order_by"), order)).transpose();
    let offset = wire.offset.map(|id| id_from_wire(errors, Some(id))).transpose();
    let limit = checks::limit(errors, At::Root.field("limit"), wire.limit.map_or(LIMIT_DEFAULT, u64::from));
    let filter = filter_of_read(errors, At::Root.field("filter"), wire.filter);
    let with_payload = with_payload_from_wire(errors, wire.with_payload, PayloadSelector::All);
    let with_vectors = with_vectors_from_wire(wire.with_vectors);
    let request = no_offset.and_then(|()| {
        Ok(ScrollRequest {
            offset: offset?,
            limit: limit?,
            filter: filter?,
            order_by: order_by?,
            with_payload: with_payload?,
            with_vectors,
        })
    });
    read_parts!(wire, times).read(errors, keys, request)
}

/// `exact` is ignored: counts are always exact.
pub(super) fn count(
    errors: &mut ValidationErrors,
    mut wire: pb::CountPoints,
    times: Times,
) -> Checked<Read<CountRequest>> {
    let keys = keys_from_wire(errors, At::Root, wire.shard_key_selector.take());
    let filter = filter_of_read(errors, At::Root.field("filter"), wire.filter);
    let distinct = wire.distinct.map(|key| checks::path(errors, &key)).transpose();
    let stats = wire.stats.map(|stats| counts::stats(errors, At::Root.field("stats"), &stats.key, stats.interval));
    let request = filter.and_then(|filter| Ok(CountRequest { filter, distinct: distinct?, stats: stats.transpose()? }));
    read_parts!(wire, times).read(errors, keys, request)
}

/// `exact` is ignored: counts are always exact.
pub(super) fn facet(
    errors: &mut ValidationErrors,
    mut wire: pb::FacetCounts,
    times: Times,
) -> Checked<Read<FacetRequest>> {
    let keys = keys_from_wire(errors, At::Root, wire.shard_key_selector.take());
    let key = checks::path(errors, &wire.key);
    let limit = checks::limit(errors, At::Root.field("limit"), wire.limit.unwrap_or(LIMIT_DEFAULT));
    let filter = filter_of_read(errors, At::Root.field("filter"), wire.filter);
    let request = key.and_then(|key| Ok(FacetRequest { key, limit: limit?, filter: filter? }));
    read_parts!(wire, times).read(errors, keys, request)
}

pub(super) fn get(errors: &mut ValidationErrors, mut wire: pb::GetPoints, times: Times) -> Checked<Read<Get>> {
    let keys = keys_from_wire(errors, At::Root, wire.shard_key_selector.take());
    let ids = ids_from_wire(errors, wire.ids);
    let with_payload = with_payload_from_wire(errors, wire.with_payload, PayloadSelector::None);
    let with_vectors = with_vectors_from_wire(wire.with_vectors);
    let request = ids.and_then(|ids| Ok(Get { ids, with_payload: with_payload?, with_vectors }));
    read_parts!(wire, times).read(errors, keys, request)
}

/// An entry of a batch may repeat the name of the batch's collection, but not name another one.
fn same_collection(errors: &mut ValidationErrors, at: At<'_>, batch: &str, entry: &str) -> Checked<()> {
    if entry.is_empty() || entry == batch {
        return Ok(());
    }
    errors.add(ApiError::bad_request(format_args!("`{at}` names collection `{entry}`, but its batch names `{batch}`")))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quiver_model::formula::{Expression, Formula, Variable};
    use quiver_model::query::{
        ContextPair, Direction, Fusion, LookupFrom, Mmr, OrderBy, QueryLevel, Ranking, RecommendStrategy,
        RelevanceFeedback, SearchOptions, Target,
    };
    use quiver_model::{Filter, Vector};
    use quiver_service::Consistency;

    use super::*;
    use crate::grpc::call::times;
    use crate::grpc::pb::point_id::PointIdOptions;
    use crate::grpc::pb::query::Variant;
    use crate::grpc::pb::vector_input;
    use crate::grpc::status::run;

    fn read(wire: pb::QueryPoints) -> Result<QueryRequest, String> {
        run(|errors| query(errors, wire, times())).map(|read| read.request)
    }

    fn variant(variant: Variant) -> Option<pb::Query> {
        Some(pb::Query { variant: Some(variant) })
    }

    fn nearest(data: &[f32]) -> Option<pb::Query> {
        let dense = vector_input::Variant::Dense(pb::DenseVector { data: data.to_vec() });
        variant(Variant::Nearest(pb::VectorInput { variant: Some(dense) }))
    }

    fn near(values: &[f32]) -> Ranking {
        Ranking::Nearest(Target::Vector(Vector::Dense(values.to_vec())))
    }

    fn plain(ranking: Ranking) -> QueryRequest {
        QueryRequest {
            root: QueryLevel::new(ranking, 10),
            offset: 0,
            with_payload: PayloadSelector::None,
            with_vectors: VectorSelector::None,
            with_prefetch_scores: false,
            highlight: None,
        }
    }

    #[test]
    fn a_query_has_defaults() {
        assert_eq!(read(pb::QueryPoints::default()), Ok(plain(Ranking::ById)));
        assert_eq!(read(pb::QueryPoints { query: nearest(&[1.0]), ..Default::default() }), Ok(plain(near(&[1.0]))));
    }

    #[test]
    fn every_field_of_a_query_is_read() {
        let id = pb::PointId { point_id_options: Some(PointIdOptions::Num(3)) };
        let target = pb::VectorInput { variant: Some(vector_input::Variant::Id(id)) };
        let params =
            pb::SearchParams { hnsw_ef: Some(64), exact: Some(true), indexed_only: Some(true), ..Default::default() };
        let payload = pb::with_payload_selector::SelectorOptions::Enable(true);
        let vectors = pb::with_vectors_selector::SelectorOptions::Enable(true);
        let wire = pb::QueryPoints {
            query: variant(Variant::Nearest(target)),
            using: Some("v".to_owned()),
            filter: Some(pb::Filter::default()),
            params: Some(params),
            score_threshold: Some(0.5),
            limit: Some(u64::MAX),
            offset: Some(u64::MAX),
            with_payload: Some(pb::WithPayloadSelector { selector_options: Some(payload) }),
            with_vectors: Some(pb::WithVectorsSelector { selector_options: Some(vectors) }),
            lookup_from: Some(pb::LookupLocation {
                collection_name: "other".to_owned(),
                vector_name: Some("w".to_owned()),
                shard_key_selector: None,
            }),
            ..Default::default()
        };
        let lookup_from =
            Some(LookupFrom { collection: "other".to_owned(), vector: Some("w".to_owned()), shard_keys: None });
        let root = QueryLevel {
            using: "v".to_owned(),
            lookup_from,
            filter: Some(Filter::default()),
            options: SearchOptions { ef: Some(64), exact: true, indexed_only: true, ..SearchOptions::default() },
            score_threshold: Some(0.5),
            ..QueryLevel::new(Ranking::Nearest(Target::Point(PointId::Num(3))), usize::MAX)
        };
        let want = QueryRequest {
            root,
            offset: usize::MAX,
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::All,
            with_prefetch_scores: false,
            highlight: None,
        };
        assert_eq!(read(wire), Ok(want));
    }

    #[test]
    fn invalid_queries_are_refused() {
        let invalid = |text: &str| Err(format!("Validation error in body: [{text}]"));
        let wire = pb::QueryPoints { limit: Some(0), ..Default::default() };
        assert_eq!(read(wire), invalid("limit: value 0 invalid, must be 1 or larger"));
        let params = Some(pb::SearchParams { hnsw_ef: Some(0), ..Default::default() });
        let wire = pb::QueryPoints { params, limit: Some(0), ..Default::default() };
        let both = "params.hnsw_ef: value 0 invalid, must be 1 or larger; limit: value 0 invalid, must be 1 or larger";
        assert_eq!(read(wire), invalid(both));
        let wire = pb::QueryPoints { query: Some(pb::Query { variant: None }), ..Default::default() };
        assert_eq!(read(wire), Err("Wrong input: `query` is required".to_owned()));
        let deep = |depth| {
            (1..depth).fold(pb::PrefetchQuery::default(), |inner, _| pb::PrefetchQuery {
                prefetch: vec![inner],
                query: nearest(&[1.0]),
                ..Default::default()
            })
        };
        let nested =
            |depth| pb::QueryPoints { prefetch: vec![deep(depth)], query: nearest(&[1.0]), ..Default::default() };
        assert_eq!(crate::levels::depth_of(&read(nested(64)).unwrap().root.prefetch), 64);
        assert_eq!(read(nested(65)), Err("Bad request: prefetches depth 65 exceeds max depth 64".to_owned()));
    }

    #[test]
    fn every_kind_of_query_is_read() {
        let id = |num| pb::VectorInput {
            variant: Some(vector_input::Variant::Id(pb::PointId { point_id_options: Some(PointIdOptions::Num(num)) })),
        };
        let point = |num| Target::Point(PointId::Num(num));
        let prefetch = || vec![pb::PrefetchQuery { query: nearest(&[2.0]), limit: Some(7), ..Default::default() }];
        let ranking = |variant: Variant| {
            let wire = pb::QueryPoints {
                query: Some(pb::Query { variant: Some(variant) }),
                prefetch: prefetch(),
                using: None,
                ..Default::default()
            };
            let root = read(wire).unwrap().root;
            let want = QueryLevel::new(near(&[2.0]), 7);
            assert_eq!(root.prefetch, [want]);
            root.ranking
        };
        let mmr = pb::NearestInputWithMmr {
            nearest: Some(id(1)),
            mmr: Some(pb::Mmr { diversity: Some(0.25), candidates_limit: Some(50) }),
        };
        let want = Ranking::Mmr { target: point(1), mmr: Mmr { diversity: 0.25, candidates_limit: Some(50) } };
        assert_eq!(ranking(Variant::NearestWithMmr(mmr)), want);
        let recommend = pb::RecommendInput {
            positive: vec![id(1)],
            negative: vec![id(2)],
            strategy: Some(pb::RecommendStrategy::SumScores as i32),
        };
        let want = Ranking::Recommend {
            positive: vec![point(1)],
            negative: vec![point(2)],
            strategy: RecommendStrategy::SumScores,
        };
        assert_eq!(ranking(Variant::Recommend(recommend)), want);
        let pair = || pb::ContextInputPair { positive: Some(id(3)), negative: Some(id(4)) };
        let pairs = || vec![ContextPair { positive: point(3), negative: point(4) }];
        let discover =
            pb::DiscoverInput { target: Some(id(1)), context: Some(pb::ContextInput { pairs: vec![pair()] }) };
        assert_eq!(ranking(Variant::Discover(discover)), Ranking::Discover { target: point(1), context: pairs() });
        assert_eq!(ranking(Variant::Context(pb::ContextInput { pairs: vec![pair()] })), Ranking::Context(pairs()));
        assert_eq!(ranking(Variant::Fusion(pb::Fusion::Dbsf as i32)), Ranking::Fusion(Fusion::Dbsf));
        let rrf = pb::Rrf { k: Some(9), weights: vec![0.5] };
        let want = Fusion::Rrf { k: 9, weights: Some(vec![0.5]) };
        assert_eq!(ranking(Variant::Rrf(rrf)), Ranking::Fusion(want));
        assert_eq!(ranking(Variant::Sample(0)), Ranking::Sample);
        let score = pb::Expression { variant: Some(pb::expression::Variant::Variable("$score".to_owned())) };
        let negative = pb::Expression { variant: Some(pb::expression::Variant::Neg(Box::new(score))) };
        let formula = pb::Formula { expression: Some(negative), ..Default::default() };
        let want = Expression::Neg(Box::new(Expression::Variable(Variable::Score(0))));
        let want = Formula { expression: want, defaults: vec![] };
        assert_eq!(ranking(Variant::Formula(formula)), Ranking::Formula(want));
        let order = pb::OrderBy { key: "a".to_owned(), direction: Some(pb::Direction::Desc as i32), start_from: None };
        let want = OrderBy { key: "a".parse().unwrap(), direction: Direction::Desc, start_from: None };
        assert_eq!(ranking(Variant::OrderBy(order)), Ranking::OrderBy(want));
        let feedback = pb::RelevanceFeedbackInput {
            target: Some(id(1)),
            feedback: vec![pb::FeedbackItem { example: Some(id(2)), score: 0.5 }],
            strategy: Some(pb::FeedbackStrategy {
                variant: Some(pb::feedback_strategy::Variant::Naive(pb::NaiveFeedbackStrategy {
                    a: 1.0,
                    b: 2.0,
                    c: 3.0,
                })),
            }),
        };
        let want = RelevanceFeedback { target: point(1), feedback: vec![(point(2), 0.5)], a: 1.0, b: 2.0, c: 3.0 };
        assert_eq!(ranking(Variant::RelevanceFeedback(feedback)), Ranking::RelevanceFeedback(want));
    }

    #[test]
    fn the_old_search_is_read_as_a_query() {
        let read = |wire| run(|errors| search(errors, wire, times())).map(|read| read.request);
        let wire = pb::SearchPoints {
            vector: vec![1.0],
            vector_name: Some("v".to_owned()),
            limit: 3,
            offset: Some(2),
            score_threshold: Some(0.0),
            filter: Some(pb::Filter::default()),
            ..Default::default()
        };
        let target = Target::Vector(Vector::Dense(vec![1.0]));
        let root = QueryLevel {
            using: "v".to_owned(),
            score_threshold: Some(0.0),
            filter: Some(Filter::default()),
            ..QueryLevel::new(Ranking::Nearest(target), 3)
        };
        let want = QueryRequest { root, offset: 2, ..plain(Ranking::ById) };
        assert_eq!(read(wire), Ok(want));
        let want = "Validation error in body: [limit: value 0 invalid, must be 1 or larger]";
        assert_eq!(read(pb::SearchPoints::default()), Err(want.to_owned()));
    }

    #[test]
    fn errors_of_all_queries_of_a_batch_are_reported_together() {
        let entry = |name: &str, limit| pb::QueryPoints {
            collection_name: name.to_owned(),
            limit: Some(limit),
            ..Default::default()
        };
        let read = |query_points| {
            let wire = pb::QueryBatchPoints { collection_name: "c".to_owned(), query_points, ..Default::default() };
            run(|errors| query_batch(errors, wire, times())).map(|read| read.request)
        };
        assert_eq!(read(vec![]), Ok(vec![]));
        let limits =
            read(vec![entry("c", 1), entry("", 2)]).unwrap().iter().map(|query| query.root.limit).collect::<Vec<_>>();
        assert_eq!(limits, [1, 2]);
        let want = "Validation error in body: [query_points[0].limit: value 0 invalid, must be 1 or larger; \
                    query_points[2].limit: value 0 invalid, must be 1 or larger]";
        assert_eq!(read(vec![entry("c", 0), entry("c", 1), entry("c", 0)]), Err(want.to_owned()));
        let want = "Bad request: `query_points[1]` names collection `d`, but its batch names `c`";
        assert_eq!(read(vec![entry("c", 1), entry("d", 1)]), Err(want.to_owned()));
    }

    #[test]
    fn a_scroll_shows_payloads_by_default_and_a_get_does_not() {
        let id = |num| pb::PointId { point_id_options: Some(PointIdOptions::Num(num)) };
        let read = run(|errors| scroll(errors, pb::ScrollPoints::default(), times())).unwrap().request;
        let want = ScrollRequest {
            offset: None,
            limit: 10,
            filter: None,
            order_by: None,
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::None,
        };
        assert_eq!(read, want);
        let wire = pb::ScrollPoints { offset: Some(id(4)), limit: Some(u32::MAX), ..Default::default() };
        let read = run(|errors| scroll(errors, wire, times())).unwrap().request;
        assert_eq!((read.offset, read.limit), (Some(PointId::Num(4)), u32::MAX as usize));
        let wire = pb::ScrollPoints { limit: Some(0), ..Default::default() };
        assert_eq!(
            run(|errors| scroll(errors, wire, times())).unwrap_err(),
            "Validation error in body: [limit: value 0 invalid, must be 1 or larger]"
        );
        let wire = pb::GetPoints { ids: vec![id(2), id(1)], ..Default::default() };
        let read = run(|errors| get(errors, wire, times())).unwrap().request;
        assert_eq!(read.ids, [PointId::Num(2), PointId::Num(1)]);
        assert_eq!((read.with_payload, read.with_vectors), (PayloadSelector::None, VectorSelector::None));
    }

    #[test]
    fn a_read_without_a_timeout_has_the_servers() {
        let times = times();
        let read = |timeout, factor| {
            let value = Some(pb::read_consistency::Value::Factor(factor));
            let read_consistency = Some(pb::ReadConsistency { value });
            let wire = pb::CountPoints { timeout, read_consistency, ..Default::default() };
            run(|errors| count(errors, wire, times)).map(|read| (read.options.deadline, read.options.consistency))
        };
        assert_eq!(read(None, 1), Ok((times.default_deadline, Consistency::Any)));
        let deadline = times.started + Duration::from_secs(100);
        assert_eq!(read(Some(100), 1), Ok((Some(deadline), Consistency::Any)));
        let want = "Validation error in body: [read_consistency.factor: value 0 invalid, must be 1 or larger; \
                    timeout: value 0 invalid, must be 1 or larger]";
        assert_eq!(read(Some(0), 0), Err(want.to_owned()));
    }
}
