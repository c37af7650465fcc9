//! Gives restored or copied volumes a cluster of their own, before any Raft group runs.
//!
//! Nodes talk only to nodes with the same cluster name. A *timeline* is a suffix of that name, so a cluster that has begun one can never reach
//! the cluster that its volumes came from. The operator names a timeline, or [`crate::relocation`] begins one.
//!
//! For a named timeline, all nodes exchange a description of their [`Volume`], from which each computes the same plan. A node keeps
//! its description, because others may ask for it after it has started.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use quiver_cluster::{LayoutCommand, META_GROUP, Meta, MetaCommand, MetaState, NodeId, NodeState};
use quiver_model::ShardId;
use quiver_raft::{ArchivedEntry, LogEnds, Position, StateMachine, apply_archived, node_id, restore_groups};
use quiver_storage::{LogDb, PointDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::identity::{cluster_name, rename_cluster};
use crate::meta::propose_meta;
use crate::node_entries::{read_entry, write_entry};
use crate::relocation::{ASK_INTERVAL, introductions, note_wait, while_introduced};
use crate::{ClusterSettings, ControlPlane, Error, OpenError, decode, divergence, encode};

/// It precedes each timeline in the name of a cluster.
pub(crate) const SEPARATOR: char = '.';
/// The entries of `raftdb` with this node's [`Volume`], and with what is [`Missing`].
pub(crate) const VOLUME_KEY: &str = "restored volume";
const MISSING_KEY: &str = "missing after restore";

/// Returns the timelines in the name of a cluster, each with its separator.
pub fn timelines_in(name: &str) -> &str {
    name.find(SEPARATOR).map_or("", |at| &name[at..])
}

/// What a node had when its timeline began.
#[derive(Serialize, Deserialize)]
struct Volume {
    node: NodeId,
    address: String,
    /// The addresses of all nodes that take part.
    addresses: BTreeSet<String>,
    log_ends: LogEnds,
    /// The nodes of its `meta` state, and the shards there that cannot be founded from an image.
    nodes: BTreeSet<NodeId>,
    shards: BTreeSet<ShardId>,
}

/// What the cluster had that none of the volumes has.
#[derive(Default, Serialize, Deserialize)]
struct Missing {
    nodes: BTreeSet<NodeId>,
    shards: BTreeSet<ShardId>,
}

/// Begins the timeline of this name, unless the data has had it.
pub(crate) async fn begin(
    timeline: &str,
    (folder, logs, points): (&std::path::Path, &LogDb, &PointDb),
    cluster: Option<(&ClusterSettings, &[String])>,
) -> Result<(), OpenError> {
    let name = cluster_name(logs)?;
    if name.split(SEPARATOR).skip(1).any(|known| known == timeline) {
        return Ok(());
    }
    let name = format!("{name}{SEPARATOR}{timeline}");
    if !logs.contains(META_GROUP) {
        return Ok(rename_cluster(logs, &name)?);
    }
    let failed = |source| OpenError::Folder { path: folder.to_owned(), source };
    let (node, state) = (node_id(logs)?, latest_state(logs, points)?);
    let (address, bootstrap) =
        cluster.map(|(settings, bootstrap)| (settings.address.clone(), bootstrap)).unwrap_or_default();
    let own = Volume {
        node,
        addresses: bootstrap.iter().chain([&address]).cloned().collect(),
        address,
        log_ends: LogEnds::read(logs, |shard| Ok(points.shard(shard).position()?.map(Position))).map_err(failed)?,
        nodes: state.layout().nodes().keys().copied().collect(),
        shards: state.layout().placement().keys().copied().filter(|shard| state.origin(*shard).is_none()).collect(),
    };
    let (description, mut volumes) = (encode(&own), Vec::new());
    if let Some((settings, _)) = cluster {
        if bootstrap.is_empty() && own.nodes.len() > 1 {
            let why =
                "a timeline needs all of its nodes in `cluster.bootstrap`, even if this is the only one".to_owned();
            return Err(OpenError::NotAdmitted { why });
        }
        volumes =
            while_introduced(settings, &name, description.clone(), wait_for_volumes(settings, &name, &own)).await?;
    }
    volumes.push(own);
    let ends: BTreeMap<NodeId, LogEnds> = volumes.iter().map(|volume| (volume.node, volume.log_ends.clone())).collect();
    let nodes = volumes.iter().flat_map(|volume| &volume.nodes).filter(|node| !ends.contains_key(node));
    let shards =
        volumes.iter().flat_map(|volume| &volume.shards).filter(|shard| !ends.values().any(|ends| ends.has(**shard)));
    restore_groups(logs, node, &ends).map_err(failed)?;
    write_entry(logs, MISSING_KEY, &Missing { nodes: nodes.copied().collect(), shards: shards.copied().collect() })?;
    logs.put_node_entry(VOLUME_KEY, &description)?;
    if let Some((settings, bootstrap)) = cluster {
        crate::relocation::settle(logs, settings, bootstrap)?;
    }
    divergence::remove_marker(folder).map_err(failed)?;
    tracing::info!(timeline, volumes = volumes.len(), "beginning a new timeline from the newest log of each shard");
    Ok(rename_cluster(logs, &name)?)
}

async fn wait_for_volumes(settings: &ClusterSettings, name: &str, own: &Volume) -> Result<Vec<Volume>, OpenError> {
    loop {
        match other_volumes(settings, name, own).await {
            Ok(volumes) => return Ok(volumes),
            Err(why) => {
                note_wait(settings, format!("a new timeline waits for all nodes of `cluster.bootstrap`: {why}"))
            }
        }
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}

/// Asks all other nodes once. The error says what is wrong with one of them.
async fn other_volumes(settings: &ClusterSettings, name: &str, own: &Volume) -> Result<Vec<Volume>, String> {
    let mut volumes: Vec<Volume> = Vec::new();
    for (address, introduction) in introductions(settings, &own.addresses).await {
        let introduction = introduction.map_err(|why| format!("{address} does not respond: {why}"))?;
        if introduction.cluster.is_some_and(|other| other != name) {
            return Err(format!("{address} was not started with this timeline, or has a volume of another cluster"));
        }
        // It was started with an empty volume.
        if introduction.volume.is_empty() {
            continue;
        }
        let volume: Volume = decode(&introduction.volume)?;
        if volume.address != *address || volume.addresses != own.addresses {
            return Err(format!("{address} has another list, or its `cluster.uri` is not spelled as in the list"));
        }
        if let Some(twin) = volumes.iter().chain([own]).find(|known| known.node == volume.node) {
            return Err(format!("{address} and {} have copies of the same volume; empty one of them", twin.address));
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

/// Returns the `meta` state at the end of this node's log. The stored state alone may be much older.
pub(crate) fn latest_state(logs: &LogDb, points: &PointDb) -> Result<Arc<MetaState>, StorageError> {
    // It stores nothing unless it is flushed.
    let meta = Meta::open(points.shard(META_GROUP))?;
    let next = meta.position()?.and_then(|position| position.index()).map_or(0, |applied| applied + 1);
    let entries: io::Result<Vec<_>> =
        logs.read(META_GROUP, next..u64::MAX, u64::MAX)?.into_iter().map(ArchivedEntry::decode).collect();
    apply_archived(&meta, &entries.map_err(|error| logs.damaged(error.to_string()))?)?;
    Ok(meta.state())
}

/// Fails for a shard that must not be founded again, because it would silently be empty.
pub(crate) fn check_restored(logs: &LogDb, shard: ShardId) -> Result<(), Error> {
    let missing: Missing = read_entry(logs, MISSING_KEY)?.unwrap_or_default();
    if missing.shards.contains(&shard) {
        let why = format!(
            "none of the restored volumes has shard {shard}; restore its collection from a backup, or delete it"
        );
        return Err(Error::Unavailable { why });
    }
    Ok(())
}

impl ControlPlane {
    /// Returns the timelines that this cluster has begun.
    pub fn timelines(&self) -> &str {
        timelines_in(&self.name)
    }

    /// Starts the task that removes the nodes whose volumes were not restored.
    pub(crate) fn spawn_removal_of_missing_nodes(&self) -> Result<(), StorageError> {
        let missing: Missing = read_entry(&self.logs, MISSING_KEY)?.unwrap_or_default();
        let (meta, group) = (Arc::clone(&self.meta), self.meta_group.clone());
        self.membership.spawn(async move {
            for id in missing.nodes {
                loop {
                    let is_current = group.read_barrier().await.is_ok();
                    let command = match meta.state().layout().nodes().get(&id).map(|node| node.site.state) {
                        None if is_current => break,
                        None | Some(NodeState::Lost) => LayoutCommand::RemoveNode { id },
                        Some(from) => LayoutCommand::SetState { id, from, state: NodeState::Lost },
                    };
                    // The other nodes propose the same.
                    if !is_current || propose_meta(&group, &MetaCommand::Layout(command)).await.is_err() {
                        tokio::time::sleep(ASK_INTERVAL).await;
                    }
                }
            }
        });
        Ok(())
    }
}
