//! Points that expire (docs/expiry.md): since when their age counts, and how many wait to be deleted.
//!
//! Reads leave them out in `fan_out`, writes are timed in `guards`, and `control::expiry` deletes them.

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_engine::fan_out::ShardRead;
use quiver_engine::read::ANY_REPLICA;
use quiver_engine::route::CollectionRoute;
use quiver_model::collection::Expiry;
use quiver_model::datetime::Timestamp;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::{Admin, EngineError, Error};

impl Admin {
    /// Lets the rules of a request, if it has any, count from now.
    pub(crate) async fn begin_expiry(&self, expiry: &mut Option<Expiry>) -> Result<(), Error> {
        // Until then no collection has rules that none could replace.
        expiry.take_if(|rules| rules.is_empty() && !self.control.has_data_format_2());
        if let Some(expiry) = expiry {
            // Only nodes that know it tell their time.
            self.control.require_data_format_2("expiry").await?;
            expiry.since = self.control.write_time().await?.latest;
        }
        Ok(())
    }

    /// Counts the points of a collection, or returns `None` if they do not expire.
    pub(crate) async fn expiry_counts(&self, route: &CollectionRoute) -> Result<Option<ExpiryCounts>, EngineError> {
        if route.collection.config.expiry.is_none() {
            return Ok(None);
        }
        let expired = self.engine.read_all_shards(route, ExpiredCount(self.control.read_time()), ANY_REPLICA).await?;
        let live = self.engine.count_passively(route, None).await?;
        Ok(Some(ExpiryCounts { live, expired: expired.into_iter().sum() }))
    }
}

/// Each number is counted by itself. Subtracting one from the stored points would be wrong if a deletion came in between.
#[derive(Clone, Copy)]
pub(crate) struct ExpiryCounts {
    pub(crate) live: u64,
    /// These points are not deleted yet.
    pub(crate) expired: u64,
}

/// The number of a shard's points that have expired by this time.
#[derive(Serialize, Deserialize)]
pub struct ExpiredCount(Timestamp);

impl ShardRead for ExpiredCount {
    const WHAT: &'static str = "counting";
    const KIND: ReadKind = ReadKind::ExpiredCount;
    type Part = u64;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<u64, ReadError> {
        shard.expired_count(self.0, stop)
    }
}
