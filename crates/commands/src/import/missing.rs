//! Tells files that were deleted from files on a disk that is not mounted.
//!
//! A missing file counts as deleted only if the closest directory that still exists has another file that was imported with it. A file
//! that appeared after the loss, such as a marker in a mount point, proves nothing. So before such a file is imported, the stamps of
//! the lost files get a common mark, and from then on only files with the same mark count for them.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use super::files::Listing;
use super::stamps::Stamp;
use crate::points::PointId;

/// The files under the paths of an import that have points, but did not exist when it began.
#[derive(Default)]
pub(super) struct Missing {
    pub(super) deleted: HashSet<String>,
    /// The other files, each with the directory that has lost it.
    pub(super) lost: HashMap<String, PathBuf>,
}

impl Missing {
    pub(super) fn find(listing: &Listing, stamps: &HashMap<PointId, Stamp>) -> Missing {
        let files: HashSet<_> = stamps.values().map(|stamp| (&stamp.file, &stamp.lost_with)).collect();
        let (mut occupied, mut gone) = (HashSet::new(), Vec::new());
        for (file, mark) in files {
            let key = Path::new(file);
            if listing.path_of(key).is_some_and(|path| path.is_file()) {
                occupied.extend(key.ancestors().map(|directory| (directory, mark)));
            } else if listing.is_gone(key) {
                gone.push((file, mark));
            }
        }
        let exists = |key: &&Path| listing.path_of(key).is_some_and(|path| path.is_dir() || path.is_symlink());
        let mut missing = Missing::default();
        for (file, mark) in gone {
            let closest = Path::new(file).ancestors().find(exists);
            if closest.is_some_and(|directory| occupied.contains(&(directory, mark))) {
                missing.deleted.insert(file.clone());
            } else if let Some(directory) = closest {
                missing.lost.insert(file.clone(), directory.to_owned());
            }
        }
        missing
    }

    /// The points that need a mark before the listed files are imported, by that mark.
    pub(super) fn marks(&self, listing: &Listing, stamps: &HashMap<PointId, Stamp>) -> Vec<(String, Vec<PointId>)> {
        let refilled: HashSet<&Path> = listing.files.iter().flat_map(|file| file.source.key.ancestors()).collect();
        let mut marks = HashMap::new();
        for (id, stamp) in stamps.iter().filter(|(_, stamp)| stamp.lost_with.is_none()) {
            if let Some(directory) = self.lost.get(&stamp.file).filter(|key| refilled.contains(key.as_path())) {
                marks.entry(directory).or_insert_with(|| (stamp.file.clone(), Vec::new())).1.push(id.clone());
            }
        }
        marks.into_values().collect()
    }
}
