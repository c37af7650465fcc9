//! What a shard needs to replace a graph by an inverted file: it fills the new index beside the old one, which answers until then.

use std::sync::Arc;

use quiver_model::Slot;
use quiver_paging::pager::IndexFiles;
use quiver_paging::slots::{Slots, slots_of_word};

use super::vector_index::DenseIndex;
use crate::index::vectors::{IndexParams, Rows, VectorStorage};

/// A graph of fewer vectors stays, also if it does not fit the memory: it has no more than some megabytes.
const CONVERTED_MIN: usize = 32_768;

impl DenseIndex {
    /// An empty inverted file for vectors with these parameters, whatever they ask for.
    pub fn inverted_for(slots: Arc<Slots>, params: IndexParams, files: Option<&IndexFiles>) -> DenseIndex {
        DenseIndex::with_structure(slots, params, true, files)
    }

    /// An empty index that is an inverted file or not, whatever `params` ask for.
    pub(super) fn with_structure(
        slots: Arc<Slots>,
        params: IndexParams,
        is_inverted: bool,
        files: Option<&IndexFiles>,
    ) -> DenseIndex {
        let index = DenseIndex::new(
            slots,
            IndexParams { storage: VectorStorage { is_inverted, ..params.storage }, ..params },
            files,
        );
        *index.storage.lock() = params.storage;
        index
    }

    /// Whether it is an inverted file.
    pub fn is_inverted(&self) -> bool {
        self.inverted().is_some()
    }

    /// Whether it is a graph, and an inverted file should take its place: as the settings say so, or as there was no memory for its
    /// links or codes. Walks and insertions read these anywhere, and become as slow as the disk.
    pub fn should_be_inverted(&self) -> bool {
        let Some(graph) = self.graph() else { return false };
        let has_spilled = graph.segments().has_spilled() || self.rows.code_segments().any(|codes| codes.has_spilled());
        (has_spilled && self.live_len() >= CONVERTED_MIN) || self.storage.lock().is_inverted
    }

    /// Whether the device has room for another copy of the vectors.
    pub fn has_room_for_copy(&self, files: &IndexFiles) -> bool {
        files.has_room_for((self.slots.bound() * self.params.dim * self.rows.number_bytes()) as u64)
    }

    /// Up to `count` slots from `first` on that have a vector either here or in `other`, ascending. Their vectors here are read ahead.
    pub fn differences(&self, other: &DenseIndex, first: Slot, count: usize) -> Vec<Slot> {
        let words = first.index() / 64..self.slots.bound().div_ceil(64);
        let slots = words.flat_map(|i| slots_of_word(i, self.live.word(i) ^ other.live.word(i)));
        let slots: Vec<Slot> = slots.filter(|slot| *slot >= first).take(count).collect();
        self.rows.read_ahead(&slots);
        slots
    }
}
