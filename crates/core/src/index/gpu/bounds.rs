//! Codes of 8 bits per number whose products give lower bounds of distances, whatever the vectors are.
//!
//! A vector `x` is coded as `x' = R (x - c)`, as the index's own codes are ([`crate::index::quantization::codes`]), and rounded to
//! `s z`, multiples of a step. What rounding does to a product is bounded, not estimated: with `x' = s z + e` and
//! `y' = t w + f`
//!
//! `|x'.y' - s t z.w| <= |e| |y'| + |s z| |f|`.
//!
//! So a code has four terms: the step, a bias, `|e|` and `|s z|`; that of a query has `|y'|` and `|f|` instead of the
//! last two. The bias has room for what rounding does to sums of f32, here, on the GPU, and in the exact distance. The
//! center is subtracted before the rotation, so that vectors far from the origin lose nothing.
//!
//! A sum of products is bounded by the code of the sum of their vectors. Rounding may change it by more: by up to a
//! tolerance times `|x|`, which is at most `|x - c| + |c|`.
//!
//! A row and a query are laid out alike: the terms, then four numbers in each u32, padded with zeros to 16.

use std::borrow::Cow;

use quiver_model::Metric;
use quiver_simd::{Loop, widest};

use super::Anchor;
use crate::index::quantization::{Rotation, dot, lanes, rounded};

/// Numbers in a vec4 of a kernel.
const NUMBERS_PER_VEC4: usize = 16;
/// Bounds below this say nothing: the vector is too long.
pub(in crate::index) const BOUND_MIN: f32 = -1e36;
/// Longest vector for which there are bounds, squared.
const SQUARE_MAX: f32 = 1e30;
/// Larger than what sums of products lose where these are too small for an f32, and the square root of such a loss.
const LOST: f32 = 1e-32;
const LOST_LENGTH: f32 = 1e-16;

/// What turns the vectors of an index into codes.
#[derive(Debug)]
pub(in crate::index) struct Encoder {
    is_euclid: bool,
    rotation: Rotation,
    center: Vec<f32>,
    center_length: f32,
    /// A bound of the relative error of a sum over all numbers.
    rounding: f32,
}

/// Reusable memory for encoding.
#[derive(Debug, Default)]
pub(in crate::index) struct EncoderBuffer {
    centered: Vec<f32>,
    rotated: Vec<f32>,
}

/// What a code says of a vector.
#[derive(Clone, Copy, Debug)]
struct Terms {
    step: f32,
    bias: f32,
    /// The length of the vector, from the center.
    length: f32,
    /// A bound of the length of the difference between the vector and its code.
    error: f32,
}

/// One vector to be encoded.
struct Encoding<'a> {
    encoder: &'a Encoder,
    vector: &'a [f32],
    buffer: &'a mut EncoderBuffer,
    z: &'a mut [i8],
}

impl Encoder {
    /// For vectors like those of the sample, which have `dim` numbers.
    ///
    /// # Panics
    /// If the metric is Manhattan: its distances are no products.
    pub(in crate::index) fn new(dim: usize, metric: Metric, sample: &[Vec<f32>]) -> Encoder {
        assert_ne!(metric, Metric::Manhattan);
        let mean =
            |i: usize| sample.iter().map(|vector| f64::from(vector[i])).sum::<f64>() / sample.len().max(1) as f64;
        let mut center: Vec<f32> = (0..dim).map(|i| mean(i) as f32).collect();
        if center.iter().any(|x| !x.is_finite()) {
            center.fill(0.0);
        }
        let center_square: f64 = center.iter().map(|x| f64::from(*x).powi(2)).sum();
        let center_length = (center_square.sqrt() as f32).min(f32::MAX);
        // No kernel adds up fewer than eight sums at once.
        let rounding = (dim / 8 + 32) as f32 * f32::EPSILON;
        let rotation = Rotation::new(dim);
        Encoder { is_euclid: metric == Metric::Euclid, rotation, center, center_length, rounding }
    }

    /// Length of a code without its terms, in vec4.
    pub(super) fn width(&self) -> usize {
        self.center.len().div_ceil(NUMBERS_PER_VEC4)
    }

    /// Length of a code in u32.
    pub(super) fn code_len(&self) -> usize {
        4 * (1 + self.width())
    }

    /// Appends the code of a stored vector.
    pub(in crate::index) fn encode_row(&self, vector: &[f32], buffer: &mut EncoderBuffer, codes: &mut Vec<u32>) {
        let is_bounded = self.encode(vector, buffer, codes, |terms| {
            // The code is as long as the vector, but for the error.
            [terms.step, terms.bias, terms.error, terms.length + terms.error]
        });
        if !is_bounded {
            let at = codes.len() - self.code_len();
            codes[at..at + 4].copy_from_slice(&[0.0, 10.0 * BOUND_MIN, 0.0, 0.0].map(f32::to_bits));
        }
    }

    /// Appends the code of a query. Returns false if there are no bounds for it.
    pub(in crate::index) fn encode_query(
        &self,
        vector: &[f32],
        buffer: &mut EncoderBuffer,
        codes: &mut Vec<u32>,
    ) -> bool {
        self.encode_anchor(&Anchor { vector: Cow::Borrowed(vector), tolerance: 0.0 }, buffer, codes)
    }

    /// As [`Encoder::encode_query`].
    pub(in crate::index) fn encode_anchor(
        &self,
        anchor: &Anchor<'_>,
        buffer: &mut EncoderBuffer,
        codes: &mut Vec<u32>,
    ) -> bool {
        let (factor, tolerance) = (if self.is_euclid { 2.0 } else { 1.0 }, anchor.tolerance);
        self.encode(&anchor.vector, buffer, codes, |terms| {
            let bias = terms.bias - tolerance * self.center_length;
            [-factor * terms.step, bias, factor * terms.length, factor * terms.error + tolerance]
        })
    }

    fn encode(
        &self,
        vector: &[f32],
        buffer: &mut EncoderBuffer,
        codes: &mut Vec<u32>,
        layout: impl Fn(Terms) -> [f32; 4],
    ) -> bool {
        let at = codes.len();
        codes.resize(at + self.code_len(), 0);
        let (head, z) = codes[at..].split_at_mut(4);
        let z = &mut bytemuck::cast_slice_mut::<u32, i8>(z)[..vector.len()];
        let terms = widest(Encoding { encoder: self, vector, buffer, z });
        if let Some(terms) = terms {
            head.copy_from_slice(&layout(terms).map(f32::to_bits));
        }
        terms.is_some()
    }

    /// What the kernels compute for a row and a query.
    #[cfg(test)]
    pub(in crate::index) fn bound(row: &[u32], query: &[u32]) -> f32 {
        let z = |code: &[u32]| bytemuck::cast_slice::<u32, i8>(&code[4..]).to_vec();
        let products = z(row).into_iter().zip(z(query)).map(|(a, b)| i32::from(a) * i32::from(b));
        let terms = |code: &[u32]| [code[0], code[1], code[2], code[3]].map(f32::from_bits);
        let (a, b) = (terms(row), terms(query));
        (a[1] + b[1]) + (products.sum::<i32>() as f32 * a[0]) * b[0] - (a[2] * b[2] + a[3] * b[3])
    }
}

impl Loop for Encoding<'_> {
    type Output = Option<Terms>;

    #[inline(always)]
    fn run(self) -> Option<Terms> {
        let Encoding { encoder, vector, buffer: EncoderBuffer { centered, rotated }, z } = self;
        let Encoder { center, rounding, .. } = encoder;
        centered.clear();
        centered.extend(vector.iter().zip(center).map(|(x, c)| x - c));
        encoder.rotation.rotate(centered, rotated);
        let square = dot(rotated, rotated);
        let (bias, magnitude) = if encoder.is_euclid {
            // |x - y|^2 = |x'|^2 + |y'|^2 - 2 x'.y'
            (square, square)
        } else {
            // x.y = x'.y' + c.x + c.y - |c|^2
            let center_square = dot(center, center);
            (center_square / 2.0 - dot(vector, center), dot(vector, vector) + center_square)
        };
        // Neither are there bounds for what is not finite.
        if !(square <= SQUARE_MAX && magnitude <= SQUARE_MAX) {
            return None;
        }
        let largest = lanes(rotated, rotated, |most, x, _| f32::max(most, x.abs())).into_iter().fold(0.0, f32::max);
        let step = if (largest / 127.0).is_normal() { largest / 127.0 } else { 0.0 };
        let per_step = if step > 0.0 { step.recip() } else { 0.0 };
        z.iter_mut().zip(&*rotated).for_each(|(z, x)| *z = rounded(x * per_step, 127.0) as i8);
        rotated.iter_mut().zip(&*z).for_each(|(x, z)| *x -= step * f32::from(*z));
        // Each sum may be off by `rounding`, and so may the rotation; a bias takes part in several.
        let length = square.sqrt() * (1.0 + rounding) + LOST_LENGTH;
        let error = dot(rotated, rotated).sqrt() * (1.0 + rounding) + 4.0 * rounding * length + LOST_LENGTH;
        Some(Terms { step, bias: bias - 8.0 * rounding * magnitude - LOST, length, error })
    }
}

#[cfg(test)]
mod tests {
    use quiver_paging::testing::Numbers;

    use super::*;
    use crate::distance::Distances;

    /// For vectors of many shapes: similar numbers, few that are not 0, few that are large, all kinds of lengths, and
    /// some far from the origin.
    #[test]
    fn no_distance_is_below_its_bound_and_bounds_are_close() {
        let mut numbers = Numbers(11);
        let mut vector = |dim: usize, kind: usize| -> Vec<f32> {
            let length = 10.0f32.powf(4.0 * numbers.unit());
            let number = |_| match kind {
                0 => numbers.unit(),
                1 => f32::from(numbers.below(dim) < 3),
                2 => numbers.unit().powi(9) * 100.0,
                3 => length * numbers.unit(),
                _ => 300.0 + numbers.unit(),
            };
            (0..dim).map(number).collect()
        };
        for (dim, kind) in [1, 3, 17, 50, 128, 300].into_iter().flat_map(|dim| (0..5).map(move |kind| (dim, kind))) {
            let vectors: Vec<Vec<f32>> = (0..100).map(|_| vector(dim, kind)).collect();
            for metric in [Metric::Dot, Metric::Euclid] {
                let encoder = Encoder::new(dim, metric, &vectors);
                let exact = [Distances::new(metric), Distances::scalar(metric)];
                let mut buffer = EncoderBuffer::default();
                let mut rows = Vec::new();
                vectors.iter().for_each(|vector| encoder.encode_row(vector, &mut buffer, &mut rows));
                for query in &vectors[..20] {
                    let mut query_code = Vec::new();
                    assert!(encoder.encode_query(query, &mut buffer, &mut query_code));
                    for (vector, row) in vectors.iter().zip(rows.chunks(encoder.code_len())) {
                        let bound = Encoder::bound(row, &query_code);
                        let outside = crate::distance::distance(metric, query, vector);
                        for distance in exact.map(|exact| exact.distance(query, vector)).into_iter().chain([outside]) {
                            assert!(bound <= distance, "{metric:?} {dim} {kind}: {bound} {distance}");
                        }
                        let length =
                            |vector: &[f32]| Distances::scalar(Metric::Euclid).distance(vector, &encoder.center);
                        let scale = (length(query) * length(vector)).sqrt();
                        if kind == 0 && dim >= 50 {
                            let distance = exact[0].distance(query, vector);
                            assert!(distance - bound < 0.1 * scale, "{metric:?} {dim}: {bound} {distance}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn a_tolerance_lowers_bounds_by_its_share_of_the_length() {
        let (mut numbers, exact) = (Numbers(12), Distances::scalar(Metric::Dot));
        for shift in [0.0, 300.0] {
            let mut vector = || -> Vec<f32> { (0..50).map(|_| shift + numbers.unit()).collect() };
            let vectors: Vec<Vec<f32>> = (0..100).map(|_| vector()).collect();
            let encoder = Encoder::new(50, Metric::Dot, &vectors);
            let anchor = Anchor { vector: Cow::Borrowed(vectors[0].as_slice()), tolerance: 0.5 };
            let (mut buffer, mut code, mut rows) = (EncoderBuffer::default(), Vec::new(), Vec::new());
            assert!(encoder.encode_anchor(&anchor, &mut buffer, &mut code));
            vectors.iter().for_each(|vector| encoder.encode_row(vector, &mut buffer, &mut rows));
            for (vector, row) in vectors.iter().zip(rows.chunks(encoder.code_len())) {
                let length = (-exact.distance(vector, vector)).sqrt();
                let least = exact.distance(&vectors[0], vector) - 0.5 * length;
                let bound = Encoder::bound(row, &code);
                assert!(bound <= least && bound > least - length, "{shift}: {bound} {least}");
            }
        }
    }

    #[test]
    fn strange_vectors_have_no_bound_and_no_distance_is_below_it() {
        for metric in [Metric::Dot, Metric::Euclid] {
            let encoder = Encoder::new(20, metric, &[]);
            let (mut buffer, mut query, mut row) = (EncoderBuffer::default(), Vec::new(), Vec::new());
            for x in [f32::MAX, f32::INFINITY, f32::NAN, 1e20] {
                assert!(!encoder.encode_query(&[x; 20], &mut buffer, &mut query));
            }
            query.clear();
            assert!(encoder.encode_query(&[1.0; 20], &mut buffer, &mut query));
            for x in [f32::MAX, f32::INFINITY, f32::NAN, 0.0, 1e-30, f32::MIN_POSITIVE / 2.0] {
                row.clear();
                encoder.encode_row(&[x; 20], &mut buffer, &mut row);
                let bound = Encoder::bound(&row, &query);
                let distance = Distances::new(metric).distance(&[x; 20], &[1.0; 20]);
                assert!(bound < BOUND_MIN || (x < 1.0 && bound <= distance), "{x}: {bound} {distance}");
            }
        }
    }
}
