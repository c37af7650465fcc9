//! Recognizes that an imported directory or file was renamed or moved, so that its passages are not stored twice.
//!
//! A move is always a guess, because the old path may be on a disk that is not mounted. Only `--prune` deletes what it leaves behind.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::files::Listing;

/// A path that no longer exists, and a path of this import that has most of its files.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Move {
    pub(super) from: String,
    pub(super) to: String,
}

impl Move {
    pub(super) fn covers(&self, key: &str) -> bool {
        Path::new(key).starts_with(&self.from)
    }

    /// The new key of a file that it covers.
    pub(super) fn apply(&self, key: &str) -> String {
        let below = Path::new(key).components().skip(Path::new(&self.from).components().count());
        Path::new(&self.to).components().chain(below).collect::<PathBuf>().to_string_lossy().into_owned()
    }
}

/// A move, and the evidence for it.
pub(super) struct Guess {
    pub(super) paths: Move,
    /// The number of points from the old path, and how many of them the new one has given again.
    pub(super) points: usize,
    pub(super) recognized: usize,
    /// Whether an earlier import has found it likely.
    pub(super) is_remembered: bool,
}

impl Guess {
    pub(super) fn new(paths: Move, is_remembered: bool) -> Guess {
        Guess { paths, points: 0, recognized: 0, is_remembered }
    }

    /// The names of files prove little: each month's delivery may have the same ones. So the content must agree too.
    pub(super) fn is_likely(&self) -> bool {
        self.is_remembered || self.recognized * 2 > self.points
    }
}

/// Whether the key is a path at which there is nothing.
pub(super) fn is_missing(key: &Path) -> bool {
    key.is_absolute() && fs::symlink_metadata(key).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Finds at most one move for each path of the import, from the keys of imported files that are missing.
pub(super) fn find(listing: &Listing, missing: &[&Path]) -> Vec<Guess> {
    let mut below = BTreeMap::<&Path, Vec<&Path>>::new();
    for file in missing {
        for path in file.ancestors() {
            below.entry(path).or_default().extend(file.strip_prefix(path));
        }
    }
    below.retain(|path, _| is_missing(path));
    let present: HashSet<&Path> = listing.files.iter().map(|file| file.source.key.as_path()).collect();
    let mut by_name = HashMap::new();
    for file in missing {
        by_name.entry(file.file_name()).and_modify(|first: &mut &Path| *first = (*first).min(file)).or_insert(*file);
    }
    let origin = |root: &Path| {
        if present.contains(root) {
            return by_name.get(&root.file_name()).copied();
        }
        let found = |files: &[&Path]| files.iter().filter(|file| present.contains(root.join(file).as_path())).count();
        let counted = below.iter().map(|(path, files)| (found(files), files.len(), *path));
        counted.filter(|(found, all, _)| found * 2 > *all).max().map(|(_, _, path)| path)
    };
    // A path with `--name` has the same key wherever it is.
    let roots = listing.roots.iter().filter(|root| root.key.is_absolute());
    let moved = roots.filter_map(|root| Some((origin(&root.key)?.to_string_lossy().into_owned(), root.key_text())));
    moved.map(|(from, to)| Guess::new(Move { from, to }, false)).collect()
}
