//! The results of a search, and the work that it took.

use quiver_model::Slot;
use serde::{Deserialize, Serialize};

use super::steps::Steps;

/// The result of a search.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SlotHits {
    /// At most `k`, nearest first; equal distances by slot.
    pub hits: Vec<(Slot, f32)>,
    /// The cost of the search.
    pub cost: Cost,
    /// Slots whose vectors are known to be [intact](crate::index::VectorIndex::is_intact), ascending. No search reports any at present.
    pub intact: Vec<Slot>,
}

/// A candidate of a search that has left the rescoring to its caller.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SlotEstimate {
    pub slot: Slot,
    pub distance: f32,
    /// The standard deviation of the error of `distance`.
    pub error: f32,
    /// The number of hits that the search had ranked when it found this candidate. A search for so few would have missed it.
    pub first_rank: usize,
}

/// The cost of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cost {
    /// Slots whose neighbors were visited.
    pub visited: u64,
    /// Distances computed.
    pub distances: u64,
    /// Of these, from vectors that were found, or not excluded, by their codes.
    pub rescored: u64,
    /// Of these, from vectors that were scanned because they are not linked yet.
    pub unlinked: u64,
    /// How the search was done.
    pub steps: Steps,
}

impl Cost {
    /// Adds what another search cost, but not its steps.
    pub fn count(&mut self, other: &Cost) {
        self.visited += other.visited;
        self.distances += other.distances;
        self.rescored += other.rescored;
        self.unlinked += other.unlinked;
    }
}
