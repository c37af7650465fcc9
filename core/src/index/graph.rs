//! The links of the HNSW graph (Malkov and Yashunin, arXiv 1603.09320).
//!
//! A row holds the neighbors of one slot on one level, `2 m` on level 0 and `m` above. A cell is the slot plus one, or
//! zero if it is empty; empty cells may be anywhere. Writers of a row take its lock; readers take none.
//!
//! Why readers need no lock: each cell is an atomic, and each of its values names a slot that was linked when it was
//! written. So a reader that sees a mixture of an old and a new row sees valid neighbors only. Rewrites leave retained
//! neighbors in their cells, so no reader misses one. A slot that was read from a cell stays valid while the reader
//! holds its pin ([`super::slots`]). Cells are written with release and read with acquire order, so a reader of a cell
//! also sees the vector and the rows of the slot in it.
//!
//! Invariants:
//! - A link is written under its row's lock after its target was seen live under that lock. So a pass over all rows
//!   that takes each lock finds every link to a slot that was dead before ([`super::repair`]).
//! - A slot that is not linked has empty rows: a sweep empties them under their lock, and links back are added only to rows whose
//!   owner was seen live under it. Otherwise a sweep would repair the row of a slot in the tail, and make links to that.
//! - A slot's level is a function of the slot, so a reused slot reuses its rows.
//! - Rows of level 0 may be in files, where a faulty device may change them. Then a cell names a slot that has rows, but perhaps no
//!   linked or live one.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::arena::Arena;
use super::bitmap::LiveBits;
use super::segments::{Segments, Usage};
use super::slots::Unused;
use super::spill::{IndexFiles, Part};
use crate::model::Slot;

/// Higher levels would have less than one slot in any shard. Keeps the rows of a slot few.
const LEVEL_MAX: usize = 15;
const LOCK_COUNT: usize = 1024;
const LEVEL_SEED: u64 = 0x5175_6976_6572_0001;

#[derive(Debug)]
pub(super) struct Graph {
    /// Neighbors per level above 0: the paper's M. Level 0 has twice as many.
    pub(super) m: usize,
    /// The lock of a slot's row here is that of its rows on all levels.
    level_0: Arena<AtomicU32>,
    /// One more than the largest slot that has rows.
    bound: AtomicU32,
    /// Per slot: one more than the number of its first row in `upper`; zero for slots of level 0.
    upper_at: Arena<AtomicU32>,
    /// Rows of level 1, 2, ... of one slot follow each other.
    upper: Arena<AtomicU32>,
    upper_len: AtomicU32,
    /// Level + 1 in the upper half, slot in the lower; zero while the graph is empty.
    entry: AtomicU64,
    entry_lock: Mutex<()>,
}

/// The entry point of searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) slot: Slot,
    pub(super) level: usize,
}

impl Graph {
    /// # Panics
    /// If `m` is 0: such an index has no graph.
    pub(super) fn new(m: usize, files: Option<&IndexFiles>) -> Graph {
        assert_ne!(m, 0);
        Graph {
            m,
            level_0: Arena::new(2 * m).with(Segments::shared(LOCK_COUNT, files, Part::Links)),
            bound: AtomicU32::new(0),
            upper_at: Arena::new(1),
            upper: Arena::new(m),
            upper_len: AtomicU32::new(0),
            entry: AtomicU64::new(0),
            entry_lock: Mutex::new(()),
        }
    }

    /// Creates the empty rows of `slot`. Called by one thread at a time, before any other knows the slot.
    pub(super) fn grow_to(&self, slot: Slot) {
        self.level_0.grow_to(slot.0);
        self.upper_at.grow_to(slot.0);
        self.bound.fetch_max(slot.0 + 1, Ordering::Release);
        let level = self.level(slot);
        let at = &self.upper_at.grown(slot.0)[0];
        if level > 0 && at.load(Ordering::Acquire) == 0 {
            let first = self.upper_len.fetch_add(level as u32, Ordering::Relaxed);
            self.upper.grow_to(first + level as u32 - 1);
            at.store(first + 1, Ordering::Release);
        }
    }

    pub(super) fn usage(&self) -> Usage {
        self.level_0.usage() + self.upper_at.usage() + self.upper.usage()
    }

    /// Where the rows of level 0 are.
    #[inline]
    pub(super) fn segments(&self) -> &Segments {
        self.level_0.segments()
    }

    /// Gives back the memory of rows on level 0, which are empty.
    pub(super) fn release(&self, unused: &Unused) {
        self.level_0.release(unused);
    }

    /// The highest level of `slot`: geometric with factor 1/m as in the paper, drawn from a hash of the slot.
    pub(super) fn level(&self, slot: Slot) -> usize {
        let mut hash = (u64::from(slot.0) ^ LEVEL_SEED).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        hash ^= hash >> 31;
        let uniform = ((hash >> 11) as f64 + 1.0) / (1u64 << 53) as f64;
        let level = -uniform.ln() / (self.m.max(2) as f64).ln();
        (level as usize).min(LEVEL_MAX)
    }

    /// Most neighbors of a row on `level`.
    #[inline]
    pub(super) fn degree_max(&self, level: usize) -> usize {
        if level == 0 { 2 * self.m } else { self.m }
    }

    /// The cells of `slot` on `level`.
    #[inline]
    pub(super) fn row(&self, slot: Slot, level: usize) -> &[AtomicU32] {
        let row = match level {
            0 => self.level_0.row(slot.0).filter(|row| !self.segments().has_files() || self.is_in_bound(row)),
            _ => self
                .upper_at
                .row(slot.0)
                .and_then(|at| at[0].load(Ordering::Acquire).checked_sub(1))
                .filter(|_| level <= self.level(slot))
                .and_then(|first| self.upper.row(first + level as u32 - 1)),
        };
        row.unwrap_or(&[])
    }

    #[inline(never)]
    fn is_in_bound(&self, row: &[AtomicU32]) -> bool {
        // The bound is read last: it grows before a link names the slot.
        row.iter().map(|cell| cell.load(Ordering::Acquire)).max() <= Some(self.bound.load(Ordering::Acquire))
    }

    /// The neighbors of `slot` on `level` as they are now.
    #[inline]
    pub(super) fn neighbors(&self, slot: Slot, level: usize) -> impl Iterator<Item = Slot> + '_ {
        self.row(slot, level).iter().filter_map(|cell| cell.load(Ordering::Acquire).checked_sub(1).map(Slot))
    }

    /// Prefetches the level 0 row of `slot`.
    #[inline]
    pub(super) fn prefetch(&self, slot: Slot) {
        self.level_0.prefetch(slot.0, 2 * self.m * size_of::<AtomicU32>());
    }

    /// Locks the row of `slot` on `level` for writing.
    pub(super) fn edit<'a>(&'a self, slot: Slot, level: usize, live: &'a LiveBits) -> RowEdit<'a> {
        RowEdit { lock: self.segments().lock(slot.0), row: self.row(slot, level), live }
    }

    /// Fills a row of a graph that is being loaded. Neighbors beyond the row's length are dropped.
    pub(super) fn restore(&self, slot: Slot, level: usize, neighbors: &[Slot]) {
        let _lock = self.segments().lock(slot.0);
        for (cell, neighbor) in self.row(slot, level).iter().zip(neighbors.iter().filter(|other| **other != slot)) {
            cell.store(neighbor.0 + 1, Ordering::Release);
        }
    }

    /// Empties every row of `slot`.
    pub(super) fn clear(&self, slot: Slot) {
        let _lock = self.segments().lock(slot.0);
        for level in 0..=self.level(slot) {
            for cell in self.row(slot, level) {
                cell.store(0, Ordering::Release);
            }
        }
    }

    pub(super) fn entry(&self) -> Option<Entry> {
        let packed = self.entry.load(Ordering::Acquire);
        let level = (packed >> 32).checked_sub(1)?;
        Some(Entry { slot: Slot(packed as u32), level: level as usize })
    }

    /// Replaces the entry point by what `choose` returns for the current one. One caller at a time.
    pub(super) fn move_entry(&self, choose: impl FnOnce(Option<Entry>) -> Option<Entry>) {
        let _lock = self.entry_lock.lock();
        let packed = choose(self.entry()).map_or(0, |entry| (entry.level as u64 + 1) << 32 | u64::from(entry.slot.0));
        self.entry.store(packed, Ordering::Release);
    }
}

/// A row locked for writing.
pub(super) struct RowEdit<'a> {
    #[expect(dead_code, reason = "held, not read")]
    lock: MutexGuard<'a, ()>,
    row: &'a [AtomicU32],
    live: &'a LiveBits,
}

impl RowEdit<'_> {
    pub(super) fn neighbors(&self) -> impl Iterator<Item = Slot> + '_ {
        self.row.iter().filter_map(|cell| cell.load(Ordering::Relaxed).checked_sub(1).map(Slot))
    }

    /// Adds `target`, unless it is there already or dead. Returns false if the row is full.
    pub(super) fn push(&self, target: Slot) -> bool {
        if self.neighbors().any(|neighbor| neighbor == target) || !self.live.contains(target) {
            return true;
        }
        match self.row.iter().find(|cell| cell.load(Ordering::Relaxed) == 0) {
            Some(empty) => {
                empty.store(target.0 + 1, Ordering::Release);
                true
            }
            None => false,
        }
    }

    /// Removes the neighbors for which `is_dropped`.
    pub(super) fn drop_where(&self, is_dropped: impl Fn(Slot) -> bool) {
        for cell in self.row {
            if cell.load(Ordering::Relaxed).checked_sub(1).is_some_and(|slot| is_dropped(Slot(slot))) {
                cell.store(0, Ordering::Release);
            }
        }
    }

    /// Replaces the neighbors by `targets`. Retained neighbors stay in their cells; new ones must be live.
    pub(super) fn replace(&self, targets: &[Slot]) {
        let mut neighbors = Vec::with_capacity(self.row.len());
        neighbors.extend(self.neighbors());
        let mut added = targets.iter().filter(|target| !has(&neighbors, **target) && self.live.contains(**target));
        for cell in self.row {
            let is_kept = cell.load(Ordering::Relaxed).checked_sub(1).is_some_and(|slot| has(targets, Slot(slot)));
            if !is_kept {
                cell.store(added.next().map_or(0, |slot| slot.0 + 1), Ordering::Release);
            }
        }
    }
}

/// Compares all, without a branch, which the compiler does in wide registers.
#[inline]
fn has(slots: &[Slot], slot: Slot) -> bool {
    slots.iter().fold(false, |has, other| has | (*other == slot))
}
