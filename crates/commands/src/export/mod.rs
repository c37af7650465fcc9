//! `quiver export`: writes the points of a collection as JSON Lines or Parquet, which `quiver import` reads back.

pub(crate) mod settings;
pub(crate) mod columns;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::client::Client;
use crate::database::{Needs, Target};
use crate::progress::Progress;
use crate::transfer::aliases::{Aliases, joined};
use crate::transfer::reader::{Reader, Total};
use crate::transfer::schema::Schema;
use settings::Settings;

/// The points of one call.
const PAGE: usize = 256;
/// The points of a row group, which are in memory together.
const ROW_GROUP: usize = 4096;

/// `quiver export`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Collection to export
    collection: String,
    /// Output file, ending in .jsonl, .jsonl.gz or .parquet. Use - to write JSON Lines to stdout
    file: PathBuf,
    /// Export only the points that match this filter
    #[arg(long, value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<Value>(text))]
    filter: Option<Value>,
    /// Omit the vectors
    #[arg(long)]
    no_vectors: bool,
    #[command(flatten)]
    target: Target,
}

/// Writes all points to a file, and returns their number.
type WriteFile = fn(&mut Export, File) -> Result<usize, Failure>;

struct Export<'a> {
    flags: &'a Flags,
    client: &'a Client,
    /// The collection's own name, which stays the same if an alias moves during the export.
    name: &'a str,
    schema: Schema,
}

/// Runs the command.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = &flags.target.open(Needs::default())?.client;
    let aliases = Aliases::of(client)?;
    let names = aliases.resolve(&flags.collection);
    let (Some(name), 1) = (names.first(), names.len()) else {
        let (given, names) = (&flags.collection, joined(&names));
        return Err(Failure::Refused(format!(
            "{given} stands for several collections, {names}; export each to its own file"
        )));
    };
    let mut export = Export { flags, client, name, schema: Schema::of(client, name)? };
    let own_aliases = aliases.0.iter().filter(|(_, collections)| collections.contains(name));
    export.schema.notes.extend(own_aliases.map(|(alias, _)| format!("left out: the alias {alias}")));
    let path = &flags.file;
    let name = path.to_string_lossy().to_lowercase();
    let write: WriteFile = match name.as_str() {
        "-" => {
            export.lines(out)?;
            export
                .schema
                .notes
                .push("left out: the collection's settings, which only an export to a file has".to_owned());
            return export.write_notes(&mut io::stderr());
        }
        _ if name.ends_with(".parquet") => |export, file| export.parquet(file),
        _ if name.ends_with(".jsonl") => |export, mut file| export.lines(&mut file),
        _ if name.ends_with(".jsonl.gz") => |export, file| {
            let mut packed = GzEncoder::new(file, Compression::fast());
            let count = export.lines(&mut packed)?;
            packed.finish()?;
            Ok(count)
        },
        _ => {
            let why = "its name has to end in .jsonl, .jsonl.gz or .parquet".to_owned();
            return Err(Failure::File { path: path.clone(), why });
        }
    };
    let count = replace(path, |file| write(&mut export, file))?;
    let beside = settings::path_beside(path);
    replace(&beside, |mut file| Ok(writeln!(file, "{:#}", json!(export.schema))?))?;
    let (path, beside) = (path.display(), beside.display());
    writeln!(out, "{count} points are in {path}, and the collection's settings in {beside}")?;
    export.write_notes(out)
}

impl Export<'_> {
    fn write_notes(&self, out: &mut dyn Write) -> Result<(), Failure> {
        Ok(self.schema.notes.iter().try_for_each(|note| writeln!(out, "{note}"))?)
    }

    fn lines(&mut self, out: &mut dyn Write) -> Result<usize, Failure> {
        let mut out = BufWriter::new(out);
        let count = self.batches(PAGE, |points| {
            points.iter().try_for_each(|point| {
                serde_json::to_writer(&mut out, point)?;
                writeln!(out)
            })
        })?;
        out.flush()?;
        Ok(count)
    }

    fn parquet(&mut self, file: File) -> Result<usize, Failure> {
        let mut writer = columns::Writer::new(file, &Settings::of(&self.schema)?).map_err(io::Error::other)?;
        let count = self.batches(ROW_GROUP, |points| writer.write(points).map_err(io::Error::other))?;
        writer.finish().map_err(io::Error::other)?;
        Ok(count)
    }

    /// Calls `write` with up to `size` points at a time, ordered by shard key and ID. Afterwards the schema describes these points.
    fn batches(&mut self, size: usize, mut write: impl FnMut(&[Value]) -> io::Result<()>) -> Result<usize, Failure> {
        let mut reader = Reader::new(self.client, self.name, &self.schema, self.flags.filter.clone())?;
        let progress = Progress::new("points exported", reader.expected().unwrap_or(self.schema.points));
        let (mut batch, mut count, mut exported) = (Vec::new(), 0_usize, Vec::new());
        for mut part in self.schema.parts() {
            let earlier = count;
            reader.read(&part, PAGE, !self.flags.no_vectors, &mut |mut point: Map<String, Value>| {
                point.retain(|member, _| matches!(member.as_str(), "id" | "vector" | "payload"));
                point.extend(part.key.clone().map(|key| ("shard_key".to_owned(), key)));
                batch.push(Value::Object(point));
                count += 1;
                progress.advance(1);
                if batch.len() >= size {
                    write(&batch)?;
                    batch.clear();
                }
                Ok(())
            })?;
            part.cold_points_count = part.is_cold.then_some((count - earlier) as u64);
            // The export of one tenant must not name the others.
            if count > earlier || self.flags.filter.is_none() {
                exported.push(part);
            }
        }
        if !batch.is_empty() {
            write(&batch)?;
        }
        let (total, note) = reader.finish()?;
        self.schema.notes.extend(note);
        match total {
            Total::Equal => {}
            Total::Changed(figures) => {
                self.schema.notes.push(format!("left out: some changes during the export; {figures}"))
            }
            Total::Short(figures) => return Err(Failure::Refused(format!("the export is incomplete: {figures}"))),
        }
        self.schema.points = count as u64;
        self.schema.shard_keys = self.schema.shard_keys.is_some().then_some(exported);
        Ok(count)
    }
}

/// The file gets its name when it is complete, so that a failed export is not taken for a whole one.
fn replace<T>(path: &Path, write: impl FnOnce(File) -> Result<T, Failure>) -> Result<T, Failure> {
    let partial = path.with_added_extension("partial");
    let attempt = || {
        let file = File::create(&partial)?;
        let written = write(file.try_clone()?)?;
        file.sync_all()?;
        fs::rename(&partial, path)?;
        Ok(written)
    };
    attempt().map_err(|failure| {
        // The first failure is the one to tell.
        let _ = fs::remove_file(&partial);
        match failure {
            Failure::Output(error) => Failure::File { path: path.to_owned(), why: error.to_string() },
            other => other,
        }
    })
}
