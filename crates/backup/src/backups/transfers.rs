//! Limits the memory that the transfers between a node and its archive use for their buffers together.
//!
//! Each of them buffers a fixed number of parts, but offloads, forks, wakes and restores begin many at once.

use std::io;
use std::sync::Arc;

use futures::StreamExt;
use quiver_core::memory::Memory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::download::{CHUNKS_AHEAD, Chunks};
use crate::objects::{CHUNK_BYTES, FETCHED_AT_ONCE_MAX, FETCHED_BYTES, PARTS_AT_ONCE_MAX, PartSize};
use crate::place::Place;

/// Each [`Direction`] may use one part in this many of the memory.
const ONE_IN: u64 = 8;
/// A transfer that buffers no more than this does not wait.
const SMALL_BYTES: u64 = 2 << 20;

/// Loads have their own share, because clients wait for them, and an upload may take hours.
#[derive(Clone, Copy)]
enum Direction {
    /// An object is written, or read back to verify it.
    Store,
    /// A shard is loaded from an object.
    Load,
}

/// The permits are bytes.
#[derive(Clone)]
pub(super) struct TransferRoom {
    shares: [Arc<Semaphore>; 2],
    bytes_max: u32,
}

/// The right to transfer an object, until this is dropped. Its holder must not wait for another one.
pub(super) type Transfer = Option<OwnedSemaphorePermit>;

impl TransferRoom {
    pub(super) fn new(memory: &Memory) -> TransferRoom {
        let bytes_max = memory.part(ONE_IN, u32::MAX as usize);
        TransferRoom { shares: [(); 2].map(|()| Arc::new(Semaphore::new(bytes_max))), bytes_max: bytes_max as u32 }
    }

    pub(super) async fn for_upload(&self, size: u64) -> Transfer {
        self.wait_for(Direction::Store, upload_bytes(size)).await
    }

    pub(super) async fn for_copy(&self, from: &Place, size: u64) -> Transfer {
        self.wait_for(Direction::Store, download_bytes(from, size) + upload_bytes(size)).await
    }

    pub(super) async fn for_verifying(&self, place: &Place, size: u64) -> Transfer {
        self.wait_for(Direction::Store, download_bytes(place, size)).await
    }

    /// Begins to `read` an object once there is room, which is kept until its chunks are dropped.
    pub(super) async fn load(
        &self,
        place: &Place,
        size: u64,
        read: impl Future<Output = io::Result<Chunks>>,
    ) -> io::Result<Chunks> {
        let transfer = self.wait_for(Direction::Load, download_bytes(place, size)).await;
        Ok(read.await?.inspect(move |_| _ = transfer.is_some()).boxed())
    }

    async fn wait_for(&self, direction: Direction, bytes: u64) -> Transfer {
        if bytes <= SMALL_BYTES {
            return None;
        }
        let share = Arc::clone(&self.shares[direction as usize]);
        share.acquire_many_owned(bytes.min(self.bytes_max.into()) as u32).await.ok()
    }
}

fn upload_bytes(size: u64) -> u64 {
    size.min((PARTS_AT_ONCE_MAX * PartSize::of_file(size).bytes(0) + CHUNKS_AHEAD * CHUNK_BYTES) as u64)
}

fn download_bytes(place: &Place, size: u64) -> u64 {
    size.min(match place {
        Place::Directory(_) => ((CHUNKS_AHEAD + 2) * CHUNK_BYTES) as u64,
        Place::Bucket(_) => (CHUNKS_AHEAD + FETCHED_AT_ONCE_MAX + 1) as u64 * FETCHED_BYTES,
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn large_transfers_wait_only_for_those_in_their_direction() {
        const LARGE: u64 = 10 << 30;
        let (room, place) = (TransferRoom::new(&Memory::new(64 << 20, 90)), Place::Directory("archive".into()));
        let load = || room.load(&place, LARGE, async { Ok(futures::stream::empty().boxed()) }).now_or_never();
        let upload = room.for_upload(LARGE).await;
        assert!(room.for_verifying(&place, LARGE).now_or_never().is_none());
        assert!(room.for_upload(SMALL_BYTES).now_or_never().is_some());
        let chunks = load().unwrap();
        assert!(load().is_none());
        drop((upload, chunks));
        assert!(load().is_some() && room.for_copy(&place, LARGE).now_or_never().is_some());
    }
}
