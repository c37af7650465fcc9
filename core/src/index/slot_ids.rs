//! The id and the version at each slot, in two words for a number, and three for other ids.
//!
//! Invariants:
//! - One thread writes. Numbers and UUIDs are read without a lock.
//! - The entry of a text is a pointer and a length, and owns one count of that `Arc<str>`. Such an entry is written and overwritten
//!   only under the write lock, and read only under the read lock.

use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use uuid::Uuid;

use super::arena::Arena;
use super::segments::Usage;
use super::slots::Unused;
use crate::model::ids::TextId;
use crate::model::{PointId, PointVersion, Slot};

const KIND_BITS: u32 = 2;
const KIND_MASK: u64 = (1 << KIND_BITS) - 1;
const NUM: u64 = 0;
const UUID: u64 = 1;
const TEXT: u64 = 2;

#[derive(Debug)]
pub(super) struct SlotIds {
    /// Per slot: the last word of the id, then the version with the id's kind in the lowest bits.
    entries: Arena<AtomicU64>,
    /// The first word of ids that are no numbers.
    first_words: Arena<AtomicU64>,
    /// What the texts take in the heap.
    text_bytes: AtomicUsize,
    /// No slot from this one on ever had a text.
    texts_end: RwLock<u32>,
}

/// The three words of an entry.
#[derive(Clone, Copy)]
struct Entry([u64; 3]);

impl Entry {
    fn kind(self) -> u64 {
        self.0[2] & KIND_MASK
    }

    /// What `Arc::into_raw` has returned for its text, if it has one.
    fn text(self) -> Option<*const str> {
        let Entry([address, len, _]) = self;
        let bytes = ptr::slice_from_raw_parts(ptr::with_exposed_provenance::<u8>(address as usize), len as usize);
        (self.kind() == TEXT).then_some(bytes as *const str)
    }
}

impl SlotIds {
    pub(super) fn new() -> SlotIds {
        let (entries, first_words) = (Arena::new(2), Arena::new(1));
        SlotIds { entries, first_words, text_bytes: AtomicUsize::new(0), texts_end: RwLock::new(0) }
    }

    pub(super) fn grow_to(&self, slot: Slot) {
        self.entries.reserve(slot.0);
    }

    #[inline]
    fn read(&self, slot: Slot, cells: &[AtomicU64]) -> Entry {
        let last = cells[1].load(Ordering::Acquire);
        let first = self.first_words.row(slot.0).filter(|_| last & KIND_MASK != NUM);
        Entry([first.map_or(0, |word| word[0].load(Ordering::Relaxed)), cells[0].load(Ordering::Relaxed), last])
    }

    /// Replaces the entry of a slot. For the writer only.
    pub(super) fn put(&self, slot: Slot, id: PointId, version: PointVersion) {
        self.entries.grow_to(slot.0);
        let cells = self.entries.grown(slot.0);
        let (high, low, kind) = match id {
            PointId::Num(num) => (0, num, NUM),
            PointId::Uuid(uuid) => (uuid.as_u64_pair().0, uuid.as_u64_pair().1, UUID),
            PointId::Text(TextId(text)) => {
                let len = text.len() as u64;
                self.text_bytes.fetch_add(heap_bytes(&text), Ordering::Relaxed);
                (Arc::into_raw(text).expose_provenance() as u64, len, TEXT)
            }
        };
        let mut lock = (kind == TEXT || self.read(slot, cells).kind() == TEXT).then(|| self.texts_end.write());
        let old = lock.as_mut().and_then(|end| {
            **end = (**end).max(slot.0 + 1);
            self.read(slot, cells).text()
        });
        if kind != NUM {
            self.first_words.grow_to(slot.0);
            self.first_words.grown(slot.0)[0].store(high, Ordering::Relaxed);
        }
        cells[0].store(low, Ordering::Relaxed);
        cells[1].store(version << KIND_BITS | kind, Ordering::Release);
        drop(lock);
        // SAFETY: the entry owned this count. It was read and overwritten under the write lock, so nobody else has the pointer.
        if let Some(text) = old.map(|text| unsafe { Arc::from_raw(text) }) {
            self.text_bytes.fetch_sub(heap_bytes(&text), Ordering::Relaxed);
        }
    }

    /// Gives back the memory of these slots, whose entries may be of any number afterwards. For the writer only.
    pub(super) fn release(&self, unused: &Unused) {
        self.drop_texts(unused.first());
        self.entries.release(unused);
        self.first_words.release(unused);
    }

    fn drop_texts(&self, first: Slot) {
        let end = *self.texts_end.read();
        (first.0..end).for_each(|slot| self.put(Slot(slot), PointId::Num(0), 0));
        *self.texts_end.write() = end.min(first.0);
    }

    pub(super) fn usage(&self) -> Usage {
        self.entries.usage() + self.first_words.usage() + Usage::in_heap(self.text_bytes.load(Ordering::Relaxed))
    }

    /// `None`: there is no room for this slot.
    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<(PointId, PointVersion)> {
        let cells = self.entries.row(slot.0)?;
        let mut entry = self.read(slot, cells);
        let lock = (entry.kind() == TEXT).then(|| self.texts_end.read());
        if lock.is_some() {
            entry = self.read(slot, cells);
        }
        let Entry([high, low, last]) = entry;
        let id = match entry.text() {
            // SAFETY: the entry was read under the read lock, which is still held: so it is whole, and its count keeps the text.
            Some(text) => PointId::Text(TextId(unsafe {
                Arc::increment_strong_count(text);
                Arc::from_raw(text)
            })),
            None if entry.kind() == UUID => PointId::Uuid(Uuid::from_u64_pair(high, low)),
            None => PointId::Num(low),
        };
        Some((id, last >> KIND_BITS))
    }
}

impl Drop for SlotIds {
    fn drop(&mut self) {
        self.drop_texts(Slot(0));
    }
}

/// With the two counts of its `Arc` and the allocator's own word.
fn heap_bytes(text: &str) -> usize {
    (text.len() + 3 * size_of::<usize>()).next_multiple_of(16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_slots(count: u32) -> SlotIds {
        let ids = SlotIds::new();
        (0..count).for_each(|slot| ids.grow_to(Slot(slot)));
        ids
    }

    #[test]
    fn a_text_is_shared_and_freed_when_it_is_replaced_or_the_table_is_dropped() {
        let (ids, text) = (with_slots(3), Arc::<str>::from("docs/intro.md#3"));
        let id = || PointId::Text(TextId(Arc::clone(&text)));
        (0..3).for_each(|slot| ids.put(Slot(slot), id(), 7));
        assert_eq!(ids.get(Slot(1)), Some((id(), 7)));
        assert_eq!(Arc::strong_count(&text), 4);
        ids.put(Slot(0), PointId::Num(1), 8);
        ids.put(Slot(1), PointId::from_text("other").unwrap(), 8);
        assert_eq!((ids.get(Slot(0)), Arc::strong_count(&text)), (Some((PointId::Num(1), 8)), 2));
        drop(ids);
        assert_eq!(Arc::strong_count(&text), 1);
    }

    #[test]
    fn a_text_that_is_replaced_while_it_is_read_comes_whole() {
        let (ids, rounds) = (with_slots(1), if cfg!(miri) { 100 } else { 200_000 });
        let of = |version: u64| match version % 3 {
            0 => PointId::Num(version),
            _ => PointId::from_text(&"x".repeat(version as usize % 50 + 1)).unwrap(),
        };
        std::thread::scope(|scope| {
            scope.spawn(|| (0..rounds).for_each(|version| ids.put(Slot(0), of(version), version)));
            for (id, version) in (0..rounds).filter_map(|_| ids.get(Slot(0))) {
                assert!(id.as_text().is_none() || id == of(version), "{id} at version {version}");
            }
        });
    }
}
