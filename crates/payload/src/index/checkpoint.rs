//! Field indexes as files, so that a restart neither reads payloads nor tokenizes texts.
//!
//! A file has for every slot the version of its point and the values that the index had then. Dictionaries and postings
//! are rebuilt from these values, so the two cannot disagree. An index that does not change meanwhile gets an [image](super::image)
//! instead, which is faster to load.
//!
//! A file is written in pieces. [`FieldWriter::take`] copies a piece in memory, while its caller keeps points and index
//! from changing; [`FieldWriter::write`] writes the copy while they change again. So writers wait for a piece only, and
//! the file is not of a single moment. It need not be: each slot's values belong to the version beside them, and the
//! load keeps a slot only if its point is stored with that version.
//!
//! The load: [`RestoringField::load`], or [`RestoringField::new`] without a file; for every stored point
//! [`RestoringField::keep`], and if that returns false, [`RestoringField::put`]; then [`RestoringField::finish`].
//!
//! Format 1. The header says the length and the CRC-32 of the definition. Sized sections: the definition (path and kind
//! as JSON); a piece for every [`PIECE_SLOTS`] slots; the distinct values, in the order of their numbers (texts with a
//! `u32` length, integers and UUIDs as they are, geo points as the bits of longitude and latitude). A piece is `u32`
//! words: the lowest version (two words), and for each slot how much larger its version is, plus 1, or 0; the sets of
//! slots with nulls and with values of other kinds; the number of lengths, and for each the length (two words) and the
//! set of slots with it; the set of slots with one value, and their values; how many slots have another number of
//! values, and for each its offset in the piece, that number, and the values. A set is a bit per slot. A value is one
//! word, its number, or two, its key; a text is the numbers of its tokens, its elements apart by `u32::MAX`.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quiver_model::field_index::FieldIndexKind;
use quiver_model::{PointVersion, Slot};
use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, fingerprint};
use quiver_paging::pager::Placement;
use roaring::RoaringBitmap;

use super::column::Column;
use super::field::{FieldIndex, Kind};
use super::image;
use super::ordered::{self, Key, Ordered};
use super::selection::{FieldSpec, FieldValues};
use super::stored_keys::{self, KeyKind, Numbering};
use super::token_index::ELEMENT_END;
use quiver_text::TOKENS_VERSION;

/// Slots per piece. Copying one, for which writers wait, takes some tens of microseconds per index.
pub const PIECE_SLOTS: usize = 1 << 11;
const WORD_BITS: u32 = u32::BITS;

/// A field index being written. The file gets its name by [`FieldWriter::finish`].
pub struct FieldWriter {
    out: Output,
    /// The last one that was copied.
    piece: Vec<u32>,
    /// The distinct values so far. Indexes that only have an order have none.
    numbering: Option<Numbering>,
}

/// The dictionary of a [`Kind`], by a reference that is shared or not, and what its values are.
macro_rules! dictionary_of {
    ($kind:expr $(, $mutable:tt)?) => {
        match &$($mutable)? $kind {
            Kind::Keyword(lookup) => Some((&$($mutable)? lookup.dictionary, KeyKind::Text)),
            Kind::Text(words) => Some((&$($mutable)? words.dictionary, KeyKind::Text)),
            Kind::Integer { lookup: Some(lookup), .. } => Some((&$($mutable)? lookup.dictionary, KeyKind::Integer)),
            Kind::Bool(lookup) => Some((&$($mutable)? lookup.dictionary, KeyKind::Bool)),
            Kind::Uuid(lookup) => Some((&$($mutable)? lookup.dictionary, KeyKind::Uuid)),
            Kind::Geo(geo_index) => Some((&$($mutable)? geo_index.lookup.dictionary, KeyKind::GeoPoint)),
            Kind::Integer { lookup: None, .. } | Kind::Float(_) | Kind::Datetime(_) => None,
        }
    };
}

/// Begins a file with its header and the definition of the index, from which `identify` computes the file's identity.
pub(super) fn create_file(
    spec: &FieldSpec,
    path: &Path,
    identify: fn(&[u8]) -> [u32; 3],
    stamp: u64,
    bound: usize,
) -> io::Result<Output> {
    let definition = definition(spec);
    let header = Header { tag: FileTag::FIELD, identity: identify(&definition), bound, stamp, more: 0 };
    let mut out = Output::create(path, &header)?;
    out.sized_section(&definition).map(|()| out)
}

impl FieldWriter {
    /// Creates the file of `index`, for the slots below `bound`. `stamp` is the checkpoint's number.
    pub fn create(index: &FieldIndex, path: &Path, stamp: u64, bound: usize) -> io::Result<FieldWriter> {
        let out = create_file(&index.spec, path, fingerprint, stamp, bound)?;
        let numbering = dictionary_of!(index.kind).map(|(dictionary, kind)| Numbering::new(dictionary, kind));
        Ok(FieldWriter { out, piece: Vec::new(), numbering })
    }

    /// Copies the next piece of the index: the slots from `first` on, with the `versions` of their points; `None` where
    /// there is no point. The caller keeps index and points from changing meanwhile.
    pub fn take(&mut self, index: &FieldIndex, first: Slot, versions: &[Option<PointVersion>]) {
        let slots = first.0..first.0 + versions.len() as u32;
        let piece = &mut self.piece;
        piece.clear();
        put_versions(piece, versions);
        put_set(piece, &index.nulls, &slots);
        put_set(piece, &index.others, &slots);
        let count_at = piece.len();
        piece.push(0);
        for (length, set) in &index.lengths {
            if set.range_cardinality(slots.clone()) > 0 {
                piece[count_at] += 1;
                put_two_words(piece, *length);
                put_set(piece, set, &slots);
            }
        }
        let mut numbered = dictionary_of!(index.kind).zip(self.numbering.as_mut());
        let number = |piece: &mut Vec<u32>, number| match &mut numbered {
            Some(((dictionary, _), numbering)) if number != ELEMENT_END => {
                piece.push(numbering.number(dictionary, number, first.0 / PIECE_SLOTS as u32));
            }
            _ => piece.push(number),
        };
        match &index.kind {
            Kind::Keyword(lookup) => put_values(piece, &slots, |slot| some(lookup.numbers_of(slot)), 1, number),
            Kind::Integer { lookup: Some(lookup), .. } => {
                put_values(piece, &slots, |slot| some(lookup.numbers_of(slot)), 1, number);
            }
            Kind::Bool(lookup) => put_values(piece, &slots, |slot| some(lookup.numbers_of(slot)), 1, number),
            Kind::Uuid(lookup) => put_values(piece, &slots, |slot| some(lookup.numbers_of(slot)), 1, number),
            Kind::Geo(geo) => put_values(piece, &slots, |slot| some(geo.lookup.numbers_of(slot)), 1, number),
            Kind::Text(words) => put_values(piece, &slots, |slot| words.text(slot), 1, number),
            Kind::Float(ordered) | Kind::Datetime(ordered) | Kind::Integer { ordered: Some(ordered), .. } => {
                put_values(piece, &slots, |slot| some(ordered.keys_of(slot)), 2, put_two_words);
            }
            Kind::Integer { .. } => unreachable!("an integer index has a lookup or an order"),
        }
    }

    /// Writes the copied piece.
    pub fn write(&mut self) -> io::Result<()> {
        let bytes: Vec<u8> = self.piece.iter().flat_map(|word| word.to_le_bytes()).collect();
        self.out.sized_section(&bytes)
    }

    /// To be called when all pieces are written.
    pub fn finish(mut self) -> io::Result<()> {
        match &self.numbering {
            Some(numbering) => numbering.write(&mut self.out)?,
            None => self.out.sized_section(&[])?,
        }
        self.out.finish()
    }
}

/// The definition that an index must share with a file to be loaded from it; of text indexes including the version of
/// tokens.
pub(super) fn definition(spec: &FieldSpec) -> Vec<u8> {
    let path = spec.path.to_string();
    let definition = match &spec.kind {
        FieldIndexKind::Text(_) => serde_json::to_vec(&(path, &spec.kind, TOKENS_VERSION)),
        kind => serde_json::to_vec(&(path, kind)),
    };
    // Neither a text nor a kind can fail to serialise.
    definition.unwrap_or_default()
}

fn some<T>(values: &[T]) -> Option<&[T]> {
    (!values.is_empty()).then_some(values)
}

fn put_two_words(piece: &mut Vec<u32>, value: u64) {
    piece.extend([value as u32, (value >> 32) as u32]);
}

fn put_versions(piece: &mut Vec<u32>, versions: &[Option<PointVersion>]) {
    let lowest = versions.iter().flatten().min().copied().unwrap_or_default();
    put_two_words(piece, lowest);
    // A version that is too far away is left out, so its point will be read again.
    let word = |version: PointVersion| u32::try_from(version - lowest + 1).unwrap_or(0);
    piece.extend(versions.iter().map(|version| version.map_or(0, word)));
}

fn put_set(piece: &mut Vec<u32>, set: &RoaringBitmap, slots: &Range<u32>) {
    let at = piece.len();
    piece.resize(at + slots.len().div_ceil(WORD_BITS as usize), 0);
    for offset in set.range(slots.clone()).map(|slot| slot - slots.start) {
        piece[at + (offset / WORD_BITS) as usize] |= 1 << (offset % WORD_BITS);
    }
}

/// `get` returns the values of a slot, or `None` if it has none. A text may have no tokens.
fn put_values<'a, T: Copy + 'a>(
    piece: &mut Vec<u32>,
    slots: &Range<u32>,
    get: impl Fn(u32) -> Option<&'a [T]>,
    width: usize,
    mut put: impl FnMut(&mut Vec<u32>, T),
) {
    let at = piece.len();
    piece.resize(at + slots.len().div_ceil(WORD_BITS as usize), 0);
    for slot in slots.clone() {
        if let Some([value]) = get(slot) {
            let offset = slot - slots.start;
            piece[at + (offset / WORD_BITS) as usize] |= 1 << (offset % WORD_BITS);
            put(piece, *value);
        }
    }
    let count_at = piece.len();
    piece.push(0);
    for slot in slots.clone() {
        let Some(values) = get(slot).filter(|values| values.len() != 1) else { continue };
        piece[count_at] += 1;
        piece.extend([slot - slots.start, values.len() as u32]);
        let values_at = piece.len();
        values.iter().for_each(|value| put(piece, *value));
        debug_assert_eq!(piece.len() - values_at, values.len() * width);
    }
}

/// A field index that is being updated to the stored points. Slots of the file are used if their versions match.
pub struct RestoringField {
    index: FieldIndex,
    /// By slot: one more than the version of its point in the file; 0 if there is none, or the slot was dealt with.
    versions: Vec<u64>,
    is_restored: bool,
}

impl RestoringField {
    /// An index without a file: all points must be put.
    pub fn new(spec: Arc<FieldSpec>, placement: Placement) -> RestoringField {
        RestoringField { index: FieldIndex::new(spec, placement), versions: Vec::new(), is_restored: false }
    }

    /// Reads the file of an index with this definition. `stamp` is the number of the checkpoint it must belong to.
    pub fn load(
        spec: Arc<FieldSpec>,
        placement: Placement,
        path: &Path,
        stamp: u64,
    ) -> Result<RestoringField, CheckpointError> {
        let (keys, mut index) = (Column::new(&placement), FieldIndex::new(Arc::clone(&spec), placement));
        match image::load(&mut index, path, stamp) {
            Err(CheckpointError::Foreign { what: "index", .. }) => {}
            loaded => return loaded.map(|versions| RestoringField { index, versions, is_restored: true }),
        }
        // The values come last. To read the file twice spares a second copy of the pieces.
        let mut input = read_pieces(&spec, path, stamp, |_| Some(()))?;
        let numbers = stored_keys::read(&mut input, dictionary_of!(index.kind, mut))?;
        input.check_end()?;
        let mut loading = Loading { index, versions: Vec::new(), numbers, postings: Vec::new(), keys };
        read_pieces(&spec, path, stamp, |piece| loading.piece(piece))?;
        loading.add_postings();
        let Loading { mut index, versions, keys, .. } = loading;
        if let Kind::Float(ordered) | Kind::Datetime(ordered) | Kind::Integer { ordered: Some(ordered), .. } =
            &mut index.kind
        {
            *ordered = Ordered::restore(keys);
        }
        Ok(RestoringField { index, versions, is_restored: true })
    }

    /// The definition of the index.
    pub fn spec(&self) -> &Arc<FieldSpec> {
        self.index.spec()
    }

    /// The index, with the points that it has so far.
    pub fn index(&self) -> &FieldIndex {
        &self.index
    }

    /// Whether a file was read.
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Whether the index has the values of the point at `slot` in this version. If not, they must be put.
    pub fn keep(&mut self, slot: Slot, version: PointVersion) -> bool {
        match self.versions.get_mut(slot.index()).map(std::mem::take) {
            Some(of) if of == version + 1 => true,
            None | Some(0) => false,
            Some(_) => {
                self.index.remove(slot);
                false
            }
        }
    }

    /// Sets the values of the point at `slot`.
    pub fn put(&mut self, slot: Slot, values: FieldValues) {
        self.index.put(slot, values);
    }

    /// To be called when every stored point was kept or put. Other slots of the file are removed.
    pub fn finish(self) -> FieldIndex {
        let RestoringField { mut index, versions, .. } = self;
        let lost = (0..).zip(versions).filter(|(_, version)| *version != 0);
        lost.for_each(|(slot, _)| index.remove(Slot(slot)));
        index
    }
}

/// Reads a file up to its distinct values. `take` returns `None` if a piece is damaged.
fn read_pieces<'a>(
    spec: &FieldSpec,
    path: &'a Path,
    stamp: u64,
    mut take: impl FnMut(Piece<'_>) -> Option<()>,
) -> Result<Input<'a>, CheckpointError> {
    let (definition, mut input, mut bytes) = (definition(spec), Input::open(path)?, Vec::new());
    let header = input.header(FileTag::FIELD, fingerprint(&definition), stamp)?;
    input.sized_section(&mut bytes, "definition")?;
    if bytes != definition {
        return Err(input.foreign("index"));
    }
    for first in (0..header.bound).step_by(PIECE_SLOTS) {
        input.sized_section(&mut bytes, "slots")?;
        let words: Vec<u32> = bytes.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect();
        let len = PIECE_SLOTS.min(header.bound - first) as u32;
        take(Piece { first: first as u32, len, words: &words }).ok_or_else(|| input.damaged("slots"))?;
    }
    Ok(input)
}

/// What has been read so far.
struct Loading {
    index: FieldIndex,
    versions: Vec<u64>,
    /// The dictionary's numbers by those of the file.
    numbers: Vec<u32>,
    /// Numbers of values with their slots, which the dictionary is yet to get.
    postings: Vec<(u32, u32)>,
    /// For the order, which is sorted at the end.
    keys: Column<Key>,
}

/// Reads the words of a piece.
struct Piece<'a> {
    first: u32,
    len: u32,
    words: &'a [u32],
}

impl<'a> Piece<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u32]> {
        let (head, rest) = self.words.split_at_checked(count)?;
        self.words = rest;
        Some(head)
    }

    fn word(&mut self) -> Option<u32> {
        self.take(1)?.first().copied()
    }

    fn two_words(&mut self) -> Option<u64> {
        self.take(2).map(two_words)
    }

    /// The slots of a set, ascending.
    fn set(&mut self) -> Option<impl Iterator<Item = u32> + use<'a>> {
        let (first, len) = (self.first, self.len);
        let words = self.take(len.div_ceil(WORD_BITS) as usize)?;
        let is_in = move |offset: &u32| words[(*offset / WORD_BITS) as usize] >> (*offset % WORD_BITS) & 1 == 1;
        Some((0..len).filter(is_in).map(move |offset| first + offset))
    }

    /// Calls `found` with every slot that has values, and their words.
    fn values(&mut self, width: usize, mut found: impl FnMut(u32, &[u32]) -> Option<()>) -> Option<()> {
        for slot in self.set()? {
            found(slot, self.take(width)?)?;
        }
        for _ in 0..self.word()? {
            let offset = self.word().filter(|offset| *offset < self.len)?;
            let count = self.word()? as usize;
            found(self.first + offset, self.take(count.checked_mul(width)?)?)?;
        }
        Some(())
    }
}

fn two_words(words: &[u32]) -> u64 {
    words.iter().rev().fold(0, |value, word| value << 32 | u64::from(*word))
}

impl Loading {
    /// In the place of a version that was too far away from the others to be written. No point has it.
    const UNKNOWN_VERSION: u64 = u64::MAX;
    /// Are added together; of 8 bytes each.
    const POSTINGS_AT_ONCE: usize = 1 << 20;

    /// Returns `None` if the piece is damaged.
    fn piece(&mut self, mut piece: Piece<'_>) -> Option<()> {
        let lowest = piece.two_words()?;
        let version = |more: &u32| if *more == 0 { Some(0) } else { lowest.checked_add(u64::from(*more)) };
        for more in piece.take(piece.len as usize)? {
            self.versions.push(version(more)?);
        }
        // Pieces come in the order of their slots.
        self.index.nulls.append(piece.set()?).ok()?;
        self.index.others.append(piece.set()?).ok()?;
        for _ in 0..piece.word()? {
            let length = piece.two_words()?;
            let slots: Vec<u32> = piece.set()?.collect();
            for slot in &slots {
                if let Some(version) = self.versions.get_mut(*slot as usize).filter(|version| **version == 0) {
                    *version = Loading::UNKNOWN_VERSION;
                }
            }
            self.index.lengths.entry(length).or_default().append(slots).ok()?;
        }
        let width = if dictionary_of!(self.index.kind).is_some() { 1 } else { 2 };
        piece.values(width, |slot, words| self.put(slot, words))?;
        if self.postings.len() >= Loading::POSTINGS_AT_ONCE {
            self.add_postings();
        }
        piece.words.is_empty().then_some(())
    }

    fn add_postings(&mut self) {
        if let Some((dictionary, _)) = dictionary_of!(self.index.kind, mut) {
            dictionary.append(&mut self.postings);
        }
    }

    /// Returns `None` if a number is of no value, or the slot has values already.
    fn put(&mut self, slot: u32, words: &[u32]) -> Option<()> {
        self.index.indexed.insert(slot).then_some(())?;
        let is_text = matches!(self.index.kind, Kind::Text(_));
        let number = |word: &u32| match *word {
            ELEMENT_END if is_text => Some(ELEMENT_END),
            word => self.numbers.get(word as usize).copied(),
        };
        let mut numbers = || {
            let numbers = words.iter().map(number).collect::<Option<Vec<u32>>>()?;
            self.postings.extend(numbers.iter().filter(|number| **number != ELEMENT_END).map(|number| (*number, slot)));
            Some(numbers)
        };
        match &mut self.index.kind {
            Kind::Keyword(lookup) => lookup.put_numbers(slot, numbers()?),
            Kind::Integer { lookup: Some(lookup), ordered } => {
                lookup.put_numbers(slot, numbers()?);
                if ordered.is_some() {
                    let mut keys: Vec<Key> = lookup.keys_of(slot).map(ordered::key_of_integer).collect();
                    keys.sort_unstable();
                    self.keys.put(slot, &keys);
                }
            }
            Kind::Bool(lookup) => lookup.put_numbers(slot, numbers()?),
            Kind::Uuid(lookup) => lookup.put_numbers(slot, numbers()?),
            Kind::Geo(geo_index) => geo_index.lookup.put_numbers(slot, numbers()?),
            Kind::Text(text) => text.put_numbers(slot, numbers()?),
            Kind::Float(_) | Kind::Datetime(_) | Kind::Integer { lookup: None, .. } => {
                self.keys.put(slot, &words.as_chunks::<2>().0.iter().map(|pair| two_words(pair)).collect::<Vec<Key>>());
            }
        }
        Some(())
    }
}

/// The index as it is after writing and loading its values, and then its image.
#[cfg(test)]
pub(super) fn restored(index: &FieldIndex, bound: usize) -> FieldIndex {
    // In memory where there is such a folder: files are synced.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let path = folder.path().join("field");
    let mut writer = FieldWriter::create(index, &path, 1, bound).unwrap();
    for first in (0..bound).step_by(PIECE_SLOTS) {
        writer.take(index, Slot(first as u32), &vec![Some(1); PIECE_SLOTS.min(bound - first)]);
        writer.write().unwrap();
    }
    writer.finish().unwrap();
    let load = || RestoringField::load(Arc::clone(&index.spec), index.placement.clone(), &path, 1).unwrap().index;
    image::write(&load(), &path, 1, &vec![Some(1); bound]);
    load()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quiver_model::Payload;
    use quiver_model::field_index::{IntegerParams, KeywordParams, TextParams};
    use quiver_paging::testing::{Numbers, check_damage_is_found, check_golden};
    use serde_json::{Value, json};

    use super::*;
    use crate::index::tests::facet;

    fn kinds() -> Vec<FieldIndexKind> {
        let integer = |lookup, range| FieldIndexKind::Integer(IntegerParams { lookup, range });
        let text = |scoring| FieldIndexKind::Text(TextParams { scoring, ..TextParams::default() });
        vec![
            FieldIndexKind::Keyword(KeywordParams::default()),
            integer(None, None),
            integer(Some(false), None),
            integer(None, Some(false)),
            FieldIndexKind::Float,
            FieldIndexKind::Geo,
            text(None),
            text(Some(true)),
            FieldIndexKind::Bool,
            FieldIndexKind::Datetime,
            FieldIndexKind::Uuid,
        ]
    }

    /// A random value of any kind, often a unique one.
    fn value(numbers: &mut Numbers) -> Value {
        let n = numbers.below(1 << 30);
        match numbers.below(9) {
            0 => Value::Null,
            1 => json!(format!("word{n} red")),
            2 => json!(n),
            3 => json!(n as f64 / 8.0),
            4 => json!(n.is_multiple_of(2)),
            5 => json!(format!("20{:02}-01-01", n % 100)),
            6 => json!(uuid::Uuid::from_u128(n as u128).to_string()),
            7 => json!({"lon": (n % 3600) as f64 / 10.0 - 180.0, "lat": (n % 1800) as f64 / 10.0 - 90.0}),
            _ => (0..numbers.below(4)).map(|_| value(numbers)).collect(),
        }
    }

    /// An index, and the points in it with their versions.
    struct Fixture {
        index: FieldIndex,
        points: Vec<Option<(u64, Payload)>>,
    }

    impl Fixture {
        fn new(kind: FieldIndexKind, count: usize, numbers: &mut Numbers) -> Fixture {
            let spec = Arc::new(FieldSpec::new("v".parse().unwrap(), kind));
            let mut fixture = Fixture { index: FieldIndex::new(spec, Placement::default()), points: vec![None; count] };
            (0..count).for_each(|slot| fixture.change(slot, 1, numbers));
            fixture
        }

        fn change(&mut self, slot: usize, version: u64, numbers: &mut Numbers) {
            let at = Slot(slot as u32);
            if numbers.below(10) == 0 {
                self.index.remove(at);
                self.points[slot] = None;
            } else {
                let Value::Object(payload) = json!({"v": value(numbers)}) else { unreachable!() };
                let payload = Payload(payload);
                self.index.put(at, self.index.spec().select(&payload));
                self.points[slot] = Some((version, payload));
            }
        }

        fn versions(&self, first: usize) -> Vec<Option<u64>> {
            let points = self.points[first..].iter().take(PIECE_SLOTS);
            points.map(|point| point.as_ref().map(|(version, _)| *version)).collect()
        }

        /// Writes a file; `between` runs between the pieces.
        fn write(&mut self, path: &Path, mut between: impl FnMut(&mut Fixture)) {
            let mut writer = FieldWriter::create(&self.index, path, 5, self.points.len()).unwrap();
            for first in (0..self.points.len()).step_by(PIECE_SLOTS) {
                writer.take(&self.index, Slot(first as u32), &self.versions(first));
                between(self);
                writer.write().unwrap();
            }
            writer.finish().unwrap();
        }

        fn write_image(&self, path: &Path) -> usize {
            let versions = self.points.iter().map(|point| point.as_ref().map(|(version, _)| *version));
            image::write(&self.index, path, 5, &Vec::from_iter(versions))
        }

        /// Loads as a shard does when it is opened. Returns the index, and the number of payloads that were read.
        fn load(&self, path: &Path) -> (FieldIndex, usize) {
            let mut restoring =
                RestoringField::load(Arc::clone(self.index.spec()), Placement::default(), path, 5).unwrap();
            let mut read = 0;
            for (slot, (version, payload)) in (0..).zip(&self.points).filter_map(|(n, of)| Some((n, of.as_ref()?))) {
                if !restoring.keep(Slot(slot), *version) {
                    restoring.put(Slot(slot), self.index.spec().select(payload));
                    read += 1;
                }
            }
            (restoring.finish(), read)
        }

        fn check(&self, index: &FieldIndex) {
            for (slot, point) in (0..).zip(&self.points) {
                let payload = point.as_ref().map(|(_, payload)| payload);
                assert!(index.holds(Slot(slot), payload), "slot {slot} with {payload:?}");
            }
            assert_eq!(index.point_count(), self.index.point_count());
            assert_eq!(facet(index, None), facet(&self.index, None));
        }
    }

    #[test]
    fn a_file_written_during_changes_serves_all_unchanged_slots() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let mut numbers = Numbers(3);
        for kind in kinds() {
            let mut fixture = Fixture::new(kind, 2 * PIECE_SLOTS + 700, &mut numbers);
            let mut version = 1;
            let mut changed = std::collections::BTreeSet::new();
            fixture.write(&path, |fixture| {
                // Values are removed and added, so that the dictionary reuses numbers.
                for _ in 0..300 {
                    version += 1;
                    let slot = numbers.below(fixture.points.len());
                    fixture.change(slot, version, &mut numbers);
                    changed.insert(slot);
                }
            });
            let (index, read) = fixture.load(&path);
            fixture.check(&index);
            assert!(read <= changed.len(), "{read} payloads were read for {} changes", changed.len());
            // Changes before a piece was copied are in the file.
            assert!(read < changed.len(), "{read} payloads were read for {} changes", changed.len());
            let mut again = Fixture { index, points: fixture.points };
            (0..2_000).for_each(|n| again.change(n * 2 % again.points.len(), 9_999, &mut numbers));
            let index = restored(&again.index, again.points.len());
            again.check(&index);
        }
    }

    #[test]
    fn an_image_serves_all_unchanged_slots_and_can_be_changed() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut numbers, count) = (folder.path().join("field"), Numbers(7), 2 * PIECE_SLOTS + 700);
        for kind in kinds() {
            let mut fixture = Fixture::new(kind, count, &mut numbers);
            for version in 2..4 {
                // These changes leave garbage and free numbers.
                (0..count).step_by(2).for_each(|slot| fixture.change(slot, version, &mut numbers));
                fixture.write_image(&path);
                (0..100).for_each(|slot| fixture.change(slot, 10 + version, &mut numbers));
                let (index, read) = fixture.load(&path);
                fixture.check(&index);
                assert_eq!(read, fixture.points[..100].iter().flatten().count());
                fixture.index = index;
            }
        }
    }

    #[test]
    fn a_large_image_takes_several_steps_and_is_given_up_after_a_change() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut numbers) = (folder.path().join("field"), Numbers(8));
        let mut fixture = Fixture::new(FieldIndexKind::Keyword(KeywordParams::default()), 60_000, &mut numbers);
        assert!(fixture.write_image(&path) > 1);
        fixture.check(&fixture.load(&path).0);
        let changes: [fn(&mut FieldIndex); 2] = [|index| index.remove(Slot(7)), |index| _ = index.compact()];
        for change in changes {
            let mut writer = image::ImageWriter::create(&fixture.index, &path, 5, 60_000).unwrap();
            assert!(writer.take(&fixture.index, |_| None) && !writer.write().unwrap());
            change(&mut fixture.index);
            assert!(!writer.take(&fixture.index, |_| None));
        }
    }

    #[test]
    fn an_image_has_no_value_of_a_removed_point() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let key = ordered::key_of_float(123.456).to_le_bytes();
        for (kind, secret, bytes) in [
            (FieldIndexKind::Keyword(KeywordParams::default()), json!("secret"), &b"secret"[..]),
            (FieldIndexKind::Float, json!(123.456), &key[..]),
        ] {
            let mut index = Fixture::new(kind, 0, &mut Numbers(9)).index;
            for (slot, value) in (0..).zip([json!([1, "a"]), secret, json!([999, "z"])]) {
                let payload = Payload([("v".to_owned(), value)].into_iter().collect());
                index.put(Slot(slot), index.spec().select(&payload));
            }
            let is_stored = |index: &FieldIndex| {
                image::write(index, &path, 5, &[Some(1); 3]);
                fs::read(&path).unwrap().windows(bytes.len()).any(|window| window == bytes)
            };
            assert!(is_stored(&index));
            index.remove(Slot(1));
            assert!(!is_stored(&index));
        }
    }

    #[test]
    fn versions_too_far_apart_cost_a_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let mut numbers = Numbers(4);
        let mut fixture = Fixture::new(FieldIndexKind::Bool, 40, &mut numbers);
        for (point, version) in fixture.points.iter_mut().flatten().zip([0, u64::MAX >> 1, 1, u64::from(u32::MAX)]) {
            point.0 = version;
        }
        fixture.write(&path, |_| {});
        let (index, read) = fixture.load(&path);
        fixture.check(&index);
        assert_eq!(read, 2);
        // Deleted after the checkpoint.
        let is_far = |point: &Option<(u64, Payload)>| matches!(point, Some((version, _)) if *version == u64::MAX >> 1);
        let far = fixture.points.iter().position(is_far).unwrap();
        fixture.index.remove(Slot(far as u32));
        fixture.points[far] = None;
        let (index, read) = fixture.load(&path);
        fixture.check(&index);
        assert_eq!(read, 1);
    }

    #[test]
    fn any_damage_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let mut numbers = Numbers(5);
        for kind in kinds() {
            let mut fixture = Fixture::new(kind, 24, &mut numbers);
            let spec = Arc::clone(fixture.index.spec());
            let load = || RestoringField::load(Arc::clone(&spec), Placement::default(), &path, 5).map(|_| ());
            fixture.write(&path, |_| {});
            check_damage_is_found(&path, load);
            fixture.write_image(&path);
            check_damage_is_found(&path, load);
        }
    }

    #[test]
    fn files_of_another_index_or_checkpoint_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let mut numbers = Numbers(6);
        let mut all = kinds();
        all.push(FieldIndexKind::Text(TextParams { lowercase: Some(false), ..TextParams::default() }));
        for kind in &all {
            Fixture::new(kind.clone(), 5, &mut numbers).write(&path, |_| {});
            let load = |field: &str, kind: &FieldIndexKind, stamp| {
                let spec = Arc::new(FieldSpec::new(field.parse().unwrap(), kind.clone()));
                RestoringField::load(spec, Placement::default(), &path, stamp).map(|_| ())
            };
            load("v", kind, 5).unwrap();
            for other in all.iter().filter(|other| *other != kind) {
                assert!(matches!(load("v", other, 5), Err(CheckpointError::Foreign { what: "index", .. })));
            }
            assert!(matches!(load("w", kind, 5), Err(CheckpointError::Foreign { what: "index", .. })));
            assert!(matches!(load("v", kind, 6), Err(CheckpointError::Foreign { what: "checkpoint", .. })));
        }
    }

    /// The bytes of format 1 and of images. If they change, the format version or the layout must change, too.
    #[test]
    fn the_formats_bytes_are_golden() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("field");
        let (mut got, mut images) = (String::new(), String::new());
        let text = FieldIndexKind::Text(TextParams { phrase_matching: Some(true), ..TextParams::default() });
        for (kind, values) in [
            (FieldIndexKind::Keyword(KeywordParams::default()), [json!("b"), json!(["b", "a", null]), json!(7)]),
            (FieldIndexKind::Float, [json!(1.5), json!([-1, 2]), json!("x")]),
            (text, [json!("b a b"), json!(["a", "c"]), json!("")]),
        ] {
            let spec = Arc::new(FieldSpec::new("v".parse().unwrap(), kind));
            let mut fixture =
                Fixture { index: FieldIndex::new(Arc::clone(&spec), Placement::default()), points: Vec::new() };
            for (value, slot) in values.into_iter().zip(0..) {
                let Value::Object(payload) = json!({"v": value}) else { unreachable!() };
                fixture.index.put(Slot(slot), spec.select(&Payload(payload.clone())));
                fixture.points.push(Some((300 + u64::from(slot), Payload(payload))));
            }
            fixture.write(&path, |_| {});
            let hex: String = fs::read(&path).unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
            got += &format!("{hex}\n");
            fixture.write_image(&path);
            images.extend(fs::read(&path).unwrap().iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]));
        }
        check_golden("index/golden_image.txt", &images);
        check_golden("index/golden_checkpoint.txt", &got);
    }
}
