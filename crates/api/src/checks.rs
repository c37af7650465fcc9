//! Validation that REST and gRPC share while they convert a request to the model (docs/protocol.md, "Validation errors").
//!
//! A conversion goes through the whole request and records every error in [`ValidationErrors`].
//! [`ValidationErrors::finish`] then returns one error: all failed fields together (422), else the first other error
//! (400, 501). Functions here return [`Checked`]: `Err(Invalid)` means that the reason has been recorded.
//!
//! Whatever depends on the collection (vector names, dimensions, finite numbers) is checked by the service.

use std::collections::HashSet;
use std::fmt;
use std::time::{Duration, Instant};

use quiver_model::collection::{
    CollectionConfig, CollectionConfigDiff, CollectionName, DIM_MAX, DIM_MIN, Datatype, HNSW_EF_CONSTRUCT_MAX,
    HNSW_M_MAX, HnswConfigDiff, NAME_SEPARATOR, NameError, NewVector, OptimizersConfigDiff, QuantizationConfig,
    ScalarQuantization, ShardKey, SparseVectorParams, StrictModeConfig, VectorParams, WalConfigDiff,
};
use quiver_model::datetime::Timestamp;
use quiver_model::filter::{FieldCondition, MinShould, Predicate};
use quiver_model::geo::{GeoError, GeoPoint, GeoPolygon, GeoRadius};
use quiver_model::payload::{PAYLOAD_DEPTH_MAX, Segment, depth_of};
use quiver_model::{Condition, Filter, MultiVector, NamedVectors, Path, Payload, SparseVector, Vector};
use quiver_service::{PointCopy, SHARDS_PER_COLLECTION_MAX};
use serde_json::{Map, Value};

use crate::inference::{Models, Purpose};
use crate::reserved_key;
use crate::status::{ApiError, Failure};

/// Levels of nested filters. Evaluation recurses once per level.
pub const FILTER_DEPTH_MAX: usize = 32;
/// Levels of nested prefetches.
pub const PREFETCH_DEPTH_MAX: usize = 64;
/// A vector's name, bytes.
pub const VECTOR_NAME_BYTES_MAX: usize = 200;
/// A century, in seconds. Longer timeouts count as this one, as the clock may not reach so far.
const TIMEOUT_MAX_S: u64 = 100 * 365 * 24 * 3_600;

/// The `place` of gRPC's fields in error texts.
pub const GRPC_BODY: &str = "body";

/// The value is invalid, and the reason has been recorded in [`ValidationErrors`].
#[derive(Debug)]
pub struct Invalid(());

/// A valid value, or a marker that the error has been recorded.
pub type Checked<T> = Result<T, Invalid>;

/// The errors found in a request so far.
#[derive(Debug, Default)]
pub struct ValidationErrors {
    failures: Vec<Failure>,
    other: Option<RequestError>,
    models: Models,
}

/// An error that is not about one field.
#[derive(Debug)]
enum RequestError {
    Error(ApiError),
    /// A text that cannot be parsed. Each transport has its own prefix for it.
    Malformed(String),
}

impl ValidationErrors {
    /// No errors yet.
    pub fn new() -> ValidationErrors {
        ValidationErrors::default()
    }

    /// The models that turn the request's texts into vectors.
    pub fn models(&mut self) -> &mut Models {
        &mut self.models
    }

    /// Records a failed field.
    pub fn invalid<T>(&mut self, at: At<'_>, message: impl Into<String>) -> Checked<T> {
        self.failures.push(Failure::new(at.to_string(), message));
        Err(Invalid(()))
    }

    /// Records an error that is not about one field. Only the first one is reported, and only if no field failed.
    pub fn add<T>(&mut self, error: ApiError) -> Checked<T> {
        self.other.get_or_insert(RequestError::Error(error));
        Err(Invalid(()))
    }

    /// Like [`ValidationErrors::add`], for a text that cannot be parsed, such as a path or a datetime.
    pub fn malformed<T>(&mut self, what: impl fmt::Display) -> Checked<T> {
        self.other.get_or_insert_with(|| RequestError::Malformed(what.to_string()));
        Err(Invalid(()))
    }

    /// Records the use of a feature of the protocol that Quiver does not have.
    pub fn unimplemented<T>(&mut self, what: impl fmt::Display) -> Checked<T> {
        self.add(ApiError::unimplemented(what))
    }

    /// Refuses a request that has the unsupported field `what`.
    pub fn unsupported<T>(&mut self, given: &Option<T>, what: impl fmt::Display) -> Checked<()> {
        match given {
            None => Ok(()),
            Some(_) => self.unimplemented(what),
        }
    }

    /// `value` if there were no errors, else the one error to answer with. `place` is `JSON body`, [`GRPC_BODY`],
    /// `query parameters` or `path parameters`.
    pub fn finish<T>(self, place: &str, value: Checked<T>) -> Result<T, ApiError> {
        match (self.into_error(place), value) {
            (Some(error), _) => Err(error),
            (None, Ok(value)) => Ok(value),
            (None, Err(Invalid(()))) => Err(ApiError::bad_request("the request was refused")),
        }
    }

    /// Apart from [`ValidationErrors::finish`], which is compiled for each type of value.
    fn into_error(self, place: &str) -> Option<ApiError> {
        if let Err(refusal) = quiver_meter::poll() {
            return Some(refusal.into());
        }
        if !self.failures.is_empty() {
            // The text of the error takes as much memory again, twice.
            if let Err(refusal) =
                quiver_meter::check_room_for(2 * self.failures.iter().map(Failure::bytes).sum::<u64>())
            {
                return Some(refusal.into());
            }
            return Some(ApiError::validation(place, &self.failures));
        }
        Some(match self.other? {
            RequestError::Error(error) => error,
            RequestError::Malformed(what) if place == GRPC_BODY => ApiError::wrong_input(what),
            RequestError::Malformed(what) => ApiError::malformed(format_args!("Format error in {place}: {what}")),
        })
    }
}

/// Converts a part of a request. Fails with the one error to answer with; for `place` see [`ValidationErrors::finish`].
pub fn checked<T>(place: &str, convert: impl FnOnce(&mut ValidationErrors) -> Checked<T>) -> Result<T, ApiError> {
    let mut errors = ValidationErrors::new();
    let value = convert(&mut errors);
    errors.finish(place, value)
}

/// Converts every item, also after an invalid one, so that all errors are reported together.
pub fn each<T, U>(
    items: impl IntoIterator<Item = T>,
    mut convert: impl FnMut(usize, T) -> Checked<U>,
) -> Checked<Vec<U>> {
    let items = items.into_iter();
    let mut converted = Vec::with_capacity(items.size_hint().0);
    let mut outcome = Ok(());
    for (i, item) in items.enumerate() {
        // The reason is recorded in the request's account.
        quiver_meter::poll().map_err(|_| Invalid(()))?;
        match convert(i, item) {
            Ok(item) => converted.push(item),
            Err(invalid) => outcome = Err(invalid),
        }
    }
    outcome.map(|()| converted)
}

/// The path of a field in a request, printed as `points[0].vector.?.indices`. Built without allocating.
#[derive(Clone, Copy, Debug)]
pub enum At<'a> {
    /// The request itself.
    Root,
    /// A named field.
    Field(&'a At<'a>, &'static str),
    /// An element of a list.
    Item(&'a At<'a>, usize),
    /// A member of a map with user-defined keys.
    Member(&'a At<'a>),
}

impl<'a> At<'a> {
    /// The field `name` of this object.
    pub fn field(&'a self, name: &'static str) -> At<'a> {
        At::Field(self, name)
    }
    /// The element at `index` of this list.
    pub fn item(&'a self, index: usize) -> At<'a> {
        At::Item(self, index)
    }
    /// A member of this map.
    pub fn member(&'a self) -> At<'a> {
        At::Member(self)
    }
}

impl fmt::Display for At<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (parent, name) = match self {
            At::Root => return Ok(()),
            At::Item(parent, index) => return write!(f, "{parent}[{index}]"),
            At::Field(parent, name) => (parent, *name),
            At::Member(parent) => (parent, "?"),
        };
        match parent {
            At::Root => f.write_str(name),
            _ => write!(f, "{parent}.{name}"),
        }
    }
}

/// Else `value V invalid, must be MIN or larger`.
pub fn at_least<T: PartialOrd + fmt::Debug>(errors: &mut ValidationErrors, at: At<'_>, value: T, min: T) -> Checked<T> {
    if value >= min {
        return Ok(value);
    }
    errors.invalid(at, format!("value {value:?} invalid, must be {min:?} or larger"))
}

/// A copy of points from one shard key to another.
pub fn point_copy(
    errors: &mut ValidationErrors,
    at: At<'_>,
    (from, to): (ShardKey, ShardKey),
    filter: Option<Filter>,
) -> Checked<PointCopy> {
    match from == to {
        true => errors.invalid(at.field("to_shard_key"), "must be different from from_shard_key"),
        false => Ok(PointCopy { from, to, filter }),
    }
}

/// Else `value V invalid, must be MAX or smaller`.
pub fn at_most<T: PartialOrd + fmt::Debug>(errors: &mut ValidationErrors, at: At<'_>, value: T, max: T) -> Checked<T> {
    if value <= max {
        return Ok(value);
    }
    errors.invalid(at, format!("value {value:?} invalid, must be {max:?} or smaller"))
}

/// Else `value V invalid, must be from MIN to MAX`.
pub fn within<T: PartialOrd + fmt::Debug>(
    errors: &mut ValidationErrors,
    at: At<'_>,
    value: T,
    min: T,
    max: T,
) -> Checked<T> {
    if value >= min && value <= max {
        return Ok(value);
    }
    errors.invalid(at, format!("value {value:?} invalid, must be from {min:?} to {max:?}"))
}

/// A quantization: its `quantile` is from 0.5 to 1.
pub fn quantization(errors: &mut ValidationErrors, at: At<'_>, config: Option<&QuantizationConfig>) -> Checked<()> {
    match config {
        Some(QuantizationConfig::Scalar(ScalarQuantization { quantile: Some(quantile), .. })) => {
            within(errors, at.field("quantile"), *quantile, 0.5, 1.0).map(drop)
        }
        _ => Ok(()),
    }
}

/// A number of results: at least 1, without an upper limit.
pub fn limit(errors: &mut ValidationErrors, at: At<'_>, value: u64) -> Checked<usize> {
    at_least(errors, at, value, 1).map(count_from_u64)
}

/// `value`, or `usize::MAX` if it does not fit.
pub fn count_from_u64(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// `timeout_s` seconds (at least 1) after `started`. `None` if not given.
pub fn deadline(
    errors: &mut ValidationErrors,
    at: At<'_>,
    started: Instant,
    timeout_s: Option<u64>,
) -> Checked<Option<Instant>> {
    match timeout_s {
        None => Ok(None),
        Some(timeout_s) => {
            let timeout_s = at_least(errors, at, timeout_s, 1)?.min(TIMEOUT_MAX_S);
            Ok(started.checked_add(Duration::from_secs(timeout_s)))
        }
    }
}

/// The name of a new collection or alias.
pub fn name(errors: &mut ValidationErrors, at: At<'_>, text: &str) -> Checked<CollectionName> {
    if text == "." || text == ".." {
        // Clients and proxies resolve these segments of a URL, so the collection could not be reached.
        return errors.invalid(at, format!("value {text:?} invalid, must not be a relative path"));
    }
    name_length(errors, at, text)?;
    let forbidden = |error| match error {
        NameError::Character(c) => format!("collection name cannot contain {c:?} character"),
        NameError::Length { .. } => error.to_string(),
    };
    CollectionName::new(text).or_else(|error| errors.invalid(at, forbidden(error)))
}

/// The name of an existing collection or alias, or a list of them. Only lengths are checked; unknown names are answered with 404 later.
pub fn known_name(errors: &mut ValidationErrors, at: At<'_>, text: &str) -> Checked<()> {
    text.split(NAME_SEPARATOR).try_for_each(|name| name_length(errors, at, name))
}

fn name_length(errors: &mut ValidationErrors, at: At<'_>, text: &str) -> Checked<()> {
    match CollectionName::new(text) {
        Err(NameError::Length { max, .. }) => {
            errors.invalid(at, format!("value {text:?} invalid, must be from 1 to {max} characters"))
        }
        _ => Ok(()),
    }
}

/// The name of a new vector.
pub fn vector_name(errors: &mut ValidationErrors, at: At<'_>, text: &str) -> Checked<()> {
    if text == "." || text == ".." {
        return errors.invalid(at, format!("value {text:?} invalid, must not be a relative path"));
    }
    if text.len() > VECTOR_NAME_BYTES_MAX {
        let message = format!("value {text:?} invalid, must be at most {VECTOR_NAME_BYTES_MAX} bytes long");
        return errors.invalid(at, message);
    }
    match CollectionName::new(text) {
        Err(NameError::Character(c)) => errors.invalid(at, format!("vector name cannot contain {c:?} character")),
        // The empty name is the unnamed vector.
        Ok(_) | Err(NameError::Length { .. }) => Ok(()),
    }
}

/// A payload path.
pub fn path(errors: &mut ValidationErrors, text: &str) -> Checked<Path> {
    if let Ok(path) = text.parse() {
        return Ok(path);
    }
    let advice = match text.chars().all(|c| c.is_alphanumeric() || "_-.[]\"".contains(c)) {
        true => "",
        false => ": a key with characters other than letters, digits, _ and - must be in double quotes",
    };
    errors.malformed(format_args!("Invalid JSON path: `{text}`{advice}"))
}

/// A dense vector. A query's may be empty here: the service checks dimensions.
pub fn dense(errors: &mut ValidationErrors, at: At<'_>, values: Vec<f32>, purpose: Purpose) -> Checked<Vector> {
    if values.is_empty() && purpose == Purpose::Store {
        return errors.invalid(at, "dense vector must not be empty");
    }
    Ok(Vector::Dense(values))
}

/// A multivector: rows of one length, none of them empty. `values` has the concatenated rows.
pub fn multi(errors: &mut ValidationErrors, at: At<'_>, values: Vec<f32>, row_lengths: &[usize]) -> Checked<Vector> {
    let first = row_lengths.first().copied().unwrap_or(0);
    if first == 0 || row_lengths.contains(&0) {
        return errors.invalid(at.field("data"), "all vectors must be non-empty");
    }
    if let Some(length) = row_lengths.iter().find(|length| **length != first) {
        let message = format!("all vectors must have the same dimension, found vector with dimension {length}");
        return errors.invalid(at.field("data"), message);
    }
    match MultiVector::new(first, values) {
        Some(vector) => Ok(Vector::Multi(vector)),
        None => errors.invalid(at.field("data"), "the number of values is not a multiple of the vector dimension"),
    }
}

/// A multivector given as concatenated rows and their number.
pub fn flat_multi(errors: &mut ValidationErrors, at: At<'_>, values: Vec<f32>, row_count: u32) -> Checked<Vector> {
    let row_count = row_count as usize;
    if row_count == 0 || values.is_empty() || !values.len().is_multiple_of(row_count) {
        let message = format!("{} values cannot be split into {row_count} vectors of the same dimension", values.len());
        return errors.invalid(at.field("data"), message);
    }
    let row_lengths = vec![values.len() / row_count; row_count];
    multi(errors, at, values, &row_lengths)
}

/// A sparse vector: distinct indices with one value each.
pub fn sparse(errors: &mut ValidationErrors, at: At<'_>, indices: Vec<u32>, values: Vec<f32>) -> Checked<Vector> {
    let (index_count, value_count) = (indices.len(), values.len());
    let distinct: HashSet<u32> = indices.iter().copied().collect();
    let is_unique = if distinct.len() == index_count {
        Ok(())
    } else {
        errors.invalid(at.field("indices"), "Validation error: must be unique [{}]")
    };
    let is_even = if value_count == index_count {
        Ok(())
    } else {
        errors.invalid(at.field("values"), "Validation error: must be the same length as indices [{}]")
    };
    is_unique.and(is_even)?;
    match SparseVector::new(indices.into_iter().zip(values).collect()) {
        Some(vector) => Ok(Vector::Sparse(vector)),
        None => errors.invalid(at.field("indices"), "Validation error: must be unique [{}]"),
    }
}

/// The new vectors of one point: at least one.
pub fn vectors_to_update(errors: &mut ValidationErrors, at: At<'_>, vectors: &NamedVectors) -> Checked<()> {
    if vectors.is_empty() {
        return errors.invalid(at, "must specify vectors to update for point");
    }
    Ok(())
}

/// A payload to set at `key`: together at most [`PAYLOAD_DEPTH_MAX`] levels deep.
pub fn payload(errors: &mut ValidationErrors, members: Map<String, Value>, key: Option<&Path>) -> Checked<Payload> {
    let deepest = members.values().map(depth_of).max().unwrap_or(0);
    let depth = 1 + deepest + key.map_or(0, |key| 1 + key.rest.len());
    if depth > PAYLOAD_DEPTH_MAX {
        let text = format!("a payload may be {PAYLOAD_DEPTH_MAX} levels deep, this one is {depth}");
        return errors.add(ApiError::wrong_input(text));
    }
    if let Some(key) = key {
        let rest = key.rest.iter().filter_map(|step| if let Segment::Key(name) = step { Some(name) } else { None });
        rest.chain([&key.first]).try_for_each(|name| reserved_key::check(errors, name))?;
    }
    Ok(Payload(members))
}

/// The nesting `depth` of a filter; the outermost has 1.
pub fn filter_depth(errors: &mut ValidationErrors, depth: usize) -> Checked<()> {
    if depth > FILTER_DEPTH_MAX {
        let text = format!("filters nest deeper than {FILTER_DEPTH_MAX} levels");
        return errors.add(ApiError::wrong_input(text));
    }
    Ok(())
}

/// A field condition; at least one predicate.
pub fn field_condition(
    errors: &mut ValidationErrors,
    at: At<'_>,
    key: &str,
    predicates: Vec<Predicate>,
) -> Checked<Condition> {
    if predicates.is_empty() {
        return errors.invalid(at, "At least one field condition must be specified");
    }
    let key = path(errors, key)?;
    Ok(Condition::Field(FieldCondition { key, predicates }))
}

/// The clause `min_should` at the path `at`.
pub fn min_should(
    errors: &mut ValidationErrors,
    at: At<'_>,
    conditions: Vec<Condition>,
    min_count: u64,
) -> Checked<MinShould> {
    if min_count == 0 {
        return errors.invalid(at.field("min_count"), "min_count must be greater than 0");
    }
    Ok(MinShould { conditions, min_count: count_from_u64(min_count) })
}

/// The condition `slice` at the path `at`.
pub fn slice(errors: &mut ValidationErrors, at: At<'_>, total: u64, index: u64) -> Checked<Condition> {
    if total == 0 {
        return errors.malformed("slice: `total` must be 1 or larger");
    }
    at_most(errors, at.field("index"), index, total - 1)?;
    Ok(Condition::Slice { total, index })
}

/// A datetime bound.
pub fn datetime(errors: &mut ValidationErrors, text: &str) -> Checked<Timestamp> {
    match Timestamp::parse(text) {
        Some(timestamp) => Ok(timestamp),
        None if text.trim().parse::<f64>().is_ok() => {
            errors.malformed(format_args!("`{text}` is not a datetime, and a number must not be quoted"))
        }
        None => {
            let forms = "2026-01-31T12:00:00Z, 2026-01-31 12:00 or 2026-01-31, in UTC unless it has a zone";
            errors.malformed(format_args!("`{text}` is not a datetime, which is written as {forms}"))
        }
    }
}

/// A point on the globe.
pub fn geo_point(errors: &mut ValidationErrors, at: At<'_>, lon: f64, lat: f64) -> Checked<GeoPoint> {
    GeoPoint::new(lon, lat).or_else(|error| geo_invalid(errors, at, error))
}

/// The predicate `geo_radius` at the path `at`.
pub fn geo_radius(errors: &mut ValidationErrors, at: At<'_>, center: GeoPoint, radius_m: f64) -> Checked<GeoRadius> {
    let radius_m = at_least(errors, at.field("radius"), radius_m, 0.0)?;
    Ok(GeoRadius { center, radius_m })
}

/// The predicate `geo_polygon` at the path `at`.
pub fn geo_polygon(
    errors: &mut ValidationErrors,
    at: At<'_>,
    exterior: Vec<GeoPoint>,
    interiors: Vec<Vec<GeoPoint>>,
) -> Checked<GeoPolygon> {
    GeoPolygon::new(exterior, interiors).or_else(|error| geo_invalid(errors, at, error))
}

fn geo_invalid<T>(errors: &mut ValidationErrors, at: At<'_>, error: GeoError) -> Checked<T> {
    errors.invalid(at, error.to_string())
}

/// The nesting `depth` of prefetches.
pub fn prefetch_depth(errors: &mut ValidationErrors, depth: usize) -> Checked<()> {
    if depth > PREFETCH_DEPTH_MAX {
        let text = format!("prefetches depth {depth} exceeds max depth {PREFETCH_DEPTH_MAX}");
        return errors.add(ApiError::bad_request(text));
    }
    Ok(())
}

/// The `ef` of a search: at least 1.
pub fn hnsw_ef(errors: &mut ValidationErrors, at: At<'_>, ef: Option<u64>) -> Checked<Option<usize>> {
    ef.map(|ef| at_least(errors, at, ef, 1).map(count_from_u64)).transpose()
}

/// Else `Bad request: Empty update request`.
pub fn not_empty<T>(errors: &mut ValidationErrors, items: &[T]) -> Checked<()> {
    match items {
        [] => errors.add(ApiError::bad_request("Empty update request")),
        _ => Ok(()),
    }
}

/// The settings of a new collection.
pub fn collection_config(errors: &mut ValidationErrors, config: &CollectionConfig) -> Checked<()> {
    let root = At::Root;
    let vectors = root.field("vectors");
    let mut checks = vec![
        hnsw_config(errors, root.field("hnsw_config"), &config.hnsw),
        optimizers_config(errors, root.field("optimizers_config"), &config.optimizers),
        wal_config(errors, root.field("wal_config"), &config.wal),
        within(errors, root.field("shard_number"), config.shard_number, 1, SHARDS_PER_COLLECTION_MAX).map(drop),
        at_least(errors, root.field("replication_factor"), config.replication_factor, 1).map(drop),
        at_least(errors, root.field("write_consistency_factor"), config.write_consistency_factor, 1).map(drop),
    ];
    let sparse_vectors = root.field("sparse_vectors");
    for (name, params) in config.sparse_vectors.iter().flatten() {
        checks.push(sparse_name(errors, sparse_vectors.member(), config, name));
        checks.push(sparse_params(errors, sparse_vectors.member(), params));
    }
    for (name, params) in &config.vectors.by_name {
        let at = if config.vectors.is_single { vectors } else { vectors.member() };
        checks.push(vector_name(errors, at, name));
        checks.push(vector_params(errors, at, params));
    }
    checks.into_iter().collect()
}

/// The limits of strict mode. A limit of 0 would refuse every request, and is itself refused.
pub fn strict_mode(errors: &mut ValidationErrors, at: At<'_>, config: &StrictModeConfig) -> Checked<()> {
    let limits = [
        ("max_query_limit", config.max_query_limit),
        ("max_timeout", config.max_timeout),
        ("max_collection_vector_size_bytes", config.max_collection_vector_size_bytes),
        ("read_rate_limit", config.read_rate_limit),
        ("write_rate_limit", config.write_rate_limit),
        ("max_points_count", config.max_points_count),
    ];
    let mut checks: Vec<Checked<()>> = Vec::new();
    for (name, limit) in limits {
        checks.extend(limit.map(|limit| at_least(errors, at.field(name), limit, 1).map(drop)));
    }
    if let Some(percent) = config.max_resident_memory_percent {
        checks.push(within(errors, at.field("max_resident_memory_percent"), percent, 1, 100).map(drop));
    }
    let names = config.multivector_config.iter().flat_map(|limits| limits.keys());
    let names = names.chain(config.sparse_config.iter().flat_map(|limits| limits.keys()));
    checks.extend(names.map(|name| reserved_key::check(errors, name)));
    let (rows, lengths) = (at.field("multivector_config"), at.field("sparse_config"));
    let (rows, lengths) = (rows.member(), lengths.member());
    for limit in config.multivector_config.iter().flatten().filter_map(|(_, limits)| limits.max_vectors) {
        checks.push(at_least(errors, rows.field("max_vectors"), limit, 1).map(drop));
    }
    for limit in config.sparse_config.iter().flatten().filter_map(|(_, limits)| limits.max_length) {
        checks.push(at_least(errors, lengths.field("max_length"), limit, 1).map(drop));
    }
    checks.into_iter().collect()
}

/// A change of a collection's settings.
pub fn collection_config_diff(errors: &mut ValidationErrors, diff: &CollectionConfigDiff) -> Checked<()> {
    let root = At::Root;
    let (vectors, params) = (root.field("vectors"), root.field("params"));
    let mut checks = vec![
        hnsw_config(errors, root.field("hnsw_config"), &diff.hnsw),
        optimizers_config(errors, root.field("optimizers_config"), &diff.optimizers),
    ];
    for (name, value) in
        [("replication_factor", diff.replication_factor), ("write_consistency_factor", diff.write_consistency_factor)]
    {
        if let Some(value) = value {
            checks.push(at_least(errors, params.field(name), value, 1).map(drop));
        }
    }
    for change in diff.vectors.values() {
        checks.push(hnsw_config(errors, vectors.member().field("hnsw_config"), &change.hnsw));
    }
    for params in diff.sparse_vectors.values() {
        checks.push(sparse_params(errors, root.field("sparse_vectors").member(), params));
    }
    checks.into_iter().collect()
}

/// A vector to add to a collection: its name at the path `at_name`, its settings at `at`.
pub fn new_vector(
    errors: &mut ValidationErrors,
    at_name: At<'_>,
    at: At<'_>,
    name: &str,
    vector: &NewVector,
) -> Checked<()> {
    let settings = match vector {
        NewVector::Dense(params) => vector_params(errors, at, params),
        NewVector::Sparse(_) if name.is_empty() => {
            errors.add(ApiError::wrong_input("Sparse vector name cannot be empty"))
        }
        NewVector::Sparse(params) => sparse_params(errors, at, params),
    };
    vector_name(errors, at_name, name).and(settings)
}

/// A sparse vector's name is not empty, and none of the dense vectors has it.
fn sparse_name(errors: &mut ValidationErrors, at: At<'_>, config: &CollectionConfig, name: &str) -> Checked<()> {
    if name.is_empty() {
        return errors.add(ApiError::wrong_input("Sparse vector name cannot be empty"));
    }
    if config.vectors.by_name.contains_key(name) {
        return errors.add(ApiError::wrong_input(format_args!(
            "Dense and sparse vector names must be unique - duplicate found with '{name}'"
        )));
    }
    vector_name(errors, at, name)
}

/// Sparse vectors support fewer datatypes than dense ones.
fn sparse_params(errors: &mut ValidationErrors, at: At<'_>, params: &SparseVectorParams) -> Checked<()> {
    match params.datatype().is_none_or(Datatype::supports_sparse) {
        true => Ok(()),
        false => errors.invalid(at.field("index").field("datatype"), "sparse vectors do not support this datatype"),
    }
}

fn vector_params(errors: &mut ValidationErrors, at: At<'_>, params: &VectorParams) -> Checked<()> {
    let size = within(errors, at.field("size"), params.dim, DIM_MIN, DIM_MAX).map(drop);
    let hnsw = hnsw_config(errors, at.field("hnsw_config"), &params.hnsw.unwrap_or_default());
    size.and(hnsw)
}

fn hnsw_config(errors: &mut ValidationErrors, at: At<'_>, diff: &HnswConfigDiff) -> Checked<()> {
    let m = diff.m.map_or(Ok(()), |m| at_most(errors, at.field("m"), m, HNSW_M_MAX).map(drop));
    let ef_construct = match diff.ef_construct {
        None => Ok(()),
        Some(ef) if ef < 4 => at_least(errors, at.field("ef_construct"), ef, 4).map(drop),
        Some(ef) => at_most(errors, at.field("ef_construct"), ef, HNSW_EF_CONSTRUCT_MAX).map(drop),
    };
    m.and(ef_construct)
}

fn optimizers_config(errors: &mut ValidationErrors, at: At<'_>, diff: &OptimizersConfigDiff) -> Checked<()> {
    let threshold = match diff.deleted_threshold {
        None => Ok(()),
        Some(share) => within(errors, at.field("deleted_threshold"), share, 0.0, 1.0).map(drop),
    };
    let vacuum = match diff.vacuum_min_vector_number {
        None => Ok(()),
        Some(count) => at_least(errors, at.field("vacuum_min_vector_number"), count, 100).map(drop),
    };
    let segment = match diff.max_segment_size {
        None => Ok(()),
        Some(size) => at_least(errors, at.field("max_segment_size"), size, 1).map(drop),
    };
    threshold.and(vacuum).and(segment)
}

fn wal_config(errors: &mut ValidationErrors, at: At<'_>, diff: &WalConfigDiff) -> Checked<()> {
    match diff.wal_capacity_mb {
        None => Ok(()),
        Some(capacity) => at_least(errors, at.field("wal_capacity_mb"), capacity, 1).map(drop),
    }
}
