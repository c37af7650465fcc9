//! `quiver supervise`: runs a directory's server for as long as it has clients.
//!
//! The first client starts this command, and sends its request as a line of JSON. The answer is a line with `null` once the
//! server accepts requests, or with the text of an error.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::mem::{self, MaybeUninit};
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::PathBuf;
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;

use super::files::{CLIENTS, PRIVATE, Request, STATE, State, acquired, open, pause};

const SETTINGS: &str = "settings.json";
const LOG: &str = "server.log";
const LOG_BYTES_KEPT: u64 = 1 << 20;
const RESTARTS_MAX: usize = 5;
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether SIGTERM has arrived.
static IS_TERMINATED: AtomicBool = AtomicBool::new(false);

/// `quiver supervise`.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Absolute path of the database directory
    directory: PathBuf,
    /// Inherited file descriptor that holds the directory's lock
    running: RawFd,
    /// Remove the directory after its last client
    #[arg(long)]
    temporary: bool,
}

/// Runs the command in a fork, and ends the calling process. The program must not have started any threads.
pub fn run(flags: &Flags) -> io::Result<()> {
    detach()?;
    if let Err(error) = Supervisor::new(flags).and_then(Supervisor::run) {
        answer(Some(error.to_string()));
    }
    let removed = if flags.temporary { fs::remove_dir_all(&flags.directory) } else { Ok(()) };
    // Closing is not enough if another thread of the first client forked during the start.
    // SAFETY: the call accesses no memory.
    unsafe { libc::flock(flags.running, libc::LOCK_UN) };
    removed
}

/// The server may outlive its first client, so it leaves that client's terminal, signal settings and tree of processes.
fn detach() -> io::Result<()> {
    extern "C" fn terminate(_: libc::c_int) {
        IS_TERMINATED.store(true, Ordering::Relaxed);
    }
    let mut none = MaybeUninit::uninit();
    // SAFETY: the fork has no other threads to lose, `sigemptyset` initializes the set, and the handler only sets a flag.
    unsafe {
        if libc::daemon(1, 1) != 0 {
            return Err(io::Error::last_os_error());
        }
        libc::umask(0o077);
        libc::sigemptyset(none.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), ptr::null_mut());
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        libc::signal(libc::SIGTERM, terminate as *const () as libc::sighandler_t);
    }
    Ok(())
}

fn answer(error: Option<String>) {
    // The first client may no longer listen.
    let _ = writeln!(io::stdout(), "{}", json!(error));
}

struct Supervisor<'a> {
    flags: &'a Flags,
    /// It stays open until the process ends, so that clients also wait for the removal of a temporary directory.
    clients: mem::ManuallyDrop<File>,
    state: State,
}

impl Supervisor<'_> {
    fn new(flags: &Flags) -> io::Result<Supervisor<'_>> {
        let (mut line, mut random) = (String::new(), [0; 32]);
        io::stdin().read_line(&mut line)?;
        let request: Request = serde_json::from_str(&line)?;
        File::open("/dev/urandom")?.read_exact(&mut random)?;
        let key = random.map(|byte| format!("{byte:02x}")).concat();
        let clients = mem::ManuallyDrop::new(open(&flags.directory.join(PRIVATE).join(CLIENTS))?);
        let state = State { request, ports: [0, 0], key, pid: 0, supervisor_pid: process::id() };
        Ok(Supervisor { flags, clients, state })
    }

    /// Restarts a killed server with the same ports and key, so that its clients can continue.
    fn run(mut self) -> io::Result<()> {
        if fs::metadata(self.private(LOG)).is_ok_and(|log| log.len() > LOG_BYTES_KEPT) {
            fs::rename(self.private(LOG), self.private(LOG).with_added_extension("old"))?;
        }
        for _ in 0..=RESTARTS_MAX {
            let mut log = open(&self.private(LOG)).and_then(|_| File::open(self.private(LOG)))?;
            log.seek(SeekFrom::End(0))?;
            let mut server = self.spawn()?;
            let ended = self.serve(&mut server, log);
            self.stop(server)?;
            if ended?.is_none_or(|status| status.code().is_some()) {
                break;
            }
        }
        Ok(())
    }

    fn private(&self, name: &str) -> PathBuf {
        self.flags.directory.join(PRIVATE).join(name)
    }

    /// Is false once the directory was deleted or moved. Its path may then belong to another database.
    fn has_directory(&self) -> bool {
        let identity = |file: io::Result<fs::Metadata>| file.ok().map(|file| (file.dev(), file.ino()));
        identity(self.clients.metadata()) == identity(fs::metadata(self.private(CLIENTS)))
    }

    fn is_needed(&self) -> io::Result<bool> {
        Ok(!IS_TERMINATED.load(Ordering::Relaxed) && self.has_directory() && !acquired(self.clients.try_lock())?)
    }

    fn remove(&self, name: &str) {
        if self.has_directory() {
            // A leftover file is replaced at the next start.
            let _ = fs::remove_file(self.private(name));
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let (State { request, ports, key, supervisor_pid, .. }, directory) = (&self.state, &self.flags.directory);
        let (mut settings, supervisor) = (request.settings.clone(), *supervisor_pid);
        let service = &mut settings["service"];
        (service["host"], service["api_key"]) = (json!("127.0.0.1"), json!(key));
        [service["http_port"], service["grpc_port"]] = ports.map(Into::into);
        settings["storage"]["storage_path"] = serde_json::to_value(directory)?;
        if settings["storage"]["snapshots_path"].is_null() {
            settings["storage"]["snapshots_path"] = serde_json::to_value(directory.join("snapshots"))?;
        }
        // The line with the ports is needed at any level.
        let level = format!("{},quiver::server::serve=info", settings["log_level"].as_str().unwrap_or("info"));
        settings["log_level"] = level.into();
        fs::write(self.private(SETTINGS), settings.to_string())?;

        let (mut command, log) = (Command::new(&request.program), open(&self.private(LOG))?);
        command.args(["serve", "--config"]).arg(self.private(SETTINGS));
        // The server must not add the remembered models by itself.
        command.env("QUIVER_SUPERVISED", "1");
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // SAFETY: both calls may be made between fork and exec. They make the server end with its supervisor.
        unsafe {
            command.pre_exec(move || {
                libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM as libc::c_ulong);
                if parent_id() == supervisor { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
            });
        }
        command.spawn()
    }

    /// Offers the server to clients. Returns its status if it ends while it is needed.
    fn serve(&mut self, server: &mut Child, log: File) -> io::Result<Option<ExitStatus>> {
        (self.state.ports, self.state.pid) = (self.wait_for_ports(server, log)?, server.id());
        let mut published = File::create(self.private(STATE))?;
        published.write_all(&serde_json::to_vec(&self.state)?)?;
        published.lock()?;
        answer(None);
        let mut status = None;
        while status.is_none() && self.is_needed()? {
            pause(50);
            status = server.try_wait()?;
        }
        self.remove(STATE);
        Ok(status)
    }

    fn wait_for_ports(&self, server: &mut Child, mut log: File) -> io::Result<[u16; 2]> {
        let mut bytes = Vec::new();
        while self.is_needed()? {
            let status = server.try_wait()?;
            log.read_to_end(&mut bytes)?;
            let text = String::from_utf8_lossy(&bytes);
            if let Some(status) = status {
                let is_message = |line: &&str| !line.is_empty() && line.get(..10).is_none_or(|day| !is_date(day));
                let message = text.lines().filter(is_message).collect::<Vec<_>>().join("\n");
                let message = message.trim_start_matches("error: ");
                let why = if message.is_empty() { format!("the server ended with {status}") } else { message.into() };
                return Err(io::Error::other(why));
            }
            if let Some(ports) = ports(&text) {
                return Ok(ports);
            }
            pause(5);
        }
        Err(io::Error::other("the directory was removed, or has no clients"))
    }

    fn stop(&self, mut server: Child) -> io::Result<()> {
        // A clean stop writes files, which must not end up in another database.
        if self.has_directory() && server.try_wait()?.is_none() {
            // SAFETY: the call accesses no memory, and the ID is still that of the child.
            unsafe { libc::kill(server.id().cast_signed(), libc::SIGTERM) };
            let began = Instant::now();
            while server.try_wait()?.is_none() && began.elapsed() < STOP_TIMEOUT {
                pause(5);
            }
        }
        server.kill()?;
        server.wait()?;
        self.remove(SETTINGS);
        Ok(())
    }
}

fn is_date(text: &str) -> bool {
    text.parse::<jiff::civil::Date>().is_ok()
}

/// Finds the ports in the server's log, whose last line may be incomplete.
fn ports(log: &str) -> Option<[u16; 2]> {
    let mut marks = [" accepting requests rest=127.0.0.1:", " ready rest=127.0.0.1:"].into_iter();
    let (rest, after) = marks.find_map(|mark| log.split_once(mark))?.1.split_once(" grpc=127.0.0.1:")?;
    Some([rest.parse().ok()?, after.split_once(char::is_whitespace)?.0.parse().ok()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_not_taken_from_half_a_line() {
        let line = "INFO accepting requests rest=127.0.0.1:4001 grpc=127.0.0.1:4002\n";
        assert_eq!((ports(line), ports(&line[..line.len() - 2])), (Some([4001, 4002]), None));
    }
}
