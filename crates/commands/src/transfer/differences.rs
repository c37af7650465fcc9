//! Says how the settings of a copy differ from those of its source.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::schema::Schema;

/// A server fills these settings with its defaults, so a copy may have more fields in them than its source.
const WITH_DEFAULTS: [&str; 3] = ["hnsw_config", "optimizers_config", "wal_config"];

/// Returns one line for each difference.
pub(crate) fn between(source: &Schema, copy: &Schema) -> Vec<String> {
    let mut lines = Vec::new();
    let mut report = |what: &str, wanted: &Value, found: &Value| {
        let shown = |value: &Value| if value.is_null() { "not set".to_owned() } else { value.to_string() };
        lines.push(format!("left out: {what} is {} in the source, but {} here", shown(wanted), shown(found)));
    };
    // Other stores and the exports of earlier releases give only some settings.
    let is_complete = source.settings["hnsw_config"].is_object();
    let both = [source, copy].into_iter().filter_map(|schema| schema.settings.as_object());
    let names: BTreeSet<&str> = both.flat_map(|settings| settings.keys().map(String::as_str)).collect();
    for name in names {
        let (wanted, found) = (&source.settings[name], &copy.settings[name]);
        let may_have_more = !is_complete || WITH_DEFAULTS.contains(&name);
        let is_carried = is_unset(wanted) || covers(found, wanted);
        if !(is_carried && (may_have_more || is_unset(found) || covers(wanted, found))) {
            report(name, wanted, found);
        }
    }
    for field in source.indexes.keys().chain(copy.indexes.keys().filter(|_| is_complete)).collect::<BTreeSet<_>>() {
        let (wanted, found) = (json!(source.indexes.get(field)), json!(copy.indexes.get(field)));
        if wanted.is_null() || !covers(&found, &wanted) {
            report(&format!("the payload index of {field}"), &wanted, &found);
        }
    }
    let copied = copy.parts_by_key();
    let mut unlike = source.shard_keys.iter().flatten().filter(|part| {
        copied.get(&part.key).is_none_or(|found| {
            let shards = part.shards_number.zip(found.shards_number);
            shards.is_some_and(|(a, b)| a != b || part.replication_factor != found.replication_factor)
        })
    });
    if let Some(first) = unlike.next() {
        let (key, count) = (json!(first.key), unlike.count() + 1);
        lines.push(format!(
            "left out: {count} shard keys, such as {key}, are missing here or have another shards_number or replication_factor"
        ));
    }
    if source.has_ttl() && copy.has_ttl() && (source.ttl_since.is_none() || source.ttl_since != copy.ttl_since) {
        lines.push(AGES.to_owned());
    }
    lines
}

pub(crate) const AGES: &str = "left out: the ages of the points, so their TTL starts again";

pub(super) fn is_unset(setting: &Value) -> bool {
    setting.is_null() || setting.as_object().is_some_and(|fields| fields.is_empty())
}

/// Whether `found` has every value that `wanted` sets.
fn covers(found: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Null => true,
        Value::Object(fields) => found.is_object() && fields.iter().all(|(name, value)| covers(&found[name], value)),
        _ => found == wanted,
    }
}
