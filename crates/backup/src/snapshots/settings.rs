//! The settings of a collection that a recovery replaces. No shard loses replicas, and the client is told about all other changes.

use std::collections::BTreeSet;

use quiver_cluster::{Collection, MetaState};
use quiver_model::collection::{CollectionConfig, Expiry, ShardKey};
use quiver_model::datetime::Timestamp;
use serde_json::{Map, Value};

use super::format::{CollectionHeader, KeyHeader};
use crate::Snapshots;

impl Snapshots {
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
    pub(super) fn changed_settings(&self, temporary: &str, target: &str) -> Option<String> {
        let state = self.control.state();
        let (new, old) = (by_name(&state.collection(temporary)?.config), by_name(&state.collection(target)?.config));
        let changed: BTreeSet<&String> =
            old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).collect();
        let names: Vec<String> = changed.into_iter().map(|name| format!("`{name}`")).collect();
        (!names.is_empty())
            .then(|| format!("the recovery has changed these settings of {target}: {}", names.join(", ")))
    }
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
