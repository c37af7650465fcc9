//! Limits the memory that settings and aliases take in the `meta` state, and reserves what new settings will take in the shards of a node.
//!
//! Each shard builds its own copy of them, when the change is already in the log and can no longer be refused. The sizes here were measured.

use quiver_cluster::{Collection, MetaCommand, MetaState, NodeState, ReshardingCommand};
use quiver_meter::Account;
use quiver_model::collection::{AliasAction, Expiry, ShardKey};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema};
use quiver_model::payload::{Segment, parsed_bytes};
use quiver_model::{CollectionConfig, Path};

use crate::error_conversions::from_write;
use crate::{Engine, Error};

const DENSE_VECTOR_BYTES: usize = 14 << 10;
const SPARSE_VECTOR_BYTES: usize = 4 << 10;
const STOPWORD_BYTES: usize = 340;
const PATH_STEP_BYTES: usize = 250;
/// A shard holds this many copies of a name.
const NAME_COPIES: usize = 5;
/// Ordinary settings take less than this in a shard. They are not counted.
const ORDINARY_BYTES_MAX: usize = 128 << 10;

/// Settings and aliases may take one part in this many of a node's memory, because a change of the state needs several copies of them.
const STATE_ONE_IN: u64 = 16;
/// An alias takes this much beside the names, for each of its collections. That includes its place in a listing.
const ALIAS_BYTES: usize = 64;
/// The settings of a collection count only as far as they exceed this, and a shard key only if it is longer than this.
const ORDINARY_CONFIG_BYTES: usize = 64 << 10;
const ORDINARY_KEY_BYTES: usize = 256;

impl Engine {
    /// Fails if `command` would let the settings and aliases of all collections grow beyond their limit.
    fn check_state_size(&self, state: &MetaState, command: &MetaCommand) -> Result<(), Error> {
        let changed = match command {
            MetaCommand::CreateCollection { name, .. } => Some(name.as_str()),
            MetaCommand::CreateShardKey { key, .. } if long_key_bytes(key) == 0 => return Ok(()),
            MetaCommand::UpdateCollection { name, .. }
            | MetaCommand::CreateFieldIndex { name, .. }
            | MetaCommand::CreateShardKey { collection: name, .. }
            | MetaCommand::CreateVector { collection: name, .. }
            | MetaCommand::CopyCollection { from: name, .. } => Some(name.as_str()),
            MetaCommand::UpdateAliases { actions } => {
                // A new name of a collection is copied into all of its aliases, and the state is copied twice.
                let grown = longest_new_name(actions) * (state.aliases().count() + actions.len());
                quiver_meter::check_room_for((grown + 2 * alias_bytes(state)) as u64).map_err(from_write)?;
                None
            }
            _ => return Ok(()),
        };
        quiver_meter::check_room_for_copy().map_err(from_write)?;
        let mut after = state.clone();
        // A command that fails changes nothing, and its caller gets that error from the log.
        let _ = after.apply(self.control.meta_index() + 1, command.clone());
        let of_changed = |state: &MetaState| match changed {
            Some(name) => state.collection(name).map_or(0, |one| collection_bytes(state, one)),
            None => alias_bytes(state),
        };
        let all = || alias_bytes(&after) + after.collections().map(|one| collection_bytes(&after, one)).sum::<usize>();
        let bytes_max = self.memory().part(STATE_ONE_IN, usize::MAX);
        if of_changed(&after) > of_changed(state) && all() > bytes_max {
            return Err(Error::SettingsTooLarge { bytes_max });
        }
        Ok(())
    }

    /// Fails if this node lacks the memory for the new state, or for its share of the shards that `command` creates or changes. The latter
    /// stays reserved until the result is dropped.
    pub fn reserve_for_settings(&self, command: &MetaCommand) -> Result<Account, Error> {
        let state = self.control.state();
        let of_all_shards = |name: &str, bytes: usize| {
            state.collection(name).map(|one| (bytes, one.shards.len() as u32, one.config.replication_factor))
        };
        let added = match command {
            MetaCommand::CreateCollection { config, .. } | MetaCommand::CopyCollection { config, .. } => {
                Some((config_bytes(config), config.shard_number, config.replication_factor))
            }
            MetaCommand::UpdateCollection { name, diff } => of_all_shards(name, expiry_bytes(diff.expiry.as_ref())),
            MetaCommand::CreateFieldIndex { name, path, schema } => {
                let known = state.collection(name).and_then(|one| one.config.field_indexes.get(path));
                of_all_shards(name, if known == Some(schema) { 0 } else { field_bytes(path, schema) })
            }
            MetaCommand::CreateShardKey { collection, key, shard_count, replication_factor, .. } => {
                state.collection(collection).map(|one| {
                    let key_bytes = if let ShardKey::Keyword(text) = key { 2 * text.len() } else { 0 };
                    let factor = replication_factor.unwrap_or(one.config.replication_factor);
                    (config_bytes(&one.config) + key_bytes, shard_count.unwrap_or(one.config.shard_number), factor)
                })
            }
            MetaCommand::Reshard(ReshardingCommand::Start { collection, shard_count, .. }) => state
                .collection(collection)
                .map(|one| (config_bytes(&one.config), *shard_count, one.config.replication_factor)),
            _ => None,
        };
        let account = self.memory().budget().open();
        if let Some((bytes, shard_count, factor)) = added.filter(|(bytes, ..)| *bytes > ORDINARY_BYTES_MAX) {
            let nodes = state.layout().nodes().values().filter(|node| node.site.state != NodeState::Lost);
            let node_count = nodes.count().max(1) as u64;
            let own_count = (u64::from(shard_count) * u64::from(factor).min(node_count)).div_ceil(node_count);
            account.reserve(bytes as u64 * own_count.max(1)).map_err(from_write)?;
        }
        self.check_state_size(&state, command).map(|()| account)
    }

    /// Fails if the request has no memory for a list of all aliases and its response.
    pub fn check_room_for_aliases(&self) -> Result<(), Error> {
        const COPIES: usize = 3;
        Ok(quiver_meter::expect((COPIES * alias_bytes(&self.control.state())) as u64, u64::MAX)?)
    }
}

fn alias_bytes(state: &MetaState) -> usize {
    state.aliases().map(|(alias, collection)| ALIAS_BYTES + alias.len() + collection.len()).sum()
}

/// Returns how many bytes these actions may add to a name in an alias.
fn longest_new_name(actions: &[AliasAction]) -> usize {
    let new_name =
        |action: &AliasAction| if let AliasAction::RenameCollection { to, .. } = action { to.len() } else { 0 };
    actions.iter().map(new_name).max().unwrap_or(0)
}

/// Returns what the unusually large parts of a collection take in the state.
fn collection_bytes(state: &MetaState, collection: &Collection) -> usize {
    let of_config = |config: &CollectionConfig| {
        let metadata = config.metadata.as_ref().map_or(0, |metadata| parsed_bytes(&metadata.to_json(), None));
        let all = serde_json::to_vec(config).map_or(0, |json| parsed_bytes(&json, None));
        all.saturating_sub(ORDINARY_CONFIG_BYTES).max(metadata)
    };
    let of_copy = collection.copy().map_or(0, |copy| of_config(&copy.collection.config));
    let cold = state.cold_parts(collection).into_iter().flat_map(|parts| parts.iter());
    let keys = cold.filter_map(|(key, _)| key.as_ref()).chain(collection.shard_keys.keys());
    of_config(&collection.config) + of_copy + keys.map(long_key_bytes).sum::<usize>()
}

fn long_key_bytes(key: &ShardKey) -> usize {
    if let ShardKey::Keyword(text) = key { text.len().saturating_sub(ORDINARY_KEY_BYTES) } else { 0 }
}

fn config_bytes(config: &CollectionConfig) -> usize {
    let dense = config.vectors.by_name.keys().map(|name| DENSE_VECTOR_BYTES + NAME_COPIES * name.len());
    let sparse = config.sparse_vectors.iter().flatten().map(|(name, _)| SPARSE_VECTOR_BYTES + NAME_COPIES * name.len());
    let fields = config.field_indexes.iter().map(|(path, schema)| field_bytes(path, schema));
    dense.chain(sparse).chain(fields).sum::<usize>() + expiry_bytes(config.expiry.as_ref())
}

fn field_bytes(path: &Path, schema: &FieldIndexSchema) -> usize {
    let stopwords = if let FieldIndexKind::Text(params) = &schema.kind { params.stopwords.as_ref() } else { None };
    let words = stopwords.into_iter().flat_map(|stopwords| &stopwords.custom);
    path_bytes(path) + words.map(|word| STOPWORD_BYTES + NAME_COPIES * word.len()).sum::<usize>()
}

fn expiry_bytes(expiry: Option<&Expiry>) -> usize {
    expiry.into_iter().flat_map(|expiry| [&expiry.expires_at_key, &expiry.ttl_key]).flatten().map(path_bytes).sum()
}

fn path_bytes(path: &Path) -> usize {
    let keys = path.rest.iter().map(|step| if let Segment::Key(key) = step { key.len() } else { 0 });
    PATH_STEP_BYTES * path.rest.len() + NAME_COPIES * (path.first.len() + keys.sum::<usize>())
}
