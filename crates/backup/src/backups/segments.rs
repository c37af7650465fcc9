//! Reads the segments of archived logs ahead. All restores and checks of a node share one limit on the memory for that.

use futures::{Stream, StreamExt};
use quiver_core::memory::Memory;
use quiver_model::ShardId;
use quiver_storage::LogRecord;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::archive::Segment;
use super::{Archiving, failed};
use crate::Error;

/// The number of segments of one log that are read at once.
const AHEAD_MAX: usize = 8;
/// All segments together take one part in this many of the memory. Applying one needs several copies of it.
const MEMORY_ONE_IN: u64 = 16;
const BYTES_MAX: usize = 512 << 20;

/// The bytes of segments that a node may hold. A larger segment is read alone.
pub(super) struct SegmentRoom {
    free: Semaphore,
    bytes: usize,
}

impl SegmentRoom {
    pub(super) fn new(memory: &Memory) -> SegmentRoom {
        let bytes = memory.part(MEMORY_ONE_IN, BYTES_MAX);
        SegmentRoom { free: Semaphore::new(bytes), bytes }
    }
}

impl Archiving {
    /// Returns the entries of each segment, together with its room. The caller has to drop that before it asks for the next one.
    pub(super) fn read_segments<'a>(
        &'a self,
        cluster: &'a str,
        group: ShardId,
        segments: Vec<Segment>,
    ) -> impl Stream<Item = Result<(Vec<LogRecord>, SemaphorePermit<'a>), Error>> + Send + Unpin + 'a {
        let SegmentRoom { free, bytes } = &self.segment_room;
        // A log gets room in its order, so whoever holds any can go on.
        let admitted = futures::stream::iter(segments).then(move |segment| async move {
            (segment, free.acquire_many(segment.size.min(*bytes as u64) as u32).await)
        });
        let read = admitted.map(move |(segment, room)| async move {
            Ok((self.archive.segment(cluster, group, segment).await?, room.map_err(failed)?))
        });
        read.buffered(AHEAD_MAX).boxed()
    }
}
