//! Copies the points of a parent shard to its children, through the children's logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{StreamExt, TryStreamExt};
use quiver_core::memory::Memory;
use quiver_model::ids::SlotRange;
use quiver_model::{PointId, ShardId};
use quiver_raft::ProposeError;
use quiver_runtime::task;
use quiver_runtime::timing::CHILD_TIMEOUT_MIN;
use quiver_shard::{self as shard, CopyBatch, Outcome, StoredPoint, encode_copy_batch, encode_copy_command};
use quiver_storage::StorageError;
use tokio::sync::Semaphore;

use super::RETRY_AFTER;
use super::hand_off::{HandOff, HandOffEnd};

/// The most points in one entry.
const COPY_POINTS_MAX: usize = 256;
/// Size of one entry in a child's log, unless a single point is larger.
const COPY_ENTRY_BYTES_MAX: usize = 1 << 20;
/// Entries of one parent that are proposed at the same time.
const COPY_ENTRIES_AT_ONCE_MAX: usize = 4;

/// The entries that all parents of a node have in flight take one part in this many of its memory, and at most this size, unless a
/// single point is larger. The encoding, the log and the store each have another copy of them.
const COPY_ONE_IN: u64 = 64;
const COPY_BYTES_MAX: usize = 32 << 20;
/// A large entry gets this much more time, so that it is not sent a second time while the first is still being written.
const BYTES_PER_EXTRA_SECOND: usize = 2 << 20;

/// Limits the memory of all copies of a node. The size of an entry is known only once it has been read, so one is read at a time.
pub(super) struct CopyRoom {
    reading: tokio::sync::Mutex<()>,
    bytes: Arc<Semaphore>,
    bytes_max: usize,
}

impl CopyRoom {
    pub(super) fn new(memory: &Memory) -> CopyRoom {
        let bytes_max = memory.part(COPY_ONE_IN, COPY_BYTES_MAX).max(COPY_ENTRY_BYTES_MAX);
        CopyRoom { reading: tokio::sync::Mutex::default(), bytes: Arc::new(Semaphore::new(bytes_max)), bytes_max }
    }
}

/// A new shard that is being filled.
pub(super) struct Child {
    pub(super) id: ShardId,
    pub(super) range: SlotRange,
    /// Marks this leader's entries in the child's log. Replaced when the outcome of an entry is unknown: entries with the old
    /// token have no effect, however late they are committed.
    pub(super) token: AtomicU64,
    /// Held while the token is replaced.
    renewal: tokio::sync::Mutex<()>,
}

impl Child {
    pub(super) fn new(id: ShardId, range: SlotRange) -> Child {
        Child { id, range, token: AtomicU64::new(fastrand::u64(..)), renewal: tokio::sync::Mutex::default() }
    }
}

impl HandOff {
    pub(super) async fn copy_all(&self) -> Result<(), HandOffEnd> {
        let shard = Arc::clone(&self.shard);
        let ids = blocking(move || Ok(shard.all_ids())).await?;
        let chunks: Vec<Vec<PointId>> = match ids.is_empty() {
            true => vec![Vec::new()],
            false => ids.chunks(COPY_POINTS_MAX).map(<[PointId]>::to_vec).collect(),
        };
        let lasts: Vec<Option<PointId>> = chunks.iter().map(|chunk| chunk.last().cloned()).collect();
        let count = chunks.len();
        let spans = chunks.into_iter().enumerate().map(|(number, ids)| {
            let after = number.checked_sub(1).and_then(|before| lasts.get(before).cloned().flatten());
            let upto = lasts.get(number).cloned().flatten().filter(|_| number + 1 < count);
            async move {
                let (mut after, mut ids) = (after, ids);
                loop {
                    // Points deleted since are among the changes.
                    let (mut points, _, _room) = self.read(&mut ids).await?;
                    let last = if ids.is_empty() { upto.clone() } else { points.last().map(|point| point.id.clone()) };
                    for child in &self.children {
                        let points = points.extract_if(.., |point| child.range.owns(&point.id)).collect();
                        self.copy_batch(child, &CopyBatch::Span { after: after.clone(), upto: last.clone(), points })
                            .await?;
                    }
                    if ids.is_empty() {
                        return Ok::<(), HandOffEnd>(());
                    }
                    after = last;
                }
            }
        });
        let spans: Vec<_> = spans.collect();
        futures::stream::iter(spans).buffer_unordered(COPY_ENTRIES_AT_ONCE_MAX).try_collect().await
    }

    /// Copies the current state of these points, each of which is given once.
    pub(super) async fn copy(&self, ids: Vec<PointId>) -> Result<(), HandOffEnd> {
        let chunks: Vec<Vec<PointId>> = ids.chunks(COPY_POINTS_MAX).map(<[PointId]>::to_vec).collect();
        let copies = chunks.into_iter().map(|mut ids| async move {
            while !ids.is_empty() {
                let (mut points, gone, _room) = self.read(&mut ids).await?;
                for child in &self.children {
                    let points: Vec<_> = points.extract_if(.., |point| child.range.owns(&point.id)).collect();
                    let gone: Vec<_> = gone.iter().filter(|id| child.range.owns(id)).cloned().collect();
                    if !points.is_empty() || !gone.is_empty() {
                        self.copy_batch(child, &CopyBatch::Changes(points, gone)).await?;
                    }
                }
            }
            Ok::<(), HandOffEnd>(())
        });
        let copies: Vec<_> = copies.collect();
        futures::stream::iter(copies).buffer_unordered(COPY_ENTRIES_AT_ONCE_MAX).try_collect().await
    }

    /// Takes as many of the first `ids` as fit into one entry. Returns their points as the children store them, and the IDs that are missing.
    /// The last value holds their [room](CopyRoom).
    async fn read(
        &self,
        ids: &mut Vec<PointId>,
    ) -> Result<(Vec<StoredPoint>, Vec<PointId>, impl Sized + use<>), HandOffEnd> {
        let _reading = self.room.reading.lock().await;
        // While a large point has all the room, the next one is not read yet.
        drop(self.room.bytes.acquire().await);
        let (shard, conversion, wanted) = (Arc::clone(&self.shard), Arc::clone(&self.conversion), ids.clone());
        let (points, missing) = blocking(move || {
            let (mut points, missing) = shard.read_stored(&wanted, COPY_ENTRY_BYTES_MAX)?;
            points.iter_mut().for_each(|point| conversion.apply(&mut point.vectors));
            Ok((points, missing))
        })
        .await?;
        ids.drain(..points.len() + missing.len());
        let bytes = points.iter().map(StoredPoint::bytes).sum::<usize>().min(self.room.bytes_max);
        Ok((points, missing, Arc::clone(&self.room.bytes).acquire_many_owned(bytes as u32).await))
    }

    /// Returns once the child has applied it.
    pub(super) async fn copy_batch(&self, child: &Child, copy_batch: &CopyBatch) -> Result<(), HandOffEnd> {
        loop {
            let token = child.token.load(Ordering::Acquire);
            match self.propose(child, encode_copy_batch(self.running.id, token, copy_batch)).await? {
                Some(Outcome { refused: None, .. }) => return Ok(()),
                Some(_) => {
                    // Another task may have replaced the token.
                    let _renewal = child.renewal.lock().await;
                    if child.token.load(Ordering::Acquire) == token {
                        return Err(HandOffEnd::Superseded);
                    }
                }
                None => self.renew_token(child, token).await?,
            }
        }
    }

    /// Replaces the child's token, so that entries with the old one have no effect.
    async fn renew_token(&self, child: &Child, token: u64) -> Result<(), HandOffEnd> {
        let _renewal = child.renewal.lock().await;
        if child.token.load(Ordering::Acquire) == token {
            let round = *self.round.lock();
            let new = fastrand::u64(..);
            self.attach_as(child, round, new, Some(token)).await?;
            child.token.store(new, Ordering::Release);
        }
        Ok(())
    }

    pub(super) async fn attach(&self, child: &Child, round: u32, after: Option<u64>) -> Result<(), HandOffEnd> {
        self.attach_as(child, round, child.token.load(Ordering::Acquire), after).await
    }

    async fn attach_as(&self, child: &Child, round: u32, token: u64, after: Option<u64>) -> Result<(), HandOffEnd> {
        let (source, share, claim) = (self.running.id, self.share, self.claim);
        let attach = shard::CopyCommand::Attach { source, share, claim, round, token, after };
        loop {
            match self.propose(child, encode_copy_command(&attach)).await? {
                Some(Outcome { refused: None, .. }) => return Ok(()),
                Some(_) => return Err(HandOffEnd::Superseded),
                // Attaching is idempotent.
                None => {}
            }
        }
    }

    /// `None`: the outcome is unknown; it may still be applied later.
    async fn propose(&self, child: &Child, command: Vec<u8>) -> Result<Option<Outcome>, HandOffEnd> {
        let command = Bytes::from(command);
        loop {
            self.now()?;
            let collection = self.control.current_resharding(self.id).ok_or(HandOffEnd::Over)?.0;
            if let Ok(shard_route) = self.control.shard_route(&collection, child.id) {
                if let Some(running) = shard_route.local() {
                    // For a child on another node its leader applies the back-pressure.
                    let until = Some(Instant::now() + CHILD_TIMEOUT_MIN);
                    let _ = self.control.wait_for_index(running, until).await;
                }
                let extra = Duration::from_secs((command.len() / BYTES_PER_EXTRA_SECOND) as u64);
                let child_timeout = *self.child_timeout.lock() + extra;
                let proposed = tokio::time::timeout(child_timeout, shard_route.propose(command.clone()));
                tracing::debug!(shard = %child.id, bytes = command.len(), "resharding: copying points to a new shard");
                match proposed.await.unwrap_or_else(|_| Err(self.child_timed_out(child.id))) {
                    Ok((_, outcome)) => return Ok(Some(outcome)),
                    Err(error @ ProposeError::Unknown { .. }) => {
                        tracing::info!(shard = %child.id, %error, "resharding: resending a batch whose outcome is unknown");
                        return Ok(None);
                    }
                    // Certainly not applied.
                    Err(error) => {
                        tracing::debug!(shard = %child.id, %error, "resharding: a new shard does not accept points yet")
                    }
                }
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Runs `work` on a thread that may block: one task serves all parents.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, HandOffEnd> {
    match task::spawn_blocking(work).await {
        Ok(done) => Ok(done?),
        Err(error) => Err(HandOffEnd::Failed(error.to_string())),
    }
}
