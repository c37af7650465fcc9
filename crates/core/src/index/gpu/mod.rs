//! A GPU that helps indexes of dense vectors, on any vendor's card. Its driver is loaded at run time (Vulkan, Metal).
//!
//! How to use it:
//!
//! 1. [`Gpu::open`], once per process. [`GpuUnavailable`] says why there is none.
//! 2. [`DenseIndex::attach`] for each index. Vectors are copied to the device when they are of use there.
//! 3. [`DenseIndex::search_on_gpu`] for batches, and [`DenseIndex::near_on_gpu`] for scores that the caller computes.
//!    What the device does not answer is left to the processor.
//! 4. [`DenseIndex::work_on_gpu`] before [`VectorIndex::work`](super::VectorIndex::work), by the same threads; also when
//!    there are no changes, but [`DenseIndex::lacks_copies`].
//! 5. [`Gpu::reopen`], now and then while [`Gpu::failure`] is set. Until then the processor does everything.
//!
//! Modules in reading order: `device` (errors, time-outs), `bounds` (codes whose products are bounds), `resident` (what
//! is in GPU memory), `scan` (exact search), `near` (candidates for other scores), `walk` (approximate search). The kernels
//! are in WGSL files beside them. `types` is shared with `disabled.rs`, which replaces this file in builds without the `gpu`
//! feature. The methods of the index that call this module are in `dense::offload`.
//!
//! Invariants:
//! - Distances are computed by the processor, from the vectors. So an error of a device, a driver or a kernel may cost
//!   recall of a graph, but makes no distance wrong; and exact searches find what the processor finds.
//! - Nothing waits for a device without an end, and no error of it is one of a search.
//!
//! [`DenseIndex::attach`]: super::DenseIndex::attach
//! [`DenseIndex::search_on_gpu`]: super::DenseIndex::search_on_gpu
//! [`DenseIndex::near_on_gpu`]: super::DenseIndex::near_on_gpu
//! [`DenseIndex::work_on_gpu`]: super::DenseIndex::work_on_gpu
//! [`DenseIndex::lacks_copies`]: super::DenseIndex::lacks_copies

mod bounds;
mod device;
mod near;
mod resident;
mod scan;
mod types;
mod walk;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::index::search::Stopped;

pub use types::{Anchor, GpuCounts, GpuError, GpuSettings, GpuUnavailable, Near};

pub(super) use bounds::{BOUND_MIN, Encoder, EncoderBuffer};
pub(super) use device::{empty_buffer, filled_buffer};
pub(super) use resident::{Attached, Attachment, Links, Place, Resident};
pub(super) use scan::{LENGTH_MAX, NONE, QUERIES_MAX, count, slots};

use device::Device;
use resident::Budget;

/// An open GPU, shared by all indexes.
#[derive(Debug)]
pub struct Gpu {
    pub(super) settings: GpuSettings,
    device: Mutex<Arc<Device>>,
    pub(super) budget: Budget,
    pub(super) counts: Counts,
    last_error: Mutex<Option<GpuError>>,
}

#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) scanned: AtomicU64,
    pub(super) walked: AtomicU64,
    pub(super) left: AtomicU64,
    pub(super) linked: AtomicU64,
}

impl Gpu {
    /// Opens the best device that the settings allow. Takes up to some seconds, for the driver to compile the kernels.
    pub fn open(settings: GpuSettings) -> Result<Gpu, GpuUnavailable> {
        Ok(Gpu::with(Device::open(&settings)?, settings))
    }

    fn with(device: Device, settings: GpuSettings) -> Gpu {
        Gpu {
            device: Mutex::new(Arc::new(device)),
            budget: Budget::new(settings.memory_max),
            settings,
            counts: Counts::default(),
            last_error: Mutex::new(None),
        }
    }

    /// Opens a device again, if the last one failed.
    pub fn reopen(&self) -> Result<(), GpuUnavailable> {
        if self.failure().is_some() {
            let device = Arc::new(Device::open(&self.settings)?);
            *self.device.lock() = device;
        }
        Ok(())
    }

    /// The name of the device.
    pub fn name(&self) -> String {
        self.device.lock().name.clone()
    }

    /// The error after which the device is not used any more.
    pub fn failure(&self) -> Option<GpuError> {
        self.device.lock().failure()
    }

    /// The last error, also one after which the device is still used: it has too little memory, for example.
    pub fn last_error(&self) -> Option<GpuError> {
        self.last_error.lock().clone()
    }

    pub(super) fn note(&self, error: GpuError) {
        if !matches!(error, GpuError::Unsuited(_) | GpuError::Stopped(_)) {
            *self.last_error.lock() = Some(error);
        }
    }

    /// What the device did, and what it has.
    pub fn counts(&self) -> GpuCounts {
        let Counts { scanned, walked, left, linked } = &self.counts;
        let [scanned, walked, left, linked] =
            [scanned, walked, left, linked].map(|count| count.load(Ordering::Relaxed));
        GpuCounts { scanned, walked, left, linked, bytes: self.budget.bytes() }
    }

    pub(super) fn device(&self) -> Result<Arc<Device>, GpuError> {
        let device = self.device.lock().clone();
        device.failure().map_or(Ok(device), Err)
    }

    /// None after an error, which leaves the work to the processor.
    pub(super) fn done<T>(&self, work: Result<T, GpuError>) -> Result<Option<T>, Stopped> {
        match work {
            Ok(done) => Ok(Some(done)),
            Err(GpuError::Stopped(stopped)) => Err(stopped),
            Err(error) => {
                self.note(error);
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests;
