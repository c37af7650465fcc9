//! Counts the snapshots of each collection that are being made or recovered, and those made since the start.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// Counts of one collection on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCounts {
    /// Being made.
    pub creating: u64,
    /// Being recovered.
    pub recovering: u64,
    /// Made since the process started.
    pub created: u64,
}

/// Counts by collection name. Locked briefly.
#[derive(Clone, Default)]
pub struct Tally(Arc<Mutex<BTreeMap<String, SnapshotCounts>>>);

/// Snapshot work on some collections, which is counted until this is dropped.
pub(super) struct UnderWay {
    tally: Tally,
    names: Vec<String>,
    count: fn(&mut SnapshotCounts) -> &mut u64,
}

impl Tally {
    pub(super) fn create(&self, names: Vec<String>) -> UnderWay {
        self.begin(names, |counts| &mut counts.creating)
    }

    pub(super) fn recover(&self, name: String) -> UnderWay {
        self.begin(vec![name], |counts| &mut counts.recovering)
    }

    fn begin(&self, names: Vec<String>, count: fn(&mut SnapshotCounts) -> &mut u64) -> UnderWay {
        let work = UnderWay { tally: self.clone(), names, count };
        work.change(|counts| *count(counts) += 1);
        work
    }

    /// The counts of existing collections. Those of deleted ones are forgotten once their work has ended.
    pub fn counts(&self, exists: impl Fn(&str) -> bool) -> BTreeMap<String, SnapshotCounts> {
        let mut by_name = self.0.lock();
        by_name.retain(|name, counts| exists(name) || counts.creating + counts.recovering > 0);
        by_name.clone()
    }
}

impl UnderWay {
    /// Counts the snapshots as made.
    pub(super) fn created(self) {
        self.change(|counts| counts.created += 1);
    }

    fn change(&self, change: impl Fn(&mut SnapshotCounts)) {
        let mut by_name = self.tally.0.lock();
        self.names.iter().for_each(|name| change(by_name.entry(name.clone()).or_default()));
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.change(|counts| *(self.count)(counts) -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_counted_while_it_lasts_and_deleted_collections_are_forgotten() {
        let tally = Tally::default();
        let of = |name: &str| tally.counts(|_| true).get(name).copied().unwrap_or_default();
        let making = tally.create(vec!["a".to_owned(), "b".to_owned()]);
        let recovering = tally.recover("a".to_owned());
        assert_eq!(of("a"), SnapshotCounts { creating: 1, recovering: 1, created: 0 });
        making.created();
        assert_eq!(of("a"), SnapshotCounts { creating: 0, recovering: 1, created: 1 });
        assert_eq!(of("b"), SnapshotCounts { creating: 0, recovering: 0, created: 1 });
        drop(tally.create(vec!["b".to_owned()]));
        assert_eq!(of("b").created, 1, "it failed");
        assert_eq!(tally.counts(|_| false).into_keys().collect::<Vec<_>>(), ["a"], "it is being recovered");
        drop(recovering);
        assert!(tally.counts(|_| false).is_empty());
    }
}
