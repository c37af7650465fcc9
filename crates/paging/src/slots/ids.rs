//! From the id of a point to its slot and version, in 6 to 12 bytes per point: the table has only slots, and the slot table says
//! whose they are.
//!
//! Invariant: a slot is in the table only while it is live.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use quiver_model::{PointId, PointVersion, Slot};

use super::bitmap::Bitmap;
use super::table::Slots;
use crate::pager::Usage;

/// Where a point is and when it last changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PointLocation {
    pub slot: Slot,
    pub version: PointVersion,
}

/// The points of a shard.
#[derive(Debug)]
pub struct Ids {
    slots: Arc<Slots>,
    table: HashTable<Slot>,
    /// With a random seed, as callers choose the ids.
    hasher: RandomState,
    /// By slot: how much later than its vectors a point has changed. Empty as long as none has.
    later: Vec<u64>,
}

impl Ids {
    /// The points of the live slots, with the versions of their vectors. Of a point that was moving while a checkpoint was written, and
    /// so has two slots, the one with the later vectors.
    pub fn new(slots: Arc<Slots>) -> Ids {
        let (live, table) = (slots.live(), HashTable::new());
        let mut ids = Ids { slots, table, hasher: RandomState::new(), later: Vec::new() };
        ids.fill(&live, live.count());
        ids
    }

    /// The number of points.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// `None`: there is no such point.
    pub fn get(&self, id: &PointId) -> Option<PointLocation> {
        let slot = *self.table.find(self.hasher.hash_one(id), |slot| is_at(&self.slots, id, *slot))?;
        Some(self.point(slot).1)
    }

    /// Sets the location of the point whose slot this is. Returns its last slot.
    pub fn insert(&mut self, PointLocation { slot, version }: PointLocation) -> Option<Slot> {
        let Ids { slots, table, hasher, later } = self;
        let (id, vectors_version) = entry(slots, slot);
        if version != vectors_version && later.len() <= slot.index() {
            later.resize(slot.index() + 1, 0);
        }
        if let Some(later) = later.get_mut(slot.index()) {
            *later = version.wrapping_sub(vectors_version);
        }
        let hash = hasher.hash_one(&id);
        if let Some(known) = table.find_mut(hash, |known| is_at(slots, &id, *known)) {
            return Some(std::mem::replace(known, slot));
        }
        if table.len() == table.capacity() {
            self.rehash(self.len() + self.len() / 2 + 1);
        }
        self.table.insert_unique(hash, slot, |slot| self.hasher.hash_one(entry(&self.slots, *slot).0));
        None
    }

    /// The table itself would read the ids in its own order, though they may be in files.
    fn rehash(&mut self, capacity: usize) {
        let mut all = Bitmap::new(self.slots.bound());
        std::mem::take(&mut self.table).into_iter().for_each(|slot| _ = all.set(slot));
        self.fill(&all, capacity);
    }

    /// Makes a table of these slots. Ids are read in the order of the slots, and added in that of the buckets: one by one, each would
    /// be a cache miss, which for millions of points is the longest part of a start.
    fn fill(&mut self, all: &Bitmap, capacity: usize) {
        /// Of 16 bytes each.
        const GROUPED_MAX: usize = 1 << 19;
        /// The buckets of a group fit into the CPU's cache.
        const GROUP_BUCKETS: usize = 1 << 13;
        let Ids { slots, table, hasher, .. } = self;
        *table = HashTable::with_capacity(capacity);
        let (hash_of, mask) = (|slot: &Slot| hasher.hash_one(entry(slots, *slot).0), table.num_buckets() - 1);
        let (mut rest, mut groups) = (all.iter().peekable(), vec![Vec::new(); mask / GROUP_BUCKETS + 1]);
        while rest.peek().is_some() {
            for (hash, slot) in rest.by_ref().take(GROUPED_MAX).map(|slot| (hash_of(&slot), slot)) {
                groups[(hash as usize & mask) / GROUP_BUCKETS].push((hash, slot));
            }
            for (hash, slot) in groups.iter_mut().flat_map(|group| group.drain(..)) {
                match table.entry(hash, |known| entry(slots, *known).0 == entry(slots, slot).0, hash_of) {
                    Entry::Vacant(vacant) => _ = vacant.insert(slot),
                    Entry::Occupied(known) => {
                        let known = known.into_mut();
                        *known = std::cmp::max_by_key(*known, slot, |slot| (entry(slots, *slot).1, *slot));
                    }
                }
            }
        }
    }

    /// Removes a point, if it is there.
    pub fn remove(&mut self, id: &PointId) {
        if let Ok(found) = self.table.find_entry(self.hasher.hash_one(id), |slot| is_at(&self.slots, id, *slot)) {
            found.remove();
        }
    }

    /// All points, in any order.
    pub fn iter(&self) -> impl Iterator<Item = (PointId, PointLocation)> + '_ {
        self.table.iter().map(|slot| self.point(*slot))
    }

    /// All ids, in any order.
    pub fn ids(&self) -> Vec<PointId> {
        self.iter().map(|(id, _)| id).collect()
    }

    /// Frees what removed points have left. No point has a slot from `end` on.
    pub fn shrink(&mut self, end: Slot) {
        // Tables have a power of two of buckets, of which seven eighths may be used.
        if self.table.len() * 16 <= self.table.num_buckets() * 7 {
            self.rehash(self.len());
        }
        self.later.truncate(end.index());
        self.later.shrink_to_fit();
    }

    /// Without the ids themselves, which the slot table has.
    pub fn usage(&self) -> Usage {
        Usage::in_heap(self.table.allocation_size() + size_of_val(self.later.as_slice()))
    }

    fn point(&self, slot: Slot) -> (PointId, PointLocation) {
        let (id, vectors_version) = entry(&self.slots, slot);
        (id, PointLocation { slot, version: self.version_at(slot, vectors_version) })
    }

    /// The version of the point whose current slot this is, without a lookup by ID.
    #[inline]
    pub fn version_at(&self, slot: Slot, vectors_version: PointVersion) -> PointVersion {
        vectors_version.wrapping_add(self.later.get(slot.index()).copied().unwrap_or(0))
    }
}

fn entry(slots: &Slots, slot: Slot) -> (PointId, PointVersion) {
    slots.get(slot).expect("a slot of a point was allocated")
}

fn is_at(slots: &Slots, id: &PointId, slot: Slot) -> bool {
    entry(slots, slot).0 == *id
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use uuid::Uuid;

    use super::*;

    #[test]
    fn it_agrees_with_a_map_for_all_kinds_of_ids() {
        let slots = Arc::new(Slots::new());
        let (mut ids, mut map) = (Ids::new(Arc::clone(&slots)), BTreeMap::<PointId, PointLocation>::new());
        let mut random = fastrand::Rng::with_seed(1);
        for version in 1..30_000 {
            let number = random.u64(..1_000);
            let id = match random.u8(..4) {
                0 => PointId::Num(number),
                1 => PointId::Uuid(Uuid::from_u64_pair(0, number)),
                2 => PointId::Uuid(Uuid::from_u64_pair(number, 0)),
                _ => PointId::from_text(&format!("doc {number}")).unwrap(),
            };
            let old = map.get(&id).map(|location| location.slot);
            let new = match random.u8(..3) {
                0 => None,
                1 => old,
                _ => slots.allocate(id.clone(), version).ok(),
            };
            match new.map(|slot| PointLocation { slot, version }) {
                Some(location) => {
                    assert_eq!(ids.insert(location), map.insert(id.clone(), location).map(|old| old.slot))
                }
                None => {
                    ids.remove(&id);
                    map.remove(&id);
                }
            }
            old.filter(|_| new != old).map(|old| slots.retire(old));
            if version % 1_000 == 0 {
                ids.shrink(Slot(slots.bound() as u32));
            }
            assert_eq!((ids.get(&id), ids.len()), (map.get(&id).copied(), map.len()));
        }
        assert_eq!(ids.iter().collect::<BTreeMap<_, _>>(), map);
    }
}
