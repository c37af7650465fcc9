//! Exact search over posting lists.
//!
//! A search scores window after window by MaxScore (Turtle and Flood 1995), with the maxima of each window (the blocks
//! of Ding and Suel 2011, aligned across lists as in Mallia et al. 2021). Lists whose maxima together cannot raise a
//! vector above the k-th best product so far are used only to complete vectors that other lists have found, and a
//! window where this holds for all lists is skipped. The result is exact: maxima are those of weight times query
//! weight, so negative weights are bounded as well, and bounds allow for rounding errors.

use quiver_model::{Slot, SparseVector};

use super::postings::List;
use super::sparse_index::{SparseIndex, WINDOW_WORDS};
use crate::distance::sparse_dot;
use crate::index::pager::prefetch;
use crate::index::search::{
    Candidate, Cost, Nearest, Reason, Scratch, SlotHits, SparseScratch, Stop, Stopped, Strategy, WINDOW_SLOTS,
};
use crate::index::slots::{Bitmap, Pin, slots_of_word};

/// Comparing two vectors costs about as much as this many postings.
const POSTINGS_PER_VECTOR: u64 = 256;

/// The parameters of a search.
#[derive(Clone, Copy, Debug)]
pub struct SparseParams<'a> {
    /// Number of results. May be huge, so nothing is allocated by it.
    pub k: usize,
    /// Only these slots.
    pub filter: Option<&'a Bitmap>,
}

/// A posting list with the query's weight, and bounds of their products.
struct Term<'a> {
    list: List<'a>,
    weight: f32,
    /// The largest product, at least 0, since a vector may lack the index.
    gain_max: f64,
    /// The largest absolute product.
    size_max: f64,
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
        scratch.nearest.start(params.k);
        let mut cost = Cost::default();
        if params.k > 0 && !query.is_empty() {
            let search = Search { index: self, pin, query, params, stop };
            match params.filter.filter(|filter| self.prefers_scan(query, filter)) {
                Some(filter) => {
                    cost.steps.add(Strategy::Scan, Reason::Cheapest);
                    search.scan(&mut scratch.nearest, filter, &mut cost)?;
                }
                None => {
                    cost.steps.add(Strategy::Postings, Reason::Cheapest);
                    for window in 0..self.vectors.slots().bound().div_ceil(WINDOW_SLOTS) {
                        stop.poll()?;
                        search.window(window, &mut scratch.nearest, &mut scratch.sparse, &mut cost);
                    }
                }
            }
        }
        let hits = scratch.nearest.finish().iter().map(|hit| (hit.slot(), hit.distance())).collect();
        Ok(SlotHits { hits, cost, ..SlotHits::default() })
    }

    /// Whether comparing the slots that pass the filter is cheaper than reading the query's lists.
    fn prefers_scan(&self, query: &SparseVector, filter: &Bitmap) -> bool {
        let frequencies = self.frequencies.read();
        let postings: u64 =
            query.indices().iter().filter_map(|index| frequencies.get(index)).map(|n| u64::from(*n)).sum();
        filter.count() as u64 * POSTINGS_PER_VECTOR <= postings
    }
}

struct Search<'a> {
    index: &'a SparseIndex,
    pin: &'a Pin<'a>,
    query: &'a SparseVector,
    params: &'a SparseParams<'a>,
    stop: &'a Stop,
}

impl Search<'_> {
    /// Compares all slots of the filter.
    fn scan(&self, nearest: &mut Nearest, filter: &Bitmap, cost: &mut Cost) -> Result<(), Stopped> {
        for (scanned, slot) in filter.iter().enumerate() {
            if scanned % WINDOW_SLOTS == 0 {
                self.stop.poll()?;
            }
            if self.index.has(slot) {
                self.compare(nearest, slot, cost);
            }
        }
        Ok(())
    }

    fn compare(&self, nearest: &mut Nearest, slot: Slot, cost: &mut Cost) {
        cost.distances += 1;
        if let Some(product) = self.index.vectors.get(self.pin, slot).and_then(|vector| sparse_dot(self.query, vector))
        {
            nearest.offer(Candidate::new(0.0 - product, slot, true));
        }
    }

    fn window(&self, window: usize, nearest: &mut Nearest, scratch: &mut SparseScratch, cost: &mut Cost) {
        let SparseScratch { sums, found, eligible } = scratch;
        eligible.clear();
        eligible.resize(WINDOW_WORDS, 0);
        let mut is_empty = true;
        for (i, word) in self.index.live_words(window) {
            let word = self.params.filter.map_or(word, |filter| word & filter.word(i));
            let tail = self.index.tail.word(i);
            eligible[i % WINDOW_WORDS] = word & !tail;
            is_empty &= word & !tail == 0;
            let before = cost.distances;
            slots_of_word(i, word & tail).for_each(|slot| self.compare(nearest, slot, cost));
            cost.unlinked += cost.distances - before;
        }
        if is_empty {
            return;
        }
        let Some(postings) = self.index.postings(window) else { return };
        let terms: Vec<Term<'_>> =
            self.query.iter().filter_map(|(index, weight)| Some(Term::new(postings.list(index)?, weight))).collect();
        // Each product and each sum is off by at most half a unit in its last place.
        let size_max: f64 = terms.iter().map(|term| term.size_max).sum();
        let slack = size_max * (terms.len() + 2) as f64 * f64::from(f32::EPSILON);
        // The product that a vector needs to be among the nearest. One that is at most 0 excludes nothing.
        let needed = nearest.worst().map(|distance| f64::from(0.0 - distance) - slack).filter(|needed| *needed > 0.0);
        let plan = TermPlan::new(terms, needed);
        if plan.essential.is_empty() {
            return;
        }
        let sums = sums.get_or_insert_with(|| Box::new([0.0; WINDOW_SLOTS]));
        sums.fill(0.0);
        found.clear();
        found.resize(WINDOW_WORDS, 0);
        cost.distances += add_all(&plan.essential, sums);
        match needed {
            // Vectors without a product are excluded by their sum of 0.
            Some(needed) => {
                found.copy_from_slice(eligible);
                keep_reaching(&sums[..], (needed - plan.nonessential_gain) as f32, found);
            }
            None => {
                plan.essential.iter().for_each(|term| term.mark(found));
                found.iter_mut().zip(eligible.iter()).for_each(|(word, eligible)| *word &= eligible);
            }
        }
        let nonessential_len: u64 = plan.nonessential.iter().map(|term| term.list.offsets.len() as u64).sum();
        let found_len = found.iter().map(|word| u64::from(word.count_ones())).sum::<u64>();
        let completes = nonessential_len > 0 && nonessential_len < found_len * POSTINGS_PER_VECTOR;
        if let Some(needed) = needed.filter(|_| completes) {
            cost.distances += add_all(&plan.nonessential, sums);
            keep_reaching(&sums[..], needed as f32, found);
        }
        let found = || found.iter().enumerate().flat_map(|(i, word)| slots_of_word(window * WINDOW_WORDS + i, *word));
        if plan.nonessential.is_empty() {
            // The lists were added in the same order as in `sparse_dot`, so the sums are its results.
            for slot in found() {
                let sum = sums[slot.index() % WINDOW_SLOTS];
                let product = if sum.is_nan() { f32::NEG_INFINITY } else { sum };
                nearest.offer(Candidate::new(0.0 - product, slot, true));
            }
            return;
        }
        let missing = if completes { slack } else { slack + plan.nonessential_gain };
        for slot in found() {
            let sum_max = f64::from(sums[slot.index() % WINDOW_SLOTS]) + missing;
            if !nearest.worst_seen().is_some_and(|distance| sum_max < f64::from(0.0 - distance)) {
                self.compare(nearest, slot, cost);
            }
        }
    }
}

/// The lists of a window, divided as in MaxScore.
struct TermPlan<'a> {
    /// Essential lists, which are read first, in the order of the query.
    essential: Vec<Term<'a>>,
    /// Non-essential lists: alone, they cannot raise a vector to the product that is needed.
    nonessential: Vec<Term<'a>>,
    /// The most that the non-essential lists add together.
    nonessential_gain: f64,
}

impl<'a> TermPlan<'a> {
    fn new(terms: Vec<Term<'a>>, needed: Option<f64>) -> TermPlan<'a> {
        let mut plan = TermPlan { essential: Vec::new(), nonessential: Vec::new(), nonessential_gain: 0.0 };
        let mut by_gain: Vec<usize> = (0..terms.len()).collect();
        by_gain.sort_by(|a, b| terms[*a].gain_max.total_cmp(&terms[*b].gain_max));
        let mut is_nonessential = vec![false; terms.len()];
        for nth in by_gain {
            let gain = plan.nonessential_gain + terms[nth].gain_max;
            // NaN is not below, so the list is essential.
            if !needed.is_some_and(|needed| gain < needed) {
                break;
            }
            plan.nonessential_gain = gain;
            is_nonessential[nth] = true;
        }
        for (term, is_nonessential) in terms.into_iter().zip(is_nonessential) {
            if is_nonessential { plan.nonessential.push(term) } else { plan.essential.push(term) }
        }
        plan
    }
}

/// Adds the products of the lists in their order. Returns the number of products.
fn add_all(terms: &[Term<'_>], sums: &mut [f32; WINDOW_SLOTS]) -> u64 {
    /// Lists are short, so the processor's own prefetching comes too late.
    const LINES_AHEAD: usize = 8;
    for (at, term) in terms.iter().enumerate() {
        if let Some(next) = terms.get(at + 1) {
            let lines = |bytes: usize| bytes.div_ceil(64).min(LINES_AHEAD);
            prefetch(next.list.offsets.as_ptr().cast(), lines(size_of_val(next.list.offsets)));
            prefetch(next.list.values.as_ptr().cast(), lines(size_of_val(next.list.values)));
        }
        term.add_to(sums);
    }
    terms.iter().map(|term| term.list.offsets.len() as u64).sum()
}

/// Keeps those of the `found` slots whose sum is at least `needed`, or NaN.
fn keep_reaching(sums: &[f32], needed: f32, found: &mut [u64]) {
    // The next smaller number, since the conversion may have rounded up.
    let needed = needed.next_down();
    for (word, sums) in found.iter_mut().zip(sums.as_chunks::<64>().0).filter(|(word, _)| **word != 0) {
        // Most words have no such slot, which SIMD instructions find out quickly.
        if sums.iter().fold(true, |all, sum| all & (*sum < needed)) {
            *word = 0;
        }
        slots_of_word(0, *word).for_each(|Slot(bit)| *word &= !(u64::from(sums[bit as usize] < needed) << bit));
    }
}

impl<'a> Term<'a> {
    fn new(list: List<'a>, weight: f32) -> Term<'a> {
        let ends = [f64::from(weight * list.max), f64::from(weight * list.min)];
        let gain_max = ends[0].max(ends[1]).max(0.0);
        Term { list, weight, gain_max, size_max: ends[0].abs().max(ends[1].abs()) }
    }

    /// Adds the products of the list to the sums of its slots.
    fn add_to(&self, sums: &mut [f32; WINDOW_SLOTS]) {
        for (offset, value) in self.list.offsets.iter().zip(self.list.values) {
            // Offsets are smaller than the window; the remainder proves it to the compiler.
            sums[usize::from(*offset) % WINDOW_SLOTS] += self.weight * value;
        }
    }

    /// Marks the slots of the list.
    fn mark(&self, found: &mut [u64]) {
        for offset in self.list.offsets {
            found[usize::from(*offset) / 64] |= 1 << (*offset % 64);
        }
    }
}
