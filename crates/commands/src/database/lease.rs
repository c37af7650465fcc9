//! Starts or joins the server of a directory.

use std::env;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Deserialize;
use serde_json::json;

use super::files::{CLIENTS, PRIVATE, RUNNING, Request, STATE, State, acquired, open, pause};
use super::remembered::{self, Inference};
use super::{Access, Needs};

const POLL_MS: u64 = 10;

/// Keeps a server running until it is dropped, or until this process has ended.
pub(super) struct Lease {
    directory: PathBuf,
    is_temporary: bool,
    lock: Option<File>,
}

impl Lease {
    /// Without a directory, the database is temporary.
    pub(super) fn take(directory: Option<&Path>, needs: Needs) -> io::Result<(Lease, State)> {
        let path = match directory {
            Some(path) => path.to_owned(),
            None => tempfile::tempdir()?.keep(),
        };
        create(&path)?;
        let mut lease = Lease { directory: path.canonicalize()?, is_temporary: directory.is_none(), lock: None };
        lease.wait_for_unused_server();
        lease.lock.insert(open(&path.join(PRIVATE).join(CLIENTS))?).lock_shared()?;
        let state = lease.join(needs)?;
        let running = Inference::deserialize(&state.request.settings["inference"]).unwrap_or_default();
        match needs.model.filter(|model| !running.has(model)) {
            Some(model) => Err(io::Error::other(format!(
                "its server is running without the model `{model}`; close its other clients first"
            ))),
            None => Ok((lease, state)),
        }
    }

    fn private(&self, name: &str) -> PathBuf {
        self.directory.join(PRIVATE).join(name)
    }

    /// If the lock files cannot be opened, the directory is new or gone, and there is no server to wait for.
    fn wait_for_unused_server(&self) {
        let existing = |name| File::options().read(true).write(true).open(self.private(name));
        let is_free = |name| existing(name).and_then(|file| acquired(file.try_lock())).ok();
        while is_free(CLIENTS) == Some(true) && is_free(RUNNING) == Some(false) {
            pause(POLL_MS);
        }
        // This blocks while the supervisor stops the server, but not if other clients hold the lock.
        let _ = existing(CLIENTS).and_then(|file| file.lock_shared());
    }

    fn join(&self, needs: Needs) -> io::Result<State> {
        loop {
            if let Ok(state) = File::open(self.private(STATE))
                && !acquired(state.try_lock_shared())?
            {
                return Ok(serde_json::from_reader(BufReader::new(state))?);
            }
            let running = open(&self.private(RUNNING))?;
            if acquired(running.try_lock())? { self.start(&running, needs)? } else { pause(POLL_MS) }
        }
    }

    fn start(&self, running: &File, needs: Needs) -> io::Result<()> {
        let mut inference = Inference::read(&self.directory)?;
        inference.check_trust(&self.directory)?;
        let has_remembered = !inference.models.is_empty();
        let added = needs.model.filter(|model| !inference.has(model));
        inference.models.extend(added.map(Into::into));
        let request = Request {
            program: env::current_exe()?,
            version: concat!("quiver ", env!("CARGO_PKG_VERSION")).to_owned(),
            settings: if inference.models.is_empty() {
                json!({})
            } else {
                json!({ "inference": { "models": inference.models } })
            },
        };
        match self.supervise(running, &request)? {
            Some(why) if has_remembered => {
                Err(io::Error::other(format!("{why}; the database's models are listed in {}", remembered::FILE)))
            }
            Some(why) => Err(io::Error::other(why)),
            // The server has loaded the model, so a mistyped name is never remembered.
            None if added.is_some() && matches!(needs.access, Access::Write | Access::Change) => {
                inference.write(&self.directory)
            }
            None => Ok(()),
        }
    }

    /// Starts a supervisor, and returns its error if the server did not start.
    fn supervise(&self, running: &File, request: &Request) -> io::Result<Option<String>> {
        let ((stdin, mut requests), (answers, stdout), running) = (io::pipe()?, io::pipe()?, running.as_raw_fd());
        let mut command = Command::new(&request.program);
        command.arg("supervise").arg(&self.directory).arg(running.to_string());
        command.args(self.is_temporary.then_some("--temporary")).stdin(stdin).stdout(stdout).stderr(Stdio::null());
        // These settings are meant for another server.
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"QUIVER__")) {
            command.env_remove(name);
        }
        // SAFETY: `fcntl` may be called between fork and exec. It lets the supervisor inherit the lock.
        unsafe {
            command.pre_exec(move || match libc::fcntl(running, libc::F_SETFD, 0) {
                -1 => Err(io::Error::last_os_error()),
                _ => Ok(()),
            });
        }
        // The supervisor continues in a fork, so this returns at once.
        command.status()?;
        drop(command);
        writeln!(requests, "{}", serde_json::to_string(request)?)?;
        let answer = BufReader::new(answers).lines().next();
        let answer = answer.ok_or_else(|| io::Error::other("the process that starts the server ended unexpectedly"))?;
        Ok(serde_json::from_str(&answer?)?)
    }
}

impl Drop for Lease {
    /// The last client waits for the server to stop, so that the next command can copy or delete the directory.
    fn drop(&mut self) {
        self.lock = None;
        self.wait_for_unused_server();
    }
}

fn create(directory: &Path) -> io::Result<()> {
    let private = directory.join(PRIVATE);
    DirBuilder::new().recursive(true).mode(0o700).create(&private)?;
    // SAFETY: the call has no arguments, and cannot fail.
    if fs::symlink_metadata(&private)?.uid() != unsafe { libc::geteuid() } {
        return Err(io::Error::other(format!("{} belongs to another user", private.display())));
    }
    // A copy of the directory may have lost its permissions.
    fs::set_permissions(private, Permissions::from_mode(0o700))
}
