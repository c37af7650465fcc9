//! Searches multivectors in three stages: the lists choose candidates, their codes give lower bounds of the distances, and only the
//! documents that these bounds do not rule out are read and compared exactly. A scan takes all eligible documents as candidates.
//!
//! The lists do not tell how far their order can be trusted, but the hits do. If the order is good, they are among the first candidates. If
//! they are spread over all candidates, there are probably more among the next ones, and the search goes on.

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
/// A usual search compares the codes of about this many candidates for each unit of `ef`.
const CANDIDATES_PER_EF: usize = 2;
/// It compares more if a document and the query have fewer pairs of rows than this. Those cost less, and their centroids tell less.
const USUAL_PAIRS: usize = 32 * 64;
/// Each row of the query probes one list for this many units of `ef`, within the limits of [`PROBES`].
const EF_PER_PROBE: usize = 4;
/// The rows of one meaning may be spread over a dozen lists, so fewer probes would miss many of them.
const PROBES: (usize, usize) = (24, 512);
/// If no more documents than this many times the candidates are eligible, scanning them costs about as much as probing.
const SCANNED_PER_CANDIDATE: usize = 2;

/// A search compares several times as many candidates as the mean position of its hits among them. That factor is `ef` divided by this.
const EF_PER_MARGIN: f64 = 14.0;
/// With a factor of 2 or less, a search would accept candidates in a random order.
const MARGIN_MIN: f64 = 3.0;
/// With a larger margin, more searches go on. To make up for that, all begin with fewer candidates: by this share for each further unit of
/// the margin, and by a quarter at most.
const SPARED_PER_MARGIN: f64 = 0.0625;
/// Where the order is known to be bad, good documents may be far behind hits that came early. The margin is then this many times as large. So
/// is the number of lists that are probed by product.
const CAUTION: usize = 3;
/// A filter is taken to exclude the subject of a query if the best so many eligible documents end twice as late in the order as by chance.
const BEST_COUNT: usize = 16;

/// The eligible documents in the lists that a query has probed.
struct Probed {
    /// Their distances are their negated scores.
    candidates: Vec<Candidate>,
    /// Whether their order is known to be bad.
    is_doubtful: bool,
    /// Whether the lists were probed by product, because the rows differ in length.
    is_by_product: bool,
}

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
    /// A document whose distance certainly fails this test is not read, and gets its lower bound as its distance.
    is_near: Option<&'a dyn Fn(f32) -> bool>,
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
        (deviations, is_near): (f32, Option<&'a dyn Fn(f32) -> bool>),
    ) -> Ranker<'a> {
        let (rows, (bounded, exact, found)) = (index.multi_rows(), Default::default());
        let query = TokenQuery::new(&rows.coder, &rows.coder.rotate(values));
        let deviations = (index.params.metric != Metric::Manhattan).then_some(deviations);
        let (exact_query, buffer) = (rows.exact_query(values), &mut scratch.tokens);
        Ranker { rows, pin, stop, exact_query, query, buffer, deviations, is_near, bounded, exact, found }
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
        let mut slots = Vec::new();
        for _ in 0..count {
            let Some(Reverse(next)) = self.bounded.pop() else { break };
            match self.failing_bound(next.slot())? {
                Some(bound) => self.exact.push(Reverse(Candidate::new(bound.max(next.distance()), next.slot(), true))),
                None => slots.push(next.slot()),
            }
        }
        let mut distances = vec![0.0; slots.len()];
        self.rows.distances((self.pin, self.stop), &self.exact_query, &slots, &mut distances)?;
        self.exact
            .extend(slots.iter().zip(distances).map(|(slot, distance)| Reverse(Candidate::new(distance, *slot, true))));
        self.found.cost.distances += slots.len() as u64;
        self.found.cost.rescored += slots.len() as u64;
        Ok(())
    }

    /// Returns a lower bound of a document's distance, if that shows it to be too far for the caller.
    fn failing_bound(&mut self, slot: Slot) -> Result<Option<f32>, Stopped> {
        let Some(is_near) = self.is_near.filter(|_| self.deviations.is_some()) else { return Ok(None) };
        let codes = &self.rows.document(self.pin, slot).codes;
        let bound = self.query.lower_bound(codes, EXACT_DEVIATIONS, self.buffer, self.stop)?;
        Ok((bound.is_finite() && !is_near(bound)).then_some(bound))
    }

    /// Turns the hits from this position on into candidates again.
    fn unrank(&mut self, first: usize) {
        let hits = self.found.hits.drain(first..);
        self.exact.extend(hits.map(|(slot, distance)| Reverse(Candidate::new(distance, slot, true))));
    }

    /// Returns the mean position of the hits among some candidates. A hit that is not among them counts as coming before all.
    fn mean_position(&self, candidates: &[Candidate]) -> f64 {
        let mut hits: Vec<Slot> = self.found.hits.iter().map(|hit| hit.0).collect();
        hits.sort_unstable();
        let positions =
            (1_usize..).zip(candidates).filter(|(_, candidate)| hits.binary_search(&candidate.slot()).is_ok());
        positions.map(|(position, _)| position).sum::<usize>() as f64 / hits.len().max(1) as f64
    }

    /// Returns up to `count` of the documents whose rows are far longer than usual. Under Dot they score well for any query, but too few of
    /// them have no centroids of their own.
    fn longest(&self, eligible: &Bitmap, count: usize) -> Vec<Slot> {
        const LONGER_BY: f32 = 1.25;
        let length = |slot| Candidate::new(-self.rows.document(self.pin, slot).codes.length(), slot, true);
        let mut long: Vec<Candidate> = eligible.iter().map(length).collect();
        let middle = long.len() / 2;
        let median = long.select_nth_unstable(middle).1.distance();
        long.retain(|document| document.distance() < LONGER_BY * median);
        long.sort_unstable();
        long.into_iter().take(count).map(Candidate::slot).collect()
    }

    /// Probes the lists for each row of the query. `share` is the share of the live documents that are eligible.
    fn probe(
        &mut self,
        lists: &Lists,
        (metric, ef): (Metric, usize),
        (eligible, share): (&Bitmap, f64),
    ) -> Result<Probed, Stopped> {
        let by_distance = metric != Metric::Dot || lists.has_length_of(&self.query);
        let probe_count = ((ef / EF_PER_PROBE) as f64 / share.sqrt()) as usize;
        let probe_count = probe_count.max(PROBES.0).saturating_mul(if by_distance { 1 } else { CAUTION });
        let count = (probe_count.min(PROBES.1) + 1).min(lists.len());
        let best = self.query.best_rows(&lists.centroids, (count, by_distance), self.buffer, self.stop)?;
        let mut scores = vec![(0.0, 0); eligible.bound()];
        lists.probe((&best, count), &mut scores, self.stop)?;
        self.found.cost.visited += (self.query.row_count() * (count - 1)) as u64;
        let (mut candidates, is_eligible) = (Vec::with_capacity(scores.len()), eligible.test());
        let scored = (0..).map(Slot).zip(&scores).filter(|(slot, (score, _))| *score > 0.0 && is_eligible(*slot));
        candidates.extend(scored.map(|(slot, (score, _))| Candidate::new(-score, slot, true)));
        let is_excluded = share < 1.0 && candidates.len() >= BEST_COUNT && {
            let last = -candidates.select_nth_unstable(BEST_COUNT - 1).1.distance();
            share * scores.iter().filter(|(score, _)| *score > last).count() as f64 > 2.0 * BEST_COUNT as f64
        };
        Ok(Probed { candidates, is_doubtful: !by_distance || is_excluded, is_by_product: !by_distance })
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Runs [`VectorIndex::search`] for multivectors.
    pub(in crate::index::dense) fn search_tokens(
        &self,
        (pin, scratch, stop): (&Pin<'_>, &mut Scratch, &Stop),
        query: &[f32],
        params: &SearchParams<'_>,
        (must_scan, is_near): (bool, Option<&dyn Fn(f32) -> bool>),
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
                let mut ranker = Ranker::new(self, (pin, scratch, stop), query, (APPROXIMATE_DEVIATIONS, is_near));
                let share = indexed.count() as f64 / self.live_len().max(1) as f64;
                let mut probed = ranker.probe(&lists, (self.params.metric, params.ef), (&indexed, share))?;
                ranker.add(&unindexed, 0)?;
                ranker.found.cost.unlinked = unindexed.len() as u64;
                probed.is_doubtful |= lists.has_drifted(self.live_len() * self.multi_rows().mean_row_count());
                if probed.is_by_product {
                    let long = ranker.longest(&indexed, candidate_count(Ring::of(1)));
                    long.iter().for_each(|slot| indexed.clear(*slot));
                    probed.candidates.retain(|candidate| indexed.contains(candidate.slot()));
                    ranker.add(&long, 0)?;
                }
                return rank_rings(
                    ranker,
                    (probed, indexed),
                    (params.k.min(eligible_count), params.ef),
                    &candidate_count,
                );
            }
            Some(_) => Reason::Cheapest,
        };
        let mut ranker = Ranker::new(self, (pin, scratch, stop), query, (EXACT_DEVIATIONS, is_near));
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
    (probed, mut others): (Probed, Bitmap),
    (k, ef): (usize, usize),
    candidate_count: &dyn Fn(Ring) -> usize,
) -> Result<SlotHits, Stopped> {
    let caution = if probed.is_doubtful { CAUTION as f64 } else { 1.0 };
    let (mut probed, mut ring, mut taken, mut has_scanned) = (probed.candidates, Ring::of(1), 0, false);
    // The number of candidates that the hits so far call for.
    let mut needed = 0;
    note_step(
        &mut ranker.found.cost,
        Strategy::Plain,
        Reason::Cheapest,
        candidate_count(Ring::of(k)).min(others.count()),
    );
    while ranker.found.hits.len() < k {
        let margin = (ef as f64 / EF_PER_MARGIN / ring.growth()).max(MARGIN_MIN);
        let spared = (SPARED_PER_MARGIN * (margin - MARGIN_MIN)).min(0.25);
        let count = needed.max((candidate_count(ring) as f64 * (1.0 - spared)) as usize);
        let (rest, more) = (&mut probed[taken..], count.saturating_sub(taken));
        let more = more.min(rest.len());
        if rest.len() > more {
            rest.select_nth_unstable(more);
        }
        rest[..more].sort_unstable();
        let mut slots: Vec<Slot> = rest[..more].iter().map(|candidate| candidate.slot()).collect();
        slots.iter().for_each(|slot| others.clear(*slot));
        taken += slots.len();
        let is_short = taken < needed.max(ring.end().saturating_mul(CANDIDATES_PER_EF));
        if is_short && !std::mem::replace(&mut has_scanned, true) {
            note_step(&mut ranker.found.cost, Strategy::Scan, Reason::ShortWalk, others.count());
            slots.extend(others.iter());
            probed.truncate(taken);
        }
        let ranked_count = ranker.found.hits.len();
        ranker.add(&slots, 0)?;
        ranker.rank(ring.end())?;
        needed = if has_scanned { 0 } else { (caution * margin * ranker.mean_position(&probed[..taken])) as usize };
        if needed > taken {
            // Growing by at least an eighth bounds the number of rounds.
            needed = needed.max(taken + taken / 8);
            ranker.unrank(ranked_count);
        } else if ranker.found.hits.len() < ring.end() {
            break;
        } else {
            ring = ring.next();
        }
    }
    ranker.found.hits.truncate(k);
    Ok(ranker.found)
}

fn note_step(cost: &mut Cost, strategy: Strategy, reason: Reason, expected_distances: usize) {
    cost.steps.add(strategy, reason);
    cost.steps.estimate(expected_distances.try_into().ok());
}

impl MultiIndex {
    /// Like [`VectorIndex::search`], but the hits whose distances fail `is_near` may have lower bounds instead.
    pub(in crate::index) fn search_while(
        &self,
        (pin, scratch, stop): (&Pin<'_>, &mut Scratch, &Stop),
        query: &MultiVector,
        params: &SearchParams<'_>,
        is_near: &dyn Fn(f32) -> bool,
    ) -> Result<SlotHits, Stopped> {
        assert!(pin.is_of(&self.slots) && self.rows.fits(query));
        self.search_tokens((pin, scratch, stop), query.values(), params, (false, Some(is_near)))
    }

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
        let mut ranker = Ranker::new(self, (pin, scratch, stop), query.values(), (deviations, None));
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
