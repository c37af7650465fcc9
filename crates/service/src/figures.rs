//! Statistics of all collections as this node knows them, for metrics: no other node is asked.

use std::collections::{BTreeMap, HashSet};

use quiver_cluster::{Layout, NodeId};
use quiver_control::HeldReplica;
use quiver_model::collection::CollectionName;
use quiver_model::{ShardId, VectorName};
use quiver_raft::Group;
use quiver_shard::{ShardSummary, VectorCounts};

use crate::{Service, SnapshotCounts};

/// Statistics of a collection as this node knows them.
#[derive(Clone, Debug)]
pub struct CollectionStats {
    /// Unique, also among deleted collections of the same name.
    pub id: u64,
    /// Its own name, no alias.
    pub name: String,
    /// For each shard: the number of active replicas, and of missing ones.
    pub replicas: Vec<(usize, usize)>,
    /// Statistics of this node's replicas; `None`: there are none.
    pub held: Option<LocalStats>,
}

/// Statistics of a node's replicas of a collection.
#[derive(Clone, Debug, Default)]
pub struct LocalStats {
    /// Exact.
    pub point_count: u64,
    /// By vector name.
    pub vectors: BTreeMap<VectorName, VectorCounts>,
    /// Shards with vectors that wait for their index.
    pub indexing_count: u64,
    /// Replicas that are being transferred to this node.
    pub incoming_count: u64,
    /// Replicas that are being transferred from this node.
    pub outgoing_count: u64,
    /// Of this node's snapshots.
    pub snapshots: SnapshotCounts,
}

impl LocalStats {
    /// Sums over all vector names.
    pub fn vectors(&self) -> VectorCounts {
        let mut all = VectorCounts::default();
        self.vectors.values().for_each(|counts| all += *counts);
        all
    }

    /// Adds a replica. `group`: `None` if its shard is closed.
    fn add(&mut self, summary: &ShardSummary, group: Option<&Group>) {
        self.point_count += summary.status.point_count;
        self.indexing_count += u64::from(summary.vectors.values().any(|counts| counts.waiting > 0));
        for (name, counts) in &summary.vectors {
            *self.vectors.entry(name.clone()).or_default() += *counts;
        }
        let Some(group) = group else { return };
        self.incoming_count += u64::from(!group.is_active_voter());
        if group.status().is_leader {
            self.outgoing_count += group.members().learners.len() as u64;
        }
    }
}

impl Service {
    /// The ids of all collections, as in [`CollectionStats`].
    pub fn collection_ids(&self) -> HashSet<u64> {
        self.parts.control.state().collections().map(|collection| collection.created_index).collect()
    }

    /// All collections, by name.
    pub fn collection_stats(&self) -> Vec<CollectionStats> {
        let held = self.parts.control.replicas().all();
        let state = self.parts.control.state();
        let snapshots = self.parts.snapshots.tally.counts(|name| state.collection(name).is_some());
        let collections = state.collections().filter(|one| !CollectionName::is_restoring(&one.name));
        let figures = collections.map(|collection| {
            let mut here = LocalStats::default();
            let mut is_here = false;
            for shard in &collection.shards {
                match held.get(shard) {
                    Some(HeldReplica::Running(running)) => here.add(&running.shard().summary(), Some(&running.group)),
                    Some(HeldReplica::Closed(summary)) => here.add(summary, None),
                    None => continue,
                }
                is_here = true;
            }
            CollectionStats {
                id: collection.created_index,
                name: collection.name.clone(),
                replicas: collection.shards.iter().map(|shard| replicas(state.layout(), &held, *shard)).collect(),
                held: is_here.then(|| LocalStats {
                    snapshots: snapshots.get(&collection.name).copied().unwrap_or_default(),
                    ..here
                }),
            }
        });
        figures.collect()
    }
}

/// Active and missing replicas of a shard. Without a replica on this node, those on nodes that are alive count as active.
fn replicas(layout: &Layout, held: &BTreeMap<ShardId, HeldReplica>, shard: ShardId) -> (usize, usize) {
    let voters = match held.get(&shard) {
        Some(HeldReplica::Running(running)) if running.group.is_active_voter() => {
            Some(running.group.reported_members().voters)
        }
        _ => None,
    };
    let counts = |node: &&NodeId| {
        layout.nodes().get(node).is_some_and(|node| node.site.state.is_there())
            && voters.as_ref().is_none_or(|voters| voters.contains_key(node))
    };
    let wanted = layout.replicas(shard);
    let active = wanted.iter().filter(counts).count();
    (active, wanted.len() - active)
}
