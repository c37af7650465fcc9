//! One posting list: the slots of a window that have an index, with approximate weights.
//!
//! The range of a list's weights is divided into equal steps, and each weight is rounded up to the next one, its *level*. A
//! list has one of two forms, which its size in bytes tells apart:
//!
//! - A *short* list has a little-endian `u16` per slot, in ascending order. The upper 13 bits are the slot's offset in the
//!   window, and the lower 3 bits are its level.
//! - A *full* list has a byte for every slot of the window: 0 if the slot lacks the index, and otherwise its level plus 1.
//!   It can be added with SIMD instructions, and a slot is found in it without a search.

use bytemuck::{Pod, Zeroable};
use quiver_paging::pager::prefetch;
use quiver_paging::slots::BLOCK_WORDS;

use crate::index::search::WINDOW_SLOTS;

pub(super) const WINDOW_WORDS: usize = WINDOW_SLOTS / 64;
pub(super) const WINDOW_BLOCKS: usize = WINDOW_WORDS / BLOCK_WORDS;
/// A list with at least this many slots is stored in full. It then takes up to twice the memory of a short list.
const FULL_LEN_MIN: usize = WINDOW_SLOTS / 4;
const LEVEL_BITS: u32 = u16::BITS - WINDOW_SLOTS.ilog2();
const SHORT_LEVELS: usize = 1 << LEVEL_BITS;
const FULL_LEVELS: usize = u8::MAX as usize;

/// A set of slots of one window, with a bit for each offset.
pub(super) type Offsets = [u64; WINDOW_WORDS];

/// A range that contains all weights of a list. The numbers are little-endian.
#[derive(Clone, Copy, Debug, Pod, Zeroable)]
#[repr(C)]
pub(super) struct WeightRange {
    /// The upper half of an `f32`, rounded down.
    min: [u8; 2],
    /// The exact maximum, so that a search can tell ties from better scores if all weights are equal.
    max: [u8; 4],
}

impl WeightRange {
    fn new(min: f32, max: f32) -> WeightRange {
        let min_bits = min.to_bits() + if min < 0.0 { 0xFFFF } else { 0 };
        WeightRange { min: ((min_bits >> 16) as u16).to_le_bytes(), max: max.to_le_bytes() }
    }

    /// Returns the lower and the upper end.
    #[inline(always)]
    pub(super) fn ends(self) -> [f32; 2] {
        [f32::from_bits(u32::from(u16::from_le_bytes(self.min)) << 16), f32::from_le_bytes(self.max)]
    }
}

/// Converts between weights and levels.
#[derive(Clone, Copy)]
struct Scale {
    min: f32,
    max: f32,
    step: f32,
}

impl Scale {
    #[inline(always)]
    fn new(range: WeightRange, levels: usize) -> Scale {
        let [min, max] = range.ends();
        // The step is a little too large, so that the last level reaches the maximum in spite of rounding errors.
        let step = (max - min) * ((1.0 + 4.0 * f32::EPSILON) / (levels - 1) as f32);
        Scale { min, max, step: if min < max { step.max(f32::MIN_POSITIVE) } else { 0.0 } }
    }

    #[inline(always)]
    fn weight(self, level: f32) -> f32 {
        let weight = self.min + self.step * level;
        if weight < self.max { weight } else { self.max }
    }

    /// Returns the lowest level whose weight is at least `weight`. It is meaningless if the range is not finite.
    fn level(self, weight: f32, levels: usize) -> usize {
        let estimate = ((weight - self.min) / self.step) as u8;
        let mut level = usize::from(estimate) + usize::from(self.weight(f32::from(estimate)) < weight);
        // The estimate can be wrong because of rounding errors.
        while level + 1 < levels && self.weight(level as f32) < weight {
            level += 1;
        }
        level = level.min(levels - 1);
        while level > 0 && self.weight((level - 1) as f32) >= weight {
            level -= 1;
        }
        level
    }

    /// Returns an upper bound of `factor * weight`, as it is computed in `f32`, for the weights of a level.
    #[inline(always)]
    fn bound(self, factor: f32, level: f32) -> f32 {
        factor * self.weight(level - if factor < 0.0 { 1.0 } else { 0.0 })
    }

    /// Returns a faster form of [`Scale::bound`] for the bytes of a full list, which rounds differently.
    #[inline(always)]
    fn line(self, factor: f32) -> Line {
        let slope = factor * self.step;
        Line { intercept: factor * self.min - slope * if factor < 0.0 { 2.0 } else { 1.0 }, slope }
    }
}

#[derive(Clone, Copy)]
struct Line {
    intercept: f32,
    slope: f32,
}

impl Line {
    #[inline(always)]
    fn at(self, code: u8) -> f32 {
        // A branch would be mispredicted.
        let mask = if code == 0 { 0 } else { u32::MAX };
        f32::from_bits(self.intercept.to_bits() & mask) + self.slope * f32::from(code)
    }
}

/// What must be known of a list's weights before it can be written.
#[derive(Clone, Copy)]
pub(super) struct ListSummary {
    len: usize,
    min: f32,
    max: f32,
}

impl ListSummary {
    pub(super) const EMPTY: ListSummary = ListSummary { len: 0, min: f32::INFINITY, max: f32::NEG_INFINITY };

    /// Accounts for one more weight. NaN makes the range infinite.
    #[inline]
    pub(super) fn add(&mut self, weight: f32) {
        self.len += 1;
        self.min = self.min.min(weight);
        self.max = self.max.max(if weight.is_nan() { f32::INFINITY } else { weight });
    }

    /// Returns the size of the list in bytes.
    pub(super) fn size(&self) -> usize {
        size_of_list(self.len)
    }

    pub(super) fn range(&self) -> WeightRange {
        WeightRange::new(self.min, self.max)
    }

    /// Returns a writer that puts the list at `start`.
    pub(super) fn writer(&self, start: usize) -> ListWriter {
        let is_full = self.size() == WINDOW_SLOTS;
        let scale = Scale::new(self.range(), if is_full { FULL_LEVELS } else { SHORT_LEVELS });
        ListWriter { scale, is_full, position: start }
    }
}

/// Writes one list into bytes that are zero.
pub(super) struct ListWriter {
    scale: Scale,
    is_full: bool,
    /// The start of a full list, or the end of what was written of a short one.
    position: usize,
}

impl ListWriter {
    /// Adds a slot. Its offset must be higher than all previous ones.
    #[inline]
    pub(super) fn push(&mut self, bytes: &mut [u8], offset: usize, weight: f32) {
        if self.is_full {
            bytes[self.position + offset] = self.scale.level(weight, FULL_LEVELS) as u8 + 1;
        } else {
            let posting = (offset << LEVEL_BITS | self.scale.level(weight, SHORT_LEVELS)) as u16;
            bytes[self.position..][..2].copy_from_slice(&posting.to_le_bytes());
            self.position += 2;
        }
    }
}

fn size_of_list(len: usize) -> usize {
    if len < FULL_LEN_MIN { 2 * len } else { WINDOW_SLOTS }
}

/// A posting list in either form.
#[derive(Clone, Copy, Debug)]
pub(super) struct List<'a> {
    pub(super) range: WeightRange,
    pub(super) bytes: &'a [u8],
}

enum Form<'a> {
    Short(&'a [[u8; 2]]),
    Full(&'a [u8; WINDOW_SLOTS]),
}

impl<'a> List<'a> {
    /// Checks a list that was read from a file.
    pub(super) fn is_valid(&self) -> bool {
        match self.form() {
            Form::Full(_) => true,
            Form::Short(postings) => {
                size_of_list(postings.len()) == self.bytes.len()
                    && postings.is_sorted_by(|a, b| offset_of(*a) < offset_of(*b))
            }
        }
    }

    #[inline(always)]
    fn form(&self) -> Form<'a> {
        self.bytes.try_into().map_or(Form::Short(self.bytes.as_chunks().0), Form::Full)
    }

    #[inline(always)]
    pub(super) fn is_full(&self) -> bool {
        matches!(self.form(), Form::Full(_))
    }

    /// Returns the number of entries, which is that of the window's slots for a full list.
    #[inline(always)]
    pub(super) fn len(&self) -> usize {
        if self.is_full() { WINDOW_SLOTS } else { self.bytes.len() / 2 }
    }

    /// Returns the offsets of a short list, and nothing for a full one.
    #[inline(always)]
    pub(super) fn short_offsets(&self) -> impl Iterator<Item = usize> + use<'a> {
        let postings = if let Form::Short(postings) = self.form() { postings } else { &[] };
        postings.iter().map(|posting| offset_of(*posting))
    }

    /// Prefetches the beginning of the list, for which the processor's own prefetching would come too late.
    #[inline(always)]
    pub(super) fn prefetch(&self, lines_max: usize) {
        prefetch(self.bytes.as_ptr(), (self.bytes.len() / 64 + 2).min(lines_max));
    }

    /// Adds the slots of the list to `set`.
    #[inline(always)]
    pub(super) fn mark(&self, set: &mut Offsets) {
        match self.form() {
            Form::Short(_) => self.short_offsets().for_each(|offset| set[offset / 64] |= 1 << (offset % 64)),
            Form::Full(codes) => {
                for (word, codes) in set.iter_mut().zip(codes.as_chunks().0) {
                    *word |= word_of(codes, |code| code != 0);
                }
            }
        }
    }

    /// Appends the list in its present form, but only with the slots in `set`. It appends nothing if it has none of them.
    pub(super) fn encode(&self, set: &Offsets, out: &mut Vec<u8>) {
        match self.form() {
            Form::Short(postings) => {
                for run in postings.split(|posting| !contains(set, offset_of(*posting))) {
                    out.extend_from_slice(run.as_flattened());
                }
            }
            Form::Full(_) if self.count_in(set) == 0 => {}
            Form::Full(codes) => out.extend((0..WINDOW_SLOTS).map(|at| codes[at] * u8::from(contains(set, at)))),
        }
    }

    /// Counts the slots of the list that are in `set`.
    pub(super) fn count_in(&self, set: &Offsets) -> usize {
        match self.form() {
            Form::Short(_) => self.short_offsets().filter(|offset| contains(set, *offset)).count(),
            Form::Full(codes) => {
                let words = set.iter().zip(codes.as_chunks().0).filter(|(word, _)| **word != 0);
                words.map(|(word, codes)| (word & word_of(codes, |code| code != 0)).count_ones() as usize).sum()
            }
        }
    }

    /// Adds an upper bound of `factor * weight` to the sum of each slot in the list. It may be too low by a few rounding
    /// errors.
    #[inline(always)]
    pub(super) fn add_bounds(&self, factor: f32, sums: &mut [f32; WINDOW_SLOTS]) {
        match self.form() {
            Form::Short(postings) => {
                let scale = Scale::new(self.range, SHORT_LEVELS);
                let mut bounds = [0.0; SHORT_LEVELS];
                for (level, bound) in bounds.iter_mut().enumerate() {
                    *bound = scale.bound(factor, level as f32);
                }
                for posting in postings {
                    sums[offset_of(*posting)] += bounds[level_of(*posting)];
                }
            }
            Form::Full(codes) => {
                const BYTES_AHEAD: usize = 1_024;
                let line = Scale::new(self.range, FULL_LEVELS).line(factor);
                for (sums, codes) in sums.as_chunks_mut::<64>().0.iter_mut().zip(codes.as_chunks::<64>().0) {
                    prefetch(codes.as_ptr().wrapping_add(BYTES_AHEAD), 1);
                    for (sum, code) in sums.iter_mut().zip(codes) {
                        *sum += line.at(*code);
                    }
                }
            }
        }
    }

    /// Adds the same as [`List::add_bounds`], but only to the sums of these offsets.
    #[inline(always)]
    pub(super) fn add_bounds_at(&self, factor: f32, sums: &mut [(u32, f32)]) {
        match self.form() {
            Form::Short(_) => sums.iter_mut().for_each(|(offset, sum)| *sum += self.bound(factor, *offset as usize)),
            Form::Full(codes) => {
                let line = Scale::new(self.range, FULL_LEVELS).line(factor);
                sums.iter().for_each(|(offset, _)| prefetch(&codes[*offset as usize % WINDOW_SLOTS], 1));
                sums.iter_mut().for_each(|(offset, sum)| *sum += line.at(codes[*offset as usize % WINDOW_SLOTS]));
            }
        }
    }

    /// Returns an upper bound of `factor * weight` for one slot that allows for rounding, or 0 if the slot is not in the list.
    #[inline(always)]
    pub(super) fn bound(&self, factor: f32, offset: usize) -> f32 {
        match self.form() {
            Form::Short(postings) => match postings.binary_search_by_key(&offset, |posting| offset_of(*posting)) {
                Ok(at) => Scale::new(self.range, SHORT_LEVELS).bound(factor, level_of(postings[at]) as f32),
                Err(_) => 0.0,
            },
            Form::Full(codes) => match codes[offset].checked_sub(1) {
                Some(level) => Scale::new(self.range, FULL_LEVELS).bound(factor, f32::from(level)),
                None => 0.0,
            },
        }
    }
}

#[inline(always)]
fn offset_of(posting: [u8; 2]) -> usize {
    usize::from(u16::from_le_bytes(posting) >> LEVEL_BITS)
}

#[inline(always)]
fn level_of(posting: [u8; 2]) -> usize {
    usize::from(u16::from_le_bytes(posting)) % SHORT_LEVELS
}

#[inline(always)]
pub(super) fn contains(set: &Offsets, offset: usize) -> bool {
    set[offset / 64] >> (offset % 64) & 1 == 1
}

#[inline(always)]
pub(super) fn len_of(set: &Offsets) -> usize {
    set.iter().map(|word| word.count_ones() as usize).sum()
}

/// Returns a word with a bit for each item that passes the test.
#[inline(always)]
pub(super) fn word_of<T: Copy>(items: &[T; 64], test: impl Fn(T) -> bool) -> u64 {
    let mut word = 0;
    for (bit, item) in items.iter().enumerate() {
        word |= u64::from(test(*item)) << bit;
    }
    word
}
