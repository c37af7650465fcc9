//! The traits that each kind of read implements: what one shard computes, and how the results of all shards are combined.

use std::borrow::Cow;
use std::sync::Arc;

use quiver_control::ReadKind;
use quiver_core::index::Stop;
use quiver_core::memory::RequestMemory;
use quiver_model::{Filter, Record};
use quiver_shard::{ReadError, Shard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::fetch::{Fetch, FetchedPoints};
use crate::explain::{Outline, PartPlan, ShardAnswer};
use crate::polled::{DecodeError, take_polled};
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

    /// Returns the conditions that it evaluates, so that another node can reserve memory for them.
    fn conditions(&self) -> Option<Cow<'_, Filter>> {
        None
    }

    /// Encodes reads for another node.
    fn encode(reads: &[Arc<Self>]) -> Vec<u8> {
        postcard::to_vec(reads).unwrap_or_default()
    }

    fn decode(bytes: &[u8]) -> Result<Vec<Self>, DecodeError> {
        take_polled(bytes).map(|(reads, _)| reads)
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

    /// Returns the read that takes the place of this one if several shards all get it. Its parts may need [more rounds](Self::next_round).
    fn first_round(&self) -> Option<Self> {
        None
    }

    /// Looks at the parts of all shards, and returns the reads that are still needed, each with the position of its shard.
    fn next_round(&self, _parts: &mut [(Self::Part, ShardAnswer)]) -> Vec<(usize, Self)> {
        Vec::new()
    }

    /// Adds the result of this read of a later round to the part of its shard.
    fn add_round(&self, part: &mut (Self::Part, ShardAnswer), later: (Self::Part, ShardAnswer)) {
        *part = later;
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

    /// Returns how many hits each shard may contribute. Only reads that come in batches need to say so.
    fn hits_per_shard(&self) -> usize {
        0
    }

    /// The read, if only the tenant's points existed. What it fetches is restricted by [`FetchedPoints`]. Fails if the
    /// result would depend on other points.
    fn of_tenant(self, tenant: &Tenant) -> Result<Self, Error>;

    /// The reads of the `count` shards, in their order; none: [`FanOutRead::merge`] gets no parts.
    fn per_shard(read: &Arc<Self>, count: usize) -> Vec<Arc<Self::PerShard>>;

    /// Returns whether a step takes less time than handing it to the search pool.
    fn is_quick_step(&self, _step: Step<'_, PartOf<Self>>) -> bool {
        false
    }

    /// Merges the parts, which are in the order of the shards.
    fn merge(&self, parts: Vec<PartOf<Self>>, context: &MergeContext) -> Result<Merged<Self::Merged>, Error>;

    /// Builds the result.
    fn finish(&self, merged: Self::Merged, found: FetchedPoints, stop: &Stop) -> Result<Self::Output, ReadError>;
}

/// What one shard contributes to a read.
pub type PartOf<R> = <<R as FanOutRead>::PerShard as ShardRead>::Part;

/// A step of a read that may be quick enough to run on the thread of its request.
pub enum Step<'a, Part> {
    /// Computing the part of this shard.
    Read(&'a Shard),
    /// Merging the parts of this many shards and building the result, whatever the parts turn out to be.
    Finish { shard_count: usize },
    /// Fetching the points that a quick read of the only shard has found. The shard may have them in its cache.
    Fetch { parts: &'a [Part], shard: &'a Shard },
}

/// What [`FanOutRead::merge`] needs to know about its request.
pub struct MergeContext<'a> {
    pub(crate) origins: &'a Origins,
    /// A read charges its parts to this if they may be much larger than its result.
    pub(crate) memory: &'a RequestMemory,
}

/// The merged parts of a read, and the points that it still needs.
pub struct Merged<T> {
    pub(crate) value: T,
    /// The points whose payloads or vectors are needed.
    pub(crate) fetch: Option<Fetch>,
    /// Those points, if the only shard has already sent them with its part.
    pub(crate) fetched: Option<Vec<Record>>,
    /// The memory of the result. It counts only without `fetch`, because fetched points are counted as they arrive.
    pub(crate) result_bytes: usize,
}

impl<T> Merged<T> {
    /// Returns a small result that needs no points.
    pub(crate) fn new(value: T) -> Merged<T> {
        Merged { value, fetch: None, fetched: None, result_bytes: 0 }
    }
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

    fn is_quick_step(&self, step: Step<'_, ()>) -> bool {
        match step {
            Step::Read(shard) => self.is_quick_to_fetch(shard),
            Step::Finish { .. } => false,
            Step::Fetch { .. } => true,
        }
    }

    fn merge(&self, _parts: Vec<()>, _context: &MergeContext) -> Result<Merged<()>, Error> {
        Ok(Merged { fetch: self.fetch(), result_bytes: self.result_bytes(), ..Merged::new(()) })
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
