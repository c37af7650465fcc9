//! The index of multivectors against the exact scan. All random choices have a fixed seed.

use std::collections::HashSet;
use std::sync::Arc;

use quiver_model::vector::normalize;
use quiver_model::{Metric, MultiVector, PointId, Slot};
use quiver_paging::testing::Numbers;

use super::METRICS;
use crate::distance::max_sim_distance;
use crate::index::*;

const DIM: usize = 40;
const ROWS_MAX: usize = 48;

/// Documents with a few of 256 topics each; each row is near the center of one of them.
struct Documents {
    topics: Vec<Vec<f32>>,
    metric: Metric,
    numbers: Numbers,
}

impl Documents {
    fn new(seed: u64, metric: Metric) -> Documents {
        let mut numbers = Numbers(seed);
        let topics = (0..256).map(|_| (0..DIM).map(|_| numbers.unit()).collect()).collect();
        Documents { topics, metric, numbers }
    }

    fn next(&mut self) -> MultiVector {
        let about: Vec<usize> = (0..6).map(|_| self.numbers.below(self.topics.len())).collect();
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

    fn found(&mut self, query: &MultiVector, params: &SearchParams<'_>) -> SlotHits {
        let pin = self.slots.pin();
        self.index.search(&pin, &mut self.scratch, query, params, &Stop::new()).unwrap()
    }

    fn search(&mut self, query: &MultiVector, params: &SearchParams<'_>) -> Vec<(Slot, f32)> {
        self.found(query, params).hits
    }

    fn long_query(&mut self) -> MultiVector {
        std::iter::repeat_with(|| self.documents.next()).find(|query| query.rows().len() > 40).unwrap()
    }

    fn list_bytes(&self) -> u64 {
        self.index.memory().lists.memory_bytes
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

    /// Share of the true 10 nearest that are found, over 10 queries. Also checks all distances, and that exact searches
    /// find all.
    fn recall(&mut self, ef: usize, filter: Option<&Bitmap>) -> f64 {
        let (mut found, mut wanted) = (0, 0);
        for _ in 0..10 {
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
    let query = fixture.long_query();
    let steps = |fixture: &mut Fixture| Vec::from_iter(fixture.found(&query, &approximate(10, 16)).cost.steps.iter());
    assert_eq!(steps(&mut fixture), [(Strategy::Plain, Reason::Cheapest)]);
    fixture.index.tune(Tuning { scan_bytes: u64::MAX, ..Tuning::default() });
    assert_eq!(steps(&mut fixture), [(Strategy::Scan, Reason::Few)]);
    let half = fixture.some_slots(50);
    assert_eq!((fixture.recall(1, None), fixture.recall(1, Some(&half))), (1.0, 1.0));
}

#[test]
fn recall_has_a_floor_for_every_metric_and_filter() {
    for metric in METRICS {
        let mut fixture = Fixture::new(metric, 8);
        fixture.put_many(1_200);
        fixture.settle();
        fixture.index.validate().unwrap();
        assert_eq!(fixture.index.indexed_len(), 1_200);
        let recall = fixture.recall(24, None);
        assert!(recall >= 0.95, "{metric:?}: {recall}");
        for percent in [1, 20, 80] {
            let filter = fixture.some_slots(percent);
            let recall = fixture.recall(24, Some(&filter));
            assert!(recall >= 0.95, "{metric:?} {percent} %: {recall}");
        }
    }
}

#[test]
fn a_search_compares_the_codes_of_few_documents_and_reads_even_fewer() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    fixture.put_many(1_200);
    fixture.settle();
    let query = fixture.long_query();
    let [narrow, wide] = [16, 64].map(|ef| fixture.found(&query, &approximate(10, ef)).cost);
    assert_eq!([narrow, wide].map(|cost| cost.distances - cost.rescored), [32, 115]);
    let exact = fixture.found(&query, &SearchParams { exact: true, ..approximate(10, 16) }).cost;
    assert!(wide.rescored < 30 && exact.rescored < 150, "{wide:?} {exact:?}");
}

#[test]
fn a_longer_result_begins_with_a_shorter_one_and_can_have_all_documents() {
    let mut fixture = Fixture::new(Metric::Dot, 8);
    fixture.put_many(900);
    fixture.settle();
    fixture.put_many(20);
    let query = fixture.long_query();
    let all = fixture.search(&query, &approximate(usize::MAX, 12));
    assert_eq!(all.iter().map(|hit| hit.0).collect::<HashSet<_>>().len(), 920);
    for k in [1, 11, 12, 40, 300] {
        assert_eq!(fixture.search(&query, &approximate(k, 12)), all[..k]);
    }
}

#[test]
fn reranking_returns_the_best_of_some_documents_with_their_ties() {
    let mut fixture = Fixture::new(Metric::Cosine, 0);
    let (mut slots, query) = (fixture.put_many(100), fixture.long_query());
    for id in 1_000..1_003 {
        slots.push(fixture.slots.allocate(PointId::Num(id), 1).unwrap());
        fixture.index.put(slots[slots.len() - 1], &query);
    }
    let (truth, pin) = (fixture.nearest(&query, 10, None), fixture.slots.pin());
    for (k, count) in [(1, 3), (10, 10)] {
        let context = (&pin, &mut fixture.scratch, &Stop::new());
        let mut found = fixture.index.rank_among(context, &query, &slots, (k, false)).unwrap();
        found.hits.sort_by(|a, b| a.1.total_cmp(&b.1).then(a.0.cmp(&b.0)));
        assert_eq!(found.hits, truth[..count]);
        assert!(found.cost.rescored < 40, "{:?}", found.cost);
    }
}

/// A panel has 16 stored rows, and a block of an exact comparison has 64 by 32.
#[test]
fn the_work_between_two_polls_does_not_grow_with_the_rows_of_a_document() {
    let mut fixture = Fixture::new(Metric::Dot, 0);
    let mut long = |rows: usize| {
        MultiVector::new(DIM, (0..rows * DIM).map(|_| fixture.documents.numbers.unit()).collect()).unwrap()
    };
    let (query, documents) = (long(640), [long(1_600), long(1_600)]);
    for (id, document) in (1..).zip(&documents) {
        fixture.index.put(fixture.slots.allocate(PointId::Num(id), 1).unwrap(), document);
    }
    let (pin, stop) = (fixture.slots.pin(), Stop::counting());
    let cost = fixture.index.search(&pin, &mut fixture.scratch, &query, &approximate(1, 16), &stop).unwrap().cost;
    assert!(stop.poll_count() >= 2 * 100 + cost.rescored as usize * 10 * 50, "{} {cost:?}", stop.poll_count());
    stop.raise();
    assert_eq!(fixture.index.search(&pin, &mut fixture.scratch, &query, &approximate(1, 16), &stop), Err(Stopped));
}

#[test]
fn documents_count_as_unindexed_until_the_first_lists_are_complete_and_each_step_is_short() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    fixture.put_many(500);
    let mut step_count = 0;
    while fixture.index.tail_len() == 500 {
        fixture.index.work(&mut fixture.scratch, 1);
        step_count += 1;
    }
    assert!(step_count > 500 && fixture.list_bytes() > 0, "{step_count}");
    fixture.settle();
    fixture.index.validate().unwrap();
}

#[test]
fn the_lists_follow_a_change_of_model() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    let old = fixture.put_many(900);
    fixture.settle();
    fixture.documents = Documents::new(43, Metric::Cosine);
    for slot in old {
        fixture.put();
        fixture.remove(slot);
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    }
    fixture.index.validate().unwrap();
    let mut fresh = Fixture { documents: Documents::new(43, Metric::Cosine), ..Fixture::new(Metric::Cosine, 8) };
    fresh.put_many(900);
    fresh.settle();
    let (changed, fresh) = (fixture.recall(12, None), fresh.recall(12, None));
    assert!(changed >= fresh - 0.03, "{changed} against {fresh}");
}

/// A free slot may be reused at any moment, so measuring the memory must not read its multivector.
#[test]
fn removed_multivectors_are_not_measured() {
    let mut fixture = Fixture::new(Metric::Dot, 8);
    let slots = fixture.put_many(20);
    assert!(fixture.index.memory().vectors.memory_bytes > 0);
    slots.into_iter().for_each(|slot| fixture.remove(slot));
    assert_eq!(fixture.index.memory().vectors.memory_bytes, 0);
}

#[test]
fn replacing_every_point_keeps_recall_and_memory() {
    let mut fixture = Fixture::new(Metric::Cosine, 8);
    let mut live = fixture.put_many(800);
    fixture.settle();
    let (fresh, list_bytes) = (fixture.recall(64, None), fixture.list_bytes());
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
    live.split_off(300).into_iter().for_each(|slot| fixture.remove(slot));
    fixture.settle();
    assert!(fixture.list_bytes() < list_bytes * 9 / 10, "{} of {list_bytes}", fixture.list_bytes());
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
fn documents_of_very_different_lengths_are_found() {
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
    let recall = fixture.recall(16, None);
    assert!(recall >= 0.95, "{recall}");
}

#[test]
fn the_lists_are_loaded_from_their_checkpoint() {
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
    let recall = loaded.recall(24, None);
    assert!(recall >= 0.95, "before repair: {recall}");
    loaded.settle();
    let recall = loaded.recall(24, None);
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
