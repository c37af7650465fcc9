//! The shards that run on this node, with the state of their background work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use quiver_cluster::{Collection, Image, ShardPlace, Woken, expiry_rules};
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_model::field_index::FieldIndexKind;
use quiver_raft::Group;
use quiver_shard::{ConversionGoal, GraphPart, Replica, Shard};
use tokio::sync::Notify;

use crate::Error;
use crate::closed_shards::ClosedShards;
use crate::offload::Usage;
use crate::retiring_shards::RetiringShards;
use crate::turns::Turns;
use crate::write_pacing::WritePacing;

/// How often to look for stopped groups, at most: there may be thousands.
const STOPPED_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A shard's replica with its Raft group.
pub struct RunningShard {
    pub id: ShardId,
    /// Its key and its range of hash slots.
    pub place: ShardPlace,
    pub replica: Arc<Replica>,
    pub group: Group,
    /// The collection that the replica was last configured for.
    known_collection: ArcSwap<Collection>,
    /// Read-locked by background work on the shard's files, write-locked by their removal. True: they are removed.
    removed: RwLock<bool>,
    /// The removal has begun.
    is_removing: AtomicBool,
    /// Counts index work that may have left more to do.
    worked: AtomicU64,
    /// The value of [`RunningShard::work_generation`] at which index work was last found to be none.
    idle_generation: AtomicU64,
    /// Units of index work since the last checkpoint.
    unsaved: AtomicU64,
    /// The value of [`RunningShard::work_generation`] at which a checkpoint was last found to be of no use.
    saved_generation: AtomicU64,
    /// Whether the last index work has left vectors to be loaded.
    is_loading: AtomicBool,
    /// Notified after index work, for writers that wait for the index.
    progressed: Notify,
    /// Of the writers that wait for the index.
    pub(crate) turns: Arc<Turns>,
    pub(crate) pacing: WritePacing,
    /// A call had it since [`RunningShard::is_unused`] was last asked.
    is_used: AtomicBool,
    pub(crate) usage: Usage,
    /// Its record when it started, if it was cold before.
    pub(crate) woken: Option<Box<Woken>>,
}

impl RunningShard {
    pub(crate) fn new(
        id: ShardId,
        place: ShardPlace,
        (replica, group): (Arc<Replica>, Group),
        known_collection: Arc<Collection>,
        woken: Option<Woken>,
    ) -> RunningShard {
        RunningShard {
            id,
            place,
            replica,
            group,
            known_collection: ArcSwap::new(known_collection),
            removed: RwLock::new(false),
            is_removing: AtomicBool::new(false),
            worked: AtomicU64::new(0),
            idle_generation: AtomicU64::new(0),
            unsaved: AtomicU64::new(0),
            saved_generation: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            progressed: Notify::new(),
            turns: Turns::new(),
            pacing: WritePacing::default(),
            is_used: AtomicBool::new(true),
            usage: Usage::new(),
            woken: woken.map(Box::new),
        }
    }

    /// Returns the image from which its group was founded, if the `meta` state had it when the replica started.
    pub fn woken_from(&self) -> Option<&Image> {
        self.woken.as_ref()?.image()
    }

    /// Notes that a call has it.
    pub(crate) fn note_use(&self) {
        // Read first, as all threads read it and few write.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether no call had it since this was last asked.
    pub(crate) fn is_unused(&self) -> bool {
        !self.is_used.swap(false, Ordering::Relaxed)
    }

    /// The collection that the replica was last configured for.
    pub(crate) fn known_collection(&self) -> Arc<Collection> {
        self.known_collection.load_full()
    }

    /// The name of its collection, and its number there, for the log.
    pub fn names(&self) -> (String, u64) {
        let collection = self.known_collection.load();
        (collection.name.clone(), collection.shard_number(self.id))
    }

    /// Notes that the replica has been configured for this version of its collection.
    pub(crate) fn set_known_collection(&self, collection: &Arc<Collection>) {
        self.known_collection.store(Arc::clone(collection));
        self.end_recovery();
    }

    /// Takes a part of the graphs of a snapshot that is being recovered into this shard. It blocks while the graphs are adopted.
    pub fn receive_graph(&self, part: GraphPart) -> Result<(), Error> {
        let linked = self.shard().receive_graph(part);
        self.end_recovery();
        self.unsaved.fetch_add(linked.as_ref().map_or(0, |linked| *linked as u64), Ordering::AcqRel);
        self.replica.signal_change();
        Ok(linked.map(drop)?)
    }

    /// Once a collection is in use, its shards must not wait for graphs, even if the last part was lost.
    fn end_recovery(&self) {
        if !CollectionName::is_restoring(&self.known_collection.load().name) && self.shard().stop_receiving_graphs() {
            self.replica.signal_change();
        }
    }

    /// Whether the replica has been configured for every vector and field index of the collection. Until then searches by the
    /// others find nothing.
    pub fn is_configured_for(&self, collection: &Arc<Collection>) -> bool {
        let known = self.known_collection.load();
        let (known, now) = (&known.config, &collection.config);
        std::ptr::eq(known, now) || {
            let vectors = known.stored_names();
            let knows_field =
                |path, kind: &FieldIndexKind| known.field_indexes.get(path).is_some_and(|schema| schema.kind == *kind);
            now.stored_names().is_subset(&vectors)
                && expiry_rules(now) == expiry_rules(known)
                && now.field_indexes.iter().all(|(path, schema)| knows_field(path, &schema.kind))
        }
    }

    /// The shard as it is now.
    pub fn shard(&self) -> Arc<Shard> {
        self.replica.shard()
    }

    /// Grows with everything that may cause index work.
    pub(crate) fn work_generation(&self) -> u64 {
        self.worked.load(Ordering::Acquire) + self.replica.change_count()
    }

    /// There may be index work now.
    pub fn signal_index_work(&self) {
        self.worked.fetch_add(1, Ordering::AcqRel);
    }

    pub fn may_have_index_work(&self) -> bool {
        self.work_generation() != self.idle_generation.load(Ordering::Acquire)
    }

    /// Whether a checkpoint may be of use.
    pub(crate) fn may_need_checkpoint(&self) -> bool {
        self.work_generation() != self.saved_generation.load(Ordering::Acquire)
    }

    /// At this [`RunningShard::work_generation`] a checkpoint is of no use.
    pub(crate) fn note_saved(&self, generation: u64) {
        self.saved_generation.store(generation, Ordering::Release);
    }

    /// Returns a number that no other collection has.
    pub fn collection_id(&self) -> u64 {
        self.known_collection.load().created_index
    }

    /// Does index work on the calling thread. False: there was nothing to do.
    pub fn index_work(&self, budget: usize) -> bool {
        let Some(_files) = lock_unless_removed(&self.removed) else {
            self.idle_generation.fetch_max(self.work_generation(), Ordering::AcqRel);
            return false;
        };
        let work_generation = self.work_generation();
        let is_loading = self.load_vectors();
        // Linking would read many vectors one by one, which takes several times as long as loading them all.
        let done = self.shard().index_work(if is_loading { 1 } else { budget });
        for (vector, goal) in self.shard().take_conversions() {
            let (collection, shard) = self.names();
            let change = match goal {
                ConversionGoal::InvertedFile => "an IVF index has replaced the graph, and the vectors are on disk",
                ConversionGoal::Graph => "a graph has replaced the IVF index, because there is enough memory again",
                ConversionGoal::NewCenter => "the vectors were quantized again, because their mean has changed",
                ConversionGoal::NewSettings => "the index was rebuilt with its new settings",
            };
            tracing::info!(collection, shard, vector, "{change}");
        }
        if done > 0 || is_loading {
            self.unsaved.fetch_add(done as u64, Ordering::AcqRel);
            // Another thread may have found nothing only because this one held the rest.
            self.signal_index_work();
        } else {
            // Another thread may have started later and finished earlier.
            self.idle_generation.fetch_max(work_generation, Ordering::AcqRel);
        }
        self.progressed.notify_waiters();
        done > 0 || is_loading
    }

    /// Loads some of the vectors that are not in memory yet. It returns false if there were none.
    fn load_vectors(&self) -> bool {
        let is_loading = self.shard().load_vectors();
        let has_more = is_loading && self.shard().unloaded_vector_count() > 0;
        if self.is_loading.swap(has_more, Ordering::AcqRel) && !has_more {
            let (collection, shard) = self.names();
            tracing::info!(collection, shard, "loaded all vectors of a shard; its searches now run at full speed");
        }
        is_loading
    }

    /// Waits until index work has been done. Enable it before the condition is looked at.
    pub fn progressed(&self) -> tokio::sync::futures::Notified<'_> {
        self.progressed.notified()
    }

    /// Units of index work that a restart would repeat, and the units of the whole index.
    pub fn unsaved(&self) -> (u64, u64) {
        let (changed, in_fields) = self.shard().unsaved_field_work();
        let indexed = self.shard().status().indexed_vector_count;
        (self.unsaved.load(Ordering::Acquire) + changed, indexed + in_fields)
    }

    /// Writes a checkpoint of the indexes. Work done meanwhile belongs to the next one.
    pub fn checkpoint(&self) -> Result<(), quiver_storage::StorageError> {
        let Some(_files) = lock_unless_removed(&self.removed) else { return Ok(()) };
        let unsaved = self.unsaved.load(Ordering::Acquire);
        self.shard().checkpoint()?;
        // A concurrent checkpoint may have subtracted the same work.
        let _ = self.unsaved.try_update(Ordering::AcqRel, Ordering::Acquire, |now| Some(now.saturating_sub(unsaved)));
        Ok(())
    }

    /// See [`Shard::confirm_checkpoint`].
    pub(crate) fn confirm_checkpoint(&self) {
        if let Some(_files) = lock_unless_removed(&self.removed) {
            self.shard().confirm_checkpoint();
        }
    }

    /// Returns whether the shard has to be opened again to work properly.
    pub(crate) fn is_broken(&self) -> bool {
        self.group.is_stopped() || self.shard().loading_failure().is_some()
    }

    /// Fails if the shard's removal has begun: then reads so far may have missed data.
    pub fn check_not_removed(&self) -> Result<(), Error> {
        match self.is_removing.load(Ordering::Acquire) {
            true => Err(Error::Unavailable { why: format!("shard {} has been removed", self.id) }),
            false => Ok(()),
        }
    }

    /// Runs `remove` once no background work uses the shard's files, and prevents further work.
    pub(crate) fn remove_with<T>(&self, remove: impl FnOnce() -> T) -> T {
        self.is_removing.store(true, Ordering::Release);
        self.progressed.notify_waiters();
        let mut removed = self.removed.write();
        *removed = true;
        remove()
    }
}

/// Prevents the removal of a shard's files while the guard lives; `None`: it has begun. Never waits for a removal, which may itself
/// wait for a checkpoint that is being written.
fn lock_unless_removed(removed: &RwLock<bool>) -> Option<RwLockReadGuard<'_, bool>> {
    removed.try_read().filter(|is_removed| !**is_removed)
}

/// The running shards, those that failed to start, and those whose stored data is being opened.
#[derive(Clone, Default)]
pub struct ShardTable {
    pub running: BTreeMap<ShardId, Arc<RunningShard>>,
    pub failed: BTreeMap<ShardId, Error>,
    pub opening: BTreeSet<ShardId>,
    /// The shards whose images are being loaded. Unlike those that are opening, they do not delay the readiness of the node.
    pub waking: BTreeSet<ShardId>,
}

/// The table of shards, with lock-free reads. Only the `topology` thread changes it.
#[derive(Default)]
pub struct Shards {
    table: ArcSwap<ShardTable>,
    published: Notify,
    reconciled_index: AtomicU64,
    /// Some running shards are to be removed soon.
    is_retiring: AtomicBool,
    pub(crate) retiring: RetiringShards,
    pub closed: ClosedShards,
    /// When no group had stopped. Locked while they are looked at.
    looked_at: Mutex<Option<Instant>>,
}

/// Why a shard does not run.
pub enum NotRunning {
    /// Its start has not been attempted yet.
    NotStarted,
    /// [`ControlPlane::open_closed`](crate::ControlPlane::open_closed) opens it, or waits until it has been opened.
    Closed,
    /// Its founders may still be [loading its image](crate::ControlPlane::wait_until_founded).
    Waking,
    Failed(Error),
}

impl Shards {
    /// Those that are closed, and no others yet.
    pub(crate) fn new(closed: ClosedShards) -> Shards {
        Shards { closed, ..Shards::default() }
    }

    pub fn table(&self) -> Arc<ShardTable> {
        self.table.load_full()
    }

    pub(crate) fn publish(&self, table: ShardTable) {
        self.table.store(Arc::new(table));
        self.published.notify_waiters();
    }

    /// Returns whether a shard is closed or opening.
    pub(crate) fn is_unopened(&self, id: ShardId) -> bool {
        // In this order, because a closed shard is published as opening before it stops being closed.
        self.closed.contains(id) || self.table().opening.contains(&id)
    }

    /// Waits until the table satisfies a condition.
    pub(crate) async fn wait_for(&self, holds: impl Fn(&ShardTable) -> bool) {
        loop {
            // It is created before the table is read, so that no change is missed.
            let published = self.published.notified();
            if holds(&self.table()) {
                return;
            }
            published.await;
        }
    }

    /// Whether there is work without a change of the `meta` state: shards that failed, stopped, or are to be removed soon.
    pub(crate) fn needs_reconcile(&self) -> bool {
        self.is_retiring.load(Ordering::Acquire) || !self.table().failed.is_empty() || self.has_stopped()
    }

    /// Whether a running shard [is broken](RunningShard::is_broken). Looks at most every [`STOPPED_CHECK_INTERVAL`].
    pub(crate) fn has_stopped(&self) -> bool {
        let mut looked_at = self.looked_at.lock();
        if looked_at.is_some_and(|at| at.elapsed() < STOPPED_CHECK_INTERVAL) {
            return false;
        }
        let has_stopped = self.table().running.values().any(|shard| shard.is_broken());
        // Once one has, it is looked for again until it is restarted.
        *looked_at = (!has_stopped).then(Instant::now);
        has_stopped
    }

    pub(crate) fn set_retiring(&self, is_retiring: bool) {
        self.is_retiring.store(is_retiring, Ordering::Release);
    }

    /// Index of the `meta` state that the shards were last reconciled with.
    pub(crate) fn reconciled_index(&self) -> u64 {
        self.reconciled_index.load(Ordering::Acquire)
    }

    pub(crate) fn set_reconciled_index(&self, index: u64) {
        self.reconciled_index.fetch_max(index, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    /// The index threads have other shards to work on.
    #[test]
    fn work_on_a_shard_does_not_wait_for_its_removal() {
        let (removed, (done, is_done)) = (RwLock::new(false), channel());
        let checkpoint = lock_unless_removed(&removed);
        assert!(checkpoint.is_some());
        std::thread::scope(|scope| {
            scope.spawn(|| *removed.write() = true);
            scope.spawn(|| {
                while lock_unless_removed(&removed).is_some() {
                    std::thread::yield_now();
                }
                done.send(()).unwrap();
            });
            let refused = is_done.recv_timeout(Duration::from_secs(30));
            drop(checkpoint);
            refused.unwrap();
        });
        assert!(lock_unless_removed(&removed).is_none());
    }
}
