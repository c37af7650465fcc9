//! Every way to store vectors, against exact distances of the stored vectors.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use quiver_model::collection::Datatype;
use quiver_model::{Metric, PointId, Slot};

use super::{Clusters, METRICS};
use crate::distance::{CodeBits, Distances};
use crate::index::*;

const COUNT: usize = 1_500;
const DATATYPES: [Datatype; 3] = [Datatype::Float32, Datatype::Float16, Datatype::Uint8];
const ALL_BITS: [CodeBits; 3] = [CodeBits::Eight, CodeBits::Four, CodeBits::One];

/// An index, and a copy of its vectors.
struct Fixture {
    slots: Arc<Slots>,
    index: DenseIndex,
    vectors: Vec<(Slot, Vec<f32>)>,
    scratch: Scratch,
    numbers: Clusters,
}

impl Fixture {
    fn new(metric: Metric, dim: usize, storage: VectorStorage, folder: Option<&Path>) -> Fixture {
        Fixture::with_spread(metric, dim, storage, folder, 0.5)
    }

    fn with_spread(metric: Metric, dim: usize, storage: VectorStorage, folder: Option<&Path>, spread: f32) -> Fixture {
        let slots = Arc::new(Slots::new());
        let params = IndexParams { dim, metric, m: 8, ef_construction: 60, storage };
        let files = folder.map(|folder| IndexFiles { folder: folder.to_owned(), spill: None });
        let index = DenseIndex::new(slots.clone(), params, files.as_ref());
        let mut numbers = Clusters::new(9, dim, metric);
        numbers.spread = spread;
        let mut fixture = Fixture { slots, index, vectors: Vec::new(), scratch: Scratch::new(), numbers };
        for id in 0..COUNT {
            let vector = fixture.vector();
            let slot = fixture.slots.allocate(PointId::Num(id as u64), 1).unwrap();
            fixture.index.put(slot, &vector);
            fixture.vectors.push((slot, vector));
        }
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        fixture.index.validate().unwrap();
        fixture
    }

    /// A vector, rounded to the datatype.
    fn vector(&mut self) -> Vec<f32> {
        let datatype = self.index.params().storage.datatype;
        let mut vector = self.numbers.vector();
        let spread = if datatype == Datatype::Uint8 { (80.0, 128.0) } else { (1.0, 0.0) };
        vector.iter_mut().for_each(|x| *x = datatype.rounded(*x * spread.0 + spread.1));
        vector
    }

    fn search(&mut self, query: &[f32], params: &SearchParams<'_>) -> Vec<(Slot, f32)> {
        self.index.search(&self.slots.pin(), &mut self.scratch, query, params, &Stop::new()).unwrap().hits
    }

    /// All distances, ascending.
    fn truth(&self, query: &[f32]) -> Vec<(f32, Slot)> {
        let kernel = Distances::scalar(self.index.params().metric);
        let mut all: Vec<(f32, Slot)> =
            self.vectors.iter().map(|(slot, vector)| (kernel.distance(query, vector), *slot)).collect();
        all.sort_by(|a, b| a.0.total_cmp(&b.0));
        all
    }

    /// Share of the 10 nearest that are found, over some queries; checks all distances.
    fn recall(&mut self, params: &SearchParams<'_>) -> f64 {
        const QUERIES: usize = 30;
        let mut hits = 0;
        for _ in 0..QUERIES {
            let query = self.vector();
            let truth = self.truth(&query);
            let found = self.search(&query, params);
            assert_eq!(found.len(), 10);
            let largest = truth[COUNT - 1].0.abs().max(truth[0].0.abs());
            for (slot, distance) in &found {
                let (want, _) = truth.iter().find(|of| of.1 == *slot).unwrap();
                let is_near = (distance - want).abs() <= 1e-5 * largest;
                assert!(is_near || !params.codes.rescores, "{distance} for {want}");
            }
            let bound = truth[9].0 + 1e-6 * largest;
            let near: HashSet<Slot> = truth.iter().filter(|of| of.0 <= bound).map(|of| of.1).collect();
            hits += found.iter().filter(|hit| near.contains(&hit.0)).count();
        }
        hits as f64 / (10 * QUERIES) as f64
    }
}

fn params(ef: usize) -> SearchParams<'static> {
    SearchParams { k: 10, ef, exact: false, indexed_only: false, filter: None, codes: QuantizationParams::default() }
}

#[test]
fn vectors_are_returned_and_found_however_they_are_stored() {
    // Dimensions that are no multiples of anything, with split codes and without.
    for (metric, dim) in METRICS.into_iter().flat_map(|metric| [(metric, 20), (metric, 99), (metric, 300)]) {
        for datatype in DATATYPES {
            if datatype == Datatype::Uint8 && metric == Metric::Cosine {
                // Such vectors are scaled, and stored unscaled elsewhere: `shard::column`.
                continue;
            }
            for codes in ALL_BITS {
                let storage = VectorStorage { datatype, codes, ..VectorStorage::default() };
                let mut fixture = Fixture::new(metric, dim, storage, None);
                let what = format!("{metric:?} {dim} {datatype:?} {codes:?}");
                let pin = fixture.slots.pin();
                for (slot, vector) in &fixture.vectors {
                    assert_eq!(*fixture.index.vector(&pin, *slot).unwrap(), **vector, "{what}");
                }
                drop(pin);
                assert_eq!(fixture.recall(&SearchParams { exact: true, ..params(10) }), 1.0, "{what}");
                // Dot products favour long vectors: the heuristic leaves some short ones unreachable.
                let floor = if metric == Metric::Dot { 0.9 } else { 0.97 };
                let recall = fixture.recall(&params(100));
                assert!(recall >= floor, "{what}: {recall}");
            }
        }
    }
}

#[test]
fn queries_of_uint8_vectors_are_not_rounded() {
    for metric in [Metric::Euclid, Metric::Dot] {
        let storage = VectorStorage { datatype: Datatype::Uint8, ..VectorStorage::default() };
        let mut fixture = Fixture::new(metric, 70, storage, None);
        for shift in [0.25, -300.0] {
            let query: Vec<f32> = fixture.vector().iter().map(|x| x + shift).collect();
            let truth = fixture.truth(&query);
            for exact in [true, false] {
                let found = fixture.search(&query, &SearchParams { exact, ..params(200) });
                let near = (found[0].1 - truth[0].0).abs() <= 1e-5 * truth[0].0.abs();
                assert!(near, "{metric:?} {shift}: {} for {}", found[0].1, truth[0].0);
            }
        }
    }
}

#[test]
fn oversampling_finds_more_and_exact_vectors_most() {
    let storage = VectorStorage { codes: CodeBits::One, ..VectorStorage::default() };
    // In tighter clusters, a search would give up its codes.
    let mut fixture = Fixture::with_spread(Metric::Euclid, 64, storage, None, 1.0);
    let mut recall = |ef, codes| fixture.recall(&SearchParams { codes, ..params(ef) });
    let by_estimates = recall(10, QuantizationParams { rescores: false, ..QuantizationParams::default() });
    let rescored = recall(10, QuantizationParams::default());
    let oversampled = recall(10, QuantizationParams { oversampling: 8.0, ..QuantizationParams::default() });
    let by_vectors = recall(20, QuantizationParams { is_ignored: true, ..QuantizationParams::default() });
    assert!(by_estimates < rescored - 0.02 && rescored < oversampled - 0.02, "{by_estimates} {rescored} {oversampled}");
    assert!(oversampled > 0.95 && by_vectors > rescored, "{oversampled} {by_vectors}");
}

#[test]
fn estimates_without_rescoring_use_whole_codes() {
    let mut fixture = Fixture::new(Metric::Euclid, 300, VectorStorage::default(), None);
    let codes = QuantizationParams { rescores: false, ..QuantizationParams::default() };
    let recall = fixture.recall(&SearchParams { codes, ..params(100) });
    // Upper halves alone reach 0.75.
    assert!(recall > 0.95, "{recall}");
}

#[test]
fn few_members_of_a_filter_are_found_by_every_code() {
    for codes in ALL_BITS {
        let storage = VectorStorage { codes, ..VectorStorage::default() };
        let mut fixture = Fixture::new(Metric::Euclid, 130, storage, None);
        let mut filter = Bitmap::new(fixture.slots.bound());
        fixture.vectors.iter().step_by(4).for_each(|(slot, _)| _ = filter.set(*slot));
        let mut found = 0;
        for _ in 0..20 {
            let query = fixture.vector();
            let truth = fixture.truth(&query);
            let want: HashSet<Slot> =
                truth.iter().map(|of| of.1).filter(|slot| filter.contains(*slot)).take(10).collect();
            let hits = fixture.search(&query, &SearchParams { filter: Some(&filter), ..params(40) });
            assert!(hits.iter().all(|hit| filter.contains(hit.0)));
            found += hits.iter().filter(|hit| want.contains(&hit.0)).count();
        }
        assert!(found >= 195, "{codes:?}: {found} of 200");
    }
}

#[test]
fn vectors_on_disk_take_no_memory_and_are_found() {
    let folder = tempfile::tempdir().unwrap();
    for (datatype, codes_on_disk) in [(Datatype::Float32, false), (Datatype::Float16, true), (Datatype::Uint8, false)] {
        let storage = VectorStorage { datatype, vectors_on_disk: true, codes_on_disk, ..VectorStorage::default() };
        let mut fixture = Fixture::new(Metric::Euclid, 150, storage, Some(folder.path()));
        let memory = fixture.index.memory();
        assert_eq!(
            (memory.vectors.memory_bytes, memory.codes.memory_bytes == 0),
            (0, codes_on_disk || datatype == Datatype::Uint8)
        );
        let number_bytes = match datatype {
            Datatype::Float16 => 2,
            Datatype::Uint8 => 1,
            _ => 4,
        };
        assert!(memory.vectors.file_bytes as usize >= COUNT * 150 * number_bytes);
        let recall = fixture.recall(&params(100));
        assert!(recall >= 0.97, "{datatype:?}: {recall}");
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn memory_depends_on_the_datatype_and_the_codes() {
    let bytes = |datatype, codes| {
        let storage = VectorStorage { datatype, codes, ..VectorStorage::default() };
        let fixture = Fixture::new(Metric::Euclid, 256, storage, None);
        let memory = fixture.index.memory();
        // Segments double: at most twice what is in use.
        let per_vector = |bytes: u64| (bytes as usize / 2_048, bytes as usize / 1_024);
        (per_vector(memory.vectors.memory_bytes), per_vector(memory.codes.memory_bytes))
    };
    let takes =
        |(low, high): (usize, usize), bytes: usize| assert!(low <= bytes + 8 && bytes <= high, "{low} {bytes} {high}");
    for (datatype, codes, vector_bytes, code_bytes) in [
        (Datatype::Float32, CodeBits::Eight, 1_024, 320),
        (Datatype::Float32, CodeBits::Four, 1_024, 144),
        (Datatype::Float16, CodeBits::One, 512, 64),
        (Datatype::Uint8, CodeBits::One, 320, 0),
    ] {
        let (of_vectors, of_codes) = bytes(datatype, codes);
        takes(of_vectors, vector_bytes);
        takes(of_codes, code_bytes);
    }
}
