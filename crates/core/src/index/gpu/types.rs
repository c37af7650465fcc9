//! What callers of a GPU see of it, which builds without one have, too.

use std::borrow::Cow;
use std::time::Duration;

use quiver_model::Slot;

use crate::index::search::Stopped;

/// Which GPU is used, and from when on it is worth using.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GpuSettings {
    /// Parts of devices' names, in any case, with commas between them. Empty: any device.
    pub device_filter: String,
    /// Positions in the driver's list of devices with such names, from 0 on. Empty: any device.
    pub devices: Vec<usize>,
    /// Whether a device that shares its memory with the processor may be used.
    pub allows_integrated: bool,
    /// Whether a driver that computes on the processor may be used. For tests: the index itself is faster.
    pub allows_software: bool,
    /// Most bytes of GPU memory for codes and links. Each batch in flight takes up to 64 MiB more.
    pub memory_max: u64,
    /// A device that has work, and finishes none for so long, has failed.
    pub wait_max: Duration,
    /// Exact searches use the GPU if they multiply at least this many numbers.
    pub scan_min: u64,
    /// Approximate searches use the GPU if there are at least this many in a batch.
    pub walk_min: usize,
    /// Vectors are linked with the help of the GPU if at least this many wait for it.
    pub build_min: usize,
    /// Most indexes whose vectors are linked with its help at the same time.
    pub builds_max: usize,
}

impl Default for GpuSettings {
    fn default() -> GpuSettings {
        GpuSettings {
            device_filter: String::new(),
            devices: Vec::new(),
            allows_integrated: false,
            allows_software: false,
            memory_max: 8 << 30,
            wait_max: Duration::from_secs(5),
            // Some 10 ms of one core.
            scan_min: 100 << 20,
            walk_min: 256,
            build_min: 16_384,
            builds_max: 1,
        }
    }
}

/// Why there is no GPU.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GpuUnavailable {
    /// The feature `gpu` was off.
    #[error("this program was built without support for GPUs")]
    NotBuilt,
    /// No driver lists a device.
    #[error("no Vulkan driver was found; its loader is the package libvulkan1")]
    NoDriver,
    /// There is an NVIDIA card, but not the part of its driver that has Vulkan.
    #[error(
        "the NVIDIA GPU has no Vulkan driver: a container needs the capability \"graphics\" \
         (NVIDIA_DRIVER_CAPABILITIES=compute,utility,graphics), and the packages libvulkan1, libxext6 and libegl1"
    )]
    NoGraphicsCapability,
    /// No device has the name that was asked for.
    #[error("no device is called \"{filter}\", only {found}")]
    NoMatch {
        /// As in [`GpuSettings`].
        filter: String,
        /// The names of all devices.
        found: String,
    },
    /// No device has the position that was asked for.
    #[error("no device has the index {numbers:?}; found {found}")]
    NoNumber {
        /// As in [`GpuSettings`].
        numbers: Vec<usize>,
        /// The names of those that may be chosen, from number 0 on.
        found: String,
    },
    /// There are only devices that were not asked for: integrated ones, or drivers that compute on the processor.
    #[error("{name} is not a discrete GPU, and such devices are not allowed")]
    NotAllowed {
        /// The best device.
        name: String,
    },
    /// The device lacks something that the kernels need.
    #[error("{name} lacks {missing}")]
    MissingFeature {
        /// The device.
        name: String,
        /// What it lacks.
        missing: &'static str,
    },
    /// The driver did not open the device, or did not compile the kernels.
    #[error("{name} could not be opened: {error}")]
    Refused {
        /// The device.
        name: String,
        /// What the driver said.
        error: GpuError,
    },
}

/// Why a GPU did not do a piece of work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GpuError {
    /// The device is lost: it was removed, reset, or its driver crashed.
    #[error("the device is lost: {0}")]
    Lost(String),
    /// The driver refused a call: an error in this program or in the driver.
    #[error("the driver refused: {0}")]
    Refused(String),
    /// The device took longer than [`GpuSettings::wait_max`].
    #[error("the device did not respond within {0:?}")]
    TimedOut(Duration),
    /// The device has no memory left.
    #[error("the device is out of memory")]
    OutOfMemory,
    /// The vectors do not fit [`GpuSettings::memory_max`] beside what is in use.
    #[error("the GPU memory budget is exhausted")]
    OverBudget,
    /// The work is not one for this GPU: its kind, its size, or vectors that are not in GPU memory yet.
    #[error("{0}")]
    Unsuited(&'static str),
    /// The caller's [`Stop`](crate::index::Stop) was raised.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

/// A vector that others are looked for around.
#[derive(Clone, Debug, PartialEq)]
pub struct Anchor<'a> {
    /// As long as the others.
    pub vector: Cow<'a, [f32]>,
    /// By how much a distance may be smaller than that from `vector`, for each unit of length of the other vector. 0 under
    /// Euclid.
    pub tolerance: f32,
}

/// The vectors near to one.
#[derive(Clone, Debug, PartialEq)]
pub struct Near {
    /// Those that may be the nearest, each once.
    pub slots: Vec<Slot>,
    /// No other vector is nearer than this, whichever kernel computes its distance. None: there are no others.
    pub beyond: Option<f32>,
}

/// What a GPU did since it was opened, and what it has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GpuCounts {
    /// Queries answered exactly, or for which the vectors near to their examples were found.
    pub scanned: u64,
    /// Queries answered by walks through a graph.
    pub walked: u64,
    /// Queries of batches that the processor answered.
    pub left: u64,
    /// Vectors whose neighbors were found.
    pub linked: u64,
    /// Bytes of codes and links in GPU memory.
    pub bytes: u64,
}
