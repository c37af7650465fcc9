//! The id and the version at each slot, in two words for a number, three for a UUID, and a list of bytes more for a text.
//!
//! Invariants:
//! - One thread writes. Numbers and UUIDs are read without a lock.
//! - The entry of a text is written and overwritten only under the write lock of `texts`, and read only under its read lock.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use quiver_model::ids::TextId;
use quiver_model::{PointId, PointVersion, Slot};
use uuid::Uuid;

use super::table::Unused;
use crate::pager::{Arena, Fill, IndexFiles, Placement, Ragged, Usage};

const KIND_BITS: u32 = 2;
const KIND_MASK: u64 = (1 << KIND_BITS) - 1;
const NUM: u64 = 0;
const UUID: u64 = 1;
const TEXT: u64 = 2;

#[derive(Debug)]
pub(super) struct SlotIds {
    /// Per slot: the last word of the id, then the version with the id's kind in the lowest bits.
    entries: Arena<AtomicU64>,
    /// The first word of UUIDs.
    first_words: Arena<AtomicU64>,
    /// By slot.
    texts: RwLock<Ragged<u8>>,
}

impl SlotIds {
    /// With `files`, they move there when the memory runs out.
    pub(super) fn new(files: Option<&IndexFiles>) -> SlotIds {
        let placement = Placement::of_ids(files);
        let [entries, first_words] = [2, 1].map(|width| Arena::new(width).with(placement.segments()));
        SlotIds { entries, first_words, texts: RwLock::new(Ragged::new(8, &placement)) }
    }

    pub(super) fn grow_to(&self, slot: Slot) {
        self.entries.reserve(slot.0);
    }

    /// Replaces the entry of a slot. For the writer only.
    pub(super) fn put(&self, slot: Slot, id: &PointId, version: PointVersion) {
        let (last_word, kind) = match id {
            PointId::Num(num) => (*num, NUM),
            PointId::Uuid(uuid) => {
                write(&self.first_words, slot, [uuid.as_u64_pair().0]);
                (uuid.as_u64_pair().1, UUID)
            }
            PointId::Text(_) => (0, TEXT),
        };
        let had_text =
            read(&self.entries, slot).is_some_and(|cells| cells[1].load(Ordering::Relaxed) & KIND_MASK == TEXT);
        let mut texts = (kind == TEXT || had_text).then(|| self.texts.write());
        texts.iter_mut().for_each(|texts| texts.set(slot.0, id.as_text().unwrap_or_default().as_bytes()));
        write(&self.entries, slot, [last_word, version << KIND_BITS | kind]);
    }

    /// Gives back the memory of these slots, whose entries may be of any number afterwards. For the writer only.
    pub(super) fn release(&self, unused: &Unused) {
        let end = self.texts.read().bound();
        (unused.first().0..end).for_each(|slot| self.put(Slot(slot), &PointId::Num(0), 0));
        self.texts.write().truncate(unused.first().0);
        // The lock is released in between.
        while self.texts.write().compact() {}
        self.entries.release(unused);
        self.first_words.release(unused);
    }

    pub(super) fn text_fill(&self) -> Fill {
        self.texts.read().fill()
    }

    pub(super) fn usage(&self) -> Usage {
        self.entries.usage() + self.first_words.usage() + self.texts.read().usage()
    }

    /// `None`: there is no room for this slot.
    #[inline]
    pub(super) fn get(&self, slot: Slot) -> Option<(PointId, PointVersion)> {
        let cells = read(&self.entries, slot)?;
        let mut last = cells[1].load(Ordering::Acquire);
        let texts = (last & KIND_MASK == TEXT).then(|| self.texts.read());
        if texts.is_some() {
            last = cells[1].load(Ordering::Acquire);
        }
        let word = cells[0].load(Ordering::Relaxed);
        let id = match (last & KIND_MASK, texts) {
            (TEXT, Some(texts)) => {
                PointId::Text(TextId::from_stored(String::from_utf8_lossy(texts.get(slot.0)).into()))
            }
            (UUID, _) => {
                let first = read(&self.first_words, slot).map_or(0, |first| first[0].load(Ordering::Relaxed));
                PointId::Uuid(Uuid::from_u64_pair(first, word))
            }
            _ => PointId::Num(word),
        };
        Some((id, last >> KIND_BITS))
    }

    #[inline]
    pub(super) fn prefetch(&self, slot: Slot) {
        if !self.entries.segments().has_files() {
            self.entries.prefetch(slot.0, 1);
        }
    }
}

#[inline]
fn read(arena: &Arena<AtomicU64>, slot: Slot) -> Option<&[AtomicU64]> {
    arena.row(slot.0).inspect(|cells| arena.segments().verify(cells.as_ptr().cast(), size_of_val(*cells)))
}

/// Who reads the last word sees the others, too.
fn write<const WIDTH: usize>(arena: &Arena<AtomicU64>, slot: Slot, words: [u64; WIDTH]) {
    arena.grow_to(slot.0);
    let cells = arena.grown(slot.0);
    let store = || cells.iter().zip(words).for_each(|(cell, word)| cell.store(word, Ordering::Release));
    arena.segments().write(cells.as_ptr().cast(), size_of_val(cells), store);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::pager::{Part, Spill, meets_damage};
    use crate::slots::table::Slots;

    fn id_of(number: u64) -> PointId {
        match number % 3 {
            0 => PointId::Num(number),
            1 => PointId::Uuid(Uuid::from_u64_pair(number, !number)),
            _ => PointId::from_text(&format!("{}{number}", "x".repeat(number as usize % 50 + 1))).unwrap(),
        }
    }

    #[test]
    fn a_text_that_is_replaced_while_it_is_read_comes_whole() {
        let (ids, rounds) = (SlotIds::new(None), if cfg!(miri) { 100 } else { 200_000 });
        ids.grow_to(Slot(0));
        std::thread::scope(|scope| {
            scope.spawn(|| (0..rounds).for_each(|version| ids.put(Slot(0), &id_of(version), version)));
            for (id, version) in (0..rounds).filter_map(|_| ids.get(Slot(0))) {
                assert!(id.as_text().is_none() || id == id_of(version), "{id} at version {version}");
            }
        });
    }

    #[test]
    fn the_memory_of_texts_is_given_back() {
        let slots = Slots::new();
        let all: Vec<Slot> = (0..300_000).map(|n| slots.allocate(id_of(n * 3 + 2), n).unwrap()).collect();
        let full = slots.id_usage().memory_bytes;
        all[30_000..].iter().for_each(|slot| _ = slots.retire(*slot));
        slots.release_unused().unwrap();
        assert!(slots.id_usage().memory_bytes < full / 4, "{:?} of {full}", slots.id_usage());
        assert!((0..30_000).all(|n| slots.get(all[n as usize]) == Some((id_of(n * 3 + 2), n))));
    }

    #[test]
    fn damage_in_a_file_is_noticed_and_a_write_beside_a_read_is_not_taken_for_it() {
        const COUNT: u32 = 300_000;
        let (folder, spill) = (tempfile::tempdir().unwrap(), Arc::new(Spill::new(Box::new(|| -1), 0)));
        let ids = SlotIds::new(Some(&IndexFiles { folder: folder.path().into(), spill: Some(Arc::clone(&spill)) }));
        let (uuid, slot) = (id_of(1), Slot(COUNT - 2));
        (0..COUNT).for_each(|slot| ids.put(Slot(slot), &uuid, 7));
        spill.make_room();
        std::thread::scope(|scope| {
            scope.spawn(|| (0..100_000).for_each(|version| ids.put(Slot(COUNT - 1), &id_of(version), version)));
            assert!((0..100_000).all(|_| ids.get(slot) == Some((uuid.clone(), 7))));
        });
        for cell in ids.entries.grown(slot.0).iter().chain(ids.first_words.grown(slot.0)) {
            cell.fetch_xor(1 << 9, Ordering::Relaxed);
            assert!(meets_damage(|| ids.get(slot)));
            cell.fetch_xor(1 << 9, Ordering::Relaxed);
        }
    }

    #[test]
    fn none_is_lost_that_is_written_while_they_move_to_files() {
        const COUNT: u64 = 600_000;
        let (folder, spill) = (tempfile::tempdir().unwrap(), Arc::new(Spill::new(Box::new(|| -1), 0)));
        let slots =
            Slots::with_files(Some(&IndexFiles { folder: folder.path().into(), spill: Some(Arc::clone(&spill)) }));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| (0..COUNT).for_each(|n| _ = slots.allocate(id_of(n), n)));
            while !writer.is_finished() {
                spill.make_room();
            }
        });
        spill.make_room();
        assert!(spill.moved_bytes(Part::Ids) > 0 && slots.id_usage().memory_bytes < 5 << 20, "{:?}", slots.id_usage());
        assert!((0..COUNT).all(|n| slots.get(Slot(n as u32)) == Some((id_of(n), n))));
    }
}
