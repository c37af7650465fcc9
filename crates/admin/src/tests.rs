//! Tests of the logic that needs no running node. Those of whole operations are in `quiver-service`.

use quiver_cluster::{ColdTotals, Counts, LayoutCommand, MetaCommand, MetaState, NodeId, NodeState, Placement};
use quiver_model::datetime::Timestamp;
use quiver_model::{CollectionConfig, CollectionName, Metric, ShardId, VectorParams, VectorsConfig};
use quiver_shard::ShardStatus;

use crate::expiry::ExpiryCounts;
use crate::index_work::acknowledge;
use crate::nodes::node_reports;
use crate::reports::{ShardStats, report};
use crate::*;

/// Returns a cluster of the nodes 1 and 2, with a collection `c` whose only shard is on `replicas`.
fn cluster(replicas: &[NodeId]) -> MetaState {
    let mut state = MetaState::default();
    for id in [1, 2] {
        state.apply(id, MetaCommand::Layout(LayoutCommand::Join { id, address: id.to_string(), zone: None })).unwrap();
    }
    // Each vector takes 1 KiB.
    let by_name = [(String::new(), VectorParams::new(256, Metric::Dot))].into();
    let mut config = CollectionConfig::new(VectorsConfig { is_single: true, by_name });
    (config.shard_number, config.replication_factor) = (1, replicas.len() as u32);
    config.optimizers.indexing_threshold = Some(10);
    let name = CollectionName::new("c").unwrap();
    state.apply(3, MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }).unwrap();
    let places = Placement::unit(state.collection("c").unwrap().shards[0], replicas.to_vec());
    state.apply(4, MetaCommand::Layout(LayoutCommand::PlaceNew { places })).unwrap();
    state
}

fn report_of_node_1(replicas: &[NodeId], state: NodeState) -> NodeReport {
    let mut cluster = cluster(replicas);
    cluster.apply(5, MetaCommand::Layout(LayoutCommand::SetState { id: 1, from: NodeState::Up, state })).unwrap();
    node_reports(&cluster).remove(0)
}

fn report_of(status: Option<ShardStatus>, cold: Option<&ColdTotals>, expiry: Option<ExpiryCounts>) -> CollectionReport {
    let collection = cluster(&[1]).collection("c").cloned().unwrap();
    let stats = status.map(|status| vec![(collection.shards[0], ShardStats { status, fields: Vec::new() })]);
    report(&collection, stats, cold, expiry)
}

#[test]
fn a_drained_node_is_stuck_only_if_too_few_nodes_remain() {
    let stuck = StuckReplicas { count: 1, node_count: 1, wanted_node_count: 2, collection: "c".to_owned() };
    assert_eq!(report_of_node_1(&[1, 2], NodeState::Draining).stuck, Some(stuck));
    assert_eq!(report_of_node_1(&[1], NodeState::Draining).stuck, None);
}

#[test]
fn a_shard_is_missed_only_if_its_only_replica_is_unreachable() {
    let missed = MissedShards { count: 1, collection: "c".to_owned() };
    assert_eq!(report_of_node_1(&[1], NodeState::Away).missed, Some(missed));
    assert_eq!(report_of_node_1(&[1, 2], NodeState::Away).missed, None);
    assert_eq!(report_of_node_1(&[1], NodeState::Draining).missed, None);
}

#[test]
fn a_new_replica_replaces_a_leaving_one_or_copies_the_leader() {
    use ReplicaState::*;
    let states = (1..).zip([Active, Active, Leaving, Partial, Initializing, Dead]);
    let replicas = states.map(|(node, state)| ReplicaReport { node, state, no_room: None }).collect();
    let layout = ShardLayout { shard: ShardId(1), number: 0, key: None, replicas, leader: Some(2), local: None };
    let transfer = |from, to, keeps_source| TransferReport { from, to, keeps_source, no_room: None };
    assert_eq!(layout.transfers(), [transfer(3, 4, false), transfer(2, 5, true)]);
    assert_eq!(ShardLayout { leader: None, ..layout }.transfers()[1], transfer(1, 5, true));
}

#[test]
fn a_collection_is_yellow_above_its_indexing_threshold_and_red_without_statistics() {
    let unindexed = |tail_vector_count| Some(ShardStatus { tail_vector_count, ..ShardStatus::default() });
    let statuses = [unindexed(10), unindexed(11), None].map(|status| report_of(status, None, None).status);
    assert_eq!(statuses, [CollectionStatus::Green, CollectionStatus::Yellow, CollectionStatus::Red]);
}

#[test]
fn a_report_counts_cold_points_but_not_expired_ones() {
    let status = ShardStatus { point_count: 10, ..ShardStatus::default() };
    let cold = ColdTotals { shards: 2, image_bytes: 0, counts: Counts { points: 100, ..Counts::default() } };
    let report = report_of(Some(status), Some(&cold), Some(ExpiryCounts { live: 7, expired: 3 }));
    assert_eq!((report.point_count, report.expired_count, report.shard_count), (107, Some(3), 3));
}

#[tokio::test]
async fn a_committed_change_does_not_fail_if_its_index_work_times_out() {
    let options = quiver_engine::WriteOptions { wait: true, deadline: Some(Instant::now()) };
    let ack = acknowledge(7, "a test", std::future::pending(), options).await.unwrap();
    assert_eq!((ack.operation_id, ack.status), (7, quiver_engine::WriteStatus::WaitTimeout));
}
