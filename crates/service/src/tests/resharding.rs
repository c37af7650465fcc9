//! Tests of resharding, mostly while clients write and read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quiver_engine::checks::WritePlan;
use quiver_engine::write::ShardCommands;
use quiver_model::collection::{ShardKey, ShardKeySelector, ShardingMethod};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, Payload, PayloadSelector, Point, PointId, PointOp, PointSelector,
    Record, VectorSelector,
};
use serde_json::json;

use super::cluster::open;
use super::{Fixture, READ, WAIT, config, name_of, point, upsert};
use crate::testing::stall_shard;
use crate::{AdminError, ChangeError, EngineError, NewShardKey, Scope, Service, ShardCount};

const CLIENTS: u64 = 4;
const IDS: u64 = 60;

async fn reshard(service: &Service, count: ShardCount) {
    service.start_resharding("c", None, count, None).await.unwrap();
    service.finish_resharding("c", None).await.unwrap();
}

fn tagged(id: u64, tag: u64) -> Point {
    let serde_json::Value::Object(payload) = json!({"tag": tag, "owner": id % CLIENTS}) else { unreachable!() };
    Point { payload: Payload(payload), ..point(id, &[tag as f32, 1.0]) }
}

fn tag_of(record: &Record) -> u64 {
    record.payload.as_ref().and_then(|payload| payload.parsed().0["tag"].as_u64()).unwrap()
}

fn is(key: &str, value: u64) -> Condition {
    let predicates = vec![Predicate::Match(Match::Integer(value as i64))];
    Condition::Field(FieldCondition { key: key.parse().unwrap(), predicates })
}

/// Writes its own points in various ways, and reads each back. Returns the final points.
async fn client(service: Service, own: u64, stop: Arc<AtomicBool>) -> BTreeMap<u64, u64> {
    let mut model = BTreeMap::new();
    let mut rng = fastrand::Rng::with_seed(own);
    let mut turn = 0;
    while !stop.load(Ordering::Relaxed) {
        turn += 1;
        let id = rng.u64(..IDS) * CLIENTS + own;
        let write = |op| service.write("c", op, WAIT);
        match rng.u8(..6) {
            0 => {
                let select = PointSelector::Ids(vec![PointId::Num(id)]);
                write(PointOp::Delete { select }).await.unwrap();
                model.remove(&id);
            }
            1 => {
                // All of this client's points of one tag.
                let tag = model.values().next().copied().unwrap_or(0);
                let must = vec![is("owner", own), is("tag", tag)];
                let select = PointSelector::Filter(Filter { must, ..Filter::default() });
                write(PointOp::Delete { select }).await.unwrap();
                model.retain(|_, of| *of != tag);
            }
            2 => {
                let many: Vec<u64> = (0..IDS / 4).map(|one| one * CLIENTS * 3 % (IDS * CLIENTS) + own).collect();
                write(upsert(many.iter().map(|id| tagged(*id, turn)).collect())).await.unwrap();
                model.extend(many.into_iter().map(|id| (id, turn)));
            }
            _ => {
                write(upsert(vec![tagged(id, turn)])).await.unwrap();
                model.insert(id, turn);
            }
        }
        let read = service.retrieve("c", vec![PointId::Num(id)], PayloadSelector::All, VectorSelector::None, READ);
        let found = read.await.unwrap().first().map(tag_of);
        assert_eq!(found, model.get(&id).copied(), "point {id} after turn {turn}");
        let must = vec![is("owner", own)];
        let count = service.count("c", Some(Filter { must, ..Filter::default() }), READ).await.unwrap();
        assert_eq!(count, model.len() as u64, "points of client {own} after turn {turn}");
    }
    model
}

async fn all_tags(service: &Service) -> BTreeMap<u64, u64> {
    let ids = (0..IDS * CLIENTS).map(PointId::Num).collect();
    let records = service.retrieve("c", ids, PayloadSelector::All, VectorSelector::None, READ).await.unwrap();
    let number = |record: &Record| match record.id {
        PointId::Num(number) => number,
        _ => unreachable!(),
    };
    records.iter().map(|record| (number(record), tag_of(record))).collect()
}

/// Runs clients on these services while shards are split and merged.
async fn under_load(services: &[Service], counts: &[ShardCount]) {
    let stop = Arc::new(AtomicBool::new(false));
    let of = |own: u64| services[own as usize % services.len()].clone();
    let clients: Vec<_> = (0..CLIENTS).map(|own| tokio::spawn(client(of(own), own, Arc::clone(&stop)))).collect();
    for (turn, count) in counts.iter().enumerate() {
        tokio::time::sleep(Duration::from_millis(50)).await;
        reshard(&services[turn % services.len()], *count).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut model = BTreeMap::new();
    for client in clients {
        model.extend(client.await.unwrap());
    }
    for service in services {
        assert_eq!(all_tags(service).await, model);
        assert_eq!(service.count("c", None, READ).await.unwrap(), model.len() as u64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_are_split_and_merged_under_reads_and_writes() {
    use ShardCount::{Down, To, Up};
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    under_load(std::slice::from_ref(&fixture.service), &[To(4), Up, Down, To(2), To(1), To(3)]).await;
    let before = all_tags(&fixture.service).await;
    let report = fixture.service.collection_report("c").await.unwrap();
    assert_eq!((report.shard_count, report.config.shard_number), (3, 3));
    let fixture = fixture.reopen().await;
    assert_eq!(all_tags(&fixture.service).await, before);
    let shards = fixture.service.fields().shards.table().running.len();
    assert_eq!(shards, 3, "the replaced shards are removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_of_several_nodes_are_split_and_merged_under_reads_and_writes() {
    let folders: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let (first, address) = open(&folders[0], None, None).await;
    let (second, _) = open(&folders[1], None, Some(&address)).await;
    let (third, _) = open(&folders[2], None, Some(&address)).await;
    let spread = CollectionConfig { replication_factor: 2, ..config(2, &[("", 2, Metric::Dot)]) };
    first.create_collection(name_of("c"), spread, None).await.unwrap();
    let services = [first, second, third];
    under_load(&services, &[ShardCount::To(4), ShardCount::To(2), ShardCount::To(3)]).await;
    for service in &services {
        service.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_aborted_resharding_changes_nothing() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    fixture.upsert((0..500).map(|id| tagged(id, 1)).collect()).await;
    for turn in 0..5 {
        fixture.service.start_resharding("c", None, ShardCount::To(3), None).await.unwrap();
        let again = fixture.service.start_resharding("c", None, ShardCount::Up, None).await;
        match fixture.service.abort_resharding("c", None).await {
            // The resharding had ended already.
            Err(AdminError::NoResharding) => continue,
            given_up => given_up.unwrap(),
        }
        assert!(
            matches!(again, Err(AdminError::Engine(EngineError::Refused(ChangeError::ReshardingUnderWay { .. })))),
            "{again:?}"
        );
        fixture.upsert(vec![tagged(1_000 + turn, 2)]).await;
        assert_eq!(fixture.service.resharding("c").unwrap(), None);
    }
    assert!(matches!(fixture.service.abort_resharding("c", None).await, Err(AdminError::NoResharding)));
    assert!(matches!(fixture.service.finish_resharding("c", None).await, Err(AdminError::NoResharding)));
    let wrong = |count| fixture.service.start_resharding("c", None, count, None);
    let shards = fixture.service.collection_report("c").await.unwrap().shard_count as u32;
    assert!(matches!(
        wrong(ShardCount::To(shards)).await,
        Err(AdminError::Engine(EngineError::Refused(ChangeError::ShardCountUnchanged { .. })))
    ));
    assert!(matches!(wrong(ShardCount::To(0)).await, Err(AdminError::NoShardsLeft)));
    assert!(matches!(wrong(ShardCount::To(1_000)).await, Err(AdminError::Engine(EngineError::Unimplemented { .. }))));
    let missing = fixture.service.start_resharding("d", None, ShardCount::Up, None).await;
    assert!(matches!(missing, Err(AdminError::Engine(EngineError::CollectionNotFound { .. }))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_is_unfenced_while_a_child_does_not_answer() {
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    let points = 3_000;
    fixture.upsert((0..points).map(|id| tagged(id, 1)).collect()).await;
    let (service, shards) = (&fixture.service, &fixture.service.fields().shards);
    let parent = Arc::clone(shards.table().running.values().next().unwrap());
    let starting = tokio::spawn({
        let service = service.clone();
        async move { service.start_resharding("c", None, ShardCount::Up, None).await }
    });
    let child = loop {
        if let Some(child) = shards.table().running.values().find(|one| one.id != parent.id) {
            break Arc::clone(child);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    let stalled = stall_shard(&child);
    starting.await.unwrap().unwrap();
    let id = service.engine.collection("c").unwrap().resharding.as_ref().expect("it cannot be over yet").id;
    // As if all points but the last changes had been copied.
    let fenced = quiver_shard::Fence { resharding: id, round: 0 };
    parent.group.propose(quiver_shard::encode_copy_command(&quiver_shard::CopyCommand::Fence(fenced))).await.unwrap();
    assert_eq!(parent.shard().fenced(), Some(fenced));
    fixture.upsert(vec![tagged(points, 2)]).await;
    let now = service.engine.collection("c").unwrap().resharding.as_ref().map(|one| (one.id, one.round));
    assert_eq!((parent.shard().fenced(), now), (None, Some((id, 1))));
    drop(stalled);
    match service.finish_resharding("c", None).await {
        Ok(()) | Err(AdminError::NoResharding) => {}
        Err(error) => panic!("{error}"),
    }
    assert_eq!(service.collection_report("c").await.unwrap().shard_count, 2);
    assert_eq!(service.count("c", None, READ).await.unwrap(), points + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parent_is_copied_while_another_one_is_busy() {
    let fixture = Fixture::with(2, 2, Metric::Dot).await;
    fixture.upsert((0..100).map(|id| tagged(id, 1)).collect()).await;
    let service = &fixture.service;
    let parents: Vec<_> = service.fields().shards.table().running.values().cloned().collect();
    let stalled = stall_shard(&parents[1]);
    service.start_resharding("c", None, ShardCount::To(4), None).await.unwrap();
    let copied = async {
        while !service.engine.collection("c").unwrap().resharding.as_ref().unwrap().ready.contains(&parents[0].id) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let copied = tokio::time::timeout(Duration::from_secs(30), copied).await;
    drop(stalled);
    copied.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_failed_before_its_shard_was_replaced_is_sent_to_the_children() {
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    let service = &fixture.service;
    let route = service.engine.route("c").await.unwrap();
    let points: Vec<Point> = (0..100).map(|id| tagged(id, 1)).collect();
    let plan = WritePlan::new(&route.collection.config, 1, upsert(points)).unwrap();
    reshard(service, ShardCount::To(2)).await;
    let parent = &route.shards[0];
    let part = || ShardCommands::new(parent.clone(), plan.commands[&0].clone());
    // The parent refuses the write while it is still there.
    service.engine.send(&route.collection, vec![part()]).await.unwrap();
    assert_eq!(service.count("c", None, READ).await.unwrap(), 100);
    while parent.local().unwrap().check_not_removed().is_ok() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    service.engine.send(&route.collection, vec![part()]).await.unwrap();
    assert_eq!(service.count("c", None, READ).await.unwrap(), 100);
    // A shard that has not moved is not tried again.
    let route = service.engine.route("c").await.unwrap();
    let known = (&service.parts.control.state(), Instant::now());
    let why = EngineError::Unavailable { why: "the shard is not reached".to_owned() };
    let again = service.engine.locate_moved(&route.collection, &route.shards[0], known, why).await;
    assert!(matches!(again, Err(EngineError::Unavailable { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_fenced_for_an_aborted_resharding_is_unfenced() {
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    fixture.upsert(vec![tagged(1, 1)]).await;
    let table = fixture.service.fields().shards.table();
    let shard = table.running.values().next().unwrap();
    let fenced = quiver_shard::Fence { resharding: 1, round: 3 };
    let close = quiver_shard::encode_copy_command(&quiver_shard::CopyCommand::Fence(fenced));
    shard.group.propose(close).await.unwrap();
    fixture.upsert(vec![tagged(2, 2)]).await;
    assert_eq!((fixture.ids().await, shard.shard().fenced()), (vec![1, 2], None));
}

#[tokio::test(flavor = "multi_thread")]
async fn resharding_one_key_leaves_the_others_alone() {
    let fixture = Fixture::new().await;
    let custom =
        CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(1, &[("", 2, Metric::Dot)]) };
    fixture.create("c", custom).await;
    let service = &fixture.service;
    let key = |text: &str| ShardKey::Keyword(text.to_owned());
    for name in ["a", "b"] {
        let new = NewShardKey { key: key(name), shard_count: None, replication_factor: None, placement: Vec::new() };
        service.create_shard_key("c", new, false, None).await.unwrap();
        let scope = Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key(name)])));
        service.write(scope, upsert((0..100).map(|id| tagged(id, 1)).collect()), WAIT).await.unwrap();
    }
    let no_key = service.start_resharding("c", None, ShardCount::Up, None).await;
    assert!(
        matches!(no_key, Err(AdminError::Engine(EngineError::Refused(ChangeError::ReshardingKey { is_custom: true })))),
        "{no_key:?}"
    );
    let unknown = service.start_resharding("c", Some(key("z")), ShardCount::Up, None).await;
    assert!(matches!(unknown, Err(AdminError::Engine(EngineError::ShardKeyNotFound { .. }))), "{unknown:?}");
    service.start_resharding("c", Some(key("a")), ShardCount::To(3), None).await.unwrap();
    service.finish_resharding("c", None).await.unwrap();
    let report = service.collection_report("c").await.unwrap();
    let of = |name: &str| -> Vec<u64> {
        let shards = report.shards.iter().filter(|shard| shard.key == Some(key(name)));
        shards.map(|shard| shard.point_count).collect()
    };
    assert_eq!((of("a").len(), of("a").iter().sum::<u64>(), of("b")), (3, 100, vec![100]));
    let scope = Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key("a")])));
    let delete =
        PointOp::Delete { select: PointSelector::Filter(Filter { must: vec![is("owner", 0)], ..Filter::default() }) };
    service.write(scope, delete, WAIT).await.unwrap();
    assert_eq!(service.count("c", None, READ).await.unwrap(), 175);
}
