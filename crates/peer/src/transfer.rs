//! Sends and receives snapshots: files in chunks, with a rate limit and checksums, resumable after an interruption.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_raft::SnapshotFiles;
use quiver_runtime::task;
use tempfile::TempDir;
use tokio::fs;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::client::Client;
use crate::pb;

/// Bytes per chunk.
const PART_BYTES: usize = 1 << 20;
/// Chunks that are read ahead of the network.
const PARTS_AHEAD: usize = 4;
/// How often an interrupted transfer is retried, and the wait before each retry.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_WAIT: Duration = Duration::from_millis(500);
/// Snapshots that wait for their senders to begin or to go on; the senders of others retry later. Those that are arriving do not
/// count: each node sends only a few at a time, and to refuse one wastes the export of a whole shard.
const WAITING_MAX: usize = 8;
/// Most files in one snapshot.
const FILES_MAX: usize = 4_096;

/// The most bytes per second, and how long the receiver may take nothing.
pub(crate) type Limits = (u64, Duration);

/// Sends the files. Returns the receiver's answer once they are installed.
pub(crate) async fn send(
    mut client: Client,
    (to, shard): (u64, ShardId),
    head: Vec<u8>,
    files: SnapshotFiles,
    limits: Limits,
) -> Result<pb::Answer, Status> {
    let folder = files.path().to_owned();
    let listed = task::spawn_blocking(move || list(&folder)).await;
    let listed = listed.map_err(|error| Status::internal(error.to_string()))?.map_err(failed)?;
    let paths: Vec<PathBuf> = listed.iter().map(|file| files.path().join(&file.name)).collect();
    let transfer = uuid::Uuid::new_v4().to_string();
    let offer = pb::SnapshotOffer { transfer, shard: shard.0, head, files: listed, to };
    let (mut files, mut attempt) = (Some(files), 0);
    loop {
        match send_rest(&mut client, &offer, &paths, limits, &mut files).await {
            Err(status) if is_retryable(&status) && attempt < ATTEMPTS_MAX && files.is_some() => {
                attempt += 1;
                tracing::info!(%shard, node = to, %status, attempt, "a snapshot transfer was interrupted; resuming it");
                tokio::time::sleep(ATTEMPT_WAIT).await;
            }
            outcome => return outcome,
        }
    }
}

fn is_retryable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled | Code::DataLoss)
}

fn failed(error: io::Error) -> Status {
    match error.kind() {
        io::ErrorKind::StorageFull => Status::resource_exhausted(error.to_string()),
        _ => Status::internal(error.to_string()),
    }
}

/// The files of a folder, by name.
fn list(folder: &Path) -> io::Result<Vec<pb::SnapshotFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|_| io::Error::other("a file name is not UTF-8"))?;
        let (size, crc32) = sum(&entry.path())?;
        files.push(pb::SnapshotFile { name, size, crc32 });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Length and CRC-32 of a file.
fn sum(path: &Path) -> io::Result<(u64, u32)> {
    let (mut file, mut bytes) = (File::open(path)?, vec![0; PART_BYTES]);
    let (mut size, mut crc) = (0, crc32fast::Hasher::new());
    loop {
        let read = file.read(&mut bytes)?;
        if read == 0 {
            return Ok((size, crc.finalize()));
        }
        size += read as u64;
        crc.update(&bytes[..read]);
    }
}

/// Takes `files` when they are not needed any more, and the answer is still to come.
async fn send_rest(
    client: &mut Client,
    offer: &pb::SnapshotOffer,
    paths: &[PathBuf],
    limits: Limits,
    files: &mut Option<SnapshotFiles>,
) -> Result<pb::Answer, Status> {
    let (_, silence_max) = limits;
    let offered = timeout(silence_max, client.offer_snapshot(offer.clone())).await;
    let held = offered.map_err(|_| failed(silence()))??.into_inner().lengths;
    let (parts, sending) = mpsc::channel(PARTS_AHEAD);
    let mut answer = pin!(client.send_snapshot(Request::new(tokio_stream(sending))));
    tokio::select! {
        refusal = &mut answer => return refusal.map(Response::into_inner),
        read = read_parts(&offer.transfer, paths, &held, limits, parts) => read.map_err(failed)?,
    }
    if let Ok(answer) = timeout(silence_max, &mut answer).await {
        return answer.map(Response::into_inner);
    }
    // Installing has no end while the other disk is full, and other snapshots must not wait for that. If the connection breaks
    // from now on, all is sent again.
    drop(files.take());
    answer.await.map(Response::into_inner)
}

fn tokio_stream<T: Send + 'static>(receiver: mpsc::Receiver<T>) -> impl futures::Stream<Item = T> + Send + 'static {
    futures::stream::unfold(receiver, |mut receiver| async move { receiver.recv().await.map(|item| (item, receiver)) })
}

/// Fails if the parts are not taken.
pub(crate) async fn read_parts(
    transfer: &str,
    paths: &[PathBuf],
    held: &[u64],
    (pace, silence_max): Limits,
    parts: mpsc::Sender<pb::SnapshotPart>,
) -> io::Result<()> {
    let (begin, mut sent) = (Instant::now(), 0u64);
    for (place, path) in paths.iter().enumerate() {
        let mut offset = held.get(place).copied().unwrap_or(0);
        let mut file = fs::File::open(path).await?;
        file.seek(io::SeekFrom::Start(offset)).await?;
        loop {
            let mut bytes = Vec::with_capacity(PART_BYTES);
            if (&mut file).take(PART_BYTES as u64).read_to_end(&mut bytes).await? == 0 {
                break;
            }
            let len = bytes.len() as u64;
            let part = pb::SnapshotPart { transfer: transfer.to_owned(), file: place as u32, offset, bytes };
            if !hand_over(part, &parts, silence_max).await? {
                // The call has ended; its status has the reason.
                return Ok(());
            }
            (offset, sent) = (offset + len, sent + len);
            tokio::time::sleep_until(begin + Duration::from_secs_f64(sent as f64 / pace.max(1) as f64)).await;
        }
    }
    // The receiver needs at least one part, which names the transfer, even if it has all files already.
    let part = pb::SnapshotPart { transfer: transfer.to_owned(), file: u32::MAX, offset: 0, bytes: Vec::new() };
    hand_over(part, &parts, silence_max).await.map(|_| ())
}

/// Waits until there is room for the part. False: the call has ended.
async fn hand_over(
    part: pb::SnapshotPart,
    parts: &mpsc::Sender<pb::SnapshotPart>,
    silence_max: Duration,
) -> io::Result<bool> {
    timeout(silence_max, parts.send(part)).await.map(|sent| sent.is_ok()).map_err(|_| silence())
}

fn silence() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the snapshot transfer to the other node has stalled")
}

/// A completely received snapshot.
pub(crate) struct Received {
    pub(crate) shard: ShardId,
    pub(crate) head: Vec<u8>,
    pub(crate) files: TempDir,
}

/// Snapshots that are being received.
pub(crate) struct Inbox {
    /// Those that wait for their senders, by transfer id. Held briefly; a transfer is removed while data is being written to it.
    transfers: Mutex<HashMap<String, Incoming>>,
    silent_max: Duration,
}

struct Incoming {
    offer: pb::SnapshotOffer,
    files: TempDir,
    last_data: Instant,
}

impl Inbox {
    /// Drops transfers without data for `silent_max`.
    pub(crate) fn new(silent_max: Duration) -> Inbox {
        Inbox { transfers: Mutex::default(), silent_max }
    }

    /// Returns how much of an offered snapshot has been received already. `folder` creates the folder for a new one.
    pub(crate) async fn offer(
        self: &Arc<Inbox>,
        offer: pb::SnapshotOffer,
        folder: impl FnOnce() -> io::Result<TempDir>,
    ) -> Result<pb::SnapshotHeld, Status> {
        let is_plain =
            |name: &str| !name.is_empty() && name.len() <= 255 && !name.contains(['/', '\0']) && name != "..";
        if offer.files.len() > FILES_MAX || !offer.files.iter().all(|file| is_plain(&file.name) && file.name != ".") {
            return Err(Status::invalid_argument("invalid file names in a snapshot"));
        }
        let known = self.transfers.lock().remove(&offer.transfer).filter(|known| known.offer == offer);
        let mut incoming = match known {
            Some(incoming) => incoming,
            None => Incoming { files: folder().map_err(failed)?, last_data: Instant::now(), offer },
        };
        incoming.last_data = Instant::now();
        let mut lengths = Vec::with_capacity(incoming.offer.files.len());
        for file in &incoming.offer.files {
            lengths.push(fs::metadata(incoming.files.path().join(&file.name)).await.map_or(0, |held| held.len()));
        }
        self.keep(incoming)?;
        Ok(pb::SnapshotHeld { lengths })
    }

    /// Keeps a transfer until its sender goes on or has been silent for too long: the files may be as large as a shard.
    fn keep(self: &Arc<Inbox>, incoming: Incoming) -> Result<(), Status> {
        let mut transfers = self.transfers.lock();
        if transfers.len() >= WAITING_MAX {
            return Err(Status::unavailable("too many snapshots wait for their senders"));
        }
        transfers.insert(incoming.offer.transfer.clone(), incoming);
        drop(transfers);
        let (inbox, silent_max) = (Arc::downgrade(self), self.silent_max);
        task::spawn(async move {
            tokio::time::sleep(silent_max).await;
            if let Some(inbox) = inbox.upgrade() {
                inbox.transfers.lock().retain(|_, transfer| transfer.last_data.elapsed() < silent_max);
            }
        });
        Ok(())
    }

    /// Receives parts until the stream ends, then verifies the files. An interrupted transfer is kept for a retry.
    pub(crate) async fn receive(self: &Arc<Inbox>, mut parts: Streaming<pb::SnapshotPart>) -> Result<Received, Status> {
        let first = parts.message().await?.ok_or_else(|| Status::invalid_argument("no part"))?;
        let unknown = || Status::not_found("unknown snapshot transfer");
        let mut incoming = self.transfers.lock().remove(&first.transfer).ok_or_else(unknown)?;
        let parts = futures::stream::once(std::future::ready(Ok(first))).chain(parts);
        if let Err(status) = write_parts(&incoming, parts).await {
            // On a full disk the sender starts over, and the node needs the space.
            if status.code() != Code::ResourceExhausted {
                incoming.last_data = Instant::now();
                self.keep(incoming)?;
            }
            return Err(status);
        }
        let Incoming { offer, files, .. } = incoming;
        let (files, wanted) = (Arc::new(files), offer.files.clone());
        let checked = Arc::clone(&files);
        let check = move || wanted.iter().try_for_each(|file| check(checked.path(), file));
        task::spawn_blocking(check).await.map_err(|error| Status::internal(error.to_string()))??;
        let files = Arc::into_inner(files).ok_or_else(|| Status::internal("the files are in use"))?;
        Ok(Received { shard: ShardId(offer.shard), head: offer.head, files })
    }
}

async fn write_parts(
    incoming: &Incoming,
    parts: impl futures::Stream<Item = Result<pb::SnapshotPart, Status>>,
) -> Result<(), Status> {
    let mut parts = std::pin::pin!(parts);
    let mut open: Option<(u32, fs::File, u64)> = None;
    while let Some(part) = parts.next().await {
        let part = part?;
        let Some(wanted) = incoming.offer.files.get(part.file as usize) else { continue };
        if open.as_ref().is_none_or(|(place, ..)| *place != part.file) {
            let path = incoming.files.path().join(&wanted.name);
            let file = fs::OpenOptions::new().create(true).append(true).open(path).await.map_err(failed)?;
            let held = file.metadata().await.map_err(failed)?.len();
            open = Some((part.file, file, held));
        }
        let Some((_, file, held)) = &mut open else { continue };
        if part.offset != *held || *held + part.bytes.len() as u64 > wanted.size {
            return Err(Status::invalid_argument("a snapshot part has the wrong offset"));
        }
        file.write_all(&part.bytes).await.map_err(failed)?;
        // Flushed, so that the file's length is right if the transfer is interrupted.
        file.flush().await.map_err(failed)?;
        *held += part.bytes.len() as u64;
    }
    Ok(())
}

fn check(folder: &Path, wanted: &pb::SnapshotFile) -> Result<(), Status> {
    let path = folder.join(&wanted.name);
    let (size, crc32) = match sum(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => (0, 0),
        summed => summed.map_err(failed)?,
    };
    if size == 0 && wanted.size == 0 {
        // Empty files have no parts.
        return File::create(&path).map(|_| ()).map_err(failed);
    }
    if (size, crc32) != (wanted.size, wanted.crc32) {
        return Err(Status::aborted(format!("wrong checksum of snapshot file {}", wanted.name)));
    }
    Ok(())
}
