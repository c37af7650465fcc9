//! The fetch phase of a read, which loads the payloads and vectors of the points that remain after merging.
//!
//! Points are fetched some at a time, and their memory is counted before the next ones are fetched: a read that needs too much of
//! it fails, instead of the process.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use foldhash::fast::RandomState;
use quiver_control::{ReadKind, ShardRoute};
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_model::datetime::Timestamp;
use quiver_model::payload::{PayloadForm, ResultPayload, Segment, check_room_to_parse};
use quiver_model::{Filter, Path, Payload, PayloadSelector, PointId, PointVersion, Record, VectorSelector};
use quiver_payload::filter::{needs_payload, needs_vectors};
use quiver_shard::{FoundBy, Moment, NO_VERSION, ReadError, Shard};
use serde::{Deserialize, Deserializer, Serialize};

use super::traits::{ShardRead, and_unexpired};
use crate::error_conversions::from_read;
use crate::route::{CollectionRoute, ShardLabel};
use crate::{Error, Tenant};

/// The shard in which a read has just found its points, and a moment before that.
pub(super) struct Searched {
    pub(super) shard: Arc<Shard>,
    pub(super) moment: Moment,
}

/// The read for which points are fetched from local shards.
#[derive(Clone, Copy)]
pub(super) struct FetchContext<'a> {
    /// Names the read in errors.
    pub(super) what: &'static str,
    pub(super) route: &'a CollectionRoute,
    pub(super) searched: Option<&'a Searched>,
    /// Points that have expired by this time are left out.
    pub(super) now: Timestamp,
    pub(super) stop: &'a Stop,
}

/// Points to be read.
pub struct Fetch {
    pub(crate) of: FetchOf,
    /// What they passed when they were found. Those that have changed since, and no longer pass it, are left out.
    pub(crate) filter: Option<Arc<Filter>>,
    pub(crate) with_payload: PayloadSelector,
    pub(crate) with_vectors: VectorSelector,
}

/// Which points are to be read.
pub(crate) enum FetchOf {
    /// Each from the shard that found it, given by its position in the route.
    Hits(Vec<(usize, PointId)>),
    /// From the shards that own the ids.
    Ids(Vec<PointId>),
}

/// Points that were read, and that the caller may see.
pub struct FetchedPoints {
    records: HashMap<(usize, PointId), Record, RandomState>,
    labels: Vec<ShardLabel>,
    /// For a tenant, with the part of the payloads that is wanted: more is read, to tell whose they are.
    tenant: Option<(Arc<Tenant>, PayloadSelector)>,
    /// How many further times the answer has a point: with `order_by`, and in groups.
    repeats: HashMap<(usize, PointId), usize, RandomState>,
    /// The form in which the caller wants the payloads. Those from other nodes arrive as text.
    form: PayloadForm,
    memory: Arc<RequestMemory>,
}

impl FetchedPoints {
    /// None yet.
    pub(super) fn new(route: &CollectionRoute, fetch: Option<&Fetch>, memory: &Arc<RequestMemory>) -> FetchedPoints {
        let wanted = |fetch: &Fetch| Some((Arc::clone(route.tenant.as_ref()?), fetch.with_payload.clone()));
        FetchedPoints {
            records: HashMap::default(),
            labels: route.labels(),
            tenant: fetch.and_then(wanted),
            repeats: HashMap::default(),
            form: fetch.map_or(PayloadForm::Parsed, |fetch| fetch.payload_form(route)),
            memory: Arc::clone(memory),
        }
    }

    /// The point in the shard at this position.
    pub(crate) fn at(&self, place: usize, id: &PointId) -> Option<&Record> {
        self.records.get(&(place, id.clone()))
    }

    /// As [`FetchedPoints::at`], but removes it.
    pub(crate) fn take_at(&mut self, place: usize, id: &PointId) -> Option<Record> {
        self.records.remove(&(place, id.clone()))
    }

    /// Returns the point for one of the hits that were fetched. It is cloned only if a later hit refers to the same point.
    pub(crate) fn take_for_hit(&mut self, place: usize, id: &PointId) -> Option<Record> {
        let key = (place, id.clone());
        match self.repeats.get_mut(&key) {
            Some(later) if *later > 0 => {
                *later -= 1;
                self.records.get(&key).cloned()
            }
            _ => self.records.remove(&key),
        }
    }

    /// Removes these points, each from the first shard that has it in each collection. They come in this order, with the positions of
    /// their shards.
    pub(crate) fn take_all(&mut self, ids: &[PointId]) -> Vec<(usize, Record)> {
        let mut taken: Vec<(usize, Record)> = Vec::new();
        for id in ids {
            for place in 0..self.labels.len() {
                let is_new = |record: &Record| {
                    taken.last().is_none_or(|(_, last)| (&last.id, &last.collection) != (id, &record.collection))
                };
                let record = self.take_at(place, id).filter(is_new);
                taken.extend(record.map(|record| (place, record)));
            }
        }
        taken
    }

    /// What the points of the shard at this position are shown with.
    pub(crate) fn label(&self, place: usize) -> ShardLabel {
        self.labels.get(place).cloned().unwrap_or_default()
    }

    /// A version in the shard at this position, as callers know it.
    pub(crate) fn shown_version(&self, place: usize, version: PointVersion) -> PointVersion {
        let label = self.labels.get(place).filter(|_| version != NO_VERSION);
        version + label.map_or(0, |label| label.index_base)
    }

    /// Fails if there is no memory for them.
    pub(super) fn add(&mut self, place: usize, mut records: Vec<Record>) -> Result<(), Error> {
        if self.form == PayloadForm::Parsed {
            records.iter_mut().filter_map(|record| record.payload.as_mut()).try_for_each(parse)?;
        }
        let (label, tenant, repeats, mut bytes) = (self.label(place), &self.tenant, &self.repeats, 0);
        self.records.reserve(records.len());
        let seen = match tenant {
            Some((tenant, wanted)) => tenant.shown(records, wanted)?,
            None => records,
        };
        self.records.extend(seen.into_iter().map(|record| {
            let at = (place, record.id.clone());
            bytes += record.memory_bytes() * (1 + repeats.get(&at).copied().unwrap_or(0));
            (at, Record { shard_key: label.key.clone(), collection: label.collection.clone(), ..record })
        }));
        Ok(self.memory.add_answer(bytes)?)
    }

    /// Fetches points from shards on this node.
    pub(super) fn fetch_here(&mut self, fetch: Fetch, context: FetchContext<'_>) -> Result<(), Error> {
        let FetchContext { what, route, searched, now, stop } = context;
        for (place, get) in fetch.per_shard(route, self)? {
            if let Some(running) = route.shards.get(place).and_then(ShardRoute::local) {
                let shard = running.shard();
                // The state of another replica, which may have replaced it meanwhile, has moments of its own.
                let since = searched.filter(|one| Arc::ptr_eq(&one.shard, &shard)).map(|one| one.moment);
                let (get, since) = match shard.unexpired(now).and_then(|unexpired| get.without_expired(&unexpired)) {
                    Some(narrowed) => (narrowed, None),
                    None => (get, since),
                };
                let mut added = Ok(());
                let fetched = get.read(&shard, since, stop, &mut |records| {
                    added = self.add(place, records);
                    added.is_ok()
                });
                fetched.map_err(|error| from_read(error, what))?;
                added?;
            }
        }
        Ok(())
    }
}

/// Points of one shard by their ids.
#[derive(Serialize, Deserialize)]
pub struct Get {
    /// The shards of hundreds of shard keys may be asked for the same IDs.
    ids: Arc<[PointId]>,
    with_payload: Arc<PayloadSelector>,
    /// It is not sent, because both forms have the same encoding. Another node answers with the text, which costs it least.
    #[serde(skip, default = "text_form")]
    payload_form: PayloadForm,
    with_vectors: Arc<VectorSelector>,
    /// See [`Fetch::filter`]. It comes last in a message, which has one `Get`: nodes of the first version do not look there, and send
    /// none.
    #[serde(deserialize_with = "filter_if_sent")]
    filter: Option<Arc<Filter>>,
}

fn text_form() -> PayloadForm {
    PayloadForm::Text
}

fn filter_if_sent<'de, D: Deserializer<'de>>(last: D) -> Result<Option<Arc<Filter>>, D::Error> {
    Ok(Option::deserialize(last).unwrap_or_default())
}

impl ShardRead for Get {
    const WHAT: &'static str = "retrieving points";
    const KIND: ReadKind = ReadKind::Get;
    type Part = Vec<Record>;

    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        self.filter.as_deref().map(Cow::Borrowed)
    }

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Vec<Record>, ReadError> {
        let mut records = Vec::with_capacity(self.ids.len());
        self.read(shard, None, stop, &mut |some| {
            records.extend(some);
            true
        })?;
        Ok(records)
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<Get> {
        let filter = Some(Arc::new(and_unexpired(self.filter.as_deref(), unexpired)));
        let (with_payload, with_vectors) = (self.with_payload.clone(), self.with_vectors.clone());
        Some(Get { ids: self.ids.clone(), with_payload, with_vectors, filter, ..*self })
    }
}

impl Get {
    /// As [`Shard::fetch`]. `since`: a moment of this shard before the points were found, if one is known.
    fn read(
        &self,
        shard: &Shard,
        since: Option<Moment>,
        stop: &Stop,
        show: &mut dyn FnMut(Vec<Record>) -> bool,
    ) -> Result<(), ReadError> {
        let found = self.filter.as_deref().map(|filter| FoundBy { filter, since });
        shard.fetch(&self.ids, found, (&self.with_payload, self.payload_form, &self.with_vectors), stop, show)
    }

    pub(super) fn point_count(&self) -> usize {
        self.ids.len()
    }

    /// Returns the read of at most `points_max` points from the position `first` on, if there are any.
    pub(super) fn piece(&self, first: usize, points_max: usize) -> Option<Get> {
        let ids = self.ids.get(first..)?.chunks(points_max).next()?.into();
        let (with_payload, with_vectors) = (self.with_payload.clone(), self.with_vectors.clone());
        Some(Get { ids, with_payload, with_vectors, filter: self.filter.clone(), ..*self })
    }
}

fn parse(payload: &mut ResultPayload) -> Result<(), Error> {
    if let ResultPayload::Text(json) = payload {
        // If it fails, the reason is in the account.
        check_room_to_parse(json.as_bytes(), None).or_else(|_| quiver_meter::check())?;
        let unreadable =
            |error| Error::Unavailable { why: format!("another node has sent a corrupted payload: {error}") };
        *payload = Payload::from_json(json.as_bytes()).map_err(unreadable)?.into();
    }
    Ok(())
}

impl Fetch {
    fn payload_form(&self, route: &CollectionRoute) -> PayloadForm {
        if self.with_payload == PayloadSelector::All { route.context.payload_form } else { PayloadForm::Parsed }
    }

    /// The reads of each shard, by its position; each id once. Fails if there is no memory for so many points.
    pub(super) fn per_shard(
        self,
        route: &CollectionRoute,
        found: &mut FetchedPoints,
    ) -> Result<Vec<(usize, Get)>, Error> {
        let payload_form = self.payload_form(route);
        let count = match &self.of {
            FetchOf::Hits(hits) => hits.len(),
            FetchOf::Ids(ids) => ids.len(),
        };
        found.memory.add_answer(count * size_of::<Record>())?;
        let ids = match self.of {
            FetchOf::Hits(hits) => {
                let mut seen = HashSet::with_capacity_and_hasher(count, RandomState::default());
                let mut ids: Vec<Vec<PointId>> = vec![Vec::new(); route.shards.len()];
                for (place, id) in hits {
                    match ids.get_mut(place) {
                        Some(ids) if seen.insert((place, id.clone())) => ids.push(id),
                        Some(_) => *found.repeats.entry((place, id)).or_default() += 1,
                        None => {}
                    }
                }
                ids.into_iter().map(Arc::from).collect()
            }
            FetchOf::Ids(all) => owned_by(&route.shards, &all),
        };
        // Ids pass as they did.
        let shows_more = self.with_payload != PayloadSelector::None || self.with_vectors != VectorSelector::None;
        let filter = self.filter.filter(|filter| shows_more && (needs_payload(filter) || needs_vectors(filter)));
        let with_payload = Arc::new(match &route.tenant {
            Some(tenant) => tenant.widened(&self.with_payload),
            None => self.with_payload,
        });
        let with_vectors = Arc::new(self.with_vectors);
        let get = |ids| Get {
            ids,
            with_payload: with_payload.clone(),
            payload_form,
            with_vectors: with_vectors.clone(),
            filter: filter.clone(),
        };
        let asked = ids.into_iter().enumerate().filter(|(_, ids)| !ids.is_empty());
        Ok(asked.map(|(place, ids)| (place, get(ids))).collect())
    }
}

/// Returns a selector of at least what is `wanted`, and of the top-level keys of these paths.
pub(crate) fn with_keys<'a>(wanted: &'a PayloadSelector, paths: impl Iterator<Item = &'a Path>) -> PayloadSelector {
    let own = match wanted {
        PayloadSelector::None => &[][..],
        PayloadSelector::Include(own) => own,
        PayloadSelector::All => return PayloadSelector::All,
        PayloadSelector::Exclude(excluded) => {
            // A path with an index would remove another element when `wanted` is applied again.
            let needed: BTreeSet<&String> = paths.map(|path| &path.first).collect();
            let is_unneeded = |path: &&Path| {
                !needed.contains(&path.first) && !path.rest.iter().any(|step| matches!(step, Segment::Index(_)))
            };
            return PayloadSelector::Exclude(excluded.iter().filter(is_unneeded).cloned().collect());
        }
    };
    let keys: BTreeSet<&String> = own.iter().chain(paths).map(|path| &path.first).collect();
    PayloadSelector::Include(keys.into_iter().map(|key| Path { first: key.clone(), rest: Vec::new() }).collect())
}

/// Returns the IDs that each shard owns, without repetitions. Shards that own the same ones share their list.
fn owned_by(shards: &[ShardRoute], ids: &[PointId]) -> Vec<Arc<[PointId]>> {
    let mut seen = HashSet::with_capacity_and_hasher(ids.len(), RandomState::default());
    let distinct: Vec<(u64, &PointId)> =
        ids.iter().filter(|id| seen.insert(*id)).map(|id| (id.hash_slot(), id)).collect();
    let mut lists: Vec<Arc<[PointId]>> = Vec::with_capacity(shards.len());
    for shard in shards {
        let own: Vec<PointId> =
            distinct.iter().filter(|(slot, _)| shard.owns(*slot)).map(|(_, id)| (*id).clone()).collect();
        let same = lists.iter().find(|list| ***list == *own).cloned();
        lists.push(same.unwrap_or_else(|| own.into()));
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_same_bytes_between_nodes_in_both_forms() {
        let sent = b"\x00\x07\x01\x07{\"a\":1}\x00\x00\x00";
        let text: Record = postcard::from_bytes(sent).unwrap();
        assert!(matches!(text.payload, Some(ResultPayload::Text(_))));
        let parsed = Record { payload: Some(Payload::from_json(br#"{"a":1}"#).unwrap().into()), ..text.clone() };
        assert_eq!([parsed, text].map(|record| postcard::to_vec(&record).unwrap()), [sent; 2]);
    }

    /// Nodes of the first version know three fields.
    #[test]
    fn the_filter_of_fetched_points_is_optional_between_nodes() {
        let (ids, with_payload, with_vectors) = (vec![PointId::Num(7)], PayloadSelector::All, VectorSelector::None);
        let first_version = vec![(ids, with_payload, with_vectors)];
        let read: Vec<Get> = postcard::from_bytes(&postcard::to_vec(&first_version).unwrap()).unwrap();
        assert_eq!((read[0].ids.len(), &read[0].filter), (1, &None));
        let filter = Some(Arc::new(Filter::default().excluding([PointId::Num(8)])));
        let sent: Vec<Get> = read.into_iter().map(|get| Get { filter: filter.clone(), ..get }).collect();
        let sent = postcard::to_vec(&sent).unwrap();
        assert_eq!(
            postcard::from_bytes::<Vec<(Vec<PointId>, PayloadSelector, VectorSelector)>>(&sent).unwrap(),
            first_version
        );
        assert_eq!(postcard::from_bytes::<Vec<Get>>(&sent).unwrap()[0].filter, filter);
    }
}
