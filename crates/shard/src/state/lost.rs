//! Points that the disk has damaged, and that no other node has.
//!
//! The shard goes on without them ([`crate::Replica::salvage`]) but keeps their ids. So a read of such a point fails, rather than not
//! to find it, until it is written again or deleted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quiver_model::PointId;
use quiver_storage::StorageError;
use serde::{Deserialize, Serialize};

use super::State;
use crate::state_entry::StateEntry;

/// Their ids, as of the last applied command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LostPoints(BTreeSet<PointId>);

impl StateEntry for LostPoints {
    const NAME: &'static [u8] = b"lost_points";
    const FORMAT: u8 = 1;
    const WHAT: &'static str = "list of lost points";
}

impl LostPoints {
    pub(crate) fn extend(&mut self, ids: BTreeSet<PointId>) {
        self.0.extend(ids);
    }

    /// The others, once those of `changed` were written or deleted. `None`: there are none of them.
    pub(crate) fn without<'a>(&self, changed: impl Iterator<Item = &'a PointId>) -> Option<LostPoints> {
        let found: BTreeSet<PointId> = changed.filter(|id| self.0.contains(*id)).cloned().collect();
        (!found.is_empty()).then(|| LostPoints(&self.0 - &found))
    }
}

impl State {
    pub(crate) fn lost_points(&self) -> Vec<PointId> {
        self.metadata.load().lost.0.iter().cloned().collect()
    }

    /// Those of `ids` that are lost.
    pub(crate) fn lost_among(&self, ids: &[PointId]) -> Vec<PointId> {
        let metadata = self.metadata.load();
        ids.iter().filter(|id| metadata.lost.0.contains(*id)).cloned().collect()
    }

    pub(crate) fn check_not_lost(&self, ids: &[PointId]) -> Result<(), StorageError> {
        // One that is being written again is there before it is no longer lost.
        match self.lost_among(ids).into_iter().find(|id| self.location_of(id).is_none()) {
            None => Ok(()),
            Some(id) => Err(StorageError::Damaged {
                path: PathBuf::from("kvdb"),
                what: format!("point {id} is lost"),
                advice: "Write the point again, or delete it",
            }),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use quiver_core::index::Stop;
    use quiver_model::ids::ShardId;
    use quiver_model::write::UpsertMode;
    use quiver_model::{Payload, PayloadSelector, Point, PointOp, PointSelector, Vector, VectorSelector};
    use quiver_storage::PointDb;
    use serde_json::json;

    use super::*;
    use crate::tests::{DB, settings};
    use crate::{Entry, Replica, Shard, ShardSettings, VectorSettings, encode_command};

    const ID: ShardId = ShardId(3);
    /// Enough for a blob file, where a changed byte damages one vector.
    const DIM: usize = 300;

    fn point(id: PointId) -> Point {
        // A number that takes four bytes on the disk.
        let vectors = [(String::new(), Vector::Dense(vec![0.1; DIM]))].into();
        Point { id, vectors, payload: Payload::default() }
    }

    fn long_settings(folder: &Path) -> ShardSettings {
        let mut settings = settings(folder, true);
        let Some(VectorSettings::Dense(params)) = settings.vectors.get_mut("") else { panic!("no dense vector") };
        params.dim = DIM;
        settings
    }

    fn apply(replica: &Replica, index: u64, op: &PointOp) {
        replica.apply(&[Entry { index, command: Some(&encode_command(op)) }], &index.to_be_bytes()).unwrap();
    }

    fn upsert(points: Vec<Point>) -> PointOp {
        PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }
    }

    /// Changes two bytes, far from each other, of the longest file of points with this extension.
    pub(crate) fn damage(folder: &Path, extension: &str) {
        let files = std::fs::read_dir(folder.join("kvdb/db")).unwrap().map(|file| file.unwrap().path());
        let files = files.filter(|path| path.extension().is_some_and(|found| found == extension));
        let longest = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
        let mut bytes = std::fs::read(&longest).unwrap();
        let third = bytes.len() / 3;
        bytes[third] ^= 0x04;
        bytes[2 * third] ^= 0x04;
        std::fs::write(&longest, bytes).unwrap();
    }

    #[test]
    fn a_shard_goes_on_without_lost_points_until_they_are_written_again_or_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let settings = long_settings(dir.path());
        let open_db = || PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let open = |db: &PointDb| Replica::open(db.shard(ID), settings.clone(), Box::new(|| {}));
        let get = |shard: &Shard, id| shard.get(&[id], &PayloadSelector::All, &VectorSelector::All);

        let db = open_db();
        let replica = open(&db).unwrap();
        apply(&replica, 1, &upsert((0..50).map(PointId::Num).map(point).collect()));
        while replica.shard().index_work(1_000) > 0 {}
        replica.shard().checkpoint().unwrap();
        replica.shard().flush().unwrap();
        drop((replica, db));
        damage(dir.path(), "blob");

        let db = open_db();
        assert!(open(&db).is_err_and(|error| error.is_damage()));
        Replica::salvage(&db, ID, &settings).unwrap();
        let replica = open(&db).unwrap();
        let shard = replica.shard();
        shard.validate().unwrap();
        let lost = shard.lost_points();
        let [first, second] = &lost.clone()[..] else { panic!("{lost:?}") };
        assert_eq!((shard.point_count(), shard.status().tail_vector_count), (48, 0), "the checkpoint is used");
        assert_eq!(shard.position().unwrap().unwrap(), 1_u64.to_be_bytes());
        for id in (0..50).map(PointId::Num) {
            match get(&shard, id.clone()) {
                Ok(found) => assert!(!lost.contains(&id) && found[0].vectors.as_ref() == Some(&point(id).vectors)),
                Err(error) => assert!(lost.contains(&id) && error.to_string().contains(&format!("point {id} is lost"))),
            }
        }
        // Scans do not meet the damage any more.
        assert_eq!(shard.scroll(None, 100, None, &Stop::new()).unwrap().len(), 48);
        replica.export(tempfile::tempdir().unwrap().path()).unwrap();

        // As from a backup.
        let missing =
            PointOp::Upsert { points: vec![point(first.clone())], mode: UpsertMode::InsertOnly, update_filter: None };
        apply(&replica, 2, &missing);
        assert_eq!(shard.lost_points(), std::slice::from_ref(second));
        apply(&replica, 3, &PointOp::Delete { select: PointSelector::Ids(vec![second.clone()]) });
        assert_eq!((get(&shard, first.clone()).unwrap().len(), get(&shard, second.clone()).unwrap().len()), (1, 0));
        shard.flush().unwrap();
        drop((shard, replica, db));
        let db = open_db();
        let shard = open(&db).unwrap().shard();
        shard.validate().unwrap();
        assert_eq!((shard.point_count(), shard.lost_points()), (49, Vec::new()));
    }

    #[test]
    fn points_with_damaged_vectors_can_be_written_again_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let settings = long_settings(dir.path());
        let open_db = || PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let open = |db: &PointDb| Replica::open(db.shard(ID), settings.clone(), Box::new(|| {})).unwrap();
        let db = open_db();
        let replica = open(&db);
        apply(&replica, 1, &upsert((0..50).map(PointId::Num).map(point).collect()));
        let shard = replica.shard();
        shard.flush().unwrap();
        damage(dir.path(), "blob");
        let damaged: Vec<PointId> = (0..50)
            .map(PointId::Num)
            .filter(|id| shard.state.store.vectors(id).is_err_and(|error| error.is_damage()))
            .collect();
        let [first, second] = &damaged.clone()[..] else { panic!("{damaged:?}") };

        // In memory it still has these vectors.
        apply(&replica, 2, &upsert(vec![point(first.clone())]));
        assert_eq!(shard.state.store.vectors(first).unwrap(), point(first.clone()).vectors);
        apply(&replica, 3, &PointOp::Delete { select: PointSelector::Ids(vec![second.clone()]) });
        assert!(shard.state.store.vectors(second).unwrap().is_empty());
        shard.flush().unwrap();
        drop((shard, replica, db));
        let shard = open(&open_db()).shard();
        shard.validate().unwrap();
        assert_eq!((shard.point_count(), shard.lost_points()), (49, Vec::new()));
    }

    #[test]
    fn damaged_payloads_can_be_replaced_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let replica = Replica::open(db.shard(ID), long_settings(dir.path()), Box::new(|| {})).unwrap();
        // Long ones that hardly can be compressed: several blocks.
        let with_text = |number: u64| {
            let text: String = (0..400).map(|at| ((number * 7_919 + at * 104_729) % 99_991).to_string()).collect();
            let payload = Payload(json!({ "text": text }).as_object().unwrap().clone());
            Point { payload, ..point(PointId::Num(number)) }
        };
        apply(&replica, 1, &upsert((0..50).map(with_text).collect()));
        let shard = replica.shard();
        shard.flush().unwrap();
        damage(dir.path(), "sst");
        let payload = |number: u64| shard.state.store.payload(&PointId::Num(number));
        let damaged: Vec<u64> = (0..50).filter(|number| payload(*number).is_err()).collect();
        let [replaced, cleared, written, deleted, ..] = damaged[..] else { panic!("{damaged:?}") };

        let select = |number| PointSelector::Ids(vec![PointId::Num(number)]);
        let new = with_text(100).payload;
        apply(&replica, 2, &PointOp::OverwritePayload { select: select(replaced), payload: new.clone(), key: None });
        apply(&replica, 3, &PointOp::ClearPayload { select: select(cleared) });
        apply(&replica, 4, &upsert(vec![with_text(written)]));
        apply(&replica, 5, &PointOp::Delete { select: select(deleted) });
        let found = [replaced, cleared, written, deleted].map(|number| payload(number).unwrap());
        assert_eq!(found, [Some(new), Some(Payload::default()), Some(with_text(written).payload), None]);
    }
}
