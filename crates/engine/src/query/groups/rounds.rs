//! Groups the hits of a query that cannot simply be asked for more, because it has prefetches or uses MMR.
//!
//! The query is repeated for as long as its groups are not full. All rounds have the same limits, but later ones search only among the
//! points of the *open* groups, which are those that are short or not found yet. So no round costs much more than the query itself.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use quiver_model::query::{Direction, GroupId};
use quiver_model::{Condition, Filter};

use super::survey::Survey;
use super::{GROWTH, Grouping, HitsOfGroup, Keyed, in_groups, is_indexed, outside_groups};
use crate::merge::{Page, ScoredHit};
use crate::query::fusion::fuse;
use crate::query::resolve::{Core, Level, Resolved, is_of_vector};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// The least limit of each prefetch, because its own limit may leave most groups empty.
const PREFETCH_LIMIT_MIN: usize = 100;
/// Grouping raises no limit beyond this. The later rounds together get about as many hits from each prefetch.
const PREFETCH_HITS_MAX: usize = 10_000;
/// This many later rounds are allowed even if each is large.
const LATER_ROUNDS_MIN: usize = 4;
/// Hits that grouping asks of MMR, which compares each candidate with all picked ones.
const MMR_HITS_MAX: usize = 1_000;

impl Engine {
    pub(super) async fn grouped_in_rounds(
        &self,
        route: &CollectionRoute,
        level: Level,
        grouping: &Grouping,
        options: ReadOptions,
    ) -> Result<Vec<HitsOfGroup>, Error> {
        let limit_min = grouping.hit_count().clamp(PREFETCH_LIMIT_MIN, PREFETCH_HITS_MAX);
        let limit = match level.core.ranking {
            Resolved::Mmr { .. } => grouping.hit_count().saturating_mul(GROWTH).min(MMR_HITS_MAX),
            _ => usize::MAX,
        };
        let round = Round { engine: self, route, options, limit_min };
        let mut root = Branch::new(&level);
        let hits = round.run(&mut root, limit, None).await?;
        let mut found = self.keys_of(route, &level, &hits, grouping, options).await?.hits;
        let mut groups = grouping.groups(&found)?;
        if level.prefetches.is_empty() {
            return Ok(groups);
        }
        let mut survey =
            (!is_indexed(route, &grouping.path)).then(|| Survey::new(self, route, &level, grouping, options));
        for _ in 0..LATER_ROUNDS_MIN.max(PREFETCH_HITS_MAX / limit_min) {
            let open = OpenGroups::new(&groups, grouping);
            if open.missing_count == 0 || root.is_past_threshold() {
                break;
            }
            let usable = match &mut survey {
                Some(survey) => survey.usable_points(&open, &found).await?,
                None => Some(Condition::Filter(Box::new(open.filter()))),
            };
            let Some(usable) = usable else { break };
            // A formula gives a point a higher score if more prefetches find it, which is easier now. So the earlier hits get that chance too.
            let kept = groups.iter().flat_map(|(_, hits)| hits).map(|hit| hit.id.clone());
            let among = Filter { should: vec![usable, Condition::HasId(kept.collect())], ..Filter::default() };
            let hits = update_scores(&mut found, round.run(&mut root, limit, Some(&among)).await?);
            let mut new = self.keys_of(route, &level, &hits, grouping, options).await?.hits;
            // A point must not bring a closed group that it is in too, because the other points of that were not searched.
            new.iter_mut().for_each(|(_, ids)| ids.retain(|id| open.contains(id)));
            found.extend(new);
            found.sort_by(|(a, _), (b, _)| order(&level.core, a, b));
            let more = grouping.groups(&found)?;
            if size(&more) <= size(&groups) {
                break;
            }
            groups = more;
        }
        Ok(groups)
    }
}

/// Returns the numbers of groups and of hits.
fn size(groups: &[HitsOfGroup]) -> (usize, usize) {
    (groups.len(), groups.iter().map(|(_, hits)| hits.len()).sum())
}

/// Gives the points that were `found` before their scores among `hits`, and returns the other hits.
fn update_scores(found: &mut Keyed, hits: Vec<ScoredHit>) -> Vec<ScoredHit> {
    let known: HashSet<_> = found.iter().map(|(hit, _)| hit.point()).collect();
    let (again, new): (Vec<_>, Vec<_>) = hits.into_iter().partition(|hit| known.contains(&hit.point()));
    let scores: HashMap<_, _> = again.iter().map(|hit| ((hit.place, &hit.id), hit.score)).collect();
    for (hit, _) in found {
        hit.score = scores.get(&(hit.place, &hit.id)).copied().unwrap_or(hit.score);
    }
    new
}

/// Compares two hits of a query. The better one is less.
fn order(core: &Core, a: &ScoredHit, b: &ScoredHit) -> Ordering {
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

/// The groups that can take more hits.
pub(super) struct OpenGroups<'a> {
    grouping: &'a Grouping,
    /// Whether groups have yet to be found. If so, all are open except the `listed` ones, and otherwise only those.
    takes_new: bool,
    listed: HashSet<&'a GroupId>,
    /// The number of hits that they lack together.
    pub(super) missing_count: usize,
}

impl<'a> OpenGroups<'a> {
    fn new(groups: &'a [HitsOfGroup], grouping: &'a Grouping) -> OpenGroups<'a> {
        let takes_new = groups.len() < grouping.group_count;
        let listed = groups.iter().filter(|(_, hits)| (hits.len() == grouping.group_size) == takes_new);
        let missing_count = grouping.hit_count() - groups.iter().map(|(_, hits)| hits.len()).sum::<usize>();
        OpenGroups { grouping, takes_new, listed: listed.map(|(id, _)| id).collect(), missing_count }
    }

    pub(super) fn contains(&self, id: &GroupId) -> bool {
        self.listed.contains(id) != self.takes_new
    }

    /// Returns a filter that all of their points pass.
    fn filter(&self) -> Filter {
        let (path, ids) = (&self.grouping.path, self.listed.iter().copied());
        if self.takes_new { outside_groups(path, ids) } else { in_groups(path, ids) }
    }
}

/// A level of the query, with what it remembers from earlier rounds.
struct Branch<'a> {
    level: &'a Level,
    prefetches: Vec<Branch<'a>>,
    /// For a fusion, all hits of its earlier rounds, best first.
    ranked: Vec<ScoredHit>,
}

impl Branch<'_> {
    fn new(level: &Level) -> Branch<'_> {
        Branch { level, prefetches: level.prefetches.iter().map(Branch::new).collect(), ranked: Vec::new() }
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

    /// Returns whether it can have no further hits, because they would have to pass a fusion that has reached its threshold.
    fn is_past_threshold(&self) -> bool {
        self.ranked.last().zip(self.level.core.score_threshold).is_some_and(|(last, threshold)| last.score < threshold)
            || (!self.prefetches.is_empty() && self.prefetches.iter().all(Branch::is_past_threshold))
    }
}

/// What all levels and rounds share.
#[derive(Clone, Copy)]
struct Round<'a> {
    engine: &'a Engine,
    route: &'a CollectionRoute,
    options: ReadOptions,
    /// The least limit of each prefetch.
    limit_min: usize,
}

impl<'a> Round<'a> {
    /// Returns the best hits of a level. In a later round, these are only the points that pass `among`.
    fn run<'b>(
        self,
        branch: &'b mut Branch<'_>,
        limit: usize,
        among: Option<&'b Filter>,
    ) -> BoxFuture<'b, Result<Vec<ScoredHit>, Error>>
    where
        'a: 'b,
    {
        let (Round { engine, route, options, limit_min }, page) = (self, Page { offset: 0, limit });
        Box::pin(async move {
            let level = branch.level;
            if level.prefetches.is_empty() {
                let narrowed = among.map(|among| narrowed(level, among.clone())).transpose()?;
                return engine.run_level(route, narrowed.as_ref().unwrap_or(level), page, options).await;
            }
            let among = among.map(|among| scorable(level, among)).transpose()?;
            let running = branch.prefetches.iter_mut().map(|prefetch| {
                let is_mmr = matches!(prefetch.level.core.ranking, Resolved::Mmr { .. });
                let limit = prefetch.level.core.limit.max(if is_mmr { limit_min.min(MMR_HITS_MAX) } else { limit_min });
                self.run(prefetch, limit, among.as_ref())
            });
            let lists = try_join_all(running.collect::<Vec<_>>()).await?;
            let Resolved::Fusion(fusion) = &level.core.ranking else {
                return engine.rank(route, level, &lists, page, options).await;
            };
            Ok(level.best_above_threshold(branch.rank_behind_earlier(fuse(fusion, &lists)), limit))
        })
    }
}

/// Returns a copy of an innermost prefetch that finds only the points that pass the filter.
pub(super) fn narrowed(level: &Level, filter: Filter) -> Result<Level, Error> {
    let mut level = level.clone();
    let own = level.core.filter.as_deref().cloned().unwrap_or_default();
    Arc::make_mut(&mut level.core).filter = Some(own.merged(filter)).filter(|all| !all.is_empty()).map(Arc::new);
    quiver_meter::poll()?;
    Ok(level)
}

/// Restricts a filter to the points that have the vector of a level. Others would take their places in its prefetches in every round.
pub(super) fn scorable(level: &Level, filter: &Filter) -> Result<Filter, Error> {
    let mut filter = filter.clone();
    filter.must.extend(is_of_vector(&level.core.ranking).then(|| Condition::HasVector(level.core.using.clone())));
    quiver_meter::poll()?;
    Ok(filter)
}
