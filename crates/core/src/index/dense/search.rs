//! Searching: the walk through the graph, the probe of an inverted file or the exact scan, as [`super::plan`] chooses.
//!
//! Few vectors are scanned ([`crate::index::Tuning`]), which finds the true nearest: lower bounds of the distances, from
//! codes, exclude most vectors, and the rest is compared.
//!
//! The members of a filter are counted first, and few are scanned. A walk that has scored
//! more slots than the filter has members, or that finds too few results, is followed by a scan of the members. So a
//! filtered search costs at most about twice a scan.

use quiver_model::{Metric, Slot};

use super::hnsw::{Ended, Members, Walk};
use super::ivf::Probe;
use super::plan::Planner;
use super::vector_index::{Structure, VectorIndex};
use crate::index::quantization::{CodeBuffer, CodesMislead, Errors, length, rounding};
use crate::index::search::{
    Candidate, Cost, Nearest, QuantizationParams, Reason, Ring, Scratch, SearchParams, SlotHits, Stop, Stopped,
    Strategy,
};
use crate::index::slots::{BLOCK_WORDS, Block, Pin, push_slots};
use crate::index::vectors::{Norms, Rows, SHORTER_BY};

/// Slots scored between two checks of the stop flag.
const SCAN_BATCH: usize = 1024;

impl<R: Rows> VectorIndex<R> {
    /// Whether a search takes at most some tens of microseconds, less than handing it to another thread.
    pub fn is_quick(&self, params: &SearchParams<'_>) -> bool {
        const DISTANCES_MAX: usize = 2_048;
        const BYTES_MAX: usize = 512 << 10;
        if self.rows.dense().is_some_and(|rows| rows.deferred_len() > 0) {
            return false;
        }
        if let Some(filter) = params.filter {
            // Any filtered search may end with a scan of the members.
            let members = if filter.bound() <= BYTES_MAX { filter.count() } else { return false };
            let compared = params.candidates().saturating_add(self.tail_len()).min(members);
            let bytes = members * self.rows.walked_bytes() + compared * self.params.dim * 4;
            let is_short = members <= DISTANCES_MAX && bytes <= BYTES_MAX;
            return is_short && !params.exact && !params.codes.is_ignored && !self.rows.has_files();
        }
        let ef = params.candidates();
        let is_scanned = !params.exact && self.is_scanned(self.live_len());
        // See `may_miss_short_vectors`.
        let may_scan = self.norms().is_some_and(Norms::has_short_vectors);
        let scored = match self.graph() {
            Some(_) if !params.exact && !is_scanned && !may_scan => {
                ef.saturating_mul(self.params.m).min(self.indexed_len())
            }
            _ => self.live_len(),
        };
        let distances_max = if is_scanned { DISTANCES_MAX * R::SCANNED_PER_WALKED as usize } else { DISTANCES_MAX };
        let distances = scored + self.tail_len();
        let bytes = scored.saturating_mul(self.rows.walked_bytes()) + self.tail_len() * self.params.dim * 4;
        distances <= distances_max && bytes <= BYTES_MAX
    }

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
        self.search_or_scan(pin, scratch, query, (params, false), stop)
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
        self.search_or_scan(pin, scratch, query, (&params, true), stop)
    }

    /// `must_scan`: however many vectors there are, the search is done as it is among few.
    fn search_or_scan(
        &self,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        query: &R::Vector,
        (params, must_scan): (&SearchParams<'_>, bool),
        stop: &Stop,
    ) -> Result<SlotHits, Stopped> {
        assert!(pin.is_of(&self.slots));
        assert!(self.rows.fits(query));
        let mut buffer = std::mem::take(&mut scratch.query);
        let last_ring = Ring::of(params.k.min(self.live.count()));
        let (numbers, query) = (R::numbers(query), self.rows.query(query, &mut buffer));
        scratch.intact.clear();
        let live = self.live.count();
        let eligible = params.filter.map_or(live, |filter| filter.count().min(live));
        let mut search = Search {
            index: self,
            pin,
            numbers,
            query,
            params: *params,
            stop,
            last_ring,
            eligible,
            is_scanned: must_scan || self.is_scanned(eligible),
            are_members_far: false,
        };
        let mut before = Cost::default();
        let found = loop {
            let mut cost = Cost::default();
            scratch.ranking.clear();
            let outcome = search.run(scratch, &mut cost);
            cost.count(&before);
            if outcome != Ok(Outcome::NeedsMore) {
                let hits = scratch.ranking.ranked().iter().take(params.k);
                let hits = hits.map(|hit| (hit.slot(), hit.distance())).collect();
                scratch.intact.sort_unstable();
                break outcome.map(|_| SlotHits { hits, cost, intact: scratch.intact.clone() });
            }
            before = cost;
            search.last_ring = search.last_ring.next().next();
        };
        scratch.query = buffer;
        found
    }
}

struct Search<'a, R: Rows> {
    index: &'a VectorIndex<R>,
    pin: &'a Pin<'a>,
    /// Those of the query.
    numbers: &'a [f32],
    query: R::Query<'a>,
    params: SearchParams<'a>,
    stop: &'a Stop,
    /// The last one that is ranked. The pool has room for no more.
    last_ring: Ring,
    /// How many slots passed the filter at the start.
    eligible: usize,
    /// They are scanned, and the true nearest are found.
    is_scanned: bool,
    /// A walk has seen that members are rare near the query.
    are_members_far: bool,
}

/// What finds candidates, unless all are scanned.
enum Source<'a, R: Rows> {
    Graph(Walk<'a, R>),
    Lists(Probe<'a, R>),
}

/// The vectors that were compared with the query since their codes were near to it.
#[derive(Default)]
struct Rescored {
    count: usize,
    errors: Errors,
}

/// What came of an approximate search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The nearest were found.
    Found,
    /// So many are as near as the last hit that there has to be another ring.
    NeedsMore,
    /// Only an exact scan can answer.
    NeedsScan,
    /// Only a search that compares vectors can answer.
    NeedsVectors,
    /// Members of the filter are rare near the query, so the strategy has to be chosen again.
    MembersAreFar,
    /// The best results are short vectors, which only a scan finds.
    ShortVectorsAreBest,
}

/// Which slots a scan covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Range {
    All,
    Linked,
    Tail,
}

impl<'a, R: Rows> Search<'a, R> {
    /// Adds to the ranking until it has `k` hits.
    fn run(&self, scratch: &mut Scratch, cost: &mut Cost) -> Result<Outcome, Stopped> {
        let outcome = match self.params.exact || self.index.is_flat() {
            false => {
                let mut buffer = std::mem::take(&mut scratch.code);
                let outcome = self.approximate(scratch, &mut buffer, cost);
                scratch.code = buffer;
                outcome?
            }
            true => {
                let reason = if self.params.exact { Reason::Exact } else { Reason::NoGraph };
                self.add_step((Strategy::Scan, reason), self.last_ring, cost);
                if self.can_rule_out_by_codes() {
                    self.scan_with_codes(scratch, &mut CodeBuffer::default(), cost)?;
                    return Ok(Outcome::Found);
                }
                Outcome::NeedsScan
            }
        };
        match outcome {
            Outcome::NeedsVectors => {
                let codes = QuantizationParams { is_ignored: true, ..self.params.codes };
                let mut by_vectors = Cost::default();
                let search = Search { params: SearchParams { codes, ..self.params }, ..*self };
                let outcome = search.run(scratch, &mut by_vectors);
                cost.count(&by_vectors);
                cost.steps.repeat(&by_vectors.steps);
                return outcome;
            }
            Outcome::MembersAreFar => return Search { are_members_far: true, ..*self }.run(scratch, cost),
            Outcome::ShortVectorsAreBest => return Search { is_scanned: true, ..*self }.run(scratch, cost),
            Outcome::NeedsScan => {
                scratch.ranking.restart();
                scratch.nearest.start(self.params.k);
                let hides_tail = self.params.indexed_only && !self.index.is_flat();
                self.scan(scratch, if hides_tail { Range::Linked } else { Range::All }, cost)?;
                scratch.ranking.add_rest(scratch.nearest.finish());
            }
            Outcome::Found | Outcome::NeedsMore => return Ok(outcome),
        }
        Ok(Outcome::Found)
    }

    /// Whether an exact search is faster if it reads the quantized vectors first.
    fn can_rule_out_by_codes(&self) -> bool {
        /// Fewer bytes of vectors are compared within about a millisecond.
        const BYTES_MIN: u64 = 16 << 20;
        let is_large = (self.eligible as u64).saturating_mul(self.index.rows.vector_bytes()) >= BYTES_MIN;
        is_large && !self.index.is_flat() && self.index.rows.dense().is_some() && self.planner().has_codes()
    }

    /// Ranks the true nearest vectors. It compares only those that the lower bounds from their codes do not rule out.
    fn scan_with_codes(&self, scratch: &mut Scratch, buffer: &mut CodeBuffer, cost: &mut Cost) -> Result<(), Stopped> {
        let bounds = self.index.rows.lower_bound_query(self.query, buffer);
        scratch.visited.clear();
        scratch.ranking.restart();
        scratch.nearest.start(self.params.k);
        self.scan_tail(scratch, cost)?;
        self.scan_bounds(bounds, scratch, cost)?;
        scratch.ranking.add_rest(scratch.nearest.finish());
        Ok(())
    }

    /// Scans the tail and walks the graph, or scans codes if that is cheaper or the walk found too little.
    fn approximate(&self, scratch: &mut Scratch, buffer: &mut CodeBuffer, cost: &mut Cost) -> Result<Outcome, Stopped> {
        /// Fewer bytes of vectors in memory are compared directly: that costs less than encoding the query and
        /// rescoring.
        const UNCODED_BYTES_MAX: usize = 256 << 10;
        let (planner, eligible) = (self.planner(), self.eligible);
        // For planning only: the number may grow during the search, so the hits are cut at `k`.
        let k = self.params.k.min(eligible);
        let mut ring = Ring::of(scratch.ranking.ranked().len() + 1);
        let ((mut plan, reason), has_codes) = (planner.choose(ring), planner.has_codes());
        self.add_step((plan, reason), ring, cost);
        let params = &self.index.params;
        let vector_bytes = eligible.saturating_mul(params.dim * size_of::<f32>());
        let is_cheap = vector_bytes <= UNCODED_BYTES_MAX && !self.index.rows.has_files();
        if plan == Strategy::Scan && (!has_codes || (self.params.codes.rescores && is_cheap)) {
            return Ok(Outcome::NeedsScan);
        }
        if plan == Strategy::Scan && self.params.codes.rescores && self.is_scanned {
            self.scan_with_codes(scratch, buffer, cost)?;
            return Ok(Outcome::Found);
        }
        let query = self.index.rows.code_query(self.query, has_codes, buffer);
        let Search { index, pin, stop, .. } = *self;
        let mut source = match &index.structure {
            Structure::Graph(graph) => Source::Graph(Walk { index, graph, pin, query, linked: None, stop }),
            Structure::Inverted(inverted) => {
                Source::Lists(Probe::new((index, inverted), pin, (self.numbers, query), stop))
            }
            Structure::Flat => return Ok(Outcome::NeedsScan),
        };
        loop {
            // The tail first: slots that leave it meanwhile are in the graph, and have codes, before that is searched.
            // Compared slots are marked as visited, so they are not found twice.
            scratch.visited.clear();
            scratch.ranking.restart();
            scratch.nearest.start(self.last_ring.end() + 1);
            self.scan_tail(scratch, cost)?;
            scratch.nearest.finish().iter().for_each(|candidate| scratch.ranking.offer(*candidate));
            if plan == Strategy::Scan {
                if !has_codes {
                    return Ok(Outcome::NeedsScan);
                }
                self.scan_codes(query, scratch, planner.kept(plan, self.last_ring), cost)?;
            } else if !self.start_walk(&mut source, scratch, (plan, ring), cost) {
                self.add_step((Strategy::Scan, Reason::Unlinked), ring, cost);
                if self.index.indexed_len() > 0 {
                    return Ok(Outcome::NeedsScan);
                }
                scratch.ranking.add_rest(scratch.nearest.finish());
                return Ok(Outcome::Found);
            }
            let distance_max = cost.distances.saturating_add(eligible as u64);
            let members = self.params.filter.map(|filter| Members { filter, share: planner.share(), distance_max });
            let may_be_far = plan == Strategy::Members && !self.are_members_far;
            if let (true, Source::Graph(walk), Some(members)) = (may_be_far, &source, members)
                && walk.are_members_rare(scratch, members)
            {
                return Ok(Outcome::MembersAreFar);
            }
            let (mut rescored, mut has_left_crowd) = (Rescored::default(), false);
            let (next, reason) = loop {
                scratch.pool.reach(planner.kept(plan, ring));
                let mut ended = self.walk_on(&mut source, scratch, (plan, ring), members, cost)?;
                if let (Ended::Nearest, Source::Graph(walk), false) = (ended, &source, has_left_crowd)
                    && plan != Strategy::Scan
                    && self.look_beyond_crowd(walk, scratch, (plan, ring), cost)?
                {
                    has_left_crowd = true;
                    ended = self.walk_on(&mut source, scratch, (plan, ring), members, cost)?;
                }
                match ended {
                    Ended::Nearest => {}
                    Ended::TooSparse => return Ok(Outcome::MembersAreFar),
                    Ended::OverLimit => break (Strategy::Scan, Reason::ShortWalk),
                }
                scratch.ranking.start_ring(ring, &mut scratch.nearest);
                if self.rescore(query, scratch, ring, &mut rescored, cost) == Err(CodesMislead) {
                    if plan != Strategy::Scan {
                        return Ok(Outcome::NeedsVectors);
                    }
                    self.add_step((Strategy::Scan, Reason::CodesMislead), ring, cost);
                    return Ok(Outcome::NeedsScan);
                }
                let found = scratch.nearest.finish();
                if found.last().is_some_and(|last| self.may_miss_short_vectors(*last)) {
                    return Ok(Outcome::ShortVectorsAreBest);
                }
                let count = scratch.ranking.ranked().len() + found.len();
                if count >= eligible || (plan == Strategy::Scan && count <= ring.end()) {
                    scratch.ranking.add_rest(found);
                    return Ok(Outcome::Found);
                }
                scratch.ranking.add_ring(found);
                if scratch.ranking.ranked().len() >= k {
                    return Ok(Outcome::Found);
                }
                if count <= ring.end() {
                    break (Strategy::Scan, Reason::ShortWalk);
                }
                if ring == self.last_ring {
                    return Ok(Outcome::NeedsMore);
                }
                ring = ring.next();
                if plan != Strategy::Scan && planner.choose(ring).0 == Strategy::Scan {
                    break (Strategy::Scan, Reason::Cheapest);
                }
                self.note_expected(plan, ring, cost);
            };
            self.add_step((next, reason), ring, cost);
            plan = next;
        }
    }

    /// Under Dot, links and lists lead to long vectors. If even a hit has a negative product with the query, much shorter vectors are
    /// better than it, wherever they are.
    fn may_miss_short_vectors(&self, hit: Candidate) -> bool {
        let Some(norms) = self.index.norms().filter(|_| hit.distance() > 0.0 && !self.is_scanned) else { return false };
        length(R::numbers(&self.index.rows.vector(self.pin, hit.slot()))) > norms.shortest() * SHORTER_BY
    }

    fn planner(&self) -> Planner<'_, R> {
        let Search { index, ref params, eligible, is_scanned, are_members_far, .. } = *self;
        Planner { index, params, eligible, is_scanned, are_members_far }
    }

    fn add_step(&self, (plan, reason): (Strategy, Reason), ring: Ring, cost: &mut Cost) {
        cost.steps.add(plan, reason);
        self.note_expected(plan, ring, cost);
    }

    fn note_expected(&self, plan: Strategy, ring: Ring, cost: &mut Cost) {
        cost.steps.estimate(Some(self.planner().expected(plan, ring).round() as u32));
    }

    fn scan_tail(&self, scratch: &mut Scratch, cost: &mut Cost) -> Result<(), Stopped> {
        if self.params.indexed_only || self.index.tail.count() == 0 {
            return Ok(());
        }
        let before = cost.distances;
        self.scan(scratch, Range::Tail, cost)?;
        cost.unlinked += cost.distances - before;
        Ok(())
    }

    /// Fills the pool with what a walk begins with. Returns false if the graph is empty.
    fn start_walk(
        &self,
        source: &mut Source<'_, R>,
        scratch: &mut Scratch,
        (plan, ring): (Strategy, Ring),
        cost: &mut Cost,
    ) -> bool {
        scratch.pool.start(self.planner().kept(plan, self.last_ring));
        let walk = match source {
            Source::Graph(walk) => walk,
            Source::Lists(probe) => return probe.start(),
        };
        let Some(start) = walk.descend(scratch, 0, cost) else { return false };
        // A start in the tail has been compared already; here it is only expanded.
        let is_new = scratch.visited.insert(start.slot());
        let is_eligible = is_new && self.is_eligible(start.slot());
        scratch.pool.offer(Candidate::new(start.distance(), start.slot(), is_eligible));
        if let Some(filter) = self.params.filter.filter(|_| plan == Strategy::Members) {
            walk.seed(scratch, filter, self.eligible.div_ceil(self.planner().seeds(ring)).max(1), cost);
        }
        true
    }

    /// Walks until nothing nearer can be reached from the candidates of this ring.
    fn walk_on(
        &self,
        source: &mut Source<'_, R>,
        scratch: &mut Scratch,
        (plan, ring): (Strategy, Ring),
        members: Option<Members<'_>>,
        cost: &mut Cost,
    ) -> Result<Ended, Stopped> {
        let ended = |()| Ended::Nearest;
        let walk = match source {
            // The pool is full.
            _ if plan == Strategy::Scan => return Ok(Ended::Nearest),
            Source::Lists(probe) => {
                return probe.go_on(scratch, self.planner().depth(ring), (members, self.are_members_far), cost);
            }
            Source::Graph(walk) => walk,
        };
        match (plan, members) {
            (Strategy::Members, Some(members)) => walk.walk_members(scratch, members, self.planner().ef(ring), cost),
            (_, Some(members)) => {
                let near = self.planner().near(ring).map_or(usize::MAX, |near| near as usize);
                walk.walk_filtered(scratch, members, near, cost)
            }
            // A damaged link in a file may lead to any slot.
            (_, None) if self.index.repair_len() == 0 && !walk.graph.has_files() => {
                walk.walk_level(scratch, 0, |_| true, cost).map(ended)
            }
            (_, None) => walk.walk_level(scratch, 0, |slot| self.index.live.contains(slot), cost).map(ended),
        }
    }

    /// If the last hits of a ring are a [crowd](super::hnsw::crowds), offers the leaders of other crowds to the pool, and returns true.
    fn look_beyond_crowd(
        &self,
        walk: &Walk<'_, R>,
        scratch: &mut Scratch,
        (plan, ring): (Strategy, Ring),
        cost: &mut Cost,
    ) -> Result<bool, Stopped> {
        let scale = if self.index.params.metric == Metric::Dot { length(self.numbers) } else { 1.0 };
        let ef = self.planner().kept(plan, ring);
        let is_crowded = walk.is_crowded(scratch, (ring.end(), ef), scale, cost);
        if is_crowded {
            let leaders = walk.leaders(scratch, ef, scale, cost)?;
            scratch.offer_leaders(&leaders, |slot| self.is_eligible(slot));
        }
        Ok(is_crowded)
    }

    /// Fills the pool with the nearest of all eligible slots that were not visited, by their codes.
    fn scan_codes(
        &self,
        query: R::Query<'_>,
        scratch: &mut Scratch,
        kept: usize,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        let mut best = std::mem::take(&mut scratch.estimated);
        best.start(kept);
        let scored = self.score_codes(query, scratch, cost, |_, slots, distances| {
            for (slot, distance) in slots.iter().zip(distances) {
                best.offer(Candidate::new(*distance, *slot, true));
            }
        });
        scratch.pool.fill(best.finish());
        scratch.estimated = best;
        scored
    }

    /// Finds the nearest of all eligible slots that were not visited: compares the vectors that may be among them by
    /// the lower bounds of `bounds`.
    fn scan_bounds(&self, bounds: R::Query<'_>, scratch: &mut Scratch, cost: &mut Cost) -> Result<(), Stopped> {
        /// Vectors per comparison.
        const BATCH: usize = 32;
        let (index, mut compared) = (self.index, 0);
        // The highest bound that a vector as near as the worst may have.
        let rounding = rounding(index.params.dim);
        let bound_max = |nearest: &mut Nearest| match nearest.worst() {
            Some(worst) => f32::max(worst * (1.0 - rounding), worst * (1.0 + rounding)),
            None => f32::INFINITY,
        };
        let mut near = std::mem::take(&mut scratch.members);
        let mut compare = |nearest: &mut Nearest, near: &mut Vec<Slot>| {
            for near in near.chunks(BATCH) {
                let mut distances = [0.0; BATCH];
                index.rows.score(self.pin, self.query, near, &mut distances[..near.len()]);
                let scored = near.iter().zip(distances);
                scored.for_each(|(slot, distance)| nearest.offer(Candidate::new(distance, *slot, true)));
            }
            compared += near.len() as u64;
            near.clear();
            bound_max(nearest)
        };
        near.clear();
        let mut max = bound_max(&mut scratch.nearest);
        self.score_codes(bounds, scratch, cost, |nearest, slots, bounds| {
            for (slot, bound) in slots.iter().zip(bounds) {
                // Infinity means that there is no bound.
                if *bound <= max || *bound == f32::INFINITY {
                    near.push(*slot);
                    // Finding the worst distance of many costs as much as comparing many.
                    if near.len() >= BATCH.max(self.params.k) {
                        max = compare(nearest, &mut near);
                    }
                }
            }
        })?;
        compare(&mut scratch.nearest, &mut near);
        scratch.members = near;
        cost.distances += compared;
        cost.rescored += compared;
        Ok(())
    }

    /// Scores the codes of all eligible slots that were not visited, and passes them to `take` in batches.
    fn score_codes(
        &self,
        query: R::Query<'_>,
        scratch: &mut Scratch,
        cost: &mut Cost,
        mut take: impl FnMut(&mut Nearest, &[Slot], &[f32]),
    ) -> Result<(), Stopped> {
        let index = self.index;
        let mut score = |scratch: &mut Scratch| {
            let Scratch { fresh, distances, nearest, .. } = scratch;
            index.score(self.pin, query, fresh, distances);
            cost.distances += fresh.len() as u64;
            take(nearest, fresh, distances);
            fresh.clear();
            self.stop.poll()
        };
        scratch.fresh.clear();
        let range = if self.params.indexed_only { Range::Linked } else { Range::All };
        for block in self.blocks() {
            let Some(mut words) = self.eligible(range, block) else { continue };
            let Some(encoded) = index.encoded.block(block) else { continue };
            words.iter_mut().zip(encoded).for_each(|(word, encoded)| *word &= encoded);
            if scratch.visited.len() > 0 {
                (block * BLOCK_WORDS..).zip(&mut words).for_each(|(i, word)| *word &= !scratch.visited.word(i));
            }
            push_slots(block, &words, &mut scratch.fresh);
            if scratch.fresh.len() >= SCAN_BATCH {
                score(scratch)?;
            }
        }
        score(scratch)
    }

    /// Compares the candidates of a ring by their vectors, nearest first, until the remaining ones could be among its hits only
    /// if their estimates were off by more than twice the largest error so far.
    fn rescore<'b>(
        &'b self,
        code_query: R::Query<'b>,
        scratch: &mut Scratch,
        ring: Ring,
        rescored: &mut Rescored,
        cost: &mut Cost,
    ) -> Result<(), CodesMislead> {
        const BATCH: usize = 16;
        /// With 1, codes of 4 bits lose 0.0006 of recall on fashion-mnist, with 2 nothing.
        const ERROR_FACTOR: f32 = 2.0;
        /// Walks that keep as many candidates per result seldom have to rescore all.
        const PER_HIT: usize = 4;
        let Scratch { pool, nearest, fresh, distances, ranking, intact, .. } = scratch;
        let planner = self.planner();
        let by_codes = planner.has_codes() && !self.params.codes.rescores;
        let by_vectors = planner.has_codes() && self.params.codes.rescores;
        let fine = self.index.rows.fine_query(code_query).filter(|_| by_codes);
        // How many are compared again at least.
        let count_min = match fine {
            Some(_) => usize::MAX,
            None if by_vectors => planner.rescored_min(ring),
            None => 0,
        };
        while let Some(next) = pool.first() {
            let is_beyond = |worst: f32| next.distance() - ERROR_FACTOR * rescored.errors.max > worst;
            if rescored.count >= count_min && nearest.worst().is_some_and(is_beyond) {
                return Ok(());
            }
            let mut estimates = [0.0; BATCH];
            fresh.clear();
            while fresh.len() < BATCH
                && let Some(candidate) = pool.take()
            {
                if !ranking.has(candidate.slot()) {
                    estimates[fresh.len()] = candidate.distance();
                    fresh.push(candidate.slot());
                    // The caller looks up the IDs of the hits next.
                    self.index.slots.prefetch(candidate.slot());
                }
            }
            match fine {
                Some(fine) => self.index.score(self.pin, fine, fresh, distances),
                None if by_vectors => {
                    distances.resize(fresh.len(), 0.0);
                    self.index.rows.rescore(self.pin, self.query, fresh, distances, intact);
                }
                None => {
                    distances.clear();
                    distances.extend(estimates);
                }
            }
            for ((slot, distance), estimate) in fresh.iter().zip(&*distances).zip(estimates) {
                let candidate = Candidate::new(*distance, *slot, true);
                nearest.offer(candidate);
                ranking.offer(candidate);
                if by_vectors {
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
        // All were rescored, so slots that were not kept may be as near. If few were kept per result, that is expected.
        rescored.errors.check(if rescored.count >= PER_HIT * ring.end() { 0.5 } else { 2.0 })
    }

    #[inline]
    fn is_eligible(&self, slot: Slot) -> bool {
        // The filter first: it is smaller, and excludes more slots.
        self.params.filter.is_none_or(|filter| filter.contains(slot)) && self.index.live.contains(slot)
    }

    /// Compares every eligible slot of the range.
    fn scan(&self, scratch: &mut Scratch, range: Range, cost: &mut Cost) -> Result<(), Stopped> {
        scratch.fresh.clear();
        for block in self.blocks() {
            let Some(words) = self.eligible(range, block) else { continue };
            push_slots(block, &words, &mut scratch.fresh);
            if scratch.fresh.len() >= SCAN_BATCH {
                self.compare(scratch, range, cost)?;
            }
        }
        self.compare(scratch, range, cost)
    }

    /// All blocks of slots.
    fn blocks(&self) -> std::ops::Range<usize> {
        0..self.index.slots.bound().div_ceil(BLOCK_WORDS * u64::BITS as usize)
    }

    /// The eligible slots of a block. None if there are none.
    #[inline]
    fn eligible(&self, range: Range, block: usize) -> Option<Block> {
        let index = self.index;
        let mut words = if range == Range::Tail { &index.tail } else { &index.live }.block(block)?;
        match range {
            Range::All => {}
            Range::Linked => {
                if let Some(tail) = index.tail.block(block) {
                    words.iter_mut().zip(tail).for_each(|(word, tail)| *word &= !tail);
                }
            }
            Range::Tail => words.iter_mut().zip(index.live.block(block)?).for_each(|(word, live)| *word &= live),
        }
        if let Some(filter) = self.params.filter {
            let kept = filter.block(block);
            words.iter_mut().zip(kept).for_each(|(word, kept)| *word &= kept);
            words[kept.len()..].fill(0);
        }
        Some(words)
    }

    fn compare(&self, scratch: &mut Scratch, range: Range, cost: &mut Cost) -> Result<(), Stopped> {
        for slots in scratch.fresh.chunks(SCAN_BATCH) {
            self.stop.poll()?;
            self.index.score(self.pin, self.query, slots, &mut scratch.distances);
            cost.distances += slots.len() as u64;
            for (slot, distance) in slots.iter().zip(&scratch.distances) {
                scratch.nearest.offer(Candidate::new(*distance, *slot, true));
            }
            if range == Range::Tail {
                scratch.visited.insert_all(slots);
            }
        }
        scratch.fresh.clear();
        Ok(())
    }
}
