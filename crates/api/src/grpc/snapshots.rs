//! The `Snapshots` service: snapshots of collections and of the node.

use std::time::SystemTime;

use quiver_service::{Service, SnapshotDescription, SnapshotsOf};
use tonic::{Request, Response, Status};

use super::call::{Call, Calls};
use super::pb;
use super::pb::snapshots_server::Snapshots;
use super::status::{failed, grpc_status};
use crate::snapshots;

/// The `Snapshots` service.
pub(super) struct SnapshotsRpc {
    pub(super) calls: Calls,
}

fn wire_from_snapshot(snapshot: SnapshotDescription) -> pb::SnapshotDescription {
    let SnapshotDescription { name, created_at, size, checksum } = snapshot;
    let since = created_at.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
    let creation_time = since.map(|since| prost_types::Timestamp { seconds: since.as_secs() as i64, nanos: 0 });
    pb::SnapshotDescription { name, creation_time, size: size as i64, checksum }
}

type Entered = (Call, Service);

async fn create(
    (call, service): Entered,
    of: SnapshotsOf,
    wait: Option<bool>,
) -> Result<Response<pb::CreateSnapshotResponse>, Status> {
    // An unknown collection is an error without `wait`, too.
    service.check_snapshots_of(&of).await.map_err(failed)?;
    let snapshot = snapshots::create(service, of, wait.unwrap_or(true)).await.map_err(grpc_status)?;
    let snapshot_description = snapshot.map(wire_from_snapshot);
    Ok(Response::new(pb::CreateSnapshotResponse { snapshot_description, time: call.elapsed_s() }))
}

async fn list((call, service): Entered, of: SnapshotsOf) -> Result<Response<pb::ListSnapshotsResponse>, Status> {
    let snapshots = service.snapshots(&of).await.map_err(failed)?;
    let snapshot_descriptions = snapshots.into_iter().map(wire_from_snapshot).collect();
    Ok(Response::new(pb::ListSnapshotsResponse { snapshot_descriptions, time: call.elapsed_s() }))
}

async fn delete(
    (call, service): Entered,
    of: SnapshotsOf,
    name: &str,
    wait: Option<bool>,
) -> Result<Response<pb::DeleteSnapshotResponse>, Status> {
    service.check_snapshots_of(&of).await.map_err(failed)?;
    snapshots::delete(service, of, name, wait.unwrap_or(true)).await.map_err(grpc_status)?;
    Ok(Response::new(pb::DeleteSnapshotResponse { time: call.elapsed_s() }))
}

#[tonic::async_trait]
impl Snapshots for SnapshotsRpc {
    async fn create(
        &self,
        request: Request<pb::CreateSnapshotRequest>,
    ) -> Result<Response<pb::CreateSnapshotResponse>, Status> {
        let entered = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let pb::CreateSnapshotRequest { collection_name, wait } = request.into_inner();
        create(entered, SnapshotsOf::Collection(collection_name), wait).await
    }

    async fn list(
        &self,
        request: Request<pb::ListSnapshotsRequest>,
    ) -> Result<Response<pb::ListSnapshotsResponse>, Status> {
        let entered = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        list(entered, SnapshotsOf::Collection(request.into_inner().collection_name)).await
    }

    async fn delete(
        &self,
        request: Request<pb::DeleteSnapshotRequest>,
    ) -> Result<Response<pb::DeleteSnapshotResponse>, Status> {
        let entered = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let pb::DeleteSnapshotRequest { collection_name, snapshot_name, wait } = request.into_inner();
        delete(entered, SnapshotsOf::Collection(collection_name), &snapshot_name, wait).await
    }

    async fn create_full(
        &self,
        request: Request<pb::CreateFullSnapshotRequest>,
    ) -> Result<Response<pb::CreateSnapshotResponse>, Status> {
        create(self.calls.enter(request.extensions())?, SnapshotsOf::Node, request.get_ref().wait).await
    }

    async fn list_full(
        &self,
        request: Request<pb::ListFullSnapshotsRequest>,
    ) -> Result<Response<pb::ListSnapshotsResponse>, Status> {
        list(self.calls.enter(request.extensions())?, SnapshotsOf::Node).await
    }

    async fn delete_full(
        &self,
        request: Request<pb::DeleteFullSnapshotRequest>,
    ) -> Result<Response<pb::DeleteSnapshotResponse>, Status> {
        let pb::DeleteFullSnapshotRequest { snapshot_name, wait } = request.get_ref();
        delete(self.calls.enter(request.extensions())?, SnapshotsOf::Node, snapshot_name, *wait).await
    }
}
