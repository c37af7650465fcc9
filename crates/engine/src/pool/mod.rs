//! The thread pool for reads: a fixed number of threads, a bounded queue, one deadline per request.
//!
//! Invariants:
//! - A request is queued whole or refused at once: [`Error::Overloaded`]. The queue is bounded in time, too: by how long a new
//!   request would wait.
//! - A call that needs the pool several times (`Admission`) is refused at the first time or not at all: else what it has done by
//!   then would be in vain, and an overloaded node would answer next to nothing. Each of its later requests goes before newer calls
//!   with its first job; further ones, which batches have, take their turns.
//! - The threads are shared among collections, tenants and kinds of reads as `queue` describes.
//! - Jobs are charged to the memory account of their request.
//! - A passed deadline, a lack of memory, a failed job of the same request, a dropped call, and `SearchPool::abort_calls` raise the request's
//!   [`Stop`]; jobs that have not started by then are dropped.
//! - A panic in a job fails its request and nothing else.
//!
//! What it deliberately does not do: know what a job computes. Jobs become `Task`s, which leave their `Results` with the
//! caller. So what runs them is compiled once, and not for each type of results.

mod queue;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quiver_control::{self as control, Overload};
use quiver_core::index::Stop;
use quiver_runtime::task;
use tokio::sync::mpsc;

use crate::{Error, with_deadline};
pub(crate) use queue::Lane;
use queue::{Next, Queue, SPARE_THREADS, Waiting};

/// A job that leaves its result with its caller.
pub(crate) type Task = Box<dyn FnOnce(&Stop) -> Result<(), Error> + Send>;

/// A [`Task`] that tells its request how it has ended.
type Job = Box<dyn FnOnce() + Send>;

/// Where tasks leave their results, each at its position.
pub(crate) struct Results<T>(Mutex<Vec<Option<T>>>);

impl<T> Results<T> {
    /// For `count` tasks.
    pub(crate) fn new(count: usize) -> Arc<Results<T>> {
        Arc::new(Results(Mutex::new((0..count).map(|_| None).collect())))
    }

    /// Returns a function that stores the result of a task. Once the caller is gone it stores nothing, so results are freed
    /// although other tasks still wait.
    pub(crate) fn leave(self: &Arc<Self>, at: usize) -> impl FnOnce(T) + Send + use<T>
    where
        T: Send,
    {
        let results = Arc::downgrade(self);
        move |result| {
            if let Some(results) = results.upgrade() {
                results.set(at, result);
            }
        }
    }

    pub(crate) fn set(&self, at: usize, result: T) {
        if let Some(place) = self.0.lock().get_mut(at) {
            *place = Some(result);
        }
    }

    /// In the order of the positions. Fails unless all tasks have ended well.
    pub(crate) fn take(&self, what: &'static str) -> Result<Vec<T>, Error> {
        let results = std::mem::take(&mut *self.0.lock());
        results.into_iter().collect::<Option<Vec<T>>>().ok_or_else(|| lost(what))
    }
}

/// How far a call is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    /// It may be refused.
    #[default]
    New,
    /// Its first jobs wait for a thread, or run. Others that are needed at the same time join them.
    Admitted,
    /// Some jobs have run.
    Begun,
}

/// Decides whether the pool may still refuse the jobs of a call, and in which lane they wait. Clones share their state.
#[derive(Clone)]
pub(crate) struct Admission {
    progress: Option<Arc<Mutex<Progress>>>,
    lane: Option<Lane>,
}

impl Admission {
    /// Every use of the pool counts as a new call, and may be refused.
    pub(crate) const EACH_TIME: Admission = Admission { progress: None, lane: None };

    /// Only the first use of the pool may be refused.
    pub(crate) fn once() -> Admission {
        Admission { progress: Some(Arc::default()), lane: None }
    }

    pub(crate) fn in_lane(&self, lane: Lane) -> Admission {
        Admission { progress: self.progress.clone(), lane: Some(lane) }
    }

    fn progress(&self) -> Progress {
        self.progress.as_ref().map_or(Progress::New, |progress| *progress.lock())
    }

    fn advance(&self, to: Progress) {
        if let Some(progress) = &self.progress {
            *progress.lock() = to;
        }
    }
}

struct State {
    queue: Queue,
    is_closed: bool,
    /// See [`SearchPool::merge_lanes`].
    has_one_lane: bool,
    /// The flag of the request whose jobs run apart, or did last.
    running_apart: Stop,
}

/// The state is locked for a push or a pop only.
struct Shared {
    state: Mutex<State>,
    work: Condvar,
    spare_work: Condvar,
}

/// The threads and their queue.
pub struct SearchPool {
    shared: Arc<Shared>,
    thread_count: usize,
    queue_max: usize,
    wait_max: Duration,
    threads: Mutex<Vec<JoinHandle<()>>>,
    /// Held by the jobs that run apart.
    apart: tokio::sync::Mutex<()>,
}

/// Raises the request's stop flag when its future completes or is dropped.
struct StopOnDrop(Stop);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.raise();
    }
}

impl SearchPool {
    /// Starts `thread_count` threads. At most `queue_max` requests wait for one, and none that would wait for longer than
    /// `wait_max`.
    pub fn new(thread_count: usize, queue_max: usize, wait_max: Duration) -> std::io::Result<SearchPool> {
        let queue = Queue::new(thread_count);
        let state = Mutex::new(State { queue, is_closed: false, has_one_lane: false, running_apart: Stop::default() });
        let shared = Arc::new(Shared { state, work: Condvar::new(), spare_work: Condvar::new() });
        let (threads, apart) = (Mutex::default(), Default::default());
        let pool = SearchPool { shared, thread_count, queue_max, wait_max, threads, apart };
        for number in 0..thread_count + SPARE_THREADS {
            let (shared, is_spare) = (Arc::clone(&pool.shared), number >= thread_count);
            let name =
                if is_spare { format!("search-spare-{}", number - thread_count) } else { format!("search-{number}") };
            let thread = std::thread::Builder::new().name(name).spawn(move || run_jobs(&shared, number, is_spare))?;
            pool.threads.lock().push(thread);
        }
        Ok(pool)
    }

    /// Runs one job as a call of its own. Cancel safe: a dropped future stops the job.
    pub async fn run<T, F>(&self, what: &'static str, deadline: Option<Instant>, job: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
    {
        self.run_one(&Admission::EACH_TIME, what, deadline, job).await
    }

    /// Runs one job of the call that `admission` belongs to.
    pub(crate) async fn run_one<T, F>(
        &self,
        admission: &Admission,
        what: &'static str,
        deadline: Option<Instant>,
        job: F,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
    {
        let results = self.run_all(admission, what, deadline, vec![job]).await?;
        results.into_iter().next().ok_or_else(|| lost(what))
    }

    /// Runs `jobs` in parallel; results in their order, or the first failure. Cancel safe.
    pub(crate) async fn run_all<T, F>(
        &self,
        admission: &Admission,
        what: &'static str,
        deadline: Option<Instant>,
        jobs: Vec<F>,
    ) -> Result<Vec<T>, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
    {
        let (tasks, results) = into_tasks(jobs);
        self.run_tasks(admission, what, deadline, tasks).await?;
        results.take(what)
    }

    /// As [`SearchPool::run_all`].
    pub(crate) async fn run_tasks(
        &self,
        admission: &Admission,
        what: &'static str,
        deadline: Option<Instant>,
        tasks: Vec<Task>,
    ) -> Result<(), Error> {
        let task_count = tasks.len();
        if task_count == 0 {
            return Ok(());
        }
        let left = deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()));
        if left.is_zero() {
            return Err(Error::Timeout { what });
        }
        let stop = Stop::of_request();
        let _guard = StopOnDrop(stop.clone());
        // The request is woken once: by the first failure, or by the last success.
        let (sender, mut receiver) = mpsc::channel::<Result<(), Error>>(1);
        let unfinished = Arc::new(AtomicUsize::new(task_count));
        let jobs: Vec<Job> = tasks
            .into_iter()
            .map(|task| {
                let (stop, sender, unfinished) = (stop.clone(), sender.clone(), Arc::clone(&unfinished));
                Box::new(quiver_meter::carried(move || {
                    if stop.is_raised() {
                        return;
                    }
                    let ended = caught(what, || task(&stop)).and_then(|()| Ok(quiver_meter::check()?));
                    // What was stopped has no result. Fails if the caller is gone.
                    if !stop.is_raised() && (ended.is_err() || unfinished.fetch_sub(1, Ordering::AcqRel) == 1) {
                        let _ = sender.try_send(ended);
                    }
                })) as Job
            })
            .collect();
        drop(sender);
        // What would begin after its deadline is refused, too.
        self.push((admission, what), jobs, &stop, self.wait_max.min(left))?;

        let all_ended = async { receiver.recv().await.unwrap_or_else(|| Err(lost(what))) };
        let ended = with_deadline(deadline, what, all_ended).await;
        admission.advance(Progress::Begun);
        ended.map_err(unless_refused)
    }

    /// As [`SearchPool::run_all`], but one after the other, on another thread than those of searches: for jobs that take long.
    pub(crate) async fn run_apart<T, F>(
        &self,
        what: &'static str,
        deadline: Option<Instant>,
        jobs: Vec<F>,
    ) -> Result<Vec<T>, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
    {
        let (tasks, results) = into_tasks(jobs);
        self.run_tasks_apart(what, deadline, tasks).await?;
        results.take(what)
    }

    /// As [`SearchPool::run_apart`].
    pub(crate) async fn run_tasks_apart(
        &self,
        what: &'static str,
        deadline: Option<Instant>,
        tasks: Vec<Task>,
    ) -> Result<(), Error> {
        let stop = Stop::of_request();
        let _guard = StopOnDrop(stop.clone());
        let work = async {
            let _turn = self.apart.lock().await;
            self.begin_apart(&stop)?;
            let of_tasks = stop.clone();
            let run = move || tasks.into_iter().try_for_each(|task| caught(what, || task(&of_tasks)));
            let ended = task::spawn_blocking(quiver_meter::carried(run)).await;
            ended.ok().filter(|_| !stop.is_raised()).unwrap_or_else(|| Err(lost(what)))
        };
        with_deadline(deadline, what, work).await.map_err(unless_refused)
    }

    fn begin_apart(&self, stop: &Stop) -> Result<(), Error> {
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return Err(control::Error::stopping().into());
        }
        stop.set_yielding(true);
        state.running_apart = stop.clone();
        Ok(())
    }

    /// Runs jobs on the calling thread. Only for jobs of some tens of microseconds.
    pub(crate) fn run_here<T, F>(
        &self,
        what: &'static str,
        deadline: Option<Instant>,
        jobs: impl Iterator<Item = F>,
    ) -> Result<Vec<T>, Error>
    where
        F: FnOnce(&Stop) -> Result<T, Error>,
    {
        self.run_one_here(what, deadline, |stop| jobs.map(|job| job(stop)).collect())
    }

    /// Like [`SearchPool::run_here`], for one job.
    pub(crate) fn run_one_here<T>(
        &self,
        what: &'static str,
        deadline: Option<Instant>,
        job: impl FnOnce(&Stop) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.begin_here(what, deadline)?;
        caught(what, || job(&Stop::of_request())).map_err(unless_refused)
    }

    fn begin_here(&self, what: &'static str, deadline: Option<Instant>) -> Result<(), Error> {
        let (now, mut state) = (Instant::now(), self.shared.state.lock());
        if state.is_closed {
            return Err(control::Error::stopping().into());
        }
        state.queue.note_cheap_job(now);
        drop(state);
        if deadline.is_some_and(|deadline| deadline <= now) {
            return Err(Error::Timeout { what });
        }
        metrics::counter!("quiver_search_jobs_total").increment(1);
        Ok(())
    }

    pub(crate) fn thread_count(&self) -> usize {
        self.thread_count
    }

    /// Whether as many requests wait as there are threads. Then dividing another one makes it no faster.
    pub fn is_busy(&self) -> bool {
        self.shared.state.lock().queue.len() >= self.thread_count
    }

    /// Puts all later requests into one lane, so that a test can hold up every read by blocking the regular threads.
    pub fn merge_lanes(&self) {
        self.shared.state.lock().has_one_lane = true;
    }

    fn push(
        &self,
        (admission, what): (&Admission, &'static str),
        jobs: Vec<Job>,
        stop: &Stop,
        wait_max: Duration,
    ) -> Result<(), Error> {
        let (job_count, progress, now) = (jobs.len(), admission.progress(), Instant::now());
        let lane = admission.lane.map(|lane| lane.divided_by(what));
        let mut state = self.shared.state.lock();
        if state.is_closed {
            return Err(control::Error::stopping().into());
        }
        let lane = lane.filter(|_| !state.has_one_lane).unwrap_or_default();
        if progress == Progress::New && !state.queue.admits(lane, (self.queue_max, wait_max), now) {
            metrics::counter!("quiver_search_refused_total").increment(1);
            return Err(Error::Overloaded(Overload::Searches));
        }
        let waiting = Waiting { jobs: jobs.into_iter(), stop: stop.clone(), is_later: progress == Progress::Begun };
        state.queue.push(lane, waiting, now);
        metrics::counter!("quiver_search_jobs_total").increment(job_count as u64);
        let needs_spare = state.queue.needs_spare_thread();
        drop(state);
        for _ in 0..job_count.min(self.thread_count) {
            self.shared.work.notify_one();
        }
        if needs_spare {
            self.shared.spare_work.notify_one();
        }
        if progress == Progress::New {
            admission.advance(Progress::Admitted);
        }
        Ok(())
    }

    /// Refuses new requests, ends the jobs that run, and drops those that wait: their callers get an error.
    pub(crate) fn abort_calls(&self) {
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        state.running_apart.raise();
        let waiting = state.queue.abort();
        // What jobs own is freed without the lock.
        drop(state);
        drop(waiting);
    }

    /// Refuses new requests, lets the queued ones finish, and waits for the threads.
    pub(crate) fn close(&self) {
        self.shared.state.lock().is_closed = true;
        self.shared.work.notify_all();
        self.shared.spare_work.notify_all();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            // Panics of jobs are caught, so the threads do not fail.
            let _ = thread.join();
        }
    }
}

impl Drop for SearchPool {
    fn drop(&mut self) {
        // All callers are gone.
        self.abort_calls();
        self.close();
    }
}

/// The tasks of `jobs`, and where they leave the results.
fn into_tasks<T, F>(jobs: Vec<F>) -> (Vec<Task>, Arc<Results<T>>)
where
    T: Send + 'static,
    F: FnOnce(&Stop) -> Result<T, Error> + Send + 'static,
{
    let results = Results::new(jobs.len());
    let into_task = |(at, job): (usize, F)| -> Task {
        let leave = results.leave(at);
        Box::new(move |stop: &Stop| job(stop).map(leave))
    };
    let tasks = jobs.into_iter().enumerate().map(into_task).collect();
    (tasks, results)
}

/// A job's result; an error if it panics.
fn caught<T>(what: &'static str, job: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| Err(panicked(what)))
}

/// A job that was stopped for its memory does not know why, but the request's account does.
fn unless_refused(error: Error) -> Error {
    quiver_meter::current().and_then(|account| account.refusal()).map_or(error, Error::from)
}

fn panicked(what: &'static str) -> Error {
    metrics::counter!("quiver_search_panics_total").increment(1);
    tracing::error!(what, "a read panicked and was answered with an error; please report this as a bug");
    Error::Unavailable { why: format!("{what} failed unexpectedly; see the server's log") }
}

fn lost(what: &'static str) -> Error {
    Error::Unavailable { why: format!("{what} was aborted: the server is shutting down") }
}

/// Runs a thread of the pool, until that is closed and has no job for it.
fn run_jobs(shared: &Shared, thread: usize, is_spare: bool) {
    let signal = if is_spare { &shared.spare_work } else { &shared.work };
    let mut state = shared.state.lock();
    loop {
        let now = Instant::now();
        state.queue.finish(thread, now);
        match state.queue.next(thread, now) {
            Next::Job(job) => {
                if state.queue.needs_spare_thread() {
                    shared.spare_work.notify_one();
                }
                MutexGuard::unlocked(&mut state, job);
            }
            Next::NoneBefore(instant) => _ = signal.wait_until(&mut state, instant),
            Next::None if state.is_closed => return,
            Next::None => signal.wait(&mut state),
        }
    }
}

#[cfg(test)]
mod tests;
