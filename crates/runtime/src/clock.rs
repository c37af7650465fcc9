//! The clock by which leases expire.

use std::time::Duration;

#[cfg(target_os = "linux")]
const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
#[cfg(not(target_os = "linux"))]
const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

/// Returns the time since the machine started. Unlike [`std::time::Instant`], this includes the time in which it was suspended.
pub fn lease_clock() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The pointer refers to a local `timespec`, which the call only writes.
    let status = unsafe { libc::clock_gettime(CLOCK, &raw mut time) };
    assert_eq!(status, 0, "the operating system has no monotonic clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
