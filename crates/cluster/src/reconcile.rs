//! Plans the membership changes that bring a Raft group to its desired members, one step at a time. Pure; the group's
//! leader carries out the steps.
//!
//! No voter that responds is removed before all desired members are voters, so redundancy never drops. Each step is planned
//! from the current state, so a failure between two steps does no harm.

use std::collections::{BTreeMap, BTreeSet};

use crate::placement::NodeId;

/// A learner at most this many entries behind the leader counts as caught up.
const LAG_MAX: u64 = 128;

/// The state of a group on its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupView {
    /// The leader.
    pub leader: NodeId,
    /// Members with a vote.
    pub voters: BTreeSet<NodeId>,
    /// Members without a vote.
    pub learners: BTreeSet<NodeId>,
    /// The last log index that each member is known to have. Members that do not respond are missing.
    pub matched: BTreeMap<NodeId, u64>,
    /// The last entry of the leader's log.
    pub last_index: u64,
    /// During joint consensus: the new set of voters.
    pub next_voters: Option<BTreeSet<NodeId>>,
}

/// The leader's next membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds this node as a learner.
    AddLearner(NodeId),
    /// Makes these nodes the voters.
    SetVoters(BTreeSet<NodeId>),
    /// Removes this learner.
    RemoveLearner(NodeId),
    /// Transfers leadership to this voter.
    TransferLeader(NodeId),
}

impl GroupView {
    /// Whether a member has about all that the leader has.
    pub fn is_caught_up(&self, node: NodeId) -> bool {
        node == self.leader || self.matched.get(&node).is_some_and(|matched| matched + LAG_MAX >= self.last_index)
    }

    /// Returns the voters after the promotion of the learners `ready`.
    ///
    /// Each of them takes the vote of an unwanted member that does not respond. Otherwise that member would be one of four voters
    /// for a moment, and the loss of its replacement would leave the two others without a quorum. A pair only grows, because it
    /// cannot decide anything without both of its voters.
    fn voters_with(&self, ready: &BTreeSet<NodeId>, wanted: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_silent = |node: &NodeId| *node != self.leader && !self.matched.contains_key(node);
        let count = if self.voters.len() > 2 { ready.len() } else { 0 };
        let replaced: BTreeSet<NodeId> =
            self.voters.difference(wanted).copied().filter(is_silent).take(count).collect();
        self.voters.difference(&replaced).chain(ready).copied().collect()
    }
}

/// The next step towards the members `wanted`, of which the first should lead and the first `voters_max` have a vote.
/// `None`: the group is in that state, or has to wait for a member to catch up.
pub fn next_step(group: &GroupView, wanted: &[NodeId], voters_max: usize) -> Option<Step> {
    if let Some(voters) = &group.next_voters {
        // The leader that began this change may be gone: complete it before anything else.
        return Some(Step::SetVoters(voters.clone()));
    }
    if wanted.is_empty() {
        return None;
    }
    let is_member = |node: &NodeId| group.voters.contains(node) || group.learners.contains(node);
    if let Some(missing) = wanted.iter().find(|node| !is_member(node)) {
        return Some(Step::AddLearner(*missing));
    }
    let want_vote: BTreeSet<NodeId> = wanted.iter().copied().take(voters_max).collect();
    let ready: BTreeSet<NodeId> =
        want_vote.iter().copied().filter(|node| !group.voters.contains(node) && group.is_caught_up(*node)).collect();
    if !ready.is_empty() {
        return Some(Step::SetVoters(group.voters_with(&ready, &want_vote)));
    }
    if !want_vote.is_subset(&group.voters) {
        // Some learners have not caught up yet.
        return None;
    }
    let best = wanted.iter().copied().find(|node| want_vote.contains(node) && group.is_caught_up(*node));
    if !want_vote.contains(&group.leader) {
        // The leader is to be removed: transfer leadership first.
        return best.map(Step::TransferLeader);
    }
    if group.voters != want_vote {
        // From the start of this change, every write needs a quorum of the remaining voters.
        let caught_up = want_vote.iter().filter(|node| group.is_caught_up(**node)).count();
        return (2 * caught_up > want_vote.len()).then_some(Step::SetVoters(want_vote));
    }
    if let Some(stray) = group.learners.iter().find(|node| !wanted.contains(node)) {
        return Some(Step::RemoveLearner(*stray));
    }
    best.filter(|best| *best == wanted[0] && *best != group.leader).map(Step::TransferLeader)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn group(voters: &[NodeId], learners: &[NodeId]) -> GroupView {
        let matched = voters.iter().chain(learners).map(|node| (*node, 1_000)).collect();
        GroupView {
            leader: voters[0],
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            matched,
            last_index: 1_000,
            next_voters: None,
        }
    }

    /// The group after a step. Voters that are not in a new set of voters leave the group.
    fn after(mut group: GroupView, step: &Step) -> GroupView {
        match step {
            Step::AddLearner(node) => {
                group.learners.insert(*node);
                group.matched.insert(*node, 0);
            }
            Step::SetVoters(voters) => {
                group.voters = voters.clone();
                group.learners.retain(|node| !voters.contains(node));
            }
            Step::RemoveLearner(node) => _ = group.learners.remove(node),
            Step::TransferLeader(node) => group.leader = *node,
        }
        group
    }

    #[test]
    fn a_replica_moves_in_four_steps() {
        let mut group = group(&[1, 2, 3], &[]);
        let wanted = [4, 2, 3];
        let mut steps = Vec::new();
        while let Some(step) = next_step(&group, &wanted, 5) {
            group = after(group, &step);
            steps.push(step);
            if group.learners.contains(&4) {
                assert_eq!(next_step(&group, &wanted, 5), None, "it is behind");
                group.matched.insert(4, 950);
            }
        }
        let (all, rest) = ([1, 2, 3, 4].into(), [2, 3, 4].into());
        assert_eq!(steps, [Step::AddLearner(4), Step::SetVoters(all), Step::TransferLeader(4), Step::SetVoters(rest)]);
    }

    #[test]
    fn a_new_voter_takes_the_vote_of_an_unwanted_member_that_is_silent() {
        let promoted = |voters: &[NodeId], silent: &[NodeId], wanted: &[NodeId]| {
            let mut group = group(voters, &[9]);
            group.matched.retain(|node, _| !silent.contains(node));
            let step = next_step(&group, wanted, 5).unwrap();
            Vec::from_iter(after(group, &step).voters)
        };
        assert_eq!(promoted(&[1, 2, 3], &[3], &[1, 2, 9]), [1, 2, 9]);
        assert_eq!(promoted(&[1, 2, 3, 4, 5], &[4, 5], &[1, 2, 3, 9]), [1, 2, 3, 5, 9]);
        assert_eq!(promoted(&[1, 2, 3], &[3], &[1, 3, 9]), [1, 2, 3, 9], "the silent member is wanted");
        assert_eq!(promoted(&[1, 2, 3], &[1], &[2, 3, 9]), [1, 2, 3, 9], "the leader stays");
        assert_eq!(promoted(&[1, 2], &[2], &[1, 9]), [1, 2, 9], "a pair only grows");
    }

    #[test]
    fn the_first_members_vote_when_there_are_more_members_than_votes() {
        let mut group = group(&[3, 4, 5, 6, 7], &[1, 2]);
        assert_eq!(next_step(&group, &[3, 4, 5, 6, 7, 1, 2], 5), None);
        // One voter is to lose its vote: a learner becomes a voter first.
        let wanted = [3, 4, 5, 6, 1, 7, 2];
        let step = next_step(&group, &wanted, 5).unwrap();
        assert_eq!(step, Step::SetVoters([1, 3, 4, 5, 6, 7].into()));
        group = after(group, &step);
        let step = next_step(&group, &wanted, 5).unwrap();
        assert_eq!(step, Step::SetVoters([1, 3, 4, 5, 6].into()));
        group = after(group, &step);
        assert_eq!(next_step(&group, &wanted, 5), Some(Step::AddLearner(7)));
    }

    #[test]
    fn voters_are_removed_only_if_the_others_have_a_quorum() {
        let mut group = group(&[1, 2, 3, 4], &[]);
        group.matched.remove(&3);
        assert_eq!(next_step(&group, &[1, 2, 3], 5), Some(Step::SetVoters([1, 2, 3].into())));
        assert_eq!(next_step(&group, &[1, 3], 5), None, "node 3 does not respond");
        group.matched.insert(3, 0);
        assert_eq!(next_step(&group, &[1, 3], 5), None, "node 3 is behind");
        group.matched.insert(3, 950);
        assert_eq!(next_step(&group, &[1, 3], 5), Some(Step::SetVoters([1, 3].into())));
    }

    #[test]
    fn an_unfinished_membership_change_is_completed_first() {
        let unfinished = GroupView { next_voters: Some([2, 3, 4].into()), ..group(&[1, 2, 3, 4], &[]) };
        assert_eq!(next_step(&unfinished, &[1, 2, 3], 5), Some(Step::SetVoters([2, 3, 4].into())));
    }

    proptest! {
        #[test]
        fn every_group_reaches_its_wanted_members_without_losing_redundancy(
            voters in proptest::collection::btree_set(1..9u64, 1..6),
            learners in proptest::collection::btree_set(1..9u64, 0..4),
            wanted in proptest::sample::subsequence((1..9u64).collect::<Vec<_>>(), 1..6).prop_shuffle(),
            silent_count in 0..3usize,
            lost_steps: u16,
        ) {
            let voters: Vec<NodeId> = voters.into_iter().collect();
            let learners: Vec<NodeId> = learners.into_iter().filter(|node| !voters.contains(node)).collect();
            let mut group = group(&voters, &learners);
            // A minority of the voters never responds. It includes neither the leader nor a wanted member.
            let unwanted = voters[1..].iter().copied().filter(|node| !wanted.contains(node));
            let silent: BTreeSet<NodeId> = unwanted.take(silent_count.min((voters.len() - 1) / 2)).collect();
            group.matched.retain(|node, _| !silent.contains(node));
            let least = voters.len().min(wanted.len());
            let mut done = false;
            for turn in 0..60 {
                let Some(step) = next_step(&group, &wanted, 5) else {
                    // All learners have caught up by the next call.
                    if group.matched.values().all(|matched| *matched == group.last_index) {
                        done = true;
                        break;
                    }
                    group.matched.values_mut().for_each(|matched| *matched = 1_000);
                    continue;
                };
                if let Step::TransferLeader(to) = step {
                    prop_assert!(group.voters.contains(&to) && !silent.contains(&to));
                }
                if let Step::SetVoters(next) = &step {
                    let grows = next.len() > group.voters.len();
                    prop_assert!(!grows || next.is_disjoint(&silent), "{:?} keeps one of {:?}", next, silent);
                    let is_complete = wanted.iter().all(|node| group.voters.contains(node));
                    let removes_only_silent = group.voters.difference(next).all(|node| silent.contains(node));
                    prop_assert!(is_complete || removes_only_silent, "{:?} removes a voter of {:?} early", next, group);
                }
                // Some steps fail without any effect.
                if lost_steps >> (turn % 16) & 1 == 0 || turn > 40 {
                    group = after(group, &step);
                }
                prop_assert!(group.voters.len() >= least, "too few voters: {:?}, wanted {:?}", group, wanted);
                prop_assert!(group.voters.contains(&group.leader), "the leader was removed: {:?}", group);
            }
            prop_assert!(done);
            prop_assert_eq!(&group.voters, &wanted.iter().copied().collect::<BTreeSet<_>>());
            prop_assert!(group.learners.is_empty());
            prop_assert_eq!(group.leader, wanted[0]);
        }
    }
}
