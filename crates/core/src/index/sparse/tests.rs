//! Compares searches and counts with those over all vectors.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;
use quiver_model::PointId;

use super::*;
use crate::distance::sparse_dot;
use crate::index::search::Scratch;
use crate::index::sparse::search::SparseParams;

pub(in crate::index) fn sparse(entries: &[(u32, f32)]) -> SparseVector {
    SparseVector::new(entries.to_vec()).unwrap()
}

pub(in crate::index) struct Fixture {
    pub(in crate::index) slots: Arc<Slots>,
    pub(in crate::index) index: SparseIndex,
    pub(in crate::index) live: BTreeMap<Slot, SparseVector>,
}

impl Fixture {
    pub(in crate::index) fn new() -> Fixture {
        let slots = Arc::new(Slots::new());
        Fixture { index: SparseIndex::new(Arc::clone(&slots)), slots, live: BTreeMap::new() }
    }

    pub(in crate::index) fn put(&mut self, vector: &SparseVector) -> Slot {
        let slot = self.slots.allocate(PointId::Num(0), 1).unwrap();
        self.index.put(slot, vector.clone());
        self.live.insert(slot, vector.clone());
        slot
    }

    pub(in crate::index) fn remove(&mut self, slot: Slot) {
        assert!(self.index.remove(slot) && !self.index.remove(slot));
        self.slots.retire(slot);
        self.live.remove(&slot);
    }

    fn search(&self, query: &SparseVector, params: &SparseParams<'_>) -> Vec<(Slot, f32)> {
        let pin = self.slots.pin();
        self.index.search(&pin, &mut Scratch::new(), query, params, &Stop::new()).unwrap().hits
    }

    /// The true nearest: compares all eligible vectors.
    fn nearest(&self, query: &SparseVector, k: usize, filter: Option<&Bitmap>) -> Vec<(Slot, f32)> {
        let eligible = self.live.iter().filter(|(slot, _)| filter.is_none_or(|filter| filter.contains(**slot)));
        let mut all: Vec<(Slot, f32)> =
            eligible.filter_map(|(slot, vector)| Some((*slot, 0.0 - sparse_dot(query, vector)?))).collect();
        let order = |a: &(Slot, f32), b: &(Slot, f32)| a.1.total_cmp(&b.1).then(a.0.cmp(&b.0));
        if k < all.len() {
            all.select_nth_unstable_by(k, order);
            all.truncate(k);
        }
        all.sort_unstable_by(order);
        all
    }

    pub(in crate::index) fn check(&self, query: &SparseVector, k: usize, filter: Option<&Bitmap>) {
        let got = self.search(query, &SparseParams { k, filter });
        assert_eq!(got, self.nearest(query, k, filter), "k {k}, {query:?}");
    }
}

#[test]
fn only_vectors_that_share_an_index_are_found_whatever_their_product() {
    let mut fixture = Fixture::new();
    let vectors = [sparse(&[(1, 1.0), (2, -5.0)]), sparse(&[(3, 1.0)]), sparse(&[]), sparse(&[(2, 0.0), (9, 1.0)])];
    vectors.iter().for_each(|vector| _ = fixture.put(vector));
    for _ in 0..2 {
        let params = SparseParams { k: 10, filter: None };
        let slots = |query: &[(u32, f32)]| {
            fixture.search(&sparse(query), &params).iter().map(|hit| hit.0.0).collect::<Vec<_>>()
        };
        assert_eq!(slots(&[(2, 1.0)]), [3, 0]);
        assert_eq!(slots(&[(2, -1.0), (3, 2.0)]), [0, 1, 3]);
        assert_eq!(slots(&[(4, 1.0)]), [0u32; 0]);
        assert_eq!(slots(&[]), [0u32; 0]);
        while fixture.index.work(1) > 0 {}
        assert_eq!((fixture.index.tail_len(), fixture.index.indexed_len()), (0, 4));
    }
}

#[test]
fn a_window_is_skipped_if_its_bounds_exclude_it() {
    let mut fixture = Fixture::new();
    let good = sparse(&[(1, 10.0), (2, 10.0)]);
    (0..50).for_each(|_| _ = fixture.put(&good));
    (0..3 * WINDOW_SLOTS).for_each(|n| _ = fixture.put(&sparse(&[(1 + n as u32 % 2, 1.0)])));
    while fixture.index.work(1) > 0 {}
    let params = SparseParams { k: 5, filter: None };
    let query = sparse(&[(1, 1.0), (2, 1.0)]);
    let found = fixture.index.search(&fixture.slots.pin(), &mut Scratch::new(), &query, &params, &Stop::new()).unwrap();
    assert_eq!(found.hits, fixture.nearest(&query, 5, None));
    // Only the two full lists of the first window are read.
    assert_eq!((found.cost.distances, found.cost.rescored), (2 * WINDOW_SLOTS as u64 + 5, 5));
}

/// Deterministic random numbers (xorshift64*).
pub(in crate::index) struct Rng(pub(in crate::index) u64);
impl Rng {
    pub(in crate::index) fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) % n
    }
    /// A vector with frequent and rare indices, like those of words.
    pub(in crate::index) fn vector(&mut self, len: u64, has_negative: bool) -> SparseVector {
        let entries: BTreeMap<u32, f32> = (0..self.below(len + 1))
            .map(|_| {
                let index = self.below(400) * self.below(400) / 400;
                let weight = self.below(1_000) as f32 / 250.0 - if has_negative { 2.0 } else { 0.0 };
                (index as u32, weight)
            })
            .collect();
        sparse(&entries.into_iter().collect::<Vec<_>>())
    }
}

#[test]
fn searches_over_many_windows_are_exact() {
    for (seed, has_negative) in [(1, false), (2, true)] {
        let mut rng = Rng(seed);
        let mut fixture = Fixture::new();
        let count = if cfg!(miri) { 500 } else { 3 * WINDOW_SLOTS };
        for n in 0..count {
            let vector = rng.vector(30, has_negative);
            let slot = fixture.put(&vector);
            if rng.below(5) == 0 {
                fixture.remove(slot);
            }
            if n % 3_000 == 0 {
                fixture.index.work(1);
            }
        }
        for _ in 0..2 {
            for k in [1, 10, 100, usize::MAX] {
                for _ in 0..8 {
                    let query = rng.vector(40, has_negative);
                    fixture.check(&query, k, None);
                    let mut filter = Bitmap::new(fixture.slots.bound());
                    let share = 1 + rng.below(3) * 40;
                    (0..fixture.slots.bound())
                        .filter(|_| rng.below(share) == 0)
                        .for_each(|n| _ = filter.set(Slot(n as u32)));
                    fixture.check(&query, k, Some(&filter));
                    let indices: Vec<u32> = (0..20).map(|_| rng.below(400) as u32).collect();
                    for corpus in [None, Some(&filter)] {
                        let chosen: Vec<&SparseVector> = fixture
                            .live
                            .iter()
                            .filter(|(slot, _)| corpus.is_none_or(|corpus| corpus.contains(**slot)))
                            .map(|(_, vector)| vector)
                            .collect();
                        let having = |index: &u32| {
                            chosen.iter().filter(|vector| vector.indices().contains(index)).count() as u64
                        };
                        let want =
                            SparseCounts { vectors: chosen.len() as u64, having: indices.iter().map(having).collect() };
                        assert_eq!(
                            fixture.index.counts(&fixture.slots.pin(), &indices, corpus, &Stop::new()).unwrap(),
                            want
                        );
                    }
                }
            }
            while fixture.index.work(1) > 0 {}
        }
    }
}

proptest! {
    /// For any sequence of puts, removals and rebuilds, and any weights.
    #[test]
    fn searches_agree_with_comparing_everything(
        steps in prop::collection::vec((0..4u8, prop::collection::btree_map(0..8u32, -3..4i8, 0..5)), 0..80),
        query in prop::collection::btree_map(0..8u32, -3..4i8, 0..5),
        k in 0..12usize,
        share in 1..4u32,
    ) {
        let vector = |entries: &BTreeMap<u32, i8>| {
            sparse(&entries.iter().map(|(index, weight)| (*index, f32::from(*weight))).collect::<Vec<_>>())
        };
        let mut fixture = Fixture::new();
        for (step, entries) in &steps {
            match step {
                0 => drop(fixture.index.work(1)),
                1 => if let Some(slot) = fixture.live.keys().nth(entries.len()).copied() { fixture.remove(slot) },
                _ => drop(fixture.put(&vector(entries))),
            }
        }
        fixture.check(&vector(&query), k, None);
        let mut filter = Bitmap::new(fixture.slots.bound());
        (0..fixture.slots.bound() as u32).filter(|n| n % share == 0).for_each(|n| _ = filter.set(Slot(n)));
        fixture.check(&vector(&query), k, Some(&filter));
    }
}

#[test]
fn searches_during_changes_find_all_unchanged_vectors() {
    let slots = Arc::new(Slots::new());
    let index = SparseIndex::new(Arc::clone(&slots));
    let stays: Vec<Slot> = (0..100)
        .map(|n| {
            let slot = slots.allocate(PointId::Num(n), 1).unwrap();
            index.put(slot, sparse(&[(1, 1.0 + n as f32)]));
            slot
        })
        .collect();
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _writing = quiver_paging::testing::SetOnDrop(&done);
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                if index.work(1) == 0 {
                    std::thread::yield_now();
                }
            }
        });
        scope.spawn(|| {
            let mut scratch = Scratch::new();
            while !done.load(Ordering::Relaxed) {
                let pin = slots.pin();
                let params = SparseParams { k: 100, filter: None };
                let query = sparse(&[(1, 1.0), (2, 0.5)]);
                let hits = index.search(&pin, &mut scratch, &query, &params, &Stop::new()).unwrap().hits;
                assert_eq!(hits.iter().filter(|(slot, _)| stays.contains(slot)).count(), 100, "{hits:?}");
            }
        });
        let rounds = if cfg!(miri) { 50 } else { 20_000 };
        for round in 0..rounds {
            let slot = slots.allocate(PointId::Num(1_000 + round), 1).unwrap();
            index.put(slot, sparse(&[(2, 0.5), (3 + round as u32, 9.0)]));
            assert!(index.remove(slot));
            slots.retire(slot);
        }
    });
    assert_eq!(index.counts(&slots.pin(), &[1, 2], None, &Stop::new()).unwrap().having, [100, 0]);
}

/// Slots are reused all the time, and a window keeps their earlier vectors until it is rebuilt.
#[test]
fn readers_never_see_the_vector_of_another_generation() {
    let slots = Arc::new(Slots::new());
    let index = SparseIndex::new(Arc::clone(&slots));
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _writing = quiver_paging::testing::SetOnDrop(&done);
        scope.spawn(|| {
            let (mut scratch, query) = (Scratch::new(), sparse(&[(1, 1.0)]));
            while !done.load(Ordering::Relaxed) {
                let pin = slots.pin();
                let params = SparseParams { k: 10, filter: None };
                for (slot, distance) in index.search(&pin, &mut scratch, &query, &params, &Stop::new()).unwrap().hits {
                    assert_eq!(slots.get(slot).unwrap().0, PointId::Num(-distance as u64));
                    assert!(index.to_vector(&pin, slot).is_none_or(|vector| vector.values() == [-distance]));
                    assert!(index.vector(&pin, slot).is_none_or(|vector| vector.values() == [-distance]));
                }
            }
        });
        for round in 1..if cfg!(miri) { 50 } else { 30_000 } {
            let slot = slots.allocate(PointId::Num(round), 1).unwrap();
            index.put(slot, sparse(&[(1, round as f32)]));
            let is_built = round % 8 == 0;
            while is_built && index.work(1) > 0 {}
            assert!(index.remove(slot) && slots.retire(slot));
        }
    });
}

#[test]
fn vectors_are_read_back_from_the_tail_and_from_windows() {
    let (mut rng, mut fixture) = (Rng(3), Fixture::new());
    for round in 0..6 {
        let dead: Vec<Slot> = fixture.live.keys().copied().step_by(3).collect();
        dead.iter().for_each(|slot| fixture.remove(*slot));
        assert!(dead.iter().all(|slot| fixture.index.vector(&fixture.slots.pin(), *slot).is_none()));
        (0..50).for_each(|_| _ = fixture.put(&rng.vector(40, true)));
        while round % 2 == 0 && fixture.index.work(1) > 0 {}
        let (pin, query) = (fixture.slots.pin(), rng.vector(40, true));
        for (slot, vector) in &fixture.live {
            assert_eq!(fixture.index.to_vector(&pin, *slot).as_ref(), Some(vector));
            assert_eq!(fixture.index.vector(&pin, *slot), Some(vector));
            assert_eq!(fixture.index.dot(&pin, &query, *slot), Some(sparse_dot(&query, vector)));
        }
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn an_entry_takes_less_than_seven_bytes_and_removal_frees_them() {
    let (mut rng, mut fixture) = (Rng(5), Fixture::new());
    let bytes = |fixture: &Fixture| {
        let memory = fixture.index.memory();
        (memory.vectors.memory_bytes as f64, memory.links.memory_bytes as f64)
    };
    for _ in 0..WINDOW_SLOTS {
        let mut entry = |n: u32| (50 * n + rng.below(50) as u32, 0.05 + rng.below(1 << 24) as f32 / 7e6);
        fixture.put(&sparse(&(0..100).map(&mut entry).collect::<Vec<_>>()));
    }
    let entries = (100 * WINDOW_SLOTS) as f64;
    assert!((4.0..5.0).contains(&(bytes(&fixture).0 / entries)), "{:?}", bytes(&fixture));
    while fixture.index.work(1) > 0 {}
    let (rows, lists) = bytes(&fixture);
    assert!((4.0..4.5).contains(&(rows / entries)) && (2.0..2.2).contains(&(lists / entries)), "{rows} {lists}");
    (0..WINDOW_SLOTS as u32).for_each(|n| fixture.remove(Slot(n)));
    while fixture.index.work(1) > 0 {}
    let (rows, lists) = bytes(&fixture);
    assert!(rows == 0.0 && lists < 0.1 * entries, "{rows} {lists}");
}

#[test]
fn an_index_that_is_being_filled_builds_only_full_windows() {
    let mut fixture = Fixture::new();
    fixture.index.set_filling(true);
    for count in 0..WINDOW_SLOTS + 500 {
        fixture.put(&sparse(&[(count as u32 % 5, 1.0)]));
        assert_eq!(fixture.index.work(1) > 0, count == WINDOW_SLOTS - 1, "{count}");
    }
    assert_eq!((fixture.index.tail_len(), fixture.index.waiting_len()), (500, 0), "writers must not wait for these");
    fixture.index.set_filling(false);
    while fixture.index.work(1) > 0 {}
    assert_eq!(fixture.index.tail_len(), 0);
}
