//! What the settings want encrypted.

use std::time::Duration;

use quiver_peer::PeerTls;
use quiver_runtime::task;
use quiver_tls::{Acceptor, Certificates, TlsError, TlsSettings};

use super::config::Config;

/// Encryption by port; `None`: there is none.
#[derive(Default)]
pub(super) struct Encryption {
    pub(super) rest: Option<Acceptor>,
    pub(super) grpc: Option<Acceptor>,
    pub(super) nodes: Option<PeerTls>,
}

impl Encryption {
    /// Reads the certificates, if they are needed, and begins to look at their files from time to time.
    pub(super) async fn start(config: &Config) -> Result<Encryption, TlsError> {
        let Config { service, cluster, tls, .. } = config;
        if !service.enable_tls && !cluster.has_tls() {
            return Ok(Encryption::default());
        }
        let node_host = || cluster.own_host().unwrap_or_else(|| service.host.to_string());
        let mut certificates = Certificates::read(TlsSettings {
            // The configuration has been checked, so both are there.
            cert: tls.cert.clone().unwrap_or_default(),
            key: tls.key.clone().unwrap_or_default(),
            ca_cert: tls.ca_cert.clone(),
            node_host: cluster.has_tls().then(node_host),
        })
        .await?;
        let mut encryption = Encryption::default();
        if service.enable_tls {
            let verifies_clients = service.verify_https_client_certificate;
            encryption.rest = Some(certificates.acceptor(&["h2", "http/1.1"], verifies_clients)?);
            encryption.grpc = Some(certificates.acceptor(&["h2"], verifies_clients)?);
        }
        if cluster.has_tls() {
            encryption.nodes = Some(PeerTls::new(&mut certificates, cluster.p2p.allow_plain)?);
        }
        if let Some(seconds) = tls.cert_ttl {
            task::spawn(certificates.follow(Duration::from_secs(seconds)));
        }
        Ok(encryption)
    }
}
