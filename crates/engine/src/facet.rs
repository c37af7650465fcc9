//! Facets: the most frequent values of an indexed payload field.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_core::memory::AnswerRefusal;
use quiver_model::query::{FacetHit, FacetRequest, FacetValue};
use quiver_model::{Filter, Path};
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::explain::Outline;
use crate::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, ShardRead, and_unexpired};
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope, Tenant};

impl Engine {
    /// The most frequent values of a field, with their numbers of points. `with_total`: and how many values there are in all.
    pub async fn facet(
        &self,
        scope: impl Into<Scope>,
        request: FacetRequest,
        with_total: bool,
        options: ReadOptions,
    ) -> Result<(Vec<FacetHit>, Option<u64>), Error> {
        let (scope, request) = (&scope.into(), &request);
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| async move {
            let route = route.read_by(scope.selector(0))?;
            self.admit_listing(&route, Some(request.limit), request.filter.as_ref(), options, 1)?;
            let route = self.barrier(route, options).await?;
            let limit = if with_total { usize::MAX } else { request.limit };
            let mut hits = self.facet_of(&route, FacetRequest { limit, ..request.clone() }, options).await?;
            let total = with_total.then_some(hits.len() as u64);
            hits.truncate(request.limit);
            Ok((hits, total))
        })
        .await
    }

    /// The hits of [`Engine::facet`], of these shards.
    pub(crate) async fn facet_of(
        &self,
        route: &CollectionRoute,
        FacetRequest { key, filter, limit }: FacetRequest,
        options: ReadOptions,
    ) -> Result<Vec<FacetHit>, Error> {
        route.check_indexed(&key, |key| Error::NoFacetIndex { key })?;
        // A value that is rare in every shard may be frequent in total, so several shards return all values.
        let values_max = if route.shards.len() == 1 { limit } else { usize::MAX };
        self.gather_one(route, Facets { asked: Arc::new(Facet { key, filter, values_max }), limit }, options).await
    }
}

/// The most frequent values of a field in a shard.
#[derive(Serialize, Deserialize)]
pub struct Facet {
    key: Path,
    filter: Option<Filter>,
    /// Largest number of values to return.
    values_max: usize,
}

impl ShardRead for Facet {
    const WHAT: &'static str = "facet";
    const KIND: ReadKind = ReadKind::Facet;
    type Part = Vec<FacetHit>;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.filter.as_ref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Vec<FacetHit>, ReadError> {
        shard.facet(&self.key, self.filter.as_ref(), self.values_max, stop)
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<Facet> {
        let filter = Some(and_unexpired(self.filter.as_ref(), unexpired));
        Some(Facet { key: self.key.clone(), filter, values_max: self.values_max })
    }
}

struct Facets {
    asked: Arc<Facet>,
    limit: usize,
}

impl FanOutRead for Facets {
    const WHAT: &'static str = "facet";
    type PerShard = Facet;
    type Merged = Vec<FacetHit>;
    type Output = Vec<FacetHit>;

    fn outline(&self) -> Outline {
        let using = self.asked.key.to_string();
        Outline { using, ..Outline::of_filter(self.asked.filter.as_ref(), Some(self.limit)) }
    }

    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error> {
        let Facet { key, filter, values_max } = &*self.asked;
        let filter = Some(tenant.within(filter.clone()));
        Ok(Facets { asked: Arc::new(Facet { key: key.clone(), filter, values_max: *values_max }), ..self })
    }

    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<Facet>> {
        vec![Arc::clone(&read.asked); count]
    }

    fn merge(&self, parts: Vec<Vec<FacetHit>>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error> {
        // Several shards return all values, of which there may be as many as points.
        let text_bytes = |hit: &FacetHit| match &hit.value {
            FacetValue::Text(text) => text.len(),
            FacetValue::Bool(_) | FacetValue::Integer(_) => 0,
        };
        let bytes = parts.iter().flatten().map(|hit| size_of::<FacetHit>() + text_bytes(hit)).sum();
        context.memory.add_answer(bytes).map_err(|refusal| match refusal {
            AnswerRefusal::TooLarge { bytes_max } => Error::FacetTooLarge { bytes_max },
            AnswerRefusal::Others => refusal.into(),
        })?;
        let mut counts: BTreeMap<FacetValue, u64> = BTreeMap::new();
        for hit in parts.into_iter().flatten() {
            *counts.entry(hit.value).or_default() += hit.count;
        }
        let mut hits: Vec<FacetHit> = counts.into_iter().map(|(value, count)| FacetHit { value, count }).collect();
        // Stable: values with equal counts stay in their order.
        hits.sort_by_key(|hit| std::cmp::Reverse(hit.count));
        hits.truncate(self.limit);
        Ok(Merged::new(hits))
    }

    fn finish(&self, hits: Vec<FacetHit>, _found: FetchedPoints, _stop: &Stop) -> Result<Vec<FacetHit>, ReadError> {
        Ok(hits)
    }
}
