//! Estimates the memory that each connection holds between calls, and closes connections when the node lacks memory.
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
/// A write of this size shows that the client is reading. Pings and headers are shorter.
const PROGRESS_BYTES: usize = 1 << 10;
/// A new request shows that the client is using the connection, unless it has left this many responses unread.
const UNREAD_COUNT: u64 = 32;
/// A connection may be closed after it has been unused for this long, if the node refuses requests or writes.
const UNUSED_IF_REFUSING: Duration = Duration::from_secs(2);
/// A connection may be closed after this long if unread responses take much memory, but the node still serves all requests.
const UNUSED_IF_CONGESTED: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What one connection holds.
#[derive(Default)]
pub(super) struct Held {
    /// The memory of the bodies of its unsent responses, and their number.
    unsent_bytes: AtomicU64,
    unsent_count: AtomicU64,
    /// The number of HTTP/2 streams that it has carried.
    stream_count: AtomicU64,
    /// When its client last used it, in milliseconds after it was opened.
    used_ms: AtomicU64,
    /// Whether it must close for lack of memory, even with calls in flight.
    is_shed: AtomicBool,
}

impl Held {
    pub(super) fn is_shed(&self) -> bool {
        self.is_shed.load(Relaxed)
    }

    /// Returns what closing the connection may free. It is not known how many of its streams were open at once.
    fn bytes(&self) -> u64 {
        if self.is_shed() {
            return 0;
        }
        let streams = self.stream_count.load(Relaxed).min(STREAMS_MAX.into());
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
            self.held.used_ms.store(self.milliseconds_at(now), Relaxed);
        }
    }

    /// Counts a response whose body takes `bytes` of memory.
    pub(crate) fn begin_response(self: Arc<Self>, bytes: u64) -> UnsentResponse {
        self.held.unsent_bytes.fetch_add(bytes, Relaxed);
        self.held.unsent_count.fetch_add(1, Relaxed);
        UnsentResponse { connection: self, bytes }
    }

    /// Records that the write which was [last begun](ConnectionState::record_write) has sent this much.
    pub fn record_sent(&self, bytes: usize) {
        if bytes >= PROGRESS_BYTES {
            self.held.used_ms.store(self.written_ms.load(Relaxed), Relaxed);
        }
    }

    /// Returns for how long its client has neither had a call in flight nor read a response.
    fn unused_time(&self) -> Duration {
        let used = Duration::from_millis(self.held.used_ms.load(Relaxed));
        if self.has_calls() { Duration::ZERO } else { self.opened.elapsed().saturating_sub(used) }
    }
}

/// Closes connections of the listeners whenever the node lacks memory, for as long as the process runs.
pub async fn close_when_short(listeners: Vec<Arc<ConnectionLimit>>, memory: Arc<Memory>) {
    let budget = memory.budget();
    loop {
        let refusal_count = budget.refusal_count();
        tokio::time::sleep(CHECK_INTERVAL).await;
        let unused_min = if memory.used_bytes() >= memory.exhausted_bytes() {
            Duration::ZERO
        } else if memory.is_short() || (budget.is_congested() && budget.refusal_count() > refusal_count) {
            UNUSED_IF_REFUSING
        } else if budget.is_congested() {
            UNUSED_IF_CONGESTED
        } else {
            continue;
        };
        let connections: Vec<_> = listeners.iter().flat_map(|listener| listener.all.open()).collect();
        shed(&connections, unused_min, memory.limit_bytes() / 16);
    }
}

/// Closes connections that have been unused for `unused_min`, until all together hold `bytes_max`. Those that hold the most go first, and
/// those that are in use go last.
fn shed(connections: &[Arc<ConnectionState>], unused_min: Duration, bytes_max: u64) {
    let weighed = connections.iter().map(|one| (one.unused_time(), one.held.bytes(), one));
    let mut holding: Vec<_> = weighed.filter(|(_, bytes, _)| *bytes > 0).collect();
    let mut held_bytes: u64 = holding.iter().map(|(_, bytes, _)| bytes).sum();
    let mean_bytes = held_bytes / holding.len().max(1) as u64;
    holding.retain(|(unused, bytes, _)| *unused >= unused_min && *bytes >= mean_bytes / 2);
    holding.sort_by_key(|(unused, bytes, _)| (*unused < UNUSED_IF_REFUSING, Reverse(*bytes)));
    let mut count = 0;
    for (_, bytes, connection) in holding {
        if held_bytes <= bytes_max {
            break;
        }
        connection.held.is_shed.store(true, Relaxed);
        connection.reader.wake();
        (held_bytes, count) = (held_bytes - bytes, count + 1);
    }
    if count > 0 {
        tracing::warn!(count, "connections were closed because they held memory that the node needs");
    }
}
