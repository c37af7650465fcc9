//! The range of the IDs in each block of slots.
//!
//! Points that are inserted in the order of their IDs fill the blocks in that order. The smallest IDs in a set of slots are then found
//! in a few blocks. Ranges only grow, so they remain valid for every slot that has had a point.

use quiver_model::{PointId, Slot};
use quiver_payload::index::{Zone, Zones};

/// A number that never decreases as IDs increase. Different IDs can have the same one.
pub(crate) fn sort_key(id: &PointId) -> u64 {
    let prefix = |bytes: &[u8]| u64::from_be_bytes(std::array::from_fn(|nth| bytes.get(nth).copied().unwrap_or(0)));
    match id {
        PointId::Num(number) => (*number).min(u64::MAX >> 1),
        PointId::Uuid(uuid) => 2 << 62 | prefix(uuid.as_bytes()) >> 2,
        PointId::Text(text) => 3 << 62 | prefix(text.as_str().as_bytes()) >> 2,
    }
}

/// A zone map of the sort keys of IDs.
#[derive(Default)]
pub(crate) struct IdRanges(Zones);

impl IdRanges {
    pub(crate) fn add(&mut self, slot: Slot, id: &PointId) {
        self.0.add(slot.0, sort_key(id));
    }

    pub(crate) fn blocks(&self) -> impl Iterator<Item = Zone> {
        self.0.iter()
    }

    /// Estimates how many slots are in the blocks that may contain any one ID. That is one block if the points were inserted in
    /// order, and all of them if their IDs are random.
    pub(crate) fn slots_per_id(&self) -> u64 {
        let Some(middle) = self.blocks().nth(self.blocks().count() / 2) else { return u64::MAX };
        let key = middle.keys.start().midpoint(*middle.keys.end());
        self.blocks().filter(|block| block.keys.contains(&key)).count() as u64 * u64::from(Zones::SLOTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_keys_follow_the_order_of_ids() {
        let uuids = ["00000000-0000-0000-0000-000000000001", "ffffffff-ffff-ffff-ffff-ffffffffffff"];
        let texts = uuids.into_iter().chain(["\0", "a", "abcdefgh", "abcdefghi", "b", "ü"]);
        let numbers = [0, 1, 1 << 62, u64::MAX - 1, u64::MAX].map(PointId::Num);
        let ids: Vec<PointId> =
            numbers.into_iter().chain(texts.map(|text| PointId::from_text(text).unwrap())).collect();
        assert!(ids.is_sorted() && ids.iter().map(sort_key).is_sorted());
    }
}
