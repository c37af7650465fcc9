//! Counts points for reports and quotas, without keeping the shards on other nodes from becoming cold.

use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_model::Filter;
use quiver_shard::{ReadError, Shard};
use serde::{Deserialize, Serialize};

use crate::fan_out::ShardRead;
use crate::read::{ANY_REPLICA, Count};
use crate::route::CollectionRoute;
use crate::{Engine, Error};

/// This byte follows the encoded counts. Earlier versions ignore it, whereas they would refuse a new [`ReadKind`].
const MARKER: u8 = u8::MAX;

#[derive(Serialize, Deserialize)]
struct PassiveCount(Count);

impl ShardRead for PassiveCount {
    const WHAT: &'static str = Count::WHAT;
    const KIND: ReadKind = Count::KIND;
    type Part = u64;

    fn part(&self, shard: &Shard, stop: &Stop) -> Result<u64, ReadError> {
        self.0.part(shard, stop)
    }

    fn encode(reads: &[Arc<PassiveCount>]) -> Vec<u8> {
        postcard::to_vec(&(reads, MARKER)).unwrap_or_default()
    }

    fn without_expired(&self, unexpired: &Filter) -> Option<PassiveCount> {
        self.0.without_expired(unexpired).map(PassiveCount)
    }
}

/// Returns whether another node has sent this read for [`Engine::count_passively`].
pub fn is_passive_count(kind: ReadKind, body: &[u8]) -> bool {
    // The last byte of a client's filter may equal the marker.
    kind == Count::KIND && body.ends_with(&[MARKER]) && postcard::from_bytes::<(Vec<Count>, u8)>(body).is_ok()
}

impl Engine {
    /// Returns the number of unexpired points that match, by any replica. It does not apply the route's tenant.
    pub async fn count_passively(&self, route: &CollectionRoute, filter: Option<Filter>) -> Result<u64, Error> {
        Ok(self.read_all_shards(route, PassiveCount(Count { filter }), ANY_REPLICA).await?.into_iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_of_a_client_is_not_passive() {
        let of_client = Count::encode(&[Arc::new(Count { filter: None })]);
        let passive = PassiveCount::encode(&[Arc::new(PassiveCount(Count { filter: None }))]);
        assert_eq!([of_client, passive].map(|body| is_passive_count(ReadKind::Count, &body)), [false, true]);
    }
}
