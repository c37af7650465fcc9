//! Multivectors as rows of an index. Memory holds their codes, and the storage of their shard holds the only copy of their values.
//!
//! A read from the storage may [fail](super::stored) in the same ways as that of a dense vector.

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use quiver_model::stop::{Stop, Stopped};
use quiver_model::vector::{are_same, normalize};
use quiver_model::{MultiVector, Slot};
use quiver_paging::pager::{IndexFiles, Usage};
use quiver_paging::slots::{Pin, SlotValues, Slots, Unused};

use super::cache::VectorSource;
use super::dense_rows::checksum;
use super::memory::IndexMemory;
use super::params::IndexParams;
use super::rows::{FileKind, NotIntact, QueryBuffer, Rows, UNREADABLE};
use crate::distance::{Distances, MaxSimQuery, max_sim_until};
use crate::index::quantization::{CodeBuffer, TokenCoder, TokenCodes};

/// Multivectors are read in parallel until they have this many values together.
const READ_VALUES_MAX: usize = 256 << 10;

/// Multivectors, which are compared by MaxSim. They have no graph, so the methods of [`Rows`] that serve one do no more than they must.
pub struct MultiRows {
    pub(in crate::index) coder: TokenCoder,
    kernel: Distances,
    documents: SlotValues<Arc<Document>>,
    source: Option<Box<dyn VectorSource>>,
    /// Whether rows are normalized for comparisons, although they are stored unchanged.
    is_unscaled: bool,
    /// The number of multivectors that have been written, and of their rows.
    written: [AtomicU64; 2],
    /// The number of rows that have been encoded since [`MultiRows::take_encoded_rows`].
    encoded_rows: AtomicUsize,
}

/// What memory holds of one multivector.
#[derive(Debug)]
pub(in crate::index) struct Document {
    pub(in crate::index) codes: TokenCodes,
    pub(in crate::index) checksum: u32,
    /// It is present only if the index has no source.
    vector: Option<Box<MultiVector>>,
}

/// A multivector as a query.
#[derive(Clone, Copy, Debug)]
pub struct MultiQuery<'a> {
    vector: &'a MultiVector,
    /// Distances are multiplied by this.
    factor: f32,
}

impl fmt::Debug for MultiRows {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("MultiRows").field("written", &self.written).finish_non_exhaustive()
    }
}

impl MultiRows {
    /// Leaves the values of all multivectors to `source`. There must be none yet.
    pub(in crate::index) fn with_source(self, source: Box<dyn VectorSource>, is_unscaled: bool) -> MultiRows {
        source.expect_reads();
        MultiRows { source: Some(source), is_unscaled, ..self }
    }

    pub(in crate::index) fn is_unscaled(&self) -> bool {
        self.is_unscaled
    }

    pub(in crate::index) fn take_encoded_rows(&self) -> usize {
        self.encoded_rows.swap(0, Ordering::Relaxed)
    }

    /// Returns the average number of rows, which is at least 1.
    pub(in crate::index) fn mean_row_count(&self) -> usize {
        let [vectors, rows] = self.written.each_ref().map(|count| count.load(Ordering::Relaxed));
        (rows / vectors.max(1)).max(1) as usize
    }

    /// The slot must have been seen live under the pin.
    pub(in crate::index) fn document<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> &'a Arc<Document> {
        self.documents.get_seen(pin, slot).expect("a slot that was seen live has a multivector")
    }

    /// Takes the codes of a multivector that the source has.
    pub(in crate::index) fn restore(&self, slot: Slot, codes: TokenCodes, checksum: u32) {
        self.put(slot, Arc::new(Document { codes, checksum, vector: None }));
    }

    pub(in crate::index) fn put(&self, slot: Slot, document: Arc<Document>) {
        let [vectors, rows] = &self.written;
        vectors.fetch_add(1, Ordering::Relaxed);
        rows.fetch_add(document.codes.row_count() as u64, Ordering::Relaxed);
        self.documents.put(slot, document);
    }

    /// Stops counting the multivector of a dead slot. This must precede the release of the slot, after which no pin protects it.
    pub(in crate::index) fn remove(&self, slot: Slot) {
        self.documents.remove(slot);
    }

    /// Returns stored values as they are compared.
    pub(in crate::index) fn scaled<'a>(&self, stored: &'a [f32]) -> Cow<'a, [f32]> {
        let mut values = Cow::Borrowed(stored);
        if self.is_unscaled {
            values.to_mut().chunks_exact_mut(self.coder.dim()).for_each(normalize);
        }
        values
    }

    /// Passes the stored values of each slot to `take`, with its position in `slots`, unless they cannot be read.
    pub(in crate::index) fn read_each(
        &self,
        (pin, stop): (&Pin<'_>, &Stop),
        slots: &[Slot],
        take: &mut dyn FnMut(usize, &[f32]),
    ) -> Result<(), Stopped> {
        let len = |slot: Slot| self.document(pin, slot).codes.row_count() * self.coder.dim();
        let mut first = 0;
        while let Some(&next) = slots.get(first) {
            stop.poll()?;
            let Some(source) = &self.source else {
                self.document(pin, next).vector.iter().for_each(|vector| take(first, vector.values()));
                first += 1;
                continue;
            };
            let (mut wanted, mut total) = (Vec::new(), 0);
            while let Some(&slot) = slots.get(first + wanted.len()).filter(|_| total < READ_VALUES_MAX) {
                wanted.push((slot, self.document(pin, slot).checksum));
                total += len(slot);
            }
            source.read(&wanted, &|nth| len(wanted[nth].0), &mut |nth, values, sum| {
                if sum == wanted[nth].1 {
                    take(first + nth, values);
                }
            });
            first += wanted.len();
        }
        stop.poll()
    }

    /// Returns the multivector of a slot, unless it cannot be read.
    pub(in crate::index) fn intact_vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Cow<'a, MultiVector>> {
        if let Some(vector) = &self.document(pin, slot).vector {
            return Some(Cow::Borrowed(vector));
        }
        let mut vector = None;
        let mut take = |_, values: &[f32]| vector = MultiVector::new(self.coder.dim(), values.to_vec());
        self.read_each((pin, &Stop::new()), &[slot], &mut take).ok()?;
        vector.map(Cow::Owned)
    }

    /// Returns whether a slot has this multivector, bit for bit. Its checksum usually spares reading another one.
    pub(in crate::index) fn holds(&self, pin: &Pin<'_>, slot: Slot, vector: &MultiVector) -> bool {
        self.document(pin, slot).checksum == checksum(vector.values())
            && self.intact_vector(pin, slot).is_some_and(|held| are_same(held.values(), vector.values()))
    }

    /// Computes the exact distances of `slots`. They may be [`UNREADABLE`].
    pub(in crate::index) fn distances(
        &self,
        (pin, stop): (&Pin<'_>, &Stop),
        query: &MaxSimQuery<'_>,
        slots: &[Slot],
        out: &mut [f32],
    ) -> Result<(), Stopped> {
        out.fill(UNREADABLE);
        self.read_each((pin, stop), slots, &mut |nth, stored| {
            out[nth] = query.distance(&self.scaled(stored), stop).unwrap_or(f32::INFINITY);
        })
    }

    pub(in crate::index) fn exact_query<'a>(&'a self, values: &'a [f32]) -> MaxSimQuery<'a> {
        MaxSimQuery::new(&self.kernel, self.coder.dim(), values)
    }

    fn zero(&self) -> MultiVector {
        MultiVector::new(self.coder.dim(), vec![0.0; self.coder.dim()]).expect("an index has at least one dimension")
    }
}

impl Rows for MultiRows {
    type Vector = MultiVector;
    type Query<'a> = MultiQuery<'a>;

    const IS_SYMMETRIC: bool = false;
    const SCANNED_PER_WALKED: f64 = 1.0;
    const FILE: FileKind = FileKind::MultiGraph;

    fn new(slots: &Arc<Slots>, params: &IndexParams, kernel: Distances, _files: Option<&IndexFiles>) -> MultiRows {
        MultiRows {
            coder: TokenCoder::new(params.dim, params.metric),
            kernel,
            documents: SlotValues::new(Arc::clone(slots)),
            source: None,
            is_unscaled: false,
            written: Default::default(),
            encoded_rows: AtomicUsize::new(0),
        }
    }

    fn multi(&self) -> Option<&MultiRows> {
        Some(self)
    }

    fn numbers(vector: &MultiVector) -> &[f32] {
        vector.values()
    }

    fn fits(&self, vector: &MultiVector) -> bool {
        vector.dim() == self.coder.dim()
    }

    fn write(&self, slot: Slot, vector: &MultiVector) {
        let (codes, checksum) = (self.coder.encode(&self.scaled(vector.values())), checksum(vector.values()));
        let vector = self.source.is_none().then(|| Box::new(vector.clone()));
        self.encoded_rows.fetch_add(codes.row_count(), Ordering::Relaxed);
        self.put(slot, Arc::new(Document { codes, checksum, vector }));
    }

    fn write_placeholder(&self, pin: &Pin<'_>, slot: Slot, neighbor: Option<Slot>) {
        match neighbor {
            Some(neighbor) => self.put(slot, Arc::clone(self.document(pin, neighbor))),
            None => self.write(slot, &self.zero()),
        }
    }

    fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Cow<'a, MultiVector> {
        self.read(pin, slot).expect("rows without a source have their vectors")
    }

    fn read<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Result<Cow<'a, MultiVector>, NotIntact> {
        self.intact_vector(pin, slot).ok_or(NotIntact)
    }

    fn is_intact(&self, pin: &Pin<'_>, slot: Slot) -> bool {
        self.intact_vector(pin, slot).is_some()
    }

    fn query<'a>(&'a self, vector: &'a MultiVector, _room: &'a mut QueryBuffer) -> MultiQuery<'a> {
        MultiQuery { vector, factor: 1.0 }
    }

    fn encode(&self, _pin: &Pin<'_>, _slot: Slot, _sample: impl FnOnce() -> Vec<Slot>, _room: &mut CodeBuffer) {}

    fn has_codes(&self) -> bool {
        false
    }

    fn code_query<'a: 'b, 'b>(&'a self, query: MultiQuery<'a>, _: bool, _: &'b mut CodeBuffer) -> MultiQuery<'b> {
        query
    }

    fn lower_bound_query<'a: 'b, 'b>(&'a self, query: MultiQuery<'a>, _: &'b mut CodeBuffer) -> MultiQuery<'b> {
        query
    }

    fn slot_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> MultiQuery<'a> {
        let vector =
            self.document(pin, slot).vector.as_ref().expect("only rows without a source are reachable by callers");
        MultiQuery { vector, factor: 1.0 / vector.rows().len() as f32 }
    }

    fn coarse_slot_query<'a>(&'a self, _: &'a Pin<'_>, _: Slot, _: &'a mut CodeBuffer) -> Option<MultiQuery<'a>> {
        None
    }

    fn exact_slot_query<'a>(&'a self, _: &'a Pin<'_>, _: Slot) -> Option<MultiQuery<'a>> {
        None
    }

    fn mark_too_coarse(&self, _: Slot) {}

    fn fine_query<'a>(&'a self, _probe: MultiQuery<'a>) -> Option<MultiQuery<'a>> {
        None
    }

    fn candidates_per_hit(&self) -> usize {
        1
    }

    fn vector_bytes(&self) -> u64 {
        let [vectors, rows] = self.written.each_ref().map(|count| count.load(Ordering::Relaxed));
        rows * (self.coder.dim() * size_of::<f32>()) as u64 / vectors.max(1)
    }

    fn walked_bytes(&self) -> usize {
        /// Hundreds of rows.
        const MANY: usize = 1 << 17;
        MANY
    }

    fn scanned_per_row_of_links(&self) -> f64 {
        0.1
    }

    fn score(&self, pin: &Pin<'_>, query: MultiQuery<'_>, slots: &[Slot], out: &mut [f32]) {
        if self.distances((pin, &Stop::new()), &self.exact_query(query.vector.values()), slots, out).is_ok() {
            out.iter_mut().for_each(|distance| *distance *= query.factor);
        }
    }

    /// Queries have their factor.
    fn scale(&self, _pin: &Pin<'_>, _slot: Slot) -> f32 {
        1.0
    }

    fn distance(&self, query: &MultiVector, vector: &MultiVector) -> f32 {
        assert_eq!(query.dim(), vector.dim());
        max_sim_until(&self.kernel, query.dim(), (query.values(), &self.scaled(vector.values())), &Stop::new())
            .unwrap_or(f32::INFINITY)
    }

    fn has_files(&self) -> bool {
        self.source.is_some()
    }

    fn read_ahead(&self, _slots: &[Slot]) {}

    fn release(&self, unused: &Unused) {
        self.documents.release(unused);
    }

    fn memory(&self) -> IndexMemory {
        let row_count = Cell::new(0);
        let codes = self.documents.usage(|document| {
            row_count.update(|count| count + document.codes.row_count());
            size_of::<Document>() + document.codes.heap_bytes()
        });
        let bytes = row_count.get() * self.coder.dim() * size_of::<f32>();
        let stored = Usage { file_bytes: bytes as u64, ..Usage::default() };
        IndexMemory {
            vectors: if self.has_files() { stored } else { Usage::in_heap(bytes) },
            codes,
            ..IndexMemory::default()
        }
    }
}
