//! Clusters of real server processes, operated through the API and `quiver cluster` (docs/cluster.md). Faults are
//! injected in `tests/cluster`.

use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::process::{Server, TIMEOUT, client, command};

pub(crate) struct Nodes {
    pub(crate) servers: Vec<Server>,
    pub(crate) folders: Vec<TempDir>,
}

impl Nodes {
    /// Starts nodes, of which the first creates a cluster and the others join it.
    fn start(count: usize) -> Nodes {
        Nodes::start_with(count, &[])
    }

    /// With these settings beside those of a cluster.
    pub(crate) fn start_with(count: usize, more: &[(&str, &str)]) -> Nodes {
        let mut nodes = Nodes { servers: Vec::new(), folders: Vec::new() };
        (0..count).for_each(|_| nodes.add_with(more));
        nodes
    }

    fn add(&mut self) {
        self.add_with(&[]);
    }

    pub(crate) fn add_with(&mut self, more: &[(&str, &str)]) {
        let folder = tempfile::tempdir().unwrap();
        let server = self.spawn(folder.path(), more);
        self.servers.push(server);
        self.folders.push(folder);
    }

    /// Stops a node and starts it again, at the same address for the other nodes.
    pub(crate) fn restart_with(&mut self, node: usize, more: &[(&str, &str)]) {
        let listening = self.servers[node].event("listening for other nodes").unwrap();
        let (_, port) = listening["address"].as_str().unwrap().rsplit_once(':').unwrap();
        let port = port.to_owned();
        let more = [more, &[("CLUSTER__P2P__PORT", port.as_str())]].concat();
        self.servers[node].signal("TERM");
        assert_eq!(self.servers[node].wait(), Some(0));
        self.servers[node] = self.spawn(self.folders[node].path(), &more);
    }

    fn spawn(&self, folder: &Path, more: &[(&str, &str)]) -> Server {
        let snapshots = folder.join("snapshots").to_str().unwrap().to_owned();
        let mut settings = vec![
            ("CLUSTER__ENABLED", "true".to_owned()),
            ("CLUSTER__P2P__PORT", "0".to_owned()),
            ("STORAGE__SNAPSHOTS_PATH", snapshots),
        ];
        if let Some(first) = self.servers.first() {
            let listening = first.event("listening for other nodes").unwrap();
            settings.push(("CLUSTER__BOOTSTRAP", format!("http://{}", listening["address"].as_str().unwrap())));
        }
        let settings = settings.iter().map(|(name, value)| (*name, value.as_str()));
        let settings: Vec<(&str, &str)> = settings.chain(more.iter().copied()).collect();
        let server = Server::start(folder, &settings);
        wait_until("the node is ready", || server.get("/readyz").status() == 200);
        server
    }

    /// Sends a request. Returns status and body.
    fn call(&self, node: usize, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let response = client().request(method, self.servers[node].url(path)).json(body).send().unwrap();
        (response.status().as_u16(), response.json().unwrap())
    }

    /// Sends a request that must succeed. Returns its result.
    pub(crate) fn result(&self, node: usize, method: Method, path: &str, body: &Value) -> Value {
        let (status, mut answer) = self.call(node, method.clone(), path, body);
        assert_eq!(status, 200, "{method} {path}: {answer}");
        answer["result"].take()
    }

    pub(crate) fn get(&self, node: usize, path: &str) -> Value {
        self.result(node, Method::GET, path, &json!(null))
    }

    pub(crate) fn id(&self, node: usize) -> u64 {
        self.get(node, "/cluster")["peer_id"].as_u64().unwrap()
    }

    pub(crate) fn count(&self, node: usize) -> Value {
        self.result(node, Method::POST, "/collections/c/points/count", &json!({"exact": true}))["count"].take()
    }

    /// `quiver cluster` for a node.
    fn prepared(&self, node: usize, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quiver"));
        command.arg("cluster").args(arguments.split(' ')).args(["--url", &self.servers[node].url("")]);
        command
    }

    fn command(&self, node: usize, arguments: &str) -> Output {
        self.prepared(node, arguments).output().unwrap()
    }

    /// The nodes with an active replica, by shard number.
    fn holders(&self, node: usize) -> Vec<Vec<u64>> {
        let cluster = self.get(node, "/collections/c/cluster");
        let own = cluster["peer_id"].as_u64().unwrap();
        let mut holders = vec![Vec::new(); cluster["shard_count"].as_u64().unwrap() as usize];
        let (local, remote) =
            (cluster["local_shards"].as_array().unwrap(), cluster["remote_shards"].as_array().unwrap());
        for shard in local.iter().chain(remote) {
            if shard["state"] == "Active" {
                holders[shard["shard_id"].as_u64().unwrap() as usize].push(shard["peer_id"].as_u64().unwrap_or(own));
            }
        }
        holders.iter_mut().for_each(|nodes| nodes.sort_unstable());
        holders
    }
}

pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within {} s", TIMEOUT.as_secs());
        std::thread::sleep(Duration::from_millis(50));
    }
}

pub(crate) fn points(ids: std::ops::Range<u64>) -> Value {
    let point = |id| json!({"id": id, "vector": [1.0, id as f64]});
    json!({"points": ids.map(point).collect::<Vec<Value>>()})
}

fn text(output: &[u8]) -> &str {
    std::str::from_utf8(output).unwrap()
}

pub(crate) const WRITE: &str = "/collections/c/points?wait=true";
const CLUSTER: &str = "/collections/c/cluster";

#[test]
fn replicas_are_shown_moved_added_and_dropped() {
    let nodes = Nodes::start(3);
    let ids: Vec<u64> = (0..3).map(|node| nodes.id(node)).collect();
    let cluster = nodes.get(1, "/cluster");
    assert_eq!(cluster["status"], "enabled");
    assert_eq!(cluster["peers"].as_object().unwrap().len(), 3, "{cluster}");
    assert_eq!(cluster["raft_info"]["leader"], ids[0]);
    wait_until("the others are voters", || {
        let raft = nodes.get(1, "/cluster")["raft_info"].take();
        raft["role"] == "Follower" && raft["is_voter"] == true
    });
    assert_eq!(cluster["consensus_thread_status"]["consensus_thread_status"], "working");

    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 2, "replication_factor": 2});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    for node in 0..3 {
        nodes.result(node, Method::PUT, WRITE, &points(node as u64 * 10..node as u64 * 10 + 10));
        assert_eq!(nodes.count((node + 1) % 3), (node + 1) * 10);
    }
    wait_until("two replicas of both shards", || nodes.holders(2).iter().all(|holders| holders.len() == 2));

    // A read returns the last applied log entry of each shard.
    let response = client().post(nodes.servers[2].url("/collections/c/points/count")).json(&json!({})).send().unwrap();
    let seen = response.headers()["quiver-applied-index"].to_str().unwrap().to_owned();
    let indexes: Vec<(&str, u64)> =
        seen.split(',').map(|part| part.split_once('=').unwrap()).map(|(n, i)| (n, i.parse().unwrap())).collect();
    assert_eq!(indexes.iter().map(|(number, _)| *number).collect::<Vec<_>>(), ["0", "1"]);
    assert!(indexes.iter().all(|(_, index)| *index >= 3), "{seen}");

    // Every node has the telemetry of all nodes.
    let telemetry = nodes.get(1, "/cluster/telemetry");
    assert_eq!((&telemetry["cluster"]["enabled"], &telemetry["cluster"]["number_of_peers"]), (&json!(true), &json!(3)));
    for id in &ids {
        let peer = &telemetry["cluster"]["peers"][id.to_string()];
        assert!(peer["responsive"] == true && peer["details"]["is_voter"] == true, "{peer}");
        assert_eq!(peer["details"]["role"], if *id == ids[0] { "Leader" } else { "Follower" });
    }
    wait_until("all replicas have all points", || {
        let shards = nodes.get(2, "/cluster/telemetry")["collections"]["c"]["shards"].take();
        let held = |shard: &Value| -> Vec<u64> {
            shard["replicas"].as_array().unwrap().iter().map(|one| one["num_points"].as_u64().unwrap()).collect()
        };
        let held: Vec<Vec<u64>> = shards.as_array().unwrap().iter().map(held).collect();
        held.iter().all(|of| of.len() == 2 && of[0] == of[1]) && held[0][0] + held[1][0] == 30
    });

    // A replica is moved to the node that has none of this shard.
    let holders = nodes.holders(0)[0].clone();
    let to = *ids.iter().find(|id| !holders.contains(id)).unwrap();
    let from = holders[0];
    let body = |op: &str, from, to| json!({op: {"shard_id": 0, "from_peer_id": from, "to_peer_id": to}});
    nodes.result(1, Method::POST, CLUSTER, &body("move_shard", from, to));
    let mut moved = vec![holders[1], to];
    moved.sort_unstable();
    wait_until("the replica has moved", || {
        nodes.holders(0)[0] == moved && nodes.get(0, CLUSTER)["shard_transfers"] == json!([])
    });
    // A replica is added and dropped again.
    nodes.result(2, Method::POST, CLUSTER, &body("replicate_shard", to, from));
    wait_until("three replicas", || nodes.holders(1)[0].len() == 3);
    nodes.result(0, Method::POST, CLUSTER, &json!({"drop_replica": {"shard_id": 0, "peer_id": to}}));
    wait_until("two replicas", || nodes.holders(1)[0] == holders);
    assert_eq!(nodes.count(0), 30);

    let refused = |op: &Value, status: u16, why: &str| {
        let (got, answer) = nodes.call(0, Method::POST, CLUSTER, op);
        let text = answer["status"]["error"].as_str().unwrap();
        assert!(got == status && text.contains(why), "{op}: {got} {text}");
    };
    refused(&body("move_shard", to, from), 400, &format!("Shard 0 has no replica on peer {to}"));
    refused(&body("move_shard", holders[0], holders[1]), 400, "has a replica on peer");
    refused(&body("move_shard", from, 5), 404, "Peer 5 not found");
    refused(&body("abort_transfer", from, to), 404, "is not being transferred");
    refused(&json!({"move_shard": {"shard_id": 7, "from_peer_id": from, "to_peer_id": to}}), 404, "Shard 7 not found");
    let (status, answer) = nodes.call(0, Method::DELETE, &format!("/cluster/peer/{from}"), &json!(null));
    assert!(status == 400 && answer["status"]["error"].as_str().unwrap().contains("peer"), "{answer}");
    nodes.result(1, Method::POST, &format!("/cluster/peer/{to}/drain"), &json!(null));
    refused(&body("move_shard", from, to), 400, &format!("Peer {to} is being drained and cannot accept replicas"));
}

#[test]
fn without_read_leases_every_read_needs_a_majority() {
    let nodes = Nodes::start_with(2, &[("CLUSTER__READ_LEASES", "false")]);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1, "replication_factor": 2});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    nodes.result(0, Method::PUT, WRITE, &points(0..10));
    wait_until("both replicas are active", || nodes.holders(1)[0].len() == 2);
    let (client, url) = (client(), nodes.servers[1].url("/collections/c/points/count?timeout=1"));
    let is_answered = || client.post(&url).json(&json!({})).send().unwrap().status() == 200;
    // This many reads would obtain a lease.
    wait_until("reads are answered", || (0..100).all(|_| is_answered()));
    nodes.servers[0].signal("STOP");
    // The threads of the other node do not all stop at the same moment.
    let answered = (0..5).take_while(|_| is_answered()).count();
    nodes.servers[0].signal("CONT");
    assert!(answered < 5);
}

#[test]
fn the_number_of_shards_is_increased_and_decreased() {
    let nodes = Nodes::start(2);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    nodes.result(0, Method::PUT, WRITE, &points(0..500));
    let shards = |node: usize| nodes.get(node, CLUSTER)["shard_count"].as_u64().unwrap();
    let split = nodes.command(1, "split c --shards 4");
    assert!(split.status.success() && text(&split.stdout).contains("c has 4 shards"), "{}", text(&split.stderr));
    assert_eq!((shards(1), nodes.count(1)), (4, json!(500)));
    wait_until("the other node has the new shards", || shards(0) == 4);
    assert_eq!(nodes.count(0), 500);
    // With the operations of Qdrant: one shard at a time.
    for (direction, want) in [("up", 5), ("down", 4), ("down", 3)] {
        nodes.result(0, Method::POST, CLUSTER, &json!({"start_resharding": {"direction": direction}}));
        wait_until("resharding is finished", || nodes.get(0, CLUSTER)["resharding_operations"] == json!([]));
        assert_eq!(shards(0), want);
    }
    nodes.result(1, Method::PUT, WRITE, &points(500..600));
    assert_eq!((nodes.count(0), nodes.count(1)), (json!(600), json!(600)));
    assert_eq!(nodes.get(0, "/collections/c")["config"]["params"]["shard_number"], 3);

    let refused = |op: Value, status: u16, why: &str| {
        let (got, answer) = nodes.call(0, Method::POST, CLUSTER, &op);
        let text = answer["status"]["error"].as_str().unwrap();
        assert!(got == status && text.contains(why), "{op}: {got} {text}");
    };
    refused(json!({"finish_resharding": {}}), 400, "No resharding is in progress");
    refused(json!({"abort_resharding": {}}), 400, "No resharding is in progress");
    refused(json!({"start_resharding": {"shard_number": 3}}), 400, "There are 3 shards already");
    refused(json!({"start_resharding": {"shard_number": 0}}), 400, "The last shard cannot be removed");
    refused(json!({"start_resharding": {}}), 400, "either direction or shard_number");
    refused(json!({"start_resharding": {"direction": "up", "peer_id": 1}}), 501, "peer_id");
    refused(json!({"start_resharding": {"direction": "up", "shard_key": "k"}}), 400, "Shard key must not");
    let failed = nodes.command(0, "split c --shards 3");
    assert_eq!(failed.status.code(), Some(2));
    assert!(text(&failed.stderr).contains("There are 3 shards already"), "{}", text(&failed.stderr));
    // Nothing in a name is taken for a part of an address.
    nodes.result(0, Method::PUT, "/collections/c%23%2541", &config);
    let split = nodes.command(0, "split c#%41 --shards 2");
    assert!(split.status.success() && text(&split.stdout).contains("c#%41 has 2 shards"), "{}", text(&split.stderr));
}

#[test]
fn a_snapshot_has_the_shards_of_all_nodes_and_is_recovered_by_any_node() {
    let nodes = Nodes::start(3);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 4, "replication_factor": 1});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    nodes.result(0, Method::PUT, WRITE, &points(0..200));
    for node in 0..3 {
        let made = nodes.result(node, Method::POST, "/collections/c/snapshots", &json!({}));
        assert_eq!(nodes.get(node, "/collections/c/snapshots"), json!([made]));
        let path = format!("/collections/c/snapshots/{}", made["name"].as_str().unwrap());
        let bytes = nodes.servers[node].get(&path).bytes().unwrap();
        assert_eq!(json!(bytes.len()), made["size"]);
        // Local snapshots are only on the node that created them.
        let other = (node + 1) % 3;
        assert_eq!(nodes.servers[other].get(&path).status(), 404);
        let checksum = made["checksum"].as_str().unwrap();
        let url = format!("/collections/copy{node}/snapshots/upload?priority=replica&checksum={checksum}");
        let head = "--edge\r\ncontent-disposition: form-data; name=\"snapshot\"; filename=\"s\"\r\n\r\n";
        let form = [head.as_bytes(), &bytes, b"\r\n--edge--\r\n"].concat();
        let upload = client().post(nodes.servers[other].url(&url)).body(form);
        let sent = upload.header("content-type", "multipart/form-data; boundary=edge").send().unwrap();
        assert_eq!(sent.status(), 200, "{}", sent.text().unwrap());
        let count = format!("/collections/copy{node}/points/count");
        assert_eq!(nodes.result(node, Method::POST, &count, &json!({"exact": true}))["count"], 200);
        nodes.result(node, Method::DELETE, &path, &json!(null));
    }
    for shard in 0..4 {
        let streamed = nodes.servers[0].get(&format!("/collections/c/shards/{shard}/snapshot"));
        assert!(streamed.status() == 200 && streamed.bytes().unwrap().starts_with(b"QVRSNAP"));
    }
    nodes.result(1, Method::POST, "/snapshots", &json!({}));
}

#[test]
fn points_are_replicated_from_one_shard_key_to_another() {
    let nodes = Nodes::start(2);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "sharding_method": "custom"});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    for key in ["shared", "tenant"] {
        nodes.result(0, Method::PUT, "/collections/c/shards", &json!({"shard_key": key}));
    }
    let mut write = points(0..30);
    write["shard_key"] = json!("shared");
    nodes.result(0, Method::PUT, WRITE, &write);
    let filter = json!({"must": [{"has_id": [1, 2, 3]}]});
    let op = json!({"replicate_points": {"from_shard_key": "shared", "to_shard_key": "tenant", "filter": filter}});
    nodes.result(1, Method::POST, CLUSTER, &op);
    let count = |key: &str| {
        let asked = json!({"exact": true, "shard_key": key});
        nodes.result(0, Method::POST, "/collections/c/points/count", &asked)["count"].take()
    };
    assert_eq!((count("shared"), count("tenant")), (json!(30), json!(3)));

    let refused = |op: Value, status: u16, why: &str| {
        let (got, answer) = nodes.call(1, Method::POST, CLUSTER, &json!({"replicate_points": op}));
        let text = answer["status"]["error"].as_str().unwrap();
        assert!(got == status && text.contains(why), "{op}: {got} {text}");
    };
    let keys = |from: &str, to: &str| json!({"from_shard_key": from, "to_shard_key": to});
    refused(keys("shared", "nobody"), 400, "Shard key \"nobody\" not found");
    refused(keys("tenant", "tenant"), 422, "replicate_points.to_shard_key: must be different from from_shard_key");
    refused(json!({"from_shard_key": "shared"}), 400, "to_shard_key");
    let mut bad = keys("shared", "tenant");
    bad["filter"] = json!({"mist": []});
    refused(bad, 400, "mist");
}

#[test]
fn a_node_joins_gets_replicas_is_drained_and_removed() {
    let mut nodes = Nodes::start(1);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 4});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    nodes.result(0, Method::PUT, WRITE, &points(0..100));
    for client_port in [nodes.servers[0].rest, nodes.servers[0].grpc] {
        let (folder, bootstrap) = (tempfile::tempdir().unwrap(), format!("http://{client_port}"));
        let settings =
            [("CLUSTER__ENABLED", "true"), ("CLUSTER__P2P__PORT", "0"), ("CLUSTER__BOOTSTRAP", bootstrap.as_str())];
        let refused =
            Server::launch(command(folder.path(), &settings)).wait_for_event("cannot join a cluster yet; retrying");
        assert!(refused["error"].as_str().unwrap().contains("`cluster.p2p.port`"), "{refused}");
    }
    nodes.add();
    let second = nodes.id(1);
    let held = |nodes: &Nodes| nodes.get(0, "/cluster")["peers"][second.to_string()]["replicas"].as_u64().unwrap();
    wait_until("the new node has half of the replicas", || held(&nodes) == 2);
    assert_eq!(nodes.count(1), 100);

    let status = nodes.command(1, "status");
    let table = text(&status.stdout);
    assert!(
        status.status.success() && table.contains(&second.to_string()) && table.contains("leads the cluster"),
        "{table}"
    );

    let refused = nodes.command(0, &format!("remove {second}"));
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("drain it first"), "{}", text(&refused.stderr));
    let address = nodes.servers[0].url("").trim_start_matches("http://").to_owned();
    let asked = Command::new(env!("CARGO_BIN_EXE_quiver")).args(["cluster", "status", "--url", &address]).output();
    assert!(asked.unwrap().status.success(), "an address without a scheme");
    let drained = nodes.command(0, &format!("drain {second}"));
    assert!(drained.status.success(), "{}", text(&drained.stderr));
    assert_eq!(held(&nodes), 0);
    assert_eq!((nodes.count(0), nodes.count(1)), (json!(100), json!(100)), "no point is lost");
    let removed = nodes.command(0, &format!("remove {second}"));
    assert!(removed.status.success(), "{}", text(&removed.stderr));
    assert_eq!(nodes.get(0, "/cluster")["peers"].as_object().unwrap().len(), 1);
    nodes.result(0, Method::PUT, WRITE, &points(100..120));
    assert_eq!(nodes.count(0), 120);

    let alone = tempfile::tempdir().unwrap();
    let alone = Server::start(alone.path(), &[]);
    let nodes = Nodes { servers: vec![alone], folders: Vec::new() };
    assert_eq!(nodes.get(0, "/cluster"), json!({"status": "disabled"}));
    assert_eq!(nodes.command(0, "status").status.code(), Some(2));
    let removed = nodes.command(0, "remove 1");
    assert!(text(&removed.stderr).contains("belongs to no cluster"), "{}", text(&removed.stderr));
}

#[test]
fn draining_says_what_it_waits_for() {
    let mut nodes = Nodes::start(2);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 1, "replication_factor": 2});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    let (second, said) = (nodes.id(1), tempfile::NamedTempFile::new().unwrap());
    let mut drain = nodes.prepared(0, &format!("drain {second}"));
    let mut drain = drain.stdout(said.reopen().unwrap()).spawn().unwrap();
    let said = || std::fs::read_to_string(said.path()).unwrap();
    let why = "too few other nodes are up to take 1 of its replicas: 1 of 2";
    wait_until("it says why it waits", || said().contains(&format!("node {second}: {why}")));
    let peer = nodes.get(0, "/cluster")["peers"][second.to_string()].take();
    assert!(peer["comment"].as_str().unwrap().contains(why), "{peer}");
    assert!(peer["comment"].as_str().unwrap().ends_with("`replication_factor` of c"), "{peer}");
    nodes.add();
    assert!(drain.wait().unwrap().success() && said().contains("holds no replicas"), "{}", said());
    assert_eq!(nodes.get(0, "/cluster")["peers"][second.to_string()]["comment"], json!(null));
}

#[test]
fn a_server_that_ran_alone_becomes_the_first_node_of_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let mut alone = Server::start(folder.path(), &[]);
    alone.put("/collections/c", &json!({"vectors": {"size": 2, "distance": "Dot"}}));
    alone.put(WRITE, &points(0..100));
    alone.signal("TERM");
    assert_eq!(alone.wait(), Some(0));

    let mut nodes = Nodes { servers: Vec::new(), folders: Vec::new() };
    let first = nodes.spawn(folder.path(), &[]);
    nodes.servers.push(first);
    nodes.folders.push(folder);
    nodes.add();
    nodes.result(0, Method::PATCH, "/collections/c", &json!({"params": {"replication_factor": 2}}));
    wait_until("each node has a replica", || nodes.holders(0).iter().all(|holders| holders.len() == 2));
    assert_eq!((nodes.count(0), nodes.count(1)), (json!(100), json!(100)));
}

#[test]
fn a_stopped_node_transfers_its_leadership() {
    let mut nodes = Nodes::start(3);
    let config = json!({"vectors": {"size": 2, "distance": "Dot"}, "shard_number": 3, "replication_factor": 3});
    nodes.result(0, Method::PUT, "/collections/c", &config);
    wait_until("three replicas of every shard", || nodes.holders(0).iter().all(|holders| holders.len() == 3));
    nodes.result(0, Method::PUT, WRITE, &points(0..10));
    let first = nodes.id(0);
    // The command of the Helm chart's `preStop` hook.
    let handed = nodes.command(0, "handover");
    assert!(
        handed.status.success() && text(&handed.stdout).contains("leads no Raft groups"),
        "{}",
        text(&handed.stdout)
    );
    let leads = |node: usize| {
        let local = nodes.get(node, CLUSTER)["local_shards"].take();
        local.as_array().unwrap().iter().filter(|shard| shard["leader"] == first).count()
    };
    wait_until("other nodes lead all groups", || {
        leads(1) == 0 && nodes.get(1, "/cluster")["raft_info"]["leader"] != first
    });
    let mut stopped = nodes.servers.remove(0);
    stopped.signal("TERM");
    assert_eq!(stopped.wait(), Some(0));
    nodes.result(0, Method::PUT, WRITE, &points(10..20));
    assert_eq!(nodes.count(1), 20);
    let status = nodes.command(1, "status");
    let line = text(&status.stdout).lines().find(|line| line.starts_with(&first.to_string())).unwrap();
    assert!(line.contains(" no answer "), "{line}");
    for server in &nodes.servers {
        let metrics = server.get("/metrics").text().unwrap();
        assert!(metrics.contains("\nquiver_shards_short_of_replicas 3\n"), "{metrics}");
    }
    let telemetry = nodes.get(0, "/cluster/telemetry?timeout=2");
    let peer = &telemetry["cluster"]["peers"][first.to_string()];
    assert!(peer["responsive"] == false && peer["details"].is_null(), "{telemetry}");
    let of_first =
        |shard: &Value| shard["replicas"].as_array().unwrap().iter().find(|one| one["peer_id"] == first).cloned();
    let shards = telemetry["collections"]["c"]["shards"].as_array().unwrap();
    assert!(shards.len() == 3 && shards.iter().all(|shard| of_first(shard).unwrap()["num_points"].is_null()));
    wait_until("the cluster has a leader", || nodes.get(1, "/cluster")["raft_info"]["leader"].is_u64());

    let said = tempfile::NamedTempFile::new().unwrap();
    let mut drain = nodes.prepared(0, &format!("drain {first}"));
    let output = said.reopen().unwrap();
    let mut drain = drain.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
    let says = |what: &str| std::fs::read_to_string(said.path()).unwrap().contains(what);
    wait_until("it says what it waits for", || says("replicas moved 0/3") && says("it does not respond: start it"));
    drain.kill().unwrap();
    drain.wait().unwrap();
}
