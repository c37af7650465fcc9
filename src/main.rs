//! The `quiver` program: parses the command line, runs the command, and sets the exit code.

mod cli;

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use clap::{CommandFactory, Parser};
use clap_complete::Shell;
use quiver_bench as bench;
use quiver_commands::database::supervisor;
use quiver_commands::{Failure as CommandFailure, admin, embed, eval, export, import, migrate, search};
use quiver_server::config::{self, Flags};
use quiver_server::{self as server, Build, Failure};

use crate::cli::{Cli, Command};

/// The Git commit of the build, from `QUIVER_COMMIT`. Read here, so that a new commit only recompiles this file.
const COMMIT: Option<&str> = option_env!("QUIVER_COMMIT");
/// The archive of the web console, which `build.rs` names; empty if there is none. Read here for the same reason.
const CONSOLE: &[u8] = include_bytes!(env!("QUIVER_CONSOLE"));

#[global_allocator]
static ALLOCATOR: quiver_meter::CountingAllocator = quiver_meter::CountingAllocator::new();

/// Replaces C++'s `operator new`, through which RocksDB allocates.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
// SAFETY: C++ lets a program define this symbol, and this is its signature.
#[unsafe(export_name = "_Znwm")]
extern "C" fn operator_new(bytes: usize) -> *mut std::ffi::c_void {
    quiver_meter::allocate_for_cxx(bytes)
}

fn main() {
    match Cli::parse().command {
        Command::Serve(flags) => end(serve(&flags), Failure::exit_code),
        Command::Import(flags) => end(import::run_isolated(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Embed(flags) => end(embed::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Search(flags) => end(search::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Export(flags) => end(export::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Migrate(flags) => end(migrate::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Eval(flags) => end(eval::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Cluster(flags) => end(admin::run(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Backup(flags) => end(admin::run_backup(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Cold(flags) => end(admin::run_cold(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Fork(flags) => end(admin::run_fork(&flags, &mut io::stdout()), CommandFailure::exit_code),
        Command::Bench(flags) => end(bench::run(&flags, &mut io::stdout()), bench::Failure::exit_code),
        Command::Supervise(flags) => end(supervisor::run(&flags), |_| 1),
        Command::Completions { shell } => end(completions(shell), |_| 1),
        Command::Man { folder } => end(manual(&folder), |_| 1),
    }
}

fn serve(flags: &Flags) -> Result<(), Failure> {
    let commit = COMMIT.filter(|commit| !commit.is_empty());
    server::run(config::load(flags, environment())?, flags.recovery(), Build { commit, console: CONSOLE })
}

/// Prints the script once it is complete: its generator would panic if it could not write.
fn completions(shell: Shell) -> io::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "quiver", &mut script);
    io::stdout().write_all(&script)
}

fn manual(folder: &Path) -> Result<(), String> {
    let written = fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Cli::command(), folder));
    written.map_err(|error| format!("cannot write the manual pages into {}: {error}", folder.display()))
}

/// Prints an error in one line, and ends the process.
fn end<E: std::fmt::Display>(outcome: Result<(), E>, exit_code: fn(&E) -> u8) -> ! {
    match outcome {
        Ok(()) => server::exit(0),
        Err(failure) => server::fail(&failure, exit_code(&failure)),
    }
}

/// The environment variables, without those that are not UTF-8.
fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}
