//! Tests of snapshots with shards on several nodes, over loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use quiver_backup::snapshots::{ShardManifest, SnapshotSource, SnapshotsOf};
use quiver_cluster::shard_of as shard_of_id;
use quiver_model::collection::{CollectionConfig, ShardKey, ShardKeySelector, ShardingMethod};
use quiver_model::{Metric, Point, PointId, VectorName};
use serde_json::json;
use tempfile::TempDir;

use super::cluster::open;
use super::snapshots::{files_below, local_graph, of, shard_of, shards_in};
use super::{READ, WAIT, config, name_of, num, payload, point, upsert};
use crate::{BackupError, EngineError, NewShardKey, Scope, Service};

struct Nodes {
    services: Vec<Service>,
    folders: Vec<TempDir>,
}

impl Nodes {
    async fn three() -> Nodes {
        let folders: Vec<TempDir> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
        let (first, address) = open(&folders[0], None, None).await;
        let (second, _) = open(&folders[1], None, Some(&address)).await;
        let (third, _) = open(&folders[2], None, Some(&address)).await;
        Nodes { services: vec![first, second, third], folders }
    }

    /// With collection `c`, written to.
    async fn with(shards: u32, replicas: u32, points: Vec<Point>) -> Nodes {
        let nodes = Nodes::three().await;
        let config = CollectionConfig { replication_factor: replicas, ..config(shards, &[("", 2, Metric::Dot)]) };
        nodes.services[0].create_collection(name_of("c"), config, None).await.unwrap();
        for chunk in points.chunks(20) {
            nodes.services[0].write("c", upsert(chunk.to_vec()), WAIT).await.unwrap();
        }
        nodes
    }

    fn snapshots(&self, node: usize) -> PathBuf {
        self.folders[node].path().join("snapshots")
    }

    fn parts(&self, node: usize) -> Vec<PathBuf> {
        files_below(&self.snapshots(node).join("tmp"))
    }

    /// Waits until a node is sending a part to `asked`; returns the sender.
    async fn sender(&self, asked: usize) -> usize {
        let until = Instant::now() + Duration::from_secs(60);
        loop {
            let has_come =
                self.parts(asked).iter().any(|part| std::fs::metadata(part).is_ok_and(|part| part.len() > 0));
            let sends = |service: &Service| service.parts.snapshots.store.sending.available_permits() < 4;
            match self.services.iter().position(sends).filter(|_| has_come) {
                Some(sender) => return sender,
                None => assert!(Instant::now() < until, "nothing is sent"),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until no part is being sent and `asked` has no unfinished files.
    async fn until_quiet(&self, asked: usize) {
        let until = Instant::now() + Duration::from_secs(60);
        let is_busy = |service: &Service| service.parts.snapshots.store.sending.available_permits() < 4;
        while self.services.iter().any(is_busy) || !self.parts(asked).is_empty() {
            assert!(Instant::now() < until, "{:?} are left", self.parts(asked));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn stop(self) {
        for service in &self.services {
            service.shutdown().await.unwrap();
        }
    }
}

fn small(ids: std::ops::Range<u64>) -> Vec<Point> {
    ids.map(|id| point(id, &[id as f32, 1.0])).collect()
}

/// 48 points of 1 MiB each: at the pace of a part about half a second.
fn large() -> Vec<Point> {
    let text = "x".repeat(1 << 20);
    (0..48).map(|id| Point { payload: payload(json!({"text": text})), ..point(id, &[1.0, 1.0]) }).collect()
}

async fn upload(service: &Service, path: &std::path::Path) -> SnapshotSource {
    let mut receiving = service.receive_snapshot().unwrap();
    for chunk in std::fs::read(path).unwrap().chunks(100_000) {
        receiving.write(chunk.to_vec()).await.unwrap();
    }
    receiving.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_replica_of_a_recovered_collection_has_the_graph_of_a_source_on_another_node() {
    let nodes = Nodes::with(1, 2, Vec::new()).await;
    // In descending order, so that a graph that is built from the snapshot would differ.
    for first in [1_800, 1_200, 600, 0] {
        let points = (first..first + 600).map(|id| point(id, &[(id as f32).sin(), (id as f32 * 0.37).cos()]));
        nodes.services[0].write("c", upsert(points.collect()), WAIT).await.unwrap();
    }
    let mut sources = Vec::new();
    for service in &nodes.services {
        // This waits for the last write.
        service.count("c", None, READ).await.unwrap();
        sources.push(local_graph(service, "c").await);
    }
    let asked = sources.iter().position(Option::is_none).unwrap();
    let made = nodes.services[asked].create_snapshot(&of("c")).await.unwrap();
    let source = upload(&nodes.services[asked], &nodes.snapshots(asked).join("c").join(made.name)).await;
    nodes.services[asked].recover_collection(name_of("copy"), source, None).await.unwrap();
    let mut copies = Vec::new();
    for service in &nodes.services {
        copies.extend(local_graph(service, "copy").await);
    }
    assert!(copies.len() == 2 && copies[0] == copies[1] && copies[0].len() == 2_400);
    assert!(sources.iter().flatten().any(|source| *source == copies[0]));
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_makes_and_recovers_snapshots_of_all_shards() {
    let nodes = Nodes::with(4, 1, small(0..300)).await;
    for node in 0..3 {
        let made = nodes.services[node].create_snapshot(&of("c")).await.unwrap();
        assert_eq!(nodes.services[node].snapshots(&of("c")).await.unwrap(), std::slice::from_ref(&made));
        let path = nodes.snapshots(node).join("c").join(&made.name);
        let shards = shards_in(&path);
        assert_eq!(shards.iter().map(|(place, _)| *place).collect::<Vec<_>>(), [0, 1, 2, 3]);
        let ids: BTreeSet<u64> =
            shards.iter().flat_map(|(_, points)| points).map(|point| num(point.id.clone())).collect();
        assert_eq!(ids, (0..300).collect());
        // Recovered by another node, with a new placement of the shards.
        let other = &nodes.services[(node + 1) % 3];
        let name = format!("from {node}");
        let source = upload(other, &path).await;
        other.recover_collection(name_of(&name), source, made.checksum).await.unwrap();
        for service in &nodes.services {
            assert_eq!(service.count(&name, None, READ).await.unwrap(), 300);
        }
    }
    // Each shard, on a node with or without a replica, stored or streamed, and recovered by another node.
    for number in 0..4 {
        let (node, other) = (number as usize % 3, (number as usize + 1) % 3);
        let made = nodes.services[node].create_snapshot(&shard_of("c", number)).await.unwrap();
        let path = nodes.snapshots(node).join(format!("c/shards/{number}")).join(&made.name);
        let streamed = nodes.services[other].stream_shard_snapshot("c", number).await.unwrap();
        let chunks: Vec<Vec<u8>> = streamed.chunks.map(Result::unwrap).collect().await;
        assert_eq!(chunks.concat(), std::fs::read(&path).unwrap());
        let gone: Vec<u64> = (0..300).filter(|id| shard_of_id(&PointId::Num(*id), 4) == number as usize).collect();
        let select = super::by_ids(&gone);
        nodes.services[0].write("c", quiver_model::PointOp::Delete { select }, WAIT).await.unwrap();
        assert_eq!(nodes.services[2].count("c", None, READ).await.unwrap(), 300 - gone.len() as u64);
        let source = upload(&nodes.services[other], &path).await;
        nodes.services[other].recover_shard("c", number, source, None).await.unwrap();
        for service in &nodes.services {
            assert_eq!(service.count("c", None, READ).await.unwrap(), 300);
        }
    }
    let made = nodes.services[2].create_snapshot(&SnapshotsOf::Node).await.unwrap();
    let in_all: usize = shards_in(&nodes.snapshots(2).join(&made.name)).iter().map(|(_, points)| points.len()).sum();
    assert_eq!(in_all, 4 * 300);
    nodes.until_quiet(2).await;
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_compares_shards_and_brings_them_up_to_date() {
    let nodes = Nodes::with(2, 1, small(0..200)).await;
    for number in 0..2 {
        let mut manifests = Vec::new();
        for service in &nodes.services {
            manifests.push(service.shard_manifest("c", number).await.unwrap());
        }
        let [manifest, others @ ..] = manifests.as_slice() else { unreachable!() };
        assert!(manifest.len() > 2 && others.iter().all(|other| other == manifest), "{manifests:?}");
        for node in 0..3 {
            let (service, other) = (&nodes.services[node], &nodes.services[(node + 1) % 3]);
            assert!(service.stream_partial_snapshot("c", number, manifest.clone()).await.unwrap().is_none());
            let whole = service.stream_partial_snapshot("c", number, ShardManifest::new()).await.unwrap().unwrap();
            let mut receiving = other.receive_snapshot().unwrap();
            let mut chunks = whole.chunks;
            while let Some(chunk) = chunks.next().await {
                receiving.write(chunk.unwrap()).await.unwrap();
            }
            // Points are changed, added and deleted.
            let changed = (150..250).map(|id| point(id, &[number as f32, 7.0])).collect();
            nodes.services[0].write("c", upsert(changed), WAIT).await.unwrap();
            let select = super::by_ids(&(20..40).collect::<Vec<_>>());
            nodes.services[0].write("c", quiver_model::PointOp::Delete { select }, WAIT).await.unwrap();
            assert_ne!(service.shard_manifest("c", number).await.unwrap(), *manifest);
            other.recover_partial_snapshot("c", number, receiving.into(), None).await.unwrap();
            assert_eq!(service.shard_manifest("c", number).await.unwrap(), *manifest);
        }
    }
    nodes.until_quiet(2).await;
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_collection_keeps_its_replication_factors() {
    let nodes = Nodes::three().await;
    let custom = CollectionConfig {
        sharding_method: Some(ShardingMethod::Custom),
        replication_factor: 2,
        ..config(1, &[("", 2, Metric::Dot)])
    };
    nodes.services[0].create_collection(name_of("c"), custom, None).await.unwrap();
    let key = |name: &str| ShardKey::Keyword(name.to_owned());
    for (name, replication_factor) in [("a", None), ("b", Some(3))] {
        let new = NewShardKey { key: key(name), shard_count: Some(2), replication_factor, placement: Vec::new() };
        nodes.services[1].create_shard_key("c", new, false, None).await.unwrap();
        let scope = Scope::keyed("c", Some(ShardKeySelector::Keys(vec![key(name)])));
        nodes.services[2].write(scope, upsert(small(0..50)), WAIT).await.unwrap();
    }
    let made = nodes.services[0].create_snapshot(&of("c")).await.unwrap();
    let source = upload(&nodes.services[1], &nodes.snapshots(0).join("c").join(&made.name)).await;
    nodes.services[1].recover_collection(name_of("d"), source, None).await.unwrap();
    let layouts = nodes.services[2].shard_layouts("d").await.unwrap();
    let wanted: Vec<usize> = layouts.iter().map(|layout| layout.replicas.len()).collect();
    assert_eq!(wanted, [2, 2, 3, 3]);
    assert_eq!(nodes.services[2].count("d", None, READ).await.unwrap(), 100);
    nodes.stop().await;
}

/// Each shard has all writes up to one log index, and every write acknowledged before the snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_under_writes_has_each_shard_at_one_log_index() {
    const IDS: u64 = 40;
    let nodes = Nodes::with(3, 2, Vec::new()).await;
    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let writer = tokio::spawn({
        let (service, stop, acknowledged) = (nodes.services[1].clone(), Arc::clone(&stop), Arc::clone(&acknowledged));
        async move {
            let mut turn = 0;
            while !stop.load(Ordering::Relaxed) {
                turn += 1;
                service.write("c", upsert(vec![point(turn % IDS, &[turn as f32, 0.0])]), WAIT).await.unwrap();
                acknowledged.store(turn, Ordering::Release);
            }
        }
    });
    for round in 0..6 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let node = round % 3;
        let before = acknowledged.load(Ordering::Acquire);
        let made = nodes.services[node].create_snapshot(&of("c")).await.unwrap();
        let path = nodes.snapshots(node).join("c").join(&made.name);
        for (place, points) in shards_in(&path) {
            let turn = |point: &Point| match &point.vectors[&VectorName::new()] {
                quiver_model::Vector::Dense(values) => values[0] as u64,
                other => panic!("{other:?}"),
            };
            let found: BTreeMap<u64, u64> = points.iter().map(|point| (num(point.id.clone()), turn(point))).collect();
            let own = |turn: &u64| shard_of_id(&PointId::Num(turn % IDS), 3) == place;
            let last = found.values().copied().max().unwrap_or(0);
            let wanted: BTreeMap<u64, u64> = (1..=last).filter(own).map(|turn| (turn % IDS, turn)).collect();
            assert_eq!(found, wanted, "shard {place}");
            let newest = (1..=before).filter(own).max().unwrap_or(0);
            assert!(last >= newest, "shard {place} has {last}, and {newest} had been acknowledged");
        }
    }
    stop.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_is_fetched_from_another_replica_when_one_fails_midway() {
    let nodes = Nodes::with(1, 2, large()).await;
    let layout = nodes.services[0].shard_layouts("c").await.unwrap().remove(0);
    let holds = |service: &Service| layout.replicas.iter().any(|replica| replica.node == service.node_id());
    let asked = nodes.services.iter().position(|service| !holds(service)).unwrap();
    let making = tokio::spawn({
        let service = nodes.services[asked].clone();
        async move { service.create_snapshot(&of("c")).await }
    });
    let sender = nodes.sender(asked).await;
    // It refuses further requests.
    nodes.services[sender].fields().gate.close(Instant::now()).await;
    let come: u64 = nodes.parts(asked).iter().filter_map(|part| Some(std::fs::metadata(part).ok()?.len())).sum();
    assert!(come < 40 << 20, "the part was already complete");
    let made = making.await.unwrap().unwrap();
    let shards = shards_in(&nodes.snapshots(asked).join("c").join(&made.name));
    assert_eq!(shards[0].1.len(), 48);
    nodes.until_quiet(asked).await;
    nodes.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_snapshots_leave_no_files() {
    let nodes = Nodes::with(1, 1, large()).await;
    let holder = nodes.services[0].shard_layouts("c").await.unwrap()[0].replicas[0].node;
    let asked = nodes.services.iter().position(|service| service.node_id() != holder).unwrap();
    let service = &nodes.services[asked];
    // A caller that disconnects.
    let streaming = tokio::spawn({
        let service = service.clone();
        async move { service.stream_shard_snapshot("c", 0).await.map(|_| ()) }
    });
    nodes.sender(asked).await;
    streaming.abort();
    nodes.until_quiet(asked).await;
    // A collection that is deleted during the snapshot.
    let making = tokio::spawn({
        let service = service.clone();
        async move { service.create_snapshot(&of("c")).await }
    });
    nodes.sender(asked).await;
    nodes.services[(asked + 1) % 3].delete_collection("c", None).await.unwrap();
    let made = making.await.unwrap();
    assert!(matches!(made, Err(BackupError::Engine(EngineError::Unavailable { .. }))), "{made:?}");
    nodes.until_quiet(asked).await;
    assert_eq!(files_below(&nodes.snapshots(asked).join("c")), Vec::<PathBuf>::new());
    nodes.stop().await;
}
