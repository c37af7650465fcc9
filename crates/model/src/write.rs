//! Changes of points, as they are stored in the Raft log.
//!
//! Everything here has passed validation: dimensions fit, cosine vectors are normalised, ids are unique per operation.

use serde::{Deserialize, Serialize};

use super::filter::{Condition, Filter};
use super::ids::{PointId, PointVersion};
use super::payload::{Path, Payload};
use super::point::Point;
use super::vector::{NamedVectors, VectorName};

/// Which points an operation touches.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PointSelector {
    /// These ids.
    Ids(Vec<PointId>),
    /// Every point that matches.
    Filter(Filter),
}

/// What an upsert may do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpsertMode {
    /// Insert new points, replace existing ones.
    #[default]
    Upsert,
    /// Existing points are left alone.
    InsertOnly,
    /// New points are not inserted.
    UpdateOnly,
}

/// What the one point that a change names must be like. Otherwise the change has no effect, and fails.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Precondition {
    /// There is no such point.
    Absent,
    /// It is there; with this version, and passing this filter, if they are given.
    Present { version: Option<PointVersion>, filter: Option<Filter> },
}

/// New values of some of a point's vectors.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PointVectors {
    pub id: PointId,
    pub vectors: NamedVectors,
}

/// One change of points of one collection. Applied to one shard as one atomic step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PointOp {
    /// Replaces whole points. An existing point that does not match `update_filter` is left alone; new ones are
    /// inserted.
    Upsert { points: Vec<Point>, mode: UpsertMode, update_filter: Option<Filter> },
    /// Unknown ids are ignored.
    Delete { select: PointSelector },
    /// Only the given vectors change. Unknown ids are reported in the outcome, the rest is applied.
    UpdateVectors { points: Vec<PointVectors>, update_filter: Option<Filter> },
    /// Vectors the point lacks are ignored; unknown ids are reported.
    DeleteVectors { select: PointSelector, names: Vec<VectorName> },
    /// Merges, at `key` if given. Unknown ids are reported.
    SetPayload { select: PointSelector, payload: Payload, key: Option<Path> },
    /// Replaces the payload, or the value at `key`.
    OverwritePayload { select: PointSelector, payload: Payload, key: Option<Path> },
    /// Removes these paths; those that lead nowhere are ignored.
    DeletePayload { select: PointSelector, keys: Vec<Path> },
    /// Payload becomes `{}`.
    ClearPayload { select: PointSelector },
}

impl PointOp {
    /// How the points are selected; `None` if the operation carries the points.
    pub fn selector(&self) -> Option<&PointSelector> {
        match self {
            PointOp::Upsert { .. } | PointOp::UpdateVectors { .. } => None,
            PointOp::Delete { select }
            | PointOp::DeleteVectors { select, .. }
            | PointOp::SetPayload { select, .. }
            | PointOp::OverwritePayload { select, .. }
            | PointOp::DeletePayload { select, .. }
            | PointOp::ClearPayload { select } => Some(select),
        }
    }

    /// As [`PointOp::selector`].
    pub fn selector_mut(&mut self) -> Option<&mut PointSelector> {
        match self {
            PointOp::Upsert { .. } | PointOp::UpdateVectors { .. } => None,
            PointOp::Delete { select }
            | PointOp::DeleteVectors { select, .. }
            | PointOp::SetPayload { select, .. }
            | PointOp::OverwritePayload { select, .. }
            | PointOp::DeletePayload { select, .. }
            | PointOp::ClearPayload { select } => Some(select),
        }
    }

    /// The operation restricted to the ids for which `is_meant`; `None` if none is left. One that selects points by a
    /// filter stays as it is.
    pub fn part(mut self, is_meant: impl Fn(&PointId) -> bool) -> Option<PointOp> {
        let is_left = match &mut self {
            PointOp::Upsert { points, .. } => {
                points.retain(|point| is_meant(&point.id));
                !points.is_empty()
            }
            PointOp::UpdateVectors { points, .. } => {
                points.retain(|point| is_meant(&point.id));
                !points.is_empty()
            }
            other => match other.selector_mut() {
                Some(PointSelector::Ids(ids)) => {
                    ids.retain(is_meant);
                    !ids.is_empty()
                }
                _ => true,
            },
        };
        is_left.then_some(self)
    }

    /// The points that it names; not those that a filter selects.
    pub fn named_ids(&self) -> Box<dyn ExactSizeIterator<Item = &PointId> + '_> {
        match self {
            PointOp::Upsert { points, .. } => Box::new(points.iter().map(|point| &point.id)),
            PointOp::UpdateVectors { points, .. } => Box::new(points.iter().map(|point| &point.id)),
            other => match other.selector() {
                Some(PointSelector::Ids(ids)) => Box::new(ids.iter()),
                _ => Box::new([].iter()),
            },
        }
    }

    /// The vectors of each point that it brings.
    pub fn vectors_mut(&mut self) -> impl Iterator<Item = &mut NamedVectors> {
        let (whole, parts): (&mut [Point], &mut [PointVectors]) = match self {
            PointOp::Upsert { points, .. } => (points, &mut []),
            PointOp::UpdateVectors { points, .. } => (&mut [], points),
            _ => (&mut [], &mut []),
        };
        whole.iter_mut().map(|point| &mut point.vectors).chain(parts.iter_mut().map(|point| &mut point.vectors))
    }

    /// The number of [`PointOp::named_ids`].
    pub fn named_count(&self) -> usize {
        self.named_ids().len()
    }

    /// The operation without effect on points that are there and do not pass `filter`. Points that an upsert brings are
    /// not checked, and no missing id is reported: the others are as good as missing.
    pub fn within(mut self, filter: &Filter) -> PointOp {
        match &mut self {
            PointOp::Upsert { update_filter, .. } | PointOp::UpdateVectors { update_filter, .. } => {
                *update_filter = Some(update_filter.take().unwrap_or_default().merged(filter.clone()));
            }
            other => {
                if let Some(select) = other.selector_mut() {
                    let selected = match std::mem::replace(select, PointSelector::Ids(Vec::new())) {
                        PointSelector::Filter(own) => own,
                        PointSelector::Ids(ids) => {
                            let listed = Condition::HasId(ids.into_iter().collect());
                            Filter { must: vec![listed], ..Filter::default() }
                        }
                    };
                    *select = PointSelector::Filter(selected.merged(filter.clone()));
                }
            }
        }
        self
    }

    /// Whether a filter selects the points.
    pub fn is_by_filter(&self) -> bool {
        matches!(self.selector(), Some(PointSelector::Filter(_)))
    }

    /// The filter that decides which points are changed, if there is one.
    pub fn filter(&self) -> Option<&Filter> {
        match self {
            PointOp::Upsert { update_filter, .. } | PointOp::UpdateVectors { update_filter, .. } => {
                update_filter.as_ref()
            }
            other => match other.selector() {
                Some(PointSelector::Filter(filter)) => Some(filter),
                _ => None,
            },
        }
    }
}
