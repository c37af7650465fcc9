//! The errors that end the process: one line for stderr, and an exit code per kind.

use std::io;
use std::net::SocketAddr;

use quiver_api::grpc;
use quiver_core::index::DamagedFile;
use quiver_raft::StartError;
use quiver_service::{BackupError, ChangeError, EngineError, OpenError};
use quiver_storage::StorageError;
use quiver_tls::TlsError;

use super::config::ConfigError;

/// A failed start, an error while running, or an incomplete shutdown.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A setting is unknown or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate or key cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A configured model cannot be fetched or loaded.
    #[error("{0}")]
    Models(String),
    /// The operating system refused threads, signals or sockets.
    #[error("{what}: {source}")]
    System {
        /// What failed.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// The port is in use, or the address does not belong to this machine.
    #[error("cannot listen on {address} for {transport}: {source}{}", address_hint(.transport, .source))]
    Bind {
        /// REST, gRPC or other nodes.
        transport: &'static str,
        /// The configured address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The data folder is in use, unusable or damaged.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The device has changed ids or field indexes while the server ran.
    #[error("{0}; start the server again, which rebuilds them from the stored points, and check the disk")]
    IndexFile(DamagedFile),
    /// A snapshot given on the command line cannot be recovered. Nothing was changed.
    #[error("cannot recover from the snapshot: {source}{}", hint(.source))]
    Recover {
        /// What went wrong.
        source: BackupError,
    },
    /// The gRPC listener failed.
    #[error(transparent)]
    Grpc(#[from] grpc::ServeError),
    /// Not everything could be flushed. Acknowledged writes are in the log.
    #[error("the shutdown was incomplete: {0}; all acknowledged writes are recovered at the next start")]
    Close(EngineError),
    /// A second signal arrived during the shutdown.
    #[error("stopped immediately by a second signal; all acknowledged writes are recovered at the next start")]
    SecondSignal,
}

/// What to do where a socket cannot be bound.
pub fn address_hint(transport: &str, error: &io::Error) -> String {
    let port = match transport {
        "REST" => "service.http_port",
        "gRPC" => "service.grpc_port",
        _ => "cluster.p2p.port",
    };
    match error.kind() {
        io::ErrorKind::AddrInUse => format!("; set another port in `{port}`, or stop the process that uses this one"),
        io::ErrorKind::AddrNotAvailable => "; `service.host` has to be an address of this machine".to_owned(),
        io::ErrorKind::PermissionDenied => format!("; set a port of 1024 or higher in `{port}`"),
        _ => String::new(),
    }
}

fn hint(error: &BackupError) -> &'static str {
    match error {
        BackupError::Engine(EngineError::Refused(
            ChangeError::CollectionExists { .. } | ChangeError::NameTaken { .. },
        )) => "; --force-snapshot replaces existing collections",
        _ => "",
    }
}

impl Failure {
    /// The process's exit code; docs/operate.md lists them. Clap also uses 2, for invalid flags, and systemd does not start the
    /// server again after it: only for what does not mend itself.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::System { .. } | Failure::Grpc(_) | Failure::Close(_) => 1,
            Failure::Config(_) => 2,
            Failure::Bind { .. } => 3,
            Failure::Open(error) => exit_code_of(error),
            Failure::IndexFile(_) => 6,
            Failure::Recover { .. } => 7,
            // The clock may be wrong, or a file half written.
            Failure::Tls(_) => 8,
            // Hugging Face may be out of reach.
            Failure::Models(_) => 9,
            Failure::SecondSignal => 130,
        }
    }
}

/// Returns the exit code for data that cannot be opened.
pub fn exit_code_of(error: &OpenError) -> u8 {
    match error {
        OpenError::Thread(_) | OpenError::Join(_) | OpenError::NotAdmitted { .. } => 1,
        OpenError::OwnData | OpenError::NoFounder => 2,
        OpenError::InUse { .. } => 4,
        OpenError::Storage(error) | OpenError::Group(StartError::Storage(error)) if needs_operator(error) => 5,
        OpenError::Folder { .. } | OpenError::Storage(_) | OpenError::Group(_) => 6,
    }
}

/// Whether a restart cannot help, unless the data is replaced from other nodes: an operator has to act.
fn needs_operator(error: &StorageError) -> bool {
    error.is_damage() || matches!(error, StorageError::FormatVersion { .. })
}
