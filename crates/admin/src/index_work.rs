//! Changes that are committed at once and completed by index threads: they build a new field index, and delete the data of a
//! dropped vector.

use std::time::Duration;

use quiver_cluster::MetaCommand;
use quiver_control::RunningShard;
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Error, Reach, WriteAck, WriteOptions, WriteStatus, with_deadline};

use crate::Admin;

/// How often a call that waits for index threads looks whether there is still something to wait for.
const WAIT_STEP: Duration = Duration::from_millis(200);

/// The answer to the committed change `operation_id`. With `wait` it comes after `work`, which goes on if the deadline passes
/// first.
pub(crate) async fn acknowledge(
    operation_id: u64,
    what: &'static str,
    work: impl Future<Output = Result<(), Error>>,
    options: WriteOptions,
) -> Result<WriteAck, Error> {
    if !options.wait {
        return Ok(WriteAck { operation_id, status: WriteStatus::Acknowledged });
    }
    match with_deadline(options.deadline, what, work).await {
        Ok(()) => Ok(WriteAck { operation_id, status: WriteStatus::Completed }),
        Err(Error::Timeout { .. }) => Ok(WriteAck { operation_id, status: WriteStatus::WaitTimeout }),
        Err(error) => Err(error),
    }
}

impl Admin {
    /// Commits a change of a collection's field indexes or vectors, and reconfigures its shards. Returns the route as it was
    /// before, and the log index of the change. `None`: the deadline passed first.
    ///
    /// `command` calls the collection by its own name: an alias may be moved to one that the caller has no right to.
    pub(crate) async fn change_schema(
        &self,
        collection: &str,
        options: WriteOptions,
        command: impl FnOnce(&CollectionRoute) -> Result<MetaCommand, Error>,
    ) -> Result<Option<(CollectionRoute, u64)>, Error> {
        let changed = with_deadline(options.deadline, "changing indexes or vectors", async {
            // Waits, too, while the shards cannot follow an earlier change.
            let route = self.engine.route_to(collection, Reach::Active).await?;
            let (index, _) = self.engine.control.change_meta(&command(&route)?).await?;
            self.engine.control.reconcile_all_nodes().await?;
            Ok((route, index))
        });
        match changed.await {
            Ok(changed) => Ok(Some(changed)),
            Err(Error::Timeout { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Waits until the index threads have done their work in a shard, or it is no longer wanted.
    pub(crate) async fn wait_for_index_work(
        &self,
        shard: &RunningShard,
        is_over: impl Fn() -> Result<bool, Error>,
    ) -> Result<(), Error> {
        loop {
            let progressed = shard.progressed();
            tokio::pin!(progressed);
            // Registered before the question, so that no progress in between is missed.
            progressed.as_mut().enable();
            if is_over()? {
                return Ok(());
            }
            self.engine.control.gate.check()?;
            shard.signal_index_work();
            self.engine.control.background.wake();
            // With a timeout, so that a shutdown is noticed.
            let _ = tokio::time::timeout(WAIT_STEP, progressed).await;
        }
    }
}
