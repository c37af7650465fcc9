//! Decides whether a batch of writes is allowed, as far as possible before it wakes a shard.

use quiver_control::ShardRoute;
use quiver_model::write::Precondition;
use quiver_model::{Condition, Filter, PointOp};
use quiver_payload::filter::has_fuzzy_conditions;
use quiver_shard::has_wide_bounds;

use super::plan_write;
use crate::error_conversions::from_write;
use crate::pool::Admission;
use crate::read::{Count, LINEARIZABLE};
use crate::route::CollectionRoute;
use crate::{Engine, Error, Forbidden, Reach, RequestContext, Scope, Tenant};

impl Engine {
    /// Returns the route to the shards that the changes name, if the changes are allowed.
    pub(super) async fn admit(&self, scope: &Scope, ops: &[PointOp]) -> Result<CollectionRoute, Error> {
        let context = RequestContext::new(Admission::EACH_TIME).without_waking();
        let mut route = self.route_for_read(&context, &scope.collection, scope.reach_of_writes(), LINEARIZABLE).await?;
        if ops.iter().any(|op| op.filter().is_some_and(has_fuzzy_conditions)) {
            return Err(Error::Unimplemented { what: "`fuzzy` in the filter of a write".to_owned() });
        }
        let paid = self.admit_writes(&route, scope, ops, 0).await?;
        if ops.iter().any(|op| op.filter().is_some_and(has_wide_bounds)) {
            let what = "a change is selected by integers from 2^53 on";
            self.control.check_after_first_version(what).await?;
        }
        if context.is_dry_run() {
            route = Box::pin(self.wake_if_valid(&route, scope, ops, paid)).await?;
        }
        if let Some(tenant) = &route.tenant {
            Box::pin(self.check_shared_points(tenant, &route, scope, ops)).await?;
        }
        Ok(route)
    }

    /// Completes a dry run that has taken `paid` rate limit tokens, wakes the shards, and checks the limits that depend on their points.
    async fn wake_if_valid(
        &self,
        dry: &CollectionRoute,
        scope: &Scope,
        ops: &[PointOp],
        paid: u64,
    ) -> Result<CollectionRoute, Error> {
        quiver_meter::check_room_for_copy().map_err(from_write)?;
        for (place, op) in ops.iter().enumerate() {
            let (targets, op) = (dry.written_by(scope.selector(place))?, op.clone());
            self.guard(&targets, &op, scope.precondition(place)).await?;
            let planned = quiver_runtime::task::spawn_blocking(quiver_meter::carried(move || {
                plan_write(targets, op, None).map(drop)
            }));
            planned.await.map_err(|ended| Error::Unavailable { why: ended.to_string() })??;
        }
        let route = self.route_to(&scope.collection, scope.reach_of_writes()).await?;
        self.admit_writes(&route, scope, ops, paid).await?;
        Ok(route)
    }

    /// Fails if a change would take a shared point from its other tenants.
    ///
    /// This only decides the response. The log entry itself skips shared points, including those that become shared after this check.
    async fn check_shared_points(
        &self,
        tenant: &Tenant,
        route: &CollectionRoute,
        scope: &Scope,
        ops: &[PointOp],
    ) -> Result<(), Error> {
        for (selector, places) in scope.by_selector(ops.len()) {
            let changes: &Vec<&PointOp> = &places
                .into_iter()
                .filter(|place| scope.precondition(*place) != Some(&Precondition::Absent))
                .filter_map(|place| ops.get(place))
                .filter(|op| tenant.takes_points(op))
                .collect();
            if changes.is_empty() {
                continue;
            }
            // Without this check, the read would wake all keys for a write that lacks its key.
            route.written_by(selector)?;
            quiver_meter::check_room_for_copy().map_err(from_write)?;
            let should = changes.iter().copied().map(selected_by).collect();
            let shared = &Count { filter: Some(Filter { must: vec![tenant.shared()], should, ..Filter::default() }) };
            let count = |mut route: CollectionRoute| async move {
                // The write must not depend on other shards, which may be unavailable.
                route.shards = written_shards(&route, changes).into();
                let route = self.lazy_barrier(route, LINEARIZABLE).await?;
                self.gather_one(&route, shared.clone(), LINEARIZABLE).await
            };
            let keys = selector.cloned();
            if self.read_part(&scope.collection, Reach::of_read(&keys), LINEARIZABLE, count).await? > 0 {
                return Err(Error::Forbidden(Forbidden::GivenAway));
            }
        }
        Ok(())
    }
}

/// Returns a condition that holds for the stored points to which a change applies.
fn selected_by(op: &PointOp) -> Condition {
    let mut filter = op.filter().cloned().unwrap_or_default();
    if !op.is_by_filter() {
        filter.must.push(Condition::HasId(op.named_ids().cloned().collect()));
    }
    Condition::Filter(Box::new(filter))
}

fn written_shards(route: &CollectionRoute, ops: &[&PointOp]) -> Vec<ShardRoute> {
    let is_written = |shard: &&ShardRoute| {
        ops.iter().any(|op| op.is_by_filter() || op.named_ids().any(|id| shard.owns(id.hash_slot())))
    };
    route.shards.iter().filter(is_written).cloned().collect()
}
