//! Administration: the operations that create, change and inspect collections and the cluster.
//!
//! Reading order:
//!
//! - the schema: `collections`, `index_work`, `fields`, `vector_names`, `shard_keys`, `expiry`;
//! - moving data: `copies`, `replicate_points`, `resharding`, `cold`, `nodes`;
//! - reports: `reports`, `memory`, `recall`, `telemetry`.
//!
//! A change is proposed to the `meta` group, and the control plane carries it out. Collections are looked up through the engine,
//! which checks the rights of the caller.

mod cold;
mod collections;
mod copies;
mod error;
pub mod expiry;
pub mod fields;
mod index_work;
pub mod memory;
mod nodes;
mod recall;
mod replicate_points;
pub mod reports;
mod resharding;
mod shard_keys;
mod telemetry;
#[cfg(test)]
mod tests;
pub mod vector_names;

pub use collections::Alias;
pub use copies::{CopyReport, InitFrom};
pub use error::Error;
pub use memory::{MemoryUsage, NodeMemory};
pub use nodes::{
    ClusterReport, LocalReplica, MissedShards, NodeReport, ReplicaReport, ReplicaState, ShardLayout, StuckReplicas,
    TransferReport,
};
pub use recall::{RecallReport, VectorRecall};
pub use replicate_points::PointCopy;
pub use reports::{CollectionReport, CollectionStatus, FieldReport, ShardReport};
pub use resharding::{ReshardingReport, ShardCount};
pub use shard_keys::{NewShardKey, ShardKeyReport};
pub use telemetry::{ClusterTelemetry, CollectionTelemetry};

use std::sync::Arc;
use std::time::Instant;

use quiver_control::ControlPlane;
use quiver_engine::{Engine, Error as EngineError, with_deadline};
use tokio::sync::Semaphore;

use memory::LastNodeMemory;
use replicate_points::COPIES_MAX;

/// Administers collections and the cluster with the rights of one caller. It is cheap to clone.
#[derive(Clone)]
pub struct Admin {
    last_memory: Arc<LastNodeMemory>,
    /// Limits concurrent copies of points between shard keys.
    copy_permits: Arc<Semaphore>,
    engine: Engine,
    control: Arc<ControlPlane>,
}

impl Admin {
    /// Creates the administration of a node.
    pub fn new(engine: Engine, control: Arc<ControlPlane>) -> Admin {
        Admin { last_memory: Arc::default(), copy_permits: Arc::new(Semaphore::new(COPIES_MAX)), engine, control }
    }

    /// Returns a handle that has the rights of this engine's caller.
    pub fn with_engine(&self, engine: &Engine) -> Admin {
        Admin { engine: engine.clone(), ..self.clone() }
    }

    /// Runs an operation until its deadline, as a request for which a shutdown waits. `what` names it in a timeout.
    async fn run<T>(
        &self,
        deadline: Option<Instant>,
        what: &'static str,
        operation: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let _call = self.control.begin_request()?;
        with_deadline(deadline, what, operation).await
    }
}
