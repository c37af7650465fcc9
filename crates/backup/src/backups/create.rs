//! Makes and lists backups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::{Collection, META_GROUP};
use quiver_control::{ReadKind, ShardRoute, own_time};
use quiver_core::index::Stop;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::LINEARIZABLE;
use quiver_engine::{Error, Gap, ReadOptions};
use quiver_model::collection::CollectionName;
use quiver_model::datetime::Timestamp;
use quiver_model::{PointId, ShardId};
use quiver_raft::Position;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::archive::{Archived, BackedUpGroup, Backup};
use super::archiver::Lacking;
use super::plan::Until;
use super::schedule::BackupSchedule;
use super::{BegunTask, failed};
use crate::Backups;
use crate::snapshots::hex;

/// How long a replica may take to read the versions of all its points.
const VERSIONS_MAX: Duration = Duration::from_secs(3_600);

/// The archive of a cluster.
#[derive(Clone, Debug)]
pub struct ArchivedCluster {
    /// Names it.
    pub name: String,
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// `None`: it is the archive of another cluster.
    pub own: Option<OwnArchive>,
}

/// What is known of this cluster's archive only.
#[derive(Clone, Debug)]
pub struct OwnArchive {
    /// When backups are made.
    pub schedule: BackupSchedule,
    /// The present ones.
    pub collections: Vec<ArchivedCollection>,
}

/// The moments that a collection can be restored to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedCollection {
    /// Its name.
    pub name: String,
    /// The earliest one.
    pub since: Timestamp,
    /// Ascending.
    pub gaps: Vec<Gap>,
}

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

/// What each shard of a collection has.
type ShardVersions = Vec<(ShardId, Versions)>;

/// By collection, what its shards have, or why they cannot be read.
type Collections = BTreeMap<String, Result<ShardVersions, String>>;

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

impl Backup {
    fn add(&mut self, collection: String, shards: ShardVersions) {
        self.collections.insert(collection, shards.iter().map(|(_, versions)| versions.point_count).sum());
        let group = |versions: Versions| BackedUpGroup { index: versions.index, digest: Some(versions.digest) };
        self.groups.extend(shards.into_iter().map(|(shard, versions)| (shard, group(versions))));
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
        self.engine.control.check_after_first_version("backups are made").await?;
        self.engine.control.sync_meta().await?;
        // A shard of which the archive had nothing, or not enough, gets a state first: the backup must be later.
        let (_, lacking) = self.archived_ends(self.all_groups()).await?;
        if let Some(why) = lacking.get(&META_GROUP) {
            return Err(failed(why));
        }
        // Before anything is read: the backup has all that was acknowledged by then.
        let at = own_time();
        self.engine.control.sync_meta().await?;
        let (meta_index, read) = self.read_collections(&lacking).await?;
        let shards = read.values().flatten().flatten().map(|(shard, versions)| (*shard, versions.index));
        let indexes: BTreeMap<ShardId, u64> = shards.chain([(META_GROUP, meta_index)]).collect();
        let ends = indexes.iter().map(|(group, index)| (*group, index + 1)).collect();
        let lacking = self.wait_until_archived(ends).await?;
        let (archive, own) = (&self.archiving()?.archive, self.archive_name());
        let groups: Vec<ShardId> = indexes.keys().copied().collect();
        let archived = archive.of_groups(&own, &groups).await?;
        // Only what can be restored is in the backup.
        let check = |group: ShardId, index: u64| match (lacking.get(&group), archived.get(&group)) {
            (Some(why), _) => Err(why.clone()),
            (None, Some(archived)) if archived.plan(Until::Index(index), 0).is_ok() => Ok(()),
            _ => Err(format!("the archive is missing part of shard {group}")),
        };
        check(META_GROUP, meta_index).map_err(failed)?;
        let groups = [(META_GROUP, BackedUpGroup { index: meta_index, digest: None })].into();
        let mut backup = Backup { at, collections: BTreeMap::new(), missing: BTreeMap::new(), groups };
        for (name, shards) in read {
            let checked = shards.and_then(|shards| {
                shards.iter().try_for_each(|(shard, versions)| check(*shard, versions.index))?;
                Ok(shards)
            });
            match checked {
                Ok(shards) => backup.add(name, shards),
                Err(why) => {
                    backup.missing.insert(name, why);
                }
            }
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

    /// What the shards of all collections have, and an entry of the `meta` group after which the cluster had just these shards.
    /// `lacking`: shards that are not even tried.
    async fn read_collections(&self, lacking: &Lacking) -> Result<(u64, Collections), Error> {
        let mut read = Collections::new();
        loop {
            // In this order: shards that were read before the entry, and are there after it, were there at the entry. A number is
            // never given out twice.
            let index = self.engine.control.meta_group.committed_end().saturating_sub(1);
            let state = self.engine.control.meta.state();
            read.retain(|name, shards| {
                let has_them = |collection: &Arc<Collection>| match &*shards {
                    Ok(shards) => {
                        let present = &collection.shards;
                        present.len() == shards.len() && shards.iter().all(|(shard, _)| present.contains(shard))
                    }
                    Err(_) => true,
                };
                state.collection(name).is_some_and(has_them)
            });
            let collections = state.collections();
            let is_missing =
                |one: &&Arc<Collection>| !CollectionName::is_restoring(&one.name) && !read.contains_key(&one.name);
            let missing: Vec<Arc<Collection>> = collections.filter(is_missing).cloned().collect();
            if missing.is_empty() {
                return Ok((index, read));
            }
            for collection in missing {
                let shards = match collection.shards.iter().find_map(|shard| lacking.get(shard)) {
                    Some(why) => Err(why.clone()),
                    None => match self.versions_of(&collection.name).await {
                        // Deleted meanwhile.
                        Err(Error::CollectionNotFound { .. }) => continue,
                        Err(error) if !self.engine.control.gate.is_open() => return Err(error),
                        shards => shards.map_err(|error| error.to_string()),
                    },
                };
                read.insert(collection.name.clone(), shards);
            }
        }
    }

    /// What the shards of a collection have, with everything that was acknowledged before the call.
    async fn versions_of(&self, collection: &str) -> Result<ShardVersions, Error> {
        let options = ReadOptions { deadline: Some(Instant::now() + VERSIONS_MAX), ..LINEARIZABLE };
        self.engine
            .read(collection, options, |route| async move {
                let route = self.engine.barrier(route, options).await?;
                let parts = self.engine.read_all_shards(&route, VersionsRead, options).await?;
                Ok(route.shards.iter().map(ShardRoute::id).zip(parts).collect())
            })
            .await
    }

    /// What there is to restore, of this cluster and of others that use the same place.
    pub async fn archived_clusters(&self) -> Result<Vec<ArchivedCluster>, Error> {
        let mut clusters = Vec::new();
        for name in self.archiving()?.archive.clusters().await? {
            match self.archived_cluster(&name).await {
                Ok(found) => clusters.extend(found),
                Err(error) if name == self.archive_name() => return Err(error),
                // It may be of others, who let nobody read it or have objects without proper names.
                Err(error) => {
                    tracing::warn!(folder = name, %error, "cannot list the backups in a directory of the archive");
                }
            }
        }
        Ok(clusters)
    }

    /// `None`: the folder is no cluster's. The place may have others, too, as of snapshots.
    async fn archived_cluster(&self, name: &str) -> Result<Option<ArchivedCluster>, Error> {
        let archive = &self.archiving()?.archive;
        if archive.groups(name).await?.is_empty() {
            return Ok(None);
        }
        let own = match name == self.archive_name() {
            true => Some(OwnArchive {
                schedule: self.backup_schedule().await?,
                collections: self.archived_collections().await?,
            }),
            false => None,
        };
        Ok(Some(ArchivedCluster { name: name.to_owned(), backups: archive.backups(name).await?, own }))
    }

    async fn archived_collections(&self) -> Result<Vec<ArchivedCollection>, Error> {
        let (archive, own) = (&self.archiving()?.archive, self.archive_name());
        let state = self.engine.control.meta.state();
        let collections = state.collections().filter(|one| !CollectionName::is_restoring(&one.name));
        let collections: Vec<&Arc<Collection>> = collections.collect();
        let shards: Vec<ShardId> = collections.iter().flat_map(|one| one.shards.iter().copied()).collect();
        let (of_meta, of_shards) = (archive.of_group(&own, META_GROUP).await?, archive.of_groups(&own, &shards).await?);
        // The log of a node that has always been alone says nothing of the time before there was an archive.
        let begin = of_meta.begin().filter(|_| !self.engine.control.is_of_cluster());
        let reached = |collection: &&Arc<Collection>| {
            let groups = collection.shards.iter().filter_map(|shard| of_shards.get(shard)).chain([&of_meta]);
            reach(collection, begin, groups)
        };
        Ok(collections.iter().map(reached).collect())
    }
}

/// `begin`: nothing is known of earlier moments. `groups`: all that the collection needs.
fn reach<'a>(
    collection: &Collection,
    begin: Option<Timestamp>,
    groups: impl Iterator<Item = &'a Archived>,
) -> ArchivedCollection {
    let (since, gaps): (Vec<Option<Timestamp>>, Vec<Vec<Gap>>) = groups.map(Archived::reach).unzip();
    let mut all: Vec<Gap> = gaps.into_iter().flatten().collect();
    all.sort_unstable_by_key(|gap| gap.from);
    let mut gaps: Vec<Gap> = Vec::new();
    for gap in all {
        match gaps.last_mut().filter(|last| gap.from <= last.to) {
            Some(last) => last.to = last.to.max(gap.to),
            None => gaps.push(gap),
        }
    }
    let since = since.into_iter().flatten().chain(begin).fold(collection.created_at, Timestamp::max);
    gaps.retain(|gap| gap.to > since);
    // What has not ended yet reaches up to now.
    let (now, since) = (own_time(), since.min(own_time()));
    gaps.iter_mut().for_each(|gap| gap.to = gap.to.min(now));
    ArchivedCollection { name: collection.name.clone(), since, gaps }
}
