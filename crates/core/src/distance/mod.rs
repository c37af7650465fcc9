//! Metrics over f32 vectors. Smaller is closer, everywhere.
//!
//! Invariants:
//! - Every kernel of a metric agrees with the scalar kernel up to the rounding of a different summation order.
//! - A NaN (from infinities that cancel) becomes the largest distance, so distances have a total order.
//! - Zero padding at the end of both vectors changes no distance, so rows may be padded to whole cache lines.
//!
//! Scores exist only at the edge of the service; [`score_from_distance`] makes them.
//!
//! What it deliberately does not do: own vectors, or normalise them (cosine vectors are normalised before a write is
//! proposed).

mod codes;
mod max_sim;
mod scalar;
mod sparse;
#[cfg(target_arch = "x86_64")]
mod x86;

pub(crate) use codes::Elsewhere;
pub(crate) use codes::matrix::{CodeMatrix, Line, MatrixQuery, PANEL, PanelKernel, TILE, panel_kernel, words};
pub use codes::{Code, CodeBits, CodeDistances, CodeTerms, I32_SUM_DIM_MAX};
pub(crate) use max_sim::MaxSimQuery;
pub use max_sim::{max_sim_distance, max_sim_until};
use quiver_model::Metric;
pub use quiver_simd::Simd;
use simsimd::SpatialSimilarity;
pub use sparse::sparse_dot;

/// Distances from one query to many rows: `out[i]` is the distance of `rows[i]`.
type Kernel = fn(query: &[f32], rows: &[&[f32]], out: &mut [f32]);

/// One metric with the fastest kernel this machine runs, chosen once.
#[derive(Clone, Copy, Debug)]
pub struct Distances {
    metric: Metric,
    kernel: Kernel,
    /// Whether a fused multiply-add is one instruction, and may be used.
    has_fused_products: bool,
}

impl Distances {
    /// With the instructions [in use](Simd::in_use).
    pub fn new(metric: Metric) -> Distances {
        Distances::with(metric, Simd::in_use())
    }

    /// With instructions that the processor has. The compiler makes those of NEON of the scalar kernel.
    fn with(metric: Metric, simd: Simd) -> Distances {
        let kernel = match simd {
            #[cfg(target_arch = "x86_64")]
            Simd::Avx2 | Simd::AvxVnni => x86::kernel_avx2(metric),
            #[cfg(target_arch = "x86_64")]
            Simd::Avx512 | Simd::Avx512Vnni => x86::kernel_avx512(metric),
            _ => Distances::scalar(metric).kernel,
        };
        Distances { metric, kernel, has_fused_products: simd != Simd::Scalar }
    }

    /// The scalar kernel: the same result on every machine, bit for bit.
    pub fn scalar(metric: Metric) -> Distances {
        let kernel: Kernel = match metric {
            Metric::Cosine | Metric::Dot => scalar::dot,
            Metric::Euclid => scalar::euclid,
            Metric::Manhattan => scalar::manhattan,
        };
        Distances { metric, kernel, has_fused_products: false }
    }

    /// The metric these are distances of.
    #[inline]
    pub fn metric(&self) -> Metric {
        self.metric
    }

    /// Distances from `query` to each of `rows`, into `out`.
    ///
    /// # Panics
    /// If `out` is not as long as `rows`, or a row not as long as the query.
    #[inline]
    pub fn distances(&self, query: &[f32], rows: &[&[f32]], out: &mut [f32]) {
        assert_eq!(rows.len(), out.len());
        for row in rows {
            assert_eq!(row.len(), query.len());
        }
        (self.kernel)(query, rows, out);
    }

    /// The distance of one pair, by the same kernel as [`Distances::distances`].
    #[inline]
    pub fn distance(&self, a: &[f32], b: &[f32]) -> f32 {
        let mut out = [0.0];
        self.distances(a, &[b], &mut out);
        out[0]
    }
}

/// The distance between two vectors that are not in an index, by simsimd where it has the metric.
///
/// # Panics
/// If the lengths differ.
pub fn distance(metric: Metric, a: &[f32], b: &[f32]) -> f32 {
    assert_eq!(a.len(), b.len());
    let sum = match metric {
        Metric::Cosine | Metric::Dot => f32::dot(a, b).map(|dot| -dot),
        Metric::Euclid => f32::sqeuclidean(a, b),
        Metric::Manhattan => None,
    };
    match sum {
        Some(sum) => ordered(sum as f32),
        None => Distances::scalar(metric).distance(a, b),
    }
}

/// The score the protocol shows for a distance: dot products as they are, Euclid as a length, Manhattan as a sum.
#[inline]
pub fn score_from_distance(metric: Metric, distance: f32) -> f32 {
    match metric {
        Metric::Cosine | Metric::Dot => 0.0 - distance,
        // An estimate by codes may be below 0.
        Metric::Euclid => distance.max(0.0).sqrt(),
        Metric::Manhattan => distance.abs(),
    }
}

/// NaN becomes the largest distance and -0 becomes 0, so that distances have one total order.
#[inline]
fn ordered(distance: f32) -> f32 {
    if distance.is_nan() { f32::INFINITY } else { distance + 0.0 }
}

#[cfg(test)]
mod tests;
