//! The released API of the Raft groups.

pub use quiver_raft::{
    APPLY_BYTES_MAX, AnswerError, ArchivedEntry, Change, Committed, Group, GroupMembers, GroupStatus, LeaderHint,
    MemberList, Message, MessageKind, NoRoom, Node, Peer, PendingAnswer, Position, ProposeError, Proposed, RemoteGroup,
    Settings, SnapshotFiles, StartError, StateMachine, Transport, TransportError, apply_archived, node_id,
};
#[cfg(any(test, feature = "testing"))]
pub use quiver_raft::{fuzzing, testing};
