//! The registers of NEON, with its dot products of signed bytes.

use std::arch::aarch64::*;
use std::arch::asm;

use super::wide::{Register, kernels};
use super::{QueryTerms, Shape, distance_of};

kernels!(neon, super::Neon, "neon,dotprod");

#[derive(Clone, Copy)]
struct Neon(uint8x16_t);

/// Adds to each sum four products of signed bytes. Rust's intrinsic for it is not stable.
#[inline]
#[target_feature(enable = "neon,dotprod")]
fn sdot(mut sums: uint8x16_t, a: uint8x16_t, b: uint8x16_t) -> uint8x16_t {
    // SAFETY: the instruction belongs to the function's features, and touches these registers only.
    unsafe {
        asm!("sdot {:v}.4s, {:v}.16b, {:v}.16b", inout(vreg) sums, in(vreg) a, in(vreg) b, options(pure, nomem, nostack));
    }
    sums
}

#[expect(unsafe_op_in_unsafe_fn, reason = "every line is an intrinsic, and has the one condition of the trait")]
impl Register for Neon {
    const BYTES: usize = 16;

    #[inline(always)]
    unsafe fn zero() -> Neon {
        Neon(vdupq_n_u8(0))
    }

    #[inline(always)]
    unsafe fn load(at: *const u8) -> Neon {
        Neon(vld1q_u8(at))
    }

    #[inline(always)]
    unsafe fn splat(word: i32) -> Neon {
        Neon(vreinterpretq_u8_s32(vdupq_n_s32(word)))
    }

    #[inline(always)]
    unsafe fn load_bits(at: *const u8) -> Neon {
        let bytes = vcombine_u8(vld1_dup_u8(at), vld1_dup_u8(at.add(1)));
        let own_bit = vandq_u8(bytes, vreinterpretq_u8_u64(vdupq_n_u64(0x8040_2010_0804_0201)));
        Neon(vminq_u8(own_bit, vdupq_n_u8(1)))
    }

    #[inline(always)]
    unsafe fn first(self, count: usize) -> Neon {
        static MASKS: [[u8; 16]; 2] = [[u8::MAX; 16], [0; 16]];
        Neon(vandq_u8(self.0, vld1q_u8(MASKS.as_ptr().cast::<u8>().add(16 - count.min(16)))))
    }

    #[inline(always)]
    unsafe fn signed(self) -> Neon {
        Neon(veorq_u8(self.0, vdupq_n_u8(128)))
    }

    #[inline(always)]
    unsafe fn halves(self) -> [Neon; 2] {
        [Neon(vandq_u8(self.0, vdupq_n_u8(15))), Neon(vshrq_n_u8::<4>(self.0))]
    }

    #[inline(always)]
    unsafe fn join(self, low: Neon) -> [Neon; 2] {
        [Neon(vsliq_n_u8::<4>(low.0, self.0)), Neon(vsriq_n_u8::<4>(self.0, low.0))]
    }

    #[inline(always)]
    unsafe fn add_products(self, unsigned: Neon, signed: Neon) -> Neon {
        // u s = (u - 128) s - (-128) s. The second product is the same for all rows.
        let shifted = sdot(self.0, unsigned.signed().0, signed.0);
        let shift = sdot(vdupq_n_u8(0), vdupq_n_u8(128), signed.0);
        Neon(vreinterpretq_u8_u32(vsubq_u32(vreinterpretq_u32_u8(shifted), vreinterpretq_u32_u8(shift))))
    }

    #[inline(always)]
    unsafe fn add_small_products<const N: usize>(mut self, unsigned: [Neon; N], signed: [Neon; N]) -> Neon {
        for at in 0..N {
            self = Neon(sdot(self.0, unsigned[at].0, signed[at].0));
        }
        self
    }

    #[inline(always)]
    unsafe fn finish<const KIND: u32>(
        sums: [Neon; 4],
        terms: QueryTerms,
        at: [*const u8; 4],
        shape: Shape,
    ) -> [f32; 4] {
        std::array::from_fn(|r| {
            let part = std::slice::from_raw_parts(at[r], shape.part_bytes);
            distance_of::<KIND>(vaddvq_s32(vreinterpretq_s32_u8(sums[r].0)), terms, part)
        })
    }
}
