//! Values in order: ranges, and slots in the order of their values.
//!
//! Values are encoded as `u64` keys of the same order; see [`Key`].

use std::ops::RangeInclusive;

use quiver_model::datetime::Timestamp;
use quiver_model::filter::Range;
use quiver_model::number::Number;
use quiver_paging::checkpoint::{CheckpointError, PartReader, PartWriter, Stored};
use quiver_paging::pager::{Fill, Placement, Usage};
use roaring::RoaringBitmap;

use super::column::Column;
use super::dictionary::set_of;
use super::pairs::{Pair, Pairs};
use super::zones::Zones;

/// A value as an integer of the same order.
pub(super) type Key = u64;

const SIGN: u64 = 1 << 63;

pub(super) fn key_of_integer(value: i64) -> Key {
    value.cast_unsigned() ^ SIGN
}

pub(super) fn integer_of_key(key: Key) -> i64 {
    (key ^ SIGN).cast_signed()
}

/// 0 and -0 have one key: ranges and orders do not distinguish them.
pub(super) fn key_of_float(value: f64) -> Key {
    let bits = if value == 0.0 { 0 } else { value.to_bits() };
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) fn float_of_key(key: Key) -> f64 {
    f64::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN })
}

/// The keys of the integers in `range`.
pub(super) fn keys_of_integers(range: &Range<Number>) -> Option<RangeInclusive<Key>> {
    // Each bound divides the integers into two parts.
    let first = |is_beyond: &dyn Fn(Number) -> bool| first_key(|key| is_beyond(integer_of_key(key).into()));
    let mut keys = Bounds::new();
    if let Some(bound) = range.gt {
        keys.from(first(&|value| value > bound)?);
    }
    if let Some(bound) = range.gte {
        keys.from(first(&|value| value >= bound)?);
    }
    if let Some(bound) = range.lt {
        keys.below(first(&|value| value >= bound))?;
    }
    if let Some(bound) = range.lte {
        keys.below(first(&|value| value > bound))?;
    }
    keys.finish()
}

/// The keys of the floats in `range`: those surely in it, and those possibly in it. An integer has the key of the
/// nearest float, which may be on the other side of a bound.
pub(super) fn keys_of_floats(range: &Range<Number>) -> [Option<RangeInclusive<Key>>; 2] {
    /// From here on some integers are not exact as floats.
    const GAPS_FROM: f64 = 9_007_199_254_740_992.0;
    [true, false].map(|is_sure| {
        let is_left_out = |bound: f64, is_strict| if bound.abs() < GAPS_FROM { is_strict } else { is_sure };
        let mut keys = Bounds::new();
        for (bound, is_strict) in [(range.gt, true), (range.gte, false)] {
            if let Some(bound) = bound.map(Number::as_f64) {
                keys.from(key_of_float(bound).saturating_add(is_left_out(bound, is_strict).into()));
            }
        }
        for (bound, is_strict) in [(range.lt, true), (range.lte, false)] {
            if let Some(bound) = bound.map(Number::as_f64) {
                keys.to(key_of_float(bound).saturating_sub(is_left_out(bound, is_strict).into()));
            }
        }
        keys.finish()
    })
}

/// The keys of the instants in `range`.
pub(super) fn keys_of_instants(range: &Range<Timestamp>) -> Option<RangeInclusive<Key>> {
    let key = |bound: &Timestamp| key_of_integer(bound.0);
    let mut keys = Bounds::new();
    if let Some(bound) = &range.gt {
        keys.from(key(bound).checked_add(1)?);
    }
    if let Some(bound) = &range.gte {
        keys.from(key(bound));
    }
    if let Some(bound) = &range.lt {
        keys.below(Some(key(bound)))?;
    }
    if let Some(bound) = &range.lte {
        keys.below(key(bound).checked_add(1))?;
    }
    keys.finish()
}

struct Bounds {
    first: Key,
    last: Key,
}

impl Bounds {
    fn new() -> Bounds {
        Bounds { first: 0, last: Key::MAX }
    }

    fn from(&mut self, first: Key) {
        self.first = self.first.max(first);
    }

    fn to(&mut self, last: Key) {
        self.last = self.last.min(last);
    }

    /// Restricts to keys below `end`, if given. Returns `None` if there are none.
    fn below(&mut self, end: Option<Key>) -> Option<()> {
        if let Some(end) = end {
            self.to(end.checked_sub(1)?);
        }
        Some(())
    }

    fn finish(self) -> Option<RangeInclusive<Key>> {
        (self.first <= self.last).then_some(self.first..=self.last)
    }
}

/// The first key beyond a bound, if there is one.
fn first_key(is_beyond: impl Fn(Key) -> bool) -> Option<Key> {
    if !is_beyond(Key::MAX) {
        return None;
    }
    let (mut low, mut high) = (0, Key::MAX);
    while low < high {
        let middle = low + (high - low) / 2;
        if is_beyond(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Some(low)
}

/// Slots in the order of their values, and the values of each slot.
#[derive(Debug)]
pub(super) struct Ordered {
    pairs: Pairs,
    column: Column<Key>,
    zones: Zones,
}

impl Stored for Ordered {
    fn save(&self, out: &mut PartWriter) {
        self.pairs.save(out);
        self.column.save(out);
        // An end of a zone may be the value of a deleted point. Only such zones are computed again, because writers wait meanwhile.
        self.zones.save(out, |first, (smallest, largest)| {
            let slots = first..=first + (Zones::SLOTS - 1);
            let exists = |key: Key| {
                let next = self.pairs.get(self.pairs.seek(|other| other < Pair { key, number: first }));
                next.is_some_and(|pair| pair <= Pair { key, number: *slots.end() })
            };
            if exists(smallest) && exists(largest) {
                return (smallest, largest);
            }
            let keys = slots.flat_map(|slot| self.column.get(slot));
            keys.fold((Key::MAX, Key::MIN), |(smallest, largest), key| (smallest.min(*key), largest.max(*key)))
        });
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        self.pairs.load(input)?;
        self.column.load(input)?;
        self.zones.load(input)
    }
}

impl Ordered {
    pub(super) fn new(placement: &Placement) -> Ordered {
        Ordered { pairs: Pairs::new(placement), column: Column::new(placement), zones: Zones::default() }
    }

    /// Restores the pairs from `column`, where the keys of a slot are ascending and distinct.
    pub(super) fn restore(column: Column<Key>) -> Ordered {
        let of_slot = |slot| column.get(slot).iter().map(move |key| Pair { key: *key, number: slot });
        let mut pairs: Vec<Pair> = column.slots().flat_map(of_slot).collect();
        let mut zones = Zones::default();
        pairs.iter().for_each(|pair| zones.add(pair.number, pair.key));
        pairs.sort_unstable();
        Ordered { pairs: Pairs::of_sorted(&pairs, column.placement()), column, zones }
    }

    /// Sets the values of `slot`, which has none yet. Equal ones count once.
    pub(super) fn put(&mut self, slot: u32, mut keys: Vec<Key>) {
        keys.sort_unstable();
        keys.dedup();
        for pair in keys.iter().map(|key| Pair { key: *key, number: slot }) {
            self.pairs.insert(self.pairs.seek(|other| other < pair), pair);
            self.zones.add(slot, pair.key);
        }
        self.column.put(slot, &keys);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        for pair in self.column.take(slot).into_iter().map(|key| Pair { key, number: slot }) {
            let at = self.pairs.seek(|other| other < pair);
            if self.pairs.get(at) == Some(pair) {
                self.pairs.remove(at);
            }
        }
    }

    /// Ascending.
    #[inline]
    pub(super) fn keys_of(&self, slot: u32) -> &[Key] {
        self.column.get(slot)
    }

    /// Number of pairs of value and slot in `keys`.
    pub(super) fn len_of(&self, keys: &RangeInclusive<Key>) -> usize {
        self.pairs.len_of(keys)
    }

    /// Whether no slot has several values.
    pub(super) fn is_single(&self) -> bool {
        self.column.several().next().is_none()
    }

    /// Slots among `within` with a value in `keys`: from the pairs if they are few, one by one if `within` is small,
    /// else by a scan of the column.
    pub(super) fn range(&self, keys: &RangeInclusive<Key>, within: &RoaringBitmap) -> RoaringBitmap {
        /// Looking up a pair or a slot costs as much as scanning this many values.
        const SCANNED_PER_LOOKUP: usize = 16;
        let (pairs, slots) = (self.len_of(keys), usize::try_from(within.len()).unwrap_or(usize::MAX));
        let picked_max = self.column.len() / SCANNED_PER_LOOKUP;
        let (first, width) = (*keys.start(), keys.end().wrapping_sub(*keys.start()));
        let passes = |key: Key| key.wrapping_sub(first) <= width;
        if slots.min(pairs) == 0 {
            RoaringBitmap::new()
        } else if slots <= pairs && slots <= picked_max {
            let mut found = Vec::new();
            self.column.each_of(within, |slot, keys| {
                if keys.iter().any(|key| passes(*key)) {
                    found.push(slot);
                }
            });
            RoaringBitmap::from_sorted_iter(found).unwrap_or_default()
        } else if pairs <= picked_max {
            set_of(self.pairs.range(keys).map(|pair| pair.number).collect()) & within
        } else {
            self.column.scan(passes, |slot| self.zones.verdict(slot, keys)) & within
        }
    }

    /// Pairs of value and slot in `keys`, ascending.
    pub(super) fn iter(&self, keys: &RangeInclusive<Key>) -> impl DoubleEndedIterator<Item = (Key, u32)> + use<'_> {
        self.pairs.range(keys).map(|pair| (pair.key, pair.number))
    }

    /// As [`Column::compact`].
    pub(super) fn compact(&mut self, end: u32) -> bool {
        self.zones.truncate(end);
        self.column.compact(end) || self.pairs.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.pairs.fill().max(self.column.fill())
    }

    pub(super) fn usage(&self) -> Usage {
        self.pairs.usage() + self.column.usage() + self.zones.usage()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quiver_model::testing::{any_number, any_range};

    use super::*;

    #[test]
    fn keys_keep_the_order_of_values() {
        let integers = [i64::MIN, -2, -1, 0, 1, i64::MAX];
        assert!(integers.windows(2).all(|pair| key_of_integer(pair[0]) < key_of_integer(pair[1])));
        assert!(integers.iter().all(|value| integer_of_key(key_of_integer(*value)) == *value));
        let floats = [f64::MIN, -1.5, -f64::MIN_POSITIVE, 0.0, 1e-300, 1.5, f64::MAX];
        assert!(floats.windows(2).all(|pair| key_of_float(pair[0]) < key_of_float(pair[1])));
        assert!(floats.iter().all(|value| float_of_key(key_of_float(*value)) == *value));
        assert_eq!(key_of_float(-0.0), key_of_float(0.0));
    }

    proptest! {
        #[test]
        fn ranges_of_keys_contain_what_the_range_contains(range in any_range(any_number()), value in any_number()) {
            let has = |keys: &Option<RangeInclusive<Key>>, key| keys.as_ref().is_some_and(|keys| keys.contains(&key));
            let is_in = range.contains(&value);
            if let Number::Integer(integer) = value && let Ok(integer) = i64::try_from(integer) {
                prop_assert_eq!(has(&keys_of_integers(&range), key_of_integer(integer)), is_in);
            }
            let [sure, possible] = keys_of_floats(&range).map(|keys| has(&keys, key_of_float(value.as_f64())));
            prop_assert!(!sure || is_in);
            prop_assert!(possible || !is_in);
            // Where all integers are exact as floats, the keys are exact, too.
            let is_exact = |bound: Option<Number>| bound.is_none_or(|bound| bound.as_f64().abs() < (1_u64 << 53) as f64);
            prop_assert!(sure == possible || ![range.lt, range.lte, range.gt, range.gte].into_iter().all(is_exact));
        }
    }

    /// As those of a list are. It would take ten minutes to read the values of all slots for each.
    #[test]
    fn very_many_values_of_slots_with_several_are_found_one_by_one() {
        let (mut ordered, count) = (Ordered::new(&Placement::default()), 300_000);
        (0..count).for_each(|slot| ordered.put(slot, vec![slot.into(), (count + slot).into()]));
        let all: RoaringBitmap = (0..count).collect();
        for slot in 0..count {
            let key = Key::from(slot);
            assert!(ordered.range(&(key..=key), &all).iter().eq([slot]));
        }
    }

    #[test]
    fn a_range_of_growing_values_reads_only_the_blocks_at_its_ends() {
        let (mut ordered, count) = (Ordered::new(&Placement::default()), 10 * Zones::SLOTS);
        (0..count).for_each(|slot| ordered.put(slot, vec![slot.into()]));
        let (all, keys) = ((0..count).collect(), 1_500..=7_000);
        for mut ordered in [Ordered::restore(ordered.column), Ordered::new(&Placement::default())] {
            (ordered.column.len() as u32..count).for_each(|slot| ordered.put(slot, vec![slot.into()]));
            let read = (0..10).filter(|block| ordered.zones.verdict(block * Zones::SLOTS, &keys).is_none());
            assert!(read.eq([1, 6]));
            for (slot, key) in [(0, 2_000), (3_000, 9_000)] {
                ordered.remove(slot);
                ordered.put(slot, vec![key]);
            }
            ordered.remove(5_000);
            let expected = std::iter::once(0).chain((1_500..=7_000).filter(|slot| ![3_000, 5_000].contains(slot)));
            assert!(ordered.range(&keys, &all).iter().eq(expected));
        }
    }

    #[test]
    fn all_three_ways_through_a_range_agree() {
        let mut ordered = Ordered::new(&Placement::default());
        for slot in 0..1_000_u32 {
            ordered.put(slot, vec![u64::from(slot) % 100, 1_000 + u64::from(slot)]);
        }
        let all: RoaringBitmap = (0..1_000).collect();
        let few: RoaringBitmap = [1, 7, 107, 999].into_iter().collect();
        let slots = |ordered: &Ordered, keys, within| ordered.range(&keys, within).iter().collect::<Vec<_>>();
        assert_eq!(slots(&ordered, 7..=7, &all), (0..10).map(|n| n * 100 + 7).collect::<Vec<_>>());
        assert_eq!(slots(&ordered, 0..=99, &few), [1, 7, 107, 999]);
        assert_eq!(slots(&ordered, 7..=7, &few), [7, 107]);
        assert_eq!(slots(&ordered, 1_005..=1_900, &all).len(), 896);
        ordered.remove(7);
        assert_eq!(slots(&ordered, 7..=7, &few), [107]);
        assert_eq!(slots(&ordered, 2_000..=3_000, &all), [] as [u32; 0]);
    }
}
