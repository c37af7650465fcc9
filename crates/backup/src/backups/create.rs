//! Makes backups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::{Collection, Image, META_GROUP, MetaState};
use quiver_control::{ReadKind, ShardRoute, own_time};
use quiver_core::index::Stop;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Reach, ReadOptions};
use quiver_model::collection::CollectionName;
use quiver_model::{PointId, ShardId};
use quiver_raft::Position;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::archive::{BackedUpGroup, Backup};
use super::archiver::Lacking;
use super::plan::Until;
use super::{BegunTask, failed};
use crate::snapshots::hex;
use crate::{Backups, EngineError, Error};

/// How long a replica may take to read the versions of all its points.
const VERSIONS_MAX: Duration = Duration::from_secs(3_600);

/// The number of shards that are read together. If one of them is replaced or becomes cold, all of them are read again.
const READ_AT_ONCE_MAX: usize = 64;

/// Reads which points a shard has, and which entry changed each last.
#[derive(Serialize, Deserialize)]
pub struct VersionsRead;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The last log entry of the read moment.
    index: u64,
    pub(super) point_count: u64,
    /// SHA-256 of ids and versions. The same log gives the same.
    pub(super) digest: String,
}

/// What a backup records of an active shard.
#[derive(Clone)]
struct ShardRecord {
    group: BackedUpGroup,
    point_count: u64,
    /// Whether the shard is recorded as the image that it woke from, so that nothing of its log is needed.
    is_origin: bool,
}

impl ShardRecord {
    fn of_origin(image: Option<&Image>) -> ShardRecord {
        let (index, point_count) = image.map_or((0, 0), |image| (image.index, image.counts.points));
        ShardRecord { group: BackedUpGroup { index, digest: None }, point_count, is_origin: image.is_some() }
    }
}

/// The collections at one entry of the `meta` log.
struct Collections {
    state: Arc<MetaState>,
    meta_index: u64,
    /// It has all active shards of the collections that are not missing.
    shards: BTreeMap<ShardId, ShardRecord>,
    /// The collections that cannot be read, and why.
    missing: BTreeMap<String, String>,
}

impl Collections {
    fn present(&self) -> impl Iterator<Item = &Arc<Collection>> {
        let is_present =
            |one: &&Arc<Collection>| !CollectionName::is_restoring(&one.name) && !self.missing.contains_key(&one.name);
        self.state.collections().filter(is_present)
    }

    fn records<'a>(&'a self, collection: &'a Collection) -> impl Iterator<Item = (ShardId, &'a ShardRecord)> {
        collection.shards.iter().filter_map(|shard| Some((*shard, self.shards.get(shard)?)))
    }
}

impl ShardRead for VersionsRead {
    const WHAT: &'static str = "making a backup";
    const IS_LONG: bool = true;
    const KIND: ReadKind = ReadKind::Versions;
    type Part = Versions;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Versions, ReadError> {
        Versions::of(shard, stop)
    }
}

impl Versions {
    pub(super) fn of(shard: &Shard, stop: &Stop) -> Result<Versions, ReadError> {
        let (mut digest, mut point_count) = (Sha256::new(), 0);
        let position = shard.versions(stop, &mut |id, version| {
            match id {
                PointId::Num(num) => digest.update(num.to_le_bytes()),
                PointId::Uuid(uuid) => digest.update(uuid.as_bytes()),
                PointId::Text(text) => digest.update(text.as_str()),
            }
            digest.update(version.to_le_bytes());
            point_count += 1;
        })?;
        let index = position.and_then(|position| Position(position).index()).unwrap_or(0);
        Ok(Versions { index, point_count, digest: hex(&digest.finalize()) })
    }
}

impl Backups {
    /// Begins to make a backup of all collections. It names those that cannot be backed up now.
    pub fn create_backup(&self) -> Result<BegunTask<Backup>, Error> {
        self.begin_backup(false)
    }

    /// `needs_all`: fails instead if a collection cannot be backed up.
    pub fn begin_backup(&self, needs_all: bool) -> Result<BegunTask<Backup>, Error> {
        let backups = self.clone();
        self.begin_task("making a backup", async move { backups.make_backup(needs_all).await })
    }

    async fn make_backup(&self, needs_all: bool) -> Result<Backup, Error> {
        self.control.check_after_first_version("backups are made").await?;
        self.control.sync_meta().await?;
        // This comes first, because it repairs what it can.
        let has_all_images = self.check_images().await?.missing.is_empty();
        // A shard of which the archive had nothing, or not enough, gets a state first: the backup must be later.
        let (_, lacking) = self.archived_ends(self.all_groups()).await?;
        if let Some(why) = lacking.get(&META_GROUP) {
            return Err(failed(why));
        }
        // Before anything is read: the backup has all that was acknowledged by then.
        let at = own_time();
        self.control.sync_meta().await?;
        let read = self.read_collections(&lacking).await?;
        let logged = read.present().flat_map(|one| read.records(one)).filter(|(_, record)| !record.is_origin);
        let indexes: BTreeMap<ShardId, u64> =
            logged.map(|(shard, record)| (shard, record.group.index)).chain([(META_GROUP, read.meta_index)]).collect();
        let ends = indexes.iter().map(|(group, index)| (*group, index + 1)).collect();
        let lacking = self.wait_until_archived(ends).await?;

        let (archive, own) = (&self.archiving()?.archive, self.own_directory().await?);
        let groups: Vec<ShardId> = indexes.keys().copied().collect();
        let archived = archive.of_groups(&own, &groups, Some(&read.state)).await?;
        // Only what can be restored is in the backup.
        let check = |group: ShardId, index: u64| match (lacking.get(&group), archived.get(&group)) {
            (Some(why), _) => Err(why.clone()),
            (None, Some(archived)) if archived.plan(Until::Index(index), 0).is_ok() => Ok(()),
            _ => Err(format!("the archive is missing part of shard {group}")),
        };
        check(META_GROUP, read.meta_index).map_err(failed)?;
        let groups = [(META_GROUP, BackedUpGroup { index: read.meta_index, digest: None })].into();
        let mut backup = Backup { at, collections: BTreeMap::new(), missing: read.missing.clone(), groups };
        let missing_images = if has_all_images { Vec::new() } else { self.check_images().await?.missing };
        for collection in read.present() {
            let mut logged = read.records(collection).filter(|(_, record)| !record.is_origin);
            if let Err(why) = logged.try_for_each(|(shard, record)| check(shard, record.group.index)) {
                backup.missing.insert(collection.name.clone(), why);
                continue;
            }
            if let Some(missing) = missing_images.iter().find(|missing| missing.collection == collection.name) {
                let rest = if missing.key.is_some() { "; the other shard keys can be restored" } else { "" };
                backup.missing.insert(
                    collection.name.clone(),
                    format!("the image {} is missing from the archive or unreadable{rest}", missing.object),
                );
                if missing.key.is_none() {
                    continue;
                }
            }
            let cold = read.state.cold_parts(collection).map_or(0, |parts| parts.totals().counts.points);
            let active: u64 = read.records(collection).map(|(_, record)| record.point_count).sum();
            backup.collections.insert(collection.name.clone(), active + cold);
            backup.groups.extend(read.records(collection).map(|(shard, record)| (shard, record.group.clone())));
        }
        let is_refused = needs_all || backup.collections.is_empty();
        if let Some((name, why)) = backup.missing.first_key_value().filter(|_| is_refused) {
            return Err(failed(format_args!("{name} cannot be backed up: {why}")));
        }
        archive.put_backup(&own, &backup).await?;
        for (collection, why) in &backup.missing {
            tracing::warn!(
                collection,
                why,
                "a collection is missing from a backup; create another backup once the collection is available"
            );
        }
        Ok(backup)
    }

    /// Reads the active shards of all collections, until the cluster has no others. `lacking`: shards that are not even tried.
    async fn read_collections(&self, lacking: &Lacking) -> Result<Collections, Error> {
        let (first_new, mut shards, mut missing) =
            (self.control.state().next_shard(), BTreeMap::new(), BTreeMap::new());
        loop {
            let (state, meta_index) = self.control.state_with_index()?;
            missing.retain(|name: &String, _| state.collection(name).is_some());
            // A shard that has woken since the backup began counts as it was then. Otherwise the reading might never end.
            // The images of a restore are not in the archive, so its shards are read like others once it has ended.
            let named = state.collections().filter(|one| !CollectionName::is_restoring(&one.name));
            for shard in named.flat_map(|one| &one.shards) {
                if let Some(origin) = state.origin_since(*shard, first_new) {
                    shards.entry(*shard).or_insert_with(|| ShardRecord::of_origin(origin));
                }
            }
            let read = Collections { state, meta_index, shards, missing };
            let is_unread = |one: &&Arc<Collection>| read.records(one).count() < one.shards.len();
            let unread: Vec<Arc<Collection>> = read.present().filter(is_unread).cloned().collect();
            if unread.is_empty() {
                return Ok(read);
            }
            Collections { shards, missing, .. } = read;
            for collection in unread {
                let more = match collection.shards.iter().find_map(|shard| lacking.get(shard)) {
                    Some(why) => Err(why.clone()),
                    None => match self.records_of(&collection.name, &shards).await {
                        // Deleted meanwhile.
                        Err(Error::Engine(EngineError::CollectionNotFound { .. })) => continue,
                        Err(error) if !self.control.is_serving() => return Err(error),
                        more => more.map_err(|error| error.to_string()),
                    },
                };
                match more {
                    Ok(more) => shards.extend(more),
                    Err(why) => _ = missing.insert(collection.name.clone(), why),
                }
            }
        }
    }

    /// Reads some active shards of a collection that are not `known`, with everything that was acknowledged before the call.
    async fn records_of(
        &self,
        collection: &str,
        known: &BTreeMap<ShardId, ShardRecord>,
    ) -> Result<Vec<(ShardId, ShardRecord)>, Error> {
        let options = ReadOptions { deadline: Some(Instant::now() + VERSIONS_MAX), ..LINEARIZABLE };
        let read = |route: CollectionRoute| async move {
            let state = self.control.state();
            let routed: BTreeSet<ShardId> = route.shards.iter().map(ShardRoute::id).collect();
            let unfounded = route.collection.shards.iter().filter(|shard| !routed.contains(shard));
            let mut records: Vec<_> = unfounded
                .filter_map(|shard| Some((*shard, ShardRecord::of_origin(Some(state.origin(*shard)?)))))
                .collect();
            let unread = route.shards.iter().filter(|shard| !known.contains_key(&shard.id()));
            let route = CollectionRoute { shards: unread.take(READ_AT_ONCE_MAX).cloned().collect(), ..route.clone() };
            let route = self.engine.barrier(route, options).await?;
            for (shard, versions) in
                route.shards.iter().zip(self.engine.read_all_shards(&route, VersionsRead, options).await?)
            {
                let group = BackedUpGroup { index: versions.index, digest: Some(versions.digest) };
                records.push((shard.id(), ShardRecord { group, point_count: versions.point_count, is_origin: false }));
            }
            Ok(records)
        };
        Ok(self.engine.read_part(collection, Reach::Active, options, read).await?)
    }
}
