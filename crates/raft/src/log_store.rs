//! One group's log and vote in the node's shared [`LogDb`], behind openraft's storage traits.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_storage::{LogDb, StorageError};
use tokio::sync::{mpsc, oneshot};

use crate::applier::Progress;
use crate::encoding::{self, EncodedEntry, Entry, LogId, Types, Vote};
use crate::entry_memory::{EntryMemory, Share, large_bytes};
use crate::flusher::Flusher;
use crate::runtime;

/// Bytes of entries read into memory at once when they are applied or sent.
const READ_BYTES_MAX: u64 = 4 << 20;
/// An append with more bytes than this is written, read and encoded on a blocking thread. For less, changing threads costs more than it saves.
pub(crate) const LARGE_BYTES: usize = 256 << 10;

/// A handle on one group's log. openraft's log readers are clones of it.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub(crate) shard: ShardId,
    pub(crate) logs: Arc<LogDb>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) memory: Arc<EntryMemory>,
    /// Held by everything that uses the group's storage; stopping the group waits until all of them are dropped.
    pub(crate) in_use: mpsc::Sender<()>,
}

/// Wraps an error for openraft, whose traits return `io::Error`.
pub(crate) fn io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

impl LogStore {
    /// Retries while the disk is full, which takes another user of the disk to fill the reserve: an error would end the
    /// group.
    async fn retry_while_disk_full(&self, write: impl Fn() -> Result<(), StorageError>) -> io::Result<()> {
        self.progress.retry_while_disk_full(|| std::future::ready(Ok(write()))).await
    }

    /// Accesses the log. If the entries are large, that happens on a blocking thread, so that it delays no messages.
    async fn access<T: Send + 'static>(
        &self,
        is_large: bool,
        work: impl FnOnce(&LogStore) -> T + Send + 'static,
    ) -> io::Result<T> {
        if !is_large {
            return Ok(work(self));
        }
        let store = self.clone();
        runtime::spawn_blocking(move || work(&store)).await.map_err(io_error)
    }

    async fn entries(&self, indexes: Range<u64>, bytes_max: u64) -> io::Result<Vec<Entry>> {
        if indexes.start < self.progress.large_end.load(Ordering::Relaxed) {
            return self.memory.read((self.shard, self.in_use.clone()), indexes, bytes_max).await;
        }
        let records = self.logs.read(self.shard, indexes, bytes_max).map_err(io_error)?;
        records.into_iter().map(encoding::decode_entry).collect()
    }

    /// Reads the next entries to apply. If they are large, `held` gets their share of the memory.
    async fn entries_to_apply(&self, indexes: Range<u64>, held: &Mutex<Option<Share>>) -> io::Result<Vec<Entry>> {
        let entries = self.entries(indexes.clone(), READ_BYTES_MAX).await?;
        // While it waits for another share, the applier still has earlier entries. So it keeps one that is nearly large enough.
        let is_covered = |bytes| held.lock().as_ref().is_some_and(|share| self.memory.applying.covers(share, bytes));
        let Some(bytes) = large_bytes(&entries).filter(|bytes| !is_covered(bytes / 2)) else { return Ok(entries) };
        // Groups that kept their shares while they wait for the next ones could block each other forever.
        *held.lock() = None;
        let (share, entries) = match self.memory.applying.try_take(bytes) {
            Some(share) => (share, entries),
            None => {
                drop(entries);
                (self.memory.applying.take(bytes).await?, self.entries(indexes, READ_BYTES_MAX).await?)
            }
        };
        *held.lock() = Some(share);
        Ok(entries)
    }
}

fn purged(logs: &LogDb, shard: ShardId) -> io::Result<Option<LogId>> {
    let mark = logs.purge_mark(shard).map_err(io_error)?;
    mark.as_deref().map(encoding::decode_log_id).transpose()
}

/// The last entry of a group's log, which may have been purged.
pub(crate) fn last_log_id(logs: &LogDb, shard: ShardId) -> io::Result<Option<LogId>> {
    let present = logs.bounds(shard).indexes;
    let last = match present.end.checked_sub(1) {
        Some(last) if !present.is_empty() => logs.read(shard, last..present.end, u64::MAX).map_err(io_error)?.pop(),
        _ => None,
    };
    match last {
        Some(record) => Ok(Some(encoding::decode_entry(record)?.log_id)),
        None => purged(logs, shard),
    }
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        // openraft looks only for IDs and memberships here, 64 entries at a time, whose commands could take gigabytes. It would apply them
        // only if the store implemented `read_committed`.
        let (mut rest, mut all) = (indexes(&range), Vec::new());
        loop {
            let mut chunk = self.entries(rest.clone(), READ_BYTES_MAX).await?;
            let Some(last) = chunk.last() else { return Ok(all) };
            rest.start = last.log_id.index + 1;
            for entry in &mut chunk {
                if let EntryPayload::Normal(command) = &mut entry.payload {
                    command.bytes = Bytes::new();
                }
            }
            all.append(&mut chunk);
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.entries(start..end, READ_BYTES_MAX).await
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // In chunks: after a restart, the entries to apply may be the whole log.
        // The closure keeps the last share until the stream is dropped, which is after its entries have been applied.
        let shared = Arc::new((self.clone(), Mutex::new(None)));
        let chunks = stream::try_unfold(indexes(&range), move |rest| {
            let shared = Arc::clone(&shared);
            async move {
                let (store, held) = &*shared;
                let chunk = store.entries_to_apply(rest.clone(), held).await?;
                let next = chunk.last().map(|entry| entry.log_id.index + 1);
                Ok::<_, io::Error>(next.map(|next| (stream::iter(chunk).map(Ok), next..rest.end)))
            }
        });
        chunks.try_flatten()
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.logs.vote(self.shard).map_err(io_error)?;
        vote.as_deref().map(encoding::decode_vote).transpose()
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: purged(&self.logs, self.shard)?,
            last_log_id: last_log_id(&self.logs, self.shard)?,
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (term, vote) = (vote.leader_id.term, encoding::encode_vote(vote));
        self.progress.leases.wait_to_vote(term).await;
        self.retry_while_disk_full(|| self.logs.put_vote(self.shard, &vote)).await?;
        let (done, synced) = oneshot::channel();
        self.flusher.after_sync(move |outcome| {
            let _ = done.send(outcome);
        });
        synced.await.map_err(|_| io::Error::other("the flusher thread has ended"))?.map_err(io_error)?;
        self.progress.leases.note_saved_vote(term);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Arc<[_]> =
            entries.into_iter().map(|entry| EncodedEntry::new(&entry)).collect::<io::Result<_>>()?;
        let is_large = entries.iter().map(EncodedEntry::size_bytes).sum::<usize>() > LARGE_BYTES;
        if is_large && let Some(last) = entries.last() {
            self.progress.large_end.store(last.index + 1, Ordering::Relaxed);
        }
        let append = || {
            let entries = Arc::clone(&entries);
            self.access(is_large, move |store| {
                store.logs.append_vectored(store.shard, entries.iter().map(|entry| (entry.index, entry.parts())))
            })
        };
        self.progress.retry_while_disk_full(append).await?;
        self.flusher.after_sync(move |outcome: Result<(), Arc<StorageError>>| {
            callback.io_completed(outcome.map_err(io_error));
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let first_removed = last_log_id.map_or(0, |last| last.index + 1);
        self.retry_while_disk_full(|| self.logs.truncate_from(self.shard, first_removed)).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let mark = encoding::encode_log_id(&log_id);
        self.retry_while_disk_full(|| self.logs.purge(self.shard, log_id.index, &mark)).await
    }
}
