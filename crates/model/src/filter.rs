//! Filters: a tree of conditions on id, payload and vectors (docs/protocol.md, "Filters").
//!
//! These types are already checked: paths parse, ranges hold finite or absent bounds, polygons are closed, a field
//! condition has a predicate. They are evaluated in `filter`.

use std::cell::Cell;
use std::collections::BTreeSet;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::collection::Expiry;
use super::datetime::Timestamp;
use super::geo::{GeoBox, GeoPolygon, GeoRadius};
use super::ids::PointId;
use super::number::Number;
use super::payload::Path;
pub use super::range::Range;
use super::vector::VectorName;

/// A point passes if all clauses hold; an empty clause holds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Filter {
    /// All must hold.
    pub must: Vec<Condition>,
    /// At least one must hold, if there are any.
    pub should: Vec<Condition>,
    /// None may hold.
    pub must_not: Vec<Condition>,
    /// At least `min_count` of `conditions` must hold.
    pub min_should: Option<MinShould>,
}

/// See [`Filter::min_should`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MinShould {
    /// What is counted.
    pub conditions: Vec<Condition>,
    /// At least 1.
    pub min_count: usize,
}

/// One condition of a filter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Condition {
    /// A predicate on the values selected by a path.
    Field(FieldCondition),
    /// All selected values are null or `[]`, or nothing is selected.
    IsEmpty(Path),
    /// Some selected value is null or an array containing null; a missing field is not null.
    IsNull(Path),
    /// The id is one of these.
    HasId(BTreeSet<PointId>),
    /// The point has this vector.
    HasVector(VectorName),
    /// Some object element of the array at `key` passes `filter` alone, paths relative to the element.
    Nested {
        /// Leads to an array of objects; a final `[]` makes no difference.
        key: Path,
        /// What an element must pass.
        #[serde(deserialize_with = "inner_filter")]
        filter: Box<Filter>,
    },
    /// `stable_hash(id) % total == index`.
    Slice {
        /// Slices there are, at least 1.
        total: u64,
        /// The one meant, below `total`.
        index: u64,
    },
    /// A filter inside a filter.
    Filter(#[serde(deserialize_with = "inner_filter")] Box<Filter>),
    /// The point has expired by this time. No request has it; since data format 2.
    Expired(Box<Expiry>, Timestamp),
}

/// Levels of nested filters that are decoded. The API allows fewer, but bytes may come from an untrusted file, and
/// decoding recurses once per level.
const DEPTH_READ_MAX: u32 = 64;

/// A nested filter, unless it is nested too deep.
fn inner_filter<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Filter>, D::Error> {
    thread_local! {
        static DEPTH: Cell<u32> = const { Cell::new(0) };
    }
    let depth = DEPTH.get();
    if depth == DEPTH_READ_MAX {
        return Err(D::Error::custom(format_args!("filters are nested more than {DEPTH_READ_MAX} levels deep")));
    }
    DEPTH.set(depth + 1);
    let filter = Filter::deserialize(deserializer);
    DEPTH.set(depth);
    filter.map(Box::new)
}

/// `key` and the predicates given for it, at least one.
///
/// Of several only `values_count` is evaluated, else only `is_empty`, else only `is_null`; of the others one must hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FieldCondition {
    /// Leads to the values.
    pub key: Path,
    /// As given, in any order.
    pub predicates: Vec<Predicate>,
}

/// What of a [`FieldCondition`] is evaluated.
#[derive(Clone, Debug, PartialEq)]
pub enum EffectivePredicates<'a> {
    /// Some selected value has a length within these bounds; the length is 0 if nothing is selected.
    Count(&'a ValuesCount),
    /// Whether all selected values are null or `[]`, or nothing is selected, must be this.
    Empty(bool),
    /// Whether some selected value is null or has a null must be this.
    Null(bool),
    /// Some element passes one of these.
    Any(Vec<&'a Predicate>),
}

impl FieldCondition {
    /// The predicates that are evaluated, by the precedence above.
    pub fn effective_predicates(&self) -> EffectivePredicates<'_> {
        let (mut count, mut empty, mut null, mut others) = (None, None, None, Vec::new());
        for predicate in &self.predicates {
            match predicate {
                Predicate::ValuesCount(bounds) => count = Some(bounds),
                Predicate::IsEmpty(want) => empty = Some(*want),
                Predicate::IsNull(want) => null = Some(*want),
                other => others.push(other),
            }
        }
        match (count, empty, null) {
            (Some(bounds), _, _) => EffectivePredicates::Count(bounds),
            (_, Some(want), _) => EffectivePredicates::Empty(want),
            (_, _, Some(want)) => EffectivePredicates::Null(want),
            _ => EffectivePredicates::Any(others),
        }
    }
}

/// A predicate on one value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Predicate {
    /// Equality, membership or words.
    Match(Match),
    /// Of integers and floats.
    Range(#[serde(with = "super::range::stored")] Range<Number>),
    /// Of strings that read as a datetime.
    DatetimeRange(Range<Timestamp>),
    /// Of objects with numbers `lon` and `lat`.
    GeoRadius(GeoRadius),
    /// As [`Predicate::GeoRadius`].
    GeoBox(GeoBox),
    /// As [`Predicate::GeoRadius`].
    GeoPolygon(GeoPolygon),
    /// Of the value as a whole, arrays not unwrapped.
    ValuesCount(ValuesCount),
    /// The field must be empty, or must not.
    IsEmpty(bool),
    /// The field must be null, or must not.
    IsNull(bool),
}

/// `match` conditions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Match {
    /// This bool.
    Bool(bool),
    /// This integer; floats never match.
    Integer(i64),
    /// This string, byte by byte.
    Keyword(String),
    /// One of these integers.
    AnyInteger(Vec<i64>),
    /// One of these strings.
    AnyKeyword(Vec<String>),
    /// A value that is neither null nor in the list; it may be of another type.
    ExceptInteger(Vec<i64>),
    /// As [`Match::ExceptInteger`].
    ExceptKeyword(Vec<String>),
    /// All words of the query occur. Without a text index, words are runs of letters and digits in any case.
    Text(String),
    /// At least one of the words occurs.
    TextAny(String),
    /// The words occur one after another, in order.
    Phrase(String),
    /// Begins with this, byte by byte.
    Prefix(String),
    /// Contains this, byte by byte.
    Substring(String),
    /// Like [`Match::Text`], but words may differ by typos. Only reads have this and the next, so neither is ever stored.
    FuzzyText(String),
    /// Like [`Match::TextAny`], but words may differ by typos.
    FuzzyTextAny(String),
}

/// Bounds on the number of values: an array counts its elements, null 0, anything else 1, a missing field 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValuesCount {
    /// Below this.
    pub lt: Option<u64>,
    /// At most this.
    pub lte: Option<u64>,
    /// Above this.
    pub gt: Option<u64>,
    /// At least this.
    pub gte: Option<u64>,
}

impl ValuesCount {
    /// Whether all bounds hold for `count`.
    pub fn contains(&self, count: u64) -> bool {
        let ValuesCount { lt, lte, gt, gte } = *self;
        Range { lt, lte, gt, gte }.contains(&count)
    }
}

impl Filter {
    /// Whether every point passes, as there are no clauses.
    pub fn is_empty(&self) -> bool {
        self.must.is_empty() && self.should.is_empty() && self.must_not.is_empty() && self.min_should.is_none()
    }

    /// Returns a filter that a point passes if it passes both (docs/protocol.md, "Merged filters").
    pub fn merged(mut self, mut other: Filter) -> Filter {
        self.must.append(&mut other.must);
        self.must_not.append(&mut other.must_not);
        if self.should.is_empty() {
            self.should = std::mem::take(&mut other.should);
        }
        self.min_should = self.min_should.or_else(|| other.min_should.take());
        // Joining two lists of alternatives would let a match in one of them satisfy the other.
        if !other.is_empty() {
            self.must.push(Condition::Filter(Box::new(other)));
        }
        self
    }

    /// `self` without the points of `ids`.
    pub fn excluding(mut self, ids: impl IntoIterator<Item = PointId>) -> Filter {
        self.must_not.push(Condition::HasId(ids.into_iter().collect()));
        self
    }
}
