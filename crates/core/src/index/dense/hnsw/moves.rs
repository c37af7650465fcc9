//! Keeps a vector in the graph when its point gets another slot, as it does whenever any of its other vectors changes.
//!
//! The new slot gets the neighbors of the old one, and follows it in the [cycle](super::cycle). Those neighbors link to it instead only when
//! the old slot is removed, because filters know the point by that slot until then. Nothing else has to know that the vector has moved.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::dense::work::let_others_act;
use crate::index::graph::Graph;
use crate::index::search::Scratch;
use crate::index::vectors::Rows;

/// The writer links the few vectors on upper levels itself, unless `m` times `ef_construct` exceeds this.
const LINK_COST_MAX: usize = 64 * 512;

impl<R: Rows> VectorIndex<R> {
    /// Returns whether the writer has time for [`VectorIndex::take_over_links`]. The level of a vector depends on its slot, so only level 0
    /// can be taken over.
    pub(in crate::index::dense) fn can_take_over_links(&self, graph: &Graph, to: Slot) -> bool {
        graph.level(to) == 0 || self.params.m * self.params.ef_construction <= LINK_COST_MAX
    }

    /// Links `to`, which has the same vector as `from`, in the place of that. The writer removes `from` next.
    pub(in crate::index::dense) fn take_over_links(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        (from, to): (Slot, Slot),
    ) {
        if self.encode(pin, to, &mut scratch.code).is_err() {
            return self.abandon_link(to);
        }
        let next = graph.next(from);
        let (mut neighbors, dead): (Vec<Slot>, Vec<Slot>) =
            graph.neighbors(from, 0).filter(|slot| *slot != next).partition(|slot| self.live.contains(*slot));
        neighbors.extend(self.substitutes(graph, pin, scratch, (from, 0), &dead).all());
        let_others_act();
        let row = graph.edit(to, 0, &self.live);
        neighbors.iter().filter(|slot| ![from, to].contains(slot)).for_each(|slot| _ = row.push(*slot));
        drop(row);
        if graph.level(to) > 0 {
            self.write_links(graph, pin, scratch, (to, 1), Some(&[]));
        }
        let_others_act();
        self.audit.follow(from, to);
        self.finish_link_after(to, &[from]);
        self.work.lock().moves.insert(from, to);
    }

    /// Makes the neighbors of `from`, which is being removed, link to the slot to which its vector has moved.
    pub(in crate::index::dense) fn redirect_links(&self, graph: &Graph, (from, to): (Slot, Slot)) {
        let _pin = self.slots.pin();
        let mut owners: Vec<Slot> = graph.neighbors(from, 0).chain([graph.next(to)]).collect();
        let work = self.work.lock();
        // A neighbor that is moving too has passed the link on to its new slot.
        owners.extend(owners.iter().filter_map(|owner| work.moves.get(owner).copied()).collect::<Vec<_>>());
        drop(work);
        let_others_act();
        for owner in owners.into_iter().filter(|owner| *owner != to && self.live.contains(*owner)) {
            graph.edit(owner, 0, &self.live).redirect(from, to);
        }
    }

    /// Returns the live slot to which the vector of a removed one has moved, or another one with the same vector. It is merely a good
    /// substitute that can be found without computing distances.
    pub(in crate::index::dense) fn heir(&self, graph: &Graph, slot: Slot) -> Option<Slot> {
        const MOVES_MAX: usize = 64;
        let rows = self.rows.dense()?;
        let checksum = Some(rows.checksum(slot)).filter(|checksum| *checksum != 0)?;
        let successors = std::iter::successors(Some(slot), |slot| Some(graph.next(*slot))).take(MOVES_MAX);
        successors.take_while(|slot| rows.checksum(*slot) == checksum).find(|slot| self.has_links(graph, *slot))
    }
}
