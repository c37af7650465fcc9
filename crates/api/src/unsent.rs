//! Keeps a response charged to its request until the client has read it, and drops a large one if the client has stopped reading.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use hyper::body::{Body as HttpBody, Bytes, Frame, SizeHint};
use parking_lot::Mutex;
use quiver_meter::{Account, Budget, InTransit};
use quiver_runtime::task;
use tokio::time::{Instant, sleep};

use crate::connections::{ConnectionState, RESPONSE_BYTES, UnsentResponse};

/// The connection gets copies of at most this size, so that it holds little of a response that is dropped.
const PIECE_BYTES: usize = 128 << 10;

const NOT_READ: &str = "the response was not read in time";

/// A response of which nothing was read for this long is dropped as soon as another request is refused for lack of memory.
const STALL_MAX: Duration = Duration::from_secs(30);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the body with its memory charged for as long as the process holds it. `encoder_bytes` is the memory of what will compress it.
pub(crate) fn charged(
    body: Body,
    encoder_bytes: u64,
    account: Account,
    connection: Option<Arc<ConnectionState>>,
) -> Body {
    let budget = Arc::clone(account.budget());
    let (bytes, body) = match account.is_small() {
        true => (account.bytes(), body),
        false => (account.bytes().min(PIECE_BYTES as u64), Body::new(Unsent::new(body, account))),
    };
    let count = Count {
        _in_budget: budget.in_transit(bytes + encoder_bytes + RESPONSE_BYTES),
        _in_connection: connection.map(|connection| connection.begin_response(bytes)),
    };
    Body::new(Counted { body, count: Arc::new(count) })
}

struct Count {
    _in_budget: InTransit,
    _in_connection: Option<UnsentResponse>,
}

/// A body that is counted until the connection has dropped both it and all of its data.
struct Counted {
    body: Body,
    count: Arc<Count>,
}

struct CountedData(Bytes, #[expect(dead_code, reason = "it is only dropped")] Arc<Count>);

impl AsRef<[u8]> for CountedData {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl HttpBody for Counted {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|data| Bytes::from_owner(CountedData(data, Arc::clone(&self.count)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response that may be dropped. Its state is `None` once it has been dropped, and is locked only while a piece is made.
struct Unsent(Arc<Mutex<Option<State>>>);

struct State {
    body: Body,
    /// What is left of the body's last frame.
    rest: Bytes,
    account: Account,
    read_at: Instant,
}

impl Unsent {
    fn new(body: Body, account: Account) -> Unsent {
        let budget = Arc::clone(account.budget());
        let state = Arc::new(Mutex::new(Some(State { body, rest: Bytes::new(), account, read_at: Instant::now() })));
        task::spawn(watch(Arc::downgrade(&state), budget));
        Unsent(state)
    }
}

async fn watch(response: Weak<Mutex<Option<State>>>, budget: Arc<Budget>) {
    loop {
        let refusals = budget.refusal_count();
        sleep(WATCH_INTERVAL).await;
        let Some(response) = response.upgrade() else { return };
        let is_in_the_way =
            |state: &mut State| state.read_at.elapsed() >= STALL_MAX && budget.refusal_count() > refusals;
        // If it is locked, the client is reading.
        if response.try_lock().and_then(|mut state| state.take_if(is_in_the_way)).is_some() {
            return tracing::warn!("a response was dropped: its client does not read it, and others need the memory");
        }
    }
}

impl HttpBody for Unsent {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut state = self.0.lock();
        let Some(state) = state.as_mut() else {
            return Poll::Ready(Some(Err(axum::Error::new(NOT_READ))));
        };
        if state.rest.is_empty() {
            match ready!(Pin::new(&mut state.body).poll_frame(context)) {
                Some(Ok(frame)) if frame.is_data() => state.rest = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
            // A gRPC response has been encoded only now.
            state.account.settle(state.rest.len());
        }
        state.read_at = Instant::now();
        let piece = state.rest.split_to(state.rest.len().min(PIECE_BYTES));
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|state| state.rest.is_empty() && state.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        let exact = |state: &State| Some(state.body.size_hint().exact()? + state.rest.len() as u64);
        self.0.lock().as_ref().and_then(exact).map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unread_response_is_dropped_only_if_it_is_old_and_in_the_way() {
        let (budget, text) = (Arc::new(Budget::new(64 << 20)), "0123456789".repeat(1 << 20));
        let respond = |age: Duration| {
            let account = budget.open();
            account.settle(text.len());
            let response = Unsent::new(Body::from(text.clone()), account);
            response.0.lock().as_mut().unwrap().read_at -= age;
            Body::new(response)
        };
        let (patient, stalled) = (respond(STALL_MAX), respond(STALL_MAX));
        sleep(WATCH_INTERVAL / 2).await;
        assert!(matches!(budget.open().reserve(100 << 20), Err(quiver_meter::Refusal::TooLarge { .. })));
        sleep(WATCH_INTERVAL).await;
        assert_eq!((budget.held_bytes(), patient.size_hint().exact()), (20 << 20, Some(10 << 20)));
        assert!(axum::body::to_bytes(patient, usize::MAX).await.unwrap() == text);
        let recent = respond(Duration::ZERO);
        while budget.open().reserve(35 << 20).is_err() {
            sleep(WATCH_INTERVAL / 10).await;
        }
        assert!(axum::body::to_bytes(stalled, usize::MAX).await.is_err());
        assert!(axum::body::to_bytes(recent, usize::MAX).await.unwrap() == text);
    }
}
