//! The posting lists of one window of slots, and the directory that finds the list of an index. They never change.
//!
//! A file stores them as they are in memory: the number of heads as a little-endian `u32`, the heads, and the lists.

use bytemuck::{Pod, Zeroable};
use quiver_paging::pager::prefetch;

use super::IndexMap;
use super::list::{List, ListSummary, Offsets, WeightRange};
use super::row::Row;
use crate::index::search::{Stop, Stopped};

/// The average number of heads in a bucket is between half of this number and twice this number.
const HEADS_PER_BUCKET: usize = 4;

/// All posting lists of a window.
#[derive(Debug, Default)]
pub(super) struct Postings {
    /// One head per index, in ascending order.
    heads: Vec<Head>,
    /// For each value of the leading bits of an index, the first head with that value or a higher one, followed by the number
    /// of heads. Indices are numbers or hashes of words, so a list is found with two cache misses.
    buckets: Vec<u32>,
    /// The number of trailing bits of an index that its bucket ignores.
    shift: u32,
    /// The lists, in the order of their heads.
    bytes: Vec<u8>,
}

/// Describes one list. The numbers are little-endian.
#[derive(Clone, Copy, Debug, Pod, Zeroable)]
#[repr(C)]
struct Head {
    index: [u8; 4],
    /// Where the list ends, in units of two bytes. The next one begins there.
    end: [u8; 4],
    range: WeightRange,
}

impl Head {
    #[inline(always)]
    fn index(&self) -> u32 {
        u32::from_le_bytes(self.index)
    }

    #[inline(always)]
    fn end(&self) -> usize {
        2 * u32::from_le_bytes(self.end) as usize
    }
}

impl Postings {
    /// Builds the lists of rows, which come with their offsets in ascending order.
    ///
    /// A first pass finds the length and the range of each list, and a second one writes each entry to its final place.
    pub(super) fn new<'a>(
        rows: impl Iterator<Item = (usize, Row<'a>)> + Clone,
        stop: &Stop,
    ) -> Result<Postings, Stopped> {
        // Lists are numbered in the order in which their indices appear.
        let mut numbers = IndexMap::default();
        let mut summaries = Vec::new();
        let mut list_of_entry = Vec::with_capacity(rows.clone().map(|(_, row)| row.len()).sum());
        for (_, row) in rows.clone() {
            stop.poll()?;
            row.for_each(|index, weight| {
                let number = *numbers.entry(index).or_insert_with(|| {
                    summaries.push(ListSummary::EMPTY);
                    summaries.len() as u32 - 1
                });
                summaries[number as usize].add(weight);
                list_of_entry.push(number);
            });
        }

        let mut by_index: Vec<(u32, u32)> = numbers.into_iter().collect();
        by_index.sort_unstable();
        let (mut heads, mut starts, mut end) = (Vec::with_capacity(summaries.len()), vec![0; summaries.len()], 0);
        for (index, number) in by_index {
            let summary = &summaries[number as usize];
            starts[number as usize] = end;
            end += summary.size();
            heads.push(Head {
                index: index.to_le_bytes(),
                end: ((end / 2) as u32).to_le_bytes(),
                range: summary.range(),
            });
        }

        let mut writers: Vec<_> = summaries.iter().zip(starts).map(|(summary, start)| summary.writer(start)).collect();
        let (mut bytes, mut entry) = (vec![0; end], 0);
        for (offset, row) in rows {
            stop.poll()?;
            for weight in row.weights() {
                writers[list_of_entry[entry] as usize].push(&mut bytes, offset, weight);
                entry += 1;
            }
        }
        Ok(Postings::with_buckets(heads, bytes))
    }

    fn with_buckets(heads: Vec<Head>, bytes: Vec<u8>) -> Postings {
        let index_max = heads.last().map_or(0, Head::index);
        let bucket_bits = (heads.len() / HEADS_PER_BUCKET).checked_ilog2().unwrap_or(0) + 1;
        let shift = (u32::BITS - index_max.leading_zeros()).saturating_sub(bucket_bits);
        let mut at = 0;
        let buckets = (0..(index_max >> shift) + 2).map(|bucket| {
            at += heads[at..].iter().take_while(|head| head.index() >> shift < bucket).count();
            at as u32
        });
        Postings { buckets: buckets.collect(), heads, shift, bytes }
    }

    /// Appends the bytes for a file. It has only the slots in `set`, so that it does not reveal deleted vectors.
    pub(super) fn encode(&self, set: &Offsets, out: &mut Vec<u8>) {
        let (mut heads, mut bytes) = (Vec::with_capacity(self.heads.len()), Vec::with_capacity(self.bytes.len()));
        for (at, head) in self.heads.iter().enumerate() {
            let start = bytes.len();
            self.list_at(at).encode(set, &mut bytes);
            if bytes.len() > start {
                heads.push(Head { end: ((bytes.len() / 2) as u32).to_le_bytes(), ..*head });
            }
        }
        out.extend_from_slice(&(heads.len() as u32).to_le_bytes());
        out.extend_from_slice(bytemuck::cast_slice(&heads));
        out.extend_from_slice(&bytes);
    }

    /// Decodes what [`Postings::encode`] wrote. Returns `None` if it is corrupted.
    pub(super) fn decode(bytes: &[u8]) -> Option<Postings> {
        let (count, bytes) = bytes.split_first_chunk()?;
        let heads_size = (u32::from_le_bytes(*count) as usize).checked_mul(size_of::<Head>())?;
        let (heads, bytes) = bytes.split_at_checked(heads_size)?;
        let heads: &[Head] = bytemuck::cast_slice(heads);
        let is_ordered = heads.is_sorted_by(|a, b| a.index() < b.index() && a.end() < b.end());
        if !is_ordered || heads.last().map_or(0, Head::end) != bytes.len() {
            return None;
        }
        let postings = Postings::with_buckets(heads.to_vec(), bytes.to_vec());
        let is_valid = postings.lists().all(|(_, list)| list.is_valid());
        is_valid.then_some(postings)
    }

    /// Returns the number of bytes allocated.
    pub(super) fn memory_bytes(&self) -> usize {
        let Postings { heads, buckets, shift: _, bytes } = self;
        heads.capacity() * size_of::<Head>() + buckets.capacity() * size_of::<u32>() + bytes.capacity()
    }

    /// Returns all indices in ascending order, with their lists.
    pub(super) fn lists(&self) -> impl Iterator<Item = (u32, List<'_>)> {
        self.heads.iter().enumerate().map(|(at, head)| (head.index(), self.list_at(at)))
    }

    /// Returns the list of `index`, if any slot has that index.
    #[inline(always)]
    pub(super) fn list(&self, index: u32) -> Option<List<'_>> {
        let bucket = (index >> self.shift) as usize;
        let [first, end] = self.buckets.get(bucket..=bucket + 1)? else { return None };
        let heads = &self.heads[*first as usize..*end as usize];
        Some(self.list_at(*first as usize + heads.binary_search_by_key(&index, Head::index).ok()?))
    }

    /// Prefetches what [`Postings::list`] reads for these indices, so that their cache misses overlap.
    #[inline(always)]
    pub(super) fn prefetch(&self, indices: &[u32]) {
        for index in indices {
            if let Some(first) = self.buckets.get((index >> self.shift) as usize) {
                prefetch(self.heads.as_ptr().wrapping_add(*first as usize).wrapping_sub(1).cast(), 2);
            }
        }
    }

    #[inline(always)]
    fn list_at(&self, at: usize) -> List<'_> {
        let start = at.checked_sub(1).map_or(0, |previous| self.heads[previous].end());
        List { range: self.heads[at].range, bytes: &self.bytes[start..self.heads[at].end()] }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use quiver_model::SparseVector;

    use super::*;
    use crate::index::search::WINDOW_SLOTS;
    use crate::index::sparse::list::{WINDOW_WORDS, contains, len_of};

    fn postings_of(vectors: &[Vec<(u32, f32)>]) -> Postings {
        let rows: Vec<_> =
            vectors.iter().map(|entries| Row::pack(&SparseVector::new(entries.clone()).unwrap())).collect();
        Postings::new(rows.iter().map(|bytes| Row::new(bytes)).enumerate(), &Stop::new()).unwrap()
    }

    fn encoded(postings: &Postings) -> Vec<u8> {
        let mut bytes = Vec::new();
        postings.encode(&[u64::MAX; WINDOW_WORDS], &mut bytes);
        bytes
    }

    fn offsets_of(list: List<'_>) -> Vec<usize> {
        let mut set = [0; WINDOW_WORDS];
        list.mark(&mut set);
        assert_eq!(list.count_in(&[u64::MAX; WINDOW_WORDS]), len_of(&set));
        (0..WINDOW_SLOTS).filter(|offset| contains(&set, *offset)).collect()
    }

    proptest! {
        #[test]
        fn lists_are_found_for_any_distribution_of_indices(
            vectors in prop::collection::vec(
                prop::collection::btree_set(
                    prop_oneof![0..40u32, any::<u32>(), (u32::MAX - 40)..=u32::MAX, (1u32 << 20)..(1 << 20) + 9],
                    0..8,
                ),
                0..12,
            ),
            asked in prop::collection::vec(prop_oneof![0..50u32, any::<u32>(), (u32::MAX - 50)..=u32::MAX], 20),
        ) {
            let mut want: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
            for (offset, indices) in vectors.iter().enumerate() {
                indices.iter().for_each(|index| want.entry(*index).or_default().push(offset));
            }
            let vectors: Vec<Vec<_>> = vectors.iter().map(|of| of.iter().map(|index| (*index, 1.0)).collect()).collect();
            let postings = Postings::decode(&encoded(&postings_of(&vectors))).unwrap();
            for index in asked.iter().chain(want.keys()) {
                prop_assert_eq!(postings.list(*index).map(offsets_of), want.get(index).cloned());
            }
            prop_assert!(postings.lists().map(|(index, _)| index).eq(want.keys().copied()));
        }

        /// The weights are repeated to get lists of both forms.
        #[test]
        fn bounds_are_never_too_low_and_at_most_a_step_too_high(
            weights in prop_oneof![
                prop::collection::vec(0.0..3.0f32, 1..40),
                prop::collection::vec(-3.0..3.0f32, 1..40),
                prop::collection::vec(1.0..1.000_01f32, 1..40),
                prop::collection::vec(-1e-40..1e-40f32, 1..40),
            ],
            len in prop_oneof![1..100usize, 2_046..2_050usize],
            factor in -2.0..2.0f32,
        ) {
            let weights: Vec<f32> = weights.into_iter().cycle().take(len).collect();
            let postings = postings_of(&weights.iter().map(|weight| vec![(7, *weight)]).collect::<Vec<_>>());
            let list = postings.list(7).unwrap();
            prop_assert_eq!(list.is_full(), len >= 2_048);
            let size = weights.iter().fold(f32::MIN_POSITIVE, |size, weight| size.max(weight.abs()));
            let step = 2.0 * (2.1 * size / if list.is_full() { 254.0 } else { 7.0 }).max(f32::MIN_POSITIVE);
            let mut sums = Box::new([0.0; WINDOW_SLOTS]);
            list.add_bounds(factor, &mut sums);
            for (offset, weight) in weights.iter().enumerate() {
                let (product, bound) = (factor * weight, list.bound(factor, offset));
                prop_assert!(product <= bound && bound <= product + step, "{product} {bound}");
                let least = product - 8.0 * f32::EPSILON * size - f32::MIN_POSITIVE;
                prop_assert!(least <= sums[offset] && sums[offset] <= product + step, "{product} {}", sums[offset]);
            }
            prop_assert!(list.bound(factor, len) == 0.0 && sums[len..].iter().all(|sum| *sum == 0.0));
        }
    }

    #[test]
    fn malformed_lists_are_rejected() {
        let bytes = encoded(&postings_of(&[vec![(1, 1.0), (2, 1.0)], vec![(1, 2.0)]]));
        assert!(Postings::decode(&bytes).is_some());
        (0..bytes.len()).for_each(|len| assert!(Postings::decode(&bytes[..len]).is_none(), "{len} bytes"));
        for (what, at, byte) in
            [("count", 0, 3), ("index", 4, 2), ("first end", 8, 9), ("last end", 22, 4), ("offset", 34, 0)]
        {
            let mut changed = bytes.clone();
            changed[at] = byte;
            assert!(Postings::decode(&changed).is_none(), "{what}");
        }
    }
}
