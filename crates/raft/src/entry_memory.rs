//! Limits the memory of the log entries that the groups of a node have read, in order to apply or to send them.
//!
//! Each group reads only a few megabytes or one entry at a time, but a write may go to hundreds of groups, and so may a replay or a
//! follower's catching up. A group that has to wait therefore drops its entries, and reads them again when its turn has come.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Weak};

use openraft::EntryPayload;
use parking_lot::Mutex;
use quiver_model::ShardId;
use quiver_storage::LogDb;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::encoding::{self, Entry, NodeId};
use crate::log_store::{LARGE_BYTES, io_error};
use crate::runtime;

/// The size of entries is known only once they have been read, so few reads that may be large run at once.
const READS_MAX: usize = 2;

/// What all groups of a node share.
pub(crate) struct EntryMemory {
    logs: Weak<LogDb>,
    reads: Arc<Semaphore>,
    pub(crate) applying: Allowance,
    /// Each other node has its own, so that a slow one does not hold up the quorum. It is locked briefly.
    sending: Mutex<BTreeMap<NodeId, Allowance>>,
}

/// A number of bytes that groups share in the order in which they ask. Entries that are larger than all of it take all of it.
#[derive(Clone)]
pub(crate) struct Allowance {
    ordinary: Arc<Semaphore>,
    /// Entries of more than a quarter of the bytes have as many again, so that ordinary ones never queue behind them.
    large: Arc<Semaphore>,
    bytes_max: u32,
}

/// Bytes of an [`Allowance`], until this is dropped.
pub(crate) type Share = OwnedSemaphorePermit;

impl EntryMemory {
    /// `bytes_max` are for applying. Each other node gets a quarter as many, because entries are copied when they are sent.
    pub(crate) fn new(logs: Weak<LogDb>, bytes_max: usize) -> EntryMemory {
        let (reads, applying) = (Arc::new(Semaphore::new(READS_MAX)), Allowance::new(bytes_max));
        EntryMemory { logs, reads, applying, sending: Mutex::default() }
    }

    pub(crate) fn sending_to(&self, node: NodeId) -> Allowance {
        let new = || Allowance::new(self.applying.bytes_max as usize / 4);
        self.sending.lock().entry(node).or_insert_with(new).clone()
    }

    /// Reads entries that may be large on a blocking thread, so that this delays no messages.
    pub(crate) async fn read(
        &self,
        (shard, in_use): (ShardId, mpsc::Sender<()>),
        indexes: Range<u64>,
        bytes_max: u64,
    ) -> io::Result<Vec<Entry>> {
        let turn = Arc::clone(&self.reads).acquire_owned().await.map_err(io_error)?;
        let logs = self.logs.upgrade().ok_or_else(|| io::Error::other("the node has stopped"))?;
        let read = move || {
            let _held = (in_use, turn);
            logs.read(shard, indexes, bytes_max)
        };
        let records = runtime::spawn_blocking(read).await.map_err(io_error)?;
        records.map_err(io_error)?.into_iter().map(encoding::decode_entry).collect()
    }
}

impl Allowance {
    fn new(bytes_max: usize) -> Allowance {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX).max(1);
        let [ordinary, large] = [(); 2].map(|()| Arc::new(Semaphore::new(bytes_max as usize)));
        Allowance { ordinary, large, bytes_max }
    }

    fn free_for(&self, bytes: usize) -> Arc<Semaphore> {
        Arc::clone(if bytes <= self.bytes_max as usize / 4 { &self.ordinary } else { &self.large })
    }

    /// Returns `None` if the caller has to [wait](Allowance::take).
    pub(crate) fn try_take(&self, bytes: usize) -> Option<Share> {
        self.free_for(bytes).try_acquire_many_owned(self.capped(bytes)).ok()
    }

    pub(crate) async fn take(&self, bytes: usize) -> io::Result<Share> {
        self.free_for(bytes).acquire_many_owned(self.capped(bytes)).await.map_err(io_error)
    }

    pub(crate) fn covers(&self, share: &Share, bytes: usize) -> bool {
        share.num_permits() >= self.capped(bytes) as usize
    }

    fn capped(&self, bytes: usize) -> u32 {
        bytes.min(self.bytes_max as usize) as u32
    }
}

/// Returns the size of the commands, unless they are too small to be worth counting.
pub(crate) fn large_bytes(entries: &[Entry]) -> Option<usize> {
    let bytes =
        |entry: &Entry| if let EntryPayload::Normal(command) = &entry.payload { command.bytes.len() } else { 0 };
    Some(entries.iter().map(bytes).sum()).filter(|bytes| *bytes > LARGE_BYTES)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn ordinary_entries_wait_only_for_each_other() {
        let allowance = Allowance::new(100);
        let held = allowance.try_take(30).unwrap();
        let mut largest = Box::pin(allowance.take(1_000));
        assert!((&mut largest).now_or_never().is_none());
        let ordinary: Vec<_> = (0..5).map(|_| allowance.try_take(25)).collect();
        assert_eq!(ordinary.iter().flatten().count(), 4);
        drop(held);
        assert!(largest.now_or_never().is_some());
    }
}
