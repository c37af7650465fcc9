//! Lists the shard keys of a collection, including the cold ones, without waking any.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Failure;
use crate::client::Client;

/// The shards of one shard key, or all shards of a collection without keys.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) key: Option<Value>,
    pub(crate) shards_number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replication_factor: Option<u64>,
    #[serde(default, rename = "cold")]
    pub(crate) is_cold: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cold_points_count: Option<u64>,
}

impl Part {
    pub(crate) fn shards(&self) -> u64 {
        self.shards_number.unwrap_or(1)
    }

    /// Such a part need not be woken to be read.
    pub(crate) fn is_cold_and_empty(&self) -> bool {
        self.cold_points_count == Some(0)
    }
}

/// Lists the keys of a collection with custom sharding. `info` is its collection info.
pub(crate) fn list(client: &Client, name: &str, info: &Value) -> Result<Vec<Part>, Failure> {
    #[derive(Deserialize)]
    struct Listed {
        shard_keys: Option<Vec<Part>>,
    }
    let cold_shards = info["cold"]["shards_count"].as_u64().unwrap_or(0);
    let request = client.http.get(client.at_collection(name, "shards")).header("quiver-with-shards", "true");
    let mut parts = match client.answer::<Listed>(request) {
        // Older versions of Qdrant lack the route.
        Err(Failure::Refused(_)) if cold_shards == 0 => Vec::new(),
        listed => listed?.shard_keys.unwrap_or_default(),
    };
    if parts.iter().all(|part| part.shards_number.is_none()) {
        return with_replicas(client, name, info, parts);
    }
    parts.iter_mut().for_each(|part| part.is_cold = part.cold_points_count.is_some());
    let (listed, all) =
        (parts.iter().map(Part::shards).sum::<u64>(), info["segments_count"].as_u64().unwrap_or(0) + cold_shards);
    if listed < all {
        return Err(Failure::Unavailable(format!(
            "the listed shard keys of {name} have only {listed} of its {all} shards"
        )));
    }
    Ok(parts)
}

/// Completes a plain list of keys from the list of replicas, which every server has. A key without replicas is cold.
fn with_replicas(client: &Client, name: &str, info: &Value, listed: Vec<Part>) -> Result<Vec<Part>, Failure> {
    let cluster: Value = client.answer(client.http.get(client.at_collection(name, "cluster")))?;
    let mut replicas: HashMap<Value, HashMap<Option<u64>, u64>> =
        listed.into_iter().filter_map(|part| Some((part.key?, HashMap::new()))).collect();
    let all = ["local_shards", "remote_shards"].into_iter().filter_map(|place| cluster[place].as_array()).flatten();
    for replica in all.filter(|replica| !replica["shard_key"].is_null()) {
        *replicas.entry(replica["shard_key"].clone()).or_default().entry(replica["shard_id"].as_u64()).or_default() +=
            1;
    }
    let usual_factor = info["config"]["params"]["replication_factor"].as_u64().unwrap_or(1);
    let parts = replicas.into_iter().map(|(key, shards)| Part {
        key: Some(key),
        shards_number: (!shards.is_empty()).then_some(shards.len() as u64),
        replication_factor: shards.values().copied().min().filter(|factor| *factor > usual_factor),
        is_cold: shards.is_empty(),
        cold_points_count: None,
    });
    let mut parts: Vec<Part> = parts.collect();
    parts.sort_by_cached_key(|part| part.key.as_ref().map(Value::to_string));
    Ok(parts)
}
