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
    #[inline]
    pub fn of(value: &Value) -> Option<Number> {
        let number = value.as_number()?;
        number.as_i128().map(Number::Integer).or_else(|| number.as_f64().map(Number::Float))
    }

    /// The nearest float.
    #[inline]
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
    #[inline]
    fn eq(&self, other: &Number) -> bool {
        self.partial_cmp(other) == Some(Ordering::Equal)
    }
}

/// Exact. NaN compares with nothing.
impl PartialOrd for Number {
    #[inline]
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
mod tests {
    use super::*;
    use crate::testing::{any_number, json_of};
    use proptest::prelude::*;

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
