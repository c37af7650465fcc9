//! The requests that measurements need, over gRPC and REST.

pub(super) mod filter;
pub(super) mod grpc;
pub(super) mod rest;

use serde::Serialize;
use serde_json::{Map, Value};

use super::failure::CallError;
use super::flags::{Datatype, FieldIndex, Metric, Quantization};
use filter::FilterError;

/// A connection to a server, for one collection. Dropping a future cancels the request.
pub(super) trait Connection: Clone + Send + Sync + 'static {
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
pub(super) struct Neighbor {
    pub(super) id: u64,
    /// Not a number if it is not known.
    pub(super) score: f32,
}

/// The name and version that a server reports.
#[derive(Clone, Debug, Serialize, serde::Deserialize)]
pub(super) struct ServerVersion {
    pub(super) title: String,
    pub(super) version: String,
}

/// The parameters of a new collection; `None`: the server's default.
pub(super) struct CollectionParams {
    pub(super) dim: usize,
    pub(super) metric: Metric,
    pub(super) m: Option<u64>,
    pub(super) ef_construct: Option<u64>,
    pub(super) shards: Option<u32>,
    pub(super) quantization: Option<Quantization>,
    pub(super) datatype: Option<Datatype>,
    /// Of the vectors and of their index.
    pub(super) on_disk: Option<bool>,
}

#[derive(Serialize)]
pub(super) struct Point<'a> {
    pub(super) id: u64,
    pub(super) vector: &'a [f32],
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub(super) payload: Map<String, Value>,
}

/// A collection's indexing state.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct State {
    pub(super) health: Health,
    pub(super) point_count: u64,
    pub(super) indexed_vector_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Green,
    Red,
    /// Indexing or waiting.
    Other,
}

/// The parameters of all searches in a measurement.
#[derive(Clone)]
pub(super) struct SearchParams {
    pub(super) limit: usize,
    pub(super) ef: Option<u64>,
    pub(super) is_exact: bool,
    pub(super) filter: Option<Value>,
}
