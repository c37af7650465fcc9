//! The `Points` service.

use prost::Message;
use quiver_model::{PointOp, ScoredPoint};
use quiver_service::{Bucket, EngineError, FieldStats, HitsAndTotal, Service};
use tonic::{Request, Response, Status};

use super::call::{Call, Calls, Times};
use super::config::{self, CreateVector};
use super::fields::{self, CreateIndex, DeleteIndex, wire_from_facet_hit};
use super::levels::{wire_from_groups, wire_from_matrix_offsets, wire_from_matrix_pairs, wire_from_order_value};
use super::pb;
use super::pb::points_server::Points;
use super::point::{choice_from_wire, wire_from_hit, wire_from_id, wire_from_record};
use super::query::{self, Get};
use super::status::{checked, converted, failed, grpc_status, usage};
use super::write::{self, Write, wire_from_ack, write_options};
use crate::batches::{QueryError, QueryErrorCode};
use crate::checks::{At, Checked, ValidationErrors};
use crate::levels::check_room_for_matrix;
use crate::{counts, headers, preconditions};

/// The `Points` service.
pub(super) struct PointsRpc {
    pub(super) calls: Calls,
}

type Answer<T> = Result<Response<T>, Status>;

impl PointsRpc {
    /// Begins a call about a collection, and converts its message.
    async fn begin<M: Message + 'static, T: Send + 'static>(
        &self,
        request: Request<M>,
        name: fn(&M) -> &str,
        convert: fn(&mut ValidationErrors, M, Times) -> Checked<T>,
    ) -> Result<(Call, Service, T), Status> {
        let (call, service) = self.calls.enter_for(&request, name).await?;
        let value = converted(request.into_inner(), call.times, convert).await?;
        Ok((call, service, value))
    }

    /// Runs a single change of points.
    async fn write<M: Message + 'static>(
        &self,
        request: Request<M>,
        name: fn(&M) -> &str,
        convert: fn(&mut ValidationErrors, M, Times) -> Checked<Write<PointOp>>,
    ) -> Answer<pb::PointsOperationResponse> {
        let in_headers = preconditions::in_headers(request.metadata().as_ref()).map_err(grpc_status)?;
        let (call, service, write) = self.begin(request, name, convert).await?;
        let only_if = preconditions::of_write(write.scope.precondition(0).cloned(), in_headers).map_err(grpc_status)?;
        let ack = call
            .with_timeout(write.options, service.write(write.scope.only_if(vec![only_if]), write.change, write.options))
            .await?;
        let result = Some(wire_from_ack(ack));
        Ok(Response::new(pb::PointsOperationResponse { result, time: call.elapsed_s(), usage: usage() }))
    }
}

#[tonic::async_trait]
impl Points for PointsRpc {
    async fn upsert(&self, request: Request<pb::UpsertPoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::upsert).await
    }

    async fn delete(&self, request: Request<pb::DeletePoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::delete).await
    }

    async fn update_vectors(&self, request: Request<pb::UpdatePointVectors>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::update_vectors).await
    }

    async fn delete_vectors(&self, request: Request<pb::DeletePointVectors>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::delete_vectors).await
    }

    async fn set_payload(&self, request: Request<pb::SetPayloadPoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::set_payload).await
    }

    async fn overwrite_payload(&self, request: Request<pb::SetPayloadPoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::overwrite_payload).await
    }

    async fn delete_payload(&self, request: Request<pb::DeletePayloadPoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::delete_payload).await
    }

    async fn clear_payload(&self, request: Request<pb::ClearPayloadPoints>) -> Answer<pb::PointsOperationResponse> {
        self.write(request, |wire| &wire.collection_name, write::clear_payload).await
    }

    async fn update_batch(&self, request: Request<pb::UpdateBatchPoints>) -> Answer<pb::UpdateBatchResponse> {
        let in_headers = preconditions::in_headers(request.metadata().as_ref()).map_err(grpc_status)?;
        preconditions::none_for_batch(in_headers.as_ref()).map_err(grpc_status)?;
        let (call, service, batch) = self.begin(request, |wire| &wire.collection_name, write::update_batch).await?;
        let write = service.write_batch(batch.scope, batch.change, batch.options);
        let acks = call.with_timeout(batch.options, write).await?;
        let result = acks.into_iter().map(wire_from_ack).collect();
        Ok(Response::new(pb::UpdateBatchResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn get(&self, request: Request<pb::GetPoints>) -> Answer<pb::GetResponse> {
        let with_version = is_on(request.get_ref().with_version, &request, headers::WITH_VERSION)?;
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::get).await?;
        let Get { ids, with_payload, with_vectors } = read.request;
        let records = service
            .retrieve(read.scope.with_versions(with_version), ids, with_payload, with_vectors, read.options)
            .await
            .map_err(failed)?;
        let result = records.into_iter().map(wire_from_record).collect();
        Ok(Response::new(pb::GetResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn scroll(&self, request: Request<pb::ScrollPoints>) -> Answer<pb::ScrollResponse> {
        let all_tenants = is_on(request.get_ref().all_tenants, &request, headers::ALL_TENANTS)?;
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::scroll).await?;
        let scope = read.scope.with_all_tenants(all_tenants);
        let page = service.scroll(scope, read.request, read.options).await.map_err(failed)?;
        Ok(Response::new(pb::ScrollResponse {
            next_page_offset: page.next_offset.map(wire_from_id),
            result: page.points.into_iter().map(wire_from_record).collect(),
            time: call.elapsed_s(),
            usage: usage(),
        }))
    }

    async fn count(&self, mut request: Request<pb::CountPoints>) -> Answer<pb::CountResponse> {
        let all_tenants = is_on(request.get_ref().all_tenants, &request, headers::ALL_TENANTS)?;
        if request.get_ref().distinct.is_none() {
            request.get_mut().distinct = headers::text(request.metadata().as_ref(), headers::DISTINCT);
        }
        if request.get_ref().stats.is_none() {
            let stats = headers::json(request.metadata().as_ref(), headers::STATS).map_err(grpc_status)?;
            request.get_mut().stats = stats.map(|counts::Stats { key, interval }| pb::StatsRequest { key, interval });
        }
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::count).await?;
        let scope = read.scope.with_all_tenants(all_tenants);
        let counted = service.count_values(scope, read.request, read.options).await.map_err(failed)?;
        let result = Some(pb::CountResult { count: counted.count, stats: counted.stats.map(wire_from_stats) });
        Ok(Response::new(pb::CountResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn facet(&self, request: Request<pb::FacetCounts>) -> Answer<pb::FacetResponse> {
        let with_total = is_on(request.get_ref().with_total, &request, headers::WITH_TOTAL)?;
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::facet).await?;
        let (hits, total) = service.facet(read.scope, read.request, with_total, read.options).await.map_err(failed)?;
        let hits = hits.into_iter().map(wire_from_facet_hit).collect();
        Ok(Response::new(pb::FacetResponse { hits, total, time: call.elapsed_s(), usage: usage() }))
    }

    async fn create_field_index(
        &self,
        request: Request<pb::CreateFieldIndexCollection>,
    ) -> Answer<pb::PointsOperationResponse> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let CreateIndex { collection, path, schema, options } =
            checked(|errors| fields::create(errors, request.into_inner(), call.times))?;
        let ack = call.with_timeout(options, service.create_field_index(&collection, path, schema, options)).await?;
        let result = Some(wire_from_ack(ack));
        Ok(Response::new(pb::PointsOperationResponse { result, time: call.elapsed_s(), usage: None }))
    }

    async fn delete_field_index(
        &self,
        request: Request<pb::DeleteFieldIndexCollection>,
    ) -> Answer<pb::PointsOperationResponse> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let DeleteIndex { collection, path, options } =
            checked(|errors| fields::delete(errors, request.into_inner(), call.times))?;
        let ack = call.with_timeout(options, service.delete_field_index(&collection, path, options)).await?;
        let result = Some(wire_from_ack(ack));
        Ok(Response::new(pb::PointsOperationResponse { result, time: call.elapsed_s(), usage: None }))
    }

    async fn create_vector_name(
        &self,
        request: Request<pb::CreateVectorNameRequest>,
    ) -> Answer<pb::PointsOperationResponse> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let CreateVector { collection, name, vector, options } =
            checked(|errors| config::create_vector(errors, request.into_inner(), call.times))?;
        let ack = call.with_timeout(options, service.create_vector(&collection, name, vector, options)).await?;
        let result = Some(wire_from_ack(ack));
        Ok(Response::new(pb::PointsOperationResponse { result, time: call.elapsed_s(), usage: None }))
    }

    async fn delete_vector_name(
        &self,
        request: Request<pb::DeleteVectorNameRequest>,
    ) -> Answer<pb::PointsOperationResponse> {
        let (call, service) = self.calls.enter_for(&request, |wire| &wire.collection_name).await?;
        let wire = request.into_inner();
        let options = checked(|errors| write_options(errors, wire.wait, wire.ordering, wire.timeout, call.times))?;
        let deleted = service.delete_vector(&wire.collection_name, wire.vector_name, options);
        let result = Some(wire_from_ack(call.with_timeout(options, deleted).await?));
        Ok(Response::new(pb::PointsOperationResponse { result, time: call.elapsed_s(), usage: None }))
    }

    async fn query(&self, request: Request<pb::QueryPoints>) -> Answer<pb::QueryResponse> {
        let with_total = [is_on(request.get_ref().with_total, &request, headers::WITH_TOTAL)?];
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::query).await?;
        let found = service.query_with_totals(read.scope, vec![read.request], &with_total, read.options);
        let (hits, total) = found.await.map_err(failed)?.pop().unwrap_or_default();
        let result = wire_from_hits(hits);
        Ok(Response::new(pb::QueryResponse { result, total, time: call.elapsed_s(), usage: usage() }))
    }

    async fn query_batch(&self, request: Request<pb::QueryBatchPoints>) -> Answer<pb::QueryBatchResponse> {
        let by_header = is_on(None, &request, headers::WITH_TOTAL)?;
        let queries = &request.get_ref().query_points;
        let with_totals: Vec<bool> = queries.iter().map(|query| query.with_total.unwrap_or(by_header)).collect();
        let on_error = request.get_ref().on_error.unwrap_or_default();
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::query_batch).await?;
        let on_error: pb::BatchErrorMode =
            checked(|errors| choice_from_wire(errors, At::Root.field("on_error"), on_error))?;
        let scope = read.scope.with_errors_per_query(on_error == pb::BatchErrorMode::FailQuery);
        let found = service.query_outcomes(scope, read.request, &with_totals, read.options);
        let result = found.await.map_err(failed)?.into_iter().map(wire_from_outcome).collect();
        Ok(Response::new(pb::QueryBatchResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn search(&self, request: Request<pb::SearchPoints>) -> Answer<pb::SearchResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::search).await?;
        let hits = service.query(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        let result = wire_from_hits(hits);
        Ok(Response::new(pb::SearchResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn search_batch(&self, request: Request<pb::SearchBatchPoints>) -> Answer<pb::SearchBatchResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::search_batch).await?;
        let lists =
            service.query_batch(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        let result = wire_from_lists(lists);
        Ok(Response::new(pb::SearchBatchResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn recommend(&self, request: Request<pb::RecommendPoints>) -> Answer<pb::RecommendResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::recommend).await?;
        let hits = service.query(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        Ok(Response::new(pb::RecommendResponse {
            result: wire_from_hits(hits),
            time: call.elapsed_s(),
            usage: usage(),
        }))
    }

    async fn discover(&self, request: Request<pb::DiscoverPoints>) -> Answer<pb::DiscoverResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::discover).await?;
        let hits = service.query(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        Ok(Response::new(pb::DiscoverResponse { result: wire_from_hits(hits), time: call.elapsed_s(), usage: usage() }))
    }

    async fn recommend_batch(&self, request: Request<pb::RecommendBatchPoints>) -> Answer<pb::RecommendBatchResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::recommend_batch).await?;
        let lists =
            service.query_batch(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        Ok(Response::new(pb::RecommendBatchResponse {
            result: wire_from_lists(lists),
            time: call.elapsed_s(),
            usage: usage(),
        }))
    }

    async fn discover_batch(&self, request: Request<pb::DiscoverBatchPoints>) -> Answer<pb::DiscoverBatchResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::discover_batch).await?;
        let lists =
            service.query_batch(read.scope.with_ids_once(), read.request, read.options).await.map_err(failed)?;
        Ok(Response::new(pb::DiscoverBatchResponse {
            result: wire_from_lists(lists),
            time: call.elapsed_s(),
            usage: usage(),
        }))
    }

    async fn query_groups(&self, request: Request<pb::QueryPointGroups>) -> Answer<pb::QueryGroupsResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::query_groups).await?;
        let groups = service.query_groups(read.scope, read.request, read.options).await.map_err(failed)?;
        let result = Some(wire_from_groups(groups));
        Ok(Response::new(pb::QueryGroupsResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn search_groups(&self, request: Request<pb::SearchPointGroups>) -> Answer<pb::SearchGroupsResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::search_groups).await?;
        let groups = service.query_groups(read.scope, read.request, read.options).await.map_err(failed)?;
        let result = Some(wire_from_groups(groups));
        Ok(Response::new(pb::SearchGroupsResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn recommend_groups(
        &self,
        request: Request<pb::RecommendPointGroups>,
    ) -> Answer<pb::RecommendGroupsResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::recommend_groups).await?;
        let groups = service.query_groups(read.scope, read.request, read.options).await.map_err(failed)?;
        let result = Some(wire_from_groups(groups));
        Ok(Response::new(pb::RecommendGroupsResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn search_matrix_pairs(
        &self,
        request: Request<pb::SearchMatrixPoints>,
    ) -> Answer<pb::SearchMatrixPairsResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::matrix).await?;
        let matrix = service.matrix(read.scope, read.request, read.options).await.map_err(failed)?;
        check_room_for_matrix(&matrix, true).map_err(grpc_status)?;
        let result = Some(wire_from_matrix_pairs(&matrix));
        Ok(Response::new(pb::SearchMatrixPairsResponse { result, time: call.elapsed_s(), usage: usage() }))
    }

    async fn search_matrix_offsets(
        &self,
        request: Request<pb::SearchMatrixPoints>,
    ) -> Answer<pb::SearchMatrixOffsetsResponse> {
        let (call, service, read) = self.begin(request, |wire| &wire.collection_name, query::matrix).await?;
        let matrix = service.matrix(read.scope, read.request, read.options).await.map_err(failed)?;
        check_room_for_matrix(&matrix, false).map_err(grpc_status)?;
        let result = Some(wire_from_matrix_offsets(&matrix));
        Ok(Response::new(pb::SearchMatrixOffsetsResponse { result, time: call.elapsed_s(), usage: usage() }))
    }
}

fn wire_from_hits(hits: Vec<ScoredPoint>) -> Vec<pb::ScoredPoint> {
    hits.into_iter().map(wire_from_hit).collect()
}

fn wire_from_lists(lists: Vec<Vec<ScoredPoint>>) -> Vec<pb::BatchResult> {
    lists.into_iter().map(|hits| pb::BatchResult { result: wire_from_hits(hits), total: None, error: None }).collect()
}

fn wire_from_outcome(outcome: Result<HitsAndTotal, EngineError>) -> pb::BatchResult {
    match outcome.map_err(QueryError::from) {
        Ok((hits, total)) => pb::BatchResult { result: wire_from_hits(hits), total, error: None },
        Err(QueryError { code, message, point_id }) => {
            let code = match code {
                QueryErrorCode::PointNotFound => pb::QueryBatchErrorCode::PointNotFound,
                QueryErrorCode::NotFound => pb::QueryBatchErrorCode::NotFound,
                QueryErrorCode::BadRequest => pb::QueryBatchErrorCode::BadRequest,
                QueryErrorCode::Other => pb::QueryBatchErrorCode::Other,
            };
            let error = pb::QueryBatchError { code: code as i32, message, point_id: point_id.map(wire_from_id) };
            pb::BatchResult { error: Some(error), ..Default::default() }
        }
    }
}

fn is_on<T>(member: Option<bool>, request: &Request<T>, header: &str) -> Result<bool, Status> {
    headers::is_on(member, request.metadata().as_ref(), header).map_err(grpc_status)
}

fn wire_from_stats(FieldStats { count, range, mean, histogram }: FieldStats) -> pb::FieldStats {
    let (min, max) = range.map(|(min, max)| (wire_from_order_value(min), wire_from_order_value(max))).unzip();
    let bucket = |Bucket { from, to, count }| pb::HistogramBucket { from, to, count };
    pb::FieldStats { count, min, max, mean, histogram: histogram.into_iter().flatten().map(bucket).collect() }
}
