//! Chooses the center that is subtracted from vectors before they are quantized.

use std::ops::Deref;

/// Vectors do not count if they are this many times as long as a quarter of the sample exceeds. A single one with huge values would move the
/// center so far away that all others had the same code.
const LENGTH_MAX: f64 = 10.0;

/// The mean of a sample.
pub(in crate::index) struct Mean {
    pub(in crate::index) vector: Vec<f32>,
    /// The average squared distance of the sample from it.
    pub(in crate::index) variance: f64,
}

impl Mean {
    pub(in crate::index) fn of(sample: &[impl Deref<Target = [f32]>], dim: usize) -> Mean {
        let square = |vector: &[f32]| vector.iter().map(|x| f64::from(*x).powi(2)).sum::<f64>();
        let mut squares: Vec<f64> = sample.iter().map(|vector| square(vector)).collect();
        squares.sort_unstable_by(f64::total_cmp);
        let square_max = squares.get(squares.len() * 3 / 4).map_or(0.0, |usual| usual * LENGTH_MAX * LENGTH_MAX);
        let usual: Vec<&[f32]> =
            sample.iter().map(|vector| &**vector).filter(|vector| square(vector) <= square_max).collect();
        let (mut sums, count) = (vec![0.0_f64; dim], usual.len().max(1) as f64);
        usual.iter().for_each(|vector| sums.iter_mut().zip(*vector).for_each(|(sum, x)| *sum += f64::from(*x)));
        let mean: Vec<f32> = sums.into_iter().map(|sum| (sum / count) as f32).collect();
        let vector = if mean.iter().all(|x| x.is_finite()) { mean } else { vec![0.0; dim] };
        let differences = usual.iter().flat_map(|other| other.iter().zip(&vector));
        let variance = differences.map(|(x, mean)| (f64::from(*x) - f64::from(*mean)).powi(2)).sum::<f64>() / count;
        Mean { vector, variance }
    }
}
