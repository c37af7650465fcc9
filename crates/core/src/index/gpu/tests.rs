//! The kernels against their scalar twins, and indexes with a GPU against the same without.
//!
//! Without a Vulkan driver they are skipped, and say so. With `QUIVER_NEEDS_GPU` in the environment they fail instead.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};
use std::io::Write;
use std::sync::OnceLock;
use std::time::Duration;

use quiver_model::collection::Datatype;
use quiver_model::{Metric, Slot};
use quiver_paging::slots::{Bitmap, Slots};
use quiver_paging::testing::Numbers;

use super::bounds::Encoder;
use super::device::{Fault, empty_buffer, filled_buffer};
use super::resident::{Links, Part, Resident};
use super::scan::NONE;
use super::*;
use crate::distance::{CodeBits, distance};
use crate::index::dense::tests::{Clusters, Fixture, METRICS, approximate};
use crate::index::dense::{DenseIndex, Tuning};
use crate::index::search::{Candidate, Scratch, SearchParams, SlotHits, Stop};
use crate::index::vectors::{IndexParams, VectorStorage};

/// Everything that can be done by the device is.
fn settings() -> GpuSettings {
    GpuSettings {
        allows_integrated: true,
        allows_software: true,
        wait_max: Duration::from_secs(300),
        scan_min: 0,
        walk_min: 1,
        build_min: 1,
        builds_max: usize::MAX,
        ..GpuSettings::default()
    }
}

/// A device of one test's own. None if there is no driver.
fn open() -> Option<Device> {
    match Device::open(&settings()) {
        Ok(device) => Some(device),
        Err(error) => {
            assert!(std::env::var_os("QUIVER_NEEDS_GPU").is_none(), "{error}");
            // The macros would show it only if the test fails.
            let _ = writeln!(std::io::stderr(), "SKIPPED: there is no GPU: {error}");
            None
        }
    }
}

/// One for all tests that do not change it: compiling the kernels takes long.
fn gpu() -> Option<Arc<Gpu>> {
    static GPU: OnceLock<Option<Arc<Gpu>>> = OnceLock::new();
    GPU.get_or_init(|| open().map(|device| Arc::new(Gpu::with(device, settings())))).clone()
}

/// Codes of small integers, whose bounds are exact in any order of additions. Short ones have many equal bounds.
fn codes(numbers: &mut Numbers, (dim, count): (usize, usize), steps: f32) -> Vec<u32> {
    let mut codes = Vec::new();
    for _ in 0..count {
        let mut z: Vec<i8> = (0..dim).map(|_| numbers.below(15) as i8 - 7).collect();
        z.resize(dim.next_multiple_of(16), 0);
        // Never 0, which may have a sign.
        let terms = [steps, numbers.below(20) as f32 + 0.25, 0.0, 0.0];
        codes.extend(terms.map(f32::to_bits));
        codes.extend(z.as_chunks::<4>().0.iter().map(|z| u32::from_ne_bytes(z.map(|z| z as u8))));
    }
    codes
}

/// Codes as an index has them, in parts of so many slots.
fn resident(device: Arc<Device>, codes: &[u32], dim: usize, part_len: usize) -> Resident {
    let encoder = Arc::new(Encoder::new(dim, Metric::Euclid, &[]));
    let part = |(i, codes): (usize, &[u32])| {
        let first = (i * part_len) as u32;
        let slots = first..first + (codes.len() / encoder.code_len()) as u32;
        Part { codes: device.call(|device, queue| filled_buffer(device, queue, codes)).unwrap(), slots }
    };
    let parts = codes.chunks(part_len * encoder.code_len()).enumerate().map(part).collect();
    Resident { device: device.clone(), encoder, parts, links: None }
}

fn bits(row: &[u32], query: &[u32], slot: usize) -> u64 {
    Candidate::new(Encoder::bound(row, query), Slot(slot as u32), true).bits()
}

#[test]
fn a_scan_finds_the_lowest_bounds_of_all_members() {
    let Some(gpu) = gpu() else { return };
    let device = gpu.device().unwrap();
    let mut numbers = Numbers(3);
    for (dim, row_count, query_count, part_len, length) in [
        (1, 1, 1, 64, 1),
        (3, 5_000, 3, 8_192, 64),
        (16, 127, 129, 64, 64),
        (17, 129, 5, 128, 1_024),
        (100, 3_000, 200, 1_024, 100),
        (128, 9_000, 2, 4_096, 64),
        (300, 700, 130, 8_192, 1_000),
    ] {
        let (rows, queries) =
            (codes(&mut numbers, (dim, row_count), 1.0), codes(&mut numbers, (dim, query_count), -2.0));
        let resident = resident(device.clone(), &rows, dim, part_len);
        let len = resident.encoder.code_len();
        for one_in in [0, 1, 2, 40] {
            let members: Vec<u64> = (0..row_count.div_ceil(64))
                .map(|i| {
                    let mut is_member = |slot: usize| slot < row_count && one_in > 0 && numbers.below(one_in) == 0;
                    (0..64).map(|bit| u64::from(is_member(64 * i + bit)) << bit).sum()
                })
                .collect();
            let found = resident.scan(&queries, &members, length, &Stop::new()).unwrap();
            assert_eq!(found.len(), query_count * length);
            for (query, found) in queries.chunks(len).zip(found.chunks(length)) {
                let members = scan::slots(&members).map(Slot::index);
                let mut want: Vec<u64> = members.map(|slot| bits(&rows[slot * len..][..len], query, slot)).collect();
                want.sort_unstable();
                want.resize(length, NONE);
                assert!(found == want, "{dim} numbers, {row_count} rows, {query_count} queries, one in {one_in}");
            }
        }
    }
}

/// The walk of the kernel, in its plainest form.
fn walk_twin(bits: impl Fn(usize) -> u64, links: &[u32], degree: usize, seeds: &[u32], length: usize) -> Vec<u64> {
    let mut pool: Vec<u64> = seeds.iter().map(|slot| bits(*slot as usize)).collect();
    let mut expanded = HashSet::new();
    for _ in 0..2 * length + 64 {
        pool.sort_unstable();
        pool.dedup();
        pool.truncate(length);
        let Some(next) = pool.iter().copied().find(|candidate| !expanded.contains(candidate)) else { break };
        expanded.insert(next);
        let row = &links[Candidate::from_bits(next).slot().index() * degree..][..degree];
        pool.extend(row.iter().filter(|link| **link > 0).map(|link| bits(*link as usize - 1)));
    }
    pool.sort_unstable();
    pool.dedup();
    pool.truncate(length);
    pool
}

#[test]
fn a_walk_ends_with_the_pool_of_its_twin() {
    let Some(gpu) = gpu() else { return };
    let device = gpu.device().unwrap();
    let mut numbers = Numbers(5);
    for (dim, row_count, query_count, degree, length, seed_count) in [
        (1, 1, 1, 2, 1, 1),
        (5, 300, 3, 4, 10, 1),
        (33, 4_000, 20, 16, 100, 300),
        (128, 6_000, 5, 32, 512, 512),
        (200, 500, 10, 128, 64, 40),
    ] {
        let (rows, queries) =
            (codes(&mut numbers, (dim, row_count), 1.0), codes(&mut numbers, (dim, query_count), -2.0));
        let mut links = Vec::new();
        for _ in 0..row_count {
            // Different neighbors, with gaps.
            let first = numbers.below(row_count);
            let neighbors = (0..degree.min(row_count)).map(|i| ((first + i * i) % row_count) as u32 + 1);
            let mut row: Vec<u32> = neighbors.collect::<HashSet<u32>>().into_iter().collect();
            row.sort_unstable();
            row.iter_mut().for_each(|link| *link *= u32::from(numbers.below(4) > 0));
            row.resize(degree, 0);
            links.extend(row);
        }
        let seeds: Vec<u32> = (0..seed_count).map(|i| (i * row_count / seed_count) as u32).collect();
        let mut resident = resident(device.clone(), &rows, dim, row_count.next_multiple_of(64));
        let buffer = |contents: &[u32]| device.call(|device, queue| filled_buffer(device, queue, contents)).unwrap();
        resident.links = Some(Arc::new(Links {
            rows: buffer(&links),
            degree: degree as u32,
            seeds: buffer(&seeds),
            seed_count: seed_count as u32,
        }));
        let len = resident.encoder.code_len();
        let pools = resident.walk(&queries, length, &Stop::new()).unwrap();
        assert_eq!(pools.len(), query_count);
        for (query, pool) in queries.chunks(len).zip(pools) {
            let bits = |slot: usize| bits(&rows[slot * len..][..len], query, slot);
            assert!(pool == walk_twin(bits, &links, degree, &seeds, length), "{dim} numbers, {row_count} rows");
        }
    }
}

/// Vectors of an index without links, and some queries.
fn fixture(metric: Metric, dim: usize, storage: VectorStorage, gpu: &Arc<Gpu>) -> Fixture {
    let slots = Arc::new(Slots::new());
    let params = IndexParams { dim, metric, m: 8, ef_construction: 64, storage };
    let mut fixture = Fixture::over(slots.clone(), DenseIndex::new(slots, params, None));
    if storage.datatype == Datatype::Uint8 {
        fixture.data.shift = 100.0;
    }
    fixture.index.attach(Some(gpu.clone()));
    fixture
}

fn queries(fixture: &mut Fixture, count: usize) -> Vec<Vec<f32>> {
    let datatype = fixture.index.params().storage.datatype;
    (0..count).map(|_| fixture.data.vector().into_iter().map(|x| datatype.rounded(x)).collect()).collect()
}

fn search_many(fixture: &mut Fixture, queries: &[Vec<f32>], params: &SearchParams<'_>) -> Vec<SlotHits> {
    let queries: Vec<&[f32]> = queries.iter().map(Vec::as_slice).collect();
    let pin = fixture.slots.pin();
    fixture.index.search_many(&pin, &mut fixture.scratch, &queries, params, &Stop::new()).unwrap()
}

/// Whether a batch finds what single searches find, in the same order and with the same distances.
fn check_exact(fixture: &mut Fixture, query_count: usize, what: &str) {
    let queries = queries(fixture, query_count);
    let half = fixture.some_slots(2.0);
    let none = Bitmap::new(fixture.slots.bound());
    for (k, filter) in [(1, None), (10, None), (100, Some(&half)), (10, Some(&none)), (0, None), (100_000, None)] {
        let params = SearchParams { filter, exact: true, ..approximate(k, 1) };
        let found = search_many(fixture, &queries, &params);
        assert_eq!(found.len(), queries.len());
        for (query, found) in queries.iter().zip(found) {
            assert_eq!(found.hits, fixture.search(query, &params).hits, "{what}, k {k}");
        }
    }
}

#[test]
fn exact_batches_are_those_of_the_processor_through_all_changes() {
    let Some(gpu) = gpu() else { return };
    let kept = [
        (5, Datatype::Float32, CodeBits::Eight),
        (50, Datatype::Float32, CodeBits::One),
        (100, Datatype::Float16, CodeBits::Eight),
        (50, Datatype::Uint8, CodeBits::Eight),
    ];
    for (metric, (dim, datatype, codes)) in METRICS.into_iter().flat_map(|metric| kept.map(|kept| (metric, kept))) {
        if datatype == Datatype::Uint8 && metric == Metric::Cosine {
            continue;
        }
        let what = format!("{metric:?} {dim} {datatype:?}");
        let mut fixture = fixture(metric, dim, VectorStorage { datatype, codes, ..VectorStorage::default() }, &gpu);
        check_exact(&mut fixture, 2, &format!("{what}, empty"));
        fixture.put();
        check_exact(&mut fixture, 2, &format!("{what}, one"));
        let slots = fixture.put_many(1_500);
        let before = gpu.counts().scanned;
        check_exact(&mut fixture, 20, &format!("{what}, put"));
        let is_scanned = gpu.counts().scanned > before;
        // Other tests scan, too, so this may be true for them.
        assert!(is_scanned || metric == Metric::Manhattan, "{what}: left to the processor");
        slots.iter().step_by(3).for_each(|slot| fixture.remove(*slot));
        while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
        fixture.put_many(600);
        check_exact(&mut fixture, 20, &format!("{what}, changed"));
    }
}

/// Walks on the device know no filter.
#[test]
fn batches_with_a_filter_are_scanned() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = fixture(Metric::Dot, 20, VectorStorage::default(), &gpu);
    fixture.put_many(1_500);
    fixture.settle();
    let (half, queries) = (fixture.some_slots(2.0), queries(&mut fixture, 10));
    let params = SearchParams { filter: Some(&half), ..approximate(10, 10) };
    for (query, found) in queries.iter().zip(search_many(&mut fixture, &queries, &params)) {
        assert_eq!(found.hits, fixture.search(query, &SearchParams { exact: true, ..params }).hits);
    }
}

/// Checks that the `k` nearest are among the near ones, and all others beyond. `distances`: those of all vectors.
fn check_near(near: &Near, mut distances: Vec<(f32, Slot)>, k: usize) {
    let slots: HashSet<Slot> = near.slots.iter().copied().collect();
    assert_eq!(slots.len(), near.slots.len());
    distances.sort_by(|a, b| a.0.total_cmp(&b.0));
    let nearest_other = distances.iter().find(|(_, slot)| !slots.contains(slot));
    assert_eq!(nearest_other.is_some(), near.beyond.is_some());
    let (Some((other, _)), Some(beyond)) = (nearest_other, near.beyond) else { return };
    assert!(*other >= beyond, "{other} is not beyond {beyond}");
    assert!(distances[k - 1].0 < beyond, "{:?} is not before {beyond}", distances[k - 1]);
}

#[test]
fn vectors_near_to_anchors_are_found_and_all_others_are_beyond() {
    let Some(gpu) = gpu() else { return };
    for (metric, tolerance) in [(Metric::Cosine, 0.001), (Metric::Dot, 0.001), (Metric::Euclid, 0.0)] {
        let mut fixture = fixture(metric, 50, VectorStorage::default(), &gpu);
        fixture.put_many(4_000);
        let filters = [fixture.some_slots(2.0), fixture.some_slots(10.0)];
        let vectors = queries(&mut fixture, 300);
        let anchor = |vector: &Vec<f32>| Anchor { vector: Cow::Owned(vector.clone()), tolerance };
        let anchors: Vec<Anchor<'_>> = vectors.iter().map(anchor).collect();
        let pin = fixture.slots.pin();
        for filter in &filters {
            let params = SearchParams { filter: Some(filter), exact: true, ..approximate(10, 1) };
            let found = fixture.index.near_on_gpu(&pin, &anchors, &params, &Stop::new()).unwrap().unwrap();
            assert_eq!(found.len(), vectors.len());
            for (vector, near) in vectors.iter().zip(&found) {
                let distance = |slot| fixture.index.distance(&pin, vector, slot).unwrap();
                check_near(near, filter.iter().map(|slot| (distance(slot), slot)).collect(), 10);
            }
        }
    }
}

#[test]
fn vectors_near_to_each_other_are_found_and_all_others_are_beyond() {
    let Some(gpu) = gpu() else { return };
    let near_each_other =
        |metric, vectors: &[&[f32]], k| gpu.near_each_other(metric, vectors, k, &Stop::new()).unwrap();
    for metric in [Metric::Cosine, Metric::Dot, Metric::Euclid] {
        let mut data = Clusters::new(3, 40, metric);
        let vectors: Vec<Vec<f32>> = (0..700).map(|_| data.vector()).collect();
        let vectors: Vec<&[f32]> = vectors.iter().map(Vec::as_slice).collect();
        let found = near_each_other(metric, &vectors, 50).unwrap();
        assert_eq!(found.len(), vectors.len());
        for (vector, near) in vectors.iter().zip(&found) {
            let distances = (0..).zip(&vectors).map(|(slot, other)| (distance(metric, vector, other), Slot(slot)));
            check_near(near, distances.collect(), 51);
        }
    }
    assert_eq!(near_each_other(Metric::Manhattan, &[&[1.0]], 1), None);
    assert_eq!(near_each_other(Metric::Dot, &[&[1.0], &[f32::MAX]], 1), None);
    assert_eq!(near_each_other(Metric::Dot, &[], 1), None);
}

#[test]
fn few_indexes_are_built_at_the_same_time() {
    let budget = Budget::new(0);
    let [one, other] = [(); 2].map(|()| budget.add_place());
    assert!(budget.admits_build(&one, true, 1) && !budget.admits_build(&other, true, 1));
    assert!(budget.admits_build(&one, true, 1) && budget.admits_build(&other, true, 2));
    assert!(!budget.admits_build(&one, false, 2) && !budget.admits_build(&other, false, 2));
    assert!(budget.admits_build(&other, true, 1) && !budget.admits_build(&one, true, 1));
    drop(other);
    assert!(budget.admits_build(&one, true, 1));
}

#[test]
fn equal_distances_are_cut_by_slot() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = fixture(Metric::Euclid, 20, VectorStorage::default(), &gpu);
    for i in 0..3_000u64 {
        let slot = fixture.slots.allocate(quiver_model::PointId::Num(i), i + 1).unwrap();
        // More in one place than are ever kept, and fewer in another.
        fixture.index.put(slot, &[if i % 6 > 0 { 1.0 } else { 2.0 }; 20]);
    }
    let params = SearchParams { exact: true, ..approximate(10, 1) };
    let queries = [0.0, 1.0, 1.4, 1.6, 3.0].map(|x| vec![x; 20]);
    for (query, found) in queries.iter().zip(search_many(&mut fixture, &queries, &params)) {
        assert_eq!(found.hits, fixture.search(query, &params).hits);
    }
}

#[test]
fn there_may_be_more_queries_than_a_batch_has() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = fixture(Metric::Cosine, 20, VectorStorage::default(), &gpu);
    fixture.put_many(100);
    let params = SearchParams { exact: true, ..approximate(3, 1) };
    let queries = queries(&mut fixture, QUERIES_MAX + 5);
    let found = search_many(&mut fixture, &queries, &params);
    assert_eq!(found.len(), queries.len());
    for (query, found) in queries.iter().zip(found) {
        assert_eq!(found.hits, fixture.search(query, &params).hits);
    }
}

/// As if a buffer could hold few codes, the device those of two indexes and little more, and each span of a scan was much
/// work.
#[test]
fn codes_take_several_buffers_and_indexes_take_memory_from_each_other() {
    let Some(mut device) = open() else { return };
    (device.buffer_max, device.products_max) = (64 << 10, 0);
    let gpu = Arc::new(Gpu::with(device, GpuSettings { memory_max: 512 << 10, ..settings() }));
    let mut fixtures = [20, 40].map(|dim| fixture(Metric::Dot, dim, VectorStorage::default(), &gpu));
    for fixture in &mut fixtures {
        fixture.put_many(3_900);
    }
    for _ in 0..2 {
        for fixture in &mut fixtures {
            let before = gpu.counts();
            check_exact(fixture, 3, "in parts");
            let after = gpu.counts();
            assert!(after.scanned > before.scanned, "{after:?}");
            assert!((3_900 * 48..=512 << 10).contains(&after.bytes), "{after:?}");
        }
    }
    // With room for new vectors in both, each would take the memory of the other again and again.
    assert!(gpu.counts().bytes >= 3_900 * (48 + 64), "{:?}", gpu.counts());
    // Walks need all codes in one buffer, so links would be of no use.
    let [parted, _] = &mut fixtures;
    parted.settle();
    let batch = queries(parted, 3);
    search_many(parted, &batch, &approximate(10, 10));
    assert!(!parted.index.lacks_copies());
    let mut large = fixture(Metric::Dot, 500, VectorStorage::default(), &gpu);
    large.put_many(3_900);
    let before = gpu.counts().scanned;
    check_exact(&mut large, 1, "too large");
    assert_eq!((gpu.counts().scanned, gpu.last_error(), gpu.failure()), (before, Some(GpuError::OverBudget), None));
}

/// Vectors that are too many for a search to copy are copied by the index threads.
#[test]
fn vectors_are_copied_in_the_background() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = fixture(Metric::Euclid, 4, VectorStorage::default(), &gpu);
    fixture.index.tune(Tuning { is_linking: false, ..Tuning::default() });
    fixture.put_many(10_000);
    let attached = fixture.index.gpu.get().unwrap();
    check_exact(&mut fixture, 1, "while they are copied");
    assert!(fixture.index.lacks_copies());
    while fixture.index.work_on_gpu(&mut fixture.scratch, &Stop::new()) > 0 {}
    assert!(!fixture.index.lacks_copies());
    // The same device again takes nothing away.
    fixture.index.attach(Some(gpu.clone()));
    assert!(Arc::ptr_eq(&attached.place, &fixture.index.gpu.get().unwrap().place));
    check_exact(&mut fixture, 5, "copied");
}

#[test]
fn a_graph_that_was_built_with_the_device_is_as_good() {
    let Some(gpu) = gpu() else { return };
    let recall = |with_gpu: bool| {
        let mut fixture = Fixture::new(Metric::Cosine, 24, 8);
        fixture.index.attach(with_gpu.then(|| gpu.clone()));
        let slots = fixture.put_many(2_000);
        fixture.index.work(&mut fixture.scratch, 300);
        let before = gpu.counts().linked;
        // What changes meanwhile is linked and repaired as always.
        let mut removed = slots.iter().step_by(97);
        while fixture.index.work_on_gpu(&mut fixture.scratch, &Stop::new()) > 0 {
            if let Some(slot) = removed.next() {
                fixture.remove(*slot);
                fixture.put();
            }
        }
        assert!(!with_gpu || gpu.counts().linked >= before + 1_600);
        fixture.settle();
        fixture.recall(10, 30, None)
    };
    let (with, without) = (recall(true), recall(false));
    assert!(with >= without - 0.005, "{with}, and {without} by the processor alone");
}

/// Vectors that arrive late, and lie apart from everything else, are linked to the rest.
#[test]
fn a_new_region_is_reached() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = Fixture::new(Metric::Euclid, 24, 8);
    fixture.index.attach(Some(gpu));
    fixture.put_many(2_000);
    while fixture.index.work(&mut fixture.scratch, 100) > 0 {}
    fixture.data.shift = 2.0;
    fixture.put_many(1_000);
    while fixture.index.work_on_gpu(&mut fixture.scratch, &Stop::new()) > 0 {}
    fixture.settle();
    let recall = fixture.recall(10, 60, None);
    assert!(recall >= 0.97, "{recall}");
}

#[test]
fn batches_of_walks_find_as_much_as_single_ones() {
    let Some(gpu) = gpu() else { return };
    for metric in [Metric::Cosine, Metric::Euclid] {
        let mut fixture = Fixture::new(metric, 40, 8);
        fixture.index.attach(Some(gpu.clone()));
        fixture.put_many(6_000);
        fixture.settle();
        let queries = queries(&mut fixture, 60);
        let params = approximate(10, 60);
        // The first batch finds no links on the device.
        search_many(&mut fixture, &queries, &params);
        while fixture.index.work_on_gpu(&mut fixture.scratch, &Stop::new()) > 0 {
            search_many(&mut fixture, &queries, &params);
        }
        // Some that the links do not lead to.
        fixture.put_many(100);
        let before = gpu.counts().walked;
        let found = search_many(&mut fixture, &queries, &params);
        assert!(gpu.counts().walked >= before + 55, "{:?}", gpu.counts());
        let (mut by_batch, mut by_one) = (0, 0);
        for (query, batch) in queries.iter().zip(found) {
            let truth = fixture.search(query, &SearchParams { exact: true, ..params }).hits;
            let one = fixture.search(query, &params).hits;
            by_batch += batch.hits.iter().filter(|hit| truth.contains(hit)).count();
            by_one += one.iter().filter(|hit| truth.contains(hit)).count();
        }
        assert!(by_batch + 12 >= by_one, "{metric:?}: {by_batch} of 600, and {by_one} by the processor");
    }
}

/// Vectors that are replaced take the slots of others, to which links on the device still lead.
#[test]
fn slots_that_were_used_again_are_found_once() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = Fixture::new(Metric::Euclid, 40, 8);
    fixture.index.attach(Some(gpu.clone()));
    let slots = fixture.put_many(6_000);
    fixture.settle();
    let (params, any) = (approximate(10, 60), queries(&mut fixture, 1));
    search_many(&mut fixture, &any, &params);
    while fixture.index.work_on_gpu(&mut fixture.scratch, &Stop::new()) > 0 {
        search_many(&mut fixture, &any, &params);
    }
    let pin = fixture.slots.pin();
    let vector = |slot: &Slot| (*slot, fixture.index.vector(&pin, *slot).unwrap().into_owned());
    let vectors: BTreeMap<Slot, Vec<f32>> = slots.iter().step_by(30).map(vector).collect();
    drop(pin);
    vectors.keys().for_each(|slot| fixture.remove(*slot));
    fixture.settle();
    for id in 0..vectors.len() as u64 {
        let slot = fixture.slots.allocate(quiver_model::PointId::Num(id), 1).unwrap();
        fixture.index.put(slot, &vectors[&slot]);
    }
    let queries: Vec<Vec<f32>> = vectors.into_values().collect();
    let before = gpu.counts().walked;
    for found in search_many(&mut fixture, &queries, &params) {
        assert_eq!(found.hits.iter().map(|hit| hit.0).collect::<HashSet<_>>().len(), 10);
    }
    assert!(gpu.counts().walked > before, "{:?}", gpu.counts());
}

#[test]
fn the_processor_answers_whatever_happens_to_the_device() {
    let Some(device) = open() else { return };
    let gpu = Arc::new(Gpu::with(device, settings()));
    let mut fixture = fixture(Metric::Dot, 20, VectorStorage::default(), &gpu);
    fixture.put_many(2_000);
    let mut check = |gpu: &Gpu, error: Option<fn(&GpuError) -> bool>, is_fatal: bool| {
        let before = gpu.counts().scanned;
        let (queries, params) = (queries(&mut fixture, 2), SearchParams { exact: true, ..approximate(10, 1) });
        for (query, found) in queries.iter().zip(search_many(&mut fixture, &queries, &params)) {
            assert_eq!(found.hits, fixture.search(query, &params).hits);
        }
        let is_expected = |found: Option<GpuError>| match (error, found) {
            (Some(error), Some(found)) => error(&found),
            (error, found) => error.is_none() && found.is_none(),
        };
        assert_eq!(gpu.counts().scanned > before, error.is_none());
        assert!(error.is_none() || is_expected(gpu.last_error()), "{:?}", gpu.last_error());
        assert_eq!(gpu.failure().is_some(), is_fatal, "{:?}", gpu.failure());
        gpu.reopen().unwrap();
        assert_eq!(gpu.failure(), None);
    };
    check(&gpu, None, false);
    *gpu.device().unwrap().fault.lock() = Some(Fault::Full);
    check(&gpu, Some(|error| *error == GpuError::OutOfMemory), false);
    *gpu.device().unwrap().fault.lock() = None;
    check(&gpu, None, false);
    // As if a buffer got no memory: it is refused where it is used.
    let lacking = gpu.device().unwrap().call(|device, _| {
        let error = wgpu::wgc::device::DeviceError::OutOfMemory;
        device.as_core().unwrap().handle_error_nolabel(error, "create_buffer");
        empty_buffer(device, u64::MAX / 8 * 8)
    });
    assert!(matches!(lacking, Err(GpuError::OutOfMemory)), "{lacking:?}");
    check(&gpu, None, false);
    // Opened again after each of these.
    gpu.device().unwrap().destroy();
    check(&gpu, Some(|error| matches!(error, GpuError::Lost(_))), true);
    check(&gpu, None, false);
    let too_large = gpu.device().unwrap().call(|device, _| empty_buffer(device, u64::MAX / 8 * 8));
    assert!(matches!(too_large, Err(GpuError::Refused(_))), "{too_large:?}");
    check(&gpu, Some(|error| matches!(error, GpuError::Refused(_))), true);
    check(&gpu, None, false);
}

#[test]
fn nobody_waits_for_a_device_that_hangs_or_for_a_search_that_was_stopped() {
    let Some(mut device) = open() else { return };
    device.wait_max = Duration::from_millis(50);
    let gpu = Arc::new(Gpu::with(device, settings()));
    let mut fixture = fixture(Metric::Dot, 20, VectorStorage::default(), &gpu);
    fixture.put_many(500);
    let query = queries(&mut fixture, 1);
    let params = SearchParams { exact: true, ..approximate(3, 3) };
    // More rounds than a wait for a device that does nothing has.
    *gpu.device().unwrap().fault.lock() = Some(Fault::Busy(10_000));
    search_many(&mut fixture, &query, &params);
    assert_eq!((gpu.counts().scanned, gpu.failure()), (1, None));
    *gpu.device().unwrap().fault.lock() = Some(Fault::Hanging);
    let (stop, pin) = (Stop::new(), fixture.slots.pin());
    stop.raise();
    let stopped = fixture.index.search_many(&pin, &mut fixture.scratch, &[&query[0]], &params, &stop);
    assert_eq!((stopped, gpu.failure()), (Err(Stopped), None));
    drop(pin);
    let found = search_many(&mut fixture, &query, &params);
    assert_eq!(found[0].hits, fixture.search(&query[0], &params).hits);
    assert_eq!(gpu.failure(), Some(GpuError::TimedOut(Duration::from_millis(50))));
}

/// Searches, changes and linking at the same time.
#[test]
fn searches_are_exact_while_the_index_changes() {
    let Some(gpu) = gpu() else { return };
    let mut fixture = fixture(Metric::Euclid, 10, VectorStorage::default(), &gpu);
    let kept = fixture.put_many(1_500);
    let (index, slots) = (&fixture.index, &fixture.slots);
    let is_done = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _working = quiver_paging::testing::SetOnDrop(&is_done);
            let mut scratch = Scratch::new();
            index.work(&mut scratch, 300);
            while index.work_on_gpu(&mut scratch, &Stop::new()) + index.work(&mut scratch, 50) > 0 {}
        });
        let mut scratch = Scratch::new();
        let mut id = 1_000_000;
        while !is_done.load(Ordering::Relaxed) {
            // A vector that is found from the moment it was put, and not once it was removed.
            id += 1;
            let slot = slots.allocate(quiver_model::PointId::Num(id), id).unwrap();
            let vector = [9.0; 10];
            index.put(slot, &vector);
            let params = SearchParams { exact: true, ..approximate(1, 1) };
            let pin = slots.pin();
            let nearest = |scratch: &mut Scratch| {
                index.search_many(&pin, scratch, &[&vector], &params, &Stop::new()).unwrap()[0].hits[0].0
            };
            assert_eq!(nearest(&mut scratch), slot);
            assert!(index.remove(slot) && slots.retire(slot));
            assert_ne!(nearest(&mut scratch), slot);
        }
    });
    assert_eq!(fixture.index.live_len(), kept.len());
    fixture.settle();
}
