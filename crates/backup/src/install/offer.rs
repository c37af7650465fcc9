//! Brings an image from the restoring node to a founder of its shard.
//!
//! The response begins with a line of JSON, the [`Content`]. The shard of a snapshot follows as it is in the file. For a backup nothing
//! follows, because the founder reads the archive itself.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use quiver_cluster::{ImageName, NodeId};
use quiver_control::{decode, encode};
use quiver_model::CollectionConfig;
use quiver_peer::AnswerStream;
use quiver_raft::Peer;
use quiver_runtime::timing::SNAPSHOT_SILENCE_MAX;
use quiver_shard::ImageLoader;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::backups::ArchivedShard;
use crate::download::Download;
use crate::snapshots::SnapshotError;
use crate::snapshots::create::streamed;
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

    fn open(&self, name: ImageName) -> io::Result<(Content, Box<dyn Read + Send>)> {
        let offer = self.0.lock().get(&name).cloned().ok_or_else(|| io::Error::other("the restore has ended"))?;
        let Content::Sealed { file, offset, .. } = &offer.content else {
            return Ok((offer.content, Box::new(io::empty())));
        };
        let mut file = File::open(file)?;
        file.seek(SeekFrom::Start(*offset))?;
        Ok((offer.content, Box::new(BufReader::new(file).take(offer.size))))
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
        let (name, offers) = (decode(name)?, Arc::clone(&self.offers));
        let chunks = streamed(move |mut out| {
            let (content, mut input) = offers.open(name)?;
            writeln!(out, "{}", serde_json::to_string(&content).map_err(io::Error::from)?)?;
            io::copy(&mut input, &mut out)?;
            Ok(out.send_chunk()?)
        });
        Ok(chunks.map_err(|error| error.to_string()).boxed())
    }

    /// Returns the content of an offer, and the bytes that follow it. It blocks.
    fn open_offer<'a>(
        &self,
        runtime: &'a Handle,
        (node, name): (NodeId, ImageName),
        is_wanted: &'a dyn Fn() -> bool,
    ) -> io::Result<(Content, Box<dyn Read + 'a>)> {
        let Some(clients) = self.control.clients().filter(|_| node != self.control.node_id()) else {
            return self.offers.open(name).map(|(content, input)| (content, input as _));
        };
        let (peer, request) = (Peer { id: node, address: String::new() }, [REQUEST_PREFIX, &encode(&name)].concat());
        let chunks = runtime.block_on(clients.fetch(&peer, request, SNAPSHOT_SILENCE_MAX)).map_err(io::Error::other)?;
        let chunks = std::future::ready(Ok(chunks.map_err(io::Error::other).boxed()));
        let (mut input, mut line) = (BufReader::new(Download::start(chunks, runtime, is_wanted)), String::new());
        input.read_line(&mut line)?;
        Ok((serde_json::from_str(&line)?, Box::new(input)))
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
        let (content, mut input) = self.snapshots.open_offer(runtime, (node, name), is_wanted)?;
        match content {
            Content::Sealed { key, .. } => load_sealed(&mut input, &key, config, is_wanted, loader)?,
            Content::Archived(shard) => shard.load((self, runtime), node, config, is_wanted, loader)?,
        }
        Ok(loader.end_points(config)?)
    }
}
