//! The safety net repairs indexes that were damaged while they were in use.

use super::*;

fn is_found(fixture: &mut Fixture, slot: Slot) -> bool {
    let vector = fixture.index.vector(&fixture.slots.pin(), slot).unwrap().to_vec();
    fixture.search(&vector, &approximate(10, 30)).hits.iter().any(|hit| hit.0 == slot)
}

/// The slots are hidden at first. They are found right after the check, and after they have been linked again.
fn check_healing(mut fixture: Fixture, hidden: &[Slot]) {
    assert!(matches!(fixture.index.validate(), Err(BrokenIndex::Unreachable { .. })));
    assert!(!hidden.iter().any(|slot| is_found(&mut fixture, *slot)));
    assert!(fixture.index.heal(&mut fixture.scratch));
    assert_eq!((fixture.index.take_healed(), fixture.index.tail_len()), (hidden.len(), hidden.len()));
    for _ in 0..2 {
        assert!(hidden.iter().all(|slot| is_found(&mut fixture, *slot)));
        fixture.settle();
    }
    assert_eq!((fixture.index.heal(&mut fixture.scratch), fixture.index.take_healed()), (false, 0));
}

#[test]
fn slots_to_which_no_link_leads_are_linked_again() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    let slots = fixture.put_many(3_000);
    fixture.settle();
    let graph = fixture.index.graph().unwrap();
    let hidden: Vec<Slot> = slots.iter().copied().filter(|slot| graph.level(*slot) == 0).step_by(100).collect();
    for slot in slots {
        let kept =
            graph.neighbors(slot, 0).filter(|neighbor| !hidden.contains(neighbor)).map(|neighbor| neighbor.0 + 1);
        graph.restore(slot, 0, &Vec::from_iter(kept.chain([0; 16]).take(16)));
    }
    check_healing(fixture, &hidden);
}

#[test]
fn slots_that_are_in_no_list_are_listed_again() {
    let (slots, storage) = (Arc::new(Slots::new()), VectorStorage { is_inverted: true, ..VectorStorage::default() });
    let params = IndexParams { dim: 24, metric: Metric::Euclid, m: 8, ef_construction: 100, storage };
    let mut fixture = Fixture::over(slots.clone(), DenseIndex::new(slots, params, None));
    let hidden: Vec<Slot> = fixture.put_many(20_000).into_iter().step_by(1_000).collect();
    fixture.settle();
    let mut removed = Bitmap::new(fixture.slots.bound());
    hidden.iter().for_each(|slot| _ = removed.set(*slot));
    fixture.index.inverted().unwrap().sweep(&fixture.index.rows, &removed);
    check_healing(fixture, &hidden);
}

/// Most points of a topic are swept, the others are removed meanwhile, and then the topic gets new points.
#[test]
fn a_topic_that_leaves_during_a_sweep_hides_no_other_points() {
    let mut fixture = Fixture::new(Metric::Euclid, 16, 8);
    fixture.put_many(3_000);
    fixture.settle();
    let centers = fixture.data.centers.clone();
    for round in 0..10 {
        fixture.data.centers = vec![centers[round].iter().map(|x| 4.0 * x).collect()];
        let topic = fixture.put_many(600);
        fixture.settle();
        topic[40..].iter().for_each(|slot| fixture.remove(*slot));
        fixture.index.work(&mut fixture.scratch, 2);
        topic[..40].iter().for_each(|slot| fixture.remove(*slot));
        fixture.settle();
        let added = fixture.put_many(30);
        fixture.settle();
        assert!(added.iter().all(|slot| is_found(&mut fixture, *slot)));
        fixture.data.centers.clone_from(&centers);
        let recall = fixture.recall(10, 60, None);
        assert!(recall >= 0.97, "round {round}: {recall}");
    }
}
