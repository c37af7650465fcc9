//! Estimates the memory that each connection holds between calls, and closes HTTP/2 connections when the node lacks memory.
//!
//! A connection holds the responses that its client has not read. An HTTP/2 connection also keeps room for streams that have ended.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use quiver_core::memory::Memory;

use super::{ConnectionLimit, ConnectionState, STREAMS_MAX};

/// An HTTP/2 connection keeps this much room for each stream that it has ever carried at once.
const KEPT_STREAM_BYTES: u64 = 1_536;
/// What a connection holds for each unsent response besides its body, such as its task and its headers.
pub(crate) const RESPONSE_BYTES: u64 = 8 << 10;
/// A connection counts as active for this long after a request has arrived, unless it had [`UNREAD_COUNT`] unsent responses then.
const ACTIVE_MS: u64 = 1_000;
const UNREAD_COUNT: u64 = 32;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What one connection holds.
#[derive(Default)]
pub(super) struct Held {
    /// The memory of the bodies of its unsent responses, and their number.
    unsent_bytes: AtomicU64,
    unsent_count: AtomicU64,
    /// The number of HTTP/2 streams that it has carried, and when one last counted as activity.
    stream_count: AtomicU64,
    active_ms: AtomicU64,
    /// Whether it must close for lack of memory, even with calls in flight.
    is_shed: AtomicBool,
}

impl Held {
    pub(super) fn is_shed(&self) -> bool {
        self.is_shed.load(Relaxed)
    }

    /// Returns what closing the connection may free. It is not known how many of its streams were open at once.
    fn bytes(&self) -> u64 {
        let streams = self.stream_count.load(Relaxed).min(STREAMS_MAX.into());
        if streams == 0 || self.is_shed() {
            return 0;
        }
        streams * KEPT_STREAM_BYTES + self.unsent_bytes.load(Relaxed) + self.unsent_count.load(Relaxed) * RESPONSE_BYTES
    }
}

/// Counts a response as unsent until it is dropped.
pub(crate) struct UnsentResponse {
    connection: Arc<ConnectionState>,
    bytes: u64,
}

impl Drop for UnsentResponse {
    fn drop(&mut self) {
        self.connection.held.unsent_bytes.fetch_sub(self.bytes, Relaxed);
        self.connection.held.unsent_count.fetch_sub(1, Relaxed);
    }
}

impl ConnectionState {
    /// Counts a request that has arrived over HTTP/2.
    pub(crate) fn begin_stream(&self, now: Instant) {
        self.held.stream_count.fetch_add(1, Relaxed);
        if self.held.unsent_count.load(Relaxed) < UNREAD_COUNT {
            self.held.active_ms.store(self.milliseconds_at(now), Relaxed);
        }
    }

    /// Counts a response whose body takes `bytes` of memory.
    pub(crate) fn begin_response(self: Arc<Self>, bytes: u64) -> UnsentResponse {
        self.held.unsent_bytes.fetch_add(bytes, Relaxed);
        self.held.unsent_count.fetch_add(1, Relaxed);
        UnsentResponse { connection: self, bytes }
    }

    /// Returns the memory of the bodies of its unsent responses.
    pub(crate) fn unsent_bytes(&self) -> u64 {
        self.held.unsent_bytes.load(Relaxed)
    }

    /// Returns whether its client is using it. A client with only a few unsent responses is probably downloading them.
    fn is_active(&self) -> bool {
        self.has_calls()
            || (1..UNREAD_COUNT).contains(&self.held.unsent_count.load(Relaxed))
            || self.milliseconds_at(Instant::now()) < self.held.active_ms.load(Relaxed) + ACTIVE_MS
    }
}

/// Closes connections of the listeners whenever the node lacks memory, for as long as the process runs.
pub async fn close_when_short(listeners: Vec<Arc<ConnectionLimit>>, memory: Arc<Memory>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if memory.is_short() || memory.budget().is_congested() {
            shed(&listeners.iter().flat_map(|listener| listener.all.open()).collect::<Vec<_>>(), &memory);
        }
    }
}

/// Closes the connections that hold the most memory, until all together hold a sixteenth of the limit. Active ones come last, and only if the
/// process is about to be killed.
fn shed(connections: &[Arc<ConnectionState>], memory: &Memory) {
    let weighed = connections.iter().map(|one| (one.is_active(), one.held.bytes(), one));
    let mut holding: Vec<_> = weighed.filter(|(_, bytes, _)| *bytes > 0).collect();
    let mut held_bytes: u64 = holding.iter().map(|(_, bytes, _)| bytes).sum();
    let mean_bytes = held_bytes / holding.len().max(1) as u64;
    let is_exhausted = memory.used_bytes() >= memory.exhausted_bytes();
    holding.retain(|(is_active, bytes, _)| *bytes >= mean_bytes / 2 && (is_exhausted || !is_active));
    holding.sort_by_key(|(is_active, bytes, _)| (*is_active, Reverse(*bytes)));
    let mut count = 0;
    for (_, bytes, connection) in holding {
        if held_bytes <= memory.limit_bytes() / 16 {
            break;
        }
        connection.held.is_shed.store(true, Relaxed);
        connection.reader.wake();
        (held_bytes, count) = (held_bytes - bytes, count + 1);
    }
    if count > 0 {
        tracing::warn!(count, "memory is short, so the HTTP/2 connections that hold the most of it were closed");
    }
}
