//! A ragged array: lists of any length by number, without an allocation for each, in memory or in files.
//!
//! Lists follow each other in a heap. One that outgrows its place is added at the end, and leaves garbage. When there is much of it,
//! all lists are moved to a new heap, a few with each change, so that no change takes long.

use std::ops::Range;

use bytemuck::{Pod, Zeroable};
use roaring::RoaringBitmap;

use super::arena::{Cell, prefetch};
use super::array::{Array, Placement};
use super::segments::Usage;

/// Less garbage is not worth a new heap.
const GARBAGE_ROWS_MIN: usize = 512;
/// Changes begin a compaction when one row in so many is garbage; [`Ragged::compact`] does earlier.
const GARBAGE_ONE_IN: (usize, usize) = (3, 8);
/// During a compaction so many rows are moved for each that changes. Two heaps take memory for a short time then.
const MOVED_PER_CHANGED: usize = 8;
/// By a call of [`Ragged::compact`]: some milliseconds.
const MOVED_ROWS_MAX: usize = 1 << 16;

#[derive(Debug)]
pub struct Ragged<T: Cell> {
    /// By number.
    spans: Array<Span>,
    heap: Heap<T>,
    /// During a compaction: the heap that still has the lists from this number on.
    old: Option<(Heap<T>, u32)>,
    /// Numbers that [`Ragged::remove`] has freed.
    pub free: RoaringBitmap,
}

/// How many rows the largest array of an index has, of at most 2^32.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill {
    /// Without garbage.
    pub used_rows: u64,
    /// With garbage.
    pub all_rows: u64,
}

impl Fill {
    #[inline]
    pub fn max(self, other: Fill) -> Fill {
        Fill { used_rows: self.used_rows.max(other.used_rows), all_rows: self.all_rows.max(other.all_rows) }
    }
}

#[derive(Debug)]
struct Heap<T: Cell> {
    items: Array<T>,
    garbage_rows: usize,
}

/// Where a list is.
#[derive(Clone, Copy, Debug, Default, Pod, Zeroable)]
#[repr(C)]
struct Span {
    row: u32,
    len: u32,
}

// SAFETY: numbers.
unsafe impl Cell for Span {}

impl<T: Cell + Pod> Heap<T> {
    /// The rows of a list: up to an eighth more than it needs, so that it seldom moves as it grows.
    fn rows_of(&self, len: usize) -> usize {
        let rows = self.items.rows_of(len);
        rows.next_multiple_of((rows.next_power_of_two() / 16).max(1))
    }

    fn push(&mut self, list: &[T]) -> Span {
        if list.is_empty() {
            return Span::default();
        }
        let row = self.items.add_rows(self.rows_of(list.len()));
        self.items.edit(row, list.len(), |items| items.copy_from_slice(list));
        Span { row, len: u32::try_from(list.len()).expect("a list is no longer than a request") }
    }

    /// Does for the heap what [`Ragged::extend`] does, with a single write.
    fn push_all(&mut self, lens: &[u32], mut items: &[T]) -> Option<Vec<Span>> {
        (lens.iter().map(|len| *len as usize).sum::<usize>() == items.len()).then_some(())?;
        let (mut spans, mut padded, width) = (Vec::with_capacity(lens.len()), Vec::new(), self.items.width());
        for len in lens {
            let (list, rest) = items.split_at(*len as usize);
            let start = padded.len();
            padded.extend_from_slice(list);
            padded.resize(start + self.rows_of(list.len()) * width, T::zeroed());
            spans.push(Span { row: (start / width) as u32, len: *len });
            items = rest;
        }
        if !padded.is_empty() {
            let first = self.items.add_rows(padded.len() / width);
            self.items.edit(first, padded.len(), |items| items.copy_from_slice(&padded));
            spans.iter_mut().for_each(|span| span.row = if span.len == 0 { 0 } else { first + span.row });
        }
        Some(spans)
    }

    #[inline]
    fn list(&self, span: Span) -> &[T] {
        self.items.items(span.row, span.len as usize)
    }
}

impl<T: Cell + Pod> Ragged<T> {
    /// Lists take multiples of `width` items, of which there may be 2^32.
    pub fn new(width: usize, placement: &Placement) -> Ragged<T> {
        let heap = Heap { items: Array::new(width, placement), garbage_rows: 0 };
        Ragged { spans: Array::new(1, placement), heap, old: None, free: RoaringBitmap::new() }
    }

    pub fn placement(&self) -> &Placement {
        self.spans.placement()
    }

    /// All lists from this number on are empty.
    pub fn bound(&self) -> u32 {
        self.spans.end()
    }

    #[inline]
    pub fn get(&self, number: u32) -> &[T] {
        self.spans.get(number).map_or(&[], |span| self.heap_of(number).list(span))
    }

    /// Returns the lists with these numbers. Reading one misses the CPU's caches for its position and then for its items, so each of these
    /// is prefetched for a batch of lists.
    pub fn get_each(&self, numbers: impl IntoIterator<Item = u32>) -> impl Iterator<Item = &[T]> {
        const BATCH: usize = 32;
        let mut numbers = numbers.into_iter().fuse().inspect(|number| self.spans.prefetch(*number));
        let next_batch = move || {
            let (mut batch, mut lists) = ([0; BATCH], [&[][..]; BATCH]);
            let len = batch.iter_mut().zip(&mut numbers).map(|(kept, number)| *kept = number).count();
            for (list, number) in lists.iter_mut().zip(&batch[..len]) {
                *list = self.get(*number);
                prefetch(list.as_ptr().cast(), 1);
            }
            (len > 0).then(|| lists.into_iter().take(len))
        };
        std::iter::from_fn(next_batch).flatten()
    }

    /// One item of a list. In a file the others are not verified for it.
    pub fn item(&self, number: u32, nth: usize) -> Option<T> {
        let (span, items) =
            (self.spans.get(number).filter(|span| nth < span.len as usize)?, &self.heap_of(number).items);
        let (row, place) = items.locate(span.row, nth);
        items.items(row, place + 1).last().copied()
    }

    #[inline]
    fn heap_of(&self, number: u32) -> &Heap<T> {
        self.old.as_ref().filter(|(_, first)| number >= *first).map_or(&self.heap, |(old, _)| old)
    }

    /// Adds a list with the lowest free number. Not to be mixed with numbers that the caller chooses.
    pub fn add(&mut self, list: &[T]) -> u32 {
        let number = self.free.min().unwrap_or(self.bound());
        self.free.remove(number);
        self.spans.set(number, Span::default());
        self.set(number, list);
        number
    }

    /// Appends lists of these lengths, whose `items` follow each other. Returns `None` if the lengths do not add up.
    pub(crate) fn extend(&mut self, lens: &[u32], items: &[T]) -> Option<()> {
        self.heap.push_all(lens, items).map(|spans| self.spans.extend(&spans))
    }

    /// Removes a list that was added.
    pub fn remove(&mut self, number: u32) {
        self.set(number, &[]);
        self.free.insert(number);
    }

    pub fn set(&mut self, number: u32, list: &[T]) {
        self.splice(number, 0..self.spans.get(number).map_or(0, |span| span.len as usize), list);
    }

    /// Replaces a part of a list.
    pub fn splice(&mut self, number: u32, part: Range<usize>, items: &[T]) {
        let span = self.spans.get(number).unwrap_or_default();
        let heap = self.old.as_mut().filter(|(_, first)| number >= *first).map_or(&mut self.heap, |(old, _)| old);
        let len = span.len as usize;
        let new_len = len - part.len() + items.len();
        let (rows, new_rows) = (heap.rows_of(len), heap.rows_of(new_len));
        if rows != new_rows {
            let list = heap.list(span);
            let span = heap.push(&[&list[..part.start], items, &list[part.end..]].concat());
            heap.garbage_rows += rows;
            self.spans.set(number, span);
            self.collect_garbage(GARBAGE_ONE_IN.0, MOVED_PER_CHANGED * rows.max(new_rows));
        } else if part.start < len.max(new_len) {
            let (row, place) = heap.items.locate(span.row, part.start);
            heap.items.edit(row, place + len.max(new_len) - part.start, |from_row| {
                let rest = &mut from_row[place..];
                rest.copy_within(part.len()..len - part.start, items.len());
                rest[..items.len()].copy_from_slice(items);
            });
            self.spans.set(number, Span { len: new_len as u32, ..span });
        }
    }

    /// Gives back some of what removed lists have left. Returns whether there is more.
    pub fn compact(&mut self) -> bool {
        self.collect_garbage(GARBAGE_ONE_IN.1, MOVED_ROWS_MAX);
        self.old.is_some()
    }

    /// Moves about so many rows, if a compaction is under way, or one row in `one_in` is garbage.
    fn collect_garbage(&mut self, one_in: usize, mut rows: usize) {
        // A compaction reads the spans of empty lists, too.
        let all_rows = self.heap.items.end().max(self.bound()) as usize;
        if self.old.is_none() && self.heap.garbage_rows >= GARBAGE_ROWS_MIN.max(all_rows / one_in) {
            let new = Heap { items: self.heap.items.alike(), garbage_rows: 0 };
            self.old = Some((std::mem::replace(&mut self.heap, new), 0));
        }
        let Some((old, number)) = &mut self.old else { return };
        while let Some(span) = self.spans.get(*number) {
            if rows == 0 {
                return;
            }
            if span.len > 0 {
                self.spans.set(*number, self.heap.push(old.list(span)));
            }
            rows = rows.saturating_sub(old.rows_of(span.len as usize).max(1));
            *number += 1;
        }
        self.old = None;
        self.trim();
    }

    /// Drops the free numbers at the end.
    fn trim(&mut self) {
        let end =
            (0..self.bound()).rev().take_while(|number| self.free.contains(*number)).last().unwrap_or(self.bound());
        self.free.remove_range(end..);
        self.spans.truncate(end);
    }

    /// Notes that all lists from this number on are empty.
    pub fn truncate(&mut self, end: u32) {
        self.spans.truncate(end);
    }

    pub fn fill(&self) -> Fill {
        let (new, old) = (&self.heap, self.old.as_ref().map(|(old, _)| old));
        let used = |heap: &Heap<T>| u64::from(heap.items.end()).saturating_sub(heap.garbage_rows as u64);
        // Lists that were moved still count in the old heap.
        let of = |heap: &Heap<T>| Fill { used_rows: used(heap), all_rows: heap.items.end().into() };
        old.map_or(of(new), |old| of(old).max(of(new)))
    }

    pub fn usage(&self) -> Usage {
        let old = self.old.iter().map(|(old, _)| old.items.usage()).sum();
        self.spans.usage() + self.heap.items.usage() + old + Usage::of_set(&self.free)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::pager::spill::{IndexFiles, Spill};

    #[test]
    fn a_compaction_writes_to_files_if_the_memory_has_no_room_for_a_second_heap() {
        for (room, is_in_files) in [(1 << 20, true), (1 << 30, false)] {
            let (folder, spill) = (tempfile::tempdir().unwrap(), Arc::new(Spill::new(Box::new(move || room), 0)));
            spill.make_room();
            let files = IndexFiles { folder: folder.path().to_owned(), spill: Some(spill) };
            let mut lists = Ragged::<u32>::new(1, &Placement::of_field(&files, false));
            (0..2_000).for_each(|number| _ = lists.add(&[number; 1_000]));
            (0..500).for_each(|number| lists.remove(number));
            while lists.compact() {}
            assert_eq!(lists.usage().file_bytes > 0, is_in_files);
            assert!((500..2_000).all(|number| lists.get(number) == [number; 1_000]));
        }
    }

    #[test]
    fn it_agrees_with_a_map_of_vectors_in_memory_and_on_disk() {
        let folder = tempfile::tempdir().unwrap();
        let files = IndexFiles { folder: folder.path().to_owned(), spill: None };
        for (width, is_on_disk) in [(1, false), (8, true)] {
            let mut lists = Ragged::<u32>::new(width, &Placement::of_field(&files, is_on_disk));
            let (mut map, mut random) = (BTreeMap::<u32, Vec<u32>>::new(), fastrand::Rng::with_seed(1));
            let mut compacting_count = 0;
            for round in 0..40_000 {
                let len_max = if round % 100 == 0 { 20_000 } else { 20 };
                let items: Vec<u32> = (0..random.usize(..len_max)).map(|_| random.u32(..)).collect();
                let number = random.u32(..3_000);
                let has_room = map.len() < 2_000;
                match map.get_mut(&number) {
                    None if has_room => assert_eq!(map.insert(lists.add(&items), items), None),
                    None => {}
                    Some(_) if random.u8(..8) == 0 => {
                        lists.remove(number);
                        map.remove(&number);
                    }
                    Some(list) => {
                        let start = random.usize(..=list.len());
                        let part = start..random.usize(start..=list.len());
                        lists.splice(number, part.clone(), &items);
                        list.splice(part, items);
                    }
                }
                compacting_count += usize::from(lists.old.is_some());
                let other = random.u32(..3_000);
                let (want, nth) = (map.get(&other).map_or(&[][..], Vec::as_slice), random.usize(..30));
                assert_eq!((lists.get(other), lists.item(other, nth)), (want, want.get(nth).copied()));
            }
            assert!(compacting_count > 100, "{compacting_count}");
            assert!(map.iter().all(|(number, list)| lists.get(*number) == list));
            for count in [0, 1, 32, 33, map.len()] {
                assert!(lists.get_each(map.keys().copied().take(count)).eq(map.values().take(count)));
            }
            assert_eq!(lists.usage().file_bytes > 0, is_on_disk);
        }
    }

    #[test]
    fn the_memory_of_removed_lists_is_given_back() {
        let mut lists = Ragged::<u8>::new(8, &Placement::default());
        (0..200_000_u32).for_each(|number| _ = lists.add(&[number as u8; 64]));
        let full = lists.usage().memory_bytes;
        (20_000..200_000).for_each(|number| lists.remove(number));
        while lists.compact() {}
        assert!(lists.usage().memory_bytes < full / 5, "{:?} of {full}", lists.usage());
        assert!((0..20_000).all(|number| lists.get(number) == [number as u8; 64]));
        assert_eq!(lists.add(&[]), 20_000);
    }

    #[test]
    fn a_damaged_span_leads_to_no_other_memory() {
        let mut lists = Ragged::<u32>::new(1, &Placement::default());
        lists.add(&[1, 2, 3]);
        for span in [Span { row: 0, len: u32::MAX }, Span { row: u32::MAX, len: 1 }, Span { row: 2, len: 1 << 20 }] {
            lists.spans.set(0, span);
            assert_eq!(lists.get(0), [] as [u32; 0]);
        }
    }
}
