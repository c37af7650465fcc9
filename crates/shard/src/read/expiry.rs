//! Points that have expired and are not deleted yet. A field index has the time at which each point expires; reads leave out those
//! whose time has come, by a condition that is added to their filters.

use quiver_core::index::Stop;
use quiver_model::collection::Expiry;
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, expiry_path};
use quiver_model::query::{Direction, StartFrom};
use quiver_model::{Condition, Filter, PointId, PointOp, PointSelector};
use quiver_payload::index::FieldIndex;

use super::Reader;
use super::search::EXCLUDED_IDS_MAX;
use crate::ReadError;
use crate::state::field_set::FieldSet;

/// So many are left out by their ids, which costs a search far less than a filter.
const LISTED_MAX: usize = EXCLUDED_IDS_MAX / 2;

/// The index for these rules, if it is complete.
pub(super) fn expiry_index<'a>(fields: &'a FieldSet, expiry: &Expiry) -> Option<&'a FieldIndex> {
    fields
        .index(&expiry_path())
        .filter(|index| matches!(&index.spec().kind, FieldIndexKind::Expiry(of) if of == expiry))
}

fn expired(expiry: Expiry, now: Timestamp) -> Condition {
    Condition::Expired(Box::new(expiry), now)
}

impl Reader {
    pub(crate) fn has_expiry(&self) -> bool {
        self.state.settings.load().expiry.is_some()
    }

    pub(crate) fn unexpired(&self, now: Timestamp) -> Option<Filter> {
        let expiry = self.state.settings.load().expiry.clone()?;
        let left_out = match self.first_expired(&expiry, now, |_| LISTED_MAX) {
            Some((0, _)) => return None,
            Some((count, ids)) if count == ids.len() => Condition::HasId(ids.into_iter().collect()),
            _ => expired(expiry, now),
        };
        Some(Filter { must_not: vec![left_out], ..Filter::default() })
    }

    pub(crate) fn expired_count(&self, now: Timestamp, stop: &Stop) -> Result<u64, ReadError> {
        let Some(expiry) = self.state.settings.load().expiry.clone() else { return Ok(0) };
        self.count(Some(&Filter { must: vec![expired(expiry, now)], ..Filter::default() }), stop)
    }

    pub(crate) fn deletion_of_expired(&self, now: Timestamp, share: impl Fn(usize) -> usize) -> Option<PointOp> {
        let expiry = self.state.settings.load().expiry.clone()?;
        let (_, ids) = self.first_expired(&expiry, now, share).filter(|(_, ids)| !ids.is_empty())?;
        let must = vec![Condition::HasId(ids.into_iter().collect()), expired(expiry, now)];
        Some(PointOp::Delete { select: PointSelector::Filter(Filter { must, ..Filter::default() }) })
    }

    /// The number of expired points, and a `share` of them. `None`: the index is not complete.
    fn first_expired(
        &self,
        expiry: &Expiry,
        now: Timestamp,
        share: impl Fn(usize) -> usize,
    ) -> Option<(usize, Vec<PointId>)> {
        let fields = self.state.fields.read();
        let order = expiry_index(&fields, expiry)?.order()?;
        let keys = order.keys(Direction::Desc, Some(StartFrom::Datetime(now)))?;
        let count = order.len_of(&keys);
        let points = order.iter(&keys, Direction::Asc).filter_map(|(_, slot)| self.state.slots.get(slot));
        Some((count, points.map(|(id, _)| id).take(share(count)).collect()))
    }
}
