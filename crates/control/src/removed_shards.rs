//! What `raft` keeps of shards that were removed from this node: their last votes (`raft::removed_replica`). They are forgotten here,
//! once nobody can need them any more.
//!
//! Invariants:
//! - The vote of a shard that exists is kept: it may be placed on this node again. A deleted one never is, as the numbers of shards
//!   are not used again.
//! - The vote of a shard is kept until the removal of its state is on the disk. After a crash before that the state is there again,
//!   and without a vote it would count as damaged.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_raft::Node;
use quiver_storage::{PointDb, StorageError};

/// Removed shards whose votes are kept.
pub(crate) struct RemovedShards {
    /// With the flushes of `kvdb` that had begun when the state was removed. `None`: it was gone when the process started. Locked
    /// briefly.
    flushes: Mutex<BTreeMap<ShardId, Option<u64>>>,
}

impl RemovedShards {
    /// To be called before this process removes a shard: until then, `points` has only what is on the disk.
    pub(crate) fn read(node: &Node, points: &PointDb) -> Result<RemovedShards, StorageError> {
        let with_state: BTreeSet<ShardId> = points.shards()?.into_iter().collect();
        let removed = node.removed_groups()?.into_iter().filter(|id| !with_state.contains(id));
        Ok(RemovedShards { flushes: Mutex::new(removed.map(|id| (id, None)).collect()) })
    }

    /// The removal of a shard begins. It may fail.
    pub(crate) fn note_begun(&self, id: ShardId) {
        self.flushes.lock().remove(&id);
    }

    /// The state of a shard has been removed.
    pub(crate) fn note_removed(&self, id: ShardId, points: &PointDb) {
        self.flushes.lock().insert(id, Some(points.flushes_begun()));
    }

    /// Forgets the votes of removed shards that do not exist any more, by an up-to-date state.
    pub(crate) fn forget_deleted(&self, exists: impl Fn(ShardId) -> bool, node: &Node, points: &PointDb) {
        let mut flushes = self.flushes.lock();
        let is_on_disk = |begun: &Option<u64>| begun.is_none_or(|begun| points.has_flushed_since(begun));
        let deleted = flushes.iter().filter(|(id, begun)| !exists(**id) && is_on_disk(begun));
        let deleted: Vec<ShardId> = deleted.map(|(id, _)| *id).collect();
        if deleted.is_empty() {
            return;
        }
        match node.forget_groups(&deleted) {
            Ok(()) => deleted.iter().for_each(|id| _ = flushes.remove(id)),
            Err(error) => tracing::warn!(%error, "cannot remove the last votes of deleted shards; retrying later"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quiver_raft::testing::{TestMachine, crash_image, db_settings, open_logs, settings};

    use super::*;

    /// The databases of a node.
    struct Opened {
        node: Node,
        points: PointDb,
        removed: RemovedShards,
    }

    impl Opened {
        fn new(logs: &std::path::Path, points: &std::path::Path) -> Opened {
            let node = Node::new(open_logs(logs), settings());
            let points = PointDb::open(points, &db_settings()).unwrap();
            let removed = RemovedShards::read(&node, &points).unwrap();
            Opened { node, points, removed }
        }

        /// Starts a shard, with a state on the disk.
        async fn start(&self, id: u64) {
            self.node.start_group(ShardId(id), Arc::new(TestMachine::default())).await.unwrap();
            let store = self.points.shard(ShardId(id));
            let mut batch = store.batch();
            batch.set_position(b"1");
            store.commit(batch).unwrap();
            self.points.flush().unwrap();
        }

        async fn remove(&self, id: u64) {
            self.removed.note_begun(ShardId(id));
            self.node.remove_group(ShardId(id)).await.unwrap();
            self.points.shard(ShardId(id)).delete_all().unwrap();
            self.removed.note_removed(ShardId(id), &self.points);
        }

        /// The shards whose votes are kept while these exist.
        fn kept(&self, existing: &[u64]) -> Vec<u64> {
            self.removed.forget_deleted(|id| existing.contains(&id.0), &self.node, &self.points);
            self.node.removed_groups().unwrap().into_iter().map(|id| id.0).collect()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn votes_are_kept_until_the_shard_is_deleted_and_its_state_is_gone_from_the_disk() {
        let (logs, points) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut opened = Opened::new(logs.path(), points.path());
        for id in [1, 2, 30] {
            opened.start(id).await;
        }
        for id in [1, 2, 30] {
            opened.remove(id).await;
        }
        assert_eq!(opened.kept(&[2]), [1, 2, 30], "their states are still on the disk");
        opened.points.flush().unwrap();
        assert_eq!(opened.kept(&[2, 30]), [2, 30]);
        // It is placed here again, and removed again.
        opened.start(30).await;
        opened.remove(30).await;
        assert_eq!(opened.kept(&[2]), [2, 30]);
        opened.points.flush().unwrap();
        // As the next start does.
        opened.removed = RemovedShards::read(&opened.node, &opened.points).unwrap();
        assert_eq!(opened.kept(&[2]), [2]);
        assert_eq!(opened.kept(&[]), [0; 0]);
        opened.node.shutdown().await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_vote_outlives_a_crash_after_which_the_state_is_there_again() {
        let (logs, points) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let opened = Opened::new(logs.path(), points.path());
        opened.start(1).await;
        opened.remove(1).await;
        let (crashed_logs, crashed_points) = (crash_image(logs.path()), crash_image(points.path()));
        let after = Opened::new(crashed_logs.path(), crashed_points.path());
        assert_eq!(after.points.shards().unwrap(), [ShardId(1)]);
        assert_eq!(after.kept(&[]), [1]);
        after.remove(1).await;
        assert_eq!(after.kept(&[]), [1]);
        after.points.flush().unwrap();
        assert_eq!(after.kept(&[]), [0; 0]);
        after.node.shutdown().await.unwrap();
        opened.node.shutdown().await.unwrap();
    }
}
