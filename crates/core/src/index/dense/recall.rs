//! How much of the true nearest searches find, and the `ef` that a target needs.
//!
//! Some searches are repeated: exactly, and if there is a target, with several `ef`. So it is known what a larger one
//! finds before any caller gets it, and a change of `ef` does not change the figures that it was chosen by.

use std::ops::AddAssign;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::vector_index::VectorIndex;
use crate::index::search::{Scratch, SearchParams, Stop, Stopped};
use crate::index::vectors::Rows;

/// How many `ef` are compared: from that of the build to ten times as much, each a quarter larger than the one before.
const STEPS: usize = 11;
/// What is left of a mean after one more search: so it is one of about the latest 1,000.
const KEPT: f64 = 1.0 - 1.0 / 1_000.0;
/// Searches that `ef` is chosen by, at least.
const COMPARED_MIN: f64 = 100.0;

/// The recall of searches through a graph or an inverted file, as far as it was measured.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RecallStats {
    /// Searches that were repeated exactly.
    pub count: u64,
    /// The sum of their recall.
    pub sum: f64,
    latest: Mean,
    /// The `ef` of searches that name none.
    pub ef: usize,
}

impl RecallStats {
    /// The mean recall of the latest 1,000 or so; not a number if there are none.
    pub fn latest(&self) -> f64 {
        self.latest.value()
    }

    fn add(&mut self, recall: f64) {
        self.count += 1;
        self.sum += recall;
        self.latest.add(recall);
    }
}

/// Adds those of another shard.
impl AddAssign for RecallStats {
    fn add_assign(&mut self, other: RecallStats) {
        self.count += other.count;
        self.sum += other.sum;
        self.latest += other.latest;
        self.ef = self.ef.max(other.ef);
    }
}

/// A mean in which older values count less.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Mean {
    sum: f64,
    squares: f64,
    /// The number of values, reduced as their sum is.
    weight: f64,
}

impl Mean {
    fn add(&mut self, value: f64) {
        self.sum = self.sum * KEPT + value;
        self.squares = self.squares * KEPT + value * value;
        self.weight = self.weight * KEPT + 1.0;
    }

    fn value(&self) -> f64 {
        self.sum / self.weight
    }

    fn standard_error(&self) -> f64 {
        let variance = self.squares / self.weight - self.value().powi(2);
        (variance.max(0.0) / self.weight).sqrt()
    }
}

impl AddAssign for Mean {
    fn add_assign(&mut self, other: Mean) {
        self.sum += other.sum;
        self.squares += other.squares;
        self.weight += other.weight;
    }
}

/// What is known of an index's searches.
#[derive(Debug)]
pub(super) struct Recall {
    /// Of searches that name none.
    ef: AtomicUsize,
    /// Locked briefly, and never by a search.
    stats: Mutex<RecallStats>,
    /// Locked by who measures.
    curve: Mutex<Curve>,
}

impl Recall {
    pub(super) fn new(ef: usize) -> Recall {
        Recall { ef: AtomicUsize::new(ef), stats: Mutex::default(), curve: Mutex::default() }
    }
}

/// The mean recall with each `ef`, and which of them is used.
#[derive(Debug, Default)]
struct Curve {
    by_step: [Mean; STEPS],
    step: usize,
}

impl Curve {
    /// Adds what a search finds with each `ef`, and chooses the one that `target` needs.
    fn add(&mut self, by_step: &[f64; STEPS], target: f64) {
        self.by_step.iter_mut().zip(by_step).for_each(|(mean, recall)| mean.add(*recall));
        if self.by_step[0].weight < COMPARED_MIN {
            return;
        }
        let first = |holds: &dyn Fn(&Mean) -> bool| self.by_step.iter().position(holds).unwrap_or(STEPS - 1);
        // After few searches a mean may be above the target by chance.
        let enough = first(&|mean| mean.value() - mean.standard_error() >= target);
        // It becomes smaller only where recall is clearly above the target, so that chance does not move it to and fro.
        let clearly = first(&|mean| mean.value() >= target + (1.0 - target) / 4.0);
        self.step = self.step.clamp(enough, clearly.max(enough));
    }
}

impl<R: Rows> VectorIndex<R> {
    /// The `ef` of searches that name none: that of the build, or more if a target needs it.
    pub fn default_ef(&self) -> usize {
        self.recall.ef.load(Ordering::Relaxed)
    }

    /// Begins with the default `ef` from before a restart: to find it again takes a hundred measured searches.
    pub fn restore_ef(&self, ef: usize) {
        let mut curve = self.recall.curve.lock();
        curve.step = (0..STEPS).find(|step| self.ef_of(*step) >= ef).unwrap_or(STEPS - 1);
        self.recall.ef.store(self.ef_of(curve.step), Ordering::Relaxed);
    }

    /// Continues the measurements of an index that this one replaces.
    pub fn inherit_recall(&self, other: &Self) {
        self.restore_ef(other.default_ef());
        *self.recall.stats.lock() = other.recall_stats();
    }

    /// The recall of searches, as far as it was measured.
    pub fn recall_stats(&self) -> RecallStats {
        RecallStats { ef: self.default_ef(), ..*self.recall.stats.lock() }
    }

    /// Repeats a search exactly and as it was, and notes its recall. With a `target` it is also repeated with other
    /// `ef`, and the default becomes the one that holds the target. Not for searches that name an `ef`.
    /// Returns the recall; `None` if there is nothing to be found.
    ///
    /// # Panics
    /// As [`VectorIndex::search`].
    pub fn measure_recall(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &R::Vector,
        (params, target): (&SearchParams<'_>, Option<f64>),
        stop: &Stop,
    ) -> Result<Option<f64>, Stopped> {
        let mut nearest = self.true_nearest(pin, scratch, query, params, stop)?.hits;
        // That takes long, and no other search finds what was removed meanwhile.
        nearest.retain(|(slot, _)| self.live.contains(*slot));
        if nearest.is_empty() {
            return Ok(None);
        }
        let mut recall_with = |ef: usize| -> Result<f64, Stopped> {
            let found = self.search(pin, scratch, query, &SearchParams { ef, ..*params }, stop)?;
            Ok(share_found(&nearest, &found.hits))
        };
        let recall = match target {
            None => recall_with(params.ef)?,
            Some(target) => {
                let mut by_step = [1.0; STEPS];
                for (step, recall) in by_step.iter_mut().enumerate() {
                    *recall = recall_with(self.ef_of(step))?;
                    // With more candidates it finds no less.
                    if *recall == 1.0 {
                        break;
                    }
                }
                let mut curve = self.recall.curve.lock();
                let recall = by_step[curve.step];
                curve.add(&by_step, target);
                self.recall.ef.store(self.ef_of(curve.step), Ordering::Relaxed);
                recall
            }
        };
        self.recall.stats.lock().add(recall);
        Ok(Some(recall))
    }

    fn ef_of(&self, step: usize) -> usize {
        let factor = 10_f64.powf(step as f64 / (STEPS - 1) as f64);
        (self.params.ef_construction as f64 * factor).round() as usize
    }
}

/// The share of the true nearest that was found. Of vectors that are equally far away any will do.
fn share_found(nearest: &[(Slot, f32)], found: &[(Slot, f32)]) -> f64 {
    let Some((_, farthest)) = nearest.last() else { return 1.0 };
    let count = found.iter().take(nearest.len()).filter(|(_, distance)| distance <= farthest).count();
    count as f64 / nearest.len() as f64
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quiver_model::Metric;
    use quiver_paging::slots::Slots;
    use quiver_paging::testing::Numbers;

    use super::*;
    use crate::index::dense::tests::{Fixture, approximate};
    use crate::index::dense::vector_index::{DenseIndex, Tuning};
    use crate::index::vectors::{IndexParams, VectorStorage};

    #[test]
    fn ties_and_missing_vectors_are_no_loss() {
        let hits =
            |hits: &[(u32, f32)]| hits.iter().map(|(slot, distance)| (Slot(*slot), *distance)).collect::<Vec<_>>();
        let nearest = hits(&[(1, 0.5), (2, 1.0), (3, 2.0), (4, 2.0)]);
        let check =
            |found: &[(u32, f32)], want: f64| assert_eq!(share_found(&nearest, &hits(found)), want, "{found:?}");
        check(&[(1, 0.5), (2, 1.0), (3, 2.0), (4, 2.0)], 1.0);
        check(&[(1, 0.5), (2, 1.0), (7, 2.0), (8, 2.0)], 1.0);
        check(&[(1, 0.5), (2, 1.0), (4, 2.0), (9, 2.5)], 0.75);
        check(&[(9, 2.5)], 0.0);
        check(&[], 0.0);
        // One that was added after the exact search.
        check(&[(10, 0.1), (1, 0.5), (2, 1.0), (3, 2.0), (4, 2.0)], 1.0);
    }

    /// Recall grows with `ef` as on GloVe. Some neighbors of a query are found or missed together.
    #[test]
    fn the_chosen_ef_holds_its_target_and_stays() {
        const TARGET: f64 = 0.98;
        let of_step = |step: usize| 1.0 - 0.035 * 10_f64.powf(-1.3 * step as f64 / 10.0);
        let mut too_small = 0;
        for seed in 0..10 {
            let (mut numbers, mut curve, mut moves) = (Numbers(seed), Curve::default(), Vec::new());
            for search in 0..10_000 {
                let mut share = || numbers.next() as f64 / u64::MAX as f64;
                let together = share();
                let neighbor = |_| {
                    let (own, is_together) = (share(), share() < 0.4);
                    if is_together { together } else { own }
                };
                let neighbors: Vec<f64> = (0..10).map(neighbor).collect();
                let found = |step| neighbors.iter().filter(|neighbor| **neighbor < of_step(step)).count();
                let before = curve.step;
                curve.add(&std::array::from_fn(|step| found(step) as f64 / 10.0), TARGET);
                if curve.step != before {
                    moves.push((search, curve.step));
                }
                // With 2 steps 0.981, with 4 steps 0.989.
                too_small += usize::from(search >= 150 && curve.step < 2);
                assert!(search < 1_000 || (2..=4).contains(&curve.step), "seed {seed}: {moves:?}");
            }
            assert!(moves.iter().filter(|(search, _)| *search >= 1_000).count() <= 4, "seed {seed}: {moves:?}");
        }
        // 474 if the mean is taken as it is.
        assert!(too_small < 300, "{too_small} early searches by chance");
    }

    #[test]
    fn a_target_out_of_reach_takes_the_largest_ef_and_none_the_smallest() {
        let mut curve = Curve::default();
        (0..200).for_each(|_| curve.add(&[0.5; STEPS], 0.9));
        assert_eq!(curve.step, STEPS - 1);
        (0..200).for_each(|_| curve.add(&[0.5; STEPS], 0.0));
        assert_eq!(curve.step, 0);
    }

    /// As many candidates as results: some of the nearest are missed.
    const K: usize = 30;

    fn fixture() -> Fixture {
        let slots = Arc::new(Slots::new());
        let storage = VectorStorage::default();
        let params = IndexParams { dim: 24, metric: Metric::Euclid, m: 3, ef_construction: K, storage };
        let index = DenseIndex::new(slots.clone(), params, None);
        let mut fixture = Fixture::over(slots, index);
        fixture.data.spread = 1.0;
        fixture.put_many(6_000);
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        fixture
    }

    fn measure(fixture: &mut Fixture, count: usize, target: Option<f64>) {
        for _ in 0..count {
            let query = fixture.data.vector();
            let (pin, params) = (fixture.slots.pin(), approximate(K, fixture.index.default_ef()));
            let measured =
                fixture.index.measure_recall(&pin, &mut fixture.scratch, &query, (&params, target), &Stop::new());
            measured.unwrap();
        }
    }

    /// Not by distances, as it is measured, but by slots.
    fn true_recall(fixture: &mut Fixture) -> f64 {
        const QUERIES: usize = 300;
        let mut found = 0;
        for _ in 0..QUERIES {
            let query = fixture.data.vector();
            let params = approximate(K, fixture.index.default_ef());
            let nearest = fixture.search(&query, &SearchParams { exact: true, ..params }).hits;
            let hits = fixture.search(&query, &params).hits;
            found += hits.iter().filter(|(slot, _)| nearest.iter().any(|(near, _)| near == slot)).count();
        }
        found as f64 / (K * QUERIES) as f64
    }

    #[test]
    fn poor_recall_is_measured_and_a_target_raises_it() {
        let mut fixture = fixture();
        let poor = true_recall(&mut fixture);
        assert!(poor < 0.97, "{poor}: nothing to be raised");
        measure(&mut fixture, 300, None);
        let RecallStats { count, sum, ef, .. } = fixture.index.recall_stats();
        assert_eq!((count, ef), (300, K), "searches with an `ef` of their own do not change the default");
        assert!((sum / 300.0 - poor).abs() < 0.05, "{sum} of 300, not {poor}");
        assert!((fixture.index.recall_stats().latest() - poor).abs() < 0.05);

        let target = (poor + 1.0) / 2.0;
        measure(&mut fixture, 300, Some(target));
        let ef = fixture.index.default_ef();
        assert!(ef > K && ef <= 10 * K, "{ef}");
        let raised = true_recall(&mut fixture);
        assert!(raised > target - 0.03, "{raised} instead of {target} with an ef of {ef}");
        measure(&mut fixture, 100, Some(0.0));
        assert_eq!(fixture.index.default_ef(), K);
    }

    #[test]
    fn exact_searches_and_those_that_find_nothing_are_no_loss() {
        let mut fixture = fixture();
        fixture.index.tune(Tuning { scan_bytes: u64::MAX, ..Tuning::default() });
        measure(&mut fixture, 10, Some(0.9));
        assert_eq!(fixture.index.recall_stats().latest(), 1.0);
        for slot in fixture.slots.live().iter() {
            fixture.remove(slot);
        }
        measure(&mut fixture, 10, Some(0.9));
        assert_eq!(fixture.index.recall_stats().count, 10);
    }
}
