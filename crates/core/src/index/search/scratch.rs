//! Working memory of searches and index building, reused so that neither allocates.

use quiver_model::Slot;

use super::nearest::{Candidate, Nearest, Pool};
use super::ranking::Ranking;
use super::window::SparseScratch;
use crate::index::graph::Visited;
use crate::index::quantization::{CodeBuffer, TokenBuffer};
use crate::index::vectors::QueryBuffer;

/// One thread's working memory, for any index. It grows as needed.
#[derive(Debug, Default)]
pub struct Scratch {
    /// For queries.
    pub(in crate::index) query: QueryBuffer,
    /// For codes.
    pub(in crate::index) code: CodeBuffer,
    pub(in crate::index) tokens: TokenBuffer,
    pub(in crate::index) visited: Visited,
    pub(in crate::index) pool: Pool,
    pub(in crate::index) nearest: Nearest,
    pub(in crate::index) ranking: Ranking,
    /// The nearest by estimated distance.
    pub(in crate::index) estimated: Nearest,
    pub(in crate::index) sparse: SparseScratch,
    /// Slots to be scored together, and their distances.
    pub(in crate::index) fresh: Vec<Slot>,
    /// Neighbors of a slot that pass the filter.
    pub(in crate::index) members: Vec<Slot>,
    /// Neighbors of a slot that do not, whose own neighbors may be visited.
    pub(in crate::index) bridges: Vec<Slot>,
    pub(in crate::index) distances: Vec<f32>,
    /// Neighbors chosen for each level of a slot being inserted.
    pub(in crate::index) chosen: Vec<Vec<Slot>>,
    /// Slots with lower bounds of their distances.
    pub(in crate::index) bounded: Vec<(f32, Slot)>,
    /// The candidates that a search has not rescored, each with the number of hits that were ranked by then.
    pub(in crate::index) deferred: Vec<(Candidate, usize)>,
    nested: Option<Box<Scratch>>,
}

impl Scratch {
    /// Working memory that has not grown yet.
    pub fn new() -> Scratch {
        Scratch::default()
    }

    /// Returns how many hits beyond the first `k` the last search of dense vectors has seen to be as near as the last of those.
    pub fn tied_after(&self, k: usize) -> usize {
        let Some([last, rest @ ..]) = self.ranking.ranked().get(k.saturating_sub(1)..) else { return 0 };
        rest.iter().take_while(|hit| hit.distance() == last.distance()).count()
    }

    /// If the hits of the last search of dense vectors end in a tie, adds the rest of it and the next hit, as far as that search has ranked
    /// them. A search for so many hits would return the same.
    pub fn complete_tie(&self, hits: &mut Vec<(Slot, f32)>) {
        let (ranked, tied) = (self.ranking.ranked(), self.tied_after(hits.len()));
        let is_tie = tied > 0 || matches!(hits[..], [.., a, b] if a.1 == b.1);
        let as_hit = |candidate: &Candidate| (candidate.slot(), candidate.distance());
        if is_tie && hits.last().copied() == hits.len().checked_sub(1).and_then(|last| ranked.get(last)).map(as_hit) {
            hits.extend(ranked[hits.len()..].iter().take(tied + 1).map(as_hit));
        }
    }

    /// For a search that runs while this is in use: among the centroids of an inverted file, or for the leaders of crowds.
    pub(in crate::index) fn nested(&mut self) -> &mut Scratch {
        self.nested.get_or_insert_default()
    }
}
