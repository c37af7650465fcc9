//! Ranks the lists under Dot when vectors differ in length.
//!
//! The nearest centroid says little then: the best results are long vectors, which may lie in any list, and far from its centroid. So
//! each list is ranked by the largest product that one of its vectors can be expected to have with the query. That follows from the
//! direction of its centroid, from how far its vectors scatter around that direction, and from their lengths.
//!
//! The estimate changes with every insertion, so no graph leads to the best lists, and all of them are scored.

use std::sync::atomic::{AtomicU32, Ordering};

use quiver_model::{Metric, Slot};
use quiver_paging::pager::{Arena, Usage};
use quiver_paging::slots::{Pin, slots_of_word};

use super::{Entry, InvertedFile, SCORED_PER_LIST};
use crate::distance::CodeBits;
use crate::index::quantization::{CodeBuffer, Codes, length};
use crate::index::search::{Candidate, Scratch};
use crate::index::vectors::DenseRows;

/// The best of a whole list of long vectors is expected to be better than their mean by this share of their scatter.
const LUCK: f32 = 0.55;
/// A single long vector among short ones gets this share of that.
const SINGLE_SHARE: f32 = 0.6;
/// A vector counts as long from this share of the list's longest on.
const LONG_SHARE: f32 = 0.75;
/// Lists that are scored together.
const BATCH: usize = 256;

/// What is known of the lengths in each list.
#[derive(Debug)]
pub(super) struct Lengths {
    /// The centroids, encoded around the origin, so that the error of a product is in proportion to the centroid's length.
    centroids: Codes,
    /// The bits of a [`Summary`] for each list. A search may read parts of two summaries, which does no harm.
    summaries: Arena<AtomicU32>,
}

/// For one list: the inverse of the mean length, by how much its best cosine with a query may exceed the mean one, the
/// shortest and the longest length.
type Summary = [f32; 4];

impl Lengths {
    pub(super) fn new(dim: usize) -> Lengths {
        let centroids = Codes::new(dim, Metric::Dot, CodeBits::Eight, None);
        centroids.center_on(std::iter::empty::<&[f32]>);
        Lengths { centroids, summaries: Arena::new(size_of::<Summary>() / size_of::<f32>()) }
    }

    /// Makes room for a list, before searches know it. One thread at a time may call this.
    pub(super) fn add_list(&self, list: Slot, centroid: &[f32]) {
        self.summaries.grow_to(list.0);
        self.centroids.write(list, centroid, &mut CodeBuffer::default());
    }

    /// Summarizes a list whose entries have changed. The caller holds its lock.
    pub(super) fn update(&self, rows: &DenseRows, (list, centroid): (Slot, &[f32]), entries: &[Entry]) {
        let lengths: Vec<f32> = entries.iter().map(|entry| rows.length(entry.slot())).collect();
        let longest = lengths.iter().copied().fold(0.0, f32::max);
        let shortest = lengths.iter().copied().fold(longest, f32::min);
        let (of_centroid, mean) = (length(centroid), lengths.iter().sum::<f32>() / lengths.len() as f32);
        let per_length = mean.max(of_centroid).max(f32::MIN_POSITIVE).recip();
        // The sine of the typical angle between a vector and the centroid.
        let scatter = (1.0 - (of_centroid * per_length).powi(2)).max(0.0).sqrt();
        // The largest of n normally distributed values grows with the square root of the logarithm of n.
        let long_count = lengths.iter().filter(|length| **length >= longest * LONG_SHARE).count().max(1);
        let of_whole_list = (long_count as f64).log(SCORED_PER_LIST).sqrt() as f32;
        let luck = LUCK * scatter * (SINGLE_SHARE + (1.0 - SINGLE_SHARE) * of_whole_list);
        let summary: Summary = [per_length, luck, shortest, longest];
        for (cell, value) in self.summaries.grown(list.0).iter().zip(summary) {
            cell.store(value.to_bits(), Ordering::Relaxed);
        }
    }

    pub(super) fn usage(&self) -> Usage {
        self.centroids.arena().usage() + self.summaries.usage()
    }
}

impl InvertedFile {
    /// The `k` lists that promise the largest products with the query, best first.
    pub(super) fn most_promising(
        &self,
        lengths: &Lengths,
        (pin, scratch): (&Pin<'_>, &mut Scratch),
        query: &[f32],
        k: usize,
    ) -> Vec<Slot> {
        let Scratch { code, fresh, nearest, .. } = scratch;
        let (query_code, of_query) = (lengths.centroids.code_query(query, code), length(query));
        fresh.clear();
        fresh.extend(
            self.centroids.live.words(self.centroids.slots.bound()).flat_map(|(i, word)| slots_of_word(i, word)),
        );
        nearest.start(k);
        for lists in fresh.chunks(BATCH) {
            let mut distances = [0.0; BATCH];
            lengths.centroids.estimate(pin, query_code, lists, &mut distances[..lists.len()]);
            for (list, distance) in lists.iter().zip(distances) {
                let cells = lengths.summaries.grown(list.0);
                let [per_length, luck, shortest, longest]: Summary =
                    std::array::from_fn(|at| f32::from_bits(cells[at].load(Ordering::Relaxed)));
                // Where even the best direction points away from the query, the shortest vectors are the best.
                let at_length_1 = distance * per_length - of_query * luck;
                nearest.offer(Candidate::new(f32::min(at_length_1 * shortest, at_length_1 * longest), *list, true));
            }
        }
        nearest.finish().iter().map(|list| list.slot()).collect()
    }
}
