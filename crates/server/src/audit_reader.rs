//! Reads the files of the audit log backwards. They may have many gigabytes, so it finds a time in them by their names and by
//! bisection, and holds one block at a time.

use std::fs::File;
use std::io;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::path::Path;

use jiff::{SignedDuration, Timestamp};
use quiver_api::rest::TakeLine;

use super::audit_files::{TIME_FORMAT, file_path, file_times};

/// Bytes that are read at once. Longer lines may be left out.
const BLOCK_BYTES: u64 = 64 << 10;
/// How far lines may be out of order: they get their time before they wait for the disk, and clocks are set back.
const DISORDER_MAX: SignedDuration = SignedDuration::from_secs(10);

/// Passes the lines of these times to `take`, the last one first, with some around them.
pub(super) fn read_backwards(folder: &Path, times: &Range<Timestamp>, take: TakeLine<'_>) -> io::Result<()> {
    let from = times.start.checked_sub(DISORDER_MAX).unwrap_or(Timestamp::MIN);
    let to = times.end.checked_add(DISORDER_MAX).unwrap_or(Timestamp::MAX);
    // A file begins at the time in its name, and ends on that day.
    let names = from.strftime("%Y-%m-%d").to_string()..=to.strftime(TIME_FORMAT).to_string();
    for name in file_times(folder)?.iter().rev().filter(|name| names.contains(*name)) {
        let file = match File::open(file_path(folder, name)) {
            // It has made room for a new one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut has_enough = false;
        lines_before(&file, end_of(&file, to)?, &mut |line| {
            if time_of(line).is_some_and(|time| time < from) {
                return ControlFlow::Break(());
            }
            let wanted = take(line);
            has_enough = wanted.is_break();
            wanted
        })?;
        if has_enough {
            break;
        }
    }
    Ok(())
}

/// The time with which a line begins.
fn time_of(line: &[u8]) -> Option<Timestamp> {
    let text = line.strip_prefix(br#"{"timestamp":""#)?.split(|byte| *byte == b'"').next()?;
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn block(file: &File, bytes: Range<u64>) -> io::Result<Vec<u8>> {
    let mut block = vec![0; (bytes.end - bytes.start) as usize];
    file.read_exact_at(&mut block, bytes.start).map(|()| block)
}

/// A place in the file from which on all lines are later than `time`, at most a few blocks behind the first one of them.
fn end_of(file: &File, time: Timestamp) -> io::Result<u64> {
    let (mut low, mut high) = (0, file.metadata()?.len());
    while high - low > 4 * BLOCK_BYTES {
        let middle = low + (high - low) / 2;
        let bytes = block(file, middle..middle + BLOCK_BYTES)?;
        match bytes.split(|byte| *byte == b'\n').skip(1).find_map(time_of) {
            Some(found) if found > time => high = middle + BLOCK_BYTES,
            _ => low = middle,
        }
    }
    Ok(high)
}

/// Passes the lines before `end` to `take`, the last one first. That one may be cut off.
fn lines_before(file: &File, mut end: u64, take: TakeLine<'_>) -> io::Result<()> {
    // The end of a line that begins in an earlier block.
    let mut rest = Vec::new();
    while end > 0 {
        let start = end.saturating_sub(BLOCK_BYTES);
        let mut bytes = block(file, start..end)?;
        bytes.append(&mut rest);
        let mut lines = bytes.split(|byte| *byte == b'\n');
        // What is too long for a line is passed on as a broken one, so that `take` can stop here, too.
        if start > 0 && bytes.iter().take(BLOCK_BYTES as usize).any(|byte| *byte == b'\n') {
            rest.extend_from_slice(lines.next().unwrap_or_default());
        }
        if lines.rev().try_for_each(&mut *take).is_break() {
            break;
        }
        end = start;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const ALL: Range<Timestamp> = Timestamp::MIN..Timestamp::MAX;

    /// So many seconds after the beginning of 2026-01-31.
    fn at(second: i64) -> Timestamp {
        "2026-01-31T00:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_secs(second)
    }

    /// Lines of several lengths, so that blocks end anywhere in them.
    fn lines(seconds: Range<i64>) -> String {
        seconds
            .map(|second| {
                format!(
                    "{{\"timestamp\":\"{}\",\"api\":\"{}\"}}\n",
                    at(second),
                    "x".repeat(second.rem_euclid(97) as usize)
                )
            })
            .collect()
    }

    /// The seconds of the first `most` whole lines that are passed on.
    fn read(folder: &Path, times: &Range<Timestamp>, most: usize) -> Vec<i64> {
        let mut seconds = Vec::new();
        let mut take = |line: &[u8]| {
            assert!(line.len() as u64 <= 2 * BLOCK_BYTES && seconds.len() < most);
            let time = time_of(line).filter(|_| line.ends_with(b"\"}"));
            seconds.extend(time.map(|time| time.duration_since(at(0)).as_secs()));
            if seconds.len() < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        read_backwards(folder, times, &mut take).unwrap();
        seconds
    }

    #[test]
    fn all_whole_lines_are_read_the_last_one_first() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: String| fs::write(folder.path().join(name), text).unwrap();
        let (torn, zeros) = (&lines(7..8)[..30], "\0".repeat(1 << 20));
        write("audit.2026-01-30.log", lines(-3_000..0));
        write("audit.2026-01-31-00.log", format!("{}{torn}\n{zeros}\n{}{torn}", lines(0..2_000), lines(2_000..3_600)));
        write("audit.2026-01-31-01.log", String::new());
        write("audit.log", lines(0..9));
        assert_eq!(read(folder.path(), &ALL, usize::MAX), (-3_000..3_600).rev().collect::<Vec<_>>());
        assert_eq!(read(folder.path(), &ALL, 2), [3_599, 3_598]);
    }

    #[test]
    fn a_time_is_found_without_reading_the_others() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("audit.2026-01-31.log"), lines(0..80_000)).unwrap();
        // These cannot be read.
        for name in ["audit.2026-01-29.log", "audit.2026-02-01.log"] {
            let path = folder.path().join(name);
            std::os::unix::fs::symlink(&path, &path).unwrap();
        }
        for from in [0, 1_234, 39_990, 60_001, 79_900] {
            let found = read(folder.path(), &(at(from)..at(from + 100)), usize::MAX);
            assert!((from..from + 100).all(|second| found.contains(&second)), "{from}");
            assert!(found.len() < 4_000, "{} lines for {from}", found.len());
        }
        assert!(read_backwards(folder.path(), &ALL, &mut |_| ControlFlow::Continue(())).is_err());
    }

    #[test]
    fn lines_that_are_a_little_out_of_order_are_found() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("audit.2026-01-31-00-00-00.log"), lines(50..51) + &lines(45..46)).unwrap();
        fs::write(folder.path().join("audit.2026-01-31-00-00-55.log"), lines(51..52)).unwrap();
        assert_eq!(read(folder.path(), &(at(50)..at(52)), usize::MAX), [51, 45, 50]);
    }
}
