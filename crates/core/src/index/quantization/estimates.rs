//! Whether distances estimated by codes tell which vectors are nearest.
//!
//! A code is rounded in proportion to the vector's distance from the center of the codes. Vectors that lie much closer to
//! each other than to the center have estimated distances that are mostly error. Where that shows, links are chosen and
//! searches are done by vectors, which are four times as long as codes of 8 bits.

/// At most so many copies of a query are told apart from its other neighbors.
const COPIES_MAX: usize = 8;
/// Fewer distances may differ by little.
const COUNT_MIN: u32 = 8;

/// The errors of estimates that were compared with exact distances.
#[derive(Debug, Default)]
pub(in crate::index) struct Errors {
    errors: Spread,
    distances: Spread,
    estimates: Spread,
    /// The smallest distances in ascending order, each with its error.
    nearest: [(f32, f32); COPIES_MAX + 1],
    /// The first estimate and its distance, and whether any other one differs from these.
    first: Option<(f32, f32)>,
    estimates_vary: bool,
    distances_vary: bool,
    /// The most by which an estimate was too large.
    max: f32,
}

/// The codes of vectors near a slot or a query do not tell which of them are nearest.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::index) struct CodesMislead;

/// The sums that a standard deviation follows from. Wide, because distances may be large and differ by little.
#[derive(Clone, Copy, Debug, Default)]
struct Spread {
    count: u32,
    sum: f64,
    square_sum: f64,
}

impl Errors {
    #[inline]
    pub(in crate::index) fn add(&mut self, estimate: f32, distance: f32) {
        let error = estimate - distance;
        let mut at = self.count().min(COPIES_MAX);
        if self.count() <= COPIES_MAX || distance < self.nearest[at].0 {
            while at > 0 && distance < self.nearest[at - 1].0 {
                self.nearest[at] = self.nearest[at - 1];
                at -= 1;
            }
            self.nearest[at] = (distance, error);
        }
        self.errors.add(error);
        self.distances.add(distance);
        self.estimates.add(estimate);
        let first = *self.first.get_or_insert((estimate, distance));
        self.estimates_vary |= estimate != first.0;
        self.distances_vary |= distance != first.1;
        self.max = self.max.max(error);
    }

    pub(in crate::index) fn count(&self) -> usize {
        self.errors.count as usize
    }

    /// Returns by how much the estimate of a further candidate may be too large.
    pub(in crate::index) fn margin(&self) -> f32 {
        /// With 1, codes of 4 bits lose 0.0006 of recall on fashion-mnist, with 2 nothing.
        const MAX_FACTOR: f32 = 2.0;
        /// If the errors vary this many times as much as the distances, the first candidates are merely those that were underestimated most.
        /// Their errors then understate those of the others.
        const NOISE_SHARE: f64 = 2.0;
        const NOISE_DEVIATIONS: f64 = 8.0;
        let noise = if self.check(NOISE_SHARE).is_err() { NOISE_DEVIATIONS * self.errors.deviation() } else { 0.0 };
        f32::max(MAX_FACTOR * self.max, noise as f32)
    }

    /// Fails if the estimates vary by their errors more than `share` as much as by the distances. An error that all have
    /// in common changes no order. Also fails if only the distances vary: all vectors have the same code if they lie very far
    /// from the center.
    pub(in crate::index) fn check(&self, share: f64) -> Result<(), CodesMislead> {
        let [errors, distances, _] = self.spreads();
        let only_distances_vary = self.distances_vary && !self.estimates_vary;
        let are_misleading = only_distances_vary || errors.deviation() > share * distances.deviation();
        if self.errors.count >= COUNT_MIN && are_misleading { Err(CodesMislead) } else { Ok(()) }
    }

    /// Returns whether a candidate with this estimate is farther than `limit` by this many standard deviations, although the errors are large.
    /// It fits a line to the distances so far, which also allows for the first candidates being those that were underestimated most.
    pub(in crate::index) fn predicts_beyond(&self, estimate: f32, limit: f32, deviations: f64) -> bool {
        const FITTED_MIN: usize = 32;
        /// With smaller errors, the [margin](Errors::margin) costs few reads.
        const SHARE_MIN: f64 = 0.5;
        if self.count() < FITTED_MIN || self.check(SHARE_MIN).is_ok() {
            return false;
        }
        let [errors, distances, estimates] = self.spreads();
        let [of_errors, of_distances, of_estimates] = [errors, distances, estimates].map(|of| of.deviation().powi(2));
        let covariance = (of_estimates + of_distances - of_errors) / 2.0;
        let slope = covariance / of_estimates;
        let predicted = distances.mean() + slope.min(1.0) * (f64::from(estimate) - estimates.mean());
        slope > 0.0 && predicted - f64::from(limit) > deviations * (of_distances - slope * covariance).max(0.0).sqrt()
    }

    fn spreads(&self) -> [Spread; 3] {
        self.without_copies().unwrap_or([self.errors, self.distances, self.estimates])
    }

    /// Returns the errors, the distances and the estimates without the nearest vectors, if those are far nearer than all others. The stored copy of a query
    /// would otherwise make the distances seem to vary much more than the errors.
    fn without_copies(&self) -> Option<[Spread; 3]> {
        const GAP_DEVIATIONS: f64 = 3.0;
        const ROUNDING: f32 = 1e-5;
        // The others must be the large majority, or else they may lie close together by chance.
        let count_max = self.count().saturating_sub(COUNT_MIN as usize).min(self.count() / 4).min(COPIES_MAX);
        let gaps = (1..=count_max).map(|count| (self.nearest[count].0 - self.nearest[count - 1].0, count));
        let (gap, count) = gaps.reduce(|widest, next| if next.0 > widest.0 { next } else { widest })?;
        let [mut errors, mut distances, mut estimates] = [self.errors, self.distances, self.estimates];
        for &(distance, error) in &self.nearest[..count] {
            errors.remove(error);
            distances.remove(distance);
            estimates.remove(distance + error);
        }
        let deviation = distances.deviation();
        // Equal distances have no order to lose, and their sums differ only by rounding.
        let vary = deviation > f64::from(gap * ROUNDING);
        (vary && f64::from(gap) > GAP_DEVIATIONS * deviation).then_some([errors, distances, estimates])
    }
}

impl Spread {
    #[inline]
    fn add(&mut self, x: f32) {
        let x = f64::from(x);
        self.count += 1;
        self.sum += x;
        self.square_sum += x * x;
    }

    fn remove(&mut self, x: f32) {
        let x = f64::from(x);
        self.count -= 1;
        self.sum -= x;
        self.square_sum -= x * x;
    }

    fn mean(&self) -> f64 {
        self.sum / f64::from(self.count.max(1))
    }

    fn deviation(&self) -> f64 {
        let count = f64::from(self.count.max(1));
        ((self.square_sum - self.sum * self.sum / count) / count).max(0.0).sqrt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_change_the_order_mislead() {
        let check = |errors: &[f32]| {
            let mut all = Errors::default();
            errors
                .iter()
                .zip([4.0, 1.0, 2.0, 3.0, 8.0, 7.0, 6.0, 5.0])
                .for_each(|(e, d)| all.add(60_000.0 + d + e, 60_000.0 + d));
            all.check(0.5)
        };
        assert_eq!(check(&[0.0; 8]), Ok(()));
        assert_eq!(check(&[-300.0; 8]), Ok(()), "all are wrong by the same");
        assert_eq!(check(&[0.5, -0.5, 0.5, -0.5, 0.5, -0.5, 0.5, -0.5]), Ok(()));
        assert_eq!(check(&[3.0, -3.0, 3.0, -3.0, 3.0, -3.0, 3.0, -3.0]), Err(CodesMislead));
        assert_eq!(check(&[3.0, -3.0, 3.0, -3.0]), Ok(()), "too few to judge");
    }

    #[test]
    fn equal_estimates_mislead_unless_the_distances_are_equal_too() {
        for estimate in [0.0, 1e27, f32::INFINITY] {
            let check = |distances: [f32; 8]| {
                let mut all = Errors::default();
                distances.iter().for_each(|distance| all.add(estimate, *distance));
                all.check(2.0)
            };
            assert_eq!(check([4.0, 1.0, 2.0, 3.0, 8.0, 7.0, 6.0, f32::INFINITY]), Err(CodesMislead), "{estimate}");
            assert_eq!(check([4.0; 8]), Ok(()), "{estimate}");
        }
    }
}
