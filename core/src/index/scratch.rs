//! Working memory of searches and index building, reused so that neither allocates.

use super::codes::CodeBuffer;
use super::nearest::{Nearest, Pool};
use super::ranking::Ranking;
use super::rows::QueryBuffer;
use super::sparse_search::SparseScratch;
use super::visited::Visited;
use crate::model::Slot;

/// One thread's working memory, for any index. It grows as needed.
#[derive(Debug, Default)]
pub struct Scratch {
    /// For queries.
    pub(super) query: QueryBuffer,
    /// For codes.
    pub(super) code: CodeBuffer,
    pub(super) visited: Visited,
    pub(super) pool: Pool,
    pub(super) nearest: Nearest,
    pub(super) ranking: Ranking,
    /// The nearest by estimated distance.
    pub(super) estimated: Nearest,
    pub(super) sparse: SparseScratch,
    /// Slots to be scored together, and their distances.
    pub(super) fresh: Vec<Slot>,
    /// Neighbors of a slot that pass the filter.
    pub(super) members: Vec<Slot>,
    /// Neighbors of a slot that do not, whose own neighbors may be visited.
    pub(super) bridges: Vec<Slot>,
    pub(super) distances: Vec<f32>,
    /// Neighbors chosen for each level of a slot being inserted.
    pub(super) chosen: Vec<Vec<Slot>>,
    /// Slots whose vectors the search has read and found intact.
    pub(super) intact: Vec<Slot>,
    nested: Option<Box<Scratch>>,
}

impl Scratch {
    /// Working memory that has not grown yet.
    pub fn new() -> Scratch {
        Scratch::default()
    }

    /// For a search that runs while this is in use: among the centroids of an inverted file, or for the leaders of crowds.
    pub(super) fn nested(&mut self) -> &mut Scratch {
        self.nested.get_or_insert_default()
    }
}
