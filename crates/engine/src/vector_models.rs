//! Reads what a collection's `metadata` says about the models of its vectors. All clients can set that, and snapshots keep it.

use quiver_model::CollectionConfig;
use serde_json::{Map, Value};

/// The member that has the model of each vector that a plain text searches.
pub(crate) const MODELS_KEY: &str = "inference_models";
/// The member that has the default options of the texts for each BM25 vector.
const OPTIONS_KEY: &str = "inference_options";
/// The member that describes each [`Standby`].
const STANDBY_KEY: &str = "inference_standby";
/// The member that lists the vectors whose texts follow the [conventions](quiver_inference::Models::has_convention) of their models.
pub(crate) const PREFIXES_KEY: &str = "inference_prefixes";

/// A vector that writes keep up to date, but that is searched only on request. It is the new vector while a collection changes its
/// model, and the old one afterwards. The entry of an old vector outlives it, so that texts for it still reach the new one.
#[derive(Clone, Copy)]
pub(crate) struct Standby<'a> {
    pub(crate) name: &'a str,
    model: &'a str,
    pub(crate) replaces: Option<&'a str>,
    pub(crate) replaced_by: Option<&'a str>,
}

fn member<'a>(config: &'a CollectionConfig, key: &str) -> Option<&'a Value> {
    config.metadata.as_ref()?.0.get(key)
}

pub(crate) fn has_vector(config: &CollectionConfig, name: &str) -> bool {
    config.vectors.by_name.contains_key(name) || config.sparse_vector(name).is_some()
}

/// Returns the vectors that a plain text searches, each with its model.
pub(crate) fn vector_models(config: &CollectionConfig) -> impl Iterator<Item = (&str, &str)> {
    let all = member(config, MODELS_KEY).and_then(Value::as_object).into_iter().flatten();
    all.filter_map(|(name, model)| Some((name.as_str(), model.as_str()?))).filter(|(name, _)| has_vector(config, name))
}

fn is_searched(config: &CollectionConfig, vector: &str) -> bool {
    vector_models(config).any(|(name, _)| name == vector)
}

pub(crate) fn standbys(config: &CollectionConfig) -> impl Iterator<Item = Standby<'_>> {
    let all = member(config, STANDBY_KEY).and_then(Value::as_object).into_iter().flatten();
    all.filter(|(name, _)| !is_searched(config, name)).filter_map(|(name, entry)| {
        let [model, replaces, replaced_by] = ["model", "replaces", "replaced_by"].map(|key| entry[key].as_str());
        Some(Standby { name, model: model?, replaces, replaced_by: replaced_by.filter(|new| is_searched(config, new)) })
    })
}

/// Returns the vector that has replaced this one.
pub(crate) fn successor<'a>(config: &'a CollectionConfig, vector: &str) -> Option<&'a str> {
    standbys(config).find(|standby| standby.name == vector)?.replaced_by
}

pub(crate) fn model_of<'a>(config: &'a CollectionConfig, vector: &str) -> Option<&'a str> {
    let on_standby = standbys(config).filter(|one| has_vector(config, one.name)).map(|one| (one.name, one.model));
    vector_models(config).chain(on_standby).find(|(name, _)| *name == vector).map(|(_, model)| model)
}

pub(crate) fn has_prefixes(config: &CollectionConfig, vector: &str) -> bool {
    member(config, PREFIXES_KEY).and_then(Value::as_array).is_some_and(|names| names.iter().any(|name| name == vector))
}

/// The default options of all vectors.
pub(crate) fn collection_options(config: &CollectionConfig) -> Option<&Value> {
    member(config, OPTIONS_KEY)
}

/// The options of a text for a vector: its own, and the collection's for those that it does not set.
pub(crate) fn options_for(config: &CollectionConfig, vector: &str, own: &Map<String, Value>) -> Map<String, Value> {
    let defaults = collection_options(config).and_then(|all| all.get(vector)?.as_object()).into_iter().flatten();
    defaults.chain(own).filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.clone(), value.clone())).collect()
}
