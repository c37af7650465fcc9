//! Turns of the writes to a shard whose index is behind: one after the other, in the order in which they came. So the index does not
//! fall behind further, and a new write is told at once if its turn would come too late.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{Error, MeanTime, Overload};

/// Writes in line; further ones are refused.
const LINE_MAX: usize = 1024;

/// The line of writes to one shard.
pub(crate) struct Turns {
    /// One permit per write that waits for its turn or has it.
    line: Arc<Semaphore>,
    /// Its only permit is the turn. Given out in order.
    turn: Arc<Semaphore>,
    time: MeanTime,
}

/// The turn of a write, until dropped.
pub struct Turn {
    turns: Arc<Turns>,
    began: Instant,
    _permits: (OwnedSemaphorePermit, OwnedSemaphorePermit),
}

impl Turns {
    pub(crate) fn new() -> Arc<Turns> {
        let (line, turn) = (Arc::new(Semaphore::new(LINE_MAX)), Arc::new(Semaphore::new(1)));
        Arc::new(Turns { line, turn, time: MeanTime::default() })
    }

    /// Waits for a turn, but not beyond `until`. Cancel safe.
    pub(crate) async fn take(self: &Arc<Turns>, until: Instant) -> Result<Turn, Error> {
        let refused = || Error::Overloaded(Overload::Index);
        let ahead = LINE_MAX - self.line.available_permits();
        if self.time.wait_behind(ahead, 1) > until.saturating_duration_since(Instant::now()) {
            return Err(refused());
        }
        let place = Arc::clone(&self.line).try_acquire_owned().map_err(|_| refused())?;
        match tokio::time::timeout_at(until.into(), Arc::clone(&self.turn).acquire_owned()).await {
            Ok(Ok(turn)) => Ok(Turn { turns: Arc::clone(self), began: Instant::now(), _permits: (place, turn) }),
            // Too late; the semaphore is never closed.
            _ => Err(refused()),
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.time.record(self.began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use super::*;

    fn within(seconds: u64) -> Instant {
        Instant::now() + Duration::from_secs(seconds)
    }

    #[tokio::test]
    async fn turns_come_in_order_and_none_is_waited_for_too_long() {
        let turns = Turns::new();
        let first = turns.take(within(60)).await.unwrap();
        turns.time.record(Duration::from_secs(40));
        let mut second = pin!(turns.take(within(60)));
        assert!(futures::poll!(&mut second).is_pending());
        // It would come after 80 s.
        let third = turns.take(within(60)).await;
        assert!(matches!(third, Err(Error::Overloaded(Overload::Index))));
        drop(first);
        drop(second.await.unwrap());
        assert_eq!(turns.line.available_permits(), LINE_MAX);
    }

    #[tokio::test]
    async fn whoever_gives_up_leaves_the_line() {
        let turns = Turns::new();
        let first = turns.take(within(60)).await.unwrap();
        {
            let mut second = pin!(turns.take(within(60)));
            assert!(futures::poll!(&mut second).is_pending());
            assert_eq!(turns.line.available_permits(), LINE_MAX - 2);
        }
        assert_eq!(turns.line.available_permits(), LINE_MAX - 1);
        drop(first);
        turns.take(within(60)).await.unwrap();
    }
}
