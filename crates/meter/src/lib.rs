//! Counts the memory that each request holds, and keeps all requests of a node within one [`Budget`].
//!
//! [`CountingAllocator`] counts the bytes that each thread allocates and frees. While a thread [works for](Account::run) a request, these
//! bytes go to the request's [`Account`]. An allocation cannot fail, so code whose memory grows with its input calls [`poll`] as it goes,
//! and gives up if that fails. A large block for which there is no room all the same can [go to a file](set_overflow).
//!
//! Invariants:
//! - A request is refused only at a check, and only if it has grown since its last one. Once refused, it fails every check.
//! - Outside of a request every check passes, so the budget never stops background work or the application of a log entry.
//! - One request at a time may use the last quarter of the budget. Large requests therefore cannot all refuse each other.

mod account;
mod allocator;
mod budget;
mod current;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod cxx;
mod overflow;

pub use account::Account;
pub use allocator::{CountingAllocator, is_due};
pub use budget::{Budget, Collector, InTransit, Refusal};
pub use current::{
    adopt, carried, check, check_room_for, check_room_for_copy, current, disown, expect, keep_room_for_copies,
    measured_bytes, poll, uncharged,
};
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use cxx::allocate_for_cxx;
pub use overflow::{Growth, set_overflow};

#[cfg(test)]
mod tests;
