//! Reads of shards without a replica on the caller's node, on the side of the caller and on that of the replica.
//!
//! Invariants:
//! - A replica answers a read only once it has applied the log index that the caller requires, and its node the caller's `meta`
//!   state.
//! - Reads are idempotent: if a replica fails or is slow, the next one is asked, too, and the first answer counts.
//! - How parts were made comes behind them, where the first version does not look; it tells nothing itself.
//! - No search thread waits for another node.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quiver_cluster::{Collection, NodeId};
use quiver_control::{ALL_LOST, Overload, PeerRequest, ReadKind, RemoteShard, RunningShard, decode, encode};
use quiver_core::index::{ExpectedDistances, Stop};
use quiver_core::memory::Memory;
use quiver_model::{Path, ShardId};
use quiver_payload::filter::is_small;
use quiver_peer::PeerClients;
use quiver_raft::Peer;
use quiver_runtime::task;
use quiver_runtime::timing::{HEDGE_AFTER, REMOTE_READ_TIMEOUT, SHARED_BARRIER_MAX};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error_conversions::{from_group, from_read};
use crate::explain::{PartPlan, STAGES_MAX};
use crate::fan_out::{MadePart, ShardRead, make_part};
use crate::polled::{DecodeError, take_polled};
use crate::pool::{Admission, Lane};
use crate::route::CollectionRoute;
use crate::{Engine, Error, ReadOptions, with_deadline};

/// Why a replica did not answer a read.
#[derive(Debug, Serialize, Deserialize)]
pub enum ReadFailure {
    Timeout,
    NoRangeIndex(Path),
    NoFacetIndex(Path),
    NoScoringIndex(Path),
    /// Another replica may answer.
    TryAnother(String),
    /// So may another replica, or this one later.
    FieldBuilding(Path),
    /// The same.
    Overloaded,
    /// The read needs more than these bytes of memory. Another replica may have them. Earlier releases cannot decode this, so they ask
    /// another replica too.
    TooLarge(u64),
    /// Other reads leave too little memory for this one. Earlier releases cannot decode this either.
    LacksMemory,
}

/// The answers, and the log index that the replica had applied.
pub type ReadReply = Result<(u64, Vec<u8>), ReadFailure>;

/// The response to [`PeerRequest::ReadLatest`]. The first index is the one that the replica had applied before the reads.
pub type LatestReply = Result<(u64, (u64, Vec<u8>)), ReadFailure>;

/// A replica's successful response.
struct Response {
    node: NodeId,
    /// The log index at which it has passed a barrier, if it was asked to.
    barrier_index: Option<u64>,
    /// The log index that it had applied after the reads.
    applied: u64,
    parts: Vec<u8>,
}

impl From<Error> for ReadFailure {
    fn from(error: Error) -> ReadFailure {
        match error {
            Error::Timeout { .. } => ReadFailure::Timeout,
            Error::NoRangeIndex { key } => ReadFailure::NoRangeIndex(key),
            Error::NoFacetIndex { key } => ReadFailure::NoFacetIndex(key),
            Error::NoScoringIndex { key } => ReadFailure::NoScoringIndex(key),
            Error::FieldBuilding { key } => ReadFailure::FieldBuilding(key),
            Error::Overloaded(Overload::Answers) => ReadFailure::LacksMemory,
            Error::Overloaded(_) => ReadFailure::Overloaded,
            Error::RequestTooLarge { bytes_max } => ReadFailure::TooLarge(bytes_max),
            other => ReadFailure::TryAnother(other.to_string()),
        }
    }
}

/// Reads of a shard, encoded for other nodes.
pub struct EncodedReads<A> {
    reads: Vec<Arc<A>>,
    body: Vec<u8>,
}

impl<A: ShardRead> EncodedReads<A> {
    pub fn new(reads: &[Arc<A>]) -> EncodedReads<A> {
        EncodedReads { reads: reads.to_vec(), body: A::encode(reads) }
    }

    /// As [`EncodedReads::new`]. `last`: those of the shard before. Often they are the same, and have lists of very many ids.
    pub(crate) fn after(last: Option<Arc<EncodedReads<A>>>, reads: &[Arc<A>]) -> Arc<EncodedReads<A>> {
        let is_same = |last: &Arc<EncodedReads<A>>| {
            last.reads.len() == reads.len() && last.reads.iter().zip(reads).all(|(a, b)| Arc::ptr_eq(a, b))
        };
        last.filter(is_same).unwrap_or_else(|| Arc::new(EncodedReads::new(reads)))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.body.len()
    }
}

/// A response between nodes needs a few more bytes than its parts.
const PARTS_BYTES_MAX: usize = quiver_peer::ANSWER_BYTES_MAX - 1_024;

/// A smaller message is decoded at once, without a check of the memory or another thread.
const UNCHECKED_BYTES_MAX: usize = 256 << 10;

/// Format version of what follows the parts of an answer.
const PLANS_FORMAT: u8 = 1;

/// [`ReadFailure`] as the caller handles it.
enum ReplicaFailure {
    /// Every replica would fail in the same way.
    Final(Error),
    /// Another replica may answer.
    TryAnother(String),
    /// So may another replica, or this one later.
    Later(Error),
    /// This node has no memory for the response, so no other replica is asked. One that was asked before may hold that memory.
    NoRoom(Error),
}

impl Engine {
    /// Reads a remote shard of a route. If either node lacks the memory, the read is repeated while the request has no other one in flight.
    /// Otherwise the reads of one request could refuse each other at every retry.
    pub(crate) async fn read_remote_of_route<A: ShardRead>(
        &self,
        (route, shard): (&CollectionRoute, &RemoteShard),
        asked: &EncodedReads<A>,
        options: ReadOptions,
    ) -> Result<(NodeId, Vec<MadePart<A>>), Error> {
        let read = || self.read_remote_after_barrier((route.collection_of(shard.id), shard), asked, options);
        let together = route.context.remote_reads.read().await;
        match read().await {
            Err(Error::Overloaded(Overload::Answers)) => quiver_meter::check()?,
            // The other reads may have made the budget seem too small for this one. Points are instead fetched in smaller pieces.
            Err(Error::RequestTooLarge { .. }) if !matches!(A::KIND, ReadKind::Get) => quiver_meter::check()?,
            outcome => return outcome,
        }
        drop(together);
        let _alone = route.context.remote_reads.write().await;
        Box::pin(read()).await
    }

    /// Like [`Engine::read_remote`], for a route that may have come from `Engine::lazy_barrier`.
    async fn read_remote_after_barrier<A: ShardRead>(
        &self,
        (collection, shard): (&Collection, &RemoteShard),
        asked: &EncodedReads<A>,
        options: ReadOptions,
    ) -> Result<(NodeId, Vec<MadePart<A>>), Error> {
        if shard.needs_barrier.load(Ordering::Acquire) {
            match self.read_remote(shard, asked, options).await {
                // The shard may be electing a leader, or its nodes may run an earlier version.
                Err(Error::Unavailable { .. }) => {}
                outcome => return outcome,
            }
            let barrier = async { shard.barrier().await.map_err(|error| from_group(error, collection)) };
            with_deadline(options.deadline, "waiting for earlier writes", Box::pin(barrier)).await?;
        }
        self.read_remote(shard, asked, options).await
    }

    /// Runs reads on a shard that is on other nodes. Returns the node that answered, too.
    pub async fn read_remote<A: ShardRead>(
        &self,
        shard: &RemoteShard,
        asked: &EncodedReads<A>,
        options: ReadOptions,
    ) -> Result<(NodeId, Vec<MadePart<A>>), Error> {
        let mut made: Vec<MadePart<A>> = Vec::new();
        let mut accept = |parts: &[u8]| -> Result<(), String> {
            made = decode_parts(parts).map_err(|error| format!("{error:?}"))?;
            match made.len() == asked.reads.len() {
                true => Ok(()),
                false => Err("a response is incomplete".to_owned()),
            }
        };
        let node = self.ask_replicas(shard, (A::KIND, A::WHAT), &asked.body, options, &mut accept).await;
        quiver_meter::check()?;
        let node = node?;
        Ok((node, made))
    }

    /// Asks one replica after the other, until `accept` can read the parts in an answer. Returns the node that sent it.
    async fn ask_replicas(
        &self,
        shard: &RemoteShard,
        (kind, what): (ReadKind, &'static str),
        body: &[u8],
        options: ReadOptions,
        accept: &mut (dyn FnMut(&[u8]) -> Result<(), String> + Send),
    ) -> Result<NodeId, Error> {
        // This is read first, because `at_least` is raised before the flag is cleared.
        let needs_barrier = shard.needs_barrier.load(Ordering::Acquire);
        let (at_least, meta_index) = (shard.at_least.load(Ordering::Acquire), self.control.meta_index());
        // Made for each replica that is asked, so that none is kept while one of them answers.
        let request = || {
            let body = body.to_vec();
            match needs_barrier {
                true => PeerRequest::ReadLatest { shard: shard.id, meta_index, kind, body },
                false => PeerRequest::Read { shard: shard.id, at_least, meta_index, kind, body },
            }
        };
        let until = options.deadline.unwrap_or_else(|| Instant::now() + REMOTE_READ_TIMEOUT);
        let unavailable =
            |why: String| Error::Unavailable { why: format!("shard {} on other nodes: {why}", shard.number) };
        let clients =
            self.control.clients().ok_or_else(|| unavailable("this node belongs to no cluster".to_owned()))?;
        let mut others = shard.replicas.iter();
        let mut waiting = FuturesUnordered::new();
        let mut last = unavailable(ALL_LOST.to_owned());
        waiting.extend(others.next().map(|peer| read_replica((clients, self.memory()), peer, request(), until, what)));
        loop {
            let answer = match others.len() {
                0 => waiting.next().await,
                _ => tokio::time::timeout(HEDGE_AFTER, waiting.next()).await.unwrap_or(None),
            };
            let accepted = answer.map(|answer| {
                answer.and_then(|response| match accept(&response.parts) {
                    Ok(()) => Ok(response),
                    Err(why) => Err(ReplicaFailure::TryAnother(why)),
                })
            });
            match accepted {
                Some(Ok(Response { node, barrier_index, applied, .. })) => {
                    // Later reads of this call must not see an older state.
                    shard.at_least.fetch_max(applied, Ordering::AcqRel);
                    if let Some(index) = barrier_index {
                        shard.pass_barrier(index);
                    }
                    return Ok(node);
                }
                Some(Err(ReplicaFailure::Final(error))) => return Err(error),
                // The barrier has to find a leader now, and must not wait for a replica that is silent.
                Some(Err(ReplicaFailure::TryAnother(why))) if needs_barrier => return Err(unavailable(why)),
                // The caller can wait for that, which is better than failing.
                Some(Err(ReplicaFailure::TryAnother(_)))
                    if matches!(
                        last,
                        Error::FieldBuilding { .. } | Error::Overloaded(_) | Error::RequestTooLarge { .. }
                    ) => {}
                Some(Err(ReplicaFailure::TryAnother(why))) => last = unavailable(why),
                Some(Err(ReplicaFailure::Later(error))) => last = error,
                Some(Err(ReplicaFailure::NoRoom(error))) => (last, others) = (error, [].iter()),
                None => {}
            }
            match others.next() {
                Some(peer) => waiting.push(read_replica((clients, self.memory()), peer, request(), until, what)),
                None if waiting.is_empty() && Instant::now() >= until => return Err(Error::Timeout { what }),
                None if waiting.is_empty() => return Err(last),
                None => {}
            }
        }
    }

    /// This node's replica, once it has applied the log up to `at_least`.
    pub async fn replica(&self, id: ShardId, at_least: u64) -> Result<Arc<RunningShard>, Error> {
        let unavailable = |why: &str| Error::Unavailable { why: format!("the replica of shard {id} {why}") };
        let running = self.control.opened(id).await;
        let running =
            running.filter(|running| running.group.is_active_voter()).ok_or_else(|| unavailable("is not here"))?;
        if at_least > 0 && !running.group.has_applied(at_least) {
            // The caller asks another replica, too, if this takes long.
            running.group.wait_applied(at_least).await?;
        }
        Ok(running)
    }

    /// This node's replica, once it has applied every write that was acknowledged before this call.
    pub async fn latest_replica(&self, id: ShardId) -> Result<Arc<RunningShard>, Error> {
        let running = self.replica(id, 0).await?;
        // If there is no leader, it is the caller that waits for one.
        let index = tokio::time::timeout(SHARED_BARRIER_MAX, running.group.leased_barrier_index()).await;
        let no_leader = |_| Error::Unavailable { why: format!("the leader of shard {id} does not respond") };
        if let Some(index) = index.map_err(no_leader)?? {
            running.group.wait_applied(index).await?;
        }
        self.check_not_replaced([&running].into_iter()).await?;
        Ok(running)
    }

    /// Decodes the reads of another node, and reserves the memory for their filters.
    fn decode_reads<A: ShardRead>(&self, shard: ShardId, body: &[u8]) -> Result<Vec<A>, Error> {
        let reads = A::decode(body);
        quiver_meter::check()?;
        let reads = reads
            .map_err(|error| Error::Unavailable { why: format!("unreadable request from another node: {error:?}") })?;
        for filter in reads.iter().filter_map(A::conditions).filter(|filter| !is_small(filter)) {
            if let Some(collection) = self.control.state().collection_of(shard) {
                self.reserve_for_read((&collection.config, 1), &filter)?;
            }
        }
        Ok(reads)
    }

    pub async fn run_reads_as<A: ShardRead>(
        &self,
        replica: &RunningShard,
        body: &[u8],
        until: Instant,
    ) -> Result<Vec<u8>, Error> {
        let (shard, admission) =
            (replica.shard(), Admission::EACH_TIME.in_lane(Lane::of_collection(replica.collection_id())));
        let reads = if body.len() <= UNCHECKED_BYTES_MAX {
            self.decode_reads(replica.id, body)?
        } else {
            // This may take seconds, and the current thread also serves Raft's messages and the pings of other nodes.
            let (engine, id, body) = (self.clone(), replica.id, body.to_vec());
            let decoded = task::spawn_blocking(quiver_meter::carried(move || engine.decode_reads(id, &body))).await;
            decoded.map_err(|error| Error::Unavailable { why: error.to_string() })??
        };
        let reads: Vec<Arc<A>> = reads.into_iter().map(Arc::new).collect();
        let known = self.parts_of_gpu(&admission, &shard, &reads, Some(until)).await?;
        if shard.has_expiry() {
            self.control.prepare_read_time().await;
        }
        let (now, request_bytes) = (self.control.read_time(), quiver_meter::measured_bytes());
        let jobs = reads.into_iter().zip(known).enumerate().map(|(number, (read, known))| {
            let (shard, is_told) = (Arc::clone(&shard), number < STAGES_MAX);
            move |stop: &Stop| {
                let made = known.map_or_else(|| make_part(&*read, is_told, &shard, now, stop), Ok);
                let made = made.map_err(|error| from_read(error, A::WHAT))?;
                // Otherwise many reads could fill the budget, and none of them would have room to encode its response.
                let copies = 2 * quiver_meter::measured_bytes().saturating_sub(request_bytes);
                Ok(quiver_meter::expect(copies, copies).map(|()| made)?)
            }
        });
        let (pool, jobs): (_, Vec<_>) = (&self.shared.pool, jobs.collect());
        let made = match A::IS_LONG {
            true => pool.run_apart(A::WHAT, Some(until), jobs).await?,
            false => pool.run_all(&admission, A::WHAT, Some(until), jobs).await?,
        };
        quiver_meter::check_room_for_copy()?;
        let (parts, plans): (Vec<A::Part>, Vec<_>) = made.into_iter().unzip();
        match encode_parts(&parts, &plans) {
            bytes if bytes.len() > PARTS_BYTES_MAX => Err(Error::RequestTooLarge { bytes_max: PARTS_BYTES_MAX as u64 }),
            bytes => Ok(bytes),
        }
    }
}

/// With the plans of the first parts: the caller keeps no more. What their steps expected comes last, where versions that do not
/// know it ignore it.
fn encode_parts<P: Serialize>(parts: &[P], plans: &[Option<Arc<PartPlan>>]) -> Vec<u8> {
    let mut bytes = postcard::to_vec(parts).unwrap_or_default();
    bytes.push(PLANS_FORMAT);
    let told: Vec<&PartPlan> = plans.iter().take(STAGES_MAX).map_while(Option::as_deref).collect();
    let expected: Vec<ExpectedDistances> = told.iter().map(|how| how.plan.cost.steps.expected).collect();
    postcard::serialize_with_flavor(&(told, expected), bytes).unwrap_or_default()
}

type WithPlan<P> = (P, Option<Arc<PartPlan>>);

fn decode_parts<P: DeserializeOwned>(bytes: &[u8]) -> Result<Vec<WithPlan<P>>, DecodeError> {
    let (parts, rest): (Vec<P>, &[u8]) = take_polled(bytes)?;
    let (mut plans, rest): (Vec<PartPlan>, &[u8]) = match rest.split_first() {
        Some((&PLANS_FORMAT, plans)) => postcard::take_from_bytes(plans).unwrap_or_default(),
        _ => Default::default(),
    };
    let expected: Vec<ExpectedDistances> = postcard::from_bytes(rest).unwrap_or_default();
    plans.iter_mut().zip(expected).for_each(|(how, expected)| how.plan.cost.steps.expected = expected);
    let plans = plans.into_iter().map(|plan| Some(Arc::new(plan))).chain(std::iter::repeat(None));
    Ok(parts.into_iter().zip(plans).collect())
}

/// Whether a request may share a stream with searches, which a large response would delay.
fn has_small_response(request: &PeerRequest) -> bool {
    /// This is enough for the IDs of a page of results.
    const GET_BYTES_MAX: usize = 1_024;
    let (PeerRequest::Read { kind, body, .. } | PeerRequest::ReadLatest { kind, body, .. }) = request else {
        return false;
    };
    match kind {
        ReadKind::Level
        | ReadKind::Formula
        | ReadKind::Count
        | ReadKind::Corpus
        | ReadKind::Texts
        | ReadKind::Spellings => true,
        ReadKind::Get => body.len() <= GET_BYTES_MAX,
        _ => false,
    }
}

async fn read_replica(
    (clients, memory): (&PeerClients, &Arc<Memory>),
    peer: &Peer,
    request: PeerRequest,
    until: Instant,
    what: &'static str,
) -> Result<Response, ReplicaFailure> {
    let within = until.saturating_duration_since(Instant::now());
    let (has_barrier, body) = (matches!(request, PeerRequest::ReadLatest { .. }), encode(&request));
    let is_small = has_small_response(&request);
    drop(request);
    quiver_meter::disown(body.capacity());
    // The transport and the decoding copy a response as often as the log copies a request.
    let reservation = Arc::new((memory.request(), OnceLock::new()));
    let exchange = pin!(async {
        if is_small && let Some(answer) = clients.read_on_stream(peer, &body, within).await? {
            return Ok(answer);
        }
        let reservation = Arc::clone(&reservation);
        let admit = move |bytes| reservation.1.get_or_init(|| reservation.0.add_body(bytes)).is_ok();
        Box::pin(clients.call_admitting(peer, body, until.saturating_duration_since(Instant::now()), admit)).await
    });
    let answer = quiver_meter::uncharged(exchange).await;
    if let Some(Err(refusal)) = reservation.1.get() {
        return Err(ReplicaFailure::NoRoom((*refusal).into()));
    }
    let answer = answer.map_err(|error| ReplicaFailure::TryAnother(error.to_string()))?;
    quiver_meter::adopt(answer.capacity());
    if answer.len() > UNCHECKED_BYTES_MAX {
        quiver_meter::check_room_for(answer.len() as u64).map_err(|refusal| ReplicaFailure::Final(refusal.into()))?;
    }
    let answer = match has_barrier {
        true => decode::<LatestReply>(&answer).map(|reply| reply.map(|(index, read)| (Some(index), read))),
        false => decode::<ReadReply>(&answer).map(|reply| reply.map(|read| (None, read))),
    };
    match answer.map_err(ReplicaFailure::TryAnother)? {
        Ok((barrier_index, (applied, parts))) => Ok(Response { node: peer.id, barrier_index, applied, parts }),
        Err(ReadFailure::TryAnother(why)) => Err(ReplicaFailure::TryAnother(why)),
        Err(ReadFailure::FieldBuilding(key)) => Err(ReplicaFailure::Later(Error::FieldBuilding { key })),
        Err(ReadFailure::Overloaded) => Err(ReplicaFailure::Later(Error::Overloaded(Overload::Searches))),
        Err(ReadFailure::LacksMemory) => Err(ReplicaFailure::Later(Error::Overloaded(Overload::Answers))),
        Err(ReadFailure::TooLarge(bytes_max)) => Err(ReplicaFailure::Later(Error::RequestTooLarge { bytes_max })),
        Err(ReadFailure::Timeout) => Err(ReplicaFailure::Final(Error::Timeout { what })),
        Err(ReadFailure::NoRangeIndex(key)) => Err(ReplicaFailure::Final(Error::NoRangeIndex { key })),
        Err(ReadFailure::NoFacetIndex(key)) => Err(ReplicaFailure::Final(Error::NoFacetIndex { key })),
        Err(ReadFailure::NoScoringIndex(key)) => Err(ReplicaFailure::Final(Error::NoScoringIndex { key })),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quiver_core::index::{Reason, Strategy};
    use quiver_model::Filter;
    use quiver_shard::ReadPlan;

    use super::*;
    use crate::read::Count;

    #[test]
    fn what_several_shards_are_asked_is_encoded_once() {
        let counts = [None, Some(Filter::default())].map(|filter| Arc::new(Count { filter }));
        let first = EncodedReads::after(None, &counts);
        let same = EncodedReads::after(Some(Arc::clone(&first)), &counts);
        let other = EncodedReads::after(Some(Arc::clone(&first)), &counts[..1]);
        assert!(Arc::ptr_eq(&first, &same) && other.bytes() < first.bytes());
        // As nodes of the first version read them.
        let read: Vec<Count> = postcard::from_bytes(&first.body).unwrap();
        assert_eq!(read.into_iter().map(|count| count.filter).collect::<Vec<_>>(), [None, Some(Filter::default())]);
    }

    /// Nodes of the first version read the parts alone, and send no more.
    #[test]
    fn plans_are_optional_between_nodes() {
        let plan = Some(Arc::new(PartPlan { took: Duration::from_micros(7), plan: ReadPlan::default() }));
        let (parts, plans) = (vec![3_u64, 4], vec![plan.clone(), plan.clone()]);
        let bytes = encode_parts(&parts, &plans);
        assert_eq!(postcard::from_bytes::<Vec<u64>>(&bytes).unwrap(), parts);
        assert_eq!(decode_parts::<u64>(&bytes).unwrap(), [(3, plan.clone()), (4, plan.clone())]);
        let long = vec![plan; STAGES_MAX + 1];
        let told = decode_parts::<u64>(&encode_parts(&vec![3_u64; long.len()], &long)).unwrap();
        assert_eq!((told.len(), told.iter().filter(|(_, how)| how.is_some()).count()), (STAGES_MAX + 1, STAGES_MAX));
        let of_first_version = postcard::to_vec(&parts).unwrap();
        assert_eq!(decode_parts::<u64>(&of_first_version).unwrap(), [(3, None), (4, None)]);
        let of_a_later_one = [&of_first_version[..], &[PLANS_FORMAT + 1, 0xFF]].concat();
        assert_eq!(decode_parts::<u64>(&of_a_later_one).unwrap(), [(3, None), (4, None)]);
    }

    #[test]
    fn estimates_follow_the_plans_as_earlier_versions_have_them() {
        let mut without = PartPlan { took: Duration::from_secs(7), plan: ReadPlan::default() };
        without.plan.cost.steps.add(Strategy::Members, Reason::Few);
        let mut with = without.clone();
        with.plan.cost.steps.expected[0] = Some(300);
        let (with, without) = (Some(Arc::new(with)), Some(Arc::new(without)));
        let bytes = encode_parts(&[3_u64], std::slice::from_ref(&with));
        assert_eq!(decode_parts::<u64>(&bytes).unwrap(), [(3, with)]);
        // The part; the plan's time, counts and steps; no filter and no `ef`.
        let earlier = [1, 3, PLANS_FORMAT, 1, 7, 0, 0, 0, 0, 0, 1, 2, 1, 0, 0, 0, 0, 0, 0];
        assert_eq!(bytes[..earlier.len()], earlier);
        assert_eq!(decode_parts::<u64>(&earlier).unwrap(), [(3, without)]);
    }
}
