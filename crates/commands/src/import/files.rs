//! Finds the files of an import, and their formats.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use super::Flags;
use crate::Failure;

/// Documents that go by these names have any ending, such as `README.Debian`.
const PLAIN_NAMES: [&str; 3] = ["readme", "news", "changelog"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    Text,
    Markdown,
    Html,
    Pdf,
    Csv,
    Jsonl,
    Parquet,
    Npy,
    Fvecs,
    Bvecs,
    Hdf5,
}

/// A file or a folder.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// Where it is.
    pub(super) path: PathBuf,
    /// What messages and the payload's `source` call it.
    pub(super) shown: PathBuf,
    /// What identifies it in the collection: its absolute path, or one that begins with `--name`.
    pub(super) key: PathBuf,
}

impl Source {
    fn join(&self, part: &Path) -> Source {
        Source { path: self.path.join(part), shown: self.shown.join(part), key: self.key.join(part) }
    }

    /// The key as the payload has it.
    pub(super) fn key_text(&self) -> String {
        self.key.to_string_lossy().into_owned()
    }
}

/// A file to import.
pub(super) struct File {
    pub(super) source: Source,
    pub(super) format: Format,
    pub(super) size: u64,
}

/// All that is under the paths of an import.
#[derive(Default)]
pub(super) struct Listing {
    roots: Vec<Source>,
    pub(super) files: Vec<File>,
    /// Folders and links that could not be looked into, and why.
    pub(super) unreadable: Vec<(Source, String)>,
    /// How many files in folders have each unknown ending.
    pub(super) skipped: BTreeMap<String, u64>,
}

impl Listing {
    pub(super) fn new(flags: &Flags) -> Result<Listing, Failure> {
        if flags.name.is_some() && flags.paths.len() > 1 {
            return Err(Failure::Refused("`--name` names one PATH; import the others in runs of their own".to_owned()));
        }
        let mut listing = Listing::default();
        for path in &flags.paths {
            let unusable = |why: String| Failure::File { path: path.clone(), why };
            let metadata = fs::metadata(path).map_err(|error| unusable(error.to_string()))?;
            let key = flags.name.clone().map_or_else(|| absolute(path), Ok);
            let key: PathBuf = key.map_err(|error| unusable(error.to_string()))?.components().collect();
            let shown = flags.name.as_ref().unwrap_or(path).components().filter(|part| *part != Component::CurDir);
            let root = Source { path: path.clone(), shown: shown.collect(), key };
            let before = listing.files.len();
            if metadata.is_dir() {
                listing.walk(&root, flags.format);
            } else if metadata.is_file() {
                let unknown = if ending(path).1 == "json" { Format::Jsonl } else { Format::Text };
                let format = flags.format.or_else(|| format(path)).unwrap_or(unknown);
                listing.files.push(File { source: root.clone(), format, size: metadata.len() });
            } else {
                return Err(unusable("it is neither a file nor a folder; save it to a file first".to_owned()));
            }
            // It may be a disk that is not mounted, so its points stay.
            if listing.files.len() == before && !listing.is_unreadable(&root.key) {
                listing.unreadable.push((root.clone(), "it holds no file of a known format".to_owned()));
            }
            listing.roots.push(root);
        }
        listing.files.sort_by(|one, other| one.source.key.cmp(&other.source.key));
        listing.files.dedup_by(|one, other| one.source.key == other.source.key);
        Ok(listing)
    }

    fn walk(&mut self, folder: &Source, forced: Option<Format>) {
        let entries = match fs::read_dir(&folder.path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(entries) => entries,
            Err(error) => return self.unreadable.push((folder.clone(), error.to_string())),
        };
        for entry in entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
            let source = folder.join(entry.file_name().as_ref());
            match (fs::metadata(&source.path), forced.or_else(|| format(&source.path))) {
                (Err(error), _) => self.unreadable.push((source, error.to_string())),
                // Links to folders may form a cycle.
                (Ok(found), _) if found.is_dir() && !source.path.is_symlink() => self.walk(&source, forced),
                (Ok(found), _) if !found.is_file() => {}
                (Ok(found), Some(format)) => self.files.push(File { source, format, size: found.len() }),
                (Ok(_), None) => *self.skipped.entry(ending(&source.path).1).or_default() += 1,
            }
        }
    }

    /// Whether the file with this key is under one of the paths.
    pub(super) fn covers(&self, key: &Path) -> bool {
        self.roots.iter().any(|root| key.starts_with(&root.key))
    }

    /// Whether the file with this key is under one of the paths, and known to exist no more.
    pub(super) fn is_gone(&self, key: &Path) -> bool {
        let path = self.roots.iter().find_map(|root| Some(root.path.join(key.strip_prefix(&root.key).ok()?)));
        let missing = |error: io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        !self.is_unreadable(key) && path.is_some_and(|path| fs::symlink_metadata(path).is_err_and(missing))
    }

    fn is_unreadable(&self, key: &Path) -> bool {
        self.unreadable.iter().any(|(source, _)| key.starts_with(&source.key))
    }
}

/// The last part may be a link that is switched from one version to the next, so it is not resolved.
fn absolute(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => Ok(parent.canonicalize()?.join(name)),
        _ => path.canonicalize(),
    }
}

/// The name in lower case without `.gz`, as what is before its last dot and what is after it.
fn ending(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let name = name.strip_suffix(".gz").unwrap_or(&name);
    let (stem, ending) = name.rsplit_once('.').unwrap_or((name, ""));
    (stem.to_owned(), ending.to_owned())
}

fn format(path: &Path) -> Option<Format> {
    let (stem, ending) = ending(path);
    Some(match ending.as_str() {
        "" | "txt" | "text" | "rst" | "adoc" => Format::Text,
        "md" | "markdown" | "mdx" => Format::Markdown,
        "html" | "htm" | "xhtml" => Format::Html,
        "pdf" => Format::Pdf,
        "csv" | "tsv" => Format::Csv,
        "jsonl" | "ndjson" => Format::Jsonl,
        "parquet" => Format::Parquet,
        "npy" => Format::Npy,
        "fvecs" => Format::Fvecs,
        "bvecs" => Format::Bvecs,
        "hdf5" | "h5" => Format::Hdf5,
        _ if PLAIN_NAMES.contains(&stem.as_str()) => Format::Text,
        _ => return None,
    })
}
