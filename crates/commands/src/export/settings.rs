//! The settings that decide how points are stored and searched.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::client::Client;
use crate::transfer::schema::{self, Schema};

/// The members of a collection's metadata that the server reads. docs/embed.md describes them.
pub(crate) const MODELS: &str = "inference_models";
pub(crate) const OPTIONS: &str = "inference_options";
pub(crate) const PREFIXES: &str = "inference_prefixes";
pub(crate) const STANDBY: &str = "inference_standby";
/// The member that has the payload fields of each vector that `quiver embed` has not computed from `text`.
pub(crate) const FIELDS: &str = "embedded_fields";

/// A vector that writes keep up to date, but that a plain text does not search.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Standby {
    pub(crate) model: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replaces: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replaced_by: Option<String>,
}

/// A collection's vectors, metadata and payload indexes. It is a typed view of a part of a [`Schema`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// The parameters of the one unnamed vector, or those of each by its name.
    pub(crate) vectors: Map<String, Value>,
    pub(crate) sparse_vectors: Map<String, Value>,
    pub(crate) metadata: Map<String, Value>,
    pub(crate) sharding_method: Option<String>,
    /// The schema of each indexed field.
    pub(crate) indexes: Map<String, Value>,
}

impl Settings {
    /// Returns `None` if the collection does not exist.
    pub(crate) fn find(client: &Client, collection: &str) -> Result<Option<Settings>, Failure> {
        let answer: Value = client.answer(client.http.get(client.at_collection(collection, "exists")))?;
        (answer["exists"] == true)
            .then(|| Settings::of(&Schema::from_info(&schema::info(client, collection)?)?))
            .transpose()
    }

    pub(crate) fn of(schema: &Schema) -> Result<Settings, Failure> {
        serde_json::from_value(json!(schema))
            .map_err(|error| Failure::Refused(format!("unexpected collection settings: {error}")))
    }

    pub(crate) fn create(&self, client: &Client, collection: &str) -> Result<(), Failure> {
        let given = |members: &Map<String, Value>| if members.is_empty() { Value::Null } else { json!(members) };
        let body = json!({ "vectors": self.vectors, "sparse_vectors": given(&self.sparse_vectors), "metadata": given(&self.metadata), "sharding_method": self.sharding_method });
        client.response(client.http.put(client.at_collection(collection, "")).json(&body))?;
        let url = format!("{}?wait=true", client.at_collection(collection, "index"));
        self.indexes.iter().try_for_each(|(field, schema)| {
            client
                .response(client.http.put(&url).json(&json!({ "field_name": field, "field_schema": schema })))
                .map(drop)
        })
    }

    pub(crate) fn has_shard_keys(&self) -> bool {
        self.sharding_method.as_deref() == Some("custom")
    }

    /// The model of each vector that has one.
    pub(crate) fn models(&self) -> BTreeMap<String, String> {
        let vectors =
            self.dense().into_iter().map(|(name, _)| name).chain(self.sparse_vectors.keys().map(String::as_str));
        let model = |vector: &str| self.metadata.get(MODELS)?[vector].as_str();
        vectors.filter_map(|vector| Some((vector.to_owned(), model(vector)?.to_owned()))).collect()
    }

    /// Returns the entries of standby vectors. Those of replaced vectors remain after these are dropped.
    pub(crate) fn standby(&self) -> BTreeMap<String, Standby> {
        let (all, searched) = (self.metadata.get(STANDBY).and_then(Value::as_object), self.models());
        let entries = all.into_iter().flatten().filter(|(name, _)| !searched.contains_key(*name));
        entries.filter_map(|(name, entry)| Some((name.clone(), Standby::deserialize(entry).ok()?))).collect()
    }

    /// Returns the payload fields whose text a vector is computed from.
    pub(crate) fn text_fields(&self, vector: &str) -> Vec<String> {
        let recorded = self.metadata.get(FIELDS).and_then(|all| Vec::deserialize(&all[vector]).ok());
        recorded.unwrap_or_else(|| vec!["text".to_owned()])
    }

    pub(crate) fn has_vector(&self, name: &str) -> bool {
        self.dense_params(name).is_some() || self.sparse_vectors.contains_key(name)
    }

    pub(crate) fn dense_params(&self, name: &str) -> Option<&Map<String, Value>> {
        match self.vectors.get("size").is_some_and(Value::is_number) {
            true => name.is_empty().then_some(&self.vectors),
            false => self.vectors.get(name)?.as_object(),
        }
    }

    /// The name of each vector that is not sparse, and whether it is a multivector.
    pub(crate) fn dense(&self) -> Vec<(&str, bool)> {
        let is_multi = |config: Option<&Value>| config.is_some_and(Value::is_object);
        if self.vectors.get("size").is_some_and(Value::is_number) {
            return vec![("", is_multi(self.vectors.get("multivector_config")))];
        }
        self.vectors.iter().map(|(name, params)| (name.as_str(), is_multi(params.get("multivector_config")))).collect()
    }
}

/// Where the settings of a file of points are.
pub(crate) fn path_beside(points: &Path) -> PathBuf {
    points.with_added_extension("collection.json")
}
