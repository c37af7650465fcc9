//! Payload and vectors of hits, which are fetched once it is known which ones are returned.

use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_model::{Filter, PayloadSelector, PointId, Record, ScoredPoint, VectorSelector};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::fan_out::{Fetch, FetchOf, FetchRead, FetchedPoints};
use crate::merge::ScoredHit;
use crate::route::ShardLabel;

/// The payload and vectors that hits are returned with.
#[derive(Clone, Serialize, Deserialize)]
pub struct ResultFields {
    pub with_payload: PayloadSelector,
    pub with_vectors: VectorSelector,
}

impl ResultFields {
    /// Whether hits have ids, versions and scores only.
    pub(super) fn is_bare(&self) -> bool {
        self.with_payload == PayloadSelector::None && self.with_vectors == VectorSelector::None
    }

    /// Whether the shard returns these fields of some points sooner than a job on another thread would start.
    pub(super) fn are_quick<'a>(&self, ids: impl ExactSizeIterator<Item = &'a PointId>, shard: &Shard) -> bool {
        /// Each key of a payload is compared with all paths.
        const PATHS_MAX: usize = 32;
        let is_long = matches!(&self.with_payload, PayloadSelector::Include(paths) | PayloadSelector::Exclude(paths) if paths.len() > PATHS_MAX);
        !is_long && self.with_vectors == VectorSelector::None && shard.has_quick_payloads(ids)
    }

    /// The fields of `hits`, which were found by `filter`, to be fetched.
    pub(super) fn fetch<'a>(
        &self,
        hits: impl IntoIterator<Item = &'a ScoredHit>,
        filter: Option<&Arc<Filter>>,
    ) -> Option<Fetch> {
        if self.is_bare() {
            return None;
        }
        let of = FetchOf::Hits(hits.into_iter().map(|hit| (hit.place, hit.id.clone())).collect());
        let (with_payload, with_vectors) = (self.with_payload.clone(), self.with_vectors.clone());
        Some(Fetch { of, filter: filter.cloned(), with_payload, with_vectors })
    }

    /// Attaches payload and vectors. Points that were not fetched are left out: they were deleted or changed since they were found.
    pub(super) fn with_fields(
        &self,
        hits: Vec<ScoredHit>,
        found: &mut FetchedPoints,
        stop: &Stop,
    ) -> Result<Vec<ScoredPoint>, ReadError> {
        let is_bare = self.is_bare();
        let mut points = Vec::with_capacity(hits.len());
        for ScoredHit { id, version, score, order_value, place, prefetch, .. } in hits {
            stop.poll()?;
            let (payload, vectors) = if is_bare {
                (None, None)
            } else {
                let Some(Record { payload, vectors, .. }) = found.take_for_hit(place, &id) else { continue };
                (payload, vectors)
            };
            let version = found.shown_version(place, version);
            let ShardLabel { key: shard_key, collection, .. } = found.label(place);
            points.push(ScoredPoint {
                id,
                version,
                score,
                payload,
                vectors,
                order_value,
                shard_key,
                collection,
                prefetch,
                highlight: None,
            });
        }
        Ok(points)
    }
}

/// Returns the size of these hits in a response, without their payloads and vectors.
pub(super) fn bare_bytes(hits: &[ScoredHit]) -> usize {
    hits.iter().map(|hit| size_of::<ScoredPoint>() + hit.id.as_text().map_or(0, str::len)).sum()
}

/// Fetches payload and vectors of hits.
pub struct ResultFieldsRead {
    pub hits: Vec<ScoredHit>,
    /// What the hits have passed.
    pub filter: Option<Arc<Filter>>,
    pub fields: ResultFields,
}

impl FetchRead for ResultFieldsRead {
    const WHAT: &'static str = "search";
    type Output = Vec<ScoredPoint>;

    fn fetch(&self) -> Option<Fetch> {
        self.fields.fetch(&self.hits, self.filter.as_ref())
    }

    fn is_quick_to_fetch(&self, shard: &Shard) -> bool {
        // The hits are checked against the filter again. Only short filters are cached.
        self.filter.as_deref().is_none_or(|filter| shard.has_cached_filter(filter))
            && self.fields.are_quick(self.hits.iter().map(|hit| &hit.id), shard)
    }

    fn result_bytes(&self) -> usize {
        bare_bytes(&self.hits)
    }

    fn finish(&self, mut found: FetchedPoints, stop: &Stop) -> Result<Vec<ScoredPoint>, ReadError> {
        self.fields.with_fields(self.hits.clone(), &mut found, stop)
    }
}
