//! The files of the audit log.
//!
//! A thread writes them, so that no call waits for the disk. Lines are lost while the disk is too slow, or has less room than
//! is reserved for the data: a metric counts them, and the log says so.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use quiver_api::limiter::Limiter;
use quiver_api::rest::AuditReader;
use quiver_storage::free_bytes;

use super::audit_reader::read_backwards;
use super::config::{AuditRotation, Config};

/// Lines that may wait for the thread: some 20 MiB.
const WAITING_MAX: usize = 1 << 16;
/// Lines that are written at once.
const TOGETHER_MAX: usize = 1024;
/// A log of limited size is divided into so many files. The oldest makes room for a new one.
const PARTS: u64 = 8;
/// Longest wait for the last lines, when they are to be read or the server stops.
const FLUSH_MAX: Duration = Duration::from_secs(3);
/// The time in the name of a file. Most names have only its beginning.
pub(super) const TIME_FORMAT: &str = "%Y-%m-%d-%H-%M-%S";

/// Takes the lines, for the thread that writes them.
#[derive(Clone)]
pub(super) struct AuditFiles {
    sender: SyncSender<Message>,
    folder: PathBuf,
}

enum Message {
    Line(String),
    /// Dropped once everything before it is written.
    Flush(SyncSender<()>),
}

impl AuditFiles {
    /// Fails if nothing can be written. `None`: there is no audit log.
    pub(super) fn open(config: &Config) -> io::Result<Option<AuditFiles>> {
        let (audit, storage) = (&config.audit, &config.storage);
        if !audit.enabled {
            return Ok(None);
        }
        let files = Files {
            folder: audit.dir.clone().unwrap_or_else(|| storage.storage_path.join("audit")),
            rotation: audit.rotation,
            periods_max: audit.max_log_files,
            bytes_max: (audit.max_size_mb > 0).then_some(audit.max_size_mb << 20),
            reserve_bytes: storage.disk_reserve_mb << 20,
            current: None,
        };
        files
            .open(Timestamp::now(), 0)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", files.folder.display())))?;
        let (sender, messages) = sync_channel(WAITING_MAX);
        let folder = files.folder.clone();
        thread::Builder::new().name("audit".to_owned()).spawn(move || files.run(&messages))?;
        Ok(Some(AuditFiles { sender, folder }))
    }

    /// What takes the lines, without waiting.
    pub(super) fn writer(&self) -> impl Fn(String) + Send + Sync + use<> {
        let sender = self.sender.clone();
        move |line| {
            if sender.try_send(Message::Line(line)).is_err() {
                count_lost(1, &"the disk is too slow");
            }
        }
    }

    /// What reads the lines, also those that were just taken.
    pub(super) fn reader(&self) -> AuditReader {
        let files = self.clone();
        Arc::new(move |times, take| {
            files.flush();
            read_backwards(&files.folder, times, take)
        })
    }

    /// Waits for what is to be written, for a few seconds at most. Not if the disk is so slow that lines are lost already.
    pub(super) fn flush(&self) {
        let (done, written) = sync_channel(0);
        if self.sender.try_send(Message::Flush(done)).is_ok() {
            // Fails as soon as `done` is dropped.
            let _ = written.recv_timeout(FLUSH_MAX);
        }
    }
}

fn count_lost(lines: u64, why: &dyn Display) {
    static WARNINGS: Limiter = Limiter::new(1, Duration::from_secs(60));
    metrics::counter!("quiver_audit_lines_lost_total").increment(lines);
    if WARNINGS.allows() {
        tracing::warn!(%why, "lines of the audit log are lost");
    }
}

struct Files {
    folder: PathBuf,
    rotation: AuditRotation,
    /// Days or hours whose files are kept.
    periods_max: usize,
    /// Of all files together.
    bytes_max: Option<u64>,
    reserve_bytes: u64,
    current: Option<OpenFile>,
}

/// The file that is written to.
struct OpenFile {
    /// The part of its name that says when it began.
    time: String,
    file: File,
    bytes: u64,
}

impl Files {
    /// Writes what comes, until nothing more can come.
    fn run(mut self, messages: &Receiver<Message>) {
        while let Ok(first) = messages.recv() {
            let (mut text, mut count, mut flushes) = (String::new(), 0, Vec::new());
            for message in std::iter::once(first).chain(messages.try_iter().take(TOGETHER_MAX - 1)) {
                match message {
                    Message::Line(line) => {
                        text.push_str(&line);
                        text.push('\n');
                        count += 1;
                    }
                    Message::Flush(done) => flushes.push(done),
                }
            }
            if count > 0
                && let Err(error) = self.write(&text, Timestamp::now())
            {
                count_lost(count, &error);
            }
            drop(flushes);
        }
    }

    /// After an error the file is opened anew, which also ends a line that was cut short.
    fn write(&mut self, lines: &str, now: Timestamp) -> io::Result<()> {
        if free_bytes(&self.folder).is_ok_and(|free| free < self.reserve_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let (period, bytes) = (self.rotation.period(now), lines.len() as u64);
        let file_bytes_max = self.file_bytes_max();
        let has_room = |open: &OpenFile| open.time.starts_with(&period) && open.bytes + bytes <= file_bytes_max;
        let mut open = match self.current.take().filter(has_room) {
            Some(open) => open,
            None => self.open(now, bytes)?,
        };
        open.file.write_all(lines.as_bytes())?;
        open.bytes += bytes;
        self.current = Some(open);
        Ok(())
    }

    /// Opens a file for so many bytes, which only its owner can read, and deletes old ones.
    fn open(&self, now: Timestamp, bytes: u64) -> io::Result<OpenFile> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.folder)?;
        let time = self.time_of_file(now, bytes);
        let mut file = OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(self.path(&time))?;
        let mut bytes = file.metadata()?.len();
        let mut last = *b"\n";
        if let Some(end) = bytes.checked_sub(1) {
            file.read_exact_at(&mut last, end)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
            bytes += 1;
        }
        if let Err(error) = self.delete_old(&time, &self.rotation.period(now)) {
            tracing::warn!(%error, "cannot delete old files of the audit log");
        }
        Ok(OpenFile { time, file, bytes })
    }

    fn file_bytes_max(&self) -> u64 {
        self.bytes_max.map_or(u64::MAX, |all| all / PARTS)
    }

    fn path(&self, time: &str) -> PathBuf {
        file_path(&self.folder, time)
    }

    /// Each day or hour has one file. If bytes are limited, a full one is followed by another, so all names have the whole time.
    fn time_of_file(&self, now: Timestamp, bytes: u64) -> String {
        let period = self.rotation.period(now);
        if self.bytes_max.is_none() {
            return period;
        }
        let newest = file_times(&self.folder).ok().and_then(|mut times| times.pop());
        let has_room = |time: &String| {
            let size = fs::metadata(self.path(time)).map_or(0, |file| file.len());
            time.starts_with(&period) && size + bytes <= self.file_bytes_max()
        };
        newest.filter(has_room).unwrap_or_else(|| now.strftime(TIME_FORMAT).to_string())
    }

    /// Deletes the files of too many days or hours, and those for which there is no room beside the current one.
    fn delete_old(&self, current: &str, period: &str) -> io::Result<()> {
        let times = file_times(&self.folder)?;
        let others_max = self.bytes_max.map_or(u64::MAX, |all| all - self.file_bytes_max());
        let (mut periods, mut others) = (BTreeSet::new(), 0);
        for time in times.iter().rev() {
            periods.insert(time.get(..period.len()).unwrap_or(time));
            if time == current {
                continue;
            }
            others += fs::metadata(self.path(time))?.len();
            if periods.len() > self.periods_max || others > others_max {
                fs::remove_file(self.path(time))?;
            }
        }
        Ok(())
    }
}

pub(super) fn file_path(folder: &Path, time: &str) -> PathBuf {
    folder.join(format!("audit.{time}.log"))
}

/// The times in the names of all files, in their order.
pub(super) fn file_times(folder: &Path) -> io::Result<Vec<String>> {
    // The folder may have files of others, as `audit.log` of Linux.
    let time = |name: String| {
        let time = name.strip_prefix("audit.")?.strip_suffix(".log")?;
        time.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-').then(|| time.to_owned())
    };
    let names = fs::read_dir(folder)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut times: Vec<String> = names.filter_map(time).collect();
    times.sort_unstable();
    Ok(times)
}

impl AuditRotation {
    /// The day or hour of this time. The names of its files begin with it.
    fn period(self, time: Timestamp) -> String {
        let format = match self {
            AuditRotation::Daily => "%Y-%m-%d",
            AuditRotation::Hourly => "%Y-%m-%d-%H",
        };
        time.strftime(format).to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn files(folder: &Path, rotation: AuditRotation) -> Files {
        let folder = folder.join("audit");
        Files { folder, rotation, periods_max: 3, bytes_max: None, reserve_bytes: 0, current: None }
    }

    /// The files with their content, in the order of their names.
    fn content(folder: &Path) -> Vec<(String, String)> {
        let entries = fs::read_dir(folder.join("audit")).unwrap().map(Result::unwrap);
        let read =
            |entry: fs::DirEntry| (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap());
        let mut content: Vec<(String, String)> = entries.map(read).collect();
        content.sort();
        content
    }

    fn named(files: &[(&str, &str)]) -> Vec<(String, String)> {
        files.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
    }

    #[test]
    fn each_day_or_hour_has_a_file_and_the_oldest_are_deleted() {
        let at = |time: &str| time.parse::<Timestamp>().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let mut daily = files(folder.path(), AuditRotation::Daily);
        for (time, line) in
            [("2026-01-30T23:59:59Z", "a\n"), ("2026-01-31T00:00:00Z", "b\n"), ("2026-01-31T23:00:00Z", "c\n")]
        {
            daily.write(line, at(time)).unwrap();
        }
        assert_eq!(
            content(folder.path()),
            named(&[("audit.2026-01-30.log", "a\n"), ("audit.2026-01-31.log", "b\nc\n")])
        );
        fs::write(folder.path().join("audit/audit.log"), "of another program").unwrap();
        let mut hourly = files(folder.path(), AuditRotation::Hourly);
        for hour in 10..13 {
            hourly.write("d\n", at(&format!("2026-02-01T{hour}:00:00Z"))).unwrap();
        }
        let names: Vec<String> = content(folder.path()).into_iter().map(|(name, _)| name).collect();
        let hours = ["audit.2026-02-01-10.log", "audit.2026-02-01-11.log", "audit.2026-02-01-12.log"];
        assert_eq!(names, [&hours[..], &["audit.log"]].concat());
    }

    #[test]
    fn a_busy_day_has_several_files_of_which_the_oldest_make_room() {
        let (folder, began) = (tempfile::tempdir().unwrap(), "2026-01-31T09:00:00Z".parse::<Timestamp>().unwrap());
        // Two lines per file.
        let limited = || Files { bytes_max: Some(800), ..files(folder.path(), AuditRotation::Daily) };
        let (mut files, mut all) = (limited(), String::new());
        for second in 0..61 {
            let line = format!("{second:039}\n");
            files.write(&line, began + Duration::from_secs(second)).unwrap();
            all.push_str(&line);
            let kept: String = content(folder.path()).into_iter().map(|(_, text)| text).collect();
            assert!(kept.len() <= 800 && kept.len() >= all.len().min(640) && all.ends_with(&kept), "{kept}");
        }
        let names = || content(folder.path()).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        let before = names();
        assert_eq!(before.last().unwrap(), "audit.2026-01-31-09-01-00.log");
        limited().write(&"x".repeat(40), began + Duration::from_secs(61)).unwrap();
        assert_eq!(names(), before, "after a restart the last one is gone on with");
    }

    #[test]
    fn the_files_of_a_day_are_kept_together() {
        let (folder, began) = (tempfile::tempdir().unwrap(), "2026-01-31T09:00:00Z".parse::<Timestamp>().unwrap());
        let mut files = Files { bytes_max: Some(8_000), ..files(folder.path(), AuditRotation::Daily) };
        let mut counts = Vec::new();
        for hours in [0, 1, 2, 24, 48, 72] {
            files.write(&"x".repeat(600), began + Duration::from_secs(hours * 3_600)).unwrap();
            counts.push(content(folder.path()).len());
        }
        assert_eq!(counts, [1, 2, 3, 4, 5, 3]);
    }

    #[test]
    fn a_file_is_gone_on_with_and_a_line_that_was_cut_short_ended() {
        let (folder, now) = (tempfile::tempdir().unwrap(), "2026-01-31T00:00:00Z".parse().unwrap());
        files(folder.path(), AuditRotation::Daily).write("a\nb", now).unwrap();
        files(folder.path(), AuditRotation::Daily).write("c\n", now).unwrap();
        files(folder.path(), AuditRotation::Daily).write("d\n", now).unwrap();
        assert_eq!(content(folder.path()), named(&[("audit.2026-01-31.log", "a\nb\nc\nd\n")]));
        let mode = |path: &str| fs::metadata(folder.path().join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("audit"), mode("audit/audit.2026-01-31.log")), (0o700, 0o600));
    }

    #[test]
    fn what_is_reserved_for_the_data_is_left_to_them() {
        let (folder, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
        let mut files = Files { reserve_bytes: u64::MAX, ..files(folder.path(), AuditRotation::Daily) };
        fs::create_dir_all(&files.folder).unwrap();
        assert_eq!(files.write("a\n", now).unwrap_err().kind(), io::ErrorKind::StorageFull);
        files.reserve_bytes = 0;
        files.write("b\n", now).unwrap();
        assert_eq!(content(folder.path())[0].1, "b\n");
    }

    #[test]
    fn lines_are_written_by_the_end_of_a_flush() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.storage.storage_path = folder.path().to_owned();
        assert!(AuditFiles::open(&config).unwrap().is_none());
        config.audit.enabled = true;
        config.storage.disk_reserve_mb = 0;
        let files = AuditFiles::open(&config).unwrap().unwrap();
        let write = files.writer();
        (0..5_000).for_each(|line| write(line.to_string()));
        files.flush();
        let text = content(folder.path()).into_iter().map(|(_, text)| text).collect::<String>();
        assert_eq!(text.lines().count(), 5_000);
        assert!(text.starts_with("0\n1\n") && text.ends_with("\n4999\n"));
    }
}
