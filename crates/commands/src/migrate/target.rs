//! The collection that receives a copy: its creation, indexes, shard keys and aliases.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};

use super::server::{aliases, describe};
use super::source::{Schema, dense_vectors};
use crate::Failure;
use crate::client::Client;
use crate::points::retrying;

/// The key of the metadata that names the source while a copy is unfinished. It is what allows to write there, so a
/// finished copy, which clients may have changed since, is as safe as any other collection.
const UNFINISHED: &str = "migrating_from";

pub(super) struct Target<'a> {
    pub(super) client: &'a Client,
    pub(super) name: &'a str,
}

impl Target<'_> {
    /// Creates the collection if there is none. Returns whether it is an unfinished copy of `origin`.
    pub(super) fn claim(&self, schema: &Schema, origin: &str) -> Result<bool, Failure> {
        let exists: Value = self.client.answer(self.client.http.get(self.client.at_collection(self.name, "exists")))?;
        if exists["exists"] == false {
            let mut settings = schema.settings.clone();
            // Its limits would hinder the copying.
            settings["strict_mode_config"] = Value::Null;
            settings["metadata"] = json!({ UNFINISHED: origin });
            self.client.response(self.client.http.put(self.client.at_collection(self.name, "")).json(&settings))?;
            return Ok(true);
        }
        let present = describe(self.client, self.name)?;
        let (has, needs) = (shape(&present), shape(schema));
        if has != needs {
            let advice = "delete it, or choose another name with `--as`";
            return Err(Failure::Refused(format!("it exists with {has}, and the source has {needs}; {advice}")));
        }
        Ok(present.settings["metadata"][UNFINISHED] == origin)
    }

    /// Gives it the source's field indexes, and its shard keys and no others.
    pub(super) fn prepare(&self, schema: &Schema) -> Result<(), Failure> {
        let present = describe(self.client, self.name)?;
        for (field, index) in schema.indexes.iter().filter(|(field, index)| present.indexes.get(*field) != Some(index))
        {
            self.change(Method::PUT, "index", &json!({ "field_name": field, "field_schema": index }))?;
        }
        for (key, shards) in keys_only_in(schema, &present) {
            self.change(Method::PUT, "shards", &json!({ "shard_key": key, "shards_number": shards }))?;
        }
        keys_only_in(&present, schema)
            .try_for_each(|(key, _)| self.change(Method::POST, "shards/delete", &json!({ "shard_key": key })))
    }

    /// Whether it has all shard keys of the source, without which their points cannot be compared.
    pub(super) fn has_shard_keys(&self, schema: &Schema) -> Result<bool, Failure> {
        Ok(keys_only_in(schema, &describe(self.client, self.name)?).next().is_none())
    }

    /// Gives it the source's metadata and strict mode.
    pub(super) fn finish(&self, schema: &Schema) -> Result<(), Failure> {
        let mut metadata = schema.settings["metadata"].as_object().cloned().unwrap_or_default();
        metadata.insert(UNFINISHED.to_owned(), Value::Null);
        let changes = json!({ "metadata": metadata, "strict_mode_config": schema.settings["strict_mode_config"] });
        self.change(Method::PATCH, "", &changes)
    }

    fn change(&self, method: Method, part: &str, body: &Value) -> Result<(), Failure> {
        let url = self.client.at_collection(self.name, part);
        retrying(|| self.client.response(self.client.http.request(method.clone(), &url).json(body))).map(drop)
    }
}

fn keys_only_in<'a>(one: &'a Schema, other: &'a Schema) -> impl Iterator<Item = &'a (Value, u64)> {
    let is_in_other = |key: &Value| other.shard_keys.iter().flatten().any(|(known, _)| known == key);
    one.shard_keys.iter().flatten().filter(move |(key, _)| !is_in_other(key))
}

/// In words, what two collections must share to hold the same points.
fn shape(schema: &Schema) -> String {
    let dense = dense_vectors(&schema.settings).into_iter().map(|(name, vector)| {
        let (distance, datatype) = (vector["distance"].as_str().unwrap_or("?"), vector["datatype"].as_str());
        let kind = if vector["multivector_config"].is_object() { "multivector" } else { "vector" };
        format!("{kind} \"{name}\" ({} x {}, {distance})", vector["size"], datatype.unwrap_or("float32"))
    });
    let sparse = schema.settings["sparse_vectors"].as_object().into_iter().flatten();
    let sparse = sparse.map(|(name, _)| format!("sparse vector \"{name}\""));
    let parts: Vec<_> =
        dense.chain(sparse).chain(schema.shard_keys.as_ref().map(|_| "shard keys".to_owned())).collect();
    if parts.is_empty() { "no vectors".to_owned() } else { parts.join(", ") }
}

/// Creates those of the source's aliases whose collections all have a finished copy; `copies` has their new names.
/// Returns what stood in the way of others.
pub(super) fn copy_aliases(
    client: &Client,
    of_source: &BTreeMap<String, String>,
    copies: &BTreeMap<String, String>,
    overwrite: bool,
) -> Result<Vec<String>, Failure> {
    let (present, mut problems) = (aliases(client)?, Vec::new());
    for (alias, collections) in of_source {
        let names: Option<Vec<_>> = collections.split('|').map(|name| copies.get(name).map(String::as_str)).collect();
        let Some(collection) = names.map(|names| names.join("|")) else { continue };
        match present.get(alias) {
            Some(other) if *other == collection => {}
            Some(other) if !overwrite => {
                problems.push(format!("alias {alias} points to {other}; `--overwrite` moves it"))
            }
            _ => {
                let body =
                    json!({ "actions": [{ "create_alias": { "alias_name": alias, "collection_name": collection } }] });
                match retrying(|| client.response(client.http.post(client.at("collections/aliases")).json(&body))) {
                    Err(Failure::Refused(why)) => problems.push(format!("alias {alias}: {why}")),
                    outcome => drop(outcome?),
                }
            }
        }
    }
    Ok(problems)
}
