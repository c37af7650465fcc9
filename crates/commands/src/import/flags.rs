//! The flags of `quiver import`.

use std::path::{Path, PathBuf};

use encoding_rs::Encoding;
use serde_json::{Map, Value};

use super::converter::Converter;
use super::format::{self, Format};
use super::stamps::{SEQUENCE, STAMP};
use crate::database::Target;

/// The columns that count as the text, the heading and the vector unless a flag names one, the best first.
const TEXT_COLUMNS: [&str; 7] = ["text", "content", "page_content", "body", "passage", "abstract", "description"];
const HEADING_COLUMNS: [&str; 2] = ["heading", "title"];
pub(super) const VECTOR_COLUMNS: [&str; 4] = ["vector", "embedding", "embeddings", "emb"];

pub(super) const DEFAULT_PASSAGE_CHARS: u32 = 1000;

/// `quiver import`.
#[derive(Clone, Debug, clap::Args)]
// The server may have to embed a batch before it answers.
#[command(mut_arg("timeout", |timeout| timeout.default_value("300")))]
pub struct Flags {
    /// Collection to import into; it is created if it does not exist
    pub(super) collection: String,
    /// Files and directories to import
    #[arg(required = true, value_name = "PATH")]
    pub(super) paths: Vec<PathBuf>,
    /// Embedding model. If the collection is searched only by words, its stored texts are embedded
    /// too [default: the collection's model, or else the server's first model]
    #[arg(long)]
    pub(super) model: Option<String>,
    /// Languages of a new collection, which choose its stemmers and stopwords, such as german, de,en or
    /// none [default: detected]
    #[arg(long, value_delimiter = ',', value_parser = crate::language::parse)]
    pub(super) language: Vec<String>,
    /// Distance metric of a new collection, when the files contain
    /// vectors [default: the metric named in the file, or else cosine]
    #[arg(long, ignore_case = true)]
    pub(super) distance: Option<Distance>,
    /// Maximum length of a passage (chunk), in characters. Passages that the model cannot read whole are divided
    /// further [default: that of the last import of these paths, or else 1000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(20..))]
    pub(super) passage_chars: Option<u32>,
    /// Payload fields for all points, as KEY=VALUE or as a JSON object. May be repeated. Later imports keep them for these files
    #[arg(long, value_name = "FIELDS", value_parser = metadata)]
    pub(super) metadata: Vec<Map<String, Value>>,
    /// Shard key of the points, which is created if necessary. Digits are a number, unless they are in double quotes
    #[arg(long, value_name = "KEY", value_parser = shard_key)]
    pub(super) shard_key: Option<Value>,
    /// Name that identifies PATH in the collection, so that a later import can read the same files from another
    /// location. Requires a single PATH
    #[arg(long)]
    pub(super) name: Option<PathBuf>,
    /// Keep the points of passages, rows and files that have been removed since the last import
    #[arg(long)]
    pub(super) keep: bool,
    /// Read the files and report what would change, but write nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Keep running, and import files whenever they are added, changed or removed
    #[arg(long, conflicts_with = "dry_run")]
    pub(super) watch: bool,
    /// Import only the files that match this pattern, written as in .gitignore. May be repeated
    #[arg(long, value_name = "GLOB", help_heading = "Directories")]
    pub(super) include: Vec<String>,
    /// Skip the files and directories that match this pattern. May be repeated
    #[arg(long, value_name = "GLOB", help_heading = "Directories")]
    pub(super) exclude: Vec<String>,
    /// Also import files that .gitignore lists, dependencies and generated files
    #[arg(long, visible_alias = "no-gitignore", help_heading = "Directories")]
    pub(super) no_ignore: bool,
    /// Remove the points of files that are now ignored or excluded, of directories that have lost all their
    /// files, and those left behind by a directory that has moved
    #[arg(long, conflicts_with = "keep", help_heading = "Directories")]
    pub(super) prune: bool,
    /// Maximum decompressed size of a document that is not streamed, and of one line, in MiB
    #[arg(long, value_name = "MIB", default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..), help_heading = "Limits")]
    pub(super) max_size: u32,
    /// Seconds that a parser may work without producing output; one second is added for each MiB of the file
    #[arg(long, value_name = "SECONDS", default_value_t = 60, help_heading = "Limits")]
    pub(super) parse_timeout: u32,
    /// Program that turns one type of file into Markdown or HTML, as in 'pdf=PROGRAM {input}'. It prints the result, or writes it
    /// to the directory {output}. No shell is used. May be repeated
    #[arg(long, value_name = "EXTENSIONS=COMMAND", value_parser = Converter::parse, help_heading = "Other programs")]
    pub(super) convert: Vec<Converter>,
    /// Seconds that a converter may take for one file
    #[arg(long, value_name = "SECONDS", default_value_t = 900, help_heading = "Other programs")]
    pub(super) convert_timeout: u32,
    /// Tesseract's languages for scanned pages, such as deu+eng, or none to leave these pages out [default: eng]
    #[arg(long, value_name = "LANGUAGES", help_heading = "Other programs")]
    pub(super) ocr: Option<String>,
    /// Format of all files [default: detected from the file names]
    #[arg(long)]
    pub(super) format: Option<Format>,
    /// Character encoding of all text, such as windows-1252 or shift_jis [default: detected]
    #[arg(long, value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Column that holds the text, which may be a nested path. Repeat the flag to join several columns [default: text, content, body, ...]
    #[arg(long, value_name = "COLUMN", help_heading = "Tables")]
    pub(super) text: Vec<String>,
    /// Column that holds the heading of the text [default: heading, title]
    #[arg(long, value_name = "COLUMN", help_heading = "Tables")]
    pub(super) heading: Option<String>,
    /// Column that holds the vector, which may be a nested path [default: vector, embedding, ...]
    #[arg(long, value_name = "COLUMN", help_heading = "Tables")]
    pub(super) vector: Option<String>,
    /// Column that holds the point ID, or `row` to use the row number. With this flag, each row becomes exactly one
    /// point
    #[arg(long, value_name = "COLUMN", help_heading = "Tables")]
    pub(super) id: Option<String>,
    /// Order of day and month in CSV dates such as 01/02/2024
    #[arg(long, help_heading = "Tables")]
    pub(super) dates: Option<DateOrder>,
    /// Decimal separator of numbers in CSV files
    #[arg(long, help_heading = "Tables")]
    pub(super) decimal: Option<DecimalMark>,
    /// Dataset to read from an HDF5 file [default: train, or else the only matrix in the file]
    #[arg(long, help_heading = "Tables")]
    pub(super) dataset: Option<String>,
    #[command(flatten)]
    pub(super) target: Target,
}

#[derive(Clone, Copy, Debug, serde::Serialize, clap::ValueEnum)]
pub(super) enum Distance {
    Cosine,
    Dot,
    Euclid,
    Manhattan,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum DateOrder {
    DayFirst,
    MonthFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum DecimalMark {
    Point,
    Comma,
}

/// The columns of a table that have a role, spelled as the table does.
#[derive(Debug)]
pub(super) struct Roles {
    pub(super) texts: Vec<String>,
    pub(super) heading: Option<String>,
    pub(super) vector: Option<String>,
    pub(super) id: Option<String>,
}

impl Flags {
    pub(super) fn all_metadata(&self) -> Map<String, Value> {
        self.metadata.iter().flatten().map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    pub(super) fn converter(&self, path: &Path) -> Option<&Converter> {
        self.convert.iter().rfind(|converter| converter.takes(path))
    }

    /// Returns the format that a file is read in, unless its name does not tell.
    pub(super) fn format_of(&self, path: &Path) -> Option<Format> {
        self.converter(path).map(|_| Format::Converted).or(self.format).or_else(|| format::by_name(path))
    }

    pub(super) fn bytes_max(&self) -> u64 {
        u64::from(self.max_size) << 20
    }

    /// Whether any of these columns holds the text or the vector.
    pub(super) fn finds_content<'a>(&self, columns: impl Iterator<Item = &'a str> + Clone) -> bool {
        self.lacking(&self.roles(columns.clone()), columns).is_none()
    }

    /// Whether the user has said which columns hold the content.
    pub(super) fn names_content(&self) -> bool {
        !self.text.is_empty() || self.vector.is_some()
    }

    /// Finds the columns that the flags mean, whatever their case.
    pub(super) fn roles<'a>(&self, columns: impl Iterator<Item = &'a str> + Clone) -> Roles {
        let find = |name: &str| {
            let exact = columns.clone().find(|column| *column == name);
            exact.or_else(|| columns.clone().find(|column| column.trim().eq_ignore_ascii_case(name))).map(str::to_owned)
        };
        let one = |named: Option<&str>, usual: &[&str]| match named {
            Some(name) => find(name),
            None => usual.iter().find_map(|name| find(name)),
        };
        let texts = match self.text.as_slice() {
            [] => one(None, &TEXT_COLUMNS).into_iter().collect(),
            names => names.iter().filter_map(|name| find(name)).collect(),
        };
        Roles {
            texts,
            heading: one(self.heading.as_deref(), &HEADING_COLUMNS),
            vector: one(self.vector.as_deref(), &VECTOR_COLUMNS),
            id: one(self.id.as_deref(), &[]),
        }
    }

    /// Why these columns make no point; nothing if they do.
    pub(super) fn lacking<'a>(&self, roles: &Roles, columns: impl Iterator<Item = &'a str>) -> Option<String> {
        let what = match &self.vector {
            Some(name) if roles.vector.is_none() => format!("no column `{name}`"),
            _ if roles.texts.len() < self.text.len() => format!("no column `{}`", self.text.join("` or no `")),
            _ if roles.texts.is_empty() && roles.vector.is_none() => "no column of text or of vectors".to_owned(),
            _ => return None,
        };
        let columns: String = columns.collect::<Vec<_>>().join(", ").chars().take(200).collect();
        Some(format!("{what} among: {columns}; specify one with `--text` or `--vector`"))
    }
}

fn metadata(text: &str) -> Result<Map<String, Value>, String> {
    let fields: Map<String, Value> = match text.split_once('=') {
        _ if text.trim_start().starts_with('{') => serde_json::from_str(text).map_err(|error| error.to_string())?,
        Some((key, value)) if !key.is_empty() => Map::from_iter([(key.to_owned(), value.into())]),
        _ => return Err(r#"write it as tenant=acme or as {"year": 2024}"#.to_owned()),
    };
    match [STAMP, SEQUENCE, "text", "heading", "source"].into_iter().find(|key| fields.contains_key(*key)) {
        Some(key) => Err(format!("the import sets the field `{key}` itself")),
        None => Ok(fields),
    }
}

fn shard_key(text: &str) -> Result<Value, &'static str> {
    let key = serde_json::from_str(text).ok().filter(|key: &Value| key.is_u64() || key.is_string());
    Some(key.unwrap_or_else(|| text.into())).filter(|key| key != "").ok_or("a shard key must not be empty")
}

fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or("unknown encoding; try utf-8, utf-16le or windows-1252")
}
