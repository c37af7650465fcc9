//! Brings an image from the restoring node to a founder of its shard.
//!
//! The response begins with a line of JSON, the [`Content`]. The shard of a snapshot follows as it is in the file. For a backup nothing
//! follows, because the founder reads the archive itself.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quiver_cluster::{ImageName, NodeId};
use quiver_control::{decode, encode};
use quiver_model::CollectionConfig;
use quiver_peer::AnswerStream;
use quiver_raft::Peer;
use quiver_runtime::timing::SNAPSHOT_SILENCE_MAX;
use quiver_shard::ImageLoader;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::runtime::Handle;
use tokio_util::io::ReaderStream;

use crate::backups::ArchivedShard;
use crate::download::{Chunks, Download};
use crate::objects::CHUNK_BYTES;
use crate::snapshots::SnapshotError;
use crate::snapshots::seal::{SealKey, load_sealed};
use crate::{Backups, Snapshots};

/// A request for an offer begins with this, and a request for a [part](crate::snapshots::parts) does not.
const REQUEST_PREFIX: &[u8] = b"offer";

/// An image that is not an object in the archive.
#[derive(Clone)]
pub(crate) struct Offer {
    /// No version in it is above this log index.
    pub(crate) index: u64,
    /// The number of bytes that a founder reads.
    pub(crate) size: u64,
    pub(crate) content: Content,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Content {
    /// A shard in a snapshot file of the restoring node.
    Sealed {
        file: PathBuf,
        offset: u64,
        key: SealKey,
    },
    Archived(Box<ArchivedShard>),
}

/// The offers of the restores that this node is running. They are locked briefly.
#[derive(Default)]
pub(crate) struct Offers(Mutex<BTreeMap<ImageName, Offer>>);

/// Withdraws the offers of one restore when it is dropped.
pub(super) struct Publisher<'a> {
    offers: &'a Offers,
    names: Vec<ImageName>,
}

impl Offers {
    pub(super) fn publisher(&self) -> Publisher<'_> {
        Publisher { offers: self, names: Vec::new() }
    }

    async fn read(&self, name: ImageName) -> io::Result<Chunks> {
        let offer = self.0.lock().get(&name).cloned().ok_or_else(|| io::Error::other("the restore has ended"))?;
        let line = serde_json::to_string(&offer.content)? + "\n";
        let line = stream::iter(Vec::from_iter(line.as_bytes().chunks(CHUNK_BYTES).map(|chunk| Ok(chunk.to_vec()))));
        let Content::Sealed { file, offset, .. } = offer.content else { return Ok(line.boxed()) };
        let mut file = tokio::fs::File::open(file).await?;
        file.seek(SeekFrom::Start(offset)).await?;
        Ok(line.chain(ReaderStream::with_capacity(file.take(offer.size), CHUNK_BYTES).map_ok(Vec::from)).boxed())
    }
}

impl Publisher<'_> {
    pub(super) fn add(&mut self, name: ImageName, offer: Offer) {
        self.names.push(name);
        self.offers.0.lock().insert(name, offer);
    }
}

impl Drop for Publisher<'_> {
    fn drop(&mut self) {
        self.names.iter().for_each(|name| _ = self.offers.0.lock().remove(name));
    }
}

impl Snapshots {
    /// Sends another node the offer or the part of a snapshot that it requests.
    pub async fn send(&self, request: &[u8], within: Duration) -> Result<AnswerStream, String> {
        let Some(name) = request.strip_prefix(REQUEST_PREFIX) else { return self.send_part(request, within).await };
        let chunks = self.offers.read(decode(name)?).await.map_err(|error| error.to_string())?;
        Ok(chunks.map_err(|error| error.to_string()).boxed())
    }

    async fn fetch_offer(self, node: NodeId, name: ImageName) -> io::Result<Chunks> {
        let Some(clients) = self.control.clients().filter(|_| node != self.control.node_id()) else {
            return self.offers.read(name).await;
        };
        let (peer, request) = (Peer { id: node, address: String::new() }, [REQUEST_PREFIX, &encode(&name)].concat());
        let chunks = clients.fetch(&peer, request, SNAPSHOT_SILENCE_MAX).await.map_err(io::Error::other)?;
        Ok(chunks.map_err(io::Error::other).boxed())
    }
}

impl Backups {
    /// Passes the image that a node offers to `loader`, for a collection with these settings. It blocks.
    pub(crate) fn load_offer(
        &self,
        runtime: &Handle,
        (node, name): (NodeId, ImageName),
        config: &CollectionConfig,
        is_wanted: &dyn Fn() -> bool,
        loader: &mut ImageLoader,
    ) -> Result<(), SnapshotError> {
        // Unlike a shard that wakes, a restore must not use the reserves of the node.
        if !self.snapshots.control.room().accepts_writes() {
            return Err(io::Error::other("a node has too little disk space or memory").into());
        }
        let download = Download::start(self.snapshots.clone().fetch_offer(node, name), runtime, is_wanted);
        let (mut input, mut line) = (BufReader::new(download), String::new());
        input.read_line(&mut line)?;
        match serde_json::from_str(&line).map_err(io::Error::from)? {
            Content::Sealed { key, .. } => load_sealed(&mut input, &key, config, loader)?,
            Content::Archived(shard) => shard.load((self, runtime), node, config, is_wanted, loader)?,
        }
        Ok(loader.end_points(config)?)
    }
}
