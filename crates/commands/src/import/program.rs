//! Runs another program without a shell, and leaves none of its processes behind.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

/// A failure quotes at most this much from the end of the program's standard error.
const QUOTED_BYTES_MAX: i64 = 300;
/// The kernel ends a program that writes a larger file, so that one in an endless loop cannot fill the disk.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// A process group that is killed when this is dropped, and also when the import is interrupted or killed.
struct Group(Child);

impl Group {
    /// Its leader waits until its standard input is closed.
    fn new() -> io::Result<Group> {
        let mut leader = Command::new("/bin/sh");
        leader
            .args(["-c", "read _; kill -KILL 0"])
            .env_clear()
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .map(Group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // This closes the input first.
        let _ = self.0.wait();
    }
}

/// Returns the absolute entries of `PATH`. The working directory may be the one that is imported, so no program may come from it.
fn directories() -> Vec<PathBuf> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default()).filter(|directory| directory.is_absolute()).collect()
}

pub(super) fn find(name: &str) -> io::Result<PathBuf> {
    let candidates = match name.contains('/') {
        true => vec![PathBuf::from(name)],
        false => directories().into_iter().map(|directory| directory.join(name)).collect(),
    };
    let is_program =
        |path: &PathBuf| path.metadata().is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0);
    candidates
        .into_iter()
        .find(is_program)
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("there is no program `{name}`")))
}

/// Returns the standard output of a program that has succeeded.
pub(super) fn run(command: &mut Command, timeout: Duration) -> io::Result<File> {
    let (mut output, mut errors) = (tempfile::tempfile()?, tempfile::tempfile()?);
    command.env("PATH", env::join_paths(directories()).map_err(io::Error::other)?);
    let group = Group::new()?;
    command.stdout(output.try_clone()?).stderr(errors.try_clone()?).process_group(group.0.id() as i32);
    let limit = libc::rlimit { rlim_cur: FILE_BYTES_MAX, rlim_max: FILE_BYTES_MAX };
    // SAFETY: `setrlimit` is a plain system call, which may be made between `fork` and `exec`. It fails only if the limit is lower already.
    unsafe {
        command.pre_exec(move || Ok(_ = libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit)));
    }
    let (mut child, (sender, ended)) = (command.spawn()?, mpsc::channel());
    thread::spawn(move || sender.send(child.wait()));
    let Ok(status) = ended.recv_timeout(timeout) else {
        return Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("it was stopped after {} seconds", timeout.as_secs()),
        ));
    };
    let status = status?;
    if status.success() {
        return output.rewind().map(|()| output);
    }
    let mut end = Vec::new();
    errors.seek(SeekFrom::End(-QUOTED_BYTES_MAX)).or_else(|_| errors.seek(SeekFrom::Start(0)))?;
    errors.read_to_end(&mut end)?;
    let end = String::from_utf8_lossy(&end).split_whitespace().collect::<Vec<_>>().join(" ");
    Err(io::Error::other(format!("it ended with {status}{}{end}", if end.is_empty() { "" } else { ": " })))
}
