//! How many points a tenant may have, and how large they may be (docs/access.md, "Tenant quotas and rate limits").

use std::collections::BTreeSet;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::collection::StrictModeConfig;
use quiver_model::write::UpsertMode;
use quiver_model::{Condition, Filter, PointId, PointOp};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use super::indexes::{Missing, missing_in_filter};
use super::{Sizes, SizesRead, Strict, Violation};
use crate::fan_out::ShardRead;
use crate::read::{ANY_REPLICA, Count};
use crate::route::CollectionRoute;
use crate::{Engine, Error, Scope, Tenant};

impl Engine {
    /// Checks a batch of writes against the tenant's limits on its points and their bytes.
    pub(super) async fn admit_sizes_of(
        &self,
        tenant: &Tenant,
        route: &CollectionRoute,
        scope: &Scope,
        ops: &[PointOp],
    ) -> Result<(), Error> {
        let may_add_points = ops.iter().any(|op| matches!(op, PointOp::Upsert { .. }));
        let point_limit = tenant.limits().max_points_count.filter(|_| may_add_points);
        // Points are checked apart, as a tenant may replace its own when it has no room for more.
        let byte_limits = StrictModeConfig { max_points_count: None, ..tenant.limits().clone() };
        let strict = Strict { limits: &byte_limits, config: &route.collection.config, tenant: None };
        let has_byte_limit = ops.iter().any(|op| strict.is_size_limited(op));
        if point_limit.is_none() && !has_byte_limit {
            return Ok(());
        }
        // Otherwise every write would read the payloads of all tenants.
        if let Some(Missing { key, kinds }) = missing_in_filter(&strict.config.field_indexes, tenant.filter()) {
            return Err(Error::Strict(Violation::FilterUnindexed { key, kinds }));
        }
        let whole = &self.active_route(route).await?;
        // A dry run cannot tell new points from replaced ones.
        if let Some(limit) = point_limit.filter(|_| !route.context.is_dry_run()) {
            let count = self.count_passively(whole, Some(tenant.within(None))).await?;
            self.admit_points(route, scope, ops, (count, limit)).await?;
        }
        if has_byte_limit {
            let read = TenantSizesRead { filter: tenant.filter().clone(), of_all: SizesRead::new(strict.config) };
            let sizes = self.sizes(whole, read).await?;
            ops.iter().try_for_each(|op| strict.sizes(op, sizes)).map_err(Error::Strict)?;
        }
        Ok(())
    }

    /// Fails if upserts would take the tenant from `count` points to more than `limit`.
    async fn admit_points(
        &self,
        route: &CollectionRoute,
        scope: &Scope,
        ops: &[PointOp],
        (count, limit): (u64, u64),
    ) -> Result<(), Error> {
        let mut upserted: Vec<(CollectionRoute, BTreeSet<PointId>)> = Vec::new();
        // Together, as a batch may have thousands of changes, several of them of the same point.
        for (selector, places) in scope.by_selector(ops.len()) {
            let inserted = places.into_iter().filter_map(|place| match ops.get(place)? {
                PointOp::Upsert { points, mode: UpsertMode::Upsert | UpsertMode::InsertOnly, .. } => Some(points),
                _ => None,
            });
            let ids: BTreeSet<PointId> = inserted.flatten().map(|point| point.id.clone()).collect();
            if !ids.is_empty() {
                let targets = route.written_by(selector)?;
                upserted.extend(targets.into_iter().map(|target| (target, ids.clone())));
            }
        }
        let room = limit.saturating_sub(count);
        let mut added: u64 = upserted.iter().map(|(_, ids)| ids.len() as u64).sum();
        for (target, ids) in upserted {
            // Which of them are new matters only close to the limit.
            if added <= room {
                break;
            }
            let listed = Filter { must: vec![Condition::HasId(ids)], ..Filter::default() };
            let replaced = self.gather_one(&target, Count { filter: Some(listed) }, ANY_REPLICA).await?;
            added = added.saturating_sub(replaced);
        }
        if added <= room { Ok(()) } else { Err(Error::Strict(Violation::Points { limit })) }
    }
}

/// As [`SizesRead`], of a tenant's points. The first version does not answer it.
#[derive(Serialize, Deserialize)]
pub struct TenantSizesRead {
    filter: Filter,
    of_all: SizesRead,
}

impl ShardRead for TenantSizesRead {
    const WHAT: &'static str = "estimating a tenant's sizes";
    const KIND: ReadKind = ReadKind::TenantSizes;
    type Part = Sizes;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Sizes, ReadError> {
        self.of_all.estimated(shard, Some(&self.filter), stop)
    }
}
