//! The safety net of the vector indexes: it looks for points that searches cannot reach, and lets index threads link them again.
//!
//! The indexes keep their invariants by themselves, so it should find only what an earlier release or a faulty device has left behind.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use metrics::counter;
use quiver_model::ShardId;

use crate::shards::{RunningShard, ShardTable};

/// After a check, none follows for so many times as long as it took. So checks use at most half a percent of one core.
const REST: u32 = 199;
/// A check that takes longer has probably waited for a lock or a disk.
const REST_MAX: Duration = Duration::from_secs(600);
/// A shard is checked when it has started, and then at these intervals, depending on whether it has changed.
const CHANGED_INTERVAL: Duration = Duration::from_secs(10);
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(3_600);
/// One tick begins no further check after this time.
const TICK_TIME_MAX: Duration = Duration::from_millis(5);

pub(crate) struct Healing {
    /// When each shard was last checked, and its [`RunningShard::work_generation`] then.
    checked: BTreeMap<ShardId, (Instant, u64)>,
    rests_until: Instant,
}

impl Healing {
    pub(crate) fn new() -> Healing {
        counter!("quiver_index_healed_points_total").increment(0);
        Healing { checked: BTreeMap::new(), rests_until: Instant::now() }
    }

    /// Checks the shards that have waited longest. It is called once per second, and returns whether there is index work.
    pub(crate) fn tick(&mut self, table: &ShardTable) -> bool {
        let (start, mut has_work) = (Instant::now(), false);
        if start < self.rests_until {
            return false;
        }
        self.checked.retain(|id, _| table.running.contains_key(id));
        let is_due = |shard: &RunningShard| {
            self.checked.get(&shard.id).is_none_or(|(time, generation)| {
                let has_changed = *generation != shard.work_generation();
                start - *time >= if has_changed { CHANGED_INTERVAL } else { UNCHANGED_INTERVAL }
            })
        };
        let mut due: Vec<_> = table.running.values().filter(|shard| is_due(shard)).collect();
        due.sort_by_key(|shard| self.checked.get(&shard.id));
        for shard in due.into_iter().take_while(|_| start.elapsed() < TICK_TIME_MAX) {
            self.checked.insert(shard.id, (start, shard.work_generation()));
            has_work |= heal(shard);
        }
        self.rests_until = Instant::now() + (start.elapsed() * REST).min(REST_MAX);
        has_work
    }
}

/// Returns whether there is index work.
fn heal(running: &RunningShard) -> bool {
    let healed = running.shard().heal();
    for (vector, points) in healed.counts {
        let (collection, shard) = running.names();
        counter!("quiver_index_healed_points_total").increment(points as u64);
        tracing::warn!(
            collection,
            shard,
            vector,
            points,
            "searches could not reach some points; they are being linked again"
        );
    }
    if healed.has_work {
        running.signal_index_work();
    }
    healed.has_work
}
