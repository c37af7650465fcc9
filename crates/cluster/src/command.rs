//! The commands that change the `meta` group's state, and their results.

use std::collections::BTreeSet;

use quiver_model::collection::{
    AliasAction, CollectionConfig, CollectionConfigDiff, CollectionName, HnswConfigDiff, NAME_SEPARATOR, NewVector,
    ShardKey, StrictModeConfig, VectorConflict,
};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::FieldIndexSchema;
use quiver_model::{Path, ShardId, VectorName};
use serde::{Deserialize, Serialize};

use crate::layout::LayoutCommand;
use crate::placement::NodeId;
use crate::resharding::ReshardingCommand;

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum MetaCommand {
    CreateCollection {
        name: CollectionName,
        #[serde(with = "crate::format1::in_postcard")]
        config: CollectionConfig,
        created_at: Timestamp,
    },
    /// `name` may be an alias.
    UpdateCollection {
        name: String,
        #[serde(with = "crate::format1::in_postcard")]
        diff: CollectionConfigDiff,
    },
    /// `name` must not be an alias, so that a collection is not deleted by mistake. With `created_index`, only deletes
    /// the collection that was created by that entry.
    DeleteCollection { name: String, created_index: Option<u64> },
    /// Renames collection `from` to `to`, and atomically deletes a collection of that name. Its aliases then point to
    /// the new one.
    ReplaceCollection { from: String, to: String },
    /// Applied in order, all or none.
    UpdateAliases { actions: Vec<AliasAction> },
    /// Replaces an existing index of the field. `name` may be an alias, here and below.
    CreateFieldIndex {
        name: String,
        path: Path,
        #[serde(with = "crate::format1::in_postcard")]
        schema: FieldIndexSchema,
    },
    /// Does nothing if the field has no index.
    DeleteFieldIndex { name: String, path: Path },
    /// `collection` may be an alias.
    CreateShardKey {
        collection: String,
        key: ShardKey,
        /// `None`: the collection's `shard_number`. At least 1.
        shard_count: Option<u32>,
        /// `None`: the collection's. At least 1.
        replication_factor: Option<u32>,
        /// The initial nodes of its shards; empty: any.
        placement: Vec<NodeId>,
    },
    /// Also deletes the points of its shards. `collection` may be an alias.
    DeleteShardKey { collection: String, key: ShardKey },
    /// `collection` may be an alias.
    CreateVector {
        collection: String,
        name: VectorName,
        #[serde(with = "crate::format1::in_postcard")]
        vector: NewVector,
    },
    /// Does nothing if there is no such vector. `collection` may be an alias.
    DropVector { collection: String, name: VectorName },
    /// Replaces shard `shard` of collection `to` by the corresponding shard of collection `from`, and deletes `from`.
    /// `created_index` identifies the collection `to`.
    ReplaceShard { from: String, to: String, created_index: u64, shard: ShardId },
    /// Changes the nodes or the placement of replicas.
    Layout(LayoutCommand),
    /// Changes a collection's number of shards.
    Reshard(ReshardingCommand),
    /// As `ReplaceCollection`, but refused if there is a collection of the new name.
    RenameCollection {
        from: String,
        #[serde(serialize_with = "crate::format1::in_json_only")]
        to: String,
    },
    /// Allows what needs data format 2. There is no way back.
    RaiseDataFormat,
    /// Begins to copy `from`, which may be an alias, to a new collection; in place, if `to` leads to the same one. Field indexes are
    /// those of the source.
    CopyCollection {
        from: String,
        to: CollectionName,
        #[serde(serialize_with = "crate::format1::in_json_only")]
        config: CollectionConfig,
        created_at: Timestamp,
    },
    /// Allows what needs data format 2 or 3. There is no way back.
    RaiseDataFormatTo3,
}

impl MetaCommand {
    /// The data format that it needs, if that is not the first, and what needs it.
    pub fn needed_data_format(&self) -> Option<(u8, &'static str)> {
        let strict_mode = match self {
            MetaCommand::CreateCollection { config, .. } | MetaCommand::CopyCollection { config, .. } => {
                &config.strict_mode
            }
            MetaCommand::UpdateCollection { diff, .. } => &diff.strict_mode,
            _ => &None,
        };
        match strict_mode.as_ref().is_some_and(StrictModeConfig::needs_data_format_3) {
            true => Some((3, "`require_tenant_filter`")),
            false => self.needs_data_format_2().map(|what| (2, what)),
        }
    }

    /// Removes the settings that versions without data format 3 would drop, except for restrictions. Returns the names of those
    /// that it had.
    pub fn remove_tuning_of_data_format_3(&mut self) -> BTreeSet<&'static str> {
        let (graphs, optimizers, strict_mode): (Vec<&mut HnswConfigDiff>, _, _) = match self {
            MetaCommand::CreateCollection { config, .. } | MetaCommand::CopyCollection { config, .. } => {
                let of_vectors = config.vectors.by_name.values_mut().filter_map(|params| params.hnsw.as_mut());
                (of_vectors.chain([&mut config.hnsw]).collect(), &mut config.optimizers, &mut config.strict_mode)
            }
            MetaCommand::UpdateCollection { diff, .. } => {
                let of_vectors = diff.vectors.values_mut().map(|change| &mut change.hnsw);
                (of_vectors.chain([&mut diff.hnsw]).collect(), &mut diff.optimizers, &mut diff.strict_mode)
            }
            _ => return BTreeSet::new(),
        };
        let mut removed = BTreeSet::new();
        for hnsw in graphs {
            removed.extend(hnsw.indexing_algorithm.take().map(|_| "indexing_algorithm"));
            removed.extend(hnsw.indexing_effort.take().map(|_| "indexing_effort"));
        }
        removed.extend(optimizers.prevent_unoptimized.take().map(|_| "prevent_unoptimized"));
        if let Some(strict) = strict_mode {
            removed.extend(strict.max_resident_memory_percent.take().map(|_| "max_resident_memory_percent"));
            removed.extend(strict.require_tenant_filter.take_if(|is_on| !*is_on).map(|_| "require_tenant_filter"));
        }
        removed
    }

    /// What it brings into use that needs data format 2, if anything.
    pub fn needs_data_format_2(&self) -> Option<&'static str> {
        match self {
            MetaCommand::CreateCollection { config: CollectionConfig { expiry: Some(_), .. }, .. }
            | MetaCommand::UpdateCollection { diff: CollectionConfigDiff { expiry: Some(_), .. }, .. } => {
                Some("expiry")
            }
            MetaCommand::CopyCollection { .. } => Some("copies of collections"),
            MetaCommand::UpdateAliases { actions } => actions.iter().find_map(|action| match action {
                AliasAction::Create { collection, .. } if collection.contains(NAME_SEPARATOR) => {
                    Some("aliases of several collections")
                }
                AliasAction::RenameCollection { .. } => Some("renaming"),
                _ => None,
            }),
            _ => None,
        }
    }
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants name themselves")]
pub enum MetaChange {
    Created,
    Updated,
    /// `false`: there was no such collection.
    Deleted(bool),
    Replaced,
    AliasesUpdated,
    ShardKeyCreated,
    ShardKeyDeleted,
    LayoutChanged,
    ReshardingChanged,
    /// With this id.
    ReshardingStarted(u64),
    /// With this number.
    ReshardingClaimed(u64),
}

/// Why a command was refused. It changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum ChangeError {
    #[error("collection {name} already exists")]
    CollectionExists { name: String },
    /// The name of a new collection is an alias.
    #[error("{name} is the name of an alias")]
    NameTaken { name: String },
    #[error("collection {name} not found")]
    CollectionNotFound { name: String },
    #[error("alias {alias} not found")]
    AliasNotFound { alias: String },
    #[error("unknown vector name {name}")]
    VectorNameUnknown { name: VectorName },
    #[error("shard key {key} already exists")]
    ShardKeyExists { key: ShardKey },
    #[error("shard key {key} not found")]
    ShardKeyNotFound { key: ShardKey },
    /// The collection has no custom sharding, so there are no shard keys to create or delete.
    #[error("shard key {key} needs a collection with custom sharding")]
    NoShardKeys { key: ShardKey, is_delete: bool },
    /// There is already a vector with this name.
    #[error("vector {name} already exists with another configuration")]
    VectorExists { name: VectorName, clash: VectorConflict },
    /// The unnamed vector cannot be dropped from a collection that was created with a single one.
    #[error("the only dense vector of a collection cannot be deleted")]
    VectorIsOnlyOne,
    /// The collection has changed since the operation began.
    #[error("collection {name} was changed concurrently; try again")]
    CollectionChanged { name: String },
    #[error("node {id} is not part of the cluster")]
    NodeUnknown { id: NodeId },
    /// The node was removed from the cluster, which is final.
    #[error("node {id} was removed from the cluster; start it with an empty volume")]
    NodeRemoved { id: NodeId },
    #[error("node {id} still holds a replica of shard {shard}")]
    NodeHoldsShard { id: NodeId, shard: ShardId },
    /// The node's state has changed since the command was planned.
    #[error("the state of node {id} was changed concurrently; try again")]
    NodeChanged { id: NodeId },
    /// The shard's placement has changed since the command was planned.
    #[error("the replicas of shard {shard} were moved concurrently; try again")]
    PlanOutdated { shard: ShardId },
    /// Only one resharding per collection at a time.
    #[error("collection {name} is being resharded")]
    ReshardingUnderWay { name: String },
    /// With custom sharding, a shard key is required; without, none is allowed.
    #[error("resharding requires a shard key with custom sharding, and does not accept one otherwise")]
    ReshardingKey { is_custom: bool },
    /// There are already as many shards as requested.
    #[error("there are {count} shards already")]
    ShardCountUnchanged { count: u32 },
    /// The resharding has ended, or is in another round.
    #[error("resharding {id} has ended, or is in another round")]
    ReshardingChanged { id: u64 },
    /// The points of the source do not fit the settings of the copy.
    #[error("{why}")]
    CopyMisfit { why: String },
    /// The change would not reach the copy.
    #[error("collection {name} is being copied")]
    CopyUnderWay { name: String },
    /// An alias for more collections than it may have.
    #[error("too many collections")]
    TooManyCollections,
}

/// The result of a command, as in the group's reply.
pub type MetaOutcome = Result<MetaChange, ChangeError>;
