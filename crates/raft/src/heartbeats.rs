//! When a leader may send heartbeats.
//!
//! Nodes that hear a leader vote for nobody else. So one that hears no majority pauses every now and then: others may have one. openraft
//! can do that, too, but takes a leader that has slept for one that has lost its majority.

use std::sync::OnceLock;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use quiver_runtime::timing::{ELECTION_TIMEOUT_MAX, QUORUM_LOSS_PROBE_INTERVAL};

use crate::encoding::Types;
use crate::group::majority_silence;
use crate::runtime::Instant;
use crate::term::Term;

/// The heartbeats of one replica.
#[derive(Default)]
pub(crate) struct Heartbeats {
    /// Those of the group, once it runs.
    metrics: OnceLock<WatchReceiverOf<Types, RaftMetrics<Types>>>,
    /// The last term in which it sent any, and since when. Held briefly.
    began: Mutex<Option<(Term, Instant)>>,
}

impl Heartbeats {
    pub(crate) fn set_metrics(&self, metrics: WatchReceiverOf<Types, RaftMetrics<Types>>) {
        // There is one Raft group for each of these.
        let _ = self.metrics.set(metrics);
    }

    /// The replica was asleep: that no majority was heard meanwhile means nothing.
    pub(crate) fn restart(&self) {
        *self.began.lock() = None;
    }

    pub(crate) fn are_allowed(&self) -> bool {
        let Some(metrics) = self.metrics.get() else { return true };
        let (term, acknowledged) = {
            let metrics = metrics.borrow_watched();
            (metrics.current_term, majority_silence(&metrics))
        };
        let mut began = self.began.lock();
        let (_, since) = *match &mut *began {
            Some(known) if known.0 == term => known,
            other => other.insert((term, Instant::now())),
        };
        is_allowed(acknowledged.unwrap_or(Duration::MAX).min(Instant::now() - since))
    }
}

/// Whether a leader that has heard no majority for so long may send heartbeats.
fn is_allowed(silence: Duration) -> bool {
    let Some(pauses) = silence.checked_sub(ELECTION_TIMEOUT_MAX) else { return true };
    (pauses.as_millis() / QUORUM_LOSS_PROBE_INTERVAL.as_millis()) % 2 == 1
}
