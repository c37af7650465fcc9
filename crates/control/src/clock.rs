//! The time by which points expire: that of most nodes, so that one wrong clock neither hides nor deletes anything early.
//!
//! A node asks all others for their time, and from then on counts by its monotonic clock. A node without a cluster has only its own.

use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use quiver_model::datetime::Timestamp;

use crate::peer_requests::MEMBERS_MAX;
use crate::{ControlPlane, Error, PeerRequest, ask};

/// After this long the nodes are asked again.
const READING_AGE_MAX: Duration = Duration::from_secs(5);

/// Two times between which the present lies, if most clocks are right. With answers of all of an odd number of nodes both are the median.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// A majority of the clocks has reached it.
    pub earliest: Timestamp,
    /// A majority has not passed it.
    pub latest: Timestamp,
}

/// The cluster's time at a moment.
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    at: Instant,
    time: ClusterTime,
}

/// By this node's clock.
pub fn own_time() -> Timestamp {
    later(Timestamp(0), SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn later(time: Timestamp, by: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(i64::try_from(by.as_micros()).unwrap_or(i64::MAX)))
}

impl ClusterTime {
    /// By the times of some of `node_count` nodes. `None`: they are no majority.
    fn of(mut times: Vec<Timestamp>, node_count: usize) -> Option<ClusterTime> {
        let majority = node_count / 2 + 1;
        times.sort_unstable();
        Some(ClusterTime {
            earliest: *times.get(times.len().checked_sub(majority)?)?,
            latest: *times.get(majority - 1)?,
        })
    }
}

impl Reading {
    fn now(self) -> ClusterTime {
        let passed = self.at.elapsed();
        ClusterTime { earliest: later(self.time.earliest, passed), latest: later(self.time.latest, passed) }
    }
}

impl ControlPlane {
    /// The time for reads. Never waits: until the nodes have told theirs it is this node's.
    pub fn read_time(&self) -> Timestamp {
        self.clock.read().map_or_else(own_time, |reading| reading.now().earliest)
    }

    /// To be awaited before points are read that may have expired: asks the nodes, if that has not been done yet.
    pub async fn prepare_read_time(&self) {
        // Without a majority only reads that ask for no consistency get this far. Boxed: most calls have no use for it.
        let _ = Box::pin(self.write_time()).await;
    }

    /// The time for writes. Waits only if the nodes have not been asked yet.
    pub async fn write_time(&self) -> Result<ClusterTime, Error> {
        let known = *self.clock.read();
        match known {
            Some(reading) => Ok(reading.now()),
            None => self.ask_clocks().await,
        }
    }

    /// Asks the nodes, unless that was done a short while ago.
    pub(crate) async fn keep_clock(&self) {
        let known = *self.clock.read();
        if known.is_none_or(|reading| reading.at.elapsed() >= READING_AGE_MAX) {
            // The last reading goes on counting.
            let _ = self.ask_clocks().await;
        }
    }

    /// The time that the nodes have now.
    pub(crate) async fn ask_clocks(&self) -> Result<ClusterTime, Error> {
        let Some(clients) = self.clients() else {
            let now = own_time();
            return Ok(ClusterTime { earliest: now, latest: now });
        };
        let others = self.other_nodes();
        let asked = others.iter().map(|id| async move {
            Some((ask::<Timestamp>(clients, *id, &PeerRequest::Clock, MEMBERS_MAX).await.ok()?, Instant::now()))
        });
        let answers = join_all(asked).await;
        let at = Instant::now();
        let times = answers.into_iter().flatten().map(|(time, came)| later(time, at - came)).chain([own_time()]);
        let too_few = || Error::Unavailable {
            why: "too few nodes report their time, which is needed to expire points".to_owned(),
        };
        let time = ClusterTime::of(times.collect(), others.len() + 1).ok_or_else(too_few)?;
        *self.clock.write() = Some(Reading { at, time });
        Ok(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_right_time_is_between_the_two_whatever_a_minority_says() {
        let of = |times: &[i64], node_count| {
            let time = ClusterTime::of(times.iter().copied().map(Timestamp).collect(), node_count)?;
            Some((time.earliest.0, time.latest.0))
        };
        assert_eq!(of(&[50], 1), Some((50, 50)));
        assert_eq!((of(&[900, 50, 50], 3), of(&[50, 1, 50], 3)), (Some((50, 50)), Some((50, 50))));
        assert_eq!((of(&[900, 50], 3), of(&[50, 1], 3)), (Some((50, 900)), Some((1, 50))));
        assert_eq!(of(&[900, 900, 50, 50, 50], 5), Some((50, 50)));
        assert_eq!(of(&[900, 900, 50], 5), Some((50, 900)));
        assert_eq!((of(&[50], 3), of(&[50, 50], 4)), (None, None));
    }
}
