//! What goes wrong when a model is loaded, and when it is used.

use std::path::PathBuf;

/// Why a model gave no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The settings do not name it.
    #[error("no model `{0}` is configured")]
    UnknownModel(String),
    /// The model does not take such an input.
    #[error("{0}")]
    Input(String),
    /// Too many inputs wait already.
    #[error("too many inputs are queued for a model")]
    Overloaded,
    /// Its endpoint failed or refused.
    #[error("the endpoint of model `{model}` {why}")]
    Endpoint {
        /// Its name.
        model: String,
        /// The rest of the sentence.
        why: String,
    },
    /// Its endpoint kept answering 429.
    #[error("the endpoint of model `{model}` answers 429 Too Many Requests")]
    RateLimited {
        /// Its name.
        model: String,
        /// How many seconds the client should wait.
        retry_after_s: u16,
    },
    /// It failed while it computed.
    #[error("a model failed: {0}")]
    Failed(String),
}

impl Error {
    /// The error for counting the tokens of a model that has no tokenizer in this process.
    pub fn no_tokenizer(model: &str) -> Error {
        Error::Input(format!("cannot count tokens for `{model}`: the server has no tokenizer file for this model"))
    }

    pub(crate) fn failed(why: impl ToString) -> Error {
        Error::Failed(why.to_string())
    }
}

/// Why the configured models cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// One cannot be fetched or read.
    #[error("cannot load the model `{name}`: {why}")]
    Model {
        /// Its name.
        name: String,
        /// The cause, and what helps.
        why: String,
    },
    /// The record of their commits cannot be read.
    #[error("cannot read the commits of the models from {}: {why}", path.display())]
    Commits {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// Their threads cannot be started.
    #[error("cannot start the threads of models: {0}")]
    Threads(String),
}

/// The innermost cause of a failed call: the outer ones repeat its URL, which may hold a secret.
pub(crate) fn root_cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}
