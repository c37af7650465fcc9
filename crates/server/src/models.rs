//! Loads the configured models, before the server is ready.

use std::time::Duration;

use quiver_inference::{HubSettings, ModelSettings, Models, Settings};
use quiver_tls::{http_client, root_cause};

use super::Failure;
use super::config::Config;
use super::remembered_models::remembered;
use super::settings::threads;

/// Until Hugging Face or an endpoint accepts a connection, and between the parts of its answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn load(config: &Config) -> Result<Models, Failure> {
    let inference = &config.inference;
    let mut models = inference.models().map_err(Failure::Models)?;
    for model in remembered(&config.storage.storage_path) {
        if !models.iter().any(|other| other.name.eq_ignore_ascii_case(&model.name)) {
            models.push(ModelSettings { is_optional: true, ..model });
        }
    }
    if models.is_empty() {
        return Ok(Models::default());
    }
    let settings = Settings {
        models,
        threads: threads(inference.max_threads),
        queue_max: inference.max_queue,
        cached_queries: inference.cached_queries,
        hub: HubSettings::from_variables(|name| std::env::var(name).ok()),
        commits_file: config.storage.storage_path.join("models.json"),
    };
    let http = http_client(config.tls.ca_cert.as_deref()).await.map_err(Failure::Models)?;
    let http = http.connect_timeout(CONNECT_TIMEOUT).read_timeout(READ_TIMEOUT).build();
    let http = http
        .map_err(|error| Failure::Models(format!("cannot create an HTTP client for models: {}", root_cause(&error))))?;
    Models::load(&settings, &http).await.map_err(|error| Failure::Models(error.to_string()))
}
