//! Fetches a model from Hugging Face into the cache folder that its own client uses, so that both share their downloads.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use reqwest::{Client, Response, StatusCode};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;

use crate::error::root_cause;
use crate::files::{DESCRIPTIONS, WEIGHTS};
use crate::settings::HubSettings;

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
struct Repository<'a> {
    http: &'a Client,
    hub: &'a HubSettings,
    name: &'a str,
    cache: PathBuf,
}

/// The folder with the model's files. The hub is asked only if some are missing there.
pub(crate) async fn folder(http: &Client, hub: &HubSettings, name: &str, revision: &str) -> Result<PathBuf, String> {
    let cache = hub.cache.as_ref().ok_or("there is no home folder to keep it in; name one in HF_HOME")?;
    let repository = Repository { http, hub, name, cache: cache.join(format!("models--{}", name.replace('/', "--"))) };
    let known = fs::read_to_string(repository.cache.join("refs").join(revision));
    let commit = known.as_deref().map_or(revision, str::trim);
    let (snapshot, absent) = (repository.snapshot(commit), repository.absent(commit));
    let has_weights = WEIGHTS.iter().any(|file| snapshot.join(file).exists());
    // Another program may have fetched only what it needs.
    let is_whole = DESCRIPTIONS.iter().all(|file| snapshot.join(file).exists() || absent.join(file).exists());
    match (has_weights, hub.is_offline) {
        (true, is_offline) if is_whole || is_offline => Ok(snapshot),
        (false, true) => Err(format!("it is not in {}, and HF_HUB_OFFLINE is set", cache.display())),
        // Stored vectors were made by the known commit, so the rest is of that one.
        (true, _) => repository.fetch(commit, revision).await,
        (false, false) => repository.fetch(revision, revision).await,
    }
}

impl Repository<'_> {
    fn snapshot(&self, commit: &str) -> PathBuf {
        self.cache.join("snapshots").join(commit)
    }

    /// Has an empty file for each that the commit is known to lack.
    fn absent(&self, commit: &str) -> PathBuf {
        self.cache.join(".no_exist").join(commit)
    }

    /// Fetches what is missing of `wanted`, which from then on is what `revision` stands for.
    async fn fetch(&self, wanted: &str, revision: &str) -> Result<PathBuf, String> {
        let described = self.get(&format!("api/models/{}/revision/{}", self.name, wanted.replace('/', "%2F"))).await?;
        let Revision { sha, siblings } = described.json().await.map_err(root_cause)?;
        if !matches!(Path::new(&sha).components().collect::<Vec<_>>()[..], [Component::Normal(_)]) {
            return Err(format!("the hub names the commit `{sha}`"));
        }
        let has = |file: &&str| siblings.iter().any(|one| one.rfilename == *file);
        let weights = WEIGHTS.into_iter().find(has).ok_or_else(|| format!("it has none of {}", WEIGHTS.join(", ")))?;
        for file in DESCRIPTIONS.into_iter().chain([weights]) {
            let path = self.snapshot(&sha).join(file);
            if !has(&file) {
                write(&self.absent(&sha).join(file), "")?;
            } else if !path.exists() {
                tracing::info!(model = self.name, file, "downloading");
                download(self.get(&format!("{}/resolve/{sha}/{file}", self.name)).await?, &path).await?;
            }
        }
        if revision != sha {
            write(&self.cache.join("refs").join(revision), &sha)?;
        }
        Ok(self.snapshot(&sha))
    }

    async fn get(&self, path: &str) -> Result<Response, String> {
        let HubSettings { endpoint, token, token_file, .. } = self.hub;
        let mut request = self.http.get(format!("{endpoint}/{path}"));
        if let Some(token) = token.clone().or_else(|| fs::read_to_string(token_file.as_ref()?).ok()) {
            request = request.bearer_auth(token.trim());
        }
        let unreachable = |error| format!("{endpoint} does not answer: {}", root_cause(error));
        let response = request.send().await.map_err(unreachable)?;
        match response.status() {
            status if status.is_success() => Ok(response),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND) => Err(format!(
                "{endpoint} answers {status}; check its name and revision, or set HF_TOKEN if it is private"
            )),
            status => Err(format!("{endpoint} answers {status}")),
        }
    }
}

/// The file gets its name when it is complete.
async fn download(mut response: Response, path: &Path) -> Result<(), String> {
    let failed = |error| unwritable(path, &error);
    let (file, temporary) = tempfile::NamedTempFile::new_in(parent_made(path)?).map_err(failed)?.into_parts();
    let mut file = tokio::fs::File::from_std(file);
    let broken = |error| format!("the download of {} broke off: {}", path.display(), root_cause(error));
    while let Some(bytes) = response.chunk().await.map_err(broken)? {
        file.write_all(&bytes).await.map_err(failed)?;
    }
    // Reports a failure of the last write, which a sync does not.
    file.flush().await.map_err(failed)?;
    file.sync_all().await.map_err(failed)?;
    temporary.persist(path).map_err(|error| failed(error.error))
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    parent_made(path)?;
    fs::write(path, text).map_err(|error| unwritable(path, &error))
}

fn parent_made(path: &Path) -> Result<&Path, String> {
    let parent = path.parent().unwrap_or(path);
    fs::create_dir_all(parent).map(|()| parent).map_err(|error| unwritable(path, &error))
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}; HF_HOME names another folder", path.display())
}
