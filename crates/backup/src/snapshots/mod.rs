//! Snapshots of collections, single shards and the whole node, each in one file. See docs/snapshots.md and docs/protocol.md,
//! "Snapshots".
//!
//! Reading order: `format` (the bytes), `store` (folder or bucket, and unfinished files), `catalog`, `create`, `source`,
//! `parts` (shards on other nodes), `url` (downloads, and which are allowed), `recover`, `fill`, `settings`, `graphs`, `seal`, `images`,
//! `cold`. Of partial snapshots: `ranges`, `one_shard`, `partial`, `merge`.
//!
//! Invariants:
//! - A snapshot has each shard at one log index; writes continue while it is made.
//! - It is listed once it is complete and synced. Unfinished files of a crash are deleted at the next start.
//! - A client without global access reaches no snapshots of other collections that have had the same name (`lineage`).
//! - Names and locations cannot lead outside the snapshots folder or bucket.
//! - A file is read and checked completely before anything of it is recovered.
//! - Recovery fills a temporary collection, through the log unless this cluster has sealed the shards, and one entry of the
//!   `meta` group replaces the old collection, or one shard of it. Until then the old one answers. The temporary collection of
//!   an interrupted recovery is deleted at the next start. Only a partial snapshot is recovered in place (`merge`).
//! - The use of memory does not depend on the size of a snapshot: it passes in blocks through short queues. Only the parts of
//!   an upload to a bucket grow, after the first 156 GiB, and the graph of one shard is held until it is complete.
//! - Any node can make and recover any snapshot. In a folder a snapshot belongs to the node that made it, and is listed,
//!   downloaded and deleted there; a bucket is shared by all nodes.

mod catalog;
mod cold;
pub mod create;
mod fill;
pub mod format;
mod graphs;
mod images;
mod lineage;
mod merge;
mod one_shard;
mod partial;
pub mod parts;
pub mod ranges;
pub mod recover;
pub(crate) mod seal;
mod settings;
mod source;
mod store;
mod tally;
pub mod url;
mod work_directory;

pub use merge::OtherCopy;
pub use ranges::ShardManifest;
pub use recover::{SnapshotSource, StartupRecovery};
pub use store::{Receiving, SnapshotBody, SnapshotPlace};
pub use tally::SnapshotCounts;
pub use url::{AllowedHost, AllowedHostError, UrlRules};

pub(crate) use cold::{ColdStorage, VisitImage};
pub(crate) use format::KeyHeader;
pub use format::{CollectionHeader, Item, blocks_of, hex};
pub use partial::ManifestRead;
pub(crate) use settings::keep_replicas;
pub use store::SnapshotStore;
pub(crate) use tally::Tally;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use futures::StreamExt;
use quiver_control::ControlPlane;
use quiver_engine::error_conversions::from_read;
use quiver_engine::{Engine, Rights};
use quiver_model::PointId;
use quiver_shard::ReadError;
use quiver_storage::StorageError;

use catalog::Catalog;
use lineage::Lineage;
use store::SnapshotOwner;

use crate::install::Offers;
use crate::{EngineError, Error};

/// A finished snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotDescription {
    /// Name of the file.
    pub name: String,
    /// Modification time of the file.
    pub created_at: Option<SystemTime>,
    /// Bytes.
    pub size: u64,
    /// SHA-256, lowercase hexadecimal.
    pub checksum: Option<String>,
}

/// The subject of snapshots. Collections may be given by an alias.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotsOf {
    /// A collection.
    Collection(String),
    /// One shard of a collection, by its number there.
    Shard(String, u64),
    /// The node: all collections and aliases.
    Node,
}

/// Why a snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Bucket(#[from] object_store::Error),
    #[error("the file is not a snapshot, or is damaged: {0}")]
    Damaged(&'static str),
    #[error("the snapshot has format {found}; this version reads formats 2 to 7")]
    Format { found: u8 },
    #[error("the snapshot is damaged: the vectors of point {id} do not fit its collection")]
    Vectors { id: PointId },
    /// A shard on another node, or one that was removed from this node.
    #[error(transparent)]
    Shard(#[from] Error),
    #[error("collection {name} was changed or deleted while its snapshot was made; try again")]
    Gone { name: String },
}

impl From<StorageError> for SnapshotError {
    fn from(error: StorageError) -> SnapshotError {
        SnapshotError::Shard(error.into())
    }
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Error {
        match error {
            SnapshotError::Shard(error) => error,
            SnapshotError::Read(error) => from_read(error, "a snapshot").into(),
            SnapshotError::Io(error) => failed(error),
            SnapshotError::Bucket(_) => Error::SnapshotFailed { why: error.to_string() },
            SnapshotError::Damaged(_) | SnapshotError::Format { .. } | SnapshotError::Vectors { .. } => {
                Error::SnapshotDamaged { why: error.to_string() }
            }
            SnapshotError::Gone { .. } => EngineError::Unavailable { why: error.to_string() }.into(),
        }
    }
}

/// Converts an I/O error; a full disk has an error of its own.
fn failed(error: io::Error) -> Error {
    let full = error.get_ref().and_then(|inner| inner.downcast_ref::<StorageError>());
    match full {
        Some(StorageError::OutOfDisk { path }) => out_of_disk(path),
        _ if error.kind() == io::ErrorKind::StorageFull => out_of_disk(std::path::Path::new("the snapshots")),
        _ => Error::SnapshotFailed { why: error.to_string() },
    }
}

fn out_of_disk(path: &std::path::Path) -> Error {
    StorageError::OutOfDisk { path: path.to_owned() }.into()
}

/// The result of a joined thread or task.
fn joined<T, E>(outcome: Result<Result<T, E>, tokio::task::JoinError>) -> Result<T, Error>
where
    Error: From<E>,
{
    outcome.map_err(|panic| Error::SnapshotFailed { why: panic.to_string() })?.map_err(Error::from)
}

/// Creates, lists and recovers snapshots with the rights of one caller. It is cheap to clone.
#[derive(Clone)]
pub struct Snapshots {
    /// The directory or bucket of the snapshots.
    pub store: Arc<SnapshotStore>,
    /// Counts snapshots and recoveries for the metrics.
    pub tally: Arc<Tally>,
    /// It is set at startup if the node has an archive.
    pub(crate) cold_storage: Arc<OnceLock<ColdStorage>>,
    pub(crate) offers: Arc<Offers>,
    pub(crate) engine: Engine,
    pub(crate) control: Arc<ControlPlane>,
}

impl Snapshots {
    /// Serves the snapshots in this store.
    pub fn new(engine: Engine, control: Arc<ControlPlane>, store: SnapshotStore) -> Snapshots {
        let (tally, cold_storage, offers) = Default::default();
        Snapshots { store: Arc::new(store), tally, cold_storage, offers, engine, control }
    }

    /// Returns a handle that has the rights of this engine's caller.
    pub fn with_engine(&self, engine: &Engine) -> Snapshots {
        Snapshots { engine: engine.clone(), ..self.clone() }
    }

    /// The snapshots, by name.
    pub async fn snapshots(&self, of: &SnapshotsOf) -> Result<Vec<SnapshotDescription>, Error> {
        let (catalog, lineage) = self.catalog(of).await?;
        let mut snapshots = catalog.list().await.map_err(failed)?;
        snapshots.retain(|one| lineage.is_none_or(|lineage| lineage.owns(&one.name, one.created_at)));
        Ok(snapshots)
    }

    /// False: there was none of this name.
    pub async fn delete_snapshot(&self, of: &SnapshotsOf, name: &str) -> Result<bool, Error> {
        let Some(catalog) = self.catalog_with(of, name).await? else { return Ok(false) };
        Ok(catalog.delete(name).await?)
    }

    /// The snapshot of this name, if there is one.
    pub async fn open_snapshot(&self, of: &SnapshotsOf, name: &str) -> Result<Option<SnapshotBody>, Error> {
        let Some(catalog) = self.catalog_with(of, name).await? else { return Ok(None) };
        let memory = self.engine.memory().request();
        let body = catalog.open(name, catalog.0.reserve_read(&memory)?).await.map_err(failed)?;
        // The memory stays charged for as long as the download lasts.
        Ok(body.map(|body| SnapshotBody { chunks: body.chunks.inspect(move |_| _ = memory.bytes()).boxed(), ..body }))
    }

    /// Returns the stored snapshots, and the lineage to which the caller is restricted unless it has global access.
    async fn catalog(&self, of: &SnapshotsOf) -> Result<(Catalog, Option<Lineage>), Error> {
        let is_restricted = matches!(self.engine.rights(), Rights::Collections(_));
        if is_restricted && !self.control.is_meta_current() {
            // This node may not know yet that another collection has taken the name.
            self.control.sync_meta().await?;
        }
        let owner = self.owner(of).await?;
        Ok((self.store.catalog(&owner), owner.lineage.filter(|_| is_restricted)))
    }

    /// Returns the stored snapshots, unless the one of this name is hidden from the caller.
    async fn catalog_with(&self, of: &SnapshotsOf, name: &str) -> Result<Option<Catalog>, Error> {
        let (catalog, lineage) = self.catalog(of).await?;
        let Some(lineage) = lineage else { return Ok(Some(catalog)) };
        let found = catalog.find(name).await.map_err(failed)?;
        Ok(found.is_some_and(|(_, object)| lineage.owns(name, object.modified_at)).then_some(catalog))
    }

    /// Fails unless the collection and shard exist.
    pub async fn check_snapshots_of(&self, of: &SnapshotsOf) -> Result<(), Error> {
        self.owner(of).await.map(|_| ())
    }

    /// Asks the cluster only if this node does not know the collection or shard: snapshots are there without a majority, too.
    async fn owner(&self, of: &SnapshotsOf) -> Result<SnapshotOwner, Error> {
        match self.known_owner(of) {
            Err(Error::Engine(EngineError::CollectionNotFound { .. } | EngineError::ShardNotFound { .. })) => {
                self.control.sync_meta().await?;
                self.known_owner(of)
            }
            known => known,
        }
    }

    fn known_owner(&self, of: &SnapshotsOf) -> Result<SnapshotOwner, Error> {
        match of {
            SnapshotsOf::Collection(name) => Ok(SnapshotOwner::collection(self.engine.collection(name)?.as_ref())),
            SnapshotsOf::Shard(name, number) => {
                let collection = self.engine.collection(name)?;
                let state = self.control.state();
                let now = state.collection(&collection.name).unwrap_or(&collection);
                if now.shard_numbered(*number).is_none() && state.cold_part_numbered(now, *number).is_none() {
                    return Err(EngineError::ShardNotFound { number: *number }.into());
                }
                Ok(SnapshotOwner::shard(&collection, *number))
            }
            SnapshotsOf::Node => Ok(SnapshotOwner::node()),
        }
    }
}
