//! Plain numbers with one owner, in memory or in files: what field indexes and texts of ids are made of.
//!
//! Every access is checked: against the bounds, and in files against [checksums](super::checksums).

use std::sync::Arc;

use bytemuck::Pod;

use super::arena::{Arena, Cell, prefetch};
use super::segments::{Segments, Usage};
use super::spill::{IndexFiles, MOVED_BYTES_MIN, Part};

/// So many bytes stay in memory, also of an array on disk: a process has a limited number of mappings.
const IN_MEMORY_BYTES: usize = 256 << 10;

/// Where arrays are kept. The default: in memory, whatever happens.
#[derive(Clone, Debug, Default)]
pub struct Placement(Option<Arc<Files>>);

#[derive(Debug)]
struct Files {
    files: IndexFiles,
    part: Part,
    is_on_disk: bool,
}

impl Placement {
    /// Of a field index: in files from the start if it `is_on_disk`, else once the memory runs out.
    pub fn of_field(files: &IndexFiles, is_on_disk: bool) -> Placement {
        Placement(Some(Arc::new(Files { files: files.clone(), part: Part::Fields, is_on_disk })))
    }

    pub(crate) fn of_ids(files: Option<&IndexFiles>) -> Placement {
        Placement(files.map(|files| Arc::new(Files { files: files.clone(), part: Part::Ids, is_on_disk: false })))
    }

    /// Whether the settings keep it in files.
    #[inline]
    pub fn is_on_disk(&self) -> bool {
        self.0.as_ref().is_some_and(|of| of.is_on_disk)
    }

    /// Returns false if the memory has no room for this many more bytes.
    fn try_take(&self, bytes: usize) -> bool {
        let spill = self.0.as_deref().filter(|of| !of.is_on_disk).and_then(|of| of.files.spill.as_ref());
        spill.is_none_or(|spill| spill.try_take(bytes))
    }

    /// Returns whether the index must not allocate about `bytes` more outside of its arrays, because the memory is exhausted.
    pub fn forbids_growth(&self, bytes: usize) -> bool {
        self.0.as_deref().and_then(|of| of.files.spill.as_ref()).is_some_and(|spill| spill.forbids_growth(bytes))
    }

    /// For an arena with one writer.
    pub(crate) fn segments(&self) -> Segments {
        let of = self.0.as_deref();
        Segments::shared(1, of.map(|of| &of.files), of.map_or(Part::Fields, |of| of.part))
    }
}

/// Rows of `width` items, which are zeros or stale until they are written. Items of several rows are adjacent within a segment of the
/// arena (`Array::add_rows`).
#[derive(Debug)]
pub struct Array<T: Cell> {
    /// Made with the first row: a server may have thousands of arrays without any.
    arena: Option<Box<Arena<T>>>,
    placement: Placement,
    width: usize,
    /// No row from this one on is in use.
    end: u32,
}

impl<T: Cell + Pod> Array<T> {
    pub fn new(width: usize, placement: &Placement) -> Array<T> {
        Array { arena: None, placement: placement.clone(), width, end: 0 }
    }

    /// Returns an array without rows, to which these are going to be copied. It is in files if the memory has no room for a copy, because
    /// that is made faster than rows could be spilled.
    pub(super) fn alike(&self) -> Array<T> {
        let bytes = u64::from(self.end) * (self.width * size_of::<T>()) as u64;
        let lacks_room = |of: &&Files| {
            bytes >= MOVED_BYTES_MIN && of.files.spill.as_ref().is_some_and(|spill| !spill.can_spare(bytes))
        };
        let in_files =
            |of: &Files| Placement(Some(Arc::new(Files { files: of.files.clone(), part: of.part, is_on_disk: true })));
        Array::new(
            self.width,
            self.placement.0.as_deref().filter(lacks_room).map(in_files).as_ref().unwrap_or(&self.placement),
        )
    }

    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    pub(super) fn width(&self) -> usize {
        self.width
    }

    /// One more than the last row in use.
    pub fn end(&self) -> u32 {
        self.end
    }

    /// The rows that so many items take.
    pub(super) fn rows_of(&self, len: usize) -> usize {
        len.div_ceil(self.width)
    }

    /// `len` items from the start of a row on. None unless they are adjacent.
    #[inline]
    pub fn items(&self, row: u32, len: usize) -> &[T] {
        let Some(arena) = self.arena.as_ref().filter(|_| row < self.end) else { return &[] };
        let Some(at) = arena.adjacent_ptr(row, len) else { return &[] };
        arena.segments().verify(at.cast(), len * size_of::<T>());
        // SAFETY: initialised items of one allocation, which any bytes are values of. Only `edit` and `truncate` change them.
        unsafe { std::slice::from_raw_parts(at, len) }
    }

    /// Where the item is that is so many after the start of a row: its row, and its place in that.
    pub(super) fn locate(&self, row: u32, nth: usize) -> (u32, usize) {
        (row + (nth / self.width) as u32, nth % self.width)
    }

    /// Before all rows are read: lets the device read those in files in large parts, if the page cache seems to lack them.
    pub fn read_ahead(&self) {
        self.arena.iter().for_each(|arena| arena.segments().read_all_ahead());
    }

    /// Asks the CPU to load the start of a row into its cache.
    #[inline]
    pub fn prefetch(&self, row: u32) {
        if let Some(at) = self.arena.as_ref().and_then(|arena| arena.adjacent_ptr(row, 1)) {
            prefetch(at.cast(), 1);
        }
    }

    /// The first item of a row.
    #[inline]
    pub fn get(&self, row: u32) -> Option<T> {
        self.items(row, 1).first().copied()
    }

    pub fn set(&mut self, row: u32, item: T) {
        self.edit(row, 1, |items| items[0] = item);
    }

    /// Changes `len` items from the start of a row on. The array grows to them.
    ///
    /// # Panics
    /// Unless they are adjacent.
    pub fn edit(&mut self, row: u32, len: usize, change: impl FnOnce(&mut [T])) {
        self.grow(row as usize + self.rows_of(len.max(1)));
        let arena = self.arena();
        let at = arena.adjacent_ptr(row, len).expect("items that are changed together are in one segment");
        // SAFETY: as in `items`; `&mut self` excludes readers, and `write` a move to a file.
        let write = || change(unsafe { std::slice::from_raw_parts_mut(at, len) });
        arena.segments().write(at.cast(), len * size_of::<T>(), write);
    }

    /// Appends whole rows.
    pub fn extend(&mut self, mut items: &[T]) {
        debug_assert!(items.len().is_multiple_of(self.width));
        while !items.is_empty() {
            let (end, width) = (self.end, self.width);
            let room = (self.arena().segment_end(end) - end as usize) * width;
            let (adjacent, rest) = items.split_at(items.len().min(room));
            self.edit(end, adjacent.len(), |rows| rows.copy_from_slice(adjacent));
            items = rest;
        }
    }

    /// Adds so many adjacent rows after those in use, and returns the first.
    pub(super) fn add_rows(&mut self, count: usize) -> u32 {
        let (end, bytes) = (self.end, count * self.width * size_of::<T>());
        // No row can be spilled while these are being written.
        if bytes > IN_MEMORY_BYTES && !self.placement.try_take(bytes) {
            self.arena().segments().keep_on_disk();
        }
        let first = self.arena().room_from(end, count);
        self.grow(first + count);
        first as u32
    }

    fn grow(&mut self, end: usize) {
        if end <= self.end as usize {
            return;
        }
        self.end = u32::try_from(end).expect("an array of an index has fewer than 2^32 rows");
        let (is_large, last) = (end * self.width * size_of::<T>() > IN_MEMORY_BYTES, self.end - 1);
        if is_large && self.placement.is_on_disk() {
            self.arena().segments().keep_on_disk();
        }
        self.arena().grow_to(last);
    }

    fn arena(&mut self) -> &Arena<T> {
        self.arena.get_or_insert_with(|| Box::new(Arena::packed(self.width).with(self.placement.segments())))
    }

    /// Gives back the memory of the rows from `end` on.
    pub fn truncate(&mut self, end: u32) {
        if end < self.end {
            self.end = end;
            // SAFETY: `&mut self` excludes readers and writers.
            unsafe { self.arena().release_from(end) };
        }
    }

    pub fn usage(&self) -> Usage {
        self.arena.as_ref().map(|arena| arena.usage() + Usage::in_heap(size_of::<Arena<T>>())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pager::Spill;
    use crate::pager::checksums::tests::meets_damage;

    #[test]
    fn an_array_on_disk_gives_its_files_back_and_grows_into_new_ones() {
        const ROWS: u32 = 1 << 20;
        let folder = tempfile::tempdir().unwrap();
        let files = IndexFiles { folder: folder.path().to_owned(), spill: None };
        let mut array = Array::<u64>::new(1, &Placement::of_field(&files, true));
        (0..ROWS).step_by(64).for_each(|row| array.set(row, 1));
        let full = array.usage().file_bytes;
        array.truncate(1_000);
        assert!(full > 7 << 20 && array.usage().file_bytes < 1 << 20, "{:?} of {full}", array.usage());
        (1_024..ROWS).step_by(64).for_each(|row| array.set(row, 2));
        assert!(array.usage().file_bytes > 7 << 20 && array.usage().memory_bytes < 1 << 20, "{:?}", array.usage());
        assert!((0..ROWS).step_by(64).all(|row| array.get(row) == Some(if row < 1_000 { 1 } else { 2 })));
    }

    #[test]
    fn many_rows_that_do_not_fit_into_memory_are_written_to_a_file() {
        const ROWS: usize = 1 << 20;
        let folder = tempfile::tempdir().unwrap();
        for (room, is_in_file) in [(100 << 20, false), (4 << 20, true)] {
            let spill = Some(Arc::new(Spill::new(Box::new(move || room), 0)));
            let files = IndexFiles { folder: folder.path().to_owned(), spill };
            let mut array = Array::<u64>::new(1, &Placement::of_field(&files, false));
            let first = array.add_rows(ROWS);
            array.edit(first, ROWS, |items| items.fill(7));
            assert_eq!(array.usage().memory_bytes < 1 << 20, is_in_file, "{:?}", array.usage());
            assert_eq!(array.items(first, ROWS).iter().sum::<u64>(), 7 * ROWS as u64);
        }
    }

    #[test]
    fn an_item_that_the_device_has_changed_is_neither_read_nor_covered_up_by_a_write_beside_it() {
        const ROWS: u32 = 200_000;
        let folder = tempfile::tempdir().unwrap();
        let files = IndexFiles { folder: folder.path().to_owned(), spill: None };
        let mut array = Array::<u64>::new(1, &Placement::of_field(&files, true));
        (0..ROWS).for_each(|row| array.set(row, row.into()));
        for row in [32_770, ROWS - 2] {
            let at = array.arena().grown_ptr(row);
            // SAFETY: an item to which there is no reference.
            let flip = || unsafe { *at ^= 1 << 40 };
            flip();
            assert!(meets_damage(|| array.get(row)) && meets_damage(|| array.items(row - 2, 3).len()));
            assert!(meets_damage(|| array.set(row + 1, 0)));
            assert_eq!(array.get(row - 100), Some(u64::from(row) - 100));
            flip();
        }
        assert!((0..ROWS).all(|row| array.get(row) == Some(row.into())));
    }
}
