//! The `Qdrant` service: name and version of the server. Clients call it when they connect.

use tonic::{Request, Response, Status};

use super::pb;
use super::pb::qdrant_server::Qdrant;
use crate::status::TITLE;
use crate::version;

/// The `Qdrant` service.
pub(super) struct HealthCheckRpc {
    pub(super) commit: Option<&'static str>,
}

#[tonic::async_trait]
impl Qdrant for HealthCheckRpc {
    async fn health_check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckReply>, Status> {
        let (title, version) = (TITLE.to_owned(), version::for_client(request.metadata().as_ref()).to_owned());
        Ok(Response::new(pb::HealthCheckReply { title, version, commit: self.commit.map(str::to_owned) }))
    }
}
