//! How two multivectors are compared: max_sim, the late interaction of ColBERT (Khattab and Zaharia 2020).

use quiver_model::MultiVector;
use quiver_model::stop::{Stop, Stopped};

use super::{Distances, ordered};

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
    /// Stored rows per block. With 128 numbers each they fill half of the L1 cache, and stay there while the query's
    /// rows are compared with them.
    const STORED_MAX: usize = 32;
    /// Rows of the query per block.
    const QUERY_MAX: usize = 64;
    /// For this many rows of the query, it pays to copy the stored rows, so that no load spans two cache lines.
    const ALIGNED_FROM: usize = 8;
    let (mut sum, mut aligned) = (0.0, Vec::new());
    for query in query.chunks(QUERY_MAX * dim) {
        let mut nearest = [f32::INFINITY; QUERY_MAX];
        for stored in stored.chunks(STORED_MAX * dim) {
            stop.poll()?;
            let stored = if query.len() >= ALIGNED_FROM * dim { align(stored, &mut aligned) } else { stored };
            let mut rows: [&[f32]; STORED_MAX] = [&[]; STORED_MAX];
            for (target, row) in rows.iter_mut().zip(stored.chunks_exact(dim)) {
                *target = row;
            }
            let rows = &rows[..stored.len() / dim];
            let mut out = [f32::INFINITY; STORED_MAX];
            for (nearest, row) in nearest.iter_mut().zip(query.chunks_exact(dim)) {
                distances.distances(row, rows, &mut out[..rows.len()]);
                *nearest = least(*nearest, &out);
            }
        }
        sum += nearest.iter().take(query.len() / dim).sum::<f32>();
    }
    Ok(ordered(sum))
}

/// Returns a copy of the values in `buffer` that begins at a cache line.
fn align<'a>(values: &[f32], buffer: &'a mut Vec<f32>) -> &'a [f32] {
    const LINE_BYTES: usize = 64;
    buffer.resize(values.len() + LINE_BYTES / size_of::<f32>(), 0.0);
    let first = buffer.as_ptr().addr().wrapping_neg() % LINE_BYTES / size_of::<f32>();
    let copy = &mut buffer[first..][..values.len()];
    copy.copy_from_slice(values);
    copy
}

/// Returns the smallest of these numbers that is not NaN. It compares several at once, so the length must be a multiple of 8.
fn least(first: f32, others: &[f32]) -> f32 {
    let smaller = |a: f32, b: f32| if b < a { b } else { a };
    let of_lanes = |least: [f32; 8], next: &[f32; 8]| std::array::from_fn(|lane| smaller(least[lane], next[lane]));
    others.as_chunks().0.iter().fold([first; 8], of_lanes).into_iter().fold(first, smaller)
}

#[cfg(test)]
mod tests {
    use quiver_model::Metric;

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
    fn more_rows_than_one_batch_are_all_compared() {
        for (query_count, stored_count) in [(1, 100), (64, 32), (65, 33), (150, 100), (150, 1)] {
            let rows = |count: usize| (0..count).map(|n| [n as f32, 0.0]).collect::<Vec<_>>();
            let (query, stored) = (multi(&rows(query_count)), multi(&rows(stored_count)));
            let want: usize = (0..query_count).map(|n| n * (stored_count - 1)).sum();
            assert_eq!(max_sim_distance(&Distances::new(Metric::Dot), &query, &stored), -(want as f32));
        }
    }
}
