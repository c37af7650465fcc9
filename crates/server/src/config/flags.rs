//! The flags of `quiver serve`.

use std::net::IpAddr;
use std::path::PathBuf;

use figment::value::Value;
use quiver_model::collection::CollectionName;
use quiver_service::StartupRecovery;

use super::LogFormat;

/// The flags of `quiver serve`, for the most common settings. The others come from the file or the environment.
#[derive(Clone, Debug, Default, clap::Args)]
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
    /// Continue from restored or copied data as a separate cluster, which cannot affect the original. Give all nodes the same new name,
    /// and list all of them in --bootstrap
    #[arg(long, value_name = "NAME")]
    pub timeline: Option<String>,
}

impl Flags {
    /// The snapshots to recover before serving.
    pub fn recovery(&self) -> StartupRecovery {
        StartupRecovery {
            node: self.storage_snapshot.clone(),
            collections: self.snapshot.clone(),
            replaces: self.force_snapshot,
        }
    }
}

/// Parses `FILE:NAME`; a collection's name has no colon.
pub fn collection_snapshot(text: &str) -> Result<(PathBuf, CollectionName), String> {
    let (path, name) = text.rsplit_once(':').ok_or("expected FILE:NAME")?;
    let name = CollectionName::new(name).map_err(|error| error.to_string())?;
    Ok((PathBuf::from(path), name))
}

/// The given flags as pairs of setting and value.
pub(super) fn flag_values(flags: &Flags) -> Vec<(String, Value)> {
    let path = |path: &PathBuf| Value::from(path.display().to_string());
    [
        ("service.host", flags.host.map(|host| Value::from(host.to_string()))),
        ("service.http_port", flags.http_port.map(Value::from)),
        ("service.grpc_port", flags.grpc_port.map(Value::from)),
        ("storage.storage_path", flags.storage_path.as_ref().map(path)),
        ("storage.snapshots_path", flags.snapshots_path.as_ref().map(path)),
        ("storage.timeline", flags.timeline.clone().map(Value::from)),
        ("cluster.enabled", flags.cluster.then(|| Value::from(true))),
        ("cluster.p2p.port", flags.peer_port.map(Value::from)),
        ("cluster.uri", flags.uri.clone().map(Value::from)),
        ("cluster.bootstrap", (!flags.bootstrap.is_empty()).then(|| Value::from(flags.bootstrap.clone()))),
        ("cluster.zone", flags.zone.clone().map(Value::from)),
        ("inference.models", (!flags.model.is_empty()).then(|| Value::from(flags.model.clone()))),
        ("log_level", flags.log_level.clone().map(Value::from)),
        (
            "logger.format",
            flags.log_format.map(|format| {
                Value::from(match format {
                    LogFormat::Text => "text",
                    LogFormat::Json => "json",
                })
            }),
        ),
    ]
    .into_iter()
    .filter_map(|(key, value)| Some((key.to_string(), value?)))
    .collect()
}

pub fn ip_address(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().map_err(|_| "expected an IP address, such as 127.0.0.1 for this machine alone, or 0.0.0.0 for all")
}
