//! How long new work has to wait in a queue, predicted by how long earlier work took. So calls that would wait for too long are
//! refused when they arrive, and not after they have waited.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Each new time makes up one part in so many of the mean: a rare slow piece of work changes it little, and a hundred of another kind
/// replace it.
const PARTS: u64 = 32;
/// A queue that was empty until so recently holds a burst of work, which is no overload. The interval is CoDel's.
const BURST_MAX: Duration = Duration::from_millis(100);

/// The mean time that a piece of work takes.
#[derive(Default)]
pub struct MeanTime {
    nanos: AtomicU64,
}

impl MeanTime {
    /// Notes how long a piece of work took.
    pub fn record(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let next = match self.nanos.load(Ordering::Relaxed) {
            0 => took,
            mean => mean - mean / PARTS + took / PARTS,
        };
        // A time that is recorded meanwhile may get lost: it is an estimate.
        self.nanos.store(next, Ordering::Relaxed);
    }

    /// Notes how long the rest of a piece of work took whose beginning was recorded.
    pub fn extend(&self, took: Duration) {
        let took = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let longer = self.nanos.load(Ordering::Relaxed).saturating_add(took / PARTS);
        self.nanos.store(longer, Ordering::Relaxed);
    }

    /// How long new work waits behind `ahead` pieces, `at_once` of which are done at the same time.
    pub fn wait_behind(&self, ahead: usize, at_once: usize) -> Duration {
        let all = self.nanos.load(Ordering::Relaxed).saturating_mul(ahead as u64);
        Duration::from_nanos(all / at_once.max(1) as u64)
    }

    /// Whether new work would wait there for longer than `wait_max`, and the queue has not been empty for `filled_for`, which is
    /// too long for a burst.
    pub fn is_overload(&self, ahead: usize, at_once: usize, wait_max: Duration, filled_for: Duration) -> bool {
        filled_for > BURST_MAX && self.wait_behind(ahead, at_once) > wait_max
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const WAIT_MAX_S: f64 = 1.0;
    const THREADS: usize = 4;

    /// A queue in simulated time, for the threads of a pool. All times are in seconds.
    #[derive(Default)]
    struct Simulated {
        job_time: MeanTime,
        /// When each waiting request arrived, and how long it will take.
        waiting: VecDeque<(f64, f64)>,
        /// When it was last empty.
        filled_at: f64,
        /// When each thread has finished its current job.
        free_at: [f64; THREADS],
        answered: usize,
        longest_wait: f64,
    }

    impl Simulated {
        /// Lets the threads work until `now`.
        fn run_until(&mut self, now: f64) {
            while let Some((arrived, takes)) = self.waiting.front().copied() {
                let next = self.free_at.iter_mut().min_by(|a, b| a.total_cmp(b)).unwrap();
                let began = arrived.max(*next);
                if began > now {
                    return;
                }
                *next = began + takes;
                self.waiting.pop_front();
                self.job_time.record(Duration::from_secs_f64(takes));
                self.longest_wait = self.longest_wait.max(began - arrived);
                self.answered += 1;
            }
        }

        fn arrive(&mut self, now: f64, takes: f64) {
            self.run_until(now);
            if self.waiting.is_empty() {
                self.filled_at = now;
            }
            let (wait_max, filled_for) =
                (Duration::from_secs_f64(WAIT_MAX_S), Duration::from_secs_f64(now - self.filled_at));
            if !self.job_time.is_overload(self.waiting.len(), THREADS, wait_max, filled_for) {
                self.waiting.push_back((now, takes));
            }
        }
    }

    /// Sends `load` times as many requests as the threads can answer, for a minute. The job times are repeated.
    fn check(load: f64, times: &[f64]) {
        let mean = times.iter().sum::<f64>() / times.len() as f64;
        let peak = THREADS as f64 / mean;
        let (mut queue, end) = (Simulated::default(), 60.0);
        let count = (end * peak * load) as usize;
        for (number, takes) in (0..count).zip(times.iter().cycle()) {
            queue.arrive(number as f64 / (peak * load), *takes);
        }
        queue.run_until(end);
        let share = queue.answered as f64 / (end * peak * load.min(1.0));
        assert!(share > 0.95, "{load} times the load: {share} of what is possible was answered");
        assert!(queue.longest_wait < 2.0 * WAIT_MAX_S, "{load} times the load: a wait of {} s", queue.longest_wait);
        queue.run_until(end + 2.0 * WAIT_MAX_S);
        assert!(queue.waiting.is_empty(), "{load} times the load: {} requests are left", queue.waiting.len());
    }

    #[test]
    fn an_overloaded_queue_answers_as_much_as_ever_and_no_wait_gets_long() {
        for load in [0.7, 2.0, 10.0] {
            check(load, &[0.002]);
            check(load, &[0.02]);
            // One in twenty takes a hundred times longer.
            check(load, &[&[0.001; 19][..], &[0.1]].concat());
        }
    }

    #[test]
    fn a_burst_is_no_overload() {
        let time = MeanTime::default();
        time.record(Duration::from_secs(3));
        let is_overload = |ahead, filled_ms| {
            time.is_overload(ahead, THREADS, Duration::from_secs(1), Duration::from_millis(filled_ms))
        };
        assert!(!is_overload(50, 0) && !is_overload(50, 100) && is_overload(50, 101));
        assert!(!is_overload(1, 10_000), "its turn comes soon");
    }

    #[test]
    fn the_rest_of_a_piece_of_work_is_a_part_of_it() {
        let time = MeanTime::default();
        for _ in 0..1_000 {
            time.record(Duration::from_millis(2));
            time.extend(Duration::from_millis(5));
            time.extend(Duration::from_millis(1));
        }
        let wait = time.wait_behind(10, 1);
        assert!((79..=80).contains(&wait.as_millis()), "{wait:?}");
    }

    #[test]
    fn the_mean_follows_another_kind_of_work() {
        let time = MeanTime::default();
        assert_eq!(time.wait_behind(1_000, 1), Duration::ZERO, "nothing is known yet");
        time.record(Duration::from_millis(1));
        assert_eq!(time.wait_behind(10, 2), Duration::from_millis(5));
        (0..100).for_each(|_| time.record(Duration::from_millis(100)));
        assert!(time.wait_behind(1, 1) > Duration::from_millis(90));
        assert_eq!(time.wait_behind(0, 1), Duration::ZERO);
        time.record(Duration::MAX);
        assert!(time.wait_behind(usize::MAX, 1) > Duration::from_secs(1), "it does not overflow");
    }
}
