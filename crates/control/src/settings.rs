//! Settings of a node, and errors of its start.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quiver_core::index::gpu::GpuSettings;
use quiver_core::memory::Memory;
use quiver_peer::{Credentials, JoinError, PeerTls};
use quiver_raft::StartError;
use quiver_storage::StorageError;
use tokio::sync::watch;

use crate::PeerListener;

/// Settings of a node's data and background work, validated by the caller.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Folder of the node's data; created when missing.
    pub storage_path: PathBuf,
    /// Threads that build indexes. At least 1.
    pub index_threads: usize,
    /// Vectors of one shard that may wait for its graphs before writes are held back.
    pub tail_vectors_max: u64,
    /// Shortest time between two checkpoints of one shard's indexes.
    pub checkpoint_interval: Duration,
    /// Writes are refused while the device has fewer free bytes.
    pub disk_reserve_bytes: u64,
    /// The memory of the process. Writes that add or change points are refused while it is short.
    pub memory: Arc<Memory>,
    /// Bytes of each of the two databases' block caches.
    pub block_cache_bytes: usize,
    /// Bytes of one memtable.
    pub memtable_bytes: usize,
    /// The GPU that takes part; `None`: the processor does everything.
    pub gpu: Option<GpuSettings>,
    /// `None`: the recall of searches is not measured.
    pub recall: Option<RecallSettings>,
}

/// How the recall of searches is measured, and what for.
#[derive(Clone, Copy, Debug)]
pub struct RecallSettings {
    /// At most one in so many searches is repeated. At least 1.
    pub one_in: u32,
    /// The recall that searches are to have whose callers name no `hnsw_ef`. 0: any.
    pub target: f64,
}

/// How this node belongs to a cluster.
#[derive(Debug)]
pub struct ClusterSettings {
    /// For calls of other nodes.
    pub listener: PeerListener,
    /// Where other nodes reach this one: host and port.
    pub address: String,
    /// Nodes of one zone fail together.
    pub zone: Option<String>,
    /// Addresses of the nodes that found the cluster, the same list on all of them, or of some members of a running cluster.
    /// Empty: this node founds one. A node that belongs to a cluster already finds the others by it if its data are damaged, or if
    /// they have new addresses.
    pub bootstrap: Vec<String>,
    /// The key with which nodes authenticate to each other.
    pub key: Option<String>,
    /// A second key that is accepted from other nodes, for key rotation.
    pub alt_key: Option<String>,
    /// Encryption of the connections between nodes.
    pub tls: Option<PeerTls>,
    /// How long a node may be silent before its replicas are replaced elsewhere.
    pub replace_after: Duration,
    /// Whether damaged data of this node may be replaced from the other replicas.
    pub replace_damaged: bool,
    /// What a starting node waits for, for its readiness answer.
    pub waits_for: watch::Sender<String>,
}

impl ClusterSettings {
    /// What nodes of this cluster authenticate to each other with. `cluster`: its name, or nothing if it is not known yet.
    pub(crate) fn credentials(&self, cluster: String) -> Credentials {
        Credentials { cluster, key: self.key.clone(), alt_key: self.alt_key.clone(), tls: self.tls.clone() }
    }

    /// The other nodes of the list.
    pub(crate) fn others(&self) -> impl Iterator<Item = &String> {
        self.bootstrap.iter().filter(|one| **one != self.address)
    }

    /// Whether damaged data of this node may be replaced, and there may be other nodes to replace them from.
    pub(crate) fn may_replace(&self) -> bool {
        self.replace_damaged && self.others().next().is_some()
    }
}

/// Why a node could not be started.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum OpenError {
    /// Another process has the folder open.
    #[error("{} is in use by another process; stop it, or choose another storage path", path.display())]
    InUse { path: PathBuf },
    /// The folder cannot be created, locked or written.
    #[error("{} cannot be used: {source}{}", path.display(), folder_hint(.source))]
    Folder { path: PathBuf, source: io::Error },
    #[error("a thread cannot be started: {0}")]
    Thread(io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Group(#[from] StartError),
    #[error(transparent)]
    Join(JoinError),
    /// The cluster has no leader, or has removed this node; or the node runs elsewhere, and these data are a copy.
    #[error("the cluster has not admitted this node: {why}")]
    NotAdmitted { why: String },
    /// All nodes of the list are waiting, and none of them is the first one.
    #[error(
        "no cluster was created: the first node of `cluster.bootstrap` has to run, and its `cluster.uri` must be \
         spelled as in that list"
    )]
    NoFounder,
    /// A node that has collections of its own cannot join another cluster.
    #[error("this node has data of its own; start it without `bootstrap`, or with an empty storage path")]
    OwnData,
}

/// What a folder lacks that the server may not write to.
fn folder_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => "; it has to belong to the user that runs the server",
        io::ErrorKind::ReadOnlyFilesystem => "; a systemd unit has to name it in `ReadWritePaths`",
        _ => "",
    }
}

impl OpenError {
    /// The damage of stored data that caused it, if any.
    pub fn damage(&self) -> Option<&StorageError> {
        match self {
            OpenError::Storage(error) | OpenError::Group(StartError::Storage(error)) => {
                Some(error).filter(|error| error.is_damage())
            }
            _ => None,
        }
    }
}
