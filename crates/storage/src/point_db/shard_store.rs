//! The points of one shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use quiver_model::payload::{PayloadJson, ResultPayload};
use quiver_model::{NamedVectors, Payload, PointId, ShardId, Vector};
use rocksdb::WriteBatch;

use super::batch::ShardBatch;
use super::scan::{Scan, decode_vector};
use super::view::ReadView;
use super::{IDS, META, PAYLOADS, Store, VECTORS, bytes_from_stored};
use crate::rocks::bounds;
use crate::values::{self, DecodeError, PointHead};
use crate::{StorageError, keys};

const NOT_AN_OBJECT: DecodeError = DecodeError::Malformed("a payload is not a JSON object");

/// One shard's points. A cheap handle; reads see the latest committed batch.
///
/// A shard can have two copies: a snapshot from another node is loaded beside the current data and then replaces it
/// atomically. A handle stays on the copy it was created for.
#[derive(Clone)]
pub struct ShardStore {
    id: ShardId,
    /// The shard number in the keys of this copy.
    pub(super) prefix: ShardId,
    pub(super) store: Arc<Store>,
    copy: Arc<ShardCopy>,
}

/// Shared by all handles on a copy.
pub(super) struct ShardCopy {
    prefix: ShardId,
    store: Arc<Store>,
    /// The shard uses its other copy: this one is removed with its last handle.
    is_replaced: AtomicBool,
}

impl Drop for ShardCopy {
    fn drop(&mut self) {
        if self.is_replaced.load(Ordering::Acquire)
            && let Err(error) = self.store.write(self.store.erasure_of(&[self.prefix]))
        {
            let (shard, _) = keys::shard_of_prefix(self.prefix);
            tracing::warn!(
                %shard,
                %error,
                "the replaced copy of the shard could not be removed from disk; the next start removes it"
            );
        }
        self.store.copies.lock().remove(&self.prefix);
        self.store.copy_removed.notify_all();
    }
}

impl ShardStore {
    /// A handle on a copy. Waits while the copy is being removed.
    pub(super) fn at(store: &Arc<Store>, id: ShardId, prefix: ShardId) -> ShardStore {
        let mut copies = store.copies.lock();
        let copy = loop {
            match copies.get(&prefix).map(Weak::upgrade) {
                Some(Some(copy)) => break copy,
                // Its last handle was dropped, but its data is still being removed.
                Some(None) => store.copy_removed.wait(&mut copies),
                None => {
                    let copy = ShardCopy { prefix, store: Arc::clone(store), is_replaced: AtomicBool::new(false) };
                    let copy = Arc::new(copy);
                    copies.insert(prefix, Arc::downgrade(&copy));
                    break copy;
                }
            }
        };
        drop(copies);
        ShardStore { id, prefix, store: Arc::clone(store), copy }
    }

    /// The shard that has these points.
    pub fn shard(&self) -> ShardId {
        self.id
    }

    /// Whether this is the shard's second copy.
    pub fn is_second_copy(&self) -> bool {
        self.prefix != self.id
    }

    /// The shard's other copy, empty. Waits until its last reader has finished.
    pub fn other_copy(&self) -> Result<ShardStore, StorageError> {
        let other = if self.is_second_copy() { self.id } else { keys::second_copy(self.id) };
        let mut copies = self.store.copies.lock();
        while copies.contains_key(&other) {
            self.store.copy_removed.wait(&mut copies);
        }
        drop(copies);
        let mut batch = self.store.deletion_of_all(&[other]);
        // A switch that failed on a full disk may have left the entry, and nobody may start with a part of the other copy.
        self.store.set_second_copy_entry(&mut batch, self.id, self.is_second_copy());
        self.store.write(batch)?;
        Ok(ShardStore::at(&self.store, self.id, other))
    }

    /// Switches the shard to `other`, atomically and durably. This copy is removed with its last handle.
    pub fn switch_to(&self, other: &ShardStore) -> Result<(), StorageError> {
        assert_eq!(self.id, other.id, "a shard can only switch to its own copy");
        self.put_second_copy_entry(other.is_second_copy())?;
        // Flushes include all earlier writes, so this entry is never on disk without the copy it refers to.
        if let Err(error) = self.store.flush() {
            // Otherwise a later flush would switch to the abandoned copy.
            self.put_second_copy_entry(self.is_second_copy())?;
            return Err(error);
        }
        let mut second_copies = self.store.second_copies.lock();
        if other.is_second_copy() {
            second_copies.insert(self.id)
        } else {
            second_copies.remove(&self.id)
        };
        self.copy.is_replaced.store(true, Ordering::Release);
        Ok(())
    }

    /// Durable after a flush.
    pub(super) fn put_second_copy_entry(&self, is_second: bool) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        self.store.set_second_copy_entry(&mut batch, self.id, is_second);
        self.store.write(batch)
    }

    /// The head of a point; `None` if there is no such point.
    pub fn head(&self, id: &PointId) -> Result<Option<PointHead>, StorageError> {
        self.one(IDS, id, values::decode_head)
    }

    /// Heads in the order of `ids`.
    pub fn heads(&self, ids: &[PointId]) -> Result<Vec<Option<PointHead>>, StorageError> {
        self.many(IDS, ids, values::decode_head)
    }

    /// The payload of a point; `None` if there is no such point.
    pub fn payload(&self, id: &PointId) -> Result<Option<Payload>, StorageError> {
        self.one(PAYLOADS, id, payload_from_stored)
    }

    /// Returns the payload of a point without parsing it.
    pub fn payload_text(&self, id: &PointId) -> Result<Option<Vec<u8>>, StorageError> {
        self.one(PAYLOADS, id, |stored| {
            let json = values::decode_bytes(stored)?;
            PayloadJson::is_valid(json).then(|| json.to_vec()).ok_or(NOT_AN_OBJECT)
        })
    }

    /// Payloads in the order of `ids`.
    pub fn payloads(&self, ids: &[PointId]) -> Result<Vec<Option<Payload>>, StorageError> {
        self.many(PAYLOADS, ids, payload_from_stored)
    }

    /// Returns payloads in the order of `ids`, [for a reader of these keys](ResultPayload::for_keys).
    pub fn partial_payloads(
        &self,
        ids: &[PointId],
        keys: &BTreeSet<&str>,
    ) -> Result<Vec<Option<ResultPayload>>, StorageError> {
        ids.iter().map(|id| self.find_partial_payload(id, keys)).collect()
    }

    /// Like [`ShardStore::partial_payloads`], for one point.
    pub fn find_partial_payload(
        &self,
        id: &PointId,
        keys: &BTreeSet<&str>,
    ) -> Result<Option<ResultPayload>, StorageError> {
        self.one(PAYLOADS, id, |stored| partial_payload_from_stored(stored, keys))
    }

    /// Like [`ShardStore::find_partial_payload`], but the payload of a missing point is empty.
    pub fn partial_payload(&self, id: &PointId, keys: &BTreeSet<&str>) -> Result<ResultPayload, StorageError> {
        Ok(self.find_partial_payload(id, keys)?.unwrap_or_default())
    }

    /// Returns payloads in the order of `ids`, without parsing them.
    pub fn payloads_as_json(&self, ids: &[PointId]) -> Result<Vec<Option<PayloadJson>>, StorageError> {
        self.each_payload_as_json(ids).collect()
    }

    /// Like [`ShardStore::payloads_as_json`], but reads one at a time, because any of them may be huge. For as long as `ids` are neighbors in
    /// the store, as those of a scroll are, it scans, which is faster than looking up each.
    pub fn each_payload_as_json(
        &self,
        ids: &[PointId],
    ) -> impl Iterator<Item = Result<Option<PayloadJson>, StorageError>> {
        /// Starting a scan costs as much as several lookups.
        const POINTS_MIN: usize = 16;
        /// The scan ends if it meets more deleted or outdated payloads in a row.
        const SKIPPED_MAX: u64 = 64;
        let mut scan = (ids.len() >= POINTS_MIN && ids.is_sorted()).then(|| {
            let (start, end) = keys::shard_range(self.prefix, ids.first());
            let mut options = bounds(start, end);
            options.set_max_skippable_internal_keys(SKIPPED_MAX);
            self.store.rocks.db.raw_iterator_cf_opt(self.store.rocks.family(PAYLOADS), options)
        });
        ids.iter().enumerate().map(move |(nth, id)| {
            if let Some(raw) = &mut scan {
                match nth {
                    0 => raw.seek_to_first(),
                    _ => raw.next(),
                }
                // After an error, the lookups of the remaining points report it if it concerns them.
                match raw.item().filter(|(key, _)| keys::point_from_key(key).as_ref() == Some(id)) {
                    Some((key, stored)) => return self.store.decode(PAYLOADS, key, stored, json_from_stored).map(Some),
                    None => scan = None,
                }
            }
            self.one(PAYLOADS, id, json_from_stored)
        })
    }

    /// One vector of a point; `None` if the point lacks it.
    pub fn vector(&self, id: &PointId, name: &str) -> Result<Option<Vector>, StorageError> {
        let key = keys::vector(self.prefix, id, name);
        let stored = self.store.rocks.value(VECTORS, &key)?;
        stored.map(|stored| self.store.decode(VECTORS, &key, &stored, values::decode_vector)).transpose()
    }

    /// All vectors of a point; empty if it has none or there is no such point.
    pub fn vectors(&self, id: &PointId) -> Result<NamedVectors, StorageError> {
        let (start, end) = keys::vectors_range(self.prefix, id);
        let raw = self.store.rocks.range(VECTORS, start, end);
        let scan = Scan::new(raw, &self.store.rocks, VECTORS, decode_vector);
        scan.map(|item| item.map(|(_, name, vector)| (name, vector))).collect()
    }

    /// The stored position; `None` before the first apply.
    pub fn position(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.store.bytes(META, &keys::position(self.prefix))
    }

    /// A shard-level entry, as [`ShardBatch::put_entry`] wrote it.
    pub fn entry(&self, name: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.store.bytes(META, &keys::shard_entry(self.prefix, name))
    }

    /// All shard-level entries, by name.
    pub fn entries(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StorageError> {
        let (start, end) = keys::shard_entries_range(self.prefix);
        let raw = self.store.rocks.range(META, start, end);
        let decode = |key: &[u8], stored: &[u8]| {
            let name = keys::name_from_shard_entry_key(key).ok_or(DecodeError::Malformed("an invalid key"))?;
            Ok((name.to_vec(), bytes_from_stored(stored)?))
        };
        Scan::new(raw, &self.store.rocks, META, decode).collect()
    }

    /// A consistent view for scans, which later commits do not change. Should be short-lived, as it keeps old versions
    /// on disk.
    pub fn view(&self) -> ReadView<'_> {
        ReadView { store: self, snapshot: self.store.rocks.db.snapshot(), fills_cache: true }
    }

    /// An empty batch, whose reads include its own writes.
    pub fn batch(&self) -> ShardBatch {
        ShardBatch { store: self.clone(), pending: BTreeMap::new(), unreadable: Vec::new(), deleted_bytes: 0 }
    }

    /// Writes a batch atomically. Visible on return, durable after the next flush.
    pub fn commit(&self, batch: ShardBatch) -> Result<(), StorageError> {
        assert_eq!(batch.store.prefix, self.prefix, "a batch is committed to the shard it was made for");
        let mut out = WriteBatch::default();
        for id in batch.unreadable {
            let (start, end) = keys::vectors_range(self.prefix, &id);
            out.delete_range_cf(self.store.rocks.family(VECTORS), start, end);
        }
        for ((family, key), value) in batch.pending {
            match value {
                Some(value) => out.put_cf(self.store.rocks.family(family), key, value),
                None => out.delete_cf(self.store.rocks.family(family), key),
            }
        }
        self.store.deleted_bytes.fetch_add(batch.deleted_bytes, Ordering::Relaxed);
        self.store.write(out)
    }

    /// Estimates the size of the shard's flushed data, without the values in blob files.
    pub fn table_bytes(&self) -> u64 {
        self.store.table_bytes(&[self.prefix])
    }

    /// Whether damage was found in the node's database, maybe not of this shard.
    pub fn has_damage(&self) -> bool {
        self.store.rocks.faults().damage().is_some()
    }

    /// Makes everything written so far durable, of all shards of the node. Callers that wait at the same time share
    /// one flush.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    /// Scans about `keys_max` vectors from point `from` on and removes those whose name `is_dropped`. Returns the point
    /// to continue from; `None` at the end. May run concurrently with a writer that writes no such names.
    pub fn remove_vectors(
        &self,
        from: Option<PointId>,
        keys_max: usize,
        is_dropped: &dyn Fn(&str) -> bool,
    ) -> Result<Option<PointId>, StorageError> {
        let rocks = &self.store.rocks;
        let (start, end) = keys::shard_range(self.prefix, from.as_ref());
        let mut raw = rocks.range(VECTORS, start, end);
        let mut batch = WriteBatch::default();
        let mut seen = 0;
        let mut last = from;
        let mut next = None;
        while let Some(key) = raw.key() {
            let invalid = || {
                rocks.decode_error(VECTORS, key, DecodeError::Malformed("a key is not a point id with a vector name"))
            };
            let (id, name) = keys::vector_from_key(key).ok_or_else(invalid)?;
            // The vectors of a point are scanned in one call.
            if seen >= keys_max && last.as_ref() != Some(&id) {
                next = Some(id);
                break;
            }
            if is_dropped(name) {
                batch.delete_cf(rocks.family(VECTORS), key);
            }
            last = Some(id);
            seen += 1;
            raw.next();
        }
        raw.status().map_err(|error| rocks.error(&error))?;
        if !batch.is_empty() {
            self.store.write(batch)?;
        }
        Ok(next)
    }

    /// Removes all data of the shard, atomically: both copies, with positions and entries. Their room is free soon after.
    pub fn delete_all(&self) -> Result<(), StorageError> {
        let copies = [self.id, keys::second_copy(self.id)];
        let mut batch = self.store.erasure_of(&copies);
        batch.delete_cf(self.store.rocks.family(META), keys::second_copy_entry(self.id));
        self.store.write(batch)?;
        self.store.second_copies.lock().remove(&self.id);
        // Somebody may still read a replaced copy. Its last reader must not remove what a later replica has stored there by then.
        for copy in copies.iter().filter_map(|prefix| self.store.copies.lock().get(prefix).and_then(Weak::upgrade)) {
            copy.is_replaced.store(false, Ordering::Release);
        }
        self.store.free_room(&copies);
        Ok(())
    }

    fn one<T>(
        &self,
        family: &'static str,
        id: &PointId,
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, StorageError> {
        let (key, rocks) = (keys::point(self.prefix, id), &self.store.rocks);
        let stored = rocks.db.get_pinned_cf(rocks.family(family), &key).map_err(|error| rocks.error(&error))?;
        stored.map(|stored| self.store.decode(family, &key, &stored, decode)).transpose()
    }

    fn many<T>(
        &self,
        family: &'static str,
        ids: &[PointId],
        decode: impl Fn(&[u8]) -> Result<T, DecodeError>,
    ) -> Result<Vec<Option<T>>, StorageError> {
        let rocks = &self.store.rocks;
        let keys: Vec<Vec<u8>> = ids.iter().map(|id| keys::point(self.prefix, id)).collect();
        let found = rocks.db.batched_multi_get_cf(rocks.family(family), &keys, false);
        let decode_one = |(key, found): (&Vec<u8>, Result<Option<rocksdb::DBPinnableSlice<'_>>, rocksdb::Error>)| {
            let stored = found.map_err(|error| rocks.error(&error))?;
            stored.map(|stored| self.store.decode(family, key, &stored, &decode)).transpose()
        };
        keys.iter().zip(found).map(decode_one).collect()
    }
}

pub(super) fn payload_from_stored(stored: &[u8]) -> Result<Payload, DecodeError> {
    Payload::from_json(values::decode_bytes(stored)?).map_err(|_| NOT_AN_OBJECT)
}

pub(super) fn json_from_stored(stored: &[u8]) -> Result<PayloadJson, DecodeError> {
    PayloadJson::new(values::decode_bytes(stored)?).ok_or(NOT_AN_OBJECT)
}

pub(super) fn partial_payload_from_stored(stored: &[u8], keys: &BTreeSet<&str>) -> Result<ResultPayload, DecodeError> {
    ResultPayload::for_keys(values::decode_bytes(stored)?, keys).ok_or(NOT_AN_OBJECT)
}
