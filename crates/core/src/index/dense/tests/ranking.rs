//! A search for few results returns the beginning of what a search for many does, whichever way each goes.

use std::collections::HashSet;

use quiver_model::{Metric, Slot};
use quiver_paging::testing::Numbers;

use super::{Clusters, Fixture, METRICS, approximate};
use crate::index::*;

/// Compares searches for several numbers of results with one for all. `are_exact`: whether distances are those of vectors.
fn check(fixture: &mut Fixture, params: &SearchParams<'_>, case: &str) {
    let live = fixture.slots.live();
    let eligible = live.iter().filter(|slot| params.filter.is_none_or(|filter| filter.contains(*slot))).count();
    let query = fixture.data.vector();
    let all = fixture.search(&query, &SearchParams { k: usize::MAX, ..*params }).hits;
    let found: HashSet<Slot> = all.iter().map(|(slot, _)| *slot).collect();
    assert_eq!((all.len(), found.len()), (eligible, eligible), "{case}: each once, and none missing");
    for k in [1, 2, 10, 11, 12, 15, 20, 21, 33, 50, 76, 100, 101, 102, 150, 300, 500, 900] {
        let some = fixture.search(&query, &SearchParams { k, ..*params }).hits;
        assert_eq!(some, all[..k.min(eligible)], "{case}: {k} of {eligible}");
    }
}

#[test]
fn more_results_go_on_with_fewer() {
    let ignored = QuantizationParams { is_ignored: true, ..QuantizationParams::default() };
    let estimated = QuantizationParams { rescores: false, ..QuantizationParams::default() };
    let oversampled = QuantizationParams { oversampling: 3.0, ..QuantizationParams::default() };
    for (seed, metric) in (0..).zip(METRICS) {
        // Without codes, with codes, and with codes that are walked by halves: short ones, or long. Few links, so that much is missed.
        for dim in [6, 24, if metric == Metric::Euclid { 260 } else { 120 }] {
            let mut fixture = Fixture::new(metric, dim, 3);
            fixture.data = Clusters::new(seed, dim, metric);
            let slots = fixture.put_many(1_500);
            // So few links that some slots cannot be reached.
            while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
            let [half, tenth, few] = [2.0, 10.0, 40.0].map(|one_in| fixture.some_slots(one_in));
            for stage in ["linked", "with removed ones", "with a tail"] {
                match stage {
                    "with removed ones" => slots.iter().step_by(70).for_each(|slot| fixture.remove(*slot)),
                    "with a tail" => drop(fixture.put_many(100)),
                    _ => {}
                }
                for codes in [QuantizationParams::default(), ignored, estimated, oversampled] {
                    for filter in [None, Some(&half), Some(&tenth), Some(&few)] {
                        for ef in [1, 20, 100] {
                            let params = SearchParams { codes, filter, ..approximate(0, ef) };
                            let kept = filter.map(Bitmap::count);
                            check(&mut fixture, &params, &format!("{metric:?} {dim} {stage} {codes:?} {kept:?} {ef}"));
                        }
                    }
                }
            }
        }
    }
}

/// All numbers are small integers, so many vectors are equally far away. The shorter ones have no codes, and some are the same.
#[test]
fn ties_are_neither_missed_nor_repeated() {
    for dim in [5, 20] {
        let mut fixture = Fixture::new(Metric::Euclid, dim, 3);
        let mut numbers = Numbers(1);
        for _ in 0..2_000 {
            let vector: Vec<f32> = (0..dim).map(|_| numbers.below(3) as f32).collect();
            fixture.put_vector(&vector);
        }
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        for case in 0..40 {
            check(&mut fixture, &approximate(0, 12), &format!("{dim}, {case}"));
        }
    }
}

#[test]
fn the_smallest_ef_is_not_followed_by_a_scan() {
    let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
    fixture.put_many(4_000);
    fixture.settle();
    let half = fixture.some_slots(2.0);
    for (ef, k, filter) in (1..16).flat_map(|ef| (1..24).flat_map(move |k| [(ef, k, false), (ef, k, true)])) {
        let query = fixture.data.vector();
        let params = SearchParams { filter: filter.then_some(&half), ..approximate(k, ef) };
        let cost = fixture.search(&query, &params).cost;
        assert!(cost.distances < 1_500, "ef {ef}, k {k}, filter {filter}: {cost:?}");
    }
}
