//! Which models are served, and where they come from.

use std::path::PathBuf;

/// Settings of all models, validated by the caller.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// With different names.
    pub models: Vec<ModelSettings>,
    /// Threads for what is stored, and as many for queries.
    pub threads: usize,
    /// A request is refused if so many inputs wait for these threads.
    pub queue_max: usize,
    /// How many vectors of queries are kept.
    pub cached_queries: usize,
    /// For models from Hugging Face.
    pub hub: HubSettings,
    /// The file that records the commits of those models. It belongs with the stored vectors.
    pub commits_file: PathBuf,
}

/// Settings of one model.
#[derive(Clone, Debug)]
pub struct ModelSettings {
    /// What requests call it, in any case.
    pub name: String,
    /// Where it is.
    pub source: Source,
    /// Whether its weights are rounded to 8 bits.
    pub is_quantized: bool,
    /// The size that its vectors are shortened to.
    pub dimensions: Option<usize>,
    /// Put before a text that is searched by. `None`: what the model is known to need.
    pub query_prefix: Option<String>,
    /// The same for a text that is stored.
    pub passage_prefix: Option<String>,
    /// Whether the server starts without this model if it cannot be loaded.
    pub is_optional: bool,
}

/// Where a model is.
#[derive(Clone)]
pub enum Source {
    /// On Hugging Face.
    Hub {
        /// `owner/name`.
        repository: String,
        /// A branch, tag or commit.
        revision: String,
    },
    /// In a folder.
    Folder(PathBuf),
    /// Behind an API like OpenAI's.
    Endpoint {
        /// Its base URL, to whose path `/embeddings` is added.
        url: String,
        /// What the endpoint calls the model.
        model: String,
        /// Sent as a bearer token.
        api_key: Option<ApiKey>,
        /// This is set if the endpoint is a reranker, and then `url` is complete.
        rerank_api: Option<RerankApi>,
    },
}

/// Where the key of an endpoint is.
#[derive(Clone)]
pub enum ApiKey {
    /// The settings contain it.
    Value(String),
    /// It is in the environment variable with this name.
    Variable(String),
}

/// The format of a reranker's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RerankApi {
    /// Jina, Voyage, vLLM and llama.cpp also use this format.
    Cohere,
    /// Hugging Face's Text Embeddings Inference.
    Tei,
}

/// How Hugging Face is reached, and where its files are kept.
#[derive(Clone, Default)]
pub struct HubSettings {
    pub(crate) endpoint: String,
    /// `None`: the process has no home folder.
    pub(crate) cache: Option<PathBuf>,
    pub(crate) token: Option<String>,
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) is_offline: bool,
}

impl HubSettings {
    /// By the environment variables that Hugging Face's own client reads.
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> HubSettings {
        let text = |name: &str| variable(name).filter(|value| !value.is_empty());
        let path = |name: &str| text(name).map(PathBuf::from);
        let caches = || path("XDG_CACHE_HOME").or_else(|| Some(path("HOME")?.join(".cache")));
        let home = path("HF_HOME").or_else(|| Some(caches()?.join("huggingface")));
        let is_on = |value: String| ["1", "on", "yes", "true"].contains(&value.to_lowercase().as_str());
        HubSettings {
            endpoint: text("HF_ENDPOINT").as_deref().unwrap_or("https://huggingface.co").trim_end_matches('/').into(),
            cache: path("HF_HUB_CACHE").or_else(|| Some(home.as_ref()?.join("hub"))),
            token: text("HF_TOKEN"),
            token_file: path("HF_TOKEN_PATH").or_else(|| Some(home.as_ref()?.join("token"))),
            is_offline: text("HF_HUB_OFFLINE").is_some_and(is_on),
        }
    }
}

/// Without the secrets.
impl std::fmt::Debug for Source {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Source::Hub { repository, revision } => write!(out, "{repository}@{revision}"),
            Source::Folder(path) => path.fmt(out),
            Source::Endpoint { model, .. } => write!(out, "{model} of an endpoint"),
        }
    }
}

/// Without the token.
impl std::fmt::Debug for HubSettings {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("HubSettings").field("cache", &self.cache).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_variable_names_the_cache() {
        let all = [("HF_HUB_CACHE", "/a"), ("HF_HOME", "/b"), ("XDG_CACHE_HOME", "/c"), ("HOME", "/d")];
        let want = [Some("/a"), Some("/b/hub"), Some("/c/huggingface/hub"), Some("/d/.cache/huggingface/hub"), None];
        for (unset, want) in want.into_iter().enumerate() {
            let variable = |name: &str| all[unset..].iter().find(|one| one.0 == name).map(|one| one.1.to_owned());
            assert_eq!(HubSettings::from_variables(variable).cache, want.map(PathBuf::from));
        }
    }
}
