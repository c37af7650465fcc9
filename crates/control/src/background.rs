//! Background threads: they build and heal the indexes, write checkpoints, keep shards and the GPU together, give memory and disk space back,
//! locate stored vectors, and measure recall.
//!
//! A failed checkpoint is only logged: it makes the next start slower, and loses no data.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use metrics::gauge;
use parking_lot::{Condvar, Mutex};
use quiver_core::index::Stop;
use quiver_core::memory::{Memory, Resident};
use quiver_model::ShardId;
use quiver_runtime::timing::INDEX_WAIT_MAX;
use quiver_storage::PointDb;

use crate::disk_space::{self, DiskSpace};
use crate::gpu::NodeGpu;
use crate::healing::Healing;
use crate::index_turns::{IndexTurns, RecentReads};
use crate::reclaim::Reclaim;
use crate::shards::{RunningShard, Shards};
use crate::turns::Turn;
use crate::{ControlPlane, Error, Overload, RecallSettings, own_time};

/// How often a call that waits for index threads looks whether there is still something to wait for.
const INDEX_WORK_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How often due checkpoints are looked for, shards that do not use the GPU yet, and memory to give back.
const UPKEEP_TICK: Duration = Duration::from_secs(1);
/// How often the locations of stored vectors are updated. Until then, reading a vector from a new file is slower.
const LOCATE_TICK: Duration = Duration::from_millis(100);
/// How often an idle thread looks for searches whose recall it can measure.
const RECALL_TICK: Duration = Duration::from_millis(500);
/// After each of them the thread rests for so many times as long as finding and measuring it took: so it uses 2 % of one core
/// at most, also with thousands of shards.
const RECALL_REST: u32 = 49;

/// An index with less work in it has no checkpoint: it is built again within some ten milliseconds.
pub(crate) const CHECKPOINT_UNITS_MIN: u64 = 500;
/// Shortest time between two checkpoints if the next one frees disk space.
const OVERSIZED_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Wake {
    /// Counts wake-ups, so that none is missed between a check and the wait.
    generation: u64,
    is_stopping: bool,
}

#[derive(Default)]
struct Signal {
    /// Locked briefly.
    wake: Mutex<Wake>,
    woken: Condvar,
    /// Notified by the stop only: changes of points wake nobody who waits for a time.
    stopped: Condvar,
    /// Raised by the stop: it ends an exact search, and the freeing of disk space.
    stop: Stop,
    reads: RecentReads,
}

/// What the upkeep thread works with.
pub(crate) struct Upkeep {
    pub(crate) checkpoint_interval: Duration,
    pub(crate) gpu: Option<Arc<NodeGpu>>,
    pub(crate) reclaim: Reclaim,
}

/// The background threads; dropping this ends them.
pub struct Background {
    signal: Arc<Signal>,
    /// Each index thread has its own flag, so that polling it shares no cache line.
    index_stops: Vec<Stop>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Background {
    pub(crate) fn start(
        index_threads: usize,
        shards: &Arc<Shards>,
        upkeep: Upkeep,
        disk_space: DiskSpace,
        (points, memory): (PointDb, Arc<Memory>),
        recall: Option<RecallSettings>,
    ) -> std::io::Result<Background> {
        let mut background = Background { signal: Arc::default(), index_stops: Vec::new(), threads: Mutex::default() };
        for number in 0..index_threads {
            let (signal, shards, stop) = (Arc::clone(&background.signal), Arc::clone(shards), Stop::new());
            background.index_stops.push(stop.clone());
            background.spawn(format!("index-{number}"), move || build_indexes(&signal, &shards, number, &stop))?;
        }
        if let Some(settings) = recall {
            let (signal, shards) = (Arc::clone(&background.signal), Arc::clone(shards));
            background.spawn("recall".to_owned(), move || measure_recall(&signal, &shards, settings))?;
        }
        let (signal, of_upkeep) = (Arc::clone(&background.signal), Arc::clone(shards));
        background.spawn("upkeep".to_owned(), move || run_upkeep(&signal, &of_upkeep, upkeep))?;
        let (signal, shards) = (Arc::clone(&background.signal), Arc::clone(shards));
        background.spawn("disk-space".to_owned(), move || free_disk_space(&signal, &shards, disk_space))?;
        let signal = Arc::clone(&background.signal);
        background.spawn("locate-vectors".to_owned(), move || locate_vectors(&signal, &points, &memory))?;
        Ok(background)
    }

    fn spawn(&self, name: String, body: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
        let thread = std::thread::Builder::new().name(name).spawn(body)?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// There may be index work now.
    pub fn wake(&self) {
        self.signal.notify();
    }

    /// Ends the threads and waits for them; a checkpoint under way is finished.
    pub(crate) fn stop(&self) {
        self.index_stops.iter().chain([&self.signal.stop]).for_each(Stop::raise);
        self.signal.wake.lock().is_stopping = true;
        self.signal.woken.notify_all();
        self.signal.stopped.notify_all();
        let threads = std::mem::take(&mut *self.threads.lock());
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a background thread panicked: indexes may be incomplete until the next start");
            }
        }
    }
}

impl ControlPlane {
    /// Notes that a client reads points. The index threads then offer their CPUs to other threads.
    pub fn note_read(&self, now: Instant) {
        if self.background.signal.reads.note(now) {
            self.background.index_stops.iter().for_each(|stop| stop.set_yielding(true));
        }
    }

    /// Back-pressure: waits while too many vectors wait for the shard's graphs, which costs memory and search time.
    pub async fn wait_for_index(&self, shard: &RunningShard, deadline: Option<Instant>) -> Result<(), Error> {
        let until = index_wait_end(deadline);
        loop {
            let progressed = shard.progressed();
            tokio::pin!(progressed);
            // Registered before the tail is measured, so that no progress in between is missed.
            progressed.as_mut().enable();
            if !self.is_index_behind(shard) {
                return Ok(());
            }
            if tokio::time::timeout_at(until.into(), progressed).await.is_err() {
                // Nothing has been proposed yet: certainly not applied.
                return Err(Error::Overloaded(Overload::Index));
            }
        }
    }

    /// As [`ControlPlane::wait_for_index`], but those that wait go on one after the other: each once the last one's turn has ended,
    /// which is when it is dropped. `None`: there was nothing to wait for.
    pub async fn wait_for_turn(&self, shard: &RunningShard, deadline: Option<Instant>) -> Result<Option<Turn>, Error> {
        if !self.is_index_behind(shard) {
            return Ok(None);
        }
        let until = index_wait_end(deadline);
        let turn = shard.turns.take(until).await?;
        self.wait_for_index(shard, Some(until)).await?;
        Ok(Some(turn))
    }

    /// Waits until the index threads have done their work in a shard, or it is no longer wanted.
    pub async fn wait_for_index_work<E: From<Error>>(
        &self,
        shard: &RunningShard,
        is_over: impl Fn() -> Result<bool, E>,
    ) -> Result<(), E> {
        loop {
            let progressed = shard.progressed();
            tokio::pin!(progressed);
            // Registered before the question, so that no progress in between is missed.
            progressed.as_mut().enable();
            if is_over()? {
                return Ok(());
            }
            self.gate.check()?;
            shard.signal_index_work();
            self.background.wake();
            // With a timeout, so that a shutdown is noticed.
            let _ = tokio::time::timeout(INDEX_WORK_CHECK_INTERVAL, progressed).await;
        }
    }

    fn is_index_behind(&self, shard: &RunningShard) -> bool {
        let is_behind = shard.shard().status().tail_vector_count > self.tail_vectors_max;
        // A shard that is being removed makes no progress; its group refuses the write.
        is_behind && shard.may_have_index_work() && shard.check_not_removed().is_ok()
    }
}

/// Until when a call with this deadline waits for an index.
fn index_wait_end(deadline: Option<Instant>) -> Instant {
    let longest = Instant::now() + INDEX_WAIT_MAX;
    deadline.map_or(longest, |deadline| deadline.min(longest))
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Signal {
    /// There may be index work now.
    fn notify(&self) {
        self.wake.lock().generation += 1;
        self.woken.notify_all();
    }

    fn is_stopping(&self) -> bool {
        self.wake.lock().is_stopping
    }

    /// Sleeps until the next wake-up after `seen`, or the stop.
    fn wait_beyond(&self, seen: u64) {
        let mut wake = self.wake.lock();
        while wake.generation == seen && !wake.is_stopping {
            self.woken.wait(&mut wake);
        }
    }

    /// Sleeps for `time`; false: the threads should end.
    fn wait_for(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        let mut wake = self.wake.lock();
        while !wake.is_stopping {
            if self.stopped.wait_until(&mut wake, until).timed_out() {
                return !wake.is_stopping;
            }
        }
        false
    }
}

/// Runs an index thread.
fn build_indexes(signal: &Signal, shards: &Shards, number: usize, stop: &Stop) {
    stop.set_for_thread();
    let mut turns = IndexTurns::new(number);
    while !stop.is_raised() {
        let generation = signal.wake.lock().generation;
        let waiting = shards.table().running.values().filter(|shard| shard.may_have_index_work()).cloned().collect();
        let yields = || signal.reads.are_recent(Instant::now());
        if !turns.run_round(waiting, stop, &yields) {
            signal.wait_beyond(generation);
        }
    }
}

/// Runs the thread that writes checkpoints, lets shards use the GPU, heals indexes, and gives memory back.
fn run_upkeep(signal: &Signal, shards: &Shards, Upkeep { checkpoint_interval, gpu, mut reclaim }: Upkeep) {
    let mut saved_at = std::collections::BTreeMap::new();
    let (started, mut healing) = (Instant::now(), Healing::new());
    while signal.wait_for(UPKEEP_TICK) {
        let table = shards.table();
        saved_at.retain(|id, _| table.running.contains_key(id));
        let mut has_saved_idle = false;
        for (id, shard) in table.running.iter().filter(|(_, shard)| shard.may_need_checkpoint()) {
            let last: Instant = saved_at.get(id).copied().unwrap_or(started);
            let generation = shard.work_generation();
            shard.confirm_checkpoint();
            let (unsaved, indexed) = shard.unsaved();
            let is_idle = !shard.may_have_index_work();
            let due = Due {
                unsaved,
                indexed,
                is_idle,
                frees_space: is_idle && shard.shard().has_oversized_checkpoint(),
                elapsed: last.elapsed(),
                interval: checkpoint_interval,
            };
            if !due.is_useful() && !due.frees_space && due.is_idle {
                shard.note_saved(generation);
            }
            if !due.is_due() {
                continue;
            }
            if signal.is_stopping() {
                return;
            }
            if let Err(error) = shard.checkpoint() {
                let (collection, number) = shard.names();
                tracing::warn!(
                    collection,
                    shard = number,
                    %error,
                    "cannot write a checkpoint of the index; retrying later"
                );
            }
            saved_at.insert(*id, Instant::now());
            has_saved_idle |= is_idle;
        }
        // Otherwise the store would be older than the checkpoints after a crash, and the last points would be indexed again.
        if has_saved_idle && let Err(error) = reclaim.flush_points() {
            tracing::debug!(%error, "cannot flush the points after a checkpoint");
        }
        // After the checkpoints: a shard that waits for one to free its slots is not idle just after this.
        let lacks_copies = gpu.as_ref().is_some_and(|gpu| gpu.keep(&table));
        if reclaim.tick(&table) | healing.tick(&table) || lacks_copies {
            signal.notify();
        }
    }
}

/// Runs the thread that gives disk space back.
fn free_disk_space(signal: &Signal, shards: &Shards, mut disk_space: DiskSpace) {
    let mut pause = disk_space::TICK;
    while signal.wait_for(pause) {
        pause = disk_space.tick(shards, &signal.stop);
    }
}

/// Runs the thread that tracks where vectors are on the disk, and loads them into the page cache if they fit.
fn locate_vectors(signal: &Signal, points: &PointDb, memory: &Memory) {
    // Where mapped files count against the memory limit, none must be mapped.
    let may_map = !Resident::now().is_some_and(|resident| resident.is_total);
    while signal.wait_for(LOCATE_TICK) {
        let unused_bytes = if may_map { memory.limit_bytes().saturating_sub(memory.used_bytes()) } else { 0 };
        if let Err(error) = points.locate_vectors(unused_bytes, &|| signal.stop.is_raised()) {
            tracing::debug!(%error, "cannot locate the stored vectors");
        }
    }
}

/// Runs the thread that measures the recall of searches. It has no lower priority: an exact search that waits for a processor
/// holds its pin all the while, and no slot can be reused.
fn measure_recall(signal: &Signal, shards: &Shards, settings: RecallSettings) {
    let RecallSettings { one_in, target } = settings;
    gauge!("quiver_recall_target").set(target);
    let mut rest = RECALL_TICK;
    let mut in_turn: Vec<ShardId> = Vec::new();
    while signal.wait_for(rest) {
        let began = Instant::now();
        rest = RECALL_TICK;
        if in_turn.is_empty() {
            in_turn = shards.table().running.keys().copied().collect();
        }
        while let Some(id) = in_turn.pop() {
            // Not the running shard, whose removal would wait for an exact search.
            let Some(shard) = shards.table().running.get(&id).map(|running| running.shard()) else { continue };
            if shard.measure_recall(one_in, target, own_time(), &signal.stop) == Ok(true) {
                rest = began.elapsed() * RECALL_REST;
                break;
            }
        }
    }
}

/// Decides whether a checkpoint of a shard's indexes is due.
struct Due {
    /// Units of index work that a restart would repeat.
    unsaved: u64,
    /// Size of the index in the same units.
    indexed: u64,
    is_idle: bool,
    /// The last one keeps disk space that a new one gives back.
    frees_space: bool,
    elapsed: Duration,
    interval: Duration,
}

impl Due {
    /// Whether a restart would take longer without it.
    fn is_useful(&self) -> bool {
        self.unsaved > 0 && self.indexed.max(self.unsaved) >= CHECKPOINT_UNITS_MIN
    }

    /// The cost of a checkpoint grows with the index, its use with the changes. So it is written when a tenth has changed, when
    /// a hundredth has changed and the index is idle, or when anything has changed for ten intervals. One that frees disk
    /// space does not wait for the interval.
    fn is_due(&self) -> bool {
        let Due { unsaved, indexed, is_idle, frees_space, elapsed, interval } = *self;
        if frees_space && elapsed >= interval.min(OVERSIZED_INTERVAL) {
            return true;
        }
        self.is_useful()
            && elapsed >= interval
            && (unsaved >= indexed / 10 || (is_idle && unsaved >= indexed / 100) || elapsed >= interval * 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_due_by_changed_share_idleness_and_age() {
        let due = |unsaved, indexed, is_idle, elapsed_s| {
            let (elapsed, interval) = (Duration::from_secs(elapsed_s), Duration::from_secs(30));
            Due { unsaved, indexed, is_idle, frees_space: false, elapsed, interval }.is_due()
        };
        assert!(!due(0, 0, true, 10_000), "nothing changed");
        assert!(!due(499, 499, true, 10_000), "it is small");
        assert!(!due(1_000, 1_000, true, 29), "too soon");
        assert!(due(100, 1_000, false, 30) && !due(99, 1_000, false, 30), "a tenth, while busy");
        assert!(due(10, 1_000, true, 30) && !due(9, 1_000, true, 30), "a hundredth, at rest");
        assert!(due(1, 1_000_000, false, 300) && !due(1, 1_000_000, true, 299), "anything, at last");
        let freeing = |elapsed_s| {
            let (elapsed, interval) = (Duration::from_secs(elapsed_s), Duration::from_secs(30));
            Due { unsaved: 0, indexed: 0, is_idle: true, frees_space: true, elapsed, interval }.is_due()
        };
        assert!(freeing(5) && !freeing(4), "it frees disk space");
    }
}
