//! The registers of AVX2 and AVX-512, each with and without the dot products of VNNI.
//!
//! Without these, `maddubs` multiplies bytes, and adds pairs of products in 16 bits. That saturates with codes of 8 bits, which
//! are therefore widened: the even bytes, and the odd ones.

use std::arch::x86_64::*;

use super::wide::{Register, kernels};
use super::{BYTES, COARSE, QueryTerms, Shape, shift};

kernels!(avx2, super::Ymm<false>, "avx2");
kernels!(avx_vnni, super::Ymm<true>, "avx2,avxvnni");
kernels!(avx512, super::Zmm<false>, "avx512f,avx512bw,avx512vl");
kernels!(avx512_vnni, super::Zmm<true>, "avx512f,avx512bw,avx512vl,avx512vnni");

#[derive(Clone, Copy)]
struct Ymm<const HAS_VNNI: bool>(__m256i);

#[derive(Clone, Copy)]
struct Zmm<const HAS_VNNI: bool>(__m512i);

#[expect(unsafe_op_in_unsafe_fn, reason = "every line is an intrinsic, and has the one condition of the trait")]
impl<const HAS_VNNI: bool> Register for Ymm<HAS_VNNI> {
    const BYTES: usize = 32;

    #[inline(always)]
    unsafe fn zero() -> Self {
        Ymm(_mm256_setzero_si256())
    }

    #[inline(always)]
    unsafe fn load(at: *const u8) -> Self {
        Ymm(_mm256_loadu_si256(at.cast()))
    }

    #[inline(always)]
    unsafe fn splat(word: i32) -> Self {
        Ymm(_mm256_set1_epi32(word))
    }

    #[inline(always)]
    unsafe fn load_bits(at: *const u8) -> Self {
        const EACH: i64 = 0x0101_0101_0101_0101;
        let bits = _mm256_set1_epi32(at.cast::<i32>().read_unaligned());
        let bytes = _mm256_shuffle_epi8(bits, _mm256_setr_epi64x(0, EACH, 2 * EACH, 3 * EACH));
        let own_bit = _mm256_and_si256(bytes, _mm256_set1_epi64x(0x8040_2010_0804_0201_u64 as i64));
        Ymm(_mm256_min_epu8(own_bit, _mm256_set1_epi8(1)))
    }

    #[inline(always)]
    unsafe fn first(self, count: usize) -> Self {
        static MASKS: [[u8; 32]; 2] = [[u8::MAX; 32], [0; 32]];
        Ymm(_mm256_and_si256(self.0, Self::load(MASKS.as_ptr().cast::<u8>().add(32 - count.min(32))).0))
    }

    #[inline(always)]
    unsafe fn signed(self) -> Self {
        Ymm(_mm256_xor_si256(self.0, _mm256_set1_epi8(i8::MIN)))
    }

    #[inline(always)]
    unsafe fn halves(self) -> [Self; 2] {
        let lower = _mm256_set1_epi8(15);
        [Ymm(_mm256_and_si256(self.0, lower)), Ymm(_mm256_and_si256(_mm256_srli_epi16::<4>(self.0), lower))]
    }

    #[inline(always)]
    unsafe fn join(self, low: Self) -> [Self; 2] {
        // Swaps the lower halves of `self` with the upper ones of `low`.
        let differences = _mm256_xor_si256(self.0, _mm256_srli_epi16::<4>(low.0));
        let differences = _mm256_and_si256(differences, _mm256_set1_epi8(15));
        [Ymm(_mm256_xor_si256(low.0, _mm256_slli_epi16::<4>(differences))), Ymm(_mm256_xor_si256(self.0, differences))]
    }

    #[inline(always)]
    unsafe fn add_products(self, Ymm(unsigned): Self, Ymm(signed): Self) -> Self {
        if HAS_VNNI {
            return Ymm(_mm256_dpbusd_avx_epi32(self.0, unsigned, signed));
        }
        let even = _mm256_and_si256(unsigned, _mm256_set1_epi16(255));
        let even = _mm256_madd_epi16(even, _mm256_srai_epi16::<8>(_mm256_slli_epi16::<8>(signed)));
        let odd = _mm256_madd_epi16(_mm256_srli_epi16::<8>(unsigned), _mm256_srai_epi16::<8>(signed));
        Ymm(_mm256_add_epi32(self.0, _mm256_add_epi32(even, odd)))
    }

    #[inline(always)]
    unsafe fn add_small_products<const N: usize>(mut self, unsigned: [Self; N], signed: [Self; N]) -> Self {
        if HAS_VNNI {
            for at in 0..N {
                self = self.add_products(unsigned[at], signed[at]);
            }
            return self;
        }
        let mut pairs = _mm256_maddubs_epi16(unsigned[0].0, signed[0].0);
        for at in 1..N {
            pairs = _mm256_add_epi16(pairs, _mm256_maddubs_epi16(unsigned[at].0, signed[at].0));
        }
        Ymm(_mm256_add_epi32(self.0, _mm256_madd_epi16(pairs, _mm256_set1_epi16(1))))
    }

    #[inline(always)]
    unsafe fn finish<const KIND: u32>(
        sums: [Self; 4],
        terms: QueryTerms,
        at: [*const u8; 4],
        shape: Shape,
    ) -> [f32; 4] {
        let [Ymm(a), Ymm(b), Ymm(c), Ymm(d)] = sums;
        let ab = _mm256_add_epi32(_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b));
        let cd = _mm256_add_epi32(_mm256_unpacklo_epi32(c, d), _mm256_unpackhi_epi32(c, d));
        finish::<KIND>(_mm256_add_epi32(_mm256_unpacklo_epi64(ab, cd), _mm256_unpackhi_epi64(ab, cd)), terms, at, shape)
    }
}

#[expect(unsafe_op_in_unsafe_fn, reason = "every line is an intrinsic, and has the one condition of the trait")]
impl<const HAS_VNNI: bool> Register for Zmm<HAS_VNNI> {
    const BYTES: usize = 64;

    #[inline(always)]
    unsafe fn zero() -> Self {
        Zmm(_mm512_setzero_si512())
    }

    #[inline(always)]
    unsafe fn load(at: *const u8) -> Self {
        Zmm(_mm512_loadu_si512(at.cast()))
    }

    #[inline(always)]
    unsafe fn splat(word: i32) -> Self {
        Zmm(_mm512_set1_epi32(word))
    }

    #[inline(always)]
    unsafe fn load_bits(at: *const u8) -> Self {
        Zmm(_mm512_maskz_mov_epi8(at.cast::<u64>().read_unaligned(), _mm512_set1_epi8(1)))
    }

    #[inline(always)]
    unsafe fn first(self, count: usize) -> Self {
        Zmm(_mm512_maskz_mov_epi8(u64::MAX >> 64_usize.saturating_sub(count), self.0))
    }

    #[inline(always)]
    unsafe fn signed(self) -> Self {
        Zmm(_mm512_xor_si512(self.0, _mm512_set1_epi8(i8::MIN)))
    }

    #[inline(always)]
    unsafe fn halves(self) -> [Self; 2] {
        let lower = _mm512_set1_epi8(15);
        [Zmm(_mm512_and_si512(self.0, lower)), Zmm(_mm512_and_si512(_mm512_srli_epi16::<4>(self.0), lower))]
    }

    #[inline(always)]
    unsafe fn join(self, low: Self) -> [Self; 2] {
        /// Each bit of the second operand where the first has 1, else of the third.
        const SELECT: i32 = 0xCA;
        let lower = _mm512_set1_epi8(15);
        [
            Zmm(_mm512_ternarylogic_epi32::<SELECT>(lower, low.0, _mm512_slli_epi16::<4>(self.0))),
            Zmm(_mm512_ternarylogic_epi32::<SELECT>(lower, _mm512_srli_epi16::<4>(low.0), self.0)),
        ]
    }

    #[inline(always)]
    unsafe fn add_products(self, Zmm(unsigned): Self, Zmm(signed): Self) -> Self {
        if HAS_VNNI {
            return Zmm(_mm512_dpbusd_epi32(self.0, unsigned, signed));
        }
        let even = _mm512_and_si512(unsigned, _mm512_set1_epi16(255));
        let even = _mm512_madd_epi16(even, _mm512_srai_epi16::<8>(_mm512_slli_epi16::<8>(signed)));
        let odd = _mm512_madd_epi16(_mm512_srli_epi16::<8>(unsigned), _mm512_srai_epi16::<8>(signed));
        Zmm(_mm512_add_epi32(self.0, _mm512_add_epi32(even, odd)))
    }

    #[inline(always)]
    unsafe fn add_small_products<const N: usize>(mut self, unsigned: [Self; N], signed: [Self; N]) -> Self {
        if HAS_VNNI {
            for at in 0..N {
                self = self.add_products(unsigned[at], signed[at]);
            }
            return self;
        }
        let mut pairs = _mm512_maddubs_epi16(unsigned[0].0, signed[0].0);
        for at in 1..N {
            pairs = _mm512_add_epi16(pairs, _mm512_maddubs_epi16(unsigned[at].0, signed[at].0));
        }
        Zmm(_mm512_add_epi32(self.0, _mm512_madd_epi16(pairs, _mm512_set1_epi16(1))))
    }

    #[inline(always)]
    unsafe fn finish<const KIND: u32>(
        sums: [Self; 4],
        terms: QueryTerms,
        at: [*const u8; 4],
        shape: Shape,
    ) -> [f32; 4] {
        let [Zmm(a), Zmm(b), Zmm(c), Zmm(d)] = sums;
        let ab = _mm512_add_epi32(_mm512_unpacklo_epi32(a, b), _mm512_unpackhi_epi32(a, b));
        let cd = _mm512_add_epi32(_mm512_unpacklo_epi32(c, d), _mm512_unpackhi_epi32(c, d));
        let all = _mm512_add_epi32(_mm512_unpacklo_epi64(ab, cd), _mm512_unpackhi_epi64(ab, cd));
        let all = _mm256_add_epi32(_mm512_castsi512_si256(all), _mm512_extracti64x4_epi64::<1>(all));
        finish::<KIND>(all, terms, at, shape)
    }
}

/// The distances to four rows. Each half of `sums` has a part of the sum of each.
///
/// # Safety
/// As [`super::Kernel`], of four rows.
#[inline]
#[target_feature(enable = "avx2")]
unsafe fn finish<const KIND: u32>(sums: __m256i, terms: QueryTerms, at: [*const u8; 4], shape: Shape) -> [f32; 4] {
    let sums = _mm_add_epi32(_mm256_castsi256_si128(sums), _mm256_extracti128_si256::<1>(sums));
    let sums = _mm_sll_epi32(sums, _mm_cvtsi32_si128(const { shift(KIND) as i32 }));
    let products = _mm_sub_epi32(sums, _mm_set1_epi32(terms.sum_offset));
    // Each register: the step of the first part if the row is split, the step, the bias, and something else.
    // SAFETY: the first part of a row has at least 32 bytes, of which these are the last 16.
    let load = |r: usize| unsafe { _mm_loadu_ps(at[r].add(shape.part_bytes - 16).cast()) };
    let (a, b, c, d) = (load(0), load(1), load(2), load(3));
    let (ab, cd) = (_mm_unpacklo_ps(a, b), _mm_unpacklo_ps(c, d));
    let steps = if KIND == COARSE { _mm_movelh_ps(ab, cd) } else { _mm_movehl_ps(cd, ab) };
    let biases = _mm_movelh_ps(_mm_unpackhi_ps(a, b), _mm_unpackhi_ps(c, d));
    if KIND == BYTES {
        let biases = _mm_add_epi32(_mm_set1_epi32(terms.bias as i32), _mm_castps_si128(biases));
        let products = _mm_mullo_epi32(products, _mm_set1_epi32(terms.step as i32));
        return bytemuck::cast(_mm_cvtepi32_ps(_mm_add_epi32(biases, products)));
    }
    let products = _mm_mul_ps(_mm_cvtepi32_ps(products), _mm_mul_ps(_mm_set1_ps(terms.step), steps));
    let distances = _mm_add_ps(_mm_add_ps(_mm_set1_ps(f32::from_bits(terms.bias)), biases), products);
    // If an operand is NaN, the result is the second one.
    bytemuck::cast(_mm_min_ps(distances, _mm_set1_ps(f32::INFINITY)))
}
