//! Decides which indexes of a node keep copies of their stored vectors in memory.
//!
//! The copies share a budget, and are the first thing to go when memory runs out. The largest cache is evicted first, because a few reads
//! add least to its searches. An evicted cache is admitted again once there is clearly room for it.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// A smaller cache is not evicted for lack of memory, because that would free too little. A node may have thousands of small ones.
const EVICTED_BYTES_MIN: u64 = 64 << 10;

/// Copies of rows that can also be read from storage. None of these methods may wait for a writer, which may be the caller.
pub trait Cache: Send + Sync {
    fn status(&self) -> CacheStatus;

    /// Stops using the copies. Their memory is freed by a later [`Cache::release`].
    fn evict(&self);

    /// Frees the memory of an evicted cache, unless a reader may still use it.
    fn release(&self);

    /// Lets an evicted cache fill again, if its memory has been freed.
    fn admit(&self);
}

#[derive(Clone, Copy, Debug)]
pub struct CacheStatus {
    pub is_admitted: bool,
    /// The memory that copies of all rows take.
    pub full_bytes: u64,
    /// The memory that it has now.
    pub held_bytes: u64,
    /// Whether it counts toward the budget. Other caches are evicted only when memory runs out.
    pub is_budgeted: bool,
}

impl CacheStatus {
    fn budgeted_bytes(self) -> u64 {
        if self.is_budgeted { self.full_bytes } else { 0 }
    }
}

/// The caches of a node.
pub(super) struct Caches {
    /// If this is 0, nothing is cached, budgeted or not.
    pub(super) budget_bytes: u64,
    /// It is locked briefly.
    list: Mutex<Vec<Weak<dyn Cache>>>,
}

impl Caches {
    pub(super) fn new(budget_bytes: u64) -> Caches {
        Caches { budget_bytes, list: Mutex::default() }
    }

    pub(super) fn register(&self, cache: Weak<dyn Cache>) {
        let mut list = self.list.lock();
        list.retain(|cache| cache.strong_count() > 0);
        list.push(cache);
    }

    /// Returns the caches from the smallest to the largest.
    fn sorted(&self) -> Vec<(Arc<dyn Cache>, CacheStatus)> {
        let caches: Vec<Arc<dyn Cache>> = self.list.lock().iter().filter_map(Weak::upgrade).collect();
        let mut sorted: Vec<_> = caches.into_iter().map(|cache| (Arc::clone(&cache), cache.status())).collect();
        sorted.sort_unstable_by_key(|(_, status)| status.full_bytes);
        sorted
    }

    /// Returns how much more memory the caches will take once they have been filled or released. It is negative if that is less.
    pub(super) fn pending_bytes(&self) -> i64 {
        let pending = |(_, status): (_, CacheStatus)| match status.is_admitted {
            true => status.full_bytes.saturating_sub(status.held_bytes) as i64,
            false => -(status.held_bytes as i64),
        };
        self.sorted().into_iter().map(pending).sum()
    }

    /// Returns the memory that [`Caches::balance`] can free.
    pub(super) fn evictable_bytes(&self) -> u64 {
        let admitted = self.sorted().into_iter().filter(|(_, status)| status.is_admitted);
        admitted.map(|(_, status)| status.full_bytes).filter(|bytes| *bytes >= EVICTED_BYTES_MIN).sum()
    }

    /// Evicts and admits caches. `room` is the memory that is left after their pending changes. It returns the bytes that were evicted
    /// because that was negative.
    pub(super) fn balance(&self, mut room: i64) -> u64 {
        let (admitted, evicted): (Vec<_>, Vec<_>) =
            self.sorted().into_iter().partition(|(_, status)| status.is_admitted);
        let mut used: u64 = admitted.iter().map(|(_, status)| status.budgeted_bytes()).sum();
        let mut displaced_bytes = 0;
        for (cache, status) in admitted.iter().rev() {
            let is_over_budget = status.is_budgeted && used > self.budget_bytes;
            if is_over_budget || (room < 0 && status.full_bytes >= EVICTED_BYTES_MIN) {
                cache.evict();
                used -= status.budgeted_bytes();
                room = room.saturating_add_unsigned(status.full_bytes);
                displaced_bytes += if is_over_budget { 0 } else { status.full_bytes };
            }
        }
        for (cache, status) in evicted {
            cache.release();
            // The margins keep a cache from being evicted again by the next few writes.
            if used + status.budgeted_bytes() * 5 / 4 <= self.budget_bytes && room > 2 * status.full_bytes as i64 {
                cache.admit();
                used += status.budgeted_bytes();
                room -= status.full_bytes as i64;
            }
        }
        displaced_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    impl Cache for Mutex<CacheStatus> {
        fn status(&self) -> CacheStatus {
            *self.lock()
        }

        fn evict(&self) {
            self.lock().is_admitted = false;
        }

        fn release(&self) {
            self.lock().held_bytes = 0;
        }

        fn admit(&self) {
            self.lock().is_admitted = true;
        }
    }

    #[test]
    fn many_small_caches_give_way_too() {
        let caches = Caches::new(u64::MAX);
        let all = [(); 190].map(|()| {
            let status = CacheStatus { is_admitted: true, full_bytes: MIB / 2, held_bytes: MIB / 2, is_budgeted: true };
            Arc::new(Mutex::new(status))
        });
        all.iter().for_each(|cache| caches.register(Arc::downgrade(cache) as _));
        assert_eq!(caches.balance(-10 << 20), 10 * MIB);
    }

    #[test]
    fn the_largest_caches_give_way_to_the_budget_and_to_other_memory_and_return_with_a_margin() {
        let caches = Caches::new(100 * MIB);
        let all = [(10, true), (60, true), (40, true), (500, false)].map(|(mib, is_budgeted)| {
            let status = CacheStatus { is_admitted: true, full_bytes: mib * MIB, held_bytes: mib * MIB, is_budgeted };
            let cache = Arc::new(Mutex::new(status));
            caches.register(Arc::downgrade(&cache) as _);
            cache
        });
        let balance = |room_mib: i64| {
            let displaced_mib = caches.balance(room_mib << 20) / MIB;
            (all.each_ref().map(|cache| cache.lock().is_admitted), displaced_mib)
        };
        assert_eq!(balance(1_000), ([true, false, true, true], 0));
        assert_eq!(caches.pending_bytes(), -60 << 20);
        assert_eq!(balance(-510), ([true, false, false, false], 540));
        assert_eq!(balance(80), ([true, false, false, false], 0));
        assert_eq!(balance(81), ([true, false, true, false], 0));
        assert_eq!(caches.pending_bytes(), 40 << 20);
        all[1].lock().full_bytes = 45 * MIB;
        assert_eq!(balance(2_000), ([true, false, true, true], 0), "it would fill the budget too closely");
        all[1].lock().full_bytes = 40 * MIB;
        assert_eq!(balance(2_000), ([true; 4], 0));
    }
}
