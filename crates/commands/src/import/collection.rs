//! The collection of an import: creates it for the first points, and says which vectors a point gets.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::draft::Draft;
use super::files::File;
use super::fit::Window;
use super::flags::DEFAULT_PASSAGE_CHARS;
use super::format::Format;
use super::input::{Input, Stop};
use super::sample::Languages;
use super::stamps::fingerprint;
use super::{Flags, words};
use crate::client::Client;
use crate::embed::Say;
use crate::export::settings::{MODELS, OPTIONS, Settings};
use crate::models::{self, BM25, Model, is_bm25};
use crate::{Failure, embed, language, matrices};

/// The member of a collection's metadata with the settings of imports.
const IMPORT: &str = "import";
/// The setting with the models that the digests in stamps are computed for, once the collection has changed its models.
const DIGEST_MODELS: &str = "digest_models";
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
    vector_count: usize,
    /// The names that a row's dense vector and its sparse vector get if they have none.
    bare_names: [String; 2],
    pub(super) has_shard_keys: bool,
    /// The model of each vector that has one.
    models: BTreeMap<String, String>,
    digest_models: Option<BTreeMap<String, String>>,
    /// The options that the server applies to the stored texts of each vector.
    options: Map<String, Value>,
    /// The window of the model that reads the fewest tokens, and the name of its vector.
    window: Option<(String, Window)>,
    /// Its models that are known to work.
    working: Vec<String>,
    /// What the report says about the collection.
    pub(super) notes: Vec<String>,
}

impl Collection {
    /// Returns `None` if it does not exist. If it is searched only by words, it gets a vector for `--model`.
    pub(super) fn find(client: &Client, flags: &Flags, say: Say) -> Result<Option<Collection>, Failure> {
        let Some(mut settings) = Settings::find(client, &flags.collection)? else { return Ok(None) };
        check_language(&settings, flags)?;
        let (name, offered, mut notes) = (&flags.collection, models::of_kind(client, "text")?, Vec::new());
        if flags.shard_key.is_some() && !settings.has_shard_keys() {
            return Err(Failure::Refused(format!("`{name}` has no custom sharding; leave out `--shard-key`")));
        }
        let standby = settings.standby();
        let lacks_dense = settings.dense().iter().all(|(vector, _)| {
            standby.get(*vector).is_some_and(|entry| entry.replaces.is_none() && entry.replaced_by.is_none())
        });
        if lacks_dense && settings.models().values().any(|model| is_bm25(model)) {
            let wanted = flags.model.as_deref();
            let lacking = |why| format!("`{name}` has no vector for `{}`, and {why}", wanted.unwrap_or_default());
            match models::choose(&offered, wanted).map_err(lacking).map_err(Failure::Refused)? {
                Some(model) if wanted.is_some() && flags.dry_run => {
                    settings.metadata.extend(keep_digests(&settings));
                    insert_dense(&mut settings, model)?;
                    notes.push(format!("the stored texts would be embedded with `{}`", model.name));
                }
                Some(model) if wanted.is_some() => {
                    embed::complete(client, name, &model.name, false, say)?;
                    settings = Settings::find(client, name)?.unwrap_or(settings);
                }
                Some(Model { name: model, .. }) => notes.push(format!(
                    "`{name}` is searched only by words; to search by meaning too, run `quiver embed {name} --model {model}`"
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
        let mut settings = if first.vectors.is_empty() && !first.is_whole {
            let model = models::choose(&offered, flags.model.as_deref()).map_err(Failure::Refused)?;
            let is_detected = flags.language.is_empty();
            let given = Languages { frequent: flags.language.clone(), rare: Vec::new() };
            let languages = if is_detected { detect() } else { given };
            notes.push(words::describe(&languages, is_detected));
            for_text(flags, model, &languages)?
        } else {
            for_vectors(&first.vectors, &distance(flags, file))
        };
        settings.sharding_method = first.shard_key.as_ref().or(flags.shard_key.as_ref()).map(|_| "custom".to_owned());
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
        // A script that names the old model keeps working after a switch.
        let standby = settings.standby();
        let replaced = standby.values().filter(|entry| entry.replaced_by.is_some()).map(|entry| &entry.model);
        let is_new = |model: &&String| !models.values().chain(replaced).any(|known| models::are_same(known, model));
        if let Some(model) = flags.model.as_ref().filter(is_new) {
            match dense.as_slice() {
                [only] if !models.contains_key(only) => models.insert(only.clone(), model.clone()),
                _ => {
                    let (name, models) = (&flags.collection, json!(models));
                    let why = format!("`{name}` has no vector for `{model}`: its models are {models}");
                    return Err(Failure::Refused(format!(
                        "{why}; leave out `--model`, or change the model with `quiver embed {name} --model {model}`"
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
        let sparse: Vec<String> =
            settings.sparse_vectors.keys().filter(|name| !embed::is_source_vector(name)).cloned().collect();
        let bare_name = |names: &[String]| {
            let own: Vec<_> =
                names.iter().filter(|name| !models.contains_key(*name) && !standby.contains_key(*name)).collect();
            match (names, own.as_slice()) {
                ([only], _) | (_, &[only]) => only.clone(),
                _ => String::new(),
            }
        };
        let digest_models = settings.metadata.get(IMPORT).map(|import| import[DIGEST_MODELS].clone());
        Ok(Collection {
            vector_count: dense.len() + sparse.len(),
            bare_names: [bare_name(&dense), bare_name(&sparse)],
            digest_models: digest_models.and_then(|models| serde_json::from_value(models).ok()),
            has_shard_keys: settings.has_shard_keys(),
            models,
            options,
            window,
            working,
            notes,
        })
    }

    pub(super) fn vector_count(&self) -> usize {
        self.vector_count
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

    /// Embeds what this import has written without a vector that the collection has got meanwhile. The server does that by itself only
    /// for a vector that has replaced another one.
    pub(super) fn catch_up(&self, client: &Client, flags: &Flags, say: Say) -> Result<(), Failure> {
        let Some(now) = Settings::find(client, &flags.collection)? else { return Ok(()) };
        let successors: Vec<String> = now.standby().into_values().filter_map(|entry| entry.replaced_by).collect();
        let mut added =
            now.models().into_iter().filter(|(name, _)| !self.models.contains_key(name) && !successors.contains(name));
        added.try_for_each(|(_, model)| embed::complete(client, &flags.collection, &model, true, say))
    }

    /// Whether the digest of the vectors changes with all of their inputs. If it does not, any change of the payload may concern them.
    pub(super) fn has_complete_digests(&self) -> bool {
        self.digest_models
            .as_ref()
            .is_none_or(|models| models.values().any(|model| is_bm25(model)) || !self.takes_text())
    }

    /// Returns the point's own vectors with its text for each model whose vector it does not have, and a digest of these.
    pub(super) fn vectors(&self, draft: &mut Draft, file: &File) -> Result<(Map<String, Value>, String), String> {
        let mut own = std::mem::take(&mut draft.vectors);
        if let Some(bare) = own.remove("") {
            own.insert(self.bare_names[usize::from(bare.is_object())].clone(), bare);
        }
        if draft.is_whole {
            return Ok((own, String::new()));
        }
        let digest = |vectors: &Map<String, Value>, options: &Map<String, Value>| {
            if options.is_empty() { fingerprint(vectors).0 } else { fingerprint(&(vectors, options)).0 }
        };
        let of_earlier_models = self.digest_models.as_ref().map(|models| {
            let mut options = self.options.clone();
            options.retain(|name, _| models.contains_key(name));
            let vectors = self.with_texts(own.clone(), models, draft, file);
            // A collection that had no model still needs digests that tell texts apart.
            if vectors.is_empty() { fingerprint(&draft.embedded()).0 } else { digest(&vectors, &options) }
        });
        let vectors = self.with_texts(own, &self.models, draft, file);
        if vectors.is_empty() {
            return Err(
                "the collection has no model for text; specify one with `--model`, or use a new collection".to_owned()
            );
        }
        let digest = of_earlier_models.unwrap_or_else(|| digest(&vectors, &self.options));
        Ok((vectors, digest))
    }

    fn with_texts(
        &self,
        mut vectors: Map<String, Value>,
        models: &BTreeMap<String, String>,
        draft: &Draft,
        file: &File,
    ) -> Map<String, Value> {
        for (name, model) in models.iter().filter(|_| draft.has_text()) {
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
        vectors
    }
}

/// Returns the member of the metadata that keeps the digests in stamps valid when the models change, so that the next import does not
/// embed everything again.
pub(crate) fn keep_digests(settings: &Settings) -> Option<(String, Value)> {
    let mut import = settings.metadata.get(IMPORT).map_or(Some(Map::new()), |import| import.as_object().cloned())?;
    import.entry(DIGEST_MODELS).or_insert_with(|| json!(settings.models()));
    Some((IMPORT.to_owned(), import.into()))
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
        "`{name}` is set up for {own}; leave out `--language`, or change it with `quiver embed {name} --model bm25 --language LANGUAGES`"
    )))
}

fn for_text(flags: &Flags, model: Option<&Model>, languages: &Languages) -> Result<Settings, Failure> {
    let readable = model.and_then(|model| model.max_tokens?.checked_mul(CHARS_PER_TOKEN)).unwrap_or(usize::MAX);
    let options = words::options(
        &languages.frequent,
        readable.min(flags.passage_chars.unwrap_or(DEFAULT_PASSAGE_CHARS) as usize),
    );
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

fn insert_dense(settings: &mut Settings, model: &Model) -> Result<(), Failure> {
    settings.vectors.insert(DENSE.to_owned(), json!({ "size": model.known_size()?, "distance": "Cosine" }));
    settings.metadata[MODELS][DENSE] = json!(model.name);
    Ok(())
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
