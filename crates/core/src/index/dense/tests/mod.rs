//! The index against exact search. All random choices have a fixed seed.

mod few_reads;
mod hard_data;
mod healing;
pub(in crate::index) mod interruptions;
mod multi;
mod multi_subjects;
mod ranking;
mod scan;
mod storage;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quiver_model::vector::normalize;
use quiver_model::{Metric, PointId, Slot};
use quiver_paging::slots::SlotValues;
use quiver_paging::testing::{Numbers, SetOnDrop, check_golden};

use crate::distance::Distances;
use crate::index::*;

pub(in crate::index) const METRICS: [Metric; 4] = [Metric::Cosine, Metric::Dot, Metric::Euclid, Metric::Manhattan];

/// Vectors in clusters, like embeddings: 64 centers, each surrounded by a cloud.
pub(in crate::index) struct Clusters {
    pub(in crate::index) centers: Vec<Vec<f32>>,
    metric: Metric,
    numbers: Numbers,
    /// Added to every number.
    pub(in crate::index) shift: f32,
    /// The spread of a cloud, relative to that of the centers.
    pub(in crate::index) spread: f32,
}

impl Clusters {
    pub(in crate::index) fn new(seed: u64, dim: usize, metric: Metric) -> Clusters {
        let mut numbers = Numbers(seed);
        let centers = (0..64).map(|_| (0..dim).map(|_| numbers.unit()).collect()).collect();
        Clusters { centers, metric, numbers, shift: 0.0, spread: 0.5 }
    }

    pub(in crate::index) fn vector(&mut self) -> Vec<f32> {
        let center = self.numbers.below(self.centers.len());
        let center = self.centers[center].iter();
        let mut vector: Vec<f32> = center.map(|x| self.shift + x + self.spread * self.numbers.unit()).collect();
        if self.metric == Metric::Cosine {
            normalize(&mut vector);
        }
        vector
    }
}

/// An index with its slots, scratch and data.
pub(in crate::index) struct Fixture {
    pub(in crate::index) slots: Arc<Slots>,
    pub(in crate::index) index: DenseIndex,
    pub(in crate::index) scratch: Scratch,
    pub(in crate::index) data: Clusters,
    next_id: u64,
}

impl Fixture {
    pub(in crate::index) fn new(metric: Metric, dim: usize, m: usize) -> Fixture {
        let slots = Arc::new(Slots::new());
        let params = IndexParams { dim, metric, m, ef_construction: 100, storage: VectorStorage::default() };
        let index = DenseIndex::with_kernel(slots.clone(), params, Distances::scalar(metric), None);
        Fixture::over(slots, index)
    }

    pub(in crate::index) fn over(slots: Arc<Slots>, index: DenseIndex) -> Fixture {
        let data = Clusters::new(42, index.params().dim, index.params().metric);
        Fixture { slots, index, scratch: Scratch::new(), data, next_id: 0 }
    }

    pub(in crate::index) fn put(&mut self) -> Slot {
        let vector = self.data.vector();
        self.put_vector(&vector)
    }

    pub(super) fn put_vector(&mut self, vector: &[f32]) -> Slot {
        self.next_id += 1;
        let slot = self.slots.allocate(PointId::Num(self.next_id), self.next_id).unwrap();
        self.index.put(slot, vector);
        slot
    }

    pub(in crate::index) fn put_many(&mut self, count: usize) -> Vec<Slot> {
        (0..count).map(|_| self.put()).collect()
    }

    pub(in crate::index) fn remove(&self, slot: Slot) {
        assert!(self.index.remove(slot));
        assert!(self.slots.retire(slot));
    }

    /// Does all pending work, and checks the invariants.
    pub(in crate::index) fn settle(&mut self) {
        while self.index.work(&mut self.scratch, 100) > 0 {}
        assert_eq!(self.index.tail_len(), 0);
        self.index.validate().unwrap();
    }

    pub(in crate::index) fn search(&mut self, query: &[f32], params: &SearchParams<'_>) -> SlotHits {
        let pin = self.slots.pin();
        self.index.search(&pin, &mut self.scratch, query, params, &Stop::new()).unwrap()
    }

    /// Share of the true `k` nearest that searches with `ef` find, over 50 queries. Also checks the order and
    /// uniqueness of results.
    pub(in crate::index) fn recall(&mut self, k: usize, ef: usize, filter: Option<&Bitmap>) -> f64 {
        let (mut found, mut wanted) = (0, 0);
        for _ in 0..50 {
            let query = self.data.vector();
            let params = SearchParams { filter, ..approximate(k, ef) };
            let truth = self.search(&query, &SearchParams { exact: true, ..params }).hits;
            let hits = self.search(&query, &params).hits;
            let live = self.slots.live();
            let eligible = |slot| live.contains(slot) && filter.is_none_or(|filter| filter.contains(slot));
            assert_eq!(truth, self.flat(k, &query, eligible));
            assert_eq!(hits.len(), truth.len());
            assert!(hits.is_sorted_by_key(|hit| (hit.1, hit.0.0)) && hits.iter().all(|hit| eligible(hit.0)));
            assert_eq!(hits.iter().map(|hit| hit.0).collect::<HashSet<_>>().len(), hits.len());
            let truth: HashSet<Slot> = truth.iter().map(|hit| hit.0).collect();
            found += hits.iter().filter(|hit| truth.contains(&hit.0)).count();
            wanted += truth.len();
        }
        found as f64 / wanted.max(1) as f64
    }

    /// The true nearest: compares all eligible vectors.
    pub(in crate::index) fn flat(&self, k: usize, query: &[f32], eligible: impl Fn(Slot) -> bool) -> Vec<(Slot, f32)> {
        let pin = self.slots.pin();
        let slots = (0..self.slots.bound() as u32).map(Slot).filter(|slot| eligible(*slot));
        let mut all: Vec<_> = slots.filter_map(|slot| Some((slot, self.index.distance(&pin, query, slot)?))).collect();
        all.sort_by(|a, b| a.1.total_cmp(&b.1).then(a.0.cmp(&b.0)));
        all.truncate(k);
        all
    }

    /// A random selection: one in `one_in` slots.
    pub(in crate::index) fn some_slots(&mut self, one_in: f64) -> Bitmap {
        let mut bitmap = Bitmap::new(self.slots.bound());
        let mut numbers = Numbers(7);
        for slot in 0..self.slots.bound() as u32 {
            if numbers.next() as f64 / u64::MAX as f64 * one_in < 1.0 {
                bitmap.set(Slot(slot));
            }
        }
        bitmap
    }
}

pub(in crate::index) fn is_indexed<R: Rows>(index: &VectorIndex<R>, slot: Slot) -> bool {
    index.has(slot) && !index.tail.contains(slot)
}

/// Returns the indexed slots to which no path leads from the entry point. This does not rely on the cycle.
pub(in crate::index) fn unreached(index: &DenseIndex) -> Vec<Slot> {
    let Some(graph) = index.graph() else { return Vec::new() };
    let (mut reached, mut open) =
        (Bitmap::new(index.slots.bound()), Vec::from_iter(graph.entry().map(|entry| entry.slot)));
    while let Some(slot) = open.pop() {
        if reached.set(slot) {
            open.extend(graph.neighbors(slot, 0));
        }
    }
    index.slots.live().iter().filter(|slot| is_indexed(index, *slot) && !reached.contains(*slot)).collect()
}

pub(in crate::index) fn approximate(k: usize, ef: usize) -> SearchParams<'static> {
    SearchParams { k, ef, exact: false, indexed_only: false, filter: None, codes: QuantizationParams::default() }
}

#[test]
fn recall_has_a_floor_for_every_metric_and_filter() {
    for metric in METRICS {
        let mut fixture = Fixture::new(metric, 24, 8);
        fixture.put_many(6_000);
        fixture.settle();
        let recall = fixture.recall(10, 100, None);
        assert!(recall >= 0.97, "{metric:?}: {recall}");
        for percent in [0.1, 1.0, 10.0, 50.0, 99.0] {
            let filter = fixture.some_slots(100.0 / percent);
            let recall = fixture.recall(10, 100, Some(&filter));
            assert!(recall >= 0.97, "{metric:?} {percent} %: {recall}");
        }
    }
}

/// With few candidates, a filter that keeps a fifth is walked, not scanned.
#[test]
fn walks_with_filters_have_about_the_recall_of_walks_without() {
    for metric in [Metric::Cosine, Metric::Euclid, Metric::Manhattan] {
        let mut fixture = Fixture::new(metric, 24, 8);
        fixture.put_many(10_000);
        fixture.settle();
        let plain = fixture.recall(10, 10, None);
        for percent in [20.0, 30.0, 50.0, 80.0] {
            let filter = fixture.some_slots(100.0 / percent);
            let recall = fixture.recall(10, 10, Some(&filter));
            assert!(recall >= plain - 0.04, "{metric:?} {percent} %: {recall}, and {plain} without");
        }
    }
}

#[test]
fn vectors_far_from_the_origin_are_found() {
    for dim in [24, 100] {
        let mut fixture = Fixture::new(Metric::Euclid, dim, 8);
        fixture.data.shift = 200.0;
        fixture.put_many(3_000);
        fixture.settle();
        let recall = fixture.recall(10, 100, None);
        assert!(recall >= 0.97, "{dim}: {recall}");
    }
}

/// As one that was read from the wrong bytes.
#[test]
fn a_vector_of_huge_numbers_hides_no_others() {
    let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
    fixture.put_vector(&[1e15; 24]);
    fixture.put_many(3_000);
    fixture.settle();
    let recall = fixture.recall(10, 100, None);
    assert!(recall >= 0.97, "{recall}");
}

/// It is the center of all codes then. The squares of the larger numbers are infinite.
#[test]
fn a_vector_of_huge_numbers_that_is_linked_first_hides_no_others() {
    for huge in [1e15, 1e20] {
        let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
        fixture.put_vector(&[huge; 24]);
        fixture.settle();
        fixture.put_many(3_000);
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        let recall = fixture.recall(10, 100, None);
        assert!(recall >= 0.9, "{huge}: {recall}");
    }
}

/// Codes are relative to a center that is chosen when the first vector is linked, so those of other regions are coarse.
#[test]
fn vectors_far_from_all_that_were_linked_before_are_found() {
    for (dim, shift) in [(24, 5.0), (24, 10.0), (24, 50.0), (100, 10.0), (200, 50.0)] {
        let mut fixture = Fixture::new(Metric::Euclid, dim, 8);
        let mut early = fixture.put_many(3_000);
        fixture.settle();
        fixture.data.shift = shift;
        early.extend(fixture.put_many(2_000));
        fixture.settle();
        // Repairs choose links, too.
        early.iter().step_by(4).for_each(|slot| fixture.remove(*slot));
        fixture.put_many(1_000);
        fixture.settle();
        for shift in [shift, 0.0] {
            fixture.data.shift = shift;
            let recall = fixture.recall(10, 100, None);
            assert!(recall >= 0.93, "{dim} {shift}: {recall}");
            let filter = fixture.some_slots(2.0);
            let recall = fixture.recall(10, 100, Some(&filter));
            assert!(recall >= 0.93, "{dim} {shift}, half: {recall}");
        }
    }
}

/// The differences within such a group are as small as the errors of the codes.
#[test]
fn few_candidates_find_as_much_in_large_groups_of_near_duplicates_as_without_codes() {
    for dim in [128, 256] {
        let mut fixture = Fixture::new(Metric::Cosine, dim, 16);
        fixture.data.centers.truncate(4);
        fixture.data.spread = 0.1;
        fixture.put_many(4_000);
        let queries: Vec<Vec<f32>> = (0..50).map(|_| fixture.data.vector()).collect();
        // A query may be a stored vector, which may have copies.
        for (query, copy_count) in queries.iter().zip([0, 1, 3].into_iter().cycle()) {
            (0..copy_count).for_each(|_| _ = fixture.put_vector(query));
        }
        fixture.settle();
        let mut found = [0, 0];
        for query in queries {
            let params = approximate(10, 32);
            let truth = fixture.flat(10, &query, |_| true);
            for (found, is_ignored) in found.iter_mut().zip([false, true]) {
                let hits = fixture.search(
                    &query,
                    &SearchParams { codes: QuantizationParams { is_ignored, ..params.codes }, ..params },
                );
                *found += hits.hits.iter().filter(|hit| truth.iter().any(|of| of.0 == hit.0)).count();
            }
        }
        assert!(found[1] >= 400 && found[0] + 10 >= found[1], "{found:?} of 500 in {dim} dimensions");
    }
}

#[test]
fn a_small_group_of_near_duplicates_is_rescored_without_giving_up_the_codes() {
    let mut fixture = Fixture::new(Metric::Euclid, 256, 8);
    fixture.data = Clusters::new(1, 256, Metric::Euclid);
    fixture.data.centers = (0..200).map(|_| fixture.data.vector()).collect();
    fixture.data.spread = 0.01;
    fixture.put_many(4_000);
    fixture.settle();
    fixture.data.spread = 0.2;
    for _ in 0..30 {
        let query = fixture.data.vector();
        let cost = fixture.search(&query, &approximate(10, 100)).cost;
        assert!(cost.steps.iter().eq([(Strategy::Plain, Reason::Cheapest)]) && cost.rescored <= 100, "{cost:?}");
    }
}

/// As of texts that are stored again and again, or that have no embedding.
#[test]
fn copies_of_a_vector_are_found_and_hide_no_others() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    for _ in 0..1_500 {
        fixture.put();
        fixture.put_vector(&[0.0; 16]);
    }
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    let recall = fixture.recall(10, 100, None);
    assert!(recall >= 0.95, "{recall}");
    let hits = fixture.search(&[0.0; 16], &approximate(100, 100)).hits;
    let copies = hits.iter().filter(|hit| hit.1 == 0.0).count();
    assert!(copies >= 95, "{copies} of 100");
}

/// As of points that are stored for their payloads alone.
#[test]
fn all_copies_of_a_vector_can_be_reached() {
    // The shorter vectors have no codes.
    for dim in [4, 24] {
        let mut fixture = Fixture::new(Metric::Euclid, dim, 8);
        for _ in 0..3_000 {
            fixture.put_vector(&vec![0.5; dim]);
        }
        fixture.settle();
        assert_eq!(unreached(&fixture.index), [], "dim {dim}");
    }
}

/// By dot product, long vectors are near to everything.
#[test]
fn links_lead_to_short_vectors_too() {
    let mut fixture = Fixture::new(Metric::Dot, 16, 8);
    fixture.data.shift = 0.75;
    fixture.put_many(4_000);
    fixture.settle();
    // Queries in the direction of most vectors, and in all directions.
    for shift in [0.75, 0.0] {
        fixture.data.shift = shift;
        let recall = fixture.recall(10, 100, None);
        assert!(recall >= 0.97, "{shift}: {recall}");
    }
}

#[test]
fn correlated_filters_do_not_break_recall() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    let slots = fixture.put_many(6_000);
    fixture.settle();
    // The third of the points that is farthest from one corner: most queries are elsewhere.
    let pin = fixture.slots.pin();
    let corner = vec![-1.0; 16];
    let mut far: Vec<_> =
        slots.iter().map(|slot| (fixture.index.distance(&pin, &corner, *slot).unwrap(), *slot)).collect();
    drop(pin);
    far.sort_by(|a, b| b.0.total_cmp(&a.0));
    let mut filter = Bitmap::new(fixture.slots.bound());
    for (_, slot) in &far[..2_000] {
        filter.set(*slot);
    }
    // With few candidates these members are walked, not scanned.
    for (ef, floor) in [(12, 0.85), (64, 0.97)] {
        let recall = fixture.recall(10, ef, Some(&filter));
        assert!(recall >= floor, "ef {ef}: {recall}");
    }
}

#[test]
fn empty_and_small_indexes_and_those_without_a_graph_answer() {
    for m in [0, 1, 2, 16] {
        let mut fixture = Fixture::new(Metric::Euclid, 8, m);
        assert_eq!(fixture.search(&[0.0; 8], &approximate(10, 10)).hits, []);
        let slots = fixture.put_many(3);
        for _ in 0..2 {
            for k in [0, 1, 2, 3, 4, usize::MAX] {
                for indexed_only in [false, true] {
                    let params = SearchParams { indexed_only, ..approximate(k, usize::MAX) };
                    let hits = fixture.search(&[0.0; 8], &params).hits;
                    let seen = if indexed_only { fixture.index.indexed_len() } else { 3 };
                    assert_eq!(hits.len(), k.min(seen), "m {m} k {k}");
                }
            }
            fixture.settle();
            assert_eq!(fixture.index.indexed_len(), 3);
        }
        fixture.remove(slots[1]);
        let hits = fixture.search(&[0.0; 8], &approximate(10, 10)).hits;
        assert_eq!(hits.iter().map(|hit| hit.0).collect::<HashSet<_>>(), HashSet::from([slots[0], slots[2]]));
        fixture.remove(slots[0]);
        fixture.remove(slots[2]);
        fixture.settle();
        assert_eq!(fixture.search(&[0.0; 8], &approximate(10, 10)).hits, []);
        assert_eq!((fixture.index.repair_len(), fixture.index.live_len()), (0, 0));
        fixture.put_many(3);
        assert!(fixture.slots.bound() <= 4, "slots are used again");
        fixture.settle();
        assert_eq!(fixture.search(&[0.0; 8], &approximate(2, 10)).hits.len(), 2);
    }
}

#[test]
fn the_tail_is_searched_exactly() {
    let mut fixture = Fixture::new(Metric::Dot, 12, 8);
    fixture.put_many(3_000);
    fixture.settle();
    let tail = fixture.put_many(500);
    assert_eq!((fixture.index.tail_len(), fixture.index.indexed_len()), (500, 3_000));
    let pin = fixture.slots.pin();
    let vectors: Vec<_> = tail.iter().map(|slot| fixture.index.vector(&pin, *slot).unwrap().to_vec()).collect();
    drop(pin);
    let mut tail_slots = Bitmap::new(fixture.slots.bound());
    tail.iter().for_each(|slot| _ = tail_slots.set(*slot));
    for vector in &vectors[..20] {
        let in_tail = |hits: Vec<(Slot, f32)>| hits.into_iter().filter(|hit| tail_slots.contains(hit.0)).collect();
        let exact: Vec<_> = in_tail(fixture.search(vector, &SearchParams { exact: true, ..approximate(50, 50) }).hits);
        let walked: Vec<_> = in_tail(fixture.search(vector, &approximate(50, 60)).hits);
        assert!(walked.len() >= exact.len() && walked[..exact.len()] == exact);
        let hidden = fixture.search(vector, &SearchParams { indexed_only: true, ..approximate(50, 60) });
        assert!(hidden.hits.iter().all(|hit| !tail_slots.contains(hit.0)));
        assert_eq!(hidden.hits.len(), 50);
    }
}

#[test]
fn removals_take_effect_immediately_and_the_graph_stays_connected() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    let mut slots = fixture.put_many(5_000);
    fixture.settle();
    // Most points, including the entry point, before any repair.
    for slot in slots.drain(500..) {
        fixture.remove(slot);
    }
    let recall = fixture.recall(10, 64, None);
    assert!(recall >= 0.97, "before repair: {recall}");
    fixture.settle();
    assert_eq!(fixture.index.repair_len(), 0);
    let recall = fixture.recall(10, 64, None);
    assert!(recall >= 0.97, "after repair: {recall}");
    slots.extend(fixture.put_many(4_500));
    assert_eq!(fixture.slots.bound(), 5_000, "removed slots are used again");
    fixture.settle();
    let recall = fixture.recall(10, 100, None);
    assert!(recall >= 0.97, "refilled: {recall}");
}

/// A shard moves up to a thousand points before its filters learn of their new slots, and removes the old ones after that.
#[test]
fn a_filter_finds_a_moving_vector_by_either_of_its_slots() {
    let mut fixture = Fixture::new(Metric::Euclid, 32, 8);
    let slots = fixture.put_many(6_000);
    fixture.settle();
    let (mut moves, before) = (Vec::new(), fixture.slots.live());
    for from in slots.into_iter().step_by(20) {
        let vector = fixture.index.vector(&fixture.slots.pin(), from).unwrap().to_vec();
        let to = fixture.slots.allocate(PointId::Num(u64::from(from.0)), 2).unwrap();
        fixture.index.put_moved(&mut fixture.scratch, (from, to), &vector);
        moves.push((vector, [from, to]));
    }
    let mut after = fixture.slots.live();
    moves.iter().for_each(|(_, [from, _])| after.clear(*from));
    for (side, filter) in [before, after].iter().enumerate() {
        let params = SearchParams { filter: Some(filter), ..approximate(1, 64) };
        let missed = moves.iter().filter(|(vector, slots)| fixture.search(vector, &params).hits[0].0 != slots[side]);
        assert_eq!(missed.count(), 0, "side {side}");
    }
}

#[test]
fn churn_keeps_recall_and_memory() {
    let mut fixture = Fixture::new(Metric::Cosine, 24, 8);
    let mut live: Vec<Slot> = fixture.put_many(5_000);
    fixture.settle();
    let fresh = fixture.recall(10, 50, None);
    let mut numbers = Numbers(5);
    for _ in 0..3 * live.len() / 100 {
        for _ in 0..100 {
            let at = numbers.below(live.len());
            let slot = fixture.put();
            fixture.remove(std::mem::replace(&mut live[at], slot));
        }
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    }
    fixture.settle();
    let churned = fixture.recall(10, 50, None);
    assert!(churned >= fresh - 0.01, "{churned} after {fresh}");
    assert!(fixture.slots.bound() <= 5_500, "{} slots for 5,000 points", fixture.slots.bound());
}

/// As the first vectors of an index.
#[test]
fn slots_that_are_linked_at_once_reach_each_other() {
    let rounds = if cfg!(miri) { 3 } else { 300 };
    for round in 0..rounds {
        let mut fixture = Fixture::new(Metric::Euclid, 4, 4);
        let slots = fixture.put_many(2);
        let started = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for slot in slots {
                let (index, table, started) = (&fixture.index, &fixture.slots, &started);
                scope.spawn(move || {
                    let (pin, mut scratch) = (table.pin(), Scratch::new());
                    started.fetch_add(1, Ordering::SeqCst);
                    while started.load(Ordering::SeqCst) < 2 {
                        std::hint::spin_loop();
                    }
                    index.link_first(index.graph().unwrap(), &pin, &mut scratch, slot);
                });
            }
        });
        assert_eq!((fixture.index.indexed_len(), unreached(&fixture.index)), (2, vec![]), "round {round}");
    }
}

#[test]
fn a_slot_whose_candidates_were_removed_is_linked_to_others() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    let slots = fixture.put_many(500);
    fixture.settle();
    fixture.remove(slots[0]);
    let slot = fixture.put();
    let (graph, pin) = (fixture.index.graph().unwrap(), fixture.slots.pin());
    assert_eq!(fixture.index.work.lock().next_link(), Some(slot));
    fixture.index.encode(&pin, slot, &mut fixture.scratch.code).unwrap();
    fixture.index.link_among(graph, &pin, &mut fixture.scratch, slot, Some(&slots[..1]));
    drop(pin);
    fixture.settle();
    assert!(fixture.index.neighbors(slot).count() > 2);
}

/// It may scan a long tail meanwhile.
#[test]
fn a_search_may_begin_before_the_first_slot_is_linked() {
    let mut fixture = Fixture::new(Metric::Euclid, 48, 8);
    let slots = fixture.put_many(50);
    let vector = fixture.data.vector();
    let (index, scratch, pin) = (&fixture.index, &mut fixture.scratch, fixture.slots.pin());
    let (mut padded, mut first, mut second) = (QueryBuffer::default(), CodeBuffer::default(), CodeBuffer::default());
    let query = index.rows.query(&vector, &mut padded);
    let queries = [index.rows.code_query(query, true, &mut first), index.rows.lower_bound_query(query, &mut second)];
    while index.work(scratch, 100) > 0 {}
    for query in queries {
        let mut distances = Vec::new();
        index.score(&pin, query, &slots, &mut distances);
        for (slot, distance) in slots.iter().zip(distances) {
            assert_eq!(index.distance(&pin, &vector, *slot), Some(distance));
        }
    }
}

/// As for a point that is replaced thousands of times a second, for weeks.
#[test]
fn a_slot_is_used_again_after_its_last_generation() {
    let slots = Arc::new(Slots::new());
    let storage = VectorStorage::default();
    let params = IndexParams { dim: 1, metric: Metric::Euclid, m: 4, ef_construction: 10, storage };
    let (index, values) = (DenseIndex::new(Arc::clone(&slots), params, None), SlotValues::new(Arc::clone(&slots)));
    for round in 0..4 {
        let slot = slots.allocate(PointId::Num(1), round).unwrap();
        assert_eq!(slot, Slot(0));
        if round == 0 {
            slots.set_generation(slot, u32::MAX - 1);
        }
        index.put(slot, &[0.0]);
        values.put(slot, round);
        assert!(index.remove(slot) && values.remove(slot) && slots.retire(slot));
    }
}

#[test]
fn searches_stop_when_the_flag_is_raised() {
    let mut fixture = Fixture::new(Metric::Euclid, 8, 8);
    fixture.put_many(2_000);
    fixture.settle();
    let stop = Stop::new();
    stop.clone().raise();
    for exact in [true, false] {
        let params = SearchParams { exact, ..approximate(10, 20) };
        let pin = fixture.slots.pin();
        assert_eq!(fixture.index.search(&pin, &mut fixture.scratch, &[0.0; 8], &params, &stop), Err(Stopped));
    }
}

/// A thread that links is held up after it has chosen a neighbor, which is removed and swept meanwhile.
#[test]
fn a_slot_that_was_swept_gets_no_links() {
    let mut fixture = Fixture::new(Metric::Euclid, 8, 6);
    let all = fixture.put_many(50);
    fixture.settle();
    let (chosen, linked, slots) = (all[7], all[8], Arc::clone(&fixture.slots));
    let pin = slots.pin();
    fixture.remove(chosen);
    fixture.settle();
    assert_eq!(fixture.index.repair_len(), 0);
    let graph = fixture.index.graph().unwrap();
    graph.edit(chosen, 0, &fixture.index.live).drop_where(|_| true);
    let before: Vec<Slot> = graph.neighbors(chosen, 0).collect();
    fixture.index.link_back(graph, &pin, &mut fixture.scratch, (chosen, 0), linked);
    assert!(graph.neighbors(chosen, 0).eq(before));
}

/// Many threads search and link while one puts and removes. Searchers derive what they must and may find from the live
/// slots before and after each search.
#[test]
fn concurrent_searches_miss_nothing_live_and_find_nothing_dead() {
    let dim = 8;
    let slots = Arc::new(Slots::new());
    let params =
        IndexParams { dim, metric: Metric::Euclid, m: 6, ef_construction: 40, storage: VectorStorage::default() };
    let index = DenseIndex::new(slots.clone(), params, None);
    let done = AtomicBool::new(false);
    let rounds = if cfg!(miri) { 100 } else { 20_000 };
    let searches = std::thread::scope(|scope| {
        let writing = SetOnDrop(&done);
        let worker = || {
            let _working = SetOnDrop(&done);
            let mut scratch = Scratch::new();
            while !done.load(Ordering::Relaxed) {
                if index.work(&mut scratch, 16) == 0 {
                    std::thread::yield_now();
                }
            }
        };
        let searcher = |seed: u64| {
            let mut scratch = Scratch::new();
            let mut data = Clusters::new(seed, dim, Metric::Euclid);
            let mut searches = 0;
            while !done.load(Ordering::Relaxed) || searches == 0 {
                searches += 1;
                let pin = slots.pin();
                // A slot counts as live once its vector was put.
                let known = |slot: &Slot| index.vector(&pin, *slot).is_some();
                let before: HashSet<Slot> = slots.live().iter().filter(known).collect();
                let exact = SearchParams { k: usize::MAX, exact: true, ..approximate(0, 10) };
                let query = data.vector();
                let all = index.search(&pin, &mut scratch, &query, &exact, &Stop::new()).unwrap();
                let walked = index.search(&pin, &mut scratch, &query, &approximate(5, 10), &Stop::new()).unwrap();
                let bound_after = slots.bound();
                let found: HashSet<Slot> = all.hits.iter().map(|hit| hit.0).collect();
                assert_eq!(found.len(), all.hits.len(), "no slot twice");
                for slot in &before {
                    assert!(found.contains(slot) || index.vector(&pin, *slot).is_none(), "{slot:?} was missed");
                }
                for (slot, distance) in all.hits.iter().chain(&walked.hits) {
                    assert!(slot.index() < bound_after);
                    if let Some(again) = index.distance(&pin, &query, *slot) {
                        assert_eq!(again, *distance, "{slot:?} changed under the pin");
                    }
                }
            }
            searches
        };
        scope.spawn(worker);
        scope.spawn(worker);
        let searchers = [1, 2].map(|seed| scope.spawn(move || searcher(seed)));
        let mut data = Clusters::new(9, dim, Metric::Euclid);
        let mut numbers = Numbers(11);
        let mut live: Vec<Slot> = Vec::new();
        let mut scratch = Scratch::new();
        for round in 0..rounds {
            // As in a shard, the writer waits when the workers fall behind.
            while index.tail_len() + index.repair_len() > 400 && !done.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            // This lets a searcher that the scheduler has interrupted release its pin.
            if slots.bound() as u64 > rounds / 4 {
                std::thread::park_timeout(std::time::Duration::from_millis(1));
            }
            let slot = slots.allocate(PointId::Num(round), round).unwrap();
            let vector = data.vector();
            index.put(slot, &vector);
            live.push(slot);
            // A vector that was just put is found, whatever its stage.
            if round % 16 == 0 {
                let pin = slots.pin();
                let hits = index.search(&pin, &mut scratch, &vector, &approximate(1, 200), &Stop::new()).unwrap().hits;
                assert_eq!(hits[0].1, 0.0, "round {round}");
            }
            if live.len() > 400 {
                let slot = live.swap_remove(numbers.below(live.len()));
                assert!(index.remove(slot) && slots.retire(slot));
                let pin = slots.pin();
                assert_eq!(index.vector(&pin, slot), None);
                if round % 16 == 0 {
                    let all = SearchParams { k: usize::MAX, ..approximate(0, 10) };
                    let hits = index.search(&pin, &mut scratch, &vector, &all, &Stop::new()).unwrap().hits;
                    let found: HashSet<Slot> = hits.iter().map(|hit| hit.0).collect();
                    assert_eq!(found, live.iter().copied().collect(), "round {round}");
                }
            }
        }
        drop(writing);
        searchers.map(|searcher| searcher.join().unwrap())
    });
    assert!(searches.iter().all(|count| *count > 0));
    let mut scratch = Scratch::new();
    while index.work(&mut scratch, 100) > 0 {}
    index.validate().unwrap();
    // A searcher that is descheduled delays reuse, so this is no tight bound.
    assert!(slots.bound() as u64 <= rounds / 2, "{} slots for 400 points", slots.bound());
}

/// The cost of a search is part of the algorithm: if these numbers change, the algorithm did. `UPDATE_EXPECT=1`
/// rewrites them.
#[test]
fn distance_counts_are_golden() {
    let mut counts = BTreeMap::new();
    // The shorter vectors have no codes.
    for dim in [16, 48] {
        let mut fixture = Fixture::new(Metric::Euclid, dim, 8);
        fixture.put_many(8_000);
        fixture.settle();
        let [half, some] = [2.0, 4.0].map(|one_in| fixture.some_slots(one_in));
        let cases = [("", 16, None), ("", 64, None), (", half", 16, Some(&half)), (", one in 4", 10, Some(&some))];
        for (name, ef, filter) in cases {
            let mut data = Clusters::new(77, dim, Metric::Euclid);
            let mut cost = Cost::default();
            for _ in 0..20 {
                let found = fixture.search(&data.vector(), &SearchParams { filter, ..approximate(10, ef) });
                cost.visited += found.cost.visited;
                cost.distances += found.cost.distances;
            }
            counts.insert(format!("dim {dim}, ef {ef}{name}"), (cost.visited, cost.distances));
        }
    }
    check_golden("index/dense/tests/golden_costs.txt", &format!("{counts:#?}\n"));
}
