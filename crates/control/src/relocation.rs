//! Decides whether a node that starts at a new address may contact the nodes that it remembers.
//!
//! It may if `cluster.bootstrap` leads to them. If that list has only new addresses, the whole cluster has moved, or these volumes are
//! copies. The two cases look the same, so the nodes begin a [timeline](crate::timeline), which is right for both.

use std::time::Duration;

use futures::future::join_all;
use quiver_cluster::{META_GROUP, NodeId};
use quiver_peer::{self as peer, Introduction};
use quiver_storage::{LogDb, PointDb, StorageError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::address::copied;
use crate::identity::{cluster_name, rename_cluster, serve_during};
use crate::node_entries::{read_entry, write_entry};
use crate::timeline::{SEPARATOR, VOLUME_KEY, latest_state};
use crate::{ClusterSettings, OpenError, encode};

/// The entry of `raftdb` with the [`Location`].
const LOCATION_KEY: &str = "location";
/// The timeline of nodes that have moved together. An operator cannot choose this name.
const MOVED: &str = "+moved";
pub(crate) const ASK_INTERVAL: Duration = Duration::from_millis(300);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node waits for a list that may just be outdated.
const OUTDATED_LIST_WAIT: Duration = Duration::from_secs(5);

/// The settings with which a node last took part in its cluster.
#[derive(Serialize, Deserialize)]
struct Location {
    address: String,
    bootstrap: Vec<String>,
}

/// Records that this node takes part with these settings. It is durable after a sync.
pub(crate) fn settle(logs: &LogDb, settings: &ClusterSettings, bootstrap: &[String]) -> Result<(), StorageError> {
    write_entry(logs, LOCATION_KEY, &Location { address: settings.address.clone(), bootstrap: bootstrap.to_vec() })
}

/// Returns once this node knows its cluster, and fails if it is the copy of a running node. `bootstrap` is the list as it was configured.
pub(crate) async fn find_cluster(
    (logs, points): (&LogDb, &PointDb),
    settings: &ClusterSettings,
    bootstrap: &[String],
) -> Result<(), OpenError> {
    let last: Option<Location> = read_entry(logs, LOCATION_KEY)?;
    let is_same_list = last.as_ref().is_some_and(|last| last.bootstrap == bootstrap);
    if !logs.contains(META_GROUP) || is_same_list && last.as_ref().is_some_and(|last| last.address == settings.address)
    {
        return Ok(settle(logs, settings, bootstrap)?);
    }
    let (id, name, state) = (quiver_raft::node_id(logs)?, cluster_name(logs)?, latest_state(logs, points)?);
    let nodes = state.layout().nodes();
    let before = last.map(|last| last.address).or_else(|| Some(nodes.get(&id)?.address.clone())).unwrap_or_default();
    let has_moved = !before.is_empty() && before != settings.address;
    if has_moved {
        // This process still refuses all requests, so it cannot find itself under another name.
        let original = timeout(ASK_TIMEOUT, peer::member_at(&before, settings.credentials(name.clone()))).await;
        if original.ok().flatten().is_some_and(|(other, _)| other == id) {
            return Err(OpenError::NotAdmitted { why: copied(id, &before) });
        }
    }
    let leads_back = bootstrap.is_empty() || nodes.values().any(|node| bootstrap.contains(&node.address));
    if !leads_back && nodes.len() > 1 {
        let until = (is_same_list || !has_moved).then(|| Instant::now() + OUTDATED_LIST_WAIT);
        let successor = format!("{name}{SEPARATOR}{MOVED}");
        let search = search((id, &name), has_moved.then_some(&successor), settings, bootstrap, until);
        let found = match has_moved {
            true => while_introduced(settings, &successor, encode(&id), search).await?,
            false => search.await?,
        };
        if found != name {
            follow(logs, &found)?;
        }
    }
    Ok(settle(logs, settings, bootstrap)?)
}

/// Returns the name of the cluster that the nodes of `bootstrap` belong to. That is `successor` if one of them has moved too.
async fn search(
    (id, name): (NodeId, &str),
    successor: Option<&String>,
    settings: &ClusterSettings,
    bootstrap: &[String],
    until: Option<Instant>,
) -> Result<String, OpenError> {
    while until.is_none_or(|until| Instant::now() < until) {
        let mut names = Vec::new();
        for other in introductions(settings, bootstrap).await.into_iter().flat_map(|(_, introduction)| introduction) {
            let Some(cluster) = other.cluster.filter(|other| other == name || is_successor(other, name)) else {
                continue;
            };
            match other.member {
                Some((other, address)) if other == id => {
                    return Err(OpenError::NotAdmitted { why: copied(id, &address) });
                }
                None if Some(&cluster) != successor || other.volume == encode(&id) => {}
                _ => names.push(cluster),
            }
        }
        // A running member of the original cluster comes first.
        if let Some(found) = names.into_iter().min() {
            return Ok(found);
        }
        let why = "`cluster.bootstrap` has only addresses that this node does not know, and no node of its cluster responds there. If \
                   only this node has moved, add another node to the list. To run a copy, start it with --timeline";
        note_wait(settings, why.to_owned());
        tokio::time::sleep(ASK_INTERVAL).await;
    }
    Ok(name.to_owned())
}

/// Returns whether the cluster `other` has begun as a timeline of the cluster `name`.
pub(crate) fn is_successor(other: &str, name: &str) -> bool {
    other.strip_prefix(name).is_some_and(|rest| rest.starts_with(SEPARATOR))
}

/// Makes this node a member of a successor of its cluster.
pub(crate) fn follow(logs: &LogDb, successor: &str) -> Result<(), StorageError> {
    tracing::info!(
        cluster = successor,
        "continuing with the nodes of `cluster.bootstrap`, which have moved or were restored"
    );
    logs.remove_node_entry(VOLUME_KEY)?;
    rename_cluster(logs, successor)
}

/// Asks the nodes at these addresses who they are, except for this one.
pub(crate) async fn introductions<'a>(
    settings: &ClusterSettings,
    addresses: impl IntoIterator<Item = &'a String>,
) -> Vec<(&'a String, Result<Introduction, String>)> {
    let mut asked = Vec::new();
    for address in addresses {
        if *address != settings.address {
            let credentials = settings.credentials(String::new());
            asked.push(async move { (address, peer::introduction(address, credentials, true, ASK_TIMEOUT).await) });
        }
    }
    join_all(asked).await
}

/// Runs `work` while other nodes are told that this one is about to belong to the cluster `name`.
pub(crate) async fn while_introduced<T>(
    settings: &ClusterSettings,
    name: &str,
    volume: Vec<u8>,
    work: impl Future<Output = Result<T, OpenError>>,
) -> Result<T, OpenError> {
    let (connections, credentials) =
        (settings.listener.connections(settings.tls.clone()), settings.credentials(name.to_owned()));
    let result = serve_during(|stop| peer::serve_introduction(connections, credentials, volume, stop), work).await;
    settings.waits_for.send_replace("recovering".to_owned());
    result
}

/// Shows in `/readyz` what the node waits for, and logs it once.
pub(crate) fn note_wait(settings: &ClusterSettings, why: String) {
    if settings.waits_for.send_replace(why.clone()) != why {
        tracing::info!("{why}");
    }
}
