//! What an entry of the log says beside its change of points: a precondition, and the time for points that expire. Both are decided
//! where the entry is applied, by the entry and the stored points alone, so all replicas agree.

use quiver_model::collection::Expiry;
use quiver_model::datetime::Timestamp;
use quiver_model::write::Precondition;
use quiver_model::{Condition, Filter, PointId, PointVersion};
use serde::{Deserialize, Serialize};

use crate::command::TextIndexes;

/// A version that no point has: log indexes of commands begin above it.
pub const NO_VERSION: PointVersion = 0;

/// See the module's documentation. Since data format 2.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Guard {
    pub only_if: Option<OnlyIf>,
    pub time: Option<WriteTime>,
}

/// The precondition of a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OnlyIf {
    pub id: PointId,
    /// Its version is an index in this shard's log.
    pub precondition: Precondition,
    /// A point that does not pass this counts as absent: it is another tenant's.
    pub within: Option<Filter>,
    /// For full-text conditions of the filters.
    pub texts: TextIndexes,
}

/// When a write to a collection with expiring points was made. The nodes' clocks may differ, so there are two times, neither of
/// which makes a point expire early.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriteTime {
    pub expiry: Expiry,
    /// Points that have expired by then count as absent.
    pub earliest: Timestamp,
    /// Changed points are as if written then.
    pub latest: Timestamp,
}

impl Guard {
    /// For the shards that replace the one it was made for. There each point has a new version.
    pub(crate) fn for_other_shards(mut self) -> Guard {
        if let Some(OnlyIf { precondition: Precondition::Present { version: Some(version), .. }, .. }) =
            &mut self.only_if
        {
            *version = NO_VERSION;
        }
        self
    }

    /// The time that changed points get, if they get one.
    pub(crate) fn written_at(&self) -> Option<Timestamp> {
        self.time.as_ref().filter(|time| time.expiry.has_ttl()).map(|time| time.latest)
    }
}

impl WriteTime {
    /// Holds for points that have expired.
    pub(crate) fn expired(&self) -> Condition {
        Condition::Expired(Box::new(self.expiry.clone()), self.earliest)
    }
}
