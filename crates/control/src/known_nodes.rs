//! The addresses of the other nodes, in a file beside the databases. A node whose data are damaged needs them: it asks the others
//! whether they can replace it, and joins them again. `cluster.bootstrap` may name none, as on the first node of a cluster that grew
//! from one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;

use crate::ClusterSettings;

/// One address per line.
const FILE: &str = "nodes";

/// The addresses that were saved last.
fn read(folder: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Whether the node of this folder has known others.
pub(crate) fn are_there(folder: &Path) -> bool {
    !read(folder).is_empty()
}

/// Names the known nodes in `cluster.bootstrap`, if that names no other one.
pub(crate) fn complete(mut cluster: ClusterSettings, folder: &Path) -> ClusterSettings {
    let known = read(folder);
    if cluster.others().next().is_none() && !known.is_empty() {
        cluster.bootstrap = known.into_iter().collect();
    }
    cluster
}

/// Keeps the file up to date.
pub(crate) struct KnownNodes {
    folder: PathBuf,
    /// What the file has.
    saved: Mutex<BTreeSet<String>>,
}

impl KnownNodes {
    pub(crate) fn new(folder: &Path) -> KnownNodes {
        KnownNodes { folder: folder.to_owned(), saved: Mutex::new(read(folder)) }
    }

    pub(crate) fn save(&self, addresses: BTreeSet<String>) {
        let mut saved = self.saved.lock();
        if *saved == addresses {
            return;
        }
        match self.write(&addresses) {
            Ok(()) => *saved = addresses,
            Err(error) => {
                tracing::warn!(%error, "cannot save the addresses of the other nodes, which are needed to replace damaged data");
            }
        }
    }

    fn write(&self, addresses: &BTreeSet<String>) -> io::Result<()> {
        let (path, unfinished) = (self.folder.join(FILE), self.folder.join(format!("{FILE}.tmp")));
        fs::write(&unfinished, addresses.iter().map(|address| format!("{address}\n")).collect::<String>())?;
        fs::File::open(&unfinished)?.sync_all()?;
        fs::rename(unfinished, path)
    }
}
