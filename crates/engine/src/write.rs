//! Changes of points: checked whole, split by shard, proposed, answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use quiver_core::model::{PointOp, Vector};
use quiver_runtime::task;
use quiver_shard::{Guard, has_text_ids, has_wide_bounds};

use crate::checks::WritePlan;
use crate::dispatch::ShardCommands;
use crate::explain::{Outline, Stage};
use crate::route::CollectionRoute;
use crate::{Engine, Error, Scope, WriteAck, WriteOptions, WriteStatus, seen, with_deadline};

/// The answer to a write whose deadline has passed.
pub const TIMED_OUT: WriteAck = WriteAck { operation_id: 0, status: WriteStatus::WaitTimeout };

impl Engine {
    /// Applies one change. Cancel safe, as [`Engine::write_batch`].
    pub async fn write(&self, scope: impl Into<Scope>, op: PointOp, options: WriteOptions) -> Result<WriteAck, Error> {
        let acks = self.write_batch(scope, vec![op], options).await?;
        acks.into_iter().next().ok_or_else(|| Error::OutcomeUnknown { why: "the write has no answer".to_owned() })
    }

    /// Validates all, then applies in order; when one fails while applying, earlier ones stay.
    ///
    /// Cancel safe: once its vectors are computed, the write runs in a task of its own, so it is completed when the caller disconnects.
    pub async fn write_batch(
        &self,
        scope: impl Into<Scope>,
        mut ops: Vec<PointOp>,
        options: WriteOptions,
    ) -> Result<Vec<WriteAck>, Error> {
        let (engine, scope) = (self.clone(), scope.into());
        // Recorded for the caller (`seen`): the task has no access to that.
        let _ = self.collection(&scope.collection);
        if ops.iter_mut().any(|op| op.vectors_mut().any(|vectors| vectors.values().any(Vector::is_pending))) {
            // Boxed: most writes have no use for this large future.
            Box::pin(self.infer_points(&scope.collection, &mut ops, options.deadline)).await?;
        }
        // Ends with this call, which the caller may give up.
        let _stage = seen::begin_stage(|| {
            let outline = Outline::of_changes(&ops);
            Stage { what: "changing points", outline, ..Stage::default() }
        });
        let write = async move {
            let _call = engine.control.gate.enter()?;
            let route = match with_deadline(options.deadline, "admitting a write", engine.admit(&scope, &ops)).await {
                // Nothing was proposed, but the protocol has one answer for late writes.
                Err(Error::Timeout { .. }) => return Ok(vec![TIMED_OUT; ops.len()]),
                route => route?,
            };
            let (mut plans, first_use) = (Vec::with_capacity(ops.len()), engine.first_use_of_format_2(&scope, &ops));
            for (place, op) in ops.into_iter().enumerate() {
                let targets = route.written_by(scope.selector(place))?;
                let guard = engine.guard(&targets, &op, scope.precondition(place)).await?;
                plans.push(plan_write(targets, op, guard.as_ref())?);
            }
            // Only now: there is no way back, which an invalid request must not cause.
            if let Some(what) = first_use {
                engine.control.require_data_format_2(what).await?;
            }
            let mut acks: Vec<WriteAck> = Vec::new();
            for targets in plans {
                let mut answer = None;
                // Every shard key gets the change, even if it fails for one of them.
                for (route, plan) in targets {
                    let next = engine.apply(&scope.collection, &route, &plan, options).await;
                    answer = Some(match answer {
                        None => next,
                        Some(earlier) => joint(earlier, next),
                    });
                }
                acks.push(answer.unwrap_or(Ok(TIMED_OUT))?);
            }
            Ok(acks)
        };
        task::spawn(write).await.unwrap_or_else(|stopped| Err(Error::OutcomeUnknown { why: stopped.to_string() }))
    }

    /// The route to all shards of the collection, if the changes are allowed.
    async fn admit(&self, scope: &Scope, ops: &[PointOp]) -> Result<CollectionRoute, Error> {
        let route = self.route(&scope.collection).await?;
        self.admit_writes(&route, scope, ops).await?;
        if ops.iter().any(|op| op.filter().is_some_and(has_wide_bounds)) {
            let what = "a change is selected by integers from 2^53 on";
            self.control.check_after_first_version(what).await?;
        }
        Ok(route)
    }

    /// What these changes need data format 2 for, unless that has begun.
    fn first_use_of_format_2(&self, scope: &Scope, ops: &[PointOp]) -> Option<&'static str> {
        if self.control.has_data_format_2() {
            None
        } else if ops.iter().any(has_text_ids) {
            Some("texts as ids")
        } else {
            (0..ops.len()).any(|place| scope.precondition(place).is_some()).then_some("conditional writes")
        }
    }

    /// Applies one change to the shards of a route, to which `name` has led.
    pub async fn apply(
        &self,
        name: &str,
        route: &CollectionRoute,
        plan: &WritePlan,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        if options.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Ok(TIMED_OUT);
        }
        let shard = |place: usize| route.shards.get(place).cloned();
        let parts = plan.commands.iter();
        let mut parts: Vec<ShardCommands> =
            parts.filter_map(|(place, commands)| Some(ShardCommands::new(shard(*place)?, commands.clone()))).collect();
        let apply = async {
            for part in &mut parts {
                // For shards on other nodes their leaders check this.
                if let Some(running) = part.shard.local() {
                    part.turn = self.control.wait_for_turn(running, options.deadline).await?;
                }
            }
            self.send(&route.collection, parts).await
        };
        let applied = match options.deadline {
            None => apply.await,
            Some(deadline) => match tokio::time::timeout_at(deadline.into(), apply).await {
                Ok(applied) => applied,
                Err(_) => return Ok(TIMED_OUT),
            },
        };
        let applied = applied.map_err(|error| self.unless_deleted(error, route, name))?;
        if !options.wait {
            return Ok(WriteAck { operation_id: applied.operation_id, status: WriteStatus::Acknowledged });
        }
        match plan.first_missing(&applied.missing) {
            Some(id) => Err(Error::PointNotFound { id }),
            None => Ok(WriteAck { operation_id: applied.operation_id, status: WriteStatus::Completed }),
        }
    }
}

/// The answer to a change of several shard keys, from that of the earlier ones and that of the next. If one of them may take effect
/// later, so may the change, and any other answer would deny that.
fn joint(earlier: Result<WriteAck, Error>, next: Result<WriteAck, Error>) -> Result<WriteAck, Error> {
    let may_come = |answer: &Result<WriteAck, Error>| {
        matches!(answer, Err(Error::OutcomeUnknown { .. }) | Ok(WriteAck { status: WriteStatus::WaitTimeout, .. }))
    };
    match (may_come(&earlier), may_come(&next)) {
        (true, _) => earlier,
        (false, true) => next,
        (false, false) => earlier.and(next),
    }
}

/// `op`, checked, restricted to the caller's points, and split over the shards of each target. These are shard keys of one
/// collection. Those with as many shards share a plan: there may be hundreds, and the write may be large.
pub fn plan_write(
    targets: Vec<CollectionRoute>,
    op: PointOp,
    guard: Option<&Guard>,
) -> Result<Vec<(CollectionRoute, Arc<WritePlan>)>, Error> {
    let Some(CollectionRoute { collection, tenant, .. }) = targets.first() else { return Ok(Vec::new()) };
    let plan = |(shard_count, op): (usize, PointOp)| {
        let op = match tenant {
            Some(tenant) => tenant.restricted(op)?,
            None => op,
        };
        let mut plan = WritePlan::new(&collection.config, shard_count, op)?;
        if tenant.is_some() {
            // A tenant is not told which ids others have.
            plan.must_exist.clear();
        }
        guard.into_iter().for_each(|guard| plan.guard(guard));
        Ok((shard_count, Arc::new(plan)))
    };
    let shard_counts: BTreeSet<usize> = targets.iter().map(|route| route.shards.len()).collect();
    // The last one is `op` itself.
    let ops = std::iter::repeat_n(op, shard_counts.len());
    let plans: BTreeMap<usize, Arc<WritePlan>> =
        shard_counts.into_iter().zip(ops).map(plan).collect::<Result<_, Error>>()?;
    let planned = |route: CollectionRoute| {
        let plan = Arc::clone(plans.get(&route.shards.len())?);
        Some((route, plan))
    };
    Ok(targets.into_iter().filter_map(planned).collect())
}

#[cfg(test)]
mod tests {

    use quiver_core::model::PointId;

    use super::*;

    #[test]
    fn what_may_take_effect_later_decides_the_answer_in_any_order() {
        let failed = || Err(Error::PointNotFound { id: PointId::Num(1) });
        let unknown = || Err(Error::OutcomeUnknown { why: String::new() });
        for (earlier, next) in [(Ok(TIMED_OUT), failed()), (failed(), Ok(TIMED_OUT))] {
            assert!(joint(earlier, next).is_ok_and(|ack| ack.status == WriteStatus::WaitTimeout));
        }
        for (earlier, next) in [(unknown(), failed()), (failed(), unknown())] {
            assert!(matches!(joint(earlier, next), Err(Error::OutcomeUnknown { .. })));
        }
    }
}
