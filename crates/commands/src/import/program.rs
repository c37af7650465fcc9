//! Runs another program without a shell, and leaves none of its processes behind.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

/// A failure quotes at most this much from the end of the program's standard error.
const QUOTED_BYTES_MAX: i64 = 300;
/// The kernel ends a program that writes a larger file, so that one in an endless loop cannot fill the disk.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The process group of a program. It is killed when this is dropped.
struct Group {
    id: libc::pid_t,
    /// If the import is interrupted or killed, the input of this shell is closed, and it kills the group. Some containers have no shell.
    watcher: Option<Child>,
}

impl Group {
    fn of(leader: &Child) -> Group {
        let (id, mut shell) = (leader.id() as libc::pid_t, Command::new("/bin/sh"));
        shell.arg("-c").arg(format!("read _; kill -s KILL -- -{id}")).env_clear().process_group(0);
        Group { id, watcher: shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok() }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // SAFETY: `kill` accesses no memory.
        unsafe { libc::kill(-self.id, libc::SIGKILL) };
        if let Some(watcher) = &mut self.watcher {
            let _ = watcher.kill().and_then(|()| watcher.wait());
        }
    }
}

/// Runs in the new process before it executes the program.
fn restrict() -> io::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: FILE_BYTES_MAX, rlim_max: FILE_BYTES_MAX };
    // SAFETY: these calls access only `limit`.
    unsafe {
        libc::getrlimit(libc::RLIMIT_FSIZE, &raw mut limit);
        limit.rlim_cur = limit.rlim_cur.min(FILE_BYTES_MAX);
        libc::setrlimit(libc::RLIMIT_FSIZE, &raw const limit);
        #[cfg(target_os = "linux")]
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
    }
    Ok(())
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
    command.stdout(output.try_clone()?).stderr(errors.try_clone()?).process_group(0);
    // SAFETY: `restrict` makes only plain system calls, which may be made between `fork` and `exec`.
    let (mut child, (sender, ended)) = (unsafe { command.pre_exec(restrict) }.spawn()?, mpsc::channel());
    let _group = Group::of(&child);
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
    if status.signal() == Some(libc::SIGXFSZ) {
        return Err(io::Error::other("it wrote a file of more than 1 GiB"));
    }
    let mut end = Vec::new();
    errors.seek(SeekFrom::End(-QUOTED_BYTES_MAX)).or_else(|_| errors.seek(SeekFrom::Start(0)))?;
    errors.read_to_end(&mut end)?;
    let end = String::from_utf8_lossy(&end).split_whitespace().collect::<Vec<_>>().join(" ");
    Err(io::Error::other(format!("it ended with {status}{}{end}", if end.is_empty() { "" } else { ": " })))
}
