//! Finds values in nested objects by paths such as `metadata.text`, in which a dot may also be part of a key.

use serde_json::{Map, Value};

/// Returns the keys that lead to a value, and the value.
pub(crate) fn find<'a, 'p>(object: &'a Map<String, Value>, path: &'p str) -> Option<(Vec<&'p str>, &'a Value)> {
    object.get(path).map(|value| (vec![path], value)).or_else(|| {
        path.match_indices('.').find_map(|(at, _)| {
            let (keys, value) = find(object.get(&path[..at])?.as_object()?, &path[at + 1..])?;
            Some(([vec![&path[..at]], keys].concat(), value))
        })
    })
}

/// Joins keys to a path as the server reads it.
pub(crate) fn quoted<'a>(keys: impl IntoIterator<Item = &'a str>) -> String {
    let is_plain = |key: &str| key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let part = |key: &str| if is_plain(key) { key.to_owned() } else { format!("\"{key}\"") };
    keys.into_iter().map(part).collect::<Vec<_>>().join(".")
}

/// Removes a value, and the objects that this leaves empty.
pub(crate) fn take(object: &mut Map<String, Value>, path: &str) -> Option<Value> {
    fn at(object: &mut Map<String, Value>, keys: &[&str]) -> Option<Value> {
        let [first, rest @ ..] = keys else { return None };
        if rest.is_empty() {
            return object.remove(*first);
        }
        let inner = object.get_mut(*first)?.as_object_mut()?;
        let value = at(inner, rest);
        if inner.is_empty() {
            object.remove(*first);
        }
        value
    }
    let (keys, _) = find(object, path)?;
    at(object, &keys)
}
