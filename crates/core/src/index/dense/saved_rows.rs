//! Saves what a graph or a flat index knows about its vectors, so that it can be searched without reading them.
//!
//! The file has the tag [`FileTag::CODES`] and the identity of an inverted file. Its sections are:
//!
//! 1. A bit for each slot that has a vector.
//! 2. A bit for each slot that also has its code.
//! 3. The [definition](crate::index::quantization::Codes::definition) of the codes, as a sized section.
//! 4. The outposts, their smallest separation, the shortest and the longest length of a vector, and the length of each vector if the
//!    index has a spread. These are `u32` or `f32`.
//! 5. The first part of the code of each slot up to the last of these, or zeros. This section is mapped, and copied into memory
//!    later. The second parts would double the size, and are computed again if the vectors are loaded.
//!
//! A second file, with the tag [`FileTag::CHECKSUMS`], has one section with the checksum of each slot's vector as `u32`. Earlier releases
//! neither write nor read it. Without it, the checksums are computed when the vectors are first read.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use quiver_model::Slot;
use quiver_paging::checkpoint::{
    CRC_BYTES, CheckpointError, FileTag, HEADER_BYTES, Header, Input, Join, Output, beside,
};
use quiver_paging::pager::Arena;
use quiver_paging::slots::{Bitmap, Pin};

use super::checkpoint::Restoring;
use super::vector_index::DenseIndex;
use crate::index::vectors::DenseRows;

const CHECKSUMS_SUFFIX: &str = "-checksums";

impl DenseIndex {
    fn can_defer(&self) -> bool {
        self.rows.can_defer() && !self.is_inverted()
    }

    /// The numbers that describe the outposts.
    fn outpost_words(&self) -> impl Iterator<Item = &AtomicU32> {
        self.graph().into_iter().flat_map(|graph| graph.outposts.cells.iter().chain([&graph.outposts.smallest]))
    }

    /// Writes the file while the index is in use, unless its vectors cannot be deferred.
    pub(in crate::index) fn save_rows(&self, pin: &Pin<'_>, path: &Path, stamp: u64) -> io::Result<()> {
        if !self.can_defer() {
            return Ok(());
        }
        let bound = self.slots.used_bound();
        let (stored, mut coded) = (self.live.snapshot(bound), Bitmap::new(bound));
        stored.iter().filter(|slot| self.encoded.contains(*slot)).for_each(|slot| _ = coded.set(slot));
        let header = Header { tag: FileTag::CODES, identity: self.identity(), bound, stamp, more: 0 };
        self.save_checksums(&beside(path, CHECKSUMS_SUFFIX), Header { tag: FileTag::CHECKSUMS, ..header })?;
        let mut out = Output::create(path, &header)?;
        out.bitmap(&stored)?;
        out.bitmap(&coded)?;
        let codes = self.rows.codes().filter(|codes| codes.has_center());
        out.sized_section(&codes.map(|codes| codes.definition()).unwrap_or_default())?;
        self.outpost_words().try_for_each(|word| out.write(&word.load(Ordering::Relaxed).to_le_bytes()))?;
        self.rows
            .norms
            .iter()
            .flat_map(|norms| norms.range())
            .try_for_each(|length| out.write(&length.to_le_bytes()))?;
        if let Some(spread) = &self.rows.spread {
            stored.iter().try_for_each(|slot| out.write(&spread.length(slot).to_le_bytes()))?;
        }
        out.end_section()?;
        if let Some(codes) = codes {
            let zeros = vec![0; codes.arena().width()];
            let row = |slot| if coded.contains(slot) { codes.first_part(pin, slot) } else { &zeros[..] };
            out.begin_mappable(coded.end() * zeros.len())?;
            (0..coded.end() as u32).try_for_each(|slot| out.write(row(Slot(slot))))?;
        }
        out.end_section()?;
        out.finish()
    }

    fn save_checksums(&self, path: &Path, header: Header) -> io::Result<()> {
        let mut out = Output::create(path, &header)?;
        (0..header.bound as u32).try_for_each(|slot| out.write(&self.rows.checksum(Slot(slot)).to_le_bytes()))?;
        out.end_section()?;
        out.finish()
    }

    fn read_checksums(&self, path: &Path, stamp: u64, stored: &Bitmap) -> Result<(), CheckpointError> {
        let mut input = Input::open(path)?;
        let bound = input.header(FileTag::CHECKSUMS, self.identity(), stamp)?.bound;
        input.check_len(HEADER_BYTES + bound * size_of::<u32>() + 2 * CRC_BYTES)?;
        let mut checksums = vec![0_u32; bound];
        input.read(bytemuck::cast_slice_mut(&mut checksums), "checksums")?;
        input.end_section("checksums")?;
        let known = stored.iter().filter_map(|slot| Some((slot, *checksums.get(slot.index())?)));
        known.for_each(|(slot, checksum)| self.rows.set_checksum(slot, u32::from_le(checksum)));
        Ok(())
    }

    /// Copies some of the codes that are still mapped from the checkpoint into memory. It returns false if there were none.
    pub fn copy_mapped_codes(&self) -> bool {
        let Some(segments) = self.rows.codes().map(|codes| codes.arena().segments()) else { return false };
        let has_copied = segments.copy_borrowed();
        if !has_copied {
            // Otherwise the node would keep asking the kernel how much of them is in memory.
            segments.expect(0);
        }
        has_copied
    }
}

impl Restoring<DenseRows> {
    /// Reads the checkpoint of a graph or a flat index into an empty one that has a source. After the file at `rows_path`, the index
    /// [has](Restoring::has) the slots in it. The inner result is false if there can be no such file. If it is an error, the checkpoint is
    /// incomplete, and vectors may have to be put back.
    pub(in crate::index) fn read_with_rows(
        index: DenseIndex,
        (path, rows_path, stamp): (&Path, &Path, u64),
        join: Join,
    ) -> Result<(Self, Result<bool, CheckpointError>), CheckpointError> {
        if index.is_inverted() {
            return Ok((index.read_inverted(path, stamp, true)?, Ok(false)));
        }
        let read_rows = || index.can_defer().then(|| index.read_rows(rows_path, stamp)).transpose();
        let (links, rows) = join.both(|| index.read_links(path, stamp), read_rows);
        links?;
        let (stored, outcome) = match rows {
            Ok(Some(stored)) => {
                let checksums = index.read_checksums(&beside(rows_path, CHECKSUMS_SUFFIX), stamp, &stored);
                (stored, checksums.map(|()| true))
            }
            other => (Bitmap::default(), other.map(|_| false)),
        };
        index.rows.defer(&stored);
        Ok((Restoring { index, stored }, outcome))
    }
}

impl DenseIndex {
    /// Returns the slots that have vectors.
    fn read_rows(&self, path: &Path, stamp: u64) -> Result<Bitmap, CheckpointError> {
        let mut input = Input::open(path)?;
        let bound = input.header(FileTag::CODES, self.identity(), stamp)?.bound;
        let (mut stored, coded) = (input.bitmap(bound, "vectors")?, input.bitmap(bound, "coded")?);
        let mut bytes = Vec::new();
        input.sized_section(&mut bytes, "center")?;
        let codes = self.rows.codes().filter(|_| !bytes.is_empty());
        if codes.is_some_and(|codes| !codes.define(&bytes)) {
            return Err(input.foreign("kind of codes"));
        }
        if coded.iter().any(|slot| (codes.is_none() && self.rows.codes().is_some()) || !stored.contains(slot)) {
            return Err(input.damaged("coded"));
        }
        let outpost_count = self.outpost_words().count();
        let norm_count = self.rows.norms.as_ref().map_or(0, |norms| norms.range().len());
        let mut words = vec![0; outpost_count + norm_count + self.rows.spread.as_ref().map_or(0, |_| stored.count())];
        input.read(bytemuck::cast_slice_mut::<u32, u8>(&mut words), "lengths")?;
        input.end_section("lengths")?;
        // Slots beyond the table were allocated after it was written.
        let (table_end, mut encoded) = (self.slots.bound(), coded.clone());
        encoded.cut(table_end);
        let len = codes.map_or(0, |codes| coded.end() * codes.arena().width());
        input.mappable_section(len, "codes", |file, position| match codes.filter(|_| encoded.end() > 0) {
            // SAFETY: no other thread uses codes before the index is loaded.
            Some(codes) => unsafe { load_rows(codes.arena(), &encoded, file, position) },
            None => Ok(()),
        })?;
        input.check_end()?;

        stored.cut(table_end);
        let mut words = words.into_iter().map(u32::from_le);
        self.outpost_words().zip(&mut words).for_each(|(cell, word)| cell.store(word, Ordering::Relaxed));
        let mut lengths = words.map(f32::from_bits);
        if let Some(norms) = &self.rows.norms {
            // An index that has never had a vector has no range.
            lengths
                .by_ref()
                .take(norm_count)
                .filter(|_| stored.count() > 0)
                .for_each(|length| norms.set(Slot(0), length));
        }
        if let Some(spread) = &self.rows.spread {
            stored.iter().zip(lengths).for_each(|(slot, length)| spread.set(slot, length));
        }
        self.encoded.add_all(&encoded);
        Ok(stored)
    }
}

/// Takes the rows of `slots` from a section that has a row for every slot up to the last of them.
///
/// # Safety
/// No other thread uses the rows yet.
unsafe fn load_rows(arena: &Arena<u8>, slots: &Bitmap, file: &File, position: u64) -> io::Result<()> {
    if slots.is_dense() {
        // SAFETY: as the caller says.
        return unsafe { arena.fill_from(slots.end(), file, position) };
    }
    let mut row = vec![0; arena.width()];
    for slot in slots.iter() {
        file.read_exact_at(&mut row, position + (slot.index() * arena.width()) as u64)?;
        // SAFETY: as the caller says.
        unsafe { arena.write(slot.0, &row) };
    }
    Ok(())
}
