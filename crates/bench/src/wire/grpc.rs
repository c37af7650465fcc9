//! The requests over gRPC, with the generated clients.

use std::time::Duration;

use quiver_proto::qdrant::collections_client::CollectionsClient;
use quiver_proto::qdrant::point_id::PointIdOptions;
use quiver_proto::qdrant::points_client::PointsClient;
use quiver_proto::qdrant::quantization_config::Quantization as WireQuantization;
use quiver_proto::qdrant::value::Kind;
use quiver_proto::qdrant::{self as pb, CollectionStatus};
use serde_json::{Map, Value};
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};

use super::filter::{FilterError, wire_from_json};
use super::{CollectionParams, Connection, Health, Neighbor, Point, SearchParams, ServerVersion, State};
use crate::failure::CallError;
use crate::flags::{Datatype, FieldIndex, FieldKind, Metric, Quantization, Target};

/// Largest accepted response in bytes: much more than a batch of searches with a large limit needs.
const ANSWER_BYTES_MAX: usize = 256 << 20;

#[derive(Clone)]
pub(crate) struct Client {
    channel: Channel,
    key: Option<MetadataValue<Ascii>>,
    collection: String,
}

/// One search or a batch, as a message.
pub(crate) enum Search {
    One(Box<pb::QueryPoints>),
    Batch(pb::QueryBatchPoints),
}

impl Client {
    /// Connects to the server.
    pub(crate) async fn connect(url: &str, target: &Target) -> Result<Client, CallError> {
        let timeout = Duration::from_secs(target.timeout);
        let key = target.api_key.as_deref().map(MetadataValue::try_from).transpose().map_err(|_| CallError::Key)?;
        let mut endpoint = Endpoint::from_shared(url.to_owned()).map_err(CallError::Connection)?;
        if url.starts_with("https://") {
            let tls = match target.authorities()? {
                Some(pem) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem)),
                None => ClientTlsConfig::new().with_native_roots(),
            };
            endpoint = endpoint.tls_config(tls).map_err(CallError::Connection)?;
        }
        let channel =
            endpoint.connect_timeout(timeout).timeout(timeout).connect().await.map_err(CallError::Connection)?;
        Ok(Client { channel, key, collection: target.collection.clone() })
    }

    fn points(&self) -> PointsClient<Channel> {
        PointsClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    fn collections(&self) -> CollectionsClient<Channel> {
        CollectionsClient::new(self.channel.clone())
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(key) = &self.key {
            request.metadata_mut().insert("api-key", key.clone());
        }
        request
    }

    fn query(&self, params: &SearchParams, vector: &[f32]) -> Result<pb::QueryPoints, FilterError> {
        let dense = pb::DenseVector { data: vector.to_vec() };
        let nearest = pb::VectorInput { variant: Some(pb::vector_input::Variant::Dense(dense)) };
        Ok(pb::QueryPoints {
            collection_name: self.collection.clone(),
            query: Some(pb::Query { variant: Some(pb::query::Variant::Nearest(nearest)) }),
            filter: params.filter.as_ref().map(wire_from_json).transpose()?,
            with_payload: params.with_payload.then_some(pb::WithPayloadSelector {
                selector_options: Some(pb::with_payload_selector::SelectorOptions::Enable(true)),
            }),
            params: Some(pb::SearchParams {
                hnsw_ef: params.ef,
                exact: params.is_exact.then_some(true),
                ..Default::default()
            }),
            limit: Some(params.limit as u64),
            ..Default::default()
        })
    }
}

impl Connection for Client {
    type Search = Search;

    async fn server_version(&self) -> Result<ServerVersion, CallError> {
        let mut client = pb::qdrant_client::QdrantClient::new(self.channel.clone());
        let reply = client.health_check(self.request(pb::HealthCheckRequest {})).await?.into_inner();
        Ok(ServerVersion { title: reply.title, version: reply.version })
    }

    async fn exists(&self) -> Result<bool, CallError> {
        let wire = pb::CollectionExistsRequest { collection_name: self.collection.clone() };
        let answer = self.collections().collection_exists(self.request(wire)).await?.into_inner();
        Ok(answer.result.ok_or(CallError::Incomplete("result"))?.exists)
    }

    async fn delete(&self) -> Result<(), CallError> {
        let wire = pb::DeleteCollection { collection_name: self.collection.clone(), ..Default::default() };
        self.collections().delete(self.request(wire)).await?;
        Ok(())
    }

    async fn create(&self, collection_params: &CollectionParams) -> Result<(), CallError> {
        let mut wire = wire_from_collection_params(collection_params);
        wire.collection_name.clone_from(&self.collection);
        self.collections().create(self.request(wire)).await?;
        Ok(())
    }

    async fn create_index(&self, index: &FieldIndex) -> Result<(), CallError> {
        let kind = match index.kind {
            FieldKind::Keyword => pb::FieldType::Keyword,
            FieldKind::Integer => pb::FieldType::Integer,
            FieldKind::Float => pb::FieldType::Float,
            FieldKind::Bool => pb::FieldType::Bool,
        };
        let wire = pb::CreateFieldIndexCollection {
            collection_name: self.collection.clone(),
            wait: Some(true),
            field_name: index.field.clone(),
            field_type: Some(kind.into()),
            ..Default::default()
        };
        self.points().create_field_index(self.request(wire)).await?;
        Ok(())
    }

    async fn upsert(&self, points: &[Point<'_>], wait: bool) -> Result<(), CallError> {
        let wire = pb::UpsertPoints {
            collection_name: self.collection.clone(),
            wait: Some(wait),
            points: points.iter().map(wire_from_point).collect(),
            ..Default::default()
        };
        self.points().upsert(self.request(wire)).await?;
        Ok(())
    }

    async fn state(&self) -> Result<State, CallError> {
        let wire = pb::GetCollectionInfoRequest { collection_name: self.collection.clone() };
        let answer = self.collections().get(self.request(wire)).await?.into_inner();
        let info = answer.result.ok_or(CallError::Incomplete("result"))?;
        let health = match info.status() {
            CollectionStatus::Green => Health::Green,
            CollectionStatus::Red => Health::Red,
            _ => Health::Other,
        };
        Ok(State {
            health,
            point_count: info.points_count.unwrap_or(0),
            indexed_vector_count: info.indexed_vectors_count.unwrap_or(0),
        })
    }

    fn prepare(&self, params: &SearchParams, vectors: &[&[f32]]) -> Result<Search, FilterError> {
        if let [vector] = vectors {
            return Ok(Search::One(Box::new(self.query(params, vector)?)));
        }
        let queries = vectors.iter().map(|vector| self.query(params, vector)).collect::<Result<_, _>>()?;
        let collection_name = self.collection.clone();
        Ok(Search::Batch(pb::QueryBatchPoints { collection_name, query_points: queries, ..Default::default() }))
    }

    async fn search(&self, search: &Search) -> Result<Vec<Vec<Neighbor>>, CallError> {
        match search {
            Search::One(wire) => {
                let answer = self.points().query(self.request(wire.as_ref().clone())).await?.into_inner();
                Ok(vec![neighbors(answer.result)])
            }
            Search::Batch(wire) => {
                let answer = self.points().query_batch(self.request(wire.clone())).await?.into_inner();
                Ok(answer.result.into_iter().map(|batch| neighbors(batch.result)).collect())
            }
        }
    }
}

fn neighbors(hits: Vec<pb::ScoredPoint>) -> Vec<Neighbor> {
    let neighbor = |hit: pb::ScoredPoint| match hit.id?.point_id_options? {
        PointIdOptions::Num(id) => Some(Neighbor { id, score: hit.score }),
        PointIdOptions::Uuid(_) => None,
    };
    hits.into_iter().filter_map(neighbor).collect()
}

#[expect(deprecated, reason = "every server of the protocol knows `on_disk`, and only new ones `memory`")]
fn wire_from_collection_params(collection_params: &CollectionParams) -> pb::CreateCollection {
    let distance = match collection_params.metric {
        Metric::Cosine => pb::Distance::Cosine,
        Metric::Dot => pb::Distance::Dot,
        Metric::Euclid => pb::Distance::Euclid,
        Metric::Manhattan => pb::Distance::Manhattan,
    };
    let datatype = collection_params.datatype.map(|datatype| match datatype {
        Datatype::Float32 => pb::Datatype::Float32,
        Datatype::Float16 => pb::Datatype::Float16,
        Datatype::Uint8 => pb::Datatype::Uint8,
    });
    let params = pb::VectorParams {
        size: collection_params.dim as u64,
        distance: distance.into(),
        datatype: datatype.map(Into::into),
        on_disk: collection_params.on_disk,
        ..Default::default()
    };
    let quantization = collection_params.quantization.map(|quantization| match quantization {
        Quantization::Scalar => WireQuantization::Scalar(pb::ScalarQuantization {
            r#type: pb::QuantizationType::Int8.into(),
            ..Default::default()
        }),
        Quantization::Binary => WireQuantization::Binary(pb::BinaryQuantization::default()),
    });
    let hnsw = pb::HnswConfigDiff {
        m: collection_params.m,
        ef_construct: collection_params.ef_construct,
        on_disk: collection_params.on_disk,
        ..Default::default()
    };
    pb::CreateCollection {
        hnsw_config: Some(hnsw),
        shard_number: collection_params.shards,
        vectors_config: Some(pb::VectorsConfig { config: Some(pb::vectors_config::Config::Params(params)) }),
        quantization_config: quantization.map(|of| pb::QuantizationConfig { quantization: Some(of) }),
        ..Default::default()
    }
}

fn wire_from_point(point: &Point<'_>) -> pb::PointStruct {
    let dense = pb::DenseVector { data: point.vector.to_vec() };
    let vector = pb::Vector { vector: Some(pb::vector::Vector::Dense(dense)), ..Default::default() };
    pb::PointStruct {
        id: Some(pb::PointId { point_id_options: Some(PointIdOptions::Num(point.id)) }),
        payload: wire_from_object(&point.payload),
        vectors: Some(pb::Vectors { vectors_options: Some(pb::vectors::VectorsOptions::Vector(vector)) }),
    }
}

fn wire_from_object(object: &Map<String, Value>) -> std::collections::BTreeMap<String, pb::Value> {
    object.iter().map(|(key, value)| (key.clone(), wire_from_value(value))).collect()
}

fn wire_from_value(value: &Value) -> pb::Value {
    let kind = match value {
        Value::Null => Kind::NullValue(pb::NullValue::NullValue.into()),
        Value::Bool(boolean) => Kind::BoolValue(*boolean),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => Kind::IntegerValue(integer),
            // Every JSON number can be converted to a double.
            None => Kind::DoubleValue(number.as_f64().unwrap_or_default()),
        },
        Value::String(text) => Kind::StringValue(text.clone()),
        Value::Array(items) => Kind::ListValue(pb::ListValue { values: items.iter().map(wire_from_value).collect() }),
        Value::Object(fields) => Kind::StructValue(pb::Struct { fields: wire_from_object(fields) }),
    };
    pb::Value { kind: Some(kind) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn payloads_keep_their_kinds() {
        let payload = json!({"a": 1, "b": 1.5, "c": "x", "d": [true, null], "e": {"f": u64::MAX}});
        let wire = wire_from_object(payload.as_object().unwrap());
        let kind = |key: &str| wire[key].kind.clone().unwrap();
        assert_eq!(kind("a"), Kind::IntegerValue(1));
        assert_eq!(kind("b"), Kind::DoubleValue(1.5));
        assert_eq!(kind("c"), Kind::StringValue("x".to_owned()));
        let Kind::ListValue(list) = kind("d") else { panic!("{:?}", kind("d")) };
        assert_eq!(list.values[0].kind, Some(Kind::BoolValue(true)));
        assert_eq!(list.values[1].kind, Some(Kind::NullValue(0)));
        let Kind::StructValue(inner) = kind("e") else { panic!("{:?}", kind("e")) };
        assert_eq!(inner.fields["f"].kind, Some(Kind::DoubleValue(u64::MAX as f64)));
    }
}
