//! Sorted pairs of a key and a number, in blocks that are split when full: a B-tree of two levels, whose leaves may be in files.

use std::ops::RangeInclusive;

use bytemuck::{Pod, Zeroable};
use quiver_paging::pager::{Cell, Fill, Placement, Ragged, Usage};
use quiver_paging::stored_fields;

/// Pairs per block: small enough that insertions are cheap, large enough that there are few blocks.
const BLOCK_LEN_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Pod, Zeroable)]
#[repr(C, packed(4))]
pub(super) struct Pair {
    pub(super) key: u64,
    pub(super) number: u32,
}

// SAFETY: numbers.
unsafe impl Cell for Pair {}

/// Ascending by key. The order of those with equal keys is the caller's.
#[derive(Debug)]
pub(super) struct Pairs {
    lists: Ragged<Pair>,
    /// In their order. None is empty.
    blocks: Vec<Block>,
}

stored_fields!(Pairs: lists, blocks);

#[derive(Clone, Copy, Debug, Pod, Zeroable)]
#[repr(C)]
struct Block {
    last: Pair,
    list: u32,
    len: u32,
}

// SAFETY: it consists of numbers.
unsafe impl Cell for Block {}

/// A position between two pairs.
#[derive(Clone, Copy)]
pub(super) struct Seek {
    block: usize,
    entry: usize,
}

impl Pairs {
    pub(super) fn new(placement: &Placement) -> Pairs {
        Pairs { lists: Ragged::new(4, placement), blocks: Vec::new() }
    }

    /// Of pairs that are in order.
    pub(super) fn of_sorted(pairs: &[Pair], placement: &Placement) -> Pairs {
        let mut all = Pairs::new(placement);
        pairs.chunks(BLOCK_LEN_MAX).for_each(|block| all.add_block(all.blocks.len(), block));
        all
    }

    /// The position after all pairs that are before it.
    pub(super) fn seek(&self, is_before: impl Fn(Pair) -> bool) -> Seek {
        let block = self.blocks.partition_point(|block| is_before(block.last));
        Seek { block, entry: self.block(block).partition_point(|pair| is_before(*pair)) }
    }

    fn block(&self, nth: usize) -> &[Pair] {
        self.blocks.get(nth).map_or(&[], |block| self.lists.get(block.list))
    }

    /// The pair after a position.
    pub(super) fn get(&self, at: Seek) -> Option<Pair> {
        self.lists.item(self.blocks.get(at.block)?.list, at.entry)
    }

    pub(super) fn insert(&mut self, mut at: Seek, pair: Pair) {
        if at.block == self.blocks.len() {
            // Larger than all: at the end of the last block, so that ascending loads fill blocks.
            match self.blocks.last().map(|last| last.len as usize) {
                Some(len @ ..BLOCK_LEN_MAX) => at = Seek { block: at.block - 1, entry: len },
                _ => return self.add_block(at.block, &[pair]),
            }
        }
        self.splice(at, 0, &[pair]);
        if self.blocks[at.block].len as usize > BLOCK_LEN_MAX {
            let upper = self.block(at.block)[BLOCK_LEN_MAX / 2..].to_vec();
            self.splice(Seek { entry: BLOCK_LEN_MAX / 2, ..at }, upper.len(), &[]);
            self.add_block(at.block + 1, &upper);
        }
    }

    /// Removes the pair after a position, which has one.
    pub(super) fn remove(&mut self, at: Seek) {
        self.splice(at, 1, &[]);
        self.join(at.block);
        self.join(at.block.saturating_sub(1));
    }

    fn add_block(&mut self, nth: usize, pairs: &[Pair]) {
        let (last, len) = (pairs[pairs.len() - 1], pairs.len() as u32);
        self.blocks.insert(nth, Block { last, list: self.lists.add(pairs), len });
    }

    /// Replaces `count` pairs of one block.
    fn splice(&mut self, at: Seek, count: usize, pairs: &[Pair]) {
        let Block { list, len, .. } = self.blocks[at.block];
        self.lists.splice(list, at.entry..at.entry + count, pairs);
        let len = len as usize + pairs.len() - count;
        match len.checked_sub(1).and_then(|last| self.lists.item(list, last)) {
            Some(last) => self.blocks[at.block] = Block { last, list, len: len as u32 },
            None => self.lists.remove(self.blocks.remove(at.block).list),
        }
    }

    /// Makes one block of this one and the next if that is at most half full: the few pairs that stay of many would keep a
    /// block each.
    fn join(&mut self, first: usize) {
        if let Some(&[block, next]) = self.blocks.get(first..first + 2)
            && (block.len + next.len) as usize <= BLOCK_LEN_MAX / 2
        {
            let moved = self.block(first + 1).to_vec();
            self.splice(Seek { block: first + 1, entry: 0 }, moved.len(), &[]);
            self.splice(Seek { block: first, entry: block.len as usize }, 0, &moved);
        }
    }

    /// The pairs from a position on.
    pub(super) fn iter_from(&self, from: Seek) -> impl Iterator<Item = Pair> {
        self.between(from, Seek { block: self.blocks.len(), entry: 0 })
    }

    /// Pairs with a key in `keys`, ascending.
    pub(super) fn range(&self, keys: &RangeInclusive<u64>) -> impl DoubleEndedIterator<Item = Pair> + use<'_> {
        let (from, to) = self.bounds(keys);
        self.between(from, to)
    }

    fn between(&self, from: Seek, to: Seek) -> impl DoubleEndedIterator<Item = Pair> {
        (from.block..=to.block).flat_map(move |nth| {
            let block = self.block(nth);
            let first = if nth == from.block { from.entry } else { 0 };
            let end = if nth == to.block { to.entry } else { block.len() };
            block.get(first..end).unwrap_or_default().iter().copied()
        })
    }

    fn bounds(&self, keys: &RangeInclusive<u64>) -> (Seek, Seek) {
        (self.seek(|pair| pair.key < *keys.start()), self.seek(|pair| pair.key <= *keys.end()))
    }

    /// Number of pairs with a key in `keys`; reads lengths of blocks, not pairs.
    pub(super) fn len_of(&self, keys: &RangeInclusive<u64>) -> usize {
        let (from, to) = self.bounds(keys);
        let whole = self.blocks.get(from.block..to.block).unwrap_or_default();
        (whole.iter().map(|block| block.len as usize).sum::<usize>() + to.entry).saturating_sub(from.entry)
    }

    /// As [`Ragged::compact`].
    pub(super) fn compact(&mut self) -> bool {
        self.blocks.shrink_to(2 * self.blocks.len());
        self.lists.compact()
    }

    pub(super) fn fill(&self) -> Fill {
        self.lists.fill()
    }

    pub(super) fn usage(&self) -> Usage {
        self.lists.usage() + Usage::in_heap(self.blocks.capacity() * size_of::<Block>())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn insert(pairs: &mut Pairs, pair: Pair) {
        pairs.insert(pairs.seek(|other| other < pair), pair);
    }

    fn remove(pairs: &mut Pairs, pair: Pair) {
        pairs.remove(pairs.seek(|other| other < pair));
    }

    proptest! {
        #[test]
        fn pairs_are_an_ordered_set(ops in prop::collection::vec((any::<bool>(), 0..40_u64, 0..60_u32), 0..3_000), first in 0..40_u64, more in 0..40_u64) {
            let (mut pairs, mut set) = (Pairs::new(&Placement::default()), BTreeSet::new());
            for (is_put, key, number) in ops {
                let pair = Pair { key, number };
                if is_put && set.insert(pair) {
                    insert(&mut pairs, pair);
                } else if !is_put && set.remove(&pair) {
                    remove(&mut pairs, pair);
                }
            }
            prop_assert!(pairs.blocks.iter().all(|block| (1..=BLOCK_LEN_MAX).contains(&(block.len as usize))));
            for keys in [first..=first + more, 0..=u64::MAX, 50..=60, first..=first] {
                let want: Vec<_> = set.iter().filter(|pair| keys.contains(&{ pair.key })).copied().collect();
                prop_assert_eq!(pairs.range(&keys).collect::<Vec<_>>(), want.clone());
                prop_assert_eq!(pairs.range(&keys).rev().collect::<Vec<_>>(), want.iter().rev().copied().collect::<Vec<_>>());
                prop_assert_eq!(pairs.len_of(&keys), want.len());
            }
        }
    }

    /// As of points that come and go in the order of their times, of which one in a thousand stays.
    #[test]
    fn few_pairs_that_stay_of_many_take_little_memory() {
        let mut pairs = Pairs::new(&Placement::default());
        (0..200_000).for_each(|key| insert(&mut pairs, Pair { key, number: 0 }));
        (0..200_000).filter(|key| key % 1_000 != 0).for_each(|key| remove(&mut pairs, Pair { key, number: 0 }));
        assert!(pairs.range(&(0..=u64::MAX)).map(|pair| pair.key).eq((0..200).map(|n| n * 1_000)));
        assert!(pairs.usage().memory_bytes < 100_000, "{:?} for 200 pairs", pairs.usage());
    }
}
