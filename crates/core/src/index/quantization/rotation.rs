//! A random rotation in `dim log dim` additions: rounds of random signs and a Walsh-Hadamard transform (Ailon and
//! Chazelle 2009). The transform works on a power of two of coordinates. Rounds alternate between the first and the
//! last ones of a vector, which overlap, so that all coordinates are mixed (as in the RaBitQ library).
//!
//! Afterwards the coordinates of any vector are about equally large, so a few bits per coordinate suffice.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// An orthogonal map of vectors of one dimension: it preserves lengths, dot products and Euclidean distances.
#[derive(Debug)]
pub(in crate::index) struct Rotation {
    /// The largest power of two that is not above the dimension.
    block: usize,
    /// Per round and coordinate the factor 1 or -1, multiplied by what preserves lengths.
    factors: Arc<Factors>,
}

type Factors = [Vec<f32>; ROUNDS];

/// The factors by dimension. All indexes share them, because they are four times as large as a vector, even in an empty shard.
static SHARED: Mutex<BTreeMap<usize, Weak<Factors>>> = Mutex::new(BTreeMap::new());

const ROUNDS: usize = 4;

impl Rotation {
    /// The rotation for vectors of this dimension: the same on every machine.
    ///
    /// # Panics
    /// If `dim` is 0.
    pub(in crate::index) fn new(dim: usize) -> Rotation {
        let block = 1 << dim.ilog2();
        let mut shared = SHARED.lock();
        if let Some(factors) = shared.get(&dim).and_then(Weak::upgrade) {
            return Rotation { block, factors };
        }
        let mut random = fastrand::Rng::with_seed(dim as u64);
        let scale = (block as f32).sqrt().recip();
        let factors = Arc::new(std::array::from_fn(|round| {
            let at = start(round, dim, block);
            (0..dim)
                .map(|i| {
                    let factor = if (at..at + block).contains(&i) { scale } else { 1.0 };
                    if random.bool() { factor } else { -factor }
                })
                .collect()
        }));
        shared.insert(dim, Arc::downgrade(&factors));
        Rotation { block, factors }
    }

    /// Rotates `vector`, of the rotation's dimension, into `out`.
    #[inline(always)]
    pub(in crate::index) fn rotate(&self, vector: &[f32], out: &mut Vec<f32>) {
        out.clear();
        out.extend_from_slice(vector);
        for (round, factors) in self.factors.iter().enumerate() {
            out.iter_mut().zip(factors).for_each(|(x, factor)| *x *= factor);
            let at = start(round, out.len(), self.block);
            transform(&mut out[at..at + self.block]);
        }
    }

    /// Undoes [`Rotation::rotate`].
    #[inline(always)]
    pub(super) fn rotate_back(&self, vector: &mut [f32]) {
        for (round, factors) in self.factors.iter().enumerate().rev() {
            let at = start(round, vector.len(), self.block);
            transform(&mut vector[at..at + self.block]);
            vector.iter_mut().zip(factors).for_each(|(x, factor)| *x *= factor);
        }
    }
}

/// The start of a round's block.
fn start(round: usize, dim: usize, block: usize) -> usize {
    if round.is_multiple_of(2) { 0 } else { dim - block }
}

/// Numbers per wide register.
const LANES: usize = 16;

/// The Walsh-Hadamard transform, not scaled.
#[inline(always)]
fn transform(values: &mut [f32]) {
    let (lanes, rest) = values.as_chunks_mut::<LANES>();
    // The compiler would make additions and subtractions of factors that it knows, half a register each.
    let [one, two, four, eight] = *std::hint::black_box(&SIGNS);
    for lanes in lanes {
        *lanes = butterflies::<8>(butterflies::<4>(butterflies::<2>(butterflies::<1>(*lanes, one), two), four), eight);
        // Keeps the compiler from merging the iterations into one loop over the first numbers of many registers, which
        // is slower.
        std::hint::black_box(());
    }
    let mut half = if rest.is_empty() { LANES } else { 1 };
    while half < values.len() {
        for pair in values.chunks_exact_mut(2 * half) {
            let (low, high) = pair.split_at_mut(half);
            for (low, high) in low.iter_mut().zip(high) {
                (*low, *high) = (*low + *high, *low - *high);
            }
        }
        half *= 2;
    }
}

/// For each step within a register: -1 for the second number of a pair.
const SIGNS: [[f32; LANES]; 4] = {
    let (mut signs, mut i) = ([[1.0; LANES]; 4], 0);
    while i < 4 * LANES {
        if (i % LANES) >> (i / LANES) & 1 == 1 {
            signs[i / LANES][i % LANES] = -1.0;
        }
        i += 1;
    }
    signs
};

/// One step of the transform, of numbers `HALF` apart, within a register.
#[inline(always)]
fn butterflies<const HALF: usize>(lanes: [f32; LANES], signs: [f32; LANES]) -> [f32; LANES] {
    std::array::from_fn(|i| lanes[i ^ HALF] + signs[i] * lanes[i])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotated(vector: &[f32]) -> Vec<f32> {
        let mut out = Vec::new();
        Rotation::new(vector.len()).rotate(vector, &mut out);
        out
    }

    #[test]
    fn products_are_preserved_and_one_coordinate_is_spread_over_all() {
        for dim in [1, 2, 3, 50, 96, 128, 255, 257, 784, 1536] {
            let a: Vec<f32> = (0..dim).map(|i| ((i * 37 + 11) % 101) as f32 / 50.0 - 1.0).collect();
            let b: Vec<f32> = (0..dim).map(|i| ((i * 53 + 7) % 97) as f32 / 48.0 - 1.0).collect();
            let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).map(|(a, b)| f64::from(a * b)).sum::<f64>();
            let scale = (dot(&a, &a) * dot(&b, &b)).sqrt();
            assert!((dot(&rotated(&a), &rotated(&b)) - dot(&a, &b)).abs() <= 1e-5 * scale, "dim {dim}");
            for at in [0, dim / 2, dim - 1] {
                let mut unit = vec![0.0; dim];
                unit[at] = 1.0;
                let largest = rotated(&unit).into_iter().map(f32::abs).fold(0.0, f32::max);
                assert!(dim < 50 || f64::from(largest) < 6.0 / (dim as f64).sqrt(), "{at} of {dim}: {largest}");
            }
        }
    }
}
