//! The memory that all requests of a node share, and the rule that decides which of them may grow.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crate::Account;

/// Requests have at least this much together, even if no memory is free. A request of up to this size may use all of the budget.
const BUDGET_BYTES_MIN: u64 = 4 << 20;

/// After large requests, the allocator has this many measurements of time to return their memory to the system.
const SETTLING_MEASUREMENTS: u32 = 20;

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

/// The memory for requests and their responses: seven eighths of what everything else leaves free.
#[derive(Debug, Default)]
pub struct Budget {
    limit_bytes: AtomicU64,
    /// The sum of all accounts.
    held_bytes: AtomicU64,
    /// What the process uses for everything else. It includes what the allocator has kept of earlier requests.
    other_bytes: AtomicU64,
    /// What the process used for everything else when it last had no large requests.
    resting_bytes: AtomicU64,
    /// The number of measurements until the process counts as being at rest again.
    settling: AtomicU32,
    /// Whether a request has the right to use the last quarter.
    is_reserve_taken: AtomicBool,
    may_have_garbage: AtomicBool,
    refusal_count: AtomicU64,
    pub(crate) allocated_bytes: AtomicU64,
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

    /// Returns what the whole process may use.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Relaxed)
    }

    pub fn set_limit(&self, limit_bytes: u64) {
        self.limit_bytes.store(limit_bytes, Relaxed);
    }

    /// Returns what all requests hold together.
    pub fn held_bytes(&self) -> u64 {
        self.held_bytes.load(Relaxed)
    }

    /// Returns the sum of all allocations of the requests that have ended.
    pub fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes.load(Relaxed)
    }

    /// Returns how many requests have been refused.
    pub fn refusal_count(&self) -> u64 {
        self.refusal_count.load(Relaxed)
    }

    /// Returns whether requests were large or were refused since the last call. The allocator should then return what it has kept.
    pub fn take_may_have_garbage(&self) -> bool {
        self.may_have_garbage.swap(false, Relaxed)
    }

    /// Notes the resident memory of the process, which is measured about ten times a second.
    pub fn record(&self, used_bytes: u64) {
        let other = used_bytes.saturating_sub(self.held_bytes());
        let is_settling = self.settling.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        let is_at_rest = !is_settling && !self.is_large(self.held_bytes());
        let resting = if is_at_rest { other } else { self.resting_bytes.load(Relaxed).min(used_bytes) };
        self.resting_bytes.store(resting, Relaxed);
        // Requests also hold pages that they have not touched yet, and these make `other` too small.
        self.other_bytes.store(other.max(resting), Relaxed);
    }

    fn is_large(&self, held_bytes: u64) -> bool {
        held_bytes > self.limit_bytes() / 16
    }

    /// Returns the budget if everything else takes `other_bytes`.
    fn bytes_beside(&self, other_bytes: &AtomicU64) -> u64 {
        (self.limit_bytes().saturating_sub(other_bytes.load(Relaxed)) / 8 * 7).max(BUDGET_BYTES_MIN)
    }

    /// Notes that an account has changed its size.
    pub(crate) fn change(&self, from: u64, to: u64) {
        let before = self.held_bytes.fetch_add(to.wrapping_sub(from), Relaxed);
        if self.is_large(before.saturating_add(to.saturating_sub(from))) {
            self.settling.store(SETTLING_MEASUREMENTS, Relaxed);
            self.may_have_garbage.store(true, Relaxed);
        }
    }

    /// Decides whether a request may hold `own` bytes, of which `extra` are not in the sum yet.
    pub(crate) fn admit(&self, own: u64, extra: u64, has_reserve: &mut bool) -> Result<(), Refusal> {
        let (all, bytes_max) = (self.held_bytes().saturating_add(extra), self.bytes_beside(&self.other_bytes));
        if all <= bytes_max / 4 * 3 {
            return Ok(());
        }
        if all <= bytes_max {
            let is_modest = own <= BUDGET_BYTES_MIN;
            *has_reserve = *has_reserve || !is_modest && !self.is_reserve_taken.swap(true, Relaxed);
            if is_modest || *has_reserve {
                return Ok(());
            }
        }
        self.refusal_count.fetch_add(1, Relaxed);
        self.may_have_garbage.store(true, Relaxed);
        // A node is rarely without any other request, and its budget may be small only until the allocator returns its garbage.
        let is_final = own > bytes_max / 8 * 7 && own > self.bytes_beside(&self.resting_bytes) / 2;
        Err(if is_final { Refusal::TooLarge { bytes_max } } else { Refusal::Busy })
    }

    pub(crate) fn return_reserve(&self) {
        self.is_reserve_taken.store(false, Relaxed);
    }
}
