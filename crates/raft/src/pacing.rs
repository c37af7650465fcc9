//! Keeps the number of groups small whose timers run on a node.
//!
//! A group that is awake costs each of its nodes about a thousandth of a core. With thousands of them heartbeats come too late,
//! groups lose their leaders, and without a leader none falls asleep again: the node would never recover. So:
//!
//! - Only a few groups *linger*: they stay awake for a while after their last use. All others sleep as soon as they are idle.
//! - What concerns all groups at once is done *in turns*: elections when a node is lost or starts, catching up when it is back,
//!   transfers of leadership. A turn ends when the group sleeps again, so a busy node takes fewer of them.
//! - A replica without contact to a majority stops its timers between its turns.
//!
//! A group that a call needs waits for no turn.

use std::sync::Arc;
use std::time::Duration;

use quiver_runtime::timing::{ELECTION_TIMEOUT_MAX, LEADER_SILENCE_MAX};
use tokio::sync::{Semaphore, oneshot};

use crate::group::Group;
use crate::node::Settings;
use crate::quiescence::State;
use crate::runtime;

/// A group that does not linger is idle after this time: its members have applied its last entry by then.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// How long a replica looks for a majority in its turn: several times as long as an election takes. If that fails, the turn is not
/// passed on for as long again, as the nodes may be too busy.
const ATTEMPT_MAX: Duration = Duration::from_millis(500);
/// The longest turn: calls may keep the group awake.
const TURN_MAX: Duration = Duration::from_secs(5);

/// The limits that all groups of a node share.
pub(crate) struct Pacing {
    lingers_for: Duration,
    /// One permit per group that lingers.
    lingering: Semaphore,
    /// One permit per turn.
    turns: Arc<Semaphore>,
}

impl Pacing {
    pub(crate) fn new(settings: &Settings) -> Pacing {
        let (lingering, turns) = (Semaphore::new(settings.lingering_max), Arc::new(Semaphore::new(settings.turns_max)));
        Pacing { lingers_for: settings.lingers_for, lingering, turns }
    }

    /// Whether a group would have to wait for its turn.
    pub(crate) fn is_busy(&self) -> bool {
        self.turns.available_permits() == 0
    }
}

impl Group {
    /// Does work that may wake the group, and that no call waits for: when it is the group's turn, or as soon as it is awake anyway.
    pub async fn in_turn<T>(&self, work: impl Future<Output = T>) -> T {
        let turn = tokio::select! {
            biased;
            () = self.sleep.until(|state| state == State::Awake) => None,
            turn = Arc::clone(&self.pacing.turns).acquire_owned() => turn.ok(),
        };
        let Some(turn) = turn else { return work.await };
        let ((_working, worked), sleep) = (oneshot::channel::<()>(), Arc::clone(&self.sleep));
        drop(runtime::spawn(runtime::timeout(TURN_MAX, async move {
            let _turn = turn;
            // Nothing is sent: the sender is dropped with the work.
            let _ = worked.await;
            // A group that lingers counts as such.
            sleep.until(|state| state != State::Awake || sleep.is_lingering()).await;
            if sleep.state() == State::Queued {
                runtime::sleep(ATTEMPT_MAX).await;
            }
        })));
        work.await
    }
}

/// Stops the timers of a replica whenever it does not need them. Runs until it is aborted.
pub(crate) async fn rest_when_idle(group: &Group) {
    loop {
        group.sleep.until(|state| state == State::Awake).await;
        stay_awake_while_used(group).await;
        group.sleep.set_lingering(false);
    }
}

/// Returns when the replica is not awake any more, or has waited for its turn.
async fn stay_awake_while_used(group: &Group) {
    let (pacing, sleep) = (&group.pacing, &group.sleep);
    let (mut lingering, mut idle_after) = (None, IDLE_AFTER);
    loop {
        if lingering.is_none() {
            lingering = pacing.lingering.try_acquire().inspect(|_| sleep.set_lingering(true)).ok();
        }
        let after = if lingering.is_some() { pacing.lingers_for } else { idle_after };
        let left = after.checked_sub(sleep.unused_for()).filter(|left| !left.is_zero());
        let pause = left.unwrap_or(after.min(LEADER_SILENCE_MAX));
        if runtime::timeout(pause, sleep.until(|state| state != State::Awake)).await.is_ok() {
            return;
        }
        if sleep.unused_for() < after {
            continue;
        }
        let is_unused = sleep.unused_for() >= ATTEMPT_MAX;
        match group.try_to_sleep().await {
            Some(true) => return,
            // Members of earlier versions never agree.
            Some(false) => idle_after = (2 * idle_after).min(pacing.lingers_for),
            None => {}
        }
        let has_majority = group.last_quorum_contact().is_some_and(|ago| ago < ELECTION_TIMEOUT_MAX);
        if is_unused && !has_majority && lingering.is_none() {
            group.set_state(State::Queued);
            return group.in_turn(async { group.wake_unless_asleep() }).await;
        }
    }
}

#[cfg(test)]
#[path = "pacing_tests.rs"]
mod tests;
