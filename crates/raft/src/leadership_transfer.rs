//! Transfers leadership to another voter, and makes sure that a failed transfer ends in an election.
//!
//! openraft cannot cancel a transfer. The leader announces it once, and then accepts no writes and sends no heartbeats for the rest
//! of its term. If the successor does not take over, only the followers' election timers help, and those do not run while the followers
//! [sleep](crate::quiescence). So the leader does not put the group to sleep during a transfer. It also repeats the announcement, which
//! wakes the followers that have missed it.

use parking_lot::Mutex;
use quiver_runtime::timing::ELECTION_TIMEOUT_MAX;
use tokio::sync::Notify;

use crate::encoding::NodeId;
use crate::group::Group;
use crate::term::Term;
use crate::{ProposeError, runtime};

/// The latest transfer that a replica has started.
#[derive(Default)]
pub(crate) struct LeadershipTransfer {
    /// The term that the transfer ends, and the successor.
    latest: Mutex<Option<(Term, NodeId)>>,
    started: Notify,
}

impl Group {
    /// Starts a transfer, and returns before the successor leads.
    pub(crate) async fn transfer_leadership(&self, successor: NodeId) -> Result<(), ProposeError> {
        if successor == self.node_id || !self.members().voters.contains_key(&successor) {
            return Err(self.unavailable(format!("node {successor} is not another voter")));
        }
        // A replica that has become a candidate in the meantime must not give away the term that it is about to win.
        let term = self.term();
        self.check_leads()?;
        *self.transfer.latest.lock() = Some((term, successor));
        self.transfer.started.notify_one();
        // The group may have begun to fall asleep before the transfer was recorded.
        self.wake();
        let announced = self.raft.trigger().transfer_leader(successor).await;
        announced.map_err(|_| self.unavailable("its Raft group has stopped"))
    }

    /// Returns the node to which this replica is transferring its leadership.
    pub(crate) fn pending_successor(&self) -> Option<NodeId> {
        let (term, successor) = (*self.transfer.latest.lock())?;
        (self.check_leads().is_ok() && self.term() == term).then_some(successor)
    }
}

/// Announces each transfer again until this replica's term has ended. It runs until it is aborted.
pub(crate) async fn repeat_transfers(group: &Group) {
    loop {
        group.transfer.started.notified().await;
        loop {
            runtime::sleep(ELECTION_TIMEOUT_MAX).await;
            let Some(successor) = group.pending_successor() else { break };
            // This fails only if the group has stopped.
            let _ = group.raft.trigger().transfer_leader(successor).await;
        }
    }
}
