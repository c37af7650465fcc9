//! One GPU: how it is found and opened, how work is given to it, and what can go wrong.
//!
//! Invariants:
//! - No call panics, and none waits without an end: it stops with its caller's [`Stop`] or after a time-out.
//! - A device that failed takes no more work, and is never dropped: that would wait for its queue without an end, and
//!   end the process if the wait fails.

use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::{GpuError, GpuSettings, GpuUnavailable};
use crate::index::search::Stop;

/// An open device and its kernels.
#[derive(Debug)]
pub(in crate::index) struct Device {
    pub(super) name: String,
    device: wgpu::Device,
    queue: wgpu::Queue,
    /// The error after which the device takes no more work.
    failure: Arc<OnceLock<GpuError>>,
    /// How often it has answered.
    answered: AtomicU64,
    pub(super) wait_max: Duration,
    /// Most bytes of one buffer of codes or links.
    pub(in crate::index) buffer_max: u64,
    /// Most packed products that are given to the device at once: half a second's work for a small integrated one. Drivers
    /// reset a device that takes some seconds for it, and one with a screen has to draw meanwhile.
    pub(super) products_max: u64,
    pub(super) score: Kernel,
    pub(super) select: Kernel,
    pub(super) walk: Kernel,
    #[cfg(test)]
    pub(super) fault: parking_lot::Mutex<Option<Fault>>,
}

/// What a test makes a device do.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It has no memory for anything.
    Full,
    /// It never answers.
    Hanging,
    /// It answers others first, for so many rounds of a wait.
    Busy(u32),
}

/// A compiled kernel.
#[derive(Debug)]
pub(super) struct Kernel {
    pipeline: wgpu::ComputePipeline,
    layout: wgpu::BindGroupLayout,
}

/// Most threads of a kernel's workgroup.
const THREADS_MAX: u32 = 256;
/// Memory that a kernel's workgroup may use; no common device has less.
const WORKGROUP_BYTES: u32 = 32 << 10;
const NVIDIA: u32 = 0x10DE;

impl Device {
    /// Opens the best device that the settings allow.
    pub(super) fn open(settings: &GpuSettings) -> Result<Device, GpuUnavailable> {
        let backends = wgpu::Backends::VULKAN | wgpu::Backends::METAL;
        let instance = wgpu::Instance::new(wgpu::InstanceDescriptor {
            backends,
            flags: wgpu::InstanceFlags::empty(),
            ..wgpu::InstanceDescriptor::new_without_display_handle()
        });
        let adapters = ready(instance.enumerate_adapters(backends)).unwrap_or_default();
        let infos: Vec<wgpu::AdapterInfo> = adapters.iter().map(wgpu::Adapter::get_info).collect();
        let found: Vec<(&str, wgpu::DeviceType)> =
            infos.iter().map(|info| (info.name.as_str(), info.device_type)).collect();
        let hides_nvidia = Path::new("/dev/nvidiactl").exists() && infos.iter().all(|info| info.vendor != NVIDIA);
        let chosen = choose(&found, settings, hides_nvidia)?;
        Device::with(&adapters[chosen], settings)
    }

    fn with(adapter: &wgpu::Adapter, settings: &GpuSettings) -> Result<Device, GpuUnavailable> {
        let (name, limits) = (adapter.get_info().name, adapter.limits());
        if let Some(missing) = missing(adapter.features(), &limits) {
            return Err(GpuUnavailable::MissingFeature { name, missing });
        }
        let buffer_max = limits.max_storage_buffer_binding_size.min(limits.max_buffer_size);
        let descriptor = wgpu::DeviceDescriptor {
            required_features: wgpu::Features::IMMEDIATES,
            required_limits: limits,
            ..wgpu::DeviceDescriptor::default()
        };
        let opened = match ready(adapter.request_device(&descriptor)) {
            Some(opened) => opened.map_err(|error| GpuError::Refused(error.to_string())),
            None => Err(GpuError::Refused("it did not respond".to_owned())),
        };
        let compiled = opened.and_then(|opened| Device::compile(opened, (name.clone(), buffer_max), settings));
        compiled.map_err(|error| GpuUnavailable::Refused { name, error })
    }

    fn compile(
        (device, queue): (wgpu::Device, wgpu::Queue),
        (name, buffer_max): (String, u64),
        settings: &GpuSettings,
    ) -> Result<Device, GpuError> {
        let failure = Arc::new(OnceLock::new());
        let on_loss = failure.clone();
        device.set_device_lost_callback(move |_, message| _ = on_loss.set(GpuError::Lost(message)));
        let on_error = failure.clone();
        device.on_uncaptured_error(Arc::new(move |error: wgpu::Error| _ = on_error.set(typed(error))));
        let (bounds, candidates) = (include_str!("bounds.wgsl"), include_str!("candidates.wgsl"));
        let [score, select, walk] = captured(&device, || {
            [
                Kernel::new(&device, &[bounds, include_str!("score.wgsl")], "score"),
                Kernel::new(&device, &[candidates, include_str!("select.wgsl")], "select_nearest"),
                Kernel::new(&device, &[bounds, candidates, include_str!("walk.wgsl")], "walk"),
            ]
        })?;
        Ok(Device {
            name,
            device,
            queue,
            failure,
            answered: AtomicU64::new(0),
            wait_max: settings.wait_max,
            buffer_max,
            products_max: 1 << 38,
            score,
            select,
            walk,
            #[cfg(test)]
            fault: parking_lot::Mutex::new(None),
        })
    }

    /// The error after which this device takes no more work.
    pub(super) fn failure(&self) -> Option<GpuError> {
        self.failure.get().cloned()
    }

    /// Ends the device's use, and returns the reason: what went wrong first.
    fn fail(&self, error: GpuError) -> GpuError {
        // A lost device refuses everything, and says why only when it is polled.
        _ = self.device.as_core().map(|core| core.poll(wgpu::wgt::PollType::Poll));
        self.failure.get_or_init(|| error).clone()
    }

    /// Calls the driver, and returns the first error that it reports. A call that was refused ends the device's use.
    pub(in crate::index) fn call<T>(
        &self,
        operation: impl FnOnce(&wgpu::Device, &wgpu::Queue) -> T,
    ) -> Result<T, GpuError> {
        #[cfg(test)]
        if *self.fault.lock() == Some(Fault::Full) {
            return Err(GpuError::OutOfMemory);
        }
        self.failure().map_or(Ok(()), Err)?;
        match captured(&self.device, || operation(&self.device, &self.queue)) {
            Ok(done) => self.failure().map_or(Ok(done), Err),
            Err(GpuError::OutOfMemory) => Err(GpuError::OutOfMemory),
            Err(error) => Err(self.fail(error)),
        }
    }

    /// Runs the commands that `record` writes, and reads the first `bytes` (a multiple of 8) of the buffer that it
    /// returns.
    pub(super) fn run(
        &self,
        stop: &Stop,
        bytes: usize,
        record: impl FnOnce(&wgpu::Device, &wgpu::Queue, &mut wgpu::CommandEncoder) -> wgpu::Buffer,
    ) -> Result<Vec<u64>, GpuError> {
        let (sender, mapped) = channel();
        let (answer, submission) = self.call(|device, queue| {
            let mut encoder = device.create_command_encoder(&wgpu::CommandEncoderDescriptor::default());
            let result = record(device, queue, &mut encoder);
            let answer = device.create_buffer(&wgpu::BufferDescriptor {
                label: None,
                size: bytes as u64,
                usage: wgpu::BufferUsages::MAP_READ | wgpu::BufferUsages::COPY_DST,
                mapped_at_creation: false,
            });
            encoder.copy_buffer_to_buffer(&result, 0, &answer, 0, bytes as u64);
            let submission = submit(queue, &encoder.finish());
            answer.map_async(wgpu::MapMode::Read, .., move |result| _ = sender.send(result.is_ok()));
            (answer, submission)
        })?;
        self.wait(&mapped, submission, stop)?;
        match answer.get_mapped_range(..) {
            Ok(view) => Ok(view.as_chunks::<8>().0.iter().map(|bytes| u64::from_ne_bytes(*bytes)).collect()),
            Err(error) => Err(self.fail(GpuError::Refused(error.to_string()))),
        }
    }

    /// Waits until a buffer is mapped, as it is once this submission is done. What others gave the device before may take
    /// longer than `wait_max`: it has failed if it answers nobody for that time.
    fn wait(&self, mapped: &Receiver<bool>, submission: Option<u64>, stop: &Stop) -> Result<(), GpuError> {
        /// The time between two looks at the stop flag.
        const ROUND: Duration = Duration::from_millis(5);
        // That of `wgpu` panics when the device is lost.
        let Some(core) = self.device.as_core() else {
            return Err(self.fail(GpuError::Refused("it has no driver".to_owned())));
        };
        let (mut rounds, mut answered) = (0, 0);
        while rounds <= self.wait_max.as_millis() / ROUND.as_millis() {
            stop.poll()?;
            let before = std::mem::replace(&mut answered, self.answered.load(Ordering::Relaxed));
            rounds = if answered == before { rounds + 1 } else { 0 };
            let until_done = wgpu::wgt::PollType::Wait { submission_index: submission, timeout: Some(ROUND) };
            let is_done = match core.poll(until_done) {
                Ok(_) => true,
                Err(error) if error.to_poll_error().is_some() => false,
                Err(error) => return Err(self.fail(GpuError::Lost(error.to_string()))),
            };
            #[cfg(test)]
            match &mut *self.fault.lock() {
                Some(Fault::Hanging) => continue,
                Some(Fault::Busy(left)) if *left > 0 => {
                    *left -= 1;
                    self.answered.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                _ => {}
            }
            // The message may come from another thread's poll, a moment later.
            match mapped.recv_timeout(if is_done { ROUND } else { Duration::ZERO }) {
                Ok(true) => {
                    self.answered.fetch_add(1, Ordering::Relaxed);
                    return Ok(());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Ok(false) | Err(RecvTimeoutError::Disconnected) => {
                    return Err(self.fail(GpuError::Lost("its memory cannot be read".to_owned())));
                }
            }
        }
        Err(self.fail(GpuError::TimedOut(self.wait_max)))
    }

    /// Loses the device.
    #[cfg(test)]
    pub(super) fn destroy(&self) {
        self.device.destroy();
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if self.failure.get().is_some() {
            std::mem::forget((self.device.clone(), self.queue.clone()));
        }
    }
}

impl Kernel {
    fn new(device: &wgpu::Device, sources: &[&str], entry_point: &str) -> Kernel {
        let source = wgpu::ShaderSource::Wgsl(sources.concat().into());
        let module = wgpu::ShaderModuleDescriptor { label: Some(entry_point), source };
        // Ends endless loops, at the price of a counter in each.
        let checks = wgpu::ShaderRuntimeChecks { force_loop_bounding: false, ..wgpu::ShaderRuntimeChecks::checked() };
        // SAFETY: the kernels have no endless loop: each counts up to a limit, or doubles or halves a number.
        let module = unsafe { device.create_shader_module_trusted(module, checks) };
        let pipeline = device.create_compute_pipeline(&wgpu::ComputePipelineDescriptor {
            label: Some(entry_point),
            layout: None,
            module: &module,
            entry_point: Some(entry_point),
            compilation_options: wgpu::PipelineCompilationOptions::default(),
            cache: None,
        });
        let layout = pipeline.get_bind_group_layout(0);
        Kernel { pipeline, layout }
    }

    /// Binds `buffers`, in the order of the kernel's bindings.
    pub(super) fn bind(&self, device: &wgpu::Device, buffers: &[&wgpu::Buffer]) -> wgpu::BindGroup {
        let entries = (0..)
            .zip(buffers)
            .map(|(binding, buffer)| wgpu::BindGroupEntry { binding, resource: buffer.as_entire_binding() });
        let entries: Vec<wgpu::BindGroupEntry<'_>> = entries.collect();
        device.create_bind_group(&wgpu::BindGroupDescriptor { label: None, layout: &self.layout, entries: &entries })
    }

    /// Runs `x * y` workgroups with these parameters.
    pub(super) fn dispatch(
        &self,
        pass: &mut wgpu::ComputePass<'_>,
        buffers: &wgpu::BindGroup,
        parameters: [u32; 4],
        (x, y): (u32, u32),
    ) {
        pass.set_pipeline(&self.pipeline);
        pass.set_bind_group(0, buffers, &[]);
        pass.set_immediates(0, bytemuck::cast_slice(&parameters));
        pass.dispatch_workgroups(x, y, 1);
    }
}

/// Gives commands to the device, and returns their number, by which a wait for them does not last until others are done,
/// too. `wgpu` itself keeps it.
fn submit(queue: &wgpu::Queue, commands: &wgpu::CommandBuffer) -> Option<u64> {
    queue.as_core()?.submit(&[commands.as_core()?])
}

/// A buffer for kernels, of unspecified contents.
pub(in crate::index) fn empty_buffer(device: &wgpu::Device, bytes: u64) -> wgpu::Buffer {
    use wgpu::BufferUsages as Usage;
    device.create_buffer(&wgpu::BufferDescriptor {
        label: None,
        size: bytes,
        usage: Usage::STORAGE | Usage::COPY_SRC | Usage::COPY_DST,
        mapped_at_creation: false,
    })
}

/// A buffer for kernels with these contents, which are not empty.
pub(in crate::index) fn filled_buffer<T: bytemuck::NoUninit>(
    device: &wgpu::Device,
    queue: &wgpu::Queue,
    contents: &[T],
) -> wgpu::Buffer {
    let buffer = empty_buffer(device, size_of_val(contents) as u64);
    queue.write_buffer(&buffer, 0, bytemuck::cast_slice(contents));
    buffer
}

/// The result of an operation, or the error that the driver reported for it.
fn captured<T>(device: &wgpu::Device, operation: impl FnOnce() -> T) -> Result<T, GpuError> {
    use wgpu::ErrorFilter::{Internal, OutOfMemory, Validation};
    let scopes = [Internal, Validation, OutOfMemory].map(|filter| device.push_error_scope(filter));
    let done = operation();
    // The last one that began ends first, and all of them have to end. Where memory was lacking, that is the error: a
    // buffer that got none is refused wherever it is used after that.
    let error = scopes.into_iter().rev().fold(None, |first, scope| first.or(ready(scope.pop()).flatten()));
    error.map_or(Ok(done), |error| Err(typed(error)))
}

fn typed(error: wgpu::Error) -> GpuError {
    match error {
        wgpu::Error::OutOfMemory { .. } => GpuError::OutOfMemory,
        error => GpuError::Refused(error.to_string()),
    }
}

/// The result of a future that is ready, as those of wgpu are outside of browsers.
fn ready<F: Future>(future: F) -> Option<F::Output> {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// The index of the best device that is allowed, among these names and types.
fn choose(
    found: &[(&str, wgpu::DeviceType)],
    settings: &GpuSettings,
    hides_nvidia: bool,
) -> Result<usize, GpuUnavailable> {
    use wgpu::DeviceType::{Cpu, DiscreteGpu, IntegratedGpu, Other, VirtualGpu};
    /// With the position among all.
    type Found<'a> = (usize, (&'a str, wgpu::DeviceType));
    let GpuSettings { device_filter, devices, .. } = settings;
    let filter = device_filter.to_lowercase();
    let names: Vec<&str> = filter.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    let is_named = |name: &str| names.is_empty() || names.iter().any(|part| name.to_lowercase().contains(part));
    let rank = |device_type| match device_type {
        DiscreteGpu => 0,
        // A part of a card, in a virtual machine.
        VirtualGpu => 1,
        IntegratedGpu | Other => 2,
        Cpu => 3,
    };
    let is_allowed = |device_type| match device_type {
        DiscreteGpu | VirtualGpu => true,
        IntegratedGpu | Other => settings.allows_integrated,
        Cpu => settings.allows_software,
    };
    let named: Vec<Found<'_>> = found.iter().copied().enumerate().filter(|(_, (name, _))| is_named(name)).collect();
    let numbered = named.iter().enumerate().filter(|(number, _)| devices.is_empty() || devices.contains(number));
    let mut wanted: Vec<Found<'_>> = numbered.map(|(_, device)| *device).collect();
    wanted.sort_by_key(|(_, (_, device_type))| rank(*device_type));
    if let Some((at, _)) = wanted.iter().find(|(_, (_, device_type))| is_allowed(*device_type)) {
        return Ok(*at);
    }
    if hides_nvidia {
        return Err(GpuUnavailable::NoGraphicsCapability);
    }
    let names =
        |devices: &[(&str, wgpu::DeviceType)]| devices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
    Err(match (wanted.first(), named.as_slice()) {
        _ if found.is_empty() => GpuUnavailable::NoDriver,
        (Some((_, (name, _))), _) => GpuUnavailable::NotAllowed { name: (*name).to_owned() },
        (None, []) => GpuUnavailable::NoMatch { filter: device_filter.clone(), found: names(found) },
        (None, named) => {
            let named: Vec<(&str, wgpu::DeviceType)> = named.iter().map(|(_, device)| *device).collect();
            GpuUnavailable::NoNumber { numbers: devices.clone(), found: names(&named) }
        }
    })
}

/// What a device lacks.
fn missing(features: wgpu::Features, limits: &wgpu::Limits) -> Option<&'static str> {
    if !features.contains(wgpu::Features::IMMEDIATES) {
        Some("parameters of kernels")
    } else if limits.max_compute_workgroup_storage_size < WORKGROUP_BYTES
        || limits.max_compute_invocations_per_workgroup < THREADS_MAX
    {
        Some("32 KiB of memory for 256 threads")
    } else if limits.max_storage_buffer_binding_size < 64 << 20 {
        Some("buffers of 64 MiB")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use wgpu::DeviceType::{Cpu, DiscreteGpu, IntegratedGpu, VirtualGpu};

    use super::*;

    #[test]
    fn the_best_device_that_is_allowed_is_chosen() {
        let all = [("llvmpipe", Cpu), ("Iris", IntegratedGpu), ("GRID", VirtualGpu), ("NVIDIA L4", DiscreteGpu)];
        let settings = GpuSettings::default();
        let named = |filter: &str| GpuSettings { device_filter: filter.to_owned(), ..GpuSettings::default() };
        assert_eq!(choose(&all, &settings, false), Ok(3));
        assert_eq!(choose(&all, &named("grid"), false), Ok(2));
        assert_eq!(choose(&all, &named("Tesla, grid,"), false), Ok(2));
        let numbered = |filter: &str, number| GpuSettings { devices: vec![number], ..named(filter) };
        assert_eq!(choose(&all, &numbered("", 2), false), Ok(2));
        assert_eq!(choose(&all, &numbered("nvidia", 0), false), Ok(3));
        assert_eq!(
            choose(&all, &numbered("nvidia", 1), false).unwrap_err().to_string(),
            "no device has the index [1]; found NVIDIA L4"
        );
        assert_eq!(
            choose(&all, &named("h200"), false).unwrap_err().to_string(),
            "no device is called \"h200\", only llvmpipe, Iris, GRID, NVIDIA L4"
        );
        let not_allowed = |name: &str| Err(GpuUnavailable::NotAllowed { name: name.to_owned() });
        assert_eq!(choose(&all[..2], &settings, false), not_allowed("Iris"));
        assert_eq!(choose(&all[..1], &settings, false), not_allowed("llvmpipe"));
        let tolerant = GpuSettings { allows_integrated: true, allows_software: true, ..GpuSettings::default() };
        assert_eq!(choose(&all[..2], &tolerant, false), Ok(1));
        assert_eq!(choose(&all[..1], &tolerant, true), Ok(0));
    }

    #[test]
    fn a_missing_driver_and_a_missing_capability_are_told_apart() {
        let settings = GpuSettings::default();
        assert_eq!(choose(&[], &settings, false), Err(GpuUnavailable::NoDriver));
        assert_eq!(choose(&[], &settings, true), Err(GpuUnavailable::NoGraphicsCapability));
        assert_eq!(choose(&[("llvmpipe", Cpu)], &settings, true), Err(GpuUnavailable::NoGraphicsCapability));
    }
}
