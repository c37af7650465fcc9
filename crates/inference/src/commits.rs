//! Records which commit of each Hugging Face model computed a server's vectors. The cache cannot tell, because other programs
//! move its references, and because it may be deleted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::LoadError;
use crate::files::stays_inside;

const FORMAT: u32 = 1;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Commits {
    format: u32,
    /// By `owner/name@revision`. Models that are no longer configured stay, because their vectors may still be stored.
    commits: BTreeMap<String, String>,
}

impl Commits {
    pub(crate) fn read(path: &Path) -> Result<Commits, LoadError> {
        let failed = |why: String| LoadError::Commits { path: path.into(), why };
        let read: Commits = match fs::read(path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| failed(error.to_string()))?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Commits { format: FORMAT, commits: BTreeMap::new() }
            }
            Err(error) => return Err(failed(error.to_string())),
        };
        if read.format != FORMAT {
            return Err(failed(format!("its format is {}, and this version reads {FORMAT}", read.format)));
        }
        match read.commits.values().find(|commit| !stays_inside(commit)) {
            Some(commit) => Err(failed(format!("`{commit}` is not a commit"))),
            None => Ok(read),
        }
    }

    /// The commit recorded for a revision. A new entry holds the revision itself, for the caller to resolve.
    pub(crate) fn entry(&mut self, repository: &str, revision: &str) -> &mut String {
        self.commits.entry(format!("{repository}@{revision}")).or_insert_with(|| revision.to_owned())
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(&self, path: &Path) -> io::Result<()> {
        let (folder, temporary) = (path.parent().unwrap_or(path), path.with_added_extension("new"));
        fs::create_dir_all(folder)?;
        let mut file = File::create(&temporary)?;
        writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        File::open(folder)?.sync_all()
    }
}
