//! Keeps a vector indexed when its point gets another slot, as it does whenever any of its other vectors changes.
//!
//! The new slot gets the neighbors of the old one, and the old one keeps a single link, to the new one. Searches follow that detour
//! until a [repair](crate::index::dense::repair) replaces the links to the old slot, for which it computes no distances.

use quiver_model::Slot;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::dense::work::Stage;
use crate::index::search::Scratch;
use crate::index::vectors::Rows;

/// The writer links the few vectors on upper levels itself, unless `m` times `ef_construct` exceeds this.
const LINK_COST_MAX: usize = 64 * 512;

impl<R: Rows> VectorIndex<R> {
    /// Links `to`, which has just been given the same vector as `from`, in the place of that. The writer removes `from` next.
    pub(in crate::index) fn take_over_links(&self, scratch: &mut Scratch, from: Slot, to: Slot) {
        let Some(graph) = self.graph() else { return };
        // The level of a vector depends on its slot, so only level 0 can be taken over.
        let has_upper_levels = graph.level(to) > 0;
        if has_upper_levels && self.params.m * self.params.ef_construction > LINK_COST_MAX {
            return;
        }
        let (pin, mut work) = (self.slots.pin(), self.work.lock());
        let mut neighbors = Vec::from_iter(graph.neighbors(from, 0).map(|slot| work.latest_slot(slot)));
        neighbors.sort_unstable();
        neighbors.dedup();
        neighbors.retain(|neighbor| *neighbor != from && self.has_links(graph, *neighbor));
        let stages = (work.state(from).stage, work.state(to).stage);
        if stages != (Stage::Linked, Stage::Tail) || !self.live.contains(from) || neighbors.is_empty() {
            return;
        }
        work.state(to).stage = Stage::Linking;
        work.moves.insert(from, to);
        work.to_link.pop_back_if(|queued| *queued == to);
        drop(work);
        self.encode(&pin, to, &mut scratch.code);
        if has_upper_levels {
            self.link_among(graph, &pin, scratch, to, Some(&neighbors));
        }
        graph.edit(to, 0, &self.live).replace(&neighbors);
        graph.edit(from, 0, &self.live).replace(&[to]);
        self.finish_link(to);
    }
}
