//! Finds the points of open groups if the field has no index.
//!
//! A filter on that field may have to read the payloads of the whole collection. Instead, the innermost prefetches look far ahead, with
//! estimates where vectors are not in memory, and the groups of their hits are read once.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::future::try_join_all;
use quiver_model::query::SearchOptions;
use quiver_model::{Condition, Filter};

use super::rounds::{OpenGroups, narrowed, scorable};
use super::{Grouping, Keyed};
use crate::merge::ScoredHit;
use crate::query::reads::LevelRead;
use crate::query::resolve::{Core, Level, Resolved};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// How far each prefetch looks. The second distance is used only if the first has too few points of the open groups.
const LIMITS: [usize; 2] = [1_000, 10_000];

/// The points that the prefetches of a query would find with far higher limits, and their groups.
pub(super) struct Survey<'a> {
    engine: &'a Engine,
    route: &'a CollectionRoute,
    root: &'a Level,
    grouping: &'a Grouping,
    options: ReadOptions,
    /// The limits that have not been used yet.
    limits: &'static [usize],
    points: Keyed,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        engine: &'a Engine,
        route: &'a CollectionRoute,
        root: &'a Level,
        grouping: &'a Grouping,
        options: ReadOptions,
    ) -> Survey<'a> {
        Survey { engine, route, root, grouping, options, limits: &LIMITS, points: Keyed::new() }
    }

    /// Returns a condition for the points of the open groups that were not `found` yet, or `None` if there are none.
    pub(super) async fn usable_points(
        &mut self,
        open: &OpenGroups<'_>,
        found: &Keyed,
    ) -> Result<Option<Condition>, Error> {
        let found: HashSet<_> = found.iter().map(|(hit, _)| hit.point()).collect();
        loop {
            let usable = self
                .points
                .iter()
                .filter(|(hit, ids)| !found.contains(&hit.point()) && ids.iter().any(|id| open.contains(id)));
            let ids: BTreeSet<_> = usable.map(|(hit, _)| hit.id.clone()).collect();
            match self.limits.split_first() {
                Some((&limit, rest)) if ids.len() < open.missing_count => {
                    self.limits = rest;
                    self.look_ahead(limit).await?;
                }
                _ => return Ok((!ids.is_empty()).then_some(Condition::HasId(ids))),
            }
        }
    }

    async fn look_ahead(&mut self, limit: usize) -> Result<(), Error> {
        let Survey { engine, route, options, .. } = *self;
        let mut reads = Vec::new();
        self.add_reads(self.root, &Filter::default(), limit, &mut reads)?;
        let lists = try_join_all(reads.into_iter().map(|read| engine.gather_one(route, read, options))).await?;
        if lists.iter().all(|list| list.len() < limit) {
            self.limits = &[];
        }
        let mut known: HashSet<_> = self.points.iter().map(|(hit, _)| hit.point()).collect();
        let new: Vec<ScoredHit> = lists.iter().flatten().filter(|hit| known.insert(hit.point())).cloned().collect();
        let keys = engine.keys_of(route, self.root, &new, self.grouping, options).await?;
        self.points.extend(keys.hits);
        Ok(())
    }

    /// Adds a read for each innermost prefetch of a level. It may find points that fail a threshold, because its scores are estimates.
    fn add_reads(&self, level: &Level, among: &Filter, limit: usize, reads: &mut Vec<LevelRead>) -> Result<(), Error> {
        if !level.prefetches.is_empty() {
            let among = scorable(level, among)?;
            return level.prefetches.iter().try_for_each(|prefetch| self.add_reads(prefetch, &among, limit, reads));
        }
        let core = Arc::unwrap_or_clone(narrowed(level, among.clone())?.core);
        let config = &self.route.collection.config;
        let quantization = config.vectors.by_name.get(&core.using).and_then(|params| config.quantization_of(params));
        // A shard computes estimates only with the default settings, and not from single bits.
        let rescores = quantization.is_some_and(|codes| codes.bits() == 1).then_some(false);
        let options =
            SearchOptions { rescores, oversampling: None, exact: false, ignores_quantization: false, ..core.options };
        let (ranking, score_threshold) = match core.ranking {
            Resolved::Mmr { query, .. } | Resolved::Nearest(query) => (Resolved::Nearest(query), None),
            other => (other, core.score_threshold),
        };
        let wanted = limit.max(core.limit);
        reads.push(LevelRead::rough(Arc::new(Core { ranking, options, score_threshold, ..core }), wanted));
        Ok(())
    }
}
