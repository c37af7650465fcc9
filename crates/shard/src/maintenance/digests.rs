//! Digests of points, which replicas compare. Computing one reads everything that is stored of the point.
//!
//! They cover what the log determines: a point's payload, its live vectors, and the index of its last change. Not the
//! version of the vectors, which only decides what a checkpoint is used for, nor data of dropped vectors.

use std::collections::BTreeMap;

use quiver_model::payload::PayloadJson;
use quiver_model::{PointId, PointVersion, Slot};
use quiver_storage::{PointDb, ReadView, StorageError};
use serde::{Deserialize, Serialize};

use super::Maintenance;
use crate::lazy_payload::LazyPayload;
use crate::state::dropped::Dropped;

/// Slots whose vectors in mapped files are compared with their checksums at once.
const SLOTS_MAX: usize = 1_024;

/// A point as replicas compare it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PointDigest {
    /// Log index of its last change.
    pub version: PointVersion,
    /// Bytes of its payload and vectors.
    pub bytes: u64,
    /// Their CRC-32.
    pub crc: u32,
}

/// The digest of a point that exists.
fn digest(
    view: &ReadView<'_>,
    id: &PointId,
    version: PointVersion,
    dropped: &Dropped,
) -> Result<PointDigest, StorageError> {
    let (json, mut vectors) =
        view.point_as_json(id)?.map_or_else(Default::default, |(json, vectors)| (Some(json), vectors));
    vectors.retain(|stored, _| dropped.is_live(stored));
    // Not as stored: another version may have written the same in another way. The store reports a payload that cannot be parsed.
    let payload = match LazyPayload::new(json.as_ref().map_or(b"{}", PayloadJson::as_bytes)) {
        Ok(payload) => payload,
        Err(_) => (&view.point(id)?.unwrap_or_default().0).into(),
    };
    // Writing to a growing vector cannot fail.
    let content = postcard::to_vec(&(&*payload.0, vectors)).unwrap_or_default();
    Ok(PointDigest { version, bytes: content.len() as u64, crc: crc32fast::hash(&content) })
}

impl Maintenance {
    pub(crate) fn digests(
        &self,
        from: Option<PointId>,
        bytes_max: u64,
    ) -> Result<(BTreeMap<PointId, PointDigest>, Option<PointId>), StorageError> {
        // The view is opened first, so every vector that the sweep has removed from it is known to be dropped.
        let view = self.state.store.view();
        let dropped = self.state.metadata.load().dropped.clone();
        let (mut digests, mut bytes) = (BTreeMap::new(), 0);
        for head in view.iter_heads(from) {
            let (id, head) = head?;
            if bytes >= bytes_max {
                return Ok((digests, Some(id)));
            }
            let digest = digest(&view, &id, head.version, &dropped)?;
            bytes += digest.bytes;
            digests.insert(id, digest);
        }
        Ok((digests, None))
    }

    pub(crate) fn damaged_points(
        &self,
        disk: &PointDb,
        ids: &[PointId],
        read: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Vec<PointId>, StorageError> {
        let (dropped, store) = (self.state.metadata.load().dropped.clone(), disk.shard(self.state.store.shard()));
        let (view, mut damaged) = (store.view(), Vec::new());
        for id in ids {
            let found = view.head(id).and_then(|head| match head {
                Some(head) => digest(&view, id, head.version, &dropped).map(|digest| digest.bytes),
                // Not written to the disk yet.
                None => Ok(0),
            });
            let bytes = match found {
                Ok(bytes) => bytes,
                Err(error) if error.is_damage() => {
                    damaged.push(id.clone());
                    0
                }
                Err(error) => return Err(error),
            };
            if !read(bytes) {
                break;
            }
        }
        Ok(damaged)
    }

    pub(crate) fn mend_mapped_vectors(&self, from: usize) -> Result<(usize, u64, Option<usize>), StorageError> {
        let mut columns = self.state.all_columns();
        columns.retain(|column| column.is_on_disk());
        let until = self.state.slots.bound().min(from + SLOTS_MAX);
        if columns.is_empty() || from >= until || self.state.displaced.is_raised() {
            return Ok((0, 0, None));
        }
        let damaged: Vec<PointId> = {
            let pin = self.state.slots.pin();
            let slots = (from..until).map(|slot| Slot(slot as u32));
            let damaged = slots.filter(|slot| columns.iter().any(|column| !column.is_intact(&pin, *slot)));
            damaged.filter_map(|slot| self.state.slots.get(slot)).map(|(id, _)| id).collect()
        };
        self.applier.restore_vectors(&damaged)?;
        let vector_bytes: u64 = columns.iter().filter_map(|column| Some(column.dense()?.params().dim as u64 * 4)).sum();
        Ok((damaged.len(), vector_bytes * (until - from) as u64, Some(until)))
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{MultiVector, Payload, Point, PointOp, SparseVector, Vector};

    use super::*;
    use crate::tests::{DB, Rng, settings};
    use crate::{Entry, Shard, encode_command};

    /// As after a restart, when a replica has many entries to apply.
    #[test]
    fn digests_do_not_depend_on_which_entries_are_applied_together() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let upsert = |number: f32| {
            let of_each_kind = [
                ("", Vector::Dense(vec![number; 4])),
                ("multi", Vector::Multi(MultiVector::new(4, vec![number; 4]).unwrap())),
                ("sparse", Vector::Sparse(SparseVector::new(vec![(7, number)]).unwrap())),
            ];
            let points = (1..).zip(of_each_kind).map(|(id, (name, vector))| {
                let vectors = [(name.to_owned(), vector)].into();
                Point { id: PointId::Num(id), vectors, payload: Payload::default() }
            });
            let points = points.collect();
            encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None })
        };
        let commands = [0.0, -0.0].map(upsert);
        let entries: Vec<Entry<'_>> =
            (1..).zip(&commands).map(|(index, command)| Entry { index, command: Some(command) }).collect();
        let [one_by_one, together] = [(3_u64, 1), (4, 2)].map(|(id, at_once)| {
            let folder = dir.path().join(id.to_string());
            let shard = Shard::open(db.shard(ShardId(id)), settings(&folder, false)).unwrap();
            entries.chunks(at_once).for_each(|entries| _ = shard.apply(entries, &[1]).unwrap());
            shard.digests(None, u64::MAX).unwrap().0
        });
        assert_eq!(one_by_one, together);
    }

    #[test]
    fn replicas_have_equal_digests_whenever_they_were_opened() {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng(5));
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let replicas = [3, 4].map(|id| {
            let folder = dir.path().join(id.to_string());
            (db.shard(ShardId(id)), folder)
        });
        let open = || replicas.clone().map(|(store, dir)| Shard::open(store, settings(&dir, false)).unwrap());
        let mut shards = open();
        for index in 1..200 {
            let command = encode_command(&rng.op());
            for shard in &shards {
                shard.apply(&[Entry { index, command: Some(&command) }], &index.to_be_bytes()).unwrap();
            }
            if index.is_multiple_of(50) {
                while shards[0].index_work(1_000) > 0 {}
                drop(shards);
                shards = open();
            }
            let [one, other] = shards.each_ref().map(|shard| shard.digests(None, u64::MAX).unwrap().0);
            assert_eq!(one, other, "after entry {index}");
        }
        let ids = shards[0].ids_from(None, usize::MAX);
        let [first, second, .., last] = &ids[..] else { panic!("too few points") };
        assert_eq!(shards[0].digests(Some(second.clone()), u64::MAX).unwrap().0.len(), ids.len() - 1);
        let (one, next) = shards[0].digests(None, 1).unwrap();
        assert!(one.keys().eq([first]) && next.as_ref() == Some(second));
        assert_eq!(shards[0].ids_from(Some(last.clone()), 5), std::slice::from_ref(last));

        db.flush().unwrap();
        let disk = db.on_disk().unwrap();
        let mut bytes = 0;
        let mut read = |more: u64| {
            bytes += more;
            true
        };
        assert!(shards[1].damaged_points(&disk, &ids, &mut read).unwrap().is_empty());
        assert!(bytes > 0);
    }
}
