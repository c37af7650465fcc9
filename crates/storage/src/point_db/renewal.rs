//! A new database in the place of one with damaged tables. RocksDB cannot compact these, so what is deleted would take room for good.
//!
//! What is in use is copied beside the database. A complete copy gets another name, and takes its place: after a crash when the
//! database is opened again.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use rocksdb::WriteBatch;

use super::{DAMAGED_FILE, FAMILIES, META, PointDb, ShardStore, Store, keys, ranges, schema};
use crate::StorageError;
use crate::rocks::{DB_FOLDER, DbSettings, Rocks, from_io};

const UNFINISHED_FOLDER: &str = "new";
const COMPLETE_FOLDER: &str = "renewed";
/// Bytes copied at once.
const BATCH_BYTES: usize = 4 << 20;

impl PointDb {
    /// Makes the database in `folder`, which is not open, anew if damage was found there. Fails, and changes nothing, if something
    /// that is in use is damaged, or if there is no room for a copy.
    pub fn renew(folder: &Path, settings: &DbSettings) -> Result<(), StorageError> {
        let failed = |error: io::Error| from_io(folder, &error);
        // An earlier start may have ended before its copy was in place.
        take_renewed(folder).map_err(failed)?;
        if !folder.join(DAMAGED_FILE).exists() {
            return Ok(());
        }
        tracing::info!(
            "copying all points, as some tables are damaged: deleted data takes up disk space until this is done"
        );
        let unfinished = folder.join(UNFINISHED_FOLDER);
        remove(&unfinished).map_err(failed)?;
        let copied = copy(folder, &unfinished, settings).and_then(|()| {
            fs::rename(unfinished.join(DB_FOLDER), folder.join(COMPLETE_FOLDER))
                .and_then(|()| File::open(folder)?.sync_all())
                .and_then(|()| take_renewed(folder))
                .map_err(failed)
        });
        remove(&unfinished).map_err(failed)?;
        copied
    }
}

fn copy(from: &Path, to: &Path, settings: &DbSettings) -> Result<(), StorageError> {
    let old = PointDb::over(Rocks::open(from, settings, schema(settings, false))?)?;
    let new = PointDb::open(to, settings)?;
    copy_used(&old.store, &new.store)?;
    new.flush()
}

/// Puts a complete copy, if there is one, in the place of the database in `folder`.
pub(super) fn take_renewed(folder: &Path) -> io::Result<()> {
    let (renewed, db) = (folder.join(COMPLETE_FOLDER), folder.join(DB_FOLDER));
    if !renewed.exists() {
        return Ok(());
    }
    remove(&db)?;
    fs::rename(renewed, db)?;
    File::open(folder)?.sync_all()?;
    fs::remove_file(folder.join(DAMAGED_FILE))
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Copies the node's entries, and of each shard the copy that it uses.
fn copy_used(from: &Arc<Store>, to: &Arc<Store>) -> Result<(), StorageError> {
    from.copy_range(to, META, keys::point_node_entries_range(""))?;
    from.copy_range(to, META, keys::second_copy_entries_range())?;
    let second_copies = from.second_copies.lock().clone();
    for prefix in from.stored_prefixes()? {
        let (shard, is_second) = keys::shard_of_prefix(prefix);
        if second_copies.contains(&shard) != is_second {
            continue;
        }
        let of_family = |family: &'static str| ranges(prefix, family).into_iter().map(move |range| (family, range));
        let mut all = FAMILIES.into_iter().flat_map(of_family);
        match all.try_for_each(|(family, range)| from.copy_range(to, family, range)) {
            // A scan also fails at a damaged block that begins after its range: it looks there for the first key.
            Err(error) if error.is_damage() => {
                let [old, new] = [from, to].map(|store| ShardStore::at(store, shard, prefix));
                if !old.copy_readable(&new)?.is_empty() {
                    return Err(error);
                }
            }
            copied => copied?,
        }
    }
    Ok(())
}

impl Store {
    fn copy_range(
        &self,
        other: &Store,
        family: &'static str,
        (start, end): (Vec<u8>, Vec<u8>),
    ) -> Result<(), StorageError> {
        let (mut raw, mut batch) = (self.rocks.range(family, start, end), WriteBatch::default());
        while let Some((key, value)) = raw.item() {
            batch.put_cf(other.rocks.family(family), key, value);
            if batch.size_in_bytes() >= BATCH_BYTES {
                other.rocks.check_free_space(|| false)?;
                other.write(std::mem::take(&mut batch))?;
            }
            raw.next();
        }
        raw.status().map_err(|error| self.rocks.error(&error))?;
        other.write(batch)
    }
}
