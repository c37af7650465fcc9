//! Groups many vectors by similarity and finds their nearest neighbors, for [bulk linking](super::bulk).
//!
//! The vectors are partitioned by k-means, and a query probes the partitions of its nearest centroids. Each partition is copied to a
//! [`CodeMatrix`] and compared with all queries that probe it.
//!
//! Vectors are identified by their *position* in the order in which they are linked.

use quiver_model::Slot;
use quiver_paging::pager::prefetch;
use quiver_paging::slots::{LiveBits, Pin};
use quiver_simd::{Loop, widest};

use crate::distance::{Code, CodeMatrix, MatrixQuery, TILE};
use crate::index::quantization::Codes;
use crate::index::search::{Candidate, Nearest, Stop};

/// A query probes this many partitions before the others, so that most vectors of the others are beyond its bound.
const FIRST_PROBES: usize = 4;
/// Larger partitions are scanned in pieces, which fit into the CPU's cache.
const PIECE_MAX: usize = 512;
/// The most vectors on one tour, whose cost grows with the square of their number.
const TOUR_MAX: usize = 512;
/// The number of codes that are prefetched while one is copied.
const CODES_AHEAD: usize = 8;

/// The codes of an index by position.
#[derive(Clone, Copy)]
pub(super) struct OrderedCodes<'a> {
    pub(super) slots: &'a [Slot],
    pub(super) codes: &'a Codes,
    /// Whether the second parts of the codes are in memory.
    pub(super) is_whole: bool,
    pub(super) live: &'a LiveBits,
    pub(super) encoded: &'a LiveBits,
    pub(super) pin: &'a Pin<'a>,
}

impl<'a> OrderedCodes<'a> {
    /// The slots were listed under an earlier pin. A removed slot has no code, and a reused one has that of another vector.
    pub(super) fn get(self, position: usize) -> Option<Code<'a>> {
        let slot = self.slots[position];
        let code = || match self.is_whole {
            true => self.codes.stored(self.pin, slot),
            false => Code::whole(self.codes.first_part(self.pin, slot)),
        };
        (self.live.contains(slot) && self.encoded.contains(slot)).then(code)
    }

    /// The queries for those of the positions that have codes.
    pub(super) fn queries(self, positions: impl Iterator<Item = usize>) -> Vec<Query> {
        let query =
            |position| Some(Query { position, code: MatrixQuery::new(self.codes.kernel(), self.get(position)?) });
        positions.filter_map(query).collect()
    }
}

pub(super) struct Query {
    pub(super) position: usize,
    code: MatrixQuery,
}

/// Returns about `count` centroids for a sample.
pub(super) fn k_means(codes: &Codes, sample: &[Query], count: usize) -> CodeMatrix {
    const ROUNDS: usize = 2;
    let mut centroids = CodeMatrix::new(codes.kernel());
    sample.iter().step_by((sample.len() / count.max(1)).max(1)).for_each(|query| centroids.push_mean(&[&query.code]));
    for _ in 0..ROUNDS {
        let mut members = vec![Vec::new(); centroids.len()];
        sample.iter().zip(nearest_centroids(&centroids, sample)).for_each(|(query, at)| members[at].push(&query.code));
        centroids.clear();
        members.iter().filter(|members| !members.is_empty()).for_each(|members| centroids.push_mean(members));
    }
    centroids
}

/// Returns the number of the nearest centroid for each query.
pub(super) fn nearest_centroids(centroids: &CodeMatrix, queries: &[Query]) -> Vec<usize> {
    let (mut best, all) = (vec![(f32::INFINITY, 0); queries.len()], Vec::from_iter(0..queries.len()));
    let take = |query: usize, centroid, distance| {
        best[query] = if distance < best[query].0 { (distance, centroid) } else { best[query] };
        best[query].0
    };
    widest(Scan { matrix: centroids, queries, chosen: &all, bounds: &mut vec![f32::INFINITY; queries.len()], take });
    best.into_iter().map(|(_, centroid)| centroid).collect()
}

/// Returns the numbers of the `count` nearest centroids for each query, nearest first.
pub(super) fn probes(centroids: &CodeMatrix, queries: &[Query], count: usize) -> Vec<Vec<usize>> {
    let (mut nearest, all) = (<[Nearest; TILE]>::default(), Vec::from_iter(0..TILE));
    let mut probes = Vec::with_capacity(queries.len());
    for queries in queries.chunks(TILE) {
        let (nearest, chosen) = (&mut nearest[..queries.len()], &all[..queries.len()]);
        nearest.iter_mut().for_each(|nearest| nearest.start(count));
        let take =
            |query: usize, centroid: usize, distance| offer(&mut nearest[query], Slot(centroid as u32), distance);
        widest(Scan { matrix: centroids, queries, chosen, bounds: &mut [f32::INFINITY; TILE], take });
        probes
            .extend(nearest.iter_mut().map(|of| of.finish().iter().map(|centroid| centroid.slot().index()).collect()));
    }
    probes
}

/// Sorts positions into a tour that always continues with the nearest vector that is left. Long lists are sorted in pieces.
pub(super) fn tour(codes: OrderedCodes<'_>, positions: &mut [u32]) {
    let (mut matrix, mut members) = (CodeMatrix::new(codes.codes.kernel()), Vec::new());
    for piece in positions.chunks_mut(TOUR_MAX).take_while(|_| Stop::of_thread().poll().is_ok()) {
        copy_codes(codes, piece, &mut matrix, &mut members);
        let queries = codes.queries(members.iter().map(|(position, _)| *position));
        // A vector that has been removed meanwhile leaves its piece as it is.
        let len = piece.len();
        if queries.len() < len {
            continue;
        }
        let (mut distances, mut left) = (vec![f32::INFINITY; len * len], Vec::from_iter(0..len));
        let take = |query: usize, member: usize, distance| {
            distances[query * len + member] = distance;
            f32::INFINITY
        };
        widest(Scan { matrix: &matrix, queries: &queries, chosen: &left, bounds: &mut vec![f32::INFINITY; len], take });
        let mut next = 0;
        for position in piece {
            let member = left.swap_remove(next);
            *position = members[member].0 as u32;
            let row = &distances[member * len..];
            next = (0..left.len()).min_by(|a, b| row[left[*a]].total_cmp(&row[left[*b]])).unwrap_or(0);
        }
    }
}

/// Returns the `count` nearest vectors for each query, nearest first. They are from the partitions that it probes, and from positions
/// before its own. The queries and the positions in each partition must ascend.
pub(super) fn nearest_earlier(
    codes: OrderedCodes<'_>,
    partitions: &[Vec<u32>],
    (queries, probes): (&[Query], &[Vec<usize>]),
    count: usize,
) -> Vec<Vec<Candidate>> {
    let mut nearest: Vec<Nearest> = queries.iter().map(|_| Nearest::with_capacity(count)).collect();
    let mut bounds = vec![f32::INFINITY; queries.len()];
    let (mut matrix, mut members) = (CodeMatrix::new(codes.codes.kernel()), Vec::new());
    for (skipped, taken) in [(0, FIRST_PROBES), (FIRST_PROBES, usize::MAX)] {
        let mut probed_by = vec![Vec::new(); partitions.len()];
        for (query, probes) in probes.iter().enumerate() {
            probes.iter().skip(skipped).take(taken).for_each(|partition| probed_by[*partition].push(query));
            bounds[query] = nearest[query].worst().unwrap_or(f32::INFINITY);
        }
        for (partition, chosen) in partitions.iter().zip(&probed_by) {
            let end = chosen.last().map_or(0, |last| queries[*last].position);
            for piece in partition[..partition.partition_point(|at| (*at as usize) < end)].chunks(PIECE_MAX) {
                copy_codes(codes, piece, &mut matrix, &mut members);
                let take = |query: usize, member: usize, distance| match members[member] {
                    (position, slot) if position < queries[query].position => {
                        offer(&mut nearest[query], slot, distance)
                    }
                    _ => nearest[query].worst_seen().unwrap_or(f32::INFINITY),
                };
                widest(Scan { matrix: &matrix, queries, chosen, bounds: &mut bounds, take });
            }
        }
    }
    nearest.into_iter().map(|mut nearest| nearest.finish().to_vec()).collect()
}

/// Fills the matrix with the codes at `positions`, and `members` with the position and the slot of each of them.
fn copy_codes(codes: OrderedCodes<'_>, positions: &[u32], matrix: &mut CodeMatrix, members: &mut Vec<(usize, Slot)>) {
    matrix.clear();
    members.clear();
    for (at, position) in positions.iter().map(|position| *position as usize).enumerate() {
        if let Some(ahead) = positions.get(at + CODES_AHEAD) {
            codes.codes.prefetch(codes.slots[*ahead as usize], codes.codes.walk_bytes());
        }
        if let Some(code) = codes.get(position) {
            matrix.push(code);
            members.push((position, codes.slots[position]));
        }
    }
}

/// Returns the distance from which on `nearest` takes no more candidates.
#[inline(always)]
fn offer(nearest: &mut Nearest, slot: Slot, distance: f32) -> f32 {
    nearest.offer(Candidate::new(distance, slot, true));
    nearest.worst_seen().unwrap_or(f32::INFINITY)
}

/// Runs [`CodeMatrix::scan`] for the `chosen` ones of some queries, and updates their bounds.
struct Scan<'a, F> {
    matrix: &'a CodeMatrix,
    queries: &'a [Query],
    chosen: &'a [usize],
    bounds: &'a mut [f32],
    take: F,
}

impl<F: FnMut(usize, usize, f32) -> f32> Loop for Scan<'_, F> {
    type Output = ();

    #[inline(always)]
    fn run(self) {
        let Scan { matrix, queries, chosen, bounds, mut take } = self;
        // A thread that is stopped links nothing, so its results do not matter.
        let stop = Stop::of_thread();
        for (number, tile) in chosen.chunks(TILE).enumerate().take_while(|_| stop.poll().is_ok()) {
            for next in chosen.iter().skip((number + 1) * TILE).take(TILE).map(|at| queries[*at].code.components()) {
                prefetch(next.as_ptr().cast(), next.len().div_ceil(64));
            }
            // The last tile is filled up with queries that find nothing.
            let codes = std::array::from_fn(|at| &queries[tile[at.min(tile.len() - 1)]].code);
            let of_tile = std::array::from_fn(|at| tile.get(at).map_or(f32::NEG_INFINITY, |query| bounds[*query]));
            matrix.scan(
                codes,
                of_tile,
                #[inline(always)]
                |at, member, distance| {
                    bounds[tile[at]] = take(tile[at], member, distance);
                    bounds[tile[at]]
                },
            );
        }
    }
}
