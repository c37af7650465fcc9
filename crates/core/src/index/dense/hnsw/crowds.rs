//! Keeps a large cluster of near-duplicates from hiding the rest of a graph.
//!
//! A walk finds its way because it keeps many different candidates. A *crowd* is a group of vectors that are much closer to each
//! other than to the query, such as the chunks of one long document, or [hubs](super::select) at the center of the data. If a crowd fills
//! the pool, the walk has in effect one candidate, and all links of that candidate lead back into the crowd. Three things prevent this:
//!
//! - After a walk, a few distances show whether its best candidates are a crowd ([`Walk::classify_hits`]).
//! - If they are, a second walk keeps one candidate per crowd, its *leader* ([`Walk::leaders`]). That walk also starts from the
//!   [outposts](super::outposts), because no link may lead out of the crowd. The first walk then continues from the leaders.
//! - The neighbors that a vector has in its own crowd do not displace its links to other crowds ([`VectorIndex::crowd_edge`]).
//!
//! Data without such clusters pays only for the check. Multivectors are left out, because their distances are not symmetric.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quiver_model::{Metric, Slot};
use quiver_paging::slots::Pin;

use super::second_walk::FirstWalk;
use super::walk::{Measure, Walk};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::search::{Candidate, Cost, Scratch, Stopped};
use crate::index::vectors::Rows;

/// Two vectors are in a crowd if their [separation](VectorIndex::separation) from the query is this many times that between them.
const RATIO: f32 = 1.5;
/// Ordinary data has many such groups, too: on fashion-mnist the best candidates of 7 % of the queries are one. So they count only if
/// all candidates are about equally far from the query, or if the ratio is as high as this.
const CLEAR_RATIO: f32 = 5.0;
/// Candidates are about equally far if their number grows with this power of the distance (the local intrinsic dimension). For 99 % of
/// the queries on GloVe and fashion-mnist it is below 45.
const FLAT_DIMENSION: f32 = 50.0;
/// The higher the ratio, the lower that power may be: it is enough if its product with the logarithm of the ratio reaches this. Hubs
/// of half the usual length need that, and 1 % of the queries on fashion-mnist reach it.
const FLAT_PRODUCT: f32 = 28.0;
/// Candidates that are not a crowd are hubs if even the last one is farther from the query than the hits are from each other, and if their
/// number grows with this power of the distance. About 1 % of the queries on sentence embeddings and fashion-mnist meet both conditions.
const HUB_DIMENSION: f32 = 38.0;
/// The ratio of hubs is at least this. Most searches are below it, and need no further check.
const HUB_RATIO: f32 = 0.9;
/// Candidates that are compared to find a crowd. Two of them have to be in it.
pub(super) const PROBE_COUNT: usize = 3;
/// The walk for leaders keeps one for this many candidates of the first walk, within these bounds. It compares all pairs of them.
const CANDIDATES_PER_LEADER: usize = 2;
const LEADERS_MIN: usize = 8;
const LEADERS_MAX: usize = 128;

/// Where a walk has ended.
pub(super) enum Hits {
    Ordinary,
    Crowd,
    /// Among [hubs](super::hubs) such as these. They have this separation from each other, and a larger one from the query.
    Hubs {
        hubs: [Slot; PROBE_COUNT],
        mutual: f32,
        to_query: f32,
    },
}

impl<R: Rows> VectorIndex<R> {
    /// How far apart two vectors are, in a form that can be compared by ratios under every metric: it is 0 for equal vectors, and it
    /// grows with the square of their distance. Under Dot it depends on their angle alone. `scales` is the product of their
    /// [scales](Rows::scale).
    #[inline]
    pub(super) fn separation(&self, distance: f32, scales: f32) -> f32 {
        let separation = match self.params.metric {
            Metric::Euclid => distance,
            Metric::Manhattan => distance * distance,
            Metric::Cosine => 1.0 + distance,
            Metric::Dot => 1.0 + distance / scales,
        };
        // An estimate may be below 0, and a vector of zeros has no angle.
        separation.max(0.0)
    }

    /// The separation of a candidate from a query that has this scale.
    #[inline]
    pub(super) fn separation_of(&self, pin: &Pin<'_>, candidate: Candidate, scale: f32) -> f32 {
        self.separation(candidate.distance(), scale * self.rows.scale(pin, candidate.slot()))
    }

    /// Fills `out` with the separations of `others` from `slot`. All of them are encoded.
    pub(super) fn separations(&self, pin: &Pin<'_>, slot: Slot, others: &[Slot], out: &mut [f32]) {
        self.rows.score(pin, self.rows.slot_query(pin, slot), others, out);
        self.make_separations(pin, slot, others, out);
    }

    /// Turns the `distances` from `slot` to `others` into separations.
    fn make_separations(&self, pin: &Pin<'_>, slot: Slot, others: &[Slot], distances: &mut [f32]) {
        let scale = self.rows.scale(pin, slot);
        for (other, distance) in others.iter().zip(distances) {
            *distance = self.separation(*distance, scale * self.rows.scale(pin, *other));
        }
    }

    /// The distance at which a slot's own crowd ends: that before the last wide gap among its candidates, which are sorted. It is
    /// infinite if there is no such gap. `scale` is that of the slot.
    pub(super) fn crowd_edge(&self, pin: &Pin<'_>, candidates: &[Candidate], scale: f32) -> f32 {
        /// Fewer vectors rule out only some of the candidates beyond them.
        const SIZE_MIN: usize = 4;
        // Under Dot this takes a candidate to be as long as the slot, which saves computing its length.
        let guess = |candidate: &Candidate| self.separation(candidate.distance(), scale * scale);
        let mut rest = candidates.get(SIZE_MIN - 1..).unwrap_or_default();
        while let [before @ .., inner, outer] = rest {
            let limit = guess(outer) / RATIO;
            if guess(inner) < limit
                && self.separation_of(pin, *inner, scale) * RATIO < self.separation_of(pin, *outer, scale)
            {
                return inner.distance();
            }
            // There is no gap among the candidates from this limit on.
            rest = &rest[..=before.partition_point(|candidate| guess(candidate) < limit)];
        }
        f32::INFINITY
    }
}

impl<R: Rows> Walk<'_, R> {
    /// As [`VectorIndex::separations`], but relative if the distances of this walk are.
    fn separations(&self, slot: Slot, others: &[Slot], out: &mut [f32]) {
        let Walk { index, pin, .. } = *self;
        index.rows.score(pin, index.rows.slot_query(pin, slot), others, out);
        if let Measure::Links(_) = self.measure {
            index.make_relative(slot, others, out);
        }
        index.make_separations(pin, slot, others, out);
    }

    /// Tells from the last few of its hits where a walk has ended.
    pub(super) fn classify_hits(&self, scratch: &Scratch, first: FirstWalk, cost: &mut Cost) -> Hits {
        let (index, sorted, hit_count) = (self.index, scratch.pool.sorted(), first.hit_count);
        // A larger `ef` must not change the verdict, or it could find less.
        let kept = &sorted[..sorted.len().min(first.ef).min(10 * hit_count)];
        let Some([a, b, c, last]) = kept.get(..hit_count).and_then(<[_]>::last_chunk) else { return Hits::Ordinary };
        let (others, mut separations) = ([a, b, c].map(|of| of.slot()), [0.0; PROBE_COUNT]);
        self.separations(last.slot(), &others, &mut separations);
        cost.distances += PROBE_COUNT as u64;
        let [x, y, z] = separations;
        let mutual = x.min(y).max(x.max(y).min(z));
        let near = index.separation_of(self.pin, *last, first.scale);
        let ratio = near / mutual;
        if ratio > CLEAR_RATIO {
            return Hits::Crowd;
        }
        // Few candidates are often about equally far by chance.
        if kept.len() < 3 * hit_count || ratio < HUB_RATIO {
            return Hits::Ordinary;
        }
        let far = index.separation_of(self.pin, kept[kept.len() - 1], first.scale);
        let is_flat = |dimension: f32| (far / near).powf(dimension / 2.0) < kept.len() as f32 / hit_count as f32;
        if index.has_long_vectors() {
            return if ratio > RATIO && is_flat(FLAT_DIMENSION) { Hits::Crowd } else { Hits::Ordinary };
        }
        if ratio > RATIO && is_flat(FLAT_DIMENSION.min(FLAT_PRODUCT / ratio.ln())) {
            Hits::Crowd
        } else if far > mutual && is_flat(HUB_DIMENSION) && !index.has_relative_distances() {
            Hits::Hubs { hubs: others, mutual, to_query: far }
        } else {
            Hits::Ordinary
        }
    }

    /// Walks level 0 from the best `ef` candidates of the pool and from the outposts. Returns the nearest slots of which no two are in a
    /// crowd, nearest first.
    pub(super) fn leaders(
        &self,
        scratch: &mut Scratch,
        ef: usize,
        scale: f32,
        cost: &mut Cost,
    ) -> Result<Vec<Candidate>, Stopped> {
        /// Leaders that a candidate is compared with at once.
        const AT_ONCE: usize = 4;
        let index = self.index;
        // Among long vectors, many searches come here, and none has to get past hubs.
        let per_leader = CANDIDATES_PER_LEADER << usize::from(index.has_long_vectors());
        let count_max = (ef / per_leader).clamp(LEADERS_MIN, LEADERS_MAX);
        let mut starts: Vec<Slot> = scratch.pool.sorted().iter().take(ef).map(|of| of.slot()).collect();
        starts.extend(self.graph.outposts.usable(index).filter(|slot| !index.tail.contains(*slot)));
        let Scratch { visited, fresh, distances, .. } = scratch.nested();
        visited.clear();
        fresh.clear();
        fresh.extend(starts.into_iter().filter(|slot| visited.insert(*slot)));
        let (mut open, mut leaders) = (BinaryHeap::new(), Vec::<Candidate>::new());
        // The slot of each leader, and the separation at which its crowd ends.
        let (mut slots, mut radii) = (Vec::new(), Vec::<f32>::new());
        loop {
            self.stop.poll()?;
            self.distances(fresh, distances);
            cost.distances += fresh.len() as u64;
            open.extend(fresh.drain(..).zip(&*distances).map(|(slot, d)| Reverse(Candidate::new(*d, slot, false))));
            let Some(Reverse(next)) = open.pop() else { return Ok(leaders) };
            let rank = leaders.partition_point(|leader| *leader < next);
            if rank == count_max {
                return Ok(leaders);
            }
            let crowd_max = index.separation_of(self.pin, next, scale) / RATIO;
            let mut separate = |others: &[Slot], separations: &mut Vec<f32>| {
                separations.resize(others.len(), 0.0);
                self.separations(next.slot(), others, separations);
                cost.distances += others.len() as u64;
            };
            // If it has a leader, that is probably about as far from the query. A hub is much nearer to the query than the candidate
            // is, so only the smaller radius tells whether they are in one crowd.
            let nearer = slots[..rank].rchunks(AT_ONCE).zip(radii[..rank].rchunks(AT_ONCE));
            let farther = slots[rank..].chunks(AT_ONCE).zip(radii[rank..].chunks(AT_ONCE));
            let has_leader = nearer.chain(farther).any(|(leaders, radii)| {
                separate(leaders, distances);
                distances.iter().zip(radii).any(|(separation, radius)| *separation < crowd_max.min(*radius))
            });
            if has_leader {
                continue;
            }
            leaders.insert(rank, next);
            slots.insert(rank, next.slot());
            radii.insert(rank, crowd_max);
            leaders.truncate(count_max);
            slots.truncate(count_max);
            radii.truncate(count_max);
            fresh.extend(self.graph.neighbors(next.slot(), 0).filter(|slot| visited.insert(*slot)));
            separate(fresh, distances);
            let mut separations = distances.iter();
            fresh.retain(|_| separations.next().is_some_and(|separation| *separation >= crowd_max));
            cost.visited += 1;
        }
    }
}
