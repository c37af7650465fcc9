//! The accumulators of a sparse search, which scores one window of slots at a time.
//!
//! Posting lists are divided into the same windows, so the window size is part of their checkpoint format.

/// Slots per window. The sums of one window fit into the L1 cache.
pub(in crate::index) const WINDOW_SLOTS: usize = 1 << 13;

/// One thread's working memory of a sparse search.
#[derive(Debug, Default)]
pub(in crate::index) struct SparseScratch {
    /// Per slot of a window the sum of the products so far.
    pub(in crate::index) sums: Option<Box<[f32; WINDOW_SLOTS]>>,
    /// Slots of a window that may be results.
    pub(in crate::index) found: Vec<u64>,
    pub(in crate::index) eligible: Vec<u64>,
}
