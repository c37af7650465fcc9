//! Searches for callers that will discard most of the hits, and for which it would be a waste to read all their vectors.
//!
//! They traverse the index like any other search. A candidate that is not rescored keeps the distance of its quantized vector.

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::Request;
use crate::distance::CodeBits;
use crate::index::dense::vector_index::DenseIndex;
use crate::index::quantization::lanes;
use crate::index::search::{
    Candidate, Pool, QuantizationParams, Scratch, SearchParams, SlotEstimate, SlotHits, Stop, Stopped,
};

/// The hits that the caller of a search has a use for.
#[derive(Clone, Copy)]
pub struct Wanted<'a> {
    /// Returns those of some slots that the caller wants, in the same order.
    pub keep: &'a dyn Fn(Vec<Slot>) -> Vec<Slot>,
    /// The caller needs only the first so many of them.
    pub count: usize,
}

/// Which of its best candidates a search compares by their original vectors.
#[derive(Clone, Copy)]
pub(super) enum Rescoring<'a> {
    All,
    /// Those that are wanted, and whose distances may pass the test.
    Only {
        wanted: Option<Wanted<'a>>,
        is_near: Option<&'a dyn Fn(f32) -> bool>,
    },
    /// None. They are listed in [`Scratch::deferred`].
    Deferred,
}

impl<'a> Rescoring<'a> {
    pub(super) fn unwanted(self) -> Option<Unwanted<'a>> {
        let has_unwanted = matches!(self, Rescoring::Only { .. });
        has_unwanted.then(|| Unwanted { rescoring: self, last_tested: None, slots: Vec::new(), skipped: Vec::new() })
    }

    /// Returns whether the caller has no use for a hit that is at least this far away.
    #[inline]
    pub(super) fn is_too_far(self, distance: f32) -> bool {
        matches!(self, Rescoring::Only { is_near: Some(is_near), .. } if distance.is_finite() && !is_near(distance))
    }

    /// Returns whether the caller has no use for hits after these. That never follows from a test of distances, because a wider search finds
    /// nearer hits that were missed.
    pub(super) fn has_enough(self, ranked: &[Candidate]) -> bool {
        let Rescoring::Only { wanted: Some(Wanted { keep, count }), .. } = self else { return false };
        ranked.len() >= count && keep(ranked.iter().copied().map(Candidate::slot).collect()).len() >= count
    }
}

/// Tells which candidates the caller has no use for. It tests them in batches as they leave the pool, because many never do.
pub(super) struct Unwanted<'a> {
    rescoring: Rescoring<'a>,
    last_tested: Option<Candidate>,
    /// The unwanted slots of the last batch, in ascending order.
    slots: Vec<Slot>,
    skipped: Vec<Candidate>,
}

impl Unwanted<'_> {
    /// The candidate must be the one that was last taken from the pool. Its estimated distance may be too large by `error_max`.
    pub(super) fn contains(&mut self, candidate: Candidate, error_max: f32, pool: &Pool) -> bool {
        let is_unwanted = match self.rescoring {
            rescoring if rescoring.is_too_far(candidate.distance() - error_max) => true,
            Rescoring::Only { wanted: Some(wanted), .. } => self.is_left_out(wanted, candidate, pool),
            _ => false,
        };
        self.skipped.extend(is_unwanted.then_some(candidate));
        is_unwanted
    }

    fn is_left_out(&mut self, wanted: Wanted<'_>, candidate: Candidate, pool: &Pool) -> bool {
        const BATCH: usize = 48;
        if self.last_tested < Some(candidate) {
            let batch = std::iter::once(candidate).chain(pool.within_reach()).take(BATCH);
            self.slots = batch.inspect(|tested| self.last_tested = Some(*tested)).map(Candidate::slot).collect();
            self.slots.sort_unstable();
            let kept = (wanted.keep)(self.slots.clone());
            self.slots.retain(|slot| kept.binary_search(slot).is_err());
        }
        self.slots.binary_search(&candidate.slot()).is_ok()
    }

    /// Returns up to `count` of the unwanted candidates, evenly spread.
    pub(super) fn sample(&self, count: usize) -> impl Iterator<Item = Candidate> + Clone {
        self.skipped.iter().copied().step_by(self.skipped.len().div_ceil(count).max(1))
    }
}

impl DenseIndex {
    /// Like [`DenseIndex::search`], but only the wanted hits are sure to have exact distances, and the result may end after enough of
    /// them. Hits are tested only if the vectors are not in memory, because reading one then takes longer than that test.
    pub fn search_for_some(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        params: &SearchParams<'_>,
        wanted: Wanted<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        let only = Rescoring::Only { wanted: Some(wanted), is_near: None };
        let rescoring = if self.can_skip_reads(params) { only } else { Rescoring::All };
        self.search_or_scan(pin, scratch, query, Request { params, must_scan: false, rescoring }, stop)
    }

    /// Runs [`Column::search_while`](crate::index::Column::search_while) for dense vectors.
    pub(in crate::index) fn search_while(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        params: &SearchParams<'_>,
        (is_near, wanted): (&dyn Fn(f32) -> bool, Option<Wanted<'_>>),
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        let only = Rescoring::Only { wanted: wanted.filter(|_| self.can_skip_reads(params)), is_near: Some(is_near) };
        // Even single bits rule out what is far beyond a threshold, and oversampling would only add such candidates.
        let has_estimates = self.rows.codes().is_some() && params.codes.rescores && !params.codes.is_ignored;
        let rescoring = if self.is_evicted() && has_estimates { only } else { Rescoring::All };
        self.search_or_scan(pin, scratch, query, Request { params, must_scan: false, rescoring }, stop)
    }

    /// Like [`DenseIndex::search`], for a caller that reads the vectors of all hits anyway. It returns `None` unless that saves reads.
    /// The distances may be estimates.
    pub fn search_without_reads(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<Option<SlotHits>, Stopped> {
        let request = Request { params, must_scan: false, rescoring: Rescoring::Deferred };
        self.can_skip_reads(params).then(|| self.search_or_scan(pin, scratch, query, request, stop)).transpose()
    }

    /// Returns the candidates of a search instead of rescoring them, in no order, if reading their vectors would be slow. The hits
    /// are valid only if there are no candidates, and are then those of [`DenseIndex::search`].
    pub fn search_or_estimate(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<(SlotHits, Vec<SlotEstimate>), Stopped> {
        /// Reading this many vectors takes long even if they are cached.
        const MANY_HITS: usize = 1_000;
        let are_reads_slow = self.rows.reads_disk() || params.k >= MANY_HITS;
        let codes = self.rows.codes().filter(|_| are_reads_slow && self.can_skip_reads(params));
        let Some((codes, center)) = codes.and_then(|codes| Some((codes, codes.center()?))) else {
            return Ok((self.search(pin, scratch, query, params, stop)?, Vec::new()));
        };
        let request = Request { params, must_scan: false, rescoring: Rescoring::Deferred };
        let found = self.search_or_scan(pin, scratch, query, request, stop)?;
        let deferred = &mut scratch.deferred;
        if !deferred.is_empty() {
            // An exact scan may have taken over.
            deferred.extend(scratch.ranking.ranked().iter().copied().zip(0..));
        }
        deferred.sort_unstable_by_key(|(candidate, first_rank)| (candidate.slot(), *first_rank));
        deferred.dedup_by_key(|(candidate, _)| candidate.slot());
        let query_length = distance_from(center, query);
        let estimate = |&(candidate, first_rank): &(Candidate, usize)| {
            let slot = candidate.slot();
            let code = self.encoded.contains(slot).then(|| codes.first_part(pin, slot));
            let error = code.map_or(0.0, |code| codes.kernel().walk_error(code, query_length));
            SlotEstimate { slot, distance: candidate.distance(), error, first_rank }
        };
        Ok((found, deferred.iter().map(estimate).collect()))
    }

    /// Compares a query with the quantized vectors of `slots`. It returns `None` if their vectors are in memory, or one of them has no code.
    pub fn estimate(
        &self,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        params: &SearchParams<'_>,
        slots: &[Slot],
    ) -> Option<Vec<SlotEstimate>> {
        let can_estimate = self.can_skip_reads(params) && slots.iter().all(|slot| self.encoded.contains(*slot));
        let codes = self.rows.codes().filter(|_| can_estimate && query.len() == self.params.dim)?;
        let (query_length, mut distances) = (distance_from(codes.center()?, query), vec![0.0; slots.len()]);
        codes.estimate(pin, codes.code_query(query, &mut scratch.code), slots, &mut distances);
        let estimate = |(&slot, distance)| {
            let error = codes.kernel().walk_error(codes.first_part(pin, slot), query_length);
            SlotEstimate { slot, distance, error, first_rank: 0 }
        };
        Some(slots.iter().zip(distances).map(estimate).collect())
    }

    /// Estimates from single bits rule out too little, and a client that sets quantization parameters decides what is rescored.
    fn can_skip_reads(&self, params: &SearchParams<'_>) -> bool {
        let are_precise = self.rows.codes().is_some_and(|codes| codes.bits() != CodeBits::One);
        self.is_evicted() && are_precise && params.codes == QuantizationParams::default()
    }
}

pub(super) fn distance_from(center: &[f32], query: &[f32]) -> f32 {
    lanes(query, center, |sum, x, center| sum + (x - center) * (x - center)).iter().sum::<f32>().sqrt()
}
