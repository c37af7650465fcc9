//! The values of each slot.

use bytemuck::Pod;
use quiver_paging::checkpoint::{CheckpointError, PartReader, PartWriter, Stored};
use quiver_paging::pager::{Array, Cell, Fill, Placement, Ragged, Usage};
use quiver_simd::{Loop, widest};
use roaring::RoaringBitmap;

const WORD_BITS: usize = 64;
/// The number of slots in one part of a checkpoint.
const SLOTS_PER_PART: u32 = 8_192;

/// Distinct values per slot.
#[derive(Debug)]
pub(super) struct Column<T: Cell> {
    /// By slot: its one value, or the number of its list.
    values: Array<T>,
    /// A bit per slot: whether it has exactly one value.
    ones: Vec<u64>,
    /// Slots with at least two values.
    several: RoaringBitmap,
    lists: Ragged<T>,
}

impl<T: Cell + Pod + From<u32> + Into<u64>> Column<T> {
    pub(super) fn new(placement: &Placement) -> Column<T> {
        let (values, lists) = (Array::new(1, placement), Ragged::new(2, placement));
        Column { values, ones: Vec::new(), several: RoaringBitmap::new(), lists }
    }

    pub(super) fn placement(&self) -> &Placement {
        self.values.placement()
    }

    /// Sets the distinct values of `slot`, which has none yet.
    pub(super) fn put(&mut self, slot: u32, values: &[T]) {
        match values {
            [] => {}
            [value] => {
                let word = slot as usize / WORD_BITS;
                self.ones.resize(self.ones.len().max(word + 1), 0);
                self.ones[word] |= 1 << (slot as usize % WORD_BITS);
                self.values.set(slot, *value);
            }
            several => {
                self.several.insert(slot);
                self.values.set(slot, self.lists.add(several).into());
            }
        }
    }

    /// Removes and returns the values of `slot`.
    pub(super) fn take(&mut self, slot: u32) -> Vec<T> {
        let values = self.get(slot).to_vec();
        if self.several.remove(slot) {
            self.lists.remove(self.list_of(slot));
        } else if let Some(word) = self.ones.get_mut(slot as usize / WORD_BITS) {
            *word &= !(1 << (slot as usize % WORD_BITS));
        }
        values
    }

    /// The values of `slot`, in the order they were given.
    #[inline]
    pub(super) fn get(&self, slot: u32) -> &[T] {
        let at = slot as usize;
        if self.ones.get(at / WORD_BITS).is_some_and(|word| word >> (at % WORD_BITS) & 1 == 1) {
            self.values.items(slot, 1)
        } else if self.several.contains(slot) {
            self.lists.get(self.list_of(slot))
        } else {
            &[]
        }
    }

    /// Calls `show` with each of `slots` and its values, in ascending order. The values of scattered slots are cache misses, so they are
    /// prefetched.
    pub(super) fn each_of(&self, slots: &RoaringBitmap, mut show: impl FnMut(u32, &[T])) {
        const PREFETCHED_AHEAD: usize = 16;
        let mut listed = Vec::with_capacity(slots.len() as usize);
        slots.iter().for_each(|slot| listed.push(slot));
        for (nth, slot) in listed.iter().enumerate() {
            if let Some(later) = listed.get(nth + PREFETCHED_AHEAD) {
                self.values.prefetch(*later);
            }
            show(*slot, self.get(*slot));
        }
    }

    fn list_of(&self, slot: u32) -> u32 {
        self.values.get(slot).map_or(0, |number| number.into() as u32)
    }

    /// For each 64 slots: which have one value, and the values.
    #[inline(always)]
    fn words(&self) -> impl Iterator<Item = (u64, &[T])> {
        let values = |nth: usize| self.values.items((nth * WORD_BITS) as u32, WORD_BITS);
        self.ones.iter().enumerate().map(move |(nth, ones)| (*ones, values(nth)))
    }

    /// Calls `show` with every value of every slot.
    pub(super) fn each(&self, mut show: impl FnMut(T)) {
        for (ones, values) in self.words() {
            for (bit, value) in values.iter().enumerate() {
                if ones >> bit & 1 == 1 {
                    show(*value);
                }
            }
        }
        self.several().flat_map(|(_, values)| values).for_each(|value| show(*value));
    }

    /// Slots with values, ascending.
    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        (0..self.values.end()).filter(|slot| !self.get(*slot).is_empty())
    }

    /// Slots with several values.
    pub(super) fn several(&self) -> impl Iterator<Item = (u32, &[T])> {
        self.several.iter().map(|slot| (slot, self.lists.get(self.list_of(slot))))
    }

    /// About how many slots a scan reads.
    pub(super) fn len(&self) -> usize {
        self.values.end() as usize
    }

    /// Slots with some value that passes. `verdict` may know that all or none of the values pass in the 64 slots from a given one on,
    /// which are then not read.
    pub(super) fn scan(&self, passes: impl Fn(T) -> bool, verdict: impl Fn(u32) -> Option<bool>) -> RoaringBitmap {
        self.values.read_ahead();
        let bytes = widest(Scan { column: self, passes: &passes, verdict: &verdict });
        let mut found = RoaringBitmap::from_lsb0_bytes(0, &bytes);
        let several = self.several().filter(|(_, values)| values.iter().any(|value| passes(*value)));
        found.extend(several.map(|(slot, _)| slot));
        found
    }

    /// Gives back some of what removed values have left. No slot from `end` on has any. Returns whether there is more.
    pub(super) fn compact(&mut self, end: u32) -> bool {
        self.values.truncate(end);
        self.ones.truncate((end as usize).div_ceil(WORD_BITS));
        self.ones.shrink_to(2 * self.ones.len());
        self.lists.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.lists.fill()
    }

    pub(super) fn usage(&self) -> Usage {
        let sets = Usage::in_heap(size_of_val(&*self.ones)) + Usage::of_set(&self.several);
        self.values.usage() + self.lists.usage() + sets
    }
}

impl<T: Cell + Pod + From<u32> + Into<u64>> Stored for Column<T> {
    fn save(&self, out: &mut PartWriter) {
        let end = self.values.end();
        u64::from(end).save(out);
        for first in (0..end).step_by(SLOTS_PER_PART as usize) {
            out.part(|bytes| {
                for slot in first..end.min(first + SLOTS_PER_PART) {
                    // The array still has the values of removed slots.
                    let value = self.values.get(slot).filter(|_| !self.get(slot).is_empty());
                    bytes.extend_from_slice(bytemuck::bytes_of(&value.unwrap_or(T::zeroed())));
                }
            });
        }
        self.ones.save(out);
        self.several.save(out);
        self.lists.save(out);
    }

    fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        for _ in 0..input.read::<u64>()?.div_ceil(SLOTS_PER_PART.into()) {
            self.values.extend(&input.read::<Vec<T>>()?);
        }
        self.ones.load(input)?;
        self.several.load(input)?;
        self.lists.load(input)
    }
}

/// The slots with a single value that passes, as the bytes of a bitmap.
struct Scan<'a, T: Cell, F, V> {
    column: &'a Column<T>,
    passes: &'a F,
    verdict: &'a V,
}

impl<T: Cell + Pod, F: Fn(T) -> bool, V: Fn(u32) -> Option<bool>> Loop for Scan<'_, T, F, V> {
    type Output = Vec<u8>;

    #[inline(always)]
    fn run(self) -> Vec<u8> {
        let Scan { column, passes, verdict } = self;
        let mut bytes = Vec::with_capacity(column.ones.len() * size_of::<u64>());
        for (nth, ones) in column.ones.iter().enumerate() {
            let (first, mut word) = ((nth * WORD_BITS) as u32, 0);
            match verdict(first) {
                Some(true) => word = u64::MAX,
                None if *ones != 0 => {
                    for (bit, value) in column.values.items(first, WORD_BITS).iter().enumerate() {
                        word |= u64::from(passes(*value)) << bit;
                    }
                }
                _ => {}
            }
            bytes.extend((word & ones).to_le_bytes());
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_stored_removed_and_scanned() {
        let mut column = Column::new(&Placement::default());
        column.put(3, &[7_u64]);
        column.put(70, &[1, 9]);
        column.put(200, &[8]);
        column.put(5, &[]);
        assert_eq!((column.get(3), column.get(70), column.get(4)), ([7].as_slice(), [1, 9].as_slice(), [].as_slice()));
        assert_eq!(column.scan(|value| value >= 8, |_| None).iter().collect::<Vec<_>>(), [70, 200]);
        assert_eq!(column.scan(|value| value < 8, |_| None).iter().collect::<Vec<_>>(), [3, 70]);
        assert_eq!(column.scan(|value| value == 8, |first| Some(first == 0)).iter().collect::<Vec<_>>(), [3]);
        assert_eq!((column.take(200), column.take(70), column.take(1)), (vec![8], vec![1, 9], vec![]));
        assert_eq!(column.scan(|_| true, |_| None).iter().collect::<Vec<_>>(), [3]);
    }
}
