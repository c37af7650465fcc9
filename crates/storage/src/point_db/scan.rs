//! Scans over ranges of keys, and the conversion of what they find.

use std::marker::PhantomData;

use quiver_model::{PointId, Vector, VectorName};
use rocksdb::DBRawIterator;

use crate::rocks::Rocks;
use crate::values::{self, DecodeError};
use crate::{StorageError, keys};

/// A lazy scan over a bounded key range. Ends after the first error.
pub(super) struct Scan<'a, T, F> {
    raw: DBRawIterator<'a>,
    rocks: &'a Rocks,
    family: &'static str,
    decode: F,
    has_begun: bool,
    is_done: bool,
    of: PhantomData<fn() -> T>,
}

impl<'a, T, F: Fn(&[u8], &[u8]) -> Result<T, DecodeError>> Scan<'a, T, F> {
    /// Decodes what `raw` has from its position on, in a column family of `rocks`.
    pub(super) fn new(raw: DBRawIterator<'a>, rocks: &'a Rocks, family: &'static str, decode: F) -> Scan<'a, T, F> {
        Scan { raw, rocks, family, decode, has_begun: false, is_done: false, of: PhantomData }
    }
}

impl<T, F: Fn(&[u8], &[u8]) -> Result<T, DecodeError>> Iterator for Scan<'_, T, F> {
    type Item = Result<T, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        // A step reads the next value, which may be very large, so it is not taken in advance.
        if std::mem::replace(&mut self.has_begun, true) {
            self.raw.next();
        }
        let Some((key, stored)) = self.raw.item() else {
            self.is_done = true;
            return self.raw.status().err().map(|error| Err(self.rocks.error(&error)));
        };
        let item = (self.decode)(key, stored).map_err(|invalid| self.rocks.decode_error(self.family, key, invalid));
        self.is_done = item.is_err();
        Some(item)
    }
}

pub(super) fn decode_id(key: &[u8]) -> Result<PointId, DecodeError> {
    keys::point_from_key(key).ok_or(DecodeError::Malformed("a key is not a point id"))
}

pub(super) fn decode_vector(key: &[u8], stored: &[u8]) -> Result<(PointId, VectorName, Vector), DecodeError> {
    let (id, name) =
        keys::vector_from_key(key).ok_or(DecodeError::Malformed("a key is not a point id with a vector name"))?;
    Ok((id, name.to_owned(), values::decode_vector(stored)?))
}
