//! Where memory goes: what the shards of a collection take, on whichever nodes they are, and all of this node's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use parking_lot::Mutex;
use quiver_control::ReadKind;
use quiver_core::index::{IndexMemory, Stop, Usage};
use quiver_core::memory;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::ANY_REPLICA;
use quiver_engine::{Reach, ReadOptions, with_deadline};
use quiver_model::{Path, VectorName};
use quiver_shard::{ReadError, Shard, ShardMemory};
use quiver_storage::DbMemory;
use serde::{Deserialize, Serialize};

use crate::{Admin, EngineError, Error};

/// A node's figures are used for so many times as long as they took to find, which grows with sparse vectors and field indexes.
const KEPT_PER_MEASURED: u32 = 100;

/// A collection's use of memory, with one replica of each shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    pub parts: ShardMemory,
    /// Which of the vectors are sparse.
    pub sparse: BTreeSet<VectorName>,
}

/// A node's use of memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeMemory {
    /// Of all vectors of its shards.
    pub indexes: IndexMemory,
    pub ids: Usage,
    pub fields: Usage,
    /// Of both databases.
    pub databases: DbMemory,
    /// All that is allocated in the heap. `None`: the allocator does not tell.
    pub heap_bytes: Option<u64>,
}

/// The last [`NodeMemory`], and until when it is used. Locked while the next one is found.
#[derive(Default)]
pub(crate) struct LastNodeMemory(Mutex<Option<(NodeMemory, Instant)>>);

impl Admin {
    /// The collection's use of memory.
    pub async fn memory_usage(&self, name: &str, deadline: Option<Instant>) -> Result<MemoryUsage, Error> {
        let _call = self.control.begin_request()?;
        let route =
            with_deadline(deadline, "waiting for the collection", self.engine.route_to(name, Reach::Active)).await?;
        let options = ReadOptions { deadline, ..ANY_REPLICA };
        let of_shards = match self.engine.read_all_shards(&route, MemoryPartsRead, options).await {
            // Nodes of an earlier version do not know this read.
            Err(EngineError::Unavailable { .. }) => self
                .engine
                .read_all_shards(&route, MemoryRead, options)
                .await?
                .into_iter()
                .map(ShardMemory::from)
                .collect(),
            of_shards => of_shards?,
        };
        let sparse = route.collection.config.sparse_vectors.iter().flat_map(BTreeMap::keys).cloned().collect();
        let mut parts = ShardMemory::default();
        of_shards.into_iter().for_each(|of_shard| parts.add(of_shard));
        Ok(MemoryUsage { parts, sparse })
    }

    /// This node's use of memory, now or a short while ago. Blocks while it is found.
    pub fn node_memory(&self) -> NodeMemory {
        let (mut last, began) = (self.last_memory.0.lock(), Instant::now());
        if let Some((memory, _)) = last.filter(|(_, until)| began < *until) {
            return memory;
        }
        let shards: Vec<_> = self.control.replicas().all_running().iter().map(|running| running.shard()).collect();
        let mut all = ShardMemory::default();
        shards.into_iter().for_each(|shard| all.add(shard.memory()));
        let memory = NodeMemory {
            indexes: all.of_indexes(),
            ids: all.ids,
            fields: all.fields.values().copied().sum(),
            databases: self.control.storage().memory(),
            heap_bytes: memory::heap_bytes(),
        };
        *last = Some((memory, began + began.elapsed() * KEPT_PER_MEASURED));
        memory
    }
}

/// A shard's use of memory.
#[derive(Serialize, Deserialize)]
pub struct MemoryPartsRead;

impl ShardRead for MemoryPartsRead {
    const WHAT: &'static str = "measuring memory";
    const KIND: ReadKind = ReadKind::MemoryParts;
    type Part = ShardMemory;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<ShardMemory, ReadError> {
        Ok(shard.memory())
    }
}

/// The same, as far as earlier versions know it.
#[derive(Serialize, Deserialize)]
pub struct MemoryRead;

#[derive(Serialize, Deserialize)]
pub struct IndexBytes {
    /// For each vector: bytes of its values, and of codes, links and posting lists.
    vectors: Vec<(VectorName, u64, u64)>,
    fields: Vec<(Path, u64)>,
}

impl ShardRead for MemoryRead {
    const WHAT: &'static str = "measuring memory";
    const KIND: ReadKind = ReadKind::Memory;
    type Part = IndexBytes;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<IndexBytes, ReadError> {
        let ShardMemory { vectors, fields, .. } = shard.memory();
        let bytes = |(name, of): (_, IndexMemory)| {
            (name, of.vectors.memory_bytes, (of.codes + of.links + of.lists).memory_bytes)
        };
        let fields = fields.into_iter().map(|(path, usage)| (path, usage.memory_bytes)).collect();
        Ok(IndexBytes { vectors: vectors.into_iter().map(bytes).collect(), fields })
    }
}

impl From<IndexBytes> for ShardMemory {
    fn from(IndexBytes { vectors, fields }: IndexBytes) -> ShardMemory {
        let usage = |memory_bytes| Usage { memory_bytes, ..Usage::default() };
        let of_vector = |(name, vectors, others)| {
            (name, IndexMemory { vectors: usage(vectors), links: usage(others), ..IndexMemory::default() })
        };
        let vectors = vectors.into_iter().map(of_vector).collect();
        let fields = fields.into_iter().map(|(path, bytes)| (path, usage(bytes))).collect();
        ShardMemory { vectors, fields, ..ShardMemory::default() }
    }
}
