//! Compares the store with a map, through restarts and crashes; tests damage, dumps and shared flushes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Barrier;

use proptest::prelude::*;
use quiver_model::{NamedVectors, Payload, PointId, Vector};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::{PointHead, free_bytes};

fn settings() -> DbSettings {
    DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes: 0 }
}

pub(super) fn open(folder: &Path) -> PointDb {
    PointDb::open(folder, &settings()).unwrap()
}

fn id(number: u64) -> PointId {
    // Every third one a UUID, so that both kinds mix.
    if number.is_multiple_of(3) { PointId::Uuid(uuid::Uuid::from_u128(number.into())) } else { PointId::Num(number) }
}

fn payload(number: u64) -> Payload {
    Payload(json!({ "n": number, "text": "grün" }).as_object().unwrap().clone())
}

pub(super) fn vector(first: f32, dim: usize) -> Vector {
    // With fractions, so that no smaller number type is exact.
    Vector::Dense((0..dim).map(|i| first + i as f32 + 0.1).collect())
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ModelPoint {
    head: Option<(u64, u64)>,
    payload: Payload,
    pub(super) vectors: NamedVectors,
}

type Model = BTreeMap<PointId, ModelPoint>;

/// Everything a shard has, read through a view and point by point: both must be equal.
pub(super) fn contents(store: &ShardStore) -> Model {
    let view = store.view();
    let mut model = Model::new();
    for item in view.iter_heads(None) {
        let (id, head) = item.unwrap();
        model.entry(id).or_default().head = Some((head.version, head.vectors_version));
    }
    for item in view.iter_payloads(None) {
        let (id, payload) = item.unwrap();
        model.get_mut(&id).unwrap().payload = payload;
    }
    for item in view.iter_vectors(None) {
        let (id, name, vector) = item.unwrap();
        assert_eq!(model.get_mut(&id).unwrap().vectors.insert(name, vector), None);
    }
    let ids: Vec<PointId> = model.keys().rev().cloned().chain([id(999_999)]).collect();
    let (heads, payloads) = (store.heads(&ids).unwrap(), store.payloads(&ids).unwrap());
    for ((id, head), payload) in ids.iter().zip(&heads).zip(&payloads) {
        let want = model.get(id).cloned().unwrap_or_default();
        assert_eq!(head.map(|head| (head.version, head.vectors_version)), want.head);
        assert_eq!(store.head(id).unwrap(), *head);
        assert_eq!(payload.clone().unwrap_or_default(), want.payload);
        assert_eq!(store.payload(id).unwrap(), *payload);
        assert_eq!(store.vectors(id).unwrap(), want.vectors);
        for (name, vector) in &want.vectors {
            assert_eq!(store.vector(id, name).unwrap().as_ref(), Some(vector));
        }
    }
    model
}

#[derive(Clone, Debug)]
enum Change {
    Put { id: u64, name: String, dim: usize },
    PutPayload { id: u64 },
    DeleteVector { id: u64, name: String },
    DeletePoint { id: u64 },
}

fn any_change() -> impl Strategy<Value = Change> {
    let name = || prop_oneof![Just(String::new()), Just("a".to_owned()), Just("ab".to_owned()), Just("ü".to_owned())];
    // 300 numbers are enough for a blob file.
    let dim = prop_oneof![Just(3usize), Just(300)];
    prop_oneof![
        4 => (0..12u64, name(), dim).prop_map(|(id, name, dim)| Change::Put { id, name, dim }),
        1 => (0..12u64).prop_map(|id| Change::PutPayload { id }),
        1 => (0..12u64, name()).prop_map(|(id, name)| Change::DeleteVector { id, name }),
        1 => (0..12u64).prop_map(|id| Change::DeletePoint { id }),
    ]
}

#[derive(Clone, Debug)]
enum Step {
    Commit { shard: u64, changes: Vec<Change> },
    Flush,
    Reopen,
    Crash,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..4u64, prop::collection::vec(any_change(), 1..6))
            .prop_map(|(shard, changes)| Step::Commit { shard, changes }),
        2 => Just(Step::Flush),
        1 => Just(Step::Reopen),
        2 => Just(Step::Crash),
    ]
}

fn change_both(change: &Change, version: u64, batch: &mut ShardBatch, model: &mut Model) {
    match change {
        Change::Put { id: number, name, dim } => {
            let id = id(*number);
            let vector = vector(version as f32, *dim);
            batch.put_head(&id, &PointHead { version, vectors_version: version });
            if batch.payload(&id).unwrap().is_none() {
                batch.put_payload(&id, &Payload::default());
            }
            batch.put_vectors(&id, &NamedVectors::from([(name.clone(), vector.clone())]));
            let point = model.entry(id).or_default();
            point.head = Some((version, version));
            point.vectors.insert(name.clone(), vector);
        }
        Change::PutPayload { id: number } => {
            let id = id(*number);
            let Some(head) = batch.head(&id).unwrap() else {
                assert!(!model.contains_key(&id));
                return;
            };
            batch.put_head(&id, &PointHead { version, ..head });
            batch.put_payload(&id, &payload(version));
            let point = model.get_mut(&id).unwrap();
            point.head = Some((version, head.vectors_version));
            point.payload = payload(version);
        }
        Change::DeleteVector { id: number, name } => {
            let id = id(*number);
            batch.delete_vector(&id, name);
            if let Some(point) = model.get_mut(&id) {
                point.vectors.remove(name);
            }
        }
        Change::DeletePoint { id: number } => {
            batch.delete_point(&id(*number)).unwrap();
            model.remove(&id(*number));
        }
    }
    // Reads through the batch include its changes.
    for (id, point) in model.iter() {
        assert_eq!(batch.vectors(id).unwrap(), point.vectors);
        assert_eq!(batch.payload(id).unwrap().as_ref(), Some(&point.payload));
        assert_eq!(batch.head(id).unwrap().map(|head| (head.version, head.vectors_version)), point.head);
        assert_eq!(batch.vector(id, "a").unwrap().as_ref(), point.vectors.get("a"));
    }
}

/// A copy of the files, roughly as a killed process leaves them. File deletions are disabled meanwhile and the manifest
/// is copied first, so that a concurrent compaction does not remove files that it lists.
pub(super) fn crashed_copy(folder: &Path, db: &PointDb) -> TempDir {
    db.store.rocks.db.disable_file_deletions().unwrap();
    let copy = copy_of(folder);
    db.store.rocks.db.enable_file_deletions().unwrap();
    copy
}

fn copy_of(folder: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    std::fs::create_dir(copy.path().join("db")).unwrap();
    std::fs::copy(folder.join("format_version"), copy.path().join("format_version")).unwrap();
    // Listed again after the manifest is copied: by then all files that it lists exist.
    for of_manifest in [true, false] {
        for entry in std::fs::read_dir(folder.join("db")).unwrap() {
            let name = entry.unwrap().file_name();
            if name.to_str().unwrap().starts_with("MANIFEST") == of_manifest {
                match std::fs::copy(folder.join("db").join(&name), copy.path().join("db").join(&name)) {
                    // It was obsolete, and its deletion had begun. A file that is needed is missed when the copy is opened.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                    copied => assert!(copied.is_ok(), "{copied:?}"),
                }
            }
        }
    }
    copy
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn agrees_with_a_map_through_flushes_restarts_and_crashes(steps in prop::collection::vec(any_step(), 1..30)) {
        let mut folder = tempfile::tempdir().unwrap();
        let mut db = open(folder.path());
        // The content of each shard after each commit, by position.
        let mut history: BTreeMap<u64, Vec<Model>> = (1..4).map(|shard| (shard, vec![Model::new()])).collect();
        let mut flushed: BTreeMap<u64, usize> = (1..4).map(|shard| (shard, 0)).collect();
        for step in steps {
            match step {
                Step::Commit { shard, changes } => {
                    let store = db.shard(ShardId(shard));
                    let states = history.get_mut(&shard).unwrap();
                    let version = states.len() as u64;
                    let mut model = states.last().unwrap().clone();
                    let mut batch = store.batch();
                    for change in &changes {
                        change_both(change, version, &mut batch, &mut model);
                    }
                    batch.set_position(&version.to_be_bytes());
                    batch.put_entry(b"count", &(model.len() as u64).to_be_bytes());
                    store.commit(batch).unwrap();
                    states.push(model);
                }
                Step::Flush => {
                    db.flush().unwrap();
                    flushed = history.iter().map(|(shard, states)| (*shard, states.len() - 1)).collect();
                }
                Step::Reopen => {
                    db.flush().unwrap();
                    drop(db);
                    db = open(folder.path());
                    flushed = history.iter().map(|(shard, states)| (*shard, states.len() - 1)).collect();
                }
                Step::Crash => {
                    let left = crashed_copy(folder.path(), &db);
                    drop(db);
                    db = open(left.path());
                    folder = left;
                    for (shard, states) in &mut history {
                        let position = db.shard(ShardId(*shard)).position().unwrap();
                        let at = position.map_or(0, |at| u64::from_be_bytes(at.try_into().unwrap()) as usize);
                        // All shards are as of the same flush: the last one that was requested, or a later one.
                        prop_assert!(at >= flushed[shard] && at < states.len());
                        states.truncate(at + 1);
                    }
                }
            }
            for (shard, states) in &history {
                let store = db.shard(ShardId(*shard));
                let model = states.last().unwrap();
                prop_assert_eq!(&contents(&store), model);
                let count = store.entry(b"count").unwrap().map(|count| u64::from_be_bytes(count.try_into().unwrap()));
                prop_assert_eq!(count.unwrap_or(0), model.len() as u64);
            }
        }
    }
}

fn put(store: &ShardStore, number: u64) {
    let mut batch = store.batch();
    batch.put_head(&id(number), &PointHead { version: number, vectors_version: number });
    batch.put_payload(&id(number), &payload(number));
    batch.put_vector(&id(number), "", &vector(number as f32, 300));
    batch.set_position(&number.to_be_bytes());
    store.commit(batch).unwrap();
}

#[test]
fn scans_are_in_id_order_and_a_view_does_not_change() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let store = db.shard(ShardId(1));
    for number in 0..100 {
        put(&store, number);
        put(&db.shard(ShardId(2)), number);
    }
    let mut ids: Vec<PointId> = (0..100).map(id).collect();
    ids.sort();
    let view = store.view();
    for number in 0..100 {
        let mut batch = store.batch();
        batch.delete_point(&id(number)).unwrap();
        store.commit(batch).unwrap();
    }
    put(&store, 500);
    for from in [None, Some(id(0)), Some(id(50)), Some(id(99)), Some(PointId::Uuid(uuid::Uuid::max()))] {
        let want: Vec<PointId> = ids.iter().filter(|id| Some(*id) >= from.as_ref()).cloned().collect();
        let heads: Vec<PointId> = view.iter_heads(from.clone()).map(|item| item.unwrap().0).collect();
        let payloads: Vec<PointId> = view.iter_payloads(from.clone()).map(|item| item.unwrap().0).collect();
        let vectors: Vec<PointId> = view.iter_vectors(from).map(|item| item.unwrap().0).collect();
        assert_eq!(heads, want);
        assert_eq!(payloads, want);
        assert_eq!(vectors, want);
    }
    assert_eq!(view.position().unwrap().unwrap(), 99u64.to_be_bytes());
    assert_eq!(store.position().unwrap().unwrap(), 500u64.to_be_bytes());
    assert_eq!(store.view().iter_heads(None).count(), 1);
}

#[test]
fn deleting_a_shard_removes_all_of_its_data_and_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    for shard in [0, 1, 2, u64::MAX] {
        let store = db.shard(ShardId(shard));
        put(&store, shard % 10);
        let mut batch = store.batch();
        batch.put_entry(b"\xff\xff", b"kept");
        batch.put_entry(b"", b"kept too");
        store.commit(batch).unwrap();
    }
    db.put_node_entry("seen", b"1").unwrap();
    db.shard(ShardId(1)).delete_all().unwrap();
    db.shard(ShardId(u64::MAX)).delete_all().unwrap();
    db.flush().unwrap();
    drop(db);
    let db = open(folder.path());
    assert_eq!(db.shards().unwrap(), [ShardId(0), ShardId(2)]);
    for shard in [1, u64::MAX] {
        let store = db.shard(ShardId(shard));
        assert_eq!(contents(&store), Model::new());
        assert_eq!(store.entries().unwrap(), BTreeMap::new());
        assert_eq!(store.view().iter_vectors(None).count(), 0);
    }
    let entries = db.shard(ShardId(2)).entries().unwrap();
    let want = [(b"\xff\xff".to_vec(), b"kept".to_vec()), (Vec::new(), b"kept too".to_vec())];
    assert_eq!(entries, BTreeMap::from(want));
    assert_eq!(db.node_entry("seen").unwrap().unwrap(), b"1");
    assert_eq!(contents(&db.shard(ShardId(2))).len(), 1);
}

#[test]
fn the_last_reader_of_a_replaced_copy_removes_nothing_of_a_later_replica() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let reader = db.shard(ShardId(1));
    put(&reader, 1);
    let second = reader.other_copy().unwrap();
    put(&second, 2);
    reader.switch_to(&second).unwrap();
    // The shard leaves this node, and comes back.
    second.delete_all().unwrap();
    drop(second);
    let later = db.shard(ShardId(1));
    put(&later, 3);
    drop((reader, later));
    assert!(contents(&db.shard(ShardId(1))).keys().eq([&id(3)]));
}

#[test]
fn a_copy_that_is_being_loaded_is_not_used_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let store = db.shard(ShardId(1));
    put(&store, 1);
    // The disk was full when the shard was to switch: the entry could neither be flushed nor taken back.
    store.put_second_copy_entry(true).unwrap();
    // The next attempt ends with the process.
    put(&store.other_copy().unwrap(), 2);
    db.flush().unwrap();
    let left = crashed_copy(folder.path(), &db);
    assert!(contents(&open(left.path()).shard(ShardId(1))).keys().eq([&id(1)]));
}

/// 1,600 points in shard 1, and some in shard 2. They are filled at the same time, so their vectors are in the same blob files.
fn fill_two_shards(db: &PointDb) {
    for number in 0..16 {
        for (shard, count) in [(1, 100), (2, 5)] {
            let store = db.shard(ShardId(shard));
            let mut batch = store.batch();
            for id in (number * 100..).take(count).map(id) {
                batch.put_vector(&id, "in a blob file", &vector(0.0, 300));
                batch.put_vector(&id, "in a table", &vector(0.0, 250));
            }
            store.commit(batch).unwrap();
        }
        db.flush().unwrap();
    }
}

/// Bytes of tables and blob files, once RocksDB has nothing more to compact.
fn taken(folder: &Path, db: &PointDb) -> u64 {
    db.store.rocks.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
    let paths = [".sst", ".blob"].into_iter().flat_map(|suffix| files(folder, suffix));
    paths.map(|path| path.metadata().map_or(0, |about| about.len())).sum()
}

#[test]
fn the_room_of_a_deleted_shard_is_free_though_nothing_more_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    fill_two_shards(&db);
    let before = taken(folder.path(), &db);
    db.shard(ShardId(1)).delete_all().unwrap();
    let after = taken(folder.path(), &db);
    assert!(after < before / 4, "{after} bytes of {before}");
}

#[test]
fn the_room_of_deleted_points_is_free_after_a_flush() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    fill_two_shards(&db);
    let before = taken(folder.path(), &db);
    let store = db.shard(ShardId(1));
    let mut batch = store.batch();
    for id in (0..1_600_u64).filter(|number| !number.is_multiple_of(10)).map(id) {
        batch.delete_point(&id).unwrap();
    }
    store.commit(batch).unwrap();
    db.flush().unwrap();
    let after = taken(folder.path(), &db);
    assert!(after < before / 4, "{after} bytes of {before}");
}

#[test]
fn a_batch_reads_its_own_entries_and_deletions() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).shard(ShardId(1));
    let mut batch = store.batch();
    batch.put_entry(b"a", b"1");
    batch.put_vector(&id(1), "v", &vector(1.0, 2));
    assert_eq!(batch.entry(b"a").unwrap().unwrap(), b"1");
    assert_eq!(store.entry(b"a").unwrap(), None);
    store.commit(batch).unwrap();
    assert_eq!(store.entry(b"a").unwrap().unwrap(), b"1");
    let mut batch = store.batch();
    batch.delete_vector(&id(1), "v");
    assert_eq!(batch.vector(&id(1), "v").unwrap(), None);
    assert_eq!(store.vector(&id(1), "v").unwrap(), Some(vector(1.0, 2)));
    store.commit(batch).unwrap();
    assert_eq!(store.vector(&id(1), "v").unwrap(), None);
}

#[test]
fn concurrent_flushes_are_shared_and_each_covers_its_caller() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let barrier = Barrier::new(8);
    std::thread::scope(|scope| {
        for thread in 0..8u64 {
            let (db, barrier) = (&db, &barrier);
            scope.spawn(move || {
                for round in 0..5 {
                    barrier.wait();
                    put(&db.shard(ShardId(thread)), round);
                    db.flush().unwrap();
                    let memtable = db.store.rocks.db.property_int_value_cf(
                        db.store.rocks.family(IDS),
                        rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE,
                    );
                    // Other threads may have written since, but the own write was flushed.
                    assert!(memtable.unwrap().unwrap() < 8);
                }
            });
        }
    });
    let started = db.store.flushes.lock().started;
    assert!((5..40).contains(&started), "{started} flushes for 40 callers");
    let left = crashed_copy(folder.path(), &db);
    drop(db);
    let db = open(left.path());
    for shard in 0..8 {
        assert_eq!(db.shard(ShardId(shard)).position().unwrap().unwrap(), 4u64.to_be_bytes());
    }
}

#[test]
fn the_process_survives_if_no_new_log_file_can_be_created() {
    let (folder, mut options) = (tempfile::tempdir().unwrap(), crate::rocks::common_options());
    options.create_if_missing(true);
    options.set_db_log_dir(folder.path().join("logs"));
    let db = rocksdb::DB::open(&options, folder.path().join("db")).unwrap();
    std::fs::remove_dir_all(folder.path().join("logs")).unwrap();
    for number in 0..150_u8 {
        db.put([0], [number]).unwrap();
        db.flush().unwrap();
    }
    assert_eq!(db.get([0]).unwrap().unwrap(), [149]);
}

#[test]
fn after_an_io_error_nothing_is_written_until_the_database_is_reopened() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let set = |db: &PointDb, position: &[u8]| {
        let store = db.shard(ShardId(1));
        let mut batch = store.batch();
        batch.set_position(position);
        store.commit(batch)
    };
    set(&db, b"one").unwrap();
    db.flush().unwrap();
    set(&db, b"two").unwrap();
    // No table can be created while the folder is renamed.
    let (here, elsewhere) = (folder.path().join("db"), folder.path().join("elsewhere"));
    std::fs::rename(&here, &elsewhere).unwrap();
    assert!(matches!(db.flush(), Err(StorageError::Failed { .. })));
    std::fs::rename(&elsewhere, &here).unwrap();
    assert!(matches!(set(&db, b"three"), Err(StorageError::Failed { .. })));
    assert!(db.faults().halt().is_some());
    drop(db);
    let db = open(folder.path());
    assert_eq!(db.shard(ShardId(1)).position().unwrap().unwrap(), b"one");
    set(&db, b"two").and_then(|()| db.flush()).unwrap();
    assert!(db.faults().halt().is_none());
}

fn files(folder: &Path, suffix: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(folder.join("db"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.to_str().unwrap().ends_with(suffix))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no {suffix}");
    files
}

/// Flips one bit of each file with this suffix and reads everything: the result is an error or the original data.
fn check_damage(suffix: &str) {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    for number in 0..200 {
        put(&db.shard(ShardId(1)), number);
    }
    db.flush().unwrap();
    let want = contents(&db.shard(ShardId(1)));
    drop(db);
    for path in files(folder.path(), suffix) {
        let whole = std::fs::read(&path).unwrap();
        let mut damaged_count = 0;
        for at in (30..whole.len()).step_by(whole.len() / 7) {
            let copy = copy_of(folder.path());
            let mut bytes = whole.clone();
            bytes[at] ^= 0x04;
            std::fs::write(copy.path().join("db").join(path.file_name().unwrap()), &bytes).unwrap();
            match read_all(copy.path()) {
                Err(StorageError::Damaged { .. }) => damaged_count += 1,
                Err(other) => panic!("{other}"),
                Ok(got) => {
                    assert!(got == want, "{path:?} with byte {at} of {} flipped: {} points", whole.len(), got.len())
                }
            }
        }
        assert!(damaged_count > 0, "{path:?}");
    }
}

fn read_all(folder: &Path) -> Result<Model, StorageError> {
    let db = PointDb::open(folder, &settings())?;
    let store = db.shard(ShardId(1));
    store.position()?;
    let view = store.view();
    let mut model = Model::new();
    for item in view.iter_heads(None) {
        let (id, head) = item?;
        model.entry(id).or_default().head = Some((head.version, head.vectors_version));
    }
    for item in view.iter_payloads(None) {
        let (id, payload) = item?;
        model.entry(id).or_default().payload = payload;
    }
    for item in view.iter_vectors(None) {
        let (id, name, vector) = item?;
        model.entry(id).or_default().vectors.insert(name, vector);
    }
    Ok(model)
}

#[test]
fn damage_of_tables_is_detected() {
    check_damage(".sst");
}

#[test]
fn damage_of_blobs_is_detected() {
    check_damage(".blob");
}

#[test]
fn all_points_but_the_damaged_ones_are_salvaged() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    (0..2_000).for_each(|number| put(&db.shard(ShardId(1)), number));
    db.flush().unwrap();
    let want = contents(&db.shard(ShardId(1)));
    drop(db);
    let mut paths = files(folder.path(), ".sst");
    paths.sort_by_key(|path| std::fs::metadata(path).unwrap().len());
    // The smallest one has the position, without which nothing can be done.
    paths.remove(0);
    paths.extend(files(folder.path(), ".blob"));
    assert_eq!(paths.len(), 4, "heads, payloads, vectors and long vectors: {paths:?}");
    for path in paths {
        let copy = copy_of(folder.path());
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[100] ^= 0x04;
        std::fs::write(copy.path().join("db").join(path.file_name().unwrap()), bytes).unwrap();
        let db = open(copy.path());
        db.stop_compactions().unwrap();
        let store = db.shard(ShardId(1));
        let other = store.other_copy().unwrap();
        let damaged = store.salvage_to(&other).unwrap();
        assert!((1..1_500).contains(&damaged.len()), "{path:?}: {} points", damaged.len());
        let mut rest = want.clone();
        rest.retain(|id, _| !damaged.contains(id));
        assert_eq!(rest.len() + damaged.len(), want.len(), "{path:?}: not only points");
        assert!(contents(&other) == rest, "{path:?}");
        store.switch_to(&other).unwrap();
        drop((store, other, db));
        let store = open(copy.path()).shard(ShardId(1));
        assert_eq!(store.position().unwrap().unwrap(), 1_999_u64.to_be_bytes());
        assert!(contents(&store) == rest, "{path:?}");
    }
}

#[test]
fn a_database_is_renewed_once_its_damaged_tables_are_not_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let marker = folder.path().join(DAMAGED_FILE);
    let db = open(folder.path());
    (0..5).for_each(|number| put(&db.shard(ShardId(1)), number));
    db.put_node_entry("node", b"entry").unwrap();
    // The next tables begin after this shard, and a scan of it looks into them all the same.
    db.flush().unwrap();
    for number in 0..500 {
        put(&db.shard(ShardId(2)), number);
        let mut batch = db.shard(ShardId(2)).batch();
        // The longest table is that of payloads.
        let digits: String = (0..400).map(|at| ((number * 7_919 + at * 104_729) % 99_991).to_string()).collect();
        batch.put_payload(&id(number), &Payload(json!({ "digits": digits }).as_object().unwrap().clone()));
        db.shard(ShardId(2)).commit(batch).unwrap();
    }
    db.flush().unwrap();
    let other_shard = contents(&db.shard(ShardId(1)));
    let size = |path: &PathBuf| std::fs::metadata(path).unwrap().len();
    // Otherwise another file may take its place.
    db.stop_compactions().unwrap();
    // A compaction that has already begun can replace files until the database is closed.
    drop(db);
    let damaged = files(folder.path(), ".sst").into_iter().max_by_key(size).unwrap();
    let mut bytes = std::fs::read(&damaged).unwrap();
    bytes[100] ^= 0x04;
    std::fs::write(&damaged, bytes).unwrap();
    let refused = PointDb::renew(folder.path(), &settings());
    assert!(refused.is_err_and(|error| error.is_damage()));
    assert!(marker.exists() && damaged.exists());

    let db = open(folder.path());
    let (store, other) = (db.shard(ShardId(2)), db.shard(ShardId(2)).other_copy().unwrap());
    assert!(!store.salvage_to(&other).unwrap().is_empty());
    store.switch_to(&other).unwrap();
    let want = [other_shard, contents(&other)];
    drop((store, other, db));
    let check = || {
        let db = open(folder.path());
        assert!([1, 2].map(|shard| contents(&db.shard(ShardId(shard)))) == want);
        assert_eq!(db.node_entry("node").unwrap().unwrap(), b"entry");
        assert!(db.faults().damage().is_none() && !marker.exists());
    };
    PointDb::renew(folder.path(), &settings()).unwrap();
    check();
    // As after a crash before the copy took its place.
    for renews in [false, true] {
        std::fs::rename(folder.path().join("db"), folder.path().join("renewed")).unwrap();
        File::create(&marker).unwrap();
        if renews {
            PointDb::renew(folder.path(), &settings()).unwrap();
        }
        check();
    }
}

#[test]
fn damage_that_a_compaction_meets_ends_writes_until_the_next_start_only() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    (0..200).for_each(|number| put(&db.shard(ShardId(1)), number));
    db.flush().unwrap();
    drop(db);
    let size = |path: &PathBuf| std::fs::metadata(path).unwrap().len();
    let table = files(folder.path(), ".sst").into_iter().max_by_key(size).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[100] ^= 0x04;
    std::fs::write(&table, bytes).unwrap();

    // Each is a new table, and RocksDB compacts them with the damaged one.
    let write = |db: &PointDb, position: u64| {
        let store = db.shard(ShardId(1));
        let mut batch = store.batch();
        batch.put_head(&id(position), &PointHead { version: position, vectors_version: position });
        batch.put_payload(&id(position), &payload(position));
        batch.put_vector(&id(position), "", &vector(position as f32, 300));
        store.commit(batch).and_then(|()| db.flush())
    };
    let db = open(folder.path());
    assert!((200..1_000).any(|position| write(&db, position).is_err()));
    assert!(db.faults().halt().is_some_and(StorageError::is_damage));
    // Whether it can do so at once does not matter here.
    let _ = db.stop_compactions();
    drop(db);
    let db = open(folder.path());
    (1_000..1_020).for_each(|position| write(&db, position).unwrap());
    assert!(db.faults().damage().is_some(), "it is still to be repaired");
}

#[test]
fn damage_on_the_disk_is_found_beside_the_open_database() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let store = db.shard(ShardId(1));
    (0..200).for_each(|number| put(&store, number));
    db.flush().unwrap();
    put(&store, 200);
    let disk = db.on_disk().unwrap();
    assert_eq!(contents(&disk.shard(ShardId(1))).len(), 200, "the last one was not flushed");
    drop(disk);
    assert!(!folder.path().join("links").exists());
    let blobs = files(folder.path(), ".blob").pop().unwrap();
    let mut bytes = std::fs::read(&blobs).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x04;
    std::fs::write(&blobs, bytes).unwrap();
    let disk = db.on_disk().unwrap().shard(ShardId(1));
    let view = disk.view();
    let errors: Vec<StorageError> = (0..200).filter_map(|number| view.point(&id(number)).err()).collect();
    assert!(matches!(errors[..], [StorageError::Damaged { .. }]), "{errors:?}");
    assert!(db.faults().damage().is_some());
}

#[cfg(target_os = "linux")]
#[test]
fn a_large_payload_is_read_from_the_disk_once_for_all_ids_around_it() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let store = db.shard(ShardId(1));
    let fill: String = std::iter::repeat_with(fastrand::alphanumeric).take(900_000).collect();
    let mut batch = store.batch();
    batch.put_payload(&PointId::Num(0), &payload(0));
    batch.put_payload(&PointId::Num(100), &Payload(json!({ "fill": fill }).as_object().unwrap().clone()));
    batch.set_position(&[1]);
    store.commit(batch).unwrap();
    db.flush().unwrap();
    let read_bytes = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<u64>().ok())
    };
    let disk = db.on_disk().unwrap().shard(ShardId(1));
    let Some(before) = read_bytes() else {
        return eprintln!("SKIPPED: this kernel does not count the bytes that a thread reads");
    };
    (1..100).for_each(|number| assert_eq!(disk.payload(&PointId::Num(number)).unwrap(), None));
    let read = read_bytes().unwrap() - before;
    assert!((500_000..2_000_000).contains(&read), "{read}");
}

#[test]
fn values_of_a_newer_format_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    put(&db.shard(ShardId(1)), 1);
    let rocks = &db.store.rocks;
    let key = keys::point(ShardId(1), &id(1));
    rocks.db.put_cf(rocks.family(IDS), key, [9, 9]).unwrap();
    let outcome = db.shard(ShardId(1)).head(&id(1));
    assert!(matches!(outcome, Err(StorageError::FormatVersion { found: 9, supported: 1, .. })));
    let outcome: Result<Vec<_>, _> = db.shard(ShardId(1)).view().iter_heads(None).collect();
    assert!(outcome.is_err());
}

/// A shard with points, payloads, vectors and entries, and its position.
pub(super) fn filled(store: &ShardStore, points: u64) {
    let mut batch = store.batch();
    for number in 0..points {
        let id = id(number);
        batch.put_head(&id, &PointHead { version: number, vectors_version: number / 2 });
        batch.put_payload(&id, &payload(number));
        batch.put_vector(&id, "a", &vector(number as f32, 300));
    }
    batch.put_entry(b"settings", b"some bytes");
    batch.set_position(b"here");
    store.commit(batch).unwrap();
}

#[test]
fn a_dump_can_be_loaded_into_another_shard() {
    let (folder, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let db = open(folder.path());
    let (from, to, beside) = (db.shard(ShardId(3)), db.shard(ShardId(9)), db.shard(ShardId(4)));
    filled(&from, 2_000);
    filled(&beside, 7);
    assert_eq!(from.view().dump(files.path()).unwrap().as_deref(), Some(&b"here"[..]));
    // Later changes are not part of the dump.
    let dumped = contents(&from);
    filled(&from, 2_001);
    to.load(files.path(), Some(b"here")).unwrap();
    assert_eq!(contents(&to), dumped);
    assert_eq!(to.entries().unwrap(), from.entries().unwrap());
    assert_eq!(to.position().unwrap().as_deref(), Some(&b"here"[..]));
    // Replaces the data of this shard and of no other.
    from.replace(files.path(), b"here").unwrap();
    assert_eq!(contents(&from), dumped);
    assert_eq!(contents(&beside).len(), 7);
    assert!(db.shard(ShardId(5)).view().dump(files.path()).unwrap().is_none());
}

#[test]
fn a_dump_may_leave_the_reserve_alone() {
    let (folder, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    // Half of the reserve is free, the whole is not.
    let reserve_bytes = free_bytes(files.path()).unwrap() / 2 * 3;
    let db = PointDb::open(folder.path(), &DbSettings { reserve_bytes, ..settings() }).unwrap();
    let store = db.shard(ShardId(1));
    filled(&store, 5);
    let refused = store.view().dump_beside_reserve(files.path(), false, || Ok(()));
    assert!(matches!(refused, Err(StorageError::OutOfDisk { .. })), "{refused:?}");
    store.view().dump_beside_reserve(files.path(), true, || Ok(())).unwrap();
    drop((store, db));
    let db = PointDb::open(folder.path(), &DbSettings { reserve_bytes: u64::MAX, ..settings() }).unwrap();
    let store = db.shard(ShardId(1));
    filled(&store, 5);
    let refused = store.view().dump_beside_reserve(files.path(), true, || Ok(()));
    assert!(matches!(refused, Err(StorageError::OutOfDisk { .. })), "{refused:?}");
    store.view().dump(files.path()).unwrap();
}

#[test]
fn a_damaged_dump_replaces_nothing() {
    let (folder, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let db = open(folder.path());
    let (from, to) = (db.shard(ShardId(3)), db.shard(ShardId(9)));
    filled(&from, 5);
    filled(&to, 2);
    from.view().dump(files.path()).unwrap();
    let is_refused = |bytes: &[u8]| {
        std::fs::write(files.path().join("state"), bytes).unwrap();
        let refused = matches!(to.replace(files.path(), b"here"), Err(StorageError::Damaged { .. }));
        refused && contents(&to).len() == 2
    };
    let sound = std::fs::read(files.path().join("state")).unwrap();
    for at in (0..sound.len()).step_by(61).chain(0..20).chain(sound.len() - 9..sound.len()) {
        let mut flipped = sound.clone();
        flipped[at] ^= 1;
        assert!(is_refused(&flipped), "bit flipped at {at}");
        assert!(is_refused(&sound[..at]), "cut off at {at}");
    }
    assert!(is_refused(&[&sound[..], b"x"].concat()));
    std::fs::write(files.path().join("state"), &sound).unwrap();
    assert!(matches!(to.replace(files.path(), b"there"), Err(StorageError::Damaged { .. })));
    to.replace(files.path(), b"here").unwrap();
    assert_eq!(contents(&to), contents(&from));
}

#[test]
fn ascending_ids_get_their_own_payloads_whether_or_not_they_are_neighbors() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    for (shard, numbers) in [(1, 0..300), (2, 300..320)] {
        let store = db.shard(ShardId(shard));
        let mut batch = store.batch();
        numbers.for_each(|number| batch.put_payload(&PointId::Num(number), &payload(number)));
        store.commit(batch).unwrap();
    }
    let store = db.shard(ShardId(1));
    let mut batch = store.batch();
    (100..200).for_each(|number| batch.delete_point(&PointId::Num(number)).unwrap());
    store.commit(batch).unwrap();
    let skipping = (0..20).chain(21..40).collect();
    let around_deleted = (80..100).chain(200..220).collect();
    for numbers in [Vec::from_iter(5..50), skipping, around_deleted, (90..110).collect(), (290..320).collect()] {
        let ids: Vec<PointId> = numbers.iter().copied().map(PointId::Num).collect();
        let found = store.payloads_as_json(&ids).unwrap().into_iter().map(|json| Some(json?.as_bytes().to_vec()));
        let stored = |number: &u64| matches!(number, 0..100 | 200..300).then(|| payload(*number).to_json());
        assert!(found.eq(numbers.iter().map(stored)), "{numbers:?}");
    }
}

#[test]
fn a_start_removes_unfinished_blob_files_but_not_a_used_one_with_a_corrupted_footer() {
    let directory = tempfile::tempdir().unwrap();
    let db = open(directory.path());
    filled(&db.shard(ShardId(1)), 100);
    db.flush().unwrap();
    let crashed = crashed_copy(directory.path(), &db);
    let files = crashed.path().join("db");
    let used = blob_files::list(&files);
    let bytes = std::fs::read(used.first().unwrap()).unwrap();
    for (number, len) in [(900, 0), (901, 40), (902, bytes.len() / 2)] {
        std::fs::write(files.join(format!("{number:06}.blob")), &bytes[..len]).unwrap();
    }
    let reopened = open(crashed.path());
    assert_eq!(blob_files::list(&files), used);
    assert!(contents(&reopened.shard(ShardId(1))) == contents(&db.shard(ShardId(1))));

    let file = std::fs::File::options().write(true).open(used.first().unwrap()).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 4], bytes.len() as u64 - blob_files::FOOTER_BYTES).unwrap();
    blob_files::remove_unfinished(&reopened.store.rocks, &[VECTORS], used.clone()).unwrap();
    assert_eq!(blob_files::list(&files), used);
}
