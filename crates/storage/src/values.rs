//! The stored format of every value.
//!
//! The first byte is the format version. Then, by kind:
//! - point head: version u64 LE, vectors version u64 LE;
//! - payload, position, entry of `kvdb`: the bytes as given;
//! - vector: kind u8, with the shape in its low and the number type in its high 4 bits, then by shape: dense (0): the
//!   numbers; sparse (1): count u32 LE, indices u32 LE each, the numbers; multi (2): numbers per row u32 LE, the
//!   numbers. Number types are f32 LE (0), f16 LE (1) and u8 (2). The smallest one that is exact for all numbers is
//!   used, so vectors of the datatypes float16 and uint8 take less space;
//! - log entry, record and node-level entry of `raftdb`: CRC-32 u32 LE over (salt, bytes), then the bytes. The salt is
//!   the log index (u64 LE) of an entry and 0 of everything else, so an entry under a wrong index is detected.

use half::f16;
use half::slice::HalfFloatSliceExt;
use quiver_model::{MultiVector, PointVersion, SparseVector, Vector};

/// Written into the first byte of every value; also the version of the database folders.
pub(crate) const FORMAT_VERSION: u8 = 1;

const SHAPE_DENSE: u8 = 0;
const SHAPE_SPARSE: u8 = 1;
const SHAPE_MULTI: u8 = 2;
const SHAPE_MASK: u8 = 0x0F;
const NUMBERS_F32: u8 = 0 << 4;
const NUMBERS_F16: u8 = 1 << 4;
const NUMBERS_U8: u8 = 2 << 4;

/// Length of format version and checksum.
const CHECKSUMMED_HEADER_LEN: usize = 1 + 4;

/// The metadata of a point, stored beside its payload and vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PointHead {
    /// Log index of the last change of the point.
    pub version: PointVersion,
    /// Log index of the last change of any of its vectors.
    pub vectors_version: PointVersion,
}

/// Why stored bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// Written by a newer program.
    NewerVersion(u8),
    /// Not written by any version of this program.
    Malformed(&'static str),
}

fn versioned(capacity: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + capacity);
    out.push(FORMAT_VERSION);
    out
}

fn checked_version(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    match bytes.split_first() {
        Some((&FORMAT_VERSION, rest)) => Ok(rest),
        Some((&found, _)) if found > FORMAT_VERSION => Err(DecodeError::NewerVersion(found)),
        Some(_) => Err(DecodeError::Malformed("the format version is 0")),
        None => Err(DecodeError::Malformed("the value is empty")),
    }
}

pub(crate) fn encode_head(head: &PointHead) -> Vec<u8> {
    let mut out = versioned(16);
    out.extend_from_slice(&head.version.to_le_bytes());
    out.extend_from_slice(&head.vectors_version.to_le_bytes());
    out
}

pub(crate) fn decode_head(bytes: &[u8]) -> Result<PointHead, DecodeError> {
    let error = DecodeError::Malformed("a point head that does not have 17 bytes");
    let (version, rest) = checked_version(bytes)?.split_first_chunk().ok_or(error)?;
    let vectors_version = rest.try_into().map_err(|_| error)?;
    Ok(PointHead { version: u64::from_le_bytes(*version), vectors_version: u64::from_le_bytes(vectors_version) })
}

pub(crate) fn encode_bytes(bytes: &[u8]) -> Vec<u8> {
    let mut out = versioned(bytes.len());
    out.extend_from_slice(bytes);
    out
}

pub(crate) fn decode_bytes(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    checked_version(bytes)
}

pub(crate) fn encode_vector(vector: &Vector) -> Vec<u8> {
    let (shape, values, indices) = match vector {
        Vector::Dense(values) => (SHAPE_DENSE, values.as_slice(), [].as_slice()),
        Vector::Sparse(sparse) => (SHAPE_SPARSE, sparse.values(), sparse.indices()),
        Vector::Multi(multi) => (SHAPE_MULTI, multi.values(), [].as_slice()),
        Vector::Pending(_) => unreachable!("no log has such a vector"),
    };
    let number_type = smallest_number_type(values);
    let mut out = versioned(1 + 4 + (indices.len() + values.len()) * 4);
    out.push(shape | number_type);
    match vector {
        Vector::Dense(_) | Vector::Pending(_) => {}
        // Lengths are bounded by the size of a request.
        Vector::Sparse(sparse) => out.extend_from_slice(&(sparse.len() as u32).to_le_bytes()),
        Vector::Multi(multi) => out.extend_from_slice(&(multi.dim() as u32).to_le_bytes()),
    }
    indices.iter().for_each(|index| out.extend_from_slice(&index.to_le_bytes()));
    match number_type {
        NUMBERS_U8 => out.extend(values.iter().map(|value| low_byte(*value))),
        NUMBERS_F16 => values.iter().for_each(|value| out.extend_from_slice(&f16::from_f32(*value).to_le_bytes())),
        _ => out.extend(values.iter().flat_map(|value| value.to_le_bytes())),
    }
    out
}

/// Equals `value as u8` for integers from 0 to 255. Unlike that cast, it compiles to SIMD instructions.
fn low_byte(value: f32) -> u8 {
    (value + (1 << 23) as f32).to_bits() as u8
}

/// Usually decided by the first numbers.
fn smallest_number_type(values: &[f32]) -> u8 {
    let is_u8 = |value: &f32| f32::from(low_byte(*value)).to_bits() == value.to_bits();
    let is_f16 = |value: &f32| f16::from_f32(*value).to_f32().to_bits() == value.to_bits();
    match () {
        () if values.chunks(32).all(|chunk| chunk.iter().fold(true, |all, value| all & is_u8(value))) => NUMBERS_U8,
        () if values.iter().all(is_f16) => NUMBERS_F16,
        () => NUMBERS_F32,
    }
}

pub(crate) fn decode_vector(bytes: &[u8]) -> Result<Vector, DecodeError> {
    let short = DecodeError::Malformed("a vector that is too short");
    let (&kind, rest) = checked_version(bytes)?.split_first().ok_or(short)?;
    let number_type = kind & !SHAPE_MASK;
    match kind & SHAPE_MASK {
        SHAPE_DENSE => Ok(Vector::Dense(decode_values(number_type, rest)?)),
        SHAPE_SPARSE => {
            let (count, rest) = rest.split_first_chunk().ok_or(short)?;
            let indices_len = (u32::from_le_bytes(*count) as usize).checked_mul(4).ok_or(short)?;
            let (indices, values) = rest.split_at_checked(indices_len).ok_or(short)?;
            let (indices, _) = indices.as_chunks::<4>();
            let values = decode_values(number_type, values)?;
            if indices.len() != values.len() {
                return Err(DecodeError::Malformed("a sparse vector with different numbers of indices and values"));
            }
            let entries = indices.iter().map(|index| u32::from_le_bytes(*index)).zip(values).collect();
            SparseVector::new(entries)
                .map(Vector::Sparse)
                .ok_or(DecodeError::Malformed("a sparse vector with a duplicate index"))
        }
        SHAPE_MULTI => {
            let (dim, values) = rest.split_first_chunk().ok_or(short)?;
            let multi = MultiVector::new(u32::from_le_bytes(*dim) as usize, decode_values(number_type, values)?);
            multi.map(Vector::Multi).ok_or(DecodeError::Malformed("a multivector with an incomplete row"))
        }
        _ => Err(DecodeError::Malformed("a vector of an unknown kind")),
    }
}

/// Returns the number type and the numbers of a dense vector or a multivector.
fn split_numbers(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (&kind, rest) = checked_version(bytes).ok()?.split_first()?;
    match kind & SHAPE_MASK {
        SHAPE_DENSE => Some((kind & !SHAPE_MASK, rest)),
        SHAPE_MULTI => Some((kind & !SHAPE_MASK, rest.get(size_of::<u32>()..)?)),
        _ => None,
    }
}

/// Returns the values of a dense vector or a multivector, and `None` for any other kind, without decoding it.
pub(crate) fn decode_dense(bytes: &[u8]) -> Option<Vec<f32>> {
    split_numbers(bytes).and_then(|(number_type, numbers)| decode_values(number_type, numbers).ok())
}

/// Returns the length of a stored dense vector or multivector with so many values.
pub(crate) const fn dense_bytes(len: usize, bytes_per_value: usize, is_multi: bool) -> usize {
    2 + is_multi as usize * size_of::<u32>() + len * bytes_per_value
}

/// Returns the `len` values of the dense vector or the multivector with which `bytes` begin. They are copied to `spare` unless they are
/// stored as `f32` and aligned.
pub(crate) fn decode_dense_prefix<'a>(bytes: &'a [u8], len: usize, spare: &'a mut Vec<f32>) -> Option<&'a [f32]> {
    match split_numbers(bytes)? {
        (NUMBERS_F32, rest) => {
            let numbers: &[[u8; 4]] = rest.as_chunks().0.get(..len)?;
            if cfg!(target_endian = "little")
                && let Ok(values) = bytemuck::try_cast_slice(numbers.as_flattened())
            {
                return Some(values);
            }
            spare.clear();
            spare.extend(numbers.iter().map(|number| f32::from_le_bytes(*number)));
        }
        (number_type, rest) => {
            let len = len * if number_type == NUMBERS_F16 { 2 } else { 1 };
            *spare = decode_values(number_type, rest.get(..len)?).ok()?;
        }
    }
    Some(spare)
}

fn decode_values(number_type: u8, bytes: &[u8]) -> Result<Vec<f32>, DecodeError> {
    let uneven = DecodeError::Malformed("a vector that ends within a number");
    match number_type {
        NUMBERS_F32 => match bytes.as_chunks() {
            (chunks, []) => Ok(chunks.iter().map(|chunk| f32::from_le_bytes(*chunk)).collect()),
            _ => Err(uneven),
        },
        NUMBERS_F16 => match bytes.as_chunks() {
            (chunks, []) => Ok(chunks.iter().map(|chunk| f16::from_le_bytes(*chunk)).collect::<Vec<_>>().to_f32_vec()),
            _ => Err(uneven),
        },
        NUMBERS_U8 => Ok(bytes.iter().map(|value| f32::from(*value)).collect()),
        _ => Err(DecodeError::Malformed("a vector of an unknown kind")),
    }
}

fn crc(salt: u64, parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    parts.iter().for_each(|part| hasher.update(part));
    hasher.finalize()
}

pub(crate) fn encode_checksummed(salt: u64, bytes: &[u8]) -> Vec<u8> {
    encode_checksummed_vectored(salt, &[bytes])
}

/// Encodes the concatenation of `parts` as one checksummed value.
pub(crate) fn encode_checksummed_vectored(salt: u64, parts: &[&[u8]]) -> Vec<u8> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut out = Vec::with_capacity(CHECKSUMMED_HEADER_LEN + len);
    out.push(FORMAT_VERSION);
    out.extend_from_slice(&crc(salt, parts).to_le_bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out
}

pub(crate) fn decode_checksummed(salt: u64, bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let Some((want, rest)) = checked_version(bytes)?.split_first_chunk() else {
        return Err(DecodeError::Malformed("the value is too short for its checksum"));
    };
    if crc(salt, &[rest]) == u32::from_le_bytes(*want) {
        Ok(rest)
    } else {
        Err(DecodeError::Malformed("the checksum does not match"))
    }
}

/// Length of the content of a checksummed value, which is not checked.
pub(crate) fn checksummed_len(stored: &[u8]) -> u64 {
    stored.len().saturating_sub(CHECKSUMMED_HEADER_LEN) as u64
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    #[test]
    fn golden_values() {
        let head = PointHead { version: 258, vectors_version: 7 };
        assert_eq!(hex(&encode_head(&head)), "0102010000000000000700000000000000");
        assert_eq!(hex(&encode_bytes(b"{}")), "017b7d");
        let vector = |vector| hex(&encode_vector(&vector));
        assert_eq!(vector(Vector::Dense(vec![1.0, -0.1])), "01000000803fcdccccbd");
        assert_eq!(vector(Vector::Dense(vec![1.0, -0.5])), "0110003c00b8");
        assert_eq!(vector(Vector::Dense(vec![0.0, 255.0])), "012000ff");
        let sparse = |entries: &[(u32, f32)]| Vector::Sparse(SparseVector::new(entries.to_vec()).unwrap());
        assert_eq!(vector(sparse(&[])), "012100000000");
        assert_eq!(vector(sparse(&[(258, 7.0), (1, 0.0)])), "01210200000001000000020100000007");
        assert_eq!(vector(sparse(&[(2, 0.1)])), "01010100000002000000cdcccc3d");
        assert_eq!(vector(sparse(&[(2, -1.0)])), "0111010000000200000000bc");
        let multi = |values: &[f32]| Vector::Multi(MultiVector::new(2, values.to_vec()).unwrap());
        assert_eq!(vector(multi(&[1.0, 0.1])), "0102020000000000803fcdcccc3d");
        assert_eq!(vector(multi(&[1.0, 2.5, 0.0, -0.0])), "011202000000003c004100000080");
        assert_eq!(vector(multi(&[1.0, 2.0])), "0122020000000102");
        // CRC-32 (IEEE) of 0700000000000000 6869.
        assert_eq!(hex(&encode_checksummed(7, b"hi")), format!("01{}6869", hex(&crc(7, &[b"hi"]).to_le_bytes())));
        assert_eq!(crc(7, &[b"hi"]), crc32fast::hash(b"\x07\0\0\0\0\0\0\0hi"));
    }

    #[test]
    fn newer_versions_are_distinguished_from_invalid_bytes() {
        assert_eq!(decode_head(&[2, 0]), Err(DecodeError::NewerVersion(2)));
        assert_eq!(decode_bytes(&[0]), Err(DecodeError::Malformed("the format version is 0")));
        assert_eq!(decode_bytes(&[]), Err(DecodeError::Malformed("the value is empty")));
        assert_eq!(decode_vector(&[1, 9]), Err(DecodeError::Malformed("a vector of an unknown kind")));
        assert_eq!(decode_vector(&[1, 0x30]), Err(DecodeError::Malformed("a vector of an unknown kind")));
    }

    proptest! {
        #[test]
        fn values_round_trip(version: u64, vectors_version: u64, bytes: Vec<u8>, values: Vec<f32>, salt: u64) {
            let head = PointHead { version, vectors_version };
            prop_assert_eq!(decode_head(&encode_head(&head)), Ok(head));
            let (plain, checksummed) = (encode_bytes(&bytes), encode_checksummed(salt, &bytes));
            prop_assert_eq!(decode_bytes(&plain), Ok(&bytes[..]));
            prop_assert_eq!(decode_checksummed(salt, &checksummed), Ok(&bytes[..]));
            let Ok(Vector::Dense(back)) = decode_vector(&encode_vector(&Vector::Dense(values.clone()))) else {
                return Err(TestCaseError::fail("not dense"));
            };
            prop_assert!(back.iter().map(|x| x.to_bits()).eq(values.iter().map(|x| x.to_bits())));
        }

        #[test]
        fn vectors_of_all_shapes_and_number_types_round_trip(
            values in prop::collection::vec(-300.0..300.0f32, 2..20),
            precision in 0..3u8,
            dim in 1..4usize,
        ) {
            let rounded = values.into_iter().map(|value| match precision {
                0 => value,
                1 => f16::from_f32(value).to_f32(),
                _ => f32::from(value as u8),
            });
            let values: Vec<f32> = rounded.collect();
            let entries = values.iter().enumerate().map(|(i, value)| (u32::MAX - i as u32 * 7, *value)).collect();
            let rows = values[..values.len() / dim * dim].to_vec();
            let vectors = [
                Some(Vector::Dense(values)),
                SparseVector::new(entries).map(Vector::Sparse),
                MultiVector::new(dim, rows).map(Vector::Multi),
            ];
            for vector in vectors.into_iter().flatten() {
                let stored = encode_vector(&vector);
                prop_assert_eq!(decode_vector(&stored), Ok(vector));
                for cut in 0..stored.len() {
                    let _ = decode_vector(&stored[..cut]);
                }
            }
        }

        #[test]
        fn a_value_in_parts_is_stored_like_the_whole(header: Vec<u8>, body: Vec<u8>, salt: u64) {
            let in_parts = encode_checksummed_vectored(salt, &[&header, &body]);
            prop_assert_eq!(in_parts, encode_checksummed(salt, &[header, body].concat()));
        }

        #[test]
        fn any_flipped_bit_of_a_checksummed_value_is_detected(bytes: Vec<u8>, salt: u64, at: usize, bit in 0..8u32) {
            let mut stored = encode_checksummed(salt, &bytes);
            let at = at % stored.len();
            stored[at] ^= 1 << bit;
            prop_assert!(decode_checksummed(salt, &stored).is_err());
            prop_assert!(decode_checksummed(salt ^ 1, &encode_checksummed(salt, &bytes)).is_err());
        }

        #[test]
        fn damaged_values_are_refused_without_a_panic(bytes: Vec<u8>) {
            let _ = (decode_head(&bytes), decode_bytes(&bytes), decode_vector(&bytes), decode_checksummed(1, &bytes));
        }
    }
}
