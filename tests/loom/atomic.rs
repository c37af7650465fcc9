//! The atomics of loom, with sequential consistency. Loom treats `SeqCst` as `AcqRel` except in fences, so a fence follows such a write.

pub use loom::sync::atomic::{Ordering, fence};

#[derive(Debug, Default)]
pub struct AtomicU64(loom::sync::atomic::AtomicU64);

impl AtomicU64 {
    pub fn load(&self, ordering: Ordering) -> u64 {
        self.0.load(ordering)
    }

    pub fn store(&self, value: u64, ordering: Ordering) {
        self.0.store(value, ordering);
        finish_write(ordering);
    }

    pub fn fetch_add(&self, value: u64, ordering: Ordering) -> u64 {
        let before = self.0.fetch_add(value, ordering);
        finish_write(ordering);
        before
    }

    pub fn fetch_sub(&self, value: u64, ordering: Ordering) -> u64 {
        self.fetch_add(value.wrapping_neg(), ordering)
    }
}

fn finish_write(ordering: Ordering) {
    if ordering == Ordering::SeqCst {
        fence(ordering);
    }
}
