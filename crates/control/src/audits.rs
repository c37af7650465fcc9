//! Lets each shard search for its own points after it has changed, within a small share of one core.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quiver_core::index::Audited;
use quiver_model::ShardId;

use crate::shards::ShardTable;

/// The time for audits in each second.
const TIME: Duration = Duration::from_millis(5);
/// The same while they find points that searches miss.
const URGENT_TIME: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(crate) struct Audits {
    /// The [work generation](crate::shards::RunningShard::work_generation) of each shard when its audit ended.
    ended: BTreeMap<ShardId, u64>,
    /// The next tick begins after this shard.
    last: Option<ShardId>,
}

impl Audits {
    /// Goes on with the audits of the shards in turn. It is called once per second, and returns whether there is index work.
    pub(crate) fn tick(&mut self, table: &ShardTable) -> bool {
        let (start, mut has_missed) = (Instant::now(), false);
        self.ended.retain(|id, _| table.running.contains_key(id));
        let mut due: Vec<_> = table
            .running
            .values()
            .filter(|shard| self.ended.get(&shard.id) != Some(&shard.work_generation()))
            .collect();
        due.sort_by_key(|shard| (Some(shard.id) <= self.last, shard.id));
        for shard in due {
            let generation = shard.work_generation();
            self.last = Some(shard.id);
            loop {
                match shard.shard().audit() {
                    Audited::All => break,
                    Audited::Some => {}
                    Audited::Missed => {
                        has_missed = true;
                        shard.signal_index_work();
                    }
                }
                if start.elapsed() >= if has_missed { URGENT_TIME } else { TIME } {
                    return has_missed;
                }
            }
            self.ended.insert(shard.id, generation);
        }
        has_missed
    }
}
