//! Support code that the tests of several crates share.

#![allow(clippy::unwrap_used, clippy::should_implement_trait)]

use std::sync::atomic::{AtomicBool, Ordering};

use crate::checkpoint::CheckpointError;

/// A reproducible stream of numbers (splitmix64).
pub struct Numbers(pub u64);

impl Numbers {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    /// In -1..1.
    pub fn unit(&mut self) -> f32 {
        (self.next() >> 40) as f32 / (1u64 << 23) as f32 - 1.0
    }
}

/// Sets a flag when it is dropped, also by a panic: so the threads end that wait for it.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Compares `got` with a file below `src` of the crate under test; `UPDATE_EXPECT=1` rewrites it.
pub fn check_golden(name: &str, got: &str) {
    let path = format!("src/{name}");
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, got).unwrap();
    }
    assert_eq!(got, std::fs::read_to_string(&path).unwrap_or_default(), "UPDATE_EXPECT=1 rewrites {path}");
}

/// Checks that `load` notices when bytes of the file at `path`, which it reads, are changed, missing or too many.
pub fn check_damage_is_found(path: &std::path::Path, load: impl Fn() -> Result<(), CheckpointError>) {
    load().unwrap();
    let whole = std::fs::read(path).unwrap();
    let is_found = |bytes: &[u8]| {
        std::fs::write(path, bytes).unwrap();
        matches!(load(), Err(CheckpointError::Damaged { .. }))
    };
    let mut numbers = Numbers(3);
    for at in 0..whole.len() {
        let mut changed = whole.clone();
        changed[at] ^= 1 << numbers.below(8);
        assert!(is_found(&changed), "byte {at} of {path:?}");
        assert!(is_found(&whole[..at]), "{at} bytes of {path:?}");
    }
    assert!(is_found(&[&whole[..], &[0]].concat()), "a byte too many in {path:?}");
}
