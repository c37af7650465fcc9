//! How the vectors of an index are stored and compared: everything in which dense vectors and multivectors differ.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use quiver_model::Slot;
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Pin, Slots, Unused};

use super::dense_rows::DenseRows;
use super::memory::IndexMemory;
use super::multi_rows::MultiRows;
use super::params::IndexParams;
use crate::distance::Distances;
use crate::index::quantization::CodeBuffer;

/// The type of [`Rows::FILE`]. The released API binds it, so it cannot grow. Its numbers are those of
/// [`FileTag`](quiver_paging::checkpoint::FileTag), which names all kinds of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FileKind {
    Slots = 1,
    Graph = 2,
    Field = 3,
    Sparse = 4,
    MultiGraph = 5,
    InvertedFile = 6,
    Lengths = 7,
}

/// A faulty device has changed a vector, or the storage has not returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotIntact;

/// The form of [`NotIntact`] among distances. It is nearer than any other, so its slot becomes a hit, and the caller learns from the storage
/// whether the point has been replaced or is corrupted.
pub const UNREADABLE: f32 = f32::NEG_INFINITY;

/// Vectors by slot.
///
/// A vector is written once per generation of its slot, before a live bit or a link names the slot. Readers have seen
/// the slot live or linked under their pin.
pub trait Rows: Debug + Send + Sync + Sized {
    /// A stored vector.
    type Vector: ?Sized + ToOwned;
    /// A query as the kernel takes it: a vector, or its code.
    type Query<'a>: Copy
    where
        Self: 'a;

    /// Whether distances are symmetric.
    const IS_SYMMETRIC: bool;
    /// How many distances of a scan, which reads memory in order, cost as much as one of a walk, which is a cache miss.
    const SCANNED_PER_WALKED: f64;
    /// The kind of the graph's checkpoint file.
    const FILE: FileKind;

    /// No vectors yet.
    fn new(slots: &Arc<Slots>, params: &IndexParams, kernel: Distances, files: Option<&IndexFiles>) -> Self;

    /// The same, if they are dense: only those have inverted files.
    fn dense(&self) -> Option<&DenseRows> {
        None
    }

    /// Returns these rows if they are multivectors, which have centroid lists instead of a graph.
    fn multi(&self) -> Option<&MultiRows> {
        None
    }

    /// All numbers of a vector.
    fn numbers(vector: &Self::Vector) -> &[f32];

    /// Whether `vector` has the dimension of this index.
    fn fits(&self, vector: &Self::Vector) -> bool;

    /// Stores the vector of a slot in a new generation. Called by one thread at a time.
    fn write(&self, slot: Slot, vector: &Self::Vector);

    /// Stores a placeholder for a slot that lost its vector and only connects others in the graph: the vector of
    /// `neighbor`, if there is one.
    fn write_placeholder(&self, pin: &Pin<'_>, slot: Slot, neighbor: Option<Slot>);

    /// The vector of a slot. This is part of the released API, whose rows hold their vectors themselves; indexes use [`Rows::read`].
    fn vector<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Cow<'a, Self::Vector>;

    /// Returns the vector of a slot, or an error if it has to come from the storage and that does not return it.
    fn read<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Result<Cow<'a, Self::Vector>, NotIntact> {
        Ok(self.vector(pin, slot))
    }

    /// Whether the vector of a slot is what was written. The device may have damaged one in a file.
    fn is_intact(&self, pin: &Pin<'_>, slot: Slot) -> bool;

    /// A query for exact distances. `buffer` is reusable memory.
    fn query<'a>(&'a self, vector: &'a Self::Vector, buffer: &'a mut QueryBuffer) -> Self::Query<'a>;

    /// Encodes a slot's vector for walks, after it was written. Called by one thread at a time per slot, once per
    /// generation, before a link names the slot. `sample` returns slots that have vectors.
    fn encode(&self, pin: &Pin<'_>, slot: Slot, sample: impl FnOnce() -> Vec<Slot>, buffer: &mut CodeBuffer);

    /// Whether walks compare codes, which give estimated distances.
    fn has_codes(&self) -> bool;

    /// The query for comparisons with codes, if there are any and `by_codes` asks for them. `buffer` is reusable
    /// memory.
    fn code_query<'a: 'b, 'b>(
        &'a self,
        query: Self::Query<'a>,
        by_codes: bool,
        buffer: &'b mut CodeBuffer,
    ) -> Self::Query<'b>;

    /// As [`Rows::code_query`], but [`Rows::score`] returns lower bounds of the distances for it, which may be too high by
    /// the share `codes::rounding`, or infinity where it knows none.
    fn lower_bound_query<'a: 'b, 'b>(&'a self, query: Self::Query<'a>, buffer: &'b mut CodeBuffer) -> Self::Query<'b>;

    /// The vector of an encoded slot as a query that is precise enough to choose links by. Distances may differ from
    /// those of [`Rows::code_query`] by a constant factor.
    fn slot_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Self::Query<'a>;

    /// The vector of an encoded slot as a query for walks, if walks are too coarse to choose links by.
    fn coarse_slot_query<'a>(
        &'a self,
        pin: &'a Pin<'_>,
        slot: Slot,
        buffer: &'a mut CodeBuffer,
    ) -> Option<Self::Query<'a>>;

    /// The vector of an encoded slot as a query for exact distances, if the other queries of the slot give estimates.
    fn exact_slot_query<'a>(&'a self, pin: &'a Pin<'_>, slot: Slot) -> Option<Self::Query<'a>>;

    /// Makes all queries of a slot exact until its next generation.
    fn mark_too_coarse(&self, slot: Slot);

    /// The same query for comparisons with whole codes, if walks compare only a part of them.
    fn fine_query<'a>(&'a self, query_code: Self::Query<'a>) -> Option<Self::Query<'a>>;

    /// How many candidates found by codes are rescored per result.
    fn candidates_per_hit(&self) -> usize;

    /// Average bytes of a vector as f32.
    fn vector_bytes(&self) -> u64;

    /// Approximate bytes that a walk reads per distance.
    fn walked_bytes(&self) -> usize;

    /// The cost of testing a row of links against a filter, in distances of a scan.
    fn scanned_per_row_of_links(&self) -> f64;

    /// Distances from `query` to `slots`, which must be encoded if the query compares codes; `out` has the same length.
    /// Some are prefetched while others are compared, so one call for many is faster than several.
    fn score(&self, pin: &Pin<'_>, query: Self::Query<'_>, slots: &[Slot], out: &mut [f32]);

    /// As [`Rows::score`], for some slots anywhere and a query for exact distances. Adds those to `intact` that it has checked on the way,
    /// as [`Rows::is_intact`] does.
    fn rescore(&self, pin: &Pin<'_>, query: Self::Query<'_>, slots: &[Slot], out: &mut [f32], _intact: &mut Vec<Slot>) {
        self.score(pin, query, slots, out);
    }

    /// What distances from the vector of a slot, as those of [`Rows::slot_query`], are divided by before they are
    /// compared with distances from another one.
    fn scale(&self, pin: &Pin<'_>, slot: Slot) -> f32;

    /// The distance from one vector to another, by the same kernel.
    fn distance(&self, query: &Self::Vector, vector: &Self::Vector) -> f32;

    /// Whether reading a vector may need the disk.
    fn has_files(&self) -> bool;

    /// Lets the disk read these vectors in parallel, because the calling thread will ask for them one by one.
    fn read_ahead(&self, slots: &[Slot]);

    /// Gives back the memory of these slots.
    fn release(&self, unused: &Unused);

    /// What vectors and codes take.
    fn memory(&self) -> IndexMemory;
}

/// Reusable memory for queries.
#[derive(Debug, Default)]
pub struct QueryBuffer {
    pub(super) padded: Vec<f32>,
    pub(super) code: CodeBuffer,
}
