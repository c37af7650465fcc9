//! The account that the calling thread works for, and the checks of that account.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;

use crate::allocator::{is_due, make_due, note_allocated, note_freed, take_counts};
use crate::{Account, Refusal};

thread_local! {
    static CURRENT: RefCell<Option<Account>> = const { RefCell::new(None) };
}

/// Lets the thread work for another account, or for none, until it is dropped.
pub(crate) struct Entered {
    previous: Option<Account>,
}

impl Entered {
    pub(crate) fn new(account: Option<Account>) -> Entered {
        flush();
        Entered { previous: CURRENT.replace(account) }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        flush();
        drop(CURRENT.replace(self.previous.take()));
    }
}

/// Moves the counts of this thread to its account, or discards them.
pub(crate) fn flush() {
    CURRENT.with_borrow(|current| match current {
        Some(account) => account.take_counts(),
        None => _ = take_counts(),
    });
}

/// Returns the account that this thread works for.
pub fn current() -> Option<Account> {
    CURRENT.with_borrow(Clone::clone)
}

/// Returns what the current request has allocated and not freed.
pub fn measured_bytes() -> u64 {
    CURRENT.with_borrow(|current| current.as_ref().map_or(0, Account::measured_bytes))
}

/// Prepares work for another thread, so that it is charged to the account of this one.
pub fn carried<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let account = current();
    move || {
        let _entered = Entered::new(account);
        work()
    }
}

/// Polls a future without charging it. This is for one that exchanges buffers with other tasks, because each buffer would be counted
/// either when it is allocated or when it is freed, but not both times. The caller should [`disown`] its input and [`adopt`] its result.
pub fn uncharged<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let _entered = Entered::new(None);
        future.as_mut().poll(context)
    })
}

/// Charges the current request for memory that was allocated outside of it, and that it is going to free.
pub fn adopt(bytes: usize) {
    note_allocated(bytes);
}

/// The opposite of [`adopt`], for memory that the current request hands over.
pub fn disown(bytes: usize) {
    note_freed(bytes);
}

/// Like [`check`], for loops. It usually costs one comparison, because it checks only after the thread has allocated some memory.
#[inline(always)]
pub fn poll() -> Result<(), Refusal> {
    if is_due() { check() } else { Ok(()) }
}

/// Fails if the current request holds more than it may.
#[cold]
pub fn check() -> Result<(), Refusal> {
    check_room_for(0)
}

/// Like [`check`], before a step that allocates `bytes` and cannot poll.
pub fn check_room_for(bytes: u64) -> Result<(), Refusal> {
    check_with(|_| bytes)
}

/// Like [`check`], before a step that copies everything that the request holds.
pub fn check_room_for_copy() -> Result<(), Refusal> {
    check_with(|held| held)
}

/// Like [`check_room_for_copy`], but every later check also leaves room for one more copy of what the request holds now. Its steps may
/// therefore copy any part of it, if they poll between two copies.
pub fn keep_room_for_copies() -> Result<(), Refusal> {
    with_account(Account::keep_room_for_copies)
}

/// Like [`check_room_for`], for a step that comes later or on another thread. The bytes stay reserved until the request ends. The steps of
/// a request add up, but only to `sum_max`, because few of them run at once.
pub fn expect(bytes: u64, sum_max: u64) -> Result<(), Refusal> {
    with_account(|account| account.expect(bytes, sum_max))
}

fn check_with(more: impl FnOnce(u64) -> u64) -> Result<(), Refusal> {
    with_account(|account| account.check(more))
}

fn with_account(check: impl FnOnce(&Account) -> Result<(), Refusal>) -> Result<(), Refusal> {
    CURRENT.with_borrow(|current| match current {
        Some(account) => check(account).inspect_err(|_| make_due()),
        None => {
            take_counts();
            Ok(())
        }
    })
}
