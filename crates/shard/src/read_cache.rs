//! Caches what searches read again and again: the slots that match a filter, and the payloads of hits.
//!
//! All shards of a node share one cache, so that its size does not depend on their number. Writes never touch it. Instead, each
//! entry records the state that it was read from, and is ignored once that state has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use quick_cache::sync::Cache;
use quiver_core::filter::needs_vectors;
use quiver_core::index::{Bitmap, Pin, PointLocation, Stop};
use quiver_model::{Filter, Payload, PointId, Slot};
use quiver_storage::StorageError;

use crate::explain::{note_filter, noted_filter};
use crate::{FilterPlan, Moment, ReadError, Shard};

/// Filters with a longer encoding are not cached.
const FILTER_BYTES_MAX: usize = 1_024;
/// Larger payloads are not cached.
const PAYLOAD_BYTES_MAX: usize = 32 << 10;
/// The approximate memory of an entry beside its contents.
const ENTRY_BYTES: usize = 160;

/// The cache of a node.
pub struct ReadCache {
    filters: Cache<(u64, Vec<u8>), Arc<Matches>, ByBytes>,
    payloads: Cache<(u64, Slot), CachedPayload, ByBytes>,
    next_owner: AtomicU64,
}

/// One shard's access to the cache.
#[derive(Clone)]
pub(crate) struct ShardCache {
    pub(crate) shared: Arc<ReadCache>,
    /// It is part of every key. A shard gets a new one whenever it is opened or replaced.
    owner: u64,
}

struct Matches {
    /// The state of the points and the generation of the payload indexes.
    state: (Moment, u64),
    slots: Arc<Bitmap>,
    plan: FilterPlan,
}

#[derive(Clone)]
struct CachedPayload {
    point: (PointId, PointLocation),
    json: Arc<[u8]>,
}

#[derive(Clone)]
struct ByBytes;

impl quick_cache::Weighter<(u64, Vec<u8>), Arc<Matches>> for ByBytes {
    fn weight(&self, (_, filter): &(u64, Vec<u8>), matches: &Arc<Matches>) -> u64 {
        (ENTRY_BYTES * (2 + matches.plan.conditions.len()) + filter.len() + matches.slots.bound() / 8) as u64
    }
}

impl quick_cache::Weighter<(u64, Slot), CachedPayload> for ByBytes {
    fn weight(&self, _: &(u64, Slot), payload: &CachedPayload) -> u64 {
        (ENTRY_BYTES + payload.json.len()) as u64
    }
}

impl ReadCache {
    /// An empty cache that takes up to about `bytes`, a quarter of them for filters.
    pub fn new(bytes: usize) -> ReadCache {
        ReadCache {
            // A low estimate of the number of entries keeps the cache in few parts, each with room for the bitmap of a large shard.
            filters: Cache::with_weighter(128, bytes as u64 / 4, ByBytes),
            payloads: Cache::with_weighter(bytes / 2_048, bytes as u64 / 4 * 3, ByBytes),
            next_owner: AtomicU64::new(0),
        }
    }
}

impl Shard {
    /// Lets searches use this cache.
    pub fn use_cache(&self, shared: &Arc<ReadCache>) {
        let cache = ShardCache { shared: Arc::clone(shared), owner: shared.next_owner.fetch_add(1, Ordering::Relaxed) };
        self.settings.update(|settings| settings.cache = Some(cache.clone()));
    }

    /// Like [`Shard::matching_slots`], but reuses the last result for the same filter if the shard has not changed since.
    pub(crate) fn cached_matching_slots(
        &self,
        pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<Arc<Bitmap>, ReadError> {
        let (settings, mut buffer) = (self.settings.load(), [0; FILTER_BYTES_MAX]);
        // With expiry, every filter contains the current time. Named vectors come and go without a change of points.
        let cache = settings.cache.as_ref().filter(|_| !self.has_expiry() && !needs_vectors(filter));
        let (Some(cache), Some(moment), Ok(encoded)) = (cache, self.moment(), postcard::to_slice(filter, &mut buffer))
        else {
            return self.matching_slots(pin, filter, stop).map(Arc::new);
        };
        // If the shard changes during the evaluation, this state never returns, and so the entry is never used.
        let (key, state) = ((cache.owner, encoded.to_vec()), (moment, self.fields.read().generation()));
        if let Some(matches) = cache.shared.filters.get(&key).filter(|matches| matches.state == state) {
            note_filter(|plan| plan.clone_from(&matches.plan));
            return Ok(Arc::clone(&matches.slots));
        }
        let (slots, plan) = noted_filter(|| self.matching_slots(pin, filter, stop));
        let slots = Arc::new(slots?);
        cache.shared.filters.insert(key, Arc::new(Matches { state, slots: Arc::clone(&slots), plan }));
        Ok(slots)
    }

    /// Returns the payloads of points whose locations were looked up after the moment `since`.
    pub(crate) fn cached_payloads(
        &self,
        points: &[(PointId, PointLocation)],
        since: Option<Moment>,
    ) -> Result<Vec<Option<Payload>>, StorageError> {
        /// Longer reads are usually scrolls, which do not come back.
        const POINTS_MAX: usize = 50;
        let settings = self.settings.load();
        // During a change, the store may be ahead of the locations, and another read may have returned its payloads already.
        let cache = settings.cache.as_ref().filter(|_| since.is_some() && points.len() <= POINTS_MAX);
        let cached = |point: &(PointId, PointLocation)| {
            let cached = cache?.shared.payloads.get(&(cache?.owner, point.1.slot))?;
            if cached.point == *point { Payload::from_json(&cached.json).ok() } else { None }
        };
        let mut payloads: Vec<Option<Payload>> = points.iter().map(cached).collect();
        let missing: Vec<_> = points.iter().zip(&mut payloads).filter(|(_, payload)| payload.is_none()).collect();
        if missing.is_empty() {
            return Ok(payloads);
        }
        let ids: Vec<PointId> = missing.iter().map(|((id, _), _)| id.clone()).collect();
        let stored = self.store.payloads(&ids)?;
        // The payloads belong to the versions in `points` only if nothing has changed in between.
        fence(Ordering::Acquire);
        let cache = cache.filter(|_| self.moment() == since);
        for ((point, payload), stored) in missing.into_iter().zip(stored) {
            if let (Some(cache), Some(stored)) = (cache, &stored)
                && quiver_model::point::payload_bytes(stored) <= PAYLOAD_BYTES_MAX
            {
                let entry = CachedPayload { point: point.clone(), json: stored.to_json().into() };
                cache.shared.payloads.insert((cache.owner, point.1.slot), entry);
            }
            *payload = stored;
        }
        Ok(payloads)
    }
}
