//! Lets groups go on from volumes that were copied at different times, and of which some may be missing.
//!
//! Before any group runs, all restored nodes exchange the ends of their logs. The replica with the newest log of a group appends an entry that
//! makes the restored replicas its voters. The others neither stand for election nor vote for anyone until they have that entry, just like
//! [replicas that were removed](crate::removed_replica).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::impls::BasicNode;
use openraft::vote::RaftTerm;
use openraft::{EntryPayload, Membership};
use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::encoding::{
    EncodedEntry, Entry, LogId, NodeId, Vote, decode_position, decode_vote, encode_log_id, encode_vote, log_id,
};
use crate::log_store::{io_error, last_log_id};
use crate::removed_replica::RemovedReplicaVote;
use crate::term::Term;
use crate::{Position, joining};

/// The last entry of each group that a node has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnds(BTreeMap<ShardId, LogId>);

impl LogEnds {
    /// `position` returns how far the stored state of a group has been applied. After a power cut, that can be beyond its log.
    pub fn read(
        logs: &LogDb,
        position: impl Fn(ShardId) -> Result<Option<Position>, StorageError>,
    ) -> io::Result<LogEnds> {
        let mut ends = BTreeMap::new();
        for shard in logs.shards() {
            let applied = position(shard).map_err(io_error)?.as_ref().map(decode_position).transpose()?;
            let last = last_log_id(logs, shard)?.max(applied.and_then(|(applied, _)| applied));
            ends.extend(last.map(|last| (shard, last)));
        }
        Ok(LogEnds(ends))
    }

    /// Returns whether the node has a log of this shard.
    pub fn has(&self, shard: ShardId) -> bool {
        self.0.contains_key(&shard)
    }
}

/// Prepares the logs of the node `own`. Every restored node must call this with the same `ends`, and may repeat it until its groups have run.
pub fn restore_groups(logs: &LogDb, own: NodeId, ends: &BTreeMap<NodeId, LogEnds>) -> io::Result<()> {
    let shards: BTreeSet<ShardId> = ends.values().flat_map(|ends| ends.0.keys().copied()).collect();
    for shard in shards {
        let replicas = ends.iter().filter_map(|(node, ends)| Some((*ends.0.get(&shard)?, *node)));
        // The shard breaks ties, so that one node does not lead all groups.
        let rank = |(last, node): &(LogId, NodeId)| (*last, node.wrapping_mul(2 * shard.0 + 1));
        let Some((last, newest)) = replicas.clone().max_by_key(rank) else { continue };
        if newest == own {
            take_over(logs, shard, last, replicas.map(|(_, node)| node).collect())?;
        } else {
            RemovedReplicaVote::wait_for(logs, shard, log_id(last.leader_id.term, last.index + 1))?;
            if logs.contains(shard) {
                logs.put_node_entry(&joining::mark(shard), &[]).map_err(io_error)?;
            }
        }
    }
    logs.sync().map_err(io_error)
}

/// Makes these nodes the voters, by an entry that follows `last` in a term in which nobody leads.
fn take_over(logs: &LogDb, shard: ShardId, last: LogId, voters: BTreeSet<NodeId>) -> io::Result<()> {
    let vote = logs.vote(shard).map_err(io_error)?.as_deref().map(decode_vote).transpose()?;
    let term = vote.map_or(Term::ZERO, |vote| vote.leader_id.term).max(last.leader_id.term).next();
    let nodes: BTreeMap<NodeId, BasicNode> = voters.iter().map(|id| (*id, BasicNode::default())).collect();
    let payload = EntryPayload::Membership(Membership::new(vec![voters], nodes).map_err(io_error)?);
    let entry = EncodedEntry::new(&Entry { log_id: log_id(term, last.index + 1), payload })?;
    let is_behind_state = last_log_id(logs, shard)? < Some(last);

    let write = || {
        logs.put_vote(shard, &encode_vote(&Vote::new(term, 0)))?;
        logs.truncate_from(shard, entry.index)?;
        if is_behind_state {
            logs.purge(shard, last.index, &encode_log_id(&last))?;
        }
        logs.append_vectored(shard, [(entry.index, entry.parts())].into_iter())?;
        RemovedReplicaVote::forget(logs, &[shard])?;
        logs.remove_node_entry(&joining::mark(shard))
    };
    write().map_err(io_error)
}
