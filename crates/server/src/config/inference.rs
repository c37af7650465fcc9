//! `inference`: the models that the server runs or calls.

use std::fmt;
use std::path::PathBuf;

use quiver_inference::{ApiKey, ModelSettings, RerankApi, Source};
use quiver_model::inference::is_bm25;
use quiver_tls::is_http;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// `inference`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Inference {
    /// Each a name on Hugging Face, or settings.
    pub models: Vec<Entry>,
    /// Threads that compute what is stored, and as many for queries; 0 means one per core.
    pub max_threads: usize,
    /// Requests are refused while so many texts and images wait for these threads.
    pub max_queue: usize,
    /// Vectors of queries that are kept for each model.
    pub cached_queries: usize,
}

impl Default for Inference {
    fn default() -> Inference {
        Inference { models: Vec::new(), max_threads: 0, max_queue: 4_096, cached_queries: 1_024 }
    }
}

/// A model, written as its settings or as its name alone.
#[derive(Clone, PartialEq, Serialize)]
pub struct Entry(Model);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Model {
    name: String,
    /// Its name on Hugging Face or at the endpoint, if that is another one.
    model: Option<String>,
    revision: Option<String>,
    path: Option<PathBuf>,
    url: Option<String>,
    api_key: Option<String>,
    /// The environment variable that has the key.
    api_key_env: Option<String>,
    /// The format of a reranker's endpoint.
    api: Option<RerankApi>,
    #[serde(default)]
    quantized: bool,
    dimensions: Option<usize>,
    query_prefix: Option<String>,
    passage_prefix: Option<String>,
}

impl Inference {
    /// The settings of all models, or why they are invalid.
    pub(crate) fn models(&self) -> Result<Vec<ModelSettings>, String> {
        let mut all: Vec<ModelSettings> = Vec::new();
        for Entry(model) in &self.models {
            let Model { name, quantized: is_quantized, dimensions, query_prefix, passage_prefix, .. } = model.clone();
            if name.is_empty() || is_bm25(&name) || all.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
                return Err(format!("the name `{name}` is empty or taken"));
            }
            if dimensions == Some(0) {
                return Err(format!("`dimensions` of the model `{name}` must be at least 1"));
            }
            let source = model.source().map_err(|why| format!("the model `{name}` {why}"))?;
            all.push(ModelSettings {
                name,
                source,
                is_quantized,
                dimensions,
                query_prefix,
                passage_prefix,
                is_optional: false,
            });
        }
        Ok(all)
    }
}

impl Model {
    fn source(&self) -> Result<Source, &'static str> {
        let Model { name, model, revision, path, url, api_key, api_key_env, api, quantized, dimensions, .. } =
            self.clone();
        let rerank_api = api.or_else(|| url.as_deref().and_then(rerank_api));
        match (path, url) {
            (Some(_), Some(_)) => Err("must have either a `path` or a `url`, not both"),
            (_, None) if api_key.is_some() => Err("has an `api_key` and no `url`"),
            (_, None) if api_key_env.is_some() => Err("has an `api_key_env` and no `url`"),
            (_, None) if api.is_some() => Err("has an `api` and no `url`"),
            _ if api_key.is_some() && api_key_env.is_some() => {
                Err("must have either an `api_key` or an `api_key_env`, not both")
            }
            // The value is not repeated, because it may be the key itself.
            _ if api_key_env.as_deref().is_some_and(|name| !is_variable(name)) => {
                Err("has an `api_key_env` that is not the name of an environment variable")
            }
            _ if rerank_api.is_some() && dimensions.is_some() => Err("is a reranker, so it has no `dimensions`"),
            (None, None) => {
                let (repository, revision) = (model.unwrap_or(name), revision.unwrap_or_else(|| "main".to_owned()));
                match is_hub_name(&repository) && is_hub_name(&revision) && repository.split('/').count() <= 2 {
                    true => Ok(Source::Hub { repository, revision }),
                    false => Err("is not a Hugging Face model name, such as `owner/name`; use `path` for a directory"),
                }
            }
            _ if revision.is_some() => Err("has a `revision`, which only Hugging Face models support"),
            (Some(_), None) if model.is_some() => Err("must have either a `path` or a `model`, not both"),
            (Some(path), None) => Ok(Source::Folder(path)),
            (None, Some(url)) if !is_http(&url) => Err("has a `url` that begins with neither http:// nor https://"),
            (None, Some(_)) if quantized => Err("is computed by its endpoint, so it cannot be `quantized` here"),
            (None, Some(url)) => {
                let api_key = api_key.map(ApiKey::Value).or(api_key_env.map(ApiKey::Variable));
                Ok(Source::Endpoint { url, model: model.unwrap_or(name), api_key, rerank_api })
            }
        }
    }
}

/// Recognizes a reranker by its path. Only that of Text Embeddings Inference has no version.
fn rerank_api(url: &str) -> Option<RerankApi> {
    let base =
        url.split('?').next()?.trim_end_matches('/').strip_suffix("/rerank").filter(|base| !base.ends_with('/'))?;
    Some(if base.ends_with("/v1") || base.ends_with("/v2") { RerankApi::Cohere } else { RerankApi::Tei })
}

fn is_variable(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// These become parts of URLs and paths.
fn is_hub_name(name: &str) -> bool {
    let is_plain = |part: &str| part.chars().all(|one| one.is_ascii_alphanumeric() || "-_.".contains(one));
    name.split('/').all(|part| !part.is_empty() && !part.starts_with('.') && is_plain(part))
}

/// Without the key.
impl fmt::Debug for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.name.fmt(out)
    }
}

/// An untagged enum would not say which setting is wrong.
impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Entry, D::Error> {
        struct NameOrSettings;
        impl<'de> Visitor<'de> for NameOrSettings {
            type Value = Model;
            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("a model's name, or its settings")
            }
            fn visit_str<E>(self, name: &str) -> Result<Model, E> {
                Ok(Model { name: name.to_owned(), ..Model::default() })
            }
            fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Model, M::Error> {
                Model::deserialize(MapAccessDeserializer::new(map))
            }
        }
        input.deserialize_any(NameOrSettings).map(Entry)
    }
}
