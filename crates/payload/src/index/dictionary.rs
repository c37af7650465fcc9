//! From values, as bytes of the same order, to the slots that have them.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};

use quiver_paging::checkpoint::{CheckpointError, PartReader, PartWriter, Stored, array};
use quiver_paging::pager::{Fill, Placement, Ragged, Usage};
use roaring::RoaringBitmap;

use super::pairs::{Pair, Pairs, Seek};
use quiver_text::FuzzyWord;

/// A value with more slots gets a set, which takes some hundred bytes, and is always in memory.
const FEW_MAX: usize = 32;
/// No slot has this bit. With it, a list's only item is the position of a set.
const SET: u32 = 1 << 31;

/// The slots that have a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Posting<'a> {
    /// Ascending.
    Few(&'a [u32]),
    Many(&'a RoaringBitmap),
}

impl Posting<'_> {
    pub(super) fn len(self) -> u64 {
        match self {
            Posting::Few(slots) => slots.len() as u64,
            Posting::Many(slots) => slots.len(),
        }
    }

    /// The slots among `within`.
    pub(super) fn within(self, within: &RoaringBitmap) -> RoaringBitmap {
        match self {
            Posting::Few(slots) => slots.iter().filter(|slot| within.contains(**slot)).collect(),
            Posting::Many(slots) => slots & within,
        }
    }

    /// Number of the slots among `within`.
    pub(super) fn len_within(self, within: &RoaringBitmap) -> u64 {
        match self {
            Posting::Few(slots) => slots.iter().filter(|slot| within.contains(**slot)).count() as u64,
            Posting::Many(slots) => slots.intersection_len(within),
        }
    }
}

/// The slots of all of `postings`.
///
/// Those of short ones are collected and added together: a union with a set per unique value would be much slower.
pub(super) fn union<'a>(postings: impl Iterator<Item = Posting<'a>>) -> RoaringBitmap {
    let mut union = RoaringBitmap::new();
    let mut few = Vec::new();
    for posting in postings {
        match posting {
            Posting::Few(slots) => few.extend_from_slice(slots),
            Posting::Many(slots) => union |= slots,
        }
    }
    union | set_of(few)
}

/// Builds a set from slots in any order.
pub(super) fn set_of(mut slots: Vec<u32>) -> RoaringBitmap {
    /// Sorting and inserting a slot costs as much as converting this many bytes of a bitmap.
    const BYTES_PER_SORTED: usize = 64;
    let byte_count = slots.iter().max().map_or(0, |last| *last as usize / 8 + 1);
    if slots.len() * BYTES_PER_SORTED <= byte_count {
        slots.sort_unstable();
        return slots.into_iter().collect();
    }
    let mut bytes = vec![0_u8; byte_count];
    slots.into_iter().for_each(|slot| bytes[slot as usize / 8] |= 1 << (slot % 8));
    RoaringBitmap::from_lsb0_bytes(0, &bytes)
}

/// Values with their slots. Every value has a small number as long as some slot has it.
#[derive(Debug)]
pub(super) struct Dictionary {
    /// By number.
    keys: Ragged<u8>,
    /// The [`prefix`] and the number of each value, in their order.
    order: Pairs,
    /// By number.
    postings: Ragged<u32>,
    sets: Vec<RoaringBitmap>,
    /// Positions in `sets` that no value has.
    free_sets: Vec<u32>,
    /// What the sets took when they were last visited, and how many slots were added to them or removed since.
    set_bytes: AtomicU64,
    changed_count: AtomicU64,
    /// The number of additions to sets since the memory was last checked.
    unchecked_count: usize,
    /// Whether slots were left out because the memory was exhausted.
    pub(super) is_incomplete: bool,
    len: usize,
}

/// The first 8 bytes, which decide most comparisons without reading the value.
fn prefix(key: &[u8]) -> u64 {
    u64::from_be_bytes(array(key))
}

impl Dictionary {
    pub(super) fn new(placement: &Placement) -> Dictionary {
        Dictionary {
            keys: Ragged::new(8, placement),
            order: Pairs::new(placement),
            postings: Ragged::new(1, placement),
            sets: Vec::new(),
            free_sets: Vec::new(),
            set_bytes: AtomicU64::new(0),
            changed_count: AtomicU64::new(0),
            unchecked_count: 0,
            is_incomplete: false,
            len: 0,
        }
    }

    pub(super) fn placement(&self) -> &Placement {
        self.keys.placement()
    }

    /// Where `key` is or would be, and its number.
    fn find(&self, key: &[u8]) -> (Seek, Option<u32>) {
        let prefix = prefix(key);
        let at = self.order.seek(|pair| pair.key < prefix || (pair.key == prefix && self.key(pair.number) < key));
        let found = self.order.get(at).filter(|pair| pair.key == prefix && self.key(pair.number) == key);
        (at, found.map(|pair| pair.number))
    }

    /// The number of `key`, which is added if it is new. Then it has to get a slot.
    pub(super) fn intern(&mut self, key: &[u8]) -> u32 {
        let (at, found) = self.find(key);
        found.unwrap_or_else(|| {
            let number = self.keys.add(key);
            self.order.insert(at, Pair { key: prefix(key), number });
            self.len += 1;
            number
        })
    }

    /// Adds a value to a dictionary that is being loaded. It is not found before [`Dictionary::sort_loaded`].
    pub(super) fn push_loaded(&mut self, key: &[u8]) -> Pair {
        Pair { key: prefix(key), number: self.keys.add(key) }
    }

    /// Takes the results of all calls of [`Dictionary::push_loaded`], and returns the number of each value. Equal values share one.
    pub(super) fn sort_loaded(&mut self, mut pairs: Vec<Pair>) -> Vec<u32> {
        let mut numbers: Vec<u32> = (0..pairs.len() as u32).collect();
        let order =
            |a: &Pair, b: &Pair| { a.key }.cmp(&{ b.key }).then_with(|| self.key(a.number).cmp(self.key(b.number)));
        pairs.sort_unstable_by(order);
        pairs.dedup_by(|pair, kept| {
            let is_equal = order(pair, kept).is_eq();
            numbers[pair.number as usize] = if is_equal { kept.number } else { pair.number };
            is_equal
        });
        (0..).zip(&numbers).filter(|(own, shared)| own != *shared).for_each(|(own, _)| self.keys.remove(own));
        (self.order, self.len) = (Pairs::of_sorted(&pairs, self.placement()), pairs.len());
        numbers
    }

    /// Adds `slot` to the value of this number.
    pub(super) fn add_slot(&mut self, number: u32, slot: u32) {
        self.add_slots(number, &[slot]);
    }

    /// Adds the slots of pairs of a number and a slot, and empties these. The slots are larger than all that it has. Value by value,
    /// this takes a fraction of the time that it does slot by slot, where each is a cache miss and may move a list.
    pub(super) fn append(&mut self, pairs: &mut Vec<(u32, u32)>) {
        pairs.sort_unstable_by_key(|(number, slot)| u64::from(*number) << 32 | u64::from(*slot));
        pairs.dedup();
        let mut slots = Vec::new();
        for of_value in pairs.chunk_by(|pair, next| pair.0 == next.0) {
            slots.clear();
            slots.extend(of_value.iter().map(|(_, slot)| *slot));
            self.add_slots(of_value[0].0, &slots);
        }
        pairs.clear();
    }

    /// One slot, or several that ascend from above those that the value has.
    #[inline]
    fn add_slots(&mut self, number: u32, slots: &[u32]) {
        if self.is_incomplete {
            return;
        }
        *self.changed_count.get_mut() += slots.len() as u64;
        match self.postings.get(number) {
            [set @ SET..=u32::MAX] => self.sets[(set ^ SET) as usize].extend(slots),
            few if few.len() + slots.len() <= FEW_MAX => {
                if let Err(at) = few.binary_search(&slots[0]) {
                    self.postings.splice(number, at..at, slots);
                }
                return;
            }
            few => {
                let at = self.free_sets.pop().unwrap_or(self.sets.len() as u32);
                self.sets.resize_with(self.sets.len().max(at as usize + 1), RoaringBitmap::new);
                self.sets[at as usize] = few.iter().chain(slots).collect();
                self.postings.set(number, &[at | SET]);
            }
        }
        self.check_memory();
    }

    /// Sets cannot be spilled, and a single point can create a million of them, or make each of them double its capacity.
    #[inline]
    fn check_memory(&mut self) {
        const CHECK_INTERVAL: usize = 1_024;
        const BYTES_PER_ADDITION: usize = 512;
        self.unchecked_count = (self.unchecked_count + 1) % CHECK_INTERVAL;
        if self.unchecked_count == 0 {
            self.is_incomplete = self.placement().forbids_growth(CHECK_INTERVAL * BYTES_PER_ADDITION);
        }
    }

    /// Removes `slot` from the value of this number, and the value with its last slot.
    pub(super) fn drop(&mut self, number: u32, slot: u32) {
        *self.changed_count.get_mut() += 1;
        match self.postings.get(number) {
            [set @ SET..=u32::MAX] => {
                let (at, set) = (set ^ SET, &mut self.sets[(set ^ SET) as usize]);
                set.remove(slot);
                if !set.is_empty() {
                    return;
                }
                *set = RoaringBitmap::new();
                self.free_sets.push(at);
                self.postings.set(number, &[]);
            }
            few => {
                let Ok(at) = few.binary_search(&slot) else { return };
                self.postings.splice(number, at..at + 1, &[]);
            }
        }
        if self.postings.get(number).is_empty()
            && let (at, Some(_)) = self.find(self.key(number))
        {
            self.order.remove(at);
            self.keys.remove(number);
            self.len -= 1;
        }
    }

    #[inline]
    pub(super) fn key(&self, number: u32) -> &[u8] {
        self.keys.get(number)
    }

    /// Returns the values with these numbers, faster than one by one.
    pub(super) fn keys(&self, numbers: impl IntoIterator<Item = u32>) -> impl Iterator<Item = &[u8]> {
        self.keys.get_each(numbers)
    }

    pub(super) fn number(&self, key: &[u8]) -> Option<u32> {
        self.find(key).1
    }

    /// Empty if no value has this number.
    pub(super) fn posting_of(&self, number: u32) -> Posting<'_> {
        self.posting_in(self.postings.get(number))
    }

    /// Returns the slots of all values with these numbers.
    pub(super) fn slots_of(&self, numbers: impl IntoIterator<Item = u32>) -> RoaringBitmap {
        union(self.postings.get_each(numbers).map(|list| self.posting_in(list)))
    }

    fn posting_in<'a>(&'a self, list: &'a [u32]) -> Posting<'a> {
        match list {
            [set @ SET..=u32::MAX] => Posting::Many(&self.sets[(set ^ SET) as usize]),
            few => Posting::Few(few),
        }
    }

    pub(super) fn posting(&self, key: &[u8]) -> Posting<'_> {
        self.number(key).map_or(Posting::Few(&[]), |number| self.posting_of(number))
    }

    /// Values with their slots, in the order of their numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Posting<'_>)> {
        let all = (0..self.number_bound()).map(|number| (self.key(number), self.posting_of(number)));
        all.filter(|(_, posting)| *posting != Posting::Few(&[]))
    }

    /// The slots of the values that begin with these bytes.
    pub(super) fn beginning_with(&self, first: &[u8]) -> RoaringBitmap {
        let numbers = self.order.iter_from(self.find(first).0).map(|pair| pair.number);
        self.slots_of(numbers.take_while(|number| self.key(*number).starts_with(first)))
    }

    /// The numbers of the values that match a word with typos.
    pub(super) fn similar(&self, word: &FuzzyWord) -> Vec<u32> {
        word.search(|from| {
            let number = self.order.get(self.find(from).0)?.number;
            // Without this check, corrupted values could make the search go round in circles.
            let key = Some(self.key(number)).filter(|key| *key >= from)?;
            Some((str::from_utf8(key).ok()?, number))
        })
    }

    /// The first 8 bytes and the number of each value of which these are in `prefixes`, ascending.
    pub(super) fn with_prefixes(&self, prefixes: &RangeInclusive<u64>) -> impl Iterator<Item = Pair> + use<'_> {
        self.order.range(prefixes)
    }

    /// Number of distinct values.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// All numbers are below this.
    pub(super) fn number_bound(&self) -> u32 {
        self.keys.bound()
    }

    /// As [`Ragged::compact`].
    pub(super) fn compact(&mut self) -> bool {
        self.postings.truncate(self.keys.bound());
        self.keys.compact() || self.order.compact() || self.postings.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.keys.fill().max(self.order.fill()).max(self.postings.fill())
    }

    pub(super) fn usage(&self) -> Usage {
        /// Sets are visited again after a change for so many of their bytes: writers wait meanwhile.
        const BYTES_PER_CHANGE: u64 = 128;
        if self.changed_count.load(Ordering::Relaxed) * BYTES_PER_CHANGE > self.set_bytes.load(Ordering::Relaxed) {
            self.changed_count.store(0, Ordering::Relaxed);
            self.set_bytes.store(self.sets.iter().map(Usage::of_set).sum::<Usage>().memory_bytes, Ordering::Relaxed);
        }
        let sets = Usage::in_heap(self.set_bytes.load(Ordering::Relaxed) as usize + size_of_val(&*self.sets));
        self.keys.usage() + self.order.usage() + self.postings.usage() + sets
    }
}

impl Stored for Dictionary {
    fn save(&self, out: &mut PartWriter) {
        self.keys.save(out);
        self.order.save(out);
        self.postings.save(out);
        self.sets.save(out);
        self.free_sets.save(out);
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        self.keys.load(input)?;
        self.order.load(input)?;
        self.postings.load(input)?;
        self.sets.load(input)?;
        self.free_sets.load(input)?;
        self.len = self.order.len_of(&(0..=u64::MAX));
        // This lets `usage` visit the sets.
        *self.changed_count.get_mut() = 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quiver_paging::pager::{IndexFiles, Spill};

    use super::*;

    #[test]
    fn sets_stop_growing_within_a_point_if_the_memory_is_exhausted() {
        let spill = Spill::new(Box::new(|| i64::MAX), 0).with_exhaustion(Box::new(|| true));
        let files = IndexFiles { folder: std::env::temp_dir(), spill: Some(spill.into()) };
        let mut dictionary = Dictionary::new(&Placement::of_field(&files, false));
        let numbers: Vec<u32> = (0..10_000_u32).map(|value| dictionary.intern(&value.to_be_bytes())).collect();
        for slot in 0..=FEW_MAX as u32 {
            assert!(!dictionary.is_incomplete);
            numbers.iter().for_each(|number| dictionary.add_slot(*number, slot));
        }
        assert!(dictionary.is_incomplete && dictionary.sets.len() <= 4_096, "{}", dictionary.sets.len());
    }

    #[test]
    fn the_size_of_sets_follows_their_slots() {
        let mut dictionary = Dictionary::new(&Placement::default());
        let number = dictionary.intern(b"red");
        let sizes = [0..1_000, 1_000..1_001, 1_001..5_000].map(|slots| {
            slots.for_each(|slot| dictionary.add_slot(number, slot * 100));
            dictionary.usage().memory_bytes
        });
        assert!(sizes[1] == sizes[0] && sizes[2] >= sizes[0] + 2 * 4_000, "{sizes:?}");
    }

    /// Keys share their first 8 bytes, or differ only by zeros at their ends, and postings grow to sets and are emptied.
    #[test]
    fn it_agrees_with_a_map_of_sets() {
        let (mut dictionary, mut random) = (Dictionary::new(&Placement::default()), fastrand::Rng::with_seed(1));
        let mut map = BTreeMap::<Vec<u8>, BTreeSet<u32>>::new();
        let mut set_count = 0;
        for round in 0..200_000 {
            let key: Vec<u8> = (0..random.usize(..13)).map(|_| random.u8(..2)).collect();
            let (slot, is_growing) = (random.u32(..100), round / 25_000 % 2 == 0);
            if is_growing {
                let number = dictionary.intern(&key);
                dictionary.add_slot(number, slot);
                map.entry(key.clone()).or_default().insert(slot);
            } else if let Some(slot) = map.get_mut(&key).and_then(BTreeSet::pop_first) {
                dictionary.drop(dictionary.number(&key).unwrap(), slot);
                if map[&key].is_empty() {
                    map.remove(&key);
                }
            }
            let posting = dictionary.posting(&key);
            set_count += usize::from(matches!(posting, Posting::Many(_)));
            assert!(union([posting].into_iter()).iter().eq(map.get(&key).into_iter().flatten().copied()));
            if round % 1_000 == 0 {
                dictionary.compact();
                let longer = map.iter().filter(|(other, _)| other.starts_with(&key));
                assert_eq!(dictionary.beginning_with(&key), longer.flat_map(|(_, slots)| slots).collect());
                let keys: BTreeSet<&[u8]> = dictionary.iter().map(|(key, _)| key).collect();
                assert!(keys.into_iter().eq(map.keys()) && dictionary.len() == map.len());
            }
        }
        assert!(set_count > 10_000, "{set_count}");
    }
}
