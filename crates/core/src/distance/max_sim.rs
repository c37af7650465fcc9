//! How two multivectors are compared: max_sim, the late interaction of ColBERT (Khattab and Zaharia 2020).

use std::cell::OnceCell;

use quiver_model::stop::{Stop, Stopped};
use quiver_model::{Metric, MultiVector};
use quiver_simd::{Loop, Simd, widest};

use super::{Distances, ordered};

/// The distances of this many rows of the query are added up before they are added to the total.
const QUERY_MAX: usize = 64;
/// A matrix product compares this many rows of the query at once, each in one lane of a register.
const LANES: usize = 16;
/// It compares them with this many stored rows at once. Their sums fill most registers of AVX2 and NEON.
const ROWS_AT_ONCE: usize = 6;
/// With fewer rows in the query or in the stored vector, transposing the query takes longer than a matrix product saves.
const PRODUCT_ROWS_MIN: (usize, usize) = (12, 48);

/// The sum over the query's rows of the distance to the nearest stored row: max_sim with its sign changed. Not
/// symmetric.
///
/// # Panics
/// If the rows have different lengths.
pub fn max_sim_distance(distances: &Distances, query: &MultiVector, stored: &MultiVector) -> f32 {
    assert_eq!(query.dim(), stored.dim());
    max_sim_until(distances, query.dim(), (query.values(), stored.values()), &Stop::new()).unwrap_or(f32::INFINITY)
}

/// Like [`max_sim_distance`], for the values of a query and a stored vector. It polls `stop` at least once in 2,048 pairs of rows.
pub fn max_sim_until(
    distances: &Distances,
    dim: usize,
    (query, stored): (&[f32], &[f32]),
    stop: &Stop,
) -> Result<f32, Stopped> {
    MaxSimQuery::new(distances, dim, query).distance(stored, stop)
}

/// A multivector that is compared with many others.
pub(crate) struct MaxSimQuery<'a> {
    distances: &'a Distances,
    dim: usize,
    values: &'a [f32],
    /// The number of [`Lanes`] that a matrix product takes at once. Only AVX-512 has the registers for two.
    width: usize,
    /// The transposed rows, in groups of `width * LANES`.
    columns: OnceCell<Vec<Lanes>>,
}

impl<'a> MaxSimQuery<'a> {
    pub(crate) fn new(distances: &'a Distances, dim: usize, values: &'a [f32]) -> MaxSimQuery<'a> {
        let is_wide = matches!(Simd::in_use(), Simd::Avx512 | Simd::Avx512Vnni) && values.len() > LANES * dim;
        MaxSimQuery { distances, dim, values, width: 1 + usize::from(is_wide), columns: OnceCell::new() }
    }

    /// See [`max_sim_until`].
    pub(crate) fn distance(&self, stored: &[f32], stop: &Stop) -> Result<f32, Stopped> {
        let MaxSimQuery { distances, dim, values, .. } = *self;
        let is_product = matches!(distances.metric, Metric::Cosine | Metric::Dot);
        let is_large = values.len() >= PRODUCT_ROWS_MIN.0 * dim && stored.len() >= PRODUCT_ROWS_MIN.1 * dim;
        match self.width {
            _ if !(is_product && is_large && distances.has_fused_products) => self.by_pairs(stored, stop),
            1 => self.by_matrix_product::<1>(stored, stop),
            _ => self.by_matrix_product::<2>(stored, stop),
        }
    }

    fn by_pairs(&self, stored: &[f32], stop: &Stop) -> Result<f32, Stopped> {
        /// Stored rows per block. With 128 numbers each they fill half of the L1 cache, and stay there while the query's
        /// rows are compared with them.
        const STORED_MAX: usize = 32;
        let (MaxSimQuery { distances, dim, values, .. }, mut sum) = (self, 0.0);
        for query in values.chunks(QUERY_MAX * dim) {
            let mut nearest = [f32::INFINITY; QUERY_MAX];
            for stored in stored.chunks(STORED_MAX * dim) {
                stop.poll()?;
                let mut rows: [&[f32]; STORED_MAX] = [&[]; STORED_MAX];
                for (target, row) in rows.iter_mut().zip(stored.chunks_exact(*dim)) {
                    *target = row;
                }
                let rows = &rows[..stored.len() / dim];
                let mut out = [f32::INFINITY; STORED_MAX];
                for (nearest, row) in nearest.iter_mut().zip(query.chunks_exact(*dim)) {
                    distances.distances(row, rows, &mut out[..rows.len()]);
                    *nearest = least(*nearest, &out);
                }
            }
            sum += nearest.iter().take(query.len() / dim).sum::<f32>();
        }
        Ok(ordered(sum))
    }

    /// Finds the best stored row for each row of the query by a matrix product. That rounds differently, so the usual kernel then
    /// computes the distance of each such pair.
    fn by_matrix_product<const WIDTH: usize>(&self, stored: &[f32], stop: &Stop) -> Result<f32, Stopped> {
        let MaxSimQuery { distances, dim, values, .. } = *self;
        let mut groups = self.columns.get_or_init(|| self.transposed()).as_chunks::<WIDTH>().0.chunks(dim);
        let mut sum = 0.0;
        for query in values.chunks(QUERY_MAX * dim) {
            let mut of_block = 0.0;
            for (query, columns) in query.chunks(WIDTH * LANES * dim).zip(&mut groups) {
                let best = widest(BestRows { columns, stored, stop })?;
                for (row, best) in query.chunks_exact(dim).zip(best.as_flattened()) {
                    of_block += distances.distance(row, &stored[*best as usize * dim..][..dim]);
                }
            }
            sum += of_block;
        }
        Ok(ordered(sum))
    }

    fn transposed(&self) -> Vec<Lanes> {
        let MaxSimQuery { dim, values, width, .. } = *self;
        let mut columns = vec![Lanes([0.0; LANES]); (values.len() / dim).div_ceil(width * LANES) * width * dim];
        for (rows, columns) in values.chunks(width * LANES * dim).zip(columns.chunks_exact_mut(width * dim)) {
            for (at, row) in rows.chunks_exact(dim).enumerate() {
                columns.chunks_exact_mut(width).zip(row).for_each(|(column, x)| column[at / LANES].0[at % LANES] = *x);
            }
        }
        columns
    }
}

/// One dimension of several rows of the query.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Lanes([f32; LANES]);

/// Returns for each lane the number of the stored row with the largest dot product.
struct BestRows<'a, const WIDTH: usize> {
    columns: &'a [[Lanes; WIDTH]],
    stored: &'a [f32],
    stop: &'a Stop,
}

impl<const WIDTH: usize> Loop for BestRows<'_, WIDTH> {
    type Output = Result<[[u32; LANES]; WIDTH], Stopped>;

    #[inline(always)]
    #[allow(clippy::needless_range_loop, reason = "with iterators, the compiler loads a column in pieces")]
    fn run(self) -> Self::Output {
        let BestRows { columns, stored, stop } = self;
        let (dim, mut largest, mut best) = (columns.len(), [[f32::NEG_INFINITY; LANES]; WIDTH], [[0; LANES]; WIDTH]);
        let count = stored.len() / dim;
        for first in (0..count).step_by(ROWS_AT_ONCE) {
            if first % (4 * ROWS_AT_ONCE) == 0 {
                stop.poll()?;
            }
            // The last rows overlap with those before them.
            let first = first.min(count - ROWS_AT_ONCE);
            let mut rows: [&[f32]; ROWS_AT_ONCE] = [&[]; ROWS_AT_ONCE];
            for (at, row) in rows.iter_mut().enumerate() {
                *row = &stored[(first + at) * dim..][..dim];
            }
            let mut sums = [[[0.0_f32; LANES]; WIDTH]; ROWS_AT_ONCE];
            for dimension in 0..dim {
                for at in 0..ROWS_AT_ONCE {
                    for part in 0..WIDTH {
                        let (column, x) = (&columns[dimension][part].0, rows[at][dimension]);
                        sums[at][part] = std::array::from_fn(|lane| column[lane].mul_add(x, sums[at][part][lane]));
                    }
                }
            }
            for (number, sums) in (first as u32..).zip(sums) {
                for part in 0..WIDTH {
                    for lane in 0..LANES {
                        let is_better = sums[part][lane] > largest[part][lane];
                        largest[part][lane] = if is_better { sums[part][lane] } else { largest[part][lane] };
                        best[part][lane] = if is_better { number } else { best[part][lane] };
                    }
                }
            }
        }
        Ok(best)
    }
}

/// Returns the smallest of these numbers that is not NaN. It compares several at once, so the length must be a multiple of 8.
fn least(first: f32, others: &[f32]) -> f32 {
    let smaller = |a: f32, b: f32| if b < a { b } else { a };
    let of_lanes = |least: [f32; 8], next: &[f32; 8]| std::array::from_fn(|lane| smaller(least[lane], next[lane]));
    others.as_chunks().0.iter().fold([first; 8], of_lanes).into_iter().fold(first, smaller)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn multi(rows: &[[f32; 2]]) -> MultiVector {
        MultiVector::new(2, rows.concat()).unwrap()
    }

    #[test]
    fn max_sim_sums_the_best_row_of_every_query_row() {
        let query = multi(&[[1.0, 0.0], [0.0, 2.0]]);
        let stored = multi(&[[3.0, 1.0], [1.0, 1.0], [-1.0, 4.0]]);
        let distance = |metric| max_sim_distance(&Distances::scalar(metric), &query, &stored);
        assert_eq!(distance(Metric::Dot), -(3.0 + 8.0));
        assert_eq!(distance(Metric::Euclid), 1.0 + 2.0);
        assert_eq!(distance(Metric::Manhattan), 1.0 + 2.0);
        let back = max_sim_distance(&Distances::scalar(Metric::Dot), &stored, &query);
        assert_eq!(back, -(3.0 + 2.0 + 8.0), "the roles differ");
    }

    #[test]
    fn a_matrix_product_gives_the_score_of_comparing_every_pair() {
        let (distances, mut rng) = (Distances::new(Metric::Dot), fastrand::Rng::with_seed(1));
        let by_pairs = Distances { has_fused_products: false, ..distances };
        for (query_count, count, dim) in [(12, 48, 1), (17, 49, 7), (32, 59, 128), (70, 55, 33)] {
            let [query, stored] = [query_count, count]
                .map(|count| MultiVector::new(dim, (0..count * dim).map(|_| rng.f32() - 0.5).collect()).unwrap());
            for width in [1, 2] {
                let prepared = MaxSimQuery { width, ..MaxSimQuery::new(&distances, dim, query.values()) };
                let found = prepared.distance(stored.values(), &Stop::new());
                assert_eq!(found, Ok(max_sim_distance(&by_pairs, &query, &stored)));
            }
        }
    }

    #[test]
    fn more_rows_than_one_batch_are_all_compared() {
        for (query_count, stored_count) in [(1, 100), (64, 32), (65, 33), (150, 100), (150, 1)] {
            let rows = |count: usize| (0..count).map(|n| [n as f32, 0.0]).collect::<Vec<_>>();
            let (query, stored) = (multi(&rows(query_count)), multi(&rows(stored_count)));
            let want: usize = (0..query_count).map(|n| n * (stored_count - 1)).sum();
            assert_eq!(max_sim_distance(&Distances::new(Metric::Dot), &query, &stored), -(want as f32));
        }
    }
}
