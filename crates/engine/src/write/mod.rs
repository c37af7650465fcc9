//! The write path. A write passes these functions, which appear below in the same order:
//!
//! 1. [`Engine::write_batch`] computes missing vectors and starts the task that runs the remaining steps.
//! 2. `Engine::plan_batch` admits the write (`admit`) and has [`plan_write`] validate it and encode its commands.
//! 3. [`Engine::apply`] waits until the local shards accept writes, and enforces the deadline.
//! 4. [`Engine::send`] fans out to the shards.
//! 5. `Engine::send_to_shard` proposes each command. If the shard does not apply it, the write branches into `retry`.
//!
//! Consecutive small operations of a batch take the branch `runs` after step 2.
//!
//! The path continues in [`quiver_raft::Group::propose_shared`] and, once the command is committed, in
//! [`quiver_shard::Shard::apply`].
//!
//! Invariants:
//! - A command is never proposed again unless it was certainly not applied.
//! - A command that asks which vectors a point has follows all acknowledged drops of vectors in its shard's log.
//! - All attempts share the bytes of a command. Only a resharding makes it necessary to encode it again.

mod admit;
mod retry;
mod runs;

pub use retry::Located;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::join_all;
use quiver_cluster::Collection;
use quiver_control::{PacedWrite, ShardRoute, Turn};
use quiver_meter::Account;
use quiver_model::point::vectors_bytes;
use quiver_model::{PointId, PointOp, Vector};
use quiver_raft::ProposeError;
use quiver_runtime::task;
use quiver_runtime::timing::back_pressure_pause;
use quiver_shard::{Guard, Outcome, Refused, encode_dropped, has_text_ids};

use self::retry::may_pass;
use self::runs::Operation;
use crate::checks::WritePlan;
use crate::error_conversions::{from_group, from_write};
use crate::explain::{Outline, Stage};
use crate::route::CollectionRoute;
use crate::throttle::{reserve_for_sending, sent_bytes_max, within};
use crate::{Engine, Error, Scope, WriteAck, WriteOptions, WriteStatus, seen, with_deadline};

/// The answer to a write whose deadline has passed.
pub const TIMED_OUT: WriteAck = WriteAck { operation_id: 0, status: WriteStatus::WaitTimeout };

/// A write with more bytes of vectors is validated and encoded on a blocking thread, so that it delays no searches.
const LARGE_BYTES: usize = 128 << 10;

impl Engine {
    /// Applies one change. Cancel safe, as [`Engine::write_batch`].
    pub async fn write(&self, scope: impl Into<Scope>, op: PointOp, options: WriteOptions) -> Result<WriteAck, Error> {
        let acks = self.write_batch(scope, vec![op], options).await?;
        acks.into_iter()
            .next()
            .ok_or_else(|| Error::OutcomeUnknown { why: "the write returned no response".to_owned() })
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
        // The task keeps the account open, because it holds the write even if the client has gone.
        let account = quiver_meter::current();
        // A task that holds the large future itself would copy it several times.
        let write = async move { Box::pin(engine.run_batch(&scope, ops, options, account.as_ref())).await };
        task::spawn(write).await.unwrap_or_else(|stopped| Err(Error::OutcomeUnknown { why: stopped.to_string() }))
    }

    /// Plans all changes before it applies the first one, so that an invalid batch has no effect. Only the planning is charged to the
    /// `account`: a write must not be refused once a part of it has been proposed.
    async fn run_batch(
        &self,
        scope: &Scope,
        ops: Vec<PointOp>,
        options: WriteOptions,
        account: Option<&Account>,
    ) -> Result<Vec<WriteAck>, Error> {
        let _call = self.control.begin_request()?;
        let (count, first_use) = (ops.len(), self.first_use_of_format_2(scope, &ops));
        let planning = pin!(self.plan_batch(scope, ops, options));
        let planned = match account {
            Some(account) => account.run_future(planning).await,
            None => planning.await,
        };
        // Nothing was proposed, but the protocol has one answer for late writes.
        let Some(plans) = planned? else { return Ok(vec![TIMED_OUT; count]) };
        // Only now: there is no way back, which an invalid request must not cause.
        if let Some(what) = first_use {
            self.control.require_data_format_2(what).await?;
        }
        let mut acks: Vec<WriteAck> = Vec::new();
        while let Some(rest @ [Operation { targets, .. }, ..]) = plans.get(acks.len()..) {
            if rest.len() > 1 {
                // The future is boxed because most writes have only one operation.
                let run = Box::pin(self.apply_run(&scope.collection, rest, options)).await?;
                if !run.is_empty() {
                    acks.extend(run);
                    continue;
                }
            }
            let mut answer = None;
            // Every shard key gets the change, even if it fails for one of them.
            for (route, plan) in targets {
                let next = self.apply(&scope.collection, route, plan, options).await;
                answer = Some(match answer {
                    None => next,
                    Some(earlier) => joint(earlier, next),
                });
            }
            acks.push(answer.unwrap_or(Ok(TIMED_OUT))?);
        }
        Ok(acks)
    }

    /// Returns `None` if the deadline has passed before the write was admitted.
    async fn plan_batch(
        &self,
        scope: &Scope,
        ops: Vec<PointOp>,
        options: WriteOptions,
    ) -> Result<Option<Vec<Operation>>, Error> {
        let route = match with_deadline(options.deadline, "admitting a write", self.admit(scope, &ops)).await {
            Err(Error::Timeout { .. }) => return Ok(None),
            route => route?,
        };
        let mut plans = Vec::with_capacity(ops.len());
        for (place, mut op) in ops.into_iter().enumerate() {
            quiver_meter::poll().map_err(from_write)?;
            let targets = route.written_by(scope.selector(place))?;
            let guard = self.guard(&targets, &op, scope.precondition(place)).await?;
            let is_large = op.vectors_mut().map(|vectors| vectors_bytes(vectors)).sum::<usize>() > LARGE_BYTES;
            let plan = move || plan_write(targets, op, guard.as_ref());
            let targets = match is_large {
                true => task::spawn_blocking(quiver_meter::carried(plan))
                    .await
                    .map_err(|ended| Error::Unavailable { why: ended.to_string() })??,
                false => plan()?,
            };
            let commands = targets.iter().flat_map(|(_, plan)| plan.commands.values().flatten());
            reserve_for_sending(self.memory(), commands.map(Bytes::len)).map_err(from_write)?;
            plans.push(Operation { targets, is_conditional: scope.precondition(place).is_some() });
        }
        Ok(Some(plans))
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
        let part = |(place, commands): (&usize, &Vec<Bytes>)| {
            Some(ShardCommands {
                tests_vectors: plan.tests_vectors,
                ..ShardCommands::new(shard(*place)?, commands.clone())
            })
        };
        let mut parts: Vec<ShardCommands> = plan.commands.iter().filter_map(part).collect();
        let apply = pin!(async {
            let (began, bytes) =
                (route.context.began, |part: &ShardCommands| part.commands.iter().map(Bytes::len).sum());
            let pace = |part: &ShardCommands| {
                self.control.pace_remote_replicas(part.shard.id(), bytes(part), began, options.deadline)
            };
            join_all(parts.iter().map(pace).collect::<Vec<_>>()).await;
            for part in &mut parts {
                if let Some(running) = part.shard.local() {
                    part.paced = self.control.pace_write(running, bytes(part), began, options.deadline).await;
                    // For shards on other nodes their leaders check this.
                    part.turn = self.control.wait_for_turn(running, options.deadline).await?;
                }
            }
            self.send(&route.collection, parts).await
        });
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

    /// Sends each shard its commands, which are applied in order; not to all at once if they are large. Waits for all shards, even
    /// if one fails, so that nothing is still being proposed when the caller is answered.
    pub async fn send(&self, collection: &Collection, parts: Vec<ShardCommands>) -> Result<Applied, Error> {
        let (mut all, mut failed) = (Applied::default(), None);
        // The futures are boxed because they are large, and would be copied several times.
        let sending = parts.into_iter().map(|part| (part.sent_bytes(), Box::pin(self.send_to_shard(collection, part))));
        for applied in join_all(within(sent_bytes_max(self.memory()), sending.collect())).await {
            match applied {
                Ok(applied) => all.extend(applied),
                // Any other error would say that nothing of the write takes effect later.
                Err(error @ Error::OutcomeUnknown { .. }) => return Err(error),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(all), Err)
    }

    /// Proposes the commands of one shard in order, and follows the shard if it moves or is replaced.
    async fn send_to_shard(
        &self,
        collection: &Collection,
        ShardCommands { mut shard, mut commands, tests_vectors, turn: _turn, paced: _paced }: ShardCommands,
    ) -> Result<Applied, Error> {
        let (began, mut applied, mut count, mut refused_since) = (Instant::now(), Applied::default(), 0, None);
        let mut drops = (tests_vectors && !commands.is_empty() && may_lack_drops(&shard, collection))
            .then(|| Bytes::from(encode_dropped(&collection.config.dropped_vectors)));
        let mut too_large = None;
        while let Some(command) = drops.as_ref().or(commands.get(count)) {
            let known = self.control.state();
            let proposed = shard.propose(command.clone()).await;
            let outcome = if proposed.is_ok() { "applied" } else { "failed" };
            metrics::counter!("quiver_proposals_total", "outcome" => outcome).increment(1);
            let located = match proposed {
                Ok(_) if drops.is_some() => {
                    drops = None;
                    continue;
                }
                Ok((index, Outcome { refused: None, missing, .. })) => {
                    let operation_id = shard.index_base(collection, self.control.has_data_format_2()) + index;
                    applied.extend(Applied { operation_id, missing: missing.into_iter().collect() });
                    (count, refused_since) = (count + 1, None);
                    continue;
                }
                Ok((_, ref outcome)) if let Some(id) = outcome.too_large_point() => {
                    too_large.get_or_insert_with(|| id.clone());
                    (count, refused_since) = (count + 1, None);
                    continue;
                }
                Ok((_, Outcome { refused: Some(Refused::Precondition), .. })) => return Err(Error::PreconditionFailed),
                // A resharding or an offload has fenced the shard.
                Ok(_) => self.locate_fenced(collection, &shard, began).await?,
                // The leader applies backpressure.
                Err(ref error) if may_pass(error, &mut refused_since) => {
                    tokio::time::sleep(back_pressure_pause(command.len())).await;
                    continue;
                }
                // The shard may have moved to other nodes.
                Err(why @ (ProposeError::NoLeader { .. } | ProposeError::Unavailable { .. })) => {
                    self.locate_moved(collection, &shard, (&known, began), from_group(why, collection)).await?
                }
                Err(error) => return Err(from_group(error, collection)),
            };
            match located {
                Located::There(now) => shard = now,
                Located::Replaced(now) => {
                    let mut parts = self.reroute((collection, &now), &shard, &commands.split_off(count)).await?;
                    parts.iter_mut().for_each(|part| part.tests_vectors = tests_vectors);
                    // Boxed, as it may be replaced again.
                    applied.extend(Box::pin(self.send(&now, parts)).await?);
                    break;
                }
            }
        }
        too_large.map_or(Ok(applied), |id| Err(Error::PayloadTooLarge { id }))
    }
}

/// Returns whether a shard's log may lack a drop of a vector. A shard misses the drop if it is cold or has no leader at that time.
fn may_lack_drops(shard: &ShardRoute, collection: &Collection) -> bool {
    let dropped = &collection.config.dropped_vectors;
    !dropped.is_empty() && shard.local().is_none_or(|running| running.shard().is_missing_drops(dropped))
}

/// Commands for one shard, in order.
pub struct ShardCommands {
    pub(crate) shard: ShardRoute,
    pub(crate) commands: Vec<Bytes>,
    /// Whether the commands ask which vectors a point has.
    tests_vectors: bool,
    /// Ends once they are applied, whatever the write's other shards wait for.
    pub(crate) turn: Option<Turn>,
    /// It ends at the same time.
    paced: Option<PacedWrite>,
}

impl ShardCommands {
    pub fn new(shard: ShardRoute, commands: Vec<Bytes>) -> ShardCommands {
        ShardCommands { shard, commands, tests_vectors: false, turn: None, paced: None }
    }

    /// The size of the largest one: they are sent one after the other.
    fn sent_bytes(&self) -> usize {
        self.commands.iter().map(|command| command.len()).max().unwrap_or(0)
    }
}

/// The result of a write's commands.
#[derive(Debug, Default)]
pub struct Applied {
    /// Log index of the last command on the last of the shards.
    pub(crate) operation_id: u64,
    /// Ids that were missing.
    pub(crate) missing: HashSet<PointId>,
}

impl Applied {
    fn extend(&mut self, later: Applied) {
        self.operation_id = if later.operation_id > 0 { later.operation_id } else { self.operation_id };
        self.missing.extend(later.missing);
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
    if shard_counts.len() > 1 {
        quiver_meter::check_room_for_copy().map_err(from_write)?;
    }
    // The last one is `op` itself. Each of the others is freed before the next is made.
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
