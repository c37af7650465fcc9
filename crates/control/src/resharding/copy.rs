//! Copies the points of a parent shard to its children, through the children's logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{StreamExt, TryStreamExt};
use quiver_cluster::ReshardingCommand;
use quiver_core::memory::Memory;
use quiver_model::ids::SlotRange;
use quiver_model::{PointId, ShardId};
use quiver_raft::ProposeError;
use quiver_runtime::task;
use quiver_runtime::timing::CHILD_TIMEOUT_MIN;
use quiver_shard::{self as shard, CopyBatch, Outcome, StoredPoint, encode_copy_batch, encode_copy_command};
use quiver_storage::StorageError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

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
/// A node holds a point this many times while it is copied.
const POINT_COPIES: u64 = 6;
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

/// The points of one entry, as the children store them.
struct Part {
    points: Vec<StoredPoint>,
    missing: Vec<PointId>,
    /// Its last point, unless it has all the IDs that were left.
    end: Option<PointId>,
    _room: Option<OwnedSemaphorePermit>,
}

impl Part {
    fn take_points_of(&mut self, child: &Child) -> Vec<StoredPoint> {
        self.points.extract_if(.., |point| child.range.owns(&point.id)).collect()
    }
}

/// Why a batch with this token has to be sent again.
enum Failure {
    Refused(u64),
    /// It may still be applied later.
    Unknown(u64),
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
                    let span = |child: &Child, part: &mut Part| {
                        let upto = part.end.clone().or_else(|| upto.clone());
                        Some(CopyBatch::Span { after: after.clone(), upto, points: part.take_points_of(child) })
                    };
                    let last = self.copy_part(&mut ids, span).await?;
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
                let changes = |child: &Child, part: &mut Part| {
                    let points = part.take_points_of(child);
                    let gone: Vec<_> = part.missing.iter().filter(|id| child.range.owns(id)).cloned().collect();
                    (!points.is_empty() || !gone.is_empty()).then_some(CopyBatch::Changes(points, gone))
                };
                self.copy_part(&mut ids, changes).await?;
            }
            Ok::<(), HandOffEnd>(())
        });
        let copies: Vec<_> = copies.collect();
        futures::stream::iter(copies).buffer_unordered(COPY_ENTRIES_AT_ONCE_MAX).try_collect().await
    }

    /// Copies and removes as many of the first `ids` as fit into one entry, and returns the [end](Part::end) of that part.
    ///
    /// A part holds room that other copies need, so it is dropped while a child does not respond, and read again afterwards.
    async fn copy_part(
        &self,
        ids: &mut Vec<PointId>,
        batch_for: impl Fn(&Child, &mut Part) -> Option<CopyBatch>,
    ) -> Result<Option<PointId>, HandOffEnd> {
        'reading: loop {
            for child in &self.children {
                drop(child.renewal.lock().await);
            }
            let mut part = self.read(ids).await?;
            let id_count = part.points.len() + part.missing.len();
            for child in &self.children {
                if let Some(batch) = batch_for(child, &mut part)
                    && let Some(failure) = self.send(child, batch).await?
                {
                    drop(part);
                    self.recover(child, failure).await?;
                    continue 'reading;
                }
            }
            ids.drain(..id_count);
            return Ok(part.end);
        }
    }

    /// Reads as many of the first `ids` as fit into one entry. It aborts the resharding if a point is too large for this node.
    async fn read(&self, ids: &[PointId]) -> Result<Part, HandOffEnd> {
        let reading = self.room.reading.lock().await;
        // While a large point has all the room, the next one is not read yet.
        drop(self.room.bytes.acquire().await);
        let (shard, conversion, wanted) = (Arc::clone(&self.shard), Arc::clone(&self.conversion), ids.to_vec());
        let (points, missing) = blocking(move || {
            let (mut points, missing) = shard.read_stored(&wanted, COPY_ENTRY_BYTES_MAX)?;
            points.iter_mut().for_each(|point| conversion.apply(&mut point.vectors));
            Ok((points, missing))
        })
        .await?;
        let bytes: usize = points.iter().map(StoredPoint::bytes).sum();
        if let [point] = points.as_slice()
            && POINT_COPIES * bytes as u64 > self.control.memory.limit_bytes()
        {
            let needed_mib = (POINT_COPIES * bytes as u64) >> 20;
            let why = format!("copying the point {} needs a memory limit of {needed_mib} MiB", point.id);
            drop((points, reading));
            tracing::error!(shard = %self.running.id, why, "aborting a copy or resharding");
            self.report(ReshardingCommand::Abort { id: self.id }).await?;
            return Err(HandOffEnd::Failed(why));
        }
        let end = points.last().filter(|_| points.len() + missing.len() < ids.len()).map(|point| point.id.clone());
        let room = Arc::clone(&self.room.bytes).acquire_many_owned(bytes.min(self.room.bytes_max) as u32).await;
        Ok(Part { points, missing, end, _room: room.ok() })
    }

    /// Returns once the child is sealed.
    pub(super) async fn seal(&self, child: &Child) -> Result<(), HandOffEnd> {
        while let Some(failure) = self.send(child, CopyBatch::Seal).await? {
            self.recover(child, failure).await?;
        }
        Ok(())
    }

    /// Proposes a batch, for a limited time. It returns `None` once the child has applied it.
    async fn send(&self, child: &Child, batch: CopyBatch) -> Result<Option<Failure>, HandOffEnd> {
        let token = child.token.load(Ordering::Acquire);
        let command = encode_copy_batch(self.running.id, token, &batch);
        drop(batch);
        Ok(match self.propose(child, command).await? {
            Some(Outcome { refused: None, .. }) => None,
            Some(_) => Some(Failure::Refused(token)),
            None => Some(Failure::Unknown(token)),
        })
    }

    /// Waits until a child can be sent a batch again.
    async fn recover(&self, child: &Child, failure: Failure) -> Result<(), HandOffEnd> {
        match failure {
            Failure::Unknown(token) => self.renew_token(child, token).await,
            Failure::Refused(token) => {
                // Another task may have replaced the token.
                let _renewal = child.renewal.lock().await;
                if child.token.load(Ordering::Acquire) == token { Err(HandOffEnd::Superseded) } else { Ok(()) }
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

    /// It returns `None` if the outcome is unknown, so that it may still be applied later, or if the child has not accepted it in time.
    async fn propose(&self, child: &Child, command: Vec<u8>) -> Result<Option<Outcome>, HandOffEnd> {
        let (command, began) = (Bytes::from(command), Instant::now());
        while began.elapsed() < CHILD_TIMEOUT_MIN {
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
        Ok(None)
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
