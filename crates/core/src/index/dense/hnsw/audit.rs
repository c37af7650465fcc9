//! Searches for points of a graph by their own vectors, and links those that are missed.
//!
//! A group of [hubs](super::hubs) that comes late draws the searches for older points to itself, and has no links to them. An *audit* begins
//! with the points that are suspected of that, and spreads along the links. Each repair pays for more searches. So an audit costs little if
//! nothing is hidden, and covers the whole region if much is. It is index work, and the index is not complete before it has ended.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::walk::Walk;
use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::search::{Candidate, Cost, Ring, Scratch, Stop};
use crate::index::vectors::{QueryBuffer, Rows};

/// One unit of work searches for so many slots.
const STEP_LEN: usize = 4;
/// A repair pays for so many searches, so an audit goes on while more than one point in this many is missed.
const SEARCHES_PER_REPAIR: usize = 256;
/// An audit ends after so many searches without a repair, so it does not go far beyond the region in which points were hidden.
const SEARCHES_AHEAD_MAX: usize = 2_048;
const SUSPECTS_MAX: usize = 1 << 16;

/// The searches that are planned for a graph. Lock order: `round`, then `suspects`.
#[derive(Debug, Default)]
pub(in crate::index::dense) struct Audit {
    round: Mutex<Round>,
    /// These wait for the next round, because the current one may already have passed their region.
    suspects: Mutex<Vec<Slot>>,
    /// Whether there is a round or a suspect. It changes under the lock of `suspects`.
    is_due: AtomicBool,
}

/// A breadth-first search from some suspects, which takes each slot at most once.
#[derive(Clone, Debug, Default)]
struct Round {
    /// The slots may have been removed or reused since they were queued.
    queue: VecDeque<Slot>,
    seen: HashSet<Slot>,
    /// The number of searches that have been paid for.
    credit: usize,
}

impl Audit {
    pub(in crate::index::dense) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::SeqCst)
    }

    /// Plans to search for these slots.
    pub(super) fn suspect(&self, slots: &[Slot]) {
        let mut suspects = self.suspects.lock();
        suspects.extend(slots);
        // Audits have to wait while other slots are linked. This bounds their memory, and a round spreads from the rest.
        if suspects.len() > SUSPECTS_MAX {
            *suspects = suspects.iter().copied().step_by(2).collect();
        }
        self.is_due.fetch_or(!slots.is_empty(), Ordering::SeqCst);
    }

    /// Continues the audit of a graph that was copied.
    pub(super) fn copy_from(&self, other: &Audit) {
        let (round, suspects) = (other.round.lock(), other.suspects.lock());
        (*self.round.lock(), *self.suspects.lock()) = (round.clone(), suspects.clone());
        self.is_due.store(other.is_due(), Ordering::SeqCst);
    }
}

impl Round {
    fn new(suspects: Vec<Slot>) -> Round {
        let mut seen = HashSet::new();
        let queue: VecDeque<Slot> = suspects.into_iter().filter(|slot| seen.insert(*slot)).collect();
        Round { credit: queue.len(), queue, seen }
    }

    fn has_ended(&self) -> bool {
        self.credit == 0 || self.queue.is_empty()
    }

    fn next(&mut self) -> Option<Slot> {
        self.credit = self.credit.checked_sub(1)?;
        self.queue.pop_front()
    }

    fn note_repair(&mut self) {
        self.credit = self.credit.max((self.credit + SEARCHES_PER_REPAIR).min(SEARCHES_AHEAD_MAX));
    }

    fn spread_to(&mut self, neighbors: impl Iterator<Item = Slot>) {
        self.queue.extend(neighbors.filter(|slot| self.seen.insert(*slot)));
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Does one step of the audit, and returns whether there was one to do. Only one thread does that at a time.
    pub(in crate::index::dense) fn audit_some(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch) -> bool {
        let Some(mut round) = self.audit.round.try_lock() else { return false };
        if round.has_ended() {
            *round = Round::new(std::mem::take(&mut self.audit.suspects.lock()));
        }
        for _ in 0..STEP_LEN {
            let Some(slot) = round.next().filter(|slot| self.is_searchable(*slot)) else { continue };
            if self.is_missed(graph, pin, scratch, (slot, slot), 1) {
                if self.link_from_pool(graph, pin, scratch, slot) {
                    round.note_repair();
                } else {
                    // This pays for nothing. Otherwise every audit would pass through the whole of a graph whose rows are too short.
                    self.relink(graph, pin, scratch, slot);
                }
            }
            round.spread_to(graph.neighbors(slot, 0));
        }
        if round.has_ended() {
            *round = Round::default();
            let suspects = self.audit.suspects.lock();
            self.audit.is_due.store(!suspects.is_empty(), Ordering::SeqCst);
        }
        true
    }

    /// Adds a link to `slot` to the row of the nearest candidate that has room, and returns whether one has. Pruning a row could hide
    /// another point.
    fn link_from_pool(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> bool {
        // The distances of the walk may be too coarse to tell which candidates other searches would find too.
        let Scratch { pool, fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(pool.sorted().iter().map(|of| of.slot()));
        self.score(pin, self.rows.slot_query(pin, slot), fresh, distances);
        pool.replace(fresh, distances);
        let mut owners = pool.sorted().iter().map(|of| of.slot());
        owners.any(|owner| {
            let row = graph.edit(owner, 0, &self.live);
            owner != slot && self.live.contains(owner) && row.push(slot)
        })
    }

    pub(super) fn is_searchable(&self, slot: Slot) -> bool {
        self.live.contains(slot) && self.encoded.contains(slot) && !self.tail.contains(slot)
    }

    /// Returns whether a search for the vector of `query` misses `target`, although that is among the best `limit` hits.
    pub(super) fn is_missed(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (query, target): (Slot, Slot),
        limit: usize,
    ) -> bool {
        let is_too_coarse =
            self.rows.dense().and_then(|rows| rows.codes()).is_some_and(|codes| codes.is_too_coarse(query));
        // Such a slot is compared by its vector when it is linked, but a search begins with the codes all the same.
        let Ok(vector) = is_too_coarse.then(|| self.rows.read(pin, query)).transpose() else { return false };
        let (stop, mut numbers, mut buffer) =
            (Stop::of_thread(), QueryBuffer::default(), std::mem::take(&mut scratch.code));
        let code = match &vector {
            Some(vector) => self.rows.code_query(self.rows.query(vector, &mut numbers), true, &mut buffer),
            None => {
                self.rows.coarse_slot_query(pin, query, &mut buffer).unwrap_or_else(|| self.rows.slot_query(pin, query))
            }
        };
        let walk = Walk { index: self, graph, pin, query: code, linked: None, stop: &stop };
        let is_missed = self.walk_misses(&walk, scratch, (query, target), limit);
        scratch.code = buffer;
        is_missed
    }

    /// The walk ends as soon as the answer is known. It keeps fewer candidates than a search does by default, and looks beyond only those
    /// crowds that every search would notice. So what it finds is also found by a slightly different query.
    fn walk_misses(
        &self,
        walk: &Walk<'_, R>,
        scratch: &mut Scratch,
        (query, target): (Slot, Slot),
        limit: usize,
    ) -> bool {
        let (mut cost, hit_count) = (Cost::default(), Ring::of(1).end());
        let Some(start) = walk.descend(scratch, 0, &mut cost) else { return false };
        let (ef, distance) = ((self.params.ef_construction / 2).max(hit_count), walk.distance(target));
        scratch.visited.clear();
        scratch.visited.insert(start.slot());
        scratch.pool.start(ef);
        scratch.pool.offer(Candidate::new(start.distance(), start.slot(), true));
        let reaches = |scratch: &mut Scratch| loop {
            let best = scratch.pool.sorted();
            let nearer = best.partition_point(|of| of.distance() <= distance);
            if nearer >= limit || best[..nearer].iter().any(|of| of.slot() == target) {
                return true;
            }
            let Some(next) = scratch.pool.expand() else { return false };
            walk.hop(scratch, (next, 0), |slot| self.live.contains(slot), &mut Cost::default());
        };
        if reaches(scratch) {
            return false;
        }
        let scale = self.rows.scale(walk.pin, query);
        if walk.is_crowded(scratch, (hit_count, hit_count), scale, &mut cost) {
            let leaders = walk.leaders(scratch, 2 * ef, scale, &mut cost).unwrap_or_default();
            scratch.offer_leaders(&leaders, |slot| self.live.contains(slot));
        }
        !reaches(scratch)
    }
}
