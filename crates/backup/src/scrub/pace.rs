//! Limits how fast one thread reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quiver_control::ControlPlane;

/// Bytes, or time, from one rest to the next.
const STEP_BYTES: u64 = 256 << 10;
const STEP: Duration = Duration::from_millis(20);
/// Others have a busy device for so many times as long.
const OTHERS_SHARE: u32 = 3;
/// How often a rest looks whether the node is stopping.
const REST_CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Pace {
    control: Arc<ControlPlane>,
    bytes_per_s: u64,
    /// Read since the last rest, which ended then.
    bytes: u64,
    rested: Instant,
}

impl Pace {
    pub(super) fn new(control: &Arc<ControlPlane>, bytes_per_s: u64) -> Pace {
        Pace { control: Arc::clone(control), bytes_per_s, bytes: 0, rested: Instant::now() }
    }

    /// To be called after `bytes` were read: rests if it is time to. False: the node is stopping.
    pub(super) fn keep(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        let worked = self.rested.elapsed();
        if self.bytes >= STEP_BYTES || worked >= STEP {
            let due = time_for(self.bytes, self.bytes_per_s).max(worked * (1 + OTHERS_SHARE));
            while self.control.is_serving() && self.rested.elapsed() < due {
                std::thread::park_timeout(due.saturating_sub(self.rested.elapsed()).min(REST_CHECK_INTERVAL));
            }
            (self.bytes, self.rested) = (0, Instant::now());
        }
        self.control.is_serving()
    }
}

pub(super) fn time_for(bytes: u64, bytes_per_s: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / bytes_per_s.max(1) as f64)
}
