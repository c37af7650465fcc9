//! Dense vectors as rows of an index.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use half::f16;
use half::slice::HalfFloatSliceExt;
use quiver_model::collection::Datatype;
use quiver_model::vector::are_same;
use quiver_model::{Metric, Slot};
use quiver_paging::pager::{Arena, Cell, IndexFiles, Part, SCORED_AT_ONCE, Segments, Usage};
use quiver_paging::slots::{Bitmap, Pin, Slots, Unused};

use super::cache::{Copies, VectorCache, VectorSource};
use super::link_codes::LinkCodes;
use super::memory::IndexMemory;
use super::norms::Norms;
use super::params::IndexParams;
use super::rows::{FileKind, NotIntact, QueryBuffer, Rows};
use super::spread::Spread;
use super::storage::VectorStorage;
use crate::distance::{Code, CodeBits, Distances, Elsewhere, I32_SUM_DIM_MAX};
use crate::index::quantization::{CodeBuffer, CodeQuery, Codes, length};

/// Vectors of up to this dimension have no codes: a row is one cache line, as its code would be.
pub const UNCODED_DIM_MAX: usize = 16;

/// Vectors in rows of an arena, and their codes, if the metric allows any and they are shorter.
#[derive(Debug)]
pub struct DenseRows {
    pub(super) dim: usize,
    pub(in crate::index) kernel: Distances,
    vectors: Vectors,
    codes: Option<Codes>,
    /// Only for a graph with 1-bit codes.
    pub(super) link_codes: Option<Box<LinkCodes>>,
    /// Checksums, in memory, of vectors that may be in files or in the storage. 0 stands for an unknown one.
    checksums: Option<Arena<AtomicU32>>,
    /// Only under Dot.
    pub(in crate::index) norms: Option<Norms>,
    /// Only for a graph under Euclid or Manhattan.
    pub(in crate::index) spread: Option<Spread>,
    /// It is set if the owner of the index stores the vectors. Those in `vectors` are then only copies.
    pub(super) cache: Option<Arc<VectorCache>>,
}

/// How vectors are stored.
#[derive(Debug)]
enum Vectors {
    /// Without codes, walks read these rows: then they are padded with zeros to whole cache lines.
    Numbers(Arena<f32>),
    Halves(Arena<f16>),
    /// The codes are the vectors, of uint8.
    Codes,
}

/// A query that dense vectors are compared with.
#[derive(Clone, Copy, Debug)]
pub enum DenseQuery<'a> {
    /// A vector as long as a row.
    Numbers(&'a [f32]),
    /// A stored row.
    Halves(&'a [f16]),
    /// To be compared with codes.
    Code(CodeQuery<'a>),
}

impl DenseQuery<'_> {
    fn standing_for(what: Elsewhere) -> Self {
        DenseQuery::Code(CodeQuery::Row(Code { stands_for: Some(what), ..Code::whole(&[]) }))
    }
}

impl DenseRows {
    /// A row of an arena of vectors.
    #[inline]
    fn row<'a, T: Cell>(vectors: &'a Arena<T>, _pin: &'a Pin<'_>, slot: Slot) -> &'a [T] {
        let row = vectors.grown_ptr(slot.0);
        // SAFETY: the row is an allocated, initialised run of `width` numbers. It is written once per generation of its
        // slot, before a live bit or a link (which are read in acquire order) names the slot, and the next generation
        // does not begin while the pin lives.
        unsafe { std::slice::from_raw_parts(row, vectors.width()) }
    }

    /// Turns the vectors in memory into a cache of those in `source`. There must be none yet. Vectors that are their own codes stay as
    /// they are, because a search reads all that it visits.
    pub(in crate::index) fn with_source(
        mut self,
        source: Box<dyn VectorSource>,
        (slots, files): (&Arc<Slots>, &IndexFiles),
        storage: VectorStorage,
    ) -> DenseRows {
        let in_memory = Segments::shared(1, None, Part::Vectors);
        let (vectors, segments) = match (self.vectors, &self.codes) {
            (Vectors::Codes, _) => return DenseRows { vectors: Vectors::Codes, ..self },
            (vectors, None) => (vectors, None),
            (Vectors::Numbers(vectors), _) => {
                let vectors = vectors.with(in_memory);
                let segments = vectors.shared_segments();
                (Vectors::Numbers(vectors), Some(segments))
            }
            (Vectors::Halves(vectors), _) => {
                let vectors = vectors.with(in_memory);
                let segments = vectors.shared_segments();
                (Vectors::Halves(vectors), Some(segments))
            }
        };
        (self.vectors, self.codes) = (vectors, self.codes.map(Codes::with_cached_second_parts));
        let second_parts = self.codes().and_then(Codes::second_parts);
        let copies = segments.map(|segments| Copies {
            segments: [segments].into_iter().chain(second_parts.map(Arena::shared_segments)).collect(),
            vector_bytes: self.dim * self.number_bytes(),
            second_part_bytes: second_parts.map_or(0, Arena::width),
            spill: files.spill.clone(),
        });
        self.cache = Some(VectorCache::new(source, Arc::clone(slots), copies));
        self.keep_on_disk(storage.with_implied_placement(self.has_codes()));
        self
    }

    /// Returns false if the vectors are their own codes, which a start has to read.
    pub(in crate::index) fn can_defer(&self) -> bool {
        !matches!(self.vectors, Vectors::Codes)
    }

    /// Announces that these slots will get their vectors in any order.
    pub(in crate::index) fn promise(&self, slots: &Bitmap) {
        let end = if slots.is_dense() { slots.end() } else { return };
        self.codes.iter().flat_map(Codes::arenas).for_each(|arena| arena.promise(end));
        match &self.vectors {
            Vectors::Numbers(vectors) => vectors.promise(end),
            Vectors::Halves(vectors) => vectors.promise(end),
            Vectors::Codes => {}
        }
    }

    /// Makes room for the rows of these slots, which will be loaded in any order. There is at least one.
    pub(super) fn expect_rows(&self, slots: &Bitmap) {
        self.promise(slots);
        let (end, count) = (slots.end(), slots.count());
        self.codes().iter().flat_map(|codes| codes.arenas()).for_each(|arena| arena.reserve(end as u32 - 1));
        self.link_codes.iter().for_each(|links| links.forget(Slot(end as u32 - 1)));
        match &self.vectors {
            Vectors::Numbers(vectors) if !self.has_codes() => vectors.expect(end, count),
            Vectors::Halves(vectors) if !self.has_codes() => vectors.expect(end, count),
            _ => {}
        }
    }

    /// Writes the vector of a slot to memory. If it [is expected](DenseRows::expect_rows), the caller may hold the lock of another row.
    pub(super) fn write_copy(&self, slot: Slot, vector: &[f32], is_expected: bool) {
        // Copies that can be evicted never move to files, so writing them makes no room.
        let has_room = is_expected && !self.has_codes();
        match (&self.vectors, &self.codes) {
            (Vectors::Numbers(vectors), _) => Self::write_row(vectors, slot, vector, has_room),
            (Vectors::Halves(vectors), _) => {
                let mut halves = vec![f16::ZERO; self.dim];
                halves.convert_from_f32_slice(vector);
                Self::write_row(vectors, slot, &halves, has_room);
            }
            (Vectors::Codes, Some(codes)) => codes.write(slot, vector, &mut CodeBuffer::default()),
            (Vectors::Codes, None) => unreachable!("vectors that are codes have codes"),
        }
    }

    fn write_row<T: Cell + Copy>(vectors: &Arena<T>, slot: Slot, numbers: &[T], has_room: bool) {
        if !has_room {
            vectors.grow_to(slot.0);
        }
        // SAFETY: readers know a slot through its live bit or a link while they hold a pin, both were removed before the slot's last
        // generation ended, and `Slots` began this one after the pins of that time were dropped. Nobody reads a copy that is absent.
        unsafe { vectors.write_expected(slot.0, numbers) };
    }

    /// Evicts or moves to files what `storage` keeps on disk.
    pub(in crate::index) fn keep_on_disk(&self, storage: VectorStorage) {
        if storage.vectors_on_disk {
            self.cache.iter().for_each(|cache| cache.forbid());
            self.vector_segments().keep_on_disk();
        }
        self.code_segments().filter(|_| storage.codes_on_disk).for_each(Segments::keep_on_disk);
    }

    /// Where the vectors are.
    pub(in crate::index) fn vector_segments(&self) -> &Segments {
        match (&self.vectors, &self.codes) {
            (Vectors::Numbers(vectors), _) => vectors.segments(),
            (Vectors::Halves(vectors), _) => vectors.segments(),
            (Vectors::Codes, Some(codes)) => codes.arena().segments(),
            (Vectors::Codes, None) => unreachable!("vectors that are codes have codes"),
        }
    }

    /// Where the codes are, if there are any beside the vectors.
    pub(in crate::index) fn code_segments(&self) -> impl Iterator<Item = &Segments> {
        self.codes().into_iter().flat_map(Codes::arenas).map(Arena::segments)
    }

    /// The codes, if there are any beside the vectors.
    pub(in crate::index) fn codes(&self) -> Option<&Codes> {
        self.codes.as_ref().filter(|codes| !codes.is_exact())
    }

    /// The codes if they have 8 bits, also if they are the vectors themselves.
    pub(in crate::index) fn byte_codes(&self) -> Option<&Codes> {
        self.codes.as_ref().filter(|codes| codes.kernel().takes_rows())
    }

    /// Returns whether all second parts of the codes are in memory, if they have any.
    pub(in crate::index) fn has_whole_codes(&self) -> bool {
        self.codes().is_none_or(|codes| !codes.kernel().is_split() || (!self.is_evicted() && self.waiting_len() == 0))
    }

    /// Like [`Rows::encode`], but fails if the vector cannot be read.
    pub(in crate::index) fn write_code(
        &self,
        pin: &Pin<'_>,
        slot: Slot,
        sample: impl FnOnce() -> Vec<Slot>,
        buffer: &mut CodeBuffer,
    ) -> Result<(), NotIntact> {
        let Some(codes) = self.codes() else { return Ok(()) };
        let vector = self.read(pin, slot)?;
        codes.center_on(|| sample().into_iter().filter_map(|slot| self.read(pin, slot).ok()));
        if !self.encode_if_evicted(slot, &vector, buffer) {
            codes.write(slot, &vector, buffer);
        }
        Ok(())
    }

    /// Encodes a vector that gets no copy, which spares reading it again. Returns whether it has.
    pub(in crate::index) fn encode_if_evicted(&self, slot: Slot, vector: &[f32], buffer: &mut CodeBuffer) -> bool {
        let codes = self.codes().filter(|_| self.is_evicted());
        let Some((codes, center)) = codes.and_then(|codes| Some((codes, codes.center()?))) else { return false };
        codes.write_first_part(slot, vector, buffer);
        self.link_codes.iter().for_each(|links| links.add(slot, vector, center));
        true
    }

    /// Gives a dead slot the code of an encoded one, if the vectors are evicted. Returns whether it has.
    pub(in crate::index) fn copy_code_if_evicted(&self, pin: &Pin<'_>, from: Slot, to: Slot) -> bool {
        let Some(codes) = self.codes().filter(|_| self.is_evicted()) else { return false };
        codes.arenas().for_each(|arena| arena.reserve(to.0));
        codes.store(to, codes.first_part(pin, from));
        true
    }

    /// Returns the vector of a slot, unless a faulty device has changed it or it cannot be read.
    pub(in crate::index) fn intact_vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Cow<'a, [f32]>> {
        if let Some(verified) = self.is_evicted().then(|| self.recent_vector(slot)).flatten() {
            return Some(Cow::Owned(verified.to_vec()));
        }
        let vector = self.read(pin, slot).ok()?;
        let is_from_memory = self.cache.is_none() || matches!(vector, Cow::Borrowed(_));
        let is_safe = is_from_memory && !self.vector_segments().has_files();
        (is_safe || checksum(&vector) == self.checksum(slot)).then_some(vector)
    }

    /// Returns whether a slot has this vector, bit for bit. Its checksum usually spares reading another one.
    pub(in crate::index) fn holds(&self, pin: &Pin<'_>, slot: Slot, vector: &[f32]) -> bool {
        let may_be_same = self.has_copies(&[slot]) || [0, checksum(vector)].contains(&self.checksum(slot));
        may_be_same && self.intact_vector(pin, slot).is_some_and(|held| are_same(&held, vector))
    }

    /// The vector that the code of an encoded slot stands for, if it can be decoded.
    pub(in crate::index) fn decoded(&self, pin: &Pin<'_>, slot: Slot) -> Option<Vec<f32>> {
        self.codes()?.decode(pin, slot)
    }

    /// Of a vector as it is stored.
    pub(in crate::index) fn number_bytes(&self) -> usize {
        match self.vectors {
            Vectors::Numbers(_) => size_of::<f32>(),
            Vectors::Halves(_) => size_of::<f16>(),
            Vectors::Codes => 1,
        }
    }

    /// That of the vector that was written to a slot; 0 if there can be no files.
    pub(in crate::index) fn checksum(&self, slot: Slot) -> u32 {
        let row = self.checksums.as_ref().and_then(|checksums| checksums.row(slot.0));
        row.map_or(0, |row| row[0].load(Ordering::Relaxed))
    }

    pub(in crate::index) fn set_checksum(&self, slot: Slot, checksum: u32) {
        if let Some(checksums) = &self.checksums {
            checksums.grow_to(slot.0);
            checksums.grown(slot.0)[0].store(checksum, Ordering::Relaxed);
        }
    }

    /// As [`Norms::get`].
    #[inline]
    pub(in crate::index) fn length(&self, slot: Slot) -> f32 {
        self.norms.as_ref().map_or(0.0, |norms| norms.get(slot))
    }

    /// The vector of a slot as a query, as it is stored.
    #[inline]
    fn stored_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> DenseQuery<'a> {
        self.load(&[slot]);
        if !self.has_copies(&[slot]) {
            return DenseQuery::standing_for(Elsewhere::Vector(slot));
        }
        match (&self.vectors, &self.codes) {
            (Vectors::Numbers(vectors), _) => DenseQuery::Numbers(Self::row(vectors, pin, slot)),
            (Vectors::Halves(vectors), _) => DenseQuery::Halves(Self::row(vectors, pin, slot)),
            (Vectors::Codes, _) => unreachable!("codes of bytes are queries"),
        }
    }

    /// Fills `out` with the numbers of a slot's vector from `from` on.
    fn decode(&self, pin: &Pin<'_>, slot: Slot, from: usize, out: &mut [f32]) {
        let range = from..from + out.len();
        match (&self.vectors, &self.codes) {
            (Vectors::Numbers(vectors), _) => out.copy_from_slice(&Self::row(vectors, pin, slot)[range]),
            (Vectors::Halves(vectors), _) => Self::row(vectors, pin, slot)[range].convert_to_f32_slice(out),
            (Vectors::Codes, Some(codes)) => {
                out.iter_mut().zip(&codes.bytes(pin, slot)[range]).for_each(|(x, byte)| *x = f32::from(*byte));
            }
            (Vectors::Codes, None) => unreachable!("vectors that are codes have codes"),
        }
    }

    /// As [`Rows::score`], for all queries but those of graph searches.
    fn score_precisely(&self, pin: &Pin<'_>, query: DenseQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        if !self.is_evicted() {
            self.load(slots);
        }
        match (query, &self.codes) {
            (DenseQuery::Code(CodeQuery::Row(Code { stands_for: Some(what), .. })), _) => match what {
                Elsewhere::Vector(slot) => self.score_between_stored(slot, slots, out),
                Elsewhere::LinkCode(slot) => self.score_link_codes(pin, slot, slots, out),
            },
            (DenseQuery::Code(code), Some(codes)) => codes.estimate(pin, code, slots, out),
            (DenseQuery::Code(_), None) => unreachable!("a code is made by codes"),
            _ if self.has_copies(slots) => self.score_copies(pin, query, slots, out),
            (DenseQuery::Numbers(query), _) => self.score_stored(pin, query, slots, out),
            (DenseQuery::Halves(query), _) => self.score_stored(pin, &query.to_f32_vec(), slots, out),
        }
    }

    /// Compares a vector with the copies of slots.
    #[inline]
    pub(super) fn score_copies(&self, pin: &Pin<'_>, query: DenseQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        match (query, &self.vectors) {
            (DenseQuery::Numbers(query), Vectors::Numbers(vectors)) => {
                self.score_numbers(vectors, pin, query, slots, out)
            }
            _ => self.score_decoded(pin, query, slots, out),
        }
    }

    #[inline]
    fn score_numbers(&self, vectors: &Arena<f32>, _pin: &Pin<'_>, query: &[f32], slots: &[Slot], out: &mut [f32]) {
        vectors.score_rows(slots, size_of_val(query), out, |starts, out| {
            let mut rows: [&[f32]; SCORED_AT_ONCE] = [&[]; SCORED_AT_ONCE];
            for (row, start) in rows.iter_mut().zip(starts) {
                // SAFETY: as in `row`.
                *row = unsafe { std::slice::from_raw_parts(*start, vectors.width()) };
            }
            self.kernel.distances(query, &rows[..starts.len()], out);
        });
    }

    /// Compares vectors that are not stored as f32: decodes some rows at a time, 256 numbers of each, and adds up the
    /// distances of these parts.
    #[cold]
    fn score_decoded(&self, pin: &Pin<'_>, query: DenseQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        const ROWS: usize = 8;
        const PART: usize = 256;
        let (mut of_query, mut of_rows) = ([0.0; PART], [[0.0; PART]; ROWS]);
        for (slots, out) in slots.chunks(ROWS).zip(out.chunks_mut(ROWS)) {
            let ahead = self.dim.min(2 * PART);
            slots.iter().for_each(|slot| match (&self.vectors, &self.codes) {
                (Vectors::Halves(vectors), _) => vectors.prefetch(slot.0, ahead * size_of::<f16>()),
                (Vectors::Codes, Some(codes)) => codes.prefetch(*slot, ahead),
                _ => {}
            });
            out.fill(0.0);
            for from in (0..self.dim).step_by(PART) {
                let len = PART.min(self.dim - from);
                let of_query = &mut of_query[..len];
                match query {
                    DenseQuery::Numbers(query) => of_query.copy_from_slice(&query[from..from + len]),
                    DenseQuery::Halves(query) => query[from..from + len].convert_to_f32_slice(of_query),
                    DenseQuery::Code(_) => unreachable!("codes are compared with codes"),
                }
                for (buffer, slot) in of_rows.iter_mut().zip(slots) {
                    self.decode(pin, *slot, from, &mut buffer[..len]);
                }
                let mut rows: [&[f32]; ROWS] = [&[]; ROWS];
                rows.iter_mut().zip(&of_rows).for_each(|(row, buffer)| *row = &buffer[..len]);
                let mut of_part = [0.0; ROWS];
                self.kernel.distances(of_query, &rows[..slots.len()], &mut of_part[..slots.len()]);
                out.iter_mut().zip(of_part).for_each(|(sum, distance)| *sum += distance);
            }
        }
    }
}

impl Rows for DenseRows {
    type Vector = [f32];
    type Query<'a> = DenseQuery<'a>;

    const IS_SYMMETRIC: bool = true;
    const SCANNED_PER_WALKED: f64 = 4.0;
    const FILE: FileKind = FileKind::Graph;

    fn new(_slots: &Arc<Slots>, params: &IndexParams, kernel: Distances, files: Option<&IndexFiles>) -> DenseRows {
        let IndexParams { dim, metric, m, storage, .. } = *params;
        let checksums = files.map(|_| Arena::new(1));
        let norms = (metric == Metric::Dot && m > 0).then(|| Norms::new(storage.is_inverted));
        let has_hubs = matches!(metric, Metric::Euclid | Metric::Manhattan) && m > 0 && !storage.is_inverted;
        let spread = has_hubs.then(Spread::new);
        let is_byte_metric = matches!(metric, Metric::Euclid | Metric::Dot);
        if storage.datatype == Datatype::Uint8 && is_byte_metric && dim <= I32_SUM_DIM_MAX {
            let codes = Some(Codes::of_bytes(dim, metric, files));
            let rows = DenseRows {
                dim,
                kernel,
                vectors: Vectors::Codes,
                codes,
                link_codes: None,
                checksums,
                norms,
                spread,
                cache: None,
            };
            rows.keep_on_disk(storage);
            return rows;
        }
        let is_coded = m > 0 && dim > UNCODED_DIM_MAX && metric != Metric::Manhattan;
        // Without codes, the vectors are read as often as codes would be.
        let segments = Segments::shared(1, files, if is_coded { Part::Vectors } else { Part::Codes });
        let vectors = match storage.datatype {
            Datatype::Float16 => Vectors::Halves(Arena::packed(dim).with(segments)),
            _ if is_coded => Vectors::Numbers(Arena::packed(dim).with(segments)),
            _ => Vectors::Numbers(Arena::new(dim.next_multiple_of(16)).with(segments)),
        };
        let codes = is_coded.then(|| Codes::new(dim, metric, storage.code_bits(), files));
        let needs_link_codes = is_coded && storage.codes == CodeBits::One && !storage.is_inverted;
        let link_codes = files.filter(|_| needs_link_codes).map(|files| Box::new(LinkCodes::new(dim, metric, files)));
        let rows = DenseRows { dim, kernel, vectors, codes, link_codes, checksums, norms, spread, cache: None };
        rows.keep_on_disk(storage.with_implied_placement(is_coded));
        rows
    }

    fn dense(&self) -> Option<&DenseRows> {
        Some(self)
    }

    fn numbers(vector: &[f32]) -> &[f32] {
        vector
    }

    fn fits(&self, vector: &[f32]) -> bool {
        vector.len() == self.dim
    }

    fn write(&self, slot: Slot, vector: &[f32]) {
        assert!(self.fits(vector));
        match &self.cache {
            Some(cache) if self.has_codes() => cache.put(slot, || self.write_copy(slot, vector, false)),
            Some(cache) => {
                // This may make room, so it must not happen under the lock of the cache.
                cache.give_up(slot);
                self.write_copy(slot, vector, false);
                cache.put(slot, || ());
            }
            None => self.write_copy(slot, vector, false),
        }
        if let Some(codes) = &self.codes {
            // A damaged link may lead here before the slot is encoded.
            codes.arenas().for_each(|arena| arena.reserve(slot.0));
        }
        self.link_codes.iter().for_each(|links| links.forget(slot));
        if self.checksums.is_some() {
            self.set_checksum(slot, checksum(vector));
        }
        self.norms.iter().for_each(|norms| norms.set(slot, length(vector)));
        self.spread.iter().for_each(|spread| spread.set(slot, length(vector)));
    }

    fn write_placeholder(&self, pin: &Pin<'_>, slot: Slot, neighbor: Option<Slot>) {
        let vector = neighbor.and_then(|neighbor| self.read(pin, neighbor).ok());
        self.write(slot, &vector.unwrap_or_else(|| vec![0.0; self.dim].into()));
    }

    fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Cow<'a, [f32]> {
        self.read(pin, slot).expect("rows without a source have their vectors")
    }

    #[inline]
    fn read<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Result<Cow<'a, [f32]>, NotIntact> {
        self.load(&[slot]);
        if !self.has_copies(&[slot]) {
            return self.stored_vector(slot).map(|vector| Cow::Owned(vector.to_vec())).ok_or(NotIntact);
        }
        if let Vectors::Numbers(vectors) = &self.vectors {
            return Ok(Cow::Borrowed(&Self::row(vectors, pin, slot)[..self.dim]));
        }
        let mut vector = vec![0.0; self.dim];
        self.decode(pin, slot, 0, &mut vector);
        Ok(Cow::Owned(vector))
    }

    fn is_intact(&self, pin: &Pin<'_>, slot: Slot) -> bool {
        self.intact_vector(pin, slot).is_some()
    }

    fn query<'a>(&'a self, vector: &'a [f32], buffer: &'a mut QueryBuffer) -> DenseQuery<'a> {
        let QueryBuffer { padded, code } = buffer;
        let width = match (&self.vectors, &self.codes) {
            (Vectors::Codes, Some(codes)) if vector.iter().all(|x| f32::from(*x as u8) == *x) => {
                return DenseQuery::Code(codes.code_query(vector, code));
            }
            (Vectors::Numbers(vectors), _) => vectors.width(),
            _ => self.dim,
        };
        padded.clear();
        padded.extend_from_slice(vector);
        padded.resize(width, 0.0);
        DenseQuery::Numbers(padded)
    }

    fn encode(&self, pin: &Pin<'_>, slot: Slot, sample: impl FnOnce() -> Vec<Slot>, buffer: &mut CodeBuffer) {
        self.write_code(pin, slot, sample, buffer).expect("rows without a source have their vectors");
    }

    fn has_codes(&self) -> bool {
        self.codes().is_some()
    }

    fn code_query<'a: 'b, 'b>(
        &'a self,
        query: DenseQuery<'a>,
        by_codes: bool,
        buffer: &'b mut CodeBuffer,
    ) -> DenseQuery<'b> {
        match (query, &self.codes) {
            (DenseQuery::Numbers(numbers), Some(codes)) if by_codes && codes.has_center() => {
                DenseQuery::Code(codes.code_query(&numbers[..self.dim], buffer))
            }
            _ => query,
        }
    }

    fn lower_bound_query<'a: 'b, 'b>(&'a self, query: DenseQuery<'a>, buffer: &'b mut CodeBuffer) -> DenseQuery<'b> {
        match (query, &self.codes) {
            (DenseQuery::Numbers(numbers), Some(codes)) if codes.has_center() => {
                DenseQuery::Code(codes.lower_bound_query(&numbers[..self.dim], buffer))
            }
            _ => query,
        }
    }

    #[inline]
    fn slot_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> DenseQuery<'a> {
        let code = self.codes.as_ref().and_then(|codes| {
            if self.is_evicted() {
                return codes.coarse_row(pin, slot);
            }
            self.load(&[slot]);
            codes.row(pin, slot)
        });
        match code {
            Some(code) => DenseQuery::Code(CodeQuery::Row(code)),
            None if self.link_codes_for(slot).is_some() => DenseQuery::standing_for(Elsewhere::LinkCode(slot)),
            None => self.stored_query(pin, slot),
        }
    }

    fn coarse_slot_query<'a>(
        &'a self,
        pin: &'a Pin<'_>,
        slot: Slot,
        buffer: &'a mut CodeBuffer,
    ) -> Option<DenseQuery<'a>> {
        let codes = self.codes.as_ref().filter(|codes| codes.is_coarse() && !codes.is_too_coarse(slot))?;
        Some(DenseQuery::Code(match self.slot_query(pin, slot) {
            DenseQuery::Code(CodeQuery::Row(row)) if row.stands_for.is_none() => codes.row_as_query(row, buffer),
            DenseQuery::Code(CodeQuery::Row(Code { stands_for: Some(Elsewhere::LinkCode(_)), .. })) => {
                codes.other_row_as_query(self.link_codes_for(slot)?, (pin, slot), buffer)
            }
            _ => codes.code_query(&self.read(pin, slot).ok()?, buffer),
        }))
    }

    fn exact_slot_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<DenseQuery<'a>> {
        let codes = self.codes()?;
        (!codes.is_too_coarse(slot)).then(|| self.stored_query(pin, slot))
    }

    fn mark_too_coarse(&self, slot: Slot) {
        if let Some(codes) = &self.codes {
            codes.mark_too_coarse(slot);
        }
    }

    fn fine_query<'a>(&'a self, query_code: DenseQuery<'a>) -> Option<DenseQuery<'a>> {
        match (query_code, &self.codes) {
            (DenseQuery::Code(code), Some(codes)) if !self.is_evicted() => codes.fine(code).map(DenseQuery::Code),
            _ => None,
        }
    }

    fn candidates_per_hit(&self) -> usize {
        match self.codes() {
            None => 1,
            Some(codes) => match codes.bits() {
                CodeBits::One => 16,
                _ if codes.is_coarse() => 4,
                _ => 2,
            },
        }
    }

    fn vector_bytes(&self) -> u64 {
        (self.dim * size_of::<f32>()) as u64
    }

    fn walked_bytes(&self) -> usize {
        match (&self.codes, &self.vectors) {
            // The planner's costs follow the cache lines that are read.
            (Some(codes), _) if codes.kernel().is_split() => codes.walk_bytes().next_multiple_of(64),
            (Some(codes), _) => codes.walk_bytes(),
            (None, Vectors::Halves(vectors)) => vectors.width() * size_of::<f16>(),
            (None, _) => self.dim * size_of::<f32>(),
        }
    }

    fn scanned_per_row_of_links(&self) -> f64 {
        1.0 + 1024.0 / self.walked_bytes() as f64
    }

    #[inline]
    fn score(&self, pin: &Pin<'_>, query: DenseQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        match (query, &self.codes) {
            (DenseQuery::Code(code @ CodeQuery::Coarse(_)), Some(codes)) => codes.estimate(pin, code, slots, out),
            _ => self.score_precisely(pin, query, slots, out),
        }
    }

    /// The length of the vector where distances grow with it.
    #[inline]
    fn scale(&self, pin: &Pin<'_>, slot: Slot) -> f32 {
        if self.kernel.metric() != Metric::Dot {
            return 1.0;
        }
        let mut distance = [0.0];
        self.score(pin, self.slot_query(pin, slot), &[slot], &mut distance);
        (-distance[0]).max(0.0).sqrt()
    }

    #[inline]
    fn distance(&self, query: &[f32], vector: &[f32]) -> f32 {
        self.kernel.distance(query, vector)
    }

    fn has_files(&self) -> bool {
        self.is_evicted() || self.vector_segments().has_files()
    }

    fn read_ahead(&self, slots: &[Slot]) {
        match &self.vectors {
            _ if self.is_evicted() => _ = self.stored_vectors(&slots[..slots.len().min(self.recent_count())]),
            Vectors::Numbers(vectors) => vectors.read_ahead(slots),
            Vectors::Halves(vectors) => vectors.read_ahead(slots),
            Vectors::Codes => {}
        }
    }

    fn release(&self, unused: &Unused) {
        match &self.vectors {
            Vectors::Numbers(vectors) => vectors.release(unused),
            Vectors::Halves(vectors) => vectors.release(unused),
            Vectors::Codes => {}
        }
        self.codes.iter().flat_map(Codes::arenas).for_each(|arena| arena.release(unused));
        self.link_codes.iter().for_each(|links| links.release(unused));
        self.cache.iter().for_each(|cache| cache.shrink_to(unused.first()));
        self.checksums.iter().for_each(|checksums| checksums.release(unused));
        self.norms.iter().for_each(|norms| norms.release(unused));
        self.spread.iter().for_each(|spread| spread.release(unused));
    }

    fn memory(&self) -> IndexMemory {
        let stored =
            Usage { file_bytes: self.cache.as_ref().map_or(0, |cache| cache.stored_bytes()), ..Usage::default() };
        IndexMemory {
            vectors: self.vector_segments().usage() + stored,
            codes: self
                .code_segments()
                .map(Segments::usage)
                .chain(self.link_codes.as_deref().map(LinkCodes::usage))
                .sum(),
            slots: self.checksums.as_ref().map(Arena::usage).unwrap_or_default()
                + self.norms.as_ref().map(Norms::usage).unwrap_or_default()
                + self.spread.as_ref().map(Spread::usage).unwrap_or_default(),
            ..IndexMemory::default()
        }
    }
}

/// The checksum of a vector as it is stored: decoding loses nothing. A [`VectorSource`] computes it in the same way.
pub(super) fn checksum(vector: &[f32]) -> u32 {
    crc32fast::hash(bytemuck::cast_slice(vector))
}
