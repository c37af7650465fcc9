//! The network between the nodes of a cluster: gRPC on a port of its own.
//!
//! Reading order: `pb` (generated from `proto/peer.proto`), `connect` (encryption), `client` ([`PeerClients`], a
//! [`quiver_raft::Transport`]), `exchange` (a stream for small reads), `transfer` (sending and receiving snapshots), `server`,
//! `locations` (IP addresses that DNS does not have yet).
//!
//! Invariants:
//! - Heartbeats, log entries and snapshots use separate connections, so that small messages do not queue behind large
//!   ones. Streamed answers share the connection and the rate limit of snapshots.
//! - Requests without this cluster's name and key are refused before the message is read.
//! - A request that was certainly not delivered is distinguished from one whose answer was lost: only the former may be
//!   retried.
//! - An interrupted snapshot transfer resumes where it stopped; every file is verified before the snapshot is installed.
//! - A node that hangs holds up no snapshots for others.
//!
//! Not here: the content of the messages, which is opaque.

mod connect;
mod admitted;
mod client;
mod exchange;
mod locations;
mod proposals;
mod server;
#[cfg(test)]
mod tests;
mod transfer;
mod unsent;

pub use client::{
    AddressBook, Introduction, JoinError, NotReplaceableError, PeerClients, PeerSettings, check_replaceable,
    cluster_before_founding, cluster_of, has_removed, introduction, join, member_at,
};
pub use connect::{PeerTls, accept};
pub use locations::announce;
pub use server::{
    AnswerStream, JoinHandler, JoinRequest, JoinResponse, PeerServeError, RequestHandler, refuse, serve,
    serve_introduction, serve_waiting,
};

use quiver_proto::peer as pb;
use quiver_raft::MessageKind;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// Largest request in bytes: all that gRPC can send. A log entry may hold a point that several writes have made larger than any of
/// them, and if it did not fit, its group would be stuck.
const REQUEST_BYTES_MAX: usize = u32::MAX as usize;
/// Largest answer in bytes.
pub const ANSWER_BYTES_MAX: usize = 160 << 20;

/// The cluster's name.
const CLUSTER_HEADER: &str = "quiver-cluster";
const KEY_HEADER: &str = "api-key";

/// What nodes authenticate to each other with.
#[derive(Clone)]
pub struct Credentials {
    /// The cluster's name.
    pub cluster: String,
    /// The API key with full access, if authentication is on.
    pub key: Option<String>,
    /// A second key that is accepted from other nodes, for key rotation.
    pub alt_key: Option<String>,
    /// Encryption, for which nodes show certificates, too.
    pub tls: Option<PeerTls>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// Adds the credentials to every request.
#[derive(Clone)]
struct CredentialsInterceptor(Credentials);

impl Interceptor for CredentialsInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let value = |text: &str| text.parse().map_err(|_| Status::internal("the API key is not a valid header value"));
        request.metadata_mut().insert(CLUSTER_HEADER, value(&self.0.cluster)?);
        if let Some(key) = &self.0.key {
            request.metadata_mut().insert(KEY_HEADER, value(key)?);
        }
        Ok(request)
    }
}

fn kind_to_pb(kind: MessageKind) -> pb::Ask {
    match kind {
        MessageKind::Append => pb::Ask::Append,
        MessageKind::Heartbeat => pb::Ask::Beat,
        MessageKind::Vote => pb::Ask::Vote,
        MessageKind::PreVote => pb::Ask::PreVote,
        MessageKind::TransferLeader => pb::Ask::Lead,
        MessageKind::Propose => pb::Ask::Propose,
        MessageKind::ReadIndex => pb::Ask::ReadIndex,
        MessageKind::Change => pb::Ask::Change,
        MessageKind::Room => pb::Ask::Room,
        MessageKind::Sleep => pb::Ask::Sleep,
        MessageKind::Contact => pb::Ask::Contact,
        MessageKind::Lease => pb::Ask::Lease,
    }
}

fn kind_from_pb(ask: pb::Ask) -> Option<MessageKind> {
    Some(match ask {
        pb::Ask::Unknown => return None,
        pb::Ask::Append => MessageKind::Append,
        pb::Ask::Beat => MessageKind::Heartbeat,
        pb::Ask::Vote => MessageKind::Vote,
        pb::Ask::PreVote => MessageKind::PreVote,
        pb::Ask::Lead => MessageKind::TransferLeader,
        pb::Ask::Propose => MessageKind::Propose,
        pb::Ask::ReadIndex => MessageKind::ReadIndex,
        pb::Ask::Change => MessageKind::Change,
        pb::Ask::Room => MessageKind::Room,
        pb::Ask::Sleep => MessageKind::Sleep,
        pb::Ask::Contact => MessageKind::Contact,
        pb::Ask::Lease => MessageKind::Lease,
    })
}
