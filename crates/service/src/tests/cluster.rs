//! Tests of services that form a cluster, over loopback.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::{LayoutCommand, MetaCommand};
use quiver_control::ClusterIdentity;
use quiver_model::collection::{
    AliasAction, CollectionName, NewVector, ShardKey, ShardKeySelector, ShardingMethod, StrictModeConfig, VectorParams,
};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, IntegerParams, PlacementParams};
use quiver_model::filter::{FieldCondition, Predicate, Range};
use quiver_model::query::{FacetHit, FacetRequest, OrderValue, ScrollRequest};
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, Path, PayloadSelector, Point, PointId, PointOp, PointSelector, Vector,
    VectorSelector,
};
use quiver_raft::{Group, StateMachine};
use quiver_shard::Interval;
use quiver_storage::{DbSettings, LogDb};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{READ, WAIT, config, copy, name_of, near, payload, point, scroll_all, upsert};
use crate::{
    AdminError, Bucket, Caller, ClusterSettings, CollectionMode, CollectionRights, CollectionStatus, Consistency,
    CountRequest, Counted, EngineError, FieldStats, MissedShards, Need, NewShardKey, NoRoom, NodeReport, NodeState,
    PeerListener, ReadOptions, ReplicaReport, ReplicaState, Rights, Scope, Service, ServiceSettings, SnapshotsOf,
    StatsRequest, Tenant, Violation, WriteOptions, WriteStatus, with_trace,
};

pub(super) struct Member {
    pub(super) service: Service,
    pub(super) folder: TempDir,
    pub(super) address: String,
}

pub(super) async fn cluster_settings(address: Option<&str>, bootstrap: Option<&str>) -> ClusterSettings {
    // Each node has its own loopback address, so that no other socket can take its port while it is stopped.
    let unused = format!("127.{}.{}.{}:0", fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255));
    let listener = TcpListener::bind(address.unwrap_or(&unused)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    ClusterSettings {
        listener: PeerListener::new(listener, None),
        address,
        zone: None,
        bootstrap: bootstrap.map(str::to_owned).into_iter().collect(),
        key: Some("secret".to_owned()),
        alt_key: None,
        tls: None,
        replace_after: Duration::from_secs(300),
        replace_damaged: true,
        waits_for: watch::Sender::default(),
    }
}

pub(super) async fn open(folder: &TempDir, address: Option<&str>, bootstrap: Option<&str>) -> (Service, String) {
    let cluster = cluster_settings(address, bootstrap).await;
    let (address, waits_for) = (cluster.address.clone(), cluster.waits_for.subscribe());
    let opening = Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster);
    let opened = tokio::time::timeout(Duration::from_secs(150), opening).await;
    let service = opened.unwrap_or_else(|_| panic!("the node does not start: {}", *waits_for.borrow())).unwrap();
    service.enable_read_leases();
    (service, address)
}

impl Member {
    pub(super) async fn start(bootstrap: Option<&str>) -> Member {
        let folder = tempfile::tempdir().unwrap();
        let (service, address) = open(&folder, None, bootstrap).await;
        Member { service, folder, address }
    }

    pub(super) async fn upsert(&self, id: u64) {
        self.service.write("c", upsert(vec![point(id, &[1.0, id as f32])]), WAIT).await.unwrap();
    }

    pub(super) async fn has(&self, id: u64) -> bool {
        let ids = vec![PointId::Num(id)];
        let read = self.service.retrieve("c", ids, PayloadSelector::None, VectorSelector::None, READ);
        read.await.unwrap().len() == 1
    }

    pub(super) async fn count(&self) -> u64 {
        self.service.count("c", None, READ).await.unwrap()
    }
}

pub(super) async fn three() -> Vec<Member> {
    let first = Member::start(None).await;
    let (second, third) = (Member::start(Some(&first.address)).await, Member::start(Some(&first.address)).await);
    vec![first, second, third]
}

pub(super) async fn shut_down(members: &[Member]) {
    for member in members {
        member.service.shutdown().await.unwrap();
    }
}

/// Until every shard has as many voters as there are nodes.
pub(super) async fn until_replicated(members: &[Member]) {
    for _ in 0..1_000 {
        let table = members[0].service.fields().shards.table();
        let voters = |group: &Group| group.members().voters.len() == members.len();
        if table.running.values().all(|shard| voters(&shard.group)) && voters(&members[0].service.fields().meta_group) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the groups do not grow");
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_tolerate_the_loss_of_any_one() {
    let mut members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(2, &[("", 2, Metric::Dot)]) };
    members[1].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    // Written on any node, found by later reads on every node.
    for id in 0..60 {
        members[id as usize % 3].upsert(id).await;
        assert!(members[(id as usize + 1) % 3].has(id).await, "{id}");
    }
    until_replicated(&members).await;
    assert_eq!(members[0].service.collection_stats()[0].replicas, [(3, 0), (3, 0)]);
    for turn in 0..3u64 {
        let Member { service, folder, address } = members.remove(0);
        service.shutdown().await.unwrap();
        drop(service);
        for id in 100 * (turn + 1)..100 * (turn + 1) + 20 {
            members[id as usize % 2].upsert(id).await;
        }
        assert_eq!(members[1].count().await, 60 + 20 * (turn + 1));
        let (service, address) = open(&folder, Some(&address), None).await;
        members.push(Member { service, folder, address });
        assert_eq!(members[2].count().await, 60 + 20 * (turn + 1), "a node that is back has the writes it missed");
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_does_not_wait_for_a_lagging_replica() {
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    members[0].upsert(1).await;
    until_replicated(&members).await;
    let replica = |member: &Member| member.service.fields().shards.table().running.values().next().cloned().unwrap();
    let is_follower = |member: &&Member| !replica(member).group.status().is_leader;
    let behind = members.iter().find(is_follower).unwrap();
    // Without consistency, a node answers with its own state once it knows that it is a voter.
    let any = ReadOptions { consistency: Consistency::Any, ..READ };
    while !replica(behind).group.is_active_voter() || behind.service.count("c", None, any).await.unwrap() == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let _stalled = crate::testing::stall_shard(&replica(behind));
    let other = members.iter().find(|member| member.address != behind.address).unwrap();
    other.upsert(2).await;
    assert!(behind.has(2).await);
    assert_eq!(behind.count().await, 2);
    assert_eq!(behind.service.collection_report("c").await.unwrap().point_count, 2);
    assert_eq!(behind.service.count("c", None, any).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_tells_what_a_read_waited_for_in_vain() {
    const SOON: Duration = Duration::from_millis(500);
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    members[0].upsert(1).await;
    let _stalled: Vec<_> = members.iter().map(|member| member.service.stall_changes("c")).collect();
    assert!(tokio::time::timeout(4 * SOON, members[0].upsert(2)).await.is_err());
    let options = ReadOptions { deadline: Some(Instant::now() + SOON), ..READ };
    let (counted, trace) = with_trace(members[0].service.count("c", None, options)).await;
    assert!(matches!(counted, Err(EngineError::Timeout { .. })), "{counted:?}");
    let [stage] = trace.plan.stages.as_slice() else { panic!("{trace:?}") };
    // A follower that lags asks other replicas.
    let is_wait = ["waiting for earlier writes", "count"].contains(&stage.what);
    assert!(is_wait && stage.took >= SOON / 2 && stage.shards.is_empty(), "{stage:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_index_is_complete_once_every_replica_has_built_it() {
    let members = three().await;
    // Each node allows two reads per minute: a read that is retried until the index is built counts once.
    let limits = StrictModeConfig { enabled: Some(true), read_rate_limit: Some(2), ..StrictModeConfig::default() };
    let replicated =
        CollectionConfig { replication_factor: 3, strict_mode: Some(limits), ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    let numbered = |id: u64| Point { payload: payload(json!({"n": id % 3})), ..point(id, &[1.0, 2.0]) };
    members[0].service.write("c", upsert((0..30).map(numbered).collect()), WAIT).await.unwrap();
    let running = members[1].service.fields().shards.table().running.values().next().cloned().unwrap();
    // A replica that does not serve reads yet is not waited for.
    while !running.group.is_active_voter() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let stalled = crate::testing::stall_field_building(&running);
    let key: Path = "n".parse().unwrap();
    let kind = FieldIndexKind::Integer(IntegerParams::default());
    let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    let (service, path) = (members[0].service.clone(), key.clone());
    let mut made = tokio::spawn(async move { service.create_field_index("c", path, schema, WAIT).await });
    for member in &members {
        while !member.service.engine.collection("c").unwrap().config.field_indexes.contains_key(&key) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        member.service.parts.control.reconcile().await.unwrap();
    }
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut made).await.is_err(), "one replica has not built it");
    let ask = |member: &Member, key: &Path| {
        let (service, request) = (member.service.clone(), FacetRequest { key: key.clone(), filter: None, limit: 9 });
        async move { service.facet("c", request, false, READ).await.map(|(hits, _)| hits) }
    };
    let counts = |hits: Vec<FacetHit>| hits.iter().map(|hit| hit.count).collect::<Vec<_>>();
    assert_eq!(counts(ask(&members[0], &key).await.unwrap()), [10, 10, 10]);
    let mut waiting = tokio::spawn(ask(&members[1], &key));
    assert!(tokio::time::timeout(Duration::from_millis(200), &mut waiting).await.is_err(), "answered without an index");
    // Reads do not wait for an index that is not being built.
    let missing = ask(&members[1], &"m".parse().unwrap()).await;
    assert!(matches!(missing, Err(EngineError::NoFacetIndex { .. })), "{missing:?}");
    drop(stalled);
    while !waiting.is_finished() {
        // An index thread that found the index locked is asleep.
        running.signal_index_work();
        members[1].service.fields().background.wake();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(counts(waiting.await.unwrap().unwrap()), [10, 10, 10]);
    assert_eq!(made.await.unwrap().unwrap().status, WriteStatus::Completed);
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_are_of_the_shards_on_all_nodes() {
    let members = three().await;
    let service = &members[0].service;
    service.create_collection(name_of("c"), config(3, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let numbered = |id: u64| Point { payload: payload(json!({"n": id % 10})), ..point(id, &[1.0, 2.0]) };
    service.write("c", upsert((0..60).map(numbered).collect()), WAIT).await.unwrap();
    let (key, kind): (Path, _) = ("n".parse().unwrap(), FieldIndexKind::Integer(IntegerParams::default()));
    let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    service.create_field_index("c", key.clone(), schema, WAIT).await.unwrap();
    let stats = Some(StatsRequest { key: key.clone(), interval: Interval::new(8.0) });
    let request = CountRequest { filter: None, distinct: Some(key), stats };
    let histogram = Some(vec![Bucket { from: 0.0, to: 8.0, count: 48 }, Bucket { from: 8.0, to: 16.0, count: 12 }]);
    let range = Some((OrderValue::Integer(0), OrderValue::Integer(9)));
    let want = Counted { count: 10, stats: Some(FieldStats { count: 60, range, mean: Some(4.5), histogram }) };
    for member in &members {
        assert_eq!(member.service.count_values("c", request.clone(), READ).await.unwrap(), want);
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_limits_count_its_points_on_all_nodes() {
    let members = three().await;
    members[0].service.create_collection(name_of("c"), config(3, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let kind = FieldIndexKind::Integer(IntegerParams::default());
    let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    members[0].service.create_field_index("c", "t".parse().unwrap(), schema, WAIT).await.unwrap();
    let write = async |member: &Member, id: u64, limits: StrictModeConfig| {
        let tenant = Tenant::new(vec![("t".parse().unwrap(), json!(1))]).unwrap().with_limits(limits);
        let (collection, mode) = ("c".to_owned(), CollectionMode::ReadWrite);
        let rights = CollectionRights { collection, mode, tenant: Some(Arc::new(tenant)) };
        let caller = Caller::new(Rights::Collections([rights].into()), Need::WritePoints, None).unwrap();
        let own = Point { payload: payload(json!({"t": 1})), ..point(id, &[1.0, 2.0]) };
        member.service.for_caller(caller).await.unwrap().write("c", upsert(vec![own]), WAIT).await
    };
    let (points, payloads) = (
        StrictModeConfig { max_points_count: Some(6), ..StrictModeConfig::default() },
        StrictModeConfig { max_collection_payload_size_bytes: Some(6 * 7), ..StrictModeConfig::default() },
    );
    for id in 0..6 {
        write(&members[id as usize % 3], id, points.clone()).await.unwrap();
    }
    for member in &members {
        let refused = write(member, 6, points.clone()).await;
        assert!(matches!(refused, Err(EngineError::Strict(Violation::Points { limit: 6 }))), "{refused:?}");
        let refused = write(member, 6, payloads.clone()).await;
        assert!(matches!(refused, Err(EngineError::Strict(Violation::PayloadBytes { limit: 42 }))), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_by_a_new_vector_waits_until_the_shards_have_it() {
    let members = three().await;
    for name in ["b", "c"] {
        let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
        members[0].service.create_collection(name_of(name), replicated, None).await.unwrap();
    }
    until_replicated(&members).await;
    members[0].upsert(1).await;
    assert!(members[1].has(1).await);
    // One thread reconfigures a node's shards, and now waits for one of them.
    let stalled = members[1].service.stall_changes("b");
    let new = || NewVector::Dense(VectorParams::new(2, Metric::Dot));
    let busy = {
        let service = members[0].service.clone();
        tokio::spawn(async move { service.create_vector("b", "v".to_owned(), new(), WAIT).await })
    };
    tokio::time::sleep(Duration::from_millis(200)).await;
    members[0].service.create_vector("c", "v".to_owned(), new(), WAIT).await.unwrap();
    let named = Point { vectors: [("v".to_owned(), Vector::Dense(vec![1.0, 1.0]))].into(), ..point(2, &[1.0, 1.0]) };
    members[0].service.write("c", upsert(vec![named]), WAIT).await.unwrap();
    let mut search = {
        let service = members[1].service.clone();
        let mut request = near(&[1.0, 1.0]);
        request.root.using = "v".to_owned();
        tokio::spawn(async move { service.query("c", request, READ).await })
    };
    let early = tokio::time::timeout(Duration::from_millis(500), &mut search).await;
    drop(stalled);
    let found = match early {
        Ok(found) => found,
        Err(_) => search.await,
    };
    assert_eq!(found.unwrap().unwrap().len(), 1);
    busy.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partitioned_node_answers_reads_without_consistency() {
    let mut members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    members[0].upsert(1).await;
    assert_eq!(members[2].count().await, 1);
    let left = members.pop().unwrap();
    for member in members {
        member.service.shutdown().await.unwrap();
    }
    tokio::time::sleep(quiver_runtime::timing::META_LEASE).await;
    let any = ReadOptions { consistency: Consistency::Any, ..READ };
    assert_eq!(left.service.count("c", None, any).await.unwrap(), 1);
    // Another name may have become an alias by now: a caller with a right to that collection is not refused for good.
    let right = CollectionRights { collection: "c".to_owned(), mode: CollectionMode::Read, tenant: None };
    let caller = Caller::new(Rights::Collections([right].into()), Need::ReadPoints, None).unwrap();
    let reader = left.service.for_caller(caller).await.unwrap();
    reader.check_access("c").await.unwrap();
    let (unknown, exists) = tokio::join!(reader.check_access("another"), left.service.collection_exists("c"));
    assert!(matches!(unknown, Err(EngineError::Unavailable { .. })), "{unknown:?}");
    assert!(
        matches!(exists, Err(AdminError::Engine(EngineError::Unavailable { .. }))),
        "it may have been deleted by now: {exists:?}"
    );
    let soon = ReadOptions { deadline: Some(Instant::now() + Duration::from_secs(1)), ..READ };
    assert!(left.service.count("c", None, soon).await.is_err());
    let stored = left.service.snapshots(&SnapshotsOf::Collection("c".to_owned())).await;
    assert!(stored.unwrap().is_empty(), "snapshots are found without a majority");
    let until = Instant::now() + Duration::from_secs(30);
    while left.service.not_ready_reason().is_none() {
        assert!(Instant::now() < until, "ready without a majority");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // An operator sees what there was, and which nodes are missing.
    assert_eq!(left.service.cluster_report().unwrap().leader, None);
    let telemetry = left.service.cluster_telemetry(None).await.unwrap();
    let there: Vec<u64> =
        telemetry.nodes.iter().filter(|(_, status)| status.is_some()).map(|(node, _)| node.id).collect();
    assert_eq!((there, telemetry.collections["c"].shards.len()), (vec![left.service.node_id()], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_whose_raft_group_stopped_is_restarted() {
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    members[0].upsert(1).await;
    let shard = *members[1].service.fields().shards.table().running.keys().next().unwrap();
    let any = ReadOptions { consistency: Consistency::Any, ..READ };
    members[1].service.fields().node.stop_group(shard).await;
    members[0].upsert(2).await;
    let until = Instant::now() + Duration::from_secs(30);
    let counts = || {
        let table = members[1].service.fields().shards.table();
        table.running.get(&shard).is_some_and(|running| running.group.is_active_voter())
    };
    while !counts() || members[1].service.count("c", None, any).await.ok() != Some(2) {
        assert!(Instant::now() < until, "the group is not restarted");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The tests of queries compare all kinds of reads; this one is about the placement of shards.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_reads_and_writes_of_all_shards() {
    let members = three().await;
    let spread = CollectionConfig { replication_factor: 1, ..config(4, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), spread, None).await.unwrap();
    let layouts = members[0].service.shard_layouts("c").await.unwrap();
    let holders: std::collections::BTreeSet<u64> = layouts.iter().map(|layout| layout.replicas[0].node).collect();
    assert_eq!(holders.len(), 3, "the shards are on all nodes");
    for id in 0..60 {
        members[id as usize % 3].upsert(id).await;
        assert!(members[(id as usize + 1) % 3].has(id).await, "{id}");
    }
    for member in &members {
        let report = member.service.collection_report("c").await.unwrap();
        assert_eq!((member.count().await, report.point_count, report.status), (60, 60, CollectionStatus::Green));
        member.service.memory_usage("c", None).await.unwrap();
        let (found, trace) = with_trace(member.service.query("c", near(&[0.0, 1.0]), READ)).await;
        assert_eq!(found.unwrap().len(), 10);
        let answers = &trace.plan.stages[0].shards;
        let nodes = answers.iter().map(|answer| answer.node);
        assert!(nodes.eq(layouts.iter().map(|layout| layout.replicas[0].node)), "{answers:?}");
        let compared = answers.iter().map(|answer| answer.how.as_ref().unwrap().plan.cost.distances);
        assert_eq!(compared.sum::<u64>(), 60, "other nodes tell how they answered");
    }
    // Without the only node of a shard its points cannot be read, but those of the other shards can.
    let gone = members[2].service.node_id();
    members[2].service.shutdown().await.unwrap();
    let owner = |id: u64| layouts[quiver_cluster::shard_of(&PointId::Num(id), 4)].replicas[0].node;
    let options = ReadOptions { deadline: Some(Instant::now() + Duration::from_secs(3)), ..READ };
    let count = members[0].service.count("c", None, options).await;
    assert!(matches!(count, Err(EngineError::Unavailable { .. } | EngineError::Timeout { .. })), "{count:?}");
    let late = WriteOptions { wait: true, deadline: Some(Instant::now() + Duration::from_secs(3)) };
    let kept = (0..60).find(|id| owner(*id) != gone).unwrap();
    let lost = (0..60).find(|id| owner(*id) == gone).unwrap();
    let write = |id: u64, options| members[0].service.write("c", upsert(vec![point(id, &[1.0, 1.0])]), options);
    assert_eq!(write(kept, WAIT).await.unwrap().status, WriteStatus::Completed);
    assert_eq!(write(lost, late).await.unwrap().status, WriteStatus::WaitTimeout);
    shut_down(&members[..2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn many_points_are_fetched_from_other_nodes_in_turns() {
    let members = three().await;
    let spread = CollectionConfig { replication_factor: 1, ..config(4, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), spread, None).await.unwrap();
    let points = (0..3_000).map(|id| point(id, &[1.0, id as f32])).collect();
    members[0].service.write("c", upsert(points), WAIT).await.unwrap();
    let request = ScrollRequest { with_payload: PayloadSelector::All, ..scroll_all() };
    for member in &members {
        let (page, trace) = with_trace(member.service.scroll("c", request.clone(), READ)).await;
        let shown = page.unwrap().points.into_iter().map(|record| (record.id, record.payload));
        assert!(shown.eq((0..3_000).map(|id| (PointId::Num(id), Some(payload(json!({"n": id})).into())))));
        let answers = trace.plan.stages.iter().map(|stage| stage.shards.len());
        assert_eq!(answers.collect::<Vec<_>>(), [4, 4], "the plan has each shard once");
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn integers_beyond_two_to_the_53_are_exact_between_nodes() {
    const FIRST: i64 = 1 << 60;
    let members = three().await;
    let spread = CollectionConfig { replication_factor: 1, ..config(4, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), spread, None).await.unwrap();
    let numbered = |id: u64| Point { payload: payload(json!({"n": FIRST + id as i64})), ..point(id, &[1.0, 2.0]) };
    members[0].service.write("c", upsert((0..30).map(numbered).collect()), WAIT).await.unwrap();
    let range = Range { lt: None, lte: Some((FIRST + 19).into()), gt: Some((FIRST + 9).into()), gte: None };
    let field = FieldCondition { key: "n".parse().unwrap(), predicates: vec![Predicate::Range(range)] };
    let ten = Filter { must: vec![Condition::Field(field)], ..Filter::default() };
    for member in &members {
        assert_eq!(member.service.count("c", Some(ten.clone()), READ).await.unwrap(), 10);
    }
    let delete = PointOp::Delete { select: PointSelector::Filter(ten) };
    members[1].service.write("c", delete, WAIT).await.unwrap();
    assert_eq!(members[2].count().await, 20);
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_of_a_key_follow_its_placement() {
    let members = three().await;
    let ids: Vec<u64> = members.iter().map(|member| member.service.node_id()).collect();
    let custom =
        CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), custom, None).await.unwrap();
    let new = |key: &str, placement: &[u64]| NewShardKey {
        key: ShardKey::Keyword(key.to_owned()),
        shard_count: Some(2),
        replication_factor: Some(2),
        placement: placement.to_vec(),
    };
    members[1].service.create_shard_key("c", new("a", &ids[1..]), false, None).await.unwrap();
    for layout in members[0].service.shard_layouts("c").await.unwrap() {
        let holders: std::collections::BTreeSet<u64> = layout.replicas.iter().map(|replica| replica.node).collect();
        assert_eq!(holders, ids[1..].iter().copied().collect());
    }
    let scope = Scope::keyed("c", Some(ShardKeySelector::Keys(vec![ShardKey::Keyword("a".to_owned())])));
    members[0].service.write(scope, upsert(vec![point(1, &[1.0, 2.0])]), WAIT).await.unwrap();
    assert!(members[2].has(1).await);
    let held = members.iter().map(|member| member.service.collection_stats()[0].held.is_some());
    assert_eq!(held.collect::<Vec<_>>(), [false, true, true]);
    let unknown = members[0].service.create_shard_key("c", new("b", &[ids[0], 5]), false, None).await;
    assert!(matches!(unknown, Err(AdminError::UnknownNodes { nodes, .. }) if nodes == [5]));
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_shard_leaves_the_others_in_use() {
    let mut members = three().await;
    until_replicated(&members).await;
    let custom =
        CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), custom, None).await.unwrap();
    let key = |name: &str| ShardKey::Keyword(name.to_owned());
    for (name, holder) in [("a", 0), ("b", 2)] {
        let placement = vec![members[holder].service.node_id()];
        let new = NewShardKey { key: key(name), shard_count: None, replication_factor: None, placement };
        members[0].service.create_shard_key("c", new, false, None).await.unwrap();
    }
    let Member { service, folder, address } = members.pop().unwrap();
    let lost = service.node_id();
    service.shutdown().await.unwrap();
    drop((service, folder));
    // A new node takes its place.
    let folder = tempfile::tempdir().unwrap();
    let (service, address) = open(&folder, Some(&address), Some(&members[0].address)).await;
    members.push(Member { service, folder, address });
    let report = members[0].service.admin().node_reports().into_iter().find(|node| node.id == lost).unwrap();
    assert_eq!(report.missed, Some(MissedShards { count: 1, collection: "c".to_owned() }));

    let below = |name: &str| Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key(name)])));
    let one = || upsert(vec![point(1, &[1.0, 2.0])]);
    for Member { service, .. } in &members {
        service.write(below("a"), one(), WAIT).await.unwrap();
        assert_eq!(service.count(below("a"), None, READ).await.unwrap(), 1);
        let (written, read) = (service.write(below("b"), one(), WAIT).await, service.count("c", None, READ).await);
        for error in [written.err(), read.err()] {
            let why = error.unwrap().to_string();
            assert!(why.contains("of c is unavailable: the nodes that had its replicas are lost"), "{why}");
        }
    }
    let layouts = members[0].service.shard_layouts("c").await.unwrap();
    let left = layouts.iter().find(|layout| layout.key == Some(key("a"))).unwrap();
    members[0].service.create_snapshot(&SnapshotsOf::Shard("c".to_owned(), left.number)).await.unwrap();
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_replica_is_moved_to_a_node_that_would_not_keep_it() {
    let mut members: Vec<Member> = Vec::new();
    for _ in 0..3 {
        let first = members.first().map(|first| first.address.as_str());
        let settings = cluster_settings(None, first).await;
        let settings = ClusterSettings { replace_after: Duration::from_secs(2), ..settings };
        let (folder, address) = (tempfile::tempdir().unwrap(), settings.address.clone());
        let service = Service::open_in_cluster(ServiceSettings::small(folder.path()), settings).await.unwrap();
        members.push(Member { service, folder, address });
    }
    until_replicated(&members).await;
    let service = &members[0].service;
    service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let holder = service.shard_layouts("c").await.unwrap()[0].replicas[0].node;
    // The first node is asked, so it is not the one that is stopped.
    let mut others = members.iter().filter(|member| member.service.node_id() != holder);
    let (drained, stopped) = (others.next().unwrap().service.node_id(), &others.next().unwrap().service);
    let is_refused = async |to: u64| {
        let moved = service.move_replica("c", 0, (holder, to), None).await;
        let added = service.add_replica("c", 0, (holder, to), None).await;
        [moved, added].iter().all(|one| matches!(one, Err(AdminError::NodeTakesNoReplicas { id, .. }) if *id == to))
    };
    service.drain_node(drained, true, None).await.unwrap();
    assert!(is_refused(drained).await);
    stopped.shutdown().await.unwrap();
    let is_away = |node: &NodeReport| node.id == stopped.node_id() && node.state == NodeState::Away;
    while !service.admin().node_reports().iter().any(is_away) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // It stays away, though it has answered only a moment ago.
    for _ in 0..50 {
        assert!(is_refused(stopped.node_id()).await);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The report may have waited for a leader while the replica left, came back and began to leave again.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_report_that_a_replica_has_left_deletes_no_data() {
    let mut members = three().await;
    let first = members[0].address.clone();
    for _ in 0..2 {
        members.push(Member::start(Some(&first)).await);
    }
    until_replicated(&members).await;
    members[0].service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    members[0].upsert(1).await;
    let from = members[0].service.shard_layouts("c").await.unwrap()[0].replicas[0].node;
    let at = members.iter().position(|member| member.service.node_id() == from).unwrap();
    let (holder, receiver) = (members.remove(at), members.remove(0));
    let (shard, to) =
        (holder.service.parts.control.state().collection("c").unwrap().shards[0], receiver.service.node_id());
    let stop = async |Member { service, folder, address }: Member| {
        service.shutdown().await.unwrap();
        (folder, address)
    };
    let start = async |(folder, address): (TempDir, String)| {
        let (service, address) = open(&folder, Some(&address), None).await;
        Member { service, folder, address }
    };
    let change = async |command: LayoutCommand| {
        members[0].service.parts.control.change_meta(&MetaCommand::Layout(command)).await.unwrap();
    };
    // The shard cannot leave its only replica, as the other node is down.
    let receiver = stop(receiver).await;
    change(LayoutCommand::Place { shard, from: vec![from], to: vec![to] }).await;
    let holder = stop(holder).await;
    change(LayoutCommand::MemberRemoved { shard, id: from }).await;
    let holder = start(holder).await;
    let until = Instant::now() + Duration::from_secs(60);
    let has_point = async |member: &Member| {
        member.service.parts.control.reconcile().await.unwrap();
        let options = ReadOptions { deadline: Some(Instant::now() + Duration::from_secs(1)), ..READ };
        member.service.count("c", None, options).await.ok() == Some(1)
    };
    while !has_point(&holder).await || !has_point(&members[0]).await {
        assert!(Instant::now() < until, "the only replica is gone");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Once it can, it does.
    let receiver = start(receiver).await;
    while !holder.service.fields().shards.table().running.is_empty() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(receiver.count().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_tells_that_there_is_no_room_for_it_and_goes_where_there_is_some() {
    let first = Member::start(None).await;
    first.service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let running = first.service.fields().shards.table().running.values().next().cloned().unwrap();
    let large = payload(json!({"text": "x".repeat(1 << 20)}));
    // Until the log does not reach back to its beginning.
    for id in 0.. {
        let point = Point { payload: large.clone(), ..point(id, &[1.0, 2.0]) };
        first.service.write("c", upsert(vec![point]), WAIT).await.unwrap();
        if running.group.status().purged.is_some() {
            break;
        }
    }
    let (folder, cluster) = (tempfile::tempdir().unwrap(), cluster_settings(None, Some(&first.address)).await);
    let mut settings = ServiceSettings::small(folder.path());
    settings.node.disk_reserve_bytes = u64::MAX;
    let second = Service::open_in_cluster(settings, cluster).await.unwrap();
    // There is no third node to take it.
    first.service.drain_node(first.service.node_id(), true, None).await.unwrap();
    for service in [&first.service, &second] {
        let told = async || service.shard_layouts("c").await.unwrap()[0].transfers().first()?.no_room;
        while told().await != Some(NoRoom::Disk) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    let third = Member::start(Some(&first.address)).await;
    let moved = [ReplicaReport { node: third.service.node_id(), state: ReplicaState::Active, no_room: None }];
    while first.service.shard_layouts("c").await.unwrap()[0].replicas != moved {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_takes_writes_again_once_its_leader_has_left_a_full_disk() {
    let first = Member::start(None).await;
    let second = Member::start(Some(&first.address)).await;
    let (folder, cluster) = (tempfile::tempdir().unwrap(), cluster_settings(None, Some(&first.address)).await);
    let (mut settings, address) = (ServiceSettings::small(folder.path()), cluster.address.clone());
    settings.node.disk_reserve_bytes = u64::MAX;
    let service = Service::open_in_cluster(settings, cluster).await.unwrap();
    let members = [first, second, Member { service, folder, address }];
    until_replicated(&members).await;
    let full = &members[2].service;
    // Each node should lead one of the shards.
    let replicated = CollectionConfig { replication_factor: 3, ..config(3, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    let placed = members[0].service.parts.control.state();
    assert!(placed.layout().placement().values().any(|nodes| nodes[0] == full.node_id()));
    let points = || upsert((0..60).map(|id| point(id, &[1.0, 2.0])).collect());
    let until = Instant::now() + Duration::from_secs(60);
    while let Err(error) = members[0].service.write("c", points(), WAIT).await {
        assert!(Instant::now() < until, "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(full.fields().shards.table().running.values().all(|shard| !shard.group.status().is_leader));
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_shards_go_to_no_node_that_has_just_stopped() {
    let mut members = three().await;
    until_replicated(&members).await;
    let stopped = members.pop().unwrap();
    stopped.service.shutdown().await.unwrap();
    members[0].service.create_collection(name_of("c"), config(6, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let state = members[0].service.parts.control.state();
    let placement = state.layout().placement();
    assert_eq!(placement.len(), 6);
    assert!(placement.values().all(|nodes| !nodes.contains(&stopped.service.node_id())), "{placement:?}");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_and_deleted_collections_are_visible_on_every_node_at_once() {
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    members[2].upsert(1).await;
    let alias = AliasAction::Create { alias: "x".to_owned(), collection: "c".to_owned() };
    members[1].service.update_aliases(vec![alias], None).await.unwrap();
    assert_eq!(members[2].service.count("x", None, READ).await.unwrap(), 1);
    assert!(members[2].service.delete_collection("c", None).await.unwrap());
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shard_keys_and_snapshots_are_made_where_a_new_collection_is_not_known_yet() {
    let members = three().await;
    // Unlike `create_collection`, this does not wait for the other nodes.
    let create = async |name: &str, config: CollectionConfig| {
        let command = MetaCommand::CreateCollection { name: name_of(name), config, created_at: Timestamp(1) };
        members[0].service.parts.control.change_meta(&command).await.unwrap();
    };
    let plain = config(1, &[("", 2, Metric::Dot)]);
    let custom = CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..plain.clone() };
    // Sometimes the others are faster.
    for round in 0..5 {
        let (keyed, name) = (format!("keyed {round}"), format!("plain {round}"));
        create(&keyed, custom.clone()).await;
        let key = ShardKey::Number(1);
        let new = NewShardKey { key, shard_count: None, replication_factor: None, placement: Vec::new() };
        members[1].service.create_shard_key(&keyed, new, false, None).await.unwrap();
        create(&name, plain.clone()).await;
        let of = SnapshotsOf::Collection(name.clone());
        let (known, listed, made) = tokio::join!(
            members[1].service.check_shard(&name, 0),
            members[1].service.snapshots(&of),
            members[2].service.create_snapshot(&of),
        );
        known.unwrap();
        assert!(listed.unwrap().is_empty());
        made.unwrap();
    }
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_grows_into_a_cluster_under_writes() {
    let first = Member::start(None).await;
    first.service.create_collection(name_of("c"), config(1, &[("", 2, Metric::Dot)]), None).await.unwrap();
    let writer = tokio::spawn({
        let service = first.service.clone();
        async move {
            for id in 0..300 {
                service.write("c", upsert(vec![point(id, &[1.0, id as f32])]), WAIT).await.unwrap();
            }
        }
    });
    let second = Member::start(Some(&first.address)).await;
    writer.await.unwrap();
    assert_eq!(first.count().await, 300);
    // Its shard has one replica, which stays in its place: the other node reads from there.
    assert_eq!(second.count().await, 300);
    second.upsert(300).await;
    assert!(first.has(300).await);
    let ids =
        |member: &Member| member.service.parts.control.state().layout().nodes().keys().copied().collect::<Vec<_>>();
    assert_eq!((ids(&first).len(), ids(&first)), (2, ids(&second)));
    for member in [second, first] {
        member.service.shutdown().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_name_themselves_first_found_one_cluster() {
    let mut nodes = vec![cluster_settings(None, None).await, cluster_settings(None, None).await];
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    for (place, node) in nodes.iter_mut().enumerate() {
        node.bootstrap.clone_from(&addresses);
        node.bootstrap.swap(0, place);
    }
    let opened = nodes.into_iter().map(|cluster| async move {
        let (folder, address) = (tempfile::tempdir().unwrap(), cluster.address.clone());
        let service = Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster).await.unwrap();
        Member { service, folder, address }
    });
    let members = futures::future::join_all(opened).await;
    let cluster = |member: &Member| member.service.parts.control.state().layout().cluster().map(str::to_owned);
    assert_eq!(cluster(&members[0]), cluster(&members[1]));
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joined_and_lost_its_log_founds_no_cluster() {
    let first = Member::start(None).await;
    let folder = tempfile::tempdir().unwrap();
    let db_settings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 };
    let logs = LogDb::open(folder.path(), &db_settings).unwrap();
    let asks = cluster_settings(None, Some(&first.address)).await;
    assert!(ClusterIdentity::get(&logs, 77, &asks).await.unwrap().is_joining);
    let alone = cluster_settings(None, None).await;
    assert!(ClusterIdentity::get(&logs, 77, &alone).await.unwrap().is_joining);
    first.service.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_that_starts_again_says_why_it_cannot_join() {
    let (members, folder, address) = loop {
        let mut members = three().await;
        let Member { service, folder, address } = members.remove(2);
        let removed = service.remove_node(service.node_id(), false, None).await;
        service.shutdown().await.unwrap();
        match removed {
            Ok(()) => break (members, folder, address),
            // The leader has dropped the node before it learned of its removal. Such a node starts, and logs the reason later.
            Err(AdminError::Engine(EngineError::OutcomeUnknown { .. })) => shut_down(&members).await,
            Err(error) => panic!("{error}"),
        }
    };
    let cluster = cluster_settings(Some(&address), None).await;
    let refused = Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster).await;
    let why = refused.err().unwrap().to_string();
    assert!(why.contains("was removed from the cluster; start it with an empty volume"), "{why}");
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_address_of_another_one_does_not_push_it_out() {
    let mut members = three().await;
    let are_up = |asked: &Member| {
        let nodes = asked.service.admin().node_reports();
        nodes.len() == 3 && nodes.iter().all(|node| node.state == NodeState::Up)
    };
    let mut new = cluster_settings(None, Some(&members[0].address)).await;
    new.address = members[1].address.clone();
    let (mut waits_for, empty) = (new.waits_for.subscribe(), tempfile::tempdir().unwrap());
    tokio::select! {
        opened = Service::open_in_cluster(ServiceSettings::small(empty.path()), new) => panic!("{:?}", opened.err()),
        why = waits_for.wait_for(|why| why.contains("another node runs at")) => drop(why.unwrap()),
    }
    assert!(are_up(&members[0]));

    let Member { service, folder, .. } = members.pop().unwrap();
    service.shutdown().await.unwrap();
    drop(service);
    let mut known = cluster_settings(None, None).await;
    known.address = members[1].address.clone();
    let service = Service::open_in_cluster(ServiceSettings::small(folder.path()), known).await.unwrap();
    assert!(are_up(&members[0]));
    service.shutdown().await.unwrap();
    shut_down(&members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_nodes_data_does_not_take_its_place() {
    let members = three().await;
    until_replicated(&members).await;
    let (original, folder) = (&members[2], tempfile::tempdir().unwrap());
    original.service.fields().meta.flush().unwrap();
    copy(original.folder.path(), folder.path());
    let elsewhere = cluster_settings(None, None).await;
    let refused = Service::open_in_cluster(ServiceSettings::small(folder.path()), elsewhere).await;
    let why = refused.err().unwrap().to_string();
    assert!(why.contains(&format!("runs at {}, and this one has a copy of its data", original.address)), "{why}");
    shut_down(&members).await;
}

/// As after their volumes were restored elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_all_have_new_addresses_find_each_other() {
    let members = three().await;
    let replicated = CollectionConfig { replication_factor: 3, ..config(1, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    until_replicated(&members).await;
    members[0].upsert(1).await;
    let copied = tempfile::tempdir().unwrap();
    members[2].service.fields().meta.flush().unwrap();
    copy(members[2].folder.path(), copied.path());
    // Bound while the old ones still are, so that none is the same.
    let mut moved = Vec::new();
    for _ in &members {
        moved.push(cluster_settings(None, None).await);
    }
    let addresses: Vec<String> = moved.iter().map(|cluster| cluster.address.clone()).collect();
    shut_down(&members).await;
    let opened = members.into_iter().zip(moved).map(|(Member { service, folder, .. }, mut cluster)| {
        drop(service);
        cluster.bootstrap.clone_from(&addresses);
        async move {
            let address = cluster.address.clone();
            let service = Service::open_in_cluster(ServiceSettings::small(folder.path()), cluster).await.unwrap();
            Member { service, folder, address }
        }
    });
    let members = futures::future::join_all(opened).await;
    for (member, id) in members.iter().zip(2..) {
        assert!(member.has(1).await);
        member.upsert(id).await;
    }
    let meta = &members[0].service.fields().meta;
    let is_registered =
        |member: &Member| meta.state().layout().nodes()[&member.service.node_id()].address == member.address;
    let mut changes = meta.changes();
    let registered = changes.wait_for(|_| members.iter().all(is_registered));
    assert!(tokio::time::timeout(Duration::from_secs(30), registered).await.is_ok_and(|seen| seen.is_ok()));

    // The copy knows only where the original was before.
    let elsewhere = cluster_settings(None, Some(&addresses[2])).await;
    let refused = Service::open_in_cluster(ServiceSettings::small(copied.path()), elsewhere).await;
    let why = refused.err().unwrap().to_string();
    assert!(why.contains(&format!("runs at {}, and this one has a copy of its data", addresses[2])), "{why}");
    shut_down(&members).await;
}

/// Of a node that starts again, and of one that is gone for good.
#[tokio::test(flavor = "multi_thread")]
async fn what_interrupted_recoveries_have_left_is_deleted() {
    let mut members = three().await;
    let Member { service, folder, address } = members.pop().unwrap();
    let nodes = [service.node_id(), members[0].service.node_id(), 7];
    let names = nodes.map(|node| CollectionName::restoring(&format!("{node:016x}-1")));
    for name in names.clone() {
        let (config, created_at) = (config(1, &[("", 2, Metric::Dot)]), Timestamp(1));
        let begin = MetaCommand::CreateCollection { name, config, created_at };
        service.parts.control.change_meta(&begin).await.unwrap();
    }
    service.shutdown().await.unwrap();
    drop(service);
    let (service, address) = open(&folder, Some(&address), None).await;
    members.push(Member { service, folder, address });
    let state = members[2].service.parts.control.state();
    assert!(state.collections().map(|one| one.name.as_str()).eq([names[1].as_str()]));
    for member in &members {
        member.service.shutdown().await.unwrap();
    }
}

/// After the restart each node has the `meta` state that was last flushed, and needs a leader for later changes.
#[tokio::test(flavor = "multi_thread")]
async fn shards_created_just_before_all_nodes_were_killed_survive() {
    let members = three().await;
    until_replicated(&members).await;
    for member in &members {
        member.service.fields().meta.flush().unwrap();
    }
    let replicated = CollectionConfig { replication_factor: 3, ..config(2, &[("", 2, Metric::Dot)]) };
    members[0].service.create_collection(name_of("c"), replicated, None).await.unwrap();
    for id in 0..20 {
        members[id as usize % 3].upsert(id).await;
    }
    let killed = members.iter().map(|member| {
        let folder = tempfile::tempdir().unwrap();
        copy(member.folder.path(), folder.path());
        (folder, member.address.clone())
    });
    let killed: Vec<(TempDir, String)> = killed.collect();
    for member in members {
        member.service.shutdown().await.unwrap();
    }
    let opened = killed.into_iter().map(|(folder, address)| async move {
        let (service, address) = open(&folder, Some(&address), None).await;
        Member { service, folder, address }
    });
    let members = futures::future::join_all(opened).await;
    for member in &members {
        assert_eq!(member.count().await, 20);
    }
    shut_down(&members).await;
}
