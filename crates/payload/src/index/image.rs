//! Stores a field index in the form in which it is used, with its dictionary and postings, so that a start only has to read it.
//!
//! Such an *image* can be written only if the index does not change meanwhile, and it is trusted by its checksums. An index that is
//! being changed is saved [by its values](super::checkpoint) instead.
//!
//! After the header and the definition, the file has [parts](quiver_paging::checkpoint): the versions of [`PIECE_SLOTS`] slots at a
//! time, each plus one or zero, and then the index.

use std::io;
use std::ops::Range;
use std::path::Path;

use quiver_model::{PointVersion, Slot};
use quiver_paging::checkpoint::{CheckpointError, FileTag, Input, Output, PartReader, PartWriter, Stored, fingerprint};
use roaring::RoaringBitmap;

use super::checkpoint::{PIECE_SLOTS, create_file, definition};
use super::field::{FieldIndex, Kind};

/// It is a part of the file's identity, and must change with the way in which any structure is stored.
const LAYOUT: u32 = 1;

/// Writes the image of a field index in steps. The index and the points must be locked only during [`ImageWriter::take`].
pub struct ImageWriter {
    out: Output,
    parts: PartWriter,
    bound: usize,
    change_count: u64,
}

impl ImageWriter {
    /// Creates the file of `index`, all of whose slots are below `bound`. `stamp` is the number of the checkpoint.
    pub fn create(index: &FieldIndex, path: &Path, stamp: u64, bound: usize) -> io::Result<ImageWriter> {
        let out = create_file(&index.spec, path, identity, stamp, bound)?;
        Ok(ImageWriter { out, parts: PartWriter::default(), bound, change_count: index.change_count })
    }

    /// Copies the next parts. It returns false if the index has changed, and the image must then be given up.
    pub fn take(&mut self, index: &FieldIndex, version: impl Fn(Slot) -> Option<PointVersion>) -> bool {
        if index.change_count != self.change_count {
            return false;
        }
        for slots in pieces(self.bound) {
            let versions = slots.map(|slot| version(Slot(slot as u32)).map_or(0, |version| version + 1));
            self.parts.part(|bytes| bytes.extend(versions.flat_map(u64::to_le_bytes)));
        }
        index.save(&mut self.parts);
        true
    }

    /// Writes the copied parts, and returns whether the image is complete.
    pub fn write(&mut self) -> io::Result<bool> {
        self.parts.write_to(&mut self.out)
    }

    /// Syncs the complete file, and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        self.out.finish()
    }
}

/// Fills an empty index from its image, and returns the versions as they are stored. The error is [`CheckpointError::Foreign`] if the
/// file is no image of this index.
pub(super) fn load(index: &mut FieldIndex, path: &Path, stamp: u64) -> Result<Vec<u64>, CheckpointError> {
    let (definition, mut input) = (definition(&index.spec), Input::open(path)?);
    let bound = input.header(FileTag::FIELD, identity(&definition), stamp)?.bound;
    let (mut parts, mut versions) = (PartReader::new(input), Vec::new());
    if parts.read::<Vec<u8>>()? != definition {
        return Err(parts.input.foreign("index"));
    }
    for _ in pieces(bound) {
        versions.extend(parts.read::<Vec<u64>>()?);
    }
    index.load(&mut parts)?;
    parts.input.check_end().map(|()| versions)
}

fn identity(definition: &[u8]) -> [u32; 3] {
    let [len, checksum, _] = fingerprint(definition);
    [len, checksum, LAYOUT]
}

fn pieces(bound: usize) -> impl Iterator<Item = Range<usize>> {
    (0..bound).step_by(PIECE_SLOTS).map(move |first| first..bound.min(first + PIECE_SLOTS))
}

impl Stored for FieldIndex {
    fn save(&self, out: &mut PartWriter) {
        Vec::from_iter(self.lengths.keys().copied()).save(out);
        self.lengths.values().chain([&self.nulls, &self.others, &self.indexed]).for_each(|set| set.save(out));
        match &self.kind {
            Kind::Keyword(lookup) => lookup.save(out),
            Kind::Integer { lookup, ordered } => {
                lookup.save(out);
                ordered.save(out);
            }
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.save(out),
            Kind::Bool(lookup) => lookup.save(out),
            Kind::Uuid(lookup) => lookup.save(out),
            Kind::Geo(geo) => geo.lookup.save(out),
            Kind::Text(words) => words.save(out),
        }
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        self.lengths = input.read::<Vec<u64>>()?.into_iter().map(|length| (length, RoaringBitmap::new())).collect();
        let mut sets = self.lengths.values_mut().chain([&mut self.nulls, &mut self.others, &mut self.indexed]);
        sets.try_for_each(|set| set.load(input))?;
        match &mut self.kind {
            Kind::Keyword(lookup) => lookup.load(input),
            Kind::Integer { lookup, ordered } => lookup.load(input).and_then(|()| ordered.load(input)),
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.load(input),
            Kind::Bool(lookup) => lookup.load(input),
            Kind::Uuid(lookup) => lookup.load(input),
            Kind::Geo(geo) => geo.lookup.load(input),
            Kind::Text(words) => words.load(input),
        }
    }
}

/// Writes the image of an index that does not change, and returns the number of steps.
#[cfg(test)]
pub(super) fn write(index: &FieldIndex, path: &Path, stamp: u64, versions: &[Option<PointVersion>]) -> usize {
    let (mut writer, mut steps) = (ImageWriter::create(index, path, stamp, versions.len()).unwrap(), 1);
    while writer.take(index, |slot| versions[slot.index()]) && !writer.write().unwrap() {
        steps += 1;
    }
    writer.finish().unwrap();
    steps
}
