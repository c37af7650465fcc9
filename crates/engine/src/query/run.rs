//! Runs a resolved tree of levels from its leaves to the root (docs/protocol.md, "Prefetches").

use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;

use quiver_model::query::Mmr;
use quiver_model::{Condition, Filter, ScoredPoint, Vector, VectorParams};

use super::batch::run_parts;
use super::mmr::{MmrRead, Picker};
use super::reads::{AmongRead, LevelRead};
use super::rescoring::RescoringRead;
use super::resolve::{Level, Resolved};
use super::result_fields::ResultFieldsRead;
use super::{QueryPlan, fusion, prefetch_scores};
use crate::merge::{Page, ScoredHit};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

type Running<'a> = Pin<Box<dyn Future<Output = Result<Vec<ScoredHit>, Error>> + Send + 'a>>;

impl Engine {
    /// Runs a batch in which some query needs more than one read of the shards. At most `at_once` queries run concurrently.
    pub(super) async fn run_trees(
        &self,
        route: &CollectionRoute,
        plans: Vec<QueryPlan>,
        at_once: usize,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredPoint>>, Error> {
        let count = plans.len();
        let running = plans.into_iter().map(|plan| self.run_tree(route.for_one_of(count), plan, options));
        run_parts(running.collect(), at_once).await
    }

    async fn run_tree(
        &self,
        route: CollectionRoute,
        QueryPlan { root, page, fields }: QueryPlan,
        options: ReadOptions,
    ) -> Result<Vec<ScoredPoint>, Error> {
        let hits = page.cut(self.run_level(&route, &root, page, options).await?);
        self.gather_one(&route, ResultFieldsRead { hits, filter: root.passed()?, fields }, options).await
    }

    /// The best hits of a level, as many as the page needs.
    pub fn run_level<'a>(
        &'a self,
        route: &'a CollectionRoute,
        level: &'a Level,
        page: Page,
        options: ReadOptions,
    ) -> Running<'a> {
        Box::pin(async move {
            if level.is_plain() {
                let read = LevelRead::new(Arc::clone(&level.core), page.needed());
                return self.gather_one(route, read, options).await;
            }
            let lists = self.run_prefetches(route, level, options).await?;
            let hits = self.rank(route, level, &lists, page, options).await?;
            self.with_prefetch_scores(route, level, hits, &lists)
        })
    }

    /// Gives the hits of a level their scores in its prefetches, if these were asked for.
    fn with_prefetch_scores(
        &self,
        route: &CollectionRoute,
        level: &Level,
        mut hits: Vec<ScoredHit>,
        lists: &[Vec<ScoredHit>],
    ) -> Result<Vec<ScoredHit>, Error> {
        if level.with_prefetch_scores && !lists.is_empty() {
            // Each hit gets an entry for each prefetch, which may be far more than the prefetches have found.
            let bytes = prefetch_scores::bytes(hits.len(), lists.len());
            route.context.trace.answer_memory(self.memory()).add_answer(bytes)?;
            prefetch_scores::attach(&mut hits, &level.prefetches, lists);
        }
        Ok(hits)
    }

    /// The best hits of a level that one read does not answer. `lists`: the results of its prefetches.
    pub(super) async fn rank(
        &self,
        route: &CollectionRoute,
        level: &Level,
        lists: &[Vec<ScoredHit>],
        page: Page,
        options: ReadOptions,
    ) -> Result<Vec<ScoredHit>, Error> {
        let wanted = page.needed();
        match &level.core.ranking {
            Resolved::Mmr { query, mmr } => {
                Box::pin(self.run_mmr(route, (level, lists), (query, *mmr), page, options)).await
            }
            Resolved::Fusion(fusion) => Ok(level.best_above_threshold(fusion::fuse(fusion, lists), wanted)),
            Resolved::Formula(formula) => {
                let read = RescoringRead::new(formula, lists, route.shards.len());
                let hits = self.gather_one(route, read, options).await?.map_err(Error::Formula)?;
                Ok(level.best_above_threshold(hits, wanted))
            }
            Resolved::Rerank(rerank) => {
                let hits = Box::pin(self.run_rerank(route, (level, rerank), lists, options)).await?;
                Ok(hits.into_iter().take(wanted).collect())
            }
            _ => {
                let read = AmongRead::new(&level.core, lists, route.shards.len(), wanted);
                self.gather_one(route, read, options).await
            }
        }
    }

    /// The results of a level's prefetches, each cut to its own limit.
    pub(super) async fn run_prefetches(
        &self,
        route: &CollectionRoute,
        level: &Level,
        options: ReadOptions,
    ) -> Result<Vec<Vec<ScoredHit>>, Error> {
        let running = level.prefetches.iter().map(|prefetch| {
            let page = Page { offset: 0, limit: prefetch.core.limit };
            self.run_level(route, prefetch, page, options)
        });
        futures::future::try_join_all(running).await
    }

    async fn run_mmr(
        &self,
        route: &CollectionRoute,
        (level, lists): (&Level, &[Vec<ScoredHit>]),
        (query, mmr): (&Vector, Mmr),
        page: Page,
        options: ReadOptions,
    ) -> Result<Vec<ScoredHit>, Error> {
        let wanted = mmr.candidates_limit.unwrap_or(page.limit);
        let picker = Picker {
            query: query.clone(),
            using: level.core.using.clone(),
            metric: level.core.metric,
            is_unscaled: is_unscaled(route, &level.core.using),
            lambda: 1.0 - mmr.diversity,
            count: page.needed(),
        };
        if level.prefetches.is_empty() {
            let search = Arc::new(LevelRead::new(Arc::clone(&level.core), wanted));
            self.gather_one(route, MmrRead { search, picker }, options).await
        } else {
            let search = Arc::new(AmongRead::new(&level.core, lists, route.shards.len(), wanted));
            self.gather_one(route, MmrRead { search, picker }, options).await
        }
    }
}

impl Level {
    /// Whether one read answers it.
    pub(super) fn is_plain(&self) -> bool {
        self.prefetches.is_empty() && !matches!(self.core.ranking, Resolved::Mmr { .. })
    }

    /// Applies the threshold and a limit to the hits of a fusion or a formula.
    pub(super) fn best_above_threshold(&self, hits: Vec<ScoredHit>, limit: usize) -> Vec<ScoredHit> {
        let passes = |hit: &ScoredHit| self.core.score_threshold.is_none_or(|least| hit.score >= least);
        hits.into_iter().filter(passes).take(limit).collect()
    }

    /// Returns a number that is the same for queries that probably have a similar cost.
    pub(super) fn cost_class(&self) -> u64 {
        let (core, mut hasher) = (&self.core, DefaultHasher::new());
        let shape = (core.filter.is_some(), self.prefetches.is_empty(), core.limit.max(1).ilog10() / 2);
        (std::mem::discriminant(&core.ranking), &core.using, core.options.exact, shape).hash(&mut hasher);
        hasher.finish()
    }

    /// What its hits have passed: the filter of one of the lowest levels. `None`: any point may be among them.
    pub fn passed(&self) -> Result<Option<Arc<Filter>>, Error> {
        if self.prefetches.is_empty() {
            return Ok(self.core.filter.clone());
        }
        let passed: Option<Vec<Arc<Filter>>> = self.prefetches.iter().map(Level::passed).collect::<Result<_, _>>()?;
        let Some(mut passed) = passed else { return Ok(None) };
        // Often it is that of the level above.
        passed.dedup_by(|a, b| Arc::ptr_eq(a, b) || a == b);
        if let [only] = passed.as_slice() {
            return Ok(Some(Arc::clone(only)));
        }
        let copy = |filter| quiver_meter::poll().map(|()| Condition::Filter(Box::new(Arc::unwrap_or_clone(filter))));
        let should = passed.into_iter().map(copy).collect::<Result<_, _>>()?;
        Ok(Some(Arc::new(Filter { should, ..Filter::default() })))
    }
}

/// Whether vectors of this name are stored unscaled although they are compared by direction.
pub(super) fn is_unscaled(route: &CollectionRoute, using: &str) -> bool {
    route
        .collections()
        .iter()
        .any(|one| one.config.vectors.by_name.get(using).is_some_and(VectorParams::stores_unscaled))
}
