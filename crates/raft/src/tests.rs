//! Tests of groups with one node: openraft's own suite, restarts, log purges, group commit, ordering, errors.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use openraft::EntryPayload;
use openraft::testing::log::{StoreBuilder, Suite};
use quiver_runtime::timing::QUEUE_WAIT_MAX;
use quiver_storage::{DbSettings, LogDb};
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::testing::*;
use super::*;
use crate::applier::{Applier, Progress};
use crate::cluster_tests::{reopen_logs, wait_until};
use crate::encoding::{Command, Entry, LogId, Types, Vote, encode_position, log_id};
use crate::flusher::Flusher;
use crate::log_store::LogStore;
use crate::term::Term;

async fn propose_all(group: &Group, commands: impl IntoIterator<Item = u32>) -> Vec<Proposed> {
    let proposals = commands.into_iter().map(|command| group.propose(command.to_be_bytes().to_vec()));
    join_all(proposals).await.into_iter().map(Result::unwrap).collect()
}

/// Concurrent proposals may be applied in any order.
fn sorted(mut commands: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    commands.sort_unstable();
    commands
}

fn numbers(commands: impl IntoIterator<Item = u32>) -> Vec<Vec<u8>> {
    commands.into_iter().map(|command| command.to_be_bytes().to_vec()).collect()
}

#[tokio::test]
async fn the_scan_for_memberships_holds_no_commands_and_its_entries_are_never_applied() {
    use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
    let (_folder, mut store, _) = SuiteBuilder.build().await.unwrap();
    let entry = |index: u64, bytes: usize| crate::encoding::Entry {
        log_id: crate::encoding::log_id(crate::term::Term(1), index),
        payload: openraft::EntryPayload::Normal(crate::encoding::Command { id: None, bytes: vec![7; bytes].into() }),
    };
    store.blocking_append((0..5).map(|index| entry(index, 3 << 20))).await.unwrap();
    let scanned = store.try_get_log_entries(..).await.unwrap();
    assert_eq!(scanned.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>(), [0, 1, 2, 3, 4]);
    assert_eq!(crate::entry_memory::large_bytes(&scanned), None);
    store.save_committed(Some(scanned[4].log_id)).await.unwrap();
    assert_eq!(store.read_committed().await.unwrap(), None);
}

struct SuiteBuilder;

impl StoreBuilder<Types, LogStore, Applier, TempDir> for SuiteBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, Applier), openraft::StorageError<Types>> {
        let folder = tempfile::tempdir().unwrap();
        let logs = open_logs(folder.path());
        let flusher = Arc::new(Flusher::start(logs.clone()).unwrap());
        let (in_use, _) = mpsc::channel(1);
        let progress = Arc::new(Progress::new(1_000, 1_000));
        let applier = Applier::new(Arc::new(TestMachine::default()), progress.clone(), in_use.clone()).unwrap();
        let memory = Arc::new(crate::entry_memory::EntryMemory::new(Arc::downgrade(&logs), 1 << 20));
        Ok((folder, LogStore { shard: SHARD, logs, flusher, progress, memory, in_use }, applier))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn openraft_suite_passes() {
    Suite::test_all(SuiteBuilder).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn each_proposal_gets_the_reply_of_its_own_entry() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    let mut proposed = propose_all(&group, 0..500).await;
    for (command, proposed) in (0u32..).zip(&proposed) {
        assert_eq!(proposed.reply, [&b"did "[..], &command.to_be_bytes()].concat());
        assert_eq!(machine.live.lock().commands.iter().filter(|(index, _)| *index == proposed.index).count(), 1);
    }
    proposed.sort_by_key(|proposed| proposed.index);
    let last_index = proposed.last().map(|proposed| proposed.index);
    let applied: Vec<_> = machine.commands().iter().map(|command| [&b"did "[..], command].concat()).collect();
    assert_eq!(proposed.into_iter().map(|proposed| proposed.reply).collect::<Vec<_>>(), applied);
    group.read_barrier().await.unwrap();
    // openraft publishes its metrics after it has sent the replies.
    wait_until("the status has the last entry", || group.status().applied == last_index).await;
    let status = group.status();
    assert!(status.is_leader);
    assert_eq!(status.applied, status.last_log_index);
    assert_eq!(status.committed, status.last_log_index);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn concurrent_proposals_share_appends_syncs_and_applies() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(logs.clone(), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    let (syncs, batches) = (logs.sync_count(), machine.batches.lock().len());
    // The runtime has one thread, so all 300 are queued before openraft handles the first.
    propose_all(&group, 0..300).await;
    assert!(logs.sync_count() - syncs <= 5, "{} syncs", logs.sync_count() - syncs);
    assert!(machine.batches.lock().len() - batches <= 5, "{:?}", machine.batches.lock());
    assert_eq!(sorted(machine.commands()), numbers(0..300));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_command_that_begins_a_batch_is_applied_without_others_before_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    // The runtime has one thread, so all are queued before openraft handles the first.
    propose_all(&group, (0..10).chain([BEGINS_BATCH]).chain(10..20)).await;
    assert_eq!(sorted(machine.commands()), numbers((0..20).chain([BEGINS_BATCH])));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn commands_are_applied_together_as_far_as_there_is_memory_for_their_effects() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    let before = machine.batches.lock().len();
    // The runtime has one thread, so all are queued before openraft handles the first.
    propose_all(&group, [HALF_A_BATCH; 100]).await;
    let batches = machine.batches.lock()[before..].to_vec();
    assert!(batches.iter().sum::<usize>() == 100 && batches.iter().all(|entries| *entries <= 2), "{batches:?}");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_crash_exactly_the_entries_after_the_last_flush_are_replayed() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    for command in 0..20 {
        propose_all(&group, [command]).await;
    }
    machine.flush().unwrap();
    for command in 20..33 {
        propose_all(&group, [command]).await;
    }
    let term = group.status().term;
    let (crashed, left) = (crash_image(folder.path()), machine.after_crash());
    assert_eq!(sorted(left.commands()), numbers(0..20));

    let node_after = Node::new(open_logs(crashed.path()), settings());
    let group_after = node_after.start_group(SHARD, left.clone()).await.unwrap();
    assert_eq!(sorted(left.commands()), numbers(0..33));
    // The 13 missing commands and the blank entry of the new term.
    assert_eq!(left.batches.lock().iter().sum::<usize>(), 14);
    assert!(group_after.status().term > term, "the vote was lost");
    propose_all(&group_after, [33]).await;
    assert_eq!(sorted(left.commands()), numbers(0..34));
    node_after.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_restart_replays_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let machine = Arc::new(TestMachine::default());
    let node = Node::new(open_logs(folder.path()), settings());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    propose_all(&group, 0..20).await;
    node.shutdown().await.unwrap();
    assert!(matches!(group.propose(vec![1]).await, Err(ProposeError::Unavailable { .. })));
    drop((group, node));
    let left = machine.after_crash();
    let node = Node::new(reopen_logs(folder.path()).await, settings());
    node.start_group(SHARD, left.clone()).await.unwrap();
    assert_eq!(sorted(left.commands()), numbers(0..20));
    assert_eq!(left.batches.lock().iter().sum::<usize>(), 1, "only the blank entry of the new term");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_only_behind_a_finished_flush() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(logs.clone(), Settings { snapshot_entries: 10, ..settings() });
    let machine = Arc::new(TestMachine::default());
    *machine.logs.lock() = Arc::downgrade(&logs);
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    for command in 0..200 {
        propose_all(&group, [command]).await;
        let first = logs.bounds(SHARD).indexes.start;
        let durable = machine.durable.lock().commands.last().map_or(0, |(index, _)| *index);
        assert!(first <= durable + 1, "purged to {first}, flushed to {durable}");
    }
    node.shutdown().await.unwrap();
    assert!(machine.flush_count.load(Ordering::SeqCst) > 5);
    assert!(logs.bounds(SHARD).indexes.start > 100, "{:?}", logs.bounds(SHARD));
    drop((group, node));

    // The rest of the log and the flushed state are complete together.
    let left = machine.after_crash();
    let node = Node::new(logs, settings());
    let group = node.start_group(SHARD, left.clone()).await.unwrap();
    propose_all(&group, [200]).await;
    assert_eq!(sorted(left.commands()), numbers(0..201));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_kept_for_an_archive_up_to_a_number_of_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let settings = Settings { snapshot_entries: 10, archive_log_bytes: 100_000, ..settings() };
    let node = Node::new(logs.clone(), settings);
    let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    let first = || logs.bounds(SHARD).indexes.start;
    let until_purged_to = async |wanted: std::ops::RangeFrom<u64>, bytes: usize| {
        let until = std::time::Instant::now() + Duration::from_secs(20);
        while !wanted.contains(&first()) {
            assert!(std::time::Instant::now() < until, "the log begins at {}", first());
            group.propose(vec![1; bytes]).await.unwrap();
        }
    };
    for command in 0..100 {
        propose_all(&group, [command]).await;
    }
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(first(), 0, "the archive has nothing yet");
    let entries = group.committed_entries(0, u64::MAX).unwrap();
    assert_eq!(entries.len() as u64, group.committed_end());
    let entries: Vec<ArchivedEntry> = entries.into_iter().map(|entry| ArchivedEntry::decode(entry).unwrap()).collect();
    let commands = || entries.iter().filter(|entry| entry.command.is_some());
    assert!(commands().count() == 100 && commands().is_sorted_by_key(|entry| entry.sent_at.unwrap()));
    assert!(group.committed_entries(group.committed_end(), 1).unwrap().is_empty());
    group.set_archived(60);
    until_purged_to(1.., 1).await;
    assert_eq!(first(), 60);
    assert_eq!(group.committed_entries(59, 1).unwrap()[0].index, 60, "the first one that is left");
    assert!(group.unarchived_bytes() > 0 && group.is_archived());
    // An archive that takes nothing does not fill the disk.
    until_purged_to(61.., 1_000).await;
    group.close_archive();
    assert!(group.unarchived_bytes() == 0 && !group.is_archived());
    node.shutdown().await.unwrap();
    group.committed_entries(100, 1).unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_purged_on_a_full_disk_although_a_snapshot_does_not_arrive() {
    let folder = tempfile::tempdir().unwrap();
    let full = DbSettings { reserve_bytes: u64::MAX, ..db_settings() };
    let logs = Arc::new(LogDb::open(folder.path(), &full).unwrap());
    let node = Node::new(logs.clone(), Settings { snapshot_entries: 10, ..settings() });
    let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    group.change(Change::AddLearner(Peer { id: 9, address: String::new() })).await.unwrap();
    let _in_transfer = group.progress.begin_transfer(5);
    let until = std::time::Instant::now() + Duration::from_secs(20);
    while logs.bounds(SHARD).indexes.start <= 6 {
        assert!(std::time::Instant::now() < until, "{:?}", logs.bounds(SHARD));
        // Not through the group, which would refuse it.
        group.raft.client_write(Command { id: None, bytes: vec![1].into() }).await.unwrap();
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_still_purged_after_a_restart_that_replayed_a_long_log() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let (node, machine) = (Node::new(logs.clone(), settings()), Arc::new(TestMachine::default()));
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    for first in (0..5_000).step_by(500) {
        propose_all(&group, first..first + 500).await;
    }
    let left = machine.after_crash();
    assert!(left.commands().is_empty(), "the log is replayed in several batches, each of which triggers a flush");
    node.shutdown().await.unwrap();
    drop((group, node));
    let node = Node::new(logs.clone(), Settings { snapshot_entries: 100, ..settings() });
    let group = node.start_group(SHARD, left).await.unwrap();
    // Time for all flushes that were triggered meanwhile.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let purged = || logs.bounds(SHARD).indexes.start;
    for round in 0..3 {
        let before = purged();
        propose_all(&group, 5_000 + 200 * round..5_200 + 200 * round).await;
        let until = std::time::Instant::now() + Duration::from_secs(20);
        while purged() <= before {
            assert!(std::time::Instant::now() < until, "the log is no longer purged: it begins at {before}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn many_bytes_trigger_a_snapshot_before_many_entries() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(logs.clone(), Settings { snapshot_bytes: 10_000, ..settings() });
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    for _ in 0..30 {
        group.propose(vec![1; 1_000]).await.unwrap();
    }
    while machine.flush_count.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn small_entries_that_take_long_to_apply_are_not_left_for_a_replay() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    for command in 0..2 {
        let begun = machine.apply_count.load(Ordering::SeqCst);
        machine.hold();
        tokio::join!(propose_all(&group, [command]), async {
            while machine.apply_count.load(Ordering::SeqCst) == begun {
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(crate::applier::REPLAY_TIME_MAX / 2).await;
            machine.release();
        });
    }
    let flushed = async {
        while machine.after_crash().commands().is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), flushed).await.expect("nothing was flushed");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_independent_and_one_can_be_removed() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(logs.clone(), settings());
    let machines: Vec<_> = (0..3).map(|_| Arc::new(TestMachine::default())).collect();
    let mut groups = Vec::new();
    for (shard, machine) in (1..).map(ShardId).zip(&machines) {
        groups.push(node.start_group(shard, machine.clone()).await.unwrap());
    }
    assert!(matches!(
        node.start_group(ShardId(1), machines[0].clone()).await,
        Err(StartError::Running { shard: ShardId(1) })
    ));
    join_all(groups.iter().map(|group| propose_all(group, 0..100))).await;
    for machine in &machines {
        let mut commands = machine.commands();
        commands.sort();
        assert_eq!(commands, numbers(0..100));
    }
    node.remove_group(ShardId(2)).await.unwrap();
    assert_eq!(logs.shards(), [ShardId(1), ShardId(3)]);
    assert!(matches!(groups[1].propose(vec![1]).await, Err(ProposeError::Unavailable { .. })));
    assert!(groups[1].read_barrier().await.is_err());
    propose_all(&groups[2], [100]).await;
    // A group of the same shard starts with an empty log.
    let fresh = Arc::new(TestMachine::default());
    let group = node.start_group(ShardId(2), fresh.clone()).await.unwrap();
    propose_all(&group, [5]).await;
    assert_eq!(fresh.commands(), numbers([5]));
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_group_does_not_wait_for_a_long_command() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    machine.hold();
    let before = machine.apply_count.load(Ordering::SeqCst);
    let proposal = tokio::spawn(async move { group.propose(vec![1]).await });
    while machine.apply_count.load(Ordering::SeqCst) == before {
        tokio::task::yield_now().await;
    }
    let removed = tokio::time::timeout(Duration::from_secs(30), node.remove_group(SHARD)).await;
    machine.release();
    removed.unwrap().unwrap();
    // Either outcome is fine.
    let _ = proposal.await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_ends_before_the_applied_state_refuses_to_start() {
    let (folder, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    propose_all(&group, 0..5).await;
    node.shutdown().await.unwrap();
    let node = Node::new(open_logs(empty.path()), settings());
    match node.start_group(SHARD, machine).await {
        Err(StartError::Storage(StorageError::Damaged { what, .. })) => assert!(what.contains("shard 7"), "{what}"),
        other => panic!("{:?}", other.map(|group| group.status())),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_proposals_until_there_is_space_again() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    machine.is_full.store(true, Ordering::SeqCst);
    let waiting = tokio::spawn({
        let group = group.clone();
        async move { group.propose(vec![1]).await }
    });
    let is_refused = |outcome: &Result<Proposed, ProposeError>| matches!(outcome, Err(ProposeError::Storage(error)) if matches!(**error, StorageError::OutOfDisk { .. }));
    while !group.progress.is_out_of_disk() {
        tokio::task::yield_now().await;
    }
    assert!(is_refused(&group.propose(vec![2]).await));
    group.read_barrier().await.unwrap();
    machine.is_full.store(false, Ordering::SeqCst);
    waiting.await.unwrap().unwrap();
    group.propose(vec![3]).await.unwrap();
    assert_eq!(machine.commands(), [vec![1], vec![3]]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn proposals_are_refused_before_the_log_when_free_space_is_below_the_reserve() {
    let folder = tempfile::tempdir().unwrap();
    let reserve = DbSettings { reserve_bytes: u64::MAX, ..db_settings() };
    let logs = Arc::new(LogDb::open(folder.path(), &reserve).unwrap());
    let node = Node::new(logs.clone(), settings());
    let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    let before = logs.bounds(SHARD);
    let refused = group.propose(vec![1]).await;
    assert!(matches!(refused, Err(ProposeError::Storage(error)) if matches!(*error, StorageError::OutOfDisk { .. })));
    assert_eq!(logs.bounds(SHARD), before);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_refused_if_the_disk_has_no_room_for_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    let has_room = async |body: Vec<u8>| {
        let answer = node.answer(Message { shard: SHARD, kind: MessageKind::Room, body }).await.unwrap();
        wire::decode::<wire::Answer<()>>(&answer).unwrap().is_ok()
    };
    assert!(has_room(Vec::new()).await, "the first version does not say how much it needs");
    assert!(has_room(wire::encode(&1_u64).unwrap()).await);
    assert!(!has_room(wire::encode(&u64::MAX).unwrap()).await);
    node.receiving_folder(SHARD, 1).unwrap();
    assert_eq!(node.receiving_folder(SHARD, u64::MAX).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_refuses_proposals_and_dropped_futures_keep_their_place() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), Settings { queue_entries_max: 4, ..settings() });
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    machine.hold();
    for command in 0..4u32 {
        let mut proposal = Box::pin(group.propose(command.to_be_bytes().to_vec()));
        // Polled once, then dropped.
        assert!(futures::poll!(&mut proposal).is_pending());
    }
    assert!(matches!(group.propose(vec![9]).await, Err(ProposeError::QueueFull { .. })));
    machine.release();
    while group.queue_entries.available_permits() < 4 {
        tokio::task::yield_now().await;
    }
    // They were proposed concurrently, so their order is not defined.
    let mut commands = machine.commands();
    commands.sort_unstable();
    assert_eq!(commands, numbers(0..4));
    group.propose(vec![9]).await.unwrap();
    node.shutdown().await.unwrap();
}

/// One that was sent while openraft ended stays in its channel.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_never_answered_ends_with_its_group() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    machine.hold();
    let mut proposal = Box::pin(group.propose(vec![1]));
    assert!(futures::poll!(&mut proposal).is_pending());
    group.stopped.close();
    let ended = tokio::time::timeout(Duration::from_secs(30), proposal).await;
    assert!(matches!(ended, Ok(Err(ProposeError::Unknown { .. }))), "{ended:?}");
    machine.release();

    let group = node.start_group(ShardId(SHARD.0 + 1), Arc::new(TestMachine::default())).await.unwrap();
    node.shutdown().await.unwrap();
    assert!(group.stopped.is_closed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_of_another_node_that_is_never_answered_releases_the_log_when_its_group_stops() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(Arc::clone(&logs), settings());
    let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
    // The request waits for this lock, as it would for a response that openraft never sends.
    let handoff = Arc::clone(&group.snapshot_handoff);
    let _held = handoff.write().await;
    let mut request = Box::pin(node.answer(Message { shard: SHARD, kind: MessageKind::Heartbeat, body: Vec::new() }));
    assert!(futures::poll!(&mut request).is_pending());
    node.shutdown().await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), request).await;
    assert!(matches!(ended, Ok(Err(AnswerError::Stopped { .. }))), "{ended:?}");
    drop((node, group));
    wait_until("the log is released", || Arc::strong_count(&logs) == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_for_room_in_the_queue_unless_it_would_take_long() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), Settings { queue_bytes_max: 1_000, ..settings() });
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    machine.hold();
    let commands = [vec![1; 600], vec![2; 900], vec![3; 100]];
    let mut proposals: Vec<_> = commands.iter().map(|command| Box::pin(group.propose(command.clone()))).collect();
    for proposal in &mut proposals {
        assert!(futures::poll!(proposal).is_pending());
    }
    assert_eq!(group.queue_bytes.available_permits(), 0, "the second one has the rest before the third");
    let refused = tokio::time::timeout(Duration::from_secs(1), group.propose(vec![4])).await;
    assert!(matches!(refused, Ok(Err(ProposeError::QueueFull { .. }))), "as much waits as the queue has room for");
    machine.release();
    assert!(join_all(proposals).await.iter().all(Result::is_ok));
    // The last two were proposed at the same time.
    let mut applied = machine.commands();
    applied.sort_unstable();
    assert_eq!(applied, commands);
    let larger_than_the_queue = vec![5; 5_000];
    group.propose(larger_than_the_queue).await.unwrap();
    assert_eq!(group.waiting_bytes.available_permits(), 1_000);
    node.shutdown().await.unwrap();
}

#[test]
fn a_command_does_not_wait_for_a_stuck_queue_for_ever() {
    simulation::in_simulated_time(async {
        let folder = tempfile::tempdir().unwrap();
        let node = Node::new(open_logs(folder.path()), settings());
        let group = node.start_group(SHARD, Arc::new(TestMachine::default())).await.unwrap();
        let began = runtime::Instant::now();
        let all = Arc::clone(&group.queue_bytes).acquire_many_owned(settings().queue_bytes_max as u32).await.unwrap();
        // It is not overloaded: nobody can say when to come back.
        assert!(matches!(group.propose(vec![1]).await, Err(ProposeError::Unavailable { .. })));
        assert_eq!(runtime::Instant::now() - began, QUEUE_WAIT_MAX);
        drop(all);
        group.propose(vec![1]).await.unwrap();
        node.shutdown().await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failed_sync_nothing_is_acknowledged() {
    let folder = tempfile::tempdir().unwrap();
    let logs = open_logs(folder.path());
    let node = Node::new(logs.clone(), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    group.propose(vec![1]).await.unwrap();
    assert!(node.sync_failure().is_none());
    logs.fail_next_sync();
    assert!(matches!(group.propose(vec![2]).await, Err(ProposeError::Unknown { .. })));
    assert!(matches!(node.sync_failure(), Some(StorageError::Failed { .. })), "the node reports the failure");
    assert!(matches!(group.propose(vec![3]).await, Err(ProposeError::Unavailable { .. })));
    assert!(matches!(group.read_barrier().await, Err(ProposeError::Unavailable { .. })));
    assert_eq!(machine.commands(), [vec![1]]);
    assert!(matches!(logs.sync(), Err(StorageError::Failed { .. })), "a later sync must not succeed");
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_state_machine_stops_only_its_own_group() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let (broken, healthy) = (Arc::new(TestMachine::default()), Arc::new(TestMachine::default()));
    let group = node.start_group(SHARD, broken.clone()).await.unwrap();
    let other = node.start_group(ShardId(8), healthy).await.unwrap();
    broken.is_broken.store(true, Ordering::SeqCst);
    assert!(matches!(group.propose(vec![1]).await, Err(ProposeError::Unknown { .. })));
    other.propose(vec![1]).await.unwrap();
    assert!(node.shutdown().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_panicked_counts_as_stopped_and_can_be_restarted() {
    fn defect() {
        panic!("a defect of openraft");
    }
    let folder = tempfile::tempdir().unwrap();
    let node = Node::new(open_logs(folder.path()), settings());
    let machine = Arc::new(TestMachine::default());
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    group.propose(vec![1]).await.unwrap();
    assert!(!group.is_stopped());
    assert!(group.raft.with_raft_state(|_| defect()).await.is_err());
    assert!(group.is_stopped() && !group.is_active_voter());
    node.stop_group(SHARD).await;
    let group = node.start_group(SHARD, machine.clone()).await.unwrap();
    group.propose(vec![2]).await.unwrap();
    assert_eq!(machine.commands(), [vec![1], vec![2]]);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newer_snapshot_may_arrive_while_another_is_being_installed() {
    let folder = tempfile::tempdir().unwrap();
    let node = Arc::new(Node::new(open_logs(folder.path()), settings()));
    let machine = Arc::new(TestMachine::default());
    let group = node.join_group(SHARD, machine.clone()).await.unwrap();
    let append = |term, prev_log_id, entries| {
        let append =
            wire::Append { vote: Vote::new_committed(Term(term), 9), prev_log_id, entries, leader_commit: None };
        node.answer(Message { shard: SHARD, kind: MessageKind::Heartbeat, body: wire::encode_append(&append).unwrap() })
    };
    let install = |upto: LogId| {
        let (node, files) = (Arc::clone(&node), node.receiving_folder(SHARD, 0).unwrap());
        let position = encode_position(Some(&upto), &Default::default()).unwrap();
        let state = postcard::to_vec(&(&position.0, Vec::<(u64, Vec<u8>)>::new())).unwrap();
        std::fs::write(files.path().join("state"), state).unwrap();
        let head =
            wire::encode_snapshot_head(&Vote::new_committed(Term(2), 9), &position, &Default::default()).unwrap();
        async move { node.install_snapshot(SHARD, &head, files).await }
    };
    let entry = |index| Entry { log_id: log_id(Term(1), index), payload: EntryPayload::Blank };
    append(1, None, (0..100).map(entry).collect()).await.unwrap();

    // The first snapshot waits for disk space; the next leader probes the log after it, and sends a newer snapshot.
    machine.is_full.store(true, Ordering::SeqCst);
    let first = tokio::spawn(install(log_id(Term(1), 50)));
    while !group.progress.is_out_of_disk() {
        tokio::task::yield_now().await;
    }
    let mut probes = Box::pin(join_all([60, 70].map(|index| append(2, Some(log_id(Term(1), index)), Vec::new()))));
    assert!(futures::poll!(&mut probes).is_pending());
    let mut second = Box::pin(install(log_id(Term(2), 500)));
    assert!(futures::poll!(&mut second).is_pending());
    machine.is_full.store(false, Ordering::SeqCst);
    let (first, probes, second) = futures::join!(first, probes, second);
    assert!(first.unwrap().is_ok() && probes.iter().all(Result::is_ok) && second.is_ok());
    group.wait_applied(500).await.unwrap();
    node.shutdown().await.unwrap();
}
