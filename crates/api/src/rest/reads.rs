//! Points by id, scroll, queries, and the old search (docs/protocol.md, "Reads").

use std::fmt;

use quiver_model::collection::ShardKeySelector;
use quiver_model::query::ScrollRequest;
use quiver_model::{PayloadSelector, PointId, ScoredPoint, VectorSelector};
use quiver_service::{EngineError, HitsAndTotal, Scope};
use schemars::JsonSchema;
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{DeserializeOwned, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};

use super::call::{BodyCall, Call};
use super::envelope::Envelope;
use super::filter::{self, FilterBody};
use super::query::{OrderByBody, Query, QueryBody};
use super::records::{IdOut, RecordOut, ScoredPointOut};
use super::schemas::{any_of, object, schema};
use super::selectors::{self, SearchParams, WithPayload, WithVector};
use super::shapes::{Id, Keys, ids, shard_keys};
use super::vectors::{OneVector, VectorOrId};
use crate::batches::{QueryError, QueryErrorCode};
use crate::checks::{self, At, Checked, ValidationErrors};
use crate::levels::LIMIT_DEFAULT;
use crate::status::ApiError;
use crate::{field_index, headers};

/// Converts a body to the model.
pub(super) fn from_body<T>(convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> Result<T, ApiError> {
    checks::checked("JSON body", convert)
}

pub(super) async fn retrieve_one(call: Call<(String, String)>) -> Envelope<RecordOut> {
    let options = call.read_options()?;
    let (collection, id) = &call.path;
    let id: PointId = id.parse().map_err(ApiError::wrong_input)?;
    let scope = Scope::from(collection).with_payload_text();
    let found =
        call.service.retrieve(scope, vec![id.clone()], PayloadSelector::All, VectorSelector::All, options).await?;
    match found.into_iter().next() {
        Some(record) => call.answer(RecordOut(record)),
        None => Err(ApiError::not_found(format_args!("Point with id {id} does not exists!"))),
    }
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "RetrieveRequest")]
pub(super) struct Retrieve {
    ids: Vec<Id>,
    with_payload: Option<WithPayload>,
    #[serde(alias = "with_vectors")]
    #[schemars(extend("x-aliases" = ["with_vectors"]))]
    with_vector: Option<WithVector>,
    shard_key: Option<Keys>,
    /// Whether to return the version of each point, for use in `only_if`. Also taken from the header
    /// `quiver-with-version`.
    with_version: Option<bool>,
}

pub(super) async fn retrieve(BodyCall { call, body }: BodyCall<String, Retrieve>) -> Envelope<Vec<RecordOut>> {
    let options = call.read_options()?;
    let with_version = headers::is_on(body.with_version, &call.headers, headers::WITH_VERSION)?;
    let scope = Scope::keyed(&call.path, shard_keys(body.shard_key)).with_versions(with_version);
    let with_payload = from_body(|errors| selectors::payload(errors, body.with_payload, PayloadSelector::All))?;
    let with_vectors = selectors::vectors(body.with_vector);
    let records =
        call.service.retrieve(scope.with_payload_text(), ids(body.ids), with_payload, with_vectors, options).await?;
    call.answer(records.into_iter().map(RecordOut).collect())
}

#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "ScrollRequest")]
pub(super) struct Scroll {
    offset: Option<Id>,
    limit: Option<u64>,
    filter: Option<FilterBody>,
    with_payload: Option<WithPayload>,
    #[serde(alias = "with_vectors")]
    #[schemars(extend("x-aliases" = ["with_vectors"]))]
    with_vector: Option<WithVector>,
    order_by: Option<OrderByBody>,
    shard_key: Option<Keys>,
}

impl Scroll {
    pub(super) fn convert(self, errors: &mut ValidationErrors) -> Checked<ScrollRequest> {
        let root = At::Root;
        let at = root.field("scroll_request");
        field_index::no_offset_with_order(errors, self.offset.is_some(), self.order_by.is_some())?;
        let order_by = self.order_by.map(|order| order.convert(errors)).transpose();
        let limit = checks::limit(errors, at.field("limit"), self.limit.unwrap_or(LIMIT_DEFAULT));
        let filter = filter::filter(errors, at.field("filter"), self.filter);
        let with_payload = selectors::payload(errors, self.with_payload, PayloadSelector::All);
        Ok(ScrollRequest {
            offset: self.offset.map(|Id(id)| id),
            limit: limit?,
            filter: filter?,
            order_by: order_by?,
            with_payload: with_payload?,
            with_vectors: selectors::vectors(self.with_vector),
        })
    }
}

/// A page of points.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ScrollResult")]
pub(super) struct Page {
    points: Vec<RecordOut>,
    next_page_offset: Option<IdOut>,
}

pub(super) async fn scroll(BodyCall { call, mut body }: BodyCall<String, Scroll>) -> Envelope<Page> {
    let options = call.read_options()?;
    let scope = Scope::keyed(&call.path, shard_keys(body.shard_key.take()));
    let scope = scope.with_all_tenants(headers::is_on(None, &call.headers, headers::ALL_TENANTS)?);
    let request = call.converted(|errors| body.convert(errors)).await?;
    let page = call.service.scroll(scope.with_payload_text(), request, options).await?;
    let points = page.points.into_iter().map(RecordOut).collect();
    call.answer(Page { points, next_page_offset: page.next_offset.map(IdOut) })
}

/// A request to the legacy search API. `limit` is required.
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(rename = "SearchRequest")]
pub(super) struct Search {
    vector: SearchVector,
    #[serde(alias = "top")]
    #[schemars(extend("x-aliases" = ["top"]))]
    limit: u64,
    filter: Option<FilterBody>,
    params: Option<SearchParams>,
    score_threshold: Option<f32>,
    offset: Option<u64>,
    with_payload: Option<WithPayload>,
    #[serde(alias = "with_vectors")]
    #[schemars(extend("x-aliases" = ["with_vectors"]))]
    with_vector: Option<WithVector>,
    shard_key: Option<Keys>,
}

/// A list of numbers, or a vector with the name of the vector to search by.
#[derive(Debug)]
struct SearchVector {
    name: Option<String>,
    vector: OneVector,
}

impl<'de> Deserialize<'de> for SearchVector {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct VectorVisitor;
        impl<'de> Visitor<'de> for VectorVisitor {
            type Value = SearchVector;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of numbers, or an object with `name` and `vector`")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<SearchVector, A::Error> {
                let vector = OneVector::deserialize(SeqAccessDeserializer::new(seq))?;
                Ok(SearchVector { name: None, vector })
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<SearchVector, A::Error> {
                #[derive(Deserialize)]
                struct Named {
                    name: String,
                    vector: OneVector,
                }
                let Named { name, vector } = Named::deserialize(MapAccessDeserializer::new(map))?;
                Ok(SearchVector { name: Some(name), vector })
            }
        }
        deserializer.deserialize_any(VectorVisitor)
    }
}

schema!(SearchVector, "NamedVector", schemas => any_of([
    schemas.subschema_for::<OneVector>(),
    object([("name", schemas.subschema_for::<String>()), ("vector", schemas.subschema_for::<OneVector>())]),
]));

/// A request of an old endpoint, which is equivalent to a query.
pub(super) trait OldBody: Into<QueryBody> + DeserializeOwned + Send + 'static {
    /// The prefix of its fields in validation errors.
    const PLACE: &'static str;
    /// The same in a request for groups.
    const PLACE_OF_GROUPS: &'static str = "search_group_request";
}

impl OldBody for Search {
    const PLACE: &'static str = "search_request";
}

impl From<Search> for QueryBody {
    fn from(search: Search) -> QueryBody {
        QueryBody {
            prefetch: None,
            query: Some(Query::Nearest(VectorOrId::Vector(search.vector.vector))),
            using: search.vector.name,
            filter: search.filter,
            params: search.params,
            score_threshold: search.score_threshold,
            limit: Some(search.limit),
            offset: search.offset,
            with_payload: search.with_payload,
            with_vector: search.with_vector,
            lookup_from: None,
            shard_key: search.shard_key,
            with_total: None,
            with_prefetch_scores: None,
            highlight: None,
        }
    }
}

/// A batch of requests.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Searches_of_{B}")]
pub(super) struct Searches<B> {
    pub(super) searches: Vec<B>,
}

/// A batch of queries.
#[derive(Deserialize, JsonSchema)]
#[schemars(rename = "Searches_of_QueryRequest")]
pub(super) struct QueryBatch {
    searches: Vec<QueryBody>,
    on_error: Option<OnError>,
}

/// What fails when one query causes an error: the whole batch (the default), or only that query.
#[derive(Clone, Copy, PartialEq, Deserialize, JsonSchema)]
#[schemars(rename = "BatchErrorMode")]
#[serde(rename_all = "snake_case")]
enum OnError {
    FailBatch,
    FailQuery,
}

/// Why one query of a batch has failed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "QueryBatchError")]
struct QueryErrorOut {
    code: QueryErrorCode,
    message: String,
    /// With `point_not_found`: the id of that point.
    #[serde(skip_serializing_if = "Option::is_none")]
    point_id: Option<IdOut>,
}

/// The hits of a query.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "QueryResponse")]
pub(super) struct Hits {
    points: Vec<ScoredPointOut>,
    /// With `with_total`: the number of points that match the query's `filter`.
    #[serde(skip_serializing_if = "Option::is_none")]
    total: Option<u64>,
    /// In a batch with `on_error: fail_query`, if this query has failed. Then it has no points.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<QueryErrorOut>,
}

impl From<HitsAndTotal> for Hits {
    fn from((points, total): HitsAndTotal) -> Hits {
        Hits { points: hits(points), total, error: None }
    }
}

impl From<QueryError> for Hits {
    fn from(QueryError { code, message, point_id }: QueryError) -> Hits {
        Hits {
            points: Vec::new(),
            total: None,
            error: Some(QueryErrorOut { code, message, point_id: point_id.map(IdOut) }),
        }
    }
}

fn hits(points: Vec<ScoredPoint>) -> Vec<ScoredPointOut> {
    points.into_iter().map(ScoredPointOut).collect()
}

pub(super) async fn query(BodyCall { call, mut body }: BodyCall<String, QueryBody>) -> Envelope<Hits> {
    let scope = Scope::keyed(&call.path, shard_keys(body.shard_key.take()));
    call.answer(run(&call, scope, body, "internal").await?)
}

pub(super) async fn query_batch(BodyCall { call, mut body }: BodyCall<String, QueryBatch>) -> Envelope<Vec<Hits>> {
    let scope = Scope::each(&call.path, keys_of(&mut body.searches))
        .with_errors_per_query(body.on_error == Some(OnError::FailQuery));
    let results = run_batch(&call, scope, body.searches, "internal").await?;
    call.answer(
        results
            .into_iter()
            .map(|result| result.map_or_else(|error| QueryError::from(error).into(), Hits::from))
            .collect(),
    )
}

/// The handler of the old search, recommend and discover, whose result is a bare list.
pub(super) async fn old<B: OldBody>(BodyCall { call, body }: BodyCall<String, B>) -> Envelope<Vec<ScoredPointOut>> {
    let mut body: QueryBody = body.into();
    let scope = Scope::keyed(&call.path, shard_keys(body.shard_key.take())).with_ids_once();
    call.answer(run(&call, scope, body, B::PLACE).await?.points)
}

/// Like [`old`], for batches.
pub(super) async fn old_batch<B: OldBody>(
    BodyCall { call, body }: BodyCall<String, Searches<B>>,
) -> Envelope<Vec<Vec<ScoredPointOut>>> {
    let mut searches: Vec<QueryBody> = body.searches.into_iter().map(Into::into).collect();
    let scope = Scope::each(&call.path, keys_of(&mut searches)).with_ids_once();
    let results = run_batch(&call, scope, searches, B::PLACE).await?;
    call.answer(results.into_iter().map(|result| result.map(|(points, _)| hits(points))).collect::<Result<_, _>>()?)
}

/// Takes the shard keys of each search.
fn keys_of(searches: &mut [QueryBody]) -> Vec<Option<ShardKeySelector>> {
    searches.iter_mut().map(|body| shard_keys(body.shard_key.take())).collect()
}

async fn run(call: &Call<String>, scope: Scope, body: QueryBody, place: &'static str) -> Result<Hits, ApiError> {
    let options = call.read_options()?;
    let with_total = headers::is_on(body.with_total, &call.headers, headers::WITH_TOTAL)?;
    let request = call.converted(move |errors| body.convert(errors, At::Root.field(place))).await?;
    let scope = scope.with_payload_text();
    let mut found = call.service.query_with_totals(scope, vec![request], &[with_total], options).await?;
    Ok(found.pop().unwrap_or_default().into())
}

async fn run_batch(
    call: &Call<String>,
    scope: Scope,
    bodies: Vec<QueryBody>,
    place: &'static str,
) -> Result<Vec<Result<HitsAndTotal, EngineError>>, ApiError> {
    let options = call.read_options()?;
    let by_header = headers::is_on(None, &call.headers, headers::WITH_TOTAL)?;
    let with_totals: Vec<bool> = bodies.iter().map(|body| body.with_total.unwrap_or(by_header)).collect();
    let convert = move |errors: &mut ValidationErrors| {
        let root = At::Root;
        let at = root.field("searches");
        checks::each(bodies, |i, body| body.convert(errors, at.item(i).field(place)))
    };
    let requests = call.converted(convert).await?;
    Ok(call.service.query_outcomes(scope.with_payload_text(), requests, &with_totals, options).await?)
}

#[cfg(test)]
#[path = "reads_tests.rs"]
mod tests;
