//! One shard: the deterministic state machine over `storage` and `index`.
//!
//! Invariants:
//! - Same log, same points: [`Shard::apply`] reads no clock, no environment and no randomness, and its result depends
//!   on the stored points and the command alone, never on the index.
//! - Memory (`ids`, slots, indexes) mirrors `store`; it is updated after the batch is written.
//! - One writer: `writer` is held by apply, reconfigure and who moves points to other slots. Apply lets others have it between the parts of a long
//!   command, and while it chooses the points of one; `applying` is held from its first entry to its last, and for a moment by
//!   who needs all points as of one log index. Readers lock `ids` and `columns` only for look-ups. `ids` and the field
//!   indexes change together, under the write lock of `fields`. The module `state` lists all locks in their order.
//! - Internally, vectors have their stored names (see `state::dropped`); reads use the names of clients.
//! - Every point has exactly one live slot, shared by all its vectors.
//!
//! `shard` lists all public methods of a [`Shard`]. They forward to these parts, each of which knows only those before it:
//!
//! - `state` has the points and indexes that the other parts share.
//! - `read` runs searches and all other reads.
//! - `apply` applies log entries and settings. The entries are defined in `command`, `guard` and `resharding`.
//! - `maintenance` opens a shard, builds, compacts and saves its indexes, and exports and checks its points.
//!
//! A [`Replica`] holds the current shard, and can replace it by the state of another node.
//!
//! What it deliberately does not do: know Raft, collections, routing or the wire, and normalise or check vectors
//! (the service has done both before the command was proposed).

mod apply;
mod change;
mod command;
mod error;
mod first_values;
mod guard;
mod lazy_payload;
mod maintenance;
mod point_decoding;
mod read;
mod replica;
mod resharding;
mod shard;
mod state;
mod state_entry;
mod state_machine;
mod stored_point;

pub use apply::{Entry, ShardSettings};
pub use command::{
    ENTRY_POINTS_MAX, Outcome, PART_POINTS_MAX, TextIndexes, added_points, changed_points, command_has_text_ids,
    decode_plain_upsert, decode_plain_vectors, decode_stored_upsert, encode_command, encode_command_with_texts,
    encode_copy_batch, encode_copy_command, encode_dropped, encode_stored_upsert, encode_translated, guarded,
    has_text_ids, is_copy, is_fence, rerouted, translate_for_log, translate_op_for_log, upserted_points,
};
pub use error::ReadError;
pub use first_values::FIRST_VALUE_BYTES;
pub use guard::{Guard, NO_VERSION, OnlyIf, WriteTime};
pub use maintenance::{
    ConversionGoal, GraphPart, Healed, ImageGraphs, ImageLoader, PointDigest, PointsView, ShardMemory, distrust_image,
};
pub use quiver_core::index::VectorSettings;
pub use quiver_payload::filter::has_wide_bounds;
pub use quiver_payload::index::TextStats;
pub use read::{
    Among, BUCKETS_MAX, ConditionPlan, DecidedBy, Estimate, Estimates, FilterPlan, Found, FoundBy, Hit, Inspected,
    Interval, Nearest, Needs, RandomSample, Rank, ReadCache, ReadPlan, RecallHistory, RecallMinute, Record, Scoring,
    Searched, ShardSummary, Spellings, TextSearch, ValueStats, VectorCounts, as_float, explained, hit_order,
    similarity,
};
pub use replica::Replica;
pub use resharding::{CopyBatch, CopyCommand, Fence, Refused};
pub use shard::Shard;
pub use state::automatic::AutomaticIndexLimits;
pub use state::capacity::Full;
pub use state::field_set::FieldSettings;
pub use state::{Moment, ShardStatus};
pub use stored_point::StoredPoint;
#[cfg(any(test, feature = "testing"))]
pub use {command::decode_command, read::fuzzing, state::capacity::testing::lower_capacity};

#[cfg(test)]
mod dropped_tests;
#[cfg(test)]
mod replica_tests;
#[cfg(test)]
mod resharding_tests;
#[cfg(test)]
mod tests;
