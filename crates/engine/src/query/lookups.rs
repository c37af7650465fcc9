//! Looks up the vectors of points that queries search by. All requests of a batch are looked up together, with one read per
//! vector and collection.

use std::collections::{BTreeSet, HashMap};

use quiver_model::query::{LookupFrom, QueryLevel, Ranking, Target};
use quiver_model::{PayloadSelector, PointId, Record, Vector, VectorName, VectorSelector};

use crate::reach::Reach;
use crate::read::RecordsRead;
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions};

/// The points that the requests of a batch search by, and their vectors.
#[derive(Default)]
pub(super) struct Lookups {
    places: Vec<Place>,
    /// Up to the first one that cannot be looked up.
    of_requests: std::vec::IntoIter<Result<Wanted, Error>>,
    /// Points that were looked up in the searched collection. Others have taken the tokens of theirs.
    pub(super) own_count: u64,
}

/// What one request searches by.
pub(super) struct Examples {
    /// In the order in which they are resolved.
    pub(super) vectors: Vec<Vector>,
    /// Those of the searched collection. No level finds them.
    pub(super) excluded: BTreeSet<PointId>,
}

/// A vector of a collection, or of those of its shards that have some keys.
struct Place {
    route: CollectionRoute,
    name: VectorName,
    ids: BTreeSet<PointId>,
    found: HashMap<PointId, Record>,
}

/// The points of one request.
#[derive(Default)]
struct Wanted {
    /// Each with the position of its place.
    points: Vec<(usize, PointId)>,
    excluded: BTreeSet<PointId>,
}

/// Points that are looked up for a caller that may be beyond its rate: what a query costs is known only with their vectors.
const UNPAID_LOOKUPS_MAX: u64 = 16;

/// The places by what requests name them.
type Named<'a> = HashMap<(Option<&'a LookupFrom>, &'a str), usize>;

impl Engine {
    /// Looks up the points that the levels under `roots` rank by.
    pub(super) async fn look_up(
        &self,
        route: &CollectionRoute,
        roots: &[&QueryLevel],
        options: ReadOptions,
    ) -> Result<Lookups, Error> {
        let (mut places, mut named) = (Vec::new(), Named::new());
        let mut of_requests = Vec::with_capacity(roots.len());
        for root in roots {
            let wanted = self.points_of(route, root, (&mut places, &mut named), options).await;
            let is_last = wanted.is_err();
            // Not returned yet: what is wrong with the requests before it is told first.
            of_requests.push(wanted);
            if is_last {
                break;
            }
        }
        let mut own_count = 0;
        for place in &mut places {
            if place.ids.is_empty() {
                continue;
            }
            let count = place.ids.len() as u64;
            match place.route.collection.created_index == route.collection.created_index {
                true => own_count += count,
                false => self.take_for_read(&place.route, || count)?,
            }
            if own_count > UNPAID_LOOKUPS_MAX {
                self.check_for_read(route, own_count)?;
            }
            let with_vectors = VectorSelector::Names(vec![place.name.clone()]);
            let ids = std::mem::take(&mut place.ids).into_iter().collect();
            let read = RecordsRead { ids, with_payload: PayloadSelector::None, with_vectors };
            let records = Box::pin(self.gather_one(&place.route, read, options)).await?;
            // Of several collections the first counts that has the id.
            place.found = records.into_iter().rev().map(|record| (record.id.clone(), record)).collect();
        }
        Ok(Lookups { places, of_requests: of_requests.into_iter(), own_count })
    }

    /// The points of one request. Adds them to their places.
    async fn points_of<'a>(
        &self,
        route: &CollectionRoute,
        root: &'a QueryLevel,
        (places, named): (&mut Vec<Place>, &mut Named<'a>),
        options: ReadOptions,
    ) -> Result<Wanted, Error> {
        let mut wanted = Wanted::default();
        for level in levels(root) {
            if compares_vectors(&level.ranking) {
                route.check_comparable(&level.using)?;
            }
            let ids = point_ids(&level.ranking);
            let from = level.lookup_from.as_ref();
            // A collection that is given must exist, even if nothing is looked up in it.
            if ids.is_empty() && from.is_none() {
                continue;
            }
            let name = from.and_then(|from| from.vector.as_ref()).unwrap_or(&level.using).as_str();
            let known = named.get(&(from, name)).copied();
            let number = match known {
                Some(number) => number,
                None => {
                    let route = Box::pin(self.lookup_place(route, from, options)).await?;
                    places.push(Place { route, name: name.to_owned(), ids: BTreeSet::new(), found: HashMap::new() });
                    named.insert((from, name), places.len() - 1);
                    places.len() - 1
                }
            };
            let Some(place) = places.get_mut(number) else { continue };
            place.ids.extend(ids.iter().cloned());
            if place.route.collection.created_index == route.collection.created_index {
                wanted.excluded.extend(ids.iter().cloned());
            }
            wanted.points.extend(ids.into_iter().map(|id| (number, id)));
        }
        Ok(wanted)
    }

    /// The shards in which points are looked up.
    async fn lookup_place(
        &self,
        route: &CollectionRoute,
        from: Option<&LookupFrom>,
        options: ReadOptions,
    ) -> Result<CollectionRoute, Error> {
        let Some(LookupFrom { collection, shard_keys, .. }) = from else { return Ok(route.clone()) };
        let elsewhere = self
            .lookup_route(&route.context, collection, Reach::of_read(shard_keys), options)
            .await?
            .read_by(shard_keys.as_ref())?;
        self.barrier(elsewhere, options).await
    }
}

impl Lookups {
    /// What the next request searches by.
    pub(super) fn of_next_request(&mut self) -> Result<Examples, Error> {
        let Wanted { points, excluded } = self.of_requests.next().transpose()?.unwrap_or_default();
        let vector = |(number, id): (usize, PointId)| {
            // A short request may name a large vector many times.
            quiver_meter::poll()?;
            self.places.get(number).ok_or(Error::PointNotFound { id: id.clone() }).and_then(|place| place.vector(&id))
        };
        let vectors: Vec<Vector> = points.into_iter().map(vector).collect::<Result<_, _>>()?;
        if vectors.len() > 1 {
            // They are averaged, or copied for a search each.
            quiver_meter::check_room_for_copy()?;
        }
        Ok(Examples { vectors, excluded })
    }
}

impl Place {
    fn vector(&self, id: &PointId) -> Result<Vector, Error> {
        if self.route.context.is_dry_run() {
            return self.route.placeholder(&self.name);
        }
        let record = self.found.get(id).ok_or_else(|| match id {
            PointId::Text(_) => Error::TextNotFound { id: id.clone() },
            _ => Error::PointNotFound { id: id.clone() },
        })?;
        let missing = || match self.route.check_vector(&self.name) {
            Ok(()) => Error::VectorNotFound { id: id.clone(), name: self.name.clone() },
            Err(unknown) => unknown,
        };
        record.vectors.as_ref().and_then(|vectors| vectors.get(&self.name)).cloned().ok_or_else(missing)
    }
}

/// `root` and all levels under it, in the order in which they are resolved.
fn levels(root: &QueryLevel) -> Vec<&QueryLevel> {
    std::iter::once(root).chain(root.prefetch.iter().flat_map(levels)).collect()
}

fn compares_vectors(ranking: &Ranking) -> bool {
    !matches!(
        ranking,
        Ranking::ById
            | Ranking::OrderBy(_)
            | Ranking::Fusion(_)
            | Ranking::Sample
            | Ranking::Formula(_)
            | Ranking::Text { .. }
            | Ranking::Rerank(_)
    )
}

/// Whether [`Engine::look_up`] has anything to read or check for this level or its prefetches. With several collections it checks
/// that their vectors are comparable.
pub(super) fn needs_lookup(route: &CollectionRoute, level: &QueryLevel) -> bool {
    route.several.is_some()
        || level.lookup_from.is_some()
        || !point_ids(&level.ranking).is_empty()
        || level.prefetch.iter().any(|prefetch| needs_lookup(route, prefetch))
}

/// The points that a ranking names by ID, in the order in which they are resolved.
fn point_ids(ranking: &Ranking) -> Vec<PointId> {
    let mut ids = Vec::new();
    let mut add = |target: &Target| {
        if let Target::Point(id) = target {
            ids.push(id.clone());
        }
    };
    match ranking {
        Ranking::Nearest(target) | Ranking::Mmr { target, .. } => add(target),
        Ranking::Recommend { positive, negative, .. } => positive.iter().chain(negative).for_each(add),
        Ranking::Discover { target, context } => {
            let pairs = context.iter().flat_map(|pair| [&pair.positive, &pair.negative]);
            std::iter::once(target).chain(pairs).for_each(add)
        }
        Ranking::Context(context) => context.iter().flat_map(|pair| [&pair.positive, &pair.negative]).for_each(add),
        Ranking::RelevanceFeedback(feedback) => {
            let examples = feedback.feedback.iter().map(|(example, _)| example);
            std::iter::once(&feedback.target).chain(examples).for_each(add)
        }
        _ => {}
    }
    ids
}
