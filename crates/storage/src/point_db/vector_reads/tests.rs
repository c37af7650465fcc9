//! Tests that vectors are found in the files of RocksDB, and that a wrong location never changes a result.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quiver_model::ShardId;

use super::*;
use crate::DbSettings;

const COUNT: u64 = 500;
/// Vectors of these lengths are stored in tables and in blob files.
const DIMENSIONS: [usize; 2] = [50, 400];
/// With these amounts of memory, reads go through the page cache and past it.
const MEMORY: [u64; 2] = [u64::MAX, 0];

/// The vectors are stored in all three datatypes.
fn vector(id: u64, version: u64, dimensions: usize) -> Vec<f32> {
    let fraction = [0.0, 0.5, 0.1][id as usize % 3];
    (0..dimensions as u64).map(|at| ((id * (at + 1) + version) % 251) as f32 + fraction).collect()
}

fn point(id: u64) -> PointId {
    if id.is_multiple_of(2) { PointId::Num(id) } else { PointId::Uuid(uuid::Uuid::from_u128(id.into())) }
}

struct Fixture {
    db: PointDb,
    dimensions: usize,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn open(directory: tempfile::TempDir, dimensions: usize) -> Fixture {
        let settings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes: 0 };
        let db = PointDb::open(directory.path(), &settings).unwrap();
        db.shard(ShardId(1)).expect_vector_reads();
        Fixture { db, dimensions, directory }
    }

    fn filled(dimensions: usize) -> Fixture {
        let fixture = Fixture::open(tempfile::tempdir().unwrap(), dimensions);
        fixture.put(0);
        fixture.db.flush().unwrap();
        fixture
    }

    fn put(&self, version: u64) {
        let store = self.db.shard(ShardId(1));
        let mut batch = store.batch();
        for id in 0..COUNT {
            batch.put_vector(&point(id), "text", &Vector::Dense(vector(id, version, self.dimensions)));
            batch.delete_vector(&point(id), "other");
        }
        store.commit(batch).unwrap();
    }

    fn locate(&self, page_cache_bytes: u64) {
        self.db.locate_vectors(page_cache_bytes, &|| false).unwrap();
    }

    /// Asks for one version of all vectors, and for a point that does not exist.
    fn read(&self, version: u64) -> (BTreeMap<usize, Vec<f32>>, Result<(), StorageError>) {
        let wanted: Vec<_> =
            (0..=COUNT).map(|id| (point(id), checksum(&vector(id, version, self.dimensions)))).collect();
        let (vectors, mut found) = (
            DenseVectors { name: "text", is_multi: false, len: &|_| self.dimensions, bytes_per_value: 4 },
            BTreeMap::new(),
        );
        let mut take =
            |nth, vector: &[f32], sum| assert_eq!((found.insert(nth, vector.to_vec()), sum), (None, checksum(vector)));
        let outcome = self.db.shard(ShardId(1)).read_vectors(vectors, &wanted, &mut take);
        (found, outcome)
    }

    /// RocksDB returns only the latest version, so an earlier one proves that the locations were used.
    fn returns(&self, asked: u64, returned: u64) -> bool {
        let (found, outcome) = self.read(asked);
        outcome.is_ok() && found == (0..COUNT).map(|id| (id as usize, vector(id, returned, self.dimensions))).collect()
    }

    fn files(&self, directory: &str) -> Vec<PathBuf> {
        fs::read_dir(self.directory.path().join(directory)).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn evict(&self) {
        for file in self.files("db").iter().filter_map(|path| File::open(path).ok()) {
            // SAFETY: this is a hint about a descriptor that is open.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        }
    }
}

#[test]
fn every_flushed_vector_is_read_from_its_file_and_the_others_from_rocksdb() {
    for (dimensions, memory) in DIMENSIONS.into_iter().flat_map(|dimensions| MEMORY.map(|memory| (dimensions, memory)))
    {
        let fixture = Fixture::filled(dimensions);
        fixture.put(1);
        assert!(fixture.returns(0, 1), "nothing is located yet");
        fixture.locate(memory);
        fixture.evict();
        // Repeated reads take another path.
        assert!((0..3).all(|_| fixture.returns(0, 0) && fixture.returns(1, 1)), "{dimensions} {memory}");
    }
}

#[test]
fn locations_follow_compactions_and_keep_no_deleted_file() {
    for dimensions in DIMENSIONS {
        let fixture = Fixture::filled(dimensions);
        fixture.locate(u64::MAX);
        assert!(fixture.returns(0, 0));
        let first = fixture.files(locations::DIRECTORY);
        fixture.put(1);
        let rocks = &fixture.db.store.rocks;
        rocks.db.compact_range_cf(rocks.family(VECTORS), None::<&[u8]>, None::<&[u8]>);
        fixture.locate(u64::MAX);
        fixture.put(2);
        assert!(fixture.returns(1, 1) && fixture.returns(0, 2), "{dimensions}");
        assert!(!first.is_empty() && first.iter().all(|saved| !saved.exists()));
        let open = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.unwrap().path()).ok());
        let mut own = open.filter(|path| path.starts_with(fixture.directory.path()));
        assert_eq!(own.find(|path| !path.exists()), None);
    }
}

#[test]
fn a_start_uses_the_saved_records_unless_they_are_corrupted() {
    let mut fixture = Fixture::filled(DIMENSIONS[1]);
    fixture.locate(u64::MAX);
    let saved =
        fixture.files(locations::DIRECTORY).into_iter().max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    for is_corrupted in [false, true] {
        let file = File::options().write(true).open(&saved).unwrap();
        if is_corrupted {
            file.write_all_at(&[0xFF; 40], 100).unwrap();
        }
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        let Fixture { db, dimensions, directory } = fixture;
        drop(db);
        fixture = Fixture::open(directory, dimensions);
        fixture.locate(u64::MAX);
        assert_eq!(saved.metadata().unwrap().modified().unwrap() != std::time::UNIX_EPOCH, is_corrupted);
        fixture.put(1);
        assert!(fixture.returns(0, 0));
        fixture.put(0);
    }
}

#[test]
fn a_corrupted_vector_is_an_error_and_the_others_are_returned() {
    for memory in MEMORY {
        let fixture = Fixture::filled(DIMENSIONS[1]);
        fixture.locate(memory);
        let path =
            fixture.files("db").into_iter().find(|path| path.extension().is_some_and(|kind| kind == "blob")).unwrap();
        let start: Vec<u8> = vector(2, 0, 20).iter().flat_map(|value| value.to_le_bytes()).collect();
        let offset = memchr::memmem::find(&fs::read(&path).unwrap(), &start).unwrap();
        File::options().write(true).open(path).unwrap().write_all_at(&[!start[0]], offset as u64).unwrap();
        let (found, outcome) = fixture.read(0);
        assert!(outcome.unwrap_err().is_damage());
        assert_eq!((found.len() as u64, found.get(&2)), (COUNT - 1, None));
    }
}

#[test]
fn a_file_is_loaded_into_the_page_cache_only_after_misses_and_only_if_it_fits() {
    let fixture = Fixture::filled(DIMENSIONS[1]);
    let path =
        fixture.files("db").into_iter().find(|path| path.extension().is_some_and(|kind| kind == "blob")).unwrap();
    let bytes = path.metadata().unwrap().len();
    let bytes_read_by_update = |memory| {
        let read = || {
            let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
            counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok()).unwrap()
        };
        fixture.evict();
        let before = read();
        fixture.locate(memory);
        read() - before
    };
    if bytes_read_by_update(u64::MAX) < bytes {
        eprintln!("SKIPPED: the temporary directory is not on a disk");
        return;
    }
    assert!(bytes_read_by_update(u64::MAX) < bytes / 2);
    assert!(fixture.returns(0, 0));
    assert!(bytes_read_by_update(bytes - 1_000) < bytes / 2);
    assert!(bytes_read_by_update(u64::MAX) >= bytes);
    assert!(bytes_read_by_update(u64::MAX) < bytes / 2);
}

#[test]
fn a_cached_file_is_mapped_while_it_fits_and_a_page_that_fails_is_an_error() {
    let fixture = Fixture::filled(DIMENSIONS[1]);
    let path =
        fixture.files("db").into_iter().find(|path| path.extension().is_some_and(|kind| kind == "blob")).unwrap();
    let state_with = |memory| {
        fixture.locate(memory);
        assert!((0..3).all(|_| fixture.returns(0, 0)));
        fixture.locate(memory);
        let is_mapped = fs::read_to_string("/proc/self/maps").unwrap().contains(path.to_str().unwrap());
        (is_mapped, fixture.db.shard(ShardId(1)).are_vectors_cached())
    };
    assert_eq!([u64::MAX, 0, u64::MAX].map(state_with), [(true, true), (false, false), (true, true)]);
    // A page beyond the end of a file raises the same signal as one that the disk cannot read.
    File::options().write(true).open(&path).unwrap().set_len(path.metadata().unwrap().len() / 2).unwrap();
    let (found, outcome) = fixture.read(0);
    assert!(outcome.is_err() && (COUNT / 2..COUNT).contains(&(found.len() as u64)), "{}", found.len());
    assert!(found.iter().all(|(id, values)| *values == vector(*id as u64, 0, DIMENSIONS[1])));
}
