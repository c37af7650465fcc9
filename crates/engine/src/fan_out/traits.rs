//! The traits that each kind of read implements: what one shard computes, and how the results of all shards are combined.

use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_model::{Filter, Record};
use quiver_shard::{ReadError, Shard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::fetch::{Fetch, FetchedPoints};
use crate::explain::{Outline, PartPlan};
use crate::several::Origins;
use crate::{Error, Tenant};

/// A read of one shard. It may be sent to another node, and its part back.
pub trait ShardRead: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Names the read in errors.
    const WHAT: &'static str;
    /// Names the read between nodes.
    const KIND: ReadKind;
    /// Whether it may take minutes: then no search waits behind it.
    const IS_LONG: bool = false;
    type Part: Serialize + DeserializeOwned + Send + 'static;

    /// Runs the read.
    fn part(&self, shard: &Shard, stop: &Stop) -> Result<Self::Part, ReadError>;

    /// Encodes reads for another node.
    fn encode(reads: &[Arc<Self>]) -> postcard::Result<Vec<u8>> {
        postcard::to_stdvec(reads)
    }

    fn decode(bytes: &[u8]) -> postcard::Result<Vec<Self>> {
        postcard::from_bytes(bytes)
    }

    /// Whether the shard answers sooner than a job on another thread would start.
    fn is_quick(&self, _shard: &Shard) -> bool {
        false
    }

    /// The read without the points that `unexpired` leaves out, which has a `must_not` only. `None`: it shows no points and counts none
    /// for callers, or takes them from a read that has left these out.
    fn without_expired(&self, _unexpired: &Filter) -> Option<Self> {
        None
    }

    /// Whether a GPU may answer several of these reads together.
    fn are_for_gpu(_reads: &[Arc<Self>], _shard: &Shard) -> bool {
        false
    }

    /// Runs reads as far as a GPU answers them together; none for the others.
    fn parts_of_gpu(reads: &[Arc<Self>], _shard: &Shard, _stop: &Stop) -> Result<Vec<Option<Self::Part>>, ReadError> {
        Ok(reads.iter().map(|_| None).collect())
    }
}

/// A part of a read, and how it was made, if that is to be told.
pub(crate) type MadePart<A> = (<A as ShardRead>::Part, Option<Arc<PartPlan>>);

/// `filter`, if any, and `unexpired`.
pub(crate) fn and_unexpired(filter: Option<&Filter>, unexpired: &Filter) -> Filter {
    filter.cloned().unwrap_or_default().merged(unexpired.clone())
}

/// A read of all shards of a collection.
pub trait FanOutRead: Sized + Send + Sync + 'static {
    /// Names the read in errors.
    const WHAT: &'static str;
    type PerShard: ShardRead;
    type Merged: Send + 'static;
    type Output: Send + 'static;
    /// Whether the points that it fetches are in the call's answer: then they take memory until that is encoded.
    const SHOWS_POINTS: bool = true;

    /// What it asks for, as the call's plan shows it.
    fn outline(&self) -> Outline {
        Outline::default()
    }

    /// The read, if only the tenant's points existed. What it fetches is restricted by [`FetchedPoints`]. Fails if the
    /// result would depend on other points.
    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error>;

    /// The reads of the `count` shards, in their order; none: [`FanOutRead::merge`] gets no parts.
    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<Self::PerShard>>;

    /// Whether the read of this shard [is quick](ShardRead::is_quick).
    fn has_quick_part(&self, _shard: &Shard) -> bool {
        false
    }

    /// Whether it is as quick to merge the parts of so many shards and to build the result.
    fn is_quick_to_finish(&self, _shard_count: usize) -> bool {
        false
    }

    /// Whether it is as quick to finish a read of this shard alone, because it has cached all points that will be fetched.
    fn is_quick_to_fetch(&self, _parts: &[<Self::PerShard as ShardRead>::Part], _shard: &Shard) -> bool {
        false
    }

    /// Counts the memory of the shards' parts, if there may be far more in them than in the result.
    fn count_parts(
        &self,
        _parts: &[<Self::PerShard as ShardRead>::Part],
        _memory: &RequestMemory,
    ) -> Result<(), Error> {
        Ok(())
    }

    /// Takes the points that the only shard has sent along with its part. They stand in for those of [`FanOutRead::fetch`].
    fn take_fetched(_parts: &mut [<Self::PerShard as ShardRead>::Part]) -> Option<Vec<Record>> {
        None
    }

    /// Merges the shards' parts, which are in the order of the shards.
    fn merge(&self, parts: Vec<<Self::PerShard as ShardRead>::Part>, origins: &Origins) -> Self::Merged;

    /// Points whose payload or vectors are then needed.
    fn fetch(&self, _merged: &Self::Merged) -> Option<Fetch> {
        None
    }

    /// The memory of a result for which no points are fetched: these are counted by themselves.
    fn result_bytes(&self, _merged: &Self::Merged) -> usize {
        0
    }

    /// Builds the answer.
    fn finish(&self, merged: Self::Merged, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError>;
}

/// A [`FanOutRead`] that only fetches points, which has the same items.
pub trait FetchRead: Send + Sync + 'static {
    const WHAT: &'static str;
    type Output: Send + 'static;
    const SHOWS_POINTS: bool = true;

    fn outline(&self) -> Outline {
        Outline::default()
    }

    fn fetch(&self) -> Option<Fetch>;

    fn is_quick_to_fetch(&self, _shard: &Shard) -> bool {
        false
    }

    fn result_bytes(&self) -> usize {
        0
    }

    fn finish(&self, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError>;
}

impl<R: FetchRead> FanOutRead for R {
    const WHAT: &'static str = <R as FetchRead>::WHAT;
    type PerShard = NoShardRead;
    type Merged = ();
    type Output = <R as FetchRead>::Output;
    const SHOWS_POINTS: bool = <R as FetchRead>::SHOWS_POINTS;

    fn outline(&self) -> Outline {
        FetchRead::outline(self)
    }

    fn of_tenant(self, _tenant: &Tenant) -> Result<Self, Error> {
        Ok(self)
    }

    fn per_shard(_read: &Arc<Self>, _count: usize) -> Vec<Arc<NoShardRead>> {
        Vec::new()
    }

    fn has_quick_part(&self, shard: &Shard) -> bool {
        FetchRead::is_quick_to_fetch(self, shard)
    }

    /// This is asked only after `has_quick_part` was true.
    fn is_quick_to_fetch(&self, _parts: &[()], _shard: &Shard) -> bool {
        true
    }

    fn merge(&self, _parts: Vec<()>, _origins: &Origins) {}

    fn fetch(&self, (): &()) -> Option<Fetch> {
        FetchRead::fetch(self)
    }

    fn result_bytes(&self, (): &()) -> usize {
        FetchRead::result_bytes(self)
    }

    fn finish(&self, (): (), found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError> {
        FetchRead::finish(self, found, stop)
    }
}

/// For reads that only fetch points.
#[derive(Serialize, Deserialize)]
pub enum NoShardRead {}

impl ShardRead for NoShardRead {
    const WHAT: &'static str = "nothing";
    const KIND: ReadKind = ReadKind::Get;
    type Part = ();

    fn part(&self, _shard: &Shard, _stop: &Stop) -> Result<(), ReadError> {
        match *self {}
    }
}
