//! Tests of read leases in a simulated group of three replicas, of which the first one leads.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quiver_runtime::timing::LEASE_PROMISE;

use super::executor::current;
use super::in_simulated_time;
use super::scenarios::{three_replicas, wait_until};
use super::world::{Crash, NodeId, World};
use crate::{Change, runtime};

/// Passes a read barrier on a node, and returns whether that took no time.
async fn read(world: &World, node: NodeId) -> bool {
    let began = current().now();
    world.on(node, |group, _| async move { group.leased_barrier_index().await.unwrap() }).await.unwrap();
    current().now() == began
}

/// Keeps reading on a node, whether that succeeds or not.
fn keep_reading(world: &World, node: NodeId) {
    let (process, group, _) = world.group(node).unwrap();
    current().spawn_detached(process, async move {
        loop {
            let _ = group.leased_barrier_index().await;
            runtime::sleep(Duration::from_millis(10)).await;
        }
    });
}

/// Returns the latency of a write.
async fn write(world: &World, node: NodeId, number: u64) -> Duration {
    let (began, command) = (current().now(), number.to_be_bytes().to_vec());
    world.on(node, |group, _| async move { group.propose(command).await.unwrap() }).await.unwrap();
    current().now() - began
}

fn with_group(test: impl AsyncFnOnce(&Arc<World>) + 'static) {
    in_simulated_time(async {
        let (_folder, guard) = three_replicas(false).await;
        current().set_blocking_max(Duration::from_millis(2));
        [(1, 2), (1, 3), (2, 3)].into_iter().for_each(|link| guard.0.set_round_trip(link, Duration::from_millis(1)));
        runtime::sleep(Duration::from_secs(2)).await;
        test(&guard.0).await;
    });
}

/// As [`with_group`], while all replicas hold leases.
fn with_readers(test: impl AsyncFnOnce(&Arc<World>) + 'static) {
    with_group(async |world| {
        (1..=3).for_each(|node| keep_reading(world, node));
        runtime::sleep(Duration::from_secs(1)).await;
        test(world).await;
    });
}

#[test]
fn only_the_first_of_frequent_reads_waits_for_another_node() {
    with_group(async |world| {
        for round in 0..200 {
            assert_eq!(join_all([1, 2, 3].map(|node| read(world, node))).await, [round > 0; 3], "round {round}");
            runtime::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
fn a_voter_keeps_its_promise_also_after_a_restart() {
    for restarts in [false, true] {
        with_group(async move |world| {
            let began = current().now();
            read(world, 1).await;
            if restarts {
                world.crash(1, Crash::Kill);
                world.boot(1);
                wait_until(|| world.group(1).is_some()).await;
            }
            let vote = world.on(1, |group, _| async move {
                group.vote_for_nobody(openraft::vote::RaftTerm::next(&group.term())).await
            });
            vote.await.unwrap().unwrap();
            assert!(current().now() - began > LEASE_PROMISE * 9 / 10, "restarts: {restarts}");
        });
    }
}

#[test]
fn a_holder_with_a_slow_disk_does_not_delay_writes() {
    with_readers(async |world| {
        current().slow_down(world.process(3).unwrap(), Some(Duration::from_secs(2)));
        for number in 0..20 {
            assert!(write(world, 1, number).await < Duration::from_millis(40));
        }
    });
}

#[test]
fn a_paused_holder_delays_one_write_and_has_no_lease_when_it_continues() {
    with_readers(async |world| {
        let process = world.process(3).unwrap();
        current().pause(process);
        world.cut([(1, 3)]);
        assert!((Duration::from_millis(50)..LEASE_PROMISE).contains(&write(world, 1, 1).await));
        assert!(write(world, 1, 2).await < Duration::from_millis(40));
        world.heal();
        current().resume(process);
        assert!(!read(world, 3).await);
    });
}

/// Returns the 99th percentile of the latency of writes, of which each follows a pause.
async fn write_p99(world: &World, numbers: Range<u64>, pause: Duration) -> Duration {
    let mut latencies = Vec::new();
    for number in numbers {
        runtime::sleep(pause).await;
        latencies.push(write(world, 1, number).await);
    }
    latencies.sort();
    latencies[latencies.len() * 99 / 100]
}

#[test]
fn reads_on_a_distant_follower_do_not_delay_frequent_or_rare_writes() {
    for (round_trip_ms, count, pause_ms) in [(20, 300, 20), (150, 300, 20), (20, 3, 6_000), (150, 3, 6_000)] {
        with_group(async move |world| {
            let (round_trip, pause) = (Duration::from_millis(round_trip_ms), Duration::from_millis(pause_ms));
            [(1, 3), (2, 3)].into_iter().for_each(|link| world.set_round_trip(link, round_trip));
            let unread = write_p99(world, 0..300, Duration::from_millis(20)).await;
            (1..=3).for_each(|node| keep_reading(world, node));
            let read = write_p99(world, 300..300 + count, pause).await;
            assert!(read < unread * 3 / 2, "{round_trip:?} away: {read:?} with reads, {unread:?} without");
        });
    }
}

#[test]
fn followers_hold_leases_if_all_are_equally_far_away() {
    with_group(async |world| {
        [(1, 2), (1, 3)].into_iter().for_each(|link| world.set_round_trip(link, Duration::from_millis(20)));
        join_all([2, 3].map(|node| read(world, node))).await;
        assert_eq!(join_all([2, 3].map(|node| read(world, node))).await, [true; 2]);
    });
}

#[test]
fn a_follower_that_waits_for_the_end_of_its_lease_stops_without_delaying_a_write() {
    with_group(async |world| {
        read(world, 3).await;
        assert!(read(world, 3).await, "it holds a lease");
        world.on(3, |group, _| async move { group.wait_for_end_of_lease().await }).await.unwrap();
        world.crash(3, Crash::Kill);
        assert!(write(world, 1, 1).await < Duration::from_millis(40));
    });
}

#[test]
fn requests_to_a_frozen_leader_follow_its_successor_at_once() {
    with_group(async |world| {
        let (process, remote) = world.remote(3).unwrap();
        let known = remote.clone();
        current().spawn_on(process, async move { known.read_index().await.unwrap() }).1.await.unwrap();
        current().pause(world.process(1).unwrap());
        let proposal = async move { remote.propose(2u64.to_be_bytes().to_vec()).await.unwrap() };
        let (_, without_replica) = current().spawn_on(process, proposal);
        let is_replaced = || [2, 3].iter().any(|node| world.group(*node).unwrap().1.status().is_leader);
        let elected = async {
            wait_until(is_replaced).await;
            current().now()
        };
        let (elected_at, _, proposed, _) = futures::join!(elected, write(world, 2, 1), without_replica, read(world, 3));
        proposed.unwrap();
        assert!(current().now() - elected_at < Duration::from_millis(400), "{:?}", current().now() - elected_at);
    });
}

#[test]
fn leases_delay_neither_a_failover_nor_the_writes_during_a_transfer() {
    with_readers(async |world| {
        world.crash(1, Crash::Kill);
        assert!(write(world, 2, 1).await < Duration::from_millis(800));
    });
    with_readers(async |world| {
        let transfer = world.on(1, |group, _| async move { group.change(Change::TransferLeader(2)).await });
        transfer.await.unwrap().unwrap();
        assert!(write(world, 2, 1).await < Duration::from_millis(100));
        assert_eq!(world.leader(), Some(2));
    });
}
