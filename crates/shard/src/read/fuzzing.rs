//! Compares a field index with its payloads.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_model::filter::EffectivePredicates;
use quiver_model::{Condition, Filter, Payload, PointId, Slot};
use quiver_payload::filter::{CompiledFilter, PointView, TextFields};
use quiver_payload::index::{FieldIndex, FieldSpec};
use roaring::RoaringBitmap;

use super::plan::field_bounds;

/// Builds an index of this kind from `payloads`, and compares its answer for `condition` with the result for each
/// payload. Only for conditions on fields.
pub fn index_agrees(condition: &Condition, kind: quiver_model::field_index::FieldIndexKind, payloads: &[Payload]) {
    let (Condition::IsEmpty(path) | Condition::IsNull(path)) = condition else {
        let Condition::Field(field) = condition else { return };
        let index = filled(FieldSpec::new(field.key.clone(), kind), payloads);
        let within = all(payloads);
        let bounds = field_bounds(&index, field, &within, &Stop::new()).unwrap();
        check(condition, &index, payloads, bounds.lower(), bounds.upper());
        if let EffectivePredicates::Any(predicates) = field.effective_predicates() {
            let bound: u64 = predicates.iter().map(|predicate| index.passing_max(predicate)).sum();
            assert!(bound >= bounds.upper().len(), "at most {bound} can pass, {} may", bounds.upper().len());
            if let [predicate] = predicates.as_slice() {
                let count = index.passing_len(predicate);
                assert!(count.is_none_or(|count| count == bounds.upper().len() && bounds.lower() == bounds.upper()));
                assert!(index.posting(predicate).is_none_or(|slots| slots == bounds.upper()));
            }
        }
        return;
    };
    let index = filled(FieldSpec::new(path.clone(), kind), payloads);
    let within = all(payloads);
    let found = if let Condition::IsEmpty(_) = condition { index.empty(&within) } else { index.null(&within) };
    check(condition, &index, payloads, &found, &found);
}

fn all(payloads: &[Payload]) -> RoaringBitmap {
    (0..payloads.len() as u32).collect()
}

/// An index with payload `n` at slot `n`. Each slot had another payload before, and so had the slot after the last one.
fn filled(spec: FieldSpec, payloads: &[Payload]) -> FieldIndex {
    let spec = Arc::new(spec);
    let mut index = FieldIndex::new(Arc::clone(&spec), quiver_paging::pager::Placement::default());
    for (before, slot) in payloads.iter().rev().chain(payloads.first()).zip(0..) {
        index.put(Slot(slot), spec.select(before));
    }
    for (payload, slot) in payloads.iter().zip(0..) {
        index.put(Slot(slot), spec.select(payload));
    }
    index.remove(Slot(payloads.len() as u32));
    for (payload, slot) in payloads.iter().zip(0..) {
        assert!(index.holds(Slot(slot), Some(payload)), "the index has the payload");
    }
    assert!(index.holds(Slot(payloads.len() as u32), None), "the index has nothing of a removed payload");
    index
}

fn check(
    condition: &Condition,
    index: &FieldIndex,
    payloads: &[Payload],
    lower: &RoaringBitmap,
    upper: &RoaringBitmap,
) {
    assert!(lower.is_subset(upper), "the lower bound is part of the upper one");
    assert!(upper.is_subset(&all(payloads)), "the upper bound is part of the given slots");
    let filter = Filter { must: vec![condition.clone()], ..Filter::default() };
    let texts = TextFields::new([Arc::clone(index.spec())]);
    let compiled = CompiledFilter::with_texts(&filter, &texts);
    for (payload, slot) in payloads.iter().zip(0..) {
        let passes = compiled.matches(&PointView { id: &PointId::Num(0), payload, has_vector: &|_| false });
        let kind = &index.spec().kind;
        assert!(passes || !lower.contains(slot), "{kind:?} finds {payload:?}, which does not match {condition:?}");
        assert!(!passes || upper.contains(slot), "{kind:?} excludes {payload:?}, which matches {condition:?}");
    }
}
