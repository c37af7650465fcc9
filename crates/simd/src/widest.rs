//! Runs plain loops in versions compiled for the widest registers of the processor.

use super::Simd;

/// A loop that is worth compiling several times.
pub trait Loop {
    /// What it results in.
    type Output;

    /// Runs the loop. It must be `#[inline(always)]`, and so must everything that it calls in its loops.
    fn run(self) -> Self::Output;
}

/// Runs the version of the loop for the instructions [in use](Simd::in_use).
#[inline]
pub fn widest<L: Loop>(of: L) -> L::Output {
    match Simd::in_use() {
        // SAFETY: the processor has the instructions in use.
        #[cfg(target_arch = "x86_64")]
        Simd::Avx512 | Simd::Avx512Vnni => unsafe { with_avx512(of) },
        // SAFETY: as above.
        #[cfg(target_arch = "x86_64")]
        Simd::Avx2 | Simd::AvxVnni => unsafe { with_avx2(of) },
        _ => of.run(),
    }
}

/// # Safety
/// The processor has AVX-512F, BW and VL.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx512f,avx512bw,avx512vl")]
fn with_avx512<L: Loop>(of: L) -> L::Output {
    of.run()
}

/// # Safety
/// The processor has AVX2 and FMA.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2,fma")]
fn with_avx2<L: Loop>(of: L) -> L::Output {
    of.run()
}
