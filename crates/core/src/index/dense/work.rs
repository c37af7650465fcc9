//! What the writer and the index threads of a vector index keep of its slots: the stage of each, and what is to be done with them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, LiveBits};

use super::hnsw::Batch;
use super::repair::Sweep;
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
    pub(super) stages: Vec<SlotState>,
    /// Slots to be linked, oldest first. Entries whose slot is no longer in the tail are ignored.
    pub(super) to_link: VecDeque<Slot>,
    /// Slots that were taken from `to_link` to be linked in bulk.
    pub(super) batch: Option<Arc<Batch>>,
    /// Dead linked slots that are in no sweep yet.
    pub(super) to_repair: Vec<Slot>,
    /// The new slot of each vector that has [moved](super::hnsw), until the links to its old one are repaired.
    pub(super) moves: BTreeMap<Slot, Slot>,
    pub(super) repairs: Repairs,
    /// Slots of a loaded graph whose links were chosen badly: each is linked once more when there is nothing else to do.
    pub(super) to_relink: Range<u32>,
    pub(super) sweep: Option<Arc<Sweep>>,
    /// The vectors that were put, loaded or removed since the center of the codes was [checked](super::drift).
    pub(super) changes: usize,
    /// For the vectors that are encoded under the lock of this queue.
    pub(super) buffer: CodeBuffer,
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(C, packed)]
pub(super) struct SlotState {
    pub(super) stage: Stage,
    /// The generation of the slot ([`crate::index::Slots`]) when its vector was put.
    pub(super) generation: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Absent,
    Tail,
    /// Linked, but unreachable: in the tail until it is linked again.
    TailAgain,
    Linking,
    Linked,
}

impl WorkQueue {
    pub(super) fn state(&mut self, slot: Slot) -> &mut SlotState {
        if slot.index() >= self.stages.len() {
            self.stages.resize(slot.index() + 1, SlotState::default());
        }
        &mut self.stages[slot.index()]
    }

    /// Returns the slot to which the vector of `slot` has moved, or `slot` itself.
    pub(super) fn latest_slot(&self, slot: Slot) -> Slot {
        /// A vector that has moved more often without a repair counts as removed.
        const MOVES_MAX: usize = 64;
        std::iter::successors(Some(slot), |slot| self.moves.get(slot).copied()).take(MOVES_MAX).last().unwrap_or(slot)
    }

    /// The next slot to be linked, and its previous stage.
    pub(super) fn next_link(&mut self) -> Option<(Slot, Stage)> {
        while let Some(slot) = self.to_link.pop_front() {
            let stage = self.state(slot).stage;
            if matches!(stage, Stage::Tail | Stage::TailAgain) {
                self.state(slot).stage = Stage::Linking;
                return Some((slot, stage));
            }
        }
        None
    }

    /// The next live slot to be linked once more.
    pub(super) fn next_relink(&mut self, live: &LiveBits) -> Option<Slot> {
        while let Some(slot) = self.to_relink.next().map(Slot) {
            if self.state(slot).stage == Stage::Linked && live.contains(slot) {
                self.state(slot).stage = Stage::Linking;
                return Some(slot);
            }
        }
        None
    }

    /// The slots that are linked, live or dead.
    pub(super) fn linked(&self) -> impl Iterator<Item = Slot> + '_ {
        let is_linked = |state: &SlotState| matches!(state.stage, Stage::Linked | Stage::TailAgain);
        (0u32..).zip(&self.stages).filter(move |(_, state)| is_linked(state)).map(|(slot, _)| Slot(slot))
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
        self.stages.len()
    }
}
