//! How a group of two voters goes on when one of them has lost its data.
//!
//! Two voters decide nothing without each other. So if one loses its log, the other one has everything that was ever committed,
//! and no leader was elected without its vote: it belongs to every majority. Such a voter can go on alone:
//!
//! 1. It votes, in a new term, for a leader that does not exist. Nobody else can lead in that term, and no earlier leader can
//!    change this log any more.
//! 2. It appends an entry of that term, by which it is the only voter.
//! 3. As that it elects itself, and so commits its whole log. From here on the group takes new members as usual.
//!
//! A crash in between changes nothing for others, and the steps can be taken again.
//!
//! This is safe even if the other voter lives: it commits nothing without this one, and its log gives way to this one's. Only one
//! of the two may do it, as each would go on with entries of its own. The caller ensures that (`control::replacement`).
//!
//! Not here: groups of more voters, which have a majority without the lost one, or have lost two. Nor a pair that is just getting
//! other voters: until a new one has confirmed that, it is not known who belongs to every majority.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;
use openraft::impls::BasicNode;
use openraft::raft::{AppendEntriesResponse, VoteRequest};
use openraft::vote::RaftTerm;
use openraft::{EntryPayload, Membership, RaftState};

use crate::ProposeError;
use crate::encoding::{Entry, NodeId, Types, Vote, log_id};
use crate::group::Group;
#[cfg(test)]
use crate::simulation::{self, Mutant};
use crate::term::Term;
use crate::wire::Append;

/// No node has this number.
const NOBODY: NodeId = 0;
const STOPPED: &str = "its Raft group has stopped";

/// Whether every majority of each of these sets of voters includes `node`.
fn is_in_every_majority(node: NodeId, voter_sets: &[BTreeSet<NodeId>]) -> bool {
    #[cfg(test)]
    if simulation::has(Mutant::GoesOnAlone) {
        return true;
    }
    // The others are no majority.
    voter_sets.iter().all(|voters| voters.contains(&node) && 2 * (voters.len() - 1) <= voters.len())
}

/// The members once `own` has gone on without `lost`: it is the only voter, the others are learners. `None`: it cannot.
fn members_without(
    lost: NodeId,
    own: NodeId,
    members: &Membership<NodeId, BasicNode>,
) -> Option<Membership<NodeId, BasicNode>> {
    let voter_sets = members.get_joint_config();
    let is_voter = voter_sets.iter().any(|voters| voters.contains(&lost));
    if lost == own || !is_voter || !is_in_every_majority(own, voter_sets) {
        return None;
    }
    let left: BTreeMap<NodeId, BasicNode> =
        members.nodes().filter(|(id, _)| **id != lost).map(|(id, node)| (*id, node.clone())).collect();
    Membership::new(vec![BTreeSet::from([own])], left).ok()
}

impl Group {
    /// Whether this node could go on alone if the voter `lost` lost its data.
    pub fn can_go_on_without(&self, lost: u64) -> bool {
        // The membership in the log of a replica that is joining may be outdated.
        if !self.is_active_voter() {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        members_without(lost, self.node_id, metrics.membership_config.membership()).is_some()
    }

    /// Makes this node the only voter, as `lost` has lost its data, and will never do the same. Returns before it leads.
    pub async fn go_on_without(&self, lost: u64) -> Result<(), ProposeError> {
        let impossible = || self.unavailable(format!("it cannot continue without node {lost}"));
        if !self.can_go_on_without(lost) {
            return Err(impossible());
        }
        let term = self.term().next();
        self.vote_for_nobody(term).await?;
        // This replica has no leader now, and needs its timers to elect itself. If it was a sleeping leader, nothing else wakes it:
        // the other voter sends no messages, and calls assume that a sleeping replica has a leader.
        self.wake();
        // From here on only a leader of a later term changes the log, and then the entry below is refused.
        let own = self.node_id;
        let view = move |state: &RaftState<Types>| {
            let members = state.membership_state.effective().membership();
            (state.log_ids.last().copied(), members_without(lost, own, members))
        };
        let (last, Some(members)) = self.response_to(self.raft.with_raft_state(view)).await? else {
            return Err(impossible());
        };
        let next = log_id(term, last.map_or(0, |last| last.index + 1));
        let entries = vec![Entry { log_id: next, payload: EntryPayload::Membership(members) }];
        let vote = Vote::new_committed(term, NOBODY);
        let append = Append { vote, prev_log_id: last, entries, leader_commit: None };
        let _shared = self.snapshot_handoff.read().await;
        match self.response_to(self.raft.append_entries(append)).await? {
            // It is durable.
            AppendEntriesResponse::Success => Ok(()),
            _ => Err(self.unavailable("it has found a leader")),
        }
    }

    /// Uses up this node's vote in a term. Fails if it has voted for another node then, which may lead.
    pub(crate) async fn vote_for_nobody(&self, term: Term) -> Result<(), ProposeError> {
        // As if there were a candidate with a longer log, whom the last leader has asked to lead: nothing but another vote counts.
        let (vote, last_log_id) = (Vote::new(term, NOBODY), Some(log_id(term, 0)));
        let request = VoteRequest::<Types> { vote, last_log_id, leadership_transfer: true };
        match self.response_to(self.raft.vote(request)).await?.vote_granted {
            true => Ok(()),
            false => Err(self.unavailable("it has voted for a leader")),
        }
    }

    /// Waits for a request to openraft that can fail only because the group has stopped.
    async fn response_to<T, E>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T, ProposeError> {
        self.unless_stopped(request).await.and_then(Result::ok).ok_or_else(|| self.unavailable(STOPPED))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn members(voter_sets: &[&[NodeId]], learners: &[NodeId]) -> Membership<NodeId, BasicNode> {
        let voter_sets: Vec<BTreeSet<NodeId>> = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
        let ids = voter_sets.iter().flatten().chain(learners).copied();
        let nodes: BTreeMap<NodeId, BasicNode> = ids.map(|id| (id, BasicNode::new(format!("node-{id}")))).collect();
        Membership::new(voter_sets, nodes).unwrap()
    }

    #[test]
    fn the_other_voters_stay_as_learners() {
        let check = |before: &[&[NodeId]], learners: &[NodeId], after: &[NodeId]| {
            let left = members_without(2, 1, &members(before, learners));
            assert_eq!(left, Some(members(&[&[1]], after)), "{before:?}");
        };
        check(&[&[1, 2]], &[], &[]);
        check(&[&[1, 2]], &[3], &[3]);
        // It was being added, removed, or replaced.
        check(&[&[1], &[1, 2]], &[], &[]);
        check(&[&[1, 2], &[1]], &[], &[]);
        check(&[&[1, 2], &[1, 3]], &[], &[3]);
    }

    #[test]
    fn no_node_goes_on_alone_that_others_could_do_without() {
        let refuse = |voter_sets: &[&[NodeId]], learners: &[NodeId]| {
            assert_eq!(members_without(2, 1, &members(voter_sets, learners)), None, "{voter_sets:?}");
        };
        refuse(&[&[1, 2, 3]], &[]);
        refuse(&[&[1, 2], &[1, 2, 3]], &[]);
        refuse(&[&[1, 2], &[2, 3]], &[]);
        refuse(&[&[2, 3]], &[1]);
        // There is nothing to go on without.
        refuse(&[&[1]], &[2]);
        refuse(&[&[1, 3]], &[]);
        assert_eq!(members_without(1, 1, &members(&[&[1, 2]], &[])), None);
    }

    proptest! {
        #[test]
        fn a_node_is_in_every_majority_if_none_lacks_it(voter_sets in vec(btree_set(1..6u64, 1..6), 1..3)) {
            // All subsets of the nodes 1 to 5.
            let has_majority_without_1 = |voters: &BTreeSet<NodeId>| {
                (0..32u64).any(|subset| {
                    let inside = voters.iter().filter(|node| subset >> (**node - 1) & 1 == 1).count();
                    subset & 1 == 0 && 2 * inside > voters.len()
                })
            };
            prop_assert_eq!(is_in_every_majority(1, &voter_sets), !voter_sets.iter().any(has_majority_without_1));
        }
    }
}
