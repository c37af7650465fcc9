//! What REST and gRPC share of the work on snapshots (docs/protocol.md, "Snapshots").

use quiver_runtime::task;
use quiver_service::{BackupError, Service, SnapshotDescription, SnapshotsOf, forwarding_warnings};

use crate::status::ApiError;

/// Runs `work` as a task, so that it continues when the client disconnects. Without `wait` it returns `None` at once.
pub(crate) async fn run<T, F>(of: SnapshotsOf, wait: bool, what: &'static str, work: F) -> Result<Option<T>, ApiError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, BackupError>> + Send + 'static,
{
    let work = forwarding_warnings(work);
    let task = task::spawn(async move {
        let outcome = work.await;
        if let Err(error) = &outcome {
            tracing::warn!(?of, %error, "{what} failed");
        }
        outcome
    });
    if !wait {
        return Ok(None);
    }
    match task.await {
        Ok(outcome) => Ok(Some(outcome?)),
        Err(error) => Err(ApiError::internal(error)),
    }
}

/// Creates a snapshot. `None`: it is not waited for. The caller has checked that the collection or shard exists.
pub(crate) async fn create(
    service: Service,
    of: SnapshotsOf,
    wait: bool,
) -> Result<Option<SnapshotDescription>, ApiError> {
    run(of.clone(), wait, "creating a snapshot", async move { service.create_snapshot(&of).await }).await
}

/// Deletes a snapshot. `None`: it is not waited for.
pub(crate) async fn delete(service: Service, of: SnapshotsOf, name: &str, wait: bool) -> Result<Option<()>, ApiError> {
    let (logged, owned) = (of.clone(), name.to_owned());
    match run(logged, wait, "deleting a snapshot", async move { service.delete_snapshot(&of, &owned).await }).await? {
        Some(false) => Err(missing(name)),
        outcome => Ok(outcome.map(drop)),
    }
}

/// There is no snapshot of this name.
pub(crate) fn missing(name: &str) -> ApiError {
    ApiError::not_found(format_args!("Snapshot {name} not found"))
}
