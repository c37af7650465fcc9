//! A change of points as a shard applies it. Its payloads stay text, because applying an entry must not depend on having the memory to parse them.

use std::borrow::Cow;

use quiver_model::write::UpsertMode;
use quiver_model::{Filter, NamedVectors, Payload, Point, PointId, PointOp};
use serde::Serialize;

use crate::StoredPoint;
use crate::lazy_payload::LazyPayload;
use crate::point_decoding::{Error, take, take_points};

/// These are the variant numbers of [`PointOp`].
pub(crate) const UPSERT: u8 = 0;
pub(crate) const DELETE: u8 = 1;
const UPDATE_VECTORS: u8 = 2;
const SET_PAYLOAD: u8 = 4;
const OVERWRITE_PAYLOAD: u8 = 5;

/// This is the variant number of [`quiver_model::PointSelector::Ids`].
const BY_IDS: u8 = 0;

/// What the first bytes of an encoded [`PointOp`] tell. The rest is not decoded, because a filter can take far more memory than its bytes.
#[derive(Clone, Copy)]
pub(crate) struct Outline {
    pub(crate) variant: u8,
    /// This is the number of points that it names, or `usize::MAX` if a filter selects them.
    pub(crate) point_count: usize,
}

impl Outline {
    pub(crate) fn of(op: &[u8]) -> Option<Outline> {
        let point_count = match *op {
            [UPSERT | UPDATE_VECTORS, ref list @ ..] | [_, BY_IDS, ref list @ ..] => take(&mut { list }).ok()?,
            _ => usize::MAX,
        };
        Some(Outline { variant: *op.first()?, point_count })
    }

    /// Returns whether the operation brings points, vectors or payloads.
    pub(crate) fn brings_data(self) -> bool {
        matches!(self.variant, UPSERT | UPDATE_VECTORS | SET_PAYLOAD | OVERWRITE_PAYLOAD)
    }
}

/// A [`PointOp`] whose payloads borrow from the command.
pub(crate) enum Change<'a> {
    Upsert(Upsert<'a>),
    /// If the operation has a payload, that is empty, and this text takes its place.
    Other(PointOp, LazyPayload<'a>),
}

pub(crate) struct Upsert<'a> {
    pub(crate) points: Vec<LazyPoint<'a>>,
    pub(crate) mode: UpsertMode,
    pub(crate) update_filter: Option<Filter>,
}

/// A [`Point`] whose payload borrows from the command.
#[derive(Serialize)]
pub(crate) struct LazyPoint<'a> {
    pub(crate) id: PointId,
    pub(crate) vectors: NamedVectors,
    pub(crate) payload: LazyPayload<'a>,
}

impl<'a> Change<'a> {
    /// Decodes an encoded [`PointOp`].
    pub(crate) fn decode(op: &'a [u8]) -> Result<Change<'a>, Error> {
        let (mut rest, payload) = (op, Payload::default());
        Ok(match u8::try_from(take::<u32>(&mut rest)?) {
            Ok(UPSERT) => {
                let points = take_points(&mut rest, |id, vectors, payload| LazyPoint { id, vectors, payload })?;
                Change::Upsert(Upsert { points, mode: take(&mut rest)?, update_filter: take(&mut rest)? })
            }
            Ok(SET_PAYLOAD) => {
                let (select, text, key) = take(&mut rest)?;
                Change::Other(PointOp::SetPayload { select, payload, key }, text)
            }
            Ok(OVERWRITE_PAYLOAD) => {
                let (select, text, key) = take(&mut rest)?;
                Change::Other(PointOp::OverwritePayload { select, payload, key }, text)
            }
            _ => Change::Other(take(&mut { op })?, LazyPayload(b"{}".into())),
        })
    }

    /// Appends to `prefix` the encoding of what [`PointOp::part`] returns.
    pub(crate) fn encode_part(&self, is_meant: impl Fn(&PointId) -> bool, prefix: Vec<u8>) -> Option<Vec<u8>> {
        match self {
            Change::Upsert(Upsert { points, mode, update_filter }) => {
                let points = Vec::from_iter(points.iter().filter(|point| is_meant(&point.id)));
                (!points.is_empty()).then(|| append(prefix, &(UPSERT, &points, mode, update_filter)))
            }
            Change::Other(PointOp::UpdateVectors { points, update_filter }, _) => {
                let points = Vec::from_iter(points.iter().filter(|point| is_meant(&point.id)));
                (!points.is_empty()).then(|| append(prefix, &(UPDATE_VECTORS, &points, update_filter)))
            }
            Change::Other(op, text) => {
                let part = if op.is_by_filter() { Cow::Borrowed(op) } else { Cow::Owned(op.clone().part(is_meant)?) };
                Some(match &*part {
                    PointOp::SetPayload { select, key, .. } => append(prefix, &(SET_PAYLOAD, select, text, key)),
                    PointOp::OverwritePayload { select, key, .. } => {
                        append(prefix, &(OVERWRITE_PAYLOAD, select, text, key))
                    }
                    other => append(prefix, other),
                })
            }
        }
    }

    pub(crate) fn is_by_filter(&self) -> bool {
        matches!(self, Change::Other(op, _) if op.is_by_filter())
    }

    /// Calls `change` with the vectors of each point that it brings.
    pub(crate) fn change_vectors(&mut self, change: impl FnMut(&mut NamedVectors)) {
        match self {
            Change::Upsert(upsert) => upsert.points.iter_mut().map(|point| &mut point.vectors).for_each(change),
            Change::Other(op, _) => op.vectors_mut().for_each(change),
        }
    }

    /// Parses its payloads.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn into_op(self) -> Result<PointOp, String> {
        let parsed = |text: LazyPayload<'_>| Payload::from_json(&text.0).map_err(|error| error.to_string());
        match self {
            Change::Upsert(Upsert { points, mode, update_filter }) => {
                let point = |LazyPoint { id, vectors, payload }| Ok(Point { id, vectors, payload: parsed(payload)? });
                let points = points.into_iter().map(point).collect::<Result<_, String>>()?;
                Ok(PointOp::Upsert { points, mode, update_filter })
            }
            Change::Other(mut op, text) => {
                if let PointOp::SetPayload { payload, .. } | PointOp::OverwritePayload { payload, .. } = &mut op {
                    *payload = parsed(text)?;
                }
                Ok(op)
            }
        }
    }

    /// Returns the operation with empty payloads.
    pub(crate) fn without_payloads(self) -> PointOp {
        match self {
            Change::Upsert(Upsert { points, mode, update_filter }) => {
                let point = |LazyPoint { id, vectors, .. }| Point { id, vectors, payload: Payload::default() };
                PointOp::Upsert { points: points.into_iter().map(point).collect(), mode, update_filter }
            }
            Change::Other(op, _) => op,
        }
    }
}

/// Appends the encoding of a value.
pub(crate) fn append(bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // Writing to a growing vector cannot fail.
    postcard::serialize_with_flavor(value, bytes).unwrap_or_default()
}

impl<'a> Upsert<'a> {
    pub(crate) fn from_stored(points: Vec<StoredPoint>) -> Upsert<'a> {
        let lazy =
            |StoredPoint { id, vectors, payload }| LazyPoint { id, vectors, payload: LazyPayload(payload.into()) };
        Upsert { points: points.into_iter().map(lazy).collect(), mode: UpsertMode::Upsert, update_filter: None }
    }
}
