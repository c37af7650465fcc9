//! The models that a database directory remembers. `python/quiver/_remembered.py` uses the same file.

use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::files::PRIVATE;

pub(super) const FILE: &str = "inference.json";

/// A value of the server's setting `inference`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Inference {
    pub(super) models: Vec<Value>,
}

impl Inference {
    pub(super) fn read(directory: &Path) -> io::Result<Inference> {
        match fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Inference::default()),
            read => serde_json::from_slice(&read?).map_err(|why| io::Error::other(format!("{FILE} is damaged: {why}"))),
        }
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
