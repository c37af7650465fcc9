//! Tests that pages by `offset` have the points of one long answer, each once, though the walks through these graphs miss many.

use std::collections::BTreeSet;
use std::time::Duration;

use quiver_model::collection::{CollectionConfig, HnswConfigDiff};
use quiver_model::query::{Fusion, QueryLevel, QueryRequest, Ranking, SearchOptions, Target};
use quiver_model::{
    Condition, Filter, Metric, NamedVectors, PayloadSelector, Point, PointId, ScoredPoint, Vector, VectorSelector,
};
use serde_json::json;

use super::*;

const DIM: u64 = 20;
const COUNT: u64 = 3_000;
/// Hits of the long answers.
const LONG: usize = 210;

/// Coordinates are among a few, so that some points are equally near.
fn random_vector(random: &mut fastrand::Rng) -> Vec<f32> {
    (0..DIM).map(|_| f32::from(random.i8(-2..=2))).collect()
}

async fn sparse_graphs(shard_number: u32) -> Fixture {
    let fixture = Fixture::new().await;
    let hnsw = HnswConfigDiff {
        m: Some(3),
        ef_construct: Some(10),
        full_scan_threshold: Some(10),
        ..HnswConfigDiff::default()
    };
    let vectors = [("a", DIM, Metric::Cosine), ("b", DIM, Metric::Euclid)];
    fixture.create("c", CollectionConfig { hnsw, ..config(shard_number, &vectors) }).await;
    let mut random = fastrand::Rng::with_seed(3);
    let points = (0..COUNT).map(|id| {
        let vectors: NamedVectors =
            ["a", "b"].map(|name| (name.to_owned(), Vector::Dense(random_vector(&mut random)))).into();
        Point { id: PointId::Num(id), vectors, payload: payload(json!({})) }
    });
    fixture.upsert(points.collect()).await;
    while fixture.service.collection_report("c").await.unwrap().tail_vector_count > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fixture
}

fn levels(target: &[f32]) -> Vec<(&'static str, QueryLevel)> {
    let search = |using: &str, limit| QueryLevel {
        using: using.to_owned(),
        options: SearchOptions { ef: Some(12), ..SearchOptions::default() },
        ..QueryLevel::new(Ranking::Nearest(Target::Vector(Vector::Dense(target.to_vec()))), limit)
    };
    let most = (0..COUNT).filter(|id| id % 3 > 0).map(PointId::Num).collect();
    let filter = Filter { must: vec![Condition::HasId(most)], ..Filter::default() };
    let both = || vec![search("a", 150), search("b", 150)];
    let fusion = QueryLevel::new(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None }), 1);
    vec![
        ("cosine", search("a", 1)),
        ("euclid", search("b", 1)),
        ("filter", QueryLevel { filter: Some(filter), ..search("b", 1) }),
        ("threshold", QueryLevel { score_threshold: Some(6.0), ..search("b", 1) }),
        ("fusion", QueryLevel { prefetch: both(), ..fusion }),
        ("prefetches", QueryLevel { prefetch: both(), ..search("a", 1) }),
    ]
}

async fn page(fixture: &Fixture, level: &QueryLevel, offset: usize, limit: usize) -> Vec<ScoredPoint> {
    let root = QueryLevel { limit, ..level.clone() };
    let (with_payload, with_vectors) = (PayloadSelector::None, VectorSelector::None);
    let hits = fixture
        .query(QueryRequest { root, offset, with_payload, with_vectors, with_prefetch_scores: false, highlight: None })
        .await;
    let is_ascending = level.using == "b";
    assert!(hits.is_sorted_by(|a, b| if is_ascending { a.score <= b.score } else { a.score >= b.score }));
    hits
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_the_points_of_a_long_answer() {
    for shard_number in [1, 3] {
        let fixture = sparse_graphs(shard_number).await;
        let mut random = fastrand::Rng::with_seed(9);
        for _ in 0..2 {
            for (name, level) in levels(&random_vector(&mut random)) {
                let ids = |hits: Vec<ScoredPoint>| hits.into_iter().map(|hit| hit.id).collect::<Vec<PointId>>();
                let long: BTreeSet<PointId> = ids(page(&fixture, &level, 0, LONG).await).into_iter().collect();
                for size in [7, 10, 70] {
                    let mut pages = Vec::new();
                    for offset in (0..LONG).step_by(size) {
                        pages.extend(ids(page(&fixture, &level, offset, size).await));
                    }
                    let seen: BTreeSet<PointId> = pages.iter().cloned().collect();
                    assert_eq!(seen.len(), pages.len(), "{name}, {shard_number} shards, pages of {size}: repeated");
                    assert_eq!(seen, long, "{name}, {shard_number} shards, pages of {size}");
                }
            }
        }
    }
}
