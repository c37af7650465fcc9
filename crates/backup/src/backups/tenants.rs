//! Selects the shard keys of a restore, and reports those that cannot be restored.

use std::collections::{BTreeMap, BTreeSet};

use quiver_cluster::{Collection, MetaState, PartKey};
use quiver_model::collection::ShardKey;

use crate::{EngineError, Error};

/// The number of shard keys that a message names.
pub(super) const NAMED_MAX: usize = 100;

/// The shard keys that a restore is limited to.
#[derive(Clone, Debug)]
pub enum RestoredKeys {
    /// Only these keys are restored.
    Only(BTreeSet<ShardKey>),
    /// All other keys are restored.
    Except(BTreeSet<ShardKey>),
}

impl RestoredKeys {
    /// Returns the keys of an archived collection that are left out. An unknown key is an error, because it may be misspelled.
    pub(super) fn left_out(&self, state: &MetaState, collection: &Collection) -> Result<BTreeSet<ShardKey>, Error> {
        let (all, name) = (state.shard_keys(collection), &collection.name);
        let (named, left_out) = match self {
            RestoredKeys::Only(keys) => (keys, &all - keys),
            RestoredKeys::Except(keys) => (keys, keys.clone()),
        };
        let why = if all.is_empty() {
            format!("{name} had no shard keys at that time")
        } else if !named.is_subset(&all) {
            format!("{name} did not have {} at that time", listed(named.difference(&all)))
        } else if left_out == all {
            format!("{name} had no other shard keys at that time")
        } else {
            return Ok(left_out);
        };
        Err(Error::BackupMissing { why })
    }
}

pub(super) fn listed<'a>(mut keys: impl Iterator<Item = &'a ShardKey>) -> String {
    let named: Vec<String> = keys.by_ref().take(NAMED_MAX).map(ShardKey::to_string).collect();
    let (plural, more) = (if named.len() > 1 { "s" } else { "" }, keys.next().map_or("", |_| " and more"));
    format!("the shard key{plural} {}{more}", named.join(", "))
}

/// The parts of a collection that cannot be restored, and why.
#[derive(Default)]
pub(super) struct Failures(pub(super) BTreeMap<PartKey, Error>);

impl Failures {
    /// Fails a restore that needs all parts, if any has failed.
    pub(super) fn check_none(self) -> Result<(), Error> {
        // This error has the times of the gap, which tell the operator what to do.
        if let Some(gap) = self.0.values().next()
            && self.0.values().all(|error| matches!(error, Error::NotArchived(_)))
        {
            return Err(gap.clone());
        }
        self.check("Nothing was changed. To restore the other keys, use `except_shard_keys` (--except-shard-key)")
    }

    /// Returns an error that names the keys, with the cause and the kind of the first failure.
    pub(super) fn check(mut self, outcome: &str) -> Result<(), Error> {
        let keys = listed(self.0.keys().flatten());
        let Some((key, error)) = self.0.pop_first() else { return Ok(()) };
        let text = |why: String| format!("cannot restore {keys}: {why}. {outcome}");
        Err(match error {
            error if key.is_none() => error,
            Error::ArchiveBehind { why, until } => Error::ArchiveBehind { why: text(why), until },
            Error::BackupFailed { why } => Error::BackupFailed { why: text(why) },
            Error::BackupMissing { .. } | Error::NotArchived(_) => {
                Error::BackupMissing { why: text(error.to_string()) }
            }
            Error::Engine(EngineError::Unavailable { why }) => EngineError::Unavailable { why: text(why) }.into(),
            error => EngineError::Unavailable { why: text(error.to_string()) }.into(),
        })
    }
}
