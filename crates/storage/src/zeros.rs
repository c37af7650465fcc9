//! Opens databases whose logs end in zeros after a power cut.
//!
//! After a power cut, several file systems keep the new length of a file but not its data, which reads as zeros.
//! RocksDB accepts a write-ahead log or a manifest whose last record is truncated, but not one whose last record
//! continues in zeros: it reports damage. The database is then opened again with the zeros truncated.
//!
//! Zeros after a complete record are different: RocksDB takes them for preallocated space and continues with the next
//! log, so writes in the middle would be lost. Only the newest log may end like that.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use crate::error::StorageError;
use crate::log_file::has_empty_records;

/// Calls `open` for the database in `folder`. If it is damaged, tries again with trailing zeros of its log truncated,
/// and restores them if that does not help.
pub(crate) fn open_without_zeros<T>(
    folder: &Path,
    open: &dyn Fn() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let (damage, log) = match open() {
        Err(StorageError::Damaged { path, what, advice }) => {
            let log = damaged_log(folder, &path);
            (StorageError::Damaged { path, what, advice }, log)
        }
        outcome => return outcome,
    };
    match log.and_then(|log| TruncatedFile::truncate(&log).ok()?) {
        Some(truncated) => open_without_zeros(folder, open).map_err(|_| {
            truncated.restore();
            damage
        }),
        None => Err(damage),
    }
}

/// The manifest, if that is damaged. Otherwise the newest write-ahead log: RocksDB does not name the damaged one, but
/// only the newest is still written to.
fn damaged_log(folder: &Path, damaged: &Path) -> Option<PathBuf> {
    if is_manifest(damaged) {
        return Some(damaged.to_owned());
    }
    write_ahead_logs(folder).pop()
}

fn is_manifest(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with("MANIFEST-"))
}

/// The write-ahead logs in `folder` that are not empty, oldest first.
pub(crate) fn write_ahead_logs(folder: &Path) -> Vec<PathBuf> {
    let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();
    let files = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "log"));
    let mut logs: Vec<PathBuf> = logs.filter(|path| path.metadata().is_ok_and(|about| about.len() > 0)).collect();
    logs.sort_by_key(number);
    logs
}

/// A write-ahead log that ends in zeros although it is not the newest.
pub(crate) fn unfinished_log(folder: &Path) -> io::Result<Option<PathBuf>> {
    let mut logs = write_ahead_logs(folder);
    logs.pop();
    for log in logs {
        if has_empty_records(&File::open(&log)?)? {
            return Ok(Some(log));
        }
    }
    Ok(None)
}

/// Fewer zeros than this may be the end of a complete record of a manifest. Truncating that makes RocksDB delete the tables
/// that it names, and RocksDB also reports a damaged table as a damaged manifest. A write-ahead log has no minimum: whether
/// all is there that was synced is checked after it is opened.
const MANIFEST_ZEROS_MIN: u64 = 64;

/// A file whose trailing zeros were truncated.
struct TruncatedFile {
    file: File,
    /// Before that.
    length: u64,
}

impl TruncatedFile {
    fn truncate(path: &Path) -> io::Result<Option<TruncatedFile>> {
        let file = File::options().read(true).write(true).open(path)?;
        let (length, rest) = (file.metadata()?.len(), length_without_zeros(&file)?);
        let zeros_min = if is_manifest(path) { MANIFEST_ZEROS_MIN } else { 1 };
        if length - rest < zeros_min {
            return Ok(None);
        }
        file.set_len(rest)?;
        Ok(Some(TruncatedFile { file, length }))
    }

    fn restore(self) {
        // If this fails, the file is damaged as before.
        let _ = self.file.set_len(self.length);
    }
}

fn length_without_zeros(file: &File) -> io::Result<u64> {
    let mut reader = BufReader::with_capacity(64 << 10, file);
    let (mut read, mut length) = (0, 0);
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Ok(length);
        }
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            length = read + last as u64 + 1;
        }
        let count = bytes.len();
        read += count as u64;
        reader.consume(count);
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::ShardId;

    use super::*;
    use crate::{DbSettings, LogDb, LogRecord, PointDb};

    const SETTINGS: DbSettings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 4 << 20, reserve_bytes: 0 };
    const SHARD: ShardId = ShardId(1);

    /// Overwrites the end of a file with zeros, from `kept` to `length`.
    fn zero_end(path: &Path, kept: u64, length: u64) {
        let file = File::options().write(true).open(path).unwrap();
        file.set_len(kept).unwrap();
        file.set_len(length).unwrap();
    }

    fn length(path: &Path) -> u64 {
        path.metadata().unwrap().len()
    }

    /// The folder of a database, with `path` of it changed.
    fn copy_with(folder: &Path, path: &Path, change: impl FnOnce(&Path)) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        fs::create_dir(copy.path().join("db")).unwrap();
        for from in [folder, &folder.join("db")].into_iter().flat_map(|folder| fs::read_dir(folder).unwrap()) {
            let from = from.unwrap().path();
            if from.is_file() {
                fs::copy(&from, copy.path().join(from.strip_prefix(folder).unwrap())).unwrap();
            }
        }
        change(&copy.path().join(path.strip_prefix(folder).unwrap()));
        copy
    }

    fn record(index: u64, bytes: usize) -> LogRecord {
        LogRecord { index, bytes: vec![index as u8 + 1; bytes] }
    }

    #[test]
    fn a_log_that_ends_in_zeros_has_everything_that_was_synced() {
        let folder = tempfile::tempdir().unwrap();
        let db = LogDb::open(folder.path(), &SETTINGS).unwrap();
        let records: Vec<LogRecord> = (0..4).map(|index| record(index, 50_000)).chain([record(4, 100)]).collect();
        db.append(SHARD, &records[..2]).unwrap();
        db.sync().unwrap();
        let (log, synced) = db.synced_files().pop_last().unwrap();
        records[2..].iter().for_each(|record| db.append(SHARD, std::slice::from_ref(record)).unwrap());
        drop(db);
        let written = length(&log);
        assert!(synced > 100_000 && written > synced + 100_000);
        for kept in (synced..written).step_by(4_093).chain((written - 150..written).step_by(7)).chain([written]) {
            let left = copy_with(folder.path(), &log, |log| zero_end(log, kept, written + 70_000));
            let db = LogDb::open(left.path(), &SETTINGS).unwrap_or_else(|error| panic!("{kept} of {written}: {error}"));
            let found = db.read(SHARD, 0..5, u64::MAX).unwrap();
            assert!(found.len() >= 2 && found == records[..found.len()], "{kept} of {written}: {}", found.len());
        }
        // Only the end of the last record is lost.
        for kept in written - 63..written {
            let left = copy_with(folder.path(), &log, |log| zero_end(log, kept, written));
            let db = LogDb::open(left.path(), &SETTINGS).unwrap_or_else(|error| panic!("{kept} of {written}: {error}"));
            assert_eq!(db.read(SHARD, 0..5, u64::MAX).unwrap(), records[..4], "{kept} of {written}");
        }
        // Lost data that was synced must be reported.
        for kept in (0..synced).step_by(4_093) {
            let left = copy_with(folder.path(), &log, |log| zero_end(log, kept, written));
            assert!(LogDb::open(left.path(), &SETTINGS).is_err_and(|error| error.is_damage()), "{kept} of {synced}");
        }
    }

    /// As a manifest may end, which RocksDB takes for damaged when a table is.
    #[test]
    fn a_few_zeros_belong_to_the_last_record() {
        let file = tempfile::Builder::new().prefix("MANIFEST-").tempfile().unwrap();
        for (zeros, is_cut) in [(0, false), (1, false), (63, false), (64, true), (5_000, true)] {
            fs::write(file.path(), [vec![7; 100], vec![0; zeros]].concat()).unwrap();
            assert_eq!(TruncatedFile::truncate(file.path()).unwrap().is_some(), is_cut, "{zeros}");
            assert_eq!(length(file.path()), if is_cut { 100 } else { 100 + zeros as u64 }, "{zeros}");
        }
    }

    #[test]
    fn a_log_with_other_damage_than_zeros_is_refused_and_not_changed() {
        let folder = tempfile::tempdir().unwrap();
        let db = LogDb::open(folder.path(), &SETTINGS).unwrap();
        (0..4).for_each(|index| db.append(SHARD, &[record(index, 50_000)]).unwrap());
        db.sync().unwrap();
        let (log, synced) = db.synced_files().pop_last().unwrap();
        drop(db);
        let damage = |log: &Path| {
            let mut bytes = fs::read(log).unwrap();
            bytes[60_000] ^= 1;
            bytes.resize(bytes.len() + 5_000, 0);
            fs::write(log, bytes).unwrap();
        };
        let left = copy_with(folder.path(), &log, damage);
        assert!(LogDb::open(left.path(), &SETTINGS).is_err_and(|error| error.is_damage()));
        assert_eq!(length(&left.path().join(log.strip_prefix(folder.path()).unwrap())), synced + 5_000);
    }

    #[test]
    fn a_manifest_that_ends_in_zeros_opens_with_an_earlier_state() {
        let folder = tempfile::tempdir().unwrap();
        let points = PointDb::open(folder.path(), &SETTINGS).unwrap();
        let manifest = || {
            let files = fs::read_dir(folder.path().join("db")).unwrap().map(|file| file.unwrap().path());
            files.filter(|path| path.to_str().unwrap().contains("MANIFEST-")).max().unwrap()
        };
        let flush_position = |position: &[u8]| {
            let store = points.shard(SHARD);
            let mut batch = store.batch();
            batch.set_position(position);
            store.commit(batch).unwrap();
            points.flush().unwrap();
            length(&manifest())
        };
        let (first, second) = (flush_position(b"first"), flush_position(b"second"));
        let found = (first..second).step_by(5).map(|kept| {
            let left = copy_with(folder.path(), &manifest(), |manifest| zero_end(manifest, kept, second + 5_000));
            let points = PointDb::open(left.path(), &SETTINGS).unwrap_or_else(|error| panic!("{kept}: {error}"));
            points.shard(SHARD).position().unwrap().unwrap()
        });
        let found: Vec<Vec<u8>> = found.collect();
        // The position may be complete before the rest of the manifest is.
        assert!(found[0] == b"first" && found.is_sorted(), "{found:?}");
    }
}
