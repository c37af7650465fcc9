//! Reading: searches, filters, lookups and statistics. A [`Reader`] cannot reach the locks that writes hold for a long time.
//!
//! - `plan` evaluates filters, with `bounds`, `required_values` and `expiry`, and `cache` keeps the results.
//! - `search` finds the nearest points, with `candidates`, `batches` and `ties`, and `recall` measures how well it does.
//! - `score` ranks points by examples, with `shortlist` and `examples`.
//! - `points`, `visit` and `sample` return points by their IDs, in order, and at random. `batch_len` limits how many are read at once.
//! - `fields`, `value_stats` and `spellings` read the payload indexes.

mod batch_len;
mod batches;
mod bounds;
mod cache;
mod candidates;
mod estimates;
mod examples;
mod expiry;
mod explain;
mod fields;
mod plan;
mod points;
mod released;
mod recall;
mod recall_history;
mod required_values;
mod sample;
mod score;
mod search;
mod shortlist;
mod spellings;
mod statistics;
mod ties;
mod value_stats;
mod visit;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
#[cfg(test)]
mod cache_tests;
#[cfg(test)]
mod changing_tests;
#[cfg(test)]
mod cost_tests;
#[cfg(test)]
mod field_tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use arc_swap::ArcSwapOption;

use crate::state::State;
use batch_len::BatchLen;
use batches::Batches;
use cache::ShardCache;
use recall::Sampling;

pub(crate) use batch_len::stored_payload_bytes;
pub use cache::ReadCache;
pub use estimates::{Estimate, Estimates, Searched};
pub use explain::{ConditionPlan, DecidedBy, FilterPlan, ReadPlan, explained};
pub use fields::TextSearch;
pub use points::FoundBy;
pub use recall_history::{RecallHistory, RecallMinute};
pub use released::Record;
pub use sample::RandomSample;
pub use score::{Among, Inspected, Rank, Scoring, similarity};
pub use search::{Found, Hit, Nearest, Needs, hit_order};
pub use spellings::Spellings;
pub(crate) use statistics::FieldStatus;
pub use statistics::{ShardSummary, VectorCounts};
pub use value_stats::{BUCKETS_MAX, Interval, ValueStats, as_float};

pub(crate) struct Reader {
    state: Arc<State>,
    cache: ArcSwapOption<ShardCache>,
    /// See [`crate::Shard::set_shard_count`].
    shard_count: AtomicUsize,
    /// Searches for a GPU.
    batches: Batches,
    /// Searches whose recall is to be measured.
    sampling: Sampling,
    /// See [`crate::Shard::take_searched`].
    is_searched: AtomicBool,
    /// The number of points whose payloads are read at once.
    payload_batch: BatchLen,
    /// The number of points whose vectors are fetched at once.
    vector_batch: BatchLen,
}

impl Reader {
    pub(crate) fn new(state: &Arc<State>) -> Reader {
        let (cache, batches, sampling, is_searched, payload_batch, vector_batch) = Default::default();
        let (state, shard_count) = (Arc::clone(state), AtomicUsize::new(1));
        Reader { state, cache, shard_count, batches, sampling, is_searched, payload_batch, vector_batch }
    }

    /// Takes over the settings of the shard that this one replaces.
    pub(crate) fn copy_settings(&self, old: &Reader) {
        self.set_shard_count(old.shard_count.load(Ordering::Relaxed));
        old.cache.load().iter().for_each(|cache| self.use_cache(&cache.shared));
    }

    pub(crate) fn set_shard_count(&self, count: usize) {
        self.shard_count.store(count.max(1), Ordering::Relaxed);
    }

    pub(crate) fn take_searched(&self) -> bool {
        self.is_searched.swap(false, Ordering::Relaxed)
    }
}
