//! Changes that are committed at once and completed by index threads: they build a new field index, and delete the data of a
//! dropped vector.

use quiver_cluster::MetaCommand;
use quiver_engine::route::CollectionRoute;
use quiver_engine::{Reach, Rights, WriteAck, WriteOptions, WriteStatus, with_deadline};

use crate::{Admin, EngineError, Error};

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
    let status = match with_deadline(options.deadline, what, work).await {
        Err(Error::Engine(EngineError::Timeout { .. })) => WriteStatus::WaitTimeout,
        done => done.map(|()| WriteStatus::Completed)?,
    };
    Ok(WriteAck { operation_id, status })
}

impl Admin {
    /// Commits a change of a collection's field indexes or vectors, and reconfigures its shards. Returns the route as it was
    /// before, and the log index of the change. `None`: the deadline passed first.
    ///
    /// `command` gets the name to use. That is the client's, which a concurrent rename cannot invalidate if it is an alias. For a token
    /// it is the collection's own name, because an alias may be moved to a collection that the token has no right to.
    pub(crate) async fn change_schema(
        &self,
        collection: &str,
        options: WriteOptions,
        command: impl FnOnce(&CollectionRoute, String) -> Result<MetaCommand, Error>,
    ) -> Result<Option<(CollectionRoute, u64)>, Error> {
        let changed = with_deadline(options.deadline, "changing indexes or vectors", async {
            // Waits, too, while the shards cannot follow an earlier change.
            let route = self.engine.route_to(collection, Reach::Active).await?;
            let name =
                if matches!(self.engine.rights(), Rights::Full) { collection } else { route.collection.name.as_str() };
            let command = command(&route, name.to_owned())?;
            let (index, _) = self.control.change_meta(&command).await?;
            self.control.reconcile_all_nodes().await?;
            Ok::<_, Error>((route, index))
        });
        match changed.await {
            Ok(changed) => Ok(Some(changed)),
            Err(Error::Engine(EngineError::Timeout { .. })) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
