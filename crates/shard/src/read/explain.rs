//! How a read was answered, for whoever has to explain it.
//!
//! What decides notes its decision here, beside the result. A read runs on one thread from its beginning to its end, so
//! the notes are the thread's, and what lies between need not pass them on. Outside of [`explained`] nothing is noted.

use std::cell::RefCell;

use quiver_core::index::{Cost, Reason, Strategy};
use quiver_model::shape::CONDITIONS_SHOWN_MAX;
use quiver_model::{Condition, ConditionShape};
use serde::{Deserialize, Serialize};

use crate::state::field_set::FieldSet;

thread_local! {
    static NOTES: RefCell<Option<ReadPlan>> = const { RefCell::new(None) };
}

/// How a shard answered a read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReadPlan {
    /// That of all its searches, with the steps of the last.
    pub cost: Cost,
    /// `None`: it has no filter, or one that only leaves out some points.
    pub filter: Option<FilterPlan>,
    /// Candidates that its last search kept; `None`: it walked through no graph.
    pub ef: Option<usize>,
}

/// How a filter was evaluated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FilterPlan {
    /// How many points pass. `None`: the read had enough before all were looked at.
    pub point_count: Option<u64>,
    /// How many points the field indexes left open: their payloads decide.
    pub open_count: u64,
    /// The first conditions, in the order in which they were evaluated.
    pub conditions: Vec<ConditionPlan>,
}

/// A condition, and what decided it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConditionPlan {
    pub shape: ConditionShape,
    pub decided_by: DecidedBy,
}

/// [`DecidedBy`] cannot get another case, because callers and nodes of earlier releases know all of them. A condition that an automatic
/// index decides has this suffix on its kind instead.
const AUTOMATIC_MARK: &str = " (automatic index)";

impl ConditionPlan {
    /// Returns the kind of the condition if an automatic index has decided it.
    pub fn kind_if_automatic(&self) -> Option<&str> {
        self.shape.kind.strip_suffix(AUTOMATIC_MARK)
    }
}

/// What decides a condition. Nodes send each other the position in this list, so its order must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecidedBy {
    /// The field's index.
    Index,
    /// For some points at least, their payloads.
    Payload,
    /// The ids and vectors of the points.
    Point,
}

/// Runs a read. Returns how it was answered beside its result.
pub fn explained<T>(read: impl FnOnce() -> T) -> (T, ReadPlan) {
    NOTES.set(Some(ReadPlan::default()));
    let answer = read();
    (answer, NOTES.take().unwrap_or_default())
}

/// Changes the notes, if there are any.
fn note(change: impl FnOnce(&mut ReadPlan)) {
    NOTES.with_borrow_mut(|notes| {
        if let Some(notes) = notes {
            change(notes);
        }
    });
}

/// Notes a search for vectors. `ef`: how many candidates a walk was to keep.
pub(super) fn note_search(cost: &Cost, ef: Option<usize>) {
    note(|plan| {
        plan.cost.count(cost);
        plan.cost.steps = cost.steps;
        plan.ef = ef.filter(|_| cost.visited > 0);
    });
}

/// Notes that a field index has the answer.
pub(super) fn note_field_index() {
    note(|plan| plan.cost.steps.add(Strategy::Field, Reason::Only));
}

/// Changes the notes on the filter.
pub(super) fn note_filter(change: impl FnOnce(&mut FilterPlan)) {
    note(|plan| change(plan.filter.get_or_insert_default()));
}

/// Evaluates a filter and returns its notes, also outside of [`explained`].
pub(super) fn noted_filter<T>(evaluate: impl FnOnce() -> T) -> (T, FilterPlan) {
    let outer = NOTES.take();
    let (result, notes) = explained(evaluate);
    NOTES.set(outer);
    let plan = notes.filter.unwrap_or_default();
    note_filter(|outer| outer.clone_from(&plan));
    (result, plan)
}

/// Notes a condition. `is_open`: the indexes do not decide it for all points.
pub(super) fn note_condition(condition: &Condition, is_open: bool, fields: &FieldSet) {
    note_filter(|filter| {
        let decided_by = match condition {
            // Its own conditions are noted.
            Condition::Filter(_) => return,
            _ if is_open => DecidedBy::Payload,
            Condition::HasId(_) | Condition::HasVector(_) | Condition::Slice { .. } | Condition::Expired(..) => {
                DecidedBy::Point
            }
            _ => DecidedBy::Index,
        };
        if filter.conditions.len() < CONDITIONS_SHOWN_MAX {
            let mut shape = ConditionShape::of(condition);
            if decided_by == DecidedBy::Index && fields.uses_automatic_index(condition) {
                shape.kind.to_mut().push_str(AUTOMATIC_MARK);
            }
            filter.conditions.push(ConditionPlan { shape, decided_by });
        }
    });
}
