//! Distances between codes (quantized vectors), many at once. Walks through a graph spend most of their time here.
//!
//! A row is the code of a stored vector with 8, 4 or 1 bits per number; each number is an integer `z` times the row's
//! own step. A query code has 8 bits per number, in the order in which the kernel reads it. The distance between the
//! two is a sum of products of integers, and two terms that are stored with each:
//!
//! `bias + bias' + factor * step * step' * sum(z * z')`
//!
//! Integer sums do not depend on the order of addition, and the formula is evaluated in one order, so all kernels give
//! the same result.
//!
//! Codes of 8 bits that take several cache lines are split: the upper halves of all numbers come first, with the terms,
//! then the lower halves. A walk reads only the first part, which halves its memory and time; whole codes are compared
//! where more precision is needed. The two parts need not be adjacent in memory.
//!
//! Vectors of uint8 are used as codes of 8 bits without change. Their distances are exact integers.

/// The instance of a generic kernel for a kind.
macro_rules! of_kind {
    ($kernel:ident, $kind:expr) => {{
        use $crate::distance::codes::{BYTES, COARSE, EIGHT, FINE, FOUR, ONE, ROW};
        match $kind {
            ONE => $kernel::<ONE>,
            FOUR => $kernel::<FOUR>,
            COARSE => $kernel::<COARSE>,
            FINE => $kernel::<FINE>,
            ROW => $kernel::<ROW>,
            BYTES => $kernel::<BYTES>,
            _ => $kernel::<EIGHT>,
        }
    }};
}

#[cfg(target_arch = "aarch64")]
mod arm;
pub(crate) mod matrix;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod wide;
#[cfg(target_arch = "x86_64")]
mod x86;

use std::slice::from_raw_parts;

use quiver_model::Slot;

use super::Simd;

/// Bytes of the terms at the end of a row's first part and of a query code: the step (f32), the bias (f32, or i32 for
/// bytes) and the sum of all `z` (i32), little-endian.
const TERMS_BYTES: usize = 12;
/// Bytes before the terms of a split row: the step for its first part alone (f32).
const COARSE_STEP_BYTES: usize = 4;
/// Bytes of a query code that a kernel reads at once.
const BLOCK: usize = 64;
/// Up to this dimension an i32 holds the sums of products of bytes and of split codes.
pub const I32_SUM_DIM_MAX: usize = 1 << 15;

/// Bits per number of a code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CodeBits {
    /// `z` in -127..=127.
    #[default]
    Eight,
    /// `z` in -7..=7.
    Four,
    /// `z` is 1 or -1.
    One,
}

impl CodeBits {
    /// The largest `z`.
    pub fn z_max(self) -> i8 {
        match self {
            CodeBits::Eight => 127,
            CodeBits::Four => 7,
            CodeBits::One => 1,
        }
    }
}

/// How a row is laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    /// Vectors of uint8, laid out as [`Layout::Eight`].
    Bytes,
    /// `z + 128` in a byte each. A row has the form of a query code.
    Eight,
    /// As [`Layout::Eight`], but with the upper halves of the bytes in the first part and the lower ones in the second,
    /// each as in [`Layout::Four`].
    Split,
    /// `z + 8` in half a byte each; the second half of the numbers is in the upper halves of the bytes.
    Four,
    /// One bit each, set if `z` is 1.
    One,
}

/// The sizes of rows.
#[derive(Clone, Copy, Debug)]
struct Shape {
    dim: usize,
    /// Bytes of the first part of a row, which ends with the terms; the whole row unless it is split.
    part_bytes: usize,
    row_bytes: usize,
}

/// The terms of the query in the distance formula.
#[derive(Clone, Copy, Debug)]
struct QueryTerms {
    /// Multiplied by the factor. For bytes: the factor alone.
    step: f32,
    /// The bits of an f32. For bytes: an i32.
    bias: u32,
    /// To be subtracted from the kernel's sum, since codes are stored with an offset.
    sum_offset: i32,
}

/// A query code with its terms, for comparing it with several batches of rows.
#[derive(Clone, Copy)]
pub(crate) struct PreparedQuery<'a> {
    code: &'a [u8],
    terms: QueryTerms,
}

/// A row or a query code in two parts. Only a split row has a second part, and only while that is in memory.
#[derive(Clone, Copy, Debug)]
pub struct Code<'a> {
    pub(crate) first: &'a [u8],
    pub(crate) second: &'a [u8],
    /// If this is set, both parts are empty.
    pub(crate) stands_for: Option<Elsewhere>,
}

/// What has to be read instead of an empty code.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Elsewhere {
    /// The full vector of this slot.
    Vector(Slot),
    /// The code by which this slot is linked.
    LinkCode(Slot),
}

impl<'a> Code<'a> {
    /// A code without a second part.
    pub(crate) fn whole(first: &'a [u8]) -> Code<'a> {
        Code { first, second: &[], stands_for: None }
    }
}

/// The addresses of the first parts of some rows, and as many of their second parts, which only [`FINE`] and [`ROW`] read.
type Parts<'a> = [&'a [*const u8]; 2];

/// # Safety
/// The query has the length that the kernel needs, all parts that it reads are readable, there are as many
/// distances as rows, and the processor has the kernel's instructions.
type Kernel = unsafe fn(query: Code<'_>, terms: QueryTerms, shape: Shape, rows: Parts<'_>, out: &mut [f32]);

// What a kernel compares; each is compiled once per kind.
/// A query code with rows of 1 bit.
const ONE: u32 = 1;
/// A query code with rows of 4 bits.
const FOUR: u32 = 4;
/// A query code with rows of 8 bits.
const EIGHT: u32 = 8;
/// A query code with the first parts of split rows.
const COARSE: u32 = 9;
/// A query code with whole split rows.
const FINE: u32 = 10;
/// A split row with other split rows.
const ROW: u32 = 11;
/// Vectors of uint8 with each other.
const BYTES: u32 = 0;

/// The kernel of a kind, with instructions that the processor has.
fn kernel(simd: Simd, kind: u32, shape: Shape) -> Kernel {
    // The shortest rows would be read beyond their end.
    let is_short = kind == FOUR && shape.row_bytes < BLOCK;
    match (simd, is_short) {
        #[cfg(target_arch = "aarch64")]
        (Simd::Neon, _) => arm::neon::rows(kind),
        #[cfg(target_arch = "x86_64")]
        (Simd::Avx2, _) | (Simd::Avx512 | Simd::Avx512Vnni, true) => x86::avx2::rows(kind),
        #[cfg(target_arch = "x86_64")]
        (Simd::AvxVnni, _) => x86::avx_vnni::rows(kind),
        #[cfg(target_arch = "x86_64")]
        (Simd::Avx512, false) => x86::avx512::rows(kind),
        #[cfg(target_arch = "x86_64")]
        (Simd::Avx512Vnni, false) => x86::avx512_vnni::rows(kind),
        _ => of_kind!(scalar, kind),
    }
}

/// The layout of codes of one dimension, and the kernels to compare them.
#[derive(Clone, Copy, Debug)]
pub struct CodeDistances {
    layout: Layout,
    shape: Shape,
    factor: f32,
    walk: Kernel,
    fine: Kernel,
    of_row: Kernel,
}

/// The terms that are stored with a code.
#[derive(Clone, Copy, Debug)]
pub struct CodeTerms {
    step: f32,
    bias: u32,
    sum: i32,
    coarse_step: f32,
}

impl CodeTerms {
    /// From the step, the bias, and the sum of all `z`.
    pub fn new(step: f32, bias: f32, sum: i32) -> CodeTerms {
        CodeTerms { step, bias: bias.to_bits(), sum, coarse_step: step }
    }

    /// For vectors of uint8.
    pub fn of_bytes(bias: i32, sum: i32) -> CodeTerms {
        CodeTerms { step: 1.0, bias: bias as u32, sum, coarse_step: 1.0 }
    }

    /// With the step for the first part of a split row.
    pub fn with_coarse_step(self, coarse_step: f32) -> CodeTerms {
        CodeTerms { coarse_step, ..self }
    }

    fn write(self, bytes: &mut [u8]) {
        let at = bytes.len() - TERMS_BYTES;
        bytes[at..at + 4].copy_from_slice(&self.step.to_le_bytes());
        bytes[at + 4..at + 8].copy_from_slice(&self.bias.to_le_bytes());
        bytes[at + 8..].copy_from_slice(&self.sum.to_le_bytes());
    }

    #[inline]
    fn read(bytes: &[u8]) -> CodeTerms {
        let Some([a, b, c, d, e, f, g, h, i, j, k, l]) = bytes.last_chunk::<TERMS_BYTES>() else {
            unreachable!("what has terms is as long as they are");
        };
        CodeTerms {
            step: f32::from_le_bytes([*a, *b, *c, *d]),
            bias: u32::from_le_bytes([*e, *f, *g, *h]),
            sum: i32::from_le_bytes([*i, *j, *k, *l]),
            coarse_step: 0.0,
        }
    }
}

impl CodeDistances {
    /// For codes of vectors of `dim` numbers.
    ///
    /// # Panics
    /// If `dim` is 0.
    pub fn new(bits: CodeBits, dim: usize, factor: f32) -> CodeDistances {
        CodeDistances::with(Layout::of(bits, dim), dim, factor, Simd::in_use())
    }

    /// For vectors of `dim` uint8, whose distances are exact: every step is 1, and `factor` and the biases, which are
    /// i32, are integers.
    ///
    /// # Panics
    /// If `dim` is 0 or above [`I32_SUM_DIM_MAX`].
    pub fn of_bytes(dim: usize, factor: f32) -> CodeDistances {
        assert!(dim <= I32_SUM_DIM_MAX);
        CodeDistances::with(Layout::Bytes, dim, factor, Simd::in_use())
    }

    fn with(layout: Layout, dim: usize, factor: f32, simd: Simd) -> CodeDistances {
        assert_ne!(dim, 0);
        let part_bytes = layout.part_bytes(dim);
        let second_bytes = if layout == Layout::Split { dim.div_ceil(2).next_multiple_of(BLOCK) } else { 0 };
        let (walk, fine, of_row) = match layout {
            Layout::Bytes => (BYTES, BYTES, BYTES),
            Layout::Eight => (EIGHT, EIGHT, EIGHT),
            Layout::Split => (COARSE, FINE, ROW),
            Layout::Four => (FOUR, FOUR, FOUR),
            Layout::One => (ONE, ONE, ONE),
        };
        let shape = Shape { dim, part_bytes, row_bytes: part_bytes + second_bytes };
        let [walk, fine, of_row] = [walk, fine, of_row].map(|kind| kernel(simd, kind, shape));
        CodeDistances { layout, shape, factor, walk, fine, of_row }
    }

    /// Whether distances are exact, not estimates.
    #[inline]
    pub fn is_exact(&self) -> bool {
        self.layout == Layout::Bytes
    }

    /// Whether a walk reads only a part of a row.
    pub fn is_split(&self) -> bool {
        self.layout == Layout::Split
    }

    /// Whether a row can be used as a query: it has 8 bits per number.
    #[inline]
    pub fn takes_rows(&self) -> bool {
        !matches!(self.layout, Layout::Four | Layout::One)
    }

    /// Bits per number of a row.
    pub fn bits(&self) -> CodeBits {
        match self.layout {
            Layout::Bytes | Layout::Eight | Layout::Split => CodeBits::Eight,
            Layout::Four => CodeBits::Four,
            Layout::One => CodeBits::One,
        }
    }

    /// Bytes of a row.
    #[inline]
    pub fn row_bytes(&self) -> usize {
        self.shape.row_bytes
    }

    /// Bytes of a row that [`CodeDistances::distances`] reads, from its start.
    #[inline]
    pub fn walk_bytes(&self) -> usize {
        self.shape.part_bytes
    }

    #[inline]
    fn query_bytes(&self) -> usize {
        match self.layout {
            // A row may be the query.
            Layout::Bytes | Layout::Eight => self.shape.row_bytes,
            Layout::Split | Layout::Four => 2 * self.shape.dim.div_ceil(2).next_multiple_of(BLOCK) + TERMS_BYTES,
            Layout::One => self.shape.dim.next_multiple_of(BLOCK) + TERMS_BYTES,
        }
    }

    /// Writes a row of these numbers.
    ///
    /// # Panics
    /// If there are not as many as the codes' `dim`.
    #[inline(always)]
    pub fn write_row(&self, z: &[i8], terms: CodeTerms, row: &mut Vec<u8>) {
        assert_eq!(z.len(), self.shape.dim);
        row.clear();
        row.resize(self.shape.row_bytes, 0);
        let (first, second) = row.split_at_mut(self.shape.part_bytes);
        let (low, high) = z.split_at(z.len().div_ceil(2));
        match self.layout {
            Layout::Bytes | Layout::Eight => first.iter_mut().zip(z).for_each(|(code, z)| *code = biased(*z)),
            Layout::Split => {
                first.iter_mut().zip(low).for_each(|(codes, z)| *codes = biased(*z) >> 4);
                first.iter_mut().zip(high).for_each(|(codes, z)| *codes |= biased(*z) & 0xF0);
                second.iter_mut().zip(low).for_each(|(codes, z)| *codes = biased(*z) & 0x0F);
                second.iter_mut().zip(high).for_each(|(codes, z)| *codes |= biased(*z) << 4);
            }
            Layout::Four => {
                first.iter_mut().zip(low).for_each(|(codes, z)| *codes = (z + 8) as u8);
                first.iter_mut().zip(high).for_each(|(codes, z)| *codes |= ((z + 8) as u8) << 4);
            }
            Layout::One => {
                let bits = |z: &[i8]| z.iter().enumerate().map(|(i, z)| u8::from(*z > 0) << i).sum();
                first.iter_mut().zip(z.chunks(8)).for_each(|(codes, z)| *codes = bits(z));
            }
        }
        terms.write(first);
        if self.layout == Layout::Split {
            let at = first.len() - TERMS_BYTES - COARSE_STEP_BYTES;
            first[at..at + COARSE_STEP_BYTES].copy_from_slice(&terms.coarse_step.to_le_bytes());
        }
    }

    /// The numbers of a row of 4 bits into `z`, and its step. `None`: it has other bits.
    #[inline(always)]
    pub fn read_row(&self, row: &[u8], z: &mut Vec<f32>) -> Option<f32> {
        let dim = (self.layout == Layout::Four).then_some(self.shape.dim)?;
        z.clear();
        z.extend(row[..dim.div_ceil(2)].iter().map(|codes| f32::from(codes & 15) - 8.0));
        z.extend(row[..dim / 2].iter().map(|codes| f32::from(codes >> 4) - 8.0));
        Some(CodeTerms::read(row).step)
    }

    /// Fills `z` with the components of a row, and returns its terms. If a split row lacks its second part, each component is in the
    /// middle of the values that it can have.
    #[inline(always)]
    pub(crate) fn read_components(&self, Code { first, second, .. }: Code<'_>, z: &mut [i8]) -> CodeTerms {
        let (signed, terms) = (|byte: u8| (byte ^ 128) as i8, CodeTerms::read(first));
        let (low, high) = z.split_at_mut(self.shape.dim.div_ceil(2));
        match (self.layout, second) {
            (Layout::Bytes | Layout::Eight, _) => z.iter_mut().zip(first).for_each(|(z, byte)| *z = signed(*byte)),
            (Layout::Split, []) => {
                low.iter_mut().zip(first).for_each(|(z, byte)| *z = signed(byte << 4 | 8));
                high.iter_mut().zip(first).for_each(|(z, byte)| *z = signed(byte & 0xF0 | 8));
                return CodeTerms { step: coarse_step(first), sum: z.iter().map(|z| i32::from(*z)).sum(), ..terms };
            }
            (Layout::Split, _) => {
                low.iter_mut().zip(first.iter().zip(second)).for_each(|(z, (a, b))| *z = signed(a << 4 | b & 0x0F));
                high.iter_mut().zip(first.iter().zip(second)).for_each(|(z, (a, b))| *z = signed(a & 0xF0 | b >> 4));
            }
            (Layout::Four, _) => {
                low.iter_mut().zip(first).for_each(|(z, byte)| *z = (byte & 0x0F) as i8 - 8);
                high.iter_mut().zip(first).for_each(|(z, byte)| *z = (byte >> 4) as i8 - 8);
            }
            (Layout::One, _) => {
                z.iter_mut().enumerate().for_each(|(at, z)| *z = 2 * (first[at / 8] >> (at % 8) & 1) as i8 - 1);
            }
        }
        terms
    }

    /// Returns whether a row has only 4 bits per number, as it is.
    #[inline]
    pub(crate) fn has_four_bits(&self, row: Code<'_>) -> bool {
        matches!(self.layout, Layout::Split | Layout::Four) && row.second.is_empty()
    }

    /// Twice the value that a walk uses for `z`: in the first part of a split row, all numbers with the same upper half
    /// are equal.
    #[inline(always)]
    pub fn twice_coarse_z(&self, z: i8) -> i32 {
        if self.layout == Layout::Split {
            2 * i32::from((biased(z) & 0xF0) as i8 ^ -128) + 15
        } else {
            2 * i32::from(z)
        }
    }

    /// Writes a query code of these numbers, between -127 and 127.
    ///
    /// # Panics
    /// If there are not as many as the codes' `dim`.
    #[inline(always)]
    pub fn write_query(&self, z: &[i8], terms: CodeTerms, query_code: &mut Vec<u8>) {
        assert_eq!(z.len(), self.shape.dim);
        query_code.clear();
        query_code.resize(self.query_bytes(), biased(0));
        let half = z.len().div_ceil(2);
        let is_halved = matches!(self.layout, Layout::Split | Layout::Four);
        let (low, high) = if is_halved { z.split_at(half) } else { (z, [].as_slice()) };
        query_code.iter_mut().zip(low).for_each(|(code, z)| *code = biased(*z));
        let high_at = if is_halved { half.next_multiple_of(BLOCK) } else { 0 };
        query_code[high_at..].iter_mut().zip(high).for_each(|(code, z)| *code = biased(*z));
        terms.write(query_code);
    }

    /// Subtracted from the sum of a query code's `z`, this makes [`CodeDistances::distances`] return lower bounds of
    /// the vectors' distances. The factor must be negative.
    ///
    /// Rounding changes a product by a sum of one error per number, which are independent after the rotation. Six
    /// standard deviations are allowed for: fewer than one in 10^9 exceeds them.
    #[inline(always)]
    pub fn slack(&self, z: &[i8]) -> i32 {
        const DEVIATIONS: f32 = 6.0;
        // The variance of a row's rounding errors, in steps.
        let variance = match self.layout {
            Layout::Bytes => 0.0,
            Layout::Eight => 1.0 / 12.0,
            Layout::Split => 16.0 * 16.0 / 12.0,
            // More than rounding: values beyond the largest `z` are clamped.
            Layout::Four => 0.25,
            Layout::One => 0.5,
        };
        let square: i32 = z.iter().map(|z| i32::from(*z) * i32::from(*z)).sum();
        let z_max = f32::from(self.bits().z_max());
        // The query is rounded, too, and all of a row's `z` may be the largest.
        let of_probe = z_max * z_max * z.len() as f32 / 12.0;
        let deviation = (variance * square as f32 + of_probe).sqrt() * self.layout.sum_factor() as f32;
        (DEVIATIONS * deviation / self.layout.sum_offset_per_z() as f32).ceil() as i32
    }

    /// An upper bound for the standard deviation of the errors of [`CodeDistances::row_distances`] among rows with this row's step.
    pub(crate) fn row_error(&self, row: Code<'_>) -> f32 {
        let CodeTerms { step, bias, .. } = CodeTerms::read(row.first);
        // Each of two rows has a variance of 1/12 per dimension, which is multiplied by at most 127 steps of the other.
        let rounding = self.factor.abs() * step * step * 127.0 * (self.shape.dim as f32 / 6.0).sqrt();
        rounding + 16.0 * f32::EPSILON * f32::from_bits(bias).abs()
    }

    /// Estimates the standard deviation of the error of a walk's distance between a row and a query that is this far from the center.
    pub(crate) fn walk_error(&self, row: &[u8], query_length: f32) -> f32 {
        let CodeTerms { step, bias, .. } = CodeTerms::read(row);
        // The variance per dimension, in steps. Rounding gives 1/12. With 8 bits the query adds as much, and with 4 clamping adds a little.
        let variance: f32 = match self.layout {
            Layout::Bytes => return 0.0,
            Layout::Eight => 2.0 / 12.0,
            Layout::Split => 16.0 * 16.0 / 12.0,
            Layout::Four => 0.125,
            Layout::One => 0.5,
        };
        self.factor.abs() * step * variance.sqrt() * query_length + 16.0 * f32::EPSILON * f32::from_bits(bias).abs()
    }

    /// Estimates the standard deviation of the errors of distances among rows with this row's step, if both have 4 bits.
    pub(crate) fn four_bit_error(&self, row: Code<'_>) -> f32 {
        let CodeTerms { step, bias, .. } = CodeTerms::read(row.first);
        let step = if self.is_split() { 16.0 * step } else { step };
        // Each of two rows has a variance of 1/12 per dimension, which is multiplied by about 3 steps of the other.
        let rounding = self.factor.abs() * step * step * 3.0 * (self.shape.dim as f32 / 6.0).sqrt();
        rounding + 16.0 * f32::EPSILON * f32::from_bits(bias).abs()
    }

    /// Distances from a query code to `rows`; of split rows only the first part is used. NaN becomes infinity.
    ///
    /// # Panics
    /// If `out` is not as long as `rows`, or the query code has another length.
    ///
    /// # Safety
    /// Each of `rows` points to [`CodeDistances::walk_bytes`] readable bytes that do not change during the call.
    #[inline]
    pub unsafe fn distances(&self, query_code: &[u8], rows: &[*const u8], out: &mut [f32]) {
        // SAFETY: as the caller guarantees.
        unsafe { self.prepared_distances(self.prepare(query_code), rows, out) }
    }

    /// Does the part of [`CodeDistances::distances`] that is the same for all rows.
    #[inline]
    pub(crate) fn prepare<'a>(&self, query_code: &'a [u8]) -> PreparedQuery<'a> {
        assert_eq!(query_code.len(), self.query_bytes());
        let CodeTerms { step, bias, sum, .. } = CodeTerms::read(query_code);
        let step = if self.is_exact() { 1.0 } else { step / self.layout.sum_factor() as f32 };
        let terms = QueryTerms { step: self.factor * step, bias, sum_offset: self.layout.sum_offset_per_z() * sum };
        PreparedQuery { code: query_code, terms }
    }

    /// Does the rest of [`CodeDistances::distances`].
    ///
    /// # Safety
    /// The rows are as there, and this kernel has prepared the query.
    #[inline]
    pub(crate) unsafe fn prepared_distances(&self, query: PreparedQuery<'_>, rows: &[*const u8], out: &mut [f32]) {
        assert_eq!(rows.len(), out.len());
        // SAFETY: the lengths are as asserted, the rows as the caller guarantees, and the kernel was chosen for this
        // processor.
        unsafe { (self.walk)(Code::whole(query.code), query.terms, self.shape, [rows, rows], out) }
    }

    /// As [`CodeDistances::distances`], but split rows are compared as a whole.
    ///
    /// # Panics
    /// As there.
    ///
    /// # Safety
    /// Each of `rows` points to [`CodeDistances::row_bytes`] readable bytes that do not change during the call.
    #[inline]
    pub unsafe fn fine_distances(&self, query_code: &[u8], rows: &[*const u8], out: &mut [f32]) {
        // SAFETY: as the caller guarantees.
        unsafe { self.whole_distances(Code::whole(query_code), [rows, &self.second_parts(rows)], out) }
    }

    /// As [`CodeDistances::fine_distances`], with a row as the query.
    ///
    /// # Panics
    /// If `out` is not as long as `rows`, the row has another length, or rows cannot be queries.
    ///
    /// # Safety
    /// As there.
    #[inline]
    pub unsafe fn row_distances(&self, row: &[u8], rows: &[*const u8], out: &mut [f32]) {
        assert!(self.takes_rows());
        // SAFETY: as the caller guarantees.
        unsafe { self.whole_distances(self.parts(row), [rows, &self.second_parts(rows)], out) }
    }

    /// Distances from a query code or a row to both parts of `rows`.
    ///
    /// # Safety
    /// The parts are readable, and do not change during the call.
    #[inline]
    pub(crate) unsafe fn whole_distances(&self, query: Code<'_>, rows: Parts<'_>, out: &mut [f32]) {
        if self.layout != Layout::Split {
            // SAFETY: as the caller guarantees.
            return unsafe { self.distances(query.first, rows[0], out) };
        }
        let Shape { part_bytes, row_bytes, .. } = self.shape;
        let (kernel, lengths) = match query.second {
            [] => (self.fine, (self.query_bytes(), 0)),
            _ => (self.of_row, (part_bytes, row_bytes - part_bytes)),
        };
        assert_eq!((query.first.len(), query.second.len()), lengths);
        assert_eq!((rows[0].len(), rows[1].len()), (out.len(), out.len()));
        let CodeTerms { step, bias, sum, .. } = CodeTerms::read(query.first);
        let terms = QueryTerms { step: self.factor * step, bias, sum_offset: 128 * sum };
        // SAFETY: as in `distances`.
        unsafe { kernel(query, terms, self.shape, rows, out) }
    }

    /// The parts of a row that [`CodeDistances::write_row`] wrote.
    pub(crate) fn parts<'a>(&self, row: &'a [u8]) -> Code<'a> {
        assert_eq!(row.len(), self.shape.row_bytes);
        let (first, second) = row.split_at(self.shape.part_bytes);
        Code { first, second, stands_for: None }
    }

    fn second_parts(&self, rows: &[*const u8]) -> Vec<*const u8> {
        rows.iter().filter(|_| self.is_split()).map(|row| row.wrapping_add(self.shape.part_bytes)).collect()
    }
}

impl Layout {
    fn of(bits: CodeBits, dim: usize) -> Layout {
        let lines = |layout: Layout| layout.part_bytes(dim).div_ceil(BLOCK);
        match bits {
            CodeBits::Eight if dim > I32_SUM_DIM_MAX => Layout::Eight,
            // Only if a walk reads less then.
            CodeBits::Eight if lines(Layout::Split) < lines(Layout::Eight) => Layout::Split,
            CodeBits::Eight => Layout::Eight,
            CodeBits::Four => Layout::Four,
            CodeBits::One => Layout::One,
        }
    }

    /// The factor between a walk kernel's sum and the sum of products. A lower half is 7.5 on average, so twice the sum
    /// is an integer.
    #[inline]
    fn sum_factor(self) -> i32 {
        if self == Layout::Split { 2 } else { 1 }
    }

    /// The offset of a walk kernel's sum per 1 in the sum of a query's `z`.
    #[inline]
    fn sum_offset_per_z(self) -> i32 {
        match self {
            Layout::Bytes | Layout::Eight => 128,
            Layout::Split => 2 * 128 - 15,
            Layout::Four => 8,
            Layout::One => 1,
        }
    }

    /// A multiple of cache lines, or half of one. Longer codes of 4 bits are padded only as far as kernels read, so that more of them fit
    /// into the CPU's caches. They still touch no more cache lines than aligned ones.
    fn part_bytes(self, dim: usize) -> usize {
        let code_bytes = match self {
            Layout::Bytes | Layout::Eight => dim,
            Layout::Split | Layout::Four => dim.div_ceil(2),
            Layout::One => dim.div_ceil(BLOCK) * 8,
        };
        let coarse_step_bytes = if self == Layout::Split { COARSE_STEP_BYTES } else { 0 };
        match code_bytes + coarse_step_bytes + TERMS_BYTES {
            bytes @ ..=BLOCK if matches!(self, Layout::Four | Layout::One) => bytes.next_power_of_two().max(32),
            bytes if matches!(self, Layout::Four | Layout::Split) => {
                bytes.next_multiple_of(16).max(code_bytes.next_multiple_of(BLOCK))
            }
            bytes => bytes.next_multiple_of(BLOCK),
        }
    }
}

/// An integer as a byte, 0 as 128.
#[inline(always)]
fn biased(z: i8) -> u8 {
    z as u8 ^ 128
}

fn coarse_step(part: &[u8]) -> f32 {
    let at = part.len() - TERMS_BYTES - COARSE_STEP_BYTES;
    f32::from_le_bytes([part[at], part[at + 1], part[at + 2], part[at + 3]])
}

/// # Safety
/// As [`Kernel`].
unsafe fn scalar<const KIND: u32>(query: Code<'_>, terms: QueryTerms, shape: Shape, rows: Parts<'_>, out: &mut [f32]) {
    let half = shape.dim.div_ceil(2);
    let upper = half.next_multiple_of(BLOCK);
    let is_halved = matches!(KIND, FOUR | COARSE | FINE);
    /// The `i`-th of the numbers that are halves of bytes.
    fn half_byte(bytes: &[u8], half: usize, i: usize) -> i32 {
        i32::from(if i < half { bytes[i] & 15 } else { bytes[i - half] >> 4 })
    }
    let code = |Code { first: row, second, .. }: Code<'_>, i: usize| match KIND {
        ONE => i32::from(row[i / 8] >> (i % 8) & 1),
        FOUR | COARSE => half_byte(row, half, i),
        FINE | ROW => 16 * half_byte(row, half, i) + half_byte(second, half, i),
        _ => i32::from(row[i]),
    };
    let z = |i: usize| match KIND {
        ROW => code(query, i) - 128,
        _ if is_halved && i >= half => i32::from(query.first[upper + i - half]) - 128,
        _ => i32::from(query.first[i]) - 128,
    };
    let second_bytes = if matches!(KIND, FINE | ROW) { shape.row_bytes - shape.part_bytes } else { 0 };
    for ((first, second), out) in rows[0].iter().zip(rows[1]).zip(out) {
        // SAFETY: as the caller guarantees.
        let row = unsafe {
            Code {
                second: from_raw_parts(*second, second_bytes),
                ..Code::whole(from_raw_parts(*first, shape.part_bytes))
            }
        };
        let sum: i32 = (0..shape.dim).map(|i| code(row, i) * z(i)).sum();
        *out = distance_of::<KIND>(sum, terms, row.first);
    }
}

/// The distance to a row, of a kernel's sum and the first `part` of the row.
#[inline(always)]
fn distance_of<const KIND: u32>(sum: i32, terms: QueryTerms, part: &[u8]) -> f32 {
    let product = (sum << shift(KIND)) - terms.sum_offset;
    let CodeTerms { step, bias, .. } = CodeTerms::read(part);
    let step = if KIND == COARSE { coarse_step(part) } else { step };
    let distance = if KIND == BYTES {
        // Intermediate results may overflow, the final one does not.
        let biases = terms.bias.wrapping_add(bias) as i32;
        biases.wrapping_add(product.wrapping_mul(terms.step as i32)) as f32
    } else {
        (f32::from_bits(terms.bias) + f32::from_bits(bias)) + product as f32 * (terms.step * step)
    };
    if distance.is_nan() { f32::INFINITY } else { distance }
}

/// By how many bits a kernel's sum is shifted before the offset is subtracted.
const fn shift(kind: u32) -> u32 {
    match kind {
        // A set bit stands for 2 more than a cleared one.
        ONE => 1,
        // An upper half counts 16, and the sum is doubled.
        COARSE => 5,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LAYOUTS: [Layout; 4] = [Layout::Eight, Layout::Split, Layout::Four, Layout::One];

    /// Every implementation this machine can run.
    fn implementations(layout: Layout, dim: usize, factor: f32) -> Vec<CodeDistances> {
        Simd::supported().map(|simd| CodeDistances::with(layout, dim, factor, simd)).collect()
    }

    #[derive(Clone, Copy, Debug)]
    enum By {
        Query,
        FineQuery,
        Row,
    }

    fn distances(kernel: &CodeDistances, by: By, query: &[u8], rows: &[Vec<u8>]) -> Vec<f32> {
        let mut out = vec![0.0; rows.len()];
        assert!(rows.iter().all(|row| row.len() == kernel.row_bytes()));
        let rows: Vec<*const u8> = rows.iter().map(|row| row.as_ptr()).collect();
        // SAFETY: the rows are as long as asserted, and live.
        unsafe {
            match by {
                By::Query => kernel.distances(query, &rows, &mut out),
                By::FineQuery => kernel.fine_distances(query, &rows, &mut out),
                By::Row => kernel.row_distances(query, &rows, &mut out),
            }
        }
        out
    }

    /// Random integers, among them the largest.
    fn numbers(dim: usize, max: i8, seed: u64) -> Vec<i8> {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut number = || if random.u8(..) < 8 { max } else { random.i8(-max..=max) };
        let number = |_| match (number(), max) {
            (0, 1) => -1,
            (z, _) => z,
        };
        (0..dim).map(number).collect()
    }

    fn sum(z: &[i8]) -> i32 {
        z.iter().map(|z| i32::from(*z)).sum()
    }

    fn product(a: &[i8], b: &[i8]) -> i32 {
        a.iter().zip(b).map(|(a, b)| i32::from(*a) * i32::from(*b)).sum()
    }

    fn row(kernel: &CodeDistances, z: &[i8], (step, bias): (f32, f32)) -> Vec<u8> {
        let mut row = Vec::new();
        kernel.write_row(z, CodeTerms::new(step, bias, sum(z)), &mut row);
        row
    }

    fn query_code(kernel: &CodeDistances, z: &[i8], (step, bias): (f32, f32)) -> Vec<u8> {
        let mut query_code = Vec::new();
        kernel.write_query(z, CodeTerms::new(step, bias, sum(z)), &mut query_code);
        query_code
    }

    proptest! {
        /// All kernels agree with the definition.
        #[test]
        fn kernels_agree_with_the_definition(dim in 1..400usize, count in 0..11usize, seed: u64) {
            let query = numbers(dim, 127, seed);
            for layout in LAYOUTS {
                for kernel in implementations(layout, dim, -2.0) {
                    let (max, query_code) = (kernel.bits().z_max(), query_code(&kernel, &query, (0.5, 3.0)));
                    let all: Vec<Vec<i8>> = (0..count as u64).map(|n| numbers(dim, max, seed ^ (n + 1))).collect();
                    let rows: Vec<Vec<u8>> = all.iter().map(|z| row(&kernel, z, (0.25, 7.0))).collect();
                    let distance = |z: &Vec<i8>| 10.0 + product(z, &query) as f32 * (-2.0 * 0.5 * 0.25);
                    let want: Vec<f32> = all.iter().map(distance).collect();
                    let got = |by, query: &[u8]| distances(&kernel, by, query, &rows);
                    prop_assert_eq!(&got(By::FineQuery, &query_code), &want, "{:?}", layout);
                    if layout != Layout::Split {
                        prop_assert_eq!(&got(By::Query, &query_code), &want, "{:?}", layout);
                    }
                    if kernel.takes_rows() {
                        prop_assert_eq!(&got(By::Row, &row(&kernel, &query, (0.5, 3.0))), &want, "{:?}", layout);
                    }
                }
            }
        }

        /// In the first part of a split row a number stands for the middle of the 16 that have its upper half.
        #[test]
        fn the_first_part_of_a_split_row_is_its_upper_halves(dim in 1..400usize, count in 0..11usize, seed: u64) {
            let query = numbers(dim, 127, seed);
            for kernel in implementations(Layout::Split, dim, 1.0) {
                let all: Vec<Vec<i8>> = (0..count as u64).map(|n| numbers(dim, 127, seed ^ (n + 1))).collect();
                let rows: Vec<Vec<u8>> = all
                    .iter()
                    .map(|z| {
                        let mut row = Vec::new();
                        let terms = CodeTerms::new(9.0, 0.0, sum(z)).with_coarse_step(2.0);
                        kernel.write_row(z, terms, &mut row);
                        row
                    })
                    .collect();
                let twice = |z: &i8| 2 * ((i32::from(*z) + 128) / 16 * 16 - 128) + 15;
                prop_assert!(query.iter().all(|z| twice(z) == kernel.twice_coarse_z(*z)));
                let want: Vec<f32> = all
                    .iter()
                    .map(|z| z.iter().zip(&query).map(|(z, q)| twice(z) * i32::from(*q)).sum::<i32>() as f32)
                    .collect();
                prop_assert_eq!(&distances(&kernel, By::Query, &query_code(&kernel, &query, (1.0, 0.0)), &rows), &want);
            }
        }
    }

    #[test]
    fn padding_after_the_codes_of_a_row_is_ignored() {
        for layout in [Layout::Eight, Layout::Bytes] {
            for dim in [1, 50, 51, 52, 53, 64, 65, 784] {
                let z = numbers(dim, 127, 5);
                for kernel in implementations(layout, dim, 1.0) {
                    let mut of = Vec::new();
                    kernel.write_row(&z, CodeTerms { bias: 0, ..CodeTerms::new(1.0, 0.0, sum(&z)) }, &mut of);
                    let terms_at = of.len() - TERMS_BYTES;
                    of[dim..terms_at].fill(77);
                    let want = product(&z, &z) as f32;
                    assert_eq!(distances(&kernel, By::Row, &of, std::slice::from_ref(&of)), [want], "dim {dim}");
                }
            }
        }
    }

    /// The squared distance of bytes is exact, from 0 to the largest there is, in every kernel.
    #[test]
    fn distances_of_bytes_are_exact() {
        for dim in [1, 52, 53, 784, 1_000, I32_SUM_DIM_MAX] {
            let all = [vec![-128; dim], vec![127; dim], numbers(dim, 127, 3), numbers(dim, 127, 4)];
            for kernel in implementations(Layout::Bytes, dim, -2.0) {
                let whole = |z: &Vec<i8>| {
                    let mut row = Vec::new();
                    kernel.write_row(z, CodeTerms::of_bytes(product(z, z), sum(z)), &mut row);
                    row
                };
                let rows: Vec<Vec<u8>> = all.iter().map(whole).collect();
                for (z, query_code) in all.iter().zip(&rows) {
                    let square = |(a, b): (&i8, &i8)| (i64::from(*a) - i64::from(*b)).pow(2);
                    let want: Vec<f32> =
                        all.iter().map(|of| of.iter().zip(z).map(square).sum::<i64>() as f32).collect();
                    assert_eq!(distances(&kernel, By::Query, query_code, &rows), want, "dim {dim}");
                    assert_eq!(distances(&kernel, By::Row, query_code, &rows), want, "dim {dim}");
                }
            }
        }
    }

    #[test]
    fn the_largest_sums_do_not_overflow_and_nan_is_infinite() {
        for (layout, dim) in [
            (Layout::Eight, 1 << 16),
            (Layout::Split, I32_SUM_DIM_MAX),
            (Layout::Four, 1 << 16),
            (Layout::One, 1 << 16),
        ] {
            for kernel in implementations(layout, dim, 1.0) {
                let (query, z) = (vec![-127; dim], vec![kernel.bits().z_max(); dim]);
                let terms = [(1.0, 0.0), (f32::NAN, 0.0), (f32::INFINITY, f32::INFINITY)];
                let rows = terms.map(|terms| row(&kernel, &z, terms));
                let query_code = query_code(&kernel, &query, (1.0, 0.0));
                let want = -127.0 * f32::from(kernel.bits().z_max()) * dim as f32;
                assert_eq!(distances(&kernel, By::FineQuery, &query_code, &rows), [want, f32::INFINITY, f32::INFINITY]);
                let coarse = distances(&kernel, By::Query, &query_code, &rows);
                assert!((coarse[0] / want - 1.0).abs() < 0.1, "{layout:?}: {}", coarse[0]);
                assert_eq!(coarse[1..], [f32::INFINITY, f32::INFINITY]);
            }
        }
    }
}
