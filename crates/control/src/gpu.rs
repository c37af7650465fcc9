//! The GPU of this node. It is opened in the background, and again some time after a failure: nothing waits for its driver.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use metrics::{counter, gauge};
use quiver_core::index::gpu::{Gpu, GpuCounts, GpuSettings, GpuUnavailable};
use quiver_runtime::task;
use tokio::runtime::Handle;

use crate::ControlPlane;
use crate::shards::ShardTable;

/// Pause before a device that failed is opened again. It may fail again, and some searches wait for it until then.
const REOPEN_AFTER: Duration = Duration::from_secs(60);

/// A GPU that the settings ask for. There may be none.
pub struct NodeGpu {
    runtime: Handle,
    /// Set once the driver has answered.
    opened: OnceLock<Result<Arc<Gpu>, GpuUnavailable>>,
    /// Stays set if the driver hangs: another attempt would hang, too.
    is_reopening: AtomicBool,
}

/// What is known of a node's GPU.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GpuReport {
    /// The name of the device; none if there is none.
    pub device: Option<String>,
    /// Whether it is used now.
    pub is_ready: bool,
    /// Why there is none, or what went wrong last.
    pub error: Option<String>,
}

impl ControlPlane {
    /// Returns this node's GPU, if it has opened one.
    pub fn gpu_device(&self) -> Option<&Arc<Gpu>> {
        self.gpu.as_ref()?.device()
    }

    /// Returns the state of this node's GPU, if the settings ask for one.
    pub fn gpu_report(&self) -> Option<GpuReport> {
        self.gpu.as_ref().map(|gpu| gpu.report())
    }
}

impl NodeGpu {
    /// Begins to open the device. Must be called on a runtime.
    pub(crate) fn open(settings: GpuSettings) -> Arc<NodeGpu> {
        let gpu = NodeGpu { runtime: Handle::current(), opened: OnceLock::new(), is_reopening: AtomicBool::new(false) };
        let gpu = Arc::new(gpu);
        let opening = Arc::clone(&gpu);
        task::spawn_blocking(move || {
            let opened = Gpu::open(settings).map(Arc::new);
            match &opened {
                Ok(gpu) => tracing::info!(device = %gpu.name(), "using a GPU for vector operations"),
                Err(reason) => tracing::warn!(%reason, "no GPU is in use, although the settings enable one"),
            }
            // Set once.
            let _ = opening.opened.set(opened);
        });
        gpu
    }

    /// The device, once it was opened.
    pub fn device(&self) -> Option<&Arc<Gpu>> {
        self.opened.get()?.as_ref().ok()
    }

    /// Lets new shards use the device, and has it opened again if it failed. Returns whether searches lacked something on it,
    /// which index threads will copy. To be called now and then.
    pub(crate) fn keep(self: &Arc<NodeGpu>, table: &ShardTable) -> bool {
        let Some(gpu) = self.device() else { return false };
        self.reopen_after_failure(gpu);
        let mut lacks_copies = false;
        for running in table.running.values() {
            if running.shard().attach_gpu(gpu) {
                running.signal_index_work();
                lacks_copies = true;
            }
        }
        lacks_copies
    }

    fn reopen_after_failure(self: &Arc<NodeGpu>, gpu: &Arc<Gpu>) {
        let Some(error) = gpu.failure() else { return };
        if self.is_reopening.swap(true, Ordering::AcqRel) {
            return;
        }
        tracing::warn!(%error, "the GPU has failed: using the CPU until it is reopened");
        let (this, gpu) = (Arc::clone(self), Arc::clone(gpu));
        let reopening = async move {
            tokio::time::sleep(REOPEN_AFTER).await;
            match task::spawn_blocking(move || gpu.reopen()).await {
                Ok(Ok(())) => tracing::info!("the GPU is used again"),
                Ok(Err(reason)) => tracing::warn!(%reason, "the GPU cannot be opened again yet"),
                Err(error) => tracing::error!(%error, "a call to the GPU driver did not complete"),
            }
            this.is_reopening.store(false, Ordering::Release);
        };
        task::spawn_on(reopening, &self.runtime);
    }

    pub fn report(&self) -> GpuReport {
        let error = match self.opened.get() {
            None => Some("its driver has not answered yet".to_owned()),
            Some(Err(reason)) => Some(reason.to_string()),
            Some(Ok(gpu)) => gpu.last_error().map(|error| error.to_string()),
        };
        GpuReport { device: self.device().map(|gpu| gpu.name()), is_ready: self.is_ready(), error }
    }

    fn is_ready(&self) -> bool {
        self.device().is_some_and(|gpu| gpu.failure().is_none())
    }

    /// Sets the metrics of the device.
    pub(crate) fn publish(&self) {
        let counts = self.device().map(|gpu| gpu.counts()).unwrap_or_default();
        let GpuCounts { scanned, walked, left, linked, bytes } = counts;
        gauge!("quiver_gpu_ready").set(f64::from(u8::from(self.is_ready())));
        gauge!("quiver_gpu_memory_bytes").set(bytes as f64);
        for (how, count) in [("scan", scanned), ("walk", walked), ("processor", left)] {
            counter!("quiver_gpu_queries_total", "by" => how).absolute(count);
        }
        counter!("quiver_gpu_linked_vectors_total").absolute(linked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_without_a_suitable_device_says_why() {
        let device_filter = "a name that no device has".to_owned();
        let gpu = NodeGpu::open(GpuSettings { device_filter, ..GpuSettings::default() });
        while gpu.opened.get().is_none() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let GpuReport { device, is_ready, error } = gpu.report();
        assert_eq!((device, is_ready), (None, false));
        let error = error.unwrap();
        // Depends on the machine.
        let reasons = ["no device is called", "no Vulkan driver", "without support"];
        assert!(reasons.iter().any(|reason| error.contains(reason)), "{error}");
        assert!(!gpu.keep(&ShardTable::default()));
    }
}
