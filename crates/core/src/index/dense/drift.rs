//! Lets the codes follow the data.
//!
//! Codes are relative to a center, which is the mean of the first vectors. Their errors grow with the distance from it. If the data moves
//! away, as after a change of the embedding model, a shard fills a second index with the same vectors around a new center. That index takes
//! over the links of the first one, and then its place.

use quiver_model::Slot;

use super::vector_index::DenseIndex;
use crate::index::quantization::{CodeBuffer, Mean};
use crate::index::vectors::Rows;

/// The mean of this many vectors is accurate enough for a center. A smaller index is not checked.
const SAMPLE_SIZE: usize = 256;
/// The center is checked again when the index has had one change for this many of its vectors.
const CHANGED_ONE_IN: usize = 8;
/// A center is replaced if its squared distance from the mean exceeds this share of the variance. The errors of the estimated distances
/// then shrink by at least a tenth.
const DRIFT_MAX: f64 = 0.25;

impl DenseIndex {
    /// Returns whether enough vectors have changed for [`DenseIndex::better_center`] to be worth its work.
    pub fn is_center_check_due(&self) -> bool {
        let (live, has_center) = (self.live_len(), self.rows.codes().is_some_and(|codes| codes.has_center()));
        has_center && live >= SAMPLE_SIZE && self.work.lock().changes >= SAMPLE_SIZE.max(live / CHANGED_ONE_IN)
    }

    /// Returns the mean of the vectors if it is far from the center of their codes.
    pub fn better_center(&self) -> Option<Vec<f32>> {
        self.work.lock().changes = 0;
        let (pin, center) = (self.slots.pin(), self.rows.codes()?.center()?);
        // Evenly spaced slots could follow a period of the data.
        let mut random = fastrand::Rng::with_seed(self.live_len() as u64);
        let slots = random.choose_multiple(self.live.snapshot(self.slots.bound()).iter(), SAMPLE_SIZE);
        self.rows.read_ahead(&slots);
        let sample: Vec<_> = slots.iter().filter_map(|slot| self.rows.intact_vector(&pin, *slot)).collect();
        let Mean { vector, variance } = Mean::of(&sample, self.params.dim);
        let drift: f64 = vector.iter().zip(center).map(|(mean, center)| f64::from(mean - center).powi(2)).sum();
        (sample.len() > SAMPLE_SIZE / 2 && drift > DRIFT_MAX * variance).then_some(vector)
    }

    /// Sets the center of an empty index.
    pub(in crate::index) fn set_center(&self, center: Vec<f32>) {
        self.rows.codes().into_iter().zip([center]).for_each(|(codes, center)| codes.set_center(center));
    }

    /// Returns the center of the codes, if they have one.
    pub(in crate::index) fn center(&self) -> Option<Vec<f32>> {
        Some(self.rows.codes()?.center()?.to_vec())
    }

    /// Encodes a vector that was just put, if the slot has one. No other thread may be linking it.
    pub(in crate::index) fn encode_now(&self, slot: Slot, buffer: &mut CodeBuffer) {
        // Linking or loading tries again after an error.
        _ = self.has(slot).then(|| self.encode(&self.slots.pin(), slot, buffer));
    }
}
