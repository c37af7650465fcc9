//! The vote and last log id that a removed replica leaves behind, in case its shard is placed on the same node again.
//!
//! Raft requires that members never lose their vote or log, but a removed replica loses both, and a later replica on
//! the same node starts empty. Members that were partitioned meanwhile may still rely on the old one: a deposed leader
//! on its acknowledgement, or a candidate without the latest committed entries on its vote. So the new replica starts
//! with the old vote, and votes for no candidate whose log ends before the old one did.

use std::io;

use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::encoding::{LogId, Vote, decode_vote, encode_vote};
use crate::log_store::{io_error, last_log_id};
use crate::wire;

/// The beginning of the entries' names in `raftdb`.
const ENTRIES: &str = "left ";

#[derive(Serialize, Deserialize)]
pub(crate) struct RemovedReplicaVote {
    vote: Vote,
    /// The last entry of its log.
    pub(crate) last: Option<LogId>,
}

impl RemovedReplicaVote {
    /// Name in `raftdb`.
    fn entry(shard: ShardId) -> String {
        format!("{ENTRIES}{shard}")
    }

    /// The shards of all removed replicas.
    pub(crate) fn shards(logs: &LogDb) -> Result<Vec<ShardId>, StorageError> {
        let names = logs.node_entries(ENTRIES)?;
        Ok(names.iter().filter_map(|name| name.strip_prefix(ENTRIES)?.parse().ok().map(ShardId)).collect())
    }

    /// Forgets the votes of these shards' removed replicas.
    pub(crate) fn forget(logs: &LogDb, shards: &[ShardId]) -> Result<(), StorageError> {
        logs.remove_node_entries(shards.iter().copied().map(RemovedReplicaVote::entry))
    }

    pub(crate) fn read(logs: &LogDb, shard: ShardId) -> Result<Option<RemovedReplicaVote>, StorageError> {
        let bytes = logs.node_entry(&RemovedReplicaVote::entry(shard))?;
        bytes.map(|bytes| wire::decode(&bytes)).transpose().map_err(|error| damaged(logs, shard, &error))
    }

    /// Saves the vote and last log id of a replica that is about to be removed. Durable after a sync.
    pub(crate) fn save(logs: &LogDb, shard: ShardId) -> Result<(), StorageError> {
        let Some(vote) = logs.vote(shard)? else { return Ok(()) };
        // The replica may have been removed before, and not have caught up since.
        let before = RemovedReplicaVote::read(logs, shard)?.and_then(|removed| removed.last);
        let removed = || {
            let last = last_log_id(logs, shard)?.max(before);
            // It does not lead when it comes back.
            let vote = Vote { committed: false, ..decode_vote(&vote)? };
            wire::encode(&RemovedReplicaVote { vote, last })
        };
        let removed = removed().map_err(|error| damaged(logs, shard, &error))?;
        logs.put_node_entry(&RemovedReplicaVote::entry(shard), &removed)
    }

    /// Makes this node vote as if it had had a replica whose log ended at `last`. It is durable after a sync.
    pub(crate) fn wait_for(logs: &LogDb, shard: ShardId, last: LogId) -> io::Result<()> {
        let removed = RemovedReplicaVote { vote: Vote::new(last.leader_id.term, 0), last: Some(last) };
        logs.put_node_entry(&RemovedReplicaVote::entry(shard), &wire::encode(&removed)?).map_err(io_error)
    }

    /// Gives the old vote to the group's new replica. Durable after a sync.
    pub(crate) fn restore(&self, logs: &LogDb, shard: ShardId) -> Result<(), StorageError> {
        logs.put_vote(shard, &encode_vote(&self.vote))
    }
}

fn damaged(logs: &LogDb, shard: ShardId, error: &io::Error) -> StorageError {
    logs.damaged(format!("the saved vote of a removed replica of shard {shard}: {error}"))
}
