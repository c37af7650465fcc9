//! Encoding of requests and responses between the replicas of a group.
//!
//! The first byte of every message is a format version. An append is then (integers are little-endian): vote (17
//! bytes), previous log id, committed log id (each a flag u8, then 16 bytes if it is 1), number of entries u32, and for
//! each entry its index u64, length u32 and stored bytes (see [`crate::encoding`]). All other messages are rare or
//! small, and use `postcard`.

use std::io;

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest};
use quiver_model::ShardId;
use quiver_storage::StorageError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::encoding::{self, EncodedEntry, Entry, LogId, NodeId, SnapshotMeta, Types, Vote};
use crate::history::History;
use crate::operations::{CommandRequest, CommandResponse};
use crate::{Peer, Position, ProposeError};

/// The body of a question for the read index whose sender only wants to know whether there is one. Others have no body, and earlier
/// versions do not look at it.
pub(crate) const LEADER_CHECK: &[u8] = b"check";

/// The only supported format version.
const FORMAT: u8 = 2;
/// Encoded size of a vote.
const VOTE_BYTES: usize = 17;
/// Encoded size of a log id.
const LOG_ID_BYTES: usize = 16;
/// In the place of a path in [`RemoteError::OutOfDisk`]: memory has run out. The first version knows no other error for it.
const MEMORY: &str = "memory";
/// In the same place, followed by the reason: the shard is full. Earlier versions answer that there is no room.
const FULL: &str = "a full shard: ";

pub(crate) type Append = AppendEntriesRequest<Types>;

/// The leader's request to another node to take over leadership.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferLeader {
    from: Vote,
    to: NodeId,
    last_log_id: Option<LogId>,
}

impl TransferLeader {
    pub(crate) fn new(request: &TransferLeaderRequest<Types>) -> TransferLeader {
        let last_log_id = request.last_log_id().copied();
        TransferLeader { from: *request.from_leader(), to: *request.to_node_id(), last_log_id }
    }

    pub(crate) fn into_request(self) -> TransferLeaderRequest<Types> {
        TransferLeaderRequest::new(self.from, self.to, self.last_log_id)
    }
}

/// A change of a group's members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds this node as a learner.
    AddLearner(Peer),
    /// Makes these members the voters, by joint consensus. Other voters leave the group.
    SetVoters(std::collections::BTreeSet<u64>),
    /// Removes this learner.
    RemoveLearner(u64),
    /// Transfers leadership to this voter.
    TransferLeader(u64),
}

/// A leader's response to a forwarded request.
pub(crate) type Answer<T> = Result<T, RemoteError>;

/// [`ProposeError`] as it is sent to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RemoteError {
    NoLeader,
    Unavailable(String),
    QueueFull,
    OutOfDisk(String),
    Failed(String),
    Unknown(String),
    Behind,
}

impl From<ProposeError> for RemoteError {
    fn from(error: ProposeError) -> RemoteError {
        match error {
            ProposeError::NoLeader { .. } => RemoteError::NoLeader,
            ProposeError::Unavailable { why, .. } => RemoteError::Unavailable(why.into_owned()),
            ProposeError::QueueFull { .. } => RemoteError::QueueFull,
            ProposeError::Behind { .. } => RemoteError::Behind,
            ProposeError::Storage(error) => match &*error {
                StorageError::OutOfDisk { path } => RemoteError::OutOfDisk(path.to_string_lossy().into_owned()),
                other => RemoteError::Failed(other.to_string()),
            },
            ProposeError::OutOfMemory { .. } => RemoteError::OutOfDisk(MEMORY.to_owned()),
            ProposeError::Full { why, .. } => RemoteError::OutOfDisk(format!("{FULL}{why}")),
            ProposeError::Unknown { why, .. } => RemoteError::Unknown(why),
        }
    }
}

impl RemoteError {
    pub(crate) fn into_error(self, shard: ShardId) -> ProposeError {
        match self {
            RemoteError::NoLeader => ProposeError::NoLeader { shard },
            RemoteError::Unavailable(why) => ProposeError::Unavailable { shard, why: why.into() },
            RemoteError::QueueFull => ProposeError::QueueFull { shard },
            RemoteError::Behind => ProposeError::Behind { shard },
            RemoteError::OutOfDisk(path) if path == MEMORY => ProposeError::OutOfMemory { shard },
            RemoteError::OutOfDisk(path) => match path.strip_prefix(FULL) {
                Some(why) => ProposeError::Full { shard, why: why.to_owned() },
                None => ProposeError::Storage(StorageError::OutOfDisk { path: path.into() }.into()),
            },
            RemoteError::Failed(what) => {
                let path = format!("the leader of shard {shard}").into();
                ProposeError::Storage(StorageError::Failed { path, what }.into())
            }
            RemoteError::Unknown(why) => ProposeError::Unknown { shard, why },
        }
    }
}

fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Encodes a small message.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::serialize_with_flavor(value, vec![FORMAT]).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(body(bytes)?).map_err(|_| malformed("a peer's message cannot be decoded"))
}

/// Decodes a small message that later versions follow with an extension.
pub(crate) fn decode_extended<T: DeserializeOwned, E: DeserializeOwned + Default>(bytes: &[u8]) -> io::Result<(T, E)> {
    let (value, rest) =
        postcard::take_from_bytes(body(bytes)?).map_err(|_| malformed("a peer's message cannot be decoded"))?;
    Ok((value, extension(rest)?))
}

fn extension<E: DeserializeOwned + Default>(rest: &[u8]) -> io::Result<E> {
    match rest.is_empty() {
        true => Ok(E::default()),
        false => postcard::from_bytes(rest).map_err(|_| malformed("the end of a peer's message cannot be decoded")),
    }
}

fn body(bytes: &[u8]) -> io::Result<&[u8]> {
    match bytes.split_first() {
        Some((&FORMAT, body)) => Ok(body),
        _ => Err(malformed("a peer's message has an unsupported format version")),
    }
}

pub(crate) fn encode_append(append: &Append) -> io::Result<Vec<u8>> {
    let records: Vec<EncodedEntry> = append.entries.iter().map(EncodedEntry::new).collect::<io::Result<_>>()?;
    let entry_bytes: usize = records.iter().map(|record| 12 + record.size_bytes()).sum();
    let mut out = Vec::with_capacity(1 + VOTE_BYTES + 2 * (1 + LOG_ID_BYTES) + 4 + entry_bytes);
    out.push(FORMAT);
    out.extend_from_slice(&encoding::encode_vote(&append.vote));
    for log_id in [&append.prev_log_id, &append.leader_commit] {
        out.push(u8::from(log_id.is_some()));
        log_id.iter().for_each(|log_id| out.extend_from_slice(&encoding::encode_log_id(log_id)));
    }
    out.extend_from_slice(&length(records.len())?);
    for record in &records {
        out.extend_from_slice(&record.index.to_le_bytes());
        out.extend_from_slice(&length(record.size_bytes())?);
        record.parts().iter().for_each(|part| out.extend_from_slice(part));
    }
    Ok(out)
}

fn length(len: usize) -> io::Result<[u8; 4]> {
    u32::try_from(len).map(u32::to_le_bytes).map_err(|_| malformed("a message to a peer is too long"))
}

/// Decodes an append. The commands of its entries share the memory of the message.
pub(crate) fn decode_append(bytes: Vec<u8>) -> io::Result<Append> {
    let bytes = Bytes::from(bytes);
    let mut rest = body(&bytes)?;
    let vote = encoding::decode_vote(take(&mut rest, VOTE_BYTES)?)?;
    let (prev_log_id, leader_commit) = (take_log_id(&mut rest)?, take_log_id(&mut rest)?);
    let count = take_number(&mut rest)?;
    let mut entries: Vec<Entry> = Vec::new();
    for _ in 0..count {
        let index = take(&mut rest, 8)?.try_into().map(u64::from_le_bytes).map_err(|_| malformed("an index"))?;
        let len = take_number(&mut rest)?;
        let entry = bytes.slice_ref(take(&mut rest, len)?);
        entries.push(encoding::decode_shared_entry(index, &entry)?);
    }
    if !rest.is_empty() {
        return Err(malformed("a peer's message has trailing bytes"));
    }
    Ok(Append { vote, prev_log_id, entries, leader_commit })
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> io::Result<&'a [u8]> {
    let (head, tail) = rest.split_at_checked(len).ok_or_else(|| malformed("a peer's message is too short"))?;
    *rest = tail;
    Ok(head)
}

fn take_number(rest: &mut &[u8]) -> io::Result<usize> {
    let number = take(rest, 4)?.try_into().map(u32::from_le_bytes).map_err(|_| malformed("a number"))?;
    Ok(number as usize)
}

fn take_log_id(rest: &mut &[u8]) -> io::Result<Option<LogId>> {
    match take(rest, 1)? {
        [0] => Ok(None),
        [1] => encoding::decode_log_id(take(rest, LOG_ID_BYTES)?).map(Some),
        _ => Err(malformed("a flag is neither 0 nor 1")),
    }
}

/// The header of a snapshot: the leader's vote, the position of the files, and the leader's history, which earlier versions ignore.
pub(crate) fn encode_snapshot_head(vote: &Vote, position: &Position, history: &History) -> io::Result<Vec<u8>> {
    postcard::serialize_with_flavor(history, [&[FORMAT], encoding::encode_vote(vote).as_slice(), &position.0].concat())
        .map_err(io::Error::other)
}

pub(crate) fn decode_snapshot_head(bytes: &[u8]) -> io::Result<(Vote, SnapshotMeta, History)> {
    let mut rest = body(bytes)?;
    let vote = encoding::decode_vote(take(&mut rest, VOTE_BYTES)?)?;
    let (last_log_id, last_membership, rest) = encoding::split_position(rest)?;
    Ok((vote, SnapshotMeta { last_log_id, last_membership }, extension(rest)?))
}

/// A command that is sent to the leader: its id, `min_index` (u64), its bytes.
pub(crate) fn encode_command_request(request: &CommandRequest) -> Vec<u8> {
    let CommandRequest { id, min_index, command } = request;
    [&[FORMAT], &encoding::encode_operation_id(*id)[..], &min_index.to_le_bytes(), &command[..]].concat()
}

pub(crate) fn decode_command_request(bytes: Vec<u8>) -> io::Result<CommandRequest> {
    let bytes = Bytes::from(bytes);
    let (id, mut rest) = encoding::split_operation_id(body(&bytes)?)?;
    let min_index = take(&mut rest, 8)?.try_into().map(u64::from_le_bytes).map_err(|_| malformed("an index"))?;
    Ok(CommandRequest { id, min_index, command: bytes.slice_ref(rest) })
}

/// The leader's response to a command.
pub(crate) fn encode_command_response(outcome: Result<CommandResponse, ProposeError>) -> io::Result<Vec<u8>> {
    let answer: Answer<CommandResponse> = outcome.map_err(RemoteError::from);
    encode(&answer)
}

/// Returns the response to a proposal that the leader's node has no room to receive. The sender waits and proposes it again, because other
/// commands of the same write may have been applied.
pub fn overload_response(shard: ShardId) -> Vec<u8> {
    encode_command_response(Err(ProposeError::Behind { shard })).unwrap_or_default()
}
