//! Threads that run local models, and their queue. A thread takes what waits for one model as a batch, whichever requests it
//! is of; nothing waits for a batch to fill.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::item::{Item, Output};
use crate::local::LocalModel;
use crate::{Error, LoadError};

/// About 400 tokens: with more the weights are not read less often, and the states no longer fit the processor's cache.
const BATCH_BYTES_MAX: usize = 2_048;
/// What an item counts beside its text, for the tokens around it.
const ITEM_BYTES: usize = 16;

/// The threads end when this is dropped.
pub(crate) struct Workers(Arc<Shared>);

struct Shared {
    name: &'static str,
    threads: usize,
    queue_max: usize,
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    bytes: usize,
    is_closed: bool,
}

struct Job {
    model: Arc<LocalModel>,
    item: Item,
    reply: oneshot::Sender<Result<Output, Error>>,
}

impl Job {
    fn bytes(&self) -> usize {
        self.item.bytes() + ITEM_BYTES
    }
}

impl Workers {
    /// `niceness` is added to that of the process.
    pub(crate) fn start(
        name: &'static str,
        threads: usize,
        queue_max: usize,
        niceness: i32,
    ) -> Result<Workers, LoadError> {
        let shared = Shared { name, threads, queue_max, queue: Mutex::default(), changed: Condvar::new() };
        let workers = Workers(Arc::new(shared));
        for _ in 0..threads {
            // In a pool of one thread, matrices are multiplied by that thread. Elsewhere they would go to a global pool.
            let pool = rayon::ThreadPoolBuilder::new().num_threads(1).thread_name(move |_| format!("infer-{name}"));
            let shared = Arc::clone(&workers.0);
            pool.build().map_err(|error| LoadError::Threads(error.to_string()))?.spawn(move || {
                lower_priority(niceness);
                while let Some(batch) = shared.next_batch() {
                    answer(batch);
                }
            });
        }
        Ok(workers)
    }

    /// The outputs in order. What has not begun when the future is dropped is not computed.
    pub(crate) async fn run(&self, model: &Arc<LocalModel>, items: Vec<Item>) -> Result<Vec<Output>, Error> {
        let replies = self.0.enqueue(model, items)?;
        let mut outputs = Vec::with_capacity(replies.len());
        for reply in replies {
            outputs.push(reply.await.map_err(|_| Error::failed("it panicked"))??);
        }
        Ok(outputs)
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.queue.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl Shared {
    /// A request of any size is taken while the queue is not full.
    fn enqueue(
        &self,
        model: &Arc<LocalModel>,
        items: Vec<Item>,
    ) -> Result<Vec<oneshot::Receiver<Result<Output, Error>>>, Error> {
        let mut queue = self.queue.lock();
        if queue.jobs.len() >= self.queue_max {
            return Err(Error::Overloaded);
        }
        let push = |item| {
            let (reply, receiver) = oneshot::channel();
            let job = Job { model: Arc::clone(model), item, reply };
            queue.bytes += job.bytes();
            queue.jobs.push_back(job);
            receiver
        };
        let receivers = items.into_iter().map(push).collect();
        self.report(&queue);
        self.changed.notify_all();
        Ok(receivers)
    }

    /// Waits for jobs, and leaves their share to the other threads. `None`: there will be no more.
    fn next_batch(&self) -> Option<Vec<Job>> {
        let mut queue = self.queue.lock();
        self.changed.wait_while(&mut queue, |queue| queue.jobs.is_empty() && !queue.is_closed);
        let (mut batch, mut room) = (Vec::<Job>::new(), queue.bytes.div_ceil(self.threads).min(BATCH_BYTES_MAX));
        while room > 0
            && let Some(job) =
                queue.jobs.pop_front_if(|job| batch.first().is_none_or(|first| Arc::ptr_eq(&first.model, &job.model)))
        {
            queue.bytes -= job.bytes();
            if !job.reply.is_closed() {
                room = room.saturating_sub(job.bytes());
                batch.push(job);
            }
        }
        self.report(&queue);
        (!queue.is_closed).then_some(batch)
    }

    fn report(&self, queue: &Queue) {
        metrics::gauge!("quiver_inference_queue", "queue" => self.name).set(queue.jobs.len() as f64);
    }
}

fn answer(batch: Vec<Job>) {
    let Some(first) = batch.first() else { return };
    let items: Vec<&Item> = batch.iter().map(|job| &job.item).collect();
    // After a panic the callers get no reply, and the thread goes on.
    let outputs = catch_unwind(AssertUnwindSafe(|| first.model.run(&items))).unwrap_or_default();
    for (job, output) in batch.into_iter().zip(outputs) {
        let _ = job.reply.send(output);
    }
}

/// Only on Linux does each thread have a priority of its own.
fn lower_priority(niceness: i32) {
    if cfg!(target_os = "linux") {
        // SAFETY: it takes and returns plain numbers.
        unsafe { libc::nice(niceness) };
    }
}
