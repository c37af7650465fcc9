//! Answers exact searches by rescoring the candidates of a scan on the GPU.

use quiver_paging::slots::Pin;

use super::Batch;
use crate::index::dense::vector_index::DenseIndex;
use crate::index::gpu::{BOUND_MIN, EncoderBuffer, GpuError, LENGTH_MAX, NONE, Resident};
use crate::index::search::{Candidate, Cost, Scratch, SearchParams, SlotHits};
use crate::index::vectors::Rows;

impl DenseIndex {
    /// The exact answers to a batch; none for queries that are to be answered by the processor.
    pub(super) fn scan_on_gpu(
        &self,
        resident: &Resident,
        scratch: &mut Scratch,
        batch: &Batch<'_>,
    ) -> Result<Vec<Option<SlotHits>>, GpuError> {
        let Batch { pin, queries, params, members, stop } = batch;
        let mut answers = vec![None; queries.len()];
        let mut open: Vec<usize> = (0..queries.len()).collect();
        let (mut buffer, mut codes) = (EncoderBuffer::default(), Vec::new());
        // Four times as many as are wanted are enough for nearly all queries.
        for length in [(4 * params.k).clamp(64, LENGTH_MAX - 1), LENGTH_MAX] {
            codes.clear();
            open.retain(|at| {
                let len = codes.len();
                let is_bounded = resident.encoder.encode_query(queries[*at], &mut buffer, &mut codes);
                if !is_bounded {
                    codes.truncate(len);
                }
                is_bounded
            });
            if open.is_empty() {
                break;
            }
            let lists = resident.scan(&codes, members, length, stop)?;
            for (at, list) in open.iter().zip(lists.chunks(length)) {
                let (hits, is_complete) = self.rescore(pin, scratch, queries[*at], list, params.k);
                answers[*at] = is_complete.then_some(hits);
            }
            open.retain(|at| answers[*at].is_none());
        }
        Ok(answers)
    }

    /// The `k` nearest of these candidates, which are sorted by their bounds, and whether the bounds rule out all other
    /// vectors.
    pub(super) fn rescore(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &[f32],
        candidates: &[u64],
        k: usize,
    ) -> (SlotHits, bool) {
        /// Vectors per comparison.
        const BATCH: usize = 16;
        let mut buffer = std::mem::take(&mut scratch.query);
        let Scratch { nearest, fresh, distances, .. } = &mut *scratch;
        let exact = self.rows.query(query, &mut buffer);
        let (mut cost, mut worst) = (Cost::default(), None);
        let is_beyond = |candidate: u64, worst: Option<f32>| {
            let bound = Candidate::from_bits(candidate).distance();
            candidate == NONE || (bound > BOUND_MIN && worst.is_some_and(|worst| bound > worst))
        };
        nearest.start(k);
        for batch in candidates.chunks(BATCH) {
            if is_beyond(batch[0], worst) {
                break;
            }
            let slots = batch.iter().filter(|bits| **bits != NONE).map(|bits| Candidate::from_bits(*bits).slot());
            fresh.clear();
            // Some may have been removed since.
            fresh.extend(slots.filter(|slot| self.live.contains(*slot)));
            self.score(pin, exact, fresh, distances);
            let scored = fresh.iter().zip(&*distances);
            scored.for_each(|(slot, distance)| nearest.offer(Candidate::new(*distance, *slot, true)));
            cost.distances += fresh.len() as u64;
            cost.rescored += fresh.len() as u64;
            worst = nearest.worst();
        }
        let is_complete = candidates.last().is_none_or(|last| is_beyond(*last, worst));
        let hits = nearest.finish().iter().map(|hit| (hit.slot(), hit.distance())).collect();
        scratch.query = buffer;
        (SlotHits { hits, cost, ..SlotHits::default() }, is_complete)
    }

    /// The live slots of a search, as bits.
    pub(super) fn members(&self, params: &SearchParams<'_>) -> Vec<u64> {
        let hides_tail = params.indexed_only && !self.is_flat();
        let word = |i: usize| {
            let shown = if hides_tail { !self.tail.word(i) } else { u64::MAX };
            self.live.word(i) & shown & params.filter.map_or(u64::MAX, |filter| filter.word(i))
        };
        (0..self.slots.bound().div_ceil(64)).map(word).collect()
    }
}
