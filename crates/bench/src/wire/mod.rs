//! The requests that measurements need, over gRPC and REST.

pub(crate) mod filter;
pub(crate) mod grpc;
pub(crate) mod rest;

use serde::Serialize;
use serde_json::{Map, Value};

use crate::failure::CallError;
use crate::flags::{Datatype, FieldIndex, Metric, Quantization};
use filter::FilterError;

/// A connection to a server, for one collection. Dropping a future cancels the request.
pub(crate) trait Connection: Clone + Send + Sync + 'static {
    /// An encoded search, which can be sent any number of times.
    type Search: Send + Sync + 'static;

    /// The server's name and version.
    fn server_version(&self) -> impl Future<Output = Result<ServerVersion, CallError>> + Send;

    fn exists(&self) -> impl Future<Output = Result<bool, CallError>> + Send;

    fn delete(&self) -> impl Future<Output = Result<(), CallError>> + Send;

    fn create(&self, collection_params: &CollectionParams) -> impl Future<Output = Result<(), CallError>> + Send;

    fn create_index(&self, index: &FieldIndex) -> impl Future<Output = Result<(), CallError>> + Send;

    fn upsert(&self, points: &[Point<'_>], wait: bool) -> impl Future<Output = Result<(), CallError>> + Send;

    fn state(&self) -> impl Future<Output = Result<State, CallError>> + Send;

    /// Encodes one request for all of `vectors`.
    fn prepare(&self, params: &SearchParams, vectors: &[&[f32]]) -> Result<Self::Search, FilterError>;

    /// The neighbors found for each vector, best first, without those whose ids are UUIDs.
    fn search(&self, search: &Self::Search) -> impl Future<Output = Result<Vec<Vec<Neighbor>>, CallError>> + Send;
}

/// A point near to a query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Neighbor {
    pub(crate) id: u64,
    /// Not a number if it is not known.
    pub(crate) score: f32,
}

/// The name and version that a server reports.
#[derive(Clone, Debug, Serialize, serde::Deserialize)]
pub(crate) struct ServerVersion {
    pub(crate) title: String,
    pub(crate) version: String,
}

/// The parameters of a new collection; `None`: the server's default.
pub(crate) struct CollectionParams {
    pub(crate) dim: usize,
    pub(crate) metric: Metric,
    pub(crate) m: Option<u64>,
    pub(crate) ef_construct: Option<u64>,
    pub(crate) shards: Option<u32>,
    pub(crate) quantization: Option<Quantization>,
    pub(crate) datatype: Option<Datatype>,
    /// Of the vectors and of their index.
    pub(crate) on_disk: Option<bool>,
}

#[derive(Serialize)]
pub(crate) struct Point<'a> {
    pub(crate) id: u64,
    pub(crate) vector: &'a [f32],
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(crate) payload: Map<String, Value>,
}

/// A collection's indexing state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) health: Health,
    pub(crate) point_count: u64,
    pub(crate) indexed_vector_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Green,
    Red,
    /// Indexing or waiting.
    Other,
}

/// The parameters of all searches in a measurement.
#[derive(Clone)]
pub(crate) struct SearchParams {
    pub(crate) limit: usize,
    pub(crate) ef: Option<u64>,
    pub(crate) is_exact: bool,
    pub(crate) filter: Option<Value>,
    pub(crate) with_payload: bool,
}
