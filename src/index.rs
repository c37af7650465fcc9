//! The released API of the indexes.

pub use quiver_core::index::{
    BrokenIndex, CodeBuffer, CodeQuery, Column, Cost, DenseIndex, DenseQuery, DenseRows, ExpectedDistances, FileKind,
    IndexMemory, IndexParams, MultiIndex, MultiQuery, MultiRows, Originals, QuantizationParams, QueryBuffer, Reason,
    RecallStats, Repairs, Restoring, RestoringColumn, RestoringSparse, Rows, Scratch, SearchParams, SlotHits,
    SparseCounts, SparseIndex, SparseParams, Steps, Stop, Stopped, Strategy, Tuning, UNCODED_DIM_MAX, VECTORS_SUFFIX,
    VectorIndex, VectorSettings, VectorStorage,
};
pub use quiver_paging::checkpoint::CheckpointError;
pub use quiver_paging::pager::{DamagedFile, Fill, IndexFiles, Part, Placement, Spill, Usage};
pub use quiver_paging::slots::{Bitmap, Ids, Pin, PointLocation, SLOT_COUNT_MAX, Slots, SlotsFull, Unused};
pub mod gpu {
    pub use quiver_core::index::gpu::{Anchor, Gpu, GpuCounts, GpuError, GpuSettings, GpuUnavailable, Near};
}
pub mod payload {
    pub use quiver_payload::index::{
        Answer, Bm25Scoring, FieldIndex, FieldSpec, FieldValues, FieldWriter, Order, PIECE_SLOTS, RestoringField,
        TextStats,
    };
}
