//! Each node founds, opens and removes the replicas that its `meta` state lists, as `control::{topology, founding}` do.

use std::collections::BTreeSet;
use std::sync::Arc;

use quiver_cluster::Origin;
use quiver_model::ShardId;

use super::cluster::{Member, Tenant};
use super::machine::{Command, Contents, Reply, ShardMachine};
use crate::simulation::executor::current;
use crate::simulation::scenarios::up_to;
use crate::simulation::world::peer;
use crate::testing::SHARD;
use crate::{Founding, Group, LeaderHint, ProposeError, runtime};

impl Member {
    /// Runs until the node crashes.
    pub(super) async fn follow_state(self) {
        let mut known = BTreeSet::from([SHARD]);
        loop {
            let state = self.state();
            let placed = state.layout().placement().keys().copied().filter(|shard| self.keeps(*shard));
            // After a crash, a log may belong to a shard that the state does not have yet.
            let logged = self.logs.shards().into_iter().filter(|shard| *shard < state.next_shard());
            for shard in placed.chain(logged).filter(|shard| known.insert(*shard)) {
                current().spawn_detached(current().process(), self.clone().run_replica(shard));
            }
            runtime::sleep(up_to(100)).await;
        }
    }

    fn keeps(&self, shard: ShardId) -> bool {
        self.state().layout().keeps(shard, self.id)
    }

    async fn run_replica(self, shard: ShardId) {
        while self.keeps(shard) && self.open(shard).await.is_none() {
            runtime::sleep(up_to(300)).await;
        }
        while self.keeps(shard) {
            self.remove_stale_fence(shard).await;
            runtime::sleep(up_to(300)).await;
        }
        // A group that outlives its shard must not serve a node whose state is outdated.
        runtime::sleep(up_to(if current().happens(50) { 5_000 } else { 0 })).await;
        self.node.remove_group(shard).await.unwrap();
        self.cluster.machines.lock().remove(&(self.id, shard));
    }

    async fn open(&self, shard: ShardId) -> Option<Group> {
        let has_log = self.logs.contains(shard);
        let state = if has_log { self.state() } else { self.current_state().await? };
        let tenant = Tenant::all(&state).into_iter().find(|tenant| tenant.shard(&state) == Some(shard))?;
        let machine = |contents| {
            let machine = ShardMachine::open(self.id, self.cluster.history(&tenant), contents);
            self.cluster.machines.lock().insert((self.id, shard), Arc::clone(&machine));
            machine
        };
        let founders = state.layout().founders(shard, self.id);
        let opened = match &state.woken(shard)?.origin {
            _ if has_log => {
                let contents = self.cluster.machines.lock()[&(self.id, shard)].disk.lock().clone();
                self.node.start_group(shard, machine(contents)).await
            }
            Origin::Empty => {
                let founders = founders.into_iter().map(peer).collect();
                self.node.bootstrap_group(shard, machine(Contents::default()), founders).await
            }
            Origin::Image(image) => {
                let writes = self.cluster.bucket.request(|objects| objects.get(&image.name).cloned()).await??;
                let founding = Founding { shard, index: image.index, founders };
                let contents = Contents { position: Some(founding.position().unwrap().0), writes, fence: None };
                self.cluster.count("image loaded");
                self.node.found_group(&founding, machine(contents)).await
            }
            Origin::Released => self.node.join_group(shard, machine(Contents::default())).await,
        };
        opened.map_err(|error| current().fail(format!("node {} cannot open shard {shard}: {error}", self.id))).ok()
    }

    /// Returns this node's replica, if it runs.
    pub(super) fn replica(&self, shard: ShardId) -> Option<(Group, Arc<ShardMachine>)> {
        self.node.group(shard).ok().zip(self.cluster.machines.lock().get(&(self.id, shard)).cloned())
    }

    /// Proposes a command through this node's replica, or else through other nodes.
    pub(super) async fn propose(&self, shard: ShardId, command: Command) -> Result<Reply, ProposeError> {
        let bytes = postcard::to_vec(&command).unwrap();
        let proposed = match self.replica(shard) {
            Some((group, _)) => group.propose(bytes).await,
            None => {
                let nodes = self.state().layout().replicas(shard).to_vec();
                let members = Arc::new(move || nodes.iter().copied().map(peer).collect());
                self.node.remote_group(shard, members, LeaderHint::default()).propose(bytes).await
            }
        };
        current().log(|| format!("node {}, shard {shard}: {command:?}: {proposed:?}", self.id));
        Ok(postcard::from_bytes(&proposed?.reply).unwrap())
    }

    /// The leader removes the fence of an attempt that it knows to have been aborted.
    async fn remove_stale_fence(&self, shard: ShardId) {
        let Some((group, machine)) = self.replica(shard) else { return };
        let Some(fence) = machine.live.lock().fence else { return };
        let is_aborted = fence <= self.meta.applied_index() && self.state().offload_of(shard) != Some(fence);
        if is_aborted && group.status().is_leader {
            let _ = self.propose(shard, Command::Unfence(fence)).await;
        }
    }
}
