//! Points that changed recently.
//!
//! A replacement puts the vectors into a new slot and retires the old one. A concurrent search may visit neither and
//! miss the point. So every search remembers the position of this log when it starts, and finally checks the points
//! that were replaced since.
//!
//! A point that changes in its slot is not missed, but it may have been found by what it was. So it is checked, too, if
//! it was found.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quiver_model::PointId;

/// Bounds the memory (24 bytes each). A search may miss points if more than this are replaced while it runs.
const REMEMBERED_MAX: usize = 65_536;

/// The changes of points that there were before.
#[derive(Default)]
pub(crate) struct Replaced {
    /// Got another slot.
    moved: Latest,
    /// Kept their slot. Apart, as there may be far more of them.
    in_place: Latest,
}

/// A position of the log.
#[derive(Clone, Copy, Default)]
pub(crate) struct Mark {
    moved: u64,
    in_place: u64,
}

impl Replaced {
    /// The current position of the log.
    pub(crate) fn mark(&self) -> Mark {
        Mark { moved: self.moved.mark(), in_place: self.in_place.mark() }
    }

    /// Records a change. To be called when searches find the new slot, before the old one is retired.
    pub(crate) fn push(&self, id: PointId, has_moved: bool) {
        if has_moved { self.moved.push(id) } else { self.in_place.push(id) }
    }

    /// Ids that got another slot since `mark`, and those that changed in place and `is_found`; sorted, and each once.
    pub(crate) fn since(&self, mark: Mark, is_found: impl Fn(&PointId) -> bool) -> Vec<PointId> {
        let mut changed = self.moved.since(mark.moved);
        changed.extend(self.in_place.since(mark.in_place).into_iter().filter(is_found));
        // One point may change many times.
        changed.sort_unstable();
        changed.dedup();
        changed
    }
}

/// A bounded log of ids.
#[derive(Default)]
struct Latest {
    /// All so far. Not under the lock, as every search reads it.
    count: AtomicU64,
    /// The latest ones. Locked briefly, by the writer and by searches that ran concurrently with a change.
    ids: Mutex<VecDeque<PointId>>,
}

impl Latest {
    fn mark(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    fn push(&self, id: PointId) {
        let mut ids = self.ids.lock();
        if ids.len() == REMEMBERED_MAX {
            ids.pop_front();
        }
        ids.push_back(id);
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    fn since(&self, mark: u64) -> Vec<PointId> {
        if self.mark() == mark {
            return Vec::new();
        }
        let ids = self.ids.lock();
        let missed = (self.mark() - mark) as usize;
        ids.iter().skip(ids.len().saturating_sub(missed)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_since_a_mark_are_remembered_up_to_the_limit() {
        let log = Latest::default();
        log.push(PointId::Num(1));
        let mark = log.mark();
        assert_eq!(log.since(mark), []);
        log.push(PointId::Num(2));
        log.push(PointId::Num(3));
        assert_eq!(log.since(mark), [PointId::Num(2), PointId::Num(3)]);
        (0..REMEMBERED_MAX as u64).for_each(|n| log.push(PointId::Num(n)));
        assert_eq!(log.since(mark).len(), REMEMBERED_MAX);
        assert_eq!(log.since(log.mark() - 1), [PointId::Num(REMEMBERED_MAX as u64 - 1)]);
    }

    #[test]
    fn of_changes_in_place_only_those_of_found_points_count() {
        let log = Replaced::default();
        let mark = log.mark();
        for (id, has_moved) in [(3, false), (1, true), (2, false), (3, false)] {
            log.push(PointId::Num(id), has_moved);
        }
        assert_eq!(log.since(mark, |id| *id == PointId::Num(3)), [PointId::Num(1), PointId::Num(3)]);
        assert_eq!(log.since(log.mark(), |_| true), []);
    }
}
