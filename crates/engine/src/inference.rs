//! Computes the vectors that a request has texts or images for, before anything else looks at them (docs/inference.md).
//!
//! Only the node that gets a request does: logs and other nodes get numbers, so replicas need not agree on models.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use quiver_cluster::Collection;
use quiver_inference::{self as models, Description, Embeddings, Kind, Purpose};
use quiver_model::inference::{Inference, Input, is_bm25};
use quiver_model::{CollectionConfig, NamedVectors, PointOp, Vector};
use quiver_runtime::task;
use quiver_text::WordSearch;
use serde_json::{Map, Value};

use crate::explain::{Outline, Stage};
use crate::seen::TraceRecorder;
use crate::{Engine, Error, with_deadline};

/// The member of a collection's `metadata` that has the model of each vector. All clients can set that, and snapshots keep it.
const MODELS_KEY: &str = "inference_models";
/// The member that has the default options of the texts for each BM25 vector.
const OPTIONS_KEY: &str = "inference_options";

/// A vector that is still to be computed, with its name.
pub(crate) type Pending<'a> = (&'a str, &'a mut Vector);

/// The vectors that the collection names a model for, with it.
pub(crate) fn vector_models(config: &CollectionConfig) -> impl Iterator<Item = (&str, &str)> {
    let all = config.metadata.as_ref().and_then(|metadata| metadata.0.get(MODELS_KEY)?.as_object());
    let all = all.into_iter().flatten().filter_map(|(name, model)| Some((name.as_str(), model.as_str()?)));
    all.filter(|(name, _)| config.vectors.by_name.contains_key(*name) || config.sparse_vector(name).is_some())
}

pub(crate) fn model_of<'a>(config: &'a CollectionConfig, vector: &str) -> Option<&'a str> {
    vector_models(config).find(|(name, _)| *name == vector).map(|(_, model)| model)
}

/// The default options of all vectors.
pub(crate) fn collection_options(config: &CollectionConfig) -> Option<&Value> {
    config.metadata.as_ref()?.0.get(OPTIONS_KEY)
}

/// The options of a text for a vector: its own, and the collection's for those that it does not set.
pub(crate) fn options_for(config: &CollectionConfig, vector: &str, own: &Map<String, Value>) -> Map<String, Value> {
    let defaults = collection_options(config).and_then(|all| all.get(vector)?.as_object()).into_iter().flatten();
    defaults.chain(own).filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.clone(), value.clone())).collect()
}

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
        let collection = with_deadline(deadline, "waiting for the collection", self.collection_now(collection)).await?;
        let of_texts = self.vectors_of_texts(&collection.config);
        let mut pending = Vec::new();
        for vectors in ops.iter_mut().flat_map(PointOp::vectors_mut) {
            spread(vectors, &of_texts);
            let all = vectors.iter_mut().map(|(name, vector)| (name.as_str(), vector));
            pending.extend(all.filter(|(_, vector)| vector.is_pending()));
        }
        let (trace, collections) = (TraceRecorder::current(), std::slice::from_ref(&collection));
        let of_bm25 = self.infer(&trace, collections, pending, Purpose::Store, deadline).await?;
        weigh_documents(trace, collection, of_bm25).await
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
        let mut by_model: BTreeMap<String, (Vec<Input>, Vec<&mut Vector>)> = BTreeMap::new();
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
            let (inputs, places) = by_model.entry(std::mem::take(model)).or_default();
            inputs.push(std::mem::replace(input, Input::Other));
            places.push(vector);
        }
        for (model, (inputs, places)) in by_model {
            let _stage = trace.begin_stage(|| {
                let outline = Outline { limit: Some(inputs.len()), ..Outline::default() };
                Stage { what: "embedding", outline, ..Stage::default() }
            });
            let (vectors, tokens) = with_deadline(deadline, "embedding", self.embed(&model, purpose, inputs)).await?;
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
    async fn embed(&self, model: &str, purpose: Purpose, inputs: Vec<Input>) -> Result<(Vec<Vector>, u64), Error> {
        self.shared.models.kind(model).map_err(|error| self.model_error(error))?;
        let input = |input| match input {
            Input::Text(text) => Ok(models::Input::Text(text)),
            Input::Image(image) => Ok(models::Input::Image(image)),
            Input::Other => Err(wrong_input("a model takes a `text`, or an `image` in Base64".to_owned())),
        };
        let inputs = inputs.into_iter().map(input).collect::<Result<_, _>>()?;
        let Embeddings { vectors, tokens } =
            self.shared.models.embed(model, purpose, inputs).await.map_err(Error::Model)?;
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

/// Gives a point's text that names neither a vector nor a model to each of these vectors.
fn spread(vectors: &mut NamedVectors, names: &[String]) {
    let is_bare = matches!(vectors.get(""), Some(Vector::Pending(inference)) if inference.is_bare());
    if is_bare
        && !names.is_empty()
        && let Some(text) = vectors.remove("")
    {
        names.iter().for_each(|name| _ = vectors.entry(name.clone()).or_insert_with(|| text.clone()));
    }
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
            _ => WordSearch::new(&options_for(&collection.config, &name, &options)).map_err(wrong_input)?,
        };
        let (weights, tokens) = search.bm25.weigh_document(bm25_text(&input)?);
        trace.note_tokens(&model, tokens as u64);
        recent.insert(name, (options, search));
        Ok(Vector::Sparse(weights))
    };
    let weighed = task::spawn_blocking(move || texts.into_iter().map(weigh).collect::<Result<Vec<_>, Error>>()).await;
    let weighed = weighed.map_err(|stopped| Error::Model(models::Error::Failed(stopped.to_string())))??;
    pending.into_iter().zip(weighed).for_each(|((_, place), vector)| *place = vector);
    Ok(())
}
