//! Opens and shuts down the released [`Service`].

use std::sync::{Arc, OnceLock};

use super::engine::Engine;
use super::settings::StartOptions;
use super::{Caller, ClusterSettings, Error, OpenError, ServiceSettings};

/// A [`quiver_service::Service`] whose methods take and return the released types.
#[derive(Clone)]
pub struct Service {
    pub(crate) inner: quiver_service::Service,
    /// What [`Service::engine`] returns. It is created on first use.
    pub(super) engine: OnceLock<Arc<Engine>>,
}

quiver_runtime::prove_send_and_sync!(Service { inner, engine });

impl Service {
    fn of(inner: quiver_service::Service) -> Service {
        Service { inner, engine: OnceLock::new() }
    }

    pub async fn open(settings: ServiceSettings) -> Result<Service, OpenError> {
        quiver_service::Service::open(settings.into_current()).await.map(Service::of)
    }

    pub async fn open_in_cluster(settings: ServiceSettings, cluster: ClusterSettings) -> Result<Service, OpenError> {
        quiver_service::Service::open_in_cluster(settings.into_current(), cluster).await.map(Service::of)
    }

    pub async fn for_caller(&self, caller: Caller) -> Result<Service, Error> {
        Ok(Service::of(self.inner.for_caller(caller).await?))
    }

    pub async fn publish_health(&self) {
        self.inner.publish_health().await;
    }

    pub async fn wait_for_failure(&self) -> OpenError {
        self.inner.wait_for_failure().await
    }

    pub async fn shutdown(&self) -> Result<(), Error> {
        Ok(self.inner.shutdown().await?)
    }
}

#[doc(hidden)]
impl Service {
    pub async fn start(settings: ServiceSettings, options: StartOptions) -> Result<Service, OpenError> {
        let StartOptions { cluster, pod, collection_defaults, offload_after } = options;
        let settings =
            quiver_service::ServiceSettings { pod, collection_defaults, offload_after, ..settings.into_current() };
        quiver_service::Service::start(settings, cluster).await.map(Service::of)
    }

    pub async fn wait_until_open(&self) {
        self.inner.wait_until_open().await;
    }
}
