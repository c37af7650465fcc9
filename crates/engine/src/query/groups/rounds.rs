//! Groups the hits of a query that cannot simply be asked for more, because it has prefetches or uses MMR.
//!
//! The query is repeated for as long as its groups are not full. A later round scores only the hits so far, and a few points for each open
//! group that a [`Survey`] has chosen. So its cost follows the size of the result.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all};
use quiver_model::query::Direction;
use quiver_model::{Condition, Filter, PointId};
use quiver_shard::has_wide_bounds;
use tokio::time::timeout;

use super::survey::{OpenGroups, Survey};
use super::{GROWTH, Grouping, HitsOfGroup, Keyed};
use crate::merge::{Page, ScoredHit};
use crate::query::fusion::fuse;
use crate::query::resolve::{Core, Level, Resolved};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// The least limit of each prefetch, because its own limit may leave most groups empty.
pub(super) const PREFETCH_LIMIT_MIN: usize = 100;
/// A prefetch is not asked for more hits than this, unless its own limit is higher.
pub(super) const PREFETCH_LIMIT_MAX: usize = 10_000;
const LATER_ROUNDS_MAX: usize = 10;
/// If this many rounds in a row add nothing, the remaining points probably fail a threshold.
const IDLE_ROUNDS_MAX: usize = 2;
/// Hits that grouping asks of MMR, which compares each candidate with all picked ones.
const MMR_HITS_MAX: usize = 1_000;

/// A grouped query, with all that its rounds share.
#[derive(Clone, Copy)]
pub(super) struct Query<'a> {
    pub(super) engine: &'a Engine,
    pub(super) route: &'a CollectionRoute,
    pub(super) root: &'a Level,
    pub(super) grouping: &'a Grouping,
    pub(super) options: ReadOptions,
}

/// How one round runs the prefetches.
struct Round {
    /// The least limit of each.
    limit_min: usize,
    /// The points that a later round is restricted to.
    among: Option<BTreeSet<PointId>>,
}

impl<'a> Query<'a> {
    /// Returns the least limit of each prefetch in the first round.
    pub(super) fn limit_min(self) -> usize {
        self.grouping.hit_count().clamp(PREFETCH_LIMIT_MIN, PREFETCH_LIMIT_MAX)
    }

    /// Returns a filter for groups, or one that all points pass if a node of the first version may have to decode its bounds.
    pub(super) async fn decodable(self, filter: Filter) -> Filter {
        /// A node that is down must not delay the query for long.
        const CHECK_TIME_MAX: Duration = Duration::from_secs(1);
        if !has_wide_bounds(&filter) {
            return filter;
        }
        let check = Box::pin(self.engine.control.check_after_first_version("groups are searched by large IDs"));
        if matches!(timeout(CHECK_TIME_MAX, check).await, Ok(Ok(()))) { filter } else { Filter::default() }
    }

    pub(super) async fn groups(self) -> Result<Vec<HitsOfGroup>, Error> {
        let Query { engine, route, root, grouping, options } = self;
        let limit = match root.core.ranking {
            Resolved::Mmr { .. } => grouping.hit_count().saturating_mul(GROWTH).min(MMR_HITS_MAX),
            _ => usize::MAX,
        };
        let mut tree = Branch::new(root);
        let hits = self.run(&mut tree, limit, &Round { limit_min: self.limit_min(), among: None }).await?;
        let mut groups = grouping.groups(&engine.keys_of(route, root, &hits, grouping, options).await?.hits)?;
        if root.prefetches.is_empty() || tree.is_exhausted {
            return Ok(groups);
        }
        let (mut survey, mut idle_count) = (Survey::new(self, &hits), 0);
        for _ in 0..LATER_ROUNDS_MAX {
            let open = OpenGroups::new(&groups, grouping);
            if open.is_empty() || idle_count == IDLE_ROUNDS_MAX {
                break;
            }
            let mut ids = survey.choose(&open).await?;
            if ids.is_empty() {
                break;
            }
            // Every prefetch finds all of these, which changes their scores in a formula. So the earlier hits are scored again.
            ids.extend(groups.iter().flat_map(|(_, hits)| hits).map(|hit| hit.id.clone()));
            let round = Round { limit_min: self.limit_min().max(ids.len()), among: Some(ids) };
            let (mut found, hits) = rescored(&groups, self.run(&mut tree, limit, &round).await?)?;
            let mut new = engine.keys_of(route, root, &hits, grouping, options).await?.hits;
            // A point must not bring a closed group that it is in too, because the other points of that were not scored.
            new.iter_mut().for_each(|(_, ids)| ids.retain(|id| open.contains(id)));
            found.extend(new);
            found.sort_by(|(a, _), (b, _)| order(&root.core, a, b));
            let more = grouping.groups(&found)?;
            (groups, idle_count) = if size(&more) > size(&groups) { (more, 0) } else { (groups, idle_count + 1) };
        }
        Ok(groups)
    }

    /// Returns the best hits of a level.
    fn run<'b>(
        self,
        branch: &'b mut Branch<'_>,
        limit: usize,
        round: &'b Round,
    ) -> BoxFuture<'b, Result<Vec<ScoredHit>, Error>>
    where
        'a: 'b,
    {
        let (Query { engine, route, options, .. }, page) = (self, Page { offset: 0, limit });
        Box::pin(async move {
            let level = branch.level;
            if let (Some(ids), Some(candidate_count)) = (&round.among, fixed_candidates(level)) {
                let picks = self.all_picks(branch, limit, candidate_count).await?;
                return Ok(picks.iter().filter(|hit| ids.contains(&hit.id)).cloned().collect());
            }
            let running = branch.prefetches.iter_mut().map(|prefetch| {
                let limit_max = if is_mmr(prefetch.level) { MMR_HITS_MAX } else { usize::MAX };
                self.run(prefetch, prefetch.level.core.limit.max(round.limit_min.min(limit_max)), round)
            });
            let lists = try_join_all(running.collect::<Vec<_>>()).await?;
            let hits = match (&level.core.ranking, &round.among) {
                (_, None) if lists.is_empty() => engine.run_level(route, level, page, options).await?,
                (_, Some(ids)) if lists.is_empty() => {
                    let among = Filter { must: vec![Condition::HasId(ids.clone())], ..Filter::default() };
                    engine.run_level(route, &narrowed(level, among)?, page, options).await?
                }
                (Resolved::Fusion(fusion), _) => {
                    level.best_above_threshold(branch.rank_behind_earlier(fuse(fusion, &lists)), limit)
                }
                _ => engine.rank(route, level, &lists, page, options).await?,
            };
            branch.is_exhausted = if is_mmr(level) {
                fixed_candidates(level) == Some(hits.len())
            } else {
                hits.len() < limit
                    && (branch.is_past_threshold() || branch.prefetches.iter().all(|prefetch| prefetch.is_exhausted))
            };
            Ok(hits)
        })
    }

    /// Returns the hits that later rounds may take from MMR with a `candidates_limit`. Narrowing it would give it other candidates.
    async fn all_picks<'b>(
        self,
        branch: &'b mut Branch<'_>,
        limit: usize,
        candidate_count: usize,
    ) -> Result<&'b [ScoredHit], Error> {
        if branch.picks.is_none() {
            let round = Round { limit_min: self.limit_min().max(candidate_count.min(PREFETCH_LIMIT_MAX)), among: None };
            branch.picks = Some(self.run(&mut Branch::new(branch.level), limit.max(MMR_HITS_MAX), &round).await?);
        }
        Ok(branch.picks.as_deref().unwrap_or_default())
    }
}

/// Returns the `candidates_limit` of a level that uses MMR.
fn fixed_candidates(level: &Level) -> Option<usize> {
    match &level.core.ranking {
        Resolved::Mmr { mmr, .. } => mmr.candidates_limit,
        _ => None,
    }
}

fn is_mmr(level: &Level) -> bool {
    matches!(level.core.ranking, Resolved::Mmr { .. })
}

/// Returns the numbers of groups and of hits.
fn size(groups: &[HitsOfGroup]) -> (usize, usize) {
    (groups.len(), groups.iter().map(|(_, hits)| hits.len()).sum())
}

/// Returns the hits that the groups already have, with their new scores from `hits`, and the rest of `hits`.
fn rescored(groups: &[HitsOfGroup], hits: Vec<ScoredHit>) -> Result<(Keyed, Vec<ScoredHit>), Error> {
    let known: HashSet<_> = groups.iter().flat_map(|(_, hits)| hits).map(ScoredHit::point).collect();
    let (again, new): (Vec<_>, Vec<_>) = hits.into_iter().partition(|hit| known.contains(&hit.point()));
    let scores: HashMap<_, _> = again.iter().map(|hit| ((hit.place, &hit.id), hit.score)).collect();
    let mut kept = Keyed::new();
    for (id, hits) in groups {
        for hit in hits {
            quiver_meter::poll()?;
            let score = scores.get(&(hit.place, &hit.id)).copied().unwrap_or(hit.score);
            kept.push((ScoredHit { score, ..hit.clone() }, vec![id.clone()]));
        }
    }
    Ok((kept, new))
}

/// Compares two hits of a query. The better one is less.
pub(super) fn order(core: &Core, a: &ScoredHit, b: &ScoredHit) -> Ordering {
    match &core.ranking {
        Resolved::ById => a.id.cmp(&b.id),
        Resolved::Mmr { .. } | Resolved::Sample => Ordering::Equal,
        Resolved::OrderBy(order) => {
            let values = a.order_value.as_ref().zip(b.order_value.as_ref());
            let ascending = values.map_or(Ordering::Equal, |(a, b)| a.total_cmp(b)).then(a.id.cmp(&b.id));
            if order.direction == Direction::Asc { ascending } else { ascending.reverse() }
        }
        Resolved::Nearest(_) if !core.metric.is_larger_better() => a.score.total_cmp(&b.score),
        _ => b.score.total_cmp(&a.score),
    }
}

/// A level of the query, with what it remembers from earlier rounds.
struct Branch<'a> {
    level: &'a Level,
    prefetches: Vec<Branch<'a>>,
    /// Whether higher limits would not have given it more hits in the last round.
    is_exhausted: bool,
    /// For a fusion, all hits of its earlier rounds, best first.
    ranked: Vec<ScoredHit>,
    /// The result of [`Query::all_picks`], once a later round has needed it.
    picks: Option<Vec<ScoredHit>>,
}

impl Branch<'_> {
    fn new(level: &Level) -> Branch<'_> {
        let prefetches = level.prefetches.iter().map(Branch::new).collect();
        Branch { level, prefetches, is_exhausted: false, ranked: Vec::new(), picks: None }
    }

    /// Ranks the new hits of a fusion behind those of its earlier rounds, which keep their scores. A later round ranks the points of only a few
    /// groups, so its own scores are far too high. Instead, the scores continue to fall like reciprocal ranks.
    fn rank_behind_earlier(&mut self, hits: Vec<ScoredHit>) -> Vec<ScoredHit> {
        let (count, lowest) = (self.ranked.len(), self.ranked.last().map(|hit| hit.score));
        let earlier: HashMap<_, _> = self.ranked.iter().map(|hit| hit.point()).zip(0..).collect();
        let (mut places, mut new): (Vec<usize>, Vec<ScoredHit>) = Default::default();
        for hit in hits {
            match earlier.get(&hit.point()) {
                Some(place) => places.push(*place),
                None => new.push(hit),
            }
        }
        for (number, hit) in (1..).zip(&mut new) {
            let fallen = |lowest: f32| lowest - lowest.abs() * (number as f32 / (count + number) as f32);
            hit.score = lowest.map_or(hit.score, fallen).max(f32::MIN);
        }
        places.sort_unstable();
        self.ranked.extend(new);
        places.into_iter().chain(count..self.ranked.len()).map(|place| self.ranked[place].clone()).collect()
    }

    /// Returns whether it is a fusion whose further hits would fail its threshold.
    fn is_past_threshold(&self) -> bool {
        self.ranked.last().zip(self.level.core.score_threshold).is_some_and(|(last, threshold)| last.score < threshold)
    }
}

/// Returns a copy of a level without prefetches that finds only the points that pass the filter.
pub(super) fn narrowed(level: &Level, filter: Filter) -> Result<Level, Error> {
    let mut level = level.clone();
    let own = level.core.filter.as_deref().cloned().unwrap_or_default();
    Arc::make_mut(&mut level.core).filter = Some(own.merged(filter)).filter(|all| !all.is_empty()).map(Arc::new);
    quiver_meter::poll()?;
    Ok(level)
}
