//! A shard as of one moment.

use std::collections::BTreeSet;

use quiver_model::payload::{PayloadJson, ResultPayload};
use quiver_model::query::Direction;
use quiver_model::{NamedVectors, Payload, PointId, Vector, VectorName};
use rocksdb::{ErrorKind, Snapshot};

use super::scan::{Scan, decode_id, decode_vector};
use super::shard_store::{ShardStore, json_from_stored, partial_payload_from_stored, payload_from_stored};
use super::{IDS, META, PAYLOADS, VECTORS, bytes_from_stored};
use crate::rocks::bounds;
use crate::values::{self, DecodeError, PointHead};
use crate::{StorageError, keys};

/// Long scans of payloads read this much at once. Otherwise each small block would cost a system call.
const READAHEAD_BYTES: usize = 64 << 10;

/// A shard as it was when the view was created.
pub struct ReadView<'a> {
    pub(super) store: &'a ShardStore,
    pub(super) snapshot: Snapshot<'a>,
    /// Whether the block cache keeps what scans read.
    pub(super) fills_cache: bool,
}

impl ReadView<'_> {
    /// For scans of what will not be read again soon.
    pub fn uncached(self) -> Self {
        ReadView { fills_cache: false, ..self }
    }

    /// Points in id order, from `from` (inclusive) on.
    pub fn iter_heads(
        &self,
        from: Option<PointId>,
    ) -> impl Iterator<Item = Result<(PointId, PointHead), StorageError>> {
        self.scan(IDS, from, |key, stored| Ok((decode_id(key)?, values::decode_head(stored)?)))
    }

    /// Payloads in id order, from `from` (inclusive) on. Every point has one.
    pub fn iter_payloads(
        &self,
        from: Option<PointId>,
    ) -> impl Iterator<Item = Result<(PointId, Payload), StorageError>> {
        self.scan(PAYLOADS, from, |key, stored| Ok((decode_id(key)?, payload_from_stored(stored)?)))
    }

    /// Like [`ReadView::iter_payloads`], without parsing them.
    pub fn iter_payloads_as_json(
        &self,
        from: Option<PointId>,
    ) -> impl Iterator<Item = Result<(PointId, PayloadJson), StorageError>> {
        self.scan(PAYLOADS, from, |key, stored| Ok((decode_id(key)?, json_from_stored(stored)?)))
    }

    /// Like [`ReadView::iter_payloads`], [for a reader of these keys](ResultPayload::for_keys).
    pub fn iter_partial_payloads(
        &self,
        from: Option<PointId>,
        keys: &BTreeSet<&str>,
    ) -> impl Iterator<Item = Result<(PointId, ResultPayload), StorageError>> {
        self.scan(PAYLOADS, from, move |key, stored| Ok((decode_id(key)?, partial_payload_from_stored(stored, keys)?)))
    }

    /// Iterates over the IDs that are at least `from`. RocksDB steps over deleted points one by one until it has compacted them. If
    /// it meets more than about `skipped_max` in a row, the iteration ends early with the item `Ok(None)`.
    pub fn iter_ids(
        &self,
        from: Option<PointId>,
        direction: Direction,
        skipped_max: u64,
    ) -> impl Iterator<Item = Result<Option<PointId>, StorageError>> {
        /// Old versions of a point count as skipped too, and a limit of 0 would mean no limit.
        const SKIPPED_MIN: u64 = 64;
        let rocks = &self.store.store.rocks;
        let (start, end) = keys::shard_range(self.store.prefix, from.as_ref());
        let mut options = bounds(start, end);
        options.set_max_skippable_internal_keys(skipped_max.max(SKIPPED_MIN));
        let mut raw = self.snapshot.raw_iterator_cf_opt(rocks.family(IDS), options);
        let mut is_first = true;
        std::iter::from_fn(move || {
            match (std::mem::take(&mut is_first), direction) {
                (true, Direction::Asc) => raw.seek_to_first(),
                (true, Direction::Desc) => raw.seek_to_last(),
                _ if !raw.valid() => return None,
                (false, Direction::Asc) => raw.next(),
                (false, Direction::Desc) => raw.prev(),
            }
            Some(match raw.key() {
                Some(key) => decode_id(key).map(Some).map_err(|invalid| rocks.decode_error(IDS, key, invalid)),
                None => match raw.status().err()? {
                    error if error.kind() == ErrorKind::Incomplete => Ok(None),
                    error => Err(rocks.error(&error)),
                },
            })
        })
    }

    /// Vectors in order of id, then name, from `from` (inclusive) on.
    pub fn iter_vectors(
        &self,
        from: Option<PointId>,
    ) -> impl Iterator<Item = Result<(PointId, VectorName, Vector), StorageError>> {
        self.scan(VECTORS, from, decode_vector)
    }

    /// The head of a point; `None` if there is no such point.
    pub fn head(&self, id: &PointId) -> Result<Option<PointHead>, StorageError> {
        let (rocks, key) = (&self.store.store.rocks, keys::point(self.store.prefix, id));
        let stored = self.snapshot.get_cf(rocks.family(IDS), &key).map_err(|error| rocks.error(&error))?;
        stored.map(|stored| self.store.store.decode(IDS, &key, &stored, values::decode_head)).transpose()
    }

    /// The payload and all vectors of a point; `None` if there is no such point.
    pub fn point(&self, id: &PointId) -> Result<Option<(Payload, NamedVectors)>, StorageError> {
        self.point_with(id, payload_from_stored)
    }

    /// Like [`ReadView::point`], without parsing the payload.
    pub fn point_as_json(&self, id: &PointId) -> Result<Option<(PayloadJson, NamedVectors)>, StorageError> {
        self.point_with(id, json_from_stored)
    }

    fn point_with<P>(
        &self,
        id: &PointId,
        decode: fn(&[u8]) -> Result<P, DecodeError>,
    ) -> Result<Option<(P, NamedVectors)>, StorageError> {
        let rocks = &self.store.store.rocks;
        let key = keys::point(self.store.prefix, id);
        let stored = self.snapshot.get_pinned_cf(rocks.family(PAYLOADS), &key).map_err(|error| rocks.error(&error))?;
        // Every point has one.
        let Some(stored) = stored else { return Ok(None) };
        let payload = self.store.store.decode(PAYLOADS, &key, &stored, decode)?;
        drop(stored);
        let (start, end) = keys::vectors_range(self.store.prefix, id);
        let mut raw = self.snapshot.raw_iterator_cf_opt(rocks.family(VECTORS), bounds(start, end));
        raw.seek_to_first();
        let scan = Scan::new(raw, rocks, VECTORS, decode_vector);
        let vectors = scan.map(|item| item.map(|(_, name, vector)| (name, vector))).collect::<Result<_, _>>()?;
        Ok(Some((payload, vectors)))
    }

    /// The position of this view.
    pub fn position(&self) -> Result<Option<Vec<u8>>, StorageError> {
        let rocks = &self.store.store.rocks;
        let key = keys::position(self.store.prefix);
        let stored = self.snapshot.get_cf(rocks.family(META), &key).map_err(|error| rocks.error(&error))?;
        stored.map(|stored| self.store.store.decode(META, &key, &stored, bytes_from_stored)).transpose()
    }

    pub(super) fn scan<T, F>(&self, family: &'static str, from: Option<PointId>, decode: F) -> Scan<'_, T, F>
    where
        F: Fn(&[u8], &[u8]) -> Result<T, DecodeError>,
    {
        let rocks = &self.store.store.rocks;
        let (start, end) = keys::shard_range(self.store.prefix, from.as_ref());
        let mut options = bounds(start, end);
        options.fill_cache(self.fills_cache);
        if !self.fills_cache && family == PAYLOADS {
            options.set_readahead_size(READAHEAD_BYTES);
        }
        let mut raw = self.snapshot.raw_iterator_cf_opt(rocks.family(family), options);
        raw.seek_to_first();
        Scan::new(raw, rocks, family, decode)
    }
}
