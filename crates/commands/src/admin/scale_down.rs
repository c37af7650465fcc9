//! `quiver cluster scale-down`: takes nodes out of a cluster without failing a request.
//!
//! The nodes are drained, then stopped by whoever runs them, and only then removed. Each step can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use super::cluster_calls::{Enabled, Peer};
use super::watch::{STATUS, pause, poll};
use super::{enabled, enabled_now};
use crate::Failure;
use crate::client::Client;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(super) struct Flags {
    /// The nodes that leave: their IDs, host names or pod names. Names that the cluster does not have are skipped
    #[arg(required = true)]
    nodes: Vec<String>,
    /// Go on even if too few nodes stay for the replication factor of a collection. It gets its replicas back when nodes are added
    #[arg(long)]
    allow_fewer_replicas: bool,
    /// Wait until the drained nodes have been stopped, and then remove them
    #[arg(long, conflicts_with = "allow_fewer_replicas")]
    finish: bool,
}

pub(super) fn run(client: &Client, flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let cluster = poll(STATUS, || enabled_now(client))?;
    let mut leaving = BTreeSet::new();
    for name in &flags.nodes {
        let named = ids(&cluster, |id, peer| id.to_string() == *name || has_host(peer, name));
        if named.is_empty() {
            writeln!(out, "the cluster has no node {name}")?;
        }
        leaving.extend(named);
    }
    let staying = ids(&cluster, |id, peer| !leaving.contains(&id) && peer.state != "lost");
    let mut step = ScaleDown { client, leaving, staying, out, said: BTreeSet::new() };
    match flags.finish {
        _ if step.leaving.is_empty() => Ok(()),
        true => step.remove(),
        false => step.drain(&cluster, flags.allow_fewer_replicas),
    }
}

fn ids(cluster: &Enabled, is_wanted: impl Fn(u64, &Peer) -> bool) -> BTreeSet<u64> {
    cluster.peers.iter().filter_map(|(id, peer)| id.parse().ok().filter(|id| is_wanted(*id, peer))).collect()
}

/// Returns whether `name` is the node's host name, or the first labels of it.
fn has_host(peer: &Peer, name: &str) -> bool {
    let rest = peer.uri.strip_prefix("http://").and_then(|address| address.strip_prefix(name));
    let is_number = name.chars().all(|one| one.is_ascii_digit() || one == '.');
    rest.is_some_and(|rest| rest.starts_with([':', '/']) || (rest.starts_with('.') && !is_number))
}

struct ScaleDown<'a> {
    client: &'a Client,
    leaving: BTreeSet<u64>,
    staying: BTreeSet<u64>,
    out: &'a mut dyn Write,
    said: BTreeSet<String>,
}

impl ScaleDown<'_> {
    /// Returns once the cluster can do without the leaving nodes. If it refuses, all nodes are in their previous states.
    fn drain(&mut self, before: &Enabled, allows_fewer_replicas: bool) -> Result<(), Failure> {
        if self.staying.is_empty() {
            return Err(refusal("no node would stay"));
        }
        if let Some(id) = ids(before, |id, peer| self.staying.contains(&id) && peer.state != "up").first() {
            return Err(refusal(&format!("node {id} would stay, but is not up; see `quiver cluster status`")));
        }
        for id in ids(before, |id, peer| self.leaving.contains(&id) && peer.state != "lost") {
            poll(STATUS, || self.client.post(&format!("cluster/peer/{id}/drain")))?;
        }
        loop {
            let cluster = poll(STATUS, || enabled(self.client))?;
            if let Some(obstacle) = self.obstacle(&cluster, allows_fewer_replicas) {
                for id in ids(before, |id, peer| self.leaving.contains(&id) && !peer.state.starts_with("draining")) {
                    // A lost node cannot be resumed, and was not drained either.
                    let _ = self.client.post(&format!("cluster/peer/{id}/resume"));
                }
                return Err(refusal(&obstacle));
            }
            let held: u64 = self.leaving_peers(&cluster).map(|(_, peer)| peer.replicas).sum();
            if held == 0 {
                break;
            }
            if allows_fewer_replicas {
                poll(STATUS, || self.drop_surplus_replicas())?;
            }
            let waiting = poll(STATUS, || self.client.transfers())?.into_iter().filter(|work| work.is_waiting);
            self.wait([format!("replicas left to move: {held}")].into_iter().chain(waiting.map(|work| work.line)))?;
        }
        while !poll(STATUS, || self.is_quorum_staying())? {
            self.wait(["waiting until the nodes that stay are a quorum of the cluster".to_owned()])?;
        }
        Ok(writeln!(self.out, "the nodes are drained; stop them, and run this command again with --finish")?)
    }

    fn leaving_peers<'a>(&self, cluster: &'a Enabled) -> impl Iterator<Item = (u64, &'a Peer)> {
        self.leaving.iter().filter_map(|id| Some((*id, cluster.peers.get(&id.to_string())?)))
    }

    /// Returns why a leaving node cannot be emptied. The server comments on a draining node if too few others are up, and on any other
    /// node if it is gone with the only replica of a shard.
    fn obstacle(&self, cluster: &Enabled, allows_fewer_replicas: bool) -> Option<String> {
        self.leaving_peers(cluster).find_map(|(id, peer)| match (&peer.comment, peer.state.as_str()) {
            (None, _) => None,
            (Some(_), "draining") if allows_fewer_replicas => None,
            (Some(comment), "draining") => Some(format!(
                "node {id}: {comment}, or pass --allow-fewer-replicas (in the Helm chart, scaleDown.allowFewerReplicas)"
            )),
            (Some(comment), _) => Some(format!("node {id}: {comment}")),
        })
    }

    /// Drops the replicas on leaving nodes of those shards that every staying node already has.
    fn drop_surplus_replicas(&self) -> Result<(), Failure> {
        for (collection, shards) in self.client.telemetry()?.collections {
            for shard in shards.shards {
                let states: BTreeMap<u64, String> =
                    shard.replicas.into_iter().map(|replica| (replica.peer_id, replica.state)).collect();
                if self.staying.iter().all(|id| states.get(id).is_some_and(|state| state == "Active")) {
                    for id in self.leaving.iter().filter(|id| states.contains_key(id)) {
                        match self.client.drop_replica(&collection, shard.id, *id) {
                            // The replica is leaving already, or its placement has just changed.
                            Ok(()) | Err(Failure::Refused(_)) => {}
                            Err(failure) => return Err(failure),
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// A leaving node that does not respond may still have a vote.
    fn is_quorum_staying(&self) -> Result<bool, Failure> {
        let peers = self.client.telemetry()?.cluster.peers;
        let is_voter = |id: &u64| peers.get(&id.to_string()).map(|peer| peer.details.as_ref().map(|one| one.is_voter));
        let staying = self.staying.iter().filter(|id| is_voter(id) == Some(Some(true))).count();
        Ok(staying > self.leaving.iter().filter_map(is_voter).filter(|is_voter| *is_voter != Some(false)).count())
    }

    fn remove(&mut self) -> Result<(), Failure> {
        for id in self.leaving.clone() {
            while poll(STATUS, || self.client.telemetry())?
                .cluster
                .peers
                .get(&id.to_string())
                .is_some_and(|peer| peer.responsive)
            {
                self.wait([format!("waiting until node {id} has stopped")])?;
            }
            // A removal whose response was lost must not be sent again.
            poll(STATUS, || match enabled(self.client)?.peers.contains_key(&id.to_string()) {
                true => self.client.delete(&format!("cluster/peer/{id}")),
                false => Ok(()),
            })?;
            writeln!(self.out, "node {id} is removed")?;
        }
        Ok(())
    }

    /// Prints those of the reasons that are new, and pauses.
    fn wait(&mut self, reasons: impl IntoIterator<Item = String>) -> Result<(), Failure> {
        for reason in reasons {
            if self.said.insert(reason.clone()) {
                writeln!(self.out, "{reason}")?;
            }
        }
        pause(POLL_INTERVAL);
        Ok(())
    }
}

fn refusal(why: &str) -> Failure {
    Failure::Refused(format!("cannot scale down: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_by_whole_labels_of_its_host() {
        for (uri, name, is_named) in [
            ("http://vectors-1.headless.search.svc:6335/", "vectors-1", true),
            ("http://vectors-10.headless.search.svc:6335/", "vectors-1", false),
            ("http://10.0.0.1:6335/", "10.0.0.1", true),
            ("http://10.0.0.1:6335/", "10.0.0.1:6335", true),
            ("http://10.0.0.1:6335/", "10", false),
        ] {
            let (uri, state) = (uri.to_owned(), "up".to_owned());
            let peer = Peer { uri, zone: None, state, replicas: 0, leads: 0, comment: None };
            assert_eq!(has_host(&peer, name), is_named, "{name} of {}", peer.uri);
        }
    }
}
