//! Lists the backups, and the moments that collections can be restored to.

use std::sync::Arc;

use quiver_cluster::{Collection, META_GROUP};
use quiver_control::own_time;
use quiver_model::ShardId;
use quiver_model::collection::CollectionName;
use quiver_model::datetime::Timestamp;

use super::archive::{Archived, Backup};
use super::schedule::BackupSchedule;
use crate::{Backups, Error, Gap};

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

impl Backups {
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
            true => {
                let schedule = self.backup_schedule().await?;
                Some(OwnArchive { schedule, collections: self.archived_collections(schedule).await? })
            }
            false => None,
        };
        Ok(Some(ArchivedCluster { name: name.to_owned(), backups: archive.backups(name).await?, own }))
    }

    async fn archived_collections(&self, schedule: BackupSchedule) -> Result<Vec<ArchivedCollection>, Error> {
        let (archive, own) = (&self.archiving()?.archive, self.archive_name());
        let state = self.control.state();
        let collections = state.collections().filter(|one| !CollectionName::is_restoring(&one.name));
        let collections: Vec<&Arc<Collection>> = collections.collect();
        let shards: Vec<ShardId> = collections.iter().flat_map(|one| one.shards.iter().copied()).collect();
        let (of_meta, of_shards) =
            (archive.of_group(&own, META_GROUP).await?, archive.of_groups(&own, &shards, Some(&state)).await?);
        // The log of a node that has always been alone says nothing of the time before there was an archive.
        let begin = of_meta.begin().filter(|_| !self.control.is_of_cluster());
        // Shards that were removed earlier have been cleaned away, or are in another directory.
        let kept_since = schedule.history_begin(own_time());
        let horizon =
            state.archive_directories().last().map_or(kept_since, |directory| directory.since.max(kept_since));
        let former = self.gaps_of_former_shards(horizon).await?;
        let reached = |collection: &&Arc<Collection>| {
            let groups = collection.shards.iter().filter_map(|shard| of_shards.get(shard)).chain([&of_meta]);
            reach(collection, begin, groups, former.get(&collection.created_index).map_or(&[], Vec::as_slice))
        };
        Ok(collections.iter().map(reached).collect())
    }
}

/// `begin`: nothing is known of earlier moments. `groups`: all that the collection needs.
fn reach<'a>(
    collection: &Collection,
    begin: Option<Timestamp>,
    groups: impl Iterator<Item = &'a Archived>,
    of_former_shards: &[Gap],
) -> ArchivedCollection {
    let (since, gaps): (Vec<Option<Timestamp>>, Vec<Vec<Gap>>) = groups.map(Archived::reach).unzip();
    let mut all: Vec<Gap> = gaps.into_iter().flatten().chain(of_former_shards.iter().copied()).collect();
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
