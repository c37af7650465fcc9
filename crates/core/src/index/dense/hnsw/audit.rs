//! Tests by sample searches whether a graph leads to its points, and adds the links that are missing.
//!
//! Links are chosen once, among the points that exist then. Later points can make that choice wrong, above all [hubs](super::select):
//!
//! - A group of hubs draws the searches for older points to itself, and has no links to them. An *audit* therefore searches for every
//!   point by its own vector after the graph has changed. A point that it does not find gets a link from where that search ended.
//! - A hub is among the best hits of many queries, but only its few neighbors link to it. If a search for some other point misses it,
//!   it gets links from all over the graph, as it would have had it come first.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::walk::Walk;
use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::search::{Candidate, Cost, Ring, Scratch, Stop};
use crate::index::vectors::{QueryBuffer, Rows};

/// One step of an audit looks at so many slots.
const STEP_LEN: usize = 32;
/// So many random slots show whether a slot is a hub. They reveal one that is near to a twentieth of all nine times out of ten.
const SAMPLE_SIZE: usize = 48;
/// So many of those that are near to it are searched for.
const SEARCH_COUNT: usize = 3;
/// A slot is near to another one if it is nearer than one of its first so many links.
const COMPARED_LINKS: usize = 4;
/// One in this many of the slots that are near to a hub link to it. A search passes dozens of them.
const LINKING_ONE_IN: usize = 6;

/// How far the audit of a graph has come.
#[derive(Debug, Default)]
pub(in crate::index::dense) struct Audit {
    /// The number of slots that it has passed. The next one has these bits in reverse order, so any part of an audit is an even sample.
    count: u32,
    /// The number of slots that it has passed since the graph last changed.
    pub(in crate::index::dense) passed: usize,
    /// The number of points that have got links. They count as work, so that a checkpoint becomes due.
    pub(in crate::index::dense) missed_count: usize,
}

/// The result of one step of an audit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audited {
    /// Every point has been searched for since the last change.
    All,
    /// More steps have to follow.
    Some,
    /// A search has missed a point, which has got more links. The index threads should be woken.
    Missed,
}

impl<R: Rows> VectorIndex<R> {
    /// Searches for the next few points of a graph.
    pub fn audit(&self, scratch: &mut Scratch) -> Audited {
        let (pin, mut work) = (self.slots.pin(), self.work.lock());
        let (bound, end) = (work.bound(), work.bound().next_power_of_two().max(STEP_LEN));
        let Some(graph) = self.graph().filter(|_| work.audit.passed < end) else { return Audited::All };
        let first = work.audit.count;
        work.audit.count = first.wrapping_add(STEP_LEN as u32);
        work.audit.passed += STEP_LEN;
        drop(work);
        let slots = (0..STEP_LEN as u32).map(|nth| Slot((first + nth).reverse_bits() >> (u32::BITS - end.ilog2())));
        let mut missed_count = 0;
        for slot in slots.filter(|slot| slot.index() < bound && self.is_searchable(*slot)) {
            if self.is_missed(graph, &pin, scratch, (slot, slot), 1) {
                self.link_from_pool(graph, &pin, scratch, slot);
                missed_count += 1;
            }
            // Otherwise the test for hubs would read hundreds of vectors for each point.
            missed_count += usize::from(!self.needs_reads(&pin, slot) && self.link_to_hub(graph, &pin, scratch, slot));
        }
        self.work.lock().audit.missed_count += missed_count;
        if missed_count > 0 { Audited::Missed } else { Audited::Some }
    }

    /// Adds a link to `slot` to the row of the nearest candidate that has room. Pruning a row could hide another point.
    fn link_from_pool(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) {
        // The distances of the walk may be too coarse to tell which candidates other searches would find too.
        let Scratch { pool, fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(pool.sorted().iter().map(|of| of.slot()));
        self.score(pin, self.rows.slot_query(pin, slot), fresh, distances);
        pool.replace(fresh, distances);
        let mut owners = pool.sorted().iter().map(|of| of.slot());
        let is_linked = owners.any(|owner| {
            let row = graph.edit(owner, 0, &self.live);
            owner != slot && self.live.contains(owner) && row.push(slot)
        });
        if !is_linked {
            self.work.lock().to_relink.push_back(slot);
        }
    }

    fn is_searchable(&self, slot: Slot) -> bool {
        self.live.contains(slot) && self.encoded.contains(slot) && !self.tail.contains(slot)
    }

    /// Returns whether comparing other slots with this one reads their vectors from the disk.
    fn needs_reads(&self, pin: &Pin<'_>, slot: Slot) -> bool {
        let codes = self.rows.dense().filter(|rows| rows.is_evicted()).and_then(|rows| rows.codes());
        codes.is_some_and(|codes| codes.coarse_row(pin, slot).is_none())
    }

    /// Returns whether a search for the vector of `query` misses `target`, although that is among the best `limit` hits.
    fn is_missed(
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

    /// Returns whether `slot` is about as near to `other` as the nearest neighbors of that are.
    fn is_near(&self, graph: &Graph, pin: &Pin<'_>, slot: Slot, other: Slot) -> bool {
        let (mut slots, mut distances) = ([slot; 1 + COMPARED_LINKS], [0.0; 1 + COMPARED_LINKS]);
        // The first link is that of the cycle.
        slots[1..].iter_mut().zip(graph.neighbors(other, 0).skip(1)).for_each(|(place, link)| *place = link);
        self.rows.score(pin, self.rows.slot_query(pin, other), &slots, &mut distances);
        distances[1..].iter().any(|distance| distances[0] < *distance)
    }

    /// Returns whether a slot that has just been linked is near even to its farthest candidates, which are still in the pool.
    pub(super) fn may_be_hub(&self, graph: &Graph, pin: &Pin<'_>, scratch: &Scratch, slot: Slot) -> bool {
        let candidates = scratch.pool.sorted();
        let farthest = candidates.iter().rev().map(|of| of.slot()).filter(|other| self.is_searchable(*other));
        candidates.len() > self.params.ef_construction / 2
            && farthest.take(2).take_while(|other| self.is_near(graph, pin, slot, *other)).count() == 2
    }

    /// Gives a linked slot more incoming links if it is a hub that searches miss, and returns whether it is.
    pub(super) fn link_to_hub(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> bool {
        let (bound, stop) = (self.slots.used_bound() as u32, Stop::of_thread());
        let mut random = fastrand::Rng::with_seed(u64::from(slot.0) << 32 | u64::from(bound));
        let is_near =
            |other: &Slot| *other != slot && self.is_searchable(*other) && self.is_near(graph, pin, slot, *other);
        let sample = std::iter::repeat_with(|| Slot(random.u32(..bound.max(1)))).take(SAMPLE_SIZE);
        let limit = Ring::of(1).end();
        if !sample
            .filter(is_near)
            .take(SEARCH_COUNT)
            .any(|other| self.is_missed(graph, pin, scratch, (other, slot), limit))
        {
            return false;
        }
        // At random, because the data may follow a pattern in the order of the slots.
        let others = (0..bound).map(Slot).filter(|_| random.usize(..LINKING_ONE_IN) == 0);
        for other in others.take_while(|_| stop.poll().is_ok()).filter(is_near) {
            self.link_back(graph, pin, scratch, (other, 0), slot);
        }
        true
    }
}
