//! The types that openraft is instantiated with, and their stored format.
//!
//! Stored format (integers are little-endian; `storage` adds format versions and checksums):
//! - log id: term u64, index u64;
//! - vote: term u64, node u64, committed u8;
//! - entry: kind u8 (0 blank, 1 command, 2 membership, 3 command with an id), term u64, then the command's id if it has
//!   one (process u64, number u64), then the command's bytes or the membership. The index is the entry's key;
//! - position: format version u8, flag u8 and log id if it is 1, then the stored membership.
//!
//! Memberships are postcard of openraft's own serde form: they are rare, small, and read by this module only.

use std::{fmt, io};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::impls::{BasicNode, leader_id_std};
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership, StoredMembership};
use quiver_storage::LogRecord;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Position;
use crate::runtime::Runtime;
use crate::term::Term;

/// A node's id: random, chosen at its first start and stored with its logs.
pub(crate) type NodeId = u64;

/// Identifies a command across retries. See [`crate::operations`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct OperationId {
    /// The sending process: a random number, drawn when it starts, and again when its clock is set back.
    pub(crate) process: u64,
    /// When it was sent, in microseconds since 1970, or one more than its last command's. The first version counts from 0.
    pub(crate) number: u64,
}

/// A command as the proposer encoded it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command {
    /// `None`: the command is never retried.
    pub(crate) id: Option<OperationId>,
    #[serde(serialize_with = "serialize_bytes", deserialize_with = "deserialize_bytes")]
    pub(crate) bytes: Bytes,
}

// openraft requires serde for commands, although the log and the messages between nodes use `EncodedEntry`.
fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    bytes.serialize(serializer)
}

fn deserialize_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Vec::<u8>::deserialize(deserializer).map(Bytes::from)
}

/// A reply as the state machine encoded it; empty for entries without a command.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply(pub(crate) Vec<u8>);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.bytes.len())
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reply of {} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Command,
        R = Reply,
        NodeId = NodeId,
        Node = BasicNode,
        Term = Term,
        LeaderId = leader_id_std::LeaderId<Term, NodeId>,
        AsyncRuntime = Runtime,
);

pub(crate) type LeaderId = leader_id_std::LeaderId<Term, NodeId>;
pub(crate) type CommittedLeaderId = <LeaderId as RaftLeaderId>::Committed;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type Entry = openraft::Entry<CommittedLeaderId, EntryPayload<Command, NodeId, BasicNode>>;
pub(crate) type StoredMembers = StoredMembership<CommittedLeaderId, NodeId, BasicNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, NodeId, BasicNode>;
pub(crate) type Snapshot = openraft::Snapshot<CommittedLeaderId, NodeId, BasicNode, crate::applier::SnapshotData>;

const ENTRY_BLANK: u8 = 0;
const ENTRY_COMMAND: u8 = 1;
const ENTRY_MEMBERSHIP: u8 = 2;
const ENTRY_OPERATION: u8 = 3;

fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

fn split_u64(bytes: &[u8]) -> io::Result<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk().ok_or_else(|| malformed("a stored Raft record is too short"))?;
    Ok((u64::from_le_bytes(*number), rest))
}

pub(crate) fn log_id(term: Term, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderId::new(term), index }
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Vec<u8> {
    let mut out = log_id.leader_id.term.0.to_le_bytes().to_vec();
    out.extend_from_slice(&log_id.index.to_le_bytes());
    out
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> io::Result<LogId> {
    let (log_id, rest) = split_log_id(bytes)?;
    if rest.is_empty() { Ok(log_id) } else { Err(malformed("a log id has more than 16 bytes")) }
}

fn split_log_id(bytes: &[u8]) -> io::Result<(LogId, &[u8])> {
    let (term, rest) = split_u64(bytes)?;
    let (index, rest) = split_u64(rest)?;
    Ok((log_id(Term(term), index), rest))
}

/// Encoded size of a command's id.
pub(crate) const OPERATION_ID_BYTES: usize = 16;

pub(crate) fn encode_operation_id(id: OperationId) -> [u8; OPERATION_ID_BYTES] {
    // As one little-endian integer, so `process` comes first.
    (u128::from(id.number) << 64 | u128::from(id.process)).to_le_bytes()
}

pub(crate) fn split_operation_id(bytes: &[u8]) -> io::Result<(OperationId, &[u8])> {
    let (process, rest) = split_u64(bytes)?;
    let (number, rest) = split_u64(rest)?;
    Ok((OperationId { process, number }, rest))
}

pub(crate) fn encode_vote(vote: &Vote) -> Vec<u8> {
    let mut out = vote.leader_id.term.0.to_le_bytes().to_vec();
    out.extend_from_slice(&vote.leader_id.voted_for.to_le_bytes());
    out.push(u8::from(vote.committed));
    out
}

pub(crate) fn decode_vote(bytes: &[u8]) -> io::Result<Vote> {
    let (term, rest) = split_u64(bytes)?;
    let (voted_for, rest) = split_u64(rest)?;
    let [committed @ (0 | 1)] = rest else { return Err(malformed("a vote does not end in 0 or 1")) };
    Ok(Vote { leader_id: LeaderId { term: Term(term), voted_for }, committed: *committed == 1 })
}

/// An entry in its stored format. It is kept in two parts, so that it can share the bytes of its command.
pub(crate) struct EncodedEntry {
    pub(crate) index: u64,
    header: Vec<u8>,
    body: Bytes,
}

impl EncodedEntry {
    pub(crate) fn new(entry: &Entry) -> io::Result<EncodedEntry> {
        let (kind, id, body) = match &entry.payload {
            EntryPayload::Blank => (ENTRY_BLANK, None, Bytes::new()),
            EntryPayload::Normal(Command { id: None, bytes }) => (ENTRY_COMMAND, None, bytes.clone()),
            EntryPayload::Normal(Command { id: Some(id), bytes }) => (ENTRY_OPERATION, Some(*id), bytes.clone()),
            EntryPayload::Membership(membership) => {
                (ENTRY_MEMBERSHIP, None, postcard::to_vec(membership).map_err(io::Error::other)?.into())
            }
        };
        let mut header = Vec::with_capacity(1 + 8 + OPERATION_ID_BYTES);
        header.push(kind);
        header.extend_from_slice(&entry.log_id.leader_id.term.0.to_le_bytes());
        if let Some(id) = id {
            header.extend_from_slice(&encode_operation_id(id));
        }
        Ok(EncodedEntry { index: entry.log_id.index, header, body })
    }

    /// The stored bytes are the concatenation of these parts.
    pub(crate) fn parts(&self) -> [&[u8]; 2] {
        [&self.header, &self.body]
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.header.len() + self.body.len()
    }
}

/// Returns the record that the log would return for `entry`.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn encode_entry(entry: &Entry) -> io::Result<LogRecord> {
    EncodedEntry::new(entry).map(|encoded| LogRecord { index: encoded.index, bytes: encoded.parts().concat() })
}

pub(crate) fn decode_entry(record: LogRecord) -> io::Result<Entry> {
    decode_shared_entry(record.index, &record.bytes.into())
}

/// Decodes the entry at `index`. Its command is a slice of `bytes`, not a copy.
pub(crate) fn decode_shared_entry(index: u64, bytes: &Bytes) -> io::Result<Entry> {
    let (kind, rest) = bytes.split_first().ok_or_else(|| malformed("a log entry is empty"))?;
    let (term, body) = split_u64(rest)?;
    let payload = match *kind {
        ENTRY_BLANK => EntryPayload::Blank,
        ENTRY_COMMAND => EntryPayload::Normal(Command { id: None, bytes: bytes.slice_ref(body) }),
        ENTRY_OPERATION => {
            let (id, command) = split_operation_id(body)?;
            EntryPayload::Normal(Command { id: Some(id), bytes: bytes.slice_ref(command) })
        }
        ENTRY_MEMBERSHIP => {
            let membership: Membership<NodeId, BasicNode> =
                postcard::from_bytes(body).map_err(|_| malformed("a membership entry cannot be decoded"))?;
            EntryPayload::Membership(membership)
        }
        _ => return Err(malformed("a log entry has an unknown kind")),
    };
    Ok(Entry::new(log_id(Term(term), index), payload))
}

pub(crate) fn encode_position(applied: Option<&LogId>, members: &StoredMembers) -> io::Result<Position> {
    let mut out = vec![Position::VERSION, u8::from(applied.is_some())];
    if let Some(applied) = applied {
        out.extend_from_slice(&encode_log_id(applied));
    }
    out.extend_from_slice(&postcard::to_vec(members).map_err(io::Error::other)?);
    Ok(Position(out))
}

pub(crate) fn decode_position(position: &Position) -> io::Result<(Option<LogId>, StoredMembers)> {
    split_position(&position.0).map(|(applied, members, _)| (applied, members))
}

/// Decodes the position at the beginning of `bytes`, and returns the rest too.
pub(crate) fn split_position(bytes: &[u8]) -> io::Result<(Option<LogId>, StoredMembers, &[u8])> {
    let (applied, rest) = match bytes {
        [Position::VERSION, 0, rest @ ..] => (None, rest),
        [Position::VERSION, 1, rest @ ..] => split_log_id(rest).map(|(applied, rest)| (Some(applied), rest))?,
        _ => return Err(malformed("a stored position has an unknown format")),
    };
    let (members, rest) =
        postcard::take_from_bytes(rest).map_err(|_| malformed("the membership in a position cannot be decoded"))?;
    Ok((applied, members, rest))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    fn membership() -> Membership<NodeId, BasicNode> {
        let nodes = BTreeMap::from([(5, BasicNode::new("")), (6, BasicNode::new("a:1"))]);
        Membership::new(vec![BTreeSet::from([5])], nodes).unwrap()
    }

    #[test]
    fn stored_format_is_unchanged() {
        let at = log_id(Term(3), 258);
        assert_eq!(hex(&encode_log_id(&at)), "03000000000000000201000000000000");
        let vote = Vote { leader_id: LeaderId { term: Term(3), voted_for: 5 }, committed: true };
        assert_eq!(hex(&encode_vote(&vote)), "0300000000000000050000000000000001");
        let bytes = |payload| hex(&encode_entry(&Entry::new(at, payload)).unwrap().bytes);
        assert_eq!(bytes(EntryPayload::Blank), "000300000000000000");
        let command = |id| EntryPayload::Normal(Command { id, bytes: "hi".into() });
        assert_eq!(bytes(command(None)), "0103000000000000006869");
        let id = OperationId { process: 5, number: 258 };
        assert_eq!(bytes(command(Some(id))), "030300000000000000050000000000000002010000000000006869");
        assert_eq!(bytes(EntryPayload::Membership(membership())), "0203000000000000000101050205000603613a31");
        let members = StoredMembers::new(Some(log_id(Term(1), 0)), membership());
        let position = encode_position(Some(&at), &members).unwrap();
        let want = "01010300000000000000020100000000000001010001010502050006 03613a31".replace(' ', "");
        assert_eq!(hex(&position.0), want);
        assert_eq!(decode_position(&position).unwrap(), (Some(at), members));
    }

    #[test]
    fn a_command_is_not_copied_when_its_entry_is_encoded_or_decoded() {
        for id in [None, Some(OperationId { process: 5, number: 258 })] {
            let bytes = Bytes::from(vec![7; 100]);
            let entry = Entry::new(log_id(Term(3), 1), EntryPayload::Normal(Command { id, bytes: bytes.clone() }));
            assert_eq!(EncodedEntry::new(&entry).unwrap().body.as_ptr(), bytes.as_ptr());
            let record = encode_entry(&entry).unwrap();
            let end = record.bytes.as_ptr_range().end;
            let EntryPayload::Normal(decoded) = decode_entry(record).unwrap().payload else { panic!("no command") };
            assert_eq!(decoded.bytes.as_ptr_range().end, end);
        }
    }

    proptest! {
        #[test]
        fn entries_round_trip(term: u64, index: u64, bytes: Vec<u8>, kind in 0..4u8) {
            let term = Term(term);
            let bytes = Bytes::from(bytes);
            let payload = match kind {
                0 => EntryPayload::Blank,
                1 => EntryPayload::Normal(Command { id: None, bytes }),
                2 => EntryPayload::Normal(Command { id: Some(OperationId { process: term.0, number: index }), bytes }),
                _ => EntryPayload::Membership(membership()),
            };
            let entry = Entry::new(log_id(term, index), payload);
            prop_assert_eq!(decode_entry(encode_entry(&entry).unwrap()).unwrap(), entry);
        }

        #[test]
        fn votes_and_log_ids_round_trip(term: u64, voted_for: u64, committed: bool) {
            let term = Term(term);
            let vote = Vote { leader_id: LeaderId { term, voted_for }, committed };
            prop_assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);
            let at = log_id(term, voted_for);
            prop_assert_eq!(decode_log_id(&encode_log_id(&at)).unwrap(), at);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = (decode_vote(&bytes), decode_log_id(&bytes), decode_position(&Position(bytes.clone())));
            let _ = decode_entry(LogRecord { index: 0, bytes });
        }
    }
}
