//! Restores a collection as it was at a moment, and checks backups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quiver_cluster::{ChangeError, Collection, META_GROUP, MetaCommand, MetaState};
use quiver_control::own_time;
use quiver_engine::note_name;
use quiver_model::ShardId;
use quiver_model::collection::{AliasAction, CollectionName, NAME_SEPARATOR};
use quiver_model::datetime::Timestamp;
use quiver_shard::Replica;
use tokio::runtime::Handle;

use super::archive::{Backup, Segment};
use super::cold::is_restored_cold;
use super::create::Versions;
use super::plan::{END_OF_TIME, Until};
use super::replay::{Replay, Replayed};
use super::tenants::{Failures, RestoredKeys};
use super::{ArchivedShard, BegunTask, blocking};
use crate::install::{Content, Images, Offer};
use crate::snapshots::{CollectionHeader, Item, SnapshotError, blocks_of};
use crate::{Backups, EngineError, Error};

/// What is to be restored.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The collection's name, or an alias of it, at that moment.
    pub collection: String,
    /// The moment. `None`: now.
    pub to: Option<Timestamp>,
    /// The name that it gets. `None`: its own.
    pub name: Option<CollectionName>,
    /// What becomes of a collection that has this name.
    pub existing: Existing,
    /// The cluster whose archive has it. `None`: this one, whose shards are asked for what the archive lacks.
    pub cluster: Option<String>,
}

/// What becomes of a collection that has the name of the restored one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// It stays, and nothing is restored.
    Kept,
    /// The restored one takes its place.
    Replaced,
    /// It gets the points that it lacks. Without it nothing is restored.
    Completed,
}

/// A moment of a cluster's archive.
#[derive(Clone)]
pub(super) struct Moment {
    backups: Backups,
    pub(super) runtime: Handle,
    pub(super) cluster: String,
    at: Timestamp,
    /// All of the cluster, the oldest first.
    listed: Arc<Vec<Backup>>,
    /// If this cluster is asked, too: one past the last entry that each group is known to have had.
    ends: Option<BTreeMap<ShardId, u64>>,
    /// The collections that there were, once they have been read.
    pub(super) state: Option<Arc<MetaState>>,
}

impl Moment {
    /// That of this moment, if there is one.
    fn backup(&self) -> Option<&Backup> {
        self.listed.iter().find(|backup| backup.at == self.at)
    }

    /// A backup says by itself where each log ends, and of the present it is known. So no clock matters there.
    fn until(&self, group: ShardId) -> Until {
        let backed_up = self.backup().and_then(|backup| backup.groups.get(&group)).map(|known| known.index);
        let present = self.ends.as_ref().filter(|_| self.at == END_OF_TIME).and_then(|ends| ends.get(&group));
        backed_up.or(present.map(|end| end.saturating_sub(1))).map_or(Until::Time(self.at), Until::Index)
    }

    /// Asks the cluster for what the archive may lack of these groups. Those are not asked of which it has later entries, or a later
    /// backup: they may have no leader any more. It returns an error for each group of which the archive does not get everything.
    async fn ask_cluster(&mut self, groups: &[ShardId]) -> Result<BTreeMap<ShardId, Error>, Error> {
        let Some(mut ends) = self.ends.take() else { return Ok(BTreeMap::new()) };
        let archived =
            self.backups.archiving()?.archive.of_groups(&self.cluster, groups, self.state.as_deref()).await?;
        // A backup whose time is still to come was made by a clock that was ahead, and may lack what was written since.
        let (mut asked, since_then) = (BTreeSet::new(), self.at..=own_time());
        for (group, archived) in &archived {
            let mut later = self.listed.iter().filter(|backup| since_then.contains(&backup.at));
            if let Some(known) = later.find_map(|backup| backup.groups.get(group)) {
                ends.insert(*group, known.index + 1);
            } else if archived.plan(self.until(*group), u64::MAX).is_err() {
                asked.insert(*group);
            }
        }
        let (present, lacking) = self.backups.archived_ends(asked).await?;
        ends.extend(present);
        self.ends = Some(ends);
        let complete_until = |group: &ShardId| {
            let backed_up =
                self.listed.iter().rfind(|backup| backup.groups.contains_key(group)).map(|backup| backup.at);
            let segments = archived.get(group).into_iter().flat_map(|archived| &archived.segments);
            backed_up.max(segments.filter_map(Segment::complete_until).max())
        };
        let until = lacking.keys().map(complete_until).min().flatten();
        let error = |why| match until {
            Some(until) => Error::ArchiveBehind { why, until },
            None => EngineError::Unavailable { why }.into(),
        };
        Ok(lacking.into_iter().map(|(group, why)| (group, error(why))).collect())
    }

    /// Asks the cluster for the active shards of a collection, and returns the parts that the archive lacks. It must follow the request
    /// for the `meta` group, so that the shards have what a resharding has copied to them.
    pub(super) async fn ask_for_parts(&mut self, collection: &Collection) -> Result<Failures, Error> {
        let lacking = self.ask_cluster(&collection.shards).await?;
        let key = |shard| collection.place(shard).and_then(|place| place.key);
        Ok(Failures(lacking.into_iter().rev().map(|(shard, error)| (key(shard), error)).collect()))
    }

    pub(super) fn replay(&self) -> Result<Replay<'_>, Error> {
        Ok(Replay {
            backups: &self.backups,
            archive: &self.backups.archiving()?.archive,
            cluster: &self.cluster,
            ends: self.ends.as_ref(),
            state: self.state.as_deref(),
            runtime: self.runtime.clone(),
        })
    }

    /// The collections that there were.
    async fn read_state(&mut self) -> Result<Arc<MetaState>, Error> {
        let moment = self.clone();
        let state = blocking(move || moment.replay()?.meta(moment.until(META_GROUP))).await?;
        Ok(Arc::clone(self.state.insert(state)))
    }

    /// Passes a collection to `show`, as a snapshot would. Fails if a shard differs from what the backup had. `done` of `total`
    /// bytes have been read before.
    pub(super) fn read(
        &self,
        collection: &Collection,
        (mut done, total): (u64, u64),
        has_graphs: bool,
        show: &mut dyn FnMut(Item) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let (replay, archiving, names) = (self.replay()?, self.backups.archiving()?, collection.config.stored_names());
        show(Item::Collection(Box::new(CollectionHeader::new(collection))))?;
        for (place, shard) in self.plans(collection)?.into_iter().enumerate() {
            show(Item::Shard(place))?;
            let (replayed, versions) = self.checked_shard(&shard)?;
            let plan = &shard.group.plan;
            let points = replayed.machine.shard();
            let graphs = has_graphs.then(|| replay.graphs(collection, &shard)).flatten();
            graphs.iter().try_for_each(|graphs| show(Item::Graph(graphs.begin())))?;
            let mut shown = 0;
            blocks_of(&points, &names, &mut |command, count| {
                shown += count;
                let share = shown as f64 / versions.point_count.max(1) as f64;
                archiving.note_progress(done + (plan.size() as f64 * share) as u64, total);
                show(Item::Points(command))
            })?;
            if let Some(graphs) = graphs {
                graphs.show_for(&points.points_view(&names), &mut |part| show(Item::Graph(part)))?;
            }
            done += plan.size();
        }
        Ok(())
    }

    /// Rebuilds a shard. Fails if it differs from what the backup had.
    pub(super) fn checked_shard(&self, shard: &ArchivedShard) -> Result<(Replayed<Replica>, Versions), Error> {
        let replayed = self.replay()?.shard(&shard.group)?;
        let versions = shard.check(&replayed.machine)?;
        Ok((replayed, versions))
    }

    /// What gives the collection's active shards. Fails if one is missing.
    fn plans(&self, collection: &Collection) -> Result<Vec<ArchivedShard>, Error> {
        collection.shards.iter().map(|shard| self.plan(collection, *shard)).collect()
    }

    pub(super) fn plan(&self, collection: &Collection, shard: ShardId) -> Result<ArchivedShard, Error> {
        let (group, indexes) = self.replay()?.plan(shard, self.until(shard))?;
        // Its log begins with entries of Raft's own, so there is something even of an empty one.
        if group.plan.state.is_none() && group.plan.segments.is_empty() {
            let why = format!("the archive has no data for {}", collection.shard_name(shard));
            return Err(Error::BackupMissing { why });
        }
        let digest = self.backup().and_then(|backup| backup.groups.get(&shard)?.digest.clone());
        Ok(ArchivedShard { cluster: self.cluster.clone(), name: collection.shard_name(shard), group, indexes, digest })
    }

    /// Returns the images of a collection's active shards, which their new replicas rebuild by themselves.
    fn images(&self, collection: &Collection) -> Result<Images, Error> {
        let offer = |shard: ArchivedShard| {
            let (place, index, size) = (collection.place(shard.group.id)?, shard.last_index(), shard.group.plan.size());
            Some(((place.key, place.range), Offer { index, size, content: Content::Archived(Box::new(shard)) }))
        };
        let offers = self.plans(collection)?.into_iter().filter_map(offer).collect();
        Ok(Images { dropped_vectors: collection.config.dropped_vectors.clone(), offers })
    }

    /// Bytes of the archive that the collection is made of.
    pub(super) fn size(&self, collection: &Collection) -> Result<u64, Error> {
        Ok(self.plans(collection)?.iter().map(|shard| shard.group.plan.size()).sum())
    }
}

impl Backups {
    /// Begins to restore a collection. Until it is complete, a collection that it replaces answers.
    pub fn restore(&self, restore: Restore) -> Result<BegunTask<()>, Error> {
        self.begin_restore(restore, None, false)
    }

    /// Like [`Backups::restore`], but the collection begins cold. It is always so if it had cold shards.
    pub fn fork_backup(&self, restore: Restore) -> Result<BegunTask<()>, Error> {
        self.begin_restore(restore, None, true)
    }

    /// Like [`Backups::restore`], but only for some shard keys. If the collection exists, its other keys stay as they are.
    pub fn restore_keys(&self, restore: Restore, keys: RestoredKeys, is_fork: bool) -> Result<BegunTask<()>, Error> {
        self.begin_restore(restore, Some(keys), is_fork)
    }

    fn begin_restore(
        &self,
        restore: Restore,
        keys: Option<RestoredKeys>,
        is_fork: bool,
    ) -> Result<BegunTask<()>, Error> {
        // The audit log tells which one it is by this alone.
        note_name(restore.name.as_ref().map_or(restore.collection.as_str(), CollectionName::as_str));
        let backups = self.clone();
        self.begin_task("restoring a collection", async move {
            backups.restore_one(restore, keys, is_fork).await.map_err(|error| match error {
                Error::Engine(EngineError::Refused(ChangeError::CollectionExists { name })) => {
                    Error::RestoredExists { name }
                }
                error => error,
            })
        })
    }

    async fn restore_one(&self, restore: Restore, keys: Option<RestoredKeys>, is_fork: bool) -> Result<(), Error> {
        // Without a leader of the `meta` group there can be no further collection.
        self.control.sync_meta().await?;
        let cluster = restore.cluster.or_else(|| self.earlier_directory(restore.to?));
        let ends = cluster.is_none().then(BTreeMap::new);
        let moment = self.moment(cluster, Some(restore.to.unwrap_or(END_OF_TIME))).await?;
        // A local time without its zone, most likely. What is there now would be taken for what was there then.
        if moment.backup().is_none() && restore.to.is_some_and(|to| to > own_time()) {
            let why = "this time is in the future: a time without a zone is UTC".to_owned();
            return Err(Error::BackupMissing { why });
        }
        let mut moment = Moment { ends, ..moment };
        moment.ask_cluster(&[META_GROUP]).await?.remove(&META_GROUP).map_or(Ok(()), Err)?;
        let state = moment.read_state().await?;
        let Some(collection) = state.collection(&restore.collection).cloned() else {
            return Err(self.not_there_then(moment, &state, restore.collection).await);
        };
        if restore.name.is_none() {
            check_alias_unmoved(&self.control.state(), &restore.collection, &collection.name, restore.existing)?;
        }
        let (state, collection) = match &keys {
            Some(keys) => state.without_keys(&collection, &keys.left_out(&state, &collection)?),
            None => (state, collection),
        };
        let name = restore.name.as_ref().map_or(collection.name.as_str(), CollectionName::as_str);
        if restore.existing == Existing::Completed {
            let why = || format!("there is no collection {name} now: restore it without `missing` (--missing)");
            let present = self.engine.collection(name).map_err(|_| Error::BackupMissing { why: why() })?;
            return self.put_back(moment, (&state, &collection), present).await;
        }
        let replaces = restore.existing == Existing::Replaced;
        if keys.is_some()
            && let Ok(present) = self.engine.collection(name)
        {
            return self.restore_into(&mut moment, (&state, &collection), &present, replaces).await;
        }
        // Some keys must never replace a whole collection that is created in the meantime.
        let replaces = replaces && keys.is_none();
        let target = self.snapshots.check_name_free(name, replaces)?;
        let failures = moment.ask_for_parts(&collection).await?;
        let has_own_name = target == collection.name;
        if is_fork || is_restored_cold(&state, &collection) {
            self.restore_cold(&moment, (&state, &collection), failures, target.clone(), replaces).await?;
        } else {
            failures.check_none()?;
            let header = CollectionHeader::new(&collection);
            let (planned, of) = (moment.clone(), Arc::clone(&collection));
            let images = blocking(move || planned.images(&of)).await?;
            let total = images.offers.values().map(|offer| offer.size).sum();
            self.archiving()?.note_progress(0, total);
            let read =
                Box::new(move |show: &mut dyn FnMut(Item) -> _| moment.read(&collection, (0, total), true, show));
            self.snapshots.recover_items(&header, target.clone(), replaces, Some(images), read).await?;
            self.archiving()?.note_progress(total, total);
        }
        // A copy beside the collection is to be found by its own name only.
        if has_own_name { self.restore_aliases(&state, &target).await } else { Ok(()) }
    }

    /// Why a collection cannot be restored that is not in the `state` of the moment, and when there was one of the name.
    async fn not_there_then(&self, moment: Moment, state: &MetaState, name: String) -> Error {
        let names = state.collections().map(|collection| collection.name.clone());
        let others = names.filter(|name| !CollectionName::is_restoring(name)).collect();
        let present = self.engine.collection(&name).ok();
        let present = present.filter(|one| one.name == name && moment.cluster == self.archive_name());
        let since = present.map(|collection| collection.created_at);
        let deleted = name.clone();
        // If this fails, the rest is true all the same.
        let deleted_at = blocking(move || moment.replay()?.deleted_at(&deleted)).await.unwrap_or_default();
        let until = deleted_at.map(|at| Timestamp(at.0 - 1));
        Error::NotThere { name, others, since, until }
    }

    /// Makes the aliases that the collection had `then`, but for those whose names are taken. An alias of several collections that
    /// has lost this one gets it back.
    async fn restore_aliases(&self, then: &MetaState, collection: &str) -> Result<(), Error> {
        let now = self.control.state();
        let restored = |(alias, _): (&str, &str)| {
            let (mut names, present) = (then.own_names(alias), now.own_names(alias));
            let is_part = !present.contains(&collection) && present.iter().all(|name| names.contains(name));
            names.retain(|name| *name == collection || present.contains(name));
            let collection = names.join(&NAME_SEPARATOR.to_string());
            (is_part || !now.has_name(alias)).then(|| AliasAction::Create { alias: alias.to_owned(), collection })
        };
        let actions: Vec<AliasAction> =
            then.aliases().filter(|(_, of)| *of == collection).filter_map(restored).collect();
        if !actions.is_empty() {
            self.control.change_meta(&MetaCommand::UpdateAliases { actions }).await?;
            self.control.wait_for_other_nodes().await;
        }
        Ok(())
    }

    /// Begins to check a backup, or the newest one: it is restored into nothing, and compared with what there was. Returns it.
    pub fn verify_backup(&self, cluster: Option<String>, at: Option<Timestamp>) -> Result<BegunTask<Backup>, Error> {
        let backups = self.clone();
        self.begin_task("checking a backup", async move {
            let cluster = cluster.or_else(|| backups.earlier_directory(at?));
            let mut moment = backups.moment(cluster, at).await?;
            let backup = moment.backup().cloned().ok_or_else(|| no_backup("of this time"))?;
            let state = moment.read_state().await?;
            for collection in backup.collections.keys().filter_map(|name| state.collection(name)).collect::<Vec<_>>() {
                backups.verify_cold_images(&moment.cluster, &state, collection).await?;
            }
            blocking(move || {
                let collections = || backup.collections.keys().filter_map(|name| state.collection(name));
                let sizes: Vec<u64> = collections().map(|one| moment.size(one)).collect::<Result<_, _>>()?;
                let (mut done, total) = (0, sizes.iter().sum());
                for (collection, size) in collections().zip(sizes) {
                    moment.read(collection, (done, total), false, &mut |_| Ok(()))?;
                    done += size;
                }
                Ok(backup)
            })
            .await
        })
    }

    /// Returns the directory that the cluster had at this time, if it has left that one since.
    fn earlier_directory(&self, at: Timestamp) -> Option<String> {
        self.control.state().archive_directories().iter().find(|next| at < next.since).map(|next| next.parent.clone())
    }

    /// `at`: `None`: that of the newest backup.
    pub(super) async fn moment(&self, cluster: Option<String>, at: Option<Timestamp>) -> Result<Moment, Error> {
        let archive = &self.archiving()?.archive;
        // That of this cluster may be about to begin.
        if let Some(cluster) = &cluster
            && !archive.clusters().await?.contains(cluster)
        {
            return Err(no_backup(&format!("of cluster {cluster}")));
        }
        let cluster = cluster.unwrap_or_else(|| self.archive_name());
        let backups = archive.backups(&cluster).await?;
        let at = at.or_else(|| Some(backups.last()?.at)).ok_or_else(|| no_backup("yet"))?;
        let (backups, runtime, listed) = (self.clone(), Handle::current(), Arc::new(backups));
        Ok(Moment { backups, runtime, cluster, at, listed, ends: None, state: None })
    }
}

/// Fails if `alias` led to the collection `then` at the restored time, but does not any more. The restore would change a collection that
/// the request does not name, or leave the one that it names as it is.
fn check_alias_unmoved(now: &MetaState, alias: &str, then: &str, existing: Existing) -> Result<(), Error> {
    let present = if now.has_name(alias) { now.own_names(alias) } else { Vec::new() };
    let is_ambiguous = now.has_name(then) || (existing != Existing::Kept && !present.is_empty());
    if alias == then || present == [then] || !is_ambiguous {
        return Ok(());
    }
    let present = if present.is_empty() { "no collection".to_owned() } else { present.join(" and ") };
    let why = format!(
        "{alias} was an alias of {then} at that time, but refers to {present} now; choose the collection to restore \
         into with `name` (--as)"
    );
    Err(Error::RestoreRefused { why })
}

fn no_backup(which: &str) -> Error {
    Error::BackupMissing { why: format!("there is no backup {which}: `quiver backup list` (GET /backups) shows all") }
}
