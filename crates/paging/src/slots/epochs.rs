//! Tells a writer when the readers that may have seen something are gone, without making any reader wait.
//!
//! A reader is counted in the epoch in which it began. An epoch ends only when the one before it has no readers, so two epochs later all
//! readers of an epoch have left. `tests/loom` checks this file, which therefore takes its atomics from its parent.

use super::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(super) struct Epochs {
    current: AtomicU64,
    /// The number of readers of the current epoch and of the one before it, by parity.
    readers: [AtomicU64; 2],
}

impl Epochs {
    pub(super) fn current(&self) -> u64 {
        self.current.load(Ordering::SeqCst)
    }

    /// Counts a reader until it [leaves](Epochs::leave) the epoch that this returns.
    #[inline]
    pub(super) fn enter(&self) -> u64 {
        loop {
            let epoch = self.current.load(Ordering::SeqCst);
            self.readers[epoch as usize % 2].fetch_add(1, Ordering::SeqCst);
            // From here on, that epoch can end at most once before the reader leaves.
            if self.current.load(Ordering::SeqCst) == epoch {
                return epoch;
            }
            self.leave(epoch);
        }
    }

    #[inline]
    pub(super) fn leave(&self, epoch: u64) {
        self.readers[epoch as usize % 2].fetch_sub(1, Ordering::SeqCst);
    }

    /// Ends as many epochs as it can, and returns the first one that may still have readers. One thread at a time may call it.
    pub(super) fn advance(&self) -> u64 {
        let mut epoch = self.current();
        for _ in 0..2 {
            if self.readers[(epoch as usize + 1) % 2].load(Ordering::SeqCst) == 0 {
                epoch += 1;
                self.current.store(epoch, Ordering::SeqCst);
            }
        }
        epoch.saturating_sub(1)
    }
}
