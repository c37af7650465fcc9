//! Tasks, timers and blocking threads: tokio's, which tests can replace by a simulation ([`crate::simulation`]). So all of
//! `raft` spawns and sleeps through here. Channels, locks and semaphores do not depend on the runtime.

#[cfg(not(test))]
pub(crate) use openraft::impls::TokioRuntime as Runtime;
#[cfg(not(test))]
pub(crate) use quiver_runtime::clock::lease_clock;
#[cfg(not(test))]
pub(crate) use quiver_runtime::task::{spawn, spawn_blocking};
#[cfg(not(test))]
pub(crate) use tokio::task::JoinHandle;
#[cfg(not(test))]
pub(crate) use tokio::time::{Instant, sleep, timeout};

/// A random number.
#[cfg(not(test))]
pub(crate) fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    // std seeds its hash maps with random numbers of the operating system.
    RandomState::new().build_hasher().finish()
}

/// Microseconds since 1970, by the system's clock.
#[cfg(not(test))]
pub(crate) fn unix_micros() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(0, |now| now.as_micros() as u64)
}

#[cfg(test)]
pub(crate) use crate::simulation::runtime::{
    Instant, JoinHandle, Runtime, lease_clock, random, sleep, spawn, spawn_blocking, timeout, unix_micros,
};
