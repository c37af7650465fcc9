//! The thread pool for reads: a fixed number of threads, a bounded queue, one deadline per request.
//!
//! Invariants:
//! - A request is queued whole or refused at once: [`Error::Overloaded`]. The queue is bounded in time, too: by how long a new
//!   request would wait.
//! - A call that needs the pool several times (`Admission`) is refused at the first time or not at all: else what it has done by
//!   then would be in vain, and an overloaded node would answer next to nothing. Each of its later requests goes before newer calls
//!   with its first job; further ones, which batches have, take their turns.
//! - Threads take one job of each waiting request in turn, so a batch of a thousand searches delays other requests by at most
//!   one job per thread.
//! - A passed deadline, a failed job of the same request, a dropped call, and `SearchPool::abort_calls` raise the request's
//!   [`Stop`]; jobs that have not started by then are dropped.
//! - A panic in a job fails its request and nothing else.
//!
//! What it deliberately does not do: know what a job computes. Jobs become `Task`s, which leave their `Results` with the
//! caller. So what runs them is compiled once, and not for each type of results.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use quiver_control::{self as control, MeanTime, Overload};
use quiver_core::index::Stop;
use quiver_runtime::task;
use tokio::sync::mpsc;

use crate::{Error, with_deadline};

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

/// Jobs of one request that no thread has taken yet.
struct Waiting {
    /// In order.
    jobs: std::vec::IntoIter<Job>,
    stop: Stop,
    /// Whether other jobs of the same call have run before.
    is_later: bool,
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

/// Decides whether the pool may still refuse the jobs of a call. Clones share their state.
#[derive(Clone)]
pub(crate) struct Admission(Option<Arc<Mutex<Progress>>>);

impl Admission {
    /// Every use of the pool counts as a new call, and may be refused.
    pub(crate) const EACH_TIME: Admission = Admission(None);

    /// Only the first use of the pool may be refused.
    pub(crate) fn once() -> Admission {
        Admission(Some(Arc::default()))
    }

    fn progress(&self) -> Progress {
        self.0.as_ref().map_or(Progress::New, |progress| *progress.lock())
    }

    fn advance(&self, to: Progress) {
        if let Some(progress) = &self.0 {
            *progress.lock() = to;
        }
    }
}

struct Queue {
    requests: VecDeque<Waiting>,
    /// When it was last empty.
    filled_at: Instant,
    is_closed: bool,
    /// Of each thread, the flag of the request whose job it has, or had last.
    running: Vec<Stop>,
    /// The same of the jobs that run apart.
    running_apart: Stop,
}

impl Queue {
    /// Called with the queue locked, so that the last length that is reported is the current one.
    fn report_length(&self) {
        metrics::gauge!("quiver_search_queue_requests").set(self.requests.len() as f64);
    }
}

/// The queue is locked for a push or a pop only.
struct Shared {
    queue: Mutex<Queue>,
    work: Condvar,
    job_time: MeanTime,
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
        let queue = Queue {
            requests: VecDeque::new(),
            filled_at: Instant::now(),
            is_closed: false,
            running: vec![Stop::default(); thread_count],
            running_apart: Stop::default(),
        };
        let shared = Arc::new(Shared { queue: Mutex::new(queue), work: Condvar::new(), job_time: MeanTime::default() });
        let (threads, apart) = (Mutex::default(), Default::default());
        let pool = SearchPool { shared, thread_count, queue_max, wait_max, threads, apart };
        for number in 0..thread_count {
            let shared = Arc::clone(&pool.shared);
            let thread = std::thread::Builder::new()
                .name(format!("search-{number}"))
                .spawn(move || run_jobs(&shared, number))?;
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
        let stop = Stop::default();
        let _guard = StopOnDrop(stop.clone());
        // The request is woken once: by the first failure, or by the last success.
        let (sender, mut receiver) = mpsc::channel::<Result<(), Error>>(1);
        let unfinished = Arc::new(AtomicUsize::new(task_count));
        let jobs: Vec<Job> = tasks
            .into_iter()
            .map(|task| {
                let (stop, sender, unfinished) = (stop.clone(), sender.clone(), Arc::clone(&unfinished));
                Box::new(move || {
                    if stop.is_raised() {
                        return;
                    }
                    let ended = caught(what, || task(&stop));
                    // What was stopped has no result. Fails if the caller is gone.
                    if !stop.is_raised() && (ended.is_err() || unfinished.fetch_sub(1, Ordering::AcqRel) == 1) {
                        let _ = sender.try_send(ended);
                    }
                }) as Job
            })
            .collect();
        drop(sender);
        // What would begin after its deadline is refused, too.
        self.push(admission, jobs, &stop, self.wait_max.min(left))?;

        let all_ended = async { receiver.recv().await.unwrap_or_else(|| Err(lost(what))) };
        let ended = with_deadline(deadline, what, all_ended).await;
        admission.advance(Progress::Begun);
        ended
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
        let stop = Stop::default();
        let _guard = StopOnDrop(stop.clone());
        let work = async {
            let _turn = self.apart.lock().await;
            self.begin_apart(&stop)?;
            let of_tasks = stop.clone();
            let run = move || tasks.into_iter().try_for_each(|task| caught(what, || task(&of_tasks)));
            let ended = task::spawn_blocking(run).await;
            ended.ok().filter(|_| !stop.is_raised()).unwrap_or_else(|| Err(lost(what)))
        };
        with_deadline(deadline, what, work).await
    }

    fn begin_apart(&self, stop: &Stop) -> Result<(), Error> {
        let mut queue = self.shared.queue.lock();
        if queue.is_closed {
            return Err(control::Error::stopping().into());
        }
        queue.running_apart = stop.clone();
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
        caught(what, || job(&Stop::default()))
    }

    fn begin_here(&self, what: &'static str, deadline: Option<Instant>) -> Result<(), Error> {
        if self.shared.queue.lock().is_closed {
            return Err(control::Error::stopping().into());
        }
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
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
        self.shared.queue.lock().requests.len() >= self.thread_count
    }

    fn push(&self, admission: &Admission, jobs: Vec<Job>, stop: &Stop, wait_max: Duration) -> Result<(), Error> {
        let job_count = jobs.len();
        let progress = admission.progress();
        let mut queue = self.shared.queue.lock();
        if queue.is_closed {
            return Err(control::Error::stopping().into());
        }
        if queue.requests.is_empty() {
            queue.filled_at = Instant::now();
        }
        // Threads take one job of each request in turn.
        let (ahead, filled_for) = (queue.requests.len(), queue.filled_at.elapsed());
        let is_overload = self.shared.job_time.is_overload(ahead, self.thread_count, wait_max, filled_for);
        if progress == Progress::New && (ahead >= self.queue_max || is_overload) {
            metrics::counter!("quiver_search_refused_total").increment(1);
            return Err(Error::Overloaded(Overload::Searches));
        }
        let waiting = Waiting { jobs: jobs.into_iter(), stop: stop.clone(), is_later: progress == Progress::Begun };
        match waiting.is_later {
            true => queue.requests.push_front(waiting),
            false => queue.requests.push_back(waiting),
        }
        queue.report_length();
        metrics::counter!("quiver_search_jobs_total").increment(job_count as u64);
        drop(queue);
        for _ in 0..job_count.min(self.thread_count) {
            self.shared.work.notify_one();
        }
        if progress == Progress::New {
            admission.advance(Progress::Admitted);
        }
        Ok(())
    }

    /// Refuses new requests, ends the jobs that run, and drops those that wait: their callers get an error.
    pub(crate) fn abort_calls(&self) {
        let mut queue = self.shared.queue.lock();
        queue.is_closed = true;
        queue.running.iter().chain([&queue.running_apart]).for_each(Stop::raise);
        let waiting = std::mem::take(&mut queue.requests);
        queue.report_length();
        // What jobs own is freed without the lock.
        drop(queue);
        drop(waiting);
    }

    /// Refuses new requests, lets the queued ones finish, and waits for the threads.
    pub(crate) fn close(&self) {
        self.shared.queue.lock().is_closed = true;
        self.shared.work.notify_all();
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
        self.shared.queue.lock().requests.clear();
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

fn panicked(what: &'static str) -> Error {
    metrics::counter!("quiver_search_panics_total").increment(1);
    tracing::error!(what, "a read panicked and was answered with an error; please report this as a bug");
    Error::Unavailable { why: format!("{what} failed unexpectedly; see the server's log") }
}

fn lost(what: &'static str) -> Error {
    Error::Unavailable { why: format!("{what} was aborted: the server is shutting down") }
}

fn run_jobs(shared: &Shared, thread: usize) {
    while let Some((job, is_later)) = next_job(shared, thread) {
        let began = Instant::now();
        job();
        match is_later {
            true => shared.job_time.extend(began.elapsed()),
            false => shared.job_time.record(began.elapsed()),
        }
    }
}

/// Waits for the next job, and tells whether others of its call have run before; `None`: the pool is closed and empty.
fn next_job(shared: &Shared, thread: usize) -> Option<(Job, bool)> {
    let mut queue = shared.queue.lock();
    loop {
        while let Some(mut waiting) = queue.requests.pop_front() {
            let Some(job) = waiting.jobs.next() else { continue };
            let is_later = waiting.is_later;
            if let Some(running) = queue.running.get_mut(thread) {
                running.clone_from(&waiting.stop);
            }
            match waiting.jobs.as_slice().is_empty() {
                true => queue.report_length(),
                false => queue.requests.push_back(waiting),
            }
            return Some((job, is_later));
        }
        if queue.is_closed {
            return None;
        }
        shared.work.wait(&mut queue);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc as std_mpsc;

    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    /// Any wait is allowed.
    const PATIENT: Duration = Duration::MAX;

    type BoxedJob = Box<dyn FnOnce(&Stop) -> Result<Option<Arc<()>>, Error> + Send>;
    type Call<'a> = std::pin::Pin<Box<dyn Future<Output = Result<Vec<u32>, Error>> + 'a>>;

    /// A job that occupies its thread until the returned sender is dropped, after saying that it runs.
    fn blocker()
    -> (impl FnOnce(&Stop) -> Result<u32, Error> + Send + 'static, std_mpsc::Sender<()>, std_mpsc::Receiver<()>) {
        let (release, released) = std_mpsc::channel::<()>();
        let (running, is_running) = std_mpsc::channel::<()>();
        let job = move |_: &Stop| {
            running.send(()).unwrap();
            let _ = released.recv();
            Ok(0)
        };
        (job, release, is_running)
    }

    /// Its other jobs may run or wait for long.
    #[tokio::test]
    async fn the_results_of_a_call_end_with_it() {
        let pool = SearchPool::new(1, 10, PATIENT).unwrap();
        let (running, is_running) = std_mpsc::channel::<()>();
        let (release, released) = std_mpsc::channel::<()>();
        let result = Arc::new(());
        let kept = Arc::downgrade(&result);
        let quick: BoxedJob = Box::new(move |_| Ok(Some(result)));
        let long: BoxedJob = Box::new(move |_| {
            running.send(()).unwrap();
            let _ = released.recv();
            Ok(None)
        });
        let mut call = Box::pin(pool.run_all(&Admission::EACH_TIME, "test", None, vec![quick, long]));
        tokio::select! {
            _ = &mut call => panic!("a job still runs"),
            ran = tokio::task::spawn_blocking(move || is_running.recv()) => ran.unwrap().unwrap(),
        }
        assert!(kept.upgrade().is_some());
        drop(call);
        assert!(kept.upgrade().is_none());
        drop(release);
    }

    #[tokio::test]
    async fn results_keep_the_order_of_the_jobs() {
        let pool = SearchPool::new(3, 4, PATIENT).unwrap();
        let jobs: Vec<_> = (0..100_u32).map(|number| move |_: &Stop| Ok(number)).collect();
        let results = pool.run_all(&Admission::EACH_TIME, "test", None, jobs).await.unwrap();
        assert_eq!(results, (0..100).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_quick_job_bypasses_the_queue_but_not_a_closed_pool() {
        let pool = SearchPool::new(1, 0, PATIENT).unwrap();
        let job = |_: &Stop| Ok(std::thread::current().id());
        let ran_on = pool.run_here("quick", None, std::iter::once(job)).unwrap();
        assert_eq!(ran_on, [std::thread::current().id()]);
        let panics = |_: &Stop| -> Result<u32, Error> { panic!("on purpose") };
        let failed = pool.run_here("quick", None, std::iter::once(panics));
        assert!(matches!(failed, Err(Error::Unavailable { .. })), "{failed:?}");
        let late = pool.run_here("quick", Some(Instant::now()), std::iter::once(job));
        assert!(matches!(late, Err(Error::Timeout { what: "quick" })), "{late:?}");
        pool.close();
        assert!(matches!(pool.run_here("quick", None, std::iter::once(job)), Err(Error::Unavailable { .. })));
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once_and_counts_requests_not_jobs() {
        let pool = Arc::new(SearchPool::new(1, 1, PATIENT).unwrap());
        let (job, release, is_running) = blocker();
        let first = tokio::spawn({
            let pool = Arc::clone(&pool);
            async move { pool.run("first", None, job).await }
        });
        tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
        let jobs: Vec<_> = (0..10_u32).map(|number| move |_: &Stop| Ok(number)).collect();
        let second = pool.run_all(&Admission::EACH_TIME, "second", None, jobs);
        tokio::pin!(second);
        assert!(futures::poll!(&mut second).is_pending());
        let refused = pool.run("third", None, |_: &Stop| Ok(0_u32)).await;
        assert!(matches!(refused, Err(Error::Overloaded(Overload::Searches))), "{refused:?}");
        drop(release);
        assert_eq!(second.await.unwrap().len(), 10);
        assert_eq!(first.await.unwrap().unwrap(), 0);
    }

    #[test]
    fn the_length_of_the_queue_is_reported_when_requests_come_and_go() {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            // Without threads, so that jobs are taken here only.
            let pool = SearchPool::new(0, 4, PATIENT).unwrap();
            let check = |length: usize| {
                let (line, reported) = (format!("quiver_search_queue_requests {length}"), recorder.handle().render());
                assert!(reported.lines().any(|reported| reported == line), "{line}:\n{reported}");
            };
            for job_count in [2, 1] {
                pool.push(
                    &Admission::EACH_TIME,
                    (0..job_count).map(|_| Box::new(|| ()) as Job).collect(),
                    &Stop::new(),
                    PATIENT,
                )
                .unwrap();
            }
            check(2);
            for length in [2, 1, 0] {
                assert!(next_job(&pool.shared, 0).is_some());
                check(length);
            }
        });
    }

    #[tokio::test]
    async fn a_request_that_would_wait_too_long_is_refused_at_once() {
        let pool = Arc::new(SearchPool::new(1, 64, Duration::from_secs(3)).unwrap());
        let (job, release, is_running) = blocker();
        let first = tokio::spawn({
            let pool = Arc::clone(&pool);
            async move { pool.run("first", None, job).await }
        });
        tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
        pool.shared.job_time.record(Duration::from_secs(2));
        let run = |deadline| pool.run("next", deadline, |_: &Stop| Ok(0_u32));
        let is_refused = |result: &Result<u32, Error>| matches!(result, Err(Error::Overloaded(Overload::Searches)));
        // Nobody else waits yet, then one, then two.
        let mut second = std::pin::pin!(run(None));
        assert!(futures::poll!(&mut second).is_pending());
        // Longer than a burst.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let hasty = run(Some(Instant::now() + Duration::from_secs(1))).await;
        assert!(is_refused(&hasty), "it would begin after its deadline: {hasty:?}");
        let mut third = std::pin::pin!(run(None));
        assert!(futures::poll!(&mut third).is_pending());
        let fourth = run(None).await;
        assert!(is_refused(&fourth), "{fourth:?}");
        drop(release);
        assert_eq!((first.await.unwrap().unwrap(), second.await.unwrap(), third.await.unwrap()), (0, 0, 0));
    }

    #[tokio::test]
    async fn a_call_that_has_begun_is_not_refused_and_goes_first() {
        let pool = Arc::new(SearchPool::new(1, 1, PATIENT).unwrap());
        let order = Arc::new(Mutex::new(Vec::new()));
        let run = |admission: Admission, name: &'static str, job_count: usize| {
            let (pool, order) = (Arc::clone(&pool), Arc::clone(&order));
            async move {
                let job = move |_: &Stop| {
                    order.lock().push(name);
                    Ok(())
                };
                pool.run_all(&admission, name, None, vec![job; job_count]).await
            }
        };
        let call = Admission::once();
        run(call.clone(), "first", 1).await.unwrap();
        let (job, release, is_running) = blocker();
        let other = Arc::clone(&pool);
        let blocked = tokio::spawn(async move { other.run("blocked", None, job).await });
        tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
        let newer = tokio::spawn(run(Admission::EACH_TIME, "newer", 1));
        while pool.shared.queue.lock().requests.is_empty() {
            tokio::task::yield_now().await;
        }
        // The queue is full.
        let mut second = std::pin::pin!(run(call, "second", 2));
        assert!(futures::poll!(&mut second).is_pending());
        drop(release);
        second.await.unwrap();
        newer.await.unwrap().unwrap();
        blocked.await.unwrap().unwrap();
        assert_eq!(*order.lock(), ["first", "second", "newer", "second"], "a batch takes turns with others");
    }

    #[tokio::test]
    async fn jobs_that_run_apart_leave_the_threads_to_others() {
        let pool = SearchPool::new(1, 1, PATIENT).unwrap();
        let (job, release, _is_running) = blocker();
        let mut long = std::pin::pin!(pool.run_apart("long", None, vec![job]));
        assert!(futures::poll!(&mut long).is_pending());
        assert_eq!(pool.run("short", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
        drop(release);
        assert_eq!(long.await.unwrap(), [0]);
    }

    #[tokio::test]
    async fn a_passed_deadline_stops_the_job_and_is_a_timeout() {
        let pool = SearchPool::new(1, 4, PATIENT).unwrap();
        let (sender, stopped) = std_mpsc::channel();
        // Time enough for the job to begin on a busy machine.
        let deadline = Instant::now() + Duration::from_millis(500);
        let result = pool
            .run("slow", Some(deadline), move |stop: &Stop| {
                while !stop.is_raised() {
                    std::thread::yield_now();
                }
                sender.send(()).unwrap();
                Ok(())
            })
            .await;
        assert!(matches!(result, Err(Error::Timeout { what: "slow" })), "{result:?}");
        stopped.recv().unwrap();
    }

    #[tokio::test]
    async fn a_dropped_call_stops_its_jobs_and_frees_the_queue() {
        let pool = SearchPool::new(1, 1, PATIENT).unwrap();
        let (sender, stopped) = std_mpsc::channel();
        let (running, is_running) = std_mpsc::channel();
        let mut call = Box::pin(pool.run("left", None, move |stop: &Stop| {
            running.send(()).unwrap();
            while !stop.is_raised() {
                std::thread::yield_now();
            }
            sender.send(()).unwrap();
            Ok(())
        }));
        assert!(futures::poll!(&mut call).is_pending());
        is_running.recv().unwrap();
        drop(call);
        stopped.recv().unwrap();
        assert_eq!(pool.run("next", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_request() {
        let pool = SearchPool::new(1, 4, PATIENT).unwrap();
        for _ in 0..3 {
            let result: Result<(), Error> = pool.run("broken", None, |_: &Stop| panic!("on purpose")).await;
            assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
        }
        assert_eq!(pool.run("next", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn the_first_failure_stops_the_siblings() {
        let pool = SearchPool::new(2, 4, PATIENT).unwrap();
        let job = |fails: bool| {
            move |stop: &Stop| {
                if fails {
                    return Err(Error::AliasNotFound { alias: "mine".into() });
                }
                while !stop.is_raised() {
                    std::thread::yield_now();
                }
                Ok(())
            }
        };
        let result = pool.run_all(&Admission::EACH_TIME, "mixed", None, vec![job(false), job(true)]).await;
        assert!(matches!(result, Err(Error::AliasNotFound { .. })), "{result:?}");
        pool.close();
    }

    #[tokio::test]
    async fn a_pool_can_be_closed_during_a_long_job() {
        let pool = Arc::new(SearchPool::new(1, 4, PATIENT).unwrap());
        let (running, is_running) = std_mpsc::channel();
        let job = move |stop: &Stop| {
            running.send(()).unwrap();
            while !stop.is_raised() {
                std::thread::yield_now();
            }
            Ok(())
        };
        let other = Arc::clone(&pool);
        let call = tokio::spawn(async move { other.run("long", None, job).await });
        tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
        let closing = tokio::task::spawn_blocking({
            let pool = Arc::clone(&pool);
            move || pool.close()
        });
        pool.abort_calls();
        let closed = tokio::time::timeout(Duration::from_secs(30), closing).await;
        call.abort();
        closed.unwrap().unwrap();
    }

    #[tokio::test]
    async fn aborted_calls_fail_whether_they_run_or_wait() {
        let pool = SearchPool::new(1, 4, PATIENT).unwrap();
        let (running, is_running) = std_mpsc::channel();
        let until_stopped = move |stop: &Stop| {
            running.send(()).unwrap();
            while !stop.is_raised() {
                std::thread::yield_now();
            }
            Ok(0_u32)
        };
        let mut calls: [Call<'_>; 4] = [
            Box::pin(pool.run_all(
                &Admission::EACH_TIME,
                "long",
                None,
                vec![until_stopped.clone(), until_stopped.clone()],
            )),
            Box::pin(pool.run_apart("apart", None, vec![until_stopped.clone()])),
            Box::pin(pool.run_all(&Admission::EACH_TIME, "waiting", None, vec![until_stopped.clone()])),
            Box::pin(pool.run_apart("waiting apart", None, vec![until_stopped])),
        ];
        for call in &mut calls {
            assert!(futures::poll!(call).is_pending());
        }
        // One on the thread, and one apart.
        (0..2).for_each(|_| is_running.recv().unwrap());
        pool.abort_calls();
        for call in calls {
            let result = call.await;
            assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
        }
        assert!(is_running.recv().is_err(), "a job began after all calls were aborted");
    }

    #[tokio::test]
    async fn a_closed_pool_refuses() {
        let pool = SearchPool::new(1, 4, PATIENT).unwrap();
        pool.close();
        let result = pool.run("late", None, |_: &Stop| Ok(0)).await;
        assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
    }
}
