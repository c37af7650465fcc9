//! Which terms the committed entries of a group have. A replica keeps this after it has purged the entries.
//!
//! [Terms](crate::term) are unique, and they never decrease along a log. Two replicas therefore belong to the same history exactly if
//! their entries can be put into one such order.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};
use serde::{Deserialize, Serialize};

use crate::encoding::{LogId, decode_entry, log_id};
use crate::group::Group;
use crate::log_store::io_error;
use crate::term::Term;
use crate::{runtime, wire};

/// The number of terms that are remembered. A replica that has missed more elections may be overwritten although it has diverged.
const TERMS_MAX: usize = 128;
/// A history is saved at most this often. After a crash, later entries count as uncommitted.
const SAVE_INTERVAL: Duration = Duration::from_millis(100);

/// The first and the last known index of each term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History(BTreeMap<Term, (u64, u64)>);

impl History {
    pub(crate) fn add(&mut self, id: LogId) {
        let (first, last) = self.0.entry(id.leader_id.term).or_insert((id.index, id.index));
        (*first, *last) = (id.index.min(*first), id.index.max(*last));
        if self.0.len() > TERMS_MAX {
            self.0.pop_first();
        }
    }

    /// Returns the first and the last entry of each term, in order.
    pub(crate) fn bounds(&self) -> impl DoubleEndedIterator<Item = LogId> {
        self.0.iter().flat_map(|(term, (first, last))| [log_id(*term, *first), log_id(*term, *last)])
    }

    /// Returns whether no log can have both this entry and those of the history.
    pub(crate) fn contradicts(&self, id: LogId) -> bool {
        let term = id.leader_id.term;
        let earlier = self.0.range(..term).next_back();
        let later = self.0.range(term..).find(|(other, _)| **other != term);
        earlier.is_some_and(|(_, (_, last))| *last >= id.index)
            || later.is_some_and(|(_, (first, _))| *first <= id.index)
    }

    /// Adds the entries of a log that follow the history, up to `last`. It reads only a few entries per term.
    pub(crate) fn add_log(&mut self, logs: &LogDb, shard: ShardId, last: LogId) -> io::Result<()> {
        let mut unknown = vec![(self.bounds().next_back().unwrap_or(log_id(Term::ZERO, 0)), last)];
        self.add(last);
        while let Some((from, to)) = unknown.pop() {
            let middle = from.index.midpoint(to.index);
            if from.leader_id != to.leader_id
                && middle > from.index
                && let Some(record) = logs.read(shard, middle..to.index, 1).map_err(io_error)?.pop()
            {
                let middle = decode_entry(record)?.log_id;
                self.add(middle);
                unknown.extend([(from, middle), (middle, to)]);
            }
        }
        Ok(())
    }

    /// Returns the saved history of a replica. It is empty if an earlier version has written the replica.
    pub(crate) fn read(logs: &LogDb, shard: ShardId) -> Result<History, StorageError> {
        Ok(logs.node_entry(&entry(shard))?.and_then(|bytes| wire::decode(&bytes).ok()).unwrap_or_default())
    }
}

impl Extend<LogId> for History {
    fn extend<T: IntoIterator<Item = LogId>>(&mut self, ids: T) {
        ids.into_iter().for_each(|id| self.add(id));
    }
}

/// Returns the name of a replica's history in `raftdb`.
pub(crate) fn entry(shard: ShardId) -> String {
    format!("history {shard}")
}

/// Saves a replica's history, without a sync.
pub(crate) fn save(group: &Group) {
    let bytes = wire::encode(&*group.progress.history.lock());
    if let Err(error) = bytes.and_then(|bytes| group.logs.put_node_entry(&entry(group.shard), &bytes).map_err(io_error))
    {
        tracing::debug!(shard = %group.shard, %error, "cannot save the history of a replica");
    }
}

/// Saves a replica's history whenever it has grown. It runs until it is aborted.
pub(crate) async fn keep_saved(group: Group) {
    loop {
        group.progress.history_grown.notified().await;
        // It must not write after the group has been removed.
        if let Some(_in_use) = group.in_use.upgrade() {
            save(&group);
        }
        runtime::sleep(SAVE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use proptest::prelude::*;

    use super::*;
    use crate::encoding::{Entry, encode_entry};
    use crate::testing::{SHARD, open_logs};

    fn ids(terms: &[u64]) -> impl Iterator<Item = LogId> {
        terms.iter().zip(0..).map(|(term, index)| log_id(Term(*term), index))
    }

    fn history(terms: &[u64]) -> History {
        let mut history = History::default();
        history.extend(ids(terms));
        history
    }

    proptest! {
        #[test]
        fn two_logs_contradict_each_other_unless_one_begins_with_the_other(
            mut one in prop::collection::vec(0..4u64, 0..6),
            mut other in prop::collection::vec(0..4u64, 0..6),
        ) {
            one.sort_unstable();
            other.sort_unstable();
            let contradicts = history(&other).bounds().any(|id| history(&one).contradicts(id));
            prop_assert_eq!(contradicts, !one.starts_with(&other) && !other.starts_with(&one));
        }
    }

    #[test]
    fn all_terms_of_a_log_are_found() {
        let (folder, terms) = (tempfile::tempdir().unwrap(), [0, 1, 1, 1, 1, 2, 5, 5, 5, 5, 5, 6, 6]);
        let logs = open_logs(folder.path());
        let records = ids(&terms).map(|log_id| encode_entry(&Entry { log_id, payload: EntryPayload::Blank }).unwrap());
        logs.append(SHARD, &records.collect::<Vec<_>>()).unwrap();
        let mut found = history(&terms[..3]);
        found.add_log(&logs, SHARD, ids(&terms).last().unwrap()).unwrap();
        assert_eq!(found, history(&terms));
    }
}
