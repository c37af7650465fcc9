//! Evaluates filters (docs/protocol.md, "Filters") on a point's id, payload and names of vectors.
//!
//! A [`CompiledFilter`] is made once per query: words are split and lowercased, lists sorted, polygons prepared.
//! Evaluation then borrows from the payload and allocates next to nothing: the lowercase form of words that are not ASCII, and the
//! set of the wanted words that a text has.
//!
//! Recursion is as deep as the filter, which the API limits.
//!
//! Text conditions on a field with a text index follow that index's parameters ([`TextFields`]); on other fields they
//! match whole words, in any case.
//!
//! What it deliberately does not do: use field indexes, which give the same results faster.

mod logged;
mod long_phrase;
mod memory;
mod nested_fields;
mod value;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use serde_json::Value;

pub use self::logged::{for_log, rewrite_for_log};
use self::long_phrase::LongPhrase;
pub use self::memory::{FilterUse, is_small, working_bytes};
pub use self::nested_fields::{RelativePath, VisibleFields};
pub use self::value::ValueTest;
use quiver_model::collection::Expiry;
use quiver_model::datetime::Timestamp;
use quiver_model::filter::{EffectivePredicates, FieldCondition, Match, Predicate, ValuesCount};
use quiver_model::payload::{Node, Outline, Outlined, Path, ResultPayload, Segment};
use quiver_model::stop::{Stop, Stopped};
use quiver_model::{Condition, Filter, Payload, PointId};
use quiver_text::QueryWord;

use crate::index::FieldSpec;

/// What a filter sees of a point.
pub struct PointView<'a> {
    /// The point's own id.
    pub id: &'a PointId,
    /// Read only if [`CompiledFilter::needs_payload`].
    pub payload: &'a Payload,
    /// Only called if [`CompiledFilter::needs_vectors`].
    pub has_vector: &'a dyn Fn(&str) -> bool,
}

/// Tells whether a point has the vector of a name.
pub type HasVector<'a> = &'a dyn Fn(&str) -> bool;

/// The fields of a shard that have a text index.
#[derive(Clone, Default)]
pub struct TextFields(BTreeMap<Path, Arc<FieldSpec>>);

impl TextFields {
    /// Those of `indexes` that are text indexes.
    pub fn new(indexes: impl IntoIterator<Item = Arc<FieldSpec>>) -> TextFields {
        let texts = indexes.into_iter().filter(|spec| spec.tokenizer().is_some());
        TextFields(texts.map(|spec| (spec.path.clone(), spec)).collect())
    }

    /// Whether both have text indexes with the same parameters on the same fields.
    pub fn is_equivalent(&self, other: &TextFields) -> bool {
        let mut pairs = self.0.values().zip(other.0.values());
        self.0.len() == other.0.len()
            && pairs.all(|(ours, theirs)| ours.path == theirs.path && ours.kind == theirs.kind)
    }

    /// Returns those that are below one of these top-level keys.
    pub fn below(&self, keys: &BTreeSet<&str>) -> TextFields {
        TextFields::new(self.0.values().filter(|spec| keys.contains(spec.path.first.as_str())).cloned())
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Root(&self.0)
    }
}

static NO_TEXT_FIELDS: TextFields = TextFields(BTreeMap::new());

/// A filter prepared for many points.
pub struct CompiledFilter<'a> {
    clauses: Clauses<'a>,
    needs_payload: bool,
    payload_keys: BTreeSet<&'a str>,
    needs_vectors: bool,
    stop: Option<&'a Stop>,
}

impl<'a> CompiledFilter<'a> {
    /// Prepares `filter` for points none of whose fields has a text index.
    pub fn new(filter: &'a Filter) -> CompiledFilter<'a> {
        CompiledFilter::with_texts(filter, &NO_TEXT_FIELDS)
    }

    /// Prepares `filter` for the points of a shard with these text indexes.
    pub fn with_texts(filter: &'a Filter, texts: &'a TextFields) -> CompiledFilter<'a> {
        CompiledFilter {
            clauses: Clauses::new(filter, &texts.scope()),
            needs_payload: needs_payload(filter),
            payload_keys: payload_keys(filter),
            needs_vectors: needs_vectors(filter),
            stop: None,
        }
    }

    /// Makes [`CompiledFilter::try_matches`] poll `stop` before each condition, because many conditions on one large payload can take
    /// seconds.
    pub fn until(self, stop: &'a Stop) -> CompiledFilter<'a> {
        CompiledFilter { stop: Some(stop), ..self }
    }

    /// Whether the point passes.
    #[inline]
    pub fn matches(&self, point: &PointView<'_>) -> bool {
        let PointView { id, payload, has_vector } = *point;
        self.clauses.hold(&Subject::<&Value> { point: Some((id, has_vector)), object: &payload.0, stop: None })
    }

    /// Like [`CompiledFilter::matches`], for a payload in either form.
    #[inline]
    pub fn matches_stored(&self, id: &PointId, payload: &ResultPayload, has_vector: HasVector<'_>) -> bool {
        self.holds((id, has_vector), payload, None)
    }

    /// Like [`CompiledFilter::matches_stored`], but can be [stopped](CompiledFilter::until).
    #[inline]
    pub fn try_matches(
        &self,
        id: &PointId,
        payload: &ResultPayload,
        has_vector: HasVector<'_>,
    ) -> Result<bool, Stopped> {
        let holds = self.holds((id, has_vector), payload, self.stop);
        if self.stop.is_some_and(Stop::is_raised) { Err(Stopped) } else { Ok(holds) }
    }

    fn holds(&self, point: (&PointId, HasVector<'_>), payload: &ResultPayload, stop: Option<&Stop>) -> bool {
        let point = Some(point);
        match payload {
            ResultPayload::Parsed(payload) => self.clauses.hold(&Subject::<&Value> { point, object: &payload.0, stop }),
            ResultPayload::Text(json) => {
                let outline = Outline::default();
                self.clauses.hold(&Subject::<Outlined> { point, object: outline.node(json.as_object()), stop })
            }
        }
    }

    /// Whether some condition reads the payload. If none does, any payload may be passed.
    #[inline]
    pub fn needs_payload(&self) -> bool {
        self.needs_payload
    }

    /// Returns the top-level keys of the payload that the conditions read.
    pub fn payload_keys(&self) -> &BTreeSet<&'a str> {
        &self.payload_keys
    }

    /// Whether some condition tests which vectors the point has.
    pub fn needs_vectors(&self) -> bool {
        self.needs_vectors
    }
}

/// Whether one point passes; for many points make a [`CompiledFilter`].
pub fn matches(filter: &Filter, point: &PointView<'_>) -> bool {
    CompiledFilter::new(filter).matches(point)
}

/// Whether some condition looks at the payload.
pub fn needs_payload(filter: &Filter) -> bool {
    point_conditions(filter).any(|condition| {
        matches!(
            condition,
            Condition::Field(_)
                | Condition::IsEmpty(_)
                | Condition::IsNull(_)
                | Condition::Nested { .. }
                | Condition::Expired(..)
        )
    })
}

/// Whether some condition tests which vectors the point has. Inside `nested` the answer is always no.
pub fn needs_vectors(filter: &Filter) -> bool {
    point_conditions(filter).any(|condition| matches!(condition, Condition::HasVector(_)))
}

/// Returns the top-level keys of the payload that the conditions read.
pub fn payload_keys(filter: &Filter) -> BTreeSet<&str> {
    let mut keys = BTreeSet::new();
    for condition in point_conditions(filter) {
        match condition {
            Condition::Field(field) => _ = keys.insert(field.key.first.as_str()),
            Condition::IsEmpty(key) | Condition::IsNull(key) | Condition::Nested { key, .. } => {
                _ = keys.insert(key.first.as_str())
            }
            Condition::Expired(expiry, _) => keys.extend(expiry.payload_keys()),
            Condition::HasId(_) | Condition::HasVector(_) | Condition::Slice { .. } | Condition::Filter(_) => {}
        }
    }
    keys
}

/// Iterates over the conditions in all clauses of a filter, without entering them.
fn clauses(filter: &Filter) -> impl Iterator<Item = &Condition> {
    let min_should = filter.min_should.iter().flat_map(|min_should| &min_should.conditions);
    filter.must.iter().chain(&filter.should).chain(&filter.must_not).chain(min_should)
}

/// Iterates over the conditions on the point itself. It enters inner filters, but not `nested` conditions.
pub fn point_conditions(filter: &Filter) -> impl Iterator<Item = &Condition> {
    let (mut current, mut inner) = (clauses(filter), Vec::<&Filter>::new());
    std::iter::from_fn(move || {
        loop {
            match current.next() {
                Some(Condition::Filter(filter)) => inner.push(filter),
                Some(condition) => return Some(condition),
                None => current = clauses(inner.pop()?),
            }
        }
    })
}

/// Whether some condition, at any depth, matches words: those depend on the field's text index.
pub fn has_text_conditions(filter: &Filter) -> bool {
    any_predicate(filter, &|predicate| {
        matches!(predicate, Predicate::Match(Match::Text(_) | Match::TextAny(_) | Match::Phrase(_)))
    }) || has_fuzzy_conditions(filter)
}

/// Whether some condition, at any depth, tolerates typos.
pub fn has_fuzzy_conditions(filter: &Filter) -> bool {
    any_predicate(filter, &|predicate| {
        matches!(predicate, Predicate::Match(Match::FuzzyText(_) | Match::FuzzyTextAny(_)))
    })
}

/// Whether some range, at any depth, has a bound that the first version cannot decode.
pub fn has_wide_bounds(filter: &Filter) -> bool {
    any_predicate(filter, &|predicate| matches!(predicate, Predicate::Range(range) if range.has_wide_bounds()))
}

/// Whether some condition, at any depth, lists an id that is a text.
pub fn lists_text_ids(filter: &Filter) -> bool {
    // Texts are the greatest ids.
    any_leaf(filter, &|leaf| matches!(leaf, Condition::HasId(ids) if ids.last().and_then(PointId::as_text).is_some()))
}

/// Whether `is_so` holds for some predicate at any depth.
fn any_predicate(filter: &Filter, is_so: &dyn Fn(&Predicate) -> bool) -> bool {
    any_leaf(filter, &|leaf| matches!(leaf, Condition::Field(field) if field.predicates.iter().any(is_so)))
}

/// Whether `is_so` holds for some condition, at any depth, that has no filter inside.
fn any_leaf(filter: &Filter, is_so: &dyn Fn(&Condition) -> bool) -> bool {
    clauses(filter).any(|condition| match condition {
        Condition::Nested { filter, .. } | Condition::Filter(filter) => any_leaf(filter, is_so),
        leaf => is_so(leaf),
    })
}

/// What conditions are evaluated on: a point, or an object inside a point's payload.
struct Subject<'s, N: Node<'s>> {
    /// `None` inside `nested`, where conditions on id and vectors never hold.
    point: Option<(&'s PointId, HasVector<'s>)>,
    object: N::Object,
    stop: Option<&'s Stop>,
}

impl<'s, N: Node<'s>> Subject<'s, N> {
    /// Once this returns true, the result is discarded, so a loop may return whatever ends it.
    #[inline]
    fn is_stopped(&self) -> bool {
        self.stop.is_some_and(|stop| stop.poll().is_err())
    }
}

/// The text indexes that the conditions of a filter can name.
type Scope<'a> = VisibleFields<'a, Arc<FieldSpec>>;

/// The path without a final `[]`, which makes no difference where elements of an array are taken.
pub fn without_last_each(key: &Path) -> Path {
    let mut key = key.clone();
    if key.rest.last() == Some(&Segment::Each) {
        key.rest.pop();
    }
    key
}

struct Clauses<'a> {
    must: Vec<Check<'a>>,
    should: Vec<Check<'a>>,
    must_not: Vec<Check<'a>>,
    min_should: Option<(Vec<Check<'a>>, usize)>,
}

impl<'a> Clauses<'a> {
    fn new(filter: &'a Filter, scope: &Scope<'a>) -> Clauses<'a> {
        let checks = |conditions: &'a [Condition]| -> Vec<Check<'a>> {
            conditions.iter().map(|condition| Check::new(condition, scope)).collect()
        };
        Clauses {
            must: requirements(checks(&filter.must)),
            should: alternatives(&filter.should, scope),
            must_not: alternatives(&filter.must_not, scope),
            min_should: filter.min_should.as_ref().map(|clause| (checks(&clause.conditions), clause.min_count)),
        }
    }

    fn hold<'s, N: Node<'s>>(&self, subject: &Subject<'s, N>) -> bool {
        let holds = |check: &Check<'_>| !subject.is_stopped() && check.holds(subject);
        self.must.iter().all(holds)
            && !self.must_not.iter().any(holds)
            && (self.should.is_empty() || self.should.iter().any(holds))
            && self.min_should.as_ref().is_none_or(|(checks, min_count)| {
                checks.iter().filter(|check| holds(check)).take(*min_count).count() == *min_count
            })
    }
}

/// Joins neighbors that each require words in the same indexed field, so that its texts are split once instead of once for each. A log
/// entry has such a condition for every word of a query.
fn requirements(mut checks: Vec<Check<'_>>) -> Vec<Check<'_>> {
    checks.dedup_by(|next, last| match (next, last) {
        (Check::Field { key, test }, Check::Field { key: last_key, test: last }) if key == last_key => {
            last.absorb(test)
        }
        _ => false,
    });
    checks
}

/// Checks of which one holds if one of `conditions` does. Those of a field's elements become one: there may be a million, each
/// for another value.
fn alternatives<'a>(conditions: &'a [Condition], scope: &Scope<'a>) -> Vec<Check<'a>> {
    let mut by_key: BTreeMap<&Path, Vec<ValueTest<'a>>> = BTreeMap::new();
    let mut checks = Vec::with_capacity(conditions.iter().filter(|one| !matches!(one, Condition::Field(_))).count());
    for condition in conditions {
        match Check::new(condition, scope) {
            Check::Field { key, test: FieldTest::Some(tests) } => by_key.entry(key).or_default().extend(tests),
            other => checks.push(other),
        }
    }
    let of_field = |(key, tests)| Check::Field { key, test: FieldTest::Some(ValueTest::joined(tests)) };
    checks.extend(by_key.into_iter().map(of_field));
    checks
}

/// A prepared condition.
enum Check<'a> {
    Field { key: &'a Path, test: FieldTest<'a> },
    HasId(&'a BTreeSet<PointId>),
    HasVector(&'a str),
    Nested { key: Path, clauses: Clauses<'a> },
    Slice { total: u64, index: u64 },
    Clauses(Clauses<'a>),
    Expired(&'a Expiry, Timestamp),
}

impl<'a> Check<'a> {
    fn new(condition: &'a Condition, scope: &Scope<'a>) -> Check<'a> {
        match condition {
            Condition::Field(field) => {
                Check::Field { key: &field.key, test: FieldTest::new(field, scope.get(&field.key).map(Arc::as_ref)) }
            }
            Condition::IsEmpty(key) => Check::Field { key, test: FieldTest::Empty(true) },
            Condition::IsNull(key) => Check::Field { key, test: FieldTest::Null(true) },
            Condition::HasId(ids) => Check::HasId(ids),
            Condition::HasVector(name) => Check::HasVector(name),
            Condition::Nested { key, filter } => {
                Check::Nested { key: without_last_each(key), clauses: Clauses::new(filter, &scope.inside(key)) }
            }
            Condition::Slice { total, index } => Check::Slice { total: *total, index: *index },
            Condition::Filter(filter) => Check::Clauses(Clauses::new(filter, scope)),
            Condition::Expired(expiry, now) => Check::Expired(expiry, *now),
        }
    }

    fn holds<'s, N: Node<'s>>(&self, subject: &Subject<'s, N>) -> bool {
        let Subject { point, object, stop } = *subject;
        match self {
            Check::Field { key, test } => test.holds(key, subject),
            Check::HasId(ids) => point.is_some_and(|(id, _)| ids.contains(id)),
            Check::HasVector(name) => point.is_some_and(|(_, has_vector)| has_vector(name)),
            Check::Nested { key, clauses } => key.any_in(object, &mut |value: N| {
                let holds = |object| clauses.hold(&Subject::<N> { point: None, object, stop });
                value.any_element(|element| element.as_object().is_some_and(holds) || stop.is_some_and(Stop::is_raised))
            }),
            Check::Slice { total, index } => {
                point.is_some_and(|(id, _)| id.stable_hash().checked_rem(*total) == Some(*index))
            }
            Check::Clauses(clauses) => clauses.hold(subject),
            Check::Expired(expiry, now) => {
                point.is_some() && expiry.expires_at_in::<N>(object).is_some_and(|at| at <= *now)
            }
        }
    }
}

/// A test of the values that a path selects.
enum FieldTest<'a> {
    /// Some selected value has a length within these bounds; 0 if nothing is selected.
    Count(&'a ValuesCount),
    Empty(bool),
    Null(bool),
    /// Some selected value, or some element of a selected array, passes one of these.
    Some(Vec<ValueTest<'a>>),
    /// Each of these words of the test occurs in some element.
    Spread(ValueTest<'a>, Vec<QueryWord>),
    /// Some element has this phrase.
    LongPhrase(Box<LongPhrase<'a>>),
    /// One of these holds.
    Either(Vec<FieldTest<'a>>),
}

/// Returns the words of a condition if they may be in different elements of an array.
fn spread_words(predicate: &Predicate, text_index: Option<&FieldSpec>) -> Option<Vec<QueryWord>> {
    let Predicate::Match(Match::Text(query) | Match::FuzzyText(query)) = predicate else { return None };
    Some(text_index?.tokenizer()?.query_words(query)).filter(|words| words.len() > 1)
}

impl<'a> FieldTest<'a> {
    /// `text_index`: the field's, if it has one.
    fn new(field: &'a FieldCondition, text_index: Option<&'a FieldSpec>) -> FieldTest<'a> {
        match field.effective_predicates() {
            EffectivePredicates::Count(bounds) => FieldTest::Count(bounds),
            EffectivePredicates::Empty(want) => FieldTest::Empty(want),
            EffectivePredicates::Null(want) => FieldTest::Null(want),
            EffectivePredicates::Any(predicates) => {
                let (mut tests, mut others) = (Vec::with_capacity(predicates.len()), Vec::new());
                for predicate in predicates {
                    if let Some(phrase) = LongPhrase::of(predicate, text_index) {
                        others.push(FieldTest::LongPhrase(phrase));
                        continue;
                    }
                    match (ValueTest::new(predicate, text_index), spread_words(predicate, text_index)) {
                        (Some(test), Some(words)) => others.push(FieldTest::Spread(test, words)),
                        (test, _) => tests.extend(test),
                    }
                }
                if others.is_empty() {
                    return FieldTest::Some(tests);
                }
                others.push(FieldTest::Some(tests));
                FieldTest::Either(others)
            }
        }
    }

    /// Returns the tokens that one element must have, if that is all that this tests.
    fn required_tokens(&self) -> Option<(&'a FieldSpec, &HashSet<String>)> {
        let FieldTest::Some(tests) = self else { return None };
        let [ValueTest::AllTokens(spec, tokens)] = tests.as_slice() else { return None };
        (!tokens.is_empty()).then_some((*spec, tokens))
    }

    /// Lets this test also require what `other` does, if both only require tokens. It returns whether it has done so.
    fn absorb(&mut self, other: &FieldTest<'a>) -> bool {
        let word =
            |tokens: &HashSet<String>| QueryWord { text: String::new(), tokens: tokens.iter().cloned().collect() };
        let Some((_, more)) = other.required_tokens() else { return false };
        if let Some((spec, tokens)) = self.required_tokens() {
            *self = FieldTest::Spread(ValueTest::AllTokens(spec, tokens.clone()), vec![word(tokens)]);
        }
        let FieldTest::Spread(ValueTest::AllTokens(_, all), words) = self else { return false };
        all.extend(more.iter().cloned());
        words.push(word(more));
        true
    }

    fn holds<'s, N: Node<'s>>(&self, key: &Path, subject: &Subject<'s, N>) -> bool {
        let any = |visit: &mut dyn FnMut(N) -> bool| key.any_in(subject.object, visit);
        match self {
            FieldTest::Count(bounds) => {
                let mut nothing_selected = true;
                let some = any(&mut |value| {
                    nothing_selected = false;
                    bounds.contains(value.count())
                });
                some || nothing_selected && bounds.contains(0)
            }
            FieldTest::Empty(want) => any(&mut |value| value.count() > 0) != *want,
            FieldTest::Null(want) => any(&mut |value| value.any_value(N::is_null)) == *want,
            FieldTest::Some(tests) => {
                // Several tests are the alternatives of a clause, of which there may be thousands.
                let is_stopped = || tests.len() > 1 && subject.is_stopped();
                let passes = |value: &Value| tests.iter().any(|test| is_stopped() || test.passes(value));
                any(&mut |value| value.any_value(|element| passes(&element.leaf())))
            }
            FieldTest::Spread(test, words) => {
                let (mut missing, Some(pattern)) = (Vec::from_iter(words), test.pattern()) else { return false };
                let mut completes = |text: &str| {
                    let terms = pattern.terms_in(text, usize::MAX);
                    missing.retain(|word| !word.tokens.iter().all(|token| terms.contains(&**token)));
                    missing.is_empty()
                };
                any(&mut |value| value.any_value(|element| element.leaf().as_str().is_some_and(&mut completes)))
            }
            FieldTest::LongPhrase(phrase) => any(&mut |value| {
                value.any_value(|element| element.leaf().as_str().is_some_and(|text| phrase.is_in(text)))
            }),
            FieldTest::Either(tests) => tests.iter().any(|test| test.holds(key, subject)),
        }
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod text_tests;
