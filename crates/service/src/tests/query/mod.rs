//! Tests of queries on a real folder. The answers must not depend on the number of shards.

mod changes;
mod groups;
mod levels;
mod random;
mod scores;
mod shard_keys;
mod sparse;

use std::collections::BTreeMap;

use quiver_cluster::shard_of;
use quiver_model::collection::{Modifier, SparseVectorParams};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, IntegerParams, PlacementParams, TextParams};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::query::{OrderValue, QueryLevel, QueryRequest, Ranking, Target};
use quiver_model::vector::normalize;
use quiver_model::write::UpsertMode;
use quiver_model::{
    CollectionConfig, CollectionName, Condition, Filter, Metric, MultiVector, Payload, PayloadSelector, Point, PointId,
    PointOp, ScoredPoint, SparseVector, Vector, VectorParams, VectorSelector, VectorsConfig,
};
use quiver_shard::encode_command;
use serde_json::{Value, json};

use super::cluster::open as open_member;
use super::{READ, num, shown};
use crate::{EngineError, Service, ServiceSettings};

/// This many shards are spread over two nodes.
const ON_TWO_NODES: u32 = 4;
const SHARD_NUMBERS: [u32; 3] = [1, 3, ON_TWO_NODES];

/// A service with a collection `c`.
struct Fixture {
    service: Service,
    _other: Option<Service>,
    _folders: [tempfile::TempDir; 2],
}

impl Fixture {
    /// `c` holds `points`.
    async fn new(shard_number: u32, points: Vec<Point>) -> Fixture {
        let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let (service, other) = match shard_number {
            ON_TWO_NODES => {
                let (first, address) = open_member(&folders[0], None, None).await;
                let (second, _) = open_member(&folders[1], None, Some(&address)).await;
                (second, Some(first))
            }
            _ => (Service::open(ServiceSettings::small(folders[0].path())).await.unwrap(), None),
        };
        let fixture = Fixture { service, _other: other, _folders: folders };
        fixture.create("c", shard_number).await;
        fixture.put("c", points).await;
        fixture
    }

    /// Vectors have dimension 2: `""` and `d` with dot product, `e`, `man` and `cos` with the other metrics, and the
    /// multivector `m` with dot product. `s` is sparse, and `idf` too, with the modifier. Field `n` has an integer index,
    /// `at` a datetime index, and `text` a text index with scoring.
    async fn create(&self, name: &str, shard_number: u32) {
        let dense = [("", Metric::Dot), ("d", Metric::Dot), ("e", Metric::Euclid), ("cos", Metric::Cosine)];
        let mut by_name: BTreeMap<String, VectorParams> =
            dense.into_iter().map(|(name, metric)| (name.to_owned(), VectorParams::new(2, metric))).collect();
        by_name.insert("man".to_owned(), VectorParams::new(2, Metric::Manhattan));
        by_name.insert("m".to_owned(), VectorParams { is_multi: true, ..VectorParams::new(2, Metric::Dot) });
        let sparse = [("s", None), ("idf", Some(Modifier::Idf))];
        let sparse = sparse.map(|(name, modifier)| (name.to_owned(), SparseVectorParams { modifier, index: None }));
        let schema = |kind| FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
        let scoring = TextParams { scoring: Some(true), ..TextParams::default() };
        let fields = [
            ("n", FieldIndexKind::Integer(IntegerParams::default())),
            ("at", FieldIndexKind::Datetime),
            ("text", FieldIndexKind::Text(scoring)),
        ];
        let config = CollectionConfig {
            shard_number,
            sparse_vectors: Some(sparse.into()),
            field_indexes: fields.map(|(key, kind)| (key.parse().unwrap(), schema(kind))).into(),
            ..CollectionConfig::new(VectorsConfig { is_single: false, by_name })
        };
        self.service.create_collection(CollectionName::new(name).unwrap(), config, None).await.unwrap();
        let route = self.service.engine.route(name).await.unwrap();
        for running in route.local() {
            while running.shard().fields().len() < 3 {
                running.shard().index_work(1);
                tokio::task::yield_now().await;
            }
        }
        for (path, schema) in &route.collection.config.field_indexes {
            self.service.admin().wait_for_remote_fields(&route, path, &schema.kind).await.unwrap();
        }
    }

    async fn put(&self, name: &str, points: Vec<Point>) {
        let route = self.service.engine.route(name).await.unwrap();
        for mut point in points {
            if let Some(Vector::Dense(values)) = point.vectors.get_mut("cos") {
                normalize(values);
            }
            let shard = &route.shards[shard_of(&point.id, route.shards.len())];
            let op = PointOp::Upsert { points: vec![point], mode: UpsertMode::Upsert, update_filter: None };
            shard.propose(encode_command(&op).into()).await.unwrap();
        }
    }

    async fn hits(&self, request: QueryRequest) -> Result<Vec<ScoredPoint>, EngineError> {
        self.service.query("c", request, READ).await
    }

    /// The first page of `root`, as ids and shown scores.
    async fn run(&self, root: QueryLevel) -> Vec<(u64, f32)> {
        self.page(root, 0).await
    }

    async fn page(&self, root: QueryLevel, offset: usize) -> Vec<(u64, f32)> {
        shown(&self.hits(request(root, offset)).await.unwrap())
    }

    async fn ids(&self, root: QueryLevel) -> Vec<u64> {
        self.run(root).await.into_iter().map(|(id, _)| id).collect()
    }

    async fn failure(&self, root: QueryLevel) -> EngineError {
        self.hits(request(root, 0)).await.unwrap_err()
    }
}

fn request(root: QueryLevel, offset: usize) -> QueryRequest {
    QueryRequest {
        root,
        offset,
        with_payload: PayloadSelector::None,
        with_vectors: VectorSelector::None,
        with_prefetch_scores: false,
        highlight: None,
    }
}

fn point(id: u64, vectors: &[(&str, Vector)], payload: Value) -> Point {
    let Value::Object(payload) = payload else { panic!("no object: {payload}") };
    let vectors = vectors.iter().map(|(name, vector)| ((*name).to_owned(), vector.clone())).collect();
    Point { id: PointId::Num(id), vectors, payload: Payload(payload) }
}

fn dense(values: [f32; 2]) -> Vector {
    Vector::Dense(values.to_vec())
}

fn sparse(entries: &[(u32, f32)]) -> Vector {
    Vector::Sparse(SparseVector::new(entries.to_vec()).unwrap())
}

fn multi(rows: &[[f32; 2]]) -> Vector {
    Vector::Multi(MultiVector::new(2, rows.concat()).unwrap())
}

/// Points 1 to `count`: `""` is `[id, 0]`, `n` is the id.
fn line(count: u64) -> Vec<Point> {
    (1..=count).map(|id| point(id, &[("", dense([id as f32, 0.0]))], json!({"n": id}))).collect()
}

fn vector(vector: Vector) -> Target {
    Target::Vector(vector)
}

fn by_id(id: u64) -> Target {
    Target::Point(PointId::Num(id))
}

fn level(ranking: Ranking) -> QueryLevel {
    QueryLevel::new(ranking, 10)
}

fn nearest(target: Target) -> QueryLevel {
    level(Ranking::Nearest(target))
}

/// Larger ids of [`line`] first.
fn upwards() -> QueryLevel {
    nearest(vector(dense([1.0, 0.0])))
}

/// Smaller ids of [`line`] first.
fn downwards() -> QueryLevel {
    nearest(vector(dense([-1.0, 0.0])))
}

/// Builder methods for levels.
trait Also: Sized {
    fn using(self, name: &str) -> Self;
    fn limit(self, limit: usize) -> Self;
    fn above(self, threshold: f32) -> Self;
    fn among(self, filter: Filter) -> Self;
    fn over(self, sources: impl IntoIterator<Item = QueryLevel>) -> Self;
}

impl Also for QueryLevel {
    fn using(self, name: &str) -> QueryLevel {
        QueryLevel { using: name.to_owned(), ..self }
    }

    fn limit(self, limit: usize) -> QueryLevel {
        QueryLevel { limit, ..self }
    }

    fn above(self, threshold: f32) -> QueryLevel {
        QueryLevel { score_threshold: Some(threshold), ..self }
    }

    fn among(self, filter: Filter) -> QueryLevel {
        QueryLevel { filter: Some(filter), ..self }
    }

    fn over(self, sources: impl IntoIterator<Item = QueryLevel>) -> QueryLevel {
        QueryLevel { prefetch: sources.into_iter().collect(), ..self }
    }
}

fn has_id(ids: impl IntoIterator<Item = u64>) -> Condition {
    Condition::HasId(ids.into_iter().map(PointId::Num).collect())
}

fn must(condition: Condition) -> Filter {
    Filter { must: vec![condition], ..Filter::default() }
}

fn should(condition: Condition) -> Filter {
    Filter { should: vec![condition], ..Filter::default() }
}

/// `key` has this integer.
fn is(key: &str, value: i64) -> Condition {
    let predicates = vec![Predicate::Match(Match::Integer(value))];
    Condition::Field(FieldCondition { key: key.parse().unwrap(), predicates })
}

/// Ids in order, scores up to rounding.
#[track_caller]
fn check(got: &[(u64, f32)], want: &[(u64, f32)]) {
    let ids = |hits: &[(u64, f32)]| hits.iter().map(|(id, _)| *id).collect::<Vec<_>>();
    assert_eq!(ids(got), ids(want), "{got:?} instead of {want:?}");
    for ((id, got), (_, want)) in got.iter().zip(want) {
        assert!((got - want).abs() <= 1e-5 * want.abs().max(1.0), "point {id}: {got} instead of {want}");
    }
}

fn microseconds(text: &str) -> OrderValue {
    OrderValue::Integer(Timestamp::parse(text).unwrap().0)
}

/// They are copied for each call, and have the size of their largest branch, unless that is boxed.
#[tokio::test(flavor = "multi_thread")]
async fn the_futures_of_a_query_are_small() {
    let fixture = Fixture::new(1, Vec::new()).await;
    let (service, scope) = (&fixture.service, "c".into());
    let route = service.engine.route("c").await.unwrap();
    let call = size_of_val(&service.query_batch("c", Vec::new(), READ));
    let attempt = size_of_val(&service.engine.query_once(route, &scope, Vec::new(), READ));
    assert!(call <= 5_000 && attempt <= 8_000, "{call} and {attempt} bytes");
}
