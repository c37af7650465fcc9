//! Keeps settings and aliases within a node's memory: in the `meta` state, and in the shards, each of which builds its own copy of them.
//!
//! A change cannot be refused once it is in the log. It is therefore first applied to a copy of the state, which shows what it adds,
//! whatever kind of change it is. The sizes here were measured.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use quiver_cluster::{ColdCommand, Collection, MetaCommand, MetaState, NodeState, ReshardingCommand};
use quiver_core::memory::{Memory, Pending, PendingBytes, Resident};
use quiver_meter::Account;
use quiver_model::collection::{AliasAction, CollectionName, Expiry, ShardKey};
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema};
use quiver_model::payload::{Segment, parsed_bytes};
use quiver_model::{CollectionConfig, Path};
use quiver_shard::FIRST_VALUE_BYTES;
use serde::Serialize;

use crate::{ControlPlane, Error};

/// These are the sizes in one shard.
const EMPTY_SHARD_BYTES: usize = 64 << 10;
const ORDINARY_SHARD_BYTES: usize = 512 << 10;
const DENSE_VECTOR_BYTES: usize = 14 << 10;
const SPARSE_VECTOR_BYTES: usize = 4 << 10;
const STOPWORD_BYTES: usize = 340;
const PATH_STEP_BYTES: usize = 250;
/// The shards of a node share this much per dimension, for each size of a vector.
const ROTATION_BYTES: usize = 16;
/// A shard holds this many copies of a name.
const NAME_COPIES: usize = 5;
/// A change that needs no more than this is not refused for the memory that others hold.
const SMALL_BYTES: usize = 1 << 20;

/// Settings and aliases may take one part in this many of a node's memory, because a change of the state needs several copies of them.
const STATE_ONE_IN: u64 = 16;
const STATE_COPIES: usize = 3;
/// An alias takes this much beside the names, for each of its collections. That includes its place in a listing.
const ALIAS_BYTES: usize = 64;
/// The settings of a collection count only as far as they exceed this, and a shard key only if it is longer than this.
const ORDINARY_CONFIG_BYTES: usize = 64 << 10;
const ORDINARY_KEY_BYTES: usize = 256;

/// Fails if one more replica does not fit beside those that are `opening`. The node then runs without it, instead of being killed at
/// every start. An ordinary one that the node has had before is always opened.
pub(crate) fn admit_replica(
    opening: &PendingBytes,
    memory: &Memory,
    config: &CollectionConfig,
    is_new: bool,
) -> Result<Pending, Error> {
    let pending = opening.add(shard_bytes(config, true));
    let used = match pending.bytes() > ORDINARY_SHARD_BYTES {
        // The last measurement may be too old for replicas of this size.
        true => Resident::now().map(|resident| resident.anonymous_bytes + opening.get() as u64),
        false => is_new.then(|| memory.used_bytes() + opening.get() as u64),
    };
    if used > Some(memory.replica_bytes_max()) {
        let why = "the node has no memory to open this shard; delete a collection, or raise the memory limit";
        return Err(Error::NoRoomToWake { why: why.to_owned() });
    }
    Ok(pending)
}

/// What is known about the size of the state. It is locked while a change is tried.
#[derive(Default)]
pub(crate) struct StateSize {
    /// What the changes that have been admitted, and are not applied yet, add.
    pending: PendingBytes,
    /// The [`settings_bytes`] of recent versions of collections, by their address. The weak reference keeps that from being reused.
    known: HashMap<usize, (Weak<Collection>, usize)>,
}

impl StateSize {
    /// Returns what the aliases, and the unusually large parts of all collections, take in a state.
    fn of(&mut self, state: &MetaState) -> usize {
        self.known.retain(|_, (version, _)| version.strong_count() > 0);
        let of_collection = |one: &Arc<Collection>| {
            let known = self.known.entry(Arc::as_ptr(one).addr());
            let cold = state.cold_parts(one).into_iter().flat_map(|parts| parts.iter());
            let keys = cold.filter_map(|(key, _)| key.as_ref()).chain(one.shard_keys.keys());
            known.or_insert_with(|| (Arc::downgrade(one), settings_bytes(one))).1
                + keys.map(long_key_bytes).sum::<usize>()
        };
        alias_bytes(state) + state.collections().map(of_collection).sum::<usize>()
    }
}

/// The memory of a change that has been admitted.
pub(crate) struct Admitted {
    _account: Account,
    _in_state: Pending,
    /// Whether it has to be kept until the shards have taken their part.
    pub(crate) is_large: bool,
}

/// What only the command tells about a change.
#[derive(Default)]
struct Hints<'a> {
    changes_aliases: bool,
    new_key: Option<&'a ShardKey>,
    /// The number of nodes that get its new shards, if not all do.
    node_count: Option<usize>,
    /// What the settings in the command take. Every node decodes them, even if the change then fails.
    command_bytes: usize,
    /// A wake belongs to a read or a write, and its shards may go to other nodes.
    is_wake: bool,
}

impl Hints<'_> {
    fn of(settings: &impl Serialize) -> Self {
        Hints { command_bytes: parsed_size(settings), ..Hints::default() }
    }
}

impl ControlPlane {
    /// Fails if this node lacks the memory for a change. It returns `None` for those that add no settings, or that must not fail.
    pub(crate) fn admit_change(&self, command: &MetaCommand) -> Result<Option<Admitted>, Error> {
        let hints = match command {
            MetaCommand::Reshard(ReshardingCommand::Start { .. }) => Hints::default(),
            MetaCommand::Layout(_)
            | MetaCommand::Reshard(_)
            | MetaCommand::DeleteCollection { .. }
            | MetaCommand::DeleteFieldIndex { .. }
            | MetaCommand::DeleteShardKey { .. }
            | MetaCommand::DropVector { .. } => return Ok(None),
            // These are the last steps of a recovery, whose work a refusal would waste.
            MetaCommand::UpdateCollection { name, .. } | MetaCommand::ReplaceCollection { from: name, .. }
                if CollectionName::is_restoring(name) =>
            {
                return Ok(None);
            }
            MetaCommand::CreateCollection { name, .. } if CollectionName::is_restoring(name.as_str()) => {
                Hints::default()
            }
            MetaCommand::CreateCollection { config, .. } | MetaCommand::CopyCollection { config, .. } => {
                Hints::of(config)
            }
            MetaCommand::UpdateCollection { diff, .. } => Hints::of(diff),
            MetaCommand::CreateFieldIndex { schema, .. } => Hints::of(schema),
            MetaCommand::CreateVector { vector, .. } => Hints::of(vector),
            MetaCommand::CreateShardKey { key, placement, .. } => Hints {
                new_key: Some(key),
                node_count: Some(placement.len()).filter(|count| *count > 0),
                ..Hints::default()
            },
            MetaCommand::UpdateAliases { actions } => {
                // A new name of a collection is copied into all of its aliases, and the state is copied twice.
                let state = self.meta.state();
                let grown = longest_new_name(actions) * (state.aliases().count() + actions.len());
                quiver_meter::check_room_for((grown + 2 * alias_bytes(&state)) as u64)
                    .map_err(Error::NoRequestMemory)?;
                Hints { changes_aliases: true, ..Hints::default() }
            }
            _ => Hints::default(),
        };
        self.admit(&hints, &|state, index| _ = state.apply(index, command.clone())).map(Some)
    }

    /// Like [`ControlPlane::admit_change`].
    pub(crate) fn admit_cold_change(&self, command: &ColdCommand) -> Result<Option<Admitted>, Error> {
        let hints = match command {
            ColdCommand::CreateKey { key, .. } => Hints { new_key: Some(key), ..Hints::default() },
            ColdCommand::Wake { .. } => Hints { is_wake: true, ..Hints::default() },
            ColdCommand::Fork { config, .. } => Hints::of(config),
            ColdCommand::Restore { .. } | ColdCommand::RestoreKeys { .. } => Hints::default(),
            ColdCommand::BeginOffload { .. }
            | ColdCommand::FinishOffload { .. }
            | ColdCommand::AbortOffload { .. }
            | ColdCommand::Retire { .. }
            | ColdCommand::BeginDirectory(_)
            | ColdCommand::Refound { .. } => return Ok(None),
        };
        self.admit(&hints, &|state, index| _ = state.apply_cold(index, command.clone())).map(Some)
    }

    /// A command that fails changes nothing, and its caller gets that error from the log.
    fn admit(&self, hints: &Hints<'_>, apply: &dyn Fn(&mut MetaState, u64)) -> Result<Admitted, Error> {
        let bytes_max = self.memory.part(STATE_ONE_IN, usize::MAX);
        if hints.command_bytes > bytes_max {
            return Err(Error::SettingsTooLarge { bytes_max });
        }
        if !hints.is_wake {
            quiver_meter::check_room_for_copy().map_err(Error::NoRequestMemory)?;
        }
        let mut size = self.state_size.lock();
        // In this order, no other change is missed.
        let (pending, before) = (size.pending.get(), self.meta.state());
        let mut after = MetaState::clone(&before);
        apply(&mut after, self.meta_index() + 1);
        let (old, new) = after.changed_collections(&before);

        let in_state = |state: &MetaState, changed: &[&Collection]| {
            let aliases = if hints.changes_aliases { alias_bytes(state) } else { 0 };
            aliases + changed.iter().map(|one| settings_bytes(one)).sum::<usize>()
        };
        let changed_bytes = in_state(&after, &new) + hints.new_key.map_or(0, long_key_bytes);
        let added = changed_bytes.saturating_sub(in_state(&before, &old));
        // While a collection is being replaced, its settings exist twice.
        let is_twice = |one: &&Collection| {
            CollectionName::is_restoring(&one.name) || one.copy().is_some_and(|copy| copy.is_in_place)
        };
        if added > 0 && pending + size.of(&after) > bytes_max * if new.iter().any(is_twice) { 2 } else { 1 } {
            return Err(Error::SettingsTooLarge { bytes_max });
        }

        let nodes = before.layout().nodes().values().filter(|node| node.site.state != NodeState::Lost);
        let node_count = hints.node_count.unwrap_or_else(|| nodes.count()).max(1);
        let in_shards = |changed: &[&Collection]| {
            changed.iter().map(|one| replica_bytes(one, node_count, hints.is_wake)).sum::<usize>()
        };
        let own_share = in_shards(&new).saturating_sub(in_shards(&old)) / node_count;
        let is_full = own_share > 0 && self.memory.used_bytes() + own_share as u64 > self.memory.replica_bytes_max();
        // Requests that are under way keep the old version of a collection, so its copies count even if it does not grow.
        let (account, bytes) = (self.memory.budget().open(), own_share + STATE_COPIES * changed_bytes);
        match account.reserve(bytes as u64) {
            Err(refusal) if bytes > SMALL_BYTES => Err(Error::NoRequestMemory(refusal)),
            _ if is_full && !hints.is_wake => Err(Error::OutOfMemory),
            _ if is_full && node_count == 1 => Err(Error::NoRoomToWake {
                why: "the node has no memory for more active shards; offload some".to_owned(),
            }),
            _ => Ok(Admitted {
                _account: account,
                _in_state: size.pending.add(added),
                is_large: own_share > SMALL_BYTES,
            }),
        }
    }

    /// Fails if the request has no memory for a response with the `metadata` of a collection.
    pub fn check_room_for_metadata(&self, name: &str) -> Result<(), Error> {
        let bytes = self.meta.state().collection(name).map_or(0, |one| metadata_bytes(&one.config));
        quiver_meter::expect((STATE_COPIES * bytes) as u64, u64::MAX).map_err(Error::NoRequestMemory)
    }

    /// Fails if the request has no memory for a list of all aliases and its response.
    pub fn check_room_for_aliases(&self) -> Result<(), Error> {
        quiver_meter::expect((STATE_COPIES * alias_bytes(&self.meta.state())) as u64, u64::MAX)
            .map_err(Error::NoRequestMemory)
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

fn settings_bytes(collection: &Collection) -> usize {
    let config = &collection.config;
    let of_copy = collection.copy().map_or(0, |copy| settings_bytes(&copy.collection));
    parsed_size(config).saturating_sub(ORDINARY_CONFIG_BYTES).max(metadata_bytes(config)) + of_copy
}

fn metadata_bytes(config: &CollectionConfig) -> usize {
    config.metadata.as_ref().map_or(0, |metadata| parsed_bytes(&metadata.to_json(), None))
}

fn parsed_size(settings: &impl Serialize) -> usize {
    serde_json::to_vec(settings).map_or(0, |json| parsed_bytes(&json, None))
}

fn long_key_bytes(key: &ShardKey) -> usize {
    if let ShardKey::Keyword(text) = key { text.len().saturating_sub(ORDINARY_KEY_BYTES) } else { 0 }
}

/// Returns what all replicas of a collection take on this many nodes, as in [`shard_bytes`].
fn replica_bytes(collection: &Collection, node_count: usize, has_values: bool) -> usize {
    let (config, of_shard) = (&collection.config, shard_bytes(&collection.config, has_values));
    let of_part = |key: Option<&ShardKey>, shard_count: usize| {
        let factor = key.and_then(|key| collection.key_factors.get(key)).unwrap_or(&config.replication_factor);
        (of_shard + 2 * key.map_or(0, long_key_bytes)) * shard_count * node_count.min(*factor as usize)
    };
    let own = match collection.shard_keys.is_empty() {
        true => of_part(None, collection.shards.len()),
        false => collection.shard_keys.iter().map(|(key, shards)| of_part(Some(key), shards.len())).sum(),
    };
    let dimensions = BTreeSet::from_iter(config.vectors.by_name.values().map(|params| params.dim as usize));
    let rotations = node_count * ROTATION_BYTES * dimensions.into_iter().sum::<usize>();
    own + rotations
        + match (collection.copy(), &collection.resharding) {
            (Some(copy), _) => replica_bytes(&copy.collection, node_count, has_values),
            (None, Some(resharding)) => of_part(resharding.key.as_ref(), resharding.children.len()),
            (None, None) => 0,
        }
}

/// Returns what a shard takes with its first vectors. If it `has_values` without a write, as after a wake, those of its payload indexes
/// count too. Otherwise a write reserves them.
fn shard_bytes(config: &CollectionConfig, has_values: bool) -> usize {
    let vector_count = config.vectors.by_name.len() + config.sparse_vectors.iter().flatten().count();
    let field_count = if has_values { config.field_indexes.len() } else { 0 };
    EMPTY_SHARD_BYTES + config_bytes(config) + FIRST_VALUE_BYTES * (vector_count + field_count)
}

/// Returns what these settings take in one shard.
fn config_bytes(config: &CollectionConfig) -> usize {
    let dense = config.vectors.by_name.keys().map(|name| DENSE_VECTOR_BYTES + NAME_COPIES * name.len());
    let sparse = config.sparse_vectors.iter().flatten().map(|(name, _)| SPARSE_VECTOR_BYTES + NAME_COPIES * name.len());
    let fields = config.field_indexes.iter().map(|(path, schema)| field_bytes(path, schema));
    dense.chain(sparse).chain(fields).sum::<usize>() + expiry_bytes(config.expiry.as_ref())
}

fn field_bytes(path: &Path, schema: &FieldIndexSchema) -> usize {
    let stopwords = if let FieldIndexKind::Text(params) = &schema.kind { params.stopwords.as_ref() } else { None };
    let words = stopwords.into_iter().flat_map(|stopwords| stopwords.custom.iter().chain(&stopwords.languages));
    path_bytes(path) + words.map(|word| STOPWORD_BYTES + NAME_COPIES * word.len()).sum::<usize>()
}

fn expiry_bytes(expiry: Option<&Expiry>) -> usize {
    expiry.into_iter().flat_map(|expiry| [&expiry.expires_at_key, &expiry.ttl_key]).flatten().map(path_bytes).sum()
}

fn path_bytes(path: &Path) -> usize {
    let keys = path.rest.iter().map(|step| if let Segment::Key(key) = step { key.len() } else { 0 });
    PATH_STEP_BYTES * path.rest.len() + NAME_COPIES * (path.first.len() + keys.sum::<usize>())
}
