//! Typed access to the settings in the map `other` of a collection and of its changes.
//!
//! They cannot be fields, because callers of the released API may build both structs with literals.

use serde::{Deserialize, Serialize};

use super::{CollectionConfig, CollectionConfigDiff};
use crate::datetime::Timestamp;

/// Defines a getter and a setter on both structs. The name of the getter is also the stored name, so it must not change.
macro_rules! setting {
    ($name:ident, $set:ident, $type:ty, $doc:literal) => {
        setting!($name, $set, $type, $doc, CollectionConfig, CollectionConfigDiff);
    };
    ($name:ident, $set:ident, $type:ty, $doc:literal, $($owner:ident),+) => {$(
        impl $owner {
            #[doc = $doc]
            pub fn $name(&self) -> Option<$type> {
                Deserialize::deserialize(self.other.get(stringify!($name))?).ok()
            }

            /// Replaces the setting. `None` leaves it as it is.
            pub fn $set(&mut self, value: Option<$type>) {
                self.other.extend(value.map(|value| (stringify!($name).to_owned(), serde_json::json!(value))));
            }
        }
    )+};
}

setting!(offload_after_s, set_offload_after_s, u64, "The idle time until shards become cold; 0 means never.");
setting!(corrected_ttl_start, set_corrected_ttl_start, [Timestamp; 2], "The start of the TTL, and its replacement.");
setting!(lineage, set_lineage, LineageRecord, "The collection whose snapshots this one has taken over.");

/// Records that a recovery has replaced a collection. Both collections are identified by the times of their creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageRecord {
    /// The collection that the record is for. Its copies and forks inherit the record, and must ignore it.
    #[serde(rename = "for")]
    pub owner: Timestamp,
    /// The first of the collections that have replaced each other.
    pub since: u64,
}

impl CollectionConfig {
    /// Removes the lineage, and returns whether there was one.
    pub fn remove_lineage(&mut self) -> bool {
        self.other.remove("lineage").is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_settings_keep_their_stored_form() {
        let (mut diff, lineage) = (CollectionConfigDiff::default(), LineageRecord { owner: Timestamp(4), since: 3 });
        diff.set_corrected_ttl_start(Some([Timestamp(2), Timestamp(1)]));
        diff.set_lineage(Some(lineage));
        diff.set_offload_after_s(Some(0));
        diff.set_offload_after_s(None);
        let stored = r#"{"corrected_ttl_start":[2,1],"lineage":{"for":4,"since":3},"offload_after_s":0}"#;
        assert_eq!(serde_json::to_string(&diff.other).unwrap(), stored);
        assert_eq!((diff.offload_after_s(), diff.lineage()), (Some(0), Some(lineage)));
    }
}
