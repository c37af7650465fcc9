//! Copies of collections (docs/copy.md): begun, awaited, reported and aborted here. `control::resharding` carries them out.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_cluster::{ChangeError, Collection, MetaCommand, MetaState, ReshardingCommand};
use quiver_control::{self as control, own_time};
use quiver_engine::route::CollectionRoute;
use quiver_engine::{SHARDS_PER_COLLECTION_MAX, with_deadline};
use quiver_model::{CollectionConfig, CollectionName};

use crate::{Admin, EngineError, Error};

/// How often a call that waits for a copy looks whether its node is stopping.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Where the points of a new collection come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitFrom {
    /// A name or an alias. If the new name leads to the same collection, that gets the new settings.
    pub collection: String,
    /// Whether the call returns only when the copy is complete.
    pub wait: bool,
}

/// A copy that is being made of a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The name of the new collection; the source's own, if it is made in place.
    pub to: String,
    /// The points that it has so far.
    pub point_count: u64,
}

/// Compares all settings except the payload indexes, which a copy always takes from its source.
fn has_changed(before: &CollectionConfig, now: &CollectionConfig) -> bool {
    *now != CollectionConfig { field_indexes: now.field_indexes.clone(), ..before.clone() }
}

impl Admin {
    /// The settings of a collection.
    pub async fn collection_config(&self, name: &str) -> Result<CollectionConfig, Error> {
        Ok(self.engine.collection_now(name).await?.config.clone())
    }

    /// Makes a collection with these settings of the points of another one, which is read and written meanwhile.
    ///
    /// Cancel safe: the copy goes on, also over restarts.
    ///
    /// `base` has the settings of the source from which `config` was derived. If the source has other
    /// settings by now, a copy in place would undo that change, so it fails and can be retried.
    pub async fn copy_collection(
        &self,
        base: Option<&CollectionConfig>,
        from: InitFrom,
        to: CollectionName,
        mut config: CollectionConfig,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let begin = async {
            let (state, known) = self.latest(&from.collection).await?;
            check_copy(&state, &known, to.as_str(), &config)?;
            let source = self.awake(&from.collection, None).await?;
            let factor = config.replication_factor;
            if factor != source.config.replication_factor && source.key_factors.values().any(|own| *own > factor) {
                self.engine.warn(format!(
                    "the new `replication_factor` of {factor} also applies to the shard keys that had a higher one"
                ));
            }
            self.begin_expiry(&mut config.expiry).await?;
            self.engine.warn_of_too_few_nodes(config.replication_factor);
            let is_in_place = state.collection(to.as_str()).is_some_and(|target| target.name == known.name);
            let is_outdated = |now: &Collection| is_in_place && base.is_some_and(|base| has_changed(base, &now.config));
            let outdated = || EngineError::Unavailable {
                why: format!("collection {} was changed concurrently; try again", from.collection),
            };
            if self.control.collection_created_at(source.created_index).is_some_and(|now| is_outdated(&now)) {
                return Err(outdated().into());
            }
            let copy = MetaCommand::CopyCollection { from: source.name.clone(), to, config, created_at: own_time() };
            let (id, _) = self.control.change_settings(copy, &|text| self.engine.warn(text)).await?;
            // Settings cannot change during a copy, so this sees any change that came before it.
            let is_copied = |one: &Collection| one.resharding.as_ref().is_some_and(|copy| copy.id == id);
            let must_abort = self.control.state().resharded().any(|one| is_copied(one) && is_outdated(one));
            if must_abort {
                self.control.change_meta(&MetaCommand::Reshard(ReshardingCommand::Abort { id })).await?;
                return Err(outdated().into());
            }
            self.control.reconcile_all_nodes().await?;
            Ok((source, id, is_in_place))
        };
        let (source, id, is_in_place) = self.run(deadline, "starting a copy", begin).await?;
        match from.wait {
            true => {
                with_deadline(
                    deadline,
                    "copying a collection; it continues in the background",
                    self.wait_for_copy(&source, id, is_in_place),
                )
                .await
            }
            false => Ok(()),
        }
    }

    /// Not counted as a call under way: a node that stops does not wait for the copy.
    async fn wait_for_copy(&self, source: &Collection, id: u64, is_in_place: bool) -> Result<(), Error> {
        let goes_on =
            || self.control.state().resharded().any(|one| one.resharding.as_ref().is_some_and(|one| one.id == id));
        let mut changes = self.control.state_changes();
        while goes_on() {
            self.control.check_serving()?;
            if let Ok(changed) = tokio::time::timeout(STOP_CHECK_INTERVAL, changes.changed()).await {
                changed.map_err(|_| control::Error::stopping())?;
            }
        }
        // Later changes can hide how the copy ended, so this does not wait for the other nodes first.
        let is_replaced = |now: Arc<Collection>| !source.shards.iter().any(|shard| now.shards.contains(shard));
        let is_done = source.shards.is_empty()
            || self.control.collection_created_at(id).is_some()
            || (is_in_place && self.control.collection_created_at(source.created_index).is_some_and(is_replaced));
        self.control.reconcile_all_nodes().await?;
        if is_done { Ok(()) } else { Err(Error::CopyAborted) }
    }

    /// Aborts the copy that is going to be a collection of this name. Returns whether there is one.
    pub(crate) async fn abort_copy_to(&self, name: &str) -> Result<bool, Error> {
        let state = self.control.state();
        let Some(copy) = state.source_of_copy(name).and_then(|source| source.resharding.as_ref()) else {
            return Ok(false);
        };
        match self
            .control
            .change_meta(&MetaCommand::Reshard(ReshardingCommand::Abort { id: copy.id }))
            .await
            .map_err(Error::from)
        {
            Err(Error::NoResharding) => {
                let why = format!("the copy to {name} has just ended; retry the request");
                Err(EngineError::Unavailable { why }.into())
            }
            aborted => aborted.map(|_| true),
        }
    }

    /// The copy that is being made of the route's collection, if there is one.
    pub(crate) async fn copy_report(&self, route: &CollectionRoute) -> Option<CopyReport> {
        let (source, copy) = (&route.collection, route.collection.copy()?);
        // Shards that do not run or answer yet have no points.
        let shards = copy.collection.shards.iter().filter_map(|id| self.control.shard_route(source, *id).ok());
        let children = CollectionRoute { shards: shards.collect(), ..route.clone() };
        let point_count = self.engine.count_passively(&children, None).await.unwrap_or_default();
        let to = if copy.is_in_place { &source.name } else { &copy.collection.name };
        Some(CopyReport { to: to.clone(), point_count })
    }
}

/// Refuses a copy that cannot be made, before any shard is woken for it.
fn check_copy(state: &MetaState, source: &Collection, to: &str, config: &CollectionConfig) -> Result<(), Error> {
    if to != source.name && state.collection(to).is_some_and(|other| other.name == to) {
        return Err(ChangeError::CollectionExists { name: to.to_owned() }.into());
    }
    if let Some(why) = config.misfit_for(&source.config) {
        return Err(ChangeError::CopyMisfit { why }.into());
    }
    let count = match config.shard_number == source.config.shard_number {
        true => source.shards.len() + state.cold_parts(source).map_or(0, |cold| cold.totals().shards as usize),
        false => state.shard_keys(source).len().max(1) * config.shard_number as usize,
    };
    if count > SHARDS_PER_COLLECTION_MAX as usize {
        let what = format!("a copy with more than {SHARDS_PER_COLLECTION_MAX} shards, unless it can be made as a fork");
        return Err(EngineError::Unimplemented { what }.into());
    }
    Ok(())
}
