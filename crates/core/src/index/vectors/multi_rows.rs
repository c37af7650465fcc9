//! Multivectors as rows of an index.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quiver_model::{MultiVector, Slot};
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Pin, SlotValues, Slots, Unused};

use super::memory::IndexMemory;
use super::params::IndexParams;
use super::rows::{FileKind, QueryBuffer, Rows};
use crate::distance::{Distances, max_sim_distance};
use crate::index::quantization::CodeBuffer;

/// Multivectors, compared by max_sim.
///
/// max_sim is not a metric: each row of A is matched with its nearest row of B, so the distance back is another sum,
/// and a vector with many rows is near to everything. The graph works nevertheless:
/// - A walk compares one query with many slots, always in the direction of the search. So it follows exactly the
///   distance that is asked for.
/// - A link from A to B is chosen by the distance from A as the query, B stored. It is useful if queries that are near
///   to A are near to B, which holds as far as A's rows cover the query's. Links from B to A are chosen separately,
///   with B as the query.
/// - The heuristic skips a candidate if a chosen neighbor is nearer to it than the slot is. Both distances are to the
///   candidate, in the direction of links: a short vector is near to many, but few are near to it, and with the other
///   direction it would lose the last link to it.
/// - These two distances are sums over different numbers of rows. So distances from a slot are divided by its number of
///   rows, which makes vectors of two and of fifty rows comparable. Within one walk the factor changes nothing.
#[derive(Debug)]
pub struct MultiRows {
    dim: usize,
    kernel: Distances,
    vectors: SlotValues<MultiVector>,
    /// Number of vectors written so far, and of their numbers.
    written: [AtomicU64; 2],
}

/// A multivector as a query.
#[derive(Clone, Copy, Debug)]
pub struct MultiQuery<'a> {
    vector: &'a MultiVector,
    /// Distances are multiplied by this.
    factor: f32,
}

impl Rows for MultiRows {
    type Vector = MultiVector;
    type Query<'a> = MultiQuery<'a>;

    /// One at a time: a comparison takes hundreds of rows, and the first that decides is enough.
    const IS_SYMMETRIC: bool = false;
    /// Reading the vectors is a small part of the work.
    const SCANNED_PER_WALKED: f64 = 1.0;
    const FILE: FileKind = FileKind::MultiGraph;

    fn new(slots: &Arc<Slots>, params: &IndexParams, kernel: Distances, _files: Option<&IndexFiles>) -> MultiRows {
        MultiRows { dim: params.dim, kernel, vectors: SlotValues::new(Arc::clone(slots)), written: Default::default() }
    }

    fn numbers(vector: &MultiVector) -> &[f32] {
        vector.values()
    }

    fn fits(&self, vector: &MultiVector) -> bool {
        vector.dim() == self.dim
    }

    fn write(&self, slot: Slot, vector: &MultiVector) {
        self.vectors.put(slot, vector.clone());
        let [vectors, numbers] = &self.written;
        vectors.fetch_add(1, Ordering::Relaxed);
        numbers.fetch_add(vector.values().len() as u64, Ordering::Relaxed);
    }

    fn write_placeholder(&self, pin: &Pin<'_>, slot: Slot, neighbor: Option<Slot>) {
        let zero = || MultiVector::new(self.dim, vec![0.0; self.dim]).expect("one row of a size that is not 0");
        self.vectors.put(slot, neighbor.map_or_else(zero, |neighbor| self.get_seen(pin, neighbor).clone()));
    }

    fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Cow<'a, MultiVector> {
        Cow::Borrowed(self.get_seen(pin, slot))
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
        let vector = self.get_seen(pin, slot);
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
        let [vectors, numbers] = self.written.each_ref().map(|count| count.load(Ordering::Relaxed));
        numbers * size_of::<f32>() as u64 / vectors.max(1)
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
        slots.iter().for_each(|slot| self.vectors.prefetch(*slot));
        for (slot, out) in slots.iter().zip(out) {
            *out = self.distance(query.vector, self.get_seen(pin, *slot)) * query.factor;
        }
    }

    /// Queries have their factor.
    fn scale(&self, _pin: &Pin<'_>, _slot: Slot) -> f32 {
        1.0
    }

    fn distance(&self, query: &MultiVector, vector: &MultiVector) -> f32 {
        max_sim_distance(&self.kernel, query, vector)
    }

    fn is_intact(&self, _pin: &Pin<'_>, _slot: Slot) -> bool {
        true
    }

    fn has_files(&self) -> bool {
        false
    }

    fn read_ahead(&self, _slots: &[Slot]) {}

    fn release(&self, unused: &Unused) {
        self.vectors.release(unused);
    }

    fn memory(&self) -> IndexMemory {
        IndexMemory { vectors: self.vectors.usage(|vector| size_of_val(vector.values())), ..IndexMemory::default() }
    }
}

impl MultiRows {
    fn get_seen<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> &'a MultiVector {
        self.vectors.get_seen(pin, slot).expect("a slot that was seen live or linked has a vector")
    }
}
