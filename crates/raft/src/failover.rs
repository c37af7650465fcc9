//! Replaces a leader whose process has ended, without waiting for the end of its lease.
//!
//! openraft's followers vote for nobody else during the leader's lease, and then wait for a random time: two seconds in all, so
//! that a leader that is busy for a moment stays. One whose process has ended need not be waited for, and its machine says so: it
//! refuses connections, or a new process answers there that it does not lead. So a follower that misses two heartbeats asks its
//! leader whether it still leads. After a refusal it gives up the lease, and stands for election, one follower after the other. Silence
//! changes nothing.
//!
//! A refusal may be wrong, as when a device between the nodes closes the connections of a leader that is well. That is safe:
//! - Leases only make elections rare. Votes and logs alone ensure that there is one leader per term, with all committed entries.
//!   A leader that does not know that it was replaced commits nothing, and answers no reads, as each needs a round of heartbeats
//!   ([`Group::read_barrier`]) or a [read lease](crate::lease), which ends before another leader can be elected.
//! - A follower gives up the lease for itself only, until the next term, and an election begins with a pre-vote. So a leader that a
//!   majority hears stays.

use openraft::raft::TransferLeaderRequest;
use quiver_runtime::timing::{CANDIDACY_INTERVAL, ELECTION_TIMEOUT_MAX, LEADER_SILENCE_MAX};

use crate::encoding::{NodeId, Types, Vote};
use crate::group::Group;
use crate::quiescence::State;
use crate::term::Term;
use crate::{client, runtime};

/// Runs until it is aborted.
pub(crate) async fn replace_ended_leaders(group: &Group) {
    // Until the lease is over.
    let asked_within = LEADER_SILENCE_MAX..ELECTION_TIMEOUT_MAX;
    let is_silent = || group.leader_silence().is_some_and(|silence| asked_within.contains(&silence));
    loop {
        group.sleep.until(|state| state == State::Awake).await;
        // Looked at again after the answer: the leader may have been heard meanwhile, and a connection that could not be made in
        // time is no refusal.
        if is_silent()
            && let Some((leader, term)) = group.followed_leader()
            && client::has_stopped_leading(group, &leader).await
            && is_silent()
        {
            tracing::debug!(shard = %group.shard, node = leader.id, "the leader's process has ended");
            stand_for_election(group, leader.id, term).await;
        }
        let heard = group.leader_silence().filter(|silence| *silence < LEADER_SILENCE_MAX).unwrap_or_default();
        runtime::sleep(LEADER_SILENCE_MAX - heard).await;
    }
}

/// Gives up the lease of the leader of `term`, and stands for election after the candidates before this node, unless there is news.
pub(crate) async fn stand_for_election(group: &Group, leader: NodeId, term: Term) {
    // openraft gives up a lease when the leader hands over. The request does not name this node as the next leader: then it would
    // stand at once and without a pre-vote.
    let hand_over = TransferLeaderRequest::<Types>::new(Vote::new_committed(term, leader), leader, None);
    if !matches!(group.unless_stopped(group.raft.handle_transfer_leader(hand_over)).await, Some(Ok(_))) {
        return;
    }
    let others_before = CANDIDACY_INTERVAL * group.candidates_before(leader);
    // The first one waits, too, until the others have given up the lease.
    runtime::sleep(CANDIDACY_INTERVAL + others_before).await;
    // Once it has voted for another candidate, it follows no leader.
    let has_no_news = || {
        let follows = group.followed_leader().is_some_and(|(known, since)| (known.id, since) == (leader, term));
        follows && group.leader_silence() >= Some(LEADER_SILENCE_MAX)
    };
    let is_queued = group.sleep.state() == State::Queued && group.pacing.is_busy();
    let stand = async {
        if is_queued && has_no_news() {
            // The others have waited for their turns, too.
            runtime::sleep(others_before).await;
        }
        if has_no_news() && group.is_active_voter() {
            // With a pre-vote. Fails only if the group has stopped.
            let _ = group.raft.trigger().elect(true).await;
        }
        group.wake_unless_asleep();
    };
    group.in_turn(stand).await;
}

impl Group {
    /// How many others stand for election before this node when `leader` has ended. Candidates go one by one, so that they do not
    /// split the vote. Their order depends on the shard, so that one node does not get all leaderships.
    pub(crate) fn candidates_before(&self, leader: NodeId) -> u32 {
        let rank = |id: &NodeId| id.wrapping_mul(self.shard.0 | 1);
        let voters = self.members().voters;
        voters.keys().filter(|id| **id != leader && rank(id) < rank(&self.node_id)).count() as u32
    }
}
