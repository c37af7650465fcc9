//! The released API of the shard.

pub use quiver_shard::{
    Among, BUCKETS_MAX, ConditionPlan, CopyCommand, DecidedBy, ENTRY_POINTS_MAX, Entry, Fence, FieldSettings,
    FilterPlan, Found, FoundBy, Full, Guard, Hit, Inspected, Interval, Moment, NO_VERSION, Nearest, OnlyIf, Outcome,
    PART_POINTS_MAX, PointDigest, PointsView, Rank, ReadCache, ReadError, ReadPlan, RecallHistory, RecallMinute,
    Refused, Replica, Scoring, Shard, ShardMemory, ShardSettings, ShardStatus, ShardSummary, Spellings, TextIndexes,
    TextSearch, TextStats, ValueStats, VectorCounts, VectorSettings, WriteTime, added_points, as_float, changed_points,
    command_has_text_ids, decode_plain_upsert, encode_command, encode_command_with_texts, encode_copy_command,
    encode_dropped, explained, guarded, has_text_ids, has_wide_bounds, hit_order, is_copy, rerouted, similarity,
    upserted_points,
};
#[cfg(any(test, feature = "testing"))]
pub use quiver_shard::{decode_command, fuzzing, lower_capacity};

use quiver_model::{Point, PointId, ShardId};

/// Points copied from another shard.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum CopyBatch {
    /// All points of the source with IDs above `after` and not above `upto`. Others in this span are deleted.
    Span {
        /// `None` stands for the beginning.
        after: Option<PointId>,
        /// `None` stands for the end.
        upto: Option<PointId>,
        /// They are in the order of their IDs.
        points: Vec<Point>,
    },
    /// Points to store, and IDs to delete.
    Changes(Vec<Point>, Vec<PointId>),
    /// The source has been copied completely.
    Seal,
}

/// Encodes points that the copier with this token has read from `source`.
pub fn encode_copy_batch(source: ShardId, token: u64, copy_batch: &CopyBatch) -> Vec<u8> {
    let stored = |points: Vec<Point>| points.into_iter().map(Into::into).collect();
    let current = match copy_batch.clone() {
        CopyBatch::Span { after, upto, points } => {
            quiver_shard::CopyBatch::Span { after, upto, points: stored(points) }
        }
        CopyBatch::Changes(points, gone) => quiver_shard::CopyBatch::Changes(stored(points), gone),
        CopyBatch::Seal => quiver_shard::CopyBatch::Seal,
    };
    quiver_shard::encode_copy_batch(source, token, &current)
}
