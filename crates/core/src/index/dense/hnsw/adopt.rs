//! Takes over the links of another graph of the same vectors, which costs a small fraction of building one.
//!
//! Only level 0 can be taken over. The level of a vector depends on its slot, which differs between the graphs, so the few vectors on
//! upper levels are linked there as usual. The links may come from anyone: wrong ones lower the recall, but break no invariant.

use quiver_model::Slot;
use quiver_paging::slots::Bitmap;

use crate::index::dense::vector_index::DenseIndex;
use crate::index::dense::work::Stage;
use crate::index::search::Scratch;

/// If more than one vector in this many is removed and not repaired yet, too many paths lead through such vectors.
const REMOVED_ONE_IN: usize = 32;

impl DenseIndex {
    /// Returns the most neighbors that a vector has on level 0, if there is a graph that another index could take over.
    pub fn adoptable_degree(&self) -> Option<usize> {
        let is_sound =
            self.repair_len() * REMOVED_ONE_IN <= self.indexed_len() && self.work.lock().to_relink.is_empty();
        Some(self.graph().filter(|_| is_sound)?.degree_max(0))
    }

    /// Returns the neighbors of a slot on level 0. It has none while it is unindexed.
    pub fn neighbors(&self, slot: Slot) -> impl Iterator<Item = Slot> {
        let graph = self.graph().filter(|_| self.live.contains(slot) && !self.tail.contains(slot));
        graph.into_iter().flat_map(move |graph| graph.neighbors(slot, 0))
    }

    /// Fills an empty graph, and returns how many vectors it has linked. `cells` has a row for each of `slots`, whose cells are positions
    /// in `slots` plus one, or zero. Vectors with an empty row stay unindexed.
    pub fn adopt_links(&self, scratch: &mut Scratch, slots: &[Slot], cells: &[u32]) -> usize {
        let Some(graph) = self.graph().filter(|graph| graph.entry().is_none()) else { return 0 };
        let (pin, mut taken) = (self.slots.pin(), Bitmap::new(self.slots.bound()));
        let mut rows: Vec<(Slot, &[u32])> = slots.iter().copied().zip(cells.chunks(graph.degree_max(0))).collect();
        let mut work = self.work.lock();
        rows.retain(|(slot, row)| {
            row.iter().any(|cell| *cell > 0) && work.state(*slot).stage == Stage::Tail && taken.set(*slot)
        });
        rows.iter().for_each(|(slot, _)| work.state(*slot).stage = Stage::Linking);
        drop(work);
        let neighbors = |own: Slot, row: &[u32]| {
            let named = row.iter().filter_map(|cell| slots.get(cell.checked_sub(1)? as usize).copied());
            let mut neighbors: Vec<Slot> = named.filter(|slot| *slot != own && taken.contains(*slot)).collect();
            neighbors.sort_unstable();
            neighbors.dedup();
            neighbors
        };
        rows.iter().for_each(|(slot, _)| self.encode(&pin, *slot, &mut scratch.code));
        // The upper levels come first, because linking a vector there also changes rows on level 0.
        for (slot, row) in rows.iter().filter(|(slot, _)| graph.level(*slot) > 0 || graph.entry().is_none()) {
            self.link_among(graph, &pin, scratch, *slot, Some(&neighbors(*slot, row)));
        }
        rows.iter().for_each(|(slot, row)| graph.edit(*slot, 0, &self.live).replace(&neighbors(*slot, row)));
        rows.iter().for_each(|(slot, _)| self.finish_link(*slot));
        rows.len()
    }
}
