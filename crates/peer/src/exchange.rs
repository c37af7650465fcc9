//! Sends the small reads for one node over a single long-lived gRPC stream.
//!
//! A gRPC call takes about as much CPU time as a search. On a stream, a request needs no headers and no task of its own, and all
//! requests that are ready at the same time share a frame, whichever shards and clients they belong to.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{AbortHandle, abortable};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quiver_meter::Account;
use quiver_runtime::task;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Status, Streaming};

use crate::client::{Client, Connection};
use crate::pb;
use crate::pb::answer::Outcome;

/// The most requests in flight on one stream. The caller sends further ones as separate calls.
const IN_FLIGHT_MAX: usize = 1_024;
/// A larger answer is left out, so the client repeats the request as a call, whose response it can refuse by its size. The buffers of a
/// stream would also never shrink again.
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// How long after the end of a stream the next one is opened. Nodes of earlier versions refuse each attempt.
const REOPEN_AFTER: Duration = Duration::from_secs(1);

/// The client side of a stream. Dropping it ends the stream.
pub(crate) struct Exchange {
    requests: mpsc::Sender<pb::NumberedCall>,
    /// It is locked briefly.
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    last_number: u64,
    waiting: HashMap<u64, oneshot::Sender<pb::Answer>>,
    ended_at: Option<Instant>,
}

/// Cancels a request on the other node if its caller leaves before the response.
struct CancelOnDrop<'a>(&'a Exchange, u64);

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let CancelOnDrop(exchange, number) = *self;
        if exchange.state.lock().waiting.remove(&number).is_some() {
            // If the queue is full, the request runs until its timeout.
            let _ = exchange.requests.try_send(pb::NumberedCall { number, call: None });
        }
    }
}

impl Exchange {
    /// Opens a stream in the background. Requests can be sent at once.
    pub(crate) fn open(connection: Connection) -> Exchange {
        let (requests, mut queue) = mpsc::channel(IN_FLIGHT_MAX);
        let exchange = Exchange { requests, state: Arc::default() };
        let state = Arc::clone(&exchange.state);
        task::spawn(async move {
            let requests = stream::poll_fn(move |context| queue.poll_recv(context));
            let opened = connection.call(|mut client: Client| async move { client.exchange(requests).await });
            if let Ok(mut responses) = opened.await.map(tonic::Response::into_inner) {
                while let Ok(Some(pb::NumberedAnswer { number, answer })) = responses.message().await {
                    let caller = state.lock().waiting.remove(&number);
                    if let Some((caller, answer)) = caller.zip(answer) {
                        // The caller may have just left.
                        let _ = caller.send(answer);
                    }
                }
            }
            *state.lock() = State { ended_at: Some(Instant::now()), ..State::default() };
        });
        exchange
    }

    /// Returns the response, or `None` if it is too large, or if the stream is full or has ended. The request may have been executed.
    pub(crate) async fn call(&self, call: pb::Call) -> Option<pb::Answer> {
        let (caller, answer) = oneshot::channel();
        let number = {
            let state = &mut *self.state.lock();
            if state.ended_at.is_some() || state.waiting.len() >= IN_FLIGHT_MAX {
                return None;
            }
            state.last_number += 1;
            state.waiting.insert(state.last_number, caller);
            state.last_number
        };
        let _cancel = CancelOnDrop(self, number);
        self.requests.try_send(pb::NumberedCall { number, call: Some(call) }).ok()?;
        answer.await.ok()
    }

    /// Whether it is time to replace this stream.
    pub(crate) fn is_expired(&self) -> bool {
        self.state.lock().ended_at.is_some_and(|at| at.elapsed() >= REOPEN_AFTER)
    }

    /// Returns the number of requests in flight. A stream that has ended counts as full.
    pub(crate) fn load(&self) -> usize {
        let state = self.state.lock();
        if state.ended_at.is_some() { IN_FLIGHT_MAX } else { state.waiting.len() }
    }
}

/// The server side of a stream. It answers requests concurrently, until the client leaves or the sender of `serving` is dropped.
/// The account of an answer is kept while that waits for the connection.
pub(crate) fn serve<F: Future<Output = (pb::Answer, Option<Account>)> + Send + 'static>(
    mut requests: Streaming<pb::NumberedCall>,
    answer: impl Fn(pb::Call) -> F + Send + 'static,
    mut serving: watch::Receiver<()>,
) -> BoxStream<'static, Result<pb::NumberedAnswer, Status>> {
    let (responses, mut queue) = mpsc::channel(IN_FLIGHT_MAX);
    // This is a task of its own, so that reads finish and release their shards even if the client takes no responses.
    task::spawn(async move {
        let (mut running, mut cancel) = (FuturesUnordered::new(), HashMap::<u64, AbortHandle>::new());
        let mut stopped = std::pin::pin!(serving.changed());
        loop {
            tokio::select! {
                biased;
                _ = &mut stopped => return,
                Some(number) = running.next() => drop(cancel.remove(&number)),
                // The client has a lower limit, so this one leaves room for its cancellations.
                request = requests.next(), if running.len() < 2 * IN_FLIGHT_MAX => match request {
                    Some(Ok(pb::NumberedCall { number, call: Some(call) })) => {
                        let (answer, responses) = (answer(call), &responses);
                        let (respond, handle) = abortable(async move {
                            let (answer, account) = answer.await;
                            let is_large = matches!(&answer.outcome, Some(Outcome::Body(body)) if body.len() > ANSWER_BYTES_MAX);
                            responses.send((pb::NumberedAnswer { number, answer: (!is_large).then_some(answer) }, account)).await
                        });
                        cancel.insert(number, handle);
                        running.push(respond.map(move |_| number));
                    }
                    Some(Ok(pb::NumberedCall { number, call: None })) => cancel.remove(&number).iter().for_each(AbortHandle::abort),
                    Some(Err(_)) | None => return,
                },
            }
        }
    });
    stream::poll_fn(move |context| queue.poll_recv(context)).map(|(answer, _account)| Ok(answer)).boxed()
}
