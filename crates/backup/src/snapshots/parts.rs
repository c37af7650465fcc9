//! Parts: shards of a snapshot that are on other nodes. A replica sends them, and they are kept in a temporary file until they
//! are complete.
//!
//! Invariants:
//! - A part has a shard at one log index that is not older than the call: the replica has applied that index, and the shard has
//!   not been replaced by a resharding.
//! - Only complete parts are written into a snapshot, as data that were sent to a bucket or client cannot be taken back. So
//!   if a replica fails midway, the shard is fetched again from another one. One part at a time is on disk.
//! - Parts are sent with flow control, and no faster than the snapshots of Raft groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use quiver_control::{RemoteShard, decode, encode, holders};
use quiver_engine::route::CollectionRoute;
use quiver_model::{ShardId, VectorName};
use quiver_peer::{AnswerStream, PeerClients};
use quiver_raft::Peer;
use quiver_runtime::task;
use serde::{Deserialize, Serialize};

use super::create::streamed;
use super::format::{Writer, read_part};
use super::store::{ChunkWriter, Part};
use super::{SnapshotError, joined};
use crate::{EngineError, Error, Snapshots};

/// Timeout between two chunks of a part: twice what a busy disk needs to read the next points.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// How often all replicas are tried before the snapshot fails, and the pause between: a node may be restarting.
const ROUNDS_MAX: u32 = 5;
const ROUND_INTERVAL: Duration = Duration::from_secs(2);

/// A request for a part. It is followed by whether graphs and a seal are wanted, which earlier releases neither send nor read.
#[derive(Serialize, Deserialize)]
struct PartRequest {
    shard: ShardId,
    /// Log index that the replica must have applied.
    at_least: u64,
    /// Index of the `meta` state that the node must have applied.
    meta_index: u64,
    /// The stored names of the collection's vectors.
    names: BTreeSet<VectorName>,
}

/// Why a part could not be fetched.
enum PartFailure {
    /// Another replica may succeed.
    TryAnother(String),
    /// Every replica would fail.
    Final(Error),
}

impl Snapshots {
    /// Fetches a shard of `route` from other nodes. Tries one replica after the other.
    pub(super) async fn fetch_part(
        &self,
        route: &CollectionRoute,
        shard: &RemoteShard,
        (has_graphs, is_sealed): (bool, bool),
    ) -> Result<Part, Error> {
        let unavailable = |why: String| {
            Error::Engine(EngineError::Unavailable { why: format!("shard {} on other nodes: {why}", shard.number) })
        };
        let clients =
            self.control.clients().ok_or_else(|| unavailable("this node belongs to no cluster".to_owned()))?;
        let request = PartRequest {
            shard: shard.id,
            at_least: shard.at_least.load(std::sync::atomic::Ordering::Acquire),
            meta_index: self.control.meta_index(),
            names: route.collection.config.stored_names(),
        };
        let request = encode(&(request, has_graphs, is_sealed));
        let mut last = "no replica is known".to_owned();
        for round in 0..ROUNDS_MAX {
            if round > 0 {
                tokio::time::sleep(ROUND_INTERVAL).await;
            }
            // Looked up in each round, as replicas may have moved.
            for replica in holders(&self.control.state(), shard.id, self.control.node_id()) {
                self.check_unchanged(route)?;
                tracing::info!(shard = %shard.id, node = replica.id, "fetching a shard for a snapshot from another node");
                match self.fetch_from(clients, &replica, request.clone()).await {
                    Ok(part) => return Ok(part),
                    Err(PartFailure::Final(error)) => return Err(error),
                    Err(PartFailure::TryAnother(why)) => {
                        tracing::warn!(
                            collection = route.collection.name,
                            shard = shard.number,
                            node = replica.id,
                            why,
                            "cannot fetch a shard for a snapshot; retrying"
                        );
                        last = why;
                    }
                }
            }
        }
        Err(unavailable(last))
    }

    async fn fetch_from(&self, clients: &PeerClients, replica: &Peer, request: Vec<u8>) -> Result<Part, PartFailure> {
        let try_another = |error: &dyn std::fmt::Display| PartFailure::TryAnother(error.to_string());
        let mut pieces = clients.fetch(replica, request, SILENCE_MAX).await.map_err(|error| try_another(&error))?;
        let mut receiving = self.store.receive().map_err(PartFailure::Final)?;
        while let Some(piece) = pieces.next().await {
            self.control.check_serving().map_err(|error| PartFailure::Final(error.into()))?;
            receiving.write(piece.map_err(|error| try_another(&error))?).await.map_err(PartFailure::Final)?;
        }
        let part = receiving.finish().await.map_err(PartFailure::Final)?;
        let whole = task::spawn_blocking(move || {
            read_part(part.open()?, |_| Ok(()))?;
            Ok::<_, SnapshotError>(part)
        });
        joined(whole.await).map_err(|error| try_another(&error))
    }

    /// Sends a shard to another node that makes a snapshot, in chunks.
    pub(crate) async fn send_part(&self, request: &[u8], within: Duration) -> Result<AnswerStream, String> {
        // The zeros stand for the flags that an earlier release has left out.
        let (PartRequest { shard, at_least, meta_index, names }, has_graphs, is_sealed): (_, bool, bool) =
            decode(&[request, &[0, 0]].concat())?;
        let begin = async {
            let _call = self.control.begin_request()?;
            self.control.catch_up_to(meta_index).await?;
            let replica = self.engine.replica(shard, at_least).await?;
            self.engine.check_not_replaced([&replica].into_iter()).await?;
            Ok::<_, Error>(replica)
        };
        let begin = async {
            let permit = Arc::clone(&self.store.sending).acquire_owned().await;
            let permit = permit.map_err(|closed| closed.to_string())?;
            Ok::<_, String>((begin.await.map_err(|error| error.to_string())?, permit))
        };
        let begun = tokio::time::timeout(within, begin).await;
        let (replica, permit) = begun.map_err(|_| "too many shards are being sent for snapshots".to_owned())??;
        let (snapshots, collection) = (self.clone(), self.control.state().collection_of(shard).cloned());
        let pieces = streamed(move |out| {
            let mut writer = Writer::part(out, has_graphs)?;
            let sealed = collection.filter(|one| is_sealed && one.config.stored_names() == names);
            let sealer = sealed.and_then(|one| snapshots.sealer_of_replica(&replica, &one.config));
            // A slow recipient must not keep the node open.
            drop(snapshots);
            writer.points_of(&replica.shard(), &names, sealer)?;
            // A shard that was removed meanwhile reads as empty.
            replica.check_not_removed().map_err(Error::from)?;
            let written = writer.finish().and_then(ChunkWriter::finish);
            drop(permit);
            written
        });
        let control = Arc::downgrade(&self.control);
        let is_open = move || control.upgrade().is_some_and(|control| control.is_serving());
        Ok(pieces
            .map(move |piece| match is_open() {
                true => piece.map_err(|error| error.to_string()),
                false => Err("the server is shutting down".to_owned()),
            })
            .boxed())
    }
}
