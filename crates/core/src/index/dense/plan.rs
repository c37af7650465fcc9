//! The model of costs by which a search chooses between a scan and the walks, or the lists of an inverted file, and how many candidates
//! each of them keeps.

use super::ivf::{Depth, LIST_COST, SCORED_PER_LIST};
use super::vector_index::VectorIndex;
use crate::index::search::{Cost, Reason, Ring, SearchParams, Strategy};
use crate::index::vectors::{Norms, Rows};

/// A walk without a filter scores this share of `ef * m` slots.
const SCORED_SHARE: f64 = 0.75;
/// From this share of members on, a walk may pass through all slots.
const PLAIN_SHARE: f64 = 0.08;
/// From this share on it always does.
pub(super) const ALWAYS_PLAIN_SHARE: f64 = 0.25;
/// Codes of more bytes are long: to score one costs more than to tell the members in a row of links.
const SHORT_BYTES_MAX: usize = 128;
/// With long codes, a walk passes through all slots from this share on.
const LONG_PLAIN_SHARE: f64 = 0.03;
/// [`Rows::SCANNED_PER_WALKED`] for long codes of a filter's members, which wait for memory in a scan, too.
const LONG_SCANNED_PER_WALKED: f64 = 3.0;
/// Such a walk scores all neighbors of `ef` candidates, and of this share of the others.
const NEAR_SHARE: f64 = 0.125;
/// A walk through all slots keeps fewer members than a search without a filter keeps candidates beyond its results:
/// multiplied by the share of members to this power. (GloVe 50, a tenth: recall 0.991 at 0.65, 0.989 at 0.7;
/// fashion-mnist 0.997.)
const PLAIN_POWER: f64 = 0.65;
/// A walk among members keeps at least this many candidates beyond its results. With fewer, the members of one cluster
/// drive out those of all others before these are expanded.
const SPARE_MIN: usize = 16;
/// Members that a walk among members begins with, beside what is near the query.
const SEED_COUNT: usize = 32;
/// Members that lie far from the query are all about as far, and the nearest are scattered over the edge of their region. A walk
/// needs this many times the candidates to find them.
const FAR_FACTOR: usize = 4;
/// [`Rows::SCANNED_PER_WALKED`] for the codes of lists, which are fetched many at a time.
const SCANNED_PER_PROBED: f64 = 2.0;
/// Probes keep candidates for so many more hits than the first ring has. Where they do not suffice, the search is repeated with the
/// vectors, which are on disk.
const PROBED_SPARE: f64 = 33.0;

/// The strategy of a search, and why it was chosen.
#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) strategy: Strategy,
    reason: Reason,
}

impl Plan {
    pub(super) fn scan(reason: Reason) -> Plan {
        Plan { strategy: Strategy::Scan, reason }
    }
}

/// How a plan is run.
pub(super) enum Method {
    /// All original vectors are compared.
    FullScan,
    /// Lower bounds from the quantized vectors rule out most vectors, and the rest is compared. The result is exact.
    PrunedScan,
    /// The graph, the IVF index or a scan of the quantized vectors finds candidates, which are rescored.
    Approximate,
}

/// What a search knows when it chooses a strategy.
pub(super) struct Planner<'a, R: Rows> {
    pub(super) index: &'a VectorIndex<R>,
    pub(super) params: &'a SearchParams<'a>,
    /// How many slots pass the filter.
    pub(super) eligible: usize,
    /// They are to be scanned, whatever that costs.
    pub(super) is_scanned: bool,
    /// A walk has seen that members are rare near the query.
    pub(super) are_members_far: bool,
}

impl<R: Rows> Planner<'_, R> {
    /// The cheapest strategy. A scan reads slots in the order of memory; for a walk each is a cache miss. Walks that score only
    /// members have to look for them in rows of links, too.
    pub(super) fn choose(&self, ring: Ring) -> Plan {
        if self.is_exact() {
            return Plan::scan(if self.params.exact { Reason::Exact } else { Reason::NoGraph });
        }
        if self.is_scanned {
            return Plan::scan(if self.index.is_scanned(self.eligible) { Reason::Few } else { Reason::ShortWalk });
        }
        let reason = if self.are_members_far { Reason::RareMembers } else { Reason::Cheapest };
        if self.index.inverted().is_some() {
            let probed =
                self.lists(ring) as f64 * LIST_COST + self.expected(Strategy::Plain, ring) * SCANNED_PER_PROBED;
            let strategy = if self.eligible as f64 <= probed { Strategy::Scan } else { Strategy::Plain };
            return Plan { strategy, reason };
        }
        let (ef, m) = (self.ef(ring) as f64, self.index.params.m as f64);
        let (share, per_row) = (self.share(), self.index.rows.scanned_per_row_of_links());
        let expected = |strategy| self.expected(strategy, ring);
        let scored = SCORED_SHARE * ef * m * R::SCANNED_PER_WALKED;
        let rows = ef * per_row / share;
        let (plain, is_plain) = match self.near(ring) {
            Some(near) => {
                let rows = (self.passed(ring) - near).max(0.0) * per_row;
                (expected(Strategy::Plain) * LONG_SCANNED_PER_WALKED + rows, share >= LONG_PLAIN_SHARE)
            }
            None => {
                let plain = expected(Strategy::Plain) * R::SCANNED_PER_WALKED;
                (plain, share >= PLAIN_SHARE && (share >= ALWAYS_PLAIN_SHARE || plain <= scored + rows))
            }
        };
        let (walk, walked) = if is_plain && !self.are_members_far {
            (Strategy::Plain, plain)
        } else {
            (Strategy::Members, expected(Strategy::Members) * R::SCANNED_PER_WALKED + rows)
        };
        let is_scan = expected(Strategy::Scan) <= walked.min(self.index.indexed_len() as f64);
        Plan { strategy: if is_scan { Strategy::Scan } else { walk }, reason }
    }

    /// Returns the fastest way to run a plan.
    pub(super) fn method(&self, plan: Plan) -> Method {
        /// An exact search compares fewer bytes of vectors within about a millisecond.
        const PRUNED_BYTES_MIN: u64 = 16 << 20;
        /// Comparing this many bytes of vectors in memory costs less than quantizing the query and rescoring.
        const SMALL_BYTES_MAX: usize = 256 << 10;
        let Planner { index, params, eligible, .. } = *self;
        if self.is_exact() {
            let is_large = (eligible as u64).saturating_mul(index.rows.vector_bytes()) >= PRUNED_BYTES_MIN;
            let prunes = is_large && !index.is_flat() && index.rows.dense().is_some() && self.has_codes();
            return if prunes { Method::PrunedScan } else { Method::FullScan };
        }
        let is_small = eligible.saturating_mul(index.params.dim * size_of::<f32>()) <= SMALL_BYTES_MAX;
        match plan.strategy {
            Strategy::Scan if !self.has_codes() => Method::FullScan,
            Strategy::Scan if params.codes.rescores && is_small && !index.rows.has_files() => Method::FullScan,
            Strategy::Scan if params.codes.rescores && self.is_scanned => Method::PrunedScan,
            _ => Method::Approximate,
        }
    }

    fn is_exact(&self) -> bool {
        self.params.exact || self.index.is_flat()
    }

    /// Adds a plan to the steps that the search reports.
    pub(super) fn record(&self, plan: Plan, ring: Ring, cost: &mut Cost) {
        cost.steps.add(plan.strategy, plan.reason);
        self.record_estimate(plan.strategy, ring, cost);
    }

    pub(super) fn record_estimate(&self, strategy: Strategy, ring: Ring, cost: &mut Cost) {
        cost.steps.estimate(Some(self.expected(strategy, ring).round() as u32));
    }

    /// How many slots a strategy scores up to the end of a ring. A walk scores a share of `ef * m`, and more of them the fewer are
    /// eligible. A walk among members scores as many, or all neighbors of `ef` slots if members are few.
    fn expected(&self, strategy: Strategy, ring: Ring) -> f64 {
        let (ef, m) = (self.ef(ring) as f64, self.index.params.m as f64);
        match strategy {
            Strategy::Scan => self.eligible as f64,
            _ if self.index.inverted().is_some() => self.lists(ring) as f64 * SCORED_PER_LIST * self.share(),
            Strategy::Members => 2.0 * ef * m,
            _ => SCORED_SHARE * m * self.near(ring).unwrap_or_else(|| ef * self.share().powf(PLAIN_POWER - 1.0)),
        }
    }

    /// Candidates that a walk keeps for a ring: the paper's ef.
    pub(super) fn ef(&self, ring: Ring) -> usize {
        let candidates = ring.candidates(self.params.ef);
        let ef = if self.has_codes() { candidates.max(self.rescored_min(ring)) } else { candidates };
        if self.are_members_far { ef.saturating_mul(FAR_FACTOR) } else { ef }
    }

    /// Lists of an inverted file that are probed for a ring: `ef` for the first, and more where a filter leaves few of their slots.
    pub(super) fn lists(&self, ring: Ring) -> usize {
        /// A list is expected to have no more hits than this.
        const HITS_MAX: usize = 8;
        let lists =
            (self.params.ef as f64 * ring.growth()).max(ring.end().div_ceil(HITS_MAX) as f64) / self.share().sqrt();
        (lists.ceil() as usize).saturating_mul(if self.are_members_far { FAR_FACTOR } else { 1 })
    }

    /// How far an inverted file is probed for a ring. A caller who asks for less than the default `ef` wants speed, and gets no more
    /// lists than that.
    pub(super) fn depth(&self, ring: Ring) -> Depth {
        /// With this many candidates per hit, chance seldom decides.
        const WATCHED_PER_HIT: usize = 3;
        /// If one in so many of them comes late, about 2 % of the hits are in further lists.
        const LATE_ONE_IN: usize = 12;
        let watched = ring.end().saturating_mul(WATCHED_PER_HIT).min(self.kept(Strategy::Plain, ring));
        let late_max = if self.params.ef < self.index.params.ef_construction { watched } else { watched / LATE_ONE_IN };
        Depth { list_count: self.lists(ring), watched, late_max }
    }

    /// Eligible candidates that the pool keeps for a ring.
    pub(super) fn kept(&self, strategy: Strategy, ring: Ring) -> usize {
        /// Additional candidates of a scan, to compensate for errors of codes.
        const MORE: usize = 32;
        let (end, ef) = (ring.end(), self.ef(ring));
        match strategy {
            // Only as many are rescored as the errors of the codes demand.
            _ if self.index.inverted().is_some() => {
                let hits = end.saturating_add((PROBED_SPARE * ring.growth()) as usize);
                hits.saturating_mul(self.index.rows.candidates_per_hit()).max(self.rescored_min(ring))
            }
            Strategy::Members => ef.max(end.saturating_add(SPARE_MIN)),
            Strategy::Scan => {
                let by_codes = end.saturating_mul(self.index.rows.candidates_per_hit());
                by_codes.max(self.rescored_min(ring)).saturating_add(MORE)
            }
            // Keeping as many members as a search without a filter keeps candidates would visit more of the graph than
            // the same recall needs.
            _ => end.saturating_add(((ef - end) as f64 * self.share().powf(PLAIN_POWER)).ceil() as usize),
        }
    }

    /// How many members are sampled to begin a walk among members. No way leads from the query to those that are far, so then the
    /// sample has to find their nearest clusters: it may cost a quarter of the walk.
    pub(super) fn seeds(&self, ring: Ring) -> usize {
        let affordable = if self.are_members_far { self.expected(Strategy::Members, ring) / 4.0 } else { 0.0 };
        SEED_COUNT.max(affordable as usize)
    }

    /// Candidates of a walk through all slots, members and others.
    fn passed(&self, ring: Ring) -> f64 {
        self.kept(Strategy::Plain, ring) as f64 / self.share()
    }

    /// How many of them have all their neighbors scored, and not only the members. `None`: all of them, as that costs hardly more than
    /// to tell which are members.
    pub(super) fn near(&self, ring: Ring) -> Option<f64> {
        let ef = self.ef(ring) as f64;
        let pays = self.params.filter.is_some() && self.index.rows.walked_bytes() > SHORT_BYTES_MAX;
        pays.then(|| ef + (self.passed(ring) - ef).max(0.0) * NEAR_SHARE)
    }

    /// How many candidates are rescored at least, up to the end of a ring.
    pub(super) fn rescored_min(&self, ring: Ring) -> usize {
        ((ring.end() as f64 * self.params.codes.oversampling).ceil() as usize).max(ring.end())
    }

    /// Whether the search compares codes.
    pub(super) fn has_codes(&self) -> bool {
        self.index.rows.has_codes() && !self.params.codes.is_ignored
    }

    /// The share of eligible slots.
    pub(super) fn share(&self) -> f64 {
        (self.eligible as f64 / self.index.live.count().max(1) as f64).clamp(f64::MIN_POSITIVE, 1.0)
    }
}

impl<R: Rows> VectorIndex<R> {
    /// Whether a search takes at most some tens of microseconds, less than handing it to another thread.
    pub fn is_quick(&self, params: &SearchParams<'_>) -> bool {
        const DISTANCES_MAX: usize = 2_048;
        const BYTES_MAX: usize = 512 << 10;
        if self.rows.dense().is_some_and(|rows| rows.reads_disk() || rows.waiting_len() > 0) {
            return false;
        }
        if let Some(filter) = params.filter {
            // Any filtered search may end with a scan of the members.
            let members = if filter.bound() <= BYTES_MAX { filter.count() } else { return false };
            let compared = params.candidates().saturating_add(self.tail_len()).min(members);
            let bytes = members * self.rows.walked_bytes() + compared * self.params.dim * 4;
            let is_short = members <= DISTANCES_MAX && bytes <= BYTES_MAX;
            let is_mapped = self.rows.dense().is_some_and(|rows| rows.vector_segments().has_files());
            return is_short && !params.exact && !params.codes.is_ignored && !is_mapped;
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
}
