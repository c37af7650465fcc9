//! Maintenance: the work that keeps a shard fast, small and intact. None of it changes what a point contains.
//!
//! - `checkpoint` and `coverage` save the indexes, and `open` and `loading` restore them.
//! - `fields` builds payload indexes, `convert` replaces dense indexes, and `compact` frees what `memory` reports.
//! - `dump`, `graphs` and `image` export a shard, and `digests` and `validate` check it.

mod checkpoint;
mod compact;
mod convert;
mod coverage;
mod digests;
mod dump;
mod fields;
mod graphs;
mod image;
mod image_loader;
mod loading;
mod memory;
mod open;
mod validate;
#[cfg(test)]
mod cache_tests;
#[cfg(test)]
mod compact_tests;
#[cfg(test)]
mod convert_tests;
#[cfg(test)]
mod multi_tests;
#[cfg(test)]
mod open_tests;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quiver_core::index::Column;
use quiver_core::index::gpu::Gpu;
use quiver_model::point::vectors_bytes;

use crate::apply::Applier;
use crate::state::dropped::Sweep;
use crate::state::{State, with_scratch};
use checkpoint::Checkpoints;
use convert::Conversions;
use graphs::ReceivedRows;
use loading::Loading;

pub(crate) use checkpoint::{distrust_checkpoints, storage_error};
pub use convert::ConversionGoal;
pub use digests::PointDigest;
pub use dump::PointsView;
pub use graphs::GraphPart;
pub(crate) use image::import_checkpoint;
pub use image::{ImageGraphs, distrust_image};
pub use image_loader::ImageLoader;
pub use memory::ShardMemory;
pub(crate) use open::open_lazily;
pub use validate::Healed;

/// Keys visited in one step of the removal of dropped vectors.
const SWEEP_KEYS_MAX: usize = 1_024;

/// Each kind of work has its own lock, so that index threads can do different kinds at the same time.
pub(crate) struct Maintenance {
    state: Arc<State>,
    /// It blocks writes and moves points to other slots.
    applier: Arc<Applier>,
    checkpoints: Checkpoints,
    loading: Loading,
    /// The thread that builds a payload index holds this lock.
    field_builder: Mutex<()>,
    received_rows: Mutex<ReceivedRows>,
    conversions: Mutex<Conversions>,
    /// Whether points are being moved to lower slots. It changes only under `writer`.
    is_compacting: AtomicBool,
}

impl Maintenance {
    pub(crate) fn index_work(&self, budget: usize) -> usize {
        self.start_automatic_index();
        self.retry_abandoned_index();
        let columns = self.state.all_columns();
        let others =
            self.build_fields(budget) + self.sweep_dropped(budget) + self.move_down() + self.convert_some(budget);
        others + with_scratch(|scratch| columns.iter().map(|column| column.work(scratch, budget)).sum::<usize>())
    }

    pub(crate) fn attach_gpu(&self, gpu: &Arc<Gpu>) -> bool {
        let (columns, mut lacks_copies) = (self.state.all_columns(), false);
        for index in columns.iter().filter_map(Column::dense) {
            index.attach(Some(Arc::clone(gpu)));
            lacks_copies |= index.lacks_copies();
        }
        lacks_copies
    }

    pub(crate) fn has_dropped_bytes(&self) -> bool {
        self.state.sweep.try_lock().is_none_or(|sweep| sweep.is_due)
    }

    /// Removes data of dropped vectors, for about `budget` units of work. Returns how many units were done; 0 means that there
    /// is nothing to do, or that another thread does it.
    fn sweep_dropped(&self, budget: usize) -> usize {
        /// A step scans about this many bytes of vectors, whether they are dropped or not.
        const STEP_BYTES: usize = 1 << 20;
        /// That takes about as long as linking this many vectors.
        const STEP_UNITS: usize = 10;
        let mut done = 0;
        while done < budget {
            let Some(mut sweep) = self.state.sweep.try_lock() else { break };
            if !sweep.is_due {
                break;
            }
            let dropped = self.state.metadata.load().dropped.clone();
            // The scan counts only keys, so the size of the next point's vectors decides how many it visits.
            let sample = sweep.from.as_ref().and_then(|id| self.state.store.vectors(id).ok()).unwrap_or_default();
            let keys_max = (STEP_BYTES * sample.len() / vectors_bytes(&sample).max(1)).clamp(1, SWEEP_KEYS_MAX);
            let removed =
                self.state.store.remove_vectors(sweep.from.clone(), keys_max, &|stored| !dropped.is_live(stored));
            // The next step tries again; reads and writes report errors of the store.
            let Ok(next) = removed else { break };
            *sweep = Sweep { is_due: next.is_some(), from: next };
            done += STEP_UNITS;
        }
        done
    }
}
