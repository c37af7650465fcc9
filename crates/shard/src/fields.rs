//! Field indexes: adding and removing them, building them in the background, and the reads that need one: points in the
//! order of a field, counts of its values, BM25 over its text.
//!
//! An index is registered under the writer's lock and receives every change from then on. The points stored before are
//! added in steps, in id order, each from a new view of the store. A step skips points whose version has changed since
//! they were read, as the index already has their newer payload.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use quiver_core::filter::{CompiledFilter, TextFields};
use quiver_core::index::payload::{Bm25Scoring, FieldIndex, FieldValues, Order, TextStats};
use quiver_core::index::{Bitmap, Pin, Stop};
use quiver_model::field_index::FieldIndexKind;
use quiver_model::query::{Direction, FacetHit, OrderBy, OrderValue};
use quiver_model::{Filter, Path, Payload, PointId, Slot};
use quiver_storage::StorageError;
use roaring::RoaringBitmap;

use crate::expiry::expiry_in;
use crate::explain::note_field_index;
use crate::field_set::{BuildStep, FieldSet, FieldSettings};
use crate::plan::check;
use crate::replaced::Mark;
use crate::{ReadError, Shard};

/// Points added to an index per step, under the write lock.
const BUILD_POINTS_MAX: usize = 128;
/// Adding this many points to an automatic index takes about as long as linking one vector, which is the unit of index work. If each
/// point counted as a unit, a backlog in the graph would delay the index by seconds, while requests keep scanning.
const AUTOMATIC_POINTS_PER_UNIT: usize = 64;
/// The points, and their fields, that stand for all of them.
const EXAMPLES_MAX: usize = 10;

/// A text query (docs/protocol.md, "Text queries").
#[derive(Clone, Copy, Debug)]
pub struct TextSearch<'a> {
    /// A field with a text index that has `scoring`.
    pub key: &'a Path,
    /// The statistics of all shards for the query text, which include its tokens.
    pub stats: &'a TextStats,
    /// Saturation of a token's frequency.
    pub k: f32,
    /// Weight of a text's length, 0 to 1.
    pub b: f32,
    pub filter: Option<&'a Filter>,
    /// Only these ids, if given.
    pub among: Option<&'a [PointId]>,
    /// May be huge: no memory is allocated for it.
    pub limit: usize,
}

/// One complete field index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldStatus {
    pub kind: FieldIndexKind,
    /// Points with at least one value of the index's kind.
    pub point_count: u64,
}

impl Shard {
    /// Sets the field indexes: removes missing ones. New ones, and those with other parameters, are built by
    /// [`Shard::index_work`]; until one is complete, the one that it replaces is used.
    pub fn reconfigure_fields(&self, wanted: &BTreeMap<Path, FieldSettings>) {
        let _writer = self.writer.lock();
        let removed = self.fields.write().configure(wanted, &self.index_files());
        self.settings.update(|settings| settings.expiry = expiry_in(wanted));
        // Freed without the lock, as that takes a while.
        drop(removed);
    }

    /// The complete field indexes.
    pub fn fields(&self) -> BTreeMap<Path, FieldStatus> {
        let fields = self.fields.read();
        let status =
            |index: &FieldIndex| FieldStatus { kind: index.spec().kind.clone(), point_count: index.point_count() };
        fields.of_collection().map(|index| (index.spec().path.clone(), status(index))).collect()
    }

    /// The numbers of points whose value in a field with a datetime index is no datetime, where there are any.
    pub fn wrong_datetimes(&self) -> Vec<(Path, u64)> {
        let fields = self.fields.read();
        let wrong =
            fields.ready().filter(|index| index.spec().kind == FieldIndexKind::Datetime && index.other_count() > 0);
        wrong.map(|index| (index.spec().path.clone(), index.other_count())).collect()
    }

    /// The fields of some points, as an example.
    pub fn field_names(&self) -> Result<BTreeSet<String>, StorageError> {
        let mut names = BTreeSet::new();
        for payload in self.store.view().iter_payloads(None).take(EXAMPLES_MAX) {
            names.extend(payload?.1.0.into_iter().map(|(name, _)| name));
        }
        Ok(names.into_iter().take(EXAMPLES_MAX).collect())
    }

    /// Whether there is a complete index of this kind for `path`.
    pub fn has_field_index(&self, path: &Path, kind: &FieldIndexKind) -> bool {
        self.fields.read().index(path).is_some_and(|index| index.spec().kind == *kind)
    }

    /// Adds about `budget` points to indexes that are being built. Returns how many were added; 0 means that there is
    /// nothing to do, or that another thread does it.
    pub(crate) fn build_fields(&self, budget: usize) -> usize {
        let Some(_builder) = self.maintenance.field_builder.try_lock() else { return 0 };
        let mut done = 0;
        while done < budget {
            let Some(step) = self.fields.read().builds().next() else { break };
            match self.build_step(&step) {
                Ok(points) if step.is_automatic => done += (points / AUTOMATIC_POINTS_PER_UNIT).max(1),
                Ok(points) => done += points.max(1),
                Err(_) if self.fields.write().drop_automatic(&step.spec) => {}
                // The next step tries again; reads and writes report errors of the store.
                Err(_) => break,
            }
        }
        done
    }

    /// The number of added points.
    fn build_step(&self, step: &BuildStep) -> Result<usize, StorageError> {
        let is_expiry = matches!(step.spec.kind, FieldIndexKind::Expiry(_));
        let keys = (!is_expiry).then(|| BTreeSet::from([step.spec.path.first.as_str()]));
        let view = self.store.view();
        let is_new = |id: &PointId| Some(id) > step.last.as_ref();
        let mut selected: Vec<(PointId, u64, FieldValues)> = Vec::new();
        let mut payloads = view.iter_partial_payloads(step.last.clone(), keys.as_ref()).peekable();
        // One more, as the first may be the last of the previous step.
        for head in view.iter_heads(step.last.clone()).take(BUILD_POINTS_MAX + 1) {
            let (id, head) = head?;
            let mut payload = Payload::default();
            // Both iterators are in id order, and stay in step also where damage has left one without the other.
            while let Some(next) = payloads.next_if(|next| !matches!(next, Ok((of, _)) if *of > id)) {
                let (of, stored) = next?;
                if of == id {
                    payload = stored;
                }
            }
            if is_new(&id) {
                selected.push((id, head.version, step.spec.select(&payload)));
            }
        }
        let last = selected.last().map(|(id, _, _)| id.clone());
        let count = selected.len();
        let mut fields = self.fields.write();
        let Some(last) = last else {
            let replaced = fields.finish_build(&step.spec);
            drop(fields);
            drop(replaced);
            return Ok(0);
        };
        let ids = self.ids.read();
        let current = selected.into_iter().filter_map(|(id, version, values)| {
            let location = ids.get(&id).filter(|location| location.version == version)?;
            Some((location.slot, values))
        });
        let stored = current.collect();
        drop(ids);
        fields.build(&step.spec, stored, Some(last));
        Ok(count)
    }

    /// The live slots whose points match; all of them without a filter. While the pin exists, no slot is reused.
    pub(crate) fn matching(&self, pin: &Pin<'_>, filter: Option<&Filter>, stop: &Stop) -> Result<Bitmap, ReadError> {
        match filter.filter(|filter| !filter.is_empty()) {
            Some(filter) => self.matching_slots(pin, filter, stop),
            None => Ok(self.slots.live()),
        }
    }

    /// The ids that match, ascending.
    pub fn matching_ids(&self, filter: Option<&Filter>, stop: &Stop) -> Result<Vec<PointId>, ReadError> {
        self.scroll(None, usize::MAX, filter, stop)
    }

    /// Up to `limit` pairs of a value of the field and a point that has it, in order of (value, id), both ascending or
    /// both descending. A point occurs once per distinct value, and not at all without one. `among`: only these ids.
    ///
    /// [`ReadError::NoRangeIndex`] unless the field has an index with ranges; [`ReadError::FieldBuilding`] until it is
    /// complete.
    pub fn order_by(
        &self,
        order: &OrderBy,
        filter: Option<&Filter>,
        among: Option<&[PointId]>,
        limit: usize,
        stop: &Stop,
    ) -> Result<Vec<(OrderValue, PointId)>, ReadError> {
        self.with_selected(filter, among, stop, |fields, selected| {
            let values = fields.answer(&order.key, |key| ReadError::NoRangeIndex { key }, FieldIndex::order)?;
            self.in_order(&values, order, selected, limit, stop)
        })
    }

    fn in_order(
        &self,
        values: &Order<'_>,
        order: &OrderBy,
        selected: Option<&RoaringBitmap>,
        limit: usize,
        stop: &Stop,
    ) -> Result<Vec<(OrderValue, PointId)>, ReadError> {
        /// Sorting the values of a slot costs as much as skipping this many sorted ones.
        const SKIPPED_PER_SORTED: usize = 8;
        let Some(keys) = values.keys(order.direction, order.start_from) else { return Ok(Vec::new()) };
        let in_direction = |a: &(u64, PointId), b: &(u64, PointId)| match order.direction {
            Direction::Asc => a.cmp(b),
            Direction::Desc => b.cmp(a),
        };
        let id = |slot: Slot| self.slots.get(slot).map(|(id, _)| id);
        // Scanned in order first, even if few slots are selected: if these are spread over all values, they soon fill a
        // page.
        let few = selected.filter(|few| few.len() as usize <= values.len_of(&keys) / SKIPPED_PER_SORTED);
        let skipped_max = few.map_or(usize::MAX, |few| few.len() as usize);
        let mut found: Vec<(u64, PointId)> = Vec::new();
        let mut is_complete = true;
        // The slots of a value are not in id order: all of them are collected before the limit applies.
        let mut value_start = 0;
        for (seen, (key, slot)) in values.iter(&keys, order.direction).enumerate() {
            check(stop, seen)?;
            if found.last().is_some_and(|(last, _)| *last != key) {
                if found.len() >= limit {
                    break;
                }
                sort_from(&mut found, value_start, in_direction);
                value_start = found.len();
            }
            if seen == skipped_max {
                is_complete = false;
                break;
            }
            if selected.is_none_or(|selected| selected.contains(slot.0)) {
                found.extend(id(slot).map(|id| (key, id)));
            }
        }
        if let Some(few) = few.filter(|_| !is_complete) {
            found.clear();
            value_start = 0;
            for (seen, slot) in few.iter().map(Slot).enumerate() {
                check(stop, seen)?;
                let of_slot = values.keys_of(slot).iter().filter(|key| keys.contains(key));
                found.extend(of_slot.filter_map(|key| Some((*key, id(slot)?))));
            }
            if found.len() > limit {
                found.select_nth_unstable_by(limit, in_direction);
                found.truncate(limit);
            }
        }
        sort_from(&mut found, value_start, in_direction);
        found.truncate(limit);
        Ok(found.into_iter().map(|(key, id)| (values.value(key), id)).collect())
    }

    /// The number of matching points with each value of the field, by value ascending, without zeros. If there are more
    /// than `values_max`, the most frequent ones, and among equals the smaller.
    ///
    /// [`ReadError::NoFacetIndex`] unless the field has an index by value; [`ReadError::FieldBuilding`] until it is
    /// complete.
    pub fn facet(
        &self,
        key: &Path,
        filter: Option<&Filter>,
        values_max: usize,
        stop: &Stop,
    ) -> Result<Vec<FacetHit>, ReadError> {
        let mut hits = self.with_selected(filter, None, stop, |fields, selected| {
            fields.answer(key, |key| ReadError::NoFacetIndex { key }, |index| index.facet(selected, values_max))
        })?;
        // Without the lock of the indexes, as there may be millions.
        hits.sort_unstable_by(|a, b| a.value.cmp(&b.value));
        Ok(hits)
    }

    /// The statistics of this shard that scoring `query` needs.
    ///
    /// [`ReadError::NoScoringIndex`] unless the field has a text index with `scoring`; [`ReadError::FieldBuilding`]
    /// until it is complete.
    pub fn text_stats(&self, key: &Path, query: &str) -> Result<TextStats, ReadError> {
        let fields = self.fields.read();
        fields.answer(key, |key| ReadError::NoScoringIndex { key }, |index| index.text_stats(query))
    }

    /// The best texts, by score descending, then id ascending; only scores above 0.
    ///
    /// Fails as [`Shard::text_stats`] does.
    pub fn text_search(&self, search: &TextSearch<'_>, stop: &Stop) -> Result<Vec<(PointId, f32)>, ReadError> {
        self.with_selected(search.filter, search.among, stop, |fields, selected| {
            let scoring = Bm25Scoring { stats: search.stats, k: search.k, b: search.b };
            let within = selected.unwrap_or(fields.present());
            let missing = |key| ReadError::NoScoringIndex { key };
            let scores = fields.answer(search.key, missing, |index| index.scores(&scoring, within))?;
            let above = scores.into_iter().filter(|(_, score)| *score > 0.0);
            let mut found: Vec<(PointId, f32)> =
                above.filter_map(|(slot, score)| Some((self.slots.get(slot)?.0, score))).collect();
            let best_first = |a: &(PointId, f32), b: &(PointId, f32)| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0));
            if found.len() > search.limit {
                found.select_nth_unstable_by(search.limit, best_first);
                found.truncate(search.limit);
            }
            found.sort_unstable_by(best_first);
            Ok(found)
        })
    }

    /// Runs `read` on the field indexes with the slots that match and are in `among`; `None`: all slots. If the indexes
    /// suffice for the filter, `read` sees the state that it was evaluated on.
    pub(crate) fn with_selected<T>(
        &self,
        filter: Option<&Filter>,
        among: Option<&[PointId]>,
        stop: &Stop,
        read: impl FnOnce(&FieldSet, Option<&RoaringBitmap>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let pin = self.slots.pin();
        let columns = self.columns.read().clone();
        let mark = self.replaced.mark();
        let filter = filter.filter(|filter| !filter.is_empty());
        let mut fields = self.fields.read();
        let mut selected = None;
        if let Some(filter) = filter {
            let bounds = self.bounds_in((&fields, fields.present()), &columns, &pin, filter, stop)?;
            selected = Some(if bounds.is_exact() {
                bounds.lower
            } else {
                // Payloads are read without the lock.
                drop(fields);
                let decided = self.resolve(bounds, &pin, filter, stop)?;
                // Nearly all of those that have changed meanwhile, too.
                let later = self.replaced.mark();
                let decided = self.with_replaced(decided, &self.text_fields(), filter, mark, stop)?;
                fields = self.fields.read();
                self.with_replaced(decided, &fields.texts(), filter, later, stop)? & fields.present()
            });
        }
        if let Some(among) = among {
            let slots = self.slots_of(among);
            selected = Some(match selected {
                Some(selected) => selected & slots,
                None => slots,
            });
        }
        note_field_index();
        read(&fields, selected.as_ref())
    }

    fn slots_of(&self, ids: &[PointId]) -> RoaringBitmap {
        let locations = self.ids.read();
        ids.iter().filter_map(|id| locations.get(id)).map(|location| location.slot.0).collect()
    }

    /// Updates `matching`: points that have changed since `mark` are checked again, at their new slots. The indexes have their new
    /// values.
    pub(crate) fn with_replaced(
        &self,
        mut matching: RoaringBitmap,
        texts: &TextFields,
        filter: &Filter,
        mark: Mark,
        stop: &Stop,
    ) -> Result<RoaringBitmap, ReadError> {
        let changed = self.replaced.since(mark, |_| true);
        if changed.is_empty() {
            return Ok(matching);
        }
        let condition = CompiledFilter::with_texts(filter, texts);
        for id in changed {
            stop.poll()?;
            let Some(location) = self.location_of(&id) else { continue };
            if self.passes(&condition, &id)? {
                matching.insert(location.slot.0);
            } else {
                matching.remove(location.slot.0);
            }
        }
        Ok(matching)
    }
}

fn sort_from(
    found: &mut [(u64, PointId)],
    start: usize,
    compare: impl Fn(&(u64, PointId), &(u64, PointId)) -> Ordering,
) {
    found.get_mut(start..).unwrap_or_default().sort_unstable_by(compare);
}
