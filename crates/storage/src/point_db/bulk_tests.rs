//! Tests that a shard which was loaded through table files behaves like any other.

use std::path::Path;

use quiver_model::MultiVector;

use super::*;
use crate::blob_files::BlobFile;
use crate::point_db::tests::{contents, crashed_copy, filled, open, vector};
use crate::{DenseVectors, PointDb};

/// Their vectors take 12 MB.
const POINTS: u64 = 10_000;
const TARGET: ShardId = ShardId(9);

/// Returns a database in which one shard was loaded from the dump of another database, and that shard's source.
fn loaded(folder: &Path) -> (PointDb, ShardStore) {
    let source = open(&folder.join("source")).shard(ShardId(3));
    filled(&source, POINTS);
    let (mut batch, huge) = (source.batch(), MultiVector::new(4, vec![0.1; 600_000]).unwrap());
    batch.put_vector(&PointId::Num(7_000), "huge", &Vector::Multi(huge));
    source.commit(batch).unwrap();
    source.view().dump(folder).unwrap();
    let db = open(&folder.join("target"));
    db.shard(TARGET).load(folder, Some(b"here")).unwrap();
    (db, source)
}

#[test]
fn a_dump_with_large_values_is_written_in_parts_and_loaded_whole() {
    let folder = tempfile::tempdir().unwrap();
    let source = open(&folder.path().join("source")).shard(ShardId(3));
    filled(&source, 100);
    let (mut batch, large) = (source.batch(), Vector::Multi(MultiVector::new(4, vec![0.1; 1_500_000]).unwrap()));
    let ids = Vec::from_iter(contents(&source).into_keys());
    for place in [1, 2, 3, 4, 50, 51, 99] {
        batch.put_vector(&ids[place], "large", &large);
    }
    source.commit(batch).unwrap();
    let parts = std::cell::Cell::new(0);
    let count_part = || Ok(parts.replace(parts.get() + 1));
    source.view().dump_in_turns(folder.path(), true, count_part).unwrap();
    assert_eq!(parts.get(), 3);
    let target = open(&folder.path().join("target")).shard(TARGET);
    target.load(folder.path(), Some(b"here")).unwrap();
    assert!(contents(&target) == contents(&source));
}

fn blob_bytes(db: &PointDb) -> u64 {
    BlobFile::all(&db.store.rocks).unwrap().iter().map(BlobFile::live_bytes).sum()
}

#[test]
fn tables_are_overwritten_and_compacted_like_flushed_ones() {
    let folder = tempfile::tempdir().unwrap();
    let (db, source) = loaded(folder.path());
    db.flush().unwrap();
    assert!(blob_bytes(&db) < POINTS * 100, "the vectors have gone through the memtable");
    for store in [&source, &db.shard(TARGET)] {
        let mut batch = store.batch();
        for number in (1..POINTS).step_by(30) {
            batch.put_vector(&PointId::Num(number), "a", &vector(-1.0, 300));
            batch.delete_point(&PointId::Num(number + 1)).unwrap();
        }
        store.commit(batch).unwrap();
    }
    assert!(contents(&db.shard(TARGET)) == contents(&source));
    let rocks = &db.store.rocks;
    rocks.db.compact_range_cf(rocks.family(VECTORS), None::<&[u8]>, None::<&[u8]>);
    assert!(blob_bytes(&db) > POINTS * 600);
    assert!(contents(&db.shard(TARGET)) == contents(&source));
}

#[test]
fn all_vectors_are_located_also_after_a_huge_one() {
    let folder = tempfile::tempdir().unwrap();
    let (db, source) = loaded(folder.path());
    let store = db.shard(TARGET);
    store.expect_vector_reads();
    db.flush().unwrap();
    db.locate_vectors(u64::MAX, &|| false).unwrap();
    // Afterwards RocksDB has no vectors, so only their locations can lead to them.
    assert_eq!(store.remove_vectors(None, usize::MAX, &|_| true).unwrap(), None);
    let wanted = contents(&source).into_iter().map(|(id, point)| {
        let checksum = crc32fast::hash(bytemuck::cast_slice(point.vectors["a"].as_dense().unwrap()));
        (id, checksum)
    });
    let (vectors, mut count) = (DenseVectors { name: "a", is_multi: false, len: &|_| 300, bytes_per_value: 4 }, 0);
    store.read_vectors(vectors, &wanted.collect::<Vec<_>>(), &mut |_, _, _| count += 1).unwrap();
    assert_eq!(count, POINTS);
}

#[test]
fn a_failed_load_leaves_a_shard_that_a_start_finds_and_no_unfinished_table() {
    let folder = tempfile::tempdir().unwrap();
    let db = open(folder.path());
    let (store, directory) = (db.shard(TARGET), folder.path().join(DIRECTORY));
    let mut first = store.batch();
    first.set_position(&[]);
    store.commit(first).unwrap();
    let point = |number: u64| {
        let (mut list, head, vector) =
            (store.sorted_points(0), PointHead { version: 1, vectors_version: 1 }, vector(0.0, 300));
        list.push(&PointId::Num(number), &head, b"{}", ["b", "a"].map(|name| (name.to_owned(), &vector)).into());
        list
    };
    let error = store.commit_sorted(&mut (0..POINTS).chain([0]).map(point)).unwrap_err();
    assert_eq!(store.vectors(&PointId::Num(POINTS / 2)).unwrap().len(), 2);
    assert!(!error.is_damage() && db.faults().halt().is_none(), "{error}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
    assert_eq!(open(crashed_copy(folder.path(), &db).path()).shards().unwrap(), [TARGET]);

    fs::write(directory.join("left by a crash"), "table").unwrap();
    drop((store, db));
    drop(open(folder.path()));
    assert!(!directory.exists());
}
