//! Rules out points by their signatures, without reading their payloads.
//!
//! This works for filters that require a keyword or an integer, such as the name of a document. It keeps them cheap until their field has
//! an index.

use std::sync::atomic::Ordering;

use quiver_core::index::Stop;
use quiver_model::filter::{EffectivePredicates, Match, Predicate};
use quiver_model::{Condition, Filter, PointId, Slot};
use quiver_payload::index::{Signature, ValueBits};
use roaring::RoaringBitmap;
use serde::Serialize;

use super::Reader;
use super::batch_len::in_batches;
use super::plan::PAYLOADS_AT_ONCE;
use crate::ReadError;

/// With more alternatives, too many payloads seem to contain one of them.
const ALTERNATIVES_MAX: usize = 16;

/// Further requirements would hardly rule out more points.
const REQUIREMENTS_MAX: usize = 8;

/// Writes wait while this many signatures are tested.
const TESTED_AT_ONCE: u32 = 1 << 14;

/// A payload must contain at least one of these values.
type AnyOf = Vec<ValueBits>;

/// Every payload that matches a filter meets all of these requirements.
pub(super) struct RequiredValues(Vec<AnyOf>);

impl RequiredValues {
    /// Returns `None` if the filter requires no value.
    pub(super) fn of(filter: &Filter) -> Option<RequiredValues> {
        Some(RequiredValues(of_filter(filter))).filter(|required| !required.0.is_empty())
    }

    #[inline]
    fn may_be_in(&self, signature: Signature) -> bool {
        self.0.iter().all(|values| values.iter().any(|value| signature.may_contain(*value)))
    }
}

impl Reader {
    /// Returns those of `slots` whose payloads may have the required values. The slots must be pinned.
    pub(super) fn with_required_values(
        &self,
        required: &RequiredValues,
        slots: &RoaringBitmap,
        stop: &Stop,
    ) -> Result<RoaringBitmap, ReadError> {
        let mut possible = RoaringBitmap::new();
        for first in (0..=slots.max().unwrap_or(0)).step_by(TESTED_AT_ONCE as usize) {
            stop.poll()?;
            let (fields, mut unknown) = (self.state.fields.read(), Vec::new());
            slots.range(first..=first + (TESTED_AT_ONCE - 1)).for_each(|slot| {
                match fields.signatures.get(Slot(slot)) {
                    signature if !signature.is_known() => unknown.push(Slot(slot)),
                    signature if required.may_be_in(signature) => _ = possible.insert(slot),
                    _ => {}
                }
            });
            drop(fields);
            for slots in in_batches(&unknown, || self.payload_batch.get().min(PAYLOADS_AT_ONCE)) {
                stop.poll()?;
                let computed = self.compute_signatures(slots)?.into_iter();
                possible
                    .extend(computed.filter(|(_, signature)| required.may_be_in(*signature)).map(|(slot, _)| slot.0));
            }
        }
        Ok(possible)
    }

    /// Computes and keeps the signatures that the checkpoint lacked at the start. It leaves out points that have been deleted.
    fn compute_signatures(&self, slots: &[Slot]) -> Result<Vec<(Slot, Signature)>, ReadError> {
        let mut points: Vec<(PointId, Slot)> =
            slots.iter().filter_map(|slot| Some((self.state.slots.get(*slot)?.0, *slot))).collect();
        points.sort_unstable();
        let (ids, slots): (Vec<PointId>, Vec<Slot>) = points.into_iter().unzip();
        let mut computed = Vec::with_capacity(slots.len());
        for (slot, json) in slots.into_iter().zip(self.read_payloads(&ids)) {
            computed.extend(json?.map(|json| (slot, Signature::of(json.as_bytes()))));
        }
        #[cfg(test)]
        computed.iter().for_each(|_| super::cost_tests::count_tested_payload());
        // This makes a checkpoint due, so that the next start does not lack them again.
        self.state.field_changes.fetch_add(computed.len() as u64, Ordering::AcqRel);
        let signatures = &mut self.state.fields.write().signatures;
        for (slot, signature) in &computed {
            // Otherwise a write has brought a newer payload in the meantime.
            if !signatures.get(*slot).is_known() {
                signatures.set(*slot, *signature);
            }
        }
        Ok(computed)
    }
}

fn of_filter(filter: &Filter) -> Vec<AnyOf> {
    let of_should = any_of(filter.should.iter().map(|condition| of_condition(condition).into_iter().next()));
    filter.must.iter().flat_map(of_condition).chain(of_should).take(REQUIREMENTS_MAX).collect()
}

fn of_condition(condition: &Condition) -> Vec<AnyOf> {
    match condition {
        Condition::Field(field) => match field.effective_predicates() {
            EffectivePredicates::Any(predicates) => Vec::from_iter(any_of(predicates.into_iter().map(of_predicate))),
            _ => Vec::new(),
        },
        Condition::Filter(filter) | Condition::Nested { filter, .. } => of_filter(filter),
        _ => Vec::new(),
    }
}

fn of_predicate(predicate: &Predicate) -> Option<AnyOf> {
    match predicate {
        Predicate::Match(Match::Keyword(text)) => of_value(text),
        Predicate::Match(Match::Integer(number)) => of_value(number),
        Predicate::Match(Match::AnyKeyword(texts)) => any_of(texts.iter().map(of_value)),
        Predicate::Match(Match::AnyInteger(numbers)) => any_of(numbers.iter().map(of_value)),
        _ => None,
    }
}

fn of_value(value: &impl Serialize) -> Option<AnyOf> {
    Some(vec![ValueBits::of(&serde_json::to_vec(value).ok()?)?])
}

/// Joins alternatives. Each of them must require a value, and there must be at least one.
fn any_of(alternatives: impl Iterator<Item = Option<AnyOf>>) -> Option<AnyOf> {
    let mut all = Vec::new();
    for values in alternatives {
        all.extend(values?);
        if all.len() > ALTERNATIVES_MAX {
            return None;
        }
    }
    (!all.is_empty()).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::color_is;

    #[test]
    fn a_payload_is_ruled_out_only_if_every_way_to_match_needs_a_value_that_it_lacks() {
        let long = "long ".repeat(100);
        let is = |color: &str| color_is(color).must;
        let is_empty = vec![Condition::IsEmpty("size".parse().unwrap())];
        let should = |conditions: &[Vec<Condition>]| Filter { should: conditions.concat(), ..Filter::default() };
        let cases = [
            (color_is("dark\n\"red\" ü"), true),
            (color_is("red"), false),
            (color_is("dark"), false),
            (color_is("green").merged(color_is("red")), false),
            (should(&[is("red"), is("blue")]), false),
            (should(&[is("red"), is("green")]), true),
            (should(&[is("red"), is(&long)]), true),
            (should(&[is("red"), is_empty.clone()]), true),
            (Filter { must: is_empty, ..should(&[is("red")]) }, false),
            (Filter { must_not: is("red"), ..Filter::default() }, true),
            (Filter::default(), true),
        ];
        let signature = Signature::of(format!(r#"{{"color":["dark\n\"red\" ü","green","{long}"]}}"#).as_bytes());
        for (filter, may_match) in cases {
            let required = RequiredValues::of(&filter);
            assert_eq!(required.is_none_or(|required| required.may_be_in(signature)), may_match, "{filter:?}");
        }
    }
}
