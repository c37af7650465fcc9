//! Links a large backlog of vectors faster than one graph search after another would.
//!
//! The vectors of a [`Batch`] are assigned to [partitions](super::partitions), and similar ones are linked one after the other. They
//! need mostly the same part of the graph, which therefore stays in the CPU's caches. While the graph is small, their candidates on
//! level 0 also come from scans of the partitions, whose distances cost a small fraction of a walk's. Neighbors are chosen as usual.
//!
//! Any number of threads work on a batch in short steps. They first assign all vectors to partitions, and then scan and link in turns.
//! A thread that needs the result of another thread's step waits for its `OnceLock`.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use quiver_model::Slot;
use quiver_paging::slots::Pin;

use super::partitions::{OrderedCodes, Query, k_means, nearest_centroids, nearest_earlier, probes, tour};
use crate::distance::{CodeMatrix, Simd};
use crate::index::dense::vector_index::VectorIndex;
use crate::index::dense::work::WorkQueue;
use crate::index::graph::Graph;
use crate::index::quantization::{CodeBuffer, Errors};
use crate::index::search::{Candidate, Scratch};
use crate::index::vectors::Rows;

/// A batch needs this many vectors.
const BATCH_MIN: usize = 2_048;
/// Partitioning a larger batch would take many seconds, in which no vector is linked.
const BATCH_MAX: usize = 100_000;
/// Scans have to partition the graph too, so they need a batch with one vector for this many of the graph.
const LINKED_PER_NEW_MAX: usize = 8;
/// A batch has at most this many vectors for each one in the graph, so that the partitions suit its first vectors as well as its last.
const NEW_PER_LINKED_MAX: usize = 3;
/// In larger graphs, scans cost as much as walks.
const GRAPH_MAX: usize = 200_000;
/// With more dimensions, partitioning would take many seconds, in which no vector is linked and writers may wait.
const DIM_MAX: usize = 2_048;
/// The size of the sample for k-means, per centroid and in all.
const SAMPLED_PER_CENTROID: usize = 32;
const SAMPLE_BYTES_MAX: usize = 12 << 20;
/// With more candidates, too few queries would share a scan.
const EF_MAX: usize = 512;
/// The number of vectors that one step assigns to partitions.
const ASSIGNED_AT_ONCE: usize = 1_024;
/// The number of candidates that one step finds. Each takes 16 bytes during that step.
const CANDIDATES_AT_ONCE: usize = 400_000;
/// This bounds the memory of the candidates that wait for their turn.
const SCANS_AHEAD_MAX: usize = 16;
/// Enough partitions are probed to find this share of the nearest neighbors of a sample.
const RECALL_PERMILLE: usize = 940;
const SAMPLE_SIZE: usize = 256;
const SAMPLE_NEIGHBORS: usize = 10;
/// In clustered data the nearest neighbors share a partition, but links to other clusters need candidates too.
const PROBES_MIN: usize = 12;
const SCANNED_PER_CANDIDATE_MIN: usize = 8;
/// A scan computes about this many distances in the time that a walk needs for one.
const SCANNED_PER_WALKED: usize = 12;

/// Slots that are linked together. They are in the stage `Linking` until it is their turn.
#[derive(Debug)]
pub(in crate::index::dense) struct Batch {
    slots: Vec<Slot>,
    layout: OnceLock<Layout>,
    plan: OnceLock<Plan>,
    /// The number of slots for which one step scans.
    scan_len: usize,
    /// The candidates of each slot, by step. They are taken out when the slot is linked.
    scans: Vec<OnceLock<Vec<Mutex<Vec<Candidate>>>>>,
    next_assignment: AtomicUsize,
    next_scan: AtomicUsize,
    next_link: AtomicUsize,
}

#[derive(Debug)]
struct Layout {
    /// The slots of the graph if it may be scanned, followed by those of the batch.
    order: Vec<Slot>,
    /// The position of the batch in that order.
    first_new: usize,
    centroids: CodeMatrix,
    /// Positions and their partitions, by step.
    assignments: Vec<OnceLock<Vec<(u32, u32)>>>,
}

#[derive(Debug)]
struct Plan {
    /// Like [`Layout::order`], but with the batch in the order in which it is linked.
    order: Vec<Slot>,
    /// The positions in that order, by partition.
    partitions: Vec<Vec<u32>>,
    /// The number of partitions that a scan probes. `None` means that walks are cheaper or more accurate.
    probe_count: Option<usize>,
}

/// What a thread did for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::index::dense) enum Progress {
    /// It prepared the links of many slots, which takes as long as linking hundreds.
    Prepared,
    /// It linked at most one slot.
    Linked,
}

impl<R: Rows> VectorIndex<R> {
    /// Ends the current batch if all its slots are taken, and begins another one if that pays.
    pub(in crate::index::dense) fn update_batch(&self, work: &mut WorkQueue) {
        work.batch.take_if(|batch| batch.next_link.load(Ordering::Relaxed) >= batch.slots.len());
        if work.batch.is_some() || work.to_link.len() < BATCH_MIN || !self.can_link_in_bulk() {
            return;
        }
        let count = self.tail_len().min(self.indexed_len() * NEW_PER_LINKED_MAX).min(BATCH_MAX);
        if count >= BATCH_MIN {
            let slots = std::iter::from_fn(|| work.next_link()).take(count).collect();
            work.batch = Some(Batch::new(slots, self.params.ef_construction).into());
        }
    }

    /// Scans need SIMD kernels and 8-bit codes in memory, and know only plain distances. A GPU has its own scans.
    fn can_link_in_bulk(&self) -> bool {
        #[cfg(feature = "gpu")]
        if self.gpu.get().is_some() {
            return false;
        }
        let codes = self.rows.dense().filter(|rows| rows.waiting_len() == 0).and_then(|rows| rows.byte_codes());
        codes.is_some_and(|codes| codes.arenas().all(|arena| !arena.segments().has_files()))
            && self.graph().is_some()
            && self.params.dim <= DIM_MAX
            && self.params.ef_construction <= EF_MAX
            && !self.has_relative_distances()
            && Simd::in_use() != Simd::Scalar
    }

    /// Does the next step of a batch.
    pub(in crate::index::dense) fn work_on_batch(
        &self,
        graph: &Graph,
        pin: &Pin<'_>,
        scratch: &mut Scratch,
        batch: &Batch,
    ) -> Progress {
        let layout = batch.layout.get_or_init(|| self.lay_out(pin, &batch.slots));
        let step = Step { index: self, batch, layout, codes: self.ordered_codes(pin, &layout.order) };
        if let Some(number) = claim(&batch.next_assignment, layout.assignments.len()) {
            step.assignment(number);
            return Progress::Prepared;
        }
        let plan = batch.plan.get_or_init(|| step.plan());
        let step = Step { codes: self.ordered_codes(pin, &plan.order), ..step };
        // The codes may have moved to files since the batch began.
        let probe_count = plan.probe_count.filter(|_| self.can_link_in_bulk());
        let needed = batch.next_link.load(Ordering::Relaxed) / batch.scan_len;
        if let Some(probe_count) = probe_count
            && batch.scans.get(needed).is_some_and(|scan| scan.get().is_none())
            && let Some(number) = claim(&batch.next_scan, batch.scans.len().min(needed + SCANS_AHEAD_MAX))
        {
            step.scan(&plan.partitions, probe_count, number);
            return Progress::Prepared;
        }
        let Some(at) = claim(&batch.next_link, batch.slots.len()) else { return Progress::Linked };
        let scanned = probe_count.map(|count| step.scan(&plan.partitions, count, at / batch.scan_len));
        let mut candidates =
            scanned.map(|lists| std::mem::take(&mut *lists[at % batch.scan_len].lock())).unwrap_or_default();
        let slot = plan.order[layout.first_new + at];
        if self.live.contains(slot) && self.encoded.contains(slot) {
            graph.outposts.offer(self, pin, slot);
            candidates.retain(|candidate| self.has_links(graph, candidate.slot()));
            let is_usable = candidates.len() > self.params.ef_construction / 2 && step.are_accurate(slot, &candidates);
            let candidates: Vec<Slot> = candidates.iter().map(|candidate| candidate.slot()).collect();
            self.link_among(graph, pin, scratch, slot, is_usable.then_some(&candidates));
        } else {
            self.abandon_link(slot);
        }
        Progress::Linked
    }

    /// Puts all slots in order, and computes the centroids. More of them would shorten the scans, but all slots are compared with them.
    fn lay_out(&self, pin: &Pin<'_>, new: &[Slot]) -> Layout {
        let mut order = Vec::new();
        if self.indexed_len() + new.len() <= GRAPH_MAX && self.indexed_len() <= new.len() * LINKED_PER_NEW_MAX {
            let mut linked = self.encoded.snapshot(self.slots.bound());
            new.iter().for_each(|slot| linked.clear(*slot));
            order.extend(linked.iter().filter(|slot| self.graph().is_some_and(|graph| self.has_links(graph, *slot))));
        }
        order.extend(new);
        let (codes, first_new) = (self.ordered_codes(pin, &order), order.len() - new.len());
        let (count, mut buffer) = (2 * new.len().isqrt(), CodeBuffer::default());
        let sample = sample(0..order.len(), (count * SAMPLED_PER_CENTROID).min(SAMPLE_BYTES_MAX / self.params.dim));
        // Vectors that cannot be read get no codes, and are left out like removed ones.
        sample.iter().filter(|at| **at >= first_new).for_each(|at| _ = self.write_code(pin, order[*at], &mut buffer));
        let centroids = k_means(codes.codes, &codes.queries(sample.into_iter()), count);
        let assignments = vec![OnceLock::new(); order.len().div_ceil(ASSIGNED_AT_ONCE)];
        Layout { order, first_new, centroids, assignments }
    }

    fn ordered_codes<'a>(&'a self, pin: &'a Pin<'a>, slots: &'a [Slot]) -> OrderedCodes<'a> {
        let rows = self.rows.dense().expect("only dense vectors are linked in bulk");
        let (codes, is_whole) =
            (rows.byte_codes().expect("only 8-bit codes are linked in bulk"), rows.has_whole_codes());
        OrderedCodes { slots, codes, is_whole, live: &self.live, encoded: &self.encoded, pin }
    }
}

impl Batch {
    fn new(slots: Vec<Slot>, ef_construction: usize) -> Batch {
        let scan_count = slots.len().div_ceil(CANDIDATES_AT_ONCE.div_ceil(ef_construction.max(100))).max(1);
        Batch {
            scan_len: slots.len().div_ceil(scan_count).max(1),
            scans: (0..scan_count).map(|_| OnceLock::new()).collect(),
            slots,
            layout: OnceLock::new(),
            plan: OnceLock::new(),
            next_assignment: AtomicUsize::new(0),
            next_scan: AtomicUsize::new(0),
            next_link: AtomicUsize::new(0),
        }
    }
}

/// One thread's view of a batch, under one pin.
struct Step<'a, R> {
    index: &'a VectorIndex<R>,
    batch: &'a Batch,
    layout: &'a Layout,
    codes: OrderedCodes<'a>,
}

impl<'a, R: Rows> Step<'a, R> {
    /// Assigns some positions to partitions, after encoding those that are new. These do not become outposts yet, because walks could
    /// not start from them for a long time.
    fn assignment(&self, number: usize) -> &'a [(u32, u32)] {
        let Layout { order, first_new, centroids, assignments } = self.layout;
        assignments[number].get_or_init(|| {
            let positions = (number * ASSIGNED_AT_ONCE..order.len()).take(ASSIGNED_AT_ONCE);
            let mut buffer = CodeBuffer::default();
            for position in positions.clone().filter(|position| position >= first_new) {
                _ = self.index.write_code(self.codes.pin, order[position], &mut buffer);
            }
            let queries = self.codes.queries(positions);
            let assigned = queries.iter().zip(nearest_centroids(centroids, &queries));
            assigned.map(|(query, centroid)| (query.position as u32, centroid as u32)).collect()
        })
    }

    /// Sorts the batch by partition, and the vectors of each partition into a tour.
    fn plan(&self) -> Plan {
        let Layout { order, first_new, centroids, assignments } = self.layout;
        let mut partitions = vec![Vec::new(); centroids.len().max(1)];
        let mut new = partitions.clone();
        for (position, partition) in (0..assignments.len()).flat_map(|number| self.assignment(number)) {
            let lists = if (*position as usize) < *first_new { &mut partitions } else { &mut new };
            lists[*partition as usize].push(*position);
        }
        // Vectors that were removed before their assignment have to be finished too.
        let mut is_assigned = vec![false; order.len()];
        new.iter().flatten().for_each(|position| is_assigned[*position as usize] = true);
        let unassigned = (*first_new..order.len()).filter(|position| !is_assigned[*position]);
        let mut sorted: Vec<Slot> = (0..*first_new).chain(unassigned).map(|position| order[position]).collect();
        for (partition, mut new) in partitions.iter_mut().zip(new) {
            tour(self.codes, &mut new);
            partition.extend((sorted.len() as u32..).take(new.len()));
            sorted.extend(new.iter().map(|position| order[*position as usize]));
        }
        let step = Step { codes: self.index.ordered_codes(self.codes.pin, &sorted), ..*self };
        let may_scan = *first_new > 0 && self.index.can_link_in_bulk();
        let probe_count = may_scan.then(|| step.probe_count(&partitions)).flatten();
        Plan { order: sorted, partitions, probe_count }
    }

    /// Finds out by an exhaustive search for a sample how many partitions have to be probed.
    fn probe_count(&self, partitions: &[Vec<u32>]) -> Option<usize> {
        let (Layout { first_new, centroids, .. }, order, params) = (self.layout, self.codes.slots, &self.index.params);
        let mut partition_of = vec![0; order.iter().max()?.index() + 1];
        for (partition, members) in (0_u32..).zip(partitions) {
            members.iter().for_each(|position| partition_of[order[*position as usize].index()] = partition);
        }
        let sample = self.codes.queries(sample(*first_new..order.len(), SAMPLE_SIZE).into_iter());
        let probes = probes(centroids, &sample, centroids.len());
        let nearest = nearest_earlier(self.codes, partitions, (&sample, &probes), params.ef_construction);
        let is_accurate = |(query, found): &(&Query, &Vec<Candidate>)| self.are_accurate(order[query.position], found);
        if sample.iter().zip(&nearest).filter(is_accurate).count() < sample.len() / 2 {
            return None;
        }
        let mut ranks = Vec::new();
        for (probes, nearest) in probes.iter().zip(&nearest) {
            let needed = nearest.iter().take(SAMPLE_NEIGHBORS).map(|of| partition_of[of.slot().index()] as usize);
            ranks.extend(needed.filter_map(|needed| probes.iter().position(|probe| *probe == needed)));
        }
        ranks.sort_unstable();
        let probes_min = (SCANNED_PER_CANDIDATE_MIN * params.ef_construction * centroids.len())
            .div_ceil(order.len())
            .max(PROBES_MIN);
        let probe_count = probes_min.max(ranks.get(ranks.len() * RECALL_PERMILLE / 1_000)? + 1);
        let probed = probes.iter().flat_map(|probes| probes.iter().take(probe_count));
        let scanned = probed.map(|probe| partitions[*probe].len()).sum::<usize>() / sample.len();
        let walked = params.ef_construction.saturating_mul(params.m);
        (scanned / SCANNED_PER_WALKED <= walked).then_some(probe_count)
    }

    /// Finds the candidates of some slots.
    fn scan(&self, partitions: &[Vec<u32>], probe_count: usize, number: usize) -> &'a [Mutex<Vec<Candidate>>] {
        self.batch.scans[number].get_or_init(|| {
            let (len, count) = (self.batch.scan_len, candidate_count(self.index.params.ef_construction));
            let first = self.layout.first_new + number * len;
            let queries = self.codes.queries((first..self.layout.order.len()).take(len));
            let probes = probes(&self.layout.centroids, &queries, probe_count);
            let nearest = nearest_earlier(self.codes, partitions, (&queries, &probes), count);
            let mut lists = vec![Vec::new(); len];
            queries.iter().zip(nearest).for_each(|(query, nearest)| lists[query.position - first] = nearest);
            lists.into_iter().map(Mutex::new).collect()
        })
    }

    /// Whether the 4 bits that scans compare were enough to tell the candidates of a slot apart.
    fn are_accurate(&self, slot: Slot, candidates: &[Candidate]) -> bool {
        const CHECKED: usize = 8;
        let checked = candidates.iter().step_by((candidates.len() / CHECKED).max(1)).take(CHECKED);
        let (slots, mut distances): (Vec<Slot>, _) = (checked.clone().map(|of| of.slot()).collect(), Vec::new());
        self.index.link_distances(self.codes.pin, slot, &slots, &mut distances);
        let mut errors = Errors::default();
        checked.zip(distances).for_each(|(candidate, distance)| errors.add(candidate.distance(), distance));
        errors.check(0.5).is_ok()
    }
}

/// With three quarters of a walk's candidates, searches need no more distances for the same recall.
fn candidate_count(ef_construction: usize) -> usize {
    ef_construction - ef_construction / 4
}

/// Takes the next number below `end`.
fn claim(next: &AtomicUsize, end: usize) -> Option<usize> {
    next.try_update(Ordering::Relaxed, Ordering::Relaxed, |number| (number < end).then_some(number + 1)).ok()
}

/// Returns random positions in ascending order. Evenly spaced ones could follow a period of the data.
fn sample(positions: Range<usize>, count: usize) -> Vec<usize> {
    let mut chosen = fastrand::Rng::with_seed(positions.len() as u64).choose_multiple(positions, count);
    chosen.sort_unstable();
    chosen
}

#[cfg(test)]
#[path = "bulk_tests.rs"]
mod tests;
