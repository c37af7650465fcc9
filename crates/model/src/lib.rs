//! The nouns of the database: ids, vectors, payloads, filters, queries, collections.
//!
//! Invariants:
//! - Nothing here knows a disk format, a clock or a thread. Of the wire it knows one thing: the JSON of collection settings,
//!   which is that of the REST API wherever they are written ([`collection`]).
//! - A value that needs checking is checked by its constructor, once; later modules do not re-check.
//! - Other types derive serde only if they reach the Raft log, the disk or another node. They are written with a
//!   self-delimiting binary format (`postcard`).
//!
//! What it deliberately does not do: evaluate filters (`filter`, `shard`) and speak protobuf or the JSON of requests (`api`).

pub mod collection;
pub mod datetime;
pub mod field_index;
pub mod filter;
pub mod formula;
pub mod geo;
pub mod highlight;
pub mod ids;
pub mod inference;
pub mod number;
pub mod payload;
pub mod point;
pub mod query;
mod range;
pub mod selector;
pub mod shape;
pub mod stop;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod text_options;
pub mod vector;
pub mod write;

pub use collection::{CollectionConfig, CollectionName, VectorParams, VectorsConfig};
pub use filter::{Condition, Filter};
pub use ids::{PointId, PointVersion, ShardId, Slot};
pub use payload::{Path, Payload};
pub use point::{Point, Record, ScoredPoint};
pub use query::QueryRequest;
pub use selector::{PayloadSelector, VectorSelector};
pub use shape::ConditionShape;
pub use vector::{Metric, MultiVector, NamedVectors, SparseVector, Vector, VectorName};
pub use write::{PointOp, PointSelector};
