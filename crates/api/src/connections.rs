//! The connections of a listener: how many may be open, and which of them are served.
//!
//! - **Calls that need no key**, such as health checks, are answered on every connection. Over gRPC they do not keep it open:
//!   anyone could let them last.
//! - **Other calls need a place.** A connection takes one with its first such call, and keeps it until it closes. While a
//!   call waits for a place, connections that have been idle for a while are closed.
//! - **More connections may be open than there are places.** Calls may wait on half of these, further ones are refused. So
//!   there is always a connection that can be closed for a new one: the oldest that has no place and does not wait for one.

mod held;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::{Duration, Instant};

use axum::http::Extensions;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quiver_service::Need;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

pub use self::held::close_when_short;
pub(crate) use self::held::{RESPONSE_BYTES, UnsentResponse};
use crate::status::ApiError;

/// The limit of concurrent calls on one HTTP/2 connection. Further ones wait. The client may cancel all of them before they are accepted.
pub const STREAMS_MAX: u32 = 256;

/// Only connections that have been idle for this long lose their place. Shorter than the interval of HTTP/2 pings, which
/// count as use.
const IDLE_MIN: Duration = Duration::from_secs(30);
/// How often room is made again for whoever still waits.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait of a call for a place. Its client may be gone: that shows only when the request's body is read.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The connections of one listener.
pub struct ConnectionLimit {
    /// One permit per connection that may be open.
    open: Arc<Semaphore>,
    /// One permit per place.
    places: Arc<Semaphore>,
    /// One permit per connection on which calls may wait for a place.
    waiting: Semaphore,
    /// Held by the call that has waited longest. The others do not look for idle connections.
    first_in_line: tokio::sync::Mutex<()>,
    /// All connections. Of those that have no place and do not wait for one, the oldest comes first.
    all: Queue,
    /// Connections with a place.
    served: Queue,
    /// How long a connection must have been idle to lose its place.
    pub idle_min: Duration,
}

impl ConnectionLimit {
    /// `places`: connections that are served at once. `spare`: connections that may be open beyond them.
    pub fn new(places: usize, spare: usize) -> ConnectionLimit {
        ConnectionLimit {
            open: Arc::new(Semaphore::new(places + spare)),
            places: Arc::new(Semaphore::new(places)),
            waiting: Semaphore::new(spare / 2),
            first_in_line: tokio::sync::Mutex::default(),
            all: Queue::default(),
            served: Queue::default(),
            idle_min: IDLE_MIN,
        }
    }

    /// Opens another connection, for which an older one may have to close.
    pub async fn open(self: &Arc<Self>, client: IpAddr) -> Arc<ConnectionState> {
        let is_spare = |one: &ConnectionState| !one.place.initialized() && one.is_idle_for(Duration::ZERO);
        let permit = acquire(&self.open, || self.all.close_first(is_spare)).await;
        let connection = Arc::new(ConnectionState {
            // A listener on all addresses sees those of IPv4 as part of IPv6.
            client: client.to_canonical(),
            limit: Arc::clone(self),
            place: OnceCell::new(),
            calls: AtomicUsize::new(0),
            opened: Instant::now(),
            written_ms: AtomicU64::new(0),
            held: held::Held::default(),
            has_unread_body: AtomicBool::new(false),
            must_close: AtomicBool::new(false),
            reader: AtomicWaker::new(),
            _open: permit,
        });
        self.all.push(&connection);
        connection
    }

    /// Waits for a place, for which an idle connection may have to close.
    async fn wait_for_place(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let _waiting = self.waiting.try_acquire().map_err(|_| ApiError::too_many_connections())?;
        let _first = self.first_in_line.lock().await;
        Ok(acquire(&self.places, || self.served.close_first(|one| one.is_idle_for(self.idle_min))).await)
    }
}

/// Waits for a permit. While there is none, `make_room` is called from time to time.
async fn acquire(permits: &Arc<Semaphore>, make_room: impl Fn()) -> OwnedSemaphorePermit {
    loop {
        if permits.available_permits() == 0 {
            make_room();
        }
        if let Ok(Ok(permit)) = timeout(CHECK_INTERVAL, Arc::clone(permits).acquire_owned()).await {
            return permit;
        }
    }
}

/// Connections in the order in which they are to be closed, if they may be. The lock is held briefly.
#[derive(Default)]
struct Queue(Mutex<VecDeque<Weak<ConnectionState>>>);

impl Queue {
    fn push(&self, connection: &Arc<ConnectionState>) {
        let mut queue = self.0.lock();
        if queue.len() == queue.capacity() {
            queue.retain(|one| one.strong_count() > 0);
            // Room for as many again, so that this is not repeated soon.
            let left = queue.len();
            queue.reserve(left);
        }
        queue.push_back(Arc::downgrade(connection));
    }

    fn open(&self) -> Vec<Arc<ConnectionState>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Closes the first connection that `may_close`. It and those before it come last the next time, so that none of them is
    /// looked at for each new client.
    fn close_first(&self, may_close: impl Fn(&ConnectionState) -> bool) {
        let mut queue = self.0.lock();
        for _ in 0..queue.len() {
            let Some(next) = queue.pop_front() else { return };
            let Some(connection) = next.upgrade() else { continue };
            queue.push_back(next);
            if may_close(&connection) {
                connection.must_close.store(true, Ordering::Release);
                connection.reader.wake();
                return;
            }
        }
    }
}

/// An open connection. Requests have it among their extensions.
pub struct ConnectionState {
    /// The other side's address, which may be that of a proxy.
    pub client: IpAddr,
    limit: Arc<ConnectionLimit>,
    /// Empty before the first call that needs one.
    place: OnceCell<OwnedSemaphorePermit>,
    /// The number of calls in flight, including those that wait for the place.
    calls: AtomicUsize,
    opened: Instant,
    /// The time of the last write, in milliseconds after `opened`.
    written_ms: AtomicU64,
    held: held::Held,
    has_unread_body: AtomicBool,
    must_close: AtomicBool,
    reader: AtomicWaker,
    _open: OwnedSemaphorePermit,
}

/// A call in flight, until dropped.
pub struct CallUnderWay(Arc<ConnectionState>);

impl ConnectionState {
    /// Counts a call until the returned value is dropped. The connection is not closed for another meanwhile.
    pub fn begin_call(self: &Arc<Self>) -> CallUnderWay {
        self.calls.fetch_add(1, Ordering::AcqRel);
        // It is in use again: another one is closed instead.
        self.must_close.store(false, Ordering::Release);
        CallUnderWay(Arc::clone(self))
    }

    fn milliseconds_at(&self, time: Instant) -> u64 {
        u64::try_from(time.duration_since(self.opened).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether a call is in flight.
    pub fn has_calls(&self) -> bool {
        self.calls.load(Ordering::Acquire) > 0
    }

    /// Returns whether its last request got a response before its body had been read, so that the client may still be sending.
    pub fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(Ordering::Acquire)
    }

    pub(crate) fn record_unread_body(&self) {
        self.has_unread_body.store(true, Ordering::Release);
    }

    /// Records that something is being written.
    pub fn record_write(&self) {
        self.written_ms.store(self.milliseconds_at(Instant::now()), Ordering::Release);
    }

    /// Whether the connection must be closed for another. Called when a read or a write is pending; if not, its task is woken
    /// later.
    pub fn poll_must_close(&self, context: &Context<'_>) -> bool {
        self.reader.register(context.waker());
        self.held.is_shed() || (self.must_close.load(Ordering::Acquire) && !self.has_calls())
    }

    /// Whether no call is in flight and nothing has been written for this long.
    fn is_idle_for(&self, time: Duration) -> bool {
        let written = Duration::from_millis(self.written_ms.load(Ordering::Acquire));
        !self.has_calls() && self.opened.elapsed().saturating_sub(written) >= time
    }

    /// Takes a place, or waits for one.
    async fn take_place(self: &Arc<Self>) -> Result<OwnedSemaphorePermit, ApiError> {
        let place = match Arc::clone(&self.limit.places).try_acquire_owned() {
            Ok(place) => place,
            Err(_) => self.limit.wait_for_place().await?,
        };
        self.limit.served.push(self);
        Ok(place)
    }
}

impl Drop for CallUnderWay {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Waits until the connection of a request has a place, if a call with this need takes one. `extensions`: the request's.
pub async fn admit(extensions: &Extensions, need: Need) -> Result<(), ApiError> {
    if need != Need::Nothing
        && let Some(connection) = extensions.get::<Arc<ConnectionState>>()
        && !connection.place.initialized()
    {
        // Of several calls on the connection one waits for the place, and the others for that one. In a box, as only the first
        // calls need the memory.
        let place = Box::pin(timeout(WAIT_MAX, connection.place.get_or_try_init(|| connection.take_place())));
        place.await.map_err(|_| ApiError::too_many_connections())??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    /// The extensions of requests on a new connection.
    async fn connect(limit: &Arc<ConnectionLimit>) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(limit.open(Ipv4Addr::LOCALHOST.into()).await);
        extensions
    }

    #[tokio::test]
    async fn calls_are_refused_when_enough_wait_for_a_place() {
        let limit = Arc::new(ConnectionLimit::new(1, 2));
        let (served, waiting, refused) = (connect(&limit).await, connect(&limit).await, connect(&limit).await);
        admit(&served, Need::AnyRight).await.unwrap();
        let mut waits = pin!(admit(&waiting, Need::AnyRight));
        assert!(waits.as_mut().now_or_never().is_none());
        let error = admit(&refused, Need::AnyRight).await.unwrap_err();
        assert_eq!((error.http_status(), error.retry_after_s), (503, Some(1)));
        admit(&refused, Need::Nothing).await.unwrap();
        drop(served);
        waits.await.unwrap();
    }

    #[tokio::test]
    async fn closed_connections_are_forgotten() {
        let limit = Arc::new(ConnectionLimit::new(1, 2));
        for _ in 0..1_000 {
            limit.open(Ipv4Addr::LOCALHOST.into()).await;
        }
        assert!(limit.all.0.lock().len() < 10);
    }
}
