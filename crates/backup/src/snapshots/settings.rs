//! The settings of a collection that a recovery replaces. No shard loses replicas, and the client is told about all other changes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use quiver_cluster::{Collection, MetaCommand, MetaState};
use quiver_control::ControlPlane;
use quiver_model::collection::{CollectionConfig, CollectionConfigDiff, Expiry, ShardKey};
use quiver_model::datetime::Timestamp;
use quiver_raft::ArchivedEntry;
use quiver_runtime::task;
use serde_json::{Map, Value};

use super::format::{CollectionHeader, KeyHeader};
use super::{failed, joined};
use crate::{Error, Snapshots};

/// The replication factor and the write consistency factor.
type Factors = [u32; 2];

impl Snapshots {
    /// Replaces the collection `to` by the temporary collection `from`, whose snapshot has the settings `saved`. The factors of `to` may
    /// have changed since `from` was created.
    pub(super) async fn replace_collection(&self, from: &str, to: &str, saved: &CollectionConfig) -> Result<(), Error> {
        let seen = self.control.state_with_index()?;
        if let Some(temporary) = seen.0.collection(from) {
            self.change_factors(from, factors(&temporary.config), kept_factors(&seen.0, to, saved)).await?;
        }
        let changed = self.changed_settings(from, to);
        let replaced_at = self.replace_keeping_lineage(from, to).await?;
        self.keep_late_factors(seen, replaced_at, to, saved).await;
        if let Some(text) = changed {
            tracing::warn!("{text}");
            self.engine.warn(text);
        }
        Ok(())
    }

    /// The log entry `replaced_at` has replaced a collection, with the factors that it had in the state `seen`. This keeps those that
    /// a client has set in between.
    pub(crate) async fn keep_late_factors(
        &self,
        seen: (Arc<MetaState>, u64),
        replaced_at: u64,
        name: &str,
        saved: &CollectionConfig,
    ) {
        let (control, used) = (Arc::clone(&self.control), kept_factors(&seen.0, name, saved));
        let kept = async {
            let last = joined(task::spawn_blocking(move || replay(&control, seen, replaced_at)).await)?;
            self.change_factors(name, used, kept_factors(&last, name, saved)).await
        };
        if let Err(error) = kept.await {
            let text = format!("if the `replication_factor` of {name} has just been changed, check it: {error}");
            tracing::warn!("{text}");
            self.engine.warn(text);
        }
    }

    /// Changes each factor of a collection that still has its `old` value.
    async fn change_factors(&self, name: &str, old: Factors, new: Factors) -> Result<(), Error> {
        let now = self.control.state().collection(name).map(|collection| factors(&collection.config));
        let changed = |nth: usize| (old[nth] != new[nth] && now?[nth] == old[nth]).then_some(new[nth]);
        let (replication_factor, write_consistency_factor) = (changed(0), changed(1));
        if replication_factor.or(write_consistency_factor).is_some() {
            let diff = CollectionConfigDiff { replication_factor, write_consistency_factor, ..Default::default() };
            self.control.change_meta(&MetaCommand::UpdateCollection { name: name.to_owned(), diff }).await?;
        }
        Ok(())
    }

    /// Returns the settings and the shard keys with which a snapshot is recovered as `target`.
    pub(super) fn recovered_settings(
        &self,
        header: &CollectionHeader,
        target: &str,
    ) -> (CollectionConfig, Vec<KeyHeader>) {
        let (mut config, mut keys, state) = (header.config().clone(), header.keys(), self.control.state());
        if let Some(present) = state.collection(target) {
            keep_replicas(
                &state,
                present,
                &mut config,
                keys.iter_mut().map(|one| (&one.key, &mut one.replication_factor)),
            );
        }
        let factors = keys.iter().filter_map(|one| one.replication_factor);
        self.engine.warn_of_too_few_nodes(factors.fold(config.replication_factor, u32::max));
        (config, keys)
    }

    /// Warns if the points of a shard's snapshot get other lifetimes in `target`, whose settings stay as they are.
    pub(super) fn warn_of_other_expiry(&self, saved: &CollectionConfig, target: &CollectionConfig) {
        // `since` matters only for a TTL.
        let rules = |of: &CollectionConfig| {
            of.expiry.clone().map(|rules| if rules.has_ttl() { rules } else { Expiry { since: Timestamp(0), ..rules } })
        };
        if rules(saved) != rules(target) {
            let text = "the recovered points may expire at other times, because the `expiry_config` of the collection \
                        differs from that of the snapshot, or its TTL was set at another time";
            self.engine.warn(text.to_owned());
        }
    }

    /// Returns a warning that names the settings of `target` that change if `temporary` replaces it.
    fn changed_settings(&self, temporary: &str, target: &str) -> Option<String> {
        let state = self.control.state();
        let (new, old) = (by_name(&state.collection(temporary)?.config), by_name(&state.collection(target)?.config));
        let changed: BTreeSet<&String> =
            old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).collect();
        let names: Vec<String> = changed.into_iter().map(|name| format!("`{name}`")).collect();
        (!names.is_empty())
            .then(|| format!("the recovery has changed these settings of {target}: {}", names.join(", ")))
    }
}

/// Returns the state just before the log entry `end`, from an earlier state and its index. It blocks.
fn replay(control: &ControlPlane, (state, index): (Arc<MetaState>, u64), end: u64) -> Result<MetaState, Error> {
    let mut state = Arc::unwrap_or_clone(state);
    for index in index + 1..end {
        let record = control.meta_entries(index, 1)?.pop().filter(|record| record.index == index);
        let record = record.ok_or_else(|| failed(io::Error::other("the log of recent changes has been purged")))?;
        if let Some(command) = ArchivedEntry::decode(record).map_err(failed)?.command {
            // A refused command has changed nothing.
            let _ = state.apply_encoded(index, &command)?;
        }
    }
    Ok(state)
}

fn factors(config: &CollectionConfig) -> Factors {
    [config.replication_factor, config.write_consistency_factor]
}

/// Returns the factors of a collection with the settings `saved` that replaces the collection `name` of this state.
fn kept_factors(state: &MetaState, name: &str, saved: &CollectionConfig) -> Factors {
    let mut config = saved.clone();
    if let Some(present) = state.collection(name) {
        keep_replicas(state, present, &mut config, std::iter::empty());
    }
    factors(&config)
}

/// Raises the replication factors of `config` and of its shard keys to those of the collection `present`, whose shards they replace.
pub(crate) fn keep_replicas<'a>(
    state: &MetaState,
    present: &Collection,
    config: &mut CollectionConfig,
    keys: impl Iterator<Item = (&'a ShardKey, &'a mut Option<u32>)>,
) {
    let (saved, current) = (config.replication_factor, present.config.replication_factor);
    config.replication_factor = saved.max(current);
    config.write_consistency_factor = config.write_consistency_factor.max(present.config.write_consistency_factor);
    for (key, factor) in keys.filter(|(key, _)| state.has_shard_key(present, key)) {
        let cold = state.cold_part(present, &Some(key.clone())).and_then(|part| part.replication_factor);
        let now = cold.or(present.key_factors.get(key).copied()).unwrap_or(current);
        *factor = Some(factor.unwrap_or(saved).max(now)).filter(|own| *own != config.replication_factor);
    }
}

/// Returns the settings that clients can see.
fn by_name(config: &CollectionConfig) -> Map<String, Value> {
    let mut config = config.clone();
    config.dropped_vectors.clear();
    config.remove_lineage();
    config.set_corrected_ttl_start(Some([Timestamp(0); 2]));
    if let Some(expiry) = &mut config.expiry {
        expiry.since = Timestamp(0);
    }
    let Ok(Value::Object(mut settings)) = serde_json::to_value(config) else { return Map::new() };
    let indexes = settings.remove("field_indexes").unwrap_or_default();
    settings.insert("payload_schema".to_owned(), indexes);
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrected_ttl_start_is_not_a_changed_setting() {
        let mut config = CollectionConfig::new(Default::default());
        let before = by_name(&config);
        config.set_corrected_ttl_start(Some([Timestamp(2), Timestamp(1)]));
        assert_eq!(by_name(&config), before);
    }
}
