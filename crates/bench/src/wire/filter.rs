//! Converts a filter from REST's JSON to a gRPC message. Supports only what measurements need; the rest is refused by
//! name.

use quiver_proto::qdrant::condition::ConditionOneOf;
use quiver_proto::qdrant::r#match::MatchValue;
use quiver_proto::qdrant::{Condition, FieldCondition, Filter, Match, Range, RepeatedIntegers, RepeatedStrings};
use serde_json::{Map, Value};

/// A filter that is invalid or not supported over gRPC.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// An unsupported or unknown member.
    #[error(
        "`{0}` cannot be sent over gRPC from here: only must, should, must_not of match value, match any and range"
    )]
    Unknown(String),
    /// A value of the wrong type.
    #[error("`{0}` should be {1}")]
    Kind(&'static str, &'static str),
    /// A condition without a field.
    #[error("a condition has no `key`")]
    KeyMissing,
}

pub(super) fn wire_from_json(filter: &Value) -> Result<Filter, FilterError> {
    let mut wire = Filter::default();
    for (clause, conditions) in object(filter, "filter")? {
        let conditions = match conditions {
            Value::Array(conditions) => conditions.iter().map(condition).collect::<Result<_, _>>()?,
            one => vec![condition(one)?],
        };
        match clause.as_str() {
            "must" => wire.must = conditions,
            "should" => wire.should = conditions,
            "must_not" => wire.must_not = conditions,
            other => return Err(FilterError::Unknown(other.to_owned())),
        }
    }
    Ok(wire)
}

fn condition(json: &Value) -> Result<Condition, FilterError> {
    let mut field = FieldCondition::default();
    for (part, value) in object(json, "condition")? {
        match part.as_str() {
            "key" => field.key = value.as_str().ok_or(FilterError::Kind("key", "a text"))?.to_owned(),
            "match" => field.r#match = Some(Match { match_value: Some(match_value(value)?), fuzzy: None }),
            "range" => field.range = Some(range(value)?),
            other => return Err(FilterError::Unknown(other.to_owned())),
        }
    }
    if field.key.is_empty() {
        return Err(FilterError::KeyMissing);
    }
    Ok(Condition { condition_one_of: Some(ConditionOneOf::Field(field)) })
}

fn match_value(json: &Value) -> Result<MatchValue, FilterError> {
    let mut parts = object(json, "match")?.iter();
    let (Some((part, value)), None) = (parts.next(), parts.next()) else {
        return Err(FilterError::Kind("match", "an object of one member"));
    };
    match (part.as_str(), value) {
        ("value", Value::String(text)) => Ok(MatchValue::Keyword(text.clone())),
        ("value", Value::Bool(boolean)) => Ok(MatchValue::Boolean(*boolean)),
        ("value", number) => number
            .as_i64()
            .map(MatchValue::Integer)
            .ok_or(FilterError::Kind("match.value", "a text, an integer or a boolean")),
        ("any", Value::Array(values)) => {
            any(values).ok_or(FilterError::Kind("match.any", "a list of texts or of integers"))
        }
        ("any", _) => Err(FilterError::Kind("match.any", "a list of texts or of integers")),
        (other, _) => Err(FilterError::Unknown(other.to_owned())),
    }
}

fn any(values: &[Value]) -> Option<MatchValue> {
    let integers: Option<Vec<i64>> = values.iter().map(Value::as_i64).collect();
    if let Some(integers) = integers {
        return Some(MatchValue::Integers(RepeatedIntegers { integers }));
    }
    let strings = values.iter().map(|value| value.as_str().map(str::to_owned)).collect::<Option<_>>()?;
    Some(MatchValue::Keywords(RepeatedStrings { strings }))
}

fn range(json: &Value) -> Result<Range, FilterError> {
    let mut range = Range::default();
    for (bound, value) in object(json, "range")? {
        let number = Some(value.as_f64().ok_or(FilterError::Kind("range", "bounds that are numbers"))?);
        match bound.as_str() {
            "lt" => range.lt = number,
            "lte" => range.lte = number,
            "gt" => range.gt = number,
            "gte" => range.gte = number,
            other => return Err(FilterError::Unknown(other.to_owned())),
        }
    }
    Ok(range)
}

fn object<'a>(json: &'a Value, what: &'static str) -> Result<&'a Map<String, Value>, FilterError> {
    json.as_object().ok_or(FilterError::Kind(what, "an object"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn field(key: &str, value: Option<MatchValue>, range: Option<Range>) -> Condition {
        let r#match = value.map(|value| Match { match_value: Some(value), fuzzy: None });
        let field = FieldCondition { key: key.to_owned(), r#match, range, ..Default::default() };
        Condition { condition_one_of: Some(ConditionOneOf::Field(field)) }
    }

    #[test]
    fn supported_filters_are_converted() {
        let json = json!({
            "must": [
                {"key": "a", "match": {"value": "x"}},
                {"key": "b", "range": {"gte": 1, "lt": 2.5}},
                {"key": "c", "match": {"any": [1, 2]}},
            ],
            "should": {"key": "d", "match": {"any": ["x", "y"]}},
            "must_not": [{"key": "e", "match": {"value": -3}}, {"key": "f", "match": {"value": true}}],
        });
        let range = Range { gte: Some(1.0), lt: Some(2.5), ..Default::default() };
        let keywords = RepeatedStrings { strings: vec!["x".to_owned(), "y".to_owned()] };
        let want = Filter {
            must: vec![
                field("a", Some(MatchValue::Keyword("x".to_owned())), None),
                field("b", None, Some(range)),
                field("c", Some(MatchValue::Integers(RepeatedIntegers { integers: vec![1, 2] })), None),
            ],
            should: vec![field("d", Some(MatchValue::Keywords(keywords)), None)],
            must_not: vec![
                field("e", Some(MatchValue::Integer(-3)), None),
                field("f", Some(MatchValue::Boolean(true)), None),
            ],
            min_should: None,
        };
        assert_eq!(wire_from_json(&json), Ok(want));
    }

    #[test]
    fn unsupported_filters_are_refused_by_name() {
        let check = |json: Value, want: FilterError| assert_eq!(wire_from_json(&json), Err(want));
        let unknown = |part: &str| FilterError::Unknown(part.to_owned());
        check(json!({"min_should": []}), unknown("min_should"));
        check(json!({"must": [{"has_id": [1]}]}), unknown("has_id"));
        check(json!({"must": [{"must": []}]}), unknown("must"));
        check(json!({"must": [{"key": "a", "geo_radius": {}}]}), unknown("geo_radius"));
        check(json!({"must": [{"key": "a", "match": {"text": "x"}}]}), unknown("text"));
        check(json!({"must": [{"key": "a", "range": {"above": 1}}]}), unknown("above"));
        check(json!({"must": [{"match": {"value": 1}}]}), FilterError::KeyMissing);
        check(json!([]), FilterError::Kind("filter", "an object"));
        check(json!({"must": [1]}), FilterError::Kind("condition", "an object"));
        check(json!({"must": [{"key": "a", "match": {"any": [1, "x"]}}]}), {
            FilterError::Kind("match.any", "a list of texts or of integers")
        });
        check(json!({"must": [{"key": "a", "match": {"value": 1.5}}]}), {
            FilterError::Kind("match.value", "a text, an integer or a boolean")
        });
    }
}
