//! The state of a simulated cluster with cold shards, and what one node can see of it.
//!
//! The group of the [`World`] serves as the `meta` group. Its commands are numbers, each of which stands for a change of the [`MetaState`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quiver_cluster::{ColdCommand, LayoutCommand, MetaCommand, MetaOutcome, MetaState, PartKey};
use quiver_model::collection::{ShardKey, ShardingMethod};
use quiver_model::datetime::Timestamp;
use quiver_model::{CollectionConfig, CollectionName, Metric, ShardId, VectorParams, VectorsConfig};
use quiver_storage::LogDb;

use super::bucket::Bucket;
use super::machine::{History, ShardMachine};
use crate::simulation::machine::SimulatedMachine;
use crate::simulation::network::transmit;
use crate::simulation::world::{NodeId, World};
use crate::testing::SHARD;
use crate::{Group, Node, runtime};

/// Every collection has this many shard keys in use, with one shard each.
const KEY_COUNT: u64 = 2;
/// A caller stops waiting after this time, but the node goes on.
const REQUEST_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tenant {
    pub(super) collection: String,
    pub(super) key: PartKey,
}

impl Tenant {
    pub(super) fn all_in(collection: &str) -> impl Iterator<Item = Tenant> {
        (0..KEY_COUNT).map(|key| Tenant { collection: collection.to_owned(), key: Some(ShardKey::Number(key)) })
    }

    pub(super) fn all(state: &MetaState) -> Vec<Tenant> {
        state.collections().flat_map(|collection| Tenant::all_in(&collection.name)).collect()
    }

    /// Returns its shard, if that is active.
    pub(super) fn shard(&self, state: &MetaState) -> Option<ShardId> {
        Some(state.collection(&self.collection)?.part(&self.key)?[0])
    }
}

/// Changes the state as the log entry with the given index.
type Change = Box<dyn Fn(&mut MetaState, u64) -> MetaOutcome>;

struct Applied {
    state: Arc<MetaState>,
    is_accepted: bool,
}

pub(super) struct Cluster {
    pub(super) world: Arc<World>,
    pub(super) bucket: Bucket,
    pub(super) histories: Mutex<BTreeMap<Tenant, History>>,
    pub(super) machines: Mutex<BTreeMap<(NodeId, ShardId), Arc<ShardMachine>>>,
    /// The proposed changes, by their numbers.
    changes: Mutex<Vec<Change>>,
    /// The result of each command in the `meta` log, by its index. The checks of the world ensure that all nodes have the same log.
    applied: Mutex<BTreeMap<u64, Applied>>,
}

/// Returns a state with one collection, whose shards have never been active.
fn first_state(nodes: Vec<NodeId>) -> MetaState {
    let mut state = MetaState::default();
    for id in nodes {
        state.apply(0, MetaCommand::Layout(LayoutCommand::Join { id, address: id.to_string(), zone: None })).unwrap();
    }
    let by_name = [(String::new(), VectorParams::new(2, Metric::Dot))].into();
    let mut config = CollectionConfig::new(VectorsConfig { is_single: true, by_name });
    config.sharding_method = Some(ShardingMethod::Custom);
    let name = CollectionName::new("first").unwrap();
    state.apply(0, MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }).unwrap();
    // One more key takes the shard IDs up to that of the world's group.
    for (key, count) in (0..KEY_COUNT).map(|key| (key, 1)).chain([(KEY_COUNT, SHARD.0 as u32)]) {
        let (collection, key, shard_count) = ("first".to_owned(), ShardKey::Number(key), Some(count));
        state.apply_cold(0, ColdCommand::CreateKey { collection, key, shard_count, replication_factor: None }).unwrap();
    }
    state
}

impl Cluster {
    pub(super) fn new(world: Arc<World>) -> Rc<Cluster> {
        let first = Applied { state: Arc::new(first_state(world.hosts())), is_accepted: true };
        let (bucket, histories, machines, changes) = Default::default();
        Rc::new(Cluster { world, bucket, histories, machines, changes, applied: Mutex::new([(0, first)].into()) })
    }

    /// Returns the newest state that any node has looked at.
    pub(super) fn latest(&self) -> Arc<MetaState> {
        Arc::clone(&self.applied.lock().last_key_value().unwrap().1.state)
    }

    pub(super) fn history(&self, tenant: &Tenant) -> History {
        let empty = || {
            let history = History::default();
            history.lock().applied(0, 0, None);
            history
        };
        Arc::clone(self.histories.lock().entry(tenant.clone()).or_insert_with(empty))
    }

    pub(super) fn count(&self, event: &'static str) {
        *self.world.checks.lock().counts.events.entry(event).or_default() += 1;
    }

    /// Runs a task in a node's process. It returns `None` if that node is down or crashes.
    pub(super) async fn run_on<T: 'static>(
        self: &Rc<Cluster>,
        id: NodeId,
        task: impl AsyncFnOnce(Member) -> T + 'static,
    ) -> Option<T> {
        let start = |meta, meta_machine| {
            let (node, logs, _) = self.world.parts(id).unwrap();
            let member = Member { cluster: Rc::clone(self), id, node, logs, meta, meta_machine };
            async move { task(member).await }
        };
        self.world.on(id, start).await
    }

    /// Like [`Cluster::run_on`], with a timeout.
    pub(super) async fn request<T: 'static>(
        self: &Rc<Cluster>,
        id: NodeId,
        request: impl AsyncFnOnce(Member) -> Option<T> + 'static,
    ) -> Option<T> {
        runtime::timeout(REQUEST_MAX, self.run_on(id, request)).await.ok()??
    }
}

/// A running node. Only the tasks of its process may hold this.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) cluster: Rc<Cluster>,
    pub(super) id: NodeId,
    pub(super) node: Arc<Node>,
    pub(super) logs: Arc<LogDb>,
    pub(super) meta: Group,
    meta_machine: Arc<SimulatedMachine>,
}

impl Member {
    /// Returns this node's copy of the state. It may be outdated, and a crash may set it back.
    pub(super) fn state(&self) -> Arc<MetaState> {
        let (mut applied, live) = (self.cluster.applied.lock(), self.meta_machine.live.lock());
        let changes = self.cluster.changes.lock();
        for (index, number) in live.commands.iter().skip(applied.len() - 1) {
            let mut state = MetaState::clone(&applied.last_key_value().unwrap().1.state);
            // The commands that test the group's recovery stand for no change.
            let is_accepted = changes.get(*number as usize).is_some_and(|change| change(&mut state, *index).is_ok());
            self.cluster.bucket.check(&state);
            applied.insert(*index, Applied { state: Arc::new(state), is_accepted });
        }
        Arc::clone(&applied[&live.commands.last().map_or(0, |(index, _)| *index)].state)
    }

    /// Returns a state with all changes that were acknowledged before the call.
    pub(super) async fn current_state(&self) -> Option<Arc<MetaState>> {
        self.meta.read_barrier().await.ok().map(|()| self.state())
    }

    /// Proposes a change, and returns its log index if it is known to have been accepted.
    pub(super) async fn change(&self, change: Change) -> Option<u64> {
        let checks = &self.cluster.world.checks;
        let (number, seen) = (self.cluster.changes.lock().len() as u64, checks.lock().begin());
        self.cluster.changes.lock().push(change);
        let index = self.meta.propose(number.to_be_bytes().to_vec()).await.ok()?.index;
        checks.lock().acknowledged(number, index, seen);
        self.meta.wait_applied(index).await.ok()?;
        self.state();
        self.cluster.applied.lock()[&index].is_accepted.then_some(index)
    }

    pub(super) async fn change_cold(&self, command: ColdCommand) -> Option<u64> {
        self.change(Box::new(move |state, index| state.apply_cold(index, command.clone()))).await
    }

    /// Sends a request over the simulated network. The other node first catches up with this node's state.
    pub(super) async fn ask<T: 'static>(
        &self,
        other: NodeId,
        request: impl AsyncFnOnce(Member) -> Option<T> + 'static,
    ) -> Option<T> {
        let (world, index) = (&self.cluster.world, self.meta_machine.live.lock().applied?);
        transmit(world, self.id, other).await.ok()?;
        let respond = async move |member: Member| {
            member.meta.wait_applied(index).await.ok()?;
            request(member).await
        };
        let response = self.cluster.request(other, respond).await;
        transmit(world, other, self.id).await.ok().and(response)
    }
}
