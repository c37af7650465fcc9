//! The `Collections` service.

use std::time::Instant;

use quiver_service::InitFrom;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::aliases::{self, wire_from_alias};
use super::call::{Call, Calls};
use super::collection_info::{wire_from_expiry, wire_from_report};
use super::pb::collections_server::Collections;
use super::pb::update_collection_cluster_setup_request::Operation;
use super::point::required;
use super::shard_key::{key_from_wire, wire_from_key};
use super::status::{checked, failed, grpc_status};
use super::{config, pb, shards};
use crate::checks::{self, At};
use crate::copies::Source;
use crate::headers;
use crate::status::ApiError;

/// The `Collections` service. Methods that are not implemented have the generated default.
pub(super) struct CollectionsRpc {
    pub(super) calls: Calls,
}

/// The nodes of a transfer. Transfers to another shard are not implemented.
fn transfer(shard: u32, to_shard: Option<u32>, ends: (u64, u64)) -> Result<(u64, u64), Status> {
    match to_shard.filter(|to| *to != shard) {
        None => Ok(ends),
        Some(_) => Err(grpc_status(ApiError::unimplemented("to_shard_id"))),
    }
}

fn expiry_in(metadata: &MetadataMap) -> Result<Option<pb::ExpiryConfig>, Status> {
    Ok(headers::json(metadata.as_ref(), headers::EXPIRY_CONFIG).map_err(grpc_status)?.map(wire_from_expiry))
}

#[tonic::async_trait]
impl Collections for CollectionsRpc {
    async fn get(
        &self,
        request: Request<pb::GetCollectionInfoRequest>,
    ) -> Result<Response<pb::GetCollectionInfoResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let name = request.get_ref().collection_name.as_str();
        let report = service.collection_report(name).await.map_err(failed)?;
        let result = Some(wire_from_report(report, service.cold_totals(name)));
        Ok(Response::new(pb::GetCollectionInfoResponse { result, time: call.elapsed_s() }))
    }

    async fn list(
        &self,
        request: Request<pb::ListCollectionsRequest>,
    ) -> Result<Response<pb::ListCollectionsResponse>, Status> {
        let (call, service) = self.calls.enter(request.extensions())?;
        let names = service.collections();
        let collections = names.into_iter().map(|name| pb::CollectionDescription { name }).collect();
        Ok(Response::new(pb::ListCollectionsResponse { collections, time: call.elapsed_s() }))
    }

    async fn create(
        &self,
        request: Request<pb::CreateCollection>,
    ) -> Result<Response<pb::CollectionOperationResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let (metadata, _, mut wire) = request.into_parts();
        wire.expiry_config = wire.expiry_config.or(expiry_in(&metadata)?);
        let fork = wire.init_from.as_ref().and_then(|from| from.fork);
        let in_body =
            wire.init_from.take().map(|from| InitFrom { wait: from.wait != Some(false), collection: from.collection });
        let from = in_body.or_else(|| headers::init_from(metadata.as_ref()));
        let is_fork = headers::is_fork(fork, metadata.as_ref(), from.as_ref()).map_err(grpc_status)?;
        let offload_after =
            headers::offload_after(wire.offload_after_s, metadata.as_ref(), &service).map_err(grpc_status)?;
        let source = Source::read(&service, from, is_fork).await.map_err(failed)?;
        let mut create = match &source {
            None => {
                let defaults = service.collection_defaults();
                wire.shard_number = wire.shard_number.or(defaults.shard_number);
                wire.replication_factor = wire.replication_factor.or(defaults.replication_factor);
                wire.write_consistency_factor = wire.write_consistency_factor.or(defaults.write_consistency_factor);
                let mut create = checked(|errors| config::create(errors, wire, call.times))?;
                create.config = defaults.complete(create.config);
                create
            }
            Some(source) => checked(|errors| config::create_for(errors, wire, call.times, Some(&source.config)))?,
        };
        create.config.set_offload_after_s(offload_after);
        let (name, config, deadline) = (create.name, create.config, create.deadline);
        match source {
            Some(source) => source.copy_to(&service, name, config, deadline).await.map_err(grpc_status)?,
            None => service.create_collection(name, config, deadline).await.map_err(failed)?,
        }
        Ok(operation_response(true, &call))
    }

    async fn update(
        &self,
        request: Request<pb::UpdateCollection>,
    ) -> Result<Response<pb::CollectionOperationResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let (metadata, _, mut wire) = request.into_parts();
        wire.expiry_config = wire.expiry_config.or(expiry_in(&metadata)?);
        let offload_after =
            headers::offload_after(wire.offload_after_s, metadata.as_ref(), &service).map_err(grpc_status)?;
        let mut update = checked(|errors| config::update(errors, wire, call.times))?;
        update.diff.set_offload_after_s(offload_after);
        let ttl_since = update.ttl_since.or(headers::ttl_since(metadata.as_ref()).map_err(grpc_status)?);
        service.update_collection(&update.collection, update.diff, ttl_since, update.deadline).await.map_err(failed)?;
        Ok(operation_response(true, &call))
    }

    async fn delete(
        &self,
        request: Request<pb::DeleteCollection>,
    ) -> Result<Response<pb::CollectionOperationResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let wire = request.into_inner();
        let deadline = deadline(&call, wire.timeout)?;
        let existed = service.delete_collection(&wire.collection_name, deadline).await.map_err(failed)?;
        Ok(operation_response(existed, &call))
    }

    async fn update_aliases(
        &self,
        request: Request<pb::ChangeAliases>,
    ) -> Result<Response<pb::CollectionOperationResponse>, Status> {
        let (call, service) = self.calls.enter(request.extensions())?;
        let (metadata, _, wire) = request.into_parts();
        let (actions, deadline) = checked(|errors| aliases::aliases(errors, wire, call.times))?;
        let actions = headers::alias_actions(metadata.as_ref(), actions).map_err(grpc_status)?;
        service.update_aliases(actions, deadline).await.map_err(failed)?;
        Ok(operation_response(true, &call))
    }

    async fn list_collection_aliases(
        &self,
        request: Request<pb::ListCollectionAliasesRequest>,
    ) -> Result<Response<pb::ListAliasesResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let aliases = service.collection_aliases(&request.get_ref().collection_name).await.map_err(failed)?;
        let aliases = aliases.into_iter().map(wire_from_alias).collect();
        Ok(Response::new(pb::ListAliasesResponse { aliases, time: call.elapsed_s() }))
    }

    async fn list_aliases(
        &self,
        request: Request<pb::ListAliasesRequest>,
    ) -> Result<Response<pb::ListAliasesResponse>, Status> {
        let (call, service) = self.calls.enter(request.extensions())?;
        let aliases = service.list_aliases().map_err(failed)?.into_iter().map(wire_from_alias).collect();
        Ok(Response::new(pb::ListAliasesResponse { aliases, time: call.elapsed_s() }))
    }

    async fn collection_exists(
        &self,
        request: Request<pb::CollectionExistsRequest>,
    ) -> Result<Response<pb::CollectionExistsResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let exists = service.collection_exists(&request.get_ref().collection_name).await.map_err(failed)?;
        let result = Some(pb::CollectionExists { exists });
        Ok(Response::new(pb::CollectionExistsResponse { result, time: call.elapsed_s() }))
    }

    async fn collection_cluster_info(
        &self,
        request: Request<pb::CollectionClusterInfoRequest>,
    ) -> Result<Response<pb::CollectionClusterInfoResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let name = request.get_ref().collection_name.as_str();
        let layouts = service.shard_layouts(name).await.map_err(failed)?;
        let resharding = service.resharding(name).map_err(failed)?;
        let answer = shards::wire_from_shards(layouts, resharding, service.node_id());
        let shard_count = answer.shard_count + service.cold_totals(name).map_or(0, |cold| cold.shards);
        Ok(Response::new(pb::CollectionClusterInfoResponse { time: call.elapsed_s(), shard_count, ..answer }))
    }

    async fn update_collection_cluster_setup(
        &self,
        request: Request<pb::UpdateCollectionClusterSetupRequest>,
    ) -> Result<Response<pb::UpdateCollectionClusterSetupResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let (metadata, _, wire) = request.into_parts();
        let deadline = deadline(&call, wire.timeout)?;
        let name = wire.collection_name.as_str();
        match checked(|errors| required(errors, At::Root.field("operation"), wire.operation))? {
            Operation::CreateShardKey(wire_key) => {
                let at = At::Root.field("create_shard_key");
                let is_cold = headers::is_cold(wire_key.cold, metadata.as_ref(), &service).map_err(grpc_status)?;
                let new = checked(|errors| shards::shard_key(errors, at, Some(wire_key)))?;
                service.create_shard_key(name, new, is_cold, deadline).await.map_err(failed)?;
            }
            Operation::DeleteShardKey(wire_key) => {
                let at = At::Root.field("delete_shard_key");
                let key = checked(|errors| key_from_wire(errors, at.field("shard_key"), wire_key.shard_key))?;
                service.delete_shard_key(&wire.collection_name, key, deadline).await.map_err(failed)?;
            }
            Operation::MoveShard(wire) => {
                let ends = transfer(wire.shard_id, wire.to_shard_id, (wire.from_peer_id, wire.to_peer_id))?;
                service.move_replica(name, wire.shard_id.into(), ends, deadline).await.map_err(failed)?;
            }
            Operation::ReplicateShard(wire) => {
                let ends = transfer(wire.shard_id, wire.to_shard_id, (wire.from_peer_id, wire.to_peer_id))?;
                service.add_replica(name, wire.shard_id.into(), ends, deadline).await.map_err(failed)?;
            }
            Operation::AbortTransfer(wire) => {
                let ends = transfer(wire.shard_id, wire.to_shard_id, (wire.from_peer_id, wire.to_peer_id))?;
                service.abort_transfer(name, wire.shard_id.into(), ends, deadline).await.map_err(failed)?;
            }
            // The shard's leader retries a transfer by itself, so this only checks that there is one.
            Operation::RestartTransfer(wire) => {
                let ends = transfer(wire.shard_id, wire.to_shard_id, (wire.from_peer_id, wire.to_peer_id))?;
                service.check_transfer(name, wire.shard_id.into(), ends).await.map_err(failed)?;
            }
            Operation::DropReplica(wire) => {
                service.drop_replica(name, wire.shard_id.into(), wire.peer_id, deadline).await.map_err(failed)?;
            }
            Operation::ReplicatePoints(wire) => {
                let at = At::Root.field("replicate_points");
                let copy = checked(|errors| shards::point_copy(errors, at, wire))?;
                service.replicate_points(name, copy, deadline).await.map_err(failed)?;
            }
        }
        Ok(Response::new(pb::UpdateCollectionClusterSetupResponse { result: true, time: call.elapsed_s() }))
    }

    async fn create_shard_key(
        &self,
        request: Request<pb::CreateShardKeyRequest>,
    ) -> Result<Response<pb::CreateShardKeyResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let (metadata, _, wire) = request.into_parts();
        let deadline = deadline(&call, wire.timeout)?;
        let cold = wire.request.as_ref().and_then(|key| key.cold);
        let is_cold = headers::is_cold(cold, metadata.as_ref(), &service).map_err(grpc_status)?;
        let new = checked(|errors| shards::shard_key(errors, At::Root.field("request"), wire.request))?;
        service.create_shard_key(&wire.collection_name, new, is_cold, deadline).await.map_err(failed)?;
        Ok(Response::new(pb::CreateShardKeyResponse { result: true, time: call.elapsed_s() }))
    }

    async fn delete_shard_key(
        &self,
        request: Request<pb::DeleteShardKeyRequest>,
    ) -> Result<Response<pb::DeleteShardKeyResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let wire = request.into_inner();
        let deadline = deadline(&call, wire.timeout)?;
        let key = checked(|errors| {
            let at = At::Root.field("request");
            let inner = required(errors, at, wire.request)?;
            key_from_wire(errors, at.field("shard_key"), inner.shard_key)
        })?;
        service.delete_shard_key(&wire.collection_name, key, deadline).await.map_err(failed)?;
        Ok(Response::new(pb::DeleteShardKeyResponse { result: true, time: call.elapsed_s() }))
    }

    async fn list_shard_keys(
        &self,
        request: Request<pb::ListShardKeysRequest>,
    ) -> Result<Response<pb::ListShardKeysResponse>, Status> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let (metadata, _, wire) = request.into_parts();
        let with_shards =
            headers::is_on(wire.with_shards, metadata.as_ref(), headers::WITH_SHARDS).map_err(grpc_status)?;
        let reports = service.shard_key_reports(&wire.collection_name).await.map_err(failed)?;
        let shard_keys = reports.into_iter().map(|report| pb::ShardKeyDescription {
            key: Some(wire_from_key(report.key)),
            shards_number: with_shards.then_some(report.shard_count as u64),
            replication_factor: report.replication_factor.filter(|_| with_shards),
            cold_points_count: report.cold_point_count.filter(|_| with_shards),
        });
        Ok(Response::new(pb::ListShardKeysResponse { shard_keys: shard_keys.collect(), time: call.elapsed_s() }))
    }
}

/// The deadline by the request's `timeout`, else by the server's.
fn deadline(call: &Call, timeout_s: Option<u64>) -> Result<Option<Instant>, Status> {
    let at = At::Root.field("timeout");
    let deadline = checked(|errors| checks::deadline(errors, at, call.times.started, timeout_s))?;
    Ok(deadline.or(call.times.default_deadline))
}

fn operation_response(result: bool, call: &Call) -> Response<pb::CollectionOperationResponse> {
    Response::new(pb::CollectionOperationResponse { result, time: call.elapsed_s() })
}
