//! A search in an inverted file: scores the codes in the nearest lists, and goes on with further ones when it is asked for more.

use std::borrow::Cow;

use quiver_model::{Metric, Slot};
use quiver_paging::slots::Pin;

use super::InvertedFile;
use crate::index::dense::hnsw::{Ended, Members, RARE};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::quantization::dot;
use crate::index::search::{Candidate, Cost, Scratch, Stop, Stopped};
use crate::index::vectors::{Norms, Rows};

/// About the average length of a list, which is split in halves at 256.
pub(in crate::index::dense) const SCORED_PER_LIST: f64 = 160.0;
/// Finding a list and reading its entries costs as much as so many distances of a scan.
pub(in crate::index::dense) const LIST_COST: f64 = 200.0;
/// Lists whose slots are scored together.
const LISTS_AT_ONCE: usize = 8;
/// Slots that are compared with the same farthest candidate.
const OFFERED_AT_ONCE: usize = 64;
/// Of the search among the centroids, which keeps more for the many that a query needs.
const EF: usize = 32;

/// How far a probe goes for one ring of hits.
#[derive(Clone, Copy, Debug)]
pub(in crate::index::dense) struct Depth {
    /// It probes at least so many lists.
    pub(in crate::index::dense) list_count: usize,
    /// It probes more while the later half of its lists has brought more than `late_max` of the best `watched` candidates.
    pub(in crate::index::dense) watched: usize,
    pub(in crate::index::dense) late_max: usize,
}

/// One query in one inverted file.
pub(in crate::index::dense) struct Probe<'a, R: Rows> {
    index: &'a VectorIndex<R>,
    pin: &'a Pin<'a>,
    query: R::Query<'a>,
    stop: &'a Stop,
    inverted: &'a InvertedFile,
    centroids_pin: Pin<'a>,
    vector: &'a [f32],
    /// The lists that were found, nearest first, and how many were asked for.
    ranked: Vec<Slot>,
    asked_count: usize,
    probed_count: usize,
    /// Entries of the lists that were probed, and those of them that passed the filter.
    entry_count: usize,
    member_count: usize,
    /// Lists had removed slots when the search began.
    has_dead: bool,
}

impl<'a, R: Rows> Probe<'a, R> {
    /// `query` is `vector` as codes are compared with it.
    pub(in crate::index::dense) fn new(
        (index, inverted): (&'a VectorIndex<R>, &'a InvertedFile),
        pin: &'a Pin<'a>,
        (vector, query): (&'a [f32], R::Query<'a>),
        stop: &'a Stop,
    ) -> Probe<'a, R> {
        let has_dead = index.repair_len() > 0;
        let centroids_pin = inverted.centroids.slots.pin();
        let (ranked, asked_count, probed_count, entry_count, member_count) = Default::default();
        Probe {
            index,
            pin,
            query,
            stop,
            inverted,
            centroids_pin,
            vector,
            ranked,
            asked_count,
            probed_count,
            entry_count,
            member_count,
            has_dead,
        }
    }

    /// Begins with the nearest list. Returns false if there are none.
    pub(in crate::index::dense) fn start(&mut self) -> bool {
        (self.probed_count, self.entry_count, self.member_count) = (0, 0, 0);
        self.inverted.centroids.live_len() > 0
    }

    /// Offers the slots of lists to the pool until so many were probed. Where members of a filter are rarer than on the whole, goes on
    /// until half as many were seen as these lists should have had. If they are much rarer, gives up instead, unless they are known to
    /// be far.
    pub(in crate::index::dense) fn go_on(
        &mut self,
        scratch: &mut Scratch,
        depth: Depth,
        (members, are_far): (Option<Members<'_>>, bool),
        cost: &mut Cost,
    ) -> Result<Ended, Stopped> {
        let list_count = depth.list_count;
        self.probe_while_it_pays(scratch, depth, members, cost)?;
        let Some(Members { share, distance_max, .. }) = members else { return Ok(Ended::Nearest) };
        if !are_far && (self.member_count as f64) < self.entry_count as f64 * share * RARE {
            return Ok(Ended::TooSparse);
        }
        let mut list_count_now = list_count;
        while (self.member_count as f64) < list_count as f64 * SCORED_PER_LIST * share / 2.0
            && self.probed_count >= list_count_now
        {
            list_count_now = self.probed_count * 2;
            if cost.distances as f64 + list_count_now as f64 * LIST_COST > distance_max as f64 {
                return Ok(Ended::OverLimit);
            }
            self.probe_to(scratch, list_count_now, members, cost)?;
        }
        Ok(Ended::Nearest)
    }

    /// Where the vectors have no clusters, the nearest lie in many lists. That shows while they are probed: the later lists still bring
    /// many of the best candidates.
    fn probe_while_it_pays(
        &mut self,
        scratch: &mut Scratch,
        Depth { list_count, watched, late_max }: Depth,
        members: Option<Members<'_>>,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        /// The lists are doubled at most so many times.
        const DOUBLINGS_MAX: u32 = 3;
        self.rank(scratch, list_count);
        self.probe_to(scratch, list_count / 2, members, cost)?;
        for doublings in 0..=DOUBLINGS_MAX {
            let before: Vec<Candidate> = scratch.pool.sorted().iter().take(watched).copied().collect();
            self.probe_to(scratch, list_count.saturating_mul(1 << doublings), members, cost)?;
            let Some(last) = scratch.pool.sorted().get(watched - 1) else { break };
            if watched - before.partition_point(|candidate| candidate <= last) <= late_max {
                break;
            }
        }
        Ok(())
    }

    fn probe_to(
        &mut self,
        scratch: &mut Scratch,
        list_count: usize,
        members: Option<Members<'_>>,
        cost: &mut Cost,
    ) -> Result<(), Stopped> {
        self.rank(scratch, list_count);
        let end = list_count.min(self.ranked.len());
        for lists in self.ranked[self.probed_count.min(end)..end].chunks(LISTS_AT_ONCE) {
            self.stop.poll()?;
            let Scratch { visited, pool, fresh, distances, .. } = scratch;
            fresh.clear();
            lists.iter().for_each(|list| self.inverted.lists.prefetch(*list));
            for list in lists {
                fresh.extend(
                    self.inverted.list(&self.centroids_pin, *list).lock().entries.iter().map(|entry| entry.slot()),
                );
            }
            self.entry_count += fresh.len();
            if let Some(is_member) = members.map(|members| members.filter.test()) {
                fresh.retain(|slot| is_member(*slot));
            }
            self.member_count += fresh.len();
            if self.has_dead {
                fresh.retain(|slot| self.index.live.contains(*slot));
            }
            self.index.score(self.pin, self.query, fresh, distances);
            // A slot may come twice. With millions of slots a lookup in `visited` is a cache miss, so only near ones are looked up.
            for (slots, distances) in fresh.chunks(OFFERED_AT_ONCE).zip(distances.chunks(OFFERED_AT_ONCE)) {
                let (mut near, mut len) = (([Slot(0); OFFERED_AT_ONCE], [0.0; OFFERED_AT_ONCE]), 0);
                let worst = pool.worst();
                for (slot, distance) in slots.iter().zip(distances) {
                    if *distance <= worst && visited.insert(*slot) {
                        (near.0[len], near.1[len]) = (*slot, *distance);
                        len += 1;
                    }
                }
                pool.offer_all(&near.0[..len], &near.1[..len], |_| true);
            }
            cost.visited += lists.len() as u64;
            cost.distances += fresh.len() as u64;
        }
        self.probed_count = self.probed_count.max(end);
        Ok(())
    }

    /// Finds at least the first `list_count` lists, if there are so many.
    fn rank(&mut self, scratch: &mut Scratch, list_count: usize) {
        if list_count <= self.asked_count {
            return;
        }
        // Each search begins anew, so there should be few.
        self.asked_count = list_count.max(self.asked_count * 2);
        let found = self.best_lists(scratch, self.asked_count);
        // Lists may have been replaced since the last time.
        let mut known = self.ranked.clone();
        known.sort_unstable();
        self.ranked.extend(found.into_iter().filter(|list| known.binary_search(list).is_err()));
    }

    /// The `k` lists that are likeliest to have the best vectors for the query, best first.
    fn best_lists(&self, scratch: &mut Scratch, k: usize) -> Vec<Slot> {
        let (inverted, pin) = (self.inverted, &self.centroids_pin);
        if let Some(lengths) = inverted.lengths.as_ref().filter(|_| self.index.norms().is_some_and(Norms::differ)) {
            return inverted.settled(|| inverted.most_promising(lengths, (pin, scratch.nested()), self.vector, k));
        }
        let nearest = inverted.nearest(pin, scratch, &inverted.target(pin, self.vector), (k, EF));
        nearest.into_iter().map(|(list, _)| list).collect()
    }
}

impl InvertedFile {
    /// The point whose nearest centroids are the best for a query. Under Dot, with vectors of equal length, that is one far out in its direction.
    fn target<'a>(&self, pin: &Pin<'_>, query: &'a [f32]) -> Cow<'a, [f32]> {
        /// In lengths of a centroid.
        const FAR: f32 = 16.0;
        let entry = self.centroids.graph().filter(|_| self.metric == Metric::Dot).and_then(|graph| graph.entry());
        let Some(centroid) = entry.map(|entry| self.centroid(pin, entry.slot)) else { return Cow::Borrowed(query) };
        let factor = FAR * (dot(&centroid, &centroid) / dot(query, query)).sqrt();
        if factor.is_normal() { query.iter().map(|x| x * factor).collect() } else { Cow::Borrowed(query) }
    }
}
