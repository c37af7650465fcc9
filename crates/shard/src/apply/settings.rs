//! Applies the settings of vectors and payload indexes, which do not pass through the log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quiver_core::index::{Column, Tuning, VectorSettings};
use quiver_model::{Path, VectorName};
use quiver_paging::pager::Spill;
use quiver_storage::StorageError;

use super::Applier;
use crate::FieldSettings;
use crate::state::Metadata;
use crate::state::field_set::expiry_in;

/// The settings of a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct ShardSettings {
    /// By stored name; at most one for each name.
    pub vectors: BTreeMap<VectorName, VectorSettings>,
    /// How their indexes are used, by stored name. Missing ones have the default.
    pub tuning: BTreeMap<VectorName, Tuning>,
    /// The field indexes, by field.
    pub fields: BTreeMap<Path, FieldSettings>,
    /// Folder of this shard's checkpoints; created when there is something to store.
    pub index_dir: PathBuf,
    /// Moves indexes to files when the node's memory runs out. `None`: nothing does.
    pub spill: Option<Arc<Spill>>,
}

impl Applier {
    pub(crate) fn tune(&self, tuning: &BTreeMap<VectorName, Tuning>) {
        let _writer = self.writer.lock();
        self.state.settings.update(|settings| settings.tuning.clone_from(tuning));
        for (stored, column) in self.state.columns.read().iter() {
            column.tune(tuning.get(stored).copied().unwrap_or_default());
        }
    }

    pub(crate) fn reconfigure(&self, vectors: &BTreeMap<VectorName, VectorSettings>) -> Result<(), StorageError> {
        let _writer = self.writer.lock();
        let removed: Vec<(VectorName, Column)> = {
            let mut columns = self.state.columns.write();
            columns.extract_if(.., |stored, _| !vectors.contains_key(stored)).collect()
        };
        // Their vectors belong to the points until the log says that they were dropped.
        self.state.metadata.update(|Metadata { dropped, without_column, .. }| {
            without_column
                .extend(removed.iter().map(|(stored, _)| stored).filter(|stored| dropped.is_live(stored)).cloned());
        });
        drop(removed);
        for (stored, settings) in vectors {
            let old = self.state.columns.read().get(stored).cloned();
            if old.as_ref().is_some_and(|old| old.adopt(settings)) {
                continue;
            }
            if let Some(old) = old.as_ref().filter(|old| old.can_be_rebuilt_for(settings) && old.live_len() > 0) {
                // Index threads rebuild it. That takes more memory at first, so whatever is to be on disk moves there now.
                old.dense()
                    .zip(settings.params())
                    .iter()
                    .for_each(|(index, params)| index.keep_on_disk(params.storage));
                continue;
            }
            let source = |_: &_| self.state.sources.source(stored, settings);
            let new = Column::with_source(&self.state.slots, settings, &self.state.files, source);
            new.tune(self.state.settings.load().tuning_of(stored));
            if old.is_some_and(|old| old.live_len() > 0) || self.state.metadata.load().without_column.contains(stored) {
                self.fill(stored, &new)?;
            }
            let replaced = self.state.replace_column(stored, new);
            self.state.metadata.update(|metadata| _ = metadata.without_column.remove(stored));
            // Freed without the lock, as that takes a while.
            drop(replaced);
        }
        self.state.settings.update(|settings| settings.vectors.clone_from(vectors));
        Ok(())
    }

    /// Fills a new column from the store. The caller holds `writer`.
    fn fill(&self, stored: &str, column: &Column) -> Result<(), StorageError> {
        for item in self.state.store.view().iter_vectors(None) {
            let (id, name, vector) = item?;
            if name == stored
                && let Some(location) = self.state.location_of(&id)
            {
                column.put(location.slot, &vector);
            }
        }
        Ok(())
    }

    pub(crate) fn reconfigure_fields(&self, wanted: &BTreeMap<Path, FieldSettings>) {
        let _writer = self.writer.lock();
        let removed = self.state.fields.write().configure(wanted, &self.state.files);
        self.state.settings.update(|settings| settings.expiry = expiry_in(wanted));
        // Freed without the lock, as that takes a while.
        drop(removed);
    }
}
