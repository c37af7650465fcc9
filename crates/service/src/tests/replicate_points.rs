//! Tests of copying points between shard keys, also while clients write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quiver_model::collection::{ShardKey, ShardKeySelector, ShardingMethod};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::query::ScrollRequest;
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, PayloadSelector, Point, PointOp, Record, VectorSelector,
};
use serde_json::json;

use super::cluster::open;
use super::{Fixture, READ, WAIT, config, name_of, num, payload, point, scroll_all, upsert};
use crate::{AdminError, EngineError, NewShardKey, PointCopy, Scope, Service, ShardCount};

fn key(name: &str) -> ShardKey {
    ShardKey::Keyword(name.to_owned())
}

fn of(name: &str) -> Scope {
    Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key(name)])))
}

fn tenant(number: i64) -> Option<Filter> {
    let predicates = vec![Predicate::Match(Match::Integer(number))];
    let condition = Condition::Field(FieldCondition { key: "tenant".parse().unwrap(), predicates });
    Some(Filter { must: vec![condition], ..Filter::default() })
}

fn owned(id: u64, version: u64) -> Point {
    let payload = payload(json!({"tenant": id % 3, "version": version}));
    Point { payload, ..point(id, &[id as f32 + 1.0, 2.0]) }
}

/// Collection `c` of cosine vectors, with key `a` of two shards and `b` of three.
async fn with_keys(service: &Service, replicas: u32) {
    let custom = CollectionConfig {
        sharding_method: Some(ShardingMethod::Custom),
        replication_factor: replicas,
        ..config(1, &[("", 2, Metric::Cosine)])
    };
    service.create_collection(name_of("c"), custom, None).await.unwrap();
    for (name, count) in [("a", 2), ("b", 3)] {
        let new =
            NewShardKey { key: key(name), shard_count: Some(count), replication_factor: None, placement: Vec::new() };
        service.create_shard_key("c", new, false, None).await.unwrap();
    }
}

async fn replicate(service: &Service, from: &str, to: &str, filter: Option<Filter>) -> Result<(), AdminError> {
    service.replicate_points("c", PointCopy { from: key(from), to: key(to), filter }, None).await
}

/// All points of a key, without their `shard_key`.
async fn all(service: &Service, name: &str) -> BTreeMap<u64, Record> {
    let request = ScrollRequest {
        limit: 10_000,
        with_payload: PayloadSelector::All,
        with_vectors: VectorSelector::All,
        ..scroll_all()
    };
    let page = service.scroll(of(name), request, READ).await.unwrap();
    page.points.into_iter().map(|record| (num(record.id.clone()), Record { shard_key: None, ..record })).collect()
}

fn version(record: &Record) -> u64 {
    record.payload.as_ref().unwrap().parsed().0["version"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn matching_points_are_copied_and_existing_ones_are_not_replaced() {
    let fixture = Fixture::new().await;
    let service = &fixture.service;
    with_keys(service, 1).await;
    service.write(of("a"), upsert((0..900).map(|id| owned(id, 1)).collect()), WAIT).await.unwrap();
    service.write(of("b"), upsert(vec![owned(3, 2), owned(1_000, 2)]), WAIT).await.unwrap();
    let source = all(service, "a").await;
    replicate(service, "a", "b", tenant(0)).await.unwrap();
    let copied = all(service, "b").await;
    let mut wanted: BTreeMap<u64, Record> =
        source.iter().filter(|(id, _)| *id % 3 == 0).map(|(id, record)| (*id, record.clone())).collect();
    wanted.extend([3, 1_000].map(|id| (id, copied[&id].clone())));
    assert_eq!((version(&copied[&3]), version(&copied[&1_000])), (2, 2), "existing points do not change");
    assert_eq!(copied, wanted);
    assert_eq!(all(service, "a").await, source, "the source does not change");
    // Repeated: missing points are copied, nothing else changes.
    let select = super::by_ids(&[0, 6]);
    service.write(of("b"), PointOp::Delete { select }, WAIT).await.unwrap();
    replicate(service, "a", "b", tenant(0)).await.unwrap();
    assert_eq!(all(service, "b").await, wanted);
    replicate(service, "a", "b", None).await.unwrap();
    assert_eq!(service.count(of("b"), None, READ).await.unwrap(), 901);

    let unknown = |outcome| match outcome {
        Err(AdminError::Engine(EngineError::ShardKeyNotFound { key })) => key.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(unknown(replicate(service, "z", "b", None).await), key("z").to_string());
    assert_eq!(unknown(replicate(service, "a", "z", None).await), key("z").to_string());
    fixture.create("auto", config(1, &[("", 2, Metric::Dot)])).await;
    let copy = || PointCopy { from: key("a"), to: key("b"), filter: None };
    assert_eq!(unknown(service.replicate_points("auto", copy(), None).await), key("a").to_string());
    let missing = service.replicate_points("d", copy(), None).await;
    assert!(matches!(missing, Err(AdminError::Engine(EngineError::CollectionNotFound { .. }))), "{missing:?}");
    let late = service.replicate_points("c", copy(), Some(Instant::now())).await;
    assert!(matches!(late, Err(AdminError::Engine(EngineError::Timeout { .. }))), "{late:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn points_are_copied_between_keys_under_writes_and_resharding() {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let (first, address) = open(&folders[0], None, None).await;
    let (second, _) = open(&folders[1], None, Some(&address)).await;
    let (third, _) = open(&folders[2], None, Some(&address)).await;
    with_keys(&first, 2).await;
    for start in (0..1_500).step_by(100) {
        first.write(of("a"), upsert((start..start + 100).map(|id| owned(id, 1)).collect()), WAIT).await.unwrap();
    }
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn({
        let (service, stop) = (second.clone(), Arc::clone(&stop));
        async move {
            let mut written = BTreeMap::new();
            let mut turn = 1;
            while !stop.load(Ordering::Relaxed) {
                turn += 1;
                let id = turn * 7 % 1_500;
                service.write(of("b"), upsert(vec![owned(id, turn)]), WAIT).await.unwrap();
                written.insert(id, turn);
                // Points that do not match are written and deleted in the source.
                let other = (id / 3) * 3 + 1;
                service.write(of("a"), upsert(vec![owned(other, turn)]), WAIT).await.unwrap();
            }
            written
        }
    });
    third.start_resharding("c", Some(key("a")), ShardCount::To(3), None).await.unwrap();
    replicate(&third, "a", "b", tenant(0)).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    stop.store(true, Ordering::Relaxed);
    let written = writer.await.unwrap();
    let found = all(&first, "b").await;
    for id in 0..1_500 {
        let wanted = written.get(&id).copied().or((id % 3 == 0).then_some(1));
        assert_eq!(found.get(&id).map(version), wanted, "point {id}");
    }
    for service in [third, second, first] {
        service.shutdown().await.unwrap();
    }
}
