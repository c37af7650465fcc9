//! The cluster's metadata: collections, aliases, shards, nodes and replicas, and which shard a point id belongs to.
//!
//! Invariants:
//! - The `meta` group's log orders concurrent changes, such as two creates of the same name. Every check that depends
//!   on that order is made in [`MetaState::apply`], which is pure.
//! - Shard ids are never reused, so the data of a deleted collection cannot be mistaken for that of a new one.
//! - Readers of the state never wait for a writer.
//! - The desired placement of replicas is part of the state ([`Layout`]). Planning ([`Planner`]) is pure, and a plan
//!   made from an outdated state is refused.
//!
//! Not here: opening and removing the shards that the state lists (`control`).

mod cold;
mod collection;
mod collections;
mod command;
pub mod format1;
mod layout;
mod meta;
mod placement;
mod reconcile;
mod resharding;
mod routing;
mod state;
mod ttl_start;

pub use cold::{
    ArchiveDirectory, ColdCommand, ColdPart, ColdParts, ColdShard, ColdTotals, Counts, Image, ImageName, Offload,
    Origin, PartKey, Woken, fork_misfit,
};
pub use collection::{Collection, ShardPlace};
pub use command::{ChangeError, MetaChange, MetaCommand, MetaOutcome};
pub use layout::{ClusterNode, Layout, LayoutCommand};
pub use meta::{Meta, outcome_from_reply};
pub use placement::{Move, NodeId, NodeState, Placement, Planner, Site};
pub use reconcile::{GroupView, Step, next_step};
pub use resharding::{CopyTarget, Resharding, ReshardingCommand};
pub use routing::{shard_of, shard_of_slot};
pub use state::{ARCHIVE_DATA_FORMAT, COLD_DATA_FORMAT, DATA_FORMAT, MetaState};
pub use ttl_start::{expiry_rules, ttl_correction};

use quiver_model::ShardId;

/// The group whose state machine is [`Meta`].
pub const META_GROUP: ShardId = ShardId(0);
