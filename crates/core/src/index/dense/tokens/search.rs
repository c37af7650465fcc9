//! Searches multivectors in three stages: the lists choose candidates, their codes give lower bounds of the distances, and only the
//! documents that these bounds do not rule out are read and compared exactly. A scan takes all eligible documents as candidates.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quiver_model::{Metric, MultiVector, Slot};
use quiver_paging::slots::{Bitmap, Pin};

use super::lists::Lists;
use crate::distance::{MaxSimQuery, PANEL, TILE};
use crate::index::dense::vector_index::{MultiIndex, VectorIndex};
use crate::index::quantization::{TokenBuffer, TokenQuery};
use crate::index::search::{Candidate, Cost, Reason, Ring, Scratch, SearchParams, SlotHits, Stop, Stopped, Strategy};
use crate::index::vectors::{MultiRows, Rows};

/// The standard deviations of the quantization error that a bound allows for. They are computed for the worst case, in which all rows of
/// the query match the same stored row, so real errors are smaller.
const EXACT_DEVIATIONS: f32 = 6.0;
const RERANKING_DEVIATIONS: f32 = 3.0;
const APPROXIMATE_DEVIATIONS: f32 = 1.5;
/// A search compares the codes of this many candidates for each unit of `ef`.
const CANDIDATES_PER_EF: usize = 2;
/// It compares more if a document and the query have fewer pairs of rows than this. Those cost less, and their centroids tell less.
const USUAL_PAIRS: usize = 32 * 64;
/// Each row of the query probes one list for this many units of `ef`, within the limits of [`PROBES`].
const EF_PER_PROBE: usize = 4;
/// The rows of one meaning may be spread over a dozen lists, so fewer probes would miss many of them.
const PROBES: (usize, usize) = (24, 512);
/// If no more documents than this many times the candidates are eligible, scanning them costs about as much as probing.
const SCANNED_PER_CANDIDATE: usize = 2;

/// Ranks documents by their exact distances, and reads as few of them as it can.
struct Ranker<'a> {
    rows: &'a MultiRows,
    pin: &'a Pin<'a>,
    stop: &'a Stop,
    exact_query: MaxSimQuery<'a>,
    query: TokenQuery<'a>,
    buffer: &'a mut TokenBuffer,
    /// It is `None` if the codes give no bounds.
    deviations: Option<f32>,
    /// The candidates that have not been read, with their lower bounds.
    bounded: BinaryHeap<Reverse<Candidate>>,
    /// Those that have been read but not ranked, with their distances.
    exact: BinaryHeap<Reverse<Candidate>>,
    found: SlotHits,
}

impl<'a> Ranker<'a> {
    fn new<R: Rows>(
        index: &'a VectorIndex<R>,
        (pin, scratch, stop): (&'a Pin<'a>, &'a mut Scratch, &'a Stop),
        values: &'a [f32],
        deviations: f32,
    ) -> Ranker<'a> {
        let (rows, (bounded, exact, found)) = (index.multi_rows(), Default::default());
        let query = TokenQuery::new(&rows.coder, &rows.coder.rotate(values));
        let deviations = (index.params.metric != Metric::Manhattan).then_some(deviations);
        let (exact_query, buffer) = (rows.exact_query(values), &mut scratch.tokens);
        Ranker { rows, pin, stop, exact_query, query, buffer, deviations, bounded, exact, found }
    }

    /// Adds candidates, which must have been seen live under the pin. `hit_count` is the number of hits that will be ranked next.
    fn add(&mut self, slots: &[Slot], hit_count: usize) -> Result<(), Stopped> {
        let deviations = self.deviations.filter(|_| self.bounded.len() + slots.len() > hit_count);
        // The lookups miss the CPU's caches. In a loop of their own, they overlap.
        let documents: Vec<_> = slots.iter().map(|slot| &self.rows.document(self.pin, *slot).codes).collect();
        for (at, (slot, codes)) in slots.iter().zip(&documents).enumerate() {
            documents.get(at + 1).iter().for_each(|next| self.rows.coder.prefetch(next));
            let bound = deviations.map(|deviations| self.query.lower_bound(codes, deviations, self.buffer, self.stop));
            self.bounded.push(Reverse(Candidate::new(bound.transpose()?.unwrap_or(f32::NEG_INFINITY), *slot, true)));
        }
        self.found.cost.distances += slots.len() as u64;
        Ok(())
    }

    /// Appends the nearest candidates to the hits until there are `count`, or no more candidates.
    fn rank(&mut self, count: usize) -> Result<(), Stopped> {
        while self.found.hits.len() < count {
            let bound = self.bounded.peek().map(|next| next.0.distance());
            match self.exact.peek().map(|best| best.0) {
                Some(best) if bound.is_none_or(|bound| best.distance() < bound) => {
                    self.found.hits.push((best.slot(), best.distance()));
                    self.exact.pop();
                }
                _ if bound.is_none() => break,
                // Fewer reads than this cannot complete the hits, so these are done in parallel.
                _ => self.read((count - self.found.hits.len()).saturating_sub(self.exact.len()).max(1))?,
            }
        }
        Ok(())
    }

    fn read(&mut self, count: usize) -> Result<(), Stopped> {
        let slots: Vec<Slot> =
            std::iter::from_fn(|| self.bounded.pop()).take(count).map(|next| next.0.slot()).collect();
        let mut distances = vec![0.0; slots.len()];
        self.rows.distances((self.pin, self.stop), &self.exact_query, &slots, &mut distances)?;
        self.exact
            .extend(slots.iter().zip(distances).map(|(slot, distance)| Reverse(Candidate::new(distance, *slot, true))));
        self.found.cost.distances += slots.len() as u64;
        self.found.cost.rescored += slots.len() as u64;
        Ok(())
    }

    /// Returns the slots in the lists that the rows of the query probe, with their negated scores, as far as they are among `eligible`.
    fn probe(&mut self, lists: &Lists, probe_count: usize, eligible: &Bitmap) -> Result<Vec<Candidate>, Stopped> {
        let count = (probe_count + 1).min(lists.len());
        let best = self.query.best_rows(&lists.centroids, (count, false), self.buffer, self.stop)?;
        let mut scores = vec![(0.0, 0); eligible.end()];
        lists.probe((&best, count), &mut scores, self.stop)?;
        self.found.cost.visited += (self.query.row_count() * (count - 1)) as u64;
        let (mut probed, is_eligible) = (Vec::with_capacity(scores.len()), eligible.test());
        let scored = (0..).map(Slot).zip(scores).filter(|(slot, (score, _))| *score > 0.0 && is_eligible(*slot));
        probed.extend(scored.map(|(slot, (score, _))| Candidate::new(-score, slot, true)));
        Ok(probed)
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Runs [`VectorIndex::search`] for multivectors.
    pub(in crate::index::dense) fn search_tokens(
        &self,
        (pin, scratch, stop): (&Pin<'_>, &mut Scratch, &Stop),
        query: &[f32],
        params: &SearchParams<'_>,
        must_scan: bool,
    ) -> Result<SlotHits, Stopped> {
        // The tail is read before the lists, so a slot that leaves it meanwhile is in them.
        let (mut indexed, mut unindexed) = (self.live.snapshot(self.slots.bound()), Vec::new());
        if let Some(filter) = params.filter {
            let words = indexed.words().iter().enumerate().map(|(at, word)| word & filter.word(at)).collect();
            indexed = Bitmap::from_words(words, indexed.bound());
        }
        for slot in self.tail.snapshot(indexed.bound()).iter() {
            unindexed.extend((indexed.contains(slot) && !params.indexed_only).then_some(slot));
            indexed.clear(slot);
        }
        let eligible_count = indexed.count() + unindexed.len();
        let pair_count = (query.len() / self.params.dim).next_multiple_of(TILE)
            * self.multi_rows().mean_row_count().next_multiple_of(PANEL);
        let per_ef = CANDIDATES_PER_EF * (USUAL_PAIRS / pair_count).max(1);
        let candidate_count = |ring: Ring| ring.candidates(params.ef).saturating_mul(per_ef);

        let reason = match self.tokens().map(|tokens| tokens.current()) {
            _ if params.exact => Reason::Exact,
            None => Reason::NoGraph,
            _ if must_scan || self.is_scanned(eligible_count) => Reason::Few,
            Some(None) if self.needs_lists() => Reason::Unlinked,
            Some(Some(lists)) if indexed.count() / SCANNED_PER_CANDIDATE > candidate_count(Ring::of(1)) => {
                let mut ranker = Ranker::new(self, (pin, scratch, stop), query, APPROXIMATE_DEVIATIONS);
                let share = indexed.count() as f64 / self.live_len().max(1) as f64;
                let probe_count = ((params.ef / EF_PER_PROBE) as f64 / share.sqrt()) as usize;
                let probed = ranker.probe(&lists, probe_count.clamp(PROBES.0, PROBES.1), &indexed)?;
                ranker.add(&unindexed, 0)?;
                ranker.found.cost.unlinked = unindexed.len() as u64;
                return rank_rings(ranker, (probed, indexed), params.k.min(eligible_count), &candidate_count);
            }
            Some(_) => Reason::Cheapest,
        };
        let mut ranker = Ranker::new(self, (pin, scratch, stop), query, EXACT_DEVIATIONS);
        note_step(&mut ranker.found.cost, Strategy::Scan, reason, eligible_count);
        ranker.found.cost.unlinked = unindexed.len() as u64;
        unindexed.extend(indexed.iter());
        ranker.add(&unindexed, params.k)?;
        ranker.rank(params.k)?;
        Ok(ranker.found)
    }
}

/// Ranks one [`Ring`] after another, each with more candidates, so that the first hits do not depend on `k`. `others` begins with all
/// indexed slots that are eligible, and those that no list has found are scanned if there are too few candidates.
fn rank_rings(
    mut ranker: Ranker<'_>,
    (mut probed, mut others): (Vec<Candidate>, Bitmap),
    k: usize,
    candidate_count: &dyn Fn(Ring) -> usize,
) -> Result<SlotHits, Stopped> {
    let (mut ring, mut taken, mut has_scanned) = (Ring::of(1), 0, false);
    note_step(
        &mut ranker.found.cost,
        Strategy::Plain,
        Reason::Cheapest,
        candidate_count(Ring::of(k)).min(others.count()),
    );
    while ranker.found.hits.len() < k {
        let (rest, more) = (&mut probed[taken..], candidate_count(ring).saturating_sub(taken));
        let mut slots = Vec::new();
        if rest.len() > more {
            rest.select_nth_unstable(more);
        }
        slots.extend(rest.iter().take(more).map(|candidate| candidate.slot()));
        slots.iter().for_each(|slot| others.clear(*slot));
        taken += slots.len();
        if taken < ring.end().saturating_mul(CANDIDATES_PER_EF) && !std::mem::replace(&mut has_scanned, true) {
            note_step(&mut ranker.found.cost, Strategy::Scan, Reason::ShortWalk, others.count());
            slots.extend(others.iter());
            probed.truncate(taken);
        }
        ranker.add(&slots, 0)?;
        ranker.rank(ring.end())?;
        if ranker.found.hits.len() < ring.end() {
            break;
        }
        ring = ring.next();
    }
    ranker.found.hits.truncate(k);
    Ok(ranker.found)
}

fn note_step(cost: &mut Cost, strategy: Strategy, reason: Reason, expected_distances: usize) {
    cost.steps.add(strategy, reason);
    cost.steps.estimate(expected_distances.try_into().ok());
}

impl MultiIndex {
    /// Returns the `k` nearest of some slots, and all that tie with the last one. The slots must have been seen in this index under the
    /// pin. Unless `is_exact`, a document whose quantization error is unusually large may be left out.
    pub fn rank_among(
        &self,
        (pin, scratch, stop): (&Pin<'_>, &mut Scratch, &Stop),
        query: &MultiVector,
        slots: &[Slot],
        (k, is_exact): (usize, bool),
    ) -> Result<SlotHits, Stopped> {
        assert!(pin.is_of(&self.slots) && self.rows.fits(query));
        let deviations = if is_exact { EXACT_DEVIATIONS } else { RERANKING_DEVIATIONS };
        let mut ranker = Ranker::new(self, (pin, scratch, stop), query.values(), deviations);
        ranker.add(slots, k)?;
        ranker.rank(k)?;
        // The bounds of all unread documents are beyond the last hit.
        let last = ranker.found.hits.last().map(|(_, distance)| *distance);
        let ties = ranker.exact.iter().map(|other| (other.0.slot(), other.0.distance()));
        ranker.found.hits.extend(ties.filter(|(_, distance)| Some(*distance) == last));
        Ok(ranker.found)
    }

    /// Returns the values of a slot as queries are compared with them. The inner value is `None` if they cannot be read.
    pub fn scaled_values(&self, pin: &Pin<'_>, slot: Slot) -> Option<Option<Vec<f32>>> {
        let vector = self.has(slot).then(|| self.rows.intact_vector(pin, slot))?;
        Some(vector.map(|vector| self.rows.scaled(vector.values()).into_owned()))
    }

    /// Returns the number of values of a slot's multivector, without reading it.
    pub fn vector_len(&self, pin: &Pin<'_>, slot: Slot) -> Option<usize> {
        self.has(slot).then(|| self.rows.document(pin, slot).codes.row_count() * self.params.dim)
    }
}
