//! Tests of shards that are opened without reading their points.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, iter};

use quiver_core::index::{IndexParams, QuantizationParams, Stop, VectorStorage};
use quiver_model::collection::Datatype;
use quiver_model::ids::ShardId;
use quiver_model::write::UpsertMode;
use quiver_model::{
    Metric, NamedVectors, PayloadSelector, Point, PointId, PointOp, PointSelector, SparseVector, Vector, VectorSelector,
};
use quiver_paging::checkpoint::Join;
use quiver_paging::pager::{Part, Spill};
use quiver_storage::{PointDb, Position, StorageError};

use super::{checkpoint, open_lazily};
use crate::tests::{DB, Reference, Rng, check_equal, color_is, payload, settings};
use crate::*;

const ID: ShardId = ShardId(3);
/// The codes of such vectors have two parts.
const DIM: usize = 300;
const POINTS: u64 = 1_200;

/// A position as Raft encodes it.
fn position(index: u64) -> Vec<u8> {
    [&[Position::VERSION, 1][..], &[0; 8], &index.to_le_bytes()].concat()
}

/// Applies an operation, or an entry of Raft's own.
fn apply(shard: &Shard, index: u64, op: Option<&PointOp>) -> Result<(), StorageError> {
    shard.apply(&[Entry { index, command: op.map(encode_command).as_deref() }], &position(index)).map(drop)
}

fn upsert(points: Vec<Point>) -> PointOp {
    PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }
}

/// The lengths vary widely, which changes how graphs are built and searched.
fn vector(rng: &mut Rng) -> Vector {
    let scale = (1 << rng.below(4)) as f32;
    Vector::Dense((0..DIM).map(|_| (rng.below(512) as f32 / 256.0 - 1.0) * scale).collect())
}

/// A shard with a checkpoint at the log index 1.
struct Saved {
    db: PointDb,
    settings: ShardSettings,
    dir: tempfile::TempDir,
}

impl Saved {
    fn new(metric: Metric, storage: VectorStorage, m: usize) -> (Saved, Shard) {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng(1));
        let dense = VectorSettings::Dense(IndexParams { dim: DIM, metric, m, ef_construction: 16, storage });
        let vectors = [(String::new(), dense), ("sparse".to_owned(), VectorSettings::Sparse)].into();
        let settings = ShardSettings { vectors, ..settings(dir.path(), true) };
        let saved = Saved { db: PointDb::open(&dir.path().join("kvdb"), &DB).unwrap(), settings, dir };
        let point = |id: u64| {
            let sparse = Vector::Sparse(SparseVector::new(vec![(id as u32 % 7, 1.0), (9, id as f32)]).unwrap());
            let vectors = [(String::new(), vector(&mut rng)), ("sparse".to_owned(), sparse)].into();
            Point { id: PointId::Num(id), vectors, payload: rng.payload() }
        };
        let shard = saved.open();
        apply(&shard, 1, Some(&upsert((0..POINTS).map(point).collect()))).unwrap();
        while shard.index_work(1_000) > 0 {}
        shard.checkpoint().unwrap();
        (saved, shard)
    }

    fn plain() -> (Saved, Shard) {
        Saved::new(Metric::Euclid, VectorStorage::default(), 4)
    }

    fn open(&self) -> Shard {
        open_lazily(self.db.shard(ID), self.settings.clone(), Join::IN_TURN).unwrap()
    }

    fn files(&self) -> Vec<PathBuf> {
        let list = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        list(&self.settings.index_dir).flat_map(|checkpoint| list(&checkpoint).collect::<Vec<_>>()).collect()
    }

    /// Returns whether a start overlooks that the store lacks a point.
    fn is_trusted(&self) -> bool {
        let (store, id) = (self.db.shard(ID), PointId::Num(POINTS - 1));
        let (head, mut removal, mut repair) = (store.head(&id).unwrap().unwrap(), store.batch(), store.batch());
        repair.put_head(&id, &head);
        repair.put_payload(&id, &store.payload(&id).unwrap().unwrap());
        repair.put_vectors(&id, &store.vectors(&id).unwrap());
        removal.delete_point(&id).unwrap();
        store.commit(removal).unwrap();
        let is_trusted = self.open().state.location_of(&id).is_some();
        store.commit(repair).unwrap();
        is_trusted
    }
}

/// The hits of one of several kinds of search.
fn hits(shard: &Shard, kind: u64) -> Vec<Hit> {
    let (dense, red, codes) = (vector(&mut Rng(7 + kind)), color_is("red"), QuantizationParams::default());
    let sparse = Vector::Sparse(SparseVector::new(vec![(3, 1.0), (9, 0.001)]).unwrap());
    let plain = Nearest {
        using: "",
        vector: &dense,
        filter: None,
        k: 5,
        ef: Some(8),
        exact: false,
        indexed_only: false,
        codes,
    };
    let query = match kind {
        0 => plain,
        1 => Nearest { exact: true, ..plain },
        2 => Nearest { filter: Some(&red), ..plain },
        3 => Nearest { codes: QuantizationParams { rescores: false, ..codes }, ..plain },
        4 => Nearest { codes: QuantizationParams { is_ignored: true, ..codes }, ..plain },
        _ => Nearest { using: "sparse", vector: &sparse, ..plain },
    };
    shard.search(&query, &Stop::new()).unwrap().hits
}

fn all_hits(shard: &Shard) -> Vec<Vec<Hit>> {
    (0..6).map(|kind| hits(shard, kind)).collect()
}

#[test]
fn every_search_has_the_same_hits_before_the_vectors_are_loaded() {
    let plain = VectorStorage::default();
    for (metric, storage, m) in [
        (Metric::Euclid, plain, 4),
        (Metric::Dot, VectorStorage { datatype: Datatype::Float16, ..plain }, 4),
        (Metric::Manhattan, VectorStorage { vectors_on_disk: true, ..plain }, 4),
        (Metric::Manhattan, plain, 4),
        (Metric::Dot, plain, 0),
    ] {
        let (saved, shard) = Saved::new(metric, storage, m);
        let want = all_hits(&shard);
        drop(shard);
        for (kind, want) in (0..).zip(&want) {
            let shard = saved.open();
            assert_eq!((shard.unloaded_vector_count() as u64, shard.status().tail_vector_count), (POINTS, 0));
            assert_eq!(hits(&shard, kind), *want, "{metric:?} {storage:?} {m}, search {kind}");
            if kind == 0 && m > 0 {
                assert!(
                    shard.unloaded_vector_count() as u64 > POINTS / 2,
                    "{metric:?}: a search loads only what it needs"
                );
            }
        }
        // A checkpoint needs no vectors.
        let shard = saved.open();
        shard.checkpoint().unwrap();
        assert_eq!(shard.unloaded_vector_count() as u64, POINTS);
        drop(shard);
        let shard = saved.open();
        shard.maintenance.load_all_vectors().unwrap();
        assert_eq!((shard.unloaded_vector_count(), all_hits(&shard)), (0, want));
        shard.validate().unwrap();
    }
}

#[test]
fn the_codes_of_a_larger_graph_are_mapped_only_if_they_are_intact_and_only_until_they_are_loaded() {
    let ((saved, shard), mut rng) = (Saved::plain(), Rng(2));
    let mut points = |ids: std::ops::Range<u64>| {
        let point = |id| Point {
            id: PointId::Num(id),
            vectors: [(String::new(), vector(&mut rng))].into(),
            payload: rng.payload(),
        };
        upsert(ids.map(point).collect())
    };
    apply(&shard, 2, Some(&points(POINTS..5_000))).unwrap();
    while shard.index_work(1_000) > 0 {}
    // This leaves slots without a code between the others, and some that are not linked after them.
    apply(&shard, 3, Some(&points(3_000..3_100))).unwrap();
    shard.checkpoint().unwrap();
    let want = all_hits(&shard);
    drop(shard);
    let is_of_codes = |file: &PathBuf| {
        file.file_name().unwrap().to_str().is_some_and(|name| name.starts_with("graph") && name.ends_with("rows"))
    };
    let file = saved.files().into_iter().find(is_of_codes).unwrap().canonicalize().unwrap();
    let is_mapped = || fs::read_to_string("/proc/self/maps").unwrap().contains(file.to_str().unwrap());
    let bytes = fs::read(&file).unwrap();

    let shard = saved.open();
    assert!(is_mapped() && shard.rebuild_reasons().is_empty());
    let before = all_hits(&shard);
    // The exact search has loaded all vectors, but not the codes.
    assert!(is_mapped() && (&before[1], &before[5]) == (&want[1], &want[5]));
    shard.maintenance.load_all_vectors().unwrap();
    assert!(!is_mapped() && all_hits(&shard) == before);
    drop(shard);

    let mut corrupted = bytes.clone();
    corrupted[bytes.len() - 10_000] ^= 1;
    fs::write(&file, corrupted).unwrap();
    let shard = saved.open();
    assert!(!is_mapped() && shard.rebuild_reasons().len() == 1 && hits(&shard, 1) == want[1]);
    drop(shard);

    // New codes are written to the mapped rows, and not to their file.
    fs::write(&file, &bytes).unwrap();
    let shard = saved.open();
    while shard.index_work(1_000) > 0 {}
    apply(&shard, 4, Some(&points(5_000..5_200))).unwrap();
    while shard.index_work(1_000) > 0 {}
    let before = all_hits(&shard);
    assert!(is_mapped() && fs::read(&file).unwrap() == bytes);
    shard.maintenance.load_all_vectors().unwrap();
    assert_eq!(all_hits(&shard), before);
    shard.validate().unwrap();
}

#[test]
fn changes_and_restarts_during_the_loading_agree_with_the_model() {
    for seed in 1..=4 {
        let (dir, mut rng, mut reference) = (tempfile::tempdir().unwrap(), Rng(seed), Reference::default());
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let mut settings = settings(dir.path(), true);
        // A multivector is always read at the start.
        settings.vectors.remove("multi");
        let open = || open_lazily(db.shard(ID), settings.clone(), Join::IN_TURN).unwrap();
        let (mut shard, mut lazy_starts) = (open(), 0);
        for index in 1..300 {
            let mut op = rng.op();
            match &mut op {
                PointOp::Upsert { points, .. } => points.iter_mut().for_each(|point| _ = point.vectors.remove("multi")),
                PointOp::UpdateVectors { points, .. } => {
                    points.iter_mut().for_each(|point| _ = point.vectors.remove("multi"))
                }
                _ => {}
            }
            apply(&shard, index, Some(&op)).unwrap();
            reference.apply(&op);
            let step = rng.below(12);
            match step {
                0 => _ = shard.index_work(5),
                1 | 2 => shard.checkpoint().unwrap(),
                3 => {
                    shard.maintenance.load_all_vectors().unwrap();
                    shard.validate().unwrap();
                }
                4 => check_equal(&shard, &reference, &mut rng),
                _ => {}
            }
            if matches!(step, 2 | 5) {
                drop(shard);
                shard = open();
                lazy_starts += usize::from(shard.unloaded_vector_count() > 0);
            }
        }
        assert!(lazy_starts >= 20, "{lazy_starts}");
    }
}

#[test]
fn searches_and_writes_may_race_with_the_loading() {
    let (saved, shard) = Saved::plain();
    let want = hits(&shard, 1);
    drop(shard);
    let shard = saved.open();
    std::thread::scope(|scope| {
        scope.spawn(|| shard.maintenance.load_all_vectors().unwrap());
        scope.spawn(|| (0..5).for_each(|_| assert_eq!(hits(&shard, 1), want)));
        let others = (0..POINTS).step_by(5).map(PointId::Num).filter(|id| want.iter().all(|hit| hit.id != *id));
        for (index, id) in (2..).zip(others) {
            let op = PointOp::DeleteVectors { select: PointSelector::Ids(vec![id]), names: vec![String::new()] };
            apply(&shard, index, Some(&op)).unwrap();
        }
    });
    shard.validate().unwrap();
}

#[test]
fn a_checkpoint_is_trusted_only_while_no_point_has_changed() {
    let (saved, shard) = Saved::plain();
    assert!(saved.is_trusted());
    apply(&shard, 2, None).unwrap();
    assert!(!saved.is_trusted(), "the entry may have changed points");
    shard.confirm_checkpoint();
    drop(shard);
    assert!(saved.is_trusted());

    let shard = saved.open();
    apply(&shard, 3, None).unwrap();
    shard.confirm_checkpoint();
    assert!(saved.is_trusted(), "a later process can confirm it too");
    apply(&shard, 4, Some(&PointOp::ClearPayload { select: PointSelector::Ids(vec![PointId::Num(5)]) })).unwrap();
    shard.confirm_checkpoint();
    assert!(!saved.is_trusted());
    assert_eq!(saved.open().unloaded_vector_count() as u64, POINTS - 1, "only the changed point is read");
    shard.checkpoint().unwrap();
    assert!(saved.is_trusted());
    saved.open().validate().unwrap();
}

#[test]
fn a_checkpoint_is_not_trusted_if_the_store_has_a_part_of_the_next_entry() {
    let (saved, shard) = Saved::plain();
    // This ends the entry after its first part.
    shard.state.removal.raise();
    let select = PointSelector::Ids((0..POINTS - 1).map(PointId::Num).collect());
    apply(&shard, 2, Some(&PointOp::Delete { select })).unwrap_err();
    assert_eq!(shard.position().unwrap(), Some(position(1)));
    assert_eq!(saved.open().point_count(), POINTS - PART_POINTS_MAX as u64);
    shard.checkpoint().unwrap();
    assert!(!saved.is_trusted(), "a crash could undo that part");
}

#[test]
fn no_corrupted_or_missing_file_of_a_checkpoint_changes_a_result() {
    let (saved, shard) = Saved::plain();
    let exact_hits = |shard: &Shard| [1, 5].map(|kind| hits(shard, kind));
    let want = exact_hits(&shard);
    drop(shard);
    let files = saved.files();
    assert_eq!(files.len(), 12, "{files:?}");
    for file in files {
        let bytes = fs::read(&file).unwrap();
        let flipped = |at: usize| iter::zip(0.., &bytes).map(|(nth, byte)| byte ^ u8::from(nth == at)).collect();
        for broken in [None, Some(flipped(0)), Some(flipped(bytes.len() / 2)), Some(bytes[..bytes.len() - 1].to_vec())]
        {
            broken.map_or_else(|| fs::remove_file(&file), |broken| fs::write(&file, broken)).unwrap();
            let shard = saved.open();
            assert_eq!(exact_hits(&shard), want, "{file:?}");
            shard.validate().unwrap();
        }
        fs::write(&file, bytes).unwrap();
    }
}

#[test]
fn a_field_index_is_saved_as_an_image_at_rest_and_by_its_values_during_writes() {
    let (saved, shard) = Saved::plain();
    let point = |id: u64, index: u64| {
        let payload = [("color".to_owned(), format!("{id} {index:2000}").into())].into_iter().collect();
        Point { id: PointId::Num(id), vectors: NamedVectors::new(), payload: quiver_model::Payload(payload) }
    };
    apply(&shard, 2, Some(&upsert((0..POINTS).map(|id| point(id, 2)).collect()))).unwrap();
    let saves_an_image = |shard: &Shard| {
        shard.checkpoint().unwrap();
        let path = saved.files().into_iter().find(|path| path.ends_with(checkpoint::file("field", "color")));
        // This byte of the header has the layout.
        fs::read(path.unwrap()).unwrap()[12] == 1
    };
    let is_done = AtomicBool::new(false);
    let has_given_up = std::thread::scope(|scope| {
        scope.spawn(|| {
            for index in (3..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                apply(&shard, index, Some(&upsert(vec![point(index % POINTS, index)]))).unwrap();
            }
        });
        let has_given_up = (0..1_000).any(|_| !saves_an_image(&shard));
        is_done.store(true, Ordering::Relaxed);
        has_given_up
    });
    assert!(has_given_up);
    drop(shard);
    let reopened = || {
        let shard = saved.open();
        assert!(shard.rebuild_reasons().is_empty(), "{:?}", shard.rebuild_reasons());
        shard.validate().unwrap();
        shard
    };
    assert!(saves_an_image(&reopened()));
    assert_eq!(reopened().unsaved_field_work().0, 0);
}

#[test]
fn a_checkpoint_without_the_files_of_rows_counts_as_unsaved_work() {
    let (saved, _) = Saved::plain();
    assert_eq!(saved.open().unsaved_field_work().0, 0);
    saved
        .files()
        .iter()
        .filter(|file| file.to_string_lossy().ends_with("-rows"))
        .for_each(|file| fs::remove_file(file).unwrap());
    let shard = saved.open();
    assert_eq!((shard.unloaded_vector_count(), shard.rebuild_reasons().len()), (0, 0));
    assert!(shard.unsaved_field_work().0 > 0);
}

#[test]
fn a_corrupted_vector_is_never_returned_and_its_shard_can_be_salvaged() {
    let (saved, shard) = Saved::plain();
    // These numbers do not fit 16 bits, so the vectors are long enough for blob files.
    let point = |id: u64| {
        let vector = Vector::Dense((0..DIM).map(|at| (id as f32 + at as f32).sin()).collect());
        Point { id: PointId::Num(id), vectors: [(String::new(), vector)].into(), payload: Default::default() }
    };
    apply(&shard, 2, Some(&upsert((0..POINTS).map(point).collect()))).unwrap();
    while shard.index_work(1_000) > 0 {}
    shard.checkpoint().unwrap();
    shard.flush().unwrap();
    let ids: Vec<PointId> = (0..POINTS).map(PointId::Num).collect();
    let want = shard.get(&ids, &PayloadSelector::None, &VectorSelector::All).unwrap();
    drop(shard);
    crate::state::lost::tests::damage(saved.dir.path(), "blob");

    let shard = saved.open();
    while shard.load_vectors() {}
    assert!(shard.loading_failure().is_some_and(StorageError::is_damage));
    let mut lost = Vec::new();
    for record in want {
        match shard.get(std::slice::from_ref(&record.id), &PayloadSelector::None, &VectorSelector::All) {
            Ok(found) => assert_eq!(found, [record]),
            Err(error) => lost.extend(error.is_damage().then_some(record.id)),
        }
    }
    assert_eq!(lost.len(), 2);
    drop(shard);
    Replica::salvage(&saved.db, ID, &saved.settings).unwrap();
    let shard = Replica::open_lazily(saved.db.shard(ID), saved.settings.clone(), Join::IN_TURN, Box::new(|| {}))
        .unwrap()
        .shard();
    assert_eq!((shard.point_count(), shard.lost_points()), (POINTS - 2, lost));
    shard.validate().unwrap();
}

#[test]
fn unquantized_vectors_that_will_not_fit_the_memory_get_their_files_before_they_are_loaded() {
    const ROOM_BYTES: i64 = 1 << 20;
    let (mut saved, shard) = Saved::new(Metric::Manhattan, VectorStorage::default(), 4);
    let (mut rng, mut point) =
        (Rng(2), Point { id: PointId::Num(0), vectors: NamedVectors::new(), payload: Default::default() });
    let more = (POINTS..3 * POINTS).map(|id| {
        point.vectors.insert(String::new(), vector(&mut rng));
        Point { id: PointId::Num(id), ..point.clone() }
    });
    apply(&shard, 2, Some(&upsert(more.collect()))).unwrap();
    shard.checkpoint().unwrap();
    let want = hits(&shard, 1);
    drop(shard);
    let spill = Arc::new(Spill::new(Box::new(|| ROOM_BYTES), 0));
    saved.settings.spill = Some(Arc::clone(&spill));
    let shard = saved.open();
    assert_eq!(shard.unloaded_vector_count() as u64, 3 * POINTS);
    assert!(spill.moved_bytes(Part::Codes) >= 3 * POINTS * DIM as u64 * 4 - ROOM_BYTES as u64);
    assert_eq!(hits(&shard, 1), want);
    shard.validate().unwrap();
}

#[test]
fn an_index_that_grows_while_the_memory_is_exhausted_is_abandoned_until_there_is_room() {
    let (mut saved, shard) = Saved::plain();
    drop(shard);
    let is_exhausted = Arc::new(AtomicBool::new(true));
    let measured = Arc::clone(&is_exhausted);
    let spill =
        Spill::new(Box::new(|| i64::MAX), 0).with_exhaustion(Box::new(move || measured.load(Ordering::Relaxed)));
    saved.settings.spill = Some(Arc::new(spill));
    let check = |shard: &Shard, is_abandoned: bool| {
        assert_eq!(shard.has_abandoned(&"color".parse().unwrap()), is_abandoned);
        assert_eq!(shard.count(Some(&color_is("color 19")), &Stop::new()).unwrap(), POINTS);
    };
    let colors: Vec<String> = (0..20).map(|number| format!("color {number}")).collect();
    let (select, payload) = (PointSelector::Filter(Default::default()), payload(serde_json::json!({"color": colors})));
    let shard = saved.open();
    apply(&shard, 2, Some(&PointOp::SetPayload { select, payload, key: None })).unwrap();
    check(&shard, true);
    assert!(shard.spellings(&["color".parse().unwrap()], &[("colr".to_owned(), 1)], None, &Stop::new()).is_err());
    drop(shard);
    let shard = saved.open();
    let retry = |pause_s: usize| {
        assert_eq!((1..10).find(|_| shard.follow_memory()), Some(pause_s));
        check(&shard, true);
        while shard.index_work(1_000) > 0 {}
    };
    retry(1);
    check(&shard, true);
    is_exhausted.store(false, Ordering::Relaxed);
    retry(2);
    check(&shard, false);
    assert_eq!(shard.fields()[&"color".parse().unwrap()].point_count, POINTS);
    shard.validate().unwrap();
}
