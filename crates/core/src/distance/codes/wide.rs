//! The kernels for codes, written once for all kinds of SIMD registers: four rows at a time, so that the query is loaded once
//! for four, and their distances are computed in the four lanes of a register.
//!
//! Nothing here is a closure, and all is inlined by force: only so does it get the instructions of the function that it is in.

use super::matrix::{Line, PANEL, TILE, WORDS_AT_ONCE};
use super::{BLOCK, COARSE, Code, FINE, FOUR, ONE, Parts, QueryTerms, ROW, Shape};

/// A register of bytes, or of sums of their products.
///
/// # Safety
/// Of every method: the processor has the instructions of the implementation.
pub(super) trait Register: Copy {
    /// 64, or a part of it.
    const BYTES: usize;

    unsafe fn zero() -> Self;

    /// `at` points to [`Register::BYTES`] readable bytes.
    unsafe fn load(at: *const u8) -> Self;

    /// The same four bytes in every lane.
    unsafe fn splat(word: i32) -> Self;

    /// A byte of 0 or 1 for each bit at `at`, the lowest first.
    unsafe fn load_bits(at: *const u8) -> Self;

    /// Zeros after the first `count` bytes, of which there is at least one.
    unsafe fn first(self, count: usize) -> Self;

    /// Each byte less 128.
    unsafe fn signed(self) -> Self;

    /// The lower and the upper half of each byte.
    unsafe fn halves(self) -> [Self; 2];

    /// Bytes of the lower halves of both, and of their upper halves. Those of `self` count 16.
    unsafe fn join(self, low: Self) -> [Self; 2];

    /// Adds the products of unsigned bytes and signed ones.
    unsafe fn add_products(self, unsigned: Self, signed: Self) -> Self;

    /// The same for one to eight pairs, whose unsigned bytes are below 16.
    unsafe fn add_small_products<const N: usize>(self, unsigned: [Self; N], signed: [Self; N]) -> Self;

    /// The distances to four rows, of their sums and their terms.
    unsafe fn finish<const KIND: u32>(sums: [Self; 4], terms: QueryTerms, at: [*const u8; 4], shape: Shape)
    -> [f32; 4];
}

/// Defines a module with the kernels for a register, compiled with these CPU features.
macro_rules! kernels {
    ($name:ident, $register:ty, $features:literal) => {
        pub(super) mod $name {
            use $crate::distance::codes::matrix::{Line, PANEL, TILE};
            use $crate::distance::codes::{Code, Kernel, Parts, QueryTerms, Shape, wide};

            /// The kernel that compares one query with rows of this kind.
            pub(in crate::distance::codes) fn rows(kind: u32) -> Kernel {
                of_kind!(kernel, kind)
            }

            /// # Safety
            /// As every kernel.
            #[target_feature(enable = $features)]
            unsafe fn kernel<const KIND: u32>(
                query: Code<'_>,
                terms: QueryTerms,
                shape: Shape,
                rows: Parts<'_>,
                out: &mut [f32],
            ) {
                // SAFETY: as the caller of a kernel guarantees.
                unsafe { wide::distances::<$register, KIND>(query, terms, shape, rows, out) }
            }

            /// # Safety
            /// See `PanelKernel`.
            #[target_feature(enable = $features)]
            pub(in crate::distance::codes) unsafe fn panel(
                queries: &[&[i8]; TILE],
                panel: &[Line],
            ) -> [[i32; PANEL]; TILE] {
                // SAFETY: as the caller of a kernel guarantees.
                unsafe { wide::panel::<$register>(queries, panel) }
            }
        }
    };
}
pub(super) use kernels;

/// # Safety
/// As [`super::Kernel`]. The first part of a row is no shorter than a register, unless it has codes of 1 bit.
#[inline(always)]
pub(super) unsafe fn distances<R: Register, const KIND: u32>(
    query: Code<'_>,
    terms: QueryTerms,
    shape: Shape,
    rows: Parts<'_>,
    out: &mut [f32],
) {
    let ((quads, rest), (outs, out_rest)) = (rows[0].as_chunks::<4>(), out.as_chunks_mut::<4>());
    let (second_quads, second_rest) = rows[usize::from(matches!(KIND, FINE | ROW))].as_chunks::<4>();
    // SAFETY: as the caller guarantees.
    unsafe {
        for ((at, second), out) in quads.iter().zip(second_quads).zip(outs) {
            *out = R::finish::<KIND>(sums::<R, KIND>(query, shape.dim, *at, *second), terms, *at, shape);
        }
        // The last row is repeated, so there is no branch on how many are left.
        if let Some(last) = rest.len().checked_sub(1) {
            let at = [rest[0], rest[last.min(1)], rest[last], rest[last]];
            let second = [second_rest[0], second_rest[last.min(1)], second_rest[last], second_rest[last]];
            let all = R::finish::<KIND>(sums::<R, KIND>(query, shape.dim, at, second), terms, at, shape);
            (out_rest[last], out_rest[last.min(1)], out_rest[0]) = (all[2], all[1], all[0]);
        }
    }
}

/// # Safety
/// As [`distances`], of four rows.
#[inline(always)]
unsafe fn sums<R: Register, const KIND: u32>(
    query: Code<'_>,
    dim: usize,
    at: [*const u8; 4],
    second_at: [*const u8; 4],
) -> [R; 4] {
    let (query, query_second) = (query.first.as_ptr(), query.second.as_ptr());
    let half = dim.div_ceil(2);
    let upper = half.next_multiple_of(BLOCK);
    // SAFETY: the codes of a query are padded to whole blocks, and those of each part of a row to whole registers, or to 8 bytes if
    // they have 1 bit. What follows the codes of a row is multiplied by zero: query codes are padded so, and a row that is the query is cut.
    unsafe {
        let (mut sums, mut i) = ([R::zero(); 4], 0);
        match KIND {
            FOUR | COARSE => {
                while i < half {
                    let z = [R::load(query.add(i)).signed(), R::load(query.add(upper + i)).signed()];
                    for r in 0..4 {
                        sums[r] = sums[r].add_small_products(R::load(at[r].add(i)).halves(), z);
                    }
                    i += R::BYTES;
                }
            }
            FINE | ROW => {
                while i < half {
                    let z = if KIND == ROW {
                        let [first, second] = R::load(query.add(i)).join(R::load(query_second.add(i)));
                        [first.signed().first(half - i), second.signed().first(half - i)]
                    } else {
                        [R::load(query.add(i)).signed(), R::load(query.add(upper + i)).signed()]
                    };
                    for r in 0..4 {
                        let [first, second] = R::load(at[r].add(i)).join(R::load(second_at[r].add(i)));
                        sums[r] = sums[r].add_products(first, z[0]).add_products(second, z[1]);
                    }
                    i += R::BYTES;
                }
            }
            ONE => {
                while i < dim {
                    let z = R::load(query.add(i)).signed();
                    for r in 0..4 {
                        sums[r] = sums[r].add_products(R::load_bits(at[r].add(i / 8)), z);
                    }
                    i += R::BYTES;
                }
            }
            _ => {
                while i + R::BYTES < dim {
                    let z = R::load(query.add(i)).signed();
                    for r in 0..4 {
                        sums[r] = sums[r].add_products(R::load(at[r].add(i)), z);
                    }
                    i += R::BYTES;
                }
                let z = R::load(query.add(i)).signed().first(dim - i);
                for r in 0..4 {
                    sums[r] = sums[r].add_products(R::load(at[r].add(i)), z);
                }
            }
        }
        sums
    }
}

/// # Safety
/// See [`super::matrix::PanelKernel`].
#[inline(always)]
pub(super) unsafe fn panel<R: Register>(queries: &[&[i8]; TILE], panel: &[Line]) -> [[i32; PANEL]; TILE] {
    let mut out = [[0; PANEL]; TILE];
    // SAFETY: a line and a row of `out` both consist of whole registers, and each query has a word for each line.
    unsafe {
        for offset in (0..size_of::<Line>()).step_by(R::BYTES) {
            let mut sums = [R::zero(); TILE];
            for (number, lines) in panel.as_chunks::<WORDS_AT_ONCE>().0.iter().enumerate() {
                let (mut codes, mut z) = ([R::zero(); WORDS_AT_ONCE], [R::zero(); WORDS_AT_ONCE]);
                for (code, line) in codes.iter_mut().zip(lines) {
                    *code = R::load(std::ptr::from_ref(line).cast::<u8>().add(offset));
                }
                for (sum, query) in sums.iter_mut().zip(queries) {
                    for (at, z) in z.iter_mut().enumerate() {
                        *z = R::splat(query.as_ptr().cast::<i32>().add(number * WORDS_AT_ONCE + at).read_unaligned());
                    }
                    *sum = sum.add_small_products(codes, z);
                }
            }
            for (out, sum) in out.iter_mut().zip(sums) {
                out.as_mut_ptr().byte_add(offset).cast::<R>().write_unaligned(sum);
            }
        }
    }
    out
}
