//! Checkpoints of posting lists, so that a restart does not rebuild them.
//!
//! A file has the posting lists of each window, and which slots are in them. Vectors are not in it: the shard reads
//! them from its storage and puts them back. A vector whose slot the file has is in the lists already, any other goes
//! to the tail, and slots that are not put back are dead.
//!
//! Writing locks a window's sets and lists only briefly. The pin, which all files of a checkpoint share, keeps a slot
//! from changing its identity between the lists and the slot table.
//!
//! Format 1. The header says the length and the CRC-32 of the vector's name. Sized sections: the name; per window
//!  a bit per slot, in the lists or not; the lists as [`Postings`] has them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quiver_model::{Slot, SparseVector};

use super::postings::Postings;
use super::sparse_index::{SparseIndex, WINDOW_WORDS, WindowState};
use crate::index::checkpoint::{CheckpointError, FileKind, Header, Input, Output, array, fingerprint};
use crate::index::search::WINDOW_SLOTS;
use crate::index::slots::{Bitmap, Pin, Slots};

impl SparseIndex {
    /// Writes the posting lists while the index is in use. `pin` is shared by all files of the checkpoint, `stamp` is
    /// its number, `name` is the vector's.
    ///
    /// # Panics
    /// If the pin is not one of this shard's slots.
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64, name: &str) -> io::Result<()> {
        assert!(pin.is_of(self.vectors.slots()));
        let window_count = self.windows.read().len();
        let bound = window_count * WINDOW_SLOTS;
        let header = Header { kind: FileKind::Sparse, identity: fingerprint(name.as_bytes()), bound, stamp, more: 0 };
        let mut out = Output::create(path, &header)?;
        out.sized_section(name.as_bytes())?;
        for window in 0..window_count {
            let live = self.vectors.live();
            let words = window * WINDOW_WORDS..(window + 1) * WINDOW_WORDS;
            // In the same order as in a search: live slots, then the tail, then the lists, which have every slot found
            // so far.
            let listed: Vec<u64> = words.clone().map(|i| live.word(i) & !self.tail.word(i)).collect();
            let postings = self.postings(window).unwrap_or_default();
            // Except slots that were removed since, and are missing if the lists were rebuilt meanwhile.
            let members = words.zip(listed).map(|(i, word)| word & live.word(i)).collect();
            let members = Bitmap::from_words(members, WINDOW_SLOTS);
            let mut bytes: Vec<u8> = members.words().iter().flat_map(|word| word.to_le_bytes()).collect();
            bytes.append(&mut postings.encode(&members));
            out.sized_section(&bytes)?;
        }
        out.finish()
    }

    /// Reads the posting lists of the vector called `name` for the slots of the same checkpoint.
    pub fn load(slots: Arc<Slots>, path: &Path, stamp: u64, name: &str) -> Result<RestoringSparse, CheckpointError> {
        let mut input = Input::open(path)?;
        let header = input.header(FileKind::Sparse, fingerprint(name.as_bytes()), stamp)?;
        let mut bytes = Vec::new();
        input.sized_section(&mut bytes, "name")?;
        if bytes != name.as_bytes() {
            return Err(input.foreign("index"));
        }
        let mut windows = Vec::new();
        let mut members = Vec::new();
        for _ in 0..header.bound.div_ceil(WINDOW_SLOTS) {
            input.sized_section(&mut bytes, "lists")?;
            let window = bytes.split_at_checked(WINDOW_WORDS * 8);
            let window = window.and_then(|(members, lists)| Some((members, Postings::decode(lists)?)));
            let (words, postings) = window.ok_or_else(|| input.damaged("lists"))?;
            members.extend(words.chunks_exact(8).map(|word| u64::from_le_bytes(array(word))));
            windows.push(Arc::new(postings));
        }
        input.check_end()?;
        // Slots beyond the table were allocated after it was written.
        let bound = slots.bound().min(windows.len() * WINDOW_SLOTS);
        let index = SparseIndex::new(slots);
        let window_states = members.chunks(WINDOW_WORDS).map(|words| {
            let listed = words.iter().map(|word| word.count_ones() as usize).sum();
            WindowState { listed, ..WindowState::default() }
        });
        index.work.lock().window_states = window_states.collect();
        *index.windows.write() = windows;
        members.truncate(bound.div_ceil(64));
        let listed = Bitmap::from_words(members, bound);
        Ok(RestoringSparse { index, lost: listed.clone(), listed })
    }
}

/// An index whose posting lists were loaded and whose vectors are being put back. It cannot be searched before
/// [`RestoringSparse::finish`].
#[derive(Debug)]
pub struct RestoringSparse {
    index: SparseIndex,
    /// Slots in the lists.
    listed: Bitmap,
    /// Slots in the lists whose vectors were not put back yet.
    lost: Bitmap,
}

impl RestoringSparse {
    /// Puts back the vector of a slot. If the slot is in the lists, it stays there; otherwise it goes to the tail.
    ///
    /// # Panics
    /// As [`SparseIndex::put`].
    pub fn put(&mut self, slot: Slot, vector: SparseVector) {
        if self.lost.contains(slot) {
            self.lost.clear(slot);
            self.index.vectors.put(slot, vector);
        } else {
            self.index.put(slot, vector);
        }
    }

    /// To be called when every vector that still exists has been put back. The other slots in the lists are dead.
    pub fn finish(self) -> SparseIndex {
        let RestoringSparse { index, listed, lost } = self;
        let mut frequencies = index.frequencies.write();
        let mut work = index.work.lock();
        for (window, postings) in index.windows.read().iter().enumerate() {
            let words = window * WINDOW_WORDS..(window + 1) * WINDOW_WORDS;
            let dead: usize = words.map(|i| lost.word(i).count_ones() as usize).sum();
            let is_kept = |offset: u16| {
                let slot = Slot((window * WINDOW_SLOTS) as u32 + u32::from(offset));
                listed.contains(slot) && !lost.contains(slot)
            };
            let is_whole = dead == 0 && (window + 1) * WINDOW_SLOTS <= listed.bound();
            for (index, offsets) in postings.lists() {
                let kept = || offsets.iter().filter(|offset| is_kept(**offset)).count();
                let count = if is_whole { offsets.len() } else { kept() } as u32;
                if count > 0 {
                    *frequencies.entry(index).or_default() += count;
                }
            }
            if let Some(state) = work.window_states.get_mut(window) {
                state.dead += dead;
            }
            work.queue_if_stale(window);
        }
        drop((frequencies, work));
        index
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use quiver_model::PointId;

    use super::*;
    use crate::index::sparse::sparse_index::tests::{Fixture, Rng, sparse};
    use crate::index::tests::{check_damage_is_found, check_golden};

    /// Slot table and lists, written into a fresh folder.
    fn write(fixture: &Fixture) -> (tempfile::TempDir, PathBuf, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let (slots, lists) = (folder.path().join("slots"), folder.path().join("sparse"));
        let pin = fixture.slots.pin();
        fixture.index.write_checkpoint(&pin, &lists, 5, "name").unwrap();
        fixture.slots.write_checkpoint(&pin, &slots, 5).unwrap();
        (folder, slots, lists)
    }

    /// Loads as a shard does when it is opened; `keeps` says which points its storage still has.
    fn load(fixture: &Fixture, files: &(tempfile::TempDir, PathBuf, PathBuf), keeps: impl Fn(Slot) -> bool) -> Fixture {
        let slots = Arc::new(Slots::load(None, &files.1, 5).unwrap());
        let mut restoring = SparseIndex::load(Arc::clone(&slots), &files.2, 5, "name").unwrap();
        let mut live = std::collections::BTreeMap::new();
        for slot in slots.live().iter() {
            match fixture.live.get(&slot).filter(|_| keeps(slot)) {
                Some(vector) => {
                    restoring.put(slot, vector.clone());
                    live.insert(slot, vector.clone());
                }
                None => assert!(slots.retire(slot)),
            }
        }
        let index = restoring.finish();
        slots.finish_loading();
        Fixture { slots, index, live }
    }

    fn check(fixture: &Fixture, rng: &mut Rng) {
        for k in [1, 10, usize::MAX] {
            (0..6).for_each(|_| fixture.check(&rng.vector(40, true), k, None));
        }
        let indices: Vec<u32> = (0..400).collect();
        let having =
            |index: &u32| fixture.live.values().filter(|vector| vector.indices().contains(index)).count() as u64;
        let counts = fixture.index.counts(&fixture.slots.pin(), &indices, None, &crate::index::Stop::new()).unwrap();
        assert_eq!(counts.having, indices.iter().map(having).collect::<Vec<_>>());
    }

    #[test]
    fn loaded_lists_answer_as_the_written_ones_and_can_be_changed() {
        let mut rng = Rng(7);
        let mut fixture = Fixture::new();
        let count = WINDOW_SLOTS + 500;
        for n in 0..count {
            let vector = rng.vector(20, true);
            let slot = fixture.put(&vector);
            if rng.below(6) == 0 {
                fixture.remove(slot);
            }
            if n == count - 200 {
                while fixture.index.work(1) > 0 {}
            }
        }
        let files = write(&fixture);
        let mut whole = load(&fixture, &files, |_| true);
        assert_eq!(
            (whole.index.live_len(), whole.index.tail_len()),
            (fixture.index.live_len(), fixture.index.tail_len())
        );
        assert!(whole.index.tail_len() <= 200);
        check(&whole, &mut rng);
        for lost in [100, 3] {
            let some = load(&fixture, &files, |slot| slot.0 % lost != 0);
            check(&some, &mut rng);
            while some.index.work(1) > 0 {}
            check(&some, &mut rng);
        }
        for _ in 0..3_000 {
            let vector = rng.vector(20, true);
            whole.put(&vector);
            let slot = *whole.live.keys().nth(rng.below(whole.live.len() as u64) as usize).unwrap();
            whole.remove(slot);
            whole.index.work(1);
        }
        check(&whole, &mut rng);
    }

    #[test]
    fn checkpoints_may_be_written_while_vectors_come_and_go() {
        let mut rng = Rng(9);
        let mut fixture = Fixture::new();
        (0..3_000).for_each(|_| _ = fixture.put(&rng.vector(10, true)));
        while fixture.index.work(1) > 0 {}
        for round in 0..8 {
            let Fixture { slots, index, live } = &mut fixture;
            let files = std::thread::scope(|scope| {
                let (slots, index) = (&*slots, &*index);
                scope.spawn(move || {
                    for n in 0..2_000 {
                        let slot = slots.allocate(PointId::Num(n), 2).unwrap();
                        index.put(slot, sparse(&[(n as u32 % 50, 1.0)]));
                        if n % 64 == 0 {
                            index.work(1);
                        }
                        assert!(index.remove(slot) && slots.retire(slot));
                    }
                });
                let folder = tempfile::tempdir().unwrap();
                let (table, lists) = (folder.path().join("slots"), folder.path().join("sparse"));
                let pin = slots.pin();
                index.write_checkpoint(&pin, &lists, 5, "name").unwrap();
                slots.write_checkpoint(&pin, &table, 5).unwrap();
                (folder, table, lists)
            });
            // The vectors of the other thread are gone; the others must be found.
            let stays: Vec<Slot> = live.keys().copied().collect();
            let loaded = load(&fixture, &files, |slot| stays.contains(&slot));
            assert_eq!(loaded.live.len(), 3_000, "round {round}");
            check(&loaded, &mut rng);
        }
    }

    #[test]
    fn any_damage_is_found_and_other_files_are_refused() {
        let mut fixture = Fixture::new();
        let mut rng = Rng(11);
        (0..6).for_each(|_| _ = fixture.put(&rng.vector(5, true)));
        while fixture.index.work(1) > 0 {}
        let (_folder, _, path) = write(&fixture);
        let load = |stamp, name: &str| SparseIndex::load(Arc::clone(&fixture.slots), &path, stamp, name).map(|_| ());
        assert!(matches!(load(6, "name"), Err(CheckpointError::Foreign { what: "checkpoint", .. })));
        assert!(matches!(load(5, "mane"), Err(CheckpointError::Foreign { what: "index", .. })));
        check_damage_is_found(&path, || load(5, "name"));
    }

    /// The bytes of format 1, except most of the window's set. If they change, the format version must change, too.
    #[test]
    fn the_formats_bytes_are_golden() {
        let mut fixture = Fixture::new();
        fixture.put(&sparse(&[(7, 1.5), (300, -2.0)]));
        fixture.put(&sparse(&[(7, 0.5)]));
        while fixture.index.work(1) > 0 {}
        let (_folder, _, path) = write(&fixture);
        let bytes = fs::read(&path).unwrap();
        let (head, lists) = bytes.split_at(bytes.len() - 4 - (8 + 2 * 8 + 3 * 6));
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let set = head.len() - WINDOW_WORDS * 8;
        check_golden("sparse/golden_sparse.txt", &format!("{}..{}\n", hex(&head[..set + 8]), hex(lists)));
    }
}
