//! Dropped vectors as of the shard's log, and the removal of their data.
//!
//! The `meta` group decides which vectors a collection has, and the shard's own log from which entry on a vector is
//! dropped:
//! - Entries use stored names, which include the incarnation of the vector that the writer has checked.
//! - After the `meta` group has dropped incarnation `n` of a name, [`encode_dropped`] is proposed to every shard: from
//!   that entry on, `n + 1` vectors of the name are dropped. A write with a later incarnation has the same effect.
//! - Later entries ignore vectors of dropped incarnations; the rest of them is applied.
//!
//! So the effect of an entry depends only on the log before it. A write that is concurrent with the drop of its vector,
//! or with a drop and a new vector of that name, has the effect it would have had before.
//!
//! Reads, later entries and indexes ignore the data of dropped vectors. Index threads remove it in small steps; after a
//! crash, opening the shard finds what is left.

use std::collections::BTreeMap;

use quiver_model::vector::{Incarnation, split_stored_name, stored_name};
use quiver_model::{PointId, VectorName};
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::state_entry::StateEntry;

/// Keys visited in one step of the removal.
const SWEEP_KEYS_MAX: usize = 1_024;

/// How many vectors of each name have been dropped, as of an entry of the log. Names without any are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dropped(BTreeMap<VectorName, Incarnation>);

impl StateEntry for Dropped {
    const NAME: &'static [u8] = b"dropped_vectors";
    const FORMAT: u8 = 1;
    const WHAT: &'static str = "dropped vectors";
}

impl Dropped {
    fn count(&self, name: &str) -> Incarnation {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// The stored name of the current vector with this name.
    pub(crate) fn stored_name(&self, name: &str) -> VectorName {
        stored_name(name, self.count(name))
    }

    /// Whether the vector of this stored name has not been dropped.
    pub(crate) fn is_live(&self, stored: &str) -> bool {
        let (name, incarnation) = split_stored_name(stored);
        incarnation >= self.count(name)
    }

    /// Whether the vector of this stored name is the current one with its name.
    pub(crate) fn is_current(&self, stored: &str) -> bool {
        let (name, incarnation) = split_stored_name(stored);
        incarnation == self.count(name)
    }

    /// Records that a write contains this vector, so earlier ones with its name have been dropped. Returns whether that
    /// was new.
    pub(crate) fn observe(&mut self, stored: &str) -> bool {
        let (name, incarnation) = split_stored_name(stored);
        self.raise(name, incarnation)
    }

    /// Records that at least `count` vectors of this name have been dropped. Returns whether that was new.
    pub(crate) fn raise(&mut self, name: &str, count: Incarnation) -> bool {
        let is_new = count > self.count(name);
        if is_new {
            self.0.insert(name.to_owned(), count);
        }
        is_new
    }
}

/// Progress of the removal of dropped vectors.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    is_due: bool,
    /// The point to continue from; `None`: the first.
    from: Option<PointId>,
}

impl Sweep {
    /// Starts again at the first point.
    pub(crate) fn restart(&mut self) {
        *self = Sweep { is_due: true, from: None };
    }
}

impl Shard {
    /// Whether the shard's log still lacks some of the drops in `wanted`, which are counted by name.
    pub fn is_missing_drops(&self, wanted: &BTreeMap<VectorName, Incarnation>) -> bool {
        let metadata = self.metadata.load();
        wanted.iter().any(|(name, count)| metadata.dropped.count(name) < *count)
    }

    /// Whether data of dropped vectors may still be stored.
    pub fn has_dropped_bytes(&self) -> bool {
        self.maintenance.sweep.try_lock().is_none_or(|sweep| sweep.is_due)
    }

    /// Removes data of dropped vectors, visiting about `budget` keys. Returns how many were visited; 0 means that there
    /// is nothing to do, or that another thread does it.
    pub(crate) fn sweep_dropped(&self, budget: usize) -> usize {
        let mut done = 0;
        while done < budget {
            let Some(mut sweep) = self.maintenance.sweep.try_lock() else { break };
            if !sweep.is_due {
                break;
            }
            let dropped = self.metadata.load().dropped.clone();
            let removed =
                self.store.remove_vectors(sweep.from.clone(), SWEEP_KEYS_MAX, &|stored| !dropped.is_live(stored));
            // The next step tries again; reads and writes report errors of the store.
            let Ok(next) = removed else { break };
            *sweep = Sweep { is_due: next.is_some(), from: next };
            done += SWEEP_KEYS_MAX;
        }
        done
    }
}
