//! The simulated nodes, each with a folder, a state machine and a process, and the faults that can happen to them.
//!
//! A node behaves as `control` makes it: it opens its replica if the layout places one on it, removes it when it is no
//! longer a member, and as the leader changes the members towards the layout ([`next_step`]).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quiver_cluster::{GroupView, Step, next_step};
use quiver_storage::LogDb;
use tempfile::TempDir;

use super::Mutant;
use super::checks::Checks;
use super::executor::{Process, current};
use super::machine::{Disk, IMAGE_INDEX, MachineState, SimulatedMachine};
use super::network::SimulatedTransport;
use crate::encoding::{decode_vote, encode_vote};
use crate::testing::{SHARD, open_logs};
use crate::{Change, Founding, Group, LeaderHint, Node, Peer, RemoteGroup, Settings, StartError, runtime};

pub(super) type NodeId = u64;

/// The longest delay of a message on a normal link.
const DELAY_MAX: Duration = Duration::from_millis(5);
/// The longest time between two checks of the layout by a node.
const LOOK_MAX: Duration = Duration::from_millis(300);
/// The timeout of one membership change.
const STEP_MAX: Duration = Duration::from_secs(30);
/// A leader ignores the progress of a member that has been silent for longer, as in `control::leader_tasks`.
pub(super) const ALIVE_WITHIN: Duration = Duration::from_secs(2);
/// The longest time that loading an image takes, and how often the bucket fails.
const LOAD_MAX: Duration = Duration::from_secs(3);
const LOAD_FAILURE_PERCENT: u32 = 30;

/// Name of a node's id in its log database.
const NODE_ID: &str = "node_id";

pub(super) struct World {
    settings: Settings,
    mutant: Option<Mutant>,
    state: Mutex<State>,
    pub(super) checks: Mutex<Checks>,
}

/// Held briefly, like the checks.
#[derive(Default)]
struct State {
    hosts: BTreeMap<NodeId, Host>,
    layout: Layout,
    /// Pairs of sender and receiver.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Those of them where a device refuses connections.
    refused: BTreeSet<(NodeId, NodeId)>,
    /// The shortest and longest delay of links where it is not up to [`DELAY_MAX`].
    slow: BTreeMap<(NodeId, NodeId), (Duration, Duration)>,
    loss_percent: u32,
}

/// Where the group should be, as in the `meta` group's state. Every node knows it.
#[derive(Clone, Default)]
pub(super) struct Layout {
    /// The nodes that should have a replica; the first should lead.
    pub(super) wanted: Vec<NodeId>,
    /// The nodes that should not have a replica any more, but may still be members.
    pub(super) leaving: BTreeSet<NodeId>,
    /// The nodes whose disks were declared lost, which may have been a mistake.
    pub(super) lost: BTreeSet<NodeId>,
    /// The initial members; empty once one of them has left.
    founders: Vec<NodeId>,
    /// Whether the founders begin with [`MachineState::image`].
    has_origin: bool,
}

struct Host {
    folder: TempDir,
    disk: Disk,
    running: Option<Running>,
}

#[derive(Clone)]
struct Running {
    process: Process,
    node: Arc<Node>,
    logs: Arc<LogDb>,
    group: Option<(Group, Arc<SimulatedMachine>)>,
}

/// How a node crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crash {
    /// The process is killed; everything written is kept.
    Kill,
    /// Unsynced writes are lost, or kept in part.
    PowerCut,
}

pub(super) fn peer(id: NodeId) -> Peer {
    Peer { id, address: String::new() }
}

impl World {
    pub(super) fn new(settings: Settings, mutant: Option<Mutant>, founders: Vec<NodeId>) -> Arc<World> {
        let layout = Layout { wanted: founders.clone(), founders, ..Layout::default() };
        let state = Mutex::new(State { layout, ..State::default() });
        Arc::new(World { settings, mutant, state, checks: Mutex::default() })
    }

    /// Makes the founders begin with an image. It must be called before any node starts.
    pub(super) fn found_from_image(&self) {
        self.state.lock().layout.has_origin = true;
        let mut checks = self.checks.lock();
        MachineState::image(None)
            .commands
            .into_iter()
            .for_each(|(index, number)| checks.applied(0, index, Some(number)));
    }

    /// Kills all nodes, to break the reference cycle between them and the world.
    pub(super) fn end(&self) {
        let hosts = std::mem::take(&mut self.state.lock().hosts);
        for running in hosts.into_values().filter_map(|host| host.running) {
            current().kill(running.process);
        }
    }

    pub(super) fn add_host(&self, id: NodeId, folder: &Path) {
        let folder = tempfile::tempdir_in(folder).unwrap();
        self.state.lock().hosts.insert(id, Host { folder, disk: Disk::default(), running: None });
    }

    /// Removes a node for good.
    pub(super) fn remove_host(&self, id: NodeId) {
        self.crash(id, Crash::PowerCut);
        self.state.lock().hosts.remove(&id);
    }

    pub(super) fn layout(&self) -> Layout {
        self.state.lock().layout.clone()
    }

    /// Sets the nodes that should have a replica.
    pub(super) fn want(&self, wanted: Vec<NodeId>) {
        let layout = &mut self.state.lock().layout;
        let gone: Vec<NodeId> = layout.wanted.iter().copied().filter(|id| !wanted.contains(id)).collect();
        layout.leaving.extend(gone);
        layout.leaving.retain(|id| !wanted.contains(id));
        layout.wanted = wanted;
    }

    pub(super) fn declare_lost(&self, id: NodeId) {
        self.state.lock().layout.lost.insert(id);
    }

    /// Starts the node `new` with an empty disk, and gives it the place of `old` in the layout.
    pub(super) fn add_replacement(self: &Arc<World>, old: NodeId, new: NodeId, folder: &Path) {
        self.add_host(new, folder);
        self.boot(new);
        self.want(self.layout().wanted.into_iter().map(|id| if id == old { new } else { id }).collect());
    }

    /// Records that a node is no longer a member.
    fn remove_member(&self, id: NodeId) {
        let layout = &mut self.state.lock().layout;
        layout.leaving.remove(&id);
        layout.founders.clear();
    }

    pub(super) fn hosts(&self) -> Vec<NodeId> {
        self.state.lock().hosts.keys().copied().collect()
    }

    pub(super) fn is_up(&self, id: NodeId) -> bool {
        self.state.lock().hosts.get(&id).is_some_and(|host| host.running.is_some())
    }

    pub(super) fn process(&self, id: NodeId) -> Option<Process> {
        Some(self.state.lock().hosts.get(&id)?.running.as_ref()?.process)
    }

    pub(super) fn running(&self, id: NodeId) -> Option<(Process, Arc<Node>)> {
        let state = self.state.lock();
        let running = state.hosts.get(&id)?.running.as_ref()?;
        Some((running.process, Arc::clone(&running.node)))
    }

    /// The group on a node, if it is up and has one.
    pub(super) fn group(&self, id: NodeId) -> Option<(Process, Group, Arc<SimulatedMachine>)> {
        let state = self.state.lock();
        let running = state.hosts.get(&id)?.running.as_ref()?;
        let (group, machine) = running.group.as_ref()?;
        Some((running.process, group.clone(), Arc::clone(machine)))
    }

    /// A node that believes to lead.
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.hosts().into_iter().find(|id| self.group(*id).is_some_and(|(_, group, _)| group.status().is_leader))
    }

    /// Whether a message from one node to another is delivered now.
    pub(super) fn passes(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.state.lock();
        !state.cut.contains(&(from, to)) && !current().happens(state.loss_percent)
    }

    /// The random delay of a message from one node to another.
    pub(super) fn delay(&self, from: NodeId, to: NodeId) -> Duration {
        let (min, max) = self.state.lock().slow.get(&(from, to)).copied().unwrap_or((Duration::ZERO, DELAY_MAX));
        min + current().up_to(max - min)
    }

    pub(super) fn cut(&self, links: impl IntoIterator<Item = (NodeId, NodeId)>) {
        self.state.lock().cut.extend(links);
    }

    /// As [`World::cut`], but every sender learns at once that its message was not delivered.
    pub(super) fn refuse(&self, links: &[(NodeId, NodeId)]) {
        self.cut(links.iter().copied());
        self.state.lock().refused.extend(links);
    }

    pub(super) fn refuses(&self, from: NodeId, to: NodeId) -> bool {
        self.state.lock().refused.contains(&(from, to))
    }

    pub(super) fn mend(&self, links: impl IntoIterator<Item = (NodeId, NodeId)>) {
        let mut state = self.state.lock();
        for link in links {
            state.cut.remove(&link);
            state.refused.remove(&link);
        }
    }

    pub(super) fn slow_down(&self, link: (NodeId, NodeId), max: Duration) {
        self.state.lock().slow.insert(link, (Duration::ZERO, max));
    }

    /// Gives the messages between two nodes this round-trip time, with a jitter of a tenth.
    pub(super) fn set_round_trip(&self, (one, other): (NodeId, NodeId), time: Duration) {
        let delays = (time / 2, time * 11 / 20);
        self.state.lock().slow.extend([((one, other), delays), ((other, one), delays)]);
    }

    pub(super) fn lose(&self, percent: u32) {
        self.state.lock().loss_percent = percent;
    }

    /// Ends all network faults.
    pub(super) fn heal(&self) {
        let mut state = self.state.lock();
        state.cut.clear();
        state.refused.clear();
        state.slow.clear();
        state.loss_percent = 0;
    }

    /// Starts a node from its disk.
    pub(super) fn boot(self: &Arc<World>, id: NodeId) {
        let process = current().new_process();
        let logs = {
            let state = self.state.lock();
            let Some(host) = state.hosts.get(&id).filter(|host| host.running.is_none()) else { return };
            open_logs(host.folder.path())
        };
        if logs.node_entry(NODE_ID).unwrap().is_none() {
            logs.put_node_entry(NODE_ID, &id.to_le_bytes()).unwrap();
            logs.sync().unwrap();
        }
        if self.mutant == Some(Mutant::ForgetsVotes) {
            forget_vote(&logs);
        }
        let transport = SimulatedTransport { world: Arc::clone(self), own: id };
        let node = Arc::new(Node::connected(Arc::clone(&logs), self.settings, Arc::new(transport)));
        // The others have to work with a node that takes no part in leases.
        if id != 5 {
            node.enable_read_leases();
        }
        let running = Running { process, node, logs, group: None };
        self.state.lock().hosts.entry(id).and_modify(|host| host.running = Some(running));
        let world = Arc::clone(self);
        current().spawn_detached(process, async move {
            loop {
                world.follow_layout(id).await;
                let look_again = current().up_to(LOOK_MAX);
                runtime::sleep(look_again).await;
            }
        });
    }

    /// Opens the group as `control` does: from its log, or together with the founders, or empty until the leader adds
    /// this node.
    async fn open_group(self: &Arc<World>, id: NodeId) {
        let Some((node, logs, disk)) = self.parts(id) else { return };
        let Layout { founders, has_origin, .. } = self.layout();
        let is_new = !logs.contains(SHARD);
        if has_origin && is_new && founders.contains(&id) {
            return self.found_group(id, &node, disk, founders).await;
        }
        if has_origin && is_new {
            // An earlier process may have crashed after loading the image.
            *disk.lock() = MachineState::default();
        }
        current().log(|| {
            let (log, state) = (logs.bounds(SHARD).indexes, disk.lock().applied);
            format!("node {id} opens its group: log {log:?}, state {state:?}")
        });
        let machine = Arc::new(SimulatedMachine::open(Arc::clone(self), id, disk));
        let opened: Result<Group, StartError> = if logs.shards().contains(&SHARD) {
            node.start_group(SHARD, Arc::clone(&machine) as _).await
        } else if founders.contains(&id) {
            node.bootstrap_group(SHARD, Arc::clone(&machine) as _, founders.into_iter().map(peer).collect()).await
        } else {
            node.join_group(SHARD, Arc::clone(&machine) as _).await
        };
        match opened {
            Ok(group) => self.set_group(id, Some((group, machine))),
            Err(error) => current().fail(format!("node {id} cannot open its group: {error}")),
        }
    }

    /// Loads the image, which takes a while and may fail, and then founds the group.
    async fn found_group(self: &Arc<World>, id: NodeId, node: &Node, disk: Disk, founders: Vec<NodeId>) {
        runtime::sleep(current().up_to(LOAD_MAX)).await;
        if current().happens(LOAD_FAILURE_PERCENT) {
            return;
        }
        let founding = Founding { shard: SHARD, index: IMAGE_INDEX, founders };
        let mut state = MachineState::image(founding.position().ok());
        if self.mutant == Some(Mutant::FoundsWithoutImage) {
            state.commands.clear();
        }
        *disk.lock() = state;
        let machine = Arc::new(SimulatedMachine::open(Arc::clone(self), id, disk));
        match node.found_group(&founding, Arc::clone(&machine) as _).await {
            Ok(group) => self.set_group(id, Some((group, machine))),
            Err(error) => current().fail(format!("node {id} cannot found its group: {error}")),
        }
    }

    pub(super) fn parts(&self, id: NodeId) -> Option<(Arc<Node>, Arc<LogDb>, Disk)> {
        let state = self.state.lock();
        let host = state.hosts.get(&id)?;
        let running = host.running.as_ref()?;
        Some((Arc::clone(&running.node), Arc::clone(&running.logs), Arc::clone(&host.disk)))
    }

    fn set_group(&self, id: NodeId, group: Option<(Group, Arc<SimulatedMachine>)>) {
        let mut state = self.state.lock();
        if let Some(running) = state.hosts.get_mut(&id).and_then(|host| host.running.as_mut()) {
            running.group = group;
        }
    }

    async fn follow_layout(self: &Arc<World>, id: NodeId) {
        let Layout { wanted, leaving, .. } = self.layout();
        let keeps = wanted.contains(&id) || leaving.contains(&id);
        match self.group(id) {
            None if keeps => self.open_group(id).await,
            Some((_, group, _)) if keeps && group.status().is_leader => {
                self.lead(id, &group, &wanted, &leaving).await;
            }
            _ if !keeps => self.remove_group(id).await,
            _ => {}
        }
    }

    /// Removes the log first: a state without its log is detected, a log without its state is not.
    async fn remove_group(&self, id: NodeId) {
        let Some((node, logs, disk)) = self.parts(id) else { return };
        if !logs.shards().contains(&SHARD) && disk.lock().applied.is_none() {
            return;
        }
        current().log(|| format!("node {id} removes its group"));
        self.set_group(id, None);
        if let Err(error) = node.remove_group(SHARD).await {
            current().fail(format!("node {id} cannot remove its group: {error}"));
        }
        *disk.lock() = MachineState::default();
        self.checks.lock().forget_votes(id);
    }

    /// As `control::leader_tasks` does.
    async fn lead(&self, id: NodeId, group: &Group, wanted: &[NodeId], leaving: &BTreeSet<NodeId>) {
        let (mut members, lost) = (group.members(), self.layout().lost);
        let responds = |id: &NodeId| members.heard.get(id).is_some_and(|ago| *ago < ALIVE_WITHIN);
        members.matched.retain(|id, _| responds(id) && !lost.contains(id));
        let view = GroupView {
            leader: id,
            voters: members.voters.keys().copied().collect(),
            learners: members.learners.keys().copied().collect(),
            matched: members.matched,
            last_index: group.status().last_log_index.unwrap_or(0),
            next_voters: members.next_voters,
        };
        if let Some(step) = next_step(&view, wanted, usize::MAX) {
            let change = match step {
                Step::AddLearner(id) => Change::AddLearner(peer(id)),
                Step::SetVoters(voters) => Change::SetVoters(voters),
                Step::RemoveLearner(id) => Change::RemoveLearner(id),
                Step::TransferLeader(id) => Change::TransferLeader(id),
            };
            // Two voters have to agree on a third one: both have to answer now.
            if !matches!(change, Change::SetVoters(_)) || group.read_barrier().await.is_ok() {
                current().log(|| format!("leader {id}: {change:?}"));
                let changed = runtime::timeout(STEP_MAX, group.change_if_leader(change)).await;
                current().log(|| format!("leader {id}: {changed:?}"));
            }
        }
        if leaving.is_empty() || group.read_barrier().await.is_err() {
            return;
        }
        let members = group.members();
        if members.next_voters.is_none() {
            let is_member = |id: &NodeId| members.voters.contains_key(id) || members.learners.contains_key(id);
            leaving.iter().filter(|id| !is_member(id)).for_each(|id| self.remove_member(*id));
        }
    }

    /// Kills a node's process, and for a power failure damages the end of its log.
    pub(super) fn crash(&self, id: NodeId, crash: Crash) {
        let running = self.state.lock().hosts.get_mut(&id).and_then(|host| host.running.take());
        let Some(Running { process, node, logs, group }) = running else { return };
        let (synced, left) = (logs.synced_files(), Arc::downgrade(&logs));
        current()
            .log(|| format!("node {id} goes down: {crash:?}, {:?}", group.as_ref().map(|(group, _)| group.status())));
        drop((group, node, logs));
        current().kill(process);
        assert!(left.upgrade().is_none(), "something still uses the log of node {id}");
        if crash == Crash::PowerCut {
            self.cut_power(id, &synced);
        }
    }

    /// Drops a random part of what was written after the last sync: truncated or replaced by zeros, as file systems do.
    fn cut_power(&self, id: NodeId, synced: &BTreeMap<PathBuf, u64>) {
        let state = self.state.lock();
        let db = state.hosts[&id].folder.path().join("db");
        let mut logs: Vec<PathBuf> = std::fs::read_dir(db).unwrap().map(|file| file.unwrap().path()).collect();
        logs.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        logs.sort();
        for log in logs {
            let written = log.metadata().unwrap().len();
            let synced = synced.get(&log).copied().unwrap_or(0).min(written);
            let kept = current().draw(|random| random.u64(synced..=written));
            let file = OpenOptions::new().write(true).open(&log).unwrap();
            file.set_len(kept).unwrap();
            if current().happens(50) {
                file.set_len(written).unwrap();
            }
        }
    }

    /// Stops a node cleanly.
    pub(super) async fn stop(&self, id: NodeId) {
        let Some((process, node)) = self.running(id) else { return };
        let (_, stopped) = current().spawn_on(process, async move { node.shutdown().await });
        // It may be paused or slow: kill it after a timeout.
        let _ = runtime::timeout(Duration::from_secs(10), stopped).await;
        if self.process(id) == Some(process) {
            self.crash(id, Crash::Kill);
        }
    }

    /// A client of the group on a node that need not have a replica.
    pub(super) fn remote(self: &Arc<World>, id: NodeId) -> Option<(Process, RemoteGroup)> {
        let (process, node) = self.running(id)?;
        let world = Arc::downgrade(self);
        let members = move || world.upgrade().into_iter().flat_map(|world| world.layout().wanted).map(peer).collect();
        Some((process, node.remote_group(SHARD, Arc::new(members), LeaderHint::default())))
    }

    /// Runs a call in a node's process. `None`: the node has no group, or crashed.
    pub(super) async fn on<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        id: NodeId,
        call: impl FnOnce(Group, Arc<SimulatedMachine>) -> F,
    ) -> Option<T> {
        let (process, group, machine) = self.group(id)?;
        let (_, output) = current().spawn_on(process, call(group, machine));
        output.await.ok()
    }
}

/// Undoes the last vote.
fn forget_vote(logs: &LogDb) {
    if let Some(vote) = logs.vote(SHARD).unwrap() {
        let mut vote = decode_vote(&vote).unwrap();
        vote.leader_id.term.0 = vote.leader_id.term.0.saturating_sub(1);
        logs.put_vote(SHARD, &encode_vote(&vote)).unwrap();
    }
}
