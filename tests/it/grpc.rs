//! The gRPC API over a socket, with a real service (docs/protocol.md).

// Flat vectors and the old search are deprecated, and clients still use them.
#![allow(deprecated)]

use std::collections::BTreeMap;
use std::time::Duration;

use quiver_api::auth::Keys;
use quiver_api::grpc::{GrpcSettings, MESSAGE_BYTES_MAX, serve};
use quiver_api::responses::Responses;
use quiver_proto::qdrant::collections_client::CollectionsClient;
use quiver_proto::qdrant::points_client::PointsClient;
use quiver_proto::qdrant::{self as pb, point_id::PointIdOptions, points_update_operation as batch};
use quiver_service::{Service, ServiceSettings};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tonic::codec::CompressionEncoding;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// A gRPC server with its own storage folder, and clients.
struct Node {
    channel: Channel,
    collections: CollectionsClient<Channel>,
    points: PointsClient<Channel>,
    service: Service,
    stop: oneshot::Sender<()>,
    server: JoinHandle<()>,
    _folder: tempfile::TempDir,
}

impl Node {
    async fn start() -> Node {
        let folder = tempfile::tempdir().unwrap();
        let service = Service::open(ServiceSettings::small(folder.path())).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let settings = GrpcSettings {
            refuses_unknown_fields: false,
            keys: Keys::default(),
            message_bytes_max: MESSAGE_BYTES_MAX,
            in_flight_max: 64,
            request_timeout: Duration::from_secs(60),
            commit: None,
            responses: Responses::default(),
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let served = serve(TcpIncoming::from(listener), service.clone(), settings, async { drop(stopped.await) });
        let server = tokio::spawn(async { served.await.unwrap() });
        let channel = Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        Node {
            collections: CollectionsClient::new(channel.clone()),
            points: PointsClient::new(channel.clone()),
            channel,
            service,
            stop,
            server,
            _folder: folder,
        }
    }

    async fn stop(self) {
        let Node { channel, collections, points, service, stop, server, _folder } = self;
        drop((channel, collections, points));
        stop.send(()).unwrap();
        server.await.unwrap();
        service.shutdown().await.unwrap();
    }

    /// Creates the collection `c` with an unnamed vector of two dimensions.
    async fn create(&mut self, distance: pb::Distance) {
        let params = pb::VectorParams { size: 2, distance: distance as i32, ..Default::default() };
        let config = pb::vectors_config::Config::Params(params);
        let wire = pb::CreateCollection {
            collection_name: "c".to_owned(),
            shard_number: Some(2),
            vectors_config: Some(pb::VectorsConfig { config: Some(config) }),
            ..Default::default()
        };
        assert!(self.collections.create(wire).await.unwrap().into_inner().result);
    }

    async fn upsert(&mut self, points: Vec<pb::PointStruct>) -> Result<pb::UpdateResult, Status> {
        let wire = pb::UpsertPoints { collection_name: c(), wait: Some(true), points, ..Default::default() };
        Ok(self.points.upsert(wire).await?.into_inner().result.unwrap())
    }

    /// Upserts points 1 to 4 at (1, 0) to (4, 0), with payloads `{"n": id, "tags": [..]}`.
    async fn fill(&mut self) {
        let points = (1..=4).map(|n| point(n, &[n as f32, 0.0], json!({"n": n, "tags": ["all", format!("t{n}")]})));
        let result = self.upsert(points.collect()).await.unwrap();
        assert_eq!(result.status, pb::UpdateStatus::Completed as i32);
    }

    /// Ids and payloads of all points.
    async fn payloads(&mut self) -> Vec<(u64, Value)> {
        let wire = pb::ScrollPoints { collection_name: c(), limit: Some(100), ..Default::default() };
        let page = self.points.scroll(wire).await.unwrap().into_inner();
        page.result.into_iter().map(|point| (num(point.id), json_from(point.payload))).collect()
    }

    async fn query(&mut self, wire: pb::QueryPoints) -> Result<Vec<(u64, f32)>, Status> {
        let wire = pb::QueryPoints { collection_name: c(), ..wire };
        Ok(scored(self.points.query(wire).await?.into_inner().result))
    }

    async fn vectors_of(&mut self, id: u64) -> Option<pb::VectorsOutput> {
        let with_vectors = Some(true.into_selector());
        let wire = pb::GetPoints { collection_name: c(), ids: vec![id_of(id)], with_vectors, ..Default::default() };
        self.points.get(wire).await.unwrap().into_inner().result.remove(0).vectors
    }
}

/// Shorthand for `with_vectors`.
trait IntoSelector {
    fn into_selector(self) -> pb::WithVectorsSelector;
}

impl IntoSelector for bool {
    fn into_selector(self) -> pb::WithVectorsSelector {
        pb::WithVectorsSelector { selector_options: Some(pb::with_vectors_selector::SelectorOptions::Enable(self)) }
    }
}

fn c() -> String {
    "c".to_owned()
}

fn id_of(num: u64) -> pb::PointId {
    pb::PointId { point_id_options: Some(PointIdOptions::Num(num)) }
}

fn num(id: Option<pb::PointId>) -> u64 {
    match id.unwrap().point_id_options.unwrap() {
        PointIdOptions::Num(num) => num,
        PointIdOptions::Uuid(text) => panic!("{text}"),
    }
}

fn vectors(data: &[f32]) -> Option<pb::Vectors> {
    let dense = pb::vector::Vector::Dense(pb::DenseVector { data: data.to_vec() });
    let vector = pb::Vector { vector: Some(dense), ..Default::default() };
    Some(pb::Vectors { vectors_options: Some(pb::vectors::VectorsOptions::Vector(vector)) })
}

fn bare(data: &[f32]) -> Option<pb::VectorsOutput> {
    let dense = pb::vector_output::Vector::Dense(pb::DenseVector { data: data.to_vec() });
    let vector = pb::VectorOutput { vector: Some(dense), ..Default::default() };
    Some(pb::VectorsOutput { vectors_options: Some(pb::vectors_output::VectorsOptions::Vector(vector)) })
}

fn point(num: u64, data: &[f32], payload: Value) -> pb::PointStruct {
    pb::PointStruct { id: Some(id_of(num)), vectors: vectors(data), payload: wire_from(payload) }
}

fn ids(nums: &[u64]) -> Option<pb::PointsSelector> {
    let list = pb::PointsIdsList { ids: nums.iter().copied().map(id_of).collect() };
    let points = pb::points_selector::PointsSelectorOneOf::Points(list);
    Some(pb::PointsSelector { points_selector_one_of: Some(points) })
}

fn matching(filter: pb::Filter) -> Option<pb::PointsSelector> {
    let filter = pb::points_selector::PointsSelectorOneOf::Filter(filter);
    Some(pb::PointsSelector { points_selector_one_of: Some(filter) })
}

fn tagged(tag: &str) -> pb::Filter {
    let value = pb::r#match::MatchValue::Keyword(tag.to_owned());
    let field = pb::FieldCondition {
        key: "tags".to_owned(),
        r#match: Some(pb::Match { match_value: Some(value), fuzzy: None }),
        ..Default::default()
    };
    let condition = pb::condition::ConditionOneOf::Field(field);
    pb::Filter { must: vec![pb::Condition { condition_one_of: Some(condition) }], ..Default::default() }
}

fn nearest(variant: pb::vector_input::Variant) -> Option<pb::Query> {
    let nearest = pb::VectorInput { variant: Some(variant) };
    Some(pb::Query { variant: Some(pb::query::Variant::Nearest(nearest)) })
}

fn near(data: &[f32]) -> Option<pb::Query> {
    nearest(pb::vector_input::Variant::Dense(pb::DenseVector { data: data.to_vec() }))
}

fn scored(hits: Vec<pb::ScoredPoint>) -> Vec<(u64, f32)> {
    hits.into_iter().map(|hit| (num(hit.id), hit.score)).collect()
}

fn wire_from(payload: Value) -> BTreeMap<String, pb::Value> {
    let Value::Object(object) = payload else { panic!("{payload}") };
    object.into_iter().map(|(key, value)| (key, wire_value(value))).collect()
}

fn wire_value(value: Value) -> pb::Value {
    use pb::value::Kind;
    let kind = match value {
        Value::Null => Kind::NullValue(0),
        Value::Bool(value) => Kind::BoolValue(value),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => Kind::IntegerValue(integer),
            None => Kind::DoubleValue(number.as_f64().unwrap()),
        },
        Value::String(text) => Kind::StringValue(text),
        Value::Array(items) => Kind::ListValue(pb::ListValue { values: items.into_iter().map(wire_value).collect() }),
        object @ Value::Object(_) => Kind::StructValue(pb::Struct { fields: wire_from(object) }),
    };
    pb::Value { kind: Some(kind) }
}

fn json_from(payload: BTreeMap<String, pb::Value>) -> Value {
    payload.into_iter().map(|(key, value)| (key, json_value(value))).collect()
}

fn json_value(value: pb::Value) -> Value {
    use pb::value::Kind;
    match value.kind.unwrap() {
        Kind::NullValue(_) => Value::Null,
        Kind::BoolValue(value) => json!(value),
        Kind::IntegerValue(value) => json!(value),
        Kind::DoubleValue(value) => json!(value),
        Kind::StringValue(value) => json!(value),
        Kind::ListValue(list) => list.values.into_iter().map(json_value).collect(),
        Kind::StructValue(object) => json_from(object.fields),
    }
}

fn assert_status<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, text: &str) {
    let status = answer.unwrap_err();
    assert_eq!((status.code(), status.message()), (code, text));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_collection_is_created_changed_and_deleted() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Euclid).await;
    let again = pb::CreateCollection { collection_name: c(), ..Default::default() };
    let taken = "Wrong input: Collection `c` already exists!";
    assert_status(node.collections.create(again).await, Code::AlreadyExists, taken);

    let list = node.collections.list(pb::ListCollectionsRequest {}).await.unwrap().into_inner();
    assert_eq!(list.collections, [pb::CollectionDescription { name: c() }]);
    for (name, want) in [("c", true), ("d", false)] {
        let wire = pb::CollectionExistsRequest { collection_name: name.to_owned() };
        let answer = node.collections.collection_exists(wire).await.unwrap().into_inner();
        assert_eq!(answer.result, Some(pb::CollectionExists { exists: want }));
    }
    node.fill().await;
    let info = |name: &str| pb::GetCollectionInfoRequest { collection_name: name.to_owned() };
    let missing = "Not found: Collection `d` doesn't exist!";
    assert_status(node.collections.get(info("d")).await, Code::NotFound, missing);
    let shown = node.collections.get(info("c")).await.unwrap().into_inner().result.unwrap();
    assert_eq!((shown.points_count, shown.status), (Some(4), pb::CollectionStatus::Green as i32));
    let params = shown.config.unwrap().params.unwrap();
    assert_eq!(params.shard_number, 2);
    let vector = pb::VectorParams { size: 2, distance: pb::Distance::Euclid as i32, ..Default::default() };
    assert_eq!(params.vectors_config.unwrap().config, Some(pb::vectors_config::Config::Params(vector)));

    let change = pb::VectorParamsDiff { on_disk: Some(true), ..Default::default() };
    let map = BTreeMap::from([(String::new(), change)]);
    let config = pb::vectors_config_diff::Config::ParamsMap(pb::VectorParamsDiffMap { map });
    let update = pb::UpdateCollection {
        collection_name: c(),
        vectors_config: Some(pb::VectorsConfigDiff { config: Some(config) }),
        metadata: wire_from(json!({"owner": "me"})),
        ..Default::default()
    };
    assert!(node.collections.update(update).await.unwrap().into_inner().result);
    let shown = node.collections.get(info("c")).await.unwrap().into_inner().result.unwrap().config.unwrap();
    assert_eq!(json_from(shown.metadata), json!({"owner": "me"}));
    let vectors = shown.params.unwrap().vectors_config.unwrap().config.unwrap();
    let pb::vectors_config::Config::Params(vector) = vectors else { panic!("{vectors:?}") };
    assert_eq!(vector.on_disk, Some(true));

    use pb::alias_operations::Action;
    let change =
        |action| pb::ChangeAliases { actions: vec![pb::AliasOperations { action: Some(action) }], timeout: None };
    let create = |collection: &str| {
        change(Action::CreateAlias(pb::CreateAlias {
            collection_name: collection.to_owned(),
            alias_name: "a".to_owned(),
        }))
    };
    assert_status(node.collections.update_aliases(create("d")).await, Code::NotFound, missing);
    assert!(node.collections.update_aliases(create("c")).await.unwrap().into_inner().result);
    let rename = pb::RenameAlias { old_alias_name: "a".to_owned(), new_alias_name: "b".to_owned() };
    node.collections.update_aliases(change(Action::RenameAlias(rename))).await.unwrap();
    let want = [pb::AliasDescription { alias_name: "b".to_owned(), collection_name: c() }];
    let all = node.collections.list_aliases(pb::ListAliasesRequest {}).await.unwrap().into_inner();
    assert_eq!(all.aliases, want);
    let wire = pb::ListCollectionAliasesRequest { collection_name: c() };
    assert_eq!(node.collections.list_collection_aliases(wire).await.unwrap().into_inner().aliases, want);
    let wire = pb::CountPoints { collection_name: "b".to_owned(), ..Default::default() };
    assert_eq!(node.points.count(wire).await.unwrap().into_inner().result.unwrap().count, 4);
    let delete = pb::DeleteAlias { alias_name: "b".to_owned() };
    node.collections.update_aliases(change(Action::DeleteAlias(delete))).await.unwrap();
    assert!(node.collections.list_aliases(pb::ListAliasesRequest {}).await.unwrap().into_inner().aliases.is_empty());

    for want in [true, false] {
        let wire = pb::DeleteCollection { collection_name: c(), timeout: None };
        assert_eq!(node.collections.delete(wire).await.unwrap().into_inner().result, want);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn points_are_written_and_read_back() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Euclid).await;
    node.fill().await;

    // In the order of the request, without duplicates and unknown ids, and without payloads by default.
    let wire = pb::GetPoints {
        collection_name: c(),
        ids: [3, 9, 1, 3].map(id_of).to_vec(),
        with_vectors: Some(true.into_selector()),
        ..Default::default()
    };
    let got = node.points.get(wire).await.unwrap().into_inner().result;
    let got: Vec<_> = got.into_iter().map(|point| (num(point.id), point.vectors, point.payload.len())).collect();
    assert_eq!(got, [(3, bare(&[3.0, 0.0]), 0), (1, bare(&[1.0, 0.0]), 0)]);

    let page = |offset| pb::ScrollPoints { collection_name: c(), offset, limit: Some(3), ..Default::default() };
    let first = node.points.scroll(page(None)).await.unwrap().into_inner();
    assert_eq!(first.result.iter().map(|point| num(point.id.clone())).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(first.next_page_offset, Some(id_of(4)));
    assert!(first.result.iter().all(|point| point.payload.len() == 2 && point.vectors.is_none()));
    let second = node.points.scroll(page(first.next_page_offset)).await.unwrap().into_inner();
    assert_eq!(second.result.iter().map(|point| num(point.id.clone())).collect::<Vec<_>>(), [4]);
    assert_eq!(second.next_page_offset, None);

    for (filter, want) in [(None, 4), (Some(pb::Filter::default()), 4), (Some(tagged("t2")), 1), (Some(tagged("x")), 0)]
    {
        let wire = pb::CountPoints { collection_name: c(), filter, exact: Some(true), ..Default::default() };
        assert_eq!(node.points.count(wire).await.unwrap().into_inner().result.unwrap().count, want);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_counted_by_fields_that_only_this_server_has() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Dot).await;
    node.fill().await;
    for (field, kind) in [("n", pb::FieldType::Integer), ("tags", pb::FieldType::Keyword)] {
        let (field_name, field_type) = (field.to_owned(), Some(kind as i32));
        let wire =
            pb::CreateFieldIndexCollection { collection_name: c(), field_name, field_type, ..Default::default() };
        node.points.create_field_index(wire).await.unwrap();
    }
    let count = |interval: f64| pb::CountPoints {
        collection_name: c(),
        distinct: Some("tags".to_owned()),
        stats: Some(pb::StatsRequest { key: "n".to_owned(), interval: Some(interval) }),
        ..Default::default()
    };
    let integer = |value| Some(pb::OrderValue { variant: Some(pb::order_value::Variant::Int(value)) });
    let histogram = [(0.0, 3.0), (3.0, 6.0)].map(|(from, to)| pb::HistogramBucket { from, to, count: 2 }).to_vec();
    let stats = Some(pb::FieldStats { count: 4, min: integer(1), max: integer(4), mean: Some(2.5), histogram });
    let counted = node.points.count(count(3.0)).await.unwrap().into_inner().result;
    assert_eq!(counted, Some(pb::CountResult { count: 5, stats }));
    assert_eq!(node.points.count(count(f64::NAN)).await.unwrap_err().code(), Code::InvalidArgument);

    let (key, with_total) = ("tags".to_owned(), Some(true));
    let wire = pb::FacetCounts { collection_name: c(), key, limit: Some(2), with_total, ..Default::default() };
    let facet = node.points.facet(wire).await.unwrap().into_inner();
    assert_eq!((facet.hits.len(), facet.total), (2, Some(5)));

    let query = |tag: &str, with_total| pb::QueryPoints {
        collection_name: c(),
        query: near(&[1.0, 0.0]),
        filter: Some(tagged(tag)),
        limit: Some(1),
        with_total,
        ..Default::default()
    };
    let found = node.points.query(query("all", with_total)).await.unwrap().into_inner();
    assert_eq!((found.result.len(), found.total), (1, Some(4)));
    let query_points = vec![query("all", None), query("t2", with_total)];
    let wire = pb::QueryBatchPoints { collection_name: c(), query_points, ..Default::default() };
    let found = node.points.query_batch(wire).await.unwrap().into_inner().result;
    assert_eq!(found.iter().map(|one| one.total).collect::<Vec<_>>(), [None, Some(1)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelled_word_is_found_and_highlighted() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Dot).await;
    node.upsert(vec![point(1, &[1.0, 0.0], json!({"body": "Once upon a time: ä Musical"}))]).await.unwrap();
    let query = |fuzzy| {
        let r#match = Some(pb::Match { match_value: Some(pb::r#match::MatchValue::Text("musicla".to_owned())), fuzzy });
        let field = pb::FieldCondition { key: "body".to_owned(), r#match, ..Default::default() };
        let must = vec![pb::Condition { condition_one_of: Some(pb::condition::ConditionOneOf::Field(field)) }];
        let highlight = Some(pb::HighlightParams { field: Some("body".to_owned()), text: None, max_chars: Some(10) });
        pb::QueryPoints {
            collection_name: c(),
            filter: Some(pb::Filter { must, ..Default::default() }),
            highlight,
            ..Default::default()
        }
    };
    assert_eq!(node.query(query(None)).await.unwrap(), []);
    let hit = node.points.query(query(Some(true))).await.unwrap().into_inner().result.remove(0);
    let matches = vec![pb::HighlightMatch { start: 2, end: 9 }];
    assert_eq!(hit.highlight, Some(pb::Highlight { fragment: "ä Musical".to_owned(), offset: 18, matches }));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_takes_the_version_of_a_retrieved_point() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Dot).await;
    node.fill().await;
    let wire =
        pb::GetPoints { collection_name: c(), ids: vec![id_of(1)], with_version: Some(true), ..Default::default() };
    let version = node.points.get(wire).await.unwrap().into_inner().result[0].version;
    let (points, only_if) =
        (vec![point(1, &[9.0, 9.0], json!({"n": 9}))], Some(pb::OnlyIf { version, ..Default::default() }));
    let wire = pb::UpsertPoints {
        collection_name: c(),
        points: points.clone(),
        only_if: only_if.clone(),
        ..Default::default()
    };
    node.points.upsert(wire.clone()).await.unwrap();
    assert_eq!(node.points.upsert(wire).await.unwrap_err().code(), Code::Aborted);
    let operation = Some(batch::Operation::Upsert(batch::PointStructList { points, ..Default::default() }));
    let operations = vec![pb::PointsUpdateOperation { operation, only_if }];
    let wire = pb::UpdateBatchPoints { collection_name: c(), operations, ..Default::default() };
    assert_eq!(node.points.update_batch(wire).await.unwrap_err().code(), Code::Aborted);
    assert_eq!(node.payloads().await[0], (1, json!({"n": 9})));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_with_expiry_is_renamed_and_read_beside_its_source() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Dot).await;
    node.fill().await;
    // The field `n` is some seconds after 1970.
    let expiry_config = Some(pb::ExpiryConfig { expires_at_key: Some("n".to_owned()), ..Default::default() });
    let wire = pb::CreateCollection {
        collection_name: "copy".to_owned(),
        init_from: Some(pb::InitFrom { collection: c(), ..Default::default() }),
        expiry_config: expiry_config.clone(),
        ..Default::default()
    };
    node.collections.create(wire).await.unwrap();
    let rename = pb::RenameCollection { old_collection_name: "copy".to_owned(), new_collection_name: "d".to_owned() };
    let actions = vec![pb::AliasOperations { action: Some(pb::alias_operations::Action::RenameCollection(rename)) }];
    node.collections.update_aliases(pb::ChangeAliases { actions, timeout: None }).await.unwrap();
    let points = vec![point(1, &[9.0, 0.0], json!({}))];
    node.points
        .upsert(pb::UpsertPoints { collection_name: "d".to_owned(), points, ..Default::default() })
        .await
        .unwrap();

    let wire = pb::GetCollectionInfoRequest { collection_name: "d".to_owned() };
    let info = node.collections.get(wire).await.unwrap().into_inner().result.unwrap();
    assert_eq!((info.points_count, info.config.unwrap().expiry_config), (Some(1), expiry_config));
    let wire = pb::QueryPoints { collection_name: "c|d".to_owned(), query: near(&[1.0, 0.0]), ..Default::default() };
    let hits = node.points.query(wire).await.unwrap().into_inner().result;
    let found: Vec<(&str, u64)> = hits.iter().map(|hit| (hit.collection(), num(hit.id.clone()))).collect();
    assert_eq!(found, [("d", 1), ("c", 4), ("c", 3), ("c", 2), ("c", 1)]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_the_old_search_return_the_same_hits() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Euclid).await;
    node.fill().await;

    let plain = || pb::QueryPoints { query: near(&[1.0, 0.0]), ..Default::default() };
    let all = [(1, 0.0), (2, 1.0), (3, 2.0), (4, 3.0)];
    assert_eq!(node.query(plain()).await.unwrap(), all);
    assert_eq!(node.query(pb::QueryPoints { limit: Some(u64::MAX), ..plain() }).await.unwrap(), all);
    assert_eq!(node.query(pb::QueryPoints { offset: Some(3), ..plain() }).await.unwrap(), all[3..]);
    assert_eq!(node.query(pb::QueryPoints { offset: Some(u64::MAX), ..plain() }).await.unwrap(), []);
    let strict = pb::QueryPoints { score_threshold: Some(2.0), ..plain() };
    assert_eq!(node.query(strict).await.unwrap(), all[..2]);
    let filtered = pb::QueryPoints { filter: Some(tagged("t3")), ..plain() };
    assert_eq!(node.query(filtered).await.unwrap(), all[2..3]);
    let exact = pb::SearchParams { exact: Some(true), ..Default::default() };
    assert_eq!(node.query(pb::QueryPoints { params: Some(exact), ..plain() }).await.unwrap(), all);
    let by_point = nearest(pb::vector_input::Variant::Id(id_of(1)));
    assert_eq!(node.query(pb::QueryPoints { query: by_point, ..Default::default() }).await.unwrap(), all[1..]);
    let by_id = node.query(pb::QueryPoints { limit: Some(2), ..Default::default() }).await.unwrap();
    assert_eq!(by_id, [(1, 1.0), (2, 1.0)]);

    let include = pb::PayloadIncludeSelector { fields: vec!["n".to_owned()] };
    let include = pb::with_payload_selector::SelectorOptions::Include(include);
    let wire = pb::QueryPoints {
        collection_name: c(),
        limit: Some(1),
        with_payload: Some(pb::WithPayloadSelector { selector_options: Some(include) }),
        with_vectors: Some(true.into_selector()),
        ..plain()
    };
    let answer = node.points.query(wire).await.unwrap().into_inner();
    assert!(answer.time > 0.0);
    let hit = answer.result.into_iter().next().unwrap();
    assert_eq!((json_from(hit.payload), hit.vectors), (json!({"n": 1}), bare(&[1.0, 0.0])));
    assert!(hit.version > 0);

    let search = |limit| pb::SearchPoints { collection_name: c(), vector: vec![1.0, 0.0], limit, ..Default::default() };
    let answer = node.points.search(search(10)).await.unwrap().into_inner();
    assert!(answer.result.iter().all(|hit| hit.payload.is_empty() && hit.vectors.is_none()));
    assert_eq!(scored(answer.result), all);
    let wire =
        pb::SearchBatchPoints { collection_name: c(), search_points: vec![search(1), search(2)], ..Default::default() };
    let answer = node.points.search_batch(wire).await.unwrap().into_inner();
    let lists: Vec<_> = answer.result.into_iter().map(|list| scored(list.result)).collect();
    assert_eq!(lists, [all[..1].to_vec(), all[..2].to_vec()]);
    let queries = vec![plain(), pb::QueryPoints { limit: Some(1), ..plain() }];
    let wire = pb::QueryBatchPoints { collection_name: c(), query_points: queries, ..Default::default() };
    let answer = node.points.query_batch(wire).await.unwrap().into_inner();
    let lists: Vec<_> = answer.result.into_iter().map(|list| scored(list.result)).collect();
    assert_eq!(lists, [all.to_vec(), all[..1].to_vec()]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_kind_of_write_changes_the_points() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Euclid).await;
    node.fill().await;
    let wait = Some(true);

    let set = |payload, select, key: Option<&str>| pb::SetPayloadPoints {
        collection_name: c(),
        wait,
        payload: wire_from(payload),
        points_selector: select,
        key: key.map(str::to_owned),
        ..Default::default()
    };
    node.points.set_payload(set(json!({"n": null, "o": {"p": 1}}), ids(&[1, 2]), None)).await.unwrap();
    node.points.set_payload(set(json!({"q": 2}), matching(tagged("t2")), Some("o"))).await.unwrap();
    node.points.overwrite_payload(set(json!({"big": u64::MAX}), ids(&[3]), None)).await.unwrap();
    let keys = vec!["o.p".to_owned(), "tags[]".to_owned()];
    let wire =
        pb::DeletePayloadPoints { collection_name: c(), wait, keys, points_selector: ids(&[2]), ..Default::default() };
    node.points.delete_payload(wire).await.unwrap();
    let wire = pb::ClearPayloadPoints { collection_name: c(), wait, points: ids(&[4]), ..Default::default() };
    node.points.clear_payload(wire).await.unwrap();
    let want = [
        (1, json!({"o": {"p": 1}, "tags": ["all", "t1"]})),
        (2, json!({"o": {"q": 2}, "tags": []})),
        (3, json!({"big": 18_446_744_073_709_551_615.0})),
        (4, json!({})),
    ];
    assert_eq!(node.payloads().await, want);

    let points = vec![pb::PointVectors { id: Some(id_of(1)), vectors: vectors(&[9.0, 9.0]) }];
    let wire = pb::UpdatePointVectors { collection_name: c(), wait, points, ..Default::default() };
    node.points.update_vectors(wire).await.unwrap();
    assert_eq!(node.vectors_of(1).await, bare(&[9.0, 9.0]));
    let names = Some(pb::VectorsSelector { names: vec![String::new()] });
    let wire = pb::DeletePointVectors {
        collection_name: c(),
        wait,
        points_selector: ids(&[1]),
        vectors: names,
        ..Default::default()
    };
    node.points.delete_vectors(wire).await.unwrap();
    let query = pb::QueryPoints { query: near(&[9.0, 9.0]), limit: Some(9), ..Default::default() };
    assert_eq!(node.query(query).await.unwrap().len(), 3);

    use batch::Operation as Op;
    let operations = vec![
        Op::Upsert(batch::PointStructList {
            points: vec![point(5, &[5.0, 0.0], json!({"a": 1}))],
            ..Default::default()
        }),
        Op::SetPayload(batch::SetPayload {
            payload: wire_from(json!({"b": 2})),
            points_selector: ids(&[5]),
            ..Default::default()
        }),
        Op::DeletePoints(batch::DeletePoints { points: ids(&[1, 2, 3]), ..Default::default() }),
        Op::ClearPayload(batch::ClearPayload { points: ids(&[4]), ..Default::default() }),
    ];
    let operations: Vec<_> = operations
        .into_iter()
        .map(|operation| pb::PointsUpdateOperation { operation: Some(operation), only_if: None })
        .collect();
    let wire = pb::UpdateBatchPoints { collection_name: c(), wait, operations, ..Default::default() };
    let results = node.points.update_batch(wire).await.unwrap().into_inner().result;
    assert_eq!(results.len(), 4);
    assert!(results.iter().all(|result| result.status == pb::UpdateStatus::Completed as i32));
    assert_eq!(node.payloads().await, [(4, json!({})), (5, json!({"a": 1, "b": 2}))]);

    // `InsertOnly` does not change existing points, and `UpdateOnly` does not insert new ones.
    for (mode, id) in [(pb::UpdateMode::InsertOnly, 5), (pb::UpdateMode::UpdateOnly, 6)] {
        let wire = pb::UpsertPoints {
            collection_name: c(),
            wait,
            points: vec![point(id, &[1.0, 1.0], json!({"mode": mode as i32}))],
            update_mode: Some(mode as i32),
            ..Default::default()
        };
        node.points.upsert(wire).await.unwrap();
    }
    assert_eq!(node.payloads().await, [(4, json!({})), (5, json!({"a": 1, "b": 2}))]);

    // An empty filter matches all points. Without `wait` the status is `Acknowledged`.
    let points = matching(pb::Filter::default());
    let wire = pb::DeletePoints { collection_name: c(), points: points.clone(), ..Default::default() };
    let result = node.points.delete(wire).await.unwrap().into_inner().result.unwrap();
    assert_eq!(result.status, pb::UpdateStatus::Acknowledged as i32);
    let wire = pb::DeletePoints { collection_name: c(), wait, points, ..Default::default() };
    let result = node.points.delete(wire).await.unwrap().into_inner().result.unwrap();
    assert_eq!(result.status, pb::UpdateStatus::Completed as i32);
    assert_eq!(node.payloads().await, []);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_refused_and_change_nothing() {
    let mut node = Node::start().await;
    node.create(pb::Distance::Cosine).await;
    let good = || point(1, &[3.0, 4.0], json!({}));
    let refused = Code::InvalidArgument;

    let wrong_dim = "Wrong input: Vector dimension error: expected dim: 2, got 3";
    let with_point = &format!("{wrong_dim} (point 2)");
    assert_status(node.upsert(vec![good(), point(2, &[1.0, 2.0, 3.0], json!({}))]).await, refused, with_point);
    let empty = "Validation error in body: [points[1].vectors.vector.data: dense vector must not be empty]";
    assert_status(node.upsert(vec![good(), point(2, &[], json!({}))]).await, refused, empty);
    let status = node.upsert((0..1_000).map(|n| point(n, &[], json!({}))).collect()).await.unwrap_err();
    assert_eq!(status.code(), refused, "{status}");
    assert!(status.message().starts_with("Validation error in body: [points[0].vectors"), "{status}");
    for number in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
        let status = node.upsert(vec![good(), point(2, &[number, 1.0], json!({}))]).await.unwrap_err();
        assert_eq!(status.code(), refused, "{status}");
        let query = pb::QueryPoints { query: near(&[number, 1.0]), ..Default::default() };
        assert_eq!(node.query(query).await.unwrap_err().code(), refused);
    }
    assert_status(node.upsert(vec![]).await, refused, "Bad request: Empty update request");
    assert_eq!(node.payloads().await, []);

    node.upsert(vec![good()]).await.unwrap();
    let Some(pb::VectorsOutput { vectors_options: Some(shown) }) = node.vectors_of(1).await else {
        panic!("no vector")
    };
    let pb::vectors_output::VectorsOptions::Vector(shown) = shown else { panic!("{shown:?}") };
    let Some(pb::vector_output::Vector::Dense(shown)) = shown.vector else { panic!("{shown:?}") };
    assert!((shown.data[0] - 0.6).abs() < 1e-6 && (shown.data[1] - 0.8).abs() < 1e-6, "{shown:?}");

    let query = pb::QueryPoints { query: near(&[1.0, 2.0, 3.0]), ..Default::default() };
    assert_status(node.query(query).await, refused, wrong_dim);
    let unknown = "Wrong input: Not existing vector name error: v";
    let query = pb::QueryPoints { query: near(&[1.0, 2.0]), using: Some("v".to_owned()), ..Default::default() };
    assert_status(node.query(query).await, refused, unknown);
    let query = nearest(pb::vector_input::Variant::Id(id_of(7)));
    let missing = "Not found: No point with id 7 found";
    assert_status(node.query(pb::QueryPoints { query, ..Default::default() }).await, Code::NotFound, missing);
    let set = pb::SetPayloadPoints {
        collection_name: c(),
        wait: Some(true),
        payload: wire_from(json!({"a": 1})),
        points_selector: ids(&[1, 7]),
        ..Default::default()
    };
    assert_status(node.points.set_payload(set).await, Code::NotFound, missing);
    assert_eq!(node.payloads().await, [(1, json!({"a": 1}))], "the points that exist are changed");
    let wire = pb::CountPoints { collection_name: "d".to_owned(), ..Default::default() };
    assert_status(node.points.count(wire).await, Code::NotFound, "Not found: Collection `d` doesn't exist!");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn vectors_are_added_to_a_collection_and_dropped() {
    use pb::create_vector_name_request::VectorConfig;
    let mut node = Node::start().await;
    node.create(pb::Distance::Dot).await;
    node.fill().await;
    let dense = |size| {
        let distance = pb::Distance::Dot as i32;
        VectorConfig::DenseConfig(pb::DenseVectorCreationConfig { size, distance, ..Default::default() })
    };
    let create = |name: &str, config| pb::CreateVectorNameRequest {
        collection_name: c(),
        vector_name: name.to_owned(),
        wait: Some(true),
        vector_config: Some(config),
        timeout: Some(30),
        ordering: Some(pb::WriteOrdering { r#type: pb::WriteOrderingType::Strong as i32 }),
    };
    let delete = |name: &str| pb::DeleteVectorNameRequest {
        collection_name: c(),
        vector_name: name.to_owned(),
        wait: Some(true),
        ..Default::default()
    };
    let completed = pb::UpdateStatus::Completed as i32;
    for _ in 0..2 {
        let answer = node.points.create_vector_name(create("v", dense(3))).await.unwrap().into_inner();
        assert_eq!(answer.result.unwrap().status, completed);
    }
    let refused = Code::InvalidArgument;
    let text = "Wrong input: Vector `v` already exists with a different configuration";
    assert_status(node.points.create_vector_name(create("v", dense(4))).await, refused, text);
    let sparse = VectorConfig::SparseConfig(pb::SparseVectorCreationConfig::default());
    let text = "Wrong input: Vector `v` already exists as a dense vector";
    assert_status(node.points.create_vector_name(create("v", sparse)).await, refused, text);
    let values = pb::vector::Vector::Dense(pb::DenseVector { data: vec![1.0, 2.0, 3.0] });
    let vector = pb::Vector { vector: Some(values), ..Default::default() };
    let vectors = pb::NamedVectors { vectors: [("v".to_owned(), vector)].into() };
    let vectors = Some(pb::Vectors { vectors_options: Some(pb::vectors::VectorsOptions::Vectors(vectors)) });
    let wire = pb::UpdatePointVectors {
        collection_name: c(),
        wait: Some(true),
        points: vec![pb::PointVectors { id: Some(id_of(2)), vectors }],
        ..Default::default()
    };
    node.points.update_vectors(wire).await.unwrap();
    let query = || pb::QueryPoints { query: near(&[1.0, 1.0, 1.0]), using: Some("v".to_owned()), ..Default::default() };
    assert_eq!(node.query(query()).await.unwrap(), [(2, 6.0)]);
    assert_eq!(
        node.points.delete_vector_name(delete("v")).await.unwrap().into_inner().result.unwrap().status,
        completed
    );
    assert_status(node.query(query()).await, refused, "Wrong input: Not existing vector name error: v");
    node.points.create_vector_name(create("v", dense(3))).await.unwrap();
    assert_eq!(node.query(query()).await.unwrap(), [], "the new vector has no data");
    node.points.delete_vector_name(delete("nobody")).await.unwrap();
    let missing = pb::DeleteVectorNameRequest { collection_name: "q".to_owned(), ..delete("v") };
    let text = "Not found: Collection `q` doesn't exist!";
    assert_status(node.points.delete_vector_name(missing).await, Code::NotFound, text);
    assert_eq!(node.payloads().await.len(), 4);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_checks_and_reflection_are_served() {
    use tonic_health::pb::health_check_response::ServingStatus;
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
    use tonic_reflection::pb::{v1, v1alpha};

    let node = Node::start().await;
    let mut health = HealthClient::new(node.channel.clone());
    for service in ["", "qdrant.Points", "qdrant.Collections", "qdrant.Qdrant"] {
        let wire = HealthCheckRequest { service: service.to_owned() };
        assert_eq!(health.check(wire).await.unwrap().into_inner().status, ServingStatus::Serving as i32);
    }
    let wire = HealthCheckRequest { service: "no.Such".to_owned() };
    assert_eq!(health.check(wire).await.unwrap_err().code(), Code::NotFound);

    let services =
        ["grpc.health.v1.Health", "qdrant.Collections", "qdrant.Points", "qdrant.Qdrant", "qdrant.Snapshots"];
    let list = v1::server_reflection_request::MessageRequest::ListServices(String::new());
    let wire = v1::ServerReflectionRequest { host: String::new(), message_request: Some(list) };
    let mut client = v1::server_reflection_client::ServerReflectionClient::new(node.channel.clone());
    let mut answers = client.server_reflection_info(futures::stream::iter([wire])).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response.unwrap();
    let v1::server_reflection_response::MessageResponse::ListServicesResponse(list) = answer else {
        panic!("{answer:?}")
    };
    let names: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    assert!(services.iter().all(|service| names.contains(service)), "{names:?}");

    let symbol = v1alpha::server_reflection_request::MessageRequest::FileContainingSymbol("qdrant.Points".to_owned());
    let wire = v1alpha::ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(node.channel.clone());
    let mut answers = client.server_reflection_info(futures::stream::iter([wire])).await.unwrap().into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response.unwrap();
    let v1alpha::server_reflection_response::MessageResponse::FileDescriptorResponse(files) = answer else {
        panic!("{answer:?}")
    };
    assert_eq!(files.file_descriptor_proto.len(), 1);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_of_the_health_does_not_delay_a_shutdown() {
    use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

    let node = Node::start().await;
    let mut health = HealthClient::new(node.channel.clone());
    let mut watched = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert!(watched.message().await.unwrap().is_some());
    tokio::time::timeout(Duration::from_secs(30), node.stop()).await.unwrap();
    assert!(watched.message().await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_health_check_takes_no_large_message() {
    let node = Node::start().await;
    let check = async |text: String, is_compressed: bool| {
        let client = tonic::client::Grpc::new(node.channel.clone());
        let mut client = if is_compressed { client.send_compressed(CompressionEncoding::Gzip) } else { client };
        client.ready().await.unwrap();
        // A health check skips the field, which it does not know.
        let wire = Request::new(pb::CountPoints { collection_name: text, ..Default::default() });
        let codec = ProstCodec::<pb::CountPoints, pb::HealthCheckReply>::default();
        let path = PathAndQuery::from_static("/qdrant.Qdrant/HealthCheck");
        client.unary(wire, path, codec).await.map(|_| ()).map_err(|status| status.code())
    };
    for (is_compressed, refused) in [(false, Code::OutOfRange), (true, Code::ResourceExhausted)] {
        assert_eq!(check(String::new(), is_compressed).await, Ok(()));
        assert_eq!(check("x".repeat(1 << 16), is_compressed).await, Err(refused));
    }
    node.stop().await;
}
