//! What a replica remembers of the commands that it applied last ([`crate::operations`]), saved while its node is stopped.
//!
//! After a clean stop nothing of the log is applied again. Without this, nobody could tell what became of a command whose answer
//! was lost if all replicas were stopped meanwhile.
//!
//! What is saved counts if the state is at the same entry of the log. The log up to there never changes. So it is no less true
//! after a crash, or after a time with an older version, which leaves it as it is.

use std::io;

use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};

use crate::encoding::LogId;
use crate::log_store::io_error;
use crate::operations::{Operations, Remembered};
use crate::wire;

/// Name in `raftdb`.
fn entry(shard: ShardId) -> String {
    format!("operations {shard}")
}

/// Saves what is remembered, in the place of what was saved before.
pub(crate) fn save(logs: &LogDb, shard: ShardId, operations: &Operations) -> io::Result<()> {
    match operations.remembered() {
        Some(remembered) => logs.put_node_entry(&entry(shard), &wire::encode(&remembered)?).map_err(io_error),
        None => remove(logs, shard).map_err(io_error),
    }
}

/// Takes back what was saved, if the state is still at its entry: `applied`.
pub(crate) fn restore(
    logs: &LogDb,
    shard: ShardId,
    applied: Option<LogId>,
    operations: &Operations,
) -> Result<(), StorageError> {
    // A later version may save it in another format.
    let saved = logs.node_entry(&entry(shard))?.and_then(|bytes| wire::decode::<Remembered>(&bytes).ok());
    if let Some(saved) = saved.filter(|saved| Some(saved.upto) == applied) {
        operations.restore(saved);
    }
    Ok(())
}

/// Removes what was saved.
pub(crate) fn remove(logs: &LogDb, shard: ShardId) -> Result<(), StorageError> {
    match logs.node_entry(&entry(shard))? {
        Some(_) => logs.remove_node_entry(&entry(shard)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quiver_runtime::timing::OUTCOME_ASKED_MAX;

    use super::*;
    use crate::encoding::{OperationId, log_id};
    use crate::operations::{CommandRequest, Lookup};
    use crate::term::Term;
    use crate::testing::{SHARD, open_logs};
    use crate::{Proposed, runtime, simulation};

    const ID: OperationId = OperationId { process: 9, number: 1 };

    /// Has applied a command at index 5, and another entry.
    fn operations() -> Operations {
        let operations = Operations::default();
        operations.reset(Some(log_id(Term(1), 3)));
        operations.remember(ID, Proposed { index: 5, reply: vec![7] });
        operations.note_applied(log_id(Term(2), 6));
        operations
    }

    /// What a replica that starts at `applied` knows of the command, which was sent when the log ended at index 4.
    fn known(logs: &LogDb, applied: Option<LogId>) -> &'static str {
        let operations = Arc::new(Operations::default());
        operations.reset(applied);
        restore(logs, SHARD, applied, &operations).unwrap();
        match operations.look_up(&CommandRequest { id: ID, min_index: 5, command: bytes::Bytes::new() }) {
            Lookup::Applied(Proposed { index: 5, reply }) if reply == [7] => "applied",
            Lookup::Forgotten { .. } => "forgotten",
            _ => "new",
        }
    }

    #[test]
    fn what_is_saved_counts_at_its_entry_only() {
        let folder = tempfile::tempdir().unwrap();
        let logs = open_logs(folder.path());
        assert_eq!(known(&logs, Some(log_id(Term(2), 6))), "forgotten");
        save(&logs, SHARD, &operations()).unwrap();
        for _ in 0..2 {
            // The state may be older after a crash, and newer after a time with an older version.
            for applied in [log_id(Term(2), 5), log_id(Term(2), 7), log_id(Term(3), 6)] {
                assert_eq!(known(&logs, Some(applied)), "forgotten");
            }
            assert_eq!(known(&logs, Some(log_id(Term(2), 6))), "applied");
        }
        logs.put_node_entry(&entry(SHARD), b"another format").unwrap();
        assert_eq!(known(&logs, Some(log_id(Term(2), 6))), "forgotten");
    }

    #[test]
    fn nothing_is_saved_that_nobody_asks_for() {
        simulation::in_simulated_time(async {
            let folder = tempfile::tempdir().unwrap();
            let (logs, operations) = (open_logs(folder.path()), operations());
            runtime::sleep(OUTCOME_ASKED_MAX).await;
            save(&logs, SHARD, &operations).unwrap();
            assert!(logs.node_entry(&entry(SHARD)).unwrap().is_some());
            runtime::sleep(OUTCOME_ASKED_MAX).await;
            save(&logs, SHARD, &operations).unwrap();
            assert!(logs.node_entry(&entry(SHARD)).unwrap().is_none());
        });
    }
}
