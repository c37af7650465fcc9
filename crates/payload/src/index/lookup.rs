//! A dictionary of values of one type, and the values of each slot.

use std::marker::PhantomData;
use std::sync::Arc;

use quiver_paging::checkpoint::array;
use quiver_paging::pager::{Fill, Placement, Usage};
use quiver_paging::stored_fields;
use roaring::RoaringBitmap;
use uuid::Uuid;

use super::column::Column;
use super::dictionary::{Dictionary, Posting, union};
use super::ordered::{integer_of_key, key_of_integer};

/// A value that a dictionary can have.
pub(super) trait Value {
    /// What it is looked up by.
    type Borrowed: ?Sized;
    /// Bytes that compare as the values do.
    fn encode(value: &Self::Borrowed) -> impl AsRef<[u8]>;
    fn decode(bytes: &[u8]) -> Self;
}

impl Value for Arc<str> {
    type Borrowed = str;
    fn encode(value: &str) -> impl AsRef<[u8]> {
        value
    }
    fn decode(bytes: &[u8]) -> Self {
        String::from_utf8_lossy(bytes).into()
    }
}

impl Value for i64 {
    type Borrowed = i64;
    fn encode(value: &i64) -> impl AsRef<[u8]> {
        key_of_integer(*value).to_be_bytes()
    }
    fn decode(bytes: &[u8]) -> Self {
        integer_of_key(u64::from_be_bytes(array(bytes)))
    }
}

impl Value for bool {
    type Borrowed = bool;
    fn encode(value: &bool) -> impl AsRef<[u8]> {
        [u8::from(*value)]
    }
    fn decode(bytes: &[u8]) -> Self {
        bytes != [0]
    }
}

impl Value for Uuid {
    type Borrowed = Uuid;
    fn encode(value: &Uuid) -> impl AsRef<[u8]> {
        value.as_bytes()
    }
    fn decode(bytes: &[u8]) -> Self {
        Uuid::from_bytes(array(bytes))
    }
}

#[derive(Debug)]
pub(super) struct Lookup<K> {
    pub(super) dictionary: Dictionary,
    column: Column<u32>,
    values: PhantomData<K>,
}

stored_fields!(Lookup<K> where K: dictionary, column);

impl<K: Value> Lookup<K> {
    pub(super) fn new(placement: &Placement) -> Lookup<K> {
        Lookup { dictionary: Dictionary::new(placement), column: Column::new(placement), values: PhantomData }
    }

    /// Sets the values of `slot`, which has none yet. Equal ones count once.
    pub(super) fn put<'q>(&mut self, slot: u32, keys: impl Iterator<Item = &'q K::Borrowed>)
    where
        K::Borrowed: 'q,
    {
        let numbers: Vec<u32> = keys.map(|key| self.dictionary.intern(K::encode(key).as_ref())).collect();
        numbers.iter().for_each(|number| self.dictionary.add_slot(*number, slot));
        self.put_numbers(slot, numbers);
    }

    /// The same for values that the dictionary has. The caller adds the slot to them there.
    pub(super) fn put_numbers(&mut self, slot: u32, mut numbers: Vec<u32>) {
        // Sorted: a point may have a million values, and the shard waits meanwhile.
        numbers.sort_unstable();
        numbers.dedup();
        self.column.put(slot, &numbers);
    }

    /// Removes the values of `slot`.
    pub(super) fn remove(&mut self, slot: u32) {
        for number in self.column.take(slot) {
            self.dictionary.drop(number, slot);
        }
    }

    pub(super) fn numbers_of(&self, slot: u32) -> &[u32] {
        self.column.get(slot)
    }

    pub(super) fn key(&self, number: u32) -> K {
        K::decode(self.dictionary.key(number))
    }

    pub(super) fn keys_of(&self, slot: u32) -> impl Iterator<Item = K> {
        self.column.get(slot).iter().map(|number| self.key(*number))
    }

    /// Returns each value of these slots, in the order of the slots.
    pub(super) fn keys_among(&self, slots: &RoaringBitmap) -> Vec<(u32, K)> {
        let mut numbers = Vec::with_capacity(slots.len() as usize);
        self.column.each_of(slots, |slot, of_slot| numbers.extend(of_slot.iter().map(|number| (slot, *number))));
        let (mut found, keys) =
            (Vec::with_capacity(numbers.len()), self.dictionary.keys(numbers.iter().map(|pair| pair.1)));
        found.extend(numbers.iter().zip(keys).map(|((slot, _), key)| (*slot, K::decode(key))));
        found
    }

    pub(super) fn posting(&self, key: &K::Borrowed) -> Posting<'_> {
        self.dictionary.posting(K::encode(key).as_ref())
    }

    /// Slots with one of `keys`.
    pub(super) fn any_of<'q>(&self, keys: impl Iterator<Item = &'q K::Borrowed>) -> RoaringBitmap
    where
        K::Borrowed: 'q,
    {
        union(keys.map(|key| self.posting(key)))
    }

    /// Slots among `indexed` with a value that is not in `keys`.
    pub(super) fn other_than<'q>(
        &self,
        keys: impl Iterator<Item = &'q K::Borrowed>,
        indexed: &RoaringBitmap,
    ) -> RoaringBitmap
    where
        K::Borrowed: 'q,
    {
        let mut numbers: Vec<u32> = keys.filter_map(|key| self.dictionary.number(K::encode(key).as_ref())).collect();
        // Sorted: there may be a million, and as many values in a slot.
        numbers.sort_unstable();
        let mut other = indexed - self.dictionary.slots_of(numbers.iter().copied());
        let is_other = |number: &u32| numbers.binary_search(number).is_err();
        let several = self.column.several().filter(|(_, of_slot)| of_slot.iter().any(is_other));
        other.extend(several.map(|(slot, _)| slot));
        other
    }

    /// The `values_max` most frequent values with their number of slots (among `within`), and of equally frequent ones
    /// the smaller, in any order. Values without a slot are left out.
    pub(super) fn most_frequent(
        &self,
        within: Option<&RoaringBitmap>,
        values_max: usize,
    ) -> impl Iterator<Item = (K, u64)> {
        let mut counts = self.counts(within);
        counts.retain(|(_, count)| *count > 0);
        if values_max == 0 {
            counts.clear();
        } else if counts.len() > values_max {
            // First by counts alone: reading keys causes cache misses, and most of them are not needed.
            let mut by_count: Vec<u32> = counts.iter().map(|(_, count)| *count).collect();
            let (_, least, _) = by_count.select_nth_unstable_by(values_max - 1, |a, b| b.cmp(a));
            let least = *least;
            let mut equals: Vec<(u32, u32)> = counts.iter().filter(|(_, count)| *count == least).copied().collect();
            counts.retain(|(_, count)| *count > least);
            let left = values_max - counts.len();
            if equals.len() > left {
                equals.select_nth_unstable_by(left, |a, b| self.dictionary.key(a.0).cmp(self.dictionary.key(b.0)));
                equals.truncate(left);
            }
            counts.extend(equals);
        }
        counts.into_iter().map(|(number, count)| (self.key(number), count.into()))
    }

    /// Numbers of values, ascending, with their number of slots (among `within`).
    fn counts(&self, within: Option<&RoaringBitmap>) -> Vec<(u32, u32)> {
        /// A posting costs as much as reading this many slots: it is a cache miss, and is intersected with a large set.
        const SLOTS_PER_POSTING: u64 = 64;
        const BUFFERED_MAX: usize = 16_384;
        let values = self.dictionary.len() as u64;
        let slots = within.map_or(self.column.len() as u64, RoaringBitmap::len);
        if slots / SLOTS_PER_POSTING > values {
            let numbers = 0..self.dictionary.number_bound();
            let postings = numbers.map(|number| (number, self.dictionary.posting_of(number)));
            // The number of slots fits into a `u32`.
            return match within {
                None => postings.map(|(number, posting)| (number, posting.len() as u32)).collect(),
                Some(within) => postings.map(|(number, posting)| (number, posting.len_within(within) as u32)).collect(),
            };
        }
        let mut counts = vec![0_u32; self.dictionary.number_bound() as usize];
        let mut count = |number: u32| {
            if let Some(count) = counts.get_mut(number as usize) {
                *count += 1;
            }
        };
        match within {
            Some(within) => {
                // Counting each value as soon as it is read would make the next read wait for it.
                let mut numbers = Vec::new();
                self.column.each_of(within, |_, of_slot| {
                    of_slot.iter().for_each(|number| numbers.push(*number));
                    if numbers.len() >= BUFFERED_MAX {
                        numbers.drain(..).for_each(&mut count);
                    }
                });
                numbers.into_iter().for_each(count);
            }
            None => self.column.each(count),
        }
        (0..).zip(counts).collect()
    }

    /// As [`Column::compact`].
    pub(super) fn compact(&mut self, end: u32) -> bool {
        self.column.compact(end) || self.dictionary.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.dictionary.fill().max(self.column.fill())
    }

    pub(super) fn usage(&self) -> Usage {
        self.dictionary.usage() + self.column.usage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(bitmap: &RoaringBitmap) -> Vec<u32> {
        bitmap.iter().collect()
    }

    #[test]
    fn numbers_of_values_without_slots_are_reused() {
        let mut lookup = Lookup::<Arc<str>>::new(&Placement::default());
        lookup.put(1, ["a", "b", "a"].into_iter());
        lookup.put(2, ["b"].into_iter());
        assert_eq!(lookup.keys_of(1).collect::<Vec<_>>(), ["a", "b"].map(Arc::from));
        assert_eq!(lookup.posting("b").len(), 2);
        lookup.remove(1);
        assert_eq!((lookup.posting("a").len(), lookup.dictionary.len()), (0, 1));
        lookup.put(3, ["c"].into_iter());
        assert_eq!(lookup.dictionary.number_bound(), 2, "the number of a is used again");
        assert_eq!(slots(&lookup.any_of(["b", "c", "x"].into_iter())), [2, 3]);
    }

    #[test]
    fn other_than_tests_each_value_of_a_slot() {
        let mut lookup = Lookup::<i64>::new(&Placement::default());
        lookup.put(1, [5].iter());
        lookup.put(2, [5, 6].iter());
        lookup.put(3, [6, 7].iter());
        lookup.put(4, [8].iter());
        let indexed = (1..=4).collect();
        assert_eq!(slots(&lookup.other_than([5].iter(), &indexed)), [2, 3, 4]);
        assert_eq!(slots(&lookup.other_than([5, 6].iter(), &indexed)), [3, 4]);
        assert_eq!(slots(&lookup.other_than([].iter(), &indexed)), [1, 2, 3, 4]);
    }

    /// It would take ten minutes to compare each value with all others.
    #[test]
    fn a_slot_and_a_list_may_have_very_many_values() {
        let (mut lookup, values) = (Lookup::<i64>::new(&Placement::default()), (0..1_000_000).collect::<Vec<i64>>());
        lookup.put(1, values.iter());
        lookup.put(2, [7, 1_000_000].iter());
        assert_eq!(slots(&lookup.other_than(values.iter(), &(1..=2).collect())), [2]);
    }

    #[test]
    fn both_ways_of_counting_agree() {
        let mut lookup = Lookup::<i64>::new(&Placement::default());
        for slot in 0..2_000_u32 {
            lookup.put(slot, [slot % 3, slot % 7].map(i64::from).iter());
        }
        let most_frequent = |within: Option<&RoaringBitmap>, values_max: usize| -> Vec<(i64, u64)> {
            let mut counts: Vec<_> = lookup.most_frequent(within, values_max).collect();
            counts.sort_unstable();
            counts
        };
        let counted = |within: &RoaringBitmap| most_frequent(Some(within), usize::MAX);
        let (many, few): (RoaringBitmap, RoaringBitmap) = ((0..2_000).collect(), (0..21).collect());
        assert_eq!(counted(&many), most_frequent(None, usize::MAX));
        assert_eq!(most_frequent(Some(&few), 4), [(0, 9), (1, 9), (2, 9), (3, 3)], "of equals the smaller");
        assert_eq!(most_frequent(Some(&few), 2), [(0, 9), (1, 9)]);
        assert_eq!(most_frequent(Some(&few), 0), []);
        // Of 21 slots: a third is 0, 1, 2 each by the first value; a seventh 0..7 by the second; both at once counts
        // once.
        assert_eq!(counted(&few), [(0, 9), (1, 9), (2, 9), (3, 3), (4, 3), (5, 3), (6, 3)]);
    }
}
