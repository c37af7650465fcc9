//! Adapts a [`StateMachine`] to openraft's state machine trait. Committed entries are applied in batches, one
//! [`StateMachine::apply`] each. openraft's "snapshot" is a finished [`StateMachine::flush`] and the position that it
//! covers; files are exported only when a follower needs them.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use quiver_storage::StorageError;
use tempfile::TempDir;
use tokio::sync::{Notify, mpsc};

use crate::batch::BatchSize;
use crate::encoding::{self, Command, Entry, LogId, NodeId, Reply, Snapshot, SnapshotMeta, StoredMembers, Types};
use crate::group::NoRoom;
use crate::history::History;
use crate::lease::Leases;
use crate::log_store::io_error;
use crate::operations::Operations;
use crate::{Committed, Position, Proposed, StateMachine, runtime};

/// How often a write is retried while the disk is full. RocksDB takes a second to fail each flush without disk space, and
/// checks for space only between flushes, so retrying more often would keep it from recovering.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A flush is also due when the entries since the last one took this long to apply, because a replay would take as long again.
pub(crate) const REPLAY_TIME_MAX: Duration = Duration::from_secs(1);

/// State shared by the group, its applier and its snapshot builders.
pub(crate) struct Progress {
    snapshot_entries: u64,
    snapshot_bytes: u64,
    entries_since_snapshot: AtomicU64,
    bytes_since_snapshot: AtomicU64,
    apply_micros_since_snapshot: AtomicU64,
    /// One past the last applied entry.
    applied_end: AtomicU64,
    /// Notified when enough has been applied for another snapshot.
    pub(crate) snapshot_due: Notify,
    /// Set if the next purge is to keep no more than so many bytes of the log for other members. Held briefly.
    pub(crate) shortened_log_bytes: Mutex<Option<u64>>,
    /// Entries up to this index are too old to be kept for other members.
    pub(crate) expired_index: AtomicU64,
    /// The disk is full; proposals are refused until a retry succeeds.
    is_out_of_disk: AtomicBool,
    is_stopping: AtomicBool,
    /// The last finished flush. Held briefly.
    flushed: Mutex<Option<SnapshotMeta>>,
    /// The last log index of each snapshot being sent to another node, as openraft knows it. Held briefly.
    in_transfer: Mutex<Vec<u64>>,
    /// When the last transfer of a snapshot ended, and `applied_end` at that time. It is locked briefly.
    pub(crate) last_transfer: Mutex<Option<(runtime::Instant, u64)>>,
    /// The nodes whose replicas get no snapshot for want of room. Held briefly.
    no_room: Mutex<BTreeMap<NodeId, NoRoom>>,
    /// One past the last entry that the archive has, as far as this node knows; or [`NO_ARCHIVE`], [`ARCHIVE_CLOSED`].
    archived_end: AtomicU64,
    pub(crate) operations: Arc<Operations>,
    pub(crate) leases: Leases,
    /// One past the last entry of the last large append to the log.
    pub(crate) large_end: AtomicU64,
    /// The terms of the entries that this replica has ever applied. It is locked briefly.
    pub(crate) history: Mutex<History>,
    pub(crate) history_grown: Notify,
    pub(crate) has_met_other_history: AtomicBool,
    has_matched: AtomicBool,
}

/// There is no archive.
const NO_ARCHIVE: u64 = u64::MAX;
/// The archive gets nothing more.
const ARCHIVE_CLOSED: u64 = NO_ARCHIVE - 1;

/// A snapshot is being sent, until this is dropped.
pub(crate) struct SnapshotInTransfer {
    progress: Arc<Progress>,
    last_index: u64,
}

impl Drop for SnapshotInTransfer {
    fn drop(&mut self) {
        let applied_end = self.progress.applied_end.load(Ordering::Acquire);
        *self.progress.last_transfer.lock() = Some((runtime::Instant::now(), applied_end));
        let mut in_transfer = self.progress.in_transfer.lock();
        if let Some(position) = in_transfer.iter().position(|last_index| *last_index == self.last_index) {
            in_transfer.swap_remove(position);
        }
    }
}

impl Progress {
    /// A snapshot is due after this many entries or bytes of commands.
    pub(crate) fn new(snapshot_entries: u64, snapshot_bytes: u64) -> Progress {
        Progress {
            snapshot_entries,
            snapshot_bytes,
            entries_since_snapshot: AtomicU64::new(0),
            bytes_since_snapshot: AtomicU64::new(0),
            apply_micros_since_snapshot: AtomicU64::new(0),
            applied_end: AtomicU64::new(0),
            snapshot_due: Notify::new(),
            shortened_log_bytes: Mutex::new(None),
            expired_index: AtomicU64::new(0),
            is_out_of_disk: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            flushed: Mutex::new(None),
            in_transfer: Mutex::default(),
            last_transfer: Mutex::default(),
            no_room: Mutex::default(),
            archived_end: AtomicU64::new(NO_ARCHIVE),
            operations: Arc::default(),
            leases: Leases::default(),
            large_end: AtomicU64::new(0),
            history: Mutex::default(),
            history_grown: Notify::new(),
            has_met_other_history: AtomicBool::new(false),
            has_matched: AtomicBool::new(false),
        }
    }

    /// The archive has all entries before `end`.
    pub(crate) fn set_archived(&self, end: u64) {
        self.archived_end.store(end, Ordering::Release);
    }

    /// The archive has the whole group, which is about to be removed.
    pub(crate) fn close_archive(&self) {
        self.set_archived(ARCHIVE_CLOSED);
    }

    /// Whether there is an archive that is to get more of the group.
    pub(crate) fn is_archived(&self) -> bool {
        self.archived_end().is_some_and(|end| end != ARCHIVE_CLOSED)
    }

    /// One past the last entry that the archive is known to have. `None`: there is no archive.
    pub(crate) fn archived_end(&self) -> Option<u64> {
        Some(self.archived_end.load(Ordering::Acquire)).filter(|end| *end != NO_ARCHIVE)
    }

    /// Returns whether the state has been found to match a leader's log since the start. Until then, it may belong to another history.
    pub(crate) fn has_matched(&self) -> bool {
        self.has_matched.load(Ordering::Acquire)
    }

    pub(crate) fn note_match(&self) {
        self.has_matched.store(true, Ordering::Release);
    }

    /// Notes committed entries that the state has received from a leader.
    pub(crate) fn note_committed(&self, ids: impl IntoIterator<Item = LogId>) {
        self.history.lock().extend(ids);
        self.history_grown.notify_one();
        self.note_match();
    }

    /// Sets the position after a start or an installed snapshot.
    fn reset(&self, applied: Option<LogId>) {
        self.applied_end.store(next_index(applied), Ordering::Release);
        self.operations.reset(applied);
    }

    /// The last applied entry. Every flush that starts from now on covers it.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied_end.load(Ordering::Acquire).checked_sub(1)
    }

    /// Records that a snapshot up to `last_index` is being sent, until the result is dropped.
    pub(crate) fn begin_transfer(self: &Arc<Progress>, last_index: u64) -> SnapshotInTransfer {
        self.in_transfer.lock().push(last_index);
        SnapshotInTransfer { progress: Arc::clone(self), last_index }
    }

    /// Whether there is room for a snapshot for this node.
    pub(crate) fn note_room(&self, node: NodeId, no_room: Option<NoRoom>) {
        let mut nodes = self.no_room.lock();
        match no_room {
            Some(no_room) => _ = nodes.insert(node, no_room),
            None => _ = nodes.remove(&node),
        }
    }

    /// The nodes whose replicas get no snapshot for want of room.
    pub(crate) fn no_room(&self) -> BTreeMap<NodeId, NoRoom> {
        self.no_room.lock().clone()
    }

    /// The lowest last index of all snapshots being sent.
    pub(crate) fn oldest_snapshot_in_transfer(&self) -> Option<u64> {
        self.in_transfer.lock().iter().min().copied()
    }

    /// Records a finished flush, unless a later one is known.
    fn note_flushed(&self, meta: SnapshotMeta) {
        let mut flushed = self.flushed.lock();
        if flushed.as_ref().is_none_or(|known| known.last_log_id <= meta.last_log_id) {
            *flushed = Some(meta);
        }
    }

    /// Whether the state machine waits for disk space.
    pub(crate) fn is_out_of_disk(&self) -> bool {
        self.is_out_of_disk.load(Ordering::Relaxed)
    }

    /// Ends the retries of writes that wait for disk space.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn count_applied(&self, entries: u64, bytes: u64, time: Duration) {
        let entries = self.entries_since_snapshot.fetch_add(entries, Ordering::Relaxed) + entries;
        let bytes = self.bytes_since_snapshot.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let micros = time.as_micros() as u64;
        let time = Duration::from_micros(self.apply_micros_since_snapshot.fetch_add(micros, Ordering::Relaxed)) + time;
        if entries >= self.snapshot_entries || bytes >= self.snapshot_bytes || time >= REPLAY_TIME_MAX {
            self.apply_micros_since_snapshot.store(0, Ordering::Relaxed);
            self.entries_since_snapshot.store(0, Ordering::Relaxed);
            self.bytes_since_snapshot.store(0, Ordering::Relaxed);
            self.snapshot_due.notify_one();
        }
    }

    /// Retries `attempt` while the disk is full. It can be repeated after it has failed.
    pub(crate) async fn retry_while_disk_full<T, F>(&self, mut attempt: impl FnMut() -> F) -> io::Result<T>
    where
        F: Future<Output = io::Result<Result<T, StorageError>>>,
    {
        loop {
            match attempt().await? {
                Ok(value) => {
                    self.is_out_of_disk.store(false, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(error @ StorageError::OutOfDisk { .. }) => {
                    if self.is_stopping.load(Ordering::Relaxed) {
                        return Err(io_error(error));
                    }
                    if !self.is_out_of_disk.swap(true, Ordering::Relaxed) {
                        tracing::error!(%error, "the disk is full: writes are refused until there is space again");
                    }
                    runtime::sleep(DISK_FULL_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(io_error(error)),
            }
        }
    }
}

/// A snapshot: the current state of the group's state machine, or exported files.
pub(crate) enum SnapshotData {
    Live(Arc<dyn StateMachine>),
    Files(TempDir),
}

impl SnapshotData {
    /// As files, which must be at `position`.
    fn into_files(self, position: &Position) -> Result<TempDir, StorageError> {
        let machine = match self {
            SnapshotData::Files(files) => return Ok(files),
            SnapshotData::Live(machine) => machine,
        };
        let failed = |what: String| StorageError::Failed { path: std::env::temp_dir(), what };
        let files = tempfile::tempdir().map_err(|error| failed(error.to_string()))?;
        if machine.export(files.path())? != *position {
            return Err(failed("the state has changed since the snapshot was taken".to_owned()));
        }
        Ok(files)
    }
}

/// The state machine that openraft sees. Owned by openraft's state machine task.
pub(crate) struct Applier {
    machine: Arc<dyn StateMachine>,
    progress: Arc<Progress>,
    applied: Option<LogId>,
    members: StoredMembers,
    in_use: mpsc::Sender<()>,
}

impl Applier {
    /// Continues at the position of `machine`.
    pub(crate) fn new(
        machine: Arc<dyn StateMachine>,
        progress: Arc<Progress>,
        in_use: mpsc::Sender<()>,
    ) -> io::Result<Applier> {
        let (applied, members) = match machine.position().map_err(io_error)? {
            Some(position) => encoding::decode_position(&position)?,
            None => (None, StoredMembers::default()),
        };
        progress.reset(applied);
        progress.history.lock().extend(applied);
        if applied.is_none() {
            progress.note_match();
        }
        Ok(Applier { machine, progress, applied, members, in_use })
    }

    /// The last applied entry; `None` before the first.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// Whether this node is the only voter in the applied membership.
    pub(crate) fn is_lone_voter(&self, node_id: NodeId) -> bool {
        self.members.membership().voter_ids().eq([node_id])
    }

    /// Applies the entries together, or one by one if they need too much memory for that.
    async fn apply_batch(&mut self, Batch { entries, mut responders }: Batch) -> io::Result<()> {
        let entries = Arc::new(entries);
        self.progress.note_committed(entries.iter().map(|entry| entry.log_id));
        if !self.apply_range(&entries, &mut responders, 0..entries.len()).await? {
            for nth in 0..entries.len() {
                self.apply_range(&entries, &mut responders, nth..nth + 1).await?;
            }
        }
        Ok(())
    }

    /// Returns false if the state machine has declined to apply these entries together. It always applies a single one.
    async fn apply_range(
        &mut self,
        all: &Arc<Vec<Entry>>,
        responders: &mut [Option<ApplyResponder<Types>>],
        range: Range<usize>,
    ) -> io::Result<bool> {
        let entries = &all[range.clone()];
        let Some(applied) = entries.last().map(|last| last.log_id) else { return Ok(true) };
        let membership = entries.iter().rev().find_map(|entry| match &entry.payload {
            EntryPayload::Membership(membership) => Some(StoredMembers::new(Some(entry.log_id), membership.clone())),
            _ => None,
        });
        let members = membership.unwrap_or_else(|| self.members.clone());
        let position = Arc::new(encoding::encode_position(Some(&applied), &members)?);

        let attempt = || {
            let (machine, all, range, position) = (self.machine.clone(), all.clone(), range.clone(), position.clone());
            let task = runtime::spawn_blocking(move || {
                let committed: Vec<Committed<'_>> = all[range].iter().map(committed_from_entry).collect();
                match committed.len() {
                    1 => machine.apply(&committed, &position).map(Some),
                    _ => machine.apply_together(&committed, &position),
                }
            });
            async move { task.await.map_err(io_error) }
        };
        let began = runtime::Instant::now();
        let Some(replies) = self.progress.retry_while_disk_full(attempt).await? else { return Ok(false) };
        let mut replies = replies.into_iter();

        self.applied = Some(applied);
        self.members = members;
        // Before the replies: whoever gets one finds the entry among the committed ones.
        self.progress.applied_end.store(next_index(self.applied), Ordering::Release);
        for (entry, responder) in entries.iter().zip(&mut responders[range]) {
            let reply = match &entry.payload {
                EntryPayload::Normal(_) => {
                    replies.next().ok_or_else(|| io::Error::other("the state machine returned too few replies"))?
                }
                _ => Vec::new(),
            };
            if let EntryPayload::Normal(Command { id: Some(id), .. }) = &entry.payload {
                let proposed = Proposed { index: entry.log_id.index, reply: reply.clone() };
                self.progress.operations.remember(*id, proposed);
            }
            if let Some(responder) = responder.take() {
                responder.send(Reply(reply));
            }
        }
        self.progress.operations.note_applied(applied);
        let bytes: usize = entries.iter().filter_map(command).map(<[u8]>::len).sum();
        self.progress.count_applied(entries.len() as u64, bytes as u64, runtime::Instant::now() - began);
        Ok(true)
    }
}

fn next_index(applied: Option<LogId>) -> u64 {
    applied.map_or(0, |applied| applied.index + 1)
}

/// Entries that are applied together, and the responder of each.
#[derive(Default)]
struct Batch {
    entries: Vec<Entry>,
    responders: Vec<Option<ApplyResponder<Types>>>,
}

impl Batch {
    fn push(&mut self, (entry, responder): EntryResponder<Types>) {
        self.entries.push(entry);
        self.responders.push(responder);
    }
}

fn command(entry: &Entry) -> Option<&[u8]> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.bytes),
        _ => None,
    }
}

fn committed_from_entry(entry: &Entry) -> Committed<'_> {
    Committed { index: entry.log_id.index, command: command(entry) }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = FlushBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembers)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut batch, mut size) = (Batch::default(), BatchSize::default());
        while let Some(next) = entries.try_next().await? {
            if !size.add(self.machine.as_ref(), &committed_from_entry(&next.0)) {
                self.apply_batch(std::mem::take(&mut batch)).await?;
            }
            batch.push(next);
        }
        self.apply_batch(batch).await
    }

    async fn get_snapshot_builder(&mut self) -> FlushBuilder {
        FlushBuilder {
            machine: self.machine.clone(),
            progress: self.progress.clone(),
            // Read before the flush starts, so the flush covers it.
            covered: SnapshotMeta { last_log_id: self.applied, last_membership: self.members.clone() },
            _in_use: self.in_use.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let position = Arc::new(encoding::encode_position(meta.last_log_id.as_ref(), &meta.last_membership)?);
        let exported_position = Arc::clone(&position);
        let files = runtime::spawn_blocking(move || snapshot.into_files(&exported_position)).await.map_err(io_error)?;
        let files = Arc::new(files.map_err(io_error)?);
        let attempt = || {
            let (machine, files, position) = (Arc::clone(&self.machine), Arc::clone(&files), Arc::clone(&position));
            let task = runtime::spawn_blocking(move || machine.import(files.path(), &position));
            async move { task.await.map_err(io_error) }
        };
        self.progress.retry_while_disk_full(attempt).await?;
        self.applied = meta.last_log_id;
        self.members = meta.last_membership.clone();
        self.progress.reset(self.applied);
        self.progress.note_committed(self.applied);
        self.progress.note_flushed(meta.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let flushed = self.progress.flushed.lock().clone();
        Ok(flushed.map(|meta| Snapshot { meta, snapshot: SnapshotData::Live(Arc::clone(&self.machine)) }))
    }
}

/// Flushes the state machine and records the covered position.
pub(crate) struct FlushBuilder {
    machine: Arc<dyn StateMachine>,
    progress: Arc<Progress>,
    covered: SnapshotMeta,
    _in_use: mpsc::Sender<()>,
}

impl RaftSnapshotBuilder<Types> for FlushBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let attempt = || {
            let machine = self.machine.clone();
            let task = runtime::spawn_blocking(move || machine.flush());
            async move { task.await.map_err(io_error) }
        };
        self.progress.retry_while_disk_full(attempt).await?;
        self.progress.note_flushed(self.covered.clone());
        Ok(Snapshot { meta: self.covered.clone(), snapshot: SnapshotData::Live(Arc::clone(&self.machine)) })
    }
}
