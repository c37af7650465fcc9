//! Checks that searches stay exact with every kind of weight, and that they read little.

use std::collections::BTreeMap;

use quiver_model::{Slot, SparseVector};
use quiver_paging::slots::Bitmap;

use super::search::SparseParams;
use super::sparse_index::tests::{Fixture, sparse};
use crate::index::search::{Cost, Scratch, Stop, WINDOW_SLOTS};

type Weight = fn(&mut fastrand::Rng) -> f32;

/// Returns a vector whose indices follow Zipf's law, so that some lists are full and others are short.
fn words(random: &mut fastrand::Rng, len: usize, weight: Weight) -> SparseVector {
    let entries: BTreeMap<u32, f32> = (0..len).map(|_| (3_000f32.powf(random.f32()) as u32, weight(random))).collect();
    sparse(&entries.into_iter().collect::<Vec<_>>())
}

fn indexed(count: usize, mut vector: impl FnMut(usize) -> SparseVector) -> Fixture {
    let mut fixture = Fixture::new();
    (0..count).for_each(|n| _ = fixture.put(&vector(n)));
    while fixture.index.work(1) > 0 {}
    fixture
}

fn one_in(share: u32, random: &mut fastrand::Rng, fixture: &Fixture) -> Bitmap {
    let mut filter = Bitmap::new(fixture.slots.bound());
    (0..filter.bound() as u32).filter(|_| random.u32(..share) == 0).for_each(|n| _ = filter.set(Slot(n)));
    filter
}

/// Checks the results of a search, and returns its cost.
fn cost_of(fixture: &Fixture, query: &SparseVector, filter: Option<&Bitmap>) -> Cost {
    fixture.check(query, 10, filter);
    let params = SparseParams { k: 10, filter };
    fixture.index.search(&fixture.slots.pin(), &mut Scratch::new(), query, &params, &Stop::new()).unwrap().cost
}

#[test]
#[cfg_attr(miri, ignore)]
fn searches_are_exact_with_every_kind_of_weight() {
    let kinds: [Weight; 8] = [
        |random| 3.0 * random.f32(),
        |random| 4.0 * random.f32() - 2.0,
        |random| [1.0, 1.0, 1.0, 1.375, 0.0][random.usize(..5)],
        |random| -f32::from(random.u8(1..3)),
        |random| 1.0 + f32::from(random.u8(..4)) * f32::EPSILON,
        |random| 1e-22 * random.f32(),
        |random| 10f32.powf(12.0 * random.f32() - 6.0),
        |random| if random.u32(..500) == 0 { f32::MAX * (2.0 * random.f32() - 1.0) } else { 4.0 * random.f32() },
    ];
    for (seed, weight) in (0..).zip(kinds) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let mut fixture = indexed(4 * WINDOW_SLOTS + 3_000, |_| words(random, 10, weight));
        // Some slots die, and some of those are reused, while the windows keep their old vectors.
        (0..400).for_each(|n| fixture.remove(Slot(80 * n)));
        (0..200).for_each(|_| _ = fixture.put(&words(random, 10, weight)));
        let filters = [2, 100, 5_000].map(|share| one_in(share, random, &fixture));
        for round in 0..21 {
            let query = words(random, [1, 3, 6, 20][round % 4], if round % 5 == 0 { kinds[1] } else { weight });
            let k = [1, 10, 10, 100, 9_000, 3, 10][round % 7];
            fixture.check(&query, k, None);
            fixture.check(&query, k, Some(&filters[round % 3]));
        }
    }
}

/// Summed in the order of the query, the last vector scores 1 + 2^-22. If the large product comes first, the others vanish.
#[test]
fn a_result_is_found_although_its_bound_is_rounded_down() {
    let small = 0.5 * f32::EPSILON;
    let fixture = indexed(WINDOW_SLOTS + 3_000, |n| match n {
        0 => sparse(&[(9, 1.0 + f32::EPSILON)]),
        n if n < WINDOW_SLOTS + 2_999 => sparse(&[(1, small), (2, small), (3, small), (4, small)]),
        _ => sparse(&[(1, small), (2, small), (3, small), (4, small), (9, 1.0)]),
    });
    fixture.check(&sparse(&[(1, 1.0), (2, 1.0), (3, 1.0), (4, 1.0), (9, 1.0)]), 1, None);
}

#[test]
#[cfg_attr(miri, ignore)]
fn frequent_words_are_only_probed_and_few_rows_are_read() {
    const WINDOWS: usize = 12;
    let random = &mut fastrand::Rng::with_seed(1);
    let fixture = indexed(WINDOWS * WINDOW_SLOTS, |_| words(random, 20, |random| 1.0 + random.f32()));
    let tenant = one_in(100, random, &fixture);
    // The first three words are each in a third of the vectors or more. Only the first window may add their lists.
    let query = sparse(&[(1, 0.2), (2, 0.5), (3, 0.7), (90, 3.5), (150, 4.0), (400, 5.0)]);
    for filter in [None, Some(&tenant)] {
        let cost = cost_of(&fixture, &query, filter);
        assert!(cost.distances < (3 * WINDOW_SLOTS + WINDOWS * 1_000) as u64, "{cost:?}");
        assert!(cost.rescored <= 50, "{cost:?}");
    }
    for _ in 0..5 {
        let cost = cost_of(&fixture, &words(random, 30, |random| random.f32()), None);
        assert!(cost.rescored <= 80, "{cost:?}");
    }
}

#[test]
fn ties_are_neither_scored_nor_searched() {
    let fixture = indexed(3 * WINDOW_SLOTS, |_| sparse(&[(1, 0.7)]));
    let cost = cost_of(&fixture, &sparse(&[(1, 0.3)]), None);
    assert_eq!((cost.rescored, cost.distances), (10, 10 + WINDOW_SLOTS as u64));
}

#[test]
#[cfg_attr(miri, ignore)]
fn long_vectors_are_searched_and_indexed_with_a_poll_for_each() {
    const COUNT: usize = 32;
    let vector = sparse(&(0..4_096).map(|index| (index, 1.0)).collect::<Vec<_>>());
    let mut fixture = Fixture::new();
    (0..COUNT).for_each(|_| _ = fixture.put(&vector));
    let search_polls = || {
        let (params, stop) = (SparseParams { k: 10, filter: None }, Stop::counting());
        fixture.index.search(&fixture.slots.pin(), &mut Scratch::new(), &vector, &params, &stop).unwrap();
        stop.poll_count()
    };
    assert!(search_polls() >= COUNT, "each row of the tail is compared");

    let stop = Stop::new();
    stop.raise();
    stop.set_for_thread();
    assert_eq!((fixture.index.work(1), fixture.index.tail_len()), (0, COUNT));
    let stop = Stop::counting();
    stop.set_for_thread();
    assert_eq!((fixture.index.work(1), fixture.index.tail_len()), (1 + 2 * COUNT, 0));
    assert!(stop.poll_count() >= COUNT);
    assert!(search_polls() >= vector.len() / 32, "each list is added");
}
