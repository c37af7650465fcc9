//! Who may do what (docs/access.md): keys and tokens on every operation of both transports, tenants, and published
//! mistakes of other servers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::Body;
use axum::http::Request;
use axum::http::uri::PathAndQuery;
use axum::routing::get;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use prost::Message;
use prost_types::FileDescriptorSet;
use quiver_api::auth::Keys;
use quiver_api::responses::Responses;
use quiver_proto::qdrant as pb;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tonic::Code;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;
use tower::ServiceExt;

use self::Outcome::{Allowed, Broken, Forbidden, Unauthenticated};
use crate::cluster::wait_until;
use crate::operations::Node;
use crate::process::{Server, client};

/// Every operation by what it needs, over REST and, if it is there, over gRPC. `*` is any name. Written by hand: the
/// server's own table is what is tested.
const OPERATIONS: &str = "
nothing:
    GET    /                                            qdrant.Qdrant/HealthCheck
    GET    /healthz                                     grpc.health.v1.Health/Check
    GET    /livez                                       grpc.health.v1.Health/Watch
    GET    /readyz
    GET    /dashboard
    GET    /dashboard/*
any-right:
    GET    /access
    GET    /models
    POST   /models/tokens
    POST   /mcp
    GET    /openapi.json                                grpc.reflection.v1.ServerReflection/ServerReflectionInfo
    GET    /openapi.json                                grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo
    GET    /collections                                 qdrant.Collections/List
    GET    /aliases                                     qdrant.Collections/ListAliases
read-points:
    GET    /collections/*/exists                        qdrant.Collections/CollectionExists
    GET    /collections/*/aliases                       qdrant.Collections/ListCollectionAliases
    POST   /collections/*/points                        qdrant.Points/Get
    GET    /collections/*/points/*
    POST   /collections/*/points/scroll                 qdrant.Points/Scroll
    POST   /collections/*/points/count                  qdrant.Points/Count
    POST   /collections/*/facet                         qdrant.Points/Facet
    POST   /collections/*/points/query                  qdrant.Points/Query
    POST   /collections/*/points/query/batch            qdrant.Points/QueryBatch
    POST   /collections/*/points/query/groups           qdrant.Points/QueryGroups
    POST   /collections/*/points/search                 qdrant.Points/Search
    POST   /collections/*/points/search/batch           qdrant.Points/SearchBatch
    POST   /collections/*/points/search/groups          qdrant.Points/SearchGroups
    POST   /collections/*/points/search/matrix/pairs    qdrant.Points/SearchMatrixPairs
    POST   /collections/*/points/search/matrix/offsets  qdrant.Points/SearchMatrixOffsets
    POST   /collections/*/points/recommend              qdrant.Points/Recommend
    POST   /collections/*/points/recommend/batch        qdrant.Points/RecommendBatch
    POST   /collections/*/points/recommend/groups       qdrant.Points/RecommendGroups
    POST   /collections/*/points/discover               qdrant.Points/Discover
    POST   /collections/*/points/discover/batch         qdrant.Points/DiscoverBatch
write-points:
    PUT    /collections/*/points                        qdrant.Points/Upsert
    POST   /collections/*/points/delete                 qdrant.Points/Delete
    PUT    /collections/*/points/vectors                qdrant.Points/UpdateVectors
    POST   /collections/*/points/vectors/delete         qdrant.Points/DeleteVectors
    POST   /collections/*/points/payload                qdrant.Points/SetPayload
    PUT    /collections/*/points/payload                qdrant.Points/OverwritePayload
    POST   /collections/*/points/payload/delete         qdrant.Points/DeletePayload
    POST   /collections/*/points/payload/clear          qdrant.Points/ClearPayload
    POST   /collections/*/points/batch                  qdrant.Points/UpdateBatch
read-collection:
    GET    /collections/*                               qdrant.Collections/Get
    GET    /collections/*/cluster                       qdrant.Collections/CollectionClusterInfo
    GET    /collections/*/shards                        qdrant.Collections/ListShardKeys
    GET    /collections/*/optimizations
    GET    /collections/*/memory
    GET    /collections/*/recall
read-snapshots:
    GET    /collections/*/snapshots                     qdrant.Snapshots/List
    GET    /collections/*/snapshots/*
    GET    /collections/*/shards/*/snapshots
    GET    /collections/*/shards/*/snapshots/*
    GET    /collections/*/shards/*/snapshot
    GET    /collections/*/shards/*/snapshot/partial/manifest
write-collection:
    PUT    /collections/*/index                         qdrant.Points/CreateFieldIndex
    DELETE /collections/*/index/*                       qdrant.Points/DeleteFieldIndex
    PUT    /collections/*/vectors/*                     qdrant.Points/CreateVectorName
    DELETE /collections/*/vectors/*                     qdrant.Points/DeleteVectorName
    DELETE /collections/*/unnamed-vector
    POST   /collections/*/snapshots                     qdrant.Snapshots/Create
    DELETE /collections/*/snapshots/*                   qdrant.Snapshots/Delete
    POST   /collections/*/shards/*/snapshots
    DELETE /collections/*/shards/*/snapshots/*
    POST   /collections/*/shards/*/snapshot/partial/create
read-server:
    GET    /metrics
    GET    /telemetry
    GET    /issues
    GET    /cluster
    GET    /cluster/telemetry
    GET    /snapshots                                   qdrant.Snapshots/ListFull
    GET    /snapshots/*
    GET    /quotas
    GET    /cluster/settings/shared_indexing
    GET    /cluster/metadata/keys
    GET    /cluster/metadata/keys/*
    POST   /collections/*/shards/*/points
    POST   /collections/*/shards/*/points/scroll
    POST   /collections/*/shards/*/points/count
    GET    /backups
    GET    /backups/task
    GET    /backups/images
    GET    /logger
    GET    /stacktrace
    GET    /profiler/slow_requests
    POST   /audit/logs
    GET    /debugger
manage:
    PUT    /collections/*                               qdrant.Collections/Create
    PATCH  /collections/*                               qdrant.Collections/Update
    DELETE /collections/*                               qdrant.Collections/Delete
    POST   /collections/aliases                         qdrant.Collections/UpdateAliases
    POST   /collections/*/cluster                       qdrant.Collections/UpdateCollectionClusterSetup
    PUT    /collections/*/shards                        qdrant.Collections/CreateShardKey
    POST   /collections/*/shards/delete                 qdrant.Collections/DeleteShardKey
    POST   /collections/*/offload
    POST   /collections/*/wake
    PUT    /collections/*/snapshots/recover
    POST   /collections/*/snapshots/upload
    PUT    /collections/*/shards/*/snapshots/recover
    POST   /collections/*/shards/*/snapshots/upload
    POST   /collections/*/shards/*/snapshot/partial/recover
    POST   /collections/*/shards/*/snapshot/partial/recover_from
    POST   /snapshots                                   qdrant.Snapshots/CreateFull
    DELETE /snapshots/*                                 qdrant.Snapshots/DeleteFull
    DELETE /issues
    DELETE /cluster/peer/*
    POST   /cluster/peer/*/drain
    POST   /cluster/peer/*/resume
    POST   /cluster/rebalance
    POST   /cluster/recover
    POST   /cluster/handover
    PUT    /quotas
    PUT    /cluster/settings/shared_indexing
    PUT    /cluster/metadata/keys/*
    DELETE /cluster/metadata/keys/*
    POST   /collections/*/shards/*/cleanup
    POST   /backups
    POST   /backups/verify
    POST   /backups/restore
    PATCH  /backups/schedule
    POST   /logger
    PATCH  /debugger
";

/// What the key with full access suffices for.
const ALL: &str =
    "any-right read-points write-points read-collection read-snapshots write-collection read-server manage";
/// What a read-only key suffices for.
const READS: &str = "any-right read-points read-collection read-snapshots read-server";

/// The collection's name in all calls. None can be called so, and nothing runs.
const NOWHERE: &str = "no:name";

/// How a call ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The caller may do this.
    Allowed,
    Unauthenticated,
    Forbidden,
    /// An internal error.
    Broken,
}

struct Operation {
    need: &'static str,
    method: &'static str,
    path: &'static str,
    grpc: Option<&'static str>,
}

fn operations() -> Vec<Operation> {
    let (mut operations, mut need) = (Vec::new(), "");
    for line in OPERATIONS.lines().filter(|line| !line.is_empty()) {
        if let Some(heading) = line.strip_suffix(':') {
            need = heading;
            continue;
        }
        let mut words = line.split_whitespace();
        let (method, path) = (words.next().unwrap(), words.next().unwrap());
        operations.push(Operation { need, method, path, grpc: words.next() });
    }
    operations
}

/// The server's keys are `full`, `other` and `read`. Tokens are accepted, too.
fn keys() -> Keys {
    Keys::new(Some("full".into()), Some("other".into()), Some("read".into())).with_tokens(None)
}

fn encoded(part: &Value) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(part.to_string())
}

/// A token with the signature that `sign` makes.
fn signed<S: AsRef<[u8]>>(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> S) -> String {
    let text = format!("{}.{}", encoded(header), encoded(claims));
    let signature = sign(text.as_bytes());
    format!("{text}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// A token signed with a key of the server, as Qdrant's clients make them.
pub(crate) fn token(key: &[u8], claims: &Value) -> String {
    signed(&json!({"alg": "HS256", "typ": "JWT"}), claims, |text| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text)
    })
}

fn in_seconds(seconds: i64) -> i64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as i64 + seconds
}

/// Calls the operation without a body.
async fn over_rest(node: &Node, key: Option<&str>, method: &str, path: &str) -> Outcome {
    let path = path.replacen("/collections/*", &format!("/collections/{NOWHERE}"), 1).replace('*', "1");
    // The parameter is invalid, so that operations without a collection do not run either.
    let mut request = Request::builder().method(method).uri(format!("{path}?timeout=none"));
    if let Some(key) = key {
        request = request.header("authorization", format!("Bearer {key}"));
    }
    let answer = node.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    match answer.status().as_u16() {
        401 => Unauthenticated,
        403 => Forbidden,
        500 => Broken,
        _ => Allowed,
    }
}

/// Calls the method with nothing but the name of a collection.
async fn over_grpc(channel: &Channel, key: Option<&str>, method: &str) -> Outcome {
    // In all requests with the name of a collection, it has the same number.
    let mut request = tonic::Request::new(pb::CollectionExistsRequest { collection_name: NOWHERE.to_owned() });
    if let Some(key) = key {
        request.metadata_mut().insert("api-key", key.parse().unwrap());
    }
    let path: PathAndQuery = format!("/{method}").parse().unwrap();
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await.unwrap();
    let codec = ProstCodec::<_, pb::CollectionExistsRequest>::default();
    // Whether the method streams its answer or not, its status comes first if it fails.
    match grpc.server_streaming(request, path, codec).await.map_err(|status| status.code()) {
        Err(Code::Unauthenticated) => Unauthenticated,
        Err(Code::PermissionDenied) => Forbidden,
        Err(Code::Internal | Code::Unknown) => Broken,
        _ => Allowed,
    }
}

/// Keys and tokens with the needs that they suffice for, and how other calls end.
fn credentials() -> Vec<(&'static str, Option<String>, &'static str, Outcome)> {
    let by_full_key = |claims: Value| Some(token(b"full", &claims));
    let to = |collection: &str, mode: &str, payload: Value| {
        let mut one = json!({"collection": collection, "access": mode});
        if !payload.is_null() {
            one["payload"] = payload;
        }
        by_full_key(json!({"exp": in_seconds(3_600), "sub": "somebody", "access": [one]}))
    };
    let everything = json!({"access": "m"});
    let unsigned = format!("{}.{}.", encoded(&json!({"alg": "none"})), encoded(&everything));
    vec![
        ("no key", None, "", Unauthenticated),
        ("a wrong key", Some("wrong".to_owned()), "", Unauthenticated),
        ("the full key", Some("full".to_owned()), ALL, Forbidden),
        ("the alternative key", Some("other".to_owned()), ALL, Forbidden),
        ("the read-only key", Some("read".to_owned()), READS, Forbidden),
        ("a token to manage", by_full_key(everything.clone()), ALL, Forbidden),
        ("a token by the alternative key", Some(token(b"other", &everything)), ALL, Forbidden),
        ("a token to read", by_full_key(json!({"access": "r"})), READS, Forbidden),
        (
            "a token to write the collection",
            to(NOWHERE, "rw", json!(null)),
            "any-right read-points write-points read-collection read-snapshots write-collection",
            Forbidden,
        ),
        (
            "a token to write points of the collection",
            to(NOWHERE, "prw", json!(null)),
            "any-right read-points write-points read-collection",
            Forbidden,
        ),
        (
            "a token to read the collection",
            to(NOWHERE, "r", json!(null)),
            "any-right read-points read-collection read-snapshots",
            Forbidden,
        ),
        ("a tenant's token", to(NOWHERE, "rw", json!({"t": "a"})), "any-right read-points write-points", Forbidden),
        ("a tenant's token to read", to(NOWHERE, "r", json!({"t": "a"})), "any-right read-points", Forbidden),
        ("a token for another collection", to("another", "rw", json!(null)), "any-right", Forbidden),
        ("a token without access", by_full_key(json!({"sub": "somebody"})), "", Forbidden),
        ("an expired token", by_full_key(json!({"exp": in_seconds(-3_600), "access": "m"})), "", Unauthenticated),
        ("an unsigned token", Some(unsigned), "", Unauthenticated),
        ("a token by a wrong key", Some(token(b"wrong", &everything)), "", Unauthenticated),
        ("a token by the read-only key", Some(token(b"read", &everything)), "", Unauthenticated),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_open_to_those_whose_key_or_token_suffices() {
    let (node, operations) = (Node::with_keys(keys()).await, operations());
    let (mut checks, mut wrong) = (0, Vec::new());
    for (name, key, suffices_for, otherwise) in credentials() {
        for Operation { need, method, path, grpc } in &operations {
            let is_allowed = *need == "nothing" || suffices_for.split(' ').any(|known| known == *need);
            let want = if is_allowed { Allowed } else { otherwise };
            let mut found = vec![(format!("{method} {path}"), over_rest(&node, key.as_deref(), method, path).await)];
            if let Some(grpc) = grpc {
                found.push((grpc.to_string(), over_grpc(&node.channel, key.as_deref(), grpc).await));
            }
            checks += found.len();
            let differs = found.into_iter().filter(|(_, found)| *found != want);
            wrong.extend(differs.map(|(call, found)| format!("{call} with {name}: {found:?}, not {want:?}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(checks >= 1_300, "only {checks} checks");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operations_above_are_those_of_the_server() {
    let node = Node::start().await;
    let document = node.get("/openapi.json").await.body;
    let mut described = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let parts = path.split('/').map(|part| if part.starts_with('{') { "*" } else { part });
        let path = parts.collect::<Vec<_>>().join("/");
        described.extend(methods.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())));
    }
    let listed: BTreeSet<String> = operations().iter().map(|one| format!("{} {}", one.method, one.path)).collect();
    assert_eq!(described.difference(&listed).collect::<Vec<_>>(), Vec::<&String>::new());
    for other in listed.difference(&described) {
        let (method, path) = other.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path.replace('*', "1")).body(Body::empty()).unwrap();
        assert_eq!(node.router.clone().oneshot(request).await.unwrap().status(), 501, "{other}");
    }

    let files = FileDescriptorSet::decode(pb::FILE_DESCRIPTOR_SET).unwrap().file;
    let services = files.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    let described: BTreeSet<String> = services
        .flat_map(|(package, service)| {
            service.method.iter().map(move |method| format!("{package}.{}/{}", service.name(), method.name()))
        })
        .collect();
    let listed = operations().into_iter().filter_map(|one| one.grpc).filter(|method| method.starts_with("qdrant."));
    assert_eq!(listed.map(str::to_owned).collect::<BTreeSet<_>>(), described);
}

/// Sends a request, and returns the status and the answer without times and versions.
async fn ask(node: &Node, key: &str, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let request = Request::builder().method(method).uri(path).header("api-key", key);
    let answer = node.router.clone().oneshot(request.body(Body::from(text)).unwrap()).await.unwrap();
    let status = answer.status().as_u16();
    let bytes = axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap();
    let mut answer: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    forget(&mut answer);
    (status, answer)
}

fn forget(answer: &mut Value) {
    match answer {
        Value::Object(members) => {
            members.retain(|name, _| name != "time" && name != "version");
            members.values_mut().for_each(forget);
        }
        Value::Array(elements) => elements.iter_mut().for_each(forget),
        _ => {}
    }
}

/// Creates a collection with the points of these tenants: `a` has those with odd ids, `b` the others.
async fn fill(node: &Node, collection: &str, tenants: &[&str]) {
    let path = format!("/collections/{collection}");
    let config = json!({
        "vectors": {"size": 2, "distance": "Euclid"},
        "sparse_vectors": {"words": {"modifier": "idf"}},
    });
    let point = |id: u64| {
        let tenant = if id % 2 == 1 { "a" } else { "b" };
        let words = json!({"indices": [id % 3, 3 + id % 4], "values": [id, 1]});
        tenants.contains(&tenant).then(|| {
            json!({
                "id": id,
                "vector": {"": [id * 37 % 101, id * 53 % 97], "words": words},
                "payload": {"t": tenant, "n": id, "doc": id % 5 + 1, "body": "red fox"},
            })
        })
    };
    let points: Vec<Value> = (1..=40).filter_map(point).collect();
    let field = |name: &str, schema: Value| json!({"field_name": name, "field_schema": schema});
    for (method, path, body) in [
        ("PUT", path.clone(), config),
        ("PUT", format!("{path}/index?wait=true"), field("t", json!({"type": "keyword", "is_tenant": true}))),
        ("PUT", format!("{path}/index?wait=true"), field("n", json!("integer"))),
        ("PUT", format!("{path}/index?wait=true"), field("doc", json!("integer"))),
        ("PUT", format!("{path}/index?wait=true"), field("body", json!({"type": "text", "scoring": true}))),
        ("PUT", format!("{path}/points?wait=true"), json!({"points": points})),
    ] {
        let (status, answer) = ask(node, "full", method, &path, &body).await;
        assert_eq!(status, 200, "{method} {path}: {answer}");
    }
}

/// A token for the points of a tenant.
fn token_of(tenant: &str, collections: &[&str]) -> String {
    let to = |name: &&str| json!({"collection": name, "access": "rw", "payload": {"t": tenant}});
    token(b"full", &json!({"access": collections.iter().map(to).collect::<Vec<_>>()}))
}

/// A token for the points of tenant `a`.
fn tenant_a(collections: &[&str]) -> String {
    token_of("a", collections)
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_are_told_what_they_may_do() {
    let open = Node::start().await.get("/access").await.result();
    let want =
        json!({"access": "m", "needs_key": false, "takes_tokens": false, "has_audit_log": false, "has_backups": false});
    assert_eq!(open, want);

    let node = Node::with_keys(keys()).await;
    let shown = async |key: &str| ask(&node, key, "GET", "/access", &json!(null)).await.1["result"].take();
    let want =
        json!({"access": "m", "needs_key": true, "takes_tokens": true, "has_audit_log": false, "has_backups": false});
    assert_eq!(shown("full").await, want);
    assert_eq!(shown("read").await["access"], "r");
    assert_eq!(shown(&token(b"full", &json!({"access": "r"}))).await["access"], "r");

    for name in ["one", "two"] {
        assert_eq!(ask(&node, "full", "PUT", &format!("/collections/{name}"), &json!({})).await.0, 200);
    }
    let rights = json!([
        {"collection": "live", "access": "prw", "payload": {"t": "a"}},
        {"collection": "two", "access": "r"},
        {"collection": "later", "access": "rw"},
    ]);
    let key = token(b"full", &json!({"access": rights}));
    let to =
        |name: &str, mode: &str, is_tenant: bool| json!({"collection": name, "access": mode, "is_tenant": is_tenant});
    for (target, names) in [("one", &["one"][..]), ("one|two", &["one", "two"])] {
        let alias = json!({"actions": [{"create_alias": {"alias_name": "live", "collection_name": target}}]});
        assert_eq!(ask(&node, "full", "POST", "/collections/aliases", &alias).await.0, 200);
        let by_name = [to("two", "r", false), to("later", "rw", false)];
        let want: Value = by_name.into_iter().chain(names.iter().map(|name| to(name, "prw", true))).collect();
        assert_eq!(shown(&key).await["access"], want);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_of_several_collections_needs_the_same_right_to_each() {
    let node = Node::with_keys(keys()).await;
    fill(&node, "one", &["a", "b"]).await;
    fill(&node, "two", &["a", "b"]).await;
    let alias = json!({"actions": [{"create_alias": {"alias_name": "both", "collection_name": "one|two"}}]});
    assert_eq!(ask(&node, "full", "POST", "/collections/aliases", &alias).await.0, 200);
    let to = |name: &str, tenant: &str| json!({"collection": name, "access": "r", "payload": {"t": tenant}});
    let mixed = token(b"full", &json!({"access": [to("one", "a"), to("two", "b")]}));
    for name in ["both", "one%7Ctwo"] {
        let (node, path) = (&node, &format!("/collections/{name}/points/count"));
        let count = |key: String| async move { ask(node, &key, "POST", path, &json!({})).await };
        assert_eq!(count("full".to_owned()).await.1["result"]["count"], 80);
        for allowed in [tenant_a(&["one", "two"]), tenant_a(&["both"])] {
            assert_eq!(count(allowed).await.1["result"]["count"], 40);
        }
        assert_eq!(count(mixed.clone()).await.0, 403);
        let (status, answer) = count(tenant_a(&["one"])).await;
        assert!(status == 403 && answer.to_string().contains("two") == (name != "both"), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_precondition_tells_nothing_of_the_points_of_others() {
    let node = Node::with_keys(keys()).await;
    fill(&node, "c", &["a", "b"]).await;
    let (node, key) = (&node, &tenant_a(&["c"]));
    let set = |id: u64, only_if: Value| async move {
        let body = json!({"points": [id], "payload": {"seen": true}, "only_if": only_if});
        ask(node, key, "POST", "/collections/c/points/payload", &body).await.0
    };
    // Its own point, another's, and none.
    for (id, there, absent) in [(1, 200, 409), (2, 409, 200), (99, 409, 200)] {
        assert_eq!((set(id, json!({"exists": true})).await, set(id, json!({"exists": false})).await), (there, absent));
    }
}

/// Whatever a tenant reads is as if no other points existed.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_reads_as_in_a_collection_of_its_own() {
    let node = Node::with_keys(keys()).await;
    for (mixed, own) in [("all", "own"), ("all_docs", "own_docs")] {
        fill(&node, mixed, &["a", "b"]).await;
        fill(&node, own, &["a"]).await;
    }
    let tenant = tenant_a(&["all", "all_docs"]);
    let words = json!({"indices": [0, 1, 4], "values": [1, 2, 1]});
    let near = json!({"query": [50, 50], "limit": 9});
    let reads = [
        ("points/scroll", json!({"limit": 100, "with_vector": true})),
        ("points/scroll", json!({"limit": 5, "offset": 7, "filter": {"should": [{"key": "n", "range": {"lt": 30}}]}})),
        ("points/scroll", json!({"limit": 5, "order_by": "n"})),
        ("points/count", json!({"filter": {"must_not": [{"key": "n", "match": {"value": 1}}]}})),
        ("points", json!({"ids": [1, 2, 3, 4], "with_payload": ["n"], "with_vector": true})),
        ("points/count", json!({"distinct": "n", "stats": {"key": "n", "interval": 7}})),
        ("facet", json!({"key": "doc", "exact": true})),
        ("facet", json!({"key": "n", "limit": 2, "with_total": true})),
        ("points/query", json!({"query": [50, 50], "limit": 2, "with_total": true})),
        ("points/search/matrix/pairs", json!({"sample": 100, "limit": 3})),
        ("points/search/matrix/offsets", json!({"sample": 100, "limit": 3})),
        ("points/query", json!({"query": [50, 50], "limit": 100, "with_payload": true})),
        ("points/query", json!({"query": 3, "limit": 100})),
        ("points/query", json!({"query": words, "using": "words", "limit": 100})),
        ("points/query", json!({"query": {"order_by": "n"}, "limit": 100})),
        ("points/query", json!({"query": {"recommend": {"positive": [1, 3], "negative": [5]}}, "limit": 100})),
        ("points/query", json!({"query": {"context": [{"positive": 3, "negative": 5}]}, "limit": 100})),
        (
            "points/query",
            json!({"query": {"discover": {"target": 1, "context": [{"positive": 3, "negative": 5}]}}, "limit": 100}),
        ),
        (
            "points/query",
            json!({"query": {"nearest": [50, 50], "mmr": {"diversity": 0.5, "candidates_limit": 12}}, "limit": 9}),
        ),
        (
            "points/query",
            json!({
                "prefetch": [near, {"query": words, "using": "words", "limit": 9}],
                "query": {"fusion": "rrf"},
                "limit": 100,
            }),
        ),
        ("points/query", json!({"prefetch": near, "query": {"formula": {"sum": ["$score", "n"]}}, "limit": 100})),
        ("points/query", json!({"query": 3, "lookup_from": {"collection": "DOCS"}, "limit": 100})),
        ("points/query/batch", json!({"searches": [near, {"query": 5, "limit": 9}]})),
        (
            "points/query/groups",
            json!({"query": [50, 50], "group_by": "doc", "group_size": 3, "limit": 10, "with_lookup": "DOCS"}),
        ),
        ("points/search", json!({"vector": [50, 50], "limit": 100})),
        ("points/recommend", json!({"positive": [1], "limit": 100})),
        ("points/recommend/groups", json!({"positive": [1], "group_by": "doc", "group_size": 3, "limit": 10})),
        ("points/discover", json!({"target": 1, "limit": 100})),
    ];
    let read = async |key: &str, collection: &str, path: &str, body: &Value| {
        let body = serde_json::from_str(&body.to_string().replace("DOCS", &format!("{collection}_docs"))).unwrap();
        ask(&node, key, "POST", &format!("/collections/{collection}/{path}"), &body).await
    };
    for (path, body) in &reads {
        let found = read(&tenant, "all", path, body).await;
        assert_eq!(found.0, 200, "{path} {body}: {}", found.1);
        assert_eq!(found, read("full", "own", path, body).await, "{path} {body}");
        assert_ne!(found, read("full", "all", path, body).await, "{path} {body} does not depend on other points");
    }
    // Points of others, which the tenant is not to know of.
    for (path, body) in [
        ("points", json!({"ids": [2]})),
        ("points/query", json!({"query": 2})),
        ("points/query", json!({"query": {"recommend": {"positive": [1, 2]}}})),
        ("points/query", json!({"query": 2, "lookup_from": {"collection": "DOCS"}})),
        ("points/recommend", json!({"positive": [1], "negative": [2], "limit": 3})),
    ] {
        assert_eq!(read(&tenant, "all", path, &body).await, read("full", "own", path, &body).await, "{path} {body}");
    }
    let one = async |key: &str, collection: &str| {
        ask(&node, key, "GET", &format!("/collections/{collection}/points/2"), &json!(null)).await
    };
    assert_eq!(one(&tenant, "all").await, one("full", "own").await);

    let (status, answer) = ask(&node, &tenant, "GET", "/collections", &json!(null)).await;
    assert_eq!((status, &answer["result"]["collections"]), (200, &json!([{"name": "all"}, {"name": "all_docs"}])));
    for (path, body) in [
        ("points/query", json!({"query": {"text": {"query": "red"}}, "using": "body"})),
        ("points/query", json!({"query": 3, "lookup_from": {"collection": "own"}})),
        ("points/query/groups", json!({"query": [50, 50], "group_by": "doc", "with_lookup": "own"})),
    ] {
        assert_eq!(read("full", "all", path, &body).await.0, 200, "{path} {body}");
        assert_eq!(read(&tenant, "all", path, &body).await.0, 403, "{path} {body}");
    }
}

/// Creates a collection with the shard keys `a` and `b`, and under each of `tenants` that one's points. All have the same ids.
async fn fill_by_key(node: &Node, collection: &str, tenants: &[&str]) {
    let path = format!("/collections/{collection}");
    let config = json!({"vectors": {"size": 2, "distance": "Euclid"}, "sharding_method": "custom"});
    let mut calls = vec![
        ("PUT", path.clone(), config),
        ("PUT", format!("{path}/shards"), json!({"shard_key": "a"})),
        ("PUT", format!("{path}/shards"), json!({"shard_key": "b"})),
        ("PUT", format!("{path}/index?wait=true"), json!({"field_name": "n", "field_schema": "integer"})),
    ];
    for tenant in tenants {
        let step = if *tenant == "a" { 3 } else { 7 };
        let point = |id: u64| {
            let payload = json!({"t": tenant, "n": id * step % 10});
            json!({"id": id, "vector": [id * step % 11, id * step % 13], "payload": payload})
        };
        let points: Vec<Value> = (1..=9).map(point).collect();
        calls.push(("PUT", format!("{path}/points?wait=true"), json!({"shard_key": tenant, "points": points})));
    }
    for (method, path, body) in calls {
        let (status, answer) = ask(node, "full", method, &path, &body).await;
        assert_eq!(status, 200, "{method} {path}: {answer}");
    }
}

/// An id may be under several shard keys. What a prefetch, or a page, has found by a filter is one of these points.
#[tokio::test(flavor = "multi_thread")]
async fn points_of_others_with_the_same_ids_are_not_read() {
    let node = Node::with_keys(keys()).await;
    fill_by_key(&node, "all", &["a", "b"]).await;
    let near = json!({"query": [3, 4], "limit": 6});
    let reads = [
        ("points/query", json!({"prefetch": near, "query": [9, 1], "limit": 9})),
        ("points/query", json!({"prefetch": {"prefetch": near, "query": [9, 1], "limit": 5}, "query": [1, 9]})),
        ("points/query", json!({"prefetch": near, "query": {"order_by": "n"}, "with_payload": true})),
        ("points/query", json!({"prefetch": near, "query": {"formula": {"sum": ["$score", "n"]}}})),
        ("points/query", json!({"prefetch": near, "query": {"context": [{"positive": [1, 9], "negative": [9, 1]}]}})),
        ("points/query", json!({"prefetch": near, "query": {"nearest": [9, 1], "mmr": {"diversity": 0.5}}})),
        ("points/query/groups", json!({"prefetch": near, "query": [9, 1], "group_by": "n"})),
        ("points/search/matrix/offsets", json!({"sample": 100, "limit": 3})),
        ("points/scroll", json!({"order_by": "n", "with_vector": true})),
    ];
    for tenant in ["a", "b"] {
        let own = format!("own_{tenant}");
        fill_by_key(&node, &own, &[tenant]).await;
        let token = token_of(tenant, &["all"]);
        for (path, body) in &reads {
            let (status, want) = ask(&node, "full", "POST", &format!("/collections/{own}/{path}"), body).await;
            assert_eq!(status, 200, "{path} {body}: {want}");
            let mut filtered = body.clone();
            filtered["filter"] = json!({"must": [{"key": "t", "match": {"value": tenant}}]});
            for (key, body) in [(token.as_str(), body), ("full", &filtered)] {
                let (_, found) = ask(&node, key, "POST", &format!("/collections/all/{path}"), body).await;
                assert_eq!(found, want, "{tenant} {path} {body}");
            }
        }
    }
}

/// What shards did depends on points of others, too. Operators see it.
#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_plan_tells_nothing_of_the_shards() {
    let mut node = Node::with(keys(), Responses::new(Duration::ZERO)).await;
    fill(&node, "all", &["a", "b"]).await;
    let tenant = tenant_a(&["all"]);
    let shard_counts = |plan: &Value| -> Vec<usize> {
        let stages = plan["stages"].as_array().unwrap_or_else(|| panic!("no plan: {plan}"));
        stages.iter().map(|stage| stage["shards"].as_array().unwrap().len()).collect()
    };
    let filter = json!({"must": [{"key": "n", "range": {"lt": 30}}]});
    for (path, body) in [
        ("points/scroll", json!({"filter": filter})),
        ("points/count", json!({"filter": filter})),
        ("points/query", json!({"query": [50, 50], "filter": filter})),
        ("facet", json!({"key": "doc", "filter": filter})),
    ] {
        let path = format!("/collections/all/{path}?explain=true");
        for (key, want) in [("full", 1), (tenant.as_str(), 0)] {
            let (_, answer) = ask(&node, key, "POST", &path, &body).await;
            assert_eq!(shard_counts(&answer["plan"]), [want], "{path}: {answer}");
        }
    }
    let mut asked = tonic::Request::new(pb::CountPoints { collection_name: "all".to_owned(), ..Default::default() });
    asked.metadata_mut().insert("api-key", tenant.parse().unwrap());
    asked.metadata_mut().insert("quiver-explain", "true".parse().unwrap());
    let answer = node.points.count(asked).await.unwrap();
    let plan = answer.metadata().get("quiver-plan").unwrap().to_str().unwrap();
    assert_eq!(shard_counts(&serde_json::from_str(plan).unwrap()), [0]);

    let (status, slow) = ask(&node, "read", "GET", "/profiler/slow_requests?request=count", &json!(null)).await;
    let slow = slow["result"]["requests"].as_array().unwrap_or_else(|| panic!("{status}: {slow}"));
    assert_eq!(slow.iter().map(|request| shard_counts(&request["plan"])).collect::<Vec<_>>(), [[1], [1], [1]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_changes_only_its_points() {
    let node = Node::with_keys(keys()).await;
    fill(&node, "all", &["a", "b"]).await;
    let tenant = tenant_a(&["all"]);
    let points_of = async |name: &str| {
        let filter = json!({"must": [{"key": "t", "match": {"value": name}}]});
        let body = json!({"filter": filter, "limit": 100, "with_vector": true});
        let (_, mut answer) = ask(&node, "full", "POST", "/collections/all/points/scroll", &body).await;
        answer["result"]["points"].take()
    };
    let (others, mut own) = (points_of("b").await, points_of("a").await);
    assert_eq!(others.as_array().unwrap().len(), 20);
    let upsert = |id: u64, payload: Value| json!({"points": [{"id": id, "vector": [1, 2], "payload": payload}]});
    for (method, path, body, status) in [
        ("PUT", "", upsert(41, json!({"t": "a"})), 200),
        ("PUT", "", upsert(41, json!({})), 403),
        ("PUT", "", upsert(41, json!({"t": "b"})), 403),
        ("PUT", "", upsert(1, json!({"t": ["a", "b"]})), 403),
        ("PUT", "/vectors", json!({"points": [{"id": 1, "vector": [3, 4]}, {"id": 2, "vector": [3, 4]}]}), 200),
        ("POST", "/vectors/delete", json!({"points": [1, 2], "vector": ["words"]}), 200),
        ("POST", "/payload", json!({"payload": {"x": 1}, "points": [1, 2]}), 200),
        ("POST", "/payload", json!({"payload": {"x": 2}, "filter": {}}), 200),
        ("POST", "/payload", json!({"payload": {"t": "b"}, "points": [1]}), 403),
        ("PUT", "/payload", json!({"payload": {"t": "a"}, "points": [1, 2]}), 200),
        ("PUT", "/payload", json!({"payload": {"n": 1}, "points": [1]}), 403),
        ("POST", "/payload/delete", json!({"keys": ["n"], "filter": {"must_not": [{"has_id": [1]}]}}), 200),
        ("POST", "/payload/delete", json!({"keys": ["t"], "points": [1]}), 403),
        ("POST", "/payload/clear", json!({"points": [1]}), 403),
        ("POST", "/delete", json!({"points": [2, 3]}), 200),
        ("POST", "/batch", json!({"operations": [{"delete": {"points": [4, 5]}}]}), 200),
        ("POST", "/batch", json!({"operations": [{"clear_payload": {"points": [1]}}]}), 403),
        ("POST", "/delete", json!({"filter": {"should": [{"key": "n", "range": {"gt": 0}}, {"has_id": [1]}]}}), 200),
        ("POST", "/delete", json!({"filter": {}}), 200),
    ] {
        let path = format!("/collections/all/points{path}?wait=true");
        let (found, answer) = ask(&node, &tenant, method, &path, &body).await;
        assert_eq!(found, status, "{method} {path} {body}: {answer}");
        assert_eq!(points_of("b").await, others, "{method} {path} {body}");
        let now = points_of("a").await;
        assert!(now == own || status == 200, "{method} {path} {body} was refused");
        own = now;
    }
    assert_eq!(own, json!([]));
    // The id of another tenant's point: that point stays, and no second one is made.
    let path = "/collections/all/points?wait=true";
    assert_eq!(ask(&node, &tenant, "PUT", path, &upsert(2, json!({"t": "a"}))).await.0, 200);
    assert_eq!((points_of("a").await, points_of("b").await), (own, others));
}

/// A token for the points of a tenant of the collection `all`, with these limits.
fn limited(tenant: &Value, limits: &Value) -> String {
    let access = json!({"collection": "all", "access": "rw", "payload": tenant, "limits": limits});
    token(b"full", &json!({ "access": [access] }))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_refused_what_goes_beyond_its_limits() {
    let node = Node::with_keys(keys()).await;
    fill(&node, "all", &["a", "b"]).await;
    let tenant = json!({"t": "a"});
    let change = async |tenant: &Value, limits: &Value, method: &str, path: &str, body: Value| {
        let path = format!("/collections/all/points{path}?wait=true");
        let (status, answer) = ask(&node, &limited(tenant, limits), method, &path, &body).await;
        (status, answer["status"]["error"].as_str().unwrap_or_default().to_owned())
    };
    let upsert = async |limits: Value, ids: &[u64]| {
        let point = |id: &u64| json!({"id": id, "vector": [1, 2], "payload": {"t": "a"}});
        let points: Vec<Value> = ids.iter().map(point).collect();
        change(&tenant, &limits, "PUT", "", json!({ "points": points })).await
    };
    let bad_request = |what: &str| (400, format!("Bad request: {what}"));
    let (done, full) = ((200, String::new()), bad_request("Max points count limit of 21 reached!"));

    // It has 20 points of two numbers and two entries, 24 bytes each. Those of others do not count.
    let bytes = |limit: u64| json!({"max_collection_vector_size_bytes": limit});
    let refused = upsert(bytes(480), &[1]).await;
    assert!(refused.0 == 400 && refused.1.contains("Max vector storage size limit of "), "{refused:?}");
    assert_eq!(upsert(bytes(481), &[1]).await, done);

    let points = |limit: u64| json!({"max_points_count": limit});
    assert_eq!(upsert(points(21), &[101, 103]).await, full, "a batch would be too many");
    assert_eq!(upsert(points(21), &[101]).await, done);
    assert_eq!(upsert(points(21), &[1, 103]).await, full);
    assert_eq!(upsert(points(21), &[1, 101]).await, done, "it has these already");
    assert_eq!(upsert(points(5), &[1]).await, done, "also if it has more than allowed");
    let vectors = json!({"points": [{"id": 1, "vector": [3, 4]}]});
    assert_eq!(change(&tenant, &points(5), "PUT", "/vectors", vectors).await, done);
    assert_eq!(change(&tenant, &points(5), "POST", "/delete", json!({"points": [101]})).await, done);
    let one = json!({"upsert": {"points": [{"id": 103, "vector": [1, 2], "payload": {"t": "a"}}]}});
    let twice = json!({"operations": [one, one]});
    assert_eq!(change(&tenant, &points(21), "POST", "/batch", twice).await, done, "there is room again, for one");

    let elsewhere = json!({"x": "a"});
    let point = json!({"points": [{"id": 201, "vector": [1, 2], "payload": elsewhere}]});
    let refused = change(&elsewhere, &points(5), "PUT", "", point).await;
    assert!(refused.0 == 400 && refused.1.contains("Index required but not found for \"x\""), "{refused:?}");
    assert_eq!(change(&elsewhere, &points(5), "POST", "/delete", json!({"points": [201]})).await, done);

    let both = json!({"max_points_count": 5, "write_rate_limit": 1});
    assert_eq!(change(&tenant, &both, "POST", "/delete", json!({"points": [103]})).await, done);
    assert_eq!(upsert(both, &[103]).await.0, 429, "its points are not counted for that");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_told_when_to_come_back_over_both_transports() {
    let mut node = Node::with_keys(keys()).await;
    fill(&node, "all", &["a", "b"]).await;
    let key = |tenant: &str| limited(&json!({"t": tenant}), &json!({"read_rate_limit": 1, "write_rate_limit": 2}));
    let ask = async |key: &str, path: &str, body: Value| {
        let request = Request::builder().method("POST").uri(format!("/collections/all/points/{path}"));
        let request = request.header("api-key", key).body(Body::from(body.to_string())).unwrap();
        let answer = node.router.clone().oneshot(request).await.unwrap();
        (answer.status().as_u16(), answer.headers().contains_key("retry-after"))
    };
    let delete = json!({"points": [1, 3]});
    for (path, body) in [("count", json!({})), ("delete", delete)] {
        assert_eq!(ask(&key("a"), path, body.clone()).await, (200, false), "{path}");
        assert_eq!(ask(&key("a"), path, body.clone()).await, (429, true), "{path}");
        assert_eq!(ask(&key("b"), path, body.clone()).await, (200, false), "{path}: another tenant");
        assert_eq!(ask("full", path, body).await, (200, false), "{path}");
    }
    let mut asked = tonic::Request::new(pb::CountPoints { collection_name: "all".to_owned(), ..Default::default() });
    asked.metadata_mut().insert("api-key", key("a").parse().unwrap());
    let refused = node.points.count(asked).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(refused.metadata().contains_key("retry-after"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_valid_while_the_point_exists_that_it_names() {
    let node = Node::with_keys(keys()).await;
    fill(&node, "users", &["a"]).await;
    // Its limits are for those who read it.
    let limits = json!({"strict_mode_config": {"enabled": true, "read_rate_limit": 1}});
    assert_eq!(ask(&node, "full", "PATCH", "/collections/users", &limits).await.0, 200);
    let exists =
        |n: u64| json!({"collection": "users", "matches": [{"key": "t", "value": "a"}, {"key": "n", "value": n}]});
    let list = async |n: u64| {
        let token = token(b"full", &json!({"access": "r", "value_exists": exists(n)}));
        ask(&node, &token, "GET", "/collections", &json!(null)).await.0
    };
    assert_eq!((list(1).await, list(3).await, list(2).await), (200, 200, 401));
    let delete = json!({"points": [1]});
    assert_eq!(ask(&node, "full", "POST", "/collections/users/points/delete?wait=true", &delete).await.0, 200);
    assert_eq!((list(1).await, list(3).await), (401, 200));
}

/// What is open to everyone is decided by the matched route, and no header makes a caller trusted.
#[tokio::test(flavor = "multi_thread")]
async fn neither_the_look_of_a_path_nor_a_header_replaces_a_key() {
    let node = Node::with_keys(keys()).await;
    for (method, path, header) in [
        ("GET", "/dashboard%2f..%2fcollections", "accept"),
        ("GET", "/healthz%2F..%2Fcollections", "accept"),
        ("GET", "/healthz/../collections", "accept"),
        ("GET", "//collections/", "accept"),
        ("HEAD", "/collections", "accept"),
        ("GET", "/collections", "quiver-cluster"),
        ("GET", "/collections", "sourceid"),
        ("GET", "/collections", "x-forwarded-for"),
        ("GET", "/collections", "x-http-method-override"),
    ] {
        let request = Request::builder().method(method).uri(path).header(header, "127.0.0.1");
        let answer = node.router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
        assert_eq!(answer.status(), 401, "{method} {path} {header}");
    }
    // This matches a route that is open, and shows nothing.
    assert_eq!(ask(&node, "", "GET", "/dashboard/../collections", &json!(null)).await.0, 501);
}

#[test]
fn other_nodes_are_let_in_by_the_full_key_only() {
    let folder = tempfile::tempdir().unwrap();
    let snapshots = folder.path().join("snapshots");
    let server = Server::start(
        folder.path(),
        &[
            ("CLUSTER__ENABLED", "true"),
            ("CLUSTER__P2P__PORT", "0"),
            ("STORAGE__SNAPSHOTS_PATH", snapshots.to_str().unwrap()),
            ("SERVICE__API_KEY", "full"),
            ("SERVICE__READ_ONLY_API_KEY", "read"),
            ("SERVICE__JWT_RBAC", "true"),
        ],
    );
    let address = server.event("listening for other nodes").unwrap()["address"].as_str().unwrap().to_owned();
    let manager = token(b"full", &json!({"access": "m"}));
    assert_eq!(client().get(server.url("/cluster")).bearer_auth(&manager).send().unwrap().status(), 200);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        for key in [None, Some("wrong"), Some("read"), Some(manager.as_str())] {
            for method in ["Gate/Who", "Gate/Join", "Gate/Spare", "Peer/Ask", "Peer/Put"] {
                let found = over_grpc(&channel, key, &format!("quiver.peer.{method}")).await;
                assert_eq!(found, Unauthenticated, "{method} {key:?}");
            }
        }
        assert_eq!(over_grpc(&channel, Some("full"), "quiver.peer.Gate/Who").await, Allowed);
    });
}

/// A key of an issuer of tokens.
struct IssuerKey {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl IssuerKey {
    fn new(id: &'static str) -> IssuerKey {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        IssuerKey { id, pair: EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random).unwrap() }
    }

    /// The public key, as a set.
    fn set(&self) -> String {
        let point: &[u8] = self.pair.public_key().as_ref();
        // After one byte for the format, both coordinates.
        let (x, y) = point[1..].split_at(32);
        let [x, y] = [x, y].map(|coordinate| BASE64_URL_SAFE_NO_PAD.encode(coordinate));
        json!({"keys": [{"kty": "EC", "crv": "P-256", "x": x, "y": y, "use": "sig", "kid": self.id}]}).to_string()
    }

    fn token(&self, claims: &Value) -> String {
        let header = json!({"alg": "ES256", "kid": self.id});
        signed(&header, claims, |text| self.pair.sign(&SystemRandom::new(), text).unwrap())
    }
}

#[test]
fn tokens_of_an_issuer_are_verified_by_the_keys_in_its_file() {
    let (folder, issuer) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (file, old, new) = (issuer.path().join("jwks.json"), IssuerKey::new("old"), IssuerKey::new("new"));
    std::fs::write(&file, old.set()).unwrap();
    let settings = [
        ("SERVICE__JWT_RBAC", "true"),
        ("SERVICE__JWT_JWKS_FILE", file.to_str().unwrap()),
        ("SERVICE__JWT_ISSUER", "login"),
        ("SERVICE__JWT_AUDIENCE", "quiver"),
        ("SERVICE__JWT_ACCESS", r#"[{"value": "ann", "access": "r"}]"#),
    ];
    let server = Server::start(folder.path(), &settings);
    let http = client();
    let status = |token: &str| http.get(server.url("/metrics")).bearer_auth(token).send().unwrap().status().as_u16();
    let claims = json!({"iss": "login", "aud": ["quiver"], "access": "r"});
    assert_eq!(server.get("/metrics").status(), 401);
    assert_eq!(status(&old.token(&claims)), 200);
    assert_eq!(status(&old.token(&json!({"iss": "login", "aud": "quiver"}))), 403);
    assert_eq!(status(&old.token(&json!({"iss": "login", "aud": "quiver", "sub": "ann"}))), 200);
    assert_eq!(status(&old.token(&json!({"iss": "login", "aud": "quiver", "sub": "bob"}))), 403);
    assert_eq!(status(&old.token(&json!({"iss": "login", "access": "r"}))), 401);
    assert_eq!(status(&old.token(&json!({"aud": "quiver", "access": "r"}))), 401);
    assert_eq!(status(&new.token(&claims)), 401);
    // The public key is known to everyone, and must not count as a secret.
    assert_eq!(status(&token(old.pair.public_key().as_ref(), &claims)), 401);
    assert_eq!(status(&token(b"", &claims)), 401);

    std::fs::write(&file, new.set()).unwrap();
    wait_until("the new key is accepted", || status(&new.token(&claims)) == 200);
    wait_until("the old key is refused", || status(&old.token(&claims)) == 401);
}

#[test]
fn keys_of_an_issuer_are_found_by_discovery_and_followed() {
    // Nobody listens there yet.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let issuer = format!("http://{}", socket.local_addr().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let server =
        Server::start(folder.path(), &[("SERVICE__JWT_RBAC", "true"), ("SERVICE__JWT_ISSUER", issuer.as_str())]);
    let http = client();
    let status = |token: &str| http.get(server.url("/metrics")).bearer_auth(token).send().unwrap().status().as_u16();
    let (old, new, claims) = (IssuerKey::new("old"), IssuerKey::new("new"), json!({"iss": issuer, "access": "r"}));
    assert_eq!((server.get("/metrics").status().as_u16(), status(&old.token(&claims))), (401, 401));

    let keys = Arc::new(ArcSwap::from_pointee(old.set()));
    let published = Arc::clone(&keys);
    let document = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}).to_string();
    let router = Router::new()
        .route("/.well-known/openid-configuration", get(document))
        .route("/keys", get(async move || published.load().to_string()));
    let running = tokio::runtime::Runtime::new().unwrap();
    running.spawn(async move { axum::serve(socket.listen(16).unwrap(), router).await });
    wait_until("the keys are read once the issuer is there", || status(&old.token(&claims)) == 200);
    assert_eq!(status(&old.token(&json!({"iss": "another", "access": "r"}))), 401);
    assert_eq!(status(&old.token(&json!({"access": "r"}))), 401);

    keys.store(Arc::new(new.set()));
    wait_until("a token by a new key is accepted soon", || status(&new.token(&claims)) == 200);
}
