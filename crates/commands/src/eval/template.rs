//! Templates: bodies of `points/query` with placeholders for the members of a query.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::Flags;
use super::files::{self, Query};
use crate::client::Client;
use crate::export::settings::{Settings, Standby};
use crate::transfer::schema::{self, Schema};
use crate::{Failure, models};

/// The points that words and dense vectors each bring into a fusion, and its constant: as in the server's own hybrid search.
const PREFETCHED: usize = 50;
const RRF_K: usize = 10;
const BUILT_IN: [&str; 4] = ["words", "dense", "both", "reranked"];

pub(super) struct Template {
    pub(super) name: String,
    pub(super) collection: String,
    body: Map<String, Value>,
}

impl Template {
    /// The request for a query.
    pub(super) fn filled(&self, query: &Query) -> Result<Value, String> {
        let mut request = Value::Object(self.body.clone());
        fill(&mut request, query).map(|()| request)
    }
}

/// A string that is one placeholder becomes the member, whatever its type. Within a string it becomes its text.
fn fill(value: &mut Value, query: &Query) -> Result<(), String> {
    match value {
        Value::Array(items) => items.iter_mut().try_for_each(|item| fill(item, query))?,
        Value::Object(members) => members.values_mut().try_for_each(|member| fill(member, query))?,
        Value::String(text) => {
            let (mut filled, mut rest) = (String::new(), text.as_str());
            while let Some((before, inside)) = rest.split_once("{{")
                && let Some((name, after)) = inside.split_once("}}")
            {
                let member = query.get(name).ok_or_else(|| format!("the query has no `{name}`"))?;
                if text.len() == name.len() + "{{}}".len() {
                    *value = member.clone();
                    return Ok(());
                }
                filled.extend([before, &member.as_str().map_or_else(|| member.to_string(), str::to_owned)]);
                rest = after;
            }
            *text = filled + rest;
        }
        _ => {}
    }
    Ok(())
}

/// The templates that the flags name, or else all built-in ones that the collection and the server allow.
pub(super) fn chosen(flags: &Flags, client: &Client) -> Result<Vec<Template>, Failure> {
    let built_in = built_in(flags, client)?;
    let mut bodies = Vec::new();
    for argument in &flags.template {
        bodies.push(match built_in.iter().find(|(name, _)| name == argument) {
            Some(template) => template.clone(),
            None if BUILT_IN.contains(&argument.as_str()) => return Err(lacking(argument, flags)),
            None => own(argument)?,
        });
    }
    if bodies.is_empty() {
        bodies = built_in;
    }
    if bodies.is_empty() {
        return Err(lacking("words", flags));
    }
    let template = |(name, body): (String, Value)| match body {
        Value::Object(mut body) if body.values().any(|member| member.to_string().contains("{{")) => {
            let collection = body.remove("collection").and_then(|name| files::id_of(&name));
            Ok(Template { name, collection: collection.unwrap_or_else(|| flags.collection.clone()), body })
        }
        _ => Err(Failure::Refused(format!("template {name} has to be a JSON object with a placeholder: {{{{text}}}}"))),
    };
    bodies.into_iter().map(template).collect()
}

fn lacking(name: &str, flags: &Flags) -> Failure {
    let need = match name {
        "words" => "a sparse vector with a model",
        "dense" => "a dense vector with a model",
        "both" => "a sparse and a dense vector with a model each",
        _ => "a reranker in the server's `inference.models`, and a vector with a model",
    };
    Failure::Refused(format!(
        "template {name} needs {need} in `inference_models` of the metadata of {}; or pass your own with `--template`",
        flags.collection
    ))
}

/// `NAME=JSON`, `NAME=FILE`, or a file, whose name is the template's.
fn own(argument: &str) -> Result<(String, Value), Failure> {
    let parse = |text: &str| serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"));
    let stem = || Path::new(argument).file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let (name, source) = match argument.split_once("={") {
        Some((name, _)) => (name.to_owned(), &argument[name.len() + 1..]),
        None if argument.starts_with('{') => ("own".to_owned(), argument),
        None => argument.split_once('=').map_or_else(|| (stem(), argument), |(name, file)| (name.to_owned(), file)),
    };
    let body = match source.starts_with('{') {
        true => parse(source).map_err(|why| Failure::Refused(format!("template {name}: {why}")))?,
        false => files::read(Path::new(source), parse)?,
    };
    Ok((name, body))
}

fn built_in(flags: &Flags, client: &Client) -> Result<Vec<(String, Value)>, Failure> {
    let settings = Settings::of(&Schema::from_info(&schema::info(client, &flags.collection)?)?)?;
    let is_sparse = |vector: &str| settings.sparse_vectors.contains_key(vector);
    let by = |vector: &str, model: &str| json!({ "query": { "text": "{{text}}", "model": model }, "using": vector });
    let search = |sparse: bool| {
        settings
            .models()
            .iter()
            .find(|(vector, _)| is_sparse(vector) == sparse)
            .map(|(vector, model)| by(vector, model))
    };
    let limited = |level: &Value, limit: usize| {
        let mut level = level.clone();
        level["limit"] = limit.into();
        level
    };
    let (words, dense) = (search(true), search(false));
    let fused = |words: &Value, dense: &Value| {
        let prefetch = [words, dense].map(|level| limited(level, PREFETCHED.max(flags.at.get())));
        json!({ "prefetch": prefetch, "query": { "rrf": { "k": RRF_K } } })
    };
    let both = words.as_ref().zip(dense.as_ref()).map(|(words, dense)| fused(words, dense));
    let (mut on_standby, offered) = (Vec::new(), models::of_kind(client, "text")?);
    for (vector, Standby { model, .. }) in settings.standby() {
        if settings.has_vector(&vector) && models::choose(&offered, Some(&model)).is_ok() {
            let alone = by(&vector, &model);
            let (kind, hybrid) = match is_sparse(&vector) {
                true => ("words", dense.as_ref().map(|dense| fused(&alone, dense))),
                false => ("dense", words.as_ref().map(|words| fused(words, &alone))),
            };
            on_standby.extend([(format!("{kind}:{vector}"), Some(alone)), (format!("both:{vector}"), hybrid)]);
        }
    }
    let candidates = both.as_ref().or(dense.as_ref()).or(words.as_ref());
    let reranked = candidates.zip(reranker(flags, client)?).map(|(candidates, model)| {
        let mut options = json!({ "timeout_ms": 60_000 });
        if let Some(field) = &flags.text_field {
            options["field"] = json!(field);
        }
        let query = json!({ "text": "{{text}}", "model": model, "options": options });
        json!({ "prefetch": limited(candidates, flags.candidates.get()), "query": query })
    });
    let bodies = BUILT_IN.map(str::to_owned).into_iter().zip([words, dense, both, reranked]).chain(on_standby);
    Ok(bodies.filter_map(|(name, body)| Some((name, body?))).collect())
}

/// The one of the flags, or the server's first.
fn reranker(flags: &Flags, client: &Client) -> Result<Option<String>, Failure> {
    if flags.reranker.is_some() {
        return Ok(flags.reranker.clone());
    }
    Ok(models::of_kind(client, "reranker")?.into_iter().next().map(|model| model.name))
}
