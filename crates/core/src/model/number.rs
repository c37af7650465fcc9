//! Numbers in payloads and conditions, compared by value.

use std::cmp::Ordering;

use serde_json::Value;

/// A JSON number. Integers stay integers: a float has only 53 bits.
#[derive(Clone, Copy, Debug)]
pub enum Number {
    Integer(i128),
    Float(f64),
}

impl Number {
    /// `value` as a number, if it is one.
    pub fn of(value: &Value) -> Option<Number> {
        let number = value.as_number()?;
        number.as_i128().map(Number::Integer).or_else(|| number.as_f64().map(Number::Float))
    }

    /// The nearest float.
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(value) => value as f64,
            Number::Float(value) => value,
        }
    }
}

impl From<i64> for Number {
    fn from(value: i64) -> Number {
        Number::Integer(value.into())
    }
}

impl From<u64> for Number {
    fn from(value: u64) -> Number {
        Number::Integer(value.into())
    }
}

impl From<f64> for Number {
    fn from(value: f64) -> Number {
        Number::Float(value)
    }
}

impl PartialEq for Number {
    fn eq(&self, other: &Number) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

/// Exact. NaN compares with nothing.
impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Number) -> Option<Ordering> {
        match (*self, *other) {
            (Number::Integer(a), Number::Integer(b)) => Some(a.cmp(&b)),
            (Number::Float(a), Number::Float(b)) => a.partial_cmp(&b),
            (Number::Integer(a), Number::Float(b)) => compare(a, b),
            (Number::Float(a), Number::Integer(b)) => compare(b, a).map(Ordering::reverse),
        }
    }
}

fn compare(integer: i128, float: f64) -> Option<Ordering> {
    if float.is_nan() {
        return None;
    }
    // The cast truncates, so the fraction decides between equals, and saturates beyond the range of integers.
    match integer.cmp(&(float as i128)) {
        Ordering::Equal => 0.0_f64.partial_cmp(&float.fract()),
        different => Some(different),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Integers of JSON, most of them near the powers of two where floats become inexact.
    pub(crate) fn any_integer() -> impl Strategy<Value = i128> {
        let edge = prop::sample::select(vec![0_i128, 1 << 53, 1 << 54, 1_768_907_445_451_174_114, 1 << 63, 1 << 64]);
        let near = (edge, -3000..3000_i128, any::<bool>()).prop_map(|(edge, off, is_negative)| {
            let near = if off % 3 == 0 { edge + off / 1000 } else { edge + off };
            (if is_negative { -near } else { near }).clamp(i64::MIN.into(), u64::MAX.into())
        });
        prop_oneof![4 => near, 1 => any::<i64>().prop_map(i128::from)]
    }

    /// Floats near such integers, halves, and extremes.
    pub(crate) fn any_float() -> impl Strategy<Value = f64> {
        let special = vec![-0.0, 0.5, -0.5, 5e-324, 1e300, -1e300, f64::MAX];
        let near = (any_integer(), 0..3_u8).prop_map(|(integer, step)| match step {
            0 => integer as f64,
            1 => (integer as f64).next_up(),
            _ => (integer as f64).next_down(),
        });
        prop_oneof![6 => near, 1 => prop::sample::select(special), 1 => (-9..9_i32).prop_map(|n| f64::from(n) / 2.0)]
    }

    pub(crate) fn any_number() -> impl Strategy<Value = Number> {
        prop_oneof![any_integer().prop_map(Number::Integer), any_float().prop_map(Number::Float)]
    }

    pub(crate) fn json_of(number: Number) -> Value {
        match number {
            Number::Integer(value) => Value::Number(serde_json::Number::from_i128(value).unwrap()),
            Number::Float(value) => value.into(),
        }
    }

    /// Twice the number, exactly; only for halves and integers below 2^126.
    fn doubled(number: Number) -> Option<i128> {
        match number {
            Number::Integer(value) => Some(2 * value),
            Number::Float(value) => {
                (2.0 * value.abs() < 1e38 && (2.0 * value).fract() == 0.0).then_some((2.0 * value) as i128)
            }
        }
    }

    proptest! {
        #[test]
        fn numbers_survive_json(number in any_number()) {
            prop_assert_eq!(Number::of(&json_of(number)), Some(number));
        }

        #[test]
        fn numbers_compare_as_their_values_do(a in any_number(), b in any_number()) {
            if let (Some(twice_a), Some(twice_b)) = (doubled(a), doubled(b)) {
                prop_assert_eq!(a.partial_cmp(&b), Some(twice_a.cmp(&twice_b)), "{:?} and {:?}", a, b);
            }
            prop_assert_eq!(b.partial_cmp(&a), a.partial_cmp(&b).map(Ordering::reverse));
        }
    }

    #[test]
    fn tiny_huge_and_nan_floats_compare_with_integers() {
        let order = |integer: i64, float: f64| Number::from(integer).partial_cmp(&Number::from(float));
        assert_eq!(order(0, 5e-324), Some(Ordering::Less));
        assert_eq!(order(0, -5e-324), Some(Ordering::Greater));
        assert_eq!(order(0, -0.0), Some(Ordering::Equal));
        assert_eq!(order(-1, -1.25), Some(Ordering::Greater));
        assert_eq!(order(i64::MAX, 1e300), Some(Ordering::Less));
        assert_eq!(order(i64::MIN, f64::NEG_INFINITY), Some(Ordering::Greater));
        assert_eq!(order(0, f64::NAN), None);
    }
}
