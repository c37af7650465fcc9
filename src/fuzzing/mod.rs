//! Properties that must hold for any input, which `tests/fuzz/` tests.
//!
//! Each property takes bytes and panics if it does not hold. libFuzzer calls them with generated inputs; the tests
//! below call them with the seeds in `tests/fuzz/seeds/`, including past findings, so that every test run repeats those. Only
//! compiled for tests and fuzzing.
//!
//! Beyond not panicking, results are compared wherever there are two ways to compute them.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod filters;
mod formulas;
mod instants;
mod paths;
mod places;
mod stored;
mod texts;
mod wire;

pub use filters::filters;
pub use formulas::formulas;
pub use instants::instants;
pub use paths::paths;
pub use places::places;
pub use stored::stored;
pub use texts::texts;
pub use wire::{grpc, rest};

use quiver_model::Payload;
use serde_json::{Map, Value};

/// Separates the parts of a text input: the record separator of RFC 7464, which JSON texts never contain.
const SEPARATOR: u8 = 0x1E;

/// The `N` texts of an input; missing ones are empty. `None`: not UTF-8.
fn split<const N: usize>(data: &[u8]) -> Option<[&str; N]> {
    let mut parts = data.splitn(N, |byte| *byte == SEPARATOR);
    let mut texts = [""; N];
    for text in &mut texts {
        *text = std::str::from_utf8(parts.next().unwrap_or_default()).ok()?;
    }
    Some(texts)
}

/// A payload, from the text of a JSON object.
fn payload(text: &str) -> Option<Payload> {
    serde_json::from_str::<Map<String, Value>>(text).ok().map(Payload)
}

/// Payloads, from the text of one or of a list of them.
fn payloads(text: &str) -> Option<Vec<Payload>> {
    /// A few are enough for what is tested.
    const COUNT_MAX: usize = 8;
    let objects = match serde_json::from_str(text).ok()? {
        Value::Object(object) => vec![object],
        Value::Array(list) => list.into_iter().filter_map(|one| one.as_object().cloned()).collect(),
        _ => return None,
    };
    Some(objects.into_iter().take(COUNT_MAX).map(Payload).collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use proptest::prelude::*;

    type Property = fn(&[u8]);

    /// Every target with its property.
    const TARGETS: [(&str, Property); 9] = [
        ("paths", super::paths),
        ("filters", super::filters),
        ("formulas", super::formulas),
        ("instants", super::instants),
        ("places", super::places),
        ("texts", super::texts),
        ("rest", super::rest),
        ("grpc", super::grpc),
        ("stored", super::stored),
    ];

    fn files(folder: &Path) -> Vec<std::path::PathBuf> {
        let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files
    }

    #[test]
    fn properties_hold_for_all_seeds() {
        for (name, property) in TARGETS {
            let seeds = files(&Path::new("tests/fuzz/seeds").join(name));
            assert!(!seeds.is_empty(), "{name} has no seeds");
            for seed in seeds {
                // Names the file of a failure, whatever the panic says.
                let bytes = fs::read(&seed).unwrap();
                let outcome = std::panic::catch_unwind(|| property(&bytes));
                assert!(outcome.is_ok(), "{name} does not hold for {}", seed.display());
            }
        }
    }

    /// Inputs close to the seeds: truncated, and with one bit changed.
    #[test]
    fn properties_hold_for_changed_seeds() {
        for (name, property) in TARGETS {
            for seed in files(&Path::new("tests/fuzz/seeds").join(name)) {
                let bytes = fs::read(&seed).unwrap();
                for at in (0..bytes.len()).step_by(bytes.len() / 16 + 1) {
                    property(&bytes[..at]);
                    let mut changed = bytes.clone();
                    changed[at] ^= 1 << (at % 8);
                    property(&changed);
                }
            }
        }
    }

    proptest! {
        /// Generated inputs for the libraries for geometry and datetimes.
        #[test]
        fn properties_hold_for_generated_shapes(data in prop::collection::vec(any::<u8>(), 40..400)) {
            super::places(&data);
        }

        #[test]
        fn properties_hold_for_generated_datetimes(
            date in "[0-9]{4}-[01]?[0-9]-[0-3]?[0-9]",
            time in r"[T ][0-2]?[0-9]:[0-6]?[0-9](:[0-6]?[0-9](\.[0-9]{1,9})?)?",
            zone in "(Z|[+-][0-2][0-9]:?[0-5][0-9])?",
        ) {
            super::instants(format!("{date}{time}{zone}").as_bytes());
        }
    }

    #[test]
    fn every_target_has_a_property_and_seeds() {
        let root = Path::new("tests/fuzz");
        let mut listed: Vec<_> = TARGETS.iter().map(|(name, _)| (*name).to_owned()).collect();
        listed.sort();
        let stems = |folder: &str| -> Vec<String> {
            files(&root.join(folder)).iter().map(|file| file.file_stem().unwrap().to_string_lossy().into()).collect()
        };
        assert_eq!(stems("targets"), listed);
        assert_eq!(stems("seeds"), listed);
    }
}
