//! Finds candidates by their quantized vectors, rescores them, and ranks them one [`Ring`] at a time.

use quiver_model::{Metric, Slot};

use super::few_reads::distance_from;
use super::{Outcome, Rescoring, Search};
use crate::distance::CodeBits;
use crate::index::dense::hnsw::{Ended, FirstWalk, Measure, Members, Walk};
use crate::index::dense::ivf::Probe;
use crate::index::dense::plan::{Plan, Planner};
use crate::index::dense::vector_index::Structure;
use crate::index::quantization::{CodeBuffer, CodesMislead, Errors, length};
use crate::index::search::{Candidate, Cost, Reason, Ring, Scratch, Stopped, Strategy};
use crate::index::vectors::{Rows, SHORTER_BY, UNREADABLE};

/// Walks that keep as many candidates per result seldom have to rescore all.
const PER_HIT: usize = 4;

impl<R: Rows> Search<'_, R> {
    /// Ranks the hits from `ring` on. If the graph or the IVF index finds too few, or becomes too costly, a scan takes over.
    pub(super) fn approximate(
        &self,
        strategy: Strategy,
        ring: Ring,
        scratch: &mut Scratch,
        buffer: &mut CodeBuffer,
        cost: &mut Cost,
    ) -> Result<Outcome, Stopped> {
        let (planner, &Search { index, pin, stop, .. }) = (self.planner(), self);
        let query = index.rows.code_query(self.query, planner.has_codes(), buffer);
        let source = match &index.structure {
            Structure::Graph(graph) => Source::Graph(Walk { index, graph, pin, query, measure: Measure::Plain, stop }),
            Structure::Inverted(ivf) => Source::Ivf(Probe::new((index, ivf), pin, (self.numbers, query), stop)),
            Structure::Flat | Structure::Tokens(_) => return self.full_scan(scratch, cost),
        };
        let (matches, rescored, has_looked_further) = Default::default();
        let has_dead_slots = index.repair_len() > 0;
        let mut rings = RingSearch {
            search: self,
            planner,
            query,
            source,
            strategy,
            ring,
            matches,
            rescored,
            has_looked_further,
            has_dead_slots,
        };
        let mut next = rings.start(scratch, cost)?;
        let have_codes_misled = loop {
            next = match next {
                Next::Ring => rings.search_ring(scratch, cost)?,
                Next::QuantizedScan(reason) => rings.switch_to_scan(reason, scratch, cost)?,
                Next::FullScan => break self.have_codes_misled,
                Next::ScanAfterCodesMisled => break true,
                Next::End(outcome) => return Ok(outcome),
            };
        };
        drop(rings);
        Search { have_codes_misled, ..*self }.exact_scan(scratch, buffer, cost)
    }

    /// Under Dot, links and lists lead to long vectors. If even a hit has a negative product with the query, much shorter vectors are
    /// better than it, wherever they are.
    fn may_miss_short_vectors(&self, hit: Candidate) -> bool {
        let Some(norms) = self.index.norms().filter(|_| hit.distance() > 0.0 && !self.is_scanned) else { return false };
        let vector = self.index.rows.read(self.pin, hit.slot());
        vector.is_ok_and(|vector| length(R::numbers(&vector)) > norms.shortest() * SHORTER_BY)
    }

    /// Returns a function for the standard deviation of the error of a slot's estimated distance, over all directions of the query.
    fn expected_errors(&self) -> impl Fn(Slot) -> f32 {
        let codes = self.index.rows.dense().and_then(|rows| rows.codes());
        let codes = codes.and_then(|codes| Some((codes, distance_from(codes.center()?, self.numbers))));
        move |slot| match codes {
            Some((codes, query_length)) if self.index.encoded.contains(slot) => {
                codes.kernel().walk_error(codes.first_part(self.pin, slot), query_length)
            }
            _ => 0.0,
        }
    }

    #[inline]
    fn is_eligible(&self, slot: Slot) -> bool {
        // The filter first: it is smaller, and excludes more slots.
        self.params.filter.is_none_or(|filter| filter.contains(slot)) && self.index.live.contains(slot)
    }
}

/// What an approximate search does next.
enum Next {
    Ring,
    QuantizedScan(Reason),
    FullScan,
    ScanAfterCodesMisled,
    End(Outcome),
}

/// The progress of an approximate search.
struct RingSearch<'s, 'a, R: Rows> {
    search: &'s Search<'a, R>,
    planner: Planner<'s, R>,
    /// The query in the form that finds candidates. It is quantized if the search compares quantized vectors.
    query: R::Query<'s>,
    source: Source<'s, R>,
    strategy: Strategy,
    /// The ring that is ranked next.
    ring: Ring,
    matches: Option<Members<'s>>,
    rescored: Rescored,
    has_looked_further: bool,
    /// The index had dead slots when the search began. Even after a sweep has removed them, the search may still be among them.
    has_dead_slots: bool,
}

/// What finds candidates, unless all are scanned.
enum Source<'a, R: Rows> {
    Graph(Walk<'a, R>),
    Ivf(Probe<'a, R>),
}

/// The candidates that have been rescored so far.
#[derive(Default)]
struct Rescored {
    count: usize,
    errors: Errors,
    /// The errors of near-duplicates are alike, and may all be small by chance. So the margin is at least what any code leads one to expect.
    margin_min: Option<f32>,
    /// The largest expected error among them, if the search skips unwanted candidates.
    deviation_max: f32,
}

impl Rescored {
    /// Returns by how much the estimate of a candidate with this expected error may be too large. The errors so far count for less if it
    /// is much shorter than the vectors that they are from.
    fn error_max(&self, margin: f32, deviation: f32) -> f32 {
        /// A candidate is ruled out by a threshold if its estimate is this many standard deviations beyond it.
        const DEVIATIONS: f32 = 3.5;
        let Some(first) = self.margin_min.filter(|_| self.errors.count() >= ERRORS_MIN) else { return f32::INFINITY };
        let share = if deviation > 0.0 { (2.0 * deviation / self.deviation_max.max(first)).min(1.0) } else { 1.0 };
        (share * margin.max(DEVIATIONS * first)).max(DEVIATIONS * deviation)
    }
}

/// A search for ten hits has seen this many errors before it relies on them.
const ERRORS_MIN: usize = 11;

impl<R: Rows> RingSearch<'_, '_, R> {
    /// Scans the unindexed vectors, and fills the pool with the first candidates.
    fn start(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Next, Stopped> {
        let search = self.search;
        // Unindexed vectors come first, so that one that is indexed meanwhile is in the graph, and quantized, before that is
        // searched. They are marked as visited, so they are not found twice.
        scratch.visited.clear();
        scratch.ranking.restart();
        scratch.nearest.start(search.last_ring.end() + 1);
        search.scan_unindexed(scratch, cost)?;
        scratch.nearest.finish().iter().for_each(|candidate| scratch.ranking.offer(*candidate));
        if self.strategy == Strategy::Scan {
            if !self.planner.has_codes() {
                return Ok(Next::FullScan);
            }
            search.scan_quantized(self.query, scratch, self.planner.kept(Strategy::Scan, search.last_ring), cost)?;
        } else if !self.enter_index(scratch, cost) {
            self.planner.record(Plan::scan(Reason::Unlinked), self.ring, cost);
            if search.index.indexed_len() > 0 {
                return Ok(Next::FullScan);
            }
            scratch.ranking.add_rest(scratch.nearest.finish());
            return Ok(Next::End(Outcome::Found));
        }
        let distance_max = cost.distances.saturating_add(search.eligible as u64);
        self.matches = search.params.filter.map(|filter| Members { filter, share: self.planner.share(), distance_max });
        if let (Strategy::Members, Source::Graph(walk), Some(matches)) = (self.strategy, &self.source, self.matches)
            && !search.are_members_far
            && walk.are_members_rare(scratch, matches)
        {
            return Ok(Next::End(Outcome::MatchesAreFar));
        }
        Ok(Next::Ring)
    }

    /// Starts again with a scan. The rings that are already ranked stay as they are.
    fn switch_to_scan(&mut self, reason: Reason, scratch: &mut Scratch, cost: &mut Cost) -> Result<Next, Stopped> {
        self.planner.record(Plan::scan(reason), self.ring, cost);
        (self.strategy, self.rescored) = (Strategy::Scan, Rescored::default());
        self.start(scratch, cost)
    }

    /// Finds, rescores and ranks the candidates of the current ring.
    fn search_ring(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Next, Stopped> {
        scratch.pool.reach(self.planner.kept(self.strategy, self.ring));
        let mut ended = self.traverse(scratch, cost)?;
        if ended == Ended::Nearest && self.look_further(scratch, cost)? {
            ended = self.traverse(scratch, cost)?;
        }
        match ended {
            Ended::Nearest if self.is_stuck(scratch, cost) => return Ok(Next::QuantizedScan(Reason::ShortWalk)),
            Ended::Nearest => scratch.ranking.start_ring(self.ring, &mut scratch.nearest),
            Ended::TooSparse => return Ok(Next::End(Outcome::MatchesAreFar)),
            Ended::OverLimit => return Ok(Next::QuantizedScan(Reason::ShortWalk)),
        }
        Ok(match self.rescore(scratch, cost) {
            Ok(()) => self.rank_ring(scratch, cost),
            Err(CodesMislead) if self.can_widen() => Next::End(Outcome::NeedsMoreCandidates),
            Err(CodesMislead) if self.strategy != Strategy::Scan => Next::End(Outcome::NeedsOriginalVectors),
            Err(CodesMislead) => {
                self.planner.record(Plan::scan(Reason::CodesMislead), self.ring, cost);
                Next::ScanAfterCodesMisled
            }
        })
    }

    /// Returns whether a graph search has kept so few candidates that more of them may be enough. That takes far fewer reads than a search
    /// with the original vectors.
    fn can_widen(&self) -> bool {
        let is_walk = self.strategy != Strategy::Scan && matches!(self.source, Source::Graph(_));
        is_walk && !self.search.is_widened && self.rescored.count < PER_HIT * self.ring.end()
    }

    /// Returns whether the traversal has found too few candidates for the ring, although there are more. It does not pass through vectors
    /// that were scanned as unindexed and have been linked since, and these would hide that it has ended early.
    fn is_stuck(&self, scratch: &Scratch, cost: &Cost) -> bool {
        let (found, unindexed) = (scratch.pool.found_count(), cost.unlinked as usize);
        self.strategy != Strategy::Scan
            && unindexed > 0
            && found < self.ring.end().min(self.search.eligible.saturating_sub(unindexed))
    }

    /// Adds the rescored candidates to the ranking, and moves on to the next ring if hits are still missing.
    fn rank_ring(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Next {
        let (search, found) = (self.search, scratch.nearest.finish());
        if found.last().is_some_and(|last| search.may_miss_short_vectors(*last)) {
            return Next::End(Outcome::ShortVectorsAreBest);
        }
        let count = scratch.ranking.ranked().len() + found.len();
        if count >= search.eligible || (self.strategy == Strategy::Scan && count <= self.ring.end()) {
            scratch.ranking.add_rest(found);
            return Next::End(Outcome::Found);
        }
        scratch.ranking.add_ring(found);
        let ranked = scratch.ranking.ranked();
        if ranked.len() >= search.params.k.min(search.eligible) || search.rescoring.has_enough(ranked) {
            return Next::End(Outcome::Found);
        }
        if count <= self.ring.end() {
            return Next::QuantizedScan(Reason::ShortWalk);
        }
        if self.ring == search.last_ring {
            return Next::End(Outcome::NeedsMoreRings);
        }
        self.ring = self.ring.next();
        if self.strategy != Strategy::Scan && self.planner.choose(self.ring).strategy == Strategy::Scan {
            return Next::QuantizedScan(Reason::Cheapest);
        }
        self.planner.record_estimate(self.strategy, self.ring, cost);
        Next::Ring
    }

    /// Fills the pool with the slots at which the traversal begins. Returns false if the graph or the IVF index is empty.
    fn enter_index(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> bool {
        let search = self.search;
        scratch.pool.start(self.planner.kept(self.strategy, search.last_ring));
        let walk = match &mut self.source {
            Source::Graph(walk) => walk,
            Source::Ivf(probe) => return probe.start(),
        };
        let Some(start) = walk.descend(scratch, 0, cost) else { return false };
        // An unindexed start has been compared already; here it is only expanded.
        let is_eligible = scratch.visited.insert(start.slot()) && search.is_eligible(start.slot());
        scratch.pool.offer(Candidate::new(start.distance(), start.slot(), is_eligible));
        // The same holds for the nearest unindexed vectors that have been linked since, because the way to the query may now lead through them.
        let Scratch { nearest, pool, .. } = &mut *scratch;
        for hit in nearest
            .finish()
            .iter()
            .filter(|hit| hit.slot() != start.slot() && search.index.has_links(walk.graph, hit.slot()))
        {
            pool.offer(Candidate::new(hit.distance(), hit.slot(), false));
        }
        if let (Strategy::Members, Some(filter)) = (self.strategy, search.params.filter) {
            walk.seed(scratch, filter, search.eligible.div_ceil(self.planner.seeds(self.ring)).max(1), cost);
        }
        true
    }

    /// Goes on until nothing nearer can be reached from the candidates of the current ring.
    fn traverse(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Ended, Stopped> {
        let RingSearch { search, ref planner, strategy, ring, matches, .. } = *self;
        let ended = |()| Ended::Nearest;
        let walk = match &mut self.source {
            // The scan has already filled the pool.
            _ if strategy == Strategy::Scan => return Ok(Ended::Nearest),
            Source::Ivf(probe) => {
                return probe.go_on(scratch, planner.depth(ring), (matches, search.are_members_far), cost);
            }
            Source::Graph(walk) => walk,
        };
        match (strategy, matches) {
            (Strategy::Members, Some(matches)) => walk.walk_members(scratch, matches, planner.ef(ring), cost),
            (_, Some(matches)) => {
                let near = planner.near(ring).map_or(usize::MAX, |near| near as usize);
                walk.walk_filtered(scratch, matches, near, cost)
            }
            // A corrupted link in a file may lead to any slot.
            (_, None) if !self.has_dead_slots && !walk.graph.has_files() => {
                walk.walk_level(scratch, 0, |_| true, cost).map(ended)
            }
            (_, None) => walk.walk_level(scratch, 0, |slot| search.index.live.contains(slot), cost).map(ended),
        }
    }

    /// Offers further starts to the pool if the hits of the ring may hide better ones (see `hnsw::second_walk`), and returns whether there were
    /// any. A graph search does this at most once.
    fn look_further(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<bool, Stopped> {
        let (search, is_due) = (self.search, !self.has_looked_further && self.strategy != Strategy::Scan);
        let (Source::Graph(walk), true) = (&self.source, is_due) else { return Ok(false) };
        let scale = if search.index.params.metric == Metric::Dot { length(search.numbers) } else { 1.0 };
        let first = FirstWalk { hit_count: self.ring.end(), ef: self.planner.kept(self.strategy, self.ring), scale };
        let starts = walk.further_starts(scratch, first, (|_: &_| length(search.numbers), first.hit_count), cost)?;
        scratch.offer_starts(&starts, |slot| search.is_eligible(slot));
        self.has_looked_further = !starts.is_empty();
        Ok(self.has_looked_further)
    }

    /// Compares the candidates of a ring by their vectors, nearest first, until the remaining ones could be among its hits only
    /// if their estimates were off by more than [the errors so far](Errors::margin) suggest.
    fn rescore(&mut self, scratch: &mut Scratch, cost: &mut Cost) -> Result<(), CodesMislead> {
        const BATCH: usize = 16;
        /// Rescoring ends if the next candidate is predicted to be this many standard deviations beyond the last hit.
        const DEVIATIONS_TO_END: f64 = 2.6;
        /// After the last candidate, this is enough, because the alternative is to repeat the search with the vectors.
        const DEVIATIONS_AT_LAST: f64 = 2.0;
        let Scratch { pool, nearest, fresh, distances, ranking, deferred, .. } = scratch;
        let RingSearch { search, ref planner, ring, ref mut rescored, .. } = *self;
        let by_codes = planner.has_codes() && !search.params.codes.rescores;
        let is_deferred = matches!(search.rescoring, Rescoring::Deferred);
        if is_deferred {
            let found = pool.within_reach().chain(ranking.waiting().iter().copied());
            deferred.extend(found.map(|candidate| (candidate, ranking.ranked().len())));
        }
        let by_vectors = planner.has_codes() && search.params.codes.rescores && !is_deferred;
        let fine = search.index.rows.fine_query(self.query).filter(|_| by_codes);
        // How many are compared again at least.
        let count_min = match fine {
            Some(_) => usize::MAX,
            None if by_vectors => planner.rescored_min(ring),
            None => 0,
        };
        let is_costly = search.index.rows.has_files();
        let mut unwanted = search.rescoring.unwanted();
        let expected_errors = unwanted.is_some().then(|| search.expected_errors());
        let bits = search.index.rows.dense().and_then(|rows| rows.codes()).map(|codes| codes.bits());
        // Reads from a disk are worth a small risk. The errors of single bits are always large, so the risk would not be rare.
        let may_predict = is_costly && by_vectors && unwanted.is_none() && bits != Some(CodeBits::One);
        let is_predicted = |errors: &Errors, candidate: Candidate, worst: Option<f32>, deviations| {
            may_predict && worst.is_some_and(|worst| errors.predicts_beyond(candidate.distance(), worst, deviations))
        };
        let mut last = None;
        while let Some(next) = pool.first() {
            // Candidates that the caller does not want are not compared, so they show nothing about the errors.
            let may_end = rescored.count >= count_min && (unwanted.is_none() || rescored.errors.count() >= ERRORS_MIN);
            if (may_end || unwanted.is_some()) && by_vectors {
                rescored.margin_min.get_or_insert_with(|| search.expected_errors()(next.slot()));
            }
            let margin = rescored.errors.margin().max(rescored.margin_min.unwrap_or(0.0));
            let worst = nearest.worst().filter(|_| may_end);
            let is_beyond = |candidate: Candidate| worst.is_some_and(|worst| candidate.distance() - margin > worst);
            if is_beyond(next) || is_predicted(&rescored.errors, next, worst, DEVIATIONS_TO_END) {
                return Ok(());
            }
            let mut estimates = [0.0; BATCH];
            fresh.clear();
            // A batch is filled up only with vectors that are in memory.
            while fresh.len() < BATCH
                && !(is_costly && pool.first().is_some_and(is_beyond))
                && let Some(candidate) = pool.take()
            {
                last = Some(candidate);
                if ranking.has(candidate.slot()) {
                    continue;
                }
                let is_wanted = unwanted.as_mut().zip(expected_errors.as_ref()).is_none_or(|(unwanted, expected)| {
                    let deviation = expected(candidate.slot());
                    let is_wanted = !unwanted.contains(candidate, rescored.error_max(margin, deviation), pool);
                    rescored.deviation_max = rescored.deviation_max.max(if is_wanted { deviation } else { 0.0 });
                    is_wanted
                });
                if is_wanted {
                    estimates[fresh.len()] = candidate.distance();
                    fresh.push(candidate.slot());
                    // The caller looks up the IDs of the hits next.
                    search.index.slots.prefetch(candidate.slot());
                } else {
                    nearest.offer(candidate);
                    ranking.offer(candidate);
                    rescored.count += 1;
                }
            }
            match fine {
                Some(fine) => search.index.score(search.pin, fine, fresh, distances),
                None if by_vectors => search.index.score(search.pin, search.query, fresh, distances),
                None => {
                    distances.clear();
                    distances.extend(estimates);
                }
            }
            for ((slot, distance), estimate) in fresh.iter().zip(&*distances).zip(estimates) {
                let candidate = Candidate::new(*distance, *slot, true);
                nearest.offer(candidate);
                ranking.offer(candidate);
                // A vector that could not be read says nothing about the codes.
                if by_vectors && *distance != UNREADABLE {
                    rescored.errors.add(estimate, *distance);
                }
            }
            rescored.count += fresh.len();
            cost.distances += if by_vectors || fine.is_some() { fresh.len() as u64 } else { 0 };
            cost.rescored += if by_vectors { fresh.len() as u64 } else { 0 };
        }
        if !by_vectors {
            return Ok(());
        }
        // All were rescored, so slots that were not kept may be as near. If few were kept per result, that is expected, but the errors
        // should still explain only a part of the differences. If they explain all, the share is about 1.
        let share = match bits {
            _ if rescored.count >= PER_HIT * ring.end() => 0.5,
            // On ordinary embeddings, one search in six has more than 0.7 with single bits.
            Some(CodeBits::One) => 1.0,
            _ => 0.7,
        };
        if rescored.errors.check(share).is_ok() {
            return Ok(());
        }
        if let Some(unwanted) = unwanted {
            // The few errors of the wanted candidates may be large by chance, and giving up the codes costs thousands of reads.
            let sample = unwanted.sample(PER_HIT * ERRORS_MIN);
            fresh.clear();
            fresh.extend(sample.clone().map(Candidate::slot));
            search.index.score(search.pin, search.query, fresh, distances);
            let pairs = sample.zip(&*distances).filter(|(_, distance)| **distance != UNREADABLE);
            pairs.for_each(|(candidate, distance)| rescored.errors.add(candidate.distance(), *distance));
            cost.distances += fresh.len() as u64;
            cost.rescored += fresh.len() as u64;
            return rescored.errors.check(share);
        }
        if last.is_some_and(|last| is_predicted(&rescored.errors, last, nearest.worst(), DEVIATIONS_AT_LAST)) {
            Ok(())
        } else {
            Err(CodesMislead)
        }
    }
}
