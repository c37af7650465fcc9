//! Founds a group whose members begin with a state instead of an empty log.
//!
//! openraft initializes only empty groups, so a founder makes its storage look like that of a member that has installed a snapshot. The
//! snapshot has term 0, in which nobody leads, and its membership consists of the founders. A founder has no log until its state is durable, so
//! it never votes without that state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::Membership;
use openraft::impls::BasicNode;
use quiver_model::ShardId;

use crate::encoding::{self, LeaderId, NodeId, StoredMembers, Vote};
use crate::node::run_blocking;
use crate::term::Term;
use crate::{Group, Node, Position, StartError, StateMachine};

/// What all founders of a group agree on.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The group's shard.
    pub shard: ShardId,
    /// The log continues after this index.
    pub index: u64,
    /// The voters. The first one stands for election at once.
    pub founders: Vec<u64>,
}

impl Founding {
    /// Returns the position that a founder must store with its state before it calls [`Node::found_group`].
    pub fn position(&self) -> Result<Position, StartError> {
        let failed = |what: String| StartError::Failed { shard: self.shard, what };
        let voters: BTreeSet<NodeId> = self.founders.iter().copied().collect();
        let nodes: BTreeMap<NodeId, BasicNode> = voters.iter().map(|id| (*id, BasicNode::default())).collect();
        let membership = Membership::new(vec![voters], nodes).map_err(|error| failed(error.to_string()))?;
        let last = encoding::log_id(Term::ZERO, self.index);
        encoding::encode_position(Some(&last), &StoredMembers::new(Some(last), membership))
            .map_err(|error| failed(error.to_string()))
    }
}

impl Node {
    /// Starts a group of which this node has no log. `machine` must be durable at [`Founding::position`]. The conditions of
    /// [`Node::bootstrap_group`] apply to the founders.
    pub async fn found_group(&self, founding: &Founding, machine: Arc<dyn StateMachine>) -> Result<Group, StartError> {
        let (logs, shard, index) = (Arc::clone(&self.logs), founding.shard, founding.index);
        let begin = move || {
            let vote = Vote { leader_id: LeaderId { term: Term::ZERO, voted_for: 0 }, committed: false };
            let mark = encoding::encode_log_id(&encoding::log_id(Term::ZERO, index));
            logs.begin_after(shard, index, &mark, &encoding::encode_vote(&vote))?;
            logs.sync()
        };
        run_blocking(&self.logs, begin).await.map_err(StartError::Storage)?;
        let group = self.start_group(shard, machine).await?;
        if founding.founders.len() > 1 && founding.founders.first() == Some(&group.node_id) {
            // The pre-vote protects a leader that the others have elected while this node was loading.
            let _ = group.raft.trigger().elect(true).await;
        }
        Ok(group)
    }
}
