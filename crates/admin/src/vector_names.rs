//! Adds vectors to a collection with points, and drops them. See docs/protocol.md, "Adding and removing named vectors".

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quiver_cluster::MetaCommand;
use quiver_control::{ReadKind, RunningShard};
use quiver_core::index::Stop;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::ANY_REPLICA;
use quiver_engine::route::CollectionRoute;
use quiver_engine::write::TIMED_OUT;
use quiver_engine::{Reach, WriteAck, WriteOptions, WriteStatus};
use quiver_model::VectorName;
use quiver_model::collection::NewVector;
use quiver_model::vector::Incarnation;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::index_work::acknowledge;
use crate::{Admin, EngineError, Error};

/// How often other nodes are asked whether they have removed a vector's data.
const WAIT_STEP: Duration = Duration::from_millis(200);
/// Followers and learners apply a drop later than their leader. After this time, a replica that still lacks it is taken to be stuck.
const LOGGING_MAX: Duration = Duration::from_secs(30);

impl Admin {
    /// Adds a vector; points can be written with it when this returns. If it exists with the same configuration, nothing
    /// changes.
    ///
    /// Cancel safe: a vector that was proposed is added.
    pub async fn create_vector(
        &self,
        collection: &str,
        name: VectorName,
        vector: NewVector,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        let _call = self.control.begin_request()?;
        let changed = self.change_schema(collection, options, |_, collection| {
            Ok(MetaCommand::CreateVector { collection, name, vector })
        });
        let Some((_, operation_id)) = changed.await? else { return Ok(TIMED_OUT) };
        let status = if options.wait { WriteStatus::Completed } else { WriteStatus::Acknowledged };
        Ok(WriteAck { operation_id, status })
    }

    /// Drops the vector of this name, if there is one, from the collection and all points: no read finds it when this returns.
    /// Its data are deleted in the background; with `wait` this returns after that.
    ///
    /// Cancel safe: a drop that was proposed is completed.
    pub async fn delete_vector(
        &self,
        collection: &str,
        name: VectorName,
        options: WriteOptions,
    ) -> Result<WriteAck, Error> {
        let _call = self.control.begin_request()?;
        let changed =
            self.change_schema(collection, options, |_, collection| Ok(MetaCommand::DropVector { collection, name }));
        let Some((before, operation_id)) = changed.await? else { return Ok(TIMED_OUT) };
        let removing = async {
            let route = match self.engine.route_to(&before.collection.name, Reach::Active).await {
                Ok(route) if route.collection.created_index == before.collection.created_index => route,
                // The collection has been renamed or deleted since, which does not undo the drop.
                Ok(_) | Err(EngineError::CollectionNotFound { .. }) => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let logged_by = Instant::now() + LOGGING_MAX;
            for shard in route.local() {
                self.wait_for_removal(&route, shard, logged_by).await?;
            }
            self.wait_for_remote_removal(&route, logged_by).await
        };
        acknowledge(operation_id, "removing a vector", removing, options).await
    }

    /// Waits until the shard has no data of dropped vectors.
    async fn wait_for_removal(
        &self,
        route: &CollectionRoute,
        shard: &RunningShard,
        logged_by: Instant,
    ) -> Result<(), Error> {
        let is_over = || {
            Ok(self.engine.is_deleted(route)
                || shard.check_not_removed().is_err()
                || Left::in_shard(&shard.shard(), &route.collection.config.dropped_vectors).is_nothing(logged_by)?)
        };
        self.control.wait_for_index_work(shard, is_over).await
    }

    /// As [`Admin::wait_for_removal`], for the shards on other nodes.
    async fn wait_for_remote_removal(&self, route: &CollectionRoute, logged_by: Instant) -> Result<(), Error> {
        while route.local().count() < route.shards.len() && !self.engine.is_deleted(route) {
            let dropped = route.collection.config.dropped_vectors.clone();
            let left = self.engine.read_all_shards(route, DroppedLeft { dropped }, ANY_REPLICA).await?;
            if left.into_iter().max().unwrap_or(Left::Nothing).is_nothing(logged_by)? {
                break;
            }
            tokio::time::sleep(WAIT_STEP).await;
        }
        Ok(())
    }
}

/// Asks what is left of dropped vectors in a shard.
#[derive(Serialize, Deserialize)]
pub struct DroppedLeft {
    dropped: BTreeMap<VectorName, Incarnation>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Left {
    Nothing,
    Bytes,
    /// The drop is not in the shard's log yet.
    NotLogged,
}

impl Left {
    fn in_shard(shard: &Shard, dropped: &BTreeMap<VectorName, Incarnation>) -> Left {
        match (shard.is_missing_drops(dropped), shard.has_dropped_bytes()) {
            (true, _) => Left::NotLogged,
            (false, true) => Left::Bytes,
            (false, false) => Left::Nothing,
        }
    }

    /// Returns whether the removal is complete. It fails if the drop has not reached the shard in time.
    fn is_nothing(self, logged_by: Instant) -> Result<bool, Error> {
        if self == Left::NotLogged && Instant::now() >= logged_by {
            let why = "the vector is dropped, but its data could not be deleted yet: see the server's log".to_owned();
            return Err(EngineError::Unavailable { why }.into());
        }
        Ok(self == Left::Nothing)
    }
}

impl ShardRead for DroppedLeft {
    const WHAT: &'static str = "removing a vector";
    const KIND: ReadKind = ReadKind::Dropped;
    type Part = Left;

    fn part(&self, shard: &Shard, _stop: &Stop) -> Result<Left, ReadError> {
        Ok(Left::in_shard(shard, &self.dropped))
    }
}
