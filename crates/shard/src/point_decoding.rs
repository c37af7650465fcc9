//! Decodes the points of an upsert exactly as `postcard` would, but copies a dense vector at once instead of number by number.

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use quiver_model::{NamedVectors, PointId, Vector};
use serde::Deserialize;

pub(crate) type Error = DeserializerError<UnexpectedEnd, !>;

/// This is the variant number of [`Vector::Dense`].
const DENSE: u8 = 0;

/// Describes an error. Its `Display` form omits the cause.
pub(crate) fn describe(error: Error) -> String {
    format!("{error:?}")
}

/// Decodes a value from the start of `bytes`, and advances them.
pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, Error> {
    let (value, rest) = postcard::take_from_bytes(bytes)?;
    *bytes = rest;
    Ok(value)
}

/// Decodes a list of [`quiver_model::Point`], whose payloads get the type `P`.
pub(crate) fn take_points<'a, P: Deserialize<'a>, T>(
    bytes: &mut &'a [u8],
    point: impl Fn(PointId, NamedVectors, P) -> T,
) -> Result<Vec<T>, Error> {
    (0..take::<usize>(bytes)?).map(|_| Ok(point(take(bytes)?, take_vectors(bytes)?, take(bytes)?))).collect()
}

/// Advances `bytes` past a list of [`quiver_model::Point`], without copying dense vectors or payloads. It returns the number of vectors.
pub(crate) fn skip_points(bytes: &mut &[u8]) -> Result<usize, Error> {
    let mut vector_count = 0;
    for _ in 0..take::<usize>(bytes)? {
        take::<PointId>(bytes)?;
        for _ in 0..take::<usize>(bytes)? {
            vector_count += 1;
            take::<&str>(bytes)?;
            if take_dense(bytes)?.is_none() {
                take::<Vector>(bytes)?;
            }
        }
        take::<&[u8]>(bytes)?;
    }
    Ok(vector_count)
}

fn take_vectors(bytes: &mut &[u8]) -> Result<NamedVectors, Error> {
    let mut vectors = NamedVectors::new();
    for _ in 0..take::<usize>(bytes)? {
        vectors.insert(take(bytes)?, take_vector(bytes)?);
    }
    Ok(vectors)
}

fn take_vector(bytes: &mut &[u8]) -> Result<Vector, Error> {
    let Some(numbers) = take_dense(bytes)? else { return take(bytes) };
    Ok(Vector::Dense(numbers.as_chunks().0.iter().map(|number| f32::from_le_bytes(*number)).collect()))
}

/// Takes the numbers of a vector, if it is a dense one.
fn take_dense<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, Error> {
    let Some(mut rest) = bytes.strip_prefix(&[DENSE]) else { return Ok(None) };
    let len = take::<usize>(&mut rest)?.saturating_mul(size_of::<f32>());
    let (numbers, rest) = rest.split_at_checked(len).ok_or(DecodeError::Pop(UnexpectedEnd))?;
    *bytes = rest;
    Ok(Some(numbers))
}

#[cfg(test)]
mod tests {
    use quiver_model::{MultiVector, Payload, Point, SparseVector};

    use super::*;

    #[test]
    fn it_agrees_with_postcard_on_valid_changed_and_truncated_bytes() {
        let vectors = [
            ("", Vector::Dense(vec![1.5, -0.0, 7.0])),
            ("multi", Vector::Multi(MultiVector::new(2, vec![1.0, 2.0]).unwrap())),
            ("sparse", Vector::Sparse(SparseVector::new(vec![(300, 0.5)]).unwrap())),
        ];
        let vectors: NamedVectors = vectors.into_iter().map(|(name, vector)| (name.to_owned(), vector)).collect();
        let point = |id| Point { id: PointId::Num(id), vectors: vectors.clone(), payload: Payload::default() };
        let valid = postcard::to_vec(&vec![point(1), point(500)]).unwrap();
        let mut rest = valid.as_slice();
        assert_eq!((skip_points(&mut rest), rest.len()), (Ok(6), 0));
        let check = |bytes: &[u8]| {
            let mut rest = bytes;
            let own = take_points(&mut rest, |id, vectors, payload| Point { id, vectors, payload });
            // They are compared as text, because a changed byte can make a NaN.
            let expected = postcard::take_from_bytes::<Vec<Point>>(bytes).ok();
            assert_eq!(format!("{:?}", own.ok().map(|points| (points, rest))), format!("{expected:?}"));
            expected.is_some()
        };
        assert!(check(&valid));
        for at in 0..valid.len() {
            assert!(!check(&valid[..at]));
            for byte in [0, 1, 2, 3, 127, 128, 255] {
                check(&[&valid[..at], &[byte], &valid[at + 1..]].concat());
            }
        }
    }
}
