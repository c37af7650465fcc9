//! Implements [`StateMachine`] for a shard's replica. The shard itself knows nothing of Raft.

use std::path::{Path, PathBuf};

use quiver_storage::{APPLY_BYTES_MAX, Committed, Position, StateMachine, StorageError};

use crate::apply::IfLarge;
use crate::{
    ENTRY_POINTS_MAX, Entry, Outcome, PART_POINTS_MAX, Replica, added_points, changed_points, upserted_points,
};

fn as_entries<'a>(committed: &[Committed<'a>]) -> Vec<Entry<'a>> {
    committed.iter().map(|entry| Entry { index: entry.index, command: entry.command }).collect()
}

impl StateMachine for Replica {
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
        let outcomes = Replica::apply(self, &as_entries(entries), &position.0)?;
        Ok(outcomes.iter().map(Outcome::encode).collect())
    }

    fn apply_together(
        &self,
        entries: &[Committed<'_>],
        position: &Position,
    ) -> Result<Option<Vec<Vec<u8>>>, StorageError> {
        // One command can be written in parts, whatever entries without a command surround it.
        if entries.iter().filter(|entry| entry.command.is_some()).count() < 2 {
            return StateMachine::apply(self, entries, position).map(Some);
        }
        let shard = self.shard();
        let outcomes = shard.try_apply(&as_entries(entries), &position.0, IfLarge::Decline)?;
        self.note_applied(&shard);
        Ok(outcomes.map(|outcomes| outcomes.iter().map(Outcome::encode).collect()))
    }

    fn apply_bytes(&self, command: &[u8]) -> usize {
        // Several commands together change about as many points as one does at once, and bring as many as one may.
        let of_changed = changed_points(command).saturating_mul(APPLY_BYTES_MAX / PART_POINTS_MAX);
        let of_upserted = upserted_points(command).unwrap_or(0).saturating_mul(APPLY_BYTES_MAX / ENTRY_POINTS_MAX);
        of_changed.saturating_add(of_upserted).saturating_add(command.len())
    }

    fn position(&self) -> Result<Option<Position>, StorageError> {
        Ok(self.shard().position()?.map(Position))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.shard().flush()
    }

    fn is_behind(&self) -> bool {
        Replica::is_behind(self)
    }

    fn makes_room(&self, command: &[u8]) -> bool {
        added_points(command) == 0
    }

    fn has_memory(&self, command: Option<&[u8]>) -> bool {
        match command {
            Some(command) => self.has_memory_for(|| added_points(command)) && self.reserve_first_values(command),
            None => self.has_memory_for_state(),
        }
    }

    fn check_capacity(&self, command: &[u8]) -> Result<(), String> {
        self.shard().check_capacity(command).map_err(|full| full.to_string())
    }

    fn export(&self, folder: &Path) -> Result<Position, StorageError> {
        let empty =
            || StorageError::Failed { path: PathBuf::from("kvdb"), what: "cannot export an empty shard".to_owned() };
        Replica::export(self, folder)?.map(Position).ok_or_else(empty)
    }

    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError> {
        Replica::import(self, folder, &position.0)
    }

    fn give_up(&self) {
        Replica::give_up(self);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quiver_model::write::UpsertMode;
    use quiver_model::{NamedVectors, Payload, Point, PointId, PointOp, ShardId};
    use quiver_storage::{DbSettings, PointDb};

    use super::*;
    use crate::{ShardSettings, encode_command};

    #[test]
    fn upserts_of_many_small_points_are_not_applied_together() {
        let dir = tempfile::tempdir().unwrap();
        let db_settings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 };
        let db = PointDb::open(&dir.path().join("kvdb"), &db_settings).unwrap();
        let (vectors, tuning, fields) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let settings = ShardSettings { vectors, tuning, fields, index_dir: dir.path().join("index"), spill: None };
        let replica = Replica::open(db.shard(ShardId(1)), settings, Box::new(|| {})).unwrap();
        let bytes_of = |count: usize| {
            let point = |id| Point { id, vectors: NamedVectors::new(), payload: Payload::default() };
            let points = (0..count as u64).map(PointId::Num).map(point).collect();
            let upsert = PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None };
            replica.apply_bytes(&encode_command(&upsert))
        };
        assert!(2 * bytes_of(ENTRY_POINTS_MAX / 2) > APPLY_BYTES_MAX);
        assert!(100 * bytes_of(100) < APPLY_BYTES_MAX);
    }
}
