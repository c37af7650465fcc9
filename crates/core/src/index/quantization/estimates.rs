//! Whether distances estimated by codes tell which vectors are nearest.
//!
//! A code is rounded in proportion to the vector's distance from the center of the codes. Vectors that lie much closer to
//! each other than to the center have estimated distances that are mostly error. Where that shows, links are chosen and
//! searches are done by vectors, which are four times as long as codes of 8 bits.

/// The errors of estimates that were compared with exact distances.
#[derive(Debug, Default)]
pub(in crate::index) struct Errors {
    errors: Spread,
    distances: Spread,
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
#[derive(Debug, Default)]
struct Spread {
    count: u32,
    sum: f64,
    square_sum: f64,
}

impl Errors {
    #[inline]
    pub(in crate::index) fn add(&mut self, estimate: f32, distance: f32) {
        let error = estimate - distance;
        self.errors.add(error);
        self.distances.add(distance);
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
        /// Fewer distances may differ by little.
        const COUNT_MIN: u32 = 8;
        let only_distances_vary = self.distances_vary && !self.estimates_vary;
        let are_misleading = only_distances_vary || self.errors.deviation() > share * self.distances.deviation();
        if self.errors.count >= COUNT_MIN && are_misleading { Err(CodesMislead) } else { Ok(()) }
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
