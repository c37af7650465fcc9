//! Corrects the start of a TTL that lies in the future.
//!
//! No point counts as older than [`Expiry::since`], so a TTL that was set while the clock was ahead would expire nothing until that
//! time. But the clock may just as well be behind now, and then an earlier start would delete points as soon as the clock is right
//! again. So the correction is stored beside the rules, and it holds only until the clock reaches their own start.

use quiver_model::collection::{CollectionConfig, CollectionConfigDiff, Expiry};
use quiver_model::datetime::Timestamp;

/// A start that is at most this many microseconds ahead is left alone, because the clocks of nodes differ a little.
const AHEAD_MAX: i64 = 5_000_000;

/// Returns the rules by which the points of a collection expire.
pub fn expiry_rules(config: &CollectionConfig) -> Option<Expiry> {
    let rules = config.expiry.clone()?;
    let correction = config.corrected_ttl_start().filter(|[stored, _]| *stored == rules.since);
    let since = correction.map_or(rules.since, |[_, used]| used);
    Some(Expiry { since, ..rules })
}

/// Returns the change that makes or withdraws a correction, if one is due at this time.
pub fn ttl_correction(config: &CollectionConfig, now: Timestamp) -> Option<CollectionConfigDiff> {
    let stored = config.expiry.as_ref().filter(|rules| rules.has_ttl())?.since;
    let used = expiry_rules(config)?.since;
    let is_due = if now >= stored { used != stored } else { used.0.saturating_sub(now.0) > AHEAD_MAX };
    let mut diff = CollectionConfigDiff::default();
    diff.set_corrected_ttl_start(Some([stored, stored.min(now)]));
    is_due.then_some(diff)
}
