//! Caches what searches read again and again: the slots that match a filter, and the payloads of hits.
//!
//! All shards of a node share one cache, so that its size does not depend on their number. Writes never touch it. Instead, each
//! entry records the state that it was read from, and is updated or ignored once that state has changed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quick_cache::sync::Cache;
use quiver_core::index::Stop;
use quiver_model::payload::PayloadJson;
use quiver_model::{Filter, PointId, Slot};
use quiver_paging::slots::{Bitmap, Pin, PointLocation};
use quiver_payload::filter::needs_vectors;
use quiver_storage::StorageError;
use roaring::RoaringBitmap;

use super::Reader;
use super::explain::{FilterPlan, note_filter, noted_filter};
use crate::state::field_set::FieldSet;
use crate::{Moment, ReadError};

/// Filters with a longer encoding are not cached.
const FILTER_BYTES_MAX: usize = 1_024;

/// Larger payloads are not cached.
const PAYLOAD_BYTES_MAX: usize = 32 << 10;

/// Longer reads are usually scrolls, which do not come back. So are reads of at least `ASCENDING_MIN` points in the order of their IDs.
const POINTS_MAX: usize = 50;

const ASCENDING_MIN: usize = 32;

/// The approximate memory of an entry beside its contents.
const ENTRY_BYTES: usize = 160;

/// The owner and the encoded filter.
type FilterKey = (u64, Vec<u8>);

/// The cache of a node.
pub struct ReadCache {
    filters: Cache<FilterKey, Arc<Matches>, ByBytes>,
    payloads: Cache<(u64, Slot), CachedPayload, ByBytes>,
    next_owner: AtomicU64,
}

/// One shard's access to the cache.
#[derive(Clone)]
pub(super) struct ShardCache {
    pub(super) shared: Arc<ReadCache>,
    /// It is part of every key. A shard gets a new one whenever it is opened or replaced.
    owner: u64,
}

struct Matches {
    /// The generation of the payload indexes.
    generation: u64,
    /// The position in the log of changed slots.
    change_count: u64,
    slots: Arc<Bitmap>,
    plan: FilterPlan,
}

impl Matches {
    /// The slots that have to be evaluated again, or `None` for all.
    fn outdated(&self, fields: &FieldSet) -> Option<RoaringBitmap> {
        (self.generation == fields.generation()).then(|| fields.changed().since(self.change_count))?
    }

    fn is_current(&self, fields: &FieldSet) -> bool {
        (self.generation, self.change_count) == (fields.generation(), fields.changed().count())
    }
}

#[derive(Clone)]
struct CachedPayload {
    point: (PointId, PointLocation),
    json: PayloadJson,
}

#[derive(Clone)]
struct ByBytes;

impl quick_cache::Weighter<FilterKey, Arc<Matches>> for ByBytes {
    fn weight(&self, (_, filter): &FilterKey, matches: &Arc<Matches>) -> u64 {
        (ENTRY_BYTES * (2 + matches.plan.conditions.len()) + filter.len() + matches.slots.bound() / 8) as u64
    }
}

impl quick_cache::Weighter<(u64, Slot), CachedPayload> for ByBytes {
    fn weight(&self, _: &(u64, Slot), payload: &CachedPayload) -> u64 {
        (ENTRY_BYTES + payload.json.as_bytes().len()) as u64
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

impl Reader {
    pub(crate) fn use_cache(&self, shared: &Arc<ReadCache>) {
        let cache = ShardCache { shared: Arc::clone(shared), owner: shared.next_owner.fetch_add(1, Ordering::Relaxed) };
        self.cache.store(Some(Arc::new(cache)));
    }

    /// Returns the cache and the key for a filter, if it can be cached.
    fn filter_key(&self, filter: &Filter) -> Option<(Arc<ReadCache>, FilterKey)> {
        // With expiry, every filter contains the current time. Named vectors come and go without a change of points.
        let cache = self.cache.load().as_deref().cloned().filter(|_| !self.has_expiry() && !needs_vectors(filter))?;
        Some((cache.shared, (cache.owner, postcard::to_slice(filter, &mut [0; FILTER_BYTES_MAX]).ok()?.to_vec())))
    }

    pub(crate) fn has_cached_filter(&self, filter: &Filter) -> bool {
        self.known_matching_slots(filter).is_some()
    }

    /// Whether the cache has a result of this filter that needs at most a small update.
    pub(super) fn has_reusable_matches(&self, filter: &Filter) -> bool {
        let matches = self.filter_key(filter).and_then(|(cache, key)| cache.filters.peek(&key));
        matches.is_some_and(|matches| matches.outdated(&self.state.fields.read()).is_some())
    }

    /// Returns the slots that match a filter if that takes neither an evaluation nor waiting for a lock.
    pub(super) fn known_matching_slots(&self, filter: &Filter) -> Option<Arc<Bitmap>> {
        let (cache, key) = self.filter_key(filter)?;
        // If a write comes before the search, updating the entry must not need stored payloads.
        let matches = cache.filters.get(&key).filter(|matches| matches.plan.open_count == 0)?;
        matches.is_current(&*self.state.fields.try_read()?).then(|| Arc::clone(&matches.slots))
    }

    /// Like [`Reader::matching_slots`], but evaluates the filter only for the slots that have changed since its last use.
    pub(super) fn cached_matching_slots(
        &self,
        pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<Arc<Bitmap>, ReadError> {
        let Some((cache, key)) = self.filter_key(filter) else {
            return self.matching_slots(pin, filter, stop).map(Arc::new);
        };
        let matches = match cache.filters.get(&key) {
            Some(matches) if matches.is_current(&self.state.fields.read()) => matches,
            earlier => {
                let matches = Arc::new(self.update_matches(earlier.as_deref(), pin, filter, stop)?);
                cache.filters.insert(key, Arc::clone(&matches));
                matches
            }
        };
        note_filter(|plan| plan.clone_from(&matches.plan));
        Ok(Arc::clone(&matches.slots))
    }

    /// Stored payloads may be newer than the indexes. The slots of such points enter the log later, so the next update sees them.
    fn update_matches(
        &self,
        earlier: Option<&Matches>,
        pin: &Pin<'_>,
        filter: &Filter,
        stop: &Stop,
    ) -> Result<Matches, ReadError> {
        let fields = self.state.fields.read();
        let (generation, change_count) = (fields.generation(), fields.changed().count());
        // A plan from a much smaller shard would not show which conditions lack an index.
        let is_few = |outdated: &RoaringBitmap| outdated.len() < fields.present().len() / 2;
        let earlier = earlier.and_then(|earlier| Some((earlier, earlier.outdated(&fields).filter(is_few)?)));
        let within = earlier.as_ref().map(|(_, outdated)| outdated & fields.present());
        let (matching, mut plan) = noted_filter(|| {
            let within = within.as_ref().unwrap_or(fields.present());
            let bounds = self.bounds_in((&fields, within), &BTreeMap::new(), pin, filter, stop)?;
            drop(fields);
            self.resolve(bounds, pin, filter, stop)
        });
        let matching = matching?;
        let mut slots = Bitmap::from_roaring(&matching, self.state.slots.bound());
        if let Some((earlier, outdated)) = earlier {
            slots.add_all(&earlier.slots);
            (outdated - matching).iter().for_each(|slot| slots.clear(Slot(slot)));
            plan = FilterPlan { point_count: Some(slots.count() as u64), ..earlier.plan.clone() };
        }
        Ok(Matches { generation, change_count, slots: Arc::new(slots), plan })
    }

    pub(crate) fn has_quick_payloads<'a>(&self, mut ids: impl ExactSizeIterator<Item = &'a PointId>) -> bool {
        const BYTES_MAX: usize = 32 << 10;
        let cache = self.cache.load();
        let (Some(cache), Some(locations), Some(_)) =
            (cache.as_deref(), self.state.ids.try_read(), self.state.moment())
        else {
            return false;
        };
        let add = |bytes: usize, id: &PointId| {
            let location = locations.get(id)?;
            let cached = cache.shared.payloads.peek(&(cache.owner, location.slot))?;
            (cached.point.1 == location).then(|| bytes + cached.json.as_bytes().len())
        };
        ids.len() <= POINTS_MAX && ids.try_fold(0, add).is_some_and(|bytes| bytes <= BYTES_MAX)
    }

    /// Reads payloads from the store one at a time, and lets their size decide the length of the next batch.
    pub(super) fn read_payloads(
        &self,
        ids: &[PointId],
    ) -> impl Iterator<Item = Result<Option<PayloadJson>, StorageError>> {
        let mut bytes = 0;
        self.state.store.each_payload_as_json(ids).enumerate().map(move |(nth, payload)| {
            bytes += payload.iter().flatten().map(|json| json.as_bytes().len()).sum::<usize>();
            if nth + 1 == ids.len() {
                self.payload_batch.note(ids.len(), bytes);
            }
            payload
        })
    }

    /// Passes on the payloads of points whose locations were looked up after the moment `since`, in their order.
    pub(super) fn cached_payloads(
        &self,
        points: &[(PointId, PointLocation)],
        since: Option<Moment>,
        mut show: impl FnMut(&PointId, Option<PayloadJson>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let cache = self.cache.load();
        let is_scroll = points.len() > POINTS_MAX
            || points.len() >= ASCENDING_MIN && points.is_sorted_by(|(id, _), (next, _)| id < next);
        // During a change, the store may be ahead of the locations, and another read may have returned its payloads already.
        let cache = cache.as_deref().filter(|_| since.is_some() && !is_scroll);
        let cached = |point: &(PointId, PointLocation)| {
            let cached = cache?.shared.payloads.get(&(cache?.owner, point.1.slot))?;
            (cached.point == *point).then_some(cached.json)
        };
        let known: Vec<Option<PayloadJson>> = points.iter().map(cached).collect();
        let missing = points.iter().zip(&known).filter(|(_, payload)| payload.is_none());
        let ids: Vec<PointId> = missing.map(|((id, _), _)| id.clone()).collect();
        let mut stored = self.read_payloads(&ids);
        for (point, mut payload) in points.iter().zip(known) {
            if payload.is_none() {
                payload = stored.next().transpose()?.flatten();
                // The payload belongs to the version in `points` only if nothing has changed in between.
                if let (Some(cache), Some(json)) = (cache, &payload)
                    && json.as_bytes().len() <= PAYLOAD_BYTES_MAX
                    && self.state.moment() == since
                {
                    let cached = CachedPayload { point: point.clone(), json: json.clone() };
                    cache.shared.payloads.insert((cache.owner, point.1.slot), cached);
                }
            }
            show(&point.0, payload)?;
        }
        Ok(())
    }
}
