//! Groups in which nothing happens fall asleep: they have no timers, and their members send each other nothing.
//!
//! A leader that was not asked for anything for a while ([`crate::pacing`]), and whose members all have its log, asks them to sleep.
//! If all of them agree, it sleeps, too. From then on the contact between their nodes stands for its heartbeats ([`crate::contacts`]).
//!
//! Sleeping is a matter of speed only. Votes and logs decide what is committed, as ever, so whoever wakes too often, or while others
//! sleep, does no harm. A replica wakes by any message to its group, but for questions for a vote that are answered below, and when
//! its leader is lost.
//!
//! A leader that wakes sends heartbeats and waits for a majority: openraft takes no writes from a leader whose lease is over.
//!
//! A minority that does not answer is not waited for. Otherwise a lost node would keep all of its groups awake elsewhere.
//!
//! A replica that has just started, or cannot reach its leader, asks for votes while the others sleep, and their leases are long over.
//! So a sleeping member refuses as one with a lease does, and its leader wakes: the others need no election.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::raft::VoteResponse;
use parking_lot::Mutex;
use quiver_runtime::timing::{ELECTION_TIMEOUT_MAX, LEADER_SILENCE_MAX};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::contacts::{Contacts, Presence};
use crate::encoding::{LogId, NodeId, Types, Vote};
use crate::group::{Group, GroupMembers, majority_silence};
use crate::runtime::{self, Instant};
use crate::transport::{MessageKind, Peer};
use crate::{client, wire};

/// How long the members may take to agree.
const AGREEMENT_MAX: Duration = ELECTION_TIMEOUT_MAX;
/// A member that has not answered for so long may be absent.
const ANSWERED_WITHIN: Duration = LEADER_SILENCE_MAX.saturating_mul(2);

/// Whether the timers of a replica run, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Awake,
    /// Its group has agreed on that.
    Asleep,
    /// It has no contact to a majority, and waits for its turn to look for one ([`Group::in_turn`]).
    Queued,
}

/// Whether a replica sleeps, and when it was last needed. The locks are held briefly, and one at a time.
pub(crate) struct Sleep {
    state: Mutex<State>,
    is_lingering: AtomicBool,
    /// Notified when one of these two changes.
    changed: Notify,
    used_at: Mutex<Instant>,
    /// How often it has agreed to sleep.
    agreements: AtomicU64,
    /// When it last woke to lead.
    woken_at: Mutex<Option<Instant>>,
    /// When it last asked its followers to sleep.
    asked_at: Mutex<Option<Instant>>,
}

impl Default for Sleep {
    fn default() -> Sleep {
        let (state, used_at) = (Mutex::new(State::Awake), Mutex::new(Instant::now()));
        let (is_lingering, changed, agreements, woken_at, asked_at) = Default::default();
        Sleep { state, is_lingering, changed, used_at, agreements, woken_at, asked_at }
    }
}

impl Sleep {
    pub(crate) fn state(&self) -> State {
        *self.state.lock()
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.state() == State::Asleep
    }

    pub(crate) fn is_lingering(&self) -> bool {
        self.is_lingering.load(Ordering::Acquire)
    }

    pub(crate) fn set_lingering(&self, is_lingering: bool) {
        self.is_lingering.store(is_lingering, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn unused_for(&self) -> Duration {
        self.used_at.lock().elapsed()
    }

    /// Waits for a state.
    pub(crate) async fn until(&self, is_wanted: impl Fn(State) -> bool) {
        loop {
            let mut changed = pin!(self.changed.notified());
            // Registered before it looks, so that it misses nothing.
            changed.as_mut().enable();
            if is_wanted(self.state()) {
                return;
            }
            changed.await;
        }
    }
}

/// The leader's question whether a member can sleep.
#[derive(Serialize, Deserialize)]
pub(crate) struct SleepRequest {
    vote: Vote,
    /// The end of the log, all of which is committed.
    last: Option<LogId>,
    presence: Presence,
}

impl Group {
    /// Whether nothing happens in the group: it sleeps, or has no other members.
    pub fn is_resting(&self) -> bool {
        self.sleep.is_asleep() || self.is_alone()
    }

    pub(crate) fn with_contacts<T: Default>(&self, work: impl FnOnce(&Contacts) -> T) -> T {
        // They are gone with the node.
        self.contacts.upgrade().map(|contacts| work(&contacts)).unwrap_or_default()
    }

    /// Starts or stops the timers. Returns the state before.
    pub(crate) fn set_state(&self, new: State) -> State {
        let mut state = self.sleep.state.lock();
        let old = std::mem::replace(&mut *state, new);
        if old != new {
            self.raft.runtime_config().tick(new == State::Awake);
            drop(state);
            self.sleep.changed.notify_waiters();
        }
        old
    }

    /// A call or a message needs the group. Returns whether its timers stood still until now.
    pub(crate) fn wake(&self) -> bool {
        *self.sleep.used_at.lock() = Instant::now();
        let old = self.set_state(State::Awake);
        if old == State::Asleep {
            self.with_contacts(|contacts| contacts.remove(self.shard));
            self.heartbeats.restart();
        }
        old != State::Awake
    }

    /// Handles a message of the leader, and wakes then: its lease is renewed by now, or it would stand for election. But not if a later
    /// request to sleep has overtaken the message.
    pub(crate) async fn wake_after<T>(&self, handling: impl Future<Output = T>) -> T {
        let agreements = self.sleep.agreements.load(Ordering::Acquire);
        let handled = handling.await;
        if self.sleep.agreements.load(Ordering::Acquire) == agreements {
            self.wake();
        }
        handled
    }

    /// As [`Group::wake`], for a replica that may lack a leader. One that sleeps has one.
    pub(crate) fn wake_unless_asleep(&self) {
        if !self.sleep.is_asleep() {
            self.wake();
        }
    }

    /// As [`Group::wake`], and waits until a majority has heard a leader that wakes.
    pub(crate) async fn wake_to_lead(&self) {
        if self.wake() {
            *self.sleep.woken_at.lock() = Some(Instant::now());
            // Fails only if the group has stopped.
            let _ = self.raft.trigger().heartbeat().await;
        }
        // For other calls that come at that moment, too.
        let is_waking = self.sleep.woken_at.lock().is_some_and(|at| at.elapsed() < LEADER_SILENCE_MAX);
        if is_waking {
            let is_heard = |metrics: &RaftMetrics<Types>| {
                !metrics.state.is_leader() || majority_silence(metrics).is_some_and(|it| it < ELECTION_TIMEOUT_MAX)
            };
            // Without an answer, this node leads no more, as the call will find.
            let _ = self.raft.wait(Some(LEADER_SILENCE_MAX)).metrics(is_heard, "contact to a majority").await;
        }
    }

    /// A follower misses the heartbeats of this leader. One that waits for its turn is silent on purpose, and goes on waiting.
    pub(crate) async fn resume_heartbeats(&self) {
        if self.sleep.is_asleep() {
            self.wake_to_lead().await;
        }
    }

    /// The answer to a node that asks whether it would get a vote, while this replica sleeps and has contact to its leader, or leads
    /// itself and has contact to a majority.
    pub(crate) fn refuse_asleep(&self, candidate: NodeId) -> Option<VoteResponse<Types>> {
        if !self.sleep.is_asleep() {
            return None;
        }
        self.with_contacts(|contacts| contacts.note(candidate));
        let (is_leader, response) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let silence = self.contact_asleep(&metrics).filter(|_| metrics.current_leader != Some(candidate));
            silence.filter(|silence| *silence < LEADER_SILENCE_MAX * 2)?;
            (metrics.state.is_leader(), VoteResponse::new(metrics.vote, metrics.last_applied, false))
        };
        if is_leader {
            // The other node has not heard of it.
            let group = self.clone();
            drop(runtime::spawn(async move { group.wake_to_lead().await }));
        }
        Some(response)
    }

    /// How long ago a sleeping replica was in contact with a majority, or its leader.
    pub(crate) fn contact_asleep(&self, metrics: &RaftMetrics<Types>) -> Option<Duration> {
        let contacts = self.contacts.upgrade()?;
        if !metrics.state.is_leader() {
            return contacts.silence(metrics.current_leader?);
        }
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let silence = |id: &NodeId| if *id == self.node_id { Some(Duration::ZERO) } else { contacts.silence(*id) };
        let mut silences: Vec<Duration> = voters.iter().filter_map(silence).collect();
        silences.sort_unstable();
        silences.get(voters.len() / 2).copied()
    }

    /// Returns whether this replica has put its followers to sleep, and does not know that all of them have woken since.
    pub(crate) fn may_have_sleeping_followers(&self) -> bool {
        let Some(asked_ago) = self.sleep.asked_at.lock().map(|at| at.elapsed()) else { return false };
        let is_asleep = self.sleep.is_asleep();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Only a leader has these metrics, and it keeps them when an error stops it.
        let mut followers = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != self.node_id);
        followers.any(|(_, acknowledged)| is_asleep || acknowledged.is_none_or(|at| at.elapsed() >= asked_ago))
    }

    /// The leader asks whether this member can sleep.
    pub(crate) fn fall_asleep(&self, request: &SleepRequest) -> bool {
        let leader = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let has_all = metrics.vote == request.vote
                && metrics.last_applied == request.last
                && metrics.last_log_index == request.last.map(|last| last.index);
            let leader = request.vote.leader_id.voted_for;
            let node = metrics.membership_config.membership().get_node(&leader);
            match node.filter(|_| has_all && !self.is_joining.load(Ordering::Acquire)) {
                Some(node) => Peer { id: leader, address: node.addr.clone() },
                None => return false,
            }
        };
        let Some(contacts) = self.contacts.upgrade() else { return false };
        self.sleep.agreements.fetch_add(1, Ordering::AcqRel);
        self.set_state(State::Asleep);
        contacts.add(leader, request.presence, self);
        true
    }

    /// Lets the group sleep if this node leads it and it has nothing to do. Returns whether its members agreed, if they were asked.
    pub(crate) async fn try_to_sleep(&self) -> Option<bool> {
        let began = *self.sleep.used_at.lock();
        if self.pending_successor().is_some() {
            return None;
        }
        let contacts = self.contacts.upgrade()?;
        let (request, answering) = self.can_sleep(contacts.presence())?;
        let body = wire::encode(&request).ok()?;
        let GroupMembers { voters, learners, .. } = self.members();
        let is_minority = |absent: &[&Peer]| {
            2 * absent.iter().filter(|member| voters.contains_key(&member.id)).count() < voters.len()
        };
        // A node that is too busy answers all heartbeats too late. Sleep is what ends that, so it is asked all the same.
        let is_heard = |member: &&Peer| contacts.silence(member.id).is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
        let others = voters.values().chain(learners.values()).filter(|member| member.id != self.node_id);
        let (there, mut absent): (Vec<_>, Vec<_>) =
            others.partition(|member| answering.contains(&member.id) || is_heard(member));
        if !is_minority(&absent) {
            return None;
        }
        // First, so that no heartbeat of its own wakes the others.
        self.set_state(State::Asleep);
        *self.sleep.asked_at.lock() = Some(Instant::now());
        let asked =
            there.iter().map(|peer| client::ask::<bool>(self, peer, MessageKind::Sleep, body.clone(), AGREEMENT_MAX));
        let mut all_agree = true;
        for (answer, member) in join_all(asked).await.into_iter().zip(there) {
            match answer {
                Ok(agrees) => all_agree &= agrees,
                // As members of earlier versions do.
                Err(_) if answering.contains(&member.id) => all_agree = false,
                Err(_) => absent.push(member),
            }
        }
        if !all_agree || !is_minority(&absent) || *self.sleep.used_at.lock() != began {
            // The heartbeats go on, and wake those that sleep already.
            self.wake();
            return Some(false);
        }
        absent.into_iter().for_each(|member| contacts.await_member(member, self));
        Some(true)
    }

    /// Whether this node leads the group, and the members that answer it have the whole log. Returns these, too.
    fn can_sleep(&self, presence: Presence) -> Option<(SleepRequest, BTreeSet<NodeId>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_applied;
        let has_all = |id: &NodeId| metrics.replication.as_ref().is_some_and(|all| all.get(id) == Some(&last));
        let answered = metrics.heartbeat.iter().flatten().filter(|(id, _)| **id != self.node_id);
        let answered = answered.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < ANSWERED_WITHIN));
        let answering: BTreeSet<NodeId> = answered.map(|(id, _)| *id).collect();
        let is_settled = metrics.running_state.is_ok()
            && metrics.state.is_leader()
            && metrics.last_log_index == last.map(|last| last.index)
            && metrics.membership_config.membership().get_joint_config().len() == 1
            && answering.iter().all(has_all);
        is_settled.then(|| (SleepRequest { vote: metrics.vote, last, presence }, answering))
    }
}
