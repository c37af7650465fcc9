//! Inverted files against exact search.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use quiver_model::collection::Datatype;
use quiver_paging::checkpoint::CheckpointError;
use quiver_paging::pager::{IndexFiles, Spill};
use quiver_paging::testing::{SetOnDrop, check_damage_is_found};

use super::*;
use crate::distance::CodeBits;
use crate::index::dense::tests::{Fixture, METRICS, approximate};
use crate::index::dense::work::Repairs;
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
    fn new(spill: Option<Spill>) -> Saved {
        let folder = tempfile::tempdir().unwrap();
        let files = IndexFiles { folder: folder.path().to_owned(), spill: spill.map(Arc::new) };
        Saved { folder, files }
    }

    fn path(&self, name: &str, stamp: u64) -> PathBuf {
        self.folder.path().join(format!("{stamp}-{name}"))
    }

    fn vectors(&self, stamp: u64) -> PathBuf {
        self.path(&format!("index{VECTORS_SUFFIX}"), stamp)
    }

    fn write(&self, fixture: &Fixture, stamp: u64) {
        let pin = fixture.slots.pin();
        fixture.index.write_checkpoint(&pin, &self.path("index", stamp), stamp).unwrap();
        fixture.slots.write_checkpoint(&pin, &self.path("slots", stamp), stamp).unwrap();
        fixture.index.note_checkpoint_complete();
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
fn a_loaded_index_answers_as_the_written_one_with_its_file_of_vectors_and_without() {
    let saved = Saved::new(None);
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
    let check = |needed_count: usize| {
        let (mut loaded, needed) = saved.load(params, 1, &vectors).unwrap();
        assert_eq!((needed, loaded.index.tail_len()), (needed_count, 10));
        assert!(vectors_of(&loaded) == vectors && answers(&mut loaded) == want);
        loaded.put_many(3_000);
        loaded.settle();
    };
    // Those that are too few for a mapping, and the tail.
    check(1_024 + 10);
    check(1_024 + 10);
    fs::File::options().write(true).open(saved.vectors(1)).unwrap().set_len(1 << 20).unwrap();
    check(11_950);
    fs::remove_file(saved.vectors(1)).unwrap();
    check(11_950);
}

/// A checkpoint of version 0.1.0 has no file of lengths.
#[test]
fn long_vectors_are_found_after_a_start_with_the_file_of_lengths_and_without() {
    let saved = Saved::new(None);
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
        let (mut loaded, needed) = saved.load(params, 1, &vectors).unwrap();
        let recall = loaded.recall(10, 2 * EF, None);
        assert!(recall >= 0.95 && needed < 2_000, "{recall}, {needed}");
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
    let saved = Saved::new(None);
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

/// As when the process is killed.
#[test]
fn the_vectors_of_a_checkpoint_stay_until_the_next_one_is_complete() {
    let saved = Saved::new(None);
    let params = params(Metric::Euclid, 128, INVERTED);
    let first = filled(params, Some(&saved.files), 4_000);
    saved.write(&first, 1);
    let vectors = vectors_of(&first);
    let replace_all = |mut fixture: Fixture| {
        fixture.slots.live().iter().for_each(|slot| fixture.remove(slot));
        fixture.index.set_repairs(Repairs::Now);
        fixture.settle();
        fixture.data.shift = 1.0;
        fixture.put_many(4_000);
        fixture.settle();
        fixture
    };
    drop(replace_all(first));
    drop(replace_all(saved.load(params, 1, &vectors).unwrap().0));
    let (loaded, needed) = saved.load(params, 1, &vectors).unwrap();
    assert!(needed == 512 && vectors_of(&loaded) == vectors);
    let last = replace_all(loaded);
    assert_eq!(last.slots.free_count(), 0);
    saved.write(&last, 2);
    assert_eq!(last.slots.free_count(), 4_000);
}

#[test]
fn any_damage_to_the_lists_and_codes_is_found_and_so_are_other_settings() {
    let saved = Saved::new(None);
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

/// Returns whether the page cache has given it up: that of a tmpfs does not.
fn evict(fixture: &Fixture, path: &Path) -> bool {
    use std::os::fd::AsRawFd;
    let file = fs::File::open(path).unwrap();
    file.sync_all().unwrap();
    // SAFETY: a hint about a descriptor that is open.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    fixture.index.rows.read_ahead(&[Slot(2_048)]);
    let is_direct = fixture.index.rows.vector_segments().direct_file().is_some() && io_uring::IoUring::new(1).is_ok();
    if !is_direct {
        eprintln!("SKIPPED: direct reads are not tested, because O_DIRECT or io_uring is unavailable");
    }
    is_direct
}

#[test]
fn vectors_that_are_read_past_the_page_cache_are_the_same_and_checked() {
    for datatype in [Datatype::Float32, Datatype::Float16] {
        let saved = Saved::new(Some(Spill::new(Box::new(|| 0), 0)));
        let params = params(Metric::Euclid, 200, VectorStorage { datatype, ..INVERTED });
        let mut fixture = filled(params, Some(&saved.files), 0);
        for _ in 0..8_000 {
            let vector: Vec<f32> = fixture.data.vector().iter().map(|x| half::f16::from_f32(*x).to_f32()).collect();
            fixture.put_vector(&vector);
        }
        fixture.settle();
        saved.write(&fixture, 1);
        let (vectors, slot) = (vectors_of(&fixture), Slot(7_000));
        let query = &vectors[slot.index()];
        let want = fixture.search(query, &approximate(10, EF)).hits;
        drop(fixture);
        let search = || {
            let mut loaded = saved.load(params, 1, &vectors).unwrap().0;
            let is_direct = evict(&loaded, &saved.vectors(1));
            let found = loaded.search(query, &approximate(10, EF));
            (is_direct, loaded.index.is_intact(&loaded.slots.pin(), slot), found)
        };
        let (is_direct, is_intact, found) = search();
        assert!(is_intact && found.hits == want && found.intact.contains(&slot) == is_direct, "{found:?}");

        let first: Vec<u8> = match datatype {
            Datatype::Float16 => query[..8].iter().flat_map(|x| half::f16::from_f32(*x).to_le_bytes()).collect(),
            _ => query[..8].iter().flat_map(|x| x.to_le_bytes()).collect(),
        };
        let at = fs::read(saved.vectors(1)).unwrap().windows(first.len()).position(|bytes| bytes == first).unwrap();
        let file = fs::File::options().write(true).open(saved.vectors(1)).unwrap();
        file.write_all_at(&[!first[0]], at as u64).unwrap();
        let (_, is_intact, found) = search();
        assert!(!is_intact && !found.intact.contains(&slot) && found.hits[0].0 == slot, "{found:?}");
    }
}
