//! Values of any size by slot, read without locks, such as multivectors.
//!
//! Invariants:
//! - A value is put once per generation of its slot, before the slot's live bit here is set. A slot begins a new
//!   generation only after all pins that can know the old one were dropped, so a value that was read under a pin stays
//!   in place while the pin lives.
//! - `put` and `remove` are called by one thread (the one that applies the log); everything else by any.
//!
//! The memory of a removed value is freed when its slot is reused or released, since searches may still read it.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use quiver_model::Slot;

use super::bitmap::LiveBits;
use super::table::{Pin, Slots, Unused};
use crate::pager::{Arena, Usage, prefetch};

/// At most one value per live slot.
#[derive(Debug)]
pub struct SlotValues<T> {
    slots: Arc<Slots>,
    values: Arena<AtomicPtr<T>>,
    /// The generation of the slot when its value was put.
    generations: Arena<AtomicU32>,
    live: LiveBits,
    /// One more than the largest slot that ever had a value.
    bound: AtomicU32,
    owned: PhantomData<Box<T>>,
}

impl<T: Send + Sync> SlotValues<T> {
    pub fn new(slots: Arc<Slots>) -> SlotValues<T> {
        let (values, generations) = (Arena::new(1), Arena::new(1));
        SlotValues { slots, values, generations, live: LiveBits::new(), bound: AtomicU32::new(0), owned: PhantomData }
    }

    /// Allocates space for the value of `slot`.
    fn grow_to(&self, slot: Slot) {
        self.values.grow_to(slot.0);
        self.generations.grow_to(slot.0);
        self.live.grow_to(slot);
        self.bound.fetch_max(slot.0 + 1, Ordering::SeqCst);
    }

    /// Stores the value of a slot that was just allocated.
    ///
    /// # Panics
    /// If the slot already had a value in its generation.
    pub fn put(&self, slot: Slot, value: T) {
        self.grow_to(slot);
        let generation = self.slots.generation(slot);
        let before = self.generations.grown(slot.0)[0].swap(generation, Ordering::SeqCst);
        assert_ne!(before, generation, "slot {} already has a value in its generation {generation}", slot.0);
        let new = Box::into_raw(Box::new(value));
        let old = self.values.grown(slot.0)[0].swap(new, Ordering::SeqCst);
        if !old.is_null() {
            // SAFETY: it came from `Box::into_raw` and was just removed. No thread reads it: readers saw the live bit
            // of the slot's old generation while they held a pin, and `Slots` began the new generation (checked above)
            // after the pins of that time were dropped.
            drop(unsafe { Box::from_raw(old) });
        }
        self.live.set(slot);
    }

    /// Hides the value of `slot` from all reads that begin after the return. Returns whether there was one.
    pub fn remove(&self, slot: Slot) -> bool {
        self.live.clear(slot)
    }

    /// The value of a live slot.
    ///
    /// # Panics
    /// If the pin is not one of these slots.
    #[inline]
    pub fn get<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<&'a T> {
        debug_assert!(pin.is_of(&self.slots));
        if !self.live.contains(slot) {
            return None;
        }
        self.get_seen(pin, slot)
    }

    /// The value of a slot that was seen live under `pin`.
    #[inline]
    pub fn get_seen<'a>(&'a self, _pin: &'a Pin<'_>, slot: Slot) -> Option<&'a T> {
        let value = self.values.row(slot.0)?[0].load(Ordering::SeqCst);
        // SAFETY: null or from `Box::into_raw`. It was put before the live bit that was seen under the pin, and is
        // freed only in the slot's next generation, which does not begin while the pin lives.
        unsafe { value.as_ref() }
    }

    /// Frees the values that these slots had.
    pub fn release(&self, unused: &Unused) {
        for slot in unused.first().0..self.bound.fetch_min(unused.first().0, Ordering::SeqCst) {
            // SAFETY: no pin knows the slot.
            unsafe { self.free(slot) };
        }
        self.values.release(unused);
        self.generations.release(unused);
    }

    /// What the values and the tables take; `bytes_of` returns what a value has on the heap. Reads every
    /// value.
    pub fn usage(&self, bytes_of: impl Fn(&T) -> usize) -> Usage {
        let pin = self.slots.pin();
        let live = self.live.snapshot(self.bound.load(Ordering::SeqCst) as usize);
        let values = live.iter().filter_map(|slot| self.get(&pin, slot));
        let value_bytes: usize = values.map(|value| size_of::<T>() + bytes_of(value)).sum();
        self.values.usage() + self.generations.usage() + Usage::in_heap(value_bytes)
    }

    /// Prefetches the value of `slot`, but not what it points to.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        if let Some(cell) = self.values.row(slot.0) {
            prefetch(cell[0].load(Ordering::Relaxed).cast(), 1);
        }
    }

    /// The slots that have a value.
    pub fn live(&self) -> &LiveBits {
        &self.live
    }
}

impl<T> SlotValues<T> {
    /// # Safety
    /// No other thread reads the value of this slot.
    unsafe fn free(&self, slot: u32) {
        let value = self.values.row(slot).map(|cell| cell[0].swap(std::ptr::null_mut(), Ordering::SeqCst));
        if let Some(value) = value.filter(|value| !value.is_null()) {
            // SAFETY: it came from `Box::into_raw`, and the cell was emptied.
            drop(unsafe { Box::from_raw(value) });
        }
    }
}

impl<T> Drop for SlotValues<T> {
    fn drop(&mut self) {
        for slot in 0..*self.bound.get_mut() {
            // SAFETY: no other thread has the values.
            unsafe { self.free(slot) };
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::PointId;

    use super::*;

    #[test]
    fn a_value_lives_as_long_as_its_slot_and_the_pins_that_saw_it() {
        let slots = Arc::new(Slots::new());
        let values = SlotValues::new(Arc::clone(&slots));
        let value = Arc::new(7);
        let slot = slots.allocate(PointId::Num(1), 1).unwrap();
        values.put(slot, Arc::clone(&value));
        let pin = slots.pin();
        let seen = values.get(&pin, slot).unwrap();
        assert!(values.remove(slot) && !values.remove(slot));
        slots.retire(slot);
        assert!(values.get(&pin, slot).is_none());
        let other = slots.allocate(PointId::Num(2), 2).unwrap();
        values.put(other, Arc::clone(&value));
        assert_eq!((**seen, Arc::strong_count(&value)), (7, 3));
        drop(pin);
        let again = slots.allocate(PointId::Num(3), 3).unwrap();
        assert_eq!(again, slot);
        assert!(values.get(&slots.pin(), again).is_none(), "the slot's new point has no value");
        values.put(again, Arc::clone(&value));
        assert_eq!(Arc::strong_count(&value), 3);
        drop(values);
        assert_eq!(Arc::strong_count(&value), 1);
    }

    #[test]
    fn readers_never_see_a_value_of_another_generation() {
        let slots = Arc::new(Slots::new());
        let values: SlotValues<Vec<u64>> = SlotValues::new(Arc::clone(&slots));
        let done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _writing = crate::testing::SetOnDrop(&done);
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let pin = slots.pin();
                    for slot in (0..8).map(Slot) {
                        if let Some(value) = values.get(&pin, slot) {
                            assert!(value.iter().all(|n| *n == value[0]));
                            assert_eq!(slots.get(slot), Some((PointId::Num(value[0]), 1)));
                        }
                    }
                }
            });
            let rounds = if cfg!(miri) { 100 } else { 20_000 };
            for round in 0..rounds {
                let slot = slots.allocate(PointId::Num(round), 1).unwrap();
                values.put(slot, vec![round; 4]);
                values.remove(slot);
                slots.retire(slot);
            }
        });
    }
}
