//! Paths into payloads: parsing, selecting, and changing values.

use std::slice;

use quiver_model::payload::Segment;
use quiver_model::{Path, Payload, PayloadSelector};
use serde_json::Value;

use super::{payload, split};

/// Stored JSON with more levels cannot be parsed; requests have a much lower limit.
const DEPTH_MAX: usize = 100;

/// Input: a path, a payload, and a payload of changes.
pub fn paths(data: &[u8]) {
    let Some([path, before, changes]) = split(data) else { return };
    let Ok(path) = path.parse::<Path>() else { return };
    assert_eq!(path.to_string().parse(), Ok(path.clone()), "a path round-trips as text");
    let (Some(before), Some(changes)) = (payload(before), payload(changes)) else { return };
    stored(&before);
    if depth(&before) > DEPTH_MAX || path.rest.len() + depth(&changes) > DEPTH_MAX {
        return;
    }
    replaced(&path, &before, &changes);
    merged(&path, &before, &changes);
    removed(&path, &before);
    selected(&path, &before);
}

fn values(path: &Path, payload: &Payload) -> Vec<Value> {
    let mut found = Vec::new();
    path.any(&payload.0, &mut |value| {
        found.push(value.clone());
        false
    });
    found
}

fn depth(payload: &Payload) -> usize {
    fn below(value: &Value) -> usize {
        match value {
            Value::Array(values) => 1 + values.iter().map(below).max().unwrap_or(0),
            Value::Object(members) => 1 + members.values().map(below).max().unwrap_or(0),
            _ => 0,
        }
    }
    1 + payload.0.values().map(below).max().unwrap_or(0)
}

fn stored(payload: &Payload) {
    assert_eq!(Payload::from_json(&payload.to_json()).unwrap(), *payload, "a payload round-trips through storage");
    let logged = postcard::to_vec(payload).unwrap();
    assert_eq!(postcard::from_bytes::<Payload>(&logged).unwrap(), *payload, "a payload round-trips through the log");
}

fn replaced(path: &Path, before: &Payload, changes: &Payload) {
    let mut after = before.clone();
    after.replace_at(path, changes);
    let found = values(path, &after);
    assert!(found.iter().all(|value| *value == Value::Object(changes.0.clone())), "the path selects the new value");
    if path.rest.iter().all(|segment| matches!(segment, Segment::Key(_))) {
        assert_eq!(found.len(), 1, "a path of keys selects the new value");
    }
    let mut again = after.clone();
    again.replace_at(path, changes);
    assert_eq!(again, after, "replacing is idempotent");
    if depth(&after) <= DEPTH_MAX {
        stored(&after);
    }
}

fn merged(path: &Path, before: &Payload, changes: &Payload) {
    let mut after = before.clone();
    after.merge_at(path, changes);
    for value in values(path, &after) {
        for (key, change) in &changes.0 {
            let found = value.get(key);
            assert_eq!(found, Some(change).filter(|change| !change.is_null()), "{key} has the new value");
        }
    }
    let mut again = after.clone();
    again.merge_at(path, changes);
    assert_eq!(again, after, "merging is idempotent");
    let (mut whole, mut top) = (before.clone(), Payload::default());
    whole.merge(changes);
    top.merge(&whole);
    assert_eq!(
        top.0.keys().collect::<Vec<_>>(),
        whole.0.iter().filter(|(_, value)| !value.is_null()).map(|(key, _)| key).collect::<Vec<_>>()
    );
}

fn removed(path: &Path, before: &Payload) {
    let mut after = before.clone();
    after.remove_at(slice::from_ref(path));
    match path.rest.last() {
        Some(Segment::Index(_)) => assert_eq!(after, *before, "an element is not removed"),
        _ => assert!(values(path, &after).is_empty(), "a removed path selects nothing"),
    }
    let mut again = after.clone();
    again.remove_at(slice::from_ref(path));
    assert_eq!(again, after, "removing is idempotent");
}

fn selected(path: &Path, before: &Payload) {
    let include = PayloadSelector::Include(vec![path.clone()]);
    let exclude = PayloadSelector::Exclude(vec![path.clone()]);
    let included = include.select(before.clone()).unwrap();
    let excluded = exclude.select(before.clone()).unwrap();
    assert_eq!(include.select(included.clone()).unwrap(), included, "including is idempotent");
    assert_eq!(exclude.select(excluded.clone()).unwrap(), excluded, "excluding is idempotent");
    if path.rest.iter().any(|segment| matches!(segment, Segment::Index(_))) {
        // Elements of arrays can be neither included nor excluded.
        assert_eq!(excluded, *before);
        return;
    }
    assert_eq!(values(path, &included), values(path, before), "included values are complete");
    assert!(values(path, &excluded).is_empty(), "excluded values are removed");
}
