//! Health checks and other calls while clients keep all connections that a listener serves (docs/operate.md, "Limits").

use std::io::{self, Read};
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures::future::join_all;
use futures::stream;
use quiver_proto::qdrant as pb;
use quiver_proto::qdrant::collections_client::CollectionsClient;
use reqwest::blocking::{Body, Client};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_prost::ProstCodec;

use crate::cluster::wait_until;
use crate::process::{Server, TIMEOUT, client, start_limited};

/// The setting for listeners that serve two connections.
pub(crate) const TWO_SERVED: (&str, &str) = ("SERVICE__MAX_CONNECTIONS", "2");

/// Far below the 30 s for which an idle connection keeps its place.
const PROMPT: Duration = Duration::from_secs(10);
/// What waits longer waits for a place.
const SOON: Duration = Duration::from_millis(500);

/// A request's body that ends when its sender is dropped.
struct Endless(mpsc::Receiver<()>);

impl Read for Endless {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        let _ = self.0.recv();
        Ok(0)
    }
}

/// Checks the REST listener at `url`, which serves two connections. Each new client has a connection of its own.
pub(crate) fn check_rest(url: &str, new_client: impl Fn() -> Client) {
    let is_served = |path: &str, within: Duration| {
        new_client().get(format!("{url}{path}")).timeout(within).send().is_ok_and(|answer| answer.status() == 200)
    };
    let dense = json!({"vectors": {"size": 2, "distance": "Dot"}});
    assert_eq!(new_client().put(format!("{url}/collections/c")).json(&dense).send().unwrap().status(), 200);

    let (ends, busy): (Vec<_>, Vec<_>) = (0..2)
        .map(|_| {
            let (end, body) = mpsc::channel::<()>();
            let (client, url) = (new_client(), format!("{url}/collections/c/points/count"));
            let call = thread::spawn(move || {
                client.post(url).body(Body::new(Endless(body))).send().unwrap().text().unwrap();
                client
            });
            (end, call)
        })
        .unzip();
    wait_until("all places are taken", || !is_served("/collections", SOON));
    assert!(is_served("/readyz", PROMPT), "while the others are busy");

    drop(ends);
    let idle: Vec<Client> = busy.into_iter().map(|call| call.join().unwrap()).collect();
    assert!(!is_served("/collections", SOON));
    assert!(is_served("/readyz", PROMPT), "while the others are idle");

    drop(idle);
    assert!(is_served("/collections", PROMPT));
}

async fn is_healthy(server: &Endpoint) -> bool {
    let check = async {
        let channel = server.connect().await.ok()?;
        HealthClient::new(channel).check(HealthCheckRequest::default()).await.ok()
    };
    timeout(PROMPT, check).await.is_ok_and(|answer| answer.is_some())
}

async fn is_served(server: &Endpoint, within: Duration) -> bool {
    let list = async {
        let channel = server.connect().await.ok()?;
        CollectionsClient::new(channel).list(pb::ListCollectionsRequest {}).await.ok()
    };
    timeout(within, list).await.is_ok_and(|answer| answer.is_some())
}

/// A call whose message never arrives.
async fn call_without_end(channel: Channel, path: &'static str) {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let path = PathAndQuery::from_static(path);
    let codec = ProstCodec::<pb::CountPoints, pb::CountResponse>::default();
    let _ = client.client_streaming(Request::new(stream::pending()), path, codec).await;
}

/// Checks the gRPC listener, which serves two connections.
pub(crate) fn check_grpc(server: &Endpoint) {
    Runtime::new().unwrap().block_on(async {
        let channels = join_all((0..2).map(|_| server.connect())).await;
        let count = |channel| tokio::spawn(call_without_end(channel, "/qdrant.Points/Count"));
        let busy: Vec<_> = channels.into_iter().map(|channel| count(channel.unwrap())).collect();
        let all_taken = async { while is_served(server, SOON).await {} };
        timeout(TIMEOUT, all_taken).await.unwrap();
        assert!(is_healthy(server).await);
        busy.iter().for_each(tokio::task::JoinHandle::abort);
        assert!(is_served(server, PROMPT).await);
    });
}

#[test]
fn health_checks_are_answered_when_all_places_are_taken() {
    let folder = tempfile::tempdir().unwrap();
    let server = Server::start(folder.path(), &[TWO_SERVED]);
    check_rest(&server.url(""), client);
    check_grpc(&Endpoint::from_shared(format!("http://{}", server.grpc)).unwrap());
}

/// A server that serves two connections on each listener, with files for 130.
fn start_with_few_files(folder: &Path) -> Server {
    start_limited(folder, &[TWO_SERVED], "ulimit -n 2308")
}

#[test]
fn health_checks_that_never_end_hinder_no_others() {
    let folder = tempfile::tempdir().unwrap();
    let server = start_with_few_files(folder.path());
    let endpoint = Endpoint::from_shared(format!("http://{}", server.grpc)).unwrap();
    Runtime::new().unwrap().block_on(async {
        for _ in 0..200 {
            let channel = endpoint.connect().await.unwrap();
            tokio::spawn(call_without_end(channel, "/grpc.health.v1.Health/Check"));
        }
        assert!(is_healthy(&endpoint).await);
    });
}

#[test]
fn silent_connections_are_closed_for_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let server = start_with_few_files(folder.path());
    for address in [server.rest, server.grpc] {
        let mut silent: Vec<TcpStream> = (0..200).map(|_| TcpStream::connect(address).unwrap()).collect();
        silent[0].set_read_timeout(Some(TIMEOUT)).unwrap();
        // Over gRPC the server speaks first.
        silent[0].read_to_end(&mut Vec::new()).unwrap();
        if address == server.rest {
            for path in ["/readyz", "/collections"] {
                assert_eq!(server.get(path).status(), 200, "{path}");
            }
        } else {
            let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
            let is_open = async { is_healthy(&endpoint).await && is_served(&endpoint, PROMPT).await };
            assert!(Runtime::new().unwrap().block_on(is_open));
        }
    }
}
