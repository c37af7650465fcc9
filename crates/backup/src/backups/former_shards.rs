//! Finds the gaps in the history of shards that were offloaded, resharded or replaced.
//!
//! Only the `meta` log knows these shards, so a scan replays it. A node remembers how far it has come, and lists the objects of a shard
//! with a complete history only once. A request waits for the scan only briefly, and the scan continues without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::StreamExt;
use parking_lot::Mutex;
use quiver_cluster::{Image, META_GROUP, MetaState};
use quiver_control::own_time;
use quiver_model::ShardId;
use quiver_model::datetime::Timestamp;
use quiver_raft::ArchivedEntry;
use quiver_runtime::task;
use quiver_storage::LogRecord;

use super::archive::{Archived, SEGMENT_BYTES_MAX};
use super::plan::{END_OF_TIME, Until};
use super::{blocking, failed};
use crate::install::offering_node;
use crate::{Backups, Error, Gap};

/// How long a request waits for a scan.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A leader usually archives the end of a removed shard within this time, so a scan waits for that.
const CLOSING: Duration = Duration::from_secs(3);
const CLOSING_POLL: Duration = Duration::from_millis(500);

/// This long after a shard's removal, nothing can fill its gaps any more.
const SETTLED: Duration = Duration::from_secs(600);

/// The number of shards that a scan collects before it lists their objects.
const BATCH: usize = 1_024;

/// Gaps by the `created_index` of their collection.
pub(super) type Gaps = BTreeMap<u64, Vec<Gap>>;

/// What this node has found out about former shards.
#[derive(Default)]
pub(super) struct FormerShards {
    scan: Arc<tokio::sync::Mutex<Scan>>,
    /// The result of the last scan that was completed.
    gaps: Mutex<Gaps>,
    is_incomplete: AtomicBool,
}

#[derive(Default)]
struct Scan {
    cluster: String,
    /// The `meta` state before the entry `next`, and the time of its last change.
    state: MetaState,
    next: u64,
    at: i64,
    /// The shards of that state whose images are being installed. Their history begins when that has ended.
    installing: Vec<ShardId>,
    /// When each shard of that state began, and from which image.
    births: BTreeMap<ShardId, (Timestamp, Option<Image>)>,
    /// The shards whose objects still have to be listed, perhaps again.
    open: BTreeMap<ShardId, Former>,
    settled: Gaps,
}

struct Former {
    collection: u64,
    lifetime: Gap,
    origin: Option<Image>,
    gaps: Vec<Gap>,
}

impl Former {
    fn was_removed_within(&self, duration: Duration) -> bool {
        u128::from(own_time().0.abs_diff(self.lifetime.to.0)) < duration.as_micros()
    }

    fn gaps_in(&self, archived: Archived) -> Vec<Gap> {
        let (archived, Gap { from, to }) = (archived.with_origin(self.origin.as_ref()), self.lifetime);
        let (since, mut gaps) = archived.reach();
        gaps.extend(since.map(|to| Gap { from, to }));
        gaps.extend(archived.plan(Until::Time(to), archived.removed.map_or(u64::MAX, |removed| removed.end)).err());
        let within = gaps.into_iter().map(|gap| Gap { from: gap.from.max(from), to: gap.to.min(to) });
        within.filter(|gap| gap.from < gap.to).collect()
    }
}

impl Scan {
    /// Applies those of the records that continue the log.
    async fn apply(&mut self, records: Vec<LogRecord>) -> Result<(), Error> {
        for record in records {
            if record.index != self.next {
                continue;
            }
            let entry = ArchivedEntry::decode(record).map_err(failed)?;
            if let Some(command) = &entry.command {
                let mut state = self.state.clone();
                // A refused command has changed nothing.
                let _ = state.apply_encoded(entry.index, command)?;
                self.advance(state, entry.sent_at.unwrap_or(Timestamp(self.at)));
            }
            self.next += 1;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn advance(&mut self, state: MetaState, at: Timestamp) {
        let is_installing =
            |shard: &ShardId| state.collection_of(*shard).is_some_and(|one| offering_node(&one.name).is_some());
        self.births
            .extend(self.installing.extract_if(.., |shard| !is_installing(shard)).map(|shard| (shard, (at, None))));
        for shard in state.layout().moved_since(self.state.layout()) {
            self.installing.extend(Some(shard).filter(is_installing));
            if state.collection_of(shard).is_some() {
                self.births.entry(shard).or_insert_with(|| (at, state.origin(shard).cloned()));
            } else if let Some((from, origin)) = self.births.remove(&shard)
                && let Some(collection) = self.state.collection_of(shard).filter(|one| one.shards.contains(&shard))
            {
                let (collection, lifetime) = (collection.created_index, Gap { from, to: at });
                self.open.insert(shard, Former { collection, lifetime, origin, gaps: Vec::new() });
            }
        }
        (self.state, self.at) = (state, at.0);
    }
}

impl Backups {
    /// Returns whether the last list of backups may have lacked gaps, because the scan had not finished.
    pub fn has_unchecked_history(&self) -> bool {
        self.archiving().is_ok_and(|archiving| archiving.former.is_incomplete.load(Ordering::Relaxed))
    }

    /// Returns the gaps of the former shards that were removed after `horizon`.
    pub(super) async fn gaps_of_former_shards(&self, horizon: Timestamp) -> Result<Gaps, Error> {
        let (archiving, backups) = (self.archiving()?, self.clone());
        let former = &archiving.former;
        let scanned = async {
            let mut scan = Arc::clone(&former.scan).lock_owned().await;
            let (done, outcome) = tokio::sync::oneshot::channel();
            let scanning = task::spawn(async move {
                match backups.scan(&mut scan, horizon).await {
                    Ok(()) => _ = done.send(()),
                    Err(error) => tracing::warn!(%error, "cannot check the archived history of former shards"),
                }
            });
            // A shutdown ends these tasks.
            archiving.background.lock().retain(|task| !task.is_finished());
            archiving.background.lock().push(scanning);
            outcome.await.is_ok()
        };
        let is_complete = tokio::time::timeout(WAIT_MAX, scanned).await.unwrap_or(false);
        former.is_incomplete.store(!is_complete, Ordering::Relaxed);
        Ok(former.gaps.lock().clone())
    }

    async fn scan(&self, scan: &mut Scan, horizon: Timestamp) -> Result<(), Error> {
        if scan.cluster != self.archive_name() {
            *scan = Scan { cluster: self.archive_name(), ..Scan::default() };
        }
        self.scan_archived_log(scan, horizon).await?;
        // The latest changes are not archived yet.
        let (control, next) = (Arc::clone(&self.control), scan.next);
        scan.apply(blocking(move || Ok(control.meta_entries(next, SEGMENT_BYTES_MAX)?)).await?).await?;
        self.examine(scan, horizon).await?;
        let began = Instant::now();
        while began.elapsed() < CLOSING && scan.open.values().any(|former| former.was_removed_within(CLOSING)) {
            tokio::time::sleep(CLOSING_POLL).await;
            self.examine(scan, horizon).await?;
        }
        scan.settled.values_mut().for_each(|gaps| gaps.retain(|gap| gap.to > horizon));
        let mut gaps = scan.settled.clone();
        for former in scan.open.values() {
            gaps.entry(former.collection).or_default().extend(&former.gaps);
        }
        *self.archiving()?.former.gaps.lock() = gaps;
        Ok(())
    }

    async fn scan_archived_log(&self, scan: &mut Scan, horizon: Timestamp) -> Result<(), Error> {
        let (archive, cluster) = (&self.archiving()?.archive, &scan.cluster.clone());
        let archived = archive.of_group(cluster, META_GROUP).await?;
        let mut start = archived.states.iter().rfind(|state| state.at <= horizon && state.index >= scan.next).copied();
        loop {
            if let Some(start) = start {
                let moment = self.moment(Some(cluster.clone()), Some(END_OF_TIME)).await?;
                let state = blocking(move || moment.replay()?.meta(Until::Index(start.index))).await?;
                scan.advance(MetaState::clone(&state), start.at);
                scan.next = start.index + 1;
            }
            let mut segments = self.archiving()?.read_segments(cluster, META_GROUP, archived.follow(scan.next));
            let mut examined = scan.open.len();
            while let Some((records, _room)) = segments.next().await.transpose()? {
                scan.apply(records).await?;
                if scan.open.len() >= examined + BATCH {
                    self.examine(scan, horizon).await?;
                    examined = scan.open.len();
                }
            }
            // If the `meta` log has a gap itself, it continues with a state.
            start = archived.states.iter().find(|state| state.index >= scan.next).copied();
            if start.is_none() {
                return Ok(());
            }
        }
    }

    /// Lists the objects of the open shards, and forgets those that need no further look.
    async fn examine(&self, scan: &mut Scan, horizon: Timestamp) -> Result<(), Error> {
        let (state, applied) = self.control.state_with_index()?;
        let present: BTreeSet<u64> = state.collections().map(|one| one.created_index).collect();
        let exists = |collection: u64| collection > applied || present.contains(&collection);
        scan.settled.retain(|collection, _| exists(*collection));
        scan.open.retain(|_, former| former.lifetime.to > horizon && exists(former.collection));
        let shards: Vec<ShardId> = scan.open.keys().copied().collect();
        for (shard, archived) in self.archiving()?.archive.of_groups(&scan.cluster, &shards, None).await? {
            let Some(mut former) = scan.open.remove(&shard) else { continue };
            former.gaps = former.gaps_in(archived);
            if !former.gaps.is_empty() && former.was_removed_within(SETTLED) {
                scan.open.insert(shard, former);
            } else {
                scan.settled.entry(former.collection).or_default().extend(former.gaps);
            }
        }
        Ok(())
    }
}
