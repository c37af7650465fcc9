//! Offloads searches and graph construction from a dense index to its [GPU](crate::index::gpu).
//!
//! This file decides which work goes to the device. `upload` copies vectors and links to it. `scan`, `near` and `walk` run searches
//! there, and `build` links new vectors. Builds without the `gpu` feature use `disabled.rs` instead.

mod build;
mod near;
mod scan;
mod upload;
mod walk;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quiver_model::Metric;
use quiver_paging::slots::{Bitmap, Pin};

use super::vector_index::DenseIndex;
use crate::index::gpu::{self, Attached, Gpu, GpuError, GpuSettings, Place, QUERIES_MAX, Resident};
use crate::index::search::{Reason, Scratch, SearchParams, SlotHits, Stop, Stopped, Strategy};
use crate::index::vectors::Rows;

/// Queries that are answered together, at most [`QUERIES_MAX`].
struct Batch<'a> {
    pin: &'a Pin<'a>,
    queries: &'a [&'a [f32]],
    params: &'a SearchParams<'a>,
    /// The slots that may be found, as bits.
    members: Vec<u64>,
    stop: &'a Stop,
}

/// How the device answers a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Scan,
    Walk,
}

impl DenseIndex {
    /// Uses this GPU from now on, or none. Under Manhattan there is no use for one: its distances are no products. Nor for an
    /// inverted file, of which a copy would have to be made from the disk.
    pub fn attach(&self, gpu: Option<Arc<Gpu>>) {
        self.gpu.attach(gpu.filter(|_| self.params.metric != Metric::Manhattan && !self.is_inverted()));
    }

    /// Whether the device may answer so many such searches at once.
    pub fn is_for_gpu(&self, params: &SearchParams<'_>, query_count: usize) -> bool {
        let Some(Attached { gpu, .. }) = self.gpu.get() else { return false };
        let eligible = params.filter.map_or(usize::MAX, Bitmap::count).min(self.live_len());
        gpu.failure().is_none() && self.way(&gpu.settings, params, query_count, eligible).is_some()
    }

    /// How the device answers such searches among so many eligible vectors; none if they are left to the processor.
    fn way(
        &self,
        settings: &GpuSettings,
        params: &SearchParams<'_>,
        query_count: usize,
        eligible: usize,
    ) -> Option<Way> {
        /// More results are likely to be near ties.
        const K_MAX: usize = 512;
        /// Numbers that a query may be multiplied with in the place of a walk by the processor.
        const FILTERED_MAX: u64 = 512 << 20;
        let multiplied = |vectors: usize, queries: usize| vectors as u64 * self.params.dim as u64 * queries as u64;
        // Codes have distances of their own.
        if !(1..=K_MAX).contains(&params.k) || !(params.exact || params.codes.rescores) {
            return None;
        }
        if params.exact || self.is_flat() || self.is_scanned(eligible) {
            return (multiplied(eligible, query_count) >= settings.scan_min).then_some(Way::Scan);
        }
        // Walks on the device know no filter.
        let is_scan = params.filter.is_some();
        let is_enough = query_count >= settings.walk_min;
        let is_short = !is_scan || multiplied(self.slots.bound(), 1) <= FILTERED_MAX;
        (is_enough && is_short).then_some(if is_scan { Way::Scan } else { Way::Walk })
    }

    /// As [`VectorIndex::search`](super::VectorIndex::search) for each of `queries`.
    ///
    /// # Panics
    /// As there.
    pub fn search_many(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        queries: &[&[f32]],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<Vec<SlotHits>, Stopped> {
        let found = self.search_on_gpu(pin, scratch, queries, params, stop)?;
        let answers = queries.iter().zip(found).map(|(query, found)| match found {
            Some(found) => Ok(found),
            None => self.search(pin, scratch, query, params, stop),
        });
        answers.collect()
    }

    /// As [`DenseIndex::search_many`], but none for queries that the device does not answer, or not soon.
    ///
    /// # Panics
    /// As there.
    pub fn search_on_gpu(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        queries: &[&[f32]],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<Vec<Option<SlotHits>>, Stopped> {
        assert!(pin.is_of(&self.slots));
        assert!(queries.iter().all(|query| self.rows.fits(query)));
        let Some(attached) = self.gpu.get() else { return Ok(vec![None; queries.len()]) };
        let mut answers = Vec::with_capacity(queries.len());
        for queries in queries.chunks(QUERIES_MAX) {
            let batch = Batch { pin, queries, params, members: Vec::new(), stop };
            let answered = attached.gpu.done(self.answer(&attached, scratch, batch))?;
            answers.extend(answered.unwrap_or_else(|| vec![None; queries.len()]));
        }
        let left = answers.iter().filter(|answer| answer.is_none()).count();
        attached.gpu.counts.left.fetch_add(left as u64, Ordering::Relaxed);
        Ok(answers)
    }

    fn answer(
        &self,
        attached: &Attached,
        scratch: &mut Scratch,
        mut batch: Batch<'_>,
    ) -> Result<Vec<Option<SlotHits>>, GpuError> {
        let (settings, counts) = (&attached.gpu.settings, &attached.gpu.counts);
        let members = self.members(batch.params);
        let way = self.way(settings, batch.params, batch.queries.len(), gpu::count(&members));
        let way = way.ok_or(GpuError::Unsuited("too little work, too many results, or distances of codes"))?;
        batch.members = members;
        let resident = self.resident(attached, batch.pin, batch.stop)?;
        let (mut answers, strategy, count) = match way {
            Way::Scan => (self.scan_on_gpu(&resident, scratch, &batch)?, Strategy::Scan, &counts.scanned),
            Way::Walk => (self.walk_on_gpu(attached, &resident, scratch, &batch)?, Strategy::Plain, &counts.walked),
        };
        answers.iter_mut().flatten().for_each(|answer| answer.cost.steps.add(strategy, Reason::Gpu));
        count.fetch_add(answers.iter().flatten().count() as u64, Ordering::Relaxed);
        Ok(answers)
    }

    /// What the index has in GPU memory, for a search, which copies a few vectors itself.
    fn resident(&self, attached: &Attached, pin: &Pin<'_>, stop: &Stop) -> Result<Resident, GpuError> {
        /// It takes some milliseconds.
        const COPIED_MAX: usize = 4_096;
        let (resident, copied) = self.copy_vectors(attached, pin, COPIED_MAX, stop)?;
        if copied == COPIED_MAX {
            attached.place.wants_codes.store(true, Ordering::Relaxed);
            return Err(GpuError::Unsuited("vectors are still being copied to the device"));
        }
        Ok(resident)
    }

    /// Whether a search lacked vectors or links on the device, which [`DenseIndex::work_on_gpu`] copies.
    pub fn lacks_copies(&self) -> bool {
        let lacks = |Attached { place, .. }: Attached| {
            place.wants_codes.load(Ordering::Relaxed) || place.wants_links.load(Ordering::Relaxed)
        };
        self.gpu.get().is_some_and(lacks)
    }

    /// Does a piece of the work in which the device takes part: links many vectors, and returns how many, or copies
    /// vectors and links to it that searches lacked, and returns 1. Returns 0 if there is none. Any number of threads may
    /// call it at once.
    pub fn work_on_gpu(&self, scratch: &mut Scratch, stop: &Stop) -> usize {
        let Some(attached) = self.gpu.get() else { return 0 };
        let done = self.take_part(&attached, scratch, stop);
        done.unwrap_or_else(|error| {
            if !matches!(error, GpuError::Unsuited(_)) {
                // Others may have more luck, and a search may lack copies again.
                let Place { is_building, wants_codes, wants_links, .. } = &*attached.place;
                for flag in [is_building, wants_codes, wants_links] {
                    flag.store(false, Ordering::Relaxed);
                }
            }
            attached.gpu.note(error);
            0
        })
    }

    fn take_part(&self, attached: &Attached, scratch: &mut Scratch, stop: &Stop) -> Result<usize, GpuError> {
        /// Vectors that are copied at a time.
        const COPIED_MAX: usize = 32_768;
        let Attached { gpu, place } = attached;
        let is_build_due =
            gpu.budget.admits_build(place, self.is_build_due(gpu.settings.build_min), gpu.settings.builds_max);
        let wants_links = place.wants_links.load(Ordering::Relaxed);
        if !is_build_due && !wants_links && !place.wants_codes.load(Ordering::Relaxed) {
            return Ok(0);
        }
        let pin = self.slots.pin();
        let (resident, copied) = self.copy_vectors(attached, &pin, COPIED_MAX, stop)?;
        if copied == COPIED_MAX {
            return Ok(1);
        }
        place.wants_codes.store(false, Ordering::Relaxed);
        if wants_links {
            place.wants_links.store(false, Ordering::Relaxed);
            self.copy_links(attached, &pin, stop)?;
            return Ok(1);
        }
        if is_build_due { Ok(self.link_many(attached, &resident, &pin, scratch, stop)) } else { Ok(copied.min(1)) }
    }
}
