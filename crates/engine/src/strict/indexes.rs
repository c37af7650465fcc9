//! Field indexes that conditions and expressions need in strict mode (docs/protocol.md, "Unindexed filtering"). Pure.

use std::collections::BTreeMap;

use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema};
use quiver_model::filter::{FieldCondition, Filter, Match, Predicate};
use quiver_model::formula::{Expression, Formula, Variable};
use quiver_model::payload::Segment;
use quiver_model::{Condition, Path, PointId};
use quiver_payload::filter::{VisibleFields, without_last_each};

/// The field indexes of a collection.
pub(super) type FieldIndexes = BTreeMap<Path, FieldIndexSchema>;
type Visible<'a> = VisibleFields<'a, FieldIndexSchema>;

/// What a field index can do for a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Capability {
    IntegerLookup,
    IntegerRange,
    Keyword,
    KeywordPrefix,
    Float,
    Text,
    TextPhrase,
    Bool,
    Uuid,
    Datetime,
    Geo,
}

/// All capabilities, for conditions that any index can answer.
const ANY: [Capability; 11] = [
    Capability::IntegerLookup,
    Capability::IntegerRange,
    Capability::Keyword,
    Capability::KeywordPrefix,
    Capability::Float,
    Capability::Text,
    Capability::TextPhrase,
    Capability::Bool,
    Capability::Uuid,
    Capability::Datetime,
    Capability::Geo,
];

impl Capability {
    /// The kind of index with this capability.
    fn kind(self) -> &'static str {
        match self {
            Capability::IntegerLookup | Capability::IntegerRange => "integer",
            Capability::Keyword | Capability::KeywordPrefix => "keyword",
            Capability::Float => "float",
            Capability::Text | Capability::TextPhrase => "text",
            Capability::Bool => "bool",
            Capability::Uuid => "uuid",
            Capability::Datetime => "datetime",
            Capability::Geo => "geo",
        }
    }

    fn is_of(self, kind: &FieldIndexKind) -> bool {
        match kind {
            FieldIndexKind::Keyword(params) => match self {
                Capability::KeywordPrefix => params.prefix == Some(true),
                other => other == Capability::Keyword,
            },
            FieldIndexKind::Integer(params) => match self {
                Capability::IntegerLookup => params.lookup != Some(false),
                Capability::IntegerRange => params.range != Some(false),
                _ => false,
            },
            FieldIndexKind::Text(params) => match self {
                Capability::TextPhrase => params.phrase_matching == Some(true),
                other => other == Capability::Text,
            },
            FieldIndexKind::Float => self == Capability::Float,
            FieldIndexKind::Bool => self == Capability::Bool,
            FieldIndexKind::Uuid => self == Capability::Uuid,
            FieldIndexKind::Datetime | FieldIndexKind::Expiry(_) => self == Capability::Datetime,
            FieldIndexKind::Geo => self == Capability::Geo,
        }
    }
}

/// A field without a suitable index, and the kinds that would suit, sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Missing {
    pub(super) key: Path,
    pub(super) kinds: Vec<&'static str>,
}

/// The first field of `filter` that lacks an index.
pub(super) fn missing_in_filter(indexes: &FieldIndexes, filter: &Filter) -> Option<Missing> {
    missing_below(&Visible::Root(indexes), filter)
}

/// The first field of `formula` that lacks an index.
pub(super) fn missing_in_formula(indexes: &FieldIndexes, formula: &Formula) -> Option<Missing> {
    missing_in_expression(&Visible::Root(indexes), &formula.expression)
}

/// The conditions of all clauses of `filter`, without those of inner filters.
pub(super) fn conditions(filter: &Filter) -> impl Iterator<Item = &Condition> {
    let min_should = filter.min_should.iter().flat_map(|clause| &clause.conditions);
    filter.must.iter().chain(&filter.must_not).chain(&filter.should).chain(min_should)
}

/// The fields of `filter` and its inner filters, except those of `nested` conditions.
pub(super) fn keys(filter: &Filter) -> Vec<&Path> {
    let of_each = conditions(filter).flat_map(|condition| match condition {
        Condition::Field(field) => vec![&field.key],
        Condition::IsEmpty(key) | Condition::IsNull(key) => vec![key],
        Condition::Filter(inner) => keys(inner),
        _ => Vec::new(),
    });
    of_each.collect()
}

fn missing_below(indexes: &Visible<'_>, filter: &Filter) -> Option<Missing> {
    conditions(filter).find_map(|condition| missing_in_condition(indexes, condition))
}

fn missing_in_condition(indexes: &Visible<'_>, condition: &Condition) -> Option<Missing> {
    match condition {
        Condition::Field(field) => missing(indexes, &field.key, &needed(field)),
        Condition::IsEmpty(key) | Condition::IsNull(key) => missing(indexes, key, &ANY),
        Condition::Filter(filter) => missing_below(indexes, filter),
        Condition::Nested { key, filter } => {
            let Missing { key: inner, kinds } = missing_below(&indexes.inside(key), filter)?;
            let mut key = without_last_each(key);
            key.rest.extend([Segment::Each, Segment::Key(inner.first)].into_iter().chain(inner.rest));
            Some(Missing { key, kinds })
        }
        Condition::HasId(_) | Condition::HasVector(_) | Condition::Slice { .. } | Condition::Expired(..) => None,
    }
}

/// No index is missing when none is needed: `any: []` matches nothing.
fn missing(indexes: &Visible<'_>, key: &Path, needed: &[Capability]) -> Option<Missing> {
    let is_served = |schema: &FieldIndexSchema| needed.iter().any(|capability| capability.is_of(&schema.kind));
    if needed.is_empty() || indexes.get(key).is_some_and(is_served) {
        return None;
    }
    let mut kinds: Vec<&'static str> = needed.iter().map(|capability| capability.kind()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    Some(Missing { key: key.clone(), kinds })
}

fn needed(field: &FieldCondition) -> Vec<Capability> {
    field.predicates.iter().flat_map(needed_by_predicate).collect()
}

fn needed_by_predicate(predicate: &Predicate) -> Vec<Capability> {
    match predicate {
        Predicate::Match(value) => needed_by_match(value),
        Predicate::Range(_) => vec![Capability::Float, Capability::IntegerRange],
        Predicate::DatetimeRange(_) => vec![Capability::Datetime],
        Predicate::GeoRadius(_) | Predicate::GeoBox(_) | Predicate::GeoPolygon(_) => vec![Capability::Geo],
        Predicate::ValuesCount(_) | Predicate::IsEmpty(_) | Predicate::IsNull(_) => ANY.to_vec(),
    }
}

fn needed_by_match(value: &Match) -> Vec<Capability> {
    match value {
        Match::Bool(_) => vec![Capability::Bool],
        Match::Integer(_) => vec![Capability::IntegerLookup],
        Match::Keyword(text) => needed_by_texts(std::slice::from_ref(text)),
        Match::AnyKeyword(texts) | Match::ExceptKeyword(texts) => needed_by_texts(texts),
        Match::AnyInteger(values) | Match::ExceptInteger(values) if values.is_empty() => Vec::new(),
        Match::AnyInteger(_) | Match::ExceptInteger(_) => vec![Capability::IntegerLookup],
        Match::Text(_) | Match::TextAny(_) | Match::FuzzyText(_) | Match::FuzzyTextAny(_) => vec![Capability::Text],
        Match::Phrase(_) => vec![Capability::TextPhrase],
        Match::Prefix(_) => vec![Capability::KeywordPrefix],
        Match::Substring(_) => vec![Capability::Keyword],
    }
}

/// For UUIDs either index will do.
fn needed_by_texts(texts: &[String]) -> Vec<Capability> {
    match texts {
        [] => Vec::new(),
        _ if texts.iter().all(|text| matches!(PointId::from_text(text), Ok(PointId::Uuid(_)))) => {
            vec![Capability::Uuid, Capability::Keyword]
        }
        _ => vec![Capability::Keyword],
    }
}

fn missing_in_expression(indexes: &Visible<'_>, expression: &Expression) -> Option<Missing> {
    match expression {
        Expression::Variable(Variable::Payload(key)) => {
            let numbers = [Capability::IntegerLookup, Capability::IntegerRange, Capability::Float];
            missing(indexes, key, &numbers)
        }
        Expression::Condition(condition) => missing_in_condition(indexes, condition),
        Expression::GeoDistance { to, .. } => missing(indexes, to, &[Capability::Geo]),
        Expression::DatetimeKey(key) => missing(indexes, key, &[Capability::Datetime]),
        _ => expression.operands().into_iter().find_map(|operand| missing_in_expression(indexes, operand)),
    }
}
