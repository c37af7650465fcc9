//! What one replica has promised, holds and has granted. All times are readings of [`lease_clock`].

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quiver_runtime::timing::{
    LEASE_DRIFT_PERCENT, LEASE_NEAR_FOR, LEASE_PENALTY, LEASE_PROMISE, LEASE_RENEWAL, LEASE_RETRY,
};

use super::{Grant, Horizon};
use crate::encoding::NodeId;
use crate::runtime::{self, lease_clock};
#[cfg(test)]
use crate::simulation::{self, Mutant};
use crate::term::Term;
use crate::transport::Peer;

/// The leases of one replica.
#[derive(Default)]
pub(crate) struct Leases {
    /// It is held briefly.
    state: Mutex<State>,
    /// The leader holds this while it asks for promises.
    pub(super) renewing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The term of the saved vote. It is `None` while a vote in a later term is being saved.
    voted_term: Option<Term>,
    promised_until: Duration,
    horizon: Horizon,
    held: Option<Held>,
    /// The followers to which this replica has granted leases as their leader.
    holders: BTreeMap<NodeId, Granted>,
    /// Until when each follower counts as near enough for a lease.
    near_until: BTreeMap<NodeId, Duration>,
    /// The number of [`Suspension`]s.
    suspensions: usize,
    /// No lease is requested before this time.
    retry_at: Duration,
    is_stopped: bool,
}

struct Held {
    term: Term,
    until: Duration,
    is_renewal_requested: bool,
}

/// The leader's record of a follower that holds a lease.
struct Granted {
    peer: Peer,
    until: Duration,
    /// The horizon that it certainly has whenever it uses a lease.
    horizon: Horizon,
    /// It gets no lease before this time.
    barred_until: Duration,
}

/// Whether a replica may serve a read without asking other nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LocalRead {
    Allowed,
    /// The read is allowed, and the caller has to start the renewal of the lease.
    AllowedAndRenew,
    Denied,
}

/// The leader acquires no lease while this exists.
pub(crate) struct Suspension<'a> {
    leases: &'a Leases,
    pub(crate) has_waited: bool,
}

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        // A transfer of leadership has only begun by now, and new promises would delay it.
        self.leases.back_off(LEASE_RETRY);
        self.leases.state.lock().suspensions -= 1;
    }
}

/// Waits until [`lease_clock`] has reached `time`.
pub(super) async fn sleep_until(time: Duration) {
    while let Some(left) = time.checked_sub(lease_clock()).filter(|left| !left.is_zero()) {
        runtime::sleep(left).await;
    }
}

/// The replica as a voter.
impl Leases {
    /// Continues with the vote of an earlier run, which may have made a promise just before it ended.
    pub(crate) fn restore(&self, voted_term: Term) {
        self.note_saved_vote(voted_term);
        self.promise(voted_term);
    }

    /// Drops that promise. Only the sole voter of a group may do so, because no other replica can hold a lease.
    pub(crate) fn forget_promise(&self) {
        self.state.lock().promised_until = Duration::ZERO;
    }

    /// Promises the leader of `term` not to vote in a later term. Returns false if this replica is in another term.
    pub(super) fn promise(&self, term: Term) -> bool {
        self.state.lock().promise(term)
    }

    /// Waits until a vote in `term` may be saved.
    pub(crate) async fn wait_to_vote(&self, term: Term) {
        let promised_until = {
            let mut state = self.state.lock();
            if state.voted_term == Some(term) {
                return;
            }
            state.voted_term = None;
            state.promised_until
        };
        sleep_until(promised_until).await;
    }

    pub(crate) fn note_saved_vote(&self, term: Term) {
        self.state.lock().voted_term = Some(term);
    }
}

/// The replica as a holder.
impl Leases {
    pub(crate) fn extend_horizon(&self, horizon: Horizon) {
        self.state.lock().extend_horizon(horizon);
    }

    /// Takes a lease. It counts from the time of the request, because the response may have been delayed.
    pub(super) fn hold(&self, requested_at: Duration, Grant { horizon, duration }: Grant) {
        let until = requested_at + duration.min(LEASE_PROMISE) * (100 - LEASE_DRIFT_PERCENT) / 100;
        let mut state = self.state.lock();
        state.extend_horizon(horizon);
        state.held = Some(Held { term: horizon.term, until, is_renewal_requested: false });
        state.retry_at = Duration::ZERO;
    }

    /// Decides whether this replica is up to date, given that it has applied the log up to `applied`.
    pub(super) fn check_read(&self, applied: u64) -> LocalRead {
        let mut state = self.state.lock();
        let is_current = applied >= state.horizon.index && !state.is_stopped;
        let Some(held) = state.held.as_mut().filter(|_| is_current) else { return LocalRead::Denied };
        #[cfg(test)]
        if simulation::has(Mutant::IgnoresEndOfLease) {
            return LocalRead::Allowed;
        }
        match held.until.saturating_sub(lease_clock()) {
            Duration::ZERO => LocalRead::Denied,
            left if left < LEASE_RENEWAL && !held.is_renewal_requested => {
                held.is_renewal_requested = true;
                LocalRead::AllowedAndRenew
            }
            _ => LocalRead::Allowed,
        }
    }

    /// Stops the requests for a lease for a while.
    pub(super) fn back_off(&self, duration: Duration) {
        self.state.lock().retry_at = lease_clock() + duration;
    }

    pub(super) fn may_request(&self) -> bool {
        self.state.lock().may_request()
    }

    /// Returns whether the leader may still count this replica as a holder. Its record lasts longer than the lease does here.
    pub(super) fn may_be_holder(&self) -> bool {
        self.state.lock().held.as_ref().is_some_and(|held| held.until + LEASE_PROMISE > lease_clock())
    }

    /// Ends the lease of a group that stops. If the group starts again, notices go to the new instance.
    pub(crate) fn stop(&self) {
        self.state.lock().is_stopped = true;
    }
}

/// The replica as the leader.
impl Leases {
    /// Returns how long its lease of `term` still lasts.
    pub(super) fn time_left(&self, term: Term) -> Duration {
        let state = self.state.lock();
        let held = state.held.as_ref().filter(|held| held.term == term);
        held.map_or(Duration::ZERO, |held| held.until.saturating_sub(lease_clock()))
    }

    /// Makes the leader's own promise. Returns false if it must not acquire a lease now.
    pub(super) fn begin_renewal(&self, term: Term) -> bool {
        let mut state = self.state.lock();
        state.may_request() && state.promise(term)
    }

    pub(super) fn note_near(&self, follower: NodeId) {
        let (mut state, now) = (self.state.lock(), lease_clock());
        state.near_until.retain(|_, until| *until > now);
        state.near_until.insert(follower, now + LEASE_NEAR_FOR);
    }

    /// Grants a follower the rest of the leader's lease, unless it would delay writes.
    pub(super) fn grant(&self, term: Term, peer: Peer) -> Option<Grant> {
        let mut state = self.state.lock();
        let (now, horizon) = (lease_clock(), state.horizon);
        let until = state.held.as_ref().filter(|held| held.term == term && held.until > now)?.until;
        state.near_until.get(&peer.id).filter(|near_until| **near_until > now)?;
        state.holders.retain(|_, holder| holder.until.max(holder.barred_until) > now);
        // A known holder keeps its recorded horizon, because it uses its previous lease until this response arrives.
        let holder =
            state.holders.entry(peer.id).or_insert(Granted { peer, until, horizon, barred_until: Duration::ZERO });
        if holder.barred_until > now {
            return None;
        }
        holder.until = holder.until.max(until);
        Some(Grant { horizon, duration: until - now })
    }

    /// Extends the horizon, which later grants include. Returns the holders that need a notice, and when their leases end.
    pub(super) fn announce(&self, horizon: Horizon) -> Vec<(Peer, Duration)> {
        let mut state = self.state.lock();
        state.extend_horizon(horizon);
        let behind = state.holders.values().filter(|holder| holder.horizon < horizon && holder.until > lease_clock());
        behind.map(|holder| (holder.peer.clone(), holder.until)).collect()
    }

    pub(super) fn note_notified(&self, holder: NodeId, horizon: Horizon) {
        self.state.lock().holders.entry(holder).and_modify(|holder| holder.horizon = holder.horizon.max(horizon));
    }

    /// Denies a holder further leases for a while, because it has delayed a write.
    pub(super) fn bar(&self, holder: NodeId) {
        self.state
            .lock()
            .holders
            .entry(holder)
            .and_modify(|holder| holder.barred_until = lease_clock() + LEASE_PENALTY);
    }

    /// Waits until all leases of this leader have ended, which they do before its own promise. Reads and writes continue meanwhile.
    pub(crate) async fn suspend(&self) -> Suspension<'_> {
        let (suspension, promised_until) = {
            let mut state = self.state.lock();
            state.suspensions += 1;
            (Suspension { leases: self, has_waited: state.promised_until > lease_clock() }, state.promised_until)
        };
        sleep_until(promised_until).await;
        suspension
    }
}

impl State {
    fn promise(&mut self, term: Term) -> bool {
        let is_possible = self.voted_term == Some(term) && !self.is_stopped;
        if is_possible {
            self.promised_until = lease_clock() + LEASE_PROMISE;
        }
        is_possible
    }

    fn extend_horizon(&mut self, horizon: Horizon) {
        self.horizon = self.horizon.max(horizon);
    }

    fn may_request(&self) -> bool {
        self.suspensions == 0 && lease_clock() >= self.retry_at
    }
}
