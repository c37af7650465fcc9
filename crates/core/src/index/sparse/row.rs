//! A sparse vector that is compressed without loss.
//!
//! A row is a string of bits with these parts:
//!
//! 1. The number of entries, and the fields of a [`WeightFormat`].
//! 2. A table of weights, each as the difference between its bits and those of the smallest one. If the row has few distinct
//!    weights, as BM25 vectors do, the table holds each of them once. Otherwise it holds one weight per entry.
//! 3. In the first case, the position of each entry's weight in the table.
//! 4. The gaps between the indices, in groups that each begin with the width of their largest gap.

use quiver_model::SparseVector;

use super::bits::{BitReader, BitWriter, width_of};

/// The number of gaps that share a width. Frequent words tend to have low indices, so the gaps grow along a row.
const GROUP_LEN: usize = 16;
/// The most distinct weights for which a row stores positions in a table.
const DISTINCT_MAX: usize = 16;
/// The width of a number from 0 to 32.
const SMALL_WIDTH: u32 = 6;

/// The bytes of one vector.
#[derive(Clone, Copy)]
pub(super) struct Row<'a>(&'a [u8]);

/// Describes how the weights of a row are stored.
#[derive(Clone, Copy)]
struct WeightFormat {
    /// The bits of a weight are `base + (number << shift)`. Weights that were rounded to fewer bits have a large shift.
    base: u32,
    shift: u32,
    width: u32,
    /// The length of the table of distinct weights, or 0 if each entry has its own weight.
    distinct: u32,
}

impl WeightFormat {
    #[inline(always)]
    fn position_width(self) -> u32 {
        width_of([self.distinct.saturating_sub(1)].into_iter())
    }
}

impl<'a> Row<'a> {
    /// Compresses a vector.
    pub(super) fn pack(vector: &SparseVector) -> Box<[u8]> {
        let weights: Vec<u32> = vector.values().iter().map(|weight| weight.to_bits()).collect();
        let (distinct, positions) = few_distinct(&weights).unwrap_or_default();
        let table = if distinct.is_empty() { &weights } else { &distinct };
        let base = table.iter().copied().min().unwrap_or(0);
        let shift = table.iter().fold(0, |all, bits| all | (bits - base)).trailing_zeros() % u32::BITS;
        let numbers = table.iter().map(|bits| (bits - base) >> shift);
        let format = WeightFormat { base, shift, width: width_of(numbers.clone()), distinct: distinct.len() as u32 };

        let mut bits = BitWriter::with_capacity(16 + 8 * vector.len());
        bits.write(vector.len() as u32, u32::BITS);
        bits.write(base, u32::BITS);
        [shift, format.width, format.distinct].into_iter().for_each(|field| bits.write(field, SMALL_WIDTH));
        numbers.for_each(|number| bits.write(number, format.width));
        positions.into_iter().for_each(|position| bits.write(position, format.position_width()));
        let mut previous = 0;
        for group in vector.indices().chunks(GROUP_LEN) {
            let gaps = group.iter().scan(previous, |previous, index| Some(index - std::mem::replace(previous, *index)));
            let width = width_of(gaps.clone());
            bits.write(width, SMALL_WIDTH);
            gaps.for_each(|gap| bits.write(gap, width));
            previous = group[group.len() - 1];
        }
        bits.finish()
    }

    /// Wraps what [`Row::pack`] returned.
    pub(super) fn new(bytes: &'a [u8]) -> Row<'a> {
        Row(bytes)
    }

    /// Checks that bytes from a file decode to ascending indices.
    pub(super) fn is_valid(self) -> bool {
        let (Groups { mut gaps, len, .. }, Weights { format, .. }) = self.open();
        let (mut is_valid, mut index) = (format.shift < u32::BITS && format.width <= u32::BITS, 0);
        if len > 8 * self.0.len() {
            return false;
        }
        for first in (0..len).step_by(GROUP_LEN) {
            let width = gaps.read(SMALL_WIDTH);
            is_valid &= width <= u32::BITS;
            for entry in first..len.min(first + GROUP_LEN) {
                let gap = gaps.read(width);
                is_valid &= gap > 0 || entry == 0;
                index += u64::from(gap);
            }
        }
        is_valid && index <= u64::from(u32::MAX)
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        self.0
    }

    /// Returns the number of entries.
    pub(super) fn len(self) -> usize {
        BitReader::new(self.0).read(u32::BITS) as usize
    }

    /// Visits the indices in ascending order, with their weights.
    #[inline]
    pub(super) fn for_each(self, mut visit: impl FnMut(u32, f32)) {
        let (mut groups, weights) = self.open();
        while let Some((first, indices)) = groups.next() {
            (first..).zip(indices).for_each(|(entry, index)| visit(*index, weights.get(entry)));
        }
    }

    /// Returns the weights in the order of their indices.
    pub(super) fn weights(self) -> impl Iterator<Item = f32> {
        let (groups, weights) = self.open();
        (0..groups.len).map(move |entry| weights.get(entry))
    }

    pub(super) fn to_vector(self) -> SparseVector {
        let mut entries = (Vec::with_capacity(self.len()), Vec::with_capacity(self.len()));
        self.for_each(|index, weight| entries.extend([(index, weight)]));
        SparseVector::try_from(entries).expect("a row is made from a valid vector")
    }

    /// Returns exactly what [`sparse_dot`](crate::distance::sparse_dot) returns for the uncompressed vector.
    pub(super) fn dot(self, query: &SparseVector) -> Option<f32> {
        let (mut groups, weights) = self.open();
        let (wanted, factors) = (query.indices(), query.values());
        let (mut term, mut sum) = (0, None);
        while term < wanted.len()
            && let Some((first, indices)) = groups.next()
        {
            let last = indices[indices.len() - 1];
            while let Some(index) = wanted.get(term).filter(|index| **index <= last) {
                // Comparing the whole group takes a few SIMD instructions, and one branch that is rarely taken.
                if groups.indices.iter().fold(false, |is_found, other| is_found | (other == index)) {
                    let entry =
                        first + groups.indices.iter().map(|other| u32::from(other < index)).sum::<u32>() as usize;
                    sum = Some(sum.unwrap_or(0.0) + factors[term] * weights.get(entry));
                }
                term += 1;
            }
        }
        sum.map(|sum: f32| if sum.is_nan() { f32::NEG_INFINITY } else { sum + 0.0 })
    }

    #[inline(always)]
    fn open(self) -> (Groups<'a>, Weights<'a>) {
        let mut bits = BitReader::new(self.0);
        let len = bits.read(u32::BITS) as usize;
        let format = WeightFormat {
            base: bits.read(u32::BITS),
            shift: bits.read(SMALL_WIDTH),
            width: bits.read(SMALL_WIDTH),
            distinct: bits.read(SMALL_WIDTH),
        };
        let positions = bits.skip(if format.distinct == 0 { len } else { format.distinct as usize }, format.width);
        let gaps = positions.skip(len, format.position_width());
        (Groups { gaps, indices: [0; GROUP_LEN], decoded: 0, len }, Weights { format, table: bits, positions })
    }
}

/// Returns the distinct weights and the position of each weight among them, unless that would save no space.
fn few_distinct(weights: &[u32]) -> Option<(Vec<u32>, Vec<u32>)> {
    let distinct_max = DISTINCT_MAX.min(weights.len() / 2);
    let mut distinct = Vec::with_capacity(DISTINCT_MAX + 1);
    let mut positions = Vec::with_capacity(weights.len());
    for weight in weights {
        let position = distinct.iter().position(|known| known == weight).unwrap_or(distinct.len());
        if position == distinct_max {
            return None;
        } else if position == distinct.len() {
            distinct.push(*weight);
        }
        positions.push(position as u32);
    }
    Some((distinct, positions))
}

/// Gives access to the weight of any entry of a row.
struct Weights<'a> {
    format: WeightFormat,
    table: BitReader<'a>,
    positions: BitReader<'a>,
}

impl Weights<'_> {
    #[inline(always)]
    fn get(&self, entry: usize) -> f32 {
        let WeightFormat { base, shift, width, distinct } = self.format;
        let position_width = self.format.position_width();
        let position = if distinct == 0 {
            entry
        } else {
            self.positions.skip(entry, position_width).read(position_width) as usize
        };
        f32::from_bits(base.wrapping_add(self.table.skip(position, width).read(width) << shift))
    }
}

/// Decodes the indices of a row, one group at a time.
struct Groups<'a> {
    gaps: BitReader<'a>,
    /// The current group. If it is short, its last index is repeated.
    indices: [u32; GROUP_LEN],
    decoded: usize,
    len: usize,
}

impl Groups<'_> {
    /// Returns the number of the next group's first entry, and the group's indices.
    #[inline(always)]
    fn next(&mut self) -> Option<(usize, &[u32])> {
        let (first, len) = (self.decoded, GROUP_LEN.min(self.len - self.decoded));
        if len == 0 {
            return None;
        }
        let width = self.gaps.read(SMALL_WIDTH);
        let mut previous = self.indices[GROUP_LEN - 1];
        for index in &mut self.indices[..len] {
            previous += self.gaps.read(width);
            *index = previous;
        }
        self.indices[len..].fill(previous);
        self.decoded += len;
        Some((first, &self.indices[..len]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::distance::sparse_dot;

    fn vectors() -> impl Strategy<Value = SparseVector> {
        let index = || prop_oneof![4 => 0..200u32, 1 => any::<u32>(), 1 => Just(u32::MAX)];
        let with = |weight: BoxedStrategy<f32>| prop::collection::btree_map(index(), weight, 0..100);
        let entries = prop_oneof![
            with(any::<u32>().prop_map(f32::from_bits).boxed()),
            with((0.01..3.0f32).boxed()),
            with((0..18u8).prop_map(|n| f32::from(n) / 7.0).boxed()),
            with(any::<i8>().prop_map(f32::from).boxed()),
            with(prop_oneof![Just(0.0), Just(-0.0), Just(f32::MAX)].boxed()),
            with(Just(1.0).boxed()),
        ];
        entries.prop_map(|entries| SparseVector::new(entries.into_iter().collect()).unwrap())
    }

    proptest! {
        #[test]
        fn a_row_keeps_every_bit_and_gives_the_same_products(vector in vectors(), query in vectors()) {
            let bytes = Row::pack(&vector);
            let row = Row::new(&bytes);
            prop_assert!(row.to_vector().is_same(&vector));
            prop_assert_eq!(row.dot(&query).map(f32::to_bits), sparse_dot(&query, &vector).map(f32::to_bits));
        }
    }

    #[test]
    fn repeated_and_rounded_weights_take_few_bits() {
        let bits_per_entry = |weight: fn(u32) -> f32| {
            let vector = SparseVector::new((0..160).map(|n| (200 * n, weight(n))).collect()).unwrap();
            Row::pack(&vector).len() * 8 / 160
        };
        assert_eq!(bits_per_entry(|_| 0.3), 8);
        assert_eq!(bits_per_entry(|n| (1 + n % 4) as f32 / 7.0), 11);
        assert_eq!(bits_per_entry(|n| (1 + n) as f32), 18);
        assert_eq!(bits_per_entry(|n| (1 + n) as f32 / 53.0), 34);
    }
}
