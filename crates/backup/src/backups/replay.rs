//! Rebuilds groups from an archive, in a database of their own: as a follower, which gets a state and then the log.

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
use quiver_storage::{DUMP_FILE, DbSettings, LogRecord, PointDb, ShardStore, StorageError};
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::archive::{Archive, Segment, State};
use super::failed;
use super::plan::{Plan, Until};
use crate::{Backups, Error};

/// Segments that are read ahead; each is held in memory.
const SEGMENTS_AHEAD_MAX: usize = 4;
/// The database is written once and read once.
const DB_SETTINGS: DbSettings = DbSettings { block_cache_bytes: 8 << 20, memtable_bytes: 32 << 20, reserve_bytes: 0 };

/// The names in the temporary directory.
const POINTS_FOLDER: &str = "points";
const INDEX_FOLDER: &str = "index";

/// A group as it was. Its files are deleted when it is dropped.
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
        let replayed = self.group(META_GROUP, &self.plan(META_GROUP, until)?, until, |store, _| Meta::open(store))?;
        Ok(replayed.machine.state())
    }

    /// When a collection of this name was last deleted, as far as the archive has the log.
    pub(super) fn deleted_at(&self, name: &str) -> Result<Option<Timestamp>, Error> {
        let archived = self.runtime.block_on(self.archive.of_group(self.cluster, META_GROUP))?;
        let read = |segment: Segment| self.archive.segment(self.cluster, META_GROUP, segment);
        let mut segments =
            futures::stream::iter(archived.segments.into_iter().rev()).map(read).buffered(SEGMENTS_AHEAD_MAX);
        while let Some(records) = self.runtime.block_on(segments.next()) {
            for record in records?.into_iter().rev() {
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
    pub(super) fn shard(&self, shard: ShardId, plan: &Plan, until: Until) -> Result<Replayed<Replica>, Error> {
        self.group(shard, plan, until, open_replica)
    }

    /// The shard in an image. It has no indexes either.
    pub(super) fn image(&self, image: &Image) -> Result<Replayed<Replica>, Error> {
        let folder = self.backups.snapshots.store.new_folder(image.size)?;
        let points = PointDb::open(&folder.path().join(POINTS_FOLDER), &DB_SETTINGS)?;
        let store = points.shard(ShardId(1));
        self.load_image(image, &store, folder.path())?;
        Ok(Replayed { machine: open_replica(store, folder.path())?, _points: points, _folder: folder })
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

    /// Fails if the archive does not have the group at `until`.
    pub(super) fn plan(&self, group: ShardId, until: Until) -> Result<Plan, Error> {
        let archived =
            self.runtime.block_on(self.archive.of_group(self.cluster, group))?.with_origin(self.origin(group));
        let removed = archived.removed.map(|removed| removed.end);
        let known_end = match self.ends {
            // Of a group that is neither there nor said to be whole, the archive may lack the end.
            Some(ends) => ends.get(&group).copied().into_iter().chain(removed).min().unwrap_or(u64::MAX),
            None => removed.unwrap_or(0),
        };
        archived.plan(until, known_end).map_err(Error::NotArchived)
    }

    fn group<M: StateMachine>(
        &self,
        group: ShardId,
        plan: &Plan,
        until: Until,
        open: impl FnOnce(ShardStore, &Path) -> Result<M, StorageError>,
    ) -> Result<Replayed<M>, Error> {
        // The state is there twice while it is loaded.
        let folder = self.backups.snapshots.store.new_folder(2 * plan.size())?;
        let points = PointDb::open(&folder.path().join(POINTS_FOLDER), &DB_SETTINGS)?;
        let store = points.shard(group);
        if let Some(origin) = plan.state.filter(State::is_origin).and(self.origin(group)) {
            self.load_image(origin, &store, folder.path())?;
        } else if let Some(state) = plan.state {
            let file = folder.path().join(DUMP_FILE);
            self.runtime.block_on(self.archive.fetch_state(self.cluster, group, state, &file))?;
            store.load(folder.path(), None)?;
            std::fs::remove_file(&file).map_err(failed)?;
        }
        let machine = open(store, folder.path())?;
        self.apply_log(&machine, group, plan, until)?;
        Ok(Replayed { machine, _points: points, _folder: folder })
    }

    fn apply_log(&self, machine: &impl StateMachine, group: ShardId, plan: &Plan, until: Until) -> Result<(), Error> {
        let read = |segment: Segment| self.archive.segment(self.cluster, group, segment);
        let mut segments = futures::stream::iter(plan.segments.clone()).map(read).buffered(SEGMENTS_AHEAD_MAX);
        let mut next = plan.first_entry();
        for segment in &plan.segments {
            let Some(records) = self.runtime.block_on(segments.next()) else { break };
            let records = records?.into_iter().filter(|record| record.index >= next);
            let entries: io::Result<Vec<ArchivedEntry>> = records.map(|record| decode(group, record)).collect();
            let mut entries = entries.map_err(failed)?;
            let count = entries.len();
            entries.truncate(plan.count_until(until, segment, &entries).map_err(Error::NotArchived)?);
            apply_archived(machine, &entries)?;
            if entries.len() < count {
                break;
            }
            next = entries.last().map_or(next, |last| last.index + 1);
        }
        Ok(())
    }
}

fn open_replica(store: ShardStore, folder: &Path) -> Result<Replica, StorageError> {
    let (vectors, tuning, fields) = Default::default();
    let settings = ShardSettings { vectors, tuning, fields, index_dir: folder.join(INDEX_FOLDER), spill: None };
    Replica::open(store, settings, Box::new(|| {}))
}

fn decode(group: ShardId, record: LogRecord) -> io::Result<ArchivedEntry> {
    let mut entry = ArchivedEntry::decode(record)?;
    if group != META_GROUP && entry.command.as_deref().is_some_and(is_copy) {
        // The points are as old as where they come from, whatever clock the node has that copied them.
        entry.sent_at = Some(Timestamp(0));
    }
    Ok(entry)
}
