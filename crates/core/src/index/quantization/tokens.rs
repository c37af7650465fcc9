//! Quantizes the rows of a multivector, its *tokens*, to 4 bits per dimension.
//!
//! The rows are rotated, and their mean is subtracted and stored with 8 bits. Nothing is shared between multivectors, so the codes need no
//! training and never become outdated. They are transposed in panels of 16 rows, which is the form that the matrix kernels take.

use quiver_model::Metric;
use quiver_paging::pager::prefetch;
use quiver_simd::{Loop, Simd, widest};

use super::codes::dot;
use super::rotation::Rotation;
use crate::distance::{PANEL, PanelKernel, panel_kernel, words};

/// The best step for 16 levels and normally distributed values, in standard deviations.
const STEP: f32 = 0.335;
/// A code stands for its distance from this, times the step of its row.
pub(super) const MIDDLE: f32 = 7.5;

/// Encodes and compares the multivectors of one index.
#[derive(Debug)]
pub(in crate::index) struct TokenCoder {
    pub(super) dim: usize,
    /// The dimensions including the padding.
    pub(super) width: usize,
    pub(super) is_product: bool,
    pub(super) kernel: PanelKernel,
    rotation: Rotation,
}

/// The codes of one multivector.
#[derive(Debug)]
pub(in crate::index) struct TokenCodes {
    pub(super) row_count: usize,
    /// The mean, followed by the panels. A byte of a panel holds one dimension of the first half and one of the second.
    bytes: Box<[u8]>,
    /// The [`Summary`], the step of each row, and for Euclidean distances half the squared length of each.
    terms: Box<[f32]>,
}

/// What is known about all rows of a multivector.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    mean_step: f32,
    pub(super) mean_length: f32,
    /// The largest distance of a row from the mean.
    pub(super) radius: f32,
    /// The largest distance of a row from its code. It is infinite if the values are too large or too small to tell.
    pub(super) error: f32,
}

const SUMMARY_LEN: usize = size_of::<Summary>() / size_of::<f32>();

impl TokenCodes {
    pub(in crate::index) fn row_count(&self) -> usize {
        self.row_count
    }

    pub(in crate::index) fn heap_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.terms)
    }

    /// Returns the mean squared length of the rows. This needs the codes of centroids.
    pub(in crate::index) fn mean_square(&self) -> f32 {
        2.0 * self.row_terms().1.iter().sum::<f32>() / self.row_count as f32
    }

    /// Returns about the length of the longest row.
    pub(in crate::index) fn length(&self) -> f32 {
        self.summary().mean_length.hypot(self.radius())
    }

    /// Returns the largest distance of a row from the mean.
    pub(in crate::index) fn radius(&self) -> f32 {
        self.summary().radius
    }

    pub(super) fn summary(&self) -> Summary {
        Summary { mean_step: self.terms[0], mean_length: self.terms[1], radius: self.terms[2], error: self.terms[3] }
    }

    /// Returns the steps of the rows, and their halved squared lengths if these were stored.
    pub(super) fn row_terms(&self) -> (&[f32], &[f32]) {
        self.terms[SUMMARY_LEN..].split_at(self.row_count)
    }

    /// Appends the form that [`TokenCoder::read`] takes: the number of rows as `u32`, the terms as `f32`, and the bytes.
    pub(in crate::index) fn write(&self, out: &mut Vec<u8>) {
        out.extend((self.row_count as u32).to_le_bytes());
        out.extend(self.terms.iter().flat_map(|term| term.to_le_bytes()));
        out.extend_from_slice(&self.bytes);
    }
}

impl TokenCoder {
    pub(in crate::index) fn new(dim: usize, metric: Metric) -> TokenCoder {
        let (is_product, kernel) = (matches!(metric, Metric::Cosine | Metric::Dot), panel_kernel(Simd::in_use()));
        TokenCoder { dim, width: 4 * words(dim), is_product, kernel, rotation: Rotation::new(dim) }
    }

    pub(in crate::index) fn dim(&self) -> usize {
        self.dim
    }

    /// Returns the rows in the space of the codes.
    pub(in crate::index) fn rotate(&self, rows: &[f32]) -> Vec<f32> {
        widest(Rotate(self, rows))
    }

    pub(in crate::index) fn encode(&self, rows: &[f32]) -> TokenCodes {
        widest(Encode { coder: self, rotated: &self.rotate(rows), has_lengths: !self.is_product })
    }

    /// Encodes rows that are already rotated, so that they can be compared by Euclidean distance under any metric.
    pub(in crate::index) fn encode_centroids(&self, rotated: &[f32]) -> TokenCodes {
        widest(Encode { coder: self, rotated, has_lengths: true })
    }

    /// Returns `None` unless `bytes` are exactly what [`TokenCodes::write`] appends for a multivector or for centroids.
    pub(in crate::index) fn read(&self, bytes: &[u8], are_centroids: bool) -> Option<TokenCodes> {
        let (count, rest) = bytes.split_first_chunk()?;
        let row_count = u32::from_le_bytes(*count) as usize;
        let term_count = SUMMARY_LEN + row_count * (1 + usize::from(are_centroids || !self.is_product));
        let (terms, bytes) = rest.split_at_checked(term_count * size_of::<f32>())?;
        let terms = terms.as_chunks().0.iter().map(|term| f32::from_le_bytes(*term)).collect();
        let is_whole = row_count > 0 && bytes.len() == self.dim + row_count * self.width / 2;
        is_whole.then(|| TokenCodes { row_count, bytes: bytes.into(), terms })
    }

    /// Returns the panels. The last one is narrower if it has fewer rows.
    #[inline(always)]
    pub(super) fn panels<'a>(&self, codes: &'a TokenCodes) -> std::slice::Chunks<'a, u8> {
        codes.bytes[self.dim..].chunks(PANEL * self.width / 2)
    }

    /// Asks the CPU to fetch what a comparison reads first.
    pub(in crate::index) fn prefetch(&self, codes: &TokenCodes) {
        prefetch(codes.bytes.as_ptr(), (self.dim + PANEL * self.width / 2).div_ceil(64).min(32));
        prefetch(codes.terms.as_ptr().cast(), 2);
    }

    #[inline(always)]
    pub(super) fn mean<'a>(&self, codes: &'a TokenCodes) -> impl Iterator<Item = f32> + use<'a> {
        let step = codes.summary().mean_step;
        codes.bytes[..self.dim].iter().map(move |byte| f32::from(*byte as i8) * step)
    }

    /// Appends the rotated row that a code stands for.
    pub(in crate::index) fn decode(&self, codes: &TokenCodes, row: usize, out: &mut Vec<f32>) {
        let (start, step, half) = (out.len(), codes.row_terms().0[row], self.width / 2);
        let panel = self.panels(codes).nth(row / PANEL).unwrap_or_default().as_chunks::<4>().0;
        let words = panel.iter().skip(row % PANEL).step_by(panel.len() * 4 / half);
        out.extend(self.mean(codes));
        out.resize(start + self.width, 0.0);
        let (low, high) = out[start..].split_at_mut(half);
        for ((word, low), high) in words.zip(low.as_chunks_mut::<4>().0).zip(high.as_chunks_mut::<4>().0) {
            for at in 0..4 {
                low[at] += (f32::from(word[at] & 0x0F) - MIDDLE) * step;
                high[at] += (f32::from(word[at] >> 4) - MIDDLE) * step;
            }
        }
        out.truncate(start + self.dim);
    }
}

/// Writes `values` as multiples of the step that it returns.
#[inline(always)]
pub(super) fn round_to_bytes(values: &[f32], out: &mut [i8]) -> f32 {
    let largest = f32::from_bits(values.iter().map(|x| x.abs().to_bits()).max().unwrap_or(0));
    let factor = 127.0 / largest;
    out.iter_mut().zip(values).for_each(|(out, x)| *out = rounded(x * factor) as i8);
    largest / 127.0
}

/// Rounds a small number to the nearest integer, modulo 256. Unlike a cast, this compiles to SIMD instructions.
#[inline(always)]
fn rounded(x: f32) -> u8 {
    (x + (3 << 22) as f32).to_bits() as u8
}

/// Returns whether products of vectors like this one, which has this squared length, can be computed without overflow and underflow.
#[inline(always)]
pub(super) fn is_ordinary(values: &[f32], square: f32) -> bool {
    (1e-24..1e24).contains(&square) || values.iter().all(|x| *x == 0.0)
}

struct Rotate<'a>(&'a TokenCoder, &'a [f32]);

impl Loop for Rotate<'_> {
    type Output = Vec<f32>;

    #[inline(always)]
    fn run(self) -> Vec<f32> {
        let Rotate(coder, rows) = self;
        let (mut rotated, mut one) = (Vec::with_capacity(rows.len()), Vec::new());
        for row in rows.chunks_exact(coder.dim) {
            coder.rotation.rotate(row, &mut one);
            rotated.extend_from_slice(&one);
        }
        rotated
    }
}

struct Encode<'a> {
    coder: &'a TokenCoder,
    rotated: &'a [f32],
    has_lengths: bool,
}

impl Loop for Encode<'_> {
    type Output = TokenCodes;

    #[inline(always)]
    fn run(self) -> TokenCodes {
        let Encode { coder: &TokenCoder { dim, width, .. }, rotated, has_lengths } = self;
        let row_count = rotated.len() / dim;
        let mut bytes = vec![0_u8; dim + row_count * width / 2];
        let mut terms = vec![0.0; SUMMARY_LEN + row_count * (1 + usize::from(has_lengths))];
        let ((mean_bytes, panels), (steps, lengths)) =
            (bytes.split_at_mut(dim), terms[SUMMARY_LEN..].split_at_mut(row_count));

        let (mut mean, weight) = (vec![0.0; dim], 1.0 / row_count as f32);
        for row in rotated.chunks_exact(dim) {
            mean.iter_mut().zip(row).for_each(|(sum, x)| *sum += weight * x);
        }
        let mean_step = round_to_bytes(&mean, bytemuck::cast_slice_mut(mean_bytes));
        mean.iter_mut().zip(&*mean_bytes).for_each(|(x, byte)| *x = f32::from(*byte as i8) * mean_step);
        let mean_square = dot(&mean, &mean);
        let error = if is_ordinary(&mean, mean_square) { 0.0 } else { f32::INFINITY };
        let mut summary = Summary { mean_step, mean_length: mean_square.sqrt(), radius: 0.0, error };

        let (mut rest, mut levels, mut halves) = (vec![0.0; dim], vec![0.0; dim], vec![0_u8; width]);
        for (number, row) in rotated.chunks_exact(dim).enumerate() {
            rest.iter_mut().zip(row).zip(&mean).for_each(|((rest, x), mean)| *rest = x - mean);
            let square = dot(&rest, &rest);
            let factor = 1.0 / (STEP * (square / dim as f32).sqrt()).max(f32::MIN_POSITIVE);
            for ((half, level), x) in halves.iter_mut().zip(&mut levels).zip(&rest) {
                *half = rounded((x * factor + MIDDLE).clamp(0.0, 15.0)) & 0x0F;
                *level = f32::from(*half) - MIDDLE;
            }
            // With this step, the error is orthogonal to the row, so it hardly matters for a query that is similar to that.
            let step = square / dot(&rest, &levels).max(f32::MIN_POSITIVE);
            let is_ordinary = is_ordinary(&rest, square);
            rest.iter_mut().zip(&levels).for_each(|(rest, level)| *rest -= step * level);
            summary.error = if is_ordinary { summary.error.max(dot(&rest, &rest).sqrt()) } else { f32::INFINITY };
            summary.radius = summary.radius.max(square.sqrt());
            steps[number] = step;
            if let Some(length) = lengths.get_mut(number) {
                levels.iter_mut().zip(&mean).for_each(|(level, mean)| *level = mean + step * *level);
                *length = dot(&levels, &levels) / 2.0;
            }

            let (first, (low, high)) = (number - number % PANEL, halves.split_at(width / 2));
            let words = panels[first * width / 2..].as_chunks_mut::<4>().0[number % PANEL..].iter_mut();
            let words = words.step_by(PANEL.min(row_count - first));
            for ((low, high), word) in low.as_chunks::<4>().0.iter().zip(high.as_chunks::<4>().0).zip(words) {
                *word = (u32::from_le_bytes(*low) | u32::from_le_bytes(*high) << 4).to_le_bytes();
            }
        }
        terms[..SUMMARY_LEN].copy_from_slice(&[mean_step, summary.mean_length, summary.radius, summary.error]);
        TokenCodes { row_count, bytes: bytes.into(), terms: terms.into() }
    }
}
