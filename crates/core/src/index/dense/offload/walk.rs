//! Answers approximate searches by rescoring the candidates of graph walks on the GPU.

use std::sync::atomic::Ordering;

use super::Batch;
use crate::index::dense::vector_index::DenseIndex;
use crate::index::gpu::{Attached, EncoderBuffer, GpuError, Resident, count, slots};
use crate::index::search::{Candidate, Scratch, SlotHits};

/// Bounds of as many candidates per result rule out all others, unless codes are too coarse.
const PER_HIT: usize = 4;

/// Vectors that are compared with each query since the links on the device do not lead to them.
const OTHERS_MAX: usize = 1_024;

impl DenseIndex {
    /// The answers to a batch, as far as walks find them; none for queries that are to be answered by the processor.
    pub(super) fn walk_on_gpu(
        &self,
        attached: &Attached,
        resident: &Resident,
        scratch: &mut Scratch,
        batch: &Batch<'_>,
    ) -> Result<Vec<Option<SlotHits>>, GpuError> {
        let Batch { pin, queries, params, members, stop } = batch;
        // Before links are asked for, which would take memory for nothing.
        if resident.parts.len() > 1 {
            return Err(GpuError::Unsuited("the quantized vectors do not fit in one buffer"));
        }
        let unlinked: Vec<u64> = (0..).zip(members).map(|(i, word)| word & !self.gpu.walked.word(i)).collect();
        if self.repair_len() > self.live_len() / 8 {
            return Err(GpuError::Unsuited("too many vectors were removed"));
        }
        if resident.links.is_none() || count(&unlinked) > OTHERS_MAX {
            // What waits to be linked has no links to copy.
            let linked = (0..).zip(&unlinked).map(|(i, word)| word & !self.tail.word(i));
            let is_older = count(&linked.collect::<Vec<u64>>()) > OTHERS_MAX / 2;
            if resident.links.is_none() || is_older {
                attached.place.wants_links.store(true, Ordering::Relaxed);
            }
            return Err(GpuError::Unsuited("the graph on the GPU is outdated"));
        }
        // Compared in any case.
        let others: Vec<u64> = slots(&unlinked).map(|slot| Candidate::new(f32::MIN, slot, true).bits()).collect();
        let wanted = (params.k as f64 * params.codes.oversampling).ceil() as usize;
        let (mut buffer, mut codes) = (EncoderBuffer::default(), Vec::new());
        if !queries.iter().all(|query| resident.encoder.encode_query(query, &mut buffer, &mut codes)) {
            return Err(GpuError::Unsuited("a query's norm is too large for the GPU"));
        }
        let pools = resident.walk(&codes, params.candidates().max(wanted), stop)?;
        let found = params.k.min(count(members));
        // Links on the device may lead to a slot that was used again since, which is among the others.
        let walked: Vec<u64> = members.iter().zip(&unlinked).map(|(word, unlinked)| word & !unlinked).collect();
        let is_walked = |candidate: &u64| {
            let slot = Candidate::from_bits(*candidate).slot().index();
            walked.get(slot / 64).is_some_and(|word| word >> (slot % 64) & 1 == 1)
        };
        let answers = queries.iter().zip(pools).map(|(query, pool)| {
            let candidates: Vec<u64> = others.iter().chain(pool.iter().filter(|of| is_walked(of))).copied().collect();
            let (mut answer, is_complete) = self.rescore(pin, scratch, query, &candidates, params.k);
            answer.cost.distances += pool.len() as u64;
            // Otherwise codes are too coarse for this query: what is nearer to it may have been passed by.
            let is_sound = is_complete || pool.len() < PER_HIT * params.k;
            (answer.hits.len() >= found && is_sound).then_some(answer)
        });
        Ok(answers.collect())
    }
}
