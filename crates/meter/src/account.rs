//! The memory of one request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

use crate::allocator::{note_announced, take_counts};
use crate::budget::SmallBytes;
use crate::current::{Entered, flush};
use crate::{Budget, Refusal};

/// A request that holds no more than this is refused only if there are very many such requests.
const SMALL_BYTES: u64 = 256 << 10;

/// If a thread has allocated and freed this much between two polls, it has held it all at once, and the allocator may keep it.
const TRANSIENT_BYTES_MIN: u64 = 8 << 20;

/// The sum of all accounts is rounded down to units of this size, so that it changes rarely.
const UNIT_BYTES: u64 = 64 << 10;

/// The sum of the small requests is rounded up to units of this size. The first one also stands for the request's task and headers.
const SMALL_UNIT_BYTES: u64 = 16 << 10;

/// The memory of one request: what it has allocated and not freed, or what it has reserved if that is more. The memory is returned to
/// the budget when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Account(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    budget: Arc<Budget>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    is_counting: bool,
    measured: u64,
    reserved: u64,
    /// What its threads are allocating in steps that cannot poll. A step ends when the counts of its thread are next taken.
    announced: u64,
    /// The room that it keeps for a copy of the request, which any step may make without a check.
    spare: u64,
    /// What later steps are going to need, and how much it will then hold.
    expected: u64,
    expected_peak: u64,
    allocated: u64,
    /// What the budget's sum includes.
    published: u64,
    /// What was measured at that time.
    published_measured: u64,
    published_small: SmallBytes,
    /// What it held at its last successful check.
    admitted: u64,
    has_reserve: bool,
    refusal: Option<Refusal>,
}

impl State {
    fn bytes(&self) -> u64 {
        (self.measured + self.announced.max(self.spare)).max(self.reserved).max(self.expected_peak)
    }

    fn publish(&mut self, budget: &Budget) {
        let (bytes, measured) = (self.bytes() / UNIT_BYTES * UNIT_BYTES, self.measured / UNIT_BYTES * UNIT_BYTES);
        if measured != self.published_measured {
            budget.change_measured(std::mem::replace(&mut self.published_measured, measured), measured);
        }
        if bytes != self.published {
            budget.change(std::mem::replace(&mut self.published, bytes), bytes);
            self.admitted = self.admitted.min(self.bytes());
        }
        let small = match self.bytes() {
            own @ ..=SMALL_BYTES => SmallBytes { all: own.max(1).next_multiple_of(SMALL_UNIT_BYTES), held: bytes },
            _ => SmallBytes::default(),
        };
        if small != self.published_small {
            budget.change_small(std::mem::replace(&mut self.published_small, small), small);
        }
    }

    /// Decides whether the request may hold `own` bytes.
    fn admit(&mut self, own: u64, budget: &Budget) -> Result<(), Refusal> {
        if (own > SMALL_BYTES || budget.is_crowded()) && own.max(1) > self.admitted {
            let extra = if own > SMALL_BYTES { own - self.published } else { budget.crowd_bytes() };
            budget.admit(own, extra, &mut self.has_reserve)?;
            self.admitted = self.bytes();
        }
        Ok(())
    }
}

impl Account {
    pub(crate) fn new(budget: Arc<Budget>) -> Account {
        Account(Arc::new(Shared { budget, state: Mutex::default() }))
    }

    pub fn budget(&self) -> &Arc<Budget> {
        &self.0.budget
    }

    /// Charges this account for what the calling thread allocates during `work`.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = Entered::new(Some(self.clone()));
        work()
    }

    /// Like [`Account::run`], for each poll of a future. Tasks and threads that it starts are not charged, unless their work is
    /// [carried](crate::carried).
    pub fn run_future<F: Future>(&self, mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| self.run(|| future.as_mut().poll(context)))
    }

    /// Begins to count allocations, from the `bytes` of a request that has arrived. Until then, the transport allocates buffers for
    /// data that a client may never send, and the request frees those of its connection.
    pub fn start(&self, bytes: usize) {
        flush();
        self.change(|state| (state.is_counting, state.measured) = (true, bytes as u64));
    }

    /// Ends the counting: the request holds nothing but the `bytes` of its encoded response.
    pub fn settle(&self, bytes: usize) {
        flush();
        self.change(|state| {
            (state.is_counting, state.measured, state.spare, state.expected_peak) = (false, bytes as u64, 0, 0)
        });
    }

    /// Adds to what the request is known to need, whether it has allocated that yet or not. The bytes stay reserved even if this fails.
    pub fn reserve(&self, bytes: u64) -> Result<(), Refusal> {
        let mut state = self.0.state.lock();
        state.reserved = state.reserved.saturating_add(bytes);
        state.publish(self.budget());
        let own = state.bytes();
        state.admit(own, self.budget())
    }

    /// Takes back a reservation.
    pub fn release(&self, bytes: u64) {
        self.change(|state| state.reserved = state.reserved.saturating_sub(bytes));
    }

    /// Returns what it holds.
    pub fn bytes(&self) -> u64 {
        self.0.state.lock().bytes()
    }

    pub(crate) fn measured_bytes(&self) -> u64 {
        self.take_counts();
        self.0.state.lock().measured
    }

    /// Returns whether it holds so little that larger requests cannot keep it from being served.
    pub fn is_small(&self) -> bool {
        self.0.state.lock().bytes() <= SMALL_BYTES
    }

    /// Returns why a check has failed, if one has. The work that it has stopped may have reported another error.
    pub fn refusal(&self) -> Option<Refusal> {
        self.0.state.lock().refusal
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.0.state.lock();
        change(&mut state);
        state.publish(self.budget());
    }

    /// Moves the counts of the calling thread to this account.
    pub(crate) fn take_counts(&self) {
        let (allocated, freed, announced) = take_counts();
        if let transient @ TRANSIENT_BYTES_MIN.. = allocated.min(freed) {
            self.budget().note_freed(transient);
        }
        self.change(|state| {
            state.announced -= announced;
            if state.is_counting {
                state.allocated += allocated;
                // It may have freed what others had allocated, such as the entries that it has evicted from a cache.
                state.measured = (state.measured + allocated).saturating_sub(freed);
            }
        });
    }

    /// Fails unless it may hold what it has, and what `more` computes from that. Other checks then count that too, until the step has ended.
    pub(crate) fn check(&self, more: impl FnOnce(u64) -> u64) -> Result<(), Refusal> {
        self.grow(|state| {
            let more = more(state.measured);
            state.admit(state.bytes().max((state.measured + state.announced).saturating_add(more)), self.budget())?;
            state.announced += more;
            note_announced(more);
            Ok(())
        })
    }

    /// See [`crate::keep_room_for_copies`].
    pub(crate) fn keep_room_for_copies(&self) -> Result<(), Refusal> {
        self.grow(|state| {
            if state.spare == 0 && state.measured > SMALL_BYTES {
                state.spare = state.measured;
            }
            state.admit(state.bytes().max(2 * state.measured + state.spare), self.budget())
        })
    }

    /// See [`crate::expect`].
    pub(crate) fn expect(&self, bytes: u64, sum_max: u64) -> Result<(), Refusal> {
        self.grow(|state| {
            state.expected = state.expected.saturating_add(bytes).min(sum_max).max(state.expected);
            let peak = state.measured.saturating_add(state.expected).max(state.expected_peak);
            state.admit(state.bytes().max(peak), self.budget())?;
            state.expected_peak = peak;
            Ok(())
        })
    }

    fn grow(&self, change: impl FnOnce(&mut State) -> Result<(), Refusal>) -> Result<(), Refusal> {
        self.take_counts();
        let mut state = self.0.state.lock();
        if state.refusal.is_none() {
            state.refusal = change(&mut state).err();
            state.publish(self.budget());
        }
        state.refusal.map_or(Ok(()), Err)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if state.published > 0 {
            self.budget.change_measured(state.published_measured, 0);
            self.budget.change(state.published, 0);
        }
        self.budget.change_small(state.published_small, SmallBytes::default());
        if state.has_reserve {
            self.budget.return_reserve();
        }
        self.budget.allocated_bytes.fetch_add(state.allocated, Relaxed);
    }
}
