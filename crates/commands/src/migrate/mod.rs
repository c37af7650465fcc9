//! `quiver migrate`: copies collections from a server of the protocol, or from another store of vectors.

mod source;
mod searches;
mod server;
mod pgvector;
mod binary;
mod faiss;
mod hnswlib;
mod chroma;
mod content;
mod pass;
mod target;

use std::collections::BTreeMap;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use self::pass::{Pass, Tally};
use self::searches::Verdict;
use self::server::Server;
use self::source::{Distance, Source};
use self::target::Target;
use crate::Failure;
use crate::client::{Client, Connection};
use crate::points::Points;
use crate::progress::Progress;

/// `quiver migrate`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Source to copy from: a Qdrant-compatible server as http(s)://HOST:6333, pgvector as
    /// postgresql://USER@HOST/DATABASE, a Chroma directory, or a FAISS or hnswlib index file
    #[arg(long, value_name = "SOURCE")]
    from: String,
    /// Source collection or table to copy. May be repeated [default: all]
    #[arg(long, visible_alias = "table", value_name = "NAME")]
    collection: Vec<String>,
    /// Name of the target collection, when only one collection is copied
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Overwrite existing collections and aliases to match the source. Points that are not in the source are deleted
    #[arg(long)]
    overwrite: bool,
    /// Maximum number of passes. The migration fails if every pass finds that the source has changed
    #[arg(long, default_value = "3", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(2..))]
    passes: u32,
    /// Finish without comparing the results of some exact searches in the source and the copy
    #[arg(long)]
    no_searches: bool,
    /// Number of points per request [default: depends on the vector size, at most 2000]
    #[arg(long, value_name = "NUMBER")]
    batch: Option<NonZeroUsize>,
    /// Distance metric for hnswlib, pgvector and FAISS sources [default: the metric of the index, if known]
    #[arg(long, ignore_case = true)]
    distance: Option<Distance>,
    /// Table column that holds the point IDs [default: the primary key]
    #[arg(long, value_name = "COLUMN")]
    id_column: Option<String>,
    /// API key of the source [default: the environment variable QUIVER_FROM_API_KEY]
    #[arg(long, value_name = "KEY")]
    from_api_key: Option<String>,
    /// PEM file with the CA certificates to trust for the source, instead of the system's
    #[arg(long, value_name = "FILE")]
    from_ca_cert: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `quiver migrate`.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = Client::new(&flags.connection)?;
    let (sources, server) = open(flags)?;
    let (mut copies, mut problems) = (BTreeMap::new(), Vec::new());
    for mut source in chosen(sources, flags)? {
        let name = flags.name.clone().unwrap_or_else(|| source.name().to_owned());
        match copy(&mut *source, &Target { client: &client, name: &name }, flags, out) {
            Ok(()) => drop(copies.insert(source.name().to_owned(), name)),
            // What hinders one collection need not hinder the others.
            Err(failure @ (Failure::Refused(_) | Failure::File { .. })) => problems.push(format!("{name}: {failure}")),
            Err(failure) => return Err(failure),
        }
    }
    if let Some(server) = server.filter(|_| !copies.is_empty()) {
        problems.extend(target::copy_aliases(&client, &server.aliases()?, &copies, flags.overwrite)?);
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::Refused(problems.join("\n"))) }
}

type Sources = Vec<Box<dyn Source>>;

/// What `--from` has, and the server if it is one.
fn open(flags: &Flags) -> Result<(Sources, Option<Server>), Failure> {
    let path = Path::new(&flags.from);
    let sources = match flags.from.split_once("://").map(|(scheme, _)| scheme) {
        Some("http" | "https") => {
            let server = Server::new(flags)?;
            return Ok((server.collections()?, Some(server)));
        }
        Some("postgres" | "postgresql") => pgvector::tables(flags)?,
        None if path.is_dir() => chroma::collections(path)?,
        None if path.is_file() && faiss::is_index(path)? => {
            vec![Box::new(faiss::Index::open(path, flags.distance)?) as _]
        }
        None if path.is_file() => vec![Box::new(hnswlib::Index::open(path, flags.distance)?) as _],
        // It is not repeated, as it may have a password.
        _ => {
            let kinds = "not a file, a directory, or a URL that begins with http://, https:// or postgresql://";
            return Err(Failure::Refused(format!("`--from` is {kinds}")));
        }
    };
    Ok((sources, None))
}

fn chosen(mut sources: Sources, flags: &Flags) -> Result<Sources, Failure> {
    sources.sort_by(|a, b| a.name().cmp(b.name()));
    let names: Vec<&str> = sources.iter().map(|source| source.name()).collect();
    if names.is_empty() {
        return Err(Failure::Refused("the source has no collection, or no table with a vector".to_owned()));
    }
    if let Some(unknown) = flags.collection.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(Failure::Refused(format!("the source has no {unknown}; it has {}", names.join(", "))));
    }
    sources.retain(|source| flags.collection.is_empty() || flags.collection.iter().any(|name| name == source.name()));
    if flags.name.is_some() && sources.len() > 1 {
        return Err(Failure::Refused("`--as` applies to one collection: select it with `--collection`".to_owned()));
    }
    Ok(sources)
}

/// Makes passes until one finds no difference.
fn copy(source: &mut dyn Source, target: &Target, flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let name = target.name;
    let (schema, points) = (source.schema()?, Points { client: target.client, collection: name });
    schema.notes.iter().try_for_each(|note| writeln!(out, "{name}: {note}"))?;
    let writes = target.claim(&schema, &source.origin())? || flags.overwrite;
    let foreign = |how: &str| {
        let advice = "`--as` names another collection, `--overwrite` makes this one equal to the source";
        Failure::Refused(format!("it exists, and is left as it is: {how}; {advice}"))
    };
    for number in 1..=flags.passes {
        let schema = source.schema()?;
        if writes {
            target.prepare(&schema)?;
        } else if !target.has_shard_keys(&schema)? {
            return Err(foreign("it lacks shard keys of the source"));
        }
        let pass = Pass {
            target: points,
            writes,
            batch: flags.batch.map_or_else(|| schema.batch(), NonZeroUsize::get),
            progress: Progress::new(format!("{name}, pass {number}"), schema.points),
        };
        let tally = pass.run(source, &schema)?;
        drop(pass);
        let Tally { read, missing, changed, surplus, held, digests: [digest, _] } = tally;
        if tally.is_equal() {
            match if flags.no_searches { Ok(Verdict::Same(0)) } else { searches::compare(source, &schema, points) } {
                Ok(Verdict::Same(0)) => {}
                Ok(Verdict::Same(count)) => {
                    writeln!(out, "{name}: {count} exact searches have the same scores on both sides")?
                }
                // The source may have been changed since the pass.
                Ok(Verdict::Different(_)) if number < flags.passes => continue,
                Ok(Verdict::Different(how)) => {
                    return Err(Failure::Refused(format!(
                        "the points are equal, but {how}; `--no-searches` accepts that"
                    )));
                }
                Err(why) => writeln!(out, "{name}: searches could not be compared: {why}")?,
            }
            if writes {
                target.finish(&schema)?;
            }
            return Ok(writeln!(
                out,
                "{name}: equal to the source; both have {held} points and the digest {digest:016x}"
            )?);
        }
        if !writes {
            return Err(foreign(&format!(
                "of {read} points, {missing} are missing and {changed} differ; it has {held} in total"
            )));
        }
        writeln!(
            out,
            "{name}: pass {number} read {read} points: {missing} added, {changed} changed, {surplus} deleted"
        )?;
    }
    let advice = "stop the writes to the source and run this again, which copies only what differs";
    Err(Failure::Refused(format!("not finished, as each of {} passes found differences; {advice}", flags.passes)))
}
