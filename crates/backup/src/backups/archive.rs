//! The objects of an archive, in a folder or a bucket.
//!
//! | object | content |
//! |---|---|
//! | `CLUSTER/GROUP/log-FIRST-LAST-TIME` | entries of the log of a Raft group |
//! | `CLUSTER/GROUP/state-INDEX-TIME` | the group's state after an entry, as `storage` dumps it |
//! | `CLUSTER/GROUP/indexes-INDEX` | a tar file of a shard's checkpoint, see [`super::indexes`] |
//! | `CLUSTER/GROUP/removed-END-TIME` | nothing: the cluster has removed the group, see [`Removed`] |
//! | `CLUSTER/images/TIME-NONCE` | the image of a cold shard, see `cold::objects` |
//! | `CLUSTER/backups/TIME` | a [`Backup`], as JSON; `TIME-incomplete` if it lacks a collection |
//! | `CLUSTER/schedule` | a [`BackupSchedule`], as JSON, if one was set |
//! | `CLUSTER/owner` | a decimal number, see [`super::ownership`] |
//! | `CLUSTER/move` | nothing or a decimal number, see [`super::moving`] |
//! | `CLUSTER/clock` | nothing: when it was modified is what [`Archive::check_clock`] reads |
//!
//! The numbers have 20 digits; times are microseconds since 1970. A log object is `QVRLOGS` and a format version (8 bytes), the
//! CRC-32 of what follows, and the entries: index (8 bytes), length (4 bytes, all little-endian) and the stored entry.

use std::collections::BTreeMap;
use std::io;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload};
use quiver_cluster::{Image, MetaState};
use quiver_control::own_time;
use quiver_core::memory::Memory;
use quiver_model::ShardId;
use quiver_model::datetime::Timestamp;
use quiver_storage::LogRecord;
use serde::{Deserialize, Serialize};

use super::plan::END_OF_TIME;
use super::transfers::TransferRoom;
use super::{BackupPlace, BackupSchedule, blocking, failed};
use crate::Error;
use crate::download::Chunks;
use crate::objects::{found, upload_file};
use crate::place::Place;

const MAGIC: &[u8; 8] = b"QVRLOGS\x01";
/// Where the entries begin: after the checksum.
const CONTENT_AT: usize = 12;
/// The size of an entry without a command in a segment: its index, its length, its kind and its term.
const EMPTY_ENTRY_BYTES: u64 = 21;
const LOG: &str = "log";
const STATE: &str = "state";
const INDEXES: &str = "indexes";
const REMOVED: &str = "removed";
const BACKUPS: &str = "backups";
const INCOMPLETE: &str = "-incomplete";
pub(super) const SCHEDULE: &str = "schedule";
const CLOCK: &str = "clock";

/// Groups whose objects are listed at once.
const LISTED_AT_ONCE_MAX: usize = 64;
/// Bytes of entries after which a segment is full.
pub(super) const SEGMENT_BYTES_MAX: u64 = 16 << 20;
/// An upload into a folder that has written nothing for so long has ended with its process.
const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(3_600);
/// How far a node's clock may be from the archive's, in microseconds.
const CLOCK_DIFFERENCE_MAX: u64 = 3_600_000_000;

/// Entries of a group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub(super) first: u64,
    pub last: u64,
    /// When the node that read the log was last sure to lead, see [`Segment::complete_until`]. What comes before its first entry was
    /// sent by then.
    pub at: Timestamp,
    /// The same in its name, by the clock of the node that wrote it.
    pub(super) named_at: Timestamp,
    /// By the archive's clock it was written much later: the node's was behind, or the archive has been copied.
    pub(super) is_backdated: bool,
    /// Bytes.
    pub(super) size: u64,
}

/// A group's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// Of the last entry that it includes.
    pub(super) index: u64,
    /// Later than all that it includes.
    pub(super) at: Timestamp,
    /// The same in its name, by the clock of the node that wrote it.
    pub(super) named_at: Timestamp,
    /// As of a [`Segment`].
    pub(super) is_backdated: bool,
    /// Bytes.
    pub(super) size: u64,
}

/// The indexes of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Indexes {
    /// The log index that they have reached.
    pub(super) index: u64,
    /// Their size in bytes.
    pub(super) size: u64,
}

/// Says that the cluster has removed a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Removed {
    /// One past its last entry; `u64::MAX`: nobody knows, so the archive may lack some.
    pub(super) end: u64,
    /// Later than the removal.
    pub(super) at: Timestamp,
    /// The same in its name, by the clock of the node that wrote it.
    named_at: Timestamp,
}

/// What the archive has of a group. Ascending by index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    pub(super) states: Vec<State>,
    pub segments: Vec<Segment>,
    pub(super) indexes: Vec<Indexes>,
    pub(super) removed: Option<Removed>,
}

/// The collections as they were at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The moment, which names the backup.
    pub at: Timestamp,
    /// The number of points of each collection.
    pub collections: BTreeMap<String, u64>,
    /// The collections that could not be backed up, and why.
    pub missing: BTreeMap<String, String>,
    /// By Raft group: the last log entry, and for shards what was there after it.
    pub groups: BTreeMap<ShardId, BackedUpGroup>,
}

/// A Raft group in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpGroup {
    /// The last log entry.
    pub(super) index: u64,
    /// SHA-256 of the points' ids and versions, in hexadecimal digits. `None`: the group is no shard.
    pub(super) digest: Option<String>,
}

/// A place for archives of clusters.
#[derive(Clone)]
pub struct Archive {
    pub(super) configured: Place,
    /// The place from which the archive is [being moved](super::moving).
    pub(super) previous: Option<Place>,
    is_in_previous: Arc<AtomicBool>,
    pub(super) transfers: TransferRoom,
}

impl Archive {
    /// Neither looks for the folder nor contacts the bucket.
    pub(super) fn open(
        place: &BackupPlace,
        prefix: &str,
        previous: Option<&(BackupPlace, String)>,
    ) -> io::Result<Archive> {
        let open = |place: &BackupPlace, prefix: &str| {
            let names: Vec<String> = prefix.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect();
            let place = match place {
                BackupPlace::Folder(path) => Place::Directory(path.clone()),
                BackupPlace::S3(settings) => Place::bucket(settings)?,
            };
            io::Result::Ok(if names.is_empty() { place } else { place.within(&names) })
        };
        let previous = previous.map(|(place, prefix)| open(place, prefix)).transpose()?;
        let transfers = TransferRoom::new(&Memory::unlimited());
        Ok(Archive { configured: open(place, prefix)?, previous, is_in_previous: Arc::default(), transfers })
    }

    /// Makes its transfers share a part of this memory.
    pub(super) fn limited_by(self, memory: &Memory) -> Archive {
        Archive { transfers: TransferRoom::new(memory), ..self }
    }

    /// Returns the place that has the cluster's directory.
    pub(super) fn place(&self) -> &Place {
        self.previous.as_ref().filter(|_| self.is_in_previous()).unwrap_or(&self.configured)
    }

    pub(super) fn is_in_previous(&self) -> bool {
        self.is_in_previous.load(Ordering::Acquire)
    }

    /// Returns whether that changes the place.
    pub(super) fn use_previous(&self, is_in_previous: bool) -> bool {
        self.is_in_previous.swap(is_in_previous, Ordering::AcqRel) != is_in_previous
    }

    /// Returns the directories of both places, as far as they can be listed.
    pub(super) async fn all_directories(&self) -> Vec<(&Place, String)> {
        let mut all = Vec::new();
        for place in std::iter::once(&self.configured).chain(&self.previous) {
            all.extend(directories(place).await.into_iter().flatten().map(|directory| (place, directory)));
        }
        all
    }

    /// Fails while the folder is missing. It is looked for at each use, as it can be mounted and unmounted at any time.
    pub(super) async fn store(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        self.place().store().await.map_err(failed)
    }

    /// The clusters that have an archive here.
    pub(super) async fn clusters(&self) -> Result<Vec<String>, Error> {
        directories(self.place()).await
    }

    /// What there is of a group.
    pub async fn of_group(&self, cluster: &str, group: ShardId) -> Result<Archived, Error> {
        let folder = Path::from(format!("{cluster}/{group}"));
        let objects: Vec<ObjectMeta> = self.store().await?.list(Some(&folder)).try_collect().await.map_err(failed)?;
        let mut archived = Archived::default();
        for object in &objects {
            archived.add(object);
        }
        archived.states.sort_unstable_by_key(|state| state.index);
        archived.segments.sort_unstable_by_key(|segment| (segment.first, segment.last));
        archived.indexes.sort_unstable_by_key(|indexes| indexes.index);
        archived.correct_times();
        Ok(archived)
    }

    /// What there is of these groups, including the origins that they have in `state`.
    pub(super) async fn of_groups(
        &self,
        cluster: &str,
        groups: &[ShardId],
        state: Option<&MetaState>,
    ) -> Result<BTreeMap<ShardId, Archived>, Error> {
        let mut all = BTreeMap::new();
        for some in groups.chunks(LISTED_AT_ONCE_MAX) {
            let archived = try_join_all(some.iter().map(|group| self.of_group(cluster, *group))).await?;
            let origin = |group: ShardId| state.and_then(|state| state.origin(group));
            all.extend(
                some.iter().zip(archived).map(|(group, archived)| (*group, archived.with_origin(origin(*group)))),
            );
        }
        Ok(all)
    }

    /// Stores consecutive entries, of which there is at least one.
    pub(super) async fn put_segment(
        &self,
        cluster: &str,
        group: ShardId,
        at: Timestamp,
        entries: &[LogRecord],
    ) -> Result<Segment, Error> {
        let bytes = encode(entries).map_err(failed)?;
        let index = |entry: Option<&LogRecord>| entry.map_or(0, |entry| entry.index);
        let (first, last, size) = (index(entries.first()), index(entries.last()), bytes.len() as u64);
        let segment = Segment { first, last, at, named_at: at, is_backdated: false, size };
        self.store().await?.put(&segment.path(cluster, group), bytes.into()).await.map_err(failed)?;
        metrics::counter!("quiver_archived_bytes_total").increment(size);
        Ok(segment)
    }

    /// The entries of a segment.
    pub(super) async fn segment(
        &self,
        cluster: &str,
        group: ShardId,
        segment: Segment,
    ) -> Result<Vec<LogRecord>, Error> {
        let path = segment.path(cluster, group);
        let bytes = self.store().await?.get(&path).await.map_err(failed)?.bytes().await.map_err(failed)?;
        let is_whole =
            |entries: &Vec<LogRecord>| entries.iter().map(|entry| entry.index).eq(segment.first..=segment.last);
        decode(&bytes).filter(is_whole).ok_or_else(|| failed(format_args!("{path} in the archive is damaged")))
    }

    /// Notes that the cluster has removed a group.
    pub(super) async fn put_removed(&self, cluster: &str, group: ShardId, removed: Removed) -> Result<(), Error> {
        self.store().await?.put(&removed.path(cluster, group), PutPayload::default()).await.map_err(failed)?;
        Ok(())
    }

    /// Uploads the state that is in `file`.
    pub(super) async fn put_state(
        &self,
        cluster: &str,
        group: ShardId,
        (at, index): (Timestamp, u64),
        file: &FilePath,
    ) -> Result<State, Error> {
        let size = self.put_file(&State::name(cluster, group, index, at), file).await?;
        Ok(State { index, at, named_at: at, is_backdated: false, size })
    }

    /// Uploads the indexes that are in `file`.
    pub(super) async fn put_indexes(
        &self,
        cluster: &str,
        group: ShardId,
        index: u64,
        file: &FilePath,
    ) -> Result<(), Error> {
        self.put_file(&Indexes { index, size: 0 }.path(cluster, group), file).await.map(drop)
    }

    /// Returns the size of the file.
    async fn put_file(&self, path: &Path, file: &FilePath) -> Result<u64, Error> {
        let size = tokio::fs::metadata(file).await.map_err(failed)?.len();
        // The log does not wait for other uploads, because the archive would fall behind.
        let _transfer = if size > 2 * SEGMENT_BYTES_MAX { self.transfers.for_upload(size).await } else { None };
        upload_file(&*self.store().await?, path, file).await.map_err(failed)?;
        metrics::counter!("quiver_archived_bytes_total").increment(size);
        Ok(size)
    }

    /// Returns the data of a state.
    pub(super) fn read_state(
        &self,
        cluster: &str,
        group: ShardId,
        state: State,
    ) -> impl Future<Output = io::Result<Chunks>> + use<> {
        let (place, path, transfers) = (self.place().clone(), state.path(cluster, group), self.transfers.clone());
        async move { transfers.load(&place, state.size, place.read(path, state.size)).await }
    }

    /// Returns the tar file of indexes.
    pub(super) fn read_indexes(
        &self,
        cluster: &str,
        group: ShardId,
        indexes: Indexes,
    ) -> impl Future<Output = io::Result<Chunks>> + use<> {
        let (place, path) = (self.place().clone(), indexes.path(cluster, group));
        async move { place.read(path, indexes.size).await }
    }

    /// Stores a backup, which exists from then on.
    pub async fn put_backup(&self, cluster: &str, backup: &Backup) -> Result<(), Error> {
        let json = serde_json::to_vec(backup).map_err(failed)?;
        self.store().await?.put(&backup.path(cluster), json.into()).await.map_err(failed)?;
        Ok(())
    }

    /// The backups of a cluster, the oldest first. One whose time is still to come counts as the oldest: it was made by a clock
    /// that was ahead, and would be the newest until then. Those that are damaged are left out.
    pub async fn backups(&self, cluster: &str) -> Result<Vec<Backup>, Error> {
        let (folder, store) = (Path::from(format!("{cluster}/{BACKUPS}")), self.store().await?);
        let objects: Vec<ObjectMeta> = store.list(Some(&folder)).try_collect().await.map_err(failed)?;
        let mut backups: Vec<Backup> = Vec::with_capacity(objects.len());
        // Others may keep something of their own there.
        for object in objects.into_iter().filter(|object| backup_time(object).is_some()) {
            // Another node may have deleted it meanwhile.
            let Some(json) = found(store.get(&object.location).await).map_err(failed)? else { continue };
            match serde_json::from_slice(&json.bytes().await.map_err(failed)?) {
                Ok(backup) => backups.push(backup),
                // The logs and states are there all the same, for every moment and for other backups.
                Err(error) => {
                    let object = object.location;
                    tracing::error!(%object, %error, "a backup in the archive is damaged: delete this object");
                }
            }
        }
        let present = own_time().0;
        let is_ahead = |at: Timestamp| at.0 > present && at.0.abs_diff(present) > CLOCK_DIFFERENCE_MAX;
        backups.sort_unstable_by_key(|backup| (!is_ahead(backup.at), backup.at));
        Ok(backups)
    }

    /// When the backups of a cluster were made, in any order, and whether each has all collections.
    pub(super) async fn backup_times(&self, cluster: &str) -> Result<Vec<(Timestamp, bool)>, Error> {
        let folder = Path::from(format!("{cluster}/{BACKUPS}"));
        let objects: Vec<ObjectMeta> = self.store().await?.list(Some(&folder)).try_collect().await.map_err(failed)?;
        Ok(objects.iter().filter_map(backup_time).collect())
    }

    /// The groups of a cluster, also those that it does not have any more.
    pub(super) async fn groups(&self, cluster: &str) -> Result<Vec<ShardId>, Error> {
        let listed = self.store().await?.list_with_delimiter(Some(&Path::from(cluster))).await.map_err(failed)?;
        Ok(listed.common_prefixes.iter().filter_map(|folder| folder.filename()?.parse().ok().map(ShardId)).collect())
    }

    /// Deletes these objects, as far as they are still there.
    pub(super) async fn delete(&self, cluster: &str, group: ShardId, objects: &Archived) -> Result<(), Error> {
        let states = objects.states.iter().map(|state| state.path(cluster, group));
        let segments = objects.segments.iter().map(|segment| segment.path(cluster, group));
        let removed = objects.removed.iter().map(|removed| removed.path(cluster, group));
        let indexes = objects.indexes.iter().map(|indexes| indexes.path(cluster, group));
        let paths: Vec<_> = indexes.chain(states).chain(segments).chain(removed).map(Ok).collect();
        let deleted = self.store().await?.delete_stream(futures::stream::iter(paths).boxed());
        deleted.map(found).try_for_each(|_| std::future::ready(Ok(()))).await.map_err(failed)
    }

    /// Deletes what uploads into a folder have left whose process ended, and then the folder if it is empty. No listing has these
    /// files. A bucket has rules for that, and no folders.
    pub(super) async fn delete_unfinished(&self, cluster: &str, group: &str) -> Result<(), Error> {
        let Place::Directory(path) = self.place() else { return Ok(()) };
        let folder = path.join(cluster).join(group);
        blocking(move || {
            for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
                // So `object_store` names them until they are complete.
                let is_unfinished = entry.file_name().to_string_lossy().contains('#');
                let written_at = entry.metadata().and_then(|file| file.modified());
                let idle = written_at.map(|at| at.elapsed().unwrap_or_default());
                if is_unfinished && idle.is_ok_and(|idle| idle >= UPLOAD_IDLE_MAX) {
                    std::fs::remove_file(entry.path()).map_err(failed)?;
                }
            }
            // Fails if something is in it. Whoever writes there next makes it again.
            let _ = std::fs::remove_dir(&folder);
            Ok(())
        })
        .await
    }

    /// Deletes a backup if it is still there, but for what it shares with others.
    pub(super) async fn delete_backup(&self, cluster: &str, backup: &Backup) -> Result<(), Error> {
        found(self.store().await?.delete(&backup.path(cluster)).await).map(drop).map_err(failed)
    }

    /// `None`: none was set.
    pub(super) async fn schedule(&self, cluster: &str) -> Result<Option<BackupSchedule>, Error> {
        match self.store().await?.get(&Path::from(format!("{cluster}/{SCHEDULE}"))).await {
            Ok(object) => serde_json::from_slice(&object.bytes().await.map_err(failed)?).map(Some).map_err(failed),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed(error)),
        }
    }

    pub(super) async fn put_schedule(&self, cluster: &str, schedule: BackupSchedule) -> Result<(), Error> {
        let json = serde_json::to_vec(&schedule).map_err(failed)?;
        self.store().await?.put(&Path::from(format!("{cluster}/{SCHEDULE}")), json.into()).await.map_err(failed)?;
        Ok(())
    }

    /// Fails if `now` is far from what the archive's clock says, which gives objects their modification times.
    pub(super) async fn check_clock(&self, cluster: &str, now: Timestamp) -> Result<(), Error> {
        let (store, path) = (self.store().await?, Path::from(format!("{cluster}/{CLOCK}")));
        store.put(&path, PutPayload::default()).await.map_err(failed)?;
        let written_at = store.head(&path).await.map_err(failed)?.last_modified.timestamp_micros();
        let difference = written_at.abs_diff(now.0);
        if difference > CLOCK_DIFFERENCE_MAX {
            let minutes = difference / 60_000_000;
            let what = "this node's clock and the archive's differ by";
            return Err(failed(format_args!("{what} {minutes} minutes: correct the one that is wrong")));
        }
        Ok(())
    }
}

pub(super) async fn directories(place: &Place) -> Result<Vec<String>, Error> {
    let listed = place.store().await.map_err(failed)?.list_with_delimiter(None).await.map_err(failed)?;
    Ok(listed.common_prefixes.iter().filter_map(|folder| folder.filename().map(str::to_owned)).collect())
}

impl Segment {
    /// Returns false if it has only the empty entries with which leaders begin their terms.
    pub(super) fn may_have_commands(&self) -> bool {
        self.size > CONTENT_AT as u64 + (self.last + 1).saturating_sub(self.first) * EMPTY_ENTRY_BYTES
    }

    /// With the segments before it, this one has all writes that were acknowledged by then. `None`: it is full, so the log may have
    /// had more, which is in later segments.
    pub(super) fn complete_until(&self) -> Option<Timestamp> {
        (self.size < SEGMENT_BYTES_MAX).then_some(self.at)
    }

    fn path(&self, cluster: &str, group: ShardId) -> Path {
        let Segment { first, last, named_at, .. } = self;
        Path::from(format!("{cluster}/{group}/{LOG}-{first:020}-{last:020}-{:020}", named_at.0))
    }
}

impl State {
    /// Returns whether it stands for the image from which the group was founded.
    pub(super) fn is_origin(&self) -> bool {
        self.named_at == Timestamp(0)
    }

    pub(super) fn path(&self, cluster: &str, group: ShardId) -> Path {
        State::name(cluster, group, self.index, self.named_at)
    }

    fn name(cluster: &str, group: ShardId, index: u64, at: Timestamp) -> Path {
        Path::from(format!("{cluster}/{group}/{STATE}-{index:020}-{:020}", at.0))
    }
}

impl Indexes {
    fn path(&self, cluster: &str, group: ShardId) -> Path {
        Path::from(format!("{cluster}/{group}/{INDEXES}-{:020}", self.index))
    }
}

impl Removed {
    pub(super) fn new(end: u64, at: Timestamp) -> Removed {
        Removed { end, at, named_at: at }
    }

    fn path(&self, cluster: &str, group: ShardId) -> Path {
        let Removed { end, named_at, .. } = self;
        Path::from(format!("{cluster}/{group}/{REMOVED}-{end:020}-{:020}", named_at.0))
    }
}

impl Backup {
    /// Whether it has all collections that there were.
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }

    fn path(&self, cluster: &str) -> Path {
        let suffix = if self.is_complete() { "" } else { INCOMPLETE };
        Path::from(format!("{cluster}/{BACKUPS}/{:020}{suffix}", self.at.0))
    }
}

/// When a backup was made, and whether it has all collections. `None`: it is no backup.
fn backup_time(object: &ObjectMeta) -> Option<(Timestamp, bool)> {
    let name = object.location.filename()?;
    let incomplete = name.strip_suffix(INCOMPLETE);
    Some((Timestamp(incomplete.unwrap_or(name).parse().ok()?), incomplete.is_none()))
}

impl Archived {
    /// Adds the image from which the group was founded, if there is one, as its first state.
    pub(super) fn with_origin(mut self, origin: Option<&Image>) -> Archived {
        let at = Timestamp(0);
        let state =
            |image: &Image| State { index: image.index, at, named_at: at, is_backdated: false, size: image.size };
        self.states.splice(..0, origin.map(state));
        self
    }

    /// Adds an object by its name; others are ignored.
    fn add(&mut self, object: &ObjectMeta) {
        let (size, written_at) = (object.size, object.last_modified.timestamp_micros());
        let mut parts = object.location.filename().unwrap_or_default().split('-');
        let kind = parts.next().unwrap_or_default();
        let numbers: Vec<u64> = parts.map_while(|part| part.parse().ok()).collect();
        let time = |micros: u64| Timestamp(i64::try_from(micros).unwrap_or(i64::MAX));
        let is_backdated = |at: Timestamp| at.0 < written_at && written_at.abs_diff(at.0) > CLOCK_DIFFERENCE_MAX;
        match (kind, numbers.as_slice()) {
            (LOG, &[first, last, at]) => {
                let at = time(at);
                self.segments.push(Segment { first, last, at, named_at: at, is_backdated: is_backdated(at), size });
            }
            (STATE, &[index, at]) => {
                let at = time(at);
                self.states.push(State { index, at, named_at: at, is_backdated: is_backdated(at), size });
            }
            (INDEXES, &[index]) => self.indexes.push(Indexes { index, size }),
            // There may be a second one, if the first came late.
            (REMOVED, &[end, at]) if self.removed.is_none_or(|known| end < known.end) => {
                let named_at = time(at);
                // Otherwise its history would end at once.
                let at = if is_backdated(named_at) { Timestamp(written_at) } else { named_at };
                self.removed = Some(Removed { end, at, named_at });
            }
            _ => {}
        }
    }
}

impl Archived {
    /// What comes later in the log was archived later. Where the times say otherwise, the later one is wrong if it is backdated, and
    /// else the earlier one: its clock was ahead.
    pub(super) fn correct_times(&mut self) {
        let segments = self.segments.iter_mut().map(|one| (one.first, false, one.is_backdated, &mut one.at));
        let states = self.states.iter_mut().map(|one| (one.index, true, one.is_backdated, &mut one.at));
        let mut all: Vec<(u64, bool, bool, &mut Timestamp)> = segments.chain(states).collect();
        // A state comes after the segment that begins with its last entry.
        all.sort_by_key(|(index, ..)| *index);
        let mut earlier = Timestamp(0);
        for (_, is_state, is_backdated, at) in &mut all {
            if *is_backdated {
                **at = earlier.max(**at);
            }
            // The log is archived further while a state is being written.
            if !*is_state {
                earlier = **at;
            }
        }
        let mut later = END_OF_TIME;
        for (.., at) in all.iter_mut().rev() {
            later = later.min(**at);
            **at = later;
        }
    }
}

fn encode(entries: &[LogRecord]) -> io::Result<Vec<u8>> {
    let length: usize = entries.iter().map(|entry| entry.bytes.len() + 12).sum();
    let mut out = Vec::with_capacity(CONTENT_AT + length);
    out.extend(MAGIC);
    out.resize(CONTENT_AT, 0);
    for LogRecord { index, bytes } in entries {
        out.extend(index.to_le_bytes());
        out.extend(u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes());
        out.extend(bytes);
    }
    let crc = crc32fast::hash(&out[CONTENT_AT..]).to_le_bytes();
    out[MAGIC.len()..CONTENT_AT].copy_from_slice(&crc);
    Ok(out)
}

/// `None`: the bytes are damaged.
fn decode(bytes: &[u8]) -> Option<Vec<LogRecord>> {
    let (crc, mut rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    if crc32fast::hash(rest) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (index, after) = rest.split_first_chunk()?;
        let (length, after) = after.split_first_chunk()?;
        let (entry, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        entries.push(LogRecord { index: u64::from_le_bytes(*index), bytes: entry.to_vec() });
        rest = after;
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use axum::Router;
    use axum::http::{StatusCode, Uri};
    use axum::response::IntoResponse;

    use super::*;
    use crate::objects::CHUNK_BYTES;
    use crate::objects::tests::{bucket_of, bucket_with};

    const CLUSTER: &str = "c1";
    const GROUP: ShardId = ShardId(7);

    fn records(indexes: std::ops::Range<u64>) -> Vec<LogRecord> {
        indexes.map(|index| LogRecord { index, bytes: vec![index as u8; index as usize] }).collect()
    }

    #[tokio::test]
    async fn objects_are_found_again_and_damage_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let place = folder.path().join("archive");
        let archive = Archive::open(&BackupPlace::Folder(place.clone()), "", None).unwrap();
        let unmounted = archive.put_segment(CLUSTER, GROUP, Timestamp(4), &records(0..5)).await;
        assert!(unmounted.is_err() && !place.exists(), "{unmounted:?}");
        std::fs::create_dir(&place).unwrap();
        assert_eq!(archive.of_group(CLUSTER, GROUP).await.unwrap(), Archived::default());
        assert_eq!(archive.clusters().await.unwrap(), Vec::<String>::new());
        let begin = own_time().0;
        let second = archive.put_segment(CLUSTER, GROUP, Timestamp(begin + 9), &records(5..8)).await.unwrap();
        let first = archive.put_segment(CLUSTER, GROUP, Timestamp(begin + 4), &records(0..5)).await.unwrap();
        archive.put_segment(CLUSTER, ShardId(70), Timestamp(4), &records(3..4)).await.unwrap();
        let dump = folder.path().join("dump");
        std::fs::write(&dump, vec![7; 3 * CHUNK_BYTES + 1]).unwrap();
        let state = archive.put_state(CLUSTER, GROUP, (Timestamp(begin + 11), 6), &dump).await.unwrap();
        let archived = archive.of_group(CLUSTER, GROUP).await.unwrap();
        assert_eq!(archived, Archived { states: vec![state], segments: vec![first, second], ..Archived::default() });
        for removed in [u64::MAX, 8].map(|end| Removed::new(end, Timestamp(begin + 12))) {
            archive.put_removed(CLUSTER, GROUP, removed).await.unwrap();
            assert_eq!(archive.of_group(CLUSTER, GROUP).await.unwrap().removed, Some(removed));
        }
        assert_eq!(archive.segment(CLUSTER, GROUP, second).await.unwrap(), records(5..8));
        let read = archive.read_state(CLUSTER, GROUP, state).await.unwrap().try_concat().await.unwrap();
        assert!(read == std::fs::read(&dump).unwrap());

        let path = folder.path().join("archive").join(second.path(CLUSTER, GROUP).to_string());
        let whole = std::fs::read(&path).unwrap();
        for at in [0, 9, 20, whole.len() - 1] {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "at {at}");
        }
        std::fs::write(&path, encode(&records(5..7)).unwrap()).unwrap();
        archive.segment(CLUSTER, GROUP, second).await.unwrap_err();
    }

    #[tokio::test]
    async fn the_clock_of_the_archive_tells_which_one_was_wrong() {
        let folder = tempfile::tempdir().unwrap();
        let archive = Archive::open(&BackupPlace::Folder(folder.path().to_owned()), "", None).unwrap();
        let (hour, present): (i64, i64) = (3_600_000_000, own_time().0);
        // A clock that is right, one that is days behind, one that is days ahead, and a right one again.
        let times = [present - 3, present - 50 * hour, present + 50 * hour, present - 1];
        for (first, at) in (0..).step_by(10).zip(times) {
            archive.put_segment(CLUSTER, GROUP, Timestamp(at), &records(first..first + 10)).await.unwrap();
        }
        let archived = archive.of_group(CLUSTER, GROUP).await.unwrap();
        let corrected: Vec<i64> = archived.segments.iter().map(|segment| segment.at.0 - present).collect();
        assert_eq!(corrected, [-3, -3, -1, -1]);
        archive.put_removed(CLUSTER, GROUP, Removed::new(40, Timestamp(times[1]))).await.unwrap();
        let archived = archive.of_group(CLUSTER, GROUP).await.unwrap();
        assert!(archived.removed.unwrap().at.0 > present - hour);
        // As if two nodes did it.
        for _ in 0..2 {
            archive.delete(CLUSTER, GROUP, &archived).await.unwrap();
            assert_eq!(archive.of_group(CLUSTER, GROUP).await.unwrap(), Archived::default());
        }
        archive.check_clock(CLUSTER, own_time()).await.unwrap();
        for off in [-2 * hour, 2 * hour] {
            archive.check_clock(CLUSTER, Timestamp(present + off)).await.unwrap_err();
        }
    }

    #[tokio::test]
    async fn what_an_upload_has_left_whose_process_ended_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let archive = Archive::open(&BackupPlace::Folder(folder.path().to_owned()), "", None).unwrap();
        let segment = archive.put_segment(CLUSTER, GROUP, Timestamp(4), &records(0..5)).await.unwrap();
        let at = Timestamp(11);
        let state = State { index: 6, at, named_at: at, is_backdated: false, size: 0 };
        let upload = archive.store().await.unwrap().put_multipart(&state.path(CLUSTER, GROUP)).await.unwrap();
        // Otherwise it would clean up.
        std::mem::forget(upload);
        let group = folder.path().join(CLUSTER).join(GROUP.to_string());
        let files = || std::fs::read_dir(&group).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
        archive.delete_unfinished(CLUSTER, &GROUP.to_string()).await.unwrap();
        assert_eq!(files().len(), 2, "it may go on");
        for path in files() {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.set_modified(SystemTime::now() - 2 * UPLOAD_IDLE_MAX).unwrap();
        }
        archive.delete_unfinished(CLUSTER, &GROUP.to_string()).await.unwrap();
        assert_eq!(files().len(), 1);
        assert_eq!(archive.segment(CLUSTER, GROUP, segment).await.unwrap(), records(0..5));
    }

    #[tokio::test]
    async fn a_state_is_fetched_in_parts() {
        let whole = [vec![1; 10 << 20], vec![2; 5]].concat();
        let archive = Archive::open(&BackupPlace::S3(bucket_of(whole.clone()).await), "", None).unwrap();
        let at = Timestamp(11);
        let state = State { index: 6, at, named_at: at, is_backdated: false, size: whole.len() as u64 };
        assert!(archive.read_state(CLUSTER, GROUP, state).await.unwrap().try_concat().await.unwrap() == whole);
    }

    #[tokio::test]
    async fn a_backup_that_is_deleted_while_they_are_listed_is_left_out() {
        let backup = |at| Backup {
            at: Timestamp(at),
            collections: BTreeMap::new(),
            missing: BTreeMap::new(),
            groups: BTreeMap::new(),
        };
        let (kept, gone) = (backup(3), backup(4));
        let listed = |backup: &Backup| {
            let key = backup.path(CLUSTER);
            let modified = "2026-01-02T03:04:05Z";
            format!("<Contents><Key>{key}</Key><LastModified>{modified}</LastModified><Size>9</Size></Contents>")
        };
        let list = format!("<ListBucketResult>{}{}</ListBucketResult>", listed(&kept), listed(&gone));
        let (path, json) = (kept.path(CLUSTER).to_string(), serde_json::to_vec(&kept).unwrap());
        let answer = move |uri: Uri| async move {
            match uri.query() {
                Some(query) if query.contains("list-type") => list.into_response(),
                _ if uri.path().ends_with(&path) => json.into_response(),
                _ => StatusCode::NOT_FOUND.into_response(),
            }
        };
        let bucket = bucket_with(Router::new().fallback(answer)).await;
        let archive = Archive::open(&BackupPlace::S3(bucket), "", None).unwrap();
        assert_eq!(archive.backups(CLUSTER).await.unwrap(), [kept]);
    }

    #[tokio::test]
    async fn backups_are_listed_by_time() {
        let folder = tempfile::tempdir().unwrap();
        let archive = Archive::open(&BackupPlace::Folder(folder.path().to_owned()), "", None).unwrap();
        let group = BackedUpGroup { index: 3, digest: Some("ab".to_owned()) };
        let backup = |at| Backup {
            at: Timestamp(at),
            collections: [("glove".to_owned(), 4)].into(),
            missing: BTreeMap::new(),
            groups: [(GROUP, group.clone())].into(),
        };
        let incomplete = Backup { missing: [("words".to_owned(), "lost".to_owned())].into(), ..backup(4) };
        for backup in [&backup(5), &backup(3), &incomplete] {
            archive.put_backup(CLUSTER, backup).await.unwrap();
        }
        std::fs::write(folder.path().join(CLUSTER).join(BACKUPS).join("notes.txt"), "mine").unwrap();
        assert_eq!(archive.backups(CLUSTER).await.unwrap(), [backup(3), incomplete.clone(), backup(5)]);
        let mut times = archive.backup_times(CLUSTER).await.unwrap();
        times.sort_unstable();
        assert_eq!(times, [(Timestamp(3), true), (Timestamp(4), false), (Timestamp(5), true)]);
        for _ in 0..2 {
            archive.delete_backup(CLUSTER, &incomplete).await.unwrap();
            assert_eq!(archive.backups(CLUSTER).await.unwrap(), [backup(3), backup(5)]);
        }
        assert_eq!(archive.clusters().await.unwrap(), [CLUSTER]);
        assert!(archive.backups("../c1").await.unwrap().is_empty());
    }
}
