//! Tells the snapshots of a collection from those of other collections that have had its name, which are in the same directory.
//!
//! A collection is identified by the time of its creation, which the ID in the name of each snapshot contains. A recovery replaces a
//! collection with a new one, so the new one records whose *lineage* it continues.

use std::time::{Duration, SystemTime};

use quiver_cluster::{Collection, MetaCommand};
use quiver_model::collection::CollectionConfigDiff;
use quiver_model::datetime::Timestamp;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::store::SUFFIX;
use crate::{Error, Snapshots};

/// The name of that record among the `other` settings of a collection. Copies and forks inherit all settings, so the record says
/// which collection it is for.
pub(super) const LINEAGE_SETTING: &str = "lineage";

/// The UUID version of IDs that contain a lineage. Earlier releases used random IDs, which have version 4.
const ID_VERSION: u64 = 8;

/// When a collection was first created, in microseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lineage(u64);

impl Lineage {
    pub(super) fn of(collection: &Collection) -> Lineage {
        let recorded = |field: &str| collection.config.other.get(LINEAGE_SETTING)?.get(field)?.as_u64();
        let own = collection.created_at.0.cast_unsigned();
        Lineage(recorded("since").filter(|_| recorded("for") == Some(own)).unwrap_or(own))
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
    /// Returns the settings with which a collection that was created at this time keeps the snapshots of the collection `replaced`.
    pub(crate) fn lineage_settings(&self, replaced: &str, created_at: Timestamp) -> Map<String, Value> {
        let lineage = self.control.state().collection(replaced).map(|collection| Lineage::of(collection));
        let setting = |Lineage(since)| (LINEAGE_SETTING.to_owned(), json!({"for": created_at.0, "since": since}));
        lineage.map(setting).into_iter().collect()
    }

    /// Proposes a command that completes a recovery. If it replaces a collection, the new one keeps its snapshots.
    pub(super) async fn change_keeping_lineage(&self, command: &MetaCommand) -> Result<(), Error> {
        if let MetaCommand::ReplaceCollection { from, to } = command {
            let created_at = self.engine.collection_now(from).await?.created_at;
            let other = self.lineage_settings(to, created_at);
            // The first version cannot store the setting, which must not prevent a recovery.
            if !other.is_empty() && self.control.check_after_first_version("a lineage is stored").await.is_ok() {
                let diff = CollectionConfigDiff { other, ..CollectionConfigDiff::default() };
                self.control.change_meta(&MetaCommand::UpdateCollection { name: from.clone(), diff }).await?;
            }
        }
        self.control.change_meta(command).await?;
        Ok(())
    }
}
