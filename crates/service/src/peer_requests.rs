//! Passes each request of another node to the part of the service that handles it.

use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use quiver_admin::expiry::ExpiredCount;
use quiver_admin::fields::FieldBuilt;
use quiver_admin::memory::{MemoryPartsRead, MemoryRead};
use quiver_admin::reports::StatsRead;
use quiver_admin::vector_names::DroppedLeft;
use quiver_backup::backups::VersionsRead;
use quiver_backup::snapshots::ManifestRead;
use quiver_cluster::DATA_FORMAT;
use quiver_control::{PeerRequest, ReadKind, RunningShard, decode, encode, own_time};
use quiver_engine::Error;
use quiver_engine::counts::ValueStatsRead;
use quiver_engine::facet::Facet;
use quiver_engine::fan_out::Get;
use quiver_engine::passive_count::is_passive_count;
use quiver_engine::query::{CorpusCounts, FormulaRead, LevelRead, SpellingsRead, TextCounts};
use quiver_engine::read::{Count, ScrollRead};
use quiver_engine::remote::{LatestReply, ReadFailure, ReadReply};
use quiver_engine::strict::{SizesRead, TenantSizesRead};
use quiver_engine::versions::PointVersions;
use quiver_meter::Budget;
use quiver_peer::{AnswerStream, RequestHandler};

use crate::service::Parts;

/// Handles requests of other nodes once the service is open.
#[derive(Default)]
pub(crate) struct PeerRequestHandler {
    parts: OnceLock<Weak<Parts>>,
}

impl PeerRequestHandler {
    pub(crate) fn open(&self, parts: &Arc<Parts>) {
        let _ = self.parts.set(Arc::downgrade(parts));
    }

    /// Returns the parts of the service while it is open.
    fn parts(&self) -> Result<Arc<Parts>, String> {
        self.parts.get().and_then(Weak::upgrade).ok_or_else(|| "this node is starting or stopping".to_owned())
    }
}

impl RequestHandler for PeerRequestHandler {
    fn answer(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(async move { self.parts()?.answer(&body, within).await })
    }

    fn fetch(&self, body: Vec<u8>, within: Duration) -> BoxFuture<'_, Result<AnswerStream, String>> {
        Box::pin(async move { self.parts()?.snapshots.send(&body, within).await })
    }

    fn budget(&self) -> Option<Arc<Budget>> {
        Some(Arc::clone(self.parts().ok()?.engine.memory().budget()))
    }
}

impl Parts {
    async fn answer(&self, request: &[u8], within: Duration) -> Result<Vec<u8>, String> {
        let _call = self.control.begin_request().map_err(|error| error.to_string())?;
        let until = Instant::now() + within;
        match decode(request)? {
            PeerRequest::IsAfterFirstVersion => Ok(Vec::new()),
            PeerRequest::HasGraphs { shards } => Ok(encode(&self.snapshots.has_graphs(&shards))),
            PeerRequest::LargeShards { shards } => Ok(encode(&self.snapshots.large_shards(&shards))),
            PeerRequest::SealKey { salt } => {
                Ok(encode(&self.snapshots.own_seal_key(salt).await.map_err(|error| error.to_string())?))
            }
            PeerRequest::DataFormat => Ok(encode(&DATA_FORMAT)),
            PeerRequest::Machine => Ok(encode(&self.control.machine())),
            PeerRequest::Founding { shard, meta_index, waits } => {
                let progress = self.control.founding_progress(shard, meta_index, waits).await;
                Ok(encode(&progress.map_err(|error| error.to_string())?))
            }
            PeerRequest::Room => Ok(encode(&self.control.room())),
            PeerRequest::Remains { shard } => Ok(encode(&self.control.remains_of(shard))),
            PeerRequest::IdleTime { shards } => Ok(encode(&self.control.local_idle_time(&shards))),
            PeerRequest::Image { shard, meta_index, awaits_indexes } => {
                let image = async {
                    self.control.catch_up_to(meta_index).await?;
                    self.backups.image_of_replica(shard, awaits_indexes).await
                };
                Ok(encode(&image.await.map_err(|error| match error {
                    quiver_backup::Error::Engine(Error::Unavailable { why }) => why,
                    error => error.to_string(),
                })))
            }
            PeerRequest::Archive(request) => {
                self.backups.respond_about_archive(request).await.map_err(|error| error.to_string())
            }
            PeerRequest::Clock => Ok(encode(&own_time())),
            PeerRequest::ArchiveReport => Ok(encode(&self.backups.archive_report().map_err(|error| error.to_string()))),
            PeerRequest::CatchUp { meta_index } => {
                self.control.catch_up_to(meta_index).await.map_err(|error| error.to_string())?;
                self.control.wait_for_removed_logs().await;
                Ok(Vec::new())
            }
            PeerRequest::Members { shard } => {
                Ok(encode(&self.control.replicas().members(shard).ok_or("this node has no voting replica")?))
            }
            PeerRequest::NoRoom { shard } => Ok(encode(&self.control.no_room(shard, self.control.node_id()).await)),
            PeerRequest::WaitingReplicas => Ok(encode(&self.control.replicas().waiting_learners())),
            PeerRequest::Status => Ok(encode(&self.control.node_status())),
            PeerRequest::Read { shard, at_least, meta_index, kind, body } => {
                let answer = async {
                    self.control.catch_up_to(meta_index).await?;
                    let replica = self.engine.replica(shard, at_least).await?;
                    if at_least > 0 {
                        self.engine.check_not_replaced([&replica].into_iter()).await?;
                    }
                    self.read_replica(&replica, kind, &body, until).await
                };
                let answer: ReadReply = answer.await.map_err(ReadFailure::from);
                Ok(encode(&answer))
            }
            PeerRequest::ReadLatest { shard, meta_index, kind, body } => {
                let answer = async {
                    self.control.catch_up_to(meta_index).await?;
                    let replica = self.engine.latest_replica(shard).await?;
                    Ok::<_, Error>((
                        replica.group.applied_index(),
                        self.read_replica(&replica, kind, &body, until).await?,
                    ))
                };
                let answer: LatestReply = answer.await.map_err(ReadFailure::from);
                Ok(encode(&answer))
            }
            PeerRequest::PaceWrite { shard, bytes } => {
                Ok(encode(&self.control.pace_for_peer(shard, bytes, until).await))
            }
            PeerRequest::Graph { shard, meta_index, part } => {
                self.snapshots.receive_graph(shard, meta_index, part).await.map_err(|error| error.to_string())?;
                Ok(encode(&()))
            }
            PeerRequest::Digests { shard, at_least, from, version } => {
                Ok(encode(&self.scrubber.digests(shard, at_least, from, &version).await?))
            }
            PeerRequest::Differs { what } => {
                self.scrubber.note_difference(what);
                Ok(Vec::new())
            }
            PeerRequest::ShardsWithout { lost } => Ok(encode(&self.control.shards_without(lost))),
            PeerRequest::GoOnWithout { lost } => {
                self.control.go_on_without(lost).await;
                Ok(Vec::new())
            }
        }
    }

    /// Returns the log index that the replica has applied after the reads, and their encoded results.
    async fn read_replica(
        &self,
        replica: &RunningShard,
        kind: ReadKind,
        body: &[u8],
        until: Instant,
    ) -> Result<(u64, Vec<u8>), Error> {
        if !kind.is_report() && !is_passive_count(kind, body) {
            replica.note_request();
        }
        let account = self.engine.memory().budget().open();
        // The message holds the reads, and so does its decoded copy.
        account.start(2 * body.len());
        let parts = account.run_future(pin!(self.run_reads(replica, kind, body, until))).await?;
        replica.check_not_removed()?;
        Ok((replica.group.applied_index(), parts))
    }

    async fn run_reads(
        &self,
        shard: &RunningShard,
        kind: ReadKind,
        body: &[u8],
        until: Instant,
    ) -> Result<Vec<u8>, Error> {
        match kind {
            ReadKind::Get => self.engine.run_reads_as::<Get>(shard, body, until).await,
            ReadKind::Scroll => self.engine.run_reads_as::<ScrollRead>(shard, body, until).await,
            ReadKind::Count => self.engine.run_reads_as::<Count>(shard, body, until).await,
            ReadKind::Level => self.engine.run_reads_as::<LevelRead>(shard, body, until).await,
            ReadKind::Formula => self.engine.run_reads_as::<FormulaRead>(shard, body, until).await,
            ReadKind::Corpus => self.engine.run_reads_as::<CorpusCounts>(shard, body, until).await,
            ReadKind::Spellings => self.engine.run_reads_as::<SpellingsRead>(shard, body, until).await,
            ReadKind::Texts => self.engine.run_reads_as::<TextCounts>(shard, body, until).await,
            ReadKind::Facet => self.engine.run_reads_as::<Facet>(shard, body, until).await,
            ReadKind::Stats => self.engine.run_reads_as::<StatsRead>(shard, body, until).await,
            ReadKind::MemoryParts => self.engine.run_reads_as::<MemoryPartsRead>(shard, body, until).await,
            ReadKind::Memory => self.engine.run_reads_as::<MemoryRead>(shard, body, until).await,
            ReadKind::Sizes => self.engine.run_reads_as::<SizesRead>(shard, body, until).await,
            ReadKind::FieldBuilt => self.engine.run_reads_as::<FieldBuilt>(shard, body, until).await,
            ReadKind::Dropped => self.engine.run_reads_as::<DroppedLeft>(shard, body, until).await,
            ReadKind::TenantSizes => self.engine.run_reads_as::<TenantSizesRead>(shard, body, until).await,
            ReadKind::Versions => self.engine.run_reads_as::<VersionsRead>(shard, body, until).await,
            ReadKind::Manifest => self.engine.run_reads_as::<ManifestRead>(shard, body, until).await,
            ReadKind::PointVersions => self.engine.run_reads_as::<PointVersions>(shard, body, until).await,
            ReadKind::ExpiredCount => self.engine.run_reads_as::<ExpiredCount>(shard, body, until).await,
            ReadKind::ValueStats => self.engine.run_reads_as::<ValueStatsRead>(shard, body, until).await,
        }
    }
}
