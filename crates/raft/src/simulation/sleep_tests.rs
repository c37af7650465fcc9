//! Tests that sleeping followers replace a leader that has stopped serving, although its node still responds.

use std::sync::Arc;
use std::time::Duration;

use super::executor::{self, current};
use super::scenarios::three_replicas_with;
use super::world::{Crash, NodeId, World};
use super::{is_verbose, seeds};
use crate::testing::{SHARD, settings};
use crate::{Change, Settings, runtime};

const LINKS_FROM_LEADER: [(NodeId, NodeId); 2] = [(1, 2), (1, 3)];

/// Injects a fault into a sleeping group that node 1 leads. A few seconds later, a write through node 2 must succeed.
fn check_recovery(fault: impl AsyncFnOnce(&Arc<World>) + Copy + 'static) {
    for seed in seeds(8) {
        let outcome = executor::run(seed, is_verbose(), async move {
            // The group goes to sleep as soon as it is idle, as it does on a node with many active groups.
            let (_directory, guard) = three_replicas_with(Settings { lingering_max: 0, ..settings() }, true).await;
            fault(&guard.0).await;
            runtime::sleep(Duration::from_secs(3)).await;
            guard.0.on(2, |group, _| async move { group.propose(1_u64.to_be_bytes().to_vec()).await }).await
        });
        assert!(matches!(outcome.result, Ok(Some(Ok(_)))), "seed {seed}: {:?}", outcome.result);
    }
}

/// Drops the leader's messages during `work`, which must be too short for the followers to miss the leader's node.
async fn without_messages(world: &World, work: impl Future<Output = ()>) {
    world.cut(LINKS_FROM_LEADER);
    work.await;
    runtime::sleep(Duration::from_millis(20)).await;
    world.mend(LINKS_FROM_LEADER);
}

async fn wake_leader(world: &World) {
    world.on(1, |group, _| async move { group.wake_to_lead().await }).await.unwrap();
}

async fn transfer_to(world: &World, successor: NodeId) {
    let change = Change::TransferLeader(successor);
    world.on(1, |group, _| async move { group.change_if_leader(change).await.unwrap() }).await.unwrap();
}

/// Stops the replica on node 1, and returns whether the node reports that to all of its sleeping followers.
async fn stop_leader(world: &World) -> bool {
    let (process, node) = world.running(1).unwrap();
    let (_, stopped) = current().spawn_on(process, async move {
        let before = node.contacts.presence();
        node.stop_group(SHARD).await;
        node.contacts.presence() != before
    });
    stopped.await.unwrap()
}

#[test]
fn a_group_recovers_from_a_transfer_that_its_sleeping_followers_have_missed() {
    check_recovery(async |world| without_messages(world, transfer_to(world, 3)).await);
}

#[test]
fn a_group_recovers_from_a_transfer_that_was_lost_before_it_became_idle() {
    check_recovery(async |world| {
        wake_leader(world).await;
        without_messages(world, transfer_to(world, 3)).await;
    });
}

#[test]
fn a_group_recovers_from_a_transfer_to_a_node_that_has_crashed() {
    check_recovery(async |world| {
        world.crash(3, Crash::Kill);
        transfer_to(world, 3).await;
    });
}

#[test]
fn a_leader_that_stops_before_it_has_woken_its_followers_is_replaced() {
    check_recovery(async |world| {
        let wake_and_stop = async {
            world.on(1, |group, _| async move { group.wake() }).await.unwrap();
            stop_leader(world).await;
        };
        without_messages(world, wake_and_stop).await;
    });
}

#[test]
fn a_leader_that_fails_in_its_sleep_is_replaced() {
    check_recovery(async |world| {
        world.on(1, |group, _| async move { group.raft.shutdown().await.unwrap() }).await.unwrap();
        stop_leader(world).await;
    });
}

#[test]
fn a_leader_that_stops_after_waking_its_followers_does_not_disturb_other_groups() {
    check_recovery(async |world| {
        wake_leader(world).await;
        runtime::sleep(Duration::from_millis(50)).await;
        assert!(!stop_leader(world).await);
    });
}
