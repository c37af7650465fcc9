//! Everything about a collection except its points.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::parts::{self, Part};
use crate::Failure;
use crate::client::Client;
use crate::points::retrying;

/// As JSON, this is the settings file of an export. Files of earlier releases have only some of its fields.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Schema {
    /// The body of the request that creates the collection.
    #[serde(flatten)]
    pub(crate) settings: Value,
    /// The `field_schema` of each indexed field.
    pub(crate) indexes: BTreeMap<String, Value>,
    /// This is `None` without custom sharding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shard_keys: Option<Vec<Part>>,
    /// The number of points, which some sources only estimate.
    pub(crate) points: u64,
    /// The time from which its TTL counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_since: Option<String>,
    #[serde(skip)]
    pub(crate) has_cold_shards: bool,
    /// What is copied in another form than the user may expect.
    #[serde(skip)]
    pub(crate) notes: Vec<String>,
}

impl Schema {
    pub(crate) fn of(client: &Client, name: &str) -> Result<Schema, Failure> {
        retrying(|| {
            let info = info(client, name)?;
            let mut schema = Schema::from_info(&info)?;
            if schema.settings["sharding_method"] == "custom" {
                let keys = parts::list(client, name, &info)?;
                if keys.iter().any(|part| part.shards_number.is_none()) {
                    let note = "left out: the numbers of shards and replicas of cold shard keys, which the server does not report";
                    schema.notes.push(note.to_owned());
                }
                schema.shard_keys = Some(keys);
            }
            Ok(schema)
        })
    }

    /// The result lacks the shard keys.
    pub(crate) fn from_info(info: &Value) -> Result<Schema, Failure> {
        let (Some(config), Some(params)) = (info["config"].as_object(), info["config"]["params"].as_object()) else {
            return Err(Failure::Refused("the collection info has no `config.params`".to_owned()));
        };
        // A request has the members of `params` beside the others, and spells one of these differently.
        let members = config.iter().chain(params).filter(|(name, value)| *name != "params" && !value.is_null());
        let renamed = |name: &String| name.replace("optimizer_config", "optimizers_config");
        let index = |(field, index): (&String, &Value)| {
            (field.clone(), index[if index["params"].is_object() { "params" } else { "data_type" }].clone())
        };
        Ok(Schema {
            settings: members.map(|(name, value)| (renamed(name), value.clone())).collect(),
            indexes: info["payload_schema"].as_object().into_iter().flatten().map(index).collect(),
            points: info["points_count"].as_u64().unwrap_or(0),
            ttl_since: info["ttl_since"].as_str().map(str::to_owned),
            has_cold_shards: info["cold"]["shards_count"].as_u64() > Some(0),
            ..Schema::default()
        })
    }

    /// Returns its shard keys, or one part for a collection without custom sharding.
    pub(crate) fn parts(&self) -> Vec<Part> {
        self.shard_keys.clone().unwrap_or_else(|| vec![Part { is_cold: self.has_cold_shards, ..Part::default() }])
    }

    pub(crate) fn parts_by_key(&self) -> HashMap<Option<Value>, Part> {
        self.parts().into_iter().map(|part| (part.key.clone(), part)).collect()
    }

    /// Returns its shard keys that `other` lacks.
    pub(crate) fn keys_missing_in(&self, other: &Schema) -> Vec<&Part> {
        let known = other.parts_by_key();
        self.shard_keys.iter().flatten().filter(|part| !known.contains_key(&part.key)).collect()
    }

    pub(crate) fn active_shards(&self) -> u64 {
        self.shard_keys.iter().flatten().filter(|part| !part.is_cold).map(Part::shards).sum()
    }

    pub(crate) fn expires(&self) -> bool {
        self.settings["expiry_config"].is_object()
    }

    pub(crate) fn has_ttl(&self) -> bool {
        ["ttl_key", "ttl_seconds"].into_iter().any(|rule| !self.settings["expiry_config"][rule].is_null())
    }
}

/// Requests the collection info once.
pub(crate) fn info(client: &Client, name: &str) -> Result<Value, Failure> {
    client.answer(client.http.get(client.at_collection(name, "")))
}
