//! Tests of `full_scan_threshold`, below which searches are exact, and of an `indexing_threshold` of 0, which disables
//! indexing.

use std::time::Duration;

use quiver_model::collection::{CollectionConfigDiff, HnswConfigDiff, OptimizersConfigDiff};
use quiver_model::query::{Fusion, GroupsRequest, QueryLevel, QueryRequest, Ranking, SearchOptions, Target};
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, PayloadSelector, Point, PointId, ScoredPoint, Vector, VectorSelector,
};

use super::cluster::{three, until_replicated};
use super::*;
use crate::{CollectionStatus, Service, ServiceSettings};

const DIM: u64 = 40;
const COUNT: u64 = 2_000;

pub(super) fn indexing_threshold(kilobytes: u64) -> CollectionConfigDiff {
    let optimizers = OptimizersConfigDiff { indexing_threshold: Some(kilobytes), ..OptimizersConfigDiff::default() };
    CollectionConfigDiff { optimizers, ..CollectionConfigDiff::default() }
}

fn random_vector(random: &mut fastrand::Rng) -> Vec<f32> {
    (0..DIM).map(|_| random.f32() - 0.5).collect()
}

/// Two named vectors whose graphs have so few links that searches miss many points.
async fn sparse_graphs(full_scan_threshold: Option<u64>) -> Fixture {
    let fixture = Fixture::new().await;
    let hnsw = HnswConfigDiff { m: Some(2), ef_construct: Some(4), full_scan_threshold, ..HnswConfigDiff::default() };
    let vectors = [("a", DIM, Metric::Cosine), ("b", DIM, Metric::Euclid)];
    fixture.create("c", CollectionConfig { hnsw, ..config(1, &vectors) }).await;
    let mut random = fastrand::Rng::with_seed(3);
    let named = |name: &str, values| (name.to_owned(), Vector::Dense(values));
    let points = (0..COUNT).map(|id| Point {
        id: PointId::Num(id),
        vectors: [named("a", random_vector(&mut random)), named("b", random_vector(&mut random))].into(),
        payload: payload(serde_json::json!({"k": id % 50})),
    });
    fixture.upsert(points.collect()).await;
    while fixture.service.collection_report("c").await.unwrap().tail_vector_count > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fixture
}

/// Ids by a plain search, one under a filter, a fusion of both vectors, and groups.
async fn answers(fixture: &Fixture, target: &[f32], options: &SearchOptions) -> Vec<Vec<PointId>> {
    let search = |using: &str| QueryLevel {
        using: using.to_owned(),
        options: options.clone(),
        ..QueryLevel::new(Ranking::Nearest(Target::Vector(Vector::Dense(target.to_vec()))), 10)
    };
    let most = (0..COUNT).filter(|id| id % 5 > 0).map(PointId::Num).collect();
    let filter = Filter { must: vec![Condition::HasId(most)], ..Filter::default() };
    let fusion = QueryLevel {
        prefetch: vec![search("a"), search("b")],
        ..QueryLevel::new(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None }), 10)
    };
    let ids = |hits: Vec<ScoredPoint>| hits.into_iter().map(|hit| hit.id).collect();
    let (with_payload, with_vectors) = (PayloadSelector::None, VectorSelector::None);
    let mut answers = Vec::new();
    for root in [search("a"), QueryLevel { filter: Some(filter), ..search("b") }, fusion] {
        let request = QueryRequest {
            root,
            offset: 0,
            with_payload: with_payload.clone(),
            with_vectors: with_vectors.clone(),
            with_prefetch_scores: false,
            highlight: None,
        };
        answers.push(ids(fixture.query(request).await));
    }
    let group_by = "k".parse().unwrap();
    let groups =
        GroupsRequest { root: search("b"), group_by, group_size: 2, with_payload, with_vectors, with_lookup: None };
    let groups = fixture.service.query_groups("c", groups, READ).await.unwrap();
    answers.extend(groups.into_iter().map(|group| ids(group.hits)));
    answers
}

#[tokio::test(flavor = "multi_thread")]
async fn searches_below_the_full_scan_threshold_are_exact() {
    // Each name has 320 kB of vectors.
    for (threshold_kb, is_exact) in [(None, true), (Some(10), false)] {
        let fixture = sparse_graphs(threshold_kb).await;
        let mut random = fastrand::Rng::with_seed(9);
        let exact = SearchOptions { exact: true, ..SearchOptions::default() };
        let narrow = SearchOptions { ef: Some(1), ..SearchOptions::default() };
        let mut is_same = true;
        for _ in 0..10 {
            let target = random_vector(&mut random);
            let truth = answers(&fixture, &target, &exact).await;
            is_same &= answers(&fixture, &target, &SearchOptions::default()).await == truth;
            is_same &= answers(&fixture, &target, &narrow).await == truth;
        }
        assert_eq!(is_same, is_exact, "{threshold_kb:?}");
    }
}

/// Writes do not wait for a graph that is not built.
#[tokio::test(flavor = "multi_thread")]
async fn with_an_indexing_threshold_of_zero_vectors_are_scanned() {
    let folder = tempfile::tempdir().unwrap();
    let mut tight = ServiceSettings::small(folder.path());
    tight.node.tail_vectors_max = 50;
    let mut fixture = Fixture { service: Service::open(tight).await.unwrap(), folder };
    fixture.create("c", config(1, &[("", 2, Metric::Dot)])).await;
    fixture.service.update_collection("c", indexing_threshold(0), None, None).await.unwrap();
    for id in (0..400).step_by(100) {
        fixture.upsert((id..id + 100).map(|id| point(id, &[id as f32, 1.0])).collect()).await;
    }
    for _ in 0..2 {
        let report = fixture.service.collection_report("c").await.unwrap();
        assert_eq!(
            (report.status, report.indexed_vector_count, report.tail_vector_count),
            (CollectionStatus::Green, 0, 0)
        );
        assert_eq!(shown(&fixture.query(first(1, near(&[1.0, 0.0]))).await), [(399, 399.0)]);
        fixture = fixture.reopen().await;
    }
    fixture.service.update_collection("c", indexing_threshold(1_000), None, None).await.unwrap();
    while fixture.service.collection_report("c").await.unwrap().indexed_vector_count < 400 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Indexed vectors stay in the graph.
    fixture.service.update_collection("c", indexing_threshold(0), None, None).await.unwrap();
    fixture.upsert(vec![point(400, &[400.0, 1.0])]).await;
    assert_eq!(fixture.service.collection_report("c").await.unwrap().indexed_vector_count, 400);
    assert_eq!(shown(&fixture.query(first(1, near(&[1.0, 0.0]))).await), [(400, 400.0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_stops_and_resumes_indexing() {
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    let resting = CollectionConfig { optimizers: indexing_threshold(0).optimizers, ..replicated };
    members[0].service.create_collection(name_of("c"), resting, None).await.unwrap();
    until_replicated(&members).await;
    for id in 0..20 {
        members[0].upsert(id).await;
    }
    for member in &members {
        while held(&member.service).0 < 20 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(held(&member.service), (20, 0));
    }
    members[1].service.update_collection("c", indexing_threshold(1), None, None).await.unwrap();
    for member in &members {
        while held(&member.service) != (20, 20) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Points and indexed vectors of the one shard that this node has.
fn held(service: &Service) -> (u64, u64) {
    let table = service.fields().shards.table();
    let status = table.running.values().next().unwrap().shard().status();
    (status.point_count, status.indexed_vector_count)
}
