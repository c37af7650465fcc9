//! Searches for points of a graph by their own vectors, and repairs those that are missed or whose links are outdated.
//!
//! A group of [hubs](super::hubs) that comes late draws the searches for older points to itself, and has no links to them. An *audit* begins
//! with the points that are suspected of that, and spreads from each one that was missed. So it costs little if nothing is hidden, and covers
//! the whole region if much is. It is index work, and the index is not complete before it has ended.

use std::collections::{HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::{Pin, slots_of_word};

use super::select::{NEAREST_LINKS, nearest_links};
use super::walk::Walk;
use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::quantization::CodeBuffer;
use crate::index::search::{Candidate, Cost, Ring, Scratch, Stop};
use crate::index::vectors::{QueryBuffer, Rows};

/// One unit of work searches for so many slots.
const STEP_LEN: usize = 2;
/// An audit spreads from a repair to all neighbors, and to so many neighbors of each of them.
const SECOND_LINKS: usize = 8;
/// The links of a slot are outdated if one in this many of `ef_construct` candidates are nearer than the neighbors on which it depends.
const OUTDATED_ONE_IN: usize = 6;
/// Outdated links alone do not justify linking a whole graph again. For each missed slot, an audit spreads from so many slots that have such links.
const OUTDATED_PER_MISS: usize = 64;
const SUSPECTS_MAX: usize = 1 << 16;

/// The searches that are planned for a graph. Lock order: `round`, then the index's work queue, then `suspects`.
#[derive(Debug, Default)]
pub(in crate::index::dense) struct Audit {
    round: Mutex<Round>,
    /// These wait for the next round, because the current one may already have passed their region.
    suspects: Mutex<Vec<Slot>>,
    /// Whether there is a round or a suspect. It changes under the lock of `suspects`.
    is_due: AtomicBool,
}

/// A breadth-first search from some suspects, which takes each slot at most once.
#[derive(Debug, Default)]
struct Round {
    /// The slots may have been removed or reused since they were queued.
    queue: VecDeque<Slot>,
    seen: HashSet<Slot>,
    /// From so many more slots with outdated links the round may spread.
    credit: usize,
}

impl Audit {
    pub(in crate::index::dense) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::SeqCst)
    }

    /// Plans to search for these slots.
    pub(in crate::index::dense) fn suspect(&self, slots: &[Slot]) {
        let mut suspects = self.suspects.lock();
        suspects.extend(slots);
        // Audits have to wait while other slots are linked. This bounds their memory, and a round spreads from the rest.
        while suspects.len() > SUSPECTS_MAX {
            *suspects = suspects.iter().copied().step_by(2).collect();
        }
        self.is_due.fetch_or(!slots.is_empty(), Ordering::SeqCst);
    }

    /// Returns the slots from which a copy of the graph has to continue.
    pub(in crate::index::dense) fn pending(&self) -> Vec<Slot> {
        let round = self.round.lock();
        round.queue.iter().chain(&*self.suspects.lock()).copied().collect()
    }
}

impl Round {
    fn extend(&mut self, slots: impl IntoIterator<Item = Slot>) {
        self.queue.extend(slots.into_iter().filter(|slot| self.seen.insert(*slot)));
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Plans an audit of an even sample, for a graph about which nothing is known.
    pub(super) fn audit_sample(&self) {
        const SIZE_MIN: usize = 1_024;
        const ONE_IN_MAX: usize = 64;
        let live = self.live.words(self.slots.bound()).flat_map(|(i, word)| slots_of_word(i, word));
        self.audit.suspect(&Vec::from_iter(live.step_by((self.live.count() / SIZE_MIN).clamp(1, ONE_IN_MAX))));
    }

    /// Does one step of the audit, and returns whether there was one to do. Only one thread does that at a time.
    pub(in crate::index::dense) fn audit_some(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch) -> bool {
        let Some(mut round) = self.audit.round.try_lock() else { return false };
        if round.queue.is_empty() {
            round.extend(std::mem::take(&mut *self.audit.suspects.lock()));
        }
        for _ in 0..STEP_LEN {
            let Some(slot) = round.queue.pop_front().filter(|slot| self.is_searchable(*slot)) else { continue };
            // A repair may replace some of them by hubs.
            let neighbors: Vec<Slot> = graph.neighbors(slot, 0).collect();
            // It stays empty if the vector cannot be read.
            scratch.pool.start(1);
            let is_missed = self.is_missed(graph, pin, scratch, (slot, slot), 1);
            let is_outdated = self.is_outdated(graph, pin, scratch, slot);
            if is_outdated {
                self.relink(graph, pin, scratch, slot);
            }
            // In a graph whose rows are too short, other repairs only displace each other, and every audit would pass through all of it.
            if is_missed && (self.link_from_pool(graph, pin, scratch, slot) || is_outdated) {
                round.credit += OUTDATED_PER_MISS;
                round.extend(neighbors.iter().copied());
                round.extend(neighbors.iter().flat_map(|of| graph.neighbors(*of, 0).take(SECOND_LINKS)));
            } else if is_outdated && round.credit > 0 {
                round.credit -= 1;
                round.extend(neighbors);
            }
        }
        if round.queue.is_empty() {
            *round = Round::default();
            let suspects = self.audit.suspects.lock();
            self.audit.is_due.store(!suspects.is_empty(), Ordering::SeqCst);
        }
        true
    }

    /// Returns whether many slots are nearer to `slot` than the neighbors on which it depends. Searches may still find it, but only until they begin
    /// elsewhere or a link is lost. This continues the walk in the pool, and leaves its candidates there.
    fn is_outdated(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> bool {
        let (query, stop, mut buffer) = (self.rows.slot_query(pin, slot), Stop::of_thread(), CodeBuffer::default());
        let coarse = self.rows.coarse_slot_query(pin, slot, &mut buffer).unwrap_or(query);
        let walk = Walk { index: self, graph, pin, query: coarse, linked: None, stop: &stop };
        _ = walk.walk_level(scratch, 0, |other| self.live.contains(other), &mut Cost::default());
        // The distances of the walk may be too coarse.
        let Scratch { pool, fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(
            pool.sorted().iter().map(|of| of.slot()).filter(|other| *other != slot && self.live.contains(*other)),
        );
        self.score(pin, query, fresh, distances);
        pool.replace(fresh, distances);
        fresh.clear();
        fresh.extend(nearest_links(graph, slot));
        self.score(pin, query, fresh, distances);
        let rank = (self.params.ef_construction / OUTDATED_ONE_IN).max(NEAREST_LINKS);
        pool.sorted().get(rank).is_some_and(|nearer| distances.iter().all(|known| nearer.distance() < *known))
    }

    /// Links `slot` with the nearest candidate that has room, and returns whether one has. Pruning a row could hide another point.
    fn link_from_pool(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> bool {
        let owner = scratch.pool.sorted().iter().map(|of| of.slot()).find(|owner| {
            let row = graph.edit(*owner, 0, &self.live);
            *owner != slot && self.live.contains(*owner) && row.push(slot)
        });
        let Some(owner) = owner else { return false };
        // Moves find the new link by this one, and the pruning of that row keeps it.
        self.link_back(graph, pin, scratch, (slot, 0), owner);
        graph.edit(slot, 0, &self.live).move_to(owner, 0);
        true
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
        let codes = self.rows.dense().and_then(|rows| rows.codes());
        let is_too_coarse = codes.is_some_and(|codes| codes.is_too_coarse(query));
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
        let mut is_missed = self.walk_misses(&walk, scratch, (query, target), limit);
        // A search gives up codes that turn out to be too imprecise.
        if !is_missed && (is_too_coarse || codes.is_some_and(|codes| codes.coarse_row(pin, query).is_none())) {
            let exact = Walk { query: self.rows.slot_query(pin, query), ..walk };
            is_missed = self.walk_misses(&exact, scratch, (query, target), limit);
        }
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
        let (ef, distance) = ((self.params.ef_construction / 2).max(hit_count), walk.distance(target));
        let Some(start) = walk.descend(scratch, 0, &mut cost) else { return false };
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
