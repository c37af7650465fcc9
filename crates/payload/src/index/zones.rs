//! The smallest and the largest key that each block of slots has ever had (a zone map).
//!
//! Keys such as timestamps and IDs often grow as points are added. A range of them then contains most blocks entirely or not at all.

use std::ops::RangeInclusive;

use quiver_paging::checkpoint::{CheckpointError, PartReader, PartWriter};
use quiver_paging::pager::Usage;

/// A block of slots, and the range of its keys.
pub struct Zone {
    pub slots: RangeInclusive<u32>,
    pub keys: RangeInclusive<u64>,
}

/// The range of each block. It is empty for a block that has had no key.
#[derive(Debug, Default)]
pub struct Zones(Vec<(u64, u64)>);

impl Zones {
    pub const SLOTS: u32 = 1_024;

    pub fn add(&mut self, slot: u32, key: u64) {
        let block = (slot / Self::SLOTS) as usize;
        self.0.resize(self.0.len().max(block + 1), (u64::MAX, u64::MIN));
        let (smallest, largest) = self.0[block];
        self.0[block] = (smallest.min(key), largest.max(key));
    }

    /// Returns the blocks that have had a key.
    pub fn iter(&self) -> impl Iterator<Item = Zone> {
        let zone = |(block, (smallest, largest)): (u32, &(u64, u64))| {
            let first = block * Self::SLOTS;
            Zone { slots: first..=first + (Self::SLOTS - 1), keys: *smallest..=*largest }
        };
        (0..).zip(&self.0).map(zone).filter(|zone| !zone.keys.is_empty())
    }

    /// Returns whether `keys` contains all keys in the block of `slot`, or none. It returns `None` if it may contain some.
    #[inline(always)]
    pub(super) fn verdict(&self, slot: u32, keys: &RangeInclusive<u64>) -> Option<bool> {
        let (smallest, largest) = self.0.get((slot / Self::SLOTS) as usize)?;
        let are_outside = largest < keys.start() || smallest > keys.end();
        if are_outside { Some(false) } else { (keys.contains(smallest) && keys.contains(largest)).then_some(true) }
    }

    /// Forgets the blocks from the slot `end` on.
    pub(super) fn truncate(&mut self, end: u32) {
        self.0.truncate(end.div_ceil(Self::SLOTS) as usize);
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::in_heap(size_of_val(&*self.0))
    }

    /// Saves the ranges that `narrow` returns for the first slot and the range of each block.
    pub(super) fn save(&self, out: &mut PartWriter, narrow: impl Fn(u32, (u64, u64)) -> (u64, u64)) {
        let zones = self.0.iter().zip(0..).map(|(zone, block)| narrow(block * Self::SLOTS, *zone));
        out.part(|bytes| bytes.extend(zones.flat_map(<[u64; 2]>::from).flat_map(u64::to_le_bytes)));
    }

    pub(super) fn load(&mut self, input: &mut PartReader<'_>) -> Result<(), CheckpointError> {
        self.0 = input.read::<Vec<u64>>()?.as_chunks::<2>().0.iter().map(|zone| (*zone).into()).collect();
        Ok(())
    }
}
