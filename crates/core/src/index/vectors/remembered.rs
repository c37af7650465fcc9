//! Lets a search read each vector from the storage only once, however often it starts over.
//!
//! A search starts over with a larger limit when its last hits tie. With a query of zeros, all of them do.

use std::cell::RefCell;

use foldhash::fast::FixedState;
use quiver_model::Slot;

/// They then take up to 20 MiB.
const DISTANCES_MAX: usize = 1 << 20;

/// The distances between one query and the vectors of one index.
#[derive(Default)]
struct Remembered {
    /// The address of the index's cache.
    index: usize,
    query: Vec<f32>,
    distances: std::collections::HashMap<Slot, f32, FixedState>,
}

thread_local! {
    static REMEMBERED: RefCell<Option<Remembered>> = const { RefCell::new(None) };
}

/// Makes the searches of this thread remember their distances until it is dropped. A pin must be held for as long.
pub struct RememberingDistances(Option<Remembered>);

impl RememberingDistances {
    pub fn begin() -> RememberingDistances {
        RememberingDistances(REMEMBERED.replace(Some(Remembered::default())))
    }
}

impl Drop for RememberingDistances {
    fn drop(&mut self) {
        REMEMBERED.set(self.0.take());
    }
}

/// Fills `out` with the distances of `slots`, and lets `compute` do that for those that are not remembered.
pub(super) fn distances(
    (index, query): (usize, &[f32]),
    slots: &[Slot],
    out: &mut [f32],
    compute: impl FnOnce(&[Slot], &mut [f32]),
) {
    let Some(mut known) = REMEMBERED.take() else { return compute(slots, out) };
    if known.index != index || known.query != query {
        known = Remembered { index, query: query.to_vec(), ..Remembered::default() };
    }
    let unknown: Vec<Slot> = slots.iter().copied().filter(|slot| !known.distances.contains_key(slot)).collect();
    let mut computed = vec![0.0; unknown.len()];
    compute(&unknown, &mut computed);
    let mut rest = computed.iter();
    for (slot, out) in slots.iter().zip(out) {
        known.distances.get(slot).or_else(|| rest.next()).into_iter().for_each(|distance| *out = *distance);
    }
    if known.distances.len() + unknown.len() <= DISTANCES_MAX {
        known.distances.extend(unknown.into_iter().zip(computed));
    }
    REMEMBERED.set(Some(known));
}
