//! Merges the shards' hits: order, score threshold, page. Pure. See docs/protocol.md, "Scores" and "Shard keys".

use std::cmp::Ordering;
use std::collections::{BinaryHeap, HashSet};

use quiver_core::distance::score_from_distance;
use quiver_model::point::PrefetchResults;
use quiver_model::query::OrderValue;
use quiver_model::{Metric, PointId};
use quiver_shard::{Hit, NO_VERSION, hit_order};

use crate::several::Origins;

/// The part of a ranked list that is returned.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    pub offset: usize,
    /// May be huge: nothing is allocated for it.
    pub limit: usize,
}

impl Page {
    /// How many hits are needed from each shard.
    pub fn needed(self) -> usize {
        self.limit.saturating_add(self.offset)
    }

    /// The page of `ranked`.
    pub(crate) fn cut<T>(self, ranked: Vec<T>) -> Vec<T> {
        trimmed(ranked.into_iter().skip(self.offset).take(self.limit).collect())
    }
}

/// Frees the memory of the items that a list has had before it was cut. A batch holds thousands of such lists at once.
pub(crate) fn trimmed<T>(mut items: Vec<T>) -> Vec<T> {
    /// Less spare room is not worth a call to the allocator.
    const SPARE_MAX: usize = 64;
    if items.capacity() <= 2 * items.len() + SPARE_MAX {
        return items;
    }
    // The allocator would shrink the block in place. What that frees is just too small for the next such list, so it would stay unused.
    let mut copy = Vec::with_capacity(items.len());
    copy.append(&mut items);
    copy
}

/// A hit with its shown score.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoredHit {
    pub id: PointId,
    pub version: u64,
    pub score: f32,
    /// The value it was ordered by, with `order_by`.
    pub order_value: Option<OrderValue>,
    /// Position of its shard in the route: an id may exist under several shard keys.
    pub place: usize,
    /// Position of its collection, in a read of several.
    pub origin: usize,
    /// Empty unless the query asked for it.
    pub prefetch: PrefetchResults,
}

/// Score and version of points that are found without a score.
const SCORE_BY_ID: f32 = 1.0;
const VERSION_BY_ID: u64 = NO_VERSION;

impl ScoredHit {
    /// A point that is found, but not scored.
    pub fn by_id(id: PointId) -> ScoredHit {
        ScoredHit {
            id,
            version: VERSION_BY_ID,
            score: SCORE_BY_ID,
            order_value: None,
            place: 0,
            origin: 0,
            prefetch: Vec::new(),
        }
    }

    /// The same, in the shard at `place`.
    pub(crate) fn at(place: usize, id: PointId, origins: &Origins) -> ScoredHit {
        ScoredHit { place, origin: origins.of(place), ..ScoredHit::by_id(id) }
    }

    /// As [`Origins::point`].
    pub(crate) fn point(&self) -> (&PointId, usize) {
        (&self.id, self.origin)
    }
}

/// Ends a ranked list: hits must be strictly better than this shown score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScoreCutoff {
    pub(crate) threshold: f32,
    /// Decides which side is better. It is the vector's metric, even if another score is shown.
    pub(crate) metric: Metric,
}

/// A page of the best hits of all shards, best first, ties by id. `found` is in the order of the shards, and each shard's hits in
/// an order that more of them would go on with ([`Found`](quiver_shard::Found)): so does the merged one, which the page is cut from.
pub(crate) fn ranked(
    metric: Metric,
    found: Vec<Vec<Hit>>,
    cut: Option<ScoreCutoff>,
    page: Page,
    origins: &Origins,
) -> Vec<ScoredHit> {
    let score = |hit: &Hit| score_from_distance(metric, hit.distance);
    let order = |a: &Hit, b: &Hit| hit_order(metric, a, b);
    let passes = |(_, hit): &(usize, &Hit)| cut.is_none_or(|cut| cut.keeps(score(hit)));
    // As in Qdrant, a threshold that runs against the order of the scores ends the list at the first hit that fails. Otherwise a hit that an
    // approximate search has found late may pass, although earlier ones have not.
    let is_reversed = cut.is_some_and(|cut| cut.metric.is_larger_better() != metric.is_larger_better());
    let all = merged(metric, &found, origins).take_while(|hit| !is_reversed || passes(hit));
    let mut shown: Vec<(usize, &Hit)> = all.skip(page.offset).take(page.limit).filter(passes).collect();
    shown.sort_by(|(_, a), (_, b)| order(a, b));
    let scored = |(place, hit): (usize, &Hit)| ScoredHit {
        version: hit.version,
        score: score(hit),
        ..ScoredHit::at(place, hit.id.clone(), origins)
    };
    shown.into_iter().map(scored).collect()
}

/// Merges the rankings of shards, and yields each hit with the position of its shard.
///
/// The n-th hit is the best remaining one among the first n hits of every shard. So it is the same however many more hits the shards
/// were asked for. A good hit that its shard found late still gets its place, because a shard contributes far fewer than n hits.
fn merged<'a>(metric: Metric, found: &'a [Vec<Hit>], origins: &'a Origins) -> impl Iterator<Item = (usize, &'a Hit)> {
    let (mut waiting, mut seen) = (BinaryHeap::new(), HashSet::new());
    (0..).map_while(move |rank: usize| {
        if let [only] = found {
            return Some((0, only.get(rank)?));
        }
        let next =
            found.iter().enumerate().filter_map(|(place, hits)| Some(Waiting { metric, place, hit: hits.get(rank)? }));
        waiting.extend(next);
        // A point that was copied to another shard key counts once.
        std::iter::from_fn(|| waiting.pop())
            .map(|Waiting { place, hit, .. }| (place, hit))
            .find(|(place, hit)| seen.insert((origins.point(*place, &hit.id), hit.distance.to_bits())))
    })
}

/// A hit in a merge. The best one is the greatest, and among equal ones that of the first shard.
struct Waiting<'a> {
    metric: Metric,
    place: usize,
    hit: &'a Hit,
}

impl Ord for Waiting<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        hit_order(self.metric, other.hit, self.hit).then(other.place.cmp(&self.place))
    }
}

impl PartialOrd for Waiting<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Waiting<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Waiting<'_> {}

/// What the shards found, each with the position of its shard.
fn with_places<T>(found: Vec<Vec<T>>) -> impl Iterator<Item = (usize, T)> {
    found.into_iter().enumerate().flat_map(|(place, found)| found.into_iter().map(move |one| (place, one)))
}

impl ScoreCutoff {
    pub(crate) fn keeps(self, score: f32) -> bool {
        if self.metric.is_larger_better() { score > self.threshold } else { score < self.threshold }
    }
}

/// The first `limit` ids of all shards' ascending lists. Each comes once per collection, with the position of the first shard that has it.
pub(crate) fn first_ids(pages: Vec<Vec<PointId>>, limit: usize, origins: &Origins) -> Vec<(usize, PointId)> {
    let mut ids: Vec<(usize, PointId)> = with_places(pages).collect();
    ids.sort_by(|(_, a), (_, b)| a.cmp(b));
    ids.dedup_by_key(|(place, id)| origins.point(*place, id));
    ids.truncate(limit);
    ids
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ALL: Page = Page { offset: 0, limit: usize::MAX };

    /// The distance that is shown as this score.
    fn distance_from_score(metric: Metric, score: f32) -> f32 {
        match metric {
            Metric::Cosine | Metric::Dot => 0.0 - score,
            Metric::Euclid => score * score,
            Metric::Manhattan => score,
        }
    }

    /// Hits of one shard with these ids and shown scores.
    fn shard(metric: Metric, hits: &[(u64, f32)]) -> Vec<Hit> {
        let mut hits: Vec<Hit> = hits
            .iter()
            .map(|&(id, score)| Hit {
                id: PointId::Num(id),
                version: id + 100,
                distance: distance_from_score(metric, score),
            })
            .collect();
        hits.sort_by(|a, b| hit_order(metric, a, b));
        hits
    }

    fn ids(hits: &[ScoredHit]) -> Vec<u64> {
        let num = |hit: &ScoredHit| match hit.id {
            PointId::Num(num) => num,
            _ => unreachable!(),
        };
        hits.iter().map(num).collect()
    }

    #[test]
    fn ties_are_ordered_by_id_in_the_direction_of_the_metric() {
        let found = |metric| {
            let shards = vec![shard(metric, &[(1, 4.0), (4, 4.0), (5, 1.0)]), shard(metric, &[(2, 4.0), (3, 9.0)])];
            ids(&ranked(metric, shards, None, ALL, &Origins::default()))
        };
        assert_eq!(found(Metric::Dot), [3, 4, 2, 1, 5]);
        assert_eq!(found(Metric::Cosine), [3, 4, 2, 1, 5]);
        assert_eq!(found(Metric::Euclid), [5, 1, 2, 4, 3]);
        assert_eq!(found(Metric::Manhattan), [5, 1, 2, 4, 3]);
    }

    #[test]
    fn the_score_threshold_is_strict_and_applies_to_shown_scores() {
        let found = |metric, threshold| {
            let shards = vec![shard(metric, &[(1, 4.0), (2, 3.0)]), shard(metric, &[(3, 2.0)])];
            ids(&ranked(metric, shards, Some(ScoreCutoff { threshold, metric }), ALL, &Origins::default()))
        };
        assert_eq!(found(Metric::Dot, 3.0), [1]);
        assert_eq!(found(Metric::Dot, 2.5), [1, 2]);
        assert_eq!(found(Metric::Euclid, 3.0), [3]);
        assert_eq!(found(Metric::Manhattan, 4.5), [3, 2, 1]);
    }

    #[test]
    fn hits_have_shown_scores_and_their_versions() {
        let hits = ranked(Metric::Euclid, vec![shard(Metric::Euclid, &[(7, 5.0)])], None, ALL, &Origins::default());
        assert_eq!(hits, [ScoredHit { version: 107, score: 5.0, ..ScoredHit::by_id(PointId::Num(7)) }]);
    }

    #[test]
    fn pages_of_any_size_neither_overflow_nor_allocate() {
        let shards = || vec![shard(Metric::Dot, &[(1, 3.0), (2, 2.0)]), shard(Metric::Dot, &[(3, 1.0)])];
        let page =
            |offset, limit| ids(&ranked(Metric::Dot, shards(), None, Page { offset, limit }, &Origins::default()));
        assert_eq!(page(0, 2), [1, 2]);
        assert_eq!(page(1, usize::MAX), [2, 3]);
        assert_eq!(page(2, 1), [3]);
        assert!(page(usize::MAX, usize::MAX).is_empty());
        assert_eq!(Page { offset: usize::MAX, limit: usize::MAX }.needed(), usize::MAX);
        assert_eq!(Page { offset: 3, limit: 10 }.needed(), 13);
    }

    #[test]
    fn a_hit_that_its_shard_found_late_is_in_a_long_result_and_pages_do_not_overlap() {
        let in_order =
            |hits: &[(u64, f32)]| hits.iter().flat_map(|hit| shard(Metric::Dot, &[*hit])).collect::<Vec<_>>();
        let shards =
            [in_order(&[(1, 9.0), (2, 1.0), (3, 8.5), (4, 0.5)]), in_order(&[(5, 8.0), (6, 7.0), (7, 6.0), (8, 5.0)])];
        let page = |offset, limit| {
            let found = shards.iter().map(|hits| hits[..offset + limit].to_vec()).collect();
            ids(&ranked(Metric::Dot, found, None, Page { offset, limit }, &Origins::default()))
        };
        assert_eq!(page(0, 4), [1, 3, 5, 6]);
        assert_eq!([page(0, 2), page(2, 2)], [[1, 5], [3, 6]]);
    }

    #[test]
    fn ids_of_all_shards_are_merged_in_ascending_order() {
        let lists = vec![vec![PointId::Num(1), PointId::Num(5)], vec![PointId::Num(2), PointId::Num(5)], vec![]];
        assert_eq!(first_ids(lists.clone(), 2, &Origins::default()), [(0, PointId::Num(1)), (1, PointId::Num(2))]);
        assert_eq!(first_ids(lists, usize::MAX, &Origins::default())[2..], [(0, PointId::Num(5))]);
    }

    #[test]
    fn points_of_several_shard_keys_are_hits_each_and_copies_are_one() {
        let shards = vec![shard(Metric::Dot, &[(1, 2.0), (2, 5.0)]), shard(Metric::Dot, &[(1, 3.0), (2, 5.0)])];
        let hits = ranked(Metric::Dot, shards, None, ALL, &Origins::default());
        let found: Vec<(usize, u64, f32)> =
            hits.iter().zip(ids(&hits)).map(|(hit, id)| (hit.place, id, hit.score)).collect();
        assert_eq!(found, [(0, 2, 5.0), (1, 1, 3.0), (0, 1, 2.0)]);
    }

    proptest! {
        /// The answer is that of one shard, however points are spread.
        #[test]
        fn the_number_of_shards_does_not_change_the_answer(
            points in prop::collection::btree_map(0..50_u64, (0..5_u8, 0..4_usize), 0..50),
            offset in 0..10_usize,
            limit in 1..20_usize,
            threshold in prop::option::of(0..5_u8),
        ) {
            for metric in [Metric::Dot, Metric::Euclid] {
                let page = Page { offset, limit };
                let scored = |place: Option<usize>| -> Vec<Hit> {
                    let mine = points.iter().filter(|(_, (_, at))| place.is_none_or(|place| place == *at));
                    let mut hits = shard(metric, &mine.map(|(id, (score, _))| (*id, f32::from(*score))).collect::<Vec<_>>());
                    hits.truncate(page.needed());
                    hits
                };
                let cut = threshold.map(|threshold| ScoreCutoff { threshold: f32::from(threshold), metric });
                let spread = ranked(metric, (0..4).map(|place| scored(Some(place))).collect(), cut, page, &Origins::default());
                let lone = ranked(metric, vec![scored(None)], cut, page, &Origins::default());
                let of_shards = lone.into_iter().map(|hit| match hit.id {
                    PointId::Num(id) => ScoredHit { place: points[&id].1, ..hit },
                    _ => unreachable!(),
                });
                prop_assert_eq!(spread, of_shards.collect::<Vec<_>>());
            }
        }

        /// Also where shards have found near hits late.
        #[test]
        fn pages_have_the_hits_of_a_long_answer(
            shards in prop::collection::vec(prop::collection::vec(0..9_u8, 0..30), 1..4),
            size in 1..12_usize,
            threshold in prop::option::of(0..9_u8),
        ) {
            let hit = |(number, distance): (usize, &u8)| {
                Hit { id: PointId::Num(number as u64), version: 0, distance: f32::from(*distance) }
            };
            let metric = Metric::Manhattan;
            let cut = threshold.map(|threshold| ScoreCutoff { threshold: f32::from(threshold), metric });
            let found = |offset: usize, limit: usize| {
                let of_shard = |(place, distances): (usize, &Vec<u8>)| {
                    distances.iter().enumerate().map(|(i, distance)| hit((100 * place + i, distance))).take(offset + limit).collect()
                };
                let hits = ranked(metric, shards.iter().enumerate().map(of_shard).collect(), cut, Page { offset, limit }, &Origins::default());
                assert!(hits.is_sorted_by_key(|hit| (hit.score, hit.id.clone())));
                ids(&hits)
            };
            let (mut long, mut pages) = (found(0, 100), Vec::new());
            (0..100).step_by(size).for_each(|offset| pages.extend(found(offset, size)));
            long.sort_unstable();
            pages.sort_unstable();
            prop_assert_eq!(pages, long);
        }
    }
}
