//! The released API of the indexes.

pub use quiver_core::index::{
    Bitmap, BrokenIndex, CheckpointError, CodeBuffer, CodeQuery, Column, Cost, DamagedFile, DenseIndex, DenseQuery,
    DenseRows, ExpectedDistances, FileKind, Fill, Ids, IndexFiles, IndexMemory, IndexParams, MultiIndex, MultiQuery,
    MultiRows, Originals, Part, Pin, Placement, PointLocation, QuantizationParams, QueryBuffer, Reason, RecallStats,
    Repairs, Restoring, RestoringColumn, RestoringSparse, Rows, SLOT_COUNT_MAX, Scratch, SearchParams, SlotHits, Slots,
    SlotsFull, SparseCounts, SparseIndex, SparseParams, Spill, Steps, Stop, Stopped, Strategy, Tuning, UNCODED_DIM_MAX,
    Unused, Usage, VECTORS_SUFFIX, VectorIndex, VectorSettings, VectorStorage,
};
pub mod gpu {
    pub use quiver_core::index::gpu::{Anchor, Gpu, GpuCounts, GpuError, GpuSettings, GpuUnavailable, Near};
}
pub mod payload {
    pub use quiver_core::index::payload::{
        Answer, Bm25Scoring, FieldIndex, FieldSpec, FieldValues, FieldWriter, Order, PIECE_SLOTS, RestoringField,
        TextStats,
    };
}
