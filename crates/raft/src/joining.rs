//! Replicas that join a group. Until the leader has confirmed that they have a vote, which a durable mark records, they may be
//! outdated: nobody reads there, and they never act as the group's only voter.
//!
//! A new replica may stand for election as soon as its log says that it has a vote. One that was removed from this node before may
//! not: it receives the log from its beginning, and there the replica may be a voter, even the only one, among others that have left,
//! too. It waits until its log reaches the end of the old one. Then it has all that the old one had acknowledged, and so each change
//! of members that was committed by its help.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::RaftState;
use openraft::metrics::RaftMetrics;
use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};

use crate::encoding::{LogId, Types};
use crate::group::{Group, settled_term};
use crate::node::run_blocking;
use crate::removed_replica::RemovedReplicaVote;
use crate::runtime;
use crate::term::Term;

/// How often to check whether the log has reached the end of a removed replica's.
const LOG_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long until a leader retries to store that it has joined.
const END_JOINING_RETRY: Duration = Duration::from_secs(1);

/// Name of the entry in `raftdb` that marks a group this node is joining.
pub(crate) fn mark(shard: ShardId) -> String {
    format!("joining {shard}")
}

/// Marks a group that this node joins, if it has neither a log nor a vote of it.
pub(crate) fn begin(logs: &LogDb, shard: ShardId) -> Result<(), StorageError> {
    if !logs.bounds(shard).indexes.is_empty() || logs.vote(shard)?.is_some() {
        return Ok(());
    }
    logs.put_node_entry(&mark(shard), &[])?;
    if let Some(removed) = RemovedReplicaVote::read(logs, shard)? {
        removed.restore(logs, shard)?;
    }
    logs.sync()
}

/// Ends the joining once this node is known to have a vote: before that, the membership in its log may be outdated.
///
/// The membership is current once the log reaches `committed`, the commit index that the leader of `term` sent. It only
/// counts if it is an entry of that term: before that, the leader may not know what others have committed.
pub(crate) async fn end(group: &Group, term: Term, committed: Option<LogId>) {
    let Some(committed) = committed.filter(|committed| committed.leader_id.term == term) else { return };
    if group.status().last_log_index >= Some(committed.index) && group.has_vote() {
        save_joined(group).await;
    }
}

/// Lets this replica stand for election once its log reaches `removed`, the end of its predecessor's on this node, and ends the
/// joining if it is elected: before a leader has confirmed its vote, leadership was transferred to it, or the leader was lost.
pub(crate) async fn stand_for_election(group: Group, removed: Option<LogId>) {
    let last = |state: &RaftState<Types>| state.log_ids.last().copied();
    while group.raft.with_raft_state(last).await.is_ok_and(|last| last < removed) {
        runtime::sleep(LOG_POLL_INTERVAL).await;
    }
    group.raft.runtime_config().elect(true);
    let is_over =
        |metrics: &RaftMetrics<Types>| settled_term(metrics).is_some() || !group.is_joining.load(Ordering::Acquire);
    while group.raft.wait(None).metrics(is_over, "the end of joining").await.is_ok() {
        if !group.is_joining.load(Ordering::Acquire) {
            return;
        }
        save_joined(&group).await;
        runtime::sleep(END_JOINING_RETRY).await;
    }
}

async fn save_joined(group: &Group) {
    let (logs, entry) = (group.logs.clone(), mark(group.shard));
    let removed = run_blocking(&group.logs, move || {
        logs.remove_node_entry(&entry)?;
        logs.sync()
    });
    match removed.await {
        Ok(()) => {
            group.is_joining.store(false, Ordering::Release);
            group.raft.runtime_config().elect(true);
        }
        Err(error) => {
            tracing::warn!(shard = %group.shard, %error, "cannot store that this node is a voter now; retrying")
        }
    }
}
