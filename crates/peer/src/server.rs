//! Server side of the connections between nodes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use quiver_meter::{Account, Budget};
use quiver_model::ShardId;
use quiver_raft::{AnswerError, Message, Node};
use quiver_runtime::task;
use quiver_runtime::timing::SNAPSHOT_SILENCE_MAX;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};
use tower::service_fn;
use tower::util::MapResponseLayer;

use crate::pb::answer::Outcome;
use crate::pb::gate_server::{Gate, GateServer};
use crate::pb::peer_server::{Peer, PeerServer};
use crate::transfer::Inbox;
use crate::{
    ANSWER_BYTES_MAX, CLUSTER_HEADER, Credentials, KEY_HEADER, REQUEST_BYTES_MAX, exchange, kind_from_pb, locations,
    pb, proposals, unsent,
};

/// As in the client.
const WINDOW_BYTES: u32 = 8 << 20;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls that may be cancelled before they are processed: as many as a node may have in flight. Each takes some 100
/// bytes.
const CANCELLED_MAX: usize = 65_536;

/// The listener for other nodes failed.
#[derive(Debug, thiserror::Error)]
#[error("the listener for other nodes failed: {0}")]
pub struct PeerServeError(#[from] tonic::transport::Error);

/// Adds nodes to the cluster.
pub trait JoinHandler: Send + Sync + 'static {
    /// Adds a node to the cluster, or updates its address if it is a member already. The error says why not.
    fn admit(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResponse, String>>;

    /// Confirms that the cluster has all data of the node at `address` elsewhere, and returns that node's id. The error
    /// says why not. `given_up`: its id, if it will not take part under that again.
    fn check_replaceable(&self, address: String, given_up: Option<u64>) -> BoxFuture<'_, Result<u64, String>>;

    /// The id of the node at `address`, if this node's cluster has one there.
    fn node_at(&self, address: &str) -> Option<u64>;

    /// The name of this node's cluster. `None`: it is waiting to join one.
    fn cluster(&self) -> Option<String>;

    /// This node's id, and the address where others reach it. `None`: it is waiting to join a cluster.
    fn own(&self) -> Option<(u64, String)> {
        None
    }

    /// Returns whether the cluster has removed this node.
    fn has_removed(&self, _node: u64) -> bool {
        false
    }

    /// Returns what the node tells others about its volume.
    fn volume(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Whether this node is about to found a cluster, and goes before the one at `address`, which is, too.
    fn founds_before(&self, _address: &str) -> bool {
        false
    }
}

/// The handler of a node that is waiting to join a cluster itself.
struct NotJoined<F> {
    founds_before: F,
    cluster: Option<String>,
    volume: Vec<u8>,
}

impl<F: Fn(&str) -> bool + Send + Sync + 'static> JoinHandler for NotJoined<F> {
    fn admit(&self, _request: JoinRequest) -> BoxFuture<'static, Result<JoinResponse, String>> {
        Box::pin(std::future::ready(Err("it is waiting to join a cluster itself".to_owned())))
    }

    fn check_replaceable(&self, _address: String, _given_up: Option<u64>) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(std::future::ready(Err("it is waiting to join a cluster itself".to_owned())))
    }

    fn node_at(&self, _address: &str) -> Option<u64> {
        None
    }

    fn cluster(&self) -> Option<String> {
        self.cluster.clone()
    }

    fn volume(&self) -> Vec<u8> {
        self.volume.clone()
    }

    fn founds_before(&self, address: &str) -> bool {
        (self.founds_before)(address)
    }
}

/// Tells other nodes that this one is waiting to join a cluster, until `stop` resolves. Then clients are asked to
/// reconnect. `founds_before`: see [`JoinHandler::founds_before`].
pub async fn serve_waiting<C>(
    connections: impl Stream<Item = io::Result<C>>,
    credentials: Credentials,
    founds_before: impl Fn(&str) -> bool + Send + Sync + 'static,
    stop: impl Future<Output = ()>,
) -> Result<(), PeerServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    serve_gate(connections, Arc::new(NotJoined { founds_before, cluster: None, volume: Vec::new() }), credentials, stop)
        .await
}

/// Like [`serve_waiting`], for a node that has data and is about to belong to the cluster of `credentials`.
pub async fn serve_introduction<C>(
    connections: impl Stream<Item = io::Result<C>>,
    credentials: Credentials,
    volume: Vec<u8>,
    stop: impl Future<Output = ()>,
) -> Result<(), PeerServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let handler = NotJoined { founds_before: |_: &str| false, cluster: Some(credentials.cluster.clone()), volume };
    serve_gate(connections, Arc::new(handler), credentials, stop).await
}

async fn serve_gate<C>(
    connections: impl Stream<Item = io::Result<C>>,
    handler: Arc<dyn JoinHandler>,
    credentials: Credentials,
    stop: impl Future<Output = ()>,
) -> Result<(), PeerServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let mut server = Server::builder().http2_max_pending_accept_reset_streams(Some(CANCELLED_MAX));
    let waiting = server.add_service(gate(handler, credentials));
    waiting.serve_with_incoming_shutdown(connections, stop).await?;
    Ok(())
}

/// Refuses all requests, unread, until it is dropped.
pub async fn refuse<C>(connections: impl Stream<Item = io::Result<C>>) -> Result<(), PeerServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    // The first version knows this status as a refusal, too.
    let refusal = |_: http::Request<Body>| {
        std::future::ready(Ok::<_, Infallible>(Status::unimplemented("it is starting").into_http::<Body>()))
    };
    let never = std::future::pending();
    let server = Server::builder().http2_max_pending_accept_reset_streams(Some(CANCELLED_MAX));
    server.serve_with_incoming_shutdown(service_fn(refusal), connections, never).await?;
    Ok(())
}

/// The `Gate` service, protected by the cluster's key.
fn gate(
    join_handler: Arc<dyn JoinHandler>,
    credentials: Credentials,
) -> InterceptedService<GateServer<GateRpc>, KeyCheck> {
    InterceptedService::new(GateServer::new(GateRpc { join_handler }), KeyCheck(credentials))
}

/// Requires the cluster's key.
#[derive(Clone)]
struct KeyCheck(Credentials);

impl Interceptor for KeyCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        check_key(&self.0, request)
    }
}

/// Handles requests that do not concern a Raft group.
pub trait RequestHandler: Send + Sync + 'static {
    /// Answers a request within the caller's timeout. Dropping the future cancels it. After an error nothing was done.
    fn answer(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>>;

    /// Answers with a stream, which begins within the caller's timeout. It is produced on demand; dropping it cancels
    /// the rest.
    fn fetch(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>>;

    /// Returns the budget in which a large answer counts until it has been sent.
    fn budget(&self) -> Option<Arc<Budget>> {
        None
    }
}

/// A streamed answer; an error ends it.
pub type AnswerStream = BoxStream<'static, Result<Vec<u8>, String>>;

/// A node's request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// Its id.
    pub id: u64,
    /// The address where it listens for other nodes.
    pub address: String,
    /// Nodes in the same zone may fail together.
    pub zone: Option<String>,
    /// The newest data format that it reads.
    pub data_format: u32,
}

/// The answer to a node that has joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    /// The cluster's name.
    pub cluster: String,
    /// The addresses of its nodes, by id.
    pub nodes: BTreeMap<u64, String>,
}

/// Serves the other nodes of the cluster until `stop` resolves.
///
/// Not cancel safe: dropping the future aborts the calls in flight.
pub async fn serve<C>(
    connections: impl Stream<Item = io::Result<C>>,
    (node, host): (Arc<Node>, Arc<dyn RequestHandler>),
    join_handler: Arc<dyn JoinHandler>,
    credentials: Credentials,
    stop: impl Future<Output = ()>,
) -> Result<(), PeerServeError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let (while_serving, serving) = watch::channel(());
    let stop = async move {
        stop.await;
        drop(while_serving);
    };
    let rpc = PeerRpc { node, host: Arc::clone(&host), inbox: Arc::new(Inbox::new(SNAPSHOT_SILENCE_MAX)), serving };
    let server =
        PeerServer::new(rpc).max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(ANSWER_BYTES_MAX);
    let gate = gate(join_handler, credentials.clone());
    let checked = move |request: Request<()>| proposals::admit(check_cluster(&credentials, request)?, || host.budget());
    let server = InterceptedService::new(server, checked);
    Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_MAX))
        .layer(MapResponseLayer::new(unsent::charged))
        .add_service(server)
        .add_service(gate)
        .serve_with_incoming_shutdown(connections, stop)
        .await?;
    Ok(())
}

fn header<'a>(request: &'a Request<()>, name: &str) -> Option<&'a [u8]> {
    request.metadata().get(name).map(MetadataValue::as_bytes)
}

fn check_key(credentials: &Credentials, request: Request<()>) -> Result<Request<()>, Status> {
    let is_valid = |key: &String| header(&request, KEY_HEADER).is_some_and(|sent| sent.ct_eq(key.as_bytes()).into());
    let keys = || credentials.key.iter().chain(&credentials.alt_key);
    match keys().next().is_none() || keys().any(is_valid) {
        true => Ok(request),
        false => Err(Status::unauthenticated("missing or wrong API key: all nodes need the same service.api_key")),
    }
}

fn check_cluster(credentials: &Credentials, request: Request<()>) -> Result<Request<()>, Status> {
    let request = check_key(credentials, request)?;
    if header(&request, CLUSTER_HEADER) != Some(credentials.cluster.as_bytes()) {
        return Err(Status::failed_precondition("this node belongs to another cluster"));
    }
    Ok(request)
}

struct GateRpc {
    join_handler: Arc<dyn JoinHandler>,
}

#[tonic::async_trait]
impl Gate for GateRpc {
    async fn join(&self, request: Request<pb::JoinRequest>) -> Result<Response<pb::JoinReply>, Status> {
        let pb::JoinRequest { node, address, zone, data_format } = request.into_inner();
        let request = JoinRequest { id: node, address, zone, data_format: data_format.max(1) };
        let admitted = self.join_handler.admit(request).await;
        let JoinResponse { cluster, nodes } = admitted.map_err(Status::unavailable)?;
        Ok(Response::new(pb::JoinReply { cluster, nodes: nodes.into_iter().collect() }))
    }

    async fn spare(&self, request: Request<pb::SpareRequest>) -> Result<Response<pb::SpareReply>, Status> {
        let pb::SpareRequest { address, given_up } = request.into_inner();
        let spared = self.join_handler.check_replaceable(address, given_up).await;
        Ok(Response::new(pb::SpareReply { node: spared.map_err(Status::unavailable)? }))
    }

    async fn who(&self, request: Request<pb::WhoRequest>) -> Result<Response<pb::WhoReply>, Status> {
        let (handler, pb::WhoRequest { address, node, with_volume }) = (&self.join_handler, request.into_inner());
        let is_removed = node.is_some_and(|node| handler.has_removed(node));
        let node = address.as_deref().and_then(|address| handler.node_at(address));
        let founds = address.as_deref().is_some_and(|address| handler.founds_before(address));
        let (own, own_address) = handler.own().unzip();
        let volume = if with_volume { handler.volume() } else { Vec::new() };
        Ok(Response::new(pb::WhoReply {
            cluster: handler.cluster(),
            node,
            founds,
            own,
            own_address,
            is_removed,
            volume,
        }))
    }

    async fn locate(&self, request: Request<pb::Locations>) -> Result<Response<pb::Locations>, Status> {
        locations::learn(request.into_inner());
        Ok(Response::new(locations::known()))
    }
}

struct PeerRpc {
    node: Arc<Node>,
    host: Arc<dyn RequestHandler>,
    inbox: Arc<Inbox>,
    /// It is closed when the server stops. That ends the long-lived streams, which would keep their connections open.
    serving: watch::Receiver<()>,
}

/// Refuses requests to another node that used this address before: this node must not vote or acknowledge in its place.
fn check_addressee(node: &Node, to: u64) -> Result<(), String> {
    match node.id() {
        Ok(own) if own == to => Ok(()),
        Ok(own) => Err(format!("its address is now used by node {own}, not node {to}")),
        Err(error) => Err(error.to_string()),
    }
}

async fn answer(node: Arc<Node>, question: pb::Question) -> pb::Answer {
    if let Err(why) = check_addressee(&node, question.to) {
        return pb::Answer { outcome: Some(Outcome::Refused(why)) };
    }
    let Some(kind) = pb::Ask::try_from(question.ask).ok().and_then(kind_from_pb) else {
        return pb::Answer { outcome: Some(Outcome::Refused("this version does not support the request".to_owned())) };
    };
    let message = Message { shard: ShardId(question.shard), kind, body: question.body };
    answered(node.answer(message).await)
}

/// Returns the answer, and the account that holds its memory if it is large.
async fn answer_call(node: Arc<Node>, host: Arc<dyn RequestHandler>, call: pb::Call) -> (pb::Answer, Option<Account>) {
    const SMALL_BYTES: usize = 256 << 10;
    let answer = match check_addressee(&node, call.to) {
        Ok(()) => host.answer(call.body, Duration::from_millis(call.within_ms)).await,
        Err(why) => Err(why),
    };
    let bytes = answer.as_ref().map_or(0, Vec::len);
    let account = (bytes > SMALL_BYTES).then(|| host.budget()).flatten().map(|budget| budget.open());
    // The answer exists already, so a refusal changes nothing. The transport copies it once.
    account.iter().for_each(|account| _ = account.reserve(2 * bytes as u64));
    (pb::Answer { outcome: Some(answer.map_or_else(Outcome::Refused, Outcome::Body)) }, account)
}

fn answered(outcome: Result<Vec<u8>, AnswerError>) -> pb::Answer {
    let outcome = match outcome {
        Ok(body) => Outcome::Body(body),
        Err(error @ AnswerError::NoGroup { .. }) => Outcome::Refused(error.to_string()),
        Err(error) => Outcome::Failed(error.to_string()),
    };
    pb::Answer { outcome: Some(outcome) }
}

#[tonic::async_trait]
impl Peer for PeerRpc {
    type PutAllStream = Pin<Box<dyn Stream<Item = Result<pb::PlacedAnswer, Status>> + Send>>;
    type FetchStream = Pin<Box<dyn Stream<Item = Result<pb::Piece, Status>> + Send>>;
    type ExchangeStream = BoxStream<'static, Result<pb::NumberedAnswer, Status>>;

    async fn ask(&self, request: Request<pb::Call>) -> Result<Response<pb::Answer>, Status> {
        let (answer, account) = answer_call(Arc::clone(&self.node), Arc::clone(&self.host), request.into_inner()).await;
        let mut response = Response::new(answer);
        account.into_iter().for_each(|account| _ = response.extensions_mut().insert(account));
        Ok(response)
    }

    async fn exchange(
        &self,
        request: Request<Streaming<pb::NumberedCall>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let (node, host) = (Arc::clone(&self.node), Arc::clone(&self.host));
        let answer = move |call| answer_call(Arc::clone(&node), Arc::clone(&host), call);
        Ok(Response::new(exchange::serve(request.into_inner(), answer, self.serving.clone())))
    }

    async fn fetch(&self, request: Request<pb::Call>) -> Result<Response<Self::FetchStream>, Status> {
        let pb::Call { body, within_ms, to } = request.into_inner();
        check_addressee(&self.node, to).map_err(Status::failed_precondition)?;
        let pieces = self.host.fetch(body, Duration::from_millis(within_ms)).await.map_err(Status::aborted)?;
        let pieces = pieces.map(|piece| piece.map(|bytes| pb::Piece { bytes }).map_err(Status::aborted));
        Ok(Response::new(pieces.boxed()))
    }

    async fn put(&self, request: Request<pb::Question>) -> Result<Response<pb::Answer>, Status> {
        // In its own task: a request that has begun is completed even if the caller goes away.
        let (node, account) = (Arc::clone(&self.node), request.extensions().get::<Account>().cloned());
        let answering = task::spawn(async move {
            let _account = account;
            answer(node, request.into_inner()).await
        });
        answering.await.map(Response::new).map_err(|error| Status::unknown(error.to_string()))
    }

    async fn put_all(&self, request: Request<pb::Questions>) -> Result<Response<Self::PutAllStream>, Status> {
        let answers: FuturesUnordered<_> = (0u32..)
            .zip(request.into_inner().questions)
            .map(|(place, question)| {
                let node = Arc::clone(&self.node);
                async move { Ok(pb::PlacedAnswer { place, answer: Some(answer(node, question).await) }) }
            })
            .collect();
        Ok(Response::new(answers.boxed()))
    }

    async fn offer_snapshot(&self, request: Request<pb::SnapshotOffer>) -> Result<Response<pb::SnapshotHeld>, Status> {
        let offer = request.into_inner();
        check_addressee(&self.node, offer.to).map_err(Status::failed_precondition)?;
        let bytes = offer.files.iter().map(|file| file.size).fold(0, u64::saturating_add);
        let folder = || self.node.receiving_folder(ShardId(offer.shard), bytes);
        let held = self.inbox.offer(offer.clone(), folder).await?;
        Ok(Response::new(held))
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotPart>>,
    ) -> Result<Response<pb::Answer>, Status> {
        let (node, inbox) = (Arc::clone(&self.node), Arc::clone(&self.inbox));
        // In its own task: when the connection breaks, the received data is kept.
        let receive = async move {
            let received = inbox.receive(request.into_inner()).await?;
            Ok::<_, Status>(node.install_snapshot(received.shard, &received.head, received.files).await)
        };
        let installed = task::spawn(receive).await.map_err(|error| Status::unknown(error.to_string()))??;
        Ok(Response::new(answered(installed)))
    }
}
