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
mod copy;
mod aliases;

use std::collections::BTreeMap;
use std::io::Write;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use self::server::Server;
use self::source::{Distance, Source};
use crate::Failure;
use crate::database::{Access, Needs, Target};

/// `quiver migrate`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Source to copy from: a Qdrant-compatible server as http(s)://HOST:6333, pgvector as
    /// postgresql://USER@HOST/DATABASE, a Chroma directory, or a FAISS or hnswlib index file
    #[arg(long, value_name = "SOURCE")]
    from: String,
    /// Source collection, alias or table to copy. May be repeated [default: all]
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
    target: Target,
}

/// Runs `quiver migrate`.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    // A mistyped source must not leave an empty database behind.
    let (sources, server) = open(flags)?;
    let client = &flags.target.open(Needs { model: None, access: Access::Write })?.client;
    let (mut copies, mut problems) = (BTreeMap::new(), Vec::new());
    let wanted: Vec<String> = match server.as_ref().map(Server::aliases).transpose()? {
        Some(aliases) => flags.collection.iter().flat_map(|name| aliases.resolve(name)).collect(),
        None => flags.collection.clone(),
    };
    for mut source in chosen(sources, &wanted, flags)? {
        let name = flags.name.clone().unwrap_or_else(|| source.name().to_owned());
        match copy::run(&mut *source, client, &name, flags, out) {
            Ok(()) => drop(copies.insert(source.name().to_owned(), name)),
            // What hinders one collection need not hinder the others.
            Err(failure @ (Failure::Refused(_) | Failure::File { .. })) => problems.push(format!("{name}: {failure}")),
            Err(failure) => return Err(failure),
        }
    }
    if let Some(server) = server.filter(|_| !copies.is_empty()) {
        problems.extend(aliases::copy(client, &server.aliases()?, &copies, flags.overwrite, out)?);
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

fn chosen(mut sources: Sources, wanted: &[String], flags: &Flags) -> Result<Sources, Failure> {
    sources.sort_by(|a, b| a.name().cmp(b.name()));
    let names: Vec<&str> = sources.iter().map(|source| source.name()).collect();
    if names.is_empty() {
        return Err(Failure::Refused("the source has no collection, or no table with a vector".to_owned()));
    }
    if let Some(unknown) = wanted.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(Failure::Refused(format!("the source has no {unknown}; it has {}", names.join(", "))));
    }
    sources.retain(|source| wanted.is_empty() || wanted.iter().any(|name| name == source.name()));
    if flags.name.is_some() && sources.len() > 1 {
        return Err(Failure::Refused("`--as` applies to one collection: select it with `--collection`".to_owned()));
    }
    Ok(sources)
}
