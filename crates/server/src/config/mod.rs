//! Settings from, in increasing priority: defaults, the YAML file, `QUIVER__` environment variables, flags.
//!
//! - Key names follow Qdrant's configuration file, to make migration easy.
//! - Unknown keys are errors, so that a misspelt limit is not ignored.
//! - [`load()`] checks all ranges, so a loaded [`Config`] is valid.

mod check;
mod collection_defaults;
mod flags;
mod inference;
mod load;
mod names;

use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use quiver_api::tokens::AccessRule;
use quiver_core::distance::Simd;
use quiver_tls::is_http;
use serde::{Deserialize, Serialize};

use super::issuer_keys::KeySource;

pub use collection_defaults::{Collection, HnswIndex, Optimizers};
pub use flags::{Flags, collection_snapshot, ip_address};
pub(crate) use inference::Entry;
pub use inference::Inference;
pub use load::{ConfigError, Source, load, load_sources, optional_number};
pub(super) use names::{nearest, variable};

/// The settings of the server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// What is logged: a level, or directives such as `info,openraft=info`. Without one for openraft, only errors of its own are.
    pub log_level: String,
    /// The log format.
    pub logger: Logger,
    /// The audit log.
    pub audit: Audit,
    /// The REST and gRPC listeners.
    pub service: Listen,
    /// Disk, memory and threads.
    pub storage: Storage,
    /// Backups, and the logs between them.
    pub backups: Backups,
    /// The cluster.
    pub cluster: Cluster,
    /// Certificates, for what is encrypted.
    pub tls: Tls,
    /// The GPU.
    pub gpu: Gpu,
    /// Models.
    pub inference: Inference,
}

/// `logger`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Logger {
    /// Text for humans, JSON for log collectors.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line per event.
    Text,
    /// One JSON object per event.
    Json,
}

/// `audit`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Audit {
    /// Whether there is one.
    pub enabled: bool,
    /// The folder of its files. Absent: `audit` in `storage.storage_path`.
    pub dir: Option<PathBuf>,
    /// How often a new file begins.
    pub rotation: AuditRotation,
    /// Files that are kept; then the oldest is deleted.
    pub max_log_files: usize,
    /// Size of all files together, in MiB; then the oldest is deleted. 0: any.
    pub max_size_mb: u64,
    /// Whether the client is the one that `x-forwarded-for` names. For servers that only a proxy can reach.
    pub trust_forwarded_headers: bool,
}

/// `audit.rotation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditRotation {
    /// At midnight, UTC.
    Daily,
    /// At each full hour.
    Hourly,
}

/// `service`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listen {
    /// The address of both listeners. Loopback by default, so that a server without a key is not reachable by accident.
    pub host: IpAddr,
    /// The REST port. 0 chooses a free port; the log says which.
    pub http_port: u16,
    /// The gRPC port. 0 chooses a free port.
    pub grpc_port: u16,
    /// Largest REST request body, in MiB; gRPC accepts at least [`quiver_api::grpc::MESSAGE_BYTES_MAX`].
    pub max_request_size_mb: usize,
    /// Connections that each listener serves at once. Calls on further ones wait, except health checks.
    pub max_connections: usize,
    /// Threads that serve requests; 0 means one per core.
    pub max_workers: usize,
    /// How long a request may take to arrive, and to be answered if it has no `timeout`, in seconds.
    pub request_timeout_s: u64,
    /// How long a shutdown waits for requests in flight, in seconds.
    pub drain_timeout_s: u64,
    /// Requests about points that take this long or longer are logged and kept, in seconds.
    pub slow_query_secs: f64,
    /// Allow REST calls from browsers of any origin.
    pub enable_cors: bool,
    /// The public host names of a server without keys, and those of web pages that may use MCP.
    pub allowed_hosts: Vec<String>,
    /// Serve the web console at `/dashboard`.
    pub enable_static_content: bool,
    /// Whether requests with fields that their operation does not know are refused. Otherwise the answer warns of them.
    pub refuse_unknown_fields: bool,
    /// Encrypt REST and gRPC, with the certificate of `tls`.
    pub enable_tls: bool,
    /// Clients of both have to show a certificate of an authority in `tls.ca_cert`.
    pub verify_https_client_certificate: bool,
    /// The key with full access. Any key turns authentication on.
    pub api_key: Option<String>,
    /// A second key with full access, for key rotation.
    pub alt_api_key: Option<String>,
    /// The key with read-only access.
    pub read_only_api_key: Option<String>,
    /// Whether tokens are accepted, too: those signed with a key with full access, and those of an issuer.
    pub jwt_rbac: bool,
    /// What the issuer's tokens must have as `iss`. Its public keys are found by its discovery document, unless one of the next
    /// two settings says where they are.
    pub jwt_issuer: Option<String>,
    /// A file with the issuer's public keys, as a JSON Web Key Set.
    pub jwt_jwks_file: Option<PathBuf>,
    /// The URL of such a set.
    pub jwt_jwks_url: Option<String>,
    /// What the issuer's tokens must have in `aud`.
    pub jwt_audience: Option<String>,
    /// What the issuer's tokens may do that do not say it themselves, by their claims.
    pub jwt_access: Vec<AccessRule>,
    /// Allow clients to recover snapshots from the hosts in `storage.snapshots_config.url_recovery`.
    pub enable_snapshot_url_recovery: bool,
}

/// `cluster`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Cluster {
    /// Whether this node belongs to a cluster.
    pub enabled: bool,
    /// The listener for the other nodes.
    pub p2p: PeerToPeer,
    /// The address of this node for the others, as `http://host:port`. Defaults to the listener's address. `https` means the
    /// same: what is encrypted is up to `p2p`.
    pub uri: Option<String>,
    /// To create a cluster: the `uri` of all its first nodes, with the same list on all of them. To join one: the `uri`
    /// of any of its nodes. A node that belongs to a cluster already finds the others by it if its data are damaged, or if
    /// they have new addresses.
    pub bootstrap: Vec<String>,
    /// Nodes in the same zone may fail together, so replicas are spread over zones.
    pub zone: Option<String>,
    /// How long a node may be unreachable before its replicas are replaced on others, in seconds.
    pub replace_after_s: u64,
    /// Whether a node with damaged data sets it aside and joins again as a new, empty node, once the others have all of
    /// the data.
    pub replace_damaged: bool,
    /// Whether replicas serve consistent reads under short leases, without asking other nodes.
    pub read_leases: bool,
}

/// `cluster.p2p`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PeerToPeer {
    /// The port for other nodes, on the address `service.host`. 0 chooses a free port.
    pub port: u16,
    /// Encrypt connections between nodes. Both sides show the certificate of `tls`, and verify the other one.
    pub enable_tls: bool,
    /// With `enable_tls`: connections may also be without encryption. For a running cluster that is changing over.
    pub allow_plain: bool,
}

/// `tls`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tls {
    /// PEM file of this node's certificate, followed by those between it and its authority.
    pub cert: Option<PathBuf>,
    /// PEM file of the certificate's private key.
    pub key: Option<PathBuf>,
    /// PEM file of the authorities that are trusted: by nodes, for clients' certificates, for buckets, for snapshots from URLs, for
    /// the issuer of tokens, and for the collector of traces.
    pub ca_cert: Option<PathBuf>,
    /// Longest time between two looks at the files, in seconds; usually they are looked at more often. Absent: never.
    pub cert_ttl: Option<u64>,
}

/// `gpu`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Gpu {
    /// Whether graphs are built with the help of a GPU.
    pub indexing: bool,
    /// Whether a GPU answers exact searches, and large batches of others.
    pub search: bool,
    /// GPU memory for codes and links, in MiB. A batch that is being answered takes up to 64 MiB more.
    pub memory_mb: u64,
    /// Parts of the device's name, with commas between them. Empty: any device.
    pub device_filter: String,
    /// Numbers of devices, among those that the filter leaves. Absent: any device.
    #[serde(deserialize_with = "load::device_numbers")]
    pub devices: Option<Vec<usize>>,
    /// Graphs that are built with the GPU at the same time.
    pub parallel_indexes: usize,
    /// Whether the GPU may be one that shares its memory with the processor.
    pub allow_integrated: bool,
    /// Whether it may be a driver that computes on the processor. For tests.
    pub allow_emulated: bool,
    /// Without effect: codes on the GPU have 8 bits per number.
    pub force_half_precision: bool,
    /// Without effect: the size of the work decides.
    pub groups_count: usize,
}

/// `storage`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Storage {
    /// The data folder; locked while the server runs.
    pub storage_path: PathBuf,
    /// The folder for snapshots.
    pub snapshots_path: PathBuf,
    /// Storage and recovery of snapshots.
    pub snapshots_config: Snapshots,
    /// Writes are refused while the disk has less free space than this, in MiB. Reads continue.
    pub disk_reserve_mb: u64,
    /// Limits that keep the process alive.
    pub quotas: Quotas,
    /// The block cache of each of the two databases, in MiB. Absent: 128, or less where there is little memory.
    #[serde(deserialize_with = "load::optional_number")]
    pub block_cache_mb: Option<usize>,
    /// The size of a memtable, in MiB; there are a few at a time. Absent: 64, or less where there is little memory.
    #[serde(deserialize_with = "load::optional_number")]
    pub memtable_mb: Option<usize>,
    /// Minimum time between two checkpoints of a shard's indexes, in seconds. The more recent the checkpoint, the
    /// faster the restart after a crash.
    pub checkpoint_interval_s: u64,
    /// How long after everything stored was read, to find damage, it is read again, in seconds. 0: never.
    pub scrub_interval_s: u64,
    /// How fast it is read, in MiB per second.
    pub scrub_mb_per_s: u64,
    /// The threads.
    pub performance: Performance,
    /// The size in MiB of the copies of full vectors that the node keeps in its own memory, in addition to the page cache.
    pub vector_cache_mb: u64,
    /// The size in MiB of all automatic payload indexes of the node. 0 turns them off, and the default is the block cache's size.
    pub auto_index_mb: Option<u32>,
    /// A shard with fewer points builds no automatic payload index.
    pub auto_index_min_points: u64,
    /// The idle time in seconds after which shards move to the archive of `backups`. 0 means never.
    pub offload_after_s: u64,
    /// The name of the timeline that restored or copied data begins.
    pub timeline: Option<String>,
    /// This section and the next two are the defaults of new collections.
    pub collection: Collection,
    pub hnsw_index: HnswIndex,
    pub optimizers: Optimizers,
}

/// `storage.quotas`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Quotas {
    /// Writes that add or change points are refused while the process uses more of the memory that it may have than this, in
    /// percent. Deletions and reads continue.
    pub max_resident_memory_percent: u64,
    /// Whether parts of the largest indexes are moved to disk before that.
    pub spill_to_disk: bool,
}

/// `storage.snapshots_config`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Snapshots {
    /// Where finished snapshots are stored.
    pub snapshots_storage: SnapshotsStorage,
    /// The bucket for `snapshots_storage: s3`.
    pub s3_config: S3,
    /// The limits for recovery from URLs, if `service.enable_snapshot_url_recovery` is set.
    pub url_recovery: UrlRecovery,
}

/// `backups`. There are some if `path` or `s3_config.bucket` is set, which must be the same on all nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Backups {
    /// A folder that all nodes share. It has to exist.
    pub path: Option<PathBuf>,
    /// A bucket.
    pub s3_config: S3,
    /// Longest time until a write is in the archive, in seconds.
    pub archive_interval_s: u64,
    /// Hours between two backups; 0: none are made unless somebody asks for one. This and the next two can be changed over the
    /// API, which then counts.
    pub every_hours: u32,
    /// The number of backups that are kept.
    pub keep: u32,
    /// Days for which any moment can be restored.
    pub history_days: u32,
    /// The directory of the archive inside the folder or bucket.
    pub prefix: String,
    pub previous: PreviousArchive,
}

/// `backups.previous`, from which the archive is moved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PreviousArchive {
    pub path: Option<PathBuf>,
    pub s3_config: S3,
    pub prefix: String,
}

/// `storage.snapshots_config.snapshots_storage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SnapshotsStorage {
    /// In `storage.snapshots_path`.
    Local,
    /// In a bucket.
    S3,
}

/// `storage.snapshots_config.s3_config` and `backups.s3_config`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3 {
    /// The name of an S3 bucket, `gs://BUCKET` or `az://CONTAINER@ACCOUNT`.
    pub bucket: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// Credentials. By default they are looked up in the same places as by AWS's own tools.
    pub access_key: Option<String>,
    /// Required with `access_key`. On Azure, this is the key of the storage account.
    pub secret_key: Option<String>,
    /// The URL of the service, if that is not the cloud's public one.
    pub endpoint_url: Option<String>,
}

/// `storage.snapshots_config.url_recovery`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UrlRecovery {
    /// Host names, `*.domain`, IP addresses and networks. Non-public addresses must be listed explicitly.
    pub allowed_hosts: Vec<String>,
    /// Largest snapshot, in MiB.
    pub max_size_mb: u64,
    /// Timeout of the download, in seconds.
    pub timeout_s: u64,
}

/// `storage.performance`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Performance {
    /// Search threads; 0 means one per core.
    pub max_search_threads: usize,
    /// Requests that may wait for a search thread; further ones are refused.
    pub max_search_queue: usize,
    /// Requests that would wait longer for a search thread are refused, in seconds.
    pub max_search_wait_s: u64,
    /// Indexing threads; 0 means one per core.
    pub max_indexing_threads: usize,
    /// Vectors per shard that may be unindexed; beyond that, writes wait for the indexing threads. Unindexed vectors
    /// are scanned, so this limits the search time.
    pub max_unindexed_vectors: u64,
    /// The largest share of searches that are repeated exactly, to measure recall. 0: none.
    pub recall_sample: f64,
    /// The recall that searches without `hnsw_ef` are to have: they keep more candidates where it needs them.
    pub recall_target: f64,
    /// The instructions that distances are computed with. None: the best of the processor.
    pub simd: Option<Simd>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            log_level: "info".into(),
            logger: Logger::default(),
            audit: Audit::default(),
            service: Listen::default(),
            storage: Storage::default(),
            backups: Backups::default(),
            cluster: Cluster::default(),
            tls: Tls::default(),
            gpu: Gpu::default(),
            inference: Inference::default(),
        }
    }
}

impl Default for Gpu {
    fn default() -> Gpu {
        Gpu {
            indexing: false,
            search: false,
            memory_mb: 8192,
            device_filter: String::new(),
            devices: None,
            parallel_indexes: 1,
            allow_integrated: false,
            allow_emulated: false,
            force_half_precision: false,
            groups_count: 512,
        }
    }
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            enabled: false,
            p2p: PeerToPeer::default(),
            uri: None,
            bootstrap: Vec::new(),
            zone: None,
            replace_after_s: 300,
            replace_damaged: true,
            read_leases: true,
        }
    }
}

impl Default for PeerToPeer {
    fn default() -> PeerToPeer {
        PeerToPeer { port: 6335, enable_tls: false, allow_plain: false }
    }
}

impl Default for Tls {
    fn default() -> Tls {
        Tls { cert: None, key: None, ca_cert: None, cert_ttl: Some(3600) }
    }
}

impl Cluster {
    /// `bootstrap` as `host:port`.
    pub fn bootstrap_addresses(&self) -> Vec<String> {
        self.bootstrap.iter().filter_map(|uri| peer_address(uri)).collect()
    }

    /// `uri` as `host:port`.
    pub fn own_address(&self) -> Option<String> {
        self.uri.as_deref().and_then(peer_address)
    }

    /// The host in `uri`.
    pub fn own_host(&self) -> Option<String> {
        self.own_address()?.rsplit_once(':').map(|(host, _)| host.to_owned())
    }

    /// Whether connections to other nodes are encrypted.
    pub fn has_tls(&self) -> bool {
        self.enabled && self.p2p.enable_tls
    }
}

/// The `host:port` of `http://host:port` or `https://host:port`; `None` if it has another form. An IPv6 address may lack the
/// brackets, without which nobody could connect to it.
fn peer_address(uri: &str) -> Option<String> {
    let (_, address) = uri.split_once("://").filter(|_| is_http(uri))?;
    let address = address.trim_end_matches('/');
    let (host, port) = address.rsplit_once(':')?;
    let is_plain = !host.is_empty() && !host.contains(['/', '@', '?', '#']);
    let host = if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]") } else { host.to_owned() };
    (is_plain && port.parse::<u16>().is_ok()).then(|| format!("{host}:{port}"))
}

impl Default for Logger {
    fn default() -> Logger {
        Logger { format: LogFormat::Text }
    }
}

impl Default for Audit {
    fn default() -> Audit {
        Audit {
            enabled: false,
            dir: None,
            rotation: AuditRotation::Daily,
            max_log_files: 7,
            max_size_mb: 0,
            trust_forwarded_headers: false,
        }
    }
}

impl Default for Listen {
    fn default() -> Listen {
        Listen {
            host: IpAddr::from([127, 0, 0, 1]),
            http_port: 6333,
            grpc_port: 6334,
            max_request_size_mb: 32,
            max_connections: 4096,
            max_workers: 0,
            request_timeout_s: 60,
            drain_timeout_s: 30,
            slow_query_secs: 1.2,
            enable_cors: false,
            allowed_hosts: Vec::new(),
            enable_static_content: true,
            refuse_unknown_fields: false,
            enable_tls: false,
            verify_https_client_certificate: false,
            api_key: None,
            alt_api_key: None,
            read_only_api_key: None,
            jwt_rbac: false,
            jwt_issuer: None,
            jwt_jwks_file: None,
            jwt_jwks_url: None,
            jwt_audience: None,
            jwt_access: Vec::new(),
            enable_snapshot_url_recovery: false,
        }
    }
}

impl Default for Storage {
    fn default() -> Storage {
        Storage {
            storage_path: "./storage".into(),
            snapshots_path: "./snapshots".into(),
            snapshots_config: Snapshots::default(),
            disk_reserve_mb: 512,
            quotas: Quotas::default(),
            block_cache_mb: None,
            memtable_mb: None,
            checkpoint_interval_s: 60,
            scrub_interval_s: 7 * 86_400,
            scrub_mb_per_s: 16,
            performance: Performance::default(),
            vector_cache_mb: 512,
            auto_index_mb: None,
            auto_index_min_points: 2_000,
            offload_after_s: 0,
            timeline: None,
            collection: Collection::default(),
            hnsw_index: HnswIndex::default(),
            optimizers: Optimizers::default(),
        }
    }
}

impl Default for Quotas {
    fn default() -> Quotas {
        Quotas { max_resident_memory_percent: 90, spill_to_disk: true }
    }
}

impl Default for Snapshots {
    fn default() -> Snapshots {
        Snapshots {
            snapshots_storage: SnapshotsStorage::Local,
            s3_config: S3::default(),
            url_recovery: UrlRecovery::default(),
        }
    }
}

impl Default for Backups {
    fn default() -> Backups {
        Backups {
            path: None,
            s3_config: S3::default(),
            archive_interval_s: 60,
            every_hours: 24,
            keep: 14,
            history_days: 7,
            prefix: String::new(),
            previous: PreviousArchive::default(),
        }
    }
}

impl Default for UrlRecovery {
    fn default() -> UrlRecovery {
        UrlRecovery { allowed_hosts: Vec::new(), max_size_mb: 100 << 10, timeout_s: 3600 }
    }
}

impl Default for Performance {
    fn default() -> Performance {
        Performance {
            max_search_threads: 0,
            // As many as both listeners take calls. What the wait allows is not refused for its number.
            max_search_queue: 8192,
            // The official clients give up after 5 s, and the search itself takes time, too.
            max_search_wait_s: 3,
            max_indexing_threads: 0,
            max_unindexed_vectors: 100_000,
            recall_sample: 0.1,
            recall_target: 0.0,
            simd: None,
        }
    }
}

/// Omits the keys, which must not be logged.
impl std::fmt::Debug for Listen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Listen")
            .field("host", &self.host)
            .field("http_port", &self.http_port)
            .field("grpc_port", &self.grpc_port)
            .field("max_request_size_mb", &self.max_request_size_mb)
            .field("max_connections", &self.max_connections)
            .field("max_workers", &self.max_workers)
            .field("request_timeout_s", &self.request_timeout_s)
            .field("drain_timeout_s", &self.drain_timeout_s)
            .field("slow_query_secs", &self.slow_query_secs)
            .field("enable_cors", &self.enable_cors)
            .field("allowed_hosts", &self.allowed_hosts)
            .field("enable_static_content", &self.enable_static_content)
            .field("refuse_unknown_fields", &self.refuse_unknown_fields)
            .field("enable_tls", &self.enable_tls)
            .field("verify_https_client_certificate", &self.verify_https_client_certificate)
            .field("has_keys", &self.has_keys())
            .field("jwt_rbac", &self.jwt_rbac)
            .field("issuer_keys", &self.issuer_keys())
            .field("enable_snapshot_url_recovery", &self.enable_snapshot_url_recovery)
            .finish_non_exhaustive()
    }
}

/// Omits the keys, as for [`Listen`].
impl std::fmt::Debug for S3 {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("S3")
            .field("bucket", &self.bucket)
            .field("region", &self.region)
            .field("endpoint_url", &self.endpoint_url)
            .field("has_keys", &self.secret_key.is_some())
            .finish_non_exhaustive()
    }
}

impl S3 {
    /// Its name, if there is one.
    pub fn bucket(&self) -> Option<&str> {
        self.bucket.as_deref().filter(|name| !name.is_empty())
    }
}

impl Listen {
    /// Whether authentication is on.
    pub fn has_keys(&self) -> bool {
        let has_key = self.api_key.is_some() || self.alt_api_key.is_some() || self.read_only_api_key.is_some();
        has_key || self.issuer_keys().is_some()
    }

    /// The keys by the names of their settings.
    pub(super) fn keys(&self) -> [(&'static str, Option<&str>); 3] {
        [
            ("service.api_key", self.api_key.as_deref()),
            ("service.alt_api_key", self.alt_api_key.as_deref()),
            ("service.read_only_api_key", self.read_only_api_key.as_deref()),
        ]
    }

    /// Where the public keys of the issuer of tokens are; `None`: there is no issuer.
    pub(super) fn issuer_keys(&self) -> Option<KeySource> {
        let file = self.jwt_jwks_file.clone().map(KeySource::File);
        let url = || self.jwt_jwks_url.clone().map(KeySource::Url);
        file.or_else(url).or_else(|| self.jwt_issuer.clone().map(KeySource::Discovery))
    }

    /// Largest request body, in bytes.
    pub fn request_bytes_max(&self) -> usize {
        self.max_request_size_mb << 20
    }

    /// Calls in flight that each listener takes: one on every connection. Over gRPC a few connections may have as many.
    pub fn calls_in_flight_max(&self) -> usize {
        self.max_connections.max(Listen::default().max_connections)
    }
}

#[cfg(test)]
mod tests;
