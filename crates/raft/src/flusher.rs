//! The single thread that syncs the Raft logs of all groups (group commit).
//!
//! Every append and vote of every group queues a callback. The thread takes all waiting callbacks, syncs once, and calls
//! them. So all groups and writers share each sync, and the slower the disk, the more they share.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

#[cfg(test)]
use crate::simulation;
use quiver_storage::{LogDb, StorageError};

/// Called on the flusher thread once everything written before is durable, or with the error.
type Callback = Box<dyn FnOnce(Result<(), Arc<StorageError>>) + Send>;

/// A handle on the thread. Dropping it waits until all queued callbacks have been called.
pub(crate) struct Flusher {
    /// Unbounded: each group limits its proposals in flight.
    queue: Option<Sender<Callback>>,
    thread: Option<JoinHandle<()>>,
    failure: Arc<OnceLock<Arc<StorageError>>>,
    /// Replaces the thread in a simulation.
    #[cfg(test)]
    simulated: Option<simulation::SimulatedFlusher>,
}

/// The state of the thread.
pub(crate) struct FlushWorker {
    logs: Arc<LogDb>,
    waiting: Receiver<Callback>,
    failure: Arc<OnceLock<Arc<StorageError>>>,
    /// Callbacks of the current sync; empty between two syncs.
    batch: Vec<Callback>,
}

impl Flusher {
    /// Starts the thread.
    pub(crate) fn start(logs: Arc<LogDb>) -> std::io::Result<Flusher> {
        let (queue, waiting) = channel();
        let failure = Arc::new(OnceLock::new());
        let mut worker = FlushWorker { logs, waiting, failure: failure.clone(), batch: Vec::new() };
        #[cfg(test)]
        if simulation::is_running() {
            let simulated = Some(simulation::SimulatedFlusher::new(worker));
            return Ok(Flusher { queue: Some(queue), thread: None, failure, simulated });
        }
        let thread = std::thread::Builder::new().name("raft-flusher".to_owned()).spawn(move || worker.run())?;
        Ok(Flusher {
            queue: Some(queue),
            thread: Some(thread),
            failure,
            #[cfg(test)]
            simulated: None,
        })
    }

    /// Calls `callback` once everything written to the log before this call is durable.
    pub(crate) fn after_sync(&self, callback: impl FnOnce(Result<(), Arc<StorageError>>) + Send + 'static) {
        if let Some(queue) = &self.queue {
            // The thread outlives the sender, so this cannot fail.
            let _ = queue.send(Box::new(callback));
        }
        #[cfg(test)]
        self.simulated.iter().for_each(simulation::SimulatedFlusher::schedule);
    }

    /// The error of a failed sync, after which nothing can be made durable.
    pub(crate) fn failure(&self) -> Option<&Arc<StorageError>> {
        self.failure.get()
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl FlushWorker {
    fn run(&mut self) {
        while let Ok(first) = self.waiting.recv() {
            self.batch.push(first);
            self.flush();
        }
    }

    /// Syncs once for all waiting callbacks.
    pub(crate) fn flush(&mut self) {
        self.batch.extend(self.waiting.try_iter());
        let outcome = self.logs.sync().map_err(|error| self.failure.get_or_init(|| Arc::new(error)).clone());
        for callback in self.batch.drain(..) {
            callback(outcome.clone());
        }
    }

    /// A deliberate defect for the simulation: acknowledges writes that are not synced.
    #[cfg(test)]
    pub(crate) fn acknowledge_without_sync(&self) {
        for callback in self.waiting.try_iter() {
            callback(Ok(()));
        }
    }
}

#[cfg(test)]
mod tests {
    use quiver_model::ShardId;
    use quiver_storage::{DbSettings, LogRecord};

    use super::*;

    #[test]
    fn groups_that_wait_at_the_same_time_share_one_sync() {
        let folder = tempfile::tempdir().unwrap();
        let settings = DbSettings { block_cache_bytes: 1 << 20, memtable_bytes: 1 << 20, reserve_bytes: 0 };
        let logs = Arc::new(LogDb::open(folder.path(), &settings).unwrap());
        let flusher = Flusher::start(logs.clone()).unwrap();
        // The first callback holds the thread until all others are queued.
        let (hold, is_held) = channel();
        let (release, released) = channel::<()>();
        flusher.after_sync(move |_| {
            hold.send(()).unwrap();
            released.recv().unwrap();
        });
        is_held.recv().unwrap();
        let (done, called_back) = channel();
        for shard in 0..20 {
            logs.append(ShardId(shard), &[LogRecord { index: 0, bytes: vec![1] }]).unwrap();
            let done = done.clone();
            flusher.after_sync(move |outcome| done.send((shard, outcome.is_ok())).unwrap());
        }
        release.send(()).unwrap();
        drop(flusher);
        drop(done);
        assert_eq!(called_back.iter().collect::<Vec<_>>(), (0..20).map(|shard| (shard, true)).collect::<Vec<_>>());
        assert_eq!(logs.sync_count(), 2);
    }
}
