//! Lets the dense indexes of a shard read their vectors from its store.

use std::sync::{Arc, OnceLock};

use quiver_core::index::{IndexParams, VectorSource};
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
    params: IndexParams,
}

impl VectorSources {
    pub(crate) fn new(store: &ShardStore, slots: &Arc<Slots>) -> VectorSources {
        VectorSources { store: store.clone(), slots: Arc::clone(slots), failure: Arc::default() }
    }

    pub(crate) fn source(&self, stored_name: &str, params: &IndexParams) -> Box<dyn VectorSource> {
        Box::new(Source { shard: self.clone(), stored_name: stored_name.to_owned(), params: *params })
    }

    pub(crate) fn failure(&self) -> Option<&StorageError> {
        self.failure.get()
    }
}

impl VectorSource for Source {
    fn read(&self, wanted: &[(Slot, u32)], take: &mut dyn FnMut(usize, &[f32], u32)) {
        let Source { shard, stored_name, params } = self;
        let point =
            |(nth, (slot, checksum)): (usize, &(Slot, u32))| Some((nth, (shard.slots.get(*slot)?.0, *checksum)));
        wanted.iter().for_each(|(slot, _)| shard.slots.prefetch(*slot));
        let mut found = (Vec::with_capacity(wanted.len()), Vec::with_capacity(wanted.len()));
        found.extend(wanted.iter().enumerate().filter_map(point));
        let (positions, points): (Vec<usize>, Vec<(PointId, u32)>) = found;
        let bytes_per_dimension = match params.storage.datatype {
            Datatype::Uint8 => 1,
            Datatype::Float16 => 2,
            _ => 4,
        };
        let vectors = DenseVectors { name: stored_name, dimensions: params.dim, bytes_per_dimension };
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
