//! Stores snapshots in a local folder or a bucket, and manages unfinished files.
//!
//! The layout is the same for files and for keys of a bucket: snapshots of a collection are in `<collection>/`, of a shard in
//! `<collection>/shards/<number>/`, and of the node at the top, each with a `.checksum` beside it. Unfinished files are in
//! a [`WorkDirectory`] below `tmp/`.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::ObjectStoreExt;
use quiver_cluster::Collection;
use quiver_control::Overload;
use quiver_runtime::task;
use quiver_storage::{StorageError, free_bytes};
use sha2::{Digest, Sha256};
use tempfile::TempDir;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::catalog::{Catalog, checksum_key};
use super::format::{Written, hex};
use super::lineage::Lineage;
use super::source::Source;
use super::url::UrlRules;
use super::work_directory::WorkDirectory;
use super::{SnapshotDescription, SnapshotError, joined};
use crate::objects::{PartSize, upload};
use crate::place::Place;
use crate::{EngineError, Error, S3Settings};

pub(super) const SUFFIX: &str = ".snapshot";
pub(super) const CHECKSUM_SUFFIX: &str = ".checksum";
const PART_SUFFIX: &str = ".part";
/// Folder of unfinished files; no collection's folder has this name.
const WORK_FOLDER: &str = "tmp";
/// The snapshots folder of Qdrant's container. Some clients name it whatever the server's is.
const FOLDER_OF_QDRANT: &str = "/qdrant/snapshots";

/// Longest file name that file systems allow.
const NAME_BYTES_MAX: usize = 255;
/// Characters of a collection's name that a snapshot's name has.
const READABLE_CHARS_MAX: usize = 100;
/// The folder of a collection with a longer name is named by a hash.
const FOLDER_BYTES_MAX: usize = 200;

/// Snapshots that are made or recovered at once, and as many that are downloaded while they are made: each uses a thread, and most
/// a read view of the database.
const AT_ONCE_MAX: usize = 4;
/// Calls that may wait for their turn; further ones are refused.
const WAITING_MAX: usize = 64;

/// Size of the chunks in which snapshots are passed on.
const CHUNK_BYTES: usize = 256 << 10;
/// Chunks in a queue.
const CHUNKS_MAX: usize = 4;
/// A download is aborted when its client takes nothing for this long, as it keeps a read view open.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// A client that takes longer for a chunk, 64 KiB per second, is slow.
const CHUNK_TIME_MAX: Duration = Duration::from_secs(4);
/// Bytes written between two checks of the free disk space.
const ROOM_CHECK_BYTES: u64 = 32 << 20;

/// Where finished snapshots are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotPlace {
    /// In the snapshots folder.
    Local,
    /// In a bucket.
    S3(S3Settings),
}

/// A snapshot as a stream.
pub struct SnapshotBody {
    /// Name of the file.
    pub name: String,
    /// `None`: the snapshot is made while it is read.
    pub size: Option<u64>,
    /// After an error the data so far are not a snapshot.
    pub chunks: BoxStream<'static, io::Result<Vec<u8>>>,
}

/// The collection, shard or node that snapshots belong to, as their folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotOwner {
    /// Names of the nested folders below the root.
    pub(super) folders: Vec<String>,
    /// Prefix of its snapshots' names.
    name_prefix: String,
    /// It is `None` for the node.
    pub(super) lineage: Option<Lineage>,
}

impl SnapshotOwner {
    pub(super) fn collection(collection: &Collection) -> SnapshotOwner {
        let (name, lineage) = (&collection.name, Some(Lineage::of(collection)));
        SnapshotOwner { folders: vec![folder_name(name)], name_prefix: name_prefix(name), lineage }
    }

    pub(super) fn shard(collection: &Collection, number: u64) -> SnapshotOwner {
        let (name, lineage) = (&collection.name, Some(Lineage::of(collection)));
        let folders = vec![folder_name(name), "shards".to_owned(), number.to_string()];
        SnapshotOwner { folders, name_prefix: format!("{}-shard-{number}", name_prefix(name)), lineage }
    }

    pub(super) fn node() -> SnapshotOwner {
        SnapshotOwner { folders: Vec::new(), name_prefix: "full-snapshot".to_owned(), lineage: None }
    }

    /// A unique name for a new snapshot.
    pub(super) fn new_name(&self) -> String {
        let seconds = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        format!(
            "{}-{seconds}-{}{SUFFIX}",
            self.name_prefix,
            self.lineage.map_or_else(Uuid::new_v4, Lineage::new_id).simple()
        )
    }
}

/// A collection's name with the characters that are safe in every file system, key and header.
fn name_prefix(name: &str) -> String {
    let safe = |c: char| if c.is_ascii_alphanumeric() || c == '-' || c == '_' { c } else { '_' };
    name.chars().take(READABLE_CHARS_MAX).map(safe).collect()
}

/// The folder of a collection: its name, or a hash of it if the name is reserved or not valid for a folder.
fn folder_name(collection: &str) -> String {
    let is_taken = collection.starts_with(['.', '~']) || collection == WORK_FOLDER;
    if is_taken || collection.len() > FOLDER_BYTES_MAX || collection.contains(['/', '\\', '\0']) {
        return format!("~{}", hex(&Sha256::digest(collection)));
    }
    collection.to_owned()
}

/// Whether a caller's text is a valid snapshot name, without parts of a path.
pub(super) fn is_name(name: &str) -> bool {
    let is_plain = !name.contains(['/', '\\']) && !name.contains(char::is_control) && !name.starts_with('.');
    is_plain && name.ends_with(SUFFIX) && name.len() <= NAME_BYTES_MAX
}

/// Finished and unfinished snapshots, and the limits of concurrent work on them.
pub struct SnapshotStore {
    root: PathBuf,
    work: WorkDirectory,
    place: Place,
    /// This is set if the place is a bucket.
    bucket: Option<Bucket>,
    /// `None`: snapshots are not recovered from URLs.
    pub(super) url_rules: Option<UrlRules>,
    /// Free disk space that must remain.
    reserve_bytes: u64,
    turns: Turns,
    /// Of snapshots that are made while they are downloaded: others do not wait for slow clients.
    pub(super) downloads: Arc<Turns>,
    /// Limits parts that are sent to other nodes. Separate from `turns`: two nodes that wait for each other's parts would
    /// deadlock.
    pub sending: Arc<Semaphore>,
    /// Held while a partial snapshot is recovered: two into one shard at once would leave it with some of each.
    pub(super) merging: Mutex<()>,
}

struct Bucket {
    /// Its URL, such as `s3://BUCKET`.
    address: String,
    part_size: PartSize,
}

/// Limits how many calls work at once.
pub(super) struct Turns {
    permits: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

impl Turns {
    fn new() -> Turns {
        Turns { permits: Arc::new(Semaphore::new(AT_ONCE_MAX)), waiting: Arc::new(Semaphore::new(WAITING_MAX)) }
    }

    /// Waits for a permit, which is returned when dropped.
    pub(super) async fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        let busy = || EngineError::Overloaded(Overload::Snapshots).into();
        let _waiting = Arc::clone(&self.waiting).try_acquire_owned().map_err(|_| busy())?;
        Arc::clone(&self.permits).acquire_owned().await.map_err(|_| busy())
    }

    fn are_awaited(&self) -> bool {
        self.waiting.available_permits() < WAITING_MAX
    }
}

impl SnapshotStore {
    /// Opens the store and deletes the unfinished files that ended processes of this node have left.
    pub fn open(
        root: PathBuf,
        place: SnapshotPlace,
        url_rules: Option<UrlRules>,
        reserve_bytes: u64,
        node_id: u64,
    ) -> io::Result<SnapshotStore> {
        let work = WorkDirectory::open(&root.join(WORK_FOLDER), node_id)?;
        quiver_tls::install_provider();
        let (place, bucket) = match place {
            SnapshotPlace::Local => (Place::Directory(root.clone()), None),
            SnapshotPlace::S3(settings) => {
                let part_size = PartSize::of_stream(settings.endpoint_url.as_deref());
                (Place::bucket(&settings)?, Some(Bucket { address: settings.url(), part_size }))
            }
        };
        let (turns, downloads) = (Turns::new(), Arc::new(Turns::new()));
        let sending = Arc::new(Semaphore::new(AT_ONCE_MAX));
        let merging = Mutex::default();
        Ok(SnapshotStore { root, work, place, bucket, url_rules, reserve_bytes, turns, downloads, sending, merging })
    }

    /// Waits for a permit to work on a snapshot, which is returned when dropped.
    pub async fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.turns.permit().await
    }

    /// Writes a snapshot of `source`.
    pub(super) async fn save(&self, owner: &SnapshotOwner, source: Source) -> Result<SnapshotDescription, Error> {
        let (name, catalog) = (owner.new_name(), self.catalog(owner));
        let checksum = match &self.bucket {
            None => {
                let (part, path) = (self.new_part().map_err(super::failed)?, self.folder(owner).join(&name));
                joined(task::spawn_blocking(move || save_as_file(source, part, &path)).await)?
            }
            Some(bucket) => upload_to(&catalog.0, &name, bucket.part_size, source).await?,
        };
        catalog.describe(&name, checksum).await.map_err(super::failed)
    }

    /// Returns the finished snapshots of an owner.
    pub(super) fn catalog(&self, owner: &SnapshotOwner) -> Catalog {
        Catalog(self.place.within(&owner.folders))
    }

    /// Compares the snapshots in the folder with their checksums. Returns those that do not match or cannot be read. `read` is
    /// told how many bytes were read, and returns whether to go on.
    pub fn damaged_files(&self, read: &mut dyn FnMut(u64) -> bool) -> Vec<PathBuf> {
        let (mut damaged, mut folders) = (Vec::new(), vec![self.root.clone()]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                let path = entry.path();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    folders.extend((path != self.root.join(WORK_FOLDER)).then_some(path));
                } else if path.to_str().is_some_and(|name| name.ends_with(SUFFIX)) && is_damaged(&path, read) {
                    damaged.push(path);
                }
            }
        }
        damaged
    }

    fn folder(&self, owner: &SnapshotOwner) -> PathBuf {
        owner.folders.iter().fold(self.root.clone(), |path, part| path.join(part))
    }

    /// Finds a file by its path, which may begin in the snapshots folder, or by its `file://` address. With a bucket these, or
    /// `s3://BUCKET/KEY`, give the key of the object.
    pub(super) fn locate(&self, location: &str) -> Result<Located, Error> {
        let outside = || Error::SnapshotOutside { location: location.to_owned(), place: self.shown_place() };
        match &self.bucket {
            None => {
                let root = fs::canonicalize(&self.root).map_err(|_| outside())?;
                // A relative path may begin in the working directory, also behind `file://`.
                let as_it_is = fs::canonicalize(location.strip_prefix("file://").unwrap_or(location));
                let path = match as_it_is.ok().filter(|path| path.starts_with(&root)) {
                    Some(path) => path,
                    None => self.own_path(local_path(location)?.ok_or_else(outside)?),
                };
                // A missing file is judged by its nearest existing folder, so that the answer does not reveal which files exist
                // outside of the snapshots folder.
                let found = path.ancestors().find_map(|part| Some((part == path, fs::canonicalize(part).ok()?)));
                let (is_whole, found) = found.ok_or_else(outside)?;
                if !found.starts_with(&root) || found.starts_with(root.join(WORK_FOLDER)) {
                    return Err(outside());
                }
                match is_whole && found.is_file() {
                    true => Ok(Located::File(found)),
                    false => Err(self.missing(location)),
                }
            }
            Some(bucket) => {
                let path = self.own_path(PathBuf::from(location.strip_prefix("file://").unwrap_or(location)));
                let inside = || path.strip_prefix(&self.root).ok()?.to_str();
                let key = location.strip_prefix(&bucket.address).and_then(|rest| rest.strip_prefix('/'));
                let key = key.or_else(inside).ok_or_else(outside)?;
                let is_snapshot = key.rsplit('/').next().is_some_and(is_name);
                let is_plain = key.split('/').all(|part| !part.is_empty() && part != "." && part != "..");
                match is_plain {
                    true if is_snapshot => Ok(Located::Object(key.to_owned())),
                    true => Err(self.missing(location)),
                    false => Err(outside()),
                }
            }
        }
    }

    /// `path`, in the snapshots folder if it is in [`FOLDER_OF_QDRANT`], or relative and does not begin with the folder.
    fn own_path(&self, path: PathBuf) -> PathBuf {
        let inside = path.strip_prefix(&self.root).or_else(|_| path.strip_prefix(FOLDER_OF_QDRANT));
        self.root.join(inside.unwrap_or(&path))
    }

    /// The folder or bucket, for errors.
    fn shown_place(&self) -> String {
        self.bucket.as_ref().map_or_else(|| self.root.display().to_string(), |bucket| bucket.address.clone())
    }

    fn missing(&self, location: &str) -> Error {
        Error::SnapshotMissing { location: location.to_owned(), place: self.shown_place() }
    }

    /// Downloads an object of the bucket into an unfinished file.
    pub(super) async fn fetch(&self, key: &str) -> Result<Part, Error> {
        let body = Catalog(self.place.clone()).open_location(key).await.map_err(super::failed)?;
        let mut chunks = body.ok_or_else(|| self.missing(key))?.chunks;
        let mut receiving = self.receive()?;
        while let Some(chunk) = chunks.next().await {
            receiving.write(chunk.map_err(super::failed)?).await?;
        }
        receiving.finish().await
    }

    /// A new unfinished file for an upload or download.
    pub(super) fn receive(&self) -> Result<Receiving, Error> {
        let mut part = self.new_part().map_err(super::failed)?;
        let (sender, mut chunks) = mpsc::channel::<Vec<u8>>(CHUNKS_MAX);
        let writing = task::spawn_blocking(move || {
            while let Some(chunk) = chunks.blocking_recv() {
                part.write_all(&chunk)?;
            }
            Ok(part)
        });
        Ok(Receiving { chunks: sender, writing })
    }

    /// A new folder for unfinished files of about this size; deleted when it is dropped.
    pub(crate) fn new_folder(&self, bytes: u64) -> Result<TempDir, Error> {
        let work = self.work.create().map_err(super::failed)?;
        if free_bytes(work).map_err(super::failed)? < self.reserve_bytes.saturating_add(bytes) {
            return Err(super::out_of_disk(work));
        }
        self.new_folder_to_make_room()
    }

    /// Like [`SnapshotStore::new_folder`], for files that may use a part of the disk's reserve. Their writer must check the free space.
    pub(crate) fn new_folder_to_make_room(&self) -> Result<TempDir, Error> {
        self.work.create().and_then(tempfile::tempdir_in).map_err(super::failed)
    }

    fn new_part(&self) -> io::Result<Part> {
        let path = self.work.create()?.join(format!("{}{PART_SUFFIX}", Uuid::new_v4()));
        let mut part = Part { file: File::create(&path)?, path, reserve_bytes: self.reserve_bytes, unchecked_bytes: 0 };
        part.check_free_space()?;
        Ok(part)
    }
}

/// The path that a path or `file://` address stands for; `None`: it is another address. Clients may or may not percent-encode it.
fn local_path(location: &str) -> Result<Option<PathBuf>, Error> {
    let Some(url) = reqwest::Url::parse(location).ok().filter(|url| url.scheme() == "file") else {
        return Ok((!location.contains("://")).then(|| PathBuf::from(location)));
    };
    let why = "a file's address has its whole path behind `file://`, as in file:///folder/name";
    let decoded = url.to_file_path().map_err(|()| Error::SnapshotUrl { why: why.to_owned() })?;
    let plain = location.strip_prefix("file://").map(PathBuf::from);
    Ok(Some(plain.filter(|path| path.exists()).unwrap_or(decoded)))
}

/// A file or an object that a location stands for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Located {
    File(PathBuf),
    Object(String),
}

/// An unfinished file; deleted when dropped, unless it was renamed.
pub(super) struct Part {
    file: File,
    pub(super) path: PathBuf,
    reserve_bytes: u64,
    /// Bytes written since the free disk space was last checked.
    unchecked_bytes: u64,
}

impl Part {
    /// Opens the file for reading.
    pub(super) fn open(&self) -> io::Result<BufReader<File>> {
        Ok(BufReader::with_capacity(CHUNK_BYTES, File::open(&self.path)?))
    }

    fn check_free_space(&mut self) -> io::Result<()> {
        self.unchecked_bytes = 0;
        if free_bytes(&self.path)? < self.reserve_bytes {
            return Err(io::Error::other(StorageError::OutOfDisk { path: self.path.clone() }));
        }
        Ok(())
    }
}

impl Write for Part {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked_bytes >= ROOM_CHECK_BYTES {
            self.check_free_space()?;
        }
        let written = self.file.write(bytes)?;
        self.unchecked_bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // Fails if the file was renamed. On other errors the next start deletes it.
        let _ = fs::remove_file(&self.path);
    }
}

/// A snapshot that is being received. Its file is deleted if this is dropped before it is finished.
pub struct Receiving {
    chunks: mpsc::Sender<Vec<u8>>,
    writing: JoinHandle<io::Result<Part>>,
}

impl Receiving {
    /// Appends a chunk; waits while the disk is slower than the sender.
    pub async fn write(&mut self, chunk: Vec<u8>) -> Result<(), Error> {
        if self.chunks.send(chunk).await.is_ok() {
            return Ok(());
        }
        // The writer has ended: its error says why.
        match (&mut self.writing).await {
            Ok(Err(error)) => Err(super::failed(error)),
            _ => Err(Error::SnapshotFailed { why: "the file cannot be written".to_owned() }),
        }
    }

    pub(super) async fn finish(self) -> Result<Part, Error> {
        let Receiving { chunks, writing } = self;
        drop(chunks);
        joined(writing.await.map(|outcome| outcome.map_err(SnapshotError::from)))
    }
}

/// Sends what is written through a channel, in chunks.
pub(crate) struct ChunkWriter {
    buffer: Vec<u8>,
    chunks: mpsc::Sender<Vec<u8>>,
    idle_max: Duration,
    runtime: Handle,
    /// How much longer the receiver has taken than [`CHUNK_TIME_MAX`] for each chunk.
    lag: Duration,
    /// Those that a slow receiver gives way to.
    turns: Option<Arc<Turns>>,
}

impl ChunkWriter {
    /// Must be written to on a thread that may block. Dropping it ends the chunks. Writes fail when no chunk is taken for
    /// `idle_max`.
    pub(super) fn new(idle_max: Duration) -> (ChunkWriter, mpsc::Receiver<Vec<u8>>) {
        let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
        let (buffer, runtime) = (Vec::new(), Handle::current());
        (ChunkWriter { buffer, chunks, idle_max, runtime, lag: Duration::ZERO, turns: None }, receiver)
    }

    /// Writes fail, too, if the receiver is slow while others wait for their turn.
    pub(super) fn giving_way_in(self, turns: Arc<Turns>) -> ChunkWriter {
        ChunkWriter { turns: Some(turns), ..self }
    }

    /// Fails if nobody takes the chunks any more.
    pub(super) fn check_receiver(&self) -> io::Result<()> {
        if self.chunks.is_closed() { Err(disconnected()) } else { Ok(()) }
    }

    /// Sends the remaining bytes.
    pub(super) fn finish(mut written: Written<ChunkWriter>) -> Result<Written<()>, SnapshotError> {
        written.out.send_chunk()?;
        Ok(Written { out: (), size: written.size, checksum: written.checksum })
    }

    pub(crate) fn send_chunk(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.buffer);
        let began = Instant::now();
        match self.runtime.block_on(tokio::time::timeout(self.idle_max, self.chunks.send(chunk))) {
            Ok(Ok(())) => self.give_way(began.elapsed()),
            Ok(Err(_)) => Err(disconnected()),
            Err(_) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the receiver of the snapshot took no data for too long"))
            }
        }
    }

    /// Fails if the receiver, which has `taken` so long for a chunk, is slow and others wait.
    fn give_way(&mut self, taken: Duration) -> io::Result<()> {
        self.lag = (self.lag + taken).saturating_sub(CHUNK_TIME_MAX);
        match &self.turns {
            Some(turns) if self.lag > IDLE_MAX && turns.are_awaited() => {
                let what = "the receiver of the snapshot is slow, and others wait for their turn";
                Err(io::Error::new(io::ErrorKind::TimedOut, what))
            }
            _ => Ok(()),
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.get(..CHUNK_BYTES.saturating_sub(self.buffer.len())).unwrap_or(bytes);
        self.buffer.extend_from_slice(taken);
        if self.buffer.len() >= CHUNK_BYTES {
            self.send_chunk()?;
        }
        Ok(taken.len())
    }

    /// Does nothing: chunks have a fixed size.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn disconnected() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the receiver of the snapshot has disconnected")
}

fn checksum_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(CHECKSUM_SUFFIX);
    PathBuf::from(name)
}

/// The checksum beside a snapshot. It is not synced, so after a power failure the file may be empty: then there is none.
fn stored_checksum(path: &Path) -> io::Result<String> {
    match fs::read_to_string(checksum_path(path))?.trim() {
        "" => Err(io::ErrorKind::NotFound.into()),
        checksum => Ok(checksum.to_owned()),
    }
}

fn is_damaged(path: &Path, read: &mut dyn FnMut(u64) -> bool) -> bool {
    let mut compare = || -> io::Result<bool> {
        let checksum = stored_checksum(path)?;
        let (mut file, mut chunk, mut hash) = (File::open(path)?, vec![0; CHUNK_BYTES], Sha256::new());
        loop {
            let length = file.read(&mut chunk)?;
            if length == 0 {
                return Ok(hex(&hash.finalize()) != checksum);
            }
            hash.update(&chunk[..length]);
            if !read(length as u64) {
                return Ok(false);
            }
        }
    };
    // One without a checksum is checked when it is recovered, and one that has been deleted is no damage.
    compare().unwrap_or_else(|error| error.kind() != io::ErrorKind::NotFound)
}

/// Writes a snapshot into `part`, and moves that to `path`. It returns the checksum.
fn save_as_file(source: Source, part: Part, path: &Path) -> Result<String, SnapshotError> {
    let Written { out, checksum, .. } = source.write(BufWriter::with_capacity(CHUNK_BYTES, part))?;
    let part = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    part.file.sync_all()?;
    let folder = path.parent().unwrap_or(path);
    fs::create_dir_all(folder)?;
    let finish = || {
        fs::write(checksum_path(path), &checksum)?;
        fs::rename(&part.path, path)?;
        File::open(folder)?.sync_all()
    };
    if let Err(error) = finish() {
        let _ = fs::remove_file(checksum_path(path));
        return Err(error.into());
    }
    Ok(checksum)
}

/// Uploads a snapshot while it is written, and then its checksum, which it returns.
async fn upload_to(place: &Place, name: &str, part_size: PartSize, source: Source) -> Result<String, SnapshotError> {
    let store = place.store().await?;
    // There is no idle timeout, because the upload has its own and takes no chunks while it sends large parts.
    let (out, mut chunks) = ChunkWriter::new(Duration::MAX);
    let writing = task::spawn_blocking(move || source.write(out).and_then(ChunkWriter::finish));
    let chunks = futures::stream::poll_fn(|context| chunks.poll_recv(context));
    let written = upload(&*store, &name.into(), part_size, chunks, async move { joined(writing.await) }).await??;
    store.put(&checksum_key(name)?, written.checksum.clone().into()).await?;
    Ok(written.checksum)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_snapshot_that_another_call_deletes_meanwhile_is_not_found() {
        let (root, name) = (tempfile::tempdir().unwrap(), "a.snapshot");
        let catalog = Catalog(Place::Directory(root.path().to_owned()));
        for _ in 0..100 {
            fs::write(root.path().join(name), b"whole").unwrap();
            let (first, second, opened) =
                tokio::join!(catalog.delete(name), catalog.delete(name), catalog.open(name, 1));
            assert_ne!(first.unwrap(), second.unwrap());
            opened.unwrap();
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_long_block_is_sent_in_chunks() {
        let (mut writer, mut chunks) = ChunkWriter::new(IDLE_MAX);
        let writing = tokio::task::spawn_blocking(move || writer.write_all(&vec![7; 3 * CHUNK_BYTES]));
        for _ in 0..3 {
            assert_eq!(chunks.recv().await.unwrap().len(), CHUNK_BYTES);
        }
        assert!(chunks.recv().await.is_none());
        writing.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_snapshot_whose_checksum_a_power_failure_has_emptied_is_not_damaged() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a.snapshot");
        let store = SnapshotStore::open(root.path().to_owned(), SnapshotPlace::Local, None, 0, 1).unwrap();
        fs::write(&path, b"whole").unwrap();
        for (checksum, is_damaged) in [("", false), ("00", true)] {
            fs::write(checksum_path(&path), checksum).unwrap();
            assert_eq!(store.damaged_files(&mut |_| true).contains(&path), is_damaged, "{checksum:?}");
            assert_eq!(store.catalog(&SnapshotOwner::node()).list().await.unwrap()[0].checksum.is_some(), is_damaged);
        }
    }

    #[tokio::test]
    async fn a_slow_download_gives_way_to_those_that_wait() {
        let turns = Arc::new(Turns::new());
        let [mut slow, mut fast] = [(); 2].map(|()| ChunkWriter::new(IDLE_MAX).0.giving_way_in(Arc::clone(&turns)));
        let mut held = Vec::new();
        for _ in 0..AT_ONCE_MAX {
            held.push(turns.permit().await.unwrap());
        }
        for _ in 0..100 {
            slow.give_way(2 * CHUNK_TIME_MAX).unwrap();
        }
        let mut waiting = std::pin::pin!(turns.permit());
        assert!(waiting.as_mut().now_or_never().is_none());
        for _ in 0..100 {
            fast.give_way(CHUNK_TIME_MAX).unwrap();
        }
        slow.give_way(Duration::ZERO).unwrap_err();
        held.pop();
        drop(waiting.await.unwrap());
        slow.give_way(Duration::ZERO).unwrap();
    }
}
