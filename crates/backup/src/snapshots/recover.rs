//! Recovers a collection, a shard or the whole node from a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use quiver_cluster::{
    ChangeError, ColdCommand, ColdPart, ColdShard, Collection, MetaCommand, MetaState, NodeId, ShardPlace,
};
use quiver_control::{COMMAND_BYTES_MAX, own_time};
use quiver_engine::checks::name_for_log;
use quiver_engine::route::CollectionRoute;
use quiver_engine::write::ShardCommands;
use quiver_engine::{Reach, SHARDS_PER_COLLECTION_MAX, forwarding_warnings};
use quiver_model::collection::{AliasAction, CollectionConfig, CollectionName};
use quiver_model::write::UpsertMode;
use quiver_model::{PointOp, ShardId};
use quiver_runtime::task;
use quiver_runtime::timing::{RECOVERY_INDEX_TIMEOUT, RECOVERY_LEADER_TIMEOUT};
use quiver_shard::{command_has_text_ids, decode_plain_upsert, encode_command};
use quiver_tls::is_http;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use uuid::Uuid;

use super::cold::Offloads;
use super::format::{CollectionHeader, Contents, Item, KeyHeader, Reader, hex};
use super::one_shard::selector_of;
use super::store::{Located, Part, Receiving};
use super::url::CheckedUrl;
use super::{SnapshotError, failed, joined};
use crate::{EngineError, Error, Snapshots};

/// Pause before a refused proposal is retried.
const RETRY_AFTER: Duration = Duration::from_millis(100);
/// Blocks that are proposed at once, so that they share syncs of the log. Their order does not matter, as no two have the same point.
const PROPOSALS_MAX: usize = 4;
/// Bytes read from a file at once.
pub(super) const READ_BYTES: usize = 1 << 20;

/// Passes the items of a snapshot to its argument. Blocks.
pub(crate) type ReadItems =
    Box<dyn FnOnce(&mut dyn FnMut(Item) -> Result<(), SnapshotError>) -> Result<(), SnapshotError> + Send>;

/// The source of a snapshot to be recovered.
#[derive(Debug)]
pub struct SnapshotSource(Kind);

enum Kind {
    File(PathBuf),
    Object(String),
    Url(CheckedUrl),
    Received(Receiving),
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Kind::File(path) => path.fmt(f),
            Kind::Object(key) => key.fmt(f),
            Kind::Url(url) => url.fmt(f),
            Kind::Received(_) => f.write_str("received"),
        }
    }
}

impl From<Receiving> for SnapshotSource {
    fn from(received: Receiving) -> SnapshotSource {
        SnapshotSource(Kind::Received(received))
    }
}

/// Snapshots to be recovered at start. Their files may be anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StartupRecovery {
    /// A snapshot of a node.
    pub node: Option<PathBuf>,
    /// Snapshots of collections, each with the name it gets.
    pub collections: Vec<(PathBuf, CollectionName)>,
    /// Whether existing collections and aliases are replaced.
    pub replaces: bool,
}

/// A local file, deleted when dropped if it was downloaded or uploaded.
struct Local {
    path: PathBuf,
    _part: Option<Part>,
}

/// The headers of a valid snapshot.
pub struct SnapshotContents {
    pub(super) contents: Contents,
    /// Each with the positions of its shards that are in the file.
    collections: Vec<(CollectionHeader, Vec<usize>)>,
}

impl Snapshots {
    /// Checks a location without fetching it: a file in the snapshots folder (`file://` or a path), an object of the bucket, or
    /// a URL.
    pub fn locate_snapshot(&self, location: &str, api_key: Option<&str>) -> Result<SnapshotSource, Error> {
        let snapshots = &self.store;
        if is_http(location) {
            let url = CheckedUrl::new(snapshots.url_rules.as_ref(), location, api_key)?;
            return Ok(SnapshotSource(Kind::Url(url)));
        }
        Ok(SnapshotSource(match snapshots.locate(location)? {
            Located::File(path) => Kind::File(path),
            Located::Object(key) => Kind::Object(key),
        }))
    }

    /// Fails unless the collection has a shard of this number.
    pub async fn check_shard(&self, collection: &str, number: u64) -> Result<(), Error> {
        self.find_shard(collection, number).await.map(|_| ())
    }

    /// A new file for an upload.
    pub fn receive_snapshot(&self) -> Result<Receiving, Error> {
        self.store.receive()
    }

    /// Replaces the collection by the snapshot's, or creates it. `checksum`: the file's expected SHA-256.
    ///
    /// Cancel safe: the recovery runs in a task of its own.
    pub async fn recover_collection(
        &self,
        name: CollectionName,
        source: SnapshotSource,
        checksum: Option<String>,
    ) -> Result<(), Error> {
        // While the call waits for its turn, an alias may be moved to another collection.
        let target = match self.engine.collection_now(name.as_str()).await {
            Err(EngineError::CollectionNotFound { .. }) => name.as_str().to_owned(),
            found => found?.name.clone(),
        };
        let recover = move |snapshots: Snapshots, path: PathBuf| async move {
            snapshots.recover_one(&path, checksum, target, true).await
        };
        self.recover_apart(source, recover).await
    }

    /// Calls `recover` with the snapshot's file when it is this recovery's turn, in a task of its own. A fetched file is deleted
    /// afterwards.
    pub(super) async fn recover_apart<F>(
        &self,
        source: SnapshotSource,
        recover: impl FnOnce(Snapshots, PathBuf) -> F + Send + 'static,
    ) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let snapshots = self.clone();
        let task = async move {
            let _call = snapshots.control.begin_request()?;
            let _permit = snapshots.store.permit().await?;
            let file = snapshots.local(source).await?;
            recover(snapshots, file.path.clone()).await
        };
        joined(task::spawn(forwarding_warnings(task)).await)
    }

    async fn recover_one(
        &self,
        path: &Path,
        checksum: Option<String>,
        target: String,
        replaces: bool,
    ) -> Result<(), Error> {
        let _under_way = self.tally.recover(target.clone());
        let found = checked(path, checksum).await?;
        let [(header, _)] = found.collections.as_slice() else {
            return Err(mismatch("it does not have exactly one collection"));
        };
        if found.contents != Contents::Collection {
            return Err(mismatch("it is a shard or node snapshot, not a collection snapshot"));
        }
        self.recover_items(header, target, replaces, items_of(path)).await
    }

    /// Creates the collection `target` with this header and the points that `read` passes on, or replaces it by them. Fails instead
    /// if there is one in the end, unless `replaces`.
    pub async fn recover_items(
        &self,
        header: &CollectionHeader,
        target: String,
        replaces: bool,
        read: ReadItems,
    ) -> Result<(), Error> {
        let (config, keys) = self.recovered_settings(header, &target);
        let temporary = self.create_temporary(config, keys).await?;
        let temporaries = [temporary];
        let filled = self.fill(read, &temporaries).await;
        // That may have taken hours, in which a caller has created the collection anew.
        let filled = filled.and_then(|()| self.check_name_free(&target, replaces).map(drop));
        let [temporary] = &temporaries;
        let commands = vec![self.naming(temporary, target, replaces).await];
        self.replace_or_drop(filled, &temporaries, commands).await
    }

    /// The command that gives a filled collection its name. Unless `replaces`, it is refused if that is taken by then.
    async fn naming(&self, temporary: &CollectionName, to: String, replaces: bool) -> MetaCommand {
        let from = temporary.as_str().to_owned();
        // The first version can only replace. While a node runs it, the name may be taken after it was found free.
        match replaces || self.control.check_after_first_version("collections are renamed").await.is_err() {
            true => MetaCommand::ReplaceCollection { from, to },
            false => MetaCommand::RenameCollection { from, to },
        }
    }

    /// Replaces one shard by the snapshot's. The rest of the collection does not change. `checksum`: the file's expected
    /// SHA-256.
    ///
    /// Cancel safe: the recovery runs in a task of its own.
    pub async fn recover_shard(
        &self,
        collection: &str,
        number: u64,
        source: SnapshotSource,
        checksum: Option<String>,
    ) -> Result<(), Error> {
        // By its own name, as in `recover_collection`.
        let name = self.find_shard(collection, number).await?.0;
        let recover = move |snapshots: Snapshots, path: PathBuf| async move {
            snapshots.recover_one_shard(&path, checksum, &name, number).await
        };
        self.recover_apart(source, recover).await
    }

    async fn recover_one_shard(
        &self,
        path: &Path,
        checksum: Option<String>,
        name: &str,
        number: u64,
    ) -> Result<(), Error> {
        let found = checked(path, checksum).await?;
        let (target, shard, place) = self.shard_place(name, number).await?;
        let _under_way = self.tally.recover(target.name.clone());
        if !matches!(found.contents, Contents::Shard { .. }) {
            return Err(mismatch("it is not a snapshot of a whole shard"));
        }
        self.warn_of_other_expiry(check_fits(&found, &target, shard)?, &target.config);
        // With all ranges, so that one of the new shards has the old one's key and range.
        let shard_count = place.range_count as u32;
        let config = CollectionConfig { shard_number: shard_count, ..target.config.clone() };
        let replication_factor = place.key.as_ref().and_then(|key| target.key_factors.get(key)).copied();
        let key = place.key.map(|key| KeyHeader { key, shard_count, replication_factor });
        let temporary = self.create_temporary(config, key.into_iter().collect()).await?;
        let temporaries = [temporary];
        let filled = self.fill(items_of(path), &temporaries).await;
        // If the shard has become cold in the meantime, it wakes with another ID.
        let shard = self.shard_place(name, number).await.map_or(shard, |(_, now, _)| now);
        let [temporary] = &temporaries;
        let replace = MetaCommand::ReplaceShard {
            from: temporary.as_str().to_owned(),
            to: target.name.clone(),
            created_index: target.created_index,
            shard,
        };
        self.replace_or_drop(filled, &temporaries, vec![replace]).await
    }

    /// Recovers snapshots at start. Each file is recovered completely or not at all. Fails if a collection or alias exists,
    /// unless it is to be replaced.
    pub async fn recover_at_start(&self, recovery: &StartupRecovery) -> Result<(), Error> {
        // A node that rejects requests, as one that has diverged does, must still finish its start.
        if recovery.node.is_none() && recovery.collections.is_empty() {
            return Ok(());
        }
        let _call = self.control.begin_request()?;
        if let Some(path) = &recovery.node {
            tracing::info!(path = %path.display(), "recovering all collections from a snapshot");
            self.recover_node(path, recovery.replaces).await?;
        }
        for (path, name) in &recovery.collections {
            tracing::info!(path = %path.display(), collection = %name, "recovering a collection from a snapshot");
            let target = self.check_name_free(name.as_str(), recovery.replaces)?;
            self.recover_one(path, None, target, recovery.replaces).await?;
        }
        Ok(())
    }

    async fn recover_node(&self, path: &Path, replaces: bool) -> Result<(), Error> {
        let found = checked(path, None).await?;
        self.recover_all(found, replaces, items_of(path)).await
    }

    /// Creates the collections and aliases of a node's snapshot, with the points that `read` passes on.
    pub async fn recover_all(&self, found: SnapshotContents, replaces: bool, read: ReadItems) -> Result<(), Error> {
        let Contents::Node { aliases } = found.contents else {
            return Err(mismatch(
                "it is not a node snapshot; to recover a collection snapshot, use --snapshot FILE:NAME",
            ));
        };
        let check_names_free = || {
            for (header, _) in &found.collections {
                self.check_name_free(&header.name, replaces)?;
            }
            for name in aliases.keys() {
                match self.engine.collection(name) {
                    Ok(collection) if collection.name == *name => {
                        return Err(ChangeError::CollectionExists { name: name.clone() }.into());
                    }
                    Ok(_) if !replaces => return Err(ChangeError::NameTaken { name: name.clone() }.into()),
                    _ => {}
                }
            }
            Ok(())
        };
        check_names_free()?;
        let (mut temporaries, mut commands) = (Vec::new(), Vec::new());
        for (header, _) in &found.collections {
            let (config, keys) = self.recovered_settings(header, &header.name);
            match self.create_temporary(config, keys).await {
                Ok(temporary) => temporaries.push(temporary),
                Err(error) => return self.replace_or_drop(Err(error), &temporaries, commands).await,
            }
        }
        let filled = self.fill(read, &temporaries).await;
        // They are named one by one, and by now other nodes may have created some.
        let filled = filled.and_then(|()| check_names_free());
        for (temporary, (header, _)) in temporaries.iter().zip(&found.collections) {
            commands.push(self.naming(temporary, header.name.clone(), replaces).await);
        }
        let of_both = |(alias, collection)| AliasAction::Create { alias, collection };
        commands.push(MetaCommand::UpdateAliases { actions: aliases.into_iter().map(of_both).collect() });
        self.replace_or_drop(filled, &temporaries, commands).await
    }

    /// Fails if the name is taken, unless it is that of a collection to be replaced.
    pub(crate) fn check_name_free(&self, name: &str, replaces: bool) -> Result<String, Error> {
        match self.engine.collection(name) {
            Ok(_) if !replaces => Err(ChangeError::CollectionExists { name: name.to_owned() }.into()),
            Ok(collection) if collection.name != name => Err(ChangeError::NameTaken { name: name.to_owned() }.into()),
            _ => Ok(name.to_owned()),
        }
    }

    /// The collection, and its shard of this number, which is woken if it is cold.
    async fn shard_place(&self, name: &str, number: u64) -> Result<(Arc<Collection>, ShardId, ShardPlace), Error> {
        let mut collection = self.engine.collection_now(name).await?;
        // An active shard needs no route, so that it can be replaced even if it cannot start.
        if collection.shard_numbered(number).is_none() {
            let selector = selector_of(self.find_shard(name, number).await?.1);
            collection = self.engine.route_to(name, Reach::of_read(&selector)).await?.collection;
        }
        let shard = collection.shard_numbered(number).ok_or(EngineError::ShardNotFound { number })?;
        let place = collection.place(shard).ok_or(EngineError::ShardNotFound { number })?;
        Ok((collection, shard, place))
    }

    /// Fetches the snapshot, unless it is a local file.
    async fn local(&self, SnapshotSource(kind): SnapshotSource) -> Result<Local, Error> {
        let part = match kind {
            Kind::File(path) => return Ok(Local { path, _part: None }),
            Kind::Object(key) => self.store.fetch(&key).await?,
            Kind::Url(url) => url.fetch(&self.store).await?,
            Kind::Received(receiving) => receiving.finish().await?,
        };
        Ok(Local { path: part.path.clone(), _part: Some(part) })
    }

    /// Creates an empty collection with these shard keys under a temporary name.
    async fn create_temporary(&self, config: CollectionConfig, keys: Vec<KeyHeader>) -> Result<CollectionName, Error> {
        let token = format!("{}{}", temporary_prefix(self.control.node_id()), Uuid::new_v4().simple());
        let name = CollectionName::restoring(&token);
        if is_recovered_cold(&keys) {
            let part = |one: KeyHeader| {
                let shards = vec![ColdShard { number: 0, index_base: 0, image: None }; one.shard_count as usize];
                let replication_factor = one.replication_factor.filter(|factor| *factor != config.replication_factor);
                (Some(one.key), ColdPart { shards, replication_factor })
            };
            let (parts, created_at) = (keys.into_iter().map(part).collect(), own_time());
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
        let created = created.await;
        if created.is_err() {
            self.replace_or_drop(created, std::slice::from_ref(&name), Vec::new()).await?;
        }
        Ok(name)
    }

    /// Runs `commands` if the temporary collections were filled; deletes these on any error.
    async fn replace_or_drop(
        &self,
        filled: Result<(), Error>,
        temporaries: &[CollectionName],
        commands: Vec<MetaCommand>,
    ) -> Result<(), Error> {
        let mut outcome = filled;
        for command in commands {
            if outcome.is_ok() {
                let changed = match &command {
                    MetaCommand::ReplaceCollection { from, to } => self.changed_settings(from, to),
                    _ => None,
                };
                outcome = self.change_keeping_lineage(&command).await;
                if let Some(text) = changed.filter(|_| outcome.is_ok()) {
                    tracing::warn!("{text}");
                    self.engine.warn(text);
                }
            }
        }
        if outcome.is_err() {
            for temporary in temporaries {
                let name = temporary.as_str().to_owned();
                self.control.change_meta(&MetaCommand::DeleteCollection { name, created_index: None }).await?;
            }
        }
        self.control.reconcile_all_nodes().await?;
        outcome
    }

    /// Writes the points of the snapshot's collections to the temporary ones, which are in the same order.
    async fn fill(&self, read: ReadItems, temporaries: &[CollectionName]) -> Result<(), Error> {
        // One block is read ahead while another is proposed.
        let (sender, mut items) = mpsc::channel::<Item>(1);
        let reading = task::spawn_blocking(move || {
            // The receiver is dropped when a proposal fails, and that error is returned.
            let given_up = |_| SnapshotError::Damaged("given up");
            read(&mut |item| sender.blocking_send(item).map_err(given_up))
        });
        let (mut temporaries, mut offloads) = (temporaries.iter(), Offloads::new(self.cold_storage.get()));
        let mut next = items.recv().await;
        while let Some(item) = next {
            let (Item::Collection(header), Some(name)) = (item, temporaries.next()) else { return Err(file_changed()) };
            let is_cold = is_recovered_cold(&header.keys());
            next = items.recv().await;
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
    async fn fill_shard(
        &self,
        name: &str,
        place: &ShardPlace,
        items: &mut mpsc::Receiver<Item>,
    ) -> Result<Option<Item>, Error> {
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
            let in_flight_max = if matches!(next, Some(Item::Points(_))) { PROPOSALS_MAX - 1 } else { 0 };
            while proposals.len() > in_flight_max {
                proposals.try_next().await?;
            }
            match next {
                Some(Item::Graph(part)) => self.send_graph(shard, &mut graph_nodes, part).await,
                Some(Item::Points(command)) => {
                    let command = named_for_log(&route.collection.config, command).ok_or_else(file_changed)?;
                    proposals.push(self.propose_until_applied(&route, shard, command));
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
    let mut points = decode_plain_upsert(&command)?;
    points.iter_mut().for_each(|point| name_for_log(config, &mut point.vectors));
    Some(encode_command(&PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }))
}

pub(super) fn mismatch(why: &str) -> Error {
    Error::SnapshotMismatch { why: why.to_owned() }
}

/// Fails unless the snapshot is of one shard that has the vectors, the key and the range of ids of `shard`. Returns its settings.
pub(super) fn check_fits<'a>(
    found: &'a SnapshotContents,
    target: &Collection,
    shard: ShardId,
) -> Result<&'a CollectionConfig, Error> {
    let [(header, places)] = found.collections.as_slice() else {
        return Err(mismatch("it does not have exactly one shard"));
    };
    if !header.config().has_same_vectors(&target.config) {
        return Err(mismatch("its vectors are not those of the collection"));
    }
    match places.first().and_then(|at| header.place(*at)) == target.place(shard) {
        true => Ok(header.config()),
        false => Err(mismatch("its shard has a different shard key or ID range")),
    }
}

/// Reads and checks the whole file, so that nothing of a damaged one is recovered. Points that go into a temporary collection are decoded
/// only while that is filled.
pub async fn checked(path: &Path, checksum: Option<String>) -> Result<SnapshotContents, Error> {
    let path = path.to_owned();
    joined(task::spawn_blocking(move || check(&path, checksum.as_deref())).await)
}

fn check(path: &Path, checksum: Option<&str>) -> Result<SnapshotContents, Error> {
    if let Some(wanted) = checksum {
        let found = digest(path).map_err(failed)?;
        if !found.eq_ignore_ascii_case(wanted) {
            return Err(Error::ChecksumMismatch { found, wanted: wanted.to_owned() });
        }
    }
    let mut collections: Vec<(CollectionHeader, Vec<usize>)> = Vec::new();
    let mut reader = open(path)?;
    if !matches!(reader.contents(), Contents::PartialShard { .. }) {
        reader.skim();
    }
    let contents = read(reader, &mut |item| {
        match (item, collections.last_mut()) {
            (Item::Collection(header), _) => collections.push((*header, Vec::new())),
            (Item::Shard(place), Some((_, places))) => places.push(place),
            _ => {}
        }
        Ok(())
    })?;
    let mut names = BTreeMap::new();
    if collections.iter().any(|(header, _)| names.insert(header.name.clone(), ()).is_some()) {
        return Err(SnapshotError::Damaged("it has two collections with the same name").into());
    }
    Ok(SnapshotContents { contents, collections })
}

fn digest(path: &Path) -> std::io::Result<String> {
    let mut digest = Sha256::new();
    let mut input = File::open(path)?;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match input.read(&mut buffer)? {
            0 => return Ok(hex(&digest.finalize())),
            count => digest.update(buffer.get(..count).unwrap_or_default()),
        }
    }
}

fn items_of(path: &Path) -> ReadItems {
    let path = path.to_owned();
    Box::new(move |show| read(open(&path)?, show).map(|_| ()))
}

fn open(path: &Path) -> Result<Reader<BufReader<File>>, SnapshotError> {
    Reader::new(BufReader::with_capacity(READ_BYTES, File::open(path)?))
}

/// Passes the file's items to `show`; fails at the first damage.
fn read(
    mut reader: Reader<impl Read>,
    show: &mut dyn FnMut(Item) -> Result<(), SnapshotError>,
) -> Result<Contents, SnapshotError> {
    while let Some(item) = reader.next_item()? {
        show(item)?;
    }
    Ok(reader.contents().clone())
}
