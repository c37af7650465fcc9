//! What can still be read of a shard with damaged blocks.
//!
//! A scan ends at such a block, also where the points in it have been written anew since: RocksDB merges old and new tables. So the
//! others are copied to keys that no old table has.

use std::collections::BTreeSet;

use quiver_model::PointId;

use super::scan::decode_id;
use super::{IDS, PAYLOADS, ReadView, ShardBatch, ShardStore};
use crate::StorageError;

impl ShardStore {
    /// Copies the shard to `other`, its empty other copy, without the points that are damaged. Returns their ids. Writes nothing
    /// if there is no room for both copies.
    pub fn salvage_to(&self, other: &ShardStore) -> Result<BTreeSet<PointId>, StorageError> {
        // A table of which nothing can be read would keep the other copy from being read, too.
        self.store.has_keys(other.prefix)?;
        self.copy_readable(other)
    }

    /// As [`ShardStore::salvage_to`]. `other` may be in another database.
    pub(super) fn copy_readable(&self, other: &ShardStore) -> Result<BTreeSet<PointId>, StorageError> {
        let (view, rocks) = (self.view(), &self.store.rocks);
        let mut shard_level = other.batch();
        self.entries()?.iter().for_each(|(name, value)| shard_level.put_entry(name, value));
        self.position()?.iter().for_each(|position| shard_level.set_position(position));
        let (ids, mut damaged, mut bytes) = (view.all_ids()?, BTreeSet::new(), 0);
        for id in &ids {
            match view.copied(id, other) {
                Ok(copied) => bytes += copied.pending.values().flatten().map(|value| value.len() as u64).sum::<u64>(),
                Err(error) if error.is_damage() => _ = damaged.insert(id.clone()),
                Err(error) => return Err(error),
            }
        }
        if rocks.spare_bytes() < bytes {
            return Err(StorageError::OutOfDisk { path: rocks.folder().to_owned() });
        }
        for id in ids.difference(&damaged) {
            other.commit(view.copied(id, other)?)?;
        }
        other.commit(shard_level)?;
        Ok(damaged)
    }
}

impl ReadView<'_> {
    /// All ids. Each is in two column families: where one of them is damaged, the other one is read on.
    fn all_ids(&self) -> Result<BTreeSet<PointId>, StorageError> {
        let (mut ids, mut families, mut is_first) = (BTreeSet::new(), [IDS, PAYLOADS], true);
        loop {
            let (known, last) = (ids.len(), ids.last().cloned());
            let mut found = self.scan(families[0], last, |key, _| decode_id(key));
            match found.find_map(|id| id.map(|id| ids.insert(id)).err()) {
                None => return Ok(ids),
                Some(error) if error.is_damage() && (is_first || ids.len() > known) => {}
                Some(error) => return Err(error),
            }
            families.reverse();
            is_first = false;
        }
    }

    /// The changes that store the point in another copy of the shard.
    fn copied(&self, id: &PointId, other: &ShardStore) -> Result<ShardBatch, StorageError> {
        let mut batch = other.batch();
        if let Some(head) = self.head(id)? {
            let (payload, vectors) = self.point_as_json(id)?.unzip();
            let vectors = vectors.unwrap_or_default();
            batch.put_head(id, &head);
            batch.put_payload_json(id, payload.as_ref().map_or(b"{}", |json| json.as_bytes()));
            batch.put_vectors(id, &vectors);
        }
        Ok(batch)
    }
}
