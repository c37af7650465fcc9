//! Tests of points that have equal ids under several shard keys.

use std::sync::Arc;
use std::time::Duration;

use quiver_model::PointSelector;
use quiver_model::collection::{CollectionConfigDiff, ShardKey, ShardKeySelector, ShardingMethod, StrictModeConfig};
use quiver_model::formula::{Expression, Formula, Variable};
use quiver_model::payload::ResultPayload;
use quiver_model::query::{Direction, Fusion, GroupId, GroupsRequest, Mmr, OrderBy, ScrollRequest};

use super::*;
use crate::tests::{WAIT, config, scroll_all, upsert};
use crate::{Caller, CollectionMode, CollectionRights, Need, NewShardKey, Rights, Scope, Tenant};

fn key(name: &str) -> ShardKey {
    ShardKey::Keyword(name.to_owned())
}

/// A point with its key in the payload.
fn keyed(name: &str, id: u64, x: f32, n: u64) -> Point {
    point(id, &[("", dense([x, 0.0]))], json!({"key": name, "n": n}))
}

/// Collection `k`: the ids 1 to 3 are under the keys `a` and `b`, those of `b` half a unit further up. Field `n` is the id under
/// `a`, and the next number under `b`.
async fn with_keys() -> Fixture {
    let fixture = Fixture::new(1, Vec::new()).await;
    let integers = FieldIndexKind::Integer(IntegerParams::default());
    let schema = FieldIndexSchema { kind: integers, is_object: false, placement: PlacementParams::default() };
    let custom = CollectionConfig {
        sharding_method: Some(ShardingMethod::Custom),
        field_indexes: [("n".parse().unwrap(), schema)].into(),
        ..config(1, &[("", 2, Metric::Dot)])
    };
    fixture.service.create_collection(CollectionName::new("k").unwrap(), custom, None).await.unwrap();
    for name in ["a", "b"] {
        let new = NewShardKey { key: key(name), shard_count: None, replication_factor: None, placement: Vec::new() };
        fixture.service.create_shard_key("k", new, false, None).await.unwrap();
    }
    fixture.put_under("a", (1..=3).map(|id| keyed("a", id, id as f32, id)).collect()).await;
    fixture.put_under("b", (1..=3).map(|id| keyed("b", id, id as f32 + 0.5, id + 1)).collect()).await;
    fixture
}

impl Fixture {
    async fn put_under(&self, name: &str, points: Vec<Point>) {
        let scope = Scope::keyed("k", Some(ShardKeySelector::Keys(vec![key(name)])));
        self.service.write(scope, upsert(points), WAIT).await.unwrap();
    }

    /// The hits under all keys.
    async fn found(&self, root: QueryLevel) -> Vec<(String, u64)> {
        let request = QueryRequest { with_payload: PayloadSelector::All, ..request(root, 0) };
        self.service.query("k", request, READ).await.unwrap().iter().map(own).collect()
    }

    async fn groups_of(&self, root: QueryLevel, group_by: &str) -> Vec<(GroupId, Vec<(String, u64)>)> {
        let request = GroupsRequest {
            root,
            group_by: group_by.parse().unwrap(),
            group_size: 10,
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::None,
            with_lookup: None,
        };
        let groups = self.service.query_groups("k", request, READ).await.unwrap();
        groups.into_iter().map(|group| (group.id, group.hits.iter().map(own).collect())).collect()
    }
}

/// Key and id of a hit, whose payload must be its own.
fn own(hit: &ScoredPoint) -> (String, u64) {
    let payload = hit.payload.as_ref().unwrap().parsed();
    let name = payload.0["key"].as_str().unwrap();
    assert_eq!(hit.shard_key, Some(key(name)), "{hit:?}");
    (name.to_owned(), num(hit.id.clone()))
}

fn hits(named: &[(&str, u64)]) -> Vec<(String, u64)> {
    named.iter().map(|(name, id)| ((*name).to_owned(), *id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_find_the_points_of_every_key() {
    let fixture = with_keys().await;
    let all = hits(&[("b", 3), ("a", 3), ("b", 2), ("a", 2), ("b", 1), ("a", 1)]);
    assert_eq!(fixture.found(upwards()).await, all);
    assert_eq!(fixture.found(upwards().limit(3)).await, all[..3]);
    // What a prefetch has found is ranked and rescored as it is under its own key.
    let best = || [upwards().limit(3)];
    assert_eq!(fixture.found(downwards().over(best())).await, hits(&[("b", 2), ("a", 3), ("b", 3)]));
    let same = Formula { expression: Expression::Variable(Variable::Score(0)), defaults: Vec::new() };
    assert_eq!(fixture.found(level(Ranking::Formula(same)).over(best())).await, all[..3]);
    // A copy under another key is no hit of its own.
    for name in ["a", "b"] {
        fixture.put_under(name, vec![keyed("a", 9, 9.0, 9)]).await;
    }
    assert_eq!(fixture.found(upwards().limit(2)).await, hits(&[("a", 9), ("b", 3)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_for_different_keys_are_answered_at_once() {
    let fixture = with_keys().await;
    let stalled = fixture.service.stall_searches(2);
    let service = fixture.service.clone();
    let batch = tokio::spawn(async move {
        let selectors = ["b", "a"].map(|name| Some(ShardKeySelector::Keys(vec![key(name)])));
        let best = QueryRequest { with_payload: PayloadSelector::All, ..request(upwards().limit(1), 0) };
        service.query_batch(Scope::each("k", selectors.into()), vec![best; 2], READ).await
    });
    let both_wait = async {
        // Two requests wait for the two threads.
        while !fixture.service.engine.pool().is_busy() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), both_wait).await.expect("the second waits for the first");
    drop(stalled);
    let found = batch.await.unwrap().unwrap();
    assert_eq!(found.iter().flatten().map(own).collect::<Vec<_>>(), hits(&[("b", 3), ("a", 3)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_best_point_of_each_id_is_found_if_that_is_asked_for() {
    let fixture = with_keys().await;
    let found = async |root: QueryLevel, offset: usize| {
        let request = QueryRequest { with_payload: PayloadSelector::All, ..request(root, offset) };
        let found = fixture.service.query(Scope::from("k").with_ids_once(), request, READ).await.unwrap();
        found.iter().map(own).collect::<Vec<_>>()
    };
    assert_eq!(found(upwards(), 0).await, hits(&[("b", 3), ("b", 2), ("b", 1)]));
    assert_eq!(found(downwards(), 0).await, hits(&[("a", 1), ("a", 2), ("a", 3)]));
    assert_eq!(found(upwards().limit(1), 1).await, hits(&[("b", 2)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn fusions_diverse_hits_and_pages_have_each_id_once() {
    let fixture = with_keys().await;
    // 3: 1/2 + 1/3, 2: 1/4 + 1/5, 1: 1/6 + 1/7, each shown as the first of its points.
    let fused = level(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None })).over([upwards()]);
    assert_eq!(fixture.found(fused).await, hits(&[("b", 3), ("b", 2), ("b", 1)]));
    let mmr = Mmr { diversity: 0.0, candidates_limit: None };
    let diverse = level(Ranking::Mmr { target: vector(dense([1.0, 0.0])), mmr });
    assert_eq!(fixture.found(diverse).await, hits(&[("b", 3), ("b", 2), ("b", 1)]));
    let request = ScrollRequest { with_payload: PayloadSelector::All, ..scroll_all() };
    let page = fixture.service.scroll("k", request, READ).await.unwrap();
    let shown = page.points.iter().map(|record| (record.shard_key.clone().unwrap(), num(record.id.clone())));
    assert_eq!(shown.collect::<Vec<_>>(), [(key("a"), 1), (key("a"), 2), (key("a"), 3)]);
    // Ordered by a field, a copy under another key takes no place on the page.
    for name in ["a", "b"] {
        fixture.put_under(name, vec![keyed(name, 9, 9.0, 9)]).await;
    }
    let by_n = OrderBy { key: "n".parse().unwrap(), direction: Direction::Desc, start_from: None };
    let request = ScrollRequest { order_by: Some(by_n), limit: 2, ..scroll_all() };
    let page = fixture.service.scroll("k", request, READ).await.unwrap();
    assert_eq!(page.points.iter().map(|record| num(record.id.clone())).collect::<Vec<_>>(), [9, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn grouped_hits_have_the_payload_of_their_own_key() {
    let fixture = with_keys().await;
    let group = |n, members: &[(&str, u64)]| (GroupId::Unsigned(n), hits(members));
    let down = [
        group(4, &[("b", 3)]),
        group(3, &[("a", 3), ("b", 2)]),
        group(2, &[("a", 2), ("b", 1)]),
        group(1, &[("a", 1)]),
    ];
    assert_eq!(fixture.groups_of(upwards(), "n").await, down);
    let by_n = OrderBy { key: "n".parse().unwrap(), direction: Direction::Asc, start_from: None };
    let up = [
        group(1, &[("a", 1)]),
        group(2, &[("b", 1), ("a", 2)]),
        group(3, &[("b", 2), ("a", 3)]),
        group(4, &[("b", 3)]),
    ];
    assert_eq!(fixture.groups_of(level(Ranking::OrderBy(by_n)), "n").await, up);
    // A group has each id once: its best hit.
    let same: Vec<Point> = (1..=3).map(|id| keyed("a", id, id as f32 + 0.7, 7)).collect();
    fixture.put_under("a", same).await;
    fixture.put_under("b", (1..=3).map(|id| keyed("b", id, id as f32 + 0.5, 7)).collect()).await;
    assert_eq!(fixture.groups_of(upwards(), "n").await, [group(7, &[("a", 3), ("a", 2), ("a", 1)])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_by_filter_takes_tokens_for_the_points_of_its_key() {
    let fixture = with_keys().await;
    let limits = StrictModeConfig { enabled: Some(true), write_rate_limit: Some(5), ..StrictModeConfig::default() };
    let diff = CollectionConfigDiff { strict_mode: Some(limits), ..CollectionConfigDiff::default() };
    fixture.service.update_collection("k", diff, None, None).await.unwrap();
    // There are three under each key.
    let scope = Scope::keyed("k", Some(ShardKeySelector::Keys(vec![key("a")])));
    let all = PointOp::Delete { select: PointSelector::Filter(Filter::default()) };
    fixture.service.write(scope, all, WAIT).await.unwrap();
    assert_eq!(fixture.service.count("k", None, READ).await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_ids_get_their_own_payloads_as_text_if_that_is_asked_for() {
    let fixture = with_keys().await;
    fixture.put("c", vec![keyed("c", 2, 1.0, 2)]).await;
    let tenant = Tenant::new(vec![("key".parse().unwrap(), json!("b"))]).map(Arc::new);
    let rights = CollectionRights { collection: "k".to_owned(), mode: CollectionMode::Read, tenant };
    let caller = Caller::new(Rights::Collections([rights].into()), Need::ReadPoints, None).unwrap();
    let (all, tenant) = (&fixture.service, &fixture.service.for_caller(caller).await.unwrap());
    let (whole, vectors) = (|| PayloadSelector::All, || VectorSelector::All);
    // A search returns an ID once per shard key, and a retrieval once per collection.
    for (service, name, hit_count, record_count) in [(all, "k", 2, 1), (all, "c|k", 3, 2), (tenant, "k", 1, 1)] {
        for (scope, is_text) in [(Scope::from(name), false), (Scope::from(name).with_payload_text(), true)] {
            let filter = Some(must(has_id([2])));
            let root = QueryLevel { filter: filter.clone(), ..upwards() };
            let query = QueryRequest { with_payload: whole(), with_vectors: vectors(), ..request(root.clone(), 0) };
            let mut hits = service.query(scope.clone(), query, READ).await.unwrap();
            assert_eq!(hits.len(), hit_count);
            let (group_by, with_payload, with_vectors) = ("key".parse().unwrap(), whole(), vectors());
            let groups = GroupsRequest { root, group_by, group_size: 1, with_payload, with_vectors, with_lookup: None };
            hits.extend(service.query_groups(scope.clone(), groups, READ).await.unwrap().remove(0).hits);
            let page = ScrollRequest { filter, with_payload: whole(), ..scroll_all() };
            let mut records = service.scroll(scope.clone(), page, READ).await.unwrap().points;
            records.extend(service.retrieve(scope, vec![PointId::Num(2)], whole(), vectors(), READ).await.unwrap());
            assert_eq!(records.len(), 2 * record_count);
            let hits = hits.into_iter().map(|hit| (hit.shard_key, hit.payload));
            for (shard_key, payload) in hits.chain(records.into_iter().map(|one| (one.shard_key, one.payload))) {
                assert_eq!(matches!(payload, Some(ResultPayload::Text(_))), is_text, "{name}");
                let owner = key(payload.unwrap().parsed().0["key"].as_str().unwrap());
                assert_eq!(owner, shard_key.unwrap_or(key("c")));
                assert!(owner == key("b") || !std::ptr::eq(service, tenant));
            }
        }
    }
}
