//! Computes centroids by k-means in short steps. Each step draws new random rows, so no sample is kept in memory.

use quiver_model::Slot;

use crate::index::quantization::{TokenBuffer, TokenCoder, TokenCodes, TokenQuery};
use crate::index::search::{Stop, Stopped};
use crate::index::vectors::MultiRows;

pub(super) const ROWS_PER_STEP: usize = 128;
const ROUNDS: usize = 3;
const ROWS_PER_CENTROID: usize = 10;
/// There are this many centroids for each unit of the square root of the rows. With 4, small shards have a recall of only 0.95.
const COUNT_PER_ROOT: usize = 16;
/// Every row is compared with all centroids, so beyond this many their number grows more slowly.
const USUAL_COUNT: usize = 4_096;
pub(super) const COUNT_MAX: usize = 16_384;
/// The most values of all centroids together, which bounds the memory and the time for long rows.
const VALUES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Training {
    /// The number of rows in the index when the training began.
    pub(super) row_count: usize,
    slots: Vec<Slot>,
    random: fastrand::Rng,
    count: usize,
    /// The sum of each centroid and the rows that were assigned to it in this round, and the number of these.
    sums: Vec<f32>,
    weights: Vec<f32>,
    /// The centroids of the last round. There are none while the first ones are drawn.
    centroids: Option<TokenCodes>,
    step_count: usize,
}

impl Training {
    pub(super) fn new(slots: Vec<Slot>, row_count: usize, rows: &MultiRows) -> Training {
        let root = row_count.isqrt();
        let wanted = (COUNT_PER_ROOT * root).min(row_count / ROWS_PER_CENTROID);
        let count = wanted.min(root.clamp(USUAL_COUNT, COUNT_MAX)).min(VALUES_MAX / rows.coder.dim()).max(1);
        let (random, weights) = (fastrand::Rng::with_seed(row_count as u64), vec![1.0; count]);
        Training { row_count, slots, random, count, sums: Vec::new(), weights, centroids: None, step_count: 0 }
    }

    /// Returns the centroids after the last step. `codes_of` returns `None` for a slot whose document has been removed.
    pub(super) fn step<'a>(
        &mut self,
        coder: &TokenCoder,
        codes_of: impl Fn(Slot) -> Option<&'a TokenCodes>,
        buffer: &mut TokenBuffer,
    ) -> Result<Option<TokenCodes>, Stopped> {
        let (dim, mut rows) = (coder.dim(), Vec::new());
        for _ in 0..ROWS_PER_STEP {
            if let Some(codes) = self.random.choice(&self.slots).and_then(|slot| codes_of(*slot)) {
                coder.decode(codes, self.random.usize(..codes.row_count()), &mut rows);
            }
        }
        // A single row with huge values would spoil the mean of all centroids.
        rows = rows.chunks_exact(dim).filter(|row| row.iter().all(|x| x.abs() < 1e9)).flatten().copied().collect();
        self.step_count += 1;
        let round_steps = (ROWS_PER_CENTROID * self.count).div_ceil(ROWS_PER_STEP);
        let Some(centroids) = &self.centroids else {
            self.sums.extend(rows);
            // Most documents may have been removed since the training began.
            if self.sums.len() >= self.count * dim || self.step_count >= round_steps {
                self.sums.resize(self.count * dim, 0.0);
                (self.centroids, self.step_count) = (Some(coder.encode_centroids(&self.sums)), 0);
            }
            return Ok(None);
        };
        let nearest = TokenQuery::new(coder, &rows).best_rows(centroids, (1, true), buffer, &Stop::of_thread())?;
        for (row, (_, centroid)) in rows.chunks_exact(dim).zip(nearest) {
            self.sums[centroid as usize * dim..].iter_mut().zip(row).for_each(|(sum, x)| *sum += x);
            self.weights[centroid as usize] += 1.0;
        }
        if self.step_count.is_multiple_of(round_steps) {
            for (sum, weight) in self.sums.chunks_exact_mut(dim).zip(&mut self.weights) {
                sum.iter_mut().for_each(|x| *x /= *weight);
                *weight = 1.0;
            }
            self.centroids = Some(coder.encode_centroids(&self.sums));
        }
        Ok(self.centroids.take_if(|_| self.step_count == ROUNDS * round_steps))
    }
}
