//! Quiver's own gRPC fields, and the metadata that stands for them (docs/protocol.md, "Fields and headers").

use prost_types::Timestamp;
use quiver_proto::qdrant as pb;
use quiver_proto::qdrant::collections_client::CollectionsClient;
use quiver_proto::qdrant::points_client::PointsClient;
use quiver_proto::qdrant::update_collection_cluster_setup_request::Operation;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::block_in_place;
use tonic::transport::Channel;
use tonic::{Code, Request};

use crate::process::Server;

/// The field of a switch, its header, and whether they turn it on.
const SWITCHES: [(Option<bool>, Option<&str>, bool); 4] =
    [(None, None, false), (Some(true), None, true), (None, Some("true"), true), (Some(false), Some("true"), false)];

struct Node {
    server: Server,
    collections: CollectionsClient<Channel>,
    points: PointsClient<Channel>,
}

impl Node {
    fn put(&self, path: &str, body: Value) {
        block_in_place(|| self.server.put(&format!("/collections/{path}?wait=true"), &body));
    }

    async fn info(&mut self, name: &str) -> pb::CollectionInfo {
        let wire = pb::GetCollectionInfoRequest { collection_name: name.into() };
        self.collections.get(wire).await.unwrap().into_inner().result.unwrap()
    }
}

fn with<T>(wire: T, header: &'static str, value: Option<&str>) -> Request<T> {
    let mut request = Request::new(wire);
    if let Some(value) = value {
        request.metadata_mut().insert(header, value.parse().unwrap());
    }
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_work_and_take_precedence_over_their_headers() {
    let (folder, archive) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let server = Server::start(folder.path(), &[("BACKUPS__PATH", archive.path().to_str().unwrap())]);
    let channel = Channel::from_shared(format!("http://{}", server.grpc)).unwrap().connect().await.unwrap();
    let mut node =
        Node { server, collections: CollectionsClient::new(channel.clone()), points: PointsClient::new(channel) };
    idle_time(&mut node).await;
    ttl_start(&mut node).await;
    cold_reports(&mut node).await;
    cold_keys(&mut node).await;
    all_tenants(&mut node).await;
    forks(&mut node).await;
}

async fn idle_time(node: &mut Node) {
    let wire =
        pb::CreateCollection { collection_name: "idle".into(), offload_after_s: Some(7000), ..Default::default() };
    node.collections.create(with(wire, "quiver-offload-after-s", Some("9000"))).await.unwrap();
    for (offload_after_s, header, want) in [(None, None, 7000), (None, Some("8000"), 8000), (Some(0), Some("9000"), 0)]
    {
        let wire = pb::UpdateCollection { collection_name: "idle".into(), offload_after_s, ..Default::default() };
        node.collections.update(with(wire, "quiver-offload-after-s", header)).await.unwrap();
        assert_eq!(node.info("idle").await.config.unwrap().offload_after_s, Some(want));
    }
}

async fn ttl_start(node: &mut Node) {
    node.put("ttl", json!({}));
    let at = |seconds, nanos| Some(Timestamp { seconds, nanos });
    let update = |ttl_seconds, ttl_since| {
        let expiry_config = Some(pb::ExpiryConfig { ttl_seconds, expires_at_key: Some("end".into()), ttl_key: None });
        let wire =
            pb::UpdateCollection { collection_name: "ttl".into(), expiry_config, ttl_since, ..Default::default() };
        with(wire, "quiver-ttl-since", Some("1970-01-01T00:01:00Z"))
    };
    for (ttl, since, want) in [(Some(9), None, at(60, 0)), (None, None, None), (Some(9), at(90, 5000), at(90, 5000))] {
        node.collections.update(update(ttl, since)).await.unwrap();
        assert_eq!(node.info("ttl").await.ttl_since, want);
    }
    for invalid in [at(0, -1), at(-1 << 40, 0)] {
        let status = node.collections.update(update(Some(9), invalid)).await.unwrap_err();
        assert!(status.code() == Code::InvalidArgument && status.message().contains("ttl_since."), "{status}");
    }
}

async fn cold_reports(node: &mut Node) {
    node.put("cold", json!({"sharding_method": "custom"}));
    node.put("cold/shards", json!({"shard_key": "a", "shards_number": 2, "replication_factor": 4}));
    let points = [1, 2, 3].map(|id| json!({"id": id, "vector": {}}));
    node.put("cold/points", json!({"shard_key": "a", "points": points}));
    assert_eq!(node.info("cold").await.cold, None);
    block_in_place(|| node.server.post("/collections/cold/offload", &json!({})));
    let rest: Value = block_in_place(|| node.server.get("/collections/cold").json().unwrap());
    let image_bytes = rest["result"]["cold"]["image_bytes"].as_u64().unwrap();
    assert_eq!(node.info("cold").await.cold, Some(pb::ColdShards { shards_count: 2, points_count: 3, image_bytes }));
    for (with_shards, header, is_on) in SWITCHES {
        let wire = pb::ListShardKeysRequest { collection_name: "cold".into(), with_shards };
        let listed = node.collections.list_shard_keys(with(wire, "quiver-with-shards", header)).await.unwrap();
        let key = &listed.get_ref().shard_keys[0];
        let want = if is_on { (Some(2), Some(4), Some(3)) } else { (None, None, None) };
        assert_eq!((key.shards_number, key.replication_factor, key.cold_points_count), want);
    }
}

async fn cold_keys(node: &mut Node) {
    node.put("keys", json!({"sharding_method": "custom", "shard_number": 1}));
    let mut want = 0;
    for (number, (cold, header, is_on)) in (0..).zip(SWITCHES) {
        let key = |number| {
            let shard_key = Some(pb::ShardKey { key: Some(pb::shard_key::Key::Number(number)) });
            Some(pb::CreateShardKey { shard_key, cold, ..Default::default() })
        };
        let wire = pb::CreateShardKeyRequest { collection_name: "keys".into(), request: key(number), timeout: None };
        node.collections.create_shard_key(with(wire, "quiver-cold", header)).await.unwrap();
        let operation = key(number + 100).map(Operation::CreateShardKey);
        let wire = pb::UpdateCollectionClusterSetupRequest { collection_name: "keys".into(), operation, timeout: None };
        node.collections.update_collection_cluster_setup(with(wire, "quiver-cold", header)).await.unwrap();
        want += 2 * u64::from(is_on);
        assert_eq!(node.info("keys").await.cold.unwrap_or_default().shards_count, want, "{cold:?} {header:?}");
    }
}

async fn all_tenants(node: &mut Node) {
    node.put("tenants", json!({"strict_mode_config": {"enabled": true, "require_tenant_filter": true}}));
    node.put("tenants/index", json!({"field_name": "t", "field_schema": {"type": "keyword", "is_tenant": true}}));
    let points = ["a", "b"].map(|name| json!({"id": name, "vector": {}, "payload": {"t": name}}));
    node.put("tenants/points", json!({"points": points}));
    for (all_tenants, header, is_on) in SWITCHES {
        let want = if is_on { Ok(2) } else { Err(Code::InvalidArgument) };
        let wire = pb::CountPoints { collection_name: "tenants".into(), all_tenants, ..Default::default() };
        let counted = node.points.count(with(wire, "quiver-all-tenants", header)).await.map_err(|status| status.code());
        assert_eq!(counted.map(|counted| counted.into_inner().result.unwrap().count), want);
        let wire = pb::ScrollPoints { collection_name: "tenants".into(), all_tenants, ..Default::default() };
        let page = node.points.scroll(with(wire, "quiver-all-tenants", header)).await.map_err(|status| status.code());
        assert_eq!(page.map(|page| page.get_ref().result.len() as u64), want);
    }
}

async fn forks(node: &mut Node) {
    node.put("source", json!({}));
    for (number, (fork, header, is_on)) in SWITCHES.into_iter().enumerate() {
        let name = format!("fork{number}");
        let init_from = Some(pb::InitFrom { collection: "source".into(), fork, ..Default::default() });
        let wire = pb::CreateCollection { collection_name: name.clone(), init_from, ..Default::default() };
        node.collections.create(with(wire, "quiver-fork", header)).await.unwrap();
        assert_eq!(node.info(&name).await.cold.is_some(), is_on, "only a fork begins cold: {fork:?} {header:?}");
    }
}
