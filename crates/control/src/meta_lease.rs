//! A lease on this node's copy of the `meta` state: while it is valid, names are looked up without asking the group's leader.
//!
//! Each node regularly passes a read barrier of the group, and its lease lasts a second from when the barrier was requested. A
//! change is acknowledged only after every other node has applied it, or a second has passed
//! ([`ControlPlane::wait_for_other_nodes`](crate::ControlPlane::wait_for_other_nodes)). So no lookup misses an acknowledged change.
//! Nobody waits for a node that is away, and one that is back has no lease until its own copy says so.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quiver_cluster::{MetaState, NodeId};
use quiver_raft::Group;
use quiver_runtime::clock::lease_clock;
use quiver_runtime::timing::{LEASE_DRIFT_PERCENT, META_LEASE, META_LEASE_RENEWAL};

/// After this many turns without a lookup, a node lets its lease lapse, because renewals are most of the work of an idle cluster.
const IDLE_TURNS: u64 = 100;

/// An idle node still passes a barrier in one of this many turns, which keeps the group from sleeping.
const IDLE_PERIOD: u64 = 10;

/// Returns whether a barrier is due after this many turns without a lookup.
fn is_due(unused_turns: u64) -> bool {
    unused_turns < IDLE_TURNS || unused_turns.is_multiple_of(IDLE_PERIOD)
}

/// The lease on this node's copy of the `meta` state.
#[derive(Default)]
pub(crate) struct MetaLease {
    /// When the last successful barrier was requested, by a clock that goes on while the machine is suspended.
    asked_at: Mutex<Option<Duration>>,
    /// Whether there has been a lookup in this turn.
    is_used: AtomicBool,
}

impl MetaLease {
    /// Whether `state`, the copy of the node `own`, misses no acknowledged change.
    pub(crate) fn is_trusted(&self, state: &MetaState, own: NodeId) -> bool {
        // The flag is read first, because all threads read it and few have to write it.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        let is_waited_for = state.layout().nodes().get(&own).is_some_and(|node| node.site.state.is_there());
        // The clock of a node that waits for this lease to end may run faster.
        let duration = META_LEASE * (100 - LEASE_DRIFT_PERCENT) / 100;
        is_waited_for && self.asked_at.lock().is_some_and(|at| lease_clock() < at + duration)
    }

    /// Whether this node has passed a barrier since it started. Its state never becomes older than that.
    pub(crate) fn has_asked(&self) -> bool {
        self.asked_at.lock().is_some()
    }

    /// Renews the lease for as long as it is polled.
    pub(crate) async fn keep(self: Arc<MetaLease>, meta_group: Group) {
        let mut unused_turns = 0;
        loop {
            let is_needed = self.is_used.swap(false, Ordering::Relaxed) || !self.has_asked();
            unused_turns = if is_needed { 0 } else { unused_turns + 1 };
            let began = lease_clock();
            if is_due(unused_turns) && meta_group.read_barrier().await.is_ok() {
                *self.asked_at.lock() = Some(began);
            }
            tokio::time::sleep(META_LEASE_RENEWAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_cluster::{LayoutCommand, MetaCommand, NodeState};

    use super::*;

    #[test]
    fn an_idle_node_passes_few_barriers_but_enough_to_keep_the_group_awake() {
        assert!((0..IDLE_TURNS).all(is_due));
        let due = Vec::from_iter((IDLE_TURNS..IDLE_TURNS + 100).filter(|turn| is_due(*turn)));
        assert_eq!(due.len(), 10);
        assert!(due.windows(2).all(|pair| META_LEASE_RENEWAL * ((pair[1] - pair[0]) as u32) < Duration::from_secs(4)));
    }

    #[test]
    fn a_node_that_is_back_trusts_its_copy_once_others_wait_for_it_again() {
        let (lease, mut state) =
            (MetaLease { asked_at: Mutex::new(Some(lease_clock())), ..MetaLease::default() }, MetaState::default());
        let set_state = |from, state| LayoutCommand::SetState { id: 1, from, state };
        let join = LayoutCommand::Join { id: 1, address: String::new(), zone: None };
        let changes = [join, set_state(NodeState::Up, NodeState::Away), set_state(NodeState::Away, NodeState::Up)];
        let trusted = changes.map(|change| {
            state.apply(1, MetaCommand::Layout(change)).unwrap();
            lease.is_trusted(&state, 1)
        });
        assert_eq!(trusted, [true, false, true]);
        *lease.asked_at.lock() = Some(lease_clock() - META_LEASE * 91 / 100);
        assert!(!lease.is_trusted(&state, 1), "it ends early enough for clocks that drift");
    }
}
