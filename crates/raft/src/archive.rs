//! What an archive gets of a group: its log, and how that is read and applied again.
//!
//! An archive is like one more follower. The leader gives it committed entries, and the whole state where the log no longer
//! reaches back to its last entry. The log is kept for it as for a follower, up to a number of bytes.

use std::io;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use quiver_model::datetime::Timestamp;
use quiver_storage::{LogRecord, StorageError};

use crate::batch::BatchSize;
use crate::encoding::{self, Command};
use crate::group::{Group, majority_silence, settled_term};
use crate::{Committed, Position, StateMachine, runtime};

/// What is earlier is no time: the first version counted its commands from 0.
const TIME_MIN: Timestamp = Timestamp(1_000_000_000_000_000);

/// An entry of an archived log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedEntry {
    /// The log index.
    pub index: u64,
    /// When its command was sent, by the clock of the sender. `None`: it has no command, or was written before there was an
    /// archive, or by a node of the first version.
    pub sent_at: Option<Timestamp>,
    /// `None`: an entry of Raft's own.
    pub command: Option<Vec<u8>>,
}

impl ArchivedEntry {
    /// Decodes what [`Group::committed_entries`] returned.
    pub fn decode(record: LogRecord) -> io::Result<ArchivedEntry> {
        let entry = encoding::decode_entry(record)?;
        let (id, command) = match entry.payload {
            EntryPayload::Normal(Command { id, bytes }) => (id, Some(bytes.into())),
            _ => (None, None),
        };
        let sent_at = id.and_then(|id| i64::try_from(id.number).ok()).map(Timestamp).filter(|at| *at >= TIME_MIN);
        Ok(ArchivedEntry { index: entry.log_id.index, sent_at, command })
    }
}

/// Applies consecutive entries of an archived log in batches, as a replica does.
pub fn apply_archived(machine: &dyn StateMachine, entries: &[ArchivedEntry]) -> Result<(), StorageError> {
    // Nobody goes on from here, so it need not be right.
    let position = machine.position()?.unwrap_or(Position(Vec::new()));
    let committed = entries.iter().map(|entry| Committed { index: entry.index, command: entry.command.as_deref() });
    let committed: Vec<Committed<'_>> = committed.collect();
    let mut size = BatchSize::default();
    if let Some(first) = committed.first() {
        size.add(machine, first);
    }
    for batch in committed.chunk_by(|_, next| size.add(machine, next)) {
        if machine.apply_together(batch, &position)?.is_none() {
            batch.chunks(1).try_for_each(|entry| machine.apply(entry, &position).map(drop))?;
        }
    }
    Ok(())
}

impl Group {
    /// Committed entries from `from` on, or from the first one after it that the log still has: about `bytes_max` bytes of them.
    pub fn committed_entries(&self, from: u64, bytes_max: u64) -> Result<Vec<LogRecord>, StorageError> {
        // Keeps the log from being removed meanwhile.
        let Some(_in_use) = self.in_use.upgrade() else {
            let what = format!("the Raft group of shard {} has stopped", self.shard);
            return Err(StorageError::Failed { path: self.logs.folder().to_owned(), what });
        };
        // What is applied is committed.
        self.logs.read(self.shard, from..self.committed_end(), bytes_max)
    }

    /// Returns whether the log still has all committed entries from `from` on, and `is_harmless` holds for each of their commands.
    pub fn has_only(&self, mut from: u64, is_harmless: impl Fn(&[u8]) -> bool) -> bool {
        let end = self.committed_end();
        while from < end {
            let record = self.committed_entries(from, 1).ok().and_then(|mut records| records.pop());
            match record.map(ArchivedEntry::decode) {
                Some(Ok(entry)) if entry.index == from && entry.command.as_deref().is_none_or(&is_harmless) => {
                    from += 1
                }
                _ => return false,
            }
        }
        true
    }

    /// Returns whether a committed entry belongs to another history than this replica.
    pub fn is_of_other_history(&self, record: LogRecord) -> bool {
        encoding::decode_entry(record).is_ok_and(|entry| self.contradicts([entry.log_id]))
    }

    /// The archive has all entries before `end`, so they need not be kept for it.
    pub fn set_archived(&self, end: u64) {
        self.progress.set_archived(end);
    }

    /// The archive has the whole group, which is about to be removed.
    pub fn close_archive(&self) {
        self.progress.close_archive();
    }

    /// Whether there is an archive that is to get more of this group.
    pub fn is_archived(&self) -> bool {
        self.progress.is_archived()
    }

    /// Returns whether the archive lacks entries that a member has just received only as a part of a snapshot. If that member became the
    /// leader now, they would be a gap. An archive that fails must not hold up a move, so this ends after a while.
    pub fn owes_archive(&self) -> bool {
        const OWED_MAX: Duration = Duration::from_secs(30);
        let ends = self.progress.last_transfer.lock().zip(self.progress.archived_end());
        ends.is_some_and(|((at, sent), archived)| archived < sent && runtime::Instant::now() - at < OWED_MAX)
    }

    /// One past the last committed entry that this replica knows.
    pub fn committed_end(&self) -> u64 {
        self.progress.applied_index().map_or(0, |applied| applied + 1)
    }

    /// How long ago this node was sure to lead: its committed entries have all that was acknowledged by then. Another node may lead
    /// by now, and have acknowledged more. `None`: it does not lead, or has not applied yet what earlier leaders committed.
    pub fn last_sure_lead(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        settled_term(&metrics).and_then(|_| majority_silence(&metrics))
    }

    /// About how many bytes of entries the archive lacks. 0 if there is none.
    pub fn unarchived_bytes(&self) -> u64 {
        let Some(archived) = self.progress.archived_end() else { return 0 };
        let kept = self.logs.bounds(self.shard);
        let lacking = self.committed_end().saturating_sub(archived.max(kept.indexes.start));
        let count = kept.indexes.end - kept.indexes.start;
        // At least 1 per entry.
        lacking.max((u128::from(kept.bytes) * u128::from(lacking) / u128::from(count.max(1))) as u64)
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;

    use super::*;
    use crate::encoding::{Entry, OperationId, encode_entry, log_id};

    #[test]
    fn an_entry_tells_when_its_command_was_sent() {
        let decoded = |payload| {
            let record = encode_entry(&Entry::new(log_id(3.into(), 7), payload)).unwrap();
            let ArchivedEntry { index, sent_at, command } = ArchivedEntry::decode(record).unwrap();
            assert_eq!(index, 7);
            (sent_at, command)
        };
        let command = |number: Option<u64>| {
            let id = number.map(|number| OperationId { process: 5, number });
            EntryPayload::Normal(Command { id, bytes: "hi".into() })
        };
        let now = 1_800_000_000_000_000_u64;
        assert_eq!(decoded(EntryPayload::Blank), (None, None));
        assert_eq!(decoded(command(None)), (None, Some(b"hi".to_vec())));
        assert_eq!(decoded(command(Some(258))), (None, Some(b"hi".to_vec())), "of the first version");
        assert_eq!(decoded(command(Some(now))), (Some(Timestamp(now as i64)), Some(b"hi".to_vec())));
    }
}
