//! The configured models, by their names.

use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};

use lru::LruCache;
use parking_lot::Mutex;
use reqwest::Client;

use crate::commits::Commits;
use crate::conventions::{self, Convention};
use crate::endpoint::Endpoint;
use crate::hub::Repository;
use crate::item::{Item, Output};
use crate::local::LocalModel;
use crate::workers::Workers;
use crate::{Error, HubSettings, LoadError, ModelSettings, Settings, Source};

/// Longer queries are seldom repeated, and are not kept.
const CACHED_TEXT_BYTES_MAX: usize = 1_024;
/// A text is cut to so many bytes for each token that the model takes: the tokenizer would read all of it.
const BYTES_PER_TOKEN_MAX: usize = 64;
/// The limits of a request to count tokens. Tokenizing one text cannot be interrupted.
const COUNTED_TEXTS_MAX: usize = 1_000;
const COUNTED_TEXT_BYTES_MAX: usize = 1 << 20;
/// How far the threads of queries, and of what is stored, are below searches.
const NICENESS: [i32; 2] = [3, 15];
/// Shows whether a model works, and the size of its vectors.
const PROBE: &str = "a";

/// What a vector is computed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// To search by.
    Search,
    /// To store with a point.
    Store,
}

/// What a vector is computed of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Only its beginning counts, if it is longer than the model takes.
    Text(String),
    /// A file in Base64.
    Image(String),
}

/// What a model does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Embeds texts.
    Text,
    /// Embeds images.
    Image,
    /// Scores how well a passage answers a query.
    Reranker,
}

/// What callers need to know of a model.
#[derive(Clone, Debug)]
pub struct Description {
    /// As the settings spell it.
    pub name: String,
    /// What it does.
    pub kind: Kind,
    /// Of its vectors. `None`: it makes none, or its endpoint has not answered yet.
    pub size: Option<usize>,
    /// Of a text, if it is known.
    pub tokens_max: Option<usize>,
    /// See [`Models::has_convention`].
    pub has_convention: bool,
    /// Why its size is not known.
    pub error: Option<Error>,
}

/// Vectors in the order of their inputs.
#[derive(Debug, Default)]
pub struct Embeddings {
    /// One for each input.
    pub vectors: Vec<Vec<f32>>,
    /// Of all inputs that were not in the cache.
    pub tokens: u64,
}

/// Scores in the order of their passages.
#[derive(Debug)]
pub struct Scores {
    /// Logits: the larger, the better.
    pub scores: Vec<f32>,
    /// Of all pairs.
    pub tokens: u64,
}

/// All models of a server. By default there are none.
#[derive(Default)]
pub struct Models {
    all: Vec<Model>,
}

struct Model {
    name: String,
    kind: Kind,
    size: OnceLock<usize>,
    /// By [`Purpose`].
    prefixes: [String; 2],
    /// It takes the place of the prefixes, which are then empty, for the callers that ask for it.
    convention: Option<Convention>,
    /// The vectors of recent queries.
    cache: Option<Mutex<LruCache<CachedQuery, Vec<f32>>>>,
    backend: Backend,
}

/// A text, and whether it follows the model's convention.
type CachedQuery = (String, bool);

enum Backend {
    /// With the workers of all local models, by [`Purpose`].
    Local(Arc<LocalModel>, Arc<[Workers; 2]>),
    Endpoint(Box<Endpoint>),
}

impl Models {
    /// Fetches and loads the models. Endpoints are not called: one that is down keeps no server from starting.
    pub async fn load(settings: &Settings, http: &Client) -> Result<Models, LoadError> {
        let start = |name, purpose: Purpose| {
            Workers::start(name, settings.threads, settings.queue_max, NICENESS[purpose as usize])
        };
        let workers = Arc::new([start("search", Purpose::Search)?, start("store", Purpose::Store)?]);
        let recorded = Commits::read(&settings.commits_file)?;
        let (mut all, mut commits) = (Vec::new(), recorded.clone());
        for one in &settings.models {
            match Model::load(one, settings, http, &workers, &mut commits).await {
                Ok(model) => all.push(model),
                Err(why) if one.is_optional => {
                    tracing::warn!(model = one.name, why, "starting without a remembered model")
                }
                Err(why) => return Err(LoadError::Model { name: one.name.clone(), why }),
            }
        }
        // A server must be able to start on a full disk.
        if commits != recorded
            && let Err(error) = commits.write(&settings.commits_file)
        {
            tracing::warn!(%error, "cannot record the commits of the models; the next start tries again");
        }
        Ok(Models { all })
    }

    /// As the settings spell them.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|model| model.name.as_str())
    }

    /// What a model does.
    pub fn kind(&self, name: &str) -> Result<Kind, Error> {
        self.named(name).map(|model| model.kind)
    }

    /// Whether the model is known to expect prefixes or parameters that it gets only if [`Models::embed`] is asked to add them. Vectors
    /// that earlier versions have computed lack them.
    pub fn has_convention(&self, name: &str) -> bool {
        self.named(name).is_ok_and(|model| model.convention.is_some())
    }

    /// All models. An endpoint that has not answered yet is asked for one vector, to learn its size.
    pub async fn describe(&self) -> Vec<Description> {
        let described = self.all.iter().map(|model| async {
            let is_unknown = model.kind == Kind::Text && model.size.get().is_none();
            let error = if is_unknown { model.probe().await.err() } else { None };
            let (name, size, tokens_max) = (model.name.clone(), model.size.get().copied(), model.backend.tokens_max());
            Description { name, kind: model.kind, size, tokens_max, has_convention: model.convention.is_some(), error }
        });
        futures::future::join_all(described.collect::<Vec<_>>()).await
    }

    /// The vectors of the inputs. Cancel safe: what has not begun is not computed.
    pub async fn embed(
        &self,
        name: &str,
        purpose: Purpose,
        follows_convention: bool,
        inputs: Vec<Input>,
    ) -> Result<Embeddings, Error> {
        let model = self.named(name)?;
        let Some(cache) = model.cache.as_ref().filter(|_| purpose == Purpose::Search) else {
            return model.compute(purpose, follows_convention, inputs).await;
        };
        let key = |input: &Input| match input {
            Input::Text(text) if text.len() <= CACHED_TEXT_BYTES_MAX => Some((text.clone(), follows_convention)),
            Input::Text(_) | Input::Image(_) => None,
        };
        let keys: Vec<Option<CachedQuery>> = inputs.iter().map(key).collect();
        let known: Vec<Option<Vec<f32>>> = keys.iter().map(|key| cache.lock().get(key.as_ref()?).cloned()).collect();
        model.count("quiver_inference_cache_hits_total", known.iter().flatten().count() as u64);
        let unknown = inputs.into_iter().zip(&known).filter(|(_, known)| known.is_none()).map(|(input, _)| input);
        let Embeddings { vectors, tokens } = model.compute(purpose, follows_convention, unknown.collect()).await?;
        let mut computed = vectors.into_iter();
        let vector = |(key, known): (Option<CachedQuery>, Option<Vec<f32>>)| {
            let keep = |vector: &Vec<f32>| drop(key.map(|key| cache.lock().put(key, vector.clone())));
            known.or_else(|| computed.next().inspect(keep))
        };
        Ok(Embeddings { vectors: keys.into_iter().zip(known).filter_map(vector).collect(), tokens })
    }

    /// How well each passage answers the query. Cancel safe, as [`Models::embed`].
    pub async fn rerank(&self, name: &str, query: &str, passages: &[&str]) -> Result<Scores, Error> {
        self.named(name)?.score(query, passages).await
    }

    /// The number of tokens in each text as a stored passage, before truncation and including the prefix and special tokens.
    /// Cancel safe, as [`Models::embed`].
    pub async fn count_tokens(&self, name: &str, texts: Vec<String>) -> Result<Vec<usize>, Error> {
        let model = self.named(name)?;
        let (Kind::Text | Kind::Reranker, Backend::Local(local, workers)) = (model.kind, &model.backend) else {
            return Err(Error::no_tokenizer(&model.name));
        };
        if texts.len() > COUNTED_TEXTS_MAX || texts.iter().any(|text| text.len() > COUNTED_TEXT_BYTES_MAX) {
            return Err(Error::Input(format!(
                "one request can count at most {COUNTED_TEXTS_MAX} texts of up to {COUNTED_TEXT_BYTES_MAX} bytes each"
            )));
        }
        let prefix = model.prefix(Purpose::Store, true);
        let items = texts.into_iter().map(|text| Item::Count(format!("{prefix}{text}")));
        let outputs = workers[Purpose::Store as usize].run(local, items.collect()).await?;
        Ok(outputs.iter().map(|output| output.tokens).collect())
    }

    fn named(&self, name: &str) -> Result<&Model, Error> {
        let found = self.all.iter().find(|model| model.name.eq_ignore_ascii_case(name));
        found.ok_or_else(|| Error::UnknownModel(name.to_owned()))
    }
}

impl std::fmt::Debug for Models {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_list().entries(self.names()).finish()
    }
}

impl Backend {
    async fn load(
        settings: &ModelSettings,
        hub: &HubSettings,
        http: &Client,
        workers: &Arc<[Workers; 2]>,
        commits: &mut Commits,
    ) -> Result<Backend, String> {
        let ModelSettings { is_quantized, dimensions, .. } = *settings;
        let folder = match &settings.source {
            Source::Endpoint { url, model, api_key, rerank_api } => {
                let names = (settings.name.clone(), model.clone());
                let endpoint = Endpoint::new(http.clone(), names, (url, *rerank_api), api_key.clone(), dimensions)?;
                return Ok(Backend::Endpoint(Box::new(endpoint)));
            }
            Source::Hub { repository, revision } => {
                let commit = commits.entry(repository, revision);
                let mut repository = Repository::new(http, hub, repository, is_quantized)?;
                *commit = repository.provide(commit).await?;
                tracing::info!(model = settings.name, %commit, "loading a model");
                repository.snapshot(commit)
            }
            Source::Folder(folder) => folder.clone(),
        };
        let loaded = tokio::task::spawn_blocking(move || LocalModel::load(&folder, is_quantized, dimensions)).await;
        Ok(Backend::Local(Arc::new(loaded.map_err(|error| error.to_string())??), Arc::clone(workers)))
    }

    fn local(&self) -> Option<&LocalModel> {
        if let Backend::Local(model, _) = self { Some(model) } else { None }
    }

    fn tokens_max(&self) -> Option<usize> {
        self.local()?.tokens_max()
    }
}

impl Model {
    async fn load(
        own: &ModelSettings,
        settings: &Settings,
        http: &Client,
        workers: &Arc<[Workers; 2]>,
        commits: &mut Commits,
    ) -> Result<Model, String> {
        let backend = Backend::load(own, &settings.hub, http, workers, commits).await?;
        let model = Model::new(own, backend, settings.cached_queries);
        model.check().await.map_err(|error| error.to_string())?;
        if let (Some(wanted), Some(&size)) = (own.dimensions, model.size.get())
            && size < wanted
        {
            return Err(format!("`dimensions` is {wanted}, but its vectors have only {size}"));
        }
        tracing::info!(model = own.name, kind = ?model.kind, size = model.size.get(), "serving a model");
        Ok(model)
    }

    fn new(settings: &ModelSettings, backend: Backend, cached_queries: usize) -> Model {
        let kind = match &backend {
            Backend::Local(model, _) => model.kind(),
            Backend::Endpoint(endpoint) => endpoint.rerank_api.map_or(Kind::Text, |_| Kind::Reranker),
        };
        let size = backend.local().and_then(LocalModel::size).map(OnceLock::from).unwrap_or_default();
        // The E5 models need prefixes, and say so only in prose.
        let is_e5 = matches!(&settings.source, Source::Hub { repository, .. }
            if repository.starts_with("intfloat/") && repository.contains("e5-") && !repository.contains("instruct"));
        let prefix = |given: &Option<String>, purpose: Purpose| {
            let own = || backend.local()?.prompt(purpose);
            given.as_deref().or_else(own).or(is_e5.then_some(conventions::E5[purpose as usize])).map(str::to_owned)
        };
        let prefixes =
            [prefix(&settings.query_prefix, Purpose::Search), prefix(&settings.passage_prefix, Purpose::Store)];
        let convention = (kind == Kind::Text && prefixes == [None, None]).then(|| conventions::of(settings)).flatten();
        let cache = NonZeroUsize::new(cached_queries).map(|count| Mutex::new(LruCache::sparse(count)));
        let prefixes = prefixes.map(Option::unwrap_or_default);
        Model { name: settings.name.clone(), kind, size, prefixes, convention, cache, backend }
    }

    fn prefix(&self, purpose: Purpose, follows_convention: bool) -> &str {
        match self.convention {
            Some(Convention::Prefixes(prefixes)) if follows_convention => prefixes[purpose as usize],
            _ => &self.prefixes[purpose as usize],
        }
    }

    async fn probe(&self) -> Result<(), Error> {
        self.compute(Purpose::Search, true, vec![Input::Text(PROBE.to_owned())]).await.map(drop)
    }

    /// Runs a local model of texts once, so that files that do not fit together fail the start and not a request.
    async fn check(&self) -> Result<(), Error> {
        match self.backend.local().map(LocalModel::kind) {
            Some(Kind::Reranker) => self.score(PROBE, &[PROBE]).await.map(drop),
            Some(Kind::Text) => self.probe().await,
            Some(Kind::Image) | None => Ok(()),
        }
    }

    async fn compute(
        &self,
        purpose: Purpose,
        follows_convention: bool,
        inputs: Vec<Input>,
    ) -> Result<Embeddings, Error> {
        if inputs.is_empty() {
            return Ok(Embeddings::default());
        }
        let prefix = self.prefix(purpose, follows_convention);
        let parameter = match self.convention {
            Some(Convention::Parameter(name, values)) if follows_convention => Some((name, values[purpose as usize])),
            _ => None,
        };
        let content = |input| match (self.kind, input) {
            (Kind::Text, Input::Text(text)) => Ok(format!("{prefix}{}", self.beginning(&text))),
            (Kind::Image, Input::Image(image)) => Ok(image),
            _ => Err(self.unfit()),
        };
        let contents: Vec<String> = inputs.into_iter().map(content).collect::<Result<_, _>>()?;
        let embeddings = match &self.backend {
            Backend::Endpoint(endpoint) => endpoint.embed(purpose, &contents, parameter).await?,
            Backend::Local(model, workers) => {
                let items = contents.into_iter().map(|content| match self.kind {
                    Kind::Image => Item::Image(content),
                    Kind::Text | Kind::Reranker => Item::Text { text: content, prefix_bytes: prefix.len() },
                });
                let outputs = workers[purpose as usize].run(model, items.collect()).await?;
                Embeddings { tokens: tokens(&outputs), vectors: outputs.into_iter().map(|one| one.values).collect() }
            }
        };
        if let Some(first) = embeddings.vectors.first() {
            self.size.get_or_init(|| first.len());
        }
        self.record(embeddings.vectors.len(), embeddings.tokens);
        Ok(embeddings)
    }

    async fn score(&self, query: &str, passages: &[&str]) -> Result<Scores, Error> {
        let (model, workers) = match (self.kind, &self.backend) {
            (Kind::Reranker, Backend::Local(model, workers)) => (model, workers),
            (Kind::Reranker, Backend::Endpoint(endpoint)) => {
                let scores = endpoint.rerank(query, passages).await?;
                self.record(passages.len(), scores.tokens);
                return Ok(scores);
            }
            _ => return Err(self.unfit()),
        };
        let query = Arc::<str>::from(self.beginning(query));
        let pairs = passages.iter().map(|passage| Item::Pair(Arc::clone(&query), self.beginning(passage).to_owned()));
        let outputs = workers[Purpose::Search as usize].run(model, pairs.collect()).await?;
        let score = |output: &Output| match output.values[..] {
            [score] => Ok(score),
            _ => Err(Error::Failed(format!("it has {} labels, and a reranker has one", output.values.len()))),
        };
        self.record(outputs.len(), tokens(&outputs));
        Ok(Scores { scores: outputs.iter().map(score).collect::<Result<_, _>>()?, tokens: tokens(&outputs) })
    }

    /// The part of a text that can matter.
    fn beginning<'a>(&self, text: &'a str) -> &'a str {
        let bytes = self.backend.tokens_max().map_or(usize::MAX, |tokens| tokens.saturating_mul(BYTES_PER_TOKEN_MAX));
        &text[..text.floor_char_boundary(bytes)]
    }

    fn unfit(&self) -> Error {
        let does = match self.kind {
            Kind::Text => "embeds texts only",
            Kind::Image => "embeds images only",
            Kind::Reranker => "does not produce vectors; it reranks the results of a query's prefetches",
        };
        Error::Input(format!("the model `{}` {does}", self.name))
    }

    fn record(&self, inputs: usize, tokens: u64) {
        self.count("quiver_inference_inputs_total", inputs as u64);
        self.count("quiver_inference_tokens_total", tokens);
    }

    fn count(&self, metric: &'static str, count: u64) {
        metrics::counter!(metric, "model" => self.name.clone()).increment(count);
    }
}

fn tokens(outputs: &[Output]) -> u64 {
    outputs.iter().map(|output| output.tokens as u64).sum()
}
