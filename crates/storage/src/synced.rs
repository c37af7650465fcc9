//! Remembers, outside of RocksDB, up to where the log database was synced.
//!
//! RocksDB does not notice when a write-ahead log or a manifest was truncated: it opens as if the lost part had never
//! been written, and deletes the tables that a truncated manifest no longer lists. So after each sync, the number of
//! the last synced write and the length of the manifest are written to a separate file. That file is not synced each
//! time, which would cost as much again: after a crash of the process it is exact, after a power cut it may be older,
//! but it never claims too much. What background flushes have added to the manifest since the last sync is not covered.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::error::StorageError;
use crate::rocks::{CURRENT, DB_FOLDER, Rocks, from_io};
use crate::values;

const FILE: &str = "synced";
const MANIFEST_PREFIX: &str = "MANIFEST-";

/// What is known to be durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Durable {
    /// Number of the last write.
    sequence: u64,
    /// Number of the manifest.
    manifest: u64,
    manifest_bytes: u64,
}

/// Updates the file.
pub(crate) struct SyncedMark {
    file: File,
    db_folder: PathBuf,
    /// The content of the file. Locked while a manifest is synced, which is rare.
    durable: Mutex<Durable>,
}

impl Durable {
    /// Reads the file in `folder`, if it exists. Fails if the manifest is shorter than recorded. To be called before
    /// the database is opened, which starts a new manifest.
    pub(crate) fn read(folder: &Path, advice: &'static str) -> Result<Option<Durable>, StorageError> {
        let path = folder.join(FILE);
        let damaged = |path: &Path, what: String| StorageError::Damaged { path: path.to_owned(), what, advice };
        // Written in place with a single write: a crash leaves no partial file.
        let durable = match fs::read(&path) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| damaged(&path, "its content is invalid".to_owned()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(from_io(&path, &error)),
        };
        // RocksDB itself reports missing or unreadable files.
        let db_folder = folder.join(DB_FOLDER);
        if let Ok((manifest, bytes)) = manifest(&db_folder)
            && (manifest, bytes) < (durable.manifest, durable.manifest_bytes)
        {
            let (known, known_bytes) = (durable.manifest, durable.manifest_bytes);
            let what = format!(
                "manifest {manifest} has {bytes} bytes, but {known_bytes} bytes of manifest {known} were synced"
            );
            return Err(damaged(&db_folder, what));
        }
        Ok(Some(durable))
    }
}

impl SyncedMark {
    /// Opens or creates the file in `folder`. Fails if the database ends before the last synced write.
    pub(crate) fn open(folder: &Path, rocks: &Rocks, before: Option<Durable>) -> Result<SyncedMark, StorageError> {
        let path = folder.join(FILE);
        let io_error = |error: io::Error| from_io(&path, &error);
        let last = rocks.db.latest_sequence_number();
        let durable = before.unwrap_or(Durable { sequence: last, ..Durable::default() });
        if last < durable.sequence {
            return Err(rocks.damaged(format!("it ends at write {last}, but write {} was synced", durable.sequence)));
        }
        if before.is_none() {
            let temporary = folder.join("synced.new");
            fs::write(&temporary, encode(durable)).map_err(io_error)?;
            File::open(&temporary).and_then(|file| file.sync_all()).map_err(io_error)?;
            fs::rename(&temporary, &path).map_err(io_error)?;
            File::open(folder).and_then(|folder| folder.sync_all()).map_err(io_error)?;
        }
        let file = File::options().write(true).open(&path).map_err(io_error)?;
        let mark = SyncedMark { file, db_folder: rocks.folder().to_owned(), durable: Mutex::new(durable) };
        mark.set(durable.sequence);
        Ok(mark)
    }

    /// Records that all writes up to this one are durable, and the length of the manifest.
    pub(crate) fn set(&self, sequence: u64) {
        let mut durable = self.durable.lock();
        durable.sequence = durable.sequence.max(sequence);
        // RocksDB may not have synced the manifest yet, nor the folder entry of a new one.
        if let Ok(manifest) = manifest(&self.db_folder)
            && manifest != (durable.manifest, durable.manifest_bytes)
            && File::open(manifest_path(&self.db_folder, manifest.0)).and_then(|file| file.sync_data()).is_ok()
            && (manifest.0 == durable.manifest
                || File::open(&self.db_folder).and_then(|folder| folder.sync_all()).is_ok())
        {
            (durable.manifest, durable.manifest_bytes) = manifest;
        }
        // If this fails, the file has an older position, which is allowed.
        let _ = self.file.write_all_at(&encode(*durable), 0);
    }

    /// Records the length of the manifest.
    pub(crate) fn refresh(&self) {
        self.set(0);
    }
}

fn manifest_path(db_folder: &Path, number: u64) -> PathBuf {
    db_folder.join(format!("{MANIFEST_PREFIX}{number:06}"))
}

/// The number of the manifest that is in use, and its length.
pub(crate) fn manifest(db_folder: &Path) -> io::Result<(u64, u64)> {
    let current = fs::read_to_string(db_folder.join(CURRENT))?;
    let number = current.trim().strip_prefix(MANIFEST_PREFIX).and_then(|number| number.parse().ok());
    let number = number.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "CURRENT names no manifest"))?;
    Ok((number, fs::metadata(manifest_path(db_folder, number))?.len()))
}

fn encode(durable: Durable) -> Vec<u8> {
    let numbers = [durable.sequence, durable.manifest, durable.manifest_bytes].map(u64::to_le_bytes);
    values::encode_checksummed(0, &numbers.concat())
}

fn decode(bytes: &[u8]) -> Option<Durable> {
    let (numbers, rest) = values::decode_checksummed(0, bytes).ok()?.as_chunks::<8>();
    let number = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
    let (sequence, manifest, manifest_bytes) = match (numbers, rest) {
        ([sequence, manifest, manifest_bytes], []) => (sequence, manifest, manifest_bytes),
        // The format before the manifest was recorded.
        ([sequence], []) => return Some(Durable { sequence: number(sequence), ..Durable::default() }),
        _ => return None,
    };
    Some(Durable { sequence: number(sequence), manifest: number(manifest), manifest_bytes: number(manifest_bytes) })
}
