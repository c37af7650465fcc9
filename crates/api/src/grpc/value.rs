//! Conversion of JSON values and payloads (docs/protocol.md, "Message values").

use std::collections::BTreeMap;

use quiver_model::Payload;
use serde_json::{Map, Number, Value};

use super::pb;
use super::pb::value::Kind;
use crate::checks::{self, Checked, ValidationErrors};
use crate::reserved_key;
use crate::status::ApiError;

/// Levels of nested messages that every client can decode. An entry of a map is a message, too.
const MESSAGES_MAX: usize = 100;
/// Levels above a payload's values in the deepest response: groups, group, point, entry, value.
const MESSAGES_AROUND: usize = 5;

/// A payload. NaN and infinite numbers are refused.
pub(super) fn payload_from_wire(errors: &mut ValidationErrors, wire: BTreeMap<String, pb::Value>) -> Checked<Payload> {
    let members = object_from_wire(errors, wire)?;
    checks::payload(errors, members, None)
}

pub(super) fn object_from_wire(
    errors: &mut ValidationErrors,
    wire: BTreeMap<String, pb::Value>,
) -> Checked<Map<String, Value>> {
    wire.keys().try_for_each(|key| reserved_key::check(errors, key))?;
    wire.into_iter().map(|(key, value)| Ok((key, value_from_wire(errors, value)?))).collect()
}

/// The recursion is bounded by the decoder's depth limit.
pub(super) fn value_from_wire(errors: &mut ValidationErrors, wire: pb::Value) -> Checked<Value> {
    Ok(match wire.kind {
        None | Some(Kind::NullValue(_)) => Value::Null,
        Some(Kind::BoolValue(value)) => Value::Bool(value),
        Some(Kind::IntegerValue(value)) => Value::Number(value.into()),
        Some(Kind::DoubleValue(value)) => match Number::from_f64(value) {
            Some(number) => Value::Number(number),
            None => {
                return errors.add(ApiError::wrong_input(format_args!("a payload cannot hold the number {value}")));
            }
        },
        Some(Kind::StringValue(value)) => Value::String(value),
        Some(Kind::StructValue(value)) => Value::Object(object_from_wire(errors, value.fields)?),
        Some(Kind::ListValue(value)) => {
            Value::Array(value.values.into_iter().map(|item| value_from_wire(errors, item)).collect::<Checked<_>>()?)
        }
    })
}

/// A payload; an empty map if it was not selected.
pub(super) fn wire_from_payload(payload: Option<Payload>) -> BTreeMap<String, pb::Value> {
    payload.map_or_else(BTreeMap::new, |payload| wire_from_object(payload.0, MESSAGES_MAX - MESSAGES_AROUND))
}

fn wire_from_object(object: Map<String, Value>, left: usize) -> BTreeMap<String, pb::Value> {
    object.into_iter().map(|(key, value)| (key, wire_from_value(value, left))).collect()
}

/// `left` is the number of levels that may follow. Deeper values are sent as JSON text: otherwise the client could not
/// decode the response.
fn wire_from_value(value: Value, left: usize) -> pb::Value {
    let kind = match value {
        // An object takes three levels: itself, an entry and its value.
        Value::Array(_) | Value::Object(_) if left < 3 => Kind::StringValue(value.to_string()),
        Value::Null => Kind::NullValue(pb::NullValue::NullValue as i32),
        Value::Bool(value) => Kind::BoolValue(value),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => Kind::IntegerValue(integer),
            // Every JSON number has a nearest f64.
            None => Kind::DoubleValue(number.as_f64().unwrap_or_default()),
        },
        Value::String(value) => Kind::StringValue(value),
        Value::Array(items) => {
            let values = items.into_iter().map(|item| wire_from_value(item, left - 2)).collect();
            Kind::ListValue(pb::ListValue { values })
        }
        Value::Object(object) => Kind::StructValue(pb::Struct { fields: wire_from_object(object, left - 3) }),
    };
    pb::Value { kind: Some(kind) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::grpc::status::run;

    fn payload(value: Value) -> Payload {
        let Value::Object(object) = value else { panic!("{value} is no object") };
        Payload(object)
    }

    fn round_trip(before: Payload) -> Payload {
        payload_from_wire(&mut ValidationErrors::new(), wire_from_payload(Some(before))).unwrap()
    }

    #[test]
    fn every_kind_of_value_survives_a_round_trip() {
        let before = payload(json!({
            "null": null, "bool": true, "int": -3, "int_max": i64::MAX, "int_min": i64::MIN, "double": 1.0,
            "tiny": 5e-324, "text": "ü", "list": [1, 1.5, [null], {}], "object": {"a": {"b": []}}, "": 0,
        }));
        assert_eq!(round_trip(before.clone()), before);
    }

    #[test]
    fn integers_stay_integers_unless_above_i64() {
        let wire = wire_from_payload(Some(payload(json!({"i": 1, "d": 1.0, "u": u64::MAX}))));
        let kind = |key: &str| wire.get(key).unwrap().kind.clone().unwrap();
        assert_eq!(kind("i"), Kind::IntegerValue(1));
        assert_eq!(kind("d"), Kind::DoubleValue(1.0));
        assert_eq!(kind("u"), Kind::DoubleValue(18_446_744_073_709_551_615.0));
    }

    #[test]
    fn nan_and_infinite_numbers_are_refused() {
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            let list = pb::ListValue { values: vec![pb::Value { kind: Some(Kind::DoubleValue(number)) }] };
            let wire = BTreeMap::from([("a".to_owned(), pb::Value { kind: Some(Kind::ListValue(list)) })]);
            let error = run(|errors| payload_from_wire(errors, wire)).unwrap_err();
            assert_eq!(error, format!("Wrong input: a payload cannot hold the number {number}"));
        }
    }

    #[test]
    fn a_value_without_a_kind_is_null() {
        let wire = BTreeMap::from([("a".to_owned(), pb::Value { kind: None })]);
        assert_eq!(payload_from_wire(&mut ValidationErrors::new(), wire).unwrap(), payload(json!({"a": null})));
    }

    fn any_value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            (-1e300..1e300_f64).prop_map(Value::from),
            ".{0,5}".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 32, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(".{0,3}", inner, 0..4)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn payloads_survive_a_round_trip(value in any_value()) {
            let before = payload(json!({ "value": value }));
            prop_assert_eq!(round_trip(before.clone()), before);
        }
    }
}
