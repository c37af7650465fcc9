//! The released API of the shard.

pub use quiver_shard::{
    Among, BUCKETS_MAX, ConditionPlan, CopyBatch, CopyCommand, DecidedBy, ENTRY_POINTS_MAX, Entry, Fence,
    FieldSettings, FilterPlan, Found, FoundBy, Full, Guard, Hit, Inspected, Interval, Moment, NO_VERSION, Nearest,
    OnlyIf, Outcome, PART_POINTS_MAX, PointDigest, PointsView, Rank, ReadCache, ReadError, ReadPlan, RecallHistory,
    RecallMinute, Refused, Replica, Scoring, Shard, ShardMemory, ShardSettings, ShardStatus, ShardSummary, Spellings,
    TextIndexes, TextSearch, TextStats, ValueStats, VectorCounts, VectorSettings, WriteTime, added_points, as_float,
    changed_points, command_has_text_ids, decode_plain_upsert, encode_command, encode_command_with_texts,
    encode_copy_batch, encode_copy_command, encode_dropped, explained, guarded, has_text_ids, has_wide_bounds,
    hit_order, is_copy, rerouted, similarity, upserted_points,
};
#[cfg(any(test, feature = "testing"))]
pub use quiver_shard::{decode_command, fuzzing, lower_capacity};
