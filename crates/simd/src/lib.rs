//! Which SIMD instructions the kernels of this process use: the best that the processor has, unless others were pinned.

mod widest;

use std::fmt;
use std::sync::OnceLock;

use serde::{Deserialize, Serialize};

pub use widest::{Loop, widest};

/// A set of instructions that there are kernels for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Simd {
    /// None but those of every processor of the architecture.
    Scalar,
    /// Arm's NEON with dot products: Armv8.2 and later.
    Neon,
    /// AVX2 and FMA.
    Avx2,
    /// These, and dot products of bytes.
    AvxVnni,
    /// AVX-512 F, BW and VL.
    Avx512,
    /// These, and dot products of bytes.
    Avx512Vnni,
}

/// Why instructions cannot be pinned.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PinError {
    /// The processor lacks them.
    #[error("this CPU does not support `{0}`; it supports {all}", all = names())]
    Unsupported(Simd),
    /// Kernels of others have been chosen.
    #[error("`{0}` is in use already")]
    InUse(Simd),
}

static IN_USE: OnceLock<Simd> = OnceLock::new();

impl Simd {
    const ALL: [Simd; 6] = [Simd::Scalar, Simd::Neon, Simd::Avx2, Simd::AvxVnni, Simd::Avx512, Simd::Avx512Vnni];

    /// Those of this processor, the best last.
    pub fn supported() -> impl Iterator<Item = Simd> {
        Simd::ALL.into_iter().filter(|simd| simd.is_supported())
    }

    /// Those that kernels use. The processor has them, and they never change.
    #[inline]
    pub fn in_use() -> Simd {
        *IN_USE.get_or_init(|| Simd::supported().last().unwrap_or(Simd::Scalar))
    }

    /// Fails unless the processor has these.
    pub fn check(self) -> Result<(), PinError> {
        if self.is_supported() { Ok(()) } else { Err(PinError::Unsupported(self)) }
    }

    /// Makes all kernels of the process use these. Has to come before the first of them is chosen.
    pub fn pin(self) -> Result<(), PinError> {
        self.check()?;
        let in_use = *IN_USE.get_or_init(|| self);
        if in_use == self { Ok(()) } else { Err(PinError::InUse(in_use)) }
    }

    fn is_supported(self) -> bool {
        match self {
            Simd::Scalar => true,
            #[cfg(target_arch = "aarch64")]
            Simd::Neon => std::arch::is_aarch64_feature_detected!("dotprod"),
            #[cfg(target_arch = "x86_64")]
            Simd::Avx2 => is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma"),
            #[cfg(target_arch = "x86_64")]
            Simd::AvxVnni => Simd::Avx2.is_supported() && is_x86_feature_detected!("avxvnni"),
            #[cfg(target_arch = "x86_64")]
            Simd::Avx512 => {
                Simd::Avx2.is_supported()
                    && is_x86_feature_detected!("avx512f")
                    && is_x86_feature_detected!("avx512bw")
                    && is_x86_feature_detected!("avx512vl")
            }
            #[cfg(target_arch = "x86_64")]
            Simd::Avx512Vnni => Simd::Avx512.is_supported() && is_x86_feature_detected!("avx512vnni"),
            _ => false,
        }
    }
}

/// As in settings.
impl fmt::Display for Simd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

fn names() -> String {
    Simd::supported().map(|simd| format!("`{simd}`")).collect::<Vec<_>>().join(", ")
}

/// Asks the CPU to fetch the cache line at this address.
#[allow(clippy::not_unsafe_ptr_arg_deref, reason = "the address is not dereferenced")]
#[inline(always)]
pub fn prefetch(at: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint; it does not fault at any address.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(at.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: as above. Rust's intrinsic for it is not stable.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) at.addr(), options(nomem, nostack, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = at;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_processor_has_is_pinned_and_only_once() {
        let foreign = if cfg!(target_arch = "x86_64") { Simd::Neon } else { Simd::Avx512Vnni };
        let refusal = foreign.pin().unwrap_err().to_string();
        assert!(
            refusal.starts_with(&format!("this CPU does not support `{foreign}`; it supports `scalar`")),
            "{refusal}"
        );
        let best = Simd::in_use();
        for simd in Simd::supported() {
            assert_eq!(simd.pin(), if simd == best { Ok(()) } else { Err(PinError::InUse(best)) });
        }
        assert_eq!((Simd::supported().last(), Simd::Avx512Vnni.to_string().as_str()), (Some(best), "avx512_vnni"));
    }
}
