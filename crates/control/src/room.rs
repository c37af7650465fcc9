//! Chooses the nodes on which cold shards wake, by their free disk space and memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use futures::future::join_all;
use quiver_cluster::{MetaState, NodeId, NodeState};
use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError, free_bytes};
use serde::{Deserialize, Serialize};

use crate::peer_requests::{MEMBERS_MAX, that_answer};
use crate::{ControlPlane, Error, PeerRequest, ask};

/// The size of the images that this process is loading.
static LOADING_BYTES: AtomicU64 = AtomicU64::new(0);

/// For each [`Fit`], the size that an image must stay below on a node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Room {
    readable: u64,
    writable: u64,
    ample: u64,
}

impl Room {
    /// Returns whether the node still accepts writes once it has loaded the images that it is loading.
    pub fn accepts_writes(self) -> bool {
        self.writable > 0
    }
}

/// Earlier versions do not report their room, and not every wake-up asks for it.
const UNKNOWN: Room = Room { readable: u64::MAX, writable: u64::MAX, ample: u64::MAX };

/// How well a node suits a shard, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The node does not respond.
    Silent,
    /// It cannot load the image.
    Full,
    /// It would reject writes.
    Readable,
    /// It would be short of room, and offload shards early.
    Writable,
    Ample,
}

/// The nodes that are up, with the room of those that respond.
struct Rooms(BTreeMap<NodeId, Option<Room>>);

impl Rooms {
    fn fit(&self, node: NodeId, bytes: u64) -> Fit {
        match self.0.get(&node).copied().flatten() {
            None => Fit::Silent,
            Some(room) if bytes >= room.readable => Fit::Full,
            Some(room) if bytes >= room.writable => Fit::Readable,
            Some(room) if bytes >= room.ample => Fit::Writable,
            Some(_) => Fit::Ample,
        }
    }

    fn at_least(&self, fit: Fit, bytes: u64) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied().filter(move |node| self.fit(*node, bytes) >= fit)
    }
}

/// Images may use a part of the disk's reserve, so that cold shards stay readable on a full disk. They leave some room for deletions
/// and offloads, which stop at half of the reserve.
fn loadable_bytes(logs: &LogDb) -> u64 {
    free_bytes(logs.folder()).unwrap_or(0).saturating_sub(logs.reserve_bytes() / 16 * 9)
}

/// Disk space that is set aside while an image is being loaded.
pub(crate) struct Loading(u64);

impl Loading {
    pub(crate) fn begin(logs: &LogDb, bytes: u64) -> Result<Loading, StorageError> {
        let (others, loading) = (LOADING_BYTES.fetch_add(bytes, Ordering::Relaxed), Loading(bytes));
        match others + bytes < loadable_bytes(logs) {
            true => Ok(loading),
            false => Err(StorageError::OutOfDisk { path: logs.folder().to_owned() }),
        }
    }
}

impl Drop for Loading {
    fn drop(&mut self) {
        LOADING_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

impl ControlPlane {
    /// Returns the room that this node has for images.
    pub fn room(&self) -> Room {
        let loading = LOADING_BYTES.load(Ordering::Relaxed);
        let (used, short) = (self.memory.used_bytes(), self.memory.short_bytes());
        let disk = self.logs.spare_bytes().saturating_sub(loading);
        Room {
            readable: loadable_bytes(&self.logs).saturating_sub(loading),
            // Vectors that do not fit into memory move to disk.
            writable: if used < short { disk } else { 0 },
            ample: disk.saturating_sub(self.logs.reserve_bytes()).min((short / 10 * 9).saturating_sub(used + loading)),
        }
    }

    /// Other nodes are asked only if more than `needed` nodes are up, because there is no choice otherwise.
    async fn rooms(&self, state: &MetaState, needed: usize) -> Rooms {
        let up = state.layout().nodes().iter().filter(|(_, node)| node.site.state == NodeState::Up);
        let up: Vec<NodeId> = up.map(|(id, _)| *id).collect();
        let (clients, began) = (self.clients().filter(|_| needed < up.len()), Instant::now());
        let room_of = |node: NodeId| async move {
            if node == self.node_id {
                return Some(self.room());
            }
            let Some(clients) = clients else { return Some(UNKNOWN) };
            match ask(clients, node, &PeerRequest::Room, MEMBERS_MAX).await {
                Ok(room) => Some(room),
                Err(_) if began.elapsed() >= MEMBERS_MAX => None,
                Err(_) => that_answer(clients, vec![node]).await.first().map(|_| UNKNOWN),
            }
        };
        let rooms = join_all(up.iter().copied().map(room_of)).await;
        Rooms(up.into_iter().zip(rooms).collect())
    }

    /// Returns whether enough nodes have room to wake an image of this size with this replication factor.
    pub async fn could_wake(&self, factor: usize, bytes: u64) -> bool {
        let rooms = self.rooms(&self.state(), 0).await;
        if rooms.0.is_empty() {
            // All nodes are being drained, and shards still wake on them.
            return bytes < self.room().readable;
        }
        rooms.at_least(Fit::Readable, bytes).count() > factor.min(rooms.0.len()) / 2
    }

    /// Chooses the nodes of new groups, each given by its replication factor and the size of its image. Nodes that are full or do not
    /// respond are used only if there are too few others. They are still needed then, because a group that begins with one voter would
    /// acknowledge writes that have only one copy. It fails if a group would have no majority with room.
    pub async fn plan_founders(&self, state: &MetaState, groups: &[(usize, u64)]) -> Result<Vec<Vec<NodeId>>, Error> {
        let (layout, factors) = (state.layout(), || groups.iter().map(|(factor, _)| *factor));
        let rooms = self.rooms(state, factors().min().unwrap_or(0)).await;
        // A node is judged by its share of all replicas, and at least by the largest one.
        let total: u64 = groups.iter().map(|(factor, bytes)| *factor as u64 * bytes).sum();
        let share = groups.iter().map(|(_, bytes)| *bytes).fold(total / rooms.0.len().max(1) as u64, u64::max);
        let mut ranked: Vec<NodeId> = rooms.0.keys().copied().collect();
        ranked.sort_by_key(|node| Reverse(rooms.fit(*node, share)));
        let zones = |fit: Fit| {
            let zones = rooms.at_least(fit, share).map(|node| layout.nodes().get(&node).map(|node| &node.site.zone));
            zones.collect::<BTreeSet<_>>().len().min(factors().max().unwrap_or(0))
        };
        // Replicas in different zones matter more than ample room.
        let wanted = match ranked.first().map_or(Fit::Silent, |best| rooms.fit(*best, share)) {
            Fit::Ample if zones(Fit::Ample) < zones(Fit::Writable) => Fit::Writable,
            best => best,
        };
        let ids = || (state.next_shard().0..).map(ShardId);
        let places = layout.plan(ids().zip(factors()), &|node| rooms.fit(node, share) >= wanted);
        let filled = |(id, &(factor, bytes)): (ShardId, &(usize, u64))| {
            let planned = places.get(&id).cloned().unwrap_or_default();
            let others = ranked.iter().filter(|node| !planned.contains(node));
            let nodes: Vec<NodeId> = planned.iter().chain(others).copied().take(factor).collect();
            let full = nodes.iter().filter(|node| bytes > 0 && rooms.fit(**node, bytes) == Fit::Full).count();
            if full > 0 && 2 * full >= nodes.len() {
                let why = format!("too few nodes have the disk space to wake a cold shard of {bytes} bytes");
                return Err(Error::NoRoomToWake { why });
            }
            Ok(nodes)
        };
        ids().zip(groups).map(filled).collect()
    }
}
