//! The codes of indexes, and the links of their graphs, in GPU memory.
//!
//! Invariants:
//! - A slot's code is at the slot's number. The codes of all slots that are live and not `missing` are there; what
//!   others have is unspecified.
//! - A code is replaced only after its slot began a new generation, so never while a pin lives that knows the old one.
//!   A search holds its pin until the device has answered.
//! - After an error the codes are given up, and copied anew by the next one who needs them.
//!
//! Lock order: a [`Place`], then the [`Budget`]'s list. Of another place the lock is only tried.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quiver_model::Slot;
use quiver_paging::slots::{Bitmap, LiveBits, SLOT_COUNT_MAX};

use super::bounds::Encoder;
use super::device::{Device, empty_buffer, filled_buffer};
use super::{Gpu, GpuError};
use crate::index::search::Stop;

/// What an index knows of its GPU.
#[derive(Debug)]
pub(in crate::index) struct Attachment {
    /// Slots whose vectors were put and not copied to the GPU since. Some are dead.
    pub(in crate::index) missing: LiveBits,
    /// Slots whose links were copied since their vectors were put.
    pub(in crate::index) walked: LiveBits,
    attached: Mutex<Option<Attached>>,
}

/// A GPU, and the place of one index in its memory.
#[derive(Clone, Debug)]
pub(in crate::index) struct Attached {
    pub(in crate::index) gpu: Arc<Gpu>,
    pub(in crate::index) place: Arc<Place>,
}

/// The place of one index in GPU memory. Others take the memory away if they need it.
#[derive(Debug, Default)]
pub(in crate::index) struct Place {
    resident: Mutex<Option<Resident>>,
    pub(in crate::index) bytes: AtomicU64,
    pub(in crate::index) last_use: AtomicU64,
    /// Whether vectors of the index are being linked with the help of the device.
    pub(in crate::index) is_building: AtomicBool,
    /// Whether a search lacked vectors here.
    pub(in crate::index) wants_codes: AtomicBool,
    /// Whether one lacked links.
    pub(in crate::index) wants_links: AtomicBool,
}

/// The GPU memory of all indexes.
#[derive(Debug)]
pub(in crate::index) struct Budget {
    pub(in crate::index) bytes_max: u64,
    places: Mutex<Vec<Weak<Place>>>,
    pub(in crate::index) uses: AtomicU64,
}

/// What an index has in GPU memory. Clones share it.
#[derive(Clone, Debug)]
pub(in crate::index) struct Resident {
    pub(in crate::index) device: Arc<Device>,
    pub(in crate::index) encoder: Arc<Encoder>,
    pub(in crate::index) parts: Vec<Part>,
    pub(in crate::index) links: Option<Arc<Links>>,
}

/// The codes of some slots. There are several if a buffer cannot be as large as all codes.
#[derive(Clone, Debug)]
pub(in crate::index) struct Part {
    pub(super) codes: wgpu::Buffer,
    pub(super) slots: Range<u32>,
}

/// Level 0 of the graph, as it was when it was copied.
#[derive(Debug)]
pub(in crate::index) struct Links {
    /// A row per slot; as in the graph, a link is a slot plus one, or 0.
    pub(in crate::index) rows: wgpu::Buffer,
    pub(in crate::index) degree: u32,
    /// Some slots, spread over the graph.
    pub(in crate::index) seeds: wgpu::Buffer,
    pub(in crate::index) seed_count: u32,
}

impl Attachment {
    pub(in crate::index) fn new() -> Attachment {
        Attachment { missing: LiveBits::new(), walked: LiveBits::new(), attached: Mutex::new(None) }
    }

    /// To be called after a slot's vector was written, and before the slot is live.
    pub(in crate::index) fn note_put(&self, slot: Slot) {
        self.walked.clear(slot);
        self.missing.grow_to(slot);
        self.missing.set(slot);
    }

    /// Like [`Attachment::note_put`], for slots that have never had a vector.
    pub(in crate::index) fn note_loaded(&self, slots: &Bitmap) {
        self.missing.add_all(slots);
    }

    /// Keeps what is on the device if it is the same.
    pub(in crate::index) fn attach(&self, gpu: Option<Arc<Gpu>>) {
        let mut attached = self.attached.lock();
        if attached.as_ref().map(|attached| Arc::as_ptr(&attached.gpu)) != gpu.as_ref().map(Arc::as_ptr) {
            *attached = gpu.map(|gpu| Attached { place: gpu.budget.add_place(), gpu });
        }
    }

    pub(in crate::index) fn get(&self) -> Option<Attached> {
        self.attached.lock().clone()
    }
}

impl Budget {
    pub(super) fn new(bytes_max: u64) -> Budget {
        Budget { bytes_max, places: Mutex::new(Vec::new()), uses: AtomicU64::new(0) }
    }

    pub(super) fn add_place(&self) -> Arc<Place> {
        let place = Arc::new(Place::default());
        self.places.lock().push(Arc::downgrade(&place));
        place
    }

    /// Bytes that all indexes have.
    pub(super) fn bytes(&self) -> u64 {
        let places = self.places.lock();
        places.iter().filter_map(Weak::upgrade).map(|place| place.bytes.load(Ordering::Relaxed)).sum()
    }

    /// Whether the index of this place may be built with the help of the device, if that `is_due`. A build goes on until
    /// it is not due any more; up to `builds_max` do so at the same time.
    pub(in crate::index) fn admits_build(&self, place: &Place, is_due: bool, builds_max: usize) -> bool {
        if !is_due || place.is_building.load(Ordering::Relaxed) {
            place.is_building.store(is_due, Ordering::Relaxed);
            return is_due;
        }
        let places = self.places.lock();
        let is_building = |place: &Arc<Place>| place.is_building.load(Ordering::Relaxed);
        let is_admitted = places.iter().filter_map(Weak::upgrade).filter(is_building).count() < builds_max;
        place.is_building.store(is_admitted, Ordering::Relaxed);
        is_admitted
    }

    /// Lets a place have `bytes` in all, and takes from those that were not used for longest what it needs for that.
    pub(in crate::index) fn claim(&self, place: &Place, bytes: u64) -> Result<(), GpuError> {
        if bytes > self.bytes_max {
            return Err(GpuError::OverBudget);
        }
        let mut places = self.places.lock();
        places.retain(|place| place.strong_count() > 0);
        let others = places.iter().filter_map(Weak::upgrade).filter(|other| !std::ptr::eq(&**other, place));
        let mut others: Vec<Arc<Place>> = others.collect();
        others.sort_by_key(|other| other.last_use.load(Ordering::Relaxed));
        let mut used = bytes + others.iter().map(|other| other.bytes.load(Ordering::Relaxed)).sum::<u64>();
        for other in &others {
            if used <= self.bytes_max {
                break;
            }
            if let Some(mut resident) = other.resident.try_lock() {
                *resident = None;
                used -= other.bytes.swap(0, Ordering::Relaxed);
            }
        }
        if used > self.bytes_max {
            return Err(GpuError::OverBudget);
        }
        place.bytes.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Place {
    pub(in crate::index) fn lock(&self, stop: &Stop) -> Result<MutexGuard<'_, Option<Resident>>, GpuError> {
        /// The time between two looks at the stop flag.
        const ROUND: Duration = Duration::from_millis(5);
        const ROUNDS_MAX: usize = 20;
        for _ in 0..ROUNDS_MAX {
            if let Some(resident) = self.resident.try_lock_for(ROUND) {
                return Ok(resident);
            }
            stop.poll()?;
        }
        Err(GpuError::Unsuited("another thread is copying vectors to the device"))
    }
}

impl Resident {
    fn code_bytes(&self) -> u64 {
        4 * self.encoder.code_len() as u64
    }

    fn slot_count(&self) -> usize {
        self.parts.last().map_or(0, |part| part.slots.end as usize)
    }

    pub(in crate::index) fn bytes(&self) -> u64 {
        let of_links = self.links.as_ref().map_or(0, |links| links.rows.size());
        self.slot_count() as u64 * self.code_bytes() + of_links
    }

    /// Makes room for the slots below `bound`.
    pub(in crate::index) fn fit(&mut self, bound: usize, attached: &Attached) -> Result<(), GpuError> {
        if bound <= self.slot_count() {
            return Ok(());
        }
        let (code_bytes, budget) = (self.code_bytes(), &attached.gpu.budget);
        let free = budget.bytes_max.saturating_sub(budget.bytes()) / code_bytes;
        // Some more, so that it is not copied for each new slot, but only of what no other index has.
        let spare = (bound / 4 + 1024).min((self.slot_count() + free as usize).saturating_sub(bound));
        let wanted = (bound + spare).min(SLOT_COUNT_MAX as usize) as u32;
        let more = u64::from(wanted) * code_bytes - self.slot_count() as u64 * code_bytes;
        budget.claim(&attached.place, self.bytes() + more)?;
        // Whole words of bitmaps.
        let part_max = ((self.device.buffer_max / code_bytes).min(u64::from(SLOT_COUNT_MAX)) as u32 / 64 * 64).max(64);
        while self.slot_count() < bound {
            // The last part is replaced by a larger one, until it is as large as one can be.
            let old = self.parts.pop_if(|part| part.slots.len() < part_max as usize);
            let start = old.as_ref().map_or(self.slot_count() as u32, |old| old.slots.start);
            let slots = start..wanted.min(start + part_max);
            let codes = self.device.call(|device, queue| {
                let codes = empty_buffer(device, slots.len() as u64 * code_bytes);
                if let Some(old) = &old {
                    let mut commands = device.create_command_encoder(&wgpu::CommandEncoderDescriptor::default());
                    commands.copy_buffer_to_buffer(&old.codes, 0, &codes, 0, old.codes.size());
                    queue.submit([commands.finish()]);
                }
                codes
            })?;
            self.parts.push(Part { codes, slots });
        }
        Ok(())
    }

    /// Copies the codes of these slots, which ascend, to the device.
    pub(in crate::index) fn write(&self, slots: &[Slot], codes: &[u32]) -> Result<(), GpuError> {
        if slots.is_empty() {
            return Ok(());
        }
        let code_bytes = self.code_bytes();
        self.device.call(|device, queue| {
            let source = filled_buffer(device, queue, codes);
            let mut commands = device.create_command_encoder(&wgpu::CommandEncoderDescriptor::default());
            let mut done = 0;
            for run in slots.chunk_by(|a, b| a.0 + 1 == b.0) {
                let first = run[0].0;
                for part in &self.parts {
                    let (start, end) = (part.slots.start.max(first), part.slots.end.min(first + run.len() as u32));
                    if start < end {
                        let from = (done + u64::from(start - first)) * code_bytes;
                        let to = u64::from(start - part.slots.start) * code_bytes;
                        let bytes = u64::from(end - start) * code_bytes;
                        commands.copy_buffer_to_buffer(&source, from, &part.codes, to, bytes);
                    }
                }
                done += run.len() as u64;
            }
            queue.submit([commands.finish()]);
        })
    }
}
