//! Rows of links, packed into words: three cells of 21 bits while a shard has fewer than two million slots, two of 32 bits beyond.
//!
//! A cell is a slot plus one, or zero. It lies in one atomic word, so it is read whole without a lock.
//!
//! Invariant: a row is wide if its slot is below `wide_end`, else narrow. It is copied under its narrow lock, before any slot exists that
//! a narrow cell cannot name.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use parking_lot::MutexGuard;
use quiver_model::Slot;
use quiver_paging::pager::{Arena, IndexFiles, Part, Segments, Usage, prefetch};
use quiver_paging::slots::Unused;

pub(super) const NARROW_BITS: u32 = 21;
/// Narrow cells name the slots below this.
const NARROW_END: u32 = (1 << NARROW_BITS) - 1;
const LOCK_COUNT: usize = 1024;

/// The cells of one slot on one level.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::index) struct Row<'a> {
    words: &'a [AtomicU64],
    is_wide: bool,
}

impl<'a> Row<'a> {
    #[inline]
    pub(super) fn wide(words: &'a [AtomicU64]) -> Row<'a> {
        Row { words, is_wide: true }
    }

    /// Words for so many wide cells.
    pub(super) fn wide_words(len: usize) -> usize {
        len.div_ceil(2)
    }

    /// Its cells, which may be up to two more than were asked for.
    #[inline]
    pub(super) fn len(self) -> usize {
        self.words.len() * if self.is_wide { 2 } else { 3 }
    }

    #[inline]
    pub(super) fn is_wide(self) -> bool {
        self.is_wide
    }

    /// The cells of each word, if the row is wide.
    #[inline(always)]
    pub(super) fn wide_cells(self) -> impl Iterator<Item = [u32; 2]> {
        self.words.iter().map(|word| word.load(Ordering::Acquire)).map(|word| [word as u32, (word >> u32::BITS) as u32])
    }

    /// The same if it is not.
    #[inline(always)]
    pub(super) fn narrow_cells(self) -> impl Iterator<Item = [u32; 3]> {
        let cell = |word: u64, nth: u32| (word >> (nth * NARROW_BITS)) as u32 & ((1 << NARROW_BITS) - 1);
        let words = self.words.iter().map(|word| word.load(Ordering::Acquire));
        words.map(move |word| [cell(word, 0), cell(word, 1), cell(word, 2)])
    }

    /// Passes all cells to `take`, in their order.
    #[inline(always)]
    pub(in crate::index) fn each(self, take: impl FnMut(u32)) {
        if self.is_wide {
            self.wide_cells().flatten().for_each(take)
        } else {
            self.narrow_cells().flatten().for_each(take)
        }
    }

    /// Parts of at most 33 cells.
    #[inline]
    pub(in crate::index) fn parts(self) -> impl Iterator<Item = Row<'a>> {
        self.words.chunks(if self.is_wide { 16 } else { 11 }).map(move |words| Row { words, ..self })
    }

    #[inline]
    pub(super) fn get(self, at: usize) -> u32 {
        let (word, shift, mask) = self.place(at);
        (word.load(Ordering::Acquire) >> shift & mask) as u32
    }

    /// For the holder of the row's lock.
    #[inline]
    pub(super) fn set(self, at: usize, cell: u32) {
        let (word, shift, mask) = self.place(at);
        debug_assert!(u64::from(cell) <= mask);
        word.store(word.load(Ordering::Relaxed) & !(mask << shift) | u64::from(cell) << shift, Ordering::Release);
    }

    /// Empties all cells, without touching a page that has none. The caller holds the row's lock.
    pub(super) fn clear(self) {
        let used = self.words.iter().filter(|word| word.load(Ordering::Relaxed) != 0);
        used.for_each(|word| word.store(0, Ordering::Release));
    }

    /// Replaces the first cells, and empties the rest of their words. The caller holds the row's lock.
    pub(super) fn fill(self, cells: &[u32]) {
        if self.is_wide { self.fill_words::<2, { u32::BITS }>(cells) } else { self.fill_words::<3, NARROW_BITS>(cells) }
    }

    /// With constants, the loop over the cells of a word is unrolled.
    fn fill_words<const CELLS: usize, const BITS: u32>(self, cells: &[u32]) {
        let pack = |cells: &[u32]| cells.iter().rev().fold(0, |word, cell| word << BITS | u64::from(*cell));
        let (whole, rest) = cells.as_chunks::<CELLS>();
        self.words.iter().zip(whole).for_each(|(word, cells)| word.store(pack(cells), Ordering::Release));
        if let Some(word) = self.words.get(whole.len()).filter(|_| !rest.is_empty()) {
            word.store(pack(rest), Ordering::Release);
        }
    }

    #[inline]
    fn place(self, at: usize) -> (&'a AtomicU64, u32, u64) {
        let (word, nth, bits) = if self.is_wide { (at / 2, at % 2, u32::BITS) } else { (at / 3, at % 3, NARROW_BITS) };
        (&self.words[word], nth as u32 * bits, (1 << bits) - 1)
    }

    /// The slots of the cells that are not empty.
    #[inline]
    pub(super) fn slots(self) -> impl Iterator<Item = Slot> + 'a {
        (0..self.len()).filter_map(move |at| self.get(at).checked_sub(1).map(Slot))
    }
}

/// The rows of level 0, by slot. They may be in files.
#[derive(Debug)]
pub(super) struct LinkRows {
    len: usize,
    narrow: Arena<AtomicU64>,
    wide: OnceLock<Box<Arena<AtomicU64>>>,
    wide_end: AtomicU32,
}

impl LinkRows {
    /// Of `len` cells each.
    pub(super) fn new(len: usize, files: Option<&IndexFiles>) -> LinkRows {
        let narrow = Arena::packed(len.div_ceil(3)).with(Segments::shared(LOCK_COUNT, files, Part::Links));
        LinkRows { len, narrow, wide: OnceLock::new(), wide_end: AtomicU32::new(0) }
    }

    /// Lets cells name the slots below `end`, of which those below `bound` have rows. Called by one thread at a time.
    pub(super) fn widen_for(&self, end: u32, bound: u32) {
        if end <= NARROW_END || self.wide.get().is_some() {
            return;
        }
        let wide = Arena::new(Row::wide_words(self.len)).with(self.narrow.segments().alike());
        let wide = self.wide.get_or_init(|| Box::new(wide));
        for slot in 0..bound {
            wide.grow_to(slot);
            let _locks = (self.narrow.segments().lock(slot), wide.segments().lock(slot));
            let (old, new) = (self.row(Slot(slot)), Row::wide(wide.grown(slot)));
            (0..self.len).for_each(|at| new.set(at, old.get(at)));
            self.wide_end.store(slot + 1, Ordering::Release);
        }
        self.wide_end.store(u32::MAX, Ordering::Release);
        // SAFETY: the rows are atomics, and nobody writes them any more. A reader that has just chosen one may find it empty.
        unsafe { self.narrow.release_from(0) };
    }

    #[inline]
    fn arena(&self, slot: Slot) -> (&Arena<AtomicU64>, bool) {
        let wide = if slot.0 < self.wide_end.load(Ordering::Acquire) { self.wide.get() } else { None };
        wide.map_or((&self.narrow, false), |wide| (wide, true))
    }

    /// Creates the empty row of a slot that cells [can name](LinkRows::widen_for).
    pub(super) fn grow_to(&self, slot: Slot) {
        self.arena(slot).0.grow_to(slot.0);
    }

    /// Without cells if the slot has no row.
    #[inline]
    pub(super) fn row(&self, slot: Slot) -> Row<'_> {
        let (arena, is_wide) = self.arena(slot);
        Row { words: arena.row(slot.0).unwrap_or_default(), is_wide }
    }

    /// Excludes other writers of the row, and changes of its place.
    pub(super) fn lock(&self, slot: Slot) -> MutexGuard<'_, ()> {
        loop {
            let (arena, is_wide) = self.arena(slot);
            let lock = arena.segments().lock(slot.0);
            if self.arena(slot).1 == is_wide {
                return lock;
            }
        }
    }

    #[inline]
    pub(super) fn prefetch(&self, slot: Slot) {
        let (arena, is_wide) = self.arena(slot);
        arena.prefetch(slot.0, arena.width() * size_of::<u64>());
        // A narrow row may begin anywhere in a cache line.
        if let Some(last) = arena.row(slot.0).and_then(<[_]>::last).filter(|_| !is_wide) {
            prefetch(std::ptr::from_ref(last).cast(), 1);
        }
    }

    /// Where the rows are.
    #[inline]
    pub(super) fn segments(&self) -> &Segments {
        self.arena(Slot(0)).0.segments()
    }

    /// Whether any of them may be in files.
    #[inline]
    pub(super) fn has_files(&self) -> bool {
        self.narrow.segments().has_files() || self.wide.get().is_some_and(|wide| wide.segments().has_files())
    }

    /// Gives back the memory of rows.
    pub(super) fn release(&self, unused: &Unused) {
        self.arena(Slot(0)).0.release(unused);
    }

    pub(super) fn usage(&self) -> Usage {
        self.narrow.usage() + self.wide.get().map(|wide| wide.usage()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_of_both_widths_keep_their_largest_values_apart() {
        for (is_wide, largest) in [(false, (1 << NARROW_BITS) - 1), (true, u32::MAX)] {
            let words = [const { AtomicU64::new(0) }; 3];
            let (row, mut random) = (Row { words: &words, is_wide }, fastrand::Rng::with_seed(1));
            let mut want = vec![0; row.len()];
            for _ in 0..200 {
                let (at, cell) = (random.usize(..want.len()), [0, 1, largest, largest / 2 + 1][random.usize(..4)]);
                row.set(at, cell);
                want[at] = cell;
                let mut cells = Vec::new();
                row.each(|cell| cells.push(cell));
                assert_eq!(cells, want);
                assert!(row.slots().map(|slot| slot.0 + 1).eq(want.iter().copied().filter(|cell| *cell > 0)));
            }
        }
    }

    #[test]
    fn rows_are_widened_for_the_first_slot_that_a_narrow_cell_cannot_name() {
        let rows = LinkRows::new(4, None);
        rows.grow_to(Slot(0));
        for (end, is_wide) in [((1 << NARROW_BITS) - 1, false), (1 << NARROW_BITS, true)] {
            rows.widen_for(end, 1);
            let row = rows.row(Slot(0));
            row.set(0, end);
            assert_eq!((row.is_wide, row.slots().collect()), (is_wide, vec![Slot(end - 1)]));
        }
    }

    #[test]
    fn no_change_is_lost_while_rows_are_widened() {
        const ROUNDS: u32 = 20;
        const ROWS: u32 = 2_500;
        for _ in 0..20 {
            let rows = LinkRows::new(32, None);
            rows.grow_to(Slot(ROWS - 1));
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    for slot in (0..ROUNDS).flat_map(|_| 0..ROWS).map(Slot) {
                        let (_lock, row) = (rows.lock(slot), rows.row(slot));
                        row.set(31, row.get(31) + 1);
                    }
                });
                while rows.row(Slot(0)).get(31) == 0 {}
                rows.widen_for(NARROW_END + 1, ROWS);
            });
            assert!((0..ROWS).map(|slot| rows.row(Slot(slot))).all(|row| row.is_wide && row.get(31) == ROUNDS));
        }
    }
}
