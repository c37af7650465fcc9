//! Reads the vectors that have no [copy in memory](super::cache) from the storage of their shard.
//!
//! A read *fails* if it does not return the vector that was put into the slot. Usually the point has just been overwritten or deleted, and
//! otherwise the storage is corrupted. The result is then an error, or the distance [`UNREADABLE`], and never another vector.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use quiver_model::Slot;
use quiver_paging::pager::Cache;
use quiver_paging::slots::{Bitmap, Pin};

use super::cache::VectorCache;
use super::dense_rows::{DenseRows, checksum};
use super::remembered;
use super::rows::UNREADABLE;
use crate::index::quantization::CodeBuffer;

/// Each thread keeps about this many bytes of the vectors that it has read last, within the limits of [`RECENT_COUNT`].
const RECENT_BYTES: usize = 2 << 20;
const RECENT_COUNT: (usize, usize) = (16, 1_024);

/// The address of a cache, a slot and the checksum of its vector.
type RecentKey = (usize, Slot, u32);
type Recent = Option<(RecentKey, Rc<[f32]>)>;

thread_local! {
    /// Choosing links by full vectors compares the same few hundred many times. These also hold what was read ahead.
    static RECENT: RefCell<Vec<Recent>> = const { RefCell::new(Vec::new()) };
}

impl DenseRows {
    /// Returns whether the vectors are read from the storage whenever they are needed.
    #[inline]
    pub(in crate::index) fn is_evicted(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| !cache.is_admitted())
    }

    /// Returns whether reading a vector probably waits for a disk.
    pub(in crate::index) fn reads_disk(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| !cache.is_admitted() && !cache.source.is_cached())
    }

    /// Returns whether the storage provides the vectors of a checkpoint that has their codes.
    pub(in crate::index) fn can_be_evicted(&self) -> bool {
        self.cache.as_ref().is_some_and(|cache| cache.can_be_evicted())
    }

    #[inline]
    pub(super) fn has_copies(&self, slots: &[Slot]) -> bool {
        self.cache.as_ref().is_none_or(|cache| cache.has(slots))
    }

    /// Frees the memory of evicted copies unless a search may still read them, and stops counting that of rows that were never loaded.
    pub(in crate::index) fn settle(&self) {
        self.cache.iter().for_each(|cache| cache.release());
        if self.cache.is_some() && self.waiting_len() == 0 {
            self.vector_segments().expect(0);
        }
    }

    /// Leaves the vectors of `slots` to the storage. Their checksums have been set, as far as they are known.
    pub(in crate::index) fn defer(&self, slots: &Bitmap) {
        let (Some(cache), end @ 1..) = (&self.cache, slots.end()) else { return };
        let mut unchecked = Bitmap::new(end);
        slots.iter().filter(|slot| self.checksum(*slot) == 0).for_each(|slot| _ = unchecked.set(slot));
        self.expect_rows(slots);
        cache.defer(slots, &unchecked);
    }

    /// Returns the number of vectors that are waiting to be loaded.
    #[inline]
    pub(in crate::index) fn waiting_len(&self) -> usize {
        self.cache.as_ref().map_or(0, |cache| cache.waiting().count())
    }

    /// Returns the slots below `bound` that are waiting to be loaded.
    pub(in crate::index) fn waiting_slots(&self, bound: usize) -> Bitmap {
        self.cache.as_ref().map(|cache| cache.waiting().snapshot(bound)).unwrap_or_default()
    }

    /// Loads those of `slots` that are waiting.
    #[inline]
    pub(in crate::index) fn load(&self, slots: &[Slot]) {
        if let Some(cache) = self.cache.as_deref().filter(|cache| cache.waiting().count() > 0) {
            self.load_waiting(cache, slots);
        }
    }

    #[cold]
    fn load_waiting(&self, cache: &VectorCache, slots: &[Slot]) {
        let waiting: Vec<Slot> = slots.iter().copied().filter(|slot| cache.waiting().contains(*slot)).collect();
        self.fetch(cache, &waiting, &mut |_, _| ());
    }

    /// Takes the vector of a slot, if that is waiting for it.
    pub(in crate::index) fn supply(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) {
        let is_waiting = |cache: &&VectorCache| cache.waiting().count() > 0 && cache.waiting().contains(slot);
        let Some(cache) = self.cache.as_deref().filter(is_waiting) else { return };
        let sum = checksum(vector);
        // The point may have got another vector and this slot since the caller has read it.
        if ![0, sum].contains(&self.checksum(slot)) {
            return;
        }
        // The cache may be admitted at any moment until its lock is taken.
        let second_part = self.codes().map(|codes| codes.second_part(vector, buffer));
        cache.supply(slot, |gets_copy| {
            if gets_copy {
                self.write_copy(slot, vector, true);
                // SAFETY: nobody reads the copy of a waiting slot.
                second_part.flatten().iter().for_each(|(arena, part)| unsafe { arena.write(slot.0, part) });
            }
            self.set_checksum(slot, sum);
        });
    }

    /// Lets a dead slot stop waiting.
    pub(in crate::index) fn cancel_loading(&self, slot: Slot) {
        self.cache.iter().for_each(|cache| cache.give_up(slot));
    }

    /// Reads the vectors of slots without keeping them. `take` gets each with its position in `slots`, unless it cannot be read.
    pub(in crate::index) fn read_each(&self, slots: &[Slot], take: &mut dyn FnMut(usize, &[f32])) {
        self.cache.iter().for_each(|cache| self.fetch(cache, slots, take));
    }

    /// Reads the vectors of slots for a caller that keeps them. One that cannot be read is `None`.
    pub(in crate::index) fn read_intact(&self, slots: &[Slot]) -> Vec<Option<Vec<f32>>> {
        let mut vectors = vec![None; slots.len()];
        self.read_each(slots, &mut |nth, vector| vectors[nth] = Some(vector.to_vec()));
        vectors
    }

    /// Passes each vector that the source returns and that matches its checksum to `take`, with its position in `slots`.
    fn fetch(&self, cache: &VectorCache, slots: &[Slot], take: &mut dyn FnMut(usize, &[f32])) {
        if slots.is_empty() {
            return;
        }
        let wanted: Vec<(Slot, u32)> = slots.iter().map(|slot| (*slot, self.checksum(*slot))).collect();
        let (mut has_failed, mut buffer) = (vec![true; slots.len()], CodeBuffer::default());
        cache.source.read(&wanted, &|_| self.dim, &mut |nth, vector, sum| {
            let (slot, known) = wanted[nth];
            if known == 0 || known == sum {
                has_failed[nth] = false;
                self.supply(slot, vector, &mut buffer);
                take(nth, vector);
            }
        });
        slots.iter().zip(has_failed).filter(|(_, has_failed)| *has_failed).for_each(|(slot, _)| cache.give_up(*slot));
    }

    /// Compares a query with vectors of which some have no copies.
    #[inline(never)]
    pub(super) fn score_stored(&self, pin: &Pin<'_>, query: &[f32], slots: &[Slot], out: &mut [f32]) {
        let Some(cache) = self.cache.as_deref() else { return };
        let distance = |vector: &[f32]| self.kernel.distance(&query[..self.dim], vector);
        if !cache.is_admitted() {
            return remembered::distances((std::ptr::from_ref(cache).addr(), query), slots, out, |slots, out| {
                out.fill(UNREADABLE);
                self.read_each(slots, &mut |nth, vector| out[nth] = distance(vector));
            });
        }
        let (mut positions, mut stored) = (Vec::new(), Vec::new());
        for (nth, slot) in slots.iter().enumerate() {
            if cache.has(&[*slot]) {
                self.score_copies(pin, super::DenseQuery::Numbers(query), &[*slot], &mut out[nth..=nth]);
            } else {
                out[nth] = UNREADABLE;
                positions.push(nth);
                stored.push(*slot);
            }
        }
        self.read_each(&stored, &mut |nth, vector| out[positions[nth]] = distance(vector));
    }

    /// Compares the vector of `slot` with those of `others`, to choose links. A missing vector is infinitely far.
    #[cold]
    pub(super) fn score_between_stored(&self, slot: Slot, others: &[Slot], out: &mut [f32]) {
        let query = self.stored_vector(slot);
        for (vector, out) in self.stored_vectors(others).into_iter().zip(out) {
            *out = query
                .as_deref()
                .zip(vector)
                .map_or(f32::INFINITY, |(query, vector)| self.kernel.distance(query, &vector));
        }
    }

    /// Returns how many vectors a thread keeps of those that it has read.
    pub(super) fn recent_count(&self) -> usize {
        (RECENT_BYTES / (self.dim * size_of::<f32>())).clamp(RECENT_COUNT.0, RECENT_COUNT.1)
    }

    /// Like [`DenseRows::stored_vectors`], for one slot, which has usually been read ahead.
    pub(super) fn stored_vector(&self, slot: Slot) -> Option<Rc<[f32]>> {
        self.recent_vector(slot).or_else(|| self.stored_vectors(&[slot]).pop().flatten())
    }

    /// Returns the vector of a slot if this thread has read it recently. It has matched its checksum.
    pub(super) fn recent_vector(&self, slot: Slot) -> Option<Rc<[f32]>> {
        RECENT.with_borrow(|recent| self.find_recent(recent, slot))
    }

    fn recent_key(&self, slot: Slot) -> RecentKey {
        (self.cache.as_ref().map_or(0, |cache| Arc::as_ptr(cache).addr()), slot, self.checksum(slot))
    }

    fn find_recent(&self, recent: &[Recent], slot: Slot) -> Option<Rc<[f32]>> {
        let (key, vector) = recent.get(slot.index() % self.recent_count())?.as_ref()?;
        (*key == self.recent_key(slot)).then(|| Rc::clone(vector))
    }

    /// Returns the vectors of slots from the storage, unless this thread has read them recently.
    pub(super) fn stored_vectors(&self, slots: &[Slot]) -> Vec<Option<Rc<[f32]>>> {
        let Some(cache) = &self.cache else { return vec![None; slots.len()] };
        RECENT.with_borrow_mut(|recent| {
            recent.resize(recent.len().max(self.recent_count()), None);
            let mut vectors: Vec<_> = slots.iter().map(|slot| self.find_recent(recent, *slot)).collect();
            let (positions, unknown): (Vec<usize>, Vec<Slot>) =
                slots.iter().enumerate().filter(|(nth, _)| vectors[*nth].is_none()).unzip();
            self.fetch(cache, &unknown, &mut |nth, vector| {
                let (slot, vector) = (unknown[nth], Rc::<[f32]>::from(vector));
                recent[slot.index() % self.recent_count()] = Some((self.recent_key(slot), Rc::clone(&vector)));
                vectors[positions[nth]] = Some(vector);
            });
            vectors
        })
    }
}
