//! Chooses the points that a later round of a grouped query scores.
//!
//! The innermost prefetches look further ahead than their limits, with estimates where vectors are not in memory. Of their hits, only
//! the first few of each open group are chosen.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use futures::future::try_join_all;
use quiver_model::query::{GroupId, SearchOptions};
use quiver_model::{Condition, Filter, PointId, Vector};

use super::rounds::{PREFETCH_LIMIT_MAX, PREFETCH_LIMIT_MIN, Query, narrowed};
use super::{GROWTH, Grouping, HitsOfGroup, Keyed, in_groups, is_indexed, outside_groups};
use crate::Error;
use crate::merge::ScoredHit;
use crate::query::reads::LevelRead;
use crate::query::resolve::{Core, Level, Resolved, is_of_vector};

/// A look ahead usually goes this many times as far as the last one.
const LOOK_FACTOR: usize = 10;

/// The groups that can take more hits, which are the short ones and those that have yet to be found.
#[derive(Clone)]
pub(super) struct OpenGroups<'a> {
    grouping: &'a Grouping,
    /// The number of hits of each known group.
    sizes: HashMap<&'a GroupId, usize>,
}

impl<'a> OpenGroups<'a> {
    pub(super) fn new(groups: &'a [HitsOfGroup], grouping: &'a Grouping) -> OpenGroups<'a> {
        OpenGroups { grouping, sizes: groups.iter().map(|(id, hits)| (id, hits.len())).collect() }
    }

    fn takes_new(&self) -> bool {
        self.sizes.len() < self.grouping.group_count
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.takes_new() && self.sizes.values().all(|size| *size >= self.grouping.group_size)
    }

    pub(super) fn contains(&self, id: &GroupId) -> bool {
        self.sizes.get(id).map_or(self.takes_new(), |size| *size < self.grouping.group_size)
    }

    /// Returns a number that grows whenever [`OpenGroups::filter`] gets narrower.
    fn progress(&self) -> usize {
        self.sizes.values().filter(|size| **size >= self.grouping.group_size).count()
    }

    /// Counts a candidate for a group, and returns whether that needs it. A group takes more than it can keep, because the query reorders them.
    fn add(&mut self, id: &'a GroupId) -> bool {
        (self.takes_new() || self.sizes.contains_key(id)) && {
            let size = self.sizes.entry(id).or_default();
            *size += 1;
            *size <= self.grouping.group_size.saturating_mul(GROWTH)
        }
    }

    /// Returns a filter that their points pass. Others may pass it too.
    fn filter(&self) -> Filter {
        let (path, known) = (&self.grouping.path, self.sizes.keys().copied());
        match self.takes_new() {
            true => outside_groups(path, known.filter(|id| !self.contains(id))),
            false => in_groups(path, known.filter(|id| self.contains(id))),
        }
    }
}

/// What the prefetches of a query have found beyond their limits.
pub(super) struct Survey<'a> {
    query: Query<'a>,
    /// Whether the prefetches search only among the open groups. Without an index, that may read the payloads of the whole collection, so it
    /// is then done only if looking far ahead would read as many vectors.
    is_filtered: bool,
    /// The limit of the last look ahead, and what is left of the hits that all of them may ask for.
    limit: usize,
    hits_left: usize,
    /// The points that were found by a look ahead or the first round, each with its collection.
    seen: HashSet<(PointId, usize)>,
    /// Those that have not been scored, best first.
    candidates: Keyed,
}

impl<'a> Survey<'a> {
    pub(super) fn new(query: Query<'a>, first_hits: &[ScoredHit]) -> Survey<'a> {
        let is_filtered = is_indexed(query.route, &query.grouping.path) || reads_every_hit(query.root);
        let seen = first_hits.iter().map(|hit| (hit.id.clone(), hit.origin)).collect();
        Survey {
            query,
            is_filtered,
            limit: query.limit_min(),
            hits_left: PREFETCH_LIMIT_MAX,
            seen,
            candidates: Keyed::new(),
        }
    }

    /// Returns the points that may fill the open groups. None of them is returned again.
    pub(super) async fn choose(&mut self, open: &OpenGroups<'_>) -> Result<BTreeSet<PointId>, Error> {
        if self.is_filtered {
            (self.limit, self.hits_left) = (0, PREFETCH_LIMIT_MAX);
        }
        let mut progress = 0;
        loop {
            let (chosen, still_open) = choose_among(&self.candidates, open)?;
            // Which of the new groups stay is known only after they have been scored.
            if still_open.is_empty() || still_open.takes_new() != open.takes_new() || self.hits_left == 0 {
                self.candidates.retain(|(hit, _)| !chosen.contains(&hit.id));
                return Ok(chosen);
            }
            let among =
                if self.is_filtered { self.query.decodable(still_open.filter()).await } else { Filter::default() };
            // A narrower filter finds other points, which is cheaper than more hits if each takes a read.
            let is_narrower = std::mem::replace(&mut progress, still_open.progress()) < progress;
            let factor = if is_narrower && reads_every_hit(self.query.root) { 1 } else { LOOK_FACTOR };
            self.limit = (self.limit * factor).clamp(self.query.limit_min(), PREFETCH_LIMIT_MAX);
            self.hits_left = self.hits_left.saturating_sub(self.limit);
            self.look_ahead(among).await?;
        }
    }

    async fn look_ahead(&mut self, among: Filter) -> Result<(), Error> {
        let Query { engine, route, root, grouping, options } = self.query;
        let mut reads = Vec::new();
        self.add_reads(root, among, &mut reads)?;
        let lists = try_join_all(reads.into_iter().map(|read| engine.gather_one(route, read, options))).await?;
        if lists.iter().all(|list| list.len() < self.limit) {
            self.hits_left = 0;
        }
        let mut ranked: Vec<(usize, ScoredHit)> = lists.into_iter().flat_map(|list| (0..).zip(list)).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        let hits = ranked.into_iter().map(|(_, hit)| hit);
        let new: Vec<ScoredHit> = hits.filter(|hit| self.seen.insert((hit.id.clone(), hit.origin))).collect();
        self.candidates.extend(engine.keys_of(route, root, &new, grouping, options).await?.hits);
        Ok(())
    }

    /// Adds a read for each innermost prefetch of a level. It may find points that fail a threshold, because its scores are estimates.
    fn add_reads(&self, level: &Level, mut among: Filter, reads: &mut Vec<LevelRead>) -> Result<(), Error> {
        if !level.prefetches.is_empty() {
            // Points that cannot be scored would take the places of others.
            match &level.core.ranking {
                Resolved::OrderBy(order) => among.must_not.push(Condition::IsEmpty(order.key.clone())),
                ranking if is_of_vector(ranking) => among.must.push(Condition::HasVector(level.core.using.clone())),
                _ => {}
            }
            return level.prefetches.iter().try_for_each(|prefetch| self.add_reads(prefetch, among.clone(), reads));
        }
        let core = Arc::unwrap_or_clone(narrowed(level, among)?.core);
        let config = &self.query.route.collection.config;
        let quantization = config.vectors.by_name.get(&core.using).and_then(|params| config.quantization_of(params));
        // A shard computes estimates only with the default settings, and not from single bits.
        let rescores = quantization.is_some_and(|codes| codes.bits() == 1).then_some(false);
        let options =
            SearchOptions { rescores, oversampling: None, exact: false, ignores_quantization: false, ..core.options };
        let (ranking, score_threshold) = match core.ranking {
            Resolved::Mmr { query: query @ Vector::Dense(_), .. } | Resolved::Nearest(query @ Vector::Dense(_)) => {
                (Resolved::Nearest(query), None)
            }
            Resolved::Mmr { query, .. } => (Resolved::Nearest(query), core.score_threshold),
            other => (other, core.score_threshold),
        };
        let wanted = self.limit.max(core.limit);
        reads.push(LevelRead::rough(Arc::new(Core { ranking, options, score_threshold, ..core }), wanted));
        Ok(())
    }
}

/// Returns the first candidates of the open groups, as many as a prefetch finds at least, and after those only the ones that a group needs.
/// It also returns the groups that would stay open even with all of them.
fn choose_among<'a>(
    candidates: &'a Keyed,
    open: &OpenGroups<'a>,
) -> Result<(BTreeSet<PointId>, OpenGroups<'a>), Error> {
    let (mut chosen, mut still_open) = (BTreeSet::new(), open.clone());
    for (hit, ids) in candidates {
        quiver_meter::poll()?;
        for id in ids.iter().filter(|id| open.contains(id)) {
            if still_open.add(id) || chosen.len() < PREFETCH_LIMIT_MIN {
                chosen.insert(hit.id.clone());
            }
        }
    }
    Ok((chosen, still_open))
}

/// Returns whether one of the innermost prefetches has no estimates, and so may read the vector of each hit.
fn reads_every_hit(level: &Level) -> bool {
    match &level.core.ranking {
        _ if !level.prefetches.is_empty() => level.prefetches.iter().any(reads_every_hit),
        Resolved::Nearest(query) | Resolved::Mmr { query, .. } => matches!(query, Vector::Multi(_)),
        other => matches!(other, Resolved::Custom(_)),
    }
}
