//! Checkpoints of posting lists, so that a restart does not rebuild them.
//!
//! A file has the posting lists of each window, and which slots are in them. The shard puts back each vector that still
//! exists, from its storage or from a second file. A vector whose slot the first file has is in the lists already, any other goes
//! to the tail, and slots that are not put back are dead.
//!
//! Writing locks a window's sets and lists only briefly. The pin, which all files of a checkpoint share, keeps a slot
//! from changing its identity between the lists and the slot table.
//!
//! The header identifies the vector by the length and the CRC-32 of its name, and states the layout of the lists. A sized
//! section with the name follows, and then one for each window. It has a bit for each slot that is in the lists, and the lists
//! themselves. Older files may also have entries of other slots, which are ignored.
//!
//! Layout 1 is that of [`Postings`]. Of a file with layout 0, only the sets of slots are used, and the lists are built
//! again from the vectors.
//!
//! The second file has a sized section for each window. For each slot up to the last one with a vector, that has the length of its
//! [`Row`] as a `u32`, followed by the row.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quiver_model::{Slot, SparseVector};
use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, fingerprint};
use quiver_paging::slots::{Bitmap, LiveBits, Pin, Slots};

use super::list::{Offsets, WINDOW_WORDS, len_of};
use super::postings::Postings;
use super::row::Row;
use super::sparse_index::{SparseIndex, WindowState, offset_of, slots_of, window_of};
use super::window::{Rows, Window};
use crate::index::search::WINDOW_SLOTS;

/// The layout that is written. It is a part of the file's identity, so a release that does not know it rebuilds these lists
/// but still loads the other indexes.
const LAYOUT: u32 = 1;
/// This takes the place of the layout in the file of rows. It must change if rows are packed differently.
const ROWS_LAYOUT: u32 = 1 << 16;

impl SparseIndex {
    /// Writes the posting lists while the index is in use. `pin` is shared by all files of the checkpoint, `stamp` is
    /// its number, `name` is the vector's.
    ///
    /// # Panics
    /// If the pin is not one of this shard's slots.
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64, name: &str) -> io::Result<()> {
        assert!(pin.is_of(&self.slots));
        let window_count = self.windows.read().len();
        let bound = window_count * WINDOW_SLOTS;
        let header = Header { tag: FileTag::SPARSE, identity: identity(name, LAYOUT), bound, stamp, more: 0 };
        let mut out = Output::create(path, &header)?;
        out.sized_section(name.as_bytes())?;
        for window in 0..window_count {
            let listed = self.members(window, None, &mut Vec::new());
            let lists = self.window(window).unwrap_or_default();
            // Slots that were removed since then are missing from the lists if these were rebuilt in the meantime.
            let listed: Offsets = std::array::from_fn(|i| listed[i] & self.live.word(window * WINDOW_WORDS + i));
            let mut bytes: Vec<u8> = listed.into_iter().flat_map(u64::to_le_bytes).collect();
            lists.postings.encode(&listed, &mut bytes);
            out.sized_section(&bytes)?;
        }
        out.finish()
    }

    /// Writes the file of rows while the index is in use.
    pub(in crate::index) fn save_rows(&self, pin: &Pin<'_>, path: &Path, stamp: u64, name: &str) -> io::Result<()> {
        let bound = self.slots.used_bound();
        let header = Header { tag: FileTag::SPARSE_ROWS, identity: identity(name, ROWS_LAYOUT), bound, stamp, more: 0 };
        let (mut out, mut bytes) = (Output::create(path, &header)?, Vec::new());
        for first in (0..bound).step_by(WINDOW_SLOTS) {
            bytes.clear();
            let mut end = 0;
            for slot in first..bound.min(first + WINDOW_SLOTS) {
                let append = |row: Row<'_>| {
                    bytes.extend((row.bytes().len() as u32).to_le_bytes());
                    bytes.extend_from_slice(row.bytes());
                };
                match self.with_row(pin, Slot(slot as u32), append) {
                    Some(()) => end = bytes.len(),
                    None => bytes.extend(0_u32.to_le_bytes()),
                }
            }
            out.sized_section(&bytes[..end])?;
        }
        out.finish()
    }

    /// Reads the posting lists of the vector called `name` for the slots of the same checkpoint.
    pub fn load(slots: Arc<Slots>, path: &Path, stamp: u64, name: &str) -> Result<RestoringSparse, CheckpointError> {
        match SparseIndex::load_layout(&slots, path, stamp, name, LAYOUT) {
            Err(CheckpointError::Foreign { what: "index", .. }) => {
                SparseIndex::load_layout(&slots, path, stamp, name, 0)
            }
            loaded => loaded,
        }
    }

    fn load_layout(
        slots: &Arc<Slots>,
        path: &Path,
        stamp: u64,
        name: &str,
        layout: u32,
    ) -> Result<RestoringSparse, CheckpointError> {
        let decode = |lists: &[u8]| if layout == LAYOUT { Postings::decode(lists).map(Some) } else { Some(None) };
        let mut input = Input::open(path)?;
        let header = input.header(FileTag::SPARSE, identity(name, layout), stamp)?;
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
            let window = window.and_then(|(members, lists)| Some((members, decode(lists)?)));
            let (words, postings) = window.ok_or_else(|| input.damaged("lists"))?;
            members.extend(words.as_chunks().0.iter().copied().map(u64::from_le_bytes));
            windows.push(postings);
        }
        input.check_end()?;
        // Slots beyond the table were allocated after it was written.
        let bound = slots.bound().min(windows.len() * WINDOW_SLOTS);
        let index = SparseIndex::new(Arc::clone(slots));
        let window_states = members.chunks(WINDOW_WORDS).map(|words| {
            let listed = words.iter().map(|word| word.count_ones() as usize).sum();
            WindowState { listed, ..WindowState::default() }
        });
        index.work.lock().window_states = window_states.collect();
        members.truncate(bound.div_ceil(64));
        let listed = Bitmap::from_words(members, bound);
        Ok(RestoringSparse {
            index,
            windows,
            listed,
            rows: vec![None; bound],
            saved: Vec::new(),
            saved_bound: 0,
            kept: LiveBits::new(),
        })
    }
}

fn identity(name: &str, layout: u32) -> [u32; 3] {
    let [len, checksum, _] = fingerprint(name.as_bytes());
    [len, checksum, layout]
}

/// An index whose posting lists were loaded and whose vectors are being put back. It cannot be searched before
/// [`RestoringSparse::finish`].
#[derive(Debug)]
pub struct RestoringSparse {
    index: SparseIndex,
    /// Slots in the lists.
    listed: Bitmap,
    /// The lists of each window, unless they have to be built.
    windows: Vec<Option<Postings>>,
    /// For each slot in the lists, its row once it was put back.
    rows: Vec<Option<Box<[u8]>>>,
    /// The rows of each window, if their file was read.
    saved: Vec<Rows>,
    /// Saved rows from this slot on belong to slots that were allocated after the slot table was written.
    saved_bound: usize,
    /// The slots in the lists whose saved rows are used.
    kept: LiveBits,
}

/// Decodes the section of a window in the file of rows. It returns `None` if that is corrupted.
fn decode_rows(mut bytes: &[u8]) -> Option<Rows> {
    let mut rows = Rows::with_capacity(bytes.len());
    for offset in 0..WINDOW_SLOTS {
        let Some((len, rest)) = bytes.split_first_chunk() else { break };
        let row;
        (row, bytes) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        rows.push(offset, Some(Row::new(row)).filter(|row| row.is_valid())?);
    }
    bytes.is_empty().then_some(rows)
}

impl RestoringSparse {
    /// Reads the file of rows, after which the index [has](RestoringSparse::has) the slots in it.
    pub(in crate::index) fn load_rows(&mut self, path: &Path, stamp: u64, name: &str) -> Result<(), CheckpointError> {
        let (mut input, mut bytes, mut saved) = (Input::open(path)?, Vec::new(), Vec::new());
        let bound = input.header(FileTag::SPARSE_ROWS, identity(name, ROWS_LAYOUT), stamp)?.bound;
        for _ in 0..bound.div_ceil(WINDOW_SLOTS) {
            input.sized_section(&mut bytes, "rows")?;
            saved.push(decode_rows(&bytes).ok_or_else(|| input.damaged("rows"))?);
        }
        input.check_end()?;
        (self.saved, self.saved_bound) = (saved, self.index.slots.bound());
        Ok(())
    }

    fn saved_row(&self, slot: Slot) -> Option<Row<'_>> {
        self.saved.get(window_of(slot)).filter(|_| slot.index() < self.saved_bound)?.get(offset_of(slot))
    }

    /// Returns whether the checkpoint has the vector of a slot.
    pub(in crate::index) fn has(&self, slot: Slot) -> bool {
        self.saved_row(slot).is_some()
    }

    /// Puts back the vector that the checkpoint has for a slot.
    pub(in crate::index) fn keep(&self, slot: Slot) {
        if self.listed.contains(slot) {
            self.kept.grow_to(slot);
            self.kept.set(slot);
        } else if let Some(row) = self.saved_row(slot) {
            self.index.put(slot, row.to_vector());
        }
    }

    /// Puts back the vector of a slot. If the slot is in the lists, it stays there; otherwise it goes to the tail.
    ///
    /// # Panics
    /// As [`SparseIndex::put`].
    pub fn put(&mut self, slot: Slot, vector: SparseVector) {
        if self.listed.contains(slot) {
            assert!(self.rows[slot.index()].is_none(), "slot {} already has a vector", slot.0);
            self.rows[slot.index()] = Some(Row::pack(&vector));
        } else {
            self.index.put(slot, vector);
        }
    }

    /// To be called when every vector that still exists has been put back. The other slots in the lists are dead.
    pub fn finish(self) -> SparseIndex {
        let RestoringSparse { index, listed, windows, rows: mut restored, saved, kept: saved_slots, .. } = self;
        let mut saved = saved.into_iter();
        let mut frequencies = index.frequencies.write();
        let mut work = index.work.lock();
        for (window, postings) in windows.into_iter().enumerate() {
            let members: Offsets = std::array::from_fn(|i| listed.word(window * WINDOW_WORDS + i));
            let (saved, mut rows, mut kept) = (saved.next().unwrap_or_default(), Rows::default(), [0; WINDOW_WORDS]);
            // Usually all saved rows are still in use and no others are, so they need not be copied.
            let is_unchanged = (window * WINDOW_SLOTS..).take(WINDOW_SLOTS).enumerate().all(|(offset, slot)| {
                saved.get(offset).is_some() == saved_slots.contains(Slot(slot as u32))
                    && restored.get(slot).is_none_or(Option::is_none)
            });
            for slot in slots_of(window, &members) {
                let (offset, put_back) = (offset_of(slot), restored[slot.index()].take());
                let row =
                    if saved_slots.contains(slot) { saved.get(offset) } else { put_back.as_deref().map(Row::new) };
                let Some(row) = row else { continue };
                if !is_unchanged {
                    rows.push(offset, row);
                }
                kept[offset / 64] |= 1 << (offset % 64);
                index.live.grow_to(slot);
                index.live.set(slot);
            }
            let contents = Window::new(if is_unchanged { saved } else { rows }, postings);
            for (index, list) in contents.postings.lists() {
                let count = list.count_in(&kept) as u32;
                if count > 0 {
                    *frequencies.entry(index).or_default() += count;
                }
            }
            if let Some(state) = work.window_states.get_mut(window) {
                state.dead += len_of(&members) - len_of(&kept);
            }
            work.queue_if_stale(window);
            index.windows.write().push(Arc::new(contents));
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
    use quiver_paging::testing::{check_damage_is_found, check_golden};

    use super::*;
    use crate::index::sparse::sparse_index::tests::{Fixture, Rng, sparse};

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

    #[test]
    fn rows_that_would_not_decode_are_rejected() {
        let section = |row: &[u8]| [&(row.len() as u32).to_le_bytes(), row].concat();
        let row = Row::pack(&sparse(&[(7, 1.5), (300, -2.0), (u32::MAX, 0.0)]));
        assert!(decode_rows(&section(&row)).is_some() && decode_rows(&section(&row)[..row.len()]).is_none());
        let mut rejected = 0;
        for bit in 0..8 * row.len() {
            let mut changed = row.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            match decode_rows(&section(&changed)) {
                // This panics if the row is invalid.
                Some(rows) => _ = rows.get(0).unwrap().to_vector(),
                None => rejected += 1,
            }
        }
        assert!(rejected > 32, "{rejected}");
    }

    /// `layout_0.txt` is a file of release 0.2.0 with the first two vectors. The dots stand for the empty rest of the set.
    #[test]
    fn a_file_with_layout_0_is_loaded() {
        let mut fixture = Fixture::new();
        fixture.put(&sparse(&[(7, 1.5), (300, -2.0)]));
        fixture.put(&sparse(&[(7, 0.5)]));
        fixture.put(&sparse(&[(7, 1.0), (9, 1.0)]));
        let files = write(&fixture);
        let hex = include_str!("layout_0.txt").trim().replace("..", &"00".repeat(8 * (WINDOW_WORDS - 1)));
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        fs::write(&files.2, bytes.collect::<Vec<u8>>()).unwrap();
        let loaded = load(&fixture, &files, |_| true);
        assert_eq!((loaded.index.live_len(), loaded.index.tail_len()), (3, 1));
        loaded.check(&sparse(&[(7, 1.0), (300, 1.0)]), 3, None);
        check(&loaded, &mut Rng(1));
    }

    /// The bytes of layout 1, except most of the window's set. If they change, [`LAYOUT`] must change, too.
    #[test]
    fn the_formats_bytes_are_golden() {
        let mut fixture = Fixture::new();
        fixture.put(&sparse(&[(7, 1.5), (300, -2.0)]));
        fixture.put(&sparse(&[(7, 0.5)]));
        while fixture.index.work(1) > 0 {}
        let (_folder, _, path) = write(&fixture);
        let bytes = fs::read(&path).unwrap();
        let (head, lists) = bytes.split_at(bytes.len() - 4 - (4 + 2 * 14 + 3 * 2));
        let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let set = head.len() - WINDOW_WORDS * 8;
        check_golden("index/sparse/golden_sparse.txt", &format!("{}..{}\n", hex(&head[..set + 8]), hex(lists)));
    }
}
