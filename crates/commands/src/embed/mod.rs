//! `quiver embed`: computes a vector from the stored texts of a collection, and then lets text searches use it. docs/embed.md describes it.
//!
//! All state is in the collection, so the command may end at any moment. Modules are in reading order.

mod texts;
mod adoption;
mod vectors;
mod pass;

pub(crate) use texts::TEXT_FIELDS;
pub(crate) use vectors::is_source_vector;

use std::io::Write;

use crate::Failure;
use crate::client::Client;
use crate::database::{Access, Needs, Target};
use crate::models::{self, BM25, is_bm25};
use crate::points::Points;
use crate::terminal::printable;
use crate::transfer::schema::Schema;
use pass::{Outcome, Pass};
use texts::Texts;
use vectors::{Change, Vectors};

/// The switch follows a pass that has embedded at most this many texts, or after which there is no point in waiting for fewer.
const CAUGHT_UP: u64 = 64;
/// The report names this many of the points whose texts were refused.
const NAMED_MAX: usize = 10;

/// `quiver embed`.
#[derive(Debug, clap::Args)]
// The server embeds a batch before it answers.
#[command(mut_arg("timeout", |timeout| timeout.default_value("300")))]
pub struct Flags {
    /// Collection whose texts are embedded
    collection: String,
    /// Embedding model of the server, or bm25 for a search by words
    #[arg(long, required_unless_present = "drop")]
    model: Option<String>,
    #[command(flatten)]
    options: Options,
    /// Delete a vector that text searches do not use: the old one after a switch, or the new one before it
    #[arg(long, value_name = "VECTOR", conflicts_with = "model")]
    drop: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Default, clap::Args)]
struct Options {
    /// Payload field that holds the text, which may be a nested path. Repeat the flag to join several
    /// fields [default: those of the last run, or else text, content, page_content, ...]
    #[arg(long, value_name = "FIELD")]
    text: Vec<String>,
    /// Languages for bm25, such as german, de,en or none [default: the collection's, or else detected]
    #[arg(long, value_delimiter = ',', value_parser = crate::language::parse)]
    language: Vec<String>,
    /// Vector to replace, if several have a model for text
    #[arg(long, value_name = "VECTOR")]
    replace: Option<String>,
    /// Compute new vectors although the searched ones are of this model, for example after texts were changed without them
    #[arg(long)]
    again: bool,
    /// Go back to the old vectors of this model, and compute only the missing ones. They are outdated where a text was
    /// changed by a write that did not compute them
    #[arg(long, conflicts_with = "again")]
    reuse: bool,
    /// Compute the new vectors, but let text searches go on with the old ones, so that `quiver eval` can compare both
    #[arg(long)]
    no_switch: bool,
    /// Switch, or drop the old vector, even if some points lack the new one
    #[arg(long, conflicts_with = "no_switch")]
    force: bool,
    /// Go on although writing the vectors restarts the TTL of every point
    #[arg(long)]
    restart_ttl: bool,
    /// Number of batches of 32 texts that are embedded at once
    #[arg(long, default_value_t = 2, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..))]
    parallel: u8,
}

/// Runs the command.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let needs = Needs { model: flags.model.as_deref().filter(|model| !is_bm25(model)), access: Access::Change };
    let points = Points { client: &flags.target.open(needs)?.client, collection: &flags.collection };
    let say = &mut |line: &str| Ok(writeln!(out, "{}", printable(line))?);
    match (&flags.model, &flags.drop) {
        (Some(model), _) => embed(points, model, &flags.options, say),
        (None, vector) => {
            let vector = vector.as_deref().unwrap_or_default();
            Vectors::read(points)?.drop_standby(vector, flags.options.force)?;
            say(&format!("{}: the vector `{vector}` is dropped", flags.collection))
        }
    }
}

/// Takes a line of the report.
pub(crate) type Say<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

/// Gives all points with a text a vector for the model, as an import needs it.
pub(crate) fn complete(
    client: &Client,
    collection: &str,
    model: &str,
    restart_ttl: bool,
    say: Say,
) -> Result<(), Failure> {
    let options = Options { force: true, restart_ttl, parallel: 2, ..Options::default() };
    embed(Points { client, collection }, model, &options, say)
}

fn embed(points: Points, model: &str, options: &Options, say: Say) -> Result<(), Failure> {
    let (name, vectors, offered) = (points.collection, Vectors::read(points)?, models::of_kind(points.client, "text")?);
    let model = models::choose(&offered, Some(model)).map_err(Failure::Refused)?;
    if model.is_some() && !options.language.is_empty() {
        return Err(Failure::Refused("`--language` applies only to `--model bm25`".to_owned()));
    }
    let schema = Schema::of(points.client, name)?;
    let (texts, sample) =
        Texts::choose(points, &schema, &vectors.settings, model.map_or(BM25, |model| &model.name), options)?;
    let change = vectors.plan(model, options, (&texts, &sample))?;
    if schema.has_ttl() && schema.points > 0 && !change.is_adopted && !options.restart_ttl {
        return Err(Failure::Refused(format!(
            "the points of `{name}` expire, and writing a vector restarts the TTL of its point; \
             `quiver embed {name} --model {} --restart-ttl` accepts that",
            change.model
        )));
    }
    let Change { vector, model: model_name, .. } = &change;
    if change.is_adopted {
        say(&format!("the stored vectors of {} are those of `{model_name}`, so they are kept", shown(vector)))?;
    }
    let source = vectors.begin(&change, &texts)?;
    let tokens_max = model.and_then(|model| model.max_tokens);
    let pass = Pass { points, change: &change, texts: &texts, source, tokens_max, parallel: options.parallel.into() };
    let (mut outcome, mut before) = (pass.run(Outcome::default())?, u64::MAX);
    while outcome.latest > CAUGHT_UP && outcome.latest < before {
        (before, outcome) = (outcome.latest, pass.run(outcome)?);
    }
    let is_complete = outcome.refused.is_empty() && outcome.only_old == 0;
    let switches = !change.is_searched && !options.no_switch && (is_complete || options.force);
    if switches {
        Vectors::read(points)?.switch(&change, sample.shard_key.as_ref())?;
        outcome = pass.run(outcome)?;
    }
    if switches || change.is_searched {
        vectors.drop_source(vector)?;
    }
    report(&outcome, &pass, say)?;
    match (&change.replaces, switches) {
        (Some(old), true) => say(&format!(
            "text searches now use {}; `quiver embed {name} --drop '{old}'` deletes the old vectors",
            shown(vector)
        )),
        _ if switches || (change.is_searched && (is_complete || options.force)) => {
            say(&format!("text searches use {}", shown(vector)))
        }
        _ if change.is_searched => Err(Failure::Refused(format!("some points lack {}", shown(vector)))),
        _ if options.no_switch => say(&format!(
            "text searches do not use {} yet; `quiver eval` compares it, and this command without `--no-switch` switches to it",
            shown(vector)
        )),
        _ => Err(Failure::Refused(
            "text searches were not switched, because they would lose these points; correct them, or pass `--force`"
                .to_owned(),
        )),
    }
}

fn report(outcome: &Outcome, pass: &Pass, say: Say) -> Result<(), Failure> {
    let Outcome { embedded, too_long, without_text, only_old, refused, note, .. } = outcome;
    let (name, Change { vector, model, .. }) = (pass.points.collection, pass.change);
    for (id, why) in refused.iter().take(NAMED_MAX) {
        say(&format!("point {id}: {why}"))?;
    }
    let counted = [
        (refused.len() as u64, "texts were refused".to_owned()),
        (*without_text, format!("points have no text in {}, and get no vector", pass.texts)),
        (*only_old, "of them are found by the old vector".to_owned()),
        (
            *too_long,
            format!("texts are longer than `{model}` reads; an import divides its passages when it runs again"),
        ),
    ];
    counted.iter().filter(|(count, _)| *count > 0).try_for_each(|(count, what)| say(&format!("{count} {what}")))?;
    note.iter().try_for_each(|note| say(note))?;
    say(&format!("{name}: {embedded} texts embedded with `{model}` as {}", shown(vector)))
}

fn shown(vector: &str) -> String {
    if vector.is_empty() { "the unnamed vector".to_owned() } else { format!("the vector `{vector}`") }
}
