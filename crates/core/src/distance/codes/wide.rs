//! The kernels for codes, written once for all kinds of SIMD registers: four rows at a time, so that the query is loaded once
//! for four, and their distances are computed in the four lanes of a register.
//!
//! Nothing here is a closure, and all is inlined by force: only so does it get the instructions of the function that it is in.

use super::{BLOCK, COARSE, FINE, FOUR, ONE, QueryTerms, ROW, Shape};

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

    /// The same of two pairs, whose unsigned bytes are below 16.
    #[inline(always)]
    unsafe fn add_small_products(self, unsigned: [Self; 2], signed: [Self; 2]) -> Self {
        // SAFETY: as the caller guarantees.
        unsafe { self.add_products(unsigned[0], signed[0]).add_products(unsigned[1], signed[1]) }
    }

    /// The distances to four rows, of their sums and their terms.
    unsafe fn finish<const KIND: u32>(sums: [Self; 4], terms: QueryTerms, at: [*const u8; 4], shape: Shape)
    -> [f32; 4];
}

/// Defines a function that returns the kernel of a kind, compiled for a register with these features of the processor.
macro_rules! kernels {
    ($name:ident, $register:ty, $features:literal) => {
        pub(super) fn $name(kind: u32) -> super::Kernel {
            /// # Safety
            /// As every kernel.
            #[target_feature(enable = $features)]
            unsafe fn kernel<const KIND: u32>(
                query: &[u8],
                terms: super::QueryTerms,
                shape: super::Shape,
                rows: &[*const u8],
                out: &mut [f32],
            ) {
                // SAFETY: as the caller of a kernel guarantees.
                unsafe { super::wide::distances::<$register, KIND>(query, terms, shape, rows, out) }
            }
            of_kind!(kernel, kind)
        }
    };
}
pub(super) use kernels;

/// # Safety
/// As [`super::Kernel`]. The first part of a row is no shorter than a register, unless it has codes of 1 bit.
#[inline(always)]
pub(super) unsafe fn distances<R: Register, const KIND: u32>(
    query: &[u8],
    terms: QueryTerms,
    shape: Shape,
    rows: &[*const u8],
    out: &mut [f32],
) {
    let ((quads, rest), (outs, out_rest)) = (rows.as_chunks::<4>(), out.as_chunks_mut::<4>());
    // SAFETY: as the caller guarantees.
    unsafe {
        for (at, out) in quads.iter().zip(outs) {
            *out = R::finish::<KIND>(sums::<R, KIND>(query.as_ptr(), shape, *at), terms, *at, shape);
        }
        // The last row is repeated, so there is no branch on how many are left.
        if let Some(last) = rest.len().checked_sub(1) {
            let at = [rest[0], rest[last.min(1)], rest[last], rest[last]];
            let all = R::finish::<KIND>(sums::<R, KIND>(query.as_ptr(), shape, at), terms, at, shape);
            (out_rest[last], out_rest[last.min(1)], out_rest[0]) = (all[2], all[1], all[0]);
        }
    }
}

/// # Safety
/// As [`distances`], of four rows.
#[inline(always)]
unsafe fn sums<R: Register, const KIND: u32>(query: *const u8, shape: Shape, at: [*const u8; 4]) -> [R; 4] {
    let Shape { dim, part_bytes, .. } = shape;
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
                        let [first, second] = R::load(query.add(i)).join(R::load(query.add(part_bytes + i)));
                        [first.signed().first(half - i), second.signed().first(half - i)]
                    } else {
                        [R::load(query.add(i)).signed(), R::load(query.add(upper + i)).signed()]
                    };
                    for r in 0..4 {
                        let [first, second] = R::load(at[r].add(i)).join(R::load(at[r].add(part_bytes + i)));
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
