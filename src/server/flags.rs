//! The released flags of `quiver serve`.

use std::net::IpAddr;
use std::path::PathBuf;

use quiver_model::collection::CollectionName;
use quiver_server::config::{self as current, LogFormat, collection_snapshot, ip_address};
use quiver_service::StartupRecovery;

/// The flags of `quiver serve`, for the most common settings. The others come from the file or the environment.
#[derive(Clone, Debug, clap::Args)]
pub struct Flags {
    /// YAML configuration file (packaging/config.yaml lists every setting)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// IP address to listen on [default: 127.0.0.1]
    #[arg(long, value_parser = ip_address)]
    pub host: Option<IpAddr>,
    /// REST port; 0 picks a free port [default: 6333]
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// gRPC port; 0 picks a free port [default: 6334]
    #[arg(long, value_name = "PORT")]
    pub grpc_port: Option<u16>,
    /// Data directory [default: ./storage]
    #[arg(long, value_name = "DIR")]
    pub storage_path: Option<PathBuf>,
    /// Snapshot directory [default: ./snapshots]
    #[arg(long, value_name = "DIR")]
    pub snapshots_path: Option<PathBuf>,
    /// Log level (error, warn, info, debug or trace) or filter directives [default: info]
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Log format [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// Hugging Face model to serve; it is downloaded once. May be repeated
    #[arg(long, value_name = "NAME")]
    pub model: Vec<String>,
    /// Run as a node of a cluster
    #[arg(long)]
    pub cluster: bool,
    /// Port for traffic between nodes; 0 picks a free port [default: 6335]
    #[arg(long, value_name = "PORT")]
    pub peer_port: Option<u16>,
    /// Address at which the other nodes reach this node, as http://host:port
    #[arg(long, value_name = "URI")]
    pub uri: Option<String>,
    /// URIs of all initial nodes of a new cluster, or of any nodes of the cluster to join. A node with corrupted data
    /// also uses them to find the other nodes
    #[arg(long, value_name = "URI,...", value_delimiter = ',')]
    pub bootstrap: Vec<String>,
    /// Availability zone of this node; replicas are spread across zones
    #[arg(long)]
    pub zone: Option<String>,
    /// Restore a collection from a snapshot file at startup. May be repeated
    #[arg(long, value_name = "FILE:NAME", alias = "collection-snapshot", value_parser = collection_snapshot)]
    pub snapshot: Vec<(PathBuf, CollectionName)>,
    /// Restore all collections from a full snapshot at startup
    #[arg(long, value_name = "FILE", conflicts_with = "snapshot")]
    pub storage_snapshot: Option<PathBuf>,
    /// Allow snapshots to replace existing collections. Without this flag, the server does not start if a collection to
    /// be restored already exists
    #[arg(short, long)]
    pub force_snapshot: bool,
}

part_of!(
    current::Flags,
    Flags {
        config,
        host,
        http_port,
        grpc_port,
        storage_path,
        snapshots_path,
        log_level,
        log_format,
        model,
        cluster,
        peer_port,
        uri,
        bootstrap,
        zone,
        snapshot,
        storage_snapshot,
        force_snapshot
    }
);

impl Flags {
    /// Returns the snapshots to recover before serving.
    pub fn recovery(&self) -> StartupRecovery {
        self.current().recovery()
    }

    pub(super) fn current(&self) -> current::Flags {
        let mut flags = current::Flags::default();
        self.clone().swap(&mut flags);
        flags
    }
}
