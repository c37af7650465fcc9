//! Lets the indexes of a shard read their dense vectors and multivectors from its store.

use std::sync::{Arc, OnceLock};

use quiver_core::index::{VectorSettings, VectorSource};
use quiver_model::collection::Datatype;
use quiver_model::{PointId, Slot};
use quiver_paging::slots::Slots;
use quiver_storage::{DenseVectors, ShardStore, StorageError};

/// Creates the sources of one shard.
#[derive(Clone)]
pub(crate) struct VectorSources {
    store: ShardStore,
    slots: Arc<Slots>,
    /// The first error of any source.
    failure: Arc<OnceLock<StorageError>>,
}

struct Source {
    shard: VectorSources,
    stored_name: String,
    datatype: Datatype,
    is_multi: bool,
}

impl VectorSources {
    pub(crate) fn new(store: &ShardStore, slots: &Arc<Slots>) -> VectorSources {
        VectorSources { store: store.clone(), slots: Arc::clone(slots), failure: Arc::default() }
    }

    pub(crate) fn source(&self, stored_name: &str, settings: &VectorSettings) -> Box<dyn VectorSource> {
        let (datatype, is_multi) = match settings {
            VectorSettings::Dense(params) | VectorSettings::UnscaledDense(params) => (params.storage.datatype, false),
            VectorSettings::Multi(params) | VectorSettings::UnscaledMulti(params) => (params.storage.datatype, true),
            VectorSettings::Sparse => (Datatype::default(), false),
        };
        Box::new(Source { shard: self.clone(), stored_name: stored_name.to_owned(), datatype, is_multi })
    }

    pub(crate) fn failure(&self) -> Option<&StorageError> {
        self.failure.get()
    }
}

impl VectorSource for Source {
    fn read(&self, wanted: &[(Slot, u32)], len: &dyn Fn(usize) -> usize, take: &mut dyn FnMut(usize, &[f32], u32)) {
        let Source { shard, stored_name, datatype, is_multi } = self;
        let point =
            |(nth, (slot, checksum)): (usize, &(Slot, u32))| Some((nth, (shard.slots.get(*slot)?.0, *checksum)));
        wanted.iter().for_each(|(slot, _)| shard.slots.prefetch(*slot));
        let mut found = (Vec::with_capacity(wanted.len()), Vec::with_capacity(wanted.len()));
        found.extend(wanted.iter().enumerate().filter_map(point));
        let (positions, points): (Vec<usize>, Vec<(PointId, u32)>) = found;
        let bytes_per_value = match datatype {
            Datatype::Uint8 => 1,
            Datatype::Float16 => 2,
            _ => 4,
        };
        let vectors =
            DenseVectors { name: stored_name, is_multi: *is_multi, len: &|nth| len(positions[nth]), bytes_per_value };
        if let Err(error) =
            shard.store.read_vectors(vectors, &points, &mut |nth, vector, sum| take(positions[nth], vector, sum))
        {
            shard.failure.get_or_init(|| error);
        }
    }

    fn is_cached(&self) -> bool {
        self.shard.store.are_vectors_cached()
    }

    fn expect_reads(&self) {
        self.shard.store.expect_vector_reads();
    }
}
