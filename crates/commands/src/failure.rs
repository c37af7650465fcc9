//! Why a command failed, in words that say what helps.

use std::path::PathBuf;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The node is unreachable, or did not answer in time.
    #[error("{url} does not respond: {why}; {}", next_step(why))]
    Unreachable {
        /// The node's URL.
        url: String,
        /// What went wrong.
        why: String,
    },
    /// A file cannot be used.
    #[error("cannot use {}: {why}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The node refused the request.
    #[error("{0}")]
    Refused(String),
    /// The node cannot answer now, or a balancer finds none that does.
    #[error("{0}")]
    Unavailable(String),
    /// Nobody has said for a while how far the begun work is.
    #[error("{cause}; the operation may still be running, check with {look}")]
    OutOfSight {
        /// Why the last call failed.
        cause: Box<Failure>,
        /// What to run to look again.
        look: &'static str,
    },
    /// The node is not part of a cluster.
    #[error("this node belongs to no cluster; start it with --cluster")]
    NoCluster,
    /// Writing to stdout failed.
    #[error("cannot write: {0}")]
    Output(#[from] std::io::Error),
}

/// What helps if a node does not answer for this reason.
fn next_step(why: &str) -> &'static str {
    match why.contains("UnknownIssuer") {
        true => "specify the CA of its certificate with `--ca-cert FILE`",
        false => "`--url` must be the REST address of a node, with https if and only if the node uses TLS",
    }
}

impl Failure {
    /// The process's exit code; docs/cluster.md lists them.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Unreachable { .. } | Failure::Output(_) => 1,
            Failure::File { .. } | Failure::Refused(_) | Failure::Unavailable(_) | Failure::NoCluster => 2,
            Failure::OutOfSight { cause, .. } => cause.exit_code(),
        }
    }
}
