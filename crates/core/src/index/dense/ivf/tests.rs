//! Inverted files against exact search.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

use quiver_model::collection::Datatype;
use quiver_paging::checkpoint::CheckpointError;
use quiver_paging::pager::IndexFiles;
use quiver_paging::testing::{SetOnDrop, check_damage_is_found};

use super::*;
use crate::distance::CodeBits;
use crate::index::dense::tests::{Fixture, METRICS, approximate};
use crate::index::quantization::length;
use crate::index::search::Strategy;

const INVERTED: VectorStorage = VectorStorage {
    datatype: Datatype::Float32,
    codes: CodeBits::Eight,
    vectors_on_disk: false,
    codes_on_disk: false,
    links_on_disk: false,
    is_inverted: true,
};
/// With so few lists, searches probe them, and do not scan.
const EF: usize = 8;

fn params(metric: Metric, dim: usize, storage: VectorStorage) -> IndexParams {
    IndexParams { dim, metric, m: 16, ef_construction: 100, storage }
}

fn filled(params: IndexParams, files: Option<&IndexFiles>, count: usize) -> Fixture {
    let slots = Arc::new(Slots::new());
    let mut fixture = Fixture::over(Arc::clone(&slots), DenseIndex::new(slots, params, files));
    fixture.put_many(count);
    fixture.settle();
    fixture
}

fn lengths(fixture: &Fixture) -> Vec<usize> {
    fixture.index.inverted().unwrap().members().iter().map(Vec::len).collect()
}

#[test]
fn recall_has_a_floor_for_every_metric_and_filter_though_few_codes_are_scored() {
    for (metric, dim) in METRICS.map(|metric| (metric, 48)).into_iter().chain([(Metric::Euclid, 8)]) {
        let mut fixture = filled(params(metric, dim, INVERTED), None, 15_000);
        let query = fixture.data.vector();
        let cost = fixture.search(&query, &approximate(10, EF)).cost;
        assert_eq!(cost.steps.iter().map(|step| step.0).collect::<Vec<_>>(), [Strategy::Plain]);
        assert!(cost.visited == EF as u64 && cost.distances < 2_000, "{cost:?}");
        for percent in [100.0, 50.0, 1.0] {
            let filter = fixture.some_slots(100.0 / percent);
            let recall = fixture.recall(10, EF, (percent < 100.0).then_some(&filter));
            assert!(recall >= 0.95, "{metric:?} {dim} {percent} %: {recall}");
        }
    }
}

#[test]
fn members_that_lie_far_from_the_query_are_found() {
    let mut fixture = filled(params(Metric::Euclid, 24, INVERTED), None, 20_000);
    fixture.data.shift = 1.5;
    let far = fixture.put_many(20_000);
    fixture.settle();
    let mut filter = Bitmap::new(fixture.slots.bound());
    far.into_iter().for_each(|slot| _ = filter.set(slot));
    fixture.data.shift = 0.0;
    let recall = fixture.recall(10, EF, Some(&filter));
    assert!(recall >= 0.95, "{recall}");
}

#[test]
fn long_vectors_are_found_by_dot_product() {
    let mut fixture = filled(params(Metric::Dot, 24, INVERTED), None, 0);
    for nth in 0..15_000 {
        let vector: Vec<f32> = fixture.data.vector().iter().map(|x| x * (1 + nth % 5) as f32).collect();
        fixture.put_vector(&vector);
    }
    fixture.settle();
    let recall = fixture.recall(10, EF, None);
    assert!(recall >= 0.95, "{recall}");
}

#[test]
fn longer_answers_begin_with_the_shorter_ones() {
    let mut fixture = filled(params(Metric::Euclid, 48, INVERTED), None, 15_000);
    for _ in 0..10 {
        let query = fixture.data.vector();
        let all = fixture.search(&query, &approximate(3_000, 2)).hits;
        assert_eq!(all.len(), 3_000);
        for k in [1, 10, 11, 12, 50, 400] {
            assert_eq!(fixture.search(&query, &approximate(k, 2)).hits, all[..k], "{k}");
        }
    }
}

/// Of the latter, codes are mostly error.
#[test]
fn lists_are_split_also_of_copies_and_of_vectors_far_from_the_center() {
    let mut fixture = filled(params(Metric::Euclid, 24, INVERTED), None, 3_000);
    (0..3_000).for_each(|_| _ = fixture.put_vector(&[0.0; 24]));
    fixture.put_vector(&[1e20; 24]);
    fixture.data.shift = 50.0;
    fixture.put_many(8_000);
    fixture.settle();
    assert!(lengths(&fixture).iter().all(|len| *len <= rebalance::LEN_MAX), "{:?}", lengths(&fixture));
    for shift in [50.0, 0.0] {
        fixture.data.shift = shift;
        let recall = fixture.recall(10, 2 * EF, None);
        assert!(recall >= 0.95, "{shift}: {recall}");
    }
    assert!(fixture.search(&[0.0; 24], &approximate(100, EF)).hits.iter().all(|hit| hit.1 == 0.0));
}

#[test]
fn lists_are_merged_after_removals_and_slots_are_used_again() {
    let mut fixture = filled(params(Metric::Euclid, 24, INVERTED), None, 10_000);
    let before = lengths(&fixture).len();
    (0..10_000).filter(|slot| slot % 20 != 0).for_each(|slot| fixture.remove(Slot(slot)));
    fixture.settle();
    assert!(lengths(&fixture).len() < before / 3, "{:?}", lengths(&fixture));
    fixture.put_many(9_500);
    fixture.settle();
    let recall = fixture.recall(10, EF, None);
    assert!(recall >= 0.95 && fixture.slots.bound() == 10_000, "{recall}");
    fixture.slots.live().iter().for_each(|slot| fixture.remove(slot));
    fixture.settle();
    assert_eq!(lengths(&fixture), [0]);
}

#[test]
fn a_vector_is_found_while_others_come_and_go() {
    let mut fixture = filled(params(Metric::Euclid, 24, INVERTED), None, 5_000);
    let mut data = crate::index::dense::tests::Clusters::new(42, 24, Metric::Euclid);
    let (index, slots, done) = (&fixture.index, &fixture.slots, AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _writing = SetOnDrop(&done);
        for _ in 0..2 {
            scope.spawn(|| {
                let mut scratch = Scratch::new();
                while !done.load(Ordering::Relaxed) {
                    index.work(&mut scratch, 16);
                }
            });
        }
        scope.spawn(|| {
            let mut scratch = Scratch::new();
            for slot in (0..5_000).map(Slot).cycle().take_while(|_| !done.load(Ordering::Relaxed)) {
                let pin = slots.pin();
                let query = index.vector(&pin, slot).unwrap();
                let found = index.search(&pin, &mut scratch, &query, &approximate(1, 12), &Stop::new()).unwrap();
                assert_eq!(found.hits[0].1, 0.0, "{slot:?}");
            }
        });
        let mut added = std::collections::VecDeque::new();
        for round in 0..30_000 {
            added.push_back(slots.allocate(PointId::Num(round), 1).unwrap());
            index.put(added[added.len() - 1], &data.vector());
            if let Some(old) = added.pop_front_if(|_| round % 3 > 0 && round > 10_000) {
                assert!(index.remove(old) && slots.retire(old));
            }
            while index.tail_len() > 200 {
                std::thread::yield_now();
            }
        }
    });
    fixture.settle();
}

/// An index with files, and its checkpoints.
struct Saved {
    folder: tempfile::TempDir,
    files: IndexFiles,
}

impl Saved {
    fn new() -> Saved {
        let folder = tempfile::tempdir().unwrap();
        let files = IndexFiles { folder: folder.path().to_owned(), spill: None };
        Saved { folder, files }
    }

    fn path(&self, name: &str, stamp: u64) -> PathBuf {
        self.folder.path().join(format!("{stamp}-{name}"))
    }

    fn write(&self, fixture: &Fixture, stamp: u64) {
        let pin = fixture.slots.pin();
        fixture.index.write_checkpoint(&pin, &self.path("index", stamp), stamp).unwrap();
        fixture.slots.write_checkpoint(&pin, &self.path("slots", stamp), stamp).unwrap();
    }

    /// With the `vectors` of slots, as far as it needs them; and how many it has needed.
    fn load(&self, params: IndexParams, stamp: u64, vectors: &[Vec<f32>]) -> Result<(Fixture, usize), CheckpointError> {
        let slots = Arc::new(Slots::load(None, &self.path("slots", stamp), stamp)?);
        let restoring =
            DenseIndex::load(Arc::clone(&slots), params, Some(&self.files), &self.path("index", stamp), stamp)?;
        let (kept, needed): (Vec<Slot>, Vec<Slot>) = slots.live().iter().partition(|slot| restoring.has(*slot));
        kept.into_iter().for_each(|slot| restoring.keep(slot));
        needed.iter().for_each(|slot| restoring.put(*slot, &vectors[slot.index()]));
        let index = restoring.finish();
        slots.finish_loading();
        Ok((Fixture::over(slots, index), needed.len()))
    }
}

fn vectors_of(fixture: &Fixture) -> Vec<Vec<f32>> {
    let pin = fixture.slots.pin();
    let of = |slot| fixture.index.vector(&pin, Slot(slot)).unwrap_or_default().into_owned();
    (0..fixture.slots.bound() as u32).map(of).collect()
}

#[test]
fn a_loaded_index_answers_as_the_written_one() {
    let saved = Saved::new();
    let params = params(Metric::Euclid, 101, INVERTED);
    let mut fixture = filled(params, Some(&saved.files), 12_000);
    (0..60).for_each(|slot| fixture.remove(Slot(5_000 + slot)));
    fixture.put_many(10);
    saved.write(&fixture, 1);
    let (vectors, queries): (_, Vec<Vec<f32>>) =
        (vectors_of(&fixture), (0..20).map(|_| fixture.data.vector()).collect());
    let answers = |fixture: &mut Fixture| {
        queries.iter().map(|query| fixture.search(query, &approximate(10, EF)).hits).collect::<Vec<_>>()
    };
    let want = answers(&mut fixture);
    drop(fixture);
    let (mut loaded, needed) = saved.load(params, 1, &vectors).unwrap();
    assert_eq!((needed, loaded.index.tail_len()), (11_950, 10));
    assert!(vectors_of(&loaded) == vectors && answers(&mut loaded) == want);
    loaded.put_many(3_000);
    loaded.settle();
}

/// A checkpoint of version 0.1.0 has no file of lengths.
#[test]
fn long_vectors_are_found_after_a_start_with_the_file_of_lengths_and_without() {
    let saved = Saved::new();
    let params = params(Metric::Dot, 64, INVERTED);
    let mut fixture = filled(params, Some(&saved.files), 0);
    for nth in 0..12_000 {
        let length = if nth % 300 == 0 { 4.0 } else { 1.0 };
        let vector: Vec<f32> = fixture.data.vector().iter().map(|x| x * length).collect();
        fixture.put_vector(&vector);
    }
    fixture.settle();
    saved.write(&fixture, 1);
    let vectors = vectors_of(&fixture);
    drop(fixture);
    let lengths = saved.path(&format!("index{}", checkpoint::LENGTHS_SUFFIX), 1);
    let check = || {
        let (mut loaded, _) = saved.load(params, 1, &vectors).unwrap();
        let recall = loaded.recall(10, 2 * EF, None);
        assert!(recall >= 0.95, "{recall}");
        let is_right = |(slot, vector): (u32, &Vec<f32>)| loaded.index.rows.length(Slot(slot)) == length(vector);
        assert!((0..).zip(&vectors).all(is_right));
    };
    check();
    fs::File::options().write(true).open(&lengths).unwrap().write_all_at(&[0x7f; 64], 30_000).unwrap();
    check();
    fs::remove_file(lengths).unwrap();
    check();
}

#[test]
fn recall_is_measured_by_reading_few_vectors_and_a_target_raises_it() {
    let saved = Saved::new();
    let params = IndexParams { ef_construction: 1, ..params(Metric::Euclid, 64, INVERTED) };
    let mut fixture = filled(params, Some(&saved.files), 0);
    fixture.data.spread = 2.0;
    fixture.put_many(10_000);
    fixture.settle();
    let (slots, stop) = (Arc::clone(&fixture.slots), Stop::new());
    let query = fixture.data.vector();
    let nearest =
        fixture.index.true_nearest(&slots.pin(), &mut fixture.scratch, &query, &approximate(10, 1), &stop).unwrap();
    assert_eq!(nearest.hits, fixture.flat(10, &query, |_| true));
    assert!((1..2_000).contains(&nearest.cost.rescored), "{:?}", nearest.cost);

    let poor = fixture.recall(10, 1, None);
    let target = poor + 0.1;
    for nth in 0..200 {
        let (query, params) = (fixture.data.vector(), approximate(10, fixture.index.default_ef()));
        fixture
            .index
            .measure_recall(&slots.pin(), &mut fixture.scratch, &query, (&params, Some(target)), &stop)
            .unwrap();
        let measured = fixture.index.recall_stats().latest();
        assert!(nth != 90 || (measured - poor).abs() < 0.1, "{measured}, not {poor}");
    }
    let raised = fixture.recall(10, fixture.index.default_ef(), None);
    assert!(raised > target - 0.05, "{raised} instead of {target}");
}

#[test]
fn any_damage_to_the_lists_and_codes_is_found_and_so_are_other_settings() {
    let saved = Saved::new();
    let params = params(Metric::Euclid, 17, INVERTED);
    let fixture = filled(params, Some(&saved.files), 20);
    saved.write(&fixture, 1);
    let load = |params| saved.load(params, 1, &vectors_of(&fixture)).map(drop);
    check_damage_is_found(&saved.path("index", 1), || load(params));
    for storage in [
        VectorStorage::default(),
        VectorStorage { datatype: Datatype::Float16, ..INVERTED },
        VectorStorage { codes: CodeBits::One, ..INVERTED },
    ] {
        assert!(matches!(load(IndexParams { storage, ..params }), Err(CheckpointError::Foreign { .. })), "{storage:?}");
    }
}
