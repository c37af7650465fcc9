//! Dropped vectors as of the shard's log.
//!
//! The `meta` group decides which vectors a collection has, and the shard's own log from which entry on a vector is
//! dropped:
//! - Entries use stored names, which include the incarnation of the vector that the writer has checked.
//! - After the `meta` group has dropped incarnation `n` of a name, [`encode_dropped`](crate::encode_dropped) is proposed to every shard: from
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

use super::State;
use crate::state_entry::StateEntry;

/// How many vectors of each name have been dropped, as of an entry of the log. Names without any are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Dropped(pub(crate) BTreeMap<VectorName, Incarnation>);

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
    pub(crate) is_due: bool,
    /// The point to continue from; `None`: the first.
    pub(crate) from: Option<PointId>,
}

impl Sweep {
    /// Starts again at the first point.
    pub(crate) fn restart(&mut self) {
        *self = Sweep { is_due: true, from: None };
    }
}

impl State {
    pub(crate) fn is_missing_drops(&self, wanted: &BTreeMap<VectorName, Incarnation>) -> bool {
        let metadata = self.metadata.load();
        wanted.iter().any(|(name, count)| metadata.dropped.count(name) < *count)
    }
}
