//! Tracks which vectors of an index have a copy in memory. The owner of the index stores them, so the copies are only a cache.
//!
//! A copy consists of the vector and the second part of its code. While the cache is *admitted*, every new vector gets a copy, and so does
//! every one that is read. Its owner supplies the others in the background. Once it is *evicted*, vectors are read from the source whenever
//! they are needed, and the index works from the first parts of its codes.
//!
//! Invariants:
//! - Nobody reads a copy unless [`VectorCache::has`] it. The copies that a thread has seen stay valid for as long as its pin lives.
//! - Copies are written only under `writing`, and only those that the cache does not have.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::pager::{Cache, CacheStatus, Segments, Spill};
use quiver_paging::slots::{Bitmap, Epoch, LiveBits, Slots};

/// Shorter vectors do not count toward the node's budget. Evicting them would save little memory, and slow searches down the most.
const BUDGETED_BYTES_MIN: usize = 1_024;
/// A node may have thousands of tiny indexes, so its [`Spill`] learns of a cache only at this size.
const REGISTERED_BYTES_MIN: usize = 256 << 10;

/// The storage that has the vectors of an index.
pub trait VectorSource: Send + Sync {
    /// Reads the vectors of slots in parallel. Each slot comes with the checksum of its vector, or 0 if that is unknown. `len` returns
    /// the number of values at a position in `wanted`.
    ///
    /// `take` gets a position in `wanted`, the vector and its checksum. That may be a newer vector of the same point. Vectors that have been
    /// deleted or cannot be read are left out.
    fn read(&self, wanted: &[(Slot, u32)], len: &dyn Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[f32], u32));

    /// Returns whether reads are unlikely to wait for a disk.
    fn is_cached(&self) -> bool;

    /// Announces that searches will read vectors from now on.
    fn expect_reads(&self);
}

/// The memory of the copies in a cache that can be evicted.
pub(super) struct Copies {
    pub(super) segments: Vec<Arc<Segments>>,
    pub(super) vector_bytes: usize,
    pub(super) second_part_bytes: usize,
    pub(super) spill: Option<Arc<Spill>>,
}

pub(super) struct VectorCache {
    pub(super) source: Box<dyn VectorSource>,
    slots: Arc<Slots>,
    /// It is `None` if the vectors have no codes. Searches then read too many of them, so the cache is never evicted.
    copies: Option<Copies>,
    is_admitted: AtomicBool,
    /// The settings keep the vectors on disk.
    is_forbidden: AtomicBool,
    is_registered: AtomicBool,
    /// The moment of the eviction and the memory that the cache had then, until that is released. It is locked briefly.
    eviction: Mutex<Option<(Epoch, u64)>>,
    /// One more than the last slot that has a vector.
    end: AtomicUsize,
    /// The slots without a copy, while the cache is admitted.
    absent: LiveBits,
    /// Those of `absent` that have yet to be loaded. The others are dead, or could not be read.
    unloaded: LiveBits,
    /// Those of `unloaded` whose checksums are unknown, because the checkpoint is of an earlier release. They are read even if the cache is
    /// evicted.
    unchecked: LiveBits,
    /// Only the locks of rows are taken under it.
    writing: Mutex<()>,
}

impl fmt::Debug for VectorCache {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("VectorCache").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl VectorCache {
    pub(super) fn new(source: Box<dyn VectorSource>, slots: Arc<Slots>, copies: Option<Copies>) -> Arc<VectorCache> {
        let cache = VectorCache {
            source,
            slots,
            copies,
            is_admitted: AtomicBool::new(true),
            is_forbidden: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
            eviction: Mutex::default(),
            end: AtomicUsize::new(0),
            absent: LiveBits::new(),
            unloaded: LiveBits::new(),
            unchecked: LiveBits::new(),
            writing: Mutex::default(),
        };
        if cache.spill().is_some_and(|spill| !spill.allows_caches()) {
            cache.forbid();
        }
        Arc::new(cache)
    }

    fn spill(&self) -> Option<&Arc<Spill>> {
        self.copies.as_ref()?.spill.as_ref()
    }

    fn copy_bytes(&self) -> usize {
        self.copies.as_ref().map_or(0, |copies| copies.vector_bytes + copies.second_part_bytes)
    }

    pub(super) fn can_be_evicted(&self) -> bool {
        self.copies.is_some()
    }

    /// Evicts the cache for good.
    pub(super) fn forbid(&self) {
        self.is_forbidden.store(true, Ordering::SeqCst);
        self.evict();
    }

    #[inline]
    pub(super) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::SeqCst)
    }

    /// Returns whether all of these slots have copies.
    #[inline]
    pub(super) fn has(&self, slots: &[Slot]) -> bool {
        self.is_admitted() && (self.absent.count() == 0 || !slots.iter().any(|slot| self.absent.contains(*slot)))
    }

    /// Returns the slots whose vectors should be [supplied](VectorCache::supply).
    #[inline]
    pub(super) fn waiting(&self) -> &LiveBits {
        if self.is_admitted() { &self.unloaded } else { &self.unchecked }
    }

    /// Returns the size of the vectors that are only on disk.
    pub(super) fn stored_bytes(&self) -> u64 {
        let copies = self.copies.as_ref().filter(|_| !self.is_admitted());
        copies.map_or(0, |copies| (copies.vector_bytes * self.end.load(Ordering::Relaxed)) as u64)
    }

    /// Notes that the source has the vectors of `slots`, which is all that a checkpoint says about them.
    pub(super) fn defer(self: &Arc<Self>, slots: &Bitmap, unchecked: &Bitmap) {
        self.absent.add_all(slots);
        self.unloaded.add_all(slots);
        self.unchecked.add_all(unchecked);
        self.grow_to(slots.end());
        self.spill().filter(|_| self.is_registered.load(Ordering::Relaxed)).iter().for_each(|spill| spill.make_room());
    }

    fn grow_to(self: &Arc<Self>, end: usize) {
        self.end.fetch_max(end, Ordering::Relaxed);
        if let Some(spill) = self.spill().filter(|_| end * self.copy_bytes() >= REGISTERED_BYTES_MIN)
            && !self.is_registered.swap(true, Ordering::Relaxed)
        {
            spill.register_cache(Arc::downgrade(self) as _);
        }
    }

    /// Notes that no slot from this one on has a vector.
    pub(super) fn shrink_to(&self, first_unused: Slot) {
        self.end.fetch_min(first_unused.index(), Ordering::Relaxed);
    }

    /// Takes a new vector, and calls `write` if that should get a copy. The caller holds no lock of a row, because this may make room.
    pub(super) fn put(self: &Arc<Self>, slot: Slot, write: impl FnOnce()) {
        self.grow_to(slot.index() + 1);
        if let Some(spill) = self.spill().filter(|_| self.is_admitted() && self.is_registered.load(Ordering::Relaxed)) {
            spill.take(self.copy_bytes());
        }
        let _writing = self.writing.lock();
        if self.is_admitted() {
            write();
            self.absent.clear(slot);
        }
        self.stop_waiting(slot);
    }

    /// Calls `write` if the slot is waiting. Its argument tells whether the vector should get a copy.
    pub(super) fn supply(&self, slot: Slot, write: impl FnOnce(bool)) {
        let _writing = self.writing.lock();
        let is_admitted = self.is_admitted();
        if self.unloaded.contains(slot) {
            write(is_admitted);
            if is_admitted {
                self.absent.clear(slot);
            }
            self.stop_waiting(slot);
        }
    }

    /// Lets a slot stop waiting without a copy, because it is dead or its vector cannot be read.
    pub(super) fn give_up(&self, slot: Slot) {
        let _writing = self.writing.lock();
        self.stop_waiting(slot);
    }

    fn stop_waiting(&self, slot: Slot) {
        if self.unloaded.count() > 0 {
            self.unchecked.clear(slot);
            self.unloaded.clear(slot);
        }
    }
}

impl Cache for VectorCache {
    fn status(&self) -> CacheStatus {
        let (end, is_admitted) = (self.end.load(Ordering::Relaxed), self.is_admitted());
        let bytes = |count: usize| (count * self.copy_bytes()) as u64;
        let unreleased = || self.eviction.lock().map_or(0, |(_, bytes)| bytes);
        CacheStatus {
            is_admitted,
            full_bytes: if self.is_forbidden.load(Ordering::SeqCst) { 0 } else { bytes(end) },
            held_bytes: if is_admitted { bytes(end.saturating_sub(self.unloaded.count())) } else { unreleased() },
            is_budgeted: self.copies.as_ref().is_some_and(|copies| copies.vector_bytes >= BUDGETED_BYTES_MIN),
        }
    }

    fn evict(&self) {
        let held_bytes = self.status().held_bytes;
        let mut eviction = self.eviction.lock();
        if self.can_be_evicted() && self.is_admitted.swap(false, Ordering::SeqCst) {
            *eviction = Some((self.slots.epoch(), held_bytes));
            self.source.expect_reads();
        }
    }

    fn release(&self) {
        let Some(_writing) = self.writing.try_lock() else { return };
        if self.eviction.lock().take_if(|(epoch, _)| self.slots.have_pins_ended(*epoch)).is_some() {
            for segments in self.copies.iter().flat_map(|copies| &copies.segments) {
                // SAFETY: all threads that have seen the cache admitted have dropped their pins or the lock of the writers.
                unsafe { segments.release(0) };
            }
        }
    }

    fn admit(&self) {
        let Some(_writing) = self.writing.try_lock() else { return };
        let eviction = self.eviction.lock();
        if eviction.is_some() || self.is_admitted() || self.is_forbidden.load(Ordering::SeqCst) {
            return;
        }
        let (end, mut live) = (self.end.load(Ordering::Relaxed), self.slots.live());
        live.cut(end);
        // A running search may still score a slot that has just died.
        let mut all = Bitmap::new(end);
        (0..end as u32).for_each(|slot| _ = all.set(Slot(slot)));
        self.absent.add_all(&all);
        self.unloaded.add_all(&live);
        self.is_admitted.store(true, Ordering::SeqCst);
    }
}
