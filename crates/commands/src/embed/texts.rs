//! Finds the text of a stored point.

use std::fmt;

use serde_json::{Map, Value, json};

use super::Options;
use crate::export::settings::{FIELDS, Settings};
use crate::models::{are_same, is_bm25};
use crate::points::{Points, Record};
use crate::transfer::cold::Offloader;
use crate::transfer::schema::Schema;
use crate::{Failure, import, nested};

/// The payload fields that usually hold the text, the best first.
pub(crate) const TEXT_FIELDS: [&str; 9] =
    ["chroma:document", "text", "page_content", "content", "document", "body", "passage", "abstract", "description"];
const SAMPLE_POINTS: usize = 100;

/// The payload fields whose values are joined into the text.
pub(super) struct Texts {
    pub(super) fields: Vec<String>,
}

impl Texts {
    /// Also returns some points that have a text, with the shard key that they belong to.
    pub(super) fn choose(
        points: Points,
        schema: &Schema,
        settings: &Settings,
        model: &str,
        options: &Options,
    ) -> Result<(Texts, Sample), Failure> {
        let named = if options.text.is_empty() { earlier_fields(settings, model) } else { options.text.clone() };
        let candidates = if named.is_empty() { Texts::of(TEXT_FIELDS) } else { Texts { fields: named.clone() } };
        let mut sample = Sample::read(points, schema, &candidates)?;
        let has = |field: &str| sample.points.iter().any(|point| !Texts::of([field]).text(&point.payload).is_empty());
        let usual = || Texts::of([TEXT_FIELDS.into_iter().find(|field| has(field)).unwrap_or("text")]);
        let texts = if named.is_empty() { usual() } else { candidates };
        let is_found = options.force || texts.fields.iter().any(|field| has(field));
        if let Some(first) = sample.points.first().filter(|_| !is_found) {
            let known = first.payload.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Err(Failure::Refused(format!(
                "the points of `{}` have no text in {texts}; name the field with `--text` (they have: {known:.200})",
                points.collection
            )));
        }
        sample.points.retain(|point| !texts.text(&point.payload).is_empty());
        Ok((texts, sample))
    }

    fn of<'a>(fields: impl IntoIterator<Item = &'a str>) -> Texts {
        Texts { fields: fields.into_iter().map(str::to_owned).collect() }
    }

    pub(super) fn text(&self, payload: &Map<String, Value>) -> String {
        let values = self.fields.iter().filter_map(|field| nested::find(payload, field));
        let parts: Vec<&str> =
            values.flat_map(|(_, value)| strings(value)).filter(|part| !part.trim().is_empty()).collect();
        parts.join("\n\n")
    }

    /// Returns what an import of the point would give to a model or to BM25, or `None` if it has no text.
    pub(super) fn input(&self, point: &Record, is_for_words: bool) -> Option<String> {
        // `add_texts` and imports write the field `text`, whatever the other points have.
        let mut texts = [self, &Texts::of(["text"])].map(|texts| texts.text(&point.payload)).into_iter();
        let text = texts.find(|text| !text.is_empty())?;
        Some(import::stored_input(point, &text, is_for_words))
    }

    /// Returns a filter that matches the point for as long as its text stays the same.
    pub(super) fn unchanged(&self, point: &Record) -> Value {
        let mut must = vec![json!({ "has_id": [point.id] })];
        let fallback = self.text(&point.payload).is_empty().then_some("text");
        for field in self.fields.iter().map(String::as_str).chain(fallback).chain(["heading", "title"]) {
            let (keys, value) =
                nested::find(&point.payload, field).unwrap_or_else(|| (field.split('.').collect(), &Value::Null));
            let key = nested::quoted(keys);
            must.extend(strings(value).map(|text| json!({ "key": key, "match": { "value": text } })));
            must.extend(value.is_null().then(|| json!({ "is_empty": { "key": key } })));
            must.extend(value.as_array().map(|items| json!({ "key": key, "values_count": { "lte": items.len() } })));
        }
        json!({ "must": must })
    }
}

impl fmt::Display for Texts {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "`{}`", self.fields.join("` or `"))
    }
}

/// Returns the fields that an earlier run has used for the most similar vector, or none if that one has no record.
fn earlier_fields(settings: &Settings, model: &str) -> Vec<String> {
    let new = settings
        .standby()
        .into_iter()
        .filter(|(_, entry)| are_same(&entry.model, model) && entry.replaced_by.is_none());
    let vectors = settings.models().into_iter().chain(new.map(|(vector, entry)| (vector, entry.model)));
    let closest = vectors.max_by_key(|(_, other)| (are_same(other, model), is_bm25(other) == is_bm25(model)));
    let is_recorded =
        |(vector, _): &(String, String)| settings.metadata.get(FIELDS).is_some_and(|all| all[vector].is_array());
    closest.filter(is_recorded).map(|(vector, _)| settings.text_fields(&vector)).unwrap_or_default()
}

fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().filter_map(Value::as_str)
}

/// The first page of points in which one has a text, or else the last page.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) shard_key: Option<Value>,
    pub(super) points: Vec<Record>,
}

impl Sample {
    /// It wakes a cold shard key only if the others have no text.
    fn read(points: Points, schema: &Schema, texts: &Texts) -> Result<Sample, Failure> {
        let (mut parts, mut sample) = (schema.parts(), Sample::default());
        let mut offloader = Offloader::new(points.client, points.collection, schema);
        parts.sort_by_key(|part| part.is_cold);
        for part in parts.iter().filter(|part| !part.is_cold_and_empty()) {
            if part.is_cold {
                offloader.add(part);
            }
            for page in points.pages(json!({ "limit": SAMPLE_POINTS, "shard_key": part.key, "with_payload": true })) {
                if let Some(page) = Some(page?.points).filter(|page| !page.is_empty()) {
                    sample = Sample { shard_key: part.key.clone(), points: page };
                }
                if sample.points.iter().any(|point| !texts.text(&point.payload).is_empty()) {
                    return Ok(sample);
                }
            }
        }
        Ok(sample)
    }
}
