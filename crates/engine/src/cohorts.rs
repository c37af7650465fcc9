//! Lets concurrent searches take each step together (docs/internals/queries.md, "Short searches").
//!
//! A search evicts the code of the HTTP and gRPC layers from the CPU's caches. If requests yield before and after it, a worker
//! decodes several of them, then runs their searches, and then encodes their responses, so it loads that code once for all.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

/// Yielding only costs time if no other search is waiting. So just one search in this many tries it on a quiet node.
const PROBE_INTERVAL: u64 = 64;
/// After two searches have met, this many more yield.
const PATIENCE: u64 = 8;

#[derive(Default)]
pub(crate) struct Cohorts {
    arrivals: AtomicU64,
    /// Searches yield up to this arrival.
    busy_until: AtomicU64,
}

impl Cohorts {
    /// Lets other searches catch up if there may be any. Returns whether there were; then the caller yields after its search, too.
    pub(crate) async fn join(&self) -> bool {
        let own = self.arrivals.fetch_add(1, Relaxed) + 1;
        if own > self.busy_until.load(Relaxed) && !own.is_multiple_of(PROBE_INTERVAL) {
            return false;
        }
        yield_to_others().await;
        let last = self.arrivals.load(Relaxed);
        if last > own {
            self.busy_until.store(last + PATIENCE, Relaxed);
        }
        last > own
    }
}

/// Goes to the end of the worker's queue. Tokio's `yield_now` would also poll the network, which is a system call.
pub(crate) async fn yield_to_others() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join;

    use super::*;

    #[tokio::test]
    async fn searches_yield_only_while_they_meet_others() {
        let cohorts = Cohorts::default();
        let yields_alone = || {
            let mut search = std::pin::pin!(cohorts.join());
            search.as_mut().now_or_never().is_none() && search.now_or_never() == Some(false)
        };
        let yields = |count| (0..count).filter(|_| yields_alone()).count() as u64;
        assert_eq!(yields(2 * PROBE_INTERVAL - 1), 1);
        assert_eq!(join(cohorts.join(), cohorts.join()).await, (true, false));
        assert_eq!(yields(3 * PATIENCE), PATIENCE);
    }
}
