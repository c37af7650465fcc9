//! A deterministic single-threaded executor with simulated time: a seed decides which task runs next, and time advances
//! only when all tasks wait.
//!
//! Invariants:
//! - Only the seed decides what happens. The next task is drawn from the *set* of ready tasks, so the order in which
//!   they were woken does not matter (`tokio::sync::watch` wakes its receivers in random order).
//! - A task belongs to a *process*, as do the tasks that it spawns. A process can be killed, which drops its tasks at
//!   an await point, or paused, while time advances without it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;

/// A set of tasks that are killed together.
pub(crate) type Process = u64;

/// The process of everything outside the nodes: network, clients, faults.
pub(super) const ENVIRONMENT: Process = 0;

/// After so many steps without any time passing, tasks are assumed to wake each other forever.
const STEPS_WITHOUT_TIME_MAX: u64 = 1_000_000;

type TaskId = u64;

thread_local! {
    static RUNNING: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

/// The executor on this thread, if a simulation is running.
pub(super) fn try_current() -> Option<Rc<Executor>> {
    RUNNING.with_borrow(Clone::clone)
}

/// The executor on this thread.
pub(super) fn current() -> Rc<Executor> {
    try_current().expect("a simulation runs on this thread")
}

pub(super) struct Executor {
    now: Cell<Duration>,
    random: RefCell<fastrand::Rng>,
    tasks: RefCell<BTreeMap<TaskId, Task>>,
    woken: Arc<Mutex<BTreeSet<TaskId>>>,
    timers: RefCell<BTreeMap<(Duration, u64), Waker>>,
    paused: RefCell<BTreeSet<Process>>,
    /// The longest duration of blocking work: a sync, an apply, a flush.
    blocking_max: Cell<Duration>,
    /// The same for processes with a slow disk.
    slow: RefCell<BTreeMap<Process, Duration>>,
    /// The process whose task is being polled.
    process: Cell<Process>,
    next_number: Cell<u64>,
    failure: RefCell<Option<String>>,
    trace: RefCell<DefaultHasher>,
    is_verbose: bool,
}

struct Task {
    process: Process,
    /// Taken out while it is polled.
    future: Option<Pin<Box<dyn Future<Output = ()>>>>,
    waker: Waker,
}

struct TaskWaker {
    task: TaskId,
    woken: Arc<Mutex<BTreeSet<TaskId>>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<TaskWaker>) {
        self.woken.lock().insert(self.task);
    }
}

/// Drops all tasks at the end of a simulation, so that the next one on this thread starts clean.
struct Cleanup;

impl Drop for Cleanup {
    fn drop(&mut self) {
        if let Some(executor) = try_current() {
            executor.kill_if(|_| true);
        }
        RUNNING.set(None);
    }
}

/// The result of a simulation.
pub(super) struct Outcome<T> {
    /// What the main task returned, or the failed check.
    pub(super) result: Result<T, String>,
    /// A hash of every step of every task, in order, with its time, and of everything passed to `record`.
    pub(super) digest: u64,
    /// How much simulated time has passed.
    pub(super) simulated_time: Duration,
}

/// Runs `main` and everything it spawns on this thread, until it returns or a check fails. Prints events if `is_verbose`.
pub(super) fn run<T: 'static>(seed: u64, is_verbose: bool, main: impl Future<Output = T> + 'static) -> Outcome<T> {
    let executor = Rc::new(Executor {
        now: Cell::default(),
        random: RefCell::new(fastrand::Rng::with_seed(seed)),
        tasks: RefCell::default(),
        woken: Arc::default(),
        timers: RefCell::default(),
        paused: RefCell::default(),
        blocking_max: Cell::default(),
        slow: RefCell::default(),
        process: Cell::new(ENVIRONMENT),
        next_number: Cell::new(1),
        failure: RefCell::default(),
        trace: RefCell::default(),
        is_verbose,
    });
    RUNNING.set(Some(Rc::clone(&executor)));
    let _cleanup = Cleanup;
    let (_, mut returned) = executor.spawn_on(ENVIRONMENT, main);
    let mut steps_without_time = 0;
    let result = loop {
        if let Some(failure) = executor.failure.take() {
            break Err(failure);
        }
        match returned.try_recv() {
            Ok(Some(value)) => break Ok(value),
            Ok(None) => {}
            Err(oneshot::Canceled) => break Err("the main task was aborted".to_owned()),
        }
        if executor.step() {
            steps_without_time += 1;
            assert!(steps_without_time < STEPS_WITHOUT_TIME_MAX, "tasks wake each other forever");
        } else if executor.pass_time() {
            steps_without_time = 0;
        } else {
            break Err("deadlock: all tasks wait, and there is no timer".to_owned());
        }
    };
    let digest = executor.trace.borrow().finish();
    Outcome { result, digest, simulated_time: executor.now() }
}

impl Executor {
    /// Time since the simulation began.
    pub(super) fn now(&self) -> Duration {
        self.now.get()
    }

    /// Ends the simulation because a check failed.
    pub(super) fn fail(&self, what: String) {
        self.failure.borrow_mut().get_or_insert(what);
    }

    /// Adds a value to the digest.
    pub(super) fn record(&self, what: impl Hash) {
        what.hash(&mut *self.trace.borrow_mut());
    }

    /// Prints an event if the simulation is verbose.
    pub(super) fn log(&self, what: impl FnOnce() -> String) {
        if self.is_verbose {
            println!("{:10.6} {}", self.now().as_secs_f64(), what());
        }
    }

    /// Draws from the seeded random numbers.
    pub(super) fn draw<T>(&self, draw: impl FnOnce(&mut fastrand::Rng) -> T) -> T {
        draw(&mut self.random.borrow_mut())
    }

    /// True with a probability of `percent`.
    pub(super) fn happens(&self, percent: u32) -> bool {
        self.draw(|random| random.u32(..100)) < percent
    }

    /// A random duration up to `max`, uniformly distributed.
    pub(super) fn up_to(&self, max: Duration) -> Duration {
        max.mul_f64(self.draw(|random| random.f64()))
    }

    pub(super) fn number(&self) -> u64 {
        self.next_number.replace(self.next_number.get() + 1)
    }

    /// Creates a process without tasks.
    pub(super) fn new_process(&self) -> Process {
        self.number()
    }

    /// The process of the current task.
    pub(super) fn process(&self) -> Process {
        self.process.get()
    }

    /// Spawns a task. Returns its id and a receiver for its output.
    pub(super) fn spawn_on<T: 'static>(
        &self,
        process: Process,
        future: impl Future<Output = T> + 'static,
    ) -> (u64, oneshot::Receiver<T>) {
        let (done, output) = oneshot::channel();
        let id = self.number();
        let waker = Waker::from(Arc::new(TaskWaker { task: id, woken: Arc::clone(&self.woken) }));
        let future = Box::pin(async move {
            let _ = done.send(future.await);
        });
        self.tasks.borrow_mut().insert(id, Task { process, future: Some(future), waker });
        self.woken.lock().insert(id);
        (id, output)
    }

    /// Spawns a task without a handle.
    pub(super) fn spawn_detached(&self, process: Process, future: impl Future<Output = ()> + 'static) {
        drop(self.spawn_on(process, future));
    }

    /// Drops a task.
    pub(super) fn abort(&self, task: u64) {
        let removed = self.tasks.borrow_mut().remove(&task);
        // Dropped after the borrow has ended: its destructors may call the executor.
        drop(removed);
    }

    /// Drops all tasks of a process.
    pub(super) fn kill(&self, process: Process) {
        self.kill_if(|of| of == process);
        self.paused.borrow_mut().remove(&process);
        self.slow.borrow_mut().remove(&process);
    }

    fn kill_if(&self, matches: impl Fn(Process) -> bool) {
        // Destructors of the dropped tasks may spawn more.
        loop {
            let mut tasks = self.tasks.borrow_mut();
            let ids: Vec<TaskId> = tasks.iter().filter(|(_, task)| matches(task.process)).map(|(id, _)| *id).collect();
            let killed: Vec<Task> = ids.iter().filter_map(|id| tasks.remove(id)).collect();
            drop(tasks);
            if killed.is_empty() {
                return;
            }
        }
    }

    pub(super) fn pause(&self, process: Process) {
        self.paused.borrow_mut().insert(process);
    }

    pub(super) fn resume(&self, process: Process) {
        self.paused.borrow_mut().remove(&process);
    }

    /// From now on blocking work takes up to `max`.
    pub(super) fn set_blocking_max(&self, max: Duration) {
        self.blocking_max.set(max);
    }

    /// The same for one process; `None` resets it.
    pub(super) fn slow_down(&self, process: Process, max: Option<Duration>) {
        let mut slow = self.slow.borrow_mut();
        match max {
            Some(max) => _ = slow.insert(process, max),
            None => _ = slow.remove(&process),
        }
    }

    /// Resolves after `duration`.
    pub(super) fn sleep(&self, duration: Duration) -> Sleep {
        Sleep { until: self.now() + duration, timer: None }
    }

    /// A wait for the duration of one piece of blocking work of the current process.
    pub(super) fn blocking(&self) -> Sleep {
        let max = self.slow.borrow().get(&self.process()).copied().unwrap_or(self.blocking_max.get());
        self.sleep(self.up_to(max))
    }

    /// Polls one ready task. False: there is none.
    fn step(&self) -> bool {
        let ready: Vec<TaskId> = {
            let (tasks, paused) = (self.tasks.borrow(), self.paused.borrow());
            let mut woken = self.woken.lock();
            woken.retain(|id| tasks.contains_key(id));
            woken.iter().copied().filter(|id| !paused.contains(&tasks[id].process)).collect()
        };
        if ready.is_empty() {
            return false;
        }
        let id = ready[self.draw(|random| random.usize(..ready.len()))];
        self.woken.lock().remove(&id);
        self.record((id, self.now()));
        let (process, waker, future) = {
            let mut tasks = self.tasks.borrow_mut();
            let Some(task) = tasks.get_mut(&id) else { return true };
            (task.process, task.waker.clone(), task.future.take())
        };
        let Some(mut future) = future else { return true };
        self.process.set(process);
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        self.process.set(ENVIRONMENT);
        let mut tasks = self.tasks.borrow_mut();
        match (polled, tasks.get_mut(&id)) {
            (Poll::Pending, Some(task)) => {
                task.future = Some(future);
                return true;
            }
            (Poll::Ready(()), _) => _ = tasks.remove(&id),
            // It was killed meanwhile.
            (Poll::Pending, None) => {}
        }
        drop(tasks);
        drop(future);
        true
    }

    /// Advances the clock to the next timer. False: there is none.
    fn pass_time(&self) -> bool {
        let mut timers = self.timers.borrow_mut();
        let Some((&(next, _), _)) = timers.first_key_value() else { return false };
        self.now.set(next);
        while let Some(due) = timers.first_entry().filter(|entry| entry.key().0 == next) {
            due.remove().wake();
        }
        true
    }
}

/// A timer in simulated time.
pub(crate) struct Sleep {
    until: Duration,
    timer: Option<u64>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Sleep>, context: &mut Context<'_>) -> Poll<()> {
        let executor = current();
        if executor.now() >= self.until {
            return Poll::Ready(());
        }
        let number = *self.timer.get_or_insert_with(|| executor.number());
        executor.timers.borrow_mut().insert((self.until, number), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some(number), Some(executor)) = (self.timer, try_current()) {
            executor.timers.borrow_mut().remove(&(self.until, number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order in which three tasks run.
    fn order(seed: u64) -> Outcome<Vec<u64>> {
        run(seed, false, async {
            let turns = Rc::new(RefCell::new(Vec::new()));
            let tasks = (0..3).map(|task| {
                let turns = Rc::clone(&turns);
                current().spawn_on(ENVIRONMENT, async move {
                    for _ in 0..5 {
                        current().sleep(Duration::from_millis(10)).await;
                        turns.borrow_mut().push(task);
                    }
                })
            });
            for (_, ended) in tasks.collect::<Vec<_>>() {
                ended.await.unwrap();
            }
            turns.take()
        })
    }

    #[test]
    fn the_seed_decides_the_order_of_tasks() {
        let (first, again, other) = (order(1), order(1), order(2));
        assert_eq!((&first.result, first.digest), (&again.result, again.digest));
        assert_ne!((&first.result, first.digest), (&other.result, other.digest));
        assert_eq!(first.simulated_time, Duration::from_millis(50));
    }

    #[test]
    fn a_killed_process_never_continues_and_a_paused_one_does_after_resume() {
        let outcome = run(1, false, async {
            let done = Rc::new(RefCell::new(Vec::new()));
            let executor = current();
            let (killed, paused) = (executor.new_process(), executor.new_process());
            for process in [killed, paused] {
                let done = Rc::clone(&done);
                executor.spawn_detached(process, async move {
                    // Spawned tasks belong to the same process.
                    current().spawn_detached(current().process(), async move {
                        current().sleep(Duration::from_secs(1)).await;
                        done.borrow_mut().push((current().process(), current().now()));
                    });
                });
            }
            executor.sleep(Duration::from_millis(10)).await;
            executor.kill(killed);
            executor.pause(paused);
            executor.sleep(Duration::from_secs(5)).await;
            assert!(done.borrow().is_empty());
            executor.resume(paused);
            executor.sleep(Duration::from_secs(1)).await;
            (done.take(), paused)
        });
        let (done, paused) = outcome.result.unwrap();
        assert_eq!(done, [(paused, Duration::from_millis(5_010))]);
    }

    #[test]
    fn a_deadlock_is_reported() {
        assert!(run(1, false, std::future::pending::<()>()).result.unwrap_err().contains("deadlock"));
    }
}
