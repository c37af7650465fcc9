//! What the writer and the index threads of a vector index keep of its slots: the stage of each, and what is to be done with them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, LiveBits};

use super::hnsw::Batch;
use super::repair::Sweep;
use super::stages::{SlotState, Stage, Stages};
use crate::index::quantization::CodeBuffer;

/// When links to removed slots are repaired, which frees these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Repairs {
    /// A sweep reads every row, so it starts only when one slot in 64 is dead.
    #[default]
    WhenMany,
    /// Not for now: many more are about to be removed.
    Deferred,
    /// Once, however few there are.
    Now,
}

/// The pending work and the stage of each slot.
#[derive(Debug, Default)]
pub(super) struct WorkQueue {
    pub(super) stages: Stages,
    /// Slots to be linked, oldest first. Entries whose slot is no longer in the tail are ignored.
    pub(super) to_link: VecDeque<Slot>,
    /// Slots that were taken from `to_link` to be linked in bulk.
    pub(super) batch: Option<Arc<Batch>>,
    /// The new slots of vectors that are moving in a graph, by their old slots, which the writer removes next.
    pub(super) moves: BTreeMap<Slot, Slot>,
    /// Dead linked slots that are in no sweep yet.
    pub(super) to_repair: Vec<Slot>,
    pub(super) repairs: Repairs,
    /// Linked slots that have too few good links. They get more when no slot waits for its first ones.
    pub(super) to_relink: VecDeque<Slot>,
    /// Whether there were such slots when the loaded checkpoint was written.
    pub(super) has_weak_links: bool,
    /// The number of unreachable vectors that have been found since it was last [taken](super::VectorIndex::take_healed).
    pub(super) healed_count: usize,
    pub(super) sweep: Option<Arc<Sweep>>,
    /// The vectors that were put, loaded or removed since the center of the codes was [checked](super::drift).
    pub(super) changes: usize,
    /// For the vectors that are encoded under the lock of this queue.
    pub(super) buffer: CodeBuffer,
}

impl WorkQueue {
    pub(super) fn state(&mut self, slot: Slot) -> &mut SlotState {
        self.stages.entry(slot)
    }

    pub(super) fn stage(&self, slot: Slot) -> Stage {
        self.stages.get(slot).map_or(Stage::Absent, |state| state.stage)
    }

    /// Returns whether the running sweep is removing this slot.
    pub(super) fn is_swept(&self, slot: Slot) -> bool {
        self.sweep.as_ref().is_some_and(|sweep| sweep.has(slot))
    }

    /// Takes the next slot to be linked.
    pub(super) fn next_link(&mut self) -> Option<Slot> {
        while let Some(slot) = self.to_link.pop_front() {
            if self.stage(slot) == Stage::Tail {
                self.state(slot).stage = Stage::Linking;
                return Some(slot);
            }
        }
        None
    }

    /// Takes the next live slot to be linked once more. The caller holds a pin, because the slot may be removed and swept meanwhile.
    pub(super) fn next_relink(&mut self, live: &LiveBits) -> Option<Slot> {
        while let Some(slot) = self.to_relink.pop_front() {
            if self.stage(slot) == Stage::Linked && live.contains(slot) {
                return Some(slot);
            }
        }
        self.to_relink.shrink_to_fit();
        None
    }

    /// The slots that are linked, live or dead.
    pub(super) fn linked(&self) -> impl Iterator<Item = Slot> + '_ {
        self.stages.iter().filter(|(_, stage)| *stage == Stage::Linked).map(|(slot, _)| slot)
    }

    /// Some of these.
    pub(super) fn linked_where(&self, is_taken: impl Fn(Slot) -> bool) -> Bitmap {
        let mut linked = Bitmap::new(self.bound());
        self.linked().filter(|slot| is_taken(*slot)).for_each(|slot| _ = linked.set(slot));
        linked
    }

    pub(super) fn take_repairs(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.to_repair)
    }

    /// One more than the largest slot that was ever put.
    pub(super) fn bound(&self) -> usize {
        self.stages.bound()
    }
}

/// Marks a place between two parts of a step at which other threads may act. The simulation runs their steps here.
#[inline(always)]
pub(super) fn let_others_act() {
    #[cfg(test)]
    super::tests::interruptions::interrupt();
}
