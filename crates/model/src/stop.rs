//! Cancellation of long work. The points at which the work checks for it are also those at which it lets other threads have the CPU.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const RAISED: u8 = 1;
const YIELDS: u8 = 2;
const COUNTS: u8 = 4;

/// A thread that has just woken can otherwise wait several milliseconds for a busy CPU, and a request wakes several threads in turn.
const YIELD_INTERVAL: Duration = Duration::from_micros(150);
/// After a yield, a thread runs for at least the time that it has lost divided by this. Otherwise threads that never yield would starve it.
const LOST_PER_RUN_MAX: u32 = 4;

thread_local! {
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
    static OF_THREAD: RefCell<Stop> = RefCell::default();
}

/// A flag shared between a search and its caller. Clones are the same flag.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<State>);

#[derive(Debug, Default)]
struct State {
    flags: AtomicU8,
    poll_count: AtomicUsize,
    is_of_request: bool,
}

/// The work ended early because its [`Stop`] was raised; it has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("stopped before it was finished")]
pub struct Stopped;

impl Stop {
    /// A flag that is not raised.
    pub fn new() -> Stop {
        Stop::default()
    }

    /// Returns a flag that raises itself at a poll if the request that the thread works for holds too much memory.
    pub fn of_request() -> Stop {
        Stop(Arc::new(State { is_of_request: true, ..State::default() }))
    }

    /// Returns a flag that [counts its polls](Stop::poll_count), so that a test can bound the work between two of them.
    pub fn counting() -> Stop {
        Stop(Arc::new(State { flags: AtomicU8::new(COUNTS), ..State::default() }))
    }

    /// Returns how often a [counting](Stop::counting) flag has been polled.
    pub fn poll_count(&self) -> usize {
        self.0.poll_count.load(Ordering::Relaxed)
    }

    /// Returns the flag of the calling thread's background work. Nobody raises it unless the thread has [set](Stop::set_for_thread) one.
    pub fn of_thread() -> Stop {
        OF_THREAD.with_borrow(Stop::clone)
    }

    /// Makes this the flag of the calling thread's background work. It may be raised only when the node stops, because an index does
    /// not resume the work that it has abandoned until it is opened again.
    pub fn set_for_thread(&self) {
        OF_THREAD.set(self.clone());
    }

    /// Asks the work to end at its next poll. Cannot be undone.
    pub fn raise(&self) {
        self.0.flags.fetch_or(RAISED, Ordering::Relaxed);
    }

    /// Sets whether the work regularly offers its CPU to other threads when it polls.
    pub fn set_yielding(&self, yields: bool) {
        match (self.0.flags.load(Ordering::Relaxed) & YIELDS != 0, yields) {
            (false, true) => _ = self.0.flags.fetch_or(YIELDS, Ordering::Relaxed),
            (true, false) => _ = self.0.flags.fetch_and(!YIELDS, Ordering::Relaxed),
            _ => {}
        }
    }

    /// Whether the flag was raised.
    #[inline]
    pub fn is_raised(&self) -> bool {
        self.0.flags.load(Ordering::Relaxed) & RAISED != 0
    }

    /// `Err` once the flag was raised; for loops. It usually costs two comparisons.
    #[inline]
    pub fn poll(&self) -> Result<(), Stopped> {
        match self.0.flags.load(Ordering::Relaxed) {
            0 if !quiver_meter::is_due() => Ok(()),
            flags => self.poll_with(flags),
        }
    }

    /// Like [`Stop::poll`], before a step that allocates `bytes` at once.
    pub fn poll_before(&self, bytes: usize) -> Result<(), Stopped> {
        const SMALL_BYTES: usize = 256 << 10;
        if bytes > SMALL_BYTES {
            // After a refusal, the poll fails too.
            let _ = quiver_meter::check_room_for(bytes as u64);
        }
        self.poll()
    }

    #[cold]
    fn poll_with(&self, flags: u8) -> Result<(), Stopped> {
        if flags & COUNTS != 0 {
            self.0.poll_count.fetch_add(1, Ordering::Relaxed);
        }
        if flags & RAISED != 0 {
            return Err(Stopped);
        }
        if quiver_meter::poll().is_err() && self.0.is_of_request {
            self.raise();
            return Err(Stopped);
        }
        if let Some(before) = (flags & YIELDS != 0).then(Instant::now).filter(|now| Some(*now) >= NEXT_YIELD.get()) {
            std::thread::yield_now();
            let after = Instant::now();
            NEXT_YIELD.set(Some(after + YIELD_INTERVAL.max((after - before) / LOST_PER_RUN_MAX)));
        }
        Ok(())
    }
}
