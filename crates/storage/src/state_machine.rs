//! The interface between a replicated log and the state that it is applied to. The Raft crate calls it, and shards and the cluster
//! metadata implement it, so neither side depends on the other.

use std::path::Path;

use crate::StorageError;

/// How far a state machine has applied the log: last log id and membership, encoded by the Raft crate.
/// Stored by the state machine in the same atomic batch as the entries' effects, or the last of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position(pub Vec<u8>);

impl Position {
    /// The first byte of a position. It is followed by a byte that says whether an entry was applied, then by the term and the index
    /// of that entry, and then by the membership.
    pub const VERSION: u8 = 1;

    /// The log index of the last applied entry.
    pub fn index(&self) -> Option<u64> {
        let log_id = self.0.strip_prefix(&[Position::VERSION, 1])?;
        log_id.get(size_of::<u64>()..)?.first_chunk().copied().map(u64::from_le_bytes)
    }
}

/// One committed log entry.
pub struct Committed<'a> {
    /// The log index: the shard-local sequence number of the change.
    pub index: u64,
    /// The proposed bytes; `None` for Raft's own entries (blank, membership), which only advance the position.
    pub command: Option<&'a [u8]>,
}

/// Commands are applied together while they take at most so many bytes of memory ([`StateMachine::apply_bytes`]).
pub const APPLY_BYTES_MAX: usize = 4 << 20;

/// The replicated state of a group. `apply` is called from one blocking thread at a time; `flush` may run concurrently.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies `entries` in order and stores `position` in the same atomic batch. Deterministic: same log, same state.
    /// Returns one reply per entry that has a command, in order. After an error none of `entries` has taken effect, but for parts
    /// of the first command, which applying it again completes; after [`StorageError::OutOfDisk`] the same entries are retried
    /// once there is disk space.
    fn apply(&self, entries: &[Committed<'_>], position: &Position) -> Result<Vec<Vec<u8>>, StorageError>;
    /// Like [`StateMachine::apply`], but returns `None` without any effect if the commands turn out to need too much memory together,
    /// because the stored data that they change is large. The caller then applies each entry by itself.
    fn apply_together(
        &self,
        entries: &[Committed<'_>],
        position: &Position,
    ) -> Result<Option<Vec<Vec<u8>>>, StorageError> {
        self.apply(entries, position).map(Some)
    }
    /// About how much memory it takes to apply a command. One that takes more than [`APPLY_BYTES_MAX`] is the first in its call of
    /// [`StateMachine::apply`], and may take effect in parts before the position is stored. Applying it again completes it.
    fn apply_bytes(&self, command: &[u8]) -> usize {
        command.len()
    }
    /// The position of the stored state; `None` before the first apply.
    fn position(&self) -> Result<Option<Position>, StorageError>;
    /// Makes everything applied so far durable (an atomic flush); only then may the log behind it be purged.
    fn flush(&self) -> Result<(), StorageError>;
    /// Whether writes sent by other nodes should be retried later. Local writers check this themselves.
    fn is_behind(&self) -> bool {
        false
    }
    /// Whether the command makes room, or needs next to none. Then it may use up half of the disk reserve.
    fn makes_room(&self, _command: &[u8]) -> bool {
        false
    }
    /// Whether there is memory for the effects of a command; `None`: for a whole state from another node.
    fn has_memory(&self, _command: Option<&[u8]>) -> bool {
        true
    }
    /// Fails, with the reason, if the state has reached a limit of its size and the command may add to it.
    fn check_capacity(&self, _command: &[u8]) -> Result<(), String> {
        Ok(())
    }
    /// Writes a consistent copy of the state as files into the empty `folder`. Returns its position. May run concurrently
    /// with `apply`.
    fn export(&self, folder: &Path) -> Result<Position, StorageError>;
    /// Replaces this state with the exported one in `folder`, which is at `position`. Durable and atomic, also after an
    /// error or a crash.
    fn import(&self, folder: &Path, position: &Position) -> Result<(), StorageError>;
    /// Ends a long `apply` or `export` soon, with an error: the group is about to be removed here.
    fn give_up(&self) {}
}
