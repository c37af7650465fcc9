//! The stage of each slot in a vector index.

use quiver_model::Slot;

/// States are kept in pages of this many slots, so that a vector which few points have takes little memory.
const PAGE_SLOTS: usize = 1_024;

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
    /// The slot is in the tail, and cannot be linked because its vector could not be read.
    Unreadable,
    Linking,
    Linked,
}

#[derive(Debug, Default)]
pub(super) struct Stages {
    /// A page ends at or after its last slot that was ever put.
    pages: Vec<Vec<SlotState>>,
    /// One more than the largest slot that was ever put.
    bound: usize,
}

impl Stages {
    pub(super) fn get(&self, slot: Slot) -> Option<&SlotState> {
        self.pages.get(slot.index() / PAGE_SLOTS)?.get(slot.index() % PAGE_SLOTS)
    }

    /// Returns the state of a slot, which is added if it has none.
    pub(super) fn entry(&mut self, slot: Slot) -> &mut SlotState {
        let (number, nth) = (slot.index() / PAGE_SLOTS, slot.index() % PAGE_SLOTS);
        if number >= self.pages.len() {
            self.pages.resize_with(number + 1, Vec::new);
        }
        let page = &mut self.pages[number];
        if nth >= page.len() {
            let len = if number == 0 { (nth + 1).next_power_of_two() } else { PAGE_SLOTS };
            page.reserve_exact(len - page.len());
            page.resize(len, SlotState::default());
        }
        self.bound = self.bound.max(slot.index() + 1);
        &mut page[nth]
    }

    /// Returns the slots that are not absent, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Slot, Stage)> + '_ {
        let states = (0..).step_by(PAGE_SLOTS).zip(&self.pages).flat_map(|(first, page)| (first..).zip(page));
        states.map(|(slot, state)| (Slot(slot), state.stage)).filter(|(_, stage)| *stage != Stage::Absent)
    }

    pub(super) fn bound(&self) -> usize {
        self.bound
    }

    /// Forgets the slots from `first` on.
    pub(super) fn truncate(&mut self, first: Slot) {
        self.bound = self.bound.min(first.index());
        self.pages.truncate(self.bound.div_ceil(PAGE_SLOTS));
        self.pages.shrink_to_fit();
        if let Some(page) = self.pages.get_mut(self.bound / PAGE_SLOTS) {
            page.truncate(self.bound % PAGE_SLOTS);
            page.shrink_to_fit();
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pages.iter().map(|page| size_of_val(page) + size_of_val(page.as_slice())).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn far_slots_take_a_page_each_and_truncation_forgets_only_later_ones() {
        let mut stages = Stages::default();
        let slots = [3, 1_023, 1_024, 999_999, 1_000_000].map(Slot);
        slots.iter().for_each(|slot| stages.entry(*slot).stage = Stage::Tail);
        assert!(stages.memory_bytes() < 64 << 10, "{}", stages.memory_bytes());
        for kept in (0..slots.len()).rev() {
            assert!(stages.iter().map(|(slot, _)| slot).eq(slots[..=kept].iter().copied()));
            stages.truncate(slots[kept]);
            assert_eq!((stages.bound(), stages.get(slots[kept]).is_none()), (slots[kept].index(), true));
        }
    }
}
