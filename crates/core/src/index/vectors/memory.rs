//! The memory usage that every kind of vector index reports.

use std::ops::Add;

use quiver_paging::pager::Usage;
use serde::{Deserialize, Serialize};

/// What the parts of an index take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexMemory {
    pub vectors: Usage,
    pub codes: Usage,
    /// Links of the graph, or posting lists.
    pub links: Usage,
    /// The lists and centroids of an inverted file.
    pub lists: Usage,
    /// The states and checksums of slots.
    pub slots: Usage,
}

impl Add for IndexMemory {
    type Output = IndexMemory;

    fn add(self, other: IndexMemory) -> IndexMemory {
        IndexMemory {
            vectors: self.vectors + other.vectors,
            codes: self.codes + other.codes,
            links: self.links + other.links,
            lists: self.lists + other.lists,
            slots: self.slots + other.slots,
        }
    }
}
