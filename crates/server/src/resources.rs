//! The threads, memory and data of a server, which outlive its serving.

use std::cell::OnceCell;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_core::distance::Simd;
use quiver_core::memory::Memory;
use quiver_service::Service;
use tokio::runtime::Runtime;

use super::config::Config;
use super::{Failure, memory};

/// Requests may be nested 64 levels deep, which needs more than tokio's default of 2 MiB in debug builds.
pub const STACK_BYTES: usize = 8 << 20;
/// The timeout of each step of [`Resources::release`]. A failed disk may block a thread forever.
const RELEASE_MAX: Duration = Duration::from_secs(60);

pub(super) struct Resources {
    pub(super) clients: Runtime,
    pub(super) nodes: Runtime,
    pub(super) memory: Arc<Memory>,
    /// It is set once the data is open.
    pub(super) service: OnceCell<Service>,
}

impl Resources {
    pub(super) fn new(config: &Config) -> Result<Resources, Failure> {
        if let Some(simd) = config.storage.performance.simd {
            simd.pin()
                .map_err(|why| Failure::System { what: "storage.performance.simd", source: io::Error::other(why) })?;
        }
        tracing::info!(simd = %Simd::in_use(), "selected the SIMD instructions for distance computations");
        // Clients have threads of their own: however many calls there are, no message of a Raft group waits behind them.
        let (clients, nodes) = (runtime("serve", config.service.max_workers)?, runtime("raft", 0)?);
        Ok(Resources { clients, nodes, memory: memory::of_process(&config.storage), service: OnceCell::new() })
    }

    /// Ends all tasks without waiting, because requests that outlived the shutdown timeout must not block the exit.
    pub(super) fn abandon(self) {
        self.nodes.block_on(async { drop(self.service) });
        self.clients.shutdown_background();
        self.nodes.shutdown_background();
    }

    /// Ends all tasks, and waits until the ports and the data directory are free.
    pub(super) fn release(self, has_failed: bool) -> Result<(), Failure> {
        // This closes the connections of clients first, so a failed server answers nothing more.
        self.clients.shutdown_timeout(RELEASE_MAX);
        self.nodes.block_on(async {
            if let Some(service) = self.service.into_inner().filter(|_| has_failed) {
                // The caller reports the first failure, from which an error here would follow.
                let _ = tokio::time::timeout(RELEASE_MAX, service.shutdown()).await;
            }
        });
        self.nodes.shutdown_timeout(RELEASE_MAX);
        // After a failed start, the `topology` thread may still be closing the databases. It holds the memory until then.
        let deadline = Instant::now() + RELEASE_MAX;
        while Arc::strong_count(&self.memory) > 1 {
            if Instant::now() > deadline {
                return Err(Failure::System { what: "cannot close the data", source: io::ErrorKind::TimedOut.into() });
            }
            #[allow(clippy::disallowed_methods, reason = "the wait is bounded, and no runtime is left")]
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(())
    }
}

/// A runtime with so many threads; 0: one per core.
fn runtime(thread_name: &str, threads: usize) -> Result<Runtime, Failure> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if threads > 0 {
        runtime.worker_threads(threads);
    }
    let built = runtime.thread_name(thread_name).thread_stack_size(STACK_BYTES).enable_all().build();
    built.map_err(|source| Failure::System { what: "cannot create threads", source })
}
