//! Rate limits: token buckets on this node, for reads and for writes of a collection, and for those of a tenant
//! (docs/protocol.md, "Rate limits").
//!
//! A bucket starts full with as many tokens as the limit, and gains a sixtieth of the limit per second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quiver_model::Path;
use serde_json::Value;

use super::violation::{RateExceeded, RetryLater};

const SECONDS_PER_MINUTE: f64 = 60.0;
/// Beyond that, buckets that are full again are forgotten, which changes nothing. If most are in use, all begin anew.
const BUCKETS_MAX: usize = 50_000;

/// Monotonic time; replaced in tests.
type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// All buckets.
pub(crate) struct RateLimits {
    clock: Clock,
    /// Locked briefly.
    buckets: Mutex<HashMap<BucketKey, Bucket>>,
}

/// What a bucket is for. A changed limit has a new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct BucketKey {
    /// `created_index` of the collection.
    pub(super) collection: u64,
    /// The tenant's fields; `None`: all callers.
    pub(super) tenant: Option<Arc<[(Path, Value)]>>,
    pub(super) is_write: bool,
    /// Tokens when full, and per minute.
    pub(super) limit: u64,
}

struct Bucket {
    /// 0 to the limit.
    tokens: f64,
    /// When `tokens` was computed.
    at: Duration,
}

impl Default for RateLimits {
    fn default() -> RateLimits {
        let started = Instant::now();
        RateLimits::new(Box::new(move || started.elapsed()))
    }
}

impl RateLimits {
    fn new(clock: Clock) -> RateLimits {
        RateLimits { clock, buckets: Mutex::default() }
    }

    /// Takes `cost` tokens from each of these buckets, or none at all and returns when to retry.
    pub(super) fn take(&self, keys: &[BucketKey], cost: u64) -> Result<(), RateExceeded> {
        let mut buckets = self.with_tokens(keys, cost)?;
        for key in keys {
            if let Some(bucket) = buckets.get_mut(key) {
                bucket.tokens -= cost as f64;
            }
        }
        Ok(())
    }

    /// As [`RateLimits::take`], but takes nothing.
    pub(super) fn check(&self, keys: &[BucketKey], cost: u64) -> Result<(), RateExceeded> {
        self.with_tokens(keys, cost).map(drop)
    }

    /// All buckets, if each of these has `cost` tokens now.
    fn with_tokens(
        &self,
        keys: &[BucketKey],
        cost: u64,
    ) -> Result<MutexGuard<'_, HashMap<BucketKey, Bucket>>, RateExceeded> {
        let mut buckets = self.buckets.lock();
        let now = (self.clock)();
        if buckets.len() + keys.len() > BUCKETS_MAX {
            buckets.retain(|_, bucket| now.saturating_sub(bucket.at).as_secs_f64() < SECONDS_PER_MINUTE);
            // Otherwise the next calls might have to look through all of them, too.
            if buckets.len() > BUCKETS_MAX / 2 {
                buckets.clear();
            }
        }
        for key in keys {
            let refused = |retry| RateExceeded { is_write: key.is_write, cost, retry };
            if cost > key.limit {
                return Err(refused(None));
            }
            let limit = key.limit as f64;
            let bucket = buckets.entry(key.clone()).or_insert(Bucket { tokens: limit, at: now });
            let per_second = limit / SECONDS_PER_MINUTE;
            let gained = now.saturating_sub(bucket.at).as_secs_f64() * per_second;
            (bucket.tokens, bucket.at) = ((bucket.tokens + gained).min(limit), now);
            if bucket.tokens < cost as f64 {
                // At most a minute, because the cost is within the limit.
                let after_s = ((cost as f64 - bucket.tokens) / per_second).ceil() as u32;
                return Err(refused(Some(RetryLater { available_tokens: bucket.tokens, after_s })));
            }
        }
        Ok(buckets)
    }

    /// Drops the buckets of a collection whose limits were changed, or that was deleted.
    pub(crate) fn forget(&self, collection: u64) {
        self.buckets.lock().retain(|key, _| key.collection != collection);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Limits with a manual clock, in milliseconds.
    fn limits() -> (RateLimits, Arc<AtomicU64>) {
        let now_ms = Arc::new(AtomicU64::new(0));
        let clock = Arc::clone(&now_ms);
        let clock: Clock = Box::new(move || Duration::from_millis(clock.load(Ordering::Relaxed)));
        (RateLimits::new(clock), now_ms)
    }

    fn reads(limit: u64) -> BucketKey {
        BucketKey { collection: 1, tenant: None, is_write: false, limit }
    }

    fn reads_of(tenant: &str, limit: u64) -> BucketKey {
        let field: (Path, Value) = ("t".parse().unwrap(), tenant.into());
        BucketKey { tenant: Some([field].into()), ..reads(limit) }
    }

    fn refused(cost: u64, available_tokens: f64, after_s: u32) -> Result<(), RateExceeded> {
        Err(RateExceeded { is_write: false, cost, retry: Some(RetryLater { available_tokens, after_s }) })
    }

    #[test]
    fn a_bucket_starts_full_and_refills_by_a_sixtieth_per_second() {
        let (limits, now_ms) = limits();
        let take = |cost| limits.take(&[reads(60)], cost);
        assert_eq!(take(60), Ok(()));
        assert_eq!(take(1), refused(1, 0.0, 1));
        assert_eq!(take(60), refused(60, 0.0, 60));
        now_ms.store(2_500, Ordering::Relaxed);
        assert_eq!(take(3), refused(3, 2.5, 1));
        assert_eq!(take(2), Ok(()));
        now_ms.store(1_000_000, Ordering::Relaxed);
        assert_eq!(take(60), Ok(()), "no more than full");
        assert_eq!(take(1), refused(1, 0.0, 1));
    }

    #[test]
    fn a_call_that_costs_more_than_the_limit_is_never_admitted() {
        let (limits, now_ms) = limits();
        let take = |cost| limits.take(&[reads(10)], cost);
        assert_eq!(take(11), Err(RateExceeded { is_write: false, cost: 11, retry: None }));
        assert_eq!(take(10), Ok(()));
        assert_eq!(take(10), refused(10, 0.0, 60));
        now_ms.store(30_000, Ordering::Relaxed);
        assert_eq!(take(10), refused(10, 5.0, 30));
        assert_eq!(limits.take(&[reads(0)], 1), Err(RateExceeded { is_write: false, cost: 1, retry: None }));
    }

    #[test]
    fn each_collection_has_a_bucket_for_reads_and_one_for_writes() {
        let (limits, _) = limits();
        let other = || BucketKey { collection: 2, ..reads(1) };
        assert_eq!(limits.take(&[reads(1)], 1), Ok(()));
        assert!(limits.take(&[reads(1)], 1).is_err());
        assert_eq!(limits.take(&[BucketKey { is_write: true, ..reads(1) }], 1), Ok(()));
        assert_eq!(limits.take(&[other()], 1), Ok(()));
        limits.forget(1);
        assert_eq!(limits.take(&[reads(1)], 1), Ok(()));
        assert!(limits.take(&[other()], 1).is_err(), "another collection's stay");
    }

    #[test]
    fn a_changed_limit_starts_with_a_full_bucket() {
        let (limits, _) = limits();
        assert_eq!(limits.take(&[reads(1)], 1), Ok(()));
        assert_eq!(limits.take(&[reads(2)], 2), Ok(()));
        assert!(limits.take(&[reads(2)], 1).is_err());
        assert!(limits.take(&[reads(1)], 1).is_err(), "going back gives nothing");
    }

    #[test]
    fn a_call_takes_from_all_its_buckets_or_from_none() {
        let (limits, _) = limits();
        let by = |tenant: &str| limits.take(&[reads(5), reads_of(tenant, 2)], 2);
        assert_eq!(by("a"), Ok(()));
        assert_eq!(by("a"), refused(2, 0.0, 60), "the tenant's is empty");
        assert_eq!(by("b"), Ok(()), "the refused call has cost the collection nothing");
        assert_eq!(by("c"), refused(2, 1.0, 12), "the collection's is empty");
        assert_eq!(limits.take(&[reads_of("c", 2)], 2), Ok(()));
    }

    #[test]
    fn the_number_of_buckets_is_limited() {
        let (limits, now_ms) = limits();
        let take = |tenant: &str| limits.take(&[reads_of(tenant, 1)], 1);
        let fill = || (1..BUCKETS_MAX).for_each(|tenant| assert_eq!(take(&tenant.to_string()), Ok(())));
        fill();
        now_ms.store(59_000, Ordering::Relaxed);
        assert_eq!(take("a"), Ok(()));
        now_ms.store(60_000, Ordering::Relaxed);
        assert_eq!(take("b"), Ok(()));
        assert_eq!(limits.buckets.lock().len(), 2, "the others are full again");
        assert!(take("a").is_err() && take("b").is_err());
        fill();
        assert_eq!(limits.buckets.lock().len(), 1, "all were in use");
        assert_eq!(take("a"), Ok(()));
    }
}
