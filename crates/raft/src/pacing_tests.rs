//! Three nodes with many groups, in simulated time. Processor time is not simulated, so these tests count what would take it: groups
//! that are awake, and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use openraft::Instant as _;
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_storage::LogDb;
use tempfile::TempDir;

use super::*;
use crate::encoding::NodeId;
use crate::runtime::Instant;
use crate::testing::{MessagesOnly, TestMachine, open_logs, settings};
use crate::{Message, Node, Peer, PendingAnswer, TransportError, simulation};

const GROUPS: usize = 60;
const LINGERING_MAX: usize = 1;
const TURNS_MAX: usize = 4;
/// The turns of three nodes, and the groups that linger on them.
const AWAKE_MAX: usize = 3 * (TURNS_MAX + LINGERING_MAX);
const LATENCY: Duration = Duration::from_millis(2);

#[derive(Default)]
struct Network {
    running: Mutex<BTreeMap<NodeId, Arc<Node>>>,
    /// Messages from and to these nodes are lost.
    cut_off: Mutex<BTreeSet<NodeId>>,
    sent: AtomicUsize,
}

struct Port(Arc<Network>, NodeId);

impl MessagesOnly for Port {
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
        let (network, from, to) = (Arc::clone(&self.0), self.1, to.id);
        network.sent.fetch_add(1, Ordering::Relaxed);
        let answered = async move {
            runtime::sleep(LATENCY).await;
            if [from, to].iter().any(|id| network.cut_off.lock().contains(id)) {
                return std::future::pending().await;
            }
            let refused = |why: String| TransportError::Unreachable { node: to, why };
            let node = network.running.lock().get(&to).cloned().ok_or_else(|| refused("it has ended".to_owned()))?;
            node.answer(message).await.map_err(|error| refused(error.to_string()))
        };
        let lost = move |_| TransportError::NoAnswer { node: to, why: "timeout".to_owned() };
        Box::pin(async move { runtime::timeout(within, answered).await.map_err(lost)? })
    }
}

struct Host {
    id: NodeId,
    logs: Arc<LogDb>,
    machines: Vec<Arc<TestMachine>>,
    /// Empty while it does not run.
    groups: Vec<Group>,
    _folder: TempDir,
}

struct Cluster {
    network: Arc<Network>,
    hosts: Vec<Host>,
}

impl Cluster {
    /// Each node leads a third of the groups, and all of them sleep.
    async fn new() -> Cluster {
        let host = |_| {
            let folder = tempfile::tempdir_in(simulation::temp_folder()).unwrap();
            let (logs, machines) = (open_logs(folder.path()), (0..GROUPS).map(|_| Arc::default()).collect());
            Host { id: crate::node_id(&logs).unwrap(), logs, machines, groups: Vec::new(), _folder: folder }
        };
        let mut cluster = Cluster { network: Arc::default(), hosts: (0..3).map(host).collect() };
        let nodes: Vec<Arc<Node>> = (0..3).map(|host| cluster.connect(host)).collect();
        for number in 0..GROUPS {
            let mut founders: Vec<Peer> =
                cluster.hosts.iter().map(|host| Peer { id: host.id, address: String::new() }).collect();
            founders.rotate_left(number % 3);
            for (host, node) in cluster.hosts.iter_mut().zip(&nodes) {
                let (shard, machine) = (ShardId(number as u64), host.machines[number].clone());
                host.groups.push(node.bootstrap_group(shard, machine, founders.clone()).await.unwrap());
            }
            runtime::sleep(Duration::from_millis(10)).await;
        }
        cluster.wait_until(Cluster::sleeps).await;
        cluster
    }

    fn connect(&self, host: usize) -> Arc<Node> {
        let Host { id, logs, .. } = &self.hosts[host];
        let settings = Settings { lingering_max: LINGERING_MAX, turns_max: TURNS_MAX, ..settings() };
        let node = Arc::new(Node::connected(Arc::clone(logs), settings, Arc::new(Port(self.network.clone(), *id))));
        self.network.running.lock().insert(*id, Arc::clone(&node));
        node
    }

    async fn stop(&mut self, host: usize) {
        self.hosts[host].groups.clear();
        let node = self.network.running.lock().remove(&self.hosts[host].id);
        if let Some(node) = node {
            node.shutdown().await.unwrap();
        }
    }

    /// Starts these nodes at the same time.
    async fn start(&mut self, hosts: &[usize]) {
        let nodes: Vec<Arc<Node>> = hosts.iter().map(|host| self.connect(*host)).collect();
        for number in 0..GROUPS {
            for (host, node) in hosts.iter().zip(&nodes) {
                let host = &mut self.hosts[*host];
                let group = node.start_group(ShardId(number as u64), host.machines[number].clone()).await.unwrap();
                host.groups.push(group);
            }
        }
    }

    async fn end(mut self) {
        for host in 0..3 {
            self.stop(host).await;
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Group> {
        self.hosts.iter().flat_map(|host| &host.groups)
    }

    fn sleeps(&self) -> bool {
        self.replicas().all(|group| group.sleep.is_asleep())
    }

    fn has_leaders(&self) -> bool {
        self.replicas().filter(|group| group.status().is_leader).count() == GROUPS
    }

    /// The most replicas that are awake on a node.
    fn awake(&self) -> usize {
        let of_host = |host: &Host| host.groups.iter().filter(|group| group.sleep.state() == State::Awake).count();
        self.hosts.iter().map(of_host).max().unwrap()
    }

    /// Returns how long it took, and the most replicas that were awake on a node meanwhile.
    async fn wait_until(&self, is_done: impl Fn(&Cluster) -> bool) -> (Duration, usize) {
        let (began, mut awake) = (Instant::now(), 0);
        while !is_done(self) {
            assert!(began.elapsed() < Duration::from_secs(60), "{} replicas are awake on a node", self.awake());
            runtime::sleep(Duration::from_millis(20)).await;
            awake = awake.max(self.awake());
        }
        (began.elapsed(), awake)
    }

    /// The most replicas that are awake on a node in this time.
    async fn watch(&self, time: Duration) -> usize {
        let until = Instant::now() + time;
        self.wait_until(|_| Instant::now() >= until).await.1
    }

    async fn messages_per_s(&self) -> usize {
        let before = self.network.sent.load(Ordering::Relaxed);
        runtime::sleep(Duration::from_secs(5)).await;
        (self.network.sent.load(Ordering::Relaxed) - before) / 5
    }

    /// Writes to one group after the other through this node. Returns the most replicas that were awake on a node.
    async fn write_to_all(&self, host: usize) -> usize {
        let mut awake = 0;
        for group in &self.hosts[host].groups {
            group.propose(vec![1]).await.unwrap();
            runtime::sleep(Duration::from_millis(10)).await;
            awake = awake.max(self.awake());
        }
        awake
    }
}

#[test]
fn few_groups_are_awake_while_a_node_is_lost_and_comes_back() {
    simulation::in_simulated_time(async {
        let mut cluster = Cluster::new().await;
        cluster.stop(0).await;
        let (took, awake) = cluster.wait_until(Cluster::has_leaders).await;
        assert!(took < Duration::from_secs(1) && awake <= AWAKE_MAX, "elections: {took:?}, {awake} awake");
        let awake = cluster.write_to_all(1).await;
        assert!(awake <= AWAKE_MAX, "writes: {awake} awake");
        cluster.wait_until(Cluster::sleeps).await;
        let messages = cluster.messages_per_s().await;
        assert!(messages < 40, "at rest without a node: {messages} messages per second");

        cluster.start(&[0]).await;
        // Its replicas begin awake.
        runtime::sleep(2 * ATTEMPT_MAX).await;
        let has_all = |cluster: &Cluster| cluster.hosts[0].machines.iter().all(|one| one.commands().len() == 1);
        let (took, awake) = cluster.wait_until(|cluster| has_all(cluster) && cluster.sleeps()).await;
        assert!(took < Duration::from_secs(10) && awake <= AWAKE_MAX, "catching up: {took:?}, {awake} awake");
        cluster.end().await;
    });
}

#[test]
fn groups_without_a_majority_take_turns_but_one_that_is_needed_goes_first() {
    simulation::in_simulated_time(async {
        let mut cluster = Cluster::new().await;
        for host in 0..3 {
            cluster.stop(host).await;
        }
        cluster.network.cut_off.lock().extend(cluster.hosts.iter().map(|host| host.id));
        cluster.start(&[0, 1, 2]).await;
        runtime::sleep(2 * ATTEMPT_MAX).await;
        let awake = cluster.watch(Duration::from_secs(3)).await;
        assert!(awake <= AWAKE_MAX, "cut off: {awake} awake");

        cluster.network.cut_off.lock().clear();
        let began = Instant::now();
        let queued =
            |number: &usize| cluster.hosts.iter().all(|host| host.groups[*number].sleep.state() == State::Queued);
        let waiting = (0..GROUPS).filter(queued).step_by(10);
        let outcomes = join_all(waiting.map(|number| cluster.hosts[1].groups[number].propose(vec![1]))).await;
        assert!(outcomes.len() >= 3 && outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        assert!(began.elapsed() < 2 * ELECTION_TIMEOUT_MAX, "{:?}", began.elapsed());
        let (took, awake) = cluster.wait_until(|cluster| cluster.has_leaders() && cluster.sleeps()).await;
        assert!(took < Duration::from_secs(20) && awake <= 2 * AWAKE_MAX, "elections: {took:?}, {awake} awake");
        cluster.end().await;
    });
}
