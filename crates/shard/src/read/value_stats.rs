//! Statistics of the numbers in a field, from its range index. Those of several shards add up to those of all their points.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quiver_core::index::Stop;
use quiver_model::query::OrderValue;
use quiver_model::{Filter, Path, Slot};
use quiver_payload::index::{FieldIndex, Meter};
use serde::{Deserialize, Serialize};

use super::Reader;
use crate::ReadError;

/// Buckets of a histogram, the empty ones included.
pub const BUCKETS_MAX: usize = 10_000;

/// Values are added up divided by this, 2^64: that rounds nothing, and no sum overflows.
const SUM_SCALE: f64 = 18_446_744_073_709_551_616.0;

/// From this number of a bucket on, 2^52, floats do not tell its edges apart.
const BUCKET_NUMBER_MAX: u64 = 1 << 52;

/// The width of a histogram's buckets. Bucket `n` has the values from `n` times this up to, but without, `n + 1` times this.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Interval(f64);

impl Interval {
    /// `None` unless the width is positive and finite.
    pub fn new(width: f64) -> Option<Interval> {
        (width > 0.0 && width.is_finite()).then_some(Interval(width))
    }

    /// Where a bucket begins.
    pub fn edge(self, bucket: i64) -> f64 {
        let per_unit = (1.0 / self.0).round();
        let edge = match 1.0 / per_unit == self.0 {
            // 3 / 10 is the float that 0.3 stands for, and 3 * 0.1 is not.
            true => bucket as f64 / per_unit,
            false => bucket as f64 * self.0,
        };
        edge.clamp(f64::MIN, f64::MAX)
    }

    fn bucket_of(self, value: f64) -> i64 {
        let near = (value / self.0).floor() as i64;
        // The division may have rounded across an edge.
        let is_before = value < self.edge(near);
        let is_behind = value >= self.edge(near.saturating_add(1));
        near.saturating_add(i64::from(is_behind) - i64::from(is_before))
    }

    /// The buckets from the least value to the greatest. `None`: they are too many, or too narrow for such large values.
    pub fn buckets(self, (min, max): (OrderValue, OrderValue)) -> Option<RangeInclusive<i64>> {
        let (first, last) = (self.bucket_of(as_float(min)), self.bucket_of(as_float(max)));
        let is_exact = first.unsigned_abs().max(last.unsigned_abs()) < BUCKET_NUMBER_MAX;
        (is_exact && last.abs_diff(first) < BUCKETS_MAX as u64).then_some(first..=last)
    }
}

/// The nearest float.
pub fn as_float(value: OrderValue) -> f64 {
    match value {
        OrderValue::Integer(value) => value as f64,
        OrderValue::Float(value) => value,
    }
}

/// What is known of some values.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ValueStats {
    /// How many there are.
    pub count: u64,
    /// The least and the greatest one.
    pub range: Option<(OrderValue, OrderValue)>,
    scaled_sum: f64,
    /// How many each bucket has that is not empty. Some are missing if there are more than [`BUCKETS_MAX`].
    pub buckets: BTreeMap<i64, u64>,
}

impl ValueStats {
    /// `None`: there are no values.
    pub fn mean(&self) -> Option<f64> {
        let (min, max) = self.range?;
        // Rounding must not take it out of their range.
        Some((self.scaled_sum / self.count as f64 * SUM_SCALE).max(as_float(min)).min(as_float(max)))
    }

    /// Adds the values of another shard.
    pub fn merge(&mut self, other: ValueStats) {
        self.count += other.count;
        self.scaled_sum += other.scaled_sum;
        if let Some(range) = other.range {
            self.widen(range);
        }
        other.buckets.into_iter().for_each(|(bucket, count)| self.fill(bucket, count));
    }

    fn add(&mut self, value: OrderValue, interval: Option<Interval>) {
        self.count += 1;
        self.scaled_sum += as_float(value) / SUM_SCALE;
        self.widen((value, value));
        if let Some(interval) = interval {
            self.fill(interval.bucket_of(as_float(value)), 1);
        }
    }

    fn widen(&mut self, (from, to): (OrderValue, OrderValue)) {
        let (min, max) = self.range.unwrap_or((from, to));
        let by_value = OrderValue::total_cmp;
        self.range = Some((std::cmp::min_by(min, from, by_value), std::cmp::max_by(max, to, by_value)));
    }

    fn fill(&mut self, bucket: i64, count: u64) {
        // More of them make no histogram, as `Interval::buckets` will say.
        if self.buckets.len() <= BUCKETS_MAX {
            *self.buckets.entry(bucket).or_default() += count;
        }
    }
}

impl Reader {
    pub(crate) fn value_stats(
        &self,
        key: &Path,
        filter: Option<&Filter>,
        interval: Option<Interval>,
        stop: &Stop,
    ) -> Result<ValueStats, ReadError> {
        self.with_selected(filter, None, stop, |fields, selected| {
            let values = fields.answer(key, |key| ReadError::NoRangeIndex { key }, FieldIndex::order)?;
            let (mut stats, meter) = (ValueStats::default(), Meter::new(stop));
            for slot in selected.unwrap_or(fields.present()) {
                let keys = values.keys_of(Slot(slot));
                meter.spend(keys.len())?;
                keys.iter().for_each(|key| stats.add(values.value(*key), interval));
            }
            Ok(stats)
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stats(values: &[f64], interval: Option<Interval>) -> ValueStats {
        let mut stats = ValueStats::default();
        values.iter().for_each(|value| stats.add(OrderValue::Float(*value), interval));
        stats
    }

    #[test]
    fn edges_of_decimal_fractions_are_the_numbers_that_people_write() {
        let tenth = Interval::new(0.1).unwrap();
        assert_eq!([3, 7, -3].map(|bucket| tenth.edge(bucket)), [0.3, 0.7, -0.3]);
        assert_eq!([0.3, 0.7, 0.29, -0.3, -0.01].map(|value| tenth.bucket_of(value)), [3, 7, 2, -3, -1]);
    }

    #[test]
    fn the_largest_numbers_have_a_mean() {
        assert_eq!(stats(&[f64::MAX, f64::MAX], None).mean(), Some(f64::MAX));
        assert_eq!(stats(&[f64::MAX, f64::MIN], None).mean(), Some(0.0));
        assert_eq!(stats(&[0.1; 3], None).mean(), Some(0.1));
        assert_eq!(stats(&[], None).mean(), None);
    }

    #[test]
    fn too_many_buckets_take_little_memory_and_make_no_histogram() {
        let (one, values) = (Interval::new(1.0), (0..30_000).map(f64::from).collect::<Vec<_>>());
        let buckets = |values: &[f64]| one.unwrap().buckets(stats(values, one).range.unwrap());
        assert_eq!(stats(&values, one).buckets.len(), BUCKETS_MAX + 1);
        assert_eq!(buckets(&values[..BUCKETS_MAX]), Some(0..=9_999));
        assert_eq!((buckets(&values[..=BUCKETS_MAX]), buckets(&[1e300])), (None, None));
    }

    proptest! {
        #[test]
        fn a_value_lies_between_the_edges_of_its_bucket(
            cents in -100_000..100_000,
            width in prop_oneof![prop::sample::select(vec![0.01, 0.05, 0.1, 0.3, 1.0, 2.5, 7.0]), 1e-6..1e6],
        ) {
            let (value, interval) = (f64::from(cents) / 100.0, Interval::new(width).unwrap());
            let bucket = interval.bucket_of(value);
            prop_assert!(interval.edge(bucket) <= value && value < interval.edge(bucket + 1));
        }
    }
}
