//! Divides the time of an index thread equally among the collections that have work, and that of a collection among its shards.
//!
//! A unit of work may take a microsecond or many milliseconds, so turns are measured in time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quiver_core::index::Stop;

use crate::shards::RunningShard;

/// A turn is long enough for an index to stay in the CPU's caches.
const TURN: Duration = Duration::from_millis(20);
/// A turn consists of steps of about this length. Paced writes and the removal of a shard wait for one.
const STEP: Duration = Duration::from_millis(1);
/// The units of work in a step. With a single one, an index would link vectors but never repair links.
const BUDGET_MIN: usize = 2;
const BUDGET_MAX: usize = 64;
/// Index threads offer their CPUs to other threads for about this long after a read. A lower thread priority would apply at all times,
/// and let other work starve the index while unindexed vectors pile up.
const READS_EXPECTED_FOR_S: u64 = 2;

/// Tells whether clients are reading.
pub(crate) struct RecentReads {
    origin: Instant,
    /// In whole seconds since `origin`, so that few reads write to it.
    expected_until: AtomicU64,
}

impl Default for RecentReads {
    fn default() -> RecentReads {
        RecentReads { origin: Instant::now(), expected_until: AtomicU64::new(0) }
    }
}

impl RecentReads {
    /// Notes a read, and returns whether it is the first one in this second.
    pub(crate) fn note(&self, now: Instant) -> bool {
        let until = (now - self.origin).as_secs() + READS_EXPECTED_FOR_S;
        self.expected_until.load(Ordering::Relaxed) < until
            && self.expected_until.fetch_max(until, Ordering::Relaxed) < until
    }

    pub(crate) fn are_recent(&self, now: Instant) -> bool {
        (now - self.origin).as_secs() < self.expected_until.load(Ordering::Relaxed)
    }
}

/// The turns of one thread.
pub(crate) struct IndexTurns {
    /// Threads begin with different numbers, so that several shards progress at once.
    round: usize,
}

impl IndexTurns {
    pub(crate) fn new(thread: usize) -> IndexTurns {
        IndexTurns { round: thread }
    }

    /// Gives each collection a turn, and returns whether any shard had work. It keeps no shard, because a removal waits for that.
    pub(crate) fn run_round(&mut self, shards: Vec<Arc<RunningShard>>, stop: &Stop, yields: &dyn Fn() -> bool) -> bool {
        self.round = self.round.wrapping_add(1);
        let mut collections: BTreeMap<u64, Vec<Arc<RunningShard>>> = BTreeMap::new();
        shards.into_iter().for_each(|shard| collections.entry(shard.collection_id()).or_default().push(shard));
        let (mut collections, mut was_busy) = (Vec::from_iter(collections.into_values()), false);
        rotate(&mut collections, self.round);
        for mut shards in collections {
            rotate(&mut shards, self.round);
            let end = Instant::now() + TURN;
            for shard in shards {
                stop.set_yielding(yields());
                was_busy |= work_until(end, stop, |budget| shard.index_work(budget));
                // A shard without work uses up no turn, or the thread might sleep although a later one has some.
                if was_busy && Instant::now() >= end {
                    break;
                }
            }
        }
        was_busy
    }
}

fn rotate<T>(items: &mut [T], by: usize) {
    items.rotate_left(by % items.len().max(1));
}

/// Calls `work` with budgets that take about a [`STEP`], until it returns false or the time is over. Returns whether there was any work.
fn work_until(end: Instant, stop: &Stop, mut work: impl FnMut(usize) -> bool) -> bool {
    let (mut budget, mut began, mut was_busy) = (BUDGET_MIN, Instant::now(), false);
    while stop.poll().is_ok() && work(budget) {
        let now = Instant::now();
        if now >= end {
            return true;
        }
        (budget, began, was_busy) = (next_budget(budget, now - began), now, true);
    }
    was_busy
}

fn next_budget(budget: usize, took: Duration) -> usize {
    let fitting = (budget as f64 * STEP.div_duration_f64(took)) as usize;
    fitting.min(2 * budget).clamp(BUDGET_MIN, BUDGET_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grows_while_units_are_cheap_and_drops_at_once_when_they_are_not() {
        assert_eq!([2, 32, 64].map(|budget| next_budget(budget, Duration::ZERO)), [4, 64, 64]);
        assert_eq!([STEP, 4 * STEP, 1_000 * STEP].map(|took| next_budget(64, took)), [64, 16, 2]);
    }

    #[test]
    fn a_turn_ends_with_its_time_or_with_the_stop() {
        let (stop, mut calls) = (Stop::new(), 0);
        let mut endless = |_| {
            calls += 1;
            if calls == 4 {
                stop.raise();
            }
            true
        };
        assert!(work_until(Instant::now(), &stop, &mut endless));
        assert!(work_until(Instant::now() + Duration::from_secs(600), &stop, &mut endless));
        assert_eq!(calls, 4);
    }

    #[test]
    fn reads_count_as_recent_for_a_moment() {
        let reads = RecentReads::default();
        let at = |seconds| reads.origin + Duration::from_secs(seconds);
        assert!(!reads.are_recent(at(0)));
        assert!(reads.note(at(5)) && !reads.note(at(5)));
        assert!(reads.are_recent(at(6)) && !reads.are_recent(at(7)));
    }
}
