//! The models that Quiver runs or calls (docs/inference.md). Modules are in reading order.
//!
//! Invariants:
//! - Nothing is fetched or called that the settings do not name.
//! - What a model makes of an input does not depend on the others in its batch: sequences follow each other without padding.
//! - A setting in the files of Sentence Transformers is either applied or refused, unless it has no effect on the results.
//! - Models compute on threads of their own, below the priority of searches. A query never waits behind what is to be stored.

mod error;
mod settings;
mod retry;
mod files;
mod item;
#[cfg_attr(not(feature = "local"), path = "without_local.rs")]
mod local;
mod download;
mod hub;
mod commits;
mod workers;
mod conventions;
mod endpoint;
mod models;

pub use error::{Error, LoadError};
pub use models::{Description, Embeddings, Input, Kind, Models, Purpose, Scores};
pub use settings::{ApiKey, HubSettings, ModelSettings, RerankApi, Settings, Source};
