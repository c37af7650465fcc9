//! Lists what was not taken as it happens, and sums an import up.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use super::Flags;
use super::files::{Listing, Source};
use super::input::{Notes, Place};
use super::moves::{Guess, Move};
use crate::progress::Progress;
use crate::terminal::printable;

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
    /// Those of files that are now ignored or excluded.
    pub(super) deselected: u64,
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
    pub(super) progress: Progress,
    pub(super) counts: Counts,
    /// Rows, pages and files that were not taken.
    pub(super) rejected: u64,
    run: Option<Run>,
    /// The files in which each kind of text was left out on purpose.
    omitted: BTreeMap<String, Vec<String>>,
    /// The places of each note that many points may share.
    collected: BTreeMap<String, Vec<String>>,
    /// The number of points to which each of these notes applies.
    counted: BTreeMap<&'static str, u64>,
    /// The number of points that only `--prune` removes, by their directory and the reason.
    held: BTreeMap<(String, &'static str), u64>,
}

impl Report<'_> {
    pub(super) fn new(out: &mut dyn Write, progress: Progress) -> Report<'_> {
        Report {
            out,
            progress,
            counts: Counts::default(),
            rejected: 0,
            run: None,
            omitted: BTreeMap::new(),
            collected: BTreeMap::new(),
            counted: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    /// Lists a row or a page.
    pub(super) fn reject_at(&mut self, source: &Source, place: Place, why: String) -> io::Result<()> {
        self.rejected += 1;
        self.note_at(source, place, why)
    }

    /// Says something about a row or a page that is no failure.
    pub(super) fn note_at(&mut self, source: &Source, place: Place, why: String) -> io::Result<()> {
        let (mut file, number) = (name(source), place.parts().1);
        if let Place::Sheet { sheet, .. } = place {
            file = format!("{file}: sheet {sheet}");
        }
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

    /// Keeps a note for the summary, which prints it once with its places.
    pub(super) fn collect(&mut self, note: String, source: &Source, place: Place) {
        let sheet = if let Place::Sheet { sheet, .. } = place { format!(" sheet {sheet}") } else { String::new() };
        let (places, place) = (self.collected.entry(note).or_default(), format!("{}{sheet} {place}", name(source)));
        if places.last() != Some(&place) {
            places.push(place);
        }
    }

    /// Keeps a note for the summary, which prints it once with its number of points.
    pub(super) fn count(&mut self, note: &'static str) {
        *self.counted.entry(note).or_default() += 1;
    }

    /// Lists a file or a folder.
    pub(super) fn reject(&mut self, source: &Source, why: &str) -> io::Result<()> {
        self.rejected += 1;
        self.note(source, why)
    }

    pub(super) fn note(&mut self, source: &Source, note: &str) -> io::Result<()> {
        self.line(&format!("{}: {note}", name(source)))
    }

    pub(super) fn notes(&mut self, source: &Source, Notes { lines, omitted, .. }: Notes) -> io::Result<()> {
        omitted.into_iter().for_each(|kind| self.omitted.entry(kind).or_default().push(name(source)));
        lines.iter().try_for_each(|line| self.note(source, line))
    }

    /// Counts a point that is kept although its file is missing.
    pub(super) fn hold(&mut self, directory: &Path, why: &'static str) {
        *self.held.entry((directory.display().to_string(), why)).or_default() += 1;
    }

    pub(super) fn moved(&mut self, guess: &Guess) -> io::Result<()> {
        let Guess { paths: Move { from, to }, points, recognized, .. } = guess;
        self.line(&if guess.is_likely() {
            format!("{from} has moved to {to}, which takes over its points")
        } else {
            format!(
                "{from} no longer exists, and had files of the same names; {recognized} of its {points} points were found again in {to}, and the others are kept"
            )
        })
    }

    pub(super) fn line(&mut self, line: &str) -> io::Result<()> {
        self.flush()?;
        self.progress.write_line(self.out, &printable(line))
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        let Some(Run { file, first, last, why }) = self.run.take() else { return Ok(()) };
        match first.parts() {
            (unit, first) if first < last => self.line(&format!("{file}: {unit}s {first} to {last}: {why}")),
            _ => self.line(&format!("{file}: {first}: {why}")),
        }
    }

    pub(super) fn sum_up(&mut self, flags: &Flags, listing: &Listing) -> io::Result<()> {
        let Counts { written, updated, unchanged, removed, kept, deselected } = self.counts;
        for (kind, files) in std::mem::take(&mut self.omitted) {
            self.line(&format!("left out on purpose: {kind} in {}", some_of(&files, flags)))?;
        }
        for (note, places) in std::mem::take(&mut self.collected) {
            self.line(&format!("{note}: {}", some_of(&places, flags)))?;
        }
        for (note, points) in std::mem::take(&mut self.counted) {
            self.line(&format!("{note}: {points} points"))?;
        }
        if !listing.ignored.is_empty() {
            let names: Vec<String> = listing.ignored.iter().map(name).collect();
            self.line(&format!("ignored without `--no-ignore`: {}", some_of(&names, flags)))?;
        }
        if !listing.databases.is_empty() {
            let names: Vec<String> = listing.databases.iter().map(name).collect();
            self.line(&format!("Quiver's own data is skipped: {}", some_of(&names, flags)))?;
        }
        if !listing.skipped.is_empty() {
            let endings: Vec<_> = listing.skipped.iter().map(|(ending, count)| format!("{count} .{ending}")).collect();
            self.line(&format!("files of other formats are skipped: {}", endings.join(", ")))?;
        }
        for ((directory, why), count) in std::mem::take(&mut self.held) {
            self.line(&format!(
                "warning: {count} earlier points of {directory} are kept, because {why}; `--prune` removes them"
            ))?;
        }
        if deselected > 0 {
            self.line(&format!(
                "{deselected} earlier points of ignored or excluded files are kept; `--prune` removes them"
            ))?;
        }
        if kept > 0 {
            self.line(&format!(
                "{kept} earlier points are kept, because their files are empty or were not read completely"
            ))?;
        }
        let (collection, would) = (&flags.collection, if flags.dry_run { "would be " } else { "" });
        self.line(&format!(
            "{collection}: {written} points {would}written, {updated} updated, {unchanged} unchanged, {removed} removed"
        ))
    }
}

/// Lists the first few names, or all of them in a dry run.
fn some_of(names: &[String], flags: &Flags) -> String {
    match names.split_at_checked(5) {
        Some((first, rest @ [_, ..])) if !flags.dry_run => {
            format!("{} and {} more (see `--dry-run`)", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

fn name(source: &Source) -> String {
    if source.shown.as_os_str().is_empty() { &source.path } else { &source.shown }.display().to_string()
}
