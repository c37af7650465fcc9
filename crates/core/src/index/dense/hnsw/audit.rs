//! Searches for points of a graph by their own vectors, and repairs those that are missed or whose links are outdated.
//!
//! A group of [hubs](super::hubs) that comes late draws the searches for older points to itself, and has no links to them. An *audit* begins
//! with the points that are suspected of that, and spreads from those that are missed or outdated. The index is not complete before it has ended.
//!
//! Misses alone do not show damage, because on hard data they also happen by chance, again and again. Outdated links do. So only their
//! successful repairs pay for the searches by which an audit spreads.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::{Pin, slots_of_word};

use super::crowds::Hits;
use super::second_walk::FirstWalk;
use super::select::{NEAREST_LINKS, nearest_links};
use super::walk::{Measure, Walk};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::quantization::CodeBuffer;
use crate::index::search::{Candidate, Cost, Ring, Scratch, Stop};
use crate::index::vectors::{QueryBuffer, Rows};

/// A larger `ef_construct` does not make an audit more lenient, because searches may well use a smaller `hnsw_ef`.
const EF_MAX: usize = 100;
/// The links of a slot are outdated if one in this many of `ef_construct` candidates are nearer than the neighbors on which it depends.
const OUTDATED_ONE_IN: usize = 4;
/// An audit spreads from a missed slot to its neighbors, and to so many neighbors of each of them.
const SECOND_LINKS: usize = 4;
/// Each outdated slot that has been repaired pays for so many searches, and an index saves up for at most so many per point.
const SEARCHES_PER_OUTDATED: usize = 64;
const SAVINGS_PER_POINT: usize = 2;

/// The searches that are planned for a graph.
#[derive(Debug, Default)]
pub(in crate::index::dense) struct Audit {
    /// It is locked briefly, and no other lock is taken meanwhile.
    plan: Mutex<Plan>,
    /// Whether the plan has a slot. It changes under that lock.
    is_due: AtomicBool,
}

/// The slots may have been removed or reused since they were added.
#[derive(Debug, Default)]
struct Plan {
    /// The current round is a breadth-first search from some suspects, which takes each slot at most once.
    queue: VecDeque<Slot>,
    seen: HashSet<Slot>,
    /// Whether a thread is working on the first slot of the queue.
    is_running: bool,
    /// These wait for the next round, because the current one may already have passed their region.
    suspects: BTreeSet<Slot>,
    /// So many slots at the front of the queue were suspects.
    suspect_count: usize,
    /// Whether the round has missed a slot.
    has_missed: bool,
    /// The number of searches that have been paid for. The next round inherits them.
    savings: usize,
    ended_rounds: u64,
}

/// What the search for a slot has shown.
#[derive(Default)]
struct Finding {
    is_missed: bool,
    /// Whether its links were outdated, and are no longer.
    was_outdated: bool,
    /// Its neighbors before the repair, which may have replaced some of them by hubs.
    neighbors: Vec<Slot>,
}

impl Audit {
    pub(in crate::index::dense) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::SeqCst)
    }

    /// Returns the number of rounds that have ended. All that is planned now is done after two more.
    pub(in crate::index::dense) fn ended_rounds(&self) -> u64 {
        self.plan.lock().ended_rounds
    }

    /// Plans to search for these slots.
    pub(in crate::index::dense) fn suspect(&self, slots: &[Slot]) {
        let mut plan = self.plan.lock();
        plan.suspects.extend(slots);
        self.is_due.fetch_or(!slots.is_empty(), Ordering::SeqCst);
    }

    /// Notes that a vector has moved to another slot.
    pub(super) fn follow(&self, from: Slot, to: Slot) {
        let mut plan = self.plan.lock();
        if plan.suspects.contains(&from) || plan.seen.contains(&from) {
            plan.suspects.insert(to);
        }
    }

    /// Returns the slots from which a copy of the graph has to continue.
    pub(in crate::index::dense) fn pending(&self) -> Vec<Slot> {
        let plan = self.plan.lock();
        plan.queue.iter().chain(&plan.suspects).copied().collect()
    }

    /// Returns the next slot, unless another thread is working on one.
    fn begin_step(&self) -> Option<Slot> {
        let mut plan = self.plan.lock();
        if plan.queue.is_empty() {
            let suspects = std::mem::take(&mut plan.suspects);
            plan.suspect_count = plan.enqueue(suspects);
        }
        let slot = *plan.queue.front()?;
        (!std::mem::replace(&mut plan.is_running, true)).then_some(slot)
    }

    fn end_step(&self, graph: &Graph, point_count: usize, Finding { is_missed, was_outdated, neighbors }: Finding) {
        let mut plan = self.plan.lock();
        plan.has_missed |= is_missed;
        if was_outdated {
            plan.savings = (plan.savings + SEARCHES_PER_OUTDATED).min(SAVINGS_PER_POINT * point_count);
        }
        // Ordinary growth also outdates links. Without a miss, they only justify a look around the suspects.
        let spreads = is_missed || was_outdated && (plan.has_missed || plan.suspect_count > 0);
        if spreads && plan.savings > 0 {
            let second_count = if is_missed { SECOND_LINKS } else { 0 };
            let second = neighbors.iter().flat_map(|of| graph.neighbors(*of, 0).take(second_count));
            let count = plan.enqueue(neighbors.iter().copied().chain(second));
            plan.savings = plan.savings.saturating_sub(count);
        }
        plan.queue.pop_front();
        plan.suspect_count = plan.suspect_count.saturating_sub(1);
        plan.is_running = false;
        if plan.queue.is_empty() {
            (plan.queue, plan.seen, plan.has_missed) = Default::default();
            plan.ended_rounds += 1;
            self.is_due.store(!plan.suspects.is_empty(), Ordering::SeqCst);
        }
    }
}

impl Plan {
    /// Returns how many of the slots are new in this round.
    fn enqueue(&mut self, slots: impl IntoIterator<Item = Slot>) -> usize {
        let len = self.queue.len();
        self.queue.extend(slots.into_iter().filter(|slot| self.seen.insert(*slot)));
        self.queue.len() - len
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

    /// Audits one slot, and returns whether there was one. Only one thread does that at a time.
    pub(in crate::index::dense) fn audit_next(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch) -> bool {
        let Some(slot) = self.audit.begin_step() else { return false };
        let finding = self.is_searchable(slot).then(|| self.search_and_repair(graph, pin, scratch, slot));
        self.audit.end_step(graph, self.live.count(), finding.unwrap_or_default());
        true
    }

    fn search_and_repair(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> Finding {
        let neighbors = graph.neighbors(slot, 0).collect();
        // It stays empty if the vector cannot be read.
        scratch.pool.start(1);
        let is_missed = self.is_missed(graph, pin, scratch, (slot, slot), 1);
        // Only a link from a slot that this walk has reached is sure to repair it.
        let reached = is_missed.then(|| self.rescore_pool(pin, scratch, slot));
        let was_outdated = self.neighbor_distance_max(graph, pin, scratch, slot).is_some_and(|distance_max| {
            let is_outdated = |scratch: &mut Scratch| {
                self.link_distances(pin, slot, &Vec::from_iter(nearest_links(graph, slot)), &mut scratch.distances);
                scratch.distances.iter().all(|known| distance_max < *known)
            };
            is_outdated(scratch) && {
                self.relink(graph, pin, scratch, slot);
                !is_outdated(scratch)
            }
        });
        self.link_from_one(graph, pin, scratch, &reached.unwrap_or_default(), slot);
        Finding { is_missed, was_outdated, neighbors }
    }

    /// Returns the distance within which `slot` should have a neighbor on which it depends, because many other slots are that near. Without
    /// one, searches may still find it, but only until they begin elsewhere or a link is lost. This continues the walk in the pool.
    fn neighbor_distance_max(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> Option<f32> {
        let (stop, mut buffer) = (Stop::of_thread(), CodeBuffer::default());
        let query = self.rows.coarse_slot_query(pin, slot, &mut buffer).unwrap_or(self.rows.slot_query(pin, slot));
        let walk = Walk { index: self, graph, pin, query, measure: Measure::Plain, stop: &stop };
        _ = walk.walk_level(scratch, 0, |other| self.live.contains(other), &mut Cost::default());
        let rank = (self.params.ef_construction.min(EF_MAX) / OUTDATED_ONE_IN).max(NEAREST_LINKS);
        self.rescore_pool(pin, scratch, slot).get(rank).map(|candidate| candidate.distance())
    }

    /// Returns the other live candidates of the pool, sorted by the distances by which links are chosen. Those of a walk may be coarser.
    fn rescore_pool(&self, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) -> Vec<Candidate> {
        let Scratch { pool, fresh, distances, .. } = scratch;
        fresh.clear();
        fresh.extend(
            pool.sorted().iter().map(|of| of.slot()).filter(|other| *other != slot && self.live.contains(*other)),
        );
        self.link_distances(pin, slot, fresh, distances);
        let mut candidates: Vec<Candidate> =
            fresh.iter().zip(&*distances).map(|(other, d)| Candidate::new(*d, *other, true)).collect();
        candidates.sort_unstable();
        candidates
    }

    /// Links `slot` with the first of `owners` that has room. Pruning a row could hide another point.
    fn link_from_one(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, owners: &[Candidate], slot: Slot) {
        let owner = owners.iter().map(|of| of.slot()).find(|owner| {
            let row = graph.edit(*owner, 0, &self.live);
            self.live.contains(*owner) && row.push(slot)
        });
        let Some(owner) = owner else { return };
        // Moves find the new link by this one, and the pruning of that row keeps it.
        self.link_back(graph, pin, scratch, (slot, 0), owner);
        graph.edit(slot, 0, &self.live).move_to(owner, 1);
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
        let walk = Walk { index: self, graph, pin, query: code, measure: Measure::Plain, stop: &stop };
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
        let (ef, distance) = ((self.params.ef_construction.min(EF_MAX) / 2).max(hit_count), walk.distance(target));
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
        if let Hits::Crowd = walk.classify_hits(scratch, FirstWalk { hit_count, ef: hit_count, scale }, &mut cost) {
            let leaders = walk.leaders(scratch, 2 * ef, scale, &mut cost).unwrap_or_default();
            scratch.offer_starts(&leaders, |slot| self.live.contains(slot));
        }
        !reaches(scratch)
    }
}
