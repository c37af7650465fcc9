//! Which vectors an index reads from its source, if it keeps none in memory.

use std::sync::Arc;

use parking_lot::Mutex;
use quiver_model::{Metric, Slot, Vector};

use super::{Fixture, approximate};
use crate::index::*;

const COUNT: usize = 3_000;

/// The vectors by their slots, and the slots that have been read.
#[derive(Default)]
struct Stored {
    vectors: Vec<Vec<f32>>,
    reads: Vec<Slot>,
}

impl VectorSource for Arc<Mutex<Stored>> {
    fn read(&self, wanted: &[(Slot, u32)], _: &dyn Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[f32], u32)) {
        let mut stored = self.lock();
        for (nth, (slot, _)) in wanted.iter().enumerate().rev() {
            stored.reads.push(*slot);
            let vector = &stored.vectors[slot.index()];
            take(nth, vector, crc32fast::hash(bytemuck::cast_slice(vector)));
        }
    }

    fn is_cached(&self) -> bool {
        true
    }

    fn expect_reads(&self) {}
}

fn evicted_index() -> (Fixture, Arc<Mutex<Stored>>) {
    let (slots, stored, directory) = (Arc::new(Slots::new()), Arc::<Mutex<Stored>>::default(), tempfile::tempdir());
    let spill = Spill::new(Box::new(|| i64::MAX), 0).with_cache_budget(0);
    let files = IndexFiles { folder: directory.unwrap().path().to_owned(), spill: Some(Arc::new(spill)) };
    let storage = VectorStorage::default();
    let params = IndexParams { dim: 128, metric: Metric::Euclid, m: 8, ef_construction: 40, storage };
    let index = DenseIndex::with_source(slots.clone(), params, &files, Box::new(stored.clone()));
    let mut fixture = Fixture::over(slots, index);
    for _ in 0..COUNT {
        let vector = fixture.data.vector();
        stored.lock().vectors.push(vector.clone());
        fixture.put_vector(&vector);
    }
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    assert!(fixture.index.is_evicted());
    (fixture, stored)
}

/// Returns the slots that a search reads for a caller that wants only some of them.
fn reads_for_some(
    (fixture, stored): &mut (Fixture, Arc<Mutex<Stored>>),
    query: &[f32],
    params: &SearchParams<'_>,
    is_wanted: impl Fn(&Slot) -> bool,
) -> Vec<Slot> {
    stored.lock().reads.clear();
    let keep = |slots: Vec<Slot>| slots.into_iter().filter(&is_wanted).collect();
    let pin = fixture.slots.pin();
    let wanted = Wanted { keep: &keep, count: params.k };
    fixture.index.search_for_some((&pin, &mut fixture.scratch), query, params, wanted, &Stop::new()).unwrap();
    std::mem::take(&mut stored.lock().reads)
}

#[test]
fn unwanted_candidates_are_not_read_even_if_the_source_is_cached() {
    let mut index = evicted_index();
    let is_wanted = |slot: &Slot| slot.0.is_multiple_of(8);
    for _ in 0..20 {
        let query = index.0.data.vector();
        let reads = reads_for_some(&mut index, &query, &approximate(30, 200), is_wanted);
        assert!(!reads.is_empty() && reads.iter().all(is_wanted), "{reads:?}");
    }
}

/// The distances of a few neighbors in the ranking differ by less than the errors of their codes, although the codes are good.
#[test]
fn a_few_wanted_candidates_at_the_same_distance_do_not_discredit_the_codes() {
    const EF: usize = 100;
    let mut index = evicted_index();
    for _ in 0..20 {
        let query = index.0.data.vector();
        let wanted: Vec<Slot> =
            index.0.search(&query, &approximate(70, EF)).hits[60..].iter().map(|hit| hit.0).collect();
        let reads = reads_for_some(&mut index, &query, &approximate(10, EF), |slot| wanted.contains(slot));
        assert!(reads.len() < EF, "{} reads", reads.len());
    }
}

#[test]
fn several_vectors_are_read_at_once_and_verified() {
    let (fixture, stored) = evicted_index();
    fixture.remove(Slot(5));
    let (column, pin) = (Column::Dense(Arc::new(fixture.index)), fixture.slots.pin());
    let vector_of = |slot: usize| Some(Vector::Dense(stored.lock().vectors[slot].clone()));
    let slots = [9, 5, 2, 9].map(Slot);
    assert_eq!(column.intact_vectors(&pin, &slots), Ok(vec![vector_of(9), None, vector_of(2), vector_of(9)]));
    stored.lock().vectors[2][0] += 1.0;
    assert_eq!(column.intact_vectors(&pin, &slots), Err(NotIntact));
}
