//! Finds the files of an import, and their formats.

use std::collections::{BTreeMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use super::Flags;
use super::format::{self, Format};
use super::selection::Selection;
use crate::Failure;
use crate::database::is_database;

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
    /// Its inode and the time of its last change.
    pub(super) version: (u64, i64, i64),
    /// Whether it is source code, JSON or XML in a directory. Such files often lie next to vectors, and must not decide what kind of
    /// collection is created.
    pub(super) is_incidental: bool,
}

impl File {
    fn new(source: Source, format: Format, metadata: &fs::Metadata) -> File {
        let version = (metadata.ino(), metadata.ctime(), metadata.ctime_nsec());
        File { source, format, size: metadata.len(), version, is_incidental: false }
    }
}

/// All that is under the paths of an import.
#[derive(Default)]
pub(super) struct Listing {
    pub(super) roots: Vec<Source>,
    pub(super) files: Vec<File>,
    /// Folders and links that could not be looked into, and why.
    pub(super) unreadable: Vec<(Source, String)>,
    /// How many files in folders have each unknown ending.
    pub(super) skipped: BTreeMap<String, u64>,
    /// What `--no-ignore` would add.
    pub(super) ignored: Vec<Source>,
    /// The directories in which a server stores its data and its snapshots.
    pub(super) databases: Vec<Source>,
    /// The keys of both, and of what `--include` and `--exclude` leave out.
    deselected: HashSet<PathBuf>,
    /// The keys of files that `--watch` has imported already.
    pub(super) unchanged: HashSet<PathBuf>,
}

impl Listing {
    pub(super) fn new(flags: &Flags) -> Result<Listing, Failure> {
        if flags.name.is_some() && flags.paths.len() > 1 {
            return Err(Failure::Refused(
                "`--name` applies to one PATH; import the others in separate runs".to_owned(),
            ));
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
            if is_database(path) {
                return Err(unusable(
                    "it is a Quiver database; name the files to import, or use `quiver export` to copy from it"
                        .to_owned(),
                ));
            } else if metadata.is_dir() {
                listing.walk(&root, &mut Selection::new(flags, path)?, flags);
            } else if metadata.is_file() {
                let format = flags.format_of(path).unwrap_or(Format::Text);
                listing.files.push(File::new(root.clone(), format, &metadata));
            } else {
                return Err(unusable("it is neither a file nor a directory; save it to a file first".to_owned()));
            }
            // It may be a disk that is not mounted, so its points stay.
            if listing.files.len() == before && !listing.is_unreadable(&root.key) {
                let others = if listing.deselected.is_empty() { "" } else { " that is not ignored or excluded" };
                listing.unreadable.push((root.clone(), format!("it holds no file of a known format{others}")));
            }
            listing.roots.push(root);
        }
        listing.files.sort_by(|one, other| one.source.key.cmp(&other.source.key));
        listing.files.dedup_by(|one, other| one.source.key == other.source.key);
        listing.files.sort_by_key(|file| file.is_incidental);
        listing.ignored.sort_by(|one, other| one.key.cmp(&other.key));
        listing.databases.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(listing)
    }

    fn walk(&mut self, folder: &Source, selection: &mut Selection, flags: &Flags) {
        let entries = match fs::read_dir(&folder.path).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Ok(entries) => entries,
            Err(error) => return self.unreadable.push((folder.clone(), error.to_string())),
        };
        for entry in entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
            let (name, is_directory) =
                (PathBuf::from(entry.file_name()), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let (source, is_excluded) = (folder.join(&name), selection.excludes(&name, is_directory));
            // A server keeps both of these in its working directory by default.
            let is_own = || {
                is_database(&source.path)
                    || (name == Path::new("snapshots") && is_database(&folder.path.join("storage")))
            };
            if is_directory && is_own() {
                self.deselected.insert(source.key.clone());
                self.databases.push(source);
                continue;
            }
            if is_excluded || selection.ignores(&name, is_directory) {
                self.deselected.insert(source.key.clone());
                self.ignored.extend((!is_excluded).then_some(source));
                continue;
            }
            match (fs::metadata(&source.path), flags.format_of(&name)) {
                (Err(error), _) => self.unreadable.push((source, error.to_string())),
                // Links to folders may form a cycle.
                _ if is_directory => selection.within(&name, |selection| self.walk(&source, selection, flags)),
                (Ok(found), _) if !found.is_file() => {}
                (Ok(found), Some(format)) => {
                    let is_incidental =
                        flags.format.is_none() && matches!(format, Format::Code | Format::Json | Format::Xml);
                    self.files.push(File { is_incidental, ..File::new(source, format, &found) });
                }
                (Ok(_), None) => *self.skipped.entry(format::ending(&name).1).or_default() += 1,
            }
        }
    }

    /// Whether the file with this key is under one of the paths.
    pub(super) fn covers(&self, key: &Path) -> bool {
        self.roots.iter().any(|root| key.starts_with(&root.key))
    }

    /// Whether the file with this key is ignored or excluded.
    pub(super) fn is_deselected(&self, key: &Path) -> bool {
        key.ancestors().any(|key| self.deselected.contains(key))
    }

    /// Where the file or directory with this key would be, if it is under one of the paths.
    pub(super) fn path_of(&self, key: &Path) -> Option<PathBuf> {
        self.roots.iter().find_map(|root| Some(root.path.iter().chain(key.strip_prefix(&root.key).ok()?).collect()))
    }

    /// Whether the file with this key is under one of the paths, and known to exist no more.
    pub(super) fn is_gone(&self, key: &Path) -> bool {
        let missing = |error: io::Error| matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory);
        !self.is_unreadable(key) && self.path_of(key).is_some_and(|path| fs::symlink_metadata(path).is_err_and(missing))
    }

    pub(super) fn is_unreadable(&self, key: &Path) -> bool {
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
