//! The errors of `quiver bench`: one line for stderr, and an exit code.

use std::error::Error;
use std::io;
use std::path::PathBuf;

use quiver_commands::with_causes;

use crate::files::FileError;
use crate::wire::filter::FilterError;

/// Invalid flags, or a failed measurement.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The operating system refused threads or sockets.
    #[error("cannot create threads or sockets: {0}")]
    System(io::Error),
    /// A file cannot be read, or is invalid.
    #[error("{}: {source}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: FileError,
    },
    /// A line of the payload file is not a JSON object.
    #[error("{}, line {line}: {source}", .path.display())]
    Payload {
        /// The payload file.
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// The reason.
        source: serde_json::Error,
    },
    /// A record cannot be written as JSON or read from it.
    #[error("{}: not a record of a search: {source}", .path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// The reason.
        source: serde_json::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {source}", .path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Writing to stdout failed.
    #[error("cannot write the table: {0}")]
    Output(io::Error),
    /// `--url` is invalid.
    #[error("--url {url}: {why}")]
    Url {
        /// The given value.
        url: String,
        /// The expected form.
        why: &'static str,
    },
    /// The filter cannot be sent over this transport.
    #[error("--filter: {0}")]
    Filter(#[from] FilterError),
    /// Neither `--metric` nor the file specifies the metric.
    #[error("--metric is required: the file does not specify a distance metric")]
    MetricMissing,
    /// The file has too few rows.
    #[error("{what} has {got} rows, {want} are needed")]
    TooFewRows {
        /// The file's flag.
        what: &'static str,
        /// Rows in the file.
        got: usize,
        /// Required rows.
        want: usize,
    },
    /// `--limit` is higher than the number of true neighbors in the file.
    #[error("--limit {limit} is more than the {width} true neighbors per query")]
    LimitAboveTruth {
        /// The given value.
        limit: usize,
        /// Neighbors per query in the file.
        width: usize,
    },
    /// `--pid` is not a process on this machine.
    #[error("--pid {0}: no such process")]
    NoProcess(u32),
    /// The collection exists already.
    #[error("collection `{0}` exists; --on-existing replace deletes it first")]
    CollectionExists(String),
    /// The server reports that the collection has failed.
    #[error("the collection's status is red: see the server's log")]
    CollectionRed,
    /// The server has fewer points than were uploaded.
    #[error("{uploaded} points were uploaded, but the collection has {stored}")]
    PointsLost {
        /// Points uploaded by this program.
        uploaded: u64,
        /// Points according to the server.
        stored: u64,
    },
    /// A request failed.
    #[error("{what} failed: {source}")]
    Call {
        /// The operation.
        what: &'static str,
        /// The error.
        source: CallError,
    },
    /// A task of this program panicked.
    #[error("internal error: {0}")]
    Caller(#[from] tokio::task::JoinError),
    /// No measured combination has a recall.
    #[error("nothing to plot: no recall was measured")]
    NothingToPlot,
}

impl Failure {
    /// The process's exit code: 2 when the command line has to change, else 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Url { .. }
            | Failure::Filter(_)
            | Failure::MetricMissing
            | Failure::TooFewRows { .. }
            | Failure::LimitAboveTruth { .. }
            | Failure::NoProcess(_) => 2,
            _ => 1,
        }
    }
}

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The server returned an error.
    #[error("{message} ({code})")]
    Refused {
        /// gRPC's code or HTTP's status.
        code: String,
        /// The server's message.
        message: String,
    },
    /// No gRPC connection.
    #[error("{}", with_causes(.0))]
    Connection(tonic::transport::Error),
    /// No connection or no answer over REST.
    #[error("{}", with_causes(.0))]
    Http(reqwest::Error),
    /// `--ca-cert` cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    Authorities {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The API key is not a valid header value.
    #[error("the API key contains characters that are not allowed in a header")]
    Key,
    /// The response cannot be decoded.
    #[error("unexpected response: {0}")]
    Answer(serde_json::Error),
    /// The response is incomplete.
    #[error("the response lacks {0}")]
    Incomplete(&'static str),
}

impl CallError {
    /// Whether the server had too much to do.
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, CallError::Refused { code, .. } if code.starts_with("429") || code == "ResourceExhausted")
    }
}

impl From<tonic::Status> for CallError {
    fn from(status: tonic::Status) -> CallError {
        let mut message = status.source().map_or_else(|| status.message().to_owned(), with_causes);
        if message.starts_with("grpc-status header missing") {
            message.push_str(": `--url` must be the gRPC address, by default port 6334; or use `--transport rest`");
        }
        CallError::Refused { code: format!("{:?}", status.code()), message }
    }
}
