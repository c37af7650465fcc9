//! The collection of an import: creates it for the first points, and says which vectors a point gets.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::draft::Draft;
use super::files::File;
use super::fit::Window;
use super::format::Format;
use super::input::{Input, Stop};
use super::sample::Languages;
use super::{Flags, words};
use crate::client::Client;
use crate::export::settings::Settings;
use crate::models::{self, BM25, Model, is_bm25};
use crate::{Failure, language, matrices};

/// The members of a collection's metadata with the model of each vector, its options, and the settings of imports.
const MODELS: &str = "inference_models";
const OPTIONS: &str = "inference_options";
const IMPORT: &str = "import";
/// The server takes no more in the options of BM25.
const LANGUAGES_MAX: usize = 8;
/// About this many characters make one token of a model.
const CHARS_PER_TOKEN: usize = 4;
/// The names of the vectors in a new collection for text.
const DENSE: &str = "dense";
const WORDS: &str = "words";
/// The name of a bare sparse vector in a new collection.
const SPARSE: &str = "sparse";

/// What an import has to know of a collection.
pub(super) struct Collection {
    dense: Vec<String>,
    sparse: Vec<String>,
    pub(super) has_shard_keys: bool,
    /// The model of each vector that has one.
    models: BTreeMap<String, String>,
    /// The options that the server applies to the stored texts of each vector.
    pub(super) options: Map<String, Value>,
    /// The window of the model that reads the fewest tokens, and the name of its vector.
    window: Option<(String, Window)>,
    /// Its models that are known to work.
    working: Vec<String>,
    /// What the report says about the collection.
    pub(super) notes: Vec<String>,
}

impl Collection {
    /// Returns `None` if it does not exist. If it is searched only by words, it gets a vector for `--model`.
    pub(super) fn find(client: &Client, flags: &Flags) -> Result<Option<Collection>, Failure> {
        let Some(mut settings) = Settings::find(client, &flags.collection)? else { return Ok(None) };
        check_language(&settings, flags)?;
        let (name, offered, mut notes) = (&flags.collection, models::of_kind(client, "text")?, Vec::new());
        if settings.vectors.is_empty() && settings.models().values().any(|model| is_bm25(model)) {
            let wanted = flags.model.as_deref();
            let lacking = |why| format!("`{name}` has no vector for `{}`, and {why}", wanted.unwrap_or_default());
            match text_model(&offered, wanted).map_err(lacking).map_err(Failure::Refused)? {
                Some(model) if wanted.is_some() => notes.push(add_model(client, flags, &mut settings, model)?),
                Some(Model { name: model, .. }) => notes.push(format!(
                    "`{name}` is searched only by words; to search by meaning too, import again with `--model {model}`"
                )),
                None => {}
            }
        }
        Collection::new(client, &settings, flags, &offered, notes).map(Some)
    }

    /// Describes the collection that the settings of an export give.
    pub(super) fn exported(client: &Client, flags: &Flags, settings: &Settings) -> Result<Collection, Failure> {
        check_language(settings, flags)?;
        Collection::new(client, settings, flags, &models::of_kind(client, "text")?, Vec::new())
    }

    /// Creates it with the settings that the `first` point of `file` needs.
    /// A dry run only works out these settings.
    pub(super) fn create(
        client: &Client,
        flags: &Flags,
        file: &File,
        first: &Draft,
        detect: impl FnOnce() -> Languages,
    ) -> Result<Collection, Failure> {
        let (offered, mut notes) = (models::of_kind(client, "text")?, Vec::new());
        let settings = if first.vectors.is_empty() && !first.is_whole {
            let model = text_model(&offered, flags.model.as_deref()).map_err(Failure::Refused)?;
            let is_detected = flags.language.is_empty();
            let given = Languages { frequent: flags.language.clone(), rare: Vec::new() };
            let languages = if is_detected { detect() } else { given };
            notes.push(words::describe(&languages, is_detected));
            for_text(flags, model, &languages)?
        } else {
            let sharding_method = first.shard_key.as_ref().map(|_| "custom".to_owned());
            Settings { sharding_method, ..for_vectors(&first.vectors, &distance(flags, file)) }
        };
        check_language(&settings, flags)?;
        if !flags.dry_run {
            settings.create(client, &flags.collection)?;
        }
        Collection::new(client, &settings, flags, &offered, notes)
    }

    fn new(
        client: &Client,
        settings: &Settings,
        flags: &Flags,
        offered: &[Model],
        mut notes: Vec<String>,
    ) -> Result<Collection, Failure> {
        let dense: Vec<String> = settings.dense().into_iter().map(|(name, _)| name.to_owned()).collect();
        let mut models = settings.models();
        let is_new = |model: &&String| {
            !models.values().any(|known| known.eq_ignore_ascii_case(model) || is_bm25(known) && is_bm25(model))
        };
        if let Some(model) = flags.model.as_ref().filter(is_new) {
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
        let described = |name: &str| offered.iter().find(|model| model.name.eq_ignore_ascii_case(name));
        let used = models.iter().filter_map(|(vector, name)| Some((vector, described(name)?)));
        let working = used.clone().filter_map(|(_, model)| model.size.map(|_| model.name.clone())).collect();
        let divides = settings.metadata.get(IMPORT).is_some_and(|import| import["fit_passages"] == true);
        let windows = used.filter_map(|(vector, model)| {
            Some((vector.clone(), Window { model: model.name.clone(), tokens: model.max_tokens?, divides }))
        });
        let mut window = windows.min_by_key(|(_, window)| window.tokens);
        if let Some((_, found)) = &window
            && !found.is_countable(client)?
        {
            notes.push(format!("the server cannot count tokens, so `{}` may not read all of a passage", found.model));
            window = None;
        }
        let mut options = settings.metadata.get(OPTIONS).and_then(Value::as_object).cloned().unwrap_or_default();
        options.values_mut().filter_map(Value::as_object_mut).for_each(|options| _ = options.remove("fuzzy"));
        let sparse = settings.sparse_vectors.keys().cloned().collect();
        Ok(Collection {
            dense,
            sparse,
            has_shard_keys: settings.has_shard_keys(),
            models,
            options,
            window,
            working,
            notes,
        })
    }

    pub(super) fn vector_count(&self) -> usize {
        self.dense.len() + self.sparse.len()
    }

    pub(super) fn window(&self) -> Option<&Window> {
        self.window.as_ref().map(|(_, window)| window)
    }

    /// Whether the draft's text goes through the window, because it does not bring that vector itself.
    pub(super) fn must_fit(&self, draft: &Draft) -> bool {
        let is_given =
            |vector| draft.vectors.contains_key(vector) || draft.vectors.get("").is_some_and(Value::is_array);
        draft.has_text() && self.window.as_ref().is_some_and(|(vector, _)| !is_given(vector))
    }

    /// Whether a refusal comes from a model that takes other texts, so that later rows may succeed.
    pub(super) fn blames_text(&self, refusal: &str) -> bool {
        self.working.iter().any(|model| refusal.contains(&format!("model `{model}`")))
    }

    pub(super) fn takes_text(&self) -> bool {
        !self.models.is_empty()
    }

    /// Whether text goes through a neural model, which takes time.
    pub(super) fn embeds(&self) -> bool {
        self.models.values().any(|model| !is_bm25(model))
    }

    /// The point's own vectors, and its text for each model whose vector it does not have.
    pub(super) fn vectors(&self, draft: &mut Draft, file: &File) -> Result<Map<String, Value>, String> {
        let mut vectors = std::mem::take(&mut draft.vectors);
        if let Some(bare) = vectors.remove("") {
            let name = match if bare.is_object() { self.sparse.as_slice() } else { self.dense.as_slice() } {
                [only] => only.clone(),
                _ => String::new(),
            };
            vectors.insert(name, bare);
        }
        if draft.has_text() {
            for (name, model) in &self.models {
                let (text, options) = if is_bm25(model) && self.options.contains_key(name) {
                    (draft.searchable(file), None)
                } else {
                    let is_weighed = model.eq_ignore_ascii_case(BM25);
                    (draft.embedded(), is_weighed.then(|| json!({ "avg_len": words::PASSAGE_TOKENS })))
                };
                let has_keywords = is_bm25(model) && !draft.keywords.is_empty();
                let text = if has_keywords { format!("{text}\n{}", draft.keywords) } else { text };
                vectors.entry(name).or_insert_with(|| json!({ "text": text, "model": model, "options": options }));
            }
        }
        if vectors.is_empty() && !draft.is_whole {
            return Err(
                "the collection has no model for text; specify one with `--model`, or use a new collection".to_owned()
            );
        }
        Ok(vectors)
    }
}

/// Stored words and queries must have the same stemmers, so `--language` cannot change them.
fn check_language(settings: &Settings, flags: &Flags) -> Result<(), Failure> {
    if flags.language.is_empty() {
        return Ok(());
    }
    if flags.language.len() > LANGUAGES_MAX {
        return Err(Failure::Refused(format!("`--language` takes at most {LANGUAGES_MAX} languages")));
    }
    let name = &flags.collection;
    let Some((vector, _)) = settings.models().into_iter().find(|(_, model)| is_bm25(model)) else {
        return Err(Failure::Refused(format!("`{name}` is not searched by words; leave out `--language`")));
    };
    let named = settings.metadata.get(OPTIONS).map(|options| language::of_options(&options[vector]));
    let own = named.filter(|names| !names.is_empty()).unwrap_or_else(|| vec![language::ENGLISH.to_owned()]);
    if flags.language.iter().all(|language| own.contains(language)) {
        return Ok(());
    }
    let own = own.join(", ");
    Err(Failure::Refused(format!(
        "`{name}` is set up for {own}; leave out `--language`, or import into a new collection"
    )))
}

fn for_text(flags: &Flags, model: Option<&Model>, languages: &Languages) -> Result<Settings, Failure> {
    let readable = model.and_then(|model| model.max_tokens?.checked_mul(CHARS_PER_TOKEN)).unwrap_or(usize::MAX);
    let options = words::options(&languages.frequent, readable.min(flags.passage_chars as usize));
    let mut settings = Settings { indexes: words::indexes(languages), ..Settings::default() };
    settings.sparse_vectors.insert(WORDS.to_owned(), json!({ "modifier": "idf" }));
    settings.metadata.extend([
        (MODELS.to_owned(), json!({ WORDS: BM25 })),
        (OPTIONS.to_owned(), json!({ WORDS: options })),
        (IMPORT.to_owned(), json!({ "fit_passages": true })),
    ]);
    if let Some(model) = model {
        insert_dense(&mut settings, model)?;
    }
    Ok(settings)
}

fn insert_dense(settings: &mut Settings, Model { name, size, .. }: &Model) -> Result<(), Failure> {
    let unknown = format!("the server does not know the size of `{name}`'s vectors; create the collection first");
    let size = size.ok_or(Failure::Refused(unknown))?;
    settings.vectors.insert(DENSE.to_owned(), json!({ "size": size, "distance": "Cosine" }));
    settings.metadata[MODELS][DENSE] = json!(name);
    Ok(())
}

/// Adds a dense vector to an existing collection, and returns a note about it.
fn add_model(client: &Client, flags: &Flags, settings: &mut Settings, model: &Model) -> Result<String, Failure> {
    insert_dense(settings, model)?;
    let url = |part: &str| client.at_collection(&flags.collection, part);
    if !flags.dry_run {
        // A model without its vector is ignored, so an import that ends between these calls can be repeated.
        client
            .response(client.http.patch(url("")).json(&json!({ "metadata": { MODELS: settings.metadata[MODELS] } })))?;
        let vector = url(&format!("vectors/{DENSE}")) + "?wait=true";
        client.response(client.http.put(vector).json(&json!({ "dense": settings.vectors[DENSE] })))?;
    }
    let (model, is) = (&model.name, if flags.dry_run { "would be" } else { "is" });
    Ok(format!(
        "the vector `{DENSE}` {is} added for `{model}`; points from other paths get it when you import those again"
    ))
}

/// The wanted model, or else the server's first one for text.
fn text_model<'a>(offered: &'a [Model], wanted: Option<&str>) -> Result<Option<&'a Model>, String> {
    let names = json!(offered.iter().map(|model| &model.name).collect::<Vec<_>>());
    match wanted {
        None => Ok(offered.first()),
        Some(name) if is_bm25(name) => Ok(None),
        Some(name) => offered
            .iter()
            .find(|model| model.name.eq_ignore_ascii_case(name))
            .map(Some)
            .ok_or_else(|| format!("the server's models for text are {names}; start it with `--model {name}`")),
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
