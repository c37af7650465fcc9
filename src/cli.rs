//! The subcommands of the `quiver` program. The compatibility test includes this file to list all flags.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;
use quiver_bench as bench;
use quiver_commands::database::supervisor;
use quiver_commands::{admin, embed, eval, export, import, migrate, search};
use quiver_server::config::Flags;

/// A vector database that speaks the Qdrant protocol
#[derive(Parser)]
#[command(version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run the server
    Serve(Flags),
    /// Import documents, tables and vectors from files
    Import(Box<import::Flags>),
    /// Embed the stored texts of a collection with another model, or add a search by words, while it is in use
    Embed(embed::Flags),
    /// Search a collection for the passages that answer a question
    Search(search::Flags),
    /// Export the points of a collection to a file
    Export(export::Flags),
    /// Copy collections from another database
    Migrate(migrate::Flags),
    /// Measure search relevance against relevance judgments
    Eval(eval::Flags),
    /// Show the status of a cluster and manage its nodes
    Cluster(admin::Flags),
    /// Create, list, verify and restore backups
    Backup(admin::BackupFlags),
    /// Offload idle shards to the archive, wake them, and check their images
    Cold(admin::ColdFlags),
    /// Create a collection that starts with the points and indexes of another one, without copying them
    Fork(admin::ForkFlags),
    /// Benchmark any server that speaks the Qdrant protocol
    Bench(Box<bench::Flags>),
    /// Run the server of a database directory for as long as it has clients
    #[command(hide = true)]
    Supervise(supervisor::Flags),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Write the man pages to a directory
    Man {
        /// Output directory
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}
