//! Fetches a model from Hugging Face into the cache folder that its own client uses, so that both share their downloads.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::Client;
use serde::Deserialize;

use crate::download::{Downloader, create_parent, unwritable};
use crate::files::{DESCRIPTIONS, ONNX, SAFETENSORS, TOKENIZER_CONFIG, stays_inside};
use crate::local::{module_configs, weight_files};
use crate::settings::HubSettings;

/// See [`Downloader::patience`].
const PATIENCE: Duration = Duration::from_secs(30);

/// A revision, as the API describes it.
#[derive(Deserialize)]
struct Revision {
    sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
}

/// A model on the hub, and its folder in the cache.
pub(crate) struct Repository<'a> {
    downloader: Downloader<'a>,
    name: &'a str,
    cache: PathBuf,
    is_quantized: bool,
}

impl<'a> Repository<'a> {
    pub(crate) fn new(
        http: &'a Client,
        hub: &'a HubSettings,
        name: &'a str,
        is_quantized: bool,
    ) -> Result<Repository<'a>, String> {
        let cache = hub.cache.as_ref().ok_or("there is no home directory to cache it in; set HF_HOME")?;
        let cache = cache.join(format!("models--{}", name.replace('/', "--")));
        Ok(Repository { downloader: Downloader { http, hub, patience: PATIENCE }, name, cache, is_quantized })
    }

    /// The folder with the files of a commit.
    pub(crate) fn snapshot(&self, commit: &str) -> PathBuf {
        self.cache.join("snapshots").join(commit)
    }

    /// Makes sure that a revision is in the cache, and returns its commit. The hub is asked only if files are missing.
    pub(crate) async fn provide(&mut self, revision: &str) -> Result<String, String> {
        let known = fs::read_to_string(self.cache.join("refs").join(revision));
        let commit = known.as_deref().map_or(revision, str::trim).to_owned();
        let (snapshot, absent) = (self.snapshot(&commit), self.absent(&commit));
        let has = |file: &str| snapshot.join(file).exists();
        match (has(SAFETENSORS) || ONNX.into_iter().any(has), self.downloader.hub.is_offline) {
            (true, true) => return Ok(commit),
            (false, true) => return Err(format!("it is not in {}, and HF_HUB_OFFLINE is set", snapshot.display())),
            (false, false) => return self.fetch(revision).await,
            (true, false) => {}
        }
        // Another program may have fetched only what it needs. The rest must come from the same commit.
        let is_known = |file: &str| has(file) || absent.join(file).exists();
        if !DESCRIPTIONS.into_iter().all(|file| is_known(file) || file == TOKENIZER_CONFIG) {
            return self.fetch(&commit).await;
        }
        let weights = match weight_files(&snapshot, &has, self.is_quantized) {
            Ok(weights) => weights,
            Err(why) => {
                tracing::info!(model = self.name, why, "the cached files are not enough; asking the hub");
                return self.fetch(&commit).await;
            }
        };
        if is_known(TOKENIZER_CONFIG) && weights.iter().filter_map(|file| data_file(file)).all(|file| is_known(&file)) {
            return Ok(commit);
        }
        // Version 0.1 did not download these files, and its cache must still work where the hub cannot be reached.
        self.downloader.patience = Duration::ZERO;
        if let Err(why) = self.fetch(&commit).await {
            tracing::warn!(model = self.name, why, "cannot complete the cached model; using the files that are there");
        }
        Ok(commit)
    }

    /// Has an empty file for each that the commit is known to lack.
    fn absent(&self, commit: &str) -> PathBuf {
        self.cache.join(".no_exist").join(commit)
    }

    /// Downloads the missing files of a revision, and returns its commit. The descriptions decide which weights are needed.
    async fn fetch(&self, revision: &str) -> Result<String, String> {
        let route = format!("api/models/{}/revision/{}", self.name, revision.replace('/', "%2F"));
        let listed: Revision = self.downloader.json(&route).await?;
        if !stays_inside(&listed.sha) {
            return Err(format!("the hub returned the invalid commit `{}`", listed.sha));
        }
        let snapshot = self.snapshot(&listed.sha);
        for file in DESCRIPTIONS {
            self.fetch_file(&listed, file).await?;
        }
        for file in module_configs(&snapshot)? {
            self.fetch_file(&listed, &file).await?;
        }
        let weights = weight_files(&snapshot, &|file| listed.has(file), self.is_quantized)?;
        for file in weights {
            // An ONNX file comes after its data, so that it is only there once the export is complete.
            for data in listed.external_data(&file) {
                self.fetch_file(&listed, &data).await?;
            }
            self.fetch_file(&listed, &file).await?;
        }
        if revision != listed.sha {
            write(&self.cache.join("refs").join(revision), &listed.sha)?;
        }
        Ok(listed.sha)
    }

    async fn fetch_file(&self, listed: &Revision, file: &str) -> Result<(), String> {
        let path = self.snapshot(&listed.sha).join(file);
        if !listed.has(file) {
            write(&self.absent(&listed.sha).join(file), "")?;
        } else if !path.exists() {
            tracing::info!(model = self.name, file, "downloading");
            self.downloader.file(&format!("{}/resolve/{}/{file}", self.name, listed.sha), &path).await?;
        }
        Ok(())
    }
}

impl Revision {
    fn has(&self, file: &str) -> bool {
        self.siblings.iter().any(|one| one.rfilename == file)
    }

    /// The files that can hold the tensors of an ONNX export, such as `model.onnx.data` and `model.onnx_data_1`.
    fn external_data(&self, weights: &str) -> Vec<String> {
        let Some(usual) = data_file(weights) else { return Vec::new() };
        // PyTorch's exporter saves large constants in files of their own.
        let prefixes = [format!("{usual}_"), format!("{weights}.data"), weights.replace(ONNX[0], "Constant_")];
        let is_data = |name: &&String| stays_inside(name) && prefixes.iter().any(|prefix| name.starts_with(prefix));
        self.siblings.iter().map(|one| &one.rfilename).filter(is_data).cloned().chain([usual]).collect()
    }
}

/// The usual name of the external data, if the weights are an ONNX export.
fn data_file(weights: &str) -> Option<String> {
    ONNX.contains(&weights).then(|| format!("{weights}_data"))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    create_parent(path)?;
    fs::write(path, text).map_err(|error| unwritable(path, &error))
}
