//! Rebuilds groups from an archive, like a follower that gets a state and then the log.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::StreamExt;
use quiver_cluster::{ColdCommand, Image, META_GROUP, Meta, MetaCommand, MetaState};
use quiver_model::ShardId;
use quiver_model::datetime::Timestamp;
use quiver_raft::{ArchivedEntry, StateMachine, apply_archived};
use quiver_shard::{ImageLoader, Replica, ShardSettings, is_copy};
use quiver_storage::{DbSettings, LogRecord, PointDb, ShardStore, StorageError};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::archive::{Archive, Indexes, State};
use super::failed;
use super::plan::{Plan, Until};
use crate::download::Download;
use crate::{Backups, Error};

/// The database is written once and read once.
const DB_SETTINGS: DbSettings = DbSettings { block_cache_bytes: 8 << 20, memtable_bytes: 32 << 20, reserve_bytes: 0 };

/// The names in the temporary directory.
const POINTS_FOLDER: &str = "points";
const INDEX_FOLDER: &str = "index";

/// The objects that give the state of a group at some moment.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ArchivedGroup {
    pub(super) id: ShardId,
    pub(super) plan: Plan,
    until: Until,
    /// The image from which the group was founded, if the plan begins with it.
    pub(super) origin: Option<Image>,
}

impl ArchivedGroup {
    /// Returns an upper bound of the log index of that state.
    pub(super) fn last_index(&self) -> u64 {
        match self.until {
            Until::Index(index) => index,
            Until::Time(_) => self.plan.segments.last().map_or(self.plan.first_entry(), |segment| segment.last),
        }
    }
}

/// A group as it was, in a database of its own. Its files are deleted when it is dropped.
pub(super) struct Replayed<M> {
    pub(super) machine: M,
    /// Closed before its folder is deleted.
    _points: PointDb,
    _folder: TempDir,
}

/// The archive of one cluster, for threads that may block.
pub(super) struct Replay<'a> {
    pub(super) backups: &'a Backups,
    pub(super) archive: &'a Archive,
    pub(super) cluster: &'a str,
    /// If this cluster was asked: one past the last entry that each group is known to have had.
    pub(super) ends: Option<&'a BTreeMap<ShardId, u64>>,
    /// The `meta` state of the moment, which has the images that groups were founded from.
    pub(super) state: Option<&'a MetaState>,
    pub(super) runtime: Handle,
}

impl Replay<'_> {
    /// The state of the `meta` group.
    pub(super) fn meta(&self, until: Until) -> Result<Arc<MetaState>, Error> {
        let replayed = self.group(&self.plan(META_GROUP, until)?.0, |store, _| Meta::open(store))?;
        Ok(replayed.machine.state())
    }

    /// When a collection of this name was last deleted, as far as the archive has the log.
    pub(super) fn deleted_at(&self, name: &str) -> Result<Option<Timestamp>, Error> {
        let archived = self.runtime.block_on(self.archive.of_group(self.cluster, META_GROUP))?;
        let newest_first = archived.segments.into_iter().rev().collect();
        let mut segments = self.backups.archiving()?.read_segments(self.cluster, META_GROUP, newest_first);
        while let Some((records, _room)) = self.runtime.block_on(segments.next()).transpose()? {
            for record in records.into_iter().rev() {
                let entry = decode(META_GROUP, record).map_err(failed)?;
                let command = entry.command.as_deref().filter(|bytes| !ColdCommand::is_in(bytes));
                let command = command.map(MetaCommand::decode).transpose()?;
                if matches!(command, Some(MetaCommand::DeleteCollection { name: deleted, .. }) if deleted == name) {
                    return Ok(entry.sent_at);
                }
            }
        }
        Ok(None)
    }

    /// A shard. It has no indexes.
    pub(super) fn shard(&self, group: &ArchivedGroup) -> Result<Replayed<Replica>, Error> {
        self.group(group, |store, folder| self.open_replica(store, folder))
    }

    /// The shard in an image. It has no indexes either.
    pub(super) fn image(&self, image: &Image) -> Result<Replayed<Replica>, Error> {
        let folder = self.backups.snapshots.store.new_folder(image.size)?;
        let points = PointDb::open(&folder.path().join(POINTS_FOLDER), &DB_SETTINGS)?;
        let store = points.shard(ShardId(1));
        self.load_image(image, &store, folder.path())?;
        Ok(Replayed { machine: self.open_replica(store, folder.path())?, _points: points, _folder: folder })
    }

    fn load_image(&self, image: &Image, store: &ShardStore, folder: &Path) -> Result<(), Error> {
        let mut loader = ImageLoader::new(store.clone(), folder.join(INDEX_FOLDER))?;
        let is_wanted = || self.backups.control.is_serving();
        self.archive.load_image(&self.runtime, self.cluster, image, &is_wanted, &mut loader).map_err(failed)?;
        Ok(loader.finish(&store.position()?.unwrap_or_default())?)
    }

    fn origin(&self, group: ShardId) -> Option<&Image> {
        self.state?.origin(group)
    }

    /// Fails if the archive does not have the group at `until`. It also returns the indexes that are closest to that.
    pub(super) fn plan(&self, group: ShardId, until: Until) -> Result<(ArchivedGroup, Option<Indexes>), Error> {
        let archived =
            self.runtime.block_on(self.archive.of_group(self.cluster, group))?.with_origin(self.origin(group));
        let removed = archived.removed.map(|removed| removed.end);
        let known_end = match self.ends {
            // Of a group that is neither there nor said to be whole, the archive may lack the end.
            Some(ends) => ends.get(&group).copied().into_iter().chain(removed).min().unwrap_or(u64::MAX),
            None => removed.unwrap_or(0),
        };
        let plan = archived.plan(until, known_end).map_err(Error::NotArchived)?;
        let origin = plan.state.filter(State::is_origin).and(self.origin(group)).cloned();
        let group = ArchivedGroup { id: group, plan, until, origin };
        let indexes = archived.indexes_near(group.last_index());
        Ok((group, indexes))
    }

    fn group<M: StateMachine>(
        &self,
        group: &ArchivedGroup,
        open: impl FnOnce(ShardStore, &Path) -> Result<M, StorageError>,
    ) -> Result<Replayed<M>, Error> {
        // Compactions may keep the points twice.
        let folder = self.backups.snapshots.store.new_folder(2 * group.plan.size())?;
        let points = PointDb::open(&folder.path().join(POINTS_FOLDER), &DB_SETTINGS)?;
        let machine = self.rebuild(group, (points.shard(group.id), folder.path()), open, &|_| true)?;
        Ok(Replayed { machine, _points: points, _folder: folder })
    }

    /// Rebuilds a group in an empty store. `go_on` is called often, with the bytes that have been read since, and can end the work.
    pub(super) fn rebuild<M: StateMachine>(
        &self,
        group: &ArchivedGroup,
        (store, folder): (ShardStore, &Path),
        open: impl FnOnce(ShardStore, &Path) -> Result<M, StorageError>,
        go_on: &dyn Fn(u64) -> bool,
    ) -> Result<M, Error> {
        if let Some(origin) = &group.origin {
            self.load_image(origin, &store, folder)?;
        } else if let Some(state) = group.plan.state {
            let (chunks, is_wanted) = (self.archive.read_state(self.cluster, group.id, state), || go_on(0));
            let loaded = store.load_stream(&mut Download::start(chunks, &self.runtime, &is_wanted), state.size);
            loaded.map_err(|error| match error {
                StorageError::Failed { what, .. } => failed(what),
                error => error.into(),
            })?;
        }
        go_on(group.plan.state.map_or(0, |state| state.size));
        let machine = open(store, folder)?;
        self.apply_log(&machine, group, go_on).map(|()| machine)
    }

    fn apply_log(
        &self,
        machine: &impl StateMachine,
        group: &ArchivedGroup,
        go_on: &dyn Fn(u64) -> bool,
    ) -> Result<(), Error> {
        let &ArchivedGroup { id: group, ref plan, until, .. } = group;
        let mut segments = self.backups.archiving()?.read_segments(self.cluster, group, plan.segments.clone());
        let mut next = plan.first_entry();
        for segment in &plan.segments {
            let Some((records, _room)) = self.runtime.block_on(segments.next()).transpose()? else { break };
            let records = records.into_iter().filter(|record| record.index >= next);
            let entries: io::Result<Vec<ArchivedEntry>> = records.map(|record| decode(group, record)).collect();
            let mut entries = entries.map_err(failed)?;
            let count = entries.len();
            entries.truncate(plan.count_until(until, segment, &entries).map_err(Error::NotArchived)?);
            apply_archived(machine, &entries)?;
            if !go_on(segment.size) {
                return Err(failed("the restore has ended"));
            }
            if entries.len() < count {
                break;
            }
            next = entries.last().map_or(next, |last| last.index + 1);
        }
        Ok(())
    }

    /// Opens a shard without indexes. It takes turns with the node's other shards at applying large changes.
    pub(super) fn open_replica(&self, store: ShardStore, folder: &Path) -> Result<Replica, StorageError> {
        let (vectors, tuning, fields) = Default::default();
        let settings = ShardSettings { vectors, tuning, fields, index_dir: folder.join(INDEX_FOLDER), spill: None };
        let replica = Replica::open(store, settings, Box::new(|| {}))?;
        Ok(replica.with_limits(u64::MAX, Arc::clone(self.backups.control.memory())))
    }
}

fn decode(group: ShardId, record: LogRecord) -> io::Result<ArchivedEntry> {
    let mut entry = ArchivedEntry::decode(record)?;
    if group != META_GROUP && entry.command.as_deref().is_some_and(is_copy) {
        // The points are as old as where they come from, whatever clock the node has that copied them.
        entry.sent_at = Some(Timestamp(0));
    }
    Ok(entry)
}
