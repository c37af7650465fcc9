//! The invariants by which searches find every stored vector. [`VectorIndex::validate`] checks all of them, and [`VectorIndex::heal`] restores
//! the first one while the index is in use.
//!
//! 1. **Every live slot is in the tail, which all searches scan, or can be reached through the index.**
//!    - In a graph, it is in the [cycle](super::hnsw) of links that leads through the entry point.
//!    - In an inverted file, it is in at least one list, and the graph of the centroids has these invariants too.
//!    - For multivectors, it is in the current [lists](super::tokens), if there are any.
//! 2. Links and entries of lists name only slots that the index holds, so they never lead to the next point in a slot.
//! 3. No row or list has a slot twice, and no row has its own slot.

use std::collections::BTreeSet;

use quiver_model::Slot;

use super::stages::Stage;
use super::vector_index::{Structure, VectorIndex};
use crate::index::graph::Graph;
use crate::index::search::Scratch;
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
    /// Live slots are neither in the tail nor reachable.
    #[error("{unreachable} of {linked} slots cannot be reached")]
    Unreachable {
        /// Linked live slots that cannot be reached from the entry point.
        unreachable: usize,
        /// Linked live slots.
        linked: usize,
    },
}

impl<R: Rows> VectorIndex<R> {
    /// Checks the graph or the lists. For tests, while no other thread works on the index.
    pub fn validate(&self) -> Result<(), BrokenIndex> {
        let work = self.work.lock();
        let held = work.stages.iter().filter(|(_, stage)| matches!(stage, Stage::Linking | Stage::Linked));
        let held: BTreeSet<Slot> = held.map(|(slot, _)| slot).collect();
        let indexed = self.live.snapshot(work.bound());
        let is_stray = |slot: &Slot| !self.tail.contains(*slot) && work.stage(*slot) != Stage::Linked;
        let mut unreachable = indexed.iter().filter(is_stray).count();
        let swept: BTreeSet<Slot> = held.iter().copied().filter(|slot| work.is_swept(*slot)).collect();
        drop(work);
        match &self.structure {
            Structure::Graph(graph) => validate_rows(graph, &held, &swept)?,
            Structure::Inverted(inverted) => {
                validate_lists(inverted.members(), &held)?;
                inverted.centroids.validate()?;
            }
            Structure::Flat | Structure::Tokens(_) => {}
        }
        unreachable += self.unreachable().len();
        if unreachable > 0 { Err(BrokenIndex::Unreachable { unreachable, linked: self.indexed_len() }) } else { Ok(()) }
    }

    /// Returns the linked slots that break the first invariant. Concurrent changes do not affect the result.
    fn unreachable(&self) -> Vec<Slot> {
        let pin = self.slots.pin();
        let linked = || self.work.lock().linked_where(|slot| self.live.contains(slot));
        let mut slots: Vec<Slot> = match &self.structure {
            Structure::Flat => Vec::new(),
            Structure::Graph(graph) => self.trace_cycle(graph, &pin).missing,
            Structure::Inverted(inverted) => {
                let linked = linked();
                let listed = inverted.listed(linked.bound());
                linked.iter().filter(|slot| !listed.contains(*slot)).collect()
            }
            Structure::Tokens(tokens) => {
                linked().iter().filter(|slot| !tokens.covers(*slot, self.slots.generation(*slot))).collect()
            }
        };
        slots.retain(|slot| self.live.contains(*slot));
        slots
    }

    /// Looks for vectors that searches cannot reach, and moves them to the tail until index threads have linked them again. It reads every
    /// row or list once, and computes no distances. Returns whether it has left work for index threads.
    pub fn heal(&self, scratch: &mut Scratch) -> bool {
        let _pin = self.slots.pin();
        let mut count = 0;
        if let Some(inverted) = self.inverted() {
            inverted.centroids.heal(scratch.nested());
            inverted.link_centroids(scratch);
            count += inverted.centroids.take_healed();
        }
        // A broken cycle counts even if other links lead to all slots.
        let mended = self.graph().map(|graph| self.mend_cycle(graph).map_or(0, |count| count.max(1)));
        let unlisted = if mended.is_none() { self.unreachable() } else { Vec::new() };
        let mut work = self.work.lock();
        count += mended.unwrap_or(0) + unlisted.len();
        work.healed_count += count;
        let unreadable = self.tail.snapshot(work.bound());
        let retried: Vec<Slot> = unreadable.iter().filter(|slot| work.stage(*slot) == Stage::Unreadable).collect();
        for &slot in unlisted.iter().chain(&retried).filter(|slot| self.live.contains(**slot)) {
            let was_unreadable = std::mem::replace(&mut work.state(slot).stage, Stage::Tail) == Stage::Unreadable;
            self.unreadable_len.fetch_sub(usize::from(was_unreadable), std::sync::atomic::Ordering::Relaxed);
            self.tail.set(slot);
            self.plan_link(&mut work, slot);
        }
        count > 0 || !retried.is_empty()
    }

    /// Returns the number of unreachable vectors that loading and [`VectorIndex::heal`] have found since the last call.
    pub fn take_healed(&self) -> usize {
        std::mem::take(&mut self.work.lock().healed_count)
    }
}

fn validate_rows(graph: &Graph, held: &BTreeSet<Slot>, swept: &BTreeSet<Slot>) -> Result<(), BrokenIndex> {
    if let Some(entry) = graph.entry().filter(|entry| !held.contains(&entry.slot) || swept.contains(&entry.slot)) {
        return Err(BrokenIndex::Entry { slot: entry.slot });
    }
    for (slot, level) in held.iter().flat_map(|slot| (0..=graph.level(*slot)).map(|level| (*slot, level))) {
        let mut neighbors: Vec<Slot> = graph.neighbors(slot, level).collect();
        if let Some(to) = neighbors.iter().find(|to| !held.contains(*to)) {
            return Err(BrokenIndex::DeadEnd { from: slot, to: *to, level });
        }
        neighbors.push(slot);
        neighbors.sort_unstable();
        if neighbors.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(BrokenIndex::NotASet { slot, level });
        }
    }
    Ok(())
}

fn validate_lists(lists: Vec<Vec<Slot>>, held: &BTreeSet<Slot>) -> Result<(), BrokenIndex> {
    for list in lists {
        let mut of_list = BTreeSet::new();
        if let Some(slot) = list.into_iter().find(|slot| !held.contains(slot) || !of_list.insert(*slot)) {
            return Err(BrokenIndex::Entries { slot });
        }
    }
    Ok(())
}
