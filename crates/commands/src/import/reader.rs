//! Runs the parsers in a child process, so that a file which hangs them, crashes them or exhausts memory fails alone.
//!
//! One child reads all files, and is replaced only after such a failure. Requests and events are lines of JSON.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{self, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{env, thread};

use serde::{Deserialize, Serialize};

use super::files::File;
use super::format::{self, Format};
use super::input::{Input, Item, Notes, Place, Stop};
use super::{Flags, formats};

/// This environment variable is set in the child.
const CHILD_VARIABLE: &str = "QUIVER_IMPORT_CHILD";
/// The child may be this many items ahead of the upload.
const EVENTS_AHEAD: usize = 256;
const STACK_BYTES: usize = 64 << 20;

/// Takes each item of a file with the number of bytes that have been read.
type Take<'a> = &'a mut dyn FnMut(u64, Place, Item) -> Result<(), Stop>;

#[derive(Serialize, Deserialize)]
struct Request {
    path: OsString,
    format: Format,
    size: u64,
    is_sample: bool,
}

#[derive(Serialize, Deserialize)]
enum Event {
    Item(u64, Place, Item),
    End { error: Option<String>, notes: Notes },
}

pub(super) enum Reader {
    InProcess,
    Isolated(Option<Child>),
}

impl Reader {
    /// A reader of the same kind, which can work while this one is in the middle of a file.
    pub(super) fn another(&self) -> Reader {
        if matches!(self, Reader::InProcess) { Reader::InProcess } else { Reader::Isolated(None) }
    }

    pub(super) fn read(&mut self, file: &File, flags: &Flags, take: Take) -> (Result<(), Stop>, Notes) {
        self.convert_and_read(file, false, flags, take)
    }

    /// Reads just enough to tell the language, and so runs other programs as little as possible.
    pub(super) fn sample(&mut self, file: &File, flags: &Flags, take: Take) {
        // The import itself reports what is wrong with the file.
        let _ = self.convert_and_read(file, true, flags, take);
    }

    fn convert_and_read(
        &mut self,
        file: &File,
        is_sample: bool,
        flags: &Flags,
        take: Take,
    ) -> (Result<(), Stop>, Notes) {
        let (path, size) = (&file.source.path, file.size);
        let built_in = format::by_name(path).filter(|_| is_sample && file.format == Format::Converted);
        let request = Request { path: path.into(), format: built_in.unwrap_or(file.format), size, is_sample };
        let Some(converter) = flags.converter(path).filter(|_| request.format == Format::Converted) else {
            return self.send(request, flags, take);
        };
        let convert = || {
            let input = Input::new(path, file.format, size, flags);
            input.check_whole()?;
            let converted = converter.run(path, input.open()?, Duration::from_secs(flags.convert_timeout.into()));
            let converted = converted.map_err(|error| Stop::File(format!("its converter has failed: {error}")))?;
            Ok((converted.path.metadata()?.len(), converted))
        };
        match convert() {
            Ok((converted_size, converted)) => {
                let request = Request { path: (&converted.path).into(), size: converted_size, ..request };
                let (outcome, notes) = self.send(request, flags, &mut |_, place, item| take(size, place, item));
                (outcome, Notes { is_costly: true, ..notes })
            }
            Err(stop) => (Err(stop), Notes::default()),
        }
    }

    fn send(&mut self, request: Request, flags: &Flags, take: Take) -> (Result<(), Stop>, Notes) {
        let Reader::Isolated(idle) = self else { return parse(&request, flags, take) };
        let ended = idle.take().map_or_else(Child::start, Ok).and_then(|mut child| {
            let ended = child.read(&request, flags, take)?;
            *idle = Some(child);
            Ok(ended)
        });
        ended.unwrap_or_else(|stop| (Err(stop), Notes::default()))
    }
}

fn parse(request: &Request, flags: &Flags, take: Take) -> (Result<(), Stop>, Notes) {
    let mut input = Input::new(Path::new(&request.path), request.format, request.size, flags);
    input.is_sample = request.is_sample;
    (formats::read(&input, &mut |place, item| take(input.position(), place, item)), input.notes.take())
}

/// The parent's side. Dropping it kills the process.
pub(super) struct Child {
    process: process::Child,
    requests: io::PipeWriter,
    events: Receiver<io::Result<Event>>,
}

impl Child {
    fn start() -> Result<Child, Stop> {
        let ((stdin, requests), (lines, stdout)) = (io::pipe()?, io::pipe()?);
        let mut command = Command::new(env::current_exe()?);
        command.args(env::args_os().skip(1)).env(CHILD_VARIABLE, "1").stdin(stdin).stdout(stdout).stderr(Stdio::null());
        let process = command.spawn().map_err(|error| Stop::File(format!("its parser cannot be started: {error}")))?;
        let (sender, events) = mpsc::sync_channel(EVENTS_AHEAD);
        let decode = |line: io::Result<String>| Ok(serde_json::from_str(&line?)?);
        thread::spawn(move || BufReader::new(lines).lines().try_for_each(|line| sender.send(decode(line)).ok()));
        Ok(Child { process, requests, events })
    }

    /// After an outer error, the child cannot be used again.
    fn read(&mut self, request: &Request, flags: &Flags, take: Take) -> Result<(Result<(), Stop>, Notes), Stop> {
        send(&mut self.requests, request)?;
        let seconds = u64::from(flags.parse_timeout) + (request.size >> 20);
        let why = loop {
            match self.events.recv_timeout(Duration::from_secs(seconds)) {
                Ok(event) => match event? {
                    Event::Item(position, place, item) => take(position, place, item)?,
                    Event::End { error, notes } => return Ok((error.map(Stop::File).map_or(Ok(()), Err), notes)),
                },
                Err(RecvTimeoutError::Timeout) => {
                    break format!(
                        "its parser made no progress for {seconds} seconds; `--parse-timeout` raises this limit"
                    );
                }
                // Rust aborts if an allocation fails or the stack overflows.
                Err(_) if self.process.wait()?.signal() == Some(libc::SIGABRT) => {
                    let mib = memory_max(request, flags) >> 20;
                    break format!(
                        "it is nested too deeply, or needs more than {mib} MiB of memory; `--max-size` allows more"
                    );
                }
                Err(_) => break format!("its parser ended with {}", self.process.wait()?),
            }
        };
        Err(Stop::File(why))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = (self.process.kill(), self.process.wait());
    }
}

pub(super) fn is_child() -> bool {
    env::var_os(CHILD_VARIABLE).is_some()
}

/// The child's side. It returns as soon as the parent is gone, even if a parser hangs.
pub(super) fn serve(flags: &Flags) -> io::Result<()> {
    let ((sender, requests), flags) = (mpsc::channel::<Request>(), flags.clone());
    let answer = move |request: Request| {
        limit_memory(memory_max(&request, &flags));
        let mut take = |position, place, item| Ok(send(&mut io::stdout(), &Event::Item(position, place, item))?);
        let (outcome, notes) = parse(&request, &flags, &mut take);
        let error = outcome.err().map(|stop| match stop {
            Stop::File(why) => why,
            Stop::Import(failure) => failure.to_string(),
        });
        send(&mut io::stdout(), &Event::End { error, notes })
    };
    thread::Builder::new().stack_size(STACK_BYTES).spawn(move || requests.into_iter().try_for_each(answer))?;
    io::stdin().lines().try_for_each(|line| sender.send(serde_json::from_str(&line?)?).map_err(io::Error::other))
}

fn send(pipe: &mut dyn Write, message: &impl Serialize) -> io::Result<()> {
    pipe.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// The memory of the child in bytes. Parsed documents take many times the size of their files.
fn memory_max(request: &Request, flags: &Flags) -> u64 {
    (256 << 20) + 2 * flags.bytes_max() + 64 * request.size
}

fn limit_memory(bytes: u64) {
    // Running into the limit is no reason for a core dump.
    for (resource, wanted) in [(libc::RLIMIT_DATA, bytes), (libc::RLIMIT_CORE, 0)] {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: both calls access only the `rlimit` that they are given.
        unsafe {
            if libc::getrlimit(resource, &mut limit) == 0 {
                libc::setrlimit(resource, &libc::rlimit { rlim_cur: wanted.min(limit.rlim_max), ..limit });
            }
        }
    }
}
