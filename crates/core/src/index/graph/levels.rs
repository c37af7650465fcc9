//! The links of the HNSW graph (Malkov and Yashunin, arXiv 1603.09320).
//!
//! A row holds the neighbors of one slot on one level, `2 m` on level 0 and `m` above. A cell is the slot plus one, or
//! zero if it is empty ([`super::link_rows`]); empty cells may be anywhere. Writers of a row take its lock; readers take none.
//!
//! The first cell of level 0 is the slot's link in the *cycle* ([`crate::index::dense::hnsw`]). Searches follow it like any other link,
//! but only [`RowEdit::set_next`] changes it.
//!
//! Why readers need no lock: each cell is in an atomic, and each of its values names a slot that was linked when it was
//! written. So a reader that sees a mixture of an old and a new row sees valid neighbors only. Rewrites leave retained
//! neighbors in their cells, so no reader misses one. A slot that was read from a cell stays valid while the reader
//! holds its pin ([`quiver_paging::slots::table`]). Cells are written with release and read with acquire order, so a reader of a cell
//! also sees the vector and the rows of the slot in it.
//!
//! Invariants:
//! - Any other link is written under its row's lock after its target was seen live under that lock. So a pass over all rows
//!   that takes each lock finds every link to a slot that was dead before ([`crate::index::dense::repair`]).
//! - A swept slot keeps its rows for the searches that are still at it. They are emptied when the slot gets its next vector.
//! - A slot's level is a function of the slot, so a reused slot reuses its rows.
//! - Rows of level 0 may be in files, where a faulty device may change them. Then a cell names a slot that has rows, but perhaps no
//!   linked or live one.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::MutexGuard;
use quiver_model::Slot;
use quiver_paging::pager::{Arena, IndexFiles, Segments, Usage};
use quiver_paging::slots::{LiveBits, Unused};

use super::link_rows::{LinkRows, Row};
use super::outposts::Outposts;

/// Higher levels would have less than one slot in any shard. Keeps the rows of a slot few.
const LEVEL_MAX: usize = 15;
const LEVEL_SEED: u64 = 0x5175_6976_6572_0001;

#[derive(Debug)]
pub(in crate::index) struct Graph {
    /// Neighbors per level above 0: the paper's M. Level 0 has twice as many.
    pub(in crate::index) m: usize,
    /// The lock of a slot's row here is that of its rows on all levels.
    level_0: LinkRows,
    /// One more than the largest slot that has rows.
    bound: AtomicU32,
    /// Per slot: one more than the number of its first row in `upper`; zero for slots of level 0.
    upper_at: Arena<AtomicU32>,
    /// Rows of level 1, 2, ... of one slot follow each other.
    upper: Arena<AtomicU64>,
    upper_len: AtomicU32,
    /// Level + 1 in the upper half, slot in the lower; zero while the graph is empty.
    entry: AtomicU64,
    pub(in crate::index) outposts: Outposts,
}

/// The entry point of searches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::index) struct Entry {
    pub(in crate::index) slot: Slot,
    pub(in crate::index) level: usize,
}

impl Graph {
    /// # Panics
    /// If `m` is 0: such an index has no graph.
    pub(in crate::index) fn new(m: usize, files: Option<&IndexFiles>) -> Graph {
        assert_ne!(m, 0);
        Graph {
            m,
            level_0: LinkRows::new(2 * m, files),
            bound: AtomicU32::new(0),
            upper_at: Arena::new(1),
            upper: Arena::new(Row::wide_words(m)),
            upper_len: AtomicU32::new(0),
            entry: AtomicU64::new(0),
            outposts: Outposts::default(),
        }
    }

    /// Lets links name the slots below `end`. Called as [`Graph::grow_to`].
    pub(in crate::index) fn widen_for(&self, end: u32) {
        self.level_0.widen_for(end, self.bound.load(Ordering::Acquire));
    }

    /// Creates the empty rows of `slot`. Called by one thread at a time, before any other knows the slot.
    pub(in crate::index) fn grow_to(&self, slot: Slot) {
        self.widen_for(slot.0 + 1);
        self.level_0.grow_to(slot);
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

    pub(in crate::index) fn usage(&self) -> Usage {
        self.level_0.usage() + self.upper_at.usage() + self.upper.usage()
    }

    /// Where the rows of level 0 are.
    #[inline]
    pub(in crate::index) fn segments(&self) -> &Segments {
        self.level_0.segments()
    }

    /// Gives back the memory of rows on level 0.
    pub(in crate::index) fn release(&self, unused: &Unused) {
        self.level_0.release(unused);
    }

    /// The highest level of `slot`: geometric with factor 1/m as in the paper, drawn from a hash of the slot.
    pub(in crate::index) fn level(&self, slot: Slot) -> usize {
        let mut hash = (u64::from(slot.0) ^ LEVEL_SEED).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        hash ^= hash >> 31;
        let uniform = ((hash >> 11) as f64 + 1.0) / (1u64 << 53) as f64;
        // Most slots need no logarithm. The margin is far larger than its rounding error.
        if uniform * self.m.max(2) as f64 > 1.001 {
            return 0;
        }
        let level = -uniform.ln() / (self.m.max(2) as f64).ln();
        (level as usize).min(LEVEL_MAX)
    }

    /// Most neighbors of a row on `level`.
    #[inline]
    pub(in crate::index) fn degree_max(&self, level: usize) -> usize {
        if level == 0 { 2 * self.m } else { self.m }
    }

    /// Most neighbors of a row on `level` besides the next slot in the cycle.
    #[inline]
    pub(in crate::index) fn chosen_max(&self, level: usize) -> usize {
        self.degree_max(level) - usize::from(level == 0)
    }

    /// The cells of `slot` on `level`.
    #[inline]
    pub(in crate::index) fn row(&self, slot: Slot, level: usize) -> Row<'_> {
        if level == 0 {
            let row = self.level_0.row(slot);
            return if !self.has_files() || self.is_in_bound(row) { row } else { Row::default() };
        }
        let first = self.upper_at.row(slot.0).and_then(|at| at[0].load(Ordering::Acquire).checked_sub(1));
        let row =
            first.filter(|_| level <= self.level(slot)).and_then(|first| self.upper.row(first + level as u32 - 1));
        Row::wide(row.unwrap_or_default())
    }

    /// Whether rows may be in files.
    #[inline]
    pub(in crate::index) fn has_files(&self) -> bool {
        self.level_0.has_files()
    }

    #[inline(never)]
    fn is_in_bound(&self, row: Row<'_>) -> bool {
        let mut largest = 0;
        row.each(|cell| largest = largest.max(cell));
        // The bound is read last: it grows before a link names the slot.
        largest <= self.bound.load(Ordering::Acquire)
    }

    /// The neighbors of `slot` on `level` as they are now.
    #[inline]
    pub(in crate::index) fn neighbors(&self, slot: Slot, level: usize) -> impl Iterator<Item = Slot> + '_ {
        self.row(slot, level).slots()
    }

    /// Prefetches the level 0 row of `slot`.
    #[inline]
    pub(in crate::index) fn prefetch(&self, slot: Slot) {
        self.level_0.prefetch(slot);
    }

    /// Returns whether `slot` has a link to `target` on level 0.
    pub(in crate::index) fn links_to(&self, slot: Slot, target: Slot) -> bool {
        let mut is_there = false;
        self.row(slot, 0).each(|cell| is_there |= cell == target.0 + 1);
        is_there
    }

    /// Returns the slot that follows `slot` in the cycle. That is `slot` itself if it is alone, or not part of the cycle.
    #[inline]
    pub(in crate::index) fn next(&self, slot: Slot) -> Slot {
        let row = self.row(slot, 0);
        if row.len() == 0 { slot } else { row.get(0).checked_sub(1).map_or(slot, Slot) }
    }

    /// Locks the row of `slot` on `level` for writing. A row that a faulty device has changed is emptied first.
    pub(in crate::index) fn edit<'a>(&'a self, slot: Slot, level: usize, live: &'a LiveBits) -> RowEdit<'a> {
        let (lock, mut row) = (self.level_0.lock(slot), self.row(slot, level));
        if level == 0 && row.len() == 0 {
            row = self.level_0.row(slot);
            row.clear();
        }
        let len = row.len().min(self.degree_max(level));
        RowEdit { lock, owner: slot, row, first: usize::from(level == 0).min(len), len, live }
    }

    /// Fills a row of a graph that is being loaded with [`Graph::degree_max`] cells.
    pub(in crate::index) fn restore(&self, slot: Slot, level: usize, cells: &[u32]) {
        let (_lock, row) = (self.level_0.lock(slot), self.row(slot, level));
        row.fill(cells);
    }

    /// Empties every row of `slot`.
    pub(in crate::index) fn clear(&self, slot: Slot) {
        let _lock = self.level_0.lock(slot);
        self.level_0.row(slot).clear();
        (1..=self.level(slot)).for_each(|level| self.row(slot, level).clear());
    }

    pub(in crate::index) fn entry(&self) -> Option<Entry> {
        let packed = self.entry.load(Ordering::Acquire);
        let level = (packed >> 32).checked_sub(1)?;
        Some(Entry { slot: Slot(packed as u32), level: level as usize })
    }

    /// Returns the entry point that the last of the highest of these slots would be.
    pub(in crate::index) fn highest(&self, slots: impl Iterator<Item = Slot>) -> Option<Entry> {
        slots.map(|slot| Entry { slot, level: self.level(slot) }).max_by_key(|entry| entry.level)
    }

    /// Only one thread at a time may call this.
    pub(in crate::index) fn set_entry(&self, entry: Option<Entry>) {
        let packed = entry.map_or(0, |entry| (entry.level as u64 + 1) << 32 | u64::from(entry.slot.0));
        self.entry.store(packed, Ordering::Release);
    }
}

/// A row locked for writing.
pub(in crate::index) struct RowEdit<'a> {
    #[expect(dead_code, reason = "held, not read")]
    lock: MutexGuard<'a, ()>,
    owner: Slot,
    row: Row<'a>,
    /// The first cell that is not reserved for the cycle.
    first: usize,
    /// The cells that may be used.
    len: usize,
    live: &'a LiveBits,
}

impl RowEdit<'_> {
    pub(in crate::index) fn neighbors(&self) -> impl Iterator<Item = Slot> + '_ {
        self.row.slots().take(self.len)
    }

    /// Adds `target`, unless it is there already or dead. Returns false if the row is full.
    pub(in crate::index) fn push(&self, target: Slot) -> bool {
        let (mut is_there, mut at, mut first_empty) = (false, 0, self.len);
        self.row.each(|cell| {
            is_there |= cell == target.0 + 1;
            first_empty = first_empty.min(if cell == 0 && at >= self.first { at } else { usize::MAX });
            at += 1;
        });
        if is_there || !self.live.contains(target) {
            return true;
        }
        if first_empty < self.len {
            self.row.set(first_empty, target.0 + 1);
        }
        first_empty < self.len
    }

    /// Makes `target` the next slot in the cycle, in the place of the previous one. The row must be on level 0.
    pub(in crate::index) fn set_next(&self, target: Slot) {
        if self.first > 0 {
            self.row.set(0, if target == self.owner { 0 } else { target.0 + 1 });
            self.drop_where(|neighbor| neighbor == target);
        }
    }

    /// Removes the neighbors for which `is_dropped`, except for the next slot in the cycle.
    pub(in crate::index) fn drop_where(&self, is_dropped: impl Fn(Slot) -> bool) {
        let mut at = 0;
        self.row.each(|cell| {
            if cell > 0 && is_dropped(Slot(cell - 1)) && at >= self.first {
                self.row.set(at, 0);
            }
            at += 1;
        });
    }

    /// Replaces the link to `old` by one to `new`, if there is such a link besides that of the cycle.
    pub(in crate::index) fn redirect(&self, old: Slot, new: Slot) {
        let Some(at) = (self.first..self.len).find(|at| self.row.get(*at) == old.0 + 1) else { return };
        if self.live.contains(new) && self.neighbors().all(|neighbor| neighbor != new) {
            self.row.set(at, new.0 + 1);
        }
    }

    /// Swaps the link to `target`, if there is one besides that of the cycle, with the one at this position among those.
    pub(in crate::index) fn move_to(&self, target: Slot, position: usize) {
        let (to, cell) = (self.first + position, target.0 + 1);
        if let Some(from) = (self.first..self.len).find(|at| self.row.get(*at) == cell).filter(|_| to < self.len) {
            let displaced = self.row.get(to);
            self.row.set(to, cell);
            self.row.set(from, displaced);
        }
    }

    /// Replaces the neighbors by as many of `targets` as fit beside the next slot in the cycle. Retained neighbors stay in their cells; new
    /// ones must be live.
    pub(in crate::index) fn replace(&self, targets: &[Slot]) {
        // `Slot(u32::MAX)` in empty cells.
        let mut old = Vec::with_capacity(self.row.len());
        self.row.each(|cell| old.push(Slot(cell.wrapping_sub(1))));
        let mut added = targets.iter().filter(|target| !has(&old, **target) && self.live.contains(**target));
        for at in (self.first..self.len).filter(|at| !has(targets, old[*at])) {
            self.row.set(at, added.next().map_or(0, |slot| slot.0 + 1));
        }
    }
}

/// Compares all, without a branch, which the compiler does in wide registers.
#[inline]
fn has(slots: &[Slot], slot: Slot) -> bool {
    slots.iter().fold(false, |has, other| has | (*other == slot))
}
