//! `quiver export`: writes the points of a collection as JSON Lines or Parquet, which `quiver import` reads back.

pub(crate) mod settings;
pub(crate) mod columns;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use crate::Failure;
use crate::database::{Needs, Target};
use crate::points::Points;
use crate::progress::Progress;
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
type WriteFile = fn(&Export, File) -> Result<usize, Failure>;

struct Export<'a> {
    flags: &'a Flags,
    points: Points<'a>,
    settings: Settings,
}

/// Runs the command.
pub fn run(flags: &Flags, out: &mut dyn Write) -> Result<(), Failure> {
    let client = &flags.target.open(Needs::default())?.client;
    let settings = Settings::of(client, &flags.collection)?;
    let export = Export { flags, points: Points { client, collection: &flags.collection }, settings };
    let path = &flags.file;
    let name = path.to_string_lossy().to_lowercase();
    let write: WriteFile = match name.as_str() {
        "-" => return export.lines(out).map(drop),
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
    let count = replace(path, |file| write(&export, file))?;
    let beside = settings::path_beside(path);
    replace(&beside, |mut file| Ok(writeln!(file, "{:#}", json!(export.settings))?))?;
    let (path, beside) = (path.display(), beside.display());
    Ok(writeln!(out, "{count} points are in {path}, and the collection's settings in {beside}")?)
}

impl Export<'_> {
    fn lines(&self, out: &mut dyn Write) -> Result<usize, Failure> {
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

    fn parquet(&self, file: File) -> Result<usize, Failure> {
        let mut writer = columns::Writer::new(file, &self.settings).map_err(io::Error::other)?;
        let count = self.batches(ROW_GROUP, |points| writer.write(points).map_err(io::Error::other))?;
        writer.finish().map_err(io::Error::other)?;
        Ok(count)
    }

    /// Calls `write` with about `size` points at a time, in the order of their ids.
    fn batches(&self, size: usize, mut write: impl FnMut(&[Value]) -> io::Result<()>) -> Result<usize, Failure> {
        let filter = &self.flags.filter;
        let counted: Value = self.points.post("points/count", &json!({ "filter": filter, "exact": true }))?;
        let progress = Progress::new("points exported", counted["count"].as_u64().unwrap_or(0));
        let request =
            json!({ "limit": PAGE, "filter": filter, "with_payload": true, "with_vector": !self.flags.no_vectors });
        let (mut batch, mut count) = (Vec::new(), 0);
        for page in self.points.pages::<serde_json::Map<String, Value>>(request) {
            let page = page?;
            count += page.points.len();
            progress.advance(page.points.len() as u64);
            batch.extend(page.points.into_iter().map(|mut point| {
                point.retain(|member, _| matches!(member.as_str(), "id" | "vector" | "payload"));
                Value::Object(point)
            }));
            if batch.len() >= size || page.next_page_offset.is_none() && !batch.is_empty() {
                write(&batch)?;
                batch.clear();
            }
        }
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
