//! Notices hubs when they are linked. A hub is among the best hits of far more queries than it has [neighbors](super::select).
//!
//! Older points have chosen their links without knowing it. So if a search for one of them misses the hub, it gets links from all over the
//! graph, as it would have had it come first. It may also hide older points, which the [audit](super::audit) finds out.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::Graph;
use crate::index::search::{Ring, Scratch, Stop};
use crate::index::vectors::Rows;

/// So many random slots show whether a slot is a hub. They reveal one that is near to a twentieth of all nine times out of ten.
const SAMPLE_SIZE: usize = 48;
/// So many of those that are near to it are searched for.
const SEARCH_COUNT: usize = 3;
/// A slot is near to another one if it is nearer than one of its first so many links.
const COMPARED_LINKS: usize = 4;
/// One in this many of the slots that are near to a hub link to it. A search passes dozens of them.
const LINKING_ONE_IN: usize = 6;
/// A suspect is so many links away from a new slot.
const SUSPECT_STEPS: usize = 4;
const SUSPECT_TRIES: usize = 16;

impl<R: Rows> VectorIndex<R> {
    /// Returns whether `slot` is about as near to `other` as the nearest neighbors of that are.
    fn is_near(&self, graph: &Graph, pin: &Pin<'_>, slot: Slot, other: Slot) -> bool {
        if other == slot || !self.is_searchable(other) {
            return false;
        }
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

    /// Hands the slots that a new slot may hide to the audit. These are a few random links away from it, and it is near to them although its
    /// own search has not come across them. Unless it `may_be_hub`, only one is tried, which notices the hubs of a group by chance.
    pub(super) fn suspect_hidden(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        slot: Slot,
        may_be_hub: bool,
    ) {
        let mut random = self.random_for(slot);
        let mut step = |from: Slot, _| {
            let count = graph.neighbors(from, 0).count();
            graph.neighbors(from, 0).nth(random.usize(..count.max(1)))
        };
        let mut try_one = |_| {
            let other = (0..SUSPECT_STEPS).try_fold(slot, &mut step)?;
            (scratch.visited.insert(other) && self.is_near(graph, pin, slot, other)).then_some(other)
        };
        let first = try_one(0);
        if may_be_hub || first.is_some() {
            let suspects: Vec<Slot> = first.into_iter().chain((1..SUSPECT_TRIES).filter_map(try_one)).collect();
            self.audit.suspect(&suspects);
        }
    }

    /// Gives a linked slot more incoming links if it is a hub that searches miss.
    pub(super) fn link_to_hub(&self, graph: &Graph, pin: &Pin<'_>, scratch: &mut Scratch, slot: Slot) {
        let (bound, mut random, stop) = (self.slots.used_bound() as u32, self.random_for(slot), Stop::of_thread());
        let is_near = |other: &Slot| self.is_near(graph, pin, slot, *other);
        let sample = std::iter::repeat_with(|| Slot(random.u32(..bound.max(1)))).take(SAMPLE_SIZE);
        let mut queries = sample.filter(is_near).take(SEARCH_COUNT);
        if !queries.any(|query| self.is_missed(graph, pin, scratch, (query, slot), Ring::of(1).end())) {
            return;
        }
        // They are chosen at random, because the data may follow a pattern in the order of the slots.
        let others = (0..bound).map(Slot).filter(|_| random.usize(..LINKING_ONE_IN) == 0);
        for other in others.take_while(|_| stop.poll().is_ok()).filter(is_near) {
            self.link_back(graph, pin, scratch, (other, 0), slot);
        }
    }

    /// The same changes then always lead to the same graph.
    fn random_for(&self, slot: Slot) -> fastrand::Rng {
        fastrand::Rng::with_seed(u64::from(slot.0) << 32 | self.slots.used_bound() as u64)
    }
}
