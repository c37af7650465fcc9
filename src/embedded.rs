//! Runs a server inside another program. All types are opaque, so the server can change behind them.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::{fmt, io};

use quiver_server::config::{Source, load_sources};
use quiver_server::{Failure, STACK_BYTES, run_embedded};
use tokio::sync::mpsc;

/// The settings of a [`Server`], by their names in `packaging/config.yaml`.
///
/// Later values override earlier ones, and [`Server::start`] checks them. The `QUIVER__` environment variables are not read.
#[derive(Clone, Default)]
#[must_use]
pub struct Settings(Vec<Source>);

impl Settings {
    /// Returns the defaults of `quiver serve`, except that `service.drain_timeout_s` is 1.
    pub fn new() -> Settings {
        Settings::default()
    }

    /// Sets one setting, such as `service.http_port`. The value is written as in an environment variable.
    pub fn set(mut self, name: &str, value: impl fmt::Display) -> Settings {
        self.0.push(Source::Value(name.to_owned(), value.to_string()));
        self
    }

    /// Adds the settings in the text of a configuration file.
    pub fn yaml(mut self, text: &str) -> Settings {
        self.0.push(Source::Yaml(text.to_owned()));
        self
    }
}

/// Omits the values, which may be secrets.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}

/// The reason why a [`Server`] did not start, has failed, or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Error(Box<Failure>);

impl Error {
    fn new(failure: impl Into<Failure>) -> Error {
        Error(Box::new(failure.into()))
    }

    fn of_thread(source: io::Error) -> Error {
        Error::new(Failure::System { what: "the server's thread failed", source })
    }
}

/// A server that runs on its own threads until it is stopped or dropped. `docs/operate.md` lists what it shares with the program.
///
/// Starting, stopping and dropping it block the calling thread, which may belong to an async runtime.
#[derive(Debug)]
#[must_use = "the server stops when it is dropped"]
pub struct Server {
    rest: SocketAddr,
    grpc: SocketAddr,
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

impl Server {
    /// Starts a server, and returns once its data is open. A node of a cluster also waits until it has joined.
    pub fn start(settings: &Settings) -> Result<Server, Error> {
        // An idle HTTP/2 connection uses up the whole timeout if its client runs on the thread that waits for the shutdown.
        let defaults = Settings::new().set("service.drain_timeout_s", 1);
        let config = load_sources(&[defaults.0, settings.0.clone()].concat()).map_err(Error::new)?;
        let (stop, stop_requests) = mpsc::channel(1);
        let (ready, addresses) = std::sync::mpsc::channel();
        let on_ready = move |rest, grpc| _ = ready.send((rest, grpc));
        let run = move || run_embedded(config, stop_requests, on_ready).map_err(Error::new);
        let builder = thread::Builder::new().name("quiver".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn(run).map_err(Error::of_thread)?;
        match addresses.recv() {
            Ok((rest, grpc)) => Ok(Server { rest, grpc, stop, thread: Some(thread) }),
            Err(_) => join(thread).and(Err(Error::of_thread(io::Error::other("it ended before it was ready")))),
        }
    }

    /// Returns the address of the REST API, with the chosen port if `service.http_port` is 0.
    pub fn rest_address(&self) -> SocketAddr {
        self.rest
    }

    /// Returns the address of the gRPC API, with the chosen port if `service.grpc_port` is 0.
    pub fn grpc_address(&self) -> SocketAddr {
        self.grpc
    }

    /// Returns whether the server has stopped by itself, for example after a disk error. [`Server::stop`] returns the reason.
    pub fn has_failed(&self) -> bool {
        self.stop.is_closed()
    }

    /// Waits until the server [has failed](Server::has_failed). It is cancel safe, and works on any runtime.
    pub async fn failed(&self) {
        self.stop.closed().await;
    }

    /// Waits for the requests in flight, flushes the data, and releases the ports and the data directory.
    pub fn stop(mut self) -> Result<(), Error> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), Error> {
        // Sending fails if the server has already ended.
        let _ = self.stop.try_send(());
        self.thread.take().map_or(Ok(()), join)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.finish();
    }
}

fn join(thread: JoinHandle<Result<(), Error>>) -> Result<(), Error> {
    thread.join().map_err(|_| Error::of_thread(io::Error::other("it panicked")))?
}
