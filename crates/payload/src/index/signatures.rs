//! A Bloom filter of 16 bytes for each payload, which tells that it lacks a keyword or an integer without reading it.
//!
//! It holds the short strings and the integers of all fields, as they are spelled in the stored JSON. Stored payloads are always spelled as
//! serde_json writes them, so equal values have equal spellings.
//!
//! The checkpoint file has the identity [`DEFINITION`]. It has a section for every [`PIECE_SLOTS`] slots,
//! with three `u64` for each slot: the version of its point, and its signature.

use std::io;
use std::path::Path;

use quiver_model::{PointVersion, Slot};
use quiver_paging::checkpoint::{CheckpointError, FileTag, Header, Input, Output, fingerprint};
use quiver_paging::pager::{Array, Placement, Usage};

use super::checkpoint::PIECE_SLOTS;

/// It must change if a value gets other bits.
const DEFINITION: &[u8] = b"signatures 1";
/// Longer values, which are usually running text, are left out.
const VALUE_BYTES_MAX: usize = 256;
/// With twelve different values in a payload, one in a hundred others seems to be present.
const BITS_PER_VALUE: usize = 4;
const BITS: u64 = 127;
const IS_KNOWN: u128 = 1 << BITS;

/// The bits that a value sets in a signature.
#[derive(Clone, Copy, Debug)]
pub struct ValueBits(u128);

impl ValueBits {
    /// Takes a string or an integer as JSON text. It returns `None` if signatures leave that value out.
    pub fn of(json: &[u8]) -> Option<ValueBits> {
        let mut hash = (json.len() <= VALUE_BYTES_MAX).then(|| u64::from(crc32fast::hash(json)))?;
        let next_bit = |_| {
            hash = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1);
            1 << (((hash >> 32) * BITS) >> 32)
        };
        Some(ValueBits((0..BITS_PER_VALUE).map(next_bit).fold(0, |all, bit: u128| all | bit)))
    }
}

/// The bits that no value of a payload sets. The default is the signature of an unknown payload, which may contain anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Signature(u128);

impl Signature {
    /// Takes a payload as it is stored.
    pub fn of(mut json: &[u8]) -> Signature {
        let mut unset = u128::MAX;
        while let Some((token, rest)) = json.split_at_checked(token_len(json)) {
            let is_value = match token {
                [b'"', ..] => !rest.starts_with(b":"),
                [b'-' | b'0'..=b'9', digits @ ..] => digits.iter().all(u8::is_ascii_digit),
                _ => false,
            };
            if is_value && let Some(ValueBits(bits)) = ValueBits::of(token) {
                unset &= !bits;
            }
            json = rest;
        }
        Signature(unset)
    }

    #[inline]
    pub fn is_known(self) -> bool {
        self.0 & IS_KNOWN != 0
    }

    /// Returns false only if the payload lacks the value.
    #[inline]
    pub fn may_contain(self, value: ValueBits) -> bool {
        self.0 & value.0 == 0
    }
}

/// Returns the length of the string or the number at the start of `json`, and 1 for anything else.
fn token_len(json: &[u8]) -> usize {
    match json {
        [b'"', ..] => {
            let mut end = 1;
            while let Some(next) = json.get(end..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
                if json[end + next] == b'"' {
                    return end + next + 1;
                }
                end += next + 2;
            }
            json.len()
        }
        [b'-' | b'0'..=b'9', ..] => json.iter().position(|byte| b",]}".contains(byte)).unwrap_or(json.len()),
        _ => 1,
    }
}

/// The signature of each slot.
#[derive(Debug)]
pub struct Signatures(Array<u64>);

impl Signatures {
    pub fn new(placement: &Placement) -> Signatures {
        Signatures(Array::new(2, placement))
    }

    #[inline]
    pub fn get(&self, slot: Slot) -> Signature {
        match self.0.items(slot.0, 2) {
            [low, high] => Signature(u128::from(*high) << 64 | u128::from(*low)),
            _ => Signature::default(),
        }
    }

    pub fn set(&mut self, slot: Slot, Signature(bits): Signature) {
        self.0.edit(slot.0, 2, |words| words.copy_from_slice(&[bits as u64, (bits >> 64) as u64]));
    }

    /// Frees the slots from `end` on.
    pub fn truncate(&mut self, end: u32) {
        self.0.truncate(end);
    }

    pub fn usage(&self) -> Usage {
        self.0.usage()
    }
}

/// Writes signatures to a checkpoint, with the same steps as [`super::FieldWriter`].
pub struct SignatureWriter {
    out: Output,
    piece: Vec<u8>,
}

impl SignatureWriter {
    pub fn create(path: &Path, stamp: u64, bound: usize) -> io::Result<SignatureWriter> {
        let header = Header { tag: FileTag::SIGNATURES, identity: fingerprint(DEFINITION), bound, stamp, more: 0 };
        Ok(SignatureWriter { out: Output::create(path, &header)?, piece: Vec::new() })
    }

    pub fn take(&mut self, signatures: &Signatures, first: Slot, versions: &[Option<PointVersion>]) {
        self.piece.clear();
        for (slot, version) in (first.0..).zip(versions) {
            let signature = version.map(|_| signatures.get(Slot(slot))).unwrap_or_default();
            self.piece.extend(version.unwrap_or(0).to_le_bytes());
            self.piece.extend(signature.0.to_le_bytes());
        }
    }

    pub fn write(&mut self) -> io::Result<()> {
        self.out.write(&self.piece)?;
        self.out.end_section()
    }

    pub fn finish(self) -> io::Result<()> {
        self.out.finish()
    }
}

/// Signatures from a checkpoint, which have yet to be compared with the stored points.
pub struct RestoringSignatures {
    signatures: Signatures,
    versions: Vec<PointVersion>,
}

impl RestoringSignatures {
    /// Without a file, all signatures are unknown.
    pub fn new(placement: &Placement) -> RestoringSignatures {
        RestoringSignatures { signatures: Signatures::new(placement), versions: Vec::new() }
    }

    pub fn load(placement: &Placement, path: &Path, stamp: u64) -> Result<RestoringSignatures, CheckpointError> {
        let (mut input, mut loaded) = (Input::open(path)?, RestoringSignatures::new(placement));
        let bound = input.header(FileTag::SIGNATURES, fingerprint(DEFINITION), stamp)?.bound;
        for first in (0..bound).step_by(PIECE_SLOTS) {
            let mut records = vec![[0_u64; 3]; PIECE_SLOTS.min(bound - first)];
            input.read(bytemuck::cast_slice_mut(records.as_flattened_mut()), "signatures")?;
            loaded.versions.extend(records.iter().map(|[version, ..]| u64::from_le(*version)));
            let words: Vec<u64> = records.iter().flat_map(|[_, low, high]| [*low, *high].map(u64::from_le)).collect();
            loaded.signatures.0.extend(&words);
            input.end_section("signatures")?;
        }
        input.check_end()?;
        Ok(loaded)
    }

    /// Returns the version of each slot's point in the checkpoint. It is empty without a file.
    pub fn versions(&self) -> &[PointVersion] {
        &self.versions
    }

    /// Must be called for every stored point. `version` is `None` if the slot belongs to another point in the checkpoint.
    pub fn keep_if_current(&mut self, slot: Slot, version: Option<PointVersion>) {
        if self.versions.get(slot.index()).is_some_and(|saved| Some(*saved) != version) {
            self.signatures.set(slot, Signature::default());
        }
    }

    pub fn finish(self) -> Signatures {
        self.signatures
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn may_contain(payload: &Value, value: &Value) -> bool {
        Signature::of(payload.to_string().as_bytes()).may_contain(ValueBits::of(value.to_string().as_bytes()).unwrap())
    }

    #[test]
    fn a_signature_has_the_strings_and_integers_of_all_levels() {
        let values = [json!(""), json!("a\\"), json!("\":\n ü"), json!(":"), json!(-7), json!(0), json!(i64::MAX)];
        for value in &values {
            let payload = json!({"key\"": [1.5e300, true, "x".repeat(300), {"inner": [value]}], "last": null});
            assert!(may_contain(&payload, value) && may_contain(&json!({"a": value}), value), "{value}");
            assert!([json!("inner"), json!(1), json!(300)].iter().all(|absent| !may_contain(&payload, absent)));
        }
        assert!(Signature::of(b"{}").is_known() && !Signature::default().is_known());
    }

    #[test]
    fn few_absent_values_seem_to_be_present() {
        let is_mistaken = |n: &u32| {
            let tags: Vec<String> = (0..12).map(|tag| format!("file-{n}-{tag}.pdf")).collect();
            may_contain(&json!({"tags": tags}), &json!("file-7-12.pdf"))
        };
        let mistaken = (0..5_000).filter(is_mistaken).count();
        assert!(mistaken < 100, "{mistaken} of 5000");
    }

    /// Checkpoints contain signatures, so a change of these bits needs another `DEFINITION`.
    #[test]
    fn the_bits_of_a_value_do_not_change() {
        assert_eq!(!Signature::of(br#"{"a":"rome","b":[17]}"#).0, 0x0000_0000_0050_4120_0000_0020_0008_0001);
    }
}
