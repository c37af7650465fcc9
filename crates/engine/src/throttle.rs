//! Limits how many bytes a request has in flight to its shards.

use std::sync::Arc;

use quiver_core::memory::Memory;
use quiver_meter::Refusal;
use tokio::sync::Semaphore;

/// Returns how many bytes of a write's commands, or of a read's requests to other nodes, are sent at once, unless one of them has more.
pub(crate) fn sent_bytes_max(memory: &Memory) -> u32 {
    memory.part(16, 64 << 20) as u32
}

/// Reserves the memory for messages of these sizes. The log and the transport copy them outside of the request's account.
pub(crate) fn reserve_for_sending(memory: &Memory, sizes: impl Iterator<Item = usize>) -> Result<(), Refusal> {
    const COPIES: u64 = 2;
    const UNCHARGED_BYTES_MAX: usize = 64 << 10;
    match sizes.sum() {
        ..=UNCHARGED_BYTES_MAX => Ok(()),
        bytes => quiver_meter::expect(COPIES * bytes as u64, COPIES * u64::from(sent_bytes_max(memory))),
    }
}

/// Tasks, which come with their bytes, to be run all at once: each begins when it and those under way have at most `bytes_max`
/// together.
pub(crate) fn within<F: Future>(bytes_max: u32, tasks: Vec<(usize, F)>) -> Vec<impl Future<Output = F::Output>> {
    let room = Arc::new(Semaphore::new(bytes_max as usize));
    let run = |(bytes, task): (usize, F)| {
        let room = Arc::clone(&room);
        async move {
            let bytes = u32::try_from(bytes).unwrap_or(bytes_max).min(bytes_max);
            // It is never closed.
            let _room = room.acquire_many(bytes).await;
            task.await
        }
    };
    tasks.into_iter().map(run).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;

    /// The most bytes of these tasks that are under way at once.
    async fn most(tasks: Vec<usize>) -> usize {
        let (now, most) = (&Cell::new(0), &Cell::new(0));
        let task = |bytes: usize| async move {
            now.set(now.get() + bytes);
            most.set(most.get().max(now.get()));
            tokio::task::yield_now().await;
            now.set(now.get() - bytes);
            bytes
        };
        let running = tasks.iter().map(|bytes| (*bytes, task(*bytes))).collect();
        assert_eq!(join_all(within(100, running)).await, tasks);
        most.get()
    }

    #[tokio::test]
    async fn large_commands_are_sent_some_at_a_time() {
        assert_eq!(most(vec![1; 20]).await, 20);
        assert_eq!(most(vec![30; 20]).await, 90);
        assert_eq!(most(vec![70, 300, 300, 70]).await, 300);
        assert_eq!(most(Vec::new()).await, 0);
    }
}
