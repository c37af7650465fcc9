//! Client side of the connections to other nodes.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, RwLock};
use quiver_model::ShardId;
use quiver_raft::{Message, MessageKind, Peer, PendingAnswer, SnapshotFiles, Transport, TransportError};
use quiver_runtime::task;
use quiver_tls::with_causes;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, ConnectError, Status, Streaming};
use tower::{ServiceExt, service_fn};

use crate::admitted::AdmittedBody;
use crate::connect::{ENCRYPTED, connect, insists_on_encryption};
use crate::exchange::Exchange;
use crate::pb::answer::Outcome;
use crate::pb::gate_client::GateClient;
use crate::pb::peer_client::PeerClient;
use crate::server::{JoinRequest, JoinResponse};
use crate::{
    ANSWER_BYTES_MAX, Credentials, CredentialsInterceptor, REQUEST_BYTES_MAX, kind_to_pb, pb, proposals, transfer,
};

/// An idle connection is pinged at this interval, and closed if the ping times out.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for joining a cluster, which needs a committed log entry there.
const JOIN_MAX: Duration = Duration::from_secs(20);
/// HTTP/2 flow-control window per stream, in bytes.
const WINDOW_BYTES: u32 = 8 << 20;
/// Queued heartbeats per node. More are dropped, which their groups treat like lost messages.
const HEARTBEAT_QUEUE_MAX: usize = 16_384;
/// Timeout of a batch of heartbeats: much longer than that of the groups.
const HEARTBEAT_BATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// Heartbeats in one message.
const HEARTBEAT_BATCH_MAX: usize = 1_024;
/// A larger read is sent as a separate call, because it would delay those behind it on a stream.
const STREAMED_BYTES_MAX: usize = 64 << 10;

/// What to do if the address has no port for other nodes, but for clients.
const WRONG_PORT: &str = "that port is for clients: nodes listen for each other on `cluster.p2p.port`, by default 6335";
/// Parts of the errors that come of answers which are not for nodes like this one, and what they mean.
const OTHER_ANSWERS: [(&str, &str); 4] = [
    // The alert of a node that expects a handshake.
    ("frame with invalid size", ENCRYPTED),
    ("grpc-status header missing", WRONG_PORT),
    ("invalid compression flag", WRONG_PORT),
    ("Not implemented: quiver.peer", WRONG_PORT),
];

/// A gRPC client on one connection.
pub(crate) type Client = PeerClient<InterceptedService<Channel, CredentialsInterceptor>>;

/// Settings for the connections between nodes.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// What nodes authenticate to each other with.
    pub credentials: Credentials,
    /// Rate limit of one snapshot transfer, which leaves bandwidth for everything else.
    pub snapshot_bytes_per_s: u64,
    /// A transfer ends if the other node takes nothing of the snapshot for this long.
    pub snapshot_silence_max: Duration,
}

/// The last known addresses of all nodes.
#[derive(Debug, Default)]
pub struct AddressBook {
    addresses: RwLock<BTreeMap<u64, String>>,
    /// Those that count instead, of nodes that have moved.
    moved: RwLock<BTreeMap<u64, String>>,
}

impl AddressBook {
    /// Replaces all addresses.
    pub fn set(&self, addresses: BTreeMap<u64, String>) {
        *self.addresses.write() = addresses;
    }

    /// Replaces the addresses that count before those of [`AddressBook::set`]. `told`: what nodes say themselves.
    pub fn set_moved(&self, mut told: BTreeMap<u64, String>) {
        let addresses = self.addresses.read();
        told.retain(|id, address| addresses.get(id) != Some(address));
        *self.moved.write() = told;
    }

    /// The nodes that have moved, and where they are now.
    pub fn moved(&self) -> BTreeMap<u64, String> {
        self.moved.read().clone()
    }

    /// A node's address; by default the one in the group's membership.
    fn address(&self, peer: &Peer) -> Option<String> {
        let in_list = |list: &RwLock<BTreeMap<u64, String>>| list.read().get(&peer.id).cloned();
        let known = in_list(&self.moved).or_else(|| in_list(&self.addresses));
        known.or_else(|| Some(peer.address.clone())).filter(|address| !address.is_empty())
    }
}

/// The [`Transport`] over gRPC.
pub struct PeerClients {
    settings: PeerSettings,
    book: Arc<AddressBook>,
    /// Drives all connections, whoever needs one first: messages of Raft groups must not wait behind calls of clients.
    runtime: Handle,
    /// By address. Held briefly.
    connections: Mutex<HashMap<String, Connections>>,
    /// The streams for small reads, by address. It is locked briefly.
    exchanges: Mutex<HashMap<String, Arc<Exchange>>>,
}

/// The connections to one address. Cheap to clone.
#[derive(Clone)]
struct Connections {
    log: Arc<Connection>,
    calls: Arc<Connection>,
    bulk: Arc<Connection>,
    heartbeats: mpsc::Sender<Heartbeat>,
}

/// One connection. Concurrent calls share the same connection attempt and its failure, instead of each trying in turn.
pub(crate) struct Connection {
    endpoint: Endpoint,
    credentials: Credentials,
    runtime: Handle,
    /// Held briefly.
    attempt: Mutex<Attempt>,
}

#[derive(Default)]
struct Attempt {
    number: u64,
    channel: Option<Shared<BoxFuture<'static, Result<Channel, String>>>>,
}

impl Connection {
    fn new(address: &str, credentials: &Credentials, runtime: &Handle) -> Result<Connection, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(2 * WINDOW_BYTES)
            // By default, answers to cancelled calls would close the connection at some point.
            .http2_max_local_error_reset_streams(None::<usize>);
        Ok(Connection {
            endpoint,
            credentials: credentials.clone(),
            runtime: runtime.clone(),
            attempt: Mutex::default(),
        })
    }

    /// Runs a call on the connection. Without a connection, the error says that the request was not delivered.
    pub(crate) async fn call<T, F>(&self, call: impl FnOnce(Client) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        self.call_on_channel(|channel| {
            let client = PeerClient::with_interceptor(channel, CredentialsInterceptor(self.credentials.clone()));
            call(client.max_decoding_message_size(ANSWER_BYTES_MAX).max_encoding_message_size(REQUEST_BYTES_MAX))
        })
        .await
    }

    /// Like [`Connection::call`], for one request whose response has to be admitted.
    async fn ask(
        &self,
        call: pb::Call,
        admit: impl FnOnce(usize) -> bool + Clone + Unpin + Send + 'static,
    ) -> Result<pb::Answer, Status> {
        self.call_on_channel(|channel| async move {
            let admitted = |body| tonic::body::Body::new(AdmittedBody::new(body, admit));
            let channel = channel.map_response(|response: hyper::Response<_>| response.map(admitted));
            let client = PeerClient::with_interceptor(channel, CredentialsInterceptor(self.credentials.clone()));
            let mut client =
                client.max_decoding_message_size(ANSWER_BYTES_MAX).max_encoding_message_size(REQUEST_BYTES_MAX);
            Ok(client.ask(call).await?.into_inner())
        })
        .await
    }

    async fn call_on_channel<T, F>(&self, call: impl FnOnce(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let (number, channel) = self.channel();
        let channel = channel.await.map_err(|why| {
            self.forget(number);
            undelivered(why)
        })?;
        call(channel).await.inspect_err(|status| {
            if is_undelivered(status) {
                self.forget(number);
            }
        })
    }

    fn channel(&self) -> (u64, Shared<BoxFuture<'static, Result<Channel, String>>>) {
        let mut attempt = self.attempt.lock();
        let attempt = &mut *attempt;
        attempt.number += u64::from(attempt.channel.is_none());
        let begin = || {
            let (endpoint, tls) = (self.endpoint.clone(), self.credentials.tls.clone());
            let connector = service_fn(move |uri| connect(uri, tls.clone()));
            let mut connecting = async move { endpoint.connect_with_connector(connector).await }.boxed();
            let runtime = self.runtime.clone();
            let connecting = poll_fn(move |context| {
                let _entered = runtime.enter();
                connecting.as_mut().poll(context)
            });
            connecting.map(|channel| channel.map_err(|error| with_causes(&error))).boxed().shared()
        };
        (attempt.number, attempt.channel.get_or_insert_with(begin).clone())
    }

    fn forget(&self, number: u64) {
        let mut attempt = self.attempt.lock();
        if attempt.number == number {
            attempt.channel = None;
        }
    }
}

struct Heartbeat {
    question: pb::Question,
    answer: oneshot::Sender<Result<pb::Answer, Status>>,
}

impl PeerClients {
    /// Connects lazily. The connections stay on the runtime that this is called on.
    pub fn new(settings: PeerSettings, book: Arc<AddressBook>) -> PeerClients {
        PeerClients {
            settings,
            book,
            runtime: Handle::current(),
            connections: Mutex::default(),
            exchanges: Mutex::default(),
        }
    }

    /// Where another node is asked.
    pub fn address(&self, to: &Peer) -> Option<String> {
        self.book.address(to)
    }

    fn connections(&self, to: &Peer) -> Result<Connections, TransportError> {
        let unreachable = |why: String| TransportError::Unreachable { node: to.id, why };
        let address = self.book.address(to).ok_or_else(|| unreachable("its address is unknown".to_owned()))?;
        let mut connections = self.connections.lock();
        if let Some(connections) = connections.get(&address) {
            return Ok(connections.clone());
        }
        let connection = || {
            let connection = Connection::new(&address, &self.settings.credentials, &self.runtime)
                .map_err(|error| unreachable(error.to_string()))?;
            Ok(Arc::new(connection))
        };
        let (heartbeats, queue) = mpsc::channel(HEARTBEAT_QUEUE_MAX);
        let new = Connections { log: connection()?, calls: connection()?, bulk: connection()?, heartbeats };
        task::spawn_on(send_queued_heartbeats(connection()?, queue), &self.runtime);
        connections.insert(address, new.clone());
        Ok(new)
    }
}

impl PeerClients {
    /// Sends a request that does not concern a Raft group to another node's [`crate::RequestHandler`], with a timeout of `within`.
    /// Dropping the future also cancels it there.
    pub async fn call(&self, to: &Peer, body: Vec<u8>, within: Duration) -> Result<Vec<u8>, TransportError> {
        self.call_admitting(to, body, within, |_| true).await
    }

    /// Like [`PeerClients::call`]. It fails without receiving the response if `admit` returns false for its size.
    pub async fn call_admitting(
        &self,
        to: &Peer,
        body: Vec<u8>,
        within: Duration,
        admit: impl FnOnce(usize) -> bool + Clone + Unpin + Send + 'static,
    ) -> Result<Vec<u8>, TransportError> {
        let (connections, node) = (self.connections(to)?, to.id);
        let asked = connections.calls.ask(new_call(node, body, within), admit);
        from_answer(node, timeout(within, asked).await.map_err(|_| late(node, within))?)
    }

    /// Like [`PeerClients::call`], but cheaper for frequent small requests. The request may be executed twice.
    pub async fn read(&self, to: &Peer, body: Vec<u8>, within: Duration) -> Result<Vec<u8>, TransportError> {
        let began = Instant::now();
        match self.read_on_stream(to, &body, within).await? {
            Some(answer) => Ok(answer),
            None => Box::pin(self.call(to, body, within.saturating_sub(began.elapsed()))).await,
        }
    }

    /// The first step of [`PeerClients::read`]. It returns `None` if the request needs a call of its own, as for a large response.
    pub async fn read_on_stream(
        &self,
        to: &Peer,
        body: &[u8],
        within: Duration,
    ) -> Result<Option<Vec<u8>>, TransportError> {
        let Some(exchange) = (body.len() <= STREAMED_BYTES_MAX).then(|| self.exchange(to)).flatten() else {
            return Ok(None);
        };
        let answer = timeout(within, exchange.call(new_call(to.id, body.to_vec(), within))).await;
        answer.map_err(|_| late(to.id, within))?.map(|answer| from_answer(to.id, Ok(answer))).transpose()
    }

    /// Returns how many of this node's reads another node is working on, or a large number if its connection has just failed.
    pub fn load(&self, to: &Peer) -> usize {
        let exchange = self.book.address(to).and_then(|address| self.exchanges.lock().get(&address).cloned());
        exchange.filter(|exchange| !exchange.is_expired()).map_or(0, |exchange| exchange.load())
    }

    fn exchange(&self, to: &Peer) -> Option<Arc<Exchange>> {
        let address = self.book.address(to)?;
        let mut exchanges = self.exchanges.lock();
        if exchanges.get(&address).is_none_or(|exchange| exchange.is_expired()) {
            // This connection carries no Raft messages. It runs on the caller's runtime, which saves two changes of threads per read.
            let connection = Connection::new(&address, &self.settings.credentials, &Handle::current()).ok()?;
            exchanges.insert(address.clone(), Arc::new(Exchange::open(connection)));
        }
        exchanges.get(&address).cloned()
    }

    /// Requests a streamed answer from another node ([`crate::RequestHandler::fetch`]), with the rate limit of snapshots. Fails
    /// if no data arrives for `silence_max`. Dropping the stream also cancels it there.
    pub async fn fetch(
        &self,
        to: &Peer,
        body: Vec<u8>,
        silence_max: Duration,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, TransportError>>, TransportError> {
        let (connections, node, pace) = (self.connections(to)?, to.id, self.settings.snapshot_bytes_per_s);
        let call = new_call(node, body, silence_max);
        let silent =
            move |_| TransportError::NoAnswer { node, why: format!("no data for {} ms", silence_max.as_millis()) };
        let begun = connections.bulk.call(|mut client: Client| async move { client.fetch(call).await });
        let begun = timeout(silence_max, begun).await.map_err(silent)?;
        let pieces = begun.map_err(|status| from_status(node, &status))?.into_inner();
        let (begin, taken) = (Instant::now(), 0u64);
        let next = move |(mut pieces, taken): (Streaming<pb::Piece>, u64)| async move {
            tokio::time::sleep_until(begin + Duration::from_secs_f64(taken as f64 / pace.max(1) as f64)).await;
            let piece = timeout(silence_max, pieces.message()).await.map_err(silent)?;
            let piece = piece.map_err(|status| from_status(node, &status))?;
            Ok(piece.map(|pb::Piece { bytes }| {
                let taken = taken + bytes.len() as u64;
                (bytes, (pieces, taken))
            }))
        };
        Ok(futures::stream::try_unfold((pieces, taken), next).boxed())
    }
}

/// Asks the node at `address` to add this node to its cluster.
pub async fn join(address: &str, credentials: Credentials, request: JoinRequest) -> Result<JoinResponse, JoinError> {
    let JoinRequest { id: node, address: own, zone, data_format } = request;
    let request = pb::JoinRequest { node, address: own, zone, data_format };
    let reply = gate(address, &credentials)?.join(request).await;
    let pb::JoinReply { cluster, nodes } = from_gate(address, &credentials, reply).await?;
    Ok(JoinResponse { cluster, nodes: nodes.into_iter().collect() })
}

/// The name of the cluster that the node at `address` belongs to. `None`: it is waiting to join one.
pub async fn cluster_of(address: &str, credentials: Credentials) -> Result<Option<String>, JoinError> {
    Ok(who(address, credentials, None).await?.cluster)
}

/// As [`cluster_of`], for the node at `own`, which is about to found a cluster. Fails if the other one is, too, and goes first.
pub async fn cluster_before_founding(
    address: &str,
    credentials: Credentials,
    own: &str,
) -> Result<Option<String>, JoinError> {
    let reply = who(address, credentials, Some(own.to_owned())).await?;
    match reply.founds {
        true => Err(failed(
            address,
            "it is creating a cluster itself: its `cluster.bootstrap` begins with a different node",
        )),
        false => Ok(reply.cluster),
    }
}

/// The id of the node at `address`, and where it says that others reach it. `None`: no member of this cluster answers there, or one
/// of an earlier version, which does not say it.
pub async fn member_at(address: &str, credentials: Credentials) -> Option<(u64, String)> {
    let cluster = Some(credentials.cluster.clone());
    let reply = who(address, credentials, None).await.ok()?;
    if reply.cluster == cluster { reply.own.zip(reply.own_address) } else { None }
}

/// Returns whether the node at `address` says that `node` was removed from its cluster.
pub async fn has_removed(address: &str, credentials: Credentials, node: u64) -> bool {
    let Ok(mut gate) = gate(address, &credentials) else { return false };
    let reply =
        gate.who(pb::WhoRequest { node: Some(node), ..Default::default() }).await.map(tonic::Response::into_inner);
    // A copy of the cluster has the same node IDs.
    reply.is_ok_and(|reply| reply.is_removed && reply.cluster == Some(credentials.cluster))
}

/// What a node says about itself.
#[derive(Debug)]
pub struct Introduction {
    /// The cluster that it belongs to, or is about to. A node without data has none.
    pub cluster: Option<String>,
    /// Its ID and its address, once it takes part in that cluster.
    pub member: Option<(u64, String)>,
    /// An opaque description of its volume, which may be empty.
    pub volume: Vec<u8>,
}

/// Asks the node at `address` who it is.
pub async fn introduction(
    address: &str,
    credentials: Credentials,
    with_volume: bool,
    within: Duration,
) -> Result<Introduction, String> {
    let asked = async {
        let reply = gate(address, &credentials)?.who(pb::WhoRequest { with_volume, ..Default::default() }).await;
        from_gate(address, &credentials, reply).await
    };
    let reply = timeout(within, asked).await.map_err(|_| "the request timed out")?.map_err(|error| error.why)?;
    Ok(Introduction { cluster: reply.cluster, member: reply.own.zip(reply.own_address), volume: reply.volume })
}

async fn who(address: &str, credentials: Credentials, own: Option<String>) -> Result<pb::WhoReply, JoinError> {
    let reply = gate(address, &credentials)?.who(pb::WhoRequest { address: own, ..Default::default() }).await;
    from_gate(address, &credentials, reply).await
}

/// Asks the node at `address` whether its cluster has all data of the node at `own` elsewhere. Returns that node's id.
/// `gives_up`: that node will not take part under its id again, so the others may go on without its vote.
pub async fn check_replaceable(
    address: &str,
    credentials: Credentials,
    own: &str,
    gives_up: bool,
) -> Result<u64, NotReplaceableError> {
    let refused = |error: JoinError| NotReplaceableError { address: error.address, why: error.why };
    let given_up = match gives_up {
        // Its own record of the id may be damaged.
        true => who(address, credentials.clone(), Some(own.to_owned())).await.map_err(refused)?.node,
        false => None,
    };
    let request = pb::SpareRequest { address: own.to_owned(), given_up };
    let reply = gate(address, &credentials).map_err(refused)?.spare(request).await;
    Ok(from_gate(address, &credentials, reply).await.map_err(refused)?.node)
}

pub(crate) fn gate(
    address: &str,
    credentials: &Credentials,
) -> Result<GateClient<InterceptedService<Channel, CredentialsInterceptor>>, JoinError> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| failed(address, &error))?;
    let tls = credentials.tls.clone();
    let connector = service_fn(move |uri| connect(uri, tls.clone()));
    let channel = endpoint.timeout(JOIN_MAX).connect_with_connector_lazy(connector);
    Ok(GateClient::with_interceptor(channel, CredentialsInterceptor(credentials.clone())))
}

/// The reply of the node at `address`, or why there is none.
async fn from_gate<T>(
    address: &str,
    credentials: &Credentials,
    reply: Result<tonic::Response<T>, Status>,
) -> Result<T, JoinError> {
    let status = match reply {
        Ok(reply) => return Ok(reply.into_inner()),
        Err(status) => status,
    };
    let is_broken_off = status.source().is_some() && !is_undelivered(&status);
    match is_broken_off && credentials.tls.is_none() && insists_on_encryption(address).await {
        true => Err(failed(address, ENCRYPTED)),
        false => Err(failed(address, reason(&status))),
    }
}

/// What the other node says, or why it cannot be reached.
fn reason(status: &Status) -> String {
    let why = status.source().map_or_else(|| status.message().to_owned(), with_causes);
    let known = OTHER_ANSWERS.iter().find(|(part, _)| why.contains(part));
    known.map_or(why, |(_, meaning)| (*meaning).to_owned())
}

fn failed(address: &str, error: impl std::fmt::Display) -> JoinError {
    JoinError { address: address.to_owned(), why: error.to_string() }
}

/// This node could not join a cluster.
#[derive(Debug, thiserror::Error)]
#[error("cannot join the cluster through the node at {address}: {why}")]
pub struct JoinError {
    address: String,
    why: String,
}

impl JoinError {
    /// Why, without the address.
    pub fn why(&self) -> &str {
        &self.why
    }
}

/// A node did not confirm that this one's data can be replaced.
#[derive(Debug, thiserror::Error)]
#[error("the node at {address}: {why}")]
pub struct NotReplaceableError {
    address: String,
    why: String,
}

/// Sends queued heartbeats in batches, without waiting for earlier batches: a slow group does not delay the others.
async fn send_queued_heartbeats(connection: Arc<Connection>, mut queue: mpsc::Receiver<Heartbeat>) {
    let mut heartbeats = Vec::new();
    while queue.recv_many(&mut heartbeats, HEARTBEAT_BATCH_MAX).await > 0 {
        let sending = send_heartbeats(Arc::clone(&connection), std::mem::take(&mut heartbeats));
        // After the timeout the senders' channels are dropped, which they see as an error.
        task::spawn(timeout(HEARTBEAT_BATCH_TIMEOUT, sending));
    }
}

async fn send_heartbeats(connection: Arc<Connection>, heartbeats: Vec<Heartbeat>) {
    let (questions, mut waiting): (Vec<_>, Vec<_>) =
        heartbeats.into_iter().map(|heartbeat| (heartbeat.question, Some(heartbeat.answer))).unzip();
    let asked = |mut client: Client| async move { client.put_all(pb::Questions { questions }).await };
    let failure = match connection.call(asked).await {
        Err(status) => status,
        Ok(response) => {
            let mut answers = response.into_inner();
            loop {
                match answers.message().await {
                    Ok(Some(pb::PlacedAnswer { place, answer: Some(answer) })) => {
                        if let Some(sender) = waiting.get_mut(place as usize).and_then(Option::take) {
                            // The caller may have timed out.
                            let _ = sender.send(Ok(answer));
                        }
                    }
                    Ok(Some(_)) => {}
                    Ok(None) => break Status::unknown("no answer"),
                    Err(status) => break status,
                }
            }
        }
    };
    for sender in waiting.into_iter().flatten() {
        let _ = sender.send(Err(failure.clone()));
    }
}

impl Transport for PeerClients {
    fn ask(&self, to: &Peer, message: Message, within: Duration) -> PendingAnswer {
        let (connections, node) = (self.connections(to), to.id);
        async move {
            let connections = connections?;
            let Message { shard, kind, body } = message;
            let question = pb::Question { shard: shard.0, ask: kind_to_pb(kind).into(), body, to: node };
            let answer = match kind {
                MessageKind::Heartbeat
                | MessageKind::Sleep
                | MessageKind::Contact
                | MessageKind::Lease
                | MessageKind::ReadIndex => timeout(within, heartbeat(&connections, question)).await,
                _ => {
                    let (bytes, mut request) = (question.body.len(), tonic::Request::new(question));
                    if kind == MessageKind::Propose {
                        proposals::announce(&mut request, bytes);
                    }
                    let put = |mut client: Client| async move { client.put(request).await };
                    timeout(within, connections.log.call(put))
                        .await
                        .map(|answer| answer.map(tonic::Response::into_inner))
                }
            };
            match answer.map_err(|_| late(node, within))? {
                Err(status) if proposals::is_refusal(&status) => Ok(quiver_raft::overload_response(shard)),
                answer => from_answer(node, answer),
            }
        }
        .boxed()
    }

    fn send_snapshot(&self, to: &Peer, shard: ShardId, head: Vec<u8>, files: SnapshotFiles) -> PendingAnswer {
        let (connections, node) = (self.connections(to), to.id);
        let limits = (self.settings.snapshot_bytes_per_s, self.settings.snapshot_silence_max);
        async move {
            let connection = connections?.bulk;
            let sent = connection.call(|client| transfer::send(client, (node, shard), head, files, limits)).await;
            from_answer(node, sent)
        }
        .boxed()
    }
}

async fn heartbeat(connections: &Connections, question: pb::Question) -> Result<pb::Answer, Status> {
    let (answer, answered) = oneshot::channel();
    connections
        .heartbeats
        .try_send(Heartbeat { question, answer })
        .map_err(|_| Status::resource_exhausted("too many queued heartbeats"))?;
    answered.await.unwrap_or_else(|_| Err(Status::unknown("no answer")))
}

fn new_call(to: u64, body: Vec<u8>, within: Duration) -> pb::Call {
    pb::Call { body, within_ms: within.as_millis().try_into().unwrap_or(u64::MAX), to }
}

fn late(node: u64, within: Duration) -> TransportError {
    TransportError::NoAnswer { node, why: format!("not within {} ms", within.as_millis()) }
}

/// The body of an answer, or the error.
fn from_answer(node: u64, answer: Result<pb::Answer, Status>) -> Result<Vec<u8>, TransportError> {
    let unreachable = |why: String| TransportError::Unreachable { node, why };
    match answer {
        Ok(pb::Answer { outcome: Some(Outcome::Body(body)) }) => Ok(body),
        Ok(pb::Answer { outcome: Some(Outcome::Refused(why)) }) => Err(unreachable(why)),
        Ok(pb::Answer { outcome: Some(Outcome::Failed(why)) }) => Err(TransportError::NoAnswer { node, why }),
        Ok(pb::Answer { outcome: None }) => Err(TransportError::NoAnswer { node, why: "an empty response".to_owned() }),
        Err(status) => Err(from_status(node, &status)),
    }
}

fn from_status(node: u64, status: &Status) -> TransportError {
    match is_undelivered(status) {
        true => TransportError::Unreachable { node, why: reason(status) },
        false => TransportError::NoAnswer { node, why: reason(status) },
    }
}

/// The status of a request that was not sent. [`is_undelivered`] recognizes it.
fn undelivered(why: String) -> Status {
    let mut status = Status::unavailable(why.clone());
    status.set_source(Arc::new(ConnectError(why.into())));
    status
}

/// Whether the request was certainly not processed: there was no connection, or the server refused it unread. Errors
/// that can also occur when a connection breaks later do not count.
fn is_undelivered(status: &Status) -> bool {
    // Unimplemented: the node is not part of a cluster yet and only offers the `Gate` service.
    if matches!(status.code(), Code::Unauthenticated | Code::FailedPrecondition | Code::Unimplemented) {
        return true;
    }
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}
