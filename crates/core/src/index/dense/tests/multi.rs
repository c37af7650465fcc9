//! The graph over multivectors against the exact scan. All random choices have a fixed seed.

use std::collections::HashSet;
use std::sync::Arc;

use quiver_model::vector::normalize;
use quiver_model::{Metric, MultiVector, PointId, Slot};
use quiver_paging::testing::Numbers;

use super::METRICS;
use crate::distance::max_sim_distance;
use crate::index::*;

const DIM: usize = 8;
const ROWS_MAX: usize = 4;

/// Documents with a few of 64 topics each; each row is near the center of one of them.
struct Documents {
    topics: Vec<Vec<f32>>,
    metric: Metric,
    numbers: Numbers,
}

impl Documents {
    fn new(seed: u64, metric: Metric) -> Documents {
        let mut numbers = Numbers(seed);
        let topics = (0..64).map(|_| (0..DIM).map(|_| numbers.unit()).collect()).collect();
        Documents { topics, metric, numbers }
    }

    fn next(&mut self) -> MultiVector {
        let about: Vec<usize> = (0..3).map(|_| self.numbers.below(self.topics.len())).collect();
        let mut values = Vec::new();
        for _ in 0..=self.numbers.below(ROWS_MAX) {
            let topic = about[self.numbers.below(about.len())];
            let mut row: Vec<f32> = self.topics[topic].clone();
            row.iter_mut().for_each(|x| *x += 0.5 * self.numbers.unit());
            if self.metric == Metric::Cosine {
                normalize(&mut row);
            }
            values.append(&mut row);
        }
        MultiVector::new(DIM, values).unwrap()
    }
}

struct Fixture {
    slots: Arc<Slots>,
    index: MultiIndex,
    scratch: Scratch,
    documents: Documents,
    next_id: u64,
}

impl Fixture {
    fn new(metric: Metric, m: usize) -> Fixture {
        let slots = Arc::new(Slots::new());
        let index = MultiIndex::new(
            slots.clone(),
            IndexParams { dim: DIM, metric, m, ef_construction: 60, storage: VectorStorage::default() },
            None,
        );
        Fixture::over(slots, index)
    }

    fn over(slots: Arc<Slots>, index: MultiIndex) -> Fixture {
        let documents = Documents::new(42, index.params().metric);
        Fixture { slots, index, scratch: Scratch::new(), documents, next_id: 0 }
    }

    fn put(&mut self) -> Slot {
        self.next_id += 1;
        let slot = self.slots.allocate(PointId::Num(self.next_id), self.next_id).unwrap();
        self.index.put(slot, &self.documents.next());
        slot
    }

    fn put_many(&mut self, count: usize) -> Vec<Slot> {
        (0..count).map(|_| self.put()).collect()
    }

    fn remove(&self, slot: Slot) {
        assert!(self.index.remove(slot));
        assert!(self.slots.retire(slot));
    }

    fn settle(&mut self) {
        while self.index.work(&mut self.scratch, 100) > 0 {}
        assert_eq!(self.index.tail_len(), 0);
    }

    fn search(&mut self, query: &MultiVector, params: &SearchParams<'_>) -> Vec<(Slot, f32)> {
        let pin = self.slots.pin();
        self.index.search(&pin, &mut self.scratch, query, params, &Stop::new()).unwrap().hits
    }

    /// The true nearest: compares all eligible vectors.
    fn nearest(&self, query: &MultiVector, k: usize, filter: Option<&Bitmap>) -> Vec<(Slot, f32)> {
        let pin = self.slots.pin();
        let eligible = self.slots.live();
        let eligible = eligible.iter().filter(|slot| filter.is_none_or(|filter| filter.contains(*slot)));
        let mut all: Vec<(Slot, f32)> =
            eligible.filter_map(|slot| Some((slot, self.index.distance(&pin, query, slot)?))).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1).then(a.0.cmp(&b.0)));
        all.truncate(k);
        all
    }

    /// Share of the true 10 nearest that are found, over 25 queries. Also checks all distances, and that exact searches
    /// find all.
    fn recall(&mut self, ef: usize, filter: Option<&Bitmap>) -> f64 {
        let (mut found, mut wanted) = (0, 0);
        for _ in 0..25 {
            let query = self.documents.next();
            let truth = self.nearest(&query, 10, filter);
            assert_eq!(self.search(&query, &SearchParams { exact: true, filter, ..approximate(10, ef) }), truth);
            let hits = self.search(&query, &SearchParams { filter, ..approximate(10, ef) });
            assert_eq!(hits.len(), truth.len());
            assert_eq!(hits.iter().map(|hit| hit.0).collect::<HashSet<_>>().len(), hits.len());
            let pin = self.slots.pin();
            for (slot, distance) in &hits {
                assert!(filter.is_none_or(|filter| filter.contains(*slot)));
                assert_eq!(self.index.distance(&pin, &query, *slot), Some(*distance));
            }
            let worst = truth.last().map_or(f32::INFINITY, |hit| hit.1);
            found += hits.iter().filter(|hit| hit.1 <= worst).count();
            wanted += truth.len();
        }
        found as f64 / wanted.max(1) as f64
    }

    fn some_slots(&self, percent: u64) -> Bitmap {
        let mut bitmap = Bitmap::new(self.slots.bound());
        let mut numbers = Numbers(7);
        let chosen = (0..self.slots.bound() as u32).filter(|_| numbers.next() % 100 < percent);
        chosen.for_each(|slot| _ = bitmap.set(Slot(slot)));
        bitmap
    }
}

fn approximate(k: usize, ef: usize) -> SearchParams<'static> {
    SearchParams { k, ef, exact: false, indexed_only: false, filter: None, codes: QuantizationParams::default() }
}

#[test]
fn few_vectors_are_scanned() {
    let mut fixture = Fixture::new(Metric::Cosine, 2);
    fixture.put_many(1_000);
    fixture.settle();
    let half = fixture.some_slots(50);
    let walked = fixture.recall(1, None);
    fixture.index.tune(Tuning { scan_bytes: u64::MAX, ..Tuning::default() });
    let scanned = (fixture.recall(1, None), fixture.recall(1, Some(&half)));
    assert!(walked < 1.0 && scanned == (1.0, 1.0), "{walked} {scanned:?}");
}

#[test]
fn recall_has_a_floor_for_every_metric_and_filter() {
    for metric in METRICS {
        let mut fixture = Fixture::new(metric, 8);
        fixture.put_many(1_200);
        fixture.settle();
        fixture.index.validate().unwrap();
        assert_eq!(fixture.index.indexed_len(), 1_200);
        let recall = fixture.recall(128, None);
        assert!(recall >= 0.95, "{metric:?}: {recall}");
        for percent in [1, 20, 80] {
            let filter = fixture.some_slots(percent);
            let recall = fixture.recall(128, Some(&filter));
            assert!(recall >= 0.95, "{metric:?} {percent} %: {recall}");
        }
    }
}

#[test]
fn a_walk_compares_few_vectors_and_more_with_a_larger_ef() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    fixture.put_many(1_200);
    fixture.settle();
    let mut cost = |ef| {
        let query = fixture.documents.next();
        let pin = fixture.slots.pin();
        let found =
            fixture.index.search(&pin, &mut fixture.scratch, &query, &approximate(10, ef), &Stop::new()).unwrap();
        found.cost.distances
    };
    let (narrow, wide): (u64, u64) = (0..20).fold((0, 0), |(narrow, wide), _| (narrow + cost(16), wide + cost(64)));
    assert!(narrow < wide && wide / 20 < 900, "{} and {} distances a search", narrow / 20, wide / 20);
}

#[test]
fn replacing_every_point_keeps_recall_and_memory() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    let mut live = fixture.put_many(800);
    fixture.settle();
    let fresh = fixture.recall(64, None);
    for (at, old) in live.iter_mut().enumerate() {
        let slot = fixture.put();
        fixture.remove(std::mem::replace(old, slot));
        if at % 50 == 0 {
            while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        }
    }
    fixture.settle();
    fixture.index.validate().unwrap();
    let churned = fixture.recall(64, None);
    assert!(churned >= fresh - 0.02, "{churned} after {fresh}");
    assert!(fixture.slots.bound() <= 1_000, "{} slots for 800 points", fixture.slots.bound());
}

#[test]
fn the_tail_is_found_unless_only_indexed_points_are_wanted() {
    for m in [0, 8] {
        let mut fixture = Fixture::new(Metric::Euclid, m);
        fixture.put_many(600);
        fixture.settle();
        let tail = fixture.put_many(50);
        let waiting = if m == 0 { 0 } else { 50 };
        assert_eq!((fixture.index.tail_len(), fixture.index.indexed_len()), (waiting, 650 - waiting));
        for slot in &tail {
            let query = fixture.index.vector(&fixture.slots.pin(), *slot).unwrap().into_owned();
            let is_found = |hits: Vec<(Slot, f32)>| hits.iter().any(|hit| hit.0 == *slot);
            assert!(is_found(fixture.search(&query, &approximate(10, 64))));
            let hidden = fixture.search(&query, &SearchParams { indexed_only: true, ..approximate(10, 64) });
            assert_eq!(is_found(hidden), m == 0);
        }
        fixture.remove(tail[0]);
        let query = fixture.documents.next();
        assert!(fixture.search(&query, &approximate(usize::MAX, 64)).iter().all(|hit| hit.0 != tail[0]));
        assert_eq!(fixture.search(&query, &approximate(usize::MAX, 64)).len(), 649);
    }
}

#[test]
fn vectors_of_very_different_lengths_reach_each_other() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    for n in 0..800 {
        let long: Vec<f32> = (0..if n % 20 == 0 { 40 } else { 1 })
            .flat_map(|_| fixture.documents.next().rows().next().unwrap().to_vec())
            .collect();
        let slot = fixture.slots.allocate(PointId::Num(n), 1).unwrap();
        fixture.index.put(slot, &MultiVector::new(DIM, long).unwrap());
    }
    fixture.settle();
    fixture.index.validate().unwrap();
    let recall = fixture.recall(128, None);
    assert!(recall >= 0.95, "{recall}");
}

#[test]
fn a_graph_is_loaded_from_its_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let (table, graph) = (folder.path().join("slots"), folder.path().join("graph"));
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    fixture.put_many(800);
    fixture.settle();
    let pin = fixture.slots.pin();
    fixture.index.write_checkpoint(&pin, &graph, 5).unwrap();
    fixture.slots.write_checkpoint(&pin, &table, 5).unwrap();
    drop(pin);
    let params = *fixture.index.params();
    let slots = Arc::new(Slots::load(None, &table, 5).unwrap());
    let as_dense = DenseIndex::load(slots.clone(), params, None, &graph, 5);
    assert!(matches!(as_dense, Err(CheckpointError::Foreign { what: "format", .. })));
    let restoring = MultiIndex::load(slots.clone(), params, &graph, 5).unwrap();
    let pin = fixture.slots.pin();
    for slot in slots.live().iter() {
        // One in four is missing in the storage.
        match slot.0 % 4 {
            0 => assert!(slots.retire(slot)),
            _ => restoring.put(slot, &fixture.index.vector(&pin, slot).unwrap()),
        }
    }
    drop(pin);
    let index = restoring.finish();
    slots.finish_loading();
    assert_eq!((index.indexed_len(), index.tail_len(), index.repair_len()), (600, 0, 200));
    let mut loaded = Fixture::over(slots, index);
    let recall = loaded.recall(128, None);
    assert!(recall >= 0.95, "before repair: {recall}");
    loaded.settle();
    let recall = loaded.recall(128, None);
    assert!(recall >= 0.95, "after repair: {recall}");
    loaded.put_many(200);
    assert_eq!(loaded.slots.bound(), 800, "slots that were lost are used again");
}

#[test]
fn distances_are_max_sim_with_the_stored_vector_last() {
    let mut fixture = Fixture::new(Metric::Dot, 4);
    let slot = fixture.put_many(10)[3];
    let query = fixture.documents.next();
    let pin = fixture.slots.pin();
    let want = max_sim_distance(
        &crate::distance::Distances::new(Metric::Dot),
        &query,
        &fixture.index.vector(&pin, slot).unwrap(),
    );
    assert_eq!(fixture.index.distance(&pin, &query, slot), Some(want));
}
