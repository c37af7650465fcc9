//! Writes the checkpoints from which a shard is [opened](super::open).
//!
//! A checkpoint is a directory `checkpoint-STAMP` with files for each graph, inverted file, sparse vector and field index. The slot
//! table is written last, so a directory without it is incomplete. A version means the same on all replicas, so a replica that
//! receives the state of another one can use its checkpoint.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, io};

use parking_lot::Mutex;
use quiver_core::index::{Column, VECTORS_SUFFIX};
use quiver_model::{PointVersion, Slot, VectorName};
use quiver_paging::checkpoint::CheckpointError;
use quiver_paging::slots::Ids;
use quiver_payload::index::{FieldSpec, FieldWriter, ImageWriter, PIECE_SLOTS, SignatureWriter};
use quiver_storage::StorageError;

use super::Maintenance;
use super::compact::FREED_SLOTS_MIN;
use super::coverage::{EXACT_FILE, Exact};
use crate::state::field_set::FieldSet;

pub(super) const PREFIX: &str = "checkpoint-";

pub(super) const SLOTS_FILE: &str = "slots";

pub(super) const SIGNATURES_FILE: &str = "signatures";

/// Adding this many points to the field indexes takes about as long as linking one vector.
const POINTS_PER_UNIT: u64 = 16;

/// A checkpoint is oversized if a new one frees one slot in so many.
const OVERSIZED_ONE_IN: usize = 5;

/// What the shard knows about its checkpoints. The counter is outside the lock because it is read while a checkpoint is written.
pub(super) struct Checkpoints {
    pub(super) newest: Mutex<Newest>,
    /// The number of slots that the newest checkpoint has room for, or 0 if there is no checkpoint.
    pub(super) saved_slots: AtomicUsize,
    /// Why parts of the checkpoint could not be loaded when the shard was opened.
    pub(super) rebuilt: Vec<CheckpointError>,
}

/// Describes the newest checkpoint.
pub(super) struct Newest {
    pub(super) stamp: u64,
    pub(super) exact: Option<Exact>,
    /// The log index at which it was begun, if its graphs have nearly all vectors.
    pub(super) linked_at: Option<u64>,
}

impl Maintenance {
    pub(crate) fn rebuild_reasons(&self) -> &[CheckpointError] {
        &self.checkpoints.rebuilt
    }

    pub(crate) fn checkpoint(&self) -> Result<(), StorageError> {
        let mut newest = self.checkpoints.newest.lock();
        let (stamp, exact) = (newest.stamp + 1, self.state.moment().map(|moment| Exact { moment, indexes: None }));
        let field_changes = self.state.field_changes.load(Ordering::Acquire);
        let (target, saved_slots) = (folder(&self.state.files.folder, stamp), self.state.slots.used_bound());
        let linked_at = self.is_nearly_linked().then(|| self.state.applied_index.load(Ordering::Acquire));
        let written = self.write_checkpoint(&target, stamp).and_then(|()| {
            *newest = Newest { stamp, exact, linked_at };
            self.checkpoints.saved_slots.store(saved_slots, Ordering::Release);
            self.state.field_changes.fetch_sub(field_changes, Ordering::AcqRel);
            for old in stamps(&self.state.files.folder)?.into_iter().filter(|old| *old != stamp) {
                fs::remove_dir_all(folder(&self.state.files.folder, old))?;
            }
            Ok(())
        });
        if newest.stamp != stamp {
            // What is left of it has no slot table, so it is ignored even if it cannot be removed.
            let _ = fs::remove_dir_all(&target);
        }
        drop(newest);
        self.confirm_checkpoint();
        written.map_err(|error| storage_error(&target, &error))
    }

    pub(crate) fn has_oversized_checkpoint(&self) -> bool {
        let (saved, used) = (self.checkpoints.saved_slots.load(Ordering::Acquire), self.state.slots.used_bound());
        let is_much = saved.saturating_sub(used) >= FREED_SLOTS_MIN.max(saved / OVERSIZED_ONE_IN);
        saved > 0 && (is_much || self.has_unused_files())
    }

    fn has_unused_files(&self) -> bool {
        // Otherwise a new checkpoint is being written.
        let Some(newest) = self.checkpoints.newest.try_lock() else { return false };
        let of_column = |(name, column): (&VectorName, &Column)| Some(file(column.settings().checkpoint_kind()?, name));
        let mut used: Vec<String> = self.state.columns.read().iter().filter_map(of_column).collect();
        used.extend(self.state.fields.read().ready().map(|index| file("field", &index.spec().path.to_string())));
        let entries = fs::read_dir(folder(&self.state.files.folder, newest.stamp)).into_iter().flatten().flatten();
        let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        // Only the names of the files of indexes have a hyphen.
        names.any(|name| {
            name.ends_with(VECTORS_SUFFIX) || (name.contains('-') && !used.iter().any(|used| name.starts_with(used)))
        })
    }

    fn write_checkpoint(&self, target: &Path, stamp: u64) -> io::Result<()> {
        fs::create_dir_all(target)?;
        // One pin for all files, so that no slot is reused in between.
        let pin = self.state.slots.pin();
        let (applied_index, columns) =
            (self.state.applied_index.load(Ordering::Acquire), self.state.columns.read().clone());
        self.write_applied(target, applied_index, &columns)?;
        for (name, column) in &columns {
            if let Some(kind) = column.settings().checkpoint_kind() {
                let path = target.join(file(kind, name));
                column.write_checkpoint(&pin, &path, stamp, name)?;
                column.save_rows(&pin, &path, stamp, name)?;
            }
        }
        self.write_fields(target, stamp)?;
        self.state.slots.write_checkpoint(&pin, &target.join(SLOTS_FILE), stamp)?;
        fs::File::open(&self.state.files.folder)?.sync_all()
    }

    /// Writes the signatures and the complete field indexes. Changes are blocked while a piece is copied, for well under a millisecond;
    /// see [`ImageWriter`] and [`FieldWriter`]. An index that is replaced or dropped meanwhile gets no file.
    fn write_fields(&self, target: &Path, stamp: u64) -> io::Result<()> {
        let path_of = |spec: &FieldSpec| target.join(file("field", &spec.path.to_string()));
        let specs: Vec<Arc<FieldSpec>> =
            self.state.fields.read().ready().map(|index| Arc::clone(index.spec())).collect();
        let mut imaged = Vec::new();
        for spec in specs {
            // If one index is being changed, the next one is too.
            if !self.write_image(&spec, &path_of(&spec), stamp)? {
                break;
            }
            imaged.push(spec.path.clone());
        }
        let bound = self.state.slots.used_bound();
        let mut writers: Vec<(Arc<FieldSpec>, FieldWriter)> = Vec::new();
        for index in self.state.fields.read().ready().filter(|index| !imaged.contains(&index.spec().path)) {
            writers.push((Arc::clone(index.spec()), FieldWriter::create(index, &path_of(index.spec()), stamp, bound)?));
        }
        let mut signatures = SignatureWriter::create(&target.join(SIGNATURES_FILE), stamp, bound)?;
        for first in (0..bound).step_by(PIECE_SLOTS) {
            let slots = (first..bound.min(first + PIECE_SLOTS)).map(|slot| Slot(slot as u32));
            let fields = self.state.fields.read();
            let ids = self.state.ids.read();
            let versions: Vec<Option<PointVersion>> = slots.map(|slot| self.version_at(&fields, &ids, slot)).collect();
            writers.retain_mut(|(spec, writer)| {
                let index = fields.index(&spec.path).filter(|index| Arc::ptr_eq(index.spec(), spec));
                index.map(|index| writer.take(index, Slot(first as u32), &versions)).is_some()
            });
            signatures.take(&fields.signatures, Slot(first as u32), &versions);
            drop((ids, fields));
            signatures.write()?;
            writers.iter_mut().try_for_each(|(_, writer)| writer.write())?;
        }
        signatures.finish()?;
        writers.into_iter().try_for_each(|(_, writer)| writer.finish())
    }

    /// Writes the image of a field index. It returns false if the index was changed or replaced before that was complete.
    fn write_image(&self, spec: &Arc<FieldSpec>, path: &Path, stamp: u64) -> io::Result<bool> {
        let mut image = None;
        loop {
            let fields = self.state.fields.read();
            let Some(index) = fields.index(&spec.path).filter(|index| Arc::ptr_eq(index.spec(), spec)) else {
                return Ok(false);
            };
            let mut writer =
                image.map_or_else(|| ImageWriter::create(index, path, stamp, self.state.slots.used_bound()), Ok)?;
            let ids = self.state.ids.read();
            if !writer.take(index, |slot| self.version_at(&fields, &ids, slot)) {
                return Ok(false);
            }
            drop((ids, fields));
            if writer.write()? {
                return writer.finish().map(|()| true);
            }
            image = Some(writer);
        }
    }

    /// Returns the version of the point whose values the field indexes have for a slot.
    fn version_at(&self, fields: &FieldSet, ids: &Ids, slot: Slot) -> Option<PointVersion> {
        let (_, vectors_version) = fields.present().contains(slot.0).then(|| self.state.slots.get(slot))??;
        Some(ids.version_at(slot, vectors_version))
    }

    pub(crate) fn unsaved_field_work(&self) -> (u64, u64) {
        let points = if self.state.fields.read().ready().next().is_some() { self.state.point_count() } else { 0 };
        (self.state.field_changes.load(Ordering::Acquire) / POINTS_PER_UNIT, points / POINTS_PER_UNIT)
    }
}

pub(super) fn folder(index_dir: &Path, stamp: u64) -> PathBuf {
    index_dir.join(format!("{PREFIX}{stamp}"))
}

/// The newest complete checkpoint, with its stamp. After a crash, there may be an incomplete one.
pub(super) fn newest(index_dir: &Path, stamps: &[u64]) -> Option<(PathBuf, u64)> {
    let folders = stamps.iter().rev().map(|stamp| (folder(index_dir, *stamp), *stamp));
    folders.into_iter().find(|(folder, _)| folder.join(SLOTS_FILE).exists())
}

/// Lets the next start compare the checkpoints in `index_dir` with the store, whose points are about to change outside the log.
pub(crate) fn distrust_checkpoints(index_dir: &Path) -> io::Result<()> {
    for folder in stamps(index_dir)?.into_iter().map(|stamp| folder(index_dir, stamp)) {
        if folder.join(EXACT_FILE).exists() {
            fs::remove_file(folder.join(EXACT_FILE))?;
            fs::File::open(folder)?.sync_all()?;
        }
    }
    Ok(())
}

/// Stamps of the checkpoints in `index_dir`, ascending. The first one creates the folder.
pub(super) fn stamps(index_dir: &Path) -> io::Result<Vec<u64>> {
    let mut stamps = Vec::new();
    let entries = match fs::read_dir(index_dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(stamps),
        entries => entries?,
    };
    for entry in entries {
        let name = entry?.file_name();
        stamps.extend(
            name.to_str().and_then(|name| name.strip_prefix(PREFIX)).and_then(|stamp| stamp.parse::<u64>().ok()),
        );
    }
    stamps.sort_unstable();
    Ok(stamps)
}

/// The file name for a vector or a field, whose own name may be too long or have any characters: the start of its bytes
/// in hex, and a checksum. A collision would cost time but not change a result, as loading a file checks what matters
/// for that.
pub(super) fn file(prefix: &str, name: &str) -> String {
    const BYTES_MAX: usize = 64;
    let hex = name.bytes().take(BYTES_MAX).fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    });
    format!("{prefix}-{hex}-{:08x}", crc32fast::hash(name.as_bytes()))
}

pub(crate) fn storage_error(path: &Path, error: &io::Error) -> StorageError {
    match error.kind() {
        io::ErrorKind::StorageFull => StorageError::OutOfDisk { path: path.to_owned() },
        _ => StorageError::Failed { path: path.to_owned(), what: error.to_string() },
    }
}
