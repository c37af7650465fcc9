//! Checks the invariants of an index.

use std::collections::BTreeSet;

use quiver_model::{Metric, Slot};

use super::vector_index::VectorIndex;
use crate::index::vectors::Rows;

/// A violated invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BrokenIndex {
    /// A row has a slot that is not linked.
    #[error("slot {} points at slot {} on level {level}, which is not linked", from.0, to.0)]
    DeadEnd {
        /// The owner of the row.
        from: Slot,
        /// The neighbor in it.
        to: Slot,
        /// The level of the row.
        level: usize,
    },
    /// A row has a slot twice, or its own.
    #[error("the row of slot {} on level {level} is not a set of other slots", slot.0)]
    NotASet {
        /// The owner of the row.
        slot: Slot,
        /// The level of the row.
        level: usize,
    },
    /// A slot is in a list twice, or is there though it is not linked, or in none though it is.
    #[error("the lists are wrong about slot {}", slot.0)]
    Entries {
        /// The slot.
        slot: Slot,
    },
    /// The entry point is not linked.
    #[error("the entry point, slot {}, is not linked", slot.0)]
    Entry {
        /// The entry point.
        slot: Slot,
    },
    /// More linked live slots are unreachable than pruning explains.
    #[error("{unreachable} of {linked} slots cannot be reached")]
    Unreachable {
        /// Linked live slots that cannot be reached from the entry point.
        unreachable: usize,
        /// Linked live slots.
        linked: usize,
    },
}

/// Pruning may make one slot in this many unreachable; the next sweep finds them.
const UNREACHABLE_ONE_IN: usize = 500;
/// The same for the dot product, which is not a metric: short vectors have few links to them.
const UNREACHABLE_ONE_IN_DOT: usize = 20;

impl<R: Rows> VectorIndex<R> {
    /// Checks the graph or the lists. For tests, while no other thread works on the index.
    pub fn validate(&self) -> Result<(), BrokenIndex> {
        let linked: BTreeSet<Slot> = self.work.lock().linked().collect();
        if let Some(inverted) = self.inverted() {
            return self.validate_lists(inverted.members(), &linked);
        }
        if let Some(tokens) = self.tokens() {
            let is_lacking =
                |slot: &Slot| self.live.contains(*slot) && !tokens.covers(*slot, self.slots.generation(*slot));
            return linked.into_iter().find(is_lacking).map_or(Ok(()), |slot| Err(BrokenIndex::Entries { slot }));
        }
        let Some(graph) = self.graph() else { return Ok(()) };
        if let Some(entry) = graph.entry().filter(|entry| !linked.contains(&entry.slot)) {
            return Err(BrokenIndex::Entry { slot: entry.slot });
        }
        for slot in (0..self.slots.bound() as u32).map(Slot) {
            for level in 0..=graph.level(slot) {
                let mut neighbors: Vec<Slot> = graph.neighbors(slot, level).collect();
                if let Some(to) = neighbors.iter().find(|to| !linked.contains(*to)) {
                    return Err(BrokenIndex::DeadEnd { from: slot, to: *to, level });
                }
                neighbors.push(slot);
                neighbors.sort_unstable();
                if neighbors.windows(2).any(|pair| pair[0] == pair[1]) {
                    return Err(BrokenIndex::NotASet { slot, level });
                }
            }
        }
        let reached = self.reached(graph);
        let live: Vec<Slot> = linked.into_iter().filter(|slot| self.live.contains(*slot)).collect();
        let unreachable = live.iter().filter(|slot| !reached.contains(**slot)).count();
        let is_dot = self.params.metric == Metric::Dot;
        let one_in = if is_dot { UNREACHABLE_ONE_IN_DOT } else { UNREACHABLE_ONE_IN };
        if unreachable > live.len() / one_in {
            return Err(BrokenIndex::Unreachable { unreachable, linked: live.len() });
        }
        Ok(())
    }

    fn validate_lists(&self, lists: Vec<Vec<Slot>>, linked: &BTreeSet<Slot>) -> Result<(), BrokenIndex> {
        let mut listed = BTreeSet::new();
        for list in lists {
            let mut of_list = BTreeSet::new();
            if let Some(slot) = list.into_iter().find(|slot| !linked.contains(slot) || !of_list.insert(*slot)) {
                return Err(BrokenIndex::Entries { slot });
            }
            listed.extend(of_list);
        }
        match linked.difference(&listed).find(|slot| self.live.contains(**slot)) {
            Some(slot) => Err(BrokenIndex::Entries { slot: *slot }),
            None => Ok(()),
        }
    }
}
