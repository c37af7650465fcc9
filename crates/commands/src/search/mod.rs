//! `quiver search`: asks a collection a question, and shows the best passages. docs/search.md describes it.

mod hits;

use std::io::{self, IsTerminal, Write};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::hits::Screen;
use crate::client::Client;
use crate::database::{Needs, Target};
use crate::export::settings::{OPTIONS, Settings};
use crate::nested;
use crate::terminal::printable;
use crate::{Failure, language, models};

/// A reranker chooses from this many passages, unless more hits are wanted.
const CANDIDATES_MIN: u32 = 20;
/// Longer lines are hard to read.
const COLUMNS_MAX: usize = 120;
/// The number of collections that an error suggests.
const SUGGESTIONS_MAX: usize = 10;

/// `quiver search`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("api_key", |key| key.help("API key with read access [default: the environment variable QUIVER__SERVICE__API_KEY]")))]
pub struct Flags {
    /// Collection to search
    collection: String,
    /// Question or keywords
    #[arg(required = true)]
    question: Vec<String>,
    /// Number of passages to show
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Search only the points that match this filter
    #[arg(long, value_name = "JSON", value_parser = filter)]
    filter: Option<Value>,
    /// Search only this vector, such as words or dense [default: all vectors that have a model]
    #[arg(long, value_name = "VECTOR")]
    using: Option<String>,
    /// Reorder the best passages with the server's first reranker
    #[arg(long)]
    rerank: bool,
    /// Reorder the best passages with this reranker
    #[arg(long, value_name = "MODEL")]
    reranker: Option<String>,
    /// Leave out the passages whose cosine similarity to the question is below this. Requires an embedding model
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    min_similarity: Option<f64>,
    /// Print the hits as a JSON array, with their scores, payloads and highlights
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

fn filter(text: &str) -> Result<Value, String> {
    const EXAMPLE: &str = r#"{"must": {"key": "source", "match": {"value": "notes.md"}}}"#;
    serde_json::from_str(text).map(Value::Object).map_err(|error| format!("{error}; a filter looks like {EXAMPLE}"))
}

/// Runs the command. Hits go to `out`, and warnings to stderr.
pub fn run(flags: &Flags, out: &mut (impl Write + IsTerminal)) -> Result<(), Failure> {
    let hits = search(flags).map_err(|failure| match failure {
        // The server's messages may quote stored names.
        Failure::Refused(why) => Failure::Refused(printable(&why)),
        Failure::Unavailable(why) => Failure::Unavailable(printable(&why)),
        other => other,
    })?;
    if hits.is_empty() && !flags.json {
        tell("no passage was found");
    }
    let text = if flags.json { hits::json(&hits) } else { screen(out.is_terminal()).list(&hits) };
    match out.write_all(text.as_bytes()) {
        // A reader such as `head` has seen enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

fn screen(is_terminal: bool) -> Screen {
    let variable = |name| std::env::var_os(name).unwrap_or_default();
    Screen {
        has_colors: is_terminal && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb",
        columns: if is_terminal { usize::from(console::Term::stdout().size().1).min(COLUMNS_MAX) } else { usize::MAX },
    }
}

#[derive(Deserialize)]
struct Found {
    points: Vec<Value>,
}

fn search(flags: &Flags) -> Result<Vec<Value>, Failure> {
    let question = flags.question.join(" ");
    if question.trim().is_empty() {
        return Err(Failure::Refused("the question is empty".to_owned()));
    }
    let client = &flags.target.open(Needs { model: flags.reranker.as_deref(), ..Needs::default() })?.client;
    let settings = settings(client, flags)?;
    let reranker = reranker(client, flags)?;
    let searched = flags.using.clone().or_else(|| settings.models().into_keys().next());
    let fields = settings.text_fields(&searched.unwrap_or_default());
    let paths: Vec<String> = fields.iter().map(|field| nested::quoted(field.split('.'))).collect();
    let mut body = json!({ "query": { "text": question }, "using": flags.using, "filter": flags.filter });
    if let Some(model) = &reranker {
        body["limit"] = flags.limit.max(CANDIDATES_MIN).into();
        // Half of the request's time, so that a slow reranker ends in a warning and not in an error.
        let timeout_ms = flags.target.connection.timeout.saturating_mul(500);
        // The server has these defaults only for collections with `inference_options`.
        let read: Vec<&str> = ["title", "heading"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        let options = json!({ "field": read, "rank_weight": 3, "timeout_ms": timeout_ms });
        body = json!({ "prefetch": body, "query": { "text": question, "model": model, "options": options } });
    }
    body["limit"] = flags.limit.into();
    body["with_payload"] = json!({ "exclude": ["_import"] });
    body["highlight"] = json!({ "field": paths.last(), "max_chars": hits::FRAGMENT_CHARS });
    let request = client.http.post(client.at_collection(&flags.collection, "points/query")).json(&body);
    let (Found { mut points }, mut warnings) = client
        .answer_with_warnings(request)
        .map_err(|failure| missing_model(client, flags, &settings).unwrap_or(failure))?;
    add_similarities(client, flags, &settings, &mut points)?;
    for payload in points.iter_mut().filter(|_| !flags.json).filter_map(|hit| hit["payload"].as_object_mut()) {
        // The list shows the field `text`.
        let text = fields.last().and_then(|field| nested::find(payload, field)).map(|(_, text)| text.clone());
        payload.extend(text.map(|text| ("text".to_owned(), text)));
    }
    warnings.extend(reranker.and_then(|model| language_warning(&model, &settings, &points)));
    warnings.iter().for_each(|warning| tell(&format!("warning: {warning}")));
    Ok(points)
}

/// The scores of a hybrid search come from ranks, so they cannot tell a good answer from the best of the bad ones.
fn add_similarities(client: &Client, flags: &Flags, settings: &Settings, hits: &mut Vec<Value>) -> Result<(), Failure> {
    let is_cosine =
        |vector: &String| settings.dense_params(vector).is_some_and(|params| params["distance"] == "Cosine");
    let successor = |vector: &String| settings.standby().remove(vector).and_then(|entry| entry.replaced_by);
    let searched = flags.using.as_ref().map(|using| vec![successor(using).unwrap_or(using.clone())]);
    let Some(vector) = searched.unwrap_or_else(|| settings.models().into_keys().collect()).into_iter().find(is_cosine)
    else {
        let why =
            "`--min-similarity` needs a search of a cosine vector with a model; `quiver embed` can add one".to_owned();
        return flags.min_similarity.map_or(Ok(()), |_| Err(Failure::Refused(why)));
    };
    if hits.is_empty() || !(flags.json || flags.min_similarity.is_some()) {
        return Ok(());
    }
    let mut filter = flags.filter.clone().unwrap_or_else(|| json!({}));
    let mut must = filter["must"]
        .as_array()
        .cloned()
        .unwrap_or_else(|| filter.get("must").filter(|one| one.is_object()).into_iter().cloned().collect());
    must.push(json!({ "has_id": hits.iter().map(|hit| &hit["id"]).collect::<Vec<_>>() }));
    filter["must"] = must.into();
    // Without a model, a text for the unnamed vector would be searched in all vectors.
    let model = settings.models().remove(&vector).filter(|_| vector.is_empty());
    let query = json!({ "text": flags.question.join(" "), "model": model.unwrap_or_default() });
    let body = json!({ "query": query, "using": vector, "filter": filter, "limit": hits.len() });
    let Found { points } =
        match client.answer(client.http.post(client.at_collection(&flags.collection, "points/query")).json(&body)) {
            Err(_) if flags.min_similarity.is_none() => return Ok(()),
            found => found?,
        };
    for hit in &mut *hits {
        hit["similarity"] =
            points.iter().find(|other| other["id"] == hit["id"]).map(|other| other["score"].clone()).into();
    }
    hits.retain(|hit| {
        flags.min_similarity.is_none_or(|least| hit["similarity"].as_f64().is_some_and(|value| value >= least))
    });
    Ok(())
}

/// The settings of the collection, if it can be searched by text.
fn settings(client: &Client, flags: &Flags) -> Result<Settings, Failure> {
    let name = &flags.collection;
    let Some(settings) = Settings::find(client, name)? else {
        let listed: Value = client.answer(client.http.get(client.at("collections"))).unwrap_or_default();
        let others = listed["collections"].as_array().into_iter().flatten().filter_map(|other| other["name"].as_str());
        let advice = match others.take(SUGGESTIONS_MAX).collect::<Vec<_>>().join(", ").as_str() {
            "" => format!("create it with `quiver import {name} PATH`"),
            others => format!("the server's collections include {others}"),
        };
        return Err(Failure::Refused(format!("there is no collection `{name}`; {advice}")));
    };
    let vectors: Vec<String> = settings.models().into_keys().collect();
    match &flags.using {
        Some(vector) if settings.standby().contains_key(vector) => Ok(settings),
        _ if vectors.is_empty() => Err(Failure::Refused(format!(
            "`{name}` cannot be searched by text, because its `metadata.inference_models` names no model for its vectors; \
             `quiver embed {name} --model MODEL` adds one"
        ))),
        Some(vector) if !vectors.contains(vector) => Err(Failure::Refused(format!(
            "`{name}` has no vector `{vector}` with a model; `--using` takes {}",
            vectors.join(" or ")
        ))),
        _ => Ok(settings),
    }
}

/// Returns a clearer error than the server's if that does not run a model of the collection.
fn missing_model(client: &Client, flags: &Flags, settings: &Settings) -> Option<Failure> {
    let offered = [models::of_kind(client, "text").ok()?, models::of_kind(client, "image").ok()?];
    let is_missing = |model: &str| offered.iter().all(|offered| models::choose(offered, Some(model)).is_err());
    let is_searched = |vector: &String| flags.using.as_ref().is_none_or(|using| using == vector);
    let (_, model) = settings.models().into_iter().find(|(vector, model)| is_searched(vector) && is_missing(model))?;
    let advice = match flags.target.database {
        Some(_) => {
            "a directory remembers an endpoint only if its key is named by `api_key_env`, not given as `api_key`"
        }
        None => "add it to the server's `inference.models`",
    };
    Some(Failure::Refused(format!(
        "`{}` needs the model `{model}`, which the server does not run; {advice}",
        flags.collection
    )))
}

fn reranker(client: &Client, flags: &Flags) -> Result<Option<String>, Failure> {
    if !flags.rerank && flags.reranker.is_none() {
        return Ok(None);
    }
    let mut names = models::of_kind(client, "reranker")?.into_iter().map(|model| model.name);
    let found = match &flags.reranker {
        Some(wanted) => names
            .find(|name| name.eq_ignore_ascii_case(wanted))
            .ok_or(format!("the server has no reranker `{wanted}`; start it with `--model {wanted}`")),
        None => names.next().ok_or_else(|| {
            let how = if flags.target.database.is_some() { "pass `--reranker" } else { "start it with `--model" };
            format!("the server has no reranker; for English text, {how} cross-encoder/ms-marco-MiniLM-L6-v2`")
        }),
    };
    found.map(Some).map_err(Failure::Refused)
}

/// The rerankers that were trained on MS MARCO know only English. If the collection names no language, the hits show it.
fn language_warning(reranker: &str, settings: &Settings, hits: &[Value]) -> Option<String> {
    let options = settings.metadata.get(OPTIONS).and_then(Value::as_object);
    let mut languages: Vec<_> = options.into_iter().flat_map(Map::values).flat_map(language::of_options).collect();
    languages.retain(|name| name != language::NONE);
    if languages.is_empty() {
        let texts: Vec<&str> = hits.iter().filter_map(|hit| hit["payload"]["text"].as_str()).collect();
        languages.extend(language::detect(&texts.join("\n")));
    }
    languages.retain(|name| name != language::ENGLISH);
    (reranker.to_lowercase().contains("ms-marco") && !languages.is_empty()).then(|| {
        let languages = languages.join(", ");
        format!(
            "`{reranker}` was trained on English only, and may make the order worse for this collection ({languages})"
        )
    })
}

fn tell(message: &str) {
    // The search succeeds even if nobody reads this.
    let _ = writeln!(io::stderr(), "{}", printable(message));
}
