//! The thread that starts and removes this node's shards, to reconcile them with the `meta` group's state.
//!
//! Invariants:
//! - Only this thread starts, reconfigures or removes shards, so no two operations use one shard's files. It leaves the opening of
//!   stored shards to other threads ([`crate::opening`]), and goes on meanwhile.
//! - Data of shards that the `meta` state does not name are removed, also those left by a crash, but only after this node has
//!   followed the group's leader once since it started: its stored state may be older than the shard.
//! - A replica of a shard that is placed elsewhere is removed only once the shard's leader has confirmed that this node is no
//!   member of the group. What the `meta` state hears of members may be late, and this node be a member again.
//! - A shard that cannot be opened fails its collection and no other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use quiver_cluster::{Collection, META_GROUP, Meta, MetaState, NodeState};
use quiver_core::memory::{Memory, PendingBytes};
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_model::ids::named;
use quiver_raft::{Change, Group, LeaderHint, Node, Peer, Position};
use quiver_runtime::task;
use quiver_shard::{AutomaticIndexLimits, ReadCache, Replica, ShardSettings, encode_dropped};
use quiver_storage::{LogDb, PointDb, StorageError};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use crate::background::{Background, CHECKPOINT_UNITS_MIN};
use crate::founding::SharedImageSource;
use crate::health::has_quorum;
use crate::known_nodes::KnownNodes;
use crate::meta_lease::MetaLease;
use crate::opening::{IN_THREADS, Opened, Opener};
use crate::removed_shards::RemovedShards;
use crate::settings_memory::admit_replica;
use crate::shard_settings::{field_settings, tuning, vector_settings};
use crate::shards::{RunningShard, ShardTable, Shards};
use crate::{Error, closed_shards, holders, timeline};

/// Folder of the indexes' checkpoints, one folder per shard.
pub(crate) const INDEX_FOLDER: &str = "index";
/// Shards opened at the same time: each reads a checkpoint and keeps a core busy.
pub(crate) const OPEN_AT_ONCE_MAX: usize = 4;
/// Timeout of a proposal to a shard; the thread's other requests wait meanwhile.
const PROPOSE_DROPS_MAX: Duration = Duration::from_secs(10);
/// How long a shard's leader may take to confirm that this node is no member; the thread's other requests wait meanwhile.
const LEAVE_MAX: Duration = Duration::from_secs(1);
/// Least pause before a shard that could not be started or left is retried.
const RETRY_AFTER: Duration = Duration::from_secs(4);
/// How long a removal waits for the calls that still use the shard.
const READERS_MAX: Duration = Duration::from_secs(2);
const READERS_POLL: Duration = Duration::from_millis(2);
/// Requests that may wait for the thread; senders beyond wait.
const REQUESTS_MAX: usize = 1_024;

/// A request to the thread.
pub(crate) enum Request {
    /// Reconcile the shards with the present `meta` state.
    Reconcile(oneshot::Sender<()>),
    /// Open the closed shards of this collection, and hurry those that are opening.
    Open(String, oneshot::Sender<()>),
    /// Publish a shard that was opening.
    Opened(ShardId, Option<Box<Opened>>),
    /// Close those of these shards that nobody uses.
    Close(Vec<ShardId>, oneshot::Sender<usize>),
    /// Flush and stop everything.
    Shutdown(oneshot::Sender<Result<(), StorageError>>),
}

/// What the thread works with.
pub(crate) struct Topology {
    pub(crate) runtime: Handle,
    pub(crate) node: Arc<Node>,
    pub(crate) node_id: u64,
    pub(crate) meta_group: Group,
    /// It belongs to no cluster.
    pub(crate) is_standalone: bool,
    pub(crate) logs: Arc<LogDb>,
    pub(crate) points: PointDb,
    pub(crate) storage_path: PathBuf,
    pub(crate) meta: Arc<Meta>,
    pub(crate) meta_lease: Arc<MetaLease>,
    pub(crate) shards: Arc<Shards>,
    pub(crate) background: Arc<Background>,
    pub(crate) tail_vectors_max: u64,
    pub(crate) memory: Arc<Memory>,
    pub(crate) read_cache: Arc<ReadCache>,
    pub(crate) automatic_indexes: Arc<AutomaticIndexLimits>,
    /// The limits of the indexes that exist only while a log is replayed.
    pub(crate) replay_indexes: Arc<AutomaticIndexLimits>,
    pub(crate) start_pauses: Pauses,
    pub(crate) leave_pauses: Pauses,
    /// Shards that were removed.
    pub(crate) removed: RemovedShards,
    /// The `meta` state that all shards here follow. `None`: there is something left to do. Locked briefly.
    pub(crate) reconciled: Mutex<Option<Arc<MetaState>>>,
    pub(crate) known_nodes: KnownNodes,
    /// What the settings of the replicas that are being opened are going to take.
    pub(crate) opening_bytes: PendingBytes,
    pub(crate) images: SharedImageSource,
}

/// Until when what has failed for a shard is not tried again. An immediate retry would probably fail again.
#[derive(Default)]
pub(crate) struct Pauses(Mutex<BTreeMap<ShardId, Instant>>);

impl Pauses {
    /// Notes that an attempt has ended. It may have taken minutes, and the thread has as much time for others until the next one.
    fn begin(&self, id: ShardId, attempted_at: Instant) {
        self.0.lock().insert(id, Instant::now() + attempted_at.elapsed().max(RETRY_AFTER));
    }

    fn is_over(&self, id: ShardId) -> bool {
        self.0.lock().get(&id).is_none_or(|until| Instant::now() >= *until)
    }
}

/// Sends requests to the thread, which ends when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct TopologyHandle {
    requests: mpsc::Sender<Request>,
}

impl TopologyHandle {
    /// Starts the thread.
    pub(crate) fn start(topology: Topology) -> std::io::Result<TopologyHandle> {
        let (requests, inbox) = mpsc::channel(REQUESTS_MAX);
        let opener = Opener::new(requests.downgrade());
        std::thread::Builder::new().name("topology".to_owned()).spawn(move || Arc::new(topology).run(inbox, opener))?;
        Ok(TopologyHandle { requests })
    }

    /// Returns when every shard the `meta` group named at the time of the call runs, is opening or has failed, and every
    /// other is gone. Cancel safe: the work goes on.
    pub(crate) async fn reconcile(&self) -> Result<(), Error> {
        self.ask(Request::Reconcile).await
    }

    /// Returns when the closed shards of this collection run, or have failed.
    pub(crate) async fn open(&self, collection: String) -> Result<(), Error> {
        self.ask(|done| Request::Open(collection, done)).await
    }

    /// Closes those of these shards that nobody uses. Returns their number.
    pub(crate) async fn close(&self, shards: Vec<ShardId>) -> Result<usize, Error> {
        self.ask(|done| Request::Close(shards, done)).await
    }

    /// Writes every index's checkpoint, flushes and stops every group. Idempotent.
    pub(crate) async fn shutdown(&self) -> Result<(), Error> {
        match self.ask(Request::Shutdown).await {
            Ok(result) => Ok(result?),
            Err(_) => Ok(()),
        }
    }

    async fn ask<T>(&self, request: impl FnOnce(oneshot::Sender<T>) -> Request) -> Result<T, Error> {
        let (done, answer) = oneshot::channel();
        self.requests.send(request(done)).await.map_err(|_| Error::stopping())?;
        answer.await.map_err(|_| Error::stopping())
    }
}

impl Topology {
    fn run(self: Arc<Topology>, mut inbox: mpsc::Receiver<Request>, mut opener: Opener) {
        while let Some(first) = inbox.blocking_recv() {
            let (mut waiting, mut opening, mut opened, mut results) =
                (Vec::new(), BTreeSet::new(), Vec::new(), Vec::new());
            // One run serves all requests that are waiting.
            for request in std::iter::once(first).chain(std::iter::from_fn(|| inbox.try_recv().ok())) {
                match request {
                    Request::Reconcile(done) => waiting.push(done),
                    Request::Open(collection, done) => {
                        opening.insert(collection);
                        opened.push(done);
                    }
                    Request::Opened(id, result) => results.push((id, result)),
                    Request::Close(shards, done) => _ = done.send(self.close(&shards)),
                    Request::Shutdown(done) => {
                        opener.finish(&self, results);
                        let result = self.shutdown();
                        // Closes this thread's handles of the databases before the caller goes on.
                        drop(self);
                        // The receiver may be gone, here and below.
                        let _ = done.send(result);
                        return;
                    }
                }
            }
            let is_stale = opener.finish(&self, results);
            opener.advance(&self, &opening);
            if !opening.is_empty() {
                self.open(&opening);
            }
            opened.into_iter().for_each(|done| _ = done.send(()));
            if is_stale {
                *self.reconciled.lock() = None;
            }
            if is_stale || !waiting.is_empty() {
                self.reconcile();
                opener.advance(&self, &BTreeSet::new());
            }
            waiting.into_iter().for_each(|done| _ = done.send(()));
        }
    }

    fn reconcile(&self) {
        // Read before the state: the state that an earlier process stored may be older than shards with data here.
        let is_current = self.meta_group.is_alone() || self.meta_lease.has_asked();
        let index = self.meta_group.applied_index();
        let state = self.meta.state();
        // What was reconciled before concerns only the shards that have changed since. There may be thousands of others.
        let reconciled = self.reconciled.lock().take().filter(|_| !self.shards.needs_reconcile());
        let concerned = reconciled.map(|before| state.changed_since(&before));
        let is_concerned = |id: &ShardId| concerned.as_ref().is_none_or(|shards| shards.contains(id));
        let is_done = self.reconcile_shards(&state, is_current, concerned.as_ref(), &is_concerned);
        if is_current && is_done {
            *self.reconciled.lock() = Some(Arc::clone(&state));
        }
        self.shards.set_reconciled_index(index);
    }

    /// Returns whether there is nothing left to do.
    fn reconcile_shards(
        &self,
        state: &MetaState,
        is_current: bool,
        concerned: Option<&BTreeSet<ShardId>>,
        is_concerned: &dyn Fn(&ShardId) -> bool,
    ) -> bool {
        let all = || state.collections().flat_map(|one| one.all_shards().map(move |id| (id, one)));
        let shards: BTreeMap<ShardId, &Arc<Collection>> = match concerned {
            Some(shards) => shards.iter().filter_map(|id| Some((*id, state.collection_of(*id)?))).collect(),
            None => all().collect(),
        };
        let layout = state.layout();
        // A shard without placement must not be removed: it may be placed here.
        let is_kept = |id: &&ShardId| layout.replicas(**id).is_empty() || layout.keeps(**id, self.node_id);
        let mut kept: BTreeSet<ShardId> = shards.keys().filter(is_kept).copied().collect();
        let retiring = self.retiring(&kept, is_concerned);
        kept.extend(&retiring);
        let elsewhere = shards.keys().copied().filter(|id| is_current && !kept.contains(id));
        let members = self.memberships(elsewhere.collect());
        kept.extend(&members);
        let table = self.shards.table();
        kept.extend(table.opening.union(&table.waking));
        drop(table);
        self.shards.set_retiring(!retiring.is_empty() || !members.is_empty() || !is_current);
        let mut is_done = true;
        if is_current {
            is_done &= self.remove_orphans(&kept, concerned);
            let exists = |id| kept.contains(&id) || layout.placement().contains_key(&id);
            self.removed.forget_deleted(exists, &self.node, &self.points);
            let others =
                layout.nodes().iter().filter(|(id, node)| **id != self.node_id && node.site.state != NodeState::Lost);
            self.known_nodes.save(others.map(|(_, node)| node.address.clone()).collect());
        }
        let is_wanted = |id: &ShardId| layout.keeps(*id, self.node_id) || members.contains(id);
        let wanted =
            shards.into_iter().filter(|(id, _)| is_wanted(id)).map(|(id, one)| (id, Arc::clone(one))).collect();
        self.drop_stopped();
        self.start_missing(&wanted);
        self.reconfigure(&wanted) && is_done
    }

    /// Shards that are to be removed, but not yet: those that were replaced a moment ago refuse the calls that still arrive, and
    /// the archive gets the rest of the logs that this node leads.
    fn retiring(&self, kept: &BTreeSet<ShardId>, is_concerned: &dyn Fn(&ShardId) -> bool) -> BTreeSet<ShardId> {
        let table = self.shards.table();
        self.shards.retiring.retain(|id| table.running.contains_key(id) && !kept.contains(id));
        let removed = table.running.iter().filter(|(id, _)| is_concerned(id) && !kept.contains(*id));
        removed.filter(|(_, running)| self.shards.retiring.retire(running)).map(|(id, _)| *id).collect()
    }

    /// Those of `shards`, which are placed on other nodes, whose groups may still count on the replica here.
    fn memberships(&self, mut shards: BTreeSet<ShardId>) -> BTreeSet<ShardId> {
        // Without a log there is nothing to count on.
        shards.retain(|id| self.logs.contains(*id));
        self.leave_pauses.0.lock().retain(|id, _| shards.contains(id));
        let due = shards.iter().copied().filter(|id| self.leave_pauses.is_over(*id));
        let asked = self.runtime.block_on(join_all(due.map(|id| async move { (id, self.leave(id).await) })));
        for (id, has_left) in asked {
            if has_left {
                shards.remove(&id);
            }
        }
        shards
    }

    /// Whether the shard's leader confirms that this node is no member. It removes a learner for that, and refuses it for a voter.
    async fn leave(&self, id: ShardId) -> bool {
        let (began, meta, own) = (Instant::now(), Arc::clone(&self.meta), self.node_id);
        // This node may lead the group.
        let members = Arc::new(move || {
            let here = Peer { id: own, address: String::new() };
            holders(&meta.state(), id, own).into_iter().chain([here]).collect()
        });
        let group = self.node.remote_group(id, members, LeaderHint::default());
        let why = match tokio::time::timeout(LEAVE_MAX, group.change(Change::RemoveLearner(own))).await {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "its group does not respond".to_owned(),
        };
        self.leave_pauses.begin(id, began);
        tracing::info!(shard = id.0, why, "keeping a replica that its group may still need; checking again later");
        false
    }

    /// `concerned`: the shards that may have to be removed; `None`: any. Returns whether none is left.
    fn remove_orphans(&self, kept: &BTreeSet<ShardId>, concerned: Option<&BTreeSet<ShardId>>) -> bool {
        let (mut is_done, present) = (true, self.shards.table());
        let mut orphans: BTreeSet<ShardId> = match concerned {
            Some(shards) => shards.iter().copied().filter(|id| !kept.contains(id) && self.has_data(*id)).collect(),
            None => present.running.keys().copied().chain(self.logs.shards()).collect(),
        };
        if concerned.is_none() {
            match self.points.shards() {
                Ok(ids) => orphans.extend(ids),
                Err(error) => {
                    is_done = false;
                    tracing::error!(%error, "cannot list the shards in `kvdb`; data of deleted shards may remain")
                }
            }
        }
        orphans.retain(|id| *id != META_GROUP && !kept.contains(id));
        // The cluster cannot have deleted a shard that it has never created.
        if let Some(unknown) = orphans.range(self.meta.state().next_shard()..).next().filter(|_| !self.is_standalone) {
            self.node.note_divergence(*unknown);
        }
        if self.node.diverged_shard().is_some() {
            return false;
        }
        if orphans.is_empty() && present.failed.is_empty() {
            return is_done;
        }
        let mut table = ShardTable::clone(&present);
        drop(present);
        table.failed.retain(|id, _| kept.contains(id));
        let stopped: BTreeMap<ShardId, Arc<RunningShard>> =
            orphans.iter().filter_map(|id| table.running.remove(id).map(|shard| (*id, shard))).collect();
        // New calls do not find them from here on; calls under way get the errors of a stopped group.
        self.shards.publish(table);
        let until = Instant::now() + READERS_MAX;
        for id in orphans {
            if let Err(error) = self.remove(id, stopped.get(&id), until) {
                is_done = false;
                tracing::error!(shard = id.0, %error, "cannot delete the data of a removed shard; retrying later");
            } else {
                tracing::info!(shard = id.0, "removed the local data of a shard that does not belong on this node");
            }
        }
        is_done
    }

    pub(crate) fn has_data(&self, id: ShardId) -> bool {
        // After an error it is removed as if it were there.
        self.logs.contains(id) || self.points.shard(id).position().map_or(true, |position| position.is_some())
    }

    fn remove(&self, id: ShardId, running: Option<&Arc<RunningShard>>, until: Instant) -> Result<(), StorageError> {
        self.removed.note_begun(id);
        self.shards.closed.remove(id);
        closed_shards::forget(&self.points, id)?;
        self.runtime.block_on(self.node.remove_group(id))?;
        let delete = || Replica::delete_all(&self.points.shard(id), &self.index_folder(id));
        match running {
            Some(shard) => {
                wait_for_readers(shard, until);
                shard.remove_with(delete)
            }
            None => delete(),
        }?;
        self.removed.note_removed(id, &self.points);
        Ok(())
    }

    /// Closes shards whose Raft groups stopped by themselves, as after a disk error, or that could not load a vector, so that they are
    /// restarted.
    fn drop_stopped(&self) {
        if !self.shards.has_stopped() {
            return;
        }
        let is_damaged = self.logs.faults().damage().or(self.points.faults().damage()).is_some();
        let can_salvage =
            |shard: &RunningShard| shard.shard().loading_failure().is_some() && self.has_only_replica(shard.id);
        // Any other restart would fail on the same damage, while the running shards can still be read in part.
        let is_restarted = |shard: &&Arc<RunningShard>| if is_damaged { can_salvage(shard) } else { shard.is_broken() };
        let mut table = ShardTable::clone(&self.shards.table());
        let stopped: Vec<_> = table.running.values().filter(is_restarted).cloned().collect();
        if stopped.is_empty() {
            return;
        }
        for shard in &stopped {
            let (collection, number) = shard.names();
            table.running.remove(&shard.id);
            match shard.shard().loading_failure() {
                Some(error) => {
                    tracing::error!(collection, shard = number, %error, "cannot load a vector; restarting its shard")
                }
                None => tracing::error!(collection, shard = number, "a shard's Raft group has stopped; restarting it"),
            }
            // Requests wait for a shard that is salvaged.
            if !is_damaged {
                table
                    .failed
                    .insert(shard.id, Error::Unavailable { why: format!("shard {} is being restarted", shard.id) });
            }
        }
        self.shards.publish(table);
        let until = Instant::now() + READERS_MAX;
        for shard in stopped {
            self.runtime.block_on(self.node.stop_group(shard.id));
            wait_for_readers(&shard, until);
            // Waits for background work on the files that the restarted shard reads.
            shard.remove_with(|| ());
        }
    }

    fn start_missing(&self, wanted: &BTreeMap<ShardId, Arc<Collection>>) {
        let table = self.shards.table();
        self.start_pauses.0.lock().retain(|id, _| wanted.contains_key(id));
        let is_due = |id: &ShardId| !table.failed.contains_key(id) || self.start_pauses.is_over(*id);
        let is_running =
            |id: &ShardId| table.running.contains_key(id) || table.opening.contains(id) || table.waking.contains(id);
        let missing = wanted.iter().filter(|(id, _)| !is_running(id) && is_due(id));
        let missing = missing.filter(|(id, one)| !self.shards.closed.is_settled(**id, one));
        let is_stored = |(id, _): &(ShardId, _)| self.logs.contains(*id) && !table.failed.contains_key(id);
        let (stored, others): (Vec<_>, Vec<_>) = missing.map(|(id, one)| (*id, one)).partition(is_stored);
        let (waking, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|(id, _)| self.founding(*id).is_some());
        if !stored.is_empty() || !waking.is_empty() {
            let mut table = ShardTable::clone(&table);
            table.waking.extend(waking.iter().map(|(id, _)| *id));
            table.opening.extend(stored.iter().map(|(id, _)| *id));
            self.shards.publish(table);
            stored.iter().for_each(|(id, _)| self.shards.closed.remove(*id));
        }
        self.start_all(others);
    }

    /// Starts these shards, which do not run.
    pub(crate) fn start_all(&self, missing: Vec<(ShardId, &Arc<Collection>)>) {
        if missing.is_empty() {
            return;
        }
        // Needs the latest state: once a founder has left a group, the others must not found it again.
        let known = match missing.iter().any(|(id, _)| !self.logs.contains(*id)) {
            true => self.runtime.block_on(self.meta_group.read_barrier()).map_err(Error::from),
            false => Ok(()),
        };
        let known = &known;
        let starts = missing
            .into_iter()
            .map(|(id, collection)| async move { (id, collection, self.start(id, collection, known).await) });
        let starts = futures::stream::iter(starts);
        let started: Vec<_> = self.runtime.block_on(starts.buffer_unordered(OPEN_AT_ONCE_MAX).collect());
        let mut table = ShardTable::clone(&self.shards.table());
        for (id, collection, result) in started {
            self.note_start(&mut table, id, collection, result);
            self.shards.closed.remove(id);
        }
        self.shards.publish(table);
        self.background.wake();
    }

    /// Enters the result of a start into the table.
    pub(crate) fn note_start(
        &self,
        table: &mut ShardTable,
        id: ShardId,
        collection: &Collection,
        result: Result<RunningShard, Error>,
    ) {
        match result {
            Ok(shard) => {
                table.failed.remove(&id);
                table.running.insert(id, Arc::new(shard));
            }
            Err(error) => {
                // Loading an image ends with an error if its shard is deleted meanwhile.
                if self.meta.state().collection_of(id).is_some() {
                    log_failed_start(collection, id, &error, table.failed.get(&id));
                }
                table.failed.insert(id, error);
            }
        }
    }

    pub(crate) async fn start(
        &self,
        id: ShardId,
        collection: &Arc<Collection>,
        known: &Result<(), Error>,
    ) -> Result<RunningShard, Error> {
        let began = Instant::now();
        let started = self.try_start(id, collection, known).await;
        self.start_pauses.begin(id, began);
        started
    }

    /// `known`: whether this node has the latest `meta` state, which a new group needs.
    async fn try_start(
        &self,
        id: ShardId,
        collection: &Arc<Collection>,
        known: &Result<(), Error>,
    ) -> Result<RunningShard, Error> {
        let place = collection.place(id).ok_or_else(|| Error::Unavailable {
            why: format!("shard {id} does not belong to its collection any more"),
        })?;
        let (name, number) = (&collection.name, collection.shard_number(id));
        let config = &collection.owner_of(id).config;
        let _pending = admit_replica(&self.opening_bytes, &self.memory, config, !self.logs.contains(id))?;
        let woken = self.meta.state().woken(id).cloned();
        let founding = self.load_origin(id).await?;
        let checks_unread = self.points.faults().damage().is_some() && self.has_only_replica(id);
        let replica = match self.open_replica(id, collection, checks_unread).await {
            Err(Error::Storage(damage)) if damage.is_damage() && self.has_only_replica(id) => {
                let has_whole_log = self.has_whole_log(id);
                tracing::error!(
                    collection = name,
                    shard = number,
                    %damage,
                    has_whole_log,
                    "rebuilding a damaged shard from its remaining data"
                );
                let (points, settings) = (self.points.clone(), self.settings(id, collection));
                let made = run_blocking(id, move || match has_whole_log {
                    true => Replica::start_over(&points, id, &settings),
                    false => Replica::salvage(&points, id, &settings),
                });
                let failure = made.await.err();
                if let Some(error) = &failure {
                    tracing::error!(collection = name, shard = number, %error, "cannot rebuild a damaged shard");
                }
                // If only payloads are damaged, it works without.
                let opened = self.open_replica(id, collection, false).await;
                opened.map_err(|error| failure.unwrap_or(error))?
            }
            opened => opened?,
        };
        let replica = Arc::new(replica.with_limits(self.tail_vectors_max, Arc::clone(&self.memory)));
        // The indexes of a backup may be older than its settings, which is no fault.
        for reason in replica.shard().rebuild_reasons().iter().filter(|_| !CollectionName::is_restoring(name)) {
            tracing::warn!(
                collection = name,
                shard = number,
                %reason,
                "rebuilding a part of the index; searches scan until it is done"
            );
        }
        let lost = replica.shard().lost_points();
        if !lost.is_empty() {
            let (count, points) = (lost.len(), named(&lost));
            tracing::error!(collection = name, shard = number, count, points, "points are damaged on the disk");
        }
        replica.shard().set_shard_count(place.range_count);
        replica.shard().use_cache(&self.read_cache);
        replica.prepare_replay(&self.replay_indexes);
        let group = match founding {
            Some(founding) => self.node.found_group(&founding, Arc::clone(&replica) as _).await?,
            None => self.open_group(id, Arc::clone(&replica), known).await?,
        };
        replica.use_automatic_indexes(&self.automatic_indexes);
        let running = RunningShard::new(id, place, (replica, group), Arc::clone(collection), woken);
        propose_drops(&running, collection).await;
        Ok(running)
    }

    /// `checks_unread`: fails if a payload or a vector is damaged. Opening a shard need not read them.
    async fn open_replica(&self, id: ShardId, collection: &Collection, checks_unread: bool) -> Result<Replica, Error> {
        let (store, settings) = (self.points.shard(id), self.settings(id, collection));
        // Weak: the shards must not keep the background threads alive.
        let background = Arc::downgrade(&self.background);
        let on_change = Box::new(move || background.upgrade().iter().for_each(|background| background.wake()));
        run_blocking(id, move || {
            // Once corruption is known, a shard that cannot load its vectors must not serve requests.
            let replica = match store.has_damage() {
                true => Replica::open(store, settings, on_change)?,
                false => Replica::open_lazily(store, settings, IN_THREADS, on_change)?,
            };
            if checks_unread {
                replica.shard().check_unread()?;
            }
            Ok(replica)
        })
        .await
    }

    /// Whether no other node has the shard. Only a node that decides alone knows this for sure.
    fn has_only_replica(&self, id: ShardId) -> bool {
        let state = self.meta.state();
        let layout = state.layout();
        self.meta_group.is_alone() && layout.replicas(id) == [self.node_id] && layout.leaving_replicas(id).is_empty()
    }

    /// Whether the log still has all entries that made the shard what it is.
    fn has_whole_log(&self, id: ShardId) -> bool {
        let position = self.points.shard(id).position().ok().flatten();
        let applied = position.and_then(|position| Position(position).index());
        let log = self.logs.bounds(id).indexes;
        log.start == 0 && applied.is_some_and(|applied| applied < log.end)
    }

    /// Starts the shard's Raft group: from its log, or as one of its founders, or empty until the group admits this replica.
    async fn open_group(&self, id: ShardId, replica: Arc<Replica>, known: &Result<(), Error>) -> Result<Group, Error> {
        if self.logs.contains(id) {
            return Ok(self.node.start_group(id, replica).await?);
        }
        known.clone()?;
        timeline::check_restored(&self.logs, id)?;
        let founders = self.meta.state().layout().founders(id, self.node_id);
        let peers = founders.into_iter().map(|id| Peer { id, address: String::new() }).collect::<Vec<_>>();
        let group = match peers.is_empty() || self.began_with_image(id) {
            true => self.node.join_group(id, replica).await,
            false => self.node.bootstrap_group(id, replica, peers).await,
        };
        Ok(group?)
    }

    /// Passes changed settings of the collections on to the running shards. Returns whether they have them all.
    fn reconfigure(&self, wanted: &BTreeMap<ShardId, Arc<Collection>>) -> bool {
        let table = self.shards.table();
        let (mut proposals, mut is_done) = (Vec::new(), true);
        for (id, collection) in wanted {
            let Some(running) = table.running.get(id) else { continue };
            // Runs after the replica was reconfigured, so that no read sees vectors which the log has dropped.
            proposals.push(propose_drops(running, collection));
            match running.replica.reconfigure(self.settings(*id, collection)) {
                Ok(()) => running.set_known_collection(collection),
                Err(error) => {
                    is_done = false;
                    tracing::error!(
                        collection = collection.name,
                        shard = collection.shard_number(*id),
                        %error,
                        "cannot apply changed vector settings to a shard; retrying later"
                    );
                }
            }
        }
        is_done & self.runtime.block_on(join_all(proposals)).into_iter().all(|is_proposed| is_proposed)
    }

    fn shutdown(&self) -> Result<(), StorageError> {
        self.background.stop();
        if let Err(error) = self.note_small() {
            tracing::warn!(%error, "cannot record which shards are small: the next start opens them all");
        }
        for shard in self.shards.table().running.values() {
            let (unsaved, indexed) = shard.unsaved();
            if unsaved > 0
                && indexed >= CHECKPOINT_UNITS_MIN
                && let Err(error) = shard.checkpoint()
            {
                let (collection, number) = shard.names();
                tracing::warn!(
                    collection,
                    shard = number,
                    %error,
                    "cannot write the index checkpoint: the next start takes longer"
                );
            }
        }
        let result = self.runtime.block_on(self.node.shutdown());
        self.shards.table().running.values().for_each(|shard| shard.confirm_checkpoint());
        self.shards.publish(ShardTable::default());
        result
    }

    /// The settings of one of this collection's shards.
    fn settings(&self, id: ShardId, collection: &Collection) -> ShardSettings {
        let config = &collection.owner_of(id).config;
        ShardSettings {
            vectors: vector_settings(config),
            tuning: tuning(config),
            fields: field_settings(config),
            index_dir: self.index_folder(id),
            spill: self.memory.spill().cloned(),
        }
    }

    pub(crate) fn index_folder(&self, id: ShardId) -> PathBuf {
        self.storage_path.join(INDEX_FOLDER).join(id.to_string())
    }
}

/// Runs what opens a shard on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    id: ShardId,
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, Error> {
    let done = task::spawn_blocking(work).await;
    Ok(done.map_err(|_| Error::Unavailable { why: format!("opening shard {id} failed unexpectedly") })??)
}

/// Waits until no call uses the shard, whose group has stopped: a read that finds it removed has to start over.
fn wait_for_readers(shard: &Arc<RunningShard>, until: Instant) {
    // Only the caller's reference is left.
    while Arc::strong_count(shard) > 1 && Instant::now() < until {
        std::thread::park_timeout(READERS_POLL);
    }
}

/// Proposes the collection's dropped vectors to the shard's log, unless it has them (see `shard::state::dropped`). A failure is
/// retried by the next run; reads do not show the vectors in any case. Returns whether the log has them.
async fn propose_drops(running: &RunningShard, collection: &Collection) -> bool {
    let dropped = &collection.config.dropped_vectors;
    if !running.shard().is_missing_drops(dropped) {
        return true;
    }
    // A learner gets it from the log, and without a quorum nothing is committed.
    if !running.group.is_active_voter() || !has_quorum(&running.group) {
        return false;
    }
    let proposed = tokio::time::timeout(PROPOSE_DROPS_MAX, running.group.propose(encode_dropped(dropped))).await;
    let why = match proposed {
        Ok(Ok(_)) => return true,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("not confirmed within {} s", PROPOSE_DROPS_MAX.as_secs()),
    };
    let (collection, number) = running.names();
    tracing::error!(collection, shard = number, error = why, "cannot free the space of dropped vectors yet; retrying");
    false
}

/// Says why a shard cannot be started: once, as it is tried again every few seconds. `last`: why it could not be before.
fn log_failed_start(collection: &Collection, id: ShardId, error: &Error, last: Option<&Error>) {
    if last.is_some_and(|last| last.to_string() == error.to_string()) {
        return;
    }
    if CollectionName::is_restoring(&collection.name) {
        // The restore may succeed without this replica, and reports the error if it does not.
        tracing::info!(shard_id = %id, %error, "cannot start a replica of a shard that is being restored");
    } else {
        tracing::error!(
            collection = collection.name,
            shard = collection.shard_number(id),
            %error,
            "cannot start a shard: this replica is unavailable; retrying"
        );
    }
}

#[cfg(test)]
mod tests {
    use quiver_cluster::{MetaCommand, MetaState};
    use quiver_model::collection::{CollectionName, VectorParams, VectorsConfig};
    use quiver_model::datetime::Timestamp;
    use quiver_model::{CollectionConfig, Metric};

    use super::*;

    #[test]
    fn the_log_says_once_which_shard_cannot_be_started() {
        let mut state = MetaState::default();
        for (index, name) in (1..).zip(["films", "books"]) {
            let vectors =
                VectorsConfig { is_single: true, by_name: [(String::new(), VectorParams::new(1, Metric::Dot))].into() };
            let (name, config) = (CollectionName::new(name).unwrap(), CollectionConfig::new(vectors));
            state.apply(index, MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }).unwrap();
        }
        let books = state.collection("books").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
        tracing::subscriber::with_default(subscriber, || {
            let mut last = None;
            for why in ["no room", "no room", "no room", "no memory"] {
                let error = Error::Unavailable { why: why.to_owned() };
                log_failed_start(books, books.shards[0], &error, last.as_ref());
                last = Some(error);
            }
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(text.matches("collection=\"books\" shard=0 ").count(), 2, "{text}");
    }

    #[test]
    fn a_shard_that_takes_long_to_fail_leaves_time_for_others() {
        let (pauses, id) = (Pauses::default(), ShardId(1));
        assert!(pauses.is_over(id));
        pauses.begin(id, Instant::now().checked_sub(2 * RETRY_AFTER).unwrap());
        assert!(!pauses.is_over(id));
    }
}
