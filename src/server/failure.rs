//! The released error of the server process, which holds the released [`Error`].

use std::io;
use std::net::SocketAddr;

use quiver_server::failure::{Failure as Current, address_hint, exit_code_of};

use super::config::ConfigError;
use crate::api::grpc;
use crate::index::DamagedFile;
use crate::service::{Error, OpenError};
use crate::tls::TlsError;

/// See [`quiver_server::Failure`].
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error("{0}")]
    Models(String),
    #[error("{what}: {source}")]
    System { what: &'static str, source: io::Error },
    #[error("cannot listen on {address} for {transport}: {source}{}", address_hint(.transport, .source))]
    Bind { transport: &'static str, address: SocketAddr, source: io::Error },
    #[error("cannot install the metrics recorder: {0}")]
    Metrics(#[from] metrics_exporter_prometheus::BuildError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}; start the server again, which rebuilds them from the stored points, and check the disk")]
    IndexFile(DamagedFile),
    #[error("cannot recover from the snapshot: {source}{}", hint(.source))]
    Recover { source: Error },
    #[error(transparent)]
    Grpc(#[from] grpc::ServeError),
    #[error("the shutdown was incomplete: {0}; all acknowledged writes are recovered at the next start")]
    Close(Error),
    #[error("stopped immediately by a second signal; all acknowledged writes are recovered at the next start")]
    SecondSignal,
}

fn hint(error: &Error) -> &'static str {
    match error {
        Error::CollectionExists { .. } | Error::NameTaken { .. } => "; --force-snapshot replaces existing collections",
        _ => "",
    }
}

impl Failure {
    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::System { .. } | Failure::Metrics(_) | Failure::Grpc(_) | Failure::Close(_) => 1,
            Failure::Config(_) => 2,
            Failure::Bind { .. } => 3,
            Failure::Open(error) => exit_code_of(error),
            Failure::IndexFile(_) => 6,
            Failure::Recover { .. } => 7,
            Failure::Tls(_) => 8,
            Failure::Models(_) => 9,
            Failure::SecondSignal => 130,
        }
    }
}

impl From<Current> for Failure {
    fn from(failure: Current) -> Failure {
        match failure {
            Current::Config(error) => Failure::Config(error),
            Current::Tls(error) => Failure::Tls(error),
            Current::Models(text) => Failure::Models(text),
            Current::System { what, source } => Failure::System { what, source },
            Current::Bind { transport, address, source } => Failure::Bind { transport, address, source },
            Current::Open(error) => Failure::Open(error),
            Current::IndexFile(file) => Failure::IndexFile(file),
            Current::Grpc(error) => Failure::Grpc(error),
            Current::SecondSignal => Failure::SecondSignal,
            Current::Recover { source } => Failure::Recover { source: source.into() },
            Current::Close(error) => Failure::Close(error.into()),
        }
    }
}
