//! The slot table of one shard: which version of which point is at which slot, and when a slot may be reused.
//!
//! A slot's generation: [`Slots::allocate`] returns it live; every index that gets a vector for it
//! *holds* it; [`Slots::retire`] makes it dead; each index releases it once no link of its graph leads there. After the
//! last release the slot waits until all searches that were running have ended, and is allocated again.
//!
//! Invariants:
//! - While a [`Pin`] lives, no slot that was held at its start changes its identity: the slots that a search found
//!   still name the same points.
//! - Pins never wait, and new pins never delay reuse (epoch-based reclamation with two open epochs): a slot freed in
//!   epoch `e` is reused from epoch `e + 2` on, and an epoch ends when the pins of the one before it are dropped, while
//!   new pins join the current one.
//! - One thread at a time, the *writer*, allocates and retires; any thread may pin, read and release.
//! - The lowest free slot is allocated first, so the highest ones stay free, and their memory can be given back.
//!
//! What it deliberately does not do: map ids to slots (the shard does), or know vectors.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use quiver_model::{PointId, PointVersion, Slot};
use roaring::RoaringBitmap;

use super::bitmap::{Bitmap, LiveBits, slots_of_word};
use super::epochs::Epochs;
use super::slot_ids::SlotIds;
use crate::pager::{Arena, Cell, Fill, IndexFiles, Usage};

/// Most slots of a shard. The graph walk uses the remaining two bits of a `u32`.
pub const SLOT_COUNT_MAX: u32 = 1 << 30;

/// Room for so many waiting slots is kept.
const WAITING_KEPT: usize = 1_024;

/// The shard has no more slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("all {SLOT_COUNT_MAX} slots of the shard are in use")]
pub struct SlotsFull;

/// The slot table. Shared by the shard and its vector indexes.
#[derive(Debug)]
pub struct Slots {
    entries: SlotIds,
    /// Per slot: its number of holds, and its generation.
    holds: Arena<AtomicU32>,
    live: LiveBits,
    next: AtomicU32,
    /// Its readers are the pins. It is advanced under the lock of `idle`.
    epochs: Epochs,
    /// Locked briefly by the writer and to release slots, never by a search.
    idle: Mutex<Idle>,
}

#[derive(Debug, Default)]
struct Idle {
    free: RoaringBitmap,
    /// Slots from here on are free, and their memory was given back.
    used_end: u32,
    /// Released slots with the epoch of their release, ascending.
    waiting: VecDeque<(u64, Slot)>,
    /// Slots below this are held until the load is finished.
    loading: usize,
}

/// All slots from the first one on: they are free, and stay so while the writer has this.
#[derive(Debug)]
pub struct Unused(Slot);

impl Unused {
    /// The lowest of them.
    pub fn first(&self) -> Slot {
        self.0
    }
}

impl<T: Cell> Arena<T> {
    /// Gives back the memory of rows, which are by slot. They may be zeros afterwards.
    pub fn release(&self, unused: &Unused) {
        // SAFETY: no pin knows these slots, so no thread reads their vectors or codes; and only the caller allocates slots.
        unsafe { self.release_from(unused.first().0) };
    }
}

/// A moment that pins can be compared with.
#[derive(Clone, Copy, Debug)]
pub struct Epoch(u64);

const HOLDS: usize = 0;
const GENERATION: usize = 1;

/// Held by a search: while it lives no slot changes its identity. Cheap, and never waits.
#[derive(Debug)]
pub struct Pin<'a> {
    slots: &'a Slots,
    epoch: u64,
}

impl Default for Slots {
    fn default() -> Self {
        Slots::new()
    }
}

impl Slots {
    /// An empty table in memory.
    pub fn new() -> Slots {
        Slots::with_files(None)
    }

    /// An empty table whose ids move to `files` when the memory runs out.
    pub fn with_files(files: Option<&IndexFiles>) -> Slots {
        Slots {
            entries: SlotIds::new(files),
            holds: Arena::new(2),
            live: LiveBits::new(),
            next: AtomicU32::new(0),
            epochs: Epochs::default(),
            idle: Mutex::new(Idle::default()),
        }
    }

    /// Allocates a live slot for one version of a point's vectors; freed slots are used first. For the writer only.
    pub fn allocate(&self, id: PointId, vectors_version: PointVersion) -> Result<Slot, SlotsFull> {
        let slot = match self.take_free() {
            Some(slot) => slot,
            None => self.extend()?,
        };
        self.entries.put(slot, &id, vectors_version);
        let cells = self.holds.grown(slot.0);
        cells[HOLDS].store(1, Ordering::SeqCst);
        // After the last one they begin again. 0 stands for none.
        let generation = cells[GENERATION].load(Ordering::SeqCst).wrapping_add(1).max(1);
        cells[GENERATION].store(generation, Ordering::SeqCst);
        self.live.set(slot);
        Ok(slot)
    }

    fn take_free(&self) -> Option<Slot> {
        let mut idle = self.idle.lock();
        self.free_waiting(&mut idle);
        let slot = idle.free.min()?;
        idle.free.remove(slot);
        idle.used_end = idle.used_end.max(slot + 1);
        Some(Slot(slot))
    }

    /// Frees the slots that were released before all present pins.
    fn free_waiting(&self, idle: &mut Idle) {
        if idle.waiting.is_empty() {
            return;
        }
        let first_open = self.epochs.advance();
        while let Some((_, slot)) = idle.waiting.pop_front_if(|(since, _)| *since < first_open) {
            idle.free.insert(slot.0);
        }
        if idle.waiting.is_empty() {
            idle.waiting.shrink_to(WAITING_KEPT);
        }
    }

    fn extend(&self) -> Result<Slot, SlotsFull> {
        let next = self.next.load(Ordering::SeqCst);
        if next >= SLOT_COUNT_MAX {
            return Err(SlotsFull);
        }
        self.entries.grow_to(Slot(next));
        self.holds.grow_to(next);
        self.live.grow_to(Slot(next));
        self.next.store(next + 1, Ordering::SeqCst);
        self.idle.lock().used_end = next + 1;
        Ok(Slot(next))
    }

    /// The point at `slot`, or the last one there, and the version of its vectors; none for a slot that was never
    /// allocated.
    ///
    /// Under the pin of the search that found the slot, this is the point that was found, even if it was retired since.
    #[inline]
    pub fn get(&self, slot: Slot) -> Option<(PointId, PointVersion)> {
        if slot.0 >= self.next.load(Ordering::SeqCst) {
            return None;
        }
        self.entries.get(slot)
    }

    /// Prefetches what [`Slots::get`] reads.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        self.entries.prefetch(slot);
    }

    /// Makes `slot` dead, to be reused after its last release. Returns whether it was live. For the writer only.
    pub fn retire(&self, slot: Slot) -> bool {
        let was_live = self.live.clear(slot);
        if was_live {
            self.release(slot);
        }
        was_live
    }

    /// Whether `slot` is live.
    #[inline]
    pub fn is_live(&self, slot: Slot) -> bool {
        self.live.contains(slot)
    }

    /// Number of slots that can be used again now. Those of running searches are a little later.
    pub fn free_count(&self) -> usize {
        let mut idle = self.idle.lock();
        self.free_waiting(&mut idle);
        idle.free.len() as usize
    }

    /// Number of free slots whose memory was not given back.
    pub fn unreleased_count(&self) -> usize {
        let mut idle = self.idle.lock();
        self.free_waiting(&mut idle);
        idle.free.range_cardinality(..idle.used_end) as usize
    }

    /// Up to `count` of the highest live slots, for each of which there is a lower free one. For the writer only.
    pub fn above_free(&self, count: usize) -> Vec<Slot> {
        let mut idle = self.idle.lock();
        self.free_waiting(&mut idle);
        let words = (0..idle.used_end.div_ceil(64) as usize).rev().map(|i| (i, self.live.word(i)));
        let descending = |(i, word)| slots_of_word(i, word).collect::<Vec<Slot>>().into_iter().rev();
        let pairs = words.filter(|(_, word)| *word != 0).flat_map(descending).zip(&idle.free).take(count);
        pairs.take_while(|(live, free)| *free < live.0).map(|(live, _)| live).collect()
    }

    /// Gives back the memory of the highest slots, as far as they are free, and returns them for the indexes to do the same. `None`:
    /// there are no more than the last time. For the writer only.
    pub fn release_unused(&self) -> Option<Unused> {
        let mut idle = self.idle.lock();
        self.free_waiting(&mut idle);
        let below_end = idle.free.range(..idle.used_end).rev().zip((0..idle.used_end).rev());
        let first = below_end.take_while(|(free, slot)| free == slot).last()?.0;
        idle.used_end = first;
        drop(idle);
        let unused = Unused(Slot(first));
        self.entries.release(&unused);
        Some(unused)
    }

    /// What the ids and versions take.
    pub fn id_usage(&self) -> Usage {
        self.entries.usage()
    }

    /// How near the texts of ids are to the largest size that they can have.
    pub fn text_fill(&self) -> Fill {
        self.entries.text_fill()
    }

    /// What the rest of the table takes.
    pub fn usage(&self) -> Usage {
        let idle = self.idle.lock();
        let idle_bytes = idle.free.serialized_size() + idle.waiting.len() * size_of::<(u64, Slot)>();
        drop(idle);
        self.holds.usage() + Usage::in_heap(idle_bytes + self.bound() / 8)
    }

    /// Number of live slots.
    #[inline]
    pub fn live_count(&self) -> usize {
        self.live.count()
    }

    /// The current live slots.
    pub fn live(&self) -> Bitmap {
        self.live.snapshot(self.bound())
    }

    /// One more than the largest slot ever allocated.
    #[inline]
    pub fn bound(&self) -> usize {
        self.next.load(Ordering::SeqCst) as usize
    }

    /// All slots from this one on are free, and their memory was given back.
    pub fn used_bound(&self) -> usize {
        self.idle.lock().used_end as usize
    }

    /// Keeps the identity of all slots until the pin is dropped.
    #[inline]
    pub fn pin(&self) -> Pin<'_> {
        Pin { slots: self, epoch: self.epochs.enter() }
    }

    /// Returns the current moment, for [`Slots::have_pins_ended`].
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epochs.current())
    }

    /// Returns whether all pins that existed at that moment have been dropped.
    pub fn have_pins_ended(&self, since: Epoch) -> bool {
        let _idle = self.idle.lock();
        since.0 < self.epochs.advance()
    }

    /// Adds a hold on `slot`, which is not reused before the matching [`Slots::release`].
    #[inline]
    pub fn hold(&self, slot: Slot) {
        let holds = &self.holds.grown(slot.0)[HOLDS];
        assert_ne!(holds.fetch_add(1, Ordering::SeqCst), 0, "slot {} has no holds", slot.0);
    }

    /// Removes a hold on `slot`.
    pub fn release(&self, slot: Slot) {
        let holds = &self.holds.grown(slot.0)[HOLDS];
        let before = holds.fetch_sub(1, Ordering::SeqCst);
        assert_ne!(before, 0, "slot {} is released once too often", slot.0);
        if before == 1 {
            let mut idle = self.idle.lock();
            idle.waiting.push_back((self.epochs.current(), slot));
        }
    }

    /// How often `slot` has been allocated; after 2^32 - 1 times it begins with 1 again.
    #[inline]
    pub fn generation(&self, slot: Slot) -> u32 {
        self.holds.row(slot.0).map_or(0, |cells| cells[GENERATION].load(Ordering::SeqCst))
    }

    /// Lets a test skip billions of generations.
    #[cfg(feature = "testing")]
    pub fn set_generation(&self, slot: Slot, generation: u32) {
        self.holds.grown(slot.0)[GENERATION].store(generation, Ordering::SeqCst);
    }

    /// Rebuilds a table from a checkpoint: `entries[i]` is the point at slot `i`, if there was one.
    ///
    /// Every slot is held until [`Slots::finish_loading`], so that the vector indexes of the same checkpoint can hold
    /// the slots that their graphs have.
    pub(crate) fn from_entries<E>(
        entries: impl Iterator<Item = Result<Option<(PointId, PointVersion)>, E>>,
        files: Option<&IndexFiles>,
    ) -> Result<Slots, E> {
        let (slots, mut live, mut bound) = (Slots::with_files(files), Vec::new(), 0);
        // No other thread knows the table yet.
        for (slot, entry) in (0..SLOT_COUNT_MAX).map(Slot).zip(entries) {
            let entry = entry?;
            slots.entries.grow_to(slot);
            slots.holds.reserve(slot.0);
            let cells = slots.holds.grown(slot.0);
            cells[GENERATION].store(1, Ordering::Relaxed);
            cells[HOLDS].store(1 + u32::from(entry.is_some()), Ordering::Relaxed);
            live.resize(slot.index() / 64 + 1, 0);
            live[slot.index() / 64] |= u64::from(entry.is_some()) << (slot.0 % 64);
            if let Some((id, vectors_version)) = entry {
                slots.entries.put(slot, &id, vectors_version);
            }
            bound = slot.0 + 1;
        }
        if let Some(last) = bound.checked_sub(1) {
            slots.holds.grow_to(last);
            slots.live.grow_to(Slot(last));
        }
        slots.live.add_all(&Bitmap::from_words(live, bound as usize));
        slots.next.store(bound, Ordering::SeqCst);
        *slots.idle.lock() = Idle { used_end: bound, loading: bound as usize, ..Idle::default() };
        Ok(slots)
    }

    /// To be called when all indexes are loaded: frees the slots that have no point and that no index holds.
    pub fn finish_loading(&self) {
        let loading = std::mem::take(&mut self.idle.lock().loading);
        for slot in (0..loading as u32).map(Slot) {
            self.release(slot);
        }
    }
}

impl Pin<'_> {
    /// Whether this is a pin of `slots`.
    #[inline]
    pub fn is_of(&self, slots: &Slots) -> bool {
        std::ptr::eq(self.slots, slots)
    }

    /// Returns the [bound](Slots::bound) of its table.
    pub fn slot_bound(&self) -> usize {
        self.slots.bound()
    }
}

impl Drop for Pin<'_> {
    #[inline]
    fn drop(&mut self) {
        self.slots.epochs.leave(self.epoch);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[test]
    fn entries_come_back_for_both_kinds_of_id() {
        let slots = Slots::new();
        let uuid = PointId::from_text("67e55044-10b1-426f-9247-bb680e5fe0c8").unwrap();
        let a = slots.allocate(PointId::Num(u64::MAX), 1).unwrap();
        let b = slots.allocate(uuid.clone(), u64::MAX >> 2).unwrap();
        assert_eq!(slots.get(a), Some((PointId::Num(u64::MAX), 1)));
        assert_eq!(slots.get(b), Some((uuid, u64::MAX >> 2)));
        assert_eq!(slots.get(Slot(2)), None);
        assert_eq!((slots.live_count(), slots.bound()), (2, 2));
        assert!(slots.retire(a) && !slots.retire(a));
        assert_eq!(slots.live().iter().collect::<Vec<_>>(), [b]);
        assert_eq!(slots.free_count(), 1);
    }

    #[test]
    fn a_slot_is_reused_after_its_last_release_and_the_drop_of_older_pins() {
        let slots = Slots::new();
        let slot = slots.allocate(PointId::Num(1), 1).unwrap();
        slots.hold(slot);
        let old = slots.pin();
        slots.retire(slot);
        assert_ne!(slots.allocate(PointId::Num(2), 2).unwrap(), slot, "an index still holds it");
        slots.release(slot);
        assert_ne!(slots.allocate(PointId::Num(3), 3).unwrap(), slot, "a search may still see it");
        assert_eq!(slots.get(slot), Some((PointId::Num(1), 1)));
        drop(old);
        assert_eq!(slots.allocate(PointId::Num(4), 4).unwrap(), slot);
        assert_eq!(slots.get(slot), Some((PointId::Num(4), 4)));
    }

    #[test]
    fn the_highest_slots_move_to_the_lowest_free_ones_and_are_released() {
        let slots = Slots::new();
        let all: Vec<Slot> = (0..200).map(|id| slots.allocate(PointId::Num(id), 1).unwrap()).collect();
        assert!(slots.above_free(10).is_empty() && slots.release_unused().is_none());
        for at in [70, 3, 197, 199] {
            slots.retire(all[at]);
        }
        assert_eq!((slots.above_free(10), slots.above_free(1)), (vec![Slot(198), Slot(196)], vec![Slot(198)]));
        assert_eq!(slots.release_unused().map(|unused| unused.first()), Some(Slot(199)));
        assert_eq!((slots.free_count(), slots.unreleased_count()), (4, 3));
        assert_eq!([0, 1].map(|id| slots.allocate(PointId::Num(id), 2).unwrap()), [Slot(3), Slot(70)]);
        let pin = slots.pin();
        assert!(slots.retire(all[198]) && slots.retire(all[196]));
        assert!(slots.release_unused().is_none(), "a search may still see them");
        drop(pin);
        assert_eq!(slots.release_unused().map(|unused| unused.first()), Some(Slot(196)));
        assert_eq!(slots.allocate(PointId::Num(7), 3), Ok(Slot(196)));
        assert_eq!((slots.get(Slot(196)), slots.unreleased_count()), (Some((PointId::Num(7), 3)), 0));
    }

    #[test]
    fn overlapping_pins_do_not_starve_reuse() {
        let slots = Slots::new();
        let mut pin = slots.pin();
        for round in 0..1_000 {
            let slot = slots.allocate(PointId::Num(round), round).unwrap();
            slots.retire(slot);
            let next = slots.pin();
            drop(std::mem::replace(&mut pin, next));
        }
        assert!(slots.bound() <= 4, "{} slots for one point at a time", slots.bound());
    }

    #[test]
    fn no_slot_changes_under_a_pin() {
        let slots = Slots::new();
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _writing = crate::testing::SetOnDrop(&done);
            for _ in 0..3 {
                scope.spawn(|| {
                    while !done.load(Ordering::Relaxed) {
                        let _pin = slots.pin();
                        let seen: Vec<_> = slots.live().iter().map(|slot| (slot, slots.get(slot))).collect();
                        std::thread::yield_now();
                        for (slot, entry) in seen {
                            let again = slots.get(slot);
                            assert!(again == entry, "slot {} was {entry:?}, is {again:?}", slot.0);
                        }
                    }
                });
            }
            let mut live = VecDeque::new();
            let rounds = if cfg!(miri) { 200 } else { 50_000 };
            for round in 0..rounds {
                live.push_back(slots.allocate(PointId::Num(round), round).unwrap());
                if live.len() > 8 {
                    slots.retire(live.pop_front().unwrap());
                }
            }
        });
    }
}
