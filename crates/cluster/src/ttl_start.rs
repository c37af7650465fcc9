//! Corrects the start of a TTL that lies in the future.
//!
//! No point counts as older than [`Expiry::since`], so a TTL that was set while the clock was ahead would expire nothing until that
//! time. But the clock may just as well be behind now, and then an earlier start would delete points as soon as the clock is right
//! again. So the correction is stored beside the rules, and it holds only until the clock reaches their own start.

use quiver_model::collection::{CollectionConfig, CollectionConfigDiff, Expiry};
use quiver_model::datetime::Timestamp;

/// This entry in the `other` settings of a collection is a pair: the start in its rules, and the start that is used instead.
/// Earlier versions keep it without reading it.
const SETTING: &str = "corrected_ttl_start";

/// A start that is at most this many microseconds ahead is left alone, because the clocks of nodes differ a little.
const AHEAD_MAX: i64 = 5_000_000;

/// Returns the rules by which the points of a collection expire.
pub fn expiry_rules(config: &CollectionConfig) -> Option<Expiry> {
    let rules = config.expiry.clone()?;
    let pair = config.other.get(SETTING).filter(|pair| pair.get(0).is_some_and(|since| *since == rules.since.0));
    let since = pair.and_then(|pair| pair.get(1)?.as_i64()).map_or(rules.since, Timestamp);
    Some(Expiry { since, ..rules })
}

/// Returns the change that makes or withdraws a correction, if one is due at this time.
pub fn ttl_correction(config: &CollectionConfig, now: Timestamp) -> Option<CollectionConfigDiff> {
    let stored = config.expiry.as_ref().filter(|rules| rules.has_ttl())?.since;
    let used = expiry_rules(config)?.since;
    let is_due = if now >= stored { used != stored } else { used.0.saturating_sub(now.0) > AHEAD_MAX };
    let other = [(SETTING.to_owned(), vec![stored.0, stored.min(now).0].into())];
    is_due.then(|| CollectionConfigDiff { other: other.into_iter().collect(), ..CollectionConfigDiff::default() })
}
