//! Lets the shards of a node take turns at applying large changes.
//!
//! A log entry cannot be refused, and no request is charged for applying it. One shard needs bounded memory for that, but a write goes to
//! many shards at once. A shard that needs both kinds of turn takes the one for its commands first.

use std::sync::Arc;

use quiver_core::memory::{ApplyTurn, Memory, MemoryUse};

use super::{Applier, Entry};
use crate::command::expanding_bytes;

/// Decoding takes up to about this many times the size of a command.
const DECODED_PER_ENCODED: usize = 64;
/// Smaller commands need no turn.
const LARGE_COMMAND_BYTES: usize = 128 << 10;

impl Applier {
    /// Calls `apply`, but first waits for a turn if one of the commands is large once it is decoded.
    pub(super) fn in_turn<T>(&self, entries: &[Entry<'_>], apply: impl FnOnce() -> T) -> T {
        let large =
            entries.iter().filter_map(|entry| entry.command).filter(|command| command.len() > LARGE_COMMAND_BYTES);
        let bytes = large.map(expanding_bytes).max().unwrap_or(0);
        let Some(memory) = (bytes > LARGE_COMMAND_BYTES).then(|| self.memory()).flatten() else { return apply() };
        let _turn = memory.wait_for_turn(MemoryUse::Commands);
        let applied = apply();
        // The next shard has another thread, which cannot use what this one has freed.
        memory.budget().note_freed((bytes * DECODED_PER_ENCODED) as u64);
        memory.budget().collect_garbage();
        applied
    }

    /// Waits for a turn to change stored payloads. How large they are is known only once they have been read.
    pub(super) fn turn_for_payloads(&self) -> Option<ApplyTurn> {
        Some(self.memory()?.wait_for_turn(MemoryUse::Payloads))
    }

    fn memory(&self) -> Option<Arc<Memory>> {
        self.state.settings.load().memory.clone()
    }
}
