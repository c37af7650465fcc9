//! Lets a read find out afterwards whether any point has changed while it ran. It is a sequence lock whose readers never wait.
//!
//! `tests/loom` checks this file, which therefore takes its atomics from its parent.

use super::atomic::{AtomicU64, Ordering, fence};

/// It is odd while a batch is written to the store and then to memory. Until both are done, they may have different versions of a point.
#[derive(Debug, Default)]
pub(crate) struct ChangeClock(AtomicU64);

/// A moment at which no point of a shard was being changed. Until the next change it is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment(pub(crate) u64);

impl Moment {
    /// The moment of a shard that has not changed since it was opened.
    pub(crate) const OPENED: Moment = Moment(0);
}

/// While this exists, the store and the memory may differ.
pub(crate) struct Changing<'a>(&'a AtomicU64);

impl ChangeClock {
    /// One thread at a time may change points.
    pub(crate) fn begin(&self) -> Changing<'_> {
        self.0.fetch_add(1, Ordering::Relaxed);
        // A reader that sees a part of the change also sees that it has begun.
        fence(Ordering::Release);
        Changing(&self.0)
    }

    /// Returns `None` during a change. If two calls return the same moment, all reads between them saw the points of that moment.
    pub(crate) fn moment(&self) -> Option<Moment> {
        fence(Ordering::Acquire);
        let clock = self.0.load(Ordering::Acquire);
        clock.is_multiple_of(2).then_some(Moment(clock))
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::Release);
    }
}
