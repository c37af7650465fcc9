//! Polls a stop flag by the amount of work, in loops whose items are usually cheap but can be very expensive.

use std::cell::Cell;

use quiver_model::stop::{Stop, Stopped};

/// The work between two polls. The unit is one byte, token, value or corner of a polygon, which takes up to about 10 ns.
pub(super) const POLL_COST: usize = 16_384;
/// The cost of an item apart from its size.
const ITEM_COST: usize = 16;
/// The cost of finding a value in an index.
const LOOKUP_COST: usize = 256;

/// Adds up the work of a loop, and polls before the first item and then at regular amounts of work.
pub struct Meter<'a> {
    stop: &'a Stop,
    unpolled: Cell<usize>,
}

impl<'a> Meter<'a> {
    pub fn new(stop: &'a Stop) -> Meter<'a> {
        Meter { stop, unpolled: Cell::new(POLL_COST) }
    }

    /// Counts an item with this many bytes, tokens or values. After a call has failed, all later ones fail.
    #[inline]
    pub fn spend(&self, size: usize) -> Result<(), Stopped> {
        self.unpolled.set(self.unpolled.get() + ITEM_COST + size);
        if self.unpolled.get() >= POLL_COST {
            self.stop.poll()?;
            self.unpolled.set(0);
        }
        Ok(())
    }

    /// Counts a lookup for each item, and ends early if the work is stopped.
    pub(super) fn lookups<T>(&self, items: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        items.into_iter().take_while(move |_| self.spend(LOOKUP_COST).is_ok())
    }
}
