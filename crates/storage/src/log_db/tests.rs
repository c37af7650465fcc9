//! Tests of restarts, reads beside purges and truncations, and damage of any file.

use super::*;

fn settings() -> DbSettings {
    DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 }
}

fn records(indexes: Range<u64>) -> Vec<LogRecord> {
    indexes.map(|index| LogRecord { index, bytes: format!("entry {index}").into_bytes() }).collect()
}

const A: ShardId = ShardId(1);
const B: ShardId = ShardId(2);

#[test]
fn logs_of_several_shards_survive_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..10)).unwrap();
    db.append(B, &records(0..3)).unwrap();
    db.append(A, &records(10..12)).unwrap();
    db.truncate_from(B, 1).unwrap();
    db.purge(A, 4, b"mark").unwrap();
    db.put_vote(B, b"vote").unwrap();
    db.put_node_entry("node_id", b"7").unwrap();
    db.sync().unwrap();
    let check = |db: &LogDb| {
        assert_eq!(db.shards(), [A, B]);
        assert_eq!(db.bounds(A), LogBounds { indexes: 5..12, bytes: 5 * 7 + 2 * 8 });
        assert_eq!(db.bounds(B), LogBounds { indexes: 0..1, bytes: 7 });
        assert_eq!(db.read(A, 0..u64::MAX, u64::MAX).unwrap(), records(5..12));
        assert_eq!(db.read(A, 6..8, u64::MAX).unwrap(), records(6..8));
        assert_eq!(db.read(B, 0..9, u64::MAX).unwrap(), records(0..1));
        assert_eq!(db.purge_mark(A).unwrap().unwrap(), b"mark");
        assert_eq!(db.purge_mark(B).unwrap(), None);
        assert_eq!(db.vote(B).unwrap().unwrap(), b"vote");
        assert_eq!(db.vote(A).unwrap(), None);
        assert_eq!(db.node_entry("node_id").unwrap().unwrap(), b"7");
    };
    check(&db);
    assert_eq!(db.sync_count(), 1);
    drop(db);
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    check(&db);
    db.remove(A).unwrap();
    db.append(B, &records(1..2)).unwrap();
    drop(db);
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    assert_eq!(db.shards(), [B]);
    assert_eq!(db.bounds(B).indexes, 0..2);
    assert_eq!(db.purge_mark(A).unwrap(), None);
}

#[test]
fn node_level_entries_are_listed_by_the_beginning_of_their_names() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.put_vote(A, b"vote").unwrap();
    for name in ["left 2", "left", "left 10", "lefu", "left ü", "joining 2"] {
        db.put_node_entry(name, b"7").unwrap();
    }
    assert_eq!(db.node_entries("left ").unwrap(), ["left 10", "left 2", "left ü"]);
    db.remove_node_entries(["left 2", "left ü", "left 3"]).unwrap();
    assert_eq!(db.node_entries("").unwrap(), ["joining 2", "left", "left 10", "lefu"]);
    assert_eq!(db.vote(A).unwrap().unwrap(), b"vote");
}

#[test]
fn a_read_stops_at_its_byte_limit_but_returns_one_entry_at_least() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..10)).unwrap();
    assert_eq!(db.read(A, 2..10, 0).unwrap(), records(2..3));
    assert_eq!(db.read(A, 2..10, 8).unwrap(), records(2..4));
}

#[test]
fn an_entry_that_is_purged_during_a_read_is_not_damage() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..10)).unwrap();
    let before = db.bounds(A);
    db.purge(A, 4, b"mark").unwrap();
    // As a read sees it that began before.
    db.logs.lock().insert(A, before);
    assert!(db.read(A, 3..10, u64::MAX).unwrap().is_empty());
    assert_eq!(db.read(A, 5..10, u64::MAX).unwrap(), records(5..10));
    assert!(db.faults().damage().is_none());
}

/// As a leader's that was replaced, while it still sends them.
#[test]
fn entries_that_are_truncated_during_a_read_are_not_damage() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..20)).unwrap();
    std::thread::scope(|scope| {
        let truncating = scope.spawn(|| {
            for _ in 0..5_000 {
                db.truncate_from(A, 10).unwrap();
                db.append(A, &records(10..20)).unwrap();
            }
        });
        while !truncating.is_finished() {
            let read = db.read(A, 0..20, u64::MAX).unwrap();
            assert!([10, 20].contains(&read.len()), "{} entries", read.len());
        }
    });
    assert!(db.faults().damage().is_none());
}

#[test]
fn after_a_purge_past_its_end_a_log_continues_after_the_purge_mark() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..3)).unwrap();
    db.purge(A, 9, b"mark").unwrap();
    assert_eq!(db.bounds(A), LogBounds { indexes: 10..10, bytes: 0 });
    db.append(A, &records(10..12)).unwrap();
    drop(db);
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    assert_eq!(db.bounds(A).indexes, 10..12);
}

#[test]
#[should_panic(expected = "must not have a gap")]
fn a_gap_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    db.append(A, &records(0..3)).unwrap();
    let _ = db.append(A, &records(4..5));
}

/// Opens the database after `damage` was done to its folder.
fn opened_after(write: impl Fn(&LogDb), damage: impl Fn(&Path)) -> Result<LogDb, StorageError> {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    write(&db);
    db.sync().unwrap();
    drop(db);
    damage(&folder.path().join("db"));
    LogDb::open(folder.path(), &settings())
}

fn files(folder: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<std::path::PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| is_wanted(path.file_name().unwrap().to_str().unwrap()))
        .collect();
    files.sort();
    assert!(!files.is_empty());
    files
}

fn flip(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

fn assert_damaged(outcome: Result<LogDb, StorageError>) {
    match outcome {
        Err(StorageError::Damaged { path, advice, .. }) => {
            assert!(path.to_str().unwrap().contains("/db"), "{path:?}");
            assert!(advice.contains("restore"));
        }
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("opened"),
    }
}

#[test]
fn a_wal_damaged_before_its_tail_is_refused() {
    let write = |db: &LogDb| db.append(A, &records(0..50)).and_then(|()| db.append(A, &records(50..60))).unwrap();
    assert_damaged(opened_after(write, |db| flip(&files(db, |name| name.ends_with(".log"))[0], 200)));
}

fn cut(path: &Path, length: u64) {
    std::fs::OpenOptions::new().write(true).open(path).unwrap().set_len(length).unwrap();
}

#[test]
fn a_torn_tail_is_dropped_if_it_was_not_synced() {
    let opened = |is_synced: bool| {
        let folder = tempfile::tempdir().unwrap();
        let db = LogDb::open(folder.path(), &settings()).unwrap();
        db.append(A, &records(0..50)).unwrap();
        db.sync().unwrap();
        db.append(A, &records(50..60)).unwrap();
        if is_synced {
            db.sync().unwrap();
        }
        drop(db);
        let path = &files(&folder.path().join("db"), |name| name.ends_with(".log"))[0];
        cut(path, std::fs::metadata(path).unwrap().len() - 5);
        LogDb::open(folder.path(), &settings()).map(|db| db.bounds(A).indexes)
    };
    assert_eq!(opened(false).unwrap(), 0..50);
    let refused = opened(true);
    assert!(matches!(&refused, Err(StorageError::Damaged { what, .. }) if what.contains("synced")), "{refused:?}");
}

#[test]
fn loss_of_synced_data_is_always_detected() {
    let folder = tempfile::tempdir().unwrap();
    let write = |db: &LogDb| {
        write_much(db);
        db.truncate_from(A, 3_990).unwrap();
        db.purge(A, 100, b"mark").unwrap();
        db.put_vote(B, b"vote of b").unwrap();
        db.append(B, &records(0..3)).unwrap();
        db.sync().unwrap();
    };
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    write(&db);
    drop(db);
    let is_complete = |db: &LogDb| {
        let ends = (db.bounds(A).indexes, db.bounds(B).indexes) == (101..3_990, 0..3);
        ends && db.vote(A).unwrap().is_some() && db.vote(B).unwrap().unwrap() == b"vote of b"
    };
    let mut refused = 0;
    let mut files = files(&folder.path().join("db"), |name| name != "LOCK" && !name.starts_with("LOG"));
    files.push(folder.path().join("synced"));
    for path in &files {
        let whole = std::fs::read(path).unwrap();
        let length = whole.len() as u64;
        let offsets = [0, length / 3, length / 2, length.saturating_sub(40), length - 1];
        type Damage = Box<dyn Fn(&Path)>;
        let mut damages: Vec<Damage> = vec![Box::new(|path| std::fs::remove_file(path).unwrap())];
        for at in offsets {
            damages.push(Box::new(move |path| flip(path, at as usize)));
            damages.push(Box::new(move |path| cut(path, at)));
            if at > 0 {
                damages.push(Box::new(move |path| [at, length].into_iter().for_each(|length| cut(path, length))));
            }
        }
        for (number, damage) in damages.iter().enumerate() {
            let copy = tempfile::tempdir().unwrap();
            std::fs::create_dir(copy.path().join("db")).unwrap();
            for one in &files {
                std::fs::copy(one, copy.path().join(one.strip_prefix(folder.path()).unwrap())).unwrap();
            }
            std::fs::write(copy.path().join("format_version"), "1\n").unwrap();
            let name = path.strip_prefix(folder.path()).unwrap();
            damage(&copy.path().join(name));
            match LogDb::open(copy.path(), &settings()) {
                Ok(db) => assert!(is_complete(&db), "{} after damage {number}", name.display()),
                Err(error) => {
                    assert!(error.is_damage(), "{} after damage {number}: {error}", name.display());
                    refused += 1;
                }
            }
        }
    }
    assert!(refused > 5 * files.len(), "{refused} of {} files", files.len());
}

/// Fills several memtables, so that there are sorted tables and closed write-ahead logs.
fn write_much(db: &LogDb) {
    for start in (0..4_000).step_by(100) {
        let records: Vec<LogRecord> =
            (start..start + 100).map(|index| LogRecord { index, bytes: vec![index as u8; 1_000] }).collect();
        db.append(A, &records).unwrap();
    }
    db.put_vote(A, b"vote").unwrap();
}

#[test]
fn damaged_tables_and_manifests_are_refused() {
    assert_damaged(opened_after(write_much, |db| {
        let path = &files(db, |name| name.ends_with(".sst"))[0];
        flip(path, 5_000);
    }));
    assert_damaged(opened_after(write_much, |db| {
        let path = &files(db, |name| name.starts_with("MANIFEST"))[0];
        flip(path, 60);
    }));
}

#[test]
fn damage_is_found_while_the_database_is_open() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    let check = || db.check(&mut |_| true);
    db.append(A, &records(0..50)).unwrap();
    assert!(check().unwrap().is_empty());
    db.append(A, &records(50..60)).unwrap();
    let log = db.log_files().pop_last().unwrap().0;
    flip(&log, 100);
    assert_eq!(check().unwrap(), [log]);
    assert!(check().unwrap().is_empty(), "what it had is in tables");
    assert!(db.faults().damage().is_none());
    for (name, damaged) in [("format_version", "3"), ("synced", "x")] {
        let path = folder.path().join(name);
        let whole = std::fs::read(&path).unwrap();
        std::fs::write(&path, damaged).unwrap();
        assert!(check().unwrap().is_empty());
        assert_eq!(std::fs::read(path).unwrap().len(), whole.len(), "{name}");
    }
    files(&folder.path().join("db"), |name| name.ends_with(".sst")).iter().for_each(|table| flip(table, 100));
    assert!(check().unwrap_err().is_damage() && db.faults().damage().is_some());
    assert_eq!(db.bounds(A).indexes, 0..60);
}

#[test]
fn missing_files_are_detected() {
    let remove = |suffix: &'static str, prefix: &'static str| {
        move |db: &Path| {
            let found = files(db, |name| name.ends_with(suffix) && name.starts_with(prefix));
            std::fs::remove_file(&found[0]).unwrap();
        }
    };
    assert_damaged(opened_after(write_much, remove(".sst", "")));
    assert_damaged(opened_after(write_much, remove("", "MANIFEST")));
    assert_damaged(opened_after(write_much, remove("", "CURRENT")));
}

#[test]
fn a_missing_or_newer_version_file_is_refused() {
    let outcome = opened_after(write_much, |db| std::fs::remove_file(db.with_file_name("format_version")).unwrap());
    assert!(matches!(outcome, Err(StorageError::Damaged { path, .. }) if path.ends_with("format_version")));
    let outcome = opened_after(write_much, |db| std::fs::write(db.with_file_name("format_version"), "2").unwrap());
    assert!(matches!(outcome, Err(StorageError::FormatVersion { found: 2, supported: 1, .. })));
}

#[test]
fn an_io_error_of_the_log_is_recorded() {
    let folder = tempfile::tempdir().unwrap();
    let db = LogDb::open(folder.path(), &settings()).unwrap();
    // The next file cannot be created.
    std::fs::rename(folder.path().join("db"), folder.path().join("elsewhere")).unwrap();
    let full = (0..).find_map(|index| db.append(A, &[LogRecord { index, bytes: vec![1; 100_000] }]).err());
    assert!(matches!(full, Some(StorageError::Failed { .. })), "{full:?}");
    assert!(db.faults().halt().is_some());
}

#[test]
fn less_free_space_than_the_reserve_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let settings = DbSettings { reserve_bytes: u64::MAX, ..settings() };
    let db = LogDb::open(folder.path(), &settings).unwrap();
    assert!(matches!(db.check_free_space(), Err(StorageError::OutOfDisk { .. })));
}
