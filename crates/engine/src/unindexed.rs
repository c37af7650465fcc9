//! Fields that reads filter by and that have no suitable index, for the operator.
//!
//! They are recorded by reads of large collections, and forgotten when the index is created, when the collection is deleted, or
//! on request.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quiver_control::own_time;
use quiver_model::datetime::Timestamp;
use quiver_model::{Filter, Path};

use crate::route::CollectionRoute;
use crate::strict::missing_index;
use crate::{Engine, Error, Tenant};

/// With fewer points a filter without an index takes only milliseconds.
pub const POINTS_MIN: u64 = 10_000;
/// Fields recorded on a node; further ones are ignored.
const NOTES_MAX: usize = 256;

/// A field that reads filter by and that has no suitable index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnindexedField {
    /// The collection's own name.
    pub collection: String,
    /// The field.
    pub key: Path,
    /// Names of suitable index types, sorted.
    pub kinds: Vec<&'static str>,
    /// When it was first recorded.
    pub noted_at: Timestamp,
}

/// The fields recorded on this node.
#[derive(Default)]
pub(crate) struct UnindexedFields {
    /// By the collection's `created_index` and the field. Locked briefly.
    notes: Mutex<BTreeMap<(u64, Path), Note>>,
}

struct Note {
    kinds: Vec<&'static str>,
    noted_at: Timestamp,
}

impl Engine {
    /// Records the fields that lack an index of `filter` and of a tenant's own, one of each, if the collection is large enough to
    /// need them.
    pub(crate) fn note_filter(&self, route: &CollectionRoute, filter: Option<&Filter>) {
        let indexes = &route.collection.config.field_indexes;
        let filters = filter.into_iter().chain(route.tenant.as_deref().map(Tenant::filter));
        let missing: Vec<_> = filters.filter_map(|filter| missing_index(indexes, filter)).collect();
        let points = || route.local().map(|running| running.shard().point_count()).sum::<u64>();
        if missing.is_empty() || points() < POINTS_MIN {
            return;
        }
        let mut notes = self.shared.unindexed.notes.lock();
        for (key, kinds) in missing {
            let is_full = notes.len() >= NOTES_MAX;
            let place = (route.collection.created_index, key);
            if !is_full || notes.contains_key(&place) {
                notes.entry(place).or_insert_with(|| Note { kinds, noted_at: own_time() });
            }
        }
    }

    /// The recorded fields that still lack an index, by collection and field.
    pub fn unindexed_fields(&self) -> Result<Vec<UnindexedField>, Error> {
        let _call = self.control.begin_request()?;
        let state = self.control.state();
        let collections: BTreeMap<u64, _> =
            state.collections().map(|collection| (collection.created_index, collection)).collect();
        let mut notes = self.shared.unindexed.notes.lock();
        notes.retain(|(collection, key), note| {
            collections.get(collection).is_some_and(|collection| {
                let index = collection.config.field_indexes.get(key);
                index.is_none_or(|schema| !note.kinds.contains(&schema.kind.name()))
            })
        });
        let mut fields: Vec<UnindexedField> = notes
            .iter()
            .filter_map(|((collection, key), note)| {
                Some(UnindexedField {
                    collection: collections.get(collection)?.name.clone(),
                    key: key.clone(),
                    kinds: note.kinds.clone(),
                    noted_at: note.noted_at,
                })
            })
            .collect();
        fields.sort_by(|a, b| (&a.collection, &a.key).cmp(&(&b.collection, &b.key)));
        Ok(fields)
    }

    /// Forgets all recorded fields.
    pub fn forget_unindexed_fields(&self) -> Result<(), Error> {
        let _call = self.control.begin_request()?;
        self.shared.unindexed.notes.lock().clear();
        Ok(())
    }
}
