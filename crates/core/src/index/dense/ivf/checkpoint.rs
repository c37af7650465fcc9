//! Checkpoints of an index with an inverted file. They have its codes, so a start reads no vector that the storage can provide later.
//!
//! Beside the main file are the slot table and the graph of the centroids, each with a suffix. The main file's header
//! has dim, metric, and the sizes of vectors and codes; and whether the settings asked for an inverted file. Its sections: a bit per
//! slot, linked or not; 16 zeros, where earlier releases describe a file of vectors; the center of the codes, and the checksum of a
//! test vector's code; the checksum and the code of each linked slot; the centroid and the entries of each list.
//!
//! Under Dot one more file has a section with the length of each linked slot's vector, as f32. If it is missing or damaged, the lengths
//! are computed from the vectors.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, array, beside};
use quiver_paging::slots::{Bitmap, Pin, SlotValues, Slots};

use super::{Entry, InvertedFile, List, centroid_params};
use crate::index::dense::checkpoint::{Restoring, encode_params};
use crate::index::dense::vector_index::{DenseIndex, Structure};
use crate::index::quantization::length;
use crate::index::vectors::{DenseRows, IndexParams, Norms, Rows};

/// Earlier releases kept a second copy of the vectors in a file with this suffix. It is not read.
pub const VECTORS_SUFFIX: &str = "-vectors";
const SLOTS_SUFFIX: &str = "-centroid-slots";
pub(super) const LENGTHS_SUFFIX: &str = "-lengths";
const GRAPH_SUFFIX: &str = "-centroid-graph";

/// Whether [`DenseIndex::read_inverted`] is for the file.
pub(in crate::index) fn is_inverted_file(path: &Path) -> bool {
    Input::open(path).is_ok_and(|mut input| input.has_tag(FileTag::INVERTED_FILE))
}

impl DenseIndex {
    /// As [`DenseIndex::write_checkpoint`].
    pub(in crate::index::dense) fn write_inverted(
        &self,
        inverted: &InvertedFile,
        pin: &Pin<'_>,
        path: &Path,
        stamp: u64,
    ) -> io::Result<()> {
        let linked = self.work.lock().linked_where(|slot| self.live.contains(slot));
        let more = u64::from(self.current_params().storage.is_inverted);
        let header =
            Header { tag: FileTag::INVERTED_FILE, identity: self.identity(), bound: linked.bound(), stamp, more };
        let mut out = Output::create(path, &header)?;
        out.bitmap(&linked)?;
        out.sized_section(&[0; 16])?;
        let codes = self.rows.codes().filter(|codes| codes.has_center());
        out.sized_section(&codes.map(|codes| codes.definition()).unwrap_or_default())?;
        for slot in linked.iter() {
            out.write(&self.rows.checksum(slot).to_le_bytes())?;
            out.write(codes.map_or(&[], |codes| codes.stored(pin, slot).first))?;
        }
        out.end_section()?;
        inverted.write(&mut out, path, stamp)?;
        if self.rows.norms.is_some() {
            self.write_lengths(&linked, &beside(path, LENGTHS_SUFFIX), stamp)?;
        }
        out.finish()
    }

    fn write_lengths(&self, linked: &Bitmap, path: &Path, stamp: u64) -> io::Result<()> {
        let header = Header { tag: FileTag::LENGTHS, identity: self.identity(), bound: linked.bound(), stamp, more: 0 };
        let mut out = Output::create(path, &header)?;
        linked.iter().try_for_each(|slot| out.write(&self.rows.length(slot).to_le_bytes()))?;
        out.end_section()?;
        out.finish()
    }

    /// The length of each linked slot's vector, as bytes.
    fn read_lengths(&self, linked: &Bitmap, path: &Path, stamp: u64) -> Result<Vec<u8>, CheckpointError> {
        let (mut input, mut bytes) = (Input::open(path)?, vec![0; linked.count() * size_of::<f32>()]);
        input.header(FileTag::LENGTHS, self.identity(), stamp)?;
        input.read(&mut bytes, "lengths")?;
        input.end_section("lengths")?;
        Ok(bytes)
    }

    /// Fills an empty inverted file. It stays one also if the settings do not ask for one. If they did when it was saved, the caller
    /// must be one that `rebuilds` it.
    pub(in crate::index::dense) fn read_inverted(
        self,
        path: &Path,
        stamp: u64,
        rebuilds: bool,
    ) -> Result<Restoring<DenseRows>, CheckpointError> {
        let (params, mut index) = (self.current_params(), self);
        let mut input = Input::open(path)?;
        let header = input.header(FileTag::INVERTED_FILE, index.identity(), stamp)?;
        if params.m == 0 || header.more > u64::from(params.storage.is_inverted || rebuilds) {
            return Err(input.foreign("index"));
        }
        let written = input.bitmap(header.bound, "linked")?;
        let mut linked = written.clone();
        // Slots beyond the table were allocated after it was written.
        linked.cut(index.slots.bound());
        let mut bytes = Vec::new();
        input.sized_section(&mut bytes, "vectors")?;
        input.sized_section(&mut bytes, "center")?;
        let codes = index.rows.codes().filter(|_| !bytes.is_empty());
        if codes.is_some_and(|codes| !codes.define(&bytes)) {
            return Err(input.foreign("kind of codes"));
        }
        let mut row = vec![0; size_of::<u32>() + codes.map_or(0, |codes| codes.arena().width())];
        for slot in written.iter() {
            input.read(&mut row, "codes")?;
            index.rows.set_checksum(slot, u32::from_le_bytes(array(&row)));
            if let Some(codes) = codes {
                codes.store(slot, &row[size_of::<u32>()..]);
            }
        }
        input.end_section("codes")?;
        index.structure =
            Structure::Inverted(Box::new(InvertedFile::read(&mut input, &params, &linked, (path, stamp))?));
        input.check_end()?;
        index.claim_linked(&linked);
        index.encoded.add_all(&linked);
        let linked = if index.rows.can_be_evicted() { linked } else { Bitmap::default() };
        index.rows.defer(&linked);
        if let Some(norms) = &index.rows.norms {
            match index.read_lengths(&written, &beside(path, LENGTHS_SUFFIX), stamp) {
                Ok(bytes) => written
                    .iter()
                    .zip(bytes.as_chunks().0)
                    .for_each(|(slot, of)| norms.set(slot, f32::from_le_bytes(*of))),
                Err(_) => index.measure_lengths(norms, &linked),
            }
        }
        Ok(Restoring { index, stored: linked })
    }

    fn measure_lengths(&self, norms: &Norms, stored: &Bitmap) {
        /// Vectors that are read from the file at once.
        const READ_AHEAD: usize = 512;
        let pin = self.slots.pin();
        for slots in stored.iter().collect::<Vec<Slot>>().chunks(READ_AHEAD) {
            self.rows.read_ahead(slots);
            let vectors = slots.iter().filter_map(|slot| Some((*slot, self.rows.read(&pin, *slot).ok()?)));
            vectors.for_each(|(slot, vector)| norms.set(slot, length(&vector)));
        }
    }

    /// Identifies the sizes of the vectors and their codes.
    pub(in crate::index::dense) fn identity(&self) -> [u32; 3] {
        let [dim, metric, _] = encode_params(&self.params);
        let code_bytes = self.rows.codes().map_or(0, |codes| codes.arena().width());
        [dim, metric, (self.rows.number_bytes() << 24 | code_bytes) as u32]
    }
}

impl InvertedFile {
    fn write(&self, out: &mut Output, path: &Path, stamp: u64) -> io::Result<()> {
        let (_changing, pin) = (self.changing.lock(), self.centroids.slots.pin());
        self.centroids.write_checkpoint(&pin, &beside(path, GRAPH_SUFFIX), stamp)?;
        self.centroids.slots.write_checkpoint(&pin, &beside(path, SLOTS_SUFFIX), stamp)?;
        let mut bytes = Vec::new();
        for list in self.all_lists() {
            bytes.clear();
            bytes.extend(self.centroid(&pin, list).iter().flat_map(|x| x.to_le_bytes()));
            bytes.extend(self.list(&pin, list).lock().entries.iter().flat_map(|entry| entry.0.to_le_bytes()));
            out.sized_section(&bytes)?;
        }
        Ok(())
    }

    /// Ends a load, once the vectors have been put back.
    pub(in crate::index::dense) fn finish_loading(&self, rows: &DenseRows) {
        let Some(lengths) = &self.lengths else { return };
        let pin = self.centroids.slots.pin();
        for list in self.all_lists() {
            let centroid = self.centroid(&pin, list);
            lengths.add_list(list, &centroid);
            lengths.update(rows, (list, &centroid), &self.list(&pin, list).lock().entries);
        }
    }

    /// Without the entries of slots that are not `linked`.
    fn read(
        input: &mut Input<'_>,
        params: &IndexParams,
        linked: &Bitmap,
        (path, stamp): (&Path, u64),
    ) -> Result<InvertedFile, CheckpointError> {
        let slots = Arc::new(Slots::load(None, &beside(path, SLOTS_SUFFIX), stamp)?);
        let centroids =
            DenseIndex::load(Arc::clone(&slots), centroid_params(params), None, &beside(path, GRAPH_SUFFIX), stamp)?;
        let (lists, mut bytes) = (SlotValues::new(Arc::clone(&slots)), Vec::new());
        for list in slots.live().iter() {
            input.sized_section(&mut bytes, "lists")?;
            let (centroid, entries) =
                bytes.as_chunks::<4>().0.split_at_checked(params.dim).ok_or_else(|| input.damaged("lists"))?;
            centroids.put(list, &centroid.iter().copied().map(f32::from_le_bytes).collect::<Vec<f32>>());
            let mut entries: Vec<Entry> = entries.iter().map(|entry| Entry(u32::from_le_bytes(*entry))).collect();
            entries.retain(|entry| linked.contains(entry.slot()));
            lists.put(list, Mutex::new(List { entries, is_closed: false }));
        }
        let centroids = centroids.finish();
        slots.finish_loading();
        Ok(InvertedFile::with(params.metric, centroids, lists))
    }
}
