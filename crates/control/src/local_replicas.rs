//! A read-only view of the replicas on this node. Nothing here opens a closed shard or asks another node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quiver_cluster::Meta;
use quiver_model::ShardId;
use quiver_raft::{Group, Position, StateMachine};
use quiver_shard::{ShardStatus, ShardSummary};

use crate::missing_room::{WaitingReplica, waiting_replicas};
use crate::{ControlPlane, Error, MembersReport, RunningShard};

/// The replicas on this node.
#[derive(Clone, Copy)]
pub struct LocalReplicas<'a>(&'a ControlPlane);

/// A replica on this node.
pub enum HeldReplica {
    Running(Arc<RunningShard>),
    /// The shard was closed because it was idle. Only its statistics are in memory.
    Closed(Arc<ShardSummary>),
}

/// A Raft group that this node leads, with its state machine.
pub enum LedGroup {
    Meta(Box<Group>, Arc<Meta>),
    Shard(Arc<RunningShard>),
}

impl ControlPlane {
    pub fn replicas(&self) -> LocalReplicas<'_> {
        LocalReplicas(self)
    }
}

impl LocalReplicas<'_> {
    pub fn get(self, shard: ShardId) -> Option<HeldReplica> {
        // Closed shards are read first, so that one that opens meanwhile is not missed.
        let closed = self.closed(shard).map(HeldReplica::Closed);
        self.running(shard).map(HeldReplica::Running).or(closed)
    }

    pub fn all(self) -> BTreeMap<ShardId, HeldReplica> {
        let closed = self.0.shards.closed.all().into_iter().map(|(id, summary)| (id, HeldReplica::Closed(summary)));
        let mut all: BTreeMap<ShardId, HeldReplica> = closed.collect();
        all.extend(self.all_running().into_iter().map(|running| (running.id, HeldReplica::Running(running))));
        all
    }

    pub fn running(self, shard: ShardId) -> Option<Arc<RunningShard>> {
        self.0.shards.table().running.get(&shard).cloned()
    }

    /// Returns the running replicas in the order of their IDs.
    pub fn all_running(self) -> Vec<Arc<RunningShard>> {
        self.0.shards.table().running.values().cloned().collect()
    }

    pub fn closed(self, shard: ShardId) -> Option<Arc<ShardSummary>> {
        self.0.shards.closed.get(shard)
    }

    /// Returns the members of a shard's group, if this node is an active voter in it.
    pub fn members(self, shard: ShardId) -> Option<MembersReport> {
        let running = self.running(shard)?;
        running.group.is_active_voter().then(|| MembersReport::of(&running.group))
    }

    /// Returns the groups that this node leads, which may include the `meta` group.
    pub fn led_groups(self) -> Vec<LedGroup> {
        let meta = LedGroup::Meta(Box::new(self.0.meta_group.clone()), Arc::clone(&self.0.meta));
        let all = self.all_running().into_iter().map(LedGroup::Shard).chain([meta]);
        all.filter(|one| one.group().status().is_leader).collect()
    }

    /// Returns the learners of those groups that wait for disk space or memory.
    pub fn waiting_learners(self) -> Vec<WaitingReplica> {
        waiting_replicas(&self.0.shards)
    }

    /// Returns the number of shards that have been opened, and the number of those that are opening.
    pub fn opening_progress(self) -> (usize, usize) {
        let table = self.0.shards.table();
        (table.running.len() + table.failed.len(), table.opening.len())
    }
}

impl HeldReplica {
    pub fn status(&self) -> ShardStatus {
        match self {
            HeldReplica::Running(running) => running.shard().status(),
            HeldReplica::Closed(summary) => summary.status,
        }
    }
}

impl LedGroup {
    pub fn group(&self) -> &Group {
        match self {
            LedGroup::Meta(group, _) => group,
            LedGroup::Shard(running) => &running.group,
        }
    }

    /// Writes the state into `folder`. Returns the index of the last entry that it includes, if there is one.
    pub fn export(&self, folder: &Path) -> Result<Option<u64>, Error> {
        let position = match self {
            LedGroup::Meta(_, meta) => Some(StateMachine::export(&**meta, folder)?),
            LedGroup::Shard(running) => {
                let position = running.replica.export_points(folder)?;
                // A shard that was removed meanwhile reads as empty.
                running.check_not_removed()?;
                position.map(Position)
            }
        };
        Ok(position.and_then(|position| position.index()))
    }
}
