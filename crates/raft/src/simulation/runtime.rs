//! The runtime behind [`crate::runtime`] and openraft in tests: the simulation's executor if one runs on this
//! thread, tokio otherwise.

use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::oneshot;
use openraft::async_runtime::{self, AsyncRuntime};
use openraft::impls::TokioRuntime;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::executor;

/// The runtime for openraft.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = TestRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        sleep(deadline.0.saturating_sub(Instant::now().0))
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), sleep: Self::sleep_until(deadline) }
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic
    }

    fn thread_rng() -> TestRng {
        let seed = match executor::try_current() {
            Some(executor) => executor.draw(|random| random.u128(..)),
            None => fastrand::u128(..),
        };
        TestRng::from_seed(RngAlgorithm::XorShift, &seed.to_le_bytes())
    }

    fn new(threads: usize) -> Runtime {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

pub(crate) fn random() -> u64 {
    executor::try_current().map_or_else(|| fastrand::u64(..), |executor| executor.draw(|random| random.u64(..)))
}

/// Microseconds since 1970, or since the simulation began.
pub(crate) fn unix_micros() -> u64 {
    let real = || std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    executor::try_current().map_or_else(real, |executor| executor.now()).as_micros() as u64
}

/// In a simulation, the clock of each process is slow, exact or fast. The rates differ by as much as leases tolerate.
pub(crate) fn lease_clock() -> Duration {
    let Some(executor) = executor::try_current() else { return quiver_runtime::clock::lease_clock() };
    executor.now() * [945, 1_000, 1_050][executor.process() as usize % 3] / 1_000
}

/// A point in time: since the simulation began, or else since the first call of `now`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(Duration);

impl Instant {
    pub(crate) fn now() -> Instant {
        static BEGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
        Instant(executor::try_current().map_or_else(|| BEGIN.elapsed(), |executor| executor.now()))
    }
}

impl async_runtime::Instant for Instant {
    fn now() -> Instant {
        Instant::now()
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + duration)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    /// Saturates at zero.
    fn sub(self, duration: Duration) -> Instant {
        Instant(self.0.saturating_sub(duration))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

/// Waits for a task's output. Dropping it detaches the task.
pub(crate) enum JoinHandle<T> {
    Tokio(tokio::task::JoinHandle<T>),
    Simulated(u64, oneshot::Receiver<T>),
}

/// The task panicked or was aborted.
#[derive(Debug)]
pub(crate) struct JoinError {
    is_panic: bool,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_panic { "a task panicked" } else { "a task was aborted" })
    }
}

impl std::error::Error for JoinError {}

impl<T> JoinHandle<T> {
    pub(crate) fn abort(&self) {
        match self {
            JoinHandle::Tokio(task) => task.abort(),
            JoinHandle::Simulated(task, _) => executor::try_current().iter().for_each(|executor| executor.abort(*task)),
        }
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(self: Pin<&mut JoinHandle<T>>, context: &mut Context<'_>) -> Poll<Result<T, JoinError>> {
        match self.get_mut() {
            JoinHandle::Tokio(task) => {
                Pin::new(task).poll(context).map_err(|error| JoinError { is_panic: error.is_panic() })
            }
            JoinHandle::Simulated(_, output) => {
                Pin::new(output).poll(context).map_err(|_| JoinError { is_panic: false })
            }
        }
    }
}

pub(crate) fn spawn<T>(future: T) -> JoinHandle<T::Output>
where
    T: Future + Send + 'static,
    T::Output: Send + 'static,
{
    match executor::try_current() {
        Some(executor) => {
            let (task, output) = executor.spawn_on(executor.process(), future);
            JoinHandle::Simulated(task, output)
        }
        None => JoinHandle::Tokio(tokio::spawn(future)),
    }
}

/// In a simulation, `work` runs at once after a random delay.
pub(crate) fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match executor::try_current() {
        Some(executor) => {
            let begin = executor.blocking();
            let (task, output) = executor.spawn_on(executor.process(), async move {
                begin.await;
                work()
            });
            JoinHandle::Simulated(task, output)
        }
        None => JoinHandle::Tokio(tokio::task::spawn_blocking(work)),
    }
}

pub(crate) enum Sleep {
    Tokio(Pin<Box<tokio::time::Sleep>>),
    Simulated(executor::Sleep),
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    match executor::try_current() {
        Some(executor) => Sleep::Simulated(executor.sleep(duration)),
        None => Sleep::Tokio(Box::pin(tokio::time::sleep(duration))),
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Sleep>, context: &mut Context<'_>) -> Poll<()> {
        match self.get_mut() {
            Sleep::Tokio(sleep) => sleep.as_mut().poll(context),
            Sleep::Simulated(sleep) => Pin::new(sleep).poll(context),
        }
    }
}

/// A future with a timeout.
pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

/// The timeout has elapsed.
#[derive(Debug)]
pub(crate) struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timeout")
    }
}

pub(crate) fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout { future: Box::pin(future), sleep: sleep(duration) }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Timeout<F>>, context: &mut Context<'_>) -> Poll<Result<F::Output, Elapsed>> {
        let this = self.get_mut();
        match this.future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => Pin::new(&mut this.sleep).poll(context).map(|()| Err(Elapsed)),
        }
    }
}
