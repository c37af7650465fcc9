//! Creates and fills the temporary collections of a recovery, from images where it can, and otherwise through their logs.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use quiver_cluster::{ColdCommand, ColdShard, MetaCommand, MetaState, NodeId, ShardPlace};
use quiver_control::{COMMAND_BYTES_MAX, own_time};
use quiver_engine::checks::name_for_log;
use quiver_engine::route::CollectionRoute;
use quiver_engine::write::ShardCommands;
use quiver_engine::{Reach, SHARDS_PER_COLLECTION_MAX};
use quiver_model::ShardId;
use quiver_model::collection::{CollectionConfig, CollectionName};
use quiver_model::write::UpsertMode;
use quiver_runtime::task;
use quiver_runtime::timing::{RECOVERY_INDEX_TIMEOUT, RECOVERY_LEADER_TIMEOUT};
use quiver_shard::{command_has_text_ids, decode_stored_upsert, encode_stored_upsert};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::cold::Offloads;
use super::format::{Item, KeyHeader};
use super::one_shard::selector_of;
use super::recover::ReadItems;
use super::{SnapshotError, joined};
use crate::install::{Images, cold_parts, offering_node};
use crate::{EngineError, Error, Snapshots};

/// Pause before a refused proposal is retried.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Blocks that are proposed at once, so that they share syncs of the log. Their order does not matter, as no two have the same point.
const PROPOSALS_MAX: usize = 4;
/// A larger block waits for all proposals before it, because each of them is held in several copies.
const SHARED_BLOCK_BYTES_MAX: usize = 8 << 20;

fn is_large(item: &Item) -> bool {
    matches!(item, Item::Points(command) if command.len() > SHARED_BLOCK_BYTES_MAX)
}

/// The items of a snapshot. Another thread reads one block ahead, except after a large one.
struct Items {
    receiver: mpsc::Receiver<(Item, oneshot::Sender<()>)>,
    /// The reader waits until this is dropped, if the last item is large.
    in_use: Option<oneshot::Sender<()>>,
}

impl Items {
    fn read(read: ReadItems) -> (Items, JoinHandle<Result<(), SnapshotError>>) {
        let (sender, receiver) = mpsc::channel(1);
        let reading = task::spawn_blocking(move || {
            read(&mut |item| {
                let ((in_use, used), must_wait) = (oneshot::channel(), is_large(&item));
                // The receiver is dropped when a proposal fails, and that error is returned.
                sender.blocking_send((item, in_use)).map_err(|_| SnapshotError::Damaged("given up"))?;
                must_wait.then(|| used.blocking_recv());
                Ok(())
            })
        });
        (Items { receiver, in_use: None }, reading)
    }

    async fn recv(&mut self) -> Option<Item> {
        self.in_use = None;
        let (item, in_use) = self.receiver.recv().await?;
        self.in_use = Some(in_use);
        Some(item)
    }
}

/// A collection to be created.
pub(super) struct Temporary {
    pub(super) config: CollectionConfig,
    pub(super) keys: Vec<KeyHeader>,
    pub(super) images: Option<Images>,
}

impl Snapshots {
    /// Returns the names of new collections with the points that `read` has for each. After an error, none of them is left.
    pub(super) async fn fill_temporaries(
        &self,
        wanted: Vec<Temporary>,
        read: ReadItems,
    ) -> Result<Vec<CollectionName>, Error> {
        let mut names = Vec::new();
        let filled = async {
            for Temporary { config, keys, images } in wanted {
                let images = images.filter(|_| !is_recovered_cold(&keys)).unwrap_or_default();
                names.push(match Box::pin(self.install(&config, &keys, images)).await? {
                    Some(name) => name,
                    None => self.create_temporary(config, keys).await?,
                });
            }
            if names.iter().all(is_installed) { Ok(()) } else { self.fill(read, &names).await }
        };
        match filled.await {
            Ok(()) => Ok(names),
            Err(error) => self.drop_temporaries(&names).await.and(Err(error)),
        }
    }

    pub(crate) async fn drop_temporaries(&self, names: &[CollectionName]) -> Result<(), Error> {
        for name in names.iter().map(|name| name.as_str().to_owned()) {
            self.control.change_meta(&MetaCommand::DeleteCollection { name, created_index: None }).await?;
        }
        Ok(self.control.reconcile_all_nodes().await?)
    }

    /// Creates an empty collection with these shard keys under a temporary name.
    async fn create_temporary(&self, config: CollectionConfig, keys: Vec<KeyHeader>) -> Result<CollectionName, Error> {
        let token = format!("{}{}", temporary_prefix(self.control.node_id()), Uuid::new_v4().simple());
        let name = CollectionName::restoring(&token);
        if is_recovered_cold(&keys) {
            let parts = cold_parts(&config, &keys, &mut |_, _| ColdShard { number: 0, index_base: 0, image: None });
            let created_at = own_time();
            let create =
                ColdCommand::Restore { name: name.as_str().to_owned(), config, created_at, parts, replaces: false };
            self.control.change_cold(&create).await?;
            return Ok(name);
        }
        let command = MetaCommand::CreateCollection { name: name.clone(), config, created_at: own_time() };
        self.control.change_settings(command, &|text| self.engine.warn(text)).await?;
        let created = async {
            for KeyHeader { key, shard_count, replication_factor } in keys {
                let collection = name.as_str().to_owned();
                self.control
                    .change_meta(&MetaCommand::CreateShardKey {
                        collection,
                        key,
                        shard_count: Some(shard_count),
                        replication_factor,
                        placement: Vec::new(),
                    })
                    .await?;
            }
            self.control.reconcile_all_nodes().await?;
            self.engine.route(name.as_str()).await.map(drop).map_err(Error::from)
        };
        match created.await {
            Ok(()) => Ok(name),
            Err(error) => self.drop_temporaries(&[name]).await.and(Err(error)),
        }
    }

    /// Writes the points of the snapshot's collections to the temporary ones, which are in the same order.
    async fn fill(&self, read: ReadItems, temporaries: &[CollectionName]) -> Result<(), Error> {
        let (mut items, reading) = Items::read(read);
        let (mut temporaries, mut offloads) = (temporaries.iter(), Offloads::new(self.cold_storage.get()));
        let mut next = items.recv().await;
        while let Some(item) = next {
            let (Item::Collection(header), Some(name)) = (item, temporaries.next()) else { return Err(file_changed()) };
            let is_cold = is_recovered_cold(&header.keys());
            next = items.recv().await;
            while is_installed(name) && !matches!(next, None | Some(Item::Collection(_))) {
                next = items.recv().await;
            }
            while let Some(Item::Shard(at)) = next {
                let place = header.place(at).ok_or_else(file_changed)?;
                next = self.fill_shard(name.as_str(), &place, &mut items).await?;
                if is_cold && place.range + 1 == place.range_count {
                    offloads.begin(name.as_str(), place.key).await;
                }
            }
        }
        joined(reading.await)?;
        offloads.finish().await;
        Ok(())
    }

    /// Writes the points and the graphs of one shard, and returns the item that follows them. A cold shard without points is not woken.
    async fn fill_shard(&self, name: &str, place: &ShardPlace, items: &mut Items) -> Result<Option<Item>, Error> {
        let mut next = items.recv().await;
        if !matches!(next, Some(Item::Points(_) | Item::Graph(_))) {
            return Ok(next);
        }
        let selector = selector_of(place.key.clone());
        let route = self.engine.route_to(name, Reach::of_read(&selector)).await?;
        let shard = route.shards.iter().find(|shard| shard.place() == place).ok_or_else(file_changed)?.id();
        let (mut proposals, mut graph_nodes) = (FuturesUnordered::new(), self.replica_nodes(shard));
        loop {
            // All other items need the preceding points to be applied.
            let is_small = matches!(&next, Some(item @ Item::Points(_)) if !is_large(item));
            let in_flight_max = if is_small { PROPOSALS_MAX - 1 } else { 0 };
            while proposals.len() > in_flight_max {
                proposals.try_next().await?;
            }
            match next {
                Some(Item::Graph(part)) => self.send_graph(shard, &mut graph_nodes, part).await,
                Some(Item::Points(command)) => {
                    let command = named_for_log(&route.collection.config, command).ok_or_else(file_changed)?;
                    proposals.push(self.propose_until_applied(&route, shard, command));
                    // Taking the next item lets the reader go on.
                    if !is_small {
                        proposals.try_next().await?;
                    }
                }
                other => return Ok(other),
            }
            next = items.recv().await;
        }
    }

    /// Proposes a command to a shard that is being recovered or restored, and retries until it is applied: the group may be electing a
    /// leader, moving to other nodes, or waiting for its indexes. If the outcome is unknown it does not retry: the first
    /// proposal could be applied after the recovery, and overwrite newer points.
    pub(crate) async fn propose_until_applied(
        &self,
        route: &CollectionRoute,
        shard: ShardId,
        command: Vec<u8>,
    ) -> Result<(), Error> {
        if command.len() > COMMAND_BYTES_MAX {
            // A group in which a node runs the first version could not commit it, nor anything after it.
            self.control.check_after_first_version("a point of more than 128 MiB is recovered").await?;
        }
        if !self.control.has_data_format_2() && command_has_text_ids(&command) {
            self.control.require_data_format_2("texts as ids").await?;
        }
        let (begin, command) = (Instant::now(), Bytes::from(command));
        loop {
            let gone =
                || EngineError::Unavailable { why: format!("shard {shard} of the recovered collection was removed") };
            let shard_route = self.control.shard_route(&route.collection, shard).map_err(|_| gone())?;
            let sent = async {
                // The log and the store are going to copy it.
                let memory = self.control.memory().request();
                if command.len() > SHARED_BLOCK_BYTES_MAX {
                    memory.add_body(command.len())?;
                }
                if let Some(running) = shard_route.local() {
                    self.control.wait_for_index(running, None).await?;
                }
                let part = ShardCommands::new(shard_route.clone(), vec![command.clone()]);
                self.engine.send(&route.collection, vec![part]).await.map(|_| ())
            };
            let outcome = sent.await;
            let wait_max = match outcome {
                Err(EngineError::Unavailable { .. }) => RECOVERY_LEADER_TIMEOUT,
                Err(EngineError::Overloaded { .. }) => RECOVERY_INDEX_TIMEOUT,
                _ => return Ok(outcome?),
            };
            if begin.elapsed() >= wait_max || self.engine.is_deleted(route) || !self.control.is_serving() {
                return Ok(outcome?);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Deletes what interrupted recoveries have left. To be called before this node begins others.
    pub async fn remove_unfinished_recoveries(&self) -> Result<(), Error> {
        let left_in = |state: &MetaState| unfinished(state, self.control.node_id());
        // After a crash this node's copy of the state may be older than what it had begun.
        let left = loop {
            match self.control.latest_state().await? {
                Some(latest) => break left_in(&latest),
                None if left_in(&self.control.state()).is_empty() => return Ok(()),
                // Waits for a leader.
                None => self.control.sync_meta().await?,
            }
        };
        for name in &left {
            self.control
                .change_meta(&MetaCommand::DeleteCollection { name: name.clone(), created_index: None })
                .await?;
        }
        if !left.is_empty() {
            self.control.reconcile_all_nodes().await?;
        }
        Ok(())
    }
}

fn is_installed(name: &CollectionName) -> bool {
    offering_node(name.as_str()).is_some()
}

/// Returns whether these keys have too many shards to be active at once. They are then woken, filled and offloaded a few at a time.
fn is_recovered_cold(keys: &[KeyHeader]) -> bool {
    keys.iter().map(|key| u64::from(key.shard_count)).sum::<u64>() > u64::from(SHARDS_PER_COLLECTION_MAX)
}

fn file_changed() -> Error {
    Error::SnapshotDamaged { why: "the file was changed while it was recovered".to_owned() }
}

/// How the temporary names of a node's recoveries begin: several nodes may be recovering snapshots.
fn temporary_prefix(node: NodeId) -> String {
    format!("{node:016x}-")
}

/// The temporary collections that nobody fills any more: those of node `own`, which has just started, and of nodes that are gone.
fn unfinished(state: &MetaState, own: NodeId) -> Vec<String> {
    let layout = state.layout();
    let others = layout.nodes().keys().filter(|id| **id != own && !layout.is_lost(**id));
    let others: Vec<String> = others.map(|id| temporary_prefix(*id)).collect();
    let is_filled = |name: &str| others.iter().any(|other| CollectionName::is_restoring_by(name, other));
    let names = state.collections().map(|collection| &collection.name);
    names.filter(|name| CollectionName::is_restoring(name) && !is_filled(name)).cloned().collect()
}

/// Replaces the vectors' names in an upsert by their stored ones.
fn named_for_log(config: &CollectionConfig, command: Vec<u8>) -> Option<Vec<u8>> {
    if config.dropped_vectors.is_empty() {
        return Some(command);
    }
    let mut points = decode_stored_upsert(&command)?;
    points.iter_mut().for_each(|point| name_for_log(config, &mut point.vectors));
    Some(encode_stored_upsert(&points, UpsertMode::Upsert, None))
}
