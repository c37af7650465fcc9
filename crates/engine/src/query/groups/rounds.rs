//! Groups the hits of a query that cannot simply be asked for more: one with prefetches, an MMR query or a sample.
//!
//! The query is repeated with wider prefetches for as long as its groups are not full. Later rounds score only the points that the groups
//! can use, because one group with few points would otherwise make it score all that the widest prefetches find.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use quiver_model::query::GroupId;
use quiver_model::{Condition, Filter, PointId};

use super::{GROWTH, Grouping, HitsOfGroup, in_groups, is_indexed, outside_groups};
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
        if level.prefetches.is_empty() {
            return Ok(grouping.groups(&self.keyed(route, &level, limit, grouping, options).await?.hits)?);
        }
        let hit_count = |groups: &[HitsOfGroup]| groups.iter().map(|(_, hits)| hits.len()).sum::<usize>();
        let (mut groups, mut earlier) = (Vec::new(), Lists::new());
        for (round, least) in PREFETCH_LIMITS.into_iter().enumerate() {
            if !widen_prefetches(&mut level, least) && round > 0 {
                continue;
            }
            let mut lists = match round {
                0 => self.run_prefetches(route, &level, options).await?,
                _ => self.usable_prefetches(route, &level, &Missing::new(&groups, grouping), options).await?,
            };
            let lengths: Vec<usize> = lists.iter().map(Vec::len).collect();
            if rescores(&level) {
                carry_over(&mut lists, earlier, &groups);
            }
            let hits = self.rank_prefetched(route, &level, &lists, Page { offset: 0, limit }, options).await?;
            let found = grouping.groups(&self.keys_of(route, &level, &hits, grouping, options).await?.hits)?;
            if hit_count(&found) >= hit_count(&groups) {
                groups = found;
            }
            let worse_halves = lists.iter().zip(lengths).flat_map(|(list, len)| &list[len / 2..len]);
            let has_threshold = rescores(&level) && level.core.score_threshold.is_some();
            if hit_count(&groups) == grouping.hit_count() || (has_threshold && have_many_failed(worse_halves, &hits)) {
                break;
            }
            earlier = lists;
        }
        Ok(groups)
    }

    /// Runs the prefetches of the root in a later round.
    async fn usable_prefetches(
        &self,
        route: &CollectionRoute,
        root: &Level,
        missing: &Missing<'_>,
        options: ReadOptions,
    ) -> Result<Lists, Error> {
        // The scores of a fusion depend on the other points that it gets, and a formula may use them.
        let uses_ranks = matches!(root.core.ranking, Resolved::Formula(_)) && has_fusion(root);
        // Without an index, a filter would read the payloads of the whole collection.
        if !rescores(root) || uses_ranks || !is_indexed(route, &missing.grouping.path) {
            return self.thinned_prefetches(route, root, missing, options).await;
        }
        let (mut root, usable) = (root.clone(), missing.filter());
        for core in root.cores() {
            let own = core.filter.as_deref().cloned().unwrap_or_default();
            core.filter = Some(Arc::new(own.merged(usable.clone())));
            quiver_meter::poll()?;
        }
        self.run_prefetches(route, &root, options).await
    }

    /// Runs the prefetches of a level. At any depth, points that the groups cannot use are dropped before they would be scored.
    fn thinned_prefetches<'a>(
        &'a self,
        route: &'a CollectionRoute,
        level: &'a Level,
        missing: &'a Missing<'_>,
        options: ReadOptions,
    ) -> BoxFuture<'a, Result<Lists, Error>> {
        let thinned = move |below: &'a Level| async move {
            let page = Page { offset: 0, limit: below.core.limit };
            let hits = if below.prefetches.is_empty() {
                self.run_level(route, below, page, options).await?
            } else {
                let lists = self.thinned_prefetches(route, below, missing, options).await?;
                self.rank_prefetched(route, below, &lists, page, options).await?
            };
            if !rescores(level) && !matches!(level.core.ranking, Resolved::Mmr { .. }) {
                return Ok(hits);
            }
            let keyed = self.keys_of(route, below, &hits, missing.grouping, options).await?.hits.into_iter();
            Ok(keyed.filter(|(hit, own)| missing.can_use(hit, own)).map(|(hit, _)| hit).collect())
        };
        Box::pin(try_join_all(level.prefetches.iter().map(thinned)))
    }
}

/// Whether a level gives each hit of its prefetches a new score that does not depend on the other hits.
fn rescores(level: &Level) -> bool {
    !level.prefetches.is_empty()
        && matches!(level.core.ranking, Resolved::Nearest(_) | Resolved::Custom(_) | Resolved::Formula(_))
}

fn has_fusion(level: &Level) -> bool {
    matches!(level.core.ranking, Resolved::Fusion(_)) || level.prefetches.iter().any(has_fusion)
}

/// Adds the hits of the groups to the lists that had them in the earlier round. A wider sample, for example, need not find them again.
fn carry_over(lists: &mut Lists, earlier: Lists, groups: &[HitsOfGroup]) {
    let kept: HashSet<_> = groups.iter().flat_map(|(_, hits)| hits).map(ScoredHit::point).collect();
    for (list, mut earlier) in lists.iter_mut().zip(earlier) {
        let present: HashSet<_> = list.iter().map(ScoredHit::point).collect();
        earlier.retain(|hit| kept.contains(&hit.point()) && !present.contains(&hit.point()));
        list.extend(earlier);
    }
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
}
