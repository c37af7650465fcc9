//! Decides which waiting job runs next, and on which thread. It has no clock and no threads of its own.
//!
//! Requests wait in *lanes*, of which there is one for each collection, tenant and kind of read. A free thread goes to the collection
//! that has the fewest running jobs, and then to its lane with the fewest. Those with equally many take turns, and so do the requests
//! in a lane, one job at a time. So the threads are shared equally, however long each job takes.
//!
//! A job cannot be interrupted, because it holds locks. If all regular threads are in long jobs, a *spare* thread therefore serves a
//! lane that has no running job, and the operating system divides the CPUs. Long jobs offer their CPU to other threads for as long
//! as the node also has cheap ones.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

use quiver_control::MeanTime;
use quiver_core::index::Stop;

use super::Job;

pub(super) const SPARE_THREADS: usize = 4;
/// A collection with many busy tenants leaves the other spare threads to other collections.
const SPARES_PER_COLLECTION: usize = 2;
/// A spare thread starts a job once every regular thread has spent this long on its current one.
const SPARE_DELAY: Duration = Duration::from_micros(500);
/// A job that takes longer is not cheap.
const CHEAP_MAX: Duration = Duration::from_millis(5);
/// After a cheap job, more of them are expected for this long.
const CHEAP_EXPECTED_FOR: Duration = Duration::from_secs(2);
/// The number of mean job times that are kept. Lanes with the same remainder share one.
const JOB_TIME_COUNT: usize = 509;

/// Identifies requests that take turns with each other, and that are expected to cost about the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lane {
    collection: u64,
    part: u64,
}

impl Lane {
    /// Returns the lane of a whole collection, which is identified by any unique number.
    pub(crate) fn of_collection(collection: u64) -> Lane {
        Lane { collection, part: collection }
    }

    /// Returns a lane of the same collection for each value of `key`.
    pub(crate) fn divided_by(self, key: impl Hash) -> Lane {
        let mut hasher = DefaultHasher::new();
        (self.part, key).hash(&mut hasher);
        Lane { part: hasher.finish(), ..self }
    }
}

/// The jobs of one request that no thread has taken yet.
pub(super) struct Waiting {
    pub(super) jobs: std::vec::IntoIter<Job>,
    pub(super) stop: Stop,
    /// Whether other jobs of the same call have run before.
    pub(super) is_later: bool,
}

/// What a thread should do.
pub(super) enum Next {
    Job(Job),
    /// A spare thread should ask again at this time.
    NoneBefore(Instant),
    None,
}

struct Running {
    lane: Lane,
    stop: Stop,
    began: Instant,
    is_later: bool,
}

/// The requests of one lane. There is at least one.
struct LaneQueue {
    lane: Lane,
    requests: VecDeque<Waiting>,
}

pub(super) struct Queue {
    /// The lanes of each collection that has waiting requests. Both are in the order of their turns.
    collections: VecDeque<VecDeque<LaneQueue>>,
    /// The number of waiting requests.
    len: usize,
    /// When the queue was last empty.
    filled_at: Instant,
    /// The job of each thread. The spare threads come last.
    running: Vec<Option<Running>>,
    job_times: Box<[MeanTime]>,
    expects_cheap_until: Instant,
}

impl Queue {
    pub(super) fn new(thread_count: usize) -> Queue {
        Queue {
            collections: VecDeque::new(),
            len: 0,
            filled_at: Instant::now(),
            running: (0..thread_count + SPARE_THREADS).map(|_| None).collect(),
            job_times: (0..JOB_TIME_COUNT).map(|_| MeanTime::default()).collect(),
            expects_cheap_until: Instant::now(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn set_len(&mut self, len: usize) {
        self.len = len;
        metrics::gauge!("quiver_search_queue_requests").set(len as f64);
    }

    fn regular_count(&self) -> usize {
        self.running.len() - SPARE_THREADS
    }

    pub(super) fn job_time(&self, lane: Lane) -> &MeanTime {
        &self.job_times[(lane.part % JOB_TIME_COUNT as u64) as usize]
    }

    /// Returns whether there is room for another request, and whether it would start within `wait_max`.
    pub(super) fn admits(&self, lane: Lane, (len_max, wait_max): (usize, Duration), now: Instant) -> bool {
        let lanes = || self.collections.iter().flatten();
        let ahead = lanes().find(|other| other.lane == lane).map_or(0, |own| own.requests.len());
        // The requests of others must not lock a lane out, so the first one of each may exceed the limit.
        if self.len >= if ahead == 0 { len_max.saturating_mul(2) } else { len_max } {
            return false;
        }
        // Until the request starts, no other lane gets more time than its own. The wait is counted in jobs of its own lane.
        let seconds = |lane| self.job_time(lane).wait_behind(1, 1).as_secs_f64();
        let jobs = |other: &LaneQueue| other.requests.len() as f64 * seconds(other.lane) / seconds(lane);
        let jobs: f64 = lanes().map(|other| jobs(other).min(ahead as f64 + 1.0)).sum();
        let filled_for = if self.len == 0 { Duration::ZERO } else { now - self.filled_at };
        !self.job_time(lane).is_overload(jobs.round() as usize, self.regular_count(), wait_max, filled_for)
    }

    pub(super) fn push(&mut self, lane: Lane, waiting: Waiting, now: Instant) {
        if self.len == 0 {
            self.filled_at = now;
        }
        self.set_len(self.len + 1);
        let is_own = |lanes: &VecDeque<LaneQueue>| lanes[0].lane.collection == lane.collection;
        let lanes = find_or_add(&mut self.collections, is_own, VecDeque::new);
        let own = find_or_add(lanes, |other| other.lane == lane, || LaneQueue { lane, requests: VecDeque::new() });
        if waiting.is_later { own.requests.push_front(waiting) } else { own.requests.push_back(waiting) }
    }

    /// Notes that a request with a low latency is being served, and lets the long jobs yield to it.
    pub(super) fn note_cheap_job(&mut self, now: Instant) {
        if now >= std::mem::replace(&mut self.expects_cheap_until, now + CHEAP_EXPECTED_FOR) {
            self.running.iter().flatten().for_each(|job| job.stop.set_yielding(self.may_be_long(job.lane)));
        }
    }

    fn may_be_long(&self, lane: Lane) -> bool {
        let mean = self.job_time(lane).wait_behind(1, 1);
        mean.is_zero() || mean > CHEAP_MAX
    }

    /// Notes that the thread has finished its job, if it had one.
    pub(super) fn finish(&mut self, thread: usize, now: Instant) {
        let Some(Running { lane, began, is_later, .. }) = self.running[thread].take() else { return };
        if is_later {
            self.job_time(lane).extend(now - began)
        } else {
            self.job_time(lane).record(now - began)
        }
        if now - began <= CHEAP_MAX {
            self.note_cheap_job(now);
        }
    }

    /// Returns whether a spare thread may get a job soon.
    pub(super) fn needs_spare_thread(&self) -> bool {
        self.len > 0 && self.spare_start().is_some() && self.choose(true).is_some()
    }

    /// Returns the time from which spare threads take jobs, unless a regular thread is free.
    fn spare_start(&self) -> Option<Instant> {
        let mut starts = self.running[..self.regular_count()].iter().map(|job| Some(job.as_ref()?.began + SPARE_DELAY));
        let first = starts.next()??;
        starts.try_fold(first, |latest, start| Some(latest.max(start?)))
    }

    /// Returns the positions of the collection and the lane whose turn it is.
    fn choose(&self, is_spare: bool) -> Option<(usize, usize)> {
        let count = |first_thread: usize, is_own: &dyn Fn(Lane) -> bool| {
            self.running[first_thread..].iter().flatten().filter(|job| is_own(job.lane)).count()
        };
        let mut best: Option<(usize, (usize, usize))> = None;
        for (at, lanes) in self.collections.iter().enumerate() {
            let is_own = |lane: Lane| lane.collection == lanes[0].lane.collection;
            let running = count(0, &is_own);
            if best.is_some_and(|(fewest, _)| fewest <= running)
                || (is_spare && count(self.regular_count(), &is_own) >= SPARES_PER_COLLECTION)
            {
                continue;
            }
            let mut counts = lanes.iter().map(|own| count(0, &|lane| lane == own.lane)).zip(0..);
            let idle = counts.clone().find(|(running, _)| *running == 0);
            let lane = if is_spare { idle } else { idle.or_else(|| counts.by_ref().min()) };
            best = lane.map(|(_, lane)| (running, (at, lane))).or(best);
            if best.is_some_and(|(fewest, _)| fewest == 0) {
                break;
            }
        }
        best.map(|(_, positions)| positions)
    }

    pub(super) fn next(&mut self, thread: usize, now: Instant) -> Next {
        let is_spare = thread >= self.regular_count();
        let Some(positions) = self.choose(is_spare) else { return Next::None };
        match self.spare_start() {
            None if is_spare => Next::None,
            Some(start) if is_spare && start > now => Next::NoneBefore(start),
            _ => self.take(positions, thread, now).map_or(Next::None, Next::Job),
        }
    }

    /// Takes the next job of a lane. Its request, the lane and the collection then go to the ends of their queues.
    fn take(&mut self, (collection, lane): (usize, usize), thread: usize, now: Instant) -> Option<Job> {
        let mut lanes = self.collections.remove(collection)?;
        let LaneQueue { lane, mut requests } = lanes.remove(lane)?;
        let mut waiting = requests.pop_front()?;
        let (job, stop, is_later) = (waiting.jobs.next(), waiting.stop.clone(), waiting.is_later);
        stop.set_yielding(now < self.expects_cheap_until && self.may_be_long(lane));
        self.running[thread] = Some(Running { lane, stop, began: now, is_later });
        if waiting.jobs.as_slice().is_empty() {
            self.set_len(self.len - 1)
        } else {
            requests.push_back(waiting)
        }
        lanes.extend((!requests.is_empty()).then_some(LaneQueue { lane, requests }));
        self.collections.extend((!lanes.is_empty()).then_some(lanes));
        job
    }

    /// Stops the running jobs, and removes the waiting ones.
    pub(super) fn abort(&mut self) -> impl Sized + use<> {
        self.running.iter().flatten().for_each(|job| job.stop.raise());
        self.set_len(0);
        std::mem::take(&mut self.collections)
    }
}

fn find_or_add<T>(items: &mut VecDeque<T>, is_wanted: impl Fn(&T) -> bool, new: impl FnOnce() -> T) -> &mut T {
    let at = items.iter().position(is_wanted).unwrap_or_else(|| {
        items.push_back(new());
        items.len() - 1
    });
    &mut items[at]
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// The first spare thread of a pool with two regular ones.
    const SPARE: usize = 2;

    fn lane(collection: u64, tenant: u64) -> Lane {
        Lane::of_collection(collection).divided_by(tenant)
    }

    fn push(queue: &mut Queue, lane: Lane, request_count: usize, now: Instant) {
        for _ in 0..request_count {
            let jobs = vec![Box::new(|| ()) as Job].into_iter();
            queue.push(lane, Waiting { jobs, stop: Stop::new(), is_later: false }, now);
        }
    }

    /// Lets a thread finish its job, and returns the lane of its next one.
    fn start(queue: &mut Queue, thread: usize, now: Instant) -> Option<Lane> {
        queue.finish(thread, now);
        queue.next(thread, now);
        queue.running[thread].as_ref().map(|job| job.lane)
    }

    #[test]
    fn a_collection_with_long_jobs_and_many_tenants_gets_no_more_threads_than_another() {
        let (mut queue, now) = (Queue::new(2), Instant::now());
        (0..20).for_each(|tenant| push(&mut queue, lane(1, tenant), 5, now));
        push(&mut queue, lane(2, 0), 5, now);
        assert_eq!(start(&mut queue, 0, now), Some(lane(1, 0)));
        for _ in 0..5 {
            assert_eq!(start(&mut queue, 1, now), Some(lane(2, 0)));
        }
        let later: Vec<_> = (0..3).filter_map(|_| start(&mut queue, 1, now)).collect();
        assert_eq!(later, [lane(1, 1), lane(1, 2), lane(1, 3)], "its tenants take turns");
    }

    #[test]
    fn a_spare_thread_serves_a_lane_only_while_long_jobs_keep_it_from_running() {
        let (mut queue, now) = (Queue::new(2), Instant::now());
        push(&mut queue, lane(1, 0), 9, now);
        start(&mut queue, 0, now);
        start(&mut queue, 1, now);
        assert!(!queue.needs_spare_thread(), "the only lane has all regular threads");
        assert_eq!(start(&mut queue, SPARE, now + SECOND), None);

        push(&mut queue, lane(2, 0), 2, now);
        assert!(queue.needs_spare_thread());
        assert!(matches!(queue.next(SPARE, now), Next::NoneBefore(start) if start == now + SPARE_DELAY));
        assert_eq!(start(&mut queue, SPARE, now + SPARE_DELAY), Some(lane(2, 0)));
        assert_eq!(start(&mut queue, SPARE + 1, now + SECOND), None, "that lane has a thread now");
    }

    #[test]
    fn the_tenants_of_one_collection_leave_spare_threads_to_another() {
        let (mut queue, now) = (Queue::new(2), Instant::now());
        (0..20).for_each(|tenant| push(&mut queue, lane(1, tenant), 1, now));
        let started =
            (0..2 + SPARE_THREADS).filter_map(|thread| start(&mut queue, thread, now + SECOND * thread as u32));
        assert_eq!(started.count(), 2 + SPARES_PER_COLLECTION);
        push(&mut queue, lane(2, 0), 1, now);
        assert_eq!(start(&mut queue, SPARE + SPARE_THREADS - 1, now + 9 * SECOND), Some(lane(2, 0)));
    }

    #[test]
    fn a_backlog_of_expensive_requests_gets_only_its_own_lane_refused() {
        let (mut queue, now) = (Queue::new(2), Instant::now());
        let (expensive, cheap) = (lane(1, 0), lane(1, 1));
        queue.job_time(expensive).record(SECOND);
        queue.job_time(cheap).record(SECOND / 1_000);
        push(&mut queue, expensive, 10, now);
        let admits = |queue: &Queue, lane, len_max| queue.admits(lane, (len_max, SECOND), now + SECOND);
        assert!(!admits(&queue, expensive, 100) && admits(&queue, cheap, 100));
        assert!(admits(&queue, cheap, 10) && !admits(&queue, cheap, 5), "twice the limit is the most");
        push(&mut queue, cheap, 1, now);
        assert!(!admits(&queue, cheap, 10));
    }

    #[test]
    fn many_tenants_with_one_request_each_are_an_overload_too() {
        let (mut queue, now) = (Queue::new(2), Instant::now());
        (0..50).for_each(|tenant| queue.job_time(lane(1, tenant)).record(SECOND / 10));
        (0..49).for_each(|tenant| push(&mut queue, lane(1, tenant), 1, now));
        assert!(!queue.admits(lane(1, 49), (100, SECOND), now + SECOND));
    }
}
