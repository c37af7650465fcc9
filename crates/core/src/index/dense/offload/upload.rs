//! Copies the vectors and links of an index to GPU memory, under the invariants of `gpu::resident`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_model::Slot;
use quiver_paging::slots::{Pin, slots_of_word};

use crate::index::dense::vector_index::DenseIndex;
use crate::index::gpu::{Attached, Encoder, EncoderBuffer, GpuError, Links, Resident, empty_buffer, filled_buffer};
use crate::index::graph::Graph;
use crate::index::search::Stop;
use crate::index::vectors::{NotIntact, Rows};

/// Bytes that are copied to the device at a time.
const PIECE_BYTES: usize = 8 << 20;

impl From<NotIntact> for GpuError {
    fn from(_: NotIntact) -> GpuError {
        GpuError::Unsuited("a vector cannot be read")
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
        if copied.as_ref().is_err_and(|error| *error != NotIntact.into()) {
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
                let sample: Vec<Vec<f32>> = self
                    .sample()
                    .into_iter()
                    .filter_map(|slot| Some(self.rows.read(pin, slot).ok()?.into_owned()))
                    .collect();
                let encoder = Encoder::new(self.params.dim, self.params.metric, &sample);
                let live = self.live.words(bound).flat_map(|(i, word)| slots_of_word(i, word));
                live.for_each(|slot| missing.set(slot));
                place.insert(Resident { device, encoder: Arc::new(encoder), parts: Vec::new(), links: None })
            }
        };
        resident.fit(bound, attached)?;
        let (mut buffer, mut slots, mut codes) = (EncoderBuffer::default(), Vec::new(), Vec::new());
        let (mut count, mut outcome) = (0, Ok(()));
        let live = missing.words(bound).flat_map(|(i, word)| slots_of_word(i, word & self.live.word(i)));
        for slot in live.take(limit) {
            missing.clear(slot);
            let Ok(vector) = self.rows.read(pin, slot) else {
                missing.set(slot);
                outcome = Err(NotIntact);
                continue;
            };
            resident.encoder.encode_row(&vector, &mut buffer, &mut codes);
            slots.push(slot);
            count += 1;
            if codes.len() * size_of::<u32>() >= PIECE_BYTES {
                resident.write(&slots, &codes)?;
                slots.clear();
                codes.clear();
            }
        }
        resident.write(&slots, &codes)?;
        outcome?;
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
            return Err(GpuError::Unsuited("the graph does not fit in one buffer"));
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
