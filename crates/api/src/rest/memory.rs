//! Where memory goes: `/collections/{name}/memory`, and the metrics of a node.

use quiver_core::index::{IndexMemory, Usage};
use quiver_core::memory::Resident;
use quiver_service::{MemoryUsage, NodeMemory};
use schemars::JsonSchema;
use serde::Serialize;

use super::call::Call;
use super::envelope::{Envelope, answer};
use super::exposition::{Exposition, Labels};

/// The memory usage of a collection, in bytes. Memory that all shards of a node share (caches, memtables) is not
/// included. `components` is the full breakdown. The fields after it repeat the same figures in the form that Qdrant's
/// web UI reads.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CollectionMemory")]
pub(super) struct Memory {
    total_bytes: u64,
    components: Vec<Component>,
    total: Ram,
    vectors: Vec<VectorMemory>,
    sparse_vectors: Vec<VectorMemory>,
    payload_index: Vec<FieldMemory>,
}

/// One part of a collection.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemoryComponent")]
struct Component {
    kind: Kind,
    /// The name of the vector or the field; empty for ids and slots.
    name: String,
    /// Excludes the page cache.
    memory_bytes: u64,
    /// In memory-mapped files, because of the collection's settings or a lack of memory.
    disk_bytes: u64,
    /// For a vector index: its quantized vectors.
    #[serde(skip_serializing_if = "Option::is_none")]
    codes: Option<Place>,
    /// For a vector index: its graph or its posting lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<Place>,
    /// For a vector index that is an IVF index in some shards: its lists and centroids.
    #[serde(skip_serializing_if = "Option::is_none")]
    lists: Option<Place>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemoryPlacement")]
struct Place {
    memory_bytes: u64,
    disk_bytes: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemoryComponentKind")]
#[serde(rename_all = "snake_case")]
enum Kind {
    PayloadIndex,
    Vectors,
    VectorIndex,
    Ids,
    Slots,
}

#[derive(Serialize, JsonSchema)]
struct Ram {
    ram_bytes: u64,
}

#[derive(Serialize, JsonSchema)]
struct VectorMemory {
    name: String,
    storage: Ram,
    index: Ram,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "IndexMemory")]
struct FieldMemory {
    name: String,
    usage: Ram,
}

impl Component {
    fn new(kind: Kind, name: &str, usage: Usage) -> Component {
        let (memory_bytes, disk_bytes) = (usage.memory_bytes, usage.file_bytes);
        Component { kind, name: name.to_owned(), memory_bytes, disk_bytes, codes: None, links: None, lists: None }
    }

    fn of_index(name: &str, IndexMemory { codes, links, lists, .. }: IndexMemory) -> Component {
        let place = |usage: Usage| Some(Place { memory_bytes: usage.memory_bytes, disk_bytes: usage.file_bytes });
        let whole = Component::new(Kind::VectorIndex, name, codes + links + lists);
        let lists = place(lists).filter(|place| place.memory_bytes > 0);
        Component { codes: place(codes), links: place(links), lists, ..whole }
    }
}

pub(super) async fn of_collection(call: Call<String>) -> Envelope<Memory> {
    let deadline = call.deadline()?;
    let MemoryUsage { parts, sparse } = call.service.memory_usage(&call.path, deadline).await?;
    let of_vector = |(name, of): (&String, &IndexMemory)| VectorMemory {
        name: name.clone(),
        storage: Ram { ram_bytes: of.vectors.memory_bytes },
        index: Ram { ram_bytes: (of.codes + of.links + of.lists).memory_bytes },
    };
    let (sparse_vectors, vectors) = parts.vectors.iter().map(of_vector).partition(|one| sparse.contains(&one.name));
    let fields = || parts.fields.iter().map(|(path, usage)| (path.to_string(), *usage));
    let payload_index =
        fields().map(|(name, of)| FieldMemory { name, usage: Ram { ram_bytes: of.memory_bytes } }).collect();

    let mut components = Vec::new();
    components.extend(parts.vectors.iter().map(|(name, of)| Component::new(Kind::Vectors, name, of.vectors)));
    components.extend(parts.vectors.iter().map(|(name, of)| Component::of_index(name, *of)));
    components.extend(fields().map(|(name, usage)| Component::new(Kind::PayloadIndex, &name, usage)));
    components.push(Component::new(Kind::Ids, "", parts.ids));
    components.push(Component::new(Kind::Slots, "", parts.of_indexes().slots));
    let total_bytes = components.iter().map(|component| component.memory_bytes).sum();
    let total = Ram { ram_bytes: total_bytes };
    answer(call.started, Memory { total_bytes, components, total, vectors, sparse_vectors, payload_index })
}

/// Writes the parts of this process's resident memory, and of its indexes in files.
pub(super) fn write_metrics(text: &mut Exposition, node: &NodeMemory, resident: Option<Resident>) {
    let IndexMemory { vectors, codes, links, lists, slots } = node.indexes;
    let of_indexes = [
        ("vectors", vectors),
        ("codes", codes),
        ("links", links),
        ("lists", lists),
        ("slots", slots),
        ("ids", node.ids),
        ("field_indexes", node.fields),
    ];
    let mut parts = of_indexes.map(|(part, usage)| (part, usage.memory_bytes)).to_vec();
    parts.extend([
        ("block_caches", node.databases.block_cache_bytes),
        ("memtables", node.databases.memtable_bytes),
        ("table_indexes", node.databases.table_index_bytes),
    ]);
    if let Some(resident) = resident {
        let known: u64 = parts.iter().map(|(_, bytes)| bytes).sum();
        let rest = resident.anonymous_bytes.saturating_sub(known);
        let mapped: u64 = of_indexes.iter().map(|(_, usage)| usage.mapped_bytes).sum();
        let buffers = node.heap_bytes.map_or(rest, |heap| (heap + mapped).saturating_sub(known).min(rest));
        parts.extend([("buffers", buffers), ("allocator", rest - buffers), ("page_cache", resident.file_bytes)]);
    }
    let mut gauge = text.gauge("quiver_memory_bytes", "resident memory of the process, by part");
    for (part, bytes) in parts {
        gauge.sample(&Labels::new(&[("part", part)]), bytes as f64);
    }
    let mut gauge =
        text.gauge("quiver_index_file_bytes", "parts of indexes that are in mapped files instead of memory");
    for (part, usage) in
        [("vectors", vectors), ("codes", codes), ("links", links), ("ids", node.ids), ("field_indexes", node.fields)]
    {
        gauge.sample(&Labels::new(&[("part", part)]), usage.file_bytes as f64);
    }
}

/// Writes the metrics of the memory that requests take.
pub(super) fn write_request_metrics(text: &mut Exposition, budget: &quiver_meter::Budget) {
    text.gauge("quiver_request_memory_bytes", "memory of the requests in progress and of unsent responses")
        .sample(&Labels::new(&[]), (budget.held_bytes() + budget.transit_bytes()) as f64);
    text.counter("quiver_request_allocated_bytes_total", "bytes that finished requests have allocated")
        .sample(&Labels::new(&[]), budget.allocated_bytes() as f64);
}
