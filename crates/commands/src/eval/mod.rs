//! `quiver eval`: how well do several ways to query a collection find what judges call relevant, and how fast?

mod files;
mod template;
mod metrics;
mod report;

use std::collections::HashSet;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Instant;

use serde::Deserialize;
use serde_json::{Value, json};

use self::files::Query;
use self::metrics::{Grades, Measures};
use self::report::{Report, Run};
use self::template::Template;
use crate::Failure;
use crate::client::Client;
use crate::database::{Needs, Target};
use crate::points::{PointId, Points};
use crate::progress::Progress;

/// How many passages are asked for at first for each document, and by what that grows while they are too few.
const PASSAGES_PER_DOCUMENT: usize = 4;

/// `quiver eval`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Collection to query
    collection: String,
    /// JSONL, TSV or CSV file with an ID and a text for each query
    #[arg(long, value_name = "FILE")]
    queries: PathBuf,
    /// Relevance judgments: a TREC qrels file, or a TSV or CSV file with query, document and grade
    #[arg(long, alias = "qrels", value_name = "FILE")]
    judgements: PathBuf,
    /// Query template: words, dense, both, reranked, or a request body that contains {{text}}, given as FILE, NAME=FILE
    /// or NAME=JSON. Repeat the flag to compare other templates with the
    /// first [default: every built-in template that the collection supports]
    #[arg(long)]
    template: Vec<String>,
    /// Payload field that holds the ID of the judged document. Each document is ranked by its best
    /// passage [default: the point ID]
    #[arg(long, value_name = "FIELD")]
    id_field: Option<String>,
    /// Rank cutoff: the number of top documents to evaluate for each query
    #[arg(long, default_value = "10", value_name = "NUMBER")]
    at: NonZeroUsize,
    /// Reranker model [default: the server's first reranker]
    #[arg(long, value_name = "MODEL")]
    reranker: Option<String>,
    /// Number of passages to rerank
    #[arg(long, default_value = "20", value_name = "NUMBER")]
    candidates: NonZeroUsize,
    /// Payload field that holds the text to rerank [default: the server's choice for the collection]
    #[arg(long, value_name = "FIELD")]
    text_field: Option<String>,
    /// Print the report as JSON, including the metrics of each query
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// A query that has a relevant document.
struct Topic {
    id: String,
    query: Query,
    grades: Grades,
}

/// Runs `quiver eval`.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let (queries, mut judgements) = (files::queries(&flags.queries)?, files::judgements(&flags.judgements)?);
    let given = queries.len();
    let topic = |(id, query)| {
        let grades = judgements.remove(&id).filter(|grades| grades.values().any(|grade| *grade > 0.0))?;
        Some(Topic { id, query, grades })
    };
    let topics: Vec<Topic> = queries.into_iter().filter_map(topic).collect();
    if topics.is_empty() {
        let why =
            format!("it has no relevant document for any of the {given} queries; do the ids of the queries agree?");
        return Err(Failure::File { path: flags.judgements.clone(), why });
    }
    let client = &flags.target.open(Needs { model: flags.reranker.as_deref(), ..Needs::default() })?.client;
    let templates = template::chosen(flags, client)?;
    let search = Search { client, id_field: flags.id_field.as_deref(), at: flags.at.get() };
    // A mistake in the last template shows before the long work, and no model's loading is timed.
    templates.iter().try_for_each(|template| search.ranking(template, &topics[0]).map(drop))?;
    let runs: Vec<Run> = templates.iter().map(|template| search.run(template, &topics)).collect::<Result<_, _>>()?;
    let ids: Vec<String> = topics.into_iter().map(|topic| topic.id).collect();
    let report = Report::new(&runs, &ids, search.at, given - ids.len());
    match flags.json {
        true => writeln!(out, "{}", json!(report))?,
        false => report.write_tables(out)?,
    }
    Ok(())
}

struct Search<'a> {
    client: &'a Client,
    id_field: Option<&'a str>,
    at: usize,
}

#[derive(Deserialize)]
struct Hits {
    points: Vec<Hit>,
}

#[derive(Deserialize)]
struct Hit {
    id: PointId,
    #[serde(default)]
    payload: Value,
}

impl Search<'_> {
    fn run(&self, template: &Template, topics: &[Topic]) -> Result<Run, Failure> {
        let progress = Progress::new(&template.name, topics.len() as u64);
        let mut run = Run { name: template.name.clone(), measures: Vec::new(), milliseconds: Vec::new() };
        let mut found = HashSet::new();
        for topic in topics {
            let (ranking, milliseconds) = self.ranking(template, topic)?;
            run.measures.push(Measures::of(&ranking, &topic.grades, self.at));
            run.milliseconds.push(milliseconds);
            found.extend(ranking);
            progress.advance(1);
        }
        let mut judged = topics.iter().flat_map(|topic| topic.grades.keys());
        match (found.iter().min(), judged.clone().min()) {
            (Some(a_found), Some(a_judged)) if !judged.any(|id| found.contains(id)) => Err(Failure::Refused(format!(
                "template {} finds no judged document for any query: it finds ids like {a_found}, and the judgements \
                 have ids like {a_judged}; name the payload field that holds them with `--id-field`",
                template.name
            ))),
            _ => Ok(run),
        }
    }

    /// The documents in the order of their best passages, and the milliseconds of the request that brought them.
    fn ranking(&self, template: &Template, topic: &Topic) -> Result<(Vec<String>, f64), Failure> {
        let refused = |why| Failure::Refused(format!("template {}, query {}: {why}", template.name, topic.id));
        let mut request = template.filled(&topic.query).map_err(refused)?;
        request["with_payload"] = self.id_field.map_or(json!(false), |field| json!([field]));
        let mut limit = self.at.saturating_mul(self.id_field.map_or(1, |_| PASSAGES_PER_DOCUMENT));
        loop {
            request["limit"] = limit.into();
            let began = Instant::now();
            let points = Points { client: self.client, collection: &template.collection };
            let Hits { points: hits } = points.post("points/query", &request).map_err(|failure| match failure {
                Failure::Refused(why) => refused(why),
                other => other,
            })?;
            let milliseconds = began.elapsed().as_secs_f64() * 1e3;
            let mut ranking: Vec<_> =
                hits.iter().map(|hit| self.document(hit)).collect::<Result<_, _>>().map_err(refused)?;
            let mut seen = HashSet::new();
            ranking.retain(|document| seen.insert(document.clone()));
            if ranking.len() >= self.at || hits.len() < limit {
                return Ok((ranking, milliseconds));
            }
            limit = limit.saturating_mul(PASSAGES_PER_DOCUMENT);
        }
    }

    fn document(&self, hit: &Hit) -> Result<String, String> {
        let Some(field) = self.id_field else { return Ok(hit.id.to_string()) };
        let value = field.split('.').fold(&hit.payload, |value, key| &value[key]);
        files::id_of(value).ok_or_else(|| format!("point {} has no string or number in the field `{field}`", hit.id))
    }
}
