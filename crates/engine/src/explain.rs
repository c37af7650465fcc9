//! The plan of a call: what was asked of which shards, how they answered, and how long it took. For callers that ask
//! for it, and for the log of slow requests.
//!
//! It holds no vectors, no ids and no values of payloads.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_model::{ConditionShape, Filter, PointOp};
use quiver_shard::ReadPlan;
use serde::{Deserialize, Serialize};

/// Stages that are kept of a call. A batch may have thousands of queries.
pub(crate) const STAGES_MAX: usize = 128;

/// How a call was answered.
#[derive(Clone, Debug, Default)]
pub struct CallPlan {
    /// In the order in which they ended.
    pub stages: Vec<Stage>,
    /// Number of further stages.
    pub left_out: usize,
}

/// One read of the shards of a collection, or one change of its points.
#[derive(Clone, Debug, Default)]
pub struct Stage {
    /// Names it.
    pub what: &'static str,
    /// What was asked for.
    pub outline: Outline,
    /// From the beginning of the call to that of the stage.
    pub began_after: Duration,
    /// From beginning to end, all waiting included.
    pub took: Duration,
    /// The part of it in which answers were merged, and payload and vectors of this node's hits read.
    pub finished_in: Duration,
    /// In the order of the shards; none if the read failed.
    pub shards: Vec<ShardAnswer>,
    /// Number of further shards.
    pub left_out: usize,
    /// Whether what the shards tell depends on points that the caller may not see.
    pub counts_others: bool,
}

/// What a stage was asked for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Outline {
    /// What points are ranked by, as the protocol calls it.
    pub rank_by: Option<&'static str>,
    /// The vector that is compared, or the field; empty: the unnamed vector, or none.
    pub using: String,
    /// How many points are wanted, or changed.
    pub limit: Option<usize>,
    /// As requested.
    pub ef: Option<usize>,
    /// Whether every vector is to be compared.
    pub is_exact: bool,
    /// See [`Filter::shape`].
    pub filter: Vec<ConditionShape>,
}

/// One shard's part of a stage.
#[derive(Clone, Debug)]
pub struct ShardAnswer {
    /// The shard's number in the collection.
    pub shard: u64,
    /// The node that answered.
    pub node: u64,
    /// When its part was there.
    pub answered: Instant,
    /// `None`: the node runs the first version, which does not tell.
    pub how: Option<Arc<PartPlan>>,
}

/// How a shard made its part. Reads that a GPU answers together have one in common.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartPlan {
    /// Without the wait for a search thread.
    pub took: Duration,
    /// What was decided.
    pub plan: ReadPlan,
}

impl CallPlan {
    /// What the caller may know of it. Where there are points of others, no figure of a shard is left: by the number of
    /// payloads that a filter reads, a tenant could find out which values others have.
    pub fn for_caller(mut self) -> CallPlan {
        for stage in self.stages.iter_mut().filter(|stage| stage.counts_others) {
            stage.shards.clear();
            stage.left_out = 0;
        }
        self
    }

    /// The `most` slowest stages, each with its `most` slowest shards.
    pub fn condensed(&self, most: usize) -> CallPlan {
        let shard_took = |answer: &ShardAnswer| answer.how.as_ref().map_or(Duration::ZERO, |how| how.took);
        let condensed = |stage: Stage| {
            let shards = slowest(&stage.shards, most, shard_took);
            let left_out = stage.left_out + stage.shards.len() - shards.len();
            Stage { shards, left_out, ..stage }
        };
        let stages: Vec<Stage> = slowest(&self.stages, most, |stage| stage.took).into_iter().map(condensed).collect();
        CallPlan { left_out: self.left_out + self.stages.len() - stages.len(), stages }
    }
}

impl Outline {
    /// A read by a filter alone.
    pub(crate) fn of_filter(filter: Option<&Filter>, limit: Option<usize>) -> Outline {
        Outline { limit, filter: filter.map(Filter::shape).unwrap_or_default(), ..Outline::default() }
    }

    /// Changes of points. The filter is that of the first change that has one.
    pub(crate) fn of_changes(ops: &[PointOp]) -> Outline {
        let named = ops.iter().map(PointOp::named_count).sum();
        Outline::of_filter(ops.iter().find_map(PointOp::filter), Some(named))
    }
}

/// The `most` slowest of `all`, in their order.
fn slowest<T: Clone>(all: &[T], most: usize, took: impl Fn(&T) -> Duration) -> Vec<T> {
    let mut ranked: Vec<(usize, &T)> = all.iter().enumerate().collect();
    ranked.sort_by_key(|(_, one)| Reverse(took(one)));
    ranked.truncate(most);
    ranked.sort_unstable_by_key(|(place, _)| *place);
    ranked.into_iter().map(|(_, one)| one.clone()).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::seen::begin_stage;
    use crate::{CallTrace, note_name, with_trace, with_trace_or};

    #[tokio::test]
    async fn a_call_is_told_also_if_its_caller_has_gone() {
        let told = Cell::new(None);
        let call = async {
            let _stage = begin_stage(|| stage(0, &[]));
            note_name("c");
            std::future::pending::<()>().await;
        };
        let call = with_trace_or(Instant::now(), call, |trace| told.set(Some(trace)));
        assert!(tokio::time::timeout(Duration::from_millis(10), call).await.is_err());
        let trace: CallTrace = told.take().unwrap();
        assert_eq!((trace.wanted_collection(), trace.plan.stages.len()), (Some("c"), 1));
    }

    fn stage(millis: u64, shards: &[u64]) -> Stage {
        let answer = |(shard, millis): (u64, &u64)| {
            let how = PartPlan { took: Duration::from_millis(*millis), plan: ReadPlan::default() };
            ShardAnswer { shard, node: 1, answered: Instant::now(), how: Some(Arc::new(how)) }
        };
        let shards = (0..).zip(shards).map(answer).collect();
        Stage { what: "search", took: Duration::from_millis(millis), shards, ..Stage::default() }
    }

    #[test]
    fn a_condensed_plan_has_the_slowest_stages_and_shards_in_their_order() {
        let plan = CallPlan { stages: vec![stage(5, &[1, 4, 2]), stage(1, &[1]), stage(9, &[])], left_out: 0 };
        let short = plan.condensed(2);
        assert_eq!(short.stages.iter().map(|stage| stage.took.as_millis()).collect::<Vec<_>>(), [5, 9]);
        assert_eq!(short.stages[0].shards.iter().map(|answer| answer.shard).collect::<Vec<_>>(), [1, 2]);
        assert_eq!((short.left_out, short.stages[0].left_out, short.stages[1].left_out), (1, 1, 0));
        assert_eq!(short.condensed(0).left_out, 3);
    }

    #[test]
    fn callers_are_not_told_what_depends_on_points_of_others() {
        let of_tenant = Stage { counts_others: true, ..stage(3, &[1, 1]) };
        let plan = CallPlan { stages: vec![stage(2, &[1, 1]), of_tenant], left_out: 0 };
        let shown = plan.condensed(1).for_caller();
        assert_eq!((shown.stages[0].shards.len(), shown.stages[0].left_out), (0, 0));
        let shown = plan.for_caller().stages;
        assert_eq!(shown.iter().map(|stage| stage.shards.len()).collect::<Vec<_>>(), [2, 0]);
    }

    #[tokio::test]
    async fn a_long_batch_does_not_make_a_long_plan() {
        let begin = || begin_stage(|| stage(0, &[]));
        let (_, CallTrace { plan, .. }) = with_trace(async {
            assert!(begin().is_some());
            let under_way: Vec<_> = (1..1_000).map(|_| begin()).collect();
            assert_eq!(under_way.iter().flatten().count(), STAGES_MAX - 1, "the others need no plans");
        })
        .await;
        assert_eq!((plan.stages.len(), plan.left_out), (STAGES_MAX, 1_000 - STAGES_MAX));
    }
}
