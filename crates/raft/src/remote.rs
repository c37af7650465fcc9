//! A handle on a group that runs on other nodes only.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_runtime::timing::{HEARTBEAT_INTERVAL, LEADER_POLL_INTERVAL};

use crate::client::{self, GroupHandle};
use crate::encoding::NodeId;
use crate::group::Group;
use crate::operations::{CommandRequest, OperationIds};
use crate::transport::{Peer, Transport};
use crate::wire::Change;
use crate::{ProposeError, Proposed, runtime};

/// A cheap handle on one group that runs on other nodes.
#[derive(Clone)]
pub struct RemoteGroup {
    shard: ShardId,
    transport: Arc<dyn Transport>,
    members: MemberList,
    hint: LeaderHint,
    ids: Arc<OperationIds>,
}

/// Returns the current members of a group, in the order in which they are asked for the leader. The list may change
/// during that search. It is empty once the group has been removed.
pub type MemberList = Arc<dyn Fn() -> Vec<Peer> + Send + Sync>;

/// What the last request learned about a group; shared by all its clients.
#[derive(Clone, Default)]
pub struct LeaderHint(Arc<Mutex<Hint>>);

/// Held briefly.
#[derive(Default)]
struct Hint {
    /// The last known leader.
    leader: Option<NodeId>,
    /// A lower bound of the next entry's index.
    next_index: u64,
}

impl RemoteGroup {
    /// A client of the group of `shard`.
    pub(crate) fn new(
        shard: ShardId,
        transport: Arc<dyn Transport>,
        members: MemberList,
        hint: LeaderHint,
        ids: Arc<OperationIds>,
    ) -> RemoteGroup {
        RemoteGroup { shard, transport, members, hint, ids }
    }

    /// As [`crate::Group::propose`].
    pub async fn propose(&self, command: Vec<u8>) -> Result<Proposed, ProposeError> {
        self.propose_shared(command.into()).await
    }

    /// Like [`RemoteGroup::propose`], for a caller that keeps the command in order to retry it or to send it to other groups.
    pub async fn propose_shared(&self, command: Bytes) -> Result<Proposed, ProposeError> {
        let min_index = self.hint.0.lock().next_index;
        let request = CommandRequest { id: self.ids.next(), min_index, command };
        let proposed = client::propose(self, request).await?;
        self.note_next_index(proposed.index + 1);
        Ok(proposed)
    }

    /// The log index that a read on any member must have applied to see every write acknowledged before the call.
    pub async fn read_index(&self) -> Result<u64, ProposeError> {
        client::read_index(self).await
    }

    /// As [`crate::Group::change`].
    pub async fn change(&self, change: Change) -> Result<(), ProposeError> {
        client::change(self, change).await
    }

    /// `peer` and the read index, if it leads.
    async fn check_leads(&self, peer: Peer) -> Result<(Peer, u64), ProposeError> {
        let index = client::ask_read_index(self, &peer).await?;
        Ok((peer, index))
    }

    /// Asks all of these members at once. A node that does not lead may take long to refuse a command, but has no read index.
    async fn find_leader(&self, members: Vec<Peer>) -> Option<Peer> {
        let mut answers: FuturesUnordered<_> = members.into_iter().map(|peer| self.check_leads(peer)).collect();
        while let Some(answer) = answers.next().await {
            if let Ok((leader, index)) = answer {
                self.hint.0.lock().leader = Some(leader.id);
                self.note_next_index(index + 1);
                return Some(leader);
            }
        }
        None
    }

    /// Records that the next entry's index is at least `index`.
    fn note_next_index(&self, index: u64) {
        let mut hint = self.hint.0.lock();
        hint.next_index = hint.next_index.max(index);
    }
}

impl GroupHandle for RemoteGroup {
    fn shard(&self) -> ShardId {
        self.shard
    }

    fn transport(&self) -> &dyn Transport {
        &*self.transport
    }

    async fn leader(&self) -> Result<Option<Peer>, ProposeError> {
        let members = (self.members)();
        if members.is_empty() {
            return Err(ProposeError::NoLeader { shard: self.shard });
        }
        let hinted = self.hint.0.lock().leader;
        if let Some(leader) = members.iter().find(|peer| Some(peer.id) == hinted) {
            return Ok(Some(leader.clone()));
        }
        Ok(self.find_leader(members).await)
    }

    fn voters(&self) -> Vec<Peer> {
        (self.members)()
    }

    fn own_replica(&self, _leader: &Peer) -> Option<&Group> {
        None
    }

    async fn wait_for_leader(&self, asked: Option<NodeId>) {
        // Another call may have found the next one.
        self.hint.0.lock().leader.take_if(|leader| Some(*leader) == asked);
        runtime::sleep(LEADER_POLL_INTERVAL).await;
    }

    async fn wait_for_successor(&self, leader: NodeId) {
        let others = || (self.members)().into_iter().filter(|peer| peer.id != leader).collect();
        while self.find_leader(others()).await.is_none() {
            runtime::sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}
