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

use super::super::bitmap::{LiveBits, slots_of_word};
use super::super::graph::Graph;
use super::super::rows::Rows;
use super::super::slots::{Pin, SLOT_COUNT_MAX};
use super::super::stop::Stop;
use super::super::vector_index::DenseIndex;
use super::bounds::{Encoder, EncoderBuffer};
use super::device::{Device, empty_buffer, filled_buffer};
use super::{Gpu, GpuError};
use crate::model::Slot;

/// What an index knows of its GPU.
#[derive(Debug)]
pub(in crate::index) struct Attachment {
    /// Slots whose vectors were put and not copied to the GPU since. Some are dead.
    missing: LiveBits,
    /// Slots whose links were copied since their vectors were put.
    pub(super) walked: LiveBits,
    attached: Mutex<Option<Attached>>,
}

/// A GPU, and the place of one index in its memory.
#[derive(Clone, Debug)]
pub(super) struct Attached {
    pub(super) gpu: Arc<Gpu>,
    pub(super) place: Arc<Place>,
}

/// The place of one index in GPU memory. Others take the memory away if they need it.
#[derive(Debug, Default)]
pub(super) struct Place {
    resident: Mutex<Option<Resident>>,
    bytes: AtomicU64,
    last_use: AtomicU64,
    /// Whether vectors of the index are being linked with the help of the device.
    pub(super) is_building: AtomicBool,
    /// Whether a search lacked vectors here.
    pub(super) wants_codes: AtomicBool,
    /// Whether one lacked links.
    pub(super) wants_links: AtomicBool,
}

/// The GPU memory of all indexes.
#[derive(Debug)]
pub(super) struct Budget {
    bytes_max: u64,
    places: Mutex<Vec<Weak<Place>>>,
    uses: AtomicU64,
}

/// What an index has in GPU memory. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Resident {
    pub(super) device: Arc<Device>,
    pub(super) encoder: Arc<Encoder>,
    pub(super) parts: Vec<Part>,
    pub(super) links: Option<Arc<Links>>,
}

/// The codes of some slots. There are several if a buffer cannot be as large as all codes.
#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) codes: wgpu::Buffer,
    pub(super) slots: Range<u32>,
}

/// Level 0 of the graph, as it was when it was copied.
#[derive(Debug)]
pub(super) struct Links {
    /// A row per slot; as in the graph, a link is a slot plus one, or 0.
    pub(super) rows: wgpu::Buffer,
    pub(super) degree: u32,
    /// Some slots, spread over the graph.
    pub(super) seeds: wgpu::Buffer,
    pub(super) seed_count: u32,
}

/// Bytes that are copied to the device at a time.
const PIECE_BYTES: usize = 8 << 20;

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

    /// Keeps what is on the device if it is the same.
    pub(super) fn attach(&self, gpu: Option<Arc<Gpu>>) {
        let mut attached = self.attached.lock();
        if attached.as_ref().map(|attached| Arc::as_ptr(&attached.gpu)) != gpu.as_ref().map(Arc::as_ptr) {
            *attached = gpu.map(|gpu| Attached { place: gpu.budget.add_place(), gpu });
        }
    }

    pub(super) fn get(&self) -> Option<Attached> {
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
    pub(super) fn admits_build(&self, place: &Place, is_due: bool, builds_max: usize) -> bool {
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
    fn claim(&self, place: &Place, bytes: u64) -> Result<(), GpuError> {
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
    fn lock(&self, stop: &Stop) -> Result<MutexGuard<'_, Option<Resident>>, GpuError> {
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

    fn bytes(&self) -> u64 {
        let of_links = self.links.as_ref().map_or(0, |links| links.rows.size());
        self.slot_count() as u64 * self.code_bytes() + of_links
    }

    /// Makes room for the slots below `bound`.
    fn fit(&mut self, bound: usize, attached: &Attached) -> Result<(), GpuError> {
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
    fn write(&self, slots: &[Slot], codes: &[u32]) -> Result<(), GpuError> {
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

impl DenseIndex {
    /// What the index has in GPU memory, after up to `limit` vectors that were missing there were copied, and how many
    /// these were.
    pub(super) fn copy_vectors(
        &self,
        attached: &Attached,
        pin: &Pin<'_>,
        limit: usize,
        stop: &Stop,
    ) -> Result<(Resident, usize), GpuError> {
        let mut place = attached.place.lock(stop)?;
        let now = attached.gpu.budget.uses.fetch_add(1, Ordering::Relaxed);
        attached.place.last_use.store(now, Ordering::Relaxed);
        let copied = self.copy_missing(attached, &mut place, pin, limit);
        if copied.is_err() {
            *place = None;
            attached.place.bytes.store(0, Ordering::Relaxed);
        }
        copied
    }

    fn copy_missing(
        &self,
        attached: &Attached,
        place: &mut Option<Resident>,
        pin: &Pin<'_>,
        limit: usize,
    ) -> Result<(Resident, usize), GpuError> {
        let (device, bound, missing) = (attached.gpu.device()?, self.slots.bound(), &self.gpu.missing);
        let kept = place.take().filter(|resident| Arc::ptr_eq(&resident.device, &device));
        let resident = match kept {
            Some(resident) => place.insert(resident),
            // A code has a byte per number, and more.
            None if (bound * self.params.dim) as u64 > attached.gpu.budget.bytes_max => {
                return Err(GpuError::OverBudget);
            }
            None => {
                let sample: Vec<Vec<f32>> =
                    self.sample().into_iter().map(|slot| self.rows.vector(pin, slot).into_owned()).collect();
                let encoder = Encoder::new(self.params.dim, self.params.metric, &sample);
                let live = self.live.words(bound).flat_map(|(i, word)| slots_of_word(i, word));
                live.for_each(|slot| missing.set(slot));
                place.insert(Resident { device, encoder: Arc::new(encoder), parts: Vec::new(), links: None })
            }
        };
        resident.fit(bound, attached)?;
        let (mut buffer, mut slots, mut codes) = (EncoderBuffer::default(), Vec::new(), Vec::new());
        let mut count = 0;
        let live = missing.words(bound).flat_map(|(i, word)| slots_of_word(i, word & self.live.word(i)));
        for slot in live.take(limit) {
            missing.clear(slot);
            resident.encoder.encode_row(&self.rows.vector(pin, slot), &mut buffer, &mut codes);
            slots.push(slot);
            count += 1;
            if codes.len() * size_of::<u32>() >= PIECE_BYTES {
                resident.write(&slots, &codes)?;
                slots.clear();
                codes.clear();
            }
        }
        resident.write(&slots, &codes)?;
        Ok((resident.clone(), count))
    }

    /// Copies the links of level 0 to the device, for later walks.
    pub(super) fn copy_links(&self, attached: &Attached, _pin: &Pin<'_>, stop: &Stop) -> Result<(), GpuError> {
        let mut place = attached.place.lock(stop)?;
        let (Some(resident), Some(graph)) = (&mut *place, self.graph()) else { return Ok(()) };
        let (degree, bound) = (graph.degree_max(0), self.slots.bound());
        resident.links = None;
        let bytes = (bound.max(1) * degree * size_of::<u32>()) as u64;
        if bytes > resident.device.buffer_max {
            return Err(GpuError::Unsuited("links do not fit one buffer"));
        }
        attached.gpu.budget.claim(&attached.place, resident.bytes() + bytes)?;
        let linked = |i| self.live.word(i) & self.encoded.word(i) & !self.tail.word(i);
        let seeds = self.seeds(graph, (0..bound.div_ceil(64)).flat_map(|i| slots_of_word(i, linked(i))));
        let (rows, seeds, seed_count) = resident.device.call(|device, queue| {
            (empty_buffer(device, bytes), filled_buffer(device, queue, &seeds), seeds.len() as u32)
        })?;
        let slots_per_piece = (PIECE_BYTES / size_of::<u32>() / degree).max(1);
        let mut piece = Vec::new();
        for first in (0..bound).step_by(slots_per_piece) {
            piece.clear();
            for slot in (first..bound.min(first + slots_per_piece)).map(|slot| Slot(slot as u32)) {
                let end = piece.len() + degree;
                self.gpu.walked.clear(slot);
                if linked(slot.index() / 64) >> (slot.index() % 64) & 1 == 1 {
                    // Others may have no code.
                    let is_known = |neighbor: &Slot| neighbor.index() < bound && self.live.contains(*neighbor);
                    piece.extend(graph.neighbors(slot, 0).filter(is_known).map(|neighbor| neighbor.0 + 1));
                    self.gpu.walked.grow_to(slot);
                    self.gpu.walked.set(slot);
                }
                piece.resize(end, 0);
            }
            let at = (first * degree * size_of::<u32>()) as u64;
            resident.device.call(|_, queue| {
                queue.write_buffer(&rows, at, bytemuck::cast_slice(&piece));
                queue.submit([]);
            })?;
        }
        resident.links = Some(Arc::new(Links { rows, degree: degree as u32, seeds, seed_count }));
        Ok(())
    }

    /// Up to 512 of these slots, spread over the graph: those of the highest levels, which are drawn at random.
    fn seeds(&self, graph: &Graph, linked: impl Iterator<Item = Slot>) -> Vec<u32> {
        const SEEDS_MAX: usize = 512;
        let (mut level, mut expected) = (0, self.indexed_len());
        while expected > SEEDS_MAX {
            (level, expected) = (level + 1, expected / graph.m.max(2));
        }
        let high = linked.filter(|slot| graph.level(*slot) >= level).map(|slot| slot.0);
        let mut seeds: Vec<u32> = high.take(SEEDS_MAX).collect();
        if seeds.is_empty() {
            seeds.push(graph.entry().map_or(0, |entry| entry.slot.0));
        }
        seeds
    }
}
