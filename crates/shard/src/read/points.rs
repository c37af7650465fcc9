//! Reads points by their IDs.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::atomic::{Ordering, fence};

use quiver_core::index::Stop;
use quiver_model::payload::{PayloadJson, parse_keys};
use quiver_model::vector::split_stored_name;
use quiver_model::{
    Filter, NamedVectors, Payload, PayloadSelector, Point, PointId, PointVersion, Record, Slot, VectorName,
    VectorSelector,
};
use quiver_paging::slots::{Pin, PointLocation};
use quiver_payload::filter::CompiledFilter;
use quiver_storage::StorageError;

use super::Reader;
use crate::{Moment, ReadError};

/// The filter by which points were found. They may have changed since.
#[derive(Clone, Copy, Debug)]
pub struct FoundBy<'a> {
    pub filter: &'a Filter,
    /// A moment of this shard before they were found, if one is known.
    pub since: Option<Moment>,
}

/// Whether a point with this payload passes the filter by which it was found.
type Passes<'a> = &'a dyn Fn(&PointId, &Payload) -> bool;

/// Points read between two looks at the stop flag.
const GET_POINTS_MAX: usize = 64;

impl Reader {
    pub(crate) fn get(
        &self,
        ids: &[PointId],
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        self.get_some(ids, None, with_payload, with_vectors)
    }

    pub(crate) fn get_found(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
        (with_payload, with_vectors): (&PayloadSelector, &VectorSelector),
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        // Prepared only if points may have changed, and once for all of them: a filter may have a million values.
        let texts = LazyCell::new(|| self.state.text_fields());
        let condition = LazyCell::new(|| found.map(|found| CompiledFilter::with_texts(found.filter, &texts)));
        let passes = |id: &PointId, payload: &Payload| {
            (*condition).as_ref().is_none_or(|condition| self.holds_for(condition, id, payload))
        };
        let found = found.map(|found| (found.since, &passes as Passes<'_>));
        for ids in ids.chunks(GET_POINTS_MAX) {
            stop.poll()?;
            if !show(self.get_some(ids, found, with_payload, with_vectors)?) {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn stored_payloads(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
    ) -> Result<Option<Vec<(PointId, PayloadJson)>>, StorageError> {
        self.state.check_not_lost(ids)?;
        let is_unchanged = || found.is_none_or(|found| found.since.is_some() && found.since == self.state.moment());
        if !is_unchanged() {
            return Ok(None);
        }
        let since = self.state.moment();
        let points = self.locations_of(ids);
        let payloads = self.cached_payloads(&points, since)?;
        // The reads above must not be reordered after this.
        fence(Ordering::Acquire);
        let present = points.into_iter().zip(payloads).filter_map(|((id, _), json)| Some((id, json?)));
        Ok(is_unchanged().then(|| present.collect()))
    }

    fn locations_of(&self, ids: &[PointId]) -> Vec<(PointId, PointLocation)> {
        let known = self.state.ids.read();
        ids.iter().filter_map(|id| known.get(id).map(|location| (id.clone(), location))).collect()
    }

    /// `found`: since when points may have changed, and whether they still pass.
    fn get_some(
        &self,
        ids: &[PointId],
        found: Option<(Option<Moment>, Passes<'_>)>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        self.state.check_not_lost(ids)?;
        let passes = found.map(|(_, passes)| passes);
        let before = self.state.moment();
        // Then all of them pass, if nothing changes while they are read.
        let is_known = before.is_some() && found.is_some_and(|(since, _)| since == before);
        let records = self.get_fast(ids, passes.filter(|_| !is_known), with_payload, with_vectors)?;
        // The reads above must not be reordered after this.
        fence(Ordering::Acquire);
        let is_unchanged = before.is_some() && self.state.moment() == before;
        if is_unchanged && let Some(records) = records {
            return Ok(records);
        }
        if *with_vectors == VectorSelector::None {
            // A payload is of one moment by itself.
            let checked = if is_known { self.get_fast(ids, passes, with_payload, with_vectors)? } else { records };
            if let Some(records) = checked {
                return Ok(records);
            }
        }
        self.get_stored(ids, passes, with_payload, with_vectors)
    }

    /// Reads payloads from the store and vectors from the index: consistent if nothing has changed meanwhile. `None` if
    /// a faulty device has changed a vector or a payload.
    fn get_fast(
        &self,
        ids: &[PointId],
        passes: Option<Passes<'_>>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Option<Vec<Record>>, StorageError> {
        let (pin, since) = (self.state.slots.pin(), self.state.moment());
        let points = self.locations_of(ids);
        let payloads: Vec<Option<Option<Payload>>> = match (with_payload, passes) {
            (PayloadSelector::None, None) => vec![Some(None); points.len()],
            _ => {
                let keys = match (with_payload, passes) {
                    (PayloadSelector::Include(paths), None) => Some(paths.iter().map(|path| &*path.first).collect()),
                    _ => None,
                };
                let parse =
                    |json: Option<PayloadJson>| json.map(|json| parse_keys(json.as_bytes(), keys.as_ref())).transpose();
                let parsed: Result<Vec<_>, _> = self.cached_payloads(&points, since)?.into_iter().map(parse).collect();
                let Ok(parsed) = parsed else { return Ok(None) };
                let stored = points.iter().map(|(id, _)| id).zip(parsed);
                let is_shown = |id, payload: &Payload| passes.is_none_or(|passes| passes(id, payload));
                let passing = stored.map(|(id, payload)| payload.filter(|payload| is_shown(id, payload)));
                passing.map(|payload| payload.map(|payload| with_payload.select(payload))).collect()
            }
        };
        // Those without a payload have been deleted meanwhile, or do not pass.
        let present_points =
            points.into_iter().zip(payloads).filter_map(|(location, payload)| Some((location, payload?)));
        let record = |((id, PointLocation { slot, .. }), payload)| {
            let vectors = match with_vectors {
                VectorSelector::None => None,
                select => Some(self.select_vectors(&pin, slot, select)?),
            };
            Some(new_record(id, payload, vectors))
        };
        Ok(present_points.map(record).collect())
    }

    /// Reads everything from one view of the store.
    pub(super) fn get_stored(
        &self,
        ids: &[PointId],
        passes: Option<Passes<'_>>,
        with_payload: &PayloadSelector,
        with_vectors: &VectorSelector,
    ) -> Result<Vec<Record>, StorageError> {
        let columns: BTreeSet<VectorName> = self.state.columns.read().keys().cloned().collect();
        let view = self.state.store.view();
        let mut records = Vec::with_capacity(ids.len());
        for id in ids {
            let Some((payload, stored)) = view.point(id)? else { continue };
            if passes.is_some_and(|passes| !passes(id, &payload)) {
                continue;
            }
            let shown = stored.into_iter().filter(|(stored, _)| columns.contains(stored));
            let named = shown.map(|(stored, vector)| (split_stored_name(&stored).0.to_owned(), vector));
            let vectors = match with_vectors {
                VectorSelector::None => None,
                select => Some(named.filter(|(name, _)| is_chosen(select, name)).collect()),
            };
            records.push(new_record(id.clone(), with_payload.select(payload), vectors));
        }
        Ok(records)
    }

    /// `None` if a faulty device has changed one of them.
    fn select_vectors(&self, pin: &Pin<'_>, slot: Slot, select: &VectorSelector) -> Option<NamedVectors> {
        let columns = self.state.columns.read();
        let named = columns.iter().map(|(stored, column)| (split_stored_name(stored).0, column));
        let mut vectors = NamedVectors::new();
        for (name, column) in named.filter(|(name, _)| is_chosen(select, name)) {
            if !column.is_intact(pin, slot) {
                return None;
            }
            vectors.extend(column.vector(pin, slot).map(|vector| (name.to_owned(), vector)));
        }
        Some(vectors)
    }

    pub(crate) fn versions_of(&self, ids: &[PointId]) -> Vec<(PointId, PointVersion)> {
        ids.iter().filter_map(|id| Some((id.clone(), self.state.location_of(id)?.version))).collect()
    }

    pub(crate) fn present(&self, ids: &[PointId]) -> Vec<PointId> {
        let known = self.state.ids.read();
        ids.iter().filter(|id| known.get(id).is_some()).cloned().collect()
    }

    /// What `read` finds at the place of a point. If that has moved meanwhile, its vectors may be gone from there, and its new
    /// place is read.
    pub(super) fn at_location<T>(&self, id: &PointId, read: impl Fn(PointLocation) -> Option<T>) -> Option<T> {
        let mut location = self.state.location_of(id)?;
        loop {
            if let Some(found) = read(location) {
                return Some(found);
            }
            location = self.state.location_of(id).filter(|now| now.slot != location.slot)?;
        }
    }

    pub(crate) fn read_points(&self, ids: &[PointId]) -> Result<(Vec<Point>, Vec<PointId>), StorageError> {
        let dropped = self.state.metadata.load().dropped.clone();
        let view = self.state.store.view();
        let (mut points, mut missing) = (Vec::with_capacity(ids.len()), Vec::new());
        for id in ids {
            match view.point(id)? {
                Some((payload, mut vectors)) => {
                    vectors.retain(|stored, _| dropped.is_live(stored));
                    points.push(Point { id: id.clone(), vectors, payload });
                }
                None => missing.push(id.clone()),
            }
        }
        Ok((points, missing))
    }
}

fn new_record(id: PointId, payload: Option<Payload>, vectors: Option<NamedVectors>) -> Record {
    Record { id, payload, vectors, order_value: None, shard_key: None, collection: None, version: None }
}

fn is_chosen(select: &VectorSelector, name: &str) -> bool {
    match select {
        VectorSelector::None => false,
        VectorSelector::All => true,
        VectorSelector::Names(names) => names.iter().any(|chosen| chosen == name),
    }
}
