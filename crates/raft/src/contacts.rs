//! The contact between two nodes, which stands for the heartbeats of all groups that sleep ([`crate::quiescence`]).
//!
//! The node of sleeping followers asks that of their leaders whether it is still there: one question for all groups. They stand for
//! election when it refuses the connection, is another process by now, is silent for as long as a leader may be, or says that a
//! sleeping leader there has ended by itself.
//!
//! The node of leaders that sleep without a member asks that member's node whether it is back, and then they wake.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_runtime::timing::{ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL, LEADER_SILENCE_MAX};
use serde::{Deserialize, Serialize};

use crate::encoding::NodeId;
use crate::failover::stand_for_election;
use crate::group::Group;
use crate::quiescence::State;
use crate::runtime::{self, Instant};
use crate::transport::{Message, MessageKind, Peer, Transport, TransportError};
use crate::wire;

/// How often an absent node is asked whether it is back.
const RETURN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The answer to [`MessageKind::Contact`]. An unchanged one means that the leaders which slept there still do, or are awake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Presence {
    /// A random number of the process.
    process: u64,
    /// How many leaders have ended while their followers may have been asleep.
    ended: u64,
}

/// The sleeping followers of the leaders on one node.
struct Followers {
    /// What the node said when they fell asleep.
    presence: Presence,
    groups: BTreeMap<ShardId, Group>,
}

/// The contact to the other nodes, which stands for that of all sleeping groups. Groups refer to it weakly, as it holds some of them.
pub(crate) struct Contacts {
    process: u64,
    ended: AtomicU64,
    transport: Arc<dyn Transport>,
    /// When the other nodes last asked or answered. Held briefly.
    heard: Mutex<BTreeMap<NodeId, Instant>>,
    /// By the node of their leader. Each entry has a task that asks the node. Held briefly.
    followers: Mutex<BTreeMap<NodeId, Followers>>,
    /// The leaders here that sleep without a member, by its node. Each entry has a task that asks the node. Held briefly.
    absent: Mutex<BTreeMap<NodeId, BTreeMap<ShardId, Group>>>,
}

impl Contacts {
    pub(crate) fn new(transport: Arc<dyn Transport>) -> Arc<Contacts> {
        let (heard, followers, absent) = (Mutex::default(), Mutex::default(), Mutex::default());
        Arc::new(Contacts { process: runtime::random(), ended: AtomicU64::new(0), transport, heard, followers, absent })
    }

    pub(crate) fn presence(&self) -> Presence {
        Presence { process: self.process, ended: self.ended.load(Ordering::Acquire) }
    }

    /// How long ago another node was heard. `None`: never.
    pub(crate) fn silence(&self, node: NodeId) -> Option<Duration> {
        self.heard.lock().get(&node).map(|at| Instant::now() - *at)
    }

    /// The same of several nodes, but for those that were never heard.
    pub(crate) fn silences(&self, nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, Duration> {
        nodes.filter_map(|id| Some((id, self.silence(id)?))).collect()
    }

    pub(crate) fn note(&self, node: NodeId) {
        self.heard.lock().insert(node, Instant::now());
    }

    /// Answers [`MessageKind::Contact`].
    pub(crate) fn answer(&self, body: &[u8]) -> std::io::Result<Vec<u8>> {
        self.note(wire::decode(body)?);
        wire::encode(&self.presence())
    }

    /// The replica of a group here ends, though the group goes on.
    pub(crate) fn note_ended(&self, group: &Group) {
        if group.may_have_sleeping_followers() {
            self.ended.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// A follower sleeps from here on.
    pub(crate) fn add(self: &Arc<Contacts>, leader: Peer, presence: Presence, group: &Group) {
        self.note(leader.id);
        let mut followers = self.followers.lock();
        let known = followers.insert(leader.id, Followers { presence, groups: BTreeMap::new() });
        if known.is_none() {
            drop(runtime::spawn(follow(Arc::downgrade(self), leader.clone(), group.node_id)));
        }
        if let (Some(known), Some(now)) = (known, followers.get_mut(&leader.id)) {
            match known.presence == presence {
                true => now.groups = known.groups,
                false => replace_leader(known.groups, leader.id),
            }
        }
        if let Some(now) = followers.get_mut(&leader.id) {
            now.groups.insert(group.shard, group.clone());
        }
    }

    /// A replica is awake, or has ended.
    pub(crate) fn remove(&self, shard: ShardId) {
        self.followers.lock().values_mut().for_each(|followers| _ = followers.groups.remove(&shard));
        self.absent.lock().values_mut().for_each(|groups| _ = groups.remove(&shard));
    }

    /// A leader sleeps without this member from here on.
    pub(crate) fn await_member(self: &Arc<Contacts>, member: &Peer, group: &Group) {
        let mut absent = self.absent.lock();
        if !absent.contains_key(&member.id) {
            drop(runtime::spawn(wait_for_return(Arc::downgrade(self), member.clone(), group.node_id)));
        }
        absent.entry(member.id).or_default().insert(group.shard, group.clone());
    }

    /// Wakes the followers if this answer says that their leader is lost. False: none of them sleeps.
    fn is_followed(&self, leader: NodeId, answer: Result<Presence, bool>) -> bool {
        let mut all = self.followers.lock();
        let Some(followers) = all.get(&leader) else { return false };
        let is_lost = match answer {
            Ok(presence) => presence != followers.presence,
            Err(is_refused) => is_refused || self.silence(leader) >= Some(ELECTION_TIMEOUT_MAX),
        };
        if !is_lost && !followers.groups.is_empty() {
            return true;
        }
        let groups = all.remove(&leader).map(|followers| followers.groups).unwrap_or_default();
        self.heard.lock().remove(&leader);
        if !groups.is_empty() {
            tracing::debug!(node = leader, groups = groups.len(), "lost contact with the leader of idle Raft groups");
        }
        replace_leader(groups, leader);
        false
    }

    /// `Err`: whether the node has refused to answer. Then its process has ended, or is starting.
    async fn ask(&self, leader: &Peer, own: NodeId) -> Result<Presence, bool> {
        let body = wire::encode(&own).map_err(|_| false)?;
        // It concerns no group.
        let message = Message { shard: ShardId(0), kind: MessageKind::Contact, body };
        let answer = self.transport.ask(leader, message, LEADER_SILENCE_MAX).await;
        let answer = answer.map_err(|error| matches!(error, TransportError::Unreachable { .. }))?;
        self.note(leader.id);
        wire::decode(&answer).map_err(|_| false)
    }
}

/// Asks the node of a leader whether it is still there, for as long as any group sleeps that follows it.
async fn follow(contacts: Weak<Contacts>, leader: Peer, own: NodeId) {
    while let Some(contacts) = contacts.upgrade() {
        let answer = contacts.ask(&leader, own).await;
        if !contacts.is_followed(leader.id, answer) {
            return;
        }
        drop(contacts);
        runtime::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Asks an absent node whether it is back, for as long as any group sleeps without it, and then wakes these.
async fn wait_for_return(contacts: Weak<Contacts>, member: Peer, own: NodeId) {
    loop {
        runtime::sleep(RETURN_CHECK_INTERVAL).await;
        let Some(contacts) = contacts.upgrade() else { return };
        let is_back = contacts.ask(&member, own).await.is_ok();
        let groups = {
            let mut absent = contacts.absent.lock();
            match is_back || absent.get(&member.id).is_none_or(BTreeMap::is_empty) {
                true => absent.remove(&member.id).unwrap_or_default(),
                false => continue,
            }
        };
        for group in groups.into_values() {
            drop(runtime::spawn(async move { group.in_turn(group.wake_to_lead()).await }));
        }
        return;
    }
}

/// Lets followers whose leader is lost stand for election.
fn replace_leader(groups: BTreeMap<ShardId, Group>, leader: NodeId) {
    for group in groups.into_values() {
        group.set_state(State::Queued);
        drop(runtime::spawn(async move {
            match group.followed_leader().filter(|(known, _)| known.id == leader) {
                Some((_, term)) => stand_for_election(&group, leader, term).await,
                None => group.in_turn(async { group.wake_unless_asleep() }).await,
            }
        }));
    }
}
