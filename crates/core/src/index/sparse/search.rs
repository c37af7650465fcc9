//! Searches the windows of a sparse index one after the other.
//!
//! Posting lists give only upper bounds of scores. Slots whose bounds are high enough become *pending*, and are later scored
//! exactly from their rows, best bound first, until no bound can beat the results. Only exact scores decide what is high
//! enough, so the results are those of comparing the query with every vector.

use std::sync::Arc;

use quiver_model::{Slot, SparseVector};
use quiver_paging::slots::{Bitmap, Pin};
use quiver_simd::{Loop, widest};

use super::candidates;
use super::list::len_of;
use super::sparse_index::{SparseIndex, offset_of, slots_of, window_of};
use super::terms::Terms;
use super::window::Window;
use crate::index::search::{
    Candidate, Cost, Nearest, Reason, Scratch, SlotHits, SparseScratch, Stop, Stopped, Strategy, WINDOW_SLOTS,
};

/// Scoring a row takes about as long as a search needs for this many postings of the query's lists, most of which it skips.
const POSTINGS_PER_ROW: u64 = 2_048;
/// The best pending slots are scored whenever the number of searched windows has grown by this factor. Doing so raises the
/// score that later slots need, but is wasted on slots that later ones displace.
const RESCORE_GROWTH: usize = 4;
/// At least this many rows are fetched together, so that their cache misses overlap.
const BATCH_MIN: usize = 8;

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub struct SparseParams<'a> {
    /// Number of results. May be huge, so nothing is allocated by it.
    pub k: usize,
    /// Only these slots.
    pub filter: Option<&'a Bitmap>,
}

impl SparseIndex {
    /// The `k` vectors of largest dot product with `query` among those that share an index with it, exactly. Distances
    /// are negated products.
    pub fn search(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &SparseVector,
        params: &SparseParams<'_>,
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        let Scratch { nearest, estimated, sparse, .. } = scratch;
        nearest.start(params.k);
        let mut search =
            Search { index: self, pin, query, params, stop, nearest, windows: Vec::new(), cost: Cost::default() };
        if params.k > 0 && !query.is_empty() {
            match params.filter.filter(|filter| self.prefers_scan(query, filter)) {
                Some(filter) => search.scan(filter)?,
                None => search.read_lists(estimated, sparse)?,
            }
        }
        let hits = search.nearest.finish().iter().map(|hit| (hit.slot(), hit.distance())).collect();
        Ok(SlotHits { hits, cost: search.cost, ..SlotHits::default() })
    }

    /// Whether comparing the slots that pass the filter is cheaper than reading the query's lists.
    fn prefers_scan(&self, query: &SparseVector, filter: &Bitmap) -> bool {
        let frequencies = self.frequencies.read();
        let postings: u64 =
            query.indices().iter().filter_map(|index| frequencies.get(index)).map(|n| u64::from(*n)).sum();
        drop(frequencies);
        filter.count() as u64 * POSTINGS_PER_ROW <= postings
    }
}

struct Search<'a> {
    index: &'a SparseIndex,
    pin: &'a Pin<'a>,
    query: &'a SparseVector,
    params: &'a SparseParams<'a>,
    stop: &'a Stop,
    nearest: &'a mut Nearest,
    /// The windows that were searched. They keep the rows of pending slots, even if these are removed in the meantime.
    windows: Vec<Arc<Window>>,
    cost: Cost,
}

impl Search<'_> {
    /// Scores all slots of the filter.
    fn scan(&mut self, filter: &Bitmap) -> Result<(), Stopped> {
        self.cost.steps.add(Strategy::Scan, Reason::Cheapest);
        for (scanned, slot) in filter.iter().enumerate() {
            if scanned % WINDOW_SLOTS == 0 {
                self.stop.poll()?;
            }
            if self.index.has(slot) {
                self.score(slot)?;
            }
        }
        Ok(())
    }

    fn read_lists(&mut self, best: &mut Nearest, scratch: &mut SparseScratch) -> Result<(), Stopped> {
        self.cost.steps.add(Strategy::Postings, Reason::Cheapest);
        scratch.pending.clear();
        // A search that was stopped or panicked may have left sums behind.
        scratch.sums.iter_mut().for_each(|sums| sums.0.fill(0.0));
        let mut next_rescore = RESCORE_GROWTH;
        for window in 0..self.index.window_count() {
            self.stop.poll()?;
            if window == next_rescore {
                self.rescore(&mut scratch.pending, self.params.k)?;
                next_rescore *= RESCORE_GROWTH;
            }
            widest(WindowSearch { search: self, window, best, scratch })?;
        }
        self.rescore(&mut scratch.pending, usize::MAX)
    }

    /// Offers any slot with its exact score.
    fn score(&mut self, slot: Slot) -> Result<(), Stopped> {
        self.stop.poll()?;
        self.cost.distances += 1;
        if let Some(product) = self.index.dot(self.pin, self.query, slot).flatten() {
            self.nearest.offer(candidate(product, slot));
        }
        Ok(())
    }

    /// Offers slots of windows that were searched with their exact scores.
    fn score_batch(&mut self, slots: impl Iterator<Item = Slot> + Clone) -> Result<(), Stopped> {
        let rows_of = |slot| &self.windows[window_of(slot)].rows;
        slots.clone().for_each(|slot| rows_of(slot).prefetch(offset_of(slot)));
        for slot in slots {
            self.stop.poll()?;
            if let Some(product) = rows_of(slot).get(offset_of(slot)).and_then(|row| row.dot(self.query)) {
                self.nearest.offer(candidate(product, slot));
            }
            self.cost.distances += 1;
            self.cost.rescored += 1;
        }
        self.nearest.worst();
        Ok(())
    }

    /// Scores up to `limit` of the pending slots with the best bounds, and removes them.
    fn rescore(&mut self, pending: &mut Vec<Candidate>, limit: usize) -> Result<(), Stopped> {
        pending.retain(|bound| self.nearest.admits(*bound));
        let len = limit.min(pending.len());
        if len < pending.len() {
            pending.select_nth_unstable(len);
        }
        pending[..len].sort_unstable();
        // Finding the worst result after a batch takes time in proportion to `k`.
        for batch in pending[..len].chunks(BATCH_MIN.max(self.params.k / 8).min(WINDOW_SLOTS)) {
            match batch.partition_point(|bound| self.nearest.admits(*bound)) {
                0 => break,
                admitted => self.score_batch(batch[..admitted].iter().map(|bound| bound.slot()))?,
            }
        }
        pending.drain(..len);
        Ok(())
    }

    /// Returns the score of the worst result, or negative infinity while there are fewer than `k`.
    fn threshold(&mut self) -> f32 {
        self.nearest.worst().map_or(f32::NEG_INFINITY, |distance| 0.0 - distance)
    }
}

/// Scores the slots of one window that are in the tail, and makes the others pending if they may be results.
struct WindowSearch<'a, 'b> {
    search: &'a mut Search<'b>,
    window: usize,
    best: &'a mut Nearest,
    scratch: &'a mut SparseScratch,
}

impl Loop for WindowSearch<'_, '_> {
    type Output = Result<(), Stopped>;

    #[inline(always)]
    fn run(self) -> Result<(), Stopped> {
        let WindowSearch { search, window, best, scratch } = self;
        let mut eligible = search.index.members(window, search.params.filter, &mut scratch.slots);
        let contents = search.index.window(window).unwrap_or_default();
        search.windows.push(Arc::clone(&contents));
        scratch.slots.iter().try_for_each(|slot| search.score(*slot))?;
        search.cost.unlinked += scratch.slots.len() as u64;
        let eligible_len = len_of(&eligible);
        if eligible_len == 0 {
            return Ok(());
        }
        let slot_at = |offset: u32| Slot((window * WINDOW_SLOTS) as u32 + offset);
        let terms = Terms::new(&contents.postings, search.query);
        if !terms.are_bounded() {
            return slots_of(window, &eligible).try_for_each(|slot| search.score(slot));
        }
        let mut threshold = search.threshold();
        if terms.is_empty() || !search.nearest.admits(candidate(terms.window_bound(), slot_at(0))) {
            return Ok(());
        }
        let slack = terms.slack();
        let plan = terms.plan(threshold - 2.0 * slack, eligible_len);
        let sums = scratch.sums.get_or_insert_default();
        search.cost.distances += candidates::add(&plan.added, sums, search.stop)? as u64;
        if threshold <= 2.0 * slack {
            // A sum of zero would be enough, but a result must also share an index with the query.
            candidates::keep_listed(&plan.added, &mut eligible, search.stop)?;
        }
        if threshold == f32::NEG_INFINITY {
            // Without a threshold every slot would become pending, so the most promising ones are scored now.
            best.start(search.params.k);
            candidates::offer_largest(sums, &eligible, best);
            let offsets = best.finish().iter().map(|bound| bound.slot().0);
            offsets.clone().for_each(|offset| eligible[offset as usize / 64] &= !(1 << (offset % 64)));
            search.score_batch(offsets.map(slot_at))?;
            threshold = search.threshold();
        }
        search.cost.distances += candidates::collect(&plan, threshold - slack, &eligible, scratch, search.stop)? as u64;
        for (offset, sum) in &scratch.found {
            // The slack would let every tie pass, and there can be very many.
            let bound = if sum - slack <= threshold {
                search.stop.poll()?;
                terms.slot_bound(*offset as usize)
            } else {
                sum + slack
            };
            let bound = candidate(bound, slot_at(*offset));
            if search.nearest.admits(bound) {
                scratch.pending.push(bound);
            }
        }
        Ok(())
    }
}

fn candidate(score: f32, slot: Slot) -> Candidate {
    Candidate::new(0.0 - score, slot, true)
}
