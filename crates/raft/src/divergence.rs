//! Keeps a leader of another [history](crate::history) from overwriting the committed entries of a replica.
//!
//! Its messages are refused. They do not show which of the two histories the group follows, because the leader may be the one that was left
//! behind. The replica has *diverged* only if that leader also proves that it has a quorum.

use std::io;
use std::sync::atomic::Ordering;

use quiver_model::ShardId;
use quiver_runtime::timing::ELECTION_TIMEOUT_MAX;

use crate::encoding::{LogId, NodeId, Vote};
use crate::{AnswerError, Group, Node, Peer, client};

impl Node {
    /// Returns a shard whose replica on this node has committed entries that its group does not have.
    pub fn diverged_shard(&self) -> Option<ShardId> {
        self.diverged.get().copied()
    }

    /// Records that this node has a replica of another history.
    pub fn note_divergence(&self, shard: ShardId) {
        self.diverged.get_or_init(|| shard);
    }

    /// Handles a leader's message that contradicts the replica. It succeeds only if openraft is going to reject the message anyway.
    pub(crate) async fn refuse_leader(&self, group: &Group, vote: Vote) -> Result<(), AnswerError> {
        let own = group.raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        // A leader that was replaced can have entries that were never committed.
        if own.is_ok_and(|own| vote.leader_id.term < own) {
            return Ok(());
        }
        group.wake();
        let (id, mut members) = (vote.leader_id.voted_for, group.members());
        let has_other_quorum = members.voters.len() > 1
            && members.leader.is_some_and(|leader| leader != id)
            && group.last_quorum_contact().is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
        let leader = members.voters.remove(&id).unwrap_or(Peer { id, address: String::new() });
        let refusal = group.refuse_history_of(id);
        if !has_other_quorum && client::ask_read_index(group, &leader).await.is_ok() {
            self.note_divergence(group.shard);
        }
        Err(refusal)
    }
}

impl Group {
    /// Returns whether a log with these entries lacks one that this replica knows to be committed.
    pub(crate) fn contradicts(&self, ids: impl IntoIterator<Item = LogId>) -> bool {
        let history = self.progress.history.lock();
        ids.into_iter().any(|id| history.contradicts(id))
    }

    /// Returns the error for a node of another history, and logs the first one.
    pub(crate) fn refuse_history_of(&self, node: NodeId) -> AnswerError {
        const WHY: &str = "two replicas have different histories, as after their volumes were restored";
        if !self.progress.has_met_other_history.swap(true, Ordering::Relaxed) {
            tracing::warn!(shard = %self.shard, other_node = node, "{WHY}");
        }
        AnswerError::Malformed(io::Error::other(WHY))
    }
}
