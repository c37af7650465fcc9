//! Runs the plan that [`super::plan`] chooses: an exact scan (`scan`), or a search of the graph or the IVF index (`approximate`).
//! If an attempt shows that its plan cannot work, the search is planned again with what it has learned.
//!
//! The slots that match a filter are counted first, and few are scanned. A graph search that has scored more slots than match, or
//! that finds too few results, is followed by a scan of the matches. So a filtered search costs at most about twice a scan.

mod approximate;
mod few_reads;
mod scan;

use quiver_paging::slots::{BLOCK_WORDS, Bitmap, Pin};

use self::few_reads::Rescoring;
pub use self::few_reads::Wanted;
use super::plan::{Method, Planner};
use super::vector_index::VectorIndex;
use crate::index::quantization::CodeBuffer;
use crate::index::search::{Cost, QuantizationParams, Ring, Scratch, SearchParams, SlotHits, Stop, Stopped};
use crate::index::vectors::Rows;

/// With so many candidates, a search for ten hits can judge the errors of the quantized vectors.
const WIDENED_EF_MIN: usize = 64;

impl<R: Rows> VectorIndex<R> {
    /// The `k` nearest live vectors to `query`.
    ///
    /// A slot that is live during the whole search, and in the tail at its start, is compared exactly; with `exact`
    /// so is every slot that its code does not rule out. A slot that was removed before the start is never returned.
    ///
    /// # Panics
    /// If the query, or a row of it, has another length than `dim`, or the pin is not one of this shard's slots.
    pub fn search(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &R::Vector,
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        self.search_or_scan(pin, scratch, query, Request { params, must_scan: false, rescoring: Rescoring::All }, stop)
    }

    /// The true `k` nearest, as `exact` finds them. If vectors are in files, their codes are scanned instead, and only the vectors that
    /// these do not rule out are read.
    pub(super) fn true_nearest(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &R::Vector,
        params: &SearchParams<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        let params = SearchParams { exact: !self.rows.has_files(), codes: QuantizationParams::default(), ..*params };
        self.search_or_scan(
            pin,
            scratch,
            query,
            Request { params: &params, must_scan: true, rescoring: Rescoring::All },
            stop,
        )
    }

    fn search_or_scan(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &R::Vector,
        Request { params, must_scan, rescoring }: Request<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        assert!(pin.is_of(&self.slots));
        assert!(self.rows.fits(query));
        if self.rows.multi().is_some() {
            return self.search_tokens((pin, scratch, stop), R::numbers(query), params, (must_scan, None));
        }
        let mut buffer = std::mem::take(&mut scratch.query);
        let last_ring = Ring::of(params.k.min(self.live.count()));
        let (numbers, query) = (R::numbers(query), self.rows.query(query, &mut buffer));
        let live = self.live.count();
        let eligible = params.filter.map_or(live, |filter| self.matching_len(filter, live));
        // The first parts of 8-bit codes are too coarse for a caller who wants the order of the codes.
        let lacks_bits = self.rows.dense().is_some_and(|rows| rows.is_evicted() && !rows.has_whole_codes());
        let codes = QuantizationParams { rescores: params.codes.rescores || lacks_bits, ..params.codes };
        let search = Search {
            index: self,
            pin,
            numbers,
            query,
            params: SearchParams { codes, ..*params },
            rescoring,
            stop,
            last_ring,
            eligible,
            is_scanned: must_scan || self.is_scanned(eligible),
            are_members_far: false,
            is_widened: false,
            have_codes_misled: false,
        };
        let found = search.run(scratch);
        scratch.query = buffer;
        if let Some(found) = found.as_ref().ok().filter(|_| self.repair_len() > 0) {
            self.note_visits(found.cost.visited as usize, params.candidates());
        }
        found
    }

    /// Returns an upper bound of how many of the `live` vectors pass the filter. Points without this vector are left out only if
    /// that may bring the number below the threshold of a scan.
    fn matching_len(&self, filter: &Bitmap, live: usize) -> usize {
        let (count, without_vector) = (filter.count(), self.slots.live_count().saturating_sub(live));
        if self.is_scanned(count.min(live)) || !self.is_scanned(count.saturating_sub(without_vector)) {
            return count.min(live);
        }
        let blocks = filter.words().chunks(BLOCK_WORDS).enumerate();
        let pairs = blocks.filter_map(|(block, words)| Some(words.iter().zip(self.live.block(block)?))).flatten();
        pairs.map(|(passing, present)| (passing & present).count_ones() as usize).sum()
    }
}

struct Request<'a> {
    params: &'a SearchParams<'a>,
    /// Whether the vectors are scanned, however many there are.
    must_scan: bool,
    rescoring: Rescoring<'a>,
}

struct Search<'a, R: Rows> {
    index: &'a VectorIndex<R>,
    pin: &'a Pin<'a>,
    /// Those of the query.
    numbers: &'a [f32],
    query: R::Query<'a>,
    params: SearchParams<'a>,
    rescoring: Rescoring<'a>,
    stop: &'a Stop,
    /// The last one that is ranked. The pool has room for no more.
    last_ring: Ring,
    /// How many slots passed the filter at the start.
    eligible: usize,
    /// They are scanned, and the true nearest are found.
    is_scanned: bool,
    /// A walk has seen that members are rare near the query.
    are_members_far: bool,
    /// The search has raised its `ef`, because the quantized vectors could not order so few candidates.
    is_widened: bool,
    /// The quantized vectors have turned out to be too imprecise to order the candidates.
    have_codes_misled: bool,
}

/// The result of running one plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The ranking has the nearest vectors.
    Found,
    /// So many vectors tie with the last hit that the search needs room for more rings.
    NeedsMoreRings,
    /// The quantized vectors are too imprecise for so few candidates.
    NeedsMoreCandidates,
    /// The quantized vectors are too imprecise for this query.
    NeedsOriginalVectors,
    /// The matches of the filter are rare near the query.
    MatchesAreFar,
    /// The best results are short vectors, which only a scan finds.
    ShortVectorsAreBest,
}

impl<R: Rows> Search<'_, R> {
    /// Returns the first `k` hits. It starts over with more rings for as long as ties require them.
    fn run(mut self, scratch: &mut Scratch) -> Result<SlotHits, Stopped> {
        let mut cost = Cost::default();
        loop {
            let earlier = std::mem::take(&mut cost);
            let outcome = Search { ..self }.rank(scratch, &mut cost)?;
            cost.count(&earlier);
            if outcome == Outcome::Found {
                break;
            }
            self.last_ring = self.last_ring.beyond_tie();
        }
        let hits = scratch.ranking.ranked().iter().take(self.params.k);
        let hits = hits.map(|hit| (hit.slot(), hit.distance())).collect();
        Ok(SlotHits { hits, cost, intact: Vec::new() })
    }

    /// Makes attempts until the ranking has `k` hits or needs more rings. Each reason for another attempt occurs at most once.
    fn rank(mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Outcome, Stopped> {
        scratch.ranking.clear();
        scratch.deferred.clear();
        let (mut buffer, mut quantized_cost) = (std::mem::take(&mut scratch.code), None);
        let outcome = loop {
            match self.attempt(scratch, &mut buffer, cost) {
                Ok(Outcome::MatchesAreFar) => self.are_members_far = true,
                Ok(Outcome::NeedsMoreCandidates) => {
                    (self.params.ef, self.is_widened) = (self.params.ef.saturating_mul(2).max(WIDENED_EF_MIN), true)
                }
                Ok(Outcome::ShortVectorsAreBest) => self.is_scanned = true,
                Ok(Outcome::NeedsOriginalVectors) => {
                    (self.params.codes.is_ignored, self.have_codes_misled) = (true, true);
                    quantized_cost = Some(std::mem::take(cost));
                }
                outcome => break outcome,
            }
        };
        scratch.code = buffer;
        if let Some(mut total) = quantized_cost {
            total.count(cost);
            total.steps.repeat(&cost.steps);
            *cost = total;
        }
        outcome
    }

    /// Chooses a plan for the hits that are not ranked yet, and runs it.
    fn attempt(&self, scratch: &mut Scratch, buffer: &mut CodeBuffer, cost: &mut Cost) -> Result<Outcome, Stopped> {
        let (planner, ring) = (self.planner(), Ring::of(scratch.ranking.ranked().len() + 1));
        let plan = planner.choose(ring);
        planner.record(plan, ring, cost);
        match planner.method(plan) {
            Method::FullScan => self.exact_scan(scratch, buffer, cost),
            Method::PrunedScan => self.pruned_scan(scratch, buffer, cost),
            Method::Approximate => self.approximate(plan.strategy, ring, scratch, buffer, cost),
        }
    }

    fn planner(&self) -> Planner<'_, R> {
        let Search { index, ref params, eligible, is_scanned, are_members_far, .. } = *self;
        Planner { index, params, eligible, is_scanned, are_members_far }
    }
}
