//! The released hits and groups, whose payloads are always parsed.

use std::sync::Arc;

use quiver_model::collection::ShardKey;
use quiver_model::highlight::Highlight;
use quiver_model::payload::ResultPayload;
use quiver_model::point::PrefetchResults;
use quiver_model::query::{GroupId, OrderValue};
use quiver_model::{NamedVectors, Payload, PointId, PointVersion};
use quiver_shard::Record;

/// A [`quiver_model::ScoredPoint`] with a parsed payload.
#[derive(Clone, Debug, PartialEq)]
pub struct ScoredPoint {
    pub id: PointId,
    pub version: PointVersion,
    pub score: f32,
    pub payload: Option<Payload>,
    pub vectors: Option<NamedVectors>,
    pub order_value: Option<OrderValue>,
    pub shard_key: Option<ShardKey>,
    pub collection: Option<Arc<str>>,
    pub prefetch: PrefetchResults,
    pub highlight: Option<Box<Highlight>>,
}

impl From<quiver_model::ScoredPoint> for ScoredPoint {
    fn from(hit: quiver_model::ScoredPoint) -> ScoredPoint {
        ScoredPoint {
            id: hit.id,
            version: hit.version,
            score: hit.score,
            payload: hit.payload.map(ResultPayload::into_parsed),
            vectors: hit.vectors,
            order_value: hit.order_value,
            shard_key: hit.shard_key,
            collection: hit.collection,
            prefetch: hit.prefetch,
            highlight: hit.highlight,
        }
    }
}

/// A [`quiver_model::query::Group`] with parsed payloads.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    pub id: GroupId,
    pub hits: Vec<ScoredPoint>,
    pub lookup: Option<Record>,
}

impl From<quiver_model::query::Group> for Group {
    fn from(group: quiver_model::query::Group) -> Group {
        let hits = group.hits.into_iter().map(ScoredPoint::from).collect();
        Group { id: group.id, hits, lookup: group.lookup.map(Record::from) }
    }
}
