//! Takes over the links of another graph of the same vectors, which costs a small fraction of building one.
//!
//! Only level 0 can be taken over. The level of a vector depends on its slot, which differs between the graphs, so the few vectors on
//! upper levels are linked there as usual. The links may come from anyone: wrong ones lower the recall, but break no invariant, because the
//! graph gets its own [cycle](super::cycle).

use quiver_model::Slot;
use quiver_paging::slots::Bitmap;

use crate::index::dense::stages::Stage;
use crate::index::dense::vector_index::DenseIndex;
use crate::index::search::Scratch;
use crate::index::vectors::IndexParams;

/// Returns whether a graph is worth taking over, although so many of its vectors wait for a repair. Too many paths would otherwise lead through
/// removed vectors, or be missing.
pub(in crate::index::dense) fn is_adoptable(unrepaired_count: usize, linked_count: usize) -> bool {
    const UNREPAIRED_ONE_IN: usize = 32;
    unrepaired_count * UNREPAIRED_ONE_IN <= linked_count
}

impl DenseIndex {
    /// Returns the most neighbors that a vector has on level 0, if there is a graph that another index could take over.
    pub fn adoptable_degree(&self) -> Option<usize> {
        let is_sound = is_adoptable(self.repair_len() + self.work.lock().to_relink.len(), self.indexed_len());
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
        rows.retain(|(slot, _)| {
            let is_encoded = self.encode(&pin, *slot, &mut scratch.code).is_ok();
            if !is_encoded {
                taken.clear(*slot);
                self.abandon_link(*slot);
            }
            is_encoded
        });
        for (own, row) in &rows {
            let named = row.iter().filter_map(|cell| slots.get(cell.checked_sub(1)? as usize).copied());
            let mut cells = Vec::with_capacity(row.len());
            for cell in named.filter(|slot| slot != own && taken.contains(*slot)).map(|slot| slot.0 + 1) {
                if !cells.contains(&cell) {
                    cells.push(cell);
                }
            }
            graph.restore(*own, 0, &cells);
        }
        let mut work = self.work.lock();
        for slot in taken.iter() {
            work.state(slot).stage = Stage::Linked;
            work.to_repair.extend((!self.live.contains(slot)).then_some(slot));
            self.tail.clear(slot);
        }
        if graph.entry().is_none() {
            graph.set_entry(graph.highest(taken.iter().filter(|slot| self.live.contains(*slot))));
        }
        drop(work);
        self.mend_cycle(graph);
        for slot in taken.iter().filter(|slot| graph.level(*slot) > 0 && self.live.contains(*slot)) {
            self.write_links(graph, &pin, scratch, (slot, 1), Some(&[]));
        }
        // The graph may have been copied during an audit.
        self.audit_sample();
        rows.len()
    }

    /// Returns whether this index has links that one with these parameters would choose too.
    pub fn has_graph_for(&self, params: &IndexParams) -> bool {
        let is_alike = (self.params.m, self.params.ef_construction) == (params.m, params.ef_construction);
        self.has_graph() && is_alike && !params.storage.is_inverted && self.indexed_len() > 0
    }

    /// Copies the graph of another index with the same slots and vectors, as a checkpoint would. No vector here may be linked, and no other
    /// thread may use this index yet. Those that the other index has not linked stay unindexed.
    pub(in crate::index) fn copy_graph(&self, other: &DenseIndex) {
        let (Some(graph), Some(source), pin) = (self.graph(), other.graph(), self.slots.pin()) else { return };
        let mut trace = other.trace_cycle(source, &pin);
        let suspects = other.audit.pending();
        // The other index holds its removed slots only until a sweep ends, and no links to them are left then.
        let work = other.work.lock();
        trace
            .linked
            .clone()
            .iter()
            .filter(|slot| work.stage(*slot) != Stage::Linked)
            .for_each(|slot| trace.linked.clear(slot));
        self.claim_linked(&trace.linked);
        self.work.lock().to_relink.clone_from(&work.to_relink);
        drop(work);
        self.audit.suspect(&suspects);
        let mut cells = Vec::new();
        for slot in trace.linked.iter() {
            graph.grow_to(slot);
            for level in 0..=graph.level(slot) {
                other.traced_row(source, &trace, (slot, level), &mut cells);
                graph.restore(slot, level, &cells);
            }
        }
        graph.set_entry(trace.entry.filter(|entry| trace.linked.contains(entry.slot)));
        self.mark_lost_dead();
        self.encode_linked();
        self.mend_cycle(graph);
    }
}
