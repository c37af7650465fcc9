//! Reads the links of a graph from its [checkpoint](super::checkpoint) without building an index, which would need the vectors.

use std::path::Path;

use quiver_model::Slot;
use quiver_paging::checkpoint::{CheckpointError, FileTag, Input};
use quiver_paging::slots::Bitmap;

use super::checkpoint::encode_params;
use super::hnsw::is_adoptable;
use super::{saved_params, saved_relinks};
use crate::index::vectors::IndexParams;

/// Level 0 of a saved graph.
#[derive(Debug)]
pub struct SavedLinks {
    linked: Bitmap,
    degree: usize,
    cells: Vec<u32>,
}

impl SavedLinks {
    /// Fails if the file is corrupted, if it is not that of a graph with these parameters, or if that graph was in the middle of a large repair.
    pub fn read(path: &Path, params: &IndexParams, stamp: u64) -> Result<SavedLinks, CheckpointError> {
        let mut input = Input::open(path)?;
        if saved_params::read(path, *params, stamp).ef_construction != params.ef_construction {
            return Err(input.foreign("index"));
        }
        let header = input.header(FileTag::GRAPH, encode_params(params), stamp)?;
        let (linked, degree) = (input.bitmap(header.bound, "linked")?, 2 * params.m);
        if !is_adoptable(saved_relinks::read(path, saved_relinks::RELINKS, stamp).count(), linked.count()) {
            return Err(input.foreign("index"));
        }
        let mut cells = vec![0; header.bound * degree];
        input.read(bytemuck::cast_slice_mut(&mut cells), "level 0")?;
        input.end_section("level 0")?;
        Ok(SavedLinks { linked, degree, cells })
    }

    /// Returns the most neighbors that a slot can have.
    pub fn degree(&self) -> usize {
        self.degree
    }

    /// Returns the slots that are part of the graph.
    pub fn linked(&self) -> &Bitmap {
        &self.linked
    }

    /// Returns the neighbors of a slot. It has none unless it is linked.
    pub fn neighbors(&self, slot: Slot) -> impl Iterator<Item = Slot> {
        let row = self.cells.chunks(self.degree).nth(slot.index()).filter(|_| self.linked.contains(slot));
        row.into_iter().flatten().filter_map(|cell| u32::from_le(*cell).checked_sub(1).map(Slot))
    }
}
