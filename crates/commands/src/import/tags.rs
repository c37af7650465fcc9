//! Tells the payload fields that an application has added to imported points, its *tags*, from those that an import has written.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::stamps::{SEQUENCE, STAMP, fingerprint};
use crate::Failure;
use crate::points::{PointId, Points};

/// The server writes this field in a collection with a TTL.
const WRITTEN_AT: &str = "_written_at";
/// With more fields in doubt, not all of their combinations are tried.
const COMBINED_MAX: usize = 8;
const POINTS_PER_REQUEST: usize = 256;

/// The fields of a stored point that the new version of its payload lacks.
pub(super) struct Leftovers {
    pub(super) tags: Map<String, Value>,
    /// An earlier import has written these, for example for a column that is now empty.
    pub(super) outdated: Vec<String>,
}

impl Leftovers {
    /// The outdated fields are those that reproduce the digest in the stamp. If none do, the application has also changed imported
    /// fields, and all count as tags.
    pub(super) fn new(mut stored: Map<String, Value>, new: &Map<String, Value>) -> Leftovers {
        let stamp = stored.remove(STAMP).unwrap_or_default();
        stored.retain(|key, _| key != WRITTEN_AT && (key != SEQUENCE || stamp[SEQUENCE].is_null()));
        let (common, mut tags): (Map<_, _>, Map<_, _>) = stored.into_iter().partition(|(key, _)| new.contains_key(key));
        let fields = |chosen: u64| {
            tags.iter().enumerate().filter(move |(at, _)| chosen >> (*at).min(63) & 1 == 1).map(|(_, field)| field)
        };
        let is_imported = |chosen: &u64| {
            let payload: BTreeMap<_, _> = common.iter().chain(fields(*chosen)).collect();
            stamp["payload"] == fingerprint(&payload).0
        };
        let mut choices = (0..1 << tags.len().min(COMBINED_MAX)).chain([u64::MAX]).filter(|_| !tags.is_empty());
        let chosen = choices.find(is_imported).unwrap_or(0);
        let outdated: Vec<String> = fields(chosen).map(|(key, _)| key.clone()).collect();
        tags.retain(|key, _| !outdated.contains(key));
        Leftovers { tags, outdated }
    }
}

/// Returns the tags that all of a file's points have with the same values. `new` is the payload of another point of that file.
pub(super) fn shared(
    points: Points,
    shard_key: Option<&Value>,
    ids: &[PointId],
    new: &Map<String, Value>,
) -> Result<Map<String, Value>, Failure> {
    let mut shared: Option<Map<String, Value>> = None;
    // Most files have no tags, which their first point shows.
    let (first, others) = ids.split_at(ids.len().min(1));
    for ids in [first].into_iter().chain(others.chunks(POINTS_PER_REQUEST)) {
        for point in points.payloads(shard_key, &Vec::from_iter(ids))? {
            let Leftovers { tags, .. } = Leftovers::new(point.payload, new);
            shared.get_or_insert_with(|| tags.clone()).retain(|key, value| tags.get(key) == Some(value));
        }
        if shared.as_ref().is_some_and(Map::is_empty) {
            break;
        }
    }
    Ok(shared.unwrap_or_default())
}
