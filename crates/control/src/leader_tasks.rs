//! Background tasks of Raft leaders. Each leader changes its group's members to match the placement in the `meta` state. The
//! leader of the `meta` group also plans the placement: of new shards, of replicas lost with a node, and onto new nodes.
//!
//! Plans are pure ([`Planner`]) and go into the `meta` log; each leader takes the next step there ([`next_step`]). Both run on
//! every change of the state and at an interval, so that failed steps are retried.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quiver_cluster::{
    ClusterNode, GroupView, Layout, LayoutCommand, Meta, MetaCommand, MetaState, NodeId, NodeState, Planner, Step,
    next_step,
};
use quiver_model::ShardId;
use quiver_peer::PeerClients;
use quiver_raft::{Change, Group, GroupMembers, GroupStatus, Peer, ProposeError};
use quiver_runtime::timing::LEADER_TIMEOUT;
use tokio::time::MissedTickBehavior;

use crate::Error;
use crate::health::has_quorum;
use crate::meta::propose_meta;
use crate::missing_room::{MissingRoom, WaitingReplica, waiting_elsewhere, waiting_replicas};
use crate::peer_requests::that_answer;
use crate::removal::{RecentNodes, is_drained};
use crate::shards::{RunningShard, Shards};

/// Voters of the `meta` group; the other nodes are learners.
const META_VOTERS_MAX: usize = 5;
/// How often leaders check their groups, unless the `meta` state changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// How often they check those in which nothing happens, unless the state changes.
const RESTING_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout of one change of members.
const STEP_MAX: Duration = Duration::from_secs(30);
/// Replicas that are created at the same time in the whole cluster: each transfers a whole shard. Not counted: those that wait
/// for room.
const MOVES_AT_ONCE_MAX: usize = 8;
/// How often other nodes are asked whether they have room to lead. Also how often the leader of the `meta` group looks for replicas
/// that wait for room.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A node that has been silent for longer gets no new shards, no vote and no leadership.
const ALIVE_WITHIN: Duration = Duration::from_secs(2);
/// How long a new leader waits for a node's first answer: a few heartbeats.
const FIRST_CONTACT_MAX: Duration = Duration::from_millis(600);
/// A node that was away counts as back once it has answered within this time.
const BACK_WITHIN: Duration = Duration::from_secs(3);
/// How long a new leader stays though another node should lead: as long as calls wait for a leader.
const LEADS_AT_LEAST: Duration = LEADER_TIMEOUT;

/// The tasks of this node's leaders.
pub(crate) struct LeaderTasks {
    pub(crate) id: NodeId,
    pub(crate) meta: Arc<Meta>,
    pub(crate) meta_group: Group,
    pub(crate) shards: Arc<Shards>,
    /// For calls to other nodes; `None` without a cluster.
    pub(crate) clients: Option<Arc<PeerClients>>,
    /// How long a node may be silent before its replicas are replaced.
    pub(crate) replace_after: Duration,
    pub(crate) planner_state: Mutex<PlannerState>,
    /// The shards that this node leads: Raft's term, and when these tasks first saw it lead in that term.
    pub(crate) led: Mutex<BTreeMap<ShardId, (u64, Instant)>>,
    /// The `meta` state that the groups were last checked with, and when all of them were. Locked briefly.
    pub(crate) checked: Mutex<Option<(Arc<MetaState>, Instant)>>,
    /// The shards whose members were not the wanted ones when they were last checked. Locked briefly.
    pub(crate) unsettled: Mutex<BTreeSet<ShardId>>,
    /// Whether other nodes have room to lead, and when they were asked.
    pub(crate) room_to_lead: Mutex<BTreeMap<NodeId, (bool, Instant)>>,
    pub(crate) recent_nodes: Mutex<RecentNodes>,
}

/// What the leader of the `meta` group remembers between two checks.
#[derive(Default)]
pub(crate) struct PlannerState {
    /// Its term as the leader.
    term: Option<u64>,
    /// When it first saw each node in that term.
    known_since: BTreeMap<NodeId, Instant>,
    /// The last `meta` state that needed no plan.
    balanced_state: Option<Arc<MetaState>>,
    missing_room: MissingRoom,
}

/// Work of which one instance runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Plan,
    LookForRoom,
    MetaGroup,
    Shard(ShardId),
}

impl LeaderTasks {
    /// Runs until dropped; the next leader completes unfinished steps.
    pub(crate) async fn run(self: Arc<LeaderTasks>) {
        let mut changes = self.meta.changes();
        let mut ticks = tokio::time::interval_at(tokio::time::Instant::now(), CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A group that does not answer must not delay the others.
        let mut busy: BTreeSet<Job> = BTreeSet::new();
        let mut tasks: FuturesUnordered<BoxFuture<'_, Job>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(done) = tasks.next(), if !tasks.is_empty() => {
                    busy.remove(&done);
                    continue;
                }
                _ = ticks.tick() => {}
                // A node without a cluster places new shards as it makes them, and has nothing else to do in a hurry.
                changed = changes.changed(), if self.clients.is_some() => if changed.is_err() { return },
            }
            for (job, work) in self.jobs() {
                if busy.insert(job) {
                    tasks.push(work);
                }
            }
        }
    }

    /// The work of the groups that this node leads.
    fn jobs(&self) -> Vec<(Job, BoxFuture<'_, Job>)> {
        let mut jobs: Vec<(Job, BoxFuture<'_, Job>)> = Vec::new();
        self.recent_nodes.lock().note(self.meta.state().layout());
        if self.meta_group.status().is_leader {
            jobs.push((Job::MetaGroup, Box::pin(self.step_meta_group())));
            jobs.push((Job::Plan, Box::pin(self.plan())));
            jobs.push((Job::LookForRoom, Box::pin(self.look_for_room())));
        } else {
            *self.planner_state.lock() = PlannerState::default();
        }
        let (table, now) = (self.shards.table(), Instant::now());
        let due = self.due_at_rest(now);
        let mut led = BTreeMap::new();
        let mut led_before = self.led.lock();
        for shard in table.running.values() {
            let is_due = due.as_ref().is_none_or(|shards| shards.contains(&shard.id));
            if let Some(known) = led_before.get(&shard.id).filter(|_| !is_due && shard.group.is_resting()) {
                led.insert(shard.id, *known);
                continue;
            }
            let GroupStatus { is_leader: true, term, .. } = shard.group.status() else { continue };
            let known = led_before.get(&shard.id).filter(|(before, _)| *before == term);
            let since = known.map_or(now, |(_, since)| *since);
            led.insert(shard.id, (term, since));
            let shard = Arc::clone(shard);
            let job = Job::Shard(shard.id);
            let step = async move { shard.group.in_turn(self.step_shard_group(&shard, now - since)).await };
            jobs.push((job, Box::pin(step)));
        }
        self.unsettled.lock().retain(|id| led.contains_key(id));
        *led_before = led;
        jobs
    }

    /// The shards whose groups are to be checked although nothing happens there; `None`: all of them.
    fn due_at_rest(&self, now: Instant) -> Option<BTreeSet<ShardId>> {
        let (state, mut checked) = (self.meta.state(), self.checked.lock());
        if let Some((before, at)) = &mut *checked
            && now - *at < RESTING_CHECK_INTERVAL
            && state.layout().has_nodes_of(before.layout())
        {
            let mut due = if Arc::ptr_eq(before, &state) { BTreeSet::new() } else { state.changed_since(before) };
            *before = state;
            due.extend(&*self.unsettled.lock());
            return Some(due);
        }
        *checked = Some((state, now));
        None
    }

    /// Whether another node is about to stop and should not lead. This node's own leaderships are transferred by
    /// [`Membership::transfer_leadership`](crate::membership::Membership::transfer_leadership): a second candidate could split
    /// the votes.
    fn must_not_lead(&self, id: NodeId) -> bool {
        id != self.id && self.meta.state().layout().must_not_lead(id)
    }

    async fn step_meta_group(&self) -> Job {
        let (state, members) = (self.meta.state(), self.meta_group.members());
        let has_vote = |id| members.voters.contains_key(&id);
        let is_alive = |id| id == self.id || members.heard.get(&id).is_some_and(|ago| *ago < ALIVE_WITHIN);
        let (mut wanted, voters_max) = meta_members(state.layout(), self.id, has_vote, is_alive);
        let voters_max = voters_max.min(wanted.len());
        wanted.extend(self.recent_nodes.lock().removed(state.layout()));
        if !self.leave_full_disk(&self.meta_group, &wanted[..voters_max]).await {
            self.step(&self.meta_group, &wanted, voters_max).await;
        }
        Job::MetaGroup
    }

    async fn step_shard_group(&self, shard: &RunningShard, led_for: Duration) -> Job {
        let state = self.meta.state();
        let wanted = shard_members(state.layout().replicas(shard.id), self.id, led_for, |id| self.must_not_lead(id));
        if wanted.is_empty() {
            // The shard has been replaced.
            return Job::Shard(shard.id);
        }
        // Not at once: a node of the first version gives leadership back whether there is room or not.
        let has_left = led_for >= LEADS_AT_LEAST && self.leave_full_disk(&shard.group, &wanted).await;
        if !has_left {
            self.step(&shard.group, &wanted, usize::MAX).await;
        }
        self.report_members(shard.id, &shard.group).await;
        let is_settled = next_step(&group_view(&shard.group, self.id), &wanted, usize::MAX).is_none()
            && member_news(self.meta.state().layout(), shard.id, &shard.group.members()).is_empty();
        match is_settled {
            true => self.unsettled.lock().remove(&shard.id),
            false => self.unsettled.lock().insert(shard.id),
        };
        Job::Shard(shard.id)
    }

    /// Transfers leadership to the first of the wanted members that has room, if this node's disk is full. Returns whether it did.
    ///
    /// Only if a majority has room: as a follower this node still takes all writes, and uses up its reserve. Once nothing is left,
    /// the group has to do without it.
    async fn leave_full_disk(&self, group: &Group, wanted: &[NodeId]) -> bool {
        if group.has_room() {
            return false;
        }
        let seen = group_view(group, self.id);
        let others = seen.voters.iter().copied().filter(|id| *id != self.id && seen.is_caught_up(*id));
        let others: Vec<NodeId> = others.collect();
        let asked = others.into_iter().map(|id| async move { self.has_room_to_lead(group, id).await.then_some(id) });
        let with_room: BTreeSet<NodeId> = join_all(asked).await.into_iter().flatten().collect();
        if seen.next_voters.is_some() || 2 * with_room.len() <= seen.voters.len() {
            return false;
        }
        let next = wanted.iter().copied().find(|id| with_room.contains(id) && !self.must_not_lead(*id));
        let Some(next) = next else { return false };
        change_members(group, Change::TransferLeader(next)).await;
        true
    }

    /// As [`Group::has_room_to_lead`]. The answer counts for all groups for a while: there may be thousands, and while a disk is
    /// full, each of them wants to know at every check.
    async fn has_room_to_lead(&self, group: &Group, id: NodeId) -> bool {
        let known = self.room_to_lead.lock().get(&id).copied();
        let had_room = known.is_some_and(|(has_room, _)| has_room);
        if known.is_some_and(|(_, at)| at.elapsed() < ROOM_CHECK_INTERVAL) {
            return had_room;
        }
        // Until there is an answer, the others go by the last one.
        self.room_to_lead.lock().insert(id, (had_room, Instant::now()));
        let has_room = group.has_room_to_lead(id).await;
        self.room_to_lead.lock().insert(id, (has_room, Instant::now()));
        has_room
    }

    /// Takes the next step towards the wanted members, if there is one.
    async fn step(&self, group: &Group, wanted: &[NodeId], voters_max: usize) {
        let mut view = group_view(group, self.id);
        // A lost node will not respond again, even if it did a moment ago.
        view.matched.retain(|id, _| !self.meta.state().layout().is_lost(*id));
        let Some(step) = next_step(&view, wanted, voters_max) else { return };
        // A node without room would refuse writes. It leads all the same if this one has to leave the group.
        if let Step::TransferLeader(next) = step
            && wanted.contains(&self.id)
            && !self.has_room_to_lead(group, next).await
        {
            return;
        }
        let change = match step {
            Step::AddLearner(id) => {
                let state = self.meta.state();
                let address = state.layout().nodes().get(&id).map(|node| node.address.clone()).unwrap_or_default();
                Change::AddLearner(Peer { id, address })
            }
            Step::SetVoters(voters) => Change::SetVoters(voters),
            Step::RemoveLearner(id) => Change::RemoveLearner(id),
            Step::TransferLeader(_) if group.owes_archive() => return,
            Step::TransferLeader(id) => Change::TransferLeader(id),
        };
        change_members(group, change).await;
    }

    /// Corrects what the layout has of the group's members, so that nodes which have left it can remove their replicas.
    async fn report_members(&self, shard: ShardId, group: &Group) {
        let state = self.meta.state();
        let news = || member_news(state.layout(), shard, &group.members());
        // A deposed leader may have an old list of members.
        if news().is_empty() || group.read_barrier().await.is_err() {
            return;
        }
        for command in news() {
            if let Err(error) = propose_meta(&self.meta_group, &MetaCommand::Layout(command)).await {
                tracing::warn!(%shard, %error, "cannot report which nodes have left a shard's Raft group yet; retrying");
                return;
            }
        }
    }

    async fn plan(&self) -> Job {
        match self.try_plan().await {
            // Plans are often outdated while shards wake and become cold.
            Ok(()) | Err(Error::Refused(quiver_cluster::ChangeError::PlanOutdated { .. })) => {}
            Err(error) => tracing::warn!(%error, "cannot commit a plan for the placement of replicas; retrying"),
        }
        Job::Plan
    }

    async fn try_plan(&self) -> Result<(), Error> {
        self.update_node_states().await?;
        let state = self.meta.state();
        let is_old = |planner_state: &PlannerState| {
            planner_state.balanced_state.as_ref().is_some_and(|known| Arc::ptr_eq(known, &state))
        };
        if is_old(&self.planner_state.lock()) {
            return Ok(());
        }
        // New shards go to nodes that answer, if there are any.
        let liveness = self.liveness();
        let is_unplaced = |shard: &ShardId| state.layout().replicas(*shard).is_empty();
        let has_new = state.collections().flat_map(|one| one.all_shards()).any(|shard| is_unplaced(&shard));
        if has_new {
            let nodes = state.layout().nodes();
            if nodes.keys().any(|id| liveness.is_undecided(*id)) {
                return Ok(());
            }
            // One that has just died was heard a moment ago, too.
            let is_heard = |id: &NodeId| *id != self.id && liveness.is_alive(*id, ALIVE_WITHIN);
            let answering = match &self.clients {
                Some(clients) => that_answer(clients, nodes.keys().copied().filter(is_heard).collect()).await,
                None => BTreeSet::new(),
            };
            let is_there = |id: NodeId| id == self.id || answering.contains(&id);
            if place_new_shards(&state, &self.meta_group, &is_there).await? {
                return Ok(());
            }
        }
        // A node that is alone has all replicas, and nowhere to move them.
        let is_alone = state.layout().nodes().len() == 1 && !state.layout().is_uneven();
        let commands = if is_alone { Vec::new() } else { plan(&state, &self.planner_state.lock().missing_room) };
        if commands.is_empty() {
            self.planner_state.lock().balanced_state = Some(state);
        }
        for command in commands {
            tracing::info!(?command, "changing the placement of replicas");
            propose_meta(&self.meta_group, &MetaCommand::Layout(command)).await?;
        }
        Ok(())
    }

    /// Finds out which replicas wait for room, and pauses until the next time.
    async fn look_for_room(&self) -> Job {
        if let Some(clients) = &self.clients {
            let others = self.meta.state().layout().nodes().keys().copied().filter(|id| *id != self.id).collect();
            let mut waiting = waiting_elsewhere(clients, others).await;
            waiting.extend(waiting_replicas(&self.shards));
            self.note_waiting(waiting);
            tokio::time::sleep(ROOM_CHECK_INTERVAL).await;
        }
        Job::LookForRoom
    }

    fn note_waiting(&self, waiting: Vec<WaitingReplica>) {
        let mut planner_state = self.planner_state.lock();
        if planner_state.missing_room.note(self.meta.state().layout(), waiting) {
            planner_state.balanced_state = None;
        }
    }

    /// Records which nodes are away and which are back.
    async fn update_node_states(&self) -> Result<(), Error> {
        // A leader that was cut off or paused has heard nobody. Others may lead by now, and would commit what it proposes.
        if !has_quorum(&self.meta_group) {
            return Ok(());
        }
        let liveness = self.liveness();
        let state = self.meta.state();
        // Or else one silence could make a node both away and back.
        let is_back = |id| liveness.is_alive(id, BACK_WITHIN.min(self.replace_after));
        // This node, too: it may lead before another leader has noted that it is back.
        for (id, node) in state.layout().nodes() {
            let silent_for = liveness.silent_for(*id);
            let (from, now) = match node.site.state {
                NodeState::Up if silent_for > self.replace_after => (NodeState::Up, NodeState::Away),
                NodeState::Draining if silent_for > self.replace_after => {
                    (NodeState::Draining, NodeState::DrainingAway)
                }
                NodeState::Away if is_back(*id) => (NodeState::Away, NodeState::Up),
                NodeState::DrainingAway if is_back(*id) => (NodeState::DrainingAway, NodeState::Draining),
                _ => continue,
            };
            let silent_s = silent_for.as_secs();
            if now.is_away() {
                tracing::warn!(
                    node = id,
                    silent_s,
                    "a node does not respond: its replicas are replaced on other nodes"
                );
            } else {
                tracing::info!(node = id, "a node that was down is back");
            }
            let change = LayoutCommand::SetState { id: *id, from, state: now };
            propose_meta(&self.meta_group, &MetaCommand::Layout(change)).await?;
        }
        Ok(())
    }

    /// When the other nodes last answered this leader.
    fn liveness(&self) -> Liveness {
        let term = self.meta_group.status().term;
        let mut planner_state = self.planner_state.lock();
        if planner_state.term != Some(term) {
            *planner_state = PlannerState { term: Some(term), ..PlannerState::default() };
        }
        let state = self.meta.state();
        let nodes = state.layout().nodes();
        planner_state.known_since.retain(|id, _| nodes.contains_key(id));
        for id in nodes.keys() {
            planner_state.known_since.entry(*id).or_insert_with(Instant::now);
        }
        let known_for = planner_state.known_since.iter().map(|(id, since)| (*id, since.elapsed())).collect();
        Liveness { own: self.id, heard: self.meta_group.members().heard, known_for }
    }
}

/// When the other nodes last answered the leader of the `meta` group, in its present term.
struct Liveness {
    own: NodeId,
    /// Time since each node's last answer.
    heard: BTreeMap<NodeId, Duration>,
    /// Time since this leader first saw each node.
    known_for: BTreeMap<NodeId, Duration>,
}

impl Liveness {
    /// How long a node has been silent, as far as this leader knows.
    fn silent_for(&self, id: NodeId) -> Duration {
        if id == self.own {
            return Duration::ZERO;
        }
        let known_for = || self.known_for.get(&id).copied().unwrap_or_default();
        self.heard.get(&id).copied().unwrap_or_else(known_for)
    }

    /// Whether a node has answered within this time.
    fn is_alive(&self, id: NodeId, within: Duration) -> bool {
        id == self.own || self.heard.get(&id).is_some_and(|ago| *ago < within)
    }

    /// Whether it is too early to tell if a node is alive.
    fn is_undecided(&self, id: NodeId) -> bool {
        id != self.own && !self.heard.contains_key(&id) && self.silent_for(id) < FIRST_CONTACT_MAX
    }
}

/// What the layout lacks of the members of a shard's group.
fn member_news(layout: &Layout, shard: ShardId, members: &GroupMembers) -> Vec<LayoutCommand> {
    if members.next_voters.is_some() {
        return Vec::new();
    }
    let is_member = |id: &NodeId| members.voters.contains_key(id) || members.learners.contains_key(id);
    let left = layout.leaving_replicas(shard).into_iter().filter(|id| !is_member(id));
    let mut news: Vec<LayoutCommand> = left.map(|id| LayoutCommand::MemberRemoved { shard, id }).collect();
    // Such a report may be late, and end the leaving of a node that has come back since and is still a member.
    let is_forgotten =
        |id: &NodeId| !layout.keeps(shard, *id) && layout.nodes().contains_key(id) && !layout.is_lost(*id);
    let forgotten: Vec<NodeId> =
        members.voters.keys().chain(members.learners.keys()).copied().filter(is_forgotten).collect();
    if !forgotten.is_empty() {
        // Whoever is placed there and away again is leaving. If another plan comes in between, there is a replica too many.
        let replicas = layout.replicas(shard).to_vec();
        let all = [replicas.clone(), forgotten].concat();
        news.push(LayoutCommand::Place { shard, from: replicas.clone(), to: all.clone() });
        news.push(LayoutCommand::Place { shard, from: all, to: replicas });
    }
    news
}

/// Changes the members of a group, if this node leads it.
async fn change_members(group: &Group, change: Change) {
    // Two voters have to agree on a third one. If one of them is lost by then, the other one cannot go on alone any more
    // (`Group::can_go_on_without`). So a majority has to answer now: of two, both.
    if matches!(change, Change::SetVoters(_)) && group.read_barrier().await.is_err() {
        return;
    }
    let shard = group.shard();
    tracing::info!(%shard, ?change, "changing the members of a shard's Raft group");
    match tokio::time::timeout(STEP_MAX, group.change_if_leader(change)).await {
        // Another node leads by now, and takes the step itself.
        Ok(Ok(()) | Err(ProposeError::NoLeader { .. })) => {}
        Ok(Err(error)) => tracing::warn!(%shard, %error, "cannot change the members of a Raft group; retrying"),
        Err(_) => tracing::warn!(%shard, "a Raft membership change is taking a long time; checking again"),
    }
}

/// The wanted members of a shard's group: its replicas, first the one that should lead.
///
/// A new leader that may stay does so for a while. Each transfer costs an election: on nodes that are too busy for these, as after
/// many have joined, shards would have no leader most of the time.
fn shard_members(
    replicas: &[NodeId],
    leader: NodeId,
    led_for: Duration,
    must_not_lead: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let stays = |id: NodeId| id == leader && led_for < LEADS_AT_LEAST;
    let mut members = replicas.to_vec();
    members.sort_by_key(|id| (!stays(*id), must_not_lead(*id)));
    members
}

/// The wanted members of the `meta` group, and how many should have a vote: the first ones.
///
/// The vote of a node that is away counts against those that are there. Beside an even number of these, one does no harm, and
/// helps if the node comes back. A drained node is about to stop, so it is treated alike. It keeps its vote only while a node that
/// stays does not respond, and never gets one back in that way.
fn meta_members(
    layout: &Layout,
    leader: NodeId,
    has_vote: impl Fn(NodeId) -> bool,
    is_alive: impl Fn(NodeId) -> bool,
) -> (Vec<NodeId>, usize) {
    let members = layout.nodes().iter().filter(|(_, node)| node.site.state != NodeState::Lost);
    let up = || members.clone().filter(|(_, node)| node.site.state == NodeState::Up).map(|(id, _)| *id);
    let (is_any_up, are_all_alive) = (up().next().is_some(), up().all(is_alive));
    // The present leader stays, and so do voters.
    let rank = |(id, node): (&NodeId, &ClusterNode)| {
        let is_away = *id != leader && node.site.state.is_away();
        let is_leaving = is_any_up
            && node.site.state == NodeState::Draining
            && is_drained(layout, *id)
            && (are_all_alive || !has_vote(*id));
        (is_away || is_leaving, is_away, *id != leader, !has_vote(*id), layout.must_not_lead(*id), *id)
    };
    let mut ranked: Vec<_> = members.clone().map(rank).collect();
    ranked.sort_unstable();
    let there = ranked.iter().filter(|(is_absent, ..)| !is_absent).count();
    (ranked.into_iter().map(|(.., id)| id).collect(), META_VOTERS_MAX.min(there | 1))
}

/// Replaces up to `moves_max` replicas of nodes that are away or lost, or have no room. Returns the changed shards.
fn repair(state: &MetaState, planner: &mut Planner<'_>, moves_max: usize) -> Vec<ShardId> {
    let layout = state.layout();
    let factors: BTreeMap<ShardId, usize> = state
        .collections()
        .flat_map(|one| one.all_shards().map(move |shard| (shard, one.replication_factor(shard))))
        .collect();
    // A node that should give up a shard keeps its replica until the new ones have caught up.
    let is_there = |node: &NodeId| layout.nodes().get(node).is_some_and(|node| node.site.state.is_there());
    let is_held = |shard| layout.leaving_replicas(shard).iter().any(is_there);
    planner.repair(|shard| factors.get(&shard).copied().unwrap_or(1), is_held, moves_max)
}

/// Shards that lack replicas and will get one on this node.
pub(crate) fn incoming_replicas(state: &MetaState, node: NodeId) -> Vec<ShardId> {
    let sites = state.layout().sites();
    let mut planner = Planner::new(&sites, state.layout().placement().clone());
    let mut changed = repair(state, &mut planner, usize::MAX);
    changed.retain(|shard| planner.placement().get(shard).is_some_and(|nodes| nodes.contains(&node)));
    changed
}

/// The next changes of the placement; empty if it is as it should be, or enough replicas are moving.
fn plan(state: &MetaState, missing_room: &MissingRoom) -> Vec<LayoutCommand> {
    let layout = state.layout();
    let sites = layout.sites();
    let mut planner = Planner::new(&sites, layout.placement().clone()).with_no_room(missing_room.by_shard());
    let waiting = missing_room.waiting(layout);
    let moving = layout.moving().filter(|shard| !waiting.contains(shard)).count();
    let moves_max = MOVES_AT_ONCE_MAX.saturating_sub(moving);
    let mut changed = repair(state, &mut planner, moves_max);
    // A node that was replaced at its address and is a member of no group.
    let replaced = layout.nodes().iter().filter(|(id, node)| {
        let is_replaced = node.site.state == NodeState::Lost && node.address.is_empty();
        is_replaced && !layout.may_hold_replicas(**id)
    });
    if changed.is_empty()
        && let Some((id, _)) = replaced.into_iter().next()
    {
        return vec![LayoutCommand::RemoveNode { id: *id }];
    }
    // Lost replicas come first; balancing waits until nothing moves. It also waits for reshardings: a new leader of a parent
    // would have to start the copy over.
    let is_resharding = state.resharded().next().is_some();
    if changed.is_empty() && moving == 0 && !is_resharding {
        if layout.is_uneven() {
            changed = planner.rebalance(moves_max).into_iter().map(|one| one.shard).collect();
            changed.sort_unstable();
            changed.dedup();
            if changed.is_empty() {
                return vec![LayoutCommand::Balanced];
            }
        } else {
            changed = planner.balance_leaders();
        }
    }
    let place = |shard: ShardId| LayoutCommand::Place {
        shard,
        from: layout.replicas(shard).to_vec(),
        to: planner.placement().get(&shard).cloned().unwrap_or_default(),
    };
    changed.into_iter().map(place).collect()
}

/// Places new shards, on nodes that are alive if there are any. False: there are no new shards.
pub(crate) async fn place_new_shards(
    state: &MetaState,
    meta_group: &Group,
    is_alive: &(dyn Fn(NodeId) -> bool + Sync),
) -> Result<bool, Error> {
    let shards = state
        .collections()
        .flat_map(|collection| collection.all_shards().map(move |shard| (shard, collection.replication_factor(shard))));
    let places = state.layout().plan(shards, is_alive);
    if places.is_empty() {
        return Ok(false);
    }
    propose_meta(meta_group, &MetaCommand::Layout(LayoutCommand::PlaceNew { places })).await.map(|_| true)
}

/// The input of [`next_step`].
pub(crate) fn group_view(group: &Group, leader: NodeId) -> GroupView {
    view_of(group.members(), group.status().last_log_index.unwrap_or(0), leader)
}

fn view_of(mut members: GroupMembers, last_index: u64, leader: NodeId) -> GroupView {
    // Leadership that is transferred to a silent node keeps the shard from writing until the others elect another leader.
    members.matched.retain(|id, _| members.heard.get(id).is_some_and(|ago| *ago < ALIVE_WITHIN));
    GroupView {
        leader,
        voters: members.voters.into_keys().collect(),
        learners: members.learners.into_keys().collect(),
        matched: members.matched,
        last_index,
        next_voters: members.next_voters,
    }
}

#[cfg(test)]
#[path = "leader_tasks_tests.rs"]
mod tests;
