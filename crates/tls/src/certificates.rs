//! This node's certificate and the authorities that it trusts, as the files of the settings `tls` have them.

use std::error::Error;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::connections::{Acceptor, Connector, server_name};
use crate::expiry::Expiry;
use crate::followed::{Followed, LOOK_INTERVAL};
use crate::provider::{client_builder, provider, with_versions};

/// The settings `tls`: files in PEM format.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    /// `tls.cert`: this node's certificate, followed by those between it and an authority that others trust.
    pub cert: PathBuf,
    /// `tls.key`: the private key of the certificate.
    pub key: PathBuf,
    /// `tls.ca_cert`: the authorities that this node trusts.
    pub ca_cert: Option<PathBuf>,
    /// The host by which other nodes know this one, if they verify its certificate.
    pub node_host: Option<String>,
}

/// A file of the settings `tls` cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting `{setting}` is invalid: {why}")]
pub struct TlsError {
    pub(crate) setting: &'static str,
    why: String,
}

impl TlsError {
    fn of_file(setting: &'static str, path: &Path, why: impl Display) -> TlsError {
        TlsError { setting, why: format!("{}: {why}", path.display()) }
    }
}

/// What the files contain.
#[derive(PartialEq)]
struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca_cert: Option<Vec<u8>>,
}

impl TlsSettings {
    async fn read(&self) -> Result<Contents, TlsError> {
        let ca_cert = match &self.ca_cert {
            Some(path) => Some(read("tls.ca_cert", path).await?),
            None => None,
        };
        Ok(Contents { cert: read("tls.cert", &self.cert).await?, key: read("tls.key", &self.key).await?, ca_cert })
    }
}

async fn read(setting: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    tokio::fs::read(path).await.map_err(|error| TlsError::of_file(setting, path, error))
}

/// The certificates of this node, and what encrypts connections with them.
pub struct Certificates {
    settings: TlsSettings,
    files: Followed<Result<Contents, TlsError>>,
    identity: Identity,
    expiry: Expiry,
    acceptors: Vec<Acceptor>,
    connectors: Vec<Connector>,
}

impl Certificates {
    /// Reads the files.
    pub async fn read(settings: TlsSettings) -> Result<Certificates, TlsError> {
        let contents = settings.read().await?;
        let identity = Identity::new(&settings, &contents)?;
        let mut expiry = Expiry::default();
        expiry.report(&identity.own);
        let files = Followed::new(Ok(contents));
        Ok(Certificates { settings, files, identity, expiry, acceptors: Vec::new(), connectors: Vec::new() })
    }

    /// For connections to this node over one of these protocols, the preferred one first. `verifies_clients`: they have to
    /// show a certificate of a trusted authority.
    pub fn acceptor(
        &mut self,
        protocols: &'static [&'static str],
        verifies_clients: bool,
    ) -> Result<Acceptor, TlsError> {
        let config = self.identity.server_config(protocols, verifies_clients)?;
        let acceptor = Acceptor { config: Arc::new(ArcSwap::from_pointee(config)), protocols, verifies_clients };
        self.acceptors.push(acceptor.clone());
        Ok(acceptor)
    }

    /// For HTTP/2 connections to servers of the trusted authorities, which may ask for this node's certificate.
    pub fn connector(&mut self) -> Connector {
        let connector = Connector { config: Arc::new(ArcSwap::from_pointee(self.identity.client_config())) };
        self.connectors.push(connector.clone());
        connector
    }

    /// Looks at the files every few seconds, and at least at this interval, for as long as it is polled. If nodes saw a new
    /// authority at very different times, they would refuse each other meanwhile.
    pub async fn follow(mut self, interval: Duration) {
        loop {
            tokio::time::sleep(interval.min(LOOK_INTERVAL)).await;
            match self.look().await {
                None => {}
                Some(Ok(())) => tracing::info!("the certificate files have changed; new connections use them"),
                Some(Err(error)) => {
                    tracing::warn!(%error, "cannot use the changed certificate files; the old ones stay in use")
                }
            }
            self.expiry.report(&self.identity.own);
        }
    }

    /// Uses the files if they have changed; `None` if there is nothing new to report.
    pub(crate) async fn look(&mut self) -> Option<Result<(), TlsError>> {
        let found = self.settings.read().await;
        let Certificates { settings, files, identity, acceptors, connectors, .. } = self;
        files.look(found, |found| {
            *identity = Identity::new(settings, found.as_ref().map_err(TlsError::clone)?)?;
            for Acceptor { config, protocols, verifies_clients } in acceptors.iter() {
                config.store(Arc::new(identity.server_config(protocols, *verifies_clients)?));
            }
            for Connector { config } in connectors.iter() {
                config.store(Arc::new(identity.client_config()));
            }
            Ok(())
        })
    }
}

/// A certificate with its key, and the trusted authorities.
struct Identity {
    own: Arc<CertifiedKey>,
    authorities: Arc<RootCertStore>,
}

impl Identity {
    fn new(settings: &TlsSettings, contents: &Contents) -> Result<Identity, TlsError> {
        let of_cert = |why: &dyn Display| TlsError::of_file("tls.cert", &settings.cert, why);
        let of_key = |why: &dyn Display| TlsError::of_file("tls.key", &settings.key, why);
        let chain = certificates(&contents.cert).map_err(|why| of_cert(&why))?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|error| match error {
            pem::Error::NoItemsFound => of_key(&"it has no private key in PEM format, or one with a password"),
            error => of_key(&error),
        })?;
        let own = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match &error {
            rustls::Error::InvalidCertificate(_) => of_cert(&error),
            rustls::Error::InconsistentKeys(_) => of_key(&"it does not belong to the certificate in `tls.cert`"),
            _ => of_key(&error),
        })?;
        let mut authorities = RootCertStore::empty();
        if let (Some(path), Some(pem)) = (&settings.ca_cert, &contents.ca_cert) {
            let of_file = |why: &dyn Display| TlsError::of_file("tls.ca_cert", path, why);
            for certificate in certificates(pem).map_err(|why| of_file(&why))? {
                authorities.add(certificate).map_err(|error| of_file(&error))?;
            }
        }
        let identity = Identity { own: Arc::new(own), authorities: Arc::new(authorities) };
        if let Some(host) = &settings.node_host {
            let checked = identity.check_as_node(host);
            checked.map_err(|error| of_cert(&format_args!("other nodes would refuse it: {error}")))?;
        }
        Ok(identity)
    }

    /// Verifies the own certificate as other nodes do when they connect to `host`, and when this node connects to them.
    fn check_as_node(&self, host: &str) -> Result<(), Box<dyn Error>> {
        let (own, chain) = self.own.cert.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
        let now = UnixTime::now();
        let server = WebPkiServerVerifier::builder_with_provider(Arc::clone(&self.authorities), provider()).build()?;
        server.verify_server_cert(own, chain, &server_name(host)?, &[], now)?;
        let client = WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.authorities), provider()).build()?;
        client.verify_client_cert(own, chain, now)?;
        Ok(())
    }

    fn server_config(&self, protocols: &[&str], verifies_clients: bool) -> Result<ServerConfig, TlsError> {
        let clients = match verifies_clients {
            true => WebPkiClientVerifier::builder_with_provider(Arc::clone(&self.authorities), provider())
                .build()
                .map_err(|error| TlsError { setting: "tls.ca_cert", why: error.to_string() })?,
            false => WebPkiClientVerifier::no_client_auth(),
        };
        let own = Arc::new(SingleCertAndKey::from(Arc::clone(&self.own)));
        let mut config = with_versions(ServerConfig::builder_with_provider(provider()))
            .with_client_cert_verifier(clients)
            .with_cert_resolver(own);
        config.alpn_protocols = protocols.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        Ok(config)
    }

    fn client_config(&self) -> ClientConfig {
        let own = Arc::new(SingleCertAndKey::from(Arc::clone(&self.own)));
        let builder = client_builder().with_root_certificates(Arc::clone(&self.authorities));
        let mut config = builder.with_client_cert_resolver(own);
        config.alpn_protocols = vec![b"h2".to_vec()];
        config
    }
}

/// All certificates in a file, of which there has to be one.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err("it has no certificate in PEM format".to_owned()),
        found => found.map_err(|error| error.to_string()),
    }
}
