//! The collection of an import: creates it for the first points, and says which vectors a point gets.

use std::collections::BTreeMap;
use std::{fs, io};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::Flags;
use super::draft::Draft;
use super::files::File;
use super::format::Format;
use super::input::{Input, Stop};
use crate::client::Client;
use crate::export::settings::{self, Settings};
use crate::{Failure, matrices};

const BM25: &str = "qdrant/bm25";
/// Of a usual passage, without stopwords. BM25's own 256 finds less: docs/measurements.md, "Relevance".
const PASSAGE_TOKENS: u32 = 100;
/// The names of the vectors in a new collection for text.
const DENSE: &str = "dense";
const WORDS: &str = "words";
/// The name of a bare sparse vector in a new collection.
const SPARSE: &str = "sparse";

/// What an import has to know of a collection.
pub(super) struct Collection {
    dense: Vec<String>,
    sparse: Vec<String>,
    /// The model of each vector that has one.
    models: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Model {
    name: String,
    kind: String,
    size: Option<u64>,
}

impl Collection {
    /// `None` if it does not exist.
    pub(super) fn find(client: &Client, flags: &Flags) -> Result<Option<Collection>, Failure> {
        let answer: Value = client.answer(client.http.get(client.at_collection(&flags.collection, "exists")))?;
        if answer["exists"] != true {
            return Ok(None);
        }
        Collection::new(&Settings::of(client, &flags.collection)?, flags).map(Some)
    }

    /// Creates it with the settings that were exported with `file`, or else with those that its `first` point needs.
    pub(super) fn create(client: &Client, flags: &Flags, file: &File, first: &Draft) -> Result<Collection, Failure> {
        let path = settings::path_beside(&file.source.path);
        let unusable = |why: String| Failure::File { path: path.clone(), why };
        let settings = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| unusable(error.to_string()))?,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(unusable(error.to_string())),
            Err(_) if first.vectors.is_empty() && !first.is_whole => for_text(client, flags)?,
            Err(_) => for_vectors(&first.vectors, &distance(flags, file)),
        };
        settings.create(client, &flags.collection)?;
        Collection::new(&settings, flags)
    }

    fn new(settings: &Settings, flags: &Flags) -> Result<Collection, Failure> {
        let dense: Vec<String> = settings.dense().into_iter().map(|(name, _)| name.to_owned()).collect();
        let named = settings.metadata.get("inference_models").cloned().unwrap_or_default();
        let mut models: BTreeMap<String, String> = serde_json::from_value(named).unwrap_or_default();
        if let Some(model) = flags.model.as_ref().filter(|model| !models.values().any(|known| known == *model)) {
            match dense.as_slice() {
                [only] if !models.contains_key(only) => models.insert(only.clone(), model.clone()),
                _ => {
                    let (name, models) = (&flags.collection, json!(models));
                    let why = format!("`{name}` has no vector for `{model}`: its models are {models}");
                    return Err(Failure::Refused(format!(
                        "{why}; leave out `--model`, or import into a new collection"
                    )));
                }
            };
        }
        Ok(Collection { dense, sparse: settings.sparse_vectors.keys().cloned().collect(), models })
    }

    pub(super) fn takes_text(&self) -> bool {
        !self.models.is_empty()
    }

    /// Whether text goes through a neural model, which takes time.
    pub(super) fn embeds(&self) -> bool {
        self.models.values().any(|model| !model.eq_ignore_ascii_case(BM25))
    }

    /// The point's own vectors, and its text for each model whose vector it does not have.
    pub(super) fn vectors(&self, draft: &mut Draft) -> Result<Map<String, Value>, String> {
        let mut vectors = std::mem::take(&mut draft.vectors);
        if let Some(bare) = vectors.remove("") {
            let name = match if bare.is_object() { self.sparse.as_slice() } else { self.dense.as_slice() } {
                [only] => only.clone(),
                _ => String::new(),
            };
            vectors.insert(name, bare);
        }
        if let Some(text) = &draft.document {
            for (name, model) in &self.models {
                let options = model.eq_ignore_ascii_case(BM25).then(|| json!({ "avg_len": PASSAGE_TOKENS }));
                vectors.entry(name).or_insert_with(|| json!({ "text": text, "model": model, "options": options }));
            }
        }
        if vectors.is_empty() && !draft.is_whole {
            return Err(
                "the collection has no model for text; name one by `--model`, or use a new collection".to_owned()
            );
        }
        Ok(vectors)
    }
}

fn for_text(client: &Client, flags: &Flags) -> Result<Settings, Failure> {
    let mut settings = Settings::default();
    let mut models = json!({ WORDS: BM25 });
    settings.sparse_vectors.insert(WORDS.to_owned(), json!({ "modifier": "idf" }));
    if let Some(model) = text_model(client, flags.model.as_deref())? {
        let unknown = || {
            Failure::Refused(format!(
                "the server does not know the size of `{}`'s vectors; create the collection first",
                model.name
            ))
        };
        settings
            .vectors
            .insert(DENSE.to_owned(), json!({ "size": model.size.ok_or_else(unknown)?, "distance": "Cosine" }));
        models[DENSE] = model.name.into();
    }
    settings.metadata.insert("inference_models".to_owned(), models);
    Ok(settings)
}

/// The wanted model, or else the server's first one for text.
fn text_model(client: &Client, wanted: Option<&str>) -> Result<Option<Model>, Failure> {
    #[derive(Deserialize)]
    struct Listed {
        models: Vec<Model>,
    }
    let mut models = match client.answer::<Listed>(client.http.get(client.at("models"))) {
        Ok(listed) => listed.models,
        // Other servers of the protocol do not have this path.
        Err(Failure::Refused(_)) => Vec::new(),
        Err(failure) => return Err(failure),
    };
    models.retain(|model| model.kind == "text");
    let names = json!(models.iter().map(|model| &model.name).collect::<Vec<_>>());
    match wanted {
        None => Ok(models.into_iter().next()),
        Some(BM25) => Ok(None),
        Some(name) => models.into_iter().find(|model| model.name == name).map(Some).ok_or_else(|| {
            Failure::Refused(format!("the server's models for text are {names}; start it with `--model {name}`"))
        }),
    }
}

fn for_vectors(vectors: &Map<String, Value>, distance: &Value) -> Settings {
    let mut settings = Settings::default();
    for (name, vector) in vectors {
        let params = match (vector.as_array(), vector[0].as_array()) {
            (_, Some(first)) => {
                json!({ "size": first.len(), "distance": distance, "multivector_config": { "comparator": "max_sim" } })
            }
            (Some(numbers), _) => json!({ "size": numbers.len(), "distance": distance }),
            _ => {
                settings.sparse_vectors.insert(if name.is_empty() { SPARSE } else { name }.to_owned(), json!({}));
                continue;
            }
        };
        settings.vectors.insert(name.clone(), params);
    }
    if let (1, Some(Value::Object(unnamed))) = (settings.vectors.len(), settings.vectors.get("").cloned()) {
        settings.vectors = unnamed;
    }
    settings
}

fn distance(flags: &Flags, file: &File) -> Value {
    let of_file = match (flags.distance, file.format) {
        (Some(distance), _) => return json!(distance),
        (None, Format::Hdf5) => Input::new(&file.source.path, file.format, file.size, flags)
            .seekable(|path| matrices::distance(path).map_err(Stop::file)),
        (None, _) => Ok(None),
    };
    of_file.ok().flatten().unwrap_or("Cosine").into()
}
