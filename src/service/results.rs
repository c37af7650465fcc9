//! The results of reads, with the released points in them.

use quiver_service::EngineError;

use super::Error;
use crate::model::{PointId, Record, ScoredPoint};

/// The hits of a query, and the number of points that pass its filter if that was requested.
pub type HitsAndTotal = (Vec<ScoredPoint>, Option<u64>);

/// See [`quiver_service::ScrollPage`].
#[derive(Clone, Debug, PartialEq)]
pub struct ScrollPage {
    pub points: Vec<Record>,
    pub next_offset: Option<PointId>,
}

pub(super) fn hits_and_total(result: Result<quiver_service::HitsAndTotal, EngineError>) -> Result<HitsAndTotal, Error> {
    let (hits, total) = result?;
    Ok((all_into(hits), total))
}

pub(super) fn all_into<T>(items: Vec<impl Into<T>>) -> Vec<T> {
    items.into_iter().map(Into::into).collect()
}
