//! Reads the models that `quiver.connect` and the commands with `--database` have recorded in a storage directory.
//!
//! `quiver_commands::database::remembered` describes the file, and why its variables are not always read.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{env, fs, io};

use quiver_inference::{ApiKey, ModelSettings, Source};
use serde::Deserialize;

use super::config::{Entry, Inference};

const FILE: &str = "inference.json";
const TRUST_VARIABLE: &str = "QUIVER_TRUST_ENDPOINTS";
/// A supervisor sets this, because its clients choose the models.
const SUPERVISED_VARIABLE: &str = "QUIVER_SUPERVISED";

#[derive(Deserialize)]
struct Remembered {
    models: Vec<Entry>,
    origin: Option<String>,
}

/// Logs what is wrong with the file, because the server is useful without these models.
pub(super) fn remembered(directory: &Path) -> Vec<ModelSettings> {
    if env::var_os(SUPERVISED_VARIABLE).is_some() {
        return Vec::new();
    }
    read(directory).inspect_err(|why| tracing::warn!(why, "ignoring the models in {FILE}")).unwrap_or_default()
}

fn read(directory: &Path) -> Result<Vec<ModelSettings>, String> {
    let bytes = match fs::read(directory.join(FILE)) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(Vec::new());
        }
        read => read.map_err(|error| error.to_string())?,
    };
    let Remembered { models, origin } = serde_json::from_slice(&bytes).map_err(|error| error.to_string())?;
    let mut models = Inference { models, ..Inference::default() }.models()?;
    let lock = fs::symlink_metadata(directory.join(".connect/clients.lock"));
    let is_own =
        lock.is_ok_and(|lock| origin == Some(format!("{}:{}.{:09}", lock.ino(), lock.ctime(), lock.ctime_nsec())));
    if !is_own && env::var_os(TRUST_VARIABLE).is_none_or(|value| value != "1") {
        let reads_variable = |model: &mut ModelSettings| {
            matches!(model.source, Source::Endpoint { api_key: Some(ApiKey::Variable(_)), .. })
        };
        for ModelSettings { name, .. } in models.extract_if(.., reads_variable) {
            tracing::warn!(
                model = name,
                "ignoring a model in {FILE} that would send a key, because the directory is a copy; \
                 if you trust its URL, set {TRUST_VARIABLE}=1"
            );
        }
    }
    Ok(models)
}
