//! Tests bulk linking against linking by walks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use quiver_model::Metric;
use quiver_paging::testing::SetOnDrop;

use super::*;
use crate::index::dense::tests::{Fixture, approximate};

/// Works until a batch has a plan, and returns that batch.
fn plan(fixture: &mut Fixture) -> Arc<Batch> {
    loop {
        assert_eq!(fixture.index.work(&mut fixture.scratch, 1), 1, "no batch was begun");
        if let Some(batch) = fixture.index.work.lock().batch.clone().filter(|batch| batch.plan.get().is_some()) {
            return batch;
        }
    }
}

#[test]
fn scans_find_the_nearest_of_the_earlier_vectors() {
    for (metric, dim) in [(Metric::Cosine, 150), (Metric::Euclid, 40), (Metric::Dot, 64)] {
        let mut fixture = Fixture::new(metric, dim, 16);
        fixture.data.spread = 1.5;
        fixture.put_many(3_000);
        let batch = plan(&mut fixture);
        let (mut found, mut wanted) = (0, 0);
        let order = &batch.plan.get().unwrap().order;
        let scanned = (order.len() - batch.slots.len()..).zip(batch.scans[0].get().unwrap());
        for (position, candidates) in scanned.step_by(40) {
            let (slot, earlier) = (&order[position], BTreeSet::from_iter(&order[..position]));
            let candidates: Vec<Slot> = candidates.lock().iter().map(|candidate| candidate.slot()).collect();
            assert!(candidates.len() == 75 && candidates.iter().all(|other| earlier.contains(other)));
            let vector = fixture.index.vector(&fixture.slots.pin(), *slot).unwrap().into_owned();
            let nearest = fixture.flat(10, &vector, |other| earlier.contains(&other));
            found += nearest.iter().filter(|(other, _)| candidates.contains(other)).count();
            wanted += nearest.len();
        }
        assert!(found * 100 >= wanted * 90, "{metric:?}: {found} of {wanted}");
    }
}

#[test]
fn a_batch_that_is_too_small_for_scans_is_linked_cluster_by_cluster() {
    let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
    fixture.put_many(LINKED_PER_NEW_MAX * BATCH_MIN + 100);
    fixture.settle();
    let new = fixture.put_many(BATCH_MIN);
    let batch = plan(&mut fixture);
    let Plan { order, probe_count, .. } = batch.plan.get().unwrap();
    assert!(probe_count.is_none() && BTreeSet::from_iter(order) == BTreeSet::from_iter(&new));
    let length = |order: &[Slot]| {
        let pin = fixture.slots.pin();
        let step = |pair: &[Slot]| fixture.index.distance(&pin, &fixture.index.vector(&pin, pair[0]).unwrap(), pair[1]);
        order.windows(2).filter_map(step).sum::<f32>()
    };
    assert!(length(order) < length(&new) / 3.0, "{} {}", length(order), length(&new));
    fixture.settle();
    assert!(fixture.recall(10, 200, None) > 0.95);
}

#[test]
fn a_tour_follows_points_on_a_line() {
    let mut fixture = Fixture::new(Metric::Euclid, 32, 8);
    let steps = [0.0, 5.0, 2.0, 4.0, 1.0, 3.0];
    fixture.data.spread = 0.0;
    let slots = steps.map(|step| {
        fixture.data.centers = vec![(0..32).map(|at| step * at as f32).collect()];
        fixture.put()
    });
    fixture.settle();
    let (pin, mut positions) = (fixture.slots.pin(), [0, 1, 2, 3, 4, 5]);
    tour(fixture.index.ordered_codes(&pin, &slots), &mut positions);
    assert_eq!(positions, [0, 4, 2, 5, 3, 1]);
}

#[test]
fn the_graph_is_as_good_as_one_that_walks_have_built() {
    let recall = |at_once: usize| {
        let mut fixture = Fixture::new(Metric::Cosine, 32, 8);
        fixture.data.spread = 1.5;
        for _ in 0..6_000 / at_once {
            fixture.put_many(at_once);
            fixture.settle();
        }
        (0..4).map(|_| fixture.recall(10, 24, None)).sum::<f64>() / 4.0
    };
    let (by_walks, in_bulk) = (recall(1_500), recall(6_000));
    assert!(in_bulk > by_walks - 0.02, "{in_bulk} against {by_walks}");
}

#[test]
fn walks_link_the_vectors_that_four_bits_cannot_tell_apart() {
    let mut fixture = Fixture::new(Metric::Euclid, 32, 8);
    fixture.data.spread = 0.02;
    fixture.data.centers.truncate(4);
    fixture.put_many(3_000);
    assert!(plan(&mut fixture).plan.get().unwrap().probe_count.is_none());
    fixture.settle();
    assert!(fixture.recall(10, 100, None) > 0.98);
}

#[test]
fn candidates_may_be_removed_and_their_slots_reused_during_a_batch() {
    let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
    let slots = fixture.put_many(3_000);
    let batch = plan(&mut fixture);
    slots.iter().step_by(3).for_each(|slot| fixture.remove(*slot));
    while fixture.slots.free_count() < 200 {
        fixture.index.work(&mut fixture.scratch, 2);
    }
    let reused = fixture.put_many(200);
    assert!(reused[0] < batch.slots[0] && batch.next_link.load(Ordering::Relaxed) < 1_000);
    while batch.next_link.load(Ordering::Relaxed) < batch.slots.len() {
        fixture.index.work(&mut fixture.scratch, 1);
    }
    let graph = fixture.index.graph().unwrap();
    assert!(reused.iter().all(|slot| graph.neighbors(*slot, 0).next().is_none()), "their turn has not come");
    fixture.settle();
    assert!(fixture.recall(10, 100, None) > 0.99);
}

#[test]
fn threads_share_a_batch_while_its_vectors_are_searched() {
    let mut fixture = Fixture::new(Metric::Euclid, 24, 16);
    let slots = fixture.put_many(10_000);
    let (index, done) = (&fixture.index, AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let (_working, mut scratch) = (SetOnDrop(&done), Scratch::new());
                while index.work(&mut scratch, 16) > 0 {}
            });
        }
        for slot in slots.iter().cycle().step_by(37).take_while(|_| !done.load(Ordering::Relaxed)) {
            let (pin, stop) = (index.slots.pin(), Default::default());
            let query = index.vector(&pin, *slot).unwrap();
            let found = index.search(&pin, &mut fixture.scratch, &query, &approximate(1, 200), &stop).unwrap();
            assert_eq!(found.hits[0].0, *slot);
        }
    });
    assert_eq!(fixture.index.tail_len(), 0);
    fixture.settle();
}
