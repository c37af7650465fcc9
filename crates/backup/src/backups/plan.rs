//! What of an archive is needed for a moment, which moments there are, and what is no longer needed. Pure.

use quiver_model::datetime::Timestamp;
use quiver_raft::ArchivedEntry;
use serde::{Deserialize, Serialize};

use super::archive::{Archived, Indexes, Segment, State};
use crate::Gap;

/// Later than everything.
pub(super) const END_OF_TIME: Timestamp = Timestamp(i64::MAX);

/// How far a log is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Until {
    /// Up to this entry, included.
    Index(u64),
    /// Up to the first entry that was sent later. So everything is included that was acknowledged by then.
    Time(Timestamp),
}

/// The objects that give a group's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// `None`: the log begins with the first entry.
    pub(super) state: Option<State>,
    /// The log after that.
    pub(super) segments: Vec<Segment>,
}

impl Plan {
    /// The index of the first entry that is not part of the state.
    pub(super) fn first_entry(&self) -> u64 {
        self.state.map_or(0, |state| state.index + 1)
    }

    /// Bytes of all objects.
    pub(super) fn size(&self) -> u64 {
        let states = self.state.iter().map(|state| state.size);
        states.chain(self.segments.iter().map(|segment| segment.size)).sum()
    }

    /// How many of the entries of a segment the group had at `until`. Fails if nobody knows when they were sent.
    pub(super) fn count_until(&self, until: Until, segment: &Segment, entries: &[ArchivedEntry]) -> Result<usize, Gap> {
        let time = match until {
            Until::Index(last) => return Ok(entries.iter().take_while(|entry| entry.index <= last).count()),
            Until::Time(time) => time,
        };
        // What comes before a segment was sent by the segment's time. So a sender whose clock is wrong can move the end by two
        // segments at most, and the full ones between.
        let earlier = self.segments.iter().rfind(|segment| segment.at <= time);
        let is_certain = |entry: &ArchivedEntry| earlier.is_some_and(|earlier| entry.index < earlier.first);
        for (count, entry) in entries.iter().enumerate() {
            match entry.sent_at {
                _ if entry.command.is_none() || is_certain(entry) => {}
                Some(sent_at) if sent_at > time => return Ok(count),
                None if segment.at > time => {
                    let state = self.state.map_or(Timestamp(0), |state| state.at);
                    return Err(Gap { from: earlier.map_or(state, |earlier| earlier.at), to: segment.at });
                }
                _ => {}
            }
        }
        Ok(entries.len())
    }
}

impl Archived {
    /// What gives the group at `until`. `known_end`: one past the last entry that it is known to have had. `Err`: when there is
    /// something again.
    pub(super) fn plan(&self, until: Until, known_end: u64) -> Result<Plan, Gap> {
        let is_before = |state: &&State| match until {
            Until::Index(index) => state.index <= index,
            Until::Time(time) => state.at <= time,
        };
        let state = self.states.iter().rfind(is_before).copied();
        let mut plan = Plan { state, segments: Vec::new() };
        let (mut end, mut complete_at) = (plan.first_entry(), state.map_or(Timestamp(0), |state| state.at));
        for segment in self.follow(end) {
            let is_over = match until {
                Until::Index(index) => end > index,
                Until::Time(time) => complete_at > time,
            };
            if is_over {
                break;
            }
            plan.segments.push(segment);
            (end, complete_at) = (segment.last + 1, segment.complete_until().unwrap_or(complete_at));
        }
        let is_reached = match until {
            Until::Index(index) => end > index,
            Until::Time(time) => {
                let is_complete = plan.segments.iter().any(|segment| segment.complete_until() >= Some(time));
                // At its end, the archive has all there is, unless it is known to lack something.
                is_complete || (end >= known_end && !self.has_later(end))
            }
        };
        match is_reached {
            true => Ok(plan),
            false => {
                let later = self.states.iter().find(|state| state.index >= end).map(|state| state.at);
                Err(Gap { from: complete_at, to: later.unwrap_or(END_OF_TIME) })
            }
        }
    }

    /// When something was archived first.
    pub(super) fn begin(&self) -> Option<Timestamp> {
        let states = self.states.iter().map(|state| state.at);
        states.chain(self.segments.iter().map(|segment| segment.at)).min()
    }

    /// The times for which the group has no state, and the earliest for which it has one; `None`: since its first entry.
    pub(super) fn reach(&self) -> (Option<Timestamp>, Vec<Gap>) {
        let mut gaps: Vec<Gap> = Vec::new();
        let (mut since, mut end, mut complete_at) = (None, 0, None);
        loop {
            for segment in self.follow(end) {
                (end, complete_at) = (segment.last + 1, segment.complete_until().or(complete_at));
            }
            if !self.has_later(end) {
                return (since, gaps);
            }
            let next = self.states.iter().find(|state| state.index >= end);
            let to = next.map_or(END_OF_TIME, |state| state.at);
            match complete_at {
                Some(from) => gaps.push(Gap { from, to }),
                None => since = Some(to),
            }
            let Some(next) = next else { return (since, gaps) };
            (end, complete_at) = (next.index + 1, Some(next.at));
        }
    }

    /// What is needed neither for a moment since `since`, nor for the group after one of these entries.
    pub(super) fn unneeded(&self, since: Timestamp, entries: &[u64]) -> Archived {
        let has_history = self.removed.is_none_or(|removed| removed.at >= since);
        let base = self.state_at(since).map(|state| state.index);
        let first = base.unwrap_or(0);
        let plans: Vec<Plan> = entries.iter().filter_map(|entry| self.plan(Until::Index(*entry), 0).ok()).collect();
        // A group that was founded from an image needs its whole log until it has a state of its own.
        let stateless =
            entries.iter().filter(|entry| self.states.first().is_none_or(|state| state.index > **entry)).max();
        let is_needed = |last: u64| has_history && last >= first;
        let states = self
            .states
            .iter()
            .filter(|state| !is_needed(state.index) && plans.iter().all(|plan| plan.state.as_ref() != Some(*state)));
        let segments = self
            .segments
            .iter()
            .filter(|segment| stateless.is_none_or(|entry| segment.first > *entry))
            .filter(|segment| {
                !(has_history && Some(segment.last) > base) && plans.iter().all(|plan| !plan.segments.contains(segment))
            });
        let (states, segments): (Vec<_>, Vec<_>) = (states.copied().collect(), segments.copied().collect());
        let is_all = states.len() == self.states.len() && segments.len() == self.segments.len();
        // A restore to any other time uses those that are closest.
        let ends = entries.iter().copied().chain(has_history.then_some(u64::MAX));
        // Those from before the history may have points that were deleted long ago.
        let usable = |end: u64| self.indexes_near(end).filter(|indexes| end < first || indexes.index >= first);
        let used: Vec<Indexes> = ends.filter_map(usable).collect();
        let indexes = self.indexes.iter().filter(|indexes| !used.contains(indexes)).copied().collect();
        Archived { states, segments, indexes, removed: self.removed.filter(|_| is_all) }
    }

    /// Returns the state from which a restore to this time begins.
    pub(super) fn state_at(&self, time: Timestamp) -> Option<State> {
        self.states.iter().rfind(|state| state.at <= time).copied()
    }

    /// Returns whether the log is incomplete between a state and one of these entries.
    pub(super) fn lacks_any(&self, entries: &[u64]) -> bool {
        let has_state = |entry: &&u64| self.states.first().is_some_and(|state| state.index <= **entry);
        entries.iter().filter(has_state).any(|entry| self.plan(Until::Index(*entry), 0).is_err())
    }

    /// Returns whether the last state lacks a change from before this time, which may have deleted a point.
    pub(super) fn has_state_outdated_at(&self, time: Timestamp) -> bool {
        let last = self.states.last().map(|state| state.index);
        self.segments
            .iter()
            .any(|segment| Some(segment.last) > last && segment.at <= time && segment.may_have_commands())
    }

    /// Returns the indexes that are closest to the shard after this log entry.
    pub(super) fn indexes_near(&self, index: u64) -> Option<Indexes> {
        self.indexes.iter().min_by_key(|indexes| indexes.index.abs_diff(index)).copied()
    }

    /// Segments without a gap from entry `next` on, and as few as possible.
    pub(super) fn follow(&self, mut next: u64) -> Vec<Segment> {
        let mut chain = Vec::new();
        let mut rest = self.segments.iter().peekable();
        loop {
            let mut longest: Option<Segment> = None;
            while let Some(segment) = rest.next_if(|segment| segment.first <= next) {
                if longest.is_none_or(|longest| segment.last > longest.last) {
                    longest = Some(*segment);
                }
            }
            match longest.filter(|segment| segment.last >= next) {
                Some(segment) => {
                    next = segment.last + 1;
                    chain.push(segment);
                }
                None => return chain,
            }
        }
    }

    /// Whether there is anything of the group after the entries before `end`.
    fn has_later(&self, end: u64) -> bool {
        self.segments.iter().any(|segment| segment.last >= end) || self.states.iter().any(|state| state.index >= end)
    }
}

#[cfg(test)]
mod tests {
    use super::super::archive::{Removed, SEGMENT_BYTES_MAX};
    use super::*;

    fn segment(first: u64, last: u64, at: i64) -> Segment {
        Segment { first, last, at: Timestamp(at), named_at: Timestamp(at), is_backdated: false, size: 1 }
    }

    fn state(index: u64, at: i64) -> State {
        State { index, at: Timestamp(at), named_at: Timestamp(at), is_backdated: false, size: 10 }
    }

    fn gap(from: i64, to: i64) -> Gap {
        Gap { from: Timestamp(from), to: Timestamp(to) }
    }

    fn archived(states: &[State], segments: &[Segment]) -> Archived {
        Archived { states: states.to_vec(), segments: segments.to_vec(), ..Archived::default() }
    }

    #[test]
    fn the_newest_indexes_are_kept_and_those_closest_to_each_backup() {
        let indexes = [10, 20, 30, 40].map(|index| Indexes { index, size: 1 }).to_vec();
        let archived = Archived { indexes, ..archived(&[], &[segment(0, 50, 5)]) };
        let unneeded = |removed, backups: &[u64]| {
            let unneeded = Archived { removed, ..archived.clone() }.unneeded(Timestamp(9), backups);
            unneeded.indexes.iter().map(|indexes| indexes.index).collect::<Vec<_>>()
        };
        assert_eq!(unneeded(None, &[]), [10, 20, 30]);
        assert_eq!(unneeded(None, &[3, 28]), [20]);
        assert_eq!(unneeded(Some(Removed::new(51, Timestamp(6))), &[21]), [10, 30, 40]);
        assert_eq!(unneeded(Some(Removed::new(51, Timestamp(6))), &[]), [10, 20, 30, 40]);
    }

    fn at(time: i64) -> Until {
        Until::Time(Timestamp(time))
    }

    /// The state's index and the segments' first entries.
    fn shown(plan: Result<Plan, Gap>) -> Result<(Option<u64>, Vec<u64>), Gap> {
        plan.map(|plan| {
            let firsts = plan.segments.iter().map(|segment| segment.first);
            (plan.state.map(|state| state.index), firsts.collect())
        })
    }

    #[test]
    fn a_plan_has_the_last_state_before_and_the_log_after_it() {
        let archived = archived(
            &[state(14, 45), state(33, 95)],
            &[segment(0, 9, 20), segment(10, 19, 40), segment(10, 24, 41), segment(25, 39, 90)],
        );
        // The first segment that was read after the moment has everything that was acknowledged before it.
        assert_eq!(shown(archived.plan(at(5), 0)), Ok((None, vec![0])));
        assert_eq!(shown(archived.plan(at(20), 0)), Ok((None, vec![0, 10])));
        assert_eq!(shown(archived.plan(at(44), 0)), Ok((None, vec![0, 10, 25])));
        assert_eq!(shown(archived.plan(at(50), 0)), Ok((Some(14), vec![10, 25])));
        assert_eq!(shown(archived.plan(at(99), 0)), Ok((Some(33), vec![25])));
        assert_eq!(shown(archived.plan(Until::Index(9), 0)), Ok((None, vec![0])));
        assert_eq!(shown(archived.plan(Until::Index(14), 0)), Ok((Some(14), vec![])));
        assert_eq!(shown(archived.plan(Until::Index(30), 0)), Ok((Some(14), vec![10, 25])));
        assert_eq!(archived.plan(Until::Index(40), 0).unwrap_err().from, Timestamp(90));
        assert_eq!(archived.plan(at(50), 0).unwrap().size(), 12);
        assert_eq!(archived.reach(), (None, Vec::new()));
    }

    #[test]
    fn what_neither_the_history_nor_a_backup_needs_is_deleted() {
        let archived = archived(
            &[state(9, 21), state(29, 61), state(49, 101)],
            &[segment(0, 9, 20), segment(10, 19, 40), segment(20, 29, 60), segment(30, 49, 100), segment(50, 59, 120)],
        );
        let unneeded_of = |removed_at: Option<i64>, since, entries: &[u64]| {
            let removed = removed_at.map(|at| Removed::new(60, Timestamp(at)));
            Archived { removed, ..archived.clone() }.unneeded(Timestamp(since), entries)
        };
        let unneeded = |removed_at, since, entries: &[u64]| {
            let unneeded = unneeded_of(removed_at, since, entries);
            let states: Vec<u64> = unneeded.states.iter().map(|state| state.index).collect();
            let firsts: Vec<u64> = unneeded.segments.iter().map(|segment| segment.first).collect();
            (states, firsts)
        };
        assert_eq!(unneeded(None, 15, &[]), (vec![], vec![]), "the log from its begin");
        assert_eq!(unneeded(None, 70, &[]), (vec![9], vec![0, 10, 20]));
        assert_eq!(unneeded(None, 70, &[15]), (vec![], vec![0, 20]));
        assert_eq!(unneeded(None, 500, &[]), (vec![9, 29], vec![0, 10, 20, 30]), "the group as it is");
        assert_eq!(unneeded(Some(400), 500, &[15]), (vec![29, 49], vec![0, 20, 30, 50]), "it was deleted");
        assert_eq!(unneeded(Some(600), 500, &[]), (vec![9, 29], vec![0, 10, 20, 30]), "it was deleted lately");
        let all = unneeded_of(Some(400), 500, &[]);
        assert!(
            all.segments == archived.segments
                && all.removed.is_some()
                && unneeded_of(Some(400), 500, &[15]).removed.is_none()
        );
    }

    #[test]
    fn gaps_are_known() {
        let archived =
            archived(&[state(14, 45), state(60, 95)], &[segment(15, 20, 50), segment(21, 24, 55), segment(61, 70, 99)]);
        assert_eq!(archived.reach(), (Some(Timestamp(45)), vec![gap(55, 95)]));
        assert_eq!(archived.plan(at(44), 0), Err(gap(0, 45)));
        assert_eq!(shown(archived.plan(at(54), 0)), Ok((Some(14), vec![15, 21])));
        assert_eq!(archived.plan(at(60), 0), Err(gap(55, 95)));
        assert_eq!(shown(archived.plan(at(95), 0)), Ok((Some(60), vec![61])));
        assert_eq!(shown(archived.plan(at(200), 0)), Ok((Some(60), vec![61])));
        assert_eq!(shown(Archived::default().plan(at(1), 0)), Ok((None, vec![])), "a shard that has just been made");
        assert_eq!(Archived::default().reach(), (None, Vec::new()));
        let unended = Archived { states: archived.states[..1].to_vec(), ..archived };
        assert_eq!(unended.reach(), (Some(Timestamp(45)), vec![gap(55, i64::MAX)]), "the next state is on its way");
    }

    #[test]
    fn a_log_without_its_end_gives_earlier_moments_only() {
        let archived = archived(&[], &[segment(0, 9, 20), segment(10, 19, 40)]);
        assert_eq!(shown(archived.plan(at(50), 20)), Ok((None, vec![0, 10])));
        assert_eq!(archived.plan(at(50), 21), Err(gap(40, i64::MAX)));
        assert_eq!(shown(archived.plan(at(40), 21)), Ok((None, vec![0, 10])));
        assert_eq!(shown(archived.plan(at(39), 21)), Ok((None, vec![0, 10])));
    }

    #[test]
    fn what_a_full_segment_lacks_is_in_later_ones() {
        let full = |first, last, at| Segment { size: SEGMENT_BYTES_MAX, ..segment(first, last, at) };
        // All of the log from 10 to 39 was there at 40, when it was read first.
        let segments =
            [segment(0, 9, 20), full(10, 19, 40), full(20, 29, 41), segment(30, 39, 42), segment(40, 49, 60)];
        let archived_until = |count: usize| archived(&[], &segments[..count]);
        assert_eq!(shown(archived_until(5).plan(at(30), 0)), Ok((None, vec![0, 10, 20, 30])));
        assert_eq!(shown(archived_until(5).plan(at(20), 0)), Ok((None, vec![0, 10, 20, 30])));
        assert_eq!(shown(archived_until(5).plan(at(19), 0)), Ok((None, vec![0])));
        assert_eq!(archived_until(3).plan(at(30), 40), Err(gap(20, i64::MAX)), "the rest is on its way");
        assert_eq!(shown(archived_until(3).plan(at(30), 30)), Ok((None, vec![0, 10, 20])), "there is no more");
        let cut_off = archived(&[state(59, 95)], &segments[..3]);
        assert_eq!(cut_off.reach(), (None, vec![gap(20, 95)]));
    }

    #[test]
    fn a_clock_that_was_ahead_does_no_harm() {
        let mut archived = archived(
            &[state(14, 900), state(33, 95)],
            &[segment(0, 9, 20), segment(10, 19, 999), segment(20, 39, 60), segment(40, 49, 120)],
        );
        archived.correct_times();
        let times: Vec<i64> = archived.segments.iter().map(|segment| segment.at.0).collect();
        assert_eq!(
            (times, archived.states[0].at, archived.states[1].at),
            (vec![20, 60, 60, 120], Timestamp(60), Timestamp(95))
        );
        assert_eq!(shown(archived.plan(at(70), 0)), Ok((Some(14), vec![10, 20, 40])));
    }

    #[test]
    fn a_clock_that_was_behind_does_no_harm() {
        let mut archived = archived(
            &[state(9, 30), State { is_backdated: true, ..state(29, 3) }],
            &[
                segment(0, 9, 20),
                segment(10, 19, 40),
                Segment { is_backdated: true, ..segment(20, 29, 2) },
                segment(30, 39, 90),
            ],
        );
        archived.correct_times();
        let times: Vec<i64> = archived.segments.iter().map(|segment| segment.at.0).collect();
        assert_eq!(
            (times, archived.states[0].at, archived.states[1].at),
            (vec![20, 40, 40, 90], Timestamp(30), Timestamp(40))
        );
        assert_eq!(shown(archived.plan(at(35), 0)), Ok((Some(9), vec![10])));
        assert_eq!(shown(archived.plan(at(60), 0)), Ok((Some(29), vec![30])));
    }

    #[test]
    fn a_moment_ends_with_the_first_entry_that_was_sent_later() {
        let plan = archived(&[], &[segment(0, 2, 20), segment(3, 5, 40), segment(6, 8, 60)]).plan(at(50), 0).unwrap();
        let command = |index, sent_at: Option<i64>| ArchivedEntry {
            index,
            sent_at: sent_at.map(Timestamp),
            command: Some(Vec::new()),
        };
        let sent = |index, sent_at| command(index, Some(sent_at));
        let own = ArchivedEntry { command: None, ..command(7, None) };
        let count =
            |segment: usize, entries: [ArchivedEntry; 3]| plan.count_until(at(50), &plan.segments[segment], &entries);
        assert_eq!(count(2, [sent(6, 45), sent(7, 51), sent(8, 44)]), Ok(1));
        assert_eq!(count(2, [sent(6, 45), own, sent(8, 50)]), Ok(3), "an entry of Raft's own");
        assert_eq!(count(2, [sent(6, 45), command(7, None), sent(8, 50)]), Err(gap(40, 60)), "nobody knows");
        assert_eq!(count(0, [sent(0, 5), sent(1, 999), command(2, None)]), Ok(3), "a clock was wrong");
        let entries = [sent(3, 99), sent(4, 99), sent(5, 99)];
        assert_eq!(plan.count_until(Until::Index(4), &plan.segments[1], &entries), Ok(2));
    }
}
