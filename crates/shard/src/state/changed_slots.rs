//! Remembers which slots have changed recently, so that a cached filter result can be updated instead of evaluated again.

use std::collections::VecDeque;

use quiver_model::Slot;
use roaring::RoaringBitmap;

/// The log takes up to 16 KiB per shard.
const REMEMBERED_MAX: usize = 4_096;

/// A bounded log of the slots that have gained, lost or changed their point.
#[derive(Default)]
pub(crate) struct ChangedSlots {
    count: u64,
    latest: VecDeque<u32>,
}

impl ChangedSlots {
    /// The number of changes so far, which identifies a position in the log.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn push(&mut self, Slot(slot): Slot) {
        if self.latest.len() == REMEMBERED_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(slot);
        self.count += 1;
    }

    /// Returns the slots that changed after the first `count` changes, unless some of them have been forgotten.
    pub(crate) fn since(&self, count: u64) -> Option<RoaringBitmap> {
        let first = self.latest.len().checked_sub(self.count.checked_sub(count)? as usize)?;
        Some(self.latest.range(first..).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_returned_completely_or_not_at_all() {
        let (mut log, last) = (ChangedSlots::default(), REMEMBERED_MAX as u32);
        (0..=last).for_each(|slot| log.push(Slot(slot)));
        assert_eq!(log.since(0), None);
        assert_eq!(log.since(1), Some((1..=last).collect()));
        assert_eq!(log.since(log.count()), Some(RoaringBitmap::new()));
    }
}
