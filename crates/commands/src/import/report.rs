//! Lists what was not taken as it happens, and sums an import up.

use std::io::{self, Write};

use super::files::Source;
use super::input::Place;

/// What became of the points.
#[derive(Default)]
pub(super) struct Counts {
    pub(super) written: u64,
    /// Those that got another payload and kept their vectors.
    pub(super) updated: u64,
    pub(super) unchanged: u64,
    pub(super) removed: u64,
    /// Those that were not found again in a file that is empty or could not be read completely.
    pub(super) kept: u64,
}

/// Neighboring rows that have the same reason, and so share a line of the report.
struct Run {
    file: String,
    first: Place,
    last: u64,
    why: String,
}

pub(super) struct Report<'a> {
    out: &'a mut dyn Write,
    pub(super) counts: Counts,
    /// Rows, pages and files that were not taken.
    pub(super) rejected: u64,
    run: Option<Run>,
}

impl Report<'_> {
    pub(super) fn new(out: &mut dyn Write) -> Report<'_> {
        Report { out, counts: Counts::default(), rejected: 0, run: None }
    }

    /// Lists a row or a page.
    pub(super) fn reject_at(&mut self, source: &Source, place: Place, why: String) -> io::Result<()> {
        self.rejected += 1;
        let (file, number) = (name(source), place.parts().1);
        match &mut self.run {
            Some(run) if run.file == file && run.why == why && (run.last..=run.last + 1).contains(&number) => {
                run.last = number
            }
            _ => {
                self.flush()?;
                self.run = Some(Run { file, first: place, last: number, why });
            }
        }
        Ok(())
    }

    /// Lists a file or a folder.
    pub(super) fn reject(&mut self, source: &Source, why: &str) -> io::Result<()> {
        self.rejected += 1;
        self.line(&format!("{}: {why}", name(source)))
    }

    pub(super) fn line(&mut self, line: &str) -> io::Result<()> {
        self.flush()?;
        writeln!(self.out, "{line}")
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let Some(Run { file, first, last, why }) = self.run.take() else { return Ok(()) };
        match first.parts() {
            (unit, first) if first < last => writeln!(self.out, "{file}: {unit}s {first} to {last}: {why}"),
            _ => writeln!(self.out, "{file}: {first}: {why}"),
        }
    }

    pub(super) fn sum_up(&mut self, collection: &str) -> io::Result<()> {
        let Counts { written, updated, unchanged, removed, kept } = self.counts;
        if kept > 0 {
            self.line(&format!(
                "{kept} earlier points are kept, because their files are empty or were not read completely"
            ))?;
        }
        self.line(&format!(
            "{collection}: {written} points written, {updated} updated, {unchanged} unchanged, {removed} removed"
        ))
    }
}

fn name(source: &Source) -> String {
    if source.shown.as_os_str().is_empty() { &source.path } else { &source.shown }.display().to_string()
}
