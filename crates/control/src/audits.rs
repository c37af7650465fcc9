//! Lets each shard search for its own points after it has changed, within a small share of one core.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use quiver_core::index::Audited;
use quiver_model::ShardId;

use crate::shards::{RunningShard, ShardTable};

/// The time for audits in each second.
const TIME: Duration = Duration::from_millis(5);
/// The time for the extra steps of shards whose searches have missed points.
const EXTRA_TIME: Duration = Duration::from_millis(200);
/// A miss earns a shard so many extra steps. They lead to more of them if about one point in 2,000 is missed.
const EXTRA_STEPS_PER_MISS: usize = 128;
const EXTRA_STEPS_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct Audits {
    /// The [work generation](RunningShard::work_generation) of each shard when its audit ended.
    ended: BTreeMap<ShardId, u64>,
    extra_steps: BTreeMap<ShardId, usize>,
    /// The shard that had the last step.
    last: Option<ShardId>,
    has_missed: bool,
}

impl Audits {
    /// Goes on with the audits. It is called once per second, and returns whether there is index work.
    pub(crate) fn tick(&mut self, table: &ShardTable) -> bool {
        self.ended.retain(|id, _| table.running.contains_key(id));
        self.extra_steps.retain(|id, count| *count > 0 && table.running.contains_key(id));
        let is_due = |shard: &&RunningShard| self.ended.get(&shard.id) != Some(&shard.work_generation());
        let mut due: Vec<&RunningShard> = table.running.values().map(|shard| &**shard).filter(is_due).collect();
        due.sort_by_key(|shard| (Some(shard.id) <= self.last, shard.id));

        let (end, mut turns) = (Instant::now() + TIME, VecDeque::from(due.clone()));
        while let Some(shard) = turns.pop_front().filter(|_| Instant::now() < end) {
            self.last = Some(shard.id);
            turns.extend(self.step(shard).then_some(shard));
        }
        let (end, mut turns) = (Instant::now() + EXTRA_TIME, VecDeque::from(due));
        while let Some(shard) = turns.pop_front().filter(|_| Instant::now() < end) {
            if let Some(count) = self.extra_steps.get_mut(&shard.id).filter(|count| **count > 0) {
                *count -= 1;
                turns.extend(self.step(shard).then_some(shard));
            }
        }
        std::mem::take(&mut self.has_missed)
    }

    /// Returns whether the audit of the shard goes on after this step.
    fn step(&mut self, shard: &RunningShard) -> bool {
        let generation = shard.work_generation();
        match shard.shard().audit() {
            Audited::All => {
                self.ended.insert(shard.id, generation);
                self.extra_steps.remove(&shard.id);
                return false;
            }
            Audited::Some => {}
            Audited::Missed => {
                let count = self.extra_steps.entry(shard.id).or_default();
                *count = (*count + EXTRA_STEPS_PER_MISS).min(EXTRA_STEPS_MAX);
                self.has_missed = true;
                shard.signal_index_work();
            }
        }
        true
    }
}
