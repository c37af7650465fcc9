//! Saves and loads the index of multivectors. Both files have the identity of a [graph](crate::index::dense::checkpoint).
//!
//! The header of the file with the tag [`FileTag::TOKEN_LISTS`] has [`Fit::misfit_count`] and [`Fit::square_max`] in the upper and the lower
//! half of its spare word. Release 0.3.0 ignores that word, and writes zero. The file has these sections:
//!
//! 1. A bit for each indexed slot.
//! 2. A sized section that is empty if there are no lists. Otherwise it has the other four values of [`Fit`] as `f64`, and the centroids.
//! 3. If there are lists, a sized section for each indexed slot, with the numbers of its centroids as `u16`.
//!
//! The file with the tag [`FileTag::TOKEN_CODES`] has a bit for each slot with a multivector. A sized section follows for each of them,
//! with its checksum as `u32` and its codes. With this file, a start reads no multivector.
//!
//! Earlier releases saved a graph in the place of the first file. That is ignored, and the lists are built in the background.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output};
use quiver_paging::slots::{Bitmap, Pin, Slots};

use super::lists::{Fit, Lists};
use super::training::COUNT_MAX;
use crate::index::dense::checkpoint::{Restoring, encode_params};
use crate::index::dense::vector_index::MultiIndex;
use crate::index::vectors::{IndexParams, MultiRows};

impl MultiIndex {
    fn header(&self, tag: FileTag, slots: &Bitmap, stamp: u64) -> Header {
        Header { tag, identity: encode_params(&self.params), bound: slots.bound(), stamp, more: 0 }
    }

    /// Writes the lists while the index is in use. `pin` is shared by all files of the checkpoint, `stamp` is its number.
    ///
    /// # Panics
    /// If the pin is not one of this shard's slots.
    pub fn write_checkpoint(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        assert!(pin.is_of(&self.slots));
        let mut linked = self.work.lock().linked_where(|slot| !self.is_flat() && self.live.contains(slot));
        let (lists, mut members, mut bytes) =
            (self.tokens().and_then(|tokens| tokens.current()), Vec::new(), Vec::new());
        let mut more = 0;
        if let Some(lists) = &lists {
            for slot in linked.clone().iter() {
                match lists.centroids_of(slot, self.slots.generation(slot)) {
                    Some(centroids) => members.push(centroids),
                    None => linked.clear(slot),
                }
            }
            let Fit { row_count, error, newer_count, newer_errors, misfit_count, square_max } = *lists.fit.lock();
            more = u64::from(misfit_count) << 32 | u64::from(square_max.to_bits());
            bytes.extend(
                [row_count as f64, error, newer_count as f64, newer_errors].map(f64::to_le_bytes).as_flattened(),
            );
            lists.centroids.write(&mut bytes);
        }
        let mut out = Output::create(path, &Header { more, ..self.header(FileTag::TOKEN_LISTS, &linked, stamp) })?;
        out.bitmap(&linked)?;
        out.sized_section(&bytes)?;
        for centroids in members {
            out.sized_section(&centroids.iter().flat_map(|centroid| centroid.to_le_bytes()).collect::<Vec<u8>>())?;
        }
        out.finish()
    }

    /// Writes the codes while the index is in use.
    pub(in crate::index) fn save_rows(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        let (stored, mut bytes) = (self.live.snapshot(self.slots.used_bound()), Vec::new());
        let mut out = Output::create(path, &self.header(FileTag::TOKEN_CODES, &stored, stamp))?;
        out.bitmap(&stored)?;
        for document in stored.iter().map(|slot| self.rows.document(pin, slot)) {
            bytes.clear();
            bytes.extend(document.checksum.to_le_bytes());
            document.codes.write(&mut bytes);
            out.sized_section(&bytes)?;
        }
        out.finish()
    }

    /// Reads what [`MultiIndex::write_checkpoint`] has written, for the slots of the same checkpoint.
    pub fn load(
        slots: Arc<Slots>,
        params: IndexParams,
        path: &Path,
        stamp: u64,
    ) -> Result<Restoring<MultiRows>, CheckpointError> {
        let index = MultiIndex::new(slots, params, None);
        index.read_lists(path, stamp)?;
        Ok(Restoring { index, stored: Bitmap::default() })
    }

    /// Reads both files into an empty index that has a source. The index is usable even if the inner result is an error.
    pub(in crate::index) fn load_with_rows(
        self,
        (path, rows_path, stamp): (&Path, &Path, u64),
    ) -> Result<(Restoring<MultiRows>, Result<bool, CheckpointError>), CheckpointError> {
        self.read_lists(path, stamp)?;
        let (stored, outcome) = match self.read_rows(rows_path, stamp) {
            Ok(stored) => (stored, Ok(true)),
            Err(error) => (Bitmap::default(), Err(error)),
        };
        Ok((Restoring { index: self, stored }, outcome))
    }

    fn read_lists(&self, path: &Path, stamp: u64) -> Result<(), CheckpointError> {
        let identity = encode_params(&self.params);
        if Input::open(path)?.header(FileTag::MULTI_GRAPH, identity, stamp).is_ok() {
            return Ok(());
        }
        let (mut input, mut bytes) = (Input::open(path)?, Vec::new());
        let Header { bound, more, .. } = input.header(FileTag::TOKEN_LISTS, identity, stamp)?;
        let mut linked = input.bitmap(bound, "linked")?;
        input.sized_section(&mut bytes, "centroids")?;
        let lists =
            (!bytes.is_empty()).then(|| self.decode_lists(&bytes, more).ok_or_else(|| input.damaged("centroids")));
        let lists = lists.transpose()?;
        for (lists, slot) in lists.iter().flat_map(|lists| linked.iter().map(move |slot| (lists, slot))) {
            input.sized_section(&mut bytes, "lists")?;
            let centroids: Arc<[u16]> =
                bytes.as_chunks().0.iter().map(|centroid| u16::from_le_bytes(*centroid)).collect();
            if centroids.iter().any(|centroid| usize::from(*centroid) >= lists.len()) {
                return Err(input.damaged("lists"));
            }
            // Slots beyond the table were allocated after it was written.
            if slot.index() < self.slots.bound() {
                lists.insert(slot, self.slots.generation(slot), centroids);
            }
        }
        input.check_end()?;
        linked.cut(self.slots.bound());
        if let Some(tokens) = self.tokens() {
            tokens.sets.lock().current = lists.map(Arc::new);
            self.claim_linked(&linked);
        }
        Ok(())
    }

    fn decode_lists(&self, bytes: &[u8], more: u64) -> Option<Lists> {
        let (fit, centroids) = bytes.split_first_chunk::<32>()?;
        let [row_count, error, newer_count, newer_errors] =
            std::array::from_fn(|at| f64::from_le_bytes(fit.as_chunks().0[at]));
        let [row_count, newer_count] = [row_count, newer_count].map(|count| count.min(1e15) as usize);
        let lists =
            Lists::new(self.rows.coder.read(centroids, true).filter(|codes| codes.row_count() <= COUNT_MAX)?, 0);
        let (misfit_count, square_max) = ((more >> 32) as u32, f32::from_bits(more as u32));
        *lists.fit.lock() = Fit { row_count, error, newer_count, newer_errors, misfit_count, square_max };
        Some(lists)
    }

    /// Returns the slots that have multivectors. It takes none unless the whole file is intact.
    fn read_rows(&self, path: &Path, stamp: u64) -> Result<Bitmap, CheckpointError> {
        let (mut input, mut bytes, mut documents) = (Input::open(path)?, Vec::new(), Vec::new());
        let bound = input.header(FileTag::TOKEN_CODES, encode_params(&self.params), stamp)?.bound;
        let mut stored = input.bitmap(bound, "vectors")?;
        for _ in stored.iter() {
            input.sized_section(&mut bytes, "codes")?;
            let document =
                bytes.split_first_chunk().and_then(|(sum, codes)| Some((*sum, self.rows.coder.read(codes, false)?)));
            documents.push(document.ok_or_else(|| input.damaged("codes"))?);
        }
        input.check_end()?;
        stored.cut(self.slots.bound());
        stored
            .iter()
            .zip(documents)
            .for_each(|(slot, (sum, codes))| self.rows.restore(slot, codes, u32::from_le_bytes(sum)));
        Ok(stored)
    }
}
