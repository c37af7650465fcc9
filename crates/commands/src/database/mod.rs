//! A directory as a database. It has a server for as long as it has clients, which are commands with `--database` and
//! Python programs that call `quiver.connect`.
//!
//! The processes coordinate through file locks, because a fork inherits such a lock and a killed process releases it:
//!
//! - Each client holds `CLIENTS` shared. When the supervisor gets it exclusively, it stops the server, and new clients wait
//!   for that.
//! - Whoever gets `RUNNING` starts a supervisor. The supervisor and the server inherit the lock, so it lasts until both are gone.
//! - `STATE` has the server's ports and key. It is valid only while the supervisor locks it, so a leftover file misleads nobody.

mod files;
mod remembered;
mod lease;
pub mod supervisor;

pub(crate) use files::is_database;

use std::fs;
use std::path::PathBuf;

use crate::Failure;
use crate::client::{Client, Connection};
use lease::Lease;

/// The server that a command works with.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Target {
    /// Database directory to use instead of a running server. Python's quiver.connect() opens the same directories
    #[arg(long, value_name = "DIR", conflicts_with_all = ["url", "api_key", "ca_cert", "cert"], help_heading = "Connection")]
    pub(crate) database: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

/// What a command needs of a database directory.
#[derive(Clone, Copy, Default)]
pub(crate) struct Needs<'a> {
    /// A model that the server must run, in addition to those that the directory remembers.
    pub(crate) model: Option<&'a str>,
    pub(crate) access: Access,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// The database must exist.
    #[default]
    Read,
    /// A missing database is created, and the model is remembered.
    Write,
    /// The database must exist, and the model is remembered.
    Change,
    /// A temporary database stands in for a missing one.
    DryRun,
}

/// A client, and what keeps its server running. The client is dropped first, so the server does not wait for its connections.
pub(crate) struct Session {
    pub(crate) client: Client,
    _lease: Option<Lease>,
}

impl Target {
    pub(crate) fn open(&self, needs: Needs) -> Result<Session, Failure> {
        let Some(path) = &self.database else {
            return Ok(Session { client: Client::new(&self.connection)?, _lease: None });
        };
        let unusable = |why: &str| Failure::File { path: path.clone(), why: why.to_owned() };
        let is_visible = |entry: fs::DirEntry| !entry.file_name().as_encoded_bytes().starts_with(b".");
        let has_files = fs::read_dir(path).is_ok_and(|entries| entries.flatten().any(is_visible));
        let directory = match needs.access {
            _ if path.to_string_lossy().contains("://") => return Err(unusable("it is a URL; pass it with `--url`")),
            _ if is_database(path) => Some(path.as_path()),
            _ if has_files => return Err(unusable("it has files but no Quiver database; name another directory")),
            Access::Read | Access::Change => {
                return Err(unusable("there is no such database; `quiver import` creates one"));
            }
            Access::Write => Some(path.as_path()),
            Access::DryRun => None,
        };
        let (lease, state) = Lease::take(directory, needs).map_err(|error| unusable(&error.to_string()))?;
        let url = format!("http://127.0.0.1:{}", state.ports[0]);
        let client = Client::new(&Connection { url, api_key: Some(state.key), ..self.connection.clone() })?;
        Ok(Session { client, _lease: Some(lease) })
    }
}
