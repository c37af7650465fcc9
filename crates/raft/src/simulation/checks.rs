//! Invariants that must always hold, checked with every applied entry, response and message.
//!
//! Every command is unique, and a group's log is a total order of them. So a history is linearizable if the log order
//! agrees with real time: whatever completed before a call began comes before it. A write is at its entry's index, a
//! read after the last entry that it saw.

use std::collections::{BTreeMap, BTreeSet};

use quiver_model::ShardId;

use super::executor;
use crate::term::Term;

type NodeId = u64;

#[derive(Default)]
pub(super) struct Checks {
    /// What the nodes have applied at each index: a command's number, or `None` for Raft's own entries. Never changes.
    log: BTreeMap<u64, Option<u64>>,
    /// The log index of each applied command.
    indexes: BTreeMap<u64, u64>,
    /// Commands that were refused and must never take effect.
    refused: BTreeSet<u64>,
    /// The highest log index that a completed call has seen.
    seen: u64,
    /// The leader of each term.
    leaders: BTreeMap<(ShardId, Term), NodeId>,
    /// The candidate that a node voted for in a term.
    votes: BTreeMap<(ShardId, NodeId, Term), NodeId>,
    pub(super) counts: Counts,
}

/// Counts of events.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    pub(super) acknowledged: u64,
    pub(super) refused: u64,
    /// Writes whose outcome the asked node did not know.
    pub(super) unknown: u64,
    /// Writes without an answer: the asked node crashed, or the client timed out.
    pub(super) unanswered: u64,
    pub(super) reads: u64,
    /// Reads in a group of several replicas that a lease has allowed.
    pub(super) leased_reads: u64,
    pub(super) reads_refused: u64,
    /// Installed snapshots.
    pub(super) imports: u64,
    pub(super) terms: u64,
    /// How often a follower has agreed to sleep.
    pub(super) sleeps: u64,
    /// Faults, by name.
    pub(super) faults: BTreeMap<&'static str, u64>,
    /// What has happened to cold shards, by name.
    pub(super) events: BTreeMap<&'static str, u64>,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Counts) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.unanswered += other.unanswered;
        self.reads += other.reads;
        self.leased_reads += other.leased_reads;
        self.reads_refused += other.reads_refused;
        self.imports += other.imports;
        self.terms += other.terms;
        self.sleeps += other.sleeps;
        for (fault, count) in &other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        for (event, count) in &other.events {
            *self.events.entry(event).or_default() += count;
        }
    }
}

fn check(holds: bool, what: impl FnOnce() -> String) {
    if !holds {
        executor::current().fail(what());
    }
}

impl Checks {
    /// State machine safety (Raft paper, 5.4.3): no two nodes apply different entries at the same index.
    pub(super) fn applied(&mut self, node: NodeId, index: u64, command: Option<u64>) {
        let next = self.log.last_key_value().map_or(0, |(last, _)| last + 1);
        check(index <= next, || format!("node {node} applied {index} before anybody applied {next}"));
        let known = *self.log.entry(index).or_insert(command);
        check(known == command, || format!("node {node} applied {command:?} at {index}, another one {known:?}"));
        let Some(command) = command else { return };
        let first = *self.indexes.entry(command).or_insert(index);
        check(first == index, || format!("command {command} is in the log twice: at {first} and at {index}"));
        check(!self.refused.contains(&command), || format!("command {command} was refused, but applied at {index}"));
    }

    /// An installed snapshot equals the log up to its position.
    pub(super) fn imported(&mut self, node: NodeId, upto: u64, commands: &[(u64, u64)]) {
        self.counts.imports += 1;
        let log = self.log.range(..=upto).filter_map(|(index, command)| Some((*index, (*command)?)));
        check(log.eq(commands.iter().copied()), || format!("node {node} received a wrong snapshot at {upto}"));
    }

    /// The log index that a call beginning now must see.
    pub(super) fn begin(&self) -> u64 {
        self.seen
    }

    /// Returns the checks of a fork that is requested now. It must begin with everything that has been seen.
    pub(super) fn fork(&self) -> Checks {
        let log = self.log.range(..=self.seen).map(|(index, command)| (*index, *command)).collect();
        Checks { log, seen: self.seen, ..Checks::default() }
    }

    /// A command was acknowledged at `index`; `seen` is what [`Checks::begin`] returned before it was proposed.
    pub(super) fn acknowledged(&mut self, command: u64, index: u64, seen: u64) {
        self.counts.acknowledged += 1;
        check(self.indexes.get(&command) == Some(&index), || {
            format!("command {command} was acknowledged at {index}, but is at {:?}", self.indexes.get(&command))
        });
        check(index > seen, || format!("command {command} is at {index}, but {seen} had been seen before it was sent"));
        self.seen = self.seen.max(index);
    }

    pub(super) fn refused(&mut self, command: u64) {
        self.counts.refused += 1;
        let index = self.indexes.get(&command);
        check(index.is_none(), || format!("command {command} was refused, but applied at {index:?}"));
        self.refused.insert(command);
    }

    /// A read saw the log up to `index`; `seen` is what [`Checks::begin`] returned before it.
    pub(super) fn read(&mut self, node: NodeId, index: u64, seen: u64) {
        self.counts.reads += 1;
        check(index >= seen, || format!("a read on node {node} saw up to {index}, but {seen} had been seen before"));
        self.seen = self.seen.max(index);
    }

    /// Election safety (Raft paper, 5.2): at most one leader per term.
    pub(super) fn leads(&mut self, shard: ShardId, node: NodeId, term: Term) {
        self.counts.terms += u64::from(!self.leaders.contains_key(&(shard, term)));
        let leader = *self.leaders.entry((shard, term)).or_insert(node);
        check(leader == node, || format!("nodes {leader} and {node} both lead in term {term}"));
    }

    /// A node gives at most one vote per term, also across crashes.
    pub(super) fn voted(&mut self, shard: ShardId, node: NodeId, term: Term, candidate: NodeId) {
        let voted = *self.votes.entry((shard, node, term)).or_insert(candidate);
        check(voted == candidate, || format!("node {node} voted for {voted} and for {candidate} in term {term}"));
    }

    /// Drops the recorded votes of a node whose replica was removed.
    pub(super) fn forget_votes(&mut self, node: NodeId) {
        self.votes.retain(|(_, voter, _), _| *voter != node);
    }
}
