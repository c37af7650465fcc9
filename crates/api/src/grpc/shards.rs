//! Conversion of new shard keys, copies of points between them, and the state of shards (docs/protocol.md, "Shard keys").

use quiver_service::{NewShardKey, PointCopy, ReplicaState, ReshardingReport, ShardLayout};

use super::filter::filter_if_given;
use super::pb;
use super::point::{choice_from_wire, required};
use super::shard_key::{key_from_wire, wire_from_key};
use crate::checks::{self, At, Checked, ValidationErrors};

/// A new shard key, of `CreateShardKey` or `UpdateCollectionClusterSetup`.
pub(super) fn shard_key(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::CreateShardKey>,
) -> Checked<NewShardKey> {
    let wire = required(errors, at, wire)?;
    let key = key_from_wire(errors, at.field("shard_key"), wire.shard_key);
    let shard_count =
        wire.shards_number.map(|count| checks::at_least(errors, at.field("shards_number"), count, 1)).transpose();
    let replicas = wire
        .replication_factor
        .map(|count| checks::at_least(errors, at.field("replication_factor"), count, 1))
        .transpose();
    // Validated, but without effect: the new shards are empty, so their replicas are active at once.
    let state =
        wire.initial_state.map(|state| choice_from_wire::<pb::ReplicaState>(errors, at.field("initial_state"), state));
    state.transpose()?;
    let (shard_count, replication_factor) = (shard_count?, replicas?);
    Ok(NewShardKey { key: key?, shard_count, replication_factor, placement: wire.placement })
}

/// A copy of points from one shard key to another.
pub(super) fn point_copy(errors: &mut ValidationErrors, at: At<'_>, wire: pb::ReplicatePoints) -> Checked<PointCopy> {
    let from = key_from_wire(errors, at.field("from_shard_key"), wire.from_shard_key);
    let to = key_from_wire(errors, at.field("to_shard_key"), wire.to_shard_key);
    let filter = filter_if_given(errors, at.field("filter"), wire.filter);
    checks::point_copy(errors, at, (from?, to?), filter?)
}

/// The replicas of a collection's shards.
pub(super) fn wire_from_shards(
    layouts: Vec<ShardLayout>,
    resharding: Option<ReshardingReport>,
    node_id: u64,
) -> pb::CollectionClusterInfoResponse {
    let number = |layout: &ShardLayout| u32::try_from(layout.number).unwrap_or(u32::MAX);
    let key = |layout: &ShardLayout| layout.key.clone().map(wire_from_key);
    let mut wire =
        pb::CollectionClusterInfoResponse { peer_id: node_id, shard_count: layouts.len() as u64, ..Default::default() };
    wire.resharding_operations.extend(resharding.map(|report| pb::ReshardingInfo {
        shard_id: report.to.first().map_or(0, |number| u32::try_from(*number).unwrap_or(u32::MAX)),
        peer_id: report.node.unwrap_or(node_id),
        direction: match report.to.len() > report.from {
            true => pb::ReshardingDirection::Up.into(),
            false => pb::ReshardingDirection::Down.into(),
        },
        shard_key: report.key.map(wire_from_key),
    }));
    for layout in &layouts {
        let transfers = layout.transfers().into_iter().map(|transfer| pb::ShardTransferInfo {
            shard_id: number(layout),
            to_shard_id: None,
            from: transfer.from,
            to: transfer.to,
            sync: transfer.keeps_source,
        });
        wire.shard_transfers.extend(transfers);
        for replica in &layout.replicas {
            let (shard_id, shard_key, state) = (number(layout), key(layout), wire_from_replica_state(replica.state));
            match layout.local.as_ref().filter(|_| replica.node == node_id) {
                Some(local) => wire.local_shards.push(pb::LocalShardInfo {
                    shard_id,
                    points_count: local.point_count,
                    state: state.into(),
                    shard_key,
                }),
                None => wire.remote_shards.push(pb::RemoteShardInfo {
                    shard_id,
                    peer_id: replica.node,
                    state: state.into(),
                    shard_key,
                }),
            }
        }
    }
    wire
}

/// A replica that is about to be removed is still active.
fn wire_from_replica_state(state: ReplicaState) -> pb::ReplicaState {
    match state {
        ReplicaState::Active | ReplicaState::Leaving => pb::ReplicaState::Active,
        ReplicaState::Partial => pb::ReplicaState::Partial,
        ReplicaState::Initializing => pb::ReplicaState::Initializing,
        ReplicaState::Dead => pb::ReplicaState::Dead,
    }
}
