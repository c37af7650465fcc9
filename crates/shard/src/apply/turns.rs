//! Lets the shards of a node take turns at applying large changes.
//!
//! A log entry cannot be refused, and no request is charged for applying it. One shard needs bounded memory for that, but a write goes to
//! many shards at once. A shard that needs several kinds of turn takes them in the order of [`MemoryUse`].

use std::sync::Arc;

use quiver_core::memory::{ApplyTurn, Memory, MemoryUse};
use quiver_storage::StorageError;

use super::{Applier, Entry};
use crate::command::{PART_BYTES_MAX, expanding_bytes_and_vectors, upserted_points};
use crate::state::field_set::BYTES_PER_ENTRY;

/// Decoding takes up to about this many times the size of a command.
const DECODED_PER_ENCODED: usize = 64;
/// An upserted point takes about this much memory until it is written, and each of its vectors this much beside its numbers.
const POINT_BYTES: usize = 1_600;
const VECTOR_BYTES: usize = 256;
/// Hundreds of shards can take this much at once, so it needs no turn.
const SMALL_BYTES: usize = 512 << 10;

/// Returns the memory that a command takes once it is decoded, and the memory of the points that it upserts.
fn memory_of(command: &[u8]) -> (usize, usize) {
    let is_long = command.len() * DECODED_PER_ENCODED > SMALL_BYTES;
    let (bytes, vector_count) = if is_long { expanding_bytes_and_vectors(command) } else { (0, 0) };
    let point_count = upserted_points(command).unwrap_or(0).min(command.len());
    (bytes * DECODED_PER_ENCODED, point_count * POINT_BYTES + vector_count * VECTOR_BYTES)
}

/// The memory that a batch of entries needs. Its commands are decoded one at a time, but their points are written together.
#[derive(Clone, Copy, Default)]
pub(super) struct Needs {
    pub(super) command_bytes: usize,
    pub(super) point_bytes: usize,
}

impl Needs {
    pub(super) fn of(entries: &[Entry<'_>]) -> Needs {
        let add = |needs: Needs, (command, points): (usize, usize)| Needs {
            command_bytes: needs.command_bytes.max(command),
            point_bytes: needs.point_bytes + points,
        };
        entries.iter().filter_map(|entry| entry.command).map(memory_of).fold(Needs::default(), add)
    }
}

impl Applier {
    /// Calls `apply`, which takes `bytes` of memory. If that is much, it first waits for a turn.
    pub(super) fn in_turn<T>(&self, (usage, bytes): (MemoryUse, usize), apply: impl FnOnce() -> T) -> T {
        let Some(memory) = (bytes > SMALL_BYTES).then(|| self.memory()).flatten() else { return apply() };
        let _turn = memory.wait_for_bytes(usage, bytes as u64);
        let applied = apply();
        release(&memory, bytes);
        applied
    }

    /// Returns a function for a scan to call before each few payloads. It ends the scan's turn and waits for the next one, so that a
    /// long scan does not hold up the others.
    pub(super) fn scan_turns(&self) -> impl FnMut() {
        let mut turn = None;
        move || {
            turn.take();
            turn = self.memory().map(|memory| memory.wait_for_turn(MemoryUse::Scans));
        }
    }

    /// Waits for a turn to add this many values or tokens to payload indexes, unless they are few. Hundreds of shards could otherwise all
    /// find enough memory at the same time.
    pub(super) fn turn_for_entries(&self, entry_count: usize) -> Option<ApplyTurn> {
        let bytes = Some(entry_count * BYTES_PER_ENTRY).filter(|bytes| *bytes > SMALL_BYTES)?;
        Some(self.memory()?.wait_for_bytes(MemoryUse::Indexes, bytes as u64))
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
