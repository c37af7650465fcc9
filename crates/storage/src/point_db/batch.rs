//! Changes of one shard that are written together.

use std::collections::BTreeMap;

use quiver_model::point::vectors_bytes;
use quiver_model::{NamedVectors, Payload, PointId, Vector, VectorName};

use super::shard_store::{ShardStore, payload_from_stored};
use super::{IDS, META, PAYLOADS, VECTORS, bytes_from_stored};
use crate::values::{self, DecodeError, PointHead};
use crate::{StorageError, keys};

/// Changes of one shard that are not yet written. Reads include them.
pub struct ShardBatch {
    pub(super) store: ShardStore,
    /// By column family and key: the stored bytes, or `None` for a deletion.
    pub(super) pending: BTreeMap<(&'static str, Vec<u8>), Option<Vec<u8>>>,
    /// Deleted points whose vectors are damaged, so that nobody knows their names.
    pub(super) unreadable: Vec<PointId>,
    /// About the size of the vectors of deleted points.
    pub(super) deleted_bytes: u64,
}

impl ShardBatch {
    /// As [`ShardStore::head`].
    pub fn head(&self, id: &PointId) -> Result<Option<PointHead>, StorageError> {
        self.read(IDS, keys::point(self.store.prefix, id), values::decode_head)
    }

    /// As [`ShardStore::payload`].
    pub fn payload(&self, id: &PointId) -> Result<Option<Payload>, StorageError> {
        self.read(PAYLOADS, keys::point(self.store.prefix, id), payload_from_stored)
    }

    /// As [`ShardStore::vector`].
    pub fn vector(&self, id: &PointId, name: &str) -> Result<Option<Vector>, StorageError> {
        self.read(VECTORS, keys::vector(self.store.prefix, id, name), values::decode_vector)
    }

    /// As [`ShardStore::vectors`].
    pub fn vectors(&self, id: &PointId) -> Result<NamedVectors, StorageError> {
        let mut vectors = self.store.vectors(id)?;
        let (start, end) = keys::vectors_range(self.store.prefix, id);
        for ((_, key), value) in self.pending.range((VECTORS, start)..(VECTORS, end)) {
            let invalid = |invalid| self.store.store.rocks.decode_error(VECTORS, key, invalid);
            let (_, name) =
                keys::vector_from_key(key).ok_or_else(|| invalid(DecodeError::Malformed("an invalid key")))?;
            match value {
                Some(stored) => vectors.insert(name.to_owned(), values::decode_vector(stored).map_err(invalid)?),
                None => vectors.remove(name),
            };
        }
        Ok(vectors)
    }

    /// As [`ShardStore::entry`].
    pub fn entry(&self, name: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.read(META, keys::shard_entry(self.store.prefix, name), bytes_from_stored)
    }

    /// Sets the head of a point, which makes it exist.
    pub fn put_head(&mut self, id: &PointId, head: &PointHead) {
        self.put(IDS, keys::point(self.store.prefix, id), values::encode_head(head));
    }

    /// Sets the whole payload of a point.
    pub fn put_payload(&mut self, id: &PointId, payload: &Payload) {
        self.put_payload_json(id, &payload.to_json());
    }

    /// Sets the whole payload of a point from its text. The caller guarantees that [`Payload::to_json`] would produce this text.
    pub fn put_payload_json(&mut self, id: &PointId, json: &[u8]) {
        self.put(PAYLOADS, keys::point(self.store.prefix, id), values::encode_bytes(json));
    }

    /// Sets one vector of a point.
    pub fn put_vector(&mut self, id: &PointId, name: &str, vector: &Vector) {
        self.put(VECTORS, keys::vector(self.store.prefix, id, name), values::encode_vector(vector));
    }

    /// Sets these vectors of a point and keeps its others.
    pub fn put_vectors(&mut self, id: &PointId, vectors: &NamedVectors) {
        for (name, vector) in vectors {
            self.put_vector(id, name, vector);
        }
    }

    /// Removes one vector of a point, if it has it.
    pub fn delete_vector(&mut self, id: &PointId, name: &str) {
        self.delete(VECTORS, keys::vector(self.store.prefix, id, name));
    }

    /// Removes all vectors of a point.
    pub fn delete_vectors(&mut self, id: &PointId) -> Result<(), StorageError> {
        let vectors = self.vectors(id)?;
        self.deleted_bytes += vectors_bytes(&vectors) as u64;
        vectors.keys().for_each(|name| self.delete_vector(id, name));
        Ok(())
    }

    /// Removes a point: head, payload and all vectors, also if they are damaged.
    pub fn delete_point(&mut self, id: &PointId) -> Result<(), StorageError> {
        match self.delete_vectors(id) {
            Err(error) if error.is_damage() => self.unreadable.push(id.clone()),
            deleted => deleted?,
        }
        self.delete_known_point(id, &[]);
        Ok(())
    }

    /// Removes a point that has exactly the vectors with these names and sizes. Unlike [`ShardBatch::delete_point`], it reads nothing.
    pub fn delete_known_point(&mut self, id: &PointId, vectors: &[(VectorName, usize)]) {
        for (name, bytes) in vectors {
            self.deleted_bytes += *bytes as u64;
            self.delete_vector(id, name);
        }
        self.delete(IDS, keys::point(self.store.prefix, id));
        self.delete(PAYLOADS, keys::point(self.store.prefix, id));
    }

    /// Sets a shard-level entry: opaque bytes that do not belong to a point.
    pub fn put_entry(&mut self, name: &[u8], value: &[u8]) {
        self.put(META, keys::shard_entry(self.store.prefix, name), values::encode_bytes(value));
    }

    /// Sets the position that the shard has with this batch.
    pub fn set_position(&mut self, position: &[u8]) {
        self.put(META, keys::position(self.store.prefix), values::encode_bytes(position));
    }

    fn put(&mut self, family: &'static str, key: Vec<u8>, value: Vec<u8>) {
        self.pending.insert((family, key), Some(value));
    }

    fn delete(&mut self, family: &'static str, key: Vec<u8>) {
        self.pending.insert((family, key), None);
    }

    fn read<T>(
        &self,
        family: &'static str,
        key: Vec<u8>,
        decode: fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, StorageError> {
        let lookup = (family, key);
        let stored = match self.pending.get(&lookup) {
            Some(pending) => pending.clone(),
            None => self.store.store.rocks.value(family, &lookup.1)?,
        };
        stored.map(|stored| self.store.store.decode(family, &lookup.1, &stored, decode)).transpose()
    }
}
