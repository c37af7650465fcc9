//! Tells a shard when a graph should be [replaced](crate::index::Rebuild) by an inverted file, or the other way round.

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
        DenseIndex::with_structure(params, true, |params| DenseIndex::new(slots, params, files))
    }

    /// Lets `new` create an empty index that is an inverted file or not, whatever `params` ask for.
    pub fn with_structure(
        params: IndexParams,
        is_inverted: bool,
        new: impl FnOnce(IndexParams) -> DenseIndex,
    ) -> DenseIndex {
        let index = new(IndexParams { storage: VectorStorage { is_inverted, ..params.storage }, ..params });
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

    /// Returns whether it is an inverted file only because memory was short.
    pub fn is_inverted_for_memory(&self) -> bool {
        self.is_inverted() && !self.storage.lock().is_inverted
    }

    /// Estimates the memory that an index of the same vectors needs with these parameters. It does not depend on what is loaded yet.
    pub fn bytes_with(&self, params: &IndexParams, files: &IndexFiles) -> u64 {
        /// This covers the upper levels of a graph, and the state of a slot.
        const OTHER_BYTES: usize = 48;
        let has_other_codes = params.storage.codes != self.params.storage.codes;
        let compared = self.rows.walked_bytes().max(if has_other_codes { params.dim } else { 0 });
        let links = if params.storage.is_inverted { 0 } else { 2 * params.m * size_of::<Slot>() };
        // Copies of vectors that have codes give way to other memory, but only if the node spills.
        let has_copies = files.spill.is_none() && self.rows.has_codes() && !params.storage.vectors_on_disk;
        let copies = if has_copies { params.dim * self.rows.number_bytes() } else { 0 };
        (self.slots.used_bound() * (compared + copies + links + OTHER_BYTES)) as u64
    }

    /// Whether the device has room for the vectors of another index. Those that are read from the storage need none.
    pub fn has_room_for_copy(&self, files: &IndexFiles) -> bool {
        self.rows.can_be_evicted()
            || files.has_room_for((self.slots.bound() * self.params.dim * self.rows.number_bytes()) as u64)
    }

    /// Up to `count` slots from `first` on that have a vector either here or in `other`, ascending. It is part of the released API.
    pub fn differences(&self, other: &DenseIndex, first: Slot, count: usize) -> Vec<Slot> {
        let words = first.index() / 64..self.slots.bound().div_ceil(64);
        let slots = words.flat_map(|i| slots_of_word(i, self.live.word(i) ^ other.live.word(i)));
        slots.filter(|slot| *slot >= first).take(count).collect()
    }
}
