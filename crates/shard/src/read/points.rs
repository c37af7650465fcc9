//! Reads points by their IDs.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use quiver_core::index::Stop;
use quiver_model::payload::{PayloadForm, PayloadJson, ResultPayload, check_room_to_parse, parse_keys};
use quiver_model::point::vectors_bytes;
use quiver_model::vector::split_stored_name;
use quiver_model::{
    Filter, NamedVectors, Payload, PayloadSelector, Point, PointId, PointVersion, Record, Slot, VectorName,
    VectorSelector,
};
use quiver_paging::slots::{Pin, PointLocation};
use quiver_payload::filter::CompiledFilter;
use quiver_storage::{ReadView, StorageError};

use super::Reader;
use super::batch_len::in_batches;
use crate::{Moment, ReadError, StoredPoint};

/// The filter by which points were found. They may have changed since.
#[derive(Clone, Copy, Debug)]
pub struct FoundBy<'a> {
    pub filter: &'a Filter,
    /// A moment of this shard before they were found, if one is known.
    pub since: Option<Moment>,
}

/// What a read returns of each point.
type Wanted<'a> = (&'a PayloadSelector, PayloadForm, &'a VectorSelector);

/// The most points that are read between two polls of the stop flag. Large points are read in smaller batches.
const GET_POINTS_MAX: usize = 64;

impl Reader {
    pub(crate) fn fetch(
        &self,
        ids: &[PointId],
        found: Option<FoundBy<'_>>,
        wanted: Wanted<'_>,
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        // Prepared only if points may have changed, and once for all of them: a filter may have a million values.
        let texts = LazyCell::new(|| self.state.text_fields());
        let condition = LazyCell::new(|| found.map(|found| CompiledFilter::with_texts(found.filter, &texts)));
        let since = found.and_then(|found| found.since);
        let reads_payloads = *wanted.0 != PayloadSelector::None || found.is_some();
        let reads_vectors = *wanted.2 != VectorSelector::None;
        let batch_len = || {
            let payloads = if reads_payloads { self.payload_batch.get() } else { usize::MAX };
            let vectors = if reads_vectors { self.vector_batch.get() } else { usize::MAX };
            payloads.min(vectors).min(GET_POINTS_MAX)
        };
        for ids in in_batches(ids, batch_len) {
            stop.poll()?;
            let records = self.get_some(ids, since, || (*condition).as_ref(), wanted)?;
            if reads_vectors {
                let vectors = records.iter().filter_map(|record| record.vectors.as_ref());
                self.vector_batch.note(records.len(), vectors.map(vectors_bytes).sum());
            }
            if !show(records) {
                break;
            }
        }
        Ok(())
    }

    fn locations_of(&self, ids: &[PointId]) -> Vec<(PointId, PointLocation)> {
        let known = self.state.ids.read();
        ids.iter().filter_map(|id| known.get(id).map(|location| (id.clone(), location))).collect()
    }

    /// `condition` returns the filter by which the points were found. It is tested if they may have changed `since` then.
    pub(super) fn get_some<'a, 'f: 'a>(
        &self,
        ids: &[PointId],
        since: Option<Moment>,
        condition: impl Fn() -> Option<&'a CompiledFilter<'f>>,
        wanted @ (with_payload, _, with_vectors): Wanted<'_>,
    ) -> Result<Vec<Record>, ReadError> {
        self.state.check_not_lost(ids)?;
        let before = self.state.moment();
        // Then all of them pass, if nothing changes while they are read.
        let is_known = before.is_some() && since == before;
        let records = self.get_fast(ids, if is_known { None } else { condition() }, wanted)?;
        let is_unchanged = before.is_some() && self.state.moment() == before;
        if is_unchanged && let Some(records) = records {
            return Ok(records);
        }
        if *with_vectors == VectorSelector::None {
            // A payload is of one moment by itself.
            let checked = if is_known { self.get_fast(ids, condition(), wanted)? } else { records };
            if let Some(records) = checked {
                return Ok(records);
            }
        }
        self.get_stored(&self.state.store.view(), ids, condition(), (with_payload, with_vectors))
    }

    /// Reads payloads from the store and vectors from the index: consistent if nothing has changed meanwhile. `None` if
    /// a faulty device has changed a vector.
    fn get_fast(
        &self,
        ids: &[PointId],
        condition: Option<&CompiledFilter<'_>>,
        (with_payload, form, with_vectors): Wanted<'_>,
    ) -> Result<Option<Vec<Record>>, ReadError> {
        let (pin, since) = (self.state.slots.pin(), self.state.moment());
        let points = self.locations_of(ids);
        let payloads: Vec<Option<Option<ResultPayload>>> = match (with_payload, condition) {
            (PayloadSelector::None, None) => vec![Some(None); points.len()],
            _ => {
                let (mut payloads, keys) = (Vec::with_capacity(points.len()), selected_keys(with_payload));
                self.cached_payloads(&points, since, |id, json| {
                    let shown =
                        json.map(|json| self.shown_payload(id, json, condition, (with_payload, keys.as_ref(), form)));
                    payloads.push(shown.transpose()?.flatten());
                    Ok(())
                })?;
                payloads
            }
        };
        let (mut records, mut slots) = (Vec::with_capacity(points.len()), Vec::with_capacity(points.len()));
        for ((id, location), payload) in points.into_iter().zip(payloads) {
            // Those without a payload have been deleted meanwhile, or do not pass.
            let Some(payload) = payload else { continue };
            records.push(new_record(id, payload, (*with_vectors != VectorSelector::None).then(NamedVectors::new)));
            slots.push(location.slot);
        }
        Ok(self.add_vectors(&mut records, (&pin, &slots), with_vectors)?.then_some(records))
    }

    /// Reads everything from one view of the store.
    pub(super) fn get_stored(
        &self,
        view: &ReadView<'_>,
        ids: &[PointId],
        condition: Option<&CompiledFilter<'_>>,
        (with_payload, with_vectors): (&PayloadSelector, &VectorSelector),
    ) -> Result<Vec<Record>, ReadError> {
        let columns: BTreeSet<VectorName> = self.state.columns.read().keys().cloned().collect();
        let (mut records, keys) = (Vec::with_capacity(ids.len()), selected_keys(with_payload));
        for id in ids {
            quiver_meter::poll().map_err(|_| ReadError::Stopped)?;
            let Some((json, stored)) = view.point_as_json(id)? else { continue };
            let wanted = (with_payload, keys.as_ref(), PayloadForm::Parsed);
            let Some(payload) = self.shown_payload(id, json, condition, wanted)? else { continue };
            let shown = stored.into_iter().filter(|(stored, _)| columns.contains(stored));
            let named = shown.map(|(stored, vector)| (split_stored_name(&stored).0.to_owned(), vector));
            let vectors = match with_vectors {
                VectorSelector::None => None,
                select => Some(named.filter(|(name, _)| is_chosen(select, name)).collect()),
            };
            records.push(new_record(id.clone(), payload, vectors));
        }
        Ok(records)
    }

    /// Returns what is wanted of a payload, or `None` if the point does not pass.
    fn shown_payload(
        &self,
        id: &PointId,
        json: PayloadJson,
        condition: Option<&CompiledFilter<'_>>,
        (with_payload, keys, form): (&PayloadSelector, Option<&BTreeSet<&str>>, PayloadForm),
    ) -> Result<Option<Option<ResultPayload>>, ReadError> {
        if let Some(condition) = condition {
            let tested = ResultPayload::for_keys(json.as_bytes(), condition.payload_keys());
            if !self.holds_for(condition, id, &tested.ok_or_else(|| self.corrupted_payload(id))?) {
                return Ok(None);
            }
        }
        Ok(Some(match with_payload {
            PayloadSelector::None => None,
            PayloadSelector::All if form == PayloadForm::Text => {
                // The points of a batch may be far larger than expected.
                quiver_meter::poll().map_err(|_| ReadError::Stopped)?;
                Some(ResultPayload::Text(json))
            }
            _ => with_payload.select(self.parse(id, &json, keys)?).map(ResultPayload::Parsed),
        }))
    }

    /// Parses these top-level keys of a stored payload, or all of them, if the request has the memory for that.
    pub(super) fn parse(
        &self,
        id: &PointId,
        json: &PayloadJson,
        keys: Option<&BTreeSet<&str>>,
    ) -> Result<Payload, ReadError> {
        check_room_to_parse(json.as_bytes(), keys)?;
        parse_keys(json.as_bytes(), keys).map_err(|_| self.corrupted_payload(id))
    }

    /// Lets the store find and report that a payload cannot be parsed.
    #[cold]
    fn corrupted_payload(&self, id: &PointId) -> ReadError {
        // If it finds nothing, the point has been overwritten in the meantime.
        self.state.store.payload(id).map_or_else(ReadError::from, |_| ReadError::Replaced)
    }

    /// Adds the selected vectors of each slot to the record at the same position. Returns whether they were all intact.
    fn add_vectors(
        &self,
        records: &mut [Record],
        (pin, slots): (&Pin<'_>, &[Slot]),
        select: &VectorSelector,
    ) -> Result<bool, ReadError> {
        if *select == VectorSelector::None {
            return Ok(true);
        }
        let columns = self.state.columns.read();
        let named = columns.iter().map(|(stored, column)| (split_stored_name(stored).0, column));
        for (name, column) in named.filter(|(name, _)| is_chosen(select, name)) {
            // Only dense vectors have a size that is known before they are read.
            let at_once = if column.dense().is_some() { GET_POINTS_MAX } else { 1 };
            for (records, slots) in records.chunks_mut(at_once).zip(slots.chunks(at_once)) {
                quiver_meter::poll().map_err(|_| ReadError::Stopped)?;
                let Ok(vectors) = column.intact_vectors(pin, slots) else { return Ok(false) };
                for (record, vector) in records.iter_mut().zip(vectors) {
                    record.vectors.get_or_insert_default().extend(vector.map(|vector| (name.to_owned(), vector)));
                }
            }
        }
        Ok(true)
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

    pub(crate) fn read_stored(
        &self,
        ids: &[PointId],
        bytes_max: usize,
    ) -> Result<(Vec<StoredPoint>, Vec<PointId>), StorageError> {
        let dropped = self.state.metadata.load().dropped.clone();
        let view = self.state.store.view();
        let (mut points, mut missing, mut bytes) = (Vec::new(), Vec::new(), 0);
        for id in ids {
            let Some((payload, mut vectors)) = view.point_as_json(id)? else {
                missing.push(id.clone());
                continue;
            };
            vectors.retain(|stored, _| dropped.is_live(stored));
            let point = StoredPoint::new(id.clone(), vectors, Some(&payload));
            bytes += point.bytes();
            if bytes > bytes_max && !points.is_empty() {
                break;
            }
            points.push(point);
        }
        Ok((points, missing))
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

/// Returns the top-level keys that a selector needs. `None` stands for all of them.
fn selected_keys(with_payload: &PayloadSelector) -> Option<BTreeSet<&str>> {
    let PayloadSelector::Include(paths) = with_payload else { return None };
    Some(paths.iter().map(|path| &*path.first).collect())
}

fn new_record(id: PointId, payload: Option<ResultPayload>, vectors: Option<NamedVectors>) -> Record {
    Record { id, payload, vectors, order_value: None, shard_key: None, collection: None, version: None }
}

fn is_chosen(select: &VectorSelector, name: &str) -> bool {
    match select {
        VectorSelector::None => false,
        VectorSelector::All => true,
        VectorSelector::Names(names) => names.iter().any(|chosen| chosen == name),
    }
}
