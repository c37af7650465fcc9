//! Chooses the links of a row among its candidates (algorithm 4 of arXiv 1603.09320).
//!
//! The paper's heuristic drops a candidate that is nearer to a chosen neighbor, and expects that neighbor to lead there. A *hub* cannot do
//! that. It is near to far more vectors than its row can hold, as a placeholder at the center of the data is. Two rules keep hubs from hiding
//! other points, and neither has to know where they are:
//!
//! - A neighbor that would rule out nearly all candidates rules out only those that are close to itself.
//! - A full row keeps its far links to the slots that depend on it, because they have no nearer neighbors.
//!
//! Many hubs together are a [crowd](super::crowds).

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::search::{Candidate, Scratch, Stop};
use crate::index::vectors::Rows;

/// A selection that may compute more distances than this polls the stop flag of its thread.
const UNCHECKED_DISTANCES_MAX: usize = 8_192;
/// A neighbor is a hub if it leaves at most one in this many candidates. There must be at least so many, or `m`.
const HUB_ONE_IN: usize = 16;
/// A candidate is close to a hub if the [separation](VectorIndex::separation) between the hub and the owner of the row is this many times theirs.
const HUB_RATIO: f32 = 1.25;
/// A slot depends on the first links of its row. These are the next slot in the cycle and so many of its nearest neighbors when it was last
/// linked, because links stay in their cells.
pub(super) const NEAREST_LINKS: usize = 2;

impl<R: Rows> VectorIndex<R> {
    /// Adds some of the sorted candidates to the neighbors of `slot` in `chosen`, until there are `count`.
    ///
    /// Copies of a vector are nearer to each other than to anything else. If they took all places, no link would lead away from them. So
    /// candidates of one distance take up to a quarter of the free places. Which ones depends on the slot, or links would lead to few of them.
    pub(in crate::index::dense) fn select(
        &self,
        pin: &Pin<'_>,
        slot: Slot,
        candidates: &[Candidate],
        count: usize,
        chosen: &mut Vec<Slot>,
    ) {
        let equal_max = count.saturating_sub(chosen.len()).div_ceil(4);
        self.select_by_crowd(pin, slot, candidates, (count, equal_max), chosen);
    }

    /// Candidates in the slot's own [crowd](super::crowds) and those outside it are chosen separately, and the latter get up to half of
    /// the places. Otherwise the crowd would fill the row, or one of its many vectors would be slightly nearer to each outside candidate
    /// and rule that out.
    fn select_by_crowd(
        &self,
        pin: &Pin<'_>,
        slot: Slot,
        candidates: &[Candidate],
        (count, equal_max): (usize, usize),
        chosen: &mut Vec<Slot>,
    ) {
        let scale = self.rows.scale(pin, slot);
        let mut earlier = Vec::new();
        let edge = if chosen.is_empty() {
            self.crowd_edge(pin, candidates, scale)
        } else {
            let mut distances = Vec::new();
            self.link_distances(pin, slot, chosen, &mut distances);
            earlier.extend(chosen.iter().zip(distances).map(|(other, d)| Candidate::new(d, *other, true)));
            let mut all = [&earlier, candidates].concat();
            all.sort_unstable();
            self.crowd_edge(pin, &all, scale)
        };
        if edge == f32::INFINITY {
            return self.select_diverse(pin, (slot, scale), candidates, (count, equal_max), chosen);
        }
        let (inside, outside) = candidates.split_at(candidates.partition_point(|of| of.distance() <= edge));
        let mut far: Vec<Slot> = earlier.iter().filter(|of| of.distance() > edge).map(|of| of.slot()).collect();
        chosen.retain(|other| !far.contains(other));
        let far_count = count.saturating_sub(chosen.len()).min(count - inside.len().min(count / 2));
        self.select_diverse(pin, (slot, scale), outside, (far_count, equal_max), &mut far);
        self.select_by_crowd(pin, slot, inside, (count.saturating_sub(far.len()), equal_max), chosen);
        chosen.extend(far);
    }

    /// The paper's heuristic: chooses candidates, nearest first, that are nearer to `slot` than to every neighbor in
    /// `chosen`, until there are `count`.
    ///
    /// By dot product, any candidate is nearer to a long neighbor than to a short slot. So products are compared as if
    /// these two had the same length ([`Rows::scale`]), or few links would lead to short vectors.
    fn select_diverse(
        &self,
        pin: &Pin<'_>,
        (slot, scale): (Slot, f32),
        candidates: &[Candidate],
        (count, equal_max): (usize, usize),
        chosen: &mut Vec<Slot>,
    ) {
        let mut rest = candidates.to_vec();
        for equal in rest.chunk_by_mut(|a, b| a.distance() == b.distance()).filter(|equal| equal.len() > equal_max) {
            equal.rotate_left(slot.index() % equal.len());
        }
        let (mut slots, mut distances) = (Vec::with_capacity(rest.len()), Vec::with_capacity(rest.len()));
        let is_too_coarse =
            self.rows.dense().and_then(|rows| rows.codes()).is_some_and(|codes| codes.is_too_coarse(slot));
        let hub_min = if self.has_long_vectors() { usize::MAX } else { self.params.m.min(HUB_ONE_IN) };
        // Each neighbor is compared with all candidates that are left: the batches are few and large.
        let mut drop_nearer_to = |neighbor: Slot, rest: &mut Vec<Candidate>| {
            slots.clear();
            slots.extend(rest.iter().map(|candidate| candidate.slot()));
            let exact = is_too_coarse.then(|| self.rows.exact_slot_query(pin, neighbor)).flatten();
            self.score(pin, exact.unwrap_or_else(|| self.rows.slot_query(pin, neighbor)), &slots, &mut distances);
            self.make_relative(neighbor, &slots, &mut distances);
            let of_neighbor = self.rows.scale(pin, neighbor);
            // Multiplied, not divided, as a length may be 0.
            let is_diverse = |distance: f32, of: Candidate| distance * scale >= of.distance() * of_neighbor;
            let mut diverse = distances.iter().zip(&*rest).filter(|(distance, of)| is_diverse(**distance, **of));
            if rest.len() < hub_min || diverse.nth(rest.len() / HUB_ONE_IN).is_some() {
                return retain(rest, &distances, is_diverse);
            }
            let mut to_hub = Vec::new();
            self.link_distances(pin, slot, &[neighbor], &mut to_hub);
            let radius = self.separation(to_hub[0], scale * of_neighbor) / HUB_RATIO;
            let is_apart = |distance: f32| self.separation(distance, of_neighbor * of_neighbor) > radius;
            retain(rest, &distances, |distance, of| is_diverse(distance, of) || is_apart(distance));
        };
        chosen.iter().for_each(|neighbor| drop_nearer_to(*neighbor, &mut rest));
        let (mut last, mut equal_count) = (f32::NAN, 0);
        // With a large `m` and `ef_construct`, this can take seconds. Callers discard the result once the thread is stopped.
        let stop = (count * rest.len() > UNCHECKED_DISTANCES_MAX).then(Stop::of_thread);
        while chosen.len() < count
            && stop.as_ref().is_none_or(|stop| stop.poll().is_ok())
            && let Some(&next) = rest.first()
        {
            chosen.push(next.slot());
            equal_count = if next.distance() == last { equal_count + 1 } else { 1 };
            last = next.distance();
            let done = if equal_count < equal_max { 1 } else { rest.partition_point(|of| of.distance() <= last) };
            rest.drain(..done);
            if chosen.len() < count && !rest.is_empty() {
                drop_nearer_to(next.slot(), &mut rest);
            }
        }
    }

    /// Returns whether the metric is Dot and the lengths differ. Long vectors are then near to all others, but they are also the best hits,
    /// so the rules for hubs do not apply.
    pub(super) fn has_long_vectors(&self) -> bool {
        self.norms().is_some_and(|norms| norms.differ())
    }

    /// Adds `target` to the neighbors of `owner` on `level`, unless one of them is dead. If the row is full, the heuristic
    /// chooses among all of them.
    pub(in crate::index::dense) fn link_back(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (owner, level): (Slot, usize),
        target: Slot,
    ) {
        let row = graph.edit(owner, level, &self.live);
        // The owner may have been removed and swept since it was chosen: its next vector would begin with this link.
        if !self.live.contains(owner) || row.push(target) {
            return;
        }
        let stop = Stop::of_thread();
        if stop.is_raised() {
            return;
        }
        scratch.fresh.clear();
        scratch.fresh.push(target);
        let next = (level == 0).then(|| graph.next(owner));
        scratch.fresh.extend(row.neighbors().filter(|neighbor| Some(*neighbor) != next));
        let mut candidates = self.sorted_candidates(pin, scratch, owner);
        let dependents = if level == 0 && !self.has_long_vectors() {
            take_dependents(graph, owner, &mut candidates)
        } else {
            Vec::new()
        };
        let mut kept = Vec::with_capacity(graph.degree_max(level));
        self.select(pin, owner, &candidates, graph.chosen_max(level).saturating_sub(dependents.len()), &mut kept);
        kept.extend(dependents);
        if !stop.is_raised() {
            row.replace(&kept);
        }
    }
}

/// Returns the neighbors on which a slot depends, without the next one in the cycle.
pub(in crate::index::dense) fn nearest_links(graph: &Graph, slot: Slot) -> impl Iterator<Item = Slot> {
    graph.neighbors(slot, 0).skip(1).take(NEAREST_LINKS)
}

/// Takes up to half of the sorted candidates of a full row out: those that depend on its owner, and that the heuristic is likely to drop.
/// These are in the farther half, or are copies of the nearest one. The rows of copies change too often for their first links to matter.
fn take_dependents(graph: &Graph, owner: Slot, candidates: &mut Vec<Candidate>) -> Vec<Slot> {
    let [first, second, ..] = candidates[..] else { return Vec::new() };
    let (half, mut at) = (candidates.len() / 2, 0);
    let is_taken = |of: &mut Candidate| {
        at += 1;
        if of.distance() == first.distance() && second.distance() == first.distance() {
            return graph.links_to(of.slot(), owner);
        }
        at > half && graph.neighbors(of.slot(), 0).take(1 + NEAREST_LINKS).any(|link| link == owner)
    };
    candidates.extract_if(.., is_taken).take(half).map(Candidate::slot).collect()
}

/// Keeps the candidates for which `is_kept` holds, given their distances from a neighbor. It does not branch on a distance.
#[inline]
fn retain(candidates: &mut Vec<Candidate>, distances: &[f32], is_kept: impl Fn(f32, Candidate) -> bool) {
    let (all, mut kept) = (candidates.as_mut_slice(), 0);
    for (at, distance) in distances.iter().enumerate() {
        let candidate = all[at];
        all[kept] = candidate;
        kept += usize::from(is_kept(*distance, candidate));
    }
    candidates.truncate(kept);
}
