//! Calls Hugging Face. Failed calls are repeated, and an interrupted download continues where it stopped.

use std::fs::{self, TryLockError};
use std::io::{self, SeekFrom};
use std::path::Path;
use std::time::Duration;

use reqwest::header::{CONTENT_RANGE, RANGE};
use reqwest::{Client, Response, StatusCode};
use serde::de::DeserializeOwned;
use tokio::fs::File;
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use crate::error::root_cause;
use crate::retry::{Backoff, retry_after};
use crate::settings::HubSettings;

/// How often a server checks whether another one has finished downloading the same file.
const LOCK_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Downloader<'a> {
    pub(crate) http: &'a Client,
    pub(crate) hub: &'a HubSettings,
    /// The total length of the pauses between calls that make no progress.
    pub(crate) patience: Duration,
}

enum Failure {
    /// Has the shortest pause before the next attempt.
    Temporary(String, Duration),
    Permanent(String),
}

impl Downloader<'_> {
    pub(crate) async fn json<T: DeserializeOwned>(&self, route: &str) -> Result<T, String> {
        let mut backoff = Backoff::default();
        loop {
            let attempt = async { self.get(route, 0).await?.bytes().await.map_err(|error| interrupted(route, error)) };
            match attempt.await {
                Ok(body) => {
                    return serde_json::from_slice(&body).map_err(|error| format!("cannot read {route}: {error}"));
                }
                Err(failure) => self.pause(failure, &mut backoff).await?,
            }
        }
    }

    /// The file gets its name when it is complete. `route` must name a commit, so that all parts belong to the same content.
    pub(crate) async fn file(&self, route: &str, path: &Path) -> Result<(), String> {
        let failed = |error| unwritable(path, &error);
        let partial = path.with_added_extension("incomplete");
        create_parent(path)?;
        let file = fs::File::options().write(true).create(true).truncate(false).open(&partial).map_err(failed)?;
        // Other errors mean that the file system has no locks.
        while matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
        if path.exists() {
            let _ = fs::remove_file(&partial);
            return Ok(());
        }
        let (mut file, mut backoff, mut longest) = (File::from_std(file), Backoff::default(), 0);
        loop {
            let attempt = self.append(route, &mut file, path).await;
            // Reports a failure of the last write, which a sync does not.
            file.flush().await.map_err(failed)?;
            let Err(failure) = attempt else { break };
            let length = file.metadata().await.map_err(failed)?.len();
            if length > longest {
                (longest, backoff) = (length, Backoff::default());
            }
            self.pause(failure, &mut backoff).await?;
        }
        file.sync_all().await.map_err(failed)?;
        fs::rename(&partial, path).map_err(failed)
    }

    /// Downloads the bytes that `file` still lacks.
    async fn append(&self, route: &str, file: &mut File, path: &Path) -> Result<(), Failure> {
        let failed = |error| Failure::Permanent(unwritable(path, &error));
        let offset = file.seek(SeekFrom::End(0)).await.map_err(failed)?;
        let mut response = self.get(route, offset).await?;
        let range = response.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
        if offset > 0 && !range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-"))) {
            if response.status() != StatusCode::OK {
                response = self.get(route, 0).await?;
            }
            file.set_len(0).await.map_err(failed)?;
            file.rewind().await.map_err(failed)?;
        }
        while let Some(bytes) = response.chunk().await.map_err(|error| interrupted(route, error))? {
            file.write_all(&bytes).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn get(&self, route: &str, offset: u64) -> Result<Response, Failure> {
        let HubSettings { endpoint, token, token_file, .. } = self.hub;
        let mut request = self.http.get(format!("{endpoint}/{route}"));
        if let Some(token) = token.clone().or_else(|| fs::read_to_string(token_file.as_ref()?).ok()) {
            request = request.bearer_auth(token.trim());
        }
        if offset > 0 {
            request = request.header(RANGE, format!("bytes={offset}-"));
        }
        let unreachable =
            |error| Failure::Temporary(format!("{endpoint} does not respond: {}", root_cause(error)), Duration::ZERO);
        let response = request.send().await.map_err(unreachable)?;
        let why = format!("{endpoint} answers {}", response.status());
        match response.status().as_u16() {
            200..300 => Ok(response),
            416 if offset > 0 => Ok(response),
            401 | 403 | 404 => {
                Err(Failure::Permanent(format!("{why}; check its name and revision, or set HF_TOKEN if it is private")))
            }
            408 | 429 | 500.. => Err(Failure::Temporary(why, retry_after(response.headers()))),
            _ => Err(Failure::Permanent(why)),
        }
    }

    /// Waits before the next attempt, or gives up.
    async fn pause(&self, failure: Failure, backoff: &mut Backoff) -> Result<(), String> {
        match failure {
            Failure::Temporary(why, pause) if !pause.is_zero() && !self.patience.is_zero() => {
                tracing::warn!(why, seconds = pause.as_secs(), "the model hub is rate limiting requests");
                if backoff.obey(pause).await { Ok(()) } else { Err(why) }
            }
            Failure::Temporary(why, least) if backoff.wait(least, self.patience).await => {
                tracing::warn!(why, "retrying a download");
                Ok(())
            }
            Failure::Temporary(why, _) | Failure::Permanent(why) => Err(why),
        }
    }
}

fn interrupted(route: &str, error: reqwest::Error) -> Failure {
    Failure::Temporary(format!("the download of {route} was interrupted: {}", root_cause(error)), Duration::ZERO)
}

pub(crate) fn create_parent(path: &Path) -> Result<(), String> {
    fs::create_dir_all(path.parent().unwrap_or(path)).map_err(|error| unwritable(path, &error))
}

pub(crate) fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write {}: {error}; set HF_HOME to use another directory", path.display())
}
