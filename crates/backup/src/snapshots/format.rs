//! The file format of snapshots, which are written and read in one pass, block by block.
//!
//! Layout: `QVRSNAP` and a format version (8 bytes), then blocks: kind (1 byte), length and CRC-32 (4 bytes each,
//! little-endian), content. The CRC covers kind and content. Blocks come in this order:
//!
//! 1. the kind of snapshot ([`Contents`], JSON); a partial one of a shard says which ranges of ids it has;
//! 2. per collection: its name, configuration and shards ([`CollectionHeader`], JSON);
//! 3. per shard of it: its position in that list (4 bytes), then its points as upserts, encoded as in a shard's log;
//!    in format 6, the parts of its graphs ([`GraphPart`], postcard) come before and after the points;
//!    in format 7, there may also be sealed blocks (`seal`) before, between and after the blocks of points;
//! 4. at the end the number of points (8 bytes). A file without it is truncated; data after it are an error.
//!
//! A shard on another node is sent as a *part*: the same first 8 bytes, its blocks of points, and the number of points. Its
//! blocks are copied into the file unchanged.
//!
//! Headers are JSON. In files of format 2 settings are as the first version has them (`cluster::format1`), in files of
//! format 3, which are written only if that lacks a setting, as in the `meta` group's state. Format 4 is 3 with the points
//! of data format 2, whose ids may be texts. Format 5 is 4 with `require_tenant_filter` in the strict mode of a collection: earlier
//! versions refuse such a file, instead of recovering the collection without its restriction. Format 6 is 5 with graphs,
//! and format 7 is 6 with sealed shards.
//!
//! Files are not trusted: all that [`Reader`] returns is checked against its collection, including the shard that each id
//! belongs to.
//!
//! Vectors have their plain names here, not the stored ones. These depend on how often a name was dropped before, which may
//! differ in the collection that the snapshot is recovered to.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};

use quiver_cluster::{ColdParts, Collection, ShardPlace, format1, shard_of_slot};
use quiver_core::index::Stop;
use quiver_engine::SHARDS_PER_COLLECTION_MAX;
use quiver_engine::checks::{SHARD_KEYS_MAX, check_stored};
use quiver_model::collection::{
    CollectionConfig, CollectionName, DIM_MAX, DIM_MIN, HNSW_EF_CONSTRUCT_MAX, HNSW_M_MAX, HnswConfigDiff, ShardKey,
    ShardingMethod,
};
use quiver_model::field_index::FieldIndexSchema;
use quiver_model::payload::{PAYLOAD_DEPTH_MAX, depth_of};
use quiver_model::vector::split_stored_name;
use quiver_model::write::UpsertMode;
use quiver_model::{NamedVectors, Path, PointId, VectorName};
use quiver_shard::{
    GraphPart, ImageGraphs, PointsView, Shard, StoredPoint, decode_plain_vectors, encode_stored_upsert, upserted_points,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::SnapshotError;
use super::ranges::Ranges;
use super::seal::Sealer;

const MAGIC: &[u8; 7] = b"QVRSNAP";
/// The format that the first version reads. Before it there were no snapshots of shards and nodes.
const FORMAT_2: u8 = 2;
const FORMAT_3: u8 = 3;
const FORMAT_4: u8 = 4;
const FORMAT_5: u8 = 5;
const FORMAT_6: u8 = 6;
const FORMAT_7: u8 = 7;

const KIND_CONTENTS: u8 = 1;
pub(super) const KIND_POINTS: u8 = 2;
const KIND_END: u8 = 3;
const KIND_COLLECTION: u8 = 4;
const KIND_SHARD: u8 = 5;
const KIND_GRAPH: u8 = 6;
pub(super) const KIND_SEAL: u8 = 7;
pub(super) const KIND_SEALED: u8 = 8;

/// Points per block, and their bytes unless a single one is larger, which has no limit: each change may add to its payload. A block
/// becomes a log entry at the recovery, behind which others wait.
const BLOCK_POINTS_MAX: usize = 128;
const BLOCK_POINT_BYTES_MAX: usize = 1 << 20;

/// The kind of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Contents {
    Collection,
    /// One shard of a collection.
    Shard {
        /// Its number in the collection, as the protocol shows it.
        number: u64,
    },
    /// The points of a shard where they differ from those of another copy of it.
    PartialShard {
        /// As above.
        number: u64,
        ranges: Ranges,
    },
    /// All collections.
    Node {
        /// Collection by alias.
        aliases: BTreeMap<String, String>,
    },
}

/// A collection without its points.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CollectionHeader {
    pub(super) name: String,
    config: CollectionConfig,
    shards: Vec<ShardHeader>,
}

/// A [`CollectionHeader`] in files of [`FORMAT_2`].
#[derive(Serialize, Deserialize)]
struct Format2Header {
    name: String,
    /// Without the field indexes.
    #[serde(with = "format1::always")]
    config: CollectionConfig,
    #[serde(with = "format1::always")]
    field_indexes: BTreeMap<Path, FieldIndexSchema>,
    shards: Vec<ShardHeader>,
}

/// A shard's key and range of hash slots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ShardHeader {
    key: Option<ShardKey>,
    range: u32,
    range_count: u32,
    /// That of its key, if it differs from the collection's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replication_factor: Option<u32>,
}

/// A shard key to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyHeader {
    pub(crate) key: ShardKey,
    pub(crate) shard_count: u32,
    /// `None`: the collection's.
    pub(crate) replication_factor: Option<u32>,
}

impl ShardHeader {
    fn of_active(collection: &Collection, ShardPlace { key, range, range_count }: ShardPlace) -> ShardHeader {
        let replication_factor = key.as_ref().and_then(|key| collection.key_factors.get(key)).copied();
        ShardHeader { key, range: range as u32, range_count: range_count as u32, replication_factor }
    }
}

impl CollectionHeader {
    /// Lists the active shards, in the collection's order.
    pub fn new(collection: &Collection) -> CollectionHeader {
        CollectionHeader::with_cold(collection, None).0
    }

    /// Lists the active and the cold shards, and also returns their numbers.
    pub(super) fn with_cold(collection: &Collection, cold: Option<&ColdParts>) -> (CollectionHeader, Vec<u64>) {
        let active = collection.shards.iter().filter_map(|id| {
            Some((collection.shard_number(*id), ShardHeader::of_active(collection, collection.place(*id)?)))
        });
        let mut shards: Vec<(u64, ShardHeader)> = active.collect();
        if let Some(cold) = cold {
            for (key, part) in cold.iter() {
                let (range_count, replication_factor) = (part.shards.len() as u32, part.replication_factor);
                let header = |range: u32| ShardHeader { key: key.clone(), range, range_count, replication_factor };
                shards.extend(part.shards.iter().zip(0..).map(|(shard, range)| (shard.number, header(range))));
            }
            shards.sort_by_key(|(number, _)| *number);
        }
        let (numbers, shards) = shards.into_iter().unzip();
        (CollectionHeader::of_shards(collection, shards), numbers)
    }

    /// Lists only the shards that have the key of an active shard, so that its position is its range.
    pub(super) fn of_key(collection: &Collection, place: &ShardPlace) -> CollectionHeader {
        let shard = |range| ShardHeader::of_active(collection, ShardPlace { range, ..place.clone() });
        CollectionHeader::of_shards(collection, (0..place.range_count).map(shard).collect())
    }

    fn of_shards(collection: &Collection, shards: Vec<ShardHeader>) -> CollectionHeader {
        let mut config = collection.config.clone();
        config.dropped_vectors.clear();
        config.remove_lineage();
        CollectionHeader { name: collection.name.clone(), config, shards }
    }

    /// In [`FORMAT_2`]. Fails if that lacks a setting.
    fn in_format_2(&self) -> Result<Vec<u8>, SnapshotError> {
        let CollectionHeader { name, mut config, shards } = self.clone();
        let field_indexes = std::mem::take(&mut config.field_indexes);
        json(&Format2Header { name, config, field_indexes, shards })
    }

    /// In the order of the shards, so that the new shards get their numbers in that order.
    pub(super) fn keys(&self) -> Vec<KeyHeader> {
        let key = |shard: &ShardHeader| {
            let (shard_count, replication_factor) = (shard.range_count, shard.replication_factor);
            Some(KeyHeader { key: shard.key.clone()?, shard_count, replication_factor })
        };
        self.shards.iter().filter(|shard| shard.range == 0).filter_map(key).collect()
    }

    /// Returns the place of the shard at this position.
    pub(super) fn place(&self, at: usize) -> Option<ShardPlace> {
        self.shards.get(at).map(|shard| ShardPlace {
            key: shard.key.clone(),
            range: shard.range as usize,
            range_count: shard.range_count as usize,
        })
    }

    pub(super) fn config(&self) -> &CollectionConfig {
        &self.config
    }

    /// Decodes and checks the header.
    fn parse(json: &[u8], format: u8) -> Result<CollectionHeader, SnapshotError> {
        let header = match format {
            FORMAT_2 => serde_json::from_slice(json).map(|Format2Header { name, config, field_indexes, shards }| {
                CollectionHeader { name, config: CollectionConfig { field_indexes, ..config }, shards }
            }),
            _ => serde_json::from_slice(json),
        };
        let mut header = header.map_err(|_| SnapshotError::Damaged("the header of a collection is not readable"))?;
        header.config.dropped_vectors.clear();
        header.check().map_err(SnapshotError::Damaged)?;
        Ok(header)
    }

    /// Repeats the checks of `api` for new collections that the server depends on.
    fn check(&self) -> Result<(), &'static str> {
        if CollectionName::new(&self.name).is_err() {
            return Err("a collection's name is invalid");
        }
        let counts = [self.config.shard_number, self.config.replication_factor, self.config.write_consistency_factor];
        let of_keys = self.shards.iter().filter_map(|shard| shard.replication_factor);
        if counts.into_iter().chain(of_keys).any(|count| count == 0)
            || self.config.shard_number > SHARDS_PER_COLLECTION_MAX
        {
            return Err("a collection's number of shards or replicas is out of range");
        }
        let hnsw_fits = |hnsw: &HnswConfigDiff| {
            hnsw.m.is_none_or(|m| m <= HNSW_M_MAX)
                && hnsw.ef_construct.is_none_or(|ef| (4..=HNSW_EF_CONSTRUCT_MAX).contains(&ef))
        };
        let vectors = &self.config.vectors.by_name;
        if self.config.vectors.is_single && !vectors.keys().eq([""]) {
            return Err("a collection's only vector has a name");
        }
        if !vectors.values().all(|vector| (DIM_MIN..=DIM_MAX).contains(&vector.dim))
            || !vectors.values().filter_map(|vector| vector.hnsw.as_ref()).all(hnsw_fits)
            || !hnsw_fits(&self.config.hnsw)
        {
            return Err("a collection's vectors are out of range");
        }
        if self.config.sparse_vectors.iter().flatten().any(|(name, _)| name.is_empty() || vectors.contains_key(name)) {
            return Err("two vectors of a collection have the same name");
        }
        let mut objects = [&self.config.other].into_iter().chain(vectors.values().map(|vector| &vector.other));
        if objects.any(|object| object.values().any(|value| depth_of(value) >= PAYLOAD_DEPTH_MAX)) {
            return Err("a collection's settings nest too deeply");
        }
        self.check_places()
    }

    /// Each key has all its ranges, in order; without custom sharding there is one set of ranges.
    fn check_places(&self) -> Result<(), &'static str> {
        let mut sets: BTreeMap<&Option<ShardKey>, (u32, u32)> = BTreeMap::new();
        for shard in &self.shards {
            let (next, count) = sets.entry(&shard.key).or_insert((0, shard.range_count));
            if (shard.range, shard.range_count) != (*next, *count) {
                return Err("a collection's shards are not in order");
            }
            *next += 1;
        }
        if sets.len() > SHARD_KEYS_MAX || sets.values().any(|(_, count)| *count > SHARDS_PER_COLLECTION_MAX) {
            return Err("a collection has too many shards");
        }
        let is_custom = self.config.sharding_method == Some(ShardingMethod::Custom);
        let is_whole = sets.values().all(|(next, count)| next == count);
        let is_keyed = sets.keys().all(|key| key.is_some() == is_custom);
        let is_counted = is_custom || self.shards.len() == self.config.shard_number as usize;
        if is_whole && is_keyed && is_counted { Ok(()) } else { Err("some of a collection's shards are missing") }
    }
}

/// Writes a snapshot; calls must be in the order of the blocks, as the module's documentation has it.
pub struct Writer<W> {
    out: Hashing<W>,
    format: u8,
    point_count: u64,
}

/// A snapshot that was written.
pub struct Written<W> {
    pub out: W,
    pub(super) size: u64,
    /// SHA-256, lowercase hexadecimal.
    pub(super) checksum: String,
}

impl<W: Write> Writer<W> {
    /// `headers`: those of all collections of the snapshot.
    pub fn new(
        out: W,
        contents: &Contents,
        headers: &[CollectionHeader],
        has_data_format_2: bool,
    ) -> Result<Writer<W>, SnapshotError> {
        let format = match headers.iter().all(|header| header.in_format_2().is_ok()) {
            _ if headers.iter().any(|header| header.config.needs_data_format_3()) => FORMAT_5,
            _ if has_data_format_2 => FORMAT_4,
            true => FORMAT_2,
            false => FORMAT_3,
        };
        Writer::begin(out, format)?.with_contents(contents)
    }

    /// Like [`Writer::new`], for a snapshot that also has the graphs of its shards, and perhaps their seals.
    pub(super) fn with_graphs(out: W, contents: &Contents, has_seals: bool) -> Result<Writer<W>, SnapshotError> {
        Writer::begin(out, if has_seals { FORMAT_7 } else { FORMAT_6 })?.with_contents(contents)
    }

    fn with_contents(mut self, contents: &Contents) -> Result<Writer<W>, SnapshotError> {
        write_block(&mut self.out, KIND_CONTENTS, &[&json(contents)?])?;
        Ok(self)
    }

    /// Begins a part: the points of one shard, for a snapshot that another node makes.
    pub(super) fn part(out: W, has_graphs: bool) -> Result<Writer<W>, SnapshotError> {
        Writer::begin(out, if has_graphs { FORMAT_6 } else { FORMAT_2 })
    }

    fn begin(out: W, format: u8) -> Result<Writer<W>, SnapshotError> {
        let mut out = Hashing { inner: out, digest: Sha256::new(), size: 0 };
        out.write_all(MAGIC)?;
        out.write_all(&[format])?;
        Ok(Writer { out, format, point_count: 0 })
    }

    pub fn collection(&mut self, header: &CollectionHeader) -> Result<(), SnapshotError> {
        let header = if self.format == FORMAT_2 { header.in_format_2()? } else { json(header)? };
        Ok(write_block(&mut self.out, KIND_COLLECTION, &[&header])?)
    }

    /// Begins the points of the collection's shard at position `place`.
    pub fn shard(&mut self, place: usize) -> Result<(), SnapshotError> {
        let place = u32::try_from(place).map_err(io::Error::other)?;
        Ok(write_block(&mut self.out, KIND_SHARD, &[&place.to_le_bytes()])?)
    }

    /// Writes the points of a shard from a read view. `stored`: the stored names of the collection's vectors.
    pub(super) fn points_of(
        &mut self,
        shard: &Shard,
        stored: &BTreeSet<VectorName>,
        sealer: Option<Sealer>,
    ) -> Result<(), SnapshotError> {
        let view = shard.points_view(stored);
        let names = if self.format >= FORMAT_6 { shard.graph_names() } else { Vec::new() };
        if !names.is_empty() {
            self.graph(&GraphPart::Begin { names: names.clone() })?;
        }
        self.view(&view, sealer)?;
        if names.is_empty() { Ok(()) } else { view.read_graphs(&names, &mut |part| self.graph(&part)) }
    }

    /// Like [`Writer::points_of`], for a shard that was loaded from an image and has no indexes of its own.
    pub(super) fn image(
        &mut self,
        shard: &Shard,
        graphs: Option<ImageGraphs>,
        stored: &BTreeSet<VectorName>,
        sealer: Option<Sealer>,
    ) -> Result<(), SnapshotError> {
        let view = shard.points_view(stored);
        if let Some(graphs) = &graphs {
            self.graph(&graphs.begin())?;
        }
        self.view(&view, sealer)?;
        graphs.map_or(Ok(()), |graphs| graphs.show_for(&view, &mut |part| self.graph(&part)))
    }

    fn view(&mut self, view: &PointsView<'_>, sealer: Option<Sealer>) -> Result<(), SnapshotError> {
        let Some(mut sealer) = sealer else {
            return blocks_in(view, &mut |command, count| self.points(&command, count));
        };
        sealer.begin(&mut self.out, view.log_index()?.unwrap_or(0))?;
        let mut versions = view.versions();
        blocks_in(view, &mut |command, count| {
            self.points(&command, count)?;
            let versions = versions.by_ref().take(count as usize).collect::<Result<_, _>>()?;
            Ok(sealer.points(&mut self.out, &command, versions)?)
        })?;
        Ok(sealer.finish(&mut self.out)?)
    }

    fn graph(&mut self, part: &GraphPart) -> Result<(), SnapshotError> {
        let content = postcard::to_vec(part).map_err(io::Error::other)?;
        Ok(write_block(&mut self.out, KIND_GRAPH, &[&content])?)
    }

    /// Writes points, as [`Upserts`] puts them together.
    pub fn points(&mut self, command: &[u8], point_count: u64) -> Result<(), SnapshotError> {
        self.point_count += point_count;
        Ok(write_block(&mut self.out, KIND_POINTS, &[command])?)
    }

    /// Copies the blocks of a part.
    pub(super) fn points_in(&mut self, part: impl Read) -> Result<(), SnapshotError> {
        self.point_count +=
            read_blocks_of_part(part, |kind, content| Ok(write_block(&mut self.out, kind, &[content])?))?;
        Ok(())
    }

    pub fn finish(mut self) -> Result<Written<W>, SnapshotError> {
        write_block(&mut self.out, KIND_END, &[&self.point_count.to_le_bytes()])?;
        self.out.flush()?;
        let Hashing { inner, digest, size } = self.out;
        Ok(Written { out: inner, size, checksum: hex(&digest.finalize()) })
    }
}

/// Passes the points of a shard to `show`, from a read view, as commands for another shard's log, each with its number of
/// points. `stored`: the stored names of the collection's vectors.
pub fn blocks_of(
    shard: &Shard,
    stored: &BTreeSet<VectorName>,
    show: &mut dyn FnMut(Vec<u8>, u64) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    blocks_in(&shard.points_view(stored), show)
}

fn blocks_in(
    view: &PointsView<'_>,
    show: &mut dyn FnMut(Vec<u8>, u64) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut upserts = Upserts::new(show);
    view.read_stored::<SnapshotError>((None, None), &Stop::default(), &mut |mut point| {
        point.vectors = plain_names(point.vectors);
        upserts.push(point)
    })?;
    upserts.finish()
}

/// Puts points together to upserts, each of which fits a log entry, and passes these on with their number of points.
pub struct Upserts<F> {
    points: Vec<StoredPoint>,
    /// Approximate size of the points.
    bytes: usize,
    show: F,
}

impl<F: FnMut(Vec<u8>, u64) -> Result<(), SnapshotError>> Upserts<F> {
    pub fn new(show: F) -> Upserts<F> {
        Upserts { points: Vec::new(), bytes: 0, show }
    }

    pub fn push(&mut self, point: StoredPoint) -> Result<(), SnapshotError> {
        let weight = point.bytes();
        if self.points.len() == BLOCK_POINTS_MAX || self.bytes + weight > BLOCK_POINT_BYTES_MAX {
            self.show_points()?;
        }
        self.bytes += weight;
        self.points.push(point);
        Ok(())
    }

    /// Passes on the remaining points.
    pub fn finish(mut self) -> Result<(), SnapshotError> {
        self.show_points()
    }

    fn show_points(&mut self) -> Result<(), SnapshotError> {
        let points = std::mem::take(&mut self.points);
        self.bytes = 0;
        if points.is_empty() {
            return Ok(());
        }
        let (command, point_count) = (encode_stored_upsert(&points, UpsertMode::Upsert, None), points.len() as u64);
        drop(points);
        (self.show)(command, point_count)
    }
}

/// Replaces the stored names of the shard's log by the collection's.
pub(super) fn plain_names(vectors: NamedVectors) -> NamedVectors {
    vectors.into_iter().map(|(stored, vector)| (split_stored_name(&stored).0.to_owned(), vector)).collect()
}

/// An item of a snapshot.
#[derive(Debug)]
pub enum Item {
    Collection(Box<CollectionHeader>),
    /// The begin of a shard: its position in the collection's list.
    Shard(usize),
    /// Points of the shard, as a command for its log.
    Points(Vec<u8>),
    /// A part of the shard's graphs. Only the shard can tell whether it fits.
    Graph(GraphPart),
    /// The content of the first sealed block of the shard.
    Seal(Vec<u8>),
    /// Any other sealed block.
    Sealed,
}

/// Reads a snapshot, and returns only items that [`Writer`] could have written.
pub struct Reader<R> {
    input: R,
    format: u8,
    contents: Contents,
    collection: Option<CollectionHeader>,
    /// Number of the collection's shards so far, including the one that is being read.
    begun: usize,
    place: Option<ShardPlace>,
    point_count: u64,
    /// The last point so far.
    last: Option<PointId>,
    decodes_points: bool,
}

/// Passes the blocks of points in a part to `show`; returns the number of points. Fails if the part is incomplete.
pub(super) fn read_part(
    input: impl Read,
    mut show: impl FnMut(&[u8]) -> Result<(), SnapshotError>,
) -> Result<u64, SnapshotError> {
    read_blocks_of_part(input, |kind, content| if kind == KIND_POINTS { show(content) } else { Ok(()) })
}

/// Like [`read_part`], but passes on all blocks with their kinds.
fn read_blocks_of_part(
    mut input: impl Read,
    mut show: impl FnMut(u8, &[u8]) -> Result<(), SnapshotError>,
) -> Result<u64, SnapshotError> {
    read_start(&mut input)?;
    loop {
        match read_block(&mut input)? {
            (kind @ (KIND_POINTS | KIND_GRAPH | KIND_SEAL | KIND_SEALED), content) => show(kind, &content)?,
            (KIND_END, count) => {
                let count = <[u8; 8]>::try_from(count.as_slice());
                return count.map(u64::from_le_bytes).map_err(|_| SnapshotError::Damaged("the end is not readable"));
            }
            _ => return Err(SnapshotError::Damaged("a block of unknown kind")),
        }
    }
}

/// The format of what follows.
fn read_start(input: &mut impl Read) -> Result<u8, SnapshotError> {
    let mut start = [0; 8];
    input.read_exact(&mut start).map_err(cut_off)?;
    match start.split_last() {
        Some((&format @ (FORMAT_2..=FORMAT_7), magic)) if magic == MAGIC => Ok(format),
        Some((&format, magic)) if magic == MAGIC => Err(SnapshotError::Format { found: format }),
        _ => Err(SnapshotError::Damaged("it is not in Quiver's format; Qdrant snapshots are not supported")),
    }
}

impl<R: Read> Reader<R> {
    pub fn new(mut input: R) -> Result<Reader<R>, SnapshotError> {
        let format = read_start(&mut input)?;
        let (KIND_CONTENTS, contents) = read_block(&mut input)? else {
            return Err(SnapshotError::Damaged("it does not declare its content type"));
        };
        let contents = serde_json::from_slice(&contents)
            .map_err(|_| SnapshotError::Damaged("this version does not support its content type"))?;
        Ok(Reader {
            input,
            format,
            contents,
            collection: None,
            begun: 0,
            place: None,
            point_count: 0,
            last: None,
            decodes_points: true,
        })
    }

    /// Lets the reader verify only the checksums and the number of the points, which must then not be used.
    pub(super) fn skim(&mut self) {
        self.decodes_points = false;
    }

    /// Returns the offset of the next block.
    pub(super) fn offset(&mut self) -> io::Result<u64>
    where
        R: io::Seek,
    {
        self.input.stream_position()
    }

    /// After an [`Item::Seal`], this lets a reader that skims pass over the blocks of that shard. It only counts their points, so whoever
    /// loads them has to verify them.
    pub(super) fn skip_sealed(&mut self) -> Result<(), SnapshotError>
    where
        R: io::Seek,
    {
        /// A block of points begins with their number, within this many bytes.
        const START_BYTES: u32 = 16;
        while !self.decodes_points {
            let (mut header, mut start) = ([0; 9], Vec::new());
            self.input.read_exact(&mut header).map_err(cut_off)?;
            let [kind @ (KIND_POINTS | KIND_SEALED), a, b, c, d, ..] = header else {
                return Ok(self.input.seek_relative(-(header.len() as i64))?);
            };
            let length = u32::from_le_bytes([a, b, c, d]);
            self.input.by_ref().take(length.min(START_BYTES).into()).read_to_end(&mut start)?;
            if kind == KIND_POINTS {
                self.check_points(&start)?;
            }
            self.input.seek_relative(i64::from(length) - start.len() as i64)?;
        }
        Ok(())
    }

    pub(super) fn contents(&self) -> &Contents {
        &self.contents
    }

    /// The next item; `None`: the snapshot has ended and was complete.
    pub fn next_item(&mut self) -> Result<Option<Item>, SnapshotError> {
        let (kind, content) = read_block(&mut self.input)?;
        match kind {
            KIND_COLLECTION => self.begin_collection(&content).map(|header| Some(Item::Collection(Box::new(header)))),
            KIND_SHARD => self.begin_shard(&content).map(|place| Some(Item::Shard(place))),
            KIND_POINTS => {
                self.check_points(&content)?;
                Ok(Some(Item::Points(content)))
            }
            KIND_GRAPH if self.format >= FORMAT_6 && self.place.is_some() => {
                let part =
                    postcard::from_bytes(&content).map_err(|_| SnapshotError::Damaged("a graph is not readable"))?;
                Ok(Some(Item::Graph(part)))
            }
            KIND_SEAL if self.format >= FORMAT_7 && self.place.is_some() => Ok(Some(Item::Seal(content))),
            KIND_SEALED if self.format >= FORMAT_7 && self.place.is_some() => Ok(Some(Item::Sealed)),
            KIND_END => self.end(&content).map(|()| None),
            _ => Err(SnapshotError::Damaged("a block of unknown kind")),
        }
    }

    fn begin_collection(&mut self, content: &[u8]) -> Result<CollectionHeader, SnapshotError> {
        self.end_collection()?;
        if self.collection.is_some() && !matches!(self.contents, Contents::Node { .. }) {
            return Err(SnapshotError::Damaged("it holds a second collection"));
        }
        let header = CollectionHeader::parse(content, self.format)?;
        self.collection = Some(header.clone());
        (self.begun, self.place) = (0, None);
        Ok(header)
    }

    fn begin_shard(&mut self, content: &[u8]) -> Result<usize, SnapshotError> {
        let place = content.try_into().map(u32::from_le_bytes);
        let place = place.map_err(|_| SnapshotError::Damaged("the header of a shard is not readable"))? as usize;
        let is_next = match self.contents {
            Contents::Shard { .. } | Contents::PartialShard { .. } => self.begun == 0,
            _ => self.begun == place,
        };
        let found = self.collection.as_ref().and_then(|header| header.place(place)).filter(|_| is_next);
        self.place = Some(found.ok_or(SnapshotError::Damaged("a shard is in an unexpected position"))?);
        self.begun += 1;
        Ok(place)
    }

    fn check_points(&mut self, command: &[u8]) -> Result<(), SnapshotError> {
        let (Some(header), Some(place)) = (&self.collection, &self.place) else {
            return Err(SnapshotError::Damaged("it has points outside any shard"));
        };
        let no_points = || SnapshotError::Damaged("a block holds no points");
        if !self.decodes_points {
            self.point_count = self.point_count.saturating_add(upserted_points(command).ok_or_else(no_points)? as u64);
            return Ok(());
        }
        let points = decode_plain_vectors(command).ok_or_else(no_points)?;
        self.point_count += points.len() as u64;
        for (id, mut vectors) in points {
            if shard_of_slot(id.hash_slot(), place.range_count) != place.range {
                return Err(SnapshotError::Damaged("a point belongs to another shard"));
            }
            // A partial snapshot is compared with the shard point by point.
            if let Contents::PartialShard { ranges, .. } = &self.contents
                && (self.last.as_ref() >= Some(&id) || !ranges.has(&id))
            {
                return Err(SnapshotError::Damaged("a point is out of place"));
            }
            self.last = Some(id.clone());
            check_stored(&header.config, &mut vectors).map_err(|_| SnapshotError::Vectors { id })?;
        }
        Ok(())
    }

    /// Fails if shards of the last collection are missing.
    fn end_collection(&self) -> Result<(), SnapshotError> {
        let wanted = match (&self.contents, &self.collection) {
            (_, None) => 0,
            (Contents::Shard { .. } | Contents::PartialShard { .. }, Some(_)) => 1,
            (_, Some(header)) => header.shards.len(),
        };
        if self.begun == wanted { Ok(()) } else { Err(SnapshotError::Damaged("shards are missing")) }
    }

    fn end(&mut self, content: &[u8]) -> Result<(), SnapshotError> {
        self.end_collection()?;
        if self.collection.is_none() && !matches!(self.contents, Contents::Node { .. }) {
            return Err(SnapshotError::Damaged("it holds no collection"));
        }
        if *content != self.point_count.to_le_bytes() {
            return Err(SnapshotError::Damaged("points are missing"));
        }
        match self.input.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(SnapshotError::Damaged("it has trailing data")),
        }
    }
}

/// Computes the size and SHA-256 of what is written.
struct Hashing<W> {
    inner: W,
    digest: Sha256,
    size: u64,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.digest.update(bytes.get(..written).unwrap_or_default());
        self.size += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, SnapshotError> {
    serde_json::to_vec(value).map_err(|error| SnapshotError::Io(error.into()))
}

pub(super) fn write_block(out: &mut impl Write, kind: u8, parts: &[&[u8]]) -> io::Result<()> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let length = u32::try_from(length).map_err(|_| io::Error::other("a block is too long"))?;
    let mut crc = crc32fast::Hasher::new();
    crc.update(&[kind]);
    parts.iter().for_each(|part| crc.update(part));
    out.write_all(&[kind])?;
    out.write_all(&length.to_le_bytes())?;
    out.write_all(&crc.finalize().to_le_bytes())?;
    parts.iter().try_for_each(|part| out.write_all(part))
}

/// The next block's kind and content.
pub(super) fn read_block(input: &mut impl Read) -> Result<(u8, Vec<u8>), SnapshotError> {
    let mut kind = [0];
    let (mut length, mut crc) = ([0; 4], [0; 4]);
    input.read_exact(&mut kind).map_err(cut_off)?;
    input.read_exact(&mut length).map_err(cut_off)?;
    input.read_exact(&mut crc).map_err(cut_off)?;
    let length = u32::from_le_bytes(length);
    // Allocates for the bytes that are there, not for the length that a damaged file claims.
    let mut content = Vec::with_capacity((length as usize).min(2 * BLOCK_POINT_BYTES_MAX));
    input.take(u64::from(length)).read_to_end(&mut content).map_err(cut_off)?;
    if content.len() != length as usize {
        return Err(SnapshotError::Damaged("it ends too early"));
    }
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&kind);
    hasher.update(&content);
    if hasher.finalize() != u32::from_le_bytes(crc) {
        return Err(SnapshotError::Damaged("a block's checksum is wrong"));
    }
    Ok((kind[0], content))
}

fn cut_off(error: io::Error) -> SnapshotError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => SnapshotError::Damaged("it ends too early"),
        _ => SnapshotError::Io(error),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// What the first version wrote (tests/compat/format-1.tar.zst).
    const HEADER: &str = r#"
        {"name":"named","config":{"vectors":{"is_single":false,"by_name":{"bytes":{"dim":6,"metric":"Manhattan",
        "hnsw":null,"on_disk":null,"datatype":"Uint8","is_multi":false,"quantization":null,"memory":null},"dot":{"dim":8,
        "metric":"Dot","hnsw":null,"on_disk":null,"datatype":"Float16","is_multi":false,"quantization":null,
        "memory":null},"far":{"dim":40,"metric":"Euclid","hnsw":{"m":8,"ef_construct":null,"full_scan_threshold":null,
        "max_indexing_threads":null,"on_disk":null,"payload_m":null,"inline_storage":null,"memory":null},"on_disk":true,
        "datatype":null,"is_multi":false,"quantization":{"Binary":{"always_ram":true,"encoding":null,
        "query_encoding":null,"memory":null}},"memory":null},"late":{"dim":4,"metric":"Cosine","hnsw":null,"on_disk":null,
        "datatype":null,"is_multi":true,"quantization":null,"memory":null}}},"shard_number":1,"replication_factor":1,
        "write_consistency_factor":1,"read_fan_out_factor":null,"read_fan_out_delay_ms":null,"on_disk_payload":true,
        "payload_memory":null,"id_tracker_memory":null,"hnsw":{"m":null,"ef_construct":null,"full_scan_threshold":null,
        "max_indexing_threads":null,"on_disk":null,"payload_m":null,"inline_storage":null,"memory":null},
        "optimizers":{"deleted_threshold":null,"vacuum_min_vector_number":null,"default_segment_number":null,
        "max_segment_size":null,"memmap_threshold":null,"indexing_threshold":null,"flush_interval_sec":null,
        "max_optimization_threads":null},"wal":{"wal_capacity_mb":null,"wal_segments_ahead":null,
        "wal_retain_closed":null},"metadata":null,"sparse_vectors":{"bm":{"modifier":"Idf","index":null}},
        "quantization":{"Scalar":{"quantile":0.99,"always_ram":null,"memory":null}},"strict_mode":{"enabled":true,
        "max_query_limit":500,"max_timeout":null,"unindexed_filtering_retrieve":null,"unindexed_filtering_update":null,
        "search_max_hnsw_ef":null,"search_allow_exact":null,"search_max_oversampling":null,"upsert_max_batchsize":null,
        "search_max_batchsize":null,"max_collection_vector_size_bytes":null,"max_collection_payload_size_bytes":null,
        "read_rate_limit":null,"write_rate_limit":null,"max_points_count":null,"filter_max_conditions":null,
        "condition_max_size":null,"max_payload_index_count":null,"multivector_max_vectors":null,"sparse_max_length":null},
        "sharding_method":null,"field_indexes":{},"dropped_vectors":{}},
        "field_indexes":{"parts[].name":{"kind":{"Keyword":{"prefix":null}},"is_object":false,
        "placement":{"is_tenant":null,"is_principal":null,"on_disk":null,"memory":null,"enable_hnsw":null}}},
        "shards":[{"key":null,"range":0,"range_count":1}]}"#;

    #[test]
    fn a_header_is_written_as_the_first_version_reads_it() {
        let header = CollectionHeader::parse(HEADER.as_bytes(), FORMAT_2).unwrap();
        assert_eq!(header.config.vectors.by_name.len(), 4);
        let written: Value = serde_json::from_slice(&header.in_format_2().unwrap()).unwrap();
        assert_eq!(written, serde_json::from_str::<Value>(HEADER).unwrap());
        let newer = json(&header).unwrap();
        assert_eq!(CollectionHeader::parse(&newer, FORMAT_3).unwrap(), header);
    }

    #[test]
    fn settings_that_nest_too_deeply_are_refused() {
        let mut header = CollectionHeader::parse(HEADER.as_bytes(), FORMAT_2).unwrap();
        let nested = |depth: usize| serde_json::from_str(&("[".repeat(depth) + &"]".repeat(depth))).unwrap();
        header.config.other.insert("later".to_owned(), nested(99));
        header.check().unwrap();
        header.config.other.insert("later".to_owned(), nested(100));
        header.check().unwrap_err();
    }
}
