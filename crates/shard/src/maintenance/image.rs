//! The indexes in the *image* of a shard, which is the directory that [`Replica::export`](crate::Replica::export) writes.
//!
//! An image has a dump of the stored points and the files of the newest checkpoint. A checkpoint names each point by its ID and version,
//! so it is of use with the points of any other moment too. An archive can therefore update the two halves separately.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quiver_core::index::{SavedLinks, VECTORS_SUFFIX, VectorSettings};
use quiver_model::vector::split_stored_name;
use quiver_model::{CollectionConfig, Slot, VectorName};
use quiver_paging::slots::{Ids, Slots};
use quiver_storage::{PointHead, StorageError};

use super::checkpoint::{PREFIX, SLOTS_FILE, file, newest, stamps};
use super::coverage::{APPLIED_FILE, EXACT_FILE};
use super::dump::PointsView;
use super::graphs::{GraphPart, show_rows};
use super::{Maintenance, SWEEP_KEYS_MAX};
use crate::ReadError;
use crate::state::dropped::Dropped;
use crate::state_entry::StateEntry;

/// In an image, this separates the name of the checkpoint from that of its file.
const SEPARATOR: char = '.';

/// Graphs are nearly complete if they lack at most one vector in this many.
const LACKING_ONE_IN: u64 = 16;

impl Maintenance {
    pub(crate) fn linked_checkpoint(&self) -> Option<u64> {
        self.checkpoints.newest.try_lock()?.linked_at
    }

    /// Returns whether the graphs have nearly all vectors.
    pub(super) fn is_nearly_linked(&self) -> bool {
        let status = self.state.status();
        status.tail_vector_count * LACKING_ONE_IN <= status.indexed_vector_count
    }

    pub(crate) fn export_checkpoint(&self, image: &Path) -> io::Result<Option<u64>> {
        // No checkpoint is written or removed while this lock is held.
        let known = self.checkpoints.newest.lock();
        let Some((folder, stamp)) = newest(&self.state.files.folder, &stamps(&self.state.files.folder)?) else {
            return Ok(None);
        };
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            // The first is a copy of the vectors that an earlier release has left, and the second can change.
            let is_fixed = |name: &String| !name.ends_with(VECTORS_SUFFIX) && name != EXACT_FILE;
            if let Some(name) = entry.file_name().into_string().ok().filter(is_fixed) {
                link(&entry.path(), &image.join(format!("{PREFIX}{stamp}{SEPARATOR}{name}")))?;
            }
        }
        Ok(known.linked_at)
    }

    /// See [`Replica::fit_vectors`](crate::Replica::fit_vectors).
    pub(crate) fn fit_vectors(&self, config: &CollectionConfig) -> Result<(), StorageError> {
        let (store, metadata) = (&self.state.store, self.state.metadata.load());
        let (names, dropped) = (config.stored_names(), Dropped(config.dropped_vectors.clone()));
        if metadata.dropped == dropped && metadata.without_column.is_subset(&names) {
            return Ok(());
        }
        let is_unwanted = |stored: &str| !names.contains(stored) || !metadata.dropped.is_live(stored);
        let mut from = None;
        while let Some(next) = store.remove_vectors(from, SWEEP_KEYS_MAX, &is_unwanted)? {
            from = Some(next);
        }
        let mut batch = store.batch();
        dropped.put(&mut batch);
        store.commit(batch)
    }
}

/// Links the checkpoint in `image` into `index_dir`, where no shard is open.
pub(crate) fn import_checkpoint(image: &Path, index_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(image)? {
        let entry = entry?;
        let name = entry.file_name();
        if let Some(path) = place_in_checkpoint(&name.to_string_lossy(), index_dir)? {
            link(&entry.path(), &path)?;
        }
    }
    Ok(())
}

/// Returns where a file of an image belongs, and creates its directory. It returns `None` if the file is not part of a checkpoint.
pub(super) fn place_in_checkpoint(name: &str, index_dir: &Path) -> io::Result<Option<PathBuf>> {
    let parts = name.split_once(SEPARATOR).filter(|_| name.starts_with(PREFIX) && !name.contains('/'));
    let Some((folder, file)) = parts else { return Ok(None) };
    fs::create_dir_all(index_dir.join(folder))?;
    Ok(Some(index_dir.join(folder).join(file)))
}

/// Makes the checkpoint in `image` usable with points that may be older than it.
pub fn distrust_image(image: &Path) -> io::Result<()> {
    for entry in fs::read_dir(image)? {
        let path = entry?.path();
        if path.extension().is_some_and(|file| file == APPLIED_FILE) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Gives a file that never changes a second name, or copies it.
fn link(file: &Path, other: &Path) -> io::Result<()> {
    fs::hard_link(file, other).or_else(|_| fs::copy(file, other).map(|_| ()))
}

/// The graphs in an image, for a shard that gets the same points with other versions.
pub struct ImageGraphs {
    ids: Ids,
    /// By the names that clients know.
    graphs: BTreeMap<VectorName, SavedLinks>,
}

impl ImageGraphs {
    /// Reads the graphs of these vectors. Those that are missing or corrupted are left out.
    pub fn read(image: &Path, vectors: &BTreeMap<VectorName, VectorSettings>) -> io::Result<ImageGraphs> {
        import_checkpoint(image, image)?;
        let (folder, stamp) = newest(image, &stamps(image)?).ok_or_else(|| io::Error::other("it has no checkpoint"))?;
        let slots = Slots::load(None, &folder.join(SLOTS_FILE), stamp).map_err(io::Error::other)?;
        let read = |(stored, settings): (&VectorName, &VectorSettings)| {
            let VectorSettings::Dense(params) = settings else { return None };
            let links =
                SavedLinks::read(&folder.join(file(settings.checkpoint_kind()?, stored)), params, stamp).ok()?;
            Some((split_stored_name(stored).0.to_owned(), links))
        };
        Ok(ImageGraphs { ids: Ids::new(Arc::new(slots)), graphs: vectors.iter().filter_map(read).collect() })
    }

    /// Returns the part that precedes the points.
    pub fn begin(&self) -> GraphPart {
        GraphPart::Begin { names: self.graphs.keys().cloned().collect() }
    }

    /// Passes the parts that follow these points to `show`. A graph is left out if too many of its paths lead through other points.
    pub fn show_for<E: From<ReadError>>(
        &self,
        points: &PointsView<'_>,
        show: &mut dyn FnMut(GraphPart) -> Result<(), E>,
    ) -> Result<(), E> {
        let slot_of = |(id, head): (_, PointHead)| {
            self.ids.get(&id).filter(|saved| saved.version == head.vectors_version).map(|saved| saved.slot)
        };
        let slots: Result<Vec<Option<Slot>>, _> = points.view.iter_heads(None).map(|head| head.map(slot_of)).collect();
        let slots = slots.map_err(ReadError::Storage)?;
        for (name, links) in &self.graphs {
            let kept = slots.iter().flatten().filter(|slot| links.linked().contains(**slot)).count();
            if (links.linked().count() - kept) as u64 * LACKING_ONE_IN <= kept as u64 {
                show_rows(name, &slots, links.degree(), |slot| links.neighbors(slot), show)?;
            }
        }
        show(GraphPart::End)
    }
}
