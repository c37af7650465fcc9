//! Counts the calls under way, so that a shutdown can refuse new ones and wait for the rest.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{ControlPlane, Error};

#[derive(Default)]
struct Count {
    inside: usize,
    /// What further calls fail with, once the gate is closed.
    refusal: Option<Error>,
}

/// Open until [`Gate::close`].
#[derive(Default)]
pub struct Gate {
    /// Locked briefly.
    count: Mutex<Count>,
    left: Notify,
}

/// A call under way; it ends when this is dropped.
pub struct CallGuard(Arc<Gate>);

impl ControlPlane {
    /// Counts a request until the guard is dropped, so that a shutdown waits for it. It fails if the node no longer serves requests.
    #[inline]
    pub fn begin_request(&self) -> Result<CallGuard, Error> {
        self.gate.enter()
    }

    /// Fails if the node no longer serves requests. Long operations call this between their steps.
    pub fn check_serving(&self) -> Result<(), Error> {
        self.gate.check()
    }

    /// Returns whether the node still serves requests.
    pub fn is_serving(&self) -> bool {
        self.gate.is_open()
    }
}

impl Gate {
    /// Enters, unless the gate is closed.
    pub fn enter(self: &Arc<Gate>) -> Result<CallGuard, Error> {
        let mut count = self.count.lock();
        if let Some(refusal) = &count.refusal {
            return Err(refusal.clone());
        }
        count.inside += 1;
        Ok(CallGuard(Arc::clone(self)))
    }

    pub fn is_open(&self) -> bool {
        self.count.lock().refusal.is_none()
    }

    /// Fails once the gate is closed.
    pub fn check(&self) -> Result<(), Error> {
        self.count.lock().refusal.clone().map_or(Ok(()), Err)
    }

    /// Closes the gate for this reason, although the process goes on.
    pub(crate) fn reject(&self, why: &str) {
        self.count.lock().refusal = Some(Error::Unavailable { why: why.to_owned() });
    }

    /// Refuses new calls and waits until those under way have ended, or until `deadline`. Returns how many still run.
    pub async fn close(&self, deadline: Instant) -> usize {
        self.count.lock().refusal = Some(Error::stopping());
        loop {
            let left = self.left.notified();
            tokio::pin!(left);
            // Registered before the count is read, so that no end of a call is missed.
            left.as_mut().enable();
            let inside = self.count.lock().inside;
            if inside == 0 || tokio::time::timeout_at(deadline.into(), left).await.is_err() {
                return inside;
            }
        }
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.count.lock().inside -= 1;
        self.0.left.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn closing_waits_for_calls_under_way_and_refuses_new_ones() {
        let gate = Arc::new(Gate::default());
        let inside = gate.enter().unwrap();
        let far = Instant::now() + Duration::from_secs(600);
        let closing = gate.close(far);
        tokio::pin!(closing);
        assert!(futures::poll!(&mut closing).is_pending());
        assert!(!gate.is_open() && gate.check().is_err());
        assert!(matches!(gate.enter(), Err(Error::Unavailable { .. })));
        drop(inside);
        assert_eq!(closing.await, 0);
    }

    #[tokio::test]
    async fn closing_gives_up_at_its_deadline() {
        let gate = Arc::new(Gate::default());
        let _call = gate.enter().unwrap();
        assert_eq!(gate.close(Instant::now()).await, 1);
    }
}
