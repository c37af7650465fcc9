//! Applying: everything that changes a shard's points, their slots or its settings.
//!
//! `edit` turns log entries into a batch for the store, `update` then changes the memory, and `settings` applies new settings. `turns` limits
//! how many shards apply large changes at once.

mod edit;
mod settings;
mod turns;
mod update;

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, MutexGuard};
use quiver_model::{Path, PointId};
use quiver_storage::{Position, ReadView, ShardStore, StorageError};

use crate::command::may_add_data;
use crate::read::Reader;
use crate::state::State;
use crate::state::capacity::Capacity;
use crate::{Fence, Full};

pub(crate) use edit::IfLarge;
pub use settings::ShardSettings;

pub(crate) struct Applier {
    state: Arc<State>,
    /// It evaluates the filters of commands.
    reader: Arc<Reader>,
    /// Held while entries are applied.
    applying: Mutex<()>,
    /// Serialises changes. Held for long, so never taken by a search.
    writer: Mutex<()>,
    /// Locked only briefly. Changed under `writer`, except by its watcher.
    tracked: Mutex<TrackedChanges>,
    capacity: Capacity,
    /// A field whose index is full. `fields` publishes it here, because a proposal must not wait for that lock.
    full_field: Arc<ArcSwapOption<Path>>,
}

/// One committed entry of the shard's log.
pub struct Entry<'a> {
    /// Log index: becomes the version of the points it changes.
    pub index: u64,
    /// `None`: an entry of Raft's own.
    pub command: Option<&'a [u8]>,
}

/// Tracks changed points while they are copied.
#[derive(Default)]
struct TrackedChanges {
    /// The number of the latest watcher.
    watcher: u64,
    changed: Option<BTreeSet<PointId>>,
}

impl Applier {
    pub(crate) fn new(state: &Arc<State>, reader: &Arc<Reader>, capacity: Capacity) -> Applier {
        let (state, reader, full_field) = (Arc::clone(state), Arc::clone(reader), state.fields.read().full());
        let (applying, writer, tracked) = Default::default();
        Applier { state, reader, applying, writer, tracked, capacity, full_field }
    }

    /// Blocks all changes until the guard is dropped.
    pub(crate) fn hold_changes(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    pub(crate) fn try_hold_changes(&self) -> Option<MutexGuard<'_, ()>> {
        self.writer.try_lock()
    }

    /// The store as of one log index. Waits while entries are applied, as some are written in parts.
    pub(crate) fn whole_view(&self) -> ReadView<'_> {
        let _applying = self.applying.lock();
        self.state.store.view()
    }

    pub(crate) fn check_capacity(&self, command: &[u8]) -> Result<(), Full> {
        let full = if self.state.slots.live_count() >= self.capacity.points {
            Some(Full::Points)
        } else if self.capacity.is_full(self.state.slots.text_fill()) {
            Some(Full::TextIds)
        } else {
            self.full_field.load().as_deref().cloned().map(Full::Field)
        };
        full.filter(|_| may_add_data(command)).map_or(Ok(()), Err)
    }

    pub(crate) fn fenced(&self) -> Option<Fence> {
        self.state.metadata.load().resharding.fenced
    }

    pub(crate) fn watch(&self) -> u64 {
        let _writer = self.writer.lock();
        let mut tracked = self.tracked.lock();
        tracked.watcher += 1;
        tracked.changed = Some(BTreeSet::new());
        tracked.watcher
    }

    pub(crate) fn take_changed(&self, watcher: u64) -> Option<Vec<PointId>> {
        let mut tracked = self.tracked.lock();
        let is_meant = tracked.watcher == watcher;
        let changed = tracked.changed.as_mut().filter(|_| is_meant)?;
        Some(std::mem::take(changed).into_iter().collect())
    }

    pub(crate) fn unwatch(&self, watcher: u64) {
        let mut tracked = self.tracked.lock();
        if tracked.watcher == watcher {
            tracked.changed = None;
        }
    }
}

/// This entry of the store has the position that preceded the last log entry that was applied in parts. It is written
/// with each part, because the position does not change then.
const BEFORE_PARTS: &[u8] = b"position_before_parts";

/// Returns the log index of the store, unless it also has a part of the next entry.
pub(crate) fn settled_index(store: &ShardStore) -> Result<Option<u64>, StorageError> {
    let (position, before_parts) = (store.position()?, store.entry(BEFORE_PARTS)?);
    Ok(position
        .filter(|position| Some(position) != before_parts.as_ref())
        .and_then(|position| Position(position).index()))
}
