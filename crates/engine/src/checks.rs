//! Validates writes and queries against their collection, and turns writes into log entries. Pure.
//!
//! Invariants:
//! - Every error in a write's vectors is found here, before anything is proposed.
//! - A proposed operation has each id once and vectors by their stored names; its cosine vectors are normalised; a filter by
//!   words comes with the parameters of its text indexes.
//! - What a write changes in one shard is one entry, and so takes effect as a whole, up to `ENTRY_BYTES_MAX` and
//!   [`ENTRY_POINTS_MAX`].
//!
//! What it deliberately does not do: check whether ids exist. Only the shard can, when it applies the entry.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use quiver_cluster::shard_of;
use quiver_control::COMMAND_BYTES_MAX;
use quiver_meter::Refusal;
use quiver_model::PayloadSelector;
use quiver_model::collection::Datatype;
use quiver_model::vector::normalize;
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{
    CollectionConfig, Condition, Filter, Metric, MultiVector, NamedVectors, Point, PointId, PointOp, PointSelector,
    Vector, VectorParams,
};
use quiver_payload::filter::{has_text_conditions, needs_vectors, payload_keys};
use quiver_shard::{
    ENTRY_POINTS_MAX, StoredPoint, TextIndexes, encode_stored_upsert, encode_translated, translate_op_for_log,
};

use crate::Error;
use crate::error_conversions::from_write;
use crate::filter_memory::reserve_for_write;

/// Shards of one collection: each is a group with a log and indexes of its own.
pub const SHARDS_PER_COLLECTION_MAX: u32 = 256;

/// The number of shard keys that a collection may have. Every node keeps a record of each one in memory.
pub const SHARD_KEYS_MAX: usize = 100_000;

/// A larger write to a shard is several entries, unless it is a single point. Ordinary requests stay below: vectors take two to
/// five times as much in JSON, of which a request has 32 MiB by default. Not more, as others wait while an entry is sent, synced and
/// applied (this takes 0.13 s over a network of 1 Gbit/s), and as each replica has several copies of it meanwhile.
const ENTRY_BYTES_MAX: usize = 16 << 20;
/// Ids per entry of an operation by ids: at 17 bytes each about half of [`ENTRY_BYTES_MAX`].
const ENTRY_IDS_MAX: usize = 524_288;

/// Reserves the memory for the copies of a selector that a read makes.
pub(crate) fn check_room_for_selector(selector: &PayloadSelector) -> Result<(), Refusal> {
    const COPIES: usize = 3;
    const STEP_BYTES: usize = 80;
    let (PayloadSelector::Include(paths) | PayloadSelector::Exclude(paths)) = selector else { return Ok(()) };
    let step_count: usize = paths.iter().map(|path| 1 + path.rest.len()).sum();
    quiver_meter::expect((COPIES * STEP_BYTES * step_count) as u64, u64::MAX)
}

/// Returns the text indexes on which the meaning of these filters may depend. Others would only enlarge the log entry with their stopwords.
pub(crate) fn text_indexes_for<'a>(
    config: &CollectionConfig,
    filters: impl IntoIterator<Item = &'a Filter>,
) -> TextIndexes {
    let keys: HashSet<&str> =
        filters.into_iter().filter(|filter| has_text_conditions(filter)).flat_map(payload_keys).collect();
    let mut texts = if keys.is_empty() { TextIndexes::new() } else { config.text_indexes() };
    texts.retain(|(path, _)| keys.contains(path.first.as_str()));
    texts
}

/// Checks the vectors of all points, and names them for the log.
fn check_each<'a>(
    config: &CollectionConfig,
    points: impl ExactSizeIterator<Item = (PointId, &'a mut NamedVectors)>,
) -> Result<(), Error> {
    let has_others = points.len() > 1;
    for (id, vectors) in points {
        check_vectors(config, vectors).map_err(|error| match has_others {
            true => Error::InPoint { id, source: Box::new(error) },
            false => error,
        })?;
        name_for_log(config, vectors);
    }
    Ok(())
}

/// A validated write, split by shard.
#[derive(Debug, Default, PartialEq)]
pub struct WritePlan {
    /// Commands to propose, in order, by the shard's position in the route.
    pub commands: BTreeMap<usize, Vec<Bytes>>,
    /// Ids whose absence is an error, in the request's order.
    pub(crate) must_exist: Vec<PointId>,
    /// Whether a filter or a precondition asks which vectors a point has.
    pub(crate) tests_vectors: bool,
}

impl WritePlan {
    /// Checks `op` against the collection's vectors and splits it over `shard_count` shards.
    pub fn new(config: &CollectionConfig, shard_count: usize, mut op: PointOp) -> Result<WritePlan, Error> {
        let texts = text_indexes_for(config, op.filter());
        reserve_for_write(config, op.filter())?;
        if !texts.is_empty() {
            translate_op_for_log(&mut op, &texts);
        }
        let mut plan = WritePlan { tests_vectors: op.filter().is_some_and(needs_vectors), ..WritePlan::default() };
        match op {
            PointOp::Upsert { mut points, mode, mut update_filter } => {
                check_each(config, points.iter_mut().map(|point| (point.id.clone(), &mut point.vectors)))?;
                for (shard, points) in by_shard(last_wins(points), shard_count, |point| &point.id) {
                    quiver_meter::poll().map_err(from_write)?;
                    let commands = plan.commands.entry(shard).or_default();
                    push_upserts(commands, &texts, (points, mode), &mut update_filter);
                }
            }
            PointOp::UpdateVectors { mut points, mut update_filter } => {
                check_each(config, points.iter_mut().map(|point| (point.id.clone(), &mut point.vectors)))?;
                let points = merged(points);
                plan.must_exist = points.iter().map(|point| point.id.clone()).collect();
                for (shard, points) in by_shard(points, shard_count, |point| &point.id) {
                    quiver_meter::poll().map_err(from_write)?;
                    let commands = plan.commands.entry(shard).or_default();
                    push_updates(commands, &texts, points, &mut update_filter);
                }
            }
            PointOp::DeleteVectors { select, names } => {
                if let Some(name) = names.iter().find(|name| !config.has_vector(name)) {
                    return Err(Error::VectorNameUnknown { name: name.clone() });
                }
                let names = names.iter().map(|name| config.stored_name(name)).collect();
                plan.select(PointOp::DeleteVectors { select, names }, shard_count, &texts)?;
            }
            other => plan.select(other, shard_count, &texts)?,
        }
        plan.checked()
    }

    /// Plans an upsert of distinct points that were read from this collection, and leaves their vectors and payloads unchanged.
    /// The filter must be small and have no text conditions.
    pub fn of_stored(
        config: &CollectionConfig,
        shard_count: usize,
        mut points: Vec<StoredPoint>,
        (mode, update_filter): (UpsertMode, Option<Filter>),
    ) -> Result<WritePlan, Error> {
        points.iter_mut().for_each(|point| name_for_log(config, &mut point.vectors));
        let mut plan = WritePlan::default();
        for (shard, points) in by_shard(points, shard_count, |point| &point.id) {
            push_stored(plan.commands.entry(shard).or_default(), (points, mode), update_filter.as_ref());
        }
        plan.checked()
    }

    fn checked(self) -> Result<WritePlan, Error> {
        match self.commands.values().flatten().map(|command| command.len()).max() {
            Some(bytes) if bytes > COMMAND_BYTES_MAX => Err(Error::TooLarge { bytes, bytes_max: COMMAND_BYTES_MAX }),
            _ => Ok(self),
        }
    }

    /// Sends a change with a selector to the shards of the listed IDs, or to every shard that may have a point that passes its filter.
    fn select(&mut self, mut op: PointOp, shard_count: usize, texts: &TextIndexes) -> Result<(), Error> {
        let must_exist = !matches!(op, PointOp::Delete { .. });
        let Some(select) = op.selector_mut().map(|select| std::mem::replace(select, PointSelector::Ids(Vec::new())))
        else {
            return Ok(());
        };
        // Each shard gets a copy of all the rest. The selector is only lent to the operation, because its filter may be large.
        let mut encoded = |part: &mut PointSelector| {
            quiver_meter::poll().map_err(from_write)?;
            op.selector_mut().into_iter().for_each(|select| std::mem::swap(select, part));
            let command = encode_translated(&op, texts);
            op.selector_mut().into_iter().for_each(|select| std::mem::swap(select, part));
            Ok::<_, Error>(Bytes::from(command))
        };
        match select {
            PointSelector::Ids(ids) => {
                let mut seen = HashSet::with_capacity(ids.len());
                quiver_meter::poll().map_err(from_write)?;
                let ids: Vec<PointId> = ids.into_iter().filter(|id| seen.insert(id.clone())).collect();
                drop(seen);
                for (shard, ids) in by_shard(ids.iter().cloned(), shard_count, |id| id) {
                    for ids in ids.chunks(ENTRY_IDS_MAX) {
                        self.commands.entry(shard).or_default().push(encoded(&mut PointSelector::Ids(ids.to_vec()))?);
                    }
                }
                if must_exist {
                    self.must_exist = ids;
                }
            }
            PointSelector::Filter(mut filter) => {
                let listed = filter.must.iter().position(|condition| matches!(condition, Condition::HasId(_)));
                let Some(Condition::HasId(ids)) = listed.map(|place| filter.must.remove(place)) else {
                    let command = encoded(&mut PointSelector::Filter(filter))?;
                    self.commands = (0..shard_count).map(|shard| (shard, vec![command.clone()])).collect();
                    return Ok(());
                };
                filter.must.push(Condition::HasId(Default::default()));
                let mut part = PointSelector::Filter(filter);
                for (shard, ids) in by_shard(ids, shard_count, |id| id) {
                    for ids in ids.chunks(ENTRY_IDS_MAX) {
                        if let PointSelector::Filter(filter) = &mut part
                            && let Some(listed) = filter.must.last_mut()
                        {
                            *listed = Condition::HasId(ids.iter().cloned().collect());
                        }
                        self.commands.entry(shard).or_default().push(encoded(&mut part)?);
                    }
                }
            }
        }
        Ok(())
    }

    /// The first id that must exist and is among `missing`.
    pub(crate) fn first_missing(&self, missing: &HashSet<PointId>) -> Option<PointId> {
        self.must_exist.iter().find(|id| missing.contains(id)).cloned()
    }
}

/// Replaces the names that clients use by the stored ones of the shards' logs.
pub fn name_for_log(config: &CollectionConfig, vectors: &mut NamedVectors) {
    if !config.dropped_vectors.is_empty() {
        *vectors =
            std::mem::take(vectors).into_iter().map(|(name, vector)| (config.stored_name(&name), vector)).collect();
    }
}

/// Checks vectors to be stored (docs/protocol.md, "Vector validation"), normalises those under Cosine, and rounds them to their
/// datatype.
fn check_vectors(config: &CollectionConfig, vectors: &mut NamedVectors) -> Result<(), Error> {
    for (name, vector) in vectors {
        let params = config.vectors.by_name.get(name);
        let datatype = params.and_then(|params| params.datatype);
        // Bytes are stored unscaled: at length 1 they would round to 0.
        let stores_unscaled = params.is_some_and(VectorParams::stores_unscaled);
        check(config, name, vector, !stores_unscaled)?;
        if let Some(datatype) = datatype.filter(|datatype| *datatype != Datatype::Float32) {
            match vector {
                Vector::Dense(values) => round_to(datatype, name, values)?,
                Vector::Multi(vector) => vector.rows_mut().try_for_each(|row| round_to(datatype, name, row))?,
                Vector::Sparse(_) | Vector::Pending(_) => {}
            }
        }
    }
    Ok(())
}

/// Checks vectors from a snapshot, and leaves them unchanged.
pub fn check_stored(config: &CollectionConfig, vectors: &mut NamedVectors) -> Result<(), Error> {
    for (name, vector) in vectors {
        let is_multi = config.vectors.by_name.get(name).is_some_and(|params| params.is_multi);
        if is_multi && matches!(vector, Vector::Dense(_)) {
            return Err(Error::MultiMismatch);
        }
        check(config, name, vector, false)?;
    }
    Ok(())
}

/// Rounds the numbers as storage does. Those beyond the range of float16 become infinite, which is an error.
fn round_to(datatype: Datatype, name: &str, values: &mut [f32]) -> Result<(), Error> {
    values.iter_mut().for_each(|value| *value = datatype.rounded(*value));
    check_finite(name, values)
}

/// Checks a query vector against the collection, and normalises it for Cosine. A dense vector is accepted as a multivector of
/// one row.
pub(crate) fn check_vector(config: &CollectionConfig, name: &str, vector: &mut Vector) -> Result<(), Error> {
    check(config, name, vector, true)
}

/// As [`check_vector`], without normalising: averages are normalised afterwards.
pub(crate) fn check_shape(config: &CollectionConfig, name: &str, vector: &mut Vector) -> Result<(), Error> {
    check(config, name, vector, false)
}

fn check(config: &CollectionConfig, name: &str, vector: &mut Vector, normalises: bool) -> Result<(), Error> {
    let Some(params) = config.vectors.by_name.get(name) else {
        return match vector {
            _ if config.sparse_vector(name).is_none() => Err(Error::VectorNameUnknown { name: name.to_owned() }),
            Vector::Sparse(sparse) => check_finite(name, sparse.values()),
            Vector::Dense(_) | Vector::Multi(_) | Vector::Pending(_) => Err(Error::SparseMismatch),
        };
    };
    if params.is_multi
        && let Vector::Dense(row) = vector
        && let Some(multi) = MultiVector::new(row.len(), std::mem::take(row))
    {
        *vector = Vector::Multi(multi);
    }
    match vector {
        Vector::Dense(row) => check_row(params, name, row, normalises),
        Vector::Multi(multi) if params.is_multi => {
            multi.rows_mut().try_for_each(|row| check_row(params, name, row, normalises))
        }
        Vector::Multi(_) => Err(Error::MultiMismatch),
        Vector::Sparse(_) | Vector::Pending(_) => Err(Error::SparseMismatch),
    }
}

fn check_row(params: &VectorParams, name: &str, row: &mut [f32], normalises: bool) -> Result<(), Error> {
    if row.len() as u64 != params.dim {
        return Err(Error::WrongDim { want: params.dim as usize, got: row.len() });
    }
    check_finite(name, row)?;
    if params.metric == Metric::Cosine && normalises {
        normalize(row);
    }
    Ok(())
}

fn check_finite(name: &str, values: &[f32]) -> Result<(), Error> {
    // Unlike `all`, this compiles to SIMD instructions.
    match values.iter().fold(true, |all, value| all & value.is_finite()) {
        true => Ok(()),
        false => Err(Error::NotFinite { name: name.to_owned() }),
    }
}

/// Keeps the last of points with equal ids.
fn last_wins(points: Vec<Point>) -> Vec<Point> {
    let mut seen = HashSet::with_capacity(points.len());
    let mut kept: Vec<Point> = points.into_iter().rev().filter(|point| seen.insert(point.id.clone())).collect();
    kept.reverse();
    kept
}

/// Merges updates of equal ids, in the order of first occurrence. Of a vector given twice the later value wins.
fn merged(points: Vec<PointVectors>) -> Vec<PointVectors> {
    let mut places: HashMap<PointId, usize> = HashMap::with_capacity(points.len());
    let mut merged: Vec<PointVectors> = Vec::with_capacity(points.len());
    for point in points {
        let place = *places.entry(point.id.clone()).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(earlier) => earlier.vectors.extend(point.vectors),
            None => merged.push(point),
        }
    }
    merged
}

pub fn by_shard<T>(
    items: impl IntoIterator<Item = T>,
    shard_count: usize,
    id_of: impl Fn(&T) -> &PointId,
) -> BTreeMap<usize, Vec<T>> {
    let mut shards: BTreeMap<usize, Vec<T>> = BTreeMap::new();
    for item in items {
        shards.entry(shard_of(id_of(&item), shard_count)).or_default().push(item);
    }
    shards
}

/// Encodes an upsert, in several entries if one would be too large or have too many points. Their order does not matter: no id
/// occurs twice. The filter is only lent to each of them.
fn push_upserts(
    commands: &mut Vec<Bytes>,
    texts: &TextIndexes,
    (points, mode): (Vec<Point>, UpsertMode),
    filter: &mut Option<Filter>,
) {
    let op = PointOp::Upsert { points, mode, update_filter: filter.take() };
    let command = encode_translated(&op, texts);
    let PointOp::Upsert { points, update_filter, .. } = op else { return };
    *filter = update_filter;
    match pieces(command.len(), points.len(), filter.as_ref()) {
        1 => commands.push(Bytes::from(command)),
        count => {
            split(points, count).into_iter().for_each(|points| push_upserts(commands, texts, (points, mode), filter))
        }
    }
}

/// This does the same as [`push_upserts`] for points whose payloads are text.
fn push_stored(commands: &mut Vec<Bytes>, (points, mode): (Vec<StoredPoint>, UpsertMode), filter: Option<&Filter>) {
    match pieces(points.iter().map(StoredPoint::bytes).sum(), points.len(), None) {
        1 => commands.push(Bytes::from(encode_stored_upsert(&points, mode, filter))),
        count => split(points, count).into_iter().for_each(|points| push_stored(commands, (points, mode), filter)),
    }
}

/// As [`push_upserts`], for changes of vectors.
fn push_updates(
    commands: &mut Vec<Bytes>,
    texts: &TextIndexes,
    points: Vec<PointVectors>,
    filter: &mut Option<Filter>,
) {
    let op = PointOp::UpdateVectors { points, update_filter: filter.take() };
    let command = encode_translated(&op, texts);
    let PointOp::UpdateVectors { points, update_filter } = op else { return };
    *filter = update_filter;
    match pieces(command.len(), points.len(), filter.as_ref()) {
        1 => commands.push(Bytes::from(command)),
        count => split(points, count).into_iter().for_each(|points| push_updates(commands, texts, points, filter)),
    }
}

/// The number of entries into which one of this size and number of points is split. Each of them gets the filter.
fn pieces(size_bytes: usize, point_count: usize, filter: Option<&Filter>) -> usize {
    // Many copies of a large filter would take far more memory than the request.
    let is_repeatable =
        |filter: &Filter| postcard::to_vec(filter).is_ok_and(|bytes| bytes.len() <= ENTRY_BYTES_MAX / 2);
    let count = size_bytes.div_ceil(ENTRY_BYTES_MAX).max(point_count.div_ceil(ENTRY_POINTS_MAX));
    match count > 1 && filter.is_none_or(is_repeatable) {
        true => count.min(point_count).max(1),
        false => 1,
    }
}

/// `items` in `count` runs of nearly equal length, in order. `count` is 1 to the number of items.
fn split<T>(items: Vec<T>, count: usize) -> Vec<Vec<T>> {
    let length = items.len().div_ceil(count);
    let mut items = items.into_iter();
    let runs = std::iter::from_fn(|| {
        let run: Vec<T> = items.by_ref().take(length).collect();
        (!run.is_empty()).then_some(run)
    });
    runs.collect()
}

#[cfg(test)]
#[path = "checks_tests.rs"]
mod tests;
