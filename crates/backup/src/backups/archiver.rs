//! Copies the logs of the groups that this node leads to the archive, and their states where the log alone is not enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quiver_cluster::{Image, META_GROUP};
use quiver_control::{ArchiveRequest, LedGroup, PeerRequest, ask, holders, own_time};
use quiver_model::ShardId;
use quiver_model::datetime::Timestamp;
use quiver_raft::Group;
use quiver_runtime::timing::LEADER_TIMEOUT;
use quiver_storage::DUMP_FILE;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, Semaphore};
use tokio::time::MissedTickBehavior;

use super::archive::{Archive, Archived, Removed, SEGMENT_BYTES_MAX};
use super::indexes::ArchivedIndexes;
use super::plan::Until;
use super::{Archiving, blocking, failed};
use crate::{Backups, EngineError, Error};

/// How often it is looked at which groups are due, also after a failure.
const TICK: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How often it is looked at whether the archive still has what it was given.
const CHECK_INTERVAL: Duration = Duration::from_secs(3_600);
/// Groups whose logs are archived at once, and whose states are.
const LOGS_AT_ONCE_MAX: usize = 4;
const STATES_AT_ONCE_MAX: usize = 2;
/// A new state is archived once the log since the last one is so many times larger, and at least this large, or in so many
/// objects: this bounds how long it takes to replay.
const LOG_PER_STATE: u64 = 4;
const LOG_BYTES_MIN: u64 = 256 << 20;
const SEGMENTS_MAX: u64 = 10_000;

/// The archive is polled at intervals of a sixteenth of the time waited so far, within these limits.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(5);
/// How long another node may take to say what it has archived.
const REPORT_MAX: Duration = Duration::from_secs(5);
/// How long an archive may fail while somebody waits for it.
const FAILING_MAX: Duration = Duration::from_secs(10);

/// What this node knows of the archive of a group that it leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Led {
    /// The epoch of the [claim](super::ownership::Claim) in which the archive was listed.
    epoch: u64,
    log: ArchivedLog,
    state: ArchivedState,
    pub(super) indexes: ArchivedIndexes,
}

#[derive(Clone, Copy, Debug)]
struct ArchivedLog {
    /// One past the last entry.
    end: u64,
    /// Entries before this one are missing, so those from there on need a state.
    gap_end: u64,
    /// Bytes and segments since the state that there was when this node began to lead.
    bytes: u64,
    segment_count: u64,
    last_at: Instant,
}

/// The last state.
#[derive(Clone, Copy, Debug)]
struct ArchivedState {
    /// One past the last entry that it includes. 0: there is none.
    end: u64,
    bytes: u64,
    /// It may have points that were deleted before the history begins.
    is_outdated: bool,
    /// Those of [`ArchivedLog`] when it was made.
    log_bytes: u64,
    segment_count: u64,
}

impl Led {
    fn new(archived: &Archived, epoch: u64) -> Led {
        let last = archived.states.last();
        let state_end = last.map_or(0, |state| state.index + 1);
        // Cleaning deletes the segments before a state, and they must not come back.
        let (mut end, mut gap_end) = (if archived.segments.is_empty() { state_end } else { 0 }, 0);
        for segment in &archived.segments {
            if segment.first > end {
                gap_end = segment.first;
            }
            end = end.max(segment.last + 1);
        }
        let since = || archived.segments.iter().filter(|segment| segment.last >= state_end);
        let (bytes, segment_count) = (since().map(|segment| segment.size).sum(), since().count() as u64);
        Led {
            epoch,
            log: ArchivedLog { end, gap_end, bytes, segment_count, last_at: Instant::now() },
            state: ArchivedState {
                end: state_end,
                bytes: last.map_or(0, |state| state.size),
                is_outdated: false,
                log_bytes: 0,
                segment_count: 0,
            },
            indexes: ArchivedIndexes::new(archived, bytes),
        }
    }

    /// Returns a count that grows with each archived segment by its size.
    pub(super) fn log_bytes(&self) -> u64 {
        self.log.bytes
    }

    /// The disk has damaged points that the archive still has. So what comes now has to be restored from a new state.
    fn forget_states(&mut self) {
        self.state.end = 0;
        self.log.gap_end = self.log.gap_end.max(1);
    }

    /// Whether the group cannot be restored from the archive as it is now.
    fn lacks_state(&self) -> bool {
        self.log.gap_end > self.state.end
    }

    fn needs_state(&self) -> bool {
        let Led { log, state, .. } = self;
        // Less than at the state, if this node has begun to lead the group anew meanwhile.
        let is_long = log.bytes.saturating_sub(state.log_bytes) > LOG_BYTES_MIN.max(LOG_PER_STATE * state.bytes);
        self.lacks_state()
            || is_long
            || state.is_outdated
            || log.segment_count.saturating_sub(state.segment_count) > SEGMENTS_MAX
    }
}

/// How the copying of the log of a group that this node leads is going.
#[derive(Debug)]
pub(super) struct LogProgress {
    /// The archive has everything that was committed by then, unless that was before this node began to lead.
    complete_at: Instant,
    /// Why the last copy has failed, and when.
    failure: Option<(Error, Instant)>,
    /// Somebody waits for the log, so it is due at once.
    is_awaited: bool,
}

/// A log that is to be copied.
struct DueLog {
    group: Group,
    /// The cluster has removed the group, so this is the end of its log.
    is_removed: bool,
}

/// Groups of which the archive lacks something, and why.
pub(super) type Lacking = BTreeMap<ShardId, String>;

/// How far the groups that a node leads are archived.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// One past the last entry that can be restored, and one past the last committed one.
    groups: BTreeMap<ShardId, (u64, u64)>,
    /// Why something could not be archived in the last round.
    failure: Option<String>,
}

/// Archives logs until the service is dropped. `wake`: begins at once. A copy that hangs delays no other group, unless
/// [`LOGS_AT_ONCE_MAX`] of them do.
pub(super) async fn archive_logs(backups: Weak<Backups>, wake: Arc<Notify>) {
    let (turns, mut busy) = (Semaphore::new(LOGS_AT_ONCE_MAX), BTreeSet::new());
    let (mut copies, mut ticks) =
        (FuturesUnordered::new(), tokio::time::interval_at(tokio::time::Instant::now(), TICK));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(shard) = copies.next() => {
                busy.remove(&shard);
                continue;
            }
            () = wake.notified() => {}
            _ = ticks.tick() => {}
        }
        let Some(backups) = backups.upgrade().filter(|backups| backups.control.is_serving()) else { return };
        for due in backups.due_logs(false).into_iter().filter(|due| busy.insert(due.group.shard())) {
            let (backups, turns, shard) = (Arc::clone(&backups), &turns, due.group.shard());
            copies.push(async move {
                let _turn = turns.acquire().await;
                backups.archive_log(due).await;
                shard
            });
        }
    }
}

/// Archives states until the service is dropped. That may take long, and the logs must not wait for it.
pub(super) async fn archive_states(backups: Weak<Backups>, wake: Arc<Notify>) {
    let (mut pause, mut checked_at) = (TICK, Instant::now());
    loop {
        let _ = tokio::time::timeout(pause, wake.notified()).await;
        let Some(backups) = backups.upgrade() else { return };
        if !backups.control.is_serving() {
            return;
        }
        if checked_at.elapsed() >= CHECK_INTERVAL {
            if let Err(error) = backups.check_archived_groups().await {
                tracing::warn!(%error, "cannot check whether the archive is complete; retrying in an hour");
            }
            checked_at = Instant::now();
        }
        pause = backups.archive_due_states().await;
        backups.archive_due_indexes().await;
    }
}

/// With groups that this node does not lead any more another one goes on: that is no failure.
fn of_led(group: &Group, outcome: Result<(), Error>) -> Result<(), Error> {
    outcome.or_else(|error| if group.status().is_leader { Err(error) } else { Ok(()) })
}

impl Archiving {
    /// `None`: this node does not lead the group, or has not found yet that its log continues that in the archive.
    pub(super) fn known(&self, shard: ShardId) -> Option<Led> {
        let epoch = self.claim.lock().epoch;
        self.led.lock().get(&shard).copied().filter(|led| led.epoch == epoch)
    }

    /// The state may be archived meanwhile.
    fn note_log(&self, shard: ShardId, log: ArchivedLog) {
        if let Some(led) = self.led.lock().get_mut(&shard) {
            let lacked_state = led.lacks_state();
            led.log = log;
            if led.lacks_state() && !lacked_state {
                self.wake_states.notify_one();
            }
        }
    }

    /// Notes whether any log cannot be copied.
    fn note_logs(&self, progress: &BTreeMap<ShardId, LogProgress>) {
        let failure = progress.values().find_map(|progress| progress.failure.as_ref());
        self.note_round("log", failure.map(|(error, _)| Err(error.clone())).into_iter().collect());
    }

    /// Notes whether the archive lacks images that the cluster needs.
    pub(super) fn note_images(&self, lacks_images: bool) {
        if self.lacks_images.swap(lacks_images, Ordering::Relaxed) != lacks_images {
            self.report_readiness();
        }
    }

    fn report_readiness(&self) {
        let is_ready = self.failures.lock().is_empty() && !self.lacks_images.load(Ordering::Relaxed);
        metrics::gauge!("quiver_archive_ready").set(f64::from(u8::from(is_ready)));
    }

    /// Notes how a round has ended. Returns when the next one begins. `what`: a log or a state.
    fn note_round(&self, what: &'static str, outcomes: Vec<Result<(), Error>>) -> Duration {
        let text = |error: Error| match error {
            Error::BackupFailed { why } => why,
            error => error.to_string(),
        };
        let failure = outcomes.into_iter().find_map(Result::err).map(text);
        let mut failures = self.failures.lock();
        let is_new = failure.as_ref() != failures.get(what);
        failures.remove(what);
        if let Some(error) = &failure {
            if is_new {
                tracing::warn!(error, "cannot archive the {what} of a shard; retrying");
            }
            failures.insert(what, error.clone());
        }
        drop(failures);
        self.report_readiness();
        if failure.is_some() { RETRY_AFTER } else { TICK }
    }
}

impl Backups {
    /// Archives the logs that this node leads and that are due; if it is urgent, all that have new entries. Returns when to go on.
    pub async fn archive_due_logs(&self, is_urgent: bool) -> Duration {
        let copies = futures::stream::iter(self.due_logs(is_urgent));
        copies.for_each_concurrent(LOGS_AT_ONCE_MAX, |due| self.archive_log(due)).await;
        let is_ready = self.state.as_ref().is_some_and(|archiving| archiving.failures.lock().is_empty());
        if is_ready { TICK } else { RETRY_AFTER }
    }

    /// Returns the logs that are due, and reports how far the archive lags.
    fn due_logs(&self, is_urgent: bool) -> Vec<DueLog> {
        let Some(archiving) = &self.state else { return Vec::new() };
        self.follow_directory(archiving);
        let groups: Vec<Group> =
            self.control.replicas().led_groups().iter().map(|source| source.group().clone()).collect();
        // Read after that: what this node leads and the cluster does not have was removed.
        let existing = self.all_groups();
        let shards: BTreeSet<ShardId> = groups.iter().map(Group::shard).collect();
        archiving.led.lock().retain(|shard, _| shards.contains(shard));
        let (mut progress, mut due, mut lag) = (archiving.log_progress.lock(), Vec::new(), Duration::ZERO);
        progress.retain(|shard, _| shards.contains(shard));
        for group in groups {
            let (now, lacking, is_removed) =
                (Instant::now(), group.unarchived_bytes(), !existing.contains(&group.shard()));
            let progress = progress.entry(group.shard()).or_insert(LogProgress {
                complete_at: now,
                failure: None,
                is_awaited: false,
            });
            let is_urgent = std::mem::take(&mut progress.is_awaited) || is_urgent;
            if lacking == 0 {
                progress.complete_at = now;
            }
            lag = lag.max(now - progress.complete_at);
            let is_due = match (archiving.known(group.shard()), &progress.failure) {
                (_, Some((_, at))) => is_urgent || at.elapsed() >= RETRY_AFTER,
                // It has just begun to lead it.
                (None, _) => true,
                (Some(_), _) if is_removed => group.is_archived(),
                (Some(led), _) => {
                    // What fills a segment does not wait.
                    let is_awaited = is_urgent || lacking >= SEGMENT_BYTES_MAX || group.owes_archive();
                    lacking > 0 && (is_awaited || led.log.last_at.elapsed() >= archiving.interval)
                }
            };
            due.extend(is_due.then_some(DueLog { group, is_removed }));
        }
        archiving.note_logs(&progress);
        metrics::gauge!("quiver_archive_lag_seconds").set(lag);
        metrics::gauge!("quiver_archive_interval_seconds").set(archiving.interval);
        due
    }

    /// Archives the states that are due, of groups that this node leads. Returns when to go on.
    async fn archive_due_states(&self) -> Duration {
        let Some(archiving) = &self.state else { return RETRY_AFTER };
        let mut jobs = Vec::new();
        for source in self.control.replicas().led_groups() {
            let known = archiving.known(source.group().shard());
            if source.group().is_archived() && known.is_some_and(|led| led.needs_state()) {
                jobs.push(self.archive_state(archiving, source));
            }
        }
        let outcomes = futures::stream::iter(jobs).buffer_unordered(STATES_AT_ONCE_MAX).collect().await;
        archiving.note_round("state", outcomes)
    }

    /// Archives the indexes that are due, of the shards that this node leads.
    async fn archive_due_indexes(&self) {
        let Some(archiving) = self.state.as_ref().filter(|archiving| archiving.failures.lock().is_empty()) else {
            return;
        };
        for source in self.control.replicas().led_groups() {
            if let LedGroup::Shard(running) = source
                && running.group.is_archived()
                && let Some(led) = archiving.known(running.group.shard())
                && led.indexes.are_outdated(&running, led.log.bytes)
            {
                self.archive_indexes(archiving, running).await;
            }
        }
    }

    /// Looks whether the groups that this node leads can still be restored as they are. Others may have deleted objects, such as a
    /// rule of the bucket all that are old. Then the group is archived as if this node had just begun to lead it. It also
    /// finds the states that have to be replaced, so that deleted points leave the archive.
    pub async fn check_archived_groups(&self) -> Result<(), Error> {
        let (archiving, cluster) = (self.archiving()?, self.archive_name());
        let history_begin = self.backup_schedule().await?.history_begin(own_time());
        let shards: Vec<ShardId> =
            self.control.replicas().led_groups().iter().map(|source| source.group().shard()).collect();
        for shard in shards {
            // Read before the archive, which may get more meanwhile.
            let Some(led) = archiving.known(shard).filter(|led| !led.lacks_state()) else { continue };
            let Some(last) = led.log.end.max(led.state.end).checked_sub(1) else { continue };
            let archived = archiving.archive.of_group(&cluster, shard).await?;
            if archived.has_state_outdated_at(history_begin)
                && let Some(led) = archiving.led.lock().get_mut(&shard)
            {
                led.state.is_outdated = true;
            }
            if archived.with_origin(self.origin_of(&cluster, shard).await.as_ref()).plan(Until::Index(last), 0).is_err()
            {
                tracing::warn!(%shard, "part of a shard's archive was deleted; archiving the shard again");
                archiving.led.lock().remove(&shard);
            }
        }
        Ok(())
    }

    /// The groups that the cluster should have.
    pub(super) fn all_groups(&self) -> BTreeSet<ShardId> {
        let state = self.control.state();
        state.collections().flat_map(|collection| collection.all_shards()).chain([META_GROUP]).collect()
    }

    /// Archives what a group has committed by now, and notes the outcome.
    async fn archive_log(&self, DueLog { group, is_removed }: DueLog) {
        let Some(archiving) = &self.state else { return };
        let (began, end) = (Instant::now(), group.committed_end());
        let outcome = of_led(&group, self.copy_log(archiving, &group, is_removed).await);
        let mut all = archiving.log_progress.lock();
        let Some(progress) = all.get_mut(&group.shard()) else { return };
        if archiving.known(group.shard()).is_some_and(|led| led.log.end >= end) {
            progress.complete_at = progress.complete_at.max(began);
        }
        let had_failed =
            std::mem::replace(&mut progress.failure, outcome.err().map(|error| (error, Instant::now()))).is_some();
        if had_failed || progress.failure.is_some() {
            archiving.note_logs(&all);
        }
    }

    async fn copy_log(&self, archiving: &Archiving, group: &Group, is_removed: bool) -> Result<(), Error> {
        let (cluster, shard, committed_end) = (self.own_directory().await?, group.shard(), group.committed_end());
        let epoch = archiving.claim.lock().epoch;
        let mut log = match archiving.known(shard) {
            Some(led) => led.log,
            None => {
                let archived = archiving.archive.of_group(&cluster, shard).await?;
                let origin = self.origin_of(&cluster, shard).await;
                if has_other_history(&archiving.archive, &cluster, group, &archived).await? {
                    return self.leave_directory(&cluster, &format!("shard {shard} has gone back in time")).await;
                }
                let mut led = Led::new(&archived.with_origin(origin.as_ref()), epoch);
                if self.has_lost_points(shard) {
                    led.forget_states();
                }
                archiving.led.lock().insert(shard, led);
                led.log
            }
        };
        while log.end < committed_end {
            // Another node may lead by now, and acknowledge more. Looked at before the log is read: the segment has all that was
            // acknowledged by then, unless it is full.
            let present = own_time();
            let Some(ago) = group.last_sure_lead() else { return Ok(()) };
            let (at, from, reading) = (Timestamp(present.0 - ago.as_micros() as i64), log.end, group.clone());
            let entries = blocking(move || Ok(reading.committed_entries(from, SEGMENT_BYTES_MAX)?)).await?;
            // The log begins later if the archive has taken nothing for long, or there was none.
            let first = entries.first().map_or(committed_end, |first| first.index);
            if first > from {
                log.gap_end = first;
            }
            log.end = first;
            if !entries.is_empty() {
                self.check_owns(&cluster).await?;
                let segment = archiving.archive.put_segment(&cluster, shard, at, &entries).await?;
                log.end = segment.last + 1;
                log.bytes += segment.size;
                log.segment_count += 1;
            }
            archiving.note_log(shard, log);
            group.set_archived(log.end);
        }
        archiving.note_log(shard, ArchivedLog { last_at: Instant::now(), ..log });
        group.set_archived(log.end);
        if is_removed && archiving.known(shard).is_some_and(|led| !led.lacks_state()) {
            archiving.archive.put_removed(&cluster, shard, Removed::new(log.end, own_time())).await?;
            group.close_archive();
        }
        Ok(())
    }

    /// Returns the image from which a group was founded, if the archive has it. The replica still knows it after the cluster has
    /// removed the shard.
    async fn origin_of(&self, cluster: &str, shard: ShardId) -> Option<Image> {
        let image = self.control.replicas().running(shard)?.woken_from().cloned()?;
        self.state.as_ref()?.archive.find_image(cluster, &image).await.map(|_| image)
    }

    fn has_lost_points(&self, shard: ShardId) -> bool {
        self.control.replicas().running(shard).is_some_and(|running| !running.shard().lost_points().is_empty())
    }

    async fn archive_state(&self, archiving: &Archiving, source: LedGroup) -> Result<(), Error> {
        let group = source.group().clone();
        let outcome = self.copy_state(archiving, source).await;
        of_led(&group, outcome)
    }

    async fn copy_state(&self, archiving: &Archiving, source: LedGroup) -> Result<(), Error> {
        let shard = source.group().shard();
        let Some(Led { epoch, log, state: last, .. }) = archiving.known(shard) else { return Ok(()) };
        let folder = Arc::new(self.snapshots.store.new_folder(last.bytes)?);
        let (into, call) = (Arc::clone(&folder), self.control.begin_request()?);
        // A shutdown waits for the call, for a while.
        let (index, source, call) = blocking(move || {
            let index = source.export(into.path())?.ok_or_else(|| failed("a shard has no state yet"))?;
            Ok((index, source, call))
        })
        .await?;
        // Read after the export: all that is in the state was sent before.
        let (at, file) = (own_time(), folder.path().join(DUMP_FILE));
        // Cleaning deletes the indexes from before a state, so new ones follow it. They only save time.
        let checkpoint = blocking(move || {
            let _call = call;
            match source {
                LedGroup::Shard(running) if !running.shard().graph_names().is_empty() => Ok(running.checkpoint()?),
                _ => Ok(()),
            }
        });
        let upload = async {
            let state = archiving.archive.put_state(&self.own_directory().await?, shard, (at, index), &file).await?;
            if let Some(led) = archiving.led.lock().get_mut(&shard).filter(|led| led.epoch == epoch) {
                led.indexes = ArchivedIndexes::default();
                let (log_bytes, segment_count) = (log.bytes, log.segment_count);
                led.state =
                    ArchivedState { end: index + 1, bytes: state.size, is_outdated: false, log_bytes, segment_count };
            }
            Ok(())
        };
        futures::future::join(checkpoint, upload).await.1
    }

    /// How far the groups that this node leads are archived. Begins to archive the rest at once.
    pub fn archive_report(&self) -> Result<ArchiveReport, Error> {
        self.report_on(self.control.replicas().led_groups())
    }

    /// Like [`Backups::archive_report`], but it leaves the logs of other shards alone.
    pub(super) fn report_on_shard(&self, shard: ShardId) -> Result<ArchiveReport, Error> {
        let led = self.control.replicas().running(shard).filter(|running| running.group.status().is_leader);
        self.report_on(led.map(LedGroup::Shard).into_iter().collect())
    }

    fn report_on(&self, led: Vec<LedGroup>) -> Result<ArchiveReport, Error> {
        let archiving = self.archiving()?;
        self.follow_directory(archiving);
        for source in &led {
            archiving
                .log_progress
                .lock()
                .entry(source.group().shard())
                .and_modify(|progress| progress.is_awaited = true);
        }
        archiving.wake.notify_one();
        let ends = |source: &LedGroup| {
            let group = source.group();
            let known = archiving.known(group.shard()).filter(|led| !led.lacks_state());
            (group.shard(), (known.map_or(0, |led| led.log.end), group.committed_end()))
        };
        let groups = led.iter().map(ends).collect();
        Ok(ArchiveReport { groups, failure: archiving.failures.lock().values().next().cloned() })
    }

    /// The reports of all nodes, in one. Nodes that do not answer lead nothing for long.
    async fn archive_reports(&self) -> Result<ArchiveReport, Error> {
        let mut whole = self.archive_report()?;
        let Some(clients) = self.control.clients() else { return Ok(whole) };
        let state = self.control.state();
        let nodes = state.layout().nodes().iter();
        let others = nodes.filter(|(id, node)| **id != self.control.node_id() && node.site.state.is_there());
        let request = PeerRequest::ArchiveReport;
        let asked = others.map(|(id, _)| ask::<Result<ArchiveReport, String>>(clients, *id, &request, REPORT_MAX));
        for report in join_all(asked).await.into_iter().flatten() {
            let report = report.unwrap_or_else(|why| ArchiveReport {
                groups: BTreeMap::new(),
                failure: Some(format!("on another node: {why}")),
            });
            for (shard, (archived, committed)) in report.groups {
                // Two nodes may take themselves for the leader.
                let known = whole.groups.entry(shard).or_default();
                *known = (known.0.max(archived), known.1.max(committed));
            }
            whole.failure = whole.failure.or(report.failure);
        }
        Ok(whole)
    }

    /// As [`Backups::archive_reports`], once each of these groups has a leader or was removed. Also returns those that get none.
    async fn archive_report_of(&self, groups: &BTreeSet<ShardId>) -> Result<(ArchiveReport, Lacking), Error> {
        let begin = Instant::now();
        loop {
            let (existing, report) = (self.all_groups(), self.archive_reports().await?);
            let leaderless = existing.intersection(groups).filter(|shard| !report.groups.contains_key(*shard));
            let state = self.control.state();
            let name = |shard: ShardId| {
                state.collection_of(shard).map_or_else(|| format!("shard {shard}"), |one| one.shard_name(shard))
            };
            let why = |shard: &ShardId| (*shard, format!("{} has no leader that archives its log", name(*shard)));
            let lacking: Lacking = leaderless.map(why).collect();
            if lacking.is_empty() || begin.elapsed() >= LEADER_TIMEOUT {
                return Ok((report, lacking));
            }
            self.pause(begin).await?;
        }
    }

    /// Waits until these groups can be restored as they are at the given ends. Returns those that cannot. Of groups that were removed
    /// the archive says itself what it has.
    pub(super) async fn wait_until_archived(&self, mut ends: BTreeMap<ShardId, u64>) -> Result<Lacking, Error> {
        let (begin, total, mut lacking) = (Instant::now(), ends.len(), Lacking::new());
        loop {
            let groups: BTreeSet<ShardId> = ends.keys().copied().collect();
            let (report, leaderless) = self.archive_report_of(&groups).await?;
            lacking.extend(leaderless);
            ends.retain(|shard, end| report.groups.get(shard).is_some_and(|(archived, _)| *archived < *end));
            self.archiving()?.note_progress((total - ends.len()) as u64, total as u64);
            if ends.is_empty() {
                return Ok(lacking);
            }
            if let Some(why) = report.failure.filter(|_| begin.elapsed() >= FAILING_MAX) {
                lacking.extend(ends.into_keys().map(|shard| (shard, format!("shard {shard} is not archived: {why}"))));
                return Ok(lacking);
            }
            self.pause(begin).await?;
        }
    }

    /// Waits until a shard can be restored with the entries before `end`. Only its leader has to respond.
    pub(super) async fn wait_for_log(&self, shard: ShardId, end: u64) -> Result<(), Error> {
        let begin = Instant::now();
        loop {
            let why = match self.report_of_leader(shard).await {
                Some(report) if report.groups.get(&shard).is_some_and(|(archived, _)| *archived >= end) => {
                    return Ok(());
                }
                Some(report) => report.failure,
                None => Some("it has no leader that archives it".to_owned()),
            };
            if let Some(why) = why.filter(|_| begin.elapsed() >= FAILING_MAX) {
                return Err(EngineError::Unavailable {
                    why: format!("the log of shard {shard} is not archived: {why}"),
                }
                .into());
            }
            self.pause(begin).await?;
        }
    }

    async fn report_of_leader(&self, shard: ShardId) -> Option<ArchiveReport> {
        let of_leader = |report: &ArchiveReport| report.groups.contains_key(&shard);
        if let Some(own) = self.report_on_shard(shard).ok().filter(of_leader) {
            return Some(own);
        }
        let (clients, request) = (self.control.clients()?, &PeerRequest::Archive(ArchiveRequest::Report(shard)));
        let asked = holders(&self.control.state(), shard, self.control.node_id()).into_iter().map(|peer| async move {
            match ask(clients, peer.id, request, REPORT_MAX).await {
                Ok(report) => Ok(report),
                // The node may run an earlier version.
                Err(_) => {
                    ask::<Result<ArchiveReport, String>>(clients, peer.id, &PeerRequest::ArchiveReport, REPORT_MAX)
                        .await?
                }
            }
        });
        let mut reports: FuturesUnordered<_> = asked.collect();
        loop {
            if let Some(report) = reports.next().await?.ok().filter(of_leader) {
                return Some(report);
            }
        }
    }

    /// One past the last committed entry of each of these groups that is there, once the archive has all of them. Also returns the
    /// groups of which it does not get all.
    pub(super) async fn archived_ends(
        &self,
        groups: BTreeSet<ShardId>,
    ) -> Result<(BTreeMap<ShardId, u64>, Lacking), Error> {
        let (report, mut lacking) = self.archive_report_of(&groups).await?;
        let known = report.groups.into_iter().filter(|(shard, _)| groups.contains(shard));
        let mut ends: BTreeMap<ShardId, u64> = known.map(|(shard, (_, end))| (shard, end)).collect();
        lacking.extend(self.wait_until_archived(ends.clone()).await?);
        ends.retain(|shard, _| !lacking.contains_key(shard));
        Ok((ends, lacking))
    }

    /// `begin`: of the wait.
    async fn pause(&self, begin: Instant) -> Result<(), Error> {
        self.control.check_serving()?;
        tokio::time::sleep((begin.elapsed() / 16).clamp(POLL_MIN, POLL_MAX)).await;
        Ok(())
    }
}

/// Returns whether the archive has entries that the group does not have.
async fn has_other_history(
    archive: &Archive,
    cluster: &str,
    group: &Group,
    archived: &Archived,
) -> Result<bool, Error> {
    let last_segment = archived.segments.iter().max_by_key(|segment| segment.last).copied();
    let last = archived.states.last().map(|state| state.index).max(last_segment.map(|segment| segment.last));
    let is_longer = || last >= Some(group.committed_end());
    if is_longer() {
        // This node may have just become the leader, or may have been replaced.
        group.read_barrier().await?;
    }
    let Some(segment) = last_segment.filter(|_| !is_longer()) else { return Ok(is_longer()) };
    // A segment that cannot be read is none of the archiver's business.
    let Some(entry) = archive.segment(cluster, group.shard(), segment).await.ok().and_then(|mut entries| entries.pop())
    else {
        return Ok(false);
    };
    let reading = group.clone();
    let own = blocking(move || Ok(reading.committed_entries(segment.last, 1)?)).await?;
    Ok(own.first().is_some_and(|own| own.index == entry.index && *own != entry) || group.is_of_other_history(entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_damage_has_left_is_restored_from_a_state_of_its_own() {
        let mut led = Led::new(&Archived::default(), 0);
        assert!(!led.lacks_state(), "the log has everything");
        led.forget_states();
        assert!(led.lacks_state() && led.needs_state());
    }
}
