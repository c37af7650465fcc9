//! Commits consecutive small operations of a batch together, instead of waiting for a sync of the log after each of them.
//!
//! Each operation of such a *run* is still a log entry of its own, and the entries keep their order. Nothing can stop a run once it is
//! proposed, so it contains no operation that could fail when it is applied: none has a condition, and the points that they need exist.
//! If another client deletes such a point in the meantime, the operation counts as having come just before that deletion. The one
//! exception is a payload that would become too large, which fails the batch although the rest of its run is applied.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quiver_control::ShardRoute;
use quiver_shard::{PART_POINTS_MAX, Shard, changed_points};

use super::{TIMED_OUT, may_lack_drops};
use crate::checks::WritePlan;
use crate::error_conversions::from_group;
use crate::route::CollectionRoute;
use crate::{Engine, Error, WriteAck, WriteOptions, WriteStatus, with_deadline};

/// A run leaves most of its group's queue to other writers.
const OPERATIONS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;

/// A validated operation of a batch.
pub(super) struct Operation {
    /// There is one for each of its shard keys.
    pub(super) targets: Vec<(CollectionRoute, Arc<WritePlan>)>,
    pub(super) is_conditional: bool,
}

/// An operation that is one command for one shard.
struct Single<'a> {
    route: &'a CollectionRoute,
    shard: &'a ShardRoute,
    plan: &'a WritePlan,
    command: &'a Bytes,
}

impl Operation {
    fn as_single(&self) -> Option<Single<'_>> {
        let ([(route, plan)], false) = (self.targets.as_slice(), self.is_conditional) else { return None };
        let (place, commands) = plan.commands.first_key_value().filter(|_| plan.commands.len() == 1)?;
        let [command] = commands.as_slice() else { return None };
        (changed_points(command) <= PART_POINTS_MAX).then_some(Single {
            route,
            shard: route.shards.get(*place)?,
            plan,
            command,
        })
    }
}

impl Single<'_> {
    /// Whether it is certain to succeed in the run that begins with `first`. Operations that need points share no run with those that
    /// could delete them.
    fn can_follow(&self, first: &Single<'_>, shard: &Shard) -> bool {
        let needed = &self.plan.must_exist;
        let has_points = || !shard.has_expiry() && shard.present(needed).len() == needed.len();
        self.shard.id() == first.shard.id()
            && !(self.plan.tests_vectors && may_lack_drops(self.shard, &self.route.collection))
            && needed.is_empty() == first.plan.must_exist.is_empty()
            && (needed.is_empty() || has_points())
    }
}

impl Engine {
    /// Applies a run from the front of `operations`, and returns its results. There are none if the first operation has to be applied by
    /// itself.
    pub(super) async fn apply_run(
        &self,
        name: &str,
        operations: &[Operation],
        options: WriteOptions,
    ) -> Result<Vec<WriteAck>, Error> {
        let Some(first) = operations.first().and_then(Operation::as_single) else { return Ok(Vec::new()) };
        let Some(running) = first.shard.local().filter(|running| running.group.is_alone()) else {
            return Ok(Vec::new());
        };
        let (shard, mut commands, mut bytes) = (running.shard(), Vec::new(), 0);
        // A fenced shard would log the whole run only to refuse it, and do so again for each of its operations.
        if shard.fenced().is_some() {
            return Ok(Vec::new());
        }
        for next in operations.iter().take(OPERATIONS_MAX).map_while(Operation::as_single) {
            if bytes + next.command.len() > BYTES_MAX || !next.can_follow(&first, &shard) {
                break;
            }
            bytes += next.command.len();
            commands.push(next.command.clone());
        }
        drop(shard);
        let (count, Single { route, shard, .. }) = (commands.len(), first);
        if count < 2 || options.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return Ok(Vec::new());
        }
        let propose = async {
            let _paced = self.control.pace_write(running, bytes, route.context.began, options.deadline).await;
            let _turn = self.control.wait_for_turn(running, options.deadline).await?;
            Ok(shard.propose_in_order(commands).await)
        };
        let results = match with_deadline(options.deadline, "applying a batch", propose).await {
            Err(Error::Timeout { .. }) => return Ok(vec![TIMED_OUT; count]),
            results => results.map_err(|error| self.unless_deleted(error, route, name))?,
        };
        let base = shard.index_base(&route.collection, self.control.has_data_format_2());
        let status = if options.wait { WriteStatus::Completed } else { WriteStatus::Acknowledged };
        let mut acks = Vec::with_capacity(count);
        for result in results {
            let outcome = if result.is_ok() { "applied" } else { "failed" };
            metrics::counter!("quiver_proposals_total", "outcome" => outcome).increment(1);
            let failed = |error| self.unless_deleted(from_group(error, &route.collection), route, name);
            match result.map_err(failed)? {
                (_, ref outcome) if let Some(id) = outcome.too_large_point() => {
                    return Err(Error::PayloadTooLarge { id: id.clone() });
                }
                // A resharding has fenced the shard, which refuses the rest too. They follow it one by one.
                (_, outcome) if outcome.refused.is_some() => break,
                (index, _) => acks.push(WriteAck { operation_id: base + index, status }),
            }
        }
        Ok(acks)
    }
}
