//! Reserves the memory that new settings will take in the shards of a node.
//!
//! Each shard builds its own copy of them, when the change is already in the log and can no longer be refused. The sizes here were measured.

use quiver_cluster::{MetaCommand, NodeState, ReshardingCommand};
use quiver_meter::Account;
use quiver_model::collection::{Expiry, ShardKey};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema};
use quiver_model::payload::Segment;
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

impl Engine {
    /// Fails if this node lacks the memory for its share of the shards that `command` creates or changes. The memory stays reserved until
    /// the result is dropped.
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
        Ok(account)
    }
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
