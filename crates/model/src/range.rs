//! Ranges of values, and how those of numbers are stored.

use serde::{Deserialize, Serialize};

use super::number::Number;

/// Bounds that must all hold for one value. Absent bounds are no constraint.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Range<T> {
    /// Below this.
    pub lt: Option<T>,
    /// At most this.
    pub lte: Option<T>,
    /// Above this.
    pub gt: Option<T>,
    /// At least this.
    pub gte: Option<T>,
}

impl<T: PartialOrd> Range<T> {
    /// Whether all bounds hold for `value`.
    pub fn contains(&self, value: &T) -> bool {
        self.lt.as_ref().is_none_or(|bound| value < bound)
            && self.lte.as_ref().is_none_or(|bound| value <= bound)
            && self.gt.as_ref().is_none_or(|bound| value > bound)
            && self.gte.as_ref().is_none_or(|bound| value >= bound)
    }
}

impl Range<Number> {
    /// Whether some bound is encoded in a way that the first version cannot decode.
    pub fn has_wide_bounds(&self) -> bool {
        let Range { lt, lte, gt, gte } = *self;
        [lt, lte, gt, gte].into_iter().any(|bound| matches!(stored::write(bound), stored::Bound::Integer(_)))
    }
}

/// How a range of numbers is encoded in the log and between nodes.
///
/// A bound is an `Option<f64>` with a third case, an integer from 2^53 on, which the first version cannot decode. That
/// version rounded integers to floats before it compared them. Below 2^53 this makes no difference; a float above is
/// decoded as the integer bound that gives the same results, so that all replicas apply an entry alike.
pub(super) mod stored {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::{Number, Range};

    #[derive(Serialize, Deserialize)]
    pub(super) enum Bound {
        Absent,
        Float(f64),
        Integer(i128),
    }

    /// Whether integers are rounded to this float.
    fn is_rounded_to(float: f64) -> bool {
        (9_007_199_254_740_992.0..=18_446_744_073_709_551_616.0).contains(&float.abs())
    }

    pub(super) fn write(bound: Option<Number>) -> Bound {
        match bound {
            None => Bound::Absent,
            Some(Number::Integer(value)) if is_rounded_to(value as f64) => Bound::Integer(value),
            // It has no fraction.
            Some(Number::Float(value)) if is_rounded_to(value) => Bound::Integer(value as i128),
            Some(value) => Bound::Float(value.as_f64()),
        }
    }

    fn read(bound: Bound, rounded: fn(f64) -> i128) -> Option<Number> {
        match bound {
            Bound::Absent => None,
            Bound::Float(value) if is_rounded_to(value) => Some(Number::Integer(rounded(value))),
            Bound::Float(value) => Some(Number::Float(value)),
            Bound::Integer(value) => Some(Number::Integer(value)),
        }
    }

    /// The first integer that is rounded to `float`, which has no fraction.
    fn first_rounded_to(float: f64) -> i128 {
        let first = float as i128 - ((float - float.next_down()) / 2.0) as i128;
        if (first as f64) < float { first + 1 } else { first }
    }

    /// The last integer that is rounded to `float`.
    fn last_rounded_to(float: f64) -> i128 {
        -first_rounded_to(-float)
    }

    pub(crate) fn serialize<S: Serializer>(range: &Range<Number>, out: S) -> Result<S::Ok, S::Error> {
        let Range { lt, lte, gt, gte } = *range;
        (write(lt), write(lte), write(gt), write(gte)).serialize(out)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Range<Number>, D::Error> {
        let (lt, lte, gt, gte) = Deserialize::deserialize(input)?;
        Ok(Range {
            lt: read(lt, first_rounded_to),
            lte: read(lte, last_rounded_to),
            gt: read(gt, last_rounded_to),
            gte: read(gte, first_rounded_to),
        })
    }
}

#[cfg(test)]
mod tests {

    use proptest::prelude::*;

    use super::*;
    use crate::filter::Predicate;
    use crate::testing::{any_float, any_number, any_range};

    /// A predicate as the first version encoded it.
    #[derive(Serialize)]
    enum OldPredicate {
        _Match,
        Range(Range<f64>),
    }

    fn read(bytes: &[u8]) -> Range<Number> {
        match postcard::from_bytes(bytes).unwrap() {
            Predicate::Range(range) => range,
            other => panic!("{other:?}"),
        }
    }

    proptest! {
        #[test]
        fn a_range_survives_the_log(range in any_range(any_number())) {
            prop_assert_eq!(read(&postcard::to_vec(&Predicate::Range(range)).unwrap()), range);
        }

        #[test]
        fn an_entry_of_the_first_version_keeps_its_meaning(range in any_range(any_float()), value in any_number()) {
            let bytes = postcard::to_vec(&OldPredicate::Range(range)).unwrap();
            prop_assert_eq!(read(&bytes).contains(&value), range.contains(&value.as_f64()), "{:?}", read(&bytes));
        }

        #[test]
        fn bounds_below_two_to_the_53_are_encoded_as_in_the_first_version(bound in -(1_i64 << 53) + 1..1 << 53) {
            let old = OldPredicate::Range(Range { lt: Some(bound as f64), lte: None, gt: Some(0.5), gte: None });
            let new = Predicate::Range(Range { lt: Some(bound.into()), lte: None, gt: Some(0.5.into()), gte: None });
            prop_assert_eq!(postcard::to_vec(&new).unwrap(), postcard::to_vec(&old).unwrap());
        }
    }
}
