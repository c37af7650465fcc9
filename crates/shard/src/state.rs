//! The parts of a shard's state, and the order of its locks.
//!
//! # Lock order
//!
//! A thread that holds one of these locks may only wait for locks further down in the table.
//!
//! | Lock | Held while |
//! |---|---|
//! | `Replica::settings` | settings are applied, or the shard is replaced |
//! | `applying` | a run of entries is applied, or a view at one log index is opened |
//! | `writer` | points, slots or settings change |
//! | `checkpoints.newest` | a checkpoint is written, exported or inspected |
//! | `maintenance.field_builder` | stored points are added to a new field index |
//! | `maintenance.sweep` | dropped vectors are removed, or a drop is published |
//! | `maintenance.conversions` | a conversion to an IVF index is looked up, started or reported |
//! | `maintenance.received_rows` | a part of the graph of another shard is taken |
//! | `fields` | field indexes are read or changed |
//! | `sampling.is_restored` | the saved `ef` is loaded, which happens once |
//! | `columns` | a column is looked up, used or replaced |
//! | `ids` | IDs are looked up or changed |
//! | `batches.device` | the GPU runs a batch of searches |
//!
//! The remaining locks are leaves, under which no other lock is taken: `tracked`, `batches.open`, `sampling.latest`,
//! `sampling.history`, `maintenance.demands`, `maintenance.loading`, the two logs in `replaced`, and `Replica::replaced`. The locks inside the indexes and the store are private to
//! their crates.
//!
//! `fields` precedes `columns` because `Shard::with_selected` evaluates `has_vector` conditions while it holds `fields`.
//!
//! `applying`, `writer` and `field_builder` contain no data. They are held for a long time, and searches must be able to read
//! everything that their holders change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use quiver_core::index::{CheckpointError, Tuning};
use quiver_model::VectorName;
use quiver_model::collection::Expiry;

use crate::automatic::{Automation, Demand};
use crate::convert::Conversions;
use crate::coverage::Exact;
use crate::dropped::{Dropped, Sweep};
use crate::graphs::ReceivedRows;
use crate::loading::Loading;
use crate::lost::LostPoints;
use crate::read_cache::ShardCache;
use crate::resharding::ReshardingState;

/// What the shard knows about its stored points as a whole, as of the last applied command.
#[derive(Clone)]
pub(crate) struct Metadata {
    pub(crate) dropped: Dropped,
    /// The stored names of live vectors that have no column. The log has them, but the settings do not have them yet, or no longer.
    pub(crate) without_column: BTreeSet<VectorName>,
    pub(crate) resharding: ReshardingState,
    pub(crate) lost: LostPoints,
}

/// The settings that are needed outside the indexes.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) tuning: BTreeMap<VectorName, Tuning>,
    pub(crate) expiry: Option<Expiry>,
    /// See [`crate::Shard::set_shard_count`].
    pub(crate) shard_count: usize,
    pub(crate) cache: Option<ShardCache>,
    pub(crate) automation: Option<Automation>,
}

impl Settings {
    /// Returns the tuning of the vector with this stored name.
    pub(crate) fn tuning_of(&self, stored: &str) -> Tuning {
        self.tuning.get(stored).copied().unwrap_or_default()
    }
}

/// The progress of background work. Each kind has its own lock, so that index threads can do different kinds at the same time.
#[derive(Default)]
pub(crate) struct Maintenance {
    /// The thread that builds a field index holds this lock.
    pub(crate) field_builder: Mutex<()>,
    /// The fields that filters have read from payloads, most recent first.
    pub(crate) demands: Mutex<Vec<Demand>>,
    pub(crate) loading: Loading,
    pub(crate) received_rows: Mutex<ReceivedRows>,
    pub(crate) sweep: Mutex<Sweep>,
    pub(crate) conversions: Mutex<Conversions>,
    /// Whether points are being moved to lower slots. It changes only under `writer`.
    pub(crate) is_compacting: AtomicBool,
}

/// What the shard knows about its checkpoints. The counters are outside the lock because they are used while a checkpoint is written.
pub(crate) struct Checkpoints {
    pub(crate) newest: Mutex<Newest>,
    /// The number of slots that the newest checkpoint has room for, or 0 if there is no checkpoint.
    pub(crate) saved_slots: AtomicUsize,
    /// The number of changed points that the field indexes of the newest checkpoint lack. It is that of all points if the
    /// checkpoint lacks files that shorten a start.
    pub(crate) field_changes: AtomicU64,
    /// Why parts of the checkpoint could not be loaded when the shard was opened.
    pub(crate) rebuilt: Vec<CheckpointError>,
}

/// Describes the newest checkpoint.
pub(crate) struct Newest {
    pub(crate) stamp: u64,
    pub(crate) exact: Option<Exact>,
    /// The log index at which it was begun, if its graphs have nearly all vectors.
    pub(crate) linked_at: Option<u64>,
}

/// A value that rarely changes and is read without a lock (read-copy-update).
pub(crate) struct Rcu<T>(ArcSwap<T>);

impl<T: Clone> Rcu<T> {
    pub(crate) fn new(value: T) -> Rcu<T> {
        Rcu(ArcSwap::from_pointee(value))
    }

    /// Returns the current value. Holding it does not delay updates.
    pub(crate) fn load(&self) -> Guard<Arc<T>> {
        self.0.load()
    }

    /// Publishes a changed copy of the value. If another update comes first, `change` is called again on its result.
    pub(crate) fn update(&self, change: impl Fn(&mut T)) {
        self.0.rcu(|current| {
            let mut copy = T::clone(current);
            change(&mut copy);
            copy
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn overlapping_updates_both_take_effect_while_a_reader_keeps_its_value() {
        let (value, is_first) = (Rcu::new(0), Cell::new(true));
        let held = value.load();
        value.update(|outer| {
            if is_first.take() {
                value.update(|inner| *inner += 10);
            }
            *outer += 1;
        });
        assert_eq!((**held, **value.load()), (0, 11));
    }
}
