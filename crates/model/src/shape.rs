//! What filters ask about, without the values that they ask for: for explanations and logs.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use super::filter::{Condition, Filter, Match, Predicate};
use super::payload::Path;

/// Conditions of a filter that are shown. There may be thousands, and the first ones tell enough.
pub const CONDITIONS_SHOWN_MAX: usize = 16;
/// Characters of a field's path that are shown.
const KEY_CHARS_MAX: usize = 100;

/// A condition without its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionShape {
    /// The field; `None`: the condition is about the point itself.
    pub key: Option<String>,
    /// What the protocol calls it: `match.value`, `range`, `has_id`.
    pub kind: Cow<'static, str>,
}

impl ConditionShape {
    /// The shape of `condition`.
    pub fn of(condition: &Condition) -> ConditionShape {
        let (key, kind) = match condition {
            Condition::Field(field) => (Some(&field.key), field.predicates.first().map_or("", kind_of)),
            Condition::IsEmpty(key) => (Some(key), "is_empty"),
            Condition::IsNull(key) => (Some(key), "is_null"),
            Condition::Nested { key, .. } => (Some(key), "nested"),
            Condition::HasId(_) => (None, "has_id"),
            Condition::HasVector(_) => (None, "has_vector"),
            Condition::Slice { .. } => (None, "slice"),
            Condition::Filter(_) => (None, "filter"),
            Condition::Expired(..) => (None, "expired"),
        };
        ConditionShape { key: key.map(shown), kind: Cow::Borrowed(kind) }
    }
}

fn shown(key: &Path) -> String {
    let text = key.to_string();
    if text.len() <= KEY_CHARS_MAX { text } else { text.chars().take(KEY_CHARS_MAX).collect() }
}

fn kind_of(predicate: &Predicate) -> &'static str {
    match predicate {
        Predicate::Match(operand) => match operand {
            Match::Bool(_) | Match::Integer(_) | Match::Keyword(_) => "match.value",
            Match::AnyInteger(_) | Match::AnyKeyword(_) => "match.any",
            Match::ExceptInteger(_) | Match::ExceptKeyword(_) => "match.except",
            Match::Text(_) | Match::FuzzyText(_) => "match.text",
            Match::TextAny(_) | Match::FuzzyTextAny(_) => "match.text_any",
            Match::Phrase(_) => "match.phrase",
            Match::Prefix(_) => "match.prefix",
            Match::Substring(_) => "match.substring",
        },
        Predicate::Range(_) | Predicate::DatetimeRange(_) => "range",
        Predicate::GeoRadius(_) => "geo_radius",
        Predicate::GeoBox(_) => "geo_bounding_box",
        Predicate::GeoPolygon(_) => "geo_polygon",
        Predicate::ValuesCount(_) => "values_count",
        Predicate::IsEmpty(_) => "is_empty",
        Predicate::IsNull(_) => "is_null",
    }
}

impl Filter {
    /// Its first [`CONDITIONS_SHOWN_MAX`] conditions, those of inner filters included.
    pub fn shape(&self) -> Vec<ConditionShape> {
        let mut shapes = Vec::new();
        self.add_shape(&mut shapes);
        shapes
    }

    fn add_shape(&self, shapes: &mut Vec<ConditionShape>) {
        let counted = self.min_should.iter().flat_map(|min_should| &min_should.conditions);
        for condition in self.must.iter().chain(&self.should).chain(counted).chain(&self.must_not) {
            if shapes.len() == CONDITIONS_SHOWN_MAX {
                return;
            }
            match condition {
                Condition::Filter(inner) => inner.add_shape(shapes),
                other => shapes.push(ConditionShape::of(other)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::filter::FieldCondition;
    use super::super::ids::PointId;
    use super::*;

    fn is(key: &str, value: &str) -> Condition {
        let predicates = vec![Predicate::Match(Match::Keyword(value.to_owned()))];
        Condition::Field(FieldCondition { key: key.parse().unwrap(), predicates })
    }

    #[test]
    fn a_shape_has_fields_and_kinds_but_no_values() {
        let inner = Filter { should: vec![is("address.city", "Rome")], ..Filter::default() };
        let filter = Filter {
            must: vec![Condition::Filter(Box::new(inner)), Condition::HasId([PointId::Num(7)].into())],
            must_not: vec![Condition::IsEmpty("tags".parse().unwrap())],
            ..Filter::default()
        };
        let shape = filter.shape();
        let shown: Vec<(Option<&str>, &str)> = shape.iter().map(|one| (one.key.as_deref(), &*one.kind)).collect();
        assert_eq!(shown, [(Some("address.city"), "match.value"), (None, "has_id"), (Some("tags"), "is_empty")]);
        assert!(!format!("{shape:?}").contains("Rome"));
    }

    #[test]
    fn the_shape_of_a_large_filter_is_small() {
        let long = format!("\"{}\"", "k ".repeat(1_000));
        let filter = Filter { must: vec![is(&long, "x"); 1_000], ..Filter::default() };
        let shape = filter.shape();
        assert_eq!(shape.len(), CONDITIONS_SHOWN_MAX);
        assert_eq!(shape[0].key.as_ref().unwrap().len(), KEY_CHARS_MAX);
    }
}
