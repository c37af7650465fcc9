//! Finds out whether the group of a shard can never commit again, because an operator has removed most of its voters by force.
//!
//! A node that was only replaced by an empty disk does not count. Its old disk may come back with writes that nobody else has.

use quiver_cluster::NodeId;
use quiver_model::ShardId;
use serde::{Deserialize, Serialize};

use crate::peer_requests::MEMBERS_MAX;
use crate::removal::is_removed;
use crate::{ControlPlane, Error, MembersReport, PeerRequest, ask};

/// What a node has of a group.
#[derive(Debug, Serialize, Deserialize)]
pub struct Remains {
    /// The voters that its replica has, or will have once it has loaded its image.
    voters: Vec<NodeId>,
    leader: Option<NodeId>,
    /// One past the last entry of its log.
    log_end: u64,
}

/// The outlook of a group that has lost nodes.
#[derive(Debug, PartialEq, Eq)]
pub enum GroupFate {
    /// It has a majority, or can get one.
    Viable,
    /// Most of its voters are lost, but these have not been removed yet.
    AwaitsRemoval(Vec<NodeId>),
    /// It is over, and no remaining node has an entry at `log_end` or later.
    Lost { log_end: u64 },
}

impl ControlPlane {
    /// Returns what this node has of a group, or `None` if it has a replica that is not running.
    pub fn remains_of(&self, shard: ShardId) -> Option<Remains> {
        if !self.logs.contains(shard) {
            let voters = self.state().layout().founders(shard, self.node_id);
            return Some(Remains { voters, leader: None, log_end: 0 });
        }
        let group = &self.replicas().running(shard)?.group;
        let (voters, leader) = (group.members().voters.into_keys().collect(), MembersReport::of(group).leader);
        Some(Remains { voters, leader, log_end: self.logs.bounds(shard).indexes.end })
    }

    /// Asks all remaining nodes of a group about it, and fails unless each of them responds.
    pub async fn fate_of(&self, shard: ShardId) -> Result<GroupFate, Error> {
        let state = self.state();
        let layout = state.layout();
        let holders = layout.nodes().keys().copied().filter(|node| layout.keeps(shard, *node));
        let (lost, remaining): (Vec<NodeId>, Vec<NodeId>) = holders.partition(|node| layout.is_lost(*node));
        let (mut log_end, mut is_final) = (0, lost.is_empty());
        for node in remaining {
            let remains = match self.clients().filter(|_| node != self.node_id) {
                Some(clients) => ask(clients, node, &PeerRequest::Remains { shard }, MEMBERS_MAX).await.unwrap_or(None),
                None => self.remains_of(shard),
            };
            let silent = || Error::Unavailable { why: format!("node {node} does not report on its replica") };
            let Remains { voters, leader, log_end: end } = remains.ok_or_else(silent)?;
            // Half is not enough, because one of two voters can continue alone.
            let are_most = |is_gone: &dyn Fn(NodeId) -> bool| {
                voters.is_empty() || 2 * voters.iter().filter(|voter| is_gone(**voter)).count() > voters.len()
            };
            // A leader without a majority still reaches its learners, so a remaining leader has to speak for itself.
            if leader.is_some_and(|leader| leader == node || layout.is_lost(leader))
                || !are_most(&|voter| layout.is_lost(voter))
            {
                return Ok(GroupFate::Viable);
            }
            is_final &= are_most(&|voter| is_removed(layout, voter));
            log_end = log_end.max(end);
        }
        Ok(if is_final { GroupFate::Lost { log_end } } else { GroupFate::AwaitsRemoval(lost) })
    }
}
