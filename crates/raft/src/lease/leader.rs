//! The leader's side of leases: it collects promises, grants leases to followers, and notifies them of new entries.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use metrics::counter;
use openraft::RaftState;
use quiver_model::ShardId;
use quiver_runtime::timing::{LEASE_GRANT_MIN, LEASE_LAG_MAX, LEASE_NOTICE_MAX, LEASE_PROMISE, LEASE_RETRY};

use super::state::{Leases, sleep_until};
use super::{Grant, Horizon, Request};
use crate::encoding::{NodeId, Types};
use crate::group::Group;
use crate::runtime::{self, lease_clock};
#[cfg(test)]
use crate::simulation::{self, Mutant};
use crate::term::Term;
use crate::transport::{Message, MessageKind, Peer, Transport};
use crate::{ProposeError, client, wire};

impl Group {
    /// Returns the read index, and a lease for the follower if it can have one. The follower has applied the log up to `applied`.
    pub(super) async fn grant_lease(&self, holder: NodeId, applied: u64) -> Result<(u64, Option<Grant>), ProposeError> {
        let term = self.leader_term().await?;
        let index = self.leased_read_index(term).await?;
        if applied < index {
            // The group may have fallen asleep while that follower was away.
            self.wake_to_lead().await;
        }
        let voter = self.members().voters.remove(&holder);
        let grant = voter.and_then(|voter| self.leases().grant(term, voter));
        counter!("quiver_lease_requests_total", "outcome" => if grant.is_some() { "granted" } else { "refused" })
            .increment(1);
        Ok((index, grant))
    }

    /// Like [`Group::read_index`], but a lease replaces the round of heartbeats. `term` comes from [`Group::leader_term`].
    pub(super) async fn leased_read_index(&self, term: Term) -> Result<u64, ProposeError> {
        if self.uses_leases()
            && self.renew_lease(term).await
            && let Some(Ok(index)) = self.unless_stopped(self.raft.with_raft_state(commit_index)).await
        {
            return Ok(index);
        }
        self.read_index().await
    }

    /// Renews the leader's lease unless most of it is left. Returns whether the leader holds one.
    async fn renew_lease(&self, term: Term) -> bool {
        let leases = self.leases();
        let _renewing = leases.renewing.lock().await;
        let began = lease_clock();
        if leases.time_left(term) < LEASE_GRANT_MIN && leases.begin_renewal(term) {
            // This comes first, so that it also applies if the caller gives up. A success undoes it.
            leases.back_off(LEASE_RETRY);
            if let Some(index) = self.collect_promises(term).await {
                leases.hold(began, Grant { horizon: Horizon { term, index }, duration: LEASE_PROMISE });
            }
        }
        !leases.time_left(term).is_zero()
    }

    /// Asks the other voters for their promises. Returns the commit index if they and this node are a quorum.
    ///
    /// This also finds the followers that are near: those that respond about as soon as the quorum, which a write needs anyway.
    async fn collect_promises(&self, term: Term) -> Option<u64> {
        // openraft's metrics may not show a change of members yet.
        let view = self.raft.with_raft_state(|state| Some((settled_voters(state)?, commit_index(state))));
        let (voters, index) = self.unless_stopped(view).await?.ok()??;
        let body = wire::encode(&Request::Promise { term }).ok()?;
        let (began, mut promises) = (lease_clock(), FuturesUnordered::new());
        for voter in voters.iter().filter(|voter| voter.id != self.node_id) {
            let promise = client::ask::<bool>(self, voter, MessageKind::Lease, body.clone(), LEASE_PROMISE);
            promises.push(async move { promise.await.inspect(|_| self.leases().note_near(voter.id)) });
        }
        let mut promised = voters.len() - promises.len();
        while 2 * promised <= voters.len() {
            promised += usize::from(matches!(promises.next().await?, Ok(true)));
        }
        let _ = runtime::timeout((lease_clock() - began) / 4 + LEASE_LAG_MAX, promises.count()).await;
        Some(index)
    }
}

fn commit_index(state: &RaftState<Types>) -> u64 {
    state.local_committed().max(state.cluster_committed()).map_or(0, |committed| committed.index)
}

/// Returns the voters, or `None` while the members are changing.
fn settled_voters(state: &RaftState<Types>) -> Option<BTreeSet<Peer>> {
    let (effective, committed) = (state.membership_state.effective(), state.membership_state.committed());
    let members = effective.membership();
    if effective.log_id() != committed.log_id() || members.get_joint_config().len() != 1 {
        return None;
    }
    members.voter_ids().map(|id| Some(Peer { id, address: members.get_node(&id)?.addr.clone() })).collect()
}

/// Returns once no replica but `receiver` can serve reads without knowing `horizon`. The receiver learns it from the entries.
pub(crate) async fn notify_holders(
    leases: &Leases,
    (transport, shard): (&dyn Transport, ShardId),
    receiver: NodeId,
    horizon: Horizon,
) {
    let holders = leases.announce(horizon).into_iter().filter(|(holder, _)| holder.id != receiver);
    #[cfg(test)]
    if simulation::has(Mutant::SendsNoNotices) {
        return;
    }
    let notices = holders.map(|(holder, until)| async move {
        let body = wire::encode(&Request::Notice(horizon)).unwrap_or_default();
        let (began, notice) = (lease_clock(), Message { shard, kind: MessageKind::Lease, body });
        let is_confirmed = transport.ask(&holder, notice, until.saturating_sub(began)).await.is_ok();
        match is_confirmed {
            true => leases.note_notified(holder.id, horizon),
            false => sleep_until(until).await,
        }
        if lease_clock() > began + LEASE_NOTICE_MAX {
            counter!("quiver_lease_write_pauses_total").increment(1);
            leases.bar(holder.id);
        }
    });
    join_all(notices).await;
}
