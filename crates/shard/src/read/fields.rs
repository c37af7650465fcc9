//! The reads that need a payload index: points in the order of a field, counts of its values, and BM25 over its text.

use std::cmp::Ordering;

use quiver_core::index::Stop;
use quiver_model::query::{Direction, FacetHit, OrderBy, OrderValue};
use quiver_model::{Filter, Path, PointId, Slot};
use quiver_payload::filter::{CompiledFilter, TextFields};
use quiver_payload::index::{Bm25Scoring, FieldIndex, Meter, Order, TextStats};
use roaring::RoaringBitmap;

use super::Reader;
use super::explain::note_field_index;
use crate::ReadError;
use crate::state::field_set::FieldSet;
use crate::state::replaced::Mark;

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

impl Reader {
    pub(crate) fn order_by(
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
        let id = |slot: Slot| self.state.slots.get(slot).map(|(id, _)| id);
        // Scanned in order first, even if few slots are selected: if these are spread over all values, they soon fill a
        // page.
        let few = selected.filter(|few| few.len() as usize <= values.len_of(&keys) / SKIPPED_PER_SORTED);
        let skipped_max = few.map_or(usize::MAX, |few| few.len() as usize);
        let mut found: Vec<(u64, PointId)> = Vec::new();
        let mut is_complete = true;
        // The slots of a value are not in id order: all of them are collected before the limit applies.
        let mut value_start = 0;
        let meter = Meter::new(stop);
        for (seen, (key, slot)) in values.iter(&keys, order.direction).enumerate() {
            meter.spend(0)?;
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
            for slot in few.iter().map(Slot) {
                let of_slot = values.keys_of(slot);
                meter.spend(of_slot.len())?;
                let of_slot = of_slot.iter().filter(|key| keys.contains(key));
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

    pub(crate) fn facet(
        &self,
        key: &Path,
        filter: Option<&Filter>,
        values_max: usize,
        stop: &Stop,
    ) -> Result<Vec<FacetHit>, ReadError> {
        let mut hits = self.with_selected(filter, None, stop, |fields, selected| {
            let missing = |key| ReadError::NoFacetIndex { key };
            Ok(fields.answer(key, missing, |index| index.facet_until(selected, values_max, stop))??)
        })?;
        // Without the lock of the indexes, as there may be millions.
        hits.sort_unstable_by(|a, b| a.value.cmp(&b.value));
        Ok(hits)
    }

    pub(crate) fn text_stats(&self, key: &Path, query: &str) -> Result<TextStats, ReadError> {
        let fields = self.state.fields.read();
        fields.answer(key, |key| ReadError::NoScoringIndex { key }, |index| index.text_stats(query))
    }

    pub(crate) fn text_search(&self, search: &TextSearch<'_>, stop: &Stop) -> Result<Vec<(PointId, f32)>, ReadError> {
        self.with_selected(search.filter, search.among, stop, |fields, selected| {
            let scoring = Bm25Scoring { stats: search.stats, k: search.k, b: search.b };
            let within = selected.unwrap_or(fields.present());
            let missing = |key| ReadError::NoScoringIndex { key };
            let scores = fields.answer(search.key, missing, |index| index.scores_until(&scoring, within, stop))??;
            let (mut found, meter) = (Vec::<(PointId, f32)>::new(), Meter::new(stop));
            for (slot, score) in scores.into_iter().filter(|(_, score)| *score > 0.0) {
                meter.spend(0)?;
                if let Some((id, _)) = self.state.slots.get(slot) {
                    found.push((id, score));
                }
            }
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
    pub(super) fn with_selected<T>(
        &self,
        filter: Option<&Filter>,
        among: Option<&[PointId]>,
        stop: &Stop,
        read: impl FnOnce(&FieldSet, Option<&RoaringBitmap>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let pin = self.state.slots.pin();
        let mark = self.state.replaced.mark();
        let filter = filter.filter(|filter| !filter.is_empty());
        let (columns, mut fields) = self.state.columns_and_fields();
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
                let later = self.state.replaced.mark();
                let decided = self.with_replaced(decided, &self.state.text_fields(), filter, mark, stop)?;
                fields = self.state.fields.read();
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
        let locations = self.state.ids.read();
        ids.iter().filter_map(|id| locations.get(id)).map(|location| location.slot.0).collect()
    }

    /// Updates `matching`: points that have changed since `mark` are checked again, at their new slots. The indexes have their new
    /// values.
    pub(super) fn with_replaced(
        &self,
        mut matching: RoaringBitmap,
        texts: &TextFields,
        filter: &Filter,
        mark: Mark,
        stop: &Stop,
    ) -> Result<RoaringBitmap, ReadError> {
        let changed = self.state.replaced.since(mark, |_| true);
        if changed.is_empty() {
            return Ok(matching);
        }
        let condition = CompiledFilter::with_texts(filter, texts).until(stop);
        for id in changed {
            stop.poll()?;
            let Some(location) = self.state.location_of(&id) else { continue };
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
