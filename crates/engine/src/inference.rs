//! Computes the vectors that a request has texts or images for, before anything else looks at them (docs/inference.md).
//!
//! Only the node that gets a request does: logs and other nodes get numbers, so replicas need not agree on models.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use quiver_cluster::Collection;
use quiver_inference::{self as models, Description, Embeddings, Kind, Purpose};
use quiver_model::inference::{Inference, Input, is_bm25};
use quiver_model::stop::{Stop, Stopped};
use quiver_model::{CollectionConfig, NamedVectors, PointOp, Vector};
use quiver_runtime::task;
use quiver_text::WordSearch;
use serde_json::{Map, Value};

use crate::explain::{Outline, Stage};
use crate::seen::TraceRecorder;
use crate::vector_models::{
    MODELS_KEY, PREFIXES_KEY, has_prefixes, has_vector, model_of, options_for, standbys, vector_models,
};
use crate::{Engine, Error, with_deadline};

/// The inputs for one model, and the places of their vectors.
type Batch<'a> = (Vec<Input>, Vec<&'a mut Vector>);

/// A vector that is still to be computed, with its name.
pub(crate) type Pending<'a> = (&'a str, &'a mut Vector);

impl Engine {
    /// The configured models.
    pub async fn models(&self) -> Vec<Description> {
        self.shared.models.describe().await
    }

    /// The vectors that a text is for if it names neither a vector nor a model: all that have a model of texts.
    pub(crate) fn vectors_of_texts(&self, config: &CollectionConfig) -> Vec<String> {
        let of_texts = vector_models(config).filter(|(_, model)| self.shared.models.kind(model) != Ok(Kind::Image));
        of_texts.map(|(name, _)| name.to_owned()).collect()
    }

    /// Computes the vectors of the points that the changes bring.
    pub(crate) async fn infer_points(
        &self,
        collection: &str,
        ops: &mut [PointOp],
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let current = || with_deadline(deadline, "waiting for the collection", self.collection_now(collection));
        let collection = current().await?;
        let of_texts = self.vectors_of_texts(&collection.config);
        let mut points: Vec<&mut NamedVectors> = ops.iter_mut().flat_map(PointOp::vectors_mut).collect();
        let mut on_standby: BTreeMap<&str, Vec<(usize, Vector)>> = BTreeMap::new();
        for (at, vectors) in points.iter_mut().enumerate() {
            let plain = spread(vectors, &of_texts);
            for (name, text) in standby_texts(&collection.config, vectors, plain) {
                on_standby.entry(name).or_default().push((at, text));
            }
        }
        let all =
            points.iter_mut().flat_map(|vectors| vectors.iter_mut()).map(|(name, vector)| (name.as_str(), vector));
        self.infer_stored(&collection, all.filter(|(_, vector)| vector.is_pending()).collect(), deadline).await?;
        for (name, texts) in &mut on_standby {
            // No search needs these vectors, so they must not fail the write or use up its time.
            let halfway = deadline.map(|end| end - end.saturating_duration_since(Instant::now()) / 2);
            let pending = texts.iter_mut().map(|(_, text)| (*name, text)).collect();
            if let Err(error) = self.infer_stored(&collection, pending, halfway).await {
                texts.clear();
                self.warn(format!(
                    "the standby vector `{name}` was not computed: {error}; `quiver embed` completes it, or drops it"
                ));
            }
        }
        if !on_standby.is_empty() {
            // A vector may have been dropped while the models were running.
            let now = current().await?;
            for (name, texts) in on_standby.into_iter().filter(|(name, _)| has_vector(&now.config, name)) {
                texts.into_iter().for_each(|(at, vector)| _ = points[at].insert(name.to_owned(), vector));
            }
        }
        Ok(())
    }

    async fn infer_stored(
        &self,
        collection: &Arc<Collection>,
        pending: Vec<Pending<'_>>,
        deadline: Option<Instant>,
    ) -> Result<(), Error> {
        let trace = TraceRecorder::current();
        let of_bm25 = self.infer(&trace, std::slice::from_ref(collection), pending, Purpose::Store, deadline).await?;
        weigh_documents(trace, Arc::clone(collection), of_bm25).await
    }

    /// Makes the vectors of a new collection follow the conventions of their models, unless its metadata decides that. A null there
    /// stands for the absent member of an earlier collection that is being copied.
    pub fn choose_prefixes(&self, config: &mut CollectionConfig) {
        let with_convention = vector_models(config).filter(|(_, model)| self.shared.models.has_convention(model));
        let names: Vec<Value> = with_convention.map(|(name, _)| name.into()).collect();
        let Some(metadata) = &mut config.metadata else { return };
        match metadata.0.get(PREFIXES_KEY) {
            Some(Value::Null) => _ = metadata.0.remove(PREFIXES_KEY),
            None if !names.is_empty() => _ = metadata.0.insert(PREFIXES_KEY.to_owned(), names.into()),
            _ => {}
        }
    }

    /// Replaces each by its numbers. They are for all of `collections`. Texts for BM25 only get the name of their model, and are
    /// returned.
    pub(crate) async fn infer<'a>(
        &self,
        trace: &TraceRecorder,
        collections: &[Arc<Collection>],
        pending: Vec<Pending<'a>>,
        purpose: Purpose,
        deadline: Option<Instant>,
    ) -> Result<Vec<Pending<'a>>, Error> {
        let mut by_model: BTreeMap<(String, bool), Batch<'_>> = BTreeMap::new();
        let mut of_bm25 = Vec::new();
        for (name, vector) in pending {
            let Vector::Pending(inference) = vector else { continue };
            let Inference { input, model, options } = &mut **inference;
            if model.is_empty() {
                // The collection alone decides how such a text is tokenized.
                options.retain(|key, _| key == "fuzzy");
            }
            if !is_bm25(model) {
                *model = collections
                    .iter()
                    .try_fold(std::mem::take(model), |model, one| chosen(&one.config, name, model))?;
            }
            if is_bm25(model) {
                of_bm25.push((name, vector));
                continue;
            }
            let is_prefixed = collections.iter().all(|one| has_prefixes(&one.config, name));
            let (inputs, places) = by_model.entry((std::mem::take(model), is_prefixed)).or_default();
            inputs.push(std::mem::replace(input, Input::Other));
            places.push(vector);
        }
        for ((model, is_prefixed), (inputs, places)) in by_model {
            if !is_prefixed && self.shared.models.has_convention(&model) {
                self.warn(format!(
                    "the model `{model}` expects queries and passages to be marked, but this vector is not in \
                     `metadata.{PREFIXES_KEY}`, so it finds less; `quiver embed COLLECTION --model {model}` corrects that"
                ));
            }
            let _stage = trace.begin_stage(|| {
                let outline = Outline { limit: Some(inputs.len()), ..Outline::default() };
                Stage { what: "embedding", outline, ..Stage::default() }
            });
            let embedding = self.embed(&model, purpose, is_prefixed, inputs);
            let (vectors, tokens) = with_deadline(deadline, "embedding", embedding).await?;
            places.into_iter().zip(vectors).for_each(|(place, vector)| *place = vector);
            trace.note_tokens(&model, tokens);
        }
        Ok(of_bm25)
    }

    /// Fails if no model can compute this vector.
    pub(crate) fn check_model(&self, config: &CollectionConfig, name: &str, vector: &Vector) -> Result<(), Error> {
        let model = match vector {
            Vector::Pending(inference) if !is_bm25(&inference.model) => chosen(config, name, inference.model.clone())?,
            _ => return Ok(()),
        };
        if !is_bm25(&model) {
            self.shared.models.kind(&model).map_err(|error| self.model_error(error))?;
        }
        Ok(())
    }

    /// The vectors, and the number of tokens.
    async fn embed(
        &self,
        model: &str,
        purpose: Purpose,
        is_prefixed: bool,
        inputs: Vec<Input>,
    ) -> Result<(Vec<Vector>, u64), Error> {
        self.shared.models.kind(model).map_err(|error| self.model_error(error))?;
        let input = |input| match input {
            Input::Text(text) => Ok(models::Input::Text(text)),
            Input::Image(image) => Ok(models::Input::Image(image)),
            Input::Other => Err(wrong_input("a model takes a `text`, or an `image` in Base64".to_owned())),
        };
        let inputs = inputs.into_iter().map(input).collect::<Result<_, _>>()?;
        let Embeddings { vectors, tokens } =
            self.shared.models.embed(model, purpose, is_prefixed, inputs).await.map_err(Error::Model)?;
        Ok((vectors.into_iter().map(Vector::Dense).collect(), tokens))
    }

    /// With the models that there are, if one is unknown.
    fn model_error(&self, error: models::Error) -> Error {
        let models::Error::UnknownModel(name) = error else { return Error::Model(error) };
        Error::ModelUnknown { name, known: self.shared.models.names().map(str::to_owned).collect() }
    }
}

pub(crate) fn wrong_input(why: String) -> Error {
    Error::Model(models::Error::Input(why))
}

/// Gives a point's text that names neither a vector nor a model to each of these vectors, and returns it.
fn spread(vectors: &mut NamedVectors, names: &[String]) -> Option<Vector> {
    let is_bare = matches!(vectors.get(""), Some(Vector::Pending(inference)) if inference.is_bare());
    let text = (is_bare && !names.is_empty()).then(|| vectors.remove("")).flatten()?;
    names.iter().for_each(|name| _ = vectors.entry(name.clone()).or_insert_with(|| text.clone()));
    Some(text)
}

/// Returns the texts of a point for the standby vectors that it lacks. A text for a replaced vector moves to the successor.
fn standby_texts<'a>(
    config: &'a CollectionConfig,
    vectors: &mut NamedVectors,
    plain: Option<Vector>,
) -> Vec<(&'a str, Vector)> {
    let text_of = |vectors: &NamedVectors, name: &str| match vectors.get(name)? {
        Vector::Pending(inference) if let Input::Text(text) = &inference.input => {
            Some(Vector::Pending(Box::new(Inference::bare(text.clone()))))
        }
        _ => None,
    };
    let mut own = BTreeMap::new();
    for standby in standbys(config) {
        if let Some((successor, text)) = standby.replaced_by.zip(text_of(vectors, standby.name)) {
            vectors.entry(successor.to_owned()).or_insert_with(|| text.clone());
            // The options of a BM25 text must stay, but a model's name may already be that of the successor.
            let given = vectors.remove(standby.name).filter(|_| config.sparse_vector(standby.name).is_some());
            match standby.replaces {
                // It is being completed to be searched again, so the failure of its model must not go unnoticed.
                Some(_) if has_vector(config, standby.name) => {
                    vectors.insert(standby.name.to_owned(), given.unwrap_or(text))
                }
                _ => own.insert(standby.name, given.unwrap_or(text)),
            };
        }
    }
    let lacking = standbys(config).filter(|one| has_vector(config, one.name) && !vectors.contains_key(one.name));
    let with_text = lacking.filter_map(|standby| {
        let of_partner = || text_of(vectors, standby.replaces.or(standby.replaced_by)?);
        Some((standby.name, own.remove(standby.name).or_else(of_partner).or_else(|| plain.clone())?))
    });
    with_text.collect()
}

/// The model for a vector, of the collection's and the request's. Vectors of different models cannot be compared.
fn chosen(config: &CollectionConfig, vector: &str, named: String) -> Result<String, Error> {
    match model_of(config, vector) {
        Some(own) if named.is_empty() => Ok(own.to_owned()),
        Some(own) if !own.eq_ignore_ascii_case(&named) => {
            Err(wrong_input(format!("vector {vector:?} is computed by the model `{own}`, not by `{named}`")))
        }
        None if named.is_empty() => Err(wrong_input(format!(
            "vector {vector:?} is a text, and has no model: name one beside the text, or in `metadata.{MODELS_KEY}` of the collection"
        ))),
        _ => Ok(named),
    }
}

pub(crate) fn bm25_text(input: &Input) -> Result<&str, Error> {
    match input {
        Input::Text(text) => Ok(text),
        Input::Image(_) | Input::Other => Err(wrong_input("the model `qdrant/bm25` takes texts only".to_owned())),
    }
}

/// Prepares the options of BM25, if the request has the memory for their stopwords.
pub(crate) fn word_search(options: &Map<String, Value>) -> Result<WordSearch, Error> {
    /// The options are converted twice, and the words then get a hash table.
    const COPIES: usize = 4;
    const WORD_BYTES: usize = 64;
    let lists = options.get("stopwords").and_then(Value::as_object).into_iter().flat_map(Map::values);
    let words = lists.filter_map(Value::as_array).flatten().filter_map(Value::as_str);
    match words.map(|word| COPIES * (WORD_BYTES + word.len())).sum::<usize>() {
        0 => quiver_meter::poll()?,
        bytes => quiver_meter::check_room_for(bytes as u64)?,
    }
    WordSearch::new(options).map_err(wrong_input)
}

/// Runs work that stops only if the request holds too much memory.
pub(crate) fn within_budget<T: Default>(work: impl FnOnce(&Stop) -> Result<T, Stopped>) -> Result<T, Error> {
    work(&Stop::of_request()).or_else(|Stopped| Ok(quiver_meter::check().map(|()| T::default())?))
}

/// Replaces the texts of points by their BM25 weights.
async fn weigh_documents(
    trace: TraceRecorder,
    collection: Arc<Collection>,
    mut pending: Vec<Pending<'_>>,
) -> Result<(), Error> {
    let take =
        |(name, vector): &mut Pending<'_>| ((*name).to_owned(), std::mem::replace(*vector, Vector::Dense(Vec::new())));
    let texts: Vec<(String, Vector)> = pending.iter_mut().map(take).collect();
    // The texts for one vector nearly always have the same options.
    let mut recent: BTreeMap<String, (Map<String, Value>, WordSearch)> = BTreeMap::new();
    let weigh = move |(name, vector): (String, Vector)| {
        let Vector::Pending(inference) = vector else { return Ok(vector) };
        let Inference { input, model, options } = *inference;
        let search = match recent.remove(&name) {
            Some((known, search)) if known == options => search,
            _ => word_search(&options_for(&collection.config, &name, &options))?,
        };
        let text = bm25_text(&input)?;
        let (weights, tokens) = within_budget(|stop| search.bm25.weigh_document_until(text, stop))?;
        trace.note_tokens(&model, tokens as u64);
        recent.insert(name, (options, search));
        Ok(Vector::Sparse(weights))
    };
    let weigh_all = move || texts.into_iter().map(weigh).collect::<Result<Vec<_>, Error>>();
    let weighed = task::spawn_blocking(quiver_meter::carried(weigh_all)).await;
    let weighed = weighed.map_err(|stopped| Error::Model(models::Error::Failed(stopped.to_string())))??;
    pending.into_iter().zip(weighed).for_each(|((_, place), vector)| *place = vector);
    Ok(())
}
