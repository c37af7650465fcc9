//! Tests of one value of a payload.

use std::collections::HashSet;

use quiver_model::datetime::Timestamp;
use quiver_model::filter::{Match, Predicate, Range};
use quiver_model::geo::{GeoBox, GeoPoint, GeoPolygon, GeoRadius};
use quiver_model::number::Number;
use serde_json::Value;

use crate::index::FieldSpec;
use quiver_text::{FuzzyWord, Pattern, Tokenizer, Words, lowercase_words};

/// A prepared predicate on one value. Values of another type fail it.
pub enum ValueTest<'a> {
    Bool(bool),
    Integer(i64),
    Keyword(&'a str),
    /// Sorted.
    IntegerIn(Vec<i64>),
    /// Sorted.
    KeywordIn(Vec<&'a str>),
    /// Passes any value but null that fails the inner test.
    NotNullAndNot(Box<ValueTest<'a>>),
    AllWords(Words),
    SomeWord(Words),
    /// Words as `lowercase_words` gives them.
    Phrase(Vec<String>),
    /// Tokens as the field's text index makes them, here and below.
    AllTokens(&'a FieldSpec, HashSet<String>),
    SomeToken(&'a FieldSpec, HashSet<String>),
    TokenPhrase(&'a FieldSpec, Vec<String>),
    /// Words that may have typos. They are tokens if the field has a text index.
    Fuzzy {
        tokenizer: Option<&'a Tokenizer>,
        query: Vec<FuzzyWord>,
        needs_all: bool,
    },
    Prefix(&'a str),
    Substring(&'a str),
    /// Of numbers.
    Range(&'a Range<Number>),
    /// Of strings that read as a datetime.
    DatetimeRange(&'a Range<Timestamp>),
    /// Of objects with numbers `lon` and `lat`, here and below.
    Radius(&'a GeoRadius),
    Box(&'a GeoBox),
    Polygon(&'a GeoPolygon),
}

impl<'a> ValueTest<'a> {
    /// The test of an element; `None` for predicates on whole values. `text_index`: of the field, if it has one.
    pub fn new(predicate: &'a Predicate, text_index: Option<&'a FieldSpec>) -> Option<ValueTest<'a>> {
        Some(match predicate {
            Predicate::Match(operand) => ValueTest::matching(operand, text_index),
            Predicate::Range(range) => ValueTest::Range(range),
            Predicate::DatetimeRange(range) => ValueTest::DatetimeRange(range),
            Predicate::GeoRadius(radius) => ValueTest::Radius(radius),
            Predicate::GeoBox(bounds) => ValueTest::Box(bounds),
            Predicate::GeoPolygon(polygon) => ValueTest::Polygon(polygon),
            Predicate::ValuesCount(_) | Predicate::IsEmpty(_) | Predicate::IsNull(_) => return None,
        })
    }

    fn matching(operand: &'a Match, text_index: Option<&'a FieldSpec>) -> ValueTest<'a> {
        let indexed = text_index.and_then(|spec| Some((spec, spec.tokenizer()?)));
        match operand {
            Match::Bool(operand) => ValueTest::Bool(*operand),
            Match::Integer(operand) => ValueTest::Integer(*operand),
            Match::Keyword(operand) => ValueTest::Keyword(operand),
            Match::AnyInteger(list) => ValueTest::integer_in(list),
            Match::AnyKeyword(list) => ValueTest::keyword_in(list),
            Match::ExceptInteger(list) => ValueTest::NotNullAndNot(Box::new(ValueTest::integer_in(list))),
            Match::ExceptKeyword(list) => ValueTest::NotNullAndNot(Box::new(ValueTest::keyword_in(list))),
            Match::Text(query) => match indexed {
                Some((spec, tokenizer)) => ValueTest::AllTokens(spec, tokenizer.distinct_query_tokens(query)),
                None => ValueTest::AllWords(Words::of_query(query)),
            },
            Match::TextAny(query) => match indexed {
                Some((spec, tokenizer)) => ValueTest::SomeToken(spec, tokenizer.distinct_query_tokens(query)),
                None => ValueTest::SomeWord(Words::of_query(query)),
            },
            Match::Phrase(query) => match indexed.filter(|(spec, _)| spec.has_phrases()) {
                // Tokenised as a document, of which a phrase is a part, even if queries are tokenised differently.
                Some((spec, tokenizer)) => ValueTest::TokenPhrase(spec, tokenizer.document(query)),
                None => ValueTest::Phrase(lowercase_words(query)),
            },
            Match::FuzzyText(query) | Match::FuzzyTextAny(query) => {
                let tokenizer = indexed.map(|(_, tokenizer)| tokenizer);
                let query = tokenizer.map_or_else(|| lowercase_words(query), |tokenizer| tokenizer.query(query));
                let query = query.into_iter().map(FuzzyWord::new).collect();
                ValueTest::Fuzzy { tokenizer, query, needs_all: matches!(operand, Match::FuzzyText(_)) }
            }
            Match::Prefix(operand) => ValueTest::Prefix(operand),
            Match::Substring(operand) => ValueTest::Substring(operand),
        }
    }

    fn integer_in(list: &[i64]) -> ValueTest<'a> {
        let mut sorted = list.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        sorted.shrink_to_fit();
        ValueTest::IntegerIn(sorted)
    }

    fn keyword_in(list: &'a [String]) -> ValueTest<'a> {
        let mut sorted: Vec<&str> = list.iter().map(String::as_str).collect();
        sorted.sort_unstable();
        sorted.dedup();
        sorted.shrink_to_fit();
        ValueTest::KeywordIn(sorted)
    }

    /// Tests of which a value passes one if it passes one of `tests`. Those of integers become one, and so do those of keywords and
    /// neighbors that look for any of some tokens.
    pub(super) fn joined(tests: Vec<ValueTest<'a>>) -> Vec<ValueTest<'a>> {
        let (mut integers, mut keywords, mut joined) = (Vec::new(), Vec::new(), Vec::new());
        for test in tests {
            match test {
                ValueTest::Integer(operand) => integers.push(operand),
                ValueTest::IntegerIn(sorted) => integers.extend(sorted),
                ValueTest::Keyword(operand) => keywords.push(operand),
                ValueTest::KeywordIn(sorted) => keywords.extend(sorted),
                ValueTest::SomeToken(_, more) if let Some(ValueTest::SomeToken(_, tokens)) = joined.last_mut() => {
                    tokens.extend(more);
                }
                other => joined.push(other),
            }
        }
        if !integers.is_empty() {
            integers.sort_unstable();
            joined.push(ValueTest::IntegerIn(integers));
        }
        if !keywords.is_empty() {
            keywords.sort_unstable();
            joined.push(ValueTest::KeywordIn(keywords));
        }
        joined
    }

    pub fn passes(&self, value: &Value) -> bool {
        let is_integer_and = |is_so: &dyn Fn(&i64) -> bool| value.as_i64().is_some_and(|number| is_so(&number));
        let is_point_and = |is_so: &dyn Fn(&GeoPoint) -> bool| geo_point(value).is_some_and(|point| is_so(&point));
        match self {
            ValueTest::Bool(operand) => value.as_bool() == Some(*operand),
            ValueTest::Integer(operand) => is_integer_and(&|number| number == operand),
            ValueTest::IntegerIn(sorted) => is_integer_and(&|number| sorted.binary_search(number).is_ok()),
            ValueTest::NotNullAndNot(test) => !value.is_null() && !test.passes(value),
            ValueTest::Range(range) => Number::of(value).is_some_and(|number| range.contains(&number)),
            ValueTest::Radius(radius) => is_point_and(&|point| radius.contains(point)),
            ValueTest::Box(bounds) => is_point_and(&|point| bounds.contains(point)),
            ValueTest::Polygon(polygon) => is_point_and(&|point| polygon.contains(point)),
            _ => value.as_str().is_some_and(|text| self.passes_text(text)),
        }
    }

    /// Returns what a text condition looks for.
    pub fn pattern(&self) -> Option<Pattern<'_>> {
        Some(match self {
            ValueTest::AllWords(query) | ValueTest::SomeWord(query) => Pattern::Words(query),
            ValueTest::Phrase(query) => Pattern::Phrase(query),
            ValueTest::AllTokens(spec, query) | ValueTest::SomeToken(spec, query) => {
                Pattern::Tokens(spec.tokenizer()?, query)
            }
            ValueTest::TokenPhrase(spec, query) => Pattern::TokenPhrase(spec.tokenizer()?, query),
            ValueTest::Fuzzy { tokenizer, query, .. } => Pattern::Fuzzy(*tokenizer, query),
            ValueTest::Prefix(part) => Pattern::Prefix(part),
            ValueTest::Substring(part) => Pattern::Substring(part),
            _ => return None,
        })
    }

    /// Whether a string passes.
    pub fn passes_text(&self, text: &str) -> bool {
        match self {
            ValueTest::Keyword(operand) => text == *operand,
            ValueTest::KeywordIn(sorted) => sorted.binary_search(&text).is_ok(),
            ValueTest::NotNullAndNot(test) => !test.passes_text(text),
            ValueTest::AllWords(_) | ValueTest::AllTokens(..) | ValueTest::Fuzzy { needs_all: true, .. } => {
                self.pattern().is_some_and(|pattern| pattern.is_all_in(text))
            }
            ValueTest::SomeWord(_)
            | ValueTest::SomeToken(..)
            | ValueTest::Phrase(_)
            | ValueTest::TokenPhrase(..)
            | ValueTest::Fuzzy { .. } => self.pattern().is_some_and(|pattern| pattern.is_some_in(text)),
            ValueTest::Prefix(operand) => text.starts_with(operand),
            ValueTest::Substring(operand) => text.contains(operand),
            ValueTest::DatetimeRange(range) => Timestamp::parse(text).is_some_and(|instant| range.contains(&instant)),
            ValueTest::Bool(_)
            | ValueTest::Integer(_)
            | ValueTest::IntegerIn(_)
            | ValueTest::Range(_)
            | ValueTest::Radius(_)
            | ValueTest::Box(_)
            | ValueTest::Polygon(_) => false,
        }
    }
}

/// Stored coordinates are not checked: what is out of range is merely far from everything.
fn geo_point(value: &Value) -> Option<GeoPoint> {
    let object = value.as_object()?;
    Some(GeoPoint { lon: object.get("lon")?.as_f64()?, lat: object.get("lat")?.as_f64()? })
}
