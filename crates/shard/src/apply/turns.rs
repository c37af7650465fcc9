//! Lets the shards of a node take turns at applying large changes.
//!
//! A log entry cannot be refused, and no request is charged for applying it. One shard needs bounded memory for that, but a write goes to
//! many shards at once. A shard that needs both kinds of turn takes the one for its commands first.

use std::sync::Arc;

use quiver_core::memory::{ApplyTurn, Memory, MemoryUse};
use quiver_storage::StorageError;

use super::{Applier, Entry};
use crate::command::{PART_BYTES_MAX, brings_payload, expanding_bytes};

/// Decoding takes up to about this many times the size of a command.
const DECODED_PER_ENCODED: usize = 64;
/// Smaller commands need no turn.
const LARGE_COMMAND_BYTES: usize = 128 << 10;
/// This is the limit for a change of payloads, which hundreds of shards may hold while they wait for their turns at stored points.
const LARGE_PAYLOAD_BYTES: usize = 8 << 10;

impl Applier {
    /// Calls `apply`, but first waits for a turn if one of the commands is large once it is decoded.
    pub(super) fn in_turn<T>(&self, entries: &[Entry<'_>], apply: impl FnOnce() -> T) -> T {
        let is_large = |command: &&[u8]| {
            let bytes_max = if brings_payload(command) { LARGE_PAYLOAD_BYTES } else { LARGE_COMMAND_BYTES };
            command.len() > bytes_max && expanding_bytes(command) > bytes_max
        };
        let bytes = entries.iter().filter_map(|entry| entry.command).filter(is_large).map(expanding_bytes).max();
        let Some((bytes, memory)) = bytes.and_then(|bytes| Some((bytes, self.memory()?))) else { return apply() };
        let _turn = memory.wait_for_commands((bytes * DECODED_PER_ENCODED) as u64);
        let applied = apply();
        release(&memory, bytes * DECODED_PER_ENCODED);
        applied
    }

    /// Waits for a turn to change stored points. How large they are is known only once they have been read.
    pub(super) fn turn_for_payloads(&self) -> Option<ApplyTurn> {
        Some(self.memory()?.wait_for_turn(MemoryUse::Payloads))
    }

    /// Ends a turn after changed payloads of this size have been written.
    pub(super) fn end_turn(&self, _turn: ApplyTurn, bytes: usize) -> Result<(), StorageError> {
        /// There are the old and the new text, a record and a batch.
        const COPIES: usize = 4;
        // A memtable takes a whole batch however large it is, and the store may have three of them.
        if bytes > PART_BYTES_MAX + PART_BYTES_MAX / 8 {
            self.state.store.flush()?;
        }
        self.memory().iter().for_each(|memory| release(memory, bytes * COPIES));
        Ok(())
    }

    fn memory(&self) -> Option<Arc<Memory>> {
        self.state.settings.load().memory.clone()
    }
}

/// Returns freed memory to the system if it is much. The next shard has another thread, which could not use it.
fn release(memory: &Memory, bytes: usize) {
    memory.budget().note_freed(bytes as u64);
    memory.budget().collect_garbage();
}
