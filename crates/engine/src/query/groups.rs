//! Groups hits by a field (docs/protocol.md, "Groups").
//!
//! Queries without prefetches or MMR are grouped in [`searches`], and the others in [`rounds`].

mod rounds;
mod searches;
mod survey;

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_meter::Refusal;
use quiver_model::field_index::FieldIndexKind;
use quiver_model::filter::Range;
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::number::Number;
use quiver_model::payload::Segment;
use quiver_model::query::{Group, GroupId, GroupsRequest, QueryLevel, Ranking, WithLookup};
use quiver_model::{Condition, Filter, Path, PayloadSelector, PointId, Record, ScoredPoint, VectorSelector};
use quiver_shard::ReadError;
use serde_json::Value;

use super::resolve::Level;
use super::result_fields::{ResultFields, bare_bytes};
use crate::checks::check_room_for_selector;
use crate::fan_out::{Fetch, FetchRead, FetchedPoints};
use crate::merge::ScoredHit;
use crate::reach::Reach;
use crate::read::RecordsRead;
use crate::retry::Accepts;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, Scope};

/// Factor by which the limit grows.
const GROWTH: usize = 4;
/// Points whose groups are read at once. Each read prepares the query's filter, which may be long.
const KEYS_POINTS_MAX: usize = 16_384;

/// A group with its hits, best first.
type HitsOfGroup = (GroupId, Vec<ScoredHit>);
/// Hits, each with its groups; hits without a group are left out.
type Keyed = Vec<(ScoredHit, Vec<GroupId>)>;

impl Engine {
    /// At most as many groups as the root's limit, ordered by their best hits.
    pub async fn query_groups(
        &self,
        scope: impl Into<Scope>,
        request: GroupsRequest,
        options: ReadOptions,
    ) -> Result<Vec<Group>, Error> {
        let scope = &scope.into();
        self.read_from(&scope.collection, Accepts::Several, scope.reach(1), options, |route| {
            self.groups_once(route, scope, request.clone(), options)
        })
        .await
    }

    async fn groups_once(
        &self,
        route: CollectionRoute,
        scope: &Scope,
        mut request: GroupsRequest,
        options: ReadOptions,
    ) -> Result<Vec<Group>, Error> {
        let mut route = route.read_by(scope.selector(0))?;
        route.context.payload_form = scope.payload_form;
        self.interpret_texts(&route.collection.config, &mut request.root, 0)?;
        if has_rerank(&request.root) {
            // Groups are filled by several searches, and each would be reranked.
            return Err(Error::Unimplemented { what: "reranking in a grouped query".to_owned() });
        }
        self.admit_groups(&route, &request, options)?;
        self.infer_targets(&route, super::pending_vectors([&mut request.root]), options).await?;
        route.check_shown(&request.with_vectors)?;
        check_room_for_selector(&request.with_payload)?;
        let lookup = match &request.with_lookup {
            Some(lookup) => {
                let elsewhere = self.lookup_route(&route.context, &lookup.collection, Reach::All, options).await?;
                elsewhere.check_shown(&lookup.with_vectors)?;
                check_room_for_selector(&lookup.with_payload)?;
                if route.context.is_dry_run() && elsewhere.collection.created_index != route.collection.created_index {
                    // The number of groups is not known yet.
                    self.take_for_read(&elsewhere, || 1)?;
                }
                Some((elsewhere, lookup.clone()))
            }
            None => None,
        };
        let route = self.barrier(route, options).await?;
        Box::pin(self.weigh_words(&route, super::words::filtered_texts(&mut request.root), options)).await?;
        let group_count = request.root.limit;
        let level = self.resolved(&route, request.root, options).await?;
        let grouping = Grouping { path: request.group_by, group_count, group_size: request.group_size };
        let filter = level.passed()?;
        let query = rounds::Query { engine: self, route: &route, root: &level, grouping: &grouping, options };
        let groups = match level.is_plain() {
            true => searches::groups(query).await?,
            false => Box::pin(query.groups()).await?,
        };

        let fields = ResultFields { with_payload: request.with_payload, with_vectors: request.with_vectors };
        let groups = self.gather_one(&route, GroupFieldsRead { groups, filter, fields }, options).await?;
        let lookups = match lookup {
            Some((elsewhere, lookup)) => {
                let mut ids: BTreeSet<PointId> = groups.iter().filter_map(|(id, _)| point_of(id)).collect();
                // Until then no point has such an id, and other nodes may not know them.
                ids.retain(|id| id.as_text().is_none() || self.control.has_data_format_2());
                if elsewhere.collection.created_index != route.collection.created_index {
                    self.take_for_read(&elsewhere, || ids.len() as u64)?;
                }
                self.look_up_groups(elsewhere, lookup, ids, options).await?
            }
            None => HashMap::new(),
        };
        let (memory, mut used) = (route.context.trace.answer_memory(self.memory()), HashSet::new());
        let groups = groups.into_iter().map(|(id, hits)| {
            let lookup = point_of(&id).and_then(|point| lookups.get(&point));
            // Many groups may spell the same UUID.
            if let Some(record) = lookup.filter(|record| !used.insert(&record.id)) {
                memory.add_answer(record.memory_bytes())?;
            }
            Ok(Group { id, hits, lookup: lookup.cloned() })
        });
        groups.collect()
    }

    async fn keys_of(
        &self,
        route: &CollectionRoute,
        level: &Level,
        hits: &[ScoredHit],
        grouping: &Grouping,
        options: ReadOptions,
    ) -> Result<Keys, Error> {
        let (count, filter) = (hits.len(), level.passed()?);
        let mut keyed = Vec::new();
        for chunk in hits.chunks(KEYS_POINTS_MAX) {
            let read = KeysRead { hits: chunk.to_vec(), filter: filter.clone(), path: grouping.path.clone() };
            keyed.extend(self.gather_one(route, read, options).await?);
        }
        Ok(Keys { hits: keyed, count })
    }

    async fn look_up_groups(
        &self,
        route: CollectionRoute,
        lookup: WithLookup,
        ids: BTreeSet<PointId>,
        options: ReadOptions,
    ) -> Result<HashMap<PointId, Record>, Error> {
        let route = self.barrier(route, options).await?;
        let ids = ids.into_iter().collect();
        let (with_payload, with_vectors) = (lookup.with_payload, lookup.with_vectors);
        let records = self.gather_one(&route, RecordsRead { ids, with_payload, with_vectors }, options).await?;
        Ok(records.into_iter().map(|record| (record.id.clone(), record)).collect())
    }
}

/// Whether an index tells which points have other values than those of some groups.
fn is_indexed(route: &CollectionRoute, path: &Path) -> bool {
    match route.collection.config.field_indexes.get(path).map(|schema| &schema.kind) {
        Some(FieldIndexKind::Keyword(_) | FieldIndexKind::Uuid) => true,
        Some(FieldIndexKind::Integer(params)) => params.lookup != Some(false),
        _ => false,
    }
}

fn has_rerank(level: &QueryLevel) -> bool {
    matches!(level.ranking, Ranking::Rerank(_)) || level.prefetch.iter().any(has_rerank)
}

/// The group's id as a point's id, if it is one.
fn point_of(id: &GroupId) -> Option<PointId> {
    match id {
        GroupId::Unsigned(num) => Some(PointId::Num(*num)),
        GroupId::Negative(_) => None,
        GroupId::Text(text) => PointId::from_text(text).ok(),
    }
}

/// Returns the IDs of groups as signed integers, texts, and integers that are too large for a `match` condition.
fn values_of<'g>(ids: impl Iterator<Item = &'g GroupId>) -> (Vec<i64>, Vec<String>, Vec<u64>) {
    let (mut integers, mut texts, mut large) = (Vec::new(), Vec::new(), Vec::new());
    for id in ids {
        match id {
            GroupId::Negative(value) => integers.push(*value),
            GroupId::Unsigned(value) => match i64::try_from(*value) {
                Ok(value) => integers.push(value),
                Err(_) => large.push(*value),
            },
            GroupId::Text(text) => texts.push(text.clone()),
        }
    }
    (integers, texts, large)
}

fn matching(path: &Path, operand: Match) -> Condition {
    Condition::Field(FieldCondition { key: path.clone(), predicates: vec![Predicate::Match(operand)] })
}

/// Returns a filter that the points of these groups pass. Others may pass it too.
fn in_groups<'g>(path: &Path, ids: impl Iterator<Item = &'g GroupId>) -> Filter {
    /// Each range is tested on each payload, so neighboring IDs share one if there are more.
    const RANGES_MAX: usize = 256;
    let (integers, texts, mut large) = values_of(ids);
    let mut should = vec![matching(path, Match::AnyInteger(integers)), matching(path, Match::AnyKeyword(texts))];
    large.sort_unstable();
    should.extend(large.chunks(large.len().div_ceil(RANGES_MAX).max(1)).map(|ids| {
        let [gte, lte] = [ids.first(), ids.last()].map(|id| id.map(|id| Number::Integer((*id).into())));
        let range = Range { gte, lte, gt: None, lt: None };
        Condition::Field(FieldCondition { key: path.clone(), predicates: vec![Predicate::Range(range)] })
    }));
    Filter { should, ..Filter::default() }
}

/// All points whose field has a value that is none of these groups', and some others.
fn outside_groups<'g>(path: &Path, ids: impl Iterator<Item = &'g GroupId>) -> Filter {
    let (integers, texts, _) = values_of(ids);
    let others = vec![matching(path, Match::ExceptInteger(integers)), matching(path, Match::ExceptKeyword(texts))];
    Filter { must: others, ..Filter::default() }
}

struct Keys {
    hits: Keyed,
    /// Number of hits, including those without a group.
    count: usize,
}

struct Grouping {
    path: Path,
    group_count: usize,
    group_size: usize,
}

impl Grouping {
    /// Returns the number of hits if all groups are full.
    fn hit_count(&self) -> usize {
        self.group_count.saturating_mul(self.group_size)
    }

    /// The groups of `hits` in the order of their best hits.
    fn groups(&self, hits: &Keyed) -> Result<Vec<HitsOfGroup>, Refusal> {
        let mut places: HashMap<&GroupId, usize> = HashMap::new();
        let (mut groups, mut seen) = (Vec::<HitsOfGroup>::new(), HashSet::new());
        for (hit, ids) in hits {
            for id in ids {
                // A point may be in thousands of groups.
                quiver_meter::poll()?;
                let next = groups.len();
                let place = *places.entry(id).or_insert(next);
                if place == next && next < self.group_count {
                    groups.push((id.clone(), Vec::new()));
                }
                if let Some((_, members)) = groups.get_mut(place) {
                    self.add(members, &mut seen, (id, hit));
                }
            }
        }
        Ok(groups)
    }

    /// As [`Grouping::groups`], without those that are known.
    fn others(&self, mut hits: Keyed, known: &[HitsOfGroup]) -> Result<Vec<HitsOfGroup>, Refusal> {
        let known: HashSet<&GroupId> = known.iter().map(|(id, _)| id).collect();
        hits.iter_mut().for_each(|(_, ids)| ids.retain(|id| !known.contains(id)));
        self.groups(&hits)
    }

    /// Replaces the hits of the groups `short` by those among `hits`, which are all in one of these groups.
    fn fill(&self, groups: &mut [HitsOfGroup], short: &[GroupId], hits: &Keyed) -> Result<(), Refusal> {
        let short: HashSet<&GroupId> = short.iter().collect();
        let (mut members_of, mut seen) = (HashMap::<&GroupId, Vec<ScoredHit>>::new(), HashSet::new());
        for (hit, ids) in hits {
            for id in ids.iter().filter(|id| short.contains(id)) {
                quiver_meter::poll()?;
                self.add(members_of.entry(id).or_default(), &mut seen, (id, hit));
            }
        }
        for (id, members) in groups {
            // Keeps the earlier hits if points have left the group since.
            if let Some(found) = members_of.remove(id).filter(|found| found.len() > members.len()) {
                *members = found;
            }
        }
        Ok(())
    }

    /// Adds a hit, unless the group is full or has its id: with `order_by` a point may occur more than once, and an id may be
    /// under several shard keys.
    fn add<'a>(
        &self,
        members: &mut Vec<ScoredHit>,
        seen: &mut HashSet<(&'a GroupId, (&'a PointId, usize))>,
        (group, hit): (&'a GroupId, &'a ScoredHit),
    ) {
        if members.len() < self.group_size && seen.insert((group, hit.point())) {
            members.push(hit.clone());
        }
    }
}

/// The groups of a point with this payload, each once. None if one of the values is neither a string nor an integer.
fn groups_of(path: &Path, payload: &serde_json::Map<String, Value>) -> Vec<GroupId> {
    let (mut groups, mut seen) = (Vec::new(), HashSet::new());
    let mut take = |value: &Value| -> bool {
        let id = match value {
            Value::String(text) => GroupId::Text(text.clone()),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(value), _) => GroupId::Unsigned(value),
                (None, Some(value)) => GroupId::Negative(value),
                (None, None) => return false,
            },
            _ => return false,
        };
        if seen.insert(id.clone()) {
            groups.push(id);
        }
        true
    };
    // Stops at the first value that cannot be a group id.
    let is_other = path.any(payload, &mut |value| match value {
        Value::Array(elements) => !elements.iter().all(&mut take),
        value => !take(value),
    });
    if is_other { Vec::new() } else { groups }
}

/// Reads the groups of hits from their payloads.
pub struct KeysRead {
    pub hits: Vec<ScoredHit>,
    /// What the hits have passed. The groups of others are not for the caller to see.
    pub filter: Option<Arc<Filter>>,
    pub path: Path,
}

impl FetchRead for KeysRead {
    const WHAT: &'static str = "grouping";
    type Output = Keyed;
    const SHOWS_POINTS: bool = false;

    fn fetch(&self) -> Option<Fetch> {
        // Only the field is kept of a payload. A selector cannot name a single element of a list, so that is kept whole.
        let steps = self.path.rest.iter().take_while(|step| !matches!(step, Segment::Index(_)));
        let field = Path { first: self.path.first.clone(), rest: steps.cloned().collect() };
        let with_payload = PayloadSelector::Include(vec![field]);
        let fields = ResultFields { with_payload, with_vectors: VectorSelector::None };
        fields.fetch(&self.hits, self.filter.as_ref())
    }

    fn finish(&self, found: FetchedPoints, stop: &Stop) -> Result<Keyed, ReadError> {
        // With `order_by` a point may occur more than once.
        let mut known: HashMap<(usize, PointId), Vec<GroupId>> = HashMap::new();
        let groups = |hit: &ScoredHit| {
            let payload = found.at(hit.place, &hit.id)?.payload.as_ref()?.parsed();
            Some(groups_of(&self.path, &payload.0)).filter(|groups| !groups.is_empty())
        };
        let keyed = self.hits.iter().take_while(|_| stop.poll().is_ok()).filter_map(|hit| {
            let groups = match known.entry((hit.place, hit.id.clone())) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(new) => new.insert(groups(hit)?).clone(),
            };
            Some((hit.clone(), groups))
        });
        let keyed = keyed.collect();
        stop.poll()?;
        Ok(keyed)
    }
}

/// Fetches payload and vectors of grouped hits.
pub struct GroupFieldsRead {
    pub groups: Vec<HitsOfGroup>,
    /// What the hits have passed.
    pub filter: Option<Arc<Filter>>,
    pub fields: ResultFields,
}

impl FetchRead for GroupFieldsRead {
    const WHAT: &'static str = "search";
    type Output = Vec<(GroupId, Vec<ScoredPoint>)>;

    fn fetch(&self) -> Option<Fetch> {
        self.fields.fetch(self.groups.iter().flat_map(|(_, hits)| hits), self.filter.as_ref())
    }

    fn result_bytes(&self) -> usize {
        self.groups.iter().map(|(_, hits)| bare_bytes(hits)).sum()
    }

    fn finish(&self, mut found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError> {
        let mut groups = Vec::with_capacity(self.groups.len());
        for (id, hits) in &self.groups {
            groups.push((id.clone(), self.fields.with_fields(hits.clone(), &mut found, stop)?));
        }
        // All hits of a group may have been deleted or changed.
        groups.retain(|(_, hits)| !hits.is_empty());
        Ok(groups)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn groups(payload: Value) -> Vec<GroupId> {
        groups_of(&"k".parse().unwrap(), payload.as_object().unwrap())
    }

    #[test]
    fn only_strings_and_integers_are_group_ids() {
        let text = |text: &str| GroupId::Text(text.to_owned());
        assert_eq!(groups(json!({"k": "a"})), [text("a")]);
        assert_eq!(groups(json!({"k": 7})), [GroupId::Unsigned(7)]);
        assert_eq!(groups(json!({"k": -7})), [GroupId::Negative(-7)]);
        assert_eq!(groups(json!({"k": u64::MAX})), [GroupId::Unsigned(u64::MAX)]);
        assert_eq!(groups(json!({"k": ["a", "b", "a", 1]})), [text("a"), text("b"), GroupId::Unsigned(1)]);
        for dropped in [json!({"k": 1.5}), json!({"k": true}), json!({"k": null}), json!({"k": {}}), json!({"k": []})] {
            assert!(groups(dropped.clone()).is_empty(), "{dropped}");
        }
        assert!(groups(json!({"k": ["a", 1.5]})).is_empty());
        assert!(groups(json!({"other": 1})).is_empty());
    }

    /// It would take ten minutes to compare each element with all others.
    #[test]
    fn an_array_may_have_very_many_group_ids() {
        let elements: Vec<u32> = (0..300_000).collect();
        assert_eq!(groups(json!({"k": elements})).len(), elements.len());
    }

    #[test]
    fn groups_are_in_the_order_of_their_best_hits() {
        let grouping = Grouping { path: "k".parse().unwrap(), group_count: 2, group_size: 2 };
        let hit = |id| ScoredHit::by_id(PointId::Num(id));
        let id = GroupId::Unsigned;
        let hits = vec![
            (hit(1), vec![id(5)]),
            (hit(2), vec![id(6), id(5)]),
            (hit(3), vec![id(7), id(5)]),
            (hit(4), vec![id(6)]),
        ];
        assert_eq!(grouping.groups(&hits).unwrap(), [(id(5), vec![hit(1), hit(2)]), (id(6), vec![hit(2), hit(4)])]);
        // A point that occurs twice is in a group once.
        let twice = vec![(hit(1), vec![id(5)]), (hit(1), vec![id(5)]), (hit(2), vec![id(5)])];
        assert_eq!(grouping.groups(&twice).unwrap(), [(id(5), vec![hit(1), hit(2)])]);
    }

    #[test]
    fn only_groups_that_lack_hits_are_filled() {
        let grouping = Grouping { path: "k".parse().unwrap(), group_count: 2, group_size: 2 };
        let hit = |id| ScoredHit::by_id(PointId::Num(id));
        let id = GroupId::Unsigned;
        let mut groups = vec![(id(5), vec![hit(1), hit(2)]), (id(6), vec![hit(2)])];
        let hits = vec![(hit(2), vec![id(6), id(5)]), (hit(7), vec![id(5), id(6)]), (hit(8), vec![id(6)])];
        grouping.fill(&mut groups, &[id(6)], &hits).unwrap();
        assert_eq!(groups, [(id(5), vec![hit(1), hit(2)]), (id(6), vec![hit(2), hit(7)])]);
    }
}
