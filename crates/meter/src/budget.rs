//! The memory that all requests of a node share, and the rule that decides which of them may grow.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use crate::Account;

/// Requests have at least this much together, even if no memory is free. A request of up to this size may use all of the budget.
const BUDGET_BYTES_MIN: u64 = 4 << 20;

/// Why a request may not grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It would not fit even if it were the only one.
    TooLarge {
        /// What one request may hold at present.
        bytes_max: u64,
    },
    /// It may fit when others have ended.
    Busy,
}

/// Returns the garbage of the allocator to the system, and then measures the resident memory of the process.
pub type Collector = fn() -> Option<u64>;

/// The memory for requests and their responses: seven eighths of what everything else leaves free. While there are several large requests,
/// it is three quarters, because their writes and their reads on other nodes cause work that no account counts.
#[derive(Debug, Default)]
pub struct Budget {
    limit_bytes: AtomicU64,
    /// See [`Budget::set_margin`].
    margin_bytes: AtomicU64,
    /// The sum of all accounts.
    held_bytes: AtomicU64,
    /// The part of that which requests have allocated. The rest is reserved.
    measured_bytes: AtomicU64,
    /// The sums of the [`SmallBytes`] of all accounts.
    small_bytes: AtomicU64,
    small_held_bytes: AtomicU64,
    /// How much more than `other_bytes` everything else may take, because reservations need not be resident yet.
    hidden_bytes: AtomicU64,
    /// What the process uses for everything else. That includes *garbage*: memory that requests have freed, and that the allocator has
    /// not returned to the system. Other threads cannot use it, because each has its own arena.
    other_bytes: AtomicU64,
    /// The same when there last were neither large requests nor garbage.
    resting_bytes: AtomicU64,
    /// The least that it has been since the garbage was last returned, and what requests have freed since then.
    clean_bytes: AtomicU64,
    freed_bytes: AtomicU64,
    /// It is locked while it runs, so that all who need its result share one run.
    collector: Mutex<Option<Collector>>,
    /// Whether a request has the right to use the last quarter.
    is_reserve_taken: AtomicBool,
    has_refused: AtomicBool,
    refusal_count: AtomicU64,
    /// The sum of all [`InTransit`].
    transit_bytes: AtomicU64,
    pub(crate) allocated_bytes: AtomicU64,
}

/// What a small account holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SmallBytes {
    pub(crate) all: u64,
    /// The part that [`Budget::held_bytes`] includes.
    pub(crate) held: u64,
}

/// Counts a response, or the part of one that its connection buffers, until this is dropped.
#[derive(Debug)]
pub struct InTransit {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Drop for InTransit {
    fn drop(&mut self) {
        self.budget.transit_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Budget {
    /// Creates the budget of a process that may use `limit_bytes`.
    pub fn new(limit_bytes: u64) -> Budget {
        Budget { limit_bytes: AtomicU64::new(limit_bytes), ..Budget::default() }
    }

    /// Opens the account of a request. It counts no allocations before [`Account::start`].
    pub fn open(self: &Arc<Budget>) -> Account {
        Account::new(Arc::clone(self))
    }

    pub fn in_transit(self: &Arc<Budget>, bytes: u64) -> InTransit {
        self.transit_bytes.fetch_add(bytes, Relaxed);
        InTransit { budget: Arc::clone(self), bytes }
    }

    pub fn transit_bytes(&self) -> u64 {
        self.transit_bytes.load(Relaxed)
    }

    /// Returns whether unread responses take too much memory together, although each may be small.
    pub fn is_congested(&self) -> bool {
        self.transit_bytes() > (self.limit_bytes() / 8).max(4 * BUDGET_BYTES_MIN)
    }

    /// Returns what the whole process may use.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Relaxed)
    }

    pub fn set_limit(&self, limit_bytes: u64) {
        self.limit_bytes.store(limit_bytes, Relaxed);
    }

    /// Makes requests leave this much of the limit free, if that is more than they would leave anyway. They always get half of what is free.
    pub fn set_margin(&self, margin_bytes: u64) {
        self.margin_bytes.store(margin_bytes, Relaxed);
    }

    /// Returns what all requests hold together.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Returns the part of [`Budget::held_bytes`] that is allocated, and not only reserved.
    pub fn measured_bytes(&self) -> u64 {
        self.measured_bytes.load(Relaxed)
    }

    /// Returns the sum of all allocations of the requests that have ended.
    pub fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes.load(Relaxed)
    }

    /// Returns how many requests have been refused because of others.
    pub fn refusal_count(&self) -> u64 {
        self.refusal_count.load(Relaxed)
    }

    /// Returns whether a request has been refused since the last call.
    pub fn take_has_refused(&self) -> bool {
        self.has_refused.swap(false, Relaxed)
    }

    pub fn set_collector(&self, collector: Collector) {
        *self.collector.lock() = Some(collector);
    }

    /// Notes the resident memory of the process, which is measured about ten times a second.
    pub fn record(&self, used_bytes: u64) {
        let (held, resting) = (self.held_bytes(), self.resting_bytes.load(Relaxed));
        let other = used_bytes.saturating_sub(held);
        self.clean_bytes.fetch_min(other, Relaxed);
        let is_at_rest = held <= self.limit_bytes() / 16 && !self.is_garbage_in(other);
        let resting = if is_at_rest { other } else { resting.min(used_bytes) };
        self.resting_bytes.store(resting, Relaxed);
        // Requests also hold pages that they have not touched yet, and these make `other` too small.
        self.other_bytes.store(other.max(resting), Relaxed);
        let other_max = used_bytes.saturating_sub(self.measured_bytes());
        self.hidden_bytes.store(other_max.saturating_sub(other.max(resting)), Relaxed);
    }

    /// Returns whether the allocator may keep much memory that requests have freed.
    pub fn has_garbage(&self) -> bool {
        self.is_garbage_in(self.other_bytes.load(Relaxed))
    }

    fn is_garbage_in(&self, other_bytes: u64) -> bool {
        let grown = other_bytes.saturating_sub(self.clean_bytes.load(Relaxed));
        grown.min(self.freed_bytes.load(Relaxed)) > self.limit_bytes() / 32
    }

    /// Returns the garbage to the system if there may be much of it. That takes about as long as freeing it has taken.
    pub fn collect_garbage(&self) {
        let collector = self.collector.lock();
        if !self.has_garbage() {
            return;
        }
        self.freed_bytes.store(0, Relaxed);
        if let Some(used_bytes) = collector.and_then(|collect| collect()) {
            self.clean_bytes.store(u64::MAX, Relaxed);
            self.record(used_bytes);
        }
    }

    /// Returns the budget if everything else takes `other_bytes`.
    fn bytes_beside(&self, other_bytes: &AtomicU64) -> u64 {
        let free_bytes = self.limit_bytes().saturating_sub(other_bytes.load(Relaxed));
        let beside_margin = free_bytes.saturating_sub(self.margin_bytes.load(Relaxed));
        beside_margin.clamp(free_bytes / 8 * 4, free_bytes / 8 * 7).max(BUDGET_BYTES_MIN)
    }

    /// Notes that an account has changed its size.
    pub(crate) fn change(&self, from: u64, to: u64) {
        self.held_bytes.fetch_add(to.wrapping_sub(from), Relaxed);
    }

    /// Notes that a small account has changed its size.
    pub(crate) fn change_small(&self, from: SmallBytes, to: SmallBytes) {
        self.small_bytes.fetch_add(to.all.wrapping_sub(from.all), Relaxed);
        if from.held != to.held {
            self.small_held_bytes.fetch_add(to.held.wrapping_sub(from.held), Relaxed);
        }
    }

    /// Returns whether small requests and unsent responses take so much together that small requests have to fit into the budget too.
    pub fn is_crowded(&self) -> bool {
        self.small_bytes.load(Relaxed) + self.transit_bytes() > (self.limit_bytes() / 32).max(4 * BUDGET_BYTES_MIN)
    }

    /// Returns what small requests and unsent responses take beyond [`Budget::held_bytes`].
    pub(crate) fn crowd_bytes(&self) -> u64 {
        self.small_bytes.load(Relaxed).saturating_sub(self.small_held_bytes.load(Relaxed)) + self.transit_bytes()
    }

    /// Notes that an account has allocated or freed memory.
    pub(crate) fn change_measured(&self, from: u64, to: u64) {
        self.measured_bytes.fetch_add(to.wrapping_sub(from), Relaxed);
        if from > to {
            self.note_freed(from - to);
        }
    }

    /// Notes that memory was freed. It counts as garbage until the next measurement.
    pub fn note_freed(&self, bytes: u64) {
        if self.collector.try_lock().is_none_or(|collector| collector.is_some()) {
            self.other_bytes.fetch_add(bytes, Relaxed);
            self.freed_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Decides whether a request may hold `own` bytes, of which `extra` are not in the sum yet.
    pub(crate) fn admit(&self, own: u64, extra: u64, has_reserve: &mut bool) -> Result<(), Refusal> {
        if self.fits(own, extra, has_reserve) {
            return Ok(());
        }
        self.collect_garbage();
        if self.fits(own, extra, has_reserve) {
            return Ok(());
        }
        self.has_refused.store(true, Relaxed);
        // A node is rarely without any other request, and large writes make its budget small for a while.
        let bytes_max = self.bytes_beside(&self.other_bytes);
        let is_final = own > bytes_max / 8 * 7 && own > self.bytes_beside(&self.resting_bytes) / 2;
        self.refusal_count.fetch_add(u64::from(!is_final), Relaxed);
        Err(if is_final { Refusal::TooLarge { bytes_max } } else { Refusal::Busy })
    }

    fn fits(&self, own: u64, extra: u64, has_reserve: &mut bool) -> bool {
        let (all, mut bytes_max) = (self.held_bytes().saturating_add(extra), self.bytes_beside(&self.other_bytes));
        if own <= BUDGET_BYTES_MIN {
            return all <= bytes_max;
        }
        if all.saturating_sub(own) > self.limit_bytes() / 32 {
            bytes_max = (bytes_max / 7 * 8).saturating_sub(self.hidden_bytes.load(Relaxed)) / 4 * 3;
        }
        if all <= bytes_max / 4 * 3 {
            return true;
        }
        *has_reserve = *has_reserve || (all <= bytes_max && !self.is_reserve_taken.swap(true, Relaxed));
        *has_reserve && all <= bytes_max
    }

    pub(crate) fn return_reserve(&self) {
        self.is_reserve_taken.store(false, Relaxed);
    }
}
