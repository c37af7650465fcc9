//! `quiver cluster`, `backup`, `cold` and `fork`: the commands to operate a cluster. They only use its REST API, through any node.
//!
//! Commands wait for background work, with a progress bar if stderr is a terminal. Interrupting a command does not
//! interrupt the work.

mod backup;
mod cold;
mod cluster_calls;
mod scale_down;
mod watch;

pub use backup::{BackupFlags, run_backup};
pub use cold::{ColdFlags, ForkFlags, run_cold, run_fork};

use std::fmt::Write as _;
use std::io::Write;
use std::time::Duration;

use crate::Failure;
use crate::client::{Client, Connection};
use cluster_calls::{ClusterStatus, Enabled, Telemetry};

/// `quiver cluster`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the nodes, the leader, and the replica transfers in progress
    Status,
    /// Move all replicas off a node so that it can be removed
    Drain {
        /// Node ID, as shown by `status`
        node: u64,
        /// Return without waiting until the node holds no replicas
        #[arg(long)]
        no_wait: bool,
    },
    /// Allow a drained node to hold replicas again
    Resume {
        /// Node ID, as shown by `status`
        node: u64,
    },
    /// Remove a node permanently; its ID can never rejoin the cluster
    Remove {
        /// Node ID, as shown by `status`
        node: u64,
        /// Remove the node even if it holds replicas or is the other node of a two-node cluster. Shards that have no
        /// other replica are lost, but those that were cold before continue from the archive
        #[arg(long)]
        force: bool,
    },
    /// Drain several nodes so that they can be stopped, or refuse if the other nodes cannot take their replicas
    ScaleDown(scale_down::Flags),
    /// Spread replicas evenly across the nodes
    Rebalance {
        /// Return without waiting for rebalancing to finish
        #[arg(long)]
        no_wait: bool,
    },
    /// Change the number of shards of a collection while it stays online (resharding)
    Split {
        /// Collection name
        collection: String,
        /// New number of shards
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        shards: u32,
        /// Shard key to reshard, if the collection uses custom sharding. A value of only digits is a numeric key
        #[arg(long)]
        shard_key: Option<String>,
        /// Return without waiting for resharding to finish
        #[arg(long)]
        no_wait: bool,
    },
    /// Transfer leadership of all shards away from the node at --url until that node restarts
    Handover {
        /// Seconds to wait after the handover, so that load balancers notice that the node is about to stop
        #[arg(long, default_value_t = 0)]
        linger: u64,
    },
}

/// Runs the command.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = Client::new(&flags.connection)?;
    match &flags.command {
        Command::Status => {
            let (cluster, telemetry) = with_telemetry(&client)?;
            out.write_all(table(&cluster).as_bytes())?;
            cluster.comments().chain(telemetry.shared_machines()).try_for_each(|comment| writeln!(out, "{comment}"))?;
            // Without a leader, the call for each collection would time out.
            if cluster.raft_info.leader.is_some() {
                client.transfers()?.iter().try_for_each(|work| writeln!(out, "{}", work.line))?;
            }
        }
        Command::Drain { node, no_wait } => {
            enabled(&client)?;
            client.post(&format!("cluster/peer/{node}/drain"))?;
            if *no_wait {
                writeln!(out, "node {node} is being drained")?;
            } else {
                watch::until_empty(&client, *node, out)?;
                writeln!(out, "node {node} holds no replicas; `remove {node}` removes it")?;
            }
        }
        Command::Resume { node } => {
            enabled(&client)?;
            client.post(&format!("cluster/peer/{node}/resume"))?;
            writeln!(out, "node {node} may hold replicas again")?;
        }
        Command::Remove { node, force } => {
            enabled(&client)?;
            client.delete(&format!("cluster/peer/{node}?force={force}"))?;
            writeln!(out, "node {node} is removed")?;
        }
        Command::ScaleDown(flags) => scale_down::run(&client, flags, out)?,
        Command::Rebalance { no_wait } => {
            client.post("cluster/rebalance")?;
            if *no_wait {
                writeln!(out, "replicas are being rebalanced")?;
            } else {
                watch::until_balanced(&client, out)?;
                writeln!(out, "replicas are spread evenly")?;
            }
        }
        Command::Split { collection, shards, shard_key, no_wait } => {
            client.split(collection, *shards, shard_key.as_deref())?;
            if *no_wait {
                writeln!(out, "{collection} is being resharded to {shards} shards")?;
            } else {
                watch::until_split(&client, collection, *shards, shard_key.as_deref())?;
                writeln!(out, "{collection} has {shards} shards")?;
            }
        }
        Command::Handover { linger } => {
            let left = client.hand_over();
            watch::pause(Duration::from_secs(*linger));
            match left? {
                0 => writeln!(out, "the node leads no Raft groups")?,
                left => writeln!(out, "the node still leads {left} Raft groups: no other member can take over")?,
            }
        }
    }
    Ok(())
}

fn enabled(client: &Client) -> Result<Enabled, Failure> {
    match client.status()? {
        ClusterStatus::Enabled(cluster) => Ok(cluster),
        ClusterStatus::Disabled => Err(Failure::NoCluster),
    }
}

/// As [`enabled`]; nodes that do not answer now are shown as such, though they may have died only a moment ago.
fn enabled_now(client: &Client) -> Result<Enabled, Failure> {
    with_telemetry(client).map(|(cluster, _)| cluster)
}

fn with_telemetry(client: &Client) -> Result<(Enabled, Telemetry), Failure> {
    let mut cluster = enabled(client)?;
    // What the cluster has noted is worth showing, also when the node cannot ask the others.
    let telemetry = client.telemetry().unwrap_or_default();
    let is_silent = |id: &String| telemetry.cluster.peers.get(id).is_some_and(|peer| !peer.responsive);
    for (_, peer) in cluster.peers.iter_mut().filter(|(id, _)| is_silent(id)) {
        match peer.state.as_str() {
            "up" => peer.state = "no answer".to_owned(),
            "draining" => peer.state.push_str(", no answer"),
            // It is known to be gone.
            _ => continue,
        }
        peer.leads = 0;
        let known = peer.comment.take().map_or_else(String::new, |comment| format!("; {comment}"));
        peer.comment =
            Some(format!("it does not respond: start it, or see its log; shards may wait for its replicas{known}"));
    }
    Ok((cluster, telemetry))
}

/// A table of the nodes.
fn table(cluster: &Enabled) -> String {
    let mut lines = vec![["node", "uri", "zone", "state", "replicas", "leads", ""].map(str::to_owned)];
    for (id, peer) in &cluster.peers {
        let is_leader = cluster.raft_info.leader.is_some_and(|leader| leader.to_string() == *id);
        let is_asked = cluster.peer_id.to_string() == *id;
        let note = match (is_leader, is_asked) {
            (true, true) => "leads the cluster, queried",
            (true, false) => "leads the cluster",
            (false, true) => "asked",
            (false, false) => "",
        };
        lines.push([
            id.clone(),
            peer.uri.clone(),
            peer.zone.clone().unwrap_or_else(|| "-".to_owned()),
            peer.state.clone(),
            peer.replicas.to_string(),
            peer.leads.to_string(),
            note.to_owned(),
        ]);
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; 7] = std::array::from_fn(width);
    let mut text = String::new();
    for line in &lines {
        let cells: Vec<String> = line.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        let _ = writeln!(text, "{}", cells.join("  ").trim_end());
    }
    if cluster.raft_info.leader.is_none() {
        text.push_str("the cluster has no leader: it needs a majority of its voting nodes\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::cluster_calls::{Peer, RaftInfo};
    use super::*;

    #[test]
    fn status_is_a_table_of_the_nodes() {
        let peer = |uri: &str, state: &str, replicas| Peer {
            uri: uri.to_owned(),
            zone: None,
            state: state.to_owned(),
            replicas,
            leads: 1,
            comment: None,
        };
        let cluster = Enabled {
            peer_id: 12,
            peers: [
                ("7".to_owned(), peer("http://a:6335/", "up", 10)),
                ("12".to_owned(), peer("http://long-name:6335/", "draining", 3)),
            ]
            .into(),
            raft_info: RaftInfo { leader: Some(7) },
        };
        let want = "\
node  uri                     zone  state     replicas  leads
12    http://long-name:6335/  -     draining  3         1      asked
7     http://a:6335/          -     up        10        1      leads the cluster
";
        assert_eq!(table(&cluster), want);
    }
}
