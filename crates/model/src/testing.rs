//! Generators of numbers and ranges for property tests.

#![allow(clippy::unwrap_used)]

use std::fmt::Debug;

use proptest::prelude::*;
use serde_json::Value;

use crate::filter::Range;
use crate::number::Number;

/// Integers of JSON, most of them near the powers of two where floats become inexact.
pub fn any_integer() -> impl Strategy<Value = i128> {
    let edge = prop::sample::select(vec![0_i128, 1 << 53, 1 << 54, 1_768_907_445_451_174_114, 1 << 63, 1 << 64]);
    let near = (edge, -3000..3000_i128, any::<bool>()).prop_map(|(edge, off, is_negative)| {
        let near = if off % 3 == 0 { edge + off / 1000 } else { edge + off };
        (if is_negative { -near } else { near }).clamp(i64::MIN.into(), u64::MAX.into())
    });
    prop_oneof![4 => near, 1 => any::<i64>().prop_map(i128::from)]
}

/// Floats near such integers, halves, and extremes.
pub fn any_float() -> impl Strategy<Value = f64> {
    let special = vec![-0.0, 0.5, -0.5, 5e-324, 1e300, -1e300, f64::MAX];
    let near = (any_integer(), 0..3_u8).prop_map(|(integer, step)| match step {
        0 => integer as f64,
        1 => (integer as f64).next_up(),
        _ => (integer as f64).next_down(),
    });
    prop_oneof![6 => near, 1 => prop::sample::select(special), 1 => (-9..9_i32).prop_map(|n| f64::from(n) / 2.0)]
}

pub fn any_number() -> impl Strategy<Value = Number> {
    prop_oneof![any_integer().prop_map(Number::Integer), any_float().prop_map(Number::Float)]
}

pub fn json_of(number: Number) -> Value {
    match number {
        Number::Integer(value) => Value::Number(serde_json::Number::from_i128(value).unwrap()),
        Number::Float(value) => value.into(),
    }
}

pub fn any_range<T: Debug>(bound: impl Strategy<Value = T>) -> impl Strategy<Value = Range<T>> {
    let bounds = prop::array::uniform4(prop::option::of(bound));
    bounds.prop_map(|[lt, lte, gt, gte]| Range { lt, lte, gt, gte })
}
