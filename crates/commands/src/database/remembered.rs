//! The models that a database directory remembers. `python/quiver/_remembered.py` uses the same file, and `quiver serve` reads it.
//!
//! A model can name an environment variable whose value is sent to its URL. Someone else's directory could steal any secret that way, so
//! such models are used only where the file was written. It records the inode and ctime of a lock file, which change in a copy.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{env, fs, io};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::files::{CLIENTS, PRIVATE};

pub(super) const FILE: &str = "inference.json";
/// If this is 1, the directory is trusted wherever it comes from.
const TRUST_VARIABLE: &str = "QUIVER_TRUST_ENDPOINTS";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Inference {
    pub(super) models: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
}

impl Inference {
    pub(super) fn read(directory: &Path) -> io::Result<Inference> {
        match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Inference::default()),
            read => serde_json::from_slice(&read?).map_err(|why| io::Error::other(format!("{FILE} is damaged: {why}"))),
        }
    }

    /// Fails if a model would send the value of a variable, unless the directory is trusted.
    pub(super) fn check_trust(&self, directory: &Path) -> io::Result<()> {
        let Some(model) = self.models.iter().find(|model| !model["api_key_env"].is_null()) else { return Ok(()) };
        let lock = fs::symlink_metadata(directory.join(PRIVATE).join(CLIENTS))?;
        let is_own = self.origin == Some(format!("{}:{}.{:09}", lock.ino(), lock.ctime(), lock.ctime_nsec()));
        if is_own || env::var_os(TRUST_VARIABLE).is_some_and(|value| value == "1") {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "it is a copy, and its {FILE} would send the variable {} to {}; if you trust that file, set {TRUST_VARIABLE}=1",
            model["api_key_env"], model["url"]
        )))
    }

    /// Replaces the file atomically.
    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        let file = tempfile::NamedTempFile::new_in(directory.join(PRIVATE))?;
        fs::write(&file, format!("{:#}\n", serde_json::to_value(self)?))?;
        file.as_file().sync_all()?;
        file.persist(directory.join(FILE))?;
        Ok(())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        let mut names = self.models.iter().filter_map(|model| model.as_str().or(model["name"].as_str()));
        names.any(|known| known.eq_ignore_ascii_case(name))
    }
}
