//! Groups the hits of a query that cannot simply be asked for more: one with prefetches, an MMR query or a sample.
//!
//! The query is repeated with wider prefetches for as long as its groups are not full. Later rounds score only the first points that each
//! group can use, because one short group would otherwise make them score all that the widest prefetches find. Below RRF, they also score
//! the points of the first round again: leaving those out would raise the ranks of the others. Below DBSF, they score all points, because
//! it scales each list by its mean and deviation.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use quiver_model::query::{Fusion, GroupId};
use quiver_model::{Condition, Filter, PointId};

use super::{GROWTH, Grouping, HitsOfGroup, Keyed, in_groups, is_indexed, outside_groups};
use crate::merge::{Page, ScoredHit};
use crate::query::resolve::{Level, Resolved};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// The least limit of each prefetch in each round, because its own limit may leave most groups empty.
const PREFETCH_LIMITS: [usize; 3] = [100, 1_000, 10_000];
/// Hits that grouping asks of MMR, which compares each candidate with all picked ones.
const MMR_HITS_MAX: usize = 1_000;

/// The hits of each prefetch of a level.
type Lists = Vec<Vec<ScoredHit>>;

/// The groups that could have used a point that was not scored.
type PassedOver = HashSet<GroupId>;

/// What a level has found in one round.
struct Outcome {
    hits: Vec<ScoredHit>,
    /// Whether further rounds are unlikely to add hits.
    is_last: bool,
    /// It includes the levels below.
    passed_over: PassedOver,
}

/// What all levels share in one round.
#[derive(Clone, Copy)]
struct Round<'a> {
    engine: &'a Engine,
    route: &'a CollectionRoute,
    options: ReadOptions,
    /// The least limit of each prefetch.
    limit_min: usize,
    /// Whether the scores of the query depend on the ranks in its prefetches.
    keeps_ranks: bool,
    /// It is `None` if every point is scored.
    missing: Option<&'a Missing<'a>>,
    /// This many times the groups and hits that are needed are scored.
    choice: usize,
}

impl Engine {
    pub(super) async fn grouped_in_rounds(
        &self,
        route: &CollectionRoute,
        level: Level,
        grouping: &Grouping,
        options: ReadOptions,
    ) -> Result<Vec<HitsOfGroup>, Error> {
        let limit = match level.core.ranking {
            Resolved::Mmr { .. } => grouping.hit_count().saturating_mul(GROWTH).min(MMR_HITS_MAX),
            _ => usize::MAX,
        };
        let size = |groups: &[HitsOfGroup]| (groups.len(), groups.iter().map(|(_, hits)| hits.len()).sum::<usize>());
        let (mut groups, mut lists) = (Vec::new(), Lists::new());
        let (mut limit_min, mut choice) = (PREFETCH_LIMITS[0], GROWTH);
        let keeps_ranks = is_scored_by(&level, |_| true);
        let scores_all = is_scored_by(&level, |fusion| !matches!(fusion, Fusion::Rrf { .. }));
        loop {
            let missing = (!lists.is_empty() && !scores_all).then(|| Missing::new(&groups, grouping));
            if keeps_ranks {
                lists.clear();
            }
            let round =
                Round { engine: self, route, options, limit_min, keeps_ranks, missing: missing.as_ref(), choice };
            let Outcome { hits, is_last, passed_over } = round.run(&level, limit, &mut lists).await?;
            let mut keyed = self.keys_of(route, &level, &hits, grouping, options).await?.hits;
            missing.iter().for_each(|missing| missing.leave_out_other_groups(&mut keyed));
            let new = grouping.groups(&keyed)?;
            // MMR and a threshold on a fusion may drop earlier hits.
            if size(&new) >= size(&groups) {
                groups = new;
            }
            if is_last || size(&groups).1 == grouping.hit_count() {
                return Ok(groups);
            }
            if Missing::new(&groups, grouping).lacks_hits_of(&passed_over) {
                // The chosen points have failed a threshold, or they lack the vector.
                choice = choice.saturating_mul(GROWTH * GROWTH);
            } else if let Some(wider) = PREFETCH_LIMITS.into_iter().find(|wider| widens(&level, limit_min, *wider)) {
                limit_min = wider;
            } else {
                return Ok(groups);
            }
        }
    }
}

impl<'a> Round<'a> {
    /// Returns the best hits of a level. What its prefetches find is appended to `found`, because a wider sample, for example, need not
    /// have the earlier hits.
    fn run<'b>(self, level: &'b Level, limit: usize, found: &'b mut Lists) -> BoxFuture<'b, Result<Outcome, Error>>
    where
        'a: 'b,
    {
        let (Round { engine, route, options, .. }, page) = (self, Page { offset: 0, limit });
        Box::pin(async move {
            if level.prefetches.is_empty() {
                let hits = engine.run_level(route, &self.narrowed(level)?, page, options).await?;
                // These drop repeated IDs after they have applied the limit.
                let is_last =
                    hits.len() < limit && !matches!(level.core.ranking, Resolved::Mmr { .. } | Resolved::Sample);
                return Ok(Outcome { hits, is_last, passed_over: PassedOver::new() });
            }
            // A formula reads no more than grouping does. It needs a point's score from every prefetch that has found it.
            let own = if matches!(level.core.ranking, Resolved::Formula(_)) { self.with_all_usable() } else { self };
            let lower = if level.prefetches.len() > 1 { own } else { self };
            let below = |prefetch: &'b Level| async move {
                lower.run(prefetch, limit_of(prefetch, self.limit_min), &mut Lists::new()).await
            };
            let new = try_join_all(level.prefetches.iter().map(below)).await?;
            let are_all_last = new.iter().all(|outcome| outcome.is_last);
            found.resize_with(new.len(), Vec::new);
            let mut passed_over_below = Vec::new();
            for (list, outcome) in found.iter_mut().zip(new) {
                append_new(list, outcome.hits);
                passed_over_below.extend(outcome.passed_over);
            }
            let mut passed_over = PassedOver::new();
            let thinned = own.thinned(level, found, &mut passed_over).await?;
            let lists = thinned.as_ref().unwrap_or(found);
            let hits = engine.rank(route, level, lists, page, options).await?;
            // If the limit has cut the hits, a higher one adds more.
            let is_last = hits.len() < limit
                && ((are_all_last && passed_over.is_empty()) || is_past_threshold(level, lists, &hits));
            passed_over.extend(passed_over_below);
            Ok(Outcome { hits: engine.with_prefetch_scores(route, level, hits, found)?, is_last, passed_over })
        })
    }

    /// Returns a round that scores every point that the groups can use.
    fn with_all_usable(self) -> Round<'a> {
        Round { choice: usize::MAX, ..self }
    }

    /// Restricts a search to the points that the groups can use. Without an index, that would read the payloads of the whole collection.
    fn narrowed(self, level: &Level) -> Result<Level, Error> {
        let mut level = level.clone();
        if let Some(missing) = self.missing
            && !self.keeps_ranks
            && is_indexed(self.route, &missing.grouping.path)
        {
            let own = level.core.filter.as_deref().cloned().unwrap_or_default();
            Arc::make_mut(&mut level.core).filter = Some(Arc::new(own.merged(missing.filter())));
            quiver_meter::poll()?;
        }
        Ok(level)
    }

    /// Returns the lists with only the points that are chosen for the groups, if the level would score each of them.
    async fn thinned(self, level: &Level, lists: &Lists, passed_over: &mut PassedOver) -> Result<Option<Lists>, Error> {
        let is_thinned = match level.core.ranking {
            Resolved::Nearest(_) | Resolved::Custom(_) => true,
            Resolved::Formula(_) | Resolved::Mmr { .. } => !self.keeps_ranks,
            _ => false,
        };
        let Some(missing) = self.missing.filter(|_| is_thinned) else { return Ok(None) };
        let mut thinned = Lists::new();
        for (prefetch, list) in level.prefetches.iter().zip(lists) {
            let kept_count = if self.keeps_ranks { limit_of(prefetch, PREFETCH_LIMITS[0]) } else { 0 };
            let (kept, rest) = list.split_at(kept_count.min(list.len()));
            let keyed = self.engine.keys_of(self.route, prefetch, rest, missing.grouping, self.options).await?.hits;
            thinned.push([kept, &missing.choose(&keyed, self.choice, passed_over)?].concat());
        }
        Ok(Some(thinned))
    }
}

/// Whether the scores of a level come from a fusion of this kind.
fn is_scored_by(level: &Level, is_of_kind: fn(&Fusion) -> bool) -> bool {
    match &level.core.ranking {
        Resolved::Fusion(fusion) if is_of_kind(fusion) => true,
        Resolved::Fusion(_) | Resolved::Formula(_) => {
            level.prefetches.iter().any(|below| is_scored_by(below, is_of_kind))
        }
        _ => false,
    }
}

fn append_new(list: &mut Vec<ScoredHit>, mut new: Vec<ScoredHit>) {
    let present: HashSet<_> = list.iter().map(ScoredHit::point).collect();
    new.retain(|hit| !present.contains(&hit.point()));
    list.extend(new);
}

/// Whether so many candidates have failed the threshold of a level that later ones are unlikely to pass it.
fn is_past_threshold(level: &Level, lists: &Lists, hits: &[ScoredHit]) -> bool {
    const FAILED_MIN: usize = PREFETCH_LIMITS[0] / 2;
    match level.core.ranking {
        _ if level.core.score_threshold.is_none() => false,
        Resolved::Fusion(_) => lists.iter().any(|list| list.len() / 2 >= FAILED_MIN.max(hits.len())),
        Resolved::Nearest(_) | Resolved::Custom(_) | Resolved::Formula(_) => {
            let passed: HashSet<_> = hits.iter().map(ScoredHit::point).collect();
            let mut worse_halves = lists.iter().flat_map(|list| &list[list.len() / 2..]);
            worse_halves.clone().count() >= FAILED_MIN && !worse_halves.any(|hit| passed.contains(&hit.point()))
        }
        _ => false,
    }
}

/// Returns the limit of a prefetch in a round that raises all limits to `limit_min`.
fn limit_of(prefetch: &Level, limit_min: usize) -> usize {
    let is_mmr = matches!(prefetch.core.ranking, Resolved::Mmr { .. });
    prefetch.core.limit.max(if is_mmr { limit_min.min(MMR_HITS_MAX) } else { limit_min })
}

/// Whether a prefetch below a level gets a higher limit if the least limit changes like this.
fn widens(level: &Level, from: usize, to: usize) -> bool {
    level
        .prefetches
        .iter()
        .any(|prefetch| limit_of(prefetch, to) > limit_of(prefetch, from) || widens(prefetch, from, to))
}

/// What the groups of a round still lack.
struct Missing<'a> {
    grouping: &'a Grouping,
    full: HashSet<&'a GroupId>,
    /// The groups that lack hits.
    short: HashSet<&'a GroupId>,
    /// The number of groups that have yet to be found.
    new_count: usize,
    /// The hits that the groups have. They are scored again, so that all groups are in one order.
    kept: BTreeSet<PointId>,
}

impl<'a> Missing<'a> {
    fn new(groups: &'a [HitsOfGroup], grouping: &'a Grouping) -> Missing<'a> {
        let (full, short): (Vec<_>, Vec<_>) = groups.iter().partition(|(_, hits)| hits.len() == grouping.group_size);
        Missing {
            grouping,
            kept: groups.iter().flat_map(|(_, hits)| hits).map(|hit| hit.id.clone()).collect(),
            full: full.into_iter().map(|(id, _)| id).collect(),
            short: short.into_iter().map(|(id, _)| id).collect(),
            new_count: grouping.group_count - groups.len(),
        }
    }

    fn is_open(&self, id: &GroupId) -> bool {
        if self.new_count > 0 { !self.full.contains(id) } else { self.short.contains(id) }
    }

    fn lacks_hits_of(&self, ids: &PassedOver) -> bool {
        ids.iter().any(|id| self.is_open(id))
    }

    /// Returns the hits of a prefetch that are worth scoring: as many usable ones as the first round scores, and after those only the first
    /// few of each short group and of the first few new groups.
    fn choose(&self, hits: &Keyed, choice: usize, passed_over: &mut PassedOver) -> Result<Vec<ScoredHit>, Error> {
        let [size_max, mut new_left] = [self.grouping.group_size, self.new_count].map(|n| n.saturating_mul(choice));
        let mut sizes: HashMap<&GroupId, usize> = self.short.iter().map(|id| (*id, 0)).collect();
        let (mut chosen, mut usable_count) = (Vec::new(), 0);
        for (hit, own) in hits {
            quiver_meter::poll()?;
            let mut open = own.iter().filter(|id| self.is_open(id)).peekable();
            usable_count += usize::from(open.peek().is_some());
            let has_room = |id| sizes.get(id).map_or(new_left > 0, |size| *size < size_max);
            let is_early = open.peek().is_some() && usable_count <= PREFETCH_LIMITS[0];
            if !(is_early || self.kept.contains(&hit.id) || open.clone().any(has_room)) {
                passed_over.extend(open.cloned());
                continue;
            }
            for id in open {
                new_left = new_left.saturating_sub(usize::from(!sizes.contains_key(id)));
                *sizes.entry(id).or_default() += 1;
            }
            chosen.push(hit.clone());
        }
        Ok(chosen)
    }

    /// Returns a filter that all points pass that the groups can use.
    fn filter(&self) -> Filter {
        let open = match self.new_count {
            0 => in_groups(&self.grouping.path, self.short.iter().copied()),
            _ => outside_groups(&self.grouping.path, self.full.iter().copied()),
        };
        Filter {
            should: vec![Condition::Filter(Box::new(open)), Condition::HasId(self.kept.clone())],
            ..Filter::default()
        }
    }

    /// If there is no room for new groups, a point must not bring one that it is in too. Its other points have not been scored.
    fn leave_out_other_groups(&self, hits: &mut Keyed) {
        if self.new_count == 0 {
            hits.iter_mut().for_each(|(_, own)| own.retain(|id| self.short.contains(id) || self.full.contains(id)));
        }
    }
}
