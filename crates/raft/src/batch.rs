//! Which entries of a log are applied together, by replicas and by restores.

use crate::{APPLY_BYTES_MAX, Committed, StateMachine};

/// Entries in one apply.
const APPLY_ENTRIES_MAX: usize = 1024;

/// The size of a batch: of entries that are applied together.
#[derive(Default)]
pub(crate) struct BatchSize {
    entries: usize,
    /// As [`StateMachine::apply_bytes`].
    bytes: usize,
}

impl BatchSize {
    /// Counts the next entry of the log. Returns whether the batch has room for it; otherwise it begins the next one.
    pub(crate) fn add(&mut self, machine: &dyn StateMachine, entry: &Committed<'_>) -> bool {
        let bytes = entry.command.map_or(0, |command| machine.apply_bytes(command));
        let of_all = self.bytes.saturating_add(bytes);
        let has_room = self.entries < APPLY_ENTRIES_MAX && of_all <= APPLY_BYTES_MAX;
        *self = match has_room {
            true => BatchSize { entries: self.entries + 1, bytes: of_all },
            false => BatchSize { entries: 1, bytes },
        };
        has_room
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use openraft::EntryPayload;
    use openraft::storage::RaftStateMachine;
    use parking_lot::Mutex;
    use proptest::collection::vec;
    use proptest::option::weighted;
    use proptest::prelude::*;
    use quiver_storage::StorageError;
    use tokio::sync::mpsc;

    use super::*;
    use crate::applier::{Applier, Progress};
    use crate::encoding::{Command, Entry, log_id};
    use crate::term::Term;
    use crate::{ArchivedEntry, Position, apply_archived};

    /// A command that turns out to need too much memory to be applied with others.
    const DECLINED: u32 = 9_001;

    /// Records what it gets together: how many bytes each entry takes, which is what a command consists of.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<Vec<usize>>>);

    impl StateMachine for Recorder {
        fn apply(&self, entries: &[Committed<'_>], _: &Position) -> Result<Vec<Vec<u8>>, StorageError> {
            let bytes = |entry: &Committed<'_>| entry.command.map_or(0, |command| self.apply_bytes(command));
            self.0.lock().push(entries.iter().map(bytes).collect());
            Ok(entries.iter().filter_map(|entry| entry.command).map(|_| Vec::new()).collect())
        }

        fn apply_together(
            &self,
            entries: &[Committed<'_>],
            at: &Position,
        ) -> Result<Option<Vec<Vec<u8>>>, StorageError> {
            let is_declined = entries.iter().any(|entry| entry.command == Some(&DECLINED.to_le_bytes()));
            (!is_declined).then(|| self.apply(entries, at)).transpose()
        }

        fn apply_bytes(&self, command: &[u8]) -> usize {
            u32::from_le_bytes(command.try_into().unwrap()) as usize
        }

        fn position(&self) -> Result<Option<Position>, StorageError> {
            Ok(None)
        }

        fn flush(&self) -> Result<(), StorageError> {
            Ok(())
        }

        fn export(&self, _: &Path) -> Result<Position, StorageError> {
            unreachable!("nobody asks for a snapshot")
        }

        fn import(&self, _: &Path, _: &Position) -> Result<(), StorageError> {
            unreachable!("nobody sends a snapshot")
        }
    }

    fn applied_by_replica(log: &[Option<Vec<u8>>]) -> Vec<Vec<usize>> {
        let machine = Arc::new(Recorder::default());
        let (in_use, _) = mpsc::channel(1);
        let mut applier = Applier::new(machine.clone(), Arc::new(Progress::new(1_000, 1_000)), in_use).unwrap();
        let entries = (0..).zip(log.to_vec()).map(|(index, command)| {
            let command = command.map(|bytes| EntryPayload::Normal(Command { id: None, bytes: bytes.into() }));
            Ok((Entry { log_id: log_id(Term(1), index), payload: command.unwrap_or(EntryPayload::Blank) }, None))
        });
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(applier.apply(futures::stream::iter(entries))).unwrap();
        machine.0.lock().clone()
    }

    fn applied_by_restore(log: &[Option<Vec<u8>>]) -> Vec<Vec<usize>> {
        let machine = Recorder::default();
        let entries = (0..).zip(log.to_vec()).map(|(index, command)| ArchivedEntry { index, sent_at: None, command });
        apply_archived(&machine, &entries.collect::<Vec<_>>()).unwrap();
        machine.0.into_inner()
    }

    #[test]
    fn a_batch_that_is_declined_is_applied_entry_by_entry() {
        let log = [1, DECLINED, 2, 5_000_000, 3, 4].map(|bytes: u32| Some(bytes.to_le_bytes().to_vec()));
        let expected = [vec![1], vec![DECLINED as usize], vec![2], vec![5_000_000], vec![3, 4]];
        assert_eq!((applied_by_replica(&log), applied_by_restore(&log)), (expected.to_vec(), expected.to_vec()));
    }

    proptest! {
        #[test]
        fn replicas_and_restores_apply_as_many_entries_together_as_there_is_room_for(
            // Most are so small that a batch reaches either limit.
            bytes in vec(weighted(0.9, prop_oneof![999 => 0..9_000_u32, 1 => DECLINED + 1..9_000_000]), 0..4_000),
        ) {
            let log: Vec<_> = bytes.iter().map(|bytes| bytes.map(|bytes| bytes.to_le_bytes().to_vec())).collect();
            let (batches, of_restore) = (applied_by_replica(&log), applied_by_restore(&log));
            prop_assert_eq!(&batches, &of_restore);
            let all: Vec<usize> = bytes.iter().map(|bytes| bytes.unwrap_or(0) as usize).collect();
            prop_assert_eq!(batches.concat(), all);
            let has_room = |batch: &[usize]| batch.len() <= 1_024 && batch.iter().sum::<usize>() <= APPLY_BYTES_MAX;
            prop_assert!(batches.iter().all(|batch| batch.len() == 1 || has_room(batch)));
            prop_assert!(batches.windows(2).all(|pair| !has_room(&[&pair[0][..], &pair[1][..1]].concat())));
        }
    }
}
