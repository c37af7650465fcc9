//! The calls of the REST API that operate a cluster, and their answers.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use crate::Failure;
use crate::client::Client;
use crate::transfer::{parts, schema};

/// The answer to a call whose work goes on.
#[derive(Deserialize)]
struct Accepted {
    task: Option<String>,
}

/// `GET /cluster`.
#[derive(Debug, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(super) enum ClusterStatus {
    Disabled,
    Enabled(Enabled),
}

#[derive(Debug, Deserialize)]
pub(super) struct Enabled {
    pub(super) peer_id: u64,
    pub(super) peers: BTreeMap<String, Peer>,
    pub(super) raft_info: RaftInfo,
}

impl Enabled {
    /// What the nodes have to say, one line each.
    pub(super) fn comments(&self) -> impl Iterator<Item = String> {
        self.peers.iter().filter_map(|(id, peer)| Some(format!("node {id}: {}", peer.comment.as_ref()?)))
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Peer {
    pub(super) uri: String,
    pub(super) zone: Option<String>,
    pub(super) state: String,
    pub(super) replicas: u64,
    pub(super) leads: u64,
    /// What is wrong with it, and what helps.
    pub(super) comment: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct RaftInfo {
    pub(super) leader: Option<u64>,
}

/// `GET /cluster/telemetry`.
#[derive(Default, Deserialize)]
pub(super) struct Telemetry {
    pub(super) cluster: AskedNodes,
    #[serde(default)]
    pub(super) collections: BTreeMap<String, Placement>,
}

impl Telemetry {
    /// Returns a warning for each machine that runs several nodes.
    pub(super) fn shared_machines(&self) -> Vec<String> {
        let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (id, machine) in self.cluster.peers.iter().filter_map(|(id, peer)| Some((id, peer.machine.as_ref()?))) {
            nodes.entry(machine).or_default().push(id);
        }
        let shared = nodes.into_iter().filter(|(_, ids)| ids.len() > 1);
        let warning = |(machine, ids): (&str, Vec<&str>)| {
            format!("warning: nodes {} run on the same machine, {machine}, and would fail together", ids.join(" and "))
        };
        shared.map(warning).collect()
    }
}

#[derive(Default, Deserialize)]
pub(super) struct AskedNodes {
    pub(super) peers: BTreeMap<String, AskedNode>,
}

#[derive(Deserialize)]
pub(super) struct AskedNode {
    pub(super) responsive: bool,
    machine: Option<String>,
    pub(super) details: Option<NodeDetails>,
}

#[derive(Deserialize)]
pub(super) struct NodeDetails {
    pub(super) is_voter: bool,
}

#[derive(Deserialize)]
pub(super) struct Placement {
    pub(super) shards: Vec<PlacedShard>,
}

#[derive(Deserialize)]
pub(super) struct PlacedShard {
    pub(super) id: u64,
    pub(super) replicas: Vec<Replica>,
}

#[derive(Deserialize)]
pub(super) struct Replica {
    pub(super) peer_id: u64,
    pub(super) state: String,
}

#[derive(Deserialize)]
struct Collections {
    collections: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

#[derive(Deserialize)]
struct Aliases {
    aliases: Vec<Alias>,
}

#[derive(Deserialize)]
struct Alias {
    alias_name: String,
}

#[derive(Deserialize)]
struct CollectionCluster {
    shard_transfers: Vec<Transfer>,
    #[serde(default)]
    resharding_operations: Vec<Resharding>,
}

/// The progress of a resharding.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Resharding {
    shard_key: Option<Value>,
    pub(super) from_shards: u64,
    pub(super) to_shards: u64,
    pub(super) copied_shards: u64,
    pub(super) closed_shards: u64,
}

#[derive(Deserialize)]
struct Transfer {
    shard_id: u64,
    from: u64,
    to: u64,
    /// What it waits for.
    comment: Option<String>,
}

/// A shard transfer or a resharding in progress, in one line.
pub(super) struct Work {
    pub(super) line: String,
    pub(super) is_waiting: bool,
}

#[derive(Deserialize)]
struct HandedOver {
    still_led: u64,
}

/// The archive of a cluster.
#[derive(Debug, Deserialize)]
pub(super) struct Archive {
    pub(super) cluster: String,
    pub(super) backups: Vec<Backup>,
    /// `None`: it is that of another cluster, as is the next one.
    pub(super) schedule: Option<Schedule>,
    pub(super) collections: Option<Vec<Reach>>,
    #[serde(default)]
    pub(super) gaps_incomplete: bool,
}

#[derive(Debug, Deserialize)]
pub(super) struct Schedule {
    pub(super) every_hours: u64,
    pub(super) keep: u64,
    pub(super) history_days: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct Backup {
    pub(super) time: String,
    pub(super) collections: BTreeMap<String, u64>,
    /// What it lacks, and why.
    pub(super) missing: BTreeMap<String, String>,
}

/// The moments that a collection can be restored to.
#[derive(Debug, Deserialize)]
pub(super) struct Reach {
    pub(super) name: String,
    pub(super) since: String,
    pub(super) gaps: Vec<Gap>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Gap {
    pub(super) from: String,
    pub(super) to: String,
}

/// What a node does with backups, or did last.
#[derive(Debug, Deserialize)]
pub(super) struct BackupTask {
    /// `None`: the node is of an earlier version.
    pub(super) id: Option<String>,
    pub(super) done: u64,
    pub(super) total: u64,
    pub(super) is_over: bool,
    /// `None`: it puts no points back.
    pub(super) put_back: Option<u64>,
    #[serde(default)]
    pub(super) skipped_shard_keys: Vec<Value>,
    pub(super) error: Option<String>,
}

fn parsed_key(key: &str) -> Value {
    key.parse::<u64>().map_or_else(|_| Value::from(key), Value::from)
}

impl Client {
    pub(super) fn status(&self) -> Result<ClusterStatus, Failure> {
        self.answer(self.http.get(self.at("cluster")))
    }

    /// Has the node ask all others for their status.
    pub(super) fn telemetry(&self) -> Result<Telemetry, Failure> {
        self.answer(self.http.get(self.at("cluster/telemetry")))
    }

    pub(super) fn drop_replica(&self, collection: &str, shard: u64, node: u64) -> Result<(), Failure> {
        let body = json!({ "drop_replica": { "shard_id": shard, "peer_id": node } });
        self.answer::<IgnoredAny>(self.http.post(self.at_collection(collection, "cluster")).json(&body)).map(|_| ())
    }

    /// All shard transfers and reshardings in progress.
    pub(super) fn transfers(&self) -> Result<Vec<Work>, Failure> {
        let Collections { collections } = self.answer(self.http.get(self.at("collections")))?;
        let mut work = Vec::new();
        for Named { name } in collections {
            let at = self.at_collection(&name, "cluster");
            let CollectionCluster { shard_transfers, resharding_operations } = match self.answer(self.http.get(at)) {
                // The collection was deleted meanwhile.
                Err(Failure::Refused(_)) => continue,
                // What it does is not known, so nobody may take it for done.
                Err(Failure::Unavailable(why)) => {
                    work.push(Work { line: format!("{name}: {why}"), is_waiting: true });
                    continue;
                }
                answer => answer?,
            };
            let transfer = |Transfer { shard_id, from, to, comment }: Transfer| {
                let line = format!("shard {shard_id} of {name}: from {from} to {to}");
                match comment {
                    Some(comment) => Work { line: format!("{line}: {comment}"), is_waiting: true },
                    None => Work { line, is_waiting: false },
                }
            };
            work.extend(shard_transfers.into_iter().map(transfer));
            let resharding = |one: Resharding| Work {
                line: format!("{name}: from {} to {} shards", one.from_shards, one.to_shards),
                is_waiting: false,
            };
            work.extend(resharding_operations.into_iter().map(resharding));
        }
        Ok(work)
    }

    /// Starts to change a collection's number of shards, unless that was begun before.
    pub(super) fn split(&self, collection: &str, shards: u32, key: Option<&str>) -> Result<(), Failure> {
        let key = key.map(parsed_key);
        let mut start = json!({ "shard_number": shards });
        if let Some(key) = &key {
            start["shard_key"] = key.clone();
        }
        let at = self.at_collection(collection, "cluster");
        let started = self.answer::<IgnoredAny>(self.http.post(at).json(&json!({ "start_resharding": start })));
        if matches!(started, Err(Failure::Refused(_) | Failure::Unavailable(_)))
            && let Some(now) = self.resharding(collection)?
            && (now.to_shards, &now.shard_key) == (shards.into(), &key)
        {
            return Ok(());
        }
        started.map(|_| ())
    }

    /// The collection's resharding in progress.
    pub(super) fn resharding(&self, collection: &str) -> Result<Option<Resharding>, Failure> {
        let at = self.at_collection(collection, "cluster");
        let info: CollectionCluster = self.answer(self.http.get(at))?;
        Ok(info.resharding_operations.into_iter().next())
    }

    /// Returns the number of shards of a collection or of one key. Earlier releases do not report that of a cold key.
    pub(super) fn shard_count(&self, collection: &str, key: Option<&str>) -> Result<Option<u64>, Failure> {
        let info = schema::info(self, collection)?;
        let Some(key) = key.map(parsed_key) else { return Ok(info["config"]["params"]["shard_number"].as_u64()) };
        let part = parts::list(self, collection, &info)?.into_iter().find(|part| part.key.as_ref() == Some(&key));
        Ok(part.map_or(Some(0), |part| part.shards_number))
    }

    pub(super) fn hand_over(&self) -> Result<u64, Failure> {
        let handed: HandedOver = self.answer(self.http.post(self.at("cluster/handover")))?;
        Ok(handed.still_led)
    }

    pub(super) fn aliases(&self, collection: &str) -> Result<Vec<String>, Failure> {
        let at = self.at_collection(collection, "aliases");
        let Aliases { aliases } = self.answer(self.http.get(at))?;
        Ok(aliases.into_iter().map(|alias| alias.alias_name).collect())
    }

    pub(super) fn archives(&self) -> Result<Vec<Archive>, Failure> {
        self.answer(self.http.get(self.at("backups")))
    }

    pub(super) fn backup_task(&self) -> Result<Option<BackupTask>, Failure> {
        self.answer(self.http.get(self.at("backups/task")))
    }

    pub(super) fn set_schedule(&self, changes: &Value) -> Result<Schedule, Failure> {
        self.answer(self.http.patch(self.at("backups/schedule")).json(changes))
    }

    /// Starts something that goes on after the response. Returns the id of its task, which earlier versions do not say.
    pub(super) fn begin(&self, path: &str, body: &Value) -> Result<Option<String>, Failure> {
        let request = self.http.post(self.at(&format!("{path}?wait=false"))).json(body);
        self.parsed(request).map(|accepted: Accepted| accepted.task)
    }

    pub(super) fn post(&self, path: &str) -> Result<(), Failure> {
        self.answer::<IgnoredAny>(self.http.post(self.at(path))).map(|_| ())
    }

    pub(super) fn delete(&self, path: &str) -> Result<(), Failure> {
        self.answer::<IgnoredAny>(self.http.delete(self.at(path))).map(|_| ())
    }
}
