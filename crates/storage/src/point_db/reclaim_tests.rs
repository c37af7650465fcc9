//! Tests of what is left in the files after deletions.

use std::ops::Range;
use std::path::{Path, PathBuf};

use quiver_model::{Payload, PointId, Vector};
use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::{DbSettings, LogDb, LogRecord, PointHead, ShardBatch};

const SETTINGS: DbSettings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes: 0 };
const COUNT: u64 = 2_000;
/// The first is stored in blob files, the second in tables.
const VECTOR_DIMS: [(&str, usize); 2] = [("large", 512), ("small", 64)];

struct Fixture {
    db: PointDb,
    folder: TempDir,
}

/// Its numbers tell the shard, the point and the version apart.
fn vector(shard: u64, id: u64, version: u64, dim: usize) -> Vector {
    let own = [id as f32 + 0.1, version as f32 + 0.1];
    Vector::Dense(own.into_iter().chain(std::iter::repeat(shard as f32 + 0.123)).take(dim).collect())
}

fn files(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder.join("db")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn contains(folder: &Path, marker: &[u8]) -> bool {
    let has_marker = |bytes: Vec<u8>| memchr::memmem::find(&bytes, marker).is_some();
    files(folder).iter().any(|path| std::fs::read(path).is_ok_and(has_marker))
}

impl Fixture {
    fn new() -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        Fixture { db: PointDb::open(folder.path(), &SETTINGS).unwrap(), folder }
    }

    /// With [`COUNT`] points in shard 1, at rest.
    fn filled() -> Fixture {
        let fixture = Fixture::new();
        for first in (0..COUNT).step_by(500) {
            fixture.put(1, first..first + 500, 0);
            fixture.db.flush().unwrap();
        }
        fixture.settle();
        fixture
    }

    fn change(&self, shard: u64, ids: impl Iterator<Item = u64>, change: impl Fn(&mut ShardBatch, &PointId, u64)) {
        let store = self.db.shard(ShardId(shard));
        let mut batch = store.batch();
        ids.for_each(|id| change(&mut batch, &PointId::Num(id), id));
        store.commit(batch).unwrap();
    }

    fn put(&self, shard: u64, ids: impl Iterator<Item = u64>, version: u64) {
        self.change(shard, ids, |batch, id, number| {
            // Random, so that compression leaves its size.
            let mut random = fastrand::Rng::with_seed(number);
            let text: String = (0..1_000).map(|_| random.alphanumeric()).collect();
            batch.put_head(id, &PointHead { version, vectors_version: version });
            batch.put_payload(id, &Payload(json!({"text": text}).as_object().unwrap().clone()));
            for (name, dim) in VECTOR_DIMS {
                batch.put_vector(id, name, &vector(shard, number, version, dim));
            }
        });
    }

    fn delete(&self, ids: impl Iterator<Item = u64>) {
        self.change(1, ids, |batch, id, _| batch.delete_point(id).unwrap());
    }

    fn reopened(self) -> Fixture {
        let Fixture { db, folder } = self;
        drop(db);
        Fixture { db: PointDb::open(folder.path(), &SETTINGS).unwrap(), folder }
    }

    /// Does what a node at rest does. Returns the bytes of tables and blob files.
    fn settle(&self) -> u64 {
        for _ in 0..2 {
            self.db.erase_removed(&Stop::new()).unwrap();
            self.db.reclaim(true, &Stop::new()).unwrap();
            self.db.store.rocks.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).unwrap();
        }
        self.data_files().iter().map(|path| path.metadata().map_or(0, |about| about.len())).sum()
    }

    fn data_files(&self) -> BTreeSet<PathBuf> {
        let is_data = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "sst" || kind == "blob");
        files(self.folder.path()).into_iter().filter(is_data).collect()
    }

    fn check_vectors(&self, ids: impl Iterator<Item = u64>, version: u64) {
        let store = self.db.shard(ShardId(1));
        let stored: Vec<_> = store.view().iter_vectors(None).map(Result::unwrap).collect();
        let of = |id| VECTOR_DIMS.map(|(name, dim)| (PointId::Num(id), name.to_owned(), vector(1, id, version, dim)));
        assert!(stored == ids.flat_map(of).collect::<Vec<_>>());
    }

    fn has_vectors_of(&self, shard: u64) -> bool {
        contains(self.folder.path(), &(shard as f32 + 0.123).to_le_bytes().repeat(8))
    }
}

#[test]
fn deleted_points_free_their_space_also_after_a_restart() {
    for (kept_one_in, restarts) in [(10, false), (2, true), (COUNT, false)] {
        let mut fixture = Fixture::filled();
        let full = fixture.settle();
        fixture.delete((0..COUNT).filter(|id| id % kept_one_in != 0));
        if restarts {
            fixture = fixture.reopened();
        }
        let left = fixture.settle();
        assert!(left < full / kept_one_in * 5 / 4 + 20_000, "{left} of {full} bytes for one in {kept_one_in}");
        fixture.reopened().check_vectors((0..COUNT).step_by(kept_one_in as usize), 0);
    }
}

#[test]
fn very_large_payloads_stay_out_of_the_tables_and_are_deleted_with_their_points() {
    let (fixture, mut random) = (Fixture::new(), fastrand::Rng::with_seed(1));
    let texts: Vec<String> = (0..3).map(|_| (0..5 << 20).map(|_| random.alphanumeric()).collect()).collect();
    let payload = |number: u64| Payload(json!({"text": texts[number as usize]}).as_object().unwrap().clone());
    fixture.change(1, 0..3, |batch, id, number| {
        batch.put_head(id, &PointHead { version: 1, vectors_version: 1 });
        batch.put_payload(id, &payload(number));
    });
    fixture.db.flush().unwrap();
    assert!(fixture.db.store.rocks.tables(PAYLOADS).unwrap().bytes() < 100_000);
    fixture.delete([1].into_iter());
    assert_eq!(fixture.settle() >> 20, 10);
    let fixture = fixture.reopened();
    let store = fixture.db.shard(ShardId(1));
    let stored: Vec<_> = store.view().iter_payloads(None).map(Result::unwrap).collect();
    assert!(stored == [0, 2].map(|number| (PointId::Num(number), payload(number))));
}

#[test]
fn a_missing_file_of_a_payload_is_corruption() {
    let fixture = Fixture::new();
    let payload = Payload(json!({"text": "x".repeat(5 << 20)}).as_object().unwrap().clone());
    fixture.change(1, 0..1, |batch, id, _| batch.put_payload(id, &payload));
    fixture.db.flush().unwrap();
    let fixture = fixture.reopened();
    blob_files::list(&fixture.folder.path().join("db")).iter().for_each(|path| std::fs::remove_file(path).unwrap());
    assert!(fixture.db.shard(ShardId(1)).payload_text(&PointId::Num(0)).unwrap_err().is_damage());
}

#[test]
fn very_large_log_entries_stay_out_of_the_tables_and_are_freed_when_they_are_purged() {
    let folder = tempfile::tempdir().unwrap();
    let logs = LogDb::open(folder.path(), &SETTINGS).unwrap();
    let records: Vec<_> = (0..3).map(|index| LogRecord { index, bytes: vec![index as u8; 5 << 20] }).collect();
    logs.append(ShardId(1), &records).unwrap();
    logs.flush().unwrap();
    let blob_count = || blob_files::list(&folder.path().join("db")).len();
    assert_eq!(blob_count(), 3);
    logs.purge(ShardId(1), 1, b"mark").unwrap();
    logs.reclaim(&Stop::new()).unwrap();
    logs.reclaim(&Stop::new()).unwrap();
    assert_eq!(blob_count(), 1);
    assert!(logs.read(ShardId(1), 0..3, u64::MAX).unwrap() == records[2..]);
}

#[test]
fn overwritten_points_and_removed_payloads_and_vectors_free_their_space() {
    let fixture = Fixture::filled();
    let full = fixture.settle();
    for (first, step) in [(0, 2), (1, 2)] {
        fixture.put(1, (first..COUNT).step_by(step), 1);
        let left = fixture.settle();
        assert!(left < full * 11 / 10, "{left} of {full}");
    }
    fixture.check_vectors(0..COUNT, 1);
    fixture.change(1, 0..COUNT, |batch, id, _| batch.put_payload(id, &Payload::default()));
    assert!(fixture.settle() < full - COUNT * 900);
    fixture.change(1, 0..COUNT, |batch, id, _| batch.delete_vector(id, "large"));
    assert!(fixture.settle() < COUNT * 400);
}

#[test]
fn a_file_that_is_no_longer_in_use_is_deleted_without_a_compaction() {
    let fixture = Fixture::new();
    fixture.put(1, 0..10, 0);
    fixture.db.flush().unwrap();
    let replaced: Vec<_> = fixture.data_files().into_iter().map(|path| (std::fs::read(&path).unwrap(), path)).collect();
    fixture.put(1, 0..10, 1);
    fixture.db.flush().unwrap();
    fixture.settle();
    // RocksDB leaves the same behind if a read overlaps the end of a compaction.
    let (bytes, path) = replaced.iter().find(|(_, path)| !path.exists()).unwrap();
    std::fs::write(path, bytes).unwrap();
    fixture.settle();
    assert!(!path.exists());
}

#[test]
fn a_few_large_points_free_their_space() {
    let fixture = Fixture::filled();
    let before = fixture.settle();
    fixture
        .change(1, COUNT..COUNT + 10, |batch, id, number| batch.put_vector(id, "huge", &vector(1, number, 0, 200_000)));
    fixture.db.flush().unwrap();
    fixture.delete(COUNT..COUNT + 10);
    assert!(fixture.settle() < before * 11 / 10);
}

#[test]
fn a_small_deletion_rewrites_nothing() {
    let fixture = Fixture::filled();
    let before = fixture.data_files();
    fixture.delete((0..COUNT).step_by(50));
    fixture.settle();
    assert_eq!(fixture.data_files(), before);
}

#[test]
fn a_removed_shard_is_erased_after_a_restart_and_only_its_blob_files_are_rewritten() {
    let fixture = Fixture::filled();
    let is_blob_file = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "blob");
    let unshared: BTreeSet<PathBuf> = fixture.data_files().into_iter().filter(is_blob_file).collect();
    fixture.put(1, COUNT..COUNT + 300, 0);
    fixture.put(2, 0..3, 0);
    fixture.db.flush().unwrap();
    fixture.db.shard(ShardId(2)).delete_all().unwrap();
    let fixture = fixture.reopened();
    assert!(fixture.has_vectors_of(2));
    fixture.settle();
    assert!(!fixture.has_vectors_of(2) && fixture.data_files().is_superset(&unshared));
    assert_eq!(fixture.db.node_entries(erasure::PREFIX).unwrap(), []);
    fixture.check_vectors(0..COUNT + 300, 0);
}

#[test]
fn a_view_postpones_the_erasure_and_keeps_what_it_sees() {
    let fixture = Fixture::new();
    fixture.put(1, 0..100, 0);
    fixture.put(2, 0..3, 0);
    let store = fixture.db.shard(ShardId(2));
    let view = store.view();
    store.delete_all().unwrap();
    fixture.settle();
    assert_eq!(view.iter_vectors(None).map(Result::unwrap).count(), 6);
    drop(view);
    fixture.settle();
    assert!(!fixture.has_vectors_of(2));
}

#[test]
fn a_vector_that_changes_while_its_file_is_rewritten_keeps_the_change() {
    let fixture = Fixture::filled();
    let store = &fixture.db.store;
    let read: Vec<Record> = BlobFile::all(&store.rocks).unwrap().iter().flat_map(BlobFile::records).collect();
    assert!(read.len() == COUNT as usize && read.iter().all(|record| store.is_current(record).unwrap()));
    fixture.put(1, 0..10, 1);
    fixture.delete(10..COUNT);
    store.write_if_current(&read).unwrap();
    fixture.check_vectors(0..10, 1);
}

#[test]
fn a_damaged_database_is_not_compacted() {
    let fixture = Fixture::filled();
    fixture.db.stop_compactions().unwrap();
    fixture.delete(0..COUNT);
    let fixture = fixture.reopened();
    let before = fixture.data_files();
    assert!(fixture.db.reclaim(true, &Stop::new()).unwrap_err().is_damage());
    assert_eq!(fixture.data_files(), before);
}

#[test]
fn purged_entries_and_removed_logs_leave_the_files() {
    let folder = tempfile::tempdir().unwrap();
    let entries = |indexes: Range<u64>, text: &str| -> Vec<LogRecord> {
        indexes.map(|index| LogRecord { index, bytes: text.repeat(1_000).into_bytes() }).collect()
    };
    let has = |text: &str| contains(folder.path(), text.repeat(2).as_bytes());
    let logs = LogDb::open(folder.path(), &SETTINGS).unwrap();
    logs.append(ShardId(1), &entries(0..100, "purged")).unwrap();
    logs.append(ShardId(1), &entries(100..101, "kept")).unwrap();
    logs.append(ShardId(2), &entries(0..1, "removed")).unwrap();
    logs.flush().unwrap();
    logs.append(ShardId(2), &entries(1..2, "removed")).unwrap();
    logs.remove(ShardId(2)).unwrap();
    drop(logs);
    let logs = LogDb::open(folder.path(), &SETTINGS).unwrap();
    assert!(has("removed"));
    logs.erase_removed(&Stop::new()).unwrap();
    assert!(!has("removed") && has("purged"));
    logs.purge(ShardId(1), 99, b"mark").unwrap();
    logs.reclaim(&Stop::new()).unwrap();
    assert!(!has("purged"));
    drop(logs);
    let logs = LogDb::open(folder.path(), &SETTINGS).unwrap();
    assert_eq!(logs.read(ShardId(1), 0..u64::MAX, u64::MAX).unwrap(), entries(100..101, "kept"));
}
