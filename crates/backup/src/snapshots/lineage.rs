//! Tells the snapshots of a collection from those of other collections that have had its name, which are in the same directory.
//!
//! A collection is identified by the time of its creation, which the ID in the name of each snapshot contains. A recovery replaces a
//! collection with a new one, so the new one records whose *lineage* it continues.

use std::time::{Duration, SystemTime};

use quiver_cluster::{Collection, MetaCommand};
use quiver_model::collection::{CollectionConfigDiff, LineageRecord};
use quiver_model::datetime::Timestamp;
use uuid::Uuid;

use super::store::SUFFIX;
use crate::{Error, Snapshots};

/// The UUID version of IDs that contain a lineage. Earlier releases used random IDs, which have version 4.
const ID_VERSION: u64 = 8;

/// When a collection was first created, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lineage(u64);

impl Lineage {
    pub(super) fn of(collection: &Collection) -> Lineage {
        let record = collection.config.lineage().filter(|record| record.owner == collection.created_at);
        Lineage(record.map_or(collection.created_at.0.cast_unsigned(), |record| record.since))
    }

    /// Returns a unique ID for a new snapshot.
    pub(super) fn new_id(self) -> Uuid {
        let (random, _) = Uuid::new_v4().as_u64_pair();
        Uuid::from_u64_pair((random & !0xf000) | (ID_VERSION << 12), self.0)
    }

    /// Returns whether a snapshot was made of this collection. If its name has no lineage, it must be newer than the collection.
    pub(super) fn owns(self, name: &str, modified_at: Option<SystemTime>) -> bool {
        let mut parts = name.trim_end_matches(SUFFIX).rsplit('-');
        let id = parts.next().and_then(|id| Uuid::try_parse(id).ok());
        if let Some(id) = id.filter(|id| id.get_version_num() as u64 == ID_VERSION) {
            return id.as_u64_pair().1 == self.0;
        }
        // The time in the name has only seconds, and that of the file changes when it is copied.
        let named_seconds = id.and(parts.next()).and_then(|seconds| seconds.parse::<u64>().ok());
        let modified = modified_at.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
        let since = Duration::from_micros(self.0);
        named_seconds.is_none_or(|seconds| seconds >= since.as_secs()) && modified.is_some_and(|at| at >= since)
    }
}

impl Snapshots {
    /// Returns the record with which a collection that was created at this time keeps the snapshots of the collection `replaced`.
    pub(crate) fn lineage_record(&self, replaced: &str, created_at: Timestamp) -> Option<LineageRecord> {
        let lineage = self.control.state().collection(replaced).map(|collection| Lineage::of(collection));
        lineage.map(|Lineage(since)| LineageRecord { owner: created_at, since })
    }

    /// Replaces the collection `to` by `from`, which keeps the snapshots of `to`. Returns the index of that log entry.
    pub(super) async fn replace_keeping_lineage(&self, from: &str, to: &str) -> Result<u64, Error> {
        let created_at = self.engine.collection_now(from).await?.created_at;
        let record = self.lineage_record(to, created_at);
        // The first version cannot store the setting, which must not prevent a recovery.
        if record.is_some() && self.control.check_after_first_version("a lineage is stored").await.is_ok() {
            let mut diff = CollectionConfigDiff::default();
            diff.set_lineage(record);
            self.control.change_meta(&MetaCommand::UpdateCollection { name: from.to_owned(), diff }).await?;
        }
        let replace = MetaCommand::ReplaceCollection { from: from.to_owned(), to: to.to_owned() };
        Ok(self.control.change_meta(&replace).await?.0)
    }
}
