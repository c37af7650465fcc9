//! Recovers a collection, a shard or the whole node from a snapshot.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quiver_cluster::{ChangeError, Collection, MetaCommand, ShardPlace};
use quiver_engine::{Reach, forwarding_warnings};
use quiver_model::ShardId;
use quiver_model::collection::{AliasAction, CollectionConfig, CollectionName};
use quiver_runtime::task;
use quiver_tls::is_http;
use sha2::{Digest, Sha256};

use super::fill::Temporary;
use super::format::{CollectionHeader, Contents, Item, KeyHeader, Reader, hex};
use super::images::Section;
use super::one_shard::selector_of;
use super::store::{Located, Part, Receiving};
use super::url::CheckedUrl;
use super::{SnapshotError, failed, joined};
use crate::install::Images;
use crate::{EngineError, Error, Snapshots};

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
    /// Each with its shards that are in the file.
    collections: Vec<(CollectionHeader, Vec<Section>)>,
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
        let [(header, sections)] = found.collections.as_slice() else {
            return Err(mismatch("it does not have exactly one collection"));
        };
        if found.contents != Contents::Collection {
            return Err(mismatch("it is a shard or node snapshot, not a collection snapshot"));
        }
        let images = self.images_in(sections, header.config()).await;
        self.recover_items(header, target, replaces, images, items_of(path)).await
    }

    /// Creates the collection `target` with this header and the points that `read` passes on, or replaces it by them. Fails instead
    /// if there is one in the end, unless `replaces`. The `images` have the same points, and are tried first.
    pub async fn recover_items(
        &self,
        header: &CollectionHeader,
        target: String,
        replaces: bool,
        images: Option<Images>,
        read: ReadItems,
    ) -> Result<(), Error> {
        let (config, keys) = self.recovered_settings(header, &target);
        let temporaries = self.fill_temporaries(vec![Temporary { config, keys, images }], read).await?;
        // That may have taken hours, in which a caller has created the collection anew.
        let filled = self.check_name_free(&target, replaces).map(drop);
        let commands = vec![(self.naming(&temporaries[0], target, replaces).await, Some(header.config()))];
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
        let images = self.images_in(&found.collections[0].1, &config).await;
        let images = images.filter(|images| images.dropped_vectors == config.dropped_vectors);
        let temporary = Temporary { config, keys: key.into_iter().collect(), images };
        let temporaries = self.fill_temporaries(vec![temporary], items_of(path)).await?;
        // If the shard has become cold in the meantime, it wakes with another ID.
        let shard = self.shard_place(name, number).await.map_or(shard, |(_, now, _)| now);
        let replace = MetaCommand::ReplaceShard {
            from: temporaries[0].as_str().to_owned(),
            to: target.name.clone(),
            created_index: target.created_index,
            shard,
        };
        self.replace_or_drop(Ok(()), &temporaries, vec![(replace, None)]).await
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
        let (mut wanted, mut commands) = (Vec::new(), Vec::new());
        for (header, sections) in &found.collections {
            let (config, keys) = self.recovered_settings(header, &header.name);
            wanted.push(Temporary { config, keys, images: self.images_in(sections, header.config()).await });
        }
        let temporaries = self.fill_temporaries(wanted, read).await?;
        // They are named one by one, and by now other nodes may have created some.
        let filled = check_names_free();
        for (temporary, (header, _)) in temporaries.iter().zip(&found.collections) {
            commands.push((self.naming(temporary, header.name.clone(), replaces).await, Some(header.config())));
        }
        let of_both = |(alias, collection)| AliasAction::Create { alias, collection };
        commands.push((MetaCommand::UpdateAliases { actions: aliases.into_iter().map(of_both).collect() }, None));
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

    /// Runs `commands` if the temporary collections were filled; deletes these on any error. A command that names a collection comes with
    /// the settings in its snapshot.
    async fn replace_or_drop(
        &self,
        filled: Result<(), Error>,
        temporaries: &[CollectionName],
        commands: Vec<(MetaCommand, Option<&CollectionConfig>)>,
    ) -> Result<(), Error> {
        let run = async {
            filled?;
            for command in commands {
                match command {
                    (MetaCommand::ReplaceCollection { from, to }, Some(saved)) => {
                        self.replace_collection(&from, &to, saved).await?
                    }
                    (command, _) => _ = self.control.change_meta(&command).await?,
                }
            }
            Ok(())
        };
        let outcome: Result<(), Error> = run.await;
        self.drop_temporaries(if outcome.is_err() { temporaries } else { &[] }).await.and(outcome)
    }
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
    let [(header, sections)] = found.collections.as_slice() else {
        return Err(mismatch("it does not have exactly one shard"));
    };
    if !header.config().has_same_vectors(&target.config) {
        return Err(mismatch("its vectors are not those of the collection"));
    }
    match sections.first().map(|section| section.place.clone()) == target.place(shard) {
        true => Ok(header.config()),
        false => Err(mismatch("its shard has a different shard key or ID range")),
    }
}

/// Checks the whole file, so that nothing of a damaged one is recovered. Points that go into a temporary collection are decoded only while
/// that is filled, and sealed shards are read only then.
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
    let mut collections: Vec<(CollectionHeader, Vec<Section>)> = Vec::new();
    // The buffer is small, because most blocks may be skipped.
    let mut reader = Reader::new(BufReader::new(File::open(path).map_err(SnapshotError::from)?))?;
    if !matches!(reader.contents(), Contents::PartialShard { .. }) {
        reader.skim();
    }
    let mut start = 0;
    while let Some(item) = reader.next_item()? {
        if matches!(item, Item::Seal(_)) {
            reader.skip_sealed()?;
        }
        let end = reader.offset().map_err(failed)?;
        match (item, collections.last_mut()) {
            (Item::Collection(header), _) => collections.push((*header, Vec::new())),
            (Item::Shard(at), Some((header, sections))) => {
                sections.extend(header.place(at).map(|place| Section {
                    file: path.to_owned(),
                    place,
                    seal: None,
                    bytes: None,
                }));
            }
            (item, Some((_, sections))) => {
                if let Some(section) = sections.last_mut() {
                    section.add(item, start..end);
                }
            }
            _ => {}
        }
        start = end;
    }
    let mut names = BTreeMap::new();
    if collections.iter().any(|(header, _)| names.insert(header.name.clone(), ()).is_some()) {
        return Err(SnapshotError::Damaged("it has two collections with the same name").into());
    }
    Ok(SnapshotContents { contents: reader.contents().clone(), collections })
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
    Box::new(move |show| {
        let mut reader = Reader::new(BufReader::with_capacity(READ_BYTES, File::open(path)?))?;
        while let Some(item) = reader.next_item()? {
            if !matches!(item, Item::Seal(_) | Item::Sealed) {
                show(item)?;
            }
        }
        Ok(())
    })
}
