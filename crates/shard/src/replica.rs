//! A replica of a shard, whose state can be replaced by that of another node.
//!
//! The received state is loaded into the shard's other copy on disk. Then the shard switches to it in one durable step.
//! Running reads continue on the old copy, which is removed after the last of them, or when the next state needs its place.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quiver_core::memory::{Memory, MemoryUse};
use quiver_model::{CollectionConfig, ShardId};
use quiver_paging::checkpoint::Join;
use quiver_storage::{PointDb, ShardStore, StorageError};

use crate::first_values::FirstValues;
use crate::maintenance::{distrust_checkpoints, import_checkpoint, open_lazily, storage_error};
use crate::state::automatic::Automation;
use crate::state::lost::LostPoints;
use crate::state_entry::StateEntry;
use crate::{AutomaticIndexLimits, Entry, Outcome, Shard, ShardSettings};

/// Extension of the folder with the checkpoints of a shard's second copy.
const SECOND: &str = "second";

/// One replica of one shard.
pub struct Replica {
    current: ArcSwap<Shard>,
    /// This is set if the shard is opened lazily.
    join: Option<Join>,
    /// The copy before the current one, while it is still read.
    replaced: Mutex<Weak<Shard>>,
    /// The latest settings. Locked while they are applied, and while the shard is replaced.
    settings: Mutex<ShardSettings>,
    /// Incremented by every change that may cause index work.
    change_count: Arc<AtomicU64>,
    /// Counts such a change, and reports it to the owner of the replica.
    on_change: Arc<dyn Fn() + Send + Sync>,
    /// More vectors than this may not be waiting for the graphs, else writers should wait.
    tail_max: u64,
    memory: Arc<Memory>,
    first_values: FirstValues,
}

impl Replica {
    /// Opens the shard in `store`. The checkpoints are in `settings.index_dir`, or beside it. `on_change` is called
    /// after every change that may cause index work, on the thread that made it.
    pub fn open(
        store: ShardStore,
        settings: ShardSettings,
        on_change: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Replica, StorageError> {
        Replica::open_with(None, store, settings, on_change)
    }

    /// Like [`Replica::open`], but the caller has to call [`Shard::load_vectors`] until that returns false, also after an import.
    pub fn open_lazily(
        store: ShardStore,
        settings: ShardSettings,
        join: Join,
        on_change: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Replica, StorageError> {
        Replica::open_with(Some(join), store, settings, on_change)
    }

    fn open_with(
        join: Option<Join>,
        store: ShardStore,
        settings: ShardSettings,
        on_change: Box<dyn Fn() + Send + Sync>,
    ) -> Result<Replica, StorageError> {
        let is_second = store.is_second_copy();
        let current = ArcSwap::from_pointee(open(join, store, &settings)?);
        remove_checkpoints(&settings.index_dir, !is_second);
        let first_values = FirstValues::default();
        first_values.configure(&current.load(), &settings);
        // There may be index work from before the restart.
        let (settings, change_count) = (Mutex::new(settings), Arc::new(AtomicU64::new(1)));
        let counter = Arc::clone(&change_count);
        let on_change = Arc::new(move || {
            counter.fetch_add(1, Ordering::AcqRel);
            on_change();
        });
        Ok(Replica {
            current,
            join,
            replaced: Mutex::default(),
            settings,
            change_count,
            on_change,
            tail_max: u64::MAX,
            memory: Arc::new(Memory::unlimited()),
            first_values,
        })
    }

    /// Sets how many vectors may be waiting for the graphs before writers should wait, and what memory the points are in.
    pub fn with_limits(self, tail_max: u64, memory: Arc<Memory>) -> Replica {
        self.shard().state.settings.update(|settings| settings.memory = Some(Arc::clone(&memory)));
        Replica { tail_max, memory, ..self }
    }

    /// Whether there is memory for so many more points. Deleted ones leave theirs to the next, also while memory is short.
    pub fn has_memory_for(&self, point_count: impl FnOnce() -> usize) -> bool {
        !self.memory.is_short() || point_count() <= self.shard().state.slots.free_count()
    }

    /// Reserves memory for the vectors and indexes that a command may be the first to fill. It returns false if there is too little.
    pub(crate) fn reserve_first_values(&self, command: &[u8]) -> bool {
        self.first_values.reserve(&self.memory, command, || self.shard())
    }

    /// Whether there is memory for the state of another replica.
    pub fn has_memory_for_state(&self) -> bool {
        !self.memory.is_short_for_replicas()
    }

    /// Whether indexing is so far behind that writers should wait.
    pub fn is_behind(&self) -> bool {
        self.shard().status().tail_vector_count > self.tail_max
    }

    /// The shard as it is now.
    pub fn shard(&self) -> Arc<Shard> {
        self.current.load_full()
    }

    /// Incremented by every change that may cause index work.
    pub fn change_count(&self) -> u64 {
        self.change_count.load(Ordering::Acquire)
    }

    /// As [`Shard::apply`].
    pub fn apply(&self, entries: &[Entry<'_>], position: &[u8]) -> Result<Vec<Outcome>, StorageError> {
        let shard = self.shard();
        let outcomes = shard.apply(entries, position)?;
        self.note_applied(&shard);
        Ok(outcomes)
    }

    pub(crate) fn note_applied(&self, shard: &Shard) {
        self.first_values.note_applied(shard, &self.memory);
        self.signal_change();
    }

    /// Lets the shard build payload indexes by itself, within these limits.
    pub fn use_automatic_indexes(&self, limits: &Arc<AutomaticIndexLimits>) {
        let wake_index_threads = Some(Arc::clone(&self.on_change));
        self.shard().state.set_automation(&Automation { limits: Arc::clone(limits), wake_index_threads });
    }

    /// Lets writes by filter build the payload indexes that they need, until [`Replica::use_automatic_indexes`] is called.
    pub fn prepare_replay(&self, limits: &Arc<AutomaticIndexLimits>) {
        self.shard().state.set_automation(&Automation { limits: Arc::clone(limits), wake_index_threads: None });
    }

    /// Tells the owner that there may be index work.
    pub fn signal_change(&self) {
        (self.on_change)();
    }

    /// As [`Shard::reconfigure`] and [`Shard::reconfigure_fields`], if anything has changed.
    pub fn reconfigure(&self, new: ShardSettings) -> Result<(), StorageError> {
        let mut settings = self.settings.lock();
        if apply_settings(&self.shard(), &settings, &new)? {
            self.first_values.configure(&self.shard(), &new);
            self.signal_change();
        }
        *settings = new;
        Ok(())
    }

    /// Writes a consistent snapshot of the state into `folder` and returns its position. It includes the newest
    /// checkpoint, so that the receiver need not rebuild the indexes. Fails rather than use up more than half of the device's
    /// reserve: replicas move off a full node by this.
    pub fn export(&self, folder: &Path) -> Result<Option<Vec<u8>>, StorageError> {
        let shard = self.shard();
        let take_turn = || shard.state.check_kept().map(|()| self.memory.wait_for_turn(MemoryUse::Exports));
        let position = shard.applier.whole_view().dump_in_turns(folder, true, take_turn)?;
        // If this fails, the receiver rebuilds them.
        let _ = shard.export_checkpoint(folder);
        Ok(position)
    }

    /// As [`Replica::export`], without the indexes. Fails rather than use up the reserve of the device.
    pub fn export_points(&self, folder: &Path) -> Result<Option<Vec<u8>>, StorageError> {
        let take_turn = || Ok(self.memory.wait_for_turn(MemoryUse::Exports));
        self.shard().applier.whole_view().dump_in_turns(folder, false, take_turn)
    }

    /// Prepares a shard that was opened without indexes for its export to a collection with these settings. Its log may have ended before or
    /// after a vector was added or dropped, so this removes the vectors that the collection lacks, and adopts its counts of drops.
    /// Afterwards the replica can only be exported.
    pub fn fit_vectors(&self, config: &CollectionConfig) -> Result<(), StorageError> {
        self.shard().maintenance.fit_vectors(config)
    }

    /// Replaces the state by the one that [`Replica::export`] wrote into `folder` at `position`: completely or, after
    /// an error or a crash, not at all. Nothing may be applied meanwhile.
    pub fn import(&self, folder: &Path, position: &[u8]) -> Result<(), StorageError> {
        let old = self.shard();
        let replaced = self.replaced.lock().upgrade();
        if let Some(replaced) = replaced {
            // Somebody may still read it, and slowly.
            replaced.state.displaced.raise();
        }
        let store = old.state.store.other_copy()?;
        store.load(folder, Some(position))?;
        let old_settings = self.settings.lock().clone();
        let index_dir = index_dir(&store, &old_settings);
        // An earlier import that did not finish may have left files.
        remove_folder(&index_dir)?;
        // If this fails, the indexes are rebuilt.
        let _ = import_checkpoint(folder, &index_dir);
        let new = open(self.join, store.clone(), &old_settings)?;
        new.state.settings.update(|settings| {
            let old = old.state.settings.load();
            (settings.automation, settings.memory) = (old.automation.clone(), old.memory.clone());
        });
        new.reader.copy_settings(&old.reader);
        // Opening takes a while: settings may have changed since.
        let settings = self.settings.lock();
        apply_settings(&new, &old_settings, &settings)?;
        old.state.store.switch_to(&store)?;
        self.current.store(Arc::new(new));
        *self.replaced.lock() = Arc::downgrade(&old);
        remove_checkpoints(&settings.index_dir, !store.is_second_copy());
        self.signal_change();
        Ok(())
    }

    /// Ends a long [`Replica::apply`] or [`Replica::export`] soon, with an error: the replica is about to be removed.
    pub fn give_up(&self) {
        self.shard().state.removal.raise();
    }

    /// Empties a shard that cannot be opened, and whose log has everything: that is applied again.
    pub fn start_over(points: &PointDb, id: ShardId, settings: &ShardSettings) -> Result<(), StorageError> {
        points.stop_compactions()?;
        let old = points.shard(id);
        let new = old.other_copy()?;
        remove_folder(&index_dir(&new, settings))?;
        old.switch_to(&new)
    }

    /// Switches a shard that cannot be opened, and that no other node has, to a copy without the points that are damaged. The next
    /// [`Replica::open`] finds the others.
    pub fn salvage(points: &PointDb, id: ShardId, settings: &ShardSettings) -> Result<(), StorageError> {
        points.stop_compactions()?;
        let old = points.shard(id);
        let new = old.other_copy()?;
        let mut lost = LostPoints::load(&old)?;
        lost.extend(old.salvage_to(&new)?);
        let mut batch = new.batch();
        lost.put(&mut batch);
        new.commit(batch)?;
        let (old_dir, new_dir) = (index_dir(&old, settings), index_dir(&new, settings));
        distrust_checkpoints(&old_dir).map_err(|error| storage_error(&old_dir, &error))?;
        remove_folder(&new_dir)?;
        old.switch_to(&new)?;
        // Its points keep their versions. If this fails, the indexes are rebuilt.
        let _ = std::fs::rename(old_dir, new_dir);
        Ok(())
    }

    /// Removes all data of the shard, which must no longer be in use.
    pub fn delete_all(store: &ShardStore, index_dir: &Path) -> Result<(), StorageError> {
        for folder in [index_dir.to_owned(), second_dir(index_dir)] {
            remove_folder(&folder)?;
        }
        store.delete_all()
    }
}

fn open(join: Option<Join>, store: ShardStore, settings: &ShardSettings) -> Result<Shard, StorageError> {
    let index_dir = index_dir(&store, settings);
    let settings = ShardSettings { index_dir, ..settings.clone() };
    match join {
        Some(join) => open_lazily(store, settings, join),
        None => Shard::open(store, settings),
    }
}

/// The folder with the checkpoints of this copy.
fn index_dir(store: &ShardStore, settings: &ShardSettings) -> PathBuf {
    if store.is_second_copy() { second_dir(&settings.index_dir) } else { settings.index_dir.clone() }
}

/// Removes the checkpoints of the copy that is not in use. Errors do no harm: checkpoints are compared with the store
/// when they are loaded.
fn remove_checkpoints(index_dir: &Path, is_second: bool) {
    let _ = remove_folder(&if is_second { second_dir(index_dir) } else { index_dir.to_owned() });
}

fn apply_settings(shard: &Shard, old: &ShardSettings, new: &ShardSettings) -> Result<bool, StorageError> {
    if old.tuning != new.tuning {
        shard.tune(&new.tuning);
    }
    if old.vectors != new.vectors {
        shard.reconfigure(&new.vectors)?;
    }
    if old.fields != new.fields {
        shard.reconfigure_fields(&new.fields);
    }
    Ok(old != new)
}

fn second_dir(index_dir: &Path) -> PathBuf {
    index_dir.with_extension(SECOND)
}

pub(crate) fn remove_folder(folder: &Path) -> Result<(), StorageError> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(StorageError::Failed { path: folder.to_owned(), what: error.to_string() })
        }
        _ => Ok(()),
    }
}
