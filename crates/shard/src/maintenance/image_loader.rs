//! Loads an [image](super::image) into a new shard without a log. The caller must trust the image, because nothing here verifies its indexes.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use quiver_model::{CollectionConfig, PointVersion};
use quiver_storage::{DUMP_FILE, PointHead, ShardStore, SortedPoints, StorageError};

use super::checkpoint::storage_error;
use super::image::{import_checkpoint, place_in_checkpoint};
use crate::command::plain_upsert;
use crate::resharding::ReshardingState;
use crate::state::dropped::Dropped;
use crate::state::lost::LostPoints;
use crate::state_entry::StateEntry;

/// The files of a checkpoint are written in pieces of this size.
const WRITE_BYTES: usize = 1 << 20;

/// Fills a shard that is not open from the files of an image, as they arrive.
pub struct ImageLoader {
    store: ShardStore,
    index_dir: PathBuf,
    has_points: bool,
}

impl ImageLoader {
    /// The shard must be empty. It gets a position at once, so that an interrupted load is found and removed like any other shard.
    pub fn new(store: ShardStore, index_dir: PathBuf) -> Result<ImageLoader, StorageError> {
        crate::replica::remove_folder(&index_dir)?;
        let mut batch = store.batch();
        batch.set_position(&[]);
        store.commit(batch)?;
        Ok(ImageLoader { store, index_dir, has_points: false })
    }

    /// Takes a file of `len` bytes. Those of a checkpoint may also come in several pieces.
    pub fn add(&mut self, name: &str, len: u64, data: &mut dyn Read) -> Result<(), StorageError> {
        if name == DUMP_FILE {
            self.has_points = true;
            return self.store.load_stream(data, len);
        }
        let mut save = || match place_in_checkpoint(name, &self.index_dir)? {
            Some(path) => {
                let mut file =
                    BufWriter::with_capacity(WRITE_BYTES, File::options().create(true).append(true).open(path)?);
                io::copy(data, &mut file).and_then(|_| file.flush())
            }
            None => Ok(()),
        };
        save().map_err(|error| storage_error(&self.index_dir, &error))
    }

    /// Takes the files of the checkpoint in the directory `image`.
    pub fn add_checkpoint(&self, image: &Path) -> Result<(), StorageError> {
        import_checkpoint(image, &self.index_dir).map_err(|error| storage_error(&self.index_dir, &error))
    }

    /// Returns the points of a block of a snapshot, with their [versions](crate::PointsView::versions).
    pub fn points_of(
        &self,
        config: &CollectionConfig,
        upsert: &[u8],
        versions: &[[PointVersion; 2]],
    ) -> Result<SortedPoints, StorageError> {
        let points = plain_upsert(upsert, |id, vectors, payload: &[u8]| (id, vectors, payload));
        let invalid = || StorageError::Failed { path: DUMP_FILE.into(), what: "a block has other points".to_owned() };
        let points = points.filter(|points| points.len() == versions.len()).ok_or_else(invalid)?;
        // Keys and the indices of sparse vectors take more room than in the block.
        let mut sorted = self.store.sorted_points(2 * upsert.len());
        for ((id, vectors, payload), &[version, vectors_version]) in points.iter().zip(versions) {
            let vectors = vectors.iter().map(|(name, vector)| (config.stored_name(name), vector)).collect();
            sorted.push(id, &PointHead { version, vectors_version }, payload, vectors);
        }
        Ok(sorted)
    }

    /// Returns the store, for a caller that writes the points itself.
    pub fn store(&self) -> &ShardStore {
        &self.store
    }

    /// Notes that all points are there without a dump, and that they have the vectors of these settings.
    pub fn end_points(&mut self, config: &CollectionConfig) -> Result<(), StorageError> {
        self.has_points = true;
        let mut batch = self.store.batch();
        Dropped(config.dropped_vectors.clone()).put(&mut batch);
        LostPoints::default().put(&mut batch);
        self.store.commit(batch)
    }

    /// Removes the fence that the image may have, and makes the shard durable at `position`.
    pub fn finish(self, position: &[u8]) -> Result<(), StorageError> {
        if !self.has_points {
            return Err(StorageError::Failed { path: DUMP_FILE.into(), what: "the file is missing".to_owned() });
        }
        let mut batch = self.store.batch();
        ReshardingState::default().put(&mut batch);
        batch.set_position(position);
        self.store.commit(batch)?;
        self.store.flush()
    }
}
