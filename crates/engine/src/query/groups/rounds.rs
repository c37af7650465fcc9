//! Groups the hits of a query that cannot simply be asked for more: one with prefetches, an MMR query or a sample.
//!
//! The query is repeated with wider prefetches for as long as its groups are not full. Later rounds score only the points that the groups
//! can use, because one group with few points would otherwise make it score all that the widest prefetches find. They cannot do that if
//! the scores come from a fusion: leaving out points would raise the ranks of the others.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use quiver_model::query::GroupId;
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

/// What all levels share in one round.
#[derive(Clone, Copy)]
struct Round<'a> {
    engine: &'a Engine,
    route: &'a CollectionRoute,
    options: ReadOptions,
    /// It is `None` if every point is scored.
    missing: Option<&'a Missing<'a>>,
}

impl Engine {
    pub(super) async fn grouped_in_rounds(
        &self,
        route: &CollectionRoute,
        mut level: Level,
        grouping: &Grouping,
        options: ReadOptions,
    ) -> Result<Vec<HitsOfGroup>, Error> {
        let limit = match level.core.ranking {
            Resolved::Mmr { .. } => grouping.hit_count().saturating_mul(GROWTH).min(MMR_HITS_MAX),
            _ => usize::MAX,
        };
        let size = |groups: &[HitsOfGroup]| (groups.len(), groups.iter().map(|(_, hits)| hits.len()).sum::<usize>());
        let (mut groups, mut lists) = (Vec::new(), Lists::new());
        for (number, least) in PREFETCH_LIMITS.into_iter().enumerate() {
            if !widen_prefetches(&mut level, least) && number > 0 {
                continue;
            }
            if uses_ranks(&level) {
                lists.clear();
            }
            let missing = (!lists.is_empty()).then(|| Missing::new(&groups, grouping));
            let round = Round { engine: self, route, options, missing: missing.as_ref() };
            let (hits, is_past_threshold) = round.run(&level, limit, &mut lists).await?;
            let mut keyed = self.keys_of(route, &level, &hits, grouping, options).await?.hits;
            missing.iter().for_each(|missing| missing.leave_out_other_groups(&mut keyed));
            let new = grouping.groups(&keyed)?;
            // MMR and a threshold on a fusion may drop earlier hits.
            if size(&new) >= size(&groups) {
                groups = new;
            }
            if is_past_threshold || size(&groups).1 == grouping.hit_count() {
                break;
            }
        }
        Ok(groups)
    }
}

impl<'a> Round<'a> {
    /// Returns the best hits of a level, and whether wider prefetches are unlikely to add any that pass its threshold. What its
    /// prefetches find is appended to `found`, because a wider sample, for example, need not have the earlier hits.
    fn run<'b>(
        self,
        level: &'b Level,
        limit: usize,
        found: &'b mut Lists,
    ) -> BoxFuture<'b, Result<(Vec<ScoredHit>, bool), Error>>
    where
        'a: 'b,
    {
        let (Round { engine, route, options, .. }, page) = (self, Page { offset: 0, limit });
        Box::pin(async move {
            if level.prefetches.is_empty() {
                return Ok((engine.run_level(route, &self.narrowed(level)?, page, options).await?, false));
            }
            let below =
                |prefetch: &'b Level| async move { self.run(prefetch, prefetch.core.limit, &mut Lists::new()).await };
            let new = try_join_all(level.prefetches.iter().map(below)).await?;
            found.resize_with(new.len(), Vec::new);
            found.iter_mut().zip(new).for_each(|(list, (new, _))| append_new(list, new));
            let thinned = self.thinned(level, found).await?;
            let lists = thinned.as_ref().unwrap_or(found);
            let hits = engine.rank(route, level, lists, page, options).await?;
            let worse_halves = lists.iter().flat_map(|list| &list[list.len() / 2..]);
            let is_past =
                rescores(level) && level.core.score_threshold.is_some() && have_many_failed(worse_halves, &hits);
            Ok((engine.with_prefetch_scores(route, level, hits, found)?, is_past))
        })
    }

    /// Restricts a search to the points that the groups can use. Without an index, that would read the payloads of the whole collection.
    fn narrowed(self, level: &Level) -> Result<Level, Error> {
        let mut level = level.clone();
        if let Some(missing) = self.missing.filter(|missing| is_indexed(self.route, &missing.grouping.path)) {
            let own = level.core.filter.as_deref().cloned().unwrap_or_default();
            Arc::make_mut(&mut level.core).filter = Some(Arc::new(own.merged(missing.filter())));
            quiver_meter::poll()?;
        }
        Ok(level)
    }

    /// Returns the lists without the points that the groups cannot use, if the level would score each of them.
    async fn thinned(self, level: &Level, lists: &[Vec<ScoredHit>]) -> Result<Option<Lists>, Error> {
        let scores_each = rescores(level) || matches!(level.core.ranking, Resolved::Mmr { .. });
        let Some(missing) = self.missing.filter(|_| scores_each) else { return Ok(None) };
        let mut thinned = Vec::with_capacity(lists.len());
        for (prefetch, list) in level.prefetches.iter().zip(lists) {
            let keyed = self.engine.keys_of(self.route, prefetch, list, missing.grouping, self.options).await?.hits;
            thinned
                .push(keyed.into_iter().filter(|(hit, own)| missing.can_use(hit, own)).map(|(hit, _)| hit).collect());
        }
        Ok(Some(thinned))
    }
}

/// Whether a level gives each hit of its prefetches a new score that does not depend on the other hits.
fn rescores(level: &Level) -> bool {
    matches!(level.core.ranking, Resolved::Nearest(_) | Resolved::Custom(_) | Resolved::Formula(_))
}

/// Whether the scores of a level may depend on which other points its prefetches have found.
fn uses_ranks(level: &Level) -> bool {
    match level.core.ranking {
        Resolved::Fusion(_) => true,
        Resolved::Formula(_) => level.prefetches.iter().any(uses_ranks),
        _ => false,
    }
}

fn append_new(list: &mut Vec<ScoredHit>, mut new: Vec<ScoredHit>) {
    let present: HashSet<_> = list.iter().map(ScoredHit::point).collect();
    new.retain(|hit| !present.contains(&hit.point()));
    list.extend(new);
}

/// Whether there are enough candidates to judge by, and none of them is among the `hits`.
fn have_many_failed<'a>(mut candidates: impl Iterator<Item = &'a ScoredHit> + Clone, hits: &[ScoredHit]) -> bool {
    let passed: HashSet<_> = hits.iter().map(ScoredHit::point).collect();
    candidates.clone().count() >= PREFETCH_LIMITS[0] / 2 && !candidates.any(|hit| passed.contains(&hit.point()))
}

/// Raises the limits of all prefetches below a level to `least`. Returns whether one was lower.
fn widen_prefetches(level: &mut Level, least: usize) -> bool {
    let mut is_changed = false;
    for prefetch in &mut level.prefetches {
        let is_mmr = matches!(prefetch.core.ranking, Resolved::Mmr { .. });
        let own = if is_mmr { least.min(MMR_HITS_MAX) } else { least };
        if prefetch.core.limit < own {
            (Arc::make_mut(&mut prefetch.core).limit, is_changed) = (own, true);
        }
        is_changed |= widen_prefetches(prefetch, least);
    }
    is_changed
}

/// What the groups of a round still lack.
struct Missing<'a> {
    grouping: &'a Grouping,
    full: HashSet<&'a GroupId>,
    /// The groups that lack hits, or `None` if there is room for new groups too.
    short: Option<HashSet<&'a GroupId>>,
    /// The hits of the full groups. They are scored again, so that all groups are in one order.
    kept: BTreeSet<PointId>,
}

impl<'a> Missing<'a> {
    fn new(groups: &'a [HitsOfGroup], grouping: &'a Grouping) -> Missing<'a> {
        let (full, short): (Vec<_>, Vec<_>) = groups.iter().partition(|(_, hits)| hits.len() == grouping.group_size);
        Missing {
            grouping,
            kept: full.iter().flat_map(|(_, hits)| hits).map(|hit| hit.id.clone()).collect(),
            full: full.into_iter().map(|(id, _)| id).collect(),
            short: (groups.len() == grouping.group_count).then(|| short.into_iter().map(|(id, _)| id).collect()),
        }
    }

    fn can_use(&self, hit: &ScoredHit, groups: &[GroupId]) -> bool {
        let is_open = |id| self.short.as_ref().map_or_else(|| !self.full.contains(id), |short| short.contains(id));
        self.kept.contains(&hit.id) || groups.iter().any(is_open)
    }

    /// Returns a filter that all points pass that the groups can use.
    fn filter(&self) -> Filter {
        let open = match &self.short {
            Some(short) => in_groups(&self.grouping.path, short.iter().copied()),
            None => outside_groups(&self.grouping.path, self.full.iter().copied()),
        };
        Filter {
            should: vec![Condition::Filter(Box::new(open)), Condition::HasId(self.kept.clone())],
            ..Filter::default()
        }
    }

    /// If there is no room for new groups, a point must not bring one that it is in too. Its other points have not been scored.
    fn leave_out_other_groups(&self, hits: &mut Keyed) {
        if let Some(short) = &self.short {
            hits.iter_mut().for_each(|(_, own)| own.retain(|id| short.contains(id) || self.full.contains(id)));
        }
    }
}
