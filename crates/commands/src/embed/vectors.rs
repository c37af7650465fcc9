//! Chooses, creates, switches and drops the vectors of a collection. Each step is one request, after which the collection is consistent.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::texts::{Sample, Texts};
use super::{Options, adoption, shown};
use crate::export::settings::{FIELDS, MODELS, OPTIONS, PREFIXES, STANDBY, Settings, Standby};
use crate::models::{self, BM25, Model, is_bm25};
use crate::points::{Points, retrying};
use crate::{Failure, import, language};

/// A new vector has a companion with this suffix until the switch. It is a sparse vector that holds a hash of the embedded text, so it
/// is written together with the new vector, survives a change of the payload, and is erased by an upsert.
const SOURCE_SUFFIX: &str = "_text_hash";
/// The server's message begins like this if a request has taken too long.
pub(super) const TIMEOUT: &str = "Timeout";
/// The settings that a new vector takes over from the one that it replaces.
const INHERITED: [&str; 3] = ["hnsw_config", "quantization_config", "on_disk"];

pub(crate) fn is_source_vector(name: &str) -> bool {
    name.ends_with(SOURCE_SUFFIX)
}

/// The vector that a run fills.
pub(super) struct Change {
    pub(super) vector: String,
    pub(super) model: String,
    pub(super) replaces: Option<String>,
    /// Whether text searches use it already.
    pub(super) is_searched: bool,
    /// Whether it had no model so far, but turns out to be of this one.
    pub(super) is_adopted: bool,
    needs_prefixes: bool,
    /// The request that creates it, and its options for BM25, unless it exists.
    new: Option<(Value, Option<Value>)>,
}

pub(super) struct Vectors<'a> {
    points: Points<'a>,
    pub(super) settings: Settings,
}

impl<'a> Vectors<'a> {
    pub(super) fn read(points: Points<'a>) -> Result<Vectors<'a>, Failure> {
        let missing = || Failure::Refused(format!("there is no collection `{}`", points.collection));
        Ok(Vectors { points, settings: Settings::find(points.client, points.collection)?.ok_or_else(missing)? })
    }

    /// Finds the vector for a model, or for BM25 if there is none. It changes nothing.
    pub(super) fn plan(
        &self,
        model: Option<&Model>,
        options: &Options,
        texts: (&Texts, &Sample),
    ) -> Result<Change, Failure> {
        let (settings, standby) = (&self.settings, self.settings.standby());
        let (name, needs_prefixes) = model.map_or((BM25, false), |model| (&model.name, model.needs_prefixes));
        let is_wanted = |vector: &str, its_model: &str| {
            let has_languages = options.language.is_empty() || self.languages(vector) == options.language;
            models::are_same(its_model, name)
                && has_languages
                && (options.text.is_empty() || settings.text_fields(vector) == options.text)
                && (!needs_prefixes || self.prefixed().contains(&json!(vector)))
        };
        let change = |vector: &str, replaces| Change {
            vector: vector.to_owned(),
            model: name.to_owned(),
            replaces,
            is_searched: false,
            is_adopted: false,
            needs_prefixes,
            new: None,
        };
        let may_be_meant = |vector: &String| {
            !options.again && options.replace.as_ref().is_none_or(|old| old == vector || standby.contains_key(old))
        };
        if let Some((vector, _)) =
            settings.models().iter().find(|(vector, model)| is_wanted(vector, model) && may_be_meant(vector))
        {
            return Ok(Change { is_searched: true, ..change(vector, None) });
        }
        let replaces = self.to_replace(model.is_none(), options)?;
        let is_resumed = |(vector, entry): &(&String, &Standby)| {
            let partner = entry.replaces.as_ref().or(entry.replaced_by.as_ref());
            is_wanted(vector, &entry.model)
                && partner == replaces.as_ref()
                && (entry.replaced_by.is_none() || settings.has_vector(vector) && options.reuse)
        };
        let resumed = standby.iter().find(is_resumed).map(|(vector, _)| vector.clone());
        if let Some(vector) = resumed.as_ref().filter(|vector| settings.has_vector(vector)) {
            return Ok(change(vector, replaces));
        }
        if options.reuse {
            return Err(Failure::Refused(format!("`--reuse` finds no old vectors of `{name}`; leave it out")));
        }
        let Some(model) = model else {
            let words = self.words_options(replaces.as_deref(), options, texts);
            let new = Some((json!({ "sparse": { "modifier": "idf" } }), Some(words)));
            return Ok(Change { new, ..change(&resumed.unwrap_or_else(|| self.free_name("words")), replaces) });
        };
        let size = model.known_size()?;
        if replaces.is_none()
            && !needs_prefixes
            && let Some(vector) = self.adoptable(name, size, texts)?
        {
            return Ok(Change { is_adopted: true, ..change(vector, None) });
        }
        let old = replaces.as_ref().and_then(|old| settings.dense_params(old));
        let datatype = old.and_then(|old| old.get("datatype")).filter(|datatype| *datatype == "float16");
        let new = Some((json!({ "dense": { "size": size, "distance": "Cosine", "datatype": datatype } }), None));
        Ok(Change { new, ..change(&resumed.unwrap_or_else(|| self.free_name("dense")), replaces) })
    }

    /// Returns the searched vector that is of the same kind as the new one.
    fn to_replace(&self, is_for_words: bool, options: &Options) -> Result<Option<String>, Failure> {
        let of_images = models::of_kind(self.points.client, "image")?;
        let is_alike = |vector: &str, model: &str| match is_for_words {
            true => is_bm25(model),
            false => self.settings.dense_params(vector).is_some() && models::choose(&of_images, Some(model)).is_err(),
        };
        let alike: Vec<String> = self
            .settings
            .models()
            .into_iter()
            .filter(|(vector, model)| is_alike(vector, model))
            .map(|(vector, _)| vector)
            .collect();
        match (&options.replace, alike.as_slice()) {
            (Some(vector), _) if alike.contains(vector) => Ok(Some(vector.clone())),
            (None, [] | [_]) => Ok(alike.first().cloned()),
            _ => Err(Failure::Refused(format!("`--replace` must name one of the vectors {}", json!(alike)))),
        }
    }

    fn adoptable(&self, model: &str, size: u64, texts: (&Texts, &Sample)) -> Result<Option<&str>, Failure> {
        let (searched, standby) = (self.settings.models(), self.settings.standby());
        for (vector, is_multi) in self.settings.dense() {
            let is_free = !is_multi && !searched.contains_key(vector) && !standby.contains_key(vector);
            let params = self.settings.dense_params(vector).filter(|params| is_free && params["size"] == size);
            if let Some(distance) = params.and_then(|params| params["distance"].as_str())
                && adoption::is_of_model(self.points, (vector, distance), model, texts)?
            {
                return Ok(Some(vector));
            }
        }
        Ok(None)
    }

    fn free_name(&self, usual: &str) -> String {
        let standby = self.settings.standby();
        let mut names = std::iter::once(usual.to_owned()).chain((2..).map(|number| format!("{usual}_{number}")));
        names.find(|name| !self.settings.has_vector(name) && !standby.contains_key(name)).unwrap_or_default()
    }

    /// Returns a member of the metadata that is an object.
    fn member(&self, key: &str) -> Map<String, Value> {
        self.settings.metadata.get(key).and_then(Value::as_object).cloned().unwrap_or_default()
    }

    fn prefixed(&self) -> Vec<Value> {
        self.settings.metadata.get(PREFIXES).and_then(Value::as_array).cloned().unwrap_or_default()
    }

    fn languages(&self, vector: &str) -> Vec<String> {
        let named = self.member(OPTIONS).get(vector).map(language::of_options).filter(|names| !names.is_empty());
        named.unwrap_or_else(|| vec![language::ENGLISH.to_owned()])
    }

    fn words_options(&self, replaces: Option<&str>, options: &Options, (texts, sample): (&Texts, &Sample)) -> Value {
        let sample: Vec<String> = sample.points.iter().map(|point| texts.text(&point.payload)).collect();
        let mut words = import::words_options(&options.language, &sample);
        // Typos are corrected by text indexes. New ones would change what the application's text filters match.
        let has_index =
            self.settings.indexes.get("text").is_some_and(|index| index == "text" || index["type"] == "text");
        let old = replaces.and_then(|old| self.member(OPTIONS).get(old)?.get("fuzzy").cloned());
        words["fuzzy"] = old.unwrap_or_else(|| if has_index { json!({ "fields": ["text"] }) } else { false.into() });
        words
    }

    /// Puts the vector on standby unless it is searched, and creates it. Returns the name of its companion, if it has one.
    pub(super) fn begin(&self, change: &Change, texts: &Texts) -> Result<Option<String>, Failure> {
        let Change { vector, model, replaces, .. } = change;
        let source = format!("{vector}{SOURCE_SUFFIX}");
        let mut metadata = Map::new();
        if texts.fields != self.settings.text_fields(vector) {
            let mut fields = self.member(FIELDS);
            fields.insert(vector.clone(), json!(texts.fields));
            metadata.insert(FIELDS.to_owned(), fields.into());
        }
        if !change.is_searched {
            let mut standby = self.settings.standby();
            // Until a change is undone, the texts for the old vector must still reach the searched one.
            let replaced_by = standby.remove(vector).and_then(|entry| entry.replaced_by);
            standby.insert(vector.clone(), Standby { model: model.clone(), replaces: replaces.clone(), replaced_by });
            metadata
                .extend([(STANDBY.to_owned(), json!(standby))].into_iter().chain(import::keep_digests(&self.settings)));
        }
        if let Some((_, words)) = &change.new {
            let mut prefixed = self.prefixed();
            prefixed.retain(|name| name != vector);
            prefixed.extend(change.needs_prefixes.then(|| json!(vector)));
            metadata.extend((prefixed != self.prefixed()).then(|| (PREFIXES.to_owned(), prefixed.into())));
            let mut options = self.member(OPTIONS);
            if let Some(words) = words {
                options.insert(vector.clone(), words.clone());
                metadata.insert(OPTIONS.to_owned(), options.into());
            }
        }
        if !metadata.is_empty() {
            self.send(Method::PATCH, None, &json!({ "metadata": metadata }))?;
        }
        if let Some((creation, _)) = &change.new {
            self.send(Method::PUT, Some(&source), &json!({ "sparse": {} }))?;
            self.send(Method::PUT, Some(vector), creation)?;
        }
        let has_source = change.new.is_some() || self.settings.has_vector(&source);
        let mut inherited =
            replaces.as_ref().and_then(|old| self.settings.dense_params(old)).cloned().unwrap_or_default();
        let own = self.settings.dense_params(vector);
        inherited.retain(|name, _| INHERITED.contains(&name.as_str()) && own.is_none_or(|own| !own.contains_key(name)));
        if has_source && !inherited.is_empty() {
            self.send(Method::PATCH, None, &json!({ "vectors": { vector: inherited } }))?;
        }
        Ok(has_source.then_some(source))
    }

    /// Lets text searches use the new vector, and puts the old one on standby.
    pub(super) fn switch(
        &self,
        Change { vector, model, replaces, .. }: &Change,
        shard_key: Option<&Value>,
    ) -> Result<(), Failure> {
        let (mut searched, mut standby) = (self.member(MODELS), self.settings.standby());
        let is_unchanged =
            self.settings.has_vector(vector) && replaces.as_ref().is_none_or(|old| searched.contains_key(old));
        if !is_unchanged && !searched.contains_key(vector) {
            return Err(Failure::Refused(
                "another command has changed the vectors meanwhile; run this one again".to_owned(),
            ));
        }
        if !is_bm25(model) {
            // A model that has stopped responding would fail every search. No cache has this text.
            let text = format!("probe {}", fastrand::u64(..));
            let query = json!({ "query": { "text": text, "model": model }, "using": vector, "limit": 1, "shard_key": shard_key });
            match self.points.post::<Value>("points/query", &query) {
                // Strict mode may not allow this search.
                Err(Failure::Refused(why)) if !why.starts_with(TIMEOUT) => {}
                found => drop(found?),
            }
        }
        standby.remove(vector);
        if let Some(old) = replaces
            && let Some(Value::String(model)) = searched.remove(old)
        {
            let partners =
                standby.values_mut().flat_map(|entry| [&mut entry.replaces, &mut entry.replaced_by]).flatten();
            partners.filter(|partner| *partner == old).for_each(|partner| partner.clone_from(vector));
            standby.insert(old.clone(), Standby { model, replaces: None, replaced_by: Some(vector.clone()) });
        }
        searched.insert(vector.clone(), json!(model));
        self.send(Method::PATCH, None, &json!({ "metadata": { MODELS: searched, STANDBY: unless_empty(standby) } }))
    }

    pub(super) fn drop_source(&self, vector: &str) -> Result<(), Failure> {
        self.send(Method::DELETE, Some(&format!("{vector}{SOURCE_SUFFIX}")), &json!({}))
    }

    pub(super) fn drop_standby(&self, vector: &str, is_forced: bool) -> Result<(), Failure> {
        let mut standby = self.settings.standby();
        let Some(entry) = standby.remove(vector) else {
            let names: Vec<&String> = standby.keys().filter(|name| self.settings.has_vector(name)).collect();
            return Err(Failure::Refused(format!(
                "{} is not on standby; `--drop` takes {}",
                shown(vector),
                json!(names)
            )));
        };
        if let Some(new) = entry.replaced_by.as_ref().filter(|_| !is_forced && self.settings.has_vector(vector)) {
            let only_old = json!({ "must": [{ "has_vector": vector }], "must_not": [{ "has_vector": new }] });
            if let count @ 1.. = self.points.count(None, Some(&only_old))? {
                return Err(Failure::Refused(format!(
                    "{count} points have {} but not {}; run `quiver embed` with the new model again, or pass `--force`",
                    shown(vector),
                    shown(new)
                )));
            }
        }
        self.send(Method::DELETE, Some(vector), &json!({}))?;
        self.drop_source(vector)?;
        match entry.replaced_by {
            // The entry keeps sending the texts for this vector to its successor.
            Some(_) => Ok(()),
            None => self.send(Method::PATCH, None, &json!({ "metadata": { STANDBY: unless_empty(standby) } })),
        }
    }

    /// Sends a request for the collection, or for one of its vectors.
    fn send(&self, method: Method, vector: Option<&str>, body: &Value) -> Result<(), Failure> {
        let Points { client, collection } = self.points;
        let part = vector.map(|name| match name {
            "" => "/unnamed-vector".to_owned(),
            _ => format!("/vectors/{}", utf8_percent_encode(name, NON_ALPHANUMERIC)),
        });
        let url = client.at_collection(collection, "") + &part.unwrap_or_default();
        retrying(|| client.response(client.http.request(method.clone(), &url).json(body))).map(drop)
    }
}

/// A null removes the member from the metadata.
fn unless_empty(standby: BTreeMap<String, Standby>) -> Option<BTreeMap<String, Standby>> {
    Some(standby).filter(|standby| !standby.is_empty())
}
