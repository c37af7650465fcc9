//! Evaluates a filter to the exact set of matching slots.
//!
//! Conditions with a field index become sets; has_id, has_vector and slice are only checked for the remaining slots.
//! The result is two sets: slots that certainly match, and slots that may match. For the difference, the whole filter
//! is evaluated on the payloads, so that every point is checked with one version of its payload. Without any index, the
//! difference is everything, and all payloads are scanned, unless their signatures rule out most of them (`required_values`).

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use quiver_core::index::{Column, Stop, Stopped};
use quiver_model::filter::{EffectivePredicates, FieldCondition, MinShould, Predicate, Range};
use quiver_model::payload::{ResultPayload, Segment};
use quiver_model::{Condition, Filter, Path, PointId, Slot, VectorName};
use quiver_paging::slots::{Bitmap, Pin};
use quiver_payload::filter::{CompiledFilter, ValueTest, without_last_each};
use quiver_payload::index::{Answer, FieldIndex, Meter};
use roaring::RoaringBitmap;

use super::Reader;
use super::bounds::{Bounds, ConditionBounds, SlotCounts, Slots};
use super::expiry::expiry_index;
use super::explain::{FilterPlan, note_condition, note_field_index, note_filter};
use super::required_values::RequiredValues;
use crate::ReadError;
use crate::state::field_set::FieldSet;
use crate::state::{State, named};

/// The most payloads that are read in one step.
pub(super) const PAYLOADS_AT_ONCE: usize = 256;

/// Looking up a point in the store costs as much as scanning this many.
pub(super) const SCANNED_PER_LOOKUP: u64 = 4;

/// A scan of more payloads bypasses the block cache, from which it would evict everything else.
const CACHED_SCAN_POINTS_MAX: u64 = 10_000;

/// The data that a filter is evaluated with.
struct Planner<'a> {
    state: &'a State,
    fields: &'a FieldSet,
    columns: &'a BTreeMap<VectorName, Column>,
    stop: &'a Stop,
}

impl Reader {
    /// Returns the slots whose points match. The pin keeps them from being reused.
    pub(crate) fn evaluate_filter(
        &self,
        pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<RoaringBitmap, ReadError> {
        self.resolve(self.bounds(pin, filter, stop)?, pin, filter, stop)
    }

    /// Like [`Reader::evaluate_filter`]. It calls `pause` before each [`PAYLOADS_AT_ONCE`] payloads that it reads.
    pub(crate) fn evaluate_filter_pausing(
        &self,
        pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
        mut pause: impl FnMut(),
    ) -> Result<RoaringBitmap, ReadError> {
        self.resolve_pausing(self.bounds(pin, filter, stop)?, filter, stop, &mut pause)
    }

    /// Evaluates `filter` with the indexes. The pin keeps slots from being reused until the caller has checked the
    /// rest.
    pub(super) fn bounds(&self, pin: &Pin<'_>, filter: &Filter, stop: &Stop) -> Result<Bounds, ReadError> {
        let (columns, fields) = self.state.columns_and_fields();
        self.bounds_in((&fields, fields.present()), &columns, pin, filter, stop)
    }

    /// As [`Reader::bounds`], for callers that hold the lock of the indexes, and have read the columns before. Only the slots
    /// of `within` are considered, which must have points.
    pub(super) fn bounds_in(
        &self,
        (fields, within): (&FieldSet, &RoaringBitmap),
        columns: &BTreeMap<VectorName, Column>,
        _pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<Bounds, ReadError> {
        note_filter(|plan| *plan = FilterPlan::default());
        let planner = Planner { state: &self.state, fields, columns, stop };
        let known = planner.filter(filter, &Slots::Indexed(within))?;
        let lower = known.lower().clone();
        let bounds = Bounds { lower, upper: known.upper.into_owned(), present: within.clone() };
        note_filter(|plan| {
            plan.open_count = bounds.upper.len() - bounds.lower.len();
            plan.point_count = bounds.is_exact().then(|| bounds.lower.len());
        });
        Ok(bounds)
    }

    /// The number of matching points, if the indexes suffice. The pin is as for [`Reader::bounds`].
    fn count_by_indexes(&self, _pin: &Pin<'_>, filter: &Filter, stop: &Stop) -> Result<Option<u64>, ReadError> {
        let (columns, fields) = self.state.columns_and_fields();
        let count = match count_of_single_condition(&fields, filter) {
            Some(count) => {
                filter
                    .must
                    .iter()
                    .chain(&filter.should)
                    .for_each(|condition| note_condition(condition, false, &fields));
                Some(count)
            }
            None => {
                let planner = Planner { state: &self.state, fields: &fields, columns: &columns, stop };
                let known = planner.filter(filter, &Slots::Indexed(fields.present()))?;
                known.lower.is_none().then(|| known.upper.len())
            }
        };
        if count.is_some() {
            note_field_index();
        }
        note_filter(|plan| plan.point_count = count);
        Ok(count)
    }

    /// The matching slots: where the bounds leave it open, the payloads are checked. The pin is that of the bounds.
    pub(super) fn resolve(
        &self,
        bounds: Bounds,
        _pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<RoaringBitmap, ReadError> {
        self.resolve_pausing(bounds, filter, stop, &mut || ())
    }

    fn resolve_pausing(
        &self,
        bounds: Bounds,
        filter: &Filter,
        stop: &Stop,
        pause: &mut dyn FnMut(),
    ) -> Result<RoaringBitmap, ReadError> {
        let mut open = &bounds.upper - &bounds.lower;
        let mut matching = bounds.lower;
        if open.is_empty() {
            return Ok(matching);
        }
        // This counts in full even if signatures save most of it, because they are tested for every point, too.
        self.state.note_scanned(filter, (open.len() * SCANNED_PER_LOOKUP).min(self.state.point_count()));
        if let Some(required) = RequiredValues::of(filter) {
            open = self.with_required_values(&required, &open, stop)?;
        }
        let texts = self.state.text_fields();
        let condition = CompiledFilter::with_texts(filter, &texts).until(stop);
        if condition.needs_payload() && open.len() > self.state.point_count() / SCANNED_PER_LOOKUP {
            matching |= self.scan_payloads(&condition, &open, &bounds.present, stop, pause)?;
        } else {
            let slots: Vec<Slot> = open.iter().map(Slot).collect();
            for chunk in slots.chunks(PAYLOADS_AT_ONCE) {
                stop.poll()?;
                pause();
                let mut points: Vec<(PointId, Slot)> =
                    chunk.iter().filter_map(|slot| Some((self.state.slots.get(*slot)?.0, *slot))).collect();
                points.sort_unstable();
                self.each_passing(&condition, &points, &mut |_, slot| {
                    matching.insert(slot.0);
                    true
                })?;
            }
        }
        note_filter(|plan| plan.point_count = Some(matching.len()));
        Ok(matching)
    }

    /// Scans all payloads, and returns the slots of `open` whose points match. `present` holds all slots that had a point when
    /// `open` was computed.
    pub(super) fn scan_payloads(
        &self,
        condition: &CompiledFilter<'_>,
        open: &RoaringBitmap,
        present: &RoaringBitmap,
        stop: &Stop,
        pause: &mut dyn FnMut(),
    ) -> Result<RoaringBitmap, ReadError> {
        pause();
        let view = if self.state.point_count() > CACHED_SCAN_POINTS_MAX {
            self.state.store.view().uncached()
        } else {
            self.state.store.view()
        };
        let (mut matching, mut moved) = (RoaringBitmap::new(), BTreeSet::new());
        for (number, stored) in (1..).zip(view.iter_partial_payloads(None, condition.payload_keys())) {
            stop.poll()?;
            if number % PAYLOADS_AT_ONCE == 0 {
                pause();
            }
            let (id, payload) = stored?;
            let Some(Slot(slot)) = self.state.location_of(&id).map(|location| location.slot) else { continue };
            let is_open = open.contains(slot);
            if (is_open || !present.contains(slot)) && self.try_holds_for(condition, &id, &payload)? {
                _ = if is_open { matching.insert(slot) } else { moved.insert(id) };
            }
        }
        if !moved.is_empty() {
            // These points got new slots during the scan. The caller knows them by their old ones.
            let has_moved = |slot: &u32| self.state.slots.get(Slot(*slot)).is_some_and(|(id, _)| moved.contains(&id));
            matching.extend(open.iter().filter(has_moved));
        }
        Ok(matching)
    }

    /// Calls `show` for each point whose stored payload passes, until it returns false. Returns false in that case.
    /// It can be stopped if the condition [has a stop flag](CompiledFilter::until).
    pub(super) fn each_passing(
        &self,
        condition: &CompiledFilter<'_>,
        points: &[(PointId, Slot)],
        show: &mut dyn FnMut(PointId, Slot) -> bool,
    ) -> Result<bool, ReadError> {
        let no_payload = ResultPayload::default();
        for (id, slot) in points {
            let read = || self.state.store.find_partial_payload(id, condition.payload_keys());
            let stored = condition.needs_payload().then(read).transpose()?;
            let payload = match &stored {
                // Deleted meanwhile.
                Some(None) => continue,
                Some(Some(payload)) => payload,
                None if self.state.location_of(id).is_none() => continue,
                None => &no_payload,
            };
            if self.try_holds_for(condition, id, payload)? && !show(id.clone(), *slot) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the point, which exists, passes with its stored payload.
    pub(super) fn passes(&self, condition: &CompiledFilter<'_>, id: &PointId) -> Result<bool, ReadError> {
        let stored = condition.needs_payload().then(|| self.state.store.partial_payload(id, condition.payload_keys()));
        Ok(self.try_holds_for(condition, id, &stored.transpose()?.unwrap_or_default())?)
    }

    pub(super) fn holds_for(&self, condition: &CompiledFilter<'_>, id: &PointId, payload: &ResultPayload) -> bool {
        #[cfg(test)]
        super::cost_tests::count_tested_payload();
        condition.matches_stored(id, payload, &|name| self.state.has_vector(id, name))
    }

    /// Like [`Reader::holds_for`], but polls the stop flag of the condition.
    pub(super) fn try_holds_for(
        &self,
        condition: &CompiledFilter<'_>,
        id: &PointId,
        payload: &ResultPayload,
    ) -> Result<bool, Stopped> {
        #[cfg(test)]
        super::cost_tests::count_tested_payload();
        condition.try_matches(id, payload, &|name| self.state.has_vector(id, name))
    }

    pub(crate) fn count(&self, filter: Option<&Filter>, stop: &Stop) -> Result<u64, ReadError> {
        let Some(filter) = filter.filter(|filter| !filter.is_empty()) else {
            return Ok(self.state.point_count());
        };
        let pin = self.state.slots.pin();
        if let Some(count) = self.count_by_indexes(&pin, filter, stop)? {
            return Ok(count);
        }
        Ok(self.evaluate_filter(&pin, filter, stop)?.len())
    }

    /// The live slots whose points match. The pin must have been taken before.
    pub(super) fn matching_slots(&self, pin: &Pin<'_>, filter: &Filter, stop: &Stop) -> Result<Bitmap, ReadError> {
        let matching = self.evaluate_filter(pin, filter, stop)?;
        // The bound is read last: points that were added meanwhile may have higher slots.
        Ok(Bitmap::from_roaring(&matching, self.state.slots.bound()))
    }
}

impl<'a> Planner<'a> {
    /// Evaluates `filter` for the slots of `within`.
    fn filter(&self, filter: &Filter, within: &Slots<'a>) -> Result<ConditionBounds<'a>, ReadError> {
        let mut known = ConditionBounds::all(within);
        let mut must: Vec<&Condition> = filter.must.iter().collect();
        // The most selective ones first, so that the others are checked for few slots.
        must.sort_by_cached_key(|condition| self.size_max(condition));
        for condition in must {
            if known.upper.is_empty() {
                return Ok(known);
            }
            let of_one = self.condition(condition, &known.upper)?;
            known = known.and(of_one);
        }
        let mut any: Option<ConditionBounds<'a>> = None;
        for condition in &filter.should {
            let of_one = self.condition(condition, &known.upper)?;
            any = Some(match any {
                None => of_one,
                Some(any) => any.or(&of_one),
            });
        }
        if let Some(any) = any {
            known = known.and(any);
        }
        if let Some(MinShould { conditions, min_count }) = &filter.min_should {
            let enough = self.at_least(*min_count, conditions, &known.upper)?;
            known = known.and(enough);
        }
        for condition in &filter.must_not {
            if known.upper.is_empty() {
                break;
            }
            let of_one = self.condition(condition, &known.upper)?;
            known = known.and_not(&of_one);
        }
        Ok(known)
    }

    /// The slots of `within` that satisfy at least `min_count` of `conditions`. They are counted condition by condition: a filter
    /// may have a million, and a set for each could take all memory.
    fn at_least(
        &self,
        min_count: usize,
        conditions: &[Condition],
        within: &Slots<'a>,
    ) -> Result<ConditionBounds<'a>, ReadError> {
        let mut upper = SlotCounts::default();
        // `None`: the same as `upper` so far.
        let mut lower: Option<SlotCounts> = None;
        for condition in conditions {
            let of_one = self.condition(condition, within)?;
            if lower.is_some() || of_one.lower.is_some() {
                lower.get_or_insert_with(|| upper.clone()).add(of_one.lower());
            }
            upper.add(of_one.upper());
        }
        let within: &RoaringBitmap = within;
        let upper = upper.at_least(min_count) & within;
        Ok(match lower {
            None => ConditionBounds::exact(upper),
            Some(lower) => ConditionBounds::between(lower.at_least(min_count) & within, upper),
        })
    }

    /// An upper bound for the number of slots that satisfy `condition`. Higher for conditions without an index, and
    /// highest for those that are checked slot by slot, so that these come last.
    fn size_max(&self, condition: &Condition) -> u64 {
        let all = self.fields.present().len();
        match condition {
            // The evaluation of the first condition will report this.
            _ if self.stop.poll().is_err() => all,
            Condition::HasId(ids) => ids.len() as u64,
            Condition::Field(field) => {
                let Some(index) = self.fields.index_for(&field.key, condition) else { return all + 1 };
                match field.effective_predicates() {
                    EffectivePredicates::Any(predicates) => {
                        predicates.into_iter().map(|predicate| index.passing_max(predicate)).sum::<u64>().min(all)
                    }
                    _ => all,
                }
            }
            Condition::IsEmpty(_) | Condition::IsNull(_) => all,
            Condition::Filter(filter) => filter.must.iter().map(|inner| self.size_max(inner)).min().unwrap_or(all),
            Condition::Nested { .. } | Condition::Expired(..) => all,
            Condition::HasVector(_) | Condition::Slice { .. } => all + 2,
        }
    }

    /// As [`Planner::evaluate`]; notes what decided.
    fn condition(&self, condition: &Condition, within: &Slots<'a>) -> Result<ConditionBounds<'a>, ReadError> {
        let known = self.evaluate(condition, within)?;
        note_condition(condition, known.lower.is_some(), self.fields);
        Ok(known)
    }

    /// Evaluates `condition` for the slots of `within`.
    fn evaluate(&self, condition: &Condition, within: &Slots<'a>) -> Result<ConditionBounds<'a>, ReadError> {
        self.stop.poll()?;
        let point = |slot: u32| self.state.slots.get(Slot(slot)).map(|(id, _)| id);
        Ok(match condition {
            Condition::Field(field) => match self.fields.index_for(&field.key, condition) {
                Some(index) => {
                    // For all points, a set of the index can be used as it is.
                    let is_all = within.is(self.fields.present());
                    match one_predicate(field).and_then(|predicate| index.posting(predicate)).filter(|_| is_all) {
                        Some(slots) => ConditionBounds::all(&Slots::Indexed(slots)),
                        None => field_bounds(index, field, within, self.stop)?,
                    }
                }
                None => ConditionBounds::unknown(within),
            },
            Condition::IsEmpty(key) => match self.fields.index_for(key, condition) {
                Some(index) => ConditionBounds::exact(index.empty(within)),
                None => ConditionBounds::unknown(within),
            },
            Condition::IsNull(key) => match self.fields.index_for(key, condition) {
                Some(index) => ConditionBounds::exact(index.null(within)),
                None => ConditionBounds::unknown(within),
            },
            Condition::HasId(ids) => {
                let locations = self.state.ids.read();
                let slots = ids.iter().filter_map(|id| locations.get(id)).map(|location| location.slot.0);
                ConditionBounds::exact(slots.filter(|slot| within.contains(*slot)).collect())
            }
            Condition::HasVector(name) => {
                let column = named(self.columns, name);
                if column.is_some_and(|column| self.has_every_point(column)) {
                    return Ok(ConditionBounds::all(within));
                }
                let has_one = |slot: u32| {
                    #[cfg(test)]
                    super::cost_tests::count_visited_slot();
                    column.is_some_and(|column| column.has(Slot(slot)))
                };
                self.slots_where(within, has_one)?
            }
            Condition::Slice { total, index } => {
                let is_in = |id: PointId| id.stable_hash().checked_rem(*total) == Some(*index);
                self.slots_where(within, |slot| point(slot).is_some_and(is_in))?
            }
            Condition::Nested { key, filter } => {
                ConditionBounds::between(RoaringBitmap::new(), self.nested_upper(&mut each(key), filter, within)?)
            }
            Condition::Filter(filter) => self.filter(filter, within)?,
            Condition::Expired(expiry, now) => match expiry_index(self.fields, expiry) {
                Some(index) => {
                    let by_now = Predicate::DatetimeRange(Range { lt: None, lte: Some(*now), gt: None, gte: None });
                    ConditionBounds::exact(passing(index, &by_now, within, self.stop)?.sure)
                }
                None => ConditionBounds::unknown(within),
            },
        })
    }

    /// Tests the slots of `within` one by one.
    fn slots_where(&self, within: &RoaringBitmap, holds: impl Fn(u32) -> bool) -> Result<ConditionBounds<'a>, Stopped> {
        let meter = Meter::new(self.stop);
        let slots = within.iter().take_while(|_| meter.spend(0).is_ok()).filter(|slot| holds(*slot)).collect();
        self.stop.poll()?;
        Ok(ConditionBounds::exact(slots))
    }

    /// Whether all points are known to have this vector. During a change, the column can have a point twice, so its size proves nothing.
    fn has_every_point(&self, column: &Column) -> bool {
        let before = self.state.moment();
        let has_all = column.live_len() as u64 == self.fields.present().len();
        has_all && before.is_some() && self.state.moment() == before
    }

    /// The slots of `within` where an element at `inside` may pass `filter`. The indexes only have the values of all
    /// elements together, so a slot remains if each condition is satisfied by some element.
    fn nested_upper(&self, inside: &mut Path, filter: &Filter, within: &Slots<'a>) -> Result<Slots<'a>, Stopped> {
        let mut upper = within.clone();
        for condition in &filter.must {
            upper = self.element_upper(inside, condition, &upper)?;
        }
        let mut any: Option<Slots<'a>> = None;
        for condition in &filter.should {
            let of_one = self.element_upper(inside, condition, &upper)?;
            any = Some(match any {
                None => of_one,
                Some(any) => any.union(&of_one),
            });
        }
        Ok(any.unwrap_or(upper))
    }

    fn element_upper(
        &self,
        inside: &mut Path,
        condition: &Condition,
        within: &Slots<'a>,
    ) -> Result<Slots<'a>, Stopped> {
        self.stop.poll()?;
        Ok(match condition {
            Condition::Field(field) => {
                let Some(index) = with_key(inside, &field.key, |path| self.fields.index(path)) else {
                    return Ok(within.clone());
                };
                match field.effective_predicates() {
                    // Elements without the field satisfy these, whatever the others have.
                    EffectivePredicates::Count(bounds) if bounds.contains(0) => within.clone(),
                    EffectivePredicates::Empty(true) | EffectivePredicates::Null(false) => within.clone(),
                    _ => field_bounds(index, field, within, self.stop)?.upper,
                }
            }
            Condition::IsNull(key) => match with_key(inside, key, |path| self.fields.index(path)) {
                Some(index) => index.null(within).into(),
                None => within.clone(),
            },
            Condition::Nested { key, filter } => {
                with_key(inside, &each(key), |path| self.nested_upper(path, filter, within))?
            }
            Condition::Filter(filter) => self.nested_upper(inside, filter, within)?,
            // Elements never satisfy these.
            Condition::HasId(_) | Condition::HasVector(_) | Condition::Slice { .. } | Condition::Expired(..) => {
                RoaringBitmap::new().into()
            }
            Condition::IsEmpty(_) => within.clone(),
        })
    }
}

/// The predicate of a condition, if it is the only one and about elements.
fn one_predicate(field: &FieldCondition) -> Option<&Predicate> {
    match field.predicates.as_slice() {
        [Predicate::ValuesCount(_) | Predicate::IsEmpty(_) | Predicate::IsNull(_)] => None,
        [one] => Some(one),
        _ => None,
    }
}

/// The number of points that match a filter with a single condition, if the index has it without a search.
fn count_of_single_condition(fields: &FieldSet, filter: &Filter) -> Option<u64> {
    let Filter { must, should, must_not, min_should: None } = filter else { return None };
    let (([Condition::Field(field)], [], []) | ([], [Condition::Field(field)], [])) =
        (must.as_slice(), should.as_slice(), must_not.as_slice())
    else {
        return None;
    };
    fields.index(&field.key)?.passing_len(one_predicate(field)?)
}

/// Evaluates a condition on the field of `index`.
pub(super) fn field_bounds<'f>(
    index: &FieldIndex,
    field: &FieldCondition,
    within: &RoaringBitmap,
    stop: &Stop,
) -> Result<ConditionBounds<'f>, Stopped> {
    let or_not = |slots: RoaringBitmap, want: bool| ConditionBounds::exact(if want { slots } else { within - slots });
    Ok(match field.effective_predicates() {
        EffectivePredicates::Count(bounds) => ConditionBounds::exact(index.with_count(bounds, within)),
        EffectivePredicates::Empty(want) => or_not(index.empty(within), want),
        EffectivePredicates::Null(want) => or_not(index.null(within), want),
        EffectivePredicates::Any(predicates) => {
            let answers = predicates.into_iter().map(|predicate| passing(index, predicate, within, stop));
            let all = answers.reduce(|all, one| {
                let (all, one) = (all?, one?);
                Ok(Answer { sure: all.sure | one.sure, unsure: all.unsure | one.unsure })
            });
            let Answer { sure, unsure } = all.transpose()?.unwrap_or_default();
            if unsure.is_empty() {
                return Ok(ConditionBounds::exact(sure));
            }
            let upper = &sure | unsure;
            ConditionBounds::between(sure, upper)
        }
    })
}

fn passing(index: &FieldIndex, predicate: &Predicate, within: &RoaringBitmap, stop: &Stop) -> Result<Answer, Stopped> {
    let test = LazyCell::new(|| ValueTest::new(predicate, Some(index.spec())));
    index.passing_until(predicate, within, &|text| test.as_ref().is_some_and(|test| test.passes_text(text)), stop)
}

/// The path of the elements of the array at `key`.
fn each(key: &Path) -> Path {
    let mut key = without_last_each(key);
    key.rest.push(Segment::Each);
    key
}

/// Calls `then` with `key` of the elements at `inside`, as a path from the payload's root. It extends `inside` meanwhile, because that may be
/// too long to be copied for each condition.
fn with_key<T>(inside: &mut Path, key: &Path, then: impl FnOnce(&mut Path) -> T) -> T {
    let len = inside.rest.len();
    inside.rest.push(Segment::Key(key.first.clone()));
    inside.rest.extend(key.rest.iter().cloned());
    let result = then(inside);
    inside.rest.truncate(len);
    result
}
