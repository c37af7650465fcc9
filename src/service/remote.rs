//! Reads of shards without a replica on the caller's node, and answers to what other nodes ask of this one.
//!
//! Invariants:
//! - A replica answers a read only once it has applied the log index that the caller requires, and its node the caller's `meta`
//!   state.
//! - Reads are idempotent: if a replica fails or is slow, the next one is asked, too, and the first answer counts.
//! - How parts were made comes behind them, where the first version does not look; it tells nothing itself.
//! - No search thread waits for another node.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::backups::VersionsRead;
use super::counts::ValueStatsRead;
use super::error_conversions::from_read;
use super::expiry::ExpiredCount;
use super::explain::{PartPlan, STAGES_MAX};
use super::fan_out::{Get, MadePart, ShardRead, make_part};
use super::fields::{Facet, FieldBuilt};
use super::memory::{MemoryPartsRead, MemoryRead};
use super::query::{CorpusCounts, FormulaRead, LevelRead, TextCounts};
use super::read::{Count, ScrollRead};
use super::reports::StatsRead;
use super::snapshots::ManifestRead;
use super::strict::{SizesRead, TenantSizesRead};
use super::vector_names::DroppedLeft;
use super::versions::PointVersions;
use super::{Caller, Error, Overload, ReadOptions, Running, Service};
use crate::cluster::{DATA_FORMAT, NodeId};
use crate::control::{
    ALL_LOST, ControlPlane, MembersReport, PeerRequest, ReadKind, RemoteShard, RunningShard, decode, encode, own_time,
    waiting_replicas,
};
use crate::index::{ExpectedDistances, Stop};
use crate::model::{Path, ShardId};
use crate::peer::{AnswerStream, PeerClients, RequestHandler};
use crate::raft::Peer;
use crate::shard::Shard;
use crate::timing::{HEDGE_AFTER, REMOTE_READ_TIMEOUT};

/// Why a replica did not answer a read.
#[derive(Debug, Serialize, Deserialize)]
enum ReadFailure {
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
}

/// The answers, and the log index that the replica had applied.
type ReadReply = Result<(u64, Vec<u8>), ReadFailure>;

impl From<Error> for ReadFailure {
    fn from(error: Error) -> ReadFailure {
        match error {
            Error::Timeout { .. } => ReadFailure::Timeout,
            Error::NoRangeIndex { key } => ReadFailure::NoRangeIndex(key),
            Error::NoFacetIndex { key } => ReadFailure::NoFacetIndex(key),
            Error::NoScoringIndex { key } => ReadFailure::NoScoringIndex(key),
            Error::FieldBuilding { key } => ReadFailure::FieldBuilding(key),
            Error::Overloaded(_) => ReadFailure::Overloaded,
            other => ReadFailure::TryAnother(other.to_string()),
        }
    }
}

/// Reads of a shard, encoded for other nodes.
pub(super) struct EncodedReads<A> {
    reads: Vec<Arc<A>>,
    body: Vec<u8>,
}

impl<A: ShardRead> EncodedReads<A> {
    pub(super) fn new(reads: &[Arc<A>]) -> EncodedReads<A> {
        EncodedReads { reads: reads.to_vec(), body: postcard::to_stdvec(reads).unwrap_or_default() }
    }

    /// As [`EncodedReads::new`]. `last`: those of the shard before. Often they are the same, and have lists of very many ids.
    pub(super) fn after(last: Option<Arc<EncodedReads<A>>>, reads: &[Arc<A>]) -> Arc<EncodedReads<A>> {
        let is_same = |last: &Arc<EncodedReads<A>>| {
            last.reads.len() == reads.len() && last.reads.iter().zip(reads).all(|(a, b)| Arc::ptr_eq(a, b))
        };
        last.filter(is_same).unwrap_or_else(|| Arc::new(EncodedReads::new(reads)))
    }

    pub(super) fn bytes(&self) -> usize {
        self.body.len()
    }
}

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
}

impl Service {
    /// Runs reads on a shard that is on other nodes. Returns the node that answered, too.
    pub(super) async fn read_remote<A: ShardRead>(
        &self,
        shard: &RemoteShard,
        asked: &EncodedReads<A>,
        options: ReadOptions,
    ) -> Result<(NodeId, Vec<MadePart<A>>), Error> {
        let mut made: Vec<MadePart<A>> = Vec::new();
        let mut accept = |parts: &[u8]| -> Result<(), String> {
            made = decode_parts(parts).map_err(|error| error.to_string())?;
            match made.len() == asked.reads.len() {
                true => Ok(()),
                false => Err("an answer is incomplete".to_owned()),
            }
        };
        let node = self.ask_replicas(shard, (A::KIND, A::WHAT), &asked.body, options, &mut accept).await?;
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
        let (at_least, meta_index) = (shard.at_least.load(Ordering::Acquire), self.control.meta_group.applied_index());
        // Made for each replica that is asked, so that none is kept while one of them answers.
        let request = || {
            let body = body.to_vec();
            encode(&PeerRequest::Read { shard: shard.id, at_least, meta_index, kind, body })
        };
        let until = options.deadline.unwrap_or_else(|| Instant::now() + REMOTE_READ_TIMEOUT);
        let unavailable =
            |why: String| Error::Unavailable { why: format!("shard {} on other nodes: {why}", shard.number) };
        let clients =
            self.control.clients().ok_or_else(|| unavailable("this node belongs to no cluster".to_owned()))?;
        let mut others = shard.replicas.iter();
        let mut waiting = FuturesUnordered::new();
        let mut last = unavailable(ALL_LOST.to_owned());
        waiting.extend(others.next().map(|peer| read_replica(clients, peer, request(), until, what)));
        loop {
            let answer = match others.len() {
                0 => waiting.next().await,
                _ => tokio::time::timeout(HEDGE_AFTER, waiting.next()).await.unwrap_or(None),
            };
            let accepted = answer.map(|answer| {
                answer.and_then(|(node, applied, parts)| match accept(&parts) {
                    Ok(()) => Ok((node, applied)),
                    Err(why) => Err(ReplicaFailure::TryAnother(why)),
                })
            });
            match accepted {
                Some(Ok((node, applied))) => {
                    // Later reads of this call must not see an older state.
                    shard.at_least.fetch_max(applied, Ordering::AcqRel);
                    return Ok(node);
                }
                Some(Err(ReplicaFailure::Final(error))) => return Err(error),
                // The caller can wait for that, which is better than failing.
                Some(Err(ReplicaFailure::TryAnother(_)))
                    if matches!(last, Error::FieldBuilding { .. } | Error::Overloaded(_)) => {}
                Some(Err(ReplicaFailure::TryAnother(why))) => last = unavailable(why),
                Some(Err(ReplicaFailure::Later(error))) => last = error,
                None => {}
            }
            match others.next() {
                Some(peer) => waiting.push(read_replica(clients, peer, request(), until, what)),
                None if waiting.is_empty() && Instant::now() >= until => return Err(Error::Timeout { what }),
                None if waiting.is_empty() => return Err(last),
                None => {}
            }
        }
    }

    async fn answer(&self, request: &[u8], within: Duration) -> Result<Vec<u8>, String> {
        let _call = self.control.gate.enter().map_err(|error| error.to_string())?;
        let until = Instant::now() + within;
        match decode(request)? {
            PeerRequest::IsAfterFirstVersion => Ok(Vec::new()),
            PeerRequest::DataFormat => Ok(encode(&DATA_FORMAT)),
            PeerRequest::Clock => Ok(encode(&own_time())),
            PeerRequest::ArchiveReport => Ok(encode(&self.archive_report().map_err(|error| error.to_string()))),
            PeerRequest::CatchUp { meta_index } => {
                self.control.catch_up_to(meta_index).await.map_err(|error| error.to_string())?;
                Ok(Vec::new())
            }
            PeerRequest::Members { shard } => {
                let running = self.control.shards.table().running.get(&shard).cloned();
                let running = running.filter(|running| running.group.is_active_voter());
                Ok(encode(&MembersReport::of(&running.ok_or("this node has no voting replica")?.group)))
            }
            PeerRequest::NoRoom { shard } => Ok(encode(&self.control.no_room(shard, self.control.node_id).await)),
            PeerRequest::WaitingReplicas => Ok(encode(&waiting_replicas(&self.control.shards))),
            PeerRequest::Status => Ok(encode(&self.node_status())),
            PeerRequest::Read { shard, at_least, meta_index, kind, body } => {
                let answer = async {
                    self.control.catch_up_to(meta_index).await?;
                    let replica = self.replica(shard, at_least).await?;
                    if at_least > 0 {
                        self.check_not_replaced([&replica].into_iter()).await?;
                    }
                    let parts = self.run_reads(replica.shard(), kind, &body, until).await?;
                    replica.check_not_removed()?;
                    Ok::<_, Error>((replica.group.applied_index(), parts))
                };
                let answer: ReadReply = answer.await.map_err(ReadFailure::from);
                Ok(encode(&answer))
            }
            PeerRequest::Digests { shard, at_least, from, version } => {
                Ok(encode(&self.digests(shard, at_least, from, &version).await?))
            }
            PeerRequest::Differs { what } => {
                self.note_difference(what);
                Ok(Vec::new())
            }
            PeerRequest::ShardsWithout { lost } => Ok(encode(&self.control.shards_without(lost))),
            PeerRequest::GoOnWithout { lost } => {
                self.control.go_on_without(lost).await;
                Ok(Vec::new())
            }
        }
    }

    /// This node's replica, once it has applied the log up to `at_least`.
    pub(super) async fn replica(&self, id: ShardId, at_least: u64) -> Result<Arc<RunningShard>, Error> {
        let unavailable = |why: &str| Error::Unavailable { why: format!("the replica of shard {id} {why}") };
        let running = self.control.shards.table().running.get(&id).cloned();
        let running =
            running.filter(|running| running.group.is_active_voter()).ok_or_else(|| unavailable("is not here"))?;
        if running.group.applied_index() < at_least {
            // The caller asks another replica, too, if this takes long.
            running.group.wait_applied(at_least).await?;
        }
        Ok(running)
    }

    async fn run_reads(
        &self,
        shard: Arc<Shard>,
        kind: ReadKind,
        body: &[u8],
        until: Instant,
    ) -> Result<Vec<u8>, Error> {
        match kind {
            ReadKind::Get => self.run_reads_as::<Get>(shard, body, until).await,
            ReadKind::Scroll => self.run_reads_as::<ScrollRead>(shard, body, until).await,
            ReadKind::Count => self.run_reads_as::<Count>(shard, body, until).await,
            ReadKind::Level => self.run_reads_as::<LevelRead>(shard, body, until).await,
            ReadKind::Formula => self.run_reads_as::<FormulaRead>(shard, body, until).await,
            ReadKind::Corpus => self.run_reads_as::<CorpusCounts>(shard, body, until).await,
            ReadKind::Texts => self.run_reads_as::<TextCounts>(shard, body, until).await,
            ReadKind::Facet => self.run_reads_as::<Facet>(shard, body, until).await,
            ReadKind::Stats => self.run_reads_as::<StatsRead>(shard, body, until).await,
            ReadKind::MemoryParts => self.run_reads_as::<MemoryPartsRead>(shard, body, until).await,
            ReadKind::Memory => self.run_reads_as::<MemoryRead>(shard, body, until).await,
            ReadKind::Sizes => self.run_reads_as::<SizesRead>(shard, body, until).await,
            ReadKind::FieldBuilt => self.run_reads_as::<FieldBuilt>(shard, body, until).await,
            ReadKind::Dropped => self.run_reads_as::<DroppedLeft>(shard, body, until).await,
            ReadKind::TenantSizes => self.run_reads_as::<TenantSizesRead>(shard, body, until).await,
            ReadKind::Versions => self.run_reads_as::<VersionsRead>(shard, body, until).await,
            ReadKind::Manifest => self.run_reads_as::<ManifestRead>(shard, body, until).await,
            ReadKind::PointVersions => self.run_reads_as::<PointVersions>(shard, body, until).await,
            ReadKind::ExpiredCount => self.run_reads_as::<ExpiredCount>(shard, body, until).await,
            ReadKind::ValueStats => self.run_reads_as::<ValueStatsRead>(shard, body, until).await,
        }
    }

    async fn run_reads_as<A: ShardRead>(
        &self,
        shard: Arc<Shard>,
        body: &[u8],
        until: Instant,
    ) -> Result<Vec<u8>, Error> {
        let unreadable = |error: postcard::Error| Error::Unavailable {
            why: format!("unreadable request from another node: {error}"),
        };
        let reads: Vec<A> = postcard::from_bytes(body).map_err(unreadable)?;
        let reads: Vec<Arc<A>> = reads.into_iter().map(Arc::new).collect();
        let known = self.parts_of_gpu(&shard, &reads, Some(until)).await?;
        if shard.has_expiry() {
            self.control.prepare_read_time().await;
        }
        let now = self.control.read_time();
        let jobs = reads.into_iter().zip(known).enumerate().map(|(number, (read, known))| {
            let (shard, is_told) = (Arc::clone(&shard), number < STAGES_MAX);
            move |stop: &Stop| {
                let made = known.map_or_else(|| make_part(&*read, is_told, (&shard, now), stop), Ok);
                made.map_err(|error| from_read(error, A::WHAT))
            }
        });
        let (pool, jobs): (_, Vec<_>) = (&self.running.pool, jobs.collect());
        let made = match A::IS_LONG {
            true => pool.run_apart(A::WHAT, Some(until), jobs).await?,
            false => pool.run_all(A::WHAT, Some(until), jobs).await?,
        };
        let (parts, plans): (Vec<A::Part>, Vec<_>) = made.into_iter().unzip();
        Ok(encode_parts(&parts, &plans))
    }
}

/// With the plans of the first parts: the caller keeps no more. What their steps expected comes last, where versions that do not
/// know it ignore it.
fn encode_parts<P: Serialize>(parts: &[P], plans: &[Option<Arc<PartPlan>>]) -> Vec<u8> {
    let mut bytes = postcard::to_stdvec(parts).unwrap_or_default();
    bytes.push(PLANS_FORMAT);
    let told: Vec<&PartPlan> = plans.iter().take(STAGES_MAX).map_while(Option::as_deref).collect();
    let expected: Vec<ExpectedDistances> = told.iter().map(|how| how.plan.cost.steps.expected).collect();
    postcard::to_extend(&(told, expected), bytes).unwrap_or_default()
}

fn decode_parts<P: DeserializeOwned>(bytes: &[u8]) -> postcard::Result<Vec<(P, Option<Arc<PartPlan>>)>> {
    let (parts, rest): (Vec<P>, &[u8]) = postcard::take_from_bytes(bytes)?;
    let (mut plans, rest): (Vec<PartPlan>, &[u8]) = match rest.split_first() {
        Some((&PLANS_FORMAT, plans)) => postcard::take_from_bytes(plans).unwrap_or_default(),
        _ => Default::default(),
    };
    let expected: Vec<ExpectedDistances> = postcard::from_bytes(rest).unwrap_or_default();
    plans.iter_mut().zip(expected).for_each(|(how, expected)| how.plan.cost.steps.expected = expected);
    let plans = plans.into_iter().map(|plan| Some(Arc::new(plan))).chain(std::iter::repeat(None));
    Ok(parts.into_iter().zip(plans).collect())
}

/// Returns the node, the log index that it had applied, and the encoded parts.
async fn read_replica(
    clients: &PeerClients,
    peer: &Peer,
    request: Vec<u8>,
    until: Instant,
    what: &'static str,
) -> Result<(NodeId, u64, Vec<u8>), ReplicaFailure> {
    let within = until.saturating_duration_since(Instant::now());
    let answer =
        clients.call(peer, request, within).await.map_err(|error| ReplicaFailure::TryAnother(error.to_string()))?;
    let answer: ReadReply = decode(&answer).map_err(ReplicaFailure::TryAnother)?;
    match answer {
        Ok((applied, parts)) => Ok((peer.id, applied, parts)),
        Err(ReadFailure::TryAnother(why)) => Err(ReplicaFailure::TryAnother(why)),
        Err(ReadFailure::FieldBuilding(key)) => Err(ReplicaFailure::Later(Error::FieldBuilding { key })),
        Err(ReadFailure::Overloaded) => Err(ReplicaFailure::Later(Error::Overloaded(Overload::Searches))),
        Err(ReadFailure::Timeout) => Err(ReplicaFailure::Final(Error::Timeout { what })),
        Err(ReadFailure::NoRangeIndex(key)) => Err(ReplicaFailure::Final(Error::NoRangeIndex { key })),
        Err(ReadFailure::NoFacetIndex(key)) => Err(ReplicaFailure::Final(Error::NoFacetIndex { key })),
        Err(ReadFailure::NoScoringIndex(key)) => Err(ReplicaFailure::Final(Error::NoScoringIndex { key })),
    }
}

/// Handles requests of other nodes once the service is open.
#[derive(Default)]
pub(super) struct PeerRequestHandler {
    service: OnceLock<(Weak<Running>, Weak<ControlPlane>)>,
}

impl PeerRequestHandler {
    pub(super) fn open(&self, service: &Service) {
        // Set once.
        let _ = self.service.set((Arc::downgrade(&service.running), Arc::downgrade(&service.control)));
    }

    /// The service, while it is open.
    fn service(&self) -> Result<Service, String> {
        let open = || {
            let (running, control) = self.service.get()?;
            Some(Service { caller: Caller::trusted(), running: running.upgrade()?, control: control.upgrade()? })
        };
        open().ok_or_else(|| "this node is starting or stopping".to_owned())
    }
}

impl RequestHandler for PeerRequestHandler {
    fn answer(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move { self.service()?.answer(&body, within).await })
    }

    fn fetch(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>> {
        Box::pin(async move { self.service()?.send_part(&body, within).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::{Reason, Strategy};
    use crate::model::Filter;
    use crate::shard::ReadPlan;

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
        let of_first_version = postcard::to_stdvec(&parts).unwrap();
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
