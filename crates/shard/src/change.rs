//! A change of points as a shard applies it. Its payloads stay text, because applying an entry must not depend on having the memory to parse them.

use quiver_model::write::UpsertMode;
use quiver_model::{Filter, NamedVectors, Payload, Point, PointId, PointOp};

use crate::StoredPoint;
use crate::lazy_payload::LazyPayload;
use crate::point_decoding::{Error, take, take_points};

/// These are the variant numbers of [`PointOp`].
pub(crate) const UPSERT: u8 = 0;
const SET_PAYLOAD: u8 = 4;
const OVERWRITE_PAYLOAD: u8 = 5;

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

    /// Parses its payloads.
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
    pub(crate) fn into_outline(self) -> PointOp {
        match self {
            Change::Upsert(Upsert { points, mode, update_filter }) => {
                let point = |LazyPoint { id, vectors, .. }| Point { id, vectors, payload: Payload::default() };
                PointOp::Upsert { points: points.into_iter().map(point).collect(), mode, update_filter }
            }
            Change::Other(op, _) => op,
        }
    }
}

impl<'a> Upsert<'a> {
    pub(crate) fn from_stored(points: Vec<StoredPoint>) -> Upsert<'a> {
        let lazy =
            |StoredPoint { id, vectors, payload }| LazyPoint { id, vectors, payload: LazyPayload(payload.into()) };
        Upsert { points: points.into_iter().map(lazy).collect(), mode: UpsertMode::Upsert, update_filter: None }
    }
}
