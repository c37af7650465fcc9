//! Chooses where the reads of a batch run.

use std::sync::Arc;

use super::traits::{FanOutRead, Step};
use crate::pool::SearchPool;
use crate::route::CollectionRoute;

/// Quick parts of up to this many shards are computed one after the other.
pub(super) const QUICK_PARTS_MAX: usize = 4;

/// Where the reads of a batch run.
pub(super) enum Schedule {
    /// The only read is a short search, and begins on the thread of its request.
    Inline,
    /// All shards are local, and each read is one job on the search pool.
    JobPerRead,
    /// Each shard computes its parts separately, on the search pool or on another node.
    ScatterGather,
}

impl Schedule {
    pub(super) fn choose<R: FanOutRead>(reads: &[Arc<R>], route: &CollectionRoute, pool: &SearchPool) -> Schedule {
        let shard_count = route.shards.len();
        if route.local().count() != shard_count {
            return Schedule::ScatterGather;
        }
        if let [read] = reads
            && shard_count <= QUICK_PARTS_MAX
            && route.local().all(|running| read.is_quick_step(Step::Read(&running.shard())))
        {
            // A search that may need the pool later must not do its work only to be rejected by it.
            let can_finish = read.is_quick_step(Step::Finish { shard_count }) || !pool.is_busy();
            return if can_finish { Schedule::Inline } else { Schedule::JobPerRead };
        }
        if shard_count == 1 { Schedule::JobPerRead } else { Schedule::ScatterGather }
    }
}
