//! A few slots of a graph that are as far from each other as possible. However large a [crowd](super::crowds) is, some of them are
//! outside it, and a walk can start from there.
//!
//! Each slot is offered when it is encoded, so checkpoints need not have them. They are only hints: an outpost may have been removed, or
//! have another vector by now.

use std::sync::atomic::Ordering;

use quiver_model::Slot;
use quiver_paging::slots::Pin;

use crate::index::dense::vector_index::VectorIndex;
use crate::index::graph::{COUNT, Outposts};
use crate::index::vectors::Rows;

impl Outposts {
    /// Those that are live and encoded, so that the caller can score them under its pin.
    pub(in crate::index::dense) fn usable<R: Rows>(&self, index: &VectorIndex<R>) -> impl Iterator<Item = Slot> {
        let slots = self.cells.iter().filter_map(|cell| cell.load(Ordering::Relaxed).checked_sub(1)).map(Slot);
        slots.filter(|slot| index.live.contains(*slot) && index.encoded.contains(*slot))
    }

    /// Makes an encoded slot an outpost if it is far enough from the others.
    pub(in crate::index::dense) fn offer<R: Rows>(&self, index: &VectorIndex<R>, pin: &Pin<'_>, slot: Slot) {
        if self.is_covered(index, pin, slot) {
            return;
        }
        let _replacing = self.replacing.lock();
        let mut slots: Vec<Slot> = self.usable(index).filter(|other| *other != slot).chain([slot]).collect();
        if slots.len() > COUNT {
            slots.remove(closest_pair(index, pin, &slots).0);
        }
        self.smallest.store(closest_pair(index, pin, &slots).1.to_bits(), Ordering::Relaxed);
        for (at, cell) in self.cells.iter().enumerate() {
            cell.store(slots.get(at).map_or(0, |slot| slot.0 + 1), Ordering::Relaxed);
        }
    }

    /// Whether all places are taken by other slots, and one of these is near the slot.
    fn is_covered<R: Rows>(&self, index: &VectorIndex<R>, pin: &Pin<'_>, slot: Slot) -> bool {
        let (mut others, mut separations) = ([slot; COUNT], [0.0; COUNT]);
        others.iter_mut().zip(self.usable(index)).for_each(|(other, outpost)| *other = outpost);
        if others.contains(&slot) {
            return false;
        }
        index.separations(pin, slot, &others, &mut separations);
        let smallest = f32::from_bits(self.smallest.load(Ordering::Relaxed));
        separations.iter().any(|separation| *separation <= smallest)
    }
}

/// The position of the later one of the two slots that are closest to each other, and their separation.
fn closest_pair<R: Rows>(index: &VectorIndex<R>, pin: &Pin<'_>, slots: &[Slot]) -> (usize, f32) {
    let mut separations = [0.0; COUNT];
    let to_earlier = (1..slots.len()).map(|at| {
        index.separations(pin, slots[at], &slots[..at], &mut separations[..at]);
        (at, separations[..at].iter().copied().fold(f32::INFINITY, f32::min))
    });
    to_earlier.min_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default()
}
