//! The measured recall of one vector's searches, minute by minute. It is in memory only, and grows only when a search is measured.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use quiver_model::datetime::Timestamp;

/// Minutes with measurements that are kept: six hours of a busy collection, in some 15 kB.
const MINUTES_MAX: usize = 360;

/// The latest minutes in which searches were measured.
#[derive(Clone, Debug, Default)]
pub struct RecallHistory {
    /// The number of searches and the sum of their recall, by the minute's beginning.
    minutes: BTreeMap<i64, (u64, f64)>,
}

/// The searches that were measured in one minute.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RecallMinute {
    /// Its beginning, in seconds since 1970.
    pub began_s: i64,
    /// At least one.
    pub search_count: u64,
    /// Their mean.
    pub recall: f64,
}

impl RecallHistory {
    /// Oldest first.
    pub fn minutes(&self) -> impl Iterator<Item = RecallMinute> + '_ {
        self.minutes.iter().map(|(&began_s, &(search_count, sum))| RecallMinute {
            began_s,
            search_count,
            recall: sum / search_count as f64,
        })
    }

    /// Adds a search that was measured `at` this time.
    pub(super) fn add(&mut self, at: Timestamp, recall: f64) {
        self.add_to(at.0.div_euclid(60_000_000) * 60, (1, recall));
    }

    fn add_to(&mut self, began_s: i64, (count, sum): (u64, f64)) {
        let minute = self.minutes.entry(began_s).or_default();
        *minute = (minute.0 + count, minute.1 + sum);
        if self.minutes.len() > MINUTES_MAX {
            self.minutes.pop_first();
        }
    }
}

/// Adds that of another shard.
impl AddAssign for RecallHistory {
    fn add_assign(&mut self, other: RecallHistory) {
        other.minutes.into_iter().for_each(|(began_s, measured)| self.add_to(began_s, measured));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(searches: impl IntoIterator<Item = (i64, f64)>) -> RecallHistory {
        let mut history = RecallHistory::default();
        searches.into_iter().for_each(|(second, recall)| history.add(Timestamp(second * 1_000_000), recall));
        history
    }

    fn shown(history: &RecallHistory) -> Vec<(i64, u64, f64)> {
        history.minutes().map(|minute| (minute.began_s, minute.search_count, minute.recall)).collect()
    }

    #[test]
    fn each_search_of_a_minute_counts_the_same_in_whatever_shard() {
        let mut one = history([(60, 1.0), (119, 0.5), (120, 0.25), (61, 0.75)]);
        assert_eq!(shown(&one), [(60, 3, 0.75), (120, 1, 0.25)]);
        one += history([(90, 0.25), (6_000, 1.0)]);
        assert_eq!(shown(&one), [(60, 4, 0.625), (120, 1, 0.25), (6_000, 1, 1.0)]);
    }

    #[test]
    fn the_latest_minutes_are_kept() {
        let every_other = |first: i64| history((0..1_000).map(|nth| ((first + 2 * nth) * 60, 1.0)));
        let ends = |history: &RecallHistory| {
            let shown = shown(history);
            (shown.len(), shown[0].0 / 60, shown[shown.len() - 1].0 / 60)
        };
        let mut all = every_other(0);
        assert_eq!(ends(&all), (360, 1_280, 1_998));
        all += every_other(1);
        assert_eq!(ends(&all), (360, 1_640, 1_999));
    }
}
