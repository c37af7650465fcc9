//! Keeps the indexes of a node within its memory: when that runs out, [caches](super::cache) are evicted, and then rows of indexes are
//! moved to files, where the system's page cache holds what is read most.
//!
//! Who is about to write vectors, codes or links to more memory makes room for it, so no load is faster than that. Rows that were moved stay in their files
//! until their index is opened again.
//!
//! Lock order: `moving`, then the locks of an arena's rows.

use std::cmp::Reverse;
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::cache::{Cache, Caches};
use super::row_file::RowFile;
use super::segments::Segments;

/// An arena with less memory keeps it: each file takes a mapping.
pub(super) const MOVED_BYTES_MIN: u64 = 1 << 20;

/// The parts of a shard's indexes, in the order in which they leave the memory: a search reads some tens of vectors, few values of
/// fields and ids, some hundred rows of links, and thousands of codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Vectors,
    Fields,
    Ids,
    Links,
    Codes,
}

impl Part {
    /// In their order.
    pub const ALL: [Part; 5] = [Part::Vectors, Part::Fields, Part::Ids, Part::Links, Part::Codes];

    /// Whether its writers make room first. Those of the others hold locks that searches need, and write much less.
    pub(super) fn waits_for_room(self) -> bool {
        !matches!(self, Part::Fields | Part::Ids)
    }

    /// Whether its blocks in files have [checksums](super::checksums). Each vector has one of its own, and codes and links decide only
    /// which vectors are looked at.
    pub(super) fn has_checksums(self) -> bool {
        matches!(self, Part::Fields | Part::Ids)
    }
}

/// Where an index may have files.
#[derive(Clone, Debug)]
pub struct IndexFiles {
    /// Created when it is needed. The files have no names.
    pub folder: PathBuf,
    /// `None`: only what the settings keep on disk is in files.
    pub spill: Option<Arc<Spill>>,
}

impl IndexFiles {
    /// Whether their device has so many bytes free, beside the reserve.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let needed = bytes.saturating_add(self.spill.as_ref().map_or(0, |spill| spill.disk_reserve_bytes));
        RowFile::create(&self.folder).and_then(|file| file.free_bytes()).is_ok_and(|free| free >= needed)
    }
}

/// What all indexes of a node share.
pub struct Spill {
    room: Box<dyn Fn() -> i64 + Send + Sync>,
    is_exhausted: Box<dyn Fn() -> bool + Send + Sync>,
    /// What indexes have announced since the memory was last found not to be exhausted.
    unchecked_bytes: AtomicU64,
    disk_reserve_bytes: u64,
    /// At least so many bytes can be taken before the room has to be measured again.
    credit_bytes: AtomicI64,
    /// The room that was measured last, plus what evicting caches would have freed.
    spare_bytes: AtomicI64,
    caches: Caches,
    /// Locked briefly.
    arenas: Mutex<Vec<(Part, Weak<Segments>)>>,
    /// Held while room is made.
    moving: Mutex<()>,
    /// Since the start, by part.
    moved_bytes: [AtomicU64; Part::ALL.len()],
}

impl Spill {
    /// `room` measures how many more bytes of memory the process should take; less than 0 if it has too much. Files leave
    /// `disk_reserve_bytes` of their device free.
    pub fn new(room: Box<dyn Fn() -> i64 + Send + Sync>, disk_reserve_bytes: u64) -> Spill {
        Spill {
            room,
            is_exhausted: Box::new(|| false),
            unchecked_bytes: AtomicU64::new(0),
            disk_reserve_bytes,
            credit_bytes: AtomicI64::new(0),
            spare_bytes: AtomicI64::new(i64::MAX),
            caches: Caches::new(u64::MAX),
            arenas: Mutex::default(),
            moving: Mutex::new(()),
            moved_bytes: Default::default(),
        }
    }

    /// Limits the memory of all budgeted caches together. With 0, nothing is cached.
    pub fn with_cache_budget(self, bytes: u64) -> Spill {
        Spill { caches: Caches::new(bytes), ..self }
    }

    /// Sets the function that measures whether the process is about to be killed for its memory.
    pub fn with_exhaustion(self, is_exhausted: Box<dyn Fn() -> bool + Send + Sync>) -> Spill {
        Spill { is_exhausted, ..self }
    }

    /// Returns whether an index must not grow by about `bytes`, because the memory is exhausted by what cannot be moved to files.
    pub fn forbids_growth(&self, bytes: usize) -> bool {
        /// Writing this much takes far longer than a measurement.
        const CHECK_INTERVAL_BYTES: u64 = 2 << 20;
        if self.unchecked_bytes.fetch_add(bytes as u64, Ordering::Relaxed) + (bytes as u64) < CHECK_INTERVAL_BYTES {
            return false;
        }
        let is_exhausted = (self.is_exhausted)() && {
            self.make_room();
            (self.is_exhausted)()
        };
        if !is_exhausted {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
        }
        is_exhausted
    }

    /// Returns whether anything may be cached.
    pub fn allows_caches(&self) -> bool {
        self.caches.budget_bytes > 0
    }

    /// Lets [`Spill::make_room`] evict and admit a cache, for as long as that exists.
    pub fn register_cache(&self, cache: Weak<dyn Cache>) {
        self.caches.register(cache);
    }

    /// Evicts or admits caches. Then moves rows to files until there is room, or no more can be moved: of each part first those of the largest index. To be called
    /// now and then, as others take memory, too.
    pub fn make_room(&self) {
        let _moving = self.moving.lock();
        let (mut room, before) = (self.measure_room(), self.caches.pending_bytes());
        let displaced_bytes = self.caches.balance(room);
        self.moved_bytes[Part::Vectors as usize].fetch_add(displaced_bytes, Ordering::Relaxed);
        if room < 0 || self.caches.pending_bytes() != before {
            room = self.measure_room();
        }
        let candidates = if room < 0 { self.candidates() } else { Vec::new() };
        for (part, segments) in candidates {
            while room < 0
                && let Ok(bytes @ 1..) = segments.spill_piece(self.disk_reserve_bytes)
            {
                self.moved_bytes[part as usize].fetch_add(bytes as u64, Ordering::Relaxed);
                room = self.measure_room();
            }
        }
        self.credit_bytes.store(room, Ordering::Relaxed);
        self.spare_bytes.store(room.saturating_add_unsigned(self.caches.evictable_bytes()), Ordering::Relaxed);
    }

    /// Measures the room that is left once all expected rows have been written, and all caches have been filled or released.
    fn measure_room(&self) -> i64 {
        let arenas: Vec<_> = self.arenas.lock().iter().filter_map(|(_, segments)| segments.upgrade()).collect();
        let room = (self.room)().saturating_sub(self.caches.pending_bytes());
        room.saturating_sub_unsigned(arenas.iter().map(|segments| segments.outstanding_bytes()).sum())
    }

    /// Returns whether so much memory was left when it was last measured, and has not been taken since.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.credit_bytes.load(Ordering::Relaxed) >= bytes as i64
    }

    /// Returns whether so much memory could be taken without moving rows to files, as of the last measurement.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.spare_bytes.load(Ordering::Relaxed) >= bytes as i64
    }

    /// The bytes of this part that were moved since the start.
    pub fn moved_bytes(&self, part: Part) -> u64 {
        self.moved_bytes[part as usize].load(Ordering::Relaxed)
    }

    /// The arenas that can make room, in their order.
    fn candidates(&self) -> Vec<(Part, Arc<Segments>)> {
        let arenas = self.arenas.lock().clone();
        let sized = arenas.into_iter().filter_map(|(part, segments)| {
            let segments = segments.upgrade()?;
            let bytes = segments.usage().mapped_bytes + segments.outstanding_bytes();
            (bytes >= MOVED_BYTES_MIN).then_some((part, bytes, segments))
        });
        let mut sized: Vec<_> = sized.collect();
        sized.sort_unstable_by_key(|(part, bytes, _)| (*part, Reverse(*bytes)));
        sized.into_iter().map(|(part, _, segments)| (part, segments)).collect()
    }

    pub(super) fn register(&self, part: Part, segments: &Arc<Segments>) {
        let mut arenas = self.arenas.lock();
        arenas.retain(|(_, segments)| segments.strong_count() > 0);
        arenas.push((part, Arc::downgrade(segments)));
    }

    /// To be called before up to so many bytes of memory are taken.
    pub fn take(&self, bytes: usize) {
        if self.credit_bytes.fetch_sub(bytes as i64, Ordering::Relaxed) < bytes as i64 {
            self.make_room();
        }
    }

    /// Like [`Spill::take`], for bytes that are written at once. It returns false, and takes nothing, if they do not fit.
    pub(super) fn try_take(&self, bytes: usize) -> bool {
        let take = |credit: i64| (credit >= bytes as i64).then(|| credit - bytes as i64);
        let attempt = || self.credit_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        attempt() || {
            self.make_room();
            attempt()
        }
    }
}

impl fmt::Debug for Spill {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Spill").field("moved_bytes", &self.moved_bytes).finish_non_exhaustive()
    }
}

/// Settings are equal if they have the same one.
impl PartialEq for Spill {
    fn eq(&self, other: &Spill) -> bool {
        std::ptr::eq(self, other)
    }
}
