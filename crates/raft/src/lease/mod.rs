//! Read leases, which let a replica serve linearizable reads without sending a message.
//!
//! A replica that holds a lease knows a *horizon*: a log index beyond which nothing is committed. If it has applied the log up to its
//! horizon, it has every write that any client can have seen. Three rules keep the horizon true:
//!
//! 1. **No other node leads during a lease.** The leader gets its lease from a quorum of voters, each of which *promises* not to save a
//!    vote in a later term for [`LEASE_PROMISE`]. Every election needs a saved vote of one of them. A replica that starts assumes that
//!    it has just made a promise.
//! 2. **The leader commits nothing that a holder has not heard of.** It grants followers leases that end before its own. While it sends
//!    entries to one follower, it sends a *notice* with their last index to the other holders. openraft gets the follower's response
//!    only after each holder has confirmed the notice, or its lease has ended. A notice does not touch the disk.
//! 3. **The voters do not change during a lease.** The leader lets all leases end before it changes them.
//!
//! Because of the second rule, a follower that is further away than the quorum gets no lease.
//!
//! Only reads request and renew leases, so a shard that nobody reads pays nothing. Nodes of earlier versions refuse the messages, and
//! so do nodes that have leases turned off. Without a quorum of promises, reads fall back to a round of heartbeats.
//!
//! Clocks need not agree on the time, but their rates must not differ by more than [`LEASE_DRIFT_PERCENT`].
//!
//! `state` keeps the books, `leader` acquires and grants leases, and `reads` uses them.
//!
//! [`LEASE_DRIFT_PERCENT`]: quiver_runtime::timing::LEASE_DRIFT_PERCENT

mod leader;
mod reads;
mod state;

pub(crate) use leader::notify_holders;
pub(crate) use reads::{WAITING_READS_MAX, WaitingRead, serve_waiting_reads};
pub(crate) use state::Leases;

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quiver_runtime::timing::LEASE_PROMISE;
use serde::{Deserialize, Serialize};

use crate::encoding::NodeId;
use crate::group::Group;
use crate::runtime;
use crate::term::Term;
use crate::wire::{self, Answer, RemoteError};

/// The last entry that the leader of a term may commit. The horizon of a later term replaces that of an earlier one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Horizon {
    term: Term,
    index: u64,
}

impl Horizon {
    /// Returns how far the leader may commit if a follower accepts this request.
    pub(crate) fn of(append: &wire::Append) -> Horizon {
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        Horizon { term: append.vote.leader_id.term, index: last.map_or(0, |last| last.index) }
    }
}

/// The body of a [`crate::MessageKind::Lease`].
#[derive(Serialize, Deserialize)]
enum Request {
    /// The leader asks a voter for its promise. The response is a `bool`.
    Promise { term: Term },
    /// A follower asks the leader for the read index and a lease. The response has the index and an optional [`Grant`].
    Lease { holder: NodeId, applied: u64 },
    /// The leader moves the horizon of a holder.
    Notice(Horizon),
}

/// A lease for a follower.
#[derive(Serialize, Deserialize)]
struct Grant {
    horizon: Horizon,
    /// How long the lease lasts by the leader's clock.
    duration: Duration,
}

impl Group {
    /// Lets the read leases of this replica run out, so that a transfer of leadership within `duration` need not wait for them.
    pub fn pause_leases(&self, duration: Duration) {
        self.leases().back_off(duration);
    }

    /// Waits until the leader's writes no longer need this replica to confirm notices. The caller must have stopped reading from it.
    pub async fn wait_for_end_of_lease(&self) {
        if self.leases().may_be_holder() && !self.status().is_leader {
            runtime::sleep(LEASE_PROMISE).await;
        }
    }

    fn leases(&self) -> &Leases {
        &self.progress.leases
    }

    fn uses_leases(&self) -> bool {
        self.has_read_leases.load(Ordering::Relaxed)
    }

    /// Handles a message about leases from another replica.
    pub(crate) async fn answer_about_lease(&self, body: &[u8]) -> io::Result<Vec<u8>> {
        match wire::decode(body)? {
            Request::Promise { term } => wire::encode(&Answer::Ok(self.uses_leases() && self.leases().promise(term))),
            Request::Lease { holder, applied } => {
                wire::encode(&self.grant_lease(holder, applied).await.map_err(RemoteError::from))
            }
            Request::Notice(horizon) => {
                self.leases().extend_horizon(horizon);
                wire::encode(&Answer::Ok(()))
            }
        }
    }
}
