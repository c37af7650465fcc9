//! Indexes that scan: they find the true nearest, however vectors are stored and whatever changes.

use std::sync::Arc;

use quiver_model::Metric;
use quiver_model::collection::Datatype;

use super::{Fixture, METRICS, approximate};
use crate::distance::CodeBits;
use crate::index::*;

const ALWAYS: Tuning = Tuning { scan_bytes: u64::MAX, is_linking: true };

/// An empty index with a graph that is too sparse for good recall.
fn fixture(metric: Metric, dim: usize, storage: VectorStorage) -> Fixture {
    let slots = Arc::new(Slots::new());
    let params = IndexParams { dim, metric, m: 2, ef_construction: 2, storage };
    let index = DenseIndex::new(slots.clone(), params, None);
    let mut fixture = Fixture::over(slots, index);
    if storage.datatype == Datatype::Uint8 {
        fixture.data.shift = 100.0;
    }
    fixture
}

/// Whether some searches find what an exact search finds, in the same order.
fn is_exact(fixture: &mut Fixture) -> bool {
    let datatype = fixture.index.params().storage.datatype;
    let half = fixture.some_slots(2.0);
    (0..2).all(|_| {
        let query: Vec<f32> = fixture.data.vector().into_iter().map(|x| datatype.rounded(x)).collect();
        [(1, None), (30, None), (10, Some(&half))].into_iter().all(|(k, filter)| {
            let params = SearchParams { filter, ..approximate(k, 1) };
            let truth = fixture.search(&query, &SearchParams { exact: true, ..params });
            fixture.search(&query, &params).hits == truth.hits
        })
    })
}

#[test]
fn scans_are_exact_for_every_metric_datatype_and_code_through_all_changes() {
    // The codes of the longer vectors are split.
    let kept = [
        (50, Datatype::Float32, CodeBits::Eight),
        (150, Datatype::Float32, CodeBits::Eight),
        (100, Datatype::Float32, CodeBits::Four),
        (50, Datatype::Float32, CodeBits::One),
        (100, Datatype::Float16, CodeBits::Eight),
        (50, Datatype::Uint8, CodeBits::Eight),
    ];
    let mut missing_walk_count = 0;
    for (metric, (dim, datatype, codes)) in METRICS.into_iter().flat_map(|metric| kept.map(|kept| (metric, kept))) {
        if datatype == Datatype::Uint8 && metric == Metric::Cosine {
            // Such vectors are scaled and stored as f32.
            continue;
        }
        let what = format!("{metric:?} {dim} {datatype:?} {codes:?}");
        let mut fixture = fixture(metric, dim, VectorStorage { datatype, codes, ..VectorStorage::default() });
        fixture.index.tune(ALWAYS);
        let slots = fixture.put_many(1_500);
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        assert!(is_exact(&mut fixture), "{what}, linked");
        slots.iter().step_by(20).for_each(|slot| fixture.remove(*slot));
        fixture.put_many(100);
        fixture.index.work(&mut fixture.scratch, 30);
        assert!(is_exact(&mut fixture), "{what}, changed");
        if metric == Metric::Euclid {
            fixture.index.tune(Tuning::default());
            missing_walk_count += usize::from(!is_exact(&mut fixture));
        }
    }
    assert!(missing_walk_count > 0, "walks find as much as scans: these vectors test nothing");
}

/// Far from the origin, f32 changes distances and their bounds by more than codes do.
#[test]
fn scans_are_exact_however_far_from_the_origin_vectors_lie() {
    for (metric, dim) in METRICS.into_iter().flat_map(|metric| [50, 150].map(|dim| (metric, dim))) {
        for shift in [1e3, 1e5, 1e7] {
            let mut fixture = fixture(metric, dim, VectorStorage::default());
            fixture.data.shift = shift;
            fixture.index.tune(ALWAYS);
            fixture.put_many(1_500);
            while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
            assert!(is_exact(&mut fixture), "{metric:?} {dim} {shift}");
        }
    }
}

#[test]
fn the_number_of_eligible_vectors_decides_whether_a_search_scans() {
    let mut fixture = fixture(Metric::Euclid, 50, VectorStorage::default());
    fixture.put_many(4_000);
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    let half = fixture.some_slots(2.0);
    let bytes = |count: usize| count as u64 * 50 * 4;
    let mut is_scanned = |scan_bytes, filter| {
        fixture.index.tune(Tuning { scan_bytes, ..Tuning::default() });
        let query = fixture.data.vector();
        fixture.search(&query, &SearchParams { filter, ..approximate(1, 1) }).cost.visited == 0
    };
    assert!(is_scanned(bytes(4_000) + 1, None) && !is_scanned(bytes(4_000), None));
    assert!(is_scanned(bytes(half.count()) + 1, Some(&half)) && !is_scanned(bytes(half.count()), Some(&half)));
}

#[test]
fn nothing_is_linked_while_linking_is_off() {
    let mut fixture = Fixture::new(Metric::Euclid, 20, 8);
    fixture.index.tune(Tuning { is_linking: false, ..Tuning::default() });
    let slots = fixture.put_many(500);
    assert_eq!(fixture.index.work(&mut fixture.scratch, 1_000), 0);
    assert_eq!((fixture.index.indexed_len(), fixture.index.waiting_len(), fixture.index.tail_len()), (0, 0, 500));
    assert!(is_exact(&mut fixture));
    fixture.remove(slots[0]);
    fixture.index.tune(Tuning::default());
    assert_eq!(fixture.index.waiting_len(), 499);
    fixture.settle();
    assert_eq!(fixture.index.indexed_len(), 499);
    // Linked slots stay linked, and are repaired.
    fixture.index.tune(Tuning { is_linking: false, ..Tuning::default() });
    slots[1..101].iter().for_each(|slot| fixture.remove(*slot));
    fixture.put_many(50);
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    assert!(fixture.index.indexed_len() > 350 && fixture.index.tail_len() >= 50);
    assert_eq!(fixture.index.repair_len(), 0);
    fixture.put_many(50);
    assert!(fixture.slots.bound() <= 550, "removed slots are used again");
}

#[test]
fn a_large_exact_search_compares_few_full_vectors_and_finds_the_same() {
    let mut fixture = fixture(Metric::Euclid, 1_024, VectorStorage::default());
    fixture.put_many(4_200);
    while fixture.index.work(&mut Scratch::new(), 10_000) > 0 {}
    fixture.put_many(100);
    let exact = SearchParams { exact: true, ..approximate(10, 1) };
    let without_codes = SearchParams { codes: QuantizationParams { is_ignored: true, ..exact.codes }, ..exact };
    for _ in 0..10 {
        let query = fixture.data.vector();
        let (found, truth) = (fixture.search(&query, &exact), fixture.search(&query, &without_codes));
        assert_eq!((found.hits, truth.cost.rescored), (truth.hits, 0));
        assert!((1..2_000).contains(&found.cost.rescored), "{:?}", found.cost);
    }
}
