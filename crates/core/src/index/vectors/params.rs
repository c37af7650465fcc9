//! The parameters that are fixed when an index is created.

use quiver_model::Metric;

use super::storage::VectorStorage;

/// The parameters of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexParams {
    /// Numbers per vector, 1 to 65,536.
    pub dim: usize,
    /// How vectors are compared.
    pub metric: Metric,
    /// Neighbors per level above 0, and twice as many on level 0: the HNSW paper's M. 0: no graph, every search scans.
    pub m: usize,
    /// Candidates kept while a slot's neighbors are searched: the paper's efConstruction.
    pub ef_construction: usize,
    /// How vectors are stored. Only the datatype applies to multivectors.
    pub storage: VectorStorage,
}
