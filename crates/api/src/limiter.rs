//! Limits how often something is done.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows something so many times per interval. The first time begins an interval.
#[derive(Debug)]
pub struct Limiter {
    max: u32,
    interval: Duration,
    /// When the current interval began, and how often it was asked for since.
    current: Mutex<Option<(Instant, u32)>>,
}

impl Limiter {
    /// Allows `max` times per `interval`.
    pub const fn new(max: u32, interval: Duration) -> Limiter {
        Limiter { max, interval, current: Mutex::new(None) }
    }

    /// Whether it may be done now, which then counts.
    pub fn allows(&self) -> bool {
        self.allows_at(Instant::now())
    }

    fn allows_at(&self, now: Instant) -> bool {
        let mut current = self.current.lock();
        let running = current.filter(|(began, _)| now.saturating_duration_since(*began) < self.interval);
        let (began, count) = running.unwrap_or((now, 0));
        *current = Some((began, count.saturating_add(1)));
        count < self.max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_interval_has_its_own_number() {
        let (limiter, now) = (Limiter::new(50, Duration::from_secs(1)), Instant::now());
        let allowed = |at| (0..1_000).filter(|_| limiter.allows_at(at)).count();
        assert_eq!(allowed(now), 50);
        assert_eq!(allowed(now + Duration::from_millis(999)), 0);
        assert_eq!(allowed(now + Duration::from_secs(1)), 50);
    }
}
